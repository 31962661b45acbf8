"""The first screen of the report and its tools, in a real browser, driven by the mouse."""

import json
import re
import time

import laspy
import numpy as np
import pyarrow.parquet as pq
import pyogrio
import pytest
import shapely
from pyproj import Geod, Transformer
from scipy.spatial import KDTree

from tests.support.browser import chromium, errors, opened, requests
from tests.support.flights import change_manifest, copied, epitransfer

pytestmark = [pytest.mark.slow, pytest.mark.skipif(chromium() is None, reason="needs Chromium")]
MARKUP = '</script><img src=x onerror="document.title=1"> Łódź 測量'
PLOT = "document.querySelector('#map .plot')"


class ReportPage:
    def __init__(self, tab, downloads):
        self.tab, self.downloads = tab, downloads
        tab.ask("Emulation.setDeviceMetricsOverride", width=1366, height=768, deviceScaleFactor=1, mobile=False)
        tab.ask("Page.setDownloadBehavior", behavior="allow", downloadPath=str(downloads))

    def load(self, run, *settings):
        done = epitransfer("report", run, "--jobs", 1, *(word for one in settings for word in ("--set", one)))
        assert done.returncode == 0, done.stderr
        self.tab.ask("Page.navigate", url=(run / "report" / "index.html").as_uri())
        self.tab.wait_for("document.getElementById('tools')?.hidden === false")

    def text(self, selector):
        return self.tab.value(f"document.querySelector('{selector}').innerText")

    def number(self, name, which=0):
        line = self.text("#tool-results").partition(name)[2].strip().splitlines()[0]
        return float(re.findall(r"[-+]?[\d,]+\.\d+", line)[which].replace(",", ""))

    def mouse(self, x, y, *kinds):
        for kind in kinds:
            self.tab.ask("Input.dispatchMouseEvent", type=kind, x=x, y=y, button="left", clickCount=1)
        self.tab.value("new Promise(done => setTimeout(() => requestAnimationFrame(done), 20))")

    def press(self, selector):
        box = self.tab.value(f"document.querySelector('{selector}').getBoundingClientRect().toJSON()")
        self.mouse(box["x"] + 8, box["y"] + 8, "mousePressed", "mouseReleased")

    def pixel(self, place):
        """Where plotly draws a place; the tools have a conversion of their own."""
        return self.tab.value(
            f"(({{xaxis: x, yaxis: y}}, box) => [box.x + x._offset + x.l2p({place[0]}), box.y + y._offset + "
            f"y.l2p({place[1]})])({PLOT}._fullLayout, {PLOT}.getBoundingClientRect())"
        )

    def click(self, *places):
        for place in places:
            self.mouse(*self.pixel(place), "mousePressed", "mouseReleased")

    def save(self):
        file = self.downloads / "outlines.geojson"
        self.press("#save")
        for _ in range(600):
            if file.exists() and file.stat().st_size:
                break
            time.sleep(0.1)
        return file


@pytest.fixture
def page(tmp_path):
    with opened(chromium()) as tab:
        yield ReportPage(tab, tmp_path / "downloads")
        assert not errors(tab.events)
        assert not requests(tab.events)


def open_ground(run, flight):
    """Points of the run with level ground all around them, by the LiDAR: x, y, z, sigma; from west to east.

    The page shows the mean of a cell. It is near each of these points, whichever others share the cell.
    """
    table = pq.read_table(run / "points", columns=["x", "y", "z", "sigma_z_m"])
    points = np.column_stack([column.to_numpy() for column in table.columns])
    lidar = np.concatenate([laspy.read(tile).xyz for tile in (flight / "lidar").iterdir()])
    trees = KDTree(lidar[:, :2]), KDTree(points[:, :2])

    def is_level(point):
        near = [tree.query_ball_point(point[:2], 3.0) for tree in trees]
        scatter_m = np.abs(points[near[1], 2] - point[2]).max()
        return len(near[1]) > 9 and np.ptp(lidar[near[0], 2]) < 0.8 and scatter_m < 0.25

    return np.array(sorted(filter(is_level, points), key=lambda point: point[0]))


