"""Writes the images and LiDAR sweeps of bags and videos into files."""

from __future__ import annotations

import math
from collections.abc import Iterable, Sequence
from dataclasses import replace
from functools import partial
from pathlib import Path

import cv2
import numpy as np

from pipeline.engine.errors import MissingInformationError
from pipeline.engine.work import Work
from pipeline.geodesy.enu import EnuFrame
from pipeline.geometry.arrays import AnyArray, Bytes, Floats, Ints
from pipeline.georeferencing.camera_clock import format_time_span, no_overlap_hint
from pipeline.georeferencing.camera_pose import camera_poses, sensor_poses
from pipeline.georeferencing.lidar_sweeps import shift_clock, write_sweeps
from pipeline.georeferencing.log_sources import LogSource
from pipeline.georeferencing.log_streams import LogStreams, Mount
from pipeline.georeferencing.photo_poses import LogStamp
from pipeline.images.cache import store_copies
from pipeline.images.image_files import RUN_IMAGES
from pipeline.readers.bags.bag_sensor_data import read_images, read_sweeps
from pipeline.readers.files import frame_ids
from pipeline.readers.flight_log import NS_PER_S, FlightLog, ImageStream
from pipeline.readers.photos.camera_intrinsics import CameraCalibration
from pipeline.readers.photos.image_decoding import decode_image
from pipeline.readers.photos.photo_records import PhotoRecord, read_photo
from pipeline.readers.photos.video import read_frames

# Parts of a stream are read in parallel. Each has enough images to make up for the seek.
_IMAGES = 200
# Steps shorter than this share of the spacing count as receiver noise.
_NOISE_SHARE = 0.1
# Least straight-line distance between two frames, as a share of the spacing; noise at hover stays below it.
_STRAIGHT_SHARE = 0.5
# Without positions: images that are looked at per second, their longer side, and the share of it that the scene moves.
_LOOKS_HZ, _LOOK_PX, _MOTION_SHARE = 4, 480, 0.08
_CORNERS, _FEWEST_CORNERS = 200, 10
_Job = tuple[int, LogSource, ImageStream, str, Ints]  # With the number of the source, a prefix, and the chosen images


def extract_stream_images(
    work: Work,
    folder: Path,
    sources: Sequence[LogSource],
    calibration: CameraCalibration | None,
    spacing_m: float,
    clock_offset_s: float,
) -> list[tuple[PhotoRecord, LogStamp]]:
    """Writes images from bags and videos at a spacing into a folder, in order of source and time."""
    jobs = []
    # The images are named after their source, with its folder if names repeat.
    filmed = [(number, source, source.images) for number, source in enumerate(sources) if source.images is not None]
    prefixes = frame_ids([source.video or source.streams.log.location for _, source, _ in filmed])
    for (number, source, stream), prefix in zip(filmed, prefixes, strict=True):
        logs = [other.streams for other in sources]
        if any(streams.track for streams in logs):
            chosen = _select_images(source.streams, stream, logs, spacing_m, clock_offset_s)
        else:
            chosen = _select_by_motion(source, stream)
        if source.recording:
            zooming = source.recording.is_zooming(stream.time_ns[chosen])
            if zooming.any() and not zooming.all():
                work.warn(f"{source.video}: {zooming.sum()} of {len(chosen)} frames are left out: the camera zooms")
                chosen = chosen[~zooming]
        parts = [chosen[begin : begin + _IMAGES] for begin in range(0, len(chosen), _IMAGES)]
        jobs += [(number, source, stream, prefix.replace("/", "_"), part) for part in parts]
    take = partial(_extract_shard, folder, work.cache, calibration)
    return [image for part in work.map(take, jobs, shard=1, label="bags") for image in part]


def _select_images(
    own: LogStreams, stream: ImageStream, logs: Sequence[LogStreams], spacing_m: float, clock_offset_s: float
) -> Ints:
    """Selects images at the spacing, along the path of the first log that has positions."""
    others = [streams for streams in logs if streams is not own and streams.clock is not None and own.clock is not None]
    # The user's offset applies to other logs than the images' own.
    stated_ns = round(clock_offset_s * 1e9)
    for streams in [own, *others]:
        if streams.track is not None:
            at_ns = (
                stream.time_ns if streams is own else streams.log_from_utc(own.utc_from_log(stream.time_ns + stated_ns))
            )
            centres_m = camera_poses(streams, at_ns).centre_m
            chosen = select_by_spacing(centres_m, spacing_m)
            if len(chosen):
                return chosen
    raise _no_positions_error(own, [streams for streams in others if streams.track], stream)


