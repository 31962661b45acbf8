"""Compares the cameras of the tags with the adjusted lenses, and finds those that are guessed or clearly wrong."""

from __future__ import annotations

from collections import defaultdict
from collections.abc import Iterator, Mapping, Sequence
from dataclasses import dataclass, replace
from itertools import compress

import numpy as np

from epitransfer.pipeline.core.errors import MissingInformationError
from epitransfer.pipeline.core.geometry.arrays import Floats
from epitransfer.pipeline.core.geometry.cameras import LENS_PARAMETERS, Camera, lens_parameters
from epitransfer.pipeline.core.geometry.poses import CameraPose
from epitransfer.pipeline.ingest.georeferencing.logged_flight import Frame, LoggedFlight
from epitransfer.pipeline.ingest.orientation.first_adjustment import DOWNWARD, is_nadir
from epitransfer.pipeline.ingest.orientation.lens_changes import LensChange, LensFinding, with_focal_length
from epitransfer.pipeline.ingest.orientation.log_checks import SOURCE, LogVerdict
from epitransfer.pipeline.ingest.orientation.model import Orientation
from epitransfer.pipeline.ingest.orientation.options import ALL_RULES, OrientationOptions
from epitransfer.pipeline.inputs.readers.photos.camera_intrinsics import (
    DOUBTFUL_FOCAL_SIGMA,
    GUESSED_FOCAL_SIGMA,
    CameraCalibration,
)
from epitransfer.pipeline.refine.flight.focal_length import TAG_SIGMA, is_determined

# Sigma of a focal length from the photos, as a share. It is wide, because refinement sees the same photos.
_FOUND_SIGMA = 0.1
# The height above take-off questions a trusted focal length beyond this factor. Hills explain it as well.
_SURPRISING_HEIGHT = 2.0
# Sigma of the height of a take-off point above the mapped ground: it may be on a rim, a roof, or in a valley.
_RELIEF_M = 12.0
# Sigma of the focal lengths of all usual lenses, as a share.
_USUAL_LENSES = 0.5
# Focal lengths over the longer side of the image: 14 and 290 mm on 35 mm film, and a fisheye of 180 degrees.
_SHORTEST_FOCAL, _LONGEST_FOCAL, _SHORTEST_FISHEYE = 0.4, 8.0, 0.25
# The corner of a fisheye is at least this many focal lengths from the centre.
_FISHEYE_RADIUS = 0.75
# Least sigma of the principal point of a turned photo, as a share of its size.
_TURNED_CENTRE = 0.015


@dataclass(frozen=True, slots=True)
class KnownScale:
    """What the user knows of the size of the scene. From straight above, only that gives a focal length."""

    above_ground_m: float | None = None  # The height of the cameras
    unit_m: float | None = None  # The metres in one unit of a model without positions


@dataclass(frozen=True, slots=True)
class _OrientedLens:
    """A camera, and those of its frames whose poses the photos give or confirm."""

    camera_id: str
    given: CameraCalibration
    frames: Sequence[Frame]
    found: Orientation

    @property
    def adjusted(self) -> Camera:
        return self.found.flight.start_cameras()[self.frames[0].frame_id]

    @property
    def is_doubtful(self) -> bool:
        return self.given.sigmas.focal >= DOUBTFUL_FOCAL_SIGMA

    @property
    def is_nadir(self) -> bool:
        flight = self.found.flight
        return is_nadir(self._rotations(flight.start_poses()), self._rotations(flight.logged_poses))

    @property
    def follows_height(self) -> bool:
        """Whether a height overrules its focal length."""
        return self.is_doubtful and self.given.camera.model != "fisheye" and self.is_nadir

    @property
    def is_determined(self) -> bool:
        """Whether the matches alone give its focal length."""
        sigma = self.found.focal_sigmas.get(self.frames[0].frame_id, np.inf)
        return not self.is_nadir and bool(is_determined(sigma, GUESSED_FOCAL_SIGMA))

    def _rotations(self, poses: Mapping[str, CameraPose]) -> Floats:
        return np.array([poses[frame.frame_id].rotation for frame in self.frames])

    def list_focals(self, known_m: float | None = None) -> list[float]:
        """For each frame that looks down, the fx that puts the ground so far below, or else at the take-off point.

        The depths count as metres.
        """
        flight = self.found.flight
        lenses = flight.start_cameras()
        looks_down = -self._rotations(flight.start_poses())[:, 2, 2] > DOWNWARD
        focals_px: list[float] = []
        for frame in compress(self.frames, looks_down):
            height_m = known_m or frame.above_takeoff_m or 0.0
            if frame.frame_id in flight.tie_points and height_m > 0.0:
                # The ground is below trees and roofs.
                ground_depth = np.quantile(flight.tie_points[frame.frame_id][:, 2], 0.9)
                focals_px.append(lenses[frame.frame_id].fx * height_m / ground_depth)
        return focals_px

    def find_focal_by_height(self, unit_m: float | None, known_m: float | None = None) -> float | None:
        """The median of `list_focals`; None if nothing tells it."""
        if self.found.has_unit:
            unit_m = 1.0
        focals_px = self.list_focals(known_m)
        return float(np.median(focals_px)) / unit_m if focals_px and unit_m else None


