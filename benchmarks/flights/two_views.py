"""`depth_map_from_pair` on the public pairs of Middlebury and ETH3D, beside OpenCV's semi-global matching.

usage: python -m benchmarks.flights.two_views FOLDER [FOLDER ...]

A folder has Middlebury's files: im0.png, im1.png, calib.txt, disp0GT.pfm and mask0nocc.png. Only pixels that both
photos show count. A bad one is empty, or more than 1 px off. The poses are exact.
"""

from __future__ import annotations

import re
import sys
from dataclasses import dataclass
from pathlib import Path
from typing import Any

import cv2
import numpy as np

from benchmarks.support.peer_matcher import match_rectified
from epitransfer.pipeline.core.geometry.arrays import Bytes, Floats
from epitransfer.pipeline.core.geometry.cameras import Camera
from epitransfer.pipeline.core.geometry.poses import CameraPose
from epitransfer.pipeline.products.stereo.pair_map import PairDepthMap, depth_map_from_pair


@dataclass(frozen=True, slots=True)
class RectifiedPair:
    """Two photos side by side, with the true disparities of the left one."""

    left: Bytes
    right: Bytes
    truth_px: Floats  # NaN where the right photo does not show the pixel
    focal_px: float
    centre_px: tuple[float, float]
    baseline_m: float
    offset_px: int = 0  # Between the principal points

    @classmethod
    def read(cls, folder: Path) -> RectifiedPair:
        """The pair in a folder."""
        values = dict(line.split("=") for line in (folder / "calib.txt").read_text().splitlines() if "=" in line)
        focal, _, cx, _, _, cy, *_ = map(float, re.findall(r"[-\d.]+", values["cam0"]))
        left, right = (cv2.imread(str(folder / f"im{k}.png"))[..., ::-1] for k in (0, 1))
        _, _, scale, data = (folder / "disp0GT.pfm").read_bytes().split(b"\n", 3)
        truth = np.frombuffer(data, "<f4" if float(scale) < 0.0 else ">f4", left[..., 0].size).reshape(len(left), -1)
        both = cv2.imread(str(folder / "mask0nocc.png"), cv2.IMREAD_GRAYSCALE) == 255
        baseline_m, offset_px = float(values["baseline"]) / 1000.0, round(float(values["doffs"]))
        return cls(left, right, np.where(both, truth[::-1], np.nan), focal, (cx, cy), baseline_m, offset_px)

    def list_arguments(self) -> tuple[Any, ...]:
        """The images, camera and poses for `depth_map_from_pair`. Margins make the principal points equal."""
        (cx, cy), offset = self.centre_px, self.offset_px
        images = np.pad(self.left, ((0, 0), (offset, 0), (0, 0))), np.pad(self.right, ((0, 0), (0, offset), (0, 0)))
        camera = Camera("pinhole", images[0].shape[1], len(self.left), self.focal_px, self.focal_px, cx + offset, cy)
        return *images, camera, *(CameraPose(np.eye(3), np.array([x, 0.0, 0.0])) for x in (0.0, self.baseline_m))

    def compare(self, found: PairDepthMap) -> tuple[float, float, float]:
        """The shares of bad pixels and of filled ones, and that of the filled ones within two sigma."""
        both, scale = np.isfinite(self.truth_px), self.focal_px * self.baseline_m
        depth, sigma = np.array(found)[..., self.offset_px :][:, both]
        error_px, filled = np.abs(scale / depth - self.offset_px - self.truth_px[both]), np.isfinite(depth)
        return np.mean(~(error_px <= 1.0)), filled.mean(), np.mean((error_px <= 2 * scale * sigma / depth**2)[filled])


def score(folder: Path) -> list[float]:
    """Our share of bad pixels, the peer's, our share of filled ones, and that of those within two sigma."""
    pair = RectifiedPair.read(folder)
    bad, filled, honest = pair.compare(depth_map_from_pair(*pair.list_arguments(), sigma_m=0.0, sigma_deg=0.0))
    both = np.isfinite(pair.truth_px)
    peer = match_rectified(pair.left, pair.right, 0.0, pair.truth_px[both].max(), cv2.STEREO_SGBM_MODE_HH)
    return [bad, np.mean(~(np.abs(peer - pair.truth_px)[both] <= 1.0)), filled, honest]


if __name__ == "__main__":
    if len(sys.argv) < 2:
        sys.exit(__doc__)
    rows = {Path(folder).name: score(Path(folder)) for folder in sys.argv[1:]}
    print(f"{'':20}{'bad':>8}{'peer':>8}{'filled':>8}{'2 sigma':>8}")
    for name, row in {**rows, "mean": np.mean(list(rows.values()), axis=0)}.items():
        print(f"{name:20}" + "".join(f"{value:8.1%}" for value in row))
