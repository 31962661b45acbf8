"""GeoTIFF keys: those of a raster, and the projection that those of a tile give by its parameters."""

from __future__ import annotations

import io
import struct
from collections.abc import Sequence
from pathlib import Path

import laspy
import numpy as np
import pyproj
from PIL import Image, TiffImagePlugin, TiffTags

from epitransfer.pipeline.core.library_warnings import ignore_warnings

_DIRECTORY, _DOUBLES, _TEXTS, _PIXEL_SCALE, _TIE_POINT = 34735, 34736, 34737, 33550, 33922
_BIG_TIFF = 43


def read_projection(records: Sequence[laspy.VLR]) -> pyproj.CRS | None:
    """The projected CRS in the records of a tile, by way of a GeoTIFF of one pixel; None if they give none."""
    from rasterio.errors import CRSError, RasterioError  # noqa: PLC0415 - slow to import, and most tiles have a code
    from rasterio.io import MemoryFile  # noqa: PLC0415

    stored = {one.record_id: one.record_data_bytes() for one in records if one.user_id == "LASF_Projection"}
    try:
        with MemoryFile(_write_tiff(stored)) as file, file.open(driver="GTiff") as raster:
            found = pyproj.CRS.from_wkt(raster.crs.to_wkt(version="WKT2_2019")) if raster.crs else None
    except (RasterioError, CRSError, ValueError, struct.error):
        return None
    found = found.sub_crs_list[0] if found and found.is_compound else found
    return found if found and found.is_projected else None


def read_tiff_keys(path: Path) -> dict[int, int]:
    """The keys of a GeoTIFF whose values are codes."""
    with path.open("rb") as file, ignore_warnings(UserWarning):
        head = file.read(16)
        tags = TiffImagePlugin.ImageFileDirectory_v2(head if head[2] == _BIG_TIFF else head[:8])
        file.seek(tags.next)
        tags.load(file)
        directory = tags.get(_DIRECTORY, ())
    return dict(zip(directory[4::4], directory[7::4], strict=False))


def _write_tiff(stored: dict[int, bytes]) -> bytes:
    # Some writers end the directory with a key of zeros, which GDAL takes for damage.
    keys = [key for key in np.frombuffer(stored[_DIRECTORY], "<u2").reshape(-1, 4)[1:].tolist() if key[0]]
    tags = TiffImagePlugin.ImageFileDirectory_v2()
    for tag, kind, values in (
        (_DIRECTORY, TiffTags.SHORT, (1, 1, 0, len(keys), *np.ravel(keys).tolist())),
        (_DOUBLES, TiffTags.DOUBLE, tuple(np.frombuffer(stored.get(_DOUBLES, b""), "<f8").tolist())),
        (_TEXTS, TiffTags.ASCII, stored.get(_TEXTS, b"").replace(b"\0", b"|").decode("latin-1")),
        (_PIXEL_SCALE, TiffTags.DOUBLE, (2.0, 2.0, 0.0)),
        (_TIE_POINT, TiffTags.DOUBLE, (0.0,) * 6),
    ):
        if values:
            tags.tagtype[tag] = kind
            tags[tag] = values
    Image.new("L", (1, 1)).save(data := io.BytesIO(), "TIFF", tiffinfo=tags)
    return data.getvalue()
