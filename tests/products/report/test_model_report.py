"""The report of a run that has a model, but no map from above."""

import json
import re

import numpy as np
import pytest

from epitransfer.pipeline.products.report import map_layers
from tests.support.browser import chromium, errors, opened
from tests.support.files.drawing_files import write_dxf_lines
from tests.support.flights import copied, epitransfer
from tests.support.web_page import in_browser


@pytest.fixture(scope="module", params=["no layers", "little ground"])
def report(request, small_run, tmp_path_factory):
    folder = tmp_path_factory.mktemp("model")
    run = copied(small_run, folder / "run")
    plan = write_dxf_lines(folder / "plan.dxf", {}, "0 CIRCLE 8 pond 10 738700 20 4153830 40 2")
    with pytest.MonkeyPatch.context() as patch:
        if request.param == "no layers":
            patch.setattr(map_layers, "build_map_layers", lambda *_: ())
        else:
            patch.setattr("epitransfer.pipeline.products.report.page.measure_ground_share", lambda *_: 0.1)
        done = epitransfer("report", run, "--jobs", 1, f"--set=report.overlays={plan}")
    assert done.returncode == 0, done.stderr
    assert "the overlays are not drawn" in done.stderr
    return run / "report" / "index.html"


@pytest.mark.costly
def test_it_opens_with_the_model_as_the_photos_see_it(report):
    page = report.read_text("utf-8")
    figures = re.findall(r'<figure id="(.*?)"', page)
    assert figures[:3] == ["cloud", "timeline", "flight"]
    assert figures.count("cloud") == 1
    assert page.index('<figure id="cloud"') < page.index("Technical details")
    figure = json.loads(re.search(r'(?s)<figure id="cloud".*?application/json">(.*?)</script>', page)[1])
    eye = figure["layout"]["scene"]["camera"]["eye"]
    # The photos look 30° east of north, and 20° down.
    assert np.degrees(np.arctan2(-eye["x"], -eye["y"])) == pytest.approx(30.0, abs=5.0)
    assert np.degrees(np.arctan2(eye["z"], np.hypot(eye["x"], eye["y"]))) == pytest.approx(20.0, abs=5.0)


@pytest.mark.slow
@in_browser
def test_the_model_is_drawn_on_the_first_screen(report):
    with opened(chromium()) as tab:
        tab.ask("Page.navigate", url=report.as_uri())
        tab.wait_for("Boolean(document.querySelector('#opening .gl-container canvas'))")
        assert tab.value("document.querySelector('#opening .plot').getBoundingClientRect().bottom < innerHeight")
        assert not errors(tab.events)
