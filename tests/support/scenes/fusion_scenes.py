"""Observations of known points, for fusion."""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from dataclasses import dataclass, field

import numpy as np

from epitransfer.pipeline.core.geometry.arrays import Floats, Ints
from epitransfer.pipeline.core.geometry.cameras import Camera
from epitransfer.pipeline.core.geometry.matches import MatchRays, SeenLens
from epitransfer.pipeline.core.geometry.poses import (
    LENS,
    CameraPose,
    PairPoses,
    PoseCovariances,
    relative_jacobian,
    relative_pose_with_covariance,
)
from epitransfer.pipeline.core.geometry.rotations import enu_from_cam
from epitransfer.pipeline.core.geometry.transfer import VirtualView
from epitransfer.pipeline.depth.estimation import DepthLimits, estimate_depths
from epitransfer.pipeline.fuse.depth_observations import DepthObservations, world_points

CAMERA = Camera("pinhole", 1600, 1200, 1120.0, 1118.0, 803.0, 595.0)
EXACT = SeenLens(CAMERA, np.zeros((10, 6)), np.zeros(3))
ALL = DepthLimits(np.inf, np.inf)
DEG = np.pi / 180.0
PIXEL = 0.15
# Own sigmas of a frame: turn (rad), then shift (m).
OWN = np.array([0.03 * DEG] * 3 + [0.02] * 3)
COMMON_M = 0.5
# Five frames on a line, looking down and a little ahead.
STATIONS = [((4.0 * i - 8.0, -55.0, 1.5 * i), (0.4 * i, 5.0 * i, 40.0 + 0.3 * i)) for i in range(5)]
GROUND = np.array([[-6.0, 32.0], [0.0, 36.0], [4.0, 40.0], [9.0, 33.0], [-3.0, 41.0], [2.0, 30.0]])


def spread(frames: int, common_m: float = COMMON_M) -> Floats:
    """(6 f, 6 f): every frame's own error, and one shift that all share."""
    out = np.diag(np.tile(OWN**2, frames))
    for axis in (3, 4, 5):
        out[axis::6, axis::6] += common_m**2
    return out


@dataclass
class Flight:
    """Frames over level ground, and what matching and placing make of it."""

    pairs: Sequence[tuple[int, int]]
    ground: Floats = field(default_factory=lambda: GROUND)
    covariance: Floats = field(default_factory=lambda: spread(len(STATIONS)))
    keypoint_px: float = 0.0
    gain: Mapping[int, Floats] = field(default_factory=dict)
    noise: Mapping[int, Floats] = field(default_factory=dict)

    def __post_init__(self) -> None:
        self.frames = [CameraPose(enu_from_cam(*np.radians(angles)), np.array(centre)) for angles, centre in STATIONS]
        self.points = np.column_stack([self.ground, np.zeros(len(self.ground))])
        rng = np.random.default_rng(9)
        # Where each frame's own keypoint of each point lies.
        self.keypoints = [
            self.project(i, self.points) + rng.uniform(-1.0, 1.0, (len(self.ground), 2)) * self.keypoint_px
            for i in range(len(self.frames))
        ]
        assert all(CAMERA.contains(px).all() for px in self.keypoints)

    def project(self, frame: int, points: Floats) -> Floats:
        return CAMERA.project((points - self.frames[frame].centre) @ self.frames[frame].rotation)

    def shown(self, frame: int) -> Floats:
        """(n, 3) what lies at the frame's keypoints."""
        rays = CAMERA.rays(self.keypoints[frame]) @ self.frames[frame].rotation.T
        centre = self.frames[frame].centre
        return centre - rays * (centre[2] / rays[:, 2])[:, None]

    def errors(self) -> PoseCovariances:
        names = [str(i) for i in range(len(self.frames))]
        blocks = self.covariance.reshape(len(names), 6, len(names), 6)
        known = [(names[i], names[j], blocks[i, :, j]) for i in range(len(names)) for j in range(i, len(names))]
        known += [*((name, LENS, np.zeros((6, 6))) for name in names), (LENS, LENS, np.eye(6))]
        return PoseCovariances.from_blocks([*names, LENS], known)

    def observed(self, rng: np.random.Generator | None = None, pixel: float = PIXEL) -> DepthObservations:
        """All observations; with a generator from redrawn poses and pixels, else from the true ones."""
        e = np.zeros(len(self.covariance))
        if rng is not None:
            e = np.linalg.cholesky(self.covariance + 1e-18 * np.eye(len(e))) @ rng.normal(size=len(e))
        return DepthObservations.concatenate(
            [self._pair(number, e.reshape(-1, 6), rng, pixel) for number in range(len(self.pairs))]
        )

    def _pair(self, number: int, e: Floats, rng: np.random.Generator | None, pixel: float) -> DepthObservations:
        ref, src = self.pairs[number]
        gain, noise = self.gain.get(number, np.eye(12, 18)), self.noise.get(number, np.zeros((12, 12)))
        of_cameras = gain[:, :12] @ np.concatenate([e[ref], e[src]])
        ref_px, src_px = self.keypoints[ref], self.project(src, self.shown(ref))
        if rng is not None:
            of_cameras += rng.multivariate_normal(np.zeros(12), noise)
            src_px = src_px + rng.normal(0.0, pixel, src_px.shape)
        # The true cameras are the placed ones with their errors applied.
        placed = PairPoses(
            self.frames[ref].perturb(-of_cameras[:6]), self.frames[src].perturb(-of_cameras[6:]), gain, noise
        )
        joint = gain[:, :12] @ self.errors().joint(str(ref), str(src)) @ gain[:, :12].T + noise
        to_relative = relative_jacobian(placed.ref, placed.src)
        pose = relative_pose_with_covariance(placed.ref, placed.src, to_relative @ joint @ to_relative.T)
        n = len(ref_px)
        rays = MatchRays.from_pixels(ref_px, src_px, CAMERA, CAMERA, np.tile([pixel**2, 0.0, pixel**2], (n, 1)))
        found = estimate_depths("epitransfer", VirtualView.ADAPTIVE, 1.0, rays, pose, ALL)
        depth = found.depths.depth_m
        points = world_points(ref_px, src_px, depth, found.depths.normal, found.pixel_sigma_m, (EXACT, EXACT), placed)
        return DepthObservations(
            points.p_in_enu_m,
            points.jacobian,
            points.independent,
            np.full(n, number),
            np.tile([ref, src], (n, 1)),
            ref_px,
            src_px,
            np.sqrt(found.depths.variance_m2),
            depth,
            CAMERA.rays(ref_px) @ placed.ref.rotation.T,
            depth / CAMERA.focal_px,
            np.degrees(found.parallax_rad),
            np.tile(np.arange(n, dtype=np.uint8)[:, None], (1, 3)),
        )


def point_of(observed: DepthObservations) -> Ints:
    """Which point of the ground each observation is of."""
    return observed.rgb[:, 0].astype(np.int64)
