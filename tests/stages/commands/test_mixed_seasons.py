"""Seasons of several sites, days and kinds of height: no flight is lost, and none fails because of another."""

import errno
import random
import shutil
from itertools import count

import laspy
import numpy as np
import pandas as pd
import pyarrow.parquet as pq
import pytest
import rasterio
from pyproj import CRS

from epitransfer.pipeline.core.files.output_folder import OutputFolder
from epitransfer.stages.commands.seasons.collection import collect_cards
from epitransfer.stages.commands.seasons.layout import Season, SeasonOptions
from epitransfer.stages.commands.seasons.shared_inputs import FlownPhotos, select_tiles
from epitransfer.stages.commands.seasons.table import list_flights
from epitransfer.stages.engine.run_folder import RunFolder
from tests.support.flights import epitransfer
from tests.support.season_cards import (
    STAGES,
    ZONES,
    kill_during_a_call,
    list_control_rows,
    list_held,
    map_season,
    on_linux,
    read_rows,
    write_flight,
)

pytestmark = pytest.mark.slow
HEIGHTS = ("takeoff", "ellipsoidal", "local")


def succeed(folder, *more):
    done = map_season(folder, *more)
    assert done.returncode == 0, done.stderr
    status = epitransfer("status", folder, "--check")
    assert status.returncode == 0, status.stdout
    return done


def check_datasets(folder):
    """Each card is in one dataset, with the heights of its run, and the table says where."""
    held, rows = list_held(folder), read_rows(folder)
    assert len({row["flight_id"] for row in held}) == len(held) == len([*folder.glob("dataset*/points/**/*.parquet")])
    assert {(row["flight_id"], row["dataset"]) for row in held} == {
        (row["flight_id"], row["dataset"]) for row in rows.values()
    }
    for card in (card.name for card in (folder / "cards").iterdir() if card.is_dir()):
        (row,) = (row for row in held if row["flight_id"] == rows[card]["flight_id"])
        stored = pq.ParquetFile(folder / row["dataset"] / row["file"]).read()["z"].to_numpy()
        mapped = pd.read_parquet(folder / "runs" / card / "points").z.to_numpy()
        # Two true datums differ by their geoid.
        assert np.ptp(stored - mapped) < 0.01
        assert abs(np.mean(stored - mapped)) < 1e-6 or row["height_datum"] not in ("takeoff", "local")
        assert (row["height_datum"] in ("takeoff", "local")) == is_without_datum(folder / "runs" / card)
    return held


def is_without_datum(run):
    facts = RunFolder(run).facts
    return facts.ingest.height_datum in ("takeoff", "local") and not facts.refine.control_points


class History:
    """Changes the cards of a season. Each flight is of another month."""

    def __init__(self, folder, flight, rng):
        self.cards, self.flight, self.rng = folder / "cards", flight, rng
        self.flown = {}  # by card: its month and its site
        self.months = count(1)

    def add(self, heights=None, west_deg=None):
        month, west_deg = next(self.months), west_deg or self.rng.choice([*ZONES])
        self.flown[name := f"month {month}"] = {"month": month, "west_deg": west_deg}
        write_flight(self.cards / name / f"{month}MEDIA", self.flight / "photos", **self.flown[name])
        (self.cards / f"{name}.toml").write_text(f'[ingest]\nheight_datum = "{heights or self.rng.choice(HEIGHTS)}"')
        return name

    def choose(self):
        return self.rng.choice(sorted(self.flown))

    def complete(self, name=None):
        flown = self.flown[name := name or self.choose()]
        write_flight(self.cards / name / f"{flown['month']}MEDIA", self.flight / "photos", count=5, **flown)

    def leave_unformatted(self):
        earlier = self.choose()
        name = self.add(west_deg=self.flown[earlier]["west_deg"])
        for folder in (self.cards / earlier).glob("*MEDIA"):
            shutil.copytree(folder, self.cards / name / folder.name)

    def give_control(self, name=None):
        flown = self.flown[name := name or self.choose()]
        rows = list_control_rows(self.flight, f"{flown['month']}MEDIA/")
        (self.cards / name / "gcp_list.txt").write_text("\n".join([f"EPSG:{ZONES[flown['west_deg']]}+5773", *rows, ""]))

    def rename(self):
        name = self.choose()
        self.flown[new := f"new {name}"] = self.flown.pop(name)
        for suffix in ("", ".toml"):
            (self.cards / f"{name}{suffix}").rename(self.cards / f"{new}{suffix}")


