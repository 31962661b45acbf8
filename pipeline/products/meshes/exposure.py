"""Balances the exposure of the photos on the mesh. A gain belongs to a photo, so it is the same in all tiles."""

from __future__ import annotations

from collections.abc import Iterator, Sequence
from dataclasses import dataclass

import cv2
import numpy as np

from epitransfer.pipeline.core.geometry.arrays import Bools, Bytes, Floats, Singles
from epitransfer.pipeline.inputs.images.reading import resize_image, shrunk_size
from epitransfer.pipeline.inputs.radiometry.balance import DARK, Observations, solve_balance, spread_gain
from epitransfer.pipeline.products.stereo.views import PinholeView

CELLS = 48
"""Along the longer side of a photo."""


@dataclass(frozen=True, slots=True)
class ToneSample:
    """The colours of a photo in coarse cells."""

    tones: Singles  # (rows, columns, 3) logarithms
    shown: Bools  # (rows, columns) where it shows the mesh
    places: Floats  # (n, 3) of these cells

    @classmethod
    def from_picture(cls, view: PinholeView, picture: Bytes, depths: Singles) -> ToneSample:
        """From a photo at any size, and the depths of the mesh in its view."""
        size = shrunk_size(view.camera.width, view.camera.height, CELLS)
        u, v = (np.asarray(cv2.resize(one, size), np.float32) for one in view.pixels_in_view())
        depth_m = cv2.remap(depths, u, v, cv2.INTER_NEAREST)
        shown = np.asarray(depth_m > 0.0)
        places = view.points(np.column_stack([u[shown], v[shown]]), depth_m[shown])
        return cls(np.log(resize_image(picture, size) + np.float32(DARK)), shown, places)


def fit_gains(samples: Sequence[ToneSample], cell_m: float) -> Iterator[Singles]:
    """For each photo, smooth factors that bring it to the mean of all photos in cubes of this size."""
    cubes = np.unique(np.concatenate([one.places for one in samples]) // cell_m, axis=0, return_inverse=True)[1].ravel()
    photos = np.repeat(np.arange(len(samples)), [len(one.places) for one in samples])
    tones = np.concatenate([one.tones[one.shown] for one in samples])
    balance = solve_balance(Observations(photos, cubes, tones, np.ones(len(tones))), len(samples))
    ends = np.cumsum([len(one.places) for one in samples])
    for one, agreed, offset in zip(samples, np.split(balance.agreed, ends[:-1]), balance.offsets, strict=True):
        yield spread_gain(one.tones, one.shown, agreed, offset)
