"""The connected parts of a flight: their coarse poses, and where they lie once they are adjusted."""

from __future__ import annotations

from collections import deque
from collections.abc import Iterator, Mapping, Sequence
from dataclasses import dataclass, replace
from itertools import compress
from pathlib import Path

import numpy as np

from epitransfer.pipeline.core.flight import FirstPose, Flight, PhotoTags, select
from epitransfer.pipeline.core.geometry.arrays import Bools, Floats, Ints
from epitransfer.pipeline.core.geometry.motion import list_sorties
from epitransfer.pipeline.core.geometry.poses import CameraPose
from epitransfer.pipeline.core.workers.work import Map
from epitransfer.pipeline.ingest.orientation.link_checks import count_votes
from epitransfer.pipeline.ingest.orientation.links import Link
from epitransfer.pipeline.ingest.orientation.options import OrientationOptions
from epitransfer.pipeline.ingest.orientation.placement import PlacementFit, Similarity, place_poses
from epitransfer.pipeline.ingest.orientation.pose_graph import FREE_DISTANCE, fit_coarse_poses
from epitransfer.pipeline.ingest.orientation.vanishing_point import find_vanishing_point
from epitransfer.pipeline.ingest.orientation.vertical import Statements, VerticalClues
from epitransfer.pipeline.ingest.orientation.view_graph import LEAST_SPREAD, link_ends, split_parts
from epitransfer.pipeline.refine.flight.systematic_errors import ONE_CAUSE

NOT_MOVED = "the camera did not move between the photos"
# Share of the positions' common error that changes during a flight.
_DRIFT_SHARE = 0.2
# Vertical edges are sought if the tilt has a larger sigma, and the cameras look less than this angle below the horizon.
_LEVELLED_RAD, _SEES_WALLS_RAD = np.radians(1.0), np.radians(60.0)


@dataclass(frozen=True, slots=True)
class CoarseParts:
    """The start of the first adjustment."""

    poses: Mapping[str, FirstPose]  # By frame
    noise_m: Mapping[str, float]  # Of the logged positions, by frame
    links: Sequence[Link]  # Between these frames
    fitting: Sequence[Link]  # Those of them that agree with the poses
    undetermined: Mapping[str, str]  # Why other linked frames have no pose
    contradicting: float  # Share of the links that contradict the logged positions


@dataclass(frozen=True, slots=True)
class PlacedParts:
    """The first poses in the frame of the map."""

    poses: Mapping[str, FirstPose]
    covariances: Mapping[str, Floats]  # See `Orientation`
    undetermined: Mapping[str, str]
    loose: PlacementFit | None
    rival_up: Floats | None = None  # See `Orientation`


@dataclass(frozen=True, slots=True)
class Part:
    """Connected photos."""

    rows: Ints  # (n,) their indices in the flight
    names: Sequence[str]
    links: Sequence[Link]  # They count the photos of the part from 0
    logged: CameraPose
    stated: Statements


