"""One tile of an orthophoto, in three steps: plan a patch for each photo, paint the patches, and blend them.

The patches of one photo can be painted together, also those of other tiles. So each photo is decoded once.
"""

from __future__ import annotations

from collections.abc import Callable, Iterable, Sequence
from dataclasses import dataclass
from functools import lru_cache

import cv2
import numpy as np

from epitransfer.pipeline.core.geometry.arrays import AnyArray, Bools, Floats, Ints, Singles
from epitransfer.pipeline.products.rasters.grid import Grid
from epitransfer.pipeline.products.rasters.gridding import resample
from epitransfer.pipeline.products.rasters.ortho.choice import (
    LAST_RESORT,
    MARGIN_CELLS,
    NO_PHOTO,
    choose_photos,
    group_cells,
)
from epitransfer.pipeline.products.rasters.ortho.drape import WALL_CELLS, Drape, crop, enclose, interpolate
from epitransfer.pipeline.products.rasters.ortho.kernels import add_squares, sample_cells
from epitransfer.pipeline.products.rasters.ortho.seams import TileSeams
from epitransfer.pipeline.products.rasters.ortho.views import CoarseSite, GroundView

# A seam reaches two cells of the surface to each side.
_SEAM_CELLS = 2
# Wider seams would show edges twice.
_SEAM_PX = 12.0
# Pixels are interpolated between the middles of cells, so a tile needs one more cell; and that needs its seams.
_BORDER_CELLS = 1 + _SEAM_CELLS
# cv2.remap takes less than 32,767 columns.
_AT_ONCE_PX = 32_000


@dataclass(frozen=True, slots=True)
class Mosaic:
    """A tile of an orthophoto."""

    values: Singles  # (rows, columns, bands) per pixel
    valid: Bools  # per pixel
    chosen: Ints  # per cell of the surface, the number of its view
    drape: Drape  # the surface that was used


@dataclass(frozen=True, slots=True)
class Patch:
    """The cells of a tile to which a photo adds something, and their neighbours."""

    grid: Grid  # the tile with its border
    cells: Ints  # (n,) counted row by row
    layers: Singles  # (4, n) the share of the photo, and `side` and the two `levels` of the drape
    gain: tuple[Singles, Grid] | None = None  # factors for its colours on a grid; by default, those of the view


@dataclass(frozen=True, slots=True)
class PaintedPatch:
    """The pixels of a patch, times their shares. They come in squares between the middles of four cells."""

    corners: Ints  # (n, 2) row and column of the upper left cell; 0 is the one before the tile
    # (n, zoom, zoom, bands) bytes; or floats with one more band: the share, which is 0 without a value
    values: AnyArray


@dataclass(frozen=True, slots=True)
class MosaicPlan:
    """Which photos make a tile."""

    chosen: Ints  # as in `Mosaic`
    drape: Drape
    is_shown: Bools  # the cells that have a photo, with one more on each side
    patches: dict[int, Patch]  # by the number of the view


def render_mosaic(
    site: CoarseSite, drape: Drape, tile: Grid, zoom: int, bands: int, read: Callable[[GroundView], AnyArray]
) -> Mosaic:
    """All three steps for a window of the surface, with `zoom` pixels along each cell."""
    plan = plan_mosaic(site, drape, tile, zoom)
    views = ((site.views[number], patch) for number, patch in plan.patches.items())
    painted = (paint_patch(view, read_pictures(view, read), patch, zoom) for view, patch in views)
    values, valid = blend_patches(painted, plan.is_shown, zoom, bands)
    return Mosaic(values.astype(np.float32), valid, plan.chosen.astype(np.int64), plan.drape)


def plan_mosaic(
    site: CoarseSite, drape: Drape, tile: Grid, zoom: int, seams: TileSeams | None = None, named: Ints | None = None
) -> MosaicPlan:
    """Chooses the photos for a window of the surface, and their shares at the seams.

    Without `seams`, these lie where the view scores of two photos are equal, and each photo has only its own gain.
    `named` has the views that the user wants in some cells of the drape.
    """
    grid, around = crop(drape.grid, tile.padded(MARGIN_CELLS).box) or tile, tile.padded(_BORDER_CELLS)
    wanted = seams.lay_seams(tile, grid) if seams else None
    is_covered = seams.find_covered(wanted, grid) if seams and wanted is not None else None
    chosen, drape = choose_photos(site, drape, grid, wanted, named, is_covered)
    chosen = _cut_out(chosen, grid, around)
    height, *layers = (_cut_out(one, drape.grid, around).ravel() for one in (drape.height, drape.side, *drape.levels))
    total, weights = np.zeros(chosen.size, np.float32), {}
    for number, own in group_cells(chosen):
        cells, weight = _feather(own, around, height.reshape(around.shape))
        seam, view = np.flatnonzero((weight > 0.0) & (chosen.ravel()[cells] != number)), site.views[number]
        places = _find_places(around, cells[seam], height[cells[seam]])
        # A seam must not reach beyond the border of a photo, nor behind a roof.
        is_hidden = drape.covers(places, view.photo.centre) & (weight[seam] < 0.5)
        weight **= np.float32(np.clip((2 * _SEAM_CELLS + 1) * zoom / _SEAM_PX, 1.0, 4.0))
        weight[seam[is_hidden | ~view.contains(places)]] *= LAST_RESORT
        total[cells] += weight
        weights[number] = cells, weight
    total[total == 0.0] = 1.0
    patches = {}
    for number, (cells, weight) in weights.items():
        gain = seams.find_gain(number) if seams and site.views[number].gain is not None else None
        shares = weight / total[cells]
        patches[number] = Patch(around, cells, np.array([shares, *(layer[cells] for layer in layers)]), gain)
    return MosaicPlan(chosen[around.slices(tile)], drape, chosen[around.slices(tile.padded(1))] != NO_PHOTO, patches)


