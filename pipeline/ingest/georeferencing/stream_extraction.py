"""Writes the images of bags and videos into files."""

from __future__ import annotations

import math
from collections.abc import Callable, Iterable, Sequence
from dataclasses import replace
from functools import partial
from pathlib import Path

import cv2
import numpy as np

from epitransfer.pipeline.core.errors import MissingInformationError
from epitransfer.pipeline.core.geometry.arrays import AnyArray, Bytes, Floats, Ints
from epitransfer.pipeline.core.workers.work import Work
from epitransfer.pipeline.ingest.georeferencing.bag_images import write_bag_images
from epitransfer.pipeline.ingest.georeferencing.camera_clock import format_time_span
from epitransfer.pipeline.ingest.georeferencing.camera_pose import camera_poses
from epitransfer.pipeline.ingest.georeferencing.log_sources import LogSource
from epitransfer.pipeline.ingest.georeferencing.log_streams import LogStreams
from epitransfer.pipeline.ingest.georeferencing.photo_poses import LogStamp
from epitransfer.pipeline.inputs.images.cache import store_copies
from epitransfer.pipeline.inputs.images.image_files import RUN_IMAGES
from epitransfer.pipeline.inputs.readers.bags.bag_sensor_data import (
    is_supported_encoding,
    unsupported_images_error,
)
from epitransfer.pipeline.inputs.readers.bags.video_packets import PacketDecoder, find_codec
from epitransfer.pipeline.inputs.readers.files import frame_ids
from epitransfer.pipeline.inputs.readers.flight_log import NS_PER_S, FlightLog, ImageStream, Nanoseconds
from epitransfer.pipeline.inputs.readers.gps_time import ZONE_STEP_S
from epitransfer.pipeline.inputs.readers.photos.camera_intrinsics import CameraCalibration
from epitransfer.pipeline.inputs.readers.photos.photo_records import PhotoRecord, read_photo
from epitransfer.pipeline.inputs.readers.photos.video import DecodedFrame, decode_frames

_LOOKS_HZ = 4
_LOOK_PX = 480
# As shares of the longer side: the median motion that makes a key frame, and the least one of the nearest tenth.
_MOTION_SHARE, _LEAST_SHARE = 0.08, 0.02
_CORNERS, _FEWEST_CORNERS = 200, 10

# Parts of a stream are read in parallel. Each has enough images to make up for the seek.
_IMAGES = 200
# Steps shorter than this share of the spacing count as receiver noise.
_NOISE_SHARE = 0.1
# Least straight-line distance between two frames, as a share of the spacing; noise at hover stays below it.
_STRAIGHT_SHARE = 0.5
# Without a spacing: the way after which an image is due, and the least way between those that are looked at.
_USUAL_SPACING_M, _LEAST_SPACING_M = 1.0, 0.05
# Written files in one shard.
_FILES = 16
_Job = tuple[int, LogSource, ImageStream, dict[int, Path]]  # With the number of the source, and the files by image


