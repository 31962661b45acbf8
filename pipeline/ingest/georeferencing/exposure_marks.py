"""Assigns RTK exposure marks to photos by their numbers, and checks them by time and position."""

from __future__ import annotations

import math
import re
from collections import Counter
from collections.abc import Mapping, Sequence
from dataclasses import dataclass
from statistics import median

from epitransfer.pipeline.ingest.georeferencing.camera_clock import UTC_TIME_SOURCES
from epitransfer.pipeline.ingest.georeferencing.offers import offer_mark
from epitransfer.pipeline.ingest.georeferencing.photo_sets import distance_m
from epitransfer.pipeline.ingest.georeferencing.pose_choice import build_record, choose_poses
from epitransfer.pipeline.inputs.readers.files import parent
from epitransfer.pipeline.inputs.readers.gps_time import ZONE_STEP_S, leap_seconds
from epitransfer.pipeline.inputs.readers.photos.mrk import ExposureMark
from epitransfer.pipeline.inputs.readers.photos.photo_records import PhotoRecord

# DJI_0012, DJI_20220525101750_0012_MS_NIR, MAX_0012: the running number, then the sensor or the name of a waypoint.
_RUNNING_NUMBER = re.compile(r"_(\d{3,5})(?:_[^\W\d].*)?$")
_SAME_TIME_S = 2.0
# Photo positions are rounded and ignore the lever arm, but lie this close to the right exposure.
_SAME_PLACE_M = 25.0
# The tags of an RTK photo come from the same receiver as its mark. Another flight of the same plan misses by more.
_SAME_FIX_M = 0.05


@dataclass(frozen=True, slots=True)
class MarkFile:
    """A read .MRK file."""

    location: str
    marks: tuple[ExposureMark, ...]


@dataclass(frozen=True, slots=True)
class MarkUse:
    """How a mark file fits its photos."""

    photos: int = 0  # number of photos with a mark
    offset_s: float | None = None  # time of the marks minus time of the photos; None if the photos have no time
    residual_s: float | None = None  # root mean square of the photo times about that offset
    problem: str = ""  # why the file is not used
    note: str = ""  # always empty; see `offer_checks`


@dataclass(frozen=True, slots=True)
class MarkAssignment:
    """The exposure marks of a run's photos, and the use of each mark file, by location."""

    mark_by_photo: Mapping[str, ExposureMark]
    files: Mapping[str, MarkUse]


def running_number(frame_id: str) -> int | None:
    """The running number in a photo's name, if any."""
    found = _RUNNING_NUMBER.search(frame_id)
    return int(found[1]) if found else None


