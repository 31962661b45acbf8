"""Texts that are damaged, or made to keep a reader busy: soon read or refused, in little memory."""

from __future__ import annotations

import time
from collections.abc import Callable
from pathlib import Path
from typing import Any

import pytest

from epitransfer.pipeline.core.errors import InputError, UsageError
from epitransfer.pipeline.example.example import camera_yaml
from epitransfer.pipeline.example.renderer import CAMERA
from epitransfer.pipeline.inputs.readers.bags.bag_log import read as read_bag
from epitransfer.pipeline.inputs.readers.logs import dji_csv, trajectory
from epitransfer.pipeline.inputs.readers.photos.camera_intrinsics import read_calibration
from epitransfer.pipeline.inputs.readers.photos.mrk import read_marks
from epitransfer.pipeline.inputs.readers.text.control_points import load_control_points, parse_control_points
from epitransfer.stages.engine.config import load_workflow, resolve_configuration
from epitransfer.stages.engine.registry import CONFIG_MODELS
from tests.support.files.bag_files import fix, write_folder
from tests.support.fuzzing import SLOWEST_S, anything, mutations_wanted, survives
from tests.support.shortcuts import parse_calibration

MARK = (
    "1\t367158.171384\t[2074]\t  -46,N\t  -5,E\t  92,V\t19.33926260,Lat\t-97.68412780,Lon\t2486.339,Ellh\t"
    "0.010000, 0.020000, 0.030000\t50,Q\n"
)
OPENCV = """%YAML:1.0
---
image_width: 1640
image_height: 1232
camera_matrix: !!opencv-matrix
   rows: 3
   cols: 3
   dt: d
   data: [ 1329.5, 0., 809.9, 0., 1329.3, 618.6, 0., 0., 1. ]
distortion_coefficients: !!opencv-matrix
   rows: 5
   cols: 1
   dt: d
   data: [ 1.6e-01, -2.2e-01, -3.7e-03, 2.4e-03, -6.0e-01 ]
"""
GCP = "EPSG:32617\n" + "".join(f"73866{i}.5 4153{i}00.25 100.{i} {i}10.5 300 DJI_000{i}.JPG gcp{i}\n" for i in range(8))
WORKFLOW = """[ingest]
photos = "photos"
geoid = -33.0
mount = { pitch_deg = -90.0, lever_arm_m = [0.1, 0.0, -0.2] }
[pair]
baseline_m = [2.0, 60.0]
[depth]
methods = ["epitransfer", "dlt"]
max_range_m = 80
"""
# Nine of nine of nine ...: a gigabyte of ones in a few hundred bytes.
BOMB = "a: &a [1,1,1,1,1,1,1,1,1]\n" + "".join(
    f"{name}: &{name} [{','.join(['*' + before] * 9)}]\n" for before, name in zip("abcdefgh", "bcdefghi", strict=True)
)
BLANKS, DIGITS = " " * 60_000, "1" * 30_000


def _marks(name: str) -> Any:
    return read_marks(Path(name).read_bytes(), name)


def _workflow(name: str) -> Any:
    return resolve_configuration([(name, load_workflow(Path(name), CONFIG_MODELS))], CONFIG_MODELS)


@pytest.mark.costly
@pytest.mark.fuzz
@pytest.mark.parametrize(
    ("name", "text", "read"),
    [
        ("camera.yaml", camera_yaml(CAMERA), read_calibration),
        ("opencv.yaml", OPENCV, read_calibration),
        ("timestamps.MRK", MARK * 5, _marks),
        ("gcp_list.txt", GCP, load_control_points),
        ("workflow.toml", WORKFLOW, _workflow),
    ],
)
def test_fuzz_texts(name: str, text: str, read: Callable[[str], Any], tmp_path: Path) -> None:
    outcomes = survives(read, text.encode(), tmp_path / name, mutations_wanted(), verify=anything)
    assert outcomes["whole"]
    assert outcomes["refused"]


@pytest.mark.slow
@pytest.mark.parametrize(
    ("read", "text"),
    [
        (read_marks, DIGITS),
        (read_marks, MARK.strip() + DIGITS),
        (read_marks, MARK.strip() + "1" + BLANKS + "x"),
        (parse_calibration, BOMB),
        (parse_calibration, f"image_width: 1{':1' * 200_000}"),
        (parse_calibration, f"image_width: {'1' * 400}\nimage_height: 3\nK: [1,0,1,0,1,1,0,0,1]"),
        (parse_control_points, '{"a":' * 10_000 + "\n1 2 3 4 5 a"),
    ],
)
def test_texts_that_kept_a_reader_busy(read: Callable[[bytes, str], Any], text: str) -> None:
    began = time.process_time()
    try:
        read(text.encode(), "the file")
    except InputError as error:
        assert error.where.startswith("the file")  # noqa: PT017
    assert time.process_time() - began < SLOWEST_S


@pytest.mark.parametrize("read", [dji_csv.read, trajectory.read])
@pytest.mark.parametrize("long", [f"x{BLANKS}y", "(" * 60_000, "[" * 60_000])
def test_headers_that_kept_a_reader_busy(read: Callable[[str], Any], long: str, tmp_path: Path) -> None:
    path = tmp_path / "flight.csv"
    names = (
        "latitude,longitude,time(millisecond),datetime(utc)" if read is dji_csv.read else "time,x_m,y_m,z_m,qw,qx,qy,qz"
    )
    values = "45,7,3,2020-01-01 00:00:00" if read is dji_csv.read else "1,2,3,4,1,0,0,0"
    path.write_text(f"{names},{long}\n{values},1\n")
    began = time.process_time()
    assert read(str(path)).format_name
    assert time.process_time() - began < SLOWEST_S


def test_a_number_is_never_read_from_its_middle() -> None:
    (mark,) = read_marks(MARK.replace("19.33926260", "99999-19.33926260").encode())
    assert mark.latitude_deg == -19.3392626


def test_metadata_of_a_bag_that_expands_without_end(tmp_path: Path) -> None:
    folder = write_folder(tmp_path / "bag", [("/fix", 1_700_000_000_000_000_000, fix(1_700_000_000_000_000_000, 45.0))])
    metadata = folder / "metadata.yaml"
    metadata.write_text(BOMB + metadata.read_text())
    began = time.process_time()
    log = read_bag(str(folder))
    assert time.process_time() - began < SLOWEST_S
    assert any("aliases" in loss for loss in log.losses)
    assert len(log.positions) == 1


@pytest.mark.parametrize("value", ["1" * 5000, "1" * 400, "0x" + "f" * 5000, "[" * 30, '"a\\u0000b"'], ids=len)
@pytest.mark.parametrize("key", ["depth.max_range_m", "ingest.geoid"])
def test_workflows_with_values_that_python_has_no_words_for(key: str, value: str, tmp_path: Path) -> None:
    path = tmp_path / "workflow.toml"
    section, _, name = key.partition(".")
    path.write_text(f"[{section}]\n{name} = {value}\n")
    with pytest.raises(UsageError, match=r"E-CONFIG-0[27]") as caught:
        _workflow(str(path))
    assert len(str(caught.value)) < 1000