@pytest.mark.parametrize(("crs", "unit_m"), [("EPSG:32617", 1.0), ("EPSG:2284", 1200 / 3937)])
def test_measure_and_draw(page, small_run, small_flight, tmp_path, crs, unit_m):
    run, ground = copied(small_run, tmp_path / "run"), open_ground(small_run, small_flight)
    if unit_m != 1.0:
        done = epitransfer("run", "--out", run, "--set", f"ingest.crs={crs}+6360", "--to", "fuse", "--jobs", 1)
        assert done.returncode == 0, done.stderr
        ground[:, :2] = np.column_stack(Transformer.from_crs(32617, crs, always_xy=True).transform(*ground.T[:2]))
        ground[:, 2:] /= unit_m
    page.load(run, f"report.title={MARKUP}", f"report.team={MARKUP}")
    assert page.text("h1") == page.tab.value("document.title") == MARKUP
    assert page.text(".kind").endswith(MARKUP)
    for part in ("#verdict", "#map", "#overview", "#tools"):
        assert page.tab.value(f"document.querySelector('{part}').getBoundingClientRect().bottom") < 768

    start, end = ground[0], ground[-1]
    page.click(start)
    assert page.number("Height") == pytest.approx(start[2], abs=0.3 / unit_m)
    assert 0.7 < np.hypot(page.number("Height", 1), page.number("Whole map")) / start[3] < 2.0
    assert page.number("Height", 1) < page.number("Whole map")

    # Moving the map adds no corner, and the next clicks still hit their places.
    page.press("[data-tool=distance]")
    x, y = page.pixel(start)
    page.mouse(x, y, "mousePressed")
    page.mouse(x + 30, y + 20, "mouseMoved", "mouseReleased")
    assert page.pixel(start) == pytest.approx((x + 30, y + 20), abs=2.0)
    page.click(start, end)
    to_degrees = Transformer.from_crs(crs, 4326, always_xy=True).transform
    true_m = Geod(ellps="WGS84").inv(*to_degrees(*start[:2]), *to_degrees(*end[:2]))[2]
    assert true_m > 10.0
    assert page.number("Horizontal distance") == pytest.approx(true_m, abs=0.02)
    assert page.number("Height difference") == pytest.approx((end[2] - start[2]) * unit_m, abs=0.4)
    below, above, line = page.tab.value(
        "document.getElementById('profile').data.map(({x, y}) => [x[0], y[0], x.at(-1), y.at(-1)])"
    )
    assert line == pytest.approx([0.0, start[2], true_m, end[2]], abs=0.3 / unit_m)
    assert below[1] < line[1] < above[1]

    page.press("[data-tool=outline]")
    around = KDTree(ground[:, :2]).query_ball_point(ground[:, :2], 6.0 / unit_m, return_length=True)
    square = ground[np.argmax(around), :2] + np.array([[-5, -5], [-5, 5], [5, 5], [5, -5]]) / unit_m
    page.click(*square[[0, 2, 1, 3, 0]])
    assert "must not cross itself" in page.text("#tool-message")
    for _ in range(3):
        page.press("#undo")
    page.click(*square[[1, 2, 3, 0]])
    assert float(page.text("#outlines").partition(" m²")[0]) == pytest.approx(100.0, abs=0.2)
    page.tab.value("document.querySelector('#outlines input').select()")
    page.tab.ask("Input.insertText", text=MARKUP)
    file = page.save()
    assert page.tab.value(f"{PLOT}.querySelector('.textpoint').textContent") == MARKUP
    assert page.tab.value("document.images.length") == 0
    about, _, (outline,), _ = pyogrio.raw.read(file)
    assert about["crs"] == crs
    assert shapely.from_wkb(outline).hausdorff_distance(shapely.Polygon(square)) < 0.02 / unit_m
    done = epitransfer("volume", run, "--area", file, "--json")
    assert done.returncode == 0, done.stderr
    (pile,) = json.loads(done.stdout)["areas"]
    assert pile["name"] == MARKUP
    assert pile["area_m2"] == pytest.approx(100.0, rel=0.01)


def test_an_unusable_map_shows_no_sigma(page, small_run, small_flight, tmp_path):
    run = copied(small_run, tmp_path / "run")
    change_manifest(run, lambda manifest: manifest["stages"]["refine"]["facts"].update(settled=False))
    page.load(run)
    ground = open_ground(small_run, small_flight)
    page.click(place := ground[len(ground) // 2])
    assert page.number("Height") == pytest.approx(place[2], abs=0.3)
    assert "Do not rely on this map" in page.text("#verdict")
    assert not re.search(r"±|sigma|right to|ingest\.", page.text("#verdict") + page.text("#where"))
