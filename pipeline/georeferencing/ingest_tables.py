"""Builds the tables frames, cameras, tracks and clocks from photo records."""

from __future__ import annotations

import hashlib
import json
from collections import Counter
from collections.abc import Iterable, Iterator, Mapping, Sequence
from dataclasses import asdict, astuple, dataclass, replace
from datetime import timedelta
from itertools import chain
from typing import Any

import numpy as np
import pyarrow as pa

from pipeline.engine.errors import EpiTransferError, MissingInformationError, UsageError
from pipeline.engine.facts import require
from pipeline.engine.progress import pluralize
from pipeline.flight import OFFSET_SIGMAS
from pipeline.geodesy.enu import AUTO_DATUM, EARTH, LOCAL_WORLD, EnuFrame, ecef_from_geodetic
from pipeline.geodesy.operations import is_wgs84, parse_position_datum
from pipeline.geodesy.vertical_datums import ELLIPSOIDAL, TAKEOFF, GeoidSetting
from pipeline.geometry.arrays import AnyArray, Floats
from pipeline.geometry.rotations import (
    ENU_FROM_NED,
    FRD_FROM_RDF,
    enu_from_cam,
    gimbal_angles,
    quaternion_from_rotation,
    rotation_from_quaternion,
)
from pipeline.georeferencing.camera_clock import LOCAL_TIME_SOURCES
from pipeline.georeferencing.exposure_marks import MarkAssignment, MarkFile, apply_mark, assign_marks
from pipeline.georeferencing.log_streams import ClockFit, LogStreams, clock_problem
from pipeline.georeferencing.photo_heights import PhotoHeights, best_height_datum, choose_heights, local_heights
from pipeline.readers.files import frame_ids, relative_to
from pipeline.readers.flight_log import AttitudeStream, LocalPoseStream, PositionStream
from pipeline.readers.photos.dji_tags import PositionTrust
from pipeline.readers.photos.photo_records import PhotoRecord
from pipeline.readers.photos.pose_accuracy import LoggedSigmas, add_timing_sigmas
from schemas import CAMERAS, CLOCKS, FRAMES, TRACKS

# Photo clocks are set by hand or by the last GPS fix.
_PHOTO_CLOCK_SIGMA_S = 1.0
_VELOCITY = ("velocity_east_m_s", "velocity_north_m_s", "velocity_up_m_s")
_TURN = ("turn_east_deg_s", "turn_north_deg_s", "turn_up_deg_s")
_GEODETIC = ("latitude_deg", "longitude_deg")
_POSE = ("east_m", "north_m", "up_m", "yaw_deg", "pitch_deg", "roll_deg")
_QUATERNION = ("qw", "qx", "qy", "qz")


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


