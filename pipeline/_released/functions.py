"""Short functions of earlier versions, written with those of today."""

from __future__ import annotations

from collections.abc import Iterable, Iterator, Mapping, Sequence
from pathlib import Path
from typing import Any, BinaryIO

import numpy as np
import pyarrow as pa
from pyproj import CRS

from pipeline.engine.errors import InputError
from pipeline.exports.colmap_model import write_colmap_model
from pipeline.flight import Flight
from pipeline.fusion.observations import FusionInputs
from pipeline.fusion.tile_fusion import FusionCounts, FusionLimits, fuse_tile_with_tracks
from pipeline.geodesy.enu import EnuFrame, has_unit
from pipeline.geodesy.units import horizontal_part, unit_symbols
from pipeline.geodesy.vertical_datums import ELLIPSOIDAL, is_orthometric
from pipeline.geometry.arrays import AnyArray, Floats, Ints
from pipeline.geometry.cameras import Camera, _slopes
from pipeline.geometry.lens_residual import _powers, residual_polynomial
from pipeline.geometry.poses import CameraPose
from pipeline.geometry.rotations import cross
from pipeline.georeferencing.control_points import _places_in_enu
from pipeline.georeferencing.log_streams import _fixed_pose
from pipeline.georeferencing.sensor_frames import place_sensor
from pipeline.images.image_files import ImageFile
from pipeline.images.reading import read_bands
from pipeline.inspection import PhotoReader, advise
from pipeline.matching.features import Features, SiftExtractor, cached_features
from pipeline.measuring.areas import Area, place_outlines
from pipeline.measuring.scale_errors import ScaleErrors
from pipeline.measuring.volume import Volume, measure_each, no_volume_error
from pipeline.points.geoparquet import PointDataset
from pipeline.points.tiling import hilbert_order, parse_tile_name, rows_by_tile
from pipeline.readers.flight_log import FlightLog, LocalPoseStream
from pipeline.readers.logs.dji_srt import _parse_cues
from pipeline.readers.photos.photo_records import read_photo
from pipeline.readers.text.control_points import GcpList
from pipeline.readers.text.outlines import read_outlines
from pipeline.readers.text.text_table import read_text
from pipeline.refinement.control.datum_shift import measure_shift
from pipeline.refinement.control.gcp_solver import warn_of_shift
from pipeline.report.figures import Figure, plotly_float32
from pipeline.report.map_figures import flight_figure
from pipeline.report.map_layers import MapLayer, find_surface
from pipeline.report.page import Section, build_map_section, build_other_sections
from pipeline.report.run_data import RunData


def rotate_slightly(vectors: Floats, angles: Floats) -> Floats:
    """Rotates vectors (..., 3) by rotation vectors (..., 3) of up to a few degrees."""
    across = cross(angles, vectors)
    return vectors + across + 0.5 * cross(angles, across)


def lens_derivatives(camera: Camera, xy: Floats) -> Floats:
    """Derivatives (n, 2, 9) of the pixels of rays xy (n, 2) by the parameters, without the readout."""
    _, slope, of_rays = _slopes(camera, xy, by_lens=True)
    return -slope @ of_rays


def ray_turns(rays: Floats, turn: Floats) -> Floats:
    """Change (n, 2) of rays (n, 3) with z = 1 per unit of a rotation vector (3,) or (n, 3)."""
    moved = cross(turn, rays)
    return moved[:, :2] - moved[:, 2:] * rays[:, :2]


def residual_shifts(pixels: Floats, width: int, height: int, coefficients: tuple[float, ...]) -> Floats:
    """Shifts (..., 2) from pixels (..., 2) of the photo to those of the lens model, px."""
    return _powers(pixels, width, height) @ residual_polynomial(width, height, coefficients)


def export_colmap(run: Path, folder: Path, *, overwrite: bool = False) -> int:
    """Writes only the cameras and poses of a run; returns the number of images."""
    return write_colmap_model(run, folder, None, overwrite=overwrite)[0]


def fuse_tile(scene: FusionInputs, folder: Path, limits: FusionLimits) -> tuple[pa.Table, FusionCounts]:
    """The points and counts of `fuse_tile_with_tracks`."""
    points, _, counts = fuse_tile_with_tracks(scene, folder, limits)
    return points, counts


def control_points_in_enu(
    listed: GcpList, frame: EnuFrame, source_datum: str, geoid: float | str | None, stated: str | None, key: str
) -> tuple[Floats, str]:
    """Control points in the local frame, (n, 3) ENU m, and a note on how heights were converted.

    `source_datum` is that of the photos, before ingest made orthometric heights ellipsoidal. `stated` is the points'
    height datum if their CRS has none: one of `vertical_datums.DATUMS`, or the code of a vertical CRS, which also has
    the unit. `key` is its configuration key, for errors.
    """
    flight_datum = ELLIPSOIDAL if is_orthometric(source_datum) else source_datum
    places, transform = _places_in_enu(listed, frame, flight_datum, geoid, stated, key)
    return places, transform.height_note


