"""The web map: its files, and its tools in a real browser."""

import io
import json
import re
import shutil
import time
from contextlib import ExitStack
from functools import partial
from http.server import SimpleHTTPRequestHandler
from types import SimpleNamespace

import numpy as np
import pandas as pd
import pyarrow as pa
import pypdfium2
import pytest
import rasterio
import shapely
import trimesh
from PIL import Image
from pyproj import CRS, Geod, Transformer

from epitransfer.pipeline.core.workers.work import Work
from epitransfer.pipeline.products.exports import files
from epitransfer.pipeline.products.measuring.areas import Area
from epitransfer.pipeline.products.rasters.surface import Surface
from epitransfer.pipeline.products.report.web_layers import WebLayers
from epitransfer.pipeline.products.report.web_pages import PLACE_SIGMAS, describe_errors, read_site
from epitransfer.stages.commands import export_webmap
from tests.support.browser import chromium, errors, opened, requests
from tests.support.files.thermal_files import flir_counts, flir_jpeg
from tests.support.flights import copied, epitransfer, make_unusable, tree
from tests.support.scenes.desk_site import FOOT_M, MARKUP
from tests.support.scenes.terrain_scenes import CORNER, write_heights
from tests.support.scenes.volume_scenes import EXACT, measure_all
from tests.support.servers.weight_server import running
from tests.support.web_cloud import SIGMAS, CloudPage, find_rows, read_cloud
from tests.support.web_page import DESKTOP, PHONE, TABLET, WebPage, in_browser, layer_values, read_script, write_outline


def succeed(*arguments):
    done = epitransfer(*arguments)
    assert done.returncode == 0, done.stderr
    return done


def export(run, to, *more):
    return epitransfer("export", run, "--product", "webmap", "--to", to, "--jobs", 1, *more)


def volumes(run, file, base="plane"):
    return json.loads(succeed("volume", run, "--area", file, "--base", base, "--json").stdout)["areas"]


def middle(folder):
    with rasterio.open(folder / "surface.tif") as file:
        rows, columns = np.nonzero(file.read_masks(1))
        return np.array(file.xy(int(rows.mean()), int(columns.mean())))


def pentagon(centre, radius):
    angles = np.array([0.1, 1.4, 2.5, 3.9, 5.0])
    return centre + radius * np.column_stack([np.cos(angles), 0.8 * np.sin(angles)])


def build(small_run, folder, *steps):
    folder.mkdir(exist_ok=True)
    run = copied(small_run, folder / "run")
    for step in steps:
        succeed(*(run if word == "RUN" else word for word in step), "--jobs", 1)
    succeed("export", run, "--to", folder / "surface.tif", "--jobs", 1)
    if steps:
        succeed("report", run, "--jobs", 1)
    else:
        outline = write_outline(folder / "far.geojson", shapely.Polygon(pentagon(middle(folder) + 30.0, 3.0)), MARKUP)
        Image.new("RGB", (60, 20), "red").save(folder / "logo.png")
        settings = {"title": MARKUP, "team": MARKUP, "logo": folder / "logo.png", "outlines": outline}
        succeed("report", run, "--jobs", 1, *(f"--set=report.{key}={value}" for key, value in settings.items()))
    done = export(run, folder / "site")
    assert done.returncode == 0, done.stderr
    assert done.stderr.count("using the dense points") == bool(steps)
    return folder


@pytest.fixture(scope="module")
def sparse(small_run, build_once):
    return build_once("web_map", partial(build, small_run))


@pytest.fixture(scope="module")
def dense_in_feet(small_run, build_once):
    in_feet = ("run", "--out", "RUN", "--set", "ingest.crs=EPSG:2284+6360", "--to", "fuse")
    dense = ("dense", "RUN", "--set", "dense.max_image_px=320")
    return build_once("dense_web_map", lambda folder: build(small_run, folder, in_feet, dense))


@pytest.mark.costly
def test_the_deepest_tiles_are_the_pixels_of_the_geotiff(sparse, tmp_path):
    run = copied(sparse / "run", tmp_path / "run")
    succeed("export", run, "--product", "orthophoto", "--to", tmp_path / "a.tif", "--jobs", 1)
    with rasterio.open(tmp_path / "a.tif") as file:
        wanted, valid = file.read((1, 2, 3)).mean(axis=0), file.read_masks(1) > 0
        assert read_site(sparse / "site")["pyramid"]["box"] == pytest.approx(file.bounds, abs=1e-6)
    found = np.zeros((valid.shape[0] + 512, valid.shape[1] + 512, 4))
    for path in (sparse / "site" / "files").glob("orthophoto_0_*"):
        column, row = (512 * int(part) for part in path.stem.split("_")[2:])
        found[row : row + 512, column : column + 512] = Image.open(path).convert("RGBA")
    found = found[: valid.shape[0], : valid.shape[1]]
    np.testing.assert_array_equal(found[..., 3] > 0, valid)
    pairs = valid[:, 1:] & valid[:, :-1]
    steps = [np.diff(one)[pairs] for one in (found[..., :3].mean(axis=2), wanted)]
    assert np.corrcoef(steps)[0, 1] > 0.95
    assert steps[0].std() / steps[1].std() == pytest.approx(1.0, abs=0.05)


