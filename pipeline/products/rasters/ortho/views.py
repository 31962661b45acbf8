"""A coarse model of the whole site: its extent, its heights, and how well each photo shows each part of it."""

from __future__ import annotations

import math
from collections.abc import Callable, Mapping, Sequence
from dataclasses import dataclass, replace
from functools import partial
from pathlib import Path
from typing import Any

import cv2
import numpy as np
import pyarrow as pa

from epitransfer.pipeline.core.errors import EmptyResultError
from epitransfer.pipeline.core.flight import Flight, FramePair, frames_of_pairs, numpy_column, numpy_columns
from epitransfer.pipeline.core.geodesy.crs import FrameTransform
from epitransfer.pipeline.core.geodesy.units import metres_per_unit
from epitransfer.pipeline.core.geometry.arrays import Bools, Bytes, Floats, Singles
from epitransfer.pipeline.core.points.geoparquet import PointDataset
from epitransfer.pipeline.core.points.selection import map_tables
from epitransfer.pipeline.core.workers.work import Work
from epitransfer.pipeline.depth.estimation import FEWEST_DEPTHS
from epitransfer.pipeline.inputs.images.fixed_pattern import shows_scene
from epitransfer.pipeline.products.rasters.coverage import SiteOutline
from epitransfer.pipeline.products.rasters.grid import Grid, Relief
from epitransfer.pipeline.products.rasters.gridding import average_cells, disc, fill_gaps, find_outline, resample
from epitransfer.pipeline.products.rasters.ortho.drape import crop, enclose
from epitransfer.pipeline.products.rasters.placed_photos import PlacedPhoto, place_photos
from epitransfer.pipeline.products.rasters.surface import Surface
from epitransfer.pipeline.products.rasters.unseen import DepthMap

SITE_COLUMNS = ("x", "y", "z", "quality", "sigma_x_m", "sigma_y_m", "depth_m")
"""The columns of the points that `view_site` needs."""
_SAMPLE_COLUMNS = (*SITE_COLUMNS, "sigma_z_m")

# Enough for several in each cell, also with little overlap.
_POINTS_PER_PHOTO, _MOST_POINTS = 4_000, 1_500_000
_CELLS_PER_PHOTO = 32  # along its longer side
_MOST_CELLS = 4_000_000
# Among sparse points, bays as wide as a photo belong to the site: woods have hardly any. Among dense ones, a wide bay
# may hold a house that has no height.
_BAY_CELLS, _DENSE_BAY_CELLS = _CELLS_PER_PHOTO // 2, _CELLS_PER_PHOTO // 4
# The outline loses the spurs that fill less than this share of a Gaussian with this sigma. A right angle stays.
_SMOOTH_SHARE, _SMOOTH_CELLS = 0.38, 1.5
_MARGIN_CELLS = 8
# Views that are flatter than `_FLATTEST_RAD`, or `_COARSEST` times coarser than usual, only smear the ground.
_FLATTEST_RAD, _COARSEST = np.radians(70.0), 5.0
# The rim is seen at less than this angle below the horizon, and at less than this share of that of the best places.
_RIM_RAD, _RIM_SHARE = np.radians(30.0), 0.5
_RIM_CELLS = 6  # radius of the bays that it may not cut
_LEAST_SHARE = 0.1  # of the points, that the other views must show
# Within this share of its size from its border, a photo loses its rank.
_BORDER_SHARE = 0.08
# On a roof above `_LOWEST_ROOF_M`, one photo is taken unless another is `_ROOF_MERIT` times as good.
_LOWEST_ROOF_M, _ROOF_MERIT = 2.0, 1.5


