"""The adjustment of a model that only control points hold, as one call."""

from __future__ import annotations

from collections.abc import Callable, Sequence

from pipeline.engine.facts import ModelPlacement
from pipeline.flight import Flight
from pipeline.geometry.arrays import Floats
from pipeline.georeferencing.control_points import GroundControlPoint
from pipeline.refinement.flight._control_path import NO_DATUM, weigh_control
from pipeline.refinement.flight.refined_flight import RefinedFlight


def adjust_to_control(
    adjust: Callable[..., RefinedFlight], log: Flight, control: Sequence[GroundControlPoint], placement: ModelPlacement
) -> tuple[Flight, RefinedFlight, Floats | None]:
    """The flight with its priors, its adjustment, and the noise (2,) that replaces the sigmas of the points, if any."""
    found = weigh_control(adjust, log, control, placement, NO_DATUM)
    return found.log, adjust(found.log, control=found.used), found.noise_m
