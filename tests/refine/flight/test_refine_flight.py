"""A flight refined as a whole: its algebra against dense numpy, its minimum, its sigmas over redraws, and bad input."""

from __future__ import annotations

from collections.abc import Callable, Mapping, Sequence
from dataclasses import dataclass, replace
from itertools import pairwise

import numpy as np
import pytest
from numpy.lib.stride_tricks import sliding_window_view
from scipy.optimize import least_squares
from scipy.stats import chi2

from epitransfer.pipeline.core.flight import Flight, FramePair
from epitransfer.pipeline.core.geometry.arrays import Floats, Ints
from epitransfer.pipeline.core.geometry.cameras import READOUT, Camera, LensSigmas, adjust_camera, lens_change
from epitransfer.pipeline.core.geometry.motion import measure_corner_sigmas, velocities
from epitransfer.pipeline.core.geometry.poses import (
    CameraPose,
    MeasuredPose,
    PoseSigmas,
    common_covariance,
    frame_covariance,
    joint_covariance,
    relative_jacobian,
    relative_pose_with_covariance,
)
from epitransfer.pipeline.core.geometry.rotations import gimbal_error_axes, vector_from_rotation
from epitransfer.pipeline.refine.feature_tracks import (
    FeatureTracks,
    PairInliers,
    TrackShard,
    build_tracks,
    tracks_by_ref,
)
from epitransfer.pipeline.refine.flight.bundle_adjustment import BundleProblem
from epitransfer.pipeline.refine.flight.lens_calibration import LensCalibration
from epitransfer.pipeline.refine.flight.options import DEFAULT_OPTIONS, AdjustmentOptions
from epitransfer.pipeline.refine.flight.refined_flight import EstimatedParameter, RefinedFlight, covisible_pairs
from epitransfer.pipeline.refine.flight.systematic_errors import level_axes, model_systematic_errors
from epitransfer.pipeline.refine.nested_dissection import elimination_order
from epitransfer.pipeline.refine.pair.relative_pose import N_REF_CELLS, ref_cells
from epitransfer.pipeline.refine.refinement_summary import measure_refinement
from epitransfer.pipeline.refine.sparse_cholesky import Covariances, LinearSystem, ReducedCameraSystem
from epitransfer.pipeline.refine.track_kernels import (
    FramePoses,
    TrackRays,
    eliminate_depths,
    improve_inverse_depths,
    triangulate_inverse_depths,
)
from epitransfer.schemas import RELATIVE_POSES
from tests.support.scenes.pixel_noise import matrices
from tests.support.scenes.refinement_scenes import (
    CAMERA,
    COMMON,
    DEG,
    EVERY_S,
    NONE,
    OWN,
    WAYS,
    Errors,
    chained,
    log_of,
    logged,
    matched,
    matches_by_pair,
    named,
    nees,
    off,
    placement,
    refined_flight,
    relative_off,
    robust_cost,
    seen_in,
    seen_points,
    straight,
)
from tests.support.shortcuts import refine_flight

FIVE_SIGMAS = float(chi2.isf(5.7e-7, 6))
CONSUMER = PoseSigmas(np.array([1.5, 1.5, 3.0]), np.array([2.5, 1.5, 1.0]) * DEG)
Edit = Callable[[list[PairInliers], np.random.Generator], list[PairInliers]]


@dataclass(frozen=True)
class RefinedScene:
    """A flight with its truth, and what refinement made of it."""

    truth: dict[str, CameraPose]
    errors: Errors
    log: Flight
    found: RefinedFlight

    def absolute(self) -> list[float]:
        """How far every frame is off, in squared sigmas."""
        return [
            nees(off(self.found.frames[n].placed, at), self.found.frames[n].covariance) for n, at in self.truth.items()
        ]

    def relative(self, pairs: Sequence[FramePair] = ()) -> list[float]:
        """The same of every pair's relative pose."""
        out = []
        for pair in pairs or self.log.pairs.values():
            ref, src = (self.found.frames[name].placed for name in (pair.ref, pair.src))
            jacobian = relative_jacobian(ref, src)
            covariance = jacobian @ self.found.errors.joint(pair.ref, pair.src) @ jacobian.T
            out.append(nees(relative_off((ref, src), (self.truth[pair.ref], self.truth[pair.src])), covariance))
        return out

    def shared(self, name: str) -> EstimatedParameter:
        return next(found for found in self.found.systematic_errors if found.name == name)

    def problems(self) -> dict[str, str]:
        return {name: frame.problem for name, frame in self.found.frames.items() if frame.problem}


def flight(
    seed: int,
    frames: int = 5,
    way: str = "forward",
    *,
    count: int = 60,
    own: PoseSigmas = OWN,
    common: PoseSigmas = COMMON,
    truth: dict[str, CameraPose] | None = None,
    pairs: Sequence[FramePair] = (),
    plant: Callable[[Errors], None] | None = None,
    times: Mapping[str, float] | None = None,
    edit: Edit | None = None,
) -> RefinedScene:
    """A redraw of everything, refined.

    Args:
        plant: Changes the log's errors.
        edit: Changes the matches.
    """
    rng = np.random.default_rng([seed, 1])
    truth = truth or straight(frames, way, seed=seed)
    pairs = pairs or chained(list(truth))
    errors = Errors.drawn(rng, len(truth), own, common)
    if plant is not None:
        plant(errors)
    log = log_of(logged(truth, errors, own, common), pairs, times)
    found = matches_by_pair(truth, pairs, rng, count)
    return RefinedScene(truth, errors, log, refined_flight(log, edit(found, rng) if edit else found))


def mean_band(values: Sequence[float]) -> tuple[float, float]:
    """Mean and its standard error; values of one flight have much in common, so of flights' means."""
    return float(np.mean(values)), float(np.std(values) / np.sqrt(len(values)))


# --- the graph ---


def add_rows(graph: LinearSystem, terms: Sequence[tuple[int, Floats]], right: Floats) -> None:
    graph.add_rows([[key for key, _ in terms]], np.hstack([block for _, block in terms])[None], right[None])


def between(covariances: Covariances, couples: Ints) -> list[Floats]:
    """Covariances of pairs of any sizes."""
    return [found[0] for found in covariances.blocks(*couples[:, None])]


def filled(rng: np.random.Generator) -> tuple[LinearSystem, Floats, Floats, dict[int, slice]]:
    """A graph of four unknowns, and the same as H and g of x^T H x / 2 + g . x."""
    sizes = {0: 6, 1: 6, 2: 3, 7: 4}
    ends = np.cumsum(list(sizes.values()))
    at = {key: slice(int(end) - size, int(end)) for (key, size), end in zip(sizes.items(), ends, strict=True)}
    units = {key: 10.0 ** rng.uniform(-3.0, 2.0, size) for key, size in sizes.items()}
    order = [np.array([1, 0, 2]), np.array([7])]
    graph, h, g = LinearSystem(units, order), np.zeros((19, 19)), np.zeros(19)
    for keys, rows in (((0,), 6), ((1, 0), 5), ((7, 2), 7), ((2,), 3), ((1, 2), 4), ((1,), 6)):
        blocks, right = [(key, rng.normal(size=(rows, sizes[key]))) for key in keys], rng.normal(size=rows)
        add_rows(graph, blocks, right)
        whole = np.zeros((rows, 19))
        for key, block in blocks:
            whole[:, at[key]] = block
        h, g = h + whole.T @ whole, g - whole.T @ right
    # Turns and shifts, as far apart in size as those of a star factor, and of less than full rank.
    root = rng.normal(size=(7, 12)) * np.tile([1e4] * 3 + [30.0] * 3, 2)
    information, gradient = root.T @ root, root.T @ rng.normal(size=7)
    graph.add_quadratics([[1, 0]], [ReducedCameraSystem(information, gradient)])
    order = np.r_[np.arange(19)[at[1]], np.arange(19)[at[0]]]
    h[np.ix_(order, order)] += information
    g[order] += gradient
    return graph, h, g, at


