"""A second photo from the same place measures no depth."""

import numpy as np

from epitransfer.pipeline.core.geometry.cameras import Camera
from epitransfer.pipeline.core.geometry.poses import CameraPose
from epitransfer.pipeline.products.stereo.view_selection import plan_views
from epitransfer.pipeline.products.stereo.views import PinholeView


def test_it_is_no_source_even_where_no_other_photo_overlaps():
    camera = Camera("pinhole", 320, 240, 250.0, 250.0, 159.5, 119.5)
    views = {
        name: PinholeView.from_camera(camera, CameraPose(np.eye(3), np.array([x, 0.0, 0.0])), np.zeros(3), 1)
        for name, x in {"one": 0.0, "twin": 0.4, "far": 60.0}.items()
    }
    points = np.random.default_rng(0).uniform((0, -40, 100), (60, 40, 102), (50, 3))
    plans = {plan.frame_id: plan for plan in plan_views(views, {("one", "far"): points, ("twin", "far"): points})}
    assert plans["one"].sources == plans["twin"].sources == ("far",)
