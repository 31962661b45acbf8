"""Where the mesh is: its voxels, its outline, and the heights between which depths are fused.

The background is left out: what is 2.5 times as far as the median point, and seen at a flat angle.
"""

from __future__ import annotations

import math
from dataclasses import dataclass, replace

import numpy as np
from scipy import ndimage

from epitransfer.pipeline.core.errors import EmptyResultError, UsageError
from epitransfer.pipeline.core.flight import Flight, numpy_column
from epitransfer.pipeline.core.geodesy.crs import FrameTransform
from epitransfer.pipeline.core.geometry.arrays import Bools, Floats, Ints, Singles
from epitransfer.pipeline.core.points.geoparquet import PointDataset, coordinates
from epitransfer.pipeline.core.points.selection import WORST_QUALITY
from epitransfer.pipeline.products.meshes.kernels import BLOCK
from epitransfer.pipeline.products.meshes.subject import Subject, find_subject
from epitransfer.pipeline.products.rasters.coverage import SiteOutline
from epitransfer.pipeline.products.rasters.grid import round_up
from epitransfer.pipeline.products.rasters.gridding import find_outline

MARGIN = BLOCK // 2
"""The voxels that a tile computes beyond each of its sides."""
RIM = -1.5
"""The inset at which the mesh ends: the blocks beside the outline hold the backs of its walls."""

# Edge of a voxel, in distances between dense points. Windows of the depth search are about as wide.
_VOXEL_SPACINGS = 2.0
# The mean distance between all points is measured on the squares with points, of this share of the usual depth.
_SQUARE = 0.1
# The sample has this many points, but at least one in 32: several in each column of blocks.
_SAMPLE, _LARGEST_STEP = 1_000_000, 32
# Background is this many times as far as the usual point, and twice as far as it lies below the highest photo.
_BACKGROUND = 2.5
# Photos that mostly look less than 15 degrees down were taken from the ground.
_LEVEL_SINE = 0.26
# So were those of a scene whose height exceeds this share of its width.
_TALL_SHARE = 0.45
# Bays of the outline up to this radius, as a share of the usual depth, belong to the site: houses hide them.
_BAY = 0.25
# Islands need this share of the points of the largest one.
_LEAST_ISLAND = 0.01
# A tile has at most so many voxels along its edge, and about so many pixels of the photos. That limits the memory.
_TILE_VOXELS, _TILE_PX = 256, 4096
_MOST_COLUMNS = 4_000_000_000
# A fine voxel is at most so many pixels of the photos wide, and at least the usual one over this.
_FINE_PIXELS, _MOST_DETAIL = 4.0, 8
# The walls of a subject are the columns whose points span this share of the largest span.
_WALL_SHARE = 0.25