def fit_parts(
    log: Flight, links: Sequence[Link], options: OrientationOptions, *, logged_lengths: bool = False, run: Map = map
) -> CoarseParts:
    """The coarse poses of all parts of a flight."""
    poses, noise_m, undetermined = dict[str, FirstPose](), dict[str, float](), dict[str, str]()
    kept: list[Link] = []
    fitting: list[Link] = []
    contradicting = 0
    sigma_m = find_position_sigma(log)
    waiting = deque(split_flight(log, links))
    while waiting:
        part = waiting.popleft()
        if not any(link.spread > LEAST_SPREAD for link in part.links):
            undetermined |= dict.fromkeys(part.names, NOT_MOVED)
            continue
        if len(part.links) == 1 < len(links) and count_votes(part.links, options)[0] < options.weak_share:
            undetermined |= dict.fromkeys(part.names, "too few matches with other photos")
            continue
        found = fit_coarse_poses(
            part.links, part.logged, sigma_m, options, part.stated, logged_lengths=logged_lengths, run=run
        )
        ends = link_ends(part.links)
        contradicting += found.n_contradicting
        posed = np.unique(ends[found.fitting])
        in_flight = [
            replace(link, ref=ref, src=src)
            for link, (ref, src) in zip(part.links, part.rows[ends].tolist(), strict=True)
        ]
        kept += compress(in_flight, np.isin(ends[:, 0], posed) & np.isin(ends[:, 1], posed))
        fitting += compress(in_flight, found.fitting)
        if len(posed):
            # Photos whose joint is not rigid form parts of their own.
            waiting += split_flight(
                log, list(compress(in_flight, ~np.isin(ends[:, 0], posed) & ~np.isin(ends[:, 1], posed)))
            )
        for k in posed.tolist():
            name, replaced = part.names[k], (True, True, bool(found.misplaced[k]))
            pose = found.poses.rotation[k], found.poses.centre[k], log.cameras[name], found.distance_m
            poses[name], noise_m[name] = FirstPose(*pose, replaced), found.noise_m
    share = contradicting / max(len(links), 1)
    return CoarseParts(select(poses, log.logged_poses), noise_m, kept, fitting, undetermined, share)


def place_parts(
    model: Flight, links: Sequence[Link], options: OrientationOptions, *, is_log_wrong: bool, cache: Path | None = None
) -> PlacedParts:
    """Places each part of the first poses by its positions; or the largest by nothing, if that keeps more photos.

    With the `cache` of the images, vertical edges help to level the parts.
    """
    parts = sorted(split_flight(model, links), key=lambda part: -len(part.rows))
    first = [select(model.first_poses, part.names) for part in parts]
    sigma_m = find_position_sigma(model)
    fits = []
    for k, part in enumerate(parts):
        fit = place_poses(stack_poses(first[k]), part.logged, part.links, sigma_m, part.stated)
        if cache and options.vertical_edges and (stated := _add_vertical_edges(model, part, fit, cache)):
            parts[k] = replace(part, stated=stated)
            fit = place_poses(stack_poses(first[k]), part.logged, part.links, sigma_m, stated)
        fits.append(fit)
    kept = {k: fit for k, fit in enumerate(fits) if fit.scale_sigma < options.largest_scale_sigma}
    is_posed = has_pose(stack_poses(model.logged_poses)) & (not is_log_wrong)
    for k, part in enumerate(parts):
        # Positions that show no movement at all, as those of an old fix, give no pose.
        is_posed[part.rows] = (is_posed[part.rows] & (fits[k].scale_sigma < 1.0)) | (k in kept)
    gains = [np.count_nonzero(~is_posed[part.rows]) for part in parts]
    why = "the photos that it overlaps have no positions, or these are too close together"
    if max(gains, default=0) > np.count_nonzero(is_posed):
        k, why = int(np.argmax(gains)), "it is not joined to the largest part of the photos"
        kept = {k: _place_freely(first[k], parts[k])}
    poses = {name: move_pose(pose, fit.enu_from_model) for k, fit in kept.items() for name, pose in first[k].items()}
    covariances = {name: fit.covariance for k, fit in kept.items() for name in first[k]}
    undetermined = {name: why for part in parts for name in part.names if name not in poses}
    loose = [fit for k, fit in kept.items() if k == min(kept) and _is_loose(select(poses, first[k]), fit, options)]
    rival_up = kept[min(kept)].rival_up if kept else None
    return PlacedParts(select(poses, model.logged_poses), covariances, undetermined, next(iter(loose), None), rival_up)


def _add_vertical_edges(model: Flight, part: Part, fit: PlacementFit, cache: Path) -> Statements | None:
    """The statements on a part with its vanishing point; None if it needs none, or has none."""
    poses = select(model.first_poses, part.names)
    clues = VerticalClues.of(stack_poses(poses), part.logged.rotation, part.links, part.stated)
    up = fit.enu_from_model.rotation[2]
    if fit.tilt_sigma_rad < _LEVELLED_RAD or not clues.looks_ahead(up, _SEES_WALLS_RAD):
        return None
    edges = find_vanishing_point(poses, model.images, cache, up)
    return replace(part.stated, edges=edges) if edges else None


