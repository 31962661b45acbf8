"""Builds the tables frames, cameras, tracks and clocks of `ingest`."""

from __future__ import annotations

import json
from collections import Counter
from collections.abc import Iterator, Mapping, Sequence
from dataclasses import asdict, dataclass
from typing import Any

import numpy as np
import pyarrow as pa

from epitransfer.pipeline.core.flight import OFFSET_SIGMAS
from epitransfer.pipeline.core.geodesy.enu import EnuFrame
from epitransfer.pipeline.core.geodesy.vertical_datums import ELLIPSOIDAL, TAKEOFF
from epitransfer.pipeline.core.geometry.arrays import AnyArray
from epitransfer.pipeline.core.geometry.rotations import (
    ENU_FROM_NED,
    FRD_FROM_RDF,
    gimbal_angles,
    rotation_from_quaternion,
)
from epitransfer.pipeline.ingest.georeferencing.camera_clock import LOCAL_TIME_SOURCES
from epitransfer.pipeline.ingest.georeferencing.exposure_marks import MarkAssignment, MarkFile
from epitransfer.pipeline.ingest.georeferencing.located_photos import LocatedPhotos
from epitransfer.pipeline.ingest.georeferencing.log_streams import ClockFit, LogStreams, clock_problem
from epitransfer.pipeline.ingest.georeferencing.logged_flight import Frame
from epitransfer.pipeline.ingest.georeferencing.photo_heights import PhotoHeights, best_height_datum
from epitransfer.pipeline.inputs.readers.files import relative_to
from epitransfer.pipeline.inputs.readers.flight_log import AttitudeStream, LocalPoseStream, PositionStream
from epitransfer.pipeline.inputs.readers.photos.camera_intrinsics import CameraCalibration
from epitransfer.pipeline.inputs.readers.photos.photo_records import PhotoRecord
from epitransfer.schemas import CAMERAS, CLOCKS, FRAMES, TRACKS

# Photo clocks are set by hand or by the last GPS fix.
_PHOTO_CLOCK_SIGMA_S = 1.0
_GEODETIC = ("latitude_deg", "longitude_deg")
_POSE = ("east_m", "north_m", "up_m", "yaw_deg", "pitch_deg", "roll_deg")
_QUATERNION = ("qw", "qx", "qy", "qz")
PLAIN_FIELDS = (
    "frame_id", "camera_id", "image", "image_sha256", "fixed_pattern", "gyro_track", "time_source", "height_datum",
    "above_takeoff_m", "geoid_m", "pose_source", "logged_source", "position_replaced", "sortie", "usable", "problem",
)  # fmt: skip
"""The fields of a `Frame` that are columns of `frames`."""
VECTOR_FIELDS = {
    "centre_m": _POSE[:3],
    "q_wxyz": _QUATERNION,
    "geodetic": (*_GEODETIC, "height_m"),
    "angles_deg": _POSE[3:],
    "velocity_m_s": ("velocity_east_m_s", "velocity_north_m_s", "velocity_up_m_s"),
    "turn_deg_s": ("turn_east_deg_s", "turn_north_deg_s", "turn_up_deg_s"),
    "sigmas": tuple(f"sigma_{name}" for name in _POSE),
    "own_sigmas": tuple(f"own_sigma_{name}" for name in _POSE),
    "offset_sigmas": OFFSET_SIGMAS,
}
"""Those that are several columns."""


@dataclass(frozen=True, slots=True)
class IngestTables:
    """The tables of a run's photos, with heights, exposure marks and the local frame."""

    frames: pa.Table
    cameras: pa.Table
    tracks: pa.Table
    clocks: pa.Table
    heights: PhotoHeights
    marks: MarkAssignment
    origin: EnuFrame | None
    world: str
    records: Sequence[PhotoRecord] = ()  # As in `frames`
    warnings: tuple[str, ...] = ()  # About datums and heights


def select_logged_records(records: Sequence[PhotoRecord], as_read: Sequence[PhotoRecord]) -> list[PhotoRecord]:
    """Each photo with what a log gave it, or else with its tags alone."""
    return [one if one.placed_by_log else tags for one, tags in zip(records, as_read or records, strict=True)]


