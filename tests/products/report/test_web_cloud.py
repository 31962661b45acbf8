"""The points of the web map: their files, and their view in a real browser."""

import json
import shutil
from contextlib import ExitStack
from functools import partial
from http.server import SimpleHTTPRequestHandler
from types import SimpleNamespace

import numpy as np
import pandas as pd
import pytest
from PIL import Image
from scipy.stats import norm

from epitransfer.pipeline.core.geodesy.enu import IdentityTransform
from epitransfer.pipeline.products.report import web_cloud
from epitransfer.pipeline.products.report.web_distances import LidarDistances
from epitransfer.pipeline.products.report.web_pages import read_site
from epitransfer.pipeline.score.reference import LidarReference
from tests.support.browser import chromium, errors, opened, requests
from tests.support.flights import copied, epitransfer, tree
from tests.support.servers.weight_server import running
from tests.support.truth.true_points import list_true_points
from tests.support.web_cloud import SIGMAS, CloudPage, compare_offsets, draw_pairs, find_rows, read_cloud
from tests.support.web_page import DESKTOP, PHONE, WebPage, in_browser, read_script

XYZ = ["x", "y", "z"]


def export(run, site, *more):
    done = epitransfer("export", run, "--product", "webmap", "--cell", 0.2, "--to", site, "--jobs", 1, *more)
    assert done.returncode == 0, done.stderr
    return done


def build(small_run, folder):
    folder.mkdir(exist_ok=True)
    run = copied(small_run, folder / "run")
    # So few points get several levels and branches only in small nodes.
    with pytest.MonkeyPatch.context() as patch:
        for name, value in {"_NODE_BITS": 4, "_LEAF_POINTS": 200, "_BRANCH_POINTS": 1000}.items():
            patch.setattr(web_cloud, name, value)
        export(run, folder / "site")
    assert epitransfer("export", run, "--to", folder / "points.parquet", "--jobs", 1).returncode == 0
    return folder


@pytest.fixture(scope="module")
def folder(small_run, build_once):
    return build_once("web_cloud", partial(build, small_run))


@pytest.fixture(scope="module")
def rows(folder):
    return pd.read_parquet(folder / "points.parquet")


@pytest.mark.costly
def test_the_files_hold_each_row_of_the_export_once(folder, rows):
    cloud = read_cloud(folder / "site")
    same = find_rows(rows, cloud[XYZ])
    assert sorted(same.index) == [*rows.index]
    assert cloud.node.nunique() > 10
    np.testing.assert_allclose(cloud[XYZ], same[XYZ], rtol=0.0, atol=5.1e-4)
    names = ["red", "green", "blue", "quality"]
    np.testing.assert_array_equal(cloud[[*names, "class"]], same[[*names, "classification"]])
    for name in (*SIGMAS, "sigma_local_m"):
        np.testing.assert_allclose(cloud[name.removesuffix("_m")] / 1000, same[name], rtol=0.0, atol=5.1e-4)
    assert "deck.gl" in (folder / "site" / "files" / "web_licences.txt").read_text(encoding="utf-8")


@pytest.mark.costly
def test_distances_to_the_lidar_are_the_true_errors_of_the_heights(small_flight, folder):
    points, true = list_true_points(small_flight, folder / "run")
    cloud = find_rows(read_cloud(folder / "site"), points[XYZ])
    is_compared = (cloud.has_distance > 0).to_numpy() & (cloud["class"] == 2).to_numpy() & np.isfinite(true[:, 2])
    found, wanted = (cloud.distance.to_numpy() / 1000)[is_compared], (points.z.to_numpy() - true[:, 2])[is_compared]
    assert is_compared.mean() > 0.2
    assert np.median(np.abs(found - wanted)) < 0.03 < 0.2 * np.median(np.abs(wanted))


