"""Fits of a map to a reference, whose work the one registration does."""

from __future__ import annotations

import numpy as np

from pipeline.evaluation.checkpoints import ReferenceShift, shift_reference
from pipeline.geometry.arrays import Floats
from pipeline.refinement.control.limits import PLAIN_GNSS
from pipeline.refinement.control.reference_surface import ReferenceSurface
from pipeline.refinement.control.registration import Registration, fit_map, register_near


def find_reference_shift(surface: ReferenceSurface, points: Floats, covariance: Floats) -> ReferenceShift:
    """The constant shift that brings the ground and roofs of a reference to points (n, 3) with covariances."""
    found = find_shift(surface, points, covariance)
    return shift_reference(found and (-found[0], found[1]), surface.spacing_m)


def find_shift(self: ReferenceSurface, points: Floats, covariance: Floats) -> tuple[Floats, Floats] | None:
    """The shift (3,) that brings points onto the surface, and its covariance; None if too few lie on it."""
    found = fit_map(self, points, covariance)
    return (-found.shift_m, found.shift_covariance) if found else None


def register_part(
    whole: Registration, surface: ReferenceSurface, points: Floats, covariance: Floats
) -> Registration | None:
    """As `register_map`, for some points of a registered map. They start at its place."""
    found = register_near(surface, points, covariance, whole.shift_m, np.array(PLAIN_GNSS))
    return found if found and found.fits else None
