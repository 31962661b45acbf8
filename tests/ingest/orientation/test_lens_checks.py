"""Cameras with known faults in their tags against the lens that the photos show."""

from dataclasses import replace

import numpy as np
import pytest
from scipy.spatial.transform import Rotation

from epitransfer.pipeline.core.errors import MissingInformationError
from epitransfer.pipeline.core.flight import PhotoTags
from epitransfer.pipeline.ingest.georeferencing.logged_flight import Frame, LoggedFlight
from epitransfer.pipeline.ingest.orientation.focal_evidence import AxialStretch
from epitransfer.pipeline.ingest.orientation.lens_changes import apply_lens_changes, describe_lens_changes
from epitransfer.pipeline.ingest.orientation.lens_checks import (
    KnownScale,
    check_lenses,
    find_turned_photos,
    needs_height,
)
from epitransfer.pipeline.ingest.orientation.log_checks import judge_log
from epitransfer.pipeline.inputs.readers.photos.camera_intrinsics import CameraCalibration
from epitransfer.pipeline.refine.flight.focal_length import FocalBelief, FreeFocal
from tests.support.scenes.survey_orientation import (
    HEIGHT_M,
    LENS,
    LENS_SIGMAS,
    orientation_of,
    true_poses,
    with_turned_pixels,
)

OBLIQUE, NADIR = true_poses(-60.0), true_poses(-90.0)
NO_ATTITUDES = {name: replace(pose, rotation=np.nan * pose.rotation) for name, pose in OBLIQUE.items()}
GUESSED = 0.3


def with_focal(focal_px):
    return replace(LENS, fx=focal_px, fy=focal_px)


def tagged(camera, focal_sigma=LENS_SIGMAS.focal, centre_m=np.nan):
    lens = CameraCalibration(camera, "EXIF", replace(LENS_SIGMAS, focal=focal_sigma))
    frames = [Frame(name, "cam", centre_m=np.full(3, centre_m)) for name in OBLIQUE]
    return LoggedFlight(frames, {"cam": lens})


def revise(log, found, height_m=None):
    """The lens after its check."""
    return apply_lens_changes(log, check_lenses(log, found, KnownScale(height_m))).lenses["cam"]


@pytest.mark.parametrize(("stated_px", "sigma"), [(1000.0, 0.02), (1200.0, 0.02), (1900.0, 0.02), (1450.0, GUESSED)])
def test_a_wrong_or_guessed_focal_length_is_replaced(stated_px, sigma):
    log = tagged(with_focal(stated_px), sigma)
    (change,) = check_lenses(log, orientation_of(OBLIQUE), KnownScale())
    assert change.describe().endswith("focal length of cam (about 1400 px from matches between photos)")
    assert ("unknown" in change.describe()) == (sigma == GUESSED)
    lens = change.lenses["cam"]
    assert (lens.camera.fx, lens.camera.fy) == pytest.approx((1400.0, 1400.0))
    assert 0.02 < lens.sigmas.focal < GUESSED
    assert log.lenses["cam"].camera.fx == lens.overruled.camera.fx == stated_px
    assert lens.sigmas.distortion_px > 10.0 * LENS_SIGMAS.distortion_px, "its other properties lose their trust too"


def test_a_replaced_focal_length_returns_if_the_next_model_does_not_confirm_the_rival():
    log = tagged(with_focal(1000.0))
    first = check_lenses(log, orientation_of(OBLIQUE), KnownScale())
    revised = apply_lens_changes(log, first)
    second = check_lenses(revised, orientation_of(OBLIQUE, lens=with_focal(1010.0)), KnownScale())
    assert apply_lens_changes(revised, second).lenses == log.lenses
    assert describe_lens_changes([*first, *second]) == []


def test_a_replaced_focal_length_stays_while_it_remains_a_rival():
    log = tagged(with_focal(1000.0))
    revised = apply_lens_changes(log, check_lenses(log, orientation_of(OBLIQUE), KnownScale()))
    (change,) = check_lenses(revised, orientation_of(OBLIQUE, NO_ATTITUDES, focal_sigma=0.068), KnownScale())
    assert apply_lens_changes(revised, [change]).lenses == revised.lenses
    assert 3.0 * change.final_sigma > np.log(1400.0 / 1000.0)


