"""Errors injected into poses: closed forms, takes, what refinement undoes and what not, and the stage."""

from __future__ import annotations

import json
import shutil
from pathlib import Path
from typing import Any

import numpy as np
import pyarrow as pa
import pyarrow.compute as pc
import pyarrow.parquet as pq
import pytest
from pydantic import ValidationError

from epitransfer.pipeline.core.flight import Flight, FramePair
from epitransfer.pipeline.core.geometry.arrays import Floats
from epitransfer.pipeline.core.geometry.cameras import Camera
from epitransfer.pipeline.core.geometry.matches import MatchRays
from epitransfer.pipeline.core.geometry.poses import CameraPose, MeasuredPose
from epitransfer.pipeline.core.geometry.transfer import VirtualView
from epitransfer.pipeline.depth.estimation import DepthLimits
from epitransfer.pipeline.refine.feature_tracks import PairInliers
from epitransfer.pipeline.refine.pair.refined_pair import keep_logged_pose
from epitransfer.pipeline.score.sensitivity import (
    ACROSS,
    ALONG,
    SCORED_REFERENCE,
    UNITS,
    UP,
    DepthOptions,
    InjectedError,
    PairErrors,
    ReferenceTable,
    apply_error,
    curve_rows,
    epipole_inside,
    error_tolerance,
    estimate_pair_depths,
    evenly_spaced_rows,
    injected_errors,
    pair_errors,
    split_flight_lines,
    with_error,
)
from epitransfer.pipeline.score.sensitivity import RUN_DEPTHS as OWN_DEPTHS
from epitransfer.pipeline.score.settings import SensitivityConfig
from epitransfer.stages.engine.registry import OPTIONAL_STAGES
from tests.support.flights import change_manifest, copied, epitransfer
from tests.support.scenes.refinement_scenes import (
    NONE,
    OWN,
    Errors,
    logged,
    matched,
    matches_of,
    named,
    placement,
    seen_points,
    straight,
)

CAMERA = Camera("pinhole", 1200, 900, 1000.0, 1000.0, 599.5, 449.5)
PAIR = named("ref", "src")
METHODS = ("epitransfer", "dlt")
BASELINE_M = 4.0


def ways(max_range_m: float = 200.0) -> DepthOptions:
    return DepthOptions(METHODS, VirtualView.ADAPTIVE, 1.0, DepthLimits(0.5, max_range_m, 4.0), max_range_m)


def posed(ref: CameraPose, src: CameraPose, camera: Camera = CAMERA) -> Flight:
    return logged_pair(*(MeasuredPose(at.rotation, at.centre, OWN, NONE) for at in (ref, src)), camera)


def logged_pair(ref: MeasuredPose, src: MeasuredPose, camera: Camera = CAMERA, pair: FramePair = PAIR) -> Flight:
    poses = {pair.ref: ref, pair.src: src}
    return Flight(dict.fromkeys(poses), dict.fromkeys(poses, camera), poses, pairs={pair.pair_id: pair})


def sideways() -> Flight:
    """Both look north, level, src to the right."""
    return posed(placement((0.0, 0.0, 0.0), (0.0, 0.0, 0.0)), placement((0.0, 0.0, 0.0), (BASELINE_M, 0.0, 0.0)))


def exact(log: Flight, ref_px: Floats, depth_m: Floats) -> tuple[PairInliers, MatchRays]:
    """Matches without noise of points at depths of ref pixels, and the same as rays."""
    ref, src = log.logged_poses["ref"], log.logged_poses["src"]
    points = CAMERA.rays(ref_px) * depth_m[:, None] @ ref.rotation.T + ref.centre
    src_px = CAMERA.project((points - src.centre) @ src.rotation)
    noise = np.tile([0.04, 0.0, 0.04], (len(ref_px), 1))
    rays = MatchRays.from_pixels(ref_px, src_px, CAMERA, CAMERA, noise)
    return matched(PAIR, ref_px, src_px, noise, dict(log.cameras)), rays


def found_depths(log: Flight, case: InjectedError, method: str, ref_px: Floats, depth_m: Floats) -> Floats:
    matches, rays = exact(log, ref_px, depth_m)
    found = keep_logged_pose(with_error(log, PAIR, case), matches)
    return estimate_pair_depths(method, rays, found, CAMERA, ways())[0]


