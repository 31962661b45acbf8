"""Orients the frames of ingest, corrects them, and builds the tables that the later stages start from."""

from __future__ import annotations

from collections.abc import Callable, Iterator, Mapping, Sequence
from dataclasses import asdict, dataclass, replace
from typing import Any

import numpy as np
import pyarrow as pa

from pipeline.engine.errors import MissingInformationError
from pipeline.engine.facts import ModelPlacement, PlacedBy
from pipeline.engine.progress import pluralize
from pipeline.engine.work import Work
from pipeline.flight import REPLACED, PhotoTags, camera_pose_row
from pipeline.geodesy.enu import LOCAL_WORLD, EnuFrame
from pipeline.geodesy.vertical_datums import LOCAL
from pipeline.geometry.rotations import quaternion_from_rotation
from pipeline.georeferencing.ingest_tables import sigma_columns
from pipeline.images.image_files import ImageFile
from pipeline.orientation._lens_revision import IngestRows, OrientationJob, orient_with_lenses
from pipeline.orientation.lens_checks import ReadUnit, Row, warn_of_heights
from pipeline.orientation.log_checks import (
    LogVerdict,
    PositionSource,
    check_positions,
    correct_frame,
    find_overruled,
    judge_log,
    warn_of_accurate_poses,
)
from pipeline.orientation.model import Orientation
from pipeline.orientation.options import ALL_RULES, OrientationOptions
from pipeline.orientation.reconstruction import list_ties
from pipeline.orientation.scene_distance import combine_pairs
from pipeline.readers.photos.photo_records import PhotoRecord
from pipeline.refinement.tie_matches import tabulate_ties
from schemas import FIRST_CAMERAS, FIRST_POSES, FRAMES, OVERLAPS, TIE_POINTS

_PLACE = ("latitude_deg", "longitude_deg", "height_m", "geoid_m", "east_m", "north_m", "up_m")
_VELOCITY = ("velocity_east_m_s", "velocity_north_m_s", "velocity_up_m_s")
# The facts of ingest that change if nothing places the model.
LOCAL_FACTS: dict[str, Any] = {
    "world": LOCAL_WORLD,
    "origin": None,
    "map_datum": None,
    "conversion": None,
    "height_datum": LOCAL,
    "height_datum_why": "nothing places the model",
    "position_sources": {},
}


@dataclass(frozen=True, slots=True)
class OrientedTables:
    """The frames and cameras after their check against the photos."""

    tables: Mapping[str, pa.Table]  # By name
    facts: Mapping[str, Any]  # For the manifest
    verdicts: Mapping[str, LogVerdict]  # By frame
    warnings: Sequence[str] = ()


def admit_without_attitude(records: Sequence[PhotoRecord]) -> list[PhotoRecord]:
    """Makes photos usable that only lack their attitude, so that they can be oriented."""
    return [
        replace(record, pose_problem="")
        if record.attitude is None and not record.image_problem and (record.position or record.local_m)
        else record
        for record in records
    ]


def admit_without_position(frames: pa.Table, records: Sequence[PhotoRecord], *, has_log: bool) -> pa.Table:
    """Makes frames usable that only lack their position, so that they can be oriented.

    If a log gives no photo a position, it is the wrong one, and all stay as they are.
    """
    rows = frames.to_pylist()
    if has_log and not any(row["usable"] for row in rows):
        return frames
    for row, record in zip(rows, records, strict=True):
        if row["east_m"] is None and not record.image_problem:
            row.update(sigma_columns(record, row["height_datum"]), usable=True, problem="; ".join(record.notes))
    return FRAMES.from_rows(rows)


def read_photo_tags(frames: pa.Table, records: Sequence[PhotoRecord]) -> dict[str, PhotoTags]:
    """By frame; each row of `frames` has its record."""
    names = frames["frame_id"].to_pylist()
    tags = (PhotoTags(one.orientation, one.has_plain_gnss, bool(one.constant_attitude)) for one in records)
    return dict(zip(names, tags, strict=True))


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
    """Orients the usable frames; `problems` says for each frame why it has no attitude or no position, if so.

    Raises an error if the positions are those of other photos, or if the photos match but none gets a pose.
    """
    job = OrientationJob(work, images, tags or {}, options, read_height, read_unit)
    found, revised = orient_with_lenses(job, IngestRows.of(frames, cameras))
    rows, lenses = revised.frames, revised.cameras
    check_positions(found, source, options)
    verdicts, placement = judge_log(found, options), _describe_placement(found)
    facts: dict[str, Any] = {"placement": placement.to_json()} if placement else {}
    if placement and placement.by is PlacedBy.NOTHING:
        origin, facts = None, facts | LOCAL_FACTS
        rows = [row | dict.fromkeys(_PLACE + _VELOCITY) | {"height_datum": LOCAL} for row in rows]
    for row in (row for row in rows if row["frame_id"] in verdicts):
        correct_frame(row, verdicts[row["frame_id"]], found, origin)
    _leave_out_unoriented(rows, problems, found)
    poses = find_overruled(verdicts, {name for name, one in (tags or {}).items() if one.has_constant_attitude})
    if poses.describe():
        facts["overruled_poses"] = poses.to_json()
    facts |= {
        "scene": combine_pairs([one.distance for one in found.links if one.distance]),
        "overruled": [*poses.describe(), *revised.zooms, *revised.replaced],
        "orientation": {
            "log_confirmed": found.is_confirmed,
            "frames_oriented": len(verdicts),
            "attitudes_from_photos": sum(one.yaw for one in verdicts.values()),
            "overlaps": len(found.links),
            "unfit_share": round(found.unfit_share, 3),
            "is_repeated": found.is_repeated,
            "is_log_kept": found.is_log_kept,
            "has_zoom": bool(revised.zooms),
        },
    }
    warnings = [*_warn_of_positions(found, options), *warn_of_heights(rows, lenses, found)]
    warnings += warn_of_accurate_poses(found, verdicts, work.map_each)
    tables = replace(revised, frames=rows).tabulate() | _model_tables(rows, lenses, found, verdicts)
    return OrientedTables(tables, facts, verdicts, warnings)


