"""Decodes JPEG, PNG and TIFF files, and encodes PNG.

A JPEG with the samples of a gyroscope is decoded as a steady camera would have seen it; see `gyro_correction`.
"""

from __future__ import annotations

import io
import math
import warnings
from collections.abc import Iterator
from contextlib import contextmanager
from dataclasses import dataclass
from typing import Any

import cv2
import numpy as np
from PIL import Image, TiffImagePlugin, UnidentifiedImageError

from epitransfer.pipeline.core.geometry.arrays import AnyArray, Bools, Bytes
from epitransfer.pipeline.core.library_warnings import ignore_warnings
from epitransfer.pipeline.inputs.readers.photos.dji_tags import UnusablePhotoError
from epitransfer.pipeline.inputs.readers.photos.gyro_correction import correct_rows, read_gyro_track
from epitransfer.pipeline.inputs.readers.photos.jpeg_damage import decode_checked_jpeg

# Pillow warns of unusual tags and of large images. Real problems are exceptions.
warnings.filterwarnings("ignore", module=r"PIL\.")
# OpenCV prints warnings for each damaged file.
cv2.utils.logging.setLogLevel(cv2.utils.logging.LOG_LEVEL_SILENT)

# First bytes of the supported formats.
_MAGIC = {
    b"\xff\xd8\xff": "JPEG",
    b"\x89PNG\r\n\x1a\n": "PNG",
    b"II*\0": "TIFF",
    b"MM\0*": "TIFF",
    b"II+\0": "TIFF",
    b"MM\0+": "TIFF",
}
# Pillow refuses images above twice its own limit (179 megapixels). All aerial cameras have less.
_MAX_PIXELS = 2 * (Image.MAX_IMAGE_PIXELS or 89_478_485)
_TOO_LARGE = f"more than {_MAX_PIXELS // 1_000_000} megapixels: not an aerial photo"
_UNDECODED = "its pixels cannot be decoded: copy it again from the card, or export it as JPEG"
# OpenCV's flags by the factor; despite their names they say nothing about colour.
_REDUCTIONS = {
    1: 0,
    2: cv2.IMREAD_REDUCED_GRAYSCALE_2,
    4: cv2.IMREAD_REDUCED_GRAYSCALE_4,
    8: cv2.IMREAD_REDUCED_GRAYSCALE_8,
}
# Deflate, the strongest compression of the three formats, reaches at most a factor of 1032.
_MOST_PIXELS_PER_BYTE = 1032
# Of all bands of one photo. Hyperspectral cameras have some hundreds.
_MOST_BYTES, _MOST_BANDS = 2 << 30, 1000
_TOO_MANY_BANDS = f"more than {_MOST_BANDS} bands, or {_MOST_BYTES >> 30} GiB of values: stack fewer bands"
_RGB = ("red", "green", "blue")
# Quantiles of the values that become black and white when a file has more than 8 bits: ignores a few hot pixels.
_DARKEST, _BRIGHTEST = 0.001, 0.999
# The quantiles come from about this many values.
_SAMPLES = 1 << 20
# Fast rather than small: extracted images are read only once or twice.
_PNG_COMPRESSION_LEVEL = 1
_VIDEO_FRAME_QUALITY = 98
_PNG_DEPTH_AT = 24


@dataclass(frozen=True, slots=True)
class Bands:
    """The stored values of a photo."""

    values: AnyArray  # (height, width, bands)
    names: tuple[str, ...]  # Empty texts where the file gives none
    missing: Bools | None = None  # (height, width) transparent pixels, and those with the file's value for "no data"

    @property
    def is_rgb(self) -> bool:
        """Whether the first three bands are red, green and blue."""
        return self.names[:3] == _RGB


def image_format(data: bytes) -> str:
    """JPEG, PNG or TIFF by a file's first bytes; empty for anything else."""
    return next((name for magic, name in _MAGIC.items() if data.startswith(magic)), "")


@contextmanager
def convert_image_errors() -> Iterator[None]:
    """Converts the exceptions of Pillow and OpenCV, which do not document what they raise for damaged files."""
    try:
        yield
    except (UnusablePhotoError, MemoryError):
        raise
    except Exception as error:
        raise UnusablePhotoError(f"damaged or truncated ({error}): copy it again from the card") from error


