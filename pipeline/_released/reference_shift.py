"""Fits of a map to a reference, whose work the one registration does."""

from __future__ import annotations

import numpy as np

from pipeline.engine.facts import SimilarityErrors
from pipeline.evaluation.checkpoints import ReferenceShift, shift_reference
from pipeline.geometry.arrays import Floats
from pipeline.refinement.control.limits import FREE_M
from pipeline.refinement.control.reference_surface import ReferenceSurface
from pipeline.refinement.control.registration import fit_map
from pipeline.refinement.control.surface_errors import similarity_terms
from pipeline.refinement.flight.reference_control import _record_similarity


def find_reference_shift(surface: ReferenceSurface, points: Floats, covariance: Floats) -> ReferenceShift:
    """The constant shift that brings the ground and roofs of a reference to points (n, 3) with covariances."""
    found = find_shift(surface, points, covariance)
    return shift_reference(found and (-found[0], found[1]), surface.spacing_m)


def find_shift(self: ReferenceSurface, points: Floats, covariance: Floats) -> tuple[Floats, Floats] | None:
    """The shift (3,) that brings points onto the surface, and its covariance; None if too few lie on it."""
    found = fit_map(self, points, covariance)
    return (-found.shift_m, found.shift_covariance) if found else None


def fit_similarity(points: Floats, upward: Floats, residuals: Floats, by_others: Floats) -> SimilarityErrors:
    """The shift, rotation and scale of a map that explain the distances (n,) of its points (n, 3) from a surface.

    Distances are in sigmas. `upward` (n, 3) are their derivatives by the points, and `by_others` (n, k) those by
    further errors of one sigma.
    """
    terms = similarity_terms(points - points.mean(axis=0), upward)
    design = np.column_stack([terms[:, :-1], by_others, terms[:, -1]])
    prior = np.append(np.full(3, FREE_M**-2.0), np.ones(design.shape[1] - 3))
    covariance = np.linalg.inv(design.T @ design + np.diag(prior))
    return _record_similarity(covariance @ design.T @ residuals, covariance)
