"""Depth metrics beside scikit-learn and drawn pixels: sums, bins, sigmas and bootstrap intervals."""

from __future__ import annotations

import math
from collections.abc import Sequence

import numpy as np
import pyarrow as pa
import pytest
from hypothesis import given, settings
from hypothesis import strategies as st
from sklearn import metrics as learned

from epitransfer.pipeline.core.errors import InputError
from epitransfer.pipeline.score.depth_samples import DepthSamples, align_methods
from epitransfer.pipeline.score.lidar_depth import ReferenceDepths
from epitransfer.pipeline.score.metrics import (
    BOOTSTRAP_DRAWS,
    MIN_CLUSTERS,
    NOMINAL_SHARES,
    CalibrationSums,
    bootstrap_counts,
    bootstrap_intervals,
    error_sums,
    has_depth,
    metrics_by_name,
    range_edges_m,
)
from epitransfer.pipeline.score.scoring import FrameScore, ScoredPixels, depth_metrics, to_json
from epitransfer.schemas import DEPTHS

depths = st.lists(st.tuples(st.floats(0.5, 200.0), st.floats(0.5, 200.0)), min_size=1, max_size=40)


@pytest.mark.slow
@given(depths)
@settings(max_examples=60, deadline=None)
def test_against_scikit_learn(pairs: list[tuple[float, float]]) -> None:
    d, g = (np.array(x) for x in zip(*pairs, strict=True))
    found = metrics_by_name(error_sums(d, g)[0])
    expected = {
        "abs_rel": learned.mean_absolute_percentage_error(g, d),
        # A weighted mean is over the sum of its weights, SqRel over the pixels.
        "sq_rel": learned.mean_squared_error(g, d, sample_weight=1.0 / g) * np.mean(1.0 / g),
        "rmse": learned.root_mean_squared_error(g, d),
        "rmse_log": learned.root_mean_squared_error(np.log(g), np.log(d)),
        "mae": learned.mean_absolute_error(g, d),
    }
    assert {name: found[name] for name in expected} == pytest.approx(expected, rel=1e-9, abs=1e-12)
    for k in (1, 2, 3):
        assert found[f"delta{k}"] == sum(max(a / b, b / a) < 1.25**k for a, b in pairs) / len(pairs)


@given(depths, st.integers(1, 5))
@settings(max_examples=40, deadline=None)
def test_groups_are_sets_of_their_own(pairs: list[tuple[float, float]], count: int) -> None:
    d, g = (np.array(x) for x in zip(*pairs, strict=True))
    # One more group than there are, whose pixels are in none.
    group = np.arange(len(d)) % (count + 1) - 1
    found = error_sums(d, g, group, count)
    alone = np.concatenate([error_sums(d[group == k], g[group == k]) for k in range(count)])
    assert found[:, 0].tolist() == alone[:, 0].tolist()
    np.testing.assert_allclose(found, alone, rtol=1e-13)


def test_no_pixel_is_null_not_zero() -> None:
    nothing = metrics_by_name(error_sums(np.empty(0), np.empty(0))[0])
    assert nothing == dict.fromkeys(nothing, None) | {"n": 0}


def test_a_depth_that_is_none_is_never_kept() -> None:
    assert has_depth(np.array([1.0, np.nan, np.inf, 0.0, -1.0, 2.0]), np.array([True] * 5 + [False])).tolist() == [
        True, False, False, False, False, False,
    ]  # fmt: skip


def test_gaussian_errors_are_found_calibrated() -> None:
    rng = np.random.default_rng(1)
    reference = rng.uniform(20.0, 90.0, 200_000)
    sigma, spread = reference * np.exp(rng.uniform(-4.5, -2.5, 200_000)), np.full(200_000, 0.4)
    depth = reference + rng.normal(0.0, np.hypot(sigma, spread))
    found = CalibrationSums.of(depth, sigma, reference, spread).metrics()
    assert 0.678 < found["within_1_sigma"] < 0.688
    assert 0.952 < found["within_2_sigma"] < 0.957
    assert [point["nominal"] for point in found["curve"]] == list(NOMINAL_SHARES)
    assert all(abs(point["observed"] - point["nominal"]) < 0.005 for point in found["curve"])
    # At either end of the sigmas that there are, bins hold those whose depths came out too short, or too long.
    inside = [one for one in found["by_sigma"] if one["n"] > 5000 and one["to"] < 0.07]
    assert len(inside) > 5
    assert all(0.97 < one["observed"] / one["predicted"] < 1.03 for one in inside)


