"""Orthophotos of measured values: stacked bands, and exposures that tags state."""

from __future__ import annotations

import hashlib
from collections.abc import Callable
from functools import partial
from pathlib import Path
from typing import Any

import numpy as np
import pytest
import rasterio
from PIL import Image

from epitransfer.pipeline.core.flight import ImageFile
from epitransfer.pipeline.core.geometry.arrays import AnyArray, Floats
from epitransfer.pipeline.inputs.readers.photos.image_decoding import decode_bands, decode_image
from epitransfer.pipeline.inputs.readers.photos.photo_records import read_photo
from tests.support.files import tiff_stacks as tiff
from tests.support.files.photo_files import exif_block, xmp_packet
from tests.support.scenes.town_photos import LOCAL, build_town, colours_from_above, photo, read, tower_distance

Capture = pytest.CaptureFixture[str]
slow = partial(pytest.param, marks=pytest.mark.slow)
# Of the six photos; the median is 1.
EXPOSURES = (0.5, 1.0, 2.0, 1.0, 0.25, 3.0)
RGB, ALPHA = {tiff.PHOTOMETRIC: 2}, {tiff.PHOTOMETRIC: 2, tiff.EXTRA_SAMPLES: 2}


def write(folder: Path, store: Callable[[Path, int], object], suffix: str = ".tif") -> Path:
    def image(number: int) -> ImageFile:
        store(path := folder / f"{number}{suffix}", number)
        return ImageFile(str(path), hashlib.sha256(path.read_bytes()).hexdigest())

    return build_town(folder, LOCAL, image).write()


def stack(colours: Floats, count: int) -> Floats:
    """Bands that all differ, below 256."""
    return np.stack([0.5 * colours[..., (k + 1) % 3] + k for k in range(count)], axis=-1)


def errors(path: Path, scale: float) -> Floats:
    """(cells, bands) on open ground, in the unit of `stack`."""
    xy, found = read(path)
    return np.abs(found / scale - stack(colours_from_above(xy), found.shape[1]))[tower_distance(xy) > 1.5]


def described(path: Path) -> tuple[tuple[str, ...], str, str]:
    with rasterio.open(path) as file:
        assert "alpha" not in [band.name for band in file.colorinterp]
        return file.descriptions, file.dtypes[0], file.tags()["VALUES"]


@pytest.mark.slow
@pytest.mark.parametrize("planar", [False, True])
@pytest.mark.parametrize("dtype", ["uint8", "uint16", "int16", "float32"])
def test_stacks_are_decoded_exactly_and_can_be_matched(tmp_path: Path, dtype: str, *, planar: bool) -> None:
    for count, tags in ((2, {}), (3, {}), (3, RGB), (4, {}), (4, RGB), (4, ALPHA), (5, {}), (6, RGB)):
        values = np.random.default_rng(count).integers(0, 250, (30, 40, count)).astype(dtype)
        data = tiff.write_stack(tmp_path / "a.tif", values, tags, planar=planar).read_bytes()
        found = decode_bands(data)
        assert (found.values.dtype, found.is_rgb) == (dtype, bool(tags))
        np.testing.assert_array_equal(found.values, values)
        assert np.corrcoef(decode_image(data, colour=True)[..., 0].ravel(), values[..., 0].ravel())[0, 1] > 0.99
        assert read_photo(str(tmp_path / "a.tif")).width == 40


def test_pages_are_bands_but_a_preview_is_not(tmp_path: Path) -> None:
    values = np.random.default_rng(0).integers(0, 60_000, (3, 30, 40)).astype(np.uint16)
    first, *others = map(Image.fromarray, (*values, values[0, ::2, ::2]))
    first.save(tmp_path / "a.tif", save_all=True, append_images=others)
    np.testing.assert_array_equal(decode_bands((tmp_path / "a.tif").read_bytes()).values, np.moveaxis(values, 0, 2))


def test_a_mask_is_no_band_and_a_flat_band_is_not_matched(tmp_path: Path) -> None:
    values = np.random.default_rng(0).integers(1, 250, (30, 40, 4)).astype(np.uint8)
    values[..., 0], values[..., 3], values[:5, :, 3] = 7, 255, 0
    found = decode_bands(tiff.write_stack(tmp_path / "a.tif", values, ALPHA).read_bytes())
    assert found.names == ("red", "green", "blue")
    np.testing.assert_array_equal(found.missing, values[..., 3] == 0)
    grey = decode_image(tiff.write_stack(tmp_path / "a.tif", values).read_bytes(), colour=False)
    np.testing.assert_array_equal(grey, values[..., 1])


@pytest.mark.parametrize(("tags", "problem"), [({273: 60_000}, "cannot be decoded"), ({277: 2000}, "fewer bands")])
def test_a_damaged_stack_is_named(tmp_path: Path, tags: dict[int, int], problem: str) -> None:
    path = tiff.write_stack(tmp_path / "a.tif", np.ones((30, 40, 5), np.uint16), {258: 16, 339: 1, **tags})
    assert problem in read_photo(str(path)).image_problem


@pytest.mark.parametrize(
    ("dtype", "count", "tags"),
    [
        slow("uint16", 5, {}),
        slow("uint8", 2, {}),
        slow("uint8", 3, {}),
        slow("uint8", 4, ALPHA),
        slow("float32", 4, RGB),
        slow("uint8", 130, {}),
    ],
)
def test_all_bands_keep_their_values(tmp_path: Path, dtype: str, count: int, tags: dict[int, int]) -> None:
    scale = 1.0 if dtype == "uint8" else 200.0
    values = (stack(photo(), count) * scale).round().astype(dtype)
    path = write(tmp_path, lambda file, _: tiff.write_stack(file, values, tags))
    names, stored, meaning = described(path)
    assert (len(names), names[-1], stored, meaning) == (count, f"band_{count}", dtype, "as stored in the photos")
    assert errors(path, scale).mean(axis=0).max() < 0.5


