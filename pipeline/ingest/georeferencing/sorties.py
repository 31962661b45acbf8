"""Decides which photos belong to one camera on one take-off. Clock, lens, mount and zero of heights all follow that."""

from __future__ import annotations

import posixpath
import re
from collections import defaultdict
from collections.abc import Hashable, Iterator, Sequence
from dataclasses import dataclass, replace
from typing import Literal

import numpy as np

from epitransfer.pipeline.core.facts import SortieFacts
from epitransfer.pipeline.core.geodesy.enu import ecef_from_geodetic
from epitransfer.pipeline.core.geodesy.vertical_datums import SAME_TAKEOFF_M
from epitransfer.pipeline.core.geometry.arrays import Floats, Ints
from epitransfer.pipeline.core.geometry.groups import rows_by_group
from epitransfer.pipeline.core.geometry.paths import LONGEST_PAUSE_S, Exposures, find_timelines
from epitransfer.pipeline.core.texts import numbered
from epitransfer.pipeline.inputs.readers.files import relative_to
from epitransfer.pipeline.inputs.readers.photos.photo_records import PhotoRecord

SortieRule = Literal["auto", "folders"]
# The running number of a name, with what stands before and after it: the last long number, or else the last.
_LONG_NUMBER = re.compile(r"(.*)(?<!\d)(\d{3,})(.*)")
_LAST_NUMBER = re.compile(r"(.*?)(\d+)(\D*)")
# Before it, a name may have the date and the time.
_DATE = re.compile(r"\d{6,}")
LAST_NUMBER = 9999
"""After this running number, a camera starts again at 1."""
# Some drones do so earlier. So many photos at that turn may have been deleted.
_LAST_SHORT_NUMBER, _MOST_SKIPPED = 999, 20
# The folders that cameras make on a card, such as 100MEDIA, or DJI_202406011200_001 for a mission.
_CAMERA_FOLDER = re.compile(r"(^|/)(\d{3}\w{0,5}|DJI_\d{3}[^/]*)$")
# A landing and a new start take longer.
_SHORTEST_BREAK_S = 60.0


@dataclass(frozen=True, slots=True)
class Sortie:
    """The photos of one camera on one take-off."""

    photos: Sequence[PhotoRecord]  # In order of time, as far as that is known
    camera: int  # The same for the sorties of one camera body, which share a lens
    clock: int  # The same for those of them whose times follow each other

    @property
    def model(self) -> str:
        """With its maker."""
        return " ".join(f"{self.photos[0].make} {self.photos[0].model}".split())


def find_sorties(photos: Sequence[PhotoRecord], rule: SortieRule = "auto") -> list[Sortie]:
    """In order of their first photos. Those that cannot be used belong to none."""
    usable = sorted((photo for photo in photos if not photo.image_problem), key=lambda photo: numbered(photo.location))
    cameras: dict[Hashable, int] = {}
    sorties = []
    clock = 0
    for body, group in _group_by_body(usable, rule).items():
        for camera, takeoffs in _split_body(group) if rule == "auto" else [(0, [_sort_by_time(group)])]:
            serial = body[2]
            number = cameras.setdefault(body[:3] if serial else (body, camera), len(cameras))
            sorties += [Sortie(takeoff, number, clock) for takeoff in takeoffs]
            clock += 1
    return sorted(sorties, key=lambda sortie: _rank_by_time(sortie.photos[0]))


def split_at_pauses(sortie: Sortie, time_s: Floats) -> list[Sortie]:
    """By better times (n,) of its photos. A clock that starts again with each battery may have hidden a landing."""
    order = np.argsort(time_s, kind="stable")
    takeoffs = np.split(order, np.flatnonzero(np.diff(time_s[order]) > LONGEST_PAUSE_S) + 1)
    return [replace(sortie, photos=[sortie.photos[row] for row in sorted(rows)]) for rows in takeoffs]


def number_photos(photos: Sequence[PhotoRecord], sorties: Sequence[Sortie]) -> list[PhotoRecord]:
    """The photos with the numbers of their sorties, from 1, and of their camera bodies."""
    numbers = {photo.location: (k, sortie.camera) for k, sortie in enumerate(sorties, 1) for photo in sortie.photos}
    found = (numbers.get(photo.location, (None, 0)) for photo in photos)
    return [replace(photo, sortie=number, body=body) for photo, (number, body) in zip(photos, found, strict=True)]


