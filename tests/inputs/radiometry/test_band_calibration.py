"""The makers' formulas against numbers worked by hand, the search for a panel, and the photos of one exposure."""

from __future__ import annotations

import base64
import hashlib
import json
import math
import struct
from dataclasses import replace
from datetime import UTC, datetime, timedelta

import numpy as np
import pytest
import tifffile
from hypothesis import given
from hypothesis import strategies as st
from PIL import Image

from epitransfer.pipeline.core.errors import InputError
from epitransfer.pipeline.core.facts import IngestFacts
from epitransfer.pipeline.core.flight import ImageFile
from epitransfer.pipeline.core.workers.work import Work
from epitransfer.pipeline.ingest.georeferencing.photo_sets import select_best_bands
from epitransfer.pipeline.ingest.settings import IngestConfig
from epitransfer.pipeline.inputs.radiometry.bands import calibrate, open_band, read_signal, scale_bands
from epitransfer.pipeline.inputs.radiometry.panels import find_panels, measure_panel
from epitransfer.pipeline.inputs.readers.photos.band_tags import Scale, read_band_tags
from epitransfer.pipeline.inputs.readers.photos.makers import find_band
from epitransfer.pipeline.inputs.readers.photos.photo_records import PhotoRecord, read_photo
from epitransfer.pipeline.inputs.readers.photos.photo_tags import Exif, Xmp
from epitransfer.pipeline.inputs.readers.photos.radiometry import interpret_radiometry
from tests.support.files.photo_files import exif_block, vendor_packet, write_photo
from tests.support.fuzzing import mutations, mutations_wanted
from tests.support.ingesting import Recorder
from tests.support.scenes import rig_photos as rig

EXIF = Exif(exposure_s=0.002, iso=200.0, f_number=2.0, black_levels=(5000.0,))
CORNERS = (5, 5, 15, 5, 15, 15, 5, 15)
RADIAL = {"Camera:VignettingPolynomial": "0.01,0,0,0,0,0", "Camera:VignettingCenter": "20,10"}
DJI = {"SensorGainAdjustment": "0.9", "SensorGain": "3", "ExposureTime": "1000", "Irradiance": "8000", **RADIAL}
MICASENSE = {"micasense:RadiometricCalibration": "0.0002,2e-5,0.005", "Camera:Irradiance": "1.1", **RADIAL}
LEVEL = {
    "micasense:HorizontalIrradiance": "90", "micasense:DirectIrradiance": "100", "micasense:ScatteredIrradiance": "20",
    "micasense:SolarElevation": str(math.pi / 6),
}  # fmt: skip
READINGS = struct.pack("<QHHHH3f", 1, 111, 9, 1, 100, 0, 0, 0) + struct.pack("<QHHHH3f", 2, 600, 9, 1, 100, 0, 0, 0)
SEQUOIA = {
    "Camera:BlackCurrent": "74", "Camera:CalibrationMeasurement": "1,0.004,500",
    "Camera:VignettingPolynomial2DName": "0,0,1,0,0,2", "Camera:VignettingPolynomial2D": "0.5,0.4,0.2",
    "Camera:IrradianceList": base64.b64encode(READINGS).decode(),
    "Camera:IrradianceCalibrationMeasurement": "0,600,30,16,1,600,720,376,2,600,12340,6222,3,600,65535,65535",
}  # fmt: skip
MODEL = {
    "Camera:SensorModel": "270000,4900,2000", "Camera:IrradianceSensitivitiesGolden": "640,320",
    "Camera:IrradianceCalibrationMeasurementGolden": "0,600,31,16,1,600,800,401",
}  # fmt: skip