@pytest.mark.parametrize("method", METHODS)
@pytest.mark.parametrize("error_deg", [-1.0, -0.2, 0.2, 1.0])
def test_a_yaw_error_turns_the_src_ray_by_as_much(method: str, error_deg: float) -> None:
    rng = np.random.default_rng(0)
    # On the level line through the image, where a yaw error keeps both rays in one plane.
    ref_px = np.column_stack([rng.uniform(100.0, 1100.0, 50), np.full(50, CAMERA.cy)])
    depth = rng.uniform(20.0, 60.0, 50)
    tangent = CAMERA.rays(ref_px)[:, 0]
    bearing = np.arctan2(tangent * depth - BASELINE_M, depth) + np.radians(error_deg)
    expected = BASELINE_M / (tangent - np.tan(bearing))
    found = found_depths(sideways(), InjectedError("yaw", error_deg), method, ref_px, depth)
    behind = expected <= 0.0
    assert np.allclose(
        found[~behind], np.minimum(expected[~behind], 200.0 / np.hypot(1.0, tangent[~behind])), rtol=1e-9
    )
    # The error in parallax is what yaw is wrong by: to the right the rays open, and depths grow.
    assert np.all(np.sign(found - depth) == np.sign(error_deg))
    # Rays that part meet nowhere, and count as the range.
    assert np.allclose(found[behind], 200.0 / np.hypot(1.0, tangent[behind]), rtol=1e-12)


@pytest.mark.parametrize("method", METHODS)
@pytest.mark.parametrize("share", [-0.25, -0.1, 0.1, 0.25])
@pytest.mark.parametrize("way", ["forward", "sideways"])
def test_a_longer_baseline_scales_all_depths(method: str, share: float, way: str) -> None:
    truth = straight(2, way)
    pair = posed(truth["f01"], truth["f00"])
    length = float(np.linalg.norm(truth["f00"].centre - truth["f01"].centre))
    rng = np.random.default_rng(1)
    ref_px, depth = rng.uniform((50.0, 500.0), (1150.0, 850.0), (60, 2)), rng.uniform(15.0, 60.0, 60)
    none, longer = (
        found_depths(pair, InjectedError(ALONG, value), method, ref_px, depth) for value in (0.0, share * length)
    )
    assert np.allclose(none, depth, rtol=1e-6)
    assert np.allclose(longer / none, 1.0 + share, rtol=1e-6)


def test_up_and_down_are_alike_where_the_scene_is() -> None:
    rng = np.random.default_rng(2)
    across, aside = rng.uniform(50.0, 1150.0, 80), rng.uniform(20.0, 430.0, 80)
    depth = rng.uniform(15.0, 60.0, 80)
    ref_px = np.concatenate([np.column_stack([across, CAMERA.cy + side * aside]) for side in (1.0, -1.0)])
    depth = np.concatenate([depth, depth])
    matches, rays = exact(sideways(), ref_px, depth)
    values = {UP: (-0.5, 0.0, 0.5), "pitch": (-1.0, 0.0, 1.0), "roll": (-1.0, 0.0, 1.0), "yaw": (-1.0, 0.0, 1.0)}
    cases = injected_errors(values)
    errors = pair_errors(sideways(), PAIR, matches, rays, depth, ways(), cases)
    rows = [row for row in curve_rows("take 1", [errors], values, cases, METHODS) if not row["refined"]]
    for kind in values:
        for method in METHODS:
            low, zero, high = (row["abs_rel"] for row in rows if (row["kind"], row["method"]) == (kind, method))
            assert zero < 1e-6
            assert min(low, high) > 1e-3
            # Yaw opens the rays or closes them, and is not alike.
            assert (low == pytest.approx(high, rel=1e-4)) == (kind != "yaw")


def test_axes_are_the_baseline_and_the_level_across_it() -> None:
    ref, src = placement((0.0, -20.0, 0.0), (1.0, 2.0, 30.0)), placement((0.0, -20.0, 0.0), (1.0, 5.0, 34.0))
    both = posed(ref, src).logged_poses.values()
    shift = {kind: apply_error(*both, InjectedError(kind, 2.0)).centre - src.centre for kind in (ALONG, ACROSS, UP)}
    assert np.allclose(shift[ALONG], (0.0, 1.2, 1.6))
    assert np.allclose(shift[ACROSS], (2.0, 0.0, 0.0))
    assert np.allclose(shift[UP], (0.0, 0.0, 2.0))
    yawed = apply_error(*both, InjectedError("yaw", 90.0)).rotation
    assert np.allclose(yawed, placement((90.0, -20.0, 0.0), (0.0, 0.0, 0.0)).rotation)
    pitched = apply_error(*both, InjectedError("pitch", -70.0)).rotation
    assert np.allclose(pitched, placement((0.0, -90.0, 0.0), (0.0, 0.0, 0.0)).rotation)


