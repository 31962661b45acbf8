"""Takes the ghosts out of a fused tile: points that fit all their photos, at a place where nothing is."""

from __future__ import annotations

from collections.abc import Sequence
from dataclasses import dataclass
from enum import StrEnum
from functools import lru_cache, partial
from pathlib import Path

import cv2
import numpy as np
import pyarrow as pa
import pyarrow.compute as pc
from pyarrow import feather

from epitransfer.pipeline.core.flight import numpy_column
from epitransfer.pipeline.core.geodesy.units import metres_per_unit
from epitransfer.pipeline.core.geometry.arrays import AnyArray, Bools, Floats, Singles
from epitransfer.pipeline.core.geometry.cameras import Camera
from epitransfer.pipeline.core.points.geoparquet import COVARIANCE, coordinates
from epitransfer.pipeline.core.points.selection import WORST_QUALITY
from epitransfer.pipeline.fuse.bodies import SeenPoints, find_roofs, join_bodies
from epitransfer.pipeline.fuse.mirrors import find_mirror_images
from epitransfer.pipeline.fuse.observations import FusionInputs, read_picture
from epitransfer.pipeline.fuse.vehicles import find_moving_points
from epitransfer.schemas import GHOSTS

IS_DRIFTING = "is_drifting"
IS_ON_POLE = "is_on_pole"
"""The two columns that the points of a `FusedTile` have beside those of `points`."""
MARGIN = 0.3
"""The points around a tile that are tested with it, as a share of their depth."""
# Fewer points show no ground.
_FEWEST_POINTS = 100
_BLUR_PX = 0.7
_TESTED = [*"xyz", "quality", "frame_id", IS_DRIFTING, IS_ON_POLE]


class GhostCause(StrEnum):
    """Why a point is in `ghosts`."""

    MIRROR = "mirror image"
    VEHICLE = "vehicle"
    DRIFT = "drift"
    UNPROVEN = "unproven"  # It stays, with a larger sigma


@dataclass(frozen=True, slots=True)
class FusedTile:
    """The rows of `points`, in metres, and those of `observations`."""

    points: pa.Table
    observations: pa.Table

    def save(self, folder: Path) -> None:
        """Into a scratch folder."""
        feather.write_feather(self.points, folder / "points.arrow", "uncompressed")
        feather.write_feather(self.observations, folder / "observations.arrow", "uncompressed")

    @classmethod
    def load(cls, folder: Path) -> FusedTile:
        """Only what is used is read."""
        return cls(
            *(feather.read_table(folder / f"{name}.arrow", memory_map=True) for name in ("points", "observations"))
        )

    def crop(self, boxes: Sequence[Floats]) -> FusedTile:
        """What tests its neighbours: some columns of the points in some boxes, each of two corners (2, 2)."""
        x, y, _ = coordinates(self.points).T
        is_inside = np.zeros(len(x), np.bool_)
        for (west, south), (east, north) in boxes:
            is_inside |= (west <= x) & (x <= east) & (south <= y) & (y <= north)
        narrow = FusedTile(self.points.select(_TESTED), self.observations.select(["point", "frame_id"]))
        return narrow.select(is_inside)

    def select(self, is_kept: AnyArray) -> FusedTile:
        """Some points (m,), with new numbers."""
        point = numpy_column(self.observations, "point")
        number = np.cumsum(is_kept) - 1
        observations = _replace_columns(self.observations, {"point": number[point]})
        return FusedTile(self.points.filter(is_kept), observations.filter(is_kept[point]))


@dataclass(frozen=True, slots=True)
class GhostFindings:
    """One row for each point of a tile."""

    cause: AnyArray  # Of `GhostCause`; empty for a sound point
    doubt: Floats  # The further sigma of an unproven point, as a share of its depth; else 0


def find_ghosts(tiles: Sequence[FusedTile], around: Sequence[FusedTile], scene: FusionInputs) -> list[GhostFindings]:
    """Of each tile. `around` are the parts of other tiles within the MARGIN. The scene has the photos of all."""
    is_drifting = np.concatenate([numpy_column(tile.points, IS_DRIFTING) for tile in tiles])
    found = _test_points(_gather([*tiles, *around], scene), is_drifting, scene)
    starts = np.cumsum([tile.points.num_rows for tile in tiles[:-1]], dtype=np.int64)
    return list(map(GhostFindings, np.split(found.cause, starts), np.split(found.doubt, starts)))


def _test_points(seen: SeenPoints, is_drifting: Bools, scene: FusionInputs) -> GhostFindings:
    """Of the first points, which `is_drifting` has."""
    count = len(is_drifting)
    cause = np.where(is_drifting, GhostCause.DRIFT, "").astype(object)
    if len(seen.xyz) < _FEWEST_POINTS:
        return GhostFindings(cause, np.zeros(count))
    bodies = join_bodies(seen)
    roof_m = find_roofs(seen, bodies)
    is_mirrored = find_mirror_images(seen, bodies, roof_m, lru_cache(1)(partial(_read_grey, scene)))
    moving = find_moving_points(seen, bodies, roof_m, seen.is_good & bodies.is_in_large & ~is_mirrored)
    for name, found in (
        (GhostCause.MIRROR, is_mirrored),
        (GhostCause.VEHICLE, moving.is_refuted),
        (GhostCause.UNPROVEN, moving.off_ground_m > 0.0),
    ):
        cause[(cause == "") & found[:count]] = name
    below_m = np.abs(seen.centres[seen.ref, 2] - seen.xyz[:, 2])
    doubt = moving.off_ground_m / np.maximum(below_m, moving.off_ground_m + 1e-9)
    return GhostFindings(cause, doubt[:count] * (cause == GhostCause.UNPROVEN))


