"""A video with its subtitles, which are beside it or inside it. A long one may be split into several files."""

from __future__ import annotations

import re
from collections.abc import Callable, Iterator, Sequence
from dataclasses import dataclass, replace
from datetime import UTC, datetime
from itertools import takewhile
from math import nan
from pathlib import PurePath

import numpy as np

from epitransfer.pipeline.core.errors import InputError, MissingInformationError
from epitransfer.pipeline.core.geometry.arrays import Bools, Ints
from epitransfer.pipeline.inputs.readers.files import find_subtitles, parent
from epitransfer.pipeline.inputs.readers.flight_log import NS_PER_S, ImageStream, Nanoseconds, nearest_index
from epitransfer.pipeline.inputs.readers.gps_time import ZONE_STEP_S
from epitransfer.pipeline.inputs.readers.logs.dji_srt import Subtitles, parse_subtitles
from epitransfer.pipeline.inputs.readers.photos.camera_intrinsics import (
    CameraCalibration,
    camera_from_subtitles,
    zoom_camera,
)
from epitransfer.pipeline.inputs.readers.photos.video import (
    DecodedFrame,
    FrameIndex,
    decode_frames,
    index_video,
    read_subtitle_track,
)
from epitransfer.pipeline.inputs.readers.text.text_table import load_text

# A video and its subtitles end within one subtitle and this time.
_SAME_END_S = 0.3
# The first subtitle of a recording begins before this time.
_LATEST_START_S = 2.0
# A file is created within this time of its start or its end.
_SAME_DATE_S = 5.0
# Two subtitles of one video agree within 20 m.
_SAME_PLACE_DEG = 2e-4
# A lens that keeps its zoom for a shorter time is zooming.
_STEADY_ZOOM_S = 1.0
# The orientation tags of EXIF, by the counter-clockwise rotation that shows a frame upright.
_ORIENTATIONS = {90: 8, 180: 3, 270: 6}


@dataclass(frozen=True, slots=True)
class VideoFile:
    """One file of a recording."""

    location: str
    frames: ImageStream  # With times after its first frame
    duration_s: float
    created_s: float  # Since 1970 in an unknown time zone; NaN if not stated
    unread_track: str = ""  # The type of a data track that may hold poses
    index: FrameIndex | None = None
    orientation: int = 1  # The EXIF tag that turns a photo as players turn these frames

    @property
    def track_note(self) -> str:
        """What to add to the message that the video has no positions."""
        text = f"; its data track {self.unread_track} may hold positions and gimbal angles, but is not read"
        return text if self.unread_track else ""


@dataclass(frozen=True, slots=True)
class VideoRecording:
    """The files of one video in order, and its subtitles. Frames are numbered through all files."""

    files: tuple[VideoFile, ...]
    subtitles: Subtitles
    lead_s: float | None = None  # If a log stands for the subtitles: about when the video starts in them

    @property
    def duration_s(self) -> float:
        """The length of all files."""
        return sum(file.duration_s for file in self.files)

    @property
    def start_s(self) -> float:
        """The time of the subtitles at the first frame. Those of a later part may go on counting."""
        first_s = float(self.subtitles.time_ns[0]) / NS_PER_S
        goes_on = first_s > _LATEST_START_S and self.subtitles.end_s > self.duration_s + 0.5 * first_s
        return first_s if goes_on else 0.0

    @property
    def spare_s(self) -> float:
        """How much longer the subtitles are than the video; 0 if they agree."""
        spare_s = self.subtitles.end_s - self.start_s - self.duration_s
        return spare_s if abs(spare_s) > self.subtitles.step_s + _SAME_END_S else 0.0

    @property
    def dates_agree(self) -> bool | None:
        """Whether the video was created when the subtitles were written; None if one of them does not say."""
        apart_s = self.files[0].created_s - self.subtitles.start_s
        if not np.isfinite(apart_s):
            return None
        rest_s = (apart_s - np.array([0.0, self.files[0].duration_s]) + _SAME_DATE_S) % ZONE_STEP_S
        return bool(abs(apart_s) < 15.0 * 3600.0 and np.any(rest_s <= 2.0 * _SAME_DATE_S))

    @property
    def images(self) -> ImageStream:
        """All frames, on the clock of the subtitles."""
        starts_s = self.start_s + np.cumsum([0.0, *(file.duration_s for file in self.files[:-1])])
        times = [file.frames.time_ns + round(at_s * NS_PER_S) for file, at_s in zip(self.files, starts_s, strict=True)]
        return replace(self.files[0].frames, time_ns=np.concatenate(times))

    def camera_at(self, at_ns: int, given: CameraCalibration | None) -> CameraCalibration:
        """The camera at a time of the subtitles. A calibration `given` by the user is that of the least zoom."""
        cues, size = self.subtitles, self.files[0].frames
        cue = self._cues_at(np.array([at_ns]))[0]
        if given is None:
            found = camera_from_subtitles(float(cues.focal_35mm[cue]), float(cues.zoom[cue]), size.width, size.height)
            usual = f"a usual wide lens of {cues.focal_35mm[cue]:g} mm"
            note = f"the log has no focal length, so the run starts from {usual}. For another lens, add --camera FILE"
            return replace(found, source=usual, note=note) if cues.log.recordings else found
        lengths = np.where(cues.focal_35mm > 0.0, cues.focal_35mm, 1.0) * cues.zoom
        found = zoom_camera(given, float(lengths[cue] / lengths.min()))
        if cues.zoom.min() > 1.0:
            return replace(found, note=f"the calibration is taken to include the digital zoom of {cues.zoom.min():g}")
        return found

    def is_zooming(self, at_ns: Nanoseconds) -> Bools:
        """At which times (k,) of the subtitles the focal length changes, so that it is not known."""
        cues = self.subtitles
        changes = (np.diff(cues.focal_35mm) != 0.0) | (np.diff(cues.zoom) != 0.0)
        settings = np.concatenate([[0], np.cumsum(changes)])
        is_brief = np.bincount(settings)[settings] * cues.step_s < _STEADY_ZOOM_S
        return np.asarray((np.append(changes, False) | (is_brief & changes.any()))[self._cues_at(at_ns)])

    def _cues_at(self, at_ns: Nanoseconds) -> Ints:
        # Subtitles have whole milliseconds.
        return np.maximum(np.searchsorted(self.subtitles.time_ns, at_ns + 1_000_000, side="right") - 1, 0)