def open_image(data: bytes) -> Image.Image:
    """Opens an image file without decoding its pixels. To use within `convert_image_errors`."""
    name = image_format(data)
    if not name:
        raise UnusablePhotoError("not an image (JPEG, TIFF or PNG), despite its name: remove it")
    try:
        image = Image.open(io.BytesIO(data), formats=(name,))
    except Image.DecompressionBombError as error:
        raise UnusablePhotoError(_TOO_LARGE) from error
    except UnidentifiedImageError as error:
        raise UnusablePhotoError(f"damaged or truncated (no {name} header): copy it again from the card") from error
    _check_size(data, *image.size)
    return image


def _check_size(data: bytes, width: int, height: int) -> None:
    if width * height > _MAX_PIXELS:
        raise UnusablePhotoError(_TOO_LARGE)
    if width * height > _MOST_PIXELS_PER_BYTE * len(data):
        raise UnusablePhotoError(
            f"damaged or truncated ({len(data)} bytes cannot hold {width} x {height} px): copy it again from the card"
        )


def _read_tiff_tags(data: bytes) -> TiffImagePlugin.ImageFileDirectory_v2:
    """The main directory of a TIFF file. Pillow can read it also for types of pixels that it cannot open."""
    tags = TiffImagePlugin.ImageFileDirectory_v2(data[: 16 if b"+" in data[:4] else 8])
    stream = io.BytesIO(data)
    stream.seek(tags.next)
    tags.load(stream)
    return tags


def describe_pixels(data: bytes) -> tuple[int, int, int, bool]:
    """Width, height and number of bands of an image, and whether its values are floats, without decoding them."""
    with convert_image_errors():
        if image_format(data) != "TIFF":
            with open_image(data) as image:
                return *image.size, len(image.getbands()), False
        tags = _read_tiff_tags(data)
        size = int(tags[TiffImagePlugin.IMAGEWIDTH]), int(tags[TiffImagePlugin.IMAGELENGTH])
        is_float = bool(np.max(tags.get(TiffImagePlugin.SAMPLEFORMAT, 1)) == 3)
        return *size, int(tags.get(TiffImagePlugin.SAMPLESPERPIXEL, 1)), is_float


def count_bits(data: bytes) -> int:
    """The bits of each value that `decode_bands` gives. Those of a TIFF need not fill its type, as 12 of 16."""
    if image_format(data) == "PNG":
        return 16 if data[_PNG_DEPTH_AT : _PNG_DEPTH_AT + 1] == b"\x10" else 8
    if image_format(data) != "TIFF":
        return 8
    with convert_image_errors():
        return max(int(np.max(_read_tiff_tags(data).get(TiffImagePlugin.BITSPERSAMPLE, 1))), 8)


def read_tiff_xmp(data: bytes) -> bytes:
    """The XMP tag of a TIFF file; empty without one."""
    with convert_image_errors():
        packet = _read_tiff_tags(data).get(TiffImagePlugin.XMP, b"")
    return packet if isinstance(packet, bytes) else b""


def _measuring_tiff_size(data: bytes) -> tuple[int, int] | None:
    """Width and height of a TIFF that is no plain picture of 8 bits, in grey or colour; None for other files."""
    if image_format(data) != "TIFF":
        return None
    with convert_image_errors():
        tags = _read_tiff_tags(data)
        kind, count = tags.get(TiffImagePlugin.PHOTOMETRIC_INTERPRETATION), tags.get(TiffImagePlugin.SAMPLESPERPIXEL, 1)
        # Grey with further bands or pages, or red, green and blue with further bands.
        may_be_stack = (kind in (0, 1) and (count > 1 or tags.next)) or (kind == 2 and count > 3)
        if np.max(tags.get(TiffImagePlugin.BITSPERSAMPLE, 1)) <= 8 and not may_be_stack:
            return None
        size = int(tags[TiffImagePlugin.IMAGEWIDTH]), int(tags[TiffImagePlugin.IMAGELENGTH])
    _check_size(data, *size)
    return size


def is_decoded_upright(data: bytes) -> bool:
    """Whether decoding applies the orientation tag. OpenCV does so for a plain TIFF, whatever its flags."""
    return image_format(data) == "TIFF" and _measuring_tiff_size(data) is None


def has_transparent_pixels(data: bytes) -> bool:
    """Whether a PNG file has any."""
    if image_format(data) != "PNG":
        return False
    with convert_image_errors(), open_image(data) as image:
        return image.mode in ("RGBA", "LA") and not np.asarray(image.getchannel("A")).all()


