"""What the depth maps say of places without points: how high the surface may be there, and how high it probably is."""

from __future__ import annotations

from collections.abc import Sequence
from dataclasses import dataclass
from functools import lru_cache, partial
from pathlib import Path

import cv2
import numpy as np

from pipeline.engine.digests import digest_json
from pipeline.engine.work import Work
from pipeline.flight import Flight
from pipeline.geodesy.crs import FrameTransform
from pipeline.geometry.arrays import AnyArray, Bools, Floats, Ints, Singles
from pipeline.images.cache import read_preview
from pipeline.images.image_files import ImageFile
from pipeline.images.reading import to_full_pixels
from pipeline.rasters.array_store import ArrayStore
from pipeline.rasters.grid import Grid
from pipeline.rasters.gridding import disc
from pipeline.rasters.placed_photos import PlacedPhoto, place_photos
from pipeline.stereo.depth_files import depth_map_path, read_depth_map

# Every second row and column gives a ray.
_STRIDE = 2
# A depth whose sigma exceeds the usual one by more than this share of it is a guess across an edge or a tree.
_GUESS_SIGMA = 0.04
# A ray counts as measured if it ends at the points, with at most this multiple of the usual sigma of such rays.
_USUAL_SIGMAS = 1.5
# Maps agree on a height within this share of their depth.
_SAME_SHARE = 0.01
# A hole fills most of a square of this size. Depths are continued in steps of this share, from this least one.
_HOLE_PX, _LEVEL_SHARE, _LEAST_M = 31, 0.03, 1e-3
# What has less than this share of the depth of a place is another surface.
_NEARER_SHARE = 0.85
# Directions around a camera, and the most steps along one.
_SPOKES, _MOST_RINGS = 1024, 2048


@dataclass(frozen=True, slots=True)
class DepthMap:
    """The file with the depths of a photo."""

    path: Path
    photo: PlacedPhoto
    store: ArrayStore = ArrayStore(())  # keeps the depths in its holes

    def look_at(self, places: Floats, cache: Path) -> tuple[Bools, Bools]:
        """Whether places (n, 3) lie in a hole of this map, and whether something much nearer probably covers them."""
        photo, depth_m = self.photo, _load_holes(self.path, self.photo.image, cache, self.store)
        size = np.array(depth_m.shape[::-1])
        pixels = np.nan_to_num(photo.simplify().project(places)) * size / (photo.camera.width, photo.camera.height)
        u, v = np.clip(pixels, 0, size - 1).astype(np.int64).T
        share = depth_m[v, u] / ((places - photo.centre) @ photo.cam_from_map[2])
        return np.isfinite(share), share < _NEARER_SHARE


def list_depth_maps(flight: Flight, transform: FrameTransform, folder: Path) -> list[DepthMap]:
    """Those that exist in a folder."""
    flight = flight.subset(name for name in flight.refined_poses if depth_map_path(folder, name).is_file())
    photos = place_photos(flight, transform) if flight.refined_poses else ()
    return [DepthMap(depth_map_path(folder, name), one) for name, one in zip(flight.refined_poses, photos, strict=True)]


@dataclass(frozen=True, slots=True)
class _Sight:
    """What one depth map shows. Heights have the unit of x and y."""

    window: Grid
    lowest_ray: Singles  # (rows, columns); infinite without one
    cells: Ints  # (n,) those without points in which it has a depth
    heights: Floats  # (2, n) the highest there, and within what another map would agree


def search_gaps(grid: Grid, measured: AnyArray, maps: Sequence[DepthMap], work: Work) -> tuple[Singles, Singles]:
    """The lowest ray above each cell, and the height on which most maps agree, or NaN.

    `measured` (rows, columns) is the height of the points, or NaN. Heights have the unit of x and y.
    """
    lowest_ray, cells, heights = np.full(grid.shape, np.inf, np.float32), [], []
    for sight in work.map_each(partial(_look, grid, measured), maps, "gaps of the surface"):
        at = grid.slices(sight.window)
        lowest_ray[at] = np.minimum(lowest_ray[at], sight.lowest_ray)
        cells.append(sight.cells)
        heights.append(sight.heights)
    # Nothing reaches above the cameras.
    lowest_ray[np.isinf(lowest_ray)] = np.median([one.photo.centre[2] for one in maps])
    return lowest_ray, _agree(grid, np.concatenate(cells), *np.hstack(heights))


def _is_fair(shares: Singles) -> Bools:
    """Which depths are no wild guesses, by their sigmas as shares of them. Much of each comes from poses and lens."""
    known = shares[np.isfinite(shares)]
    return shares < np.hypot(np.quantile(known, 0.25) if known.size else 0.0, _GUESS_SIGMA)


@lru_cache(maxsize=64)
def _load_holes(path: Path, image: ImageFile, cache: Path, store: ArrayStore) -> Singles:
    kept = store.load(name := f"holes_{digest_json([image.sha256, path.name])[:16]}")
    return store.save(name, continue_depths(path, image, cache)) if kept is None else kept


