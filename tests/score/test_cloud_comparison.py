"""Fused points beside a reference: accuracy and completeness of known clouds, M3C2-EP beside py4dgeo."""

from __future__ import annotations

import math
from pathlib import Path
from typing import Any

import laspy
import numpy as np
import pytest
from hypothesis import given, settings
from hypothesis import strategies as st
from pyproj import CRS
from scipy.spatial import cKDTree
from scipy.spatial.distance import cdist

from epitransfer.pipeline.core.errors import InputError
from epitransfer.pipeline.core.geodesy.crs import FrameTransform, local_output_transform, output_transform
from epitransfer.pipeline.core.geodesy.enu import EnuFrame
from epitransfer.pipeline.core.geodesy.vertical_datums import ELLIPSOIDAL
from epitransfer.pipeline.core.geometry.arrays import Bools, Floats
from epitransfer.pipeline.core.points.geoparquet import PointDataset, tile_table, write_dataset
from epitransfer.pipeline.inputs.readers.lidar.tiles import read_covariances
from epitransfer.pipeline.products.exports.las import write_las
from epitransfer.pipeline.score.cloud_comparison import (
    CORE_SPACING_M,
    CYLINDER_HALF_LENGTH_M,
    TOLERANCES_M,
    VOXEL_M,
    CloudSums,
    FusedPointIndex,
    PointCloud,
    RandomSample,
    core_points,
    cylinder_statistics,
    hash_rows,
    m3c2_distances,
    m3c2_metrics,
    voxel_indices,
)
from epitransfer.pipeline.score.lidar_store import LidarSurvey
from tests.support.files.point_files import synthetic_columns, write_points
from tests.support.shortcuts import compare_with_reference

SPACING_M = 0.4
FRAME = EnuFrame(37.5, -78.3, 120.0)
ON_EARTH, LOCAL_FRAME = LidarSurvey((), FRAME, -33.0, ELLIPSOIDAL), LidarSurvey(())


def grid(step_m: float, side_m: float = 12.0, up_m: float = 0.0) -> Floats:
    """A level square of points about the origin."""
    east, north = np.meshgrid(*[np.arange(-side_m / 2, side_m / 2, step_m)] * 2)
    return np.column_stack([east.ravel(), north.ravel(), np.full(east.size, up_m)])


def moved(p: Floats, east_m: float, north_m: float, up_m: float) -> Floats:
    return p + np.array([east_m, north_m, up_m])


def scattered(count: int, side_m: float, seed: int = 1) -> Floats:
    rng = np.random.default_rng(seed)
    return np.column_stack([rng.uniform(-side_m / 2, side_m / 2, (count, 2)), np.zeros(count)])


def judged(points: Floats, returns: Floats, own: Bools | None = None, *, from_above: bool = True) -> CloudSums:
    mine = np.ones(len(points), np.bool_) if own is None else own
    return compare_with_reference(points, mine, returns, returns, SPACING_M, from_above=from_above)


