"""What the depth maps say of places without points: how high the surface may be, and which of them hold a tree."""

from __future__ import annotations

import math
from collections.abc import Sequence
from contextlib import suppress
from dataclasses import dataclass, replace
from functools import partial
from pathlib import Path

import cv2
import numpy as np
from scipy import ndimage

from epitransfer.pipeline.core.errors import InputError
from epitransfer.pipeline.core.files.digests import digest_json
from epitransfer.pipeline.core.flight import Flight, ImageFile
from epitransfer.pipeline.core.geodesy.crs import FrameTransform
from epitransfer.pipeline.core.geometry.arrays import AnyArray, Bools, Floats, Ints, Singles
from epitransfer.pipeline.core.workers.work import Work
from epitransfer.pipeline.depth.depth_files import (
    depth_map_path,
    local_sigma_path,
    read_depth_map,
    read_local_sigma,
)
from epitransfer.pipeline.inputs.images.cache import read_preview
from epitransfer.pipeline.inputs.images.reading import to_full_pixels
from epitransfer.pipeline.products.rasters.array_store import ArrayStore
from epitransfer.pipeline.products.rasters.grid import Grid
from epitransfer.pipeline.products.rasters.gridding import disc, fill_gaps, find_wide_gaps, gap_distance, resample
from epitransfer.pipeline.products.rasters.placed_photos import PlacedPhoto, place_photos

# Along the longer side of a depth map; a usual one gives a ray in every second row and column.
_MOST_RAYS = 700
# Between so many of them, a lens bends rays by much less than a pixel.
_LATTICE = 4
# A depth whose sigma exceeds the usual one by more than this share of it is a guess across an edge or a tree.
_GUESS_SIGMA = 0.04
# A ray counts as measured if it ends at the points, with at most this multiple of the usual sigma of such rays.
_USUAL_SIGMAS = 1.5
# Maps agree on a height within this share of their depth.
_SAME_SHARE = 0.01
# The search gives a place with texture but no match at least this sigma, as a share of the depth.
_UNMATCHED_SIGMA = 0.3
# Two maps may share a wrong guess, or fail where each hides the ground from the other.
_SURE_MAPS = 3
# A bough is this wide. A crown has more points than fit on one, and reaches so far over the ground that was measured.
_BOUGH_M = 1.0
# In the fine cells of a room, wider filters would be slow.
_MOST_BOUGH_CELLS = 10
# A tree is at least so high, and at most so many times as high as it is wide.
_LOWEST_TREE_M, _MOST_SLENDERNESS = 3.0, 2.0
# This share of a patch lies below its ground. Points below the second share of its rays are no top, but chance.
_GROUND_SHARE, _TOP_SHARE = 0.1, 0.7
# The sigma of a crown, as a share of the height of its tree.
_CROWN_SIGMA = 0.08
# A hole fills most of a square of this size. Depths are continued in steps of this share, from this least one.
_HOLE_PX, _LEVEL_SHARE, _LEAST_M = 31, 0.03, 1e-3
# What has less than this share of the depth of a place is another surface.
_NEARER_SHARE = 0.85
# Directions around a camera, and the most steps along one.
_SPOKES, _MOST_RINGS = 1024, 2048
_NO_STORE = ArrayStore(())


@dataclass(frozen=True, slots=True)
class DepthMap:
    """The file with the depths of a photo."""

    path: Path
    photo: PlacedPhoto
    store: ArrayStore = _NO_STORE  # keeps the depths in its holes
    previews: Path | None = None  # the cache of the run; with it, `survey_gaps` fills the store
    local: Path | None = None  # its local sigmas, which show where it is only drawn from other maps

    @property
    def name(self) -> str:
        """Its name in the store."""
        return f"holes_{digest_json([self.photo.image.sha256, self.path.name])[:16]}"

    def look_at(self, places: Floats, cache: Path) -> tuple[Bools, Bools]:
        """Whether places (n, 3) lie in a hole of this map, and whether something much nearer probably covers them."""
        photo, depth_m = self.photo, self.store.load(self.name)
        if depth_m is None:
            depth_m = self.store.save(self.name, _continue_depths(_Depths.read(self.path), photo.image, cache))
        in_camera, (rows, columns) = photo.to_camera(places), depth_m.shape
        pixels = photo.simplify().camera.resize(columns, rows).project(in_camera).T + 0.5
        u, v = (
            np.fmin(np.fmax(at, 0.0), n - 1).astype(np.int64) for at, n in zip(pixels, (columns, rows), strict=True)
        )
        share = depth_m.take(v * columns + u) / in_camera[:, 2]
        return np.isfinite(share), share < _NEARER_SHARE


