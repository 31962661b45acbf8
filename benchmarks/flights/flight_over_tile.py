"""Renders a small DJI flight over real LiDAR tiles, and measures a run of it against the truth.

The tags are those of a Mavic Air 2. Positions share an offset and wander a little, and heights are above take-off.
Compass and gimbal are a little off, and so is the focal length.
"""

from __future__ import annotations

from collections.abc import Iterator, Sequence
from dataclasses import dataclass
from pathlib import Path

import laspy
import numpy as np
import pandas as pd
from PIL import Image
from PIL.ExifTags import GPS, IFD, Base
from pyproj import CRS, Transformer
from scipy.spatial.transform import Rotation

from benchmarks.flights import tile_scene
from benchmarks.flights.tile_scene import FARTHEST_M, HEIGHT_PX, WIDTH_PX, TileScene
from epitransfer.pipeline.core.geometry.arrays import SIGMA_PER_MAD
from epitransfer.pipeline.core.points.geoparquet import PointDataset

_FOCAL_MM = 4.5
_SENSOR_MM = 6.4
_ALTITUDE_ERROR_M = 23.0
_NOISE_CLASSES = (7, 18, 65, 66)


@dataclass(frozen=True, slots=True)
class TileFlight:
    """Where and how to fly. `grid` looks straight down; `line` is the paper's flight, ahead and 20 degrees down."""

    tiles: Sequence[Path]
    crs: str | None = None  # for tiles that name none; heights have the unit of the plan
    at: tuple[float, float] | None = None  # the middle of the site; a line ends one flying height before it
    pattern: str = "grid"
    photos: int = 12
    height_m: float = 60.0
    heading_deg: float = 0.0
    offset_m: tuple[float, float] = (1.6, -1.2)  # of the GNSS, east and north
    focal_percent: float = 2.0  # by which the true focal length exceeds that of the tags
    seed: int = 1


@dataclass(frozen=True, slots=True)
class TracedPoints:
    """The points of a run whose pixels show the surface, with their true errors."""

    table: pd.DataFrame
    xyz_m: np.ndarray
    errors_m: np.ndarray
    true_depths_m: np.ndarray
    is_hard: np.ndarray  # on smooth ground or a roof
    is_on_tile: np.ndarray  # an oblique photo also shows the land beyond it
    zero_m: float  # the height from which the run claims to count


def write_flight(flight: TileFlight, folder: Path) -> None:
    """Writes `photos` of half of the pulses, `tiles` with the other half, and `truth.npz`."""
    returns, crs = _split_tiles(flight, folder / "tiles")
    scene = _build_local_scene(flight, returns, crs)
    degrees_from_local = Transformer.from_crs(scene.local, 4326, always_xy=True)
    rng = np.random.default_rng(flight.seed)
    texture = rng.normal(size=(64, 64, 64)).astype(np.float32)
    bias_deg = rng.normal(0, (1.5, 0.3, 0.2))
    wander_m = np.zeros(3)
    (folder / "photos").mkdir(exist_ok=True)
    for photo, (place, yaw_deg, pitch_deg) in enumerate(_plan_photos(flight)):
        position = rng.normal((place.real, place.imag, scene.takeoff + flight.height_m), 0.15)
        angles_deg = np.array([-yaw_deg, pitch_deg - 90.0, 0.0]) + bias_deg + rng.normal(0, 0.1, 3)
        scene.positions.append(position)
        scene.rotations.append(Rotation.from_euler("ZXZ", angles_deg, degrees=True).as_matrix())
        colours = tile_scene.render(scene, photo, texture, flight.height_m)
        colours += rng.normal(0, 1.5, (HEIGHT_PX, WIDTH_PX, 1))

        wander_m = 0.95 * wander_m + rng.normal(0, 0.06, 3)
        east, north, up = position + wander_m + (*flight.offset_m, 0.0)
        lon, lat = degrees_from_local.transform(east, north)
        altitude_m = up + _ALTITUDE_ERROR_M
        exif = _build_exif(3 * photo, lon, lat, altitude_m)
        xmp = _build_xmp(altitude_m, up - scene.takeoff, yaw_deg, pitch_deg)
        image = Image.fromarray(colours.clip(0, 255).astype(np.uint8))
        image.save(folder / f"photos/DJI_{photo + 1:04}.JPG", quality=88, exif=exif, xmp=xmp)
    np.savez(folder / "truth.npz", **vars(scene))