def select_by_spacing(positions_enu_m: Floats, spacing_m: float) -> Ints:
    """Selects frames at a spacing along the path of (n, 3) positions; those with NaN are not selected."""
    points = np.asarray(positions_enu_m, np.float64)
    known = np.flatnonzero(np.isfinite(points).all(axis=1))
    if not len(known):
        return np.empty(0, np.int64)
    chosen = [int(known[0])]
    last = corner = tuple(points[known[0]])
    way_m = 0.0
    for index, point in zip(known[1:].tolist(), map(tuple, points[known[1:]].tolist()), strict=True):
        step_m = math.dist(point, corner)
        if way_m + step_m >= spacing_m and math.dist(point, last) >= _STRAIGHT_SHARE * spacing_m:
            chosen.append(index)
            last, corner, way_m = point, point, 0.0
        elif step_m >= _NOISE_SHARE * spacing_m:
            corner, way_m = point, way_m + step_m
    return np.array(chosen, np.int64)


def _select_by_motion(source: LogSource, stream: ImageStream) -> Ints:
    """Selects an image whenever the scene has moved far enough since the last one, or half of it is gone."""
    _, looks = np.unique((stream.time_ns - stream.time_ns[:1]) * _LOOKS_HZ // NS_PER_S, return_index=True)
    numbers = dict(zip(stream.time_ns[looks].tolist(), looks.tolist(), strict=True))
    chosen: list[int] = []
    before: Bytes | None = None
    # Each corner of the last chosen image: where it was there, and where it is now.
    tracks: AnyArray = np.empty((0, 2, 2), np.float32)
    fewest = 1
    for time_ns, data, _ in _read_images(source, stream, looks):
        if (picture := _shrink(data)) is None:
            continue
        if before is not None and len(tracks) and before.shape == picture.shape:
            now, found, _ = cv2.calcOpticalFlowPyrLK(before, picture, tracks[:, 1].copy(), np.empty(0), maxLevel=4)
            tracks = np.stack([tracks[:, 0], now], axis=1)[found[:, 0] > 0]
        before, moved_px = picture, np.linalg.norm(tracks[:, 1] - tracks[:, 0], axis=1)
        if len(tracks) < fewest or np.median(moved_px) > _MOTION_SHARE * _LOOK_PX:
            corners = cv2.goodFeaturesToTrack(picture, _CORNERS, 0.01, 8.0)
            if corners is not None and len(corners) >= _FEWEST_CORNERS:
                chosen.append(numbers[time_ns])
                tracks, fewest = np.repeat(corners, 2, axis=1), len(corners) // 2
    # Without any detail, the later steps say what is wrong with the first image.
    return np.unique(np.array(chosen or looks[:1], np.int64))


def _shrink(data: bytes) -> Bytes | None:
    """A small grey picture of an image file; None if it is damaged."""
    try:
        picture = decode_image(data, colour=False)
    except ValueError:
        return None
    scale = _LOOK_PX / max(picture.shape)
    return np.asarray(cv2.resize(picture, None, fx=scale, fy=scale, interpolation=cv2.INTER_AREA), np.uint8)


def _no_positions_error(own: LogStreams, others: Sequence[LogStreams], stream: ImageStream) -> MissingInformationError:
    found = [f"{len(stream.time_ns)} images of {stream.stream}, and no positions at their times"]
    hints = ["add the log of this flight (ingest.logs), or set the topic with the positions (ingest.pose_topic)"]
    images_ns = own.utc_from_log(stream.time_ns)
    for streams in others:
        if streams.track is not None and len(images_ns):
            first_ns, last_ns = streams.utc_from_log(streams.track.time_ns[[0, -1]]).tolist()
            images = format_time_span(*images_ns[[0, -1]].tolist())
            found.append(f"images {images}, {streams.log.name} {format_time_span(first_ns, last_ns)}")
            if not np.any((images_ns >= first_ns) & (images_ns <= last_ns)):
                hints.append(no_overlap_hint(images_ns, first_ns, last_ns, "images"))
    return MissingInformationError(
        "E-BAG-21",
        "the positions of the images are unknown",
        where=own.log.location,
        found="; ".join([*found, *own.log.losses]),
        expected="poses or GNSS positions in the same file, an .SRT file beside a video, or a log with UTC times",
        hint="; ".join(hints),
    )


def _extract_shard(
    folder: Path, cache: Path, calibration: CameraCalibration | None, jobs: Sequence[_Job]
) -> list[tuple[PhotoRecord, LogStamp]]:
    out = []
    for number, source, stream, prefix, chosen in jobs:
        times_ns, what = stream.time_ns[chosen], "video" if source.video else "bag"
        files = {
            time_ns: folder / f"{prefix}_{index:06d}.png"
            for time_ns, index in zip(times_ns.tolist(), chosen.tolist(), strict=True)
        }
        given, records = calibration or find_calibration(source.streams.log, stream.frame), {}
        for time_ns, data, suffix in _read_images(source, stream, chosen):
            file = files[time_ns].with_suffix(suffix)
            file.write_bytes(data)
            camera = source.recording.camera_at(time_ns, given) if source.recording else given
            read = read_photo(str(file), camera, decode=partial(store_copies, cache))
            records[time_ns] = replace(read, location=f"{RUN_IMAGES}{file.name}")
        undecoded = f"damaged {what}: this image cannot be decoded; copy the {what} again"
        for time_ns, file in sorted(files.items()):
            record = records.get(time_ns) or PhotoRecord(f"{RUN_IMAGES}{file.name}", file.stem, image_problem=undecoded)
            time = source.streams.utc_datetime(time_ns)
            notes = (*record.notes, stream.note) if stream.note else record.notes
            record = replace(record, time=time, time_source="header stamp" if time else "", notes=notes)
            out.append((record, LogStamp(number, time_ns)))
    return out


def _read_images(source: LogSource, stream: ImageStream, chosen: Ints) -> Iterable[tuple[int, bytes, str]]:
    """Time, file content and suffix of some images of a source."""
    if source.recording:
        return ((int(stream.time_ns[k]), data, suffix) for k, data, suffix in source.recording.read_frames(chosen))
    if source.video:
        return read_frames(source.video, stream.time_ns[chosen])
    return read_images(source.streams.log.location, stream.stream, stream.time_ns[chosen].tolist(), source.more)


def find_calibration(log: FlightLog, frame: str) -> CameraCalibration | None:
    """The log's calibration for a camera frame, or its only calibration."""
    named = [camera for camera in log.cameras if frame and camera.frame == frame]
    chosen = named or (list(log.cameras) if len(log.cameras) == 1 else [])
    if not chosen:
        return None
    found = CameraCalibration.calibrated(chosen[0].camera, f"{log.format_name} {chosen[0].stream}")
    return replace(found, stated=chosen[0].stated)


def extract_sweeps(
    work: Work,
    folder: Path,
    sources: Sequence[LogSource],
    origin: EnuFrame | None,
    mount: Mount | None,
    clock_offset_s: float,
) -> int:
    """Writes the LiDAR sweeps of bags as tiles into a folder; returns the number of points."""
    written = 0
    for number, source in enumerate(sources):
        log = source.streams.log
        if source.images is None or not log.sweeps or source.streams.track is None:
            continue
        stream = max(log.sweeps, key=lambda sweeps: sweeps.points)
        try:
            poses = sensor_poses(source.streams, stream, mount, origin)
        except MissingInformationError as error:
            # The output points do not need the sweeps. Without them, `score` reports that it has no reference.
            work.warn(f"LiDAR scans of {stream.stream} are skipped: {error.message}. What to do: {error.hint}")
            continue
        sweeps = read_sweeps(log.location, stream.stream, log.time_base.epoch, source.more)
        written += write_sweeps(sweeps, shift_clock(poses, clock_offset_s), folder / f"bag-{number:02d}")
    return written
