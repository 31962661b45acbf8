"""The height above take-off overrules a doubtful focal length, and only questions a trusted one."""

from __future__ import annotations

from dataclasses import replace

import numpy as np
import pytest

from epitransfer.pipeline.core.flight import FirstPose, Flight
from epitransfer.pipeline.core.geometry.cameras import Camera, LensSigmas
from epitransfer.pipeline.core.geometry.poses import MeasuredPose, PoseSigmas
from epitransfer.pipeline.core.geometry.rotations import enu_from_cam
from epitransfer.pipeline.ingest.georeferencing.logged_flight import Frame, LoggedFlight
from epitransfer.pipeline.ingest.orientation.lens_changes import apply_lens_changes, widen_focal_sigmas
from epitransfer.pipeline.ingest.orientation.lens_checks import KnownScale, check_lenses, describe_surprising_heights
from epitransfer.pipeline.ingest.orientation.model import Orientation
from epitransfer.pipeline.inputs.readers.photos.camera_intrinsics import CameraCalibration

LENS, NAMES = Camera("pinhole", 640, 512, 500.0, 500.0, 319.5, 255.5), ("a", "b", "c")


def tagged(focal_sigma: float) -> LoggedFlight:
    frames = [Frame(name, "one", above_takeoff_m=100.0) for name in NAMES]
    return LoggedFlight(frames, {"one": CameraCalibration(LENS, "tags", LensSigmas(focal_sigma, 0.0, 0.0, 0.0, 0.0))})


def oriented(
    depth_m: float, pitches_deg: tuple[float, float] = (-90.0, -90.0), focal_px: float = 500.0, confirmed: bool = False
) -> Orientation:
    """A flight with a logged and a first pitch, whose adjustment claims to know the focal length."""
    logged, first = (enu_from_cam(0.0, np.radians(pitch), 0.0) for pitch in pitches_deg)
    sigmas, lens = PoseSigmas(np.ones(3), np.ones(3)), replace(LENS, fx=focal_px, fy=focal_px)
    flight = Flight(
        dict.fromkeys(NAMES),
        dict.fromkeys(NAMES, LENS),
        dict.fromkeys(NAMES, MeasuredPose(logged, np.zeros(3), sigmas, sigmas)),
        first_poses={} if confirmed else dict.fromkeys(NAMES, FirstPose(first, np.zeros(3), lens, depth_m)),
        tie_points=dict.fromkeys(NAMES, np.full((5, 3), depth_m)),
    )
    return Orientation(flight, [], {}, confirmed, focal_sigmas={} if confirmed else dict.fromkeys(NAMES, 0.01))


@pytest.mark.parametrize("confirmed", [False, True])
@pytest.mark.parametrize(
    ("sigma", "depth_m", "focal_px", "warns"),
    [(0.2, 40.0, 1250.0, False), (0.2, 80.0, 500.0, False), (0.04, 40.0, 500.0, True), (0.04, 170.0, 500.0, False)],
)
def test_height_above_takeoff(sigma: float, depth_m: float, focal_px: float, warns: bool, confirmed: bool) -> None:
    found = oriented(depth_m, confirmed=confirmed)
    changes = check_lenses(tagged(sigma), found, KnownScale())
    assert len(changes) == (focal_px != 500.0)
    log = apply_lens_changes(tagged(sigma), changes)
    assert log.lenses["one"].camera.fx == pytest.approx(focal_px)
    assert len([*describe_surprising_heights(log, found)]) == warns


@pytest.mark.parametrize(
    ("pitches_deg", "focal_px"), [((-90.0, -78.0), 500.0), ((-60.0, -60.0), 900.0), ((-90.0, -50.0), 900.0)]
)
def test_only_photos_that_really_tilt_give_a_focal_length(pitches_deg: tuple[float, float], focal_px: float) -> None:
    changes = check_lenses(tagged(0.04), oriented(180.0, pitches_deg, 900.0), KnownScale())
    assert apply_lens_changes(tagged(0.04), changes).lenses["one"].camera.fx == focal_px


def derive_lens(above_takeoff_m: float, depth_m: float) -> CameraCalibration:
    guessed = tagged(0.5)
    frames = [replace(frame, above_takeoff_m=above_takeoff_m, centre_m=np.zeros(3)) for frame in guessed.frames]
    log = replace(guessed, frames=frames)
    changes = check_lenses(log, oriented(depth_m), KnownScale())
    return widen_focal_sigmas(apply_lens_changes(log, changes), changes).lenses["one"]


@pytest.mark.parametrize("above_ground_m", [30.0, 60.0, 120.0])
@pytest.mark.parametrize("takeoff_m", [-15.0, 0.0, 15.0])
def test_the_sigma_allows_for_a_takeoff_on_a_rim_or_in_a_valley(above_ground_m: float, takeoff_m: float) -> None:
    true_px = 700.0
    lens = derive_lens(above_ground_m - takeoff_m, above_ground_m * LENS.fx / true_px)
    assert abs(np.log(lens.camera.fx / true_px)) < 2.0 * lens.sigmas.focal <= 1.0


@pytest.mark.parametrize("above_takeoff_m", [3.0, 900.0])
def test_a_height_that_no_lens_fits_leaves_the_guess(above_takeoff_m: float) -> None:
    assert derive_lens(above_takeoff_m, 60.0) == tagged(0.5).lenses["one"]
