"""Compares the cameras of the tags with the first lenses, and replaces those that are guessed or clearly wrong."""

from __future__ import annotations

from collections.abc import Callable, Mapping, Sequence
from itertools import compress
from typing import Any

import numpy as np

from pipeline.engine.errors import MissingInformationError
from pipeline.flight import FirstPose
from pipeline.geometry.arrays import Floats
from pipeline.geometry.cameras import LENS_PARAMETERS, Camera, lens_parameters
from pipeline.orientation.first_adjustment import DOWNWARD, is_nadir
from pipeline.orientation.log_checks import SOURCE, LogVerdict
from pipeline.orientation.model import Orientation
from pipeline.orientation.options import ALL_RULES, OrientationOptions
from pipeline.readers.photos.camera_intrinsics import DOUBTFUL_FOCAL_SIGMA, GUESSED_FOCAL_SIGMA
from pipeline.refinement.flight.focal_length import TAG_SIGMA, is_determined

Row = dict[str, Any]
ReadUnit = Callable[[Mapping[str, FirstPose]], float | None]
"""Gives the metres in one unit of a model without positions, from its poses; None if nothing measures it."""
# Sigma of a focal length from the photos, as a share. It is wide, because refinement sees the same photos.
_FOUND_SIGMA = 0.1
# The height above take-off questions a trusted focal length beyond this factor. Hills explain it as well.
_SURPRISING_HEIGHT = 2.0
# The corner of a fisheye is at least this many focal lengths from the centre.
_FISHEYE_RADIUS = 0.75
# Least sigma of the principal point of a turned photo, as a share of its size.
_TURNED_CENTRE = 0.015


def revise_lenses(
    frames: Sequence[Row],
    cameras: Mapping[str, Row],
    found: Orientation,
    options: OrientationOptions = ALL_RULES,
    read_height: Callable[[], float | None] = lambda: None,
    read_unit: ReadUnit = lambda _: None,
) -> list[str]:
    """Changes the rows of `cameras` whose lens the photos contradict; returns short phrases for what was replaced.

    `read_height` gives the user's height above the ground, m. It and `read_unit` are only called for a doubtful focal
    length.
    """
    changed = []
    for camera_id, row in cameras.items():
        if not (own := _posed_frames(frames, camera_id, found)):
            continue
        name, guessed = own[0]["frame_id"], row["sigma_focal"] >= GUESSED_FOCAL_SIGMA
        lens = found.flight.start_cameras()[name]
        if phrase := _revise_model(row, lens, options):
            changed.append(phrase)
            continue
        nadir = is_nadir(*_rotations(own, found))
        by_height_px = _focal_by_height(own, found, read_unit) if row["sigma_focal"] >= DOUBTFUL_FOCAL_SIGMA else None
        doubtful = nadir and row["sigma_focal"] >= DOUBTFUL_FOCAL_SIGMA and row["model"] != "fisheye"
        if not nadir and is_determined(found.focal_sigmas.get(name, np.inf), GUESSED_FOCAL_SIGMA):
            if not guessed and not _differ(lens.fx, row["fx"], options.wrong_focal_factor):
                continue
            focal_px, sigma, source = lens.fx, _FOUND_SIGMA, SOURCE
        elif (
            doubtful and (height_m := read_height()) and (known_px := _focal_by_height(own, found, read_unit, height_m))
        ):
            focal_px, sigma, source = known_px, TAG_SIGMA, "pair.above_ground_m"
        elif by_height_px and (
            guessed or (doubtful and _differ(by_height_px, row["fx"], options.doubtful_focal_factor))
        ):
            focal_px, sigma, source = by_height_px, DOUBTFUL_FOCAL_SIGMA, "the height above take-off"
        else:
            # From straight above, the guess scales the depths, and leaves the plan as it is.
            if guessed and not (nadir and all(frame["east_m"] is not None for frame in own)):
                _leave_out_guessed(frames, camera_id)
            continue
        row.update(fx=focal_px, fy=focal_px * row["fy"] / row["fx"], sigma_focal=sigma, source=source)
        changed.append(f"the {'unknown ' * guessed}focal length of {camera_id} (about {focal_px:.0f} px from {source})")
    return changed


def revise_lens_models(
    frames: Sequence[Row], cameras: Mapping[str, Row], found: Orientation, options: OrientationOptions
) -> list[str]:
    """As `revise_lenses`, but only between pinhole and fisheye."""
    lenses = found.flight.start_cameras()
    phrases = [
        _revise_model(row, lenses[own[0]["frame_id"]], options)
        for camera_id, row in cameras.items()
        if (own := _posed_frames(frames, camera_id, found))
    ]
    return list(filter(None, phrases))


def _revise_model(row: Row, lens: Camera, options: OrientationOptions) -> str:
    """Gives a row of `cameras` the other model if its adjusted lens is nearer to that; returns a phrase if so."""
    radius = 0.5 * np.hypot(lens.width, lens.height) / lens.focal_px
    k1 = lens_parameters(lens)[LENS_PARAMETERS.index("k1")]
    if row["model"] == "pinhole" and k1 < -options.other_model_k1 and radius > _FISHEYE_RADIUS:
        row.update(model="fisheye", distortion=[0.0] * 4, source=f"{row['source']}; fisheye from {SOURCE}")
        row["sigma_focal"] = max(row["sigma_focal"], _FOUND_SIGMA)
        return f"the lens model of {row['camera_id']} (a fisheye)"
    if row["model"] == "fisheye" and not any(row["distortion"]) and k1 > options.other_model_k1:
        row.update(model="pinhole", distortion=[], source=f"{row['source']}; straightened, from {SOURCE}")
        return f"the lens model of {row['camera_id']} (no fisheye)"
    return ""


