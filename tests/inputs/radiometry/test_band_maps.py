"""Maps of a rendered rig with changing exposure and light, against the reflectance of its field."""

from __future__ import annotations

import json
from dataclasses import replace

import cv2
import numpy as np
import pytest
import rasterio

from epitransfer.pipeline.core.errors import EpiTransferError
from epitransfer.pipeline.core.export_settings import Index
from epitransfer.pipeline.core.flight import Flight
from epitransfer.pipeline.core.geodesy.enu import IdentityTransform
from epitransfer.pipeline.core.points.geoparquet import PointDataset
from epitransfer.pipeline.core.workers.work import Work
from epitransfer.pipeline.inputs.radiometry.bands import open_band
from epitransfer.pipeline.inputs.radiometry.panels import measure_panel
from epitransfer.pipeline.products.exports.band_maps import write_bands
from epitransfer.pipeline.products.rasters.surface import Surface
from tests.support.files.point_files import synthetic_columns, write_points
from tests.support.flights import epitransfer
from tests.support.scenes import rig_photos as rig
from tests.support.scenes.town_photos import store_photo
from tests.support.web_page import layer_values

BY_WAVELENGTH = ("Blue", "Green", "Red", "Red edge", "NIR")
PANEL = {band: row[4] for band, row in rig.BANDS.items()}
NO_SUN = {"HorizontalIrradiance": None}


def export(folder, images, camera=rig.CAMERA, **options):
    xy = np.mgrid[-8.0:32.0:0.5, -6.0:20.0:0.5].reshape(2, -1).T
    columns = synthetic_columns(len(xy)) | {"x": xy[:, 0], "y": xy[:, 1], "z": np.zeros(len(xy))}
    for name, value in {"depth_m": rig.HEIGHT_M, "quality": 1}.items():
        columns[name] = np.full_like(columns[name], value)
    local, names = IdentityTransform(), [str(k) for k in range(len(images))]
    write_points(folder / "points", columns, local.crs)
    poses, points = dict(zip(names, rig.POSES, strict=True)), PointDataset(folder / "points")
    flight = Flight({}, dict.fromkeys(names, camera), {}, poses, images=dict(zip(names, images, strict=True)))
    path, work = folder / "map.tif", Work()
    summary = write_bands(
        flight, points, local, path, None, None, work, folder, surface=Surface.build(points, work), **options
    )
    with rasterio.open(path) as file:
        xy = np.dstack(rasterio.transform.xy(file.transform, *np.indices(file.shape))).reshape(*file.shape, 2)
        return file.read(), {band: rig.reflectance(band, xy) for band in rig.BANDS}, summary


def succeed(*arguments):
    done = epitransfer(*arguments)
    assert done.returncode == 0, done.stderr


def blur(values):
    """Interpolation blurs the finest detail, which is no error of the calibration."""
    return cv2.GaussianBlur(values.astype(float), (0, 0), 2.0)


def worst_errors(values, truth):
    """By band, the relative error that 95 % of the cells keep."""
    ratios = [blur(found) / blur(truth[band]) for found, band in zip(values, BY_WAVELENGTH, strict=True)]
    return np.nanquantile(np.abs(np.subtract(ratios, 1.0)), 0.95, axis=(1, 2))


def index_error(found, nir, other):
    return np.nanquantile(np.abs(blur(found - (nir - other) / (nir + other))), 0.95)


def shift_px(found, truth):
    """The median shift of a band, from the slopes of the truth in blocks."""
    terms, shifts = np.dstack([*np.gradient(truth), truth, cv2.Laplacian(truth, -1), found]), []
    for top, left in np.mgrid[: found.shape[0] : 50, : found.shape[1] : 50].reshape(2, -1).T:
        if np.isfinite(block := terms[top : top + 50, left : left + 50].reshape(-1, 5)).all():
            shifts.append(np.hypot(*np.linalg.lstsq(block[:, :4], block[:, 4])[0][:2]))
    return np.median(shifts)


@pytest.mark.slow
def test_bands_are_reflectances_on_one_grid(tmp_path, capsys):
    values, truth, summary = export(tmp_path, rig.write_card(tmp_path))
    assert np.isfinite(values).mean() > 0.7
    assert worst_errors(values, truth).max() < 0.03
    assert max(map(shift_px, values, map(truth.get, BY_WAVELENGTH))) < 0.2
    assert summary.startswith("Blue, Green, Red, Red edge, NIR: reflectance;")
    assert "warning" not in capsys.readouterr().err
    with rasterio.open(tmp_path / "map.tif") as file:
        assert (file.descriptions, file.dtypes[0], file.tags()["VALUES"]) == (BY_WAVELENGTH, "float32", "reflectance")
        assert file.tags(5, ns="IMAGERY") == {"CENTRAL_WAVELENGTH_UM": "0.84", "FWHM_UM": "0.02"}


