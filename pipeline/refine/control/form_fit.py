"""Matches all forms of a map with those of a survey: crowns, hedges and outlines too (least-squares surface matching).

That is rougher than a fit of ground and roofs. But it holds a map along a row of houses, and in a wood.
"""

from __future__ import annotations

from dataclasses import dataclass

import numpy as np
from scipy.linalg import eigh

from epitransfer.pipeline.core.geometry.arrays import SIGMA_PER_MAD, Floats
from epitransfer.pipeline.core.geometry.datum import similarity_jacobian
from epitransfer.pipeline.core.geometry.groups import sum_by_group
from epitransfer.pipeline.core.geometry.planes import fit_heights
from epitransfer.pipeline.refine.control.limits import MOST_STRETCH, OUTLIER_SIGMAS
from epitransfer.pipeline.refine.control.reference_surface import FEWEST_POINTS, ReferenceSurface
from epitransfer.pipeline.refine.control.surface_errors import N_SIMILARITY, similarity_terms
from epitransfer.pipeline.refine.control.surface_shift import measure_likeness, quadratic_terms
from epitransfer.pipeline.refine.control.survey_errors import measure_rise_m

_MOST_POINTS = 3000
# The number of returns in a plane, round by round: wide ones reach far, and narrow ones are accurate.
_RETURNS = (64, 64, 32, 32, 32, 16, 16, 16, 16)
# A movement is seen if both halves of the returns agree on this share of the slopes that resist it.
_LEAST_AGREEMENT = 0.3
# Planes round off edges, and photos show them from one side. So each parameter has a bias, which moves the points by
# this share of the spacing.
_BIAS_SHARE = np.array([0.25] * 3 + [0.15] * 4)
_BLOCK_STEPS = 5.0
GROWTH_M = 1.0
"""Sigma of how much higher all crowns are in the photos than in the survey."""


@dataclass(frozen=True, slots=True)
class FormFit:
    """The similarity from a survey to a map, as in `Registration`."""

    similarity: Floats  # (7,)
    covariance: Floats  # (7, 7)
    beside_planes: Floats  # (7, 7) the same in a fit with planes, whose residuals show how the map is distorted
    likeness: float  # see `measure_likeness`
    growth_m: float  # by which rough places are higher still


def fit_forms(surface: ReferenceSurface, points: Floats, middle_m: Floats) -> FormFit | None:
    """For points (n, 3) within a few steps of their place, about a middle; None unless the forms fix all of it."""
    points = points[surface.covers(points)]
    if len(points := points[:: 1 + len(points) // _MOST_POINTS]) < FEWEST_POINTS:
        return None
    around_m = points - middle_m
    radius_m = float(np.sqrt(np.mean(np.sum(around_m[:, :2] ** 2, axis=1))))
    per_metre = np.array([1.0] * 3 + [1.0 / radius_m] * 4)
    moves = similarity_jacobian(around_m)
    doming_m = _list_doming(around_m) * surface.step_m
    # After the similarity come doming, the tops of cells, a stretch of the relief, and growth; these count in sigmas.
    found = np.zeros(N_SIMILARITY + doming_m.shape[1] + 3)
    prior = np.diag(np.append((surface.block_m * per_metre) ** -2.0, np.ones(len(found) - N_SIMILARITY)))
    for count in _RETURNS:
        moved = points - moves @ found[:N_SIMILARITY]
        near, is_covered = surface.find_neighbours(moved, count)
        if is_covered.sum() < FEWEST_POINTS:
            return None
        whole, *halves = (fit_heights(some) for some in (near, near[:, ::2], near[:, 1::2]))
        surface_m = whole.height_at(moved[:, :2])
        above_m = moved[:, 2] - surface_m
        is_rough = whole.scatter > OUTLIER_SIGMAS * surface.sigma_m
        relief_m = surface_m - np.mean(surface_m[is_covered])
        top_m = surface.has_cell_tops * measure_rise_m(whole.slope, surface.spacing_m)
        others = np.column_stack([doming_m, top_m, MOST_STRETCH * relief_m, GROWTH_M * is_rough])
        off_m = above_m - others @ found[N_SIMILARITY:]
        least_m = max(SIGMA_PER_MAD * np.median(np.abs(off_m[is_covered])), surface.sigma_m)
        variance = whole.scatter**2 + least_m**2
        # Cauchy's loss.
        robust = is_covered / (1.0 + off_m**2 / (4.0 * variance))
        weight = robust / variance
        arms_m = np.column_stack([around_m[:, :2], surface_m + found[2] - middle_m[2]])
        design, first, second = (
            np.hstack([similarity_terms(arms_m, np.column_stack([-one.slope, np.ones(len(points))])), others])
            for one in (whole, *halves)
        )
        normal = design.T * weight @ design + prior
        found += np.linalg.solve(normal, design.T @ (weight * off_m) - prior @ found)
    # The noise of a slope resists no movement. It differs between the halves, so it cancels in their product.
    agreed = first.T * (weight * (2.0 * robust - 1.0)) @ second
    agreed = (agreed + agreed.T) / 2.0 + prior
    if eigh(agreed, normal, eigvals_only=True)[0] < _LEAST_AGREEMENT:
        return None
    block = np.unique(around_m[:, :2] // (_BLOCK_STEPS * surface.step_m), axis=0, return_inverse=True)[1].ravel()
    pulls = sum_by_group(design * (weight * off_m)[:, None], block)
    inverse = np.linalg.inv(agreed)[:N_SIMILARITY]
    of_blocks = inverse @ (pulls.T @ pulls + prior) @ inverse.T
    of_bias = (_BIAS_SHARE * surface.spacing_m * per_metre) ** 2
    covariance = of_blocks + np.diag(of_bias)
    # The planes are of the same points, and errors that both share have up to twice the variance.
    beside_planes = 2.0 * of_blocks
    # A laser enters each crown, which no residual tells from a scale.
    beside_planes[-1, -1] += of_bias[-1]
    likeness = measure_likeness(moved[is_covered], above_m[is_covered], surface.step_m)
    return FormFit(found[:N_SIMILARITY], covariance, beside_planes, likeness, GROWTH_M * found[-1])


def _list_doming(around_m: Floats) -> Floats:
    """(n, 3) the curved terms of a quadratic, without their plane."""
    plane, curved = np.hsplit(np.column_stack(quadratic_terms(*around_m[:, :2].T)), 2)
    return np.asarray(curved - plane @ np.linalg.lstsq(plane, curved)[0])