def _warn_of_positions(found: Orientation, options: OrientationOptions) -> Iterator[str]:
    """Names logged positions that the map does not use, and matches that only they have chosen."""
    if found.is_repeated:
        yield (
            "the scene repeats, as an orchard or a solar park does, and most matches were some rows off. The photos "
            "were matched again near their logged poses"
        )
    count = sum(bool(np.isfinite(pose.centre).all()) for pose in found.flight.logged_poses.values())
    if not (count and found.loose and np.isinf(found.loose.scale_sigma)):
        return
    why = "they are too few, too close together or too noisy to give the map a size"
    if found.contradicting > options.other_flight_share:
        why = "the photos move otherwise. The tags are wrong, or the scene repeats and the matches are false"
    yield f"the logged positions of {pluralize(count, 'photo')} are not used: {why}"


def _describe_placement(found: Orientation) -> ModelPlacement | None:
    if not (fit := found.loose):
        return None
    has_tilt = any(np.isfinite(found.flight.logged_poses[name].rotation).all() for name in found.flight.first_poses)
    tilt_deg = round(float(np.degrees(fit.tilt_sigma_rad)), 2)
    known = ModelPlacement(by=PlacedBy.NOTHING, tilt_sigma_deg=tilt_deg, is_tilt_logged=has_tilt)
    if np.isinf(fit.scale_sigma):
        return known
    noise_m, scale_sigma = np.round(fit.noise_m[1:], 2).tolist(), round(fit.scale_sigma, 4)
    return known | ModelPlacement(by=PlacedBy.POSITIONS, noise_m=noise_m, scale_sigma=scale_sigma)


def _leave_out_unoriented(rows: Sequence[Row], problems: Sequence[str], found: Orientation) -> None:
    """Marks the frames that cannot be decoded or still have no pose."""
    for row, problem in zip(rows, problems, strict=True):
        name = row["frame_id"]
        if name in found.undecoded:
            row.update(usable=False, problem=found.undecoded[name])
        elif row["usable"] and None in (row["qw"], row["east_m"]):
            why = found.undetermined.get(name, "too few matches with other photos")
            what = "position" if row["east_m"] is None else "attitude"
            row.update(usable=False, problem=f"the photos do not show its {what} ({why}); {problem}".rstrip("; "))
        elif problem not in row["problem"] and not row["usable"]:
            row["problem"] = f"{problem}; {row['problem']}"
    if found.undetermined and not any(row["usable"] for row in rows):
        example = next(row for row in rows if row["frame_id"] in found.undetermined)
        raise MissingInformationError(
            "E-ATTITUDE-01",
            "the attitudes of the photos are unknown",
            where=example["image"],
            found=example["problem"],
            expected="gimbal angles in the photos, a flight log, or overlapping photos of several flight lines",
            hint="add photos from other places, or the flight log: --set ingest.logs=FILE. "
            "If an object turns before a still camera, mask the background: --set ingest.masks=FILE",
        )


def _keep_overruled(found: Orientation, name: str, verdict: LogVerdict) -> dict[str, float]:
    """The columns of the logged values that `refine` tests again. It has no use for those of a loose model."""
    logged = found.flight.logged_poses[name]
    values: dict[str, float] = {}
    if verdict.position and np.isfinite(verdict.off_m):
        values |= zip(("east_m", "north_m", "up_m"), logged.centre.tolist(), strict=True)
    if verdict.yaw and np.isfinite(verdict.off_deg):
        values |= zip(("qw", "qx", "qy", "qz"), quaternion_from_rotation(logged.rotation).tolist(), strict=True)
    return {} if found.loose else {f"overruled_{column}": value for column, value in values.items()}


def _model_tables(
    frames: Sequence[Row], cameras: Mapping[str, Row], found: Orientation, verdicts: Mapping[str, LogVerdict]
) -> dict[str, pa.Table]:
    names, first, points = list(found.flight.logged_poses), found.flight.first_poses, found.flight.tie_points
    lenses = {row["camera_id"]: first[row["frame_id"]].camera for row in frames if row["frame_id"] in first}
    u, v, depth_m = np.concatenate([np.empty((0, 3)), *points.values()], dtype=np.float32).T
    return {
        "first_poses": FIRST_POSES.from_rows(
            {"frame_id": name, **camera_pose_row(first[name]), "distance_m": first[name].distance_m}
            | dict(zip(REPLACED, (one.yaw, one.tilt, one.position), strict=True))
            | _keep_overruled(found, name, one)
            for name, one in verdicts.items()
        ),
        "first_cameras": FIRST_CAMERAS.from_rows(cameras[name] | asdict(lens) for name, lens in lenses.items()),
        "overlaps": OVERLAPS.from_rows(
            {"frame_id": names[one.link.ref], "other_frame_id": names[one.link.src], "n_tie_points": one.link.n_matches}
            for one in found.links
        ),
        "tie_matches": tabulate_ties(list_ties(found.flight, [one.link for one in found.links])),
        "tie_points": TIE_POINTS.from_columns(
            {"frame_id": [name for name, some in points.items() for _ in some], "u": u, "v": v, "depth_m": depth_m}
        ),
    }