@pytest.mark.slow
@pytest.mark.parametrize(("index", "band"), [(Index.NDVI, "Red"), (Index.NDRE, "Red edge"), (Index.GNDVI, "Green")])
def test_indices(tmp_path, index, band):
    (found,), truth, _ = export(tmp_path, rig.write_card(tmp_path), index=index)
    assert index_error(found, truth["NIR"], truth[band]) < 0.02
    assert "singlebandpseudocolor" in (tmp_path / "map.qml").read_text()


@pytest.mark.slow
def test_a_panel_corrects_a_sun_sensor(tmp_path):
    """The camera's calibration is wrong by another factor in each band."""
    wrong = {"RadiometricCalibration": "0.001,1e-7,2e-5"}
    photos = (rig.write_band(tmp_path, band, 9, rig.panel_view(band), wrong) for band in rig.BANDS)
    panels = [measure_panel(open_band(image)) for image in photos]
    values, truth, _ = export(tmp_path, rig.write_card(tmp_path, wrong), panels=panels, reflectance=PANEL)
    assert worst_errors(values, truth).max() < 0.03


@pytest.mark.costly
def test_without_a_sun_sensor_photos_are_evened_out_and_the_index_is_doubted(tmp_path, capsys):
    (found,), truth, summary = export(tmp_path, rig.write_card(tmp_path, NO_SUN), index=Index.NDVI)
    assert "from radiance in W/m2/sr/nm; photos are evened out" in summary
    assert "the colour of the sunlight is unknown" in capsys.readouterr().err
    nir, red = (truth[band] * rig.BANDS[band][3] for band in ("NIR", "Red"))
    assert index_error(found, nir, red) < 0.02


@pytest.mark.slow
def test_evening_out_removes_the_changes_of_light(tmp_path):
    values, truth, _ = export(tmp_path, rig.write_card(tmp_path, NO_SUN))
    light = np.median(rig.LIGHTS) * np.array([rig.BANDS[band][3] for band in BY_WAVELENGTH]) / np.pi
    assert worst_errors(values / light[:, None, None], truth).max() < 0.03


@pytest.mark.slow
def test_a_larger_colour_photo_can_give_the_geometry(tmp_path):
    images = []
    for k, green in enumerate(rig.write_card(tmp_path)):
        grey = cv2.resize(255.0 * (5.0 * rig.field_view("Green", k)) ** 0.5, None, fx=2, fy=2)
        colour = store_photo(tmp_path / f"{k}.jpg", np.dstack([grey] * 3).astype(np.uint8))
        images.append(replace(colour, other_lenses=(green, *green.other_lenses)))
    values, truth, summary = export(tmp_path, images, rig.CAMERA.resize(800, 600))
    assert worst_errors(values, truth).max() < 0.03
    assert "cells of 0.13 m" in summary


@pytest.mark.slow
def test_soft_photos_are_aligned(tmp_path):
    images = []
    for k in range(len(rig.PLACES)):
        green, nir = (rig.write_band(tmp_path, band, k, blur(rig.field_view(band, k))) for band in ("Green", "NIR"))
        images.append(replace(green, other_lenses=(nir,)))
    values, truth, _ = export(tmp_path, images)
    assert shift_px(values[1], blur(truth["NIR"])) < 0.5


@pytest.mark.slow
def test_an_exposure_without_a_band_is_left_out(tmp_path, capsys):
    first, *others = rig.write_card(tmp_path)
    values, truth, _ = export(tmp_path, [replace(first, other_lenses=first.other_lenses[1:]), *others])
    assert worst_errors(values, truth).max() < 0.03
    assert "leaves out 1 exposure without all bands" in capsys.readouterr().err


