"""Redraws of everything that real flights get wrong: log, lens, shutter and matches; and the errors of their depths."""

from __future__ import annotations

from collections.abc import Callable, Mapping, Sequence
from dataclasses import dataclass, replace

import numpy as np

from epitransfer.pipeline.core.flight import Flight, FramePair
from epitransfer.pipeline.core.geometry.arrays import Floats
from epitransfer.pipeline.core.geometry.cameras import Camera, LensSigmas, adjust_camera
from epitransfer.pipeline.core.geometry.matches import MatchRays, SeenLens, lens_effects
from epitransfer.pipeline.core.geometry.poses import (
    CameraPose,
    MeasuredPose,
    PairPoses,
    PoseSigmas,
    relative_jacobian,
    relative_pose_with_covariance,
)
from epitransfer.pipeline.core.geometry.rotations import gimbal_error_axes, rotation_from_vector
from epitransfer.pipeline.core.geometry.transfer import VirtualView
from epitransfer.pipeline.depth.estimation import DepthLimits, estimate_depths
from epitransfer.pipeline.refine.feature_tracks import PairInliers
from epitransfer.pipeline.refine.flight.bundle_adjustment import logged_flight
from epitransfer.pipeline.refine.flight.refined_flight import RefinedFlight, covisible_pairs
from epitransfer.pipeline.refine.pair.refined_pair import keep_logged_pose
from epitransfer.pipeline.refine.pair.relative_pose import refine_pair
from tests.support.scenes.pixel_noise import drawn, slanted
from tests.support.scenes.refinement_scenes import DEG, matched, named, placement, refined_flight

TRUE = Camera("brown", 1600, 1200, 1121.3, 1119.8, 803.2, 595.1, (-0.03, 0.01, 0.0004, -0.0003, 0.0), 0.027)
LENS = LensSigmas(0.01, 0.002, 8.0, 4.0, 0.02)
OWN = PoseSigmas(np.array([0.05, 0.05, 0.05]), np.array([0.25, 0.08, 0.08]) * DEG)
COMMON = PoseSigmas(np.array([1.0, 1.0, 1.5]), np.array([1.0, 0.5, 0.5]) * DEG)
NOISE = 0.1
MODEL_ERROR_PX = 0.16
HEIGHT_M, STEP_M, SPEED_M_S = 40.0, 6.0, 3.0
# What a receiver's error drifts by, and how long it holds.
DRIFT_M, HOLDS_S = 0.3, 60.0
Relief = Callable[[Floats], Floats]


def strips(rng: np.random.Generator, frames: int = 6) -> tuple[dict[str, CameraPose], Floats, Floats]:
    """Out and back, 40 m above ground, looking 70 degrees down; poses, times and velocities."""
    poses, times, velocities = {}, [], []
    for number in range(2 * frames):
        back = number >= frames
        along = (2 * frames - 1 - number if back else number) * STEP_M
        heading = 203.0 if back else 23.0
        way = np.array([np.sin(heading * DEG), np.cos(heading * DEG), 0.0])
        start = along * np.array([np.sin(23.0 * DEG), np.cos(23.0 * DEG), 0.0])
        beside = 8.0 * back * np.array([np.cos(23.0 * DEG), -np.sin(23.0 * DEG), 0.0])
        poses[f"f{number:02d}"] = placement(
            np.array([heading, -70.0, 0.0]) + rng.normal(0.0, 0.7, 3),
            start + beside + (0.0, 0.0, HEIGHT_M) + rng.normal(0.0, 0.3, 3),
        )
        times.append(1.7e9 + number * STEP_M / SPEED_M_S + 15.0 * back)
        velocities.append(SPEED_M_S * way)
    return poses, np.array(times), np.array(velocities)


def relief(place: Floats) -> Floats:
    """Heights (n,) of the ground at places (n, 2): hills of 3 m."""
    out: Floats = 3.0 * np.sin(place[:, 0] / 9.0) * np.cos(place[:, 1] / 7.0)
    return out


