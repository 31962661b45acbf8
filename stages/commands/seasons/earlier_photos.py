"""Tells a site that was finished on a later day from a card that was not formatted.

Only the cards decide, never what earlier calls have made of them. So a card gives the same map whenever it is mapped.
"""

from __future__ import annotations

from bisect import bisect_right
from collections import defaultdict
from collections.abc import Collection, Iterator, Mapping, Sequence
from contextlib import suppress
from dataclasses import dataclass
from pathlib import Path

import numpy as np
import shapely
from pyproj import Proj
from scipy.spatial import KDTree

from epitransfer.pipeline.core.errors import EpiTransferError
from epitransfer.pipeline.core.facts import require
from epitransfer.pipeline.core.flight_days import DAY_NS, format_day, is_later_day, list_day_starts
from epitransfer.pipeline.core.geometry.arrays import Floats
from epitransfer.pipeline.core.progress import list_first, pluralize
from epitransfer.pipeline.inputs.readers.files import IMAGE_SUFFIXES, find_files
from epitransfer.stages.commands.seasons.card_photos import CardPhoto, read_card_photos
from epitransfer.stages.commands.seasons.cards import list_card_folders
from epitransfer.stages.commands.seasons.layout import Season

# Weather may hold up a site for so long. After that, its ground is no longer that of the first day.
_LONGEST_WAIT_DAYS = 14
# If no tags show what was flown: over a weekend.
_LONGEST_UNSEEN_WAIT_DAYS = 3.5
# A longer gap is rather a clock that was set during the flight.
_CLOCK_JUMP_DAYS = 366
# Of the earlier photos. To finish a site, a pilot flies at most its last strips again.
_MOST_FLOWN_AGAIN = 2.0 / 3.0
# In the usual steps between photos: the rim of the ground that was flown, and the way to a neighbouring strip.
_RIM_STEPS = 0.75
_NEIGHBOUR_STEPS = 3.0


@dataclass(frozen=True, slots=True)
class _SharedGround:
    """How the places of earlier and later photos lie to each other."""

    flown_again: float  # share of the earlier photos that lie among the later ones
    flown_before: float  # share of the later photos that lie among the earlier ones
    is_adjacent: bool


def leave_out_earlier_photos(season: Season, card: str, files: Sequence[str]) -> tuple[list[str], list[str]]:
    """The photos of a card's last flight, and warnings on the others."""
    photos = read_card_photos(season, card, files)
    day_starts_ns = list_day_starts(photo.time_ns for photo in photos.values())
    if len(day_starts_ns) < 2:
        return list(files), []

    warnings = []
    earlier = {file for file, photo in photos.items() if photo.time_ns and photo.time_ns < day_starts_ns[-1]}
    for name, digests in _list_earlier_cards(season, card, earlier, day_starts_ns[-1]):
        if held := sorted(file for file in earlier & photos.keys() if photos[file].digest in digests):
            warnings.append(_take_out(photos, held, f"the card {name}"))
    if others := find_earlier_flights(photos):
        left_out = _take_out(photos, others, "an earlier flight")
        warnings.append(f"{left_out}. To map that one too, give it a card of its own")
    if len(list_day_starts(photo.time_ns for photo in photos.values())) > 1:
        warnings.append(
            f"its photos are of several days, and are mapped as one flight: {_list_days(photos.values())}. "
            "To keep these dates apart, give each its own card"
        )
    return list(photos), warnings


def find_earlier_flights(photos: Mapping[str, CardPhoto]) -> list[str]:
    """The files of the days that the later ones do not complete. Each camera has its own clock."""
    by_camera: dict[str, dict[str, CardPhoto]] = defaultdict(dict)
    for file, photo in photos.items():
        if photo.time_ns:
            by_camera[photo.camera][file] = photo
    found: list[str] = []
    for of_camera in by_camera.values():
        *earlier_days, own = _split_days(of_camera)
        for day in reversed(earlier_days):
            if _is_completed_by(day.values(), own.values()):
                own |= day
            else:
                found += day
    return sorted(found)


def adds_new_ground(earlier: Collection[CardPhoto], later: Collection[CardPhoto]) -> bool:
    """Whether the tags show that the later photos are mostly of other ground than the earlier ones."""
    ground = _compare_ground(earlier, later)
    return ground is not None and ground.flown_before <= _MOST_FLOWN_AGAIN


