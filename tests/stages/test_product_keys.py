"""A product is up to date exactly as long as what it has read is unchanged, and it outlives its files."""

import json
import re
import shlex
import shutil
from dataclasses import replace
from pathlib import Path

import geopandas
import numpy as np
import pytest
import rasterio
import shapely
from pyproj import CRS, Geod

from epitransfer.pipeline.core.files.digests import digest_json
from epitransfer.pipeline.core.files.layout import PRODUCTS
from epitransfer.pipeline.products.exports.seamlines import write_seamlines_dxf
from epitransfer.stages.engine.registry import STAGES
from epitransfer.stages.engine.run_folder import RunFolder
from tests.support.flights import change_manifest, copied, epitransfer, outputs, tree
from tests.support.product_runs import find_square, run_site, write_outlines

# The whole chain, from photos through dense points to surface, terrain, classes, orthophoto and mesh.
pytestmark = [pytest.mark.slow, pytest.mark.landing]


@pytest.fixture
def finished(small_flight, build_once):
    return build_once("product_site", lambda site: run_site(small_flight, site)) / "run"


@pytest.fixture
def run(finished, tmp_path):
    return copied(finished, tmp_path / "run")


def succeed(*words):
    done = epitransfer(*words, "--jobs", 1)
    assert done.returncode == 0, done.stderr
    return done


def export(run, path, *options):
    return succeed("export", run, "--to", path, "--overwrite", *options)


def status(run):
    return json.loads(epitransfer("status", run, "--json").stdout)


def states(run):
    return {name: row["status"] for name, row in status(run)["stages"].items()}


def made(done):
    """The stages that a command has run."""
    return re.findall(r"(?m)^(\w+) .*\(\d+\.\d s\)$", done.stderr)


def set_outlines(run, folder):
    square = find_square(run, 0.0, 0.0, 20.0)
    succeed("classes", run, "--set", f"classes.water={write_outlines(folder / 'lake.geojson', (square, {}))}")
    patches = write_outlines(folder / "patches.geojson", (square, {"flat": True}))
    succeed("orthophoto", run, "--set", f"orthophoto.patches={patches}")


def test_products_of_sparse_points_do_not_pass_for_dense_ones(run, finished, tmp_path):
    for name in ("dense", "products"):
        shutil.rmtree(run / name)
    sparse = export(run, tmp_path / "a.tif", "--product", "terrain")
    assert "dense points" not in sparse.stdout
    for name in ("classes", "orthophoto", "mesh"):
        assert f"were deleted and are not used; make them again: epitransfer dense {run}" in succeed(name, run).stderr
    succeed("dense", run)
    assert {states(run)[name] for name in PRODUCTS} == {"stale"}
    assert "dense points" in export(run, tmp_path / "a.tif", "--product", "terrain").stdout
    succeed("run", "--out", run)
    assert outputs(run, products=True) == outputs(finished, products=True)


def test_a_product_warns_of_stale_points_but_not_of_a_base_that_it_makes(run):
    shutil.rmtree(run / "products")
    assert "out of date" not in succeed("terrain", run).stderr
    assert "results of dense are out of date" in succeed("surface", run, "--set", "dense.maps=needed").stderr


def test_finished_products_outlive_the_dense_points(run, tmp_path):
    files = {"terrain": "t.tif", "orthophoto": "o.tif", "mesh": "m.glb", "contours": "c.dxf"}
    said = {name: export(run, tmp_path / file, "--product", name).stdout for name, file in files.items()}
    before = {file: (tmp_path / file).read_bytes() for file in files.values()}
    shutil.rmtree(run / "dense")
    for name, file in files.items():
        done = export(run, tmp_path / file, "--product", name)
        assert (made(done), (tmp_path / file).read_bytes()) == ([], before[file])
        assert done.stdout.split(";")[0] == said[name].split(";")[0]
    # The surface is read through its points.
    assert "dense points" not in export(run, tmp_path / "s.tif").stdout
    assert made(succeed("run", "--out", run)) == ["dense"]


def test_a_new_orthophoto_takes_no_tiles_of_other_points(run, tmp_path):
    shutil.rmtree(run / "dense")
    shutil.rmtree(run / "products/orthophoto")
    bare = copied(run, tmp_path / "bare")
    shutil.rmtree(bare / ".epitransfer/cache")
    for one in (run, bare):
        succeed("orthophoto", one)
    assert tree(run / "products/orthophoto") == tree(bare / "products/orthophoto")