class TestAccuracy:
    def test_a_shift_is_met_from_its_own_tolerance_on(self) -> None:
        found = judged(moved(scattered(500, 8.0), 0.0, 0.0, 0.15), grid(SPACING_M)).metrics()
        assert found["accuracy"] == [0.0, 0.0, 0.0, 1.0, 1.0, 1.0, 1.0]
        assert (found["n_points"], found["n_unobserved"]) == (500, 0)

    @pytest.mark.parametrize("slope", [0.0, 0.6])
    def test_points_between_returns_lie_on_their_surface(self, slope: float) -> None:
        tilt = np.array([[1.0, 0.0, slope], [0.0, 1.0, 0.0], [0.0, 0.0, 1.0]])
        points, returns = scattered(500, 8.0) @ tilt, grid(SPACING_M) @ tilt
        # To the nearest return it is further than the tolerance for nearly all of them.
        assert np.mean(cdist(points, returns).min(axis=1) > TOLERANCES_M[0]) > 0.9
        assert judged(points, returns).metrics()["accuracy"][0] == 1.0

    def test_a_half_that_is_off(self) -> None:
        points = scattered(4000, 8.0)
        points[points[:, 0] > 0.0, 2] = 0.7
        found = judged(points, grid(SPACING_M)).metrics()["accuracy"]
        assert found[4] == pytest.approx(0.5, abs=0.03)
        assert found[5] == 1.0

    def test_crowded_places_count_no_more(self) -> None:
        # One point per cube; a quarter of the cubes are off, and have fifty.
        points = moved(grid(VOXEL_M, 8.0), VOXEL_M / 2, VOXEL_M / 2, 0.01)
        off = moved(points[points[:, 0] > 2.0], 0.0, 0.0, 0.75)
        crowd = np.repeat(off, 50, axis=0) + np.random.default_rng(2).uniform(-0.04, 0.04, (50 * len(off), 3))
        found = judged(np.concatenate([points[points[:, 0] < 2.0], crowd]), grid(SPACING_M)).metrics()
        assert found["n_points"] > 10_000
        assert found["accuracy"][4] == pytest.approx(0.75, abs=0.01)

    def test_the_air_above_and_the_ground_below_are_known(self) -> None:
        for up in (5.0, -5.0):
            found = judged(moved(scattered(50, 8.0), 0.0, 0.0, up), grid(SPACING_M)).metrics()
            assert found["accuracy"] == [0.0] * len(TOLERANCES_M)
            assert (found["n_points"], found["n_unobserved"]) == (50, 0)

    def test_the_plan_decides_what_is_covered_and_a_wall_stands_at_its_step(self) -> None:
        ground, roof = grid(SPACING_M), moved(grid(SPACING_M), 12.0, 0.0, 6.0)
        north, up = np.random.default_rng(4).uniform([-4.0, 0.8], [4.0, 5.2], (300, 2)).T
        wall = np.column_stack([np.full(300, 5.8), north, up])
        away = moved(scattered(70, 8.0), 40.0, 0.0, 0.0)
        found = judged(np.concatenate([wall, away]), np.concatenate([ground, roof])).metrics()
        assert (found["n_points"], found["n_unobserved"]) == (300, 70)
        assert found["accuracy"][0] == 1.0
        aside = judged(moved(wall, -3.0, 0.0, 0.0), np.concatenate([ground, roof])).metrics()
        assert (aside["n_points"], aside["accuracy"][4]) == (300, 0.0)

    def test_among_dense_surfaces_the_nearest_return_stands_in(self) -> None:
        # A thread of returns is no surface; a point beside it is as far from it as it is.
        thread = np.column_stack([np.arange(-5.0, 5.0, 0.1), np.zeros(100), np.zeros(100)])
        points = moved(thread[20:80], 0.05, 0.03, 0.0)
        found = compare_with_reference(points, np.ones(60, np.bool_), thread, thread, 0.1, from_above=False).metrics()
        assert found["accuracy"][:3] == [0.0, 0.0, 1.0]
        # What is as far as a room is wide from all surfaces may be free space or not.
        lost = judged(moved(scattered(20, 4.0), 0.0, 0.0, 2.5), grid(SPACING_M), from_above=False).metrics()
        assert (lost["n_points"], lost["n_unobserved"]) == (0, 20)