@pytest.mark.costly
def test_the_site_has_its_pdf_and_the_licences(sparse):
    assert sorted(one.name for one in (sparse / "site").iterdir()) == ["files", "index.html", "report.pdf"]
    assert "Apache License" in (sparse / "site" / "files" / "model-viewer-LICENSE").read_text()
    assert "Agafonkin" in (sparse / "site" / "files" / "leaflet.js").read_text(encoding="utf-8")[:300]
    assert not list((sparse / "site" / "files").glob("photo*"))
    assert "<img src=x" not in (sparse / "site" / "index.html").read_text(encoding="utf-8")


@pytest.mark.parametrize("option", [("--crs", "EPSG:2284"), ("--base", "lowest"), ("--lossless",)])
def test_options_without_a_meaning_are_refused(small_run, tmp_path, option):
    done = export(small_run, tmp_path / "site", *option)
    assert (done.returncode, list(tmp_path.iterdir())) == (2, [])
    assert f"invalid {option[0]}" in done.stderr


@pytest.mark.slow
def test_the_folder_resumes_and_keeps_the_files_of_the_user(small_run, tmp_path, monkeypatch):
    run, site, coarse = copied(small_run, tmp_path / "run"), tmp_path / "my.site", ("--cell", 0.2)
    (site / "files").mkdir(parents=True)
    for name in ("index.html", "notes.txt", "files/mine.js"):
        (site / name).write_text("mine")
    before = tree(site)
    assert "E-EXPORT-04" in export(run, site, *coarse).stderr
    assert tree(site) == before
    (site / "index.html").unlink()

    def stop_halfway(moves, aside):
        replace_files(dict(list(moves.items())[::2]), aside)
        raise OSError("the disk is full")

    replace_files = files._replace_files
    with monkeypatch.context() as patch:
        patch.setattr(files, "_replace_files", stop_halfway)
        assert export(run, site, *coarse).returncode != 0
    assert export(run, site, *coarse).returncode == 0
    assert "--overwrite" in export(run, site, *coarse).stderr

    # Nothing outside the area is sent, and the tiles of the whole map go.
    whole, (west, south, east, north) = tree(site), read_site(site)["pyramid"]["box"]
    part = shapely.Point((west + east) / 2, (south + north) / 2).buffer(8.0)
    area = write_outline(tmp_path / "a.geojson", part)
    assert export(run, site, *coarse, "--overwrite", "--area", area).returncode == 0
    assert set(tree(site)) < set(whole)
    assert all(part.envelope.covers(shapely.box(*one["box"])) for one in read_site(site)["points"])
    assert (site / "notes.txt").read_text() == (site / "files" / "mine.js").read_text() == "mine"


def check_in_area(area, xy, margin):
    assert len(xy)
    assert shapely.contains_xy(area.buffer(margin), *np.transpose(xy)[:2]).all()


def places_of(is_set, west, north, cell):
    return (np.argwhere(is_set)[:, ::-1] + 0.5) * (cell, -cell) + (west, north)


