"""Checks that a video shows the flight of its subtitles, and finds where a trimmed or re-timed one lies in them.

Links between frames give the shape of the path: how far the camera moves in each step, how its course bends, and how
much it turns. None of these needs a heading, a scale or an exact lens.
"""

from __future__ import annotations

from collections.abc import Sequence
from dataclasses import dataclass, replace
from datetime import UTC, datetime
from functools import partial
from itertools import groupby, pairwise
from pathlib import PurePath

import numpy as np

from epitransfer.pipeline.core.errors import InputError
from epitransfer.pipeline.core.flight import ImageFile
from epitransfer.pipeline.core.geometry.arrays import Floats, Ints
from epitransfer.pipeline.core.geometry.poses import CameraPose
from epitransfer.pipeline.core.geometry.rotations import vector_from_rotation
from epitransfer.pipeline.core.workers.work import Work
from epitransfer.pipeline.ingest.georeferencing.camera_pose import LoggedTrack
from epitransfer.pipeline.ingest.georeferencing.clock_scores import LOG_LAG_S, MARGIN
from epitransfer.pipeline.ingest.georeferencing.log_sources import LogSource
from epitransfer.pipeline.ingest.orientation.links import Link, LinkedPhoto, link_row, unit_vectors
from epitransfer.pipeline.ingest.orientation.options import ALL_RULES, OrientationOptions
from epitransfer.pipeline.inputs.images.reading import stretch_contrast
from epitransfer.pipeline.inputs.readers.flight_log import NS_PER_S, nearest_index
from epitransfer.pipeline.inputs.readers.interpolation import find_brackets, interpolate, rotations_at
from epitransfer.pipeline.inputs.readers.photos.pose_accuracy import CONSUMER
from epitransfer.pipeline.inputs.readers.video_recording import VideoRecording, decode_files, find_intra_frames

# The camera should move this share of its height in a step.
_STEP_SHARE = 0.15
_SHORTEST_STEP_S, _LONGEST_STEP_S = 0.4, 3.0
# Frames are linked in rows of `_ROW`. Checking the subtitles needs fewer rows than searching them.
_ROW, _ROWS_TO_CHECK, _ROWS_TO_SEARCH = 9, 4, 30
_FEWEST_STEPS = 6
# The longer side of the frames that are linked.
_SMALL_PX = 960
# The course of a step is compared with those 4 and 8 steps before, so that wide curves show too.
_BEND_STEPS = (4, 8)
# Sigma of the length of a step and of the camera's turn, as a share.
_SIGMA_SHARE = 0.2
_LEAST_SIGMA_RAD = np.radians(4.0)
# While the camera turns more, a link may confuse a turn with a move.
_STEADY_RAD = np.radians(10.0)
# A step in the subtitles has the sigma `_NOISE_M`, plus `_NOISE_SHARE` of its length for the unknown path.
_NOISE_M, _NOISE_SHARE = 0.3, 0.05
# In sigmas: the mean error counts as at least `_USUAL`, and one above `_WRONG` is wrong, however large it is.
_USUAL, _WRONG = 0.4, 2.5
# The values in subtitles may be late by this time.
_LATEST_S = 1.0
_OFFSET_STEP_S = 0.05
# The flag of a log is up to a second late.
_FLAG_SIGMA_S = 0.6
# Drones end a video and its subtitles within this time and two subtitles.
_USUAL_SPARE_S = 0.8


@dataclass(frozen=True, slots=True)
class _Steps:
    """What the links say about n steps of a video."""

    time_s: Floats  # (n, 2) start and end, after the first frame
    length: Floats  # (n,) over the distance of the scene
    bend_rad: Floats  # (2, n) from the course of an earlier step; NaN if links between them are missing
    turn_rad: Floats  # (n,) of the camera


@dataclass(frozen=True, slots=True)
class _Timing:
    """The subtitles' time is `offset_s + rate * time` after their start."""

    offset_s: float = 0.0
    rate: float = 1.0


def align_videos(work: Work, sources: Sequence[LogSource], options: OrientationOptions = ALL_RULES) -> list[LogSource]:
    """Puts the frames of videos at their times in the subtitles; raises an error if these are of another flight."""
    return [
        _align(work, source, source.recording, options) if source.recording and source.streams.positions else source
        for source in sources
    ]


