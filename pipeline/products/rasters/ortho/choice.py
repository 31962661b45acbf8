"""Decides on the cells that their photo does not see: narrow strips are closed, and wide places stay empty."""

from __future__ import annotations

from dataclasses import replace

import cv2
import numpy as np
from rasterio.features import sieve

from epitransfer.pipeline.core.geometry.arrays import AnyArray, Bools, Ints, Singles
from epitransfer.pipeline.products.rasters.grid import Grid, Relief
from epitransfer.pipeline.products.rasters.gridding import STEP_CELLS, disc, gap_distance, resample
from epitransfer.pipeline.products.rasters.ortho.drape import Drape, crop, enclose
from epitransfer.pipeline.products.rasters.ortho.kernels import sample_cells
from epitransfer.pipeline.products.rasters.ortho.views import CoarseSite, GroundView
from epitransfer.pipeline.products.rasters.sight import Obstacles

NO_PHOTO = -1
LAST_RESORT = 1e-8
"""Factor for the merit or the weight of a photo that does not show a cell."""
MARGIN_CELLS = 60
"""The choice depends on the cells within this distance."""
DOUBT_CELLS, DOUBT = 8, 0.1
"""The outline of a roof is not exact. So near to what is hidden in a photo, its merit has this factor."""

# Places that no photo sees stay empty from this radius on: in cells of the coarse site, and its limits in cells.
_HOLE_SHARE, _HOLE_CELLS = 0.75, (3, 16)
# What is lower is no wall.
_LOWEST_WALL_CELLS = 30
# An island of fewer cells in a hole is left out.
_CRUMB_CELLS = 200


