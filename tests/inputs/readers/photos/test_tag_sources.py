"""A fact is the same whether EXIF has it, XMP in the photo, or an XMP file beside it."""

from datetime import UTC, datetime

import cv2
import numpy as np
import pytest
from PIL import ExifTags, Image
from PIL.PngImagePlugin import PngInfo

from epitransfer.pipeline.core.errors import InputError
from epitransfer.pipeline.ingest.settings import IngestConfig
from epitransfer.pipeline.inputs.readers.files import find_images
from epitransfer.pipeline.inputs.readers.photos.photo_records import read_photo

STANDARD = {
    "tiff:Make": "DJI",
    "tiff:Model": "FC6310",
    "exif:FocalLength": "88/10",
    "exif:DateTimeOriginal": "2024-03-08T16:19:54.25+01:00",
    "exif:GPSLatitude": "27,30.6S",
    "exif:GPSLongitude": "82,36,36W",
    "exif:GPSAltitude": "777/10",
    "exif:GPSAltitudeRef": "1",
}
NAMESPACES = (
    'xmlns:exif="http://ns.adobe.com/exif/1.0/" xmlns:tiff="http://ns.adobe.com/tiff/1.0/" '
    'xmlns:dji="http://www.dji.com/drone-dji/1.0/"'
)


def write_xmp(properties):
    elements = "".join(f"<{name}>{value}</{name}>" for name, value in properties.items())
    return (
        '<x:xmpmeta xmlns:x="adobe:ns:meta/"><rdf:RDF xmlns:rdf="http://www.w3.org/1999/02/22-rdf-syntax-ns#">'
        f"<rdf:Description {NAMESPACES}>{elements}</rdf:Description></rdf:RDF></x:xmpmeta>"
    )


def save(file, properties=None, **options):
    if properties and file.suffix == ".png":
        options["pnginfo"] = PngInfo()
        options["pnginfo"].add_itxt("XML:com.adobe.xmp", write_xmp(properties), zip=True)
    elif properties and file.suffix == ".tif":
        options["tiffinfo"] = {700: write_xmp(properties).encode()}
    elif properties:
        options["xmp"] = write_xmp(properties).encode()
    Image.fromarray(np.random.default_rng(0).integers(0, 255, (88, 132, 3), np.uint8)).save(file, **options)
    return str(file)


def place(photo):
    return photo.position.latitude_deg, photo.position.longitude_deg, photo.absolute_m


@pytest.mark.parametrize("suffix", [".jpg", ".png", ".tif"])
@pytest.mark.parametrize("beside", ["", "a.xmp", "a.XMP", "a{}.xmp"])
def test_standard_properties_give_position_time_and_lens(tmp_path, suffix, beside):
    file = save(tmp_path / f"a{suffix}", None if beside else STANDARD)
    if beside:
        (tmp_path / beside.format(suffix)).write_text(write_xmp(STANDARD))
    photo = read_photo(file)
    assert place(photo) == pytest.approx((-27.51, -82.61, -77.7))
    assert photo.time == datetime(2024, 3, 8, 15, 19, 54, 250_000, UTC)
    assert photo.camera.camera.fx == pytest.approx(88.0)
    assert len(IngestConfig(photos=str(tmp_path)).source_files()) == 1 + bool(beside)


@pytest.mark.parametrize(
    ("text", "expected"),
    [("27,30.6N", 27.51), ("27,30,36s", -27.51), ("27.51N", 27.51), ("-27.51", -27.51), ("27/1,153/5S", -27.51)],
)
def test_spellings_of_a_latitude(tmp_path, text, expected):
    assert place(read_photo(save(tmp_path / "a.jpg", STANDARD | {"exif:GPSLatitude": text})))[0] == pytest.approx(
        expected
    )


@pytest.mark.parametrize("text", ["", "N", "27,30.6E", "1,2,3,4N", "27,0/0N", "nan", "1e999N"])
def test_a_damaged_latitude_is_no_position(tmp_path, text):
    assert read_photo(save(tmp_path / "a.jpg", STANDARD | {"exif:GPSLatitude": text})).position is None


