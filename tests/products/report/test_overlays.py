"""The user's drawings: what is read from them, where it lands on the map, and what is said of the rest."""

import json
import math
import zipfile
from dataclasses import replace
from functools import partial

import numpy as np
import pytest
import shapely
from pyproj import CRS

from epitransfer.pipeline.core.errors import InputError
from epitransfer.pipeline.core.points.geoparquet import PointDataset
from epitransfer.pipeline.inputs.readers.text import outlines
from epitransfer.pipeline.inputs.readers.text.outlines import read_lines
from epitransfer.pipeline.products.rasters.grid import Grid
from epitransfer.pipeline.products.report.overlays import Overlay, check_overlays, load_overlays
from tests.support.files.drawing_files import write_dxf_lines, write_geojson, write_kml
from tests.support.flights import copied, epitransfer

UTM = "EPSG:32617"


@pytest.fixture(scope="module")
def points(small_run):
    return PointDataset(small_run / "points")


@pytest.fixture(scope="module")
def kerb(points):
    middle = np.mean(np.reshape(points.box, (2, 2)), axis=0).round()
    return shapely.LineString(middle + np.array([(-10.0, 0.0), (0.0, 5.0), (12.0, -3.0)]))


def join(overlay, name):
    return shapely.MultiLineString(list(overlay.shapes[name]))


def test_each_format_gives_the_same_line(tmp_path, points, kerb, capsys):
    write_dxf_lines(tmp_path / "a.dxf", {"kerb": kerb})
    write_kml(tmp_path / "b.kml", {"kerb": kerb}, UTM)
    write_geojson(tmp_path / "c.geojson", {"kerb": kerb}, UTM)
    with zipfile.ZipFile(tmp_path / "d.kmz", "w") as archive:
        archive.write(tmp_path / "b.kml", "doc.kml")
    (tmp_path / "a.prj").write_text(CRS(UTM).to_wkt("WKT1_ESRI"))
    (tmp_path / "a.dwg").write_text("AC1027")
    overlays = load_overlays([str(tmp_path), str(tmp_path / "*.kml")], points)
    assert [one.name for one in overlays] == ["a", "b", "c", "d"]
    assert len({one.colour for one in overlays}) == 4
    assert all(shapely.hausdorff_distance(join(one, "kerb"), kerb) < 1e-3 for one in overlays)
    assert capsys.readouterr().err.strip().endswith("are not used: a.dwg")


def test_a_drawing_in_feet_is_converted(tmp_path, points, kerb):
    path = write_dxf_lines(tmp_path / "a.dxf", {"kerb": shapely.transform(kerb, lambda xy: xy / 0.3048)})
    path.write_text(f"0\nSECTION\n2\nHEADER\n9\n$INSUNITS\n70\n2\n0\nENDSEC\n{path.read_text()}")
    (overlay,) = load_overlays(str(path), points)
    assert shapely.hausdorff_distance(join(overlay, "kerb"), kerb) < 1e-3


def test_arcs_open_polylines_and_blocks_of_lines_are_read(tmp_path):
    path = write_dxf_lines(
        tmp_path / "a.dxf", {}, "0 ARC 8 arc 10 0 20 0 40 10 50 0 51 90", "0 CIRCLE 8 pond 10 0 20 0 40 2",
        "0 LWPOLYLINE 8 path 90 3 70 0 10 0 20 0 10 3 20 4 10 3 20 9", "0 INSERT 8 tick 2 T 10 5 20 5 41 2 42 2",
        "0 LINE 8 sheet 67 1 10 0 20 0 11 1 21 1", "0 REGION 8 solid 70 1", "0 POINT 8 peg 10 1 20 1",
    )  # fmt: skip
    block = "0 SECTION 2 BLOCKS 0 BLOCK 2 T 70 0 10 0 20 0 0 LINE 8 0 10 0 20 0 11 3 21 0 0 ENDBLK 0 ENDSEC "
    path.write_text(block.replace(" ", "\n") + path.read_text())
    shapes, skipped = read_lines(path)
    lengths = {one.name: one.geometry.length for one in shapes}
    assert lengths == pytest.approx({"arc": 5 * math.pi, "pond": 4 * math.pi, "path": 10.0, "tick": 6.0}, rel=1e-3)
    assert [one.name for one in skipped] == ["solid", "other objects"]
    assert skipped[1].problem == "1 in paper space, 1 POINT"


def test_polygons_give_their_rings_and_a_label_point_is_dropped(tmp_path):
    holed = shapely.box(0, 0, 10, 10) - shapely.box(2, 2, 4, 4)
    bow = shapely.Polygon([(0, 0), (3, 4), (3, 0), (0, 4)])
    labelled = shapely.GeometryCollection([shapely.MultiPolygon([holed]), shapely.Point(1, 1)])
    given = {"plot": labelled, "bow": bow, "pegs": shapely.MultiPoint([(1, 1), (2, 2)]), "lost": None}
    shapes, skipped = read_lines(write_geojson(tmp_path / "a.geojson", given, UTM))
    assert {one.name: one.geometry.length for one in shapes} == {"plot": 48.0, "bow": 18.0, "pegs": 0.0}
    assert shapely.get_num_coordinates(shapes[2].geometry) == 2
    assert [one.name for one in skipped] == ["lost"]


