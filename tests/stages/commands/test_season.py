"""`season`: from cards to deliveries, one dataset and its table, whatever happens meanwhile."""

import errno
import json
import os
import random
import re
import shutil
import signal
import subprocess
from pathlib import Path
from unittest import mock

import pandas as pd
import psutil
import pyarrow.parquet as pq
import pytest

import epitransfer as package
from epitransfer.pipeline.core.extras import EXTRAS, Extra
from epitransfer.pipeline.products.report.web_list import write_list
from epitransfer.stages.commands.seasons import steps
from epitransfer.stages.commands.seasons.collection import Collection
from epitransfer.stages.commands.seasons.layout import Season, SeasonOptions
from epitransfer.stages.commands.seasons.table import SeasonFlight, list_deliveries, write_table
from tests.support.files.recordings import record_flight
from tests.support.files.simulated_bags import write_ros2
from tests.support.files.simulated_ulog import encode_ulog
from tests.support.flights import PROGRAM, SMALL, epitransfer, tree
from tests.support.season_cards import STAGES, kill_during_a_call, list_held, map_season, on_linux, read_rows

PROJECT = Path(__file__).parents[3]
WORKFLOW = STAGES + '[export]\nfiles = [{ to = "points.parquet" }, { to = "points.laz" }]\n'


def write_card(folder, photos, mark, count=None):
    """A mark at the end of each file makes it a flight of its own."""
    folder.mkdir(parents=True, exist_ok=True)
    for photo in sorted(photos.iterdir())[:count]:
        (folder / photo.name).write_bytes(photo.read_bytes() + mark.encode())


def read_points(folder):
    """Those of the dataset, by the name of their card."""
    flights = pq.read_table(folder / "dataset/flights.parquet").to_pylist()
    assert len(flights) == len([*folder.glob("dataset/points/*/*.parquet")])
    return {one["name"]: pq.ParquetFile(folder / "dataset" / one["file"]).read().to_pydict() for one in flights}


@pytest.mark.slow
def test_six_cards_of_all_kinds(small_flight, tmp_path):
    cards, recording = tmp_path / "cards", record_flight(6)
    write_card(cards / "dji [1] é", small_flight / "photos", "dji")
    write_card(cards / "refused", small_flight / "photos", "refused", 3)
    (cards / "refused.toml").write_text(
        WORKFLOW.replace("]\n", ']\nphotos = "refused"\n', 1) + "[accept]\nwithin_m = 1e-4"
    )
    (cards / "empty").mkdir()
    for name in ("bin", "ulog", "bag"):
        write_card(cards / name / "DCIM", small_flight / "bare", name)
        shutil.copy(small_flight / "camera.yaml", cards / name)
    shutil.copy(small_flight / "logs/flight.BIN", cards / "bin")
    (cards / "ulog/flight.ulg").write_bytes(encode_ulog(recording))
    write_card(cards / "bag/DCIM", small_flight / "photos", "bag")
    write_ros2(recording, SMALL, cards / "bag/flight")
    (tmp_path / "season.toml").write_text(WORKFLOW)

    done = map_season(tmp_path, "--json")
    assert done.returncode == 8, done.stderr
    rows = read_rows(tmp_path)
    failed = {name: row["deliverables"] for name, row in rows.items() if row["deliverables"] != "up to date"}
    assert failed == {"empty": "failed with exit code 3", "refused": "failed with exit code 8"}, done.stderr
    assert rows["refused"]["accepted"] == "false"
    assert "accept.within_m" in rows["refused"]["problem"]
    assert "no photos" in (tmp_path / "runs/.season/empty.log").read_text("utf-8")
    assert [one["flight"] for one in json.loads(done.stdout)["flights"]] == list(rows)

    joined = pd.read_csv(tmp_path / "flights.csv").merge(pd.DataFrame(list_held(tmp_path)), on=["flight_id", "dataset"])
    assert {*joined.name} == rows.keys() - failed
    assert [*joined.name] == [*joined.flight]
    assert [*joined.points_x] == [*joined.points_y]
    assert [*joined.horizontal_m] == pytest.approx([*joined.horizontal_error_m])
    for name in rows.keys() - failed:
        alone = shutil.copytree(cards / name, tmp_path / "alone" / name)
        assert epitransfer("init", alone).returncode == 0
        workflow = (alone / "flight.toml").read_text("utf-8").replace("[report]", WORKFLOW.removeprefix(STAGES))
        (alone / "flight.toml").write_text(workflow, "utf-8")
        assert epitransfer("run", alone / "flight.toml", "--out", alone / "run", "--jobs", 1).returncode == 0
        assert read_files(tmp_path / "deliveries" / name) == read_files(alone / "run/exports")


