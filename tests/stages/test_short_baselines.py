"""The shortest baseline follows the stated accuracy of the poses."""

import json

import cv2
import numpy as np
import pytest

from epitransfer.pipeline.depth.depth_files import read_depth_map
from tests.support.flights import epitransfer


@pytest.mark.slow
@pytest.mark.parametrize(("sigma_m", "exit_code"), [(1e-5, 0), (0.1, 5)])
def test_a_parallax_of_half_a_degree_needs_exact_poses(tmp_path, sigma_m, exit_code):
    noise = cv2.GaussianBlur(np.random.default_rng(0).normal(size=(360, 490)), (0, 0), 2.0)
    wall = (128.0 + 40.0 * noise / noise.std()).clip(0, 255).astype(np.uint8)
    (tmp_path / "photos").mkdir()
    for k in (0, 1):
        cv2.imwrite(str(tmp_path / "photos" / f"{k}.png"), wall[:, 4 * k :][:, :480])
    rows = "".join(f"{k}.png,{0.06 * k},0,1.5,0.70710678,-0.70710678,0,0\n" for k in (0, 1))
    (tmp_path / "poses.csv").write_text("image,x_m,y_m,z_m,qw,qx,qy,qz\n" + rows)
    camera = {"width": 480, "height": 360, "fx": 450, "fy": 450, "cx": 240, "cy": 200}
    (tmp_path / "camera.yaml").write_text(json.dumps(camera))
    settings = f"ingest.pose_sigma_m={sigma_m}", "ingest.pose_sigma_deg=0.001", "refine.mode=none"
    done = epitransfer(
        "run", "--photos", tmp_path / "photos", "--logs", tmp_path / "poses.csv", "--camera", tmp_path / "camera.yaml",
        "--out", tmp_path / "run", "--dense", "--to", "dense", *(word for one in settings for word in ("--set", one)),
    )  # fmt: skip
    assert done.returncode == exit_code, done.stderr
    if not exit_code:
        depth, _ = read_depth_map(tmp_path / "run" / "dense" / "depth" / "0.tif")
        assert np.mean(np.abs(depth / (450 * 0.06 / 4) - 1.0) < 0.05) > 0.9
