"""Photos brought to logs: clocks, exposures, mounts, lever arms, heights, local frames, and refusals."""

from __future__ import annotations

from collections.abc import Sequence
from dataclasses import replace

import numpy as np
import pytest

from epitransfer.pipeline.core.errors import MissingInformationError
from epitransfer.pipeline.core.geodesy.enu import EnuFrame
from epitransfer.pipeline.core.geometry.arrays import Floats
from epitransfer.pipeline.core.geometry.rotations import (
    ENU_FROM_NED,
    FRD_FROM_RDF,
    gimbal_angles,
    ned_from_frd,
    quaternion_from_rotation,
)
from epitransfer.pipeline.ingest.georeferencing.camera_pose import CameraPoses, camera_poses
from epitransfer.pipeline.ingest.georeferencing.log_streams import FRD_FROM_FLU, Mount, select_streams
from epitransfer.pipeline.ingest.georeferencing.photo_poses import LogStamp
from epitransfer.pipeline.inputs.readers.flight_log import (
    ExposureStream,
    FixedTransform,
    FlightLog,
    LocalPoseStream,
    TimeBase,
)
from epitransfer.pipeline.inputs.readers.photos.dji_tags import PhotoPosition
from epitransfer.pipeline.inputs.readers.photos.photo_records import UNIX_NAME
from epitransfer.pipeline.inputs.readers.stream_identity import StreamIdentity
from tests.support.scenes.logged_strip import (
    BEGIN,
    BEGIN_NS,
    DOWN,
    HOME,
    NS,
    SPEED_M_S,
    along,
    attitudes,
    enu,
    log,
    ns,
    photos,
    placed,
    positions,
    shots,
)