def choose_photos(
    site: CoarseSite,
    drape: Drape,
    grid: Grid,
    wanted: Ints | None = None,
    named: Ints | None = None,
    is_covered: Bools | None = None,
) -> tuple[Ints, Drape]:
    """The number of the view for each cell of a window, and the surface to project it on.

    `wanted` are the views between the seamlines, and `is_covered` the cells that their depth maps find hidden.
    Without them, as for a preview, each cell takes its best view. One that is `named` for a cell of the drape wins.
    """
    if wanted is None:
        chosen, trust = _find_best_views(site, drape, grid)
    else:
        chosen, trust = _rate_wanted(site, drape, grid, wanted)
    if is_covered is not None:
        trust[is_covered] = LAST_RESORT
    if drape.is_crown is not None:
        # An estimated crown is not sure enough to leave a hole, and leaves that show twice do no harm.
        trust[_find_cells_at_crowns(site, drape, drape.is_crown, grid, np.where(trust < DOUBT, chosen, NO_PHOTO))] = 1.0
    own = np.full_like(chosen, NO_PHOTO) if named is None else named[drape.grid.slices(grid)]
    trust[own != NO_PHOTO] = 1.0
    if (unseen := trust < DOUBT).any():
        radius = int(np.clip(_HOLE_SHARE * site.grid.cell / grid.cell, *_HOLE_CELLS))
        holes = _find_holes(drape, grid, unseen, radius)
        chosen[holes] = NO_PHOTO
        strips = drape.widen(grid, unseen, DOUBT_CELLS // 2) & (trust < 1.0)
        # A narrow strip would show the roof before it again. At the height of this roof it shows the ground beyond.
        lifted = drape.lift(grid, strips & ~holes, 2 * radius)
        # In a lane, it would show the opposite wall.
        walls = _find_walls(site, drape, lifted, grid, np.where(strips, chosen, NO_PHOTO))
        chosen[cv2.morphologyEx((walls & unseen).view(np.uint8), cv2.MORPH_OPEN, disc(_HOLE_CELLS[0])) > 0] = NO_PHOTO
        drape = drape.lift(grid, strips & ~holes & ~walls, 2 * radius) if walls.any() else lifted
    if chosen.size > _CRUMB_CELLS:
        chosen[sieve((chosen != NO_PHOTO).view(np.uint8), _CRUMB_CELLS) == 0] = NO_PHOTO
    return np.where(own == NO_PHOTO, chosen, own), drape


def _find_best_views(site: CoarseSite, drape: Drape, grid: Grid) -> tuple[Ints, Singles]:
    """The number of the best view of each cell, and the factor for its merit: 1 if it clearly sees the cell."""
    favourite, best_case = _find_favourites(site, grid)
    best, covered = np.zeros(favourite.size, np.float32), np.zeros(favourite.size, np.bool_)
    chosen, trust = np.full_like(favourite, NO_PHOTO), np.ones_like(best)

    def compete(number: int, cells: Ints, merit: Singles) -> None:
        factor = _rate_sight(site.views[number], drape, grid, cells, covered)
        better = np.flatnonzero(merit * factor > best[cells])
        won = cells[better]
        best[won], chosen[won], trust[won] = merit[better] * factor[better], number, factor[better]

    # Most cells are seen by their favourite. Only the others need a test of further photos.
    for number, cells in group_cells(favourite):
        compete(number, cells, best_case[cells])
    rest = np.flatnonzero((best < best_case) & (favourite != NO_PHOTO))
    rows, columns = np.divmod(rest, grid.columns)
    for number, view in enumerate(site.views):
        merit = sample_cells(view.merit, view.window, grid, rows, columns, beyond=0.0)[:, 0]
        some = np.flatnonzero(merit > best[rest])
        if len(some := some[favourite[rest[some]] != number]):
            compete(number, rest[some], merit[some])
    return chosen.reshape(grid.shape), trust.reshape(grid.shape)


def group_cells(numbers: Ints) -> list[tuple[int, Ints]]:
    """Each view in an array of their numbers, with its places in the flattened array."""
    order = np.argsort(numbers, axis=None, kind="stable")
    groups = np.split(order, np.cumsum(np.bincount(numbers.ravel() - NO_PHOTO)))
    return [(number, cells) for number, cells in enumerate(groups[1:]) if len(cells)]


def _rate_wanted(site: CoarseSite, drape: Drape, grid: Grid, wanted: Ints) -> tuple[Ints, Singles]:
    """As `_find_best_views`, for given views."""
    chosen: AnyArray = np.where(site.covers(grid), wanted, NO_PHOTO).astype(np.int16)
    trust = np.ones(grid.shape, np.float32)
    for number, cells in group_cells(chosen):
        view = replace(site.views[number], look_at=None)
        trust.flat[cells] = _rate_sight(view, drape, grid, cells, np.zeros(0, np.bool_))
    return np.where(trust > 0.0, chosen, NO_PHOTO), np.where(trust > 0.0, trust, 1.0)


def _find_favourites(site: CoarseSite, grid: Grid) -> tuple[AnyArray, Singles]:
    """The view with the highest merit in each cell of the site, and this merit; row by row."""
    square, coarse = np.ones((3, 3), np.uint8), site.grid.padded(2)
    parts = [(view, coarse.overlap(view.window)) for view in site.views]
    least = np.zeros(coarse.shape, np.float32)
    for view, part in parts:
        lowest = cv2.erode(view.merit, square, borderValue=(0.0,))[view.window.slices(part)]
        np.maximum(least[coarse.slices(part)], lowest, out=least[coarse.slices(part)])
    # Narrow numbers are the quickest to sort.
    favourite, best = (
        np.full(grid.shape, NO_PHOTO, np.int16),
        np.zeros(grid.shape, np.float32),
    )
    for number, (view, part) in enumerate(parts):
        # The coarse cells tell where a view has no chance.
        has_chance = cv2.dilate(view.merit, square)[view.window.slices(part)] >= least[coarse.slices(part)]
        if has_chance.any() and (window := crop(grid, enclose(part, has_chance).box)):
            merit, at = resample(view.merit, view.window, window), grid.slices(window)
            np.copyto(favourite[at], number, where=merit > best[at])
            np.maximum(best[at], merit, out=best[at])
    favourite[~site.covers(grid)] = NO_PHOTO
    return favourite.ravel(), best.ravel()


def _rate_sight(view: GroundView, drape: Drape, grid: Grid, cells: Ints, covered: Bools) -> Singles:
    """The factor for the merit of a photo in some cells of a window, which are counted row by row; 0 outside it.

    `covered` collects the gaps of the drape that lie behind something which it lacks.
    """
    (rows, columns), (down, across) = np.divmod(cells, grid.columns), drape.grid.slices(grid)
    places, factor = drape.places(rows + down.start, columns + across.start), np.zeros(len(cells), np.float32)
    inside = np.flatnonzero(view.contains(places))
    cells, rows, columns, places = cells[inside], rows[inside], columns[inside], places.take(inside, axis=0)
    hidden = drape.covers(places, view.photo.centre)
    if view.look_at and len(free := np.flatnonzero(~hidden)):
        in_hole, is_covered = view.look_at(places.take(free, axis=0))
        holes, is_covered = free[in_hole], is_covered[in_hole]
        covered[cells[holes]] |= is_covered & drape.is_gap[down, across][rows[holes], columns[holes]]
        # The same thing may stand before it in other photos that have no depth there.
        hidden[holes] = is_covered | covered[cells[holes]]
    factor[inside] = np.where(hidden, LAST_RESORT, np.where(_is_near(drape, grid, cells, hidden), DOUBT, 1.0))
    return factor


def _is_near(drape: Drape, grid: Grid, cells: Ints, hidden: Bools) -> Bools:
    """Which of some cells of a window lie near a patch of the hidden ones."""
    if hidden.all() or not hidden.any():
        return hidden
    near, shadow = np.zeros((2, *grid.shape), np.bool_)
    shadow.ravel()[cells[hidden]] = True
    window = grid.overlap(enclose(grid, shadow.view(np.uint8)).padded(DOUBT_CELLS))
    if (patches := cv2.erode(shadow[grid.slices(window)].view(np.uint8), disc(1)) > 0).any():
        near[grid.slices(window)] = drape.widen(window, patches, DOUBT_CELLS)
    return near.take(cells)


def _find_cells_at_crowns(site: CoarseSite, drape: Drape, is_crown: Bools, grid: Grid, unseen: Ints) -> Bools:
    """The cells of a window in or beside a crown, and those that only a crown hides from their `unseen` view."""
    at = drape.grid.slices(grid)
    is_near = gap_distance(~is_crown) < DOUBT_CELLS
    found = is_near[at].copy()
    bare = Obstacles([Relief(drape.grid, np.where(is_near, drape.height.min(), drape.obstacles))])
    for number, cells in group_cells(unseen):
        rows, columns = np.divmod(cells, grid.columns)
        places, eye = drape.places(rows + at[0].start, columns + at[1].start), site.views[number].photo.centre
        found[rows, columns] |= drape.covers(places, eye) & ~bare.hide(places, eye, STEP_CELLS * grid.cell)
    return found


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
    chosen = np.where(lifted.height[at] > drape.height[at] + _LOWEST_WALL_CELLS * grid.cell, chosen, NO_PHOTO)
    for number, places in group_cells(chosen):
        cells, eye = np.divmod(places, grid.columns), site.views[number].photo.centre
        rows, columns = (index + part.start for index, part in zip(cells, at, strict=True))
        sights = lifted.places(rows, columns) - eye
        ends = eye + sights * ((drape.height[rows, columns] - eye[2]) / np.minimum(sights[:, 2], -grid.cell))[:, None]
        ends[:, 2] += (_LOWEST_WALL_CELLS - 0.5 * STEP_CELLS) * grid.cell
        walls[cells] = drape.covers(ends, eye)
    return walls