def build_tables(
    records: Sequence[PhotoRecord],
    marks: Sequence[MarkFile],
    *,
    root: str,
    height_datum: str,
    geoid: GeoidSetting,
    clock_offset_s: float = 0.0,
    local_sigmas: LoggedSigmas | None = None,
    log_clocks: Sequence[Mapping[str, Any]] = (),
    assignment: MarkAssignment | None = None,
    position_datum: str = AUTO_DATUM,
    position_epoch: float | None = None,
    as_read: Sequence[PhotoRecord] = (),
) -> IngestTables:
    """Builds the tables from photos, their exposure marks and the clocks of the logs; `as_read` has their tags."""
    unmarked = [one if one.placed_by_log else tags for one, tags in zip(records, as_read or records, strict=True)]
    found = assignment or assign_marks(records, marks, clock_offset_s)
    names = frame_ids([relative_to(record.location, root) for record in records])
    placed = [
        replace(apply_mark(record, found.mark_by_photo.get(record.location)), frame_id=name)
        for record, name in zip(records, names, strict=True)
    ]
    world = LOCAL_WORLD if any(r.local_m and r.position is None for r in placed if not r.problem) else EARTH
    position_datum, warnings = _tagged_datum(placed) if position_datum == AUTO_DATUM else (position_datum, ())
    if world == EARTH:
        placed = check_single_site(placed)
        heights = choose_heights(placed, height_datum, geoid, position_datum, position_epoch)
    else:
        heights = local_heights(placed, height_datum)
    judged = [_check_height(*pair, heights.datum) for pair in zip(placed, heights.values_m, strict=True)]
    places = _geodetic_positions(judged, heights.values_m)
    origin = _origin(places[[not record.problem for record in judged]]) if world == EARTH else None
    camera_ids, cameras = _cameras_table(judged)
    centres_m = np.array([record.local_m or (np.nan,) * 3 for record in judged]).reshape(-1, 3)
    if origin is not None:
        origin = replace(origin, datum=position_datum, epoch=position_epoch)
        centres_m = origin.enu_from_geodetic(*places.T)
    quaternions, angles_deg = _attitudes(judged, origin)
    rows = [
        {
            **_identity_columns(record, root, clock_offset_s),
            "camera_id": camera_ids[i],
            "height_m": heights.values_m[i],
            "height_datum": heights.datum,
            "geoid_m": heights.undulations_m[i] if heights.undulations_m else None,
            **_known(_GEODETIC, places[i]),
            **_known(_POSE, (*centres_m[i], *angles_deg[i])),
            **_known(_QUATERNION, quaternions[i]),
            **(
                {} if record.problem else sigma_columns(record, heights.datum, local_sigmas if record.local_m else None)
            ),
        }
        for i, record in enumerate(judged)
    ]
    return IngestTables(
        FRAMES.from_rows(rows),
        cameras,
        _tracks_table(unmarked, marks, root),
        _clocks_table(unmarked, found, root, clock_offset_s, log_clocks),
        heights,
        found,
        origin,
        world,
        judged,
        (*warnings, *heights.warnings),
    )


def _tagged_datum(records: Sequence[PhotoRecord]) -> tuple[str, tuple[str, ...]]:
    """The datum that most photos name for their positions, and warnings. Cameras write WGS 84 for any datum."""
    counts = Counter(record.position.crs for record in records if record.position and not record.problem)
    named = max(counts, key=counts.__getitem__, default="")[:80]
    try:
        return AUTO_DATUM if not named or is_wgs84(parse_position_datum(named)) else named, ()
    except EpiTransferError:
        return AUTO_DATUM, (f"Camera:HorizCS ({named}) names no known datum and is ignored: set ingest.position_datum",)


def _known(names: Sequence[str], values: Iterable[float]) -> dict[str, float]:
    """The finite values by column."""
    return {name: value for name, value in zip(names, values, strict=False) if np.isfinite(value)}


def refuse_lists_without_heights(records: Sequence[PhotoRecord]) -> None:
    """Raises an error if the only positions come from a file that has no heights."""
    placed = [record for record in records if record.position or record.local_m]
    listed = [record for record in placed if record.position and record.trust is PositionTrust.NAMED_FILE]
    if listed and len(listed) == len(placed) and not any(map(best_height_datum, listed)):
        raise MissingInformationError(
            "E-LOG-05",
            "the positions have no heights",
            where=require(placed[0].position).source,
            expected="a height for each photo",
            hint="add a column ellipsoidal_m, amsl_m or above_home_m to that file",
        )


def _check_height(record: PhotoRecord, height_m: float | None, datum: str) -> PhotoRecord:
    """Marks a photo as not usable if it has no height in the run's datum."""
    if record.problem or height_m is not None or record.local_m is not None:
        return record
    own = best_height_datum(record)
    if not own and record.position and record.trust is PositionTrust.NAMED_FILE:
        problem = f"its position ({record.position.source}) has no height: add the heights to that file"
        return replace(record, pose_problem=problem)
    has = f"its height is {own}" if own else "it has no height"
    fix = "use a separate run for it, or set ingest.height_datum" if own else "use the original file"
    return replace(record, pose_problem=f"{has}, but the heights of this run are {datum}: {fix}")


def _geodetic_positions(records: Sequence[PhotoRecord], heights_m: Sequence[float | None]) -> Floats:
    """Latitude, longitude (deg) and height (m) of each photo, (n, 3); NaN where unknown."""
    places = [
        (place.latitude_deg, place.longitude_deg, height_m) if (place := record.position) else (None, None, None)
        for record, height_m in zip(records, heights_m, strict=True)
    ]
    return np.array(places, np.float64).reshape(-1, 3)


