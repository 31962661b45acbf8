"""The report of a run that has stopped: it shows the cause, in a browser too."""

import base64
import json
import re
import shlex
import shutil

import numpy as np
import pyarrow.parquet as pq
import pytest
from PIL import Image

from tests.support.browser import chromium, errors, opened
from tests.support.files.lidar_files import some_points, write_tile
from tests.support.flights import copied, epitransfer
from tests.support.web_page import in_browser

pytestmark = pytest.mark.costly


def stop(run, *arguments, code):
    """The page of a run that stops."""
    done = epitransfer("run", *arguments, "--out", run, "--jobs", 1, "--json")
    assert done.returncode in (3, 4, 5), done.stderr
    error = json.loads(done.stdout)["error"]
    assert error["code"] == code
    assert error["report"] == str(run / "report/index.html")
    assert error["report"] in done.stderr
    return run / "report/index.html", error


def list_figures(page):
    return re.findall(r'<figure id="(.*?)"', page.read_text("utf-8"))


def hide_the_ground(photos, folder):
    folder.mkdir()
    for seed, file in enumerate(sorted(photos.glob("*.JPG"))):
        with Image.open(file) as photo:
            noise = np.random.default_rng(seed).integers(100, 140, (photo.height, photo.width, 3), np.uint8)
            Image.fromarray(noise).save(folder / file.name, exif=photo.info["exif"], xmp=photo.info.get("xmp"))
    return folder


@pytest.fixture
def wrong_clock(small_flight, tmp_path):
    """Photos that show their motion would overrule the offset."""
    photos = hide_the_ground(small_flight / "bare", tmp_path / "photos")
    settings = "--set", f"ingest.photos={photos}", "--set", "ingest.clock_offset_s=7200"
    return stop(tmp_path / "run", small_flight / "workflow_bin.toml", *settings, code="E-CLOCK-02")


@pytest.fixture
def other_log(small_flight, shared, tmp_path):
    log = shared / "cases/flights/ardupilot_forward/flight.BIN"
    return stop(tmp_path / "run", small_flight / "workflow_bin.toml", "--set", f"ingest.logs={log}", code="E-CLOCK-02")


@pytest.fixture
def no_pair(small_run, tmp_path):
    return stop(copied(small_run, tmp_path / "run"), "--set", "pair.baseline_m=[200,300]", code="E-PAIR-01")


@pytest.fixture
def no_match(small_flight, tmp_path):
    photos = hide_the_ground(small_flight / "photos", tmp_path / "photos")
    return stop(tmp_path / "run", "--photos", photos, code="E-MATCH-01")


@pytest.fixture
def no_overlap(small_run, tmp_path):
    tile = write_tile(tmp_path / "far.laz", some_points())
    settings = "--set", f"score.lidar={tile}", "--set", "score.lidar_height_datum=navd88"
    return stop(copied(small_run, tmp_path / "run"), *settings, code="E-SCORE-03")


@pytest.mark.slow
@in_browser
@pytest.mark.parametrize(
    ("broken", "first"),
    [
        ("wrong_clock", "timeline"),
        pytest.param("other_log", "timeline", marks=pytest.mark.real),
        ("no_pair", "candidates"),
        ("no_match", "pair-typical"),
        ("no_overlap", "timeline"),
    ],
)
def test_the_first_screen_has_the_error_and_its_hint(request, broken, first):
    page, error = request.getfixturevalue(broken)
    assert list_figures(page)[0] == first
    with opened(chromium()) as tab:
        tab.ask("Page.navigate", url=page.as_uri())
        tab.wait_for("document.readyState === 'complete'")
        assert tab.value("document.getElementById('stop').getBoundingClientRect().bottom < innerHeight / 2")
        text = tab.value("document.getElementById('stop').innerText")
        tab.value(f"document.getElementById('{first}').scrollIntoView({{behavior: 'instant'}})")
        tab.wait_for(f"Boolean(document.querySelector('#{first} :is(img, .main-svg)'))")
        assert not errors(tab.events)
    assert error["message"] in text
    assert error["hint"][-25:] in text
    assert str(page.parents[2]) not in text


def test_the_timeline_has_the_photos_before_and_after_a_wrong_offset(wrong_clock):
    page, _ = wrong_clock
    timeline = json.loads(re.search(r'(?s)<figure id="timeline".*?json">(.*?)</script>', page.read_text("utf-8"))[1])
    lanes = {(one["name"], one["yaxis"]): one["x"]["bdata"] for one in timeline["traces"]}
    times_s = {key: np.frombuffer(base64.b64decode(data)) / 1e3 for key, data in lanes.items()}
    assert times_s["photos", "y2"] - times_s["photos", "y"] == pytest.approx(7200.0)
    # The camera's clock of the example is 37 s slow.
    apart_s = np.abs(times_s["photos", "y"][:, None] + 37.0 - times_s["events in flight.BIN", "y"])
    assert apart_s.min(axis=1).max() < 1.0


def test_a_flight_without_a_pair_keeps_its_candidates_and_its_hint_works(no_pair):
    page, error = no_pair
    run = page.parents[1]
    pairs = pq.read_table(run / "pairs.parquet")
    assert pairs.num_rows >= 5
    assert not any(pairs["selected"].to_pylist())
    assert pairs["epipole_margin_px"].null_count == 0
    assert json.loads(epitransfer("status", run, "--json").stdout)["stages"]["pair"]["status"] == "failed"
    assert epitransfer("match", run).returncode == 5

    done = epitransfer("run", "--out", run, "--to", "fuse", "--jobs", 1, *shlex.split(error["hint"]))
    assert done.returncode == 0, done.stderr
    epitransfer("report", run, "--jobs", 1).check_returncode()
    assert 'id="stop"' not in page.read_text("utf-8")
    assert not (run / "saved").exists()


def test_the_page_of_the_last_map_stays_beside_that_of_a_stop(small_run, tmp_path):
    run = copied(small_run, tmp_path / "run")
    epitransfer("report", run, "--jobs", 1).check_returncode()
    before = shutil.copytree(run / "report", tmp_path / "before")
    for limits in ("[200,300]", "[300,400]"):
        stop(run, "--set", f"pair.baseline_m={limits}", code="E-PAIR-01")
        assert (run / "report/last_map.html").read_bytes() == (before / "index.html").read_bytes()
        assert (run / "report/map.qgs").read_bytes() == (before / "map.qgs").read_bytes()


@pytest.mark.slow
def test_a_report_follows_each_stage(small_flight, tmp_path):
    run = tmp_path / "run"
    new_figures = {"ingest": "flight", "pair": "candidates", "match": "pair-weakest", "refine": "region"}
    for stage, figure in new_figures.items():
        epitransfer("run", small_flight / "workflow.toml", "--out", run, "--to", stage, "--jobs", 1).check_returncode()
        epitransfer("report", run, "--jobs", 1).check_returncode()
        assert figure in list_figures(run / "report/index.html")
        assert f"{stage}.</p>" in (run / "report/index.html").read_text("utf-8")
