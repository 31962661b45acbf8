"""Finds the ground of a map in its differences from a terrain model, whose zero may be unknown.

The differences are segmented into smooth sheets (region growing). Ground, flat roofs and some crowns form such sheets.
The ground is the set of sheets that one shifted, tilted and domed map explains, and that has nearly nothing under it.
"""

from __future__ import annotations

from dataclasses import dataclass, replace
from itertools import product

import numpy as np

from epitransfer.pipeline.core.geometry.arrays import SIGMA_PER_MAD, Bools, Floats, Ints
from epitransfer.pipeline.core.geometry.groups import argmin_by_group, label_components
from epitransfer.pipeline.core.geometry.planes import fit_heights
from epitransfer.pipeline.refine.control.limits import OUTLIER_SIGMAS, STANDING_M
from epitransfer.pipeline.refine.control.reference_surface import N_NEAR, ReferenceSurface
from epitransfer.pipeline.refine.control.surface_errors import N_SIMILARITY, similarity_terms
from epitransfer.pipeline.refine.control.surface_shift import SAMPLE_POINTS, quadratic_terms
from epitransfer.pipeline.refine.control.surface_tree import SurfaceTree


@dataclass(frozen=True, slots=True)
class GroundOptions:
    """The limits of the ground. A patch is a point with its nearest neighbours in the plan."""

    # A lawn or a kerb makes a patch this thick. So much always counts as smooth.
    least_thickness_m: float = 0.12
    # In a noisy map, this share of the patches shows the noise,
    thinnest_share: float = 0.02
    # and a smooth patch is at most so many times as thick as they are.
    noise_factor: float = 2.5
    # Its differences have at most this slope. A map is less tilted, and roofs and bushes are steeper.
    steepest: float = 0.2
    # Width of a cell, as a share of the distance of the scene. Cells count in place of points, which crowd on crowns.
    cell_share: float = 0.02
    # So many of the largest sheets, and of the lowest, are tried as the first piece of the ground.
    first_sheets: int = 5
    # A crown is smooth in fewer cells by chance.
    fewest_sheet_cells: int = 4
    # A cell under the ground outweighs so many on it.
    cost_of_lower_cell: float = 3.0
    # To take the map for far off costs so many cells.
    cost_of_other_datum: float = 10.0
    # The roofs of a few sheds have fewer cells.
    fewest_cells: int = 60
    # The patches of the ground scatter by less than this share of the thickness of a smooth one,
    most_scatter: float = 0.45
    # or by less than uneven grass does.
    grass_scatter_m: float = 0.15
    # Walls and bushes lie under a roof. Under the ground, there are fewer points than this for each one on it,
    most_points_under: float = 0.2
    # from so many thicknesses of a smooth patch on.
    under_thicknesses: float = 1.5
    # If this share of the map stands above the ground, some of it stands beside it. Gaps surround a roof.
    standing_share: float = 0.3
    # So many points are then at its feet, in square roots of all on the ground. A round clearing has about ten.
    least_rim: float = 0.5
    # In a layer of so many cells, only small bumps count as scatter. Wide ones are errors of the map.
    large_cells: int = 300
    # These stay below this share of that thickness, or half of the scatter of grass.
    most_bumps: float = 0.3
    # The same holds for a layer on this share of the cells, whatever lies under it: the site may have a new pit.
    open_share: float = 0.3


GROUND_OPTIONS = GroundOptions()

# Sigmas of a usual map, and of one that is far off: shift (m), rotation (rad) and scale. The zero may be unknown.
_DATUMS = ((3.0, 3.0, 1e4, 0.007, 0.007, 0.007, 0.007), (4.0, 4.0, 1e4, 0.04, 0.04, 0.02, 0.02))
# Those of their doming, as shares of the distance of the scene.
_DOMING_SHARES = (0.002, 0.01)
_THICKNESS_QUANTILE = 0.75
_ALIKE = 4.0  # neighbouring cells share their points, so this many count as one
_BUMP_CELLS = 48
_ROUNDS = 8
_TINY_M2 = 1e-9
_LONE_SPACINGS = 2.0