def _align(work: Work, source: LogSource, video: VideoRecording, options: OrientationOptions) -> LogSource:
    track, spare_s = LoggedTrack.from_streams(source.streams), video.spare_s
    steps = _measure_steps(work, video, track, options)
    errors = partial(_errors, steps, source, video, track)
    lengths = f"the video lasts {video.duration_s:.1f} s, its subtitles {video.duration_s + spare_s:.1f} s"
    timing, notes, sigma_s, wrong = _stated_timing(video), [], 0.0, 0.0
    if timing is not None:
        delays_s = np.arange(0.0, _LATEST_S, _OFFSET_STEP_S).tolist()
        wrong = min(_wrong_share(errors(replace(timing, offset_s=delay_s))) for delay_s in delays_s)
    moves = f"in {wrong:.0%} of the tested steps, the camera in the video moves otherwise than the subtitles say"
    is_doubtful = wrong > options.doubtful_video_share
    if video.lead_s:
        timing, sigma_s = _fit_flag(video.lead_s, errors)
        notes.append(f"its recording flag and the images place {PurePath(source.video).name} within {sigma_s:.1f} s")
        # The focal length is only guessed here. The orientation refuses the log of another flight.
        if _wrong_share(errors(timing)) > options.doubtful_video_share:
            notes.append("the camera in the video often moves otherwise than the log: check that it is of this flight")
    elif not spare_s:
        if wrong > options.wrong_video_share:
            raise _mismatch_error(source, moves)
        _check_date(source, video)
        notes += [f"{moves}: check that they belong to this video"] * is_doubtful
    elif found := _search(steps, video, errors, options):
        timing, sigma_s = found
        notes.append(f"{lengths}. By its images, {_describe(timing)}, within {sigma_s:.1f} s")
    elif timing is not None and not is_doubtful:
        sigma_s = abs(spare_s) if _ends_early(video) else 0.0
        notes.append(f"{lengths}. It is assumed that {_describe(timing)}")
    else:
        raise _mismatch_error(source, f"{lengths}, and the images do not show which part of them it is")
    return _with_timing(source, video, timing or _Timing(), sigma_s * _speed_m_s(track), notes)


def _check_date(source: LogSource, video: VideoRecording) -> None:
    """The next clip may have the same length and path. So as for photos, no motion outweighs another date."""
    if video.dates_agree is False:
        created, written = (datetime.fromtimestamp(s, UTC) for s in (video.files[0].created_s, video.subtitles.start_s))
        raise _mismatch_error(
            source,
            f"they are probably those of another video: they begin at {written:%F %T}, but it is of {created:%F %T}",
            f". If an editor has changed its date, begin the names of both files with DJI_{written:%Y%m%d%H%M%S}_",
        )


def _fit_flag(lead_s: float, errors: partial[Floats]) -> tuple[_Timing, float]:
    """The timing and its sigma, s, from the flag of a log and the images. A steady flight leaves it to the flag."""
    offsets_s = np.arange(0.0, 2.0 * lead_s, _OFFSET_STEP_S)
    found = np.array([errors(_Timing(offset_s)).ravel() for offset_s in offsets_s.tolist()])
    costs = found[:, np.isfinite(found).all(axis=0)].sum(axis=1) + 0.5 * ((offsets_s - lead_s) / _FLAG_SIGMA_S) ** 2
    weights = np.exp(costs.min() - costs)
    mean_s = float(np.average(offsets_s, weights=weights))
    return _Timing(mean_s), float(np.sqrt(np.average((offsets_s - mean_s) ** 2, weights=weights) + _OFFSET_STEP_S**2))


def _ends_early(video: VideoRecording) -> bool:
    """Whether the lengths differ so little that the drone may have stopped one file before the other."""
    return abs(video.spare_s) <= _USUAL_SPARE_S + 2.0 * video.subtitles.step_s