@dataclass(frozen=True, slots=True)
class GroundView:
    """What a photo shows of the site; the arrays belong to the cells of `window`."""

    photo: PlacedPhoto
    window: Grid
    pixels: Singles  # (rows, columns, 2)
    inset: Singles  # as `PlacedPhoto.inset`; 0 where it shows nothing of the site
    merit: Singles  # higher for a steeper and finer view
    resolution: float  # size of its finer pixels on the ground, in the unit of the map
    gain: Singles | None = None  # (rows, columns, 3) factors that balance its exposure
    look_at: Callable[[Floats], tuple[Bools, Bools]] | None = None  # that of its `DepthMap`
    lenses: tuple[PlacedPhoto, ...] = ()  # of a rig: the photo of each band, which gives the values instead

    @property
    def measuring_photo(self) -> PlacedPhoto:
        """The photo that gives the first band."""
        return self.lenses[0] if self.lenses else self.photo

    def of_lens(self, photo: PlacedPhoto) -> GroundView:
        """The view with the photo of one of its lenses; the arrays stay."""
        return replace(
            self, photo=photo, resolution=self.resolution * self.photo.camera.focal_px / photo.camera.focal_px
        )

    def contains(self, places: Floats) -> Bools:
        """Whether places (n, 3) lie within the photo and those of its lenses, to a few pixels, and in no mask."""
        inside = places[:, 2] < self.photo.centre[2]
        for photo in (self.photo, *self.lenses):
            pixels, size = photo.simplify().project(places), (photo.camera.width, photo.camera.height)
            inside &= photo.camera.contains(pixels) & shows_scene(photo.image, pixels, size)
        return inside

    def least_px(self, pixel: float) -> int:
        """The longer side that the photo needs for pixels of this size on the ground."""
        return math.ceil(0.9 * max(self.photo.camera.width, self.photo.camera.height) * self.resolution / pixel)


@dataclass(frozen=True, slots=True)
class CoarseSite:
    """The site on a coarse grid."""

    grid: Grid
    height: Singles  # without gaps, in the unit of x and y
    sigma_m: Singles  # of the horizontal position of the points
    overlap: Singles  # number of photos that contain each cell; 0 outside the site
    views: tuple[GroundView, ...]
    units_m: Floats  # (3,) of x, y and z of the CRS
    resolution: float  # usual size of a pixel on the ground, in the unit of x and y
    spacing: float  # usual distance between the points, likewise
    share: float  # of the points that lie in the site
    relief: Relief  # heights in finer cells, which keep the walls

    @property
    def outline(self) -> SiteOutline:
        """The cells that belong to the site."""
        return SiteOutline(self.grid, self.overlap > 0.0)

    def covers(self, grid: Grid) -> Bools:
        """Which cells of a finer grid belong to the site."""
        return self.outline.covers(grid)

    def subset(self, box: tuple[float, ...]) -> CoarseSite:
        """What the work on a box within the site needs."""
        window = crop(self.grid, tuple(box + 2.0 * self.grid.cell * np.array([-1, -1, 1, 1]))) or self.grid
        at, views = self.grid.slices(window), tuple(view for view in self.views if crop(window, view.window.box))
        # Anything between the box and a camera can hide it.
        ends = np.array([box[:2], box[2:], *(view.photo.centre[:2] for view in views)])
        wide = crop(self.relief.grid, (*ends.min(axis=0), *ends.max(axis=0))) or self.relief.grid
        relief = Relief(wide, self.relief.height[self.relief.grid.slices(wide)])
        return replace(
            self, grid=window, height=self.height[at], sigma_m=self.sigma_m[at], overlap=self.overlap[at], views=views,
            relief=relief,
        )  # fmt: skip


def mapped_frames(depths: Mapping[tuple[Any, ...], int], pairs: Mapping[str, FramePair]) -> list[str]:
    """The frames that gave depths, from the numbers of depths by pair_id, method and kept."""
    good = {name for (name, _, kept), count in depths.items() if kept and count >= FEWEST_DEPTHS}
    return sorted(frames_of_pairs(pair for name, pair in pairs.items() if name in good))


def sample_points(points: PointDataset, columns: Sequence[str], most: int, work: Work | None = None) -> pa.Table:
    """About `most` points or fewer; they are stored along a curve, so every n-th one shows all parts."""
    return pa.concat_tables(map_tables(partial(_thin_out, math.ceil(points.rows / most)), points, columns, work))


