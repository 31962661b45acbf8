"""Reads the logs, bags and videos of a flight, and selects their streams."""

from __future__ import annotations

from collections.abc import Callable, Sequence
from dataclasses import dataclass, replace
from functools import partial
from pathlib import Path
from typing import Any

import numpy as np

from epitransfer.pipeline.core.errors import EpiTransferError, InputError
from epitransfer.pipeline.core.workers.work import Work
from epitransfer.pipeline.ingest.georeferencing.bag_topics import select_topics
from epitransfer.pipeline.ingest.georeferencing.log_streams import LogStreams, split_topics
from epitransfer.pipeline.ingest.georeferencing.rig import Rig, RigSettings, work_out_rig
from epitransfer.pipeline.inputs.readers.bags.bag_parts import group_parts, is_bag, read_parts
from epitransfer.pipeline.inputs.readers.files import BAG_SUFFIXES, LOG_SUFFIXES, find_subtitles, is_url
from epitransfer.pipeline.inputs.readers.flight_log import FlightLog, ImageStream, TimeBase
from epitransfer.pipeline.inputs.readers.log_formats import read_log
from epitransfer.pipeline.inputs.readers.logged_videos import find_logged_video
from epitransfer.pipeline.inputs.readers.logs.dji_srt import Subtitles
from epitransfer.pipeline.inputs.readers.video_recording import VideoFile, VideoRecording, join_videos, read_video_file


@dataclass(frozen=True, slots=True)
class LogSource:
    """A log, and the images to use from it."""

    streams: LogStreams
    images: ImageStream | None = None
    files: tuple[VideoFile, ...] = ()  # of the video with these images; empty if they are in the log itself
    recording: VideoRecording | None = None  # that video with its subtitles
    more: tuple[str, ...] = ()  # further files of a bag that was split
    rig: Rig | None = None  # of a bag with images

    @property
    def video(self) -> str:
        """The first file of the video; empty for a log or a bag."""
        return self.files[0].location if self.files else ""


def read_sources(
    context: Work,
    logs: Sequence[str],
    bags: Sequence[str],
    videos: Sequence[str],
    named: frozenset[str],
    select: Callable[..., LogStreams],
    pose_topic: str | None,
    image_topic: str | None,
    reader: Callable[[str], FlightLog] = read_log,
    rig: RigSettings | None = None,
    spare: list[EpiTransferError] | None = None,
) -> list[LogSource]:
    """Reads logs, bags with images and videos with subtitles, in this order; each recording once.

    An unreadable log from a folder or glob is skipped with a warning if others can be read. Files that the user `named`
    one by one must be readable. But the errors of DJI's logs go into `spare`, since photos may not need them.
    """
    read_anyway = {_canonical_location(name) for name in [*bags, *filter(None, map(find_subtitles, videos))]}
    jobs = [("log", name) for name in logs if _canonical_location(name) not in read_anyway]
    jobs += [("bag", name) for name in bags] + [("video", name) for name in videos]
    files: dict[str, list[Any]] = {"log": [], "bag": [], "video": []}
    unread: list[InputError] = []
    read = context.map(partial(_read_source, reader), jobs, shard=1, label="logs")
    for (kind, name), found in zip(jobs, read, strict=True):
        if not isinstance(found, EpiTransferError):
            files[kind].append(found)
        elif spare is not None and found.code.startswith("E-DJI-"):
            spare.append(found)
        elif (
            not isinstance(found, InputError)
            or name in named
            or not name.lower().endswith((*LOG_SUFFIXES, *BAG_SUFFIXES))
        ):
            raise found
        else:
            unread.append(found)
            context.warn(f"{name} is skipped: {found.message} ({found.found})")
    rig = replace(rig or RigSettings(), pose_topic=pose_topic, image_topic=image_topic)
    sources = [s for kind in ("log", "bag") for s in _join_logs(select, rig, kind, files[kind])]
    sources += _join_videos(select, files["video"], [source.streams.log for source in sources if source.streams.track])
    if unread and not sources:
        raise unread[0]
    read_logs = [source.streams.log for source in sources]
    topics = [(*log.poses, *(log.positions + log.attitudes if is_bag(log) else ())) for log in read_logs]
    known = sorted({topic.stream for some in topics for topic in some})
    whole_topics = {stream.identity.topic for some in topics for stream in some}
    if sources and not set(split_topics(pose_topic)) <= {*known, *whole_topics}:
        raise InputError(
            "E-BAG-25", "ingest.pose_topic names a topic without poses", found=str(pose_topic),
            where=", ".join(source.streams.log.location for source in sources),
            expected=", ".join(known) or "no value, because the logs have no such topic",
            hint="set ingest.pose_topic to one of these topics, or remove it",
        )  # fmt: skip
    return sources


def _canonical_location(name: str) -> str:
    """One name per file, for any spelling of its path."""
    return name if is_url(name) else str(Path(name).resolve())


def _read_source(
    reader: Callable[[str], FlightLog], jobs: Sequence[tuple[str, str]]
) -> FlightLog | tuple[VideoFile, Subtitles | None] | EpiTransferError:
    """Reads one file, or returns the error: only the caller knows whether the user named the file."""
    ((kind, name),) = jobs
    try:
        return read_video_file(name) if kind == "video" else reader(name)
    except EpiTransferError as error:
        return error


def _join_videos(
    select: Callable[..., LogStreams], files: Sequence[tuple[VideoFile, Subtitles | None]], tracks: Sequence[FlightLog]
) -> list[LogSource]:
    """One source per recording. Subtitles or a log's flag give it its time; otherwise its frames are as photos."""
    videos = []
    if tracks or any(subtitles for _, subtitles in files):
        videos = join_videos(files, partial(find_logged_video, logs=tracks) if tracks else None)
    sources = [LogSource(select(video.subtitles.log, None), video.images, video.files, video) for video in videos]
    joined = {file.location for video in videos for file in video.files}
    loss = "the video has no subtitles, so its frames have no positions. If the drone wrote an .SRT file, copy it too"
    for file in (file for file, _ in files if file.location not in joined):
        log = FlightLog(file.location, "video", {}, TimeBase("boot"), losses=(loss + file.track_note,))
        if tracks:
            # A video without a date is as a camera whose clock was never set.
            start_ns = np.array([round(1e9 * np.nan_to_num(file.created_s))])
            log = replace(
                log, time_base=TimeBase("boot", np.zeros(1, np.int64), start_ns, source="its date"), losses=()
            )
        sources.append(LogSource(select(log, None), file.frames, (file,)))
    return sources


def _join_logs(
    select: Callable[..., LogStreams], settings: RigSettings, kind: str, logs: list[FlightLog]
) -> list[LogSource]:
    """One source per recording or boot, in the order of their first files."""
    groups = group_parts([log for log in logs if is_bag(log)]) + [[log] for log in logs if not is_bag(log)]
    sources, order = [], [log.location for log in logs]
    for parts in sorted(groups, key=lambda parts: order.index(parts[0].location)):
        log = read_parts(parts)
        more = tuple(part.location for part in parts[1:])
        if kind == "bag":
            streams, images, rig = work_out_rig(log, select, settings)
            sources.append(LogSource(streams, images, more=more, rig=rig))
        elif is_bag(log):
            sources.append(
                LogSource(*select_topics(log, select, settings.pose_topic, None, has_images=False), more=more)
            )
        else:
            sources += [LogSource(select(boot, None)) for boot in log.boots]
    return sources
