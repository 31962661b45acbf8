"""Every file below an input folder is used, or listed with the reason."""

import json
import random
import shutil

import pytest
from PIL import Image

from epitransfer.pipeline.core.stage_records import digest_facts
from epitransfer.pipeline.inputs.readers.unused_files import Reason, list_unused_files
from tests.support.flights import epitransfer
from tests.support.ingesting import flight, ingest

GCP_LIST = "EPSG:32617\n738668.4 4153830.7 154.9 20 10 DJI_0001.JPG gcp1\n"
# The content, and the reason. Ordinary cards have those before the first suspect.
EXTRAS = {
    "DJI_0001.DNG": ("raw", Reason.COPY),
    "DJI_0009.MP4": ("video", Reason.VIDEO),
    "100_0001_PPKRAW.bin": ("\xd3\0", Reason.GNSS),
    "100_0001_Rinex.obs": ("3.02 OBSERVATION DATA", Reason.GNSS),
    "notes.txt": ("Site 4, 3 June\nwind 5 m/s\nbattery one 80\nfrom gate to 12", Reason.UNKNOWN),
    "MISC/index.db": ("", Reason.UNKNOWN),
    "LICENSE": ("CC0", Reason.UNKNOWN),
    "._DJI_0001.JPG": ("", Reason.HIDDEN),
    "site.laz": ("LASF", Reason.TILE),
    "DJI_0007.HEIC": ("photo", Reason.PHOTO_FORMAT),
    "geo.txt": ("EPSG:4326\nDJI_0001.JPG -78.3 37.5 150\n", Reason.LOG),
    "logs/flight.log": ("FMT, 128, 89, FMT, BBnNZ, Type,Length,Name,Format,Columns\n", Reason.LOG),
    "gcp_list.txt": (GCP_LIST, Reason.CONTROL),
    "targets.csv": ("name,easting,northing,height\n1,738668.4,4153830.7,154.9\n", Reason.SURVEY),
    "tape.csv": ("from,to,length\nA,B,2.5\n", Reason.LENGTHS),
    "lens.yaml": ("image_width: 64\ncamera_matrix:\n", Reason.CALIBRATION),
    "DJI_0002_mask.xcf": ("gimp", Reason.MASK),
    "rtk/Timestamp.MRK": ("1", Reason.MARKS),
}
ORDINARY = list(EXTRAS)[: list(EXTRAS).index("DJI_0007.HEIC")]


def add(folder, names):
    for name in names:
        (folder / name).parent.mkdir(exist_ok=True)
        (folder / name).write_text(EXTRAS[name][0])


def reasons(entries):
    return {name: entry["reason"] for entry in entries for name in entry["names"]}


def test_each_kind_of_file_has_its_reason(tmp_path):
    add(tmp_path, EXTRAS)
    (tmp_path / "more").symlink_to(tmp_path / "logs")
    (tmp_path / "run" / ".epitransfer").mkdir(parents=True)
    found = list_unused_files([str(tmp_path), str(tmp_path / "logs")], [str(tmp_path / "DJI_0001.JPG")])
    expected = {name: reason for name, (_, reason) in EXTRAS.items()} | {"more": Reason.DOUBLE, "run": Reason.RUN}
    assert reasons(one.to_json() for one in found) == expected
    assert {name for one in found if not one.is_suspect for name in one.names} == {*ORDINARY, "run", "more"}


@pytest.mark.slow
@pytest.mark.parametrize("seed", range(6))
def test_an_extra_file_changes_the_result_or_is_listed(tmp_path, seed):
    photos = flight(tmp_path / "photos")
    clean = ingest(photos)
    assert "unused_inputs" not in clean.known
    names = random.Random(seed).sample(list(EXTRAS), 6) if seed else ORDINARY  # noqa: S311
    add(photos, names)
    found = ingest(photos)
    (inspected, *_) = json.loads(epitransfer("inspect", photos, "--json").stdout)["sources"]
    assert reasons(found.known["unused_inputs"]) == reasons(inspected["unused"]) == {n: EXTRAS[n][1] for n in names}
    warnings = " ".join(text for text in found.warnings if text not in clean.warnings)
    assert {name for name in names if name in warnings} == set(names) - set(ORDINARY)
    assert seed or not warnings
    # What lies unused beside the photos makes no later stage run again.
    assert digest_facts({"facts": found.known}) == digest_facts({"facts": clean.known})
    with Image.open(photos / "DJI_0002.JPG") as photo:
        Image.linear_gradient("L").resize(photo.size).point(lambda value: 255 * (value > 99)).save(
            photos / "DJI_0002.mask.bmp"
        )
    masked = ingest(photos)
    assert masked.known["unused_inputs"] == found.known["unused_inputs"]
    assert masked.rows("frames")[1]["fixed_pattern"] != found.rows("frames")[1]["fixed_pattern"]


@pytest.mark.slow
def test_a_file_that_a_setting_names_is_used_and_its_columns_are_listed(small_flight, tmp_path):
    photos = shutil.copytree(small_flight / "photos", tmp_path / "photos")
    shutil.copy(small_flight / "gcp_list.txt", photos)
    shutil.copy(small_flight / "truth" / "poses.csv", photos / "truth.csv")
    header, *rows = (photos / "truth.csv").read_text().splitlines()
    (photos / "truth.csv").write_text(
        "\n".join([header.replace("frame_id", "image") + ",pilot", *(f"{row},N" for row in rows), ""])
    )

    def run(*more):
        done = epitransfer("run", "--photos", photos, "--out", tmp_path / "run", "--to", "ingest", "--jobs", 1, *more)
        assert done.returncode == 0, done.stderr
        stages = json.loads((tmp_path / "run" / "manifest.json").read_text())["stages"]
        return reasons(stages["ingest"]["facts"]["unused_inputs"])

    assert run() == {"truth.csv": Reason.LOG, "gcp_list.txt": Reason.CONTROL}
    listed = run("--logs", photos / "truth.csv", "--set", f"refine.control_points={photos / 'gcp_list.txt'}")
    assert set(listed.values()) == {Reason.COLUMN}
    assert "truth.csv: pilot" in listed


def test_inspect_shows_how_a_typed_table_is_read(tmp_path):
    (tmp_path / "tape.csv").write_text("from,to,length,unit,by\nA,B,100,ft,me\n")
    (tmp_path / "gcp_list.txt").write_text(GCP_LIST)
    text = epitransfer("inspect", tmp_path / "tape.csv", tmp_path / "gcp_list.txt").stdout
    assert "A to B 30.48" in text
    assert "tape.csv: by (" in text
    assert "control points: " in text
