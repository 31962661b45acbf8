"""The LiDAR returns that a camera sees, and the reference depth that they give a pixel."""

from __future__ import annotations

from dataclasses import dataclass
from functools import cached_property

import numpy as np
from scipy import ndimage
from scipy.spatial import cKDTree

from epitransfer.pipeline.core.geometry.arrays import AnyArray, Bools, Floats, Ints, plain
from epitransfer.pipeline.core.geometry.cameras import Camera
from epitransfer.pipeline.core.geometry.compiled import in_place
from epitransfer.pipeline.core.geometry.planes import fit_heights
from epitransfer.pipeline.core.geometry.poses import CameraPose
from epitransfer.pipeline.refine.control.surface_tree import SurfaceTree

# Number of rays per image side that define the view cone, and its safety factor.
_ALONG_SIDE, _WIDER = 33, 1.05


def view_cone_slope(camera: Camera) -> float:
    """Tangent of the largest angle between the optical axis and a ray in the image; infinite if unknown."""
    u, v = (np.linspace(-0.5, size - 0.5, _ALONG_SIDE) for size in (camera.width, camera.height))
    sides = [np.column_stack([u, np.full_like(u, end)]) for end in (v[0], v[-1])]
    sides += [np.column_stack([np.full_like(v, end), v]) for end in (u[0], u[-1])]
    slopes = np.linalg.norm(camera.rays(np.concatenate(sides))[:, :2], axis=1)
    # Strong distortion may leave pixels without a ray; the angle is then unknown.
    return float(_WIDER * slopes.max()) if np.all(np.isfinite(slopes)) else float("inf")


# The density is counted in cells of so many spacings. Their size is found in rounds, from the whole extent down.
_DENSITY_SPACINGS, _DENSITY_ROUNDS = 6.0, 2
# Cell size in spacings; such a cell holds about two returns, so few cells on a surface are empty.
_CELL_SPACINGS = 1.5
_MOST_CELLS = 8_000_000
# Each round closes gaps two cells wider. Larger gaps (water) block nothing.
_FILL_ROUNDS = 3


def ground_spacing_m(points_in_enu_m: Floats) -> float:
    """The typical distance between neighbouring returns on the ground: 1 / sqrt(median density of cells)."""
    origin, extent_m = _measure_box(points_in_enu_m)
    spacing_m = float(extent_m.max() / np.sqrt(len(points_in_enu_m))) or 1.0
    for _ in range(_DENSITY_ROUNDS):
        cell_m = _DENSITY_SPACINGS * spacing_m
        column, row = (((points_in_enu_m[:, i] - origin[i]) / cell_m).astype(np.int64) for i in range(2))
        _, counts = np.unique(column * (row.max() + 1) + row, return_counts=True)
        spacing_m = float(cell_m / np.sqrt(np.median(counts)))
    return spacing_m


def _measure_box(points: Floats) -> tuple[Floats, Floats]:
    """The lower corner (2,) and the extent (2,) in the plan. Axis by axis, this is ten times as quick."""
    return np.array([axis.min() for axis in points.T[:2]]), np.array([np.ptp(axis) for axis in points.T[:2]])


@dataclass(frozen=True)
class HeightField:
    """The highest return in each cell of a ground grid."""

    origin_m: Floats  # (2,) east and north of the lower corner
    cell_m: float
    top_m: Floats  # (columns, rows) ENU up of the highest return; -inf for none

    @staticmethod
    def from_points(points_in_enu_m: Floats, spacing_m: float) -> HeightField:
        """The height field of at least one return (n, 3), ENU m; the spacing comes from `ground_spacing_m`."""
        origin, extent_m = _measure_box(points_in_enu_m)
        cell = max(_CELL_SPACINGS * spacing_m, float(np.sqrt(np.prod(extent_m) / _MOST_CELLS)))
        index = np.floor((points_in_enu_m[:, :2] - origin) / cell).astype(np.int64)
        shape = tuple(int(n) for n in index.max(axis=0) + 1)
        top = np.full(shape, -np.inf)
        np.maximum.at(top.reshape(-1), index[:, 0] * shape[1] + index[:, 1], points_in_enu_m[:, 2])
        return HeightField(origin, cell, _fill_gaps(top))

    def shifted(self, translation_m: Floats) -> HeightField:
        """The field shifted by (3,) ENU m."""
        return HeightField(self.origin_m + translation_m[:2], self.cell_m, self.top_m + translation_m[2])

    def widened(self) -> HeightField:
        """The field in which everything reaches one cell further."""
        return HeightField(self.origin_m, self.cell_m, ndimage.maximum_filter(self.top_m, 3))

    def cast(self, centre: Floats, rays: Floats, lengths: Floats) -> Floats:
        """(n,) the multiples of rays (n, 3) from a centre (3,) that first meet the field; infinite beyond `lengths`."""
        per_metre = np.array([1.0 / self.cell_m, 1.0 / self.cell_m, 1.0])
        start = (centre - np.append(self.origin_m, 0.0)) * per_metre
        met = np.array(lengths, np.float64)
        _follow_rays(plain(self.top_m), self._highest_m, start, plain(rays * per_metre), met)
        return met

    @cached_property
    def _highest_m(self) -> float:
        return float(self.top_m.max())

    def height_at(self, east_m: Floats, north_m: Floats) -> Floats:
        """(...) height of the cell at each position, ENU m; -inf outside the grid."""
        column = np.floor((east_m - self.origin_m[0]) / self.cell_m).astype(np.int64)
        row = np.floor((north_m - self.origin_m[1]) / self.cell_m).astype(np.int64)
        columns, rows = self.top_m.shape
        inside = (column >= 0) & (column < columns) & (row >= 0) & (row < rows)
        index = np.where(inside, column * rows + row, 0)
        return np.where(inside, self.top_m.reshape(-1)[index], -np.inf)


