import pytest
from pyproj import CRS

from epitransfer.pipeline.core.errors import InputError
from epitransfer.pipeline.inputs.readers.text.survey_points import load_survey

A, B = (500100.25, 4100200.5, 101.75), (500300.5, 4100400.25, 99.5)


def load(tmp_path, text, crs=None):
    (tmp_path / "survey.txt").write_text(text, encoding="utf-8")
    return load_survey(str(tmp_path / "survey.txt"), crs)


@pytest.mark.parametrize(
    "text",
    [
        "name,easting,northing,height\n1,500100.25,4100200.5,101.75\n2,500300.5,4100400.25,99.5\n",
        "Job 7\n\nPt;N;E;Elev;Code\n1;4100200,5;500100,25;101,75;GCP\n2;4100400,25;500300,5;99,5\n",
        "Punkt;Rechtswert;Hochwert;Höhe\n1;500100,25;4100200,5;101,75\n2;500300,5;4100400,25;99,5\n",
        "1,500100.25,4100200.5,101.75,by the gate\n2,500300.5,4100400.25,99.5\n",
        "500100.25 4100200.5 101.75 1\n500300.5 4100400.25 99.5 2\n",
        "Marke\tX\tY\tZ (cm)\n1\t500100.25\t4100200.5\t10175\n2\t500300.5\t4100400.25\t9950\n",
        "Name,Lon,Lat,Easting,Northing,Elevation\n1,9,37,500100.25,4100200.5,101.75\n2,9,37,500300.5,4100400.25,99.5\n",
    ],
)
def test_a_table_is_read_as_it_is(tmp_path, text):
    survey = load(tmp_path, text)
    assert [point.name for point in survey.points] == ["1", "2"]
    assert [point.xyz for point in survey.points] == [pytest.approx(A, abs=1e-9), pytest.approx(B, abs=1e-9)]
    assert (survey.crs, survey.losses) == (None, ())


def test_the_crs_comes_from_the_option_the_title_or_the_header(tmp_path):
    text = "EPSG:32632\nGCP 1,500100.25,4100200.5,101.75\n"
    assert load(tmp_path, text).crs.to_epsg() == 32632
    assert load(tmp_path, text, CRS.from_epsg(25832)).crs.to_epsg() == 25832
    survey = load(tmp_path, "id,lat,lon,alt,accuracy_h\na,47°30'N,9.25,400,0.01\n")
    assert survey.crs.to_epsg() == 4326
    assert (survey.points[0].xyz, survey.points[0].sigma_horizontal_m) == ((9.25, 47.5, 400.0), 0.01)


def test_a_gcp_list_keeps_its_marks(tmp_path):
    survey = load(tmp_path, "EPSG:32632\n500100.25 4100200.5 101.75 10 20 a.jpg CHK-1\n")
    assert (survey.points[0].name, survey.points[0].xyz) == ("CHK-1", A)
    assert [(mark.image, mark.u_px, mark.v_px) for mark in survey.marks] == [("a.jpg", 10.0, 20.0)]


def test_rows_that_are_left_out_are_named(tmp_path):
    survey = load(tmp_path, "name,x,y,z\na,1,2,3\nb,4,5,\nc,1,2,3\nd,7,8,9\n")
    assert [point.name for point in survey.points] == ["a", "d"]
    assert "line 3" in survey.losses[0]
    assert "c has the coordinates of a" in survey.losses[1]


@pytest.mark.parametrize(
    ("text", "code"),
    [
        ("", "E-MARKS-01"),
        ("name,x,y,z\n", "E-MARKS-01"),
        ("name,x,y,z\na,b,c,d\n", "E-MARKS-01"),
        ("name,easting,northing\n1,500100.25,4100200.5\n2,500300.5,4100400.25\n", "E-MARKS-01"),
        ("Pt,N,E\n1,1000.5,2000.5\n2,1040.5,2010.5\n", "E-MARKS-01"),
        ("EPSG:999999\na,1,2,3\n", "E-MARKS-02"),
        ("a,1,2,3\na,4,5,6\n", "E-MARKS-03"),
    ],
)
def test_an_invalid_table_is_refused(tmp_path, text, code):
    with pytest.raises(InputError, match=code):
        load(tmp_path, text)


CELLS = {
    "Easting": "738668.44", "Northing": "4153830.73", "Latitude": "37.500582", "Longitude": "-78.300067", "X": "12.5",
    "Elevation": "154.9", "Z": "154.9", "Ortho height": "154.9", "EGM96 height": "155.2", "Height": "121.9",
    "Ellipsoidal height": "121.9",
}  # fmt: skip
GRID, DEGREES = "Easting,Northing", "Latitude,Longitude"
IN_GRID, IN_DEGREES = (738668.44, 4153830.73), (-78.300067, 37.500582)


def load_columns(tmp_path, names, crs):
    """A name that ends with ? is that of an empty column."""
    row = ",".join(CELLS.get(name, "") for name in names.split(","))
    return load(tmp_path, f"Name,{names.replace('?', '')}\na,{row}\n", crs and CRS(crs))


