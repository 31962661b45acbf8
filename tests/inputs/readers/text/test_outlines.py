"""Outlines as GIS programs save them and as people draw them."""

import json
import math
from functools import partial
from pathlib import Path
from typing import Any
from zipfile import ZIP_DEFLATED, ZipFile

import numpy as np
import pyogrio.raw
import pytest
import shapely
from pyproj import CRS, Transformer

from epitransfer.pipeline.core.errors import InputError
from epitransfer.pipeline.core.limits import NESTING, OUTLINE_BYTES, OUTLINE_CORNERS, OUTLINES
from epitransfer.pipeline.inputs.readers.text.outlines import read_lines, read_outlines
from epitransfer.pipeline.products.measuring.areas import place_outlines
from tests.support.fuzzing import mutations_wanted, survives
from tests.support.scenes.volume_scenes import placed_areas

MAP = CRS("EPSG:32617+5703")
SQUARE = shapely.box(738_700, 4_153_800, 738_720, 4_153_820)
BOUNDS = (738_600, 4_153_700, 0, 738_800, 4_153_900, 10)
NAME = "Kies Süd"


def corners(code: int = 4326, east_m: float = 0.0) -> list[list[float]]:
    x, y = shapely.get_coordinates(SQUARE).T
    return np.column_stack(Transformer.from_crs(32617, code, always_xy=True).transform(x + east_m, y)).tolist()


RING = corners()


def feature(coordinates: Any, kind: str = "Polygon", **fields: Any) -> dict[str, Any]:
    return {
        "type": "Feature",
        "properties": fields or {"name": NAME},
        "geometry": {"type": kind, "coordinates": coordinates},
    }


def geojson(*features: Any) -> str:
    return json.dumps({"type": "FeatureCollection", "features": features}, ensure_ascii=False)


def kml(ring: list[list[float]] = RING, folders: int = 2, comma: str = ",") -> str:
    text = " ".join(f"{x}{comma}{y}{comma}0" for x, y in ring)
    return (
        f'<?xml version="1.0"?><kml xmlns="http://www.opengis.net/kml/2.2"><Document>{"<Folder>" * folders}<Placemark>'
        f"<name>{NAME}</name><MultiGeometry><Point><coordinates>1,2</coordinates></Point><Polygon><outerBoundaryIs>"
        f"<LinearRing><coordinates>{text}</coordinates></LinearRing></outerBoundaryIs></Polygon></MultiGeometry>"
        f"</Placemark>{'</Folder>' * folders}</Document></kml>"
    )


def write(path: Path, code: int = 2284, layer: str | None = None) -> Path:
    if path.suffix in {".zip", ".kmz"}:
        write(path.with_name("inner.shp" if path.suffix == ".zip" else "inner.kml"))
        with ZipFile(path, "w", ZIP_DEFLATED) as archive:
            archive.writestr("__MACOSX/._inner.shp", "other")
            for part in path.parent.glob("inner.*"):
                archive.write(part, f"site/{part.name}")
    elif path.suffix in {".kml", ".geojson"}:
        path.write_text(kml() if path.suffix == ".kml" else geojson(feature([RING])), encoding="utf-8")
    else:
        shapes, names = shapely.to_wkb([shapely.Polygon(corners(code))]), [np.array([NAME], object)]
        pyogrio.raw.write(str(path), shapes, names, ["NAME"], layer=layer, geometry_type="Polygon", crs=f"EPSG:{code}")
    return path


def problems_beside_the_square(path: Path) -> list[str]:
    outlines, unread = read_outlines(path)
    (area,), unplaced = place_outlines(outlines, MAP, BOUNDS)
    assert area.name == NAME
    assert area.polygon.symmetric_difference(SQUARE).area < 0.1
    return [one.problem for one in (*unread, *unplaced)]


SUFFIXES = ["geojson", "kml", "kmz", "shp", "zip", "gpkg"]


@pytest.mark.parametrize("suffix", SUFFIXES)
def test_formats(tmp_path: Path, suffix: str) -> None:
    assert not problems_beside_the_square(write(tmp_path / f"a.{suffix}"))


def dxf(*entities: str) -> str:
    return "\r\n".join(f"999 drawn 0 SECTION 2 ENTITIES {' '.join(entities)} 0 ENDSEC 0 EOF".split()) + "\r\n"


