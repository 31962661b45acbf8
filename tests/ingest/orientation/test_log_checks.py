"""Logs with known faults against the true poses: what is blamed, what is repaired, and what the user reads."""

from dataclasses import replace

import numpy as np
import pytest
from pyproj import Transformer
from scipy.spatial.transform import Rotation

from epitransfer.pipeline.core.errors import MissingInformationError
from epitransfer.pipeline.core.flight import PhotoTags
from epitransfer.pipeline.core.geodesy.enu import EnuFrame
from epitransfer.pipeline.core.geometry.poses import CameraPose
from epitransfer.pipeline.ingest.georeferencing.ingest_tables import tabulate_frames
from epitransfer.pipeline.ingest.georeferencing.log_streams import Mount
from epitransfer.pipeline.ingest.georeferencing.logged_flight import Frame, PositionSource
from epitransfer.pipeline.ingest.orientation.frame_corrections import correct_pose
from epitransfer.pipeline.ingest.orientation.log_checks import (
    check_positions,
    check_vertical,
    find_overruled,
    judge_log,
)
from epitransfer.pipeline.ingest.orientation.options import ALL_RULES
from epitransfer.pipeline.ingest.orientation.sortie_errors import find_boresights
from tests.support.scenes.survey_orientation import (
    COMMON,
    LENS,
    attitude,
    orientation_of,
    true_poses,
    with_turned_pixels,
)

NAME = "f07"
TRUTH = true_poses() | {NAME: CameraPose(attitude(120.0, -60.0), np.array([15.0, 40.0, 50.0]))}
POSITION, ANGLES = ("east_m", "north_m", "up_m"), ("yaw_deg", "pitch_deg", "roll_deg")


def logged_with(rotation):
    return orientation_of(TRUTH, {NAME: replace(TRUTH[NAME], rotation=rotation)})


def blamed(found):
    """The replaced parts of each frame that has some."""
    parts = {
        name: {part for part in ("yaw", "tilt", "position") if getattr(verdict, part)}
        for name, verdict in judge_log(found).items()
    }
    return {name: some for name, some in parts.items() if some}


def corrected(found, origin=None):
    """The row of NAME in `frames` after its correction."""
    sigmas = np.full(6, 0.1)
    centre_m = found.flight.logged_poses[NAME].centre
    frame = Frame(NAME, centre_m=centre_m, above_takeoff_m=50.0, sigmas=sigmas, own_sigmas=sigmas, pose_source="tags")
    (row,) = tabulate_frames([correct_pose(frame, judge_log(found)[NAME], found, origin)]).to_pylist()
    return row


def rotation_of(row):
    return Rotation.from_quat([row[column] for column in ("qx", "qy", "qz", "qw")]).as_matrix()


def test_small_errors_are_left_to_refinement():
    found = orientation_of(TRUTH, {NAME: CameraPose(attitude(127.0, -54.0), np.array([19.0, 40.0, 47.0]))})
    assert blamed(found) == {}
    assert find_overruled(judge_log(found)).describe() == []
    row = corrected(found)
    assert (row["east_m"], row["pose_source"], row["problem"]) == (19.0, "tags", "")


@pytest.mark.parametrize("off_deg", [14.0, -40.0, 180.0])
def test_a_wrong_yaw_is_replaced_and_the_logged_tilt_stays(off_deg):
    found = logged_with(attitude(120.0 + off_deg, -60.5))
    assert blamed(found) == {NAME: {"yaw"}}
    row = corrected(found)
    assert [row[column] for column in ANGLES] == pytest.approx([120.0, -60.5, 0.0], abs=0.01)
    np.testing.assert_allclose(rotation_of(row), attitude(120.0, -60.5), atol=1e-4)
    assert row["problem"] == f"the logged yaw is off by {abs(off_deg):.0f} deg"
    assert row["sigma_yaw_deg"] > 0.5
    assert row["own_sigma_yaw_deg"] == row["sigma_pitch_deg"] == 0.1