@pytest.mark.slow
def test_a_cut_map_holds_nothing_from_outside_its_area(sparse, tmp_path):
    run, site, centre = copied(sparse / "run", tmp_path / "run"), tmp_path / "site", middle(sparse)
    area = shapely.Point(centre).buffer(14.0) - shapely.box(*(centre + 5.0), *(centre + 20.0))
    squares = {"inner pile": (-8.0, -8.0), "far pile": (-24.0, 0.0), "crossing pile": (3.0, 3.0)}
    shapes = {name: shapely.box(*(centre + at), *(centre + at + 6.0)) for name, at in squares.items()}
    features = [json.loads(write_outline(tmp_path / "a.json", one, name).read_text()) for name, one in shapes.items()]
    piles = tmp_path / "piles.geojson"
    piles.write_text(json.dumps(features[0] | {"features": [one["features"][0] for one in features]}))
    succeed("report", run, "--jobs", 1, f"--set=report.outlines={piles}", "--set=report.title=Pit")
    assert export(run, site, "--area", write_outline(tmp_path / "area.geojson", area)).returncode == 0

    found, marks = read_site(site), read_site(sparse / "site")["marks"]
    beyond = [one["name"] for one in marks if not shapely.contains_xy(area, *one["at"])]
    printed = " ".join(page.get_textpage().get_text_range() for page in pypdfium2.PdfDocument(site / "report.pdf"))
    assert beyond
    for text in (printed, (site / "files/site.js").read_text("utf-8")):
        assert "inner pile" in text
        assert [name for name in ("far pile", "crossing pile", *beyond) if name in text] == []

    check_inside = partial(check_in_area, area)
    check_inside(np.frombuffer(read_script(site, *(one["name"] for one in found["points"]))).reshape(-1, 3), 1e-6)
    cloud, rows = read_cloud(site), pd.read_parquet(run / "points")
    check_inside(cloud[["x", "y"]].to_numpy(), 0.001)
    assert len(cloud) == shapely.contains_xy(area, rows.x, rows.y).sum() < len(rows)
    assert {path.stem for path in (site / "files").glob("cloud_*")} == {*cloud.node}
    for name in ("contours", "other_contours"):
        check_inside(np.concatenate([line[3] for line in json.loads(read_script(site, name))]), 0.01)
    for values in (layer["values"] for layer in found["layers"] if "values" in layer):
        for tile in values["tiles"]:
            cells = np.frombuffer(read_script(site, tile["name"]), "<f4").reshape(-1, tile["rows"], tile["columns"])[0]
            check_inside(places_of(np.isfinite(cells), tile["box"][0], tile["box"][3], values["cell"]), 1e-6)
    for tile in found["heights"]["tiles"]:
        cells = np.frombuffer(read_script(site, tile["name"]), "<f4").reshape(-1, tile["rows"], tile["columns"])
        check_inside(places_of(cells.any(axis=0), tile["box"][0], tile["box"][3], found["heights"]["cell"]), 1e-6)
    (west, _, _, north), cell = found["pyramid"]["box"], found["pyramid"]["cell"]
    for layer in found["layers"]:
        for path in (site / "files").glob(f"{layer['key']}_{layer['finest']}_*"):
            level, column, row = map(int, path.stem.split("_")[1:])
            pixel, picture = cell * 2**level, np.asarray(Image.open(path).convert("RGBA"), float)
            place = west + 512 * column * pixel, north - 512 * row * pixel, pixel
            check_inside(places_of(picture[..., 3], *place), pixel)
            # Compression smears the rim, but there is no picture below the transparent part.
            check_inside(places_of(np.abs(np.diff(picture[..., 1], 2)) > 20.0, *place), 16 * pixel)

    model = read_script(site, *found["model"])
    extras = json.loads(model[20 : 20 + int.from_bytes(model[12:16], "little")])["asset"]["extras"]
    parts = list(trimesh.load_scene(io.BytesIO(model), "glb", process=False).geometry.values())
    for part in parts:
        check_inside(trimesh.transform_points(part.vertices, np.array(extras["crs_from_model"])), 0.01)
        texture, sides = (
            np.asarray(part.visual.material.baseColorTexture, float),
            np.diff(part.visual.uv[part.faces], axis=1),
        )
        assert np.mean(np.abs(texture - 128.0).max(axis=2) > 10.0) < 1.5 * np.abs(np.linalg.det(sides)).sum() / 2 + 0.01
    assert sum(part.face_normals[:, 1] @ part.area_faces for part in parts) == pytest.approx(area.area, rel=0.02)


@pytest.mark.slow
def test_a_new_title_keeps_the_tiles_unless_one_is_damaged(sparse, tmp_path, monkeypatch):
    run, site = copied(sparse / "run", tmp_path / "run"), tmp_path / "site"
    assert export(run, site).returncode == 0
    succeed("report", run, "--jobs", 1, "--set=report.title=Quarry in May")
    with monkeypatch.context() as patch:
        patch.setattr(export_webmap, "write_flight", None)
        assert export(run, site, "--overwrite").returncode == 0
    assert export(run, tmp_path / "anew").returncode == 0
    renewed, expected = tree(site), tree(tmp_path / "anew")
    assert "Quarry in May" in pypdfium2.PdfDocument(renewed.pop("report.pdf"))[0].get_textpage().get_text_range()
    assert renewed == {name: data for name, data in expected.items() if name != "report.pdf"}
    (site / "files/contours.js").write_text("")
    succeed("report", run, "--jobs", 1, "--set=report.title=Quarry in June")
    assert export(run, site, "--overwrite").returncode == 0
    assert (site / "files/contours.js").read_bytes() == expected["files/contours.js"]


@pytest.mark.slow
def test_a_thermal_flight_shows_its_temperatures(small_flight, tmp_path):
    flight, run = shutil.copytree(small_flight, tmp_path / "flight"), tmp_path / "run"
    for path in (flight / "photos").glob("*.[jJ][pP][gG]"):
        celsius = 20.0 + np.asarray(Image.open(path).convert("L")) / 25.5
        path.write_bytes(flir_jpeg(flir_counts(celsius), path.read_bytes()))
    files = 'export.files=[{to="t.tif", product="temperature"}, {to="site", product="webmap"}]'
    succeed("run", flight / "workflow.toml", "--out", run, "--set", files, "--jobs", 1)
    with rasterio.open(run / "exports" / "t.tif") as file:
        wanted = np.nanquantile(file.read(1), (0.2, 0.5, 0.8))
    shown = layer_values(run / "exports" / "site", "Temperature")
    np.testing.assert_allclose(np.quantile(shown, (0.2, 0.5, 0.8)), wanted, atol=0.15)
    assert "site: up to date" in (done := succeed("run", "--out", run, "--jobs", 1)).stdout + done.stderr


