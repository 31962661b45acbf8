"""Volumes above and below a base, with their errors.

Dense points share their errors, so their number does not make a sigma small: the ground around the outline shows how
far whole patches are off. Noise adds to both cut and fill, and wide triangles take from both; this is corrected.
"""

from __future__ import annotations

from collections.abc import Iterator, Sequence
from dataclasses import dataclass, field, replace
from functools import cached_property, lru_cache
from pathlib import Path

import cv2
import numpy as np
import shapely
from scipy.interpolate import LinearNDInterpolator
from scipy.spatial import Delaunay, KDTree, QhullError

from epitransfer.pipeline.core.errors import EmptyResultError
from epitransfer.pipeline.core.export_settings import GroundBase, VolumeBase
from epitransfer.pipeline.core.geodesy.units import GroundScale, metres_per_unit
from epitransfer.pipeline.core.geometry.arrays import Bools, Floats, Ints, Singles
from epitransfer.pipeline.core.points.geoparquet import PointDataset
from epitransfer.pipeline.core.points.selection import WORST_QUALITY
from epitransfer.pipeline.core.points.tiling import hilbert_index
from epitransfer.pipeline.core.progress import count_item, format_length
from epitransfer.pipeline.core.workers.work import Work
from epitransfer.pipeline.inputs.readers.lidar.height_rasters import sample_raster
from epitransfer.pipeline.inputs.readers.text.outlines import SkippedOutline
from epitransfer.pipeline.products.measuring.areas import Area
from epitransfer.pipeline.products.measuring.bases import (
    UNEVEN_M,
    BaseSurface,
    Ground,
    doubt_rim,
    jackknife_variance,
    rim_places,
)
from epitransfer.pipeline.products.measuring.scale_errors import ScaleErrors
from epitransfer.pipeline.products.rasters.clipping import cells_inside
from epitransfer.pipeline.products.rasters.grid import Grid
from epitransfer.pipeline.products.rasters.gridding import average_cells, gap_distance
from epitransfer.pipeline.products.rasters.surface import Surface

# The surrounding ground: a ring around the area with this share of its size as width, and at least this width.
_RING_SHARE, _NARROWEST_M = 0.2, 1.0
_FEWEST_RING, _FEWEST_INSIDE = 12, 6
# Cells of the integral: per point, within limits; and the most in the box around a thin area.
_CELLS_PER_POINT, _CELLS, _MOST_BOX_CELLS = 10, (1_000, 20_000), 2_000_000
# The largest share of the cells without points around.
_MOST_MISSING = 0.05
# A larger share in wide gaps gets a warning.
_MOST_FILLED = 0.25
# An area with a larger share beside the map has no volume. So many cells along its box tell that.
_MOST_UNKNOWN, _TRIED_CELLS = 0.25, 32
_TILES_IN_MEMORY = 16
_SHAPE = ("sigma_shape_m", "sigma_local_m")
_DENSE_STEP = 50
# Dense points are averaged in cells: the fewest and the most in an area and its ring.
_DENSE_CELLS = (2_000, 20_000)
# On a regular grid, rounding would choose among equally near neighbours. So the means move by this share of a cell.
_TIE_SHARE = 0.001
# Groups of points that are left out in turn; the changes show how far the volume depends on single points.
_GROUPS = 10
# Uneven ground matters if it is off by this share of the mean thickness of the volume.
_UNEVEN_SHARE = 0.1
# A given height that is farther from all of the surface may be in another datum.
_DISTANT_BASE_M = 10.0
# Cut and fill among net, cut and fill.
_PARTS = np.array([0.0, 1.0, 1.0])
# Slope above which no loose material stays: 50 degrees.
_STEEPEST_PILE = 1.2
# A step that is lower than this may be noise.
_LOWEST_WALL_M = 0.3
# A gap is the shadow of anything within the first distance that is higher by the second.
_SHADOW_M, _SHADOWING_M = 4.0, 2.0
# With cells of millimetres, that distance would take minutes and gigabytes.
_MOST_SHADOW_CELLS = 200
# A triangle 4 times as long as the usual one spans a place that no photo saw.
_GAP_EDGES = 4.0
# An area lies at a loose piece if this share of its points has a sigma of the shape so many times that of others.
_PIECE_SHARE, _LOOSE = 0.2, 5.0


