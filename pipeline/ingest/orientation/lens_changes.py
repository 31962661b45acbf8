"""What the photos change about the lenses of a flight. Each check of the lenses returns such changes."""

from __future__ import annotations

from collections.abc import Iterable, Mapping
from dataclasses import dataclass, field, replace
from enum import Enum, auto

from epitransfer.pipeline.ingest.georeferencing.logged_flight import LoggedFlight
from epitransfer.pipeline.inputs.readers.photos.camera_intrinsics import CameraCalibration


class LensFinding(Enum):
    """Why a lens changes."""

    FISHEYE = auto()
    NO_FISHEYE = auto()
    WRONG_FOCAL = auto()
    FOUND_FOCAL = auto()  # It was a guess
    STATED_FOCAL = auto()  # It was replaced, but is right after all
    FOCAL_SIGMA = auto()  # It stays as it is, with a `final_sigma`
    OPEN_FOCAL = auto()  # It stays a guess, so its frames are left out
    ZOOM = auto()
    TURNED = auto()  # The pixels of some photos


@dataclass(frozen=True, slots=True)
class LensChange:
    """One finding about one camera."""

    finding: LensFinding
    camera_id: str
    lenses: Mapping[str, CameraCalibration] = field(default_factory=dict)  # New or replaced, by camera_id
    camera_ids: Mapping[str, str] = field(default_factory=dict)  # Of the frames that get one of the new lenses
    final_sigma: float = 0.0  # Least one of the focal length, as a share. In the orientation it would pass for a guess

    def describe(self) -> str:
        """A short phrase for what is overruled; empty if other messages name it."""
        focals_px = [lens.camera.fx for lens in self.lenses.values()]
        match self.finding:
            case LensFinding.FISHEYE:
                return f"the lens model of {self.camera_id} (a fisheye)"
            case LensFinding.NO_FISHEYE:
                return f"the lens model of {self.camera_id} (no fisheye)"
            case LensFinding.WRONG_FOCAL | LensFinding.FOUND_FOCAL:
                what = "unknown focal length" if self.finding is LensFinding.FOUND_FOCAL else "focal length"
                source = self.lenses[self.camera_id].source
                return f"the {what} of {self.camera_id} (about {focals_px[0]:.0f} px from {source})"
            case LensFinding.ZOOM:
                span = f"{min(focals_px):.0f} to {max(focals_px):.0f} px"
                return f"the unknown focal length of {self.camera_id} (a zoom: {len(focals_px)} lenses of about {span})"
            case _:
                return ""


def describe_lens_changes(changes: Iterable[LensChange]) -> list[str]:
    """Zooms come first. Of the changes of one focal length, only the last counts."""
    of_focal = (LensFinding.WRONG_FOCAL, LensFinding.FOUND_FOCAL, LensFinding.STATED_FOCAL)
    last = {(change.camera_id, change.finding in of_focal or change.finding): change for change in changes}
    ordered = sorted(last.values(), key=lambda change: change.finding is not LensFinding.ZOOM)
    return list(filter(None, (change.describe() for change in ordered)))


def apply_lens_changes(log: LoggedFlight, changes: Iterable[LensChange]) -> LoggedFlight:
    """The flight after these changes."""
    lenses = dict(log.lenses)
    camera_ids: dict[str, str] = {}
    open_cameras = set()
    for change in changes:
        lenses |= change.lenses
        camera_ids |= change.camera_ids
        if change.finding is LensFinding.OPEN_FOCAL:
            open_cameras.add(change.camera_id)
    frames = []
    for frame in log.frames:
        if frame.usable and frame.camera_id in open_cameras:
            frames.append(frame.leave_out("its focal length is unknown, and the photos do not show it"))
        else:
            frames.append(replace(frame, camera_id=camera_ids.get(frame.frame_id, frame.camera_id)))
    return replace(log, frames=frames, lenses=lenses)


def widen_focal_sigmas(log: LoggedFlight, changes: Iterable[LensChange]) -> LoggedFlight:
    """The oriented flight with the `final_sigma` of each camera's last change."""
    lenses = dict(log.lenses)
    for camera_id, sigma in {change.camera_id: change.final_sigma for change in changes}.items():
        if (lens := lenses.get(camera_id)) and sigma > lens.sigmas.focal:
            lenses[camera_id] = replace(lens, sigmas=replace(lens.sigmas, focal=sigma))
    return replace(log, lenses=lenses)


def with_focal_length(lens: CameraCalibration, focal_px: float, sigma: float, source: str) -> CameraCalibration:
    """The lens with another fx, and the same shape of its pixels. The sigma is a share."""
    camera = replace(lens.camera, fx=focal_px, fy=focal_px * lens.camera.fy / lens.camera.fx)
    return replace(lens, camera=camera, sigmas=replace(lens.sigmas, focal=sigma), source=source)