def _split_tiles(flight: TileFlight, folder: Path) -> tuple[np.ndarray, CRS]:
    """Writes half of the pulses. Returns the first returns (n, 3) of the others, and their horizontal CRS."""
    folder.mkdir(parents=True, exist_ok=True)
    rng = np.random.default_rng(0)
    returns = []
    for path in flight.tiles:
        tile = laspy.read(path)
        is_first = np.asarray(tile.return_number) <= max(np.min(tile.return_number), 1)
        pulses = np.unique(tile.gps_time, return_inverse=True)[1]
        if pulses.max() < len(tile) / 10:  # the file has no real times
            pulses = np.cumsum(is_first)
        is_shown = rng.random(pulses.max() + 1)[pulses] < 0.5
        is_noise = np.isin(tile.classification, _NOISE_CLASSES)
        returns.append(tile.xyz[is_shown & is_first & ~is_noise])
        crs = CRS(flight.crs) if flight.crs else tile.header.parse_crs()
        tile.points = tile.points[~is_shown]
        tile.write(folder / path.name)
    return np.vstack(returns), crs.sub_crs_list[0] if crs.is_compound else crs


def _build_local_scene(flight: TileFlight, returns: np.ndarray, crs: CRS) -> TileScene:
    degrees_from_tile = Transformer.from_crs(crs, find_gnss_datum(crs), always_xy=True)
    middle = flight.at or np.median(returns[:, :2], axis=0)
    lon, lat = degrees_from_tile.transform(*middle)
    local = f"+proj=tmerc +lon_0={lon} +lat_0={lat} +datum=WGS84"
    local_from_degrees = Transformer.from_crs(4326, local, always_xy=True)
    east, north = local_from_degrees.transform(*degrees_from_tile.transform(*returns.T[:2]))
    enu = np.column_stack([east, north, returns[:, 2] * crs.axis_info[0].unit_conversion_factor])
    reach_m = FARTHEST_M if flight.pattern == "line" else 1.7 * flight.height_m
    is_in_reach = np.abs(enu[:, :2]).max(axis=1) < reach_m
    focal_px = WIDTH_PX * _FOCAL_MM / _SENSOR_MM * (1 + flight.focal_percent / 100)
    return tile_scene.build_scene(enu[is_in_reach], local, focal_px)


def _plan_photos(flight: TileFlight) -> Iterator[tuple[complex, float, float]]:
    """The place of each photo as east + i north, with its yaw and pitch in degrees."""
    turn = np.exp(-1j * np.radians(flight.heading_deg))
    if flight.pattern == "line":
        for photo in range(flight.photos):
            along_m = 5.0 * (photo - flight.photos + 1) - flight.height_m
            yield complex(0.0, along_m) * turn, flight.heading_deg, -20.0
        return
    per_strip = flight.photos // 3
    for strip, photo in np.ndindex(3, per_strip):
        across_m = 0.4 * flight.height_m * (strip - 1)
        along_m = 0.22 * flight.height_m * (photo - (per_strip - 1) / 2) * (-1) ** strip
        yield complex(across_m, along_m) * turn, flight.heading_deg + 180.0 * (strip % 2), -90.0


def _to_sexagesimal(angle_deg: float) -> tuple[int, int, float]:
    size_deg = abs(angle_deg)
    return int(size_deg), int(size_deg * 60 % 60), round(size_deg * 3600 % 60, 4)


def _build_exif(time_s: int, lon: float, lat: float, altitude_m: float) -> Image.Exif:
    camera = {
        Base.DateTimeOriginal: f"2024:06:01 12:{time_s // 60:02}:{time_s % 60:02}",
        Base.FocalLength: _FOCAL_MM,
        Base.FocalLengthIn35mmFilm: 24,
        Base.ExifImageWidth: WIDTH_PX,
        Base.ExifImageHeight: HEIGHT_PX,
    }
    position = {
        GPS.GPSLatitudeRef: "S" if lat < 0 else "N",
        GPS.GPSLatitude: _to_sexagesimal(lat),
        GPS.GPSLongitudeRef: "W" if lon < 0 else "E",
        GPS.GPSLongitude: _to_sexagesimal(lon),
        GPS.GPSAltitudeRef: b"\0",
        GPS.GPSAltitude: round(altitude_m, 1),
    }
    exif = Image.Exif()
    exif.update({Base.Make: "DJI", Base.Model: "FC3170"})
    exif.get_ifd(IFD.Exif).update(camera)
    exif.get_ifd(IFD.GPSInfo).update(position)
    return exif