def _list_oriented_lenses(log: LoggedFlight, found: Orientation) -> Iterator[_OrientedLens]:
    posed = found.flight.tie_points if found.is_confirmed else found.flight.first_poses
    for camera_id, given in log.lenses.items():
        if frames := [frame for frame in log.frames if frame.camera_id == camera_id and frame.frame_id in posed]:
            yield _OrientedLens(camera_id, given, frames, found)


def _list_doubtful_lenses(log: LoggedFlight, found: Orientation, options: OrientationOptions) -> list[_OrientedLens]:
    """Those whose focal length is tested next."""
    lenses = _list_oriented_lenses(log, found)
    return [lens for lens in lenses if lens.is_doubtful and not _check_model(lens, options)]


def needs_height(log: LoggedFlight, found: Orientation, options: OrientationOptions) -> bool:
    """Whether `check_lenses` would use `KnownScale.above_ground_m`."""
    return any(lens.follows_height for lens in _list_doubtful_lenses(log, found, options))


def needs_unit(log: LoggedFlight, found: Orientation, options: OrientationOptions, height_m: float | None) -> bool:
    """Whether it would use `KnownScale.unit_m`, beside this height."""
    lenses = [] if found.has_unit else _list_doubtful_lenses(log, found, options)
    return any(lens.list_focals(height_m if lens.follows_height else None) for lens in lenses)


def check_lenses(
    log: LoggedFlight, found: Orientation, scale: KnownScale, options: OrientationOptions = ALL_RULES
) -> list[LensChange]:
    """The lenses that the photos contradict or determine: first by their model, and else by their focal length.

    Raises an error for a camera whose focal length stays open, unless it only adds photos without positions.
    """
    changes = []
    left = [frame for frame in log.frames if frame.usable]
    for lens in _list_oriented_lenses(log, found):
        change = _check_model(lens, options) or _check_focal_length(lens, scale, options)
        if change and change.finding is LensFinding.OPEN_FOCAL:
            own = [frame for frame in left if frame.camera_id == lens.camera_id]
            left = [frame for frame in left if frame.camera_id != lens.camera_id]
            if not left or any(frame.has_position for frame in own):
                raise _unknown_focal_error(own[0])
        if change:
            changes.append(change)
    return changes


def check_lens_models(log: LoggedFlight, found: Orientation, options: OrientationOptions) -> list[LensChange]:
    """As `check_lenses`, but only between pinhole and fisheye."""
    changes = (_check_model(lens, options) for lens in _list_oriented_lenses(log, found))
    return list(filter(None, changes))


def find_guessed_focal_lengths(log: LoggedFlight, found: Orientation) -> list[LensChange]:
    """Those that the matches alone determine."""
    lenses = (lens for lens in _list_oriented_lenses(log, found) if lens.given.is_guess and lens.is_determined)
    return [_replace_focal_length(lens, lens.adjusted.fx, _FOUND_SIGMA, SOURCE) for lens in lenses]


def _check_model(lens: _OrientedLens, options: OrientationOptions) -> LensChange | None:
    """The other model, if the adjusted lens is nearer to that."""
    given = lens.given
    adjusted = lens.adjusted
    radius = 0.5 * np.hypot(adjusted.width, adjusted.height) / adjusted.focal_px
    k1 = lens_parameters(adjusted)[LENS_PARAMETERS.index("k1")]
    if given.camera.model == "pinhole" and k1 < -options.other_model_k1 and radius > _FISHEYE_RADIUS:
        fisheye = replace(
            given,
            camera=replace(given.camera, model="fisheye", distortion=(0.0,) * 4),
            sigmas=replace(given.sigmas, focal=max(given.sigmas.focal, _FOUND_SIGMA)),
            source=f"{given.source}; fisheye from {SOURCE}",
        )
        return LensChange(LensFinding.FISHEYE, lens.camera_id, {lens.camera_id: fisheye})
    if is_fisheye_by_name(given.camera) and k1 > options.other_model_k1:
        pinhole = replace(
            given,
            camera=replace(given.camera, model="pinhole", distortion=()),
            source=f"{given.source}; straightened, from {SOURCE}",
        )
        return LensChange(LensFinding.NO_FISHEYE, lens.camera_id, {lens.camera_id: pinhole})
    return None


def is_fisheye_by_name(camera: Camera) -> bool:
    """Whether no calibration says so, but only its maker's name."""
    return camera.model == "fisheye" and not any(camera.distortion)