def extract_stream_images(
    work: Work,
    folder: Path,
    sources: Sequence[LogSource],
    calibration: CameraCalibration | None,
    spacing_m: float | None,
    clock_offset_s: float,
    depth_folder: Path | None = None,
) -> list[tuple[PhotoRecord, LogStamp]]:
    """Writes images from bags and videos into a folder, in order of source and time; without a spacing, by parallax."""
    jobs: list[_Job] = []
    logs = [other.streams for other in sources]
    # The images are named after their source, with its folder if names repeat.
    filmed = [(number, source, source.images) for number, source in enumerate(sources) if source.images is not None]
    prefixes = frame_ids([source.video or source.streams.log.location for _, source, _ in filmed])
    for (number, source, stream), prefix in zip(filmed, prefixes, strict=True):
        name = partial(_name_files, folder, prefix.replace("/", "_"), ".jpg" if source.video else ".png")
        # Only its frames show where a video without subtitles or a flag lies in a log.
        has_track = any(streams.track for streams in logs) and (source.recording or not source.video)
        centres_m = _locate_images(source.streams, stream, logs, clock_offset_s) if has_track else None
        if not source.video:
            files = _write_from_bag(source, stream, centres_m, spacing_m, name, depth_folder)
        elif centres_m is None:
            files = _write_key_frames(source, name(_without_zoom(work, source, stream, _select_looks(stream.time_ns))))
        else:
            spaced = select_by_spacing(centres_m, spacing_m or _USUAL_SPACING_M)
            files = _write_frames(work, source, name(_without_zoom(work, source, stream, spaced)))
        size = max(_FILES, len(files) // _FILES)
        listed = sorted(files.items())
        jobs += [(number, source, stream, dict(listed[begin : begin + size])) for begin in range(0, len(listed), size)]
    take = partial(_extract_shard, work.cache, calibration)
    return [image for part in work.map(take, jobs, shard=1, label="bags") for image in part]


def check_stream_images(sources: Sequence[LogSource]) -> None:
    """Raises the errors that `extract_stream_images` would raise for bags, without reading them."""
    logs = [source.streams for source in sources]
    for source in sources:
        if not (source.rig and (stream := source.images)):
            continue
        if stream.encoding and not is_supported_encoding(stream.encoding):
            raise unsupported_images_error(f"{source.streams.log.location} {stream.stream}", stream.encoding)
        if codec := find_codec(stream.encoding):
            PacketDecoder(codec)
        if any(streams.track for streams in logs):
            _locate_images(source.streams, stream, logs, 0.0)


def _name_files(folder: Path, prefix: str, suffix: str, numbers: Ints) -> dict[int, Path]:
    return {number: folder / f"{prefix}_{number:06d}{suffix}" for number in numbers.tolist()}


def _write_from_bag(
    source: LogSource,
    stream: ImageStream,
    centres_m: Floats | None,
    spacing_m: float | None,
    name: Callable[[Ints], dict[int, Path]],
    depth_folder: Path | None,
) -> dict[int, Path]:
    """The chosen images. The file of a damaged one does not exist."""
    looks = _select_looks(stream.time_ns)
    due = looks[:1]
    if centres_m is not None:
        due = select_by_spacing(centres_m, spacing_m or _USUAL_SPACING_M)
        looks = due if spacing_m else looks[select_by_spacing(centres_m[looks], _LEAST_SPACING_M)]
    key_frames, of_due = _KeyFrames(), name(due)

    def accepts(number: int, grey: Bytes) -> bool:
        return key_frames.accepts(grey, is_due=number in of_due)

    written = write_bag_images(source, stream, name(looks) | of_due, None if looks is due else accepts, depth_folder)
    return {number: file for number, file in {**of_due, **written}.items() if file}


def _without_zoom(work: Work, source: LogSource, stream: ImageStream, chosen: Ints) -> Ints:
    if source.recording:
        zooming = source.recording.is_zooming(stream.time_ns[chosen])
        if zooming.any() and not zooming.all():
            work.warn(f"{source.video}: {zooming.sum()} of {len(chosen)} frames are left out: the camera zooms")
            return chosen[~zooming]
    return chosen


def _locate_images(own: LogStreams, stream: ImageStream, logs: Sequence[LogStreams], clock_offset_s: float) -> Floats:
    """(n, 3) by the first log that has positions at their times."""
    others = [streams for streams in logs if streams is not own and streams.clock is not None and own.clock is not None]
    stated_ns = round(clock_offset_s * 1e9)
    for streams in [own, *others]:
        if streams.track is not None:
            at_ns = stream.time_ns + own.offsets.delay_ns
            if streams is not own:
                at_ns = streams.log_from_utc(own.utc_from_log(stream.time_ns + stated_ns))
            centres_m = camera_poses(streams, at_ns).centre_m
            if np.isfinite(centres_m).all(axis=1).any():
                return centres_m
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


def _write_key_frames(source: LogSource, candidates: dict[int, Path]) -> dict[int, Path]:
    """Writes those frames of a video in which the scene has moved far enough."""
    key_frames = _KeyFrames()
    frames = _decode_frames(source, candidates)
    written = {
        number: _write_frame(candidates[number], frame)
        for number, frame in frames
        if key_frames.accepts(frame.to_grey(_LOOK_PX))
    }
    # Without any detail, the later steps say what is wrong with the first image.
    return written or _write_frame_shard(source, list(candidates.items())[:1])


def _write_frames(work: Work, source: LogSource, files: dict[int, Path]) -> dict[int, Path]:
    shards = work.map(partial(_write_frame_shard, source), list(files.items()), shard=_IMAGES, label="frames")
    return {number: file for shard in shards for number, file in shard.items()}


def _write_frame_shard(source: LogSource, numbered: Sequence[tuple[int, Path]]) -> dict[int, Path]:
    """The file of a damaged frame does not exist."""
    files = dict(numbered)
    return files | {number: _write_frame(files[number], frame) for number, frame in _decode_frames(source, files)}


def _write_frame(file: Path, frame: DecodedFrame) -> Path:
    data, suffix = frame.encode()
    file.with_suffix(suffix).write_bytes(data)
    return file.with_suffix(suffix)


def _decode_frames(source: LogSource, numbers: Iterable[int]) -> Iterable[tuple[int, DecodedFrame]]:
    if source.recording:
        return source.recording.decode_frames(np.fromiter(numbers, np.int64))
    return decode_frames(source.video, numbers)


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
                hints.append(_suggest_zone(images_ns, first_ns, last_ns))
    return MissingInformationError(
        "E-BAG-21",
        "the positions of the images are unknown",
        where=own.log.location,
        found="; ".join([*found, *own.log.losses]),
        expected="poses or GNSS positions in the same file, an .SRT file beside a video, or a log with UTC times",
        hint="; ".join(hints),
    )


def _suggest_zone(time_ns: Nanoseconds, first_ns: int, last_ns: int) -> str:
    """The offset of the time zone that puts most images inside a log."""
    zones_s = np.arange(-14 * 4, 14 * 4 + 1) * ZONE_STEP_S
    at_ns = time_ns + zones_s[:, None] * NS_PER_S
    inside = np.count_nonzero((at_ns >= first_ns) & (at_ns <= last_ns), axis=1)
    if not inside.any():
        return "no time zone puts the images into the log: is this the log of this flight?"
    zone_s = zones_s[np.argmax(inside)]
    return f"{inside.max()} of {len(time_ns)} images are inside the log with --set ingest.clock_offset_s={zone_s}"


def _extract_shard(
    cache: Path, calibration: CameraCalibration | None, jobs: Sequence[_Job]
) -> list[tuple[PhotoRecord, LogStamp]]:
    out = []
    for number, source, stream, files in jobs:
        given, what = (
            calibration or find_calibration(source.streams.log, stream.frame),
            "video" if source.video else "bag",
        )
        undecoded = f"damaged {what}: this image cannot be decoded; copy the {what} again"
        for index, file in files.items():
            time_ns = int(stream.time_ns[index])
            record = PhotoRecord(f"{RUN_IMAGES}{file.name}", file.stem, image_problem=undecoded)
            if file.exists():
                camera = source.recording.camera_at(time_ns, given) if source.recording else given
                read = read_photo(str(file), camera, decode=partial(store_copies, cache))
                orientation = source.orientation if source.video else read.orientation
                record = replace(read, location=record.location, orientation=orientation)
            time = source.streams.utc_datetime(time_ns)
            notes = (*record.notes, stream.note) if stream.note else record.notes
            record = replace(record, time=time, time_source="header stamp" if time else "", notes=notes)
            out.append((record, LogStamp(number, time_ns)))
    return out


def find_calibration(log: FlightLog, frame: str) -> CameraCalibration | None:
    """The log's calibration for a camera frame, or its only calibration."""
    named = [camera for camera in log.cameras if frame and camera.frame == frame]
    chosen = named or (list(log.cameras) if len(log.cameras) == 1 else [])
    if not chosen:
        return None
    found = CameraCalibration.calibrated(chosen[0].camera, f"{log.format_name} {chosen[0].stream}")
    return replace(found, stated=chosen[0].stated)


def _select_looks(time_ns: Nanoseconds) -> Ints:
    """The images that are looked at."""
    return np.unique((time_ns - time_ns[:1]) * _LOOKS_HZ // NS_PER_S, return_index=True)[1]


class _KeyFrames:
    """Follows the corners of the last key frame through the next images."""

    def __init__(self) -> None:
        self._before: Bytes | None = None
        # Of each corner: where it was there, and where it is now.
        self._tracks: AnyArray = np.empty((0, 2, 2), np.float32)
        self._fewest = 1

    def accepts(self, grey: Bytes, *, is_due: bool = False) -> bool:
        """Whether the next image is one: the scene has moved far enough, or half of it is gone.

        One that `is_due` by the camera's way needs less. Ahead of a camera that flies forward, little moves.
        """
        scale = _LOOK_PX / max(grey.shape)
        picture = np.asarray(cv2.resize(grey, None, fx=scale, fy=scale, interpolation=cv2.INTER_AREA), np.uint8)
        before, tracks = self._before, self._tracks
        if before is not None and len(tracks) and before.shape == picture.shape:
            now, found, _ = cv2.calcOpticalFlowPyrLK(before, picture, tracks[:, 1].copy(), np.empty(0), maxLevel=4)
            tracks = np.stack([tracks[:, 0], now], axis=1)[found[:, 0] > 0]
        self._before, self._tracks = picture, tracks
        if len(tracks) >= self._fewest:
            usual, nearest = np.quantile(np.linalg.norm(tracks[:, 1] - tracks[:, 0], axis=1), (0.5, 0.9)) / _LOOK_PX
            if not (usual > _MOTION_SHARE or (is_due and nearest > _LEAST_SHARE)):
                return False
        corners = cv2.goodFeaturesToTrack(picture, _CORNERS, 0.01, 8.0)
        if corners is None or len(corners) < _FEWEST_CORNERS:
            return is_due
        self._tracks, self._fewest = np.repeat(corners, 2, axis=1), len(corners) // 2
        return True