def _cut_out(values: AnyArray, grid: Grid, window: Grid) -> AnyArray:
    """The values in a window; those at the border of their grid continue beyond it."""
    part = grid.overlap(window)
    widths = [(at.start, count - at.stop) for at, count in zip(window.slices(part), window.shape, strict=True)]
    return np.pad(values[grid.slices(part)], widths, "edge")


def _feather(own: Ints, grid: Grid, height: Singles) -> tuple[Ints, Singles]:
    """The cells of a `Patch` around those for which its photo was chosen, and its weights there. Walls end them."""
    size, mask = 2 * _SEAM_CELLS + 1, np.zeros(grid.shape, np.uint8)
    mask.ravel()[own] = 1
    at = grid.slices(grid.overlap(enclose(grid, mask).padded(_SEAM_CELLS + 2)))
    rows, columns = np.nonzero(cv2.dilate(mask[at], np.ones((size + 2, size + 2), np.uint8)).view(np.bool_))
    weight: AnyArray = cv2.GaussianBlur(mask[at].astype(np.float32), (size, size), 0.0)[rows, columns]
    for signed in (height[at], -height[at]):
        limit = cv2.dilate(np.where(mask[at], signed, -np.inf), np.ones((size, size), np.uint8))
        weight[(signed > limit + WALL_CELLS * grid.cell)[rows, columns]] *= LAST_RESORT
    cells = (rows + at[0].start) * grid.columns + columns + at[1].start
    return cells.astype(np.int32), np.asarray(weight, np.float32)


def _find_places(grid: Grid, cells: Ints, height: Singles) -> Floats:
    (rows, columns), (x, y) = np.divmod(cells, grid.columns), grid.centres()
    return np.stack([x[columns], y[rows], height], axis=1)


def read_pictures(view: GroundView, read: Callable[[GroundView], AnyArray]) -> list[AnyArray]:
    """What `paint_patch` needs. `read` gives the values (height, width, bands) of a photo at any size.

    If the view has lenses, each gives one band.
    """
    pictures = (np.atleast_3d(read(one)) for one in [*map(view.of_lens, view.lenses)] or [view])
    return [np.ascontiguousarray(one, np.uint8 if one.dtype == np.uint8 else np.float32) for one in pictures]


def paint_patch(view: GroundView, pictures: Sequence[AnyArray], patch: Patch, zoom: int) -> PaintedPatch:
    """Projects the pictures of a view on the surface."""
    grid, (share, side, foot, top) = patch.grid, patch.layers
    (rows, columns), squares = np.divmod(patch.cells, grid.columns), _find_squares(patch)
    places, beside, maps = _find_places(grid, patch.cells, foot), np.flatnonzero(foot != top), []
    for photo, picture in zip(view.lenses or (view.photo,), pictures, strict=True):
        scale = np.array([[picture.shape[1] / photo.camera.width], [picture.shape[0] / photo.camera.height]], "f4")
        pixels = np.array([photo.project(places).T] * 2, np.float32, order="C")
        pixels[1][:, beside] = photo.project(_find_places(grid, patch.cells[beside], top[beside])).T
        maps.append(np.fmax((pixels + 0.5) * scale - 0.5, -1.0))
    bands, is_bytes = sum(one.shape[2] for one in pictures), pictures[0].dtype == np.uint8
    gain, of_gain = patch.gain or (view.gain, view.window)
    factors = share[:, None] * (1 if gain is None else sample_cells(gain, of_gain, grid, rows, columns))
    values = np.empty((len(squares), zoom**2, bands + (not is_bytes)), pictures[0].dtype)
    size = _AT_ONCE_PX // zoom**2
    for first in range(0, len(squares), size):
        some, painted = squares[first : first + size], values[first : first + size]
        found = [_warp(picture, pixels, side, some, zoom) for picture, pixels in zip(pictures, maps, strict=True)]
        plain, weights = np.concatenate(found, axis=2), _enlarge(factors, some, zoom).reshape(len(some), zoom**2, -1)
        if is_bytes:
            weights = np.broadcast_to(weights, plain.shape)
            cv2.multiply(plain.reshape(1, -1), weights.reshape(1, -1), painted.reshape(1, -1), dtype=cv2.CV_8U)
        else:
            painted[..., :-1], painted[..., -1] = plain * weights, _enlarge(share, some, zoom)
            painted[~np.isfinite(painted).all(axis=2)] = 0.0
    corners = np.column_stack([rows, columns]).astype(np.int64).take(squares[:, 0], axis=0) - _SEAM_CELLS
    return PaintedPatch(corners, values.reshape(len(squares), zoom, zoom, values.shape[2]))


