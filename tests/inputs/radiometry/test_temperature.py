"""Temperatures of single photos, against radiation that is computed forwards from a known ground."""

from __future__ import annotations

import hashlib
import re
from pathlib import Path

import numpy as np
import pytest
import rasterio

from epitransfer.pipeline.core.errors import InputError, MissingInformationError
from epitransfer.pipeline.core.export_settings import TemperatureConfig
from epitransfer.pipeline.core.flight import ImageFile
from epitransfer.pipeline.inputs.radiometry.temperature import doubt_unit, read_celsius
from tests.support.files import tiff_stacks as tiff
from tests.support.files.photo_files import exif_block, vendor_packet
from tests.support.files.thermal_files import dji_jpeg, flir_counts, flir_jpeg, picture_of
from tests.support.fuzzing import mutations_wanted, survives

GROUND = np.add.outer(np.linspace(-10.0, 20.0, 32), np.linspace(0.0, 30.0, 40))
KELVIN = GROUND + 273.15


def celsius(path, data=None, **settings):
    if data is not None:
        Path(path).write_bytes(data)
    image = ImageFile(str(path), hashlib.sha256(Path(path).read_bytes()).hexdigest())
    return read_celsius(TemperatureConfig(**settings), image)[..., 0]


@pytest.fixture
def file(tmp_path):
    return tmp_path / "photo"


@pytest.mark.parametrize("order", "<>")
@pytest.mark.parametrize("packing", ["raw", "png", "swapped png"])
def test_flir_counts_in_every_packing(file, order, packing):
    found = celsius(file, flir_jpeg(flir_counts(GROUND), order=order, packing=packing))
    np.testing.assert_allclose(found, GROUND, atol=0.03)


# A photo has no place on a map.
@pytest.mark.filterwarnings("ignore::rasterio.errors.NotGeoreferencedWarning")
def test_gdal_reads_the_test_files_alike(file):
    file.write_bytes(flir_jpeg(flir_counts(GROUND), order=">", conditions=(0.9, 7.0, 250.0, 280.0, 290.0, 1.0, 0.5)))
    with rasterio.open(file) as opened:
        tags = opened.tags(ns="FLIR")
    found = [float(tags[name].split()[0]) for name in ("Emissivity", "ObjectDistance", "PlanckB", "PlanckO")]
    assert found == pytest.approx([0.9, 7.0, 1428.0, -267.0])


@pytest.mark.parametrize("humidity", [0.5, 50.0])
def test_flir_takes_out_sky_air_and_window(file, humidity):
    # Saturated air holds 17.3 g of water in a cubic metre at 20 °C.
    water = np.sqrt(0.5 * 17.3)
    air = 1.9 * np.exp(-10 * (0.006569 - 0.002276 * water)) - 0.9 * np.exp(-10 * (0.01262 - 0.00667 * water))
    ground = 0.9 * flir_counts(GROUND) + 0.1 * flir_counts(-30.0)
    counts = 0.8 * (air * ground + (1.0 - air) * flir_counts(20.0)) + 0.2 * flir_counts(35.0)
    stated = flir_jpeg(counts, conditions=(0.9, 100.0, 243.15, 293.15, 308.15, 0.8, humidity))
    np.testing.assert_allclose(celsius(file, stated), GROUND, atol=0.06)
    wrong = flir_jpeg(counts, conditions=(1.0, 0.0, 293.15, 273.15, 308.15, 0.8, 0.1))
    assert np.abs(celsius(file, wrong) - GROUND).max() > 3.0
    settings = {"emissivity": 0.9, "reflected_c": -30, "air_c": 20, "distance_m": 100, "humidity_percent": 50}
    np.testing.assert_allclose(celsius(file, **settings), GROUND, atol=0.06)


@pytest.mark.parametrize(
    ("layout", "air"),
    [
        ({}, 0.75),
        ({"head": (1, 281, 0xFFFF, 0xFFFF), "word": 343}, 0.75),
        ({"name": b"", "head": (16384, 16277, 16178, 16087), "word": 167}, 0.75),
        ({"name": b"", "head": (0xFFFF,) * 4, "word": 999}, 0.82),
        ({"picture": picture_of(GROUND, 2)}, 0.75),
    ],
)
def test_dji_takes_out_sky_and_air(file, layout, air):
    seen = (air * (0.9 * KELVIN**4 + 0.1 * 253.15**4) + (1.0 - air) * 288.15**4) ** 0.25
    found = celsius(file, dji_jpeg(seen, conditions=(15.0, 5.0, 0.9, 0.5, -20.0), **layout))
    np.testing.assert_allclose(found, GROUND, atol=0.02)


def test_a_digital_zoom_shows_the_middle_of_the_counts(file):
    picture = picture_of(GROUND, exif=exif_block(xA404=2.0))
    found = celsius(file, flir_jpeg(flir_counts(GROUND), picture))
    np.testing.assert_allclose(found, GROUND[8:24, 10:30], atol=0.03)


def packet(**tags):
    return {tiff.XMP: vendor_packet({f"c:{name}": text for name, text in tags.items()})}


