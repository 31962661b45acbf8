"""Compares the photos where they overlap: their exposure and their sharpness.

A smooth field of factors brings each photo to the mean colour of all photos of a place. This also removes vignetting,
and the glare that moves with the camera.
"""

from __future__ import annotations

from collections.abc import Sequence
from dataclasses import replace

import cv2
import numpy as np

from pipeline.engine.library_warnings import ignore_warnings
from pipeline.geometry.arrays import AnyArray, Bytes, Singles
from pipeline.rasters.ortho.drape import halve_values, interpolate
from pipeline.rasters.ortho.views import CoarseSite, GroundView
from pipeline.stereo.colours import DARK, fit_gain

# Each round carries brightness one photo further. An exact solution would add up the glare of all photos to a ramp.
_ROUNDS = 6
_SAMPLE_PX = 40
# Of the median of a band: lower values count as this.
_DARK_SHARE = 0.05
# Sharp photos differ by up to this in the logarithm of their detail.
_USUAL_DETAIL = 0.1
# Beyond that, the merit of a photo falls with this power of its detail.
_BLUR_POWER = 3.0
# The merit of a blurred photo keeps at least this share.
_LEAST_FACTOR = 0.3


def sample_colours(view: GroundView, picture: Bytes) -> Singles:
    """Logarithms (rows, columns, 3) of the colours in the cells of a view, from its photo at any size."""
    return np.log(sample_values(view, picture) + DARK)


def sample_detail(view: GroundView, picture: Bytes) -> Singles:
    """Logarithms (rows, columns, 1) of the contrast of the finest detail, likewise."""
    grey = cv2.cvtColor(picture, cv2.COLOR_RGB2GRAY)
    detail = np.abs(cv2.Laplacian(grey, cv2.CV_32F))
    return np.log((sample_values(view, detail) + 0.5) / (sample_values(view, grey) + DARK))[..., None]


def sample_values(view: GroundView, picture: AnyArray) -> Singles:
    """The values (rows, columns[, bands]) themselves, likewise."""
    picture = halve_values(picture, _SAMPLE_PX)
    camera = view.photo.camera
    scale = np.array([picture.shape[1] / camera.width, picture.shape[0] / camera.height], np.float32)
    u, v = cv2.split((view.pixels + 0.5) * scale - 0.5)
    return interpolate(picture, u, v).astype(np.float32)


def balance_exposure(site: CoarseSite, colours: Sequence[Singles]) -> CoarseSite:
    """The site with the gains of its views, from their `sample_colours`."""
    mean, offsets = _compare(site, colours, _ROUNDS)
    views = (
        replace(view, gain=fit_gain(colour, mean[site.grid.slices(view.window)], offset, view.inset > 0.0))
        for view, colour, offset in zip(site.views, colours, offsets, strict=True)
    )
    return replace(site, views=tuple(views))


def prefer_sharp_photos(site: CoarseSite, details: Sequence[Singles]) -> CoarseSite:
    """The site with less merit for photos that are more blurred than their neighbours, from `sample_detail`."""
    lack = _compare(site, details, 2)[1][:, 0]
    factors = np.clip(np.exp(_BLUR_POWER * (_USUAL_DETAIL - lack)), _LEAST_FACTOR, 1.0)
    views = (replace(view, merit=view.merit * factor) for view, factor in zip(site.views, factors, strict=True))
    return replace(site, views=tuple(views))


def measure_steps(site: CoarseSite, values: Sequence[Singles]) -> Singles:
    """(bands,) by what share the `sample_values` of a photo usually differ from those of the photos that overlap it."""
    known = np.concatenate([one[view.inset > 0.0] for view, one in zip(site.views, values, strict=True)])
    usual = np.nan_to_num(median_of_known(known, axis=0))
    dark = _DARK_SHARE * np.abs(usual) + np.finfo(np.float32).tiny
    logs = [np.log(np.maximum(np.where(np.isfinite(one), one, usual), dark)) for one in values]
    return np.asarray(np.expm1(np.sqrt(np.mean(_compare(site, logs, _ROUNDS)[1] ** 2, axis=0))), np.float32)


def measure_offsets(site: CoarseSite, values: Sequence[Singles]) -> Singles:
    """(views, bands) by how much the `sample_values` of each photo exceed those of the photos around it."""
    known = [np.where(view.inset[..., None] > 0.0, one, np.nan) for view, one in zip(site.views, values, strict=True)]
    windows, bands = [site.grid.slices(view.window) for view in site.views], values[0].shape[2]
    offsets = np.zeros((len(known), bands), np.float32)
    for _ in range(_ROUNDS):
        total, count = np.zeros((2, *site.grid.shape, bands))
        for at, one, offset in zip(windows, known, offsets, strict=True):
            total[at] += np.nan_to_num(one - offset)
            count[at] += np.isfinite(one)
        mean = total / np.where(count > 1, count, np.nan)
        # Medians, because each photo sees other walls, and a warm wall is no drift.
        found = [median_of_known(one - mean[at], axis=(0, 1)) for at, one in zip(windows, known, strict=True)]
        offsets = np.nan_to_num(np.array(found, np.float32))
        offsets -= np.median(offsets, axis=0)
    return offsets


def median_of_known(values: AnyArray, axis: int | tuple[int, int]) -> AnyArray:
    """The median without NaN; NaN if there is nothing else."""
    with ignore_warnings(RuntimeWarning):
        return np.asarray(np.nanmedian(values, axis=axis))


def _compare(site: CoarseSite, samples: Sequence[Singles], rounds: int) -> tuple[Singles, Singles]:
    """The mean (rows, columns, bands) of the samples of all views, and the offsets (views, bands) to it."""
    windows, bands = [site.grid.slices(view.window) for view in site.views], samples[0].shape[2]
    weights = [np.dstack([view.inset * view.merit] * bands) for view in site.views]
    total = np.full((*site.grid.shape, bands), 1e-12, np.float32)
    for at, weight in zip(windows, weights, strict=True):
        total[at] += weight
    offsets = np.zeros((len(samples), bands), np.float32)
    for _ in range(rounds):
        mean = np.zeros_like(total)
        for at, weight, sample, offset in zip(windows, weights, samples, offsets, strict=True):
            mean[at] += weight * (sample + offset)
        mean /= total
        for at, weight, sample, offset in zip(windows, weights, samples, offsets, strict=True):
            offset[:] = np.einsum("ijk,ijk->k", weight, mean[at] - sample) / weight[..., 0].sum()
    return mean, offsets