def _stated_timing(video: VideoRecording) -> _Timing | None:
    """The timing that the files give without their pixels; None if they leave it open."""
    if not video.spare_s:
        return _Timing()
    if len(video.subtitles.time_ns) == len(video.images.time_ns):
        # One subtitle for each frame: only the frame rate was changed.
        return _Timing(rate=1.0 + video.spare_s / video.duration_s)
    # An original video whose subtitles broke off.
    return _Timing() if _ends_early(video) or (video.spare_s < 0.0 and video.dates_agree) else None


def _describe(timing: _Timing) -> str:
    if timing.rate != 1.0:
        return f"it plays at {timing.rate:.3g} times the true speed"
    return f"it starts at {timing.offset_s:.2f} s of the subtitles"


def _mismatch_error(source: LogSource, found: str, further_hint: str = "") -> InputError:
    return InputError(
        "E-VIDEO-13", "the video does not fit its subtitles", where=f"{source.video}, {source.streams.log.location}",
        found=found, expected="a video and the subtitles that the drone wrote with it",
        hint="use the original video from the card, not trimmed or re-timed, with its own .SRT file; if the drone has "
        "split the video, give all its parts" + further_hint,
    )  # fmt: skip


def _with_timing(
    source: LogSource, video: VideoRecording, timing: _Timing, sigma_m: float, notes: Sequence[str]
) -> LogSource:
    """The source with new times of its frames. `sigma_m` is what their error adds to that of the positions."""
    streams, images = source.streams, video.images
    time_s = video.start_s + timing.offset_s + timing.rate * (images.time_ns / NS_PER_S - video.start_s)
    if timing != _Timing():
        images = replace(images, time_ns=np.rint(time_s * NS_PER_S).astype(np.int64))
    if sigma_m and (positions := streams.positions) is not None:
        sigmas_m = np.full(len(positions.time_ns), np.hypot(CONSUMER.horizontal_m, sigma_m))
        streams = replace(streams, positions=replace(positions, sigma_horizontal_m=sigmas_m))
    log = replace(streams.log, losses=(*streams.log.losses, *notes))
    return replace(source, streams=replace(streams, log=log), images=images)


def _speed_m_s(track: LoggedTrack) -> float:
    """The usual speed while the drone moves."""
    time_ns = np.arange(track.stream.time_ns[0], track.stream.time_ns[-1] + 1, NS_PER_S)
    ways_m = np.linalg.norm(
        np.diff(interpolate(track.position_m, find_brackets(track.stream, time_ns)), axis=0), axis=1
    )
    return float(np.quantile(known, 0.75)) if len(known := ways_m[np.isfinite(ways_m)]) else 0.0


def _heights_m(track: LoggedTrack) -> Floats:
    """(n,) a guess of the distance to the scene: the height above take-off, if that is plausible."""
    return np.fmax(getattr(track.stream, "above_home_m", np.nan), 10.0)


def _measure_steps(work: Work, video: VideoRecording, track: LoggedTrack, options: OrientationOptions) -> _Steps:
    """Links rows of frames that are spread over the video."""
    time_ns = video.images.time_ns - video.images.time_ns[0]
    step_s = _STEP_SHARE * np.median(_heights_m(track)) / max(_speed_m_s(track), 1e-3)
    step_ns = round(NS_PER_S * np.clip(min(step_s, video.duration_s / (2 * _ROW)), _SHORTEST_STEP_S, _LONGEST_STEP_S))
    numbers = np.unique(nearest_index(time_ns, np.arange(0, time_ns[-1] + 1, step_ns)))
    rows = [numbers[first : first + _ROW] for first in range(0, len(numbers) - 1, _ROW - 1)]
    count = min(len(rows), _ROWS_TO_SEARCH if video.spare_s and not video.lead_s else _ROWS_TO_CHECK)
    rows = [rows[k] for k in np.linspace(0, len(rows) - 1, count).round().astype(int)]
    # Rows behind one keyframe share a decoder; each would otherwise decode the frames of those before it again.
    groups = [list(group) for _, group in groupby(rows, key=lambda row: find_intra_frames(video.files, row[:1]).item())]
    shards = work.map(partial(_link_rows, video, options), groups, shard=1, label="videos")
    links = [link for shard in shards for link in shard]
    cosines = [[_bend_cosine(links, k - back, k) for k in range(len(links))] for back in _BEND_STEPS]
    return _Steps(
        time_ns[np.array([(link.src, link.ref) for link in links], np.int64).reshape(-1, 2)] / NS_PER_S,
        np.abs([link.spread for link in links]),
        np.arccos(np.clip(cosines, -1.0, 1.0)),
        _angles_rad(np.array([link.ref_from_src for link in links]).reshape(-1, 3, 3)),
    )