@dataclass(frozen=True, slots=True)
class Volume:
    """The volume between the surface and a base, in metres on the ground whatever the CRS is."""

    name: str
    volume_m3: float  # net: cut minus fill
    sigma_m3: float
    area_m2: float
    n_points: int  # inside the area
    cut_m3: float = 0.0  # the material above the base
    sigma_cut_m3: float = 0.0
    fill_m3: float = 0.0  # the room below it
    sigma_fill_m3: float = 0.0
    base: str = GroundBase.PLANE.value
    warning: str = ""  # why the base may not suit this area
    outline_wkt: str = field(default="", repr=False)  # in the CRS of the points

    @property
    def net_m3(self) -> float:
        """The surveyors' name of `volume_m3`."""
        return self.volume_m3

    @property
    def sigma_net_m3(self) -> float:
        """The same as `sigma_m3`."""
        return self.sigma_m3


class _PointIndex:
    """Finds the good points in a box; reads only the tiles there."""

    def __init__(self, points: PointDataset) -> None:
        self._points = points
        self._tile = lru_cache(_TILES_IN_MEMORY)(self._read)

    def within(self, low: Floats, high: Floats) -> Floats:
        """(n, 5) points with their _SHAPE, in their stored order; of dense ones, only a sample."""
        parts = [np.empty((0, 5))]
        for xyz, tree in map(self._tile, self._points.files_within((*low, *high))):
            near = xyz[tree.query_ball_point((low + high) / 2.0, np.max(high - low) / 2.0, np.inf, return_sorted=True)]
            parts.append(near[np.all((near[:, :2] >= low) & (near[:, :2] <= high), axis=1)])
        return np.concatenate(parts)

    def _read(self, path: Path) -> tuple[Floats, KDTree]:
        step, parts = _DENSE_STEP if self._points.is_dense else 1, []
        for table in self._points.file_tables(path, _SHAPE):
            rows = np.flatnonzero(table.column("quality").to_numpy() < WORST_QUALITY)[::step]
            parts.append(np.column_stack([table.column(name).to_numpy()[rows] for name in (*"xyz", *_SHAPE)]))
        xyz = np.concatenate(parts)
        return xyz, KDTree(xyz[:, :2])


