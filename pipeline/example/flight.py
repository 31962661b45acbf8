"""The simulated flight: its path, the errors of its log, and the log's streams."""

from __future__ import annotations

from dataclasses import dataclass, replace
from datetime import UTC, datetime, timedelta

import numpy as np
from scipy.interpolate import CubicHermiteSpline, CubicSpline

from epitransfer.pipeline.core.geometry.arrays import Floats
from epitransfer.pipeline.core.geometry.rotations import ENU_FROM_NED, enu_from_cam, ned_from_frd
from epitransfer.pipeline.example.site import FLIGHT_HEADING_RAD, Site, Terrain, enu_from_flight_axes, navd88_height

# Not a whole second, because readers take a clock with zero fractions for one without fractions.
FIRST_EXPOSURE = datetime(2024, 6, 1, 15, 0, 0, 340_000, tzinfo=UTC)
FORWARD, SIDEWAYS = "forward", "sideways"
ABOVE_GROUND_M = 31.0
SPACING_M = 5.0
PITCH_RAD = np.radians(-20.0)
FEWEST_FRAMES = 4
_INTERVAL_S = 2.0
_TURN_S = 40.0
_FORWARD_SHARE = 14.0 / 24.0
# Start of the sideways leg, forward and right of the flight's start.
_SIDEWAYS_START_M = (6.0, -22.0)


@dataclass(frozen=True, slots=True)
class PlantedErrors:
    """The errors of real flights that a synthetic flight has beside the noise of its poses."""

    lens: bool = True  # the calibration in the photos and files differs from the true lens
    drift: bool = True  # positions drift slowly
    shutter: bool = True  # rows are exposed one after the other, while the drone flies


ALL_ERRORS, NO_ERRORS = PlantedErrors(), PlantedErrors(lens=False, drift=False, shutter=False)
# Time from the exposure of the first row to that of the last.
READOUT_S = 0.027


@dataclass(frozen=True, slots=True)
class PoseNoise:
    """One sigma of the errors in a log; the default is a consumer drone with a gimbal."""

    yaw_deg: float = 0.25  # heading error per frame
    pitch_deg: float = 0.08  # pitch error per frame
    roll_deg: float = 0.08  # roll error per frame
    position_m: float = 0.053  # position error per frame and axis
    common_yaw_deg: float = 0.25  # heading error of the whole flight
    common_position_m: float = 0.25  # position error of the whole flight, per axis
    drift_m: float = 0.3  # slowly changing position error, per axis (a Gauss-Markov process)
    drift_s: float = 60.0  # its correlation time


CONSUMER_DRONE = PoseNoise()


@dataclass(frozen=True, slots=True)
class Trajectory:
    """Camera poses in order of time, at the exposure of the middle row."""

    time_s: Floats  # (n,) since `FIRST_EXPOSURE`
    leg: tuple[str, ...]  # n times FORWARD or SIDEWAYS
    centre_in_enu_m: Floats  # (n, 3) camera centres
    # (n, 3) yaw (from the frame's north), pitch and roll of the gimbal
    angles_rad: Floats
    velocity_m_s: Floats  # (n, 3) ENU

    def __len__(self) -> int:
        return len(self.time_s)

    @property
    def rotation_enu_from_cam(self) -> Floats:
        """(n, 3, 3) attitudes, camera axes RDF."""
        return enu_from_cam(*self.angles_rad.T)

    def exposure(self, index: int) -> datetime:
        """The UTC of a frame."""
        return FIRST_EXPOSURE + timedelta(seconds=float(self.time_s[index]))


def frame_id(index: int) -> str:
    """The name of a frame, as DJI writes it."""
    return f"DJI_{index + 1:04d}"