@dataclass(frozen=True, slots=True)
class GroundLayer:
    """The ground among n points of a map."""

    is_on_layer: Bools  # (n,) the points of its smooth sheets
    above_m: Floats  # (n,) the height of each point above it; NaN beyond the terrain model
    n_cells: int  # of these
    thickness_m: float  # of the thickest smooth patch
    shift_m: Floats  # (3,) of the map at its ground, roughly
    scatter_m: float  # of its patches about a shifted, tilted and domed terrain
    is_tight: bool  # whether the noise explains this scatter
    is_ground: bool = False  # False if the layer may as well be a roof or some crowns


@dataclass(frozen=True, slots=True)
class _Sheets:
    """n points, and the m smooth patches that stand for their cells."""

    near: Ints  # (n, k) the rows of each patch
    middle_m: Floats  # (n,) the median difference of each patch
    terms: Floats  # (n, 10) its derivatives by a similarity and by doming
    sheet: Ints  # (n,) -1 for a rough patch
    smoothest: Ints  # (m,) rows
    lowest: Ints  # (c,) the row of the lowest patch in each cell, smooth or not
    thickness_m: float


@dataclass(frozen=True, slots=True)
class _Candidate:
    """Some sheets as the ground."""

    is_member: Bools  # (s,) by sheet
    errors: Floats  # (10,) of the map; see `_Sheets.terms`
    worth: float  # in cells


def find_ground_layer(
    surface: ReferenceSurface, points: Floats, options: GroundOptions = GROUND_OPTIONS
) -> GroundLayer | None:
    """For the points (n, 3) of a map; None if they have no smooth sheet. No stated sigma has a say in it."""
    differences_m, slope = surface.measure_heights(points)
    rows = np.flatnonzero(np.isfinite(differences_m))
    if len(rows) < options.fewest_cells:
        return None
    sheets = _segment(points[rows], differences_m[rows], slope[rows], surface.distance_m, options)
    if (best := _choose_ground(sheets, surface.distance_m, options)) is None:
        return None

    above_m = np.full(len(points), np.nan)
    above_m[rows] = differences_m[rows] - sheets.terms @ best.errors
    is_on_layer = np.zeros(len(points), np.bool_)
    is_on_layer[rows] = (sheets.sheet >= 0) & best.is_member[sheets.sheet]
    cells = sheets.smoothest[best.is_member[sheets.sheet[sheets.smoothest]]]
    residuals_m = sheets.middle_m[cells] - sheets.terms[cells] @ best.errors
    scatter_m = SIGMA_PER_MAD * float(np.median(np.abs(residuals_m)))
    layer = GroundLayer(
        is_on_layer=is_on_layer,
        above_m=above_m,
        n_cells=len(cells),
        thickness_m=sheets.thickness_m,
        shift_m=best.errors[:3],
        scatter_m=scatter_m,
        is_tight=scatter_m < max(options.most_scatter * sheets.thickness_m, options.grass_scatter_m),
    )
    if len(cells) < options.fewest_cells or _is_island(above_m[rows], sheets.near, options):
        return layer
    of_patches_m = sheets.middle_m - sheets.terms @ best.errors
    depth_m = options.under_thicknesses * layer.thickness_m
    most_under = options.most_points_under * is_on_layer.sum()
    if layer.is_tight and _count_under(points[rows], above_m[rows], of_patches_m, depth_m) < most_under:
        return replace(layer, is_ground=True)

    # A large layer may be bent, as the map is.
    is_wide = len(cells) > options.open_share * len(sheets.lowest)
    n_under = _count_under(points[rows], above_m[rows], of_patches_m, max(depth_m, OUTLIER_SIGMAS * scatter_m))
    is_large = len(cells) >= options.large_cells and n_under < most_under
    most_bumps_m = max(options.most_bumps * layer.thickness_m, options.grass_scatter_m / 2.0)
    is_even = _measure_bumps(points[rows[cells]], residuals_m) < most_bumps_m
    return replace(layer, is_ground=bool((is_wide or is_large) and is_even))