@pytest.mark.parametrize("seed", range(5))
def test_a_graph_s_solution_and_covariances_are_those_of_the_whole_matrix(seed: int) -> None:
    graph, h, g, at = filled(np.random.default_rng(seed))
    minimum, covariances, covariance = graph.solve(), graph.covariances(), np.linalg.inv(h)
    expected = -covariance @ g
    assert set(minimum) == set(at)
    for key, part in at.items():
        np.testing.assert_allclose(minimum[key], expected[part], rtol=1e-6, atol=1e-9)
        np.testing.assert_allclose(covariances.block(key), covariance[part, part], rtol=1e-5, atol=1e-9)
    couples = np.array([(7, 0), (0, 1), (0, 0), (1, 0), (2, 7), (7, 7), (0, 2)])
    for (one, other), block in zip(couples, between(covariances, couples), strict=True):
        np.testing.assert_allclose(block, covariance[at[one], at[other]], rtol=1e-5, atol=1e-9)


def strip(seed: int, frames: int = 70) -> tuple[LinearSystem, Floats, Floats, list[slice]]:
    """Frames that see the three before them and, at two places, one far away; its rows and their right-hand side, too.

    As in a flight, frames know of one another a million times more than of where they all are.
    """
    rng = np.random.default_rng([seed, 11])
    # The frames, what they all share, and three steps of a bias.
    sizes = [*[6] * frames, 5, 3, 3, 3]
    ends = np.cumsum([0, *sizes])
    at = [slice(int(start), int(end)) for start, end in pairwise(ends)]
    near = {i: {*range(max(0, i - 3), i), *{40: [5], 66: [20]}.get(i, [])} - {30} for i in range(frames) if i != 30}
    costs = [np.array([i, j]) for i, some in near.items() for j in some]
    order = elimination_order(np.arange(len(sizes)), costs, frames)
    graph = LinearSystem({key: 10.0 ** rng.uniform(-1.0, 1.0, size) for key, size in enumerate(sizes)}, order)
    blocks, rights = [], []

    def add(terms: list[tuple[int, Floats]], right: Floats) -> None:
        add_rows(graph, terms, right)
        rights.append(right)
        blocks.append(np.zeros((len(right), int(ends[-1]))))
        for key, block in terms:
            blocks[-1][:, at[key]] = block

    for i in rng.permutation(frames):
        add([(i, np.eye(6)), (frames, rng.normal(size=(6, 5))), (frames + 1 + i % 3, np.eye(6)[:, 3:])], np.ones(6))
        # One frame sees nobody, and nobody sees it.
        for j in near.get(i, ()):
            block = 1e3 * rng.normal(size=(6, 6))
            add([(i, block), (j, -block)], rng.normal(size=6))
    for key in range(frames, frames + 4):
        add([(key, np.eye(sizes[key]))], np.zeros(sizes[key]))
    return graph, np.vstack(blocks), np.concatenate(rights), at


@pytest.mark.slow
@pytest.mark.parametrize("seed", range(3))
def test_a_long_flight_s_solution_and_covariances_are_those_of_dense_algebra(seed: int) -> None:
    graph, jacobian, right, at = strip(seed)
    q, r = np.linalg.qr(jacobian)
    expected, root = np.linalg.solve(r, q.T @ right), np.linalg.inv(r)
    covariance, minimum = root @ root.T, graph.solve()
    sigma = np.sqrt(np.diag(covariance))
    for key, part in enumerate(at):
        np.testing.assert_allclose(minimum[key] / sigma[part], expected[part] / sigma[part], atol=1e-6)
    rng = np.random.default_rng(seed)
    couples = np.array([*((key, key) for key in range(len(at))), *rng.integers(0, len(at), (300, 2)).tolist()])
    for (one, other), block in zip(couples, between(graph.covariances(), couples), strict=True):
        size = np.outer(sigma[at[one]], sigma[at[other]])
        np.testing.assert_allclose(block / size, covariance[at[one], at[other]] / size, atol=1e-8)


@pytest.mark.parametrize("seed", range(3))
def test_the_variances_of_rows_are_those_of_dense_algebra(seed: int) -> None:
    graph, jacobian, _, at = strip(seed)
    root, rng = np.linalg.inv(np.linalg.qr(jacobian, mode="r")), np.random.default_rng(seed)
    frames = np.arange(70)
    with_shared = np.column_stack([frames, np.full(70, 70), 71 + frames % 3]), rng.normal(size=(70, 4, 14))
    with_shared[1][5, 2] = 0.0
    between_frames = np.array([(1, 0), (40, 5), (20, 66), (69, 67)]), rng.normal(size=(4, 2, 12))
    costs = with_shared, between_frames
    for (keys, rows), found in zip(costs, graph.covariances().of_rows(*costs), strict=True):
        roots = np.stack([np.vstack([root[at[key]] for key in some]) for some in keys])
        np.testing.assert_allclose(found, np.sum((rows @ roots) ** 2, axis=2), rtol=1e-6)


def test_a_flight_is_cut_where_it_is_narrowest() -> None:
    # Two fields of 8 x 8 and 8 x 6 photos, which only the photo 64 joins.
    fields = np.arange(64).reshape(8, 8), 65 + np.arange(48).reshape(8, 6)
    costs = [cell.ravel() for one in fields for row in sliding_window_view(one, (2, 2)) for cell in row]
    costs += [np.array([64, photo]) for photo in (*fields[0][-1], *fields[1][0])]
    order = elimination_order(np.arange(113), costs, 113)
    assert order[-1].tolist() == [64]
    assert sorted(np.concatenate(order)) == list(range(113))


def test_what_frames_know_of_one_another_keeps_its_digits() -> None:
    graph, jacobian, _, at = strip(0)
    root = np.linalg.inv(np.linalg.qr(jacobian, mode="r"))
    covariances = graph.covariances()
    for i in (1, 29, 60):
        own, across, other = between(covariances, np.array([(i, i), (i, i - 1), (i - 1, i - 1)]))
        found = own + other - across - across.T
        apart = root[at[i]] - root[at[i - 1]]
        np.testing.assert_allclose(found, apart @ apart.T, rtol=1e-3, atol=1e-3 * np.trace(found))


def test_the_same_rows_give_the_same_bytes() -> None:
    couples = np.array([(0, 0), (3, 1), (60, 2), (70, 4)])
    (first, *_), (again, *_) = strip(1), strip(1)
    for one, other in zip(first.solve().values(), again.solve().values(), strict=True):
        assert one.tobytes() == other.tobytes()
    found = (between(graph.covariances(), couples) for graph in (first, again))
    assert all(one.tobytes() == other.tobytes() for one, other in zip(*found, strict=True))


def two_frames(own: float) -> LinearSystem:
    """Known to one another, and by so much to the log."""
    graph = LinearSystem({0: np.ones(2), 1: np.ones(2)}, [np.arange(2)])
    add_rows(graph, [(0, np.eye(2)), (1, -np.eye(2))], np.ones(2))
    add_rows(graph, [(0, own * np.eye(2))], np.full(2, own))
    return graph


