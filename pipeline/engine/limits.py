"""The limits of size and nesting of inputs; docs/limits.md lists them."""

from __future__ import annotations

from dataclasses import dataclass

from pipeline.engine.errors import InputError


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
DJI_BYTES = Limit(128 << 20, "bytes in a DJI flight record", _WRONG_FILE)
# 8 hours at 100 a second.
DJI_MESSAGES = Limit(3_000_000, "messages in a DJI flight record", _WRONG_FILE)
OUTLINE_BYTES = Limit(64 << 20, "bytes in a file of outlines", "keep only the outlines of this site")
OUTLINES = Limit(10_000, "outlines in a file", "split the file")
OUTLINE_CORNERS = Limit(100_000, "corners in an outline", "simplify the outline")
# The largest thermal sensors on drones have 1.3 million.
THERMAL_PIXELS = Limit(16_000_000, "pixels in the counts of a thermal JPEG", _WRONG_FILE)
THERMAL_RECORDS = Limit(1_000, "records in a JPEG of FLIR", _WRONG_FILE)


def check_limit(limit: Limit, count: int, where: str) -> None:
    """Refuses an input beyond a limit. The caller may stop counting at `limit.most + 1`."""
    if count > limit.most:
        raise InputError(
            "E-LIMIT-01", "an input is too large", where=where, found=f"more than {limit.most:,} {limit.what}",
            expected=f"at most {limit.most:,} (see docs/limits.md)", hint=limit.hint,
        )  # fmt: skip