@pytest.mark.parametrize(
    ("largest", "edges"),
    [
        (100.0, [10.0 * k for k in range(11)]),
        (8.0, [1.0 * k for k in range(9)]),
        (45.0, [5.0 * k for k in range(10)]),
        (12.5, [0.0, 2.0, 4.0, 6.0, 8.0, 10.0, 12.0, 12.5]),
        (0.3, [0.0, 0.05, 0.1, 0.15, 0.2, 0.25, 0.3]),
        (101.0, [0.0, 20.0, 40.0, 60.0, 80.0, 100.0, 101.0]),
    ],
)
def test_range_bins_suit_the_largest_range(largest: float, edges: list[float]) -> None:
    assert range_edges_m(largest) == pytest.approx(edges, rel=1e-14)


@given(st.floats(0.01, 1e5))
def test_there_are_at_most_ten_range_bins(largest: float) -> None:
    edges = np.array(range_edges_m(largest))
    assert 4 <= len(edges) <= 11
    assert (edges[0], edges[-1]) == (0.0, largest)
    assert np.all(np.diff(edges) > 0.0)


def depth_rows(rows: list[tuple[str, float, str, float | None, bool]]) -> pa.Table:
    return DEPTHS.from_rows(
        {"pair_id": pair, "frame_id": pair.split("~")[0], "u": u, "v": 2 * u, "src_u": u, "src_v": u, "method": method,
         "depth_m": depth,
         "sigma_depth_m": None if depth is None else 0.1 * depth, "parallax_deg": 1.0, "kept": kept, "reason": ""}
        for pair, u, method, depth, kept in rows
    )  # fmt: skip


def test_methods_are_brought_beside_each_other() -> None:
    table = depth_rows(
        [
            ("a~b", 5.0, "m", 1.0, True), ("a~b", 3.0, "m", 2.0, True), ("c~a", 5.0, "k", 7.0, False),
            ("a~b", 5.0, "k", 3.0, True), ("a~b", 3.0, "k", None, True), ("c~a", 5.0, "m", 8.0, True),
        ]
    )  # fmt: skip
    found = align_methods(table, ("m", "k"))
    lines = {(p, u): i for i, (p, u) in enumerate(zip(found.pair_id, found.pixels[:, 0], strict=True))}
    assert list(lines) == [("a~b", 5.0), ("a~b", 3.0), ("c~a", 5.0)]
    np.testing.assert_array_equal(found.depth_m, [[1.0, 3.0], [2.0, np.nan], [8.0, 7.0]])
    np.testing.assert_array_equal(found.kept, [[True, True], [True, False], [True, False]])
    assert found.frame_id.tolist() == ["a", "a", "c"]


def test_the_same_pixel_twice_in_a_pair_stays_two_matches() -> None:
    found = align_methods(depth_rows([("a~b", 5.0, m, d, True) for m in "mk" for d in (1.0, 2.0)]), ("m", "k"))
    np.testing.assert_array_equal(found.depth_m, [[1.0, 1.0], [2.0, 2.0]])


@pytest.mark.parametrize(
    "rows",
    [
        [("a~b", 5.0, "m", 1.0, True), ("a~b", 6.0, "k", 1.0, True)],
        [("a~b", 5.0, "m", 1.0, True), ("c~a", 5.0, "k", 1.0, True)],
        [("a~b", 5.0, "m", 1.0, True), ("a~b", 6.0, "m", 1.0, True), ("a~b", 5.0, "k", 1.0, True)],
    ],
)
def test_methods_on_other_pixels_are_refused(rows: list[tuple[str, float, str, float | None, bool]]) -> None:
    with pytest.raises(InputError, match=r"E-SCORE-01.*same pixels"):
        align_methods(depth_rows(rows), ("m", "k"))


def test_no_rows_align_to_no_lines() -> None:
    assert align_methods(DEPTHS.empty_table(), ("m",)).depth_m.shape == (0, 1)


def test_json_is_rounded_and_sorted() -> None:
    assert to_json({"b": [0.1 + 0.2, None], "a": 1}) == '{\n "a": 1,\n "b": [\n  0.3,\n  null\n ]\n}\n'


Pixels = tuple[np.ndarray, np.ndarray]


def flight(rng: np.random.Generator, frames: int, pixels: int, common: float = 0.05, own: float = 0.03) -> list[Pixels]:
    """Depths and references of frames, whose pixels share an error of the frame and have one of their own."""
    out = []
    for _ in range(frames):
        reference = rng.uniform(20.0, 80.0, pixels)
        error = rng.normal(0.0, common) + rng.normal(0.0, own, pixels)
        out.append((reference * (1.0 + error), reference))
    return out


def sums(frames: Sequence[Pixels]) -> np.ndarray:
    return np.concatenate([np.zeros((0, 9)), *(error_sums(d, g) for d, g in frames)])


def intervals(*clusters: np.ndarray) -> np.ndarray | None:
    """(8, 2) the intervals of all metrics."""
    found = bootstrap_intervals(*clusters)
    return None if found is None else np.array(list(found.values()))