def simulate_trajectory(terrain: Terrain, frames: int, seed: int) -> Trajectory:
    """The true poses of a flight: level, camera 20 degrees down, 5 m between frames; forward, then sideways."""
    forward = min(max(round(frames * _FORWARD_SHARE), 2), frames - 2)
    rng = np.random.default_rng([seed, 2])
    step = np.arange(frames, dtype=np.float64)
    sideways = step >= forward
    along = np.where(sideways, _SIDEWAYS_START_M[0], SPACING_M * step)
    across = np.where(sideways, _SIDEWAYS_START_M[1] + SPACING_M * (step - forward), 0.0)
    unsteady = rng.normal(0.0, 1.0, (frames, 6)) * (0.15, 0.15, 0.3, *np.radians((1.0, 0.6, 0.4)))
    level = enu_from_flight_axes(np.column_stack([along, across]) + unsteady[:, :2])
    up = float(terrain.height(0.0, 0.0)) + ABOVE_GROUND_M + unsteady[:, 2]
    speed = enu_from_flight_axes(np.where(sideways[:, None], (0.0, 1.0), (1.0, 0.0)) * (SPACING_M / _INTERVAL_S))
    return Trajectory(
        time_s=_INTERVAL_S * step + np.where(sideways, _TURN_S, 0.0),
        leg=tuple(SIDEWAYS if s else FORWARD for s in sideways),
        centre_in_enu_m=np.column_stack([level, up]),
        angles_rad=unsteady[:, 3:] + (FLIGHT_HEADING_RAD, PITCH_RAD, 0.0),
        velocity_m_s=np.column_stack([speed, np.zeros(frames)]),
    )


def logged_poses(true_poses: Trajectory, noise: PoseNoise, seed: int) -> Trajectory:
    """The poses with the errors that the photos and the log of such a flight have."""
    rng, n = np.random.default_rng([seed, 3]), len(true_poses)
    own_m = rng.normal(0.0, 1.0, (n, 3)) * noise.position_m
    own_deg = rng.normal(0.0, 1.0, (n, 3)) * (noise.yaw_deg, noise.pitch_deg, noise.roll_deg)
    common_m = rng.normal(0.0, 1.0, 3) * noise.common_position_m
    common_deg = np.array([rng.normal(0.0, 1.0) * noise.common_yaw_deg, 0.0, 0.0])
    drift_m = rng.normal(0.0, 1.0, (n, 3)) * noise.drift_m
    for i, kept in enumerate(np.exp(-np.diff(true_poses.time_s) / noise.drift_s), start=1):
        drift_m[i] = kept * drift_m[i - 1] + np.sqrt(1.0 - kept**2) * drift_m[i]
    return replace(
        true_poses,
        centre_in_enu_m=true_poses.centre_in_enu_m + own_m + common_m + drift_m,
        angles_rad=true_poses.angles_rad + np.radians(own_deg + common_deg),
    )


# From the antenna to the camera: forward, right, down.
LEVER_ARM_M = (0.12, 0.03, 0.18)
# Time from the autopilot's boot to the first exposure.
BOOTED_BEFORE_S = 75.0
_BEFORE_S, _AFTER_S = 6.0, 4.0
_POSITION_HZ, _ATTITUDE_HZ, _RECEIVER_HZ = 10.0, 50.0, 5.0
# Triggers without a photo, in seconds after the first exposure, outside the regular interval.
EXTRA_TRIGGERS_S = (-3.3, 36.7)
SIGMA_HORIZONTAL_M, SIGMA_VERTICAL_M = 0.39, 0.39


