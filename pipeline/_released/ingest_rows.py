"""The steps of `ingest` on tables and on rows that they change in place. Each calls the step on typed frames."""

from __future__ import annotations

import json
from collections.abc import Callable, Mapping, Sequence
from dataclasses import fields, replace
from pathlib import Path
from typing import Any

import numpy as np
import pyarrow as pa

from pipeline.engine.work import Work
from pipeline.flight import FirstPose, PhotoTags
from pipeline.geodesy.enu import EnuFrame
from pipeline.geometry.arrays import Floats
from pipeline.geometry.cameras import Camera, LensSigmas
from pipeline.georeferencing._located_photos import add_sigmas, admit_unplaced_frames
from pipeline.georeferencing._logged_flight import Frame, LoggedFlight, PositionSource
from pipeline.georeferencing.control_points import image_paths
from pipeline.georeferencing.ingest_tables import PLAIN_FIELDS, VECTOR_FIELDS, describe_lens, tabulate_frames
from pipeline.images.image_files import ImageFile
from pipeline.images.masks import MaskedPhoto, add_masks
from pipeline.orientation import _lens_revision, lens_checks
from pipeline.orientation._frame_corrections import compare_with_log, correct_pose
from pipeline.orientation._lens_changes import LensChange, apply_lens_changes
from pipeline.orientation.fixed_content import find_fixed_patterns
from pipeline.orientation.log_checks import LogVerdict, check_positions
from pipeline.orientation.model import Orientation
from pipeline.orientation.options import ALL_RULES, OrientationOptions
from pipeline.orientation.oriented_tables import OrientedTables, tabulate_orientation
from pipeline.orientation.zoom import find_zooms
from pipeline.readers.files import MaskFiles
from pipeline.readers.photos.camera_intrinsics import CameraCalibration
from pipeline.readers.photos.photo_records import PhotoRecord
from pipeline.readers.photos.pose_accuracy import LoggedSigmas
from pipeline.refinement.control._length_lists import match_marked_lengths
from pipeline.refinement.control.length_scale import MarkedLengths

Row = dict[str, Any]
ReadUnit = Callable[[Mapping[str, FirstPose]], float | None]
"""Gives the metres in one unit of a model without positions, from its poses; None if nothing measures it."""
# For the columns that a row of `cameras` lacks.
_ANY_CAMERA = Camera("pinhole", 1, 1, 1.0, 1.0, 0.0, 0.0)


def read_frame(row: Mapping[str, Any]) -> Frame:
    """From a row of `frames`, which may lack columns."""
    values: dict[str, Any] = {"frame_id": ""} | {name: row[name] for name in PLAIN_FIELDS if name in row}
    for vector, columns in VECTOR_FIELDS.items():
        values[vector] = np.array([row.get(name) for name in columns], np.float64)
    time_ns = pa.scalar(row.get("time"), pa.timestamp("ns", "UTC")).value
    return Frame(**values, time_ns=time_ns, other_lenses=json.loads(row.get("other_lenses") or "{}"))


def _read_lens(row: Row) -> CameraCalibration:
    camera = replace(_ANY_CAMERA, **{one.name: row[one.name] for one in fields(Camera) if one.name in row})
    sigmas = LensSigmas(*(row.get(f"sigma_{one.name}", 0.0) for one in fields(LensSigmas)))
    return CameraCalibration(replace(camera, distortion=tuple(camera.distortion)), row.get("source", ""), sigmas)


def _read_log(frames: Sequence[Row], cameras: Mapping[str, Row]) -> LoggedFlight:
    return LoggedFlight([*map(read_frame, frames)], {name: _read_lens(row) for name, row in cameras.items()})


def _by_camera(cameras: pa.Table) -> dict[str, Row]:
    return {row["camera_id"]: row for row in cameras.to_pylist()}


def _write_frame(row: Row, frame: Frame) -> None:
    """Only the columns that have changed."""
    before, after = tabulate_frames([read_frame(row), frame]).to_pylist()
    row.update({name: value for name, value in after.items() if value != before[name]})