@pytest.mark.parametrize(
    ("values", "tags", "settings"),
    [
        (GROUND.astype("f4"), {}, {}),
        (KELVIN.astype("f4"), {}, {}),
        ((KELVIN / 0.04).round().astype("u2"), packet(TlinearGain="0.04"), {}),
        ((KELVIN * 100).round().astype("u2"), {tiff.MAKE: "MicaSense"} | packet(BandName="LWIR"), {}),
        ((GROUND * 10).round().astype("i2"), {}, {"tiff_scale": 0.1}),
        ((KELVIN * 100).round().astype("u2"), {}, {"tiff_scale": 0.01, "tiff_offset_c": -273.15}),
        (np.dstack([GROUND * 0, GROUND]).astype("f4"), packet(BandName="Red,LWIR"), {}),
        (((0.9 * KELVIN**4 + 0.1 * 250.0**4) ** 0.25).astype("f4"), {}, {"emissivity": 0.9, "reflected_c": -23.15}),
    ],
)
def test_tiffs_in_every_unit(file, values, tags, settings):
    tiff.write_stack(file, np.atleast_3d(values), tags)
    np.testing.assert_allclose(celsius(file, **settings), GROUND, atol=0.051)


def test_no_data_is_no_temperature(file):
    values = np.where(GROUND > 40.0, -99.0, GROUND).astype("f4")
    tiff.write_stack(file, values[..., None], {tiff.NODATA: "-99"})
    np.testing.assert_array_equal(np.isnan(celsius(file)), GROUND > 40.0)


@pytest.mark.parametrize(
    ("values", "tags", "code"),
    [
        (flir_counts(GROUND).astype("u2"), packet(TlinearGain="0", BandName="LWIR"), "03"),
        (flir_counts(GROUND).astype("f4"), {}, "03"),
        ((GROUND / 100).astype("f4"), {}, "03"),
        (GROUND.astype("f4"), packet(BandName="NIR"), "01"),
        ((GROUND + 10).astype("u1"), {}, "01"),
    ],
)
def test_counts_and_reflectances_are_not_taken_for_temperatures(file, values, tags, code):
    tiff.write_stack(file, values[..., None], tags)
    with pytest.raises(MissingInformationError, match=f"E-THERMAL-{code}"):
        celsius(file)


@pytest.mark.parametrize(
    ("data", "error", "text"),
    [
        (picture_of(GROUND), MissingInformationError, "only a picture"),
        (dji_jpeg(KELVIN, name=b"hirp"), MissingInformationError, "format hirp(.|\n)*dji_irp"),
        (dji_jpeg(KELVIN, name=b"\0\1\2\3"), MissingInformationError, "older format(.|\n)*dji_irp"),
        (dji_jpeg(KELVIN[1:], picture_of(GROUND)), InputError, "damaged"),
        (flir_jpeg(KELVIN, records=1001), InputError, "more than 1,000 records"),
        (flir_jpeg(KELVIN).replace(b"\2\0\x28\0\x20\0", b"\2\0\xff\xff\xff\xff"), InputError, "16,000,000 pixels"),
    ],
    ids=["plain", "hirp", "h20t", "short", "records", "pixels"],
)
def test_other_jpegs_say_what_is_wrong(file, data, error, text):
    with pytest.raises(error, match=text):
        celsius(file, data)


def small_tiff(path):
    return tiff.write_stack(path, (KELVIN[:8, :8, None] / 0.04).astype("u2"), packet(TlinearGain="0.04")).read_bytes()


@pytest.mark.fuzz
@pytest.mark.filterwarnings("ignore::UserWarning:PIL")  # it notices the damage too
@pytest.mark.parametrize(
    "write",
    [
        lambda _: flir_jpeg(flir_counts(GROUND[:8, :8])),
        lambda _: flir_jpeg(flir_counts(GROUND[:8, :8]), order=">", packing="png"),
        lambda _: dji_jpeg(KELVIN[:8, :8], picture_of(GROUND[:8, :8], exif=exif_block(xA404=1.5))),
        pytest.param(small_tiff, marks=pytest.mark.slow),
    ],
    ids=["flir", "flir png", "dji", "tiff"],
)
def test_damaged_thermal_photos(file, write):
    def verify(found):
        assert found.size
        assert not np.isinf(found).any()

    outcomes = survives(celsius, write(file), file, mutations_wanted(), verify=verify)
    assert outcomes["whole"]
    assert outcomes["refused"]


def test_fahrenheit_gets_a_warning_whose_remedy_works(file):
    def warnings(**settings):
        image = ImageFile(str(file), hashlib.sha256(file.read_bytes()).hexdigest())
        return doubt_unit(TemperatureConfig(**settings), image, celsius(file, **settings).ravel())

    tiff.write_stack(file, np.full((8, 8, 1), 77.0, "f4"))
    (text,) = warnings()
    remedy = {key: float(value) for key, value in re.findall(r"temperature\.(\w+)=(\S+)", text)}
    assert celsius(file, **remedy) == pytest.approx(25.0, abs=0.01)
    assert not warnings(**remedy)
    assert "Check temperature.tiff_scale" in warnings(tiff_scale=10.0)[0]
    # Hot ground in the counts of a camera is no wrong unit.
    file.write_bytes(flir_jpeg(flir_counts(GROUND + 60.0)))
    assert not warnings()
