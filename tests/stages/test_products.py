"""The products are stages: each is made once, and all exports and pages read it."""

import json
import os
import re
import shutil
import subprocess
from contextlib import contextmanager
from unittest import mock

import numpy as np
import pypdfium2
import pytest
import rasterio
import shapely
from rasterio.warp import reproject
from scipy import ndimage

from epitransfer.pipeline.inputs.images import reading
from epitransfer.pipeline.products.classes import class_map
from epitransfer.pipeline.products.meshes import model
from epitransfer.pipeline.products.rasters import surface, terrain
from epitransfer.stages.engine import plan
from epitransfer.stages.engine.run_folder import RunFolder
from tests.support.flights import copied, epitransfer, outputs, tree
from tests.support.web_page import write_outline

PRODUCTS = ("surface", "terrain", "classes", "orthophoto", "mesh")


def succeed(*arguments):
    done = epitransfer(*arguments)
    assert done.returncode == 0, done.stderr
    return done


def export(run, to, *options):
    return succeed("export", run, "--to", to, "--jobs", 1, *options)


def states(run):
    return {name: row["status"] for name, row in json.loads(succeed("status", run, "--json").stdout)["stages"].items()}


@contextmanager
def stages_that_run():
    names, real = [], plan.run_stage
    with mock.patch.object(
        plan, "run_stage", lambda stage, *more, **named: names.append(stage.name) or real(stage, *more, **named)
    ):
        yield names


@pytest.fixture
def bare_run(small_run, tmp_path):
    """Without the products that exports have added."""
    run = copied(small_run, tmp_path / "run")
    manifest = json.loads((run / "manifest.json").read_text())
    for name in PRODUCTS[1:]:
        del manifest["stages"][name]
        shutil.rmtree(run / "products" / name)
    (run / "manifest.json").write_text(json.dumps(manifest))
    return run


@pytest.fixture
def area(small_run, tmp_path):
    with rasterio.open(small_run / "products/orthophoto/orthophoto.tif") as file:
        return write_outline(tmp_path / "area.geojson", shapely.box(*file.bounds).centroid.buffer(10.0))


@pytest.mark.costly
def test_exports_of_finished_products_decode_no_photo_and_compute_nothing(small_run, area, tmp_path, monkeypatch):
    for module, name in (
        (reading, "read_file"),
        (model, "survey_site"),
        (surface, "_compute_tile"),
        (terrain, "find_ground"),
        (class_map, "judge_cover"),
    ):
        monkeypatch.setattr(module, name, lambda *_, name=name: pytest.fail(name))
    before = outputs(small_run, products=True)
    for name, *options in (
        ("a.kmz", "--area", area), ("a.obj",), ("b.glb", "--area", area, "--crs", "EPSG:32618"), ("a.laz",),
        ("a.tif", "--product", "orthophoto", "--area", area), ("b.tif",), ("a.dxf",),
    ):  # fmt: skip
        export(small_run, tmp_path / name, *options)
    assert outputs(small_run, products=True) == before


@pytest.mark.slow
def test_an_export_runs_the_stage_that_it_lacks_and_leaves_the_run_up_to_date(bare_run, small_run, tmp_path):
    assert "terrain" not in states(bare_run)
    with stages_that_run() as names:
        export(bare_run, tmp_path / "a.dxf")
        export(bare_run, tmp_path / "a.tif", "--product", "terrain")
    assert names == ["terrain"]
    assert (states(bare_run)["terrain"], {*states(bare_run).values()}) == ("fresh", {"fresh"})
    assert tree(bare_run / "products/terrain") == tree(small_run / "products/terrain")
    (bare_run / "products/terrain/height.npy").write_bytes(b"damaged")
    assert states(bare_run)["terrain"] == "stale"
    export(bare_run, tmp_path / "b.dxf")
    assert (tmp_path / "b.dxf").read_bytes() == (tmp_path / "a.dxf").read_bytes()


@pytest.mark.slow
@pytest.mark.parametrize("why", ["read only", "in use"])
def test_a_run_that_cannot_keep_a_product_gives_the_same_file(bare_run, small_run, tmp_path, monkeypatch, why):
    export(small_run, tmp_path / "a.tif", "--product", "terrain")
    before = tree(bare_run / "products"), (bare_run / "manifest.json").read_bytes()
    if why == "read only":
        monkeypatch.setattr(os, "access", lambda path, mode: (path, mode) != (bare_run, os.W_OK))
        export(bare_run, tmp_path / "b.tif", "--product", "terrain")
    else:
        with RunFolder(bare_run).lock():
            export(bare_run, tmp_path / "b.tif", "--product", "terrain")
    assert (tree(bare_run / "products"), (bare_run / "manifest.json").read_bytes()) == before
    assert (tmp_path / "b.tif").read_bytes() == (tmp_path / "a.tif").read_bytes()


@pytest.mark.slow
def test_exports_at_the_same_time_wait_for_one_stage(bare_run, commands, tmp_path):
    program = commands / "epitransfer"
    exports = ([program, "export", bare_run, "--to", tmp_path / f"{k}.kmz", "--jobs", "1"] for k in range(3))
    processes = [subprocess.Popen(command, stderr=subprocess.PIPE, text=True) for command in exports]
    said = [process.communicate(timeout=180.0)[1] for process in processes]
    assert [process.returncode for process in processes] == [0, 0, 0], said
    assert sum(bool(re.search(r"(?m)^orthophoto ", text)) for text in said) == 1