def _is_island(above_m: Floats, near: Ints, options: GroundOptions) -> bool:
    """Whether much stands above a layer, but nothing on its rim, from the heights (n,) and the patches (n, k)."""
    is_standing = above_m > STANDING_M
    is_low = np.abs(above_m) < STANDING_M / 2.0
    n_at_feet = np.sum(is_low & is_standing[near].any(axis=1))
    return bool(is_standing.mean() > options.standing_share and n_at_feet < options.least_rim * np.sqrt(is_low.sum()))


def _count_under(points: Floats, above_m: Floats, of_patches_m: Floats, depth_m: float) -> int:
    """The number of points (n, 3) that show something under a layer, from their heights (n,) and their patches'."""
    # In a noisy patch, half of the points lie under the layer.
    is_noise = (np.abs(of_patches_m) < depth_m) & (above_m > -STANDING_M)
    under = points[(above_m < -depth_m) & ~is_noise]
    # Wrong matches have no near neighbours.
    tree = SurfaceTree(points)
    usual_m = np.median(tree.query(points[:: 1 + len(points) // SAMPLE_POINTS], [3])[0])
    return int(np.sum(tree.query(under, [3])[0] < _LONE_SPACINGS * usual_m))


def _measure_bumps(points: Floats, residuals_m: Floats) -> float:
    """The scatter of residuals (m,) about planes as wide as a crown, m. A bent map has little, and a canopy much."""
    near = SurfaceTree(points[:, :2]).query(points[:: 1 + len(points) // SAMPLE_POINTS, :2], _BUMP_CELLS)[1]
    return float(np.median(fit_heights(np.column_stack([points[:, :2], residuals_m])[near]).scatter))


def _segment(
    points: Floats, differences_m: Floats, slope: Floats, distance_m: float, options: GroundOptions
) -> _Sheets:
    """Joins smooth patches whose differences (n,) agree. `slope` (n, 2) is that of the terrain."""
    near = np.asarray(SurfaceTree(points[:, :2]).query(points[:, :2], N_NEAR)[1])
    middle_m = np.median(differences_m[near], axis=1)
    thickness_m = np.quantile(np.abs(differences_m[near] - middle_m[:, None]), _THICKNESS_QUANTILE, axis=1)
    noise_m = float(np.quantile(thickness_m, options.thinnest_share))
    limit_m = max(options.least_thickness_m, options.noise_factor * noise_m)
    # Where points crowd, a patch is so small that it is thin even on the side of a bush.
    planes = fit_heights(np.column_stack([points[:, :2], differences_m])[near])
    slope_sigma = planes.scatter / np.sqrt(np.linalg.eigvalsh(planes.moments)[:, 1] + _TINY_M2)
    is_level = np.hypot(*planes.slope.T) < options.steepest + 2.0 * slope_sigma
    is_smooth = is_level & (thickness_m < limit_m)

    ends = np.column_stack([np.repeat(np.arange(len(points)), N_NEAR), near.ravel()])
    is_link = is_smooth[ends].all(axis=1) & (np.ptp(middle_m[ends], axis=1) < limit_m / 2.0)
    sheet = np.where(is_smooth, label_components(ends[is_link], len(points)), -1)

    cell = np.unique(points[:, :2] // (options.cell_share * distance_m), axis=0, return_inverse=True)[1].ravel()
    smoothest = argmin_by_group(thickness_m, cell)
    lowest = argmin_by_group(middle_m, cell)
    on_terrain = points - np.outer(differences_m, (0.0, 0.0, 1.0))
    upward = np.column_stack([-slope, np.ones(len(points))])
    doming = np.column_stack(quadratic_terms(*points[:, :2].T)[3:])
    terms = np.hstack([similarity_terms(on_terrain - on_terrain.mean(axis=0), upward), doming])
    return _Sheets(near, middle_m, terms, sheet, smoothest[is_smooth[smoothest]], lowest, limit_m)


def _choose_ground(sheets: _Sheets, distance_m: float, options: GroundOptions) -> _Candidate | None:
    """Grows the ground from each likely sheet, as a usual map and as one that is far off."""
    of_cells = sheets.sheet[sheets.smoothest]
    n_cells = np.bincount(of_cells, minlength=len(sheets.sheet))
    large = np.flatnonzero(n_cells >= options.fewest_sheet_cells)
    height_m = np.bincount(of_cells, sheets.middle_m[sheets.smoothest], len(n_cells))[large] / n_cells[large]
    largest, lowest = (large[np.argsort(key)[: options.first_sheets]] for key in (-n_cells[large], height_m))

    n_doming = sheets.terms.shape[1] - N_SIMILARITY
    priors = [
        np.append(datum, np.full(n_doming, share * distance_m))
        for datum, share in zip(_DATUMS, _DOMING_SHARES, strict=True)
    ]
    costs = 0.0, options.cost_of_other_datum
    candidates = [
        _grow(sheets, first, prior, cost, options)
        for first, (prior, cost) in product(np.union1d(largest, lowest), zip(priors, costs, strict=True))
    ]
    return max(candidates, key=lambda one: one.worth, default=None)


def _grow(sheets: _Sheets, first: int, prior: Floats, cost: float, options: GroundOptions) -> _Candidate:
    """Fits the errors of the map, which have the sigmas `prior` (10,), and adds the sheets that fit them, in turn."""
    sheet = sheets.sheet[sheets.smoothest]
    terms = sheets.terms[sheets.smoothest]
    middle_m = sheets.middle_m[sheets.smoothest]
    n_cells = np.bincount(sheet, minlength=len(sheets.sheet))
    limit_m = sheets.thickness_m
    is_member = np.arange(len(n_cells)) == first
    robust: Floats = np.ones(len(sheet))
    for _ in range(_ROUNDS):
        is_used = is_member[sheet]
        weight = is_used * robust / (_ALIKE * (limit_m / 1.5) ** 2)
        covariance = np.linalg.inv(terms.T * weight @ terms + np.diag(prior**-2.0))
        errors = covariance @ terms.T @ (weight * middle_m)
        residuals_m = middle_m - terms @ errors
        # Cauchy's loss.
        robust = 1.0 / (1.0 + (residuals_m / (2.0 * limit_m)) ** 2)

        scatter_m = SIGMA_PER_MAD * np.median(np.abs(residuals_m[is_used]))
        sigma_m = np.hypot(max(limit_m / 2.0, scatter_m), _propagate(terms, covariance))
        off_m, reach_m = (np.bincount(sheet, one, len(n_cells)) for one in (residuals_m, OUTLIER_SIGMAS * sigma_m))
        # Far from the ground that is known, the reach would take in roofs.
        standing_m = n_cells * max(STANDING_M, 2.0 * limit_m)
        is_member = (off_m > -reach_m) & (off_m < np.minimum(reach_m, standing_m)) & (n_cells > 1)
        is_member[first] = True

    is_used = is_member[sheet]
    of_lowest = sheets.terms[sheets.lowest]
    doubt_m = np.minimum(_propagate(of_lowest, covariance), STANDING_M)
    is_under = sheets.middle_m[sheets.lowest] - of_lowest @ errors < -np.hypot(OUTLIER_SIGMAS * limit_m, doubt_m)
    cost += options.cost_of_lower_cell * is_under.sum() + np.sum((errors / prior) ** 2)
    return _Candidate(is_member, errors, float(robust[is_used].sum() - cost))


def _propagate(terms: Floats, covariance: Floats) -> Floats:
    """(n,) the sigmas of the differences that errors with this covariance (k, k) cause."""
    return np.sqrt(np.abs(np.sum(terms @ covariance * terms, axis=1)))