def sensor_on_body(log: FlightLog, frame: str, local: LocalPoseStream | None) -> tuple[Floats, Floats] | None:
    """Rotation and position of a sensor's frame on the body (FRD); None if it is unknown or moves."""
    return _fixed_pose(place_sensor(log, frame, local))


def next_step(found: Sequence[Mapping[str, Any]], read: PhotoReader = read_photo) -> str:
    """The command that processes described sources, or what is missing; empty for other files."""
    return "".join(advise(found, read)[-1:])


def read_areas(path: Path, crs: CRS) -> list[Area]:
    """The polygons of a file: longitude and latitude, unless it names its CRS. A bad one is an error."""
    outlines, unread = read_outlines(path)
    areas, unplaced = place_outlines(outlines, crs)
    for one in (*unread, *unplaced):
        raise InputError("E-VOLUME-01", f"cannot use outline {one.name}", where=str(path), found=one.problem)
    return areas


def measure_volumes(points: PointDataset, areas: Sequence[Area], scale: ScaleErrors) -> list[Volume]:
    """As `measure_each`, but raises an error unless all areas can be measured."""
    volumes, skipped = measure_each(points, areas, scale)
    if skipped:
        raise no_volume_error(skipped)
    return volumes


def read_features(cache: Path, extractor: SiftExtractor, file: ImageFile) -> Features:
    """The features of a photo; none if it cannot be decoded."""
    try:
        return cached_features(file, extractor, cache)
    except InputError:
        return Features.empty()


def split_by_tile(
    points: Floats, tile_m: int, boxes: tuple[Floats, Floats] | None = None
) -> Iterator[tuple[str, Ints]]:
    """Yields the name of each tile and the rows (m,) of its points in `hilbert_order`.

    With `boxes`, the lower-left and upper-right corners (n, 2) of a box around each point, a point belongs to each tile
    that its box touches.
    """
    for name, rows in rows_by_tile(*(boxes or (points, points)), tile_m):
        yield name, rows[hilbert_order(points[rows], parse_tile_name(name), tile_m)]


def content_lines(lines: Iterable[str]) -> Iterator[tuple[int, str]]:
    """Line numbers and lines, without comments and empty lines."""
    for number, line in enumerate(lines, 1):
        bare = line.strip(" \t\r\n\0\ufeff")
        if bare and not bare.startswith("#"):
            yield number, bare


def read_cues(stream: BinaryIO) -> tuple[int, bool, dict[str, Floats]]:
    """Reads all cues: their number; whether any has flight data or camera settings; and (count,) values by name.

    Besides the names of `parse_fields`: "start_ms" (time in the video), "local_us" (date line, microseconds since 1970)
    and "utc" (1 if the date line is UTC).
    """
    return _parse_cues(read_text(stream, ""), "", [])


def read_values(image: ImageFile) -> AnyArray:
    """The values (height, width[, bands]) of a photo in their stored type, with colours in OpenCV's order."""
    values = read_bands(image).values
    return values[..., 0] if values.shape[2] == 1 else values[..., :3][..., ::-1].copy()


def build_tool_data(points: PointDataset, layers: Sequence[MapLayer]) -> dict[str, Any]:
    """The heights of a map as JSON. A cell far from all points has no height."""
    surface = find_surface(layers)
    grid, (level, up), scale = surface.grid, unit_symbols(points.crs), points.ground_scale()
    code = (crs := horizontal_part(points.crs)).to_authority("EPSG", min_confidence=100)
    return {
        "west": grid.west, "north": grid.north, "cell": grid.cell, "rows": grid.rows, "columns": grid.columns,
        "heights": plotly_float32(np.where(surface.is_measured, surface.values, np.nan))["bdata"],
        "sigmas_m": None if surface.sigmas_m is None else plotly_float32(surface.sigmas_m)["bdata"],
        "metres_per_unit": scale.tolist(), "level_unit": level, "height_unit": up,
        "length_unit": "m" if has_unit(points.crs) else level,
        "crs": f"urn:ogc:def:crs:EPSG::{code[1]}" if code else crs.to_wkt(),
    }  # fmt: skip


def map_figure(run: RunData, layers: Sequence[MapLayer] = ()) -> Figure:  # noqa: ARG001 - the web map draws them
    """The points, under the frames, pairs and control points."""
    return flight_figure(run)


def build_sections(run: RunData, layers: Sequence[MapLayer] = ()) -> list[Section]:
    """The sections beside the summary; empty ones are left out."""
    return [build_map_section(run, layers), *build_other_sections(run)]


def check_shift(
    log: Flight, refined: Mapping[str, CameraPose], where: str, *, same_heights: bool
) -> tuple[Floats, list[str]]:
    """How far (3,) the refined poses are from the unshifted log, ENU m, and a warning if that is unexpected."""
    found = measure_shift(log, refined, where)
    shift_m, sigma_m = found.theirs_m[0], found.covariance.diagonal() ** 0.5
    return shift_m, warn_of_shift("flight", shift_m, sigma_m, heights=same_heights)
