"""The site of a comparison."""

import shutil

import numpy as np
import pytest
from PIL import Image

from epitransfer.pipeline.products.report.web_pages import read_site
from tests.support.browser import chromium, errors, opened, requests
from tests.support.flights import copied, epitransfer
from tests.support.scenes.changed_hills import MIDDLE, PILE, PIT, flown, hills
from tests.support.web_page import DESKTOP, PHONE, WebPage, in_browser

MARKUP = "<img src=x onerror=\"document.title='1'\"> Łódź"


def compare(before, after, out, *more):
    done = epitransfer("compare", before, after, "--out", out, "--jobs", 1, *more)
    assert done.returncode == 0, done.stderr
    return done


@pytest.fixture(scope="module")
def site(tmp_path_factory):
    folder = tmp_path_factory.mktemp("hills")
    flown(folder / "may", 1)
    flown(folder / MARKUP, 2, later=True, tilt=0.03)
    compare(folder / "may", folder / MARKUP, folder / "out")
    return folder / "out"


@pytest.mark.slow
def test_only_significant_changes_are_painted(site):
    changes = read_site(site)["changes"]
    picture = np.asarray(Image.open(site / "files" / changes["picture"])).astype(int)
    west, _, east, north = changes["box"]
    for place, sign in ((PILE, 1), (PIT, -1)):
        x, y = (MIDDLE + place - (west, north)) * picture.shape[1] / (east - west)
        red, _, blue, alpha = picture[int(-y), int(x)]
        assert (np.sign(red - blue), alpha > 200) == (sign, True)
    assert np.mean(picture[..., 3] > 0) < 0.03


@pytest.mark.slow
@in_browser
@pytest.mark.parametrize("size", [DESKTOP, PHONE], ids=["desktop", "phone"])
def test_both_flights_are_linked_and_measured(site, size):
    with opened(chromium()) as tab:
        page = WebPage(tab, (site / "index.html").as_uri(), size)
        assert tab.value("[document.documentElement.scrollWidth, document.documentElement.scrollHeight]") == [*size]
        assert (page.text("#map .date"), page.text("#later .date")) == ("may", MARKUP)
        assert tab.value("document.title") == f"Changes from may to {MARKUP}"

        def view(name):
            return tab.value(f"{name}.getBounds().toBBoxString().split(',').map(Number)")

        for moved in ("webMap", "laterMap"):
            before = view(moved)
            tab.value(f"void {moved}.panBy([40, 20], {{animate: false}}).zoomIn(0.3, {{animate: false}})")
            assert view("webMap") == pytest.approx(view("laterMap"), abs=0.5)
            assert view(moved) != pytest.approx(before, abs=3.0)

        tab.value("(a => { a.selectedIndex = 1; a.onchange() })(document.getElementById('areas'))")
        pile = MIDDLE + PILE
        assert np.reshape(view("laterMap"), (2, 2)).mean(axis=0) == pytest.approx(pile, abs=2.0)
        page.click(pile)
        # The mean of the cone in a cell of 2 m, with its tip at a corner.
        assert page.numbers("Change")[0] == pytest.approx(2.65, abs=0.2)
        assert "m, significant" in page.text("#results")
        # The later map is shifted and tilted, which is no change.
        page.click(beside := pile + np.array([-11.0, 0.0]))
        assert "not significant" in page.text("#results")
        assert page.all_numbers("Height") == pytest.approx([hills(beside)] * 2, abs=0.12)

        page.press("line")
        page.click(beside, pile)
        rises = page.all_numbers("Rise", -1)
        assert rises[1] - rises[0] == pytest.approx(3.4, abs=0.5)
        assert tab.value("document.querySelectorAll('#results path:not(.filled)').length") == 2
        page.choose("layer", "Sigma")
        assert tab.value("document.querySelector('#later img[src*=later_sigma_]').naturalWidth") == 512
        page.press("changes")
        assert not tab.value("document.querySelector('img[src*=changes]')")
        assert not errors(tab.events)
        assert not requests(tab.events)


@pytest.mark.slow
def test_flights_show_their_photos_if_they_have_them(small_run, tmp_path):
    first, second = (copied(small_run, tmp_path / name) for name in ("first", "second"))
    in_feet = epitransfer("run", "--out", second, "--set", "ingest.crs=EPSG:2284+6360", "--to", "fuse", "--jobs", 1)
    assert in_feet.returncode == 0, in_feet.stderr
    compare(first, second, tmp_path / "out")
    site = read_site(tmp_path / "out")
    assert site["later"]["pyramid"]["box"] == pytest.approx(site["pyramid"]["box"], abs=3.0)
    for flight in (site, site["later"]):
        assert [one["name"] for one in flight["layers"]] == ["Orthophoto", "Surface", "Sigma"]
        assert flight["errors"]["map"] > 0.0

    shutil.rmtree(second / "depths")
    compare(first, second, tmp_path / "less")
    assert [one["name"] for one in read_site(tmp_path / "less")["later"]["layers"]] == ["Surface", "Sigma"]
    compare(first, second, tmp_path / "none", "--no-site")
    assert not (tmp_path / "none" / "files").exists()