def list_depth_maps(flight: Flight, transform: FrameTransform, folder: Path) -> list[DepthMap]:
    """Those that exist in a folder."""
    flight = flight.subset(name for name in flight.refined_poses if depth_map_path(folder, name).is_file())
    photos = place_photos(flight, transform) if flight.refined_poses else ()
    return [
        DepthMap(depth_map_path(folder, name), one, local=local_sigma_path(folder, name))
        for name, one in zip(flight.refined_poses, photos, strict=True)
    ]


@dataclass(frozen=True, slots=True)
class _Sight:
    """What one depth map shows. Heights have the unit of x and y."""

    window: Grid
    lowest_ray: Singles  # (rows, columns); infinite without one
    cells: Ints  # (n,) those without points in which it has a depth
    heights: Floats  # (3, n) the highest there, within what another map would agree, and its local sigma
    unmatched: Ints  # the cells behind its pixels with texture but no match
    leans: Singles  # (2, m) from these back to the photo: east and north for each unit of height


def find_eye_height(maps: Sequence[DepthMap]) -> float:
    """The median height of the photos, in the unit of x and y; NaN without any."""
    return float(np.median([one.photo.centre[2] for one in maps] or np.nan))


def survey_gaps(grid: Grid, measured: AnyArray, maps: Sequence[DepthMap], work: Work) -> Singles:
    """(5, rows, columns) the lowest ray; the height on which most maps agree, or NaN; and the three `failures`.

    These are the number of maps that could not match what stands before a cell, and the sums of their `leans`.
    `measured` (rows, columns) is the height of the points, or NaN. Heights have the unit of x and y.
    """
    lowest_ray, cells, heights = np.full(grid.shape, np.inf, np.float32), [], []
    failures = np.zeros((3, *grid.shape), np.float32)
    for sight in work.map_each(partial(_look, grid, measured), maps, "gaps of the surface"):
        at = grid.slices(sight.window)
        lowest_ray[at] = np.minimum(lowest_ray[at], sight.lowest_ray)
        cells.append(sight.cells)
        heights.append(sight.heights)
        failures.reshape(3, -1)[:, sight.unmatched] += np.insert(sight.leans, 0, 1.0, axis=0)
    # Nothing reaches above the cameras.
    lowest_ray[np.isinf(lowest_ray)] = find_eye_height(maps)
    cell = np.concatenate(cells)
    height, same, sigma = np.hstack(heights)
    is_fair = np.isfinite(same)
    agreed, sure = _agree(grid, cell[is_fair], height[is_fair], same[is_fair])
    # Maps guess alike, so their agreement lowers no sigma. Those that doubt, or guess otherwise, count as well.
    variance = np.bincount(cell, sigma**2 + (height - agreed.flat[cell]) ** 2)[sure] / np.bincount(cell)[sure]
    lowest_ray.flat[sure] = np.fmin(lowest_ray.flat[sure], agreed.flat[sure] + 2.0 * np.sqrt(variance))
    return np.array([lowest_ray, agreed, *failures])


def _count_bough_cells(cell_m: float) -> int:
    return min(math.ceil(_BOUGH_M / cell_m), _MOST_BOUGH_CELLS)


def find_patches(cells: Bools, cell_m: float) -> Bools:
    """Some cells without the holes and specks among them that are smaller than a bough."""
    bough = disc(_count_bough_cells(cell_m))
    patches = cv2.morphologyEx(cv2.medianBlur(cells.view(np.uint8), 5), cv2.MORPH_CLOSE, bough)
    return np.asarray(cv2.morphologyEx(patches, cv2.MORPH_OPEN, bough) > 0)


