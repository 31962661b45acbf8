"""Points of a village on a slope, in which each has its class."""

from __future__ import annotations

from pathlib import Path

import numpy as np
import pyarrow as pa
import shapely
import shapely.affinity
from pyproj import CRS

from epitransfer.pipeline.core.geometry.arrays import Floats, Ints
from epitransfer.pipeline.core.points.geoparquet import PointDataset
from epitransfer.pipeline.core.workers.work import Work
from epitransfer.pipeline.products.classes.class_map import ClassMap, build_classes
from epitransfer.pipeline.products.rasters.surface import Surface
from epitransfer.pipeline.products.rasters.terrain import build_terrain
from tests.support.files.point_files import COMPOUND, synthetic_columns, write_points

CORNER = np.array([738_600.0, 4_153_700.0])
SIZE_M, SPACING_M, NOISE_M = 64.0, 0.2, 0.02
_GREY, _GREEN, _ORANGE = (120, 120, 125), (70, 120, 50), (170, 100, 60)
_CORNER_HOUSE = shapely.box(6, 6, 20, 12) | shapely.box(6, 6, 12, 20)
# Plan, height and colour. The tower and the hall touch.
HOUSES = {
    "corner house": (shapely.affinity.rotate(_CORNER_HOUSE, 20.0), 5.0, _ORANGE),
    "green roof": (shapely.box(28, 6, 38, 14), 4.0, _GREEN),
    "tower": (shapely.box(6, 44, 18, 56), 15.0, _GREY),
    "hall": (shapely.box(18, 45, 32, 55), 4.0, _GREY),
}
# Middle, radius, height, colour and class.
PLANTS = {
    "tree": ((48, 12), 4.0, 9.0, _GREEN, 5),
    "autumn tree": ((50, 30), 4.0, 8.0, _ORANGE, 5),
    "shrub": ((12, 32), 1.5, 1.5, _GREEN, 4),
}
VAN = shapely.box(26, 28, 32, 30)


def ground(xy: Floats) -> Floats:
    return 100.0 + 0.05 * xy[..., 0]


def make_village(copies: int = 1) -> tuple[Floats, Ints, Ints]:
    """Places (n, 3) from the corner, colours (n, 3) and classes. The copies stand in a row."""
    rng = np.random.default_rng(4)
    xy = np.mgrid[0.1:SIZE_M:SPACING_M, 0.1:SIZE_M:SPACING_M].reshape(2, -1).T
    xy += rng.uniform(-0.05, 0.05, xy.shape)
    z, colours, classes = ground(xy), np.tile(_GREEN, (len(xy), 1)), np.full(len(xy), 2)
    for plan, height_m, colour, code in (*((*one, 6) for one in HOUSES.values()), (VAN, 2.4, _GREY, 1)):
        inside = shapely.contains_xy(plan, *xy.T)
        z[inside], colours[inside], classes[inside] = ground(np.array(plan.centroid.coords)) + height_m, colour, code
    for middle, radius_m, height_m, colour, code in PLANTS.values():
        share = np.linalg.norm(xy - middle, axis=1) / radius_m
        inside = share < 1.0
        z[inside] += height_m * (1.0 - 0.3 * share[inside] ** 2) * rng.uniform(0.8, 1.0, inside.sum())
        # Leaves lie in light and shade.
        colours[inside], classes[inside] = np.outer(rng.uniform(0.6, 1.2, inside.sum()), colour), code
    xyz = np.column_stack([xy, z + rng.normal(0.0, NOISE_M, len(z))])
    wrong = np.flatnonzero((xy[:, 0] > 40.0) & (xy[:, 1] > 40.0))[::1013]
    xyz[wrong, 2] += np.resize([6.0, -4.0], len(wrong))
    classes[wrong] = np.resize([18, 7], len(wrong))
    shifts = np.arange(copies)[:, None, None] * np.array([SIZE_M, 0.0, 0.05 * SIZE_M])
    return (xyz + shifts).reshape(-1, 3), np.tile(colours, (copies, 1)), np.tile(classes, copies)


def write_village(
    folder: Path, xyz: Floats, colours: Ints, classes: Ints, crs: CRS = COMPOUND, unit_m: float = 1.0
) -> PointDataset:
    """Dense points, whose column `n_pairs` carries the true class."""
    columns = synthetic_columns(len(xyz)) | dict(zip("xyz", (xyz + np.append(CORNER, 0.0)).T / unit_m, strict=True))
    columns |= dict(zip(("red", "green", "blue"), colours.T.astype(np.uint8), strict=True))
    columns["sigma_local_m"] = columns["sigma_z_m"] = np.full(len(xyz), NOISE_M, np.float32)
    columns |= {"quality": np.ones(len(xyz), np.uint8), "n_pairs": classes}
    write_points(folder, columns, crs)
    return PointDataset(folder, SPACING_M)


def classify_points(points: PointDataset, folder: Path) -> ClassMap:
    """What the stages `surface`, `terrain` and `classes` do."""
    work = Work()
    for name in ("terrain", "classes"):
        (folder / name).mkdir()
    build_terrain(points, work).save(folder / "terrain")
    return build_classes(Surface.build(points, work), folder / "terrain", folder / "classes", work)


def compare_classes(points: PointDataset, classes: ClassMap) -> tuple[Ints, Ints]:
    """The classes in the column `n_pairs`, and those found."""
    table = pa.concat_tables(points.tables())
    return table["n_pairs"].to_numpy(), classes.classify(table)[0]