def assign_marks(
    records: Sequence[PhotoRecord], files: Sequence[MarkFile], clock_offset_s: float = 0.0
) -> MarkAssignment:
    """Gives photos their exposure marks.

    Photo and mark must have the same folder and running number. All photos of a file must also agree with their marks
    in time (within 2 s, apart from a constant) and in position. If the photos have no time, the counts must agree.
    The order alone is never used: one lost photo would shift all later ones.
    """
    of_photo: dict[str, ExposureMark] = {}
    uses: dict[str, MarkUse] = {}
    for file in files:
        photos = [r for r in records if r.width and parent(r.location) == parent(file.location)]
        numbers = [running_number(photo.frame_id) for photo in photos]
        pairs, use = _pair_and_check(photos, numbers, file.marks, clock_offset_s)
        # The Phantom 4 Multispectral appends the band to the number: DJI_0010 to DJI_0015 are the first exposure.
        if use.photos < len(photos) and len({number and number % 10 for number in numbers}) == 1:
            by_tens = _pair_and_check(photos, [n and n // 10 for n in numbers], file.marks, clock_offset_s)
            pairs, use = by_tens if by_tens[1].photos > use.photos else (pairs, use)
        uses[file.location] = use
        if not use.problem:
            of_photo.update({photo.location: mark for photo, mark in pairs})
    return MarkAssignment(of_photo, uses)


def apply_mark(record: PhotoRecord, mark: ExposureMark | None) -> PhotoRecord:
    """Gives a photo the time of its exposure mark; also position, height and sigmas, unless it has better ones."""
    if mark is None or record.time_source == "mrk":
        return record
    return build_record(choose_poses([record], [[offer_mark(record, mark)]])[0])


def _pair_and_check(
    photos: Sequence[PhotoRecord], numbers: Sequence[int | None], marks: Sequence[ExposureMark], clock_offset_s: float
) -> tuple[list[tuple[PhotoRecord, ExposureMark]], MarkUse]:
    """Pairs photos and marks by running number, and says whether they fit."""
    by_number = {mark.index: mark for mark in marks}
    pairs = [(p, by_number[n]) for p, n in zip(photos, numbers, strict=True) if n is not None and n in by_number]
    if _repeated_numbers(pairs):
        # In a folder with several flights, the photos of this one have its times, apart from the time zone.
        pairs = [pair for pair in pairs if not _check_times_and_positions([pair], clock_offset_s).problem] or pairs
    repeated = _repeated_numbers(pairs)
    timeless = any(photo.time is None for photo, _ in pairs)
    problems = {
        "two exposures have the same number: split the file by flight": len(by_number) != len(marks),
        "photo names have no running number: use the names that the drone gave them": not any(numbers),
        f"photos repeat the running numbers {repeated[:1]}: use one folder per flight and sensor": bool(repeated),
        "no photo has the number of an exposure": not pairs,
        f"{len(pairs)} photos without times but {len(marks)} exposures: the counts must be equal": timeless
        and len(pairs) != len(marks),
    }
    problem = next((text for text, found in problems.items() if found), "")
    return pairs, MarkUse(problem=problem) if problem else _check_times_and_positions(pairs, clock_offset_s)


def _repeated_numbers(pairs: Sequence[tuple[PhotoRecord, ExposureMark]]) -> list[int]:
    return [number for number, count in Counter(mark.index for _, mark in pairs).items() if count > 1]


def _check_times_and_positions(pairs: Sequence[tuple[PhotoRecord, ExposureMark]], clock_offset_s: float) -> MarkUse:
    """Finds the offset between marks and photos, or why the pairs are wrong."""
    apart_m = []
    for photo, mark in pairs:
        if photo.position and (place := offer_mark(photo, mark).place) and place.position:
            apart_m.append(distance_m(photo.position, place.position))
            if apart_m[-1] > _SAME_PLACE_M:
                found = f"{photo.frame_id} is {apart_m[-1]:.0f} m from exposure {mark.index}"
                return MarkUse(problem=f"{found}: the numbers are shifted")
    # Several photos at the very places of their marks belong to them, whatever their clock shows.
    is_certain = len(apart_m) > 2 and max(apart_m) < _SAME_FIX_M
    timed = [(photo, mark, (mark.time - photo.time).total_seconds()) for photo, mark in pairs if photo.time is not None]
    if not timed:
        return MarkUse(len(pairs))
    offset = float(round(median(difference for _, _, difference in timed)))
    left = offset - clock_offset_s
    if not clock_offset_s and not any(photo.time_source in UTC_TIME_SOURCES for photo, _, _ in timed):
        # Any other difference than a time zone may mean that the numbers are shifted.
        left -= ZONE_STEP_S * round(left / ZONE_STEP_S)
    if all(photo.time_source == "utc_at_exposure" for photo, _, _ in timed):
        # This tag may hold GPS time, which a wrong camera clock hides.
        leap_s = leap_seconds(timed[0][1].time)
        left = min(left, left + leap_s, left - leap_s, key=abs)
    if abs(left) > _SAME_TIME_S and not is_certain:
        found = f"photo and exposure times are {offset:+.0f} s apart"
        return MarkUse(problem=f"{found}. If they are of one flight: --set ingest.clock_offset_s={offset:.0f}")
    for photo, mark, difference in timed:
        if abs(difference - offset) > _SAME_TIME_S:
            late = f"{difference - offset:+.1f} s"
            problem = f"{photo.frame_id} and exposure {mark.index} are {late} apart, unlike the others"
            return MarkUse(problem=problem)
    residual = math.sqrt(sum((difference - offset) ** 2 for _, _, difference in timed) / len(timed))
    return MarkUse(len(pairs), offset, residual)
