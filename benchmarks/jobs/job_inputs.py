"""The inputs of the everyday jobs: real photos and firmware logs, or small generated ones."""

from __future__ import annotations

from collections.abc import Callable
from datetime import timedelta
from functools import partial
from pathlib import Path

import numpy as np
import pandas as pd
import rasterio
from pyproj import CRS, Transformer
from scipy.spatial.transform import Rotation

from benchmarks.flights.euroc_scan import UNITS_PER_M
from benchmarks.flights.flight_data import CACHE
from benchmarks.jobs.lab_bags import write_euroc_bag, write_kitti_bag
from epitransfer.pipeline.core.geodesy.enu import EnuFrame
from epitransfer.pipeline.core.geodesy.vertical_datums import Geoid
from epitransfer.pipeline.example.flight import FIRST_EXPOSURE
from epitransfer.pipeline.example.indoor_example import write_indoor
from epitransfer.pipeline.example.site import ORIGIN
from tests.support.files.lidar_files import write_tile
from tests.support.flights import epitransfer, write_small_flight
from tests.support.real_data import shared_folder
from tests.support.scenes.autopilot_flights import Equipment
from tests.support.scenes.everyday_jobs import (
    HEIGHT_M,
    fly_grid,
    locate_antennas,
    tag_photos,
    write_grid_tile,
    write_ppk_events,
)

Words = list[str | Path]
Job = Callable[[Path], Words]
"""Writes what a job needs into a folder, and returns the arguments of `epitransfer run`."""

_TILE_M, _RETURNS, _NOISE_M = 1000.0, 12_000_000, 0.03
_SCAN_LINE_M = 5.0
_PPK_ARM_M = [0.2, 0.0, 0.35]


def list_jobs() -> dict[str, Job]:
    """The jobs at their true size. One whose files are missing raises FileNotFoundError."""
    rtk_photos = shared_folder() / "data" / "flights" / "mirafiori_rtk_strips"
    return {
        "dji": partial(_real_photos, CACHE / "chia" / "photos", (1.6, -1.2, 2550.0)),
        "dji_rtk": partial(_real_photos, rtk_photos, (0.0, 0.0, 0.0)),
        "pixhawk_ppk": _firmware_with_ppk,
        "px4_rtk": lambda _: _firmware("px4_rtk_barometric_height", "ulg", "pitch_deg=-90, lever_arm_m=[0.12,0,0.15]"),
        "fixed_wing": lambda _: _firmware("arduplane_at_120_m", "BIN", "pitch_deg=-90"),
        "fixed_wing_survey": partial(_real_photos, CACHE / "seneca" / "photos", (1.6, -1.2, 250.0)),
        "forward": lambda _: _firmware("ardupilot_forward", "BIN", "pitch_deg=-20"),
        "video": lambda _: ["--videos", (CACHE / "campus_video" / "campus.MP4").resolve(strict=True)],
        "room": lambda _: _real_room(CACHE / "euroc"),
        "euroc_bag": write_euroc_bag,
        "kitti_bag": write_kitti_bag,
        "papers_rig": _papers_rig,
    }


def list_small_jobs(grid: Path) -> dict[str, Job]:
    """The same kinds from generated files; `grid` is the folder of `render_grid`."""
    return {
        "dji": partial(_small_dji, grid, has_rtk=False),
        "dji_rtk": partial(_small_dji, grid, has_rtk=True),
        "pixhawk_ppk": partial(_small_ppk, grid),
        "px4_rtk": partial(_small_autopilot, grid, Equipment("ulg"), HEIGHT_M),
        "fixed_wing": partial(_small_autopilot, grid, Equipment(has_rtk=False), 120.0),
        "forward": _small_forward,
        "room": _small_room,
    }


def _real_photos(photos: Path, shift_m: tuple[float, float, float], folder: Path) -> Words:
    """No public flight has LiDAR. So the tile comes from the flight's own surface, and is no truth."""
    photos = photos.resolve(strict=True)
    surface, tile = folder / "surface.tif", folder / "tile.laz"
    if not surface.exists():
        epitransfer("run", "--photos", photos, "--out", folder / "dense", "--dense", "--to", "dense").check_returncode()
        epitransfer("export", folder / "dense", "--to", surface).check_returncode()
    if not tile.exists():
        _scan_surface(surface, tile, shift_m)
    return ["--photos", photos, "--lidar", tile]


