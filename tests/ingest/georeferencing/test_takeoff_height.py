"""`ingest.takeoff_height_m` puts heights above take-off into a vertical datum."""

import json
import re
import shlex
from pathlib import Path
from typing import Any

import laspy
import numpy as np
import pyarrow.parquet as pq
import pytest
from pydantic import ValidationError

from epitransfer.pipeline.core.errors import EpiTransferError
from epitransfer.pipeline.core.facts import IngestFacts
from epitransfer.pipeline.core.geodesy.crs import height_datum_hint, output_transform
from epitransfer.pipeline.core.geodesy.enu import EnuFrame
from epitransfer.pipeline.core.geodesy.map_datum import frame_at
from epitransfer.pipeline.core.points.reprojection import run_transform
from epitransfer.pipeline.example.site import navd88_height
from epitransfer.pipeline.ingest.settings import IngestConfig
from tests.support.files.photo_files import GIMBAL, exif_block, write_photo
from tests.support.flights import epitransfer
from tests.support.ingesting import Recorder, flight, ingest

NAVD88 = "EPSG:32617+5703"
US_FOOT_M = 1200 / 3937


def camera_heights(found: Recorder, crs: str, geoid: float | None = None) -> list[float]:
    """In the CRS of the points."""
    centres = [[row["east_m"], row["north_m"], row["up_m"]] for row in found.rows("frames")]
    return run_transform(crs, geoid, found.known).crs_from_enu(np.array(centres))[:, 2].tolist()


def follow(hint: str, **placeholders: str) -> dict[str, Any]:
    """The settings of the first way that a hint offers."""
    for name, value in placeholders.items():
        hint = hint.replace(name, value)
    settings = re.findall(r"--set ingest\.(\w+)=([^\s,]+)", hint.partition("; or")[0])
    return {key: None if value == "none" else value for key, value in settings}


@pytest.mark.parametrize(
    ("crs", "geoid", "unit_m"),
    [(NAVD88, None, 1.0), (NAVD88, -33.25, 1.0), ("EPSG:32617+5773", None, 1.0), ("EPSG:6595+6360", None, US_FOOT_M)],
)
def test_the_cameras_are_as_high_as_the_takeoff_and_their_barometer(
    tmp_path: Path, crs: str, geoid: float | None, unit_m: float
) -> None:
    found = ingest(flight(tmp_path), takeoff_height_m=101.2, crs=crs, geoid=geoid)
    assert camera_heights(found, crs, geoid) == pytest.approx(np.array([142.2, 143.2, 144.2]) / unit_m, abs=1e-3)
    assert not any("takeoff_height_m" in text for text in found.warnings)
    # The adjustment gives the barometer an error of its scale, so it needs the heights above take-off.
    facts = IngestFacts.of(found.known)
    above_m = frame_at(facts.origin).height_m + found.rows("frames")[0]["up_m"] - facts.barometer_zero_m
    assert above_m == pytest.approx(41.0, abs=1e-2)


def test_the_sigmas_stay_those_of_the_barometer(tmp_path: Path) -> None:
    plain = ingest(flight(tmp_path)).rows("frames")
    placed = ingest(tmp_path, takeoff_height_m=0.0, crs="EPSG:32617+5773").rows("frames")
    assert [row["sigma_up_m"] for row in placed] == [row["sigma_up_m"] for row in plain] == [0.5] * 3


def test_a_second_takeoff_counts_from_the_first(tmp_path: Path) -> None:
    for n in range(1, 7):
        minute, above_m = (12, 40) if n < 4 else (30, 34)
        place = {"latitude": 37.5 + n * 4.5e-5, "longitude": -78.3, "altitude": 150.0}
        tags = {"AbsoluteAltitude": "150", "AltitudeType": "GpsFusionAlt", "RelativeAltitude": str(above_m)}
        block = exif_block(place=place, taken=f"2024:06:01 08:{minute}:{3 * n:02}")
        write_photo(tmp_path / f"DJI_000{n}.JPG", xmp=GIMBAL | tags, exif=block)
    found = ingest(tmp_path, takeoff_height_m=100.0, crs=NAVD88)
    assert camera_heights(found, NAVD88) == pytest.approx([140.0] * 6, abs=1e-3)


def write_list(folder: Path, heights: str, values: str) -> str:
    rows = [f"DJI_000{n}.JPG,{37.5 + n * 4.5e-5},-78.3,{values}\n" for n in (1, 2, 3)]
    (folder / "positions.csv").write_text(f"image,latitude_deg,longitude_deg,{heights}\n{''.join(rows)}")
    return str(folder / "positions.csv")


@pytest.mark.parametrize("absolute", ["ellipsoidal_m", "amsl_m"])
def test_the_height_above_home_of_a_log_replaces_that_of_its_plain_receiver(tmp_path: Path, absolute: str) -> None:
    log = write_list(flight(tmp_path, relative=False), f"{absolute},above_home_m", "147,30")
    found = ingest(tmp_path, logs=log, takeoff_height_m=100.0, crs=NAVD88)
    assert camera_heights(found, NAVD88) == pytest.approx([130.0] * 3, abs=1e-3)