def _thin_out(step: int, table: pa.Table) -> pa.Table:
    return table if step == 1 else table.take(np.arange(0, len(table), step))


def view_site(
    flight: Flight,
    transform: FrameTransform,
    sample: pa.Table,
    total: int,
    relief: Relief,
    surface: Surface | None = None,
) -> CoarseSite:
    """The site from an even sample of its `total` points, and the relief of the surface.

    The `surface` itself gives the outline, if it has one or is dense.
    Raises an EmptyResultError if no photo looks down on it.
    """
    units_m = metres_per_unit(transform.crs)
    if not flight.refined_poses:
        raise _no_ground("no photo is mapped")
    xy = numpy_columns(sample, ("x", "y"))
    distance = float(np.median(numpy_column(sample, "depth_m")) / units_m[0])
    fields = [max(camera.width, camera.height) / camera.focal_px for camera in flight.cameras.values()]
    low, high = np.array([(xy[:, axis].min(), xy[:, axis].max()) for axis in range(2)]).T
    finest = np.sqrt(np.prod(high - low) / _MOST_CELLS)
    cell = max(distance * np.median(fields) / _CELLS_PER_PHOTO, finest)
    grid = Grid.covering((*low, *high), float(cell)).padded(_MARGIN_CELLS)
    cells, _ = grid.cell_numbers(xy)
    sigma = np.hypot(numpy_column(sample, "sigma_x_m"), numpy_column(sample, "sigma_y_m"))
    count, _, means = average_cells(grid, [(cells, np.ones(len(cells)), sigma[None])], 1)
    height, sigma_m = (
        np.asarray(cv2.medianBlur(layer.astype(np.float32), 3), np.float32)
        for layer in (resample(relief.height, relief.grid, grid), fill_gaps(means[0])[0])
    )
    covered = _outline(count > 0, grid, surface)
    ground = np.dstack([*np.meshgrid(*grid.centres()), height])
    limits = (float(height.min()), float(height.max()), _COARSEST * distance)
    found = (_view(photo, grid, ground, covered, limits) for photo in place_photos(flight, transform))
    views = tuple(view for view in found if view)
    overlap = np.zeros(grid.shape, np.float32)
    for view in views:
        overlap[grid.slices(view.window)] += view.inset > 0.0
    if surface and surface.points.is_dense and not surface.site:
        # Where only one photo looks, nothing can be measured.
        overlap *= (overlap > 1.0) | (count > 0)
    if (share := count[overlap > 0.0].sum() / len(cells)) < _LEAST_SHARE:
        raise _no_ground(f"the photos look down on only {share:.0%} of the points")
    apart = float(cell / np.sqrt(np.median(count.ravel()[cells])))
    spacing = apart * math.sqrt(sample.num_rows / total)
    resolution = float(np.median([view.resolution for view in views]))
    return CoarseSite(grid, height, sigma_m, overlap, views, units_m, resolution, spacing, float(share), relief)


def outline_surface(
    flight: Flight, transform: FrameTransform, points: PointDataset, surface: Surface, work: Work
) -> CoarseSite:
    """The site of a flight as its orthophoto shows it.

    Unless `points` are only a part of those of the surface, it reads none of them again.
    """
    if points.area is None:
        sample = sample_surface_points(surface, len(flight.images), work)
    else:
        sample = _sample_site(points, len(flight.images), work)
    site = view_site(flight, transform, sample, points.rows, surface.relief, surface)
    if not surface.site:
        return trim_rim(site)
    return replace(site, overlap=np.maximum(site.overlap, 1.0) * _outline(site.overlap > 0.0, site.grid, surface))


