"""Puts the photos of a run into one frame of reference, with one kind of height."""

from __future__ import annotations

import hashlib
from collections import Counter, defaultdict
from collections.abc import Mapping, Sequence
from dataclasses import dataclass, replace
from datetime import timedelta

import numpy as np
import pyarrow as pa

from epitransfer.pipeline.core.errors import EpiTransferError, MissingInformationError, UsageError
from epitransfer.pipeline.core.facts import require
from epitransfer.pipeline.core.flight import PhotoTags
from epitransfer.pipeline.core.geodesy.enu import AUTO_DATUM, EARTH, LOCAL_WORLD, EnuFrame, ecef_from_geodetic
from epitransfer.pipeline.core.geodesy.operations import is_wgs84, parse_position_datum
from epitransfer.pipeline.core.geodesy.vertical_datums import TAKEOFF, GeoidSetting
from epitransfer.pipeline.core.geometry.arrays import Floats
from epitransfer.pipeline.core.geometry.rotations import enu_from_cam, gimbal_angles, quaternion_from_rotation
from epitransfer.pipeline.core.progress import pluralize
from epitransfer.pipeline.ingest.georeferencing.exposure_marks import MarkAssignment, apply_mark
from epitransfer.pipeline.ingest.georeferencing.logged_flight import Frame
from epitransfer.pipeline.ingest.georeferencing.photo_heights import (
    PhotoHeights,
    best_height_datum,
    choose_heights,
    local_heights,
)
from epitransfer.pipeline.ingest.georeferencing.takeoff_height import TakeoffHeight, no_takeoff_heights_error
from epitransfer.pipeline.inputs.readers.files import frame_ids, relative_to
from epitransfer.pipeline.inputs.readers.photos.camera_intrinsics import CameraCalibration
from epitransfer.pipeline.inputs.readers.photos.dji_tags import PositionTrust
from epitransfer.pipeline.inputs.readers.photos.photo_records import PhotoRecord
from epitransfer.pipeline.inputs.readers.photos.pose_accuracy import LoggedSigmas, add_timing_sigmas

# A site can be 220 km long. Further away, the UTM zone of the origin stretches lengths: by 0.1 % at its edge, 0.2 % 111
# km outside, 0.5 % at 300 km and 24 % at 4,000 km. The vertical of the origin, which pair selection, refinement and the
# LiDAR search use, is then also wrong by more than a drone's gimbal.
_FARTHEST_M = 111_000.0
# A few photos of another job, or without a GNSS fix, are strays and not a second site.
_STRAY_SHARE = 0.01


@dataclass(frozen=True, slots=True)
class LocatedPhotos:
    """The frames of a run, and how their frame of reference was chosen."""

    frames: Sequence[Frame]
    lenses: Mapping[str, CameraCalibration]  # By camera_id
    records: Sequence[PhotoRecord]  # One for each frame
    heights: PhotoHeights
    marks: MarkAssignment
    origin: EnuFrame | None
    world: str
    warnings: tuple[str, ...]  # About datums and heights


def locate_photos(
    records: Sequence[PhotoRecord],
    marks: MarkAssignment,
    *,
    root: str,
    height_datum: str,
    geoid: GeoidSetting,
    clock_offset_s: float = 0.0,
    local_sigmas: LoggedSigmas | None = None,
    position_datum: str = AUTO_DATUM,
    position_epoch: float | None = None,
    takeoff: TakeoffHeight | None = None,
) -> LocatedPhotos:
    """Frames are named by their path from `root`. `local_sigmas` are those of the user for poses in a local frame."""
    names = frame_ids([relative_to(record.location, root) for record in records])
    records = [
        replace(apply_mark(record, marks.mark_by_photo.get(record.location)), frame_id=name)
        for record, name in zip(records, names, strict=True)
    ]
    warnings: tuple[str, ...] = ()
    if position_datum == AUTO_DATUM:
        position_datum, warnings = _tagged_datum(records)
    is_local = any(record.local_m and record.position is None for record in records if not record.problem)
    if is_local and takeoff:
        raise no_takeoff_heights_error()
    if is_local:
        heights = local_heights(records, height_datum)
    else:
        records = check_single_site(records)
        heights = choose_heights(records, height_datum, geoid, position_datum, position_epoch, takeoff)
    logged_datum = TAKEOFF if heights.is_barometric else heights.datum
    records = [_check_height(*pair, logged_datum) for pair in zip(records, heights.values_m, strict=True)]

    places = _geodetic_positions(records, heights.values_m)
    origin = None if is_local else _origin(places[[not record.problem for record in records]])
    centres_m = np.array([record.local_m or (np.nan,) * 3 for record in records]).reshape(-1, 3)
    if origin is not None:
        origin = replace(origin, datum=position_datum, epoch=position_epoch)
        centres_m = origin.enu_from_geodetic(*places.T)
    places[:, 2] = np.array(heights.values_m, np.float64)
    quaternions, angles_deg = _attitudes(records, origin)

    camera_ids = _name_cameras(records)
    frames = []
    lenses: dict[str, CameraCalibration] = {}
    for k, record in enumerate(records):
        frame = replace(
            _describe_photo(record, root, clock_offset_s),
            camera_id=camera_ids[k],
            centre_m=centres_m[k],
            q_wxyz=quaternions[k],
            geodetic=places[k],
            angles_deg=angles_deg[k],
            height_datum=heights.datum,
            is_barometric=heights.is_barometric,
            geoid_m=heights.undulations_m[k] if heights.undulations_m else None,
        )
        if frame.usable:
            frame = add_sigmas(frame, record, local_sigmas if record.local_m else None)
        if record.camera:
            lenses.setdefault(frame.camera_id, record.camera)
        frames.append(frame)
    world = LOCAL_WORLD if is_local else EARTH
    lenses = dict(sorted(lenses.items()))
    return LocatedPhotos(frames, lenses, records, heights, marks, origin, world, (*warnings, *heights.warnings))