def test_a_step_that_spurious_information_shortens_does_not_confirm_its_start():
    """Nine tenths of this sigma's information are the noise of the poses, so the whole step is ten times as long."""
    prior = FocalBelief.of(with_focal(4200.0), 0.04)
    step = -0.11
    belief = prior.observe_photos(FreeFocal(4200.0 * np.exp(step), 0.095, last_step=step))
    assert belief.doubt > prior.doubt


def test_a_vague_free_focal_length_is_a_rival_of_a_tag_but_does_not_refute_it():
    """As on a walk along a street, whose free focal length is a quarter too short."""
    belief = FocalBelief.of(LENS, 0.04).observe_photos(FreeFocal(0.75 * LENS.fx, 0.054))
    assert belief.has_rival
    assert not belief.is_refuted


def test_the_stated_pitch_of_a_nadir_camera_says_nothing_about_its_focal_length():
    logged = {name: replace(pose, rotation=np.diag([1.0, -1.0, -1.0])) for name, pose in NADIR.items()}
    tilted = orientation_of(true_poses(-87.0), logged)
    likelihood = AxialStretch(tilted.flight, list(NADIR), np.array([700.0, 1400.0, 2800.0])).weigh_pitch()
    assert likelihood == pytest.approx(likelihood[0], rel=1e-3)


@pytest.mark.parametrize(
    ("stated_px", "found"),
    [
        pytest.param(1370.0, orientation_of(OBLIQUE), id="nearly right"),
        pytest.param(1000.0, orientation_of(NADIR, focal_sigma=0.3), id="all look down"),
        pytest.param(1000.0, orientation_of(OBLIQUE, NO_ATTITUDES, focal_sigma=0.15), id="not determined"),
        pytest.param(1000.0, orientation_of({}), id="not oriented"),
    ],
)
def test_a_stated_focal_length_stays_unless_the_photos_disprove_it(stated_px, found):
    assert check_lenses(tagged(with_focal(stated_px)), found, KnownScale()) == []


def looking_down_with(focal_px, above_takeoff_m=0.0):
    """Looking down, a wrong focal length scales all depths. A third of the tie points are on roofs."""
    depths_m = np.repeat([HEIGHT_M, HEIGHT_M, HEIGHT_M - 12.0], 10) * focal_px / LENS.fx
    points = np.column_stack([np.tile((LENS.cx, LENS.cy), (len(depths_m), 1)), depths_m])
    tags = PhotoTags(above_takeoff_m=above_takeoff_m)
    found = orientation_of(NADIR, lens=with_focal(focal_px), focal_sigma=0.3, tags=tags)
    return replace(found, flight=replace(found.flight, tie_points=dict.fromkeys(NADIR, points)))


def test_looking_down_the_height_above_take_off_gives_the_focal_length():
    lens = revise(tagged(with_focal(1000.0), GUESSED), looking_down_with(1100.0, HEIGHT_M))
    assert lens.camera.fx == pytest.approx(LENS.fx, rel=0.05)
    assert lens.source == "the height above take-off"


@pytest.mark.parametrize("is_bent", [False, True])
def test_the_depths_of_a_model_that_bends_against_its_gimbal_refute_no_focal_length(is_bent):
    """Cameras that turn towards their way by 0.7 of the parallax make the ground seem over three times as far."""
    turns = {name: np.cross(pose.centre, (0.0, 0.0, 0.7 * is_bent / HEIGHT_M)) for name, pose in NADIR.items()}
    mean_turn = np.mean(list(turns.values()), axis=0)
    model = {
        name: replace(pose, rotation=Rotation.from_rotvec(turns[name] - mean_turn).as_matrix() @ pose.rotation)
        for name, pose in NADIR.items()
    }
    points = np.tile((LENS.cx, LENS.cy, HEIGHT_M / 0.3), (30, 1))
    found = orientation_of(model, NADIR, focal_sigma=0.3, tags=PhotoTags(above_takeoff_m=HEIGHT_M))
    found = replace(found, flight=replace(found.flight, tie_points=dict.fromkeys(NADIR, points)))
    stretch = AxialStretch(found.flight, list(NADIR), LENS.fx * np.array([0.3, 1.0]))
    of_shorter, of_stated = stretch.weigh_height(1.0, None)
    assert (of_shorter < 2.0 * of_stated) == is_bent