def sample_surface_points(surface: Surface, photos: int, work: Work | None = None) -> pa.Table:
    """Enough points for the site of so many photos, with `SITE_COLUMNS` and sigma_z_m. The surface keeps them."""
    # Single precision holds only distances within the site.
    origin = np.zeros(len(_SAMPLE_COLUMNS))
    origin[:2] = surface.grid.west, surface.grid.north
    if (stored := surface.store.load("sample")) is None:
        values = numpy_columns(_sample_site(surface.points, photos, work), _SAMPLE_COLUMNS) - origin
        stored = surface.store.save("sample", values.T.astype(np.float32))
    return pa.table(dict(zip(_SAMPLE_COLUMNS, stored + origin[:, None], strict=True)))


def _sample_site(points: PointDataset, photos: int, work: Work | None) -> pa.Table:
    return sample_points(points, _SAMPLE_COLUMNS, min(_POINTS_PER_PHOTO * max(photos, 1), _MOST_POINTS), work)


def trim_rim(site: CoarseSite) -> CoarseSite:
    """The site without the rim that all photos see at a flat angle, unless they see most of the site like that."""
    steepest, (x, y) = np.zeros(site.grid.shape), site.grid.centres()
    for view in site.views:
        (rows, columns), (east, north, up) = site.grid.slices(view.window), view.photo.centre
        angle = np.arctan2(up - site.height[rows, columns], np.hypot(x[columns] - east, y[rows, None] - north))
        steepest[rows, columns] = np.maximum(steepest[rows, columns], angle * (view.inset > 0.0))
    least = find_rim_angle(steepest[site.overlap > 0.0])
    inside = find_outline(steepest > least, _RIM_CELLS) & find_outline(site.overlap > 0.0, 2)
    smooth = inside & (cv2.GaussianBlur(inside.astype(np.float32), (0, 0), _SMOOTH_CELLS) > _SMOOTH_SHARE)
    # Places that no photo shows belong to the site if it encloses them.
    return replace(site, overlap=np.maximum(site.overlap, 1.0) * (smooth if smooth.any() else inside))


def find_rim_angle(steepest_rad: Floats) -> float:
    """The angle below the horizon at which the rim of a site begins, from the steepest view of each place (n,)."""
    return min(_RIM_RAD, _RIM_SHARE * float(np.quantile(steepest_rad, 0.9)))


def add_depth_maps(site: CoarseSite, maps: Sequence[DepthMap], cache: Path) -> CoarseSite:
    """The site whose views know what their depth maps say of hidden places; `cache` has the previews."""
    tests = {one.photo.image: partial(one.look_at, cache=cache) for one in maps}
    return replace(site, views=tuple(replace(view, look_at=tests.get(view.photo.image)) for view in site.views))