def _write_changes(frames: Sequence[Row], cameras: Any, changes: Sequence[LensChange]) -> list[str]:
    """Returns their phrases."""
    log = apply_lens_changes(_read_log(frames, cameras), changes)
    for row, frame in zip(frames, log.frames, strict=True):
        _write_frame(row, frame)
    for change in changes:
        for camera_id, lens in change.lenses.items():
            cameras.setdefault(camera_id, {}).update(describe_lens(camera_id, lens))
    return list(filter(None, (change.describe() for change in changes)))


def _read_scale(
    log: LoggedFlight,
    found: Orientation,
    options: OrientationOptions,
    read_height: Callable[[], float | None],
    read_unit: ReadUnit,
) -> lens_checks.KnownScale:
    height_m = read_height() if lens_checks.needs_height(log, found, options) else None
    unit_m = read_unit(found.flight.first_poses) if lens_checks.needs_unit(log, found, options, height_m) else None
    return lens_checks.KnownScale(height_m, unit_m)


def orient_tables(
    work: Work,
    frames: pa.Table,
    cameras: pa.Table,
    images: Mapping[str, ImageFile],
    origin: EnuFrame | None,
    problems: Sequence[str],
    options: OrientationOptions = ALL_RULES,
    source: PositionSource = PositionSource.TIMED_LOG,
    read_height: Callable[[], float | None] = lambda: None,
    tags: Mapping[str, PhotoTags] | None = None,
    read_unit: ReadUnit = lambda _: None,
) -> OrientedTables:
    """Orients the usable frames; `problems` says for each frame why it has no attitude or no position, if so."""
    log = _read_log(frames.to_pylist(), _by_camera(cameras))
    described = [
        replace(frame, pose_problem=problem, tags=(tags or {}).get(frame.frame_id, frame.tags))
        for frame, problem in zip(log.frames, problems, strict=True)
    ]
    model = _lens_revision.reconstruct(work, LoggedFlight(described, log.lenses, images, origin, source), options)
    for _ in range(_lens_revision.LENS_ROUNDS):
        model = _lens_revision.revise_lenses(
            model, _read_scale(model.log, model.found, options, read_height, read_unit)
        )
    check_positions(model.found, source, options)
    return tabulate_orientation(work, model, compare_with_log(model))


def admit_without_position(frames: pa.Table, records: Sequence[PhotoRecord], *, has_log: bool) -> pa.Table:
    """As `admit_unplaced_frames`."""
    return tabulate_frames(admit_unplaced_frames([*map(read_frame, frames.to_pylist())], records, has_log=has_log))


def read_photo_tags(frames: pa.Table, records: Sequence[PhotoRecord]) -> dict[str, PhotoTags]:
    """By frame; each row of `frames` has its record."""
    tags = (PhotoTags(one.orientation, one.has_plain_gnss, bool(one.constant_attitude)) for one in records)
    return dict(zip(frames["frame_id"].to_pylist(), tags, strict=True))


def sigma_columns(record: PhotoRecord, datum: str, stated: LoggedSigmas | None = None) -> dict[str, float]:
    """As `add_sigmas`, as columns of `frames`."""
    row: Row = {"height_datum": datum}
    _write_frame(row, add_sigmas(read_frame(row), record, stated))
    return {name: value for name, value in row.items() if name != "height_datum"}


def correct_frame(row: Row, verdict: LogVerdict, found: Orientation, origin: EnuFrame | None) -> None:
    """As `correct_pose`."""
    _write_frame(row, correct_pose(read_frame(row), verdict, found, origin))


def write_angles(row: Row, enu_from_cam: Floats, origin: EnuFrame | None) -> None:
    """Writes yaw, pitch and roll into a row of `frames`. They refer to the vertical at the position in that row."""
    angles_deg = read_frame(row).with_rotation(enu_from_cam, origin).angles_deg
    row.update(zip(VECTOR_FIELDS["angles_deg"], angles_deg.tolist(), strict=True))


