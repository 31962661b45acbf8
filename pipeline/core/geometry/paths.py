"""Tells the photos of one camera from those of another that flew at the same time, and finds its take-offs.

Photos that clearly follow each other are a sequence. Sequences are joined to timelines, unless one camera with one
clock cannot have taken both.
"""

from __future__ import annotations

from collections.abc import Iterator, Sequence
from dataclasses import dataclass, replace

import numpy as np

from epitransfer.pipeline.core.geometry.arrays import Bools, Floats, Ints
from epitransfer.pipeline.core.geometry.groups import label_components, rows_by_group

LONGEST_PAUSE_S = 120.0
"""Within one take-off. A change of batteries takes longer."""
# A smaller step back in time is the rounding of a clock.
_ROUNDING_S = 2.0
# Running numbers say nothing if their sequences are shorter on average: the files were renamed.
_SHORTEST_SEQUENCE = 3
# Running numbers go on from each other if at most so many photos are missing between them.
_MOST_LOST = 10
# No survey takes more photos per second.
_FASTEST_RATE_HZ = 5.0
# Two sequences were taken at the same time if they take turns so often.
_FEWEST_TURNS = 4
# They are of two drones if one path through both is this many times as long as the two paths together.
_DETOUR = 2.0
# Shorter steps are the noise of a receiver, m.
_LEAST_STEP_M = 2.0
# Two cameras have one trigger if most of their photos are this close in time, s.
_SAME_TRIGGER_S = 0.3
# Without running numbers, the next photo of a drone is among this many.
_AHEAD = 6


@dataclass(frozen=True, slots=True)
class Exposures:
    """n photos of one model of camera, in the order of their names."""

    time_s: Floats  # (n,) all known
    centre_m: Floats  # (n, 3) NaN if unknown
    series: Ints  # (n,) the same for the photos of one folder whose names differ only in a number
    pattern: Ints  # (n,) the same for such names in any folder
    number: Floats  # (n,) that number; NaN without one
    card: Ints  # (n,) the same for the photos of one memory card, as far as folders show that


@dataclass(frozen=True, slots=True)
class Timeline:
    """The photos that one camera has taken with one setting of its clock."""

    rows: Ints  # In order of time
    camera: int  # The same for timelines that one camera may have taken


def find_timelines(photos: Exposures) -> list[Timeline]:
    """Those that begin first come first."""
    sequences, is_numbered = _list_sequences(photos)
    photos = replace(photos, number=np.where(is_numbered, photos.number, np.nan))
    clock_steps = _find_clock_steps(photos)
    timelines: list[Ints] = []
    for sequence in sorted(sequences, key=len, reverse=True):
        fitting = [k for k, rows in enumerate(timelines) if _can_join(photos, rows, sequence, clock_steps)]
        if fitting:
            k = min(fitting, key=lambda k: _measure_joint(photos, timelines[k], sequence))
            timelines[k] = _sort_by_time(photos, np.concatenate([timelines[k], sequence]))
        else:
            timelines.append(sequence)
    timelines.sort(key=lambda rows: (photos.time_s[rows[0]], rows[0]))
    return list(map(Timeline, timelines, _number_cameras(photos, timelines, clock_steps)))


def guess_sorties(time_s: Floats, centre_m: Floats) -> Ints:
    """(n,) numbers from 0, by times and positions alone. Frames without a time belong to the first."""
    known = np.flatnonzero(np.isfinite(time_s))
    same = np.zeros(len(known), np.int64)
    photos = Exposures(time_s[known], centre_m[known], same, same, np.full(len(known), np.nan), same)
    sorties = []
    for timeline in find_timelines(photos):
        rows = known[timeline.rows]
        sorties += np.split(rows, np.flatnonzero(np.diff(time_s[rows]) > LONGEST_PAUSE_S) + 1)
    numbers = np.zeros(len(time_s), np.int64)
    for number, rows in enumerate(sorted(sorties, key=lambda rows: time_s[rows[0]])):
        numbers[rows] = number
    return numbers


def _sort_by_time(photos: Exposures, rows: Ints) -> Ints:
    """Those of one second stay in the order of their names."""
    return rows[np.lexsort((rows, photos.time_s[rows]))]