def test_looking_down_a_known_height_overrules_that_above_take_off():
    lens = revise(tagged(with_focal(1000.0), GUESSED), looking_down_with(1100.0, 0.4 * HEIGHT_M), HEIGHT_M)
    assert lens.camera.fx == pytest.approx(LENS.fx, rel=0.01)
    assert lens.sigmas.focal == pytest.approx(0.04, abs=0.005)


@pytest.mark.parametrize(("sigma", "is_nadir"), [(GUESSED, True), (GUESSED, False), (0.02, True)])
def test_only_a_doubtful_lens_that_looks_down_needs_a_height(sigma, is_nadir):
    found = looking_down_with(1100.0) if is_nadir else orientation_of(OBLIQUE)
    assert needs_height(tagged(LENS, sigma), found) == (sigma == GUESSED and is_nadir)


def test_looking_down_without_a_height_keeps_the_guess_but_needs_positions():
    found = looking_down_with(1100.0)
    assert check_lenses(tagged(with_focal(1000.0), GUESSED, centre_m=0.0), found, KnownScale()) == []
    with pytest.raises(MissingInformationError, match="the focal length is unknown"):
        check_lenses(tagged(with_focal(1000.0), GUESSED), found, KnownScale())


@pytest.mark.parametrize(
    ("focal_px", "k1", "model"), [(900.0, -1 / 3, "fisheye"), (900.0, -0.05, "pinhole"), (2500.0, -1 / 3, "pinhole")]
)
def test_only_a_wide_lens_with_strong_barrel_distortion_is_a_fisheye(focal_px, k1, model):
    """An equidistant lens maps r to atan(r) = r (1 - r^2 / 3 + ...)."""
    seen = replace(with_focal(focal_px), model="brown", distortion=(k1, 0.0, 0.0, 0.0, 0.0))
    assert revise(tagged(with_focal(focal_px)), orientation_of(OBLIQUE, lens=seen)).camera.model == model


@pytest.mark.parametrize(("k1", "model"), [(1 / 3, "pinhole"), (0.06, "fisheye")])
def test_an_action_camera_that_straightens_its_photos_is_no_fisheye(k1, model):
    """A pinhole maps the angle t to tan(t) = t (1 + t^2 / 3 + ...)."""
    nominal = replace(with_focal(900.0), model="fisheye", distortion=(0.0,) * 4)
    seen = replace(nominal, distortion=(k1, 0.0, 0.0, 0.0))
    assert revise(tagged(nominal), orientation_of(OBLIQUE, lens=seen)).camera.model == model


UPRIGHT = replace(LENS, width=1200, height=1600, cx=590.0, cy=810.0)


def verdicts_with_one_turned(quarters):
    return judge_log(orientation_of(NADIR | {"f07": with_turned_pixels(NADIR["f07"], quarters)}, NADIR))


@pytest.mark.parametrize(("lens", "quarters"), [(UPRIGHT, 1), (LENS, 2), (UPRIGHT, 3)])
def test_a_turned_photo_gets_a_camera_of_its_own(lens, quarters):
    given = tagged(replace(lens, readout_s=0.03))
    name = f"cam-turned{90 * quarters}"
    log = apply_lens_changes(given, find_turned_photos(given, verdicts_with_one_turned(quarters)))
    assert {frame.frame_id: frame.camera_id for frame in log.frames if frame.camera_id != "cam"} == {"f07": name}
    assert log.lenses["cam"] == given.lenses["cam"]
    own = log.lenses[name]
    assert (own.camera.cx, own.camera.cy) == ((lens.width - 1) / 2, (lens.height - 1) / 2)
    # The true principal point is 14 px from the centre, and the rows may be read in any direction.
    assert own.sigmas.centre_px > 14.0
    assert own.camera.readout_s == 0.0
    assert own.sigmas.readout_s >= 0.03


@pytest.mark.parametrize("quarters", [0, 1, 3])
def test_a_wide_photo_was_not_turned_by_a_quarter(quarters):
    assert find_turned_photos(tagged(LENS), verdicts_with_one_turned(quarters)) == []
