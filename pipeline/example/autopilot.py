"""What an autopilot knows of a flight: late fixes, a filter that makes up for that, and its own source of height.

The delays are like those in flown logs of ArduCopter: its parameters assume 0.12 s, but the fixes are younger, and its
filter is ahead of them by about their age.
"""

from __future__ import annotations

from dataclasses import dataclass, replace

import numpy as np
from scipy.interpolate import CubicSpline
from scipy.ndimage import gaussian_filter1d

from epitransfer.pipeline.core.geodesy.enu import EnuFrame
from epitransfer.pipeline.core.geometry.arrays import Floats
from epitransfer.pipeline.core.geometry.rotations import ENU_FROM_NED, ned_from_frd
from epitransfer.pipeline.example.flight import SIGMA_HORIZONTAL_M, SIGMA_VERTICAL_M, SimulatedLog
from epitransfer.pipeline.inputs.readers.flight_log import HeightSource

# The filter averages the errors of the fixes over about this time.
_SMOOTHING_S = 1.0
# The receiver's height swings about that of the barometer: amplitude and period.
_SWING_M, _SWING_S = 0.5, 150.0


@dataclass(frozen=True, slots=True)
class SimulatedReceiver:
    """A GNSS receiver."""

    sigma_m: tuple[float, float] = (SIGMA_HORIZONTAL_M, SIGMA_VERTICAL_M)  # As it states them: horizontal, vertical
    is_rtk: bool = False
    delay_s: float = 0.055  # The true age of a fix at its arrival
    antenna_m: tuple[float, float, float] = (0.0, 0.0, 0.0)  # From the recorded positions: forward, right, down
    error_m: Floats | float = 0.0  # (n, 3) ENU, at the recorded positions


@dataclass(frozen=True, slots=True)
class SimulatedAutopilot:
    """The equipment and the settings of a vehicle."""

    receivers: tuple[SimulatedReceiver, ...] = (SimulatedReceiver(),)
    in_use: int = 0  # The receiver that the filter follows
    assumed_delay_s: float = 0.12  # Of the fixes, by the parameters
    applied_delay_s: float = 0.055  # The part of it that the filter makes up for
    height_source: HeightSource = HeightSource.BAROMETER
    height_error_m: Floats | float = 0.0  # (n,) of that sensor, if it is not the receiver
    has_hot_shoe: bool = True
    shutter_lag_s: Floats | float = 0.12  # (k,) from each trigger command to the exposure

    def fixes(self, recording: SimulatedLog, number: int) -> SimulatedLog:
        """The flight with the positions that arrive from a receiver."""
        receiver = self.receivers[number]
        angles = CubicSpline(recording.attitude_s, np.unwrap(recording.vehicle_rad, axis=0))(recording.position_s)
        antenna_m = ned_from_frd(*angles.T) @ np.array(receiver.antenna_m) @ ENU_FROM_NED.T
        return _delay(recording, antenna_m + receiver.error_m, receiver.delay_s)

    def filtered(self, recording: SimulatedLog) -> SimulatedLog:
        """The flight with the positions of the filter."""
        receiver, step_s = self.receivers[self.in_use], float(np.median(np.diff(recording.position_s)))
        error_m = np.broadcast_to(receiver.error_m, (len(recording.position_s), 3))
        error_m = gaussian_filter1d(error_m, _SMOOTHING_S / step_s, axis=0)
        if self.height_source is not HeightSource.RECEIVER:
            error_m[:, 2] = self.height_error_m
        return _delay(recording, error_m, receiver.delay_s - self.applied_delay_s)

    def commands_s(self, recording: SimulatedLog) -> Floats:
        """(k,) times of the trigger commands."""
        return recording.trigger_s - self.shutter_lag_s


def equip_example(recording: SimulatedLog) -> SimulatedAutopilot:
    """The autopilot of the example. Its recording has the errors of a filter already, with barometric heights."""
    error_m = np.zeros((len(recording.position_s), 3))
    error_m[:, 2] = _SWING_M * np.sin(2.0 * np.pi * recording.position_s / _SWING_S)
    return SimulatedAutopilot((SimulatedReceiver(error_m=error_m),))


def _delay(recording: SimulatedLog, offset_m: Floats, delay_s: float) -> SimulatedLog:
    """The flight with its positions moved by (n, 3) ENU, and each replaced by an earlier one."""
    if not (delay_s or offset_m.any()):
        return recording
    time_s = recording.position_s
    place = recording.latitude_deg, recording.longitude_deg, recording.ellipsoidal_m
    frame = EnuFrame(float(place[0][0]), float(place[1][0]), float(place[2][0]))
    earlier_m = CubicSpline(time_s, frame.enu_from_geodetic(*place) + offset_m)(time_s - delay_s)
    latitude_deg, longitude_deg, ellipsoidal_m = frame.geodetic_from_enu(earlier_m)
    raised_m = ellipsoidal_m - recording.ellipsoidal_m
    return replace(
        recording,
        latitude_deg=latitude_deg,
        longitude_deg=longitude_deg,
        ellipsoidal_m=ellipsoidal_m,
        amsl_m=recording.amsl_m + raised_m,
        above_home_m=recording.above_home_m + raised_m,
        velocity_ned_m_s=CubicSpline(time_s, recording.velocity_ned_m_s)(time_s - delay_s),
    )