def _list_series(photos: Exposures) -> Iterator[Ints]:
    """The rows of each, in the order of their running numbers, unless these repeat."""
    for rows in rows_by_group(photos.series).values():
        order = np.argsort(photos.number[rows], kind="stable")
        yield rows[order] if np.all(np.diff(photos.number[rows[order]]) > 0) else rows


def _is_leap(photos: Exposures, rows: Ints) -> Bools:
    """(m - 1,) whether the counter goes further between two photos than one camera can in that time."""
    counted = np.diff(photos.number[rows])
    if not len(counted):
        return np.zeros(0, np.bool_)
    # The frames of a video have the numbers of all its frames.
    return counted > np.median(counted) * (_MOST_LOST + _FASTEST_RATE_HZ * np.abs(np.diff(photos.time_s[rows])))


def _list_sequences(photos: Exposures) -> tuple[list[Ints], Bools]:
    """The sequences, each in order of time; and (n,) which photos have running numbers."""
    sequences: list[Ints] = []
    is_numbered = np.zeros(len(photos.time_s), np.bool_)
    for rows in _list_series(photos):
        is_step_back = np.diff(photos.time_s[rows]) < -_ROUNDING_S
        cuts = np.flatnonzero(is_step_back | _is_leap(photos, rows)) + 1
        if np.isfinite(photos.number[rows]).all() and len(rows) >= _SHORTEST_SEQUENCE * (len(cuts) + 1):
            is_numbered[rows] = True
            # Two cards may have been numbered anew together, in order of time.
            sequences += [path for some in np.split(rows, cuts) for path in _follow_paths(photos, some)]
    sequences += _follow_paths(photos, np.flatnonzero(~is_numbered))
    return sequences, is_numbered


def _follow_paths(photos: Exposures, rows: Ints) -> list[Ints]:
    """One sequence, or several if the photos jump between drones. The shortest steps are linked first."""
    rows = _sort_by_time(photos, rows)
    centre_m = photos.centre_m[rows]
    steps_m = np.linalg.norm(np.diff(centre_m, axis=0), axis=1)
    skips_m = np.linalg.norm(centre_m[2:] - centre_m[:-2], axis=1)
    n_jumps = np.count_nonzero(steps_m[:-1] > _DETOUR * np.maximum(skips_m, _LEAST_STEP_M))
    if n_jumps < _FEWEST_TURNS:
        return [rows] if len(rows) else []
    pairs = np.array([(k, k + ahead) for ahead in range(1, _AHEAD + 1) for k in range(len(rows) - ahead)])
    length_m = np.linalg.norm(centre_m[pairs[:, 0]] - centre_m[pairs[:, 1]], axis=1)
    successor: dict[int, int] = {}
    followers = set()
    for one, other in pairs[np.argsort(length_m, kind="stable")].tolist():
        if one not in successor and other not in followers:
            successor[one] = other
            followers.add(other)
    path_of = label_components(np.array([*successor.items()], np.int64), len(rows))
    return [rows[some] for some in rows_by_group(path_of).values()]


def _find_clock_steps(photos: Exposures) -> Ints:
    """(k, 2) the photos before and after each place where the clock was set back, or has started again."""
    steps = [np.zeros((0, 2), np.int64)]
    for unsorted in rows_by_group(photos.card * (photos.pattern.max(initial=0) + 1) + photos.pattern).values():
        rows = unsorted[np.argsort(photos.number[unsorted], kind="stable")]
        counted = np.diff(photos.number[rows])
        is_step = (counted > 0) & (counted <= _MOST_LOST) & (np.diff(photos.time_s[rows]) < -_ROUNDING_S)
        # Numbers that repeat are those of several folders, each of which has started at 1.
        if counted.all():
            steps.append(np.column_stack([rows[:-1], rows[1:]])[is_step])
    return np.vstack(steps)


def _has_clock_step(photos: Exposures, one: Ints, other: Ints, clock_steps: Ints) -> bool:
    """Whether the counter passes such a place on its way from one sequence to the other."""
    before, after = clock_steps.T[:, :, None]

    def find_sides(rows: Ints) -> Bools:
        """(2, k) whether a sequence has photos before each place, and after it."""
        is_alike = (photos.card[rows] == photos.card[before]) & (photos.pattern[rows] == photos.pattern[before])
        sides = [photos.number[rows] <= photos.number[before], photos.number[rows] >= photos.number[after]]
        return np.asarray(np.any(is_alike & sides, axis=2))

    return bool(np.any(find_sides(one) & find_sides(other)[::-1]))


