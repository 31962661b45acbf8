"""A refined lens goes into a calibration file, and comes back as the prior of another flight."""

from dataclasses import astuple, replace
from pathlib import Path

import cv2
import numpy as np
import pyarrow as pa
import pytest
import yaml

from epitransfer.pipeline.core.errors import InputError
from epitransfer.pipeline.core.facts import SharedError
from epitransfer.pipeline.core.files.tables import read_table
from epitransfer.pipeline.core.flight import cameras_from_table
from epitransfer.pipeline.core.geometry.cameras import Camera, LensSigmas
from epitransfer.pipeline.inputs.readers.photos.camera_intrinsics import (
    CameraCalibration,
    camera_from_tags,
    read_calibration,
)
from epitransfer.pipeline.inputs.readers.photos.photo_tags import Exif, Xmp
from epitransfer.pipeline.products.exports.lens_file import RefinedLens, find_refined_lenses, write_lens_file
from epitransfer.pipeline.quality.verdict import Doubt, Judgement, VerdictReason
from tests.support.flights import camera_row, change_manifest, copied, epitransfer, run_flight

_BROWN = Camera("brown", 4000, 3000, 3001.5, 3002.25, 2010.0, 1490.0, (-0.1, 0.05, 1e-5, -2e-4, 0.01), readout_s=0.031)
_WIDE = LensSigmas(0.02, 0.003, 11.0, 7.0, 0.008)


def _write(folder: Path, camera: Camera = _BROWN, sigmas: LensSigmas = _WIDE) -> Path:
    verdict = Judgement((VerdictReason(Doubt.CONTROL_POINTS, "Süd [1,5 m]\n: x"),))
    write_lens_file(RefinedLens("Kamera: ä", camera, sigmas, 20, is_determined=True), folder / "lens.yaml", verdict)
    return folder / "lens.yaml"


@pytest.mark.parametrize(
    "camera",
    [
        _BROWN,
        replace(_BROWN, model="pinhole", distortion=()),
        replace(_BROWN, model="fisheye", distortion=(0.1, -0.02, 0.003, 0.0)),
        replace(_BROWN, distortion=(*_BROWN.distortion, 0.1, 0.2, 0.3)),
    ],
)
def test_round_trip_and_other_readers(tmp_path: Path, camera: Camera) -> None:
    path = _write(tmp_path, camera)
    found = camera_from_tags(Exif(), Xmp(), 4000, 3000, read_calibration(str(path)))
    assert (found.camera, found.sigmas) == (camera, _WIDE)
    storage = cv2.FileStorage(str(path), cv2.FILE_STORAGE_READ)
    assert storage.getNode("camera_matrix").mat()[1].tolist() == [0.0, camera.fy, camera.cy]
    coefficients = yaml.safe_load(path.read_text())["distortion_coefficients"]["data"]
    assert coefficients == storage.getNode("distortion_coefficients").mat()[0].tolist()


def test_sigmas_have_a_floor_and_follow_the_size_of_the_photos(tmp_path: Path) -> None:
    exact = read_calibration(str(_write(tmp_path, sigmas=LensSigmas(1e-5, 1e-5, 0.1, 0.1, 1e-4))))
    assert exact.sigmas == replace(CameraCalibration.calibrated(_BROWN, "").sigmas, readout_s=0.005)
    half = camera_from_tags(Exif(), Xmp(), 2000, 1500, read_calibration(str(_write(tmp_path))))
    assert half.sigmas == replace(_WIDE, centre_px=5.5, distortion_px=3.5)


def test_a_mechanical_shutter_has_no_readout_time_and_hands_on_none(tmp_path: Path) -> None:
    given = read_calibration(str(_write(tmp_path)))
    found = camera_from_tags(Exif(), Xmp(tags={"ShutterType": "Mechanical"}), 4000, 3000, given)
    assert (found.camera.readout_s, found.sigmas.readout_s) == (0.0, 0.0)
    given = read_calibration(str(_write(tmp_path, found.camera, found.sigmas)))
    assert camera_from_tags(Exif(), Xmp(), 4000, 3000, given).sigmas.readout_s == 0.02


