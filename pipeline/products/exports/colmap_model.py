"""Writes a run as a binary COLMAP model: cameras, poses, points with their tracks, and the georeference.

Source: COLMAP documentation, "Output Format" and "Camera Models".
"""

from __future__ import annotations

import json
import struct
from collections.abc import Mapping
from dataclasses import asdict, dataclass, field, replace
from itertools import product
from pathlib import Path

import numpy as np
import pyarrow as pa
import pyarrow.compute as pc
import shapely

from epitransfer.pipeline.core.errors import InputError
from epitransfer.pipeline.core.files.tables import read_table
from epitransfer.pipeline.core.flight import Flight, numpy_columns
from epitransfer.pipeline.core.geodesy.crs import CrsTransform, FrameTransform
from epitransfer.pipeline.core.geodesy.enu import has_unit
from epitransfer.pipeline.core.geodesy.units import metres_per_unit
from epitransfer.pipeline.core.geometry.arrays import AnyArray, Floats, Ints
from epitransfer.pipeline.core.geometry.cameras import Camera
from epitransfer.pipeline.core.geometry.poses import CameraPose
from epitransfer.pipeline.core.geometry.rotations import quaternion_from_rotation
from epitransfer.pipeline.core.points.geoparquet import PointDataset, coordinates
from epitransfer.pipeline.core.points.selection import WORST_QUALITY, empty_area_error
from epitransfer.pipeline.core.progress import say
from epitransfer.pipeline.inputs.images.image_files import RUN_IMAGES
from epitransfer.pipeline.inputs.readers.logs.colmap import GEOREFERENCE, HALF_PIXEL, MODEL_NAMES
from epitransfer.pipeline.products.exports.files import Provenance, new_folder
from epitransfer.pipeline.quality.verdict import Judgement, verdict_fields

# COLMAP's mapper drops observations with a larger error too.
_LARGEST_ERROR_PX = 4.0
_NOTABLE_SHIFT_PX = 0.5
_COLOURS = ("red", "green", "blue")
_CAMERA_SENSOR = 0  # COLMAP's number for this type of sensor


@dataclass(frozen=True, slots=True)
class ModelPoints:
    """The sparse points of a run, for its model."""

    points: PointDataset  # all of them, because `observations` names them by their rows
    transform: FrameTransform  # between ENU and their CRS
    max_quality: int | None = None
    area: shapely.Geometry | None = None


@dataclass(frozen=True, slots=True)
class _Tracks:
    """Points, and their observations in the order of the points."""

    enu_m: Floats  # (n, 3)
    colour: AnyArray  # (n, 3)
    point: Ints  # (m,)
    image: Ints  # (m,) from 0
    pixels: Floats  # (m, 2)
    error_px: Floats = field(default_factory=lambda: np.empty(0))  # (m,) once they are projected


def write_colmap_model(
    run: Path,
    folder: Path,
    mapped: ModelPoints | None,
    *,
    overwrite: bool,
    verdict: Judgement | None = None,
    provenance: Provenance | None = None,
) -> tuple[int, int]:
    """Writes the model in the run's ENU frame, in metres; returns the numbers of images and points.

    Images are named by their path below the photo root. Uses refined poses if the run has them, else logged ones.
    """
    names = ("frames", "refined_cameras", "poses") if (run / "poses.parquet").exists() else ("frames", "cameras")
    tables = {name: read_table(run / f"{name}.parquet", name) for name in names}
    flight = Flight.from_tables(tables)
    known: Mapping[str, CameraPose] = flight.refined_poses or flight.logged_poses
    poses = {frame: known[frame] for frame in flight.cameras if frame in known}
    if not poses:
        raise InputError(
            "E-EXPORT-03", "the run has no usable photo with a known position and attitude", where=str(run),
            found=f"{tables['frames'].num_rows} photos, none usable",
            hint=f"to see why: epitransfer run --out {run} --from ingest --to ingest",
        )  # fmt: skip
    tracks = _Tracks(np.empty((0, 3)), np.empty((0, 3)), np.empty(0, int), np.empty(0, int), np.empty((0, 2)))
    if mapped is not None and (run / "observations").is_dir():
        tracks = _fit_to_colmap(_read_tracks(run / "observations", mapped, list(poses)), flight, poses)
    elif mapped is not None:
        say(f"warning: the model has no points, because this run stores no tracks: epitransfer run --out {run}")
    if mapped is not None and mapped.area is not None:
        poses, tracks = _drop_other_photos(poses, tracks)
    with new_folder(folder, overwrite=overwrite, provenance=provenance, parents=False) as temporary:
        for name, records in _pack_model(tables["frames"], flight.cameras, poses, tracks).items():
            (temporary / f"{name}.bin").write_bytes(b"".join([struct.pack("<Q", len(records)), *records]))
        if mapped is not None:
            (temporary / GEOREFERENCE).write_text(json.dumps(describe_georeference(mapped), indent=1) + "\n")
        if verdict:
            (temporary / "verdict.json").write_text(json.dumps(verdict_fields(verdict), indent=1) + "\n")
    return len(poses), len(np.unique(tracks.point))