def _can_join(photos: Exposures, timeline: Ints, sequence: Ints, clock_steps: Ints) -> bool:
    """Whether one camera with one clock may have taken both."""
    if _has_clock_step(photos, timeline, sequence, clock_steps):
        return False
    return not (_is_other_card(photos, timeline, sequence) or _are_two(photos, timeline, sequence))


def _is_other_card(photos: Exposures, timeline: Ints, sequence: Ints) -> bool:
    """Whether the running numbers of a sequence do not go on from those of a timeline, as those of one card would."""
    apart = np.abs(photos.number[timeline, None] - photos.number[sequence[[0, -1]]])
    if np.isnan(apart).any():
        return False
    if photos.card[sequence[0]] in photos.card[timeline]:
        both = np.concatenate([timeline, sequence])
        return bool(not np.ptp(photos.series[both]) and _is_leap(photos, both[np.argsort(photos.number[both])]).any())
    return bool(apart.min() > _MOST_LOST or np.isin(photos.number[sequence], photos.number[timeline]).any())


def _number_cameras(photos: Exposures, timelines: Sequence[Ints], clock_steps: Ints) -> list[int]:
    """Timelines are of one camera, unless they were taken at the same time."""
    cameras: list[int] = []
    for rows in timelines:
        earlier = list(zip(cameras, timelines, strict=False))
        continued = [camera for camera, other in earlier if _has_clock_step(photos, rows, other, clock_steps)]
        busy = {camera for camera, other in earlier if _are_two(photos, rows, other)}
        cameras.append(continued[0] if continued else min(set(range(len(timelines))) - busy))
    return cameras


def _are_two(photos: Exposures, one: Ints, other: Ints) -> bool:
    """Whether two sequences were taken at the same time, and not by one camera."""
    if min(len(one), len(other)) < _SHORTEST_SEQUENCE:
        return False
    both = _sort_by_time(photos, np.concatenate([one, other]))
    is_other = np.isin(both, other)
    turns = np.flatnonzero(np.diff(is_other))
    if len(turns) < _FEWEST_TURNS:
        return False
    shared = slice(turns[0], turns[-1] + 2)
    both, is_other = both[shared], is_other[shared]
    if _are_apart(photos.centre_m[both], is_other):
        return True
    numbers = photos.number[both]
    if np.isnan(numbers).any():
        return False
    if not np.ptp(photos.pattern[both]):
        # One counter never repeats a number, and never goes back.
        in_order = numbers[np.lexsort((numbers, photos.time_s[both]))]
        return int(np.count_nonzero(np.diff(in_order) <= 0)) >= _FEWEST_TURNS // 2
    has_one_trigger = np.mean(np.diff(photos.time_s[both])[np.diff(is_other)] < _SAME_TRIGGER_S) > 1.0 / 3.0
    repeats_numbers = np.isin(photos.number[one], photos.number[other]).sum() >= _FEWEST_TURNS
    return bool(has_one_trigger or repeats_numbers or np.isnan(photos.centre_m[both]).all())


def _are_apart(centre_m: Floats, is_other: Bools) -> bool:
    """Whether one path through the positions (m, 3) of two sequences would jump back and forth."""
    is_known: Bools = np.isfinite(centre_m[:, 0])

    def measure_m(is_taken: Bools) -> float:
        steps_m = np.linalg.norm(np.diff(centre_m[is_taken & is_known], axis=0), axis=1)
        return float(np.maximum(steps_m, _LEAST_STEP_M).sum())

    if min(np.count_nonzero(is_other & is_known), np.count_nonzero(~is_other & is_known)) < 2:
        return False
    return measure_m(is_known) > _DETOUR * (measure_m(is_other) + measure_m(~is_other))


def _measure_joint(photos: Exposures, timeline: Ints, sequence: Ints) -> tuple[bool, float, float]:
    """How badly a sequence continues a timeline: by its series, by its distance, and by its time."""
    away_s = np.abs(photos.time_s[timeline] - photos.time_s[sequence[0]])
    nearest = timeline[np.argmin(away_s)]
    away_m = np.linalg.norm(photos.centre_m[nearest] - photos.centre_m[sequence[0]])
    is_other_series = photos.series[sequence[0]] not in photos.series[timeline]
    return is_other_series, float(np.nan_to_num(away_m)), float(away_s.min())
