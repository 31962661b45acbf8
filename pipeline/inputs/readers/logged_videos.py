"""Finds a video without subtitles in a flight log, by its length and date and the log's recording flag."""

from __future__ import annotations

from collections.abc import Sequence
from dataclasses import dataclass, fields, replace
from datetime import UTC, datetime
from math import nan
from typing import Any

import numpy as np

from epitransfer.pipeline.core.errors import MissingInformationError
from epitransfer.pipeline.inputs.readers.flight_log import NS_PER_S, FlightLog
from epitransfer.pipeline.inputs.readers.logs.dji_srt import Subtitles
from epitransfer.pipeline.inputs.readers.video_recording import VideoFile, VideoRecording

# The flag rises and falls within this time of the video.
_FLAG_S = 2.0
_CUE_S = 0.1
# DJI's wide cameras have 20 to 28 mm, and video modes crop them a little.
_USUAL_LENS_MM = 26.0


@dataclass(frozen=True, slots=True)
class _Flagged:
    """A stretch of a log in which the camera recorded; times are on the clock of the log."""

    log: FlightLog
    first_s: float
    last_s: float

    def find_start_s(self, duration_s: float) -> float | None:
        """Of a whole video of this length. It may have begun before the log, or have ended after it."""
        spare_s = self.last_s - self.first_s - duration_s
        log_first_s, log_last_s = self.log.positions[0].time_ns[[0, -1]] / NS_PER_S
        is_open = self.first_s <= log_first_s + _CUE_S, self.last_s >= log_last_s - _CUE_S
        if spare_s < 0.0 and is_open[0] != is_open[1]:
            return self.first_s + spare_s * is_open[0]
        return self.first_s + spare_s / 2.0 if abs(spare_s) <= _FLAG_S else None

    def date_s(self, at_s: float) -> float:
        base = self.log.time_base
        return (
            at_s + float(np.median(base.anchor_utc_ns - base.anchor_log_ns)) / NS_PER_S
            if len(base.anchor_log_ns)
            else nan
        )

    def __str__(self) -> str:
        date_s = self.date_s(self.first_s)
        date = f" (DJI_{datetime.fromtimestamp(date_s, UTC):%Y%m%d%H%M%S}_)" if np.isfinite(date_s) else ""
        return f"{self.last_s - self.first_s:.0f} s from {self.first_s:.0f} s of {self.log.name}{date}"


def find_logged_video(files: Sequence[VideoFile], logs: Sequence[FlightLog]) -> VideoRecording | None:
    """The recording that begins with the first file, and may go on in the next ones; None if no log has such a flag."""
    flagged = [_Flagged(log, a / NS_PER_S, b / NS_PER_S) for log in logs for a, b in log.recordings]
    if not flagged:
        return None
    found: list[tuple[tuple[bool, bool, int], _Flagged, VideoRecording]] = []
    for one in flagged:
        for count in range(1, len(files) + 1):
            duration_s = sum(file.duration_s for file in files[:count])
            if (start_s := one.find_start_s(duration_s)) is not None:
                video = _cut(files[:count], one, start_s, duration_s, _FLAG_S)
                is_whole = abs(one.last_s - one.first_s - duration_s) <= _FLAG_S
                # Any long video fits a stretch with an open end.
                if is_whole or video.dates_agree:
                    found.append(((bool(video.dates_agree), is_whole, -count), one, video))
    best = [(one, video) for rank, one, video in found if rank == max(rank for rank, _, _ in found)]
    if not best:
        # A trimmed video: only its images can say which part it is.
        longer = (one for one in flagged if one.last_s - one.first_s > files[0].duration_s)
        best = [(one, _cut(files[:1], one, one.first_s, one.last_s - one.first_s, None)) for one in longer]
        best = [pair for pair in best if pair[1].dates_agree] or best
    if len(best) == 1:
        return best[0][1]
    listed = "; ".join(map(str, [one for one, _ in best] or flagged))
    rename = "begin the name of the video with the date of its recording, as given in brackets"
    raise MissingInformationError(
        "E-VIDEO-14", f"{'several recordings' if best else 'no recording'} of the log could be this video",
        where=files[0].location, found=f"it lasts {files[0].duration_s:.0f} s, and the log has {listed}",
        expected="one recording of its length or date", hint=rename if best else "add the log of this flight",
    )  # fmt: skip


def _cut(
    files: Sequence[VideoFile], flagged: _Flagged, start_s: float, duration_s: float, lead_s: float | None
) -> VideoRecording:
    """A stretch of the log, with a margin on both sides, stands for the subtitles."""
    log, zero_ns = flagged.log, round((start_s - _FLAG_S) * NS_PER_S)
    cue_ns = np.rint(np.arange(0.0, duration_s + 2.0 * _FLAG_S, _CUE_S) * NS_PER_S).astype(np.int64)

    def cut(streams: Sequence[Any]) -> tuple[Any, ...]:
        parts = []
        for stream in streams:
            rows = (stream.time_ns >= zero_ns) & (stream.time_ns <= zero_ns + cue_ns[-1])
            values = {one.name: getattr(stream, one.name) for one in fields(stream)} | {
                "time_ns": stream.time_ns - zero_ns
            }
            columns = {name: column[rows] for name, column in values.items() if isinstance(column, np.ndarray)}
            parts += [replace(stream, **columns)] if rows.any() else []
        return tuple(parts)

    base = replace(log.time_base, anchor_log_ns=log.time_base.anchor_log_ns - zero_ns)
    part = replace(
        log, time_base=base, positions=cut(log.positions), attitudes=cut(log.attitudes), exposures=(), losses=()
    )
    cues = Subtitles(
        part, cue_ns, np.full(len(cue_ns), _USUAL_LENS_MM), np.ones(len(cue_ns)), flagged.date_s(start_s), 0.0
    )
    return VideoRecording(tuple(files), cues, lead_s)
