"""Writes the images of bags and videos into files."""

from __future__ import annotations

from collections.abc import Sequence
from dataclasses import dataclass, replace
from functools import partial
from itertools import compress, groupby
from pathlib import Path

import numpy as np

from epitransfer.pipeline.core.errors import InputError, MissingInformationError
from epitransfer.pipeline.core.facts import require
from epitransfer.pipeline.core.geometry.arrays import Bytes, Floats, Ints
from epitransfer.pipeline.core.workers.work import Work
from epitransfer.pipeline.ingest.georeferencing.bag_images import write_bag_images
from epitransfer.pipeline.ingest.georeferencing.camera_clock import format_time_span
from epitransfer.pipeline.ingest.georeferencing.camera_pose import camera_poses
from epitransfer.pipeline.ingest.georeferencing.key_frames import (
    TRACKING_PX,
    CameraPath,
    Candidate,
    KeyFrames,
    list_candidates,
    select_by_spacing,
)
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
from epitransfer.pipeline.inputs.readers.photos.pose_accuracy import CONSUMER
from epitransfer.pipeline.inputs.readers.photos.video import DecodedFrame
from epitransfer.pipeline.inputs.readers.video_recording import decode_files, find_intra_frames

# The parts of a video are decoded side by side. Each opens the file again, and downloads it if it is remote.
_SHORTEST_PART_NS, _MOST_PARTS = 10 * NS_PER_S, 16
# The first image of a part is kept if it has this share of the motion that makes a key frame.
_SEAM_STRICTNESS = 0.5
# Written files in one shard.
_FILES = 16


@dataclass(frozen=True, slots=True)
class ImageChoice:
    """Which images of bags and videos the user wants."""

    spacing_m: float | None  # None: by parallax
    span_s: tuple[float, float] | None  # after the beginning of each bag or video
    clock_offset_s: float


@dataclass(frozen=True, slots=True)
class _Part:
    """Images of one source that one worker reads in a row."""

    source: int
    prefix: Path  # of their files
    candidates: Sequence[Candidate]
    takes_all: bool


@dataclass(frozen=True, slots=True)
class _WrittenPart:
    """The chosen images of a part."""

    files: dict[int, Path]  # by number; that of a damaged image does not exist
    ends: Sequence[tuple[Candidate, Bytes]] = ()  # the first and the last key frame of a video, in grey


def extract_stream_images(
    work: Work,
    folder: Path,
    sources: Sequence[LogSource],
    calibration: CameraCalibration | None,
    choice: ImageChoice,
    depth_folder: Path | None = None,
) -> list[tuple[PhotoRecord, LogStamp]]:
    """Writes images from bags and videos into a folder, in order of source and time."""
    parts = _plan_parts(work, folder, sources, choice)
    written = list(work.map_each(partial(_write_part, sources, depth_folder), parts, "frames"))
    files: list[tuple[int, int, Path]] = []
    for number, own in groupby(zip(parts, written, strict=True), key=lambda both: both[0].source):
        own_parts, own_written = zip(*own, strict=True)
        # Without any detail, the later steps say what is wrong with the first image.
        first = replace(own_parts[0], candidates=own_parts[0].candidates[:1], takes_all=True)
        joined = _join_parts(own_written) or _write_part(sources, depth_folder, first).files
        files += [(number, index, file) for index, file in sorted(joined.items())]
    read = partial(_read_images, work.cache, calibration, sources)
    return [image for shard in work.map(read, files, shard=_FILES, label="images") for image in shard]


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