@pytest.mark.parametrize("is_dense", [False, True])
def test_a_distance_is_along_the_normal_and_ends_with_the_lidar(is_dense):
    rng, normal = np.random.default_rng(0), np.array([-0.6, 0.0, 0.8])

    def on_slope(count, size):
        xy = rng.uniform(0.0, size, (count, 2))
        return np.column_stack([xy, 0.75 * xy[:, 0]])

    returns = on_slope(4000, 20.0)
    store = SimpleNamespace(near_cameras=lambda *_: returns)
    lidar = LidarDistances(LidarReference(store, True, 100.0, 0.0), IdentityTransform(), is_dense, is_tied=False)
    feet, wanted = on_slope(20_000, 30.0), rng.uniform(-0.2, 0.2, 20_000)
    found = lidar.measure(feet + wanted[:, None] * normal)
    is_inside = np.all((feet[:, :2] > 2.0) & (feet[:, :2] < 18.0), axis=1)
    assert np.mean(np.abs(found - wanted)[is_inside] < 0.001) > 0.9
    assert np.isnan(found[feet[:, :2].max(axis=1) > 22.0]).all()


@pytest.mark.slow
def test_the_distances_follow_the_score(small_flight, folder, tmp_path):
    def list_colourings():
        return [one["key"] for one in read_site(site)["cloud"]["colourings"]]

    def score(*settings):
        done = epitransfer("score", run, "--jobs", 1, *(f"--set=score.{one}" for one in settings))
        assert done.returncode == 0, done.stderr

    run, site = copied(folder / "run", tmp_path / "run"), tmp_path / "site"
    tiles = tmp_path / "tiles"
    tiles.mkdir()
    for path in small_flight.rglob("*.laz"):
        shutil.copy(path, tiles)
    score(f"lidar={tiles}")
    tiles.rename(tmp_path / "moved")
    assert "the web map has no distances to the LiDAR" in export(run, site).stderr
    assert list_colourings() == ["photo", "height", "class", "sigma"]
    (tmp_path / "moved").rename(tiles)
    export(run, site, "--overwrite")
    assert list_colourings()[-1] == "distance"
    before = read_cloud(site).has_distance.sum()
    score("max_range_m=40")
    export(run, site, "--overwrite")
    assert 0 < read_cloud(site).has_distance.sum() < before


@pytest.mark.slow
def test_workers_write_the_same_bytes(folder, tmp_path, monkeypatch):
    monkeypatch.setattr(web_cloud, "_BRANCH_POINTS", 1000)
    run = copied(folder / "run", tmp_path / "run")
    for jobs in (1, 2):
        export(run, tmp_path / f"{jobs}", "--jobs", jobs)
    one, two = ({name: data for name, data in tree(tmp_path / jobs).items() if "cloud_" in name} for jobs in "12")
    assert one == two


def colour_on_screen(cloud, xyz, file):
    cloud.tab.picture(file, whole=False)
    return np.array(Image.open(file).convert("RGB").getpixel(tuple(map(int, cloud.find_pixel(xyz)))))


def colour_in_legend(legend, value, scale=np.asarray):
    places = np.linspace(*scale([legend["limits"][0], legend["limits"][-1]]), len(legend["stops"]))
    return [np.interp(scale(value), places, one) for one in np.transpose(legend["stops"])]


