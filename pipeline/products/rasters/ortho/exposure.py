"""Compares the photos where they overlap: their exposure and their sharpness.

A smooth field of factors brings each photo to the mean colour of all photos of a place. This also removes vignetting,
and the glare that moves with the camera.
"""

from __future__ import annotations

from collections.abc import Sequence
from dataclasses import replace

import cv2
import numpy as np

from epitransfer.pipeline.core.geometry.arrays import AnyArray, Bools, Bytes, Singles
from epitransfer.pipeline.core.library_warnings import ignore_warnings
from epitransfer.pipeline.inputs.radiometry.balance import DARK, SeenValues, solve_balance, spread_gain
from epitransfer.pipeline.products.rasters.ortho.drape import halve_values, interpolate
from epitransfer.pipeline.products.rasters.ortho.views import CoarseSite, GroundView
from epitransfer.pipeline.products.rasters.sight import Obstacles

# The damping with which the sharpness of a photo is compared with that of its neighbours.
_NEIGHBOURS_ONLY = 2.0
SAMPLE_PX = 40
# Of the median of a band: lower values count as this.
DARK_SHARE = 0.05
# Larger differences between overlapping photos get a warning.
VISIBLE_STEP = 0.1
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
    picture = halve_values(picture, SAMPLE_PX)
    camera = view.photo.camera
    scale = np.array([picture.shape[1] / camera.width, picture.shape[0] / camera.height], np.float32)
    u, v = cv2.split((view.pixels + 0.5) * scale - 0.5)
    return interpolate(picture, u, v).astype(np.float32)


def balance_exposure(site: CoarseSite, colours: Sequence[Singles]) -> CoarseSite:
    """The site with the gains of its views, from their `sample_colours`."""
    shown = find_seen_cells(site)
    balance = solve_balance(list_observations(site, colours, shown), len(colours))
    agreed = np.split(balance.agreed, np.cumsum([one.sum() for one in shown]))
    views = (
        replace(view, gain=spread_gain(colours[k], shown[k], agreed[k], balance.offsets[k]))
        for k, view in enumerate(site.views)
    )
    return replace(site, views=tuple(views))


def prefer_sharp_photos(site: CoarseSite, details: Sequence[Singles]) -> CoarseSite:
    """The site with less merit for photos that are more blurred than their neighbours, from `sample_detail`."""
    lack = -solve_balance(list_observations(site, details), len(details), _NEIGHBOURS_ONLY).offsets[:, 0]
    factors = np.clip(np.exp(_BLUR_POWER * (_USUAL_DETAIL - lack)), _LEAST_FACTOR, 1.0)
    views = (replace(view, merit=view.merit * factor) for view, factor in zip(site.views, factors, strict=True))
    return replace(site, views=tuple(views))


def measure_steps(site: CoarseSite, values: Sequence[Singles]) -> Singles:
    """(bands,) by what share the `sample_values` of a photo usually differ from those of the photos that overlap it."""
    known = np.concatenate([one[view.inset > 0.0] for view, one in zip(site.views, values, strict=True)])
    usual = np.nan_to_num(median_of_known(known, axis=0))
    dark = DARK_SHARE * np.abs(usual) + np.finfo(np.float32).tiny
    logs = [np.log(np.maximum(np.where(np.isfinite(one), one, usual), dark)) for one in values]
    return np.asarray(
        np.expm1(np.sqrt(np.mean(solve_balance(list_observations(site, logs), len(logs)).offsets ** 2, axis=0))),
        np.float32,
    )


def measure_offsets(site: CoarseSite, values: Sequence[Singles]) -> Singles:
    """(views, bands) by how much the `sample_values` of each photo exceed those of the photos around it."""
    bands = (list_observations(site, [one[..., k : k + 1] for one in values]) for k in range(values[0].shape[2]))
    offsets = np.hstack([solve_balance(seen, len(values)).offsets for seen in bands])
    return np.asarray(offsets - np.median(offsets, axis=0), np.float32)


def median_of_known(values: AnyArray, axis: int | tuple[int, int]) -> AnyArray:
    """The median without NaN; NaN if there is nothing else."""
    with ignore_warnings(RuntimeWarning):
        return np.asarray(np.nanmedian(values, axis=axis))


def list_observations(site: CoarseSite, samples: Sequence[Singles], shown: Sequence[Bools] | None = None) -> SeenValues:
    """The samples (rows, columns, bands) of all views, in those of their `shown` cells that have a value."""
    cells, parts = np.arange(site.height.size).reshape(site.grid.shape), []
    for number, (view, values) in enumerate(zip(site.views, samples, strict=True)):
        at = (shown[number] if shown else view.inset > 0.0) & np.isfinite(values).all(axis=2)
        places = cells[site.grid.slices(view.window)][at]
        parts.append((np.full(len(places), number), places, values[at], (view.inset * view.merit)[at]))
    return SeenValues(*map(np.concatenate, zip(*parts, strict=True)))


def find_seen_cells(site: CoarseSite) -> list[Bools]:
    """The cells of each view that no house or tree hides from it."""
    obstacles, found = Obstacles([site.relief]), []
    for view in site.views:
        shown = view.inset > 0.0
        places = np.dstack([*np.meshgrid(*view.window.centres()), site.height[site.grid.slices(view.window)]])
        shown[shown] = ~obstacles.hide(places[shown], view.photo.centre, site.grid.cell)
        found.append(shown)
    return found
