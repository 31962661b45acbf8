"""Reads the logs, bags and videos of a flight, and selects their streams."""

from __future__ import annotations

from collections.abc import Callable, Sequence
from dataclasses import dataclass
from functools import partial
from pathlib import Path

from pipeline.engine.errors import InputError, MissingInformationError
from pipeline.engine.work import Work
from pipeline.georeferencing.log_streams import LogStreams
from pipeline.readers.files import BAG_SUFFIXES, LOG_SUFFIXES, find_subtitles, is_url
from pipeline.readers.flight_log import FlightLog, ImageStream
from pipeline.readers.log_formats import read_log
from pipeline.readers.photos.video import describe_video


@dataclass(frozen=True, slots=True)
class LogSource:
    """A log, and the images to use from it."""

    streams: LogStreams
    images: ImageStream | None = None
    video: str = ""  # the video with these images; empty if they are in the log itself


def read_sources(
    context: Work,
    logs: Sequence[str],
    bags: Sequence[str],
    videos: Sequence[str],
    named: frozenset[str],
    select: Callable[[FlightLog, str | None], LogStreams],
    pose_topic: str | None,
    image_topic: str | None,
    reader: Callable[[str], FlightLog] = read_log,
) -> list[LogSource]:
    """Reads logs, bags with images and videos with subtitles, in this order; each file once.

    An unreadable log from a folder or glob is skipped with a warning if others can be read. Files that the user `named`
    one by one must be readable.
    """
    read_anyway = {_canonical_location(name) for name in [*bags, *map(_subtitle_file, videos)]}
    jobs = [("log", name) for name in logs if _canonical_location(name) not in read_anyway]
    jobs += [("bag", name) for name in bags] + [("video", name) for name in videos]
    sources: list[LogSource] = []
    unread: list[InputError] = []
    read = context.map(partial(_read_source, reader, select, image_topic), jobs, shard=1, label="logs")
    for (_, name), found in zip(jobs, read, strict=True):
        if isinstance(found, LogSource):
            sources.append(found)
        elif name in named or not name.lower().endswith((*LOG_SUFFIXES, *BAG_SUFFIXES)):
            raise found
        else:
            unread.append(found)
            context.warn(f"{name} is skipped: {found.message} ({found.found})")
    if unread and not sources:
        raise unread[0]
    known = sorted({poses.stream for source in sources for poses in source.streams.log.poses})
    if sources and pose_topic is not None and pose_topic not in known:
        raise InputError(
            "E-BAG-25", "ingest.pose_topic names a topic without poses", found=pose_topic,
            where=", ".join(source.streams.log.location for source in sources),
            expected=", ".join(known) or "no value, because the logs have no such topic",
            hint="set ingest.pose_topic to one of these topics, or remove it",
        )  # fmt: skip
    return sources


def _canonical_location(name: str) -> str:
    """One name per file, for any spelling of its path."""
    return name if is_url(name) else str(Path(name).resolve())


def _read_source(
    reader: Callable[[str], FlightLog],
    select: Callable[[FlightLog, str | None], LogStreams],
    image_topic: str | None,
    jobs: Sequence[tuple[str, str]],
) -> LogSource | InputError:
    """Reads one source, or returns the error: only the caller knows whether the user named the file."""
    ((kind, name),) = jobs
    try:
        if kind == "video":
            return LogSource(select(read_log(_subtitle_file(name)), None), describe_video(name)[0], name)
        log = reader(name)
        stream = _select_image_stream(log, image_topic) if kind == "bag" else None
    except InputError as error:
        return error
    return LogSource(select(log, stream.frame if stream else None), stream)


def _subtitle_file(video: str) -> str:
    beside_it = find_subtitles(video)
    if beside_it is None:
        raise MissingInformationError(
            "E-VIDEO-10", "the positions of the video's frames are unknown", where=video,
            found="no .SRT file in the same folder", expected="the drone's .SRT file with the same name as the video",
            hint="copy the .SRT file from the card too; if there is none, turn on video captions in DJI's app for the "
            "next flight",
        )  # fmt: skip
    return beside_it


# Images of these topics cannot be read one by one.
_VIDEO_ENCODINGS = frozenset({"h264", "h265", "hevc", "vp9", "av1"})


def _select_image_stream(log: FlightLog, topic: str | None) -> ImageStream:
    """The images of a bag: the named topic, or the longest stream; a compressed video only if there is nothing else."""
    if not log.images:
        raise InputError(
            "E-BAG-24", "the bag has no images", where=log.location,
            found=", ".join(sorted(log.counts)[:20]) or "no topics", expected="a topic with images",
            hint="if this bag only has the positions of other photos, give it with --logs (ingest.logs), not --bags",
        )  # fmt: skip
    chosen = [stream for stream in log.images if topic in {None, stream.stream}]
    if not chosen:
        raise InputError(
            "E-BAG-20", "ingest.image_topic names a topic without images", where=log.location, found=str(topic),
            expected=", ".join(stream.stream for stream in log.images),
            hint="set ingest.image_topic to one of these topics",
        )  # fmt: skip
    return min(chosen, key=lambda s: (s.encoding.lower() in _VIDEO_ENCODINGS, -len(s.time_ns), s.stream))
