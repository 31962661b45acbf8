"""Finds the photos of earlier flights on a card that was not formatted."""

from __future__ import annotations

import json
from collections.abc import Iterator, Sequence
from contextlib import suppress
from dataclasses import astuple, dataclass
from pathlib import Path

from pipeline.engine._flight_days import format_day, is_later_day, list_day_starts
from pipeline.engine.errors import EpiTransferError
from pipeline.engine.progress import list_first, pluralize
from pipeline.exports.flight_dataset import shorten_digests
from pipeline.readers.files import IMAGE_SUFFIXES, find_files
from pipeline.readers.photos.photo_records import read_photo
from stages.commands._season.cards import list_card_folders
from stages.commands._season.datasets import read_datasets
from stages.commands._season.layout import Season, write_whole


@dataclass(frozen=True, slots=True)
class _Photo:
    version: str  # of its file
    digest: str  # shortened, as in a dataset
    time_ns: int | None


def leave_out_earlier_photos(
    season: Season, card: str, files: Sequence[str], flight_id: str | None
) -> tuple[list[str], list[str]]:
    """The photos of a card's own flight, and warnings on the others. `flight_id` is the one that the user has set.

    A photo of an earlier day is left out only if another flight has it: on a card, or in a dataset.
    """
    photos = _read_photos(season, card, files)
    day_starts_ns = list_day_starts(photo.time_ns for photo in photos.values())
    if len(day_starts_ns) < 2:
        return list(files), []
    earlier = {file for file, photo in photos.items() if photo.time_ns and photo.time_ns < day_starts_ns[-1]}
    holders = [*_list_earlier_cards(season, card, earlier, day_starts_ns[-1])]
    holders += _list_earlier_flights(season, flight_id, day_starts_ns[-1])

    warnings = []
    for holder, digests in holders:
        if held := sorted(file for file in earlier & photos.keys() if photos[file].digest in digests):
            days = _list_days([photos.pop(file) for file in held])
            names = list_first([Path(file).name for file in held])
            warnings.append(f"left out {pluralize(len(held), 'photo')} of {days}, which belong to {holder}: {names}")
    if earlier & photos.keys():
        warnings.append(
            f"its photos are of several days, and are mapped as one flight: {_list_days(list(photos.values()))}. "
            "To keep these dates apart, give each its own card"
        )
    return list(photos), warnings


def _list_days(photos: Sequence[_Photo]) -> str:
    return list_first([*map(format_day, list_day_starts(photo.time_ns for photo in photos))])


def _list_earlier_cards(season: Season, card: str, files: set[str], day_ns: int) -> Iterator[tuple[str, set[str]]]:
    """The cards that end before a day and may have some of these files, each with the digests of its photos."""
    sizes = {Path(file).stat().st_size for file in files}
    for name in (name for name in list_card_folders(season) if name != card):
        # Its own flight reports a card that cannot be read.
        with suppress(EpiTransferError, OSError):
            others = find_files(str(season.cards / name), IMAGE_SUFFIXES)
            if any(Path(other).stat().st_size in sizes for other in others):
                photos = _read_photos(season, name, others).values()
                if is_later_day(day_ns, max((photo.time_ns for photo in photos if photo.time_ns), default=None)):
                    yield f"the card {name}", {photo.digest for photo in photos}


def _list_earlier_flights(season: Season, flight_id: str | None, day_ns: int) -> Iterator[tuple[str, set[str]]]:
    """The same for the flights of the datasets. That with the card's own id will be replaced, so it keeps nothing."""
    for dataset in read_datasets(season):
        for other, row in dataset.rows.items():
            if other != flight_id and is_later_day(day_ns, row["last_time"]):
                yield f"the flight {other} in the dataset", dataset.read_photos(other)


def _read_photos(season: Season, card: str, files: Sequence[str]) -> dict[str, _Photo]:
    """By their files. Only those that are new or changed are read."""
    kept = season.locate_inputs(card) / "photos.json"
    known = {}
    with suppress(OSError, ValueError, TypeError):
        known = {file: _Photo(*values) for file, values in json.loads(kept.read_bytes()).items()}
    photos = {file: _read_photo(file, known.get(file)) for file in files}
    if not photos.items() <= known.items():
        kept.parent.mkdir(parents=True, exist_ok=True)
        write_whole(kept, json.dumps({file: astuple(photo) for file, photo in (known | photos).items()}).encode())
    return photos


def _read_photo(file: str, known: _Photo | None) -> _Photo:
    # The run reports a photo that cannot be read.
    with suppress(EpiTransferError, OSError):
        status = Path(file).stat()
        version = f"{status.st_size} {status.st_mtime_ns} {status.st_ctime_ns}"
        if known and known.version == version:
            return known
        record = read_photo(file, decode=lambda *_: None)
        (digest,) = shorten_digests([record.sha256])
        return _Photo(version, digest, round(record.time.timestamp() * 1e9) if record.time else None)
    return _Photo("", "", None)
