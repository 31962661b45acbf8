"""Maps of temperatures: of a rendered town, and of a run with its report."""

from __future__ import annotations

import hashlib
import re
import shutil
from dataclasses import replace

import cv2
import numpy as np
import pytest
import rasterio
from scipy.ndimage import map_coordinates

from epitransfer.pipeline.core.errors import InputError, MissingInformationError
from epitransfer.pipeline.core.export_settings import TemperatureConfig
from epitransfer.pipeline.core.flight import ImageFile
from epitransfer.pipeline.core.geometry.cameras import Camera
from epitransfer.pipeline.core.workers.work import Work
from epitransfer.pipeline.products.exports.temperature_map import write_temperature
from epitransfer.pipeline.products.rasters.surface import Surface
from tests.support.files.photo_files import exif_block
from tests.support.files.thermal_files import flir_counts, flir_jpeg, picture_of
from tests.support.flights import epitransfer, run_flight
from tests.support.scenes.town_photos import CAMERA, LOCAL, build_town, colours_from_above, photo, read, tower_distance
from tests.support.scenes.warm_field import WarmField


def warmth(colours):
    return (colours[..., 1] + 0.5 * colours[..., 2]) / 10.0


def store(path, data):
    path.write_bytes(data)
    return ImageFile(str(path), hashlib.sha256(data).hexdigest())


def map_town(town, **settings):
    options = {"surface": Surface.build(town.points, Work()), "settings": TemperatureConfig(**settings)}
    path = town.folder / "map.tif"
    return write_temperature(town.flight, town.points, LOCAL, path, None, None, Work(), town.folder, **options)


def write(folder, make, **settings):
    """The summary, and the errors on open ground with their places."""
    town = build_town(folder, LOCAL, lambda k: store(folder / f"{k}.jpg", make(k, warmth(photo()))))
    summary, (xy, found) = map_town(town, **settings), read(folder / "map.tif")
    is_open = tower_distance(xy) > 1.5
    return summary, (found[:, 0] - warmth(colours_from_above(xy)))[is_open], xy[is_open]


def jump(k, celsius):
    return flir_jpeg(flir_counts(celsius + 6.0 * (k == 5)))


@pytest.mark.costly
def test_a_jump_is_removed_and_reported(tmp_path, capsys):
    summary, errors, _ = write(tmp_path, jump)
    assert np.nanquantile(np.abs(errors), 0.9) < 0.4
    assert re.search("; corrected: .* K in 5.jpg", summary)
    assert "evened out to their median" in capsys.readouterr().err


@pytest.mark.costly
def test_without_the_correction_drift_is_reported_and_stays_in_the_map(tmp_path, capsys):
    summary, errors, xy = write(tmp_path, jump, correct_drift=False)
    assert "not corrected" in summary
    assert np.nanmedian(np.abs(errors[xy[:, 0] < 20.0])) < 0.1
    assert np.nanmedian(errors[(xy > (35.0, 15.0)).all(axis=1)]) == pytest.approx(6.0, abs=0.1)
    rms, worst = map(float, re.search(r"by (\S+) K \(rms\), at most (\S+) K in 5.jpg", summary).groups())
    # All six show the same picture with the same heading, so a tenth of the jump passes for a tilt of the sensor.
    assert (rms, worst) == pytest.approx((np.std([0, 0, 0, 0, 0, 6]), 6.0), rel=0.12)
    assert re.search(r"differs by up to (5\.[3-9]|6\.[01]) K", capsys.readouterr().err)
    with rasterio.open(tmp_path / "map.tif") as file:
        assert (file.descriptions, file.units, file.dtypes) == (("temperature",), ("°C",), ("float32",))
        assert "emissivity 1, reflected 20 °C" in file.tags()["VALUES"]
    assert "°C" in (tmp_path / "map.qml").read_text(encoding="utf-8")


@pytest.mark.slow
@pytest.mark.parametrize(
    "camera",
    [
        {"turns": True, "tilt_k": 1.0},
        # With one heading, overlaps cannot tell a steady drift from a tilt of the sensor.
        {"turns": False},
        {"turns": False, "tilt_k": 1.0, "drift_k": 0.0, "jump_k": 0.0},
    ],
)
def test_drift_jumps_and_falloff_vanish_and_hot_spots_stay(tmp_path, camera):
    field = WarmField.from_seed(1)
    errors, of_spots = field.compare(*field.map(tmp_path, **camera))
    assert np.quantile(np.abs(errors), 0.95) < 0.7
    assert np.abs(of_spots).max() < 0.7


