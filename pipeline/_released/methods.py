"""Methods that only released programs call. Each gets its instance first."""

from __future__ import annotations

from collections.abc import Collection

import numpy as np

from pipeline.engine._flight_days import is_later_day
from pipeline.exports.flight_dataset import FlightDataset, has_automatic_id, shorten_digests
from pipeline.geometry.arrays import Floats
from pipeline.geometry.cameras import READOUT, Camera, _slopes
from pipeline.geometry.matches import SeenLens


def distort(self: Camera, xy: Floats) -> Floats:
    """Distorts coordinates (..., 2) with z = 1; NaN beyond the fold, where rays would return into the image."""
    return self._unit().project(np.concatenate([xy, np.ones((*np.shape(xy)[:-1], 1))], axis=-1))


def distort_with_slope(self: Camera, xy: Floats) -> tuple[Floats, Floats]:
    """Distorts (..., 2) without a check for the fold; also returns the Jacobian (..., 2, 2)."""
    return _slopes(self._unit(), xy)[:2]


def effects(self: SeenLens, pixels: Floats) -> tuple[Floats, Floats, Floats]:
    """For n pixels: (n, 3) shift of the camera, (n, 2, 6) change of the rays, (n, 3, 6) change of the shift."""
    by_row = self.camera.row_shares(pixels)[:, None] * self.velocity_m_s
    change = self.ray_changes(self.camera.rays(pixels))
    return self.camera.readout_s * by_row, change, by_row[:, :, None] * self.errors[READOUT]


def remove_outgrown(self: FlightDataset, flight_id: str, photos: Collection[str], spared: Collection[str]) -> list[str]:
    """Deletes the flights with only some of these photos, unless they are of an earlier day or a user named them."""
    outgrown = [
        other
        for other, row in self.rows.items()
        if other not in spared
        and not is_later_day(self.rows[flight_id]["last_time"], row["last_time"])
        and has_automatic_id(row)
        and set() < self.read_photos(other) < shorten_digests(photos)
    ]
    for other in outgrown:
        self.remove(other)
    return outgrown