@on_linux
@pytest.mark.parametrize("seed", range(2))
def test_after_any_history_each_flight_is_in_one_dataset(small_flight, tmp_path, seed):
    rng = random.Random(seed)  # noqa: S311 - no secret
    history = History(tmp_path, small_flight, rng)
    for heights, west_deg in zip(rng.sample(HEIGHTS, 3), [*ZONES, None], strict=True):
        history.add(heights, west_deg)
    (tmp_path / "season.toml").write_text(STAGES)
    succeed(tmp_path)
    assert {row["height_datum"] for row in check_datasets(tmp_path) if row["dataset"] == "dataset"} == {"ellipsoidal"}
    steps = [history.add, history.complete, history.leave_unformatted, history.give_control, history.rename]
    for step in rng.sample(steps, len(steps)):
        step()
        if rng.random() < 0.5:
            kill_during_a_call(tmp_path, rng.choice(["command", "flight", "worker"]), rng)
        succeed(tmp_path)
        held = check_datasets(tmp_path)
        months = sorted((row["first_time"].month, row["last_time"].month) for row in held)
        assert months == sorted((flown["month"],) * 2 for flown in history.flown.values())


@pytest.fixture(scope="module")
def changed(small_flight, build_once):
    """One flight has gained a photo and a datum, and another only a datum. `before` has the datasets without that."""

    def build(folder):
        history = History(folder / "season", small_flight, random.Random(0))  # noqa: S311 - no secret
        first, second, _ = history.add("takeoff", 78), history.add("takeoff", 78), history.add("local", 18)
        (folder / "season/season.toml").write_text(STAGES)
        succeed(folder / "season")
        shutil.copytree(folder / "season", folder / "before", ignore=shutil.ignore_patterns("cards", "runs"))
        history.complete(first)
        history.give_control(first)
        history.give_control(second)
        succeed(folder / "season")

    return build_once("changed season", build)


def collect_again(changed, folder):
    names = [f"month {month}" for month in (1, 2, 3)]
    season = Season(changed / "season", SeasonOptions(dataset=str(folder / "dataset")))
    return season, names, collect_cards(season, names, names)


def test_a_kill_at_any_write_loses_no_flight(changed, tmp_path, monkeypatch):
    expected = {(row["flight_id"], row["key"]) for row in check_datasets(changed / "season")}
    assert (changed / "season/dataset/flights.parquet").is_file()
    for allowed in count():
        folder = shutil.copytree(changed / "before", tmp_path / str(allowed))
        writes = count()

        def or_die(write, allowed=allowed, writes=writes):
            def call(*arguments):
                if next(writes) >= allowed:
                    raise KeyboardInterrupt
                write(*arguments)

            return call

        with monkeypatch.context() as patch:
            for name in ("put", "remove"):
                patch.setattr(OutputFolder, name, or_die(getattr(OutputFolder, name)))
            try:
                collect_again(changed, folder)
                break
            except KeyboardInterrupt:
                pass
        readable = {row["name"] for row in list_held(folder) if (folder / row["dataset"] / row["file"]).is_file()}
        assert len(readable) == 3
        collect_again(changed, folder)
        assert sorted((row["flight_id"], row["key"]) for row in list_held(folder)) == sorted(expected)
    assert allowed > 20


def test_a_full_disk_costs_neither_a_flight_nor_the_table(changed, tmp_path, monkeypatch):
    def refuse(*_):
        raise OSError(errno.ENOSPC, "No space left on device")

    folder = shutil.copytree(changed / "before", tmp_path / "full")
    monkeypatch.setattr(OutputFolder, "put", refuse)
    season, names, collection = collect_again(changed, folder)
    assert list_held(folder) == list_held(changed / "before")
    first = list_flights(season, names, {}, collection)[0]
    assert "not up to date" in first.problem
    assert "the disk is full" in first.problem
    assert first.dataset == str(folder / "dataset")


def test_a_backup_beside_the_dataset_stays(changed, tmp_path):
    folder = shutil.copytree(changed / "before", tmp_path / "season")
    shutil.copytree(folder / "dataset", folder / "dataset-2024-backup")
    before = [row for row in list_held(folder) if "backup" in row["dataset"]]
    collect_again(changed, folder)
    assert [row for row in list_held(folder) if "backup" in row["dataset"]] == before != []


def test_photos_of_a_later_day_make_a_new_flight(small_flight, tmp_path):
    write_flight(tmp_path / "cards/sd/100MEDIA", small_flight / "photos", month=5, count=3)
    (tmp_path / "season.toml").write_text(STAGES)
    succeed(tmp_path)
    # The same pictures would be copies.
    write_flight(tmp_path / "cards/sd/101MEDIA", small_flight / "photos", month=6, count=3, first=3)
    assert "left out 3 photos of 2024-05-01" in succeed(tmp_path).stderr
    held = check_datasets(tmp_path)
    assert [(row["first_time"].month, row["last_time"].month) for row in held] == [(5, 5), (6, 6)]

    blend = epitransfer("run", "--photos", tmp_path / "cards/sd", "--out", tmp_path / "blend", "--to", "fuse")
    assert "weeks apart: 3 photos up to 2024-05-01, and 3 from 2024-06-01" in " ".join(blend.stderr.split())
    assert epitransfer("collect", tmp_path / "blend", "--to", tmp_path / "dataset").returncode == 0
    assert held[0] in list_held(tmp_path)