def _origin(places: Floats) -> EnuFrame | None:
    """The median position, rounded, at the whole metre below the lowest photo; the photo order has no effect."""
    latitudes, longitudes, heights_m = places[np.isfinite(places).all(axis=1)].T
    if not len(latitudes):
        return None
    if np.ptp(longitudes) > 180.0:
        longitudes = np.where(longitudes < 0.0, longitudes + 360.0, longitudes)
    longitude = round((float(np.median(longitudes)) + 180.0) % 360.0 - 180.0, 5)
    return EnuFrame(round(float(np.median(latitudes)), 5), longitude, float(np.floor(heights_m.min())))


def _attitudes(records: Sequence[PhotoRecord], origin: EnuFrame | None) -> tuple[Floats, Floats]:
    """Quaternions enu_from_cam at the origin, (n, 4), and angles at the camera, (n, 3) deg; NaN where unknown."""
    quaternions, angles = np.full((len(records), 4), np.nan), np.full((len(records), 3), np.nan)
    for row, record in enumerate(records):
        if (logged := record.attitude) is not None:
            rotation = enu_from_cam(*np.radians((logged.yaw_deg, logged.pitch_deg, logged.roll_deg)))
            angles[row] = np.degrees(gimbal_angles(rotation))
            quaternions[row] = quaternion_from_rotation(enu_from_local_enu(origin, record) @ rotation)
    return quaternions, angles


def enu_from_local_enu(origin: EnuFrame | None, record: PhotoRecord) -> Floats:
    """Rotation (3, 3) from east, north and up at a photo, which its gimbal refers to, to those at the origin."""
    if origin is None or record.position is None:
        return np.eye(3)
    here = EnuFrame(record.position.latitude_deg, record.position.longitude_deg, 0.0)
    return origin.rotation_ecef_from_enu.T @ here.rotation_ecef_from_enu


def _identity_columns(record: PhotoRecord, root: str, clock_offset_s: float) -> dict[str, Any]:
    # The user's offset applies to the camera's clock only, not to those of marks and logs.
    own_clock = record.time is not None and record.time_source != "mrk" and not record.placed_by_log
    sources = [part.source for part in (record.position, record.attitude) if part is not None]
    others = {relative_to(one.location, root): one.sha256 for one in record.other_lenses}
    return {
        "other_lenses": json.dumps(others) if others else None,
        "frame_id": record.frame_id,
        "image": relative_to(record.location, root),
        "image_sha256": record.sha256,
        "time": record.time + timedelta(seconds=clock_offset_s) if own_clock and record.time else record.time,
        "time_source": record.time_source,
        "above_takeoff_m": record.relative_m,
        **dict(zip(_VELOCITY, record.velocity_m_s or (), strict=False)),
        **dict(zip(_TURN, record.turn_deg_s or (), strict=False)),
        "pose_source": ", ".join(dict.fromkeys(sources)),
        "usable": not record.problem,
        "problem": record.problem or "; ".join(record.notes),
    }


def sigma_columns(record: PhotoRecord, datum: str, stated: LoggedSigmas | None = None) -> dict[str, float]:
    """The sigmas of a photo's pose as columns of `frames`; `stated` are those of the user for a local frame."""
    own = stated or record.sigmas(datum)
    if stated and record.local_sigma_m:
        x, y, z = np.where(np.isnan(record.local_sigma_m), stated.position_m, record.local_sigma_m).tolist()
        own = replace(own, position_m=(x, y, z), own_position_m=(x, y, z))
    if record.attitude and record.attitude.sigmas_deg and record.attitude.own_sigmas_deg:
        own = replace(own, attitude_deg=record.attitude.sigmas_deg, own_attitude_deg=record.attitude.own_sigmas_deg)
    names = [prefix + name for prefix in ("sigma_", "own_sigma_") for name in _POSE]
    columns = dict(zip(names, chain(*astuple(add_timing_sigmas(own, record.timing))), strict=True))
    return columns | dict(zip(OFFSET_SIGMAS, record.offset_sigmas, strict=False))


