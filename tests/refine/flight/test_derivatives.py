"""Every group of observations against finite differences of its cost, by every unknown of the adjustment."""

from dataclasses import replace
from itertools import permutations

import numpy as np
import pytest

from epitransfer.pipeline.core.flight import Flight
from epitransfer.pipeline.core.geometry.cameras import Camera, LensSigmas
from epitransfer.pipeline.core.geometry.poses import LogOffsets, MeasuredPose, PoseSigmas
from epitransfer.pipeline.inputs.control_points import GroundControlPoint
from epitransfer.pipeline.refine.control.length_observations import ObservedLength
from epitransfer.pipeline.refine.feature_tracks import FeatureTracks, TrackShard
from epitransfer.pipeline.refine.flight.bundle_problem import BundleProblem
from epitransfer.pipeline.refine.flight.observation_groups import VerticalObservation
from epitransfer.pipeline.refine.flight.observations import Iterate
from epitransfer.pipeline.refine.flight.surface_ties import PairPoints, SurfaceTies
from epitransfer.pipeline.refine.flight.systematic_errors import CLOCK, LEVER
from epitransfer.pipeline.refine.sparse_cholesky import LinearSystem
from tests.support.scenes.refinement_scenes import placement

CAMERAS = {
    "brown": Camera("brown", 1600, 1200, 1121.3, 1119.8, 803.2, 595.1, (-0.1, 0.02, 0.0004, -0.0003, 0.0), 0.027),
    "fisheye": Camera("fisheye", 1600, 1200, 800.0, 801.0, 803.2, 595.1, (0.03, -0.01, 0.0, 0.0), 0.027),
}
NAMES = ("a", "b", "c")
TURN_RAD = 0.03
# The derivatives of Gauss-Newton leave out terms that grow with the residuals.
NOISE_PX = 0.02
SCALE = 3.0


def draw_log(camera, rng):
    """Three fast frames whose log has a lever arm and a delay."""
    own = PoseSigmas(np.full(3, 0.2), np.radians([1.0, 0.3, 0.3]))
    common = PoseSigmas(np.full(3, 2.0), np.radians([4.0, 3.0, 3.0]))
    poses = {}
    for number, name in enumerate(NAMES):
        pose = placement(rng.normal((20.0, -70.0, 0.0), 4.0), rng.normal((8.0 * number, 0.0, 40.0), 1.5))
        velocity = rng.normal((8.0, 0.0, 0.0), 3.0)
        offsets = LogOffsets(velocity, 0.1, 0.01, 0.3)
        poses[name] = MeasuredPose(pose.rotation, pose.centre, own, common, 1.0 * number, offsets=offsets)
    return Flight(
        {name: 10**9 * number for number, name in enumerate(NAMES)},
        dict.fromkeys(NAMES, camera),
        poses,
        lens_sigmas=dict.fromkeys(NAMES, LensSigmas(0.04, 0.002, 5.0, 5.0, 0.01)),
        turn_rad_s={name: rng.normal(0.0, TURN_RAD / camera.readout_s, 3) for name in NAMES},
    )


def draw_state(problem, rng):
    """Far from the log, with no unknown at zero."""
    n = problem.n_frames
    problem, state = problem.with_residual_terms(problem.start(), np.full(1, problem.options.residual_distortion))
    lens = 0.3 * problem.lenses.sigma * rng.normal(size=len(state.lens))
    return problem, replace(
        state,
        placed=state.placed.perturb(rng.normal(0.0, (0.06,) * 3 + (0.5,) * 3, (n, 6))),
        turned=rng.normal(0.0, TURN_RAD, (n, 3)),
        constant=problem.shared.sigma * rng.normal(size=len(state.constant)),
        drift=problem.drift_sigmas() * rng.normal(size=state.drift.shape),
        walk_m=problem.walk_sigmas() * rng.normal(size=(n, 3)),
        lens=lens,
    )


def photograph(problem, state, places, rng):
    """(n, m, 2) pixels of places (m, 3). Each row is read at its own pose."""
    (camera,) = problem.lenses.adjusted_cameras(state.lens)
    turns = state.turned + problem.lenses.turns(state.lens)
    pixels = []
    for k, velocity in enumerate(problem.lenses.velocity_m_s):
        turning = replace(camera, turn_rad=tuple(turns[k]))
        centre = state.placed.centre[k]
        for _ in range(6):
            seen = turning.project((places - centre) @ state.placed.rotation[k])
            centre = state.placed.centre[k] + camera.readout_s * camera.row_shares(seen)[:, None] * velocity
        pixels.append(seen)
    return rng.normal(pixels, NOISE_PX)


