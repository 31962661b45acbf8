"""Adjustments of flights without pixels, in which the log or the orientation misleads."""

from dataclasses import replace

import numpy as np

from epitransfer.pipeline.core.flight import FirstPose
from epitransfer.pipeline.core.geometry.cameras import LensSigmas
from epitransfer.pipeline.refine.flight.options import DEFAULT_OPTIONS
from tests.support.scenes import refinement_scenes as scenes

MISMATCHED = "f05"


def with_first_poses(log, poses, replaced):
    first = {name: FirstPose(at.rotation, at.centre, scenes.CAMERA, 50.0, replaced) for name, at in poses.items()}
    return replace(log, first_poses=first)


def _measure_tilt(flight, truth):
    """The tilt of a map and its stated sigma, deg."""
    turn = np.mean([scenes.off(flight.frames[name].placed, pose)[:2] for name, pose in truth.items()], axis=0)
    variance = np.trace(flight.frames["f04"].covariance[:2, :2])
    return np.degrees(np.linalg.norm(turn)), np.degrees(np.sqrt(variance))


def tilt_of_small_circle(options=DEFAULT_OPTIONS, sway_deg=0.1):
    """No attitudes, a camera that is mounted 3 degrees askew, and logged heights that slope by 4 degrees."""
    rng = np.random.default_rng(0)
    truth = {}
    for k, angle in enumerate(np.radians(np.arange(0.0, 240.0, 20.0))):
        angles_deg = np.degrees(angle), -45.0, rng.normal(3.0, sway_deg)
        truth[f"f{k:02d}"] = scenes.placement(angles_deg, (-6.0 * np.cos(angle), 6.0 * np.sin(angle), 31.0))
    errors = scenes.Errors.none(len(truth))
    errors.own[:, 5] = [np.radians(4.0) * pose.centre[0] for pose in truth.values()]
    pairs = scenes.chained(list(truth))
    log = with_first_poses(scenes.log_of(scenes.logged(truth, errors), pairs), truth, (True, True, False))
    return _measure_tilt(scenes.refined_flight(log, scenes.matches_by_pair(truth, pairs, rng, 100), options), truth)


def tilt_of_one_line(options=DEFAULT_OPTIONS):
    """Right attitudes, and logged heights whose noise happens to follow the wiggles of the path."""
    wiggles_m = 0.15 * (-1.0) ** np.arange(8)
    truth = {f"f{k:02d}": scenes.placement((0.0, -20.0, 0.0), (wiggles_m[k], 5.0 * k, 31.0)) for k in range(8)}
    errors = scenes.Errors.none(len(truth))
    errors.own[:, 5] = 0.4 * wiggles_m
    pairs = scenes.chained(list(truth))
    common = replace(scenes.COMMON, gimbal_rad=np.radians([2.0, 1.5, 1.5]))
    log = scenes.log_of(scenes.logged(truth, errors, common=common), pairs)
    matches = scenes.matches_by_pair(truth, pairs, np.random.default_rng(0), 100)
    return _measure_tilt(scenes.refined_flight(log, matches, options), truth)


def drift_of_free_walk(options=DEFAULT_OPTIONS):
    """No positions, and initial poses whose steps grow by a tenth along the line. The growth that remains."""
    truth = scenes.straight(24)
    centres = np.array([pose.centre for pose in truth.values()])
    steps = np.diff(centres, axis=0, prepend=centres[:1]) * np.linspace(0.95, 1.05, len(truth))[:, None]
    errors = scenes.Errors.none(len(truth))
    errors.own[:, 3:] = centres[0] + np.cumsum(steps, axis=0) - centres
    initial = scenes.logged(truth, errors, own=replace(scenes.OWN, position_m=np.full(3, 0.7)))
    pairs = scenes.chained(list(truth))
    log = with_first_poses(scenes.log_of(initial, pairs), initial, (True,) * 3)
    log = replace(log, lens_sigmas=dict.fromkeys(truth, LensSigmas(0.04, 0.0002, 16.0, 48.0, 0.0)))
    flight = scenes.refined_flight(
        log, scenes.matches_by_pair(truth, pairs, np.random.default_rng(0), 30, 1.5), options
    )
    adjusted = np.array([flight.frames[name].placed.centre for name in truth])
    first, last = (
        np.linalg.norm(adjusted[end] - adjusted[start]) / np.linalg.norm(centres[end] - centres[start])
        for start, end in ((0, 4), (-5, -1))
    )
    return last / first - 1.0


def adjust_mismatched_photo(options=DEFAULT_OPTIONS):
    """Each pair of one photo shows it at another height."""
    rng = np.random.default_rng(0)
    truth = scenes.straight(12, "sideways")
    pairs = scenes.chained(list(truth), 3)
    matches = scenes.matches_by_pair(truth, pairs, rng, 100)
    own = [row for row, pair in enumerate(pairs) if MISMATCHED in (pair.ref, pair.src)]
    for row, up_m in zip(own, (1.0, -1.0, 0.0, 0.5, -0.5, 1.5), strict=True):
        moved = truth | {MISMATCHED: truth[MISMATCHED].perturb(up_m * np.eye(6)[5])}
        matches[row] = scenes.matches_of(moved, pairs[row], rng, scenes.seen_points(moved[pairs[row].ref], rng, 100))
    log = scenes.log_of(scenes.logged(truth, scenes.Errors.none(len(truth))), pairs)
    return scenes.refined_flight(log, matches, options)