def _bend_cosine(links: Sequence[Link], first: int, last: int) -> float:
    """The cosine between the courses of two links; NaN unless a chain of links joins them."""
    if first < 0 or any(one.ref != other.src for one, other in pairwise(links[first : last + 1])):
        return np.nan
    direction = links[first].direction
    for link in links[first + 1 : last + 1]:
        direction = link.ref_from_src @ direction
    return float(direction @ links[last].direction)


def _link_rows(video: VideoRecording, options: OrientationOptions, groups: Sequence[Sequence[Ints]]) -> list[Link]:
    """Links each frame to the frame before it in its row, for one group of rows."""
    (rows,) = groups
    unknown = CameraPose(np.full((3, 3), np.nan), np.zeros(3))
    time_ns = video.images.time_ns
    frames = {}
    for number, frame in decode_files(video.files, np.unique(np.concatenate(rows))):
        camera = video.camera_at(int(time_ns[number]), None).camera
        photo = LinkedPhoto(number, ImageFile("", ""), camera, unknown)
        frames[number] = photo, stretch_contrast(frame.to_grey(_SMALL_PX))
    decoded_rows = [[frames[number] for number in row if number in frames] for row in rows]
    return [link for row in decoded_rows for link in link_row(row, options)]


def _angles_rad(rotations: Floats) -> Floats:
    return np.linalg.norm(vector_from_rotation(rotations), axis=-1)


def _errors(steps: _Steps, source: LogSource, video: VideoRecording, track: LoggedTrack, timing: _Timing) -> Floats:
    """(n, 4) errors of length, bends and turn of each step, in sigmas; NaN where the subtitles do not say."""
    ends_ns = np.rint((video.start_s + timing.offset_s + timing.rate * steps.time_s.T) * NS_PER_S).astype(np.int64)
    before, after = (find_brackets(track.stream, at_ns) for at_ns in ends_ns)
    moves_m = interpolate(track.position_m, after) - interpolate(track.position_m, before)
    logged_m = np.linalg.norm(moves_m, axis=1)
    known = np.isfinite(logged_m)
    if np.count_nonzero(known) < _FEWEST_STEPS:
        return np.full((len(known), 4), np.nan)
    noise_m = np.hypot(0.5 * video.subtitles.resolution_m, _NOISE_M + _NOISE_SHARE * logged_m[known].mean())
    is_steady = steps.turn_rad < _STEADY_RAD
    # The scene is at a constant distance, or at the height of the take-off point.
    scaled = (_scale_to(logged_m, steps.length * far) for far in (1.0, interpolate(_heights_m(track), before)))
    seen_m = min(scaled, key=lambda seen_m: np.nansum(np.abs(seen_m - logged_m)))
    lengths = np.abs(seen_m - logged_m) / np.hypot(_SIGMA_SHARE * np.maximum(seen_m, logged_m), noise_m)

    courses, shorter_m = unit_vectors(moves_m), np.where(is_steady, np.minimum(logged_m, seen_m), np.nan)
    # A wrong focal length stretches the camera's turns between two steps.
    stretch, bends = 0.5 * _SIGMA_SHARE if video.subtitles.focal_35mm.all() else _SIGMA_SHARE, []
    for back, seen_rad in zip(_BEND_STEPS, steps.bend_rad, strict=True):
        bend_rad = np.arccos(np.clip(np.sum(courses * np.roll(courses, back, axis=0), axis=1), -1.0, 1.0))
        noise_rad = noise_m / np.maximum(np.minimum(shorter_m, np.roll(shorter_m, back)), 1e-9)
        drift_rad = stretch * np.convolve(steps.turn_rad, np.ones(back))[: len(known)]
        bends.append(np.abs(bend_rad - seen_rad) / np.hypot(_LEAST_SIGMA_RAD + drift_rad, noise_rad))

    gimbal = source.streams.gimbal
    # Some drones write one attitude for the whole flight.
    first, last = (rotations_at(gimbal if gimbal and np.ptp(gimbal.q_wxyz, axis=0).any() else None, t) for t in ends_ns)
    turn_rad = _angles_rad(np.swapaxes(first, -1, -2) @ last)
    turns = np.abs(turn_rad - steps.turn_rad) / np.hypot(_LEAST_SIGMA_RAD, _SIGMA_SHARE * turn_rad)
    return np.minimum(np.column_stack([np.where(is_steady, lengths, np.nan), *bends, turns]), _WRONG)


