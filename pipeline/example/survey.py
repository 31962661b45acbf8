"""The LiDAR survey and the control points of a site."""

from __future__ import annotations

from dataclasses import dataclass, fields
from datetime import date
from pathlib import Path

import laspy
import numpy as np
from laspy.vlrs.known import WktCoordinateSystemVlr
from pyproj import CRS

from epitransfer.pipeline.core.geometry.arrays import Floats, Ints
from epitransfer.pipeline.core.geometry.cameras import Camera
from epitransfer.pipeline.core.points.class_codes import PointClass
from epitransfer.pipeline.example.flight import Trajectory, frame_id
from epitransfer.pipeline.example.site import (
    COMPOUND_CRS,
    GROUND,
    HORIZONTAL_CRS,
    Site,
    enu_from_flight_axes,
    grid_from_enu,
)

CLASS_GROUND, CLASS_NOISE = PointClass.GROUND.value, PointClass.LOW_NOISE.value
NOISE_M = 0.02
SCANNER_HEIGHT_M = 380.0
LARGEST_SCAN_ANGLE_DEG = 20.0
# Surveyed area, forward and right of the flight's start, m.
_FORWARD_M, _RIGHT_M = (-15.0, 185.0), (-95.0, 95.0)
# One pulse per cell and line: 4 per m2, 8 with both lines.
_CELL_M = 0.5
# The first line follows the photo flight. The second crosses it and sees the walls that face the flight.
_LINES = ((0, 0.0), (1, 50.0))
_STRAY_RETURNS = 40
_SCALE_M = 0.001
# The LAS unit of a scan angle (LAS 1.4 R15, table 14).
_SCAN_ANGLE_DEG = 0.006
_LINE_SPEED_M_S = 60.0
_WRITTEN = date(2024, 6, 1)


@dataclass(frozen=True, slots=True)
class LidarReturns:
    """Laser returns."""

    p_in_enu_m: Floats  # (n, 3)
    classification: Ints  # (n,) LAS class
    scan_angle_deg: Floats  # (n,) positive to the right of the line
    line: Ints  # (n,) number of the scan line, from 1
    time_s: Floats  # (n,) since the start of the survey


def simulate_lidar_survey(site: Site) -> LidarReturns:
    """Scans the site; returns are in order of time, stray ones last."""
    rng = np.random.default_rng([site.seed, 5])
    parts = [_scan_line(site, rng, number, axis, offset) for number, (axis, offset) in enumerate(_LINES)]
    parts.append(_stray_returns(rng))
    names = [field.name for field in fields(LidarReturns)]
    return LidarReturns(**{name: np.concatenate([getattr(part, name) for part in parts]) for name in names})


def write_tiles(site: Site, returns: LidarReturns, folder: Path) -> None:
    """Writes the returns as two tiles, west and east."""
    xyz = grid_from_enu(site.frame, returns.p_in_enu_m)
    middle = round(float(np.median(xyz[:, 0])) / 10.0) * 10.0
    for name, inside in (("tile_west.laz", xyz[:, 0] < middle), ("tile_east.laz", xyz[:, 0] >= middle)):
        _write(folder / name, xyz[inside], returns, np.flatnonzero(inside))


def _scan_line(site: Site, rng: np.random.Generator, number: int, axis: int, offset_m: float) -> LidarReturns:
    """One scan line along `axis` (0 forward, 1 right), at an offset on the other axis."""
    forward, right = (np.arange(a, b, _CELL_M) for a, b in (_FORWARD_M, _RIGHT_M))
    cells = np.stack(np.meshgrid(forward, right, indexing="ij" if axis == 0 else "xy"), axis=-1).reshape(-1, 2)
    aim = cells + rng.uniform(0.0, _CELL_M, cells.shape)
    across = aim[:, 1 - axis] - offset_m
    above = SCANNER_HEIGHT_M
    aim, across = (a[np.abs(across) < above * np.tan(np.radians(LARGEST_SCAN_ANGLE_DEG))] for a in (aim, across))
    scanner = aim.copy()
    scanner[:, 1 - axis] = offset_m
    origins = np.column_stack([enu_from_flight_axes(scanner), np.full(len(aim), above)])
    directions = np.column_stack([enu_from_flight_axes(aim), np.zeros(len(aim))]) - origins
    hits = site.cast(origins, directions)
    met = np.flatnonzero(np.isfinite(hits.distance))
    p = origins[met] + hits.distance[met, None] * directions[met]
    classes = np.array([solid.las_class for solid in site.solids])
    thing = hits.object_id[met]
    # On a line to the right, its right side is backward.
    to_right = across if axis == 0 else -across
    return LidarReturns(
        p + rng.normal(0.0, NOISE_M, p.shape),
        np.where(thing == GROUND, CLASS_GROUND, classes[np.maximum(thing, 0)]),
        np.degrees(np.arctan2(to_right[met], above)),
        np.full(len(met), number + 1),
        300.0 * number + (aim[met, axis] - (_FORWARD_M, _RIGHT_M)[axis][0]) / _LINE_SPEED_M_S,
    )