def plain(d: np.ndarray, g: np.ndarray) -> list[float]:
    """The metrics of pixels, by their definitions."""
    e, ratio = np.abs(d - g), np.maximum(d / g, g / d)
    return [
        np.mean(e / g), np.mean(e**2 / g), np.sqrt(np.mean(e**2)), np.sqrt(np.mean((np.log(d) - np.log(g)) ** 2)),
        np.mean(e), *(np.mean(ratio < 1.25**k) for k in (1, 2, 3)),
    ]  # fmt: skip


def in_a_loop(frames: Sequence[Pixels]) -> np.ndarray:
    """(2000, 8) the metrics of all the pixels of each draw."""
    out = []
    for counts in bootstrap_counts(len(frames)).astype(int):
        drawn = [frame for frame, count in zip(frames, counts, strict=True) for _ in range(count)]
        out.append(plain(*(np.concatenate(part) for part in zip(*drawn, strict=True))))
    return np.array(out)


def test_draws_have_as_many_clusters_as_there_are() -> None:
    counts = bootstrap_counts(22)
    assert counts.shape == (BOOTSTRAP_DRAWS, 22)
    assert np.all(counts.sum(axis=1) == 22)
    np.testing.assert_array_equal(counts, bootstrap_counts(22))
    # Each cluster is in a draw once on average, and not in it in (1 - 1/22)^22 of all.
    assert np.all(np.abs(counts.mean(axis=0) - 1.0) < 0.1)
    assert abs(np.mean(counts == 0) - (1 - 1 / 22) ** 22) < 0.01


def test_sums_do_what_drawing_pixels_by_the_frame_does() -> None:
    rng = np.random.default_rng(3)
    frames = [part for n in (3, 1, 9, 5, 2, 14, 7) for part in flight(rng, 1, n, 0.2, 0.2)]
    expected = np.quantile(in_a_loop(frames), (0.025, 0.975), axis=0).T
    found = intervals(sums(frames))
    assert found is not None
    np.testing.assert_allclose(found, expected, rtol=1e-12, atol=1e-15)
    assert np.all(found[:5, 0] < found[:5, 1])


@pytest.mark.parametrize("full", [0, 1, MIN_CLUSTERS - 1, MIN_CLUSTERS])
def test_too_few_clusters_have_no_interval_and_empty_ones_do_not_count(full: int) -> None:
    nothing = (np.empty(0), np.empty(0))
    frames = flight(np.random.default_rng(5), full, 6)
    found = intervals(sums([nothing, *frames, nothing, nothing]))
    alone = intervals(sums(frames))
    if full < MIN_CLUSTERS:
        assert found is alone is None
    else:
        assert found is not None
        assert alone is not None
        np.testing.assert_array_equal(found, alone)
        assert np.isfinite(found).all()


def holds(bounds: np.ndarray | None, truth: float) -> bool:
    assert bounds is not None
    return bool(bounds[0, 0] <= truth <= bounds[0, 1])


@pytest.mark.slow
def test_intervals_over_frames_hold_the_truth() -> None:
    rng = np.random.default_rng(6)
    truth = math.sqrt(2.0 / math.pi) * math.hypot(0.05, 0.03)
    held = [holds(intervals(sums(flight(rng, 20, 40))), truth) for _ in range(300)]
    # 0.95 at best; percentile intervals of 20 clusters are some 3 % of cases short of it.
    assert 0.90 <= np.mean(held) <= 0.98


def scored(rng: np.random.Generator, name: str, n: int) -> FrameScore:
    """A frame with an error of its own that a second method has once more, and a little on top."""
    ((depth, reference),) = flight(rng, 1, n)
    depths = np.column_stack([depth, reference + 1.3 * (depth - reference)])
    pixels, nobody = rng.uniform((0.0, 0.0), (399.0, 299.0), (n, 2)), np.full(n, name, object)
    lines = DepthSamples(
        ("one", "two"), nobody, nobody, pixels, np.ones(n), depths, 0.05 * depths, np.ones((n, 2), np.bool_)
    )
    truth = ReferenceDepths(reference, np.full(n, 0.1), np.zeros((n, 2)), np.ones(n, np.bool_))
    scored = ScoredPixels(lines, truth, np.zeros(n), np.tile([0.0, 0.0, -1.0], (n, 1)))
    return FrameScore.of(name, scored, 100.0, n, n)


def test_what_metrics_json_tells_of_it() -> None:
    rng = np.random.default_rng(8)
    scores = [scored(rng, f"f{i}", 200) for i in range(10)]
    found = depth_metrics(("one", "two"), scores, 100.0)["methods"]
    for entry in found.values():
        assert entry["interval_95"]["all"] == entry["interval_95"]["common"]
        for name, (low, high) in entry["interval_95"]["all"].items():
            assert low <= entry["all"][name] <= high
