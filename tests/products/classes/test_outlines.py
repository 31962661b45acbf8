"""Outlines that GDAL traces in cells become the shapes that they were drawn from."""

import numpy as np
import pytest
import rasterio.features
import shapely
import shapely.affinity
from hypothesis import given, settings
from hypothesis import strategies as st
from scipy import ndimage

from epitransfer.pipeline.products.classes.options import CLASS_OPTIONS
from epitransfer.pipeline.products.classes.outlines import straighten_outline

CELL_M = 0.25
PLACE = rasterio.Affine(CELL_M, 0.0, -25.0, 0.0, -CELL_M, 25.0)
PLANS = {
    "box": shapely.box(-6, -4, 6, 4),
    "T": shapely.box(-9, 0, 9, 6) | shapely.box(-3, -8, 3, 1),
    "courtyard": shapely.box(-12, -10, 12, 10) - shapely.box(-5, -4, 5, 4),
    "slanted wall": shapely.Polygon([(-10, -5), (10, -5), (6, 5), (-10, 5)]),
}


def trace(cells):
    shapes = rasterio.features.shapes(cells.view(np.uint8), cells, transform=PLACE)
    return max((shapely.geometry.shape(shape) for shape, _ in shapes), key=shapely.area)


@pytest.mark.parametrize("turn_deg", [0.0, 7.0, 31.0, 45.0])
@pytest.mark.parametrize("name", PLANS)
def test_ragged_walls_become_straight(name, turn_deg):
    plan = shapely.affinity.rotate(PLANS[name], turn_deg)
    cells = rasterio.features.geometry_mask([plan], (200, 200), PLACE, invert=True)
    noise = ndimage.gaussian_filter(np.random.default_rng(0).normal(size=cells.shape), 1.5)
    ragged = ndimage.gaussian_filter(cells.astype(float), 2.0) + 0.5 * noise > 0.5
    straight = straighten_outline(trace(ragged), CELL_M, CLASS_OPTIONS)
    # A slanted wall may end in a step.
    extra = shapely.get_num_coordinates(straight) - shapely.get_num_coordinates(plan.simplify(0.01))
    assert 0 <= extra <= 2 * (name == "slanted wall")
    assert straight.hausdorff_distance(plan) < 0.5


@pytest.mark.costly
@settings(max_examples=40)
@given(st.integers(0, 1000), st.floats(1.0, 8.0))
def test_any_blot_gives_a_valid_polygon_near_it(seed, blur):
    noise = ndimage.gaussian_filter(np.random.default_rng(seed).normal(size=(60, 60)), blur)
    traced = trace(noise > np.quantile(noise, 0.6))
    straight = straighten_outline(traced, CELL_M, CLASS_OPTIONS)
    assert (straight.geom_type, straight.is_valid) == ("Polygon", True)
    assert straight.intersection(traced).area > 0.4 * traced.area
