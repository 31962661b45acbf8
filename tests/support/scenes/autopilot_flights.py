"""A copter with a fixed camera flies a grid, an orbit or a strip in gusty wind; its photos, and its log in any format.

One set of photos serves many logs, which differ in their equipment and their errors.
"""

from __future__ import annotations

from dataclasses import dataclass, replace
from datetime import timedelta
from functools import cached_property
from pathlib import Path

import numpy as np
import pandas as pd
from scipy.interpolate import CubicSpline
from scipy.ndimage import gaussian_filter1d

from epitransfer.pipeline.core.geodesy.crs import CrsTransform
from epitransfer.pipeline.core.geometry.arrays import Floats
from epitransfer.pipeline.core.geometry.cameras import Camera
from epitransfer.pipeline.core.geometry.datum import SCALE
from epitransfer.pipeline.core.geometry.rotations import ENU_FROM_NED, FRD_FROM_RDF, ned_from_frd
from epitransfer.pipeline.core.points.geoparquet import PointDataset
from epitransfer.pipeline.example.autopilot import SimulatedAutopilot, SimulatedReceiver
from epitransfer.pipeline.example.dataflash_log import encode_dataflash, resample_attitudes
from epitransfer.pipeline.example.example import CLOCK_ERROR_S, camera_yaml
from epitransfer.pipeline.example.flight import FIRST_EXPOSURE, SimulatedLog, frame_id
from epitransfer.pipeline.example.photos import save_untagged_photo
from epitransfer.pipeline.example.renderer import CAMERA, Renderer, Shader, add_sensor_noise, camera_rays
from epitransfer.pipeline.example.site import ORIGIN, UNDULATION_M, Site, enu_from_flight_axes, grid_from_enu
from epitransfer.pipeline.example.survey import simulate_lidar_survey
from epitransfer.pipeline.inputs.readers.flight_log import HeightSource
from tests.support.files.lidar_files import write_tile
from tests.support.files.simulated_tlog import encode_tlog
from tests.support.files.simulated_ulog import encode_ulog

LAYOUTS, FORMATS = ("grid", "orbit", "strip"), ("BIN", "tlog", "ulg")
LENS = CAMERA.resize(640, 480)
_STEP_S, _BOOTED_S, _GRAVITY_M_S2 = 0.1, 60.0, 9.81
_HEIGHT_M, _SPEED_M_S, _RADIUS_M = 32.0, 5.0, 28.0
_STRIP_M, _APART_M, _RUN_UP_M = 40.0, 13.0, 14.0
# Forward and right of the start of the example: among its houses.
_MIDDLE_M = (45.0, 0.0)
_PLAIN_M, _RTK_M = (1.2, 1.8), (0.02, 0.03)


def _wander(rng: np.random.Generator, time_s: Floats, holds_s: float, axes: int = 3) -> Floats:
    """(n, axes) a Gauss-Markov process of size 1."""
    values, kept = rng.normal(size=(len(time_s), axes)), np.exp(-_STEP_S / holds_s)
    for k in range(1, len(values)):
        values[k] = kept * values[k - 1] + np.sqrt(1.0 - kept**2) * values[k]
    return values


def _plan(layout: str) -> tuple[Floats, Floats]:
    """The corners (k, 2) of the way, m, and the distances along it at which photos are taken."""
    if layout == "orbit":
        angles = np.linspace(-0.5, 2.0 * np.pi + 0.3, 200)
        return _RADIUS_M * np.column_stack([np.cos(angles), np.sin(angles)]), _RADIUS_M * (0.5 + np.arange(20) * 0.314)
    strips, length_m = (3, _STRIP_M) if layout == "grid" else (1, 2.0 * _STRIP_M)
    half_m, corners, photos_m = length_m / 2.0 + _RUN_UP_M, [], []
    for k in range(strips):
        corners += [((-1) ** k * end * half_m, (k - (strips - 1) / 2.0) * _APART_M) for end in (-1, 1)]
        photos_m += [*(k * (2.0 * half_m + _APART_M) + _RUN_UP_M + np.arange(0.0, length_m + 1.0, 8.0))]
    return np.array(corners), np.array(photos_m)