def _stray_returns(rng: np.random.Generator) -> LidarReturns:
    """Isolated returns in the air, like those from birds or moisture."""
    level = enu_from_flight_axes(np.column_stack([rng.uniform(*a, _STRAY_RETURNS) for a in (_FORWARD_M, _RIGHT_M)]))
    return LidarReturns(
        np.column_stack([level, rng.uniform(16.0, 60.0, _STRAY_RETURNS)]),
        np.full(_STRAY_RETURNS, CLASS_NOISE),
        np.zeros(_STRAY_RETURNS),
        np.full(_STRAY_RETURNS, len(_LINES)),
        300.0 * len(_LINES) + np.arange(_STRAY_RETURNS, dtype=np.float64),
    )


def _write(path: Path, xyz: Floats, returns: LidarReturns, at: Ints) -> None:
    header = laspy.LasHeader(point_format=6, version="1.4")
    header.creation_date = _WRITTEN
    header.system_identifier = "simulated"
    header.generating_software = "epitransfer example"
    # LAS 1.4 requires WKT 1.
    header.vlrs.append(WktCoordinateSystemVlr(CRS(COMPOUND_CRS).to_wkt("WKT1_GDAL")))
    header.global_encoding.wkt = True
    header.scales = np.full(3, _SCALE_M)
    header.offsets = np.floor(xyz.min(axis=0) / 100.0) * 100.0
    las = laspy.LasData(header)
    las.x, las.y, las.z = xyz[:, 0], xyz[:, 1], xyz[:, 2]
    las.classification = returns.classification[at].astype(np.uint8)
    las.scan_angle = np.rint(returns.scan_angle_deg[at] / _SCAN_ANGLE_DEG).astype(np.int16)
    las.point_source_id = returns.line[at].astype(np.uint16)
    las.gps_time = returns.time_s[at]
    las.return_number = np.ones(len(at), np.uint8)
    las.number_of_returns = np.ones(len(at), np.uint8)
    # One thread, because the bytes must not depend on the order of work.
    with path.open("wb") as file:
        las.write(file, do_compress=True, laz_backend=laspy.LazBackend.Lazrs)


# Points are only marked where their quarters are clearly visible, and not at the edge of the photo.
_FARTHEST_M = 90.0
_BORDER_PX = 25.0
# The whole mark must be visible: east and north of positions on it, m.
_ON_MARK_M = ((0.0, 0.0), (0.4, 0.4), (0.4, -0.4), (-0.4, -0.4), (-0.4, 0.4))


@dataclass(frozen=True, slots=True)
class GcpObservation:
    """A control point in a photo."""

    point: int
    frame: int
    u: float  # column; pixel (0, 0) is the centre of the top-left pixel
    v: float  # row


def project_control_points(
    site: Site, camera: Camera, true_poses: Trajectory, row_motion_m: Floats | None = None
) -> list[GcpObservation]:
    """Finds the photos that show each control point, from the true poses; sorted by point, then frame.

    `row_motion_m`, (n, 3), is how far the camera moves from one row to the next.
    """
    found: list[GcpObservation] = []
    p = site.control_in_enu_m
    level = [p[:, :2] + offset for offset in _ON_MARK_M]
    marks = [np.column_stack([xy, site.terrain.height(xy[:, 0], xy[:, 1])]) for xy in level]
    rotations = true_poses.rotation_enu_from_cam
    for frame, centre in enumerate(true_poses.centre_in_enu_m):
        in_cam = (p - centre) @ rotations[frame]
        pixels = camera.project(in_cam)
        if row_motion_m is not None:
            # The row follows from the camera's position, and this from the row.
            for _ in range(3):
                moved = (pixels[:, 1:] - 0.5 * (camera.height - 1)) * row_motion_m[frame]
                pixels = camera.project((p - centre - moved) @ rotations[frame])
        low, high = _BORDER_PX, np.array([camera.width, camera.height]) - 1.0 - _BORDER_PX
        clear = np.all((pixels > low) & (pixels < high), axis=1) & (np.linalg.norm(in_cam, axis=1) < _FARTHEST_M)
        for place in marks:
            clear &= site.is_visible(centre, place)
        found += [GcpObservation(int(k), frame, *map(float, pixels[k])) for k in np.flatnonzero(clear)]
    return sorted(found, key=lambda o: (o.point, o.frame))


def gcp_list(site: Site, observations: list[GcpObservation]) -> str:
    """The text of OpenDroneMap's gcp_list.txt: easting, northing, NAVD 88 height, column, row, image and name."""
    xyz = grid_from_enu(site.frame, site.control_in_enu_m)
    lines = [HORIZONTAL_CRS]
    for o in observations:
        x, y, z = xyz[o.point]
        lines.append(f"{x:.4f}\t{y:.4f}\t{z:.4f}\t{o.u:.3f}\t{o.v:.3f}\t{frame_id(o.frame)}.JPG\tgcp{o.point + 1:02d}")
    return "\n".join(lines) + "\n"
