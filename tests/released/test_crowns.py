"""The names of the visual hull still find a tree that no depth map could match."""

from __future__ import annotations

from importlib import import_module
from pathlib import Path

import numpy as np
import pytest

from pipeline.engine.work import Work
from pipeline.rasters.grid import Grid, Relief
from tests.support.scenes.park import TREE, write_park_maps
from tests.support.scenes.terrain_scenes import CORNER

GRID = Grid.covering((*(CORNER + TREE - 7.0), *(CORNER + TREE + 7.0)), 0.4)
LAWN = np.zeros(GRID.shape, np.float32)
AWAY_M = np.linalg.norm(np.dstack(np.meshgrid(*GRID.centres())) - CORNER - TREE, axis=2)


@pytest.mark.costly
def test_the_crown_is_estimated(tmp_path: Path) -> None:
    maps = write_park_maps(tmp_path)
    height, sigma = import_module("pipeline.rasters.crowns").estimate_crowns(Relief(GRID, LAWN), maps, 1.0, Work())
    assert (np.abs(height - 7.0) < 2.0 * sigma)[AWAY_M < 1.0].all()
    assert np.isnan(height[AWAY_M > 4.5]).all()
    lowest_ray, _ = import_module("pipeline.rasters.unseen").search_gaps(GRID, LAWN, maps, Work())
    assert lowest_ray[AWAY_M < 1.0].min() > 6.0


@pytest.mark.costly
def test_the_silhouettes_carve_a_hull_that_passes_its_check(tmp_path: Path) -> None:
    names = ("crown_options", "silhouettes", "visual_hull", "crown_checks")
    limits, silhouettes, hulls, checks = (import_module(f"pipeline.rasters.{name}") for name in names)
    options, maps = limits.CROWN_OPTIONS, write_park_maps(tmp_path)
    photos = [silhouettes.store_silhouette(options, (one, one.path.with_suffix(".npy"))) for one in maps]
    assert photos[0].may_show(np.array([[*(CORNER + TREE), 0.0]]))
    assert not photos[0].may_show(np.zeros((1, 3)))
    hull = hulls.HullColumns(*hulls.carve_tile(options, 1.0, 40.0, (GRID, LAWN, photos)))
    assert 7.0 < GRID.cell * np.nanmax(hull.top) < 16.0
    assert np.isnan(hull.top[AWAY_M > 6.5]).all()
    kept = checks.check_crowns(options, 1.0, checks.CrownTile(GRID, LAWN, LAWN, LAWN + 5.0, LAWN > 0.0, photos))
    assert kept[AWAY_M < 2.0].all()
    assert not kept[AWAY_M > 5.0].any()