@pytest.mark.parametrize(
    ("case", "inside"),
    [
        (InjectedError(ALONG, 0.0), False),
        # Src then stands 5 m ahead of ref and 4 m aside: 39 deg off the axis, and the image ends at 31.
        (InjectedError(ACROSS, 5.0), False),
        # 27 deg.
        (InjectedError(ACROSS, 8.0), True),
        (InjectedError(ACROSS, -8.0), True),
        (InjectedError(UP, 8.0), False),
        # Src turned towards ref by a right angle has it in its own image, and ref does not see src.
        (InjectedError("yaw", -90.0), True),
        (InjectedError("yaw", -30.0), False),
        (InjectedError("roll", 60.0), False),
    ],
)  # fmt: skip
def test_epipoles_in_either_image_are_marked(case: InjectedError, inside: bool) -> None:
    assert epipole_inside(with_error(sideways(), PAIR, case), PAIR) is inside


def test_marks_and_means_of_a_take() -> None:
    cases = injected_errors({UP: (-1.0, 0.0, 1.0)})
    assert [case.value for case in cases] == [0.0, -1.0, 1.0]
    relative = np.zeros((3, 2, 2, 4), np.float32)
    relative[1, 0, 0] = (0.1, 0.2, 0.6, np.nan)
    pairs = [PairErrors(relative, np.array(inside)) for inside in ([False, False, True], [False, False, False])]
    rows = list(curve_rows("take 3", pairs, {UP: (-1.0, 0.0, 1.0)}, cases, METHODS))
    assert len(rows) == 12
    first = rows[0]
    assert (first["injected"], first["method"], first["refined"], first["n"]) == (-1.0, "epitransfer", False, 6)
    assert first["abs_rel"] == pytest.approx(0.3)
    assert [row["marked"] for row in rows] == [False] * 8 + [True] * 4


def test_what_is_withstood_lies_between_the_errors_tried() -> None:
    rows: list[dict[str, Any]] = []
    for take, weight in (("take 1", 3), ("take 2", 1)):
        for value, plain in ((-2.0, 0.05), (-1.0, 0.03), (0.0, 0.01), (1.0, 0.01), (2.0, 0.04)):
            for refined in (False, True):
                # The second take is worse all along: the mean is that of the first plus 0.01.
                abs_rel = (0.01 if refined else plain) + (0.04 if take == "take 2" else 0.0)
                rows.append({"take": take, "kind": "yaw", "injected": value, "method": "dlt", "refined": refined,
                             "abs_rel": abs_rel, "n": 100 * weight})  # fmt: skip
    found = error_tolerance(rows, "dlt", SCORED_REFERENCE)
    assert (found["abs_rel"], found["threshold"]) == pytest.approx((0.02, 0.04))
    assert found["by_kind"]["yaw"] == {"unit": "deg", "largest": 2.0, "injected": pytest.approx(1.0), "refined": None}
    assert error_tolerance(rows, "dlt", OWN_DEPTHS)["by_kind"]["yaw"]["injected"] == pytest.approx(1.5)


@pytest.mark.slow
@pytest.mark.parametrize("way", ["forward", "sideways"])
def test_refinement_undoes_turns_and_not_the_length(way: str) -> None:
    truth = straight(2, way, seed=3)
    rng = np.random.default_rng(4)
    pair = FramePair(PAIR.pair_id, "f01", "f00")
    found = matches_of(truth, pair, rng, seen_points(truth["f01"], rng, 400))
    log = logged(truth, Errors.none(2), OWN, NONE)
    camera = Camera("brown", 1600, 1200, 1120.0, 1122.0, 803.0, 596.0, (-0.06, 0.01, 0.0005, -0.0003, 0.0))
    both = logged_pair(log["f01"], log["f00"], camera, pair)
    noise = np.tile([0.04, 0.0, 0.04], (len(found), 1))
    rays = MatchRays.from_pixels(found.ref_px, found.src_px, camera, camera, noise)
    reference, _ = estimate_pair_depths("epitransfer", rays, keep_logged_pose(both, found), camera, ways())
    values = dict.fromkeys((ALONG, "yaw", "pitch", "roll"), (-1.0, 0.0, 1.0))
    cases = injected_errors(values)
    errors = pair_errors(both, pair, found, rays, reference, ways(), cases)
    curve = {
        (row["kind"], row["injected"], row["refined"]): row["abs_rel"]
        for row in curve_rows("take 1", [errors], values, cases, METHODS)
        if row["method"] == "epitransfer"
    }
    left = curve["yaw", 0.0, True]
    assert curve["yaw", 0.0, False] == 0.0
    assert 0.0 < left < 0.02
    for value in (-1.0, 1.0):
        for kind in ("yaw", "pitch", "roll"):
            assert curve[kind, value, True] < max(2.0 * left, 0.15 * curve[kind, value, False])
            assert curve[kind, value, False] > 0.03
        # A metre of some five: the matches say nothing of it.
        assert 0.15 < curve[ALONG, value, False] < 0.25
        assert 0.9 < curve[ALONG, value, True] / curve[ALONG, value, False] < 1.1


