"""The last step of the orientation: its tables, which the later stages start from, its facts and its warnings."""

from __future__ import annotations

from collections.abc import Iterator, Mapping, Sequence
from dataclasses import dataclass, replace
from typing import Any

import numpy as np
import pyarrow as pa

from epitransfer.pipeline.core.facts import ModelPlacement, PlacedBy
from epitransfer.pipeline.core.flight import REPLACED, FirstPose, camera_pose_row
from epitransfer.pipeline.core.geodesy.enu import LOCAL_WORLD
from epitransfer.pipeline.core.geodesy.vertical_datums import LOCAL
from epitransfer.pipeline.core.geometry.rotations import quaternion_from_rotation
from epitransfer.pipeline.core.workers.work import Work
from epitransfer.pipeline.ingest.georeferencing.ingest_tables import describe_lens, tabulate_cameras, tabulate_frames
from epitransfer.pipeline.ingest.orientation.frame_corrections import LogChanges
from epitransfer.pipeline.ingest.orientation.lens_changes import LensFinding, describe_lens_changes
from epitransfer.pipeline.ingest.orientation.log_checks import (
    LogVerdict,
    describe_unused_positions,
    find_overruled,
    warn_of_accurate_poses,
)
from epitransfer.pipeline.ingest.orientation.model import Orientation
from epitransfer.pipeline.ingest.orientation.reconstruction import list_ties
from epitransfer.pipeline.ingest.orientation.revision import OrientedFlight
from epitransfer.pipeline.ingest.orientation.scene_distance import combine_pairs
from epitransfer.pipeline.ingest.orientation.surveyed_model import SurveyedModel
from epitransfer.pipeline.refine.tie_matches import tabulate_ties
from epitransfer.schemas import FIRST_CAMERAS, FIRST_POSES, OVERLAPS, TIE_POINTS

# The facts of ingest that change if nothing places the model.
LOCAL_FACTS: dict[str, Any] = {
    "world": LOCAL_WORLD,
    "origin": None,
    "map_datum": None,
    "conversion": None,
    "height_datum": LOCAL,
    "height_datum_why": "nothing places the model",
    "takeoff_height_m": None,
    "position_sources": {},
}


@dataclass(frozen=True, slots=True)
class OrientedTables:
    """The frames and cameras after their check against the photos."""

    tables: Mapping[str, pa.Table]  # By name
    facts: Mapping[str, Any]  # For the manifest
    verdicts: Mapping[str, LogVerdict]  # By frame
    warnings: Sequence[str] = ()


def tabulate_orientation(
    work: Work, model: OrientedFlight, changes: LogChanges, surveyed: SurveyedModel | None = None
) -> OrientedTables:
    """The tables are in the frame of the survey, if there is one. The facts are those of the model itself."""
    found = model.found
    frames = [surveyed.move_frame(frame) for frame in changes.frames] if surveyed else changes.frames
    used = {frame.camera_id for frame in frames}
    tables = {
        "frames": tabulate_frames(frames),
        "cameras": tabulate_cameras({name: lens for name, lens in model.log.lenses.items() if name in used}),
        "first_poses": _tabulate_surveyed_poses(surveyed) if surveyed else _tabulate_poses(found, changes.verdicts),
        "first_cameras": _tabulate_first_cameras(model),
        "overlaps": _tabulate_overlaps(found, surveyed),
        "tie_matches": tabulate_ties(list_ties(found.flight, [one.link for one in found.links])),
        "tie_points": _tabulate_tie_points(found, surveyed),
    }
    warnings = [
        *_warn_of_positions(model),
        *warn_of_accurate_poses(found, changes.verdicts, work.map_each),
    ]
    facts = describe_model(model) | _describe_changes(model, changes.verdicts)
    return OrientedTables(tables, facts, changes.verdicts, warnings)


def describe_model(model: OrientedFlight) -> dict[str, Any]:
    """The facts of its scene, and of what places it if the positions do not hold its photos."""
    found = model.found
    facts: dict[str, Any] = {"scene": combine_pairs([one.distance for one in found.links if one.distance])}
    if not (fit := found.loose):
        return facts
    has_tilt = any(np.isfinite(found.flight.logged_poses[name].rotation).all() for name in found.flight.first_poses)
    tilt_deg = round(float(np.degrees(fit.tilt_sigma_rad)), 2)
    placement = ModelPlacement(by=PlacedBy.NOTHING, tilt_sigma_deg=tilt_deg, is_tilt_logged=has_tilt)
    if not found.has_unit:
        return facts | LOCAL_FACTS | {"placement": placement.to_json()}
    noise_m = np.round(fit.noise_m[1:], 2).tolist()
    placement |= ModelPlacement(
        by=PlacedBy.POSITIONS,
        noise_m=noise_m,
        scale_sigma=round(fit.scale_sigma, 4),
        heading_sigma_deg=round(float(np.degrees(np.sqrt(fit.covariance[2, 2]))), 2),
    )
    return facts | {"placement": placement.to_json()}


