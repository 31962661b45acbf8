"""fuse on a small flight: one row per physical point, whatever the tiles, and an account of what was left out."""

from __future__ import annotations

import json
from pathlib import Path
from unittest import mock

import numpy as np
import pandas as pd
import pyarrow as pa
import pyarrow.compute as pc
import pyarrow.dataset as ds
import pyarrow.parquet as pq
import pytest
from scipy.spatial import cKDTree

from epitransfer.pipeline.core.files.tables import read_table
from epitransfer.pipeline.core.geometry.arrays import Floats
from epitransfer.pipeline.core.points.geoparquet import PointDataset, coordinates
from epitransfer.pipeline.fuse import flight_fusion
from epitransfer.stages.commands.app import run as command_line
from tests.support.flights import SMALL, copied, epitransfer
from tests.support.truth.flight_truth import FlightTruth

# An edge that cuts the flight's ground into dozens of tiles.
SMALL_TILE_M = 20


def points_of(run: Path) -> pa.Table:
    return pa.concat_tables(PointDataset(run / "points").tables())


def counts_of(run: Path) -> dict[str, int]:
    facts: dict[str, int] = json.loads((run / "manifest.json").read_text())["stages"]["fuse"]["facts"]
    return facts


def sights(table: pa.Table) -> list[tuple[str, float, float]]:
    return list(zip(*(table.column(name).to_pylist() for name in ("frame_id", "u", "v")), strict=True))


def fused_again(run: Path, *settings: str, jobs: int = 1) -> pa.Table:
    done = epitransfer("fuse", run, "--jobs", jobs, *(part for item in settings for part in ("--set", item)))
    assert done.returncode == 0, done.stderr
    return points_of(run)


@pytest.fixture(scope="module")
def in_tiles(small_run: Path, tmp_path_factory: pytest.TempPathFactory) -> tuple[Path, pa.Table]:
    run = copied(small_run, tmp_path_factory.mktemp("tiles") / "run")
    return run, fused_again(run, f"fuse.tile_m={SMALL_TILE_M}")


def true_points(flight: Path, frame_id: pa.Array, pixels: Floats) -> Floats:
    """(n, 3) ENU of the site: what the pixels of the photos show; NaN where the truth is not certain."""
    truth = FlightTruth.of(flight)
    out = np.full((len(pixels), 3), np.nan)
    names = np.array(frame_id.to_pylist())
    for name in set(names):
        rows, pose = np.flatnonzero(names == name), truth.poses[name]
        depth = truth.depths(name, pixels[rows])
        out[rows] = (SMALL.rays(pixels[rows]) * depth[:, None]) @ pose.rotation.T + pose.centre
    return out


def doubles(shown: Floats, radius_m: Floats) -> float:
    """Share of points that have another within a radius of their own."""
    known = np.isfinite(shown).all(axis=1)
    distance = cKDTree(shown[known]).query(shown[known], k=2)[0][:, 1]
    return float(np.mean(distance < radius_m[known]))


def test_one_row_per_physical_point(small_flight: Path, small_run: Path) -> None:
    """By what the photos truly show: of the observations most have a twin, of the points hardly any.

    Of one leg, whose frames are paired with one another; no pair ties the legs of so short a flight.
    """
    table = points_of(small_run)
    depths = ds.dataset(small_run / "depths").to_table()
    kept = depths.filter(pc.and_(depths.column("kept"), pc.equal(depths.column("method"), "epitransfer")))
    shares, rows = [], []
    for found in (kept, table):
        of_leg = found.filter(pc.is_in(found.column("frame_id"), pa.array(["DJI_0002", "DJI_0003", "DJI_0004"])))
        rows.append(of_leg.num_rows)
        pixels = np.stack([of_leg.column(name).to_numpy().astype(float) for name in ("u", "v")], axis=1)
        half_a_pixel = 0.5 * of_leg.column("depth_m").to_numpy() / SMALL.focal_px
        shares.append(doubles(true_points(small_flight, of_leg.column("frame_id"), pixels), half_a_pixel))
    assert shares[0] > 0.6
    assert shares[1] < 0.02
    assert len(set(sights(table))) == table.num_rows
    assert 0.15 < rows[1] / rows[0] < 0.6


