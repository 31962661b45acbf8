"""DXF files as CAD programs save them."""

import math
import os
import struct
import subprocess
import sys

import numpy as np
import pyogrio
import pytest
import shapely
from pyproj import CRS
from scipy.interpolate import BSpline

from epitransfer.pipeline.core.errors import InputError
from epitransfer.pipeline.inputs.readers.text.outlines import read_lines, read_outlines
from epitransfer.pipeline.products.measuring.areas import place_outlines
from tests.support.fuzzing import mutations_wanted, survives


def corners(x=0.0, y=0.0, side=10.0):
    return " ".join(f"10 {x + a * side} 20 {y + b * side}" for a, b in ((0, 0), (1, 0), (1, 1), (0, 1)))


def square(layer, x=0.0, y=0.0, side=10.0, more=""):
    return f"0 LWPOLYLINE 8 {layer} {more} 90 4 70 1 {corners(x, y, side)}"


def hatch(layer, *rings, flags=(3, 3, 3), style=0):
    paths = " ".join(f"92 {flag} 72 0 73 1 93 4 {ring} 97 0" for ring, flag in zip(rings, flags, strict=False))
    return f"0 HATCH 8 {layer} 100 AcDbHatch 2 SOLID 70 1 71 0 91 {len(rings)} {paths} 75 {style} 76 1 98 0"


def write(folder, *entities, header="", layers="", blocks="", objects="", encoding="utf-8"):
    sections = {"HEADER": header, "TABLES": f"0 TABLE 2 LAYER {layers} 0 ENDTAB", "BLOCKS": blocks}
    sections["ENTITIES"] = " ".join(entities)
    if objects:
        sections["OBJECTS"] = objects
    text = " ".join(f"0 SECTION 2 {name} {content} 0 ENDSEC" for name, content in sections.items())
    (folder / "a.dxf").write_bytes("\r\n".join([*text.split(), "0", "EOF", ""]).encode(encoding))
    return folder / "a.dxf"


def areas(path):
    return {one.name: round(one.polygon.area, 1) for one in read_outlines(path)[0]}


LAYERS = "0 LAYER 2 Frozen 70 1 62 7 0 LAYER 2 off 70 0 62 -7 0 LAYER 2 pile 70 4 62 7"
BLOCKS = (
    f"0 BLOCK 2 heap 70 0 10 0 20 0 {square(0)} {hatch(0, corners())} {square('off', 50)} 0 ENDBLK "
    "0 BLOCK 2 label 70 0 10 0 20 0 0 TEXT 8 0 10 0 20 0 40 1 1 A 0 ENDBLK"
)
NO_OUTLINES = {
    "hatch": hatch("fill", corners()),
    "sheet": square("frame", side=420, more="67 1"),
    "frozen layer": square("FROZEN", 20),
    "layer that is off": square("off", 20),
    "invisible": square("pile", 20, more="60 1"),
    "text": "0 TEXT 8 pile 10 5 20 5 40 1 1 Gravel",
    "block of text": "0 INSERT 8 pile 2 label 10 5 20 5",
    "arrowhead": "0 SOLID 8 pile 10 20 20 0 11 21 21 0 12 20 22 1 13 20 23 1",
    "leader": "0 LEADER 8 pile 71 1 76 2 10 20 20 0 10 30 20 5",
    "triangle of a surface": "0 3DFACE 8 pile 10 20 20 0 30 0 11 29 21 0 31 0 12 20 22 9 32 0 13 20 23 9 33 0",
}


@pytest.mark.parametrize("other", NO_OUTLINES)
def test_other_objects_are_no_outlines_and_are_named(tmp_path, capsys, other):
    path = write(tmp_path, NO_OUTLINES[other], square("pile"), layers=LAYERS, blocks=BLOCKS)
    assert areas(path) == {"pile": 100.0}
    assert not read_outlines(path)[1]
    assert other == "hatch" or "that are no outlines: 1 " in capsys.readouterr().err


def test_each_shape_counts_once(tmp_path):
    insert = "0 INSERT 8 twice 2 Heap 10 100 20 0 41 2 42 2"
    entities = square("pile"), square("copy"), hatch("fill", corners()), hatch("alone", corners(30)), insert
    path = write(tmp_path, *entities, layers=LAYERS, blocks=BLOCKS)
    assert areas(path) == {"pile": 100.0, "alone": 100.0, "twice": 400.0}
    assert [(one.name, one.problem) for one in read_outlines(path)[1]] == [
        ("copy", "it repeats an outline of the layer pile")
    ]