def tabulate_log(
    located: LocatedPhotos,
    logged: Sequence[PhotoRecord],
    marks: Sequence[MarkFile],
    root: str,
    clock_offset_s: float,
    log_clocks: Sequence[Mapping[str, Any]],
) -> IngestTables:
    """The tables of what is known before the photos are oriented; `logged` is from `select_logged_records`."""
    return IngestTables(
        tabulate_frames(located.frames),
        tabulate_cameras(located.lenses),
        _tracks_table(logged, marks, root),
        _clocks_table(logged, located.marks, root, clock_offset_s, log_clocks),
        located.heights,
        located.marks,
        located.origin,
        located.world,
        located.records,
        located.warnings,
    )


def tabulate_frames(frames: Sequence[Frame]) -> pa.Table:
    """The table `frames`."""
    columns: dict[str, object] = {name: [getattr(frame, name) for frame in frames] for name in PLAIN_FIELDS}
    columns["time"] = [frame.time_ns for frame in frames]
    columns["other_lenses"] = [json.dumps(frame.other_lenses) if frame.other_lenses else None for frame in frames]
    for vector, names in VECTOR_FIELDS.items():
        values = np.reshape([getattr(frame, vector) for frame in frames], (len(frames), len(names)))
        for name, column in zip(names, values.T, strict=True):
            columns[name] = pa.array(column, pa.float64(), mask=~np.isfinite(column))
    return FRAMES.from_columns(columns)


def tabulate_cameras(lenses: Mapping[str, CameraCalibration]) -> pa.Table:
    """The table `cameras`."""
    return CAMERAS.from_rows(describe_lens(camera_id, lenses[camera_id]) for camera_id in sorted(lenses))


def describe_lens(camera_id: str, lens: CameraCalibration) -> dict[str, Any]:
    """A row of `cameras`."""
    return {
        "camera_id": camera_id,
        **asdict(lens.camera),
        "distortion": list(lens.camera.distortion),
        "source": lens.source,
        **{f"sigma_{name}": value for name, value in asdict(lens.sigmas).items()},
    }


def _tracks_table(records: Sequence[PhotoRecord], marks: Sequence[MarkFile], root: str) -> pa.Table:
    """Positions and attitudes from photos and marks, as logged."""
    rows: list[dict[str, object]] = []
    for record in records:
        pose = [item for part in (record.position, record.attitude) if part for item in asdict(part).items()]
        if pose:
            of_photo = {"source": relative_to(record.location, root), "stream": "photo", "what": "camera"}
            datum = best_height_datum(record)
            height_m = record.relative_m if datum == TAKEOFF else record.absolute_m
            if record.ellipsoidal_m is not None:
                height_m = record.ellipsoidal_m
            rows.append({**dict(pose), **of_photo, "time": record.time, "height_m": height_m, "height_datum": datum})
    for file in marks:
        of_file = {"source": relative_to(file.location, root), "stream": "mrk", "what": "camera"}
        rows += [{**asdict(mark), **of_file, "height_datum": ELLIPSOIDAL} for mark in file.marks]
    return TRACKS.from_rows(rows)


def _clocks_table(
    records: Sequence[PhotoRecord],
    found: MarkAssignment,
    root: str,
    clock_offset_s: float,
    log_clocks: Sequence[Mapping[str, Any]],
) -> pa.Table:
    """One row for the photos' own clock, one per mark file, and those of the logs."""
    own = [record for record in records if not record.placed_by_log]
    kinds = Counter(record.time_source for record in own if record.time is not None)
    source = min(kinds, key=lambda kind: (-kinds[kind], kind)) if kinds else "no times"
    unknown_zone = sum(count for kind, count in kinds.items() if kind in LOCAL_TIME_SOURCES)
    method = f"{source}, read as UTC" if source in LOCAL_TIME_SOURCES else source
    rows: list[dict[str, object]] = [dict(row) for row in log_clocks]
    exact = {"offset_s": 0.0, "drift_ppm": 0.0, "anchors": 0, "problem": ""}
    if own or not log_clocks:
        photos: dict[str, object] = {
            **exact,
            "clock_id": "photos",
            "source": "photos",
            "method": f"{method}, {clock_offset_s:+g} s from the user" if clock_offset_s else method,
            "offset_s": clock_offset_s,
            "sigma_s": _PHOTO_CLOCK_SIGMA_S if kinds and not unknown_zone else None,
        }
        if unknown_zone and not clock_offset_s:
            photos["problem"] = f"{unknown_zone} photos have no time zone: their time is the camera's local time"
        rows.insert(0, photos)
    for location, use in sorted(found.files.items()):
        beside = f"; photos are {-use.offset_s:+g} s from it" if use.offset_s is not None else ""
        rows.append(
            {
                **exact,
                "clock_id": relative_to(location, root),
                "source": "mrk",
                "method": f"GPS week and second, leap seconds by date{beside}",
                "sigma_s": 0.001,
                "residual_s": use.residual_s,
                "anchors": use.photos,
                "problem": use.problem,
            }
        )
    return CLOCKS.from_rows(rows)


