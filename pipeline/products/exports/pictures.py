"""Cuts pictures of 8 bits out of a finished orthophoto, for map tiles and textures."""

from __future__ import annotations

import math
from dataclasses import dataclass
from io import BytesIO
from pathlib import Path
from typing import Any

import cv2
import numpy as np
from PIL import Image
from rasterio.enums import Resampling
from rasterio.windows import Window

from epitransfer.pipeline.core.geometry.arrays import AnyArray, Floats
from epitransfer.pipeline.core.progress import say
from epitransfer.pipeline.products.rasters.grid import Grid
from epitransfer.pipeline.products.rasters.raster_copies import open_raster

_RGB = ("red", "green", "blue")
_JPEG_QUALITY = 90
# Measured values: the percentiles that become black and white, in a preview with this edge.
_BLACK_AND_WHITE, _PREVIEW_PX = (1.0, 99.0), 1024
# Cubic interpolation looks two pixels to each side.
_MARGIN_PX = 3


@dataclass(frozen=True, slots=True)
class PictureSource:
    """An orthophoto with overviews, and how its values become colours."""

    path: Path
    box: tuple[float, float, float, float]  # west, south, east, north, in its CRS
    cell: float  # in the unit of its CRS
    bands: tuple[int, ...]  # red, green and blue, or one for grey; counted from 1
    limits: tuple[float, float] | None  # the values of black and white; None for colours of 8 bits

    @classmethod
    def of(cls, path: Path) -> PictureSource:
        """Takes the bands red, green and blue if there are such, else the first; says so if they are no colours."""
        with open_raster(path) as file:
            names = [str(name).lower() for name in file.descriptions]
            bands = tuple(names.index(name) + 1 for name in _RGB) if {*_RGB} <= {*names} else (1,)
            limits = None
            if len(bands) == 1 or file.dtypes[0] != "uint8":
                shape = len(bands), min(file.height, _PREVIEW_PX), min(file.width, _PREVIEW_PX)
                values = np.ma.masked_invalid(file.read(bands, out_shape=shape, masked=True)).compressed()
                black, white = map(float, np.percentile(values if values.size else 0.0, _BLACK_AND_WHITE))
                limits = black, white if white > black else black + 1.0
                shown = "red, green and blue" if len(bands) == 3 else f"the band '{file.descriptions[0]}' in grey"
                say(
                    f"note: the picture shows {shown}, from {limits[0]:.5g} (black) to {limits[1]:.5g} (white). "
                    "Only an orthophoto in a .tif file keeps the values"
                )
            return cls(path, tuple(file.bounds), file.res[0], bands, limits)

    def read(self, grid: Grid) -> AnyArray:
        """As `cut`, on a grid of its CRS."""
        west, south, east, north = grid.box
        corners = np.array([(west, north), (east, north), (east, south), (west, south)])
        with open_raster(self.path) as file:
            return self.cut(file, corners, (grid.columns, grid.rows))

    def cut(self, file: Any, corners: Floats, size: tuple[int, int]) -> AnyArray:
        """RGBA (height, width, 4) of the open file. Pixels without a value are transparent and black.

        `corners` (4, 2) are those of the picture in the CRS, clockwise from the top left; `size` is width and height.
        """
        width, height = size
        in_cells = (corners - (self.box[0], self.box[3])) / (self.cell, -self.cell)
        # Interpolation alone would skip cells, so a coarse picture starts from an overview.
        step = 2 ** max(math.floor(math.log2(math.dist(*in_cells[:2]) / width) + 0.25), 0)
        low = np.maximum(np.floor(in_cells.min(axis=0) / step - _MARGIN_PX) * step, 0)
        high = np.minimum(np.ceil(in_cells.max(axis=0) / step + _MARGIN_PX) * step, (file.width, file.height))
        if (high <= low).any():
            return np.zeros((height, width, 4), np.uint8)
        counts = np.ceil((high - low) / step).astype(int)
        part = self._read(file, Window(*low, *(high - low)), (counts[1], counts[0]))
        if part is None:
            return np.zeros((height, width, 4), np.uint8)
        # OpenCV counts from the middle of the first pixel.
        in_part = (in_cells - low) * counts / (high - low) - 0.5
        in_picture = np.array([(0, 0), (width, 0), (width, height), (0, height)]) - 0.5
        matrix = cv2.getPerspectiveTransform(in_part.astype(np.float32), in_picture.astype(np.float32))
        picture = cv2.warpPerspective(part, matrix, size, flags=cv2.INTER_CUBIC)
        if (alpha := picture[..., 3]).min() < 255:
            # Black from outside has darkened the rim as much as it has lowered its alpha.
            # OpenCV divides by 0 to 0.
            picture = cv2.divide(picture, cv2.merge([alpha * (alpha >= 128)] * 4), scale=255.0)
        return picture

    def _read(self, file: Any, window: Window, shape: tuple[int, int]) -> AnyArray | None:
        valid = file.read_masks(self.bands[0], window=window, out_shape=shape) >= 128
        if not valid.any():
            return None
        values = file.read(
            self.bands, window=window, out_shape=(len(self.bands), *shape), resampling=Resampling.average
        )
        if self.limits:
            valid &= np.isfinite(values).all(axis=0)
            values = np.nan_to_num(np.interp(values, self.limits, (0.5, 255.5))).astype(np.uint8)
        layers = (*np.broadcast_to(values, (3, *shape)), np.uint8(255))
        return cv2.merge([layer * valid for layer in layers])


def encode_picture(picture: AnyArray, *, as_jpeg: bool) -> bytes:
    """RGBA as a JPEG without its alpha, or as a PNG."""
    image, stream = Image.fromarray(picture), BytesIO()
    if as_jpeg:
        image.convert("RGB").save(stream, "JPEG", quality=_JPEG_QUALITY)
    else:
        # Higher levels take several times as long, and gain little on photos.
        image.save(stream, "PNG", compress_level=1)
    return stream.getvalue()