def describe_sorties(sorties: Sequence[Sortie], root: str) -> list[SortieFacts]:
    """For the user; empty unless there are several."""
    cameras = list(dict.fromkeys(sortie.camera for sortie in sorties))
    facts = [
        SortieFacts(
            sortie=number,
            camera=cameras.index(sortie.camera) + 1,
            model=sortie.model,
            serial=next((photo.serial for photo in sortie.photos if photo.serial), ""),
            photos=len(sortie.photos),
            first=relative_to(sortie.photos[0].location, root),
            last=relative_to(sortie.photos[-1].location, root),
        )
        for number, sortie in enumerate(sorties, 1)
    ]
    return facts if len(facts) > 1 else []


def _rank_by_time(photo: PhotoRecord) -> tuple[object, ...]:
    return photo.time is None, photo.time, numbered(photo.location)


def _sort_by_time(photos: Sequence[PhotoRecord]) -> list[PhotoRecord]:
    return sorted(photos, key=_rank_by_time)


def _group_by_body(photos: Sequence[PhotoRecord], rule: SortieRule) -> dict[tuple[str, ...], list[PhotoRecord]]:
    """By maker, model and serial number. An editor may have removed that, so the other photos may lend theirs."""
    if rule == "folders":
        by_folder = defaultdict(list)
        for photo in photos:
            by_folder[posixpath.dirname(photo.location)].append(photo)
        return {(some[0].make, some[0].model, some[0].serial, folder): some for folder, some in by_folder.items()}
    serials: dict[tuple[str, ...], set[str]] = defaultdict(set)
    for photo in (photo for photo in photos if photo.serial):
        serials[photo.make, photo.model].add(photo.serial)
        serials[photo.make, photo.model, posixpath.dirname(photo.location)].add(photo.serial)
    groups: dict[tuple[str, ...], list[PhotoRecord]] = defaultdict(list)
    for photo in photos:
        nearby = serials[photo.make, photo.model, posixpath.dirname(photo.location)] or serials[photo.make, photo.model]
        serial = photo.serial or (min(nearby) if len(nearby) == 1 else "")
        groups[photo.make, photo.model, serial].append(photo)
    return groups


def _split_body(photos: Sequence[PhotoRecord]) -> Iterator[tuple[int, list[list[PhotoRecord]]]]:
    """For each timeline, its camera and its take-offs. A photo without a time stays with the one named before it."""
    timed = [photo for photo in photos if photo.time]
    if not timed:
        yield 0, [list(photos)]
        return
    timeless: dict[str, list[PhotoRecord]] = defaultdict(list)
    before = timed[0]
    for photo in photos:
        if photo.time:
            before = photo
        else:
            timeless[before.location].append(photo)
    exposures = _list_exposures(timed)
    levels_m = np.array([measure_takeoff_level(photo) for photo in timed])
    for timeline in find_timelines(exposures):
        starts = _find_takeoffs(exposures.time_s[timeline.rows], levels_m[timeline.rows])
        takeoffs = [[timed[row] for row in rows] for rows in np.split(timeline.rows, starts)]
        yield timeline.camera, [[*some, *(one for at in some for one in timeless[at.location])] for some in takeoffs]


@dataclass(frozen=True, slots=True)
class _FileName:
    """The parts of a photo's location."""

    folder: str
    start: str
    number: float  # NaN without one
    end: str

    @classmethod
    def of(cls, photo: PhotoRecord) -> _FileName:
        folder, name = posixpath.split(posixpath.splitext(photo.location)[0])
        if not (parts := _LONG_NUMBER.fullmatch(name) or _LAST_NUMBER.fullmatch(name)):
            return cls(folder, name, np.nan, "")
        return cls(folder, _DATE.sub("", parts[1]), float(parts[2][-15:]), parts[3])