RINGS = corners(side=20), corners(2, 2), corners(4, 4, 2)
PILE, POND = square("pile", side=20), square("pond", 2, 2)
ISLANDS = {
    "no lines": ([hatch("fill", *RINGS[:2])], {"fill": 300.0}),
    "both lines": ([PILE, POND, hatch("fill", *RINGS[:2])], {"pile": 300.0}),
    "outer line": ([hatch("fill", *RINGS[:2]), PILE], {"pile": 300.0}),
    "inner line": ([POND, hatch("fill", *RINGS[:2])], {"fill": 300.0}),
    "two hatches": ([PILE, POND, hatch("fill", *RINGS[:2]), hatch("dots", *RINGS[:2])], {"pile": 300.0}),
    "hatched island": ([PILE, POND, hatch("a", *RINGS[:2]), hatch("b", RINGS[1])], {"pile": 300.0, "pond": 100.0}),
    "no hatch": ([PILE, POND], {"pile": 400.0, "pond": 100.0}),
    "box of a text": ([PILE, hatch("fill", *RINGS[:2], flags=(3, 26))], {"pile": 400.0}),
    "style normal": ([hatch("a", *RINGS, flags=(3, 18, 2))], {"a 1": 300.0, "a 2": 4.0}),
    "style outer": ([hatch("a", *RINGS, flags=(3, 18, 2), style=1)], {"a": 300.0}),
    "style ignore": ([hatch("a", *RINGS, flags=(3, 18, 2), style=2)], {"a": 400.0}),
}


@pytest.mark.parametrize("kind", ISLANDS)
def test_an_outline_has_the_islands_of_its_hatch(tmp_path, kind):
    entities, expected = ISLANDS[kind]
    path = write(tmp_path, *entities)
    assert areas(path) == expected
    dropped = [one.name for one in read_outlines(path)[1] if "island" in one.problem]
    assert dropped == (["pond"] if POND in entities and "pond" not in expected else [])


IDENTITY = (1, 0, 0, 0, 0, 1, 0, 0, 0, 0, 1, 0)
ROW = f"0 BLOCK 2 row 70 0 10 0 20 0 {square(0)} {hatch(0, corners(20))} {square(0, 40)} 0 ENDBLK"
# The row lies from x = 100 to 200, and is 20 high.
CLIPPED_ROW = "0 INSERT 5 A1 102 {ACAD_XDICTIONARY 360 B1 102 } 8 row 2 row 10 100 20 0 41 2 42 2"
BLOCK_FROM_WORLD = (0.5, 0, 0, -50, 0, 0.5, 0, 0, 0, 0, 1, 0)


def clip(boundary, is_on=1, clip_from_world=IDENTITY, links=""):
    """The objects that XCLIP adds to the insertion A1."""
    matrices = " ".join(f"40 {value}" for value in (*BLOCK_FROM_WORLD, *clip_from_world))
    return (
        "0 DICTIONARY 5 C 330 0 100 AcDbDictionary "
        "0 DICTIONARY 5 B1 330 A1 100 AcDbDictionary 3 ACAD_FILTER 360 B2 "
        "0 DICTIONARY 5 B2 102 {ACAD_REACTORS 330 B1 102 } 330 B1 100 AcDbDictionary 3 SPATIAL 360 B3 "
        f"0 SPATIAL_FILTER 5 B3 {links} 330 B2 100 AcDbFilter "
        f"100 AcDbSpatialFilter {boundary} 71 {is_on} 72 1 40 9 {matrices}"
    )


@pytest.mark.parametrize(
    ("objects", "expected", "open_lines"),
    [
        (clip("10 90 20 -5 10 130 20 25"), [(100, 0, 120, 20)], 0),
        (clip(corners(90, -5, 60)), [(100, 0, 120, 20), (140, 0, 150, 20)], 0),
        (clip("10 130 20 -5 10 190 20 25"), [(140, 0, 160, 20)], 1),
        (clip("10 0 20 -5 10 40 20 25", 1, (1, 0, 0, -170, *IDENTITY[4:])), [(180, 0, 200, 20)], 0),
        (clip("10 90 20 -5 10 130 20 25", 0), [(100, 0, 120, 20), (140, 0, 160, 20), (180, 0, 200, 20)], 0),
    ],
    ids=["rectangle", "cut hatch", "cut line", "own axes", "turned off"],
)
@pytest.mark.parametrize("is_nested", [False, True])
def test_a_block_gives_only_what_its_clip_shows(tmp_path, capsys, objects, expected, open_lines, is_nested):
    blocks = f"{ROW} 0 BLOCK 2 site 70 0 10 0 20 0 {CLIPPED_ROW} 0 ENDBLK" if is_nested else ROW
    entity = "0 INSERT 8 row 2 site 10 0 20 0" if is_nested else CLIPPED_ROW
    outlines, skipped = read_outlines(write(tmp_path, entity, blocks=blocks, objects=objects))
    assert sorted(one.polygon.bounds for one in outlines) == expected
    assert ["not closed" in one.problem for one in skipped] == [True] * open_lines
    assert ("outside the clip" in capsys.readouterr().err) == (len(expected) < 3)


