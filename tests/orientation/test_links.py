"""The pose of a link from exact geometry."""

import numpy as np
import pytest

from pipeline.geometry.cameras import Camera
from pipeline.geometry.poses import CameraPose
from pipeline.geometry.rotations import enu_from_cam
from pipeline.images.image_files import ImageFile
from pipeline.orientation.links import LinkedPhoto, fit_link

CAMERA = Camera("pinhole", 640, 480, 450.0, 450.0, 319.5, 239.5)


@pytest.mark.parametrize("seed", range(8))
def test_low_relief_decides_between_the_two_poses_of_a_plane(seed):
    """Oblique photos without attitudes, of a camera that turns much and moves little."""
    rng = np.random.default_rng(seed)
    ref = CameraPose(enu_from_cam(*np.radians([0.0, -45.0, 0.0])), np.array([0.0, 0.0, 50.0]))
    src = CameraPose(
        enu_from_cam(*np.radians([rng.uniform(-25, 25), -55.0, 10.0])),
        ref.centre + np.array([rng.uniform(-4, 4), 8.0, -2.0]),
    )
    points = rng.uniform((-50, 15, 0), (50, 100, 4), (400, 3))
    pixels = np.array([CAMERA.project((points - pose.centre) @ pose.rotation) for pose in (ref, src)])
    pixels = (pixels + rng.normal(0.0, 0.15, pixels.shape))[:, CAMERA.contains(pixels).all(axis=0)]
    photos = (
        LinkedPhoto(0, ImageFile("", ""), CAMERA, CameraPose(np.full((3, 3), np.nan), pose.centre))
        for pose in (ref, src)
    )
    baseline = (src.centre - ref.centre) @ ref.rotation
    assert fit_link(*photos, *pixels).direction == pytest.approx(baseline / np.linalg.norm(baseline), abs=0.1)
