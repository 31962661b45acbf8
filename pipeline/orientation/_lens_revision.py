"""Orients a flight, tests its lenses against the result, and orients it again with each lens that has changed."""

from __future__ import annotations

from collections.abc import Callable, Mapping
from dataclasses import dataclass, replace

import pyarrow as pa

from pipeline.engine.work import Work
from pipeline.flight import Flight, PhotoTags, capture_order, remove_geoid_slope
from pipeline.images.image_files import ImageFile
from pipeline.orientation._hover import check_baseline
from pipeline.orientation._pilot import orient_pilot
from pipeline.orientation.lens_checks import ReadUnit, Row, revise_lens_models, revise_lenses, separate_turned_photos
from pipeline.orientation.log_checks import judge_log
from pipeline.orientation.model import Orientation, orient_again, orient_photos
from pipeline.orientation.options import OrientationOptions
from pipeline.orientation.zoom import separate_zoomed_photos
from pipeline.readers.photos.camera_intrinsics import GUESSED_FOCAL_SIGMA
from schemas import CAMERAS, FRAMES


@dataclass(frozen=True, slots=True)
class OrientationJob:
    """What stays the same while the lenses change."""

    work: Work
    images: Mapping[str, ImageFile]
    tags: Mapping[str, PhotoTags]
    options: OrientationOptions
    read_height: Callable[[], float | None]  # The user's height above the ground, m
    read_unit: ReadUnit


@dataclass(frozen=True, slots=True)
class IngestRows:
    """The rows of `frames` and `cameras`, with a short phrase for each change that the photos have made."""

    frames: list[Row]
    cameras: dict[str, Row]  # By camera_id
    zooms: tuple[str, ...] = ()
    replaced: tuple[str, ...] = ()  # Lens models and focal lengths

    @classmethod
    def of(cls, frames: pa.Table, cameras: pa.Table) -> IngestRows:
        """The rows as logged."""
        return cls(frames.to_pylist(), {row["camera_id"]: row for row in cameras.to_pylist()})

    def copy(self) -> IngestRows:
        """Rows that a check may change."""
        cameras = {name: dict(row) for name, row in self.cameras.items()}
        return replace(self, frames=[dict(row) for row in self.frames], cameras=cameras)

    def tabulate(self) -> dict[str, pa.Table]:
        """Both tables, without the cameras that have no frame."""
        used = sorted({row["camera_id"] for row in self.frames} & self.cameras.keys())
        cameras = CAMERAS.from_rows(self.cameras[name] for name in used)
        return {"frames": FRAMES.from_rows(self.frames), "cameras": cameras}


def orient_with_lenses(job: OrientationJob, rows: IngestRows) -> tuple[Orientation, IngestRows]:
    """The orientation of the usable frames, and the rows with the lenses that it has."""
    rows = _try_lenses(job, rows)
    oriented = orient_photos(job.work, _read_log(job, rows), job.options)
    check_baseline(rows.frames, oriented.result)
    # The first test of a lens may change its model. The second then gives its focal length.
    for check in (_check_turns, _check_zooms, _check_lenses, _check_lenses):
        if revised := check(job, rows, oriented.result):
            rows = revised
            oriented = orient_again(oriented, _read_log(job, rows))
            check_baseline(rows.frames, oriented.result)
    return oriented.result, rows


def _try_lenses(job: OrientationJob, given: IngestRows) -> IngestRows:
    """The rows with the lens models that a few photos show. The whole flight still decides on the focal lengths."""
    if not any(map(_is_doubtful, given.cameras.values())):
        return given
    pilot = orient_pilot(job.work, _read_log(job, given), job.options)
    if pilot is None:
        return given
    rows = given.copy()
    phrases = revise_lens_models(rows.frames, rows.cameras, pilot, job.options)
    # Under one lens, a zoom imitates a distortion.
    if not phrases or _check_zooms(job, given, pilot):
        return given
    return replace(rows, replaced=tuple(phrases))


def _is_doubtful(camera: Row) -> bool:
    """Whether its focal length is a guess, or it is a fisheye only by its maker's name."""
    is_named_fisheye = camera["model"] == "fisheye" and not any(camera["distortion"])
    return bool(is_named_fisheye or camera["sigma_focal"] >= GUESSED_FOCAL_SIGMA)


def _read_log(job: OrientationJob, rows: IngestRows) -> Flight:
    """The usable frames in order of time."""
    tables = rows.tabulate()
    tables["frames"] = remove_geoid_slope(tables["frames"]).take(capture_order(tables["frames"]))
    return replace(Flight.from_tables(tables, job.images), photo_tags=job.tags)


def _check_turns(job: OrientationJob, given: IngestRows, found: Orientation) -> IngestRows | None:
    rows = given.copy()
    is_turned = separate_turned_photos(rows.frames, rows.cameras, judge_log(found, job.options))
    return rows if is_turned else None


def _check_zooms(job: OrientationJob, given: IngestRows, found: Orientation) -> IngestRows | None:
    rows = given.copy()
    zooms = separate_zoomed_photos(job.work, rows.frames, rows.cameras, found, job.options)
    return replace(rows, zooms=tuple(zooms)) if zooms else None


def _check_lenses(job: OrientationJob, given: IngestRows, found: Orientation) -> IngestRows | None:
    rows = given.copy()
    phrases = revise_lenses(rows.frames, rows.cameras, found, job.options, job.read_height, job.read_unit)
    has_lost_photos = sum(row["usable"] for row in rows.frames) < len(found.flight.logged_poses)
    return replace(rows, replaced=(*rows.replaced, *phrases)) if phrases or has_lost_photos else None