# --- takes ---


def flown(way: list[tuple[float, float, float]]) -> dict[str, CameraPose]:
    return {f"f{i:02d}": placement((0.0, -30.0, 0.0), at) for i, at in enumerate(way)}


def lines_of(frames: dict[str, CameraPose], pairs: list[FramePair] | None = None) -> list[list[FramePair]]:
    """The straight parts of a flight with a photo every other second, by default with a pair per step."""
    names = sorted(frames)
    pairs = pairs or [named(names[i], names[i - 1]) for i in range(1, len(names))]
    times = {name: int(name[1:]) * 2_000_000_000 for name in frames}
    return split_flight_lines(Flight(times, {}, {}, frames, pairs={pair.pair_id: pair for pair in pairs}))


def test_takes_end_at_turns() -> None:
    # North along x = 0, one step east, back south: six frames each way, wandering a little.
    rng = np.random.default_rng(5)
    way = [(0.0, 5.0 * i, 30.0) for i in range(6)] + [(5.0, 25.0 - 5.0 * i, 30.0) for i in range(6)]
    frames = flown([tuple(np.array(at) + rng.normal(0.0, 0.5, 3)) for at in way])
    takes = lines_of(frames)
    assert [(take[0].src, take[-1].ref) for take in takes] == [("f00", "f05"), ("f06", "f11")]
    assert [len(take) for take in takes] == [5, 5]
    assert lines_of({name: frames[name] for name in sorted(frames, key=lambda name: int(name[1:]) * 7 % 12)}) == takes


def test_hovering_and_climbing_are_no_turns() -> None:
    rng = np.random.default_rng(6)
    way = [(0.0, 5.0 * i, 30.0) for i in range(5)]
    way += [tuple(np.array((0.0, 20.0, 30.0)) + rng.normal(0.0, 0.1, 3)) for _ in range(3)]
    way += [(0.0, 20.0 + 5.0 * i, 30.0 + 2.0 * i) for i in range(1, 6)]
    assert len(lines_of(flown(way))) == 1


def test_a_flight_without_a_stretch_is_one_take() -> None:
    # To and fro: every step is a turn, and each pair spans one.
    spanning = [named("f02", "f00"), named("f05", "f01")]
    assert lines_of(flown([(0.0, 5.0 * (i % 2), 30.0) for i in range(6)]), spanning) == [spanning]


@pytest.mark.parametrize(
    ("count", "most", "rows"), [(5, 10, [0, 1, 2, 3, 4]), (9, 3, [0, 4, 8]), (7, 1, [0]), (0, 3, [])]
)
def test_spread(count: int, most: int, rows: list[int]) -> None:
    assert evenly_spaced_rows(count, most).tolist() == rows


# --- the stage ---

FEW = (
    "--set", "sensitivity.translation_m=[-0.5,0,0.5]", "--set", "sensitivity.yaw_deg=[-1,0,1]",
    "--set", "sensitivity.pitch_deg=[-1,0,1]", "--set", "sensitivity.roll_deg=[-1,0,1]",
    "--set", "sensitivity.max_pairs_per_take=1",
)  # fmt: skip


def told(run: Path) -> dict[str, Any]:
    found: dict[str, Any] = json.loads((run / "sensitivity" / "sensitivity.json").read_text())
    return found