def admit_without_attitude(records: Sequence[PhotoRecord]) -> list[PhotoRecord]:
    """Makes photos usable that only lack their attitude, so that they can be oriented."""
    return [
        replace(record, pose_problem="")
        if record.attitude is None and not record.image_problem and (record.position or record.local_m)
        else record
        for record in records
    ]


def admit_unplaced_frames(frames: Sequence[Frame], records: Sequence[PhotoRecord], *, has_log: bool) -> list[Frame]:
    """Makes frames usable that only lack their position, so that they can be oriented.

    If a log gives no photo a position, it is the wrong one, and all stay as they are.
    """
    if has_log and not any(frame.usable for frame in frames):
        return list(frames)
    return [
        frame
        if frame.has_position or record.image_problem
        else replace(add_sigmas(frame, record), usable=True, problem="; ".join(record.notes))
        for frame, record in zip(frames, records, strict=True)
    ]


def _describe_photo(record: PhotoRecord, root: str, clock_offset_s: float) -> Frame:
    """The frame without its pose."""
    time = record.time
    # The user's offset applies to the camera's clock only, not to those of marks and logs.
    if time and record.time_source != "mrk" and not record.placed_by_log:
        time += timedelta(seconds=clock_offset_s)
    sources = [part.source for part in (record.position, record.attitude) if part is not None]
    logged_source = ", ".join(dict.fromkeys(sources))
    return Frame(
        frame_id=record.frame_id,
        sortie=record.sortie,
        image=relative_to(record.location, root),
        image_sha256=record.sha256,
        other_lenses={relative_to(other.location, root): other.sha256 for other in record.other_lenses},
        gyro_track=record.gyro_track,
        time_ns=pa.scalar(time, pa.timestamp("ns", "UTC")).value,
        time_source=record.time_source,
        above_takeoff_m=record.relative_m,
        velocity_m_s=_fill_up(record.velocity_m_s or ()),
        turn_deg_s=_fill_up(record.turn_deg_s or ()),
        pose_source=logged_source,
        logged_source=logged_source,
        usable=not record.problem,
        problem=record.problem or "; ".join(record.notes),
        tags=PhotoTags(record.orientation, record.has_plain_gnss, bool(record.constant_attitude)),
    )


def _fill_up(values: Sequence[float]) -> Floats:
    """(3,) with NaN for those that are missing."""
    return np.array([*values, *[np.nan] * (3 - len(values))], np.float64)


def _name_cameras(records: Sequence[PhotoRecord]) -> list[str]:
    """The camera_id of each photo. Equal cameras have lenses of their own; the second and later get a number."""
    names = [_name_lens(record) for record in records]
    bodies: dict[str, dict[int, None]] = defaultdict(dict)
    for row in sorted(range(len(records)), key=lambda row: records[row].sortie or 0):
        if records[row].sortie:
            bodies[names[row]][records[row].body] = None
    ranks = [
        [*bodies[name]].index(record.body) if record.sortie else 0 for name, record in zip(names, records, strict=True)
    ]
    return [f"{name}-{rank + 1}" if name and rank else name for name, rank in zip(names, ranks, strict=True)]


def _name_lens(record: PhotoRecord) -> str:
    """By make, model, size and intrinsics."""
    if record.camera is None:
        return ""
    camera = record.camera.camera
    values = (camera.model, camera.fx, camera.fy, camera.cx, camera.cy, *camera.distortion)
    digest = hashlib.sha256(repr((record.make, *values)).encode()).hexdigest()[:6]
    model = record.model.replace(" ", "-") or "camera"
    return f"{model}-{camera.width}x{camera.height}-{digest}"


def add_sigmas(frame: Frame, record: PhotoRecord, stated: LoggedSigmas | None = None) -> Frame:
    """The frame with the sigmas of its photo's pose; `stated` are those of the user for a local frame."""
    sigmas = stated or record.sigmas(TAKEOFF if frame.is_barometric else frame.height_datum)
    if stated and record.local_sigma_m:
        x, y, z = np.where(np.isnan(record.local_sigma_m), stated.position_m, record.local_sigma_m).tolist()
        sigmas = replace(sigmas, position_m=(x, y, z), own_position_m=(x, y, z))
    if (attitude := record.attitude) and attitude.sigmas_deg and attitude.own_sigmas_deg:
        sigmas = replace(sigmas, attitude_deg=attitude.sigmas_deg, own_attitude_deg=attitude.own_sigmas_deg)
    sigmas = add_timing_sigmas(sigmas, record.timing)
    return replace(
        frame,
        sigmas=np.array([*sigmas.position_m, *sigmas.attitude_deg], np.float64),
        own_sigmas=np.array([*sigmas.own_position_m, *sigmas.own_attitude_deg], np.float64),
        offset_sigmas=np.array(record.offset_sigmas) if record.offset_sigmas else frame.offset_sigmas,
    )


def _tagged_datum(records: Sequence[PhotoRecord]) -> tuple[str, tuple[str, ...]]:
    """The datum that most photos name for their positions, and warnings. Cameras write WGS 84 for any datum."""
    counts = Counter(record.position.crs for record in records if record.position and not record.problem)
    named = max(counts, key=counts.__getitem__, default="")[:80]
    try:
        return AUTO_DATUM if not named or is_wgs84(parse_position_datum(named)) else named, ()
    except EpiTransferError:
        return AUTO_DATUM, (f"Camera:HorizCS ({named}) names no known datum and is ignored: set ingest.position_datum",)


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
