"""`init`, `status` and `clean` in the folder of a season."""

import json
import re
import shutil
import subprocess
import sys
from pathlib import Path

import numpy as np
import pytest
import rasterio

from epitransfer.stages.engine.run_folder import RunFolder
from tests.support.flights import epitransfer, tree
from tests.support.season_cards import STAGES, list_control_rows, list_held, write_flight

SPARSE_LINE = '# folder = "none"'
OPTIONS = ("--no-sites", "--set", "depth.max_range_m=500")


def succeed(folder, *more):
    done = epitransfer("season", folder, "--jobs", 1, *more)
    assert done.returncode == 0, done.stderr
    return " ".join(done.stderr.split())


def check(folder):
    """The exit code of `status --check`, and the cards that are not fresh. It must write nothing."""
    before = list_dates(folder)
    done = epitransfer("status", folder, "--check", "--json")
    assert list_dates(folder) == before
    flights = json.loads(done.stdout)["flights"]
    return done.returncode, {one["flight"]: one["status"] for one in flights if one["status"] != "fresh"}


def list_dates(folder):
    return {path: path.stat().st_mtime_ns for path in folder.rglob("*")}


def edit(file, old, new):
    assert old in file.read_text()
    file.write_text(file.read_text().replace(old, new, 1))


def test_init_writes_the_workflow_of_a_season_once(tmp_path):
    (tmp_path / "cards").mkdir()
    assert epitransfer("init", tmp_path).returncode == 0
    assert SPARSE_LINE in (tmp_path / "season.toml").read_text()
    (tmp_path / "season.toml").write_text("mine")
    assert "season.toml: kept as it is" in epitransfer("init", tmp_path).stdout
    assert (tmp_path / "season.toml").read_text() == "mine"


@pytest.mark.slow
def test_one_line_limits_a_season_to_sparse_points(small_flight, tmp_path):
    write_flight(tmp_path / "cards/may", small_flight / "photos", count=3)
    epitransfer("init", tmp_path)
    edit(tmp_path / "season.toml", SPARSE_LINE, SPARSE_LINE.removeprefix("# "))
    succeed(tmp_path)
    assert not RunFolder(tmp_path / "runs/may").manifest["stages"].keys() & {"dense", "orthophoto", "mesh", "terrain"}
    assert (tmp_path / "runs/may/report/index.html").is_file()
    assert not (tmp_path / "deliveries").exists()
    assert [row["name"] for row in list_held(tmp_path)] == ["may"]
    assert check(tmp_path) == (0, {})
    assert epitransfer("status", tmp_path / "runs/may", "--check").returncode == 0
    edit(tmp_path / "season.toml", SPARSE_LINE.removeprefix("# "), SPARSE_LINE)
    assert check(tmp_path) == (9, {"may": "stale"})


def test_a_new_season_is_due(tmp_path):
    (tmp_path / "cards/may").mkdir(parents=True)
    assert check(tmp_path) == (9, {"may": "missing"})
    done = epitransfer("status", tmp_path)
    assert (done.returncode, done.stdout.split()[:2]) == (0, ["may", "missing"])


@pytest.fixture(scope="module")
def mapped(small_flight, tmp_path_factory):
    """Two sites and the copy of a card, with the control list and the tiles of the season, and a dataset elsewhere."""
    folder = tmp_path_factory.mktemp("mapped") / "season"
    write_flight(folder / "cards/may", small_flight / "photos", month=5, count=6)
    for name in ("far", "far (copy)"):
        write_flight(folder / "cards" / name, small_flight / "photos", month=7, west_deg=18, count=3)
    rows = [*list_control_rows(small_flight, "may/"), *list_control_rows(small_flight, "cards/april/")]
    (folder / "list.txt").write_text("\n".join(["EPSG:32617+5773", *rows, ""]))
    shutil.copytree(small_flight / "lidar", folder / "tiles")
    # This one lies near the far site, and only its score finds that it lies beside the map.
    place = {"crs": "EPSG:32627+5773", "transform": rasterio.Affine(1.0, 0.0, 739200.0, 0.0, -1.0, 4153900.0)}
    with rasterio.open(folder / "tiles/far.tif", "w", "GTiff", 9, 9, 1, dtype="float32", **place) as file:
        file.write(np.full((9, 9), 150.0), 1)
    workflow = STAGES.replace("[refine]", '[refine]\ncontrol_points = "list.txt"') + '[score]\nlidar = "tiles"\n'
    (folder / "season.toml").write_text(workflow + '[export]\nfiles = [{ to = "points.parquet" }]\n')
    succeed(folder, *OPTIONS, "--dataset", folder / "all")
    return folder


@pytest.fixture
def season(mapped):
    """That season at its own place; it is restored after the test."""
    backup = shutil.copytree(mapped, mapped.with_name("backup"))
    yield mapped
    shutil.rmtree(mapped)
    backup.rename(mapped)


def swap_photo(card):
    first, second, *_ = sorted(card.iterdir())
    first.write_bytes(second.read_bytes())