@dataclass(frozen=True, slots=True)
class SimulatedLog:
    """Streams of a flight; all times are seconds since the autopilot's boot."""

    boot_utc_ns: int  # UTC of the boot, ns since 1970
    position_s: Floats  # (n,) times of the positions
    latitude_deg: Floats  # (n,) of the antenna
    longitude_deg: Floats  # (n,) of the antenna
    ellipsoidal_m: Floats  # (n,) of the antenna
    amsl_m: Floats  # (n,) of the antenna, above NAVD 88
    above_home_m: Floats  # (n,) of the antenna
    velocity_ned_m_s: Floats  # (n, 3)
    gnss_rows: tuple[int, ...]  # indices of the positions that the GNSS receiver reports
    attitude_s: Floats  # (m,) times of the attitudes
    vehicle_rad: Floats  # (m, 3) yaw from true north, pitch, roll of the body
    gimbal_rad: Floats  # (m, 3) yaw from true north, pitch, roll of the optical axis; (0, 3) without a gimbal
    trigger_s: Floats  # (k,) times of all triggers, with and without a photo

    def utc_ns(self, seconds_since_boot: Floats) -> np.ndarray:
        """Converts times since boot to UTC, ns since 1970."""
        return self.boot_utc_ns + np.rint(np.asarray(seconds_since_boot) * 1e9).astype(np.int64)


def simulate_log(site: Site, logged: Trajectory) -> SimulatedLog:
    """Simulates the log's streams from the logged poses, which include noise.

    The path is a smooth curve through the logged poses, so interpolation at the exposures gives the poses in the tags
    of the photos.
    """
    times = logged.time_s
    begin, end = times[0] - _BEFORE_S, times[-1] + _AFTER_S
    position_s = np.arange(begin, end, 1.0 / _POSITION_HZ) + 0.013
    attitude_s = np.arange(begin, end, 1.0 / _ATTITUDE_HZ) + 0.007
    # Before the first exposure and after the last one, the aircraft flies straight on with the same attitude.
    knots_s = np.concatenate([[times[0] - 60.0], times, [times[-1] + 60.0]])
    rows = [0, *range(len(times)), -1]
    knots, velocities = logged.centre_in_enu_m[rows], logged.velocity_m_s[rows]
    knots[0] -= 60.0 * velocities[0]
    knots[-1] += 60.0 * velocities[-1]
    centre = CubicHermiteSpline(knots_s, knots, velocities)
    angles = CubicSpline(knots_s, logged.angles_rad[rows], bc_type="clamped")

    def body_rad(time_s: Floats) -> Floats:
        """Yaw, pitch and roll of the body, (n, 3): heading close to the gimbal's, nose down, swaying."""
        sway = np.radians(2.0)
        yaw = angles(time_s)[:, 0] + sway * np.sin(0.5 * time_s)
        pitch = np.radians(-4.0) + sway * np.sin(0.7 * time_s)
        return np.column_stack([yaw, pitch, sway * np.sin(0.9 * time_s + 1.0)])

    antenna = centre(position_s) - ned_from_frd(*body_rad(position_s).T) @ np.array(LEVER_ARM_M) @ ENU_FROM_NED.T
    velocity = np.gradient(antenna, position_s, axis=0)
    latitude, longitude, height = site.frame.geodetic_from_enu(antenna)
    shots = np.concatenate([times, times[0] + np.array(EXTRA_TRIGGERS_S)])
    booted = FIRST_EXPOSURE - timedelta(seconds=BOOTED_BEFORE_S)
    every = round(_POSITION_HZ / _RECEIVER_HZ)
    return SimulatedLog(
        boot_utc_ns=round(booted.timestamp() * 1000.0) * 1_000_000,
        position_s=position_s + BOOTED_BEFORE_S,
        latitude_deg=latitude,
        longitude_deg=longitude,
        ellipsoidal_m=height,
        amsl_m=np.asarray(navd88_height(height)),
        above_home_m=antenna[:, 2] - float(site.terrain.height(0.0, 0.0)),
        velocity_ned_m_s=velocity @ ENU_FROM_NED,
        gnss_rows=tuple(range(0, len(position_s), every)),
        attitude_s=attitude_s + BOOTED_BEFORE_S,
        vehicle_rad=body_rad(attitude_s),
        gimbal_rad=angles(attitude_s),
        trigger_s=np.sort(shots) + BOOTED_BEFORE_S,
    )
