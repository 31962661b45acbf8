"""The web map as a place to work: photos, feet, the layers on the ground, overlays, and tiles without hairlines."""

import json
import re
import shutil
from contextlib import ExitStack
from functools import partial
from http.server import SimpleHTTPRequestHandler

import numpy as np
import pytest
import rasterio
import shapely
from PIL import Image

from epitransfer.pipeline.products.report.web_pages import read_site
from tests.support.browser import chromium, errors, opened, requests
from tests.support.flights import copied, epitransfer
from tests.support.scenes import desk_site
from tests.support.scenes.desk_site import CENTRE, FOOT_M, MAP_CRS, MARKUP, TARGETS
from tests.support.servers.weight_server import running
from tests.support.web_page import (
    DESKTOP,
    PHONE,
    WebPage,
    flatten_tiles,
    in_browser,
    layer_values,
    measure_hairlines,
    read_script,
    write_outline,
)

# Around one house.
PILE = shapely.Point(desk_site.place_on_map(desk_site.SITE.solids[2].centre_in_enu_m)[:2]).buffer(38.0, 2)
RASTERS = {"Terrain": ("terrain",), "Above ground": ("heights",), "Classes": ("classes",)}
RASTERS |= {"VARI": ("index", "--index", "vari", "--cell", 0.19), "Orthophoto": ("orthophoto", "--cell", 0.19)}


def succeed(*arguments):
    done = epitransfer(*arguments)
    assert done.returncode == 0, done.stderr
    return done


def build(photos, folder):
    desk_site.write_desk_run(photos, folder)
    for name, product in RASTERS.items():
        succeed("export", folder / "run", "--product", *product, "--to", folder / f"{name}.tif", "--jobs", 1)
    pile = write_outline(folder / "pile.geojson", PILE, crs=MAP_CRS)
    (folder / "volume.json").write_text(succeed("volume", folder / "run", "--area", pile, "--json").stdout)


@pytest.fixture(scope="module")
def desk(survey, build_once):
    return build_once("desk", partial(build, survey[0]))


def sample(desk, name, place):
    with rasterio.open(desk / f"{name}.tif") as file:
        return float(next(file.sample([place]))[0])


def read_band(desk, name):
    with rasterio.open(desk / f"{name}.tif") as file:
        return file.read(1, masked=True).astype(float).filled(np.nan)


@pytest.mark.costly
def test_the_photos_are_upright_and_have_no_tags(desk):
    photos = json.loads(read_script(desk / "site", "photos"))
    assert [one["name"] for one in photos] == sorted(file.name for file in (desk / "photos").iterdir())
    for orientation, one in enumerate(photos, 1):
        stored = desk_site.list_stored_pixels(orientation)
        with (
            Image.open(desk / "site" / "files" / one["file"]) as sent,
            Image.open(desk / "photos" / one["name"]) as own,
        ):
            wanted = np.asarray(own, float)[stored[..., 1], stored[..., 0]]
            assert np.abs(np.asarray(sent) - wanted).mean() < 5.0
            assert not sent.getexif()
            assert "xmp" not in sent.info


@pytest.mark.costly
def test_the_run_and_the_export_name_what_an_overlay_leaves_out(desk):
    for log in ("run.log", "export.log"):
        assert (desk / log).read_text("utf-8").count("warning: overlay road.dxf: left out other objects: 1 TEXT") == 1
    assert [one["name"] for one in read_site(desk / "site")["overlays"]] == ["plot", "road", "well"]
    for page in (desk / "site" / "index.html", desk / "run" / "report" / "index.html"):
        assert 'id="overlays"' in page.read_text("utf-8")
        assert "<img src=x" not in page.read_text("utf-8")