@pytest.mark.parametrize(
    ("tags", "signal", "sun", "scales"),
    [
        (DJI, 20000 / 65536 * 1.1 * 0.9 / 0.003, 8000, "RELATIVE_RADIANCE RELATIVE_REFLECTANCE"),
        (MICASENSE, 20000 * 0.0002 / (1.1 * 1.05 * 0.004 * 65536), 1.1 / math.pi, "RADIANCE ROUGH_REFLECTANCE"),
        (MICASENSE | LEVEL, 20000 * 0.0002 / (1.1 * 1.05 * 0.004 * 65536), 0.9 / math.pi, "RADIANCE REFLECTANCE"),
        (SEQUOIA, 4 * 20000 / 0.4 / 0.85, 4 * 27000 / 0.4 * 5, "COUNTS ROUGH_RATIO"),
        (SEQUOIA | MODEL, 4 * 20100 / 110000 / 0.85, 800 / 640 * 5, "RELATIVE_RADIANCE ROUGH_RATIO"),
        ({}, 4 * 20000 / 0.004, math.nan, "COUNTS COUNTS"),
        (MICASENSE | {"Camera:IsNormalized": "True"}, 25000, math.nan, "AS_STORED COUNTS"),
    ],
)
def test_formulas_in_row_10_and_column_30(tags, signal, sun, scales):
    found = read_band_tags(EXIF, Xmp(tags), "NIR")
    assert calibrate(np.full((20, 40), 25000, np.uint16), found)[10, 30] == pytest.approx(signal, rel=1e-5)
    assert found.response.sun == pytest.approx(sun, nan_ok=True)
    assert [found.response.scale, found.response.sun_scale] == [Scale[name] for name in scales.split()]


@pytest.mark.parametrize(("firmware", "irradiance"), [("v5.1.6", 0.7), ("v5.1.7", 0.9)])
def test_early_firmware_states_a_wrong_level_irradiance(firmware, irradiance):
    found = read_band_tags(replace(EXIF, model="RedEdge-M", software=firmware), Xmp(MICASENSE | LEVEL), "NIR")
    assert found.response.sun * math.pi == pytest.approx(irradiance)


def test_the_black_level_of_the_tiff_goes_before_black_current():
    assert interpret_radiometry(EXIF, Xmp(SEQUOIA), (1, 1, 1), "").black_level == [5000]
    assert interpret_radiometry(Exif(), Xmp(SEQUOIA), (1, 1, 1), "").black_level == [74]


@pytest.mark.parametrize(("model", "time_s"), [("RedEdge", 0.000274), ("Altum", 1 / 6329)])
def test_the_shortest_exposure_of_a_rededge(model, time_s):
    assert interpret_radiometry(Exif(model=model, exposure_s=1 / 6329), Xmp(), (1, 1, 1), "").exposure_s == [time_s]


def test_a_fraction_of_a_second_keeps_its_sign(tmp_path):
    photo = read_photo(str(write_photo(tmp_path / "a.jpg", exif=exif_block(x9290="-133450"))))
    assert (photo.time.second, photo.time.microsecond) == (2, 866550)


def check_survives(tags):
    found = read_band_tags(EXIF, Xmp(tags), "NIR")
    try:
        values = calibrate(np.full((20, 40), 25000, np.uint16), found)
    except InputError:
        return
    assert np.isfinite(values).all()
    assert not found.response.sun <= 0.0


@pytest.mark.fuzz
@pytest.mark.parametrize("tags", [DJI, MICASENSE | LEVEL, SEQUOIA | MODEL])
def test_damaged_tags(tags):
    text = "\n".join(f"{key}={value}" for key, value in tags.items()).encode()
    for mutated in mutations(text, mutations_wanted()):
        check_survives(dict(line.partition("=")[::2] for line in mutated.decode("latin-1").split("\n")))


@pytest.mark.slow
@given(st.sampled_from([DJI, MICASENSE | LEVEL, SEQUOIA | MODEL]), st.data())
def test_any_numbers_in_tags(tags, data):
    numbers = data.draw(st.lists(st.floats(allow_nan=False, allow_infinity=False), max_size=7))
    check_survives(tags | {data.draw(st.sampled_from(sorted(tags))): ",".join(map(str, numbers))})