ALL = ("far", "far (copy)", "may")
CHANGES = {
    "a touched photo": (lambda at: min((at / "cards/far").iterdir()).touch(), ()),
    "a comment": (lambda at: edit(at / "season.toml", "[fuse]", "[fuse] # sparse points"), ()),
    "a card that is gone": (lambda at: shutil.rmtree(at / "cards/far (copy)"), ()),
    "a new card": (lambda at: shutil.copytree(at / "cards/far", at / "cards/new"), ["new"]),
    "a changed photo": (lambda at: swap_photo(at / "cards/far (copy)"), ["far (copy)"]),
    "a new list on a card": (lambda at: shutil.copy(at / "list.txt", at / "cards/far (copy)"), ["far (copy)"]),
    "a setting": (lambda at: edit(at / "season.toml", "[fuse]", "[fuse]\nvoxel_m = 1"), ALL),
    "a limit": (lambda at: edit(at / "season.toml", "[fuse]", "[fuse]\n[accept]\nwithin_m = 9"), ALL),
    "a broken workflow": (lambda at: edit(at / "season.toml", "[fuse]", "[fuse"), ALL),
    "a setting of a card": (lambda at: (at / "cards/may.toml").write_text("[fuse]\nvoxel_m = 1"), ["may"]),
    "a shared control row": (lambda at: edit(at / "list.txt", "may/", "cards/april/"), ["may"]),
    "a shared tile": (lambda at: shutil.copy(min((at / "tiles").iterdir()), at / "tiles/new.laz"), ["may"]),
    "a tile that was given up": (lambda at: shutil.copy(at / "tiles/far.tif", at / "tiles/new.tif"), ALL[:2]),
    "a lost delivery": (lambda at: (at / "deliveries/may/points.parquet").unlink(), ["may"]),
    "a lost run": (lambda at: shutil.rmtree(at / "runs/may"), ["may"]),
    "a lost catalogue": (lambda at: (at / "flights.parquet").unlink(), ALL),
    "a lost dataset": (lambda at: shutil.rmtree(at / "all"), ["may"]),
}


@pytest.mark.slow
@pytest.mark.parametrize("name", CHANGES)
def test_status_names_the_cards_that_a_change_concerns(season, name):
    change, due = CHANGES[name]
    change(season)
    code, states = check(season)
    assert (code, [*states]) == (9 if due else 0, [*due])


@pytest.mark.slow
def test_the_spelling_of_the_folder_does_not_count(season, tmp_path):
    (tmp_path / "link").symlink_to(season)
    assert check(tmp_path / "link/cards/..") == (0, {})


@pytest.mark.slow
def test_a_refused_flight_gives_8_until_something_is_due(season):
    (season / "cards/may.toml").write_text("[accept]\nwithin_m = 1e-4")
    done = epitransfer("season", season, *OPTIONS, "--dataset", season / "all", "--flight", "may", "--jobs", 1)
    assert done.returncode == 8
    assert check(season) == (8, {"may": "unfit"})
    (season / "deliveries/far/points.parquet").unlink()
    assert check(season) == (9, {"may": "unfit", "far": "stale"})


@pytest.mark.slow
def test_a_lost_web_map_is_due_and_an_outdated_one_is_named(small_flight, tmp_path):
    write_flight(tmp_path / "cards/may", small_flight / "photos", count=3)
    (tmp_path / "season.toml").write_text(STAGES)
    succeed(tmp_path)
    assert epitransfer("clean", tmp_path, "--intermediate").returncode == 0
    assert check(tmp_path) == (0, {})
    (tmp_path / "deliveries/may/site/index.html").unlink()
    assert check(tmp_path) == (9, {"may": "stale"})
    said = succeed(tmp_path, "--no-sites", "--set", "fuse.voxel_m=2")
    assert re.search(r"may: these files show an earlier map.*may.site", said)
    assert check(tmp_path) == (0, {})


@pytest.mark.slow
@pytest.mark.skipif(not shutil.which("make"), reason="no make")
def test_clean_frees_space_and_loses_nothing(season):
    def make(target):
        words = ["make", target, f"PATH={Path(sys.executable).parent}:/usr/bin:/bin"]
        return subprocess.run(words, cwd=season, capture_output=True, text=True, check=True, timeout=120).stdout

    def count_files(run):
        return sum(path.is_file() for path in (season / "runs" / run).rglob("*"))

    shutil.rmtree(season / "cards/far (copy)")
    (season / "runs/notes").mkdir()
    epitransfer("init", season)
    before = tree(season)
    refused = epitransfer("clean", season)
    assert (refused.returncode, tree(season)) == (2, before)
    assert "--intermediate" in refused.stderr

    counts = {run: count_files(run) for run in ALL}
    delivered = tree(season / "deliveries"), tree(season / "all")
    make("clean")
    assert all(count_files(run) < count for run, count in counts.items())
    assert (tree(season / "deliveries"), tree(season / "all")) == delivered
    assert make("status").count("fresh") == 2
    assert check(season) == (0, {})
    stages = RunFolder(season / "runs/may").manifest["stages"]
    succeed(season, *OPTIONS, "--dataset", season / "all")
    assert RunFolder(season / "runs/may").manifest["stages"] == stages
    assert tree(season / "deliveries") == delivered[0]