def decode_bands(data: bytes) -> Bands:
    """Decodes all bands of an image in their stored type and order. A mask of transparency is no band."""
    if not _measuring_tiff_size(data):
        values = np.atleast_3d(_decode_steadied(data, cv2.IMREAD_ANYDEPTH | cv2.IMREAD_ANYCOLOR))
        return Bands(values[..., ::-1], _RGB if values.shape[2] == 3 else ("",))
    bands, has_alpha = _decode_tiff(data)
    # Many programs call any fourth band alpha, also near infrared. A mask is mostly opaque.
    last, opaque = bands.values[..., -1], 1.0 if bands.values.dtype.kind == "f" else np.iinfo(bands.values.dtype).max
    if has_alpha and np.mean(last == opaque) > 0.5:
        return Bands(bands.values[..., :-1], bands.names[:-1], last == 0)
    return bands


def _decode_tiff(data: bytes) -> tuple[Bands, bool]:
    """The bands, and whether the file calls the last one alpha. OpenCV would drop or mix some without a word."""
    import rasterio  # noqa: PLC0415 - slow to import

    with convert_image_errors(), ignore_warnings(UserWarning), rasterio.MemoryFile(data) as memory:
        try:
            with memory.open(driver="GTiff") as file:
                size = file.count * file.width * file.height * np.dtype(file.dtypes[0]).itemsize
                # Pages like the first one are further bands; others are previews.
                pages = file.subdatasets if file.count == 1 else []
                if size * max(len(pages), 1) > _MOST_BYTES or max(file.count, len(pages)) > _MOST_BANDS:
                    raise UnusablePhotoError(_TOO_MANY_BANDS)
                layers, names = [file.read()], _band_names(file)
                for name in pages[1:]:
                    with rasterio.open(name, driver="GTiff") as page:
                        if (page.shape, page.dtypes) == (file.shape, file.dtypes):
                            layers.append(page.read())
                            names += _band_names(page)
                nodata, has_alpha = file.nodata, len(file.colorinterp) > 1 and file.colorinterp[-1].name == "alpha"
        except rasterio.errors.RasterioError as error:
            raise UnusablePhotoError(_UNDECODED) from error
    values = np.moveaxis(np.concatenate(layers), 0, 2)
    if values.dtype.kind == "c":
        raise UnusablePhotoError("its values are complex numbers: export their magnitudes")
    return Bands(values, names, None if nodata is None else (values == nodata).any(axis=2)), has_alpha


def _band_names(file: Any) -> tuple[str, ...]:
    colours = (one.name if one.name in _RGB else "" for one in file.colorinterp)
    named = zip((text or "" for text in file.descriptions), colours, strict=True)
    return tuple(text.lower() if text.lower() in _RGB else text or colour for text, colour in named)


def decode_image(data: bytes, *, colour: bool) -> Bytes:
    """Decodes the pixels as stored, to (height, width, 3) red, green, blue, or (height, width) luminance.

    Orientation tags are ignored, because the camera model describes the sensor. Values of more than 8 bits, such
    as temperatures, are scaled to 8 bits between the darkest and the brightest of the file. Of other bands than
    red, green and blue, one is shown in grey.
    """
    flags = cv2.IMREAD_ANYDEPTH | (cv2.IMREAD_COLOR if colour else cv2.IMREAD_GRAYSCALE)
    pixels = _shown_bands(decode_bands(data)) if _measuring_tiff_size(data) else _decode_steadied(data, flags)
    if pixels.dtype != np.uint8:
        if pixels.ndim == 3 and not colour:
            pixels = cv2.cvtColor(pixels.astype(np.float32), cv2.COLOR_BGR2GRAY)
        pixels = _scale_to_8_bits(pixels)
    if (pixels.ndim == 3) != colour:
        pixels = cv2.cvtColor(pixels, cv2.COLOR_GRAY2BGR if colour else cv2.COLOR_BGR2GRAY)
    return np.asarray(cv2.cvtColor(pixels, cv2.COLOR_BGR2RGB) if colour else pixels, np.uint8)


def _shown_bands(bands: Bands) -> AnyArray:
    """Blue, green and red, or the first band that is not flat: a mean could cancel, as red and infrared on plants."""
    if bands.is_rgb:
        return np.ascontiguousarray(bands.values[..., 2::-1])
    layers = np.moveaxis(bands.values, 2, 0)
    varied = (one for one in layers if np.fmin.reduce(one, axis=None) < np.fmax.reduce(one, axis=None))
    return np.ascontiguousarray(next(varied, layers[0]))