class TestClock:
    def test_a_wrong_clock_a_lost_photo_and_spare_triggers(self) -> None:
        time_s = shots()
        events = np.sort(np.append(time_s, [15.3, 47.1]))
        triggers = ExposureStream("CAM", ns(events), np.arange(1, 23), feedback=True, sigma_s=0.001)
        records = photos(time_s, 37.0)
        found = placed(records[:6] + records[7:], log(exposures=(triggers,)))
        for record, at in zip(found.records, np.delete(time_s, 6), strict=True):
            assert not record.problem
            assert record.time_source == "log event"
            assert enu(record) == pytest.approx(along(np.array([at]))[0], abs=1e-4)
            assert record.time is not None
            assert (record.time - BEGIN).total_seconds() == pytest.approx(at, abs=1e-5)
        assert found.unmatched_exposures["photos"][0].startswith("DJI_0007")
        assert len(found.unmatched_exposures["photos"]) == 1
        assert len(found.unmatched_exposures["triggers"]) == 2
        row = found.clocks[0]
        assert row["offset_s"] == pytest.approx(37.0, abs=0.01)
        assert row["anchors"] == 19

    def test_a_photo_without_a_trigger_is_placed_by_the_clock_with_its_sigma(self) -> None:
        time_s = shots()
        events = ExposureStream("CAM", ns(np.delete(time_s, 4)), np.arange(19), feedback=True, sigma_s=0.001)
        found = placed(photos(time_s, 5.0), log(exposures=(events,)))
        record = found.records[4]
        assert record.time_source == "log clock"
        assert enu(record) == pytest.approx(along(time_s[4:5])[0], abs=0.02)
        assert record.timing is not None
        assert found.records[3].timing is not None
        assert 0.004 < record.timing.position_m[1] < 0.1
        assert found.records[3].timing.position_m[1] == pytest.approx(SPEED_M_S * 0.001, rel=0.05)

    def test_a_rhythm_without_a_mark_is_refused_with_both_offsets(self) -> None:
        events = ExposureStream("CAM", ns(20.123 + 2.0 * np.arange(20)), np.arange(20), feedback=True, sigma_s=0.001)
        with pytest.raises(MissingInformationError, match=r"fit flight\.BIN at \+37\.00 s, \+39\.00 s") as error:
            placed(photos(20.123 + 2.0 * np.arange(19), 37.0), log(exposures=(events,)))
        assert error.value.code == "E-CLOCK-02"
        assert "--set" not in error.value.hint

    def test_the_user_decides_what_the_rhythm_does_not(self) -> None:
        time_s = 20.123 + 2.0 * np.arange(19)
        events = ExposureStream("CAM", ns(20.123 + 2.0 * np.arange(20)), np.arange(20), feedback=True, sigma_s=0.001)
        found = placed(photos(time_s, 37.0), log(exposures=(events,)), clock_offset_s=37.3)
        assert enu(found.records[0]) == pytest.approx(along(time_s[:1])[0], abs=1e-4)

    def test_a_statement_that_the_intervals_contradict_is_refused(self) -> None:
        for stated in (3637.0, 39.5, 60.0, -37.0, 900.0):
            with pytest.raises(MissingInformationError, match=r"(?s)does not fit; .* at \+37\.00 s.*offset_s=auto"):
                placed(photos(shots(), 37.0), log(), clock_offset_s=stated)

    @pytest.mark.parametrize(("true_s", "stated_s"), [(37.0, 37.0), (37.0, 45.0), (7237.0, 7200.0)])
    def test_events_correct_whole_seconds_and_a_time_zone(self, true_s: float, stated_s: float) -> None:
        found = placed(photos(shots(), true_s), log(), clock_offset_s=stated_s)
        assert np.array([*map(enu, found.records)]) == pytest.approx(along(shots()), abs=1e-3)

    def test_the_log_of_another_day_is_not_taken_for_a_clock_days_off(self) -> None:
        rng = np.random.default_rng(8)
        strange = ExposureStream(
            "CAM", ns(np.cumsum(rng.uniform(1.0, 6.0, 30))), np.arange(30), feedback=True, sigma_s=0.001
        )
        with pytest.raises(MissingInformationError) as error:
            placed(photos(shots(), 40 * 86_400.0), log(exposures=(strange,)))
        assert "log of this flight" in error.value.hint
        # Also if the same timer has triggered both flights. Only the user knows whether the camera's date is wrong.
        with pytest.raises(MissingInformationError) as error:
            placed(photos(shots(), -9 * 86_400.0), log())
        assert "--set ingest.clock_offset_s=-777600.0" in error.value.hint
        found = placed(photos(shots(), -9 * 86_400.0), log(), clock_offset_s=-777600.0)
        assert {record.time_source for record in found.records} == {"log event"}
        # A clock that was never set is believed where all photos fit.
        found = placed(photos(shots(), 3000 * 86_400.0), log())
        assert {record.time_source for record in found.records} == {"log event"}

    def test_photos_of_another_place_are_not_moved_to_the_log(self) -> None:
        places = (PhotoPosition(48.0 + 1e-4 * k, 11.0, "exif position") for k in range(20))
        elsewhere = [replace(one, position=place) for one, place in zip(photos(shots(), 37.0), places, strict=True)]
        with pytest.raises(MissingInformationError, match="the position tags are 252 km from it"):
            placed(elsewhere, log())

    def test_wrong_tags_drop_out_if_events_and_the_user_agree(self) -> None:
        places = (PhotoPosition(47.0 + 1e-4 * k, -36.0, "exif position") for k in range(20))
        records = [replace(one, position=place) for one, place in zip(photos(shots(), 37.0), places, strict=True)]
        found = placed(records, log(), clock_offset_s=37.2)
        assert np.array([*map(enu, found.records)]) == pytest.approx(along(shots()), abs=1e-3)
        assert "its position tag is far from the log that the photos fit" in found.records[0].notes[0]

    def test_events_that_fit_beat_a_tag_that_never_changes(self) -> None:
        found = placed(photos(shots(), 37.0, position=PhotoPosition(48.0, 11.0, "exif position")), log())
        assert np.array([*map(enu, found.records)]) == pytest.approx(along(shots()), abs=1e-3)
        assert {record.notes for record in found.records} == {("its position tag never changes, so it is not used",)}

    def test_times_that_do_not_overlap_name_the_offset_that_would(self) -> None:
        with pytest.raises(MissingInformationError) as error:
            placed(photos(shots(), 7200.0, time_source="exif+offset"), log(exposures=()))
        assert "they fit flight.BIN at about +7200 s" in error.value.found
        assert "--set" not in error.value.hint

    def test_a_log_that_knows_no_utc_is_met_by_its_events_alone(self) -> None:
        found = placed(photos(shots(), 123.4), log(utc=False))
        assert enu(found.records[5]) == pytest.approx(along(shots()[5:6])[0], abs=1e-4)
        assert "boot" in found.clocks[0]["method"]
        assert found.records[5].time == photos(shots(), 123.4)[5].time

    def test_two_flights_on_one_card(self) -> None:
        second = FlightLog(
            "second.BIN", "test log", {},
            TimeBase("boot", ns([0.0, 60.0]), BEGIN_NS + 3600 * NS + ns([0.0, 60.0]), source="GPS"),
            (positions(),), (attitudes(),),
            (ExposureStream("CAM", ns(shots(14) + 3.0), np.arange(14), feedback=True, sigma_s=0.001),),
        )  # fmt: skip
        records = photos(np.concatenate([shots(), 3600.0 + shots(14) + 3.0]), 37.0)
        found = placed(records, log(), second)
        assert [record.time_source for record in found.records] == ["log event"] * 34
        assert enu(found.records[20]) == pytest.approx(along(shots(14)[:1] + 3.0)[0], abs=1e-4)

    def test_two_triggers_within_a_second_are_not_guessed_at(self) -> None:
        events = np.sort(np.append(shots(), shots()[8] + 0.35))
        triggers = ExposureStream("CAM", ns(events), np.arange(21), feedback=True, sigma_s=0.001)
        coarse = photos(np.floor(shots()) - 37.0)
        found = placed(coarse, log(exposures=(triggers,)))
        assert "2 triggers up to" in found.records[8].problem
        assert sum(bool(record.problem) for record in found.records) == 1

    def test_a_hint_that_would_not_help_is_not_given(self) -> None:
        # An offset to UTC cannot decide where the log knows no UTC.
        events = ExposureStream("CAM", ns(20.123 + 2.0 * np.arange(20)), np.arange(20), feedback=True, sigma_s=0.001)
        with pytest.raises(MissingInformationError, match="several offsets fit") as error:
            placed(photos(20.123 + 2.0 * np.arange(19), 37.0), log(exposures=(events,), utc=False))
        assert "clock_offset_s" not in error.value.hint

    @pytest.mark.parametrize(("source", "sigma_s"), [("utc_at_exposure", 0.4), ("gps", 0.4), (UNIX_NAME, 2.0)])
    def test_what_the_files_say_is_as_good_as_their_clock(self, source: str, sigma_s: float) -> None:
        found = placed(photos(shots(), 0.0, time_source=source), log(exposures=()))
        assert found.clocks[0]["sigma_s"] == pytest.approx(sigma_s, rel=0.02)
        record = found.records[4]
        assert record.timing is not None
        assert record.timing.position_m[1] == pytest.approx(SPEED_M_S * sigma_s, rel=0.02)