def exposure(folder, number, view=None, tags=None):
    images = (rig.write_band(folder, band, number, view and view(band), tags) for band in ("Green", "NIR"))
    return [read_photo(image.location) for image in images]


@pytest.mark.slow
@pytest.mark.parametrize("by", ["code", "name", "tags"])
def test_panels_are_found_and_measured(tmp_path, by):
    tags = {"CalibrationPicture": "2", "ReflectArea": "220,100,320,100,320,200,220,200", "Albedo": "0.5"}
    panel = exposure(tmp_path, 9, lambda band: rig.panel_view(band, code=by == "code"), tags if by == "tags" else None)
    named = [panel[0].location] if by == "name" else []
    locations, readings = find_panels(Work(), [exposure(tmp_path, 0), panel], named, None)
    assert locations == {one.location for one in panel}
    assert [one.signal / one.sun for one in readings] == pytest.approx([0.52, 0.46], rel=0.001)
    assert [one.reflectance for one in readings] == [0.5 if by == "tags" else None] * 2


def test_panels_that_would_mislead_are_not_used(tmp_path):
    two = rig.panel_view("NIR", code=False)
    two[100:200, 80:180] = 0.2
    for view, why in ((two, "exactly one even square"), (40.0 * rig.panel_view("NIR"), "overexposed")):
        assert why in measure_panel(open_band(rig.write_band(tmp_path, "NIR", 9, view)))


def test_reflectances_that_cannot_be_used_are_an_error(tmp_path):
    for photos, reflectance in ((exposure(tmp_path, 0), 0.5), (exposure(tmp_path, 9, rig.panel_view), {"Green": 0.5})):
        with pytest.raises(InputError, match="panel_reflectance cannot be used"):
            find_panels(Work(), [photos], [], reflectance)


