"""Maps of temperatures: of a rendered town, and of a run with its report."""

from __future__ import annotations

import hashlib
import re
import shutil

import cv2
import numpy as np
import pytest
import rasterio

from pipeline.engine.errors import MissingInformationError
from pipeline.engine.export_settings import TemperatureConfig
from pipeline.engine.work import Work
from pipeline.exports.temperature_map import write_temperature
from pipeline.images.image_files import ImageFile
from pipeline.rasters.surface import Surface
from tests.support.files.thermal_files import flir_counts, flir_jpeg, picture_of
from tests.support.flights import epitransfer, run_flight
from tests.support.scenes.town_photos import LOCAL, build_town, colours_from_above, photo, read, tower_distance


def warmth(colours):
    return (colours[..., 1] + 0.5 * colours[..., 2]) / 10.0


def write(folder, make, **settings):
    """The summary, and the errors on open ground with their places."""

    def image(number):
        (path := folder / f"{number}.jpg").write_bytes(data := make(number, warmth(photo())))
        return ImageFile(str(path), hashlib.sha256(data).hexdigest())

    town, path = build_town(folder, LOCAL, image), folder / "map.tif"
    options = {"surface": Surface.open(town.points, Work()), "settings": TemperatureConfig(**settings)}
    summary = write_temperature(town.flight, town.points, LOCAL, path, None, None, Work(), folder, **options)
    xy, found = read(path)
    is_open = tower_distance(xy) > 1.5
    return summary, (found[:, 0] - warmth(colours_from_above(xy)))[is_open], xy[is_open]


def test_drift_is_reported_and_stays_in_the_map(tmp_path, capsys):
    summary, errors, xy = write(tmp_path, lambda k, celsius: flir_jpeg(flir_counts(celsius + 6.0 * (k == 5))))
    assert np.nanmedian(np.abs(errors[xy[:, 0] < 20.0])) < 0.1
    assert np.nanmedian(errors[(xy > (35.0, 15.0)).all(axis=1)]) == pytest.approx(6.0, abs=0.1)
    rms, worst = map(float, re.search(r"by (\S+) K \(rms\), at most (\S+) K in 5.jpg", summary).groups())
    assert (rms, worst) == pytest.approx((np.std([0, 0, 0, 0, 0, 6]), 6.0), abs=0.2)
    assert re.search(r"differs by up to (5\.[89]|6\.[01]) K", capsys.readouterr().err)
    with rasterio.open(tmp_path / "map.tif") as file:
        assert (file.descriptions, file.units, file.dtypes) == (("temperature",), ("°C",), ("float32",))
        assert "emissivity 1, reflected 20 °C" in file.tags()["VALUES"]
    assert "°C" in (tmp_path / "map.qml").read_text(encoding="utf-8")


def test_a_photo_without_counts_is_left_out(tmp_path, capsys):
    summary, errors, _ = write(
        tmp_path, lambda k, celsius: flir_jpeg(flir_counts(celsius)) if k else picture_of(celsius)
    )
    assert "of 5 photos" in summary
    assert re.search(r"by 0\.[01] K \(rms\), at most [-+]0\.[0-2] K", summary)
    assert np.nanquantile(np.abs(errors), 0.9) < 0.2
    said = capsys.readouterr().err
    assert "leaves out 1 photo without temperatures (0.jpg: only a picture)" in said
    assert "wrong places" not in said


@pytest.mark.slow
def test_cold_corners_and_a_picture_of_another_view_get_warnings(tmp_path, capsys):
    rows, columns = np.indices(photo().shape[:2])
    corners = -4.0 * ((np.abs(rows - 140) > 80) & (np.abs(columns - 160) > 90))
    other = picture_of(np.random.default_rng(0).random((28, 32)), 10)
    summary, *_ = write(tmp_path, lambda _, celsius: flir_jpeg(flir_counts(0.01 * celsius + corners), other))
    assert "-4.0 K in their corners" in summary
    assert re.search("up to 4.0 K(.|\n)*wrong places", capsys.readouterr().err)


def test_impossible_conditions_are_refused(tmp_path):
    with pytest.raises(MissingInformationError, match=r"E-THERMAL-05(.|\n)*emissivity 0.1, reflected 300 °C"):
        write(tmp_path, lambda _, celsius: flir_jpeg(flir_counts(celsius)), emissivity=0.1, reflected_c=300.0)


@pytest.mark.slow
def test_a_colour_run_has_no_temperatures(small_run, tmp_path):
    done = epitransfer("export", small_run, "--product", "temperature", "--to", tmp_path / "a.tif", "--jobs", 1)
    assert (done.returncode, list(tmp_path.iterdir())) == (4, [])
    assert "E-THERMAL-01" in done.stderr
    assert "temperature (" not in (small_run / "report" / "map.qgs").read_text(encoding="utf-8")


@pytest.mark.slow
def test_settings_reach_the_export_and_the_reports_and_no_earlier_stage(small_flight, tmp_path):
    flight = shutil.copytree(small_flight, tmp_path / "flight")
    for path in (flight / "photos").glob("*.[jJ][pP][gG]"):
        celsius = 20.0 + cv2.imread(str(path), cv2.IMREAD_GRAYSCALE) / 255.0
        path.write_bytes(flir_jpeg(0.8 * flir_counts(celsius) + 0.2 * flir_counts(-20.0), path.read_bytes()))
    files = 'export.files=[{to="t.tif", product="temperature"}, {to="t.pdf"}]'
    run = run_flight(flight, tmp_path / "run", "--set", files)

    def medians():
        for path in (run / "exports" / "t.tif", run / "report" / "map" / "temperature_values.tif"):
            with rasterio.open(path) as file:
                yield np.nanmedian(file.read())

    assert all(12.0 < one < 16.0 for one in medians())
    changed, pdf = (run / "frames.parquet").stat().st_mtime_ns, (run / "exports" / "t.pdf").read_bytes()
    settings = "--set", "temperature.emissivity=0.8", "--set", "temperature.reflected_c=-20"
    epitransfer("run", "--out", run, "--jobs", 1, *settings).check_returncode()
    assert all(20.0 < one < 21.0 for one in medians())
    assert (run / "frames.parquet").stat().st_mtime_ns == changed
    assert (run / "exports" / "t.pdf").read_bytes() != pdf
    assert "emissivity 0.8, reflected -20" in (run / "report" / "index.html").read_text(encoding="utf-8")