def seen_by(at: CameraPose, velocity: Floats, points: Floats) -> Floats:
    """Pixels (n, 2) of points (n, 3) with a rolling shutter."""
    pixels = np.full((len(points), 2), 600.0)
    for _ in range(6):
        shift = TRUE.row_times(pixels)[:, None] * velocity
        pixels = np.nan_to_num(TRUE.project((points - at.centre - shift) @ at.rotation), nan=-1e6)
        pixels[:, 1] = np.clip(pixels[:, 1], -1e4, 1e4)
    return pixels


@dataclass(frozen=True)
class Redraw:
    """A flight with its truth.

    Args:
        log: As the pipeline gets it.
        matches: Of all pairs.
        depths: True depths of the matches, by pair.
        truth: True poses.
    """

    log: Flight
    matches: list[PairInliers]
    depths: list[Floats]
    truth: Mapping[str, CameraPose]


@dataclass(frozen=True)
class TrueErrors:
    """How the true errors differ from those that the pipeline expects."""

    factor: float = 1.0  # Of all errors: log, drift, lens and matches
    walk_m: float = 0.0  # Random walk of the positions in one minute, in place of the drift
    jump_m: float = 0.0  # Sigma of two sudden, lasting jumps of the positions
    ripple_px: float = 0.0  # Amplitude of a radial wave that no lens model has


AS_EXPECTED = TrueErrors()


def redraw(
    seed: int, ground: Relief = relief, frames: int = 6, per_pair: int = 150, errors: TrueErrors = AS_EXPECTED
) -> Redraw:
    """Draws every error, by default from what the pipeline believes of it; `frames` are those of one strip."""
    rng = np.random.default_rng([seed, 15])
    truth, times, velocities = strips(rng, frames)
    names, n = list(truth), len(truth)
    given = adjust_camera(TRUE, LENS.of_parameters(TRUE) * errors.factor * rng.normal(size=10))
    drift = [rng.normal(size=3)]
    for held in np.exp(-np.diff(times) / HOLDS_S):
        drift.append(held * drift[-1] + np.sqrt(1.0 - held**2) * rng.normal(size=3))
    off_m = errors.factor * DRIFT_M * np.array(drift)
    if errors.walk_m:
        minutes = np.diff(times, prepend=times[0])[:, None] / 60.0
        off_m = errors.walk_m * np.cumsum(np.sqrt(minutes) * rng.normal(size=(n, 3)), axis=0)
    for _ in range(2 if errors.jump_m else 0):
        off_m[rng.integers(1, n) :] += errors.jump_m * rng.normal(size=3)
    common = rng.normal(size=6) * np.concatenate([COMMON.gimbal_rad, COMMON.position_m])
    poses = {}
    for i, (name, at) in enumerate(truth.items()):
        own = errors.factor * (rng.normal(size=6) * np.concatenate([OWN.gimbal_rad, OWN.position_m]) + common)
        turn = rotation_from_vector(gimbal_error_axes(at.rotation) @ own[:3])
        poses[name] = MeasuredPose(turn @ at.rotation, at.centre + own[3:] + off_m[i], OWN, COMMON, times[i])
    pairs = [
        named(names[i], names[j])
        for i in range(n)
        for j in range(i)
        if 3.0 < np.linalg.norm(truth[names[i]].centre - truth[names[j]].centre) < 14.0
    ]
    log = Flight(
        dict(zip(names, np.round(times * 1e9).astype(int).tolist(), strict=True)),
        dict.fromkeys(names, given), poses, pairs={pair.pair_id: pair for pair in pairs},
        lens_sigmas=dict.fromkeys(names, LENS),
    )  # fmt: skip
    points = rng.uniform((-40.0, -40.0), (60.0, 80.0), (40 * per_pair, 2))
    points = np.column_stack([points, ground(points)])
    seen = _matches(truth, dict(zip(names, velocities, strict=True)), pairs, given, rng, points, per_pair, errors)
    return Redraw(log, *seen, truth)