@pytest.mark.costly
def test_the_stage_beside_scores(small_run: Path, tmp_path: Path) -> None:
    run = copied(small_run, tmp_path / "run")
    done = epitransfer("sensitivity", run, "--jobs", 2, *FEW)
    assert done.returncode == 0, done.stderr
    assert done.stdout.startswith("AbsRel of epitransfer rises from 0.")
    found = told(run)
    assert found["reference"] == SCORED_REFERENCE
    # Six kinds, three errors, four methods, with and without refinement.
    assert [row["kind"] for row in found["curves"][::24]] == [*UNITS, *UNITS]
    # Without an error the score is the run's own. Of the second take's only pair all pixels are taken; the run's sigmas
    # are those of its refinement, and weight the view a little otherwise.
    pixels = pq.read_table(run / "scores" / "registered_pixels.parquet").to_pandas()
    for method in METHODS:
        (row,) = (
            row
            for row in found["curves"]
            if (row["take"], row["kind"], row["injected"], row["method"], row["refined"])
            == ("take 2", "yaw", 0.0, method, False)
        )
        kept = pixels[(pixels["method"] == method) & pixels["kept"] & (pixels["frame_id"] == "DJI_0006")]
        kept = kept[kept["pair_id"].str.endswith("DJI_0005")]
        expected = ((kept["depth_m"] - kept["reference_m"]).abs() / kept["reference_m"]).mean()
        assert row["n"] == pytest.approx(len(kept), rel=0.02)
        assert row["abs_rel"] == pytest.approx(expected, rel=0.02)


@pytest.mark.slow
def test_without_scores_the_run_is_its_own_reference(small_run: Path, tmp_path: Path) -> None:
    run = copied(small_run, tmp_path / "run")
    shutil.rmtree(run / "scores")
    change_manifest(run, lambda manifest: manifest["stages"].pop("score"))
    for name, *more in (("refine", "--set", "refine.mode=none"), ("depth",)):
        done = epitransfer(name, run, "--jobs", 2, *more)
        assert done.returncode == 0, done.stderr
    done = epitransfer("sensitivity", run, "--jobs", 1, "--json", *FEW)
    assert done.returncode == 0, done.stderr
    answer = json.loads(done.stdout)
    assert answer["facts"]["reference"] == OWN_DEPTHS
    rows = [row for row in told(run)["curves"] if row["method"] == "epitransfer" and not row["refined"]]
    # Poses and sigmas are as logged in this mode, so that no error is the run itself.
    assert all(row["abs_rel"] < 1e-9 for row in rows if row["injected"] == 0.0)
    assert all(row["abs_rel"] > 1e-3 for row in rows if row["injected"] and row["kind"] in {ALONG, "pitch", "roll"})


def test_scores_at_other_pixels_are_no_reference(tmp_path: Path) -> None:
    depths = tmp_path / "depths"
    assert ReferenceTable.of(tmp_path, depths, "dlt").kind == OWN_DEPTHS
    (tmp_path / "pixels.parquet").touch()
    assert ReferenceTable.of(tmp_path, depths, "dlt").kind == SCORED_REFERENCE
    assert ReferenceTable.of(tmp_path, depths, "dlt", dense=True).kind == OWN_DEPTHS


def test_references_are_found_by_their_pixels(tmp_path: Path) -> None:
    reference = ReferenceTable(SCORED_REFERENCE, tmp_path, "pixels", "reference_m", pc.scalar(True))
    rows = pa.table({"u": [5.0, 1.0, 1.0, 7.25], "v": [2.0, 9.0, 3.0, 0.0], "reference_m": [1.0, 2.0, 3.0, 4.0]})
    wanted = np.array([[1.0, 3.0], [7.25, 0.0], [1.0, 4.0], [5.0, 2.0], [9.0, 9.0], [0.0, 0.0], [1.0, 9.0]])
    found = reference.at(rows, wanted)
    assert np.array_equal(found, [3.0, 4.0, np.nan, 1.0, np.nan, np.nan, 2.0], equal_nan=True)
    assert np.isnan(reference.at(rows.slice(0, 0), wanted)).all()


def test_a_run_does_it_only_where_asked(small_run: Path) -> None:
    assert "sensitivity" in OPTIONAL_STAGES
    assert not (small_run / "sensitivity").exists()


@pytest.mark.parametrize("values", [(-1.0, 0.0, 2.0), (-1.0, 1.0, 2.0, -2.0), (0.0, 1.0, 2.0)])
def test_errors_are_symmetric_about_none(values: tuple[float, ...]) -> None:
    with pytest.raises(ValidationError, match="symmetric about 0"):
        SensitivityConfig(yaw_deg=values)
