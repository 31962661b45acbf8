"""Thermal photos of a level field with hot spots, from a camera that drifts."""

from __future__ import annotations

import hashlib
from dataclasses import dataclass, replace
from pathlib import Path

import cv2
import numpy as np
import rasterio

from epitransfer.pipeline.core.export_settings import TemperatureConfig
from epitransfer.pipeline.core.flight import ImageFile
from epitransfer.pipeline.core.geometry.cameras import Camera
from epitransfer.pipeline.core.geometry.poses import CameraPose
from epitransfer.pipeline.core.workers.work import Work
from epitransfer.pipeline.products.exports.temperature_map import write_temperature
from epitransfer.pipeline.products.rasters.surface import Surface
from tests.support.files.thermal_files import flir_counts, flir_jpeg
from tests.support.scenes.town_photos import FLYING_M, LOCAL, build_town

CAMERA = Camera("pinhole", 160, 128, 200.0, 200.0, 79.5, 63.5)
STRIPS, ALONG, SIZE_M = 6, 9, (80.0, 60.0)
SPOT_K = 15.0
_STEP_M, _MARGIN_M = 0.1, 30.0


@dataclass(frozen=True)
class WarmField:
    """Its temperatures are those of `ground`, whose first value lies `_MARGIN_M` before the field."""

    seed: int
    ground: np.ndarray
    spots: np.ndarray  # (n, 2) east and north; each is 2 m wide

    @classmethod
    def from_seed(cls, seed: int, gradient_k_m=(0.0, 0.0)) -> WarmField:
        rng = np.random.default_rng(seed)
        patches = cv2.resize(rng.normal(20.0, 2.0, (20, 24)), (1400, 1200), interpolation=cv2.INTER_CUBIC)
        spots = rng.uniform(5.0, np.subtract(SIZE_M, 5.0), (8, 2))
        for spot in ((spots + _MARGIN_M) / _STEP_M).round().astype(int).tolist():
            patches += cv2.circle(np.zeros_like(patches), spot, 10, SPOT_K, -1)
        patches += _STEP_M * np.mgrid[-700:700, -600:600].T @ gradient_k_m
        return cls(seed, patches.astype(np.float32), spots)

    def celsius_at(self, xy: np.ndarray) -> np.ndarray:
        return cv2.remap(self.ground, ((xy + _MARGIN_M) / _STEP_M).astype("f4"), None, cv2.INTER_LINEAR)

    def map(
        self, folder: Path, *, turns: bool, drift_k=8.0, jump_k=3.0, tilt_k=0.0, sun_k=(0.0, 0.0), corners_k=-2.0,
        walk_k=0.0, strips=STRIPS, has_times=True, **settings,
    ):  # fmt: skip
        """The places (rows, columns, 2) within the field, and their temperatures in the map.

        The camera `turns` around for every other strip, or keeps its heading. `tilt_k` and `sun_k` are slopes from the
        middle of a photo to its edge: along its rows, and to the east and north. `walk_k` is that of each step.
        """
        rng, count = np.random.default_rng(self.seed), strips * ALONG
        jumps = np.cumsum(np.isin(np.arange(count), rng.choice(count, 4)) * rng.choice((-jump_k, jump_k), count))
        offsets = drift_k * (1.0 - np.exp(-3.0 * np.arange(count) / count)) / 0.95 + jumps
        offsets += np.cumsum(np.random.default_rng([self.seed, 1]).normal(0.0, walk_k, count))
        pixels = np.mgrid[: CAMERA.width, : CAMERA.height].T.astype(float)
        x, y = np.moveaxis(pixels / (CAMERA.cx, CAMERA.cy) - 1.0, 2, 0)
        poses, images = {}, {}
        for number, (strip, step) in enumerate(np.ndindex(strips, ALONG)):
            is_back = strip % 2 == 1
            east = SIZE_M[0] * (ALONG - 1 - step if is_back else step) / (ALONG - 1)
            turn = rng.normal((0.0, 0.0, np.pi * (turns and is_back)), 0.02)
            centre = np.array([east, SIZE_M[1] * strip / (STRIPS - 1), FLYING_M])
            poses[str(number)] = pose = CameraPose(cv2.Rodrigues(turn)[0] @ np.diag([1.0, -1.0, -1.0]), centre)
            rays = CAMERA.rays(pixels) @ pose.rotation.T
            celsius = self.celsius_at(centre[:2] - rays[..., :2] * FLYING_M / rays[..., 2:])
            falloff = tilt_k * x + 0.5 * corners_k * (x**2 + y**2) + rays[..., :2] @ sun_k * CAMERA.fx / CAMERA.cx
            celsius = celsius + offsets[number] + falloff + rng.normal(0.0, 0.05, x.shape)
            (path := folder / f"{number}.jpg").write_bytes(data := flir_jpeg(flir_counts(celsius)))
            images[str(number)] = ImageFile(str(path), hashlib.sha256(data).hexdigest())
        town = build_town(folder, LOCAL, lambda _: None, (4, 3), tower_m=0.0)
        flight = replace(town.flight, cameras=dict.fromkeys(poses, CAMERA), refined_poses=poses, images=images)
        flight = replace(flight, time_ns={name: int(name) * 2 * 10**9 if has_times else None for name in poses})
        options = {"surface": Surface.build(town.points, Work()), "settings": TemperatureConfig(**settings)}
        write_temperature(flight, town.points, LOCAL, folder / "map.tif", None, None, Work(), folder, **options)
        with rasterio.open(folder / "map.tif") as file:
            xy = np.dstack(file.xy(*np.indices(file.shape).reshape(2, -1))).reshape(*file.shape, 2)
            return xy, file.read(1)

    def compare(self, xy: np.ndarray, celsius: np.ndarray) -> tuple[np.ndarray, np.ndarray]:
        """The errors (n,) of the cells after one offset, and those (8,) of the middles of the hot spots."""
        errors = celsius - self.celsius_at(xy)
        errors -= np.nanmedian(errors)
        middles = np.linalg.norm(xy[..., None, :] - self.spots, axis=3).reshape(-1, len(self.spots)).argmin(axis=0)
        return errors[np.isfinite(errors)], errors.ravel()[middles]