def read_files(folder):
    return {name: content for name, content in tree(folder).items() if not name.startswith(".")}


@on_linux
@pytest.mark.slow
@pytest.mark.parametrize("seed", range(2))
def test_any_history_ends_as_a_fresh_season(small_flight, tmp_path, seed):
    rng, photos = random.Random(seed), small_flight / "photos"  # noqa: S311 - no secret
    folder = tmp_path / "season"
    names = {mark: f"card {mark}" for mark in "ab"}
    for mark, name in names.items():
        write_card(folder / "cards" / name, photos, mark, 4)
        last = max((folder / "cards" / name).iterdir())
        last.write_bytes(last.read_bytes()[:5000])
    (folder / "season.toml").write_text(WORKFLOW)
    assert map_season(folder).returncode == 0
    changes = rng.sample(["complete", "rename", "copy"], 3)
    for change, whom in zip(changes, rng.sample(["command", "flight", "worker"], 3), strict=True):
        mark = rng.choice("ab")
        card = folder / "cards" / names[mark]
        if change == "complete":
            write_card(card, photos, mark, 5)
        elif change == "rename":
            names[mark] = card.rename(card.with_name(f"new {mark}")).name
        else:
            shutil.copytree(card, card.with_name(f"{card.name} (copy)"))
        kill_during_a_call(folder, whom, rng)
    done = map_season(folder)
    assert done.returncode == 0, done.stderr
    fresh = tmp_path / "fresh"
    shutil.copytree(folder / "cards", fresh / "cards")
    shutil.copy(folder / "season.toml", fresh)
    assert map_season(fresh).returncode == 0
    assert len(read_points(fresh)) == 2
    assert read_points(folder) == read_points(fresh)
    assert read_rows(folder) == read_rows(fresh)


@on_linux
@pytest.mark.slow
def test_a_killed_flight_a_closed_terminal_a_second_call_and_a_lost_card(small_flight, tmp_path):
    for mark in "ab":
        write_card(tmp_path / "cards" / mark, small_flight / "photos", mark, 3)
    (tmp_path / "season.toml").write_text(WORKFLOW)
    words = [*PROGRAM, "season", tmp_path, "--no-sites", "--jobs", "1"]
    screen, terminal = os.openpty()
    with subprocess.Popen(words, stdout=terminal, stderr=terminal, env=os.environ | {"TERM": "xterm"}) as call:
        os.close(terminal)
        shown = b""
        while b"ingest:" not in shown:
            shown += os.read(screen, 4096)
        os.close(screen)
        call.send_signal(signal.SIGHUP)
        psutil.Process(call.pid).children()[-1].kill()
    assert b"0 of 2 flights" in shown
    killed, other = read_rows(tmp_path).values()
    assert (call.returncode, killed["deliverables"], other["deliverables"]) == (
        8,
        "failed with exit code 6",
        "up to date",
    )
    assert "SIGKILL" in killed["problem"]
    assert "SIGKILL" in (tmp_path / "runs/.season/a.log").read_text("utf-8")

    with subprocess.Popen(words, stdout=subprocess.DEVNULL, stderr=subprocess.DEVNULL) as first:
        table = package.season(tmp_path, sites=False, jobs=1)
    assert (first.returncode, table["deliverables"].to_pylist()) == (0, ["up to date"] * 2)

    before = read_points(tmp_path)
    shutil.rmtree(tmp_path / "cards/a")
    done = map_season(tmp_path)
    assert (done.returncode, read_rows(tmp_path)["a"]["deliverables"]) == (0, "card is gone")
    assert read_points(tmp_path) == before


