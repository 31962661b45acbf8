"""The tables of refined poses and cameras."""

from __future__ import annotations

from collections.abc import Mapping
from dataclasses import asdict, replace

import numpy as np
import pyarrow as pa

from epitransfer.pipeline.core.flight import TURN, camera_pose_row, cameras_from_table, numpy_column, relative_pose_row
from epitransfer.pipeline.core.geometry.arrays import Bools, Floats
from epitransfer.pipeline.core.geometry.cameras import Camera
from epitransfer.pipeline.core.geometry.poses import PoseCovariances, relative_jacobian, relative_pose_with_covariance
from epitransfer.pipeline.core.geometry.rotations import gimbal_error_axes
from epitransfer.pipeline.refine.feature_tracks import PairInliers
from epitransfer.pipeline.refine.flight.lens_calibration import LensErrors
from epitransfer.pipeline.refine.pair.refined_pair import PAIR, RefinedFrame, RefinedPair
from epitransfer.schemas import POSE_COVARIANCES, POSES, REFINED_CAMERAS

_SIGMAS = ("sigma_east_m", "sigma_north_m", "sigma_up_m")
_GIMBAL_SIGMAS = ("sigma_yaw_deg", "sigma_pitch_deg", "sigma_roll_deg")


def pair_row(matched: PairInliers, found: RefinedPair) -> dict[str, object]:
    """A row of `relative_poses`."""
    placed = found.placed
    jacobian = relative_jacobian(placed.ref, placed.src)
    pose = relative_pose_with_covariance(placed.ref, placed.src, jacobian @ found.covariance @ jacobian.T)
    pose = replace(pose, by_lens=None if found.by_lens is None else jacobian @ found.by_lens)
    alone = found.mode == PAIR
    return {
        **relative_pose_row(matched.pair.pair_id, pose),
        **camera_pose_row(placed.ref, "ref_"),
        **camera_pose_row(placed.src, "src_"),
        "gain": placed.gain.ravel().tolist() if alone else None,
        "noise": placed.noise.ravel().tolist() if alone else None,
        "n_matches": matched.n_matches,
        "n_inliers": found.before.n,
        "rms_before_px": found.before.rms_px,
        "median_before_px": found.before.median_px,
        "rms_after_px": found.after.rms_px,
        "median_after_px": found.after.median_px,
        "moved_sigmas": found.moved_sigmas,
        "mode": found.mode,
        "problem": found.problem,
    }


def poses_table(frames: Mapping[str, RefinedFrame], cameras: Mapping[str, Camera]) -> pa.Table:
    """The table `poses`, from poses and cameras by frame."""
    return POSES.from_rows(_frame_row(name, found, cameras[name]) for name, found in frames.items())


def _frame_row(name: str, found: RefinedFrame, camera: Camera) -> dict[str, object]:
    # Split the rotation vector into rotations about the axes of yaw, pitch and roll.
    by_axes = np.linalg.pinv(gimbal_error_axes(found.placed.rotation))
    gimbal = np.degrees(np.sqrt(np.diag(by_axes @ found.covariance[:3, :3] @ by_axes.T)))
    position = np.sqrt(np.diag(found.covariance[3:, 3:]))
    return {
        "frame_id": name,
        **camera_pose_row(found.placed),
        **dict(zip(TURN, np.degrees(camera.turn_rad).tolist(), strict=True)),
        **{column: float(value) for column, value in zip(_SIGMAS, position, strict=True)},
        **{column: float(value) for column, value in zip(_GIMBAL_SIGMAS, gimbal, strict=True)},
        "cov": found.covariance.ravel().tolist(),
        "refined": found.refined,
        "problem": found.problem,
    }


def covariances_table(errors: PoseCovariances) -> pa.Table:
    """The table `pose_covariances`."""
    names = np.array(list(errors.index), object)
    one, other = np.divmod(errors.pair_keys, max(len(names), 1))
    columns = {
        "frame_id": names[one],
        "other_frame_id": names[other],
        "cov": pa.FixedSizeListArray.from_arrays(errors.blocks.ravel(), 36),
    }
    if datum := errors.datum:
        is_last = one == len(names) - 1
        columns["with_datum"] = _fill_rows(one == other, datum.with_frames)
        columns["datum_cov"] = _fill_rows(is_last, datum.covariance[None])
        columns["datum_centre_m"] = _fill_rows(is_last, datum.centre[None])
    return POSE_COVARIANCES.from_columns(columns)


def _fill_rows(is_filled: Bools, values: Floats) -> pa.ListArray:
    """A column with values (m, ...) as lists in m of its rows; null in the others."""
    ends = np.append(0, np.cumsum(is_filled) * values[0].size).astype(np.int32)
    return pa.ListArray.from_arrays(ends, values.ravel(), mask=pa.array(~is_filled))


def cameras_table(
    given: pa.Table, frames: pa.Table, cameras: Mapping[str, Camera], lens_errors: Mapping[str, LensErrors]
) -> pa.Table:
    """The table `refined_cameras`, from `cameras`, `frames`, and the refined cameras and lens errors by frame."""
    ids = dict(zip(numpy_column(frames, "frame_id"), numpy_column(frames, "camera_id"), strict=True))
    refined = {ids[name]: replace(camera, turn_rad=(0.0, 0.0, 0.0)) for name, camera in cameras.items()}
    errors = {ids[name]: error for name, error in lens_errors.items()}
    as_given, exact = cameras_from_table(given), LensErrors(np.zeros((10, 6)), np.zeros((10, 10)))
    rows = []
    for row in given.to_pylist():
        # A camera without usable frames was not refined.
        now = refined.get(row["camera_id"], as_given[row["camera_id"]])
        if now != as_given[row["camera_id"]]:
            lens = {name: value for name, value in asdict(now).items() if name != "turn_rad"}
            row |= {**lens, "distortion": list(now.distortion), "source": f"{row['source']}, refined"}
        error = errors.get(row["camera_id"], exact)
        lists = {"lens_errors": error.main.ravel().tolist(), "lens_covariance": error.covariance.ravel().tolist()}
        rows.append({**row, **lists})
    return REFINED_CAMERAS.from_rows(rows)
