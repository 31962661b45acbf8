"""Compiles the loops of the depth maps, or reads them from disk, by using them on tiny views."""

from __future__ import annotations

import numpy as np

from epitransfer.pipeline.core.geometry.cameras import Camera
from epitransfer.pipeline.core.geometry.poses import CameraPose
from epitransfer.pipeline.products.stereo.completion import complete_depths
from epitransfer.pipeline.products.stereo.consistency import RawDepths, check_depths
from epitransfer.pipeline.products.stereo.drawing import LentMap, draw_maps
from epitransfer.pipeline.products.stereo.edges import ColourView, NearPhotos
from epitransfer.pipeline.products.stereo.foliage import sweep_foliage
from epitransfer.pipeline.products.stereo.options import DENSE_OPTIONS
from epitransfer.pipeline.products.stereo.rivals import measure_rivals
from epitransfer.pipeline.products.stereo.sweep import GreyView, search_depths
from epitransfer.pipeline.products.stereo.views import PinholeView, grid_pixels

_SIDE_PX = 64


def _make_views() -> list[GreyView]:
    """Three photos of noise, 1 m apart."""
    camera = Camera("pinhole", _SIDE_PX, _SIDE_PX, _SIDE_PX, _SIDE_PX, _SIDE_PX / 2, _SIDE_PX / 2)
    views = [
        PinholeView.from_camera(camera, CameraPose(np.eye(3), at), np.zeros(3), 1) for at in np.diag([1.0, 1.0, 0.0])
    ]
    grey = np.frombuffer(np.random.default_rng(0).bytes(_SIDE_PX**2), np.uint8).reshape(_SIDE_PX, -1)
    return [GreyView(view, view.undistort(grey, grey)[0]) for view in views]


def compile_search() -> None:
    """The loops of `search_depths`."""
    ref, *sources = _make_views()
    # Points from 0.5 m to far away: such a scene is searched at half the size first, as large maps are.
    pixels = grid_pixels(ref.view.pinhole, 3)
    search_depths(ref, sources, ref.view.points(pixels, np.resize([0.5, _SIDE_PX], len(pixels))), 1)


def compile_checks() -> None:
    """The loops that check and complete a map."""
    ref, src, _ = _make_views()
    raw = RawDepths.from_search(np.ones((3, *ref.grey.shape), np.float32))
    checked = check_depths(ref.view, raw, [(src.view, raw)], np.inf)
    seeds = ref.view.points(grid_pixels(ref.view.pinhole, 3), np.full(9, _SIDE_PX))
    own, other = (ColourView.from_grey(one, checked.inverse) for one in (ref, src))
    complete_depths(ref, raw, checked, [(src.view, raw)], np.eye(3)[2], photos=NearPhotos(own, [other], seeds))
    draw_maps(ref.view, [LentMap(src.view, checked.inverse, checked.sigma)])
    measure_rivals(ref, [src], raw.inverse, DENSE_OPTIONS)
    sweep_foliage(ref, [src], seeds, 0.0 * raw.samples[0], 0, DENSE_OPTIONS)
