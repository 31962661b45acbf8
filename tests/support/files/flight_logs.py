"""The example flight as every kind of log, and its true exposure times."""

from __future__ import annotations

import csv
import json
from datetime import datetime
from pathlib import Path

import numpy as np
import pyarrow as pa

from epitransfer.pipeline.core.geometry.arrays import Floats
from epitransfer.pipeline.core.geometry.cameras import Camera
from epitransfer.pipeline.example.flight import PoseNoise, logged_poses, simulate_log, simulate_trajectory
from epitransfer.pipeline.example.site import Site
from tests.support.files.simulated_bags import write_foxglove, write_ros2
from tests.support.files.simulated_tlog import encode_tlog
from tests.support.files.simulated_ulog import encode_ulog

BAGS = frozenset({"mcap", "ros2"})


def write_logs(example: Path, folder: Path) -> dict[str, Path]:
    """Writes the log of an example flight in other formats; returns the path of each kind of log."""
    facts = json.loads((example / "truth" / "site.json").read_text())
    site = Site.from_seed(facts["seed"])
    poses = simulate_trajectory(site.terrain, facts["frames"], site.seed)
    log = simulate_log(site, logged_poses(poses, PoseNoise(**facts["pose_noise"]), site.seed))
    lens = json.loads((example / "truth" / "camera.json").read_text())["lens_in_files"]
    camera = Camera(**{**lens, "distortion": tuple(lens["distortion"])})
    folder.mkdir(parents=True, exist_ok=True)
    names = {"ulg": "flight.ulg", "tlog": "flight.tlog", "mcap": "flight.mcap", "ros2": "ros2"}
    paths = {kind: folder / name for kind, name in names.items()}
    paths["ulg"].write_bytes(encode_ulog(log))
    paths["tlog"].write_bytes(encode_tlog(log))
    write_foxglove(log, camera, paths["mcap"])
    if not paths["ros2"].exists():
        write_ros2(log, camera, paths["ros2"])
    return {"bin": example / "logs" / "flight.BIN", **paths}


def true_times(example: Path) -> dict[str, datetime]:
    """The true exposure of every frame."""
    with (example / "truth" / "poses.csv").open(newline="") as stream:
        return {row["frame_id"]: datetime.fromisoformat(row["time"]) for row in csv.DictReader(stream)}


def time_errors(frames: pa.Table, truth: dict[str, datetime]) -> Floats:
    """|exposure as placed - truth| of the usable frames, s."""
    rows = frames.filter(frames.column("usable")).select(["frame_id", "time"]).to_pylist()
    return np.array([abs((row["time"] - truth[row["frame_id"]]).total_seconds()) for row in rows])
