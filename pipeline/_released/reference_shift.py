"""The shift of a reference alone; `score` now takes it from the registration of the map."""

from __future__ import annotations

from pipeline.evaluation.checkpoints import ReferenceShift, shift_reference
from pipeline.geometry.arrays import Floats
from pipeline.refinement.control.reference_surface import ReferenceSurface


def find_reference_shift(surface: ReferenceSurface, points: Floats, covariance: Floats) -> ReferenceShift:
    """The constant shift that brings the ground and roofs of a reference to points (n, 3) with covariances."""
    found = surface.find_shift(points, covariance)
    return shift_reference(found and (-found[0], found[1]), surface.spacing_m)