def _scan_surface(surface: Path, tile: Path, shift_m: tuple[float, float, float]) -> None:
    """A tile of national size, which is level around the site."""
    rng = np.random.default_rng(0)
    with rasterio.open(surface) as raster:
        heights_m = np.pad(raster.read(1, masked=True).filled(np.nan), 1, constant_values=np.nan)
        xy = np.reshape(raster.bounds, (2, 2)).mean(axis=0) + rng.uniform(-0.5, 0.5, (_RETURNS, 2)) * _TILE_M
        xy = xy[np.lexsort((xy[:, 0], xy[:, 1] // _SCAN_LINE_M))]
        column, row = np.floor((xy - (raster.bounds.left, raster.bounds.top)) / raster.res * (1, -1) + 1).astype(int).T
        grid = CRS(raster.crs.to_wkt()).to_2d().to_epsg()
    z = heights_m[row.clip(0, heights_m.shape[0] - 1), column.clip(0, heights_m.shape[1] - 1)]
    z = np.nan_to_num(z, nan=np.nanmedian(heights_m)) + rng.normal(0.0, _NOISE_M, _RETURNS)
    if not any(shift_m):
        # The heights of RTK are ellipsoidal, and those of a national tile are not.
        z -= Geoid.from_setting(None, "egm96").undulation(*Transformer.from_crs(grid, 4326).transform(*xy.mean(axis=0)))
    write_tile(tile, np.column_stack([xy, z]) + shift_m, f"EPSG:{grid}+5773")


def _find_case(name: str) -> Path:
    return (shared_folder() / "cases" / "flights" / name).resolve(strict=True)


def _firmware(name: str, suffix: str, mount: str) -> Words:
    case = _find_case(name)
    return [
        *("--photos", case / "photos", "--logs", case / f"flight.{suffix}", "--camera", case / "camera.yaml"),
        *("--lidar", case / "lidar.laz", "--set", f"ingest.mount={{{mount}}}"),
    ]


def _firmware_with_ppk(folder: Path) -> Words:
    truth = pd.read_csv(_find_case("ardupilot_nadir_grid") / "truth.csv", parse_dates=["time_utc"])
    places = truth[["latitude_deg", "longitude_deg", "height_ellipsoid_m"]].to_numpy()
    frame = EnuFrame(*places[0])
    rotations = Rotation.from_quat(np.array(truth[["qx", "qy", "qz", "qw"]])).as_matrix()
    antennas_m = locate_antennas(rotations, frame.enu_from_geodetic(*places.T), _PPK_ARM_M)
    events = write_ppk_events(folder / "rover_events.pos", truth["time_utc"], frame, antennas_m)
    return [*_firmware("ardupilot_nadir_grid", "BIN", f"pitch_deg=-90, lever_arm_m={_PPK_ARM_M}"), "--logs", events]


def _real_room(room: Path) -> Words:
    room = room.resolve(strict=True)
    return [
        *("--photos", room / "photos", "--logs", room / "trajectory.txt", "--camera", room / "camera.yaml"),
        *("--set", f"score.depth_images={room / 'reference' / 'depth'}"),
        *("--set", f"score.depth_units_per_m={UNITS_PER_M}"),
    ]


def _papers_rig(folder: Path) -> Words:
    """A rendered room with a RealSense and a Velodyne under OptiTrack. No setting describes the rig."""
    if not (folder / "room").exists():
        write_indoor(folder / "room")
    return ["--bags", folder / "room" / "bag", "--set", "score.max_range_m=auto"]


def _small_dji(grid: Path, folder: Path, *, has_rtk: bool) -> Words:
    scale = 110.0 / HEIGHT_M
    photos = tag_photos(grid, folder / "photos", scale, has_rtk=has_rtk)
    tile = write_grid_tile(folder / "tile.laz", scale * np.load(grid / "returns.npy"))
    return ["--photos", photos, "--camera", grid / "camera.yaml", "--lidar", tile]


def _small_autopilot(grid: Path, equipment: Equipment, height_m: float, folder: Path) -> Words:
    scale = height_m / HEIGHT_M
    tile = write_grid_tile(folder / "tile.laz", scale * np.load(grid / "returns.npy"))
    return ["--photos", grid / "photos", *equipment.write_inputs(fly_grid(scale), folder, 0), "--lidar", tile]


def _small_ppk(grid: Path, folder: Path) -> Words:
    flight = fly_grid()
    times = [FIRST_EXPOSURE + timedelta(seconds=time_s) for time_s in flight.exposure_s]
    events = write_ppk_events(folder / "rover_events.pos", times, ORIGIN, locate_antennas(*flight.poses, _PPK_ARM_M))
    words = _small_autopilot(grid, Equipment(has_rtk=False), HEIGHT_M, folder)
    return [*words, "--logs", events, "--set", f"ingest.mount.lever_arm_m={_PPK_ARM_M}"]


def _small_forward(folder: Path) -> Words:
    flight = write_small_flight(folder / "flight")
    return ["--photos", flight / "photos", "--lidar", flight / "lidar"]


def _small_room(folder: Path) -> Words:
    write_indoor(folder / "room", frames=8)
    return [folder / "room" / "workflow.toml"]