def test_each_fact_comes_whole_from_the_first_source_that_has_it(tmp_path):
    exif = Image.Exif()
    exif[ExifTags.Base.DateTime] = "2025:01:01 00:00:00"
    exif[ExifTags.IFD.GPSInfo] = {1: "N", 2: (1.0, 30.0, 0.0), 3: "E", 4: (2.0, 0.0, 0.0)}
    file = save(tmp_path / "a.jpg", {"exif:GPSAltitude": "10/1"}, exif=exif)
    (tmp_path / "a.xmp").write_text(write_xmp(STANDARD))
    photo = read_photo(file)
    assert place(photo) == (1.5, 2.0, 10.0)
    # The time of the last change is not that of the exposure.
    assert photo.time.year == 2024
    assert "the position in a.xmp is not used, because the photo has another one" in photo.notes


@pytest.mark.parametrize("in_sidecar", [False, True])
def test_a_position_beats_the_zeros_of_a_camera_without_a_fix(tmp_path, in_sidecar):
    exif = Image.Exif()
    exif[ExifTags.IFD.GPSInfo] = {1: "N", 2: (0.0, 0.0, 0.0), 3: "E", 4: (0.0, 0.0, 0.0), 6: 0.0}
    file = save(tmp_path / "a.jpg", None if in_sidecar else STANDARD, exif=exif)
    if in_sidecar:
        (tmp_path / "a.xmp").write_text(write_xmp(STANDARD))
    photo = read_photo(file)
    assert place(photo) == pytest.approx((-27.51, -82.61, -77.7))
    assert not any("is not used" in note for note in photo.notes)


def test_a_second_xmp_file_gives_what_the_first_lacks(tmp_path):
    (tmp_path / "a.jpg.xmp").write_text(write_xmp({"tiff:Model": "first"}))
    (tmp_path / "a.xmp").write_text(write_xmp(STANDARD))
    photo = read_photo(save(tmp_path / "a.jpg"))
    assert (photo.model, *place(photo)) == pytest.approx(("first", -27.51, -82.61, -77.7))


def test_another_height_in_an_xmp_file_is_named(tmp_path):
    (tmp_path / "a.xmp").write_text(write_xmp(STANDARD | {"exif:GPSAltitude": "30/1"}))
    photo = read_photo(save(tmp_path / "a.jpg", STANDARD))
    assert photo.absolute_m == pytest.approx(-77.7)
    assert "the height in a.xmp is not used, because the photo has another one" in photo.notes


@pytest.mark.parametrize(("reference", "altitude_m"), [(0, 20.0), (1, -20.0), (2, 20.0), (3, -20.0)])
def test_both_negative_references_of_an_altitude(tmp_path, reference, altitude_m):
    exif = Image.Exif()
    gps = {1: "N", 2: (1.0, 30.0, 0.0), 3: "E", 4: (2.0, 0.0, 0.0), 5: bytes([reference]), 6: 20.0}
    exif[ExifTags.IFD.GPSInfo] = gps
    in_xmp = STANDARD | {"exif:GPSAltitude": "20/1", "exif:GPSAltitudeRef": str(reference)}
    for file in (save(tmp_path / "a.jpg", exif=exif), save(tmp_path / "b.jpg", in_xmp)):
        assert read_photo(file).absolute_m == altitude_m


@pytest.mark.parametrize(("in_exif", "serial"), [("0A7", "A7"), ("0000", "of the drone"), ("", "of the drone")])
def test_the_serial_number_of_a_camera(tmp_path, in_exif, serial):
    exif = Image.Exif()
    exif[ExifTags.IFD.Exif] = {ExifTags.Base.BodySerialNumber: in_exif}
    assert read_photo(save(tmp_path / "a.jpg", {"dji:DroneSerialNumber": "of the drone"}, exif=exif)).serial == serial