@in_place
def _follow_rays(top: Floats, highest: float, start: Floats, rays: Floats, met: Floats) -> None:
    """Steps along rays by half a cell; x and y count cells. `met` comes with the length of each ray."""
    for i in range(len(rays)):
        east, north, up = rays[i, 0], rays[i, 1], rays[i, 2]
        length = met[i]
        met[i] = np.inf
        step = min(0.5 / np.sqrt(east * east + north * north), length)
        at = max((highest - start[2]) / up, 0.0) if up < 0.0 else 0.0
        while at < length:
            x, y = start[0] + at * east, start[1] + at * north
            if 0.0 <= x < top.shape[0] and 0.0 <= y < top.shape[1]:
                above = start[2] + at * up - top[int(x), int(y)]
                if above <= max(-up * step, 0.0):
                    met[i] = at - above / up if above > 0.0 else at
                    break
            at += step


def compile_kernels() -> None:
    """Compiles the loop, or reads it from disk."""
    HeightField(np.zeros(2), 1.0, np.zeros((2, 2))).cast(np.ones(3), -np.ones((1, 3)), np.full(1, 2.0))


def _fill_gaps(top: Floats) -> Floats:
    """Fills empty cells with the mean of their neighbours, from the edge of a gap inwards."""
    for _ in range(_FILL_ROUNDS):
        known = np.isfinite(top)
        if known.all():
            break
        total = ndimage.uniform_filter(np.where(known, top, 0.0), 3, mode="constant")
        share = ndimage.uniform_filter(known.astype(np.float64), 3, mode="constant")
        # Cells with fewer than two known neighbours are at the outer border, which must not grow.
        fill = ~known & (share > 1.5 / 9.0)
        top = np.where(fill, total / np.where(fill, share, 1.0), top)
    return top


# Cells this close in front of a return belong to its own surface.
_OWN_CELLS = 1.5
# Tolerance for the noise of LiDAR heights, in cells.
_CLEARANCE_CELLS = 0.2
# A block that fits into the processor cache.
_POINTS_AT_ONCE = 8192
# Size of the z-buffer bins, in spacings of the returns in the image.
_BIN_SPACINGS = 1.0
_SMALLEST_BIN_PX = 2.0
_LEVELS = 6
# A return on a surface has about nine others in its own and the eight neighbouring bins.
_FEWEST_IN_BINS = 3
# A return is behind a depth edge if the inverse depth rises by more than this share towards the near side ...
_EDGE_SHARE = 0.08
# ... and by more than this factor of the fall towards the far side. A slope would have equal changes.
_EDGE_ASYMMETRY = 3.0
# A smaller step in depth, in cells, may be the slope of the point's own surface.
_EDGE_CELLS = 3.0


@dataclass(frozen=True, slots=True)
class VisibleReturns:
    """The returns that a camera sees."""

    index: Ints  # (n,) rows of the given returns
    pixels: Floats  # (n, 2) u, v in the original (distorted) image
    depth_m: Floats  # (n,) along the optical axis
    footprint_px: Floats  # (n,) distance between neighbouring returns in the image