def test_closed_lines_of_a_drawing_are_outlines_named_after_their_layers(tmp_path):
    square = "90 4 70 {} " + " ".join(f"10 {x} 20 {y}" for x, y in SQUARE.exterior.coords[:4])
    circle = "0 CIRCLE 8 pile 10 738650 20 4153750 30 5 40 10"
    text = dxf(f"0 LWPOLYLINE 8 pile {square.format(1)}", circle, f"0 LWPOLYLINE 8 fence {square.format(0)}")
    (tmp_path / "a.dxf").write_bytes(text.encode())
    outlines, (fence,) = read_outlines(tmp_path / "a.dxf")
    areas, _ = place_outlines(outlines, MAP, BOUNDS)
    assert {one.name: one.polygon.area for one in areas} == {"pile 1": 400.0, "pile 2": pytest.approx(314.16, 2e-3)}
    assert (fence.name, outlines[0].crs) == ("fence", None)
    (tmp_path / "a.prj").write_text(CRS(2284).to_wkt("WKT1_ESRI"))
    assert read_outlines(tmp_path / "a.dxf")[0][0].crs.to_epsg() == 2284
    (tmp_path / "a.dwg").write_bytes(b"AC1032" + bytes(range(200)))
    with pytest.raises(InputError, match="save the drawing as DXF"):
        read_outlines(tmp_path / "a.dwg")


SAME = {
    "open ring": geojson(feature([RING[:-1]])),
    "closed line": geojson(feature(RING, "LineString")),
    "heights": geojson(feature([[[[*corner, 9.0] for corner in RING]]], "MultiPolygon")),
    "spike": geojson(feature([[*RING[:2], [RING[1][0] + 1e-6, RING[1][1]], *RING[1:]]])),
    "other field": geojson(feature([RING], id=3, Pile_Name=NAME)),
    "grid of the map": geojson(feature([corners(32617)])),
    "open KML": kml(RING[:-1]),
    "undeclared prefix": kml().replace("<Document>", '<Document xsi:schemaLocation="a b">'),
    "spaces in KML": kml(comma=", "),
}


@pytest.mark.parametrize("kind", SAME)
def test_ways_to_draw_and_save(tmp_path: Path, kind: str) -> None:
    for encoding in ("utf-8-sig", "utf-16", "cp1252"):
        (tmp_path / "a.txt").write_text(SAME[kind], encoding=encoding)
        assert not problems_beside_the_square(tmp_path / "a.txt")


def kml_ring(west: float, side: float) -> str:
    text = " ".join(f"{x},{y}" for x, y in shapely.box(west, 1, west + side, 1 + side).exterior.coords)
    return f"<LinearRing><coordinates>{text}</coordinates></LinearRing>"


OTHER = f"<Polygon><outerBoundaryIs>{kml_ring(0, 1)}</outerBoundaryIs></Polygon>"
FRAME = "<LatLonBox><north>2</north><south>1</south><east>2</east><west>1</west></LatLonBox>"


@pytest.mark.parametrize(
    ("other", "said"),
    [
        (f"<GroundOverlay><Icon><href>plan.png</href></Icon>{FRAME}</GroundOverlay>", "picture"),
        ("<PhotoOverlay><Point><coordinates>1,2</coordinates></Point></PhotoOverlay>", "picture"),
        ("<NetworkLink><Link><href>more.kml</href></Link></NetworkLink>", "link to another file"),
        (f"<Placemark>{OTHER}<visibility>0</visibility></Placemark>", "hidden placemark"),
        (
            f"<Folder><visibility>false</visibility><Folder><Placemark>{OTHER}</Placemark></Folder></Folder>",
            "hidden placemark",
        ),
    ],
)
def test_only_visible_placemarks_count(tmp_path: Path, capsys: Any, other: str, said: str) -> None:
    path = tmp_path / "a.kml"
    path.write_text(kml().replace("<Document>", f"<Document><visibility>1</visibility>{other}"), encoding="utf-8")
    assert not problems_beside_the_square(path)
    assert f"no outlines: 1 {said}" in capsys.readouterr().err
    shapes, skipped = read_lines(path)
    assert (len(shapes), [one.problem for one in skipped]) == (1, [f"1 {said}"])
    path.write_text(f"<kml><Document>{other}</Document></kml>")
    with pytest.raises(InputError, match=f"1 {said}"):
        read_outlines(path)


def test_holes_in_one_boundary_of_kml(tmp_path: Path) -> None:
    outer = "<LinearRing><coordinates>0,0 9,0 9,9 0,9 0,0</coordinates></LinearRing>"
    rings = f"<outerBoundaryIs>{outer}</outerBoundaryIs><innerBoundaryIs>{kml_ring(1, 1)}{kml_ring(4, 2)}"
    (tmp_path / "a.kml").write_text(f"<kml><Placemark><Polygon>{rings}</innerBoundaryIs></Polygon></Placemark></kml>")
    assert read_outlines(tmp_path / "a.kml")[0][0].polygon.area == 81 - 1 - 4


