"""Weighs the cameras of the tags against the adjusted lenses, and finds those that are guessed or refuted."""

from __future__ import annotations

from collections import defaultdict
from collections.abc import Iterator, Mapping, Sequence
from dataclasses import dataclass, replace

import numpy as np

from epitransfer.pipeline.core.errors import MissingInformationError
from epitransfer.pipeline.core.geometry.cameras import LENS_PARAMETERS, Camera, lens_parameters
from epitransfer.pipeline.ingest.georeferencing.logged_flight import Frame, LoggedFlight
from epitransfer.pipeline.ingest.orientation.first_adjustment import DOWNWARD
from epitransfer.pipeline.ingest.orientation.focal_evidence import AxialStretch
from epitransfer.pipeline.ingest.orientation.lens_changes import LensChange, LensFinding, with_focal_length
from epitransfer.pipeline.ingest.orientation.log_checks import SOURCE, LogVerdict
from epitransfer.pipeline.ingest.orientation.model import Orientation
from epitransfer.pipeline.ingest.orientation.model_adjustment import SETTLED_FOCAL
from epitransfer.pipeline.ingest.orientation.options import ALL_RULES, OrientationOptions
from epitransfer.pipeline.inputs.readers.photos.camera_intrinsics import (
    DOUBTFUL_FOCAL_SIGMA,
    CameraCalibration,
    distrust_lens,
)
from epitransfer.pipeline.refine.flight.focal_length import TAG_SIGMA, FocalBelief, FreeFocal

# Sigma of a focal length from the photos, as a share. It is wide, because refinement sees the same photos.
_FOUND_SIGMA = 0.1
# The evidence replaces a doubtful focal length if it leaves less than this share of its sigma.
_NARROWED_SHARE = 0.75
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
    def stated(self) -> CameraCalibration:
        return self.given.overruled or self.given

    @property
    def prior(self) -> FocalBelief:
        return FocalBelief.of(self.stated.camera, self.stated.sigmas.focal)

    @property
    def free_focal(self) -> FreeFocal | None:
        return self.found.focals.get(self.frames[0].frame_id)

    @property
    def is_doubtful(self) -> bool:
        return self.stated.sigmas.focal >= DOUBTFUL_FOCAL_SIGMA

    @property
    def looks_down(self) -> bool:
        poses = self.found.flight.start_poses()
        return bool(np.median([-poses[frame.frame_id].rotation[2, 2] for frame in self.frames]) > DOWNWARD)

    @property
    def follows_height(self) -> bool:
        """Whether the user's flying height counts for its focal length."""
        return self.looks_down and (self.is_doubtful or self.weigh(KnownScale()).has_rival)

    def weigh(self, scale: KnownScale) -> FocalBelief:
        """Its focal length by the stated one, the matches, its distortion, the flying height and the pitch."""
        belief = self.prior.observe_photos(self.free_focal)
        belief = belief.observe_distortion(self.adjusted) if self.free_focal else belief
        stretch = AxialStretch(self.found.flight, [frame.frame_id for frame in self.frames], belief.focals_px)
        if unit_m := 1.0 if self.found.has_unit else scale.unit_m:
            known_m = scale.above_ground_m if scale.above_ground_m and self.follows_height else None
            belief = belief.observe(stretch.weigh_height(unit_m, known_m))
        return belief.observe(stretch.weigh_pitch()) if self.found.has_unit else belief


def _list_oriented_lenses(log: LoggedFlight, found: Orientation) -> Iterator[_OrientedLens]:
    posed = found.flight.tie_points if found.is_confirmed else found.flight.first_poses
    for camera_id, given in log.lenses.items():
        if frames := [frame for frame in log.frames if frame.camera_id == camera_id and frame.frame_id in posed]:
            yield _OrientedLens(camera_id, given, frames, found)


def needs_height(log: LoggedFlight, found: Orientation) -> bool:
    """Whether `check_lenses` would use `KnownScale.above_ground_m`."""
    return any(lens.follows_height for lens in _list_oriented_lenses(log, found))


def needs_unit(log: LoggedFlight, found: Orientation, height_m: float | None) -> bool:
    """Whether it would use `KnownScale.unit_m`, beside this height."""
    has_height = height_m or any(frame.above_takeoff_m for frame in log.frames)
    return bool(has_height and not found.has_unit and any(lens.is_guess for lens in log.lenses.values()))