def visible_returns(
    camera: Camera,
    pose: CameraPose,
    points_in_enu_m: Floats,
    field: HeightField | None,
    spacing_m: float,
    max_range_m: float,
) -> VisibleReturns:
    """The returns (n, 3), ENU m, that a camera sees; `field` is None if the survey is not from above."""
    index, pixels, depth = project_into_image(camera, pose, points_in_enu_m, max_range_m)
    if field is not None:
        seen = ~is_occluded(pose.centre, points_in_enu_m[index], field, max_range_m)
        index, pixels, depth = index[seen], pixels[seen], depth[seen]
    footprint = camera.focal_px * spacing_m / depth
    seen = _passes_z_buffer(camera, pixels, depth, footprint)
    return VisibleReturns(index[seen], pixels[seen], depth[seen], footprint[seen])


def project_into_image(
    camera: Camera, pose: CameraPose, points_in_enu_m: Floats, max_range_m: float
) -> tuple[Ints, Floats, Floats]:
    """Rows (m,), pixels (m, 2) and depths (m,) of the points (n, 3), ENU m, in the image, occluded or not."""
    slope = view_cone_slope(camera)
    parts = [(np.zeros(0, np.int64), np.zeros((0, 2)), np.zeros(0))]
    for start in range(0, len(points_in_enu_m), _POINTS_AT_ONCE):
        offset = points_in_enu_m[start : start + _POINTS_AT_ONCE] - pose.centre
        near = np.flatnonzero(np.einsum("ij,ij->i", offset, offset) <= max_range_m**2)
        in_cam = offset[near] @ pose.rotation
        # Skip points outside the view cone: the lens model does not hold there.
        before = in_cam[:, 2] > 0.0
        if np.isfinite(slope):
            before &= in_cam[:, 0] ** 2 + in_cam[:, 1] ** 2 <= (slope * in_cam[:, 2]) ** 2
        in_cam, near = in_cam[before], near[before]
        pixels = camera.project(in_cam)
        inside = np.flatnonzero(camera.contains(pixels))
        parts.append((near[inside] + start, pixels[inside], in_cam[inside, 2]))
    index, pixels, depth = (np.concatenate(part) for part in zip(*parts, strict=True))
    return index, pixels, depth


def is_occluded(centre: Floats, points: Floats, field: HeightField, max_range_m: float) -> Bools:
    """(n,) whether the height field hides points (n, 3) from a camera at `centre` (3,), ENU m."""
    offset = points - centre
    ground_m = np.maximum(np.hypot(offset[:, 0], offset[:, 1]), field.cell_m)
    lengths = np.minimum(ground_m - _OWN_CELLS * field.cell_m, max_range_m) / ground_m
    return field.cast(centre + np.array([0.0, 0.0, _CLEARANCE_CELLS * field.cell_m]), offset, lengths) < lengths