@dataclass(frozen=True, slots=True)
class _DenseCells:
    """The surface in an area, and its measured cells around it, as one mean point per larger cell."""

    xyz: Floats  # (n, 3) along a Hilbert curve
    n_inside: int  # of the points
    sigma_m: float  # usual local error of these
    correlation_m: float
    grid: Grid
    gap_m: Floats  # (rows, columns) sigma of what may be in gaps
    gap_share: float  # of the area

    @classmethod
    def around(cls, surface: Surface, area: Area, width: float) -> _DenseCells:
        box, points = np.add(area.polygon.bounds, (-width, -width, width, width)), surface.points
        units, (coarsest, finest) = metres_per_unit(points.crs), np.sqrt(np.prod(box[2:] - box[:2]) / _DENSE_CELLS)
        grid = Grid.covering(box, np.clip(0.5 * points.correlation_m / units[0], finest, coarsest))
        fine, totals = Grid.covering(box, surface.grid.cell), np.zeros(3)  # inside: cells, those in gaps, points

        def parts() -> Iterator[tuple[Ints, Floats, Floats]]:
            for window in map(fine.overlap, surface.list_tiles(fine)):
                cells, inside = surface.read(window), cells_inside(window, area.polygon)
                totals[:] += inside.sum(), np.count_nonzero(cells.sigma_gap_m[inside]), cells.count[inside].sum()
                x, y = np.meshgrid(*window.centres())
                gap_m = read_gap_sigmas(surface, window)
                layers = x, y, cells.height_m / units[2], cells.sigma_local_m, gap_m
                values = np.array([one[cells.is_measured | (cells.is_known & inside)] for one in layers])
                cell, on_grid = grid.cell_numbers(values[:2].T)
                yield cell, np.ones(len(cell)), values[:, on_grid]

        count, _, means = average_cells(grid, parts(), 5)
        cells = np.argwhere(count)
        rows, columns = cells[np.argsort(hilbert_index(cells))].T
        found, angle = means[:, rows, columns].T, (rows + 1) ** 2 * (columns + 2)
        found[:, :2] += _TIE_SHARE * grid.cell * np.column_stack([np.cos(angle), np.sin(angle)])
        sigmas_m = found[area.contains(found[:, :2]) & (found[:, 4] == 0.0), 3]
        sigma_m, share = float(np.median(sigmas_m)) if len(sigmas_m) else 0.0, totals[1] / max(totals[0], 1.0)
        return cls(found[:, :3], int(totals[2]), sigma_m, points.correlation_m, grid, np.nan_to_num(means[4]), share)

    def shared_error(self, area_m2: float, off_m: Floats, sector: Ints) -> float:
        """One sigma of the mean height in the area, m, from errors that leaving out single points cannot show.

        Neighbours share the error of their match. Whole patches share that of their photos: how large it is, the
        sectors of the ground around show by their heights `off_m` above its plane.
        """
        of_matches = self.sigma_m * min(1.0, 2.0 * self.correlation_m / np.sqrt(area_m2))
        patches = np.array([np.median(off_m[sector == number]) for number in np.unique(sector)])
        return float(max(of_matches, np.sqrt(np.sum(patches**2) / max(len(patches) - 3, 1))))


def read_gap_sigmas(surface: Surface, window: Grid) -> Singles:
    """The sigmas of gaps in a volume. One beside a wall is its shadow, and holds no more than a pile of its width."""
    cell_m = window.cell * metres_per_unit(surface.points.crs)[0]
    reach = min(round(_SHADOW_M / cell_m), _MOST_SHADOW_CELLS)
    wider = window.padded(reach)
    cells = surface.read(wider)
    square = np.ones((2 * reach + 1,) * 2, np.uint8)
    is_shadow = cv2.dilate(cells.height_m, square) > cells.height_m + _SHADOWING_M
    pile_m = np.float32(_STEEPEST_PILE * cell_m) * gap_distance(cells.sigma_gap_m > 0.0)
    return np.where(is_shadow, np.minimum(cells.sigma_gap_m, pile_m), cells.sigma_gap_m)[wider.slices(window)]


