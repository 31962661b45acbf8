"""Real photo sets, with runs up to their pairs: two have exact poses, the others only those of their own log.

They lie in $EPITRANSFER_SHARED or ../shared.
"""

from __future__ import annotations

import os
import subprocess
import sys
from collections.abc import Iterator
from dataclasses import dataclass
from pathlib import Path

import numpy as np

from pipeline.geometry.arrays import Floats
from pipeline.geometry.rotations import quaternion_from_rotation

PROJECT = Path(__file__).resolve().parents[2]
# What is known of the poses: that the logged ones are exact, or nothing.
EXACT, LOGGED = "exact", "logged"

_WORKFLOW = """
[ingest]
photos = "{photos}"
logs = "poses.csv"
camera = "camera.yaml"
[pair]
baseline_m = [{shortest}, {longest}]
roi = "image"
above_ground_m = 1.5
max_range_m = {range_m}
max_view_angle_deg = {angle}
[match]
[refine]
[depth]
[fuse]
"""


@dataclass(frozen=True, slots=True)
class PhotoSet:
    """A set of photos, ready to be matched.

    Args:
        name: Its name.
        run: A run folder with its frames, cameras and pairs.
        truth: Folder with the example's truth; None for real photos.
        poses: EXACT or LOGGED.
        nearest_m: Range of the nearest point looked for.
        max_range_m: Largest range of a kept depth.
    """

    name: str
    run: Path
    truth: Path | None
    poses: str
    nearest_m: float = 5.0
    max_range_m: float = 100.0


def shared_folder() -> Path | None:
    """The folder of real photo sets, where there is one."""
    folder = Path(os.environ.get("EPITRANSFER_SHARED") or PROJECT.parent / "shared")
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


def real_sets(shared: Path, work: Path) -> Iterator[PhotoSet | str]:
    """The real sets, or a line for one that is not there.

    Args:
        shared: Folder of real photo sets.
        work: Folder for the runs.
    """
    data = shared / "data"
    for name in ("sheffield_cross", "mirafiori_p4m_rtk", "brighton_beach"):
        if not (data / "photos" / name).is_dir():
            yield f"{name}: not in {data / 'photos'}, left out"
            continue
        photos = next(p for p in (data / "photos" / name / "images", data / "photos" / name) if p.is_dir())
        run = work / name
        setting = ("--set", f'ingest.photos="{photos}"')
        epitransfer("run", PROJECT / "workflows" / f"{name}.toml", "--out", run, "--to", "pair", *setting)
        yield PhotoSet(name, run, None, LOGGED)
    for name, write, limits in (
        ("hololens", write_hololens, (0.7, 8.0)),
        ("fountain_p11", _fountain, (2.0, 60.0)),
    ):
        folder = data / "truth" / name
        if not folder.is_dir():
            yield f"{name}: not in {data / 'truth'}, left out"
            continue
        workflow = write(folder, work / f"{name}.in")
        epitransfer("run", workflow, "--out", work / name, "--to", "pair")
        yield PhotoSet(name, work / name, None, EXACT, *limits)


def write_hololens(folder: Path, work: Path) -> Path:
    """A headset's poses in the forms that ingest reads."""
    rows = [line.split(",") for line in (folder / "selected_frames.csv").read_text().split()[1:]]
    matrices = np.loadtxt(folder / "poses.txt").reshape(-1, 4, 4)
    poses = {name: matrices[int(row)][:3] for name, row in rows}
    text = _WORKFLOW.format(photos=folder / "images", shortest=0.2, longest=0.7, range_m=6.0, angle=30.0)
    return _write(work, text, poses, np.loadtxt(folder / "K.txt"), (540, 360))


def _fountain(folder: Path, work: Path) -> Path:
    """Poses by laser registration: K, then the rotation's rows world_from_cam, then the centre; z points down."""
    upright = np.diag([1.0, -1.0, -1.0])
    poses, calibration, size = {}, np.eye(3), (0, 0)
    for photo in sorted((folder / "images").glob("*.jpg")):
        numbers = np.array((folder / "gt_dense_cameras" / f"{photo.name}.camera").read_text().split(), np.float64)
        calibration, size = numbers[:9].reshape(3, 3), (int(numbers[24]), int(numbers[25]))
        poses[photo.name] = upright @ np.column_stack([numbers[12:21].reshape(3, 3), numbers[21:24]])
    text = _WORKFLOW.format(photos=folder / "images", shortest=0.5, longest=5.0, range_m=20.0, angle=60.0)
    return _write(work, text, poses, calibration, size)


def _write(
    work: Path, workflow: str, world_from_cam: dict[str, Floats], calibration: Floats, size: tuple[int, int]
) -> Path:
    """A workflow beside a trajectory and a calibration.

    Args:
        work: Folder for them.
        workflow: Its text.
        world_from_cam: (3, 4) by name of the photo.
        calibration: (3, 3) of a camera without distortion.
        size: Width and height of the photos.
    """
    work.mkdir(parents=True, exist_ok=True)
    lines = ["image,x_m,y_m,z_m,qw,qx,qy,qz"]
    for name, matrix in world_from_cam.items():
        numbers = (*matrix[:, 3], *quaternion_from_rotation(matrix[:, :3]))
        lines.append(",".join([name, *(f"{value:.12g}" for value in numbers)]))
    (work / "poses.csv").write_text("\n".join(lines) + "\n", encoding="utf-8")
    values = ", ".join(f"{value:.9g}" for value in calibration.ravel())
    (work / "camera.yaml").write_text(
        f"image_width: {size[0]}\nimage_height: {size[1]}\ncamera_matrix:\n  rows: 3\n  cols: 3\n  data: [{values}]\n"
        "distortion_model: plumb_bob\ndistortion_coefficients:\n  rows: 1\n  cols: 5\n  data: [0, 0, 0, 0, 0]\n",
        encoding="utf-8",
    )
    path = work / "workflow.toml"
    path.write_text(workflow, encoding="utf-8")
    return path
