"""Which photos get a depth map if only the needed ones do."""

from itertools import pairwise

import numpy as np
import pytest

from pipeline.geometry.cameras import Camera
from pipeline.geometry.poses import CameraPose
from pipeline.stereo.view_selection import plan_views
from pipeline.stereo.views import PinholeView

# From 100 m, a photo covers 128 m by 96 m.
CAMERA = Camera("pinhole", 320, 240, 250.0, 250.0, 159.5, 119.5)


def plan_strip(places, enough):
    views = {
        str(x): PinholeView.from_camera(CAMERA, CameraPose(np.eye(3), np.array([x, 0.0, 0.0])), np.zeros(3), 1)
        for x in places
    }
    rng = np.random.default_rng(0)
    seeds = {(str(a), str(b)): rng.uniform((b - 60, -45, 100), (a + 60, 45, 101), (50, 3)) for a, b in pairwise(places)}
    return {int(plan.frame_id): plan for plan in plan_views(views, seeds, enough)}


@pytest.mark.slow
@pytest.mark.parametrize(("step_m", "most"), [(8, 0.6), (60, 1.0)])
def test_each_place_keeps_three_maps_or_all_that_it_had(step_m, most):
    places = np.arange(40) * step_m
    plans = plan_strip(places.tolist(), 3)
    assert len(plans) <= most * len(places)
    ground = np.arange(-55, places[-1] + 55)[:, None]
    had, has = (np.sum(np.abs(ground - some) < 64, axis=1) for some in (places, list(plans)))
    assert np.mean(has >= np.minimum(had, 3)) > 0.95
    assert has.all()
    assert all(int(name) in plans for plan in plans.values() for name in plan.neighbours)


@pytest.mark.slow
def test_photos_without_a_map_are_still_searched_in():
    places = list(range(0, 320, 8))
    every, needed = plan_strip(places, np.inf), plan_strip(places, 3)
    assert list(every) == places
    assert all(plan.sources == every[x].sources for x, plan in needed.items())
