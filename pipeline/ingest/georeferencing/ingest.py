"""Reads the photos of a flight and their exposure marks."""

from __future__ import annotations

from collections.abc import Sequence
from dataclasses import replace
from functools import partial
from pathlib import Path

from epitransfer.pipeline.core import limits
from epitransfer.pipeline.core.workers.work import Work
from epitransfer.pipeline.ingest.georeferencing.copies import mark_copies
from epitransfer.pipeline.ingest.georeferencing.exposure_marks import MarkFile
from epitransfer.pipeline.ingest.georeferencing.photo_sets import complete_hemispheres, select_best_bands
from epitransfer.pipeline.inputs.images.cache import store_copies
from epitransfer.pipeline.inputs.readers.files import (
    MARK_SUFFIXES,
    find_sibling_files,
    find_sidecars,
    printable_location,
    read_source,
)
from epitransfer.pipeline.inputs.readers.photos.camera_intrinsics import CameraCalibration
from epitransfer.pipeline.inputs.readers.photos.makers import Band
from epitransfer.pipeline.inputs.readers.photos.mrk import read_marks
from epitransfer.pipeline.inputs.readers.photos.photo_records import PhotoRecord, read_photo, unify_cameras
from epitransfer.pipeline.inputs.readers.remote_copies import copy_remote_files

_SHARD = 2


def read_exposure_marks(photos: Sequence[str]) -> tuple[list[MarkFile], list[str]]:
    """Reads the exposure marks beside photos, and lists the empty mark files.

    A damaged file stops the run, because without it the poses would be metres worse.
    """
    files, empty = [], []
    for location in find_sibling_files(photos, MARK_SUFFIXES):
        data = read_source(location, limits.MRK_BYTES.most + 1)
        if data.strip(b"\x00 \t\r\n"):
            files.append(MarkFile(location, tuple(read_marks(data, location))))
        else:
            # Drones without a base station leave this file empty.
            empty.append(f"{location} is empty")
    return files, empty


def read_all_lenses(context: Work, photos: Sequence[str], calibration: CameraCalibration | None) -> list[PhotoRecord]:
    """Reads the tags of each file as a photo of its own; a calibration replaces those of the camera."""
    work = partial(_read_photo_shard, calibration, context.cache)
    files = copy_remote_files(context, [*photos, *find_sidecars(photos)])[: len(photos)]
    parts = context.map(work, files, shard=_SHARD, label="photos")
    read = zip((record for part in parts for record in part), photos, strict=True)
    return [replace(record, location=printable_location(location)) for record, location in read]


def select_photos(records: Sequence[PhotoRecord], lens: Band | None = None) -> tuple[list[PhotoRecord], str]:
    """One photo of each exposure, from the best lens or from this one; and a remark on the others."""
    kept, left_out = select_best_bands(records, lens)
    return mark_copies(unify_cameras(complete_hemispheres(kept))), left_out


def _read_photo_shard(calibration: CameraCalibration | None, cache: Path, photos: Sequence[str]) -> list[PhotoRecord]:
    return [read_photo(location, calibration, decode=partial(store_copies, cache)) for location in photos]
