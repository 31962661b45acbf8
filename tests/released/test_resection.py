"""A photo that is left over gets its pose from the points of the model."""

import numpy as np
import pytest

from pipeline._released.resection import resect_photo, triangulate_links
from pipeline.geometry.cameras import Camera
from pipeline.geometry.poses import CameraPose
from pipeline.geometry.rotations import enu_from_cam
from pipeline.images.image_files import ImageFile
from pipeline.orientation.links import LinkedPhoto, link_by_poses
from pipeline.orientation.options import ALL_RULES

CAMERA = Camera("pinhole", 640, 480, 450.0, 450.0, 319.5, 239.5)
POINTS = np.random.default_rng(0).uniform((-4.0, 16.0, -3.0), (4.0, 24.0, 3.0), (60, 3))
POSES = [
    CameraPose(enu_from_cam(np.radians(yaw_deg), 0.0, 0.0), np.array([east_m, north_m, 0.0]))
    for yaw_deg, east_m, north_m in ((5.0, -2.0, 0.0), (-5.0, 2.0, 0.0), (-45.0, 14.0, 6.0))
]
PIXELS = [CAMERA.project((POINTS - pose.centre) @ pose.rotation) for pose in POSES]


def resect(own_px):
    """The last photo shares a dozen matches with each of the others: too few for a relative orientation."""
    model = [LinkedPhoto(k, ImageFile("", ""), CAMERA, POSES[k]) for k in (0, 1)]
    points = triangulate_links([link_by_poses(model[1], model[0], PIXELS[1], PIXELS[0])], model)
    matches = [(model[k], own_px[rows], PIXELS[k][rows]) for k, rows in enumerate((slice(0, 12), slice(12, 24)))]
    unknown = CameraPose(np.full((3, 3), np.nan), np.full(3, np.nan))
    return resect_photo(LinkedPhoto(2, ImageFile("", ""), CAMERA, unknown), matches, points, ALL_RULES)


def test_few_matches_with_two_photos_give_the_pose():
    links = resect(np.random.default_rng(1).normal(PIXELS[2], 0.2))
    assert [(link.ref, link.src) for link in links] == [(2, 0), (2, 1)]
    for link in links:
        baseline = (POSES[link.src].centre - POSES[2].centre) @ POSES[2].rotation
        assert link.direction == pytest.approx(baseline / np.linalg.norm(baseline), abs=0.02)
        assert link.ref_from_src == pytest.approx(POSES[2].rotation.T @ POSES[link.src].rotation, abs=0.02)


def test_chance_matches_give_none():
    assert resect(np.random.default_rng(1).permutation(PIXELS[2])) == []