@pytest.mark.parametrize("own", [1.0, 1e-3, 1e-5])
def test_a_nearly_singular_flight_has_its_solution(own: float) -> None:
    found = two_frames(own).solve()
    np.testing.assert_allclose(found[0], 1.0, atol=1e-4)
    np.testing.assert_allclose(found[1], 0.0, atol=1e-4)


@pytest.mark.parametrize("own", [1e-9, 0.0, np.nan])
def test_covariances_that_rounding_errors_would_make_up_are_refused(own: float) -> None:
    with pytest.raises(np.linalg.LinAlgError, match="do not determine every pose"):
        two_frames(own).covariances()


@pytest.mark.parametrize(("block", "right"), [(0.0, 1.0), (np.nan, 1.0), (1.0, np.nan), (1.0, np.inf)])
def test_rows_that_say_nothing_or_are_not_finite_have_no_solution(block: float, right: float) -> None:
    graph = LinearSystem({0: np.ones(2)}, [np.arange(1)])
    add_rows(graph, [(0, block * np.eye(2))], np.full(2, right))
    with pytest.raises(np.linalg.LinAlgError, match="do not determine every pose"):
        graph.solve()


def test_a_quadratic_that_says_nothing_is_left_out() -> None:
    graph = LinearSystem({0: np.array([1.0, 100.0])}, [np.arange(1)])
    add_rows(graph, [(0, np.eye(2))], np.array([1.0, 2.0]))
    graph.add_quadratics([[0]], [ReducedCameraSystem(np.zeros((2, 2)), np.zeros(2))])
    np.testing.assert_allclose(graph.solve()[0], (1.0, 2.0))


# --- stars ---


def small(
    seed: int = 0, frames: int = 3, count: int = 12, off: float = 1.0
) -> tuple[FeatureTracks, list[CameraPose], list[PairInliers]]:
    """The stars of the last frame, and placements that are a little off."""
    rng, truth = np.random.default_rng(seed), straight(frames, seed=seed)
    ref = list(truth)[-1]
    found = matches_by_pair(truth, [named(ref, src) for src in list(truth)[:-1]], rng, count)
    stars = build_tracks(found, {name: i for i, name in enumerate(truth)})
    off_by = off * rng.normal(size=(frames, 6)) * ([2e-4] * 3 + [0.01] * 3)
    names = list(truth)
    return stars, [truth[names[i]].perturb(off_by[i]) for i in stars.frames], found


def test_stars_are_pixels_of_ref_with_all_their_matches() -> None:
    stars, _, found = small(1, 4, 30)
    assert list(stars.frames) == [3, 0, 1, 2]
    assert len(stars.src_px) == sum(len(some) for some in found)
    for place, some in enumerate(found, 1):
        rows = np.flatnonzero(stars.frame_index == place)
        for row in rows:
            at = int(np.flatnonzero(np.all(some.ref_px == stars.ref_px[stars.track[row]], axis=1))[0])
            np.testing.assert_array_equal(stars.src_px[row], some.src_px[at])
            root, covariance = stars.sqrt_information[row], matrices(some.covariance_px2[at : at + 1])[0]
            np.testing.assert_allclose(root.T @ root @ covariance, np.eye(2), atol=1e-9)


