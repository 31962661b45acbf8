"""Rendered sites with exact tiles, and the depths and the scale of their runs against the truth."""

from __future__ import annotations

from dataclasses import dataclass, replace
from pathlib import Path

import numpy as np
import pandas as pd
from PIL.ExifTags import GPS

from epitransfer.pipeline.core.files.tables import read_table
from epitransfer.pipeline.core.flight import pose_covariances_from_table
from epitransfer.pipeline.core.geometry.arrays import Floats
from epitransfer.pipeline.core.geometry.cameras import Camera
from epitransfer.pipeline.example.example import SyntheticFlight, poses_csv
from epitransfer.pipeline.example.flight import ALL_ERRORS, NO_ERRORS, Trajectory, simulate_trajectory
from epitransfer.pipeline.example.renderer import CAMERA
from epitransfer.pipeline.example.site import (
    FLIGHT_HEADING_RAD,
    UNDULATION_M,
    Hill,
    Site,
    Terrain,
    enu_from_flight_axes,
    grid_from_enu,
)
from epitransfer.pipeline.example.solids import Building
from tests.support.files.lidar_files import write_tile
from tests.support.files.tag_damages import EditedPhoto
from tests.support.flights import epitransfer
from tests.support.truth.flight_truth import FlightTruth

LAYOUTS = ("ahead", "orbit", "nadir", "sideways")
PHOTOS, HEIGHT_M = 24, 33.0
_RETURNS_PER_M2, _NOISE_M = 8.0, 0.03
# Forward and right of the flight's start, m.
_MIDDLE_M, _SURVEYED_M = (70.0, 0.0), ((-30.0, -110.0), (190.0, 110.0))
_STEP_M, _STEP_S = 5.0, 2.0


@dataclass(frozen=True)
class DepthErrors:
    """The kept depths of a run against the truth."""

    abs_rel: float
    scale: float  # Of the camera centres, as a share
    scale_sigma: float
    within: tuple[float, float]  # Shares within one and two sigmas


