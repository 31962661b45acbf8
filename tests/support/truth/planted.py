"""Runs of the example whose log is wrong by known amounts: the true poses plus errors of stated sigmas, and no others.

The poses are in the truth's ENU frame throughout. What says where on earth that lies stays as it was, so that the
output CRS is that of the run's own origin: a shift of all, which no stage after `ingest` sees.
"""

from __future__ import annotations

import json
import shutil
from collections.abc import Mapping
from dataclasses import dataclass
from pathlib import Path

import numpy as np
import pyarrow as pa

from pipeline.engine.digests import digest_file, digest_json
from pipeline.engine.run_folder import write_json
from pipeline.engine.tables import read_table, write_table
from pipeline.flight import FramePair, camera_pose_row, numpy_column
from pipeline.geometry.arrays import Floats
from pipeline.geometry.poses import CameraPose, MeasuredPose, PoseSigmas, RelativePose
from pipeline.geometry.rotations import gimbal_angles, rotation_from_vector, vector_from_rotation
from pipeline.simulation.flight_truth import FlightTruth, TruePose

POSITION, GIMBAL = ("east_m", "north_m", "up_m"), ("yaw_deg", "pitch_deg", "roll_deg")
_BETWEEN = np.sqrt(2.0)
YAW, CLOCK, LEVER = "boresight_yaw_rad", "clock_s", ("lever_forward_m", "lever_right_m", "lever_down_m")
_CLOCK_SIGMA_S, _LEVER_SIGMA_M, _BIAS_HOLDS_S = 0.2, 0.1, 3600.0


@dataclass(frozen=True, slots=True)
class Case:
    """What a log gets wrong."""

    name: str
    title: str
    position_m: tuple[float, float, float]  # sigmas between two frames, east, north and up
    gimbal_deg: tuple[float, float, float]  # sigmas between two frames, yaw, pitch and roll
    common_m: float = 0.0  # sigma stated for all positions alike, along each axis; nothing is drawn from it
    common_yaw_deg: float = 0.0  # sigma stated for all headings alike; nothing is drawn from it
    boresight_yaw_deg: float = 0.0  # by how much all headings are wrong
    clock_s: float = 0.0  # by how much the positions are too late
    # Whether heading, clock, lever arm and a slowly drifting bias are drawn, too, as widely as docs/method.md says that
    # a log allows them
    drawn: bool = False

    @property
    def own(self) -> PoseSigmas:
        """Of one frame: what lies between two is of both."""
        return PoseSigmas(np.array(self.position_m) / _BETWEEN, np.radians(self.gimbal_deg) / _BETWEEN)

    @property
    def common(self) -> PoseSigmas:
        """Stated for the flight."""
        return PoseSigmas(np.full(3, self.common_m), np.radians([self.common_yaw_deg, 0.0, 0.0]))


_A = ((0.1, 0.1, 0.1), (0.2, 0.2, 0.2))
SHARED = (
    Case("e", "as a, and a heading 1 deg off, positions 0.2 s late", *_A, 0.5, 1.0, 1.0, 0.2),
    Case("f", "as e, with nothing planted", *_A, 0.5, 1.0),
    Case("g", "as a, and heading, clock, lever arm and bias drawn", *_A, 0.5, 1.0, drawn=True),
)
CASES = (
    Case("a", "0.1 m, 0.2 deg between frames", *_A),
    Case("b", "0.3 m, 1 deg between frames", (0.3, 0.3, 0.3), (1.0, 1.0, 1.0)),
    Case("c", "heading 1 deg; 5 cm, 0.08 deg", (0.05, 0.05, 0.05), (1.0, 0.08, 0.08)),
    Case("d", "height 0.5 m; 5 cm, 0.08 deg", (0.05, 0.05, 0.5), (0.08, 0.08, 0.08)),
    *SHARED,
)


