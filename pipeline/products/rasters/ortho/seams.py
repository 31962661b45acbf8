"""Lays the seamlines of a tile where the photos agree, and evens out the colours on both sides.

It works on the previews of the photos, in blocks of a few cells.

1. Project each photo that may serve, and find what the surface hides from it.
2. Blend their low frequencies widely, and give each photo the gain that leads to this blend.
3. Give each block its best photo that sees it. The edge of a roof prefers one that does not see its wall.
4. Let small pieces join their neighbours, even if a few blocks are then hidden (`pieces.py`).
5. Move the seam between each two photos to a minimum cut (Kwatra et al. 2003).
6. Let seams that run along a wall follow it exactly.

Seams stay where they cross the border of the tile, and every filter has a limited reach. So neighbouring tiles agree.
"""

from __future__ import annotations

from collections.abc import Callable
from dataclasses import dataclass, replace
from functools import partial
from math import inf

import cv2
import numpy as np
from scipy import sparse
from scipy.sparse.csgraph import breadth_first_order, maximum_flow

from epitransfer.pipeline.core.geometry.arrays import AnyArray, Bools, Bytes, Ints, Singles
from epitransfer.pipeline.core.rules import rule
from epitransfer.pipeline.inputs.radiometry.balance import DARK
from epitransfer.pipeline.products.rasters.grid import Grid
from epitransfer.pipeline.products.rasters.gridding import disc, gap_distance, resample
from epitransfer.pipeline.products.rasters.ortho.choice import DOUBT, DOUBT_CELLS, LAST_RESORT, NO_PHOTO
from epitransfer.pipeline.products.rasters.ortho.drape import (
    WALL_CELLS,
    Drape,
    crop,
    enclose,
    halve_values,
    interpolate,
)
from epitransfer.pipeline.products.rasters.ortho.pieces import enlarge_labels, follow_walls, merge_pieces
from epitransfer.pipeline.products.rasters.ortho.views import CoarseSite, GroundView

# Blocks along a cell of the coarse site, of which a photo has 32. A block has at most 4 by 4 cells.
_BLOCKS_PER_CELL, _BLOCK_CELLS = 5.0, (1, 2, 4)
# All other lengths are in blocks. A photo fades out of the blend over this distance from what it does not see.
_FADE = 10.0
# It takes part in the blend from this share of the best view score on.
_BLEND_SHARE = 0.5
# The two box filters of the wide gain, and of the narrow one; and the largest difference of logarithms that each heeds.
_WIDE, _NARROW = ((13, 13), 0.7), ((5, 5), 0.06)
# Seams stay as they are so near to the border of a tile.
_FIXED = 3
# A seam moves by at most this distance in one cut.
_REACH = 14
# The cost of a seam through a block, beside the difference of the photos: for its length, and for their contrast.
_LENGTH_COST, _CONTRAST_COST = 0.02, 0.5
# Its cost for each block of height: at an edge, and above the ground. Wider things count as ground.
_EDGE_COST, _THING_COST, _WIDEST_THING = 0.05, 0.12, 41
# The search for the cut takes whole numbers, and is quicker with small ones.
_COST_SCALE = 50.0
# The cost of a block is the logarithm of the best score over that of its photo. A hidden one costs no more than the
# first of these, and one outside the photo the second.
_HIDDEN_COST, _OUTSIDE_COST = 3.0, 1e4
# The edge of a roof is this wide, in cells; and the margin by which the drape exceeds a true roof.
_EDGE_CELLS, _MARGIN_CELLS = 12, 4.0
# Longer pieces never join others, in cells. Neighbouring tiles then see the same ones.
_LONGEST_CELLS = 100


@dataclass(frozen=True, slots=True)
class SeamOptions:
    """The rules of the seams. They are no settings for users."""

    # A seam may move into the blocks where a photo has this share of the best view score.
    least_score_share: float = rule(0.7, off=1.0)
    # Low frequencies are blended.
    blends: bool = rule(True, off=False)
    # The cost of a piece of the mosaic. Smaller gains do not pay for a seam around it.
    piece_cost: float = rule(20.0, off=-inf)
    # The cost of a photo on the edge of a roof if it sees the wall below. The margin of the roof would show that wall.
    wall_cost: float = rule(1.0, off=0.0)


