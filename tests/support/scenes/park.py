"""Photos of a park that matching cannot measure everywhere: trees in the wind, plain roofs and a plain yard."""

from __future__ import annotations

import json
from dataclasses import dataclass
from itertools import product
from pathlib import Path

import cv2
import numpy as np
import rasterio
from scipy.spatial.transform import Rotation

from epitransfer.pipeline.core.flight import ImageFile
from epitransfer.pipeline.core.geometry.arrays import Floats
from epitransfer.pipeline.core.geometry.cameras import Camera
from epitransfer.pipeline.depth.depth_files import read_depth_map, write_depth_map
from epitransfer.pipeline.products.rasters.placed_photos import PlacedPhoto
from epitransfer.pipeline.products.rasters.unseen import DepthMap
from tests.support.scenes.terrain_scenes import CORNER

WIDTH, HEIGHT, FOCAL_PX, FLYING_M = 720, 540, 560.0, 45.0
EXACT = ("ingest.pose_sigma_m=0.001", "ingest.pose_sigma_deg=0.001", "refine.mode=none")
YARD_M = 4.0  # half the edge of the plain yard in the middle
# Of the small park that `write_park_maps` shows.
TREE, SHED = (-8.0, 0.0), (8.0, 0.0)
CAMERA, DOWN = Camera("pinhole", 400, 400, 330.0, 330.0, 199.5, 199.5), np.diag([1.0, -1.0, -1.0])
RAYS = CAMERA.rays(np.mgrid[:400, :400].T.astype(float)) @ DOWN