@pytest.mark.parametrize(("model", "best"), [("Sequoia", "GRE"), ("FC6360", "RGB")])
def test_a_global_shutter_goes_first_and_each_exposure_keeps_its_own_bands(model, best):
    """Exposures are one second apart, and the time of near infrared is that of the next one."""
    start, records = datetime(2024, 6, 1, tzinfo=UTC), []
    for number, band in np.ndindex(3, 3):
        name = f"IMG_240601_000000_{number:04d}_{('RGB', 'GRE', 'NIR')[band]}"
        kind = find_band(Exif(model=model), Xmp(), 1280, 960, name)
        records.append(
            PhotoRecord(name, name, width=1280, time=start + timedelta(seconds=number + band // 2), band=kind)
        )
    kept, _ = select_best_bands(records)
    assert [one.frame_id[-8:] for one in kept] == [f"{number:04d}_{best}" for number in range(3)]
    assert all([other.frame_id[:-4] for other in one.other_lenses] == [one.frame_id[:-4]] * 2 for one in kept)


@pytest.mark.parametrize("black", [4800, 300])
def test_counts_of_12_bits_give_the_radiance_of_16(tmp_path, black):
    """MicaSense's library divides by 2**bits. A black level may be stated for either depth."""
    path = tmp_path / "IMG_0001_4.tif"
    # Two values of 1500 fill three bytes.
    packed = Image.frombytes("L", (60, 20), bytes.fromhex("5dc5dc") * 400)
    exif = exif_block(x829A=0.002, x8827=200)
    exif[0xC61A] = black
    exif[700] = vendor_packet({"c:BandName": "NIR", "c:RadiometricCalibration": "0.0002,0,0"})
    packed.save(path, exif=exif.tobytes())
    with tifffile.TiffFile(path, mode="r+b") as file:
        file.pages[0].tags["ImageWidth"].overwrite(40)
        file.pages[0].tags["BitsPerSample"].overwrite(12)
    photo = open_band(ImageFile(str(path), hashlib.sha256(path.read_bytes()).hexdigest()))
    found = read_signal({str(path): photo.tags}, photo.image)
    assert found == pytest.approx(np.full((20, 40), 1200 / 4096 * 0.0002 / 0.004), rel=1e-5)
    assert "overexposed" not in str(measure_panel(replace(photo, tags=replace(photo.tags, panel_corners=CORNERS))))
    brighter = replace(photo.tags, panel_corners=CORNERS, bits=10)
    assert "overexposed" in measure_panel(replace(photo, tags=brighter))


def test_counts_below_the_black_level_are_refused():
    with pytest.raises(InputError, match="black level of 5000"):
        calibrate(np.full((20, 40), 1500, np.uint16), read_band_tags(EXIF, Xmp(MICASENSE), "NIR"))


def test_early_firmware_also_states_a_wrong_elevation_of_the_sun():
    """The example of NREL's solar position algorithm (Reda and Andreas, 2004): a zenith angle of 50.11 deg."""
    place = {
        "latitude_deg": 39.742476,
        "longitude_deg": -105.1786,
        "capture_time": datetime(2003, 10, 17, 19, 30, 30, tzinfo=UTC),
    }
    exif = replace(EXIF, model="RedEdge-M", software="v5.1.6", **place)
    found = read_band_tags(exif, Xmp(MICASENSE | LEVEL), "NIR").response
    assert found.sun * math.pi == pytest.approx(math.cos(math.radians(50.11162)) + 0.2, abs=5e-4)
    assert found.sun_scale is Scale.REFLECTANCE


def write_flights(folder, flights):
    """For each flight its folder, its light, the minutes and lights of its panels, and its first minute."""
    exposures = []
    for name, light, panels, start in flights:
        (folder / name).mkdir(exist_ok=True)
        shots = [(minute, rig.panel_view("NIR") * own) for minute, own in panels]
        shots += [(start + k, np.full(rig.SIZE[::-1], 0.4 * light)) for k in range(2)]
        for minute, view in shots:
            taken = f"2024:06:01 08:{minute:02d}:00"
            exposures.append(
                [rig.write_band(folder / name, "NIR", minute, view, {"HorizontalIrradiance": None}, taken)]
            )
    work = Recorder()
    records = [[read_photo(image.location) for image in images] for images in exposures]
    left_out, readings = find_panels(work, records, [], 0.46)
    photos = [[open_band(images[0])] for images in exposures if images[0].location not in left_out]
    # As the manifest stores them.
    readings = IngestFacts.of(json.loads(json.dumps(IngestFacts(panels=readings).to_json()))).panels
    tags, _, _, warnings = scale_bands(photos, readings, 0.46)
    return [float(read_signal(tags, one.image).mean()) for (one,) in photos], " ".join([*work.warnings, *warnings])


@pytest.mark.slow
@pytest.mark.parametrize(("folders", "second_panel"), [("aa", 19), ("ab", 4)], ids=["by time", "by folder"])
def test_each_flight_takes_its_own_panel(tmp_path, folders, second_panel):
    flights = [(folders[0], 1.0, [(0, 1.0), (3, 1.0)], 1), (folders[1], 0.6, [(second_panel, 0.6)], 20)]
    found, warnings = write_flights(tmp_path, flights)
    assert found == pytest.approx([0.4] * 4, rel=0.01)
    assert "disagree" not in warnings


@pytest.mark.slow
def test_panels_that_disagree_and_flights_without_one_get_a_warning(tmp_path):
    _, warnings = write_flights(tmp_path, [("a", 1.0, [(0, 1.0), (3, 0.8)], 1), ("b", 1.0, [], 20)])
    assert "disagree by 25% in the nir band" in warnings
    assert "the flight of 2 exposures has no photo of the panel" in warnings


@pytest.mark.parametrize("given", [49, "49%", {"nir": 49}, {"red": 0.5, "nir": 0}])
def test_a_reflectance_in_per_cent_is_refused_with_its_range(given):
    with pytest.raises(ValueError, match="from 0 to 1"):
        IngestConfig(photos="a", panel_reflectance=given)