def _passes_z_buffer(camera: Camera, pixels: Floats, depth: Floats, footprint: Floats) -> Bools:
    """(n,) False for returns that are isolated or behind a depth edge.

    Near returns are further apart in the image than far ones, so the bin size doubles from level to level. A return
    hides others on the level of its own spacing. It is checked on this level and on all levels of nearer returns.
    """
    keep = np.ones(len(pixels), np.bool_)
    if not len(pixels):
        return keep
    inverse = 1.0 / depth
    bin_px = np.maximum(_BIN_SPACINGS * footprint, _SMALLEST_BIN_PX)
    finest = float(bin_px.min())
    level = np.clip(np.ceil(np.log2(bin_px / finest) - 1e-9), 0, _LEVELS - 1).astype(np.int64)
    for k in np.unique(level):
        size = finest * 2.0**k
        shape = int(camera.width // size) + 3, int(camera.height // size) + 3
        cell = np.clip(np.floor((pixels + 0.5) / size).astype(np.int64) + 1, 0, (shape[0] - 1, shape[1] - 1))
        flat = cell[:, 0] * shape[1] + cell[:, 1]
        own, judged = level == k, level <= k
        near, far = np.zeros(shape[0] * shape[1]), np.full(shape[0] * shape[1], np.inf)
        np.maximum.at(near, flat[own], inverse[own])
        np.minimum.at(far, flat, inverse)
        q, at = inverse[judged], flat[judged]
        rise = ndimage.maximum_filter(near.reshape(shape), 3).reshape(-1)[at] - q
        fall = q - ndimage.minimum_filter(far.reshape(shape), 3).reshape(-1)[at]
        keep[judged] &= rise <= np.maximum(_EDGE_SHARE * q, _EDGE_ASYMMETRY * fall)
        count = np.bincount(flat, minlength=near.size).reshape(shape)
        around = ndimage.convolve(count, np.ones((3, 3), np.int64), mode="constant").reshape(-1)
        keep[own] &= around[flat[own]] >= _FEWEST_IN_BINS
    return keep


# Number of returns per plane: three unknowns, and enough others to check that it is a plane.
NEIGHBOURS = 8
# Largest distance of a return from the pixel, in spacings between returns.
_REACH_FOOTPRINTS = 2.5
_LEAST_REACH_PX = 4.0
# The neighbours surround the pixel if their mean is within this share of their spread.
_OFF_CENTRE = 0.75
# Largest residual as a share of the depth; pixels with more are at an edge or not on a surface.
AERIAL_SPREAD = 0.01
# From nearby, a kerb or a hedge is a larger share of the depth. Depths that lie evenly within 10 % have this residual.
CLOSE_RANGE_SPREAD = 0.03
# Neighbours that are almost in a line do not define a plane.
LEAST_ROUNDNESS = 0.02


@dataclass(frozen=True, slots=True)
class ReferenceDepths:
    """Reference depths at pixels."""

    depth_m: Floats  # (n,) along the optical axis; NaN for none
    spread_m: Floats  # (n,) RMS residual of the returns about the local plane, in depth; NaN for none
    slope: Floats  # (n, 2) slope of the plane, as change of inverse depth per undistorted pixel, 1/(m px); NaN for none
    valid: Bools  # (n,) whether there is a reference

    @classmethod
    def empty(cls, count: int) -> ReferenceDepths:
        """No reference at `count` pixels."""
        nothing = np.full(count, np.nan)
        return cls(nothing, nothing, np.full((count, 2), np.nan), np.zeros(count, np.bool_))

    @classmethod
    def from_planes(
        cls, count: int, rows: Ints, offset: Floats, inverse: Floats, largest_spread: Floats | float = AERIAL_SPREAD
    ) -> ReferenceDepths:
        """The depths of `count` pixels from a plane through the neighbours of those in `rows` (n,).

        `offset` (n, k, 2) has the undistorted pixels of the neighbours minus that of the pixel, `inverse` (n, k) their
        inverse depths, 1/m. The inverse depth of a plane is linear in undistorted pixels, so the fit is exact for any
        slope.
        """
        planes = fit_heights(np.dstack([offset, inverse]))
        level, residual, trace = planes.height_at(np.zeros(2)), planes.scatter, planes.moments.trace(axis1=1, axis2=2)
        # The neighbours must lie on no line, and surround the pixel.
        sound = np.linalg.det(planes.moments) > (LEAST_ROUNDNESS * trace) ** 2
        sound &= np.sum(planes.middle[:, :2] ** 2, axis=1) <= _OFF_CENTRE**2 * trace / offset.shape[1]
        sound &= (level > 0.0) & (residual <= largest_spread * level)
        rows, level, residual = rows[sound], level[sound], residual[sound]
        depth, spread, slope = np.full(count, np.nan), np.full(count, np.nan), np.full((count, 2), np.nan)
        depth[rows] = 1.0 / level
        spread[rows] = residual / level**2
        slope[rows] = planes.slope[sound]
        return cls(depth, spread, slope, np.isfinite(depth))

    def planes(self, camera: Camera, pixels: Floats) -> Floats:
        """(n, 3) N of the local planes N . p = 1 in the camera frame, 1/m; `pixels` (n, 2) are those of the depths."""
        level = self.slope * camera.focal_px
        return np.column_stack([level, 1.0 / self.depth_m - np.sum(level * camera.rays(pixels)[:, :2], axis=1)])

    def select(self, rows: AnyArray) -> ReferenceDepths:
        """The reference at some of the pixels."""
        return ReferenceDepths(self.depth_m[rows], self.spread_m[rows], self.slope[rows], self.valid[rows])


@dataclass(frozen=True)
class SurfaceSamples:
    """Measured depths at scattered pixels of a photo."""

    camera: Camera
    pixels: Floats  # (k, 2) u, v in the original image
    depth_m: Floats  # (k,) along the optical axis
    spacing_px: Floats  # (k,) usual distance between neighbours
    largest_spread: float  # of the neighbours around their plane, as a share of the depth

    @cached_property
    def _tree(self) -> cKDTree:
        # Balancing would cost more than the few queries.
        return SurfaceTree(self.pixels, balanced_tree=False, compact_nodes=False)

    def at(self, pixels: Floats) -> ReferenceDepths:
        """Reference depths at pixels (n, 2), from planes through the nearest measurements."""
        count, focal = len(pixels), self.camera.focal_px
        ideal = focal * self.camera.rays(pixels)[:, :2]
        rows = np.flatnonzero(np.isfinite(pixels).all(axis=1) & np.isfinite(ideal).all(axis=1))
        if len(self.depth_m) < NEIGHBOURS or not len(rows):
            return ReferenceDepths.empty(count)
        distance, near = (np.asarray(found) for found in self._tree.query(pixels[rows], k=NEIGHBOURS))
        reach = np.maximum(_REACH_FOOTPRINTS * np.median(self.spacing_px[near], axis=1), _LEAST_REACH_PX)
        close = distance[:, -1] <= reach
        rows, near = rows[close], near[close]
        # Undistort only the measurements in use.
        used, back = np.unique(near, return_inverse=True)
        around = (focal * self.camera.rays(self.pixels[used])[:, :2])[back.reshape(near.shape)]
        offset = around - ideal[rows, None, :]
        # In the corners of a wide lens, a neighbour may have no ray.
        has_rays = np.isfinite(offset).all(axis=(1, 2))
        rows, near, offset = rows[has_rays], near[has_rays], offset[has_rays]
        return ReferenceDepths.from_planes(count, rows, offset, 1.0 / self.depth_m[near], self.largest_spread)


def reference_depth(
    camera: Camera, pixels: Floats, visible: VisibleReturns, largest_spread: float = AERIAL_SPREAD
) -> ReferenceDepths:
    """Reference depths at pixels (n, 2) of the original image."""
    return SurfaceSamples(camera, visible.pixels, visible.depth_m, visible.footprint_px, largest_spread).at(pixels)


# Returns around the place where a ray meets the survey; the `NEIGHBOURS` are those of them nearest to the ray.
_CANDIDATES = 20


def trace_depths(
    camera: Camera, pose: CameraPose, rays: Floats, met_m: Floats, tree: cKDTree, spacing_m: float, rough_m: float
) -> ReferenceDepths:
    """Reference depths along rays (n, 3) of a camera, which meet the height field of the returns at depths (n,).

    `tree` is that of the returns; those that scatter by less than `rough_m` always form a plane.
    """
    rows = np.flatnonzero(np.isfinite(met_m) & (met_m > 0.0))
    if tree.n < _CANDIDATES or not len(rows):
        return ReferenceDepths.empty(len(rays))
    _, near = tree.query(pose.centre + (met_m[rows, None] * rays[rows]) @ pose.rotation.T, _CANDIDATES)
    in_cam = (tree.data.take(near, axis=0) - pose.centre) @ pose.rotation
    inverse = 1.0 / in_cam[:, :, 2]
    offset = camera.focal_px * (in_cam[:, :, :2] * inverse[:, :, None] - rays[rows, None, :2])
    squares = np.einsum("nki,nki->nk", offset, offset)
    nearest = np.arange(len(rows))[:, None], np.argsort(squares, axis=1)[:, :NEIGHBOURS]
    reach = np.maximum(_REACH_FOOTPRINTS * camera.focal_px * spacing_m / met_m[rows], _LEAST_REACH_PX)
    close = squares[nearest][:, -1] <= reach**2
    rows = rows[close]
    largest_spread = np.maximum(AERIAL_SPREAD, rough_m / met_m[rows])
    return ReferenceDepths.from_planes(len(rays), rows, offset[nearest][close], inverse[nearest][close], largest_spread)


def is_beside_edge(centre: Floats, points: Floats, widened: HeightField) -> Bools:
    """(n,) whether the rays to points (n, 3) graze something that is much nearer. A match may show either."""
    lengths = 1.0 - np.maximum(_EDGE_SHARE, _EDGE_CELLS * widened.cell_m / np.linalg.norm(points - centre, axis=1))
    return widened.cast(centre, points - centre, lengths) < lengths


_MOST_IN_TREE, _ASKED = 500_000, 4_000


def surface_spacing_m(points_in_enu_m: Floats) -> float:
    """The usual distance between neighbouring returns (n, 3) on a surface; infinite for less than nine returns."""
    stride = -(-len(points_in_enu_m) // _MOST_IN_TREE)
    kept = points_in_enu_m[::stride]
    if len(kept) <= NEIGHBOURS:
        return float("inf")
    asked = kept[:: -(-len(kept) // _ASKED)]
    # The first neighbour is the return itself.
    distance = np.asarray(cKDTree(kept, balanced_tree=False).query(asked, k=NEIGHBOURS + 1)[0])[:, -1]
    # Correct for the returns that were skipped.
    return float(np.median(distance) * np.sqrt(np.pi / NEIGHBOURS / stride))
