"""The pairs in the report and as a picture; the report on a phone and on paper."""

import base64
import time

import numpy as np
import pyarrow.parquet as pq
import pytest
from PIL import Image

from epitransfer.pipeline.products.report.pair_figures import pair_figures
from tests.support.browser import chromium, errors, opened
from tests.support.flights import copied, epitransfer
from tests.support.report_figures import gathered
from tests.support.web_page import in_browser


@pytest.fixture(scope="module")
def page(small_run, tmp_path_factory):
    run = copied(small_run, tmp_path_factory.mktemp("pairs") / "run")
    epitransfer("report", run, "--jobs", 1).check_returncode()
    return run / "report/index.html"


def test_the_plot_counts_every_candidate_and_draws_the_limits(small_run):
    run = gathered(small_run)
    plot, _ = pair_figures(run)
    counts = [int(trace["name"].rpartition("(")[2][:-1]) for trace in plot.traces]
    assert sum(counts) == run.pairs.num_rows
    (box,) = plot.layout["shapes"]
    assert (box["x0"], box["x1"]) == (3.0, 16.0)
    assert 100.0 * np.sinh(box["y0"]) == pytest.approx(50.0)


@pytest.mark.costly
def test_the_picture_of_a_pair_has_its_epipole_where_the_table_has_it(small_run, tmp_path):
    pairs = pq.read_table(small_run / "pairs.parquet").to_pandas()
    width = pq.read_table(small_run / "cameras.parquet")["width"][0].as_py()
    pair = pairs[pairs.selected & pairs.epipole_u.between(0, width) & pairs.epipole_v.between(10, width / 2)].iloc[0]
    backwards = f"{pair.src_frame_id}~{pair.ref_frame_id}"
    run = copied(small_run, tmp_path / "run")
    done = epitransfer("export", run, "--product", "pair", "--pair", backwards, "--to", tmp_path / "a.png")
    assert pair.pair_id in done.stdout, done.stderr
    picture = np.asarray(Image.open(tmp_path / "a.png"))
    # The first photo is 640 px wide, and begins below the titles.
    left = picture[86 : 86 + 480, 10:650]
    is_red = (left == (255, 0, 0)).all(axis=2)
    u, v = np.round(np.array([pair.epipole_u, pair.epipole_v]) * 640 / width).astype(int)
    assert is_red[max(v - 8, 0) : v + 8, u - 8 : u + 8].sum() > 60
    assert picture.shape[0] > 2 * 480

    wrong = epitransfer("export", run, "--product", "pair", "--pair", "a~b", "--to", tmp_path / "b.png")
    assert wrong.returncode == 2
    assert "such as DJI_" in wrong.stderr


@pytest.mark.slow
def test_a_pair_has_a_picture_right_after_match(small_flight, tmp_path):
    run, to = tmp_path / "run", tmp_path / "a.png"
    epitransfer("run", small_flight / "workflow.toml", "--out", run, "--to", "pair", "--jobs", 1).check_returncode()
    assert "--to match" in epitransfer("export", run, "--to", to).stderr
    epitransfer("run", "--out", run, "--to", "match", "--jobs", 1).check_returncode()
    assert "inliers" in epitransfer("export", run, "--to", to).stdout
    assert Image.open(to).height < 2 * 480


@pytest.mark.slow
@in_browser
def test_a_chosen_row_is_marked_in_the_plan(page):
    pairs = pq.read_table(page.parents[1] / "pairs.parquet").to_pandas()
    pair = pairs[~pairs.selected].iloc[0]
    with opened(chromium()) as tab:
        tab.ask("Page.navigate", url=page.as_uri())
        tab.wait_for("document.readyState === 'complete'")
        tab.value("document.getElementById('pair-search').focus()")
        tab.ask("Input.insertText", text=pair.pair_id)
        row = "document.querySelector('#pair-rows tr')"
        assert f"rejected: {pair.reason.split()[0]}" in tab.value(f"{row}.innerText")
        tab.value(f"{row}.click()")
        traces = "document.querySelector('#flight .plot').data"
        x, y = tab.value(f"(one => [one.x, one.y])({traces}.find(one => one.name === 'chosen pair'))")
        assert not errors(tab.events)
    assert np.hypot(np.ptp(x), np.ptp(y)) == pytest.approx(pair.baseline_m, abs=1.0)


@pytest.mark.slow
@in_browser
def test_on_a_phone_a_swipe_scrolls_and_on_paper_it_has_at_most_twelve_pages(page):
    with opened(chromium()) as tab:
        tab.ask("Emulation.setDeviceMetricsOverride", width=390, height=720, deviceScaleFactor=1, mobile=True)
        tab.ask("Emulation.setTouchEmulationEnabled", enabled=True)
        tab.ask("Page.navigate", url=page.as_uri())
        tab.wait_for("document.readyState === 'complete'")
        for figure in ("#map", "#flight .plot"):
            tab.value(f"document.querySelector('{figure}').scrollIntoView({{behavior: 'instant', block: 'center'}})")
            time.sleep(1.0)
            before = tab.value("scrollY")
            tab.ask("Input.dispatchTouchEvent", type="touchStart", touchPoints=[{"x": 200, "y": 450}])
            for y in range(430, 250, -20):
                tab.ask("Input.dispatchTouchEvent", type="touchMove", touchPoints=[{"x": 200, "y": y}])
            tab.ask("Input.dispatchTouchEvent", type="touchEnd", touchPoints=[])
            tab.wait_for(f"scrollY > {before + 100}")
        assert tab.value("document.querySelector('#flight .plot')._fullLayout._size.w") > 240
        assert tab.value("document.documentElement.scrollWidth") == 390
        pdf = base64.b64decode(tab.ask("Page.printToPDF", preferCSSPageSize=True)["data"])
    assert 4 < pdf.count(b"/Type /Page\n") <= 12