@pytest.mark.costly
def test_the_vari_is_that_of_the_orthophoto_and_grey_ground_is_not_green(desk):
    with rasterio.open(desk / "Orthophoto.tif") as photo, rasterio.open(desk / "VARI.tif") as index:
        red, green, blue = photo.read((1, 2, 3)).astype(float)
        found = index.read(1)
        np.testing.assert_array_equal(np.isfinite(found), photo.read_masks(1) > 0)
        assert "uncalibrated" in index.tags()["VALUES"]
    is_lit = np.isfinite(found) & (green + red - blue > np.maximum(np.abs(green - red), 16.0))
    assert is_lit.sum() > 0.9 * np.isfinite(found).sum()
    np.testing.assert_allclose(found[is_lit], (green - red)[is_lit] / (green + red - blue)[is_lit], atol=1e-5)
    stops = re.findall("<item [^>]*>", (desk / "VARI.qml").read_text())
    values = [float(re.search('value="(.*?)"', stop)[1]) for stop in stops]
    colours = np.array([list(bytes.fromhex(re.search('color="#(.*?)"', stop)[1])) for stop in stops])
    (grey_red, leaf_red), (grey_green, leaf_green) = (np.interp((0.0, 0.25), values, band) for band in colours.T[:2])
    assert grey_red > grey_green
    assert leaf_green > leaf_red
    (layer,) = (one for one in read_site(desk / "site")["layers"] if one["name"] == "VARI")
    np.testing.assert_allclose(layer["legend"]["limits"], (values[0], values[-1]), atol=0.05)
    assert "Uncalibrated" in layer["caption"]


@pytest.mark.costly
@pytest.mark.parametrize(("name", "tolerance"), [("Above ground", 1.5), ("VARI", 0.03)])
def test_the_colours_of_a_layer_are_the_values_of_its_export(desk, name, tolerance):
    shares = (0.2, 0.5, 0.93)
    shown = np.quantile(layer_values(desk / "site", name), shares)
    np.testing.assert_allclose(shown, np.nanquantile(read_band(desk, name), shares), atol=tolerance)


