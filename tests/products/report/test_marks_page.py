"""The page for marks in a real browser, driven by mouse and keys."""

import json
import time
from dataclasses import replace
from functools import partial
from pathlib import Path

import cv2
import numpy as np
import pytest

from epitransfer.pipeline.core.workers.work import Work
from epitransfer.pipeline.inputs.readers.text.control_points import load_control_points, parse_control_points
from epitransfer.pipeline.products.marking.gcp_file import format_gcp_list, load_points
from epitransfer.pipeline.products.marking.loose_maps import copy_photos
from epitransfer.pipeline.products.marking.survey_marks import mark_survey
from epitransfer.pipeline.products.report.marks_page import render_marks_page
from tests.support.browser import chromium, opened
from tests.support.flights import epitransfer, run_flight, write_small_flight
from tests.support.scenes.target_scenes import loosen, write_target_scene
from tests.support.web_page import DESKTOP, PHONE, TABLET, in_browser, press_pointer

pytestmark = [pytest.mark.slow, in_browser]
MARKUP = '</script><img src=x onerror="document.title=1">'


class MarksPage:
    def __init__(self, tab, downloads):
        self.tab, self.downloads = tab, downloads
        tab.ask("Emulation.setDeviceMetricsOverride", width=1366, height=768, deviceScaleFactor=1, mobile=False)
        tab.ask("Page.setDownloadBehavior", behavior="allow", downloadPath=str(downloads))

    def load(self, path):
        self.tab.value("window.isOld = true")
        self.tab.ask("Page.navigate", url=path.as_uri())
        self.tab.wait_for("!window.isOld && document.readyState === 'complete'")

    def text(self, name):
        return self.tab.value(f"document.getElementById('{name}').textContent")

    def press(self, *keys):
        for key in keys:
            self.tab.ask(
                "Input.dispatchKeyEvent", type="keyDown", key=key, modifiers=8 * (len(key) == 1 and key.isupper())
            )

    def images(self):
        return self.tab.value("[...document.querySelectorAll('figcaption .name')].map(one => one.textContent)")

    def locate(self, view, pixel):
        return self.tab.value(
            f"(tile => {{ const box = tile.canvas.getBoundingClientRect(), at = placement(tile).transformPoint("
            f"{{x: {pixel[0]}, y: {pixel[1]}}}); return [box.left + at.x, box.top + at.y]; }})(tiles[{view}])"
        )

    def click(self, view, pixel):
        press_pointer(self.tab, self.locate(view, pixel), times=2)

    def save(self):
        file = self.downloads / "gcp_list.txt"
        file.unlink(missing_ok=True)
        self.press("s")
        for _ in range(1200):
            if file.exists() and file.stat().st_size:
                break
            time.sleep(0.1)
        return file.read_bytes()

    def open_list(self, path):
        field = self.tab.ask("Runtime.evaluate", expression="document.getElementById('file')")["result"]["objectId"]
        self.tab.ask("DOM.setFileInputFiles", files=[str(path)], objectId=field)
        self.tab.wait_for(f"document.getElementById('message').textContent.includes('{path.name}')")


@pytest.fixture
def page(tmp_path):
    with opened(chromium()) as tab:
        yield MarksPage(tab, tmp_path / "downloads")
        assert not [one for one in tab.events if one["method"] in ("Runtime.exceptionThrown", "Log.entryAdded")]
        requests = [
            one["params"]["request"]["url"] for one in tab.events if one["method"] == "Network.requestWillBeSent"
        ]
        assert all(url.startswith(("file:", "data:", "blob:")) for url in requests)


def marks_of(listed):
    return {(listed.points[m.point_index].name, m.image): (m.u_px, m.v_px) for m in listed.image_points}


def test_mark_correct_save_and_run_again(page, tmp_path):
    flight = write_small_flight(tmp_path / "flight")
    run = run_flight(flight, tmp_path / "run", "--to", "fuse")
    true = load_control_points(str(flight / "gcp_list.txt"))
    pixels, survey, out = marks_of(true), tmp_path / "survey.csv", tmp_path / "marks"
    survey.write_text("".join("{},{},{},{}\n".format(point.name, *point.xyz) for point in true.points))
    done = epitransfer("marks", run, "--points", survey, "--crs", true.crs.srs, "--out", out, "--jobs", 1)
    assert done.returncode == 0, done.stderr
    page.load(out / "index.html")
    for _ in true.points:
        name = page.text("name")
        views = [(view, pixels[name, image]) for view, image in enumerate(page.images()) if (name, image) in pixels]
        page.press("X")
        for view, pixel in views[:3]:
            page.click(view, pixel)
        if name == "gcp02":
            # The other crops have moved to the point.
            view, pixel = views[3]
            assert page.tab.value(f"tiles[{view}].middle") == pytest.approx(pixel, abs=3.0)
            page.click(view, np.add(pixel, (9.0, -9.0)))
            assert "do not show the same place" in page.text("note")
            page.click(view, pixel)
            assert "do not show the same place" not in page.text("note")
        page.press(*["c"] * (name == "gcp04"), "ArrowDown")
    page.load(out / "index.html")
    assert "not saved" in page.text("summary")
    saved = marks_of(parse_control_points(page.save()))
    assert "not saved" not in page.text("summary")
    assert {name for name, _ in saved} >= {"gcp01", "gcp02", "CHK-gcp04"}
    for (name, image), pixel in saved.items():
        assert pixel == pytest.approx(pixels[name.removeprefix("CHK-"), image], abs=0.3)

    done = epitransfer("refine", run, "--set", f"refine.control_points={page.downloads / 'gcp_list.txt'}", "--jobs", 1)
    assert done.returncode == 0, done.stderr
    (checked,) = json.loads((run / "manifest.json").read_text())["stages"]["refine"]["facts"]["checkpoints"]["points"]
    assert checked["name"] == "CHK-gcp04"
    assert np.all(np.abs(checked["error_m"]) < 3.0 * np.array(checked["sigma_m"]))


