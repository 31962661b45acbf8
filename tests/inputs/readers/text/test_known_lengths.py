"""Known lengths and their marks, as people write them."""

from __future__ import annotations

from pathlib import Path

import pytest

from epitransfer.pipeline.core.errors import InputError
from epitransfer.pipeline.inputs.readers.text.known_lengths import (
    KnownLength,
    parse_lengths,
    read_length_row,
    surveyed_list,
)

MARK = "A IMG_1.JPG 10.5 20\n"


@pytest.mark.parametrize(
    "text",
    [
        "A B 2.5",
        "A,B,2.5,0.005",
        "A;B;2,5;0,005",
        "A B 2,5 0,005",
        "A\tB\t2.5 m",
        "A B 250 cm 5 mm",
        "A B 2500mm",
        "Tape, 3 June\n# from to length\nA B 2.5",
        "length (cm),from,to,remark\n250,A,B,wall 2",
        "point1,point2,distance,accuracy\nA,B,2.5,0.005",
    ],
)
def test_a_length(text: str) -> None:
    (length,) = parse_lengths(text.encode()).lengths
    assert (length.one, length.other) == ("A", "B")
    assert (length.length_m, length.sigma_m) == pytest.approx((2.5, 0.005))


@pytest.mark.parametrize(
    "text",
    [
        MARK,
        "IMG_1.JPG A 10.5 20",
        "IMG_1.JPG 10.5 20 A",
        "A 10.5 20 IMG_1.JPG",
        "10.5 20 IMG_1.JPG A",
        "A;IMG_1.JPG;10,5;20",
        "EPSG:32632\nNaN NaN NaN 10.5 20 IMG_1.JPG A",
        "WGS84 UTM 32N\n0 0 0 10.5 20 IMG_1.JPG A",
        "row,column,image,name\n20,10.5,IMG_1.JPG,A",
        "marker,camera,x,y\nA,IMG_1.JPG,10.5,20",
    ],
)
def test_a_mark(text: str) -> None:
    found = parse_lengths(f"{text}\nA B 2\n".encode())
    (mark,) = found.marks.image_points
    assert (found.marks.points[0].name, mark.image, mark.u_px, mark.v_px) == ("A", "IMG_1.JPG", 10.5, 20.0)
    assert found.lengths == (KnownLength("A", "B", 2.0),)


@pytest.mark.parametrize("header", ["", "# from to length sigma\n"])
def test_a_length_below_the_header_of_marks_is_no_mark(header: str) -> None:
    found = parse_lengths(f"# name photo column row\nA IMG_1 1 2\nB IMG_1 3 4\n{header}A B 12.48 0.01".encode())
    assert (found.lengths, len(found.marks.image_points)) == ((KnownLength("A", "B", 12.48, 0.01),), 2)


def test_a_first_row_that_is_invalid_is_not_lost_silently() -> None:
    assert parse_lengths(b"A B two\nA C 2").marks.losses == ("line 1 is read as a title",)
    with pytest.raises(InputError, match="E-LENGTH-01"):
        parse_lengths(b"from,to,length\nA,B,n/a\nA,C,2")


def test_names_may_be_numbers_or_have_spaces() -> None:
    text = '1 2 3\ntarget 1,target 2,3\n"target 1" "target 2" 3\n1 a.jpg 5 6\ntarget 1,my photo.jpg,5,6'
    found = parse_lengths(text.encode())
    assert [one.name for one in found.lengths] == ["1 to 2", *["target 1 to target 2"] * 2]
    assert [point.name for point in found.marks.points] == ["1", "target 1"]


@pytest.mark.parametrize(
    "row", ["A B", "A B 0", "A B -2", "A A 2", "A B 2.5x", "A,B,2,5", "A B 2 furlongs", "A IMG_2.JPG 10", "A B two"]
)
def test_an_invalid_row_names_its_line(row: str) -> None:
    with pytest.raises(InputError, match="E-LENGTH-01") as raised:
        parse_lengths(f"{MARK}{row}\n".encode(), "list")
    assert raised.value.where == "list:2"


def test_a_row_of_a_workflow() -> None:
    assert read_length_row([1, "B", 2.5, 0.001]) == KnownLength("1", "B", 2.5, 0.001)
    assert read_length_row(["A", "B", "10 ft"]).length_m == pytest.approx(3.048)
    for row in (["A", "B"], ["A", "B", 0], ["A", "B", float("nan")], ["A", "B", 1, 0.01, 3]):
        with pytest.raises(ValueError, match="length"):
            read_length_row(row)


@pytest.mark.parametrize(("other", "is_surveyed"), [("0 0 0", False), ("5 0 0", True)])
def test_a_list_whose_points_have_no_coordinates_is_no_survey(tmp_path: Path, other: str, is_surveyed: bool) -> None:
    (path := tmp_path / "gcp_list.txt").write_text(f"EPSG:32632\n0 0 0 1 2 a.jpg A\n{other} 3 4 a.jpg B\n")
    assert (surveyed_list(str(path)) is not None) is is_surveyed
    path.write_text(f"EPSG:32632\nname image column row x y z\nA a.jpg 1 2 0 0 0\nB a.jpg 3 4 {other}\n")
    assert (surveyed_list(str(path)) is not None) is is_surveyed