class TestPose:
    def one(self, mount: Mount = DOWN, at_s: float = 33.33, y_up: bool = False, **parts: object) -> Floats:
        return camera_poses(select_streams(log(**parts), mount=mount, y_up=y_up), ns([at_s])).rotation[0]

    def angles(self, rotation: Floats) -> list[float]:
        return np.degrees(gimbal_angles(rotation)).tolist()

    def test_a_fixed_mount_turns_with_the_vehicle(self) -> None:
        rotation = self.one(
            Mount((0.0, float(np.radians(-20.0)), 0.0)), attitudes=(attitudes(yaw_deg=90.0, pitch_deg=5.0),)
        )
        assert self.angles(rotation) == pytest.approx([90.0, -15.0, 0.0], abs=1e-9)

    @pytest.mark.parametrize(("frame", "yaw"), [("ned", 30.0), ("heading", 120.0), ("body", 120.0)])
    def test_gimbal_frames(self, frame: str, yaw: float) -> None:
        streams = (attitudes(yaw_deg=90.0), attitudes("gimbal", frame, yaw_deg=30.0, pitch_deg=-45.0))
        assert self.angles(self.one(Mount(), attitudes=streams)) == pytest.approx([yaw, -45.0, 0.0], abs=1e-9)

    def test_a_lever_arm_turns_with_the_body(self) -> None:
        mount = Mount(DOWN.angles_rad, (0.5, 0.2, 0.3))
        found = camera_poses(select_streams(log(attitudes=(attitudes(yaw_deg=90.0),)), mount=mount), ns([33.0]))
        poses = found.positions
        assert poses is not None
        centre = HOME.enu_from_geodetic(poses.latitude_deg, poses.longitude_deg, poses.ellipsoidal_m)[0]
        # Heading east: forward is east, right is south.
        assert centre == pytest.approx(along(np.array([33.0]))[0] + (0.5, -0.2, -0.3), abs=1e-4)
        assert poses.ellipsoidal_m[0] == pytest.approx(poses.amsl_m[0] + 48.0)
        assert poses.above_home_m[0] == pytest.approx(49.7, abs=1e-3)

    def test_a_lever_arm_without_the_bodys_attitude(self) -> None:
        # The gimbal gives the heading.
        streams = (attitudes("gimbal", "ned", pitch_deg=-45.0),)
        found = placed(photos(shots(), 37.0), log(attitudes=streams), mount=Mount(None, (0.5, 0.0, 0.3)))
        without = placed(photos(shots(), 37.0), log(attitudes=streams), mount=Mount())
        yaw = np.radians(found.records[0].attitude.yaw_deg)
        moved_m = enu(found.records[0]) - enu(without.records[0])
        assert moved_m == pytest.approx([0.5 * np.sin(yaw), 0.5 * np.cos(yaw), -0.3], abs=1e-3)

    @pytest.mark.parametrize("at_s", [0.0, 0.03, 119.88, 119.9, 30.5])
    def test_it_moves_at_the_ends_of_a_stream_too(self, at_s: float) -> None:
        # With no speed the uncertain instant would add nothing to the position's sigma.
        segment = (np.arange(1200) >= 305).astype(np.int64)
        turned = np.radians(10.0 * np.arange(1200) / 10.0)
        q = quaternion_from_rotation(ned_from_frd(turned, np.zeros(1200), np.zeros(1200)))
        parts = {"positions": (positions(segment=segment),), "attitudes": (attitudes(q_wxyz=q),)}
        poses = camera_poses(select_streams(log(**parts), mount=DOWN), ns([at_s]))
        assert not poses.reason[0]
        assert poses.velocity_m_s[0] == pytest.approx((0.0, SPEED_M_S, 0.0), abs=1e-3)
        assert np.degrees(np.linalg.norm(poses.angular_rate_rad_s[0])) == pytest.approx(10.0, rel=0.01)

    def test_a_height_that_is_not_always_logged(self) -> None:
        height = positions().ellipsoidal_m + 2.0 * np.arange(1200) / 10.0
        height[100:130] = np.nan
        gappy = positions(ellipsoidal_m=height, amsl_m=np.full(1200, np.nan), above_home_m=np.full(1200, np.nan))
        poses = camera_poses(select_streams(log(positions=(gappy,)), mount=DOWN), ns([11.0, 33.0]))
        assert poses.positions is not None
        assert np.isnan(poses.positions.ellipsoidal_m).tolist() == [True, False]
        assert poses.velocity_m_s[:, 2] == pytest.approx([2.0, 2.0], abs=1e-3)

    def test_no_gimbal_and_no_mount(self) -> None:
        found = placed(photos(shots(), 37.0), log(), mount=Mount())
        assert "the camera mount is unknown" in found.records[0].problem
        assert "ingest.mount=" in found.records[0].problem

    def test_a_gimbal_that_contradicts_the_mount_is_told(self) -> None:
        streams = (attitudes(), attitudes("gimbal", "ned", pitch_deg=-45.0))
        found = placed(photos(shots(), 37.0), log(attitudes=streams))
        assert any("differs from ingest.mount by 45.0 deg" in note for note in found.notes)
        attitude = found.records[0].attitude
        assert attitude is not None
        assert attitude.pitch_deg == pytest.approx(-90.0)

    def test_sigmas_as_logged_and_what_the_clock_adds(self) -> None:
        found = placed(photos(shots(), 37.0), log())
        assert found.records[0].position_accuracy.sigma_horizontal_m == pytest.approx(0.4)
        assert found.records[0].position_accuracy.sigma_vertical_m == pytest.approx(0.6)

    def test_a_stream_that_repeats_a_slower_ones_fixes_is_not_the_better(self) -> None:
        held = positions(hz=10.0)
        rows = np.arange(1200) // 2 * 2
        held = replace(held, stream="AHR2", latitude_deg=held.latitude_deg[rows], fused=False)
        line = select_streams(log(positions=(held, positions(hz=5.0, stream="GPS", fused=False))))
        assert line.positions is not None
        assert line.positions.stream == "GPS"

    def test_across_the_date_line(self) -> None:
        time_s = np.arange(0.0, 120.0, 0.1)
        frame = EnuFrame(-17.0, 180.0, 0.0)
        latitude, longitude, height = frame.geodetic_from_enu(
            np.column_stack([SPEED_M_S * (time_s - 60.0), np.zeros(1200), np.full(1200, 50.0)])
        )
        assert longitude.min() < -179.0
        assert longitude.max() > 179.0
        line = select_streams(
            log(positions=(positions(latitude_deg=latitude, longitude_deg=longitude, ellipsoidal_m=height),)),
            mount=DOWN,
        )
        poses = camera_poses(line, ns([60.05])).positions
        assert poses is not None
        there = frame.enu_from_geodetic(poses.latitude_deg, poses.longitude_deg, poses.ellipsoidal_m)[0]
        assert there == pytest.approx((0.2, 0.0, 50.0), abs=1e-3)