def test_each_flight_takes_its_own_tiles_and_control_rows(small_flight, tmp_path):
    for name, month, west_deg in (("may", 5, 78), ("june", 6, 78), ("far", 7, 18)):
        write_flight(tmp_path / "cards" / name, small_flight / "photos", month=month, west_deg=west_deg, count=6)
    # Without a folder, a row would fit the photos of the far site by their names.
    rows = [*list_control_rows(small_flight, "cards/may/")[1:], list_control_rows(small_flight)[0]]
    (tmp_path / "list.txt").write_text("\n".join(["EPSG:32617+5773", *rows, ""]))
    (tmp_path / "cards/june.toml").write_text('[refine]\ncontrol_points = "none"')
    shutil.copytree(small_flight / "lidar", tmp_path / "tiles")
    other = laspy.read(next((tmp_path / "tiles").iterdir()))
    other.header.vlrs.clear()
    other.header.add_crs(CRS("EPSG:32633+5773"))
    other.write(tmp_path / "tiles/abroad.laz")
    workflow = STAGES.replace("[refine]", '[refine]\ncontrol_points = "list.txt"') + '[score]\nlidar = "tiles"\n'
    (tmp_path / "season.toml").write_text(workflow + '[export]\nfiles = [{ to = "points.laz" }]\n')

    said = " ".join(succeed(tmp_path).stderr.split())
    facts = {name: RunFolder(tmp_path / "runs" / name).facts for name in ("may", "june", "far")}
    assert [bool(one.refine.control_points) for one in facts.values()] == [True, False, False]
    assert "may: left out 1 control row" in said
    assert [bool(one.score) for one in facts.values()] == [True, True, False]
    assert "far: it is not measured" in said
    assert "as in may/DJI_0001.JPG" in said
    assert (tmp_path / "deliveries/far/points.laz").is_file()
    finished = {name: RunFolder(tmp_path / "runs" / name).manifest["stages"] for name in facts}
    succeed(tmp_path)
    assert {name: RunFolder(tmp_path / "runs" / name).manifest["stages"] for name in facts} == finished

    rows[-1] = rows[-1].replace("DJI_", "may/DJI_")
    gone = list_control_rows(small_flight, "cards/april/")
    (tmp_path / "list.txt").write_text("\n".join(["EPSG:32617+5773", *rows, *gone, ""]))
    (tmp_path / "cards/june.toml").unlink()
    said = " ".join(succeed(tmp_path).stderr.split())
    assert "in front of each photo" not in said
    assert "june: it has no control points" in said

    (tmp_path / "cards/far.toml").write_text("[accept]\nwithin_m = 5\nmeasured = true")
    assert map_season(tmp_path, "--flight", "far").returncode == 8


def test_a_site_with_only_a_raster_gets_it_beside_the_tiles_of_another(small_flight, tmp_path):
    shutil.copytree(small_flight / "lidar", tmp_path / "tiles")
    place = {"crs": "EPSG:32627", "transform": rasterio.Affine(1.0, 0.0, 738600.0, 0.0, -1.0, 4153900.0)}
    with rasterio.open(raster := tmp_path / "tiles/far.tif", "w", "GTiff", 9, 9, 1, dtype="float32", **place) as file:
        file.write(np.full((9, 9), 150.0), 1)

    def select(west_deg):
        flown = FlownPhotos("card", (), (), np.array([[-west_deg - 0.3, 37.5]]))
        return select_tiles("score.lidar", str(tmp_path / "tiles"), None, None, flown)[0]

    assert [select(west_deg) for west_deg in (78, 18, 48)] == [None, [str(raster)], []]


def test_a_card_adds_settings_and_its_list_of_positions_counts(small_flight, tmp_path):
    for name, month in (("listed", 5), ("two lists", 6), ("whole", 7)):
        write_flight(tmp_path / "cards" / name, small_flight / "photos", month=month)
    run = tmp_path / "probe"
    assert epitransfer("ingest", run, "--photos", tmp_path / "cards/listed").returncode == 0
    frames = pd.read_parquet(run / "frames.parquet")
    positions = frames[["image", "latitude_deg", "longitude_deg"]].assign(
        ellipsoidal_height_m=150.0 + frames.up_m, sigma_horizontal_m=0.3, sigma_vertical_m=0.3
    )
    for file in ("listed/ppk.csv", "two lists/a.csv", "two lists/b.csv"):
        positions.to_csv(tmp_path / "cards" / file, index=False)
    (tmp_path / "cards/whole.toml").write_text(STAGES.replace("]\n", ']\nphotos = "whole"\n', 1))
    (tmp_path / "season.toml").write_text(STAGES + "[accept]\nwithin_m = 9")

    said = " ".join(succeed(tmp_path).stderr.split())
    assert "whole is not held to [accept]" in said
    assert 'to use a.csv, in cards/two lists.toml under [ingest]: logs = "a.csv"' in said
    (tmp_path / "cards/two lists.toml").write_text('[ingest]\nlogs = "a.csv"')
    succeed(tmp_path)
    assert {row["name"]: (row["height_datum"], row["accepted"]) for row in list_held(tmp_path)} == {
        "listed": ("ellipsoidal", True),
        "two lists": ("ellipsoidal", True),
        "whole": ("takeoff", None),
    }
