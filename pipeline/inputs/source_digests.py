"""The digest of the sources of a stage. Own exports, and tags of XMP files that no stage uses, do not change it."""

from __future__ import annotations

from collections.abc import Sequence
from functools import partial
from pathlib import Path
from typing import Any

from epitransfer.pipeline.core.files.digests import FileDigests, digest_json
from epitransfer.pipeline.core.flight_label import label_flight
from epitransfer.pipeline.core.stage_records import Records
from epitransfer.pipeline.inputs.readers.exported_files import read_exported_flights
from epitransfer.pipeline.inputs.readers.files import (
    IMAGE_SUFFIXES,
    RASTER_SUFFIXES,
    TILE_SUFFIXES,
    name_sidecars,
    with_sidecars,
)

_NO_FACTS = digest_json({})


def digest_used_sources(
    files: Sequence[Path | str], digests: FileDigests, stored: Any, records: Records, frames: Path
) -> Any:
    """The part of a stage's key; the `stored` one as long as the stage would use the same.

    `sha256` is the digest of all bytes, as in earlier releases. If the stage uses less, `used` is the digest of that.
    """
    whole = digests.digest_all(files)
    known = stored if isinstance(stored, dict) else {}
    if known.get("sha256") == whole["sha256"]:
        return stored
    local = [file for file in files if isinstance(file, Path)]
    sidecars = {file for file in local if file.suffix.lower() == ".xmp"}
    unused = {*sidecars, *with_sidecars(_select_own_exports(local, records, frames))}
    used = digests.digest_all(file for file in files if file not in unused)["sha256"] if unused else whole["sha256"]
    if facts := _digest_sidecars(local, sidecars, digests):
        used = digest_json([used, facts])
    if used == known.get("used", known.get("sha256")):
        return stored
    return whole if used == whole["sha256"] else whole | {"used": used}


def list_flight_names(records: Records, frames: Path) -> set[str]:
    """The ids and the digest of the photos, by which exports name the flight of a run."""
    # Without records, the label has the id that the photos give.
    labels = label_flight({}, "ingest", frames, ""), label_flight(records, "ingest", frames, "")
    return {name for label in labels for name in (label.flight_id, *(one["sha256"] for one in label.inputs[:1]))}


def _select_own_exports(files: Sequence[Path], records: Records, frames: Path) -> list[Path]:
    tiles = (file for file in files if file.suffix.lower() in (*TILE_SUFFIXES, *RASTER_SUFFIXES))
    exports = {tile: flights for tile in tiles if (flights := read_exported_flights(tile))}
    own = list_flight_names(records, frames) if exports else set()
    return [tile for tile, flights in exports.items() if flights & own]


def _digest_sidecars(files: Sequence[Path], sidecars: set[Path], digests: FileDigests) -> list[list[str]]:
    """For each photo to which its XMP files add something: the digests of the photo, and of what they add."""
    photos = (file.absolute() for file in files if sidecars and file.suffix.lower() in IMAGE_SUFFIXES)
    found = []
    for photo in photos:
        if beside := [file for file in map(Path, name_sidecars(str(photo))) if file in sidecars]:
            facts = digests.digest_derived([photo, *beside], partial(_digest_added_tags, photo))
            if facts != _NO_FACTS:
                found.append([digests.digest(photo), facts])
    return sorted(found)


def _digest_added_tags(photo: Path) -> str:
    from epitransfer.pipeline.inputs.readers.photos.tag_sources import list_added_tags  # noqa: PLC0415 - slow

    return digest_json(list_added_tags(str(photo)))
