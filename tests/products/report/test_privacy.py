"""Secrets in stray files and in private tags reach no page, PDF, export or dataset."""

import base64
import gzip
import re
import shutil
import zipfile
from contextlib import suppress

import pypdfium2
import pytest
from PIL import Image
from PIL.ExifTags import IFD, Base

from epitransfer.pipeline.products.report.folders import hide_quotations
from tests.support.flights import epitransfer

# Short, because readers quote only the beginning of what they find.
SECRET = "Zq7Xk9"  # noqa: S105
LOGIN = f"{SECRET} is the password\n"
STRAY_FILES = {
    **{f"logs/notes{suffix}": LOGIN for suffix in (".log", ".BIN", ".ulg", ".tlog", ".pos", ".txt", ".csv", ".SRT")},
    **{f"logs/other{suffix}": LOGIN for suffix in (".bag", ".mcap", ".db3")},
    "logs/keys.log": f'{{"password": "{SECRET}"}}',
    "logs/table.log": f"image,latitude,longitude,altitude\n{SECRET},{SECRET},{SECRET},{SECRET}\n",
    "logs/bytes.log": f"{SECRET}\0\1\2",
    "logs/quotes.log": f'{SECRET}\'s "login" (old)\n',
    **{f"photos/notes{suffix}": LOGIN for suffix in (".txt", ".csv", ".yaml", ".JPG")},
    "photos/DJI_0002.xmp": f"<x:xmpmeta><{SECRET}>",
    **{f"lidar/notes{suffix}": LOGIN for suffix in (".laz", ".xyz", ".tif", ".txt")},
}
EXPORTS = {
    "points": ("a.laz", "a.copc.laz", "a.ply", "a.gpkg", "a.csv", "a.parquet", "a.colmap"),
    "surface": ("surface.tif",),
    "orthophoto": ("photo.tif", "photo.kmz", "photo.mbtiles"),
    "contours": ("contours.dxf",),
    "seamlines": ("seams.gpkg",),
    "mesh": ("mesh.glb", "mesh.obj"),
    "camera": ("lens.yaml",),
    "depths": ("depths",),
    "report": ("report.pdf",),
}


def write_tagged_photos(source, folder):
    """Of two cameras, so that the report lists its sorties."""
    folder.mkdir()
    for number, photo in enumerate(sorted(source.iterdir())):
        with Image.open(photo) as image:
            exif = image.getexif()
            exif.update(dict.fromkeys((Base.Artist, Base.Copyright, Base.ImageDescription, Base.HostComputer), SECRET))
            owned = Base.CameraOwnerName, Base.LensSerialNumber, Base.UserComment, Base.ImageUniqueID
            exif.get_ifd(IFD.Exif).update(dict.fromkeys(owned, SECRET))
            exif.get_ifd(IFD.Exif)[Base.BodySerialNumber] = f"{SECRET}{number // 3}"
            serials = f'drone-dji:CameraSerialNumber="{SECRET}" drone-dji:DroneSerialNumber="{SECRET}" drone-dji:Gimbal'
            packet = image.info["xmp"].replace(b"drone-dji:Gimbal", serials.encode(), 1)
            image.save(folder / photo.name, "JPEG", quality="keep", exif=exif, xmp=packet, comment=SECRET)


def unpack(path):
    """The bytes of a file, and those of what it holds packed."""
    content = path.read_bytes()
    yield content
    if path.suffix == ".pdf":
        for page in pypdfium2.PdfDocument(path):
            yield "".join(page.get_textpage().get_text_range().split()).encode()
    elif zipfile.is_zipfile(path):
        with zipfile.ZipFile(path) as archive:
            yield from map(archive.read, archive.namelist())
    elif path.suffix in (".html", ".js"):
        for text in re.findall(rb"[A-Za-z0-9+/]{40,}=*", content):
            with suppress(ValueError, OSError, EOFError):
                yield (decoded := base64.b64decode(text))
                yield gzip.decompress(decoded)


@pytest.mark.slow
def test_no_deliverable_has_a_secret(small_flight, tmp_path):
    write_tagged_photos(small_flight / "photos", tmp_path / "photos")
    for name in ("logs", "lidar"):
        shutil.copytree(small_flight / name, tmp_path / name)
    for name, text in STRAY_FILES.items():
        (tmp_path / name).write_text(text)
    head, *rows = (small_flight / "gcp_list.txt").read_text().splitlines()
    (tmp_path / "list.txt").write_text("\n".join([head, f"# {LOGIN}", *rows, ""]))
    settings = "ingest.height_datum=navd88", "ingest.geoid=-33", "refine.control_points=list.txt"
    sources = "--photos", "photos", "--logs", "logs", "--lidar", "lidar"
    done = epitransfer("run", *sources, "--out", "run", *(f"--set={one}" for one in settings), cwd=tmp_path)
    assert done.returncode == 0, done.stderr
    # The operator still learns what the files hold, and which camera is which.
    assert f"begins with '{SECRET}" in done.stderr
    assert f"serial {SECRET}1" in done.stderr

    commands = [
        f"export run --product {product} --to out/{name}" for product, names in EXPORTS.items() for name in names
    ]
    commands += ["export run --product webmap --with-photos --to out/site", "collect run --to out/dataset"]
    for words in (*commands, "export out/dataset --to out/cut.laz", "compare run run --out out/changes"):
        done = epitransfer(*words.split(), cwd=tmp_path)
        assert done.returncode == 0, done.stderr
    files = [path for folder in ("out", "run/report", "run/points") for path in (tmp_path / folder).rglob("*")]
    files = [*filter(lambda path: path.is_file(), files), tmp_path / "run/points.stac.json"]
    assert [path.name for path in files if any(SECRET.encode() in part for part in unpack(path))] == []
    assert "notes.log is skipped: unknown log format" in (tmp_path / "run/report/index.html").read_text("utf-8")


@pytest.mark.parametrize("text", ["abc", "it's", 'a "b"', 'it\'s "b"', "a\\", b"ab\0"])
def test_a_quotation_goes_and_the_sentence_stays(text):
    assert hide_quotations(f"the camera's tag {text!r} isn't read") == "the camera's tag … isn't read"


def test_a_hint_stays():
    hint = "set refine.mode = \"flight\", and --set 'ingest.mount={pitch_deg=-20}' or --set 'a=[1, 2]'"
    assert hide_quotations(hint) == hint