@pytest.mark.parametrize(
    ("name", "declared", "encoding"),
    [
        ("Куча", "windows-1251", "cp1251"),
        ("Żwir", "ISO-8859-2", "iso8859-2"),
        ("碎石堆", "GB2312", "gbk"),
        ("砂山①", "Shift_JIS", "cp932"),
        ("Süd", "ISO-8859-1", "utf-8"),
        ("Süd", "UTF-8", "cp1252"),
        ("Süd", "UTF-16", "utf-8"),
        ("Süd", "hex", "cp1252"),
        ("Süd", "unheard-of", "cp1252"),
    ],
)
def test_the_declared_encoding_of_kml(tmp_path: Path, name: str, declared: str, encoding: str) -> None:
    text = kml().replace(NAME, name).replace('"1.0"', f'"1.0" encoding="{declared}"')
    (tmp_path / "a.kml").write_text(text, encoding=encoding)
    assert read_outlines(tmp_path / "a.kml")[0][0].name == name


@pytest.mark.parametrize(
    ("bad", "problem"),
    [
        (feature([]), "empty"),
        (None, "damaged"),
        (feature([RING[:2]]), "damaged"),
        (feature([[*RING[:2], [math.nan, 1.0], *RING[2:]]]), "damaged"),
        (feature(RING[0], "Point"), "point"),
        (feature(RING[:3], "LineString"), "not closed"),
        (feature([[RING[i] for i in (0, 2, 1, 3, 0)]]), "crosses itself"),
        (feature([[corner[::-1] for corner in RING]]), "swapped"),
        (feature([corners(east_m=400.0)]), "300 m from the map"),
        (feature([corners(2284)]), "names no CRS"),
    ],
)
def test_a_bad_outline_does_not_stop_the_others(tmp_path: Path, bad: Any, problem: str) -> None:
    (tmp_path / "a.geojson").write_text(geojson(bad, feature([RING])), encoding="utf-8")
    (found,) = problems_beside_the_square(tmp_path / "a.geojson")
    assert problem in found


def test_every_layer_has_its_own_crs(tmp_path: Path) -> None:
    for code in (3857, 4326):
        write(tmp_path / "a.gpkg", code, f"layer{code}")
    assert [area.polygon.area for area in placed_areas(tmp_path / "a.gpkg", MAP)] == pytest.approx([400.0, 400.0])


def test_missing_parts_of_a_shapefile(tmp_path: Path) -> None:
    write(tmp_path / "a.shp", 32617).with_suffix(".prj").unlink()
    assert not problems_beside_the_square(tmp_path / "a.dbf")
    (tmp_path / "a.shx").unlink()
    with pytest.raises(InputError, match=r"a\.shx is missing"):
        read_outlines(tmp_path / "a.shp")


REFUSED = {
    "no polygons": geojson,
    "not KML": partial(str, "<gpx/>"),
    "outlines in a file": lambda: geojson(*[{}] * (OUTLINES.most + 1)),
    "corners": lambda: geojson(feature([[[0, 1]] * (OUTLINE_CORNERS.most + 2)])),
    "nesting": lambda: '{"a":' + "[" * 100_000,
    "levels": partial(kml, folders=NESTING.most),
    "bytes": lambda: " " * (OUTLINE_BYTES.most + 1),
}


@pytest.mark.slow
@pytest.mark.parametrize("why", REFUSED)
def test_refusals_and_limits(tmp_path: Path, why: str) -> None:
    with ZipFile(tmp_path / "a.zip", "w", ZIP_DEFLATED, compresslevel=1) as archive:
        archive.writestr("a.geojson", REFUSED[why]())
    with pytest.raises(InputError) as caught:
        read_outlines(tmp_path / "a.zip")
    assert why in caught.value.message + caught.value.found


@pytest.mark.slow
@pytest.mark.fuzz
@pytest.mark.parametrize("suffix", [*SUFFIXES, "dbf", "shx", "prj"])
def test_damaged_files(tmp_path: Path, suffix: str) -> None:
    path = write(tmp_path / f"a.{suffix if suffix in SUFFIXES else 'shp'}", 32617).with_suffix(f".{suffix}")

    def verify(found: Any) -> None:
        assert all(one.polygon.is_valid for one in found[0])
        assert sum(map(len, place_outlines(found[0], MAP, BOUNDS))) == len(found[0])

    survives(lambda name: read_outlines(Path(name)), path.read_bytes(), path, mutations_wanted(15), verify=verify)
