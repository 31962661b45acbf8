"""Cones and pits on sloping ground, and their outlines."""

import json
from pathlib import Path

import numpy as np
from pyproj import CRS, Transformer

from epitransfer.pipeline.core.geometry.arrays import Floats
from epitransfer.pipeline.core.points.geoparquet import PointDataset
from epitransfer.pipeline.inputs.readers.text.outlines import read_outlines
from epitransfer.pipeline.products.measuring.areas import Area, place_outlines
from epitransfer.pipeline.products.measuring.volume import ScaleErrors, Volume, measure_each
from tests.support.files.point_files import synthetic_columns, write_points

COUNT, NOISE_M = 9000, 0.03
MIDDLE = np.array([738_700.0, 4_153_800.0])
EXACT = ScaleErrors(0.0, 0.0)


def placed_areas(path: Path, crs: CRS) -> list[Area]:
    """The polygons of a file, all of which must be usable."""
    outlines, unread = read_outlines(path)
    found, unplaced = place_outlines(outlines, crs)
    assert not [*unread, *unplaced]
    return found


def measure_all(points: PointDataset, wanted: list[Area], scale: ScaleErrors) -> list[Volume]:
    """The volumes of areas, all of which must have one."""
    volumes, skipped = measure_each(points, wanted, scale)
    assert not skipped
    return volumes


def ring(east_m: float, radius_m: float) -> list[list[float]]:
    """A circle in longitude and latitude."""
    angle = np.linspace(0.0, 2.0 * np.pi, 33)
    circle = MIDDLE + (east_m, 0.0) + radius_m * np.column_stack([np.cos(angle), np.sin(angle)])
    to_lonlat = Transformer.from_crs(32617, 4326, always_xy=True)
    return np.column_stack(to_lonlat.transform(*circle.T)).tolist()


def site(folder: Path, seed: int, heights: tuple[float, float] = (4.0, -2.0), loose_m: float = 0.0) -> PointDataset:
    """Two cones with a radius of 8 m, 30 m apart, on a slope of 5 %."""
    rng = np.random.default_rng(seed)
    xy = MIDDLE + rng.uniform((-30.0, -25.0), (30.0, 25.0), (COUNT, 2))
    z: Floats = 100.0 + 0.05 * (xy[:, 0] - MIDDLE[0]) + rng.normal(0.0, NOISE_M, COUNT)
    for east, height in zip((-15.0, 15.0), heights, strict=True):
        z += height * np.clip(1.0 - np.linalg.norm(xy - MIDDLE - (east, 0.0), axis=1) / 8.0, 0.0, None)
    columns = synthetic_columns(COUNT, seed) | {"x": xy[:, 0], "y": xy[:, 1], "z": z}
    columns["quality"] = np.ones(COUNT, np.uint8)
    columns["sigma_shape_m"][xy[:, 0] > MIDDLE[0] + 15.0] += loose_m
    write_points(folder / "points", columns)
    return PointDataset(folder / "points")


def areas(path: Path, *rings: list[list[float]], **members: object) -> Path:
    features = [
        {
            "type": "Feature",
            "properties": {"name": f"pile {number}"},
            "geometry": {"type": "Polygon", "coordinates": [one]},
        }
        for number, one in enumerate(rings, 1)
    ]
    path.write_text(json.dumps({"type": "FeatureCollection", "features": features, **members}))
    return path