def revise_lenses(
    frames: Sequence[Row],
    cameras: Mapping[str, Row],
    found: Orientation,
    options: OrientationOptions = ALL_RULES,
    read_height: Callable[[], float | None] = lambda: None,
    read_unit: ReadUnit = lambda _: None,
) -> list[str]:
    """As `check_lenses`; returns short phrases for what was replaced."""
    log = _read_log(frames, cameras)
    scale = _read_scale(log, found, options, read_height, read_unit)
    return _write_changes(frames, cameras, lens_checks.check_lenses(log, found, scale, options))


def revise_lens_models(
    frames: Sequence[Row], cameras: Mapping[str, Row], found: Orientation, options: OrientationOptions
) -> list[str]:
    """As `check_lens_models`."""
    return _write_changes(frames, cameras, lens_checks.check_lens_models(_read_log(frames, cameras), found, options))


def warn_of_heights(frames: Sequence[Row], cameras: Mapping[str, Row], found: Orientation) -> list[str]:
    """As `describe_surprising_heights`."""
    return list(lens_checks.describe_surprising_heights(_read_log(frames, cameras), found))


def separate_turned_photos(frames: Sequence[Row], cameras: dict[str, Row], verdicts: Mapping[str, LogVerdict]) -> bool:
    """As `find_turned_photos`; returns whether there are any."""
    changes = lens_checks.find_turned_photos(_read_log(frames, cameras), verdicts)
    _write_changes(frames, cameras, changes)
    return bool(changes)


def separate_zoomed_photos(
    work: Work, frames: Sequence[Row], cameras: dict[str, Row], found: Orientation, options: OrientationOptions
) -> list[str]:
    """As `find_zooms`; returns a short phrase for each."""
    return _write_changes(frames, cameras, find_zooms(work, _read_log(frames, cameras), found, options))


def find_fixed_content(
    work: Work, frames: pa.Table, images: Mapping[str, ImageFile], folder: Path, options: OrientationOptions = ALL_RULES
) -> tuple[pa.Table, list[str]]:
    """As `find_fixed_patterns`; returns the frames with these."""
    log = replace(_read_log(frames.to_pylist(), {}), images=images)
    patterns, warnings = find_fixed_patterns(work, log, folder, options)
    return _set_patterns(frames, [patterns.get(frame.frame_id) for frame in log.frames]), warnings


def apply_masks(
    work: Work, frames: pa.Table, cameras: pa.Table, images: Mapping[str, ImageFile], masks: MaskFiles, root: str,
    folder: Path, orientations: Mapping[str, int] | None = None,
) -> tuple[pa.Table, list[str]]:  # fmt: skip
    """As `add_masks`; returns the frames with the new patterns."""
    log = _read_log(frames.to_pylist(), _by_camera(cameras))
    photos = {}
    for frame in (frame for frame in log.frames if frame.frame_id in images):
        camera = log.lenses[frame.camera_id].camera
        orientation = (orientations or {}).get(frame.frame_id, 1)
        photos[frame.frame_id] = MaskedPhoto(images[frame.frame_id], (camera.width, camera.height), orientation)
    paths = {frame.frame_id: frame.image for frame in log.frames}
    patterns, warnings = add_masks(work, paths, photos, masks, root, folder)
    return _set_patterns(frames, [patterns.get(frame.frame_id, frame.fixed_pattern) for frame in log.frames]), warnings


def _set_patterns(frames: pa.Table, patterns: Sequence[str | None]) -> pa.Table:
    index = frames.schema.get_field_index("fixed_pattern")
    return frames.set_column(index, frames.schema.field(index), pa.array(patterns, pa.string()))


def load_marked_lengths(
    distances: str | Sequence[Any], control_points: str | None, frames: pa.Table, cameras: Mapping[str, Camera]
) -> tuple[MarkedLengths, list[str]]:
    """The lengths with their marks in the frames that have `cameras`, and warnings."""
    return match_marked_lengths(distances, control_points, image_paths(frames), cameras)
