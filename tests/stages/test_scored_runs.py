"""Whole runs beside a tile: at any height, with any zero of the heights, and with a tile that is misplaced or wrong."""

import json
import re
from datetime import date

import laspy
import numpy as np
import pytest

from epitransfer.pipeline.example.site import ORIGIN, grid_from_enu
from epitransfer.pipeline.quality.findings import Doubt
from epitransfer.stages.engine.run_folder import RunFolder
from tests.support.flights import copied, epitransfer
from tests.support.scenes.everyday_jobs import (
    HEIGHT_M,
    SHARED_ERROR_M,
    fly_grid,
    render_grid,
    tag_photos,
    write_grid_tile,
)

pytestmark = pytest.mark.slow
AXES = ("east_m", "north_m", "up_m")


def map_grid(grid, folder, scale=1.0, **tags):
    photos = tag_photos(grid, folder / "photos", scale, **tags)
    words = "--photos", photos, "--camera", grid / "camera.yaml", "--set", "match.spacing_px=32"
    done = epitransfer("run", *words, "--out", folder / "run", "--to", "fuse")
    assert done.returncode == 0, done.stderr
    return folder / "run"


@pytest.fixture
def grid(build_once):
    return build_once("grid", render_grid)


@pytest.fixture
def returns(grid):
    return np.load(grid / "returns.npy")


@pytest.fixture
def run(grid, build_once, tmp_path):
    return copied(build_once("grid_run", lambda folder: map_grid(grid, folder)) / "run", tmp_path / "run")


def score(run, lidar, *settings):
    """The metrics, the kinds of reasons of the verdict, and all that the run says."""
    words = [f"--set={one}" for one in (f"score.lidar={lidar}", *settings)]
    done = epitransfer("run", "--out", run, "--to", "score", *words)
    assert done.returncode == 0, done.stderr
    reasons = json.loads(epitransfer("status", run, "--json").stdout)["verdict_reasons"]
    metrics = json.loads((run / "scores" / "metrics.json").read_text())
    return metrics, {text.partition(":")[0] for text in reasons}, done.stdout + done.stderr


def abs_rel(metrics):
    return metrics["methods"]["epitransfer"]["all"]["abs_rel"]


def shift_m(metrics):
    return np.array([metrics["registration"][axis]["value"] for axis in AXES])


def test_the_score_is_the_same_from_3_to_500_m(grid, returns, tmp_path):
    shares, errors = [], []
    for height_m in (3.0, 40.0, 500.0):
        scale, folder = height_m / HEIGHT_M, tmp_path / f"{height_m:.0f}"
        run = map_grid(grid, folder, scale)
        metrics, doubts, said = score(run, write_grid_tile(folder / "tile.laz", scale * returns))
        shares.append(metrics["coverage"]["scored_share"])
        errors.append(abs_rel(metrics))
        off_m, sigma_m = fly_grid().measure_errors(run, scale)
        found_sigma_m = np.array([metrics["registration"][axis]["sigma"] for axis in AXES])
        assert np.all(np.abs(shift_m(metrics) - np.nanmedian(off_m, axis=0)) < 3.0 * found_sigma_m)
        assert np.nanmedian(np.abs(off_m / sigma_m), axis=0).max() < 3.0
        assert not doubts, said
    assert min(shares) > max(max(shares) - 0.05, 0.9)
    assert errors == pytest.approx([np.mean(errors)] * len(errors), rel=0.1)


def test_heights_above_take_off_get_their_zero_from_the_ground(grid, returns, tmp_path):
    run = map_grid(grid, tmp_path, has_rtk=False)
    tile = write_grid_tile(tmp_path / "tile.laz", returns, 2500.0)
    metrics, doubts, said = score(run, tile)
    take_off_m = np.mean(laspy.read(tile).z - returns[:, 2])
    assert metrics["height_zero_m"] == pytest.approx(take_off_m - SHARED_ERROR_M[2], abs=0.1)
    assert metrics["registration"]["up_m"] is None
    assert abs_rel(metrics) < 0.003
    assert "height of the whole map could not be checked" in said
    assert not doubts


@pytest.mark.parametrize("crs", ["EPSG:32617", "EPSG:32617+5703"], ids=["no datum", "no geoid"])
def test_a_tile_whose_heights_cannot_be_converted_is_scored(run, returns, tmp_path, crs):
    tile = write_grid_tile(tmp_path / "tile.laz", returns, crs=crs)
    metrics, doubts, said = score(run, tile)
    ellipsoid_m = np.mean(laspy.read(tile).z - returns[:, 2]) - ORIGIN.height_m
    assert metrics["height_zero_m"] == pytest.approx(ellipsoid_m, abs=0.1)
    assert not doubts
    assert ("ingest.geoid=METRES" in said) == ("+" in crs)
    metrics, *_ = score(run, tile, f"ingest.geoid={-ellipsoid_m}", "score.lidar_height_datum=navd88")
    assert metrics["height_zero_m"] is None
    assert abs(metrics["registration"]["up_m"]["value"]) < 0.1


@pytest.mark.parametrize("up_m", [-170.0, -33.0])
def test_heights_that_are_far_apart_are_scored_and_each_hint_works(run, returns, tmp_path, up_m):
    tile = write_grid_tile(tmp_path / "tile.laz", returns, up_m)
    metrics, doubts, said = score(run, tile)
    assert shift_m(metrics) == pytest.approx([0.0, 0.0, -up_m], abs=0.25)
    assert abs_rel(metrics) < 0.003
    assert doubts == {Doubt.OTHER_HEIGHTS}
    (setting,) = set(re.findall(r"\w+\.\w*height_datum=\w+", said))
    _, doubts, said = score(run, tile, setting)
    assert Doubt.OTHER_HEIGHTS not in doubts
    assert ("overrules the header" in said) == (up_m == -33.0)