def _find_squares(patch: Patch) -> Ints:
    """(n, 4) the places in `cells` of the corners of each square in the tile that has a share, row by row."""
    grid, share = patch.grid, patch.layers[0]
    rows, columns = np.divmod(patch.cells, grid.columns)
    is_inside = (np.minimum(rows, columns) >= _SEAM_CELLS) & (rows < grid.rows - _BORDER_CELLS)
    first = patch.cells[is_inside & (columns < grid.columns - _BORDER_CELLS)]
    numbers = np.full(grid.rows * grid.columns, -1)
    numbers[patch.cells] = np.arange(len(share))
    corners = numbers.take(first + np.array([[0], [1], [grid.columns], [grid.columns + 1]]))
    return corners.T.compress((corners.min(axis=0) >= 0) & (share.take(corners).max(axis=0) > 0.0), axis=0)


def _warp(picture: AnyArray, pixels: Singles, side: Singles, squares: Ints, zoom: int) -> AnyArray:
    """The values (n, zoom², bands) in some squares, from u and v (2, 2, cells) at the foot and the top of walls."""
    u, v = (_enlarge(one, squares, zoom) for one in pixels[0])
    if len(walls := np.flatnonzero((side.take(squares.T) > 0.0).any(axis=0))):
        is_top = _enlarge(side, squares[walls], zoom) > 0.0
        for found, of_top in zip((u, v), pixels[1], strict=True):
            found[walls] = np.where(is_top, _enlarge(of_top, squares[walls], zoom), found[walls])
    # OpenCV is quicker with long rows.
    return interpolate(picture, u.reshape(zoom, -1), v.reshape(zoom, -1)).reshape(*u.shape, -1)


def _enlarge(values: Singles, squares: Ints, zoom: int) -> Singles:
    """Interpolates the values (cells[, bands]) at the pixels of some squares: (n, zoom² * bands)."""
    return values.take(squares, axis=0).reshape(len(squares), -1) @ _corner_weights(zoom, values[0].size)


@lru_cache(maxsize=8)
def _corner_weights(zoom: int, bands: int) -> Singles:
    steps = (np.arange(zoom) + zoom // 2 + 0.5) / zoom - 0.5
    along = np.array([1.0 - steps, steps])
    return np.kron(np.kron(along, along), np.eye(bands)).astype(np.float32)


def blend_patches(patches: Iterable[PaintedPatch], is_shown: Bools, zoom: int, bands: int) -> tuple[AnyArray, Bools]:
    """The values (rows, columns, bands) of a tile, and which pixels have one. Pictures of bytes give bytes."""
    shape = [(count - 1) * zoom for count in is_shown.shape]
    sums = None
    for patch in patches:
        sums = np.zeros((*shape, patch.values.shape[3]), patch.values.dtype) if sums is None else sums
        add_squares(patch.values, patch.corners, sums)
    inner = slice(zoom - zoom // 2, -(zoom // 2) or None)
    sums = (np.zeros((*shape, bands), np.uint8) if sums is None else sums)[inner, inner]
    valid = cv2.resize(is_shown * np.uint8(255), None, fx=zoom, fy=zoom)[zoom:-zoom, zoom:-zoom] > 127
    if sums.dtype == np.uint8:
        return sums if is_shown.all() else np.atleast_3d(cv2.copyTo(sums, valid.view(np.uint8))), valid
    valid &= sums[..., -1] > 0.0
    return sums[..., :-1] / np.where(valid, sums[..., -1], np.inf)[..., None], valid


def position_sigmas(site: CoarseSite, mosaic: Mosaic | MosaicPlan, tile: Grid, pixel: float) -> Singles:
    """Horizontal sigmas (2, rows, columns) in m, with and without that of the points there; NaN without a photo.

    The rest is the error of the surface, as the photo looks across it, and half a pixel.
    """
    drape = mosaic.drape
    at, (x, y) = drape.grid.slices(tile), tile.centres()
    # The last row is that of NO_PHOTO.
    table = np.array([*((*view.photo.centre, view.resolution) for view in site.views), (np.nan,) * 4])
    east, north, up, resolution = (table - (x[0], y[0], 0.0, 0.0)).T.astype(np.float32).take(mosaic.chosen, axis=1)
    x, y = (x - x[0]).astype(np.float32), (y - y[0]).astype(np.float32)
    slant = np.sqrt((east - x) ** 2 + (north - y[:, None]) ** 2) / (up - drape.height[at])
    own_m = np.hypot(slant * drape.sigma[at], 0.5 * np.maximum(resolution, float(pixel))) * float(site.units_m[0])
    return np.array([np.hypot(resample(site.sigma_m, site.grid, tile), own_m), own_m], np.float32)
