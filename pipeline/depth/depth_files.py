"""Reads and writes depth maps: TIFF files with the bands depth_m and sigma_depth_m; and two images beside them."""

from __future__ import annotations

from pathlib import Path

import cv2
import numpy as np
import rasterio
from rasterio.errors import NotGeoreferencedWarning, RasterioError

from epitransfer.pipeline.core.errors import InputError
from epitransfer.pipeline.core.files.layout import DENSE_LOCAL, DENSE_SKY
from epitransfer.pipeline.core.geometry.arrays import AnyArray, Bools, Floats, Singles
from epitransfer.pipeline.core.library_warnings import ignore_warnings

BANDS = ("depth_m", "sigma_depth_m")
# Significant bits that are stored: the error is below 0.004 % of a depth and 2 % of a sigma. The rest is noise.
DEPTH_BITS, SIGMA_BITS = 14, 5
_DRAWN = np.iinfo(np.uint8).max


def depth_map_path(folder: Path, frame_id: str) -> Path:
    """The file of a frame; a frame_id with slashes gives subfolders."""
    return folder / f"{frame_id}.tif"


def sky_path(maps: Path, frame_id: str) -> Path:
    """The mask of a frame's sky, beside the folder of the depth maps. A frame without sky has no such file."""
    return maps.with_name(DENSE_SKY) / f"{frame_id}.png"


def write_sky(path: Path, is_sky: Bools) -> None:
    """Writes a PNG in which the sky is black, as in the user's masks."""
    path.write_bytes(cv2.imencode(".png", ~is_sky * np.uint8(255), [cv2.IMWRITE_PNG_BILEVEL, 1])[1].tobytes())


def read_sky(path: Path) -> Bools:
    """What `write_sky` wrote."""
    return np.asarray(_read_image(path) == 0)


def local_sigma_path(maps: Path, frame_id: str) -> Path:
    """The sigmas of the matches and guesses of a map, beside the folder of the depth maps."""
    return maps.with_name(DENSE_LOCAL) / f"{frame_id}.png"


def write_local_sigma(path: Path, shares: Singles) -> None:
    """Writes a PNG of half the size. A pixel p is the largest share of the depth in its place: 2 ** (-p / 2).

    An infinite share stands for a drawn depth, and becomes white.
    """
    largest = cv2.dilate(cv2.patchNaNs(shares.copy(), 0.0), np.ones((2, 2), np.uint8), anchor=(0, 0))[::2, ::2]
    levels = np.rint(-2.0 * np.log2(largest.clip(2.0**-10, 1.0))).astype(np.uint8)
    levels[np.isinf(largest)] = _DRAWN
    path.write_bytes(cv2.imencode(".png", levels)[1].tobytes())


def read_local_sigma(path: Path, shape: tuple[int, ...]) -> Singles:
    """What `write_local_sigma` wrote, for a map of this height and width; NaN where it is drawn."""
    shares = np.exp2(-0.5 * np.arange(_DRAWN + 1), dtype=np.float32)
    shares[_DRAWN] = np.nan
    levels = cv2.resize(_read_image(path), None, fx=2, fy=2, interpolation=cv2.INTER_NEAREST)
    return np.asarray(cv2.LUT(levels, shares)[: shape[0], : shape[1]], np.float32)


def _read_image(path: Path) -> AnyArray:
    try:
        image = cv2.imdecode(np.frombuffer(path.read_bytes(), np.uint8), cv2.IMREAD_GRAYSCALE)
    except (OSError, cv2.error):
        image = None
    if image is None:
        raise InputError(
            "E-DENSE-02", "cannot read a depth map", where=str(path), found="a missing or damaged image",
            hint="write it again: epitransfer dense RUN",
        )  # fmt: skip
    return image


def round_bits(values: AnyArray, bits: int) -> Singles:
    """Rounds the mantissa to `bits`, so that the values compress well."""
    dropped = 23 - bits
    words = np.ascontiguousarray(values, np.float32).view(np.uint32) + (1 << dropped - 1)
    words &= 0xFFFFFFFF >> dropped << dropped
    return words.view(np.float32)


def write_depth_map(path: Path, depth_m: Singles, sigma_depth_m: Singles, *, has_unit: bool = True) -> None:
    """Writes two arrays (height, width) with NaN where the depth is unknown."""
    height, width = depth_m.shape
    layout = {"compress": "deflate", "zlevel": 1, "interleave": "band", "blockysize": 64}
    # GDAL does not always report a full disk, so Python writes the file.
    with rasterio.MemoryFile() as memory:
        with ignore_warnings(NotGeoreferencedWarning):
            file = memory.open("GTiff", width, height, len(BANDS), dtype="float32", nodata=np.nan, **layout)
        with file:
            file.descriptions, file.units = BANDS, ("m" if has_unit else "",) * 2
            file.write(round_bits(depth_m, DEPTH_BITS), 1)
            file.write(round_bits(sigma_depth_m, SIGMA_BITS), 2)
        path.write_bytes(memory.read())


def read_depth_map(path: Path) -> tuple[Singles, Singles]:
    """The depths (height, width) and their sigmas, m; NaN where unknown."""
    try:
        with ignore_warnings(NotGeoreferencedWarning):
            file = rasterio.open(path)
        with file:
            return file.read(1), file.read(2)
    except (RasterioError, OSError, IndexError) as error:
        raise InputError(
            "E-DENSE-02",
            "cannot read a depth map",
            where=str(path),
            found=str(error),
            hint="write it again: epitransfer dense RUN",
        ) from error


def sample_depth_map(path: Path, pixels: Floats, size: tuple[int, int]) -> Floats:
    """Depths and sigmas (2, n) nearest to pixels (n, 2) of a photo with this width and height; NaN where unknown."""
    bands = np.array(read_depth_map(path), np.float64)
    shape = np.array(bands.shape[:0:-1])
    u, v = np.clip(((pixels + 0.5) * shape / size).astype(np.int64), 0, shape - 1).T
    return bands[:, v, u]