def fill_crowns(
    cell_m: float, eye_m: float, floor_m: Singles, measured_m: Singles, ray_m: Singles, failures: Singles
) -> Singles:
    """Heights and sigmas (2, rows, columns) of the gaps that hold a tree, or NaN.

    Such a gap has texture, and yet no match. Its crown is a dome as high as its few points, or as its lowest rays.
    `eye_m` is the height of the photos, and `floor_m` the surface of the points.
    `ray_m` and `failures` are from `survey_gaps`.
    """
    crowns = np.full((2, *floor_m.shape), np.nan, np.float32)
    bough = _count_bough_cells(cell_m)
    is_gap = find_wide_gaps(np.isfinite(measured_m))
    # A tree also hides measured ground from some photos. Rippled water does not.
    is_shaded = cv2.morphologyEx(((failures[0] > 0.0) & ~is_gap).view(np.uint8), cv2.MORPH_OPEN, disc(1)) > 0
    patches, _ = ndimage.label(find_patches(failures[0] >= _SURE_MAPS, cell_m))
    for number, box in enumerate(ndimage.find_objects(patches), 1):
        at = tuple(slice(max(part.start - bough, 0), part.stop + bough) for part in box)
        is_own = patches[at] == number
        if not (is_empty := is_own & is_gap[at]).any():
            continue
        ground_m = np.quantile(floor_m[at][is_own], _GROUND_SHARE)
        # The patch is a little wider than its tree.
        inset_m = np.maximum(cell_m * gap_distance(is_own) - 0.5 * _BOUGH_M, 0.0)
        radius_m = inset_m.max()
        tree_m = np.median(ray_m[at][is_empty]) - ground_m
        highest_m = 0.5 * (eye_m - ground_m)
        # No rays pass low above a wood, or at the rim of the flight.
        is_closed = _LOWEST_TREE_M < tree_m < min(2.0 * _MOST_SLENDERNESS * radius_m, highest_m)
        is_top = is_own & (measured_m[at] - ground_m > max(_LOWEST_TREE_M, _TOP_SHARE * tree_m * is_closed))
        corner = np.array([part.start for part in at])
        if is_top.sum() > bough**2:
            top_m, distance = fill_gaps(np.where(is_top, measured_m[at], np.nan))
            top_m = np.asarray(cv2.GaussianBlur(top_m, (0, 0), bough), np.float64)
            is_own &= _MOST_SLENDERNESS * cell_m * distance < top_m - ground_m
            # Away from its points, a crown may as well fall at 45 degrees; that is two sigmas.
            carried_m = 0.5 * cell_m * distance
        elif is_closed and is_shaded[at].sum() > 0.5 * is_empty.sum():
            top_m = ground_m + tree_m
            carried_m = np.zeros(is_own.shape)
            # The patch is the shadow of this crown, which stands nearer to the photos.
            count, east, north = failures[:, *at][:, is_own].sum(axis=1)
            middle_cells = max(tree_m - radius_m, 0.0) / cell_m
            corner += np.round(middle_cells * np.array([-north, east]) / count).astype(np.int64)
        else:
            continue
        dome_m = top_m - radius_m + np.sqrt(inset_m * (2.0 * radius_m - inset_m))
        # The outermost bough may as well be ground.
        sigma_m = np.where(inset_m < _BOUGH_M, 0.5 * (dome_m - ground_m), _CROWN_SIGMA * (dome_m.max() - ground_m))
        is_own &= (inset_m > 0.0) & (gap_distance(~is_empty) < bough)
        is_own &= dome_m > np.maximum(floor_m[at], ground_m)
        # The points of such a dome are a tower, or chance matches at the horizon.
        if np.any(dome_m[is_own] > ground_m + highest_m):
            continue
        places = np.clip(np.argwhere(is_own) + corner, 0, np.subtract(floor_m.shape, 1))
        crowns[:, *places.T] = dome_m[is_own], np.hypot(sigma_m, carried_m)[is_own]
    return crowns