def _describe_changes(model: OrientedFlight, verdicts: Mapping[str, LogVerdict]) -> dict[str, Any]:
    dropped = {frame.frame_id for frame in model.log.frames if frame.tags.has_constant_attitude}
    poses = find_overruled(verdicts, dropped)
    lenses = describe_lens_changes(model.lens_changes)
    facts: dict[str, Any] = {"overruled_poses": poses.to_json()} if poses.describe() else {}
    return facts | {
        "overruled": [*poses.describe(), *lenses],
        "orientation": {
            "log_confirmed": model.found.is_confirmed,
            "frames_oriented": len(verdicts),
            "attitudes_from_photos": sum(verdict.yaw for verdict in verdicts.values()),
            "overlaps": len(model.found.links),
            "unfit_share": round(model.found.unfit_share, 3),
            "is_repeated": model.found.is_repeated,
            "is_log_kept": model.found.is_log_kept,
            "has_zoom": any(change.finding is LensFinding.ZOOM for change in model.lens_changes),
        },
    }


def _warn_of_positions(model: OrientedFlight) -> Iterator[str]:
    """Names logged positions that the map does not use, and matches that only they have chosen."""
    if model.found.is_repeated:
        yield (
            "the scene repeats, as an orchard or a solar park does, and most matches were some rows off. The photos "
            "were matched again near their logged poses"
        )
    if why := describe_unused_positions(model.log, model.found, model.options):
        yield why


def _tabulate_poses(found: Orientation, verdicts: Mapping[str, LogVerdict]) -> pa.Table:
    rows = []
    for name, verdict in verdicts.items():
        pose = replace(found.flight.first_poses[name], replaced=(verdict.yaw, verdict.tilt, verdict.position))
        rows.append(_describe_pose(name, pose) | _keep_overruled(found, name, verdict))
    return FIRST_POSES.from_rows(rows)


def _tabulate_surveyed_poses(surveyed: SurveyedModel) -> pa.Table:
    return FIRST_POSES.from_rows(_describe_pose(name, surveyed.move_pose(name)) for name in surveyed.model)


def _describe_pose(name: str, pose: FirstPose) -> dict[str, Any]:
    replaced = dict(zip(REPLACED, pose.replaced, strict=True))
    return {"frame_id": name, **camera_pose_row(pose), "distance_m": pose.distance_m, **replaced}


def _keep_overruled(found: Orientation, name: str, verdict: LogVerdict) -> dict[str, float]:
    """The columns of the logged values that `refine` tests again. It has no use for those of a loose model."""
    logged = found.flight.logged_poses[name]
    values: dict[str, float] = {}
    if verdict.position and np.isfinite(verdict.off_m):
        values |= zip(("east_m", "north_m", "up_m"), logged.centre.tolist(), strict=True)
    if verdict.yaw and np.isfinite(verdict.off_deg):
        values |= zip(("qw", "qx", "qy", "qz"), quaternion_from_rotation(logged.rotation).tolist(), strict=True)
    return {} if found.loose else {f"overruled_{column}": value for column, value in values.items()}


def _tabulate_first_cameras(model: OrientedFlight) -> pa.Table:
    first = model.found.flight.first_poses
    adjusted = {frame.camera_id: first[frame.frame_id].camera for frame in model.log.frames if frame.frame_id in first}
    lenses = {name: replace(model.log.lenses[name], camera=camera) for name, camera in adjusted.items()}
    return FIRST_CAMERAS.from_rows(describe_lens(name, lens) for name, lens in lenses.items())


def _tabulate_overlaps(found: Orientation, surveyed: SurveyedModel | None) -> pa.Table:
    names = list(found.flight.logged_poses)
    return OVERLAPS.from_rows(
        {"frame_id": names[link.ref], "other_frame_id": names[link.src], "n_tie_points": link.n_matches}
        for link in (one.link for one in found.links)
        if surveyed is None or names[link.ref] in surveyed.model
    )


def _tabulate_tie_points(found: Orientation, surveyed: SurveyedModel | None) -> pa.Table:
    points = found.flight.tie_points
    scale = 1.0
    if surveyed:
        points = {name: some for name, some in points.items() if name in surveyed.model}
        scale = surveyed.survey_from_model.scale
    u, v, depth = np.concatenate([np.empty((0, 3)), *points.values()], dtype=np.float32).T
    names = [name for name, some in points.items() for _ in some]
    return TIE_POINTS.from_columns({"frame_id": names, "u": u, "v": v, "depth_m": np.float32(scale) * depth})
