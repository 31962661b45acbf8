"""Units in every typed table: after the value, in the header or in a column. One foot is 0.3048 m."""

import random

import pytest
from pyproj import CRS

from epitransfer.pipeline.core.errors import InputError
from epitransfer.pipeline.inputs.readers.log_formats import read_log
from epitransfer.pipeline.inputs.readers.text.control_points import load_control_points
from epitransfer.pipeline.inputs.readers.text.known_lengths import load_lengths, parse_lengths
from epitransfer.pipeline.inputs.readers.text.survey_points import load_survey


def lengths(path):
    found = load_lengths(path)
    return found.lengths[0].length_m, found.marks.losses, found.marks.unused_columns


def survey(path):
    found = load_survey(path, CRS(4979))
    return found.points[0].xyz[2], found.losses, found.unused_columns


def control(path):
    found = load_control_points(path)
    return found.points[0].xyz[2], found.losses, found.unused_columns


def positions(path):
    found = read_log(path)
    return found.positions[0].amsl_m[0], found.losses, found.metadata.get("unused_columns", ())


# The reader, what stands above the header, the other columns, and the name of the column that is tried.
TABLES = {
    "lengths": (lengths, "", {"from": "A", "to": "B"}, "length"),
    "survey": (survey, "", {"name": "A", "lat": "37.5", "lon": "-78.3"}, "height"),
    "control": (control, "EPSG:4326\n", {"x": "-78.3", "y": "37.5", "u": "9", "v": "7", "image": "a.jpg"}, "z"),
    "positions": (positions, "", {"image": "a.jpg", "lat": "37.5", "lon": "-78.3"}, "altitude"),
}


def read(folder, kind, columns, title=""):
    reader, above, others, name = TABLES[kind]
    cells = others | {key.format(name): value for key, value in columns.items()}
    (folder / "a.csv").write_text(f"{title}{above}{';'.join(cells)}\n{';'.join(cells.values())}\n", encoding="utf-8")
    return reader(str(folder / "a.csv"))


@pytest.mark.parametrize("kind", TABLES)
@pytest.mark.parametrize(
    "columns",
    [
        {"{}": "100 ft"},
        {"{}": "100'"},
        {"{}": "1200in"},
        {"{}": "99 ft 12.0 in"},
        {"{} (m)": "3048 cm"},
        {"{} [ft]": "100"},
        {"{} in feet": "100"},
        {"{} (in feet)": "100"},
        {"{}_mm": "30480"},
        {"{} (local, ft)": "100"},
        {"{} (local) [ft]": "100"},
        {"{}": "100", "unit": "ft"},
        {"Units": "CM", "{}": "3048"},
        {"{}": "100", "{} unit": "Feet"},
        {"{}": "0,03048", "UoM": "km"},
        {"{} (ft)": "100", "unit": "ft"},
    ],
    ids=str,
)
def test_a_unit_is_read_wherever_it_stands(tmp_path, kind, columns):
    value, losses, unused = read(tmp_path, kind, columns)
    assert (value, *losses, *unused) == (pytest.approx(30.48),)


@pytest.mark.parametrize("kind", TABLES)
@pytest.mark.parametrize(
    ("columns", "title", "word"),
    [
        ({"{} (by tape)": "100"}, "", "by tape"),
        ({"{}": "100", "unit": "varas"}, "", "unit"),
        ({"{}": "100", "Mass": "ft"}, "", "Mass"),
        ({"{}": "100", "antenna height": "6", "unit": "ft"}, "", "unit"),
        ({"{}": "100"}, "# all in feet\n", "feet"),
    ],
    ids=str,
)
def test_what_may_be_a_unit_and_is_not_used_gets_a_warning(tmp_path, kind, columns, title, word):
    value, losses, _ = read(tmp_path, kind, columns, title)
    assert value == 100.0
    assert word in " ".join(losses)


@pytest.mark.parametrize("kind", TABLES)
@pytest.mark.parametrize("columns", [{"{} (m)": "100", "unit": "ft"}, {"{} (deg)": "100"}, {"{}": "100 s"}], ids=str)
def test_units_that_cannot_hold_are_refused(tmp_path, kind, columns):
    with pytest.raises(InputError):
        read(tmp_path, kind, columns)


@pytest.mark.slow
@pytest.mark.parametrize("kind", TABLES)
def test_each_extra_column_changes_the_result_or_is_listed(tmp_path, kind):
    extras = {
        "Code": "GCP", "Remark": "by the gate", "unit": "ft", "Date": "2024-06-01", "Operator": "A. N.", "PDOP": "1.4",
        "Satellites": "17", "Antenna height": "2.0", "Temperature (C)": "21", "Solution": "FIX", "Weight [kg]": "3",
    }  # fmt: skip
    draw = random.Random(69)  # noqa: S311
    for _ in range(30):
        added = draw.sample(sorted(extras.items()), draw.randint(1, 4))
        value, _, unused = read(tmp_path, kind, dict(draw.sample([("{}", "100"), *added], len(added) + 1)))
        assert {name for name, _ in added} - {*unused} == (set() if value == 100.0 else {"unit"})
        assert value in (100.0, pytest.approx(30.48))


@pytest.mark.parametrize(
    "text",
    [
        "A,B,100,ft",
        "A,B,100,ft,0.1",
        "A B 100 ft 1.2 in",
        "from to length unit sigma\nA B 100 ft 0.1",
        "from to length sigma\nA B 100 ft 0.1",
        "from,to,length,sigma\n,,ft,in\nA,B,100,1.2",
        "from,to,length,unit,sigma,unit\nA,B,100,ft,30.48,mm",
        "from,to,length,sigma (mm),unit\nA,B,100,30.48,ft",
        "No.,from,to,length,unit\n1,A,B,100,ft",
    ],
)
def test_lengths_and_their_sigmas(text):
    (length,) = parse_lengths(text.encode()).lengths
    assert length.length_m == pytest.approx(30.48)
    assert length.sigma_m == pytest.approx(0.03048 if "0.1" in text or "sigma" in text or " in" in text else 0.005)


def test_each_row_has_its_own_unit_and_a_grid_keeps_its_feet(tmp_path):
    (tmp_path / "a.csv").write_text("name,E (UTM 17N),N,Z,unit\nA,1200,2400,120,m\nB,3937,3937,100,ft\n")
    first, second = load_survey(str(tmp_path / "a.csv"), CRS("EPSG:2284+6360")).points
    assert (*first.xyz, *second.xyz) == pytest.approx((3937, 7874, 393.7, 3937, 3937, 100), abs=1e-6)


def test_names_match_whatever_their_case_and_spaces(tmp_path):
    found = parse_lengths(b"Gate 1,a.jpg,1,2\ngate1,b.jpg,3,4\nGATE  1,c.jpg,5,6\n")
    assert [point.name for point in found.marks.points] == ["Gate 1"]
    assert [mark.point_index for mark in found.marks.image_points] == [0, 0, 0]
    (tmp_path / "a.csv").write_text("name,x,y,z\nGate 1,1000,2000,3\ngate1,1005,2000,3\n")
    assert "Gate 1 and gate1" in load_survey(str(tmp_path / "a.csv")).losses[0]
