"""The result of the refinement for a flight: the poses of its frames and its lenses, with their covariances."""

from __future__ import annotations

from collections.abc import Iterable, Mapping
from dataclasses import dataclass, field, replace
from itertools import combinations

import numpy as np
from scipy.sparse import coo_array, csr_array, eye_array

from epitransfer.pipeline.core.facts import FlightShift, ObservationGroup, ReferenceFit, SeparateParts
from epitransfer.pipeline.core.flight import Flight, frames_of_pairs, select
from epitransfer.pipeline.core.geometry.arrays import Floats, Ints
from epitransfer.pipeline.core.geometry.cameras import Camera
from epitransfer.pipeline.core.geometry.epipolar import epipolar_sines
from epitransfer.pipeline.core.geometry.poses import (
    LENS,
    PairPoses,
    PoseCovariances,
    RelativePose,
    invert_covariance,
    relative_pose,
    relative_pose_with_covariance,
)
from epitransfer.pipeline.core.geometry.rotations import vector_from_rotation
from epitransfer.pipeline.refine.control.agreement import Comparison
from epitransfer.pipeline.refine.control.gcp_solver import GcpError
from epitransfer.pipeline.refine.feature_tracks import PairInliers
from epitransfer.pipeline.refine.flight.lens_calibration import LensErrors
from epitransfer.pipeline.refine.flight.self_check import Difference
from epitransfer.pipeline.refine.pair.refined_pair import (
    FLIGHT,
    NO_INLIER,
    NONE,
    RefinedFrame,
    RefinedPair,
    ResidualStatistics,
)

WRONG_PAIR = "they contradict the other pairs of its photos"
LOST_PHOTO = "most of its matches contradict the map, so it is left out with its points"


@dataclass(frozen=True, slots=True)
class EstimatedParameter:
    """An estimated systematic error."""

    name: str  # With its unit
    value: float  # Correction of the log
    sigma: float  # After refinement
    prior_sigma: float  # Before refinement
    determined: bool = True  # False for a focal length that the photos do not determine; it stays as given


@dataclass(frozen=True, slots=True)
class RefinedFlight:
    """A flight after refinement."""

    frames: dict[str, RefinedFrame]  # By name
    errors: PoseCovariances  # Covariances between frames
    cameras: dict[str, Camera]  # By frame
    systematic_errors: tuple[EstimatedParameter, ...]
    scatter: float  # Factor by which the information of the matches was too large
    n_components: int = 0  # Number of parts of the flight without a pair between them; ignores frames without matches
    converged: bool = True  # Whether the last step was small enough
    rejected_pairs: Mapping[str, str] = field(default_factory=dict)  # Reason by pair whose matches were not used
    lens_errors: Mapping[str, LensErrors] = field(default_factory=dict)  # By frame
    # Estimated noise of the log relative to the usual one, by kind of observation
    noise_factors: Mapping[str, float] = field(default_factory=dict)
    velocities: Mapping[str, Floats] = field(default_factory=dict)  # (3,) m/s ENU by frame
    wrong_pairs: frozenset[str] = frozenset()  # Pairs whose matches agree with each other, but not with the flight
    check: Difference | None = None  # Between each control point and the map without it, m per axis
    left_out: tuple[GcpError, ...] = ()  # Errors at the control points if each is left out
    reference: ReferenceFit | None = None  # How it fits the surface that it is tied to
    compared: Comparison | None = None  # With surveyed points that it did not use
    set_aside: frozenset[tuple[str, str]] = frozenset()  # Both frames, both ways, of all matches that do not fit
    groups: tuple[ObservationGroup, ...] = ()
    flight_shifts: tuple[FlightShift, ...] = ()
    lost_frames: tuple[str, ...] = ()  # Those whose matches are all set aside
    separate_parts: SeparateParts | None = None

    def subset(self, frames: Iterable[str]) -> RefinedFlight:
        """What `pair` needs for pairs of these frames."""
        names = list(frames)
        return replace(
            self,
            frames=select(self.frames, names),
            errors=self.errors.subset(names),
            cameras=select(self.cameras, names),
            lens_errors=select(self.lens_errors, names),
            velocities=select(self.velocities, names),
        )

    def pair(self, log: Flight, matched: PairInliers) -> RefinedPair:
        """The refined poses of a pair with these inliers."""
        pair = matched.pair
        ref, src = self.frames[pair.ref].placed, self.frames[pair.src].placed
        logged = relative_pose(log.logged_poses[pair.ref], log.logged_poses[pair.src])
        now = relative_pose_with_covariance(ref, src, logged.covariance)
        off = np.concatenate([vector_from_rotation(now.rotation.T @ logged.rotation), now.centre - logged.centre])
        moved = float(np.sqrt(off @ invert_covariance(logged.covariance) @ off))
        reason = self.rejected_pairs.get(pair.pair_id, "" if len(matched) else NO_INLIER)
        if pair.pair_id in self.wrong_pairs:
            matched, reason = matched.without_matches(), WRONG_PAIR
        covariance = self.errors.of_frames((pair.ref, pair.src, LENS))
        held = self.frames[pair.ref].refined and self.frames[pair.src].refined
        return RefinedPair(
            PairPoses.from_camera_poses(ref, src),
            covariance[:12, :12],
            FLIGHT if held else NONE,
            ResidualStatistics.from_residuals(matched.residuals_px(logged)),
            ResidualStatistics.from_residuals(self._residuals_px(matched, now)),
            moved,
            f"its matches were not used: {reason}" if reason and held else reason,
            covariance[:12, 12:],
        )

    def _residuals_px(self, matched: PairInliers, now: RelativePose) -> Floats:
        """(n,) epipolar residuals with the refined lenses and a rolling shutter, in pixels of src."""
        if not len(matched) or not self.velocities:
            return matched.residuals_px(now)
        seen = (matched.pair.ref, matched.ref_px), (matched.pair.src, matched.src_px)
        ref_rays, src_rays = (self.cameras[name].rays(pixels) for name, pixels in seen)
        ref_m, src_m = (self.cameras[name].row_times(pixels)[:, None] * self.velocities[name] for name, pixels in seen)
        shift_m = (src_m - ref_m) @ self.frames[matched.pair.ref].placed.rotation
        sine = epipolar_sines(ref_rays, src_rays @ now.rotation, now.centre + shift_m)
        return np.abs(sine[np.isfinite(sine)]) * matched.focal_px


# Number of pairs between two frames that may still see the same point.
_HOPS = 4


def covisible_pairs(log: Flight) -> Ints:
    """Indices (m, 2) of different frames that a few selected pairs connect, and of some from all over the flight.

    The earlier frame comes first.
    """
    index = {name: i for i, name in enumerate(log.logged_poses)}
    ends = np.array([(index[pair.ref], index[pair.src]) for pair in log.pairs.values()], np.int64).reshape(-1, 2)
    paired = coo_array((np.ones(len(ends), np.int8), ends.T), shape=(len(index), len(index)))
    reached = step = csr_array(paired + paired.T + eye_array(len(index), dtype=np.int8)).astype(np.bool_)
    for _ in range(_HOPS - 1):
        reached = reached @ step
    spread = sorted(index[frame] for frame in frames_of_pairs(log.spread_pairs()))
    near = np.concatenate([np.stack(reached.nonzero(), axis=1), np.array([*combinations(spread, 2)]).reshape(-1, 2)])
    keys = np.unique(near[near[:, 0] < near[:, 1]].astype(np.int64) @ (len(index), 1))
    return np.column_stack(np.divmod(keys, max(len(index), 1)))