@dataclass(frozen=True, slots=True)
class MeshSite:
    """Voxels along the axes of the local frame. Arrays (x, y) have one value for each column of blocks."""

    corner: Floats  # (3,) ENU of the first voxel
    voxel_m: float
    tile: int  # voxels along the edge of a tile
    distance_m: float  # usual, from a photo to what it shows
    pixel_m: float  # usual size of a pixel of the photos there
    level_m: float  # usual height of the points
    inset: Singles  # blocks from the outline; negative outside
    lowest: Ints  # block with points, in the column or beside it
    highest: Ints
    is_from_ground: bool = False  # of an object or a courtyard, and not of a landscape from above
    subject: Subject | None = None
    detail: int = 1  # fine voxels along the edge of a usual one
    is_built: Bools | None = None  # the columns with the walls of the subject; only these have fine voxels

    @property
    def finest_m(self) -> float:
        """The edge of the smallest voxels."""
        return self.voxel_m / self.detail

    @property
    def columns(self) -> int:
        """The number of columns of voxels within the outline."""
        return int(np.count_nonzero(self.inset > 0.0)) * BLOCK**2

    def list_tiles(self) -> list[tuple[int, int]]:
        """The numbers along x and y of the tiles that touch the outline."""
        blocks = np.argwhere(ndimage.maximum_filter(self.inset, 3) > RIM)
        return list(map(tuple, np.unique(blocks // (self.tile // BLOCK), axis=0).tolist()))


def survey_site(
    flight: Flight,
    points: PointDataset,
    transform: FrameTransform,
    spacing_m: float,
    voxel_m: float | None,
    crowns: Floats | None = None,
    *,
    only_subject: bool = False,
) -> MeshSite:
    """The site without its far background. `spacing_m` is that of dense points, or 0.

    `crowns` (n, 3) are places in the CRS that have no points, and yet belong to the site.
    Unless `voxel_m` is given, the subject of dense points gets finer voxels.
    """
    sample = _sample_points(points, transform)
    distance_m = float(np.median(sample[:, 3]))
    top_m = max(float(pose.centre[2]) for pose in flight.refined_poses.values())
    is_from_ground = _is_from_ground(flight, sample[sample[:, 3] < _BACKGROUND * distance_m, :3])
    below_m = 0.0 if is_from_ground else top_m - sample[:, 2]
    places = sample[sample[:, 3] < np.maximum(_BACKGROUND * distance_m, 2.0 * below_m), :3]
    subject, is_refined = find_subject(flight, places), bool(spacing_m and not voxel_m)
    square_m = _SQUARE * distance_m
    squares = len(np.unique((places[:, :2] // square_m) @ (1.0, 1j)))
    apart_m = max(_VOXEL_SPACINGS * spacing_m, square_m * math.sqrt(squares * len(sample) / len(places) / points.rows))
    if crowns is not None and len(crowns):
        places = np.concatenate([places, transform.enu_from_crs(crowns)])
    if only_subject:
        places = places[_require_subject(subject, places).contains(places)]
    voxel_m, extent_m = voxel_m or float(f"{apart_m:.2g}"), np.ptp(places, axis=0)
    if (least_m := float(max(np.sqrt(np.prod(extent_m[:2]) / _MOST_COLUMNS), apart_m / 20.0))) > voxel_m:
        raise UsageError(
            "E-EXPORT-08", "the mesh would be too large", found=f"cells of {voxel_m:.3g} m",
            expected="cells that suit the size of the site and the distance between its points",
            hint=f"--cell {round_up(least_m):g} or more",
        )  # fmt: skip
    corner = (np.floor(places.min(axis=0) / voxel_m) - 3 * BLOCK) * voxel_m
    x, y, z = ((places - corner) / (BLOCK * voxel_m)).astype(np.int64).T
    count, lowest, highest = np.zeros((3, x.max() + 4, y.max() + 4), np.int32)
    lowest += z.max()
    for update, layer, values in ((np.add, count, 1), (np.minimum, lowest, z), (np.maximum, highest, z)):
        update.at(layer, (x, y), values)
    bay_m = max(_BAY * distance_m, BLOCK * apart_m)
    islands, _ = ndimage.label(find_outline(count > 0, round(bay_m / (BLOCK * voxel_m))))
    sizes = np.bincount(islands.ravel(), count.ravel())
    inside = (sizes >= _LEAST_ISLAND * sizes.max())[islands]
    nearest = tuple(ndimage.distance_transform_edt(count == 0, return_distances=False, return_indices=True))
    pixel_m = distance_m / float(np.median([camera.focal_px for camera in flight.cameras.values()]))
    tile = BLOCK * int(np.clip(_TILE_PX * pixel_m / voxel_m, BLOCK, _TILE_VOXELS) // BLOCK)
    pixel_m, level_m = max(pixel_m, tile * voxel_m / _TILE_PX), float(np.median(places[:, 2]))
    site = MeshSite(
        corner, voxel_m, tile, distance_m, pixel_m, level_m, _measure_inset(inside),
        ndimage.minimum_filter(lowest[nearest], 3), ndimage.maximum_filter(highest[nearest], 3), is_from_ground,
        subject,
    )  # fmt: skip
    if subject is None:
        return site
    in_subject = subject.contains(corner[:2] + (np.moveaxis(np.indices(count.shape), 0, 2) + 0.5) * BLOCK * voxel_m)
    if only_subject:
        site = replace(site, inset=_measure_inset(inside & in_subject))
    detail = min(math.ceil(voxel_m / (_FINE_PIXELS * subject.pixel_m)), _MOST_DETAIL) if is_refined else 1
    return replace(site, detail=detail, is_built=_find_walls(in_subject & (count > 0), highest - lowest))


def _require_subject(subject: Subject | None, places: Floats) -> Subject:
    if subject is None or not subject.contains(places).any():
        raise UsageError(
            "E-EXPORT-72", "the mesh would be empty", found="photos that look at no single subject",
            expected="photos that look at one thing from several sides, as in an orbit",
            hint="--set mesh.extent=site",
        )  # fmt: skip
    return subject


def _find_walls(has_points: Bools, spans: Ints) -> Bools:
    """The columns of the walls, with what they enclose and with their foot."""
    walls = has_points & (spans >= _WALL_SHARE * spans[has_points].max(initial=0))
    return np.asarray(ndimage.binary_fill_holes(ndimage.binary_dilation(walls, np.ones((3, 3), np.bool_))))


def cut_site(site: MeshSite, outline: SiteOutline, transform: FrameTransform) -> MeshSite:
    """The site within the outline of the rasters. A subject, and what is seen from the ground, keep their own."""
    blocks = np.argwhere(site.inset > 0.0)
    xy = site.corner[:2] + (blocks + 0.5) * BLOCK * site.voxel_m
    in_crs = transform.crs_from_enu(np.column_stack([xy, np.full(len(xy), site.level_m)]))
    at = np.array(outline.grid.locate(in_crs)) - 0.5
    inside = np.zeros(site.inset.shape, np.bool_)
    inside[*blocks.T] = ndimage.map_coordinates(outline.inside.astype(np.float32), at, order=1) > 0.5
    if site.subject:
        inside[*blocks.T] |= site.subject.contains(xy)
    return site if site.is_from_ground or not inside.any() else replace(site, inset=_measure_inset(inside))


def _measure_inset(inside: Bools) -> Singles:
    return np.asarray(ndimage.distance_transform_edt(inside) - ndimage.distance_transform_edt(~inside), np.float32)


def _is_from_ground(flight: Flight, places: Floats) -> bool:
    """Whether the photos look ahead, or the places (n, 3) are those of a tall object and no landscape."""
    depression = np.median([-pose.rotation[2, 2] for pose in flight.refined_poses.values()])
    *widths_m, height_m = np.ptp(np.quantile(places, (0.02, 0.98), axis=0), axis=0)
    return bool(depression < _LEVEL_SINE or height_m > _TALL_SHARE * max(widths_m))


def _sample_points(points: PointDataset, transform: FrameTransform) -> Floats:
    """(n, 4) ENU and depth of some points that are not of the worst quality."""
    step, parts = min(1 + points.rows // _SAMPLE, _LARGEST_STEP), [np.zeros((0, 4))]
    for table in points.within(None, ("depth_m",)):
        some = table.take(np.flatnonzero(numpy_column(table, "quality") < WORST_QUALITY)[::step])
        parts.append(np.column_stack([transform.enu_from_crs(coordinates(some)), numpy_column(some, "depth_m")]))
    if not sum(map(len, parts)):
        raise EmptyResultError(
            "E-EXPORT-72", "the mesh would be empty", found=f"all {points.rows} points have the worst quality",
            expected="points of better quality, which need more overlap between the photos",
            hint="the points themselves can be exported: epitransfer export RUN --to points.laz",
        )  # fmt: skip
    return np.concatenate(parts)