def find_intra_frames(files: Sequence[VideoFile], numbers: Ints) -> Ints:
    """For frames that are numbered through all files: the last one at which a decoder can start."""
    flags = [file.index.is_keyframe if file.index else np.ones(len(file.frames.time_ns)) for file in files]
    starts = np.union1d(0, np.flatnonzero(np.concatenate(flags)))
    return starts[np.searchsorted(starts, numbers, side="right") - 1]


def decode_files(files: Sequence[VideoFile], numbers: Ints) -> Iterator[tuple[int, DecodedFrame]]:
    """Yields frames by their ascending numbers through all files. Damaged frames are skipped."""
    first = 0
    for file in files:
        end = first + len(file.frames.time_ns)
        if in_file := (numbers[(numbers >= first) & (numbers < end)] - first).tolist():
            for number, frame in decode_frames(file.location, in_file, file.index):
                yield first + number, frame
        first = end


def read_video_file(location: str) -> tuple[VideoFile, Subtitles | None]:
    """Reads the frame times of a video, and the subtitles beside it or inside it."""
    frames, facts, index = index_video(location)
    # An editor may replace the time in the file, but not that in its name.
    named = re.match(r"DJI_(\d{8})(\d{6})_", PurePath(location).name)
    try:
        created = "T".join(named.groups()) if named else facts["creation_time"]
        created_s = datetime.fromisoformat(created).replace(tzinfo=UTC).timestamp()
    except ValueError:
        created_s = nan
    orientation = _ORIENTATIONS.get(facts["rotation_deg"] % 360, 1)
    file = VideoFile(
        location, frames, facts["duration_s"], created_s, facts.get("unread_track", ""), index, orientation
    )
    inside = subtitles_inside(location)
    if (name := find_subtitles(location)) is None:
        return file, inside
    try:
        beside = parse_subtitles(load_text(name), name)
    except InputError:
        if inside is None:
            raise
    else:
        if inside is None or (not VideoRecording((file,), beside).spare_s and _agree(beside, inside)):
            return file, beside
    loss = f"{PurePath(name).name} does not fit the subtitles inside the video, which are used instead"
    return file, replace(inside, log=replace(inside.log, losses=(*inside.log.losses, loss)))


def subtitles_inside(location: str) -> Subtitles | None:
    """The subtitle track of a video; None unless it has positions."""
    try:
        found = parse_subtitles(read_subtitle_track(location), location)
    except InputError:
        return None
    return found if found.log.positions else None


def _agree(beside: Subtitles, inside: Subtitles) -> bool:
    if not beside.log.positions:
        return False
    (one,), (other,) = beside.log.positions, inside.log.positions
    near = nearest_index(one.time_ns, other.time_ns)
    apart_deg = np.hypot(one.latitude_deg[near] - other.latitude_deg, one.longitude_deg[near] - other.longitude_deg)
    return bool(np.median(apart_deg) <= _SAME_PLACE_DEG)


def join_videos(
    found: Sequence[tuple[VideoFile, Subtitles | None]],
    find_in_logs: Callable[[Sequence[VideoFile]], VideoRecording | None] | None = None,
) -> list[VideoRecording]:
    """Joins files in order of name: one without subtitles continues the one before, if those go on long enough.

    A file for which `find_in_logs` finds none is left out.
    """
    recordings: list[VideoRecording] = []
    for number, (file, subtitles) in enumerate(found):
        if recordings and any(file is one for one in recordings[-1].files):
            continue
        if subtitles is not None:
            recordings.append(VideoRecording((file,), subtitles))
            continue
        last = recordings[-1] if recordings else None
        if last is None or not _continues(last, file):
            if find_in_logs:
                bare = [one for one, _ in takewhile(lambda one: not one[1], found[number:])]
                recordings += filter(None, [find_in_logs(bare)])
                continue
            raise MissingInformationError(
                "E-VIDEO-10", "the positions of the video's frames are unknown", where=file.location,
                found=f"no .SRT file in the same folder, and no subtitles with positions in the video{file.track_note}",
                expected="the drone's .SRT file with the same name as the video",
                hint="copy the .SRT file from the card too, and all parts of a video that the drone has split; if "
                "there is none, add the log of the flight: --logs FILE",
            )  # fmt: skip
        recordings[-1] = replace(last, files=(*last.files, file))
    return recordings


def _continues(recording: VideoRecording, file: VideoFile) -> bool:
    last = recording.files[-1]
    same_kind = (last.frames.width, last.frames.height) == (file.frames.width, file.frames.height)
    has_room = recording.spare_s > 0.0 and replace(recording, files=(*recording.files, file)).spare_s >= 0.0
    return recording.lead_s is None and same_kind and has_room and parent(last.location) == parent(file.location)