def _split_days(photos: Mapping[str, CardPhoto]) -> list[dict[str, CardPhoto]]:
    starts_ns = list_day_starts(photo.time_ns for photo in photos.values())
    days: list[dict[str, CardPhoto]] = [{} for _ in starts_ns]
    for file, photo in photos.items():
        days[bisect_right(starts_ns, require(photo.time_ns)) - 1][file] = photo
    return days


def _is_completed_by(earlier: Collection[CardPhoto], later: Collection[CardPhoto]) -> bool:
    end_ns = max(require(photo.time_ns) for photo in earlier)
    start_ns = min(require(photo.time_ns) for photo in later)
    wait_days = (start_ns - end_ns) / DAY_NS
    ground = _compare_ground(earlier, later)
    if ground and (ground.flown_again > _MOST_FLOWN_AGAIN or not ground.is_adjacent):
        return False
    longest_days = _LONGEST_WAIT_DAYS if ground else _LONGEST_UNSEEN_WAIT_DAYS
    return wait_days < longest_days or wait_days > _CLOCK_JUMP_DAYS


def _compare_ground(earlier: Collection[CardPhoto], later: Collection[CardPhoto]) -> _SharedGround | None:
    """None unless the tags give places on both sides."""
    earlier_deg = np.array([photo.place_deg for photo in earlier if photo.place_deg])
    later_deg = np.array([photo.place_deg for photo in later if photo.place_deg])
    if not (len(earlier_deg) and len(later_deg)):
        return None
    longitude_deg, latitude_deg = earlier_deg[0]
    project = Proj(proj="aeqd", lon_0=longitude_deg, lat_0=latitude_deg, ellps="WGS84")
    earlier_m = np.column_stack(project(*earlier_deg.T))
    later_m = np.column_stack(project(*later_deg.T))

    step_m = max(_measure_step(earlier_m), _measure_step(later_m))
    # Photos overlap as far as the camera flies high.
    height_m = max(photo.above_takeoff_m or 0.0 for photo in later)
    gap_m = np.min(KDTree(earlier_m).query(later_m)[0])
    return _SharedGround(
        flown_again=_measure_share_among(earlier_m, later_m, _RIM_STEPS * step_m),
        flown_before=_measure_share_among(later_m, earlier_m, _RIM_STEPS * step_m),
        is_adjacent=bool(gap_m <= max(_NEIGHBOUR_STEPS * step_m, height_m)),
    )


def _measure_step(places_m: Floats) -> float:
    """The median way to the nearest other place; 0 for a single one."""
    distinct_m = np.unique(places_m, axis=0)
    return float(np.median(KDTree(distinct_m).query(distinct_m, [2])[0])) if len(distinct_m) > 1 else 0.0


def _measure_share_among(places_m: Floats, others_m: Floats, rim_m: float) -> float:
    flown = shapely.multipoints(others_m).convex_hull
    return float(np.mean(shapely.dwithin(flown, shapely.points(places_m), rim_m)))


def _take_out(photos: dict[str, CardPhoto], files: Sequence[str], owner: str) -> str:
    """Removes some of the photos, and says so."""
    days = _list_days([photos.pop(file) for file in files])
    names = list_first([Path(file).name for file in files])
    return f"left out {pluralize(len(files), 'photo')} of {days}, which belong to {owner}: {names}"


def _list_days(photos: Collection[CardPhoto]) -> str:
    return list_first([*map(format_day, list_day_starts(photo.time_ns for photo in photos))])


def _list_earlier_cards(season: Season, card: str, files: set[str], day_ns: int) -> Iterator[tuple[str, set[str]]]:
    """The cards that end before a day and may have some of these files, each with the digests of its photos."""
    sizes = {Path(file).stat().st_size for file in files}
    for name in (name for name in list_card_folders(season) if name != card):
        # Its own flight reports a card that cannot be read.
        with suppress(EpiTransferError, OSError):
            others = find_files(str(season.cards / name), IMAGE_SUFFIXES)
            if any(Path(other).stat().st_size in sizes for other in others):
                photos = read_card_photos(season, name, others).values()
                if is_later_day(day_ns, max((photo.time_ns for photo in photos if photo.time_ns), default=None)):
                    yield name, {photo.digest for photo in photos}