@dataclass(frozen=True)
class _Site:
    """An area with its points, in metres from the corner of its box."""

    area: Area
    xyz: Floats  # (n, 3) in the area, and on the ground around it
    inside: Bools  # (n,)
    cells: Floats  # (m, 2) the middles
    cell_m2: float
    corner: Floats  # (2,) in the CRS
    metres: Floats  # (3,) per unit of the CRS
    dense: _DenseCells | None
    shape_m: Floats  # (k, 2) the _SHAPE of the points in its box; NaN for earlier versions

    @cached_property
    def without_walls(self) -> Floats:
        """(n,) heights of the points. An outline runs along the foot of a wall, so its top does not reach in."""
        inner = self.xyz[self.inside]
        away_m, nearest = KDTree(inner[:, :2]).query(self.xyz[:, :2])
        is_wall = self.xyz[:, 2] - inner[nearest, 2] > _STEEPEST_PILE * away_m + _LOWEST_WALL_M
        return np.where(is_wall, inner[nearest, 2], self.xyz[:, 2])

    @property
    def unseen_m(self) -> Floats:
        """(m,) sigmas of the cells at walls and in gaps."""
        sigma_m = _unseen_error(self.xyz, self.cells)
        if self.dense:
            cell, on_grid = self.dense.grid.cell_numbers(self.cells / self.metres[:2] + self.corner)
            sigma_m[on_grid] = np.maximum(sigma_m[on_grid], self.dense.gap_m.ravel()[cell])
        return sigma_m

    def surface(self, used: Bools) -> Floats:
        """(m,) heights of the cells from some of the points; NaN where none are around."""
        try:
            return LinearNDInterpolator(self.xyz[used, :2], self.without_walls[used])(self.cells)
        except QhullError:
            # The points are on one line.
            return np.full(len(self.cells), np.nan)

    def volumes(self, above_m: Floats) -> Floats:
        """(3,) net, cut and fill from the heights (m,) of the surface above the base."""
        parts = above_m, np.maximum(above_m, 0.0), np.maximum(-above_m, 0.0)
        return np.nanmean(parts, axis=1) * len(self.cells) * self.cell_m2


def measure_each(
    points: PointDataset,
    areas: Sequence[Area],
    scale: ScaleErrors,
    base: VolumeBase | None = None,
    surface: Surface | None = None,
) -> tuple[list[Volume], list[SkippedOutline]]:
    """The volume of each area, and the areas without one. `base` replaces theirs; a raster has the CRS of the points.

    The `surface` says where the map ends. Dense points count through it. Sparse ones are too far apart for cells, and
    are joined by triangles.
    """
    index, ground, work = _PointIndex(points), GroundScale(points.crs), Work()
    if surface or points.is_dense:
        surface = replace(surface or Surface.build(points, work), recent={})
    others = shapely.STRtree([area.polygon for area in areas])
    narrowest = _NARROWEST_M / ground.at(points.middle)[0]
    found: dict[int, Volume | SkippedOutline] = {}
    for number in sorted(range(len(areas)), key=lambda number: points.files_within(areas[number].polygon.bounds)):
        area, (low, high) = areas[number], np.reshape(areas[number].polygon.bounds, (2, 2))
        if surface and _find_unknown_share(surface, area) > _MOST_UNKNOWN:
            found[number] = SkippedOutline(area.name, "over a quarter of it lies where the map has no heights")
            count_item()
            continue
        own_base = area.base if base is None else base
        width = max(_RING_SHARE * float(np.sqrt(np.prod(high - low))), narrowest)
        dense = _DenseCells.around(surface, area, width) if surface and points.is_dense else None
        near = index.within(low - width, high + width)
        xyz = dense.xyz if dense else near[:, :3]
        inside = area.contains(xyz[:, :2])
        ring = _ground_around(area, xyz[:, :2], inside, width, others)
        volume: Volume | str | None = None
        needs_ground = isinstance(own_base, GroundBase)
        if inside.sum() >= _FEWEST_INSIDE and (ring.sum() >= _FEWEST_RING or not needs_ground):
            metres, used = ground.at(xyz[inside].mean(axis=0)), inside | ring | (not needs_ground)
            local = Area(area.name, tuple((corners - low) * metres[:2] for corners in area.rings))
            cells, cell_m2 = _cells(local, int(inside.sum()))
            site = _Site(
                local, (xyz[used] - (*low, 0.0)) * metres, inside[used], cells, cell_m2, low, metres, dense, near[:, 3:]
            )
            volume = _measure(points, site, own_base, scale)
        if isinstance(volume, Volume):
            found[number] = replace(volume, outline_wkt=area.polygon.wkt)
        else:
            counts = f"{inside.sum()} inside, {ring.sum()} on the ground around it that is in no other outline"
            found[number] = SkippedOutline(area.name, volume or f"too few points, or only on a part of it ({counts})")
        count_item()
    ordered = [found[number] for number in range(len(areas))]
    return [one for one in ordered if isinstance(one, Volume)], [one for one in ordered if not isinstance(one, Volume)]


