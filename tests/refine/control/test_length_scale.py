"""Known lengths give the scale of a model, with a sigma that is true."""

from __future__ import annotations

from dataclasses import replace

import numpy as np
import pytest

from epitransfer.pipeline.core.errors import InputError, MissingInformationError
from epitransfer.pipeline.ingest.orientation.placement import Similarity
from epitransfer.pipeline.inputs.readers.text.known_lengths import KnownLength
from epitransfer.pipeline.refine.control.gcp_solver import PixelRays
from epitransfer.pipeline.refine.control.length_observations import LengthEquation
from epitransfer.pipeline.refine.control.length_scale import MapLengths, MarkedLengths
from epitransfer.pipeline.refine.control.mark_intersection import REFINED_MISS_RAD
from tests.support.scenes.marked_survey import mark_points, true_poses

POINTS = mark_points()
MODEL = true_poses(Similarity(0.25, np.eye(3), np.zeros(3)))


def length(one: int, other: int, factor: float = 1.0) -> KnownLength:
    true_m = float(np.linalg.norm(POINTS[one].surveyed_m - POINTS[other].surveyed_m))
    return KnownLength(f"P{one}", f"P{other}", factor * true_m)


def measure(*lengths: KnownLength, rng: np.random.Generator | None = None) -> MapLengths:
    points = [replace(one, pixels=rng.normal(one.pixels, 1.0)) if rng else one for one in POINTS]
    marked = MarkedLengths(lengths, {one.name.casefold(): one for one in points})
    return marked.measure(MODEL, {name: pose.camera for name, pose in MODEL.items()}, REFINED_MISS_RAD)


@pytest.mark.slow
def test_the_sigma_of_the_scale_is_its_scatter() -> None:
    rng = np.random.default_rng(3)
    scales, sigmas = np.transpose([measure(length(0, 2), length(1, 3), rng=rng).fit_scale() for _ in range(60)])
    assert 0.6 < np.sqrt(np.mean(((scales / 4.0 - 1.0) / sigmas) ** 2)) < 1.2


@pytest.mark.parametrize("factor", [1.04, 10.0])
def test_one_wrong_length_of_three_is_left_out(factor: float) -> None:
    assert measure(length(0, 2), length(1, 3, factor), length(5, 6)).fit_scale()[0] == pytest.approx(4.0, rel=1e-5)


def test_two_lengths_that_contradict_each_other_are_refused() -> None:
    with pytest.raises(InputError, match="E-LENGTH-03"):
        measure(length(0, 2), length(1, 3, 3.28)).fit_scale()


def test_a_length_without_marks_is_named() -> None:
    unmarked = KnownLength("P0", "Q", 2.0)
    assert "Q has no mark" in measure(length(0, 2), unmarked).warnings[0]
    with pytest.raises(MissingInformationError, match="E-LENGTH-02"):
        measure(unmarked)


def test_lengths_and_map_count_by_their_sigmas() -> None:
    lengths = measure(length(0, 2, 0.25 * 1.1), length(1, 3, 0.25 * 1.1))
    sigma = lengths.fit_scale()[1]
    poor = lengths.weigh_against(0.1)
    assert (poor.scale, poor.is_by_lengths, len(poor.observed)) == (pytest.approx(1.1, rel=1e-3), True, 2)
    equal = measure(length(0, 2, 0.25 * 1.002), length(1, 3, 0.25 * 1.002)).weigh_against(sigma)
    assert (equal.scale, equal.sigma) == (pytest.approx(1.001, abs=1e-4), pytest.approx(sigma / np.sqrt(2), rel=0.02))
    exact = lengths.weigh_against(1e-4)
    assert (exact.scale, exact.observed) == (1.0, ())


def test_the_derivatives_of_a_length_are_those_of_its_value() -> None:
    (observed,) = measure(length(0, 4)).weigh_against(np.inf).observed
    names = [*MODEL]
    frames = tuple(np.array([names.index(frame) for frame in end.frames]) for end in observed.ends)
    equation = LengthEquation(observed, frames)

    def linearise(steps):
        poses = {names[k]: MODEL[names[k]].perturb(step) for k, step in zip(equation.frames, steps, strict=True)}
        ends = []
        for end in observed.ends:
            camera, at = MODEL[names[0]].camera, [poses[frame] for frame in end.frames]
            rays = PixelRays.of(camera.rays(end.pixels)[:, :2], [camera] * len(at), at)
            ends.append((end, rays, np.zeros((len(at), 2, 0))))
        return equation.linearise(ends)

    steps = np.random.default_rng(0).normal(0.0, 1e-5, (len(equation.frames), 6))
    row, residual = linearise(0.0 * steps)
    assert residual * observed.sigma_m == pytest.approx(-0.75 * observed.length_m)
    assert linearise(steps)[1] - residual == pytest.approx(row @ steps.ravel(), rel=0.01)