def warn_of_heights(frames: Sequence[Row], cameras: Mapping[str, Row], found: Orientation) -> list[str]:
    """A warning for each camera that looks straight down at ground far from the height of the take-off point."""
    warnings = []
    for camera_id, row in cameras.items():
        own = _posed_frames(frames, camera_id, found)
        is_above = own and is_nadir(*_rotations(own, found))
        focal_px = _focal_by_height(own, found, lambda _: None) if is_above else None
        if focal_px and _differ(focal_px, row["fx"], _SURPRISING_HEIGHT):
            warnings.append(
                f"the ground is {row['fx'] / focal_px:.2g} times as far below {camera_id} as the take-off point. "
                f"If both are at one height, the focal length is about {focal_px:.0f} px instead of {row['fx']:.0f}, "
                "and all heights are wrong: add a calibration file with --set ingest.camera=FILE"
            )
    return warnings


def _posed_frames(frames: Sequence[Row], camera_id: str, found: Orientation) -> list[Row]:
    """The frames of a camera whose poses the photos give or confirm."""
    posed = found.flight.tie_points if found.is_confirmed else found.flight.first_poses
    return [frame for frame in frames if frame["camera_id"] == camera_id and frame["frame_id"] in posed]


def _rotations(frames: Sequence[Row], found: Orientation) -> Floats:
    """(2, n, 3, 3) start rotations and logged rotations of some frames."""
    both = found.flight.start_poses(), found.flight.logged_poses
    return np.array([[poses[frame["frame_id"]].rotation for frame in frames] for poses in both])


def _differ(one: float, other: float, factor: float) -> bool:
    return bool(abs(np.log(one / other)) >= np.log(factor))


def _focal_by_height(
    frames: Sequence[Row], found: Orientation, read_unit: ReadUnit, known_m: float | None = None
) -> float | None:
    """The focal length in px that puts the ground so far below, or at the take-off point; None if nothing tells it."""
    points, lenses = found.flight.tie_points, found.flight.start_cameras()
    # The ground is below trees and roofs.
    focals_px = [
        lenses[name].fx * height_m / np.quantile(points[name][:, 2], 0.9)
        for frame in compress(frames, -_rotations(frames, found)[0, :, 2, 2] > DOWNWARD)
        if (name := frame["frame_id"]) in points and (height_m := known_m or frame["above_takeoff_m"] or 0.0) > 0.0
    ]
    if not focals_px:
        return None
    has_unit = found.loose is None or np.isfinite(found.loose.scale_sigma)
    unit_m = 1.0 if has_unit else read_unit(found.flight.first_poses)
    return float(np.median(focals_px)) / unit_m if unit_m else None


def _leave_out_guessed(frames: Sequence[Row], camera_id: str) -> None:
    """Raises an error for a camera with an open focal length, unless it only adds photos without positions."""
    own = [frame for frame in frames if frame["usable"] and frame["camera_id"] == camera_id]
    others = sum(frame["usable"] for frame in frames) - len(own)
    if not others or any(frame["east_m"] is not None for frame in own):
        raise _unknown_focal_error(own[0])
    for frame in own:
        frame.update(usable=False, problem="its focal length is unknown, and the photos do not show it")


def _unknown_focal_error(frame: Row) -> MissingInformationError:
    return MissingInformationError(
        "E-ORIENT-02",
        "the focal length is unknown",
        where=frame["image"],
        found="no focal length in the photos, and they all look in nearly the same direction, which leaves it open",
        expected="the focal length in EXIF, or a calibration file",
        hint="use the original photos, or add a calibration file: --set ingest.camera=FILE",
    )


def separate_turned_photos(frames: Sequence[Row], cameras: dict[str, Row], verdicts: Mapping[str, LogVerdict]) -> bool:
    """Gives photos that may be turned a camera of their own: its principal point and its rows turn with the pixels."""
    before = len(cameras)
    for frame in (frame for frame in frames if frame["frame_id"] in verdicts):
        given, quarters = cameras[frame["camera_id"]], verdicts[frame["frame_id"]].quarter_turns
        # A quarter turn of the pixels makes a photo upright; otherwise only the attitude is wrong.
        if not quarters or (quarters % 2 and given["width"] > given["height"]):
            continue
        cx, cy = 0.5 * (given["width"] - 1), 0.5 * (given["height"] - 1)
        frame["camera_id"] += f"-turned{90 * quarters}"
        cameras[frame["camera_id"]] = given | {
            "camera_id": frame["camera_id"],
            "cx": cx,
            "cy": cy,
            "readout_s": 0.0,
            "sigma_centre_px": max(given["sigma_centre_px"], 2.0 * _TURNED_CENTRE * max(cx, cy)),
            "sigma_readout_s": given["sigma_readout_s"] + given["readout_s"],
        }
    return len(cameras) > before
