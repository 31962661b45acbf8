"""A lab's bag that says little: y is up, the images are late and rectified, and only the LiDAR knows the camera."""

import json
import re

import cv2
import laspy
import numpy as np
import pandas as pd
import pytest

from epitransfer.pipeline.core.geometry.cameras import Camera
from epitransfer.pipeline.example.renderer import camera_rays
from epitransfer.stages.commands.app import run as command_line
from tests.support.files import driver_bags as bags
from tests.support.files.driver_bags import LINK_FROM_OPTICAL, rigid

LENS = Camera("pinhole", 400, 240, 280.0, 280.0, 199.5, 119.5)
HALF_ROOM_M, LATE_S = np.array([4.0, 3.5, 1.5]), 0.05
MOUNT = rigid((0.12, 0.04, -0.09), down_deg=15.0) @ LINK_FROM_OPTICAL


def body(t):
    place = (1.1 * t - 2.0, 0.5 * np.sin(2.0 * t), 0.2 * np.cos(3.0 * t))
    return rigid(place, 110.0 - 12.0 * t + 9.0 * np.sin(3.0 * t), 9.0 * np.sin(4.0 * t), 9.0 * np.cos(2.5 * t))


def record(t, paint):
    camera, rays = body(t) @ MOUNT, camera_rays(LENS)
    directions = rays @ camera[:3, :3].T
    depth_m = ((np.sign(directions) * HALF_ROOM_M - camera[:3, 3]) / directions).min(axis=2, keepdims=True)
    on_paint = (camera[:3, 3] + depth_m * directions) @ [[60.0, 10.0], [30.0, 55.0], [-20.0, 65.0]] + 512.0
    yield bags.image(t + LATE_S, "/image_raw", "camera", cv2.remap(paint, np.float32(on_paint), None, cv2.INTER_LINEAR))
    yield bags.cloud(t, "/points", "lidar", np.pad((depth_m * rays)[::4, ::4].reshape(-1, 3), ((0, 0), (0, 1))))


def off_walls_m(xyz):
    return np.quantile(np.abs((np.abs(xyz) - HALF_ROOM_M).max(axis=1)), 0.68)


@pytest.mark.slow
def test_the_photos_give_lens_axes_mount_and_delay(tmp_path, capsys):
    noise = np.random.default_rng(0).uniform(0, 255, (220, 220)).astype(np.uint8)
    paint = cv2.resize(noise, (1024, 1024), interpolation=cv2.INTER_CUBIC)
    rows = [one for t in np.arange(0.3, 3.8, 0.25) for one in record(t, paint)]
    for t in np.arange(0.0, 4.2, 0.01):
        y_up = bags.pose(rigid(roll_deg=-90.0) @ body(t))
        rows.append(bags.row(t, "/vrpn/drone/pose", "geometry_msgs/PoseStamped", "world", pose=y_up))
    rows.append(
        bags.camera_info("/camera_info", "camera", LENS, k=[370, 0, 220, 0, 370, 135, 0, 0, 1], d=[-0.37, 0.2, 0, 0])
    )
    rows.append(bags.tree(0.0, "/tf_static", ("lidar", "camera", rigid())))
    bag, run = bags.write_bag(tmp_path / "room.mcap", sorted(rows, key=lambda one: one[0])), tmp_path / "run"
    assert command_line(["run", "--bags", str(bag), "--out", str(run), "--to", "fuse", "--jobs", "1"]) == 0
    said = capsys.readouterr().err
    assert json.loads(re.search(r"lever_arm_m=(\[.*?\])", said)[1]) == pytest.approx([0.12, -0.04, 0.09], abs=0.03)
    assert float(re.search(r"pitch_deg=(.*?),", said)[1]) == pytest.approx(-15.0, abs=0.3)
    assert float(re.search(r"clock_offset_s=(\S+)", said)[1]) == pytest.approx(-LATE_S, abs=0.005)
    assert off_walls_m(pd.read_parquet(run / "points", columns=[*"xyz"]).to_numpy()) < 0.03
    assert not [*run.rglob("*.laz")]
    assert command_line(["score", str(run), "--jobs", "1"]) == 0
    assert off_walls_m(np.vstack([laspy.read(tile).xyz for tile in run.rglob("*.laz")])) < 0.03