def test_the_account_is_whole(small_run: Path) -> None:
    table, counts = points_of(small_run), counts_of(small_run)
    depths = ds.dataset(small_run / "depths").to_table()
    kept = pc.sum(pc.and_(depths.column("kept"), pc.equal(depths.column("method"), "epitransfer"))).as_py()
    kept += pc.sum(ds.dataset(small_run / "further_depths").to_table().column("kept")).as_py()
    assert counts["observations"] == kept
    assert {"disagreeing", "contradictory", "isolated", "looked_through", "seen_too_seldom", "thinned"} <= counts.keys()
    pairs, frames = (table.column(name).to_numpy() for name in ("n_pairs", "n_frames"))
    assert pairs.min() == 1
    assert pairs.max() > 2
    assert np.all((frames >= 2) & (frames <= 2 * pairs) & (2 * pairs <= frames * (frames - 1)))
    assert np.sum(pairs) <= kept


def test_heights_of_neighbours_differ_by_what_they_say(small_flight: Path, small_run: Path) -> None:
    """Against the truth, without the shift and tilt that all points share; the worst class has the worst errors."""
    table = points_of(small_run)
    pixels = np.stack([table.column(name).to_numpy().astype(float) for name in ("u", "v")], axis=1)
    true = true_points(small_flight, table.column("frame_id"), pixels)
    # The two legs of so short a flight are not tied to each other.
    of_leg = pc.is_in(table.column("frame_id"), pa.array(["DJI_0002", "DJI_0003", "DJI_0004"])).to_numpy()
    xyz, known = coordinates(table), of_leg & np.isfinite(true).all(axis=1)
    off = (xyz - true)[known, 2]
    plane = np.column_stack([np.ones(len(off)), xyz[known, :2] - xyz[known, :2].mean(axis=0)])
    weight = np.ones(len(off))
    for _ in range(20):
        off = off - plane @ np.linalg.lstsq(plane * weight[:, None], off * weight, rcond=None)[0]
        weight = 1.0 / np.hypot(1.0, off / 0.02)
    sigma, quality = (table.column(name).to_numpy()[known] for name in ("sigma_local_m", "quality"))
    shares = [np.mean(np.abs(off) < sigmas * sigma) for sigmas in (1.0, 2.0)]
    worst = [np.percentile(np.abs(off[quality == number]), 95.0) for number in (1, 4)]
    assert 0.4 < shares[0] < 0.8
    assert 0.7 < shares[1] < 0.98
    assert worst[1] > 3.0 * worst[0]


def test_the_common_error_is_in_every_sigma(small_run: Path) -> None:
    """No point is surer than the position that all frames share an error of."""
    table = points_of(small_run)
    frames = read_table(small_run / "frames.parquet", "frames")
    for axis, name in zip("xyz", ("east", "north", "up"), strict=True):
        whole, own = (frames.column(f"{kind}sigma_{name}_m").to_numpy() for kind in ("", "own_"))
        assert table.column(f"sigma_{axis}_m").to_numpy().min() > np.sqrt(whole**2 - own**2).min()


def test_the_sigmas_of_both_tables_rise_with_the_quality(small_run: Path) -> None:
    points = pd.read_parquet(small_run / "points").astype({"tile": str})
    points["point"] = points.groupby("tile").cumcount()
    seen = pd.read_parquet(small_run / "observations").astype({"tile": str})
    best = points.merge(seen, on=["tile", "point", "frame_id"], suffixes=("", "_seen"))
    whole_m = np.linalg.norm(best[["sigma_x_m", "sigma_y_m", "sigma_z_m"]], axis=1)
    sigmas = best.assign(whole=whole_m / best.depth_m, seen=best.sigma_depth_m / best.depth_m)
    medians = sigmas.groupby("quality")[["whole", "seen"]].median().to_numpy()
    assert np.all(np.diff(medians, axis=0) > 0.0)
    # Doubtful points have as much parallax as those of quality 3, so only their evidence sets them apart.
    assert np.all(medians[3] > 1.4 * medians[2])