def _find_unknown_share(surface: Surface, area: Area) -> float:
    """Of an area, where the surface has no heights. Far points may lie there, but show no ground."""
    west, south, east, north = box = area.polygon.bounds
    grid = Grid.covering(box, max(east - west, north - south) / _TRIED_CELLS)
    inside = cells_inside(grid, area.polygon)
    if not surface.overview.touches(grid):
        return 1.0
    return float(np.count_nonzero(inside & ~surface.read(grid).is_known) / max(inside.sum(), 1))


def _ground_around(area: Area, xy: Floats, inside: Bools, width: float, others: shapely.STRtree) -> Bools:
    """Which points are near an area and in no other one. An outline around it, such as the site's, does not count."""
    rows = np.flatnonzero(~inside)
    rows = rows[shapely.dwithin(area.polygon, shapely.points(xy[rows]), width)]
    reach = shapely.box(*np.add(area.polygon.bounds, (-width, -width, width, width)))
    near = others.geometries[others.query(reach)]
    for other in near[~shapely.covers(near, area.polygon)]:
        if not len(rows):
            break
        rows = rows[~shapely.contains_xy(other, xy[rows])]
    ring = np.zeros(len(xy), bool)
    ring[rows] = True
    return ring


def _cells(area: Area, n_points: int) -> tuple[Floats, float]:
    """Middles (n, 2) of the cells of an area whose box starts at the origin, and the size of one, m2."""
    size = area.rings[0].max(axis=0)
    wanted_m2 = max(area.polygon.area / np.clip(_CELLS_PER_POINT * n_points, *_CELLS), size.prod() / _MOST_BOX_CELLS)
    counts = np.ceil(size / np.sqrt(wanted_m2))
    cells = (np.stack(np.meshgrid(*map(np.arange, counts)), axis=-1).reshape(-1, 2) + 0.5) * size / counts
    return cells[area.contains(cells)], float(np.prod(size / counts))


def _measure(points: PointDataset, site: _Site, base: VolumeBase, scale: ScaleErrors) -> Volume | str | None:
    """None if the points do not cover the area, and a text for any other problem."""
    heights, ground = site.surface(np.ones(len(site.xyz), bool)), None
    if np.isnan(heights).sum() >= _MOST_MISSING * len(heights):
        return None
    if isinstance(base, GroundBase):
        ground = Ground.around(site.xyz[site.inside], site.xyz[~site.inside])
        if len(np.unique(ground.sector[ground.is_main])) < 2:
            return None
        below = _ground_base(ground, site, base, scale)
    else:
        below = _given_base(points, site, base, heights)
    above = heights - below.heights
    if np.isnan(above).sum() >= _MOST_MISSING * len(above):
        return f"the base has no heights in {np.isnan(below.heights).mean():.0%} of it, or a fill value such as 0"
    if isinstance(base, Path):
        rim = rim_places(site.area.polygon)
        on_map = np.column_stack([rim, replace(site, cells=rim).surface(np.ones(len(site.xyz), bool))])
        doubt = doubt_rim(on_map, _raster_heights(base, site, rim), below.sigma_m, scale.tilt)
    else:
        doubt = _doubt_base(base, ground, site.cells, below.heights, above)
    area_m2, shared_m = float(site.area.polygon.area), 0.0
    if site.dense:
        patches = (
            (ground.off_m[ground.is_main], ground.sector[ground.is_main]) if ground else (np.empty(0), np.empty(0, int))
        )
        shared_m = site.dense.shared_error(area_m2, *patches)
    step_m = _measure_step(site) if ground else 0.0
    found, variance = _integrate(site, heights, below, float(np.hypot(shared_m, step_m)))
    sigma = np.sqrt(variance + found**2 * ((3.0 * scale.map) ** 2 + scale.heights**2))
    (net, cut, fill), (sigma_net, sigma_cut, sigma_fill) = found.tolist(), sigma.tolist()
    doubts = [doubt]
    if step_m:
        doubts.append(f"it lies at a loose piece of the map; the sigma allows for a step of {format_length(step_m)}")
    if site.dense and (share := site.dense.gap_share) > _MOST_FILLED:
        doubts.append(f"{share:.0%} of it is filled, not measured; the sigma allows for what may stand there")
    return Volume(
        site.area.name, net, sigma_net, area_m2, site.dense.n_inside if site.dense else int(site.inside.sum()),
        cut, sigma_cut, fill, sigma_fill, base.name if isinstance(base, Path) else str(base),
        ". ".join(filter(None, doubts)),
    )  # fmt: skip


