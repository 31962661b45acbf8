"""Compares the cameras of the tags with the first lenses, and replaces those that are guessed or clearly wrong."""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from typing import Any

import numpy as np

from pipeline.engine.errors import MissingInformationError
from pipeline.geometry.cameras import LENS_PARAMETERS, lens_parameters
from pipeline.geometry.rotations import look_straight_down
from pipeline.orientation.log_checks import SOURCE, LogVerdict
from pipeline.orientation.model import Orientation
from pipeline.readers.photos.camera_intrinsics import GUESSED_FOCAL_SIGMA

Row = dict[str, Any]
# A stated focal length is wrong beyond this factor.
_WRONG_FOCAL = 1.25
# The photos determine a focal length if they leave a smaller sigma, and do not all look straight down.
_DETERMINED = 0.08
# Sigma of a focal length from the photos, wide because refinement sees the same photos; and of one that rests on
# ground as high as the take-off point.
_FOUND_SIGMA, _TAKEOFF_SIGMA = 0.1, 0.2
# A lens is a fisheye below this k1, if its corner is this many focal lengths from the centre.
_FISHEYE_K1, _FISHEYE_RADIUS = -0.15, 0.75
# Least sigma of the principal point of a turned photo, as a share of its size.
_TURNED_CENTRE = 0.015


def revise_lenses(frames: Sequence[Row], cameras: Mapping[str, Row], found: Orientation) -> list[str]:
    """Changes the rows of `cameras` whose lens the photos contradict; returns short phrases for what was replaced."""
    changed = []
    for camera_id, row in cameras.items():
        own = [frame for frame in frames if frame["camera_id"] == camera_id and frame["usable"]]
        oriented = [frame for frame in own if frame["frame_id"] in found.flight.first_poses]
        guessed = row["sigma_focal"] >= GUESSED_FOCAL_SIGMA
        if not oriented:
            continue
        name = oriented[0]["frame_id"]
        lens = found.flight.first_poses[name].camera
        radius = 0.5 * np.hypot(lens.width, lens.height) / lens.focal_px
        k1 = lens_parameters(lens)[LENS_PARAMETERS.index("k1")]
        if row["model"] == "pinhole" and k1 < _FISHEYE_K1 and radius > _FISHEYE_RADIUS:
            row.update(model="fisheye", distortion=[0.0] * 4, source=f"{row['source']}; fisheye from {SOURCE}")
            row["sigma_focal"] = max(row["sigma_focal"], _FOUND_SIGMA)
            changed.append(f"the lens model of {camera_id} (a fisheye)")
            continue
        if not guessed and abs(np.log(lens.fx / row["fx"])) < np.log(_WRONG_FOCAL):
            continue
        focal_px, sigma, source = lens.fx, _FOUND_SIGMA, SOURCE
        rotations = np.array([found.flight.first_poses[frame["frame_id"]].rotation for frame in oriented])
        if found.focal_sigmas[name] > _DETERMINED or look_straight_down(rotations):
            if not guessed:
                continue
            focal_px *= _height_ratio(oriented, found)
            sigma, source = _TAKEOFF_SIGMA, "the height above take-off"
        row.update(fx=focal_px, fy=focal_px * row["fy"] / row["fx"], sigma_focal=sigma, source=source)
        changed.append(f"the {'unknown ' * guessed}focal length of {camera_id} (about {focal_px:.0f} px from {source})")
    return changed


def _height_ratio(frames: Sequence[Row], found: Orientation) -> float:
    """The height above take-off over that above the tie points. Looking down, it corrects the focal length."""
    first, points = found.flight.first_poses, found.flight.tie_points
    heights_m = {frame["frame_id"]: frame["above_takeoff_m"] or 0.0 for frame in frames}
    # The ground is below trees and roofs.
    ratios = [
        height_m / np.quantile(points[name][:, 2], 0.9)
        for name, height_m in heights_m.items()
        if height_m > 0.0 and name in points and first[name].rotation[2, 2] < -0.9
    ]
    if not ratios:
        raise MissingInformationError(
            "E-ORIENT-02",
            "the focal length is unknown",
            where=frames[0]["image"],
            found="no focal length in the photos, and they all look in nearly the same direction, which leaves it open",
            expected="the focal length in EXIF, or a calibration file",
            hint="use the original photos, or add a calibration file: --set ingest.camera=FILE",
        )
    return float(np.median(ratios))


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