@pytest.mark.slow
def test_tiles_do_not_show_in_the_points(small_run: Path, in_tiles: tuple[Path, pa.Table]) -> None:
    run, table = in_tiles
    whole = points_of(small_run)
    assert len(list((run / "points").glob("*.parquet"))) > 5 * len(list((small_run / "points").glob("*.parquet")))
    one, other = set(sights(whole)), set(sights(table))
    # Seen from either side of a border a point of two stars may look different when its sigma exceeds the margin.
    assert table.num_rows - len(other) <= 0.001 * table.num_rows
    assert len(one ^ other) < 0.03 * len(one)
    order = {sight: i for i, sight in enumerate(sights(table))}
    both = [(i, order[sight]) for i, sight in enumerate(sights(whole)) if sight in order]
    here, there = np.array(both).T
    moved = np.linalg.norm(coordinates(whole)[here] - coordinates(table)[there], axis=1)
    assert np.mean(moved > 1e-6) < 0.01
    assert np.mean(whole.column("quality").to_numpy()[here] != table.column("quality").to_numpy()[there]) < 0.005


@pytest.mark.slow
def test_points_of_too_few_pairs_are_left_out_and_cubes_keep_their_surest(small_run: Path, tmp_path: Path) -> None:
    whole = points_of(small_run)
    run = copied(small_run, tmp_path / "run")
    often = fused_again(run, "fuse.min_observations=2")
    assert sorted(sights(often)) == sorted(sights(whole.filter(pc.greater_equal(whole.column("n_pairs"), 2))))
    assert counts_of(run)["seen_too_seldom"] == whole.num_rows - often.num_rows > 0
    thin = fused_again(run, "fuse.voxel_m=2.5", "fuse.min_observations=1")
    cubes = np.floor(coordinates(thin) / 2.5)
    assert len(np.unique(cubes, axis=0)) == thin.num_rows
    assert len(np.unique(np.floor(coordinates(whole) / 2.5), axis=0)) == thin.num_rows
    assert counts_of(run)["thinned"] == whole.num_rows - thin.num_rows > 0
    assert set(sights(thin)) < set(sights(whole))


def test_tiles_that_no_cube_fits_are_refused(small_run: Path) -> None:
    done = epitransfer("fuse", small_run, "--set", "fuse.voxel_m=0.7")
    assert done.returncode == 2
    assert "multiple" in done.stderr


def test_tiles_that_are_searched_for_ghosts_in_several_groups_lose_no_point(in_tiles, tmp_path, monkeypatch) -> None:
    run, points = in_tiles
    again = copied(run, tmp_path / "run")
    find_ghosts = mock.Mock(wraps=flight_fusion.find_ghosts)
    monkeypatch.setattr(flight_fusion, "find_ghosts", find_ghosts)
    monkeypatch.setattr(flight_fusion, "_POINTS_AT_ONCE", len(points) // 3)
    assert command_line(["run", "--out", str(again), "--from", "fuse", "--to", "fuse", "--jobs", "1"]) == 0
    groups, margins, _ = zip(*(call.args for call in find_ghosts.call_args_list), strict=True)
    assert 3 < len(groups) < sum(map(len, groups))
    assert all(margins)
    assert sights(points_of(again)) == sights(points)


@pytest.mark.real
def test_drifting_water_is_left_out_for_any_tiles_and_jobs(shared: Path, tmp_path: Path) -> None:
    """The water is rendered at 599 m and the ground at 600.5 m; the drift puts the water over 3 m off."""
    photos, run = shared / "cases" / "flights" / "river_drifting_foam" / "photos", tmp_path / "run"
    if not photos.is_dir():
        pytest.skip(f"{photos} is missing")
    assert epitransfer("run", "--photos", photos, "--out", run, "--to", "fuse", "--jobs", 1).returncode == 0
    assert "drifting surface" in epitransfer("status", run).stdout.lower()

    def count_off(table: pa.Table) -> tuple[int, int]:
        is_off = np.abs(coordinates(table)[:, 2] - 599.0) > 2.5
        return is_off.sum(), (~is_off).sum()

    def check(points: pa.Table, share: float) -> None:
        ghosts = pq.read_table(run / "ghosts").group_by(["tile", "ghost", *"xyz"]).aggregate([])
        (n_missed, n_right), (n_caught, n_lost) = count_off(points), count_off(ghosts)
        assert n_caught > share * (n_caught + n_missed) > 0.3 * n_right
        assert n_lost < 0.02 * n_right

    check(points_of(run), 0.99)
    check(tiled := fused_again(run, f"fuse.tile_m={SMALL_TILE_M}", jobs=2), 0.95)
    assert fused_again(run, f"fuse.tile_m={SMALL_TILE_M}", jobs=1).equals(tiled)
