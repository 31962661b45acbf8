"""A real sequence whose poses come from a trajectory file: depths held against its measured depth maps."""

from __future__ import annotations

from pathlib import Path

import cv2
import numpy as np
import pytest

from epitransfer.pipeline.core.files.tables import read_table
from epitransfer.pipeline.core.flight import numpy_column
from epitransfer.pipeline.core.geometry.rotations import quaternion_from_rotation
from tests.support.flights import epitransfer

_WORKFLOW = """
[ingest]
photos = "{images}"
logs = "poses.csv"
camera = "camera.yaml"
[pair]
baseline_m = [0.2, 0.7]
roi = "image"
above_ground_m = 1.5
max_range_m = 6.0
max_view_angle_deg = 30.0
[match]
nearest_m = 0.7
[refine]
[depth]
max_range_m = 8.0
[fuse]
voxel_m = 0.02
tile_m = 20
"""


def workflow(shared: Path, folder: Path) -> Path:
    """Pose rows and calibration in the forms that ingest reads, and a workflow beside them."""
    data = shared / "data" / "truth" / "hololens"
    rows = [line.split(",") for line in (data / "selected_frames.csv").read_text().split()[1:]]
    matrices = np.loadtxt(data / "poses.txt").reshape(-1, 4, 4)
    lines = ["image,x_m,y_m,z_m,qw,qx,qy,qz"]
    for name, row in rows:
        matrix = matrices[int(row)]
        numbers = (*matrix[:3, 3], *quaternion_from_rotation(matrix[:3, :3]))
        lines.append(",".join([name, *(f"{value:.12g}" for value in numbers)]))
    (folder / "poses.csv").write_text("\n".join(lines) + "\n")
    k = ", ".join(f"{value:.9g}" for value in np.loadtxt(data / "K.txt").ravel())
    (folder / "camera.yaml").write_text(
        f"image_width: 540\nimage_height: 360\ncamera_matrix:\n  rows: 3\n  cols: 3\n  data: [{k}]\n"
        "distortion_model: plumb_bob\ndistortion_coefficients:\n  rows: 1\n  cols: 5\n  data: [0, 0, 0, 0, 0]\n"
    )
    path = folder / "workflow.toml"
    path.write_text(_WORKFLOW.format(images=data / "images"))
    return path


@pytest.mark.real
@pytest.mark.slow
def test_depths_of_a_headset_sequence(shared: Path, tmp_path: Path) -> None:
    done = epitransfer("run", workflow(shared, tmp_path), "--out", tmp_path / "run")
    assert done.returncode == 0, done.stderr
    frames = read_table(tmp_path / "run" / "frames.parquet", "frames").to_pylist()
    assert [frame["usable"] for frame in frames] == [True] * 20
    depths = read_table(tmp_path / "run" / "depths", "depths")
    depths = depths.filter(depths.column("kept"))
    found, frame_ids = numpy_column(depths, "depth_m"), depths.column("frame_id").to_pylist()
    at = np.rint(np.stack([numpy_column(depths, "u"), numpy_column(depths, "v")], axis=1)).astype(np.int64)
    maps = {
        name: cv2.imread(str(shared / f"data/truth/hololens/depth/{name}.png"), cv2.IMREAD_UNCHANGED) / 1000.0
        for name in set(frame_ids)
    }
    measured = np.array([maps[name][v, u] for name, (u, v) in zip(frame_ids, at, strict=True)])
    known = measured > 0.0
    error = np.abs(found[known] / measured[known] - 1.0)
    assert known.sum() > 1000
    # The sequence's own note: triangulated depths differ from its maps by 1.3 to 4.3 % (median) pair by pair.
    # One adjustment of all photos does better, but not beyond the noise of those maps.
    assert 0.003 < np.median(error) < 0.045
    assert np.mean(error < 0.1) > 0.8
