"""One tile of an orthophoto: chooses the best photo that sees each cell of the surface, and blends the photos."""

from __future__ import annotations

from collections.abc import Callable, Sequence
from dataclasses import dataclass
from functools import partial

import cv2
import numpy as np

from pipeline.geometry.arrays import AnyArray, Bools, Floats, Ints, Singles
from pipeline.rasters.grid import Grid
from pipeline.rasters.gridding import disc, resample
from pipeline.rasters.ortho.drape import Drape, crop, enclose, interpolate
from pipeline.rasters.ortho.views import CoarseSite, GroundView

_NO_PHOTO = -1
# Distances are in cells of the surface. A seam reaches two cells to each side.
_SEAM_CELLS = 2
# Wider seams would show edges twice.
_SEAM_PX = 12.0
# Places that no photo sees stay empty from this radius on: in cells of the coarse site, and its limits in cells.
_HOLE_SHARE, _HOLE_CELLS = 0.75, (3, 16)
# Holes and seams depend on the cells within this distance.
_MARGIN_CELLS = 60
# Factor for the merit or the weight of a photo that does not show a cell.
_LAST_RESORT = 1e-8
# The outline of a roof is not exact, so a photo loses merit so near to what is hidden in it.
_DOUBT_CELLS, _DOUBT = 8, 0.1
# What is lower is no wall.
_LOWEST_WALL_CELLS = 30
# Photos are warped in blocks, most of which need only one or two of them.
_BLOCK_PX = 384


@dataclass(frozen=True, slots=True)
class Mosaic:
    """A tile of an orthophoto."""

    values: Singles  # (rows, columns, bands) per pixel
    valid: Bools  # per pixel
    chosen: Ints  # per cell of the surface, the number of its view
    drape: Drape  # the surface that was used