def test_the_camera_s_packet_within_exif_counts_beside_that_of_an_editor(tmp_path):
    exif = Image.Exif()
    exif[700] = write_xmp({"dji:RelativeAltitude": "+100.0"}).encode()
    photo = read_photo(save(tmp_path / "a.jpg", STANDARD, exif=exif))
    assert (photo.relative_m, photo.model) == (100.0, "FC6310")


def test_exif_in_the_raw_profile_of_a_png(tmp_path):
    exif = Image.Exif()
    exif[ExifTags.Base.Model] = "FC6310"
    data = exif.tobytes()
    info = PngInfo()
    info.add_text("Raw profile type exif", f"\nexif\n{len(data):8}\n{data.hex()}\n", zip=True)
    assert read_photo(save(tmp_path / "a.png", pnginfo=info)).model == "FC6310"


@pytest.mark.parametrize("kind", ["file", "laughs", "huge", "cut", "empty"])
def test_a_bad_xmp_file_is_refused_by_name_and_gives_nothing(tmp_path, kind):
    (tmp_path / "other.txt").write_text("FC6310")
    with_entity = write_xmp(STANDARD | {"tiff:Model": "&e9;"})
    laughs = "".join(f'<!ENTITY e{k + 1} "{f"&e{k};" * 10}">' for k in range(9))
    texts = {
        "file": f'<!DOCTYPE x [<!ENTITY e9 SYSTEM "{(tmp_path / "other.txt").as_uri()}">]>{with_entity}',
        "laughs": f'<!DOCTYPE x [<!ENTITY e0 "a">{laughs}]>{with_entity}',
        "huge": write_xmp(STANDARD) + " " * (5 << 20),
        "cut": write_xmp(STANDARD)[:-30],
        "empty": "",
    }
    (tmp_path / "a.xmp").write_text(texts[kind])
    photo = read_photo(save(tmp_path / "a.jpg"))
    assert (photo.model, photo.position) == ("", None)
    assert any(note.startswith("the XMP file a.xmp is refused") for note in photo.notes)


@pytest.mark.parametrize(
    ("evidence", "is_rtk"),
    [
        ({}, False),
        ({"dji:RtkFlag": "0", "dji:RtkStdHgt": "0.0", "dji:GpsStatus": "Normal"}, False),
        ({"dji:RtkFlag": "50"}, True),
        ({"dji:GpsStatus": "RTK"}, True),
        ({"dji:RtkStdHgt": "0.03"}, True),
    ],
)
def test_an_rtk_altitude_needs_evidence(tmp_path, evidence, is_rtk):
    photo = read_photo(save(tmp_path / "a.jpg", STANDARD | {"dji:AltitudeType": "RtkAlt"} | evidence))
    assert (photo.position_accuracy.is_rtk, photo.absolute_datum) == (is_rtk, "ellipsoidal" * is_rtk)


def test_the_rational_lens_of_the_matrice_4_projects_as_in_opencv(tmp_path):
    distortion = (-5.1, 12.0, 1e-4, -2e-4, -3.0, -5.0, 11.5, -1.9)
    text = "2025-01-01;" + ",".join(map(str, (92.0, 92.5, 1.0, -0.5, *distortion)))
    camera = read_photo(save(tmp_path / "a.jpg", STANDARD | {"dji:DewarpDataK6": text})).camera.camera
    points = np.array([[0.0, 0.0, 1.0], [0.4, -0.3, 1.0], [-0.7, 0.45, 1.0]])
    matrix = np.array([[92.0, 0.0, 66.5], [0.0, 92.5, 43.0], [0.0, 0.0, 1.0]])
    expected = cv2.projectPoints(points, np.zeros(3), np.zeros(3), matrix, np.array(distortion))[0][:, 0]
    assert camera.project(points) == pytest.approx(expected)
    assert camera.rays(expected) == pytest.approx(points, abs=1e-6)


def test_raw_photos_are_named_by_their_format(tmp_path):
    file = save(tmp_path / "a.DNG", format="TIFF")
    with pytest.raises(InputError, match=r"(?s)1 DNG file.*convert.*tags"):
        find_images(str(tmp_path))
    assert "DNG" in read_photo(file).image_problem