def test_the_only_heights_of_a_list_count_once_they_are_said_to_be_above_takeoff(tmp_path: Path) -> None:
    keys = {"logs": write_list(flight(tmp_path, relative=False), "altitude", "30"), "crs": NAVD88}
    with pytest.raises(EpiTransferError, match="E-HEIGHT-11") as caught:
        ingest(tmp_path, takeoff_height_m=100.0, **keys)
    found = ingest(tmp_path, takeoff_height_m=100.0, **keys, **follow(caught.value.hint.partition("; or")[2]))
    assert camera_heights(found, NAVD88) == pytest.approx([130.0] * 3, abs=1e-3)


@pytest.mark.parametrize(
    ("photos", "keys", "code", "first_m", "second_m"),
    [
        ({}, {"height_datum": "navd88"}, "E-HEIGHT-08", 141.0, 151.0),
        ({}, {"crs": "auto"}, "E-HEIGHT-09", 141.0, None),
        ({}, {"crs": "EPSG:32617"}, "E-HEIGHT-09", 141.0, None),
        ({"rtk": True}, {"geoid": -33.0}, "E-HEIGHT-10", 184.0, 141.0),
    ],
)
def test_a_setting_that_cannot_apply_is_refused_and_its_hints_work(
    tmp_path: Path, *, photos: dict[str, bool], keys: dict[str, Any], code: str, first_m: float, second_m: float | None
) -> None:
    keys = {"takeoff_height_m": 100.0, "crs": NAVD88} | keys
    with pytest.raises(EpiTransferError, match=code) as caught:
        ingest(flight(tmp_path, **photos), **keys)
    first, _, second = caught.value.hint.partition("; or")
    for hint, height_m in ((first, first_m), (second, second_m)):
        if hint:
            found = ingest(tmp_path, **keys | follow(hint, GRID="32617", VERTICAL="5703"))
            assert camera_heights(found, NAVD88, keys.get("geoid"))[0] == pytest.approx(height_m, abs=1e-3)


@pytest.mark.parametrize("height_m", [float("nan"), float("inf"), -1000.0, 12_000.0])
def test_a_height_that_no_place_on_earth_has_is_refused(height_m: float) -> None:
    with pytest.raises(ValidationError, match="takeoff_height_m"):
        IngestConfig(photos="photos", takeoff_height_m=height_m, crs=NAVD88)


def test_a_height_in_feet_is_compared_with_the_altitudes(tmp_path: Path) -> None:
    found = ingest(flight(tmp_path), takeoff_height_m=361.0, crs="EPSG:6595+6360")
    assert any("put the take-off point at 110 m" in text for text in found.warnings)


@pytest.mark.parametrize("datum", ["takeoff", "unknown", "local"])
def test_no_hint_proposes_to_call_heights_ellipsoidal(datum: str) -> None:
    assert "ellipsoidal" not in height_datum_hint(datum)


def test_the_hint_for_ellipsoidal_heights_names_a_datum_that_converts_to_them() -> None:
    with pytest.raises(EpiTransferError, match=r"EGM96 height of the take-off .* ingest\.crs=EPSG:32617\+5773"):
        output_transform("EPSG:32617+4979", EnuFrame(37.5, -78.3, 0.0), "takeoff")


@pytest.mark.slow
def test_the_hint_of_an_export_gives_the_heights_of_the_customer(small_flight: Path, tmp_path: Path) -> None:
    run = tmp_path / "run"
    mapped = epitransfer("run", "--photos", small_flight / "photos", "--out", run, "--jobs", 1, "--to", "fuse")
    assert mapped.returncode == 0, mapped.stderr
    before = pq.read_table(run / "points", columns=["z", "sigma_z_m"])
    export = ("export", run, "--to", tmp_path / "points.laz", "--crs", "EPSG:6595+6360", "--jobs", 1)
    refused = epitransfer(*export)
    assert refused.returncode == 4
    settings = re.search(r"--set ingest\.takeoff_height_m=METRES --set [^\s;]+", refused.stderr)[0]
    command = re.search(r"epitransfer (run --out \S+)", refused.stderr)[1]

    frames = pq.read_table(run / "frames.parquet").to_pylist()
    true_m = float((small_flight / "truth/poses.csv").read_text().splitlines()[1].rpartition(",")[2])
    takeoff_m = round(navd88_height(true_m) - frames[0]["above_takeoff_m"], 2)
    words = shlex.split(f"{command} {settings}".replace("METRES", str(takeoff_m)))
    placed = epitransfer(*words, "--lidar", small_flight / "lidar", "--jobs", 1, "--to", "score")
    assert placed.returncode == 0, placed.stderr
    assert epitransfer(*export).returncode == 0

    points = laspy.read(tmp_path / "points.laz")
    assert [part.to_epsg() for part in points.header.parse_crs().sub_crs_list] == [6595, 6360]
    assert np.median(points.z) * US_FOOT_M == pytest.approx(np.median(before["z"]) + takeoff_m, abs=0.05)
    after = pq.read_table(run / "points", columns=["sigma_z_m"])
    assert np.median(after["sigma_z_m"]) == pytest.approx(np.median(before["sigma_z_m"]), rel=0.05)
    # The tiles have NAVD88 too, so the height of the whole map is checked without a geoid.
    metrics = json.loads((run / "scores/metrics.json").read_text())
    assert metrics["height_zero_m"] is None
    assert abs(metrics["registration"]["up_m"]["value"]) < 1.0