@dataclass(frozen=True)
class CopterFlight:
    """The truth of a flight."""

    layout: str
    site: Site
    time_s: Floats  # (n,) since boot
    centre_m: Floats  # (n, 3) of the camera, ENU
    body_rad: Floats  # (n, 3) yaw, pitch, roll
    mount_rad: Floats  # (3,) the same of the camera on the body
    exposure_s: Floats  # (k,)

    @classmethod
    def fly(cls, layout: str, seed: int) -> CopterFlight:
        """The strips have a random direction."""
        rng, site = np.random.default_rng([seed, LAYOUTS.index(layout)]), Site.from_seed(seed)
        corners, photos_m = _plan(layout)
        along_m = np.concatenate([[0.0], np.cumsum(np.linalg.norm(np.diff(corners, axis=0), axis=1))])
        time_s = np.arange(0.0, along_m[-1] / _SPEED_M_S, _STEP_S)
        level_m = np.column_stack([np.interp(_SPEED_M_S * time_s, along_m, values) for values in corners.T])
        turn = rng.uniform(0.0, 2.0 * np.pi)
        level_m = gaussian_filter1d(level_m, 1.0 / _STEP_S, axis=0, mode="nearest") @ ned_from_frd(turn, 0, 0)[:2, :2]
        heading = -level_m if layout == "orbit" else np.gradient(level_m, axis=0)
        yaw = np.unwrap(np.arctan2(*heading.T))
        middle_m = enu_from_flight_axes(np.array(_MIDDLE_M))
        gusts_m = gaussian_filter1d(_wander(rng, time_s, 3.0), 0.8 / _STEP_S, axis=0) * (0.3, 0.3, 0.2)
        up_m = np.full(len(time_s), float(site.terrain.height(*middle_m)) + _HEIGHT_M)
        centre_m = np.column_stack([level_m + middle_m, up_m]) + gusts_m
        # A copter leans into its acceleration, and against the drag of the air.
        velocity = np.gradient(centre_m[:, :2], _STEP_S, axis=0)
        wind = rng.normal(0.0, 3.0, 2) + gaussian_filter1d(_wander(rng, time_s, 2.0, 2), 0.5 / _STEP_S, axis=0)
        east, north = ((np.gradient(velocity, _STEP_S, axis=0) + 0.2 * (velocity - wind)) / _GRAVITY_M_S2).T
        pitch, roll = -east * np.sin(yaw) - north * np.cos(yaw), east * np.cos(yaw) - north * np.sin(yaw)
        mount_rad = np.radians([0.0, pitch_of_mount(layout), 0.0])
        # Irregular intervals tell the photos apart.
        exposure_s = _BOOTED_S + photos_m / _SPEED_M_S + rng.uniform(-0.3, 0.3, len(photos_m))
        body_rad = np.column_stack([yaw, pitch, roll])
        return cls(layout, site, _BOOTED_S + time_s, centre_m, body_rad, mount_rad, exposure_s)

    @cached_property
    def poses(self) -> tuple[Floats, Floats]:
        """enu_from_cam (k, 3, 3) and centres (k, 3) at the exposures. The camera is a degree askew in its mount."""
        askew = ned_from_frd(*np.radians(np.random.default_rng(self.site.seed).normal(0.0, 1.0, 3)))
        body = ned_from_frd(*CubicSpline(self.time_s, self.body_rad)(self.exposure_s).T)
        rotation = ENU_FROM_NED @ body @ askew @ ned_from_frd(*self.mount_rad) @ FRD_FROM_RDF
        return rotation, CubicSpline(self.time_s, self.centre_m)(self.exposure_s)

    def write_photos(self, folder: Path) -> None:
        """Renders the photos into a new folder."""
        folder.mkdir(parents=True)
        renderer = Renderer(LENS, camera_rays(LENS), Shader.from_site(self.site))
        for k, (rotation, centre_m) in enumerate(zip(*self.poses, strict=True)):
            image = add_sensor_noise(renderer.render(rotation, centre_m)[0], np.random.default_rng(k))
            shown = FIRST_EXPOSURE + timedelta(seconds=self.exposure_s[k] + CLOCK_ERROR_S)
            save_untagged_photo(folder / f"{frame_id(k)}.JPG", image, LENS, shown)

    def write_survey(self, file: Path) -> None:
        """Scans the site into one tile, with ellipsoidal heights."""
        returns = simulate_lidar_survey(self.site)
        xyz = grid_from_enu(self.site.frame, returns.p_in_enu_m)
        xyz[:, 2] += UNDULATION_M
        write_tile(file, xyz, "EPSG:32617", classification=returns.classification.astype(np.uint8))

    def record(self, rng: np.random.Generator, lever_arm_m: Floats) -> SimulatedLog:
        """The true path of the body's origin, and attitudes with the errors of a compass and a filter."""
        origin_m = self.centre_m - ned_from_frd(*self.body_rad.T) @ lever_arm_m @ ENU_FROM_NED.T
        latitude, longitude, height_m = self.site.frame.geodetic_from_enu(origin_m)
        errors_deg = _wander(rng, self.time_s, 20.0) * (0.5, 0.1, 0.1) + (rng.normal(0.0, 2.0), 0.0, 0.0)
        return SimulatedLog(
            boot_utc_ns=round(FIRST_EXPOSURE.timestamp() * 1e3) * 1_000_000,
            position_s=self.time_s,
            latitude_deg=latitude,
            longitude_deg=longitude,
            ellipsoidal_m=height_m,
            amsl_m=height_m - UNDULATION_M,
            above_home_m=origin_m[:, 2] - origin_m[0, 2] + _HEIGHT_M,
            velocity_ned_m_s=np.gradient(origin_m, _STEP_S, axis=0) @ ENU_FROM_NED,
            gnss_rows=tuple(range(0, len(self.time_s), 2)),
            attitude_s=self.time_s,
            vehicle_rad=self.body_rad + np.radians(errors_deg),
            gimbal_rad=np.zeros((0, 3)),
            trigger_s=self.exposure_s,
        )

    def measure_errors(self, run: Path, scale: float = 1.0) -> tuple[Floats, Floats]:
        """(n, 3) errors of the points of a run against the places that their pixels show, and their sigmas."""
        points = pd.read_parquet(run / "points")
        to_map, errors = CrsTransform(PointDataset(run / "points").crs, ORIGIN, geoid=UNDULATION_M), []
        for name, some in points.groupby("frame_id"):
            rotation, centre_m = (values[int(name[-4:]) - 1] for values in self.poses)
            rays = LENS.rays(some[["u", "v"]].to_numpy(np.float64)) @ rotation.T
            true_m = centre_m + rays * self.site.cast(centre_m, rays).distance[:, None]
            off_m = some[["x", "y", "z"]].to_numpy() - to_map.crs_from_enu(scale * true_m)
            errors.append(np.hstack([off_m, some[["sigma_x_m", "sigma_y_m", "sigma_z_m"]]]))
        off_m, sigma_m = np.hsplit(np.concatenate(errors), 2)
        return off_m, sigma_m

    def list_depth_errors(self, run: Path) -> Floats:
        """(n,) errors of the kept depths of a run against those that their pixels show, as shares."""
        depths = pd.read_parquet(run / "depths").query("kept and method == 'epitransfer'")
        errors = []
        for name, some in depths.groupby("frame_id"):
            rotation, centre_m = (values[int(name[-4:]) - 1] for values in self.poses)
            rays = LENS.rays(some[["u", "v"]].to_numpy(np.float64)) @ rotation.T
            errors.append(some.depth_m.to_numpy() / self.site.cast(centre_m, rays).distance - 1.0)
        return np.concatenate(errors)

    def measure_scale(self, run: Path) -> tuple[float, float]:
        """The error of the scale of a run, by its cameras, and the stated sigma; both are shares."""
        poses = pd.read_parquet(run / "poses.parquet")
        true_m = self.poses[1][[int(name[-4:]) - 1 for name in poses.frame_id]]
        mapped_m = poses[["east_m", "north_m", "up_m"]].to_numpy()
        error = np.linalg.norm(mapped_m.std(axis=0)) / np.linalg.norm(true_m.std(axis=0)) - 1.0
        return float(error), float(np.sqrt(PointDataset(run / "points").datum.covariance[SCALE, SCALE]))