def _matches(
    truth: Mapping[str, CameraPose],
    velocities: Mapping[str, Floats],
    pairs: Sequence[FramePair],
    given: Camera,
    rng: np.random.Generator,
    points: Floats,
    most: int,
    errors: TrueErrors,
) -> tuple[list[PairInliers], list[Floats]]:
    """Points (n, 3) that several frames share, so that tracks go through the strips."""
    pixels = {name: seen_by(at, velocities[name], points) for name, at in truth.items()}
    # No lens is as smooth as its model.
    waves, phases = rng.normal(0.0, 1.0 / 300.0, (2, 2, 4)), rng.uniform(0.0, 2.0 * np.pi, (2, 4))
    for name, exact in pixels.items():
        bent = np.stack(
            [np.sin(exact @ wave + phase).sum(axis=1) for wave, phase in zip(waves, phases, strict=True)], axis=1
        )
        out = exact - (TRUE.cx, TRUE.cy)
        radius = np.linalg.norm(out, axis=1, keepdims=True)
        ripple = errors.ripple_px * np.sin(radius / 80.0) * out / radius
        pixels[name] = exact + errors.factor * MODEL_ERROR_PX / np.sqrt(2.0) * bent + ripple
    found, depths = [], []
    for pair in pairs:
        both = np.flatnonzero(TRUE.contains(pixels[pair.ref]) & TRUE.contains(pixels[pair.src]))[:most]
        covariance = slanted(len(both), NOISE, int(rng.integers(1 << 30)))
        ref_px, src_px = pixels[pair.ref][both], pixels[pair.src][both] + errors.factor * drawn(rng, covariance)
        found.append(matched(pair, ref_px, src_px, covariance, {pair.ref: given, pair.src: given}))
        at = truth[pair.ref]
        shift = TRUE.row_times(ref_px)[:, None] * velocities[pair.ref]
        depths.append(((points[both] - at.centre - shift) @ at.rotation)[:, 2])
    return found, depths


def depth_errors(drawn_flight: Redraw, mode: str) -> tuple[Floats, Floats]:
    """Errors of all depths (n,) in one mode of refinement, and their sigmas."""
    flight = refined_flight(drawn_flight.log, drawn_flight.matches) if mode == "flight" else None
    return compare_depths(drawn_flight, flight, mode)


def compare_depths(drawn_flight: Redraw, flight: RefinedFlight | None, mode: str = "flight") -> tuple[Floats, Floats]:
    """As `depth_errors`, with the adjusted flight if the mode has one."""
    log = drawn_flight.log
    final = flight or logged_flight(log, covisible_pairs(log))
    cameras, lens_errors = final.cameras, final.lens_errors
    velocities, errors, sigmas = log.velocities(), [], []
    for some, true in zip(drawn_flight.matches, drawn_flight.depths, strict=True):
        ref, src = (SeenLens(cameras[f], lens_errors[f].main, velocities[f]) for f in (some.pair.ref, some.pair.src))
        if flight is not None:
            found = flight.pair(log, some)
        else:
            found = refine_pair(log, some, (ref, src)) if mode == "pair" else keep_logged_pose(log, some)
        placed: PairPoses = found.placed
        jacobian = relative_jacobian(placed.ref, placed.src)
        pose = relative_pose_with_covariance(placed.ref, placed.src, jacobian @ found.covariance @ jacobian.T)
        if found.by_lens is not None:
            pose = replace(pose, by_lens=jacobian @ found.by_lens)
        rays = replace(
            MatchRays.from_pixels(some.ref_px, some.src_px, ref.camera, src.camera, some.covariance_px2),
            lens=lens_effects(ref, src, some.ref_px, some.src_px, placed.ref.rotation.T),
        )
        result = estimate_depths("epitransfer", VirtualView.ADAPTIVE, 1.0, rays, pose, DepthLimits(0.25, np.inf)).depths
        errors.append(result.depth_m - true)
        sigmas.append(np.sqrt(result.variance_m2))
    return np.concatenate(errors), np.concatenate(sigmas)