def test_spaces_at_the_ends_of_lines_lose_no_clip(tmp_path):
    path = write(tmp_path, CLIPPED_ROW, blocks=ROW, objects=clip("10 90 20 -5 10 130 20 25"))
    path.write_bytes(path.read_bytes().replace(b"\r\n", b"  \r\n"))
    assert areas(path) == {"row": 400.0}


def test_a_clip_cuts_an_overlay_and_leaves_other_insertions(tmp_path):
    whole = "0 INSERT 5 A2 8 whole 2 row 10 0 20 50"
    path = write(tmp_path, CLIPPED_ROW, whole, blocks=ROW, objects=clip("10 90 20 -5 10 110 20 25"))
    assert {one.name: one.geometry.length for one in read_lines(path)[0]} == {"row": 40.0, "whole": 120.0}


def test_a_block_with_an_inverted_clip_is_named_and_left_out(tmp_path):
    objects = (
        f"{clip(corners(90), links='102 {ACAD_XDICTIONARY 360 B4 102 }')} "
        "0 DICTIONARY 5 B4 330 B3 100 AcDbDictionary 3 ACAD_XREC_ROUNDTRIP 360 B5 "
        "0 XRECORD 5 B5 330 B4 100 AcDbXrecord 280 1 102 ACAD_INVERTEDCLIP_ROUNDTRIP 10 0 20 0"
    )
    path = write(tmp_path, CLIPPED_ROW, square("pile"), blocks=ROW, objects=objects)
    assert areas(path) == {"pile": 100.0}
    assert [(one.name, "inverted" in one.problem) for one in read_outlines(path)[1]] == [("row", True)]


def test_a_thickness_does_not_change_a_shape(tmp_path):
    path = write(tmp_path, "0 CIRCLE 8 silo 39 12 10 50 20 0 40 10", square("pile", more="39 2"))
    assert areas(path) == pytest.approx({"silo": 100 * math.pi, "pile": 100.0}, rel=2e-3)


def test_a_spline_follows_its_end_tangents(tmp_path):
    """Between two fit points it is a Bezier curve, whose handles have a third of the chord."""
    curve = "0 SPLINE 8 arch 70 8 71 3 74 2 12 0 22 1 32 0 13 0 23 -5 33 0 11 0 21 0 31 0 11 30 21 0 31 0"
    (arch,), _ = read_lines(write(tmp_path, curve))
    t = np.linspace(0.0, 1.0, 200)[:, None]
    bezier = 3 * (1 - t) ** 2 * t * (0, 10) + 3 * (1 - t) * t**2 * (30, 10) + t**3 * (30, 0)
    assert shapely.hausdorff_distance(arch.geometry, shapely.LineString(bezier)) < 0.1


def test_a_spline_through_fit_points_and_shapes_that_cannot_be_read(tmp_path):
    angles = np.linspace(0.0, 2.0 * math.pi, 12, endpoint=False)
    points = " ".join(f"11 {50 + 10 * math.cos(one)} 21 {10 * math.sin(one)} 31 0" for one in angles)
    damaged = "0 SPLINE 8 bad 71 3 72 2 73 1 40 0 40 1 10 0 20 0", "0 REGION 8 solid 70 1"
    path = write(tmp_path, *damaged, f"0 SPLINE 8 round 70 11 71 3 72 0 73 0 74 12 {points}", square("pile"))
    assert areas(path) == pytest.approx({"round": 100 * math.pi, "pile": 100.0}, rel=2e-3)
    assert {one.name for one in read_outlines(path)[1]} == {"bad", "solid"}