@pytest.mark.parametrize("value", ["-0.1", "2", "much", "[0.1, 0.2]", ".nan"])
def test_an_impossible_sigma(tmp_path: Path, value: str) -> None:
    path = _write(tmp_path)
    path.write_text(path.read_text().replace("sigma_focal: 0.02", f"sigma_focal: {value}"))
    with pytest.raises(InputError, match="impossible sigma_focal"):
        read_calibration(str(path))


def test_the_camera_of_most_photos_comes_first_with_the_sigmas_of_its_covariance() -> None:
    variances = _WIDE.of_parameters(_BROWN) ** 2 * [1, 1, 1, 1, 1, 0, 0, 0, 0, 1]
    rows = [
        camera_row(name, _BROWN, refined=True) | {"sigma_focal": prior, "lens_covariance": np.diag(variances).ravel()}
        for name, prior in (("a", 0.021), ("b", 0.06))
    ]
    frames = pa.table({"frame_id": [*"12345"], "camera_id": [*"aaabb"], "refined": [False, False, True, True, True]})
    cameras = pa.Table.from_pylist(rows)
    first, second = find_refined_lenses(
        {"frames": frames, "poses": frames, "cameras": cameras, "refined_cameras": cameras}
    )
    assert (first.camera_id, first.photos, first.is_determined, second.is_determined) == ("b", 2, True, False)
    assert astuple(first.sigmas) == pytest.approx(astuple(_WIDE))


@pytest.mark.parametrize("determined", [True, False])
def test_each_lens_is_as_determined_as_the_refinement_recorded(determined: bool) -> None:
    rows = [
        camera_row(name, _BROWN, refined=True) | {"sigma_focal": 0.04, "lens_covariance": np.eye(10).ravel() * sigma**2}
        for name, sigma in (("a", 0.01), ("b", 0.03))
    ]
    frames = pa.table({"frame_id": [*"123"], "camera_id": [*"abb"], "refined": [True] * 3})
    tables = {"frames": frames, "poses": frames} | dict.fromkeys(
        ("cameras", "refined_cameras"), pa.Table.from_pylist(rows)
    )
    focal_lengths = [
        SharedError(unit="%", correction=0.0, sigma=sigma, prior_sigma=4.0, determined=flag)
        for sigma, flag in ((1.0, determined), (3.0, not determined))
    ]
    found = {lens.camera_id: lens.is_determined for lens in find_refined_lenses(tables, focal_lengths)}
    assert found == {"a": determined, "b": not determined}


@pytest.mark.slow
def test_from_one_run_to_the_next(small_flight: Path, small_run: Path, tmp_path: Path) -> None:
    lens = tmp_path / "lens.yaml"
    done = epitransfer("export", small_run, "--product", "camera", "--to", lens, "--jobs", 1)
    assert "focal length" in done.stdout, done.stderr
    run = run_flight(small_flight, tmp_path / "next", "--set", f"ingest.camera={lens}", "--to", "ingest")
    given = read_table(run / "cameras.parquet", "cameras")
    (refined,) = cameras_from_table(read_table(small_run / "refined_cameras.parquet", "refined_cameras")).values()
    assert [*cameras_from_table(given).values()] == [replace(refined, residual_distortion=())]
    assert given["sigma_focal"][0].as_py() == max(0.002, yaml.safe_load(lens.read_text())["sigma_focal"])


def test_a_lens_that_was_not_refined_is_refused(small_run: Path, tmp_path: Path) -> None:
    run = copied(small_run, tmp_path / "run")
    change_manifest(run, lambda manifest: manifest["stages"]["refine"]["facts"].update(frames_refined=0))
    assert "E-EXPORT-16" in epitransfer("export", run, "--to", tmp_path / "a.yaml", "--jobs", 1).stderr
    assert "invalid --crs" in epitransfer("export", run, "--to", tmp_path / "a.yaml", "--crs", "EPSG:32617").stderr