@pytest.mark.parametrize("word", ["none", ""])
def test_outlines_can_be_taken_back(run, finished, tmp_path, word):
    set_outlines(run, tmp_path)
    assert tree(run / "products") != tree(finished / "products")
    succeed("run", "--out", run, "--set", f"classes.water={word}", "--set", f"orthophoto.patches={word}")
    assert tree(run / "products") == tree(finished / "products")
    assert RunFolder(run).workflow == RunFolder(finished).workflow


def test_an_optional_stage_can_be_taken_back(run):
    for words in (("run", "--out", run, "--set", "fuse=none"), ("dense", run, "--set", "dense=none")):
        assert epitransfer(*words).returncode == 2
    shutil.rmtree(run / "dense")
    done = succeed("run", "--out", run, "--set", "dense=none")
    assert ({*made(done)}, "dense points" in done.stderr, "dense" in RunFolder(run).workflow) == (
        {*PRODUCTS},
        False,
        False,
    )


def test_a_path_that_does_not_exist_is_not_stored(run, tmp_path):
    set_outlines(run, tmp_path)
    before = RunFolder(run).workflow
    for path in ("other.geojson", "elsewhere/patches.geojson"):
        assert "E-FILE-01" in epitransfer("orthophoto", run, "--set", f"orthophoto.patches={tmp_path / path}").stderr
    assert RunFolder(run).workflow == before


def test_dense_refuses_points_whose_crs_was_taken_back(run):
    succeed("fuse", run, "--set", "ingest.crs=EPSG:32618")
    succeed("pair", run, "--set", "ingest.crs=none")
    assert "E-RUN-18" in epitransfer("dense", run).stderr


def test_finished_products_outlive_their_outlines(run, tmp_path):
    set_outlines(run, tmp_path / "outlines")
    files = 'export.files=[{to="p.laz"}, {to="o.tif", product="orthophoto"}]'
    succeed("run", "--out", run, "--set", files)
    (tmp_path / "outlines").rename(tmp_path / "moved")
    assert made(export(run, tmp_path / "p.laz")) == []
    assert "mended in 1 outline" in export(run, tmp_path / "o.tif", "--product", "orthophoto").stdout
    assert succeed("run", "--out", run).stdout.count("up to date") == 2
    assert {*states(run).values()} == {"fresh"}
    assert status(run)["missing_sources"]["classes.water"] == str(tmp_path / "outlines/lake.geojson")

    # To make them again needs the files, or the word that there are none.
    shutil.rmtree(run / "products/classes")
    refused = epitransfer("export", run, "--to", tmp_path / "q.laz")
    assert (refused.returncode, "E-FILE-01" in refused.stderr) == (3, True)
    hints = re.findall(r"epitransfer (classes [^;\n]*)", refused.stderr)
    assert len(hints) == 2
    for hint in hints:
        succeed(*shlex.split(hint.replace("PATH", str(tmp_path / "moved/lake.geojson"))))
        export(run, tmp_path / "q.laz")


def test_a_workflow_renews_exactly_the_files_whose_products_change(run, tmp_path):
    files = '{to="o.tif", product="orthophoto"}, {to="coarse.tif", product="orthophoto", cell=0.5}, {to="s.tif"}'

    def renewed(*settings):
        lines = succeed("run", "--out", run, *(f"--set={one}" for one in settings)).stdout.splitlines()
        return {Path(line.split(":")[0]).name for line in lines if ".tif:" in line and "up to date" not in line}

    assert renewed(f"export.files=[{files}]") == {"o.tif", "coarse.tif", "s.tif"}
    assert renewed("temperature.emissivity=0.9", "orthophoto.max_failed_share=0.9", "mesh.cell_m=3") == set()
    patches = write_outlines(tmp_path / "a/p.geojson", (find_square(run, 0.0, 0.0, 20.0), {"flat": True}))
    assert renewed(f"orthophoto.patches={patches}") == {"o.tif", "coarse.tif"}
    patches = patches.parent.rename(tmp_path / "b") / patches.name
    assert renewed(f"orthophoto.patches={patches}") == set()
    write_outlines(patches, (find_square(run, 5.0, 0.0, 20.0), {"flat": True}))
    assert renewed() == {"o.tif", "coarse.tif"}


