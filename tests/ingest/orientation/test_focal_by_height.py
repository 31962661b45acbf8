"""What the flying height and the logged pitch say about a focal length that the matches leave open.

The models are true scenes, seen through a false lens and placed by their level path, as an orientation finds them.
"""

from dataclasses import replace

import numpy as np
import pytest

from epitransfer.pipeline.core.flight import FirstPose, Flight, PhotoTags
from epitransfer.pipeline.core.geometry.cameras import Camera, LensSigmas
from epitransfer.pipeline.core.geometry.poses import MeasuredPose, PoseSigmas
from epitransfer.pipeline.ingest.georeferencing.logged_flight import Frame, LoggedFlight
from epitransfer.pipeline.ingest.orientation.lens_changes import apply_lens_changes, widen_focal_sigmas
from epitransfer.pipeline.ingest.orientation.lens_checks import KnownScale, check_lenses
from epitransfer.pipeline.ingest.orientation.model import Orientation
from epitransfer.pipeline.inputs.readers.photos.camera_intrinsics import CameraCalibration
from tests.support.scenes.survey_orientation import attitude

TRUE_PX = 500.0
LENS = Camera("pinhole", 640, 512, TRUE_PX, TRUE_PX, 319.5, 255.5)
NAMES = ("a", "b", "c")
PIXELS = np.column_stack([np.linspace(100.0, 500.0, 9), np.linspace(150.0, 450.0, 9)])


def find_lens(stated_px, sigma, ground_m, tags, pitch_deg=-90.0, *, is_logged=True, is_confirmed=False):
    """The final lens of a camera that flies north, `ground_m` above level ground."""
    lens = replace(LENS, fx=stated_px, fy=stated_px)
    true = attitude(0.0, pitch_deg)
    # The epipole stays in its pixel, and so gives the pitch under the false lens.
    way = true[1] * (1.0, 1.0, stated_px / TRUE_PX)
    found = attitude(0.0, -np.degrees(np.arctan2(-way[1], way[2])))
    depths_m = -ground_m / (LENS.rays(PIXELS) @ true[2]) * stated_px / TRUE_PX / np.linalg.norm(way)
    centres = {name: np.array([0.0, 10.0 * k, 0.0]) for k, name in enumerate(NAMES)}
    first_poses = {name: FirstPose(found, at, lens, ground_m) for name, at in centres.items()}
    sigmas = PoseSigmas(np.ones(3), np.ones(3))
    logged = true if is_logged else np.nan * true
    flight = Flight(
        dict.fromkeys(NAMES),
        dict.fromkeys(NAMES, lens),
        {name: MeasuredPose(logged, at, sigmas, sigmas) for name, at in centres.items()},
        first_poses={} if is_confirmed else first_poses,
        tie_points=dict.fromkeys(NAMES, np.column_stack([PIXELS, depths_m])),
        photo_tags=dict.fromkeys(NAMES, tags),
    )
    stated = CameraCalibration(lens, "tags", LensSigmas(sigma, 0.0, 0.0, 0.0, 0.0))
    log = LoggedFlight([Frame(name, "one", centre_m=at) for name, at in centres.items()], {"one": stated})
    changes = check_lenses(log, Orientation(flight, [], {}, is_confirmed), KnownScale())
    return widen_focal_sigmas(apply_lens_changes(log, changes), changes).lenses["one"]


def measure_sigmas(lens):
    return abs(np.log(lens.camera.fx / TRUE_PX)) / lens.sigmas.focal


@pytest.mark.parametrize("is_confirmed", [False, True])
@pytest.mark.parametrize("sigma", [0.04, 0.2])
@pytest.mark.parametrize("factor", [0.4, 0.5, 2.0, 3.0])
def test_a_false_focal_length_is_replaced_or_its_sigma_spans_the_true_one(factor, sigma, is_confirmed):
    lens = find_lens(factor * TRUE_PX, sigma, 100.0, PhotoTags(above_takeoff_m=100.0), is_confirmed=is_confirmed)
    assert measure_sigmas(lens) < 2.0


@pytest.mark.parametrize("ground_m", [60.0, 80.0, 100.0, 130.0, 170.0])
def test_hills_do_not_question_an_ordinary_tag(ground_m):
    lens = find_lens(TRUE_PX, 0.04, ground_m, PhotoTags(above_takeoff_m=100.0))
    assert (lens.camera.fx, lens.sigmas.focal) == (TRUE_PX, 0.04)


def test_a_calibration_settles_the_doubt_that_a_tag_leaves():
    tags = PhotoTags(above_takeoff_m=100.0)
    assert find_lens(2.0 * TRUE_PX, 0.04, 100.0, tags).sigmas.focal > 0.3
    assert find_lens(2.0 * TRUE_PX, 0.002, 100.0, tags).sigmas.focal == 0.002


@pytest.mark.parametrize("focal_px", [250.0, 1200.0, 3000.0])
def test_a_rare_lens_is_not_doubted_for_that_alone(focal_px):
    lens = find_lens(focal_px, 0.04, 100.0, PhotoTags(above_takeoff_m=100.0 * focal_px / TRUE_PX))
    assert (lens.camera.fx, lens.sigmas.focal) == (focal_px, 0.04)


@pytest.mark.parametrize("pitch_deg", [-30.0, -45.0, -60.0])
@pytest.mark.parametrize("factor", [0.5, 2.0, 3.0])
def test_the_pitch_of_a_gimbal_gives_the_focal_length_of_an_oblique_strip(pitch_deg, factor):
    lens = find_lens(factor * TRUE_PX, 0.04, 100.0, PhotoTags(), pitch_deg)
    assert lens.camera.fx == pytest.approx(TRUE_PX, rel=0.1)
    assert measure_sigmas(lens) < 1.0


def test_a_typed_mount_gives_a_guess_its_focal_length():
    mounted = PhotoTags(mount_rad=(0.0, np.radians(-45.0), 0.0))
    lens = find_lens(1.5 * TRUE_PX, 0.5, 100.0, mounted, -45.0, is_logged=False)
    assert lens.camera.fx == pytest.approx(TRUE_PX, rel=0.05)


@pytest.mark.parametrize("above_ground_m", [30.0, 60.0, 120.0])
@pytest.mark.parametrize("takeoff_m", [-15.0, 0.0, 15.0])
def test_the_sigma_allows_for_a_takeoff_on_a_rim_or_in_a_valley(above_ground_m, takeoff_m):
    lens = find_lens(TRUE_PX / 1.4, 0.5, above_ground_m, PhotoTags(above_takeoff_m=above_ground_m - takeoff_m))
    assert measure_sigmas(lens) < 2.0
    assert lens.sigmas.focal <= 0.5


@pytest.mark.parametrize("above_takeoff_m", [3.0, 900.0])
def test_a_height_that_no_usual_lens_fits_leaves_the_true_one_in_the_sigma(above_takeoff_m):
    assert measure_sigmas(find_lens(TRUE_PX, 0.5, 60.0, PhotoTags(above_takeoff_m=above_takeoff_m))) < 2.0