def _measure_step(site: _Site) -> float:
    """The sigma of a step that the rim of a loose piece may leave between an area and its ground; else 0."""
    if not len(shape_m := site.shape_m[np.isfinite(site.shape_m[:, 0])]):
        return 0.0
    firm_m = np.quantile(shape_m[:, 0], _PIECE_SHARE)
    shared_m2 = np.maximum(shape_m[:, 0] ** 2 - shape_m[:, 1] ** 2, 0.0)
    loose_m = np.quantile(np.sqrt(shared_m2), 1.0 - _PIECE_SHARE)
    return float(loose_m) if loose_m > _LOOSE * firm_m else 0.0


def _ground_base(ground: Ground, site: _Site, base: GroundBase, scale: ScaleErrors) -> BaseSurface:
    if base is GroundBase.OUTLINE:
        return ground.outline_base(site.cells, site.area.polygon)
    if base is GroundBase.LOWEST:
        return ground.lowest_base(site.cells, site.area.polygon, scale.tilt)
    return ground.plane_base(site.cells)


def _given_base(points: PointDataset, site: _Site, base: float | Path, heights: Floats) -> BaseSurface:
    """A base that does not move with the map. So the errors that all points share count, also those along a slope."""
    box = (*site.corner, *(site.area.rings[0].max(axis=0) / site.metres[:2] + site.corner))
    names = ("sigma_x_m", "sigma_y_m", "sigma_z_m", "sigma_local_m")
    parts = [
        np.array([table.column(name).to_numpy() for name in names], np.float64) ** 2
        for table in points.within(box, names)
    ]
    variances = np.concatenate(parts, axis=1)
    x, y, z = np.median(np.maximum(variances[:3] - [[0.0], [0.0], [1.0]] * variances[3], 0.0), axis=1)
    known = np.isfinite(heights)
    east, north = np.linalg.lstsq(site.cells[known] - site.cells[known].mean(axis=0), heights[known], rcond=None)[0]
    given_m = _raster_heights(base, site, site.cells) if isinstance(base, Path) else base * site.metres[2]
    return BaseSurface(np.full(len(heights), given_m), (), float(np.sqrt(z + east**2 * x + north**2 * y)))


def _raster_heights(path: Path, site: _Site, places: Floats) -> Floats:
    return sample_raster(path, places / site.metres[:2] + site.corner, site.metres[2]) * site.metres[2]