def _scale_to(logged_m: Floats, lengths: Floats) -> Floats:
    """Scales lengths (n,) to the logged ones. Along the flight, the distance of the scene may halve or double."""
    rows, known = np.arange(len(lengths)) // _ROW, np.isfinite(logged_m + lengths)
    wanted_m, sums = (np.bincount(rows, np.where(known, values, 0.0)) + 1e-9 for values in (logged_m, lengths))
    scale_m = wanted_m.sum() / sums.sum()
    return lengths * np.clip(wanted_m / sums, 0.5 * scale_m, 2.0 * scale_m)[rows]


def _wrong_share(errors: Floats) -> float:
    """The share of the known steps with a wrong length, bend or turn."""
    return float((errors >= _WRONG).any(axis=1).sum() / np.maximum(np.isfinite(errors).any(axis=1).sum(), 1))


def _search(
    steps: _Steps, video: VideoRecording, errors: partial[Floats], options: OrientationOptions
) -> tuple[_Timing, float] | None:
    """The one timing that fits the images, and its sigma, s; None if none or several fit."""
    if len(steps.length) < _FEWEST_STEPS:
        return None
    step_s, logged_s = float(np.median(np.diff(steps.time_s))), video.duration_s + video.spare_s

    def shifts(rate: float, apart_s: float) -> list[_Timing]:
        low_s, high_s = sorted((0.0, logged_s - rate * video.duration_s))
        return [_Timing(at, rate) for at in np.linspace(low_s, high_s, 2 + int((high_s - low_s) / apart_s)).tolist()]

    timings = [_Timing(rate=logged_s / video.duration_s), *shifts(1.0, _OFFSET_STEP_S * max(1.0, step_s))]
    # Other speeds, three per doubling, are only tried to refuse a video that is both trimmed and re-timed.
    thirds = np.arange(1, 3 * options.video_speed_doublings + 1)
    rates = [rate for rate in np.exp2(np.append(-thirds, thirds) / 3).tolist() if rate * video.duration_s < logged_s]
    others = [other for rate in rates for other in shifts(rate, 0.5 * rate * step_s)]
    found = ((np.nansum(some), np.count_nonzero(np.isfinite(some))) for some in map(errors, [*timings, *others]))
    total, count = np.array(list(found)).T
    mean = np.where(count > 0, total / np.maximum(count, 1), np.inf)
    best = int(np.argmin(mean[: len(timings)]))
    if not count[best] or _wrong_share(errors(timings[best])) > options.doubtful_video_share:
        return None
    # The errors have long tails: their sum is the likelihood of a Laplace distribution.
    costs = count[best] * (mean - mean[best]) / max(mean[best], _USUAL)
    ends_s = np.array([(t.offset_s, t.offset_s + t.rate * video.duration_s) for t in [*timings, *others]])
    away_s = np.abs(ends_s - ends_s[best]).max(axis=1)
    is_rival = away_s > 1.5 * step_s
    if np.any(costs[is_rival] < -1.0) or not is_rival[: len(timings)].any():
        return None
    # Chance lets the costs of a long video differ by the root of the number of its errors.
    margin = max(MARGIN, np.sqrt(count[best])) if options.rival_timings else 0.0
    if np.any((is_rival & (costs < margin))[: len(timings)]):
        return None
    return timings[best], float(np.hypot(away_s[~is_rival & (costs < 0.5)].max(), LOG_LAG_S))