def render_mosaic(
    site: CoarseSite, drape: Drape, tile: Grid, zoom: int, bands: int, read: Callable[[GroundView], AnyArray]
) -> Mosaic:
    """Renders a window of the surface with `zoom` pixels along each cell.

    `read` gives the values (height, width, bands) of a photo at any size.
    """
    grid = crop(drape.grid, tile.padded(_MARGIN_CELLS).box) or tile
    (chosen, trust), own = _choose_photos(site, drape, grid), grid.slices(tile)
    if (unseen := trust < _DOUBT).any():
        radius = int(np.clip(_HOLE_SHARE * site.grid.cell / grid.cell, *_HOLE_CELLS))
        holes = _find_holes(drape, grid, unseen, radius)
        chosen[holes] = _NO_PHOTO
        strips = drape.widen(grid, unseen, _DOUBT_CELLS // 2) & (trust < 1.0)
        # A narrow strip would show the roof before it again. At the height of this roof it shows the ground beyond.
        lifted = drape.lift(grid, strips & ~holes, 2 * radius)
        # In a lane, it would show the opposite wall.
        walls = _find_walls(site, drape, lifted, grid, chosen * strips + _NO_PHOTO * ~strips)
        chosen[cv2.morphologyEx((walls & unseen).view(np.uint8), cv2.MORPH_OPEN, disc(_HOLE_CELLS[0])) > 0] = _NO_PHOTO
        drape = drape.lift(grid, strips & ~holes & ~walls, 2 * radius) if walls.any() else lifted
    sums = np.zeros((tile.rows * zoom, tile.columns * zoom, bands), np.float32)
    weights = np.zeros(sums.shape[:2], np.float32)
    for number in np.flatnonzero(np.bincount(chosen.ravel() + 1)[1:]):
        mask, view = chosen == number, site.views[number]
        window = crop(grid, enclose(grid, mask).padded(_SEAM_CELLS + 2).box) or grid
        if (shown := crop(tile, window.box)) is None:
            continue
        picture = read(view)
        warp = _plan_warp(view, drape, window, mask[grid.slices(window)], picture.shape, zoom)
        for block in shown.tiles(max(_BLOCK_PX // zoom, 1)):
            around = crop(window, block.padded(1).box) or block
            layers = [layer[window.slices(around)] for layer in warp]
            if layers[0].any():
                values, weight = _warp(picture, layers, zoom)
                source, target = (_zoomed(one.slices(block), zoom) for one in (around, tile))
                sums[target] += values[source]
                weights[target] += weight[source]
        # Before the next one is decoded.
        del picture
    valid = cv2.resize((chosen != _NO_PHOTO).astype(np.uint8) * 255, None, fx=zoom, fy=zoom)[_zoomed(own, zoom)] > 127
    valid &= weights > 0.0
    weights[~valid] = np.inf
    for band in range(bands):
        sums[..., band] /= weights
    return Mosaic(sums, valid, chosen[own], drape)


def _choose_photos(site: CoarseSite, drape: Drape, grid: Grid) -> tuple[Ints, Floats]:
    """The number of the best view of each cell, and the factor for its merit: 1 if it clearly sees the cell."""
    windows = {k: window for k, view in enumerate(site.views) if (window := crop(grid, view.window.box))}
    best_case = np.zeros(grid.shape, np.float32)
    for number, window in windows.items():
        view, at = site.views[number], grid.slices(window)
        np.maximum(best_case[at], resample(view.merit, view.window, window), out=best_case[at])
    best = np.where(site.covers(grid), 0.0, np.inf).astype(np.float32)
    chosen, trust = np.full(grid.shape, _NO_PHOTO, np.int64), np.ones(grid.shape)
    covered = np.zeros(drape.grid.shape, np.bool_)
    # Most cells are seen by their best photo. Only the others need a test of further photos.
    for is_first in (True, False):
        for number, window in windows.items():
            view, at = site.views[number], grid.slices(window)
            merit = resample(view.merit, view.window, window)
            cells = np.nonzero((merit > best[at]) & ((merit == best_case[at]) == is_first))
            if not len(cells[0]):
                continue
            inside, hidden = _test_sight(view, drape, window, cells, covered)
            shadow = np.zeros(window.shape, np.uint8)
            shadow[cells] = hidden
            doubtful = drape.widen(window, cv2.erode(shadow, disc(1)) > 0, _DOUBT_CELLS)[cells]
            factor = np.select([hidden, doubtful], [_LAST_RESORT, _DOUBT], 1.0)
            score = merit[cells] * inside * factor
            better = score > best[at][cells]
            won = cells[0][better], cells[1][better]
            best[at][won], chosen[at][won], trust[at][won] = score[better], number, factor[better]
    return chosen, trust


def _find_holes(drape: Drape, grid: Grid, unseen: Bools, radius: int) -> Bools:
    """Wide hidden places, with the gaps in the points beside them, which are most likely hidden too."""
    holes = cv2.erode(unseen.astype(np.uint8), disc(radius))
    beside = drape.widen(grid, holes > 0, 2 * radius + 4)
    doubtful = ((unseen | drape.is_gap[drape.grid.slices(grid)]) & beside).astype(np.uint8)
    for _ in range(radius + 2):
        holes = cv2.bitwise_and(cv2.dilate(holes, disc(2)), doubtful)
    return np.asarray(cv2.morphologyEx(holes, cv2.MORPH_CLOSE, disc(3)) > 0)


def _find_walls(site: CoarseSite, drape: Drape, lifted: Drape, grid: Grid, chosen: Ints) -> Bools:
    """The lifted cells whose rays would meet something else before they come down to the height of the ground."""
    at, walls = drape.grid.slices(grid), np.zeros(grid.shape, np.bool_)
    chosen = np.where(lifted.height[at] > drape.height[at] + _LOWEST_WALL_CELLS * grid.cell, chosen, _NO_PHOTO)
    for number in np.flatnonzero(np.bincount(chosen.ravel() + 1)[1:]):
        cells, eye = np.nonzero(chosen == number), site.views[number].photo.centre
        rows, columns = (index + part.start for index, part in zip(cells, at, strict=True))
        sights = lifted.places(rows, columns) - eye
        ends = eye + sights * ((drape.height[rows, columns] - eye[2]) / np.minimum(sights[:, 2], -grid.cell))[:, None]
        ends[:, 2] += _LOWEST_WALL_CELLS * grid.cell
        walls[cells] = drape.covers(ends, eye)
    return walls


def _test_sight(
    view: GroundView, drape: Drape, window: Grid, cells: Sequence[Ints], covered: Bools
) -> tuple[Bools, Bools]:
    """Whether some cells of a window lie within a photo, and whether they are hidden.

    `covered` collects the gaps of the drape that lie behind something which it lacks.
    """
    rows, columns = (index + part.start for index, part in zip(cells, drape.grid.slices(window), strict=True))
    photo, places = view.photo.simplify(), drape.places(rows, columns)
    inside = (photo.inset(photo.project(places)) > 0.0) & (places[:, 2] < photo.centre[2])
    hidden = np.zeros_like(inside)
    if inside.any():
        hidden[inside] = drape.hides(rows[inside], columns[inside], photo.centre)
    if view.look_at and (free := inside & ~hidden).any():
        in_hole, is_covered = view.look_at(places[free])
        at = rows[free], columns[free]
        covered[at] |= is_covered & drape.is_gap[at]
        # The same thing may stand before it in other photos that have no depth there.
        hidden[free] = is_covered | (in_hole & covered[at])
    return inside, hidden


def _plan_warp(
    view: GroundView, drape: Drape, window: Grid, mask: Bools, shape: tuple[int, ...], zoom: int
) -> list[AnyArray]:
    """For each cell: the weight of a photo and of its bands, the side of a wall, and the pixels of both levels."""
    size, camera = 2 * _SEAM_CELLS + 1, view.photo.camera
    weight = cv2.GaussianBlur(mask.astype(np.float32), (size, size), 0.0) ** min(max(size * zoom / _SEAM_PX, 1.0), 4.0)
    cells = np.nonzero(cv2.dilate(weight, np.ones((3, 3), np.uint8)))
    rows, columns = (index + part.start for index, part in zip(cells, drape.grid.slices(window), strict=True))
    scale, maps = (shape[1] / camera.width, shape[0] / camera.height), np.zeros((2, *window.shape, 2), np.float32)
    beside = np.flatnonzero(drape.levels[0][rows, columns] != drape.levels[1][rows, columns])
    pixels = view.photo.project(drape.places(rows, columns))
    maps[:, cells[0], cells[1]] = (pixels + 0.5) * scale - 0.5
    for level, found in zip(drape.levels, maps, strict=True):
        of_level = view.photo.project(drape.places(rows[beside], columns[beside], level))
        found[cells[0][beside], cells[1][beside]] = (of_level + 0.5) * scale - 0.5
    # A seam must not reach beyond the border of the photo, nor behind a roof.
    wrong, seam = view.photo.inset(pixels) == 0.0, ~mask[cells]
    wrong[seam] |= drape.hides(rows[seam], columns[seam], view.photo.centre)
    weight[cells] *= np.where(wrong, _LAST_RESORT, 1.0)
    factors = weight if view.gain is None else weight[..., None] * resample(view.gain, view.window, window)
    return [weight, factors, drape.side[drape.grid.slices(window)], *np.nan_to_num(maps, copy=False)]


def _warp(picture: AnyArray, layers: Sequence[AnyArray], zoom: int) -> tuple[AnyArray, AnyArray]:
    """The weighted values (rows, columns, bands) of the pixels of a block, and their weights."""
    enlarge = partial(cv2.resize, dsize=None, fx=zoom, fy=zoom)
    weight, factors, side, foot, top = layers
    weight, factors, pixels = enlarge(weight), enlarge(factors), enlarge(foot)
    if side.any():
        cv2.copyTo(enlarge(top), (enlarge(side) > 0.0).view(np.uint8), pixels)
    u, v = cv2.split(pixels)
    values = np.atleast_3d(interpolate(picture, u, v))
    if picture.dtype.kind == "f":
        missing = ~np.isfinite(values).all(axis=2)
        values[missing], weight[missing] = 0.0, 0.0
    return values * np.atleast_3d(factors), weight


def _zoomed(cells: Sequence[slice], zoom: int) -> tuple[slice, ...]:
    return tuple(slice(part.start * zoom, part.stop * zoom) for part in cells)


def position_sigmas(site: CoarseSite, mosaic: Mosaic, tile: Grid, pixel: float) -> Singles:
    """Horizontal sigmas (2, rows, columns) in m, with and without that of the points there; NaN without a photo.

    The rest is the error of the surface, as the photo looks across it, and half a pixel.
    """
    drape = mosaic.drape
    at, (x, y) = drape.grid.slices(tile), tile.centres()
    # The last row is that of _NO_PHOTO.
    table = np.array([*((*view.photo.centre, view.resolution) for view in site.views), (np.nan,) * 4])
    east, north, up, resolution = table.T[:, mosaic.chosen]
    slant = np.hypot(east - x, north - y[:, None]) / (up - drape.height[at])
    own_m = np.hypot(slant * drape.sigma[at], 0.5 * np.maximum(resolution, pixel)) * site.units_m[0]
    return np.array([np.hypot(resample(site.sigma_m, site.grid, tile), own_m), own_m], np.float32)