@pytest.mark.costly
def test_contours_have_round_levels_in_both_units(desk):
    site = read_site(desk / "site")
    for entry, unit, in_feet in ((site["contours"], "ft", 1.0), (site["other_contours"], "m", 1.0 / FOOT_M)):
        assert entry["interval"].endswith(f" {unit}")
        lines = [line for line in json.loads(read_script(desk / "site", entry["name"])) if not line[2]]
        off = [
            sample(desk, "Terrain", corners[len(corners) // 2]) - float(label.removesuffix(unit)) * in_feet
            for label, _, _, corners in lines
        ]
        assert np.nanmedian(np.abs(off)) < 0.5


@pytest.mark.costly
def test_a_cut_map_has_no_pixel_of_a_photo_and_no_line_from_outside(desk, tmp_path):
    run, site = copied(desk / "run", tmp_path / "run"), tmp_path / "site"
    area = shapely.Point(CENTRE).buffer(95.0) - shapely.box(*(CENTRE + 30.0), *(CENTRE + 200.0))
    file = write_outline(tmp_path / "area.geojson", area, crs=MAP_CRS)
    done = succeed("export", run, "--product", "webmap", "--with-photos", "--area", file, "--to", site, "--jobs", 1)

    overlays = read_site(site)["overlays"]
    assert [name for one in overlays for name, _ in one["shapes"]] == ["plot", MARKUP]
    lines = [shapely.LineString(part) for one in overlays for _, parts in one["shapes"] for part in parts]
    assert area.buffer(0.01).covers(lines).all()
    road = shapely.length([shapely.LineString(part) for part in overlays[1]["shapes"][0][1]]).sum()
    assert road == pytest.approx(desk_site.LINES[MARKUP].intersection(area).length, abs=0.01)
    assert "well.kml is not drawn" in done.stderr
    assert "road.dxf: left out 1 object beyond the area" in done.stderr

    photos = json.loads(read_script(site, "photos"))
    assert len(photos) == len(list((site / "files").glob("photo_*"))) >= 4
    kept = wanted = 0
    for one in photos:
        number = int(one["name"][4:8])
        picture = np.asarray(Image.open(site / "files" / one["file"]), int)[::2, ::2]
        pixels = desk_site.list_stored_pixels(number)[::2, ::2].reshape(-1, 2)
        is_inside = shapely.contains_xy(area, desk_site.cast_pixels(number - 1, pixels)[:, :2])
        # Compression tints the grey within a few pixels of its edge.
        is_shown = np.abs(picture - 96).max(axis=2).ravel() > 20
        is_near = shapely.contains_xy(area.buffer(1.0), desk_site.cast_pixels(number - 1, pixels[is_shown])[:, :2])
        assert is_near.all(), one["name"]
        kept += np.count_nonzero(is_shown)
        wanted += np.count_nonzero(is_inside)
    assert kept > 0.5 * wanted


@pytest.mark.slow
def test_a_changed_overlay_renews_the_report_and_the_page_but_no_tile(desk, tmp_path):
    run, plans = copied(desk / "run", tmp_path / "run"), shutil.copytree(desk / "plans", tmp_path / "plans")
    files = 'export.files=[{to="site", product="webmap", with_photos=true}]'
    succeed("run", "--out", run, "--set", f"report.overlays={plans}", "--set", files, "--jobs", 1)
    photo = run / "exports" / "site" / "files" / "photo_0.jpg"
    before = photo.stat().st_ino
    (plans / "well.kml").unlink()
    states = json.loads(succeed("status", run, "--json").stdout)["stages"]
    assert [name for name, state in states.items() if state["status"] == "stale"] == ["report"]
    succeed("run", "--out", run, "--jobs", 1)
    assert [one["name"] for one in read_site(run / "exports" / "site")["overlays"]] == ["plot", "road"]
    assert photo.stat().st_ino == before


def test_photos_are_refused_for_other_products(small_run, tmp_path):
    done = epitransfer("export", small_run, "--to", tmp_path / "a.pdf", "--with-photos")
    assert done.returncode == 2
    assert "invalid --with-photos" in done.stderr


@pytest.mark.slow
@in_browser
@pytest.mark.parametrize("size", [DESKTOP, PHONE], ids=["desktop", "phone"])
@pytest.mark.parametrize("is_served", [False, True], ids=["disk", "server"])
def test_every_tool(desk, size, is_served):
    root = (desk / "site").as_uri()
    with ExitStack() as stack:
        tab = stack.enter_context(opened(chromium()))
        if is_served:
            root = stack.enter_context(running(partial(SimpleHTTPRequestHandler, directory=desk))) + "/site"
        page = WebPage(tab, f"{root}/index.html", size)
        assert tab.value("[document.documentElement.scrollWidth, document.documentElement.scrollHeight]") == [*size]
        check_overlays(page)
        check_layers(page, desk)
        check_units(page, desk)
        check_contours(page)
        check_photos(page)
        assert not errors(tab.events)
        assert bool(requests(tab.events)) == is_served
        assert all(url.startswith(f"{root}/") for url in requests(tab.events))


def count_drawn(page):
    pixels = "document.querySelector('#map canvas').getContext('2d').getImageData(0, 0, 1600, 1000).data"
    return page.tab.value(f"{pixels}.filter((value, i) => i % 4 === 3 && value).length")


def check_overlays(page):
    page.look_at(shapely.Point(CENTRE).buffer(80.0).bounds)
    title = page.tab.value("document.title")
    assert count_drawn(page) > 500
    for place, name in ((CENTRE + np.array([-20.0, -30.0]), MARKUP), (CENTRE + 40.0, "well")):
        page.click(place)
        assert f"Overlay {name}" in page.text("#results").splitlines()
        assert name in page.text(".leaflet-tooltip-pane").splitlines()
    assert page.tab.value("[document.title, document.querySelectorAll('img[src=x]').length]") == [title, 0]
    page.press("overlays")
    page.click(CENTRE + 40.0)
    assert "Overlay" not in page.text("#results")
    assert count_drawn(page) == 0


def check_layers(page, desk):
    with rasterio.open(desk / "Above ground.tif") as file:
        heights = file.read(1, masked=True)
        near = np.hypot(*np.subtract(file.xy(*np.indices(heights.shape).reshape(2, -1)), CENTRE[:, None])) < 100.0
        roof = file.xy(*np.unravel_index(np.argmax(heights.filled(0.0).ravel() * near), heights.shape))
    page.look_at(shapely.Point(roof).buffer(30.0).bounds)
    for name, row in (
        ("Terrain", "Height of the ground"),
        ("Above ground", "Height above ground"),
        ("Classes", "Class"),
    ):
        page.choose("layer", name)
        page.click(roof)
        assert page.numbers(row)[0] == pytest.approx(sample(desk, name, roof), abs=0.01)
        tile = f"img.leaflet-tile[src*={name.split()[0].lower()}_]"
        assert page.tab.value(f"document.querySelector('{tile}').naturalWidth") == 512
    assert sample(desk, "Above ground", roof) > 10.0
    assert "ground" in page.text("#legend ul").splitlines()
    page.choose("layer", "VARI")
    assert "Uncalibrated" in page.text("#legend")
    assert -1.0 <= page.numbers("VARI")[0] <= 1.0


def check_units(page, desk):
    (wanted,) = json.loads((desk / "volume.json").read_text())["areas"]
    assert page.tab.value("document.getElementById('units').value") == "feet"
    page.choose("layer", "Surface")
    page.click(page.numbers("x, y"))
    in_feet = page.numbers("Height")[0], page.text("#legend")
    page.choose("units", "metres")
    assert page.numbers("Height")[0] == pytest.approx(in_feet[0] * FOOT_M, abs=0.01)
    assert "height (ftUS)" in in_feet[1]
    assert "height (m)" in page.text("#legend")
    assert page.text(".leaflet-control-scale").endswith(" m")

    page.choose("layer", "Orthophoto")
    page.look_at(PILE.buffer(15.0).bounds)
    page.press("outline")
    page.click(*PILE.exterior.coords)
    in_metres = page.numbers("Area")[0], page.numbers("Cut")[0]
    page.choose("units", "feet")
    assert all(word in page.text("#results") for word in ("yd³", "acres"))
    square_feet, acres = page.numbers("Area")
    assert square_feet == pytest.approx(in_metres[0] * 10.7639, rel=1e-3)
    assert acres == pytest.approx(wanted["area_m2"] / 4046.873, rel=0.02)
    assert page.numbers("Cut")[0] == pytest.approx(in_metres[1] / 0.764559, abs=2.0)
    assert wanted["volume_m3"] > 3.0 * wanted["sigma_m3"]
    net, sigma = np.array(page.numbers("Net")) * 0.764559
    assert net == pytest.approx(wanted["volume_m3"], abs=0.25 * wanted["sigma_m3"])
    assert sigma == pytest.approx(wanted["sigma_m3"], rel=0.25)

    # A base that was typed in feet is the same one in metres.
    page.choose("base", "height")
    page.choose("level", 500)
    net = page.numbers("Net")[0] * 0.764559
    page.choose("units", "metres")
    assert page.tab.value("document.getElementById('level').valueAsNumber") == pytest.approx(500 * FOOT_M, abs=1e-3)
    assert page.numbers("Net")[0] == pytest.approx(net, rel=0.005)
    page.press("delete")

    page.look_at(shapely.Point(CENTRE).buffer(80.0).bounds)
    page.press("line")
    page.click(CENTRE - (50.0, 0.0), CENTRE + np.array([50.0, 0.0]))
    page.press("finish")
    page.choose("units", "feet")
    assert page.numbers("Horizontal length")[0] == pytest.approx(100.0, abs=1.5)


def check_contours(page):
    labels = "[...document.querySelectorAll('.contour-label')].map(a => a.textContent)"
    page.press("contours")
    for units, symbol in (("metres", " m"), ("feet", " ft")):
        page.choose("units", units)
        page.tab.wait_for(f"{labels}.length > 2 && {labels}.every(a => a.endsWith('{symbol}'))")
    dashes = "Object.values(webMap._layers).filter(a => a.options.text).map(a => Boolean(a.options.dashArray))"
    assert {*page.tab.value(dashes)} == {False, True}
    page.press("contours")
    assert not page.tab.value(labels)


def check_photos(page):
    page.press("photos")
    for number in (1, 4):
        page.look_at(shapely.Point(TARGETS[number]).buffer(8.0).bounds)
        page.click(TARGETS[number])
        wanted, marks = desk_site.find_targets(number), page.read_photo_marks()
        assert len(wanted) >= 3
        assert max(np.linalg.norm(marks[name] - pixel) for name, pixel in wanted.items()) < 1.5
        page.press("previous")
        assert page.text("#photo-name").startswith(f"{len(marks)} of {len(marks)}")
        page.press("close")
    assert page.tab.value("document.getElementById('album').hidden")
    page.look_at(shapely.Point(CENTRE + 500.0).buffer(50.0).bounds)
    page.click(CENTRE + 500.0)
    assert "height is unknown" in page.text("#results")


@pytest.mark.slow
@in_browser
def test_only_photos_that_see_a_place_are_listed(desk):
    """Houses hide some places of the ground. In doubt, the page lists a photo."""
    enu = desk_site.SITE.control_in_enu_m[1] + np.mgrid[-36:37:4, -36:37:4, 0:1].reshape(3, -1).T
    enu[:, 2] = desk_site.SITE.terrain.height(enu[:, 0], enu[:, 1])
    in_frame, is_seen = desk_site.look_at(enu)
    places = desk_site.place_on_map(enu)
    find = "async ([x, y, z]) => (await Photos.find([x, y], z * site.foot_m)).map(a => a.photo.name)"
    with opened(chromium()) as tab:
        WebPage(tab, (desk / "site" / "index.html").as_uri())
        names = tab.value(f"Promise.all({json.dumps(places.tolist())}.map({find}))")
    listed = np.array([[f"DJI_{k + 1:04d}.JPG" in some for some in names] for k in range(len(in_frame))])
    is_hidden = in_frame & ~is_seen
    assert is_hidden.sum() > 100
    assert listed[~in_frame].mean() < 0.01
    assert listed[in_frame & is_seen].mean() > 0.97
    assert listed[is_hidden].mean() < 0.5


@pytest.mark.slow
@in_browser
def test_the_report_has_the_overlays_and_the_feet(desk):
    with opened(chromium()) as tab:
        page = WebPage(tab, (desk / "run" / "report" / "index.html").as_uri())
        check_overlays(page)
        assert "ftUS" in page.text("#results")
        assert not errors(tab.events)


@pytest.mark.slow
@in_browser
@pytest.mark.parametrize("density", [1.5, 2.0])
def test_no_hairlines_show_between_tiles(desk, tmp_path, density):
    site = shutil.copytree(desk / "site", tmp_path / "site")
    flatten_tiles(site, "orthophoto", 200)
    pyramid = read_site(site)["pyramid"]
    corner = np.array([pyramid["box"][0], pyramid["box"][3]]) + 512 * pyramid["cell"] * np.array([1.0, -1.0])
    with opened(chromium(), density) as tab:
        page = WebPage(tab, (site / "index.html").as_uri())
        others = ".readout, .leaflet-map-pane > :not(.leaflet-tile-pane)"
        tab.value(f"document.querySelectorAll('{others}').forEach(a => a.remove())")
        tab.ask("Emulation.setDeviceMetricsOverride", width=700, height=500, deviceScaleFactor=density, mobile=False)
        page.settle()
        for zoom in (-0.25, 0.0, 0.75, 1.5):
            assert measure_hairlines(page, corner, zoom, 200, tmp_path / "screen.png") <= 5