# Lets the first document press the keys of the second.
REMOTE = """<script>
onmessage = event => { KEYS[event.data](true); parent.postMessage(event.data, "*"); };
parent.postMessage("ready", "*");
</script>"""


def test_a_second_tab_erases_no_work(page, tmp_path):
    scene = write_target_scene(tmp_path / "photos", [("disc", 12)] * 6, seed=5, false_targets=False)
    marked = mark_survey(scene.survey, scene.site, Work())
    images = {photo.frame_id: f"{photo.frame_id}.jpg" for photo in scene.site.photos}
    text = render_marks_page(marked, images, Path("run"))
    (tmp_path / "index.html").write_text(text, encoding="utf-8")
    (tmp_path / "other.html").write_text(text + REMOTE, encoding="utf-8")
    page.tab.ask("Page.setBypassCSP", enabled=True)
    page.load(tmp_path / "index.html")
    names = {name for name, _ in marks_of(parse_control_points(page.save()))}
    # A frame is a second document with the same storage, as a tab is.
    page.tab.value("onmessage = event => window.answer = event.data; true")
    page.tab.value("document.body.append(Object.assign(document.createElement('iframe'), {src: 'other.html'}))")
    page.tab.wait_for("window.answer === 'ready'")

    def press_in_other(key):
        page.tab.value(f"frames[0].postMessage('{key}', '*')")
        page.tab.wait_for(f"window.answer === '{key}'")

    page.press("X")
    press_in_other("arrowdown")
    press_in_other("x")
    page.tab.wait_for("!state.marks[1].some(counts)")
    page.press("u")
    page.load(tmp_path / "index.html")
    rejected = {point.name for point in scene.survey.points[:2]}
    assert rejected < names
    assert {name for name, _ in marks_of(parse_control_points(page.save()))} == names - rejected


def test_proposals_lists_and_names(page, tmp_path):
    scene = write_target_scene(tmp_path / "photos", [("disc", 12)] * 6, seed=5, false_targets=False)
    first, *others = scene.survey.points
    wrong = replace(first, name=MARKUP, xyz=(round(first.xyz[0] + 2.0, 3), *first.xyz[1:]))
    marked = mark_survey(replace(scene.survey, points=(*others, wrong)), scene.site, Work())
    images = {photo.frame_id: f"{photo.frame_id}.jpg" for photo in scene.site.photos}
    (tmp_path / "index.html").write_text(render_marks_page(marked, images, Path("run")), encoding="utf-8")
    (tmp_path / "found.txt").write_text(format_gcp_list(marked, images))
    found = load_control_points(str(tmp_path / "found.txt"))
    page.load(tmp_path / "index.html")
    assert marks_of(parse_control_points(page.save())) == marks_of(found)

    # The target is drawn where its mark is: in the middle of the tile.
    page.press("h")
    page.tab.wait_for("tiles[0].picture.complete && (draw(tiles[0]), true)")
    page.tab.picture(tmp_path / "screen.png", whole=False)
    x, y = page.tab.value("(b => [b.x + b.width / 2, b.y + b.height / 2])(tiles[0].canvas.getBoundingClientRect())")
    red = cv2.getRectSubPix(cv2.imread(str(tmp_path / "screen.png"))[..., 2], (121, 121), (x - 0.5, y - 0.5))
    assert np.argwhere(red > 0.85 * red[60, 60]).mean(axis=0) == pytest.approx((60.0, 60.0), abs=1.5)

    page.press("n")
    assert page.text("name") == MARKUP
    assert page.tab.value("document.images.length") == 0
    page.press("a", "a", "x")
    assert page.text("residual").startswith("off by 2.0 m across")
    assert sum(name == MARKUP for name, _ in marks_of(parse_control_points(page.save()))) == 2

    extra = "\t".join([*map(str, others[0].xyz), "1.5", "2.5", "elsewhere.jpg", others[0].name])
    (tmp_path / "longer.txt").write_text(f"{(tmp_path / 'found.txt').read_text()}{extra}\n".replace("\t", " "))
    page.open_list(tmp_path / "longer.txt")
    longer = marks_of(found) | {(others[0].name, "elsewhere.jpg"): (1.5, 2.5)}
    assert marks_of(parse_control_points(page.save())) == longer
    (tmp_path / "foreign.txt").write_text("EPSG:32617\n1 2 3 4 5 a.jpg z\n")
    page.open_list(tmp_path / "foreign.txt")
    assert "was not opened" in page.text("message")
    rows = (tmp_path / "found.txt").read_text().splitlines()[1:]
    for name, head in (("headless.txt", []), ("elsewhere.txt", ["EPSG:25832"])):
        (tmp_path / name).write_text("\n".join([*head, *rows]))
        page.open_list(tmp_path / name)
        assert "was not opened: its first line" in page.text("message")
    page.press("u")
    assert MARKUP in {name for name, _ in marks_of(parse_control_points(page.save()))}