@pytest.mark.slow
@in_browser
@pytest.mark.parametrize("size", [DESKTOP, PHONE], ids=["desktop", "phone"])
@pytest.mark.parametrize("is_served", [False, True], ids=["disk", "server"])
def test_every_tool(sparse, tmp_path, size, is_served):
    centre, root = middle(sparse), (sparse / "site").as_uri()
    with ExitStack() as stack:
        tab = stack.enter_context(opened(chromium()))
        if is_served:
            root = stack.enter_context(running(partial(SimpleHTTPRequestHandler, directory=sparse))) + "/site"
        tab.ask("Page.setDownloadBehavior", behavior="allow", downloadPath=str(tmp_path))
        page = WebPage(tab, f"{root}/index.html", size)
        assert page.loaded_bytes() < 3e6
        assert tab.value("[document.documentElement.scrollWidth, document.documentElement.scrollHeight]") == [*size]
        assert tab.value("document.title") == page.text("h1 small") == MARKUP
        assert {"gcp01 (checkpoint)", "gcp05", MARKUP} <= {*page.text(".leaflet-tooltip-pane").splitlines()}
        assert tab.value("document.querySelector('header img').naturalWidth") == 60
        assert "Absolute vertical error" in page.text("summary")

        page.look_at((*(centre - 15.0), *(centre + 15.0)))
        check_point_and_line(page, sparse / "surface.tif", centre)
        check_outline(page, sparse / "run", centre, tmp_path / "outlines.geojson")
        assert tab.value("[document.getElementById('units').value, site.photos]") == ["metres", None]
        for name in ("Surface", "Sigma", "Orthophoto"):
            page.choose("layer", name)
            assert tab.value(f"document.querySelector('img.leaflet-tile[src*={name.lower()}_]').naturalWidth") == 512
        page.press("contours")
        canvas = "document.querySelector('#map canvas')?.getContext('2d')"
        tab.wait_for(f"{canvas}.getImageData(0, 0, 999, 999).data.some(Boolean)")
        check_model(page, size)

        assert not errors(tab.events)
        assert bool(requests(tab.events)) == is_served
        asked = [e["params"]["request"]["url"] for e in tab.events if e.get("method") == "Network.requestWillBeSent"]
        assert all(url.startswith((f"{root}/", "data:", "blob:")) for url in asked)


@pytest.mark.slow
@in_browser
@pytest.mark.parametrize("size", [DESKTOP, PHONE], ids=["desktop", "phone"])
def test_the_report_is_one_file_with_the_same_tools(sparse, tmp_path, size):
    alone, centre = shutil.copy(sparse / "run" / "report" / "index.html", tmp_path / "alone.html"), middle(sparse)
    with opened(chromium()) as tab:
        tab.ask("Page.setDownloadBehavior", behavior="allow", downloadPath=str(tmp_path))
        page = WebPage(tab, alone.as_uri(), size)
        assert tab.value("document.documentElement.scrollWidth") == size[0]
        assert page.text("h1") == tab.value("document.title") == MARKUP
        assert "gcp01 (checkpoint)" in page.text(".leaflet-tooltip-pane").splitlines()
        if size == DESKTOP:
            for part in ("#verdict", "#map", "#overview", "#accuracy-table", ".readout"):
                assert tab.value(f"document.querySelector('{part}').getBoundingClientRect().bottom") < size[1]
        tab.value("document.querySelector('.web-map').scrollIntoView({behavior: 'instant'})")
        page.look_at((*(centre - 15.0), *(centre + 15.0)))
        check_point_and_line(page, sparse / "surface.tif", centre, sparse / "run/report/map/shaded_surface_values.tif")
        check_outline(page, sparse / "run", centre, tmp_path / "outlines.geojson", has_other=False)
        page.press("point")
        page.choose("layer", "Overlap")
        page.click(centre)
        with rasterio.open(sparse / "run" / "report" / "map" / "overlap_values.tif") as file:
            assert page.numbers("Overlap") == list(next(file.sample([page.numbers("x, y")])))
        assert not errors(tab.events)
        assert page.loaded_bytes() == alone.stat().st_size


@pytest.mark.slow
@in_browser
def test_the_report_of_dense_points_in_feet_gives_areas_but_no_volumes(dense_in_feet):
    centre = middle(dense_in_feet)
    with opened(chromium()) as tab, rasterio.open(dense_in_feet / "surface.tif") as file:
        page = WebPage(tab, (dense_in_feet / "run" / "report" / "index.html").as_uri())
        page.look_at((*(centre - 20.0), *(centre + 20.0)))
        page.click(centre)
        assert page.numbers("Height")[0] == pytest.approx(next(file.sample([centre]))[0], abs=0.3 / FOOT_M)
        page.choose("units", "metres")
        page.press("outline")
        page.click(*(centre + np.array([[-5, -5], [-5, 5], [5, 5], [5, -5]]) / FOOT_M))
        page.press("finish")
        assert page.numbers("Area")[0] == pytest.approx(100.0, rel=0.03)
        assert "too coarse for a volume" in page.text("#results")