@pytest.mark.slow
def test_flights_share_a_dask_cluster(small_flight, tmp_path):
    distributed = pytest.importorskip("distributed")
    for folder in (tmp_path / "cluster", tmp_path / "here"):
        for mark in "ab":
            write_card(folder / "cards" / mark, small_flight / "photos", mark, 3)
        (folder / "season.toml").write_text(WORKFLOW)
    options = {"n_workers": 1, "threads_per_worker": 2, "processes": False, "dashboard_address": None}
    with distributed.LocalCluster(protocol="tcp://", host="127.0.0.1", **options) as cluster:
        done = map_season(tmp_path / "cluster", "--scheduler", cluster.scheduler_address)
        assert cluster.scheduler.n_tasks > 20
    assert done.returncode == 0, done.stderr
    assert map_season(tmp_path / "here").returncode == 0
    assert read_points(tmp_path / "cluster") == read_points(tmp_path / "here")


@pytest.mark.parametrize(
    ("workflow", "options", "words"),
    [
        (WORKFLOW + "[accept]\nwithin = 1", {}, "within_m"),
        ("# [accept]", {}, "is empty"),
        (WORKFLOW.replace(".laz", ".lazy"), {}, ".lazy"),
        (WORKFLOW.replace("[match]", ""), {}, "[match]"),
        (WORKFLOW, {"dataset": "ftp://a/b"}, "cannot use this URL"),
        (WORKFLOW, {"has_sites": True}, "SITES=no"),
    ],
)
def test_what_would_stop_all_flights_is_found_first(tmp_path, monkeypatch, workflow, options, words):
    monkeypatch.setitem(EXTRAS, "webmap", Extra("web maps", ("no_such_package",)))
    (tmp_path / "cards/a").mkdir(parents=True)
    (tmp_path / "season.toml").write_text(workflow)
    season = Season(tmp_path, SeasonOptions(**{"has_sites": False} | options))
    with pytest.raises(package.EpiTransferError) as raised:
        steps._check_season(season, [steps.open_card(season, "a")], int)
    assert words in str(raised.value)


def test_only_its_own_table_is_replaced(tmp_path):
    season = Season(tmp_path, SeasonOptions())
    season.runs.mkdir()
    (tmp_path / "flights.csv").write_text("logbook")
    assert write_table(season, [SeasonFlight("may", "")], Collection()).name == "flights-2.csv"
    table = write_table(season, [SeasonFlight("=june", "")], Collection())
    assert (table.name, table.read_text().splitlines()[1][:7]) == ("flights-2.csv", "'=june,")
    table.write_text(changed := f"{table.read_text()}a remark")
    assert write_table(season, [], Collection()).name == "flights-3.csv"
    assert [(tmp_path / "flights.csv").read_text(), table.read_text()] == ["logbook", changed]


@on_linux
@pytest.mark.parametrize("code", [errno.ENOLCK, errno.ENOSYS])
def test_a_disk_without_locks_is_named(tmp_path, monkeypatch, code):
    (tmp_path / "cards/a").mkdir(parents=True)
    monkeypatch.setattr("fcntl.flock", mock.Mock(side_effect=OSError(code, os.strerror(code))))
    for words in (
        ("season", tmp_path),
        ("configure", tmp_path / "run", "--workflow", PROJECT / "workflows/paper.toml"),
    ):
        assert "cannot lock files" in epitransfer(*words).stderr


def test_the_list_of_deliveries_names_each_refusal(tmp_path):
    flights = [
        SeasonFlight("may", "failed with exit code 8", "good", accepted=False),
        SeasonFlight("june", "failed with exit code 3"),
        SeasonFlight("july", "up to date", "good"),
    ]
    page = write_list(tmp_path, list_deliveries(flights)).read_text("utf-8")
    assert re.findall(r"<bdi>(.*?)<.*\n.*>(.*?)\.</b>", page) == [
        ("may", "Not accepted"),
        ("june", "The flight has failed"),
    ]