@pytest.mark.slow
@in_browser
@pytest.mark.parametrize(("size", "is_served"), [(DESKTOP, False), (PHONE, True)], ids=["disk", "phone and server"])
def test_a_point_has_the_values_and_the_colours_of_its_row(folder, rows, tmp_path, size, is_served):
    root, stored = (folder / "site").as_uri(), read_cloud(folder / "site")
    colourings = {one["key"]: one for one in read_site(folder / "site")["cloud"]["colourings"]}
    # Of the deepest level, so that the page must load it.
    deep = stored[stored.has_distance > 0].sort_values("node").iloc[-1]
    row = find_rows(rows, deep[XYZ].to_numpy(float)).iloc[0]
    xyz = row[XYZ].to_numpy(float)
    with ExitStack() as stack:
        tab = stack.enter_context(opened(chromium()))
        if is_served:
            root = stack.enter_context(running(partial(SimpleHTTPRequestHandler, directory=folder))) + "/site"
        page = WebPage(tab, f"{root}/index.html", size)
        assert not tab.value("Boolean(window.deck)")
        cloud = CloudPage(page)
        assert tab.value("[document.documentElement.scrollWidth, document.documentElement.scrollHeight]") == [*size]
        cloud.look_at(xyz, 0.5)
        assert tab.value("webCloud.countShown()") < 0.5 * len(rows)
        # Above the middle, where a phone has its results.
        cloud.look_at(xyz - (0.0, 1.0, 0.0), 150.0, 90.0)
        assert tab.value("webCloud.countShown()") < 0.5 * len(rows)
        named = next(one for one in colourings["class"]["classes"] if one["code"] == row.classification)
        for key, colour, text in (
            ("photo", [row.red, row.green, row.blue], "photos"),
            ("height", colour_in_legend(colourings["height"]["legend"], row.z), "height (m)"),
            ("class", [*bytes.fromhex(named["colour"][1:])], named["label"]),
            ("sigma", colour_in_legend(colourings["sigma"]["legend"], row.sigma_local_m, np.log), "sigma (m)"),
            ("distance", colour_in_legend(colourings["distance"]["legend"], deep.distance / 1000), "LiDAR (m)"),
        ):
            page.choose("colours", key)
            assert colour_on_screen(cloud, xyz, tmp_path / "a.png") == pytest.approx(colour, abs=6), key
            assert text in page.text("#legend")

        cloud.click(xyz)
        assert cloud.read_place() == pytest.approx(xyz, abs=5.1e-4)
        assert page.numbers("Sigma x") == pytest.approx(row[SIGMAS].to_numpy(), abs=5.1e-4)
        assert page.numbers("Its own") == pytest.approx([row.sigma_local_m], abs=5.1e-4)
        assert (page.numbers("Quality")[0], page.numbers("Class")) == (row.quality, [row.classification])

        page.press("show-cloud")
        assert "Click the map" in page.text("#hint")
        visible = tab.value("['point', 'cloud-view'].map(id => document.getElementById(id).checkVisibility())")
        assert visible == [True, False]
        assert not errors(tab.events)
        assert bool(requests(tab.events)) == is_served
        assert all(url.startswith(f"{root}/") for url in requests(tab.events))


@pytest.mark.slow
@in_browser
def test_the_mouse_turns_and_zooms_and_a_missing_file_is_named(folder, tmp_path):
    site = shutil.copytree(folder / "site", tmp_path / "site")
    lost = json.loads(read_script(site, "cloud"))[1]["name"]
    (site / "files" / f"{lost}.js").unlink()
    with opened(chromium()) as tab:
        page = WebPage(tab, (site / "index.html").as_uri())
        CloudPage(page)
        assert f"{lost}.js is missing" in page.text("#hint")
        for kind, x in (("mousePressed", 700), ("mouseMoved", 750), ("mouseMoved", 850), ("mouseReleased", 850)):
            tab.ask("Input.dispatchMouseEvent", type=kind, x=x, y=400, button="left", buttons=1, clickCount=1)
        tab.wait_for("webCloud.viewport().rotationOrbit > 5")
        assert "x, y" not in page.text("#results")
        before = tab.value("webCloud.viewport().zoom")
        tab.ask("Input.dispatchMouseEvent", type="mouseWheel", x=683, y=440, deltaX=0, deltaY=-600)
        tab.wait_for(f"webCloud.viewport().zoom > {before} + 0.3")


@pytest.mark.slow
@in_browser
def test_the_sigma_of_a_distance_fits_its_true_error(small_flight, folder):
    points, true = list_true_points(small_flight, folder / "run")
    # All pairs share one draw of the scale's error, which may be near zero. So the truth gets a usual one instead.
    # `test_scale_sigma.py` tests the size of its sigma over many draws.
    first, second = draw_pairs(true, 5000)["any"].T
    mapped_m, true_m = (np.linalg.norm(xyz[first] - xyz[second], axis=1) for xyz in (points[XYZ].to_numpy(), true))
    scale, scale_sigma = np.median(mapped_m / true_m), read_site(folder / "site")["errors"]["map"]
    assert abs(scale - 1.0) < 3.0 * scale_sigma
    true = true * scale / (1.0 + norm.ppf(0.75) * scale_sigma)
    with opened(chromium()) as tab:
        tab.value((folder / "site" / "files" / "web_offsets.js").read_text(encoding="utf-8"))
        for pairs in draw_pairs(true, 5000).values():
            sigmas = compare_offsets(tab, folder / "site", points[XYZ], true, pairs)
            assert np.quantile(sigmas, 0.68, axis=0) == pytest.approx(0.9, abs=0.35)
            assert np.all(np.mean(sigmas < 2.0, axis=0) > 0.93)