@pytest.mark.parametrize("size", [DESKTOP, TABLET, PHONE])
def test_a_click_chooses_and_only_a_drag_or_a_double_click_changes(page, tmp_path, size):
    scene = write_target_scene(tmp_path / "photos", [("disc", 12)] * 6, seed=5, false_targets=False)
    marked = replace(mark_survey(scene.survey, scene.site, Work()), outside=[MARKUP])
    images = {photo.frame_id: f"DJI_20240601081200_{photo.frame_id}.jpg" for photo in scene.site.photos}
    (tmp_path / "index.html").write_text(render_marks_page(marked, images, Path("run")), encoding="utf-8")
    tab, press = page.tab, partial(press_pointer, page.tab, by_finger=size == PHONE)
    tab.ask(
        "Emulation.setDeviceMetricsOverride", width=size[0], height=size[1], deviceScaleFactor=1, mobile=size == PHONE
    )
    tab.ask("Emulation.setTouchEmulationEnabled", enabled=size == PHONE)
    page.load(tmp_path / "index.html")
    assert f"{MARKUP} is not on the map" in tab.value("document.querySelector('nav').textContent")
    assert tab.value("document.documentElement.scrollWidth") == size[0]
    places = "[...document.querySelectorAll('button, canvas')].map(a => a.getBoundingClientRect().toJSON())"
    before, first = tab.value(places), tab.value("state.marks[0]")
    pixel = np.array(first[0]["pixel"])

    press(tab.value("(b => [b.x + 9, b.y + 9])(tiles[1].figure.lastChild.getBoundingClientRect())"))
    assert tab.value("active") == 1
    press(page.locate(0, pixel + 9.0))
    assert tab.value("[active, state.marks[0]]") == [0, first]
    press(page.locate(0, pixel), to=page.locate(0, pixel + 12.0))
    assert tab.value("state.marks[0][0].pixel") == pytest.approx(pixel + 12.0, abs=0.5)
    press(page.locate(0, pixel - 9.0), times=2)
    assert tab.value("state.marks[0][0].pixel") == pytest.approx(pixel - 9.0, abs=0.5)
    assert tab.value(places) == before
    page.press("u", "u")
    assert tab.value("[state.marks[0], earlier.length]") == [first, 0]


def test_three_points_in_whole_photos_predict_the_others(page, tmp_path):
    scene = write_target_scene(tmp_path / "taken", [("cross", 20)] * 6, seed=4)
    site = loosen(scene.site)
    photos = {photo.frame_id: photo for photo in scene.true_photos}
    images = {name: f"{name}.jpg" for name in photos}

    def load(marked):
        (tmp_path / "index.html").write_text(render_marks_page(marked, images, Path("run")), encoding="utf-8")
        page.load(tmp_path / "index.html")

    def true_pixels(point):
        return np.array([photos[Path(image).stem].project(scene.places_m[point]) for image in page.images()])

    copy_photos(site.photos, tmp_path, Work())
    load(mark_survey(scene.survey, site, Work()))
    for point in (0, 2, 4):
        assert "the others are predicted" in page.text("note")
        while np.any(np.abs(true_pixels(point)[0] - (500, 375)) > 350):
            page.press("ArrowRight")
        page.click(0, true_pixels(point)[0])
        # One mark brings up the other photos, each with the point near its middle.
        assert len(page.images()) > 2
        assert page.tab.value("tiles.map(tile => tile.middle)") == pytest.approx(true_pixels(point), abs=4.0)
        page.click(1, true_pixels(point)[1])
        page.press("ArrowDown", "ArrowDown")
    for point in (1, 3, 5):
        page.press("ArrowDown")
        assert page.text("name") == f"p{point}"
        assert page.tab.value("tiles.map(tile => tile.middle)") == pytest.approx(true_pixels(point), abs=5.0)
        page.press("ArrowDown")
    page.tab.wait_for("tiles.every(tile => tile.full?.naturalWidth === 1000)")

    page.save()
    marked = mark_survey(load_points(str(page.downloads / "gcp_list.txt")), site, Work())
    assert all(len(errors) > 1 for name, errors in scene.errors_px(marked).items() if name in ("p1", "p3", "p5"))
    load(marked)
    assert page.text("summary").startswith("6 of 6 points marked")
    assert page.tab.value("Math.max(...fits.map(fit => Math.hypot(...fit.off)))") < 0.3
