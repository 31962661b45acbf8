"""Each `--json` prints one object that a strict parser reads, for each kind of input."""

import json
import math
from pathlib import Path

import pandas as pd
import pytest
import shapely

from epitransfer.stages.commands.app import COMMANDS
from epitransfer.stages.commands.json_output import format_json
from epitransfer.stages.engine.registry import STAGES
from tests.support.files import dji_records
from tests.support.files.flight_logs import write_logs
from tests.support.files.video_files import write_video
from tests.support.flights import copied, epitransfer
from tests.support.scenes.volume_scenes import areas


def answer(*words):
    done = epitransfer(*words, "--json")
    assert done.returncode == 0, (words, done.stderr)
    return json.loads(done.stdout, parse_constant=lambda name: pytest.fail(f"{name} in the answer to {words}"))


def test_numbers_that_json_lacks_become_null():
    assert format_json({"a": [math.nan, -math.inf, 0.1], "NaN": Path("b")}) == '{"a": [null, null, 0.1], "NaN": "b"}'


@pytest.mark.parametrize(
    ("words", "code"),
    [("run --photos a --set depth.range=1", "E-CONFIG-06"), ("status", "E-USAGE"), ("init nowhere", "E-INIT-02")],
)
def test_an_error_is_an_answer_too(words, code, tmp_path):
    done = epitransfer(*words.split(), "--json", cwd=tmp_path)
    answer = json.loads(done.stdout)
    assert (answer["error"]["code"], answer["exit_code"]) == (code, done.returncode)


@pytest.mark.parametrize("words", ["ingest run --photos nowhere", "inspect nowhere"])
def test_a_bad_file_gives_only_its_error(tmp_path, words):
    done = epitransfer(*words.split(), "--json", cwd=tmp_path)
    assert (done.returncode, json.loads(done.stdout).keys()) == (3, {"error", "exit_code"})


def test_inspect_leaves_out_what_a_log_does_not_know(small_flight):
    (log,) = answer("inspect", small_flight / "logs" / "flight.BIN")["sources"]
    assert log["positions"]
    assert all(None not in stream.values() for stream in log["positions"])


@pytest.mark.slow
def test_inspect_answers_for_each_kind_of_input(small_flight, small_run, tmp_path):
    (tmp_path / "record.txt").write_bytes(dji_records.record(dji_records.flight(), 12))
    (tmp_path / "poses.txt").write_text("".join(f"{1717230000 + k}.0 {k} 0 0 0 0 0 1\n" for k in range(5)))
    sources = [
        *write_logs(small_flight, tmp_path).values(),
        *tmp_path.glob("*.txt"),
        write_video(tmp_path / "flight.mp4"),
        small_flight / "photos",
        small_flight / "lidar",
        small_run,
        *small_run.glob("*.parquet"),
    ]
    for source in sources:
        assert answer("inspect", source)["sources"][0]["kind"], source


@pytest.mark.real
@pytest.mark.parametrize("kind", ["logs", "bags", "lidar", "photos", "flights"])
def test_inspect_answers_for_real_files(shared, kind):
    assert len(answer("inspect", shared / "data" / kind)["sources"]) > 0


@pytest.mark.slow
@pytest.mark.shares_stages
def test_every_other_command_answers(small_flight, small_run, tmp_path):
    run = copied(small_run, tmp_path / "run")
    middle = shapely.Point(pd.read_parquet(run / "points", columns=["x", "y"]).median())
    areas(tmp_path / "area.geojson", list(middle.buffer(8.0).exterior.coords))
    arguments = {
        "schema": [],
        "config": [],
        "doctor": [],
        "inspect": [run],
        "status": [run],
        "grids": [],
        "collect": [run, "--to", tmp_path / "dataset"],
        "run": ["--out", run],
        "export": [run, "--to", tmp_path / "points.laz"],
        "volume": [run, "--area", tmp_path / "area.geojson"],
        "compare": [run, small_run, "--out", tmp_path / "changes"],
        "marks": [run, "--points", small_flight / "gcp_list.txt", "--out", tmp_path / "marks"],
        **{name: [run] for name in STAGES},
    }
    assert [name for name in COMMANDS if "--json" not in epitransfer(name, "--help").stdout] == ["models"]
    for name, words in arguments.items():
        assert answer(name, *words)
    assert answer("models", "list")["models"]