def find_raised_cells(site: CoarseSite) -> Bytes:
    """1 for the cells of houses and trees."""
    ground = cv2.morphologyEx(site.height, cv2.MORPH_OPEN, disc(_CELLS_PER_PHOTO // 4))
    return np.asarray(site.height - ground > _LOWEST_ROOF_M / site.units_m[0], np.uint8)


def keep_roofs_whole(site: CoarseSite) -> CoarseSite:
    """Raises the merit of the best photo of each house or tree on it, so that seams go around it."""
    raised = find_raised_cells(site)
    count, roofs = cv2.connectedComponents(raised, connectivity=4)
    # The edge of a roof may lie in the next cell.
    roofs = np.where(raised, roofs, cv2.dilate(roofs.astype(np.float32), np.ones((3, 3), np.uint8))).astype(np.int64)
    best, winner = np.zeros(count), np.full(count, -1)
    for number, view in enumerate(site.views):
        merit = np.bincount(
            roofs[site.grid.slices(view.window)].ravel(), (view.merit * (view.inset > 0.0)).ravel(), count
        )
        winner[merit > best], best = number, np.maximum(best, merit)
    winner[0] = -1
    won = (winner[roofs[site.grid.slices(view.window)]] == number for number, view in enumerate(site.views))
    factors = (np.where(mask, np.float32(_ROOF_MERIT), np.float32(1.0)) for mask in won)
    return replace(
        site,
        views=tuple(replace(view, merit=view.merit * factor) for view, factor in zip(site.views, factors, strict=True)),
    )


def _no_ground(found: str) -> EmptyResultError:
    return EmptyResultError(
        "E-ORTHO-01",
        "the flight shows no ground for an orthophoto",
        found=found,
        expected="overlapping photos that look down",
        hint="the points can be exported: epitransfer export RUN --to points.laz",
    )


def _outline(has_points: Bools, grid: Grid, surface: Surface | None) -> Bools:
    """The cells between the points, with ponds and plain roofs, but without stray points."""
    if surface and surface.site:
        return resample(np.pad(surface.site.inside, 1), surface.site.grid.padded(1), grid) > 0.5
    bay_cells = _BAY_CELLS
    if surface and surface.points.is_dense and (is_known := surface.overview.measure_share(grid) > 0.5).any():
        has_points, bay_cells = is_known, _DENSE_BAY_CELLS
    closed = find_outline(has_points, bay_cells).astype(np.uint8)
    solid = cv2.bitwise_and(closed, cv2.dilate(cv2.erode(closed, disc(2)), disc(5)))
    return np.asarray(solid if solid.any() else closed) > 0


def _view(
    photo: PlacedPhoto, grid: Grid, ground: Floats, covered: Bools, limits: tuple[float, float, float]
) -> GroundView | None:
    """`ground` (rows, columns, 3) are the places of the grid; `limits` their lowest and highest, and a distance."""
    window = crop(grid, _footprint(photo.simplify(), *limits, margin=3.0 * grid.cell))
    if window is None:
        return None
    places = ground[grid.slices(window)]
    pixels, sight = photo.simplify().project(places), places - photo.centre
    distance = np.sqrt(np.einsum("ijk,ijk->ij", sight, sight))
    steepness = np.maximum(-sight[..., 2] / distance, 0.0)
    usable = covered[grid.slices(window)] & (steepness > np.cos(_FLATTEST_RAD)) & (distance < limits[2])
    inset = photo.inset(pixels)
    shown = usable & (inset > 0.0)
    if not shown.any():
        return None
    merit = steepness**3 * np.sqrt(photo.camera.focal_px / distance) * np.clip(inset / _BORDER_SHARE, 0.2, 1.0)
    central = shown & (inset >= 0.5 * inset[shown].max())
    depth_m, unit_m = np.median(sight[central] @ photo.cam_from_map[2]), np.linalg.norm(photo.cam_from_map[:, 0])
    resolution = float(depth_m / unit_m) / photo.camera.focal_px
    tight = crop(window, enclose(window, shown).padded(2).box) or window
    layers = (np.where(shown[..., None], pixels, 0.0), inset * shown, merit)
    in_photo, inside, rank = (layer[window.slices(tight)].astype(np.float32) for layer in layers)
    return GroundView(photo, tight, in_photo, inside, rank, resolution)


def _footprint(photo: PlacedPhoto, lowest: float, highest: float, farthest: float, margin: float) -> tuple[float, ...]:
    """A box around all that a photo can show between two heights."""
    camera = photo.camera
    pixels = np.mgrid[0:1:5j, 0:1:5j].reshape(2, -1).T * (camera.width, camera.height)
    rays = camera.rays(pixels) @ np.linalg.inv(photo.cam_from_map).T
    if np.isnan(rays).any():
        # The corners of a very wide lens have no rays: look all around.
        rays = np.vstack([np.eye(3), -np.eye(3)])
    rays /= np.linalg.norm(rays, axis=1, keepdims=True)
    drops = np.maximum(photo.centre[2] - np.array([[lowest], [highest]]), 0.0)
    lengths = np.minimum(drops / np.maximum(-rays[:, 2], np.cos(_FLATTEST_RAD)), farthest)
    ends = (photo.centre + lengths[..., None] * rays).reshape(-1, 3)[:, :2]
    return (*(ends.min(axis=0) - margin), *(ends.max(axis=0) + margin))