@pytest.mark.slow
def test_a_workflow_makes_each_product_once_and_only_while_a_file_needs_it(bare_run):
    files = [
        'to="a.tif", product="orthophoto"', 'to="a.kmz"', 'to="a.pdf"', 'to="a.glb"', 'to="tiles/a.json"',
        'to="site", product="webmap"', 'to="b.tif", crs="EPSG:32618"', 'to="b.dxf", crs="EPSG:32618"',
        'to="b.laz", crs="EPSG:32618"',
    ]  # fmt: skip
    setting = f"export.files=[{', '.join(f'{{{one}}}' for one in files)}]"
    with stages_that_run() as names:
        succeed("run", "--out", bare_run, "--set", setting, "--jobs", 1)
    # The second surface and terrain are those in the other CRS.
    assert sorted(names) == ["classes", "mesh", "orthophoto", "report", "surface", "terrain", "terrain"]
    assert names[-1] == "report"
    for name in PRODUCTS[1:]:
        shutil.rmtree(bare_run / "products" / name)
    with stages_that_run() as names:
        assert succeed("run", "--out", bare_run, "--jobs", 1).stdout.count("up to date") == len(files)
    assert names == []


@pytest.mark.slow
def test_the_stages_have_commands_and_settings(bare_run, tmp_path):
    shutil.rmtree(bare_run / "products")
    succeed("orthophoto", bare_run, "--set", "orthophoto.cell_m=0.25", "--jobs", 1)
    succeed("mesh", bare_run, "--set", "mesh.cell_m=1.5", "--jobs", 1)
    with stages_that_run() as names:
        export(bare_run, tmp_path / "a.tif", "--product", "orthophoto")
        assert "cells of 1.5 m" in export(bare_run, tmp_path / "a.glb").stdout
    assert names == []
    with rasterio.open(tmp_path / "a.tif") as file:
        assert file.res == (0.25, 0.25)
    succeed("run", "--out", bare_run, "--to", "fuse", "--set", "fuse.min_observations=2", "--jobs", 1)
    assert {states(bare_run)[name] for name in ("surface", "orthophoto", "mesh")} == {"stale"}
    assert json.loads(succeed("status", bare_run, "--json").stdout)["gaps"]["without_pixel"] is None


def test_no_export_goes_into_the_folder_of_a_product(small_run):
    done = epitransfer("export", small_run, "--to", small_run / "products/surface/a.tif")
    assert "E-EXPORT-06" in done.stderr


@pytest.mark.slow
def test_terminal_pages_and_pdf_have_the_same_table_and_coverage(bare_run):
    files = 'export.files=[{to="site", product="webmap"}, {to="a.tif", product="orthophoto"}, {to="s.tif"}]'
    said = succeed("run", "--out", bare_run, "--set", files, "--jobs", 1).stdout
    gaps, folder = json.loads(succeed("status", bare_run, "--json").stdout)["gaps"], bare_run / "exports"
    printed = " ".join(pypdfium2.PdfDocument(folder / "site/report.pdf")[0].get_textpage().get_text_range().split())
    table = " ".join(re.search(r"Error \(one sigma.*Depth on the ray[^\n]*", said, re.DOTALL)[0].split())
    for text in (
        " ".join(said.split()),
        printed,
        *(one.read_text("utf-8") for one in (folder / "site/index.html", bare_run / "report/index.html")),
    ):
        assert gaps["text"] in text
        assert table in " ".join(re.sub(r"</?t[a-z]+\b[^<>]*>", " ", text).split())
    # The photos show the whole site. Both rasters have its outline, to a cell, and neither has a hole.
    with rasterio.open(folder / "a.tif") as photo, rasterio.open(folder / "s.tif") as surface:
        has_height = surface.read_masks(1) > 0
        grids = {"src_transform": photo.transform, "dst_transform": surface.transform}
        resampled = np.zeros(surface.shape, np.uint8)
        reproject(photo.read_masks(1), resampled, src_crs=photo.crs, dst_crs=surface.crs, **grids)
    has_pixel = resampled > 0
    assert has_height[ndimage.binary_erosion(has_pixel)].all()
    assert has_pixel[ndimage.binary_erosion(has_height)].all()
    assert np.array_equal(ndimage.binary_fill_holes(has_height), has_height)
    assert gaps["without_pixel"] == gaps["without_height"] == 0.0


@pytest.mark.costly
@pytest.mark.parametrize("deleted", ["products", "products/surface", ".epitransfer/cache"])
def test_what_the_manual_lets_you_delete_comes_back_the_same(small_run, tmp_path, deleted):
    run = copied(small_run, tmp_path / "copy")
    export(run, tmp_path / "a.tif", "--product", "orthophoto")
    shutil.rmtree(run / deleted)
    export(run, tmp_path / "b.tif", "--product", "orthophoto")
    assert (tmp_path / "b.tif").read_bytes() == (tmp_path / "a.tif").read_bytes()
