"""Streams between their samples, and the camera on its vehicle."""

from __future__ import annotations

from collections.abc import Sequence

import numpy as np
import pytest
from hypothesis import given
from hypothesis import strategies as st
from scipy.spatial.transform import Rotation, Slerp

from epitransfer.pipeline.core.geometry.rotations import (
    ned_from_frd,
    quaternion_from_rotation,
    rotation_from_vector,
    vector_from_rotation,
)
from epitransfer.pipeline.ingest.georeferencing.camera_pose import (
    interpolation_error,
    ned_from_gimbal,
    rotation_interpolation_error,
)
from epitransfer.pipeline.ingest.georeferencing.log_streams import Mount
from epitransfer.pipeline.inputs.readers.flight_log import AttitudeStream
from epitransfer.pipeline.inputs.readers.interpolation import find_brackets, interpolate, slerp

NS = 1_000_000_000


def at(*seconds: float) -> np.ndarray:
    return np.rint(np.array(seconds) * NS).astype(np.int64)


def sampled(seconds: Sequence[float], segment: Sequence[int] = ()) -> AttitudeStream:
    """A stream with these times; gaps above 1.5 s are not interpolated."""
    q_wxyz = np.tile([1.0, 0.0, 0.0, 0.0], (len(seconds), 1))
    return AttitudeStream("ATT", at(*seconds), q_wxyz, "vehicle", "ned", np.array(segment, np.int64))


class TestSeries:
    def test_between_samples_and_on_them(self) -> None:
        where = find_brackets(sampled([0, 1, 2, 3]), at(-0.1, 0.0, 0.25, 2.0, 3.0, 3.1))
        values = interpolate(np.array([0.0, 10.0, 30.0, 60.0]), where)
        assert where.known.tolist() == [False, True, True, True, True, False]
        assert values[1:5].tolist() == [0.0, 2.5, 30.0, 60.0]

    def test_never_across_a_gap_or_a_reset(self) -> None:
        where = find_brackets(sampled([0, 1, 5, 6, 7], [0, 0, 0, 1, 1]), at(0.5, 3.0, 5.5, 6.5, 5.0))
        assert where.known.tolist() == [True, False, False, True, True]

    def test_a_missing_sample_spoils_only_what_needs_it(self) -> None:
        where = find_brackets(sampled([0, 1, 2]), at(0.0, 0.5, 2.0))
        assert np.isnan(interpolate(np.array([1.0, np.nan, 3.0]), where)).tolist() == [False, True, False]

    def test_slerp_against_scipy(self) -> None:
        rng = np.random.default_rng(1)
        samples = Rotation.random(6, rng=rng)
        times = np.arange(6.0)
        asked = rng.uniform(0.0, 5.0, 40)
        q_xyzw = samples.as_quat()
        # Half of the samples under their other name: the short way round has to be found.
        q_wxyz = np.roll(q_xyzw, 1, axis=1) * np.where(np.arange(6) % 2, -1.0, 1.0)[:, None]
        found = slerp(q_wxyz, find_brackets(sampled(times.tolist()), at(*asked)))
        expected = Slerp(times, samples)(np.rint(asked * NS) / NS)
        apart = Rotation.from_quat(np.roll(found, -1, axis=1)) * expected.inv()
        assert np.abs(apart.magnitude()).max() < 1e-9

    def test_bend_of_a_parabola(self) -> None:
        times = np.arange(0.0, 10.0, 0.5)
        values = np.column_stack([times**2, 3.0 * times])
        where = find_brackets(sampled(times.tolist()), at(4.25))
        # The line from 4 to 4.5 misses the parabola by half the second difference's quarter.
        missed = interpolate(values, where)[0, 0] - 4.25**2
        told = interpolation_error(values, where)
        assert told[0] == pytest.approx((missed, 0.0))

    @pytest.mark.parametrize("odd", ["gap", "reset", "twice"])
    def test_bend_is_not_taken_across_what_is_no_curve(self, odd: str) -> None:
        times = np.arange(0.0, 10.0, 0.5)
        if odd == "twice":
            times[10] = times[9]
        values, segment = 3.0 * times[:, None], np.zeros(len(times), np.int64)
        if odd == "gap":
            times[10:] += 7.0
        if odd != "twice":
            values[10:] += 50.0
        if odd == "reset":
            segment[10:] = 1
        where = find_brackets(sampled(times.tolist(), segment.tolist()), at(times[10] + 0.2, times[8] + 0.2))
        assert where.known.all()
        assert np.abs(interpolation_error(values, where)).max() == pytest.approx(0.0, abs=1e-9)

    def test_what_slerp_misses_of_a_turn_that_speeds_up(self) -> None:
        times = np.arange(0.0, 5.0, 0.5)
        q = quaternion_from_rotation(ned_from_frd(0.4 * times**2, np.zeros(10), np.zeros(10)))
        where = find_brackets(sampled(times.tolist()), at(2.25))
        yaw = 2.0 * np.arctan2(*slerp(q, where)[0, [3, 0]])
        missed = abs(yaw - 0.4 * 2.25**2)
        told = rotation_interpolation_error(q, where)[0]
        assert told == pytest.approx(missed)

    @given(st.lists(st.floats(-3.1, 3.1), min_size=3, max_size=3))
    def test_rotation_vectors_come_back(self, vector: list[float]) -> None:
        rotation = rotation_from_vector(np.array(vector))
        again = rotation_from_vector(vector_from_rotation(rotation))
        assert np.allclose(again, rotation, atol=1e-9)


class TestMount:
    def test_facts_a_pilot_can_check(self) -> None:
        # Heading east, level, camera straight down: the top of the image is east, its right edge south.
        body = ned_from_frd(np.radians(90.0), 0.0, 0.0)
        down = Mount((0.0, float(np.radians(-90.0)), 0.0)).body_from_sensor
        assert down is not None
        axis, right, image_down = (body @ down).T
        assert np.allclose(axis, (0, 0, 1), atol=1e-12)
        assert np.allclose(right, (1, 0, 0) * np.array(-1.0), atol=1e-12)
        assert np.allclose(image_down, (0, -1, 0), atol=1e-12)

    def test_heading_of_a_body_pointing_down(self) -> None:
        straight = ned_from_frd(np.radians([50.0]), np.radians([-90.0]), np.radians([0.0]))
        heading = ned_from_gimbal(np.eye(3), "heading", straight)
        assert np.allclose(heading, ned_from_frd(np.radians([50.0]), 0.0, 0.0), atol=1e-9)