class TestLocalFrames:
    def body(self, **changes: object) -> LocalPoseStream:
        """Motion capture, y up: moves along the frame's x, half a metre up, heading along x."""
        time_s = np.arange(0.0, 20.0, 0.01)
        n = len(time_s)
        # FLU body whose up is the frame's y: z_flu = y, x_flu = x, so y_flu = z x x = ... = -z.
        flu = np.array([[1.0, 0.0, 0.0], [0.0, 0.0, 1.0], [0.0, -1.0, 0.0]])
        made = LocalPoseStream(
            "/rig/pose", ns(time_s), np.column_stack([0.2 * time_s, np.full(n, 0.5), np.zeros(n)]),
            np.tile(quaternion_from_rotation(flu), (n, 1)), "mocap", "", "body", "flu", (), np.zeros(n, np.int64),
        )  # fmt: skip
        return replace(made, **changes)

    def poses(self, mount: Mount, transforms: tuple[FixedTransform, ...] = (), frame: str | None = None) -> CameraPoses:
        found = log(positions=(), attitudes=(), exposures=(), poses=(self.body(),), transforms=transforms)
        return camera_poses(select_streams(found, frame, None, mount, y_up=True), ns([5.0]))

    def test_y_up_becomes_z_up(self) -> None:
        poses = self.poses(Mount((0.0, 0.0, 0.0)))
        assert poses.centre_m[0] == pytest.approx((1.0, 0.0, 0.5))
        # Looks along the frame's x, level: yaw 90 deg from the frame's y ("north").
        assert np.degrees(gimbal_angles(poses.rotation[0])) == pytest.approx([90.0, 0.0, 0.0], abs=1e-9)
        assert poses.positions is None

    def test_extrinsics_from_the_bag(self) -> None:
        # The camera 10 cm ahead of the body and 5 cm above, looking ahead: RDF in FLU.
        rdf = FRD_FROM_FLU @ np.eye(3) @ FRD_FROM_RDF
        fixed = FixedTransform(
            "rig", "optical", np.array([0.1, 0.0, 0.05]), quaternion_from_rotation(rdf), "/tf_static"
        )
        poses = self.poses(Mount(), (fixed,), "optical")
        assert poses.centre_m[0] == pytest.approx((1.1, 0.0, 0.55))
        assert np.degrees(gimbal_angles(poses.rotation[0])) == pytest.approx([90.0, 0.0, 0.0], abs=1e-9)

    def test_transforms_of_other_sensors_are_no_mount(self) -> None:
        other = FixedTransform("body", "lidar", np.zeros(3), np.array([1.0, 0.0, 0.0, 0.0]), "/tf_static")
        assert select_streams(log(transforms=(other,)), "optical").body_from_camera is None
        assert select_streams(log(transforms=(other,)), "lidar").body_from_camera is not None

    def test_no_extrinsics_at_all(self) -> None:
        poses = self.poses(Mount())
        assert "the camera mount on it is unknown" in poses.reason[0]

    def test_images_of_the_same_log_need_no_clock(self) -> None:
        source = log(positions=(), attitudes=(), exposures=(), poses=(self.body(),))
        records = photos(np.array([1.0, 2.0]), location="x")
        records = [replace(record, location=f"run://images/{k}.png") for k, record in enumerate(records)]
        stamps = {record.location: LogStamp(0, (k + 1) * NS) for k, record in enumerate(records)}
        found = placed(records, source, mount=Mount((0.0, 0.0, 0.0)), stamps=stamps, y_up=True)
        assert [record.local_m for record in found.records] == [
            pytest.approx((0.2, 0.0, 0.5)),
            pytest.approx((0.4, 0.0, 0.5)),
        ]
        assert {record.time_source for record in found.records} == {"log stamp"}

    def test_an_image_that_a_model_does_not_name_is_a_row(self) -> None:
        poses = LocalPoseStream(
            "model", np.zeros(1, np.int64), np.zeros((1, 3)), np.array([[1.0, 0.0, 0.0, 0.0]]), "world", "", "camera",
            "rdf", ("DJI_0001.JPG",), np.zeros(1, np.int64),
        )  # fmt: skip
        found = placed(photos(np.array([1.0, 2.0])), log(positions=(), attitudes=(), exposures=(), poses=(poses,)))
        assert [bool(record.problem) for record in found.records] == [False, True]
        assert "has no entry for this photo" in found.records[1].problem
        assert found.used == {"flight.BIN"}

    def test_poses_of_named_images(self) -> None:
        rotation = (
            ENU_FROM_NED
            @ ned_from_frd(np.radians([10.0, 20.0]), np.radians([-30.0, -40.0]), np.zeros(2))
            @ FRD_FROM_RDF
        )
        poses = LocalPoseStream(
            "model", np.zeros(2, np.int64), np.array([[1.0, 2.0, 3.0], [4.0, 5.0, 6.0]]),
            quaternion_from_rotation(rotation), "world", "", "camera", "rdf", ("DJI_0002.JPG", "sub/DJI_0001.JPG"),
            np.zeros(2, np.int64),
        )  # fmt: skip
        found = placed(photos(np.array([1.0, 2.0])), log(positions=(), attitudes=(), exposures=(), poses=(poses,)))
        assert [record.local_m for record in found.records] == [(4.0, 5.0, 6.0), (1.0, 2.0, 3.0)]
        attitude = found.records[0].attitude
        assert attitude is not None
        assert (attitude.yaw_deg, attitude.pitch_deg) == pytest.approx((20.0, -40.0))

    def named(self, *names: str) -> FlightLog:
        n = len(names)
        poses = LocalPoseStream(
            "model", np.zeros(n, np.int64), np.arange(3.0 * n).reshape(n, 3), np.tile([1.0, 0.0, 0.0, 0.0], (n, 1)),
            "world", "", "camera", "rdf", names, np.zeros(n, np.int64),
        )  # fmt: skip
        return log(positions=(), attitudes=(), exposures=(), poses=(poses,))

    def placed_x(self, locations: Sequence[str], *names: str) -> list[float | None]:
        records = photos(np.arange(float(len(locations))))
        records = [replace(r, location=name, time=None) for r, name in zip(records, locations, strict=True)]
        found = placed(records, self.named(*names))
        return [None if record.local_m is None else record.local_m[0] for record in found.records]

    def test_namesakes_in_two_folders(self) -> None:
        cards = ["/c/100MEDIA/DJI_0001.JPG", "/c/101MEDIA/DJI_0001.JPG"]
        assert self.placed_x(cards, "101MEDIA/DJI_0001.JPG", "100MEDIA/DJI_0001.JPG") == [3.0, 0.0]
        assert self.placed_x(cards, "101MEDIA/DJI_0001.JPG") == [None, 0.0]
        # One name for both: it is one of them, and nobody can tell which.
        assert self.placed_x(cards, "DJI_0001.JPG") == [None, None]
        assert self.placed_x(["/c/DJI_0001.JPG"], "100MEDIA/DJI_0001.JPG", "101MEDIA/DJI_0001.JPG") == [None]

    def test_a_name_with_another_ending(self) -> None:
        assert self.placed_x(["/c/DJI_0001.JPG", "/c/DJI_0002.JPG"], "DJI_0002", "dji_0001.png") == [3.0, 0.0]


