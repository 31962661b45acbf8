"""The laser's truth, in a street whose planes are known."""

import numpy as np
import pandas as pd
import pytest
from scipy.spatial.transform import Rotation

from benchmarks.flights.laser_truth import Laser, Returns
from benchmarks.flights.panda_scans import Kind
from epitransfer.pipeline.core.geometry.cameras import Camera

CAMERA = Camera("pinhole", 400, 200, 400.0, 400.0, 199.5, 99.5)
# The product of each with a point on it is 1: the road, two walls, and the end of the street.
PLANES = np.array([[0.0, 1 / 1.6, 0.0], [1 / 4.0, 0.0, 0.0], [-1 / 3.0, 0.0, 0.01], [0.0, 0.0, 1 / 20.0]])


def cast(count, seed):
    """Random pixels, their depths, and the planes that they show."""
    pixels = np.random.default_rng(seed).uniform(0.0, (399.0, 199.0), (count, 2))
    inverse = CAMERA.rays(pixels) @ PLANES.T
    return pixels, 1.0 / inverse.max(axis=1), inverse.argmax(axis=1)


def scan(turn=(0.0, 0.0, 0.0), shift=(0.0, 0.0, 0.0)):
    pixels, depth_m, plane = cast(40_000, 0)
    points = Rotation.from_rotvec(turn).apply(CAMERA.rays(pixels) * depth_m[:, None]) + shift
    return Laser(CAMERA, {"a": Returns(points, np.where(plane == 0, Kind.GROUND, Kind.OBSTACLE))})


def measure(count=2000, factor=1.0):
    pixels, depth_m, plane = cast(count, 1)
    return pd.DataFrame(
        {"frame_id": "a", "u": pixels[:, 0], "v": pixels[:, 1], "depth_m": factor * depth_m, "on": plane}
    )


@pytest.mark.parametrize(("factor", "is_stray"), [(1.0, False), (1.05, False), (0.7, True)])
def test_errors_and_stray_points(factor, is_stray):
    compared = scan().compare(measure(factor=factor))
    assert compared.error.notna().mean() > 0.9
    assert compared.error.median() == pytest.approx(factor - 1.0, abs=1e-6)
    assert compared.is_stray.mean() == pytest.approx(float(is_stray), abs=0.01)


def test_the_calibration_removes_a_wrong_mount():
    laser = scan(turn=(0.002, -0.003, 0.001), shift=(0.03, 0.07, -0.05))
    depths = measure(factor=0.99)
    assert laser.compare(depths).error.abs().median() > 0.005
    assert laser.calibrate(depths).compare(depths).error.abs().median() < 1e-4


def test_points_on_the_road_cover_no_obstacle_but_the_foot_of_walls():
    depths = measure(8000)
    assert scan().cover_obstacles(depths) > 0.99
    assert scan().cover_obstacles(depths[depths.on == 0]) < 0.15
