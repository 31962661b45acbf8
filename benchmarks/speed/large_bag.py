"""The CPU time of `inspect` and `ingest` on a large bag, against that in which rosbags decodes it.

The bag has the colour and depth of a RealSense at 20 Hz, a VLP-16, and motion capture: 2 GB in 44 s. The drone flies
2.5 m along a wall in that time. Needs Linux.
"""

from __future__ import annotations

import argparse
import shutil
import sys
from collections.abc import Iterator
from pathlib import Path

import cv2
import numpy as np

from benchmarks.support.measured import measured
from epitransfer.pipeline.core.geometry.cameras import Camera
from tests.support.files import driver_bags as bags

_LENS, _WALL_M, _SPEED_M_S = Camera("pinhole", 848, 480, 600.0, 600.0, 423.5, 239.5), 3.0, 0.057
_DECODE = """
import pathlib, sys, rosbags.highlevel
with rosbags.highlevel.AnyReader([pathlib.Path(sys.argv[1])]) as bag:
    for topic, _, data in bag.messages():
        bag.deserialize(data, topic.msgtype)
"""


def _record(seconds: float) -> Iterator[tuple]:
    rng = np.random.default_rng(0)
    wall = cv2.resize(rng.integers(0, 256, (80, 150 + 2 * int(seconds), 3), np.uint8), None, fx=6, fy=6)
    depths, returns = np.full((480, 848), 1000 * _WALL_M, np.uint16), rng.random((29_000, 4)) * (5, 5, 3, 0.1)
    yield bags.tree(
        0.0, "/tf_static", ("drone", "optical", bags.LINK_FROM_OPTICAL), ("drone", "velodyne", bags.rigid())
    )
    yield bags.camera_info("/camera/color/camera_info", "optical", _LENS)
    for step, t in enumerate(np.arange(0.0, seconds, 0.01)):
        pose = bags.pose(bags.rigid((0.0, -_SPEED_M_S * t, 1.5)))
        yield bags.row(t, "/vrpn_client_node/drone/pose", "geometry_msgs/PoseStamped", "world", pose=pose)
        if step % 5 == 0:
            seen = cv2.getRectSubPix(wall, (848, 480), (_LENS.cx + _SPEED_M_S * t * _LENS.fx / _WALL_M, _LENS.cy))
            yield bags.image(t, "/camera/color/image_raw", "optical", seen, "rgb8")
            yield bags.image(t, "/camera/aligned_depth_to_color/image_raw", "optical", depths, "16UC1")
        if step % 10 == 0:
            yield bags.cloud(t, "/velodyne_points", "velodyne", returns)


def main() -> None:
    """Writes the bag if the folder lacks it, and prints the medians."""
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("folder", type=Path)
    parser.add_argument("--seconds", type=float, default=44.0)
    parser.add_argument("--trials", type=int, default=3)
    given = parser.parse_args()
    bag, run = given.folder / f"{given.seconds:.0f}.bag", given.folder / "run"
    given.folder.mkdir(parents=True, exist_ok=True)
    if not bag.exists():
        bags.write_bag(bag, _record(given.seconds))
    commands = {
        "rosbags": ["-c", _DECODE, bag],
        "inspect": ["-m", "epitransfer", "inspect", bag],
        "ingest": ["-m", "epitransfer", "run", "--bags", bag, "--out", run, "--to", "ingest", "--jobs", "1"],
    }
    trials = []
    for _ in range(given.trials):
        shutil.rmtree(run, ignore_errors=True)
        costs = [measured([sys.executable, *words], given.folder / f"{name}.log") for name, words in commands.items()]
        trials.append([(one.cpu_s, one.cpu_s / costs[0].cpu_s, one.memory_mib) for one in costs])
    for name, (cpu_s, ratio, memory_mib) in zip(commands, np.median(trials, axis=0), strict=True):
        print(f"{name:8}{cpu_s:6.1f} s, {ratio:.1f} times, {memory_mib:.0f} MiB")


if __name__ == "__main__":
    main()
