"""Whether the logged poses explain the matches, so that they can stay."""

from __future__ import annotations

from collections.abc import Sequence
from itertools import compress

import numpy as np

from epitransfer.pipeline.core.flight import Flight
from epitransfer.pipeline.core.geometry.motion import list_sorties
from epitransfer.pipeline.core.geometry.rotations import vector_from_rotation
from epitransfer.pipeline.core.geometry.significance import BLUNDER_SIGMAS
from epitransfer.pipeline.core.workers.work import Map
from epitransfer.pipeline.ingest.orientation.links import Link, pixel_size, unit_vectors
from epitransfer.pipeline.ingest.orientation.parts import has_pose, stack_poses
from epitransfer.pipeline.ingest.orientation.reconstruction import SIGMA_PX
from epitransfer.pipeline.ingest.orientation.rotation_averaging import LINK_SIGMA_RAD
from epitransfer.pipeline.ingest.orientation.scene_distance import LEVEL_WITHIN
from epitransfer.pipeline.ingest.orientation.tie_points import LinkPoints, intersect_links
from epitransfer.pipeline.ingest.orientation.view_graph import LEAST_SPREAD, WEAK_MATCHES, link_ends
from epitransfer.pipeline.inputs.readers.photos.camera_intrinsics import GUESSED_FOCAL_SIGMA

# This share of the photos must have a link, and this share of the links must agree, to confirm a log.
_NEARLY_ALL = 0.8
# Two sigmas of a compass.
_HEADING_RAD = np.radians(5.0)
_EPIPOLE_RAD = 1.5 * _HEADING_RAD


def _is_complete(log: Flight) -> bool:
    is_guessed = any(sigmas.focal >= GUESSED_FOCAL_SIGMA for sigmas in log.lens_sigmas.values())
    return not is_guessed and bool(has_pose(stack_poses(log.logged_poses)).all())


def find_confirming_links(links: Sequence[Link], log: Flight, limit_rad: float, run: Map = map) -> list[LinkPoints]:
    """The links that confirm the logged poses above level ground; none if too many do not."""
    logged, ends = stack_poses(log.logged_poses), link_ends(links)
    if not _is_complete(log) or len(np.unique(ends)) < _NEARLY_ALL * len(logged.centre):
        return []
    found = intersect_links(links, log, run)
    miss_rad, across = np.array([points.error_rad for points in found]), ends[:, 0] - ends[:, 1] > 1
    below_m = np.array([points.distance.below_m if points.distance else np.nan for points in found])
    distance_m = np.array([points.distance.distance_m if points.distance else np.nan for points in found])
    # A late position or a compass error is the same along a strip, so links between strips are judged apart.
    # So are those between sorties, however few they are.
    between = np.ptp(list_sorties(log.logged_poses.values())[ends], axis=1) > 0
    usual_rad = max(np.quantile(miss_rad[kind], _NEARLY_ALL) for kind in (across, ~across, between) if kind.any())
    if usual_rad >= limit_rad or np.isnan(below_m).all():
        return []
    ground_m = logged.centre[ends[:, 0], 2] - below_m
    uneven = np.abs(ground_m - np.nanmedian(ground_m)) > LEVEL_WITHIN * np.nanmedian(below_m)
    # Matches that are some modules off also fit the log, but show less parallax than its baseline gives.
    baseline_m = np.linalg.norm(np.diff(logged.centre[ends], axis=1)[:, 0], axis=1)
    spread = np.array([link.spread for link in links])
    uneven |= baseline_m > 2.0 * (spread + LEAST_SPREAD) * np.nanmedian(distance_m)
    # Photos this close together cannot orient themselves, so the log is all that any scene has.
    good = (miss_rad < 1.5 * limit_rad) & ~(uneven & any(link.spread > LEAST_SPREAD for link in links))
    is_confirmed = np.mean(good) >= _NEARLY_ALL and np.isin(ends, ends[good]).all()
    return [found[row] for row in np.flatnonzero(good & is_confirmed)]


def contradicts_heading(wide: Sequence[Link], log: Flight, limit_rad: float) -> bool:
    """Whether links miss the log by more than the limit, and than a usual error of the heading explains.

    A camera that is turned towards its baseline hardly makes the rays miss, but it moves the epipole.
    """
    poses = list(log.logged_poses.values())
    n_wrong = 0
    for one in intersect_links(wide, log):
        ref, src = poses[one.link.ref], poses[one.link.src]
        epipole = unit_vectors((src.centre - ref.centre) @ ref.rotation)
        is_moved = all(epipole @ link.direction < np.cos(_EPIPOLE_RAD) for link in (one.link, one.link.twin) if link)
        n_wrong += is_moved or one.error_rad > max(limit_rad, _HEADING_RAD * abs(one.link.spread))
    return 2 * n_wrong > len(wide)


def contradicts_attitudes(model: Flight) -> bool:
    """Whether a first pose is turned further from the logged one than the sigmas of the log allow."""
    for name, first in model.first_poses.items():
        logged = model.logged_poses[name]
        yaw_rad, *tilt_rad = BLUNDER_SIGMAS * np.hypot(logged.own.gimbal_rad, logged.common.gimbal_rad)
        turn = vector_from_rotation(first.rotation @ logged.rotation.T)
        if abs(turn[2]) > yaw_rad or np.linalg.norm(turn[:2]) > max(tilt_rad):
            return True
    return False


def find_explained_links(links: Sequence[Link], log: Flight, run: Map = map) -> list[LinkPoints]:
    """The links that the log explains within its sigmas; none unless they are nearly all, and most of each photo."""
    if not links or not _is_complete(log):
        return []
    names, ends = list(log.logged_poses), link_ends(links)
    found = intersect_links(links, log, run)
    is_explained = np.array([_is_explained(one, log, names[one.link.ref], names[one.link.src]) for one in found])
    is_most = 2 * np.bincount(ends.ravel(), is_explained.repeat(2)) > np.bincount(ends.ravel())
    return list(compress(found, is_explained)) if np.mean(is_explained) >= _NEARLY_ALL and is_most[ends].all() else []


def _is_explained(points: LinkPoints, log: Flight, ref_name: str, src_name: str) -> bool:
    camera = log.cameras[ref_name]
    if points.error_rad * camera.focal_px < SIGMA_PX * pixel_size(camera):
        return True
    ref, src = log.logged_poses[ref_name], log.logged_poses[src_name]
    turn_rad = np.hypot(ref.own.gimbal_rad, src.own.gimbal_rad).max()
    shift_m = np.hypot(ref.own.position_m, src.own.position_m).max()
    sigma_rad = np.hypot(turn_rad, shift_m / points.distance.distance_m if points.distance else 0.0)
    if not points.error_rad < min(BLUNDER_SIGMAS * sigma_rad, LINK_SIGMA_RAD):
        return False
    # Few matches on a plane fit rotations that are tens of degrees apart.
    if points.link.n_matches < WEAK_MATCHES:
        return True
    # A turn towards the other camera hardly makes the rays miss each other.
    cosine = 0.5 * (np.vdot(points.link.ref_from_src, ref.rotation.T @ src.rotation) - 1.0)
    return bool(np.arccos(np.clip(cosine, -1.0, 1.0)) < BLUNDER_SIGMAS * turn_rad + LINK_SIGMA_RAD)
