"""Depth maps of seven views at the edges and inside surfaces, against structured light.

usage: python -m benchmarks.flights.depth_edges SCENE OUT

SCENE is one of Middlebury College's scenes of 2005 at full size: view0.png to view6.png, disp1.png, disp5.png and
dmin.txt. An edge is a step of 2 % in the true depth, and "at edges" is within 5 px of one. A bad pixel is empty, or
over 1 % off. The poses are exact.
"""

from __future__ import annotations

import json
import sys
from pathlib import Path

import cv2
import numpy as np
from scipy import ndimage

from epitransfer.pipeline.core.geometry.arrays import AnyArray, Bools, Floats
from epitransfer.pipeline.depth.depth_files import depth_map_path, read_depth_map
from tests.support.flights import epitransfer

_FOCAL_PX, _STEP_M, _VIEWS = 3740.0, 0.04, 7
# The true disparities are those between the views 1 and 5, in whole pixels.
_SCALE, _TRUTH_SIGMA_PX = _FOCAL_PX * 4 * _STEP_M, 12.0**-0.5
_EXACT = ("ingest.pose_sigma_m=0.00001", "ingest.pose_sigma_deg=0.001", "refine.mode=none")


def _read_image(scene: Path, kind: str, number: int) -> AnyArray:
    """Cropped so that all views have one principal point."""
    shift = int((scene / "dmin.txt").read_text()) // 4
    image = np.asarray(cv2.imread(str(scene / f"{kind}{number}.png")))
    return image[:, number * shift : image.shape[1] - (_VIEWS - 1 - number) * shift]


def _map_scene(scene: Path, out: Path) -> Path:
    (out / "photos").mkdir(parents=True, exist_ok=True)
    rows = ["image,x_m,y_m,z_m,qw,qx,qy,qz"]
    for number in range(_VIEWS):
        cv2.imwrite(str(out / "photos" / f"{number}.png"), _read_image(scene, "view", number))
        rows.append(f"{number}.png,{number * _STEP_M},0,1.5,{0.5**0.5},{-(0.5**0.5)},0,0")
    (out / "poses.csv").write_text("\n".join(rows))
    height, width, _ = _read_image(scene, "view", 0).shape
    lens = {"fx": _FOCAL_PX, "fy": _FOCAL_PX, "cx": (width - 1) / 2, "cy": (height - 1) / 2}
    (out / "camera.yaml").write_text(json.dumps({"width": width, "height": height, **lens}))
    inputs = "--photos", out / "photos", "--logs", out / "poses.csv", "--camera", out / "camera.yaml"
    settings = (word for setting in _EXACT for word in ("--set", setting))
    epitransfer("run", *inputs, *settings, "--out", out / "run", "--dense", "--to", "dense").check_returncode()
    return out / "run" / "dense" / "depth"


def _find_edges(true_m: Floats) -> Bools:
    nearest = ndimage.distance_transform_edt(np.isnan(true_m), return_distances=False, return_indices=True)
    logs = np.log(true_m[tuple(nearest)])
    steps = [np.abs(np.diff(logs, axis=axis, prepend=logs.take([0], axis))) for axis in (0, 1)]
    return np.asarray(ndimage.distance_transform_edt(np.maximum(*steps) <= 0.02) <= 5.0)


def main(scene: Path, out: Path) -> None:
    """Prints the table."""
    maps = _map_scene(scene, out)
    print("| view | pixels | bad | within two sigma |\n|---|---|---|---|")
    for number in (1, 5):
        stored = _read_image(scene, "disp", number)[..., 0]
        true_m = _SCALE / np.where(stored > 0, stored + float((scene / "dmin.txt").read_text()), np.nan)
        depth_m, sigma_m = read_depth_map(depth_map_path(maps, str(number)))
        error_m, at_edges = np.abs(depth_m - true_m), _find_edges(true_m)
        is_honest = error_m <= 2.0 * np.hypot(sigma_m, _TRUTH_SIGMA_PX * true_m**2 / _SCALE)
        for name, pixels in (("at edges", at_edges), ("inside", ~at_edges)):
            bad = 1.0 - np.mean((error_m <= 0.01 * true_m)[pixels & (stored > 0)])
            print(
                f"| {number} | {name} | {100 * bad:.1f} % | {100 * is_honest[pixels & (error_m >= 0.0)].mean():.1f} % |"
            )


if __name__ == "__main__":
    main(*map(Path, sys.argv[1:])) if len(sys.argv) == 3 else sys.exit(__doc__)
