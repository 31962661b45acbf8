"""The vertical that level images show, as an observation of the adjustment."""

from __future__ import annotations

from collections.abc import Iterator
from dataclasses import dataclass

import numpy as np

from epitransfer.pipeline.core.flight import Flight
from epitransfer.pipeline.core.geometry.arrays import Floats, Ints
from epitransfer.pipeline.core.geometry.level_images import observe_vertical
from epitransfer.pipeline.refine.flight.network import Equations
from epitransfer.pipeline.refine.flight.observations import Iterate, ObservationEquations

_UP = np.array([0.0, 0.0, 1.0])


@dataclass(frozen=True, slots=True)
class VerticalObservation(ObservationEquations):
    """One observation of the whole map. Each of its m frames has a share, which is too weak to bend the shape."""

    frames: Ints  # (m,)
    level_in_camera: Floats  # (m, k, 3) level directions on the axes of each camera, over their sigmas

    @classmethod
    def of(cls, log: Flight) -> VerticalObservation | None:
        """From the initial poses; None unless the logged positions are all that levels the map."""
        first = log.first_poses
        _, tilts_replaced, positions_replaced = np.reshape([pose.replaced for pose in first.values()], (-1, 3)).T
        if not tilts_replaced.all() or positions_replaced.all():
            return None
        frames = np.flatnonzero([name in first for name in log.priors])
        rotations = np.array([first[name].rotation for name in log.priors if name in first])
        level = observe_vertical(rotations, _UP)
        return cls(frames, level @ rotations / np.sqrt(len(frames))) if len(level) else None

    def linearise(self, at: Iterate) -> Iterator[Equations]:
        """The level directions have no vertical part."""
        level = self.level_in_camera @ at.state.placed.rotation[self.frames].swapaxes(1, 2)
        by_rotation = np.cross(level, _UP)
        yield self.frames[:, None], np.dstack([by_rotation, np.zeros_like(level)]), level @ _UP