def _draw_calibration(rng: np.random.Generator) -> Camera:
    """The lens with the errors of a calibration: 0.2 % of the focal length, 1 px of the centre, 0.3 px in a corner."""
    zoom, (right_px, down_px) = rng.normal(1.0, 0.002), rng.normal(0.0, 1.0, 2)
    distortion = np.add(LENS.distortion, rng.normal() * np.array([0.003, -0.002, 0.0001, -0.00005, 0.0]))
    centre = {"cx": LENS.cx + right_px, "cy": LENS.cy + down_px}
    return replace(LENS, fx=zoom * LENS.fx, fy=zoom * LENS.fy, **centre, distortion=tuple(distortion.tolist()))


def pitch_of_mount(layout: str) -> float:
    """As the user states it, deg."""
    return -50.0 if layout == "orbit" else -90.0


@dataclass(frozen=True, slots=True)
class Equipment:
    """What a copter carries, and how it logs."""

    log_format: str = "BIN"
    has_rtk: bool = True
    port: int | None = None  # Of its best receiver, if it has a second, plain one
    height_source: HeightSource = HeightSource.BAROMETER
    delay_s: float = 0.12  # The true age of the fixes
    has_hot_shoe: bool = True
    is_lever_arm_measured: bool = True  # To 1.5 cm; otherwise the user states none

    def write_inputs(self, flight: CopterFlight, folder: Path, seed: int) -> list[str | Path]:
        """Draws the errors, and writes the log and the calibration; returns the arguments of `run` for them."""
        rng = np.random.default_rng([seed, 11])
        lever_arm_m = rng.normal(0.0, 0.1, 3)
        recording, autopilot = flight.record(rng, lever_arm_m), self._equip(flight, rng)
        if self.log_format == "tlog":
            # A radio link carries positions at 2.5 Hz and attitudes at 4 Hz.
            recording = replace(resample_attitudes(recording, 0.25), gnss_rows=recording.gnss_rows[::2])
        encode = {"BIN": encode_dataflash, "tlog": encode_tlog, "ulg": encode_ulog}[self.log_format]
        (log := folder / f"flight.{self.log_format}").write_bytes(encode(recording, autopilot))
        stated_m = (lever_arm_m + rng.normal(0.0, 0.015, 3)) * self.is_lever_arm_measured
        mount = f"{{pitch_deg={pitch_of_mount(flight.layout)}, lever_arm_m={stated_m.round(3).tolist()}}}"
        (camera := folder / "camera.yaml").write_text(camera_yaml(_draw_calibration(rng)), encoding="utf-8")
        return ["--logs", log, "--camera", camera, "--set", f"ingest.mount={mount}"]

    def _equip(self, flight: CopterFlight, rng: np.random.Generator) -> SimulatedAutopilot:
        receivers = [self._draw_receiver(flight, rng, is_rtk=self.has_rtk)]
        if self.port is not None:
            receivers.insert(1 - self.port, self._draw_receiver(flight, rng, is_rtk=False))
        # The filter sets the height of its origin by an early fix, before RTK has begun.
        origin_m = rng.normal(0.0, _PLAIN_M[1])
        height_error_m = origin_m + rng.normal(0.0, 0.015) * _HEIGHT_M + 0.25 * _wander(rng, flight.time_s, 100.0)[:, 0]
        if self.height_source is HeightSource.RANGE_FINDER:
            ground_m = flight.site.terrain.height(*flight.centre_m[:, :2].T)
            height_error_m = origin_m + ground_m[0] - ground_m
        lag_s = rng.uniform(0.02, 0.2) + rng.normal(0.0, rng.uniform(0.005, 0.04), len(flight.exposure_s))
        autopilot = SimulatedAutopilot(
            tuple(receivers),
            self.port or 0,
            height_source=self.height_source,
            height_error_m=height_error_m,
            has_hot_shoe=self.has_hot_shoe,
            shutter_lag_s=np.abs(lag_s),
        )
        return replace(autopilot, assumed_delay_s=0.11, applied_delay_s=0.11) if self.log_format == "ulg" else autopilot

    def _draw_receiver(self, flight: CopterFlight, rng: np.random.Generator, *, is_rtk: bool) -> SimulatedReceiver:
        """Its errors are as large as it states: a constant, a slow wander, and noise."""
        level_m, up_m = _RTK_M if is_rtk else _PLAIN_M
        wander, noise = (0.7, 0.35) if is_rtk else (0.33, 0.04)
        error = np.sqrt(1.0 - wander**2 - noise**2) * rng.normal(size=3) + wander * _wander(rng, flight.time_s, 60.0)
        error_m = (error + noise * rng.normal(size=error.shape)) * (level_m, level_m, up_m)
        antenna_m = (rng.uniform(-0.2, 0.2), rng.uniform(-0.2, 0.2), -0.25)
        return SimulatedReceiver((level_m, up_m), is_rtk, self.delay_s, antenna_m, error_m)