def _read_tracks(observations: Path, mapped: ModelPoints, frames: list[str]) -> _Tracks:
    parts, before = [], 0
    for path in mapped.points.files:
        points = pa.concat_tables(mapped.points.file_tables(path, _COLOURS))
        seen = read_table(observations / path.name, "observations").sort_by("point")
        point = seen.column("point").to_numpy()
        image = pc.index_in(seen.column("frame_id"), pa.array(frames)).fill_null(-1).to_numpy()
        used = (image >= 0) & (points.column("quality").to_numpy()[point] <= (mapped.max_quality or WORST_QUALITY))
        if mapped.area is not None:
            used &= shapely.intersects_xy(mapped.area, coordinates(points)[:, :2])[point]
        enu_m = mapped.transform.enu_from_crs(coordinates(points))
        colour = numpy_columns(points, _COLOURS).astype(np.uint8)
        parts.append((enu_m, colour, before + point[used], image[used], numpy_columns(seen, ("u", "v"))[used]))
        before += points.num_rows
    return _Tracks(*map(np.concatenate, zip(*parts, strict=True)))


def _drop_other_photos(poses: Mapping[str, CameraPose], tracks: _Tracks) -> tuple[dict[str, CameraPose], _Tracks]:
    """Keeps those that show a point of the area. The others would tell where else the drone has been."""
    if not len(tracks.image):
        raise empty_area_error("no photo has a point of the model there")
    numbers, renumbered = np.unique(tracks.image, return_inverse=True)
    frames = list(poses)
    return {frames[number]: poses[frames[number]] for number in numbers}, replace(tracks, image=renumbered)


def _rows_by_image(tracks: _Tracks, images: int) -> list[Ints]:
    ends = np.cumsum(np.bincount(tracks.image, minlength=images))
    return np.split(np.argsort(tracks.image, kind="stable"), ends[:-1])


def _fit_to_colmap(tracks: _Tracks, flight: Flight, poses: Mapping[str, CameraPose]) -> _Tracks:
    """Takes rolling shutter and residual distortion out of the pixels: COLMAP's cameras have neither.

    Each observation keeps its reprojection error. Those with a large one are dropped.
    """
    shift, error = np.empty_like(tracks.pixels), np.empty(len(tracks.pixels))
    velocities = flight.velocities()
    for (frame, pose), rows in zip(poses.items(), _rows_by_image(tracks, len(poses)), strict=True):
        camera, pixels, rays = (
            flight.cameras[frame],
            tracks.pixels[rows],
            tracks.enu_m[tracks.point[rows]] - pose.centre,
        )
        exact = camera.project((rays - camera.row_times(pixels)[:, None] * velocities[frame]) @ pose.rotation)
        plain = replace(camera, turn_rad=(0.0, 0.0, 0.0), residual_distortion=()).project(rays @ pose.rotation)
        shift[rows], error[rows] = plain - exact, np.linalg.norm(pixels - exact, axis=1)
    kept = (error <= _LARGEST_ERROR_PX) & np.isfinite(shift[:, 0])
    kept &= np.bincount(tracks.point, kept)[tracks.point] >= 2
    if kept.any() and (moved_px := np.linalg.norm(shift[kept], axis=1).mean()) > _NOTABLE_SHIFT_PX:
        say(
            "note: COLMAP's cameras have no rolling shutter and a simpler lens. The 2D points are corrected for this, "
            f"by {moved_px:.1f} px on average; the photos are not"
        )
    pixels = (tracks.pixels + shift)[kept]
    return replace(tracks, point=tracks.point[kept], image=tracks.image[kept], pixels=pixels, error_px=error[kept])