def test_what_lies_off_the_map_is_named(tmp_path, points, kerb, capsys):
    away = {f"fence {k}": shapely.transform(kerb, lambda xy, k=k: xy + 200.0 * (k + 1)) for k in range(15)}
    write_geojson(tmp_path / "a.geojson", {"kerb": kerb, **away}, UTM)
    write_dxf_lines(tmp_path / "local.dxf", {"wall": shapely.LineString([(500, 500), (510, 500), (510, 520)])})
    (overlay,) = load_overlays(str(tmp_path), points)
    assert list(overlay.shapes) == ["kerb"]
    said = capsys.readouterr().err
    assert "a.geojson: left out fence 0: it lies " in said
    assert "left out 7 more objects, of fence 8, fence 9, fence 10, fence 11, fence 12 and 2 more" in said
    assert "local.dxf: left out wall (2 objects): its coordinates are not longitude and latitude" in said
    assert "local.dxf is not drawn" in said


def test_a_line_that_only_touches_the_area_is_left_out(tmp_path, points, kerb):
    x, y = kerb.coords[1]
    path = write_geojson(tmp_path / "a.geojson", {"kerb": kerb, "peg": shapely.Point(x, y + 1.0)}, UTM)
    (overlay,) = load_overlays(str(path), points, shapely.box(x - 5.0, y, x + 5.0, y + 5.0))
    assert list(overlay.shapes) == ["peg"]


@pytest.mark.parametrize(
    ("name", "text", "code", "words"),
    [
        ("a.dxf", "AC1027", "E-OVERLAY-01", "save the drawing as DXF"),
        ("a.dxf", "0\nSECTION\n2\nENTITIES\n0\nLINE\n8\n0", "E-OVERLAY-01", "cut off"),
        ("a.kml", "<kml><Placemark>", "E-OVERLAY-01", "cannot read the overlay"),
        ("a.geojson", '{"type": "FeatureCollection", "features": []}', "E-OVERLAY-01", "nothing to draw"),
        ("a.geojson", "", "E-OVERLAY-01", "an empty file"),
        ("a.txt", "notes", "E-OVERLAY-02", "no overlay found"),
    ],
)
def test_a_bad_file_is_an_error(tmp_path, name, text, code, words):
    (tmp_path / name).write_text(text)
    with pytest.raises(InputError) as raised:
        check_overlays(str(tmp_path))
    assert raised.value.code == code
    assert words in f"{raised.value.message} {raised.value.found}"


def test_an_overlay_is_read_up_to_its_limit(tmp_path, monkeypatch):
    monkeypatch.setattr(outlines, "OVERLAY_OBJECTS", replace(outlines.OVERLAY_OBJECTS, most=3))
    monkeypatch.setattr(outlines, "OUTLINES", replace(outlines.OUTLINES, most=1))
    lines = {f"kerb {k}": shapely.LineString([(7e5, 4e6), (7e5 + 1.0, 4e6 + k)]) for k in range(4)}
    for write in (write_dxf_lines, partial(write_kml, crs=UTM), partial(write_geojson, crs=UTM)):
        assert len(read_lines(write(tmp_path / "a", dict(list(lines.items())[:3])))[0]) == 3
        with pytest.raises(InputError, match="more than 3 objects in an overlay"):
            read_lines(write(tmp_path / "a", lines))


def test_a_url_is_refused():
    with pytest.raises(InputError, match="cannot be a URL"):
        check_overlays("memory://plans/a.dxf")


def test_a_bad_overlay_stops_a_run_before_its_stages(small_flight, tmp_path):
    (bad := tmp_path / "plan.dxf").write_text("AC1027")
    done = epitransfer("run", small_flight / "workflow.toml", "--out", tmp_path / "run", f"--set=report.overlays={bad}")
    assert done.returncode == 3
    assert "plan.dxf" in done.stderr
    assert not (tmp_path / "run" / "pairs.parquet").exists()


@pytest.mark.costly
def test_only_the_report_is_stale_with_an_overlay(small_run, tmp_path, kerb):
    run, plan = copied(small_run, tmp_path / "run"), write_dxf_lines(tmp_path / "a.dxf", {"kerb": kerb})
    assert "report.overlays" not in json.loads((run / "manifest.json").read_text())["stages"]["report"]["parts"]
    done = epitransfer("run", "--out", run, f"--set=report.overlays={plan}", "--jobs", 1)
    assert done.returncode == 0, done.stderr
    assert '"shapes": [["kerb"' in (run / "report" / "index.html").read_text("utf-8")
    before, after = (json.loads((one / "manifest.json").read_text())["stages"] for one in (small_run, run))
    assert [name for name in before if before[name]["key"] != after[name]["key"]] == ["report"]


def test_the_printed_map_has_the_lines_in_their_place():
    picture = np.zeros((40, 60, 3), np.uint8)
    shapes = {"kerb": [np.array([(105.25, 215.25), (120.25, 215.25)])], "peg": [np.array([(125.25, 205.25)])]}
    Overlay("a", (255, 0, 0), shapes).draw(picture, Grid(100.0, 220.0, 0.5, 40, 60))
    assert not picture[..., 1:].any()
    assert (picture[:20, 12:39, 0].argmax(axis=0) == 9).all()
    np.testing.assert_allclose(np.argwhere(picture[20:, :, 0] > 200).mean(axis=0), (9, 50), atol=0.3)
