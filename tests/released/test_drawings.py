"""The released reader of the tags of a drawing."""

from io import StringIO

import ezdxf
import pyogrio
import pytest
import shapely

from pipeline._released.drawings import read_drawing

TAGS = (
    "0 SECTION 2 HEADER 9 $INSUNITS 70 2 0 ENDSEC 0 SECTION 2 BLOCKS 0 BLOCK 2 heap 70 0 10 0 20 0 "
    "0 SPLINE 8 0 70 1 11 0 21 0 11 10 21 0 11 5 21 9 0 ENDBLK 0 ENDSEC 0 SECTION 2 ENTITIES "
    "0 INSERT 8 pile 2 heap 10 100 20 0 0 TEXT 8 pile 0 CIRCLE 67 1 0 REGION 8 solid 0 ENDSEC 0 EOF"
)


def test_the_selected_shapes_are_written_for_gdal(tmp_path):
    data = "\n".join(TAGS.split()).encode()
    drawing = read_drawing(data)
    assert ([one.layer for one in drawing.shapes], drawing.unit_m) == (["pile"], 0.3048)
    assert (drawing.others, drawing.problems[0][0]) == ({"TEXT": 1, "in paper space": 1}, "solid")
    (tmp_path / "a.dxf").write_bytes(drawing.write_shapes([0]))
    (line,) = shapely.from_wkb(pyogrio.raw.read(tmp_path / "a.dxf")[2])
    assert shapely.distance(line, shapely.points([(100, 0), (110, 0), (105, 9)])).max() < 1e-6
    with pytest.raises(ValueError, match="cut off"):
        read_drawing(data[:-30])


def test_each_shape_keeps_its_tags_and_gets_its_number_as_layer():
    space, text = (document := ezdxf.new()).modelspace(), StringIO()
    document.blocks.new("mark").add_circle((0, 0), 1)
    space.add_blockref("mark", (50, 50))
    space.add_polyline2d([(0, 0), (4, 0), (4, 3)], close=True)
    space.add_hatch().paths.add_polyline_path([(0, 0), (2, 0), (2, 2), (0, 2)])
    document.write(text)
    drawing = read_drawing(text.getvalue().encode())
    insertion, triangle, _ = drawing.shapes
    assert (insertion.text(2), [one.kind for one in drawing.blocks["MARK"]]) == ("mark", ["BLOCK", "CIRCLE"])
    assert (triangle.integer(70), [one.text(10) for one in triangle.parts[:3]]) == (1, ["0.0", "4.0", "4.0"])
    _, _, shapes, (layers,) = pyogrio.raw.read(drawing.write_shapes([2, 1]), columns=["Layer"])
    square, line = shapely.from_wkb(shapes)
    assert (list(layers), square.area, line.length) == (["3", "2"], 4.0, 12.0)