def _gather(tiles: Sequence[FusedTile], scene: FusionInputs) -> SeenPoints:
    poses = scene.flight.refined_poses
    points = pa.concat_tables(tile.points.select(_TESTED) for tile in tiles)
    observations = pa.concat_tables(tile.observations.select(["point", "frame_id"]) for tile in tiles)
    firsts = np.cumsum([0, *(tile.points.num_rows for tile in tiles[:-1])])
    ref, photo = (pc.index_in(table["frame_id"], pa.array(list(poses))) for table in (points, observations))
    return SeenPoints(
        xyz=scene.transform.enu_from_crs(coordinates(points)),
        is_good=(numpy_column(points, "quality") < WORST_QUALITY) & ~numpy_column(points, IS_DRIFTING),
        is_on_pole=numpy_column(points, IS_ON_POLE),
        ref=ref.to_numpy().astype(np.int64),
        point=numpy_column(observations, "point") + firsts.repeat([tile.observations.num_rows for tile in tiles]),
        photo=photo.to_numpy().astype(np.int64),
        centres=np.array([pose.centre for pose in poses.values()]),
        rotations=np.array([pose.rotation for pose in poses.values()]),
    )


def _read_grey(scene: FusionInputs, photo: int) -> tuple[Singles, Camera]:
    name = list(scene.flight.refined_poses)[photo]
    grey = cv2.cvtColor(read_picture(scene, name), cv2.COLOR_RGB2GRAY).astype(np.float32)
    blurred = np.asarray(cv2.GaussianBlur(grey, (0, 0), _BLUR_PX), np.float32)
    return blurred, scene.flight.cameras[name].resize(*grey.shape[::-1])


def remove_ghosts(tile: FusedTile, found: GhostFindings, scene: FusionInputs) -> FusedTile:
    """The tile as it is published: without the refuted points, and with the doubt in the sigmas of unproven ones."""
    tile = FusedTile(tile.points.drop_columns([IS_DRIFTING, IS_ON_POLE]), tile.observations)
    if found.doubt.any():
        tile = _add_doubt(tile, found.doubt, scene)
    is_kept = (found.cause == "") | (found.cause == GhostCause.UNPROVEN)
    return tile if is_kept.all() else tile.select(is_kept)


def _add_doubt(tile: FusedTile, doubt: Floats, scene: FusionInputs) -> FusedTile:
    """Along the ray of the best photo."""
    points, observations = tile.points, tile.observations
    rows = np.flatnonzero(doubt)
    centres = [scene.flight.refined_poses[name].centre for name in points["frame_id"].take(rows).to_pylist()]
    error_m = np.zeros((len(doubt), 3))
    error_m[rows] = doubt[rows, None] * (coordinates(points)[rows] - scene.transform.crs_from_enu(np.array(centres)))
    added = (error_m[:, one] * error_m[:, other] for one, other in ((0, 1), (0, 2), (1, 2)))
    columns = {name: numpy_column(points, name) + more for name, more in zip(COVARIANCE[3:], added, strict=True)}
    for name, axis in zip((*COVARIANCE[:3], "sigma_local_m", "sigma_shape_m"), (0, 1, 2, 2, 2), strict=True):
        columns[name] = np.hypot(numpy_column(points, name), error_m[:, axis])
    columns["quality"] = np.maximum(numpy_column(points, "quality"), WORST_QUALITY * (doubt > 0.0))
    of_depth_m = doubt[numpy_column(observations, "point")] * numpy_column(observations, "depth_m")
    sigma_depth_m = np.hypot(numpy_column(observations, "sigma_depth_m"), of_depth_m)
    return FusedTile(
        _replace_columns(points, columns), _replace_columns(observations, {"sigma_depth_m": sigma_depth_m})
    )


def _replace_columns(table: pa.Table, columns: dict[str, AnyArray]) -> pa.Table:
    for name, values in columns.items():
        field = table.field(name)
        column = pa.array(values.astype(field.type.to_pandas_dtype()), from_pandas=True)
        table = table.set_column(table.schema.get_field_index(name), field, column)
    return table


def tabulate_ghosts(tile: FusedTile, found: GhostFindings, scene: FusionInputs) -> pa.Table:
    """Its rows of `ghosts`."""
    is_listed = found.cause != ""
    ghosts = tile.select(is_listed)
    seen = ghosts.observations
    ghost = numpy_column(seen, "point")
    xyz = coordinates(ghosts.points)[ghost] / metres_per_unit(scene.transform.crs)
    doubt = found.doubt[is_listed][ghost].astype(np.float32)
    return GHOSTS.from_columns(
        {
            **{name: seen[name] for name in ("tile", "frame_id", "u", "v", "depth_m")},
            **dict(zip("xyz", xyz.T, strict=True)),
            "ghost": ghost,
            "cause": pa.array(map(str, found.cause[is_listed][ghost]), pa.string()),
            "doubt": pa.array(doubt, mask=doubt == 0.0),
        }
    )
