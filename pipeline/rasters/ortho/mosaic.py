"""One tile of an orthophoto, in three steps: plan a patch for each photo, paint the patches, and blend them.

The patches of one photo can be painted together, also those of other tiles. So each photo is decoded once.
"""

from __future__ import annotations

from collections.abc import Callable, Iterable, Sequence
from dataclasses import dataclass

import cv2
import numpy as np

from pipeline.geometry.arrays import AnyArray, Bools, Floats, Ints, Singles
from pipeline.rasters.grid import Grid
from pipeline.rasters.gridding import resample
from pipeline.rasters.ortho.choice import LAST_RESORT, MARGIN_CELLS, NO_PHOTO, choose_photos, group_cells
from pipeline.rasters.ortho.drape import Drape, crop, enclose
from pipeline.rasters.ortho.kernels import add_squares, sample_cells, warp_squares
from pipeline.rasters.ortho.views import CoarseSite, GroundView

# A seam reaches two cells of the surface to each side.
_SEAM_CELLS = 2
# Wider seams would show edges twice.
_SEAM_PX = 12.0
# Pixels are interpolated between the middles of cells, so a tile needs one more cell; and that needs its seams.
_BORDER_CELLS = 1 + _SEAM_CELLS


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


@dataclass(frozen=True, slots=True)
class PaintedPatch:
    """The pixels of a patch, times their shares. They come in squares between the middles of four cells."""

    corners: Ints  # (n, 2) row and column of the upper left cell; 0 is the one before the tile
    values: AnyArray  # (n, zoom, zoom, bands) bytes; or floats with one more band, the share, which is 0 without a value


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
    return Mosaic(values.astype(np.float32), valid, plan.chosen, plan.drape)


def plan_mosaic(site: CoarseSite, drape: Drape, tile: Grid, zoom: int) -> MosaicPlan:
    """Chooses the photos for a window of the surface, and their shares at the seams."""
    grid, around = crop(drape.grid, tile.padded(MARGIN_CELLS).box) or tile, tile.padded(_BORDER_CELLS)
    chosen, drape = choose_photos(site, drape, grid)
    chosen = _cut_out(chosen, grid, around)
    height, *layers = (_cut_out(one, drape.grid, around).ravel() for one in (drape.height, drape.side, *drape.levels))
    total, weights = np.zeros(chosen.size, np.float32), {}
    for number, own in group_cells(chosen):
        cells, weight = _feather(own, around, zoom)
        # A seam must not reach beyond the border of a photo, nor behind a roof.
        seam, view = np.flatnonzero((weight > 0.0) & (chosen.ravel()[cells] != number)), site.views[number]
        places = _find_places(around, cells[seam], height[cells[seam]])
        weight[seam[~view.contains(places) | drape.covers(places, view.photo.centre)]] *= LAST_RESORT
        total[cells] += weight
        weights[number] = cells, weight
    total[total == 0.0] = 1.0
    patches = {
        number: Patch(around, cells, np.array([weight / total[cells], *(layer[cells] for layer in layers)]))
        for number, (cells, weight) in weights.items()
    }
    return MosaicPlan(chosen[around.slices(tile)], drape, chosen[around.slices(tile.padded(1))] != NO_PHOTO, patches)


def _cut_out(values: AnyArray, grid: Grid, window: Grid) -> AnyArray:
    """The values in a window; those at the border of their grid continue beyond it."""
    part = grid.overlap(window)
    widths = [(at.start, count - at.stop) for at, count in zip(window.slices(part), window.shape, strict=True)]
    return np.pad(values[grid.slices(part)], widths, "edge")


def _feather(own: Ints, grid: Grid, zoom: int) -> tuple[Ints, Singles]:
    """The cells of a `Patch` around those for which its photo was chosen, and its weights there."""
    size, mask = 2 * _SEAM_CELLS + 1, np.zeros(grid.shape, np.uint8)
    mask.ravel()[own] = 1
    at = grid.slices(grid.overlap(enclose(grid, mask).padded(_SEAM_CELLS + 2)))
    rows, columns = np.nonzero(cv2.dilate(mask[at], np.ones((size + 2, size + 2), np.uint8)).view(np.bool_))
    weight = cv2.GaussianBlur(mask[at].astype(np.float32), (size, size), 0.0)[rows, columns]
    cells = (rows + at[0].start) * grid.columns + columns + at[1].start
    return cells.astype(np.int32), weight ** np.float32(np.clip(size * zoom / _SEAM_PX, 1.0, 4.0))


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
    rows, columns = np.divmod(patch.cells, grid.columns)
    squares = _find_squares(patch)
    factors = share[:, None]
    if view.gain is not None:
        factors = factors * sample_cells(view.gain, view.window, grid, rows, columns)
    places, beside, parts = _find_places(grid, patch.cells, foot), np.flatnonzero(foot != top), []
    tops = _find_places(grid, patch.cells[beside], top[beside])
    for photo, picture in zip(view.lenses or (view.photo,), pictures, strict=True):
        pixels = np.tile(photo.project(places).astype(np.float32), 2)
        pixels[beside, 2:] = photo.project(tops)
        scale = np.array(2 * [picture.shape[1] / photo.camera.width, picture.shape[0] / photo.camera.height], "f4")
        parts.append(warp_squares(picture, squares, (pixels + 0.5) * scale - 0.5, side, factors, zoom))
    values = np.concatenate(parts, axis=3) if len(parts) > 1 else parts[0]
    if values.dtype != np.uint8:
        ones, anywhere = np.ones((1, 1, 1), np.float32), np.zeros((len(share), 4), np.float32)
        values = np.concatenate([values, warp_squares(ones, squares, anywhere, side, share[:, None], zoom)], axis=3)
        values[~np.isfinite(values).all(axis=3)] = 0.0
    return PaintedPatch(np.column_stack([rows[squares[:, 0]], columns[squares[:, 0]]]) - _SEAM_CELLS, values)


def _find_squares(patch: Patch) -> Ints:
    """(n, 4) the places in `cells` of the corners of each square in the tile that has a share, row by row."""
    grid, share = patch.grid, patch.layers[0]
    rows, columns = np.divmod(patch.cells, grid.columns)
    is_inside = (np.minimum(rows, columns) >= _SEAM_CELLS) & (rows < grid.rows - _BORDER_CELLS)
    first = patch.cells[is_inside & (columns < grid.columns - _BORDER_CELLS)]
    numbers = np.full(grid.rows * grid.columns, -1, np.int32)
    numbers[patch.cells] = np.arange(len(share))
    corners = numbers[first + np.array([[0], [1], [grid.columns], [grid.columns + 1]])]
    return np.ascontiguousarray(corners.compress((corners.min(axis=0) >= 0) & (share[corners].max(axis=0) > 0.0), 1).T)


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