@pytest.mark.parametrize(
    ("written", "page", "encoding", "name"),
    [
        ("Куча", "ANSI_1252", "utf-8", "Куча"),
        ("Куча", "ANSI_1251", "cp1251", "Куча"),
        ("砂山", "ANSI_932", "cp932", "砂山"),
        ("Süd", "ansi_1252", "cp1252", "Süd"),
        ("碎石堆", "ANSI_936", "gbk", "碎石堆"),
        ("砂石", "ANSI_936 9 $ACADVER 1 AC1021", "utf-8", "砂石"),
        ("碎石堆", "ANSI_936 9 $ACADVER 1 AC1021", "gbk", "碎石堆"),
        ("砂石", "ANSI_936", "utf-8-sig", "砂石"),
        (r"\U+7802\M+18E52", "ANSI_1252", "ascii", "砂山"),
    ],
)
def test_names_in_any_script(tmp_path, written, page, encoding, name):
    path = write(tmp_path, square(written), header=f"9 $DWGCODEPAGE 3 {page}", encoding=encoding)
    assert areas(path) == {name: 100.0}


@pytest.mark.parametrize(
    ("stated", "per_unit", "crs", "note"),
    [
        (4, 1000.0, 32617, "converted"),
        (2, 1 / 0.3048, 32617, "converted"),
        (6, 1200 / 3937, 2284, "converted"),
        (1, 1.0, 32617, "not converted"),
        (2, 1.0, 2284, ""),
        (0, 1.0, 32617, ""),
    ],
)
def test_the_unit_of_the_drawing(tmp_path, capsys, stated, per_unit, crs, note):
    x, y = 738_700.0, 4_153_800.0
    path = write(tmp_path, square("pile", x * per_unit, y * per_unit, 10 * per_unit), header=f"9 $INSUNITS 70 {stated}")
    (area,), _ = place_outlines(read_outlines(path)[0], CRS(crs), (x - 99, y - 99, 0, x + 99, y + 99, 0))
    assert area.polygon.bounds == pytest.approx((x, y, x + 10, y + 10), abs=1e-3)
    said = capsys.readouterr().err
    assert (f"are {note}" in said) if note else not said


def test_a_drawing_without_outlines_says_what_it_has(tmp_path):
    with pytest.raises(InputError, match="1 on the hidden layer off"):
        read_outlines(write(tmp_path, square("off"), layers=LAYERS))
    path = write(tmp_path, square("a"), square("b", 20))
    path.write_bytes(path.read_bytes()[:-40])
    with pytest.raises(InputError, match="cut off"):
        read_outlines(path)


X, Y = 738_700, 4_153_800
BULGED = f"90 3 70 1 10 {X} 20 {Y} 42 0.4 10 {X + 20} 20 {Y} 10 {X + 20} 20 {Y + 10} 42 -0.2"
MIRRORED = "210 0 220 0 230 -1"
CONTROL = [(X, Y), (X + 20, Y), (X + 25, Y + 20), (X, Y + 10)]
OVAL = "0 BLOCK 2 oval 70 0 10 3 20 1 0 LWPOLYLINE 8 0 90 2 70 1 10 0 20 0 42 1 10 10 20 0 42 0.5 0 ENDBLK"


def spline(points, knots, flags, degree=3, weights=()):
    values = [*(f"40 {one}" for one in knots), *(f"41 {one}" for one in weights)]
    values += [f"10 {x} 20 {y} 30 0" for x, y in points]
    return f"0 SPLINE 8 a 70 {flags} 71 {degree} 72 {len(knots)} 73 {len(points)} {' '.join(values)}"


def polyline(flags, *vertices):
    listed = " ".join(f"0 VERTEX 8 a 10 {x} 20 {y} 30 {z} 70 {kind}" for x, y, z, kind in vertices)
    return f"0 POLYLINE 8 a 66 1 70 {flags} {listed} 0 SEQEND"