def _build_xmp(altitude_m: float, above_takeoff_m: float, yaw_deg: float, pitch_deg: float) -> bytes:
    yaw_deg = (yaw_deg + 180) % 360 - 180
    tags = {
        "AbsoluteAltitude": altitude_m,
        "RelativeAltitude": above_takeoff_m,
        "GimbalRollDegree": 0.0,
        "GimbalYawDegree": yaw_deg,
        "GimbalPitchDegree": pitch_deg,
        "FlightRollDegree": 0.5,
        "FlightYawDegree": yaw_deg,
        "FlightPitchDegree": -4.0,
    }
    attributes = " ".join(f'drone-dji:{key}="{value:+.1f}0"' for key, value in tags.items())
    return (
        '<x:xmpmeta xmlns:x="adobe:ns:meta/"><rdf:RDF xmlns:rdf="http://www.w3.org/1999/02/22-rdf-syntax-ns#">'
        f'<rdf:Description xmlns:drone-dji="http://www.dji.com/drone-dji/1.0/" {attributes}/></rdf:RDF></x:xmpmeta>'
    ).encode()


def find_gnss_datum(crs: CRS) -> CRS:
    """That of the logged positions. As in docs/coordinates.md, a modern datum counts as that of the GNSS."""
    is_modern = abs(crs.ellipsoid.semi_major_metre - 6378137.0) < 0.1
    return crs.geodetic_crs if is_modern else CRS(4326)


def trace_points(flight: Path, run: Path) -> TracedPoints:
    """Follows the pixel of each point of a run to the true surface."""
    scene = tile_scene.read_scene(flight)
    table = pd.read_parquet(run / "points")
    pixels = table[["u", "v"]].to_numpy(float)
    true_m = np.zeros((len(table), 3))
    depths_m = np.zeros(len(table))
    for name, rows in table.groupby("frame_id").indices.items():
        photo = int(str(name)[-4:]) - 1
        true_m[rows], depths_m[rows] = tile_scene.look(scene, photo, *pixels[rows].T)
    is_hard = tile_scene.is_smooth(scene, true_m)
    is_on_tile = tile_scene.is_on_tile(scene, true_m)

    crs = PointDataset(run / "points").crs
    units_m = [axis.unit_conversion_factor for axis in crs.axis_info]
    degrees = Transformer.from_crs(scene.local, 4326, always_xy=True).transform(*true_m.T[:2])
    map_from_degrees = Transformer.from_crs(find_gnss_datum(crs), crs.to_2d(), always_xy=True)
    true_m[:, :2] = np.transpose(map_from_degrees.transform(*degrees)) * units_m[0]
    zero_m = scene.takeoff if "take" in crs.to_wkt().lower() else 0.0
    xyz_m = table[["x", "y", "z"]].to_numpy() * units_m + (0.0, 0.0, zero_m)
    errors_m = xyz_m - true_m
    hits = depths_m > 0
    columns = table, xyz_m, errors_m, depths_m, is_hard, is_on_tile
    return TracedPoints(*(column[hits] for column in columns), zero_m)


def measure_errors(points: TracedPoints) -> dict[str, float]:
    """The true errors of a run. `within_m` is of all points; the tile can only measure `within_on_tile_m`."""
    around_m = points.xyz_m - points.xyz_m.mean(axis=0)
    ones = np.ones(len(around_m))
    horizontal_m = points.errors_m @ (1, 1j, 0)
    vertical_m = points.errors_m[:, 2]
    shift_m, similarity = _fit_inliers(np.column_stack([ones, around_m @ (1, 1j, 0)]), horizontal_m)
    up_m, *slope = _fit_inliers(np.column_stack([ones, around_m[:, :2]]), vertical_m)
    deviations_m = np.abs(vertical_m - np.median(vertical_m))
    depth_ratios = points.table["depth_m"].to_numpy() / points.true_depths_m
    return {
        "east_m": shift_m.real,
        "north_m": shift_m.imag,
        "up_m": up_m,
        "turn_deg": np.degrees(similarity.imag),
        "scale_percent": 100 * similarity.real,
        "tilt_deg": np.degrees(np.hypot(*slope)),
        "horizontal_m": np.median(np.abs(horizontal_m)),
        "height_zero_m": points.zero_m - up_m,
        "within_m": _measure_spread(vertical_m),
        "within_hard_m": _measure_spread(vertical_m[points.is_hard]),
        "within_on_tile_m": _measure_spread(vertical_m[points.is_hard & points.is_on_tile]),
        "hard_share": points.is_hard.mean(),
        "over_1_m": np.mean(deviations_m > 1),
        "abs_rel": np.mean(np.abs(depth_ratios - 1)),
    }


def _measure_spread(values: np.ndarray) -> float:
    if not len(values):
        return np.nan
    deviations = np.abs(values - np.median(values))
    return SIGMA_PER_MAD * np.median(deviations)


def _fit_inliers(terms: np.ndarray, values: np.ndarray) -> np.ndarray:
    is_inlier = np.ones(len(values), bool)
    for _ in range(8):
        factors = np.linalg.lstsq(terms[is_inlier], values[is_inlier])[0]
        residuals = np.abs(values - terms @ factors)
        is_inlier = residuals < 3.5 * np.median(residuals)
    return factors
