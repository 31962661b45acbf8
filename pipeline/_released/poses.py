"""Flights that have other poses in the place of their logged ones."""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from dataclasses import replace

from pipeline.flight import Flight
from pipeline.geometry.arrays import Floats
from pipeline.geometry.cameras import Camera
from pipeline.geometry.poses import CameraPose
from pipeline.georeferencing.control_points import GroundControlPoint
from pipeline.refinement.control.datum_shift import shift_priors


def at_start(self: Flight) -> Flight:
    """The flight with first poses and lenses in place of the logged ones."""
    return replace(self, logged_poses=self.start_poses(), cameras=self.start_cameras())


def shift_to_control(
    log: Flight, control: Sequence[GroundControlPoint], poses: Mapping[str, CameraPose], cameras: Mapping[str, Camera]
) -> tuple[Floats, Flight]:
    """As `shift_priors`, but the flight's logged poses are shifted."""
    shift, shifted = shift_priors(log, control, poses, cameras)
    return shift, replace(shifted, logged_poses=shifted.priors, prior_poses={})