def velocities(truth: Mapping[str, TruePose], time_s: Mapping[str, float]) -> dict[str, Floats]:
    """(3,) m/s of every frame, from its neighbours in its leg."""
    out = {}
    for leg in dict.fromkeys(pose.leg for pose in truth.values()):
        names = [name for name, pose in truth.items() if pose.leg == leg]
        centres = np.stack([truth[name].centre for name in names])
        speed = np.gradient(centres, np.array([time_s[name] for name in names]), axis=0)
        out |= dict(zip(names, speed, strict=True))
    return out


def planted_errors(case: Case, rng: np.random.Generator) -> dict[str, float]:
    """What all frames get wrong alike, by name; nothing is drawn unless the case says so."""
    if not case.drawn:
        return {YAW: float(np.radians(case.boresight_yaw_deg)), CLOCK: case.clock_s, **dict.fromkeys(LEVER, 0.0)}
    sigma = (np.radians(case.common_yaw_deg), _CLOCK_SIGMA_S, *[_LEVER_SIGMA_M] * 3)
    return dict(zip((YAW, CLOCK, *LEVER), (rng.normal(size=5) * sigma).tolist(), strict=True))


def planted_poses(
    truth: Mapping[str, TruePose],
    time_s: Mapping[str, float],
    case: Case,
    shared: Mapping[str, float],
    rng: np.random.Generator,
) -> dict[str, MeasuredPose]:
    """One draw of a case's log."""
    speed = velocities(truth, time_s)
    boresight, lever = np.array([shared[YAW], 0.0, 0.0]), np.array([shared[name] for name in LEVER])
    bias = _bias(np.array([time_s[name] for name in truth]), case, rng) if case.drawn else np.zeros((len(truth), 3))
    out = {}
    for name, true, drift in zip(truth, truth.values(), bias, strict=True):
        shift = rng.normal(size=3) * case.own.position_m + speed[name] * shared[CLOCK]
        turn = rng.normal(size=3) * case.own.gimbal_rad + boresight
        yaw = gimbal_angles(true.rotation)[0]
        level = np.array([[np.sin(yaw), np.cos(yaw), 0.0], [np.cos(yaw), -np.sin(yaw), 0.0], [0.0, 0.0, -1.0]])
        centre = true.centre + shift + lever @ level + drift
        out[name] = MeasuredPose(turned(true.rotation, turn), centre, case.own, case.common)
    return out


def _bias(time_s: Floats, case: Case, rng: np.random.Generator) -> Floats:
    """(n, 3) m: a stationary Gauss-Markov process."""
    correlation = np.exp(-np.abs(time_s[:, None] - time_s) / _BIAS_HOLDS_S)
    root = np.linalg.cholesky(correlation + 1e-12 * np.eye(len(time_s)))
    out: Floats = case.common_m * root @ rng.normal(size=(len(time_s), 3))
    return out


def planted_run(base: Path, poses: Mapping[str, MeasuredPose], run: Path) -> None:
    """A copy of a run whose `frames` hold other poses, as if `ingest` had read them."""
    shutil.copytree(base, run)
    path = run / "frames.parquet"
    table = read_table(path, "frames")
    rows = [pose_columns(poses[name]) for name in numpy_column(table, "frame_id")]
    for name in rows[0]:
        at = table.schema.get_field_index(name)
        table = table.set_column(at, table.schema.field(at), pa.array([row[name] for row in rows], pa.float64()))
    write_table(path, table)
    # The later stages go by what the record says of the table.
    manifest = json.loads((run / "manifest.json").read_text())
    record = manifest["stages"]["ingest"]
    record["outputs"]["frames"]["sha256"] = digest_file(path)
    del record["checksum"]
    record["checksum"] = digest_json(record)
    write_json(run / "manifest.json", manifest)


