"""The real photo sets of `make test-data`, and a way to run them."""

from __future__ import annotations

import subprocess
import sys
from pathlib import Path

import numpy as np

from epitransfer.pipeline.core.geometry.rotations import quaternion_from_rotation
from tests.support import real_data

PROJECT = Path(__file__).resolve().parents[2]

_WORKFLOW = """
[ingest]
photos = "{photos}"
logs = "poses.csv"
camera = "camera.yaml"
[pair]
baseline_m = [0.2, 0.7]
roi = "image"
above_ground_m = 1.5
max_range_m = 6.0
max_view_angle_deg = 30.0
[match]
[refine]
[depth]
[fuse]
"""


def shared_folder() -> Path | None:
    """The folder of real photo sets, where there is one."""
    folder = real_data.shared_folder()
    return folder if (folder / "data").is_dir() else None


def epitransfer(*arguments: str | Path) -> None:
    """Runs the command line on one process.

    Raises:
        RuntimeError: It failed; its words are in the message.
    """
    command = [str(Path(sys.executable).with_name("epitransfer")), *map(str, arguments), "--jobs", "1"]
    done = subprocess.run(command, text=True, capture_output=True, check=False)
    if done.returncode:
        raise RuntimeError(f"{' '.join(command)} ended with {done.returncode}:\n{done.stderr[-2000:]}")


def write_hololens(folder: Path, work: Path) -> Path:
    """Writes a headset's poses and camera in the forms that ingest reads; returns the workflow beside them."""
    work.mkdir(parents=True, exist_ok=True)
    rows = [line.split(",") for line in (folder / "selected_frames.csv").read_text().split()[1:]]
    world_from_cam = np.loadtxt(folder / "poses.txt").reshape(-1, 4, 4)
    lines = ["image,x_m,y_m,z_m,qw,qx,qy,qz"]
    for name, row in rows:
        matrix = world_from_cam[int(row), :3]
        numbers = (*matrix[:, 3], *quaternion_from_rotation(matrix[:, :3]))
        lines.append(",".join([name, *(f"{value:.12g}" for value in numbers)]))
    (work / "poses.csv").write_text("\n".join(lines) + "\n", encoding="utf-8")
    values = ", ".join(f"{value:.9g}" for value in np.loadtxt(folder / "K.txt").ravel())
    (work / "camera.yaml").write_text(
        f"image_width: 540\nimage_height: 360\ncamera_matrix:\n  rows: 3\n  cols: 3\n  data: [{values}]\n"
        "distortion_model: plumb_bob\ndistortion_coefficients:\n  rows: 1\n  cols: 5\n  data: [0, 0, 0, 0, 0]\n",
        encoding="utf-8",
    )
    path = work / "workflow.toml"
    path.write_text(_WORKFLOW.format(photos=folder / "images"), encoding="utf-8")
    return path
