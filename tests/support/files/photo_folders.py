"""Photos of a flight in a folder of their own."""

from __future__ import annotations

import shutil
from pathlib import Path


def photos_of(small_flight: Path, place: Path) -> Path:
    """The flight's photos, to be changed."""
    return shutil.copytree(small_flight / "photos", place / "photos")


def run_of(photos: Path, run: Path, *more: object) -> tuple[object, ...]:
    """A run of photos alone, with what the example's workflow states."""
    stated = ("ingest.height_datum=navd88", "ingest.geoid=-33.0", "ingest.crs=EPSG:32617+5703")
    given = (part for item in stated for part in ("--set", item))
    return ("run", "--photos", photos, "--out", run, "--jobs", 1, *given, *more)