@pytest.mark.parametrize(
    ("names", "crs", "xyz", "said"),
    [
        (f"{DEGREES},Height,{GRID},Elevation", "EPSG:32617+5703", (*IN_GRID, 154.9), "navd88"),
        (f"{DEGREES},Height,{GRID},Elevation", None, (*IN_GRID, 154.9), "Easting, Northing, Elevation"),
        (f"{GRID},Elevation,{DEGREES},Height", "EPSG:4326", (*IN_DEGREES, 121.9), "no datum"),
        (f"{GRID},Elevation,{DEGREES},Height", "EPSG:4326+5703", (*IN_DEGREES, 154.9), "navd88"),
        (f"{DEGREES},Elevation,Ellipsoidal height", "EPSG:4979", (*IN_DEGREES, 121.9), "ellipsoidal"),
        (f"{GRID},Ellipsoidal height,Ortho height", "EPSG:32617", (*IN_GRID, 154.9), "above sea level"),
        (f"{GRID},Ellipsoidal height", "EPSG:32617", (*IN_GRID, 121.9), "ellipsoidal"),
        (f"{GRID},Z,Elevation", None, (*IN_GRID, 154.9), "Z"),
        (f"Easting?,Northing?,Elevation?,{DEGREES},Ellipsoidal height", None, (*IN_DEGREES, 121.9), "ellipsoidal"),
    ],
)
def test_columns_are_taken_as_a_set_and_named(tmp_path, names, crs, xyz, said):
    survey = load_columns(tmp_path, names, crs)
    assert (survey.points[0].xyz, survey.losses) == (xyz, ())
    assert said in survey.reading


@pytest.mark.parametrize(
    ("names", "crs", "said"),
    [
        (f"{GRID},Height,Elevation", None, "Height or Elevation"),
        (f"{DEGREES},Height,Elevation", None, "Height or Elevation"),
        (f"X,{GRID},Elevation", None, "X or Easting"),
        (f"{GRID},Ellipsoidal height", "EPSG:32617+5703", "heights do not suit"),
        (f"{GRID},Elevation?,Ellipsoidal height", "EPSG:32617+5703", "heights do not suit"),
        (f"{GRID},EGM96 height", "EPSG:32617+5703", "heights do not suit"),
        (f"{DEGREES},Ortho height", "EPSG:4979", "heights do not suit"),
        (f"{DEGREES},Height", "EPSG:32617", "columns do not suit"),
    ],
)
def test_columns_that_are_ambiguous_or_contradict_the_crs_are_refused(tmp_path, names, crs, said):
    with pytest.raises(InputError, match=said):
        load_columns(tmp_path, names, crs)


def test_the_height_of_the_other_set_is_doubted(tmp_path):
    (doubt,) = load_columns(tmp_path, f"{DEGREES},Height,{GRID}", "EPSG:32617+5703").losses
    assert "usually ellipsoidal" in doubt


def test_a_gcp_list_has_sets_too(tmp_path):
    text = "EPSG:32617+5703\nlat,lon,height,x,y,elevation,u,v,image\n37.5,-78.3,121.9,738668,4153830,154.9,1,2,a.jpg\n"
    assert load(tmp_path, text).points[0].xyz == (738668.0, 4153830.0, 154.9)


def test_degrees_and_accuracies_need_no_header(tmp_path):
    survey = load(tmp_path, "a,37.20987386,-80.41018023,631.5,0.02,0.03\nb,37.21003604,-80.40978597,632.4,0.5,1.0\n")
    assert (survey.crs.to_epsg(), survey.points[1].xyz) == (4326, (-80.40978597, 37.21003604, 632.4))
    assert (survey.points[1].sigma_horizontal_m, survey.points[1].sigma_vertical_m, survey.losses) == (0.5, 1.0, ())
    assert load(tmp_path, "a,1.000001,2.000001,3\nb,11.000001,22.000001,3\n").crs is None


@pytest.mark.parametrize(
    ("text", "said"),
    [
        ("name,x,y,z\na,1,2,3\n#2,4.5,5,6\n", "comments, and are not used: 3"),
        ("EPSG:32632\n1 2 3 4 5 a.jpg\n#6 7 8 9 9 a.jpg\n", "comments, and are not used: 3"),
        ("name,x,y,z\na,1,2,3 m\nb,3,4,5 m\nMean,2,3,4\n", "1 of the rows left out: line 4"),
        ("a,1,2,3,0.5\nb,4,5,6,0.5\n", "not used: column 5"),
        ("name,x,y,z,accuracy\na,1,2,3,0.5\n", "not used: accuracy"),
        ("name,x,y,z,sigma_h\na,1,2,3,#REF!\n", "#REF!"),
    ],
)
def test_what_is_not_used_is_reported(tmp_path, text, said):
    assert said in " ".join(load(tmp_path, text).losses)


def test_joined_tables_with_other_columns_are_refused(tmp_path):
    with pytest.raises(InputError, match="second header"):
        load(tmp_path, "name,x,y,z\na,1,2,3\nb,2,2,3\nname,y,x,z\nc,4,5,6\n")


def test_empty_grid_columns_give_way_to_degrees_and_the_ellipsoidal_height(tmp_path):
    (tmp_path / "survey.csv").write_text(
        "Name,Code,Easting,Northing,Elevation,Description,Longitude,Latitude,Ellipsoidal height,Antenna height\n"
        "gcp01,,,,,,-78.300067581,37.500582483,121.9032,2.134\n"
        "gcp02,,,,,,-78.299680700,37.500404500,120.7537,2.134\n"
    )
    survey = load_survey(str(tmp_path / "survey.csv"))
    assert [point.xyz[2] for point in survey.points] == [121.9032, 120.7537]