CURVES = {
    "arcs": f"0 LWPOLYLINE 8 a {BULGED}",
    "mirrored arcs": f"0 LWPOLYLINE 8 a {BULGED} {MIRRORED}",
    "mirrored circle": f"0 CIRCLE 8 a 10 {X} 20 {Y} 30 5 40 10 {MIRRORED}",
    "ellipse": f"0 ELLIPSE 8 a 10 {X} 20 {Y} 30 0 11 12 21 5 31 0 40 0.5 41 0 42 {2 * math.pi}",
    "3D polyline": polyline(9, *((x, y, x - X, 32) for x, y in CONTROL)),
    "smoothed polyline": polyline(5, (X - 50, Y, 0, 16), *((x, y, 0, 8) for x, y in CONTROL)),
    "spline": spline([*CONTROL, CONTROL[0]], (0, 0, 0, 0, 1, 2, 2, 2, 2), 9),
    "hatch of edges": (
        f"0 HATCH 8 a 100 AcDbHatch 2 SOLID 70 1 71 0 91 1 92 1 93 2 72 1 10 {X - 10} 20 {Y} 11 {X + 10} 21 {Y} "
        f"72 2 10 {X} 20 {Y} 40 10 50 0 51 180 73 1 97 0 75 0 76 1 98 0"
    ),
    "stretched block": f"0 INSERT 8 a 2 oval 10 {X} 20 {Y} 41 2 42 -3 50 30",
    "mirrored block": f"0 INSERT 8 a 2 oval 10 {X} 20 {Y} 50 30 {MIRRORED}",
    "grid of blocks": f"0 INSERT 8 a 2 oval 10 {X} 20 {Y} 50 30 70 3 71 2 44 20 45 15",
}


@pytest.mark.parametrize("kind", CURVES)
def test_curves_lie_where_gdal_has_them(tmp_path, kind):
    path = write(tmp_path, CURVES[kind], blocks=OVAL)
    theirs = shapely.get_parts(shapely.from_wkb(pyogrio.raw.read(path, force_2d=True)[2]))
    expected = shapely.MultiPolygon([shapely.Polygon(shapely.get_coordinates(one)) for one in theirs])
    outlines, skipped = read_outlines(path)
    assert (len(outlines), skipped) == (len(theirs), [])
    found = shapely.MultiPolygon([one.polygon for one in outlines])
    assert found.symmetric_difference(expected).area < 0.005 * expected.area


@pytest.mark.parametrize(
    ("points", "knots", "degree", "weights"),
    [
        ([*CONTROL, *CONTROL[:3]], range(11), 3, [1.0] * 7),
        ([*CONTROL, CONTROL[0]], (0, 0, 0, 1, 1, 2, 2, 2), 2, [1.0, 0.5, 1.0, 3.0, 1.0]),
    ],
    ids=["periodic", "weighted"],
)
def test_a_spline_lies_where_scipy_has_it(tmp_path, points, knots, degree, weights):
    """GDAL makes the first cross itself, and has too few chords for the second."""
    homogeneous = np.column_stack([points, np.ones(len(points))]) * np.c_[weights]
    curve = BSpline(knots, homogeneous, degree)(np.linspace(knots[degree], knots[len(points)], 1001))
    (outline,), _ = read_outlines(write(tmp_path, spline(points, knots, 13, degree, weights)))
    assert shapely.hausdorff_distance(outline.polygon.exterior, shapely.LineString(curve[:, :2] / curve[:, 2:])) < 0.01


def test_a_binary_drawing(tmp_path):
    def text(code, value):
        return struct.pack("<h", code) + value.encode() + b"\0"

    header = text(0, "SECTION") + text(2, "HEADER") + text(9, "$ACADVER") + text(1, "AC1027")
    header += text(9, "$INSUNITS") + struct.pack("<hh", 70, 2) + text(0, "ENDSEC")
    circle = text(0, "CIRCLE") + text(8, "Süd") + struct.pack("<hdhdhd", 10, X, 20, Y, 40, 10.0)
    entities = text(0, "SECTION") + text(2, "ENTITIES") + circle + text(0, "ENDSEC") + text(0, "EOF")
    data, path = b"AutoCAD Binary DXF\r\n\x1a\0" + header + entities, tmp_path / "a.dxf"
    path.write_bytes(data)
    (outline,), _ = read_outlines(path)
    assert (outline.name, outline.unit_m) == ("Süd", 0.3048)
    assert outline.polygon.bounds == pytest.approx((X - 10, Y - 10, X + 10, Y + 10), abs=1e-3)
    path.write_bytes(data[:-20])
    with pytest.raises(InputError, match="damaged drawing"):
        read_outlines(path)