class TestCompleteness:
    def test_share_of_returns_with_a_point(self) -> None:
        returns = grid(SPACING_M)
        points = moved(returns[returns[:, 0] < -2.8], 0.0, 0.0, 0.03)
        found = judged(points, returns).metrics()
        assert found["completeness"][:2] == [0.0, pytest.approx(8 / 30)]
        assert found["n_reference"] == 900
        assert found["f1"][1] == pytest.approx(2 * (8 / 30) / (8 / 30 + 1.0))
        assert found["f1"][0] == 0.0

    def test_the_points_of_other_shards_cover_too(self) -> None:
        returns = grid(SPACING_M)
        found = judged(returns, returns, np.zeros(900, np.bool_)).metrics()
        assert found["completeness"] == [1.0] * len(TOLERANCES_M)
        assert (found["n_points"], found["accuracy"][0], found["f1"][0]) == (0, None, None)

    def test_a_return_counts_once_however_many_frames_see_it(self) -> None:
        returns, points = grid(SPACING_M), grid(SPACING_M)[:300]
        own = np.ones(300, np.bool_)
        once = compare_with_reference(points, own, returns, returns, SPACING_M, from_above=True)
        often = np.concatenate([returns, np.repeat(returns[:300], 9, axis=0)])
        several = compare_with_reference(points, own, returns, often, SPACING_M, from_above=True)
        assert several.metrics() == once.metrics()

    def test_nearest_points_as_counted_by_hand(self) -> None:
        rng = np.random.default_rng(6)
        points, seen = rng.uniform(-3, 3, (200, 3)), rng.uniform(-3, 3, (400, 3))
        found = compare_with_reference(
            points, np.ones(200, np.bool_), seen, seen, SPACING_M, from_above=False
        ).metrics()
        distance = cdist(seen, points).min(axis=1)
        # Nearly every return has a cube of its own.
        for tolerance, share in zip(TOLERANCES_M, found["completeness"], strict=True):
            assert share == pytest.approx(np.mean(distance <= tolerance), abs=0.02)

    def test_nothing(self) -> None:
        nothing = np.zeros((0, 3))
        found = compare_with_reference(
            nothing, np.zeros(0, np.bool_), nothing, nothing, math.nan, from_above=True
        ).metrics()
        assert (found["n_points"], found["n_reference"], found["n_unobserved"]) == (0, 0, 0)
        assert found["f1"] == found["accuracy"] == found["completeness"] == [None] * len(TOLERANCES_M)
        blind = judged(nothing, grid(SPACING_M)).metrics()
        assert blind["completeness"] == [0.0] * len(TOLERANCES_M)
        assert CloudSums.total([]) is None


class TestShards:
    @pytest.mark.costly
    @settings(max_examples=20)
    @given(seed=st.integers(0, 2**32 - 1), shards=st.integers(1, 5))
    def test_parts_add_up_to_the_whole(self, seed: int, shards: int) -> None:
        rng = np.random.default_rng(seed)
        returns = rng.uniform(-4.0, 4.0, (900, 3)) * [1.0, 1.0, 0.02]
        points = rng.uniform(-5.0, 5.0, (250, 3)) * [1.0, 1.0, 0.3]
        shard, frames = rng.integers(0, shards, 250), rng.integers(0, 2, (shards, 900)) == 1
        whole = compare_with_reference(
            points, np.ones(250, np.bool_), returns, returns[frames.any(axis=0)], SPACING_M, from_above=True
        )
        parts = [
            compare_with_reference(points, shard == i, returns, returns[sees], SPACING_M, from_above=True)
            for i, sees in enumerate(frames)
        ]
        total = CloudSums.total(rng.permutation(np.array(parts, object)).tolist())
        assert total is not None
        assert (total.n_points, total.n_unobserved) == (whole.n_points, whole.n_unobserved)
        assert total.weight == pytest.approx(whole.weight, rel=1e-12)
        np.testing.assert_allclose(total.within, whole.within, rtol=1e-12)
        np.testing.assert_array_equal(total.seen.key, whole.seen.key)
        np.testing.assert_array_equal(total.seen.values, whole.seen.values)

    @settings(max_examples=30)
    @given(seed=st.integers(0, 2**32 - 1), most=st.integers(1, 400))
    def test_a_bounded_sample_is_the_same_of_any_parts(self, seed: int, most: int) -> None:
        rng = np.random.default_rng(seed)
        items = rng.integers(-20, 20, (300, 3))
        key, tie, values = hash_rows(items[:, :2]), hash_rows(items), items[:, 2:].astype(np.float32)
        whole = RandomSample.draw(key, tie, values, most)
        draws = [rng.integers(0, 300, 200) for _ in range(4)]
        draws.append(np.setdiff1d(np.arange(300), np.concatenate(draws)))
        total = RandomSample.merge((RandomSample.draw(key[i], tie[i], values[i], most) for i in draws), 1, most)
        assert len(whole.key) == min(most, len(np.unique(items[:, :2], axis=0)))
        np.testing.assert_array_equal(total.key, whole.key)
        np.testing.assert_array_equal(total.values, whole.values)

    def test_a_bounded_sample_is_drawn_evenly(self) -> None:
        # Of 250,000 cells of a plane, a tenth of which are marked, in one block.
        cell = np.stack(np.meshgrid(np.arange(500), np.arange(500), [7]), axis=-1).reshape(-1, 3)
        key = hash_rows(cell)
        assert len(np.unique(key)) == len(key)
        drawn = RandomSample.draw(key, key, (cell[:, :1] < 50).astype(np.float32), 10_000)
        assert 0.1 - 4 * 0.003 < drawn.values.mean() < 0.1 + 4 * 0.003

    def test_cells_below_zero(self) -> None:
        np.testing.assert_array_equal(voxel_indices(np.array([[-0.1, 0.1, -0.4]]), 0.2), [[-1, 0, -2]])