def exposed(number: int, black: float = 0.0, count: int = 2) -> AnyArray:
    return (stack(photo(), count) * 100.0 * EXPOSURES[number] + black).round().astype(np.uint16)


def dji(factor: float) -> dict[int, Any]:
    tags = {"ExposureTime": "1000", "SensorGain": str(factor), "BlackLevel": "3200", "BandName": "Red, NIR"}
    return {tiff.XMP: xmp_packet(tags), tiff.ISO: 100}


@pytest.mark.costly
@pytest.mark.parametrize(
    ("tags", "black"),
    [
        (dji, 3200),
        slow(lambda k: {tiff.EXPOSURE_TIME: 0.001, tiff.ISO_SPEED: int(400 * k), tiff.BLACK_LEVEL: [4800] * 4}, 4800),
        slow(lambda k: {tiff.EXPOSURE_TIME: 0.001 * k, tiff.ISO: 100}, 0),
        slow(lambda k: {tiff.EXPOSURE_TIME: 0.001, tiff.ISO: 100, tiff.F_NUMBER: 4.0 / k**0.5}, 0),
    ],
)
def test_tags_bring_values_to_one_exposure(
    tmp_path: Path, capsys: Capture, tags: Callable[[float], dict[int, Any]], black: int
) -> None:
    path = write(tmp_path, lambda file, k: tiff.write_stack(file, exposed(k, black), tags(EXPOSURES[k])))
    assert errors(path, 100.0).mean() < 0.2
    names, dtype, meaning = described(path)
    assert (names, dtype) == (("Red", "NIR") if tags is dji else ("band_1", "band_2"), "float32")
    assert "0.001 s" in meaning
    assert (f"black level of {black}" if black else "black level, which no tag gives") in meaning
    assert "warning" not in capsys.readouterr().err


@pytest.mark.slow
def test_exposures_without_tags_are_reported(tmp_path: Path, capsys: Capture) -> None:
    assert described(write(tmp_path, lambda file, k: tiff.write_stack(file, exposed(k))))[1] == "uint16"
    said = capsys.readouterr().err
    assert "no tag gives the exposure time of 6 or the gain of 6 of the 6 photos" in said
    assert "photos differ from their neighbours" in said


@pytest.mark.slow
def test_a_photo_without_tags_gets_the_usual_ones(tmp_path: Path, capsys: Capture) -> None:
    path = write(
        tmp_path, lambda file, k: tiff.write_stack(file, exposed(k, 3200), {} if k == 1 else dji(EXPOSURES[k]))
    )
    assert errors(path, 100.0).mean() < 0.2
    assert "the exposure time of 1 or the gain of 1 of the 6 photos" in capsys.readouterr().err


@pytest.mark.slow
@pytest.mark.parametrize("gains", [EXPOSURES, (1.0,) * 6])
def test_calibrated_values_are_not_corrected_again(tmp_path: Path, capsys: Capture, gains: tuple[float, ...]) -> None:
    reflectance = (stack(photo(), 2) / 256.0).astype(np.float32)
    path = write(tmp_path, lambda file, k: tiff.write_stack(file, reflectance, dji(gains[k])))
    assert errors(path, 1.0 / 256.0).mean() < 0.2
    assert "do not fit the values in all bands" in capsys.readouterr().err


@pytest.mark.slow
def test_tags_of_one_band_are_not_applied_to_another(tmp_path: Path, capsys: Capture) -> None:
    def store(file: Path, k: int) -> None:
        tiff.write_stack(file, np.dstack([exposed(k, 3200)[..., 0], exposed(1)[..., 1]]), dji(EXPOSURES[k]))

    assert errors(write(tmp_path, store), 100.0).mean() < 0.2
    assert "do not fit the values in NIR" in capsys.readouterr().err


@pytest.mark.slow
def test_no_data_is_not_blended_in(tmp_path: Path) -> None:
    values = exposed(1)
    values[130:145, 100:220] = 65535
    path = write(tmp_path, lambda file, _: tiff.write_stack(file, values, {tiff.NODATA: "65535"}))
    assert read(path)[1][np.isfinite(read(path)[1])].max() <= exposed(1).max()


@pytest.mark.slow
def test_temperatures_are_never_scaled(tmp_path: Path) -> None:
    def store(file: Path, k: int) -> None:
        tiff.write_stack(file, exposed(1, count=1), {tiff.MAKE: "FLIR", tiff.EXPOSURE_TIME: 0.01 + k * 1e-4})

    assert described(write(tmp_path, store)) == (("value",), "uint16", "as stored in the photos")


@pytest.mark.slow
@pytest.mark.parametrize("model", ["XT2", "FC6310"])
def test_the_colours_of_thermal_jpegs_are_called_colours(tmp_path: Path, capsys: Capture, model: str) -> None:
    picture = Image.fromarray(photo().astype(np.uint8))
    path = write(tmp_path, lambda file, _: picture.save(file, exif=exif_block(model=model)), ".jpg")
    for text in (capsys.readouterr().err, described(path)[2]):
        assert ("colours of thermal photos, not temperatures" in text) == (model == "XT2")