@pytest.mark.parametrize(
    "damaged",
    [
        square("bad", 20.5).replace("20.5", "20,5"),
        square("bad", 20).replace("10 30.0", "10 nan", 1),
        "0 HATCH 8 bad 2 SOLID",
        "0 INSERT 8 bad 2 loop 10 0 20 0",
    ],
    ids=["decimal comma", "not a number", "no boundary", "block in itself"],
)
def test_a_damaged_shape_is_named_and_stops_no_other(tmp_path, damaged):
    loop = "0 BLOCK 2 loop 70 0 10 0 20 0 0 INSERT 8 bad 2 loop 10 0 20 0 0 ENDBLK"
    path = write(tmp_path, damaged, square("pile"), blocks=loop, header="9 $EXTMIN 10 -1.#IND 20 0")
    outlines, skipped = read_outlines(path)
    assert [one.name for one in outlines] == ["pile"]
    assert [(one.name, "damaged" in one.problem) for one in skipped] == [("bad", True)]


def test_flaws_that_change_no_shape(tmp_path):
    path = write(tmp_path, "0 CIRCLE 5 none 8 silo 10 0 20 0 40 10", layers="0 VPORT 100 AcDbSymbolTableRecord 2 a")
    assert areas(path) == pytest.approx({"silo": 100 * math.pi}, rel=1e-3)


def test_straight_spans_of_a_spline_have_no_corners(tmp_path):
    points = [*CONTROL, CONTROL[0]]
    (outline,), _ = read_outlines(write(tmp_path, spline(points, (0, 0, 1, 2, 3, 4, 4), 9, degree=1)))
    assert shapely.get_coordinates(outline.polygon) == pytest.approx(np.array(points), abs=1e-6, rel=0)


def test_a_huge_grid_of_blocks_is_refused(tmp_path):
    with pytest.raises(InputError, match="E-LIMIT-01"):
        read_outlines(write(tmp_path, "0 INSERT 8 a 2 oval 10 0 20 0 70 30000 71 30000 44 20 45 20", blocks=OVAL))


def test_only_a_line_inside_an_outline_of_its_layer_is_a_hole(tmp_path):
    entities = square("a", side=20), square("a_HOLE", 2, 2), square("a_HOLE", 50), square("b_HOLE", 14, 14, 2)
    assert areas(write(tmp_path, *entities)) == {"a": 300.0, "a_HOLE": 100.0, "b_HOLE": 4.0}


@pytest.mark.slow
def test_ezdxf_is_loaded_late_and_leaves_no_trace(tmp_path):
    path = write(tmp_path, "0 CIRCLE 5 A2 10 0 20 0 40 1", "0 CIRCLE 5 A2 10 9 20 0 40 1")
    code = (
        "import os, pathlib, sys; from epitransfer.pipeline.inputs.readers.text.outlines import read_outlines;"
        "assert 'ezdxf' not in sys.modules; read_outlines(pathlib.Path(sys.argv[1]));"
        "assert 'XDG_CACHE_HOME' not in os.environ"
    )
    (home := tmp_path / "home").mkdir()
    environment = {name: value for name, value in os.environ.items() if name != "XDG_CACHE_HOME"}
    environment |= {"HOME": str(home), "USERPROFILE": str(home)}
    done = subprocess.run([sys.executable, "-c", code, path], capture_output=True, env=environment, check=False)
    assert (done.returncode, done.stdout, done.stderr) == (0, b"", b"")
    assert not [*home.iterdir()]


@pytest.mark.slow
@pytest.mark.fuzz
def test_damaged_drawings(tmp_path):
    curve = "0 SPLINE 8 s 70 1 11 50 21 0 11 60 21 0 11 55 21 9"
    entities = square("pile"), *NO_OUTLINES.values(), curve, "0 INSERT 8 a 2 heap 10 99 20 0", CLIPPED_ROW
    path = write(tmp_path, *entities, layers=LAYERS, blocks=f"{BLOCKS} {ROW}", objects=clip(corners(110, -5, 40)))

    def verify(found):
        assert all(one.polygon.is_valid for one in found[0])

    survives(lambda _: read_outlines(path), path.read_bytes(), path, mutations_wanted(30), verify=verify)


def test_a_block_keeps_its_layers_and_names_what_it_cannot_read(tmp_path):
    shapes = f"{square('SAND')} {square('sand_hole', 2, 2, 4)} {square('0', 20)} 0 REGION 8 clay"
    path = write(
        tmp_path, "0 INSERT 8 gravel 2 site 10 0 20 0", blocks=f"0 BLOCK 2 site 70 0 10 0 20 0 {shapes} 0 ENDBLK"
    )
    path.with_suffix(".PRJ").write_text(CRS(32617).to_wkt())
    assert areas(path) == {"SAND": 84.0, "gravel": 100.0}
    outlines, (skipped,) = read_outlines(path)
    assert (outlines[0].crs, skipped.name) == (CRS(32617), "clay")