def _cameras_table(records: Sequence[PhotoRecord]) -> tuple[list[str], pa.Table]:
    """One camera per make, model, size and intrinsics, and the camera_id of each photo."""
    rows: dict[str, dict[str, Any]] = {}
    names: list[str] = []
    for record in records:
        if record.camera is None:
            names.append("")
            continue
        camera = record.camera.camera
        values = (camera.model, camera.fx, camera.fy, camera.cx, camera.cy, *camera.distortion)
        digest = hashlib.sha256(repr((record.make, *values)).encode()).hexdigest()[:6]
        names.append(f"{record.model.replace(' ', '-') or 'camera'}-{camera.width}x{camera.height}-{digest}")
        rows[names[-1]] = rows.get(names[-1]) or {
            "camera_id": names[-1],
            **asdict(camera),
            "distortion": list(camera.distortion),
            "source": record.camera.source,
            **{f"sigma_{name}": value for name, value in asdict(record.camera.sigmas).items()},
        }
    return names, CAMERAS.from_rows(rows[name] for name in sorted(rows))


def _tracks_table(records: Sequence[PhotoRecord], marks: Sequence[MarkFile], root: str) -> pa.Table:
    """Positions and attitudes from photos and marks, as logged."""
    rows: list[dict[str, object]] = []
    for record in records:
        pose = [item for part in (record.position, record.attitude) if part for item in asdict(part).items()]
        if pose:
            of_photo = {"source": relative_to(record.location, root), "stream": "photo", "what": "camera"}
            datum = best_height_datum(record)
            height_m = record.relative_m if datum == TAKEOFF else record.absolute_m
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


# A site can be 220 km long. Further away, the UTM zone of the origin stretches lengths: by 0.1 % at its edge, 0.2 % 111
# km outside, 0.5 % at 300 km and 24 % at 4,000 km. The vertical of the origin, which pair selection, refinement and the
# LiDAR search use, is then also wrong by more than a drone's gimbal.
_FARTHEST_M = 111_000.0
# A few photos of another job, or without a GNSS fix, are strays and not a second site.
_STRAY_SHARE = 0.01


def check_single_site(records: Sequence[PhotoRecord]) -> list[PhotoRecord]:
    """Marks stray photos far from all others as not usable; raises an error if there are several sites."""
    rows = [row for row, record in enumerate(records) if not record.problem and record.position is not None]
    # ECEF has no seams at the poles or at longitude 180.
    places_m = ecef_from_geodetic(*_geodetic_positions([records[row] for row in rows], [0.0] * len(rows)).T)
    away_m = np.linalg.norm(places_m - np.median(places_m, axis=0), axis=1) if rows else np.empty(0)
    strays = np.flatnonzero(away_m > _FARTHEST_M).tolist()
    if len(strays) > max(1, _STRAY_SHARE * len(rows)):
        raise _several_sites_error([records[row] for row in rows], places_m)
    out = list(records)
    for k in strays:
        problem = (
            f"{away_m[k] / 1000.0:.0f} km from the other photos: remove it, or run it with the photos of its own site"
        )
        # A geoid grid of the site does not cover the stray photo, so its height is removed too.
        out[rows[k]] = replace(
            records[rows[k]], pose_problem=problem, absolute_m=None, relative_m=None, ellipsoidal_m=None
        )
    return out


def _several_sites_error(records: Sequence[PhotoRecord], places_m: Floats) -> UsageError:
    near = np.linalg.norm(places_m - places_m[0], axis=1) <= _FARTHEST_M
    sites = [np.flatnonzero(near), np.flatnonzero(~near)]
    apart_m = np.linalg.norm(places_m[sites[0][0]] - places_m[sites[1][0]])
    texts = []
    for rows in sites:
        first = records[rows[0]]
        if first.position is not None:
            place = f"{first.position.latitude_deg:.4f}, {first.position.longitude_deg:.4f}"
            texts.append(f"{pluralize(len(rows), 'photo')} near {place}, for example {first.location}")
    return UsageError(
        "E-SITE-01",
        f"the photos come from places {apart_m / 1000.0:.0f} km apart",
        where="ingest.photos",
        found="; ".join(texts),
        expected="photos of one site, within about 110 km of its centre",
        hint="put the photos of each place into their own folder, and run each folder separately",
    )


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
