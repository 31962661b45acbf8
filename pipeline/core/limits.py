"""An input beyond one of these limits of size and nesting is refused with `E-LIMIT-01`.

Text logs are lists of positions, RTKLIB solutions, AirData exports and subtitles. Nesting counts in workflows,
calibrations, outlines, and chains of transforms in a bag. There is no limit on the number of photos or tiles, or on
the size of autopilot logs, bags, videos and COLMAP models. A `.zstd` bag is unpacked whole into the temporary folder.

The readers have further limits, which mark damage:

- A photo is not usable beyond 512 MiB, 178 megapixels, or 1,032 pixels per byte.
- Its tags are not used beyond 4 MiB of XMP, or 300,000 reads of EXIF.
- YAML is refused beyond 100,000 values, with numbers of over 400 characters, or with aliases.
- The header of a text table must be in its first 200 lines; in a log, in the first 16 KiB. A line is read up to
  131,072 characters. A row with a height outside -2,000 to 20,000 m is invalid.
- An outline that crosses itself is repaired up to 300 corners, and skipped beyond.
- ArduPilot logs are read up to 20,000 format definitions, parameters and texts, and 256 instances of a message; a
  `.log` up to 512 types of messages, and lines of 64 KiB.
- A ULog is read up to types nested 8 deep, and records of 65,533 bytes.
- Bags are read up to chunks and messages of 256 MiB, and ROS 1 record headers of 1 MiB.
- A LiDAR tile is refused beyond 64 returns per byte, or on Linux if it needs over 4 GiB of memory to decode.
"""

from __future__ import annotations

from dataclasses import dataclass

from epitransfer.pipeline.core.errors import InputError

# The default of `max_failed_share` in every stage.
MAX_FAILED_SHARE = 0.5


@dataclass(frozen=True, slots=True)
class Limit:
    """The largest amount of something that an input may have."""

    most: int
    what: str  # Follows a number: "rows in a table"
    hint: str


_WRONG_FILE = "check that this is the right file"

TABLE_BYTES = Limit(512 << 20, "bytes in a text log", "keep only the rows of this flight")
# 8 hours at 100 Hz.
TABLE_ROWS = Limit(3_000_000, "lines in a text log", "keep only the rows of this flight, or every tenth row")
TABLE_COLUMNS = Limit(1_000, "columns in a table", _WRONG_FILE)
MRK_BYTES = Limit(8 << 20, "bytes in a .MRK file", _WRONG_FILE)
CONTROL_BYTES = Limit(64 << 20, "bytes in a list of control points", _WRONG_FILE)
CONTROL_MARKS = Limit(100_000, "lines in a list of control points", "keep only the points of this flight")
WORKFLOW_BYTES = Limit(4 << 20, "bytes in a workflow file", "name folders or patterns instead of single photos")
CALIBRATION_BYTES = Limit(1 << 20, "bytes in a calibration file", _WRONG_FILE)
NESTING = Limit(32, "levels of nesting", _WRONG_FILE)
ULOG_FIELDS = Limit(1_000_000, "fields in the topics of a ULog", _WRONG_FILE)
UNPACKED_BYTES = Limit(8 << 30, "bytes in a .zip or .gz file of tiles", "unpack it yourself")
DJI_BYTES = Limit(128 << 20, "bytes in a DJI flight record", _WRONG_FILE)
# 8 hours at 100 a second.
DJI_MESSAGES = Limit(3_000_000, "messages in a DJI flight record", _WRONG_FILE)
OUTLINE_BYTES = Limit(64 << 20, "bytes in a file of outlines", "keep only the outlines of this site")
OUTLINES = Limit(10_000, "outlines in a file", "split the file")
OVERLAY_OBJECTS = Limit(100_000, "objects in an overlay", "turn off the layers that the map does not need")
OUTLINE_CORNERS = Limit(100_000, "corners in an outline", "simplify the outline")
# The largest thermal sensors on drones have 1.3 million.
THERMAL_PIXELS = Limit(16_000_000, "pixels in the counts of a thermal JPEG", _WRONG_FILE)
THERMAL_RECORDS = Limit(1_000, "records in a JPEG of FLIR", _WRONG_FILE)


def check_limit(limit: Limit, count: int, where: str) -> None:
    """Refuses an input beyond a limit. The caller may stop counting at `limit.most + 1`."""
    if count > limit.most:
        raise InputError(
            "E-LIMIT-01", "an input is too large", where=where, found=f"more than {limit.most:,} {limit.what}",
            expected=f"at most {limit.most:,}", hint=limit.hint,
        )  # fmt: skip