# --- the streams of logs

_PIECE = 131_072


def clock_row(streams: LogStreams, root: str) -> Mapping[str, Any]:
    """A log's own clock as a row of `clocks`."""
    clock, base = streams.clock or ClockFit(0), streams.log.time_base
    origin = base.source or ("the log's times are UTC" if base.epoch == "utc" else "unknown")
    return {
        "clock_id": relative_to(streams.log.name, root),
        "source": streams.log.format_name,
        "method": f"{origin}{' (arrival times; the earliest are used)' if base.late else ''}",
        "offset_s": clock.offset_ns / 1e9,
        "sigma_s": clock.sigma_s if streams.clock else None,
        "drift_ppm": 1e6 * clock.drift,
        "residual_s": clock.residual_s,
        "anchors": clock.anchors,
        "problem": clock_problem(streams.log, streams.clock),
    }


def track_tables(streams: LogStreams, root: str) -> Iterator[pa.Table]:
    """All streams of a log as parts of the table `tracks`; `root` is the folder that sources are relative to."""
    source, log = relative_to(streams.log.name, root), streams.log
    tracks: tuple[PositionStream | AttitudeStream | LocalPoseStream, ...] = (*log.positions, *log.attitudes, *log.poses)
    for stream in tracks:
        for begin in range(0, len(stream.time_ns), _PIECE):
            part = slice(begin, begin + _PIECE)
            what, datum, numbers = _track_columns(stream, part)
            log_ns = pa.array(stream.time_ns[part])
            utc_ns = pa.array(streams.utc_from_log(stream.time_ns[part]), mask=np.full(len(log_ns), not streams.clock))
            texts = {"source": source, "stream": stream.stream, "what": what, "height_datum": ""}
            yield TRACKS.from_columns(
                {column.name: pa.nulls(len(log_ns), column.type) for column in TRACKS.columns}
                | {name: pa.repeat(text, len(log_ns)) for name, text in texts.items()}
                | {"time": utc_ns.cast(pa.timestamp("ns", tz="UTC")), "log_ns": log_ns}
                | {name: pa.array(values, mask=~np.isfinite(values)) for name, values in numbers.items()}
                | datum
            )


def _track_columns(
    stream: PositionStream | AttitudeStream | LocalPoseStream, part: slice
) -> tuple[str, dict[str, AnyArray], dict[str, AnyArray]]:
    """What has these poses, the datum of each height, and the columns of numbers."""
    if isinstance(stream, LocalPoseStream):
        values = np.column_stack([stream.position_m[part], stream.q_wxyz[part]])
        return stream.subject, {}, dict(zip(("x_m", "y_m", "z_m", *_QUATERNION), values.T, strict=True))
    if isinstance(stream, AttitudeStream):
        # The angles of a forward-looking camera are those of the FRD body itself.
        rotation = ENU_FROM_NED @ rotation_from_quaternion(stream.q_wxyz[part]) @ FRD_FROM_RDF
        what = stream.subject if stream.frame == "ned" else f"{stream.subject} against {stream.frame}"
        return what, {}, dict(zip(_POSE[3:], np.degrees(gimbal_angles(rotation)).T, strict=True))
    heights = {
        "ellipsoidal": stream.ellipsoidal_m[part],
        "amsl": stream.amsl_m[part],
        "takeoff": stream.above_home_m[part],
        "barometric": stream.barometric_m[part],
    }
    known = [np.isfinite(values) for values in heights.values()]
    numbers = {
        **{name: getattr(stream, name)[part] for name in _GEODETIC},
        "height_m": np.select(known, list(heights.values()), np.nan),
        "amsl_m": heights["amsl"],
        "above_takeoff_m": heights["takeoff"],
        "barometric_m": heights["barometric"],
    }
    return "vehicle", {"height_datum": np.select(known, list(heights), "").astype(object)}, numbers
