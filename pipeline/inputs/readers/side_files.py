"""Describes the files that a run takes beside its images, logs and tiles, each with the settings that take it."""

from __future__ import annotations

from pathlib import Path
from typing import Any

import numpy as np
from PIL import Image
from pyproj import CRS

from epitransfer.pipeline.core.errors import InputError
from epitransfer.pipeline.inputs.readers.files import read_source
from epitransfer.pipeline.inputs.readers.photos.calibration_files import parse_kalibr_cameras
from epitransfer.pipeline.inputs.readers.photos.camera_intrinsics import read_calibration

CALIBRATION_SUFFIXES = (".yaml", ".yml")
DRAWING_SUFFIXES = (".dxf", ".kml", ".kmz", ".geojson", ".shp", ".gpkg")
GEOID_SUFFIXES = (".gtx",)


def describe_calibration(location: str) -> dict[str, Any]:
    """A calibration file; of several cameras, the first."""
    topics = [camera.topic for camera in parse_kalibr_cameras(read_source(location))]
    lens = read_calibration(location, *topics[:1]).camera
    return {
        "kind": "camera calibration",
        "source": location,
        "lens": lens.model,
        "width_px": lens.width,
        "height_px": lens.height,
        "focal_px": round(lens.focal_px, 2),
        "camera_topics": topics,
        "settings": ["ingest.camera"],
    }


def describe_raster(location: str) -> dict[str, Any]:
    """A raster of heights, a geoid grid, or a map."""
    import rasterio  # noqa: PLC0415 - loads GDAL

    try:
        raster = rasterio.open(Path(location))
    except rasterio.errors.RasterioError as error:
        raise InputError("E-INSPECT-05", "the raster cannot be read", where=location, found=str(error)) from error
    with raster:
        is_picture = raster.dtypes[0] == "uint8"
        is_geoid = location.lower().endswith(GEOID_SUFFIXES) or "geoid_undulation" in raster.descriptions
        settings = ["ingest.geoid"] if is_geoid else ["score.lidar", "refine.reference"]
        return {
            "kind": "geoid grid" if is_geoid else "raster",
            "source": location,
            "columns": raster.width,
            "rows": raster.height,
            "cell": raster.res[0],
            "crs": CRS(raster.crs.to_wkt()).name if raster.crs else "",
            "bounds": list(raster.bounds),
            "settings": [] if is_picture else settings,
        }


def describe_drawing(location: str) -> dict[str, Any]:
    """Outlines or other lines."""
    from epitransfer.pipeline.inputs.readers.text.outlines import read_lines  # noqa: PLC0415 - loads GEOS

    shapes, skipped = read_lines(Path(location))
    return {
        "kind": "outlines",
        "source": location,
        "shapes": len(shapes),
        "losses": [f"{shape.name}: {shape.problem}" for shape in skipped],
        "settings": ["export.area", "report.outlines", "report.overlays", "classes.water", "orthophoto.patches"],
    }


def is_depth_image(location: str) -> bool:
    """Whether a file is a PNG with one band of 16 bits, in which zeros mark the unknown pixels."""
    if not location.lower().endswith(".png"):
        return False
    try:
        with Image.open(location) as image:
            return image.mode.startswith("I") and not image.getexif() and not np.asarray(image).all()
    except (OSError, ValueError, SyntaxError, Image.DecompressionBombError):
        return False