def _list_exposures(photos: Sequence[PhotoRecord]) -> Exposures:
    names = [_FileName.of(photo) for photo in photos]
    # Where two cards are copied into one folder, the names of the second get another end.
    cards = [
        photo.serial or (_CAMERA_FOLDER.sub("", name.folder), name.end)
        for photo, name in zip(photos, names, strict=True)
    ]
    card = _number_keys(cards)
    numbers = np.array([name.number for name in names])
    time_s = np.array([photo.time.timestamp() for photo in photos if photo.time])
    for rows in rows_by_group(card).values():
        numbers[rows] = _unwrap_counter(_unwrap_short_counter(numbers[rows], time_s[rows]))
    return Exposures(
        time_s=time_s,
        centre_m=np.array([_find_centre(photo) for photo in photos]),
        series=_number_keys([(name.folder, name.start, name.end) for name in names]),
        pattern=_number_keys([(name.start, name.end) for name in names]),
        number=numbers,
        card=card,
    )


def _number_keys(keys: Sequence[Hashable]) -> Ints:
    numbers = {key: number for number, key in enumerate(dict.fromkeys(keys))}
    return np.array([numbers[key] for key in keys], np.int64)


def _unwrap_counter(numbers: Floats) -> Floats:
    """Running numbers that go on beyond the last one, in place of starting again."""
    is_low = numbers < LAST_NUMBER / 2
    if is_low.all() or not is_low.any() or not numbers.max() <= LAST_NUMBER:
        return numbers
    unwrapped = numbers + LAST_NUMBER * is_low
    return unwrapped if np.ptp(unwrapped) < np.ptp(numbers) else numbers


def _unwrap_short_counter(numbers: Floats, time_s: Floats) -> Floats:
    """The same for three digits. Both ends of their range may be on one card, so the turn must be within a flight."""
    if not numbers.max() <= _LAST_SHORT_NUMBER:
        return numbers
    last = int(np.argmax(numbers))
    is_later = time_s > time_s[last]
    if not is_later.any() or time_s[is_later].min() - time_s[last] > LONGEST_PAUSE_S:
        return numbers
    skipped = numbers[is_later].min() + _LAST_SHORT_NUMBER - numbers[last] - 1
    return numbers + _LAST_SHORT_NUMBER * is_later if skipped <= _MOST_SKIPPED else numbers


def _find_centre(photo: PhotoRecord) -> Floats:
    """(3,) without its height, which drones measure from different zeros; NaN if unknown."""
    if photo.position:
        return ecef_from_geodetic(photo.position.latitude_deg, photo.position.longitude_deg, 0.0)
    return np.array(photo.local_m or (np.nan,) * 3)


def measure_takeoff_level(photo: PhotoRecord) -> float:
    """The altitude of its take-off point, m; NaN if unknown."""
    return np.nan if photo.absolute_m is None or photo.relative_m is None else photo.absolute_m - photo.relative_m


def find_common_level(photos: Sequence[PhotoRecord]) -> float | None:
    """The altitude of the one take-off point of all usable photos, m; None if their tags do not show one."""
    levels_m = np.array([measure_takeoff_level(photo) for photo in photos if not photo.problem])
    if not (len(levels_m) and np.ptp(levels_m) < SAME_TAKEOFF_M):
        return None
    level_m = round(float(np.median(levels_m)), 2)
    # Some drones give the height above take-off as their altitude too.
    return level_m if abs(level_m) >= SAME_TAKEOFF_M else None


def is_other_level(levels_m: Floats, earlier_m: Floats) -> bool:
    """Whether two sets of `measure_takeoff_level` clearly differ."""
    both = [some[np.isfinite(some)] for some in (levels_m, earlier_m)]
    if not all(map(len, both)):
        return False
    noise_m = np.median(np.concatenate([np.abs(some - np.median(some)) for some in both]))
    return bool(abs(np.median(both[0]) - np.median(both[1])) >= SAME_TAKEOFF_M + 5.0 * noise_m)


def _find_takeoffs(time_s: Floats, levels_m: Floats) -> Ints:
    """The rows after a long pause, or after a shorter one if the take-off point has changed."""
    starts = np.flatnonzero(np.diff(time_s) > _SHORTEST_BREAK_S) + 1
    stretches = np.split(levels_m, starts)
    is_long = time_s[starts] - time_s[starts - 1] > LONGEST_PAUSE_S
    has_moved = np.array(list(map(is_other_level, stretches[1:], stretches)), np.bool_)
    return starts[is_long | has_moved]
