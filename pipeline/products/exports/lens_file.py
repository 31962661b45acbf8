"""Writes a refined lens as a calibration file, with the sigmas that make it a prior for other flights."""

from __future__ import annotations

from collections import Counter
from collections.abc import Iterable, Mapping, Sequence
from dataclasses import asdict, dataclass
from pathlib import Path

import numpy as np
import pyarrow as pa

from epitransfer.pipeline.core.facts import SharedError
from epitransfer.pipeline.core.flight import cameras_from_table, lens_sigmas_from_table, numpy_column
from epitransfer.pipeline.core.geometry.arrays import Floats
from epitransfer.pipeline.core.geometry.cameras import READOUT, Camera, LensSigmas
from epitransfer.pipeline.quality.verdict import Judgement, acceptance_lines, maker_lines, verdict_fields
from epitransfer.pipeline.refine.flight.focal_length import is_determined

# Places of k1, k2, k3, p1 and p2 among the lens parameters.
_DISTORTION = slice(4, READOUT)


@dataclass(frozen=True, slots=True)
class RefinedLens:
    """The lens of one camera of a flight."""

    camera_id: str
    camera: Camera
    sigmas: LensSigmas
    photos: int  # that were refined with it
    is_determined: bool  # whether the photos determine the focal length


def find_refined_lenses(tables: Mapping[str, pa.Table], focal_lengths: Sequence[SharedError] = ()) -> list[RefinedLens]:
    """The lenses from `frames`, `poses`, `cameras` and `refined_cameras`; that of most photos first."""
    frames, poses, table = tables["frames"], tables["poses"], tables["refined_cameras"]
    camera_of = dict(zip(numpy_column(frames, "frame_id"), numpy_column(frames, "camera_id"), strict=True))
    photos = Counter(camera_of[name] for name in numpy_column(poses.filter(poses.column("refined")), "frame_id"))
    given, refined = cameras_from_table(tables["cameras"]), cameras_from_table(table)
    priors = lens_sigmas_from_table(table)
    covariances = dict(zip(refined, np.reshape(table.column("lens_covariance").to_pylist(), (-1, 10, 10)), strict=True))

    def describe(name: str) -> RefinedLens:
        sigma = np.sqrt(covariances[name][0, 0])
        # The facts name no camera, but have the sigma of its focal length.
        fact = min(focal_lengths, key=lambda focal: abs(focal.sigma - 100.0 * sigma), default=None)
        determined = fact.determined if fact else bool(is_determined(sigma, priors[name].focal))
        sigmas = _summarize_errors(refined[name], covariances[name], given[name].fx)
        return RefinedLens(name, refined[name], sigmas, photos[name], determined)

    # Runs of the first version took every lens as exact.
    return [describe(name) for name, _ in photos.most_common() if covariances[name].any()]


def _summarize_errors(camera: Camera, covariance: Floats, given_fx: float) -> LensSigmas:
    """The sigmas from the covariance (10, 10) of the parameters, whose first is a share of the given focal length."""
    focal, aspect, cx, cy, *_, readout = np.sqrt(np.diag(covariance)).tolist()
    per_px = LensSigmas(0.0, 0.0, 0.0, 1.0, 0.0).of_parameters(camera)[_DISTORTION]
    at_corner = np.divide(1.0, per_px, out=np.zeros_like(per_px), where=per_px > 0.0)
    # The file cannot hold the residual distortion, so that becomes an error.
    residual_px = np.linalg.norm(camera.residual_distortion) * 0.5 * np.hypot(camera.width, camera.height)
    distortion_px = float(np.sqrt(at_corner @ covariance[_DISTORTION, _DISTORTION] @ at_corner + residual_px**2))
    return LensSigmas(focal * given_fx / camera.fx, aspect, max(cx, cy), distortion_px, readout)


def write_lens_file(lens: RefinedLens, path: Path, verdict: Judgement | None = None) -> None:
    """Writes a YAML file that ROS and OpenCV read. They ignore the keys for readout time, sigmas and verdict.

    Source: ROS camera_calibration_parsers; OpenCV's FileStorage, which needs the first two lines and `dt`.
    """
    camera, fields = lens.camera, verdict_fields(verdict)
    is_fisheye = camera.model == "fisheye"
    distortion = [*camera.distortion, *[0.0] * ((4 if is_fisheye else 5) - len(camera.distortion))]
    model = "equidistant" if is_fisheye else "plumb_bob" if len(distortion) == 5 else "rational_polynomial"
    matrix = np.array([[camera.fx, 0.0, camera.cx], [0.0, camera.fy, camera.cy], [0.0, 0.0, 1.0]])
    numbers = {f"sigma_{name}": float(f"{value:.3g}") for name, value in asdict(lens.sigmas).items()}
    lines = [
        "%YAML 1.1",
        "---",
        f"# The lens of {lens.camera_id!a}, as EpiTransfer refined it with {lens.photos} photos.",
        *([] if lens.is_determined else ["# These photos do not determine the focal length."]),
        *(f"# {line}" for line in maker_lines(verdict)),
        f"image_width: {camera.width}",
        f"image_height: {camera.height}",
        "camera_name: camera",
        _matrix("camera_matrix", matrix),
        f"distortion_model: {model}",
        _matrix("distortion_coefficients", np.array([distortion])),
        _matrix("rectification_matrix", np.eye(3)),
        _matrix("projection_matrix", np.column_stack([matrix, np.zeros(3)])),
        *(f"{name}: {_format([value])}" for name, value in {"readout_s": camera.readout_s, **numbers}.items()),
        *(f"# {line}" for line in acceptance_lines(verdict)),
        *([f"verdict: {fields['verdict']}"] if verdict else []),
        *(f"# {reason.encode('unicode_escape').decode()}" for reason in fields["verdict_reasons"]),
    ]
    path.write_bytes("\n".join([*lines, ""]).encode())


def _matrix(name: str, values: Floats) -> str:
    rows, columns = values.shape
    return f"{name}:\n  rows: {rows}\n  cols: {columns}\n  dt: d\n  data: [{_format(values.ravel())}]"


def _format(values: Iterable[float]) -> str:
    # YAML 1.1 reads 1e-05 as a text.
    return ", ".join(np.format_float_positional(value, trim="0") for value in values)