@dataclass(frozen=True)
class SiteKind:
    """What differs between the sites, beside their ground and houses."""

    layout: str
    has_errors: bool  # Whether the log drifts, the lens is a little off, and the shutter rolls
    has_walls: bool  # Whether the tiles have
    states_accuracy: bool  # Whether the tags do; if not, the log counts as that of any consumer drone

    @classmethod
    def of(cls, seed: int) -> SiteKind:
        """Every ten seeds in a row have a mix of all."""
        return cls(LAYOUTS[seed % len(LAYOUTS)], seed % 3 != 0, seed % 5 in {1, 3}, seed // 3 % 3 == 0)


def write_site(folder: Path, seed: int, camera: Camera | None = None) -> None:
    """Photos, truth and `tile.laz` of the site that a seed draws, and in `run` its matches."""
    kind = SiteKind.of(seed)
    rng = np.random.default_rng([seed, 73])
    site = _draw_site(seed, rng)
    poses = _draw_path(site, kind.layout, rng)
    errors = ALL_ERRORS if kind.has_errors else NO_ERRORS
    flight = SyntheticFlight.simulate(folder, site, camera or CAMERA.resize(800, 600), poses, errors)
    flight.write_photos(1)
    if not kind.states_accuracy:
        _remove_accuracy(folder / "photos")
    (folder / "truth" / "poses.csv").write_text(poses_csv(site, poses), encoding="utf-8")
    (folder / "truth" / "camera.json").write_text(flight.camera_json(), encoding="utf-8")
    write_tile(folder / "tile.laz", grid_from_enu(site.frame, _scan(site, rng, has_walls=kind.has_walls)))
    settings = "ingest.height_datum=navd88", f"ingest.geoid={UNDULATION_M}"
    words = "--photos", folder / "photos", "--out", folder / "run", *(f"--set={one}" for one in settings)
    done = epitransfer("run", *words, "--to", "match", "--jobs", "1")
    assert done.returncode == 0, done.stderr


def _remove_accuracy(photos: Path) -> None:
    for photo in map(EditedPhoto, sorted(photos.iterdir())):
        photo.remove_xmp(r"\w+Accuracy")
        del photo.gps[GPS.GPSHPositioningError]
        photo.save(photos)


def _draw_site(seed: int, rng: np.random.Generator) -> Site:
    """Ground from almost flat to rolling, with some of the example's houses."""
    steepness = rng.uniform(0.01, 0.12)
    middles = enu_from_flight_axes(rng.uniform(*_SURVEYED_M, (14, 2)))
    widths_m = rng.uniform(14.0, 40.0, len(middles))
    heights_m = steepness * widths_m * rng.choice((-1.0, 1.0), len(middles))
    terrain = Terrain(tuple(Hill(*row) for row in np.column_stack([middles, heights_m, widths_m]).tolist()))
    village, share, houses = Site.from_seed(seed), rng.uniform(0.3, 1.0), []
    for one in village.solids:
        if isinstance(one, Building) and rng.random() < share:
            ground_m = terrain.height(*one.corners()[:, :2].T)
            houses.append(replace(one, floor_m=ground_m.min() - 2.0, roof_m=ground_m.max() + rng.uniform(3.0, 9.0)))
    return replace(village, terrain=terrain, solids=tuple(houses), control_in_enu_m=village.control_in_enu_m[:0])


def _draw_path(site: Site, layout: str, rng: np.random.Generator) -> Trajectory:
    poses = simulate_trajectory(site.terrain, PHOTOS, site.seed)
    step, pitch_rad = np.arange(PHOTOS), np.radians(rng.uniform(-30.0, -20.0))
    yaw_rad, level = np.zeros(PHOTOS), None
    if layout == "orbit":
        yaw_rad = step * _STEP_M / 55.0
        level = _MIDDLE_M - 55.0 * np.column_stack([np.cos(yaw_rad), np.sin(yaw_rad)])
    elif layout != "ahead":
        count, apart_m = (8, 13.0) if layout == "nadir" else (12, 10.0)
        strip, along = np.divmod(step, count)
        along = np.where(strip % 2, count - 1 - along, along) - (count - 1) / 2.0
        level = np.column_stack([apart_m * strip + (40.0 if layout == "nadir" else 5.0), 1.3 * _STEP_M * along])
        pitch_rad = np.radians(-88.0) if layout == "nadir" else pitch_rad
    angles_rad = poses.angles_rad - poses.angles_rad.mean(axis=0) + (FLIGHT_HEADING_RAD, pitch_rad, 0.0)
    angles_rad[:, 0] += yaw_rad
    centre_m = poses.centre_in_enu_m.copy()
    centre_m[:, 2] += HEIGHT_M + site.terrain.height(0.0, 0.0) - centre_m[:, 2].mean()
    if level is None:
        return replace(poses, centre_in_enu_m=centre_m, angles_rad=angles_rad)
    centre_m[:, :2] = enu_from_flight_axes(level) + rng.normal(0.0, 0.15, (PHOTOS, 2))
    velocity = np.gradient(centre_m, _STEP_S, axis=0)
    return Trajectory(_STEP_S * step, poses.leg, centre_m, angles_rad, velocity)


def _scan(site: Site, rng: np.random.Generator, *, has_walls: bool) -> Floats:
    """Returns (n, 3), ENU. Only slanted beams meet walls."""
    count = int(_RETURNS_PER_M2 * np.prod(np.diff(_SURVEYED_M, axis=0)))
    aims = np.column_stack([enu_from_flight_axes(rng.uniform(*_SURVEYED_M, (count, 2))), np.zeros(count)])
    beams = np.column_stack([rng.uniform(-0.3, 0.3, (count, 2)) * has_walls + 1e-6, -np.ones(count)])
    origins = aims - 100.0 * beams
    returns = origins + site.cast(origins, beams).distance[:, None] * beams
    return returns + rng.normal(0.0, _NOISE_M, (count, 3)) * (has_walls, has_walls, 1.0)


def measure_depths(site: Path, run: Path) -> DepthErrors:
    """The errors of a run of a site, up to `depth`."""
    truth = FlightTruth.of(site)
    depths = pd.read_parquet(run / "depths", columns=["frame_id", "u", "v", "depth_m", "sigma_depth_m", "kept"])
    depths = depths[depths["kept"]]
    true_m = np.zeros(len(depths))
    for name, rows in depths.groupby("frame_id").indices.items():
        true_m[rows] = truth.depths(str(name), depths[["u", "v"]].to_numpy(np.float64)[rows])
    known = np.isfinite(true_m)
    off_m = np.abs(depths["depth_m"].to_numpy() - true_m)[known]
    sigmas = off_m / depths["sigma_depth_m"].to_numpy()[known]
    within = float(np.mean(sigmas < 1.0)), float(np.mean(sigmas < 2.0))
    return DepthErrors(float(np.mean(off_m / true_m[known])), *_measure_scale(truth, run), within)


def _measure_scale(truth: FlightTruth, run: Path) -> tuple[float, float]:
    """The error of the scale of the camera centres, and its sigma, as shares."""
    poses = pd.read_parquet(run / "poses.parquet")
    errors = pose_covariances_from_table(read_table(run / "pose_covariances.parquet", "pose_covariances"))
    index = np.array([errors.index[name] for name in poses["frame_id"]])
    blocks, is_stored = errors.covariance_blocks(*np.broadcast_arrays(index[:, None], index))
    # Not all frames have a stored covariance with all others.
    rows = np.arange(len(poses))
    while (missing := np.sum(~is_stored[np.ix_(rows, rows)], axis=1)).any():
        rows = np.delete(rows, np.argmax(missing))
    ours_m = poses[["east_m", "north_m", "up_m"]].to_numpy()[rows]
    true_m = np.array([truth.poses[name].centre for name in poses["frame_id"]])[rows]
    ours_m = ours_m - ours_m.mean(axis=0)
    true_m = true_m - true_m.mean(axis=0)
    slope = ours_m / np.sum(ours_m**2)
    variance = np.einsum("ai,abij,bj->", slope, blocks[np.ix_(rows, rows)][:, :, 3:, 3:], slope)
    return float(np.linalg.norm(ours_m) / np.linalg.norm(true_m) - 1.0), float(np.sqrt(variance))