def test_a_yaw_within_its_stated_sigma_is_not_wrong():
    poor_compass = replace(COMMON, gimbal_rad=np.radians([10.0, 0.5, 0.5]))
    wrong = {NAME: replace(TRUTH[NAME], rotation=attitude(145.0, -60.0))}
    assert blamed(orientation_of(TRUTH, wrong, common=poor_compass)) == {}


@pytest.mark.parametrize(
    ("rotation", "problem"),
    [(attitude(120.0, -85.0), "the logged attitude is off by 25 deg"), (np.full((3, 3), np.nan), "")],
    ids=["wrong", "missing"],
)
def test_without_a_good_tilt_the_whole_attitude_is_replaced(rotation, problem):
    found = logged_with(rotation)
    assert blamed(found) == {NAME: {"yaw", "tilt"}}
    row = corrected(found)
    assert [row[column] for column in ANGLES] == pytest.approx([120.0, -60.0, 0.0], abs=1e-6)
    assert (row["pose_source"], row["problem"]) == ("tags, attitude from matches between photos", problem)
    assert bool(find_overruled(judge_log(found)).describe()) == bool(problem)


@pytest.mark.parametrize("pitch_deg", [-90.0, -60.0])
@pytest.mark.parametrize("quarters", [1, 2, 3])
def test_a_turned_photo_is_named_and_gets_the_attitude_of_its_pixels(quarters, pitch_deg):
    logged = true_poses(pitch_deg)
    turned = with_turned_pixels(logged[NAME], quarters)
    found = orientation_of(logged | {NAME: turned}, logged)
    assert {name: one.quarter_turns for name, one in judge_log(found).items() if one.yaw} == {NAME: quarters}
    row = corrected(found)
    assert row["problem"] == f"its pixels are rotated by {90 * quarters} deg against its logged attitude"
    # Looking down, the logged tilt of one or two degrees stays.
    np.testing.assert_allclose(rotation_of(row), turned.rotation, atol=0.06 if pitch_deg == -90.0 else 1e-9)


def test_a_misplaced_photo_gets_its_place_on_earth():
    found = orientation_of(TRUTH, {NAME: replace(TRUTH[NAME], centre=np.array([45.0, 0.0, 50.0]))})
    assert blamed(found) == {NAME: {"position"}}
    assert find_overruled(judge_log(found)).describe() == ["the logged position of f07 (off by about 50 m)"]
    row = corrected(found, EnuFrame(47.0, 8.0, 400.0))
    assert [row[column] for column in POSITION] == [15.0, 40.0, 50.0]
    enu_from_geodetic = Transformer.from_pipeline(
        "+proj=pipeline +step +proj=cart +ellps=WGS84 +step +proj=topocentric +ellps=WGS84 +lat_0=47 +lon_0=8 +h_0=400"
    )
    place = enu_from_geodetic.transform(row["longitude_deg"], row["latitude_deg"], row["height_m"])
    assert place == pytest.approx((15.0, 40.0, 50.0), abs=1e-3)
    assert row["above_takeoff_m"] is None
    assert row["own_sigma_east_m"] > 1.0


def test_no_single_position_is_blamed_if_all_are_poor():
    rng = np.random.default_rng(1)
    noisy = {name: replace(pose, centre=rng.normal(pose.centre, 6.0)) for name, pose in TRUTH.items()}
    assert blamed(orientation_of(TRUTH, noisy)) == {}


def on_a_vehicle(*mount_deg):
    """The poses of a camera that is fixed to a swaying vehicle."""
    angles_deg = np.random.default_rng(2).uniform((-180.0, -8.0, -8.0), (180.0, 8.0, 8.0), (len(TRUTH), 3))
    rotations = Rotation.from_euler("ZXY", angles_deg, degrees=True).as_matrix() @ attitude(*mount_deg)
    return {name: replace(TRUTH[name], rotation=one) for name, one in zip(TRUTH, rotations, strict=True)}


def suggestion(truth, logged, mount):
    boresights = find_boresights(orientation_of(truth, logged, tags=PhotoTags(mount_rad=mount.angles_rad)).flight)
    return "".join(one.describe(mount.lever_arm_m).partition("fit: ")[2] for one in boresights.values())


STATED_DEG = (0.0, -45.0, 0.0)
STATED = Mount(tuple(np.radians(STATED_DEG)), (0.1, 0.0, 0.25))