def pose_columns(pose: MeasuredPose) -> dict[str, object]:
    """The columns of `frames` with a pose and its sigmas, as in a local frame."""
    whole_m = np.hypot(pose.own.position_m, pose.common.position_m)
    whole_deg = np.degrees(np.hypot(pose.own.gimbal_rad, pose.common.gimbal_rad))
    own_deg = np.degrees(pose.own.gimbal_rad)
    angles = np.degrees(gimbal_angles(pose.rotation))
    return {
        # Matching would prefer a latitude to the position in ENU.
        "latitude_deg": None,
        "longitude_deg": None,
        "height_m": float(pose.centre[2]),
        **camera_pose_row(CameraPose(pose.rotation, pose.centre)),
        **dict(zip(GIMBAL, angles.tolist(), strict=True)),
        **{f"sigma_{name}": float(value) for name, value in zip(POSITION, whole_m, strict=True)},
        **{f"sigma_{name}": float(value) for name, value in zip(GIMBAL, whole_deg, strict=True)},
        **{f"own_sigma_{name}": float(value) for name, value in zip(POSITION, pose.own.position_m, strict=True)},
        **{f"own_sigma_{name}": float(value) for name, value in zip(GIMBAL, own_deg, strict=True)},
    }


def redrawn_poses(
    truth: Mapping[str, TruePose], logged: Mapping[str, MeasuredPose], rng: np.random.Generator
) -> dict[str, MeasuredPose]:
    """Poses as another log of the same flight would give them, with the errors that the table's sigmas say."""
    common_m, common_rad = rng.normal(size=3), rng.normal(size=3)
    out = {}
    for name, pose in logged.items():
        own_m, own_rad = rng.normal(size=3), rng.normal(size=3)
        shift = own_m * pose.own.position_m + common_m * pose.common.position_m
        turn = own_rad * pose.own.gimbal_rad + common_rad * pose.common.gimbal_rad
        true = truth[name]
        out[name] = MeasuredPose(turned(true.rotation, turn), true.centre + shift, pose.own, pose.common)
    return out


def turned(rotation: Floats, turn_rad: Floats) -> Floats:
    """An attitude (enu_from_cam) off by yaw, pitch and roll as `frames` defines them, written without the closed form.

    Yaw is about the vertical, pitch about the camera's right axis, roll about the level forward axis.
    """
    yaw, pitch, roll = turn_rad
    level_forward = np.cross([0.0, 0.0, 1.0], rotation[:, 0])
    level_forward /= np.linalg.norm(level_forward)
    out: Floats = (
        rotation_from_vector(np.array([0.0, 0.0, -yaw]))
        @ rotation_from_vector(roll * level_forward)
        @ rotation
        @ rotation_from_vector(np.array([pitch, 0.0, 0.0]))
    )
    return out


def squares_of(found: RelativePose, truth: FlightTruth, pair: FramePair) -> Floats:
    """(4,) squares of a relative pose's error, of its turn, direction and length, in units of their covariances.

    Their means should be 6, 3, 2 and 1.
    """
    ref, src = truth.poses[pair.ref], truth.poses[pair.src]
    # How much src is turned and shifted too far, seen on ref's axes; the shift then along and across the baseline.
    turn = vector_from_rotation(found.rotation.T @ (src.rotation.T @ ref.rotation))
    baseline = ref.rotation.T @ (src.centre - ref.centre)
    axes = np.eye(6)
    axes[3:, 3:] = np.linalg.qr(np.column_stack([baseline, np.eye(3)]))[0].T
    error = axes @ np.concatenate([turn, found.centre - baseline])
    covariance = axes @ found.covariance @ axes.T
    parts = [slice(0, 6), slice(0, 3), slice(4, 6), slice(3, 4)]
    return np.array([error[part] @ np.linalg.solve(covariance[part, part], error[part]) for part in parts])


def times_of(run: Path) -> dict[str, float]:
    """Exposures of a run's frames, s."""
    frames = read_table(run / "frames.parquet", "frames")
    seconds = np.asarray(frames.column("time").cast(pa.int64()).to_numpy(), np.float64) * 1e-9
    return dict(zip(numpy_column(frames, "frame_id"), seconds.tolist(), strict=True))