def continue_depths(path: Path, image: ImageFile, cache: Path) -> Singles:
    """Rough depths (height, width) in the wide holes of a depth map, m; infinite elsewhere.

    Each surface goes on up to the next edge in the photo. So a roof is known to go on where only one photo sees it.
    """
    depth_m, sigma_m = (layer[::_STRIDE, ::_STRIDE] for layer in read_depth_map(path))
    in_hole = cv2.dilate(cv2.medianBlur(np.isnan(depth_m).view(np.uint8), _HOLE_PX), disc(_HOLE_PX // 2)) > 0
    levels: AnyArray = np.where(_is_fair(sigma_m / depth_m), np.log(depth_m / _LEAST_M) / _LEVEL_SHARE, 0.0).astype(
        np.int32
    )
    levels = cv2.watershed(cv2.resize(read_preview(image, cache), depth_m.shape[::-1]), levels)
    # Lines between the levels have none.
    levels = np.where(levels > 0, levels, cv2.dilate(levels.astype(np.float32), np.ones((3, 3), np.uint8)))
    return np.where(in_hole & (levels > 0), _LEAST_M * np.exp(_LEVEL_SHARE * levels), np.inf).astype(np.float32)


def _look(grid: Grid, measured: Singles, depth_map: DepthMap) -> _Sight:
    photo, (depth_m, sigma_m) = depth_map.photo, read_depth_map(depth_map.path)
    pixels = _STRIDE * np.argwhere(_is_fair((sigma_m / depth_m)[::_STRIDE, ::_STRIDE]))
    depths_m, shares = depth_m[*pixels.T], sigma_m[*pixels.T] / depth_m[*pixels.T]
    in_photo = to_full_pixels(
        pixels[:, ::-1].astype(np.float64), depth_m.shape[::-1], (photo.camera.width, photo.camera.height)
    )
    sights = np.nan_to_num((photo.camera.rays(in_photo) * depths_m[:, None]) @ np.linalg.inv(photo.cam_from_map).T)
    cell, on_grid = grid.cell_numbers(photo.centre + sights)
    sights, shares = sights[on_grid], shares[on_grid]
    height, same = photo.centre[2] + sights[:, 2], _SAME_SHARE * np.linalg.norm(sights, axis=1)
    off = np.abs(height - measured.ravel()[cell])
    is_firm = off < same
    if is_firm.any():
        is_firm &= shares < _USUAL_SIGMAS * np.median(shares[is_firm])
    gaps = np.flatnonzero(np.isnan(off))
    gaps = gaps[np.argsort(-height[gaps])]
    top = gaps[np.unique(cell[gaps], return_index=True)[1]]
    window, lowest_ray = _find_lowest_rays(grid, photo.centre, sights[is_firm])
    return _Sight(window, lowest_ray, cell[top], np.array([height[top], same[top]]))


def _find_lowest_rays(grid: Grid, eye: Floats, sights: Floats) -> tuple[Grid, Singles]:
    """A window, and the height of the lowest of some rays (n, 3) from an eye above each of its cells.

    Along each spoke from the foot of the eye, the lowest ray is the steepest of those that end farther out.
    """
    ends = np.vstack([eye, eye + sights])[:, :2]
    window = grid.overlap(Grid.covering((*ends.min(axis=0), *ends.max(axis=0)), grid.cell))
    radii = np.hypot(*sights[:, :2].T)
    step = max(grid.cell, radii.max(initial=0.0) / _MOST_RINGS)
    rings = int(radii.max(initial=0.0) / step) + 1

    def locate(east: AnyArray, north: AnyArray) -> tuple[Ints, Ints]:
        spoke = np.floor(np.arctan2(north, east) * (_SPOKES / (2.0 * np.pi))).astype(np.int64) % _SPOKES
        return np.minimum(np.hypot(east, north) / step, rings).astype(np.int64), spoke

    slopes = np.full((rings + 1, _SPOKES), np.inf)
    np.minimum.at(slopes, locate(*sights[:, :2].T), sights[:, 2] / np.maximum(radii, 0.5 * step))
    slopes = np.minimum.accumulate(slopes[::-1])[::-1]
    x, y = window.centres()
    east, north = (x - eye[0]).astype(np.float32), (y[:, None] - eye[1]).astype(np.float32)
    drop = slopes[locate(east, north)] * np.maximum(np.hypot(east, north), 0.5 * step)
    return window, (eye[2] + drop).astype(np.float32)


def _agree(grid: Grid, cells: Ints, heights: Floats, same: Floats) -> Singles:
    """(rows, columns) the middle of the most heights that agree in each cell, if these are at least two; else NaN."""
    agreed = np.full(grid.shape, np.nan, np.float32)
    if not len(cells):
        return agreed
    # One line holds all cells, one after the other.
    line = cells * (np.ptp(heights) + 2.0 * same.max()) + heights
    order = np.argsort(line, kind="stable")
    cells, heights, line = cells[order], heights[order], line[order]
    count = np.searchsorted(line, line + same[order]) - np.arange(len(line))
    best = np.argsort(count, kind="stable")
    best = best[count[best] > 1]
    # The last of several values for a cell stays.
    agreed.flat[cells[best]] = 0.5 * (heights[best + (count[best] - 1) // 2] + heights[best + count[best] // 2])
    return agreed