def _check_focal_length(lens: _OrientedLens, scale: KnownScale, options: OrientationOptions) -> LensChange | None:
    """The evidence in order of its strength: the matches, the user's height, and the height above take-off."""
    given_px = lens.given.camera.fx
    is_guess = lens.given.is_guess
    if lens.is_determined:
        if is_guess or _differ(lens.adjusted.fx, given_px, options.wrong_focal_factor):
            return _replace_focal_length(lens, lens.adjusted.fx, _FOUND_SIGMA, SOURCE)
        return None
    if not lens.is_doubtful:
        return None
    has_height = lens.follows_height and scale.above_ground_m
    if has_height and (focal_px := lens.find_focal_by_height(scale.unit_m, scale.above_ground_m)):
        return _replace_focal_length(lens, focal_px, TAG_SIGMA, "pair.above_ground_m")
    if (focal_px := lens.find_focal_by_height(scale.unit_m)) and _is_possible(lens.given.camera, focal_px):
        sigma = _find_takeoff_sigma(lens)
        factor = options.doubtful_focal_factor ** (sigma / DOUBTFUL_FOCAL_SIGMA)
        if is_guess or (lens.follows_height and _differ(focal_px, given_px, factor)):
            change = _replace_focal_length(lens, focal_px, DOUBTFUL_FOCAL_SIGMA, "the height above take-off")
            return replace(change, final_sigma=sigma)
    # From straight above, the guess scales the depths, and leaves the plan as it is.
    keeps_plan = lens.is_nadir and all(frame.has_position for frame in lens.frames)
    return LensChange(LensFinding.OPEN_FOCAL, lens.camera_id) if is_guess and not keeps_plan else None


def _is_possible(camera: Camera, focal_px: float) -> bool:
    """Whether any lens of a drone has this focal length."""
    shortest = _SHORTEST_FISHEYE if camera.model == "fisheye" else _SHORTEST_FOCAL
    return shortest <= focal_px / max(camera.width, camera.height) <= _LONGEST_FOCAL


def _find_takeoff_sigma(lens: _OrientedLens) -> float:
    """Of a focal length from the height above take-off, as a share."""
    heights_m = [frame.above_takeoff_m for frame in lens.frames if (frame.above_takeoff_m or 0.0) > 0.0]
    share = _RELIEF_M / np.median(np.array(heights_m, np.float64))
    return float(np.clip(share, DOUBTFUL_FOCAL_SIGMA, _USUAL_LENSES))


def _replace_focal_length(lens: _OrientedLens, focal_px: float, sigma: float, source: str) -> LensChange:
    finding = LensFinding.FOUND_FOCAL if lens.given.is_guess else LensFinding.WRONG_FOCAL
    revised = with_focal_length(lens.given, focal_px, sigma, source)
    return LensChange(finding, lens.camera_id, {lens.camera_id: revised})


def describe_surprising_heights(log: LoggedFlight, found: Orientation) -> Iterator[str]:
    """A warning for each camera that looks straight down at ground far from the height of the take-off point."""
    for lens in _list_oriented_lenses(log, found):
        given_px = lens.given.camera.fx
        focal_px = lens.find_focal_by_height(None) if lens.is_nadir else None
        if focal_px and _differ(focal_px, given_px, _SURPRISING_HEIGHT):
            yield (
                f"the ground is {given_px / focal_px:.2g} times as far below {lens.camera_id} as the take-off point. "
                f"If both are at one height, the focal length is about {focal_px:.0f} px instead of {given_px:.0f}, "
                "and all heights are wrong: add a calibration file with --set ingest.camera=FILE"
            )


def _differ(one: float, other: float, factor: float) -> bool:
    return bool(abs(np.log(one / other)) >= np.log(factor))


def _unknown_focal_error(frame: Frame) -> MissingInformationError:
    return MissingInformationError(
        "E-ORIENT-02",
        "the focal length is unknown",
        where=frame.image,
        found="no focal length in the photos, and they all look in nearly the same direction, which leaves it open",
        expected="the focal length in EXIF, or a calibration file",
        hint="use the original photos, or add a calibration file: --set ingest.camera=FILE",
    )


def find_turned_photos(log: LoggedFlight, verdicts: Mapping[str, LogVerdict]) -> list[LensChange]:
    """Photos that may be turned get a camera of their own: its principal point and its rows turn with the pixels."""
    turned: dict[tuple[str, int], list[str]] = defaultdict(list)
    for frame in log.frames:
        if frame.frame_id in verdicts:
            turned[frame.camera_id, verdicts[frame.frame_id].quarter_turns].append(frame.frame_id)
    changes = []
    for (camera_id, quarters), names in turned.items():
        given = log.lenses[camera_id]
        # A quarter turn of the pixels makes a photo upright; otherwise only the attitude is wrong.
        if not quarters or (quarters % 2 and given.camera.width > given.camera.height):
            continue
        own_id = f"{camera_id}-turned{90 * quarters}"
        changes.append(LensChange(LensFinding.TURNED, camera_id, {own_id: _turn(given)}, dict.fromkeys(names, own_id)))
    return changes


def _turn(lens: CameraCalibration) -> CameraCalibration:
    """The lens without what depends on the direction of its rows."""
    cx = 0.5 * (lens.camera.width - 1)
    cy = 0.5 * (lens.camera.height - 1)
    sigmas = replace(
        lens.sigmas,
        centre_px=max(lens.sigmas.centre_px, 2.0 * _TURNED_CENTRE * max(cx, cy)),
        readout_s=lens.sigmas.readout_s + lens.camera.readout_s,
    )
    return replace(lens, camera=replace(lens.camera, cx=cx, cy=cy, readout_s=0.0), sigmas=sigmas)