@pytest.mark.costly
@pytest.mark.parametrize(
    ("tags", "lenses", "code"),
    [
        ({"RadiometricCalibration": None}, 4, "E-BANDS-02"),
        ({}, 2, "E-BANDS-01"),
        pytest.param({"BandName": None}, 4, "E-BANDS-01", marks=pytest.mark.slow),
        pytest.param({"VignettingCenter": "410,290"}, 4, "E-BANDS-05", marks=pytest.mark.slow),
    ],
)
def test_an_index_that_would_be_wrong_is_refused(tmp_path, tags, lenses, code):
    images = [replace(one, other_lenses=one.other_lenses[:lenses]) for one in rig.write_card(tmp_path, tags)]
    with pytest.raises(EpiTransferError) as caught:
        export(tmp_path, images, index=Index.NDVI)
    assert caught.value.code == code


@pytest.mark.slow
def test_photos_of_other_ground_are_refused(tmp_path):
    images = rig.write_card(tmp_path)
    mixed = [replace(one, other_lenses=images[5 - k].other_lenses) for k, one in enumerate(images)]
    with pytest.raises(EpiTransferError, match="do not match"):
        export(tmp_path, mixed)


@pytest.mark.slow
def test_from_a_card_with_a_panel_to_the_index(tmp_path):
    card, run = tmp_path / "card", tmp_path / "run"
    rig.write_card(card)
    for band in rig.BANDS:
        rig.write_band(card, band, 9, rig.panel_view(band))
    # Half of the true reflectance in near infrared, so that the index shows that the panel is used.
    panel = "ingest.panel_reflectance={blue=0.5, green=0.52, red=0.54, rededge=0.48, NIR=0.23}"
    succeed("run", "--photos", card, "--out", run, "--set", panel, "--jobs", "1")
    facts = json.loads((run / "manifest.json").read_text())["stages"]["ingest"]["facts"]
    assert (facts["files"], len(facts["panels"])) == (6, 5)
    succeed("export", run, "--product", "index", "--index", "NDVI", "--to", tmp_path / "ndvi.tif", "--jobs", "1")
    xy = np.mgrid[-10.0:34.0:0.2, -8.0:22.0:0.2].T
    nir, red = 0.5 * rig.reflectance("NIR", xy), rig.reflectance("Red", xy)
    with rasterio.open(tmp_path / "ndvi.tif") as file:
        found = np.nanquantile(file.read(), (0.05, 0.95))
    np.testing.assert_allclose(found, np.quantile((nir - red) / (nir + red), (0.05, 0.95)), atol=0.02)
    assert "NDVI" in (run / "report" / "index.html").read_text()
    succeed("export", run, "--product", "webmap", "--to", tmp_path / "site", "--jobs", "1")
    shown = layer_values(tmp_path / "site", "NDVI")
    np.testing.assert_allclose(np.quantile(shown, (0.05, 0.95)), found, atol=0.05)


@pytest.mark.slow
def test_a_web_map_does_without_the_index_of_a_bad_band(tmp_path):
    rig.write_card(tmp_path / "card")
    for number in range(len(rig.PLACES)):
        noise = cv2.GaussianBlur(np.random.default_rng(number).uniform(0.0, 0.3, rig.SIZE[::-1]), (0, 0), 1.5)
        rig.write_band(tmp_path / "card", "NIR", number, noise)
    succeed("run", "--photos", tmp_path / "card", "--out", tmp_path / "run", "--jobs", "1")
    export = ("export", tmp_path / "run", "--jobs", "1", "--product")
    assert "E-BANDS-03" in epitransfer(*export, "index", "--to", tmp_path / "a.tif").stderr
    done = epitransfer(*export, "webmap", "--to", tmp_path / "site")
    assert done.returncode == 0, done.stderr
    assert "the web map has no NDVI: the NIR photos do not match" in done.stderr
    assert "Orthophoto, Surface" in done.stdout


@pytest.mark.slow
def test_the_next_lens_is_taken_if_the_first_fails(tmp_path):
    rig.write_card(tmp_path / "card")
    for number in range(len(rig.PLACES)):
        noise = cv2.GaussianBlur(np.random.default_rng(number).uniform(0.0, 0.3, rig.SIZE[::-1]), (0, 0), 1.5)
        rig.write_band(tmp_path / "card", "Green", number, noise)
    succeed("run", "--photos", tmp_path / "card", "--out", tmp_path / "run", "--to", "ingest", "--jobs", "1")
    warnings = " ".join(json.loads((tmp_path / "run" / "manifest.json").read_text())["stages"]["ingest"]["warnings"])
    assert "the green photos do not fit together" in warnings
    assert "The geometry uses 6 Blue photos" in warnings