def _plan_parts(work: Work, folder: Path, sources: Sequence[LogSource], choice: ImageChoice) -> list[_Part]:
    logs = [source.streams for source in sources]
    filmed = [(number, source, source.images) for number, source in enumerate(sources) if source.images is not None]
    # The images are named after their source, with its folder if names repeat.
    prefixes = frame_ids([source.video or source.streams.log.location for _, source, _ in filmed])
    spans = _select_spans(work, [source for _, source, _ in filmed], choice.span_s)
    parts = []
    for (number, source, stream), prefix, inside in zip(filmed, prefixes, spans, strict=True):
        # Only its frames show where a video without subtitles or a flag lies in a log.
        has_track = any(streams.track for streams in logs) and (source.recording or not source.video)
        path = _locate_images(source.streams, stream, logs, choice.clock_offset_s) if has_track else None
        if path and choice.spacing_m:
            spaced = inside[select_by_spacing(path.centres_m[inside], choice.spacing_m)]
            candidates = [Candidate(index, is_due=True) for index in spaced.tolist()]
        else:
            candidates = list_candidates(inside, stream.time_ns, path)
        if not candidates:
            continue
        rows = _split_video(source, stream, _without_zoom(work, source, candidates)) if source.video else [candidates]
        takes_all = bool(path and choice.spacing_m)
        parts += [_Part(number, folder / prefix.replace("/", "_"), row, takes_all) for row in rows]
    if choice.span_s and filmed and not parts:
        raise _empty_span_error([source for _, source, _ in filmed], choice.span_s)
    return parts


def _time_images(source: LogSource) -> Floats:
    """(n,) seconds after the beginning of a bag or a video, as a player shows them."""
    stream = source.recording.images if source.recording else require(source.images)
    return (stream.time_ns - stream.time_ns[:1] + stream.lead_ns) / NS_PER_S


def _select_spans(work: Work, sources: Sequence[LogSource], span_s: tuple[float, float] | None) -> list[Ints]:
    """The numbers of the images inside the span, for each source."""
    start_s, end_s = span_s or (-np.inf, np.inf)
    spans = [np.flatnonzero((time_s >= start_s) & (time_s <= end_s)) for time_s in map(_time_images, sources)]
    if any(map(len, spans)):
        for source in (source for source, inside in zip(sources, spans, strict=True) if not len(inside)):
            work.warn(f"{source.video or source.streams.log.location} is left out: it has no image in ingest.span_s")
    return spans


def _empty_span_error(sources: Sequence[LogSource], span_s: tuple[float, float]) -> InputError:
    last_s = max(_time_images(source)[-1] for source in sources)
    return InputError(
        "E-VIDEO-15",
        "ingest.span_s holds no usable image of the video or bag",
        where=", ".join(source.video or source.streams.log.location for source in sources),
        found=f"the span from {span_s[0]:g} to {span_s[1]:g} s; the last image is at {last_s:.1f} s",
        expected="seconds after the beginning of the recording, with images and their positions between them",
        hint="change ingest.span_s, or remove it to take the whole recording",
    )


def _without_zoom(work: Work, source: LogSource, candidates: list[Candidate]) -> list[Candidate]:
    if source.recording:
        time_ns = require(source.images).time_ns[[candidate.number for candidate in candidates]]
        zooming = source.recording.is_zooming(time_ns)
        if zooming.any() and not zooming.all():
            work.warn(f"{source.video}: {zooming.sum()} of {len(time_ns)} tested frames are left out: the camera zooms")
            return list(compress(candidates, ~zooming))
    return candidates


def _split_video(source: LogSource, stream: ImageStream, candidates: Sequence[Candidate]) -> list[list[Candidate]]:
    """Parts that begin where a decoder can start, so that no frame is decoded twice."""
    numbers = np.array([candidate.number for candidate in candidates])
    start_ns = stream.time_ns[find_intra_frames(source.files, numbers)]
    start_ns -= start_ns[0]
    labels = start_ns // max(_SHORTEST_PART_NS, start_ns[-1] // _MOST_PARTS + 1)
    return [list(compress(candidates, labels == label)) for label in np.unique(labels)]