@pytest.mark.parametrize(("factor", "is_blamed"), [(1.0, True), (1.73, False)])
def test_a_mount_is_not_blamed_for_the_pitch_of_a_rival_lens(factor, is_blamed):
    """A lens that is longer by the root of 3 turns a pitch of -45 deg into one of -30 deg."""
    lens = replace(LENS, fx=factor * LENS.fx, fy=factor * LENS.fy)
    unlogged = {name: replace(pose, rotation=np.nan * pose.rotation) for name, pose in TRUTH.items()}
    found = orientation_of(true_poses(-30.0), unlogged, lens, tags=PhotoTags(mount_rad=STATED.angles_rad))
    assert bool(find_boresights(found.flight)) == is_blamed


@pytest.mark.parametrize(("yaw", "pitch", "roll"), [(90, -45, 0), (0, -70, 0), (-30, -20, 15)])
def test_a_wrong_mount_gives_the_setting_of_the_true_one(yaw, pitch, roll):
    assert suggestion(on_a_vehicle(yaw, pitch, roll), on_a_vehicle(*STATED_DEG), STATED) == (
        f"--set 'ingest.mount={{yaw_deg={yaw}, pitch_deg={pitch}, roll_deg={roll}, lever_arm_m=[0.1, 0, 0.25]}}'"
    )


def test_a_small_roll_beside_a_wrong_pitch_stays_as_given():
    assert "yaw_deg=0, pitch_deg=-70, roll_deg=0," in suggestion(
        on_a_vehicle(0, -70, 6), on_a_vehicle(*STATED_DEG), STATED
    )


def test_no_mount_is_suggested_if_it_does_not_explain_the_errors():
    stated, sideways = on_a_vehicle(*STATED_DEG), on_a_vehicle(90.0, -45.0, 0.0)
    assert suggestion(sideways, stated, Mount()) == "", "none was stated"
    assert suggestion(stated | {NAME: sideways[NAME]}, stated, STATED) == "", "one photo is wrong"
    assert suggestion(TRUTH, stated, STATED) == "", "each photo is wrong in its own way"


@pytest.mark.parametrize(("pitch_deg", "expected"), [(-48.0, ""), (-70.0, "yaw_deg=0, pitch_deg=-70, roll_deg=0,")])
def test_a_mount_is_tested_although_no_log_has_the_attitude_of_the_vehicle(pitch_deg, expected):
    truth = true_poses(pitch_deg)
    unlogged = {name: replace(pose, rotation=np.nan * pose.rotation) for name, pose in truth.items()}
    found = suggestion(truth, unlogged, STATED)
    assert expected in found
    assert bool(found) == bool(expected)


def test_a_vertical_that_remains_open_stops_the_run_with_both_mounts():
    ahead = {name: replace(pose, rotation=attitude(90.0, 0.0)) for name, pose in TRUTH.items()}
    with pytest.raises(MissingInformationError, match="which way is up") as raised:
        check_vertical(replace(orientation_of(ahead), rival_up=np.array([-1.0, 0.0, 0.0])))
    assert "{pitch_deg=0, roll_deg=0}" in raised.value.hint
    assert "{pitch_deg=-90}" in raised.value.hint


@pytest.mark.parametrize(("is_still", "code"), [(True, "E-ORIENT-05"), (False, "E-ORIENT-01")])
def test_photos_that_stand_still_are_not_blamed_on_the_log(is_still, code):
    logged = {f"f{k:02d}": CameraPose(attitude(0.0, 0.0), np.array([0.0, 12.0 * k, 2.0])) for k in range(18)}
    moved_m = [(0.0, 72.0, 2.0) if is_still else (40.0, 12.0 * k, 2.0) for k in range(6)]
    moved = {name: replace(logged[name], centre=np.array(at)) for name, at in zip(logged, moved_m, strict=False)}
    found = replace(orientation_of(logged | moved, logged), contradicting=0.3)
    with pytest.raises(MissingInformationError) as raised:
        check_positions(found, PositionSource.TIMED_LOG, ALL_RULES)
    assert raised.value.code == code