def test_stars_are_thinned_evenly_and_those_of_most_frames_stay() -> None:
    rng, truth = np.random.default_rng(2), straight(4, "sideways", 9.0)
    found = matches_by_pair(truth, [named("f03", src) for src in ("f00", "f01", "f02")], rng, 900)
    number = {name: i for i, name in enumerate(truth)}
    every, some = build_tracks(found, number, 10_000), build_tracks(found, number, 200)
    assert len(some.ref_px) == 200
    assert np.bincount(some.track).mean() > np.bincount(every.track).mean() + 0.1
    cells = [np.unique((stars.ref_px // 200.0).astype(int), axis=0).shape[0] for stars in (every, some)]
    assert cells[1] > 0.9 * cells[0]
    assert len(tracks_by_ref([found[0].without_matches(), found[1]], number)) == 1
    assert tracks_by_ref([found[0].without_matches()], number) == []


def whitened(
    stars: FeatureTracks,
    at: Sequence[CameraPose],
    rho: Floats,
    camera: Camera = CAMERA,
    velocity: Floats = np.zeros(3),  # noqa: B008  # never changed
    exposed_px: Floats | None = None,
    turns: Floats = np.zeros((9, 3)),  # noqa: B008  # never changed
) -> Floats:
    """(m, 2) residuals in the images, point by point; src's rows are exposed at the time of `exposed_px`."""
    cameras = [replace(camera, turn_rad=tuple(turn)) for turn in turns]
    out, rays = [], cameras[0].rays(stars.ref_px)
    shift = [
        one[..., None] * velocity
        for one in (
            camera.row_times(stars.ref_px),
            camera.row_times(stars.src_px if exposed_px is None else exposed_px),
        )
    ]
    for i, (star, of, px) in enumerate(zip(stars.track, stars.frame_index, stars.src_px, strict=True)):
        point = at[0].centre + shift[0][star] + at[0].rotation @ rays[star] / rho[star]
        in_src = at[of].rotation.T @ (point - at[of].centre - shift[1][i])
        out.append(stars.sqrt_information[i] @ (cameras[of].project(in_src) - px))
    return np.array(out)


def placed(at: Sequence[CameraPose]) -> FramePoses:
    return FramePoses(np.stack([one.rotation for one in at]), np.stack([one.centre for one in at]))


def best_inverse_depths(rays: TrackRays, at: Sequence[CameraPose], scale: float) -> Floats:
    where = placed(at)
    return improve_inverse_depths(rays, where, triangulate_inverse_depths(rays, where), scale, 8)


# Metres per second, and a lens of which all is unknown.
VELOCITY = np.array([3.0, 7.0, 0.3])
SIGMAS = LensSigmas(0.01, 0.002, 5.0, 5.0, 0.01)


def lenses_of(frames: int) -> LensCalibration:
    still, sigma = np.zeros((frames, 3)), SIGMAS.of_parameters(CAMERA)
    return LensCalibration((CAMERA,), np.zeros(frames, np.int64), sigma, np.tile(VELOCITY, (frames, 1)), still)


@pytest.mark.slow
@pytest.mark.parametrize(("scale", "turn_rad"), [(200.0, 2e-5), (3.0, 2e-5), (1e5, 0.02)])
def test_eliminated_depths_leave_the_schur_complement_of_numerical_derivatives(scale: float, turn_rad: float) -> None:
    """By poses, rotations while rows are read, and lens, with a rolling shutter."""
    stars, at, _ = small(0, off=0.02)
    lenses, k = lenses_of(len(at)), len(at)
    u, turns = 9 * k + 10, np.random.default_rng(0).normal(0.0, turn_rad, (k, 3))
    turned = np.zeros_like(turns)
    turned[stars.frames] = turns
    given = np.zeros(10)
    given[READOUT] = 0.02
    (rays,) = lenses.linearise([stars], given, [np.zeros_like(stars.src_px)], turned)
    for _ in range(3):
        rho = best_inverse_depths(rays, at, scale)
        residuals = eliminate_depths(rays, placed(at), rho, scale, ref_cells(stars.ref_px), N_REF_CELLS)[2]
        (rays,) = lenses.linearise([stars], given, [residuals], turned)
    away = np.linalg.solve(stars.sqrt_information, residuals[..., None])[..., 0]
    step = np.concatenate([np.tile([1e-7] * 3 + [1e-5] * 3, k), np.full(3 * k, 1e-6), 1e-4 * lenses.sigma, 1e-6 * rho])

    def residual(change: Floats) -> Floats:
        moved = [pose.perturb(one) for pose, one in zip(at, change[: 6 * k].reshape(k, 6), strict=True)]
        camera, now = adjust_camera(CAMERA, given + change[9 * k : u]), turns + change[6 * k : 9 * k].reshape(k, 3)
        return whitened(stars, moved, rho + change[u:], camera, VELOCITY, stars.src_px + away, now).ravel()

    columns = [(residual(s * e) - residual(-s * e)) / (2.0 * s) for s, e in zip(step, np.eye(len(step)), strict=True)]
    now, jacobian = residual(np.zeros(len(step))), np.stack(columns, axis=1)
    weight = np.repeat(1.0 / (1.0 + np.sum(now.reshape(-1, 2) ** 2, axis=1) / scale**2), 2)
    h, g = jacobian.T @ (weight[:, None] * jacobian), jacobian.T @ (weight * now)
    poses, depths = slice(0, u), slice(u, None)
    across = np.linalg.solve(h[depths, depths], np.column_stack([h[depths, poses], g[depths]])).T
    information, gradients, _, _, _ = eliminate_depths(
        rays, placed(at), rho, scale, ref_cells(stars.ref_px), N_REF_CELLS
    )
    size = np.sqrt(np.diag(h)[poses])
    expected = h[poses, poses] - across[:-1] @ h[depths, poses]
    np.testing.assert_allclose(information / np.outer(size, size), expected / np.outer(size, size), atol=1e-4)
    expected_gradient = g[poses] - across[-1] @ h[depths, poses]
    # The derivatives by the turns leave out their squares.
    np.testing.assert_allclose(gradients.sum(axis=0) / size, expected_gradient / size, atol=1e-3, rtol=turn_rad**2)
    # Place and turn of the whole are not seen.
    assert np.sum(np.linalg.eigvalsh(information / np.outer(size, size)) < 1e-9) >= 6


@pytest.mark.parametrize("scale", [200.0, 3.0])
def test_inverse_depths_are_the_minimum_with_the_poses_fixed(scale: float) -> None:
    stars, at, _ = small(4, 4, 20)
    (rays,) = lenses_of(len(at)).linearise([stars], np.zeros(10), [np.zeros_like(stars.src_px)])
    rho = best_inverse_depths(rays, at, scale)
    best = robust_cost(whitened(stars, at, rho), scale)
    for i in range(len(rho)):
        for factor in (0.998, 1.002):
            other = rho.copy()
            other[i] *= factor
            assert robust_cost(whitened(stars, at, other), scale) > best - 1e-9


# --- what all frames get wrong alike ---


def test_velocities_of_a_steady_flight() -> None:
    t = 100.0 + 2.0 * np.arange(7)
    x = np.outer(t, (3.0, -1.0, 0.2)) + 5.0
    for order in (np.arange(7), np.random.default_rng(0).permutation(7)):
        found, rest = velocities(x[order], t[order])
        np.testing.assert_allclose(found, np.tile((3.0, -1.0, 0.2), (7, 1)), atol=1e-9)
        np.testing.assert_allclose(rest, 0.0, atol=1e-9)


def test_velocities_end_at_gaps_and_are_zero_where_nothing_is_known() -> None:
    t = np.array([0.0, 2.0, 4.0, 60.0, 62.0, 64.0, 200.0, np.nan])
    x = np.zeros((8, 3))
    x[:3, 0], x[3:6, 0], x[6:, 0] = t[:3], -3.0 * t[3:6], 1000.0
    found, _ = velocities(x, t)
    np.testing.assert_allclose(found[:, 0], [1.0, 1.0, 1.0, -3.0, -3.0, -3.0, 0.0, 0.0], atol=1e-9)
    found, rest = velocities(x, np.full(8, np.nan))
    assert not found.any()
    assert not rest.any()


def test_two_drones_at_the_same_time_have_their_own_velocities() -> None:
    t = np.repeat(2.0 * np.arange(6.0), 2)
    x = np.zeros((12, 3))
    x[::2, 0], x[1::2, 0], x[1::2, 1] = 3.0 * t[::2], -2.0 * t[1::2], 5000.0
    found, _ = velocities(x, t)
    np.testing.assert_allclose(found[:, 0], np.tile([3.0, -2.0], 6), atol=1e-9)


def test_frames_of_one_instant_have_finite_velocities() -> None:
    x = np.random.default_rng(0).normal(size=(5, 3))
    for t in ([5.0] * 5, [0.0, 2.0, 2.0, 4.0, 6.0]):
        found, rest = velocities(x, np.array(t))
        assert np.all(np.isfinite(found))
        assert np.all(np.isfinite(rest))
        assert np.abs(found).max() < 10.0


def test_at_a_corner_the_camera_may_fly_either_way() -> None:
    centre_m = 20.0 * np.array([(min(step, 4), max(step - 4, 0), 0.0) for step in range(9)])
    poses = [replace(pose, velocity_m_s=None) for pose in logged(straight(9), Errors.none(9)).values()]
    sigma_m_s = measure_corner_sigmas(poses, centre_m, 2.0 * np.arange(9.0))
    np.testing.assert_allclose(sigma_m_s, np.hypot(10.0, 10.0) / 2.0 * np.eye(9)[4])


def test_what_the_log_leaves_room_for() -> None:
    truth = straight(6)
    times = EVERY_S * np.arange(6.0)
    poses = list(logged(truth, Errors.none(6)).values())
    shared = model_systematic_errors(poses, times)
    room = dict(zip(shared.names, shared.sigma, strict=True))
    np.testing.assert_allclose([room[f"boresight_{n}_rad"] for n in ("yaw", "pitch", "roll")], COMMON.gimbal_rad)
    # Seven tenths of 0.25 m of a level position, at two and a half metres a second.
    assert 0.065 < room["clock_s"] < 0.08
    assert room["lever_down_m"] == 0.1
    # All together are what the log says of a whole position.
    together = shared.drift_sigma_m**2 + np.mean(np.sum((shared.jacobian[:, 3:] * shared.sigma) ** 2, axis=2), axis=0)
    # The constant keeps a share of its own where clock, lever arm and drift explain all.
    np.testing.assert_allclose(together, COMMON.position_m**2, rtol=0.5)
    for i, pose in enumerate(poses):
        np.testing.assert_allclose(shared.jacobian[i, :3, :3], gimbal_error_axes(pose.rotation))
        np.testing.assert_allclose(np.linalg.norm(shared.jacobian[i, 3:, 4:], axis=0), 1.0)
    slow = PoseSigmas(np.full(3, 5.0), COMMON.gimbal_rad)
    wide = model_systematic_errors(list(logged(truth, Errors.none(6), OWN, slow).values()), times)
    assert dict(zip(wide.names, wide.sigma, strict=True))["clock_s"] == 0.3


def test_positions_by_rtk_have_no_clock_and_no_lever_arm() -> None:
    rtk = PoseSigmas(np.array([0.015, 0.015, 0.03]), OWN.gimbal_rad)
    poses = list(logged(straight(6), Errors.none(6), rtk, NONE).values())
    shared = model_systematic_errors(poses, EVERY_S * np.arange(6.0))
    assert shared.names == ()


def test_without_times_there_is_no_clock_and_one_drift_of_the_gimbal() -> None:
    poses = list(logged(straight(4), Errors.none(4)).values())
    shared = model_systematic_errors(poses, np.full(4, np.nan))
    assert "clock_s" not in shared.names
    assert len(shared.knot_s) == 2
    assert not shared.knot_index.any()
    assert not shared.knot_weight.any()


def test_knots_span_the_flight() -> None:
    poses = list(logged(straight(5), Errors.none(5)).values())
    times = np.array([1000.0, 1090.0, np.nan, 1150.0, 1240.0])
    shared = model_systematic_errors(poses, times)
    assert (shared.knot_s[0], shared.knot_s[-1]) == (1000.0, 1240.0)
    steps = np.diff(shared.knot_s)[shared.knot_index]
    assert np.all(steps <= 30.0 + 1e-9)
    at = (1.0 - shared.knot_weight) * shared.knot_s[shared.knot_index] + shared.knot_weight * shared.knot_s[
        shared.knot_index + 1
    ]
    known = np.isfinite(times)
    np.testing.assert_allclose(at[known], times[known])


def test_years_between_the_times_of_one_sortie_need_no_knots() -> None:
    poses = [replace(pose, sortie=1) for pose in logged(straight(4), Errors.none(4)).values()]
    shared = model_systematic_errors(poses, np.array([0.0, 2.0, 7.7e8, 7.7e8 + 2.0]))
    assert len(shared.knot_s) == 4
    assert not shared.drift_correlation[1].any()


def test_level_axes_of_a_camera_looking_anywhere() -> None:
    for angles in ((0.0, -90.0, 0.0), (0.0, -20.0, 0.0), (0.0, 10.0, 0.0)):
        axes = level_axes(placement(angles, (0.0, 0.0, 0.0)).rotation)
        np.testing.assert_allclose(axes, np.array([[0.0, 1.0, 0.0], [1.0, 0.0, 0.0], [0.0, 0.0, -1.0]]), atol=1e-12)


# --- the minimum ---


def oracle(log: Flight, sets: Sequence[FeatureTracks]) -> tuple[Floats, Floats]:
    """(n, 6) corrections of the logged poses and the constant unknowns, by bundle adjustment with explicit depths."""
    poses = list(log.logged_poses.values())
    shared = model_systematic_errors(poses, np.array(list(log.time_s.values())))
    n, c = len(poses), len(shared.sigma)
    # Photos without times count as two seconds apart.
    apart_s = 2.0 * np.abs(np.subtract.outer(np.arange(n), np.arange(n)))
    roots = [np.linalg.cholesky(np.exp(-apart_s / holds_s)) for holds_s in (60.0, 60.0, DEFAULT_OPTIONS.height_holds_s)]
    own = [frame_covariance(pose) - common_covariance(pose, pose) for pose in poses]
    white = [np.linalg.inv(np.linalg.cholesky(one)) for one in own]
    start = [
        best_inverse_depths(
            *LensCalibration.from_flight(log).linearise([stars], np.zeros(10), [np.zeros_like(stars.src_px)]),
            [CameraPose(poses[i].rotation, poses[i].centre) for i in stars.frames],
            3.0,
        )
        for stars in sets
    ]
    sizes = np.cumsum([0, *map(len, start)])

    def rows(x: Floats) -> Floats:
        change, constant, steps = x[: 6 * n].reshape(n, 6), x[6 * n : 6 * n + c], x[6 * n + c : 9 * n + c]
        walk = np.einsum("aij,ja->ia", roots, steps.reshape(n, 3)) * shared.drift_sigma_m
        placed = [CameraPose(pose.rotation, pose.centre).perturb(one) for pose, one in zip(poses, change, strict=True)]
        out = [constant / shared.sigma, steps]
        for i in range(n):
            explained = shared.jacobian[i] @ constant + np.concatenate([np.zeros(3), walk[i]])
            out.append(white[i] @ (change[i] - explained))
        rho = np.exp(np.clip(x[9 * n + c :], -14.0, 3.0))
        for i, stars in enumerate(sets):
            r = whitened(stars, [placed[f] for f in stars.frames], rho[sizes[i] : sizes[i + 1]])
            size = np.maximum(np.linalg.norm(r, axis=1), 1e-9)
            out.append((r * (3.0 * np.sqrt(np.log1p(size**2 / 9.0)) / size)[:, None]).ravel())
        return np.concatenate(out)

    x0 = np.concatenate([np.zeros(9 * n + c), np.log(np.concatenate(start))])
    found = least_squares(rows, x0, x_scale="jac", xtol=1e-12, ftol=1e-12, gtol=1e-12, max_nfev=60).x
    return found[: 6 * n].reshape(n, 6), found[6 * n : 6 * n + c]


@pytest.mark.slow
def test_the_flight_is_the_minimum_that_bundle_adjustment_finds() -> None:
    rng, truth = np.random.default_rng(3), straight(3, "sideways", seed=3)
    pairs = chained(list(truth))
    log = log_of(logged(truth, Errors.drawn(rng, 3)), pairs, dict.fromkeys(truth, float("nan")))
    matches = matches_by_pair(truth, pairs, rng, 10)
    sets = tracks_by_ref(matches, {name: i for i, name in enumerate(truth)})
    poses = list(log.logged_poses.values())
    problem = BundleProblem.from_flight(log, [TrackShard.of(sets)])
    state = problem.start()
    covariances = problem.covariances(state, problem.solve(state, 200.0))
    expected, constant = oracle(log, sets)
    for i, pose in enumerate(poses):
        away = off(
            CameraPose(state.placed.rotation[i], state.placed.centre[i]),
            CameraPose(pose.rotation, pose.centre).perturb(expected[i]),
        )
        assert np.sqrt(nees(away, covariances.block(i))) < 0.1
    sigma = np.sqrt(np.diag(covariances.block(problem.key_of_constant)))
    assert np.all(np.abs(state.constant - constant) < 0.05 * sigma)


# --- sigmas over redraws ---

DRAWS = 40


@pytest.fixture(scope="module")
def redrawn() -> list[Flight]:
    """Half forward, half sideways: the model is the one the covariances are of."""
    return [flight(seed, 4, ("forward", "sideways")[seed % 2], count=45) for seed in range(DRAWS)]


@pytest.mark.slow
def test_frames_are_off_as_their_covariances_say(redrawn: list[Flight]) -> None:
    assert not any(it.problems() for it in redrawn)
    mean, error = mean_band([float(np.mean(it.absolute())) for it in redrawn])
    # A lever arm and a clock are allowed for that this log does not have.
    assert 4.3 - 3.5 * error < mean < 6.0 + 3.5 * error
    assert error < 0.7
    assert max(max(it.absolute()) for it in redrawn) < FIVE_SIGMAS


@pytest.mark.slow
def test_pairs_of_a_flight_are_off_as_their_covariances_say(redrawn: list[Flight]) -> None:
    mean, error = mean_band([float(np.mean(it.relative())) for it in redrawn])
    assert 5.0 - 3.5 * error < mean < 6.0 + 3.5 * error
    assert error < 0.4
    assert max(max(it.relative()) for it in redrawn) < FIVE_SIGMAS


@pytest.mark.slow
@pytest.mark.parametrize("name", ["yaw", "pitch", "roll"])
def test_the_boresight_is_off_as_its_sigma_says(redrawn: list[Flight], name: str) -> None:
    axis = ("yaw", "pitch", "roll").index(name)
    found = [(it.shared(f"boresight_{name}_rad"), it.errors.common[axis]) for it in redrawn]
    square = np.mean([((one.value + planted) / one.sigma) ** 2 for one, planted in found])
    # 40 draws measure a mean square to 22 %.
    assert 0.35 < square < 1.85
    assert all(one.sigma <= one.prior_sigma * (1.0 + 1e-9) for one, _ in found)


@pytest.mark.slow
def test_a_flight_is_better_than_its_log(redrawn: list[Flight]) -> None:
    def turn(it: Flight, placed: Callable[[str], CameraPose]) -> float:
        pairs = it.log.pairs.values()
        return float(
            np.mean(
                [
                    np.linalg.norm(relative_off((placed(p.ref), placed(p.src)), (it.truth[p.ref], it.truth[p.src]))[:3])
                    for p in pairs
                ]
            )
        )

    before = np.mean([turn(it, lambda n, it=it: it.log.logged_poses[n]) for it in redrawn[:40]])  # type: ignore[misc]
    after = np.mean([turn(it, lambda n, it=it: it.found.frames[n].placed) for it in redrawn[:40]])  # type: ignore[misc]
    assert 0.2 * DEG < before < 0.5 * DEG
    assert after < 0.03 * before


# --- planted errors ---


def there_and_back(seed: int) -> tuple[dict[str, CameraPose], list[FramePair], dict[str, float], Floats]:
    """Out and back beside it with a camera that looks the same way: what moves with the velocity turns its sign."""
    rng = np.random.default_rng([seed, 6])
    along, n = np.array([0.0, 5.0, 0.0]), 5
    steps = [*range(n), *(n - 1.5 - i for i in range(n))]
    truth = {
        f"f{i:02d}": placement(
            np.array([23.0, -60.0, 0.0]) + rng.normal(0.0, 1.0, 3), along * s + (3.0 * (i >= n), 0.0, 31.0)
        )
        for i, s in enumerate(steps)
    }
    velocity = np.array([along / EVERY_S * (1.0 if i < n else -1.0) for i in range(2 * n)])
    times = {name: 1.7e9 + EVERY_S * i + 30.0 * (i >= n) for i, name in enumerate(truth)}
    names = list(truth)
    pairs = [
        named(names[i], names[j])
        for i in range(2 * n)
        for j in range(i)
        if np.linalg.norm(truth[names[i]].centre - truth[names[j]].centre) < 8.0
    ]
    return truth, pairs, times, velocity


def planted(seed: int, common: Sequence[float], clock_s: float) -> RefinedScene:
    """With a bias of the receiver that drifts over an hour, as the model has it."""
    truth, pairs, times, velocity = there_and_back(seed)
    rng, t = np.random.default_rng([seed, 8]), np.array(list(times.values()))
    # From minute to minute; between, it is a straight line.
    knots = np.linspace(t[0], t[-1], max(2, int(np.ceil((t[-1] - t[0]) / 60.0)) + 1))
    walk = [rng.normal(size=3)]
    for holds in np.exp(-np.diff(knots) / 3600.0):
        walk.append(holds * walk[-1] + np.sqrt(1.0 - holds**2) * rng.normal(size=3))
    bias = np.stack([np.interp(t, knots, axis) for axis in np.array(walk).T], axis=1)

    def plant(errors: Errors) -> None:
        errors.common[:] = np.append(np.array(common) * DEG, np.zeros(3))
        errors.own[:, 3:] += clock_s * velocity + bias * CONSUMER.position_m

    return flight(seed, count=40, common=CONSUMER, truth=truth, pairs=pairs, times=times, plant=plant)


BORESIGHTS = ("boresight_yaw_rad", "boresight_pitch_rad", "boresight_roll_rad")


@pytest.mark.slow
@pytest.mark.parametrize(
    ("common", "clock_s"), [((1.0, 0.7, -0.5), 0.2), ((-1.0, 0.0, 0.0), 0.0), ((0.0, 0.0, 0.0), -0.2)]
)
def test_planted_boresight_and_clock_are_found(common: Sequence[float], clock_s: float) -> None:
    it = planted(0, common, clock_s)
    for name, deg in zip(BORESIGHTS, common, strict=True):
        found = it.shared(name)
        assert abs(found.value + deg * DEG) < 3.0 * found.sigma
        # Roll about the line of flight is seen by the second line beside it alone.
        assert found.sigma < (0.9 if name.startswith("boresight_roll") else 0.5) * found.prior_sigma
    clock = it.shared("clock_s")
    assert abs(clock.value + clock_s) < 3.0 * clock.sigma
    assert clock.sigma < 0.25 * clock.prior_sigma
    assert not it.problems()


@pytest.mark.slow
@pytest.mark.parametrize("clock_s", [-3.0, 1.5])
def test_a_delay_of_seconds_is_found_and_not_taken_for_a_jump(clock_s: float) -> None:
    clock = planted(0, (0.0, 0.0, 0.0), clock_s).shared("clock_s")
    assert clock.value == pytest.approx(-clock_s, rel=0.1)
    assert abs(clock.value + clock_s) < 3.0 * clock.sigma
    assert clock.sigma < 0.4 * clock.prior_sigma


def test_a_position_from_the_photos_has_no_delay() -> None:
    truth, _, times, velocity = there_and_back(0)
    poses = list(logged(truth, Errors.none(len(truth)), OWN, CONSUMER).values())
    measured = np.ones((len(truth), 6), bool)
    measured[2, 3:] = False
    shared = model_systematic_errors(poses, np.array(list(times.values())), measured=measured)
    velocity[2] = 0.0
    assert shared.jacobian[:, 3:, shared.names.index("clock_s")] == pytest.approx(velocity, abs=1e-4)


@pytest.mark.slow
def test_planted_values_are_off_as_their_sigmas_say() -> None:
    """Drawn as the priors say: the mean of 12 squares is between 0.25 and 2.4 but for one in a hundred."""
    squares: dict[str, list[float]] = {}
    for seed in range(12):
        rng = np.random.default_rng([seed, 9])
        common, clock_s = rng.normal(size=3) * CONSUMER.gimbal_rad, float(rng.normal(0.0, 0.2))
        it = planted(seed, np.degrees(common).tolist(), clock_s)
        for name, value in (*zip(BORESIGHTS, common, strict=True), ("clock_s", clock_s)):
            found = it.shared(name)
            squares.setdefault(name, []).append(((found.value + value) / found.sigma) ** 2)
    assert len(squares) == 4
    for name, values in squares.items():
        assert 0.25 < np.mean(values) < 2.4, name


# --- bad input ---


@pytest.mark.slow
@pytest.mark.parametrize("way", WAYS)
def test_a_position_that_jumps_is_told_and_recovered(way: str) -> None:
    def jump(errors: Errors) -> None:
        errors.own[2, 3:] += (30.0, 0.0, 0.0)

    it = flight(0, 6, way, plant=jump)
    assert list(it.problems()) == ["f02"]
    assert "the logged position does not fit" in it.problems()["f02"]
    overruled = measure_refinement(RELATIVE_POSES.empty_table(), it.found).overruled_poses
    assert overruled.describe() == ["the logged position of f02"]
    assert max(it.absolute()) < FIVE_SIGMAS
    assert max(it.relative()) < FIVE_SIGMAS
    shift = off(it.found.frames["f02"].placed, it.truth["f02"])[3:]
    assert np.linalg.norm(shift) < 1.0
    sigma = np.sqrt(np.trace(it.found.frames["f02"].covariance[3:, 3:]))
    assert sigma < 1.0
    # The others are where they would have been without it.
    calm = flight(0, 6, way)
    for name in ("f00", "f01", "f04", "f05"):
        away = off(it.found.frames[name].placed, calm.found.frames[name].placed)
        assert np.sqrt(nees(away, calm.found.frames[name].covariance)) < 1.0


def test_an_attitude_that_jumps_is_told_and_recovered() -> None:
    def jump(errors: Errors) -> None:
        errors.own[3, 0] += 20.0 * DEG

    it = flight(1, 6, plant=jump)
    assert list(it.problems()) == ["f03"]
    assert "the logged attitude does not fit" in it.problems()["f03"]
    overruled = measure_refinement(RELATIVE_POSES.empty_table(), it.found).overruled_poses
    assert overruled.describe() == ["the logged attitude of f03"]
    assert max(it.absolute()) < FIVE_SIGMAS
    assert max(it.relative()) < FIVE_SIGMAS


def assert_as_logged(it: Flight, names: Sequence[str]) -> None:
    """Where the log put them, and no surer than it says; less sure by what the model allows for: a clock, a lever."""
    for name in names:
        frame, pose = it.found.frames[name], it.log.logged_poses[name]
        assert not frame.refined
        np.testing.assert_allclose(frame.placed.rotation, pose.rotation, atol=1e-9)
        np.testing.assert_allclose(frame.placed.centre, pose.centre, atol=1e-6)
        left = np.linalg.eigvals(np.linalg.solve(frame_covariance(pose), frame.covariance)).real
        assert left.min() > 1.0 - 1e-6
        assert left.max() < 2.5


def test_a_flight_without_a_match_stays_as_logged() -> None:
    it = flight(0, edit=lambda found, _: [some.without_matches() for some in found])
    assert_as_logged(it, list(it.truth))
    joint, log = (
        it.found.errors.joint("f01", "f00"),
        joint_covariance(it.log.logged_poses["f01"], it.log.logged_poses["f00"]),
    )
    left = np.linalg.eigvals(np.linalg.solve(log, joint)).real
    assert left.min() > 1.0 - 1e-6
    assert it.found.scatter == 1.0


def test_a_flight_of_one_frame_and_of_none() -> None:
    one = flight(0, 1)
    assert_as_logged(one, ["f00"])
    log = log_of(logged(straight(3), Errors.none(3)), [])
    assert set(refine_flight(log, [], covisible_pairs(log)).frames) == {"f00", "f01", "f02"}


def test_two_blocks_are_refined_and_hold_together_by_the_log() -> None:
    near, far = straight(3, seed=1), straight(3, seed=2)
    truth = {
        **near,
        **{f"g{n[1:]}": replace(at, centre=at.centre + np.array([300.0, 0.0, 0.0])) for n, at in far.items()},
    }
    pairs = [*chained(list(truth)[:3]), *chained(list(truth)[3:])]
    it = flight(3, truth=truth, pairs=pairs)
    assert max(it.absolute()) < FIVE_SIGMAS
    assert max(it.relative()) < FIVE_SIGMAS
    assert all(frame.refined for frame in it.found.frames.values())
    # Nothing but the log's common error connects the blocks.
    between = it.found.errors.between("f00", "g00")
    assert np.abs(between[3:, 3:]).max() < np.max(COMMON.position_m) ** 2


def test_a_frame_nobody_sees_stays_and_the_others_do_not_mind() -> None:
    it = flight(
        2, 6, edit=lambda found, _: [s.without_matches() if "f03" in (s.pair.ref, s.pair.src) else s for s in found]
    )
    assert not it.found.frames["f03"].refined
    assert max(it.absolute()) < FIVE_SIGMAS
    assert np.trace(it.found.frames["f03"].covariance[:3, :3]) > 1.2 * np.trace(
        it.found.frames["f02"].covariance[:3, :3]
    )


def first_few(count: int, frame: str) -> Edit:
    """Of pairs with a frame only so many matches."""

    def few(some: PairInliers) -> PairInliers:
        return some.take(np.arange(min(count, len(some))))

    return lambda found, _: [few(some) if frame in (some.pair.ref, some.pair.src) else some for some in found]


@pytest.mark.slow
@pytest.mark.parametrize("count", [1, 3, 6])
def test_a_frame_of_few_matches_is_as_sure_as_they_make_it(count: int) -> None:
    it = flight(4, 6, edit=first_few(count, "f03"))
    assert max(it.absolute()) < FIVE_SIGMAS
    assert max(it.relative()) < FIVE_SIGMAS
    turns = {name: np.trace(frame.covariance[:3, :3]) for name, frame in it.found.frames.items()}
    assert turns["f03"] > turns["f01"]


def shifted(share: float, reach_px: float, frames: Sequence[str] = ()) -> Edit:
    """A share of the matches, of pairs with these frames or of all, is off by anything up to a reach."""

    def edit(found: list[PairInliers], rng: np.random.Generator) -> list[PairInliers]:
        out = []
        for some in found:
            hit = not frames or bool({some.pair.ref, some.pair.src} & set(frames))
            wrong = (rng.random(len(some)) < share) & hit
            src_px = some.src_px + wrong[:, None] * rng.uniform(-reach_px, reach_px, some.src_px.shape)
            out.append(replace(some, src_px=src_px, rays=replace(some.rays, src=CAMERA.rays(src_px))))
        return out

    return edit


@pytest.mark.slow
@pytest.mark.parametrize(("way", "seed"), [("forward", 0), ("forward", 3), ("sideways", 6)])
def test_over_water_few_matches_at_random_do_no_harm(way: str, seed: int) -> None:
    def edit(found: list[PairInliers], rng: np.random.Generator) -> list[PairInliers]:
        return shifted(1.0, 30.0, ["f03"])(first_few(8, "f03")(found, rng), rng)

    it = flight(seed, 6, way, edit=edit)
    others = [pair for pair in it.log.pairs.values() if "f03" not in (pair.ref, pair.src)]
    assert max(it.relative(others)) < FIVE_SIGMAS
    # What random matches say of the frame itself the log outweighs.
    assert np.linalg.norm(off(it.found.frames["f03"].placed, it.truth["f03"])[:3]) < 1.0 * DEG


@pytest.mark.slow
@pytest.mark.parametrize(("share", "reach_px"), [(0.3, 10.0), (0.6, 10.0), (0.3, 100.0)])
@pytest.mark.parametrize("way", WAYS)
def test_wrong_matches_do_no_harm(way: str, share: float, reach_px: float) -> None:
    it = flight(0, 5, way, count=100, edit=shifted(share, reach_px))
    assert max(it.absolute()) < FIVE_SIGMAS
    assert max(it.relative()) < FIVE_SIGMAS


def anywhere(share: float) -> Edit:
    """A share of the matches goes to any pixel of src."""

    def edit(found: list[PairInliers], rng: np.random.Generator) -> list[PairInliers]:
        out = []
        for some in found:
            wrong = rng.random(len(some)) < share
            at = rng.uniform((0.0, 0.0), (CAMERA.width, CAMERA.height), some.src_px.shape)
            src_px = np.where(wrong[:, None], at, some.src_px)
            out.append(replace(some, src_px=src_px, rays=replace(some.rays, src=CAMERA.rays(src_px))))
        return out

    return edit


@pytest.mark.slow
@pytest.mark.parametrize(("way", "share"), [("forward", 0.3), ("sideways", 0.3), ("sideways", 0.6)])
def test_matches_that_are_anywhere_do_no_harm(way: str, share: float) -> None:
    it = flight(0, 5, way, count=100, edit=anywhere(share))
    assert max(it.absolute()) < FIVE_SIGMAS
    if share < 0.5:
        assert max(it.relative()) < FIVE_SIGMAS
    # By their sigmas forty right matches fix a pair to a thousandth of a degree; a hundredth is no harm.
    for pair in it.log.pairs.values():
        found = relative_pose_with_covariance(
            *(it.found.frames[name].placed for name in (pair.ref, pair.src)), np.eye(6)
        )
        truth = relative_pose_with_covariance(it.truth[pair.ref], it.truth[pair.src], np.eye(6))
        assert np.linalg.norm(vector_from_rotation(truth.rotation.T @ found.rotation)) < 0.03 * DEG


@pytest.mark.slow
@pytest.mark.parametrize("times", ["same", "none", "some", "backwards"])
def test_odd_times(times: str) -> None:
    names = list(straight(5))
    known = {
        "same": dict.fromkeys(names, 1.7e9),
        "none": dict.fromkeys(names, float("nan")),
        "some": {name: 1.7e9 + 2.0 * i if i != 2 else float("nan") for i, name in enumerate(names)},
        "backwards": {name: 1.7e9 - 2.0 * i for i, name in enumerate(names)},
    }[times]
    it = flight(5, 5, times=known)
    assert max(it.absolute()) < FIVE_SIGMAS
    assert max(it.relative()) < FIVE_SIGMAS
    assert not it.problems()


@pytest.mark.slow
def test_a_log_of_centimetres_and_one_that_knows_all() -> None:
    rtk = PoseSigmas(np.array([0.015, 0.015, 0.03]), OWN.gimbal_rad)
    it = flight(6, own=rtk, common=NONE)
    assert max(it.absolute()) < FIVE_SIGMAS
    assert max(it.relative()) < FIVE_SIGMAS
    exact = flight(6, own=PoseSigmas(np.full(3, 1e-6), np.full(3, 1e-8)), common=NONE)
    for name, at in exact.truth.items():
        assert np.linalg.norm(off(exact.found.frames[name].placed, at)[3:]) < 1e-3


@pytest.mark.slow
def test_the_same_stars_give_the_same_bytes() -> None:
    first, again = flight(7), flight(7)
    for name in first.truth:
        np.testing.assert_array_equal(first.found.frames[name].covariance, again.found.frames[name].covariance)
        np.testing.assert_array_equal(
            first.found.frames[name].placed.rotation, again.found.frames[name].placed.rotation
        )


GIVEN = Camera("brown", 1600, 1300, 1973.0, 1956.0, 780.0, 638.0, (-0.423, 0.369, 0.0041, 0.0041, -0.264))
RIGHT = Camera("brown", 1600, 1300, 1987.0, 1992.0, 789.5, 660.0, (-0.434, 0.361, 0.0012, 0.0002, -0.326))


def vertical_flight(sites: int = 1, options=DEFAULT_OPTIONS) -> RefinedFlight:
    """16 photos of flat ground with a wrong lens, the same at each of several sites a kilometre apart."""
    names = [f"{site}_{i:02d}" for site in range(sites) for i in range(16)]
    truth, pairs, found = {}, [], []
    own = PoseSigmas(np.array([0.01, 0.01, 0.02]), np.full(3, 12.0 * DEG))
    errors = Errors.drawn(np.random.default_rng(1), 16, own, NONE)
    poses: dict[str, MeasuredPose] = {}
    for site in range(sites):
        rng, here = np.random.default_rng(0), names[16 * site :][:16]
        placed = {
            name: placement(
                (107.0, -89.9, 0.0), (3.0 * (i % 8) + 1000.0 * site, 8.0 * (i // 8), 44.0 + rng.normal(0.0, 0.1))
            )
            for i, name in enumerate(here)
        }
        truth |= placed
        poses |= dict(zip(here, logged(placed, errors, own, NONE).values(), strict=True))
        points = {name: seen_points(placed[name], rng, 300, RIGHT, flat_from_44_m) for name in here}
        for pair in [named(here[i], here[j]) for i in range(16) for j in (i + 1, i + 2, i + 8) if j < 16]:
            ref_px, world = points[pair.ref]
            src_px, seen = seen_in(truth[pair.src], world, RIGHT)
            noisy = src_px[seen] + rng.normal(0.0, 0.1, (int(seen.sum()), 2))
            covariance = np.tile([0.01, 0.0, 0.01], (len(noisy), 1))
            pairs.append(pair)
            found.append(matched(pair, ref_px[seen], noisy, covariance, dict.fromkeys(here, GIVEN)))
    sigmas = LensSigmas(0.04, 0.007, 16.0, 6.4, 0.0)
    log = replace(log_of(poses, pairs), cameras=dict.fromkeys(names, GIVEN), lens_sigmas=dict.fromkeys(names, sigmas))
    return refined_flight(log, found, options)


@pytest.mark.slow
def test_a_lens_that_is_far_off_is_found_from_a_vertical_flight() -> None:
    """Over flat ground the first steps would go far beyond the right lens, to one that has no ray for some pixels."""
    refined = vertical_flight()
    assert refined.converged
    camera = refined.cameras["0_00"]
    sigmas = np.sqrt(np.diag(refined.lens_errors["0_00"].covariance))
    assert np.all(np.abs(lens_change(camera, RIGHT)) <= 2.0 * sigmas)
    # With a residual distortion, this flight leaves fy / fx at its prior sigma.
    camera = vertical_flight(options=AdjustmentOptions(residual_distortion=0.0)).cameras["0_00"]
    assert np.abs(lens_change(camera, RIGHT))[1] < 0.2 * np.abs(lens_change(GIVEN, RIGHT))[1]


@pytest.mark.slow
def test_more_photos_neither_weaken_the_matches_nor_make_the_lens_certain() -> None:
    """No lens model is exact, however many photos there are; but each photo's own matches stay as good as they are."""
    options = AdjustmentOptions(most_inflation=20.0, other_match_weight=False)
    one, many = vertical_flight(1, options), vertical_flight(6, options)
    assert many.scatter == pytest.approx(one.scatter, rel=0.1)
    found = []
    for flight in (one, many):
        jacobian = relative_jacobian(flight.frames["0_00"].placed, flight.frames["0_01"].placed)
        relative = np.diag(jacobian @ flight.errors.joint("0_00", "0_01") @ jacobian.T)
        found.append(np.sqrt([*np.diag(flight.lens_errors["0_00"].covariance)[:9], *relative]))
    # Six times the photos would give 0.4.
    np.testing.assert_allclose(found[1], found[0], rtol=0.3)
    assert many.cameras["0_00"].fx == pytest.approx(one.cameras["0_00"].fx, rel=0.1 * found[0][0])


def flat_from_44_m(rays: Floats, rng: np.random.Generator) -> Floats:
    """(n,) ranges to level ground, 44 m below."""
    return 44.0 / np.maximum(-rays[:, 2], 1e-3)
