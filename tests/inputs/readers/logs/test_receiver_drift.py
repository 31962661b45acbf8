"""The drift of a receiver, from its fixes and its velocities."""

import numpy as np
import pytest
from scipy.signal import lfilter

from epitransfer.pipeline.core.geodesy.enu import EnuFrame
from epitransfer.pipeline.inputs.readers.flight_log import PositionStream
from epitransfer.pipeline.inputs.readers.receiver_drift import convert_course, measure_drift_m

STEP_S = 0.2


def fly(drift_m, seconds=900.0, jitter_s=0.0):
    """Strips of 30 s at 8 m/s, with turns between them."""
    rng = np.random.default_rng(4)
    time_s = np.arange(0.0, seconds, STEP_S)
    course_deg = 30.0 + 180.0 * (time_s // 36.0 + np.clip((time_s % 36.0 - 30.0) / 6.0, 0.0, 1.0))
    velocity = convert_course(np.full(len(time_s), 8.0), course_deg)
    way_m = np.cumsum(np.vstack([(0.0, 0.0), STEP_S * (velocity[1:] + velocity[:-1]) / 2.0]), axis=0)
    kept = np.exp(-STEP_S / 60.0)
    error_m = lfilter([drift_m * np.sqrt(1.0 - kept**2)], [1.0, -kept], rng.normal(size=way_m.shape), axis=0)
    places_m = np.column_stack([way_m + error_m, np.zeros(len(time_s))])
    latitude, longitude, _ = EnuFrame(47.0, 8.0, 0.0).geodetic_from_enu(places_m)
    logged_ns = (1e9 * (time_s + rng.uniform(0.0, jitter_s, len(time_s)))).astype(np.int64)
    return PositionStream("GPS", logged_ns, latitude, longitude), velocity


@pytest.mark.parametrize("drift_m", [0.2, 0.9])
def test_the_velocities_show_it_also_if_the_times_are_rough(drift_m):
    assert measure_drift_m(*fly(drift_m, jitter_s=0.08)) == pytest.approx(drift_m, rel=0.2)


def test_a_short_log_or_one_without_velocities_shows_none():
    assert np.isnan(measure_drift_m(*fly(0.5, seconds=20.0)))
    fixes, velocity = fly(0.5)
    assert np.isnan(measure_drift_m(fixes, 0.0 * velocity))
    assert np.isnan(measure_drift_m(fixes, np.nan * velocity))