@dataclass(frozen=True, slots=True)
class _Depths:
    """Some rows and columns of a depth map."""

    depth_m: Singles
    shares: Singles  # its sigma, as a share of it
    local: Singles  # the same without the errors of poses and lenses, if that is known
    is_fair: Bools  # no wild guess. Much of each sigma comes from poses and lens
    stride: int
    size: tuple[int, int]  # width and height of the whole map

    @classmethod
    def read(cls, path: Path) -> _Depths:
        whole_m, sigma_m = read_depth_map(path)
        stride = -(-max(whole_m.shape) // _MOST_RAYS)
        depth_m = np.ascontiguousarray(whole_m[::stride, ::stride])
        shares = sigma_m[::stride, ::stride] / depth_m
        is_fair = shares < math.hypot(_quantile(shares[np.isfinite(shares)], 0.25), _GUESS_SIGMA)
        return cls(depth_m, shares, shares, is_fair, stride, (whole_m.shape[1], whole_m.shape[0]))

    def without_drawn(self, local: Path) -> _Depths:
        """Depths that are drawn from other maps would count these twice."""
        own = read_local_sigma(local, self.size[::-1])[:: self.stride, :: self.stride]
        is_own = np.isfinite(own)
        return replace(self, shares=np.where(is_own, self.shares, np.nan), local=own, is_fair=self.is_fair & is_own)


def _quantile(values: Singles, share: float) -> float:
    """0 without values. It is quicker than NumPy's, which interpolates."""
    return float(np.partition(values, rank := int(share * len(values)))[rank]) if len(values) else 0.0


def _continue_depths(depths: _Depths, image: ImageFile, cache: Path) -> Singles:
    """Rough depths (rows, columns) in the wide holes of a depth map, m; infinite elsewhere.

    Each surface goes on up to the next edge in the photo. So a roof is known to go on where only one photo sees it.
    """
    depth_m, found = depths.depth_m, np.full(depths.depth_m.shape, np.inf, np.float32)
    is_middle = cv2.blur(np.isnan(depth_m) * np.uint8(255), (_HOLE_PX,) * 2, borderType=cv2.BORDER_REPLICATE) > 127
    if not is_middle.any():
        return found
    in_hole = gap_distance(~is_middle) < 0.5 * _HOLE_PX
    levels: AnyArray = np.where(depths.is_fair, np.log(depth_m / _LEAST_M) / _LEVEL_SHARE, 0.0).astype(np.int32)
    levels = cv2.watershed(cv2.resize(read_preview(image, cache), depth_m.shape[::-1]), levels).astype(np.float32)
    # Lines between the levels have none.
    cv2.copyTo(cv2.dilate(levels, np.ones((3, 3), np.uint8)), (levels <= 0.0).view(np.uint8), levels)
    np.copyto(found, _LEAST_M * np.exp(_LEVEL_SHARE * levels), where=in_hole & (levels > 0.0))
    return found


def _find_rays(photo: PlacedPhoto, depths: _Depths) -> list[Singles]:
    """x, y and z (rows, columns) on the map of the rays to a depth of 1 m. Only every few are computed exactly."""
    (rows, columns), size = depths.depth_m.shape, (photo.camera.width, photo.camera.height)
    pixels = np.mgrid[: rows + _LATTICE : _LATTICE, : columns + _LATTICE : _LATTICE][::-1].transpose(1, 2, 0)
    rays = photo.camera.rays(to_full_pixels(pixels * depths.stride, depths.size, size))
    lattice, all_rays = (
        Grid(0.5 - _LATTICE / 2, _LATTICE / 2 - 0.5, _LATTICE, *rays.shape[:2]),
        Grid(0, 0, 1, rows, columns),
    )
    return [resample(rays @ axis, lattice, all_rays) for axis in np.linalg.inv(photo.cam_from_map)]


def _look(grid: Grid, measured: Singles, depth_map: DepthMap) -> _Sight:
    photo, depths = depth_map.photo, _Depths.read(depth_map.path)
    if depth_map.previews:
        # The orthophoto will ask for them, and would have to read the map again.
        with suppress(InputError):
            depth_map.store.save(depth_map.name, _continue_depths(depths, photo.image, depth_map.previews))
    # Earlier versions wrote no local sigmas, and drew nothing.
    if depth_map.local and depth_map.local.exists():
        depths = depths.without_drawn(depth_map.local)
    shares = depths.shares
    known = np.flatnonzero(shares < _UNMATCHED_SIGMA)
    all_sights = np.array([(axis * depths.depth_m).ravel() for axis in _find_rays(photo, depths)])

    def locate(sights: Singles) -> tuple[Ints, Bools]:
        # NaN, beyond the fold of a lens, lies on no grid.
        return grid.cell_numbers((photo.centre[:2, None] + np.fmax(sights[:2], -1e12)).T)

    failed = all_sights.compress(shares.ravel() > _UNMATCHED_SIGMA, axis=1)
    cell, on_grid = locate(failed)
    unmatched, first = np.unique(cell, return_index=True)
    failed = failed[:, on_grid][:, first]
    # A level ray counts as one at 45 degrees.
    leans = -failed[:2] / np.maximum(-failed[2], np.hypot(*failed[:2]))
    cell, on_grid = locate(all_sights.take(known, axis=1))
    known = known[on_grid]
    sights = all_sights.take(known, axis=1)
    shares = shares.take(known)
    is_fair = depths.is_fair.take(known)
    height, same = photo.centre[2] + sights[2], _SAME_SHARE * np.sqrt(np.square(sights).sum(axis=0))
    off = np.abs(height - measured.take(cell))
    is_firm = is_fair & (off < same)
    is_firm &= shares < _USUAL_SIGMAS * _quantile(shares[is_firm], 0.5)
    gaps = np.flatnonzero(np.isnan(off))
    gaps = gaps[np.lexsort([-height[gaps], ~is_fair[gaps]])]
    top = gaps[np.unique(cell[gaps], return_index=True)[1]]
    sigma = np.abs(sights[2, top]) * depths.local.take(known[top])
    guesses = np.array([height[top], np.where(is_fair[top], same[top], np.nan), sigma])
    window, lowest_ray = _find_lowest_rays(grid, photo.centre, sights.compress(is_firm, axis=1))
    return _Sight(window, lowest_ray, cell[top], guesses, unmatched, leans)


def _find_lowest_rays(grid: Grid, eye: Floats, sights: Singles) -> tuple[Grid, Singles]:
    """A window, and the height of the lowest of some rays (3, n) from an eye above each of its cells."""
    from epitransfer.pipeline.products.rasters.kernels import find_lowest_rays  # noqa: PLC0415 - slow to import

    low, high = (eye + part(sights, axis=1, initial=0.0) for part in (np.min, np.max))
    window = grid.overlap(Grid.covering((*low[:2], *high[:2]), grid.cell))
    radius = float(np.sqrt(np.square(sights[:2]).sum(axis=0).max(initial=0.0)))
    step = max(float(grid.cell), radius / _MOST_RINGS)
    slopes, drops = np.full((int(radius / step) + 2, _SPOKES), np.inf, np.float32), np.empty(window.shape, np.float32)
    x, y = ((one - at).astype(np.float32) for one, at in zip(window.centres(), eye, strict=False))
    find_lowest_rays(sights, x, y, step, slopes, drops)
    return window, drops + np.float32(eye[2])


def _agree(grid: Grid, cells: Ints, heights: Floats, same: Floats) -> tuple[Singles, Ints]:
    """The middle (rows, columns) of the most heights that agree in each cell, if these are at least two; else NaN.

    Also gives the cells in which `_SURE_MAPS` agree.
    """
    agreed = np.full(grid.shape, np.nan, np.float32)
    if not len(cells):
        return agreed, cells
    # One line holds all cells, one after the other.
    line = cells * (np.ptp(heights) + 2.0 * same.max()) + heights
    order = np.argsort(line, kind="stable")
    cells, heights, line = cells[order], heights[order], line[order]
    count = np.searchsorted(line, line + same[order]) - np.arange(len(line))
    best = np.argsort(count, kind="stable")
    best = best[count[best] > 1]
    # The last of several values for a cell stays.
    agreed.flat[cells[best]] = 0.5 * (heights[best + (count[best] - 1) // 2] + heights[best + count[best] // 2])
    return agreed, cells[count >= _SURE_MAPS]