@dataclass(frozen=True)
class Park:
    """Level ground at height 0."""

    seed: int
    trees: Floats  # (n, 3) east, north and radius; a crown is a ball that reaches down to 1 m
    sheds: Floats  # (n, 4) east, north, half the edge, and height
    has_ripples: bool = False  # the yard is a pond, with other waves in each photo
    rib_m: float | None = None  # roofs and walls are one sheet, with ribs of this period; infinite if it is plain

    @classmethod
    def from_seed(cls, seed: int) -> Park:
        rng = np.random.default_rng(seed)
        places = rng.permutation([at for at in product((-16.0, 0.0, 16.0), repeat=2) if any(at)])
        places += rng.uniform(-1.5, 1.5, places.shape)
        trees = np.column_stack([places[:4], rng.uniform(2.5, 5.0, 4)])
        return cls(seed, trees, np.column_stack([places[4:], rng.uniform((2.0, 3.0), (4.5, 7.0), (4, 2))]))

    def cast(self, start: Floats, rays: Floats) -> tuple[Floats, Floats]:
        """The points (..., 3) that rays downwards hit, and what they are: 0 ground, 1 tree, 2 shed."""
        reach = -start[..., 2] / rays[..., 2]
        kind, square = np.zeros(reach.shape, int), np.sum(rays**2, axis=-1)
        with np.errstate(all="ignore"):
            for east, north, radius in self.trees:
                to = np.subtract((east, north, radius + 1.0), start)
                along = np.sum(to * rays, axis=-1) / square
                hit = along - np.sqrt(along**2 - (np.sum(to**2, axis=-1) - radius**2) / square)
                kind, reach = np.where(hit < reach, 1, kind), np.fmin(reach, hit)
            for east, north, half, high in self.sheds:
                corners = (east - half, north - half, 0.0), (east + half, north + half, high)
                low, top = (np.subtract(corner, start) / rays for corner in corners)
                enter, leave = np.minimum(low, top).max(axis=-1), np.maximum(low, top).min(axis=-1)
                hit = np.where(enter < leave, enter, np.inf)
                kind, reach = np.where(hit < reach, 2, kind), np.fmin(reach, hit)
        return start + reach[..., None] * rays, kind

    def write(self, folder: Path) -> list[object]:
        """Writes photos, poses and camera; returns the arguments of `run` for them."""
        (folder / "photos").mkdir(parents=True)
        rng, rows = np.random.default_rng(self.seed), ["image,x_m,y_m,z_m,qx,qy,qz,qw"]
        lens = {"width": WIDTH, "height": HEIGHT, "fx": FOCAL_PX, "fy": FOCAL_PX, "cx": 359.5, "cy": 269.5}
        u, v = np.meshgrid(np.arange(WIDTH) - lens["cx"], np.arange(HEIGHT) - lens["cy"])
        lawn = _texture(rng, (1200, 1200))
        for number, at in enumerate(product((-13.0, 0.0, 13.0), repeat=2)):
            turn = Rotation.from_rotvec(rng.normal(0.0, 0.03, 3)) * Rotation.from_euler("x", np.pi)
            eye, rays = np.array([*at, FLYING_M]), np.dstack([u, v, np.full_like(u, FOCAL_PX)]) @ turn.as_matrix().T
            hit, kind = self.cast(eye, rays)
            ground = 130.0 + cv2.remap(lawn, *cv2.split((hit[..., :2] / 0.1 + 600.0).astype("f4")), cv2.INTER_LINEAR)
            yard = 150.0 + 2.0 * _texture(rng, kind.shape) if self.has_ripples else 150.0
            ground = np.where(np.abs(hit[..., :2]).max(axis=-1) < YARD_M, yard, ground)
            shed = np.where(np.isclose(hit[..., 2, None], self.sheds[:, 3]).any(axis=-1), 215.0, 70.0)
            if self.rib_m:
                shed = 180.0 + 35.0 * np.sin(2.0 * np.pi * hit[..., 1] / self.rib_m)
            # The leaves have moved since the last photo.
            grey = np.choose(kind, [ground, 80.0 + _texture(rng, kind.shape), shed])
            grey = cv2.GaussianBlur(grey, (0, 0), 0.6) + rng.normal(0.0, 1.5, grey.shape)
            cv2.imwrite(str(folder / "photos" / f"{number}.png"), grey.clip(0, 255).astype(np.uint8))
            rows.append(",".join(map(str, [f"{number}.png", *eye, *turn.as_quat()])))
        (folder / "poses.csv").write_text("\n".join(rows))
        (folder / "camera.yaml").write_text(json.dumps(lens))
        files = "--photos", folder / "photos", "--logs", folder / "poses.csv", "--camera", folder / "camera.yaml"
        return [*files, *(word for one in EXACT for word in ("--set", one))]

    def compare_sheds(self, folder: Path, run: Path) -> Floats:
        """The sizes of the errors, and the sigmas (2, n), of the pixels of the depth maps that show a shed."""
        poses = np.loadtxt(folder / "poses.csv", delimiter=",", skiprows=1, usecols=range(1, 8))
        errors = []
        for number, pose in enumerate(poses):
            depth_m, sigma_m = read_depth_map(run / "dense" / "depth" / f"{number}.tif")
            v, u = np.indices(depth_m.shape) - (np.reshape(depth_m.shape, (2, 1, 1)) - 1) / 2
            turn = Rotation.from_quat(pose[3:]).as_matrix()
            hit, kind = self.cast(pose[:3], np.dstack([u, v, np.full_like(u, FOCAL_PX)]) @ turn.T)
            errors.append(np.array([np.abs(depth_m - (hit - pose[:3]) @ turn[:, 2]), sigma_m])[:, kind == 2])
        return np.hstack(errors)

    def compare(self, surface: Path) -> dict[str, Floats]:
        """The errors and sigmas (2, n) of some kinds of cells of an exported surface, within the park."""
        with rasterio.open(surface) as file:
            height, sigma, count = file.read().reshape(3, -1)
            xy = np.column_stack(file.xy(*np.indices(file.shape).reshape(2, -1)))
        top, kind = self.cast(np.column_stack([xy, np.full(len(xy), FLYING_M)]), np.array([1e-9, 1e-9, -1.0]))
        away, measured = np.abs(xy).max(axis=1), count > 0
        gap = cv2.morphologyEx(measured.reshape(file.shape).view("u1"), cv2.MORPH_CLOSE, np.ones((5, 5))).ravel() == 0
        # Crowns and roofs reach a little beyond their true outlines.
        beside_m = np.linalg.norm(xy[:, None] - self.trees[:, :2], axis=2) - self.trees[:, 2]
        beside_m = np.hstack([beside_m, np.abs(xy[:, None] - self.sheds[:, :2]).max(axis=2) - self.sheds[:, 2]]).min(
            axis=1
        )
        kinds = {
            "measured": measured, "filled": ~measured, "filled, in wide gaps": gap,
            "filled, trees": ~measured & (kind == 1), "plain roofs": kind == 2, "plain yard": away < YARD_M,
            "open lawn": (kind == 0) & (away > YARD_M) & (beside_m > 2.0),
        }  # fmt: skip
        both, known = np.array([height - top[:, 2], sigma]), np.isfinite(height) & (away < 24.0)
        return {name: both[:, cells & known] for name, cells in kinds.items()}


def write_park_maps(folder: Path, tree_sigma_m: float = 13.0) -> list[DepthMap]:
    """Exact but for the tree, through which they guess the ground. A third of the depth marks texture with no match."""
    park, maps = Park(0, np.array([[*TREE, 3.0]]), np.array([[*SHED, 3.0, 4.0]])), []
    for number, at in enumerate(product((-10.0, 0.0, 10.0), (-8.0, 8.0))):
        hit, kind = park.cast(np.array([*at, 40.0]), RAYS)
        sigma_m = np.where(kind == 1, tree_sigma_m, 0.05)
        write_depth_map(folder / f"{number}.tif", 40.0 - hit[..., 2] * (kind != 1), sigma_m)
        photo = PlacedPhoto(ImageFile("", ""), CAMERA, np.array([*(CORNER + at), 40.0]), DOWN)
        maps.append(DepthMap(folder / f"{number}.tif", photo))
    return maps


def _texture(rng: np.random.Generator, shape: tuple[int, ...]) -> Floats:
    layers = [cv2.GaussianBlur(rng.normal(size=shape).astype("f4"), (0, 0), sigma) for sigma in (1.0, 3.0, 9.0)]
    return sum(14.0 * one / one.std() for one in layers)