@pytest.mark.slow
@in_browser
def test_dense_points_in_feet_have_the_values_of_their_rows(dense_in_feet):
    rows = pd.read_parquet(dense_in_feet / "run" / "dense" / "points")
    assert len(read_cloud(dense_in_feet / "site")) == len(rows)
    with opened(chromium()) as tab:
        page = WebPage(tab, (dense_in_feet / "site" / "index.html").as_uri())
        cloud = CloudPage(page)
        # Its score is out of date.
        assert page.text("#colours").split() == ["Photo", "Height", "Class", "Sigma"]
        ends = []
        for xyz in rows[["x", "y", "z"]].to_numpy()[[len(rows) // 3, len(rows) // 2]]:
            cloud.look_at(xyz, 100.0, 90.0)
            cloud.click(xyz)
            row = find_rows(rows, cloud.read_place()).iloc[0]
            assert cloud.read_place() == pytest.approx([row.x, row.y, row.z], abs=6e-4)
            assert page.numbers("Sigma x") == pytest.approx(row[SIGMAS].to_numpy() / FOOT_M, abs=0.003)
            ends.append([row.x, row.y, row.z])
        apart, sigma = page.numbers("Distance")
        assert apart == pytest.approx(np.linalg.norm(np.subtract(*ends)), abs=0.06)
        page.choose("units", "metres")
        assert page.numbers("Distance") == pytest.approx([apart * FOOT_M, sigma * FOOT_M], abs=0.1 * sigma)
        assert page.numbers("Height")[0] == pytest.approx(row.z * FOOT_M, abs=0.001)
        assert not errors(tab.events)


@pytest.mark.slow
@in_browser
def test_an_unusable_map_shows_no_sigma(sparse, tmp_path):
    run, centre = copied(sparse / "run", tmp_path / "run"), middle(sparse)
    make_unusable(run)
    succeed("report", run, "--jobs", 1)
    assert export(run, tmp_path / "site", "--cell", 0.2, "--no-strict").returncode == 0
    with opened(chromium()) as tab:
        for folder, parts in ((tmp_path / "site", ["body"]), (run / "report", ["#verdict", "#where"])):
            page = WebPage(tab, (folder / "index.html").as_uri())
            page.look_at((*(centre - 15.0), *(centre + 15.0)))
            page.click(centre)
            texts = [page.text("#results")]
            page.press("outline")
            page.click(*pentagon(centre, 14.0))
            page.press("finish")
            tab.value("document.querySelector('details').open = true")
            text = " ".join([*texts, *map(page.text, parts)])
            assert all(one in text for one in ("Do not rely on this map", "Height", "Net", "not rely on these volumes"))
            assert not re.search(r"(?i)±|sigma|accurate to|ingest\.", text)
        page = WebPage(tab, (tmp_path / "site" / "index.html").as_uri())
        cloud = CloudPage(page)
        for xyz in read_cloud(tmp_path / "site")[["x", "y", "z"]].to_numpy()[[100, 200]]:
            cloud.look_at(xyz, 50.0)
            cloud.click(xyz)
        assert all(one in page.text("body") for one in ("Do not rely on this map", "Horizontal length", "Quality"))
        assert not re.search(r"(?i)±|sigma", page.text("body"))
        assert not errors(tab.events)


@pytest.mark.slow
@in_browser
def test_the_tiles_of_an_overview_fill_the_extent_of_the_orthophoto(sparse, tmp_path):
    run, folder = copied(sparse / "run", tmp_path / "run"), tmp_path / "site"
    assert export(run, folder, "--cell", 0.07).returncode == 0
    succeed("export", run, "--product", "orthophoto", "--cell", 0.07, "--to", tmp_path / "a.tif", "--jobs", 1)
    site = read_site(folder)
    (layer,) = (one for one in site["layers"] if "scales" in one)
    west, south, east, north = site["pyramid"]["box"]
    with rasterio.open(tmp_path / "a.tif", overview_level=0) as file:
        assert np.multiply(layer["scales"][1], 2 * site["pyramid"]["cell"]) == pytest.approx(file.res)
    # Real scales move a tile by less than a pixel.
    layer["scales"] = [[0.9, 0.8]] * len(layer["scales"])
    (folder / "files" / "site.js").write_text(f"const site = {json.dumps(site)};")
    with opened(chromium()) as tab:
        page = WebPage(tab, (folder / "index.html").as_uri())
        page.look_at((west, south, east, north))
        tiles = tab.value(
            "[...document.querySelectorAll('img.leaflet-tile[src*=orthophoto]')]"
            ".map(a => [a.src, a.getBoundingClientRect().toJSON()])"
        )
        corner = tab.value(f"({{...webMap.latLngToContainerPoint([{north}, {west}])}})")
        window, zoom = tab.value("[webMap.getContainer().getBoundingClientRect().toJSON(), webMap.getZoom()]")
    assert tiles
    for address, box in tiles:
        level, column, row = map(int, re.findall(r"_(\d+)", address.rpartition("/")[2]))
        size = 512 * 2 ** (level + zoom) * np.array([0.9, 0.8])
        expected = np.add([corner["x"] + window["x"], corner["y"] + window["y"]], size * (column, row))
        assert [box["x"], box["y"], box["width"], box["height"]] == pytest.approx([*expected, *size], abs=1.5)


@pytest.mark.slow
@in_browser
@pytest.mark.parametrize(("size", "is_served"), [(DESKTOP, False), (TABLET, True), (PHONE, False), (PHONE, True)])
def test_each_outline_keeps_its_work(sparse, tmp_path, size, is_served):
    centre, root, saved = middle(sparse), (sparse / "site").as_uri(), tmp_path / "outlines.geojson"
    left, right = (pentagon(np.add(centre, (east, 0.0)), 6.0) for east in (-9.0, 9.0))
    with ExitStack() as stack:
        tab = stack.enter_context(opened(chromium()))
        if is_served:
            root = stack.enter_context(running(partial(SimpleHTTPRequestHandler, directory=sparse))) + "/site"
        tab.ask("Page.setDownloadBehavior", behavior="allow", downloadPath=str(tmp_path))
        page = WebPage(tab, f"{root}/index.html", size)
        asks = "!dispatchEvent(new Event('beforeunload', {cancelable: true}))"
        places = (
            "[...document.querySelectorAll('#drawing *, #chosen > *')].map(a => a.getBoundingClientRect().toJSON())"
        )
        page.press("outline")
        page.look_at((*(centre - 16.0), *(centre + 16.0)))
        before = tab.value(places)
        assert not tab.value(asks)

        page.click(*left, left[0])
        page.choose("base", "lowest")
        of_left = page.numbers("Net")
        page.click(*right[:2])
        tab.ask("Input.dispatchKeyEvent", type="keyDown", key="Escape")
        page.click(*right)
        page.press("finish", times=2)
        page.choose("base", "height")
        page.press("level")
        tab.ask("Input.insertText", text="20.5")
        page.settle()
        of_right = page.numbers("Net")
        assert tab.value(places) == before
        assert tab.value(asks)
        check_names_and_cautions(page, {"Area 1": left, "Area 2": right})

        page.press("save")
        wait_for_file(saved)
        assert not tab.value(asks)
        measured = {
            one["name"]: one
            for one in json.loads(succeed("volume", sparse / "run", "--area", saved, "--json").stdout)["areas"]
        }
        for name, base, (net, _) in (("Area 1", "lowest", of_left), ("Area 2", "20.5", of_right)):
            assert base in measured[name]["base"]
            assert net == pytest.approx(measured[name]["volume_m3"], abs=0.25 * measured[name]["sigma_m3"] + 0.5)

        page.click(left.mean(axis=0))
        assert page.numbers("Net") == of_left
        page.press("delete", times=2)
        assert page.text("#outlines").splitlines() == [MARKUP, "Area 2"]
        page.press("undo")
        assert page.numbers("Net") == of_left
        assert not tab.value(asks)
        assert not errors(tab.events)


def check_names_and_cautions(page, corners_by_name):
    on_map = "(b => [b.x + b.width / 2, b.y + b.height / 2])(a.getBoundingClientRect())"
    place = f"(([clientX, clientY]) => webMap.mouseEventToLatLng({{clientX, clientY}}))({on_map})"
    shown = dict(
        page.tab.value(f"[...document.querySelectorAll('.leaflet-tooltip')].map(a => [a.innerText, {{...{place}}}])")
    )
    for name, corners in corners_by_name.items():
        assert shapely.Polygon(corners).contains(shapely.Point(shown[name]["lng"], shown[name]["lat"]))
    caution, notes = (
        page.tab.value(f"document.querySelector('{one}').getBoundingClientRect().toJSON()")
        for one in ("#results .caution", "#notes")
    )
    assert notes["top"] <= caution["top"] < caution["bottom"] <= notes["bottom"]


def wait_for_file(path):
    for _ in range(600):
        if path.exists() and path.stat().st_size:
            return
        time.sleep(0.1)


@pytest.mark.slow
@in_browser
def test_the_legend_gives_the_value_of_a_click(sparse, tmp_path):
    """Shading changes the brightness, so colours are compared without it."""
    rows = {
        "Surface": "Height ",
        "Sigma": "Its own",
        "Terrain": "Height of",
        "Above ground": "Height above",
        "VARI": "VARI",
    }
    centre = middle(sparse)
    with opened(chromium()) as tab:
        page = WebPage(tab, (sparse / "site" / "index.html").as_uri())
        for layer in (one for one in read_site(sparse / "site")["layers"] if "legend" in one):
            page.choose("layer", layer["name"])
            ticks = page.text("#legend div").replace("≤", "").replace("≥", "").split()
            scale = np.log if layer["name"] == "Sigma" else np.asarray
            ticks, stops = scale(np.array(ticks, float)), np.array(layer["legend"]["stops"], float)
            shares = np.linspace(0.0, 1.0, 200)
            bar = np.column_stack([np.interp(shares, np.linspace(0.0, 1.0, len(stops)), one) for one in stops.T])
            misses = []
            for place in pentagon(centre, 12.0):
                tab.ask("Input.dispatchKeyEvent", type="keyDown", key="Escape")
                tab.value(f"void webMap.setView([{place[1]}, {place[0]}], 1, {{animate: false}})")
                page.settle()
                tab.wait_for("[...document.querySelectorAll('.leaflet-tile')].every(a => a.style.opacity === '1')")
                tab.picture(tmp_path / "screen.png", whole=False)
                box = tab.value("webMap.getContainer().getBoundingClientRect().toJSON()")
                x, y = round(box["x"] + box["width"] / 2), round(box["y"] + box["height"] / 2)
                colour = np.array(Image.open(tmp_path / "screen.png").convert("RGB").getpixel((x, y)), float)
                page.tap(x, y)
                if "filled" not in page.text("#results"):
                    share = shares[np.argmax(bar @ colour / np.linalg.norm(bar, axis=1))]
                    clicked = np.clip(scale(page.numbers(rows[layer["name"]])[0]), ticks[0], ticks[-1])
                    misses.append((np.interp(share, np.linspace(0.0, 1.0, 5), ticks) - clicked) / np.ptp(ticks))
            assert np.median(np.abs(misses)) < 0.1, layer["name"]


@pytest.mark.slow
@in_browser
def test_a_page_in_a_folder_names_a_missing_script(sparse, tmp_path):
    folder = shutil.copytree(sparse / "site", tmp_path / "site")
    with opened(chromium()) as tab:
        page = WebPage(tab, (folder / "index.html").as_uri())
        for button, script in (("contours", "contours.js"), ("show-cloud", "deck.js")):
            (folder / "files" / script).unlink()
            page.press(button)
            tab.wait_for(f"document.getElementById('hint').innerText.includes('{script} is missing')")


@pytest.mark.costly
def test_an_outline_beside_the_map_has_no_volume(sparse, tmp_path):
    with rasterio.open(sparse / "surface.tif") as file:
        rows, columns = np.nonzero(file.read_masks(1))
        rim = np.array(file.xy(rows[0], columns[0]))
    outline = write_outline(tmp_path / "a.geojson", shapely.Polygon(pentagon(rim, 6.0)))
    assert "where the map has no heights" in epitransfer("volume", sparse / "run", "--area", outline).stderr


def check_point_and_line(page, surface, centre, preview=None):
    page.press("point")
    page.click(centre)
    assert page.numbers("x, y") == pytest.approx(centre, abs=0.2)
    with rasterio.open(surface) as file:
        height, sigma, *_ = next(file.sample([page.numbers("x, y")]))
    if preview:
        # It has other cells, and one of them may hold a single point.
        around = centre + np.mgrid[-4:5:2, -4:5:2].reshape(2, -1).T
        with rasterio.open(preview) as own, rasterio.open(surface) as file:
            assert np.median(np.abs(np.subtract([*own.sample(around, 1)], [*file.sample(around, 1)]))) < 0.1
            # The page rounds the place, which may lie on the edge of a cell.
            corners = page.numbers("x, y") + 0.005 * np.array([(-1, -1), (-1, 1), (1, -1), (1, 1)])
            height = min(np.ravel([*own.sample(corners, 1)]), key=lambda one: abs(one - page.numbers("Height")[0]))
    assert page.numbers("Height")[0] == pytest.approx(height, abs=0.006)
    whole = np.hypot(*page.numbers("Its own"), *page.numbers("Shared"))
    assert whole == pytest.approx(sigma, abs=0.1 if preview else 0.01)

    line = centre + np.array([(-12.0, 0.0), (0.0, 9.0), (11.0, -3.0)])
    page.press("line")
    page.click(*line, centre)
    page.press("undo")
    page.press("finish")
    degrees = Transformer.from_crs(32617, 4326, always_xy=True).transform(*line.T)
    assert page.numbers("Horizontal length")[0] == pytest.approx(Geod(ellps="WGS84").line_length(*degrees), abs=0.4)
    assert (
        page.tab.value("Geometry.sum([...document.querySelectorAll('#results path')].map(a => a.getTotalLength()))")
        > 250
    )


def check_outline(page, run, centre, saved, *, has_other=True):
    corners = pentagon(centre, 14.0)
    page.press("outline")
    page.click(*corners[[0, 2, 1, 3]])
    page.press("finish")
    assert "cross" in page.text("#hint")
    for _ in range(3):
        page.press("undo")
    page.click(*corners[1:], corners[0])
    page.press("hole")
    page.click(*pentagon(centre, 5.0))
    page.press("finish")
    page.press("name")
    page.tab.value("document.getElementById('name').select()")
    page.tab.ask("Input.insertText", text=f"2 {MARKUP}")
    assert f"2 {MARKUP}" in page.text(".leaflet-tooltip-pane").splitlines()
    if has_other:
        page.choose("outlines", MARKUP)
        page.press("delete")
    page.press("save")
    wait_for_file(saved)
    assert len(json.loads(saved.read_bytes())["features"][0]["geometry"]["coordinates"]) == 2
    for base in ("plane", "lowest", "height"):
        page.choose("base", base)
        if base == "height":
            page.choose("level", 600)
        (wanted,) = volumes(run, saved, 600 if base == "height" else base)
        assert wanted["name"] == f"2 {MARKUP}"
        assert page.numbers("Area")[0] == pytest.approx(wanted["area_m2"], abs=0.06)
        net, sigma = page.numbers("Net")
        assert net == pytest.approx(wanted["volume_m3"], abs=0.25 * wanted["sigma_m3"])
        assert sigma == pytest.approx(wanted["sigma_m3"], rel=0.25)


def check_model(page, size):
    viewer, (x, y) = "document.querySelector('model-viewer')", np.divide(size, 2).tolist()
    page.press("turn")
    # It is `loaded` earlier, while its poster still takes the mouse.
    page.tab.wait_for(f"{viewer}?.modelIsVisible")
    before = page.tab.value(f"{viewer}.getCameraOrbit().radius")
    for kind, shift in (("mousePressed", 0), ("mouseMoved", 80), ("mouseReleased", 80)):
        page.tab.ask("Input.dispatchMouseEvent", type=kind, x=x + shift, y=y, button="left", buttons=1, clickCount=1)
    page.tab.wait_for(f"Math.abs({viewer}.getCameraOrbit().theta) > 0.1")
    page.tab.ask("Input.dispatchMouseEvent", type="mouseWheel", x=x, y=y, deltaX=0, deltaY=-300)
    page.tab.wait_for(f"{viewer}.getCameraOrbit().radius < 0.95 * {before}")


@pytest.mark.slow
@in_browser
@pytest.mark.parametrize(
    ("name", "unit_m", "place"),
    [("sparse", 1.0, "site"), ("sparse", 1.0, "run/report"), ("dense_in_feet", FOOT_M, "site")],
)
def test_volumes_are_those_of_the_command(request, tmp_path, name, unit_m, place):
    folder = request.getfixturevalue(name)
    with rasterio.open(folder / "surface.tif") as file:
        level = round(float(np.ma.median(file.read(1, masked=True))), 1)
    with opened(chromium()) as tab:
        page = WebPage(tab, (folder / place / "index.html").as_uri())
        for shift_m, radius_m in ((0.0, 14.0), (-6.0, 8.0)):
            polygon = shapely.Polygon(pentagon(middle(folder) + shift_m / unit_m, radius_m / unit_m))
            file = write_outline(tmp_path / "a.geojson", polygon, crs=tab.value("site.crs"))
            for base in ("plane", "outline", "lowest", level):
                (wanted,), found = volumes(folder / "run", file, base), page.measure(polygon, base)
                sigmas = np.array([wanted[key] for key in ("sigma_m3", "sigma_cut_m3", "sigma_fill_m3")])
                off = np.subtract(found["values"], [wanted[key] for key in ("volume_m3", "cut_m3", "fill_m3")])
                assert np.all(np.abs(off) <= 0.25 * sigmas + 1e-6), base
                np.testing.assert_allclose(found["sigmas"], sigmas, rtol=0.25, atol=1e-3)
                assert bool(found["warnings"]) == bool(wanted["warning"])
        assert "no heights" in page.measure(shapely.box(0.0, 0.0, 9.0, 9.0), "plane")["problem"]


@pytest.mark.costly
@in_browser
def test_the_shadow_of_a_wall_counts_as_in_the_command(sparse, tmp_path):
    """The wall stands beyond the ground around the outline, and its shadow reaches into the outline."""
    xy = (np.indices((200, 200)).reshape(2, -1).T + 0.5) * 0.2
    xy = xy[(np.abs(xy[:, 0] - 28.0) > 2.0) | (np.abs(xy[:, 1] - 20.0) > 8.0)]
    heights = 10.0 * (xy[:, 0] > 30.0) + np.random.default_rng(0).normal(0.0, 0.03, len(xy))
    points = write_heights(tmp_path / "points", xy, heights, correlation_m=0.47)
    polygon = shapely.Polygon(pentagon(np.add(CORNER, (23.0, 20.0)), 4.5))
    (wanted,) = measure_all(points, [Area("yard", (np.array(polygon.exterior.coords),))], EXACT)

    folder = shutil.copytree(sparse / "site", tmp_path / "site")
    work = Work()
    surface = Surface.build(points, work)
    layers = WebLayers.like(surface.grid, folder / "files", None, "yard_")
    yard = {
        "heights": layers.write_surface(surface, {}, with_sigmas=False)[1],
        "errors": describe_errors(points, EXACT, points.within(None, PLACE_SIGMAS)),
        "metres_per_unit": points.ground_scale().tolist(),
        "points": None,
    }
    with opened(chromium()) as tab:
        page = WebPage(tab, (folder / "index.html").as_uri())
        tab.value(f"Boolean(Object.assign(site, {json.dumps(yard)}))")
        found = page.measure(polygon, "plane")
    assert found["values"][0] == pytest.approx(wanted.volume_m3, abs=1e-3)
    # The page rounds the sigmas of the cells to a millimetre.
    assert found["sigmas"][0] == pytest.approx(wanted.sigma_m3, rel=0.03)


def test_tiles_with_a_few_far_points_do_not_decide_the_sigma_of_a_place():
    near = pa.table(dict.fromkeys(PLACE_SIGMAS, np.full(100, 0.5)))
    far = pa.table(dict.fromkeys(PLACE_SIGMAS, np.full(2, 9.0)))
    unknown = pa.table(dict.fromkeys(PLACE_SIGMAS, np.full(500, np.nan)))
    points = SimpleNamespace(correlation_m=0.0, crs=CRS("EPSG:32617"))
    assert describe_errors(points, EXACT, [far, near, unknown, far])["place_m"] == [0.5, 0.5]