def _locate_images(
    own: LogStreams, stream: ImageStream, logs: Sequence[LogStreams], clock_offset_s: float
) -> CameraPath:
    """By the first log that has positions at their times."""
    others = [streams for streams in logs if streams is not own and streams.clock is not None and own.clock is not None]
    stated_ns = round(clock_offset_s * 1e9)
    for streams in [own, *others]:
        if streams.track is not None:
            at_ns = stream.time_ns + own.offsets.delay_ns
            if streams is not own:
                at_ns = streams.log_from_utc(own.utc_from_log(stream.time_ns + stated_ns))
            poses = camera_poses(streams, at_ns)
            if np.isfinite(poses.centre_m).all(axis=1).any():
                sigmas_m = poses.positions.sigma_horizontal_m if poses.positions else np.zeros(1)
                return CameraPath(poses.centre_m, float(np.median(np.nan_to_num(sigmas_m, nan=CONSUMER.horizontal_m))))
    raise _no_positions_error(own, [streams for streams in others if streams.track], stream)


def _write_part(sources: Sequence[LogSource], depth_folder: Path | None, part: _Part) -> _WrittenPart:
    """Reads the candidates of a part once, and writes the chosen ones."""
    source = sources[part.source]
    candidates = {candidate.number: candidate for candidate in part.candidates}
    suffix = ".jpg" if source.video else ".png"
    files = {number: Path(f"{part.prefix}_{number:06d}{suffix}") for number in candidates}
    key_frames = KeyFrames()
    ends: list[tuple[Candidate, Bytes]] = []

    def accepts(number: int, grey: Bytes) -> bool:
        return key_frames.accepts(candidates[number], grey)

    if source.video:
        written: dict[int, Path | None] = {}
        for number, frame in decode_files(source.files, np.array([*candidates])):
            written[number] = None
            if part.takes_all:
                written[number] = _write_frame(files[number], frame)
            elif accepts(number, grey := frame.to_grey(TRACKING_PX)):
                written[number] = _write_frame(files[number], frame)
                ends = [*ends[:1], (candidates[number], grey)]
    else:
        written = write_bag_images(
            source, require(source.images), files, None if part.takes_all else accepts, depth_folder
        )
    # A damaged image is reported if it was due.
    due = {number: files[number] for number, one in candidates.items() if one.is_due or part.takes_all}
    return _WrittenPart({number: file for number, file in (due | written).items() if file}, ends)


def _write_frame(file: Path, frame: DecodedFrame) -> Path:
    data, suffix = frame.encode()
    file.with_suffix(suffix).write_bytes(data)
    return file.with_suffix(suffix)


def _join_parts(parts: Sequence[_WrittenPart]) -> dict[int, Path]:
    """The files of one source. Each part begins with a key frame, which goes if it is too near to the one before."""
    files = {number: file for part in parts for number, file in part.files.items()}
    last = None
    for ends in (part.ends for part in parts if part.ends):
        seam = KeyFrames()
        if last and seam.accepts(*last) and not seam.accepts(*ends[0], _SEAM_STRICTNESS):
            files.pop(ends[0][0].number).unlink()
            last = ends[-1] if ends[1:] else last
        else:
            last = ends[-1]
    return files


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


def _read_images(
    cache: Path,
    calibration: CameraCalibration | None,
    sources: Sequence[LogSource],
    files: Sequence[tuple[int, int, Path]],
) -> list[tuple[PhotoRecord, LogStamp]]:
    """The records of written images; each has the number of its source, its own number and its file."""
    out = []
    for number, index, file in files:
        source = sources[number]
        stream = require(source.images)
        time_ns = int(stream.time_ns[index])
        what = "video" if source.video else "bag"
        undecoded = f"damaged {what}: this image cannot be decoded; copy the {what} again"
        record = PhotoRecord(f"{RUN_IMAGES}{file.name}", file.stem, image_problem=undecoded)
        if file.exists():
            given = calibration or find_calibration(source.streams.log, stream.frame)
            camera = source.recording.camera_at(time_ns, given) if source.recording else given
            read = read_photo(str(file), camera, decode=partial(store_copies, cache))
            orientation = source.files[0].orientation if source.video else read.orientation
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