def decode_reduced(data: bytes, least_px: int) -> Bytes:
    """Red, green and blue (height, width, 3), halved as often as the longer side keeps `least_px`.

    JPEG files are reduced while they are decoded, which saves time and memory. A damaged file is an error.
    """
    if image_format(data) != "JPEG":
        return halve_to(decode_image(data, colour=True), least_px)
    with convert_image_errors(), open_image(data) as image:
        width, height = image.size
        # With a factor that does not divide both sides, the decoder would add part of a pixel.
        exact = [k for k in _REDUCTIONS if width % k == height % k == 0 and max(width, height) >= k * least_px]
        factor = max(exact, default=1)
        pixels: AnyArray | None = decode_checked_jpeg(data, width // factor, height // factor)
        if pixels is None:
            flags = _REDUCTIONS[factor] | cv2.IMREAD_COLOR_RGB | cv2.IMREAD_IGNORE_ORIENTATION
            pixels = cv2.imdecode(np.frombuffer(data, np.uint8), flags)
        if pixels is None:
            raise UnusablePhotoError(_UNDECODED)
    pixels = halve_to(np.asarray(pixels, np.uint8), least_px)
    track = read_gyro_track(data, width, height)
    return correct_rows(pixels, track) if track else pixels


def halve_to(image: Bytes, least_px: int) -> Bytes:
    """Halves an image (height, width[, 3]) as often as its longer side keeps `least_px`."""
    while max(image.shape[:2]) >= 2 * least_px and min(image.shape[:2]) > 1:
        # At half the size this is the mean of four pixels, and also quick for odd sizes.
        image = np.asarray(cv2.resize(image, (image.shape[1] // 2, image.shape[0] // 2)), np.uint8)
    return image


def decode_stored_values(data: bytes, flags: int) -> AnyArray:
    """Decodes an image file with the given flags of `cv2.imdecode`."""
    with convert_image_errors():
        if (size := _measuring_tiff_size(data)) is None:
            with open_image(data) as image:
                size = image.size
        values = cv2.imdecode(np.frombuffer(data, np.uint8), flags | cv2.IMREAD_IGNORE_ORIENTATION)
    if values is None or sorted(values.shape[:2]) != sorted(size):
        raise UnusablePhotoError(_UNDECODED)
    return values


def _decode_steadied(data: bytes, flags: int) -> AnyArray:
    values = decode_stored_values(data, flags)
    track = read_gyro_track(data, values.shape[1], values.shape[0])
    return correct_rows(values, track) if track else values


def _scale_to_8_bits(values: AnyArray) -> Bytes:
    """Stretches the usual range of the values; NaN becomes their median."""
    step = max(1, math.isqrt(values.size // _SAMPLES))
    sample = values[::step, ::step]
    sample = sample[np.isfinite(sample)].astype(np.float64)
    if not sample.size:
        raise UnusablePhotoError("no pixel has a value (all are NaN or infinite): remove it")
    # The lowest or the highest value may stand for "no data", and fill any share of the image.
    inner = sample[(sample > sample.min()) & (sample < sample.max())]
    out = np.empty(values.shape, np.uint8)
    with np.errstate(over="ignore", invalid="ignore"):
        low, median, high = np.quantile(inner if inner.size and np.ptp(inner) else sample, (_DARKEST, 0.5, _BRIGHTEST))
        gain = 255.0 / (high - low) if high > low else 1.0
        # Row by row, to need little memory.
        for row, stored in zip(out, values, strict=True):
            row[:] = np.clip(np.round((np.nan_to_num(stored.astype(np.float64), nan=median) - low) * gain), 0, 255)
    return out


def encode_png(image: AnyArray) -> bytes:
    """Encodes an image as PNG: grey or BGR, 8 or 16 bits."""
    try:
        good, data = cv2.imencode(".png", image, [cv2.IMWRITE_PNG_COMPRESSION, _PNG_COMPRESSION_LEVEL])
    except cv2.error as error:
        raise ValueError(str(error)) from error
    if not good:
        raise ValueError("no image")
    return data.tobytes()


def encode_video_frame(bgr: AnyArray) -> tuple[bytes, str]:
    """The content and the suffix of a file that is quick to write, and loses far less than the video has lost."""
    return cv2.imencode(".jpg", bgr, [cv2.IMWRITE_JPEG_QUALITY, _VIDEO_FRAME_QUALITY])[1].tobytes(), ".jpg"