@pytest.mark.slow
def test_each_camera_of_a_log_takes_the_angles_of_its_own_gimbal() -> None:
    def pitch_and_notes(first_s, gimbals):
        cameras = (first_s, shots())
        events = [
            ExposureStream(f"CAM[{k}]", ns(cameras[k]), np.arange(len(cameras[k])), True, 0.001, gimbal=gimbals[k])
            for k in range(2)
        ]
        mounts = [attitudes("gimbal", pitch_deg=pitch, stream=f"MNT[{k}]") for k, pitch in enumerate((-90.0, -60.0))]
        mounts = [replace(mount, identity=StreamIdentity("MNT", instance=str(k))) for k, mount in enumerate(mounts)]
        found = placed(
            photos(shots(), 37.0), log(exposures=tuple(events), attitudes=(attitudes(), *mounts)), mount=Mount()
        )
        return round(found.records[0].attitude.pitch_deg), " ".join(found.notes)

    others_s = 10.0 + np.cumsum(np.random.default_rng(3).uniform(1.0, 4.0, 25))
    assert pitch_and_notes(others_s, ("MNT[0]", "MNT[1]")) == (-60, "")
    assert pitch_and_notes(others_s, ("MNT[1]", "MNT[0]")) == (-90, "")
    assert "MNT[0] is used, MNT[1] is not" in pitch_and_notes(others_s, ("", ""))[1]
    assert "MNT[0] is used, MNT[1] is not" in pitch_and_notes(shots(), ("MNT[0]", "MNT[1]"))[1]