@pytest.mark.parametrize(
    ("change", "undeclared"),
    [
        ({"inputs": tuple(name for name in STAGES["mesh"].inputs if name != "depths")}, "depths"),
        ({"reads_facts": ("ingest", "fuse", "dense", "surface")}, "refine"),
        ({"may_read_settings": ()}, "ingest.geoid"),
    ],
)
def test_a_product_cannot_read_what_it_does_not_declare(run, monkeypatch, change, undeclared):
    monkeypatch.setitem(STAGES, "mesh", replace(STAGES["mesh"], **change))
    shutil.rmtree(run / "products/mesh")
    done = epitransfer("mesh", run, "--jobs", 1)
    assert (done.returncode, undeclared in done.stderr) == (1, True)


def test_products_whose_keys_lack_the_facts_stay_up_to_date(run):
    """As the last release of 0.2.0 wrote them."""

    def forget_facts(manifest):
        for record in (manifest["stages"][name] for name in PRODUCTS):
            parts = record["parts"].items()
            record["parts"] = {name: one for name, one in parts if not name.startswith(("facts of ", "setting "))}
            record["key"] = digest_json(record["parts"])

    change_manifest(run, forget_facts)
    assert made(succeed("run", "--out", run)) == []


def test_patches_outside_the_area_are_left_out(small_run, tmp_path):
    run = copied(small_run, tmp_path / "run")
    export(run, tmp_path / "s.gpkg", "--product", "seamlines")
    parts = geopandas.read_file(tmp_path / "s.gpkg").set_index("photo").geometry
    spots = {photo: shapely.maximum_inscribed_circle(part).coords[0] for photo, part in parts.items()}
    patches = [(shapely.Point(spot).buffer(1.0), {"photo": photo}) for photo, spot in spots.items()]
    succeed("orthophoto", run, "--set", f"orthophoto.patches={write_outlines(tmp_path / 'p.geojson', *patches)}")
    area = write_outlines(tmp_path / "a.geojson", (shapely.Point(min(spots.values())).buffer(2.0), {}))
    with pytest.MonkeyPatch.context() as patch:
        # The site is hardly wider than the margin around an area.
        patch.setattr("epitransfer.stages.products.orthophoto._MARGIN_M", 3.0)
        done = export(run, tmp_path / "o.tif", "--product", "orthophoto", "--cell", 0.3, "--area", area)
        assert "mended in 1 outline" in done.stdout

        # This one begins in the area, and its photo shows only the other end.
        last = max(spots, key=spots.get)
        strip = shapely.LineString([min(spots.values()), spots[last]]).buffer(1.0)
        write_outlines(tmp_path / "p.geojson", (strip, {"photo": last}))
        export(run, tmp_path / "o.tif", "--product", "orthophoto", "--cell", 0.3, "--area", area)


def test_drawings_without_a_crs_lie_in_that_of_the_run(run, tmp_path):
    square = find_square(run, 0.0, 0.0, 20.0)
    write_seamlines_dxf({"flat": shapely.MultiPolygon([square])}, CRS("EPSG:32617"), tmp_path / "drawing.dxf")
    named = write_outlines(tmp_path / "named.geojson", (square, {"flat": True}))
    found = []
    for path in (tmp_path / "drawing.dxf", named):
        succeed("run", "--out", run, "--set", f"orthophoto.patches={path}", "--set", f"classes.water={path}")
        done = export(run, tmp_path / "o.tif", "--product", "orthophoto", "--crs", "EPSG:32618")
        assert "mended in 1 outline" in done.stdout
        found.append((tmp_path / "o.tif").read_bytes())
        export(run, tmp_path / "c.tif", "--product", "classes", "--crs", "EPSG:32618")
        with rasterio.open(tmp_path / "c.tif") as file:
            water = np.column_stack(file.xy(*np.nonzero(file.read(1) == 9)))
        expected = geopandas.GeoSeries([square], crs=32617).to_crs(32618)[0]
        assert len(water) > 20
        assert shapely.contains_xy(expected.buffer(2.0), water).all()
    assert found[0] == found[1]


def test_the_areas_of_the_seamlines_are_on_the_ground(run, tmp_path):
    """Far from the central meridian, those on the grid are larger."""
    export(run, tmp_path / "s.gpkg", "--product", "seamlines", "--crs", "EPSG:32618")
    parts = geopandas.read_file(tmp_path / "s.gpkg")
    on_ellipsoid = [abs(Geod(ellps="WGS84").geometry_area_perimeter(one)[0]) for one in parts.to_crs(4326).geometry]
    assert parts.area_m2.to_numpy() == pytest.approx(on_ellipsoid, rel=2e-5)
    assert parts.area.sum() > 1.0005 * parts.area_m2.sum()