def check_lenses(
    log: LoggedFlight, found: Orientation, scale: KnownScale, options: OrientationOptions = ALL_RULES
) -> list[LensChange]:
    """The lenses that the photos contradict or determine: first by their model, and else by their focal length.

    Raises an error for a camera whose focal length stays open, unless it only adds photos without positions.
    """
    changes = []
    left = [frame for frame in log.frames if frame.usable]
    for lens in _list_oriented_lenses(log, found):
        change = _check_model(lens, options) or _check_focal_length(lens, scale)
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
    guessed = (lens for lens in _list_oriented_lenses(log, found) if lens.given.is_guess)
    determined = (lens for lens in guessed if lens.free_focal and lens.free_focal.is_determined)
    return [_replace_focal_length(lens, lens.adjusted.fx, _FOUND_SIGMA, SOURCE) for lens in determined]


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


def _check_focal_length(lens: _OrientedLens, scale: KnownScale) -> LensChange | None:
    """The stated focal length stays unless it is refuted, or far less sure than the evidence."""
    stated = lens.stated
    belief = lens.weigh(scale)
    source, least_sigma = _name_evidence(lens, scale)
    sigma = max(belief.measure_sigma(belief.likeliest_px), least_sigma)
    is_narrowed = sigma < _NARROWED_SHARE * lens.prior.measure_sigma(stated.camera.fx)
    # The adjustment corrects a doubtful value by the matches, but it knows no flying height.
    needs_value = stated.is_guess or (lens.is_doubtful and source != SOURCE)
    if belief.is_refuted or (needs_value and is_narrowed):
        return _replace_focal_length(lens, belief.likeliest_px, sigma, source)
    # From above, a guess scales the depths, and hardly changes the plan.
    if stated.is_guess and not (lens.looks_down and all(frame.has_position for frame in lens.frames)):
        return None if lens.given.overruled else LensChange(LensFinding.OPEN_FOCAL, lens.camera_id)
    if belief.has_rival:
        # The model keeps whichever of the two values it has.
        sigma = belief.measure_sigma(lens.given.camera.fx)
        return LensChange(LensFinding.FOCAL_SIGMA, lens.camera_id, final_sigma=sigma)
    if lens.given.overruled:
        return LensChange(LensFinding.STATED_FOCAL, lens.camera_id, {lens.camera_id: stated})
    return None


def _name_evidence(lens: _OrientedLens, scale: KnownScale) -> tuple[str, float]:
    """The strongest source of a focal length, and its least sigma."""
    if not (lens.free_focal and lens.free_focal.is_determined):
        if scale.above_ground_m and lens.follows_height:
            return "pair.above_ground_m", TAG_SIGMA
        tags = (lens.found.flight.photo_tags[frame.frame_id] for frame in lens.frames)
        if lens.looks_down and any(one.above_takeoff_m for one in tags):
            return "the height above take-off", _FOUND_SIGMA
    return SOURCE, _FOUND_SIGMA


def _replace_focal_length(lens: _OrientedLens, focal_px: float, sigma: float, source: str) -> LensChange:
    """A value that the model has already saves another orientation."""

    def is_near(camera: Camera) -> bool:
        return bool(abs(np.log(camera.fx / focal_px)) < max(SETTLED_FOCAL, 0.25 * sigma))

    if lens.given.overruled and is_near(lens.given.camera):
        return LensChange(LensFinding.FOCAL_SIGMA, lens.camera_id, final_sigma=sigma)
    focal_px = lens.adjusted.fx if is_near(lens.adjusted) else focal_px
    # If one property of a camera is refuted, the others lose their trust too.
    revised = with_focal_length(distrust_lens(lens.given), focal_px, min(sigma, DOUBTFUL_FOCAL_SIGMA), source)
    finding = LensFinding.FOUND_FOCAL if lens.stated.is_guess else LensFinding.WRONG_FOCAL
    lenses = {lens.camera_id: replace(revised, overruled=lens.stated)}
    return LensChange(finding, lens.camera_id, lenses, final_sigma=sigma)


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