@pytest.mark.costly
def test_a_photo_without_counts_is_left_out(tmp_path, capsys):
    summary, errors, _ = write(
        tmp_path, lambda k, celsius: flir_jpeg(flir_counts(celsius)) if k else picture_of(celsius)
    )
    assert "of 5 photos" in summary
    assert re.search(r"by 0\.[01] K \(rms\), at most [-+]0\.[0-2] K", summary)
    assert np.nanquantile(np.abs(errors), 0.9) < 0.2
    said = capsys.readouterr().err
    assert "leaves out 1 photo without temperatures (0.jpg: only a picture)" in said


@pytest.mark.slow
def test_cold_corners_get_a_warning(tmp_path, capsys):
    rows, columns = np.indices(photo().shape[:2])
    corners = -2.0 * (((rows - 139.5) / 112) ** 2 + ((columns - 159.5) / 128) ** 2)
    summary, *_ = write(tmp_path, lambda _, celsius: flir_jpeg(flir_counts(0.01 * celsius + corners)))
    assert re.search(r"-4\.[0-2] K in their corners", summary)
    assert re.search(r"up to 4\.[0-2] K", capsys.readouterr().err)


@pytest.mark.slow
def test_a_picture_of_another_view_gives_no_map(tmp_path):
    other = picture_of(np.random.default_rng(0).random((28, 32)), 10)
    with pytest.raises(InputError, match="E-THERMAL-07"):
        write(tmp_path, lambda _, celsius: flir_jpeg(flir_counts(celsius), other))


@pytest.mark.slow
def test_a_thermal_lens_is_placed_by_the_photos_of_the_colour_lens(tmp_path):
    def noise(seed):
        return cv2.GaussianBlur(np.random.default_rng(seed).normal(size=(1200, 1200)).astype("f4"), (0, 0), 5.0) * 30

    def look(ground, camera, rotation, centre):
        """Of level ground with 0.1 m per value, whose first one lies 40 m before the town."""
        rays = camera.rays(np.mgrid[: camera.width, : camera.height].T.astype(float)) @ rotation.T
        xy = centre[:2] + rays[..., :2] * centre[2] / -rays[..., 2:]
        return cv2.remap(ground, (10.0 * (xy + 40.0)).astype("f4"), None, cv2.INTER_LINEAR)

    def write_rig(ground):
        images = {}
        for name, pose in town.flight.refined_poses.items():
            counts = flir_counts(20.0 + look(ground, lens, pose.rotation @ turn, pose.centre))
            thermal = store(tmp_path / f"{name}_T.jpg", flir_jpeg(counts, picture_of(counts, exif=tags)))
            grey = picture_of(look(-noise(0), CAMERA, pose.rotation, pose.centre))
            images[name] = replace(store(tmp_path / f"{name}_V.jpg", grey), other_lenses=(thermal,))
        return map_town(replace(town, flight=replace(town.flight, images=images)))

    # Warm ground is dark. No tag gives the turn of 2 degrees, and that of the focal length is 1.6 % off.
    lens, turn = Camera("pinhole", 200, 160, 198.0, 198.0, 99.5, 79.5), cv2.Rodrigues(np.array([0.02, -0.03, 0.01]))[0]
    town, tags = build_town(tmp_path, LOCAL, lambda _: None, tower_m=0.0), exif_block(model="T", xA405=34)
    assert "_T.jpg" in write_rig(noise(0))
    xy, found = read(tmp_path / "map.tif")
    truth = 20.0 + map_coordinates(noise(0), 10.0 * (xy.T[::-1] + 40.0), order=1)
    # A shift of one pixel would give 0.45 K.
    assert np.sqrt(np.mean((found[:, 0] - truth) ** 2)) < 0.15
    with pytest.raises(MissingInformationError, match="E-THERMAL-06"):
        write_rig(noise(1))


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


@pytest.mark.slow
@pytest.mark.parametrize(
    ("flight", "is_open"),
    [
        # The time shows that the camera drifts, and so that the gradient of the ground is real.
        ({"turns": False, "drift_k": -6.0}, False),
        # Chained offsets would add the side of the sun up to a ramp of 5 K.
        ({"turns": True, "drift_k": 0.0, "sun_k": (0.7, 0.7)}, False),
        ({"turns": False, "drift_k": 0.0, "sun_k": (0.7, 0.0), "strips": 1}, True),
    ],
)
def test_a_gradient_of_the_ground_stays_and_what_is_open_gets_a_sigma(tmp_path, capsys, flight, is_open):
    field = WarmField.from_seed(3, (0.05, 0.1))
    errors, _ = field.compare(*field.map(tmp_path, jump_k=0.0, **flight))
    assert np.quantile(np.abs(errors), 0.9) < 0.7
    with rasterio.open(tmp_path / "map.sigma.tif") as file:
        assert (np.nanmax(file.read(1)) > 1.0) == is_open
    assert ("the gradient across the map is uncertain" in capsys.readouterr().err) == is_open