def _pack_model(
    frames: pa.Table, cameras: Mapping[str, Camera], poses: Mapping[str, CameraPose], tracks: _Tracks
) -> dict[str, list[bytes]]:
    """The records of each file. Every camera is a rig of its own, and every image a frame."""
    model: dict[str, list[bytes]] = {"rigs": [], "cameras": [], "frames": [], "images": []}
    about = {row["frame_id"]: row for row in frames.select(["frame_id", "image", "camera_id"]).to_pylist()}
    lenses = {about[frame]["camera_id"]: cameras[frame] for frame in poses}
    camera_ids = {name: number for number, name in enumerate(sorted(lenses), 1)}
    for name, number in camera_ids.items():
        (kind, values), size = colmap_camera(lenses[name]), (lenses[name].width, lenses[name].height)
        model["cameras"].append(struct.pack(f"<IiQQ{len(values)}d", number, MODEL_NAMES.index(kind), *size, *values))
        model["rigs"].append(struct.pack("<IIiI", number, 1, _CAMERA_SENSOR, number))
    points, point_of, counts = np.unique(tracks.point, return_inverse=True, return_counts=True)
    seen = np.rec.fromarrays([*(tracks.pixels + HALF_PIXEL).T, point_of + 1], formats="<f8,<f8,<u8")
    elements = np.column_stack([tracks.image + 1, tracks.image]).astype("<u4")
    for number, (frame, rows) in enumerate(zip(poses, _rows_by_image(tracks, len(poses)), strict=True), 1):
        elements[rows, 1] = np.arange(len(rows))
        cam_from_enu, camera = poses[frame].rotation.T, camera_ids[about[frame]["camera_id"]]
        pose = (*quaternion_from_rotation(cam_from_enu), *(-cam_from_enu @ poses[frame].centre))
        name = about[frame]["image"].removeprefix(RUN_IMAGES).encode()
        head = struct.pack(f"<I7dI{len(name) + 1}sQ", number, *pose, camera, name, len(rows))
        model["images"].append(head + seen[rows].tobytes())
        model["frames"].append(struct.pack("<II7dIiIQ", number, camera, *pose, 1, _CAMERA_SENSOR, camera, number))
    errors_px = np.bincount(point_of, tracks.error_px) / counts
    columns = tracks.enu_m[points].tolist(), tracks.colour[points].tolist(), errors_px, counts, np.cumsum(counts)
    model["points3D"] = [
        struct.pack("<Q3d3BdQ", number, *place, *colour, error_px, count) + elements[end - count : end].tobytes()
        for number, (place, colour, error_px, count, end) in enumerate(zip(*columns, strict=True), 1)
    ]
    return model


def colmap_camera(camera: Camera) -> tuple[str, list[float]]:
    """COLMAP's model name and parameters of a camera."""
    pinhole = [camera.fx, camera.fy, camera.cx + HALF_PIXEL, camera.cy + HALF_PIXEL]
    distortion = np.zeros(8)
    distortion[: len(camera.distortion)] = camera.distortion
    if camera.model == "fisheye":
        return "OPENCV_FISHEYE", [*pinhole, *distortion[:4].tolist()]
    if camera.model == "pinhole" or not np.any(distortion):
        return "PINHOLE", pinhole
    if not np.any(distortion[4:]):
        return "OPENCV", [*pinhole, *distortion[:4].tolist()]
    return "FULL_OPENCV", [*pinhole, *distortion.tolist()]


def describe_georeference(mapped: ModelPoints) -> dict[str, object]:
    """The origin of the model, and the matrix that takes it to the CRS as well as a matrix can: the Earth is round."""
    points, transform = mapped.points, mapped.transform
    in_crs = np.array(list(product(*np.linspace(np.subtract(points.bounds[:3], 1.0), points.bounds[3:], 3).T)))
    in_model = np.column_stack([transform.enu_from_crs(in_crs), np.ones(len(in_crs))])
    matrix = np.linalg.lstsq(in_model, in_crs, rcond=None)[0]
    error_m = np.linalg.norm((in_model @ matrix - in_crs) * metres_per_unit(points.crs), axis=1).max()
    origin = None
    if isinstance(transform, CrsTransform):
        origin = {**asdict(transform.frame), "height_datum": transform.frame_datum}
    local = (
        "metres in the local world of the run" if has_unit(points.crs) else "the local world of the run, without a unit"
    )
    return {
        "axes": "metres east, north and up of the origin" if origin else local,
        "origin": origin,
        "crs": points.crs.to_wkt("WKT2_2019"),
        "crs_from_model": [*matrix.T.round(10).tolist(), [0.0, 0.0, 0.0, 1.0]],
        "crs_from_model_error_m": round(float(error_m), 4),
    }