SEAM_OPTIONS = SeamOptions()


@dataclass(frozen=True, slots=True)
class _Projection:
    """A photo on the blocks of a window; all arrays begin with (rows, columns)."""

    window: Grid
    colours: Singles  # logarithms, with the gain of the view
    detail: Singles  # (2 rows, 2 columns) the logarithm of the brightness, without its mean in each block
    gain: Singles  # of the view
    is_seen: Bools
    is_covered: Bools  # by something that only its depth map knows of
    is_inside: Bools  # of the photo, with the whole block
    score: Singles  # the view score; far less beside what it does not see, and there
    fading: Singles  # the view score, which falls to 0 towards such places


class TileSeams:
    """The photos of a tile. `read` gives the preview of a view."""

    def __init__(
        self, site: CoarseSite, drape: Drape, read: Callable[[GroundView], Bytes], options: SeamOptions = SEAM_OPTIONS
    ) -> None:
        self._site, self._drape, self._read, self._options = site, drape, read, options
        cells = site.grid.cell / drape.grid.cell / _BLOCKS_PER_CELL
        self._step = step = min(_BLOCK_CELLS, key=lambda step: abs(np.log(step / cells)))
        self.grid = drape.grid.with_cell(drape.grid.cell * step)
        height = resample(drape.height, drape.grid, self.grid, nearest=True)
        self._walls = _find_walls_below(height, drape.grid.cell, step)
        self._is_gap = resample(drape.is_gap, drape.grid, self.grid, nearest=True) > 0.0
        self._is_behind = np.zeros(self.grid.shape, np.bool_)
        self._places = np.dstack([*np.meshgrid(*self.grid.centres()), height])
        self._projections: dict[int, _Projection] = {}
        self._levels: dict[int, Singles] = {}
        self._windows = [crop(self.grid, view.window.padded(1).box) for view in site.views]
        self._blend = self._blend_colours(self._project_candidates())
        self._candidates = sorted(self._projections)

    def find_gain(self, number: int) -> tuple[Singles, Grid]:
        """The factors (rows, columns, 3) for the colours of a view, and their blocks."""
        projection = self._project(number)
        return projection.gain * np.exp(self._level(number)), projection.window

    def lay_seams(self, tile: Grid, window: Grid) -> Ints:
        """The number of the view for each cell of a window around the tile."""
        if not self._candidates:
            return np.full(window.shape, NO_PHOTO, np.int16)
        best, costs = self._rate_candidates()
        merge = partial(merge_pieces, costs=costs, piece_cost=self._options.piece_cost)
        merge = partial(merge, longest=_LONGEST_CELLS // self._step)
        candidates = np.array(self._candidates)
        labels = candidates[merge(costs.argmin(axis=0), is_free=np.pad(np.ones_like(best[2:, 2:], np.bool_), 1))]
        rows, columns = (slice(at.start // self._step, at.stop // self._step) for at in self._drape.grid.slices(tile))
        is_inner = np.zeros(labels.shape, np.bool_)
        is_inner[rows, columns][_FIXED:-_FIXED, _FIXED:-_FIXED] = True
        least_score = np.where(is_inner & (best > 0.0), self._options.least_score_share * best, np.inf)
        relief_cost = self._rate_relief()
        for one, other in _list_neighbours(np.where(best > 0.0, labels, NO_PHOTO), is_inner):
            self._move_seam(labels, one, other, least_score, relief_cost)
        labels = candidates[merge(np.searchsorted(candidates, labels), is_free=is_inner)]
        heights = self._places[..., 2], self._drape.height
        cells = follow_walls(labels, enlarge_labels(labels, self._step), *heights, WALL_CELLS * self._drape.grid.cell)
        return np.asarray(cells[self._drape.grid.slices(window)], np.int16)

    def find_covered(self, chosen: Ints, window: Grid) -> Bools:
        """The cells of a window that the depth map of their chosen view finds hidden."""
        found = np.zeros(window.shape, np.bool_)
        for number, one in self._projections.items():
            if one.is_covered.any():
                is_covered = resample(np.pad(one.is_covered, 1), one.window.padded(1), window) > 0.5
                found |= is_covered & (chosen == number)
        return found

    def _rate_candidates(self) -> tuple[Singles, Singles]:
        """The best score (rows, columns) of each block, and the costs (k, rows, columns) of the candidates."""
        scores = np.zeros((len(self._candidates), *self.grid.shape), np.float32)
        is_inside = np.zeros(scores.shape, np.bool_)
        for row, number in enumerate(self._candidates):
            one = self._projections[number]
            at = self.grid.slices(one.window)
            scores[row][at], is_inside[row][at] = one.score, one.is_inside
        best = scores.max(axis=0)
        costs = np.minimum(np.log((best + 1e-30) / (scores + 1e-30)), _HIDDEN_COST)
        costs[~is_inside & is_inside.any(axis=0)] = _OUTSIDE_COST
        return best, costs

    def _project_candidates(self) -> Singles:
        """Projects the views that may take part in the blend, the best first. Returns the highest `fading`."""
        best = np.zeros(self.grid.shape, np.float32)
        views = self._site.views
        for number in sorted(range(len(views)), key=lambda number: -views[number].merit.max()):
            if window := self._windows[number]:
                at = self.grid.slices(window)
                if (_read_merit(views[number], window) > _BLEND_SHARE * best[at]).any():
                    np.maximum(best[at], self._project(number).fading, out=best[at])
        return best

    def _blend_colours(self, best: Singles) -> Singles:
        total, weights = np.zeros((*best.shape, 3), np.float32), np.full_like(best, 1e-30)
        for one in self._projections.values():
            at = self.grid.slices(one.window)
            weight = np.maximum(one.fading / np.maximum(best[at], 1e-30) - _BLEND_SHARE, 0.0) ** 2
            total[at] += weight[..., None] * one.colours
            weights[at] += weight
        return np.asarray(total / weights[..., None], np.float32)

    def _rate_relief(self) -> Singles:
        """The cost of a seam at the edges of the surface, and on what stands on it: cars, roofs and crowns."""
        drape, grid = self._drape, self.grid
        rise = cv2.morphologyEx(drape.measured, cv2.MORPH_GRADIENT, np.ones((self._step + 1,) * 2, np.uint8))
        height = resample(drape.measured, drape.grid, grid)
        above = cv2.morphologyEx(height, cv2.MORPH_TOPHAT, np.ones((_WIDEST_THING,) * 2, np.uint8))
        edges, things = (np.minimum(one / grid.cell, 2.0) for one in (resample(rise, drape.grid, grid), above))
        return np.asarray(_EDGE_COST * edges + _THING_COST * things, np.float32)

    def _project(self, number: int) -> _Projection:
        if number not in self._projections:
            view, window = self._site.views[number], self._windows[number] or self.grid
            places, visibility = self._places[self.grid.slices(window)], self._find_visibility(view, window)
            found = _project_view(view, self._read(view), self._drape, window, places, visibility)
            sights = view.photo.centre - places
            widths = np.sum(self._walls[self.grid.slices(window)] * sights[..., :2], axis=2)
            shares = np.clip(widths / np.maximum(sights[..., 2], window.cell) / _MARGIN_CELLS, 0.0, 1.0)
            score = found.score * np.exp(-self._options.wall_cost * shares, dtype=np.float32)
            self._projections[number] = replace(found, score=score)
        return self._projections[number]

    def _find_visibility(self, view: GroundView, window: Grid) -> Bools:
        """(3, rows, columns) the blocks inside the photo, those that it sees, and those that its depth map hides."""
        at, is_near = self.grid.slices(window), _read_merit(view, window) > 0.0
        places, found = self._places[at], np.zeros((3, *window.shape), np.bool_)
        is_inside, is_seen, is_covered = found
        if is_near.any():
            is_inside[is_near] = view.contains(places[is_near])
            is_seen[is_inside] = ~self._drape.covers(places[is_inside], view.photo.centre)
        if view.look_at and is_seen.any():
            in_hole = np.zeros_like(is_seen)
            in_hole[is_seen], is_covered[is_seen] = view.look_at(places[is_seen])
            self._is_behind[at] |= is_covered & self._is_gap[at]
            # The same thing may stand before it in other photos that have no depth there.
            is_covered |= in_hole & self._is_behind[at]
            is_seen &= ~is_covered
        return found

    def _level(self, number: int) -> Singles:
        """The logarithm of the gain from a projection to the blend. What has moved between the photos is cut off."""
        if number not in self._levels:
            one = self._project(number)
            blend = self._blend[self.grid.slices(one.window)]
            level = np.zeros_like(one.colours)
            weight = np.dstack([one.is_seen.astype(np.float32)] * 3)
            for (size, limit), doubt in ((_WIDE, 1e-4), (_NARROW, 0.1)) if self._options.blends else ():
                difference = np.clip(blend - one.colours - level, -limit, limit)
                total, count = (cv2.blur(cv2.blur(layer, size), size) for layer in (difference * weight, weight))
                level += total / (count + doubt)
            self._levels[number] = level
        return self._levels[number]

    def _move_seam(self, labels: AnyArray, one: int, other: int, least_score: AnyArray, relief_cost: Singles) -> None:
        """Shares out the blocks of two views anew."""
        first, second = self._projections[one], self._projections[other]
        both = first.window.overlap(second.window)
        if min(both.shape) < 3:
            return
        at = self.grid.slices(both)
        is_one, is_other = labels[at] == one, labels[at] == other
        is_free = is_one & (second.score[second.window.slices(both)] > least_score[at])
        is_free |= is_other & (first.score[first.window.slices(both)] > least_score[at])
        for side in (is_one, is_other):
            is_free &= cv2.dilate(side.view(np.uint8), np.ones((2 * _REACH + 1,) * 2, np.uint8)) > 0
        is_free[[0, -1]] = is_free[:, [0, -1]] = False
        if is_free.any():
            window = enclose(both, is_free).padded(1)
            cost = self._compare(one, other, window) + relief_cost[self.grid.slices(window)]
            part = both.slices(window)
            labels[at][is_free] = np.where(_cut(cost, is_free[part], is_one[part], is_other[part]), one, other)

    def _compare(self, one: int, other: int, window: Grid) -> AnyArray:
        """The cost of a seam between two views, in some blocks."""
        colours, details = [], []
        for number in (one, other):
            projection = self._projections[number]
            at = projection.window.slices(window)
            colours.append(projection.colours[at] + self._level(number)[at])
            details.append(projection.detail[tuple(slice(2 * part.start, 2 * part.stop) for part in at)])
        rough = np.abs(details[0] - details[1]) + _CONTRAST_COST * (np.abs(details[0]) + np.abs(details[1]))
        difference = np.abs(colours[0] - colours[1]).mean(axis=2)
        cost = difference + 2.0 * cv2.resize(rough, difference.shape[::-1], interpolation=cv2.INTER_AREA)
        # A seam is blended over its neighbours.
        return np.asarray(_LENGTH_COST + 0.5 * (cost + cv2.dilate(cost, np.ones((3, 3), np.uint8))))


def _find_walls_below(height: Singles, cell: float, step: int) -> Singles:
    """(rows, columns, 2) for the blocks at the edge of a roof: the normal of its wall, times its height in cells."""
    radius = round(_EDGE_CELLS / step)
    drop = (height - cv2.erode(height, disc(radius))) / np.float32(cell)
    smooth = cv2.GaussianBlur(height, (0, 0), 0.5 * radius)
    normal: AnyArray = np.dstack([-cv2.Scharr(smooth, -1, 1, 0), cv2.Scharr(smooth, -1, 0, 1)])
    normal /= np.linalg.norm(normal, axis=2, keepdims=True) + 1e-9
    return np.asarray(normal * (drop * (drop > WALL_CELLS))[..., None], np.float32)


def _read_merit(view: GroundView, grid: Grid) -> Singles:
    return resample(np.pad(view.merit, 1), view.window.padded(1), grid)


def _project_view(
    view: GroundView, preview: Bytes, drape: Drape, grid: Grid, places: AnyArray, visibility: Bools
) -> _Projection:
    merit, photo = _read_merit(view, grid), view.photo.simplify()
    is_near = merit > 0.0
    some, pixels = places[is_near], np.zeros((*grid.shape, 2), np.float32)
    is_inside, is_seen, is_covered = visibility
    if len(some):
        pixels[is_near] = np.nan_to_num(photo.project(some))
    picture = halve_values(preview, view.least_px(0.5 * grid.cell))
    in_picture = (pixels + 0.5) * np.float32(picture.shape[1] / photo.camera.width) - 0.5
    fine = interpolate(picture, *cv2.split(cv2.resize(in_picture, None, fx=2.0, fy=2.0)))
    colours = cv2.resize(fine, grid.shape[::-1], interpolation=cv2.INTER_AREA)
    grey = cv2.log(cv2.cvtColor(fine, cv2.COLOR_RGB2GRAY) + np.float32(DARK))
    gain = np.ones((*grid.shape, 3), np.float32) if view.gain is None else resample(view.gain, view.window, grid)
    # Single hidden blocks are noise of the surface.
    distance = gap_distance(is_seen | (cv2.medianBlur(is_seen.view(np.uint8), 3) > 0))
    # The ground that a roof hides casts no doubt on this roof.
    height = places[..., 2].astype(np.float32)
    square = np.ones((2 * round(DOUBT_CELLS * drape.grid.cell / grid.cell) + 1,) * 2, np.uint8)
    hidden_top = cv2.dilate(np.where(distance > 0.0, -np.inf, height), square)
    trust = np.where(height < hidden_top + WALL_CELLS * drape.grid.cell, DOUBT, 1.0)
    trust = np.where(distance > 0.0, trust, np.where(is_inside, LAST_RESORT, LAST_RESORT**2))
    return _Projection(
        grid,
        np.log(gain * colours + np.float32(DARK)),
        grey - cv2.blur(grey, (3, 3)),
        gain,
        is_seen,
        is_covered,
        cv2.erode(is_inside.view(np.uint8), np.ones((3, 3), np.uint8)) > 0,
        merit * trust.astype(np.float32),
        merit * is_seen * np.clip(distance / _FADE, 0.01, 1.0),
    )


def _list_neighbours(labels: AnyArray, is_inner: Bools) -> list[tuple[int, int]]:
    """The pairs of labels that touch within the tile; those with the longest seam come first."""
    pairs = [
        np.column_stack([here[is_seam], there[is_seam]])
        for here, there, is_seam in (
            (labels[1:], labels[:-1], (labels[1:] != labels[:-1]) & is_inner[1:]),
            (labels[:, 1:], labels[:, :-1], (labels[:, 1:] != labels[:, :-1]) & is_inner[:, 1:]),
        )
    ]
    found, lengths = np.unique(np.sort(np.concatenate(pairs), axis=1), axis=0, return_counts=True)
    return [(one, other) for one, other in found[np.argsort(-lengths, kind="stable")].tolist() if one != NO_PHOTO]


def _cut(cost: AnyArray, is_free: Bools, is_first: Bools, is_second: Bools) -> Bools:
    """For each free block, whether it joins the fixed first ones at the cheapest line between these and the second.

    OpenCV's seam finders take no cost but the difference of two pictures, so this is SciPy's maximum flow.
    """
    count = int(is_free.sum())
    source, sink = count, count + 1
    nodes = np.select([is_free, is_first, is_second], [np.cumsum(is_free).reshape(cost.shape) - 1, source, sink], -1)
    # An edge joins each block to the one above it, and to the one on its left.
    here = np.append(nodes[1:], nodes[:, 1:])
    there = np.append(nodes[:-1], nodes[:, :-1])
    costs = np.append(cost[1:] + cost[:-1], cost[:, 1:] + cost[:, :-1])
    costs = np.ceil(_COST_SCALE * costs).astype(np.int32)
    is_edge = (np.minimum(here, there) >= 0) & (np.minimum(here, there) < count)
    edges = sparse.csr_array((costs[is_edge], (here[is_edge], there[is_edge])), shape=(count + 2, count + 2))
    capacities = sparse.csr_array(edges + edges.T)
    remaining = capacities - maximum_flow(capacities, source, sink).flow
    reached = np.zeros(count + 2, np.bool_)
    reached[breadth_first_order(remaining > 0, source, return_predecessors=False)] = True
    return reached[:count]