def _integrate(site: _Site, heights: Floats, below: BaseSurface, shared_m: float) -> tuple[Floats, Floats]:
    """Net, cut and fill (3,), and their variances without the scale of the map."""
    above = heights - below.heights
    found = site.volumes(above)
    # The points follow a Hilbert curve, so neighbours are in different groups: this shows noise and gaps.
    group = np.where(site.inside, np.arange(len(site.xyz)) % _GROUPS, _GROUPS)
    surfaces = [site.surface(group != number) for number in range(_GROUPS)]
    others = np.array([site.volumes(other - below.heights) for other in surfaces])
    # Triangles cut off tops and fill hollows. In the net volume this cancels; in its parts, fewer points show its size.
    lost = _PARTS * (_GROUPS - 1) * (found - others.mean(axis=0))
    variance = jackknife_variance(others) + lost**2
    if below.variants:
        variance += jackknife_variance([site.volumes(heights - other) for other in below.variants])
    for shift_m in (site.unseen_m, np.hypot(below.sigma_m, shared_m)):
        variance += np.max([(site.volumes(above + sign * shift_m) - found) ** 2 for sign in (-1.0, 1.0)], axis=0)
    # Where the surface is the base, its noise adds 0.4 sigma to both cut and fill. This kernel has that mean there.
    noise_m = max(float(np.sqrt(np.nanmedian(jackknife_variance(surfaces)))), 1e-9)
    of_noise = site.volumes(noise_m / np.sqrt(np.pi) * np.exp(-0.5 * (above / noise_m) ** 2))[0]
    excess = min(of_noise - max(lost[1:].min(), 0.0), found[1:].min())
    return found - _PARTS * excess, variance + _PARTS * (0.5 * of_noise) ** 2


def _doubt_base(base: VolumeBase, ground: Ground | None, cells: Floats, base_m: Floats, above_m: Floats) -> str:
    """Why a base may not suit an area; empty if it does."""
    if ground is None:
        gap_m = np.nanmin(np.abs(above_m))
        doubt = f"the base is at least {gap_m:.0f} m from the surface; check that its heights have the datum of the map"
        return doubt if gap_m > _DISTANT_BASE_M else ""
    (low_m, high_m), thickness_m = ground.relief_m(), float(np.nanmean(np.abs(above_m)))
    limit_m = max(UNEVEN_M, _UNEVEN_SHARE * thickness_m)
    if base is GroundBase.PLANE and max(low_m, high_m) > limit_m:
        part = f"{high_m:.2g} m above" if high_m > low_m else f"{low_m:.2g} m below"
        return (
            f"the ground around it is not one plane: a part lies {part} the base. "
            "On a level floor with walls, use --base lowest; on uneven ground, --base outline"
        )
    if base is GroundBase.OUTLINE and not ground.is_main.all():
        off_m = np.nanmax(np.abs(base_m - ground.plane_at(cells)))
        if low_m > limit_m or off_m > max(UNEVEN_M, thickness_m):
            return (
                "the ground around it has a step, and a corner may be on a wall or a tree. "
                "Move the corners, or on a level floor use --base lowest"
            )
    return ""


def _unseen_error(xyz: Floats, cells: Floats) -> Floats:
    """(m,) sigmas of the cells under steep or wide triangles, m: a wall may stand anywhere between its points."""
    triangles = Delaunay(xyz[:, :2])
    corners = xyz[triangles.simplices]
    edges = corners - np.roll(corners, 1, axis=1)
    normal, longest = np.cross(edges[:, 0], edges[:, 1]), np.linalg.norm(edges[..., :2], axis=2).max(axis=1)
    steep = np.hypot(normal[:, 0], normal[:, 1]) > _STEEPEST_PILE * np.abs(normal[:, 2])
    # Across a gap, the surface may keep the height of either side.
    share = np.where(longest > _GAP_EDGES * np.median(longest), 0.5, steep / np.sqrt(12.0))
    under = triangles.find_simplex(cells)
    return np.where(under >= 0, (share * np.ptp(corners[..., 2], axis=1))[under], 0.0)


def no_volume_error(skipped: Sequence[SkippedOutline]) -> EmptyResultError:
    """The error for outlines that cannot be measured."""
    return EmptyResultError(
        "E-VOLUME-02", "cannot measure the volumes",
        found="; ".join(f"{one.name}: {one.problem}" for one in skipped[:5]),
        expected="points all over the area and around it",
        hint="draw the outline around the pile, on ground that the map covers",
    )  # fmt: skip