def test_a_far_shift_is_found_and_is_no_tilt(run, returns, tmp_path):
    tile = write_grid_tile(tmp_path / "tile.laz", returns + np.array([0.0, 25.0, 0.0]))
    metrics, doubts, _ = score(run, tile, "score.find_shift=true")
    on_grid_m = np.diff(grid_from_enu(ORIGIN, np.array([[0.0, 25.0, 0.0], [0.0, 0.0, 0.0]])), axis=0)[0]
    assert shift_m(metrics) == pytest.approx(on_grid_m, abs=0.25)
    assert metrics["found_shift"]["translation_m"] == pytest.approx([0.0, -25.0, 0.0], abs=0.25)
    assert metrics["registration"]["tilt_deg"]["value"] < 0.1
    assert abs_rel(metrics) < 0.003
    assert Doubt.MISPLACED in doubts


def test_a_shift_is_no_bad_shape_and_a_tie_removes_it(run, returns, tmp_path):
    right, *_ = score(run, write_grid_tile(tmp_path / "right.laz", returns))
    tile = write_grid_tile(tmp_path / "tile.laz", returns + np.array([2.0, -1.5, 1.0]))
    metrics, _, said = score(run, tile)
    assert abs_rel(metrics) > 3.0 * abs_rel(right)
    assert abs_rel(metrics["registered"]) == pytest.approx(abs_rel(right["registered"]), rel=0.1)
    # A tie would end the independence that the user has asked for.
    assert "--reference" not in said
    assert epitransfer("run", "--out", run, "--reference", tile, "--to", "score").returncode == 0
    facts = RunFolder(run).facts
    assert facts.refine.reference.shift_m == pytest.approx([2.0, -1.5, 1.0], abs=0.1)
    for left in (getattr(facts.score.registration, axis) for axis in AXES):
        # Only a quarter of the site is held out, and the sigma includes that a sector of it may be missing.
        assert abs(left.value) < 3.0 * left.sigma < 1.2


def test_an_export_of_the_flight_is_no_reference(run, tmp_path):
    assert epitransfer("export", run, "--to", tmp_path / "own.laz").returncode == 0
    assert "E-LIDAR-14" in epitransfer("score", run, f"--set=score.lidar={tmp_path / 'own.laz'}").stderr


def test_other_ground_gives_no_figure_but_a_finding_and_the_same_coverage(run, returns, tmp_path):
    right, *_ = score(run, write_grid_tile(tmp_path / "right.laz", returns))
    middle_m = fly_grid().centre_m.mean(axis=0)
    tile = write_grid_tile(tmp_path / "tile.laz", (returns - middle_m) * (-1.0, 1.0, 1.0) + middle_m)
    metrics, doubts, said = score(run, tile)
    assert [key for key, value in metrics["registration"].items() if value] == ["problem"]
    assert Doubt.UNREGISTERED in doubts
    assert "The whole map is" not in said
    assert metrics["coverage"]["scored_share"] == pytest.approx(right["coverage"]["scored_share"], abs=0.005)
    assert "score.find_shift=false" in epitransfer("score", run, "--set", "score.find_shift=true").stderr
    assert epitransfer("score", run, "--set", "score.find_shift=false").returncode == 0


def test_a_score_of_little_of_the_map_says_why(run, returns, tmp_path):
    edge = returns[returns[:, 0] > fly_grid().centre_m[:, 0].mean() + 12.0]
    _, doubts, said = score(run, write_grid_tile(tmp_path / "edge.laz", edge))
    assert Doubt.LITTLE_SCORED in doubts
    assert "has no returns at most others" in said
    assert "Compared with the reference" not in said
    tile = write_grid_tile(tmp_path / "tile.laz", returns)
    assert "beyond the range" in score(run, tile, "score.max_range_m=33")[2]
    assert "--set score.max_range_m=auto" in epitransfer("score", run, "--set", "score.max_range_m=10").stderr
    assert not score(run, tile, "score.max_range_m=auto")[1]


def test_a_noisy_tile_covers_the_map(run, returns, tmp_path):
    returns[:, 2] += np.random.default_rng(0).normal(0.0, 0.12, len(returns))
    metrics, *_ = score(run, write_grid_tile(tmp_path / "tile.laz", returns))
    assert metrics["coverage"]["scored_share"] > 0.99
    assert abs(metrics["registration"]["up_m"]["value"]) < 0.1
    assert metrics["cloud"]["accuracy"][metrics["cloud"]["tolerances_m"].index(0.2)] > 0.95


def test_of_two_surveys_that_nearest_to_the_flight_is_used(run, returns, tmp_path):
    (tiles := tmp_path / "tiles").mkdir()
    for year, up_m in ((2011, 0.5), (2023, 0.0)):
        tile = laspy.read(write_grid_tile(tiles / f"{year}.laz", returns, up_m))
        tile.header.global_encoding.gps_time_type = laspy.header.GpsTimeType.STANDARD
        tile.gps_time[:] = (date(year, 3, 1) - date(1980, 1, 6)).total_seconds() - 1e9
        tile.write(tiles / f"{year}.laz")
    metrics, _, said = score(run, tiles)
    assert "that of 2023-03 is used" in said
    assert [one["file"] for one in metrics["coverage"]["tiles"] if one["state"] == "used"] == ["2023.laz"]
    assert abs(shift_m(metrics)[2]) < 0.1
    assert epitransfer("refine", run, "--set", f"refine.reference={tiles}").returncode == 0
    assert [one.file for one in RunFolder(run).facts.refine.reference_tiles if one.state == "used"] == ["2023.laz"]