def _is_loose(poses: Mapping[str, FirstPose], fit: PlacementFit, options: OrientationOptions) -> bool:
    """Whether the positions of a placed part are too few or too noisy to hold its photos."""
    # Twice the limit for neighbours: over a whole part, weak photos have errors of their own.
    limit_m = 2.0 * options.loose_share * np.median([pose.distance_m for pose in poses.values()])
    is_held = np.mean([not pose.replaced[2] for pose in poses.values()]) >= 0.5
    return bool(np.isinf(fit.scale_sigma) or fit.is_tilt_open or not is_held or fit.noise_m.max() > limit_m)


def _place_freely(first: Mapping[str, FirstPose], part: Part) -> PlacementFit:
    """The placement without a unit: the middle of the cameras is one distance of the scene above the origin."""
    levelled = place_poses(poses := stack_poses(first), part.logged, part.links, None, part.stated)
    scale = FREE_DISTANCE / float(np.median([pose.distance_m for pose in first.values()]))
    turned = replace(levelled.enu_from_model, scale=scale)
    shift = np.array([0.0, 0.0, FREE_DISTANCE]) - turned.points(poses.centre).mean(axis=0)
    return replace(levelled, enu_from_model=replace(turned, shift=shift))


def move_pose(pose: FirstPose, moved: Similarity) -> FirstPose:
    """A first pose in another frame."""
    new = moved.poses(pose)
    return replace(pose, rotation=new.rotation, centre=new.centre, distance_m=moved.scale * pose.distance_m)


def stack_poses(poses: Mapping[str, CameraPose]) -> CameraPose:
    """Poses by frame as one of n."""
    listed = poses.values()
    return CameraPose(np.array([pose.rotation for pose in listed]), np.array([pose.centre for pose in listed]))


def has_pose(logged: CameraPose) -> Bools:
    """(n,) whether the log has both rotation and position."""
    return np.asarray(np.isfinite(logged.rotation[:, 0] + logged.centre).all(axis=1))


def find_position_sigma(log: Flight) -> float:
    """The usual sigma of a logged position against its neighbours, m."""
    sigmas_m = [np.hypot(at.own.position_m, _DRIFT_SHARE * at.common.position_m) for at in log.logged_poses.values()]
    return float(np.median(sigmas_m))


def split_flight(log: Flight, links: Sequence[Link]) -> Iterator[Part]:
    """The parts that these links connect."""
    names, logged = list(log.logged_poses), stack_poses(log.logged_poses)
    for rows, some in split_parts(links, len(names)):
        ends = np.searchsorted(rows, link_ends(some)).tolist()
        local = [replace(link, ref=ref, src=src) for link, (ref, src) in zip(some, ends, strict=True)]
        own = [names[k] for k in rows]
        yield Part(rows, own, local, CameraPose(logged.rotation[rows], logged.centre[rows]), _list_statements(log, own))


def _list_statements(log: Flight, names: Sequence[str]) -> Statements:
    tags = [log.photo_tags.get(name, PhotoTags()) for name in names]
    poses = [log.logged_poses[name] for name in names]
    plain_m = [pose.common.position_m for pose, one in zip(poses, tags, strict=True) if one.has_plain_gnss]
    heights_m = [pose.common.position_m[2] for pose in poses if np.isfinite(pose.centre).all()]
    return Statements(
        tags,
        receiver_sigma_m=np.median(plain_m, axis=0) if 2 * len(plain_m) > len(heights_m) else None,
        sorties=list_sorties(poses).tolist(),
        zero_sigma_m=ONE_CAUSE * float(np.median(heights_m or [0.0])),
        time_s=[pose.time_s for pose in poses],
    )