class TestRows:
    """Two files of points about a kilometre apart."""

    @staticmethod
    def write(folder: Path, transform: FrameTransform, p: Floats, covariance: Floats) -> None:
        jacobian = transform.jacobian(np.zeros(3))
        in_crs, xyz = jacobian @ covariance @ jacobian.T, transform.crs_from_enu(p)
        n, zero = len(p), np.zeros(len(p), np.float32)
        sigma = np.sqrt(np.diagonal(in_crs)).astype(np.float32)
        columns = {
            **{axis: xyz[:, i] for i, axis in enumerate("xyz")},
            **{f"sigma_{axis}_m": np.full(n, sigma[i]) for i, axis in enumerate("xyz")},
            **{f"cov_{'xyz'[i]}{'xyz'[j]}": np.full(n, in_crs[i, j], np.float32) for i, j in ((0, 1), (0, 2), (1, 2))},
            **{name: np.ones(n, np.int64) for name in ("n_pairs", "n_frames")},
            "frame_id": np.array([f"f{i % 3}" for i in range(n)], object),
            **dict.fromkeys(("u", "v", "depth_m", "parallax_deg", "sigma_local_m"), zero),
            **{name: np.zeros(n, np.uint8) for name in ("red", "green", "blue", "quality")},
            "time": np.array([None] * n, object),
        }
        folder.mkdir()
        far = p[:, 0] > 500.0
        tables = [
            tile_table({key: value[rows] for key, value in columns.items()}, name)
            for name, rows in (("t_far", far), ("t_near", ~far))
        ]
        write_dataset(folder, tables, transform.crs)

    P = np.concatenate([grid(2.0, up_m=3.0), moved(grid(2.0, up_m=3.0), 1000.0, 0.0, 0.0)])
    COVARIANCE = np.array([[0.09, 0.02, 0.01], [0.02, 0.04, -0.01], [0.01, -0.01, 0.16]])

    @pytest.mark.parametrize("world", ["earth", "local"])
    def test_positions_and_covariances_come_back(self, tmp_path: Path, world: str) -> None:
        earth = world == "earth"
        transform = (
            output_transform("EPSG:32617+5703", FRAME, ELLIPSOIDAL, -33.0) if earth else local_output_transform("local")
        )
        self.write(tmp_path / "points", transform, self.P, self.COVARIANCE)
        points = tmp_path / "points"
        dataset = FusedPointIndex.from_folder(points, ON_EARTH if earth else LOCAL_FRAME)
        # The far file is not read: it is damaged behind its footer's back.
        data = bytearray((points / "t_far.parquet").read_bytes())
        data[4 : len(data) // 3] = bytes(len(data) // 3 - 4)
        (points / "t_far.parquet").write_bytes(data)
        near = dataset.near_cameras(np.array([[0.0, 0.0, 40.0], [4.0, 0.0, 40.0]]), 5.0)
        want = self.P[cdist(self.P[:, :2], [[0.0, 0.0], [4.0, 0.0]]).min(axis=1) <= 5.0]
        assert len(want) > 10
        order, asked = np.lexsort(near.p_in_enu_m.round(2).T), np.lexsort(want.round(2).T)
        np.testing.assert_allclose(near.p_in_enu_m[order], want[asked], atol=1e-3)
        np.testing.assert_allclose(near.covariance, np.broadcast_to(self.COVARIANCE, near.covariance.shape), atol=2e-5)
        with pytest.raises(InputError):
            dataset.near_cameras(np.array([[1000.0, 0.0, 40.0]]), 5.0)

    def test_grid_north_is_not_north(self, tmp_path: Path) -> None:
        # 1.64 degrees of convergence here: an error along north shows in x.
        transform = output_transform("EPSG:32617+5703", FRAME, ELLIPSOIDAL, -33.0)
        along_north = np.diag([1e-4, 1.0, 1e-4])
        self.write(tmp_path / "points", transform, self.P, along_north)
        near = FusedPointIndex.from_folder(tmp_path / "points", ON_EARTH).near_cameras(np.zeros((1, 3)), 5.0)
        np.testing.assert_allclose(near.covariance[0], along_north, atol=1e-5)
        in_crs = transform.jacobian(np.zeros(3)) @ along_north @ transform.jacobian(np.zeros(3)).T
        assert abs(in_crs[0, 1]) > 0.02

    def test_nothing_near(self, tmp_path: Path) -> None:
        self.write(tmp_path / "points", local_output_transform("local"), self.P, self.COVARIANCE)
        near = FusedPointIndex.from_folder(tmp_path / "points", LOCAL_FRAME).near_cameras(
            np.array([[500.0, 300.0, 0.0]]), 20.0
        )
        assert near.p_in_enu_m.shape == (0, 3)
        assert near.covariance.shape == (0, 3, 3)

    def test_no_points(self, tmp_path: Path) -> None:
        with pytest.raises(InputError, match="no points"):
            FusedPointIndex.from_folder(tmp_path, LOCAL_FRAME)


RETURN_SPACING_M = 0.3
RADIUS_M = 0.6


def rough(count: int, side_m: float, sigma_m: float, seed: int, slope: float = 0.0) -> Floats:
    """Points scattered over a plane, and off it by a sigma along up."""
    rng = np.random.default_rng(seed)
    p = np.column_stack([rng.uniform(-side_m / 2, side_m / 2, (count, 2)), rng.normal(0.0, sigma_m, count)])
    p[:, 2] += slope * p[:, 0]
    return p


def raised(p: Floats, up_m: float) -> Floats:
    return p + np.array([0.0, 0.0, up_m])


def cloud(p: Floats, sigma_m: float, *, shared: bool = False) -> PointCloud:
    return PointCloud(p, np.broadcast_to(sigma_m**2 * np.eye(3), (len(p), 3, 3)), shared)


def sums(points: PointCloud, reference: PointCloud, **more: Any) -> RandomSample:
    return m3c2_distances(points, np.ones(len(points.p_in_enu_m), np.bool_), reference, RETURN_SPACING_M, **more)


def metrics(found: RandomSample) -> dict[str, Any]:
    out = m3c2_metrics([found])
    assert out is not None
    return out


class TestDistances:
    def test_a_plane_above_a_plane(self) -> None:
        reference = cloud(rough(4000, 20.0, 0.0, 1), 0.03)
        found = metrics(sums(cloud(raised(rough(3000, 16.0, 0.0, 2), 0.25), 0.1), reference))
        assert 240 <= found["n"] <= 16**2 + 2 * 34
        assert found["median_m"] == pytest.approx(0.25, abs=1e-6)
        assert found["rms_m"] == pytest.approx(0.25, abs=1e-6)

    def test_along_the_normal_of_the_reference(self) -> None:
        reference = cloud(rough(6000, 20.0, 0.0, 1, slope=0.75), 0.03)
        found = metrics(sums(cloud(raised(rough(3000, 14.0, 0.0, 2, slope=0.75), -0.5), 0.1), reference))
        assert found["median_m"] == pytest.approx(-0.4, abs=1e-6)

    def test_a_step_is_found_and_the_rest_is_unchanged(self) -> None:
        # Half a metre up: a plane between two layers of cubes has core points in both.
        points = raised(rough(6000, 20.0, 0.02, 3), 0.5)
        points[points[:, 0] > 0.0, 2] += 0.2
        found = metrics(sums(cloud(points, 0.02), cloud(raised(rough(6000, 24.0, 0.02, 4), 0.5), 0.02)))
        assert 1.0 - found["within_lod_share"] == pytest.approx(0.5 + 0.5 * 0.05, abs=0.06)
        assert found["mean_m"] == pytest.approx(0.1, abs=0.02)

    def test_a_wall_without_returns_does_not_lift_the_ground(self) -> None:
        rng = np.random.default_rng(18)
        ground = rough(6000, 20.0, 0.0, 1)
        returns = ground[ground[:, 0] < 0.0]
        wall = np.column_stack([np.zeros(2000), rng.uniform([-9.0, 0.3], [9.0, 3.0], (2000, 2))])
        flat = rough(1000, 18.0, 0.0, 2)
        found = metrics(sums(cloud(np.concatenate([wall, flat[flat[:, 0] < 0.0]]), 0.1), cloud(returns, 0.03)))
        assert 100 < found["n"] < 200
        assert found["median_m"] == pytest.approx(0.0, abs=1e-6)
        # A few places look as if there were ground behind the wall, too; 26 % do to who does not look at all sides.
        assert 1.0 - found["within_lod_share"] < 0.1

    @pytest.mark.slow
    def test_as_py4dgeo_measures_them(self, tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
        # It writes a log where it is imported.
        monkeypatch.chdir(tmp_path)
        py4dgeo = pytest.importorskip("py4dgeo")
        rng = np.random.default_rng(5)
        reference, points = rng.uniform(-4.0, 4.0, (2, 2500, 3)) * [1.0, 1.0, 0.6]
        normal = rng.normal(size=(400, 3))
        normal /= np.linalg.norm(normal, axis=1)[:, None]
        # None of the points, which would lie where py4dgeo's slabs meet, on neither side or on both.
        core = rng.uniform(-4.0, 4.0, (400, 3)) * [1.0, 1.0, 0.6]
        m3c2 = py4dgeo.M3C2(
            epochs=(py4dgeo.Epoch(reference), py4dgeo.Epoch(points)),
            corepoints=core,
            corepoint_normals=normal,
            cyl_radius=RADIUS_M,
            max_distance=CYLINDER_HALF_LENGTH_M,
        )
        distance, other = m3c2.run()
        theirs, ours = (
            cylinder_statistics(cloud(p, 0.1), cKDTree(p), core, normal, RADIUS_M) for p in (reference, points)
        )
        both = (ours.count > 0) & (theirs.count > 0)
        assert both.mean() > 0.9
        np.testing.assert_array_equal(ours.count, other["num_samples2"])
        np.testing.assert_array_equal(theirs.count, other["num_samples1"])
        np.testing.assert_allclose((ours.mean_m - theirs.mean_m)[both], distance[both], atol=1e-9)

    @pytest.mark.large
    def test_as_py4dgeo_propagates_errors_in_common(self, tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
        """Its scanner, at the origin, errs by angles alone; a cylinder's mean is as uncertain as its points."""
        monkeypatch.chdir(tmp_path)
        m3c2ep = pytest.importorskip("py4dgeo.m3c2ep")
        p = np.random.default_rng(17).uniform([-0.3, -0.3, -80.0], [0.3, 0.3, -79.5], (12, 3)) + np.array(
            [30.0, 20.0, 0.0]
        )
        angle = np.array([[0.0, 0.0, 2e-3, 1e-3]])
        still, ones = np.eye(3, 4), np.ones(12, np.int64)
        theirs = m3c2ep.get_local_mean_and_Cxx_nocorr(
            np.zeros((12, 12)), still, np.zeros((1, 3)), np.zeros(3), angle, p, ones, 0, tf=False
        )[1]
        across, ground = np.column_stack([-p[:, 1], p[:, 0], 0.0 * p[:, 0]]), np.hypot(p[:, 0], p[:, 1])
        down = np.column_stack([p[:, :2] * (p[:, 2] / ground)[:, None], -ground])
        covariance = 4e-6 * across[:, :, None] * across[:, None, :] + 1e-6 * down[:, :, None] * down[:, None, :]
        for axis in np.eye(3)[[0, 2]]:
            found = cylinder_statistics(
                PointCloud(p, covariance, correlated=True), cKDTree(p), p.mean(axis=0)[None], axis[None], RADIUS_M
            )
            assert found.count[0] == 12
            assert found.variance[0] == pytest.approx(axis @ theirs @ axis, rel=1e-9)


class TestLevelOfDetection:
    @pytest.mark.slow
    @pytest.mark.parametrize("slope", [0.0, 0.5])
    def test_independent_errors(self, slope: float) -> None:
        """5 % of unchanged distances are significant; the covariances have a direction of their own."""
        rng = np.random.default_rng(7)
        spread = np.array([[0.02, 0.01, 0.0], [0.01, 0.05, 0.02], [0.0, 0.02, 0.03]])
        reference, points = rough(60_000, 60.0, 0.0, 8, slope), rough(12_000, 58.0, 0.0, 9, slope)
        reference += rng.normal(0.0, 0.04, reference.shape)
        points += rng.multivariate_normal(np.zeros(3), spread, len(points))
        mine = PointCloud(points, np.broadcast_to(spread, (len(points), 3, 3)), correlated=False)
        found = metrics(m3c2_distances(mine, np.ones(len(points), np.bool_), cloud(reference, 0.04), 0.245))
        assert found["n"] > 2000
        # Neighbouring cylinders overlap: some 1,500 independent ones, four sigmas of their share.
        assert 0.027 < 1.0 - found["within_lod_share"] < 0.073

    @pytest.mark.real
    @pytest.mark.parametrize(("shared", "low", "high"), [(True, 0.02, 0.08), (False, 0.2, 0.4)])
    def test_errors_in_common_do_not_average_away(self, shared: bool, low: float, high: float) -> None:
        """Patches of 5 m with an error each, as of a frame's pose: taken for independent they look like change."""
        rng = np.random.default_rng(10)
        points = rough(30_000, 100.0, 0.0, 11)
        patch = np.floor(points[:, :2] / 5.0).astype(np.int64) + 10
        points[:, 2] += rng.normal(0.0, 0.2, (21, 21))[patch[:, 0], patch[:, 1]]
        found = metrics(sums(cloud(points, 0.2, shared=shared), cloud(rough(120_000, 104.0, 0.02, 12), 0.02)))
        assert low < 1.0 - found["within_lod_share"] < high

    def test_one_point_has_its_own_covariance(self) -> None:
        point = PointCloud(np.array([[0.5, 0.5, 0.1]]), np.diag([9.0, 9.0, 0.04])[None], correlated=True)
        reference = cloud(rough(2000, 8.0, 0.0, 13), 0.05)
        count = np.sum(np.hypot(*(reference.p_in_enu_m[:, :2] - 0.5).T) <= RADIUS_M)
        found = metrics(sums(point, reference))
        assert found["n"] == 1
        assert found["lod95_median_m"] == pytest.approx(1.959964 * np.sqrt(0.04 + 0.05**2 / count), rel=1e-6)
        moved = metrics(sums(point, reference, translation_covariance=np.diag([1.0, 1.0, 0.09])))
        assert moved["lod95_median_m"] == pytest.approx(1.959964 * np.sqrt(0.13 + 0.05**2 / count), rel=1e-6)

    def test_a_reference_with_errors_in_common(self) -> None:
        point = PointCloud(np.array([[0.5, 0.5, 0.1]]), np.diag([9.0, 9.0, 0.04])[None], correlated=True)
        found = metrics(sums(point, cloud(rough(2000, 8.0, 0.0, 13), 0.3, shared=True)))
        assert found["lod95_median_m"] == pytest.approx(1.959964 * np.sqrt(0.04 + 0.09), rel=1e-6)


class TestShardsOfDistances:
    def test_core_points_are_one_per_cube_near_its_middle(self) -> None:
        p = np.random.default_rng(14).uniform(-5.0, 5.0, (3000, 3)) * [1.0, 1.0, 0.1]
        core = p[core_points(p)]
        cube = np.floor(p / CORE_SPACING_M)
        assert len(core) == len(np.unique(cube, axis=0)) == len(np.unique(np.floor(core / CORE_SPACING_M), axis=0))
        assert np.all(np.diff(core_points(p)) > 0)
        middle = np.linalg.norm(core - (np.floor(core / CORE_SPACING_M) + 0.5) * CORE_SPACING_M, axis=1)
        for centre, off in zip(np.floor(core / CORE_SPACING_M), middle, strict=True):
            mine = p[(cube == centre).all(axis=1)]
            assert np.linalg.norm(mine - (centre + 0.5) * CORE_SPACING_M, axis=1).min() == pytest.approx(off)

    @pytest.mark.costly
    @settings(max_examples=10)
    @given(seed=st.integers(0, 2**32 - 1), shards=st.integers(1, 4))
    def test_parts_are_the_whole(self, seed: int, shards: int) -> None:
        rng = np.random.default_rng(seed)
        reference, points = cloud(rough(1500, 10.0, 0.02, 15), 0.02), cloud(rough(400, 9.0, 0.1, seed), 0.1)
        shard = rng.integers(0, shards, 400)
        parts = [m3c2_distances(points, shard == i, reference, RETURN_SPACING_M) for i in range(shards)]
        total, whole = RandomSample.merge(reversed(parts), 2), sums(points, reference)
        np.testing.assert_array_equal(total.key, whole.key)
        np.testing.assert_array_equal(total.values, whole.values)

    def test_nothing_to_compare(self) -> None:
        nothing, some = cloud(np.zeros((0, 3)), 0.1), cloud(rough(500, 8.0, 0.0, 16), 0.1)
        for points, reference in ((nothing, some), (some, nothing), (nothing, nothing)):
            assert m3c2_metrics([sums(points, reference)]) is None
        away = PointCloud(raised(some.p_in_enu_m, 9.0), some.covariance, correlated=True)
        assert m3c2_metrics([sums(away, some)]) is None
        assert m3c2_metrics([]) is None


class TestTiles:
    def test_covariances_of_our_own_export(self, tmp_path: Path) -> None:
        columns = synthetic_columns(200)
        write_points(tmp_path / "points", columns, CRS("EPSG:32617+5703"))
        dataset = PointDataset(tmp_path / "points")
        write_las(dataset, tmp_path / "points.laz", compressed=True)
        found = read_covariances(laspy.read(tmp_path / "points.laz").points)
        assert found is not None
        table = [row for group in dataset.tables() for row in group.to_pylist()]
        assert found.shape == (200, 3, 3)
        for row, covariance in zip(table, found, strict=True):
            np.testing.assert_allclose(np.sqrt(np.diag(covariance)), [row[f"sigma_{axis}_m"] for axis in "xyz"])
            np.testing.assert_allclose(covariance[0, 1:], [row["cov_xy"], row["cov_xz"]])
            np.testing.assert_allclose(covariance, covariance.T)
            assert covariance[1, 2] == row["cov_yz"]

    def test_other_tiles_have_none(self) -> None:
        las = laspy.create(point_format=6, file_version="1.4")
        las.x = np.arange(5.0)
        assert read_covariances(las.points) is None
        las.add_extra_dim(laspy.ExtraBytesParams("sigma_x", "f4"))
        assert read_covariances(las.points) is None