def observe(log, rng):
    """A problem with all groups, and a state that their observations nearly fit."""
    problem, state = draw_state(BundleProblem.from_flight(log, []), rng)
    middle = np.mean(state.placed.centre + 42.0 * state.placed.rotation[:, :, 2], axis=0)
    places = middle + rng.uniform(-1.0, 1.0, (12, 3)) * (12.0, 10.0, 5.0)
    pixels = photograph(problem, state, places, rng)
    m = len(places)

    frames = np.arange(3)
    roots = np.tile(np.eye(2), (2 * m, 1, 1))
    tracks = FeatureTracks(
        frames, pixels[0], np.tile(np.arange(m), 2), np.repeat([1, 2], m), np.vstack(pixels[1:]), roots
    )
    marked = [GroundControlPoint(f"p{k}", rng.normal(places[k], 0.002), 0.02, NAMES, pixels[:, k]) for k in range(4)]
    ends = [replace(point, sigma_m=np.inf) for point in marked[2:]]
    # One end is not marked in the first frame.
    ends[1] = replace(ends[1], frames=NAMES[1:], pixels=ends[1].pixels[1:])
    length = ObservedLength(tuple(ends), np.linalg.norm(places[3] - places[2]) + 0.01, 0.01)
    pairs = np.array([*permutations(frames, 2)] * 2)
    seen = PairPoints(pairs, pixels[pairs, np.arange(m)[:, None]])
    ties = SurfaceTies(seen, rng.normal(places - state.constant[-3:], 0.1), rng.normal((0.0, 0.0, 10.0), 2.0, (m, 3)))
    vertical = VerticalObservation(frames, rng.normal(size=(3, 2, 3)))

    whole = BundleProblem.from_flight(log, [TrackShard.of([tracks])], marked[:2], lengths=[length])
    whole = replace(whole, lenses=problem.lenses, ties=ties, further=[vertical], inflation=2.0)
    start = whole.start()
    return whole, replace(state, tracks=start.tracks, points=start.points)


def move(problem, state, key, step):
    """The state with one unknown changed."""
    n = problem.n_frames

    def add(values, row):
        out = values.copy()
        out[row] += step
        return out

    if key < n:
        return replace(state, placed=state.placed.perturb(add(np.zeros((n, 6)), key)))
    if key < problem.key_of_knots:
        return replace(state, turned=add(state.turned, key - n))
    if key < problem.key_of_walk:
        return replace(state, drift=add(state.drift, key - problem.key_of_knots))
    if key < problem.key_of_constant:
        return replace(state, walk_m=add(state.walk_m, key - problem.key_of_walk))
    if key == problem.key_of_constant:
        return replace(state, constant=state.constant + step)
    return replace(state, lens=add(state.lens, problem.lenses.unknown))


def evaluate(problem, state):
    """The cost and the normal equations of each group. Depths and control points follow the other unknowns."""
    state = replace(state, points=list(state.points))
    of_matches = problem.linearise_matches(state, SCALE)
    at = Iterate(problem, state, np.full((problem.n_frames, 2), 0.7), SCALE, of_matches=of_matches)
    systems = [LinearSystem(problem._units(), problem.order) for _ in problem.groups]
    for group, system in zip(problem.groups, systems, strict=True):
        group.add_to(system, at)
    return np.array([group.measure_cost(at) for group in problem.groups]), systems, state


@pytest.mark.costly
@pytest.mark.parametrize("model", CAMERAS)
def test_each_group_has_the_gradient_of_its_cost(model):
    rng = np.random.default_rng(146)
    problem, state = observe(draw_log(CAMERAS[model], rng), rng)
    assert {CLOCK, *LEVER} <= set(problem.shared.names)
    for _ in range(3):
        costs, systems, state = evaluate(problem, state)
    assert np.all(costs > 0.0)

    wrong = []
    units = problem._units()
    zero = {key: 0.0 * unit for key, unit in units.items()}
    for key, unit in units.items():
        expected, found = np.zeros((2, len(unit), len(costs)))
        for axis, step in enumerate(np.diag(1e-4 * unit)):
            ahead, behind = (evaluate(problem, move(problem, state, key, sign * step))[0] for sign in (1.0, -1.0))
            expected[axis] = 0.5 * (ahead - behind)
            found[axis] = [-2.0 * system.predicted_gain(zero | {key: step}) for system in systems]
        limit = 1e-3 * np.abs(expected) + 2e-4 * np.abs(expected).max(axis=0) + 1e-12 * costs
        for axis, group in np.argwhere(np.abs(found - expected) > limit):
            name = type(problem.groups[group]).__name__
            wrong.append(f"{name}, key {key}, axis {axis}: {found[axis, group]:.5g} for {expected[axis, group]:.5g}")
    assert not wrong, "\n".join(wrong)
