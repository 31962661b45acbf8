"""Keeps the run and the deliveries of a flight whose card now holds another one: they move aside, under its id."""

from __future__ import annotations

import os
from collections.abc import Collection
from dataclasses import replace
from itertools import count
from pathlib import Path

from epitransfer.pipeline.core.files.storage import move
from epitransfer.pipeline.core.files.tables import read_table
from epitransfer.pipeline.core.flight_days import is_later_day
from epitransfer.pipeline.core.flight_label import list_inputs
from epitransfer.pipeline.core.progress import say
from epitransfer.pipeline.core.texts import rewrite_texts
from epitransfer.pipeline.ingest.settings import IngestConfig
from epitransfer.pipeline.inputs.images.image_files import RUN_IMAGES
from epitransfer.pipeline.inputs.readers.files import BAG_SUFFIXES, VIDEO_SUFFIXES
from epitransfer.pipeline.products.exports.file_names import portable_stem
from epitransfer.pipeline.products.exports.flight_dataset import shorten_digests
from epitransfer.pipeline.products.exports.records import ExportRecord, ExportRecords
from epitransfer.stages.commands.folder_inputs import SOURCE_KEYS
from epitransfer.stages.commands.seasons.card_photos import CardPhoto, read_card_photos
from epitransfer.stages.commands.seasons.earlier_photos import adds_new_ground
from epitransfer.stages.commands.seasons.layout import Season
from epitransfer.stages.engine.config import WorkflowSource
from epitransfer.stages.engine.registry import STAGES
from epitransfer.stages.engine.results import read_label
from epitransfer.stages.engine.run_folder import RunFolder
from epitransfer.stages.engine.stage_keys import digest_sources

# To take a few bad photos off a card corrects its flight. With more of them gone, the earlier map is worth keeping.
_MOST_REMOVED_SHARE = 0.1
_LONGEST_NAME = 100
_RECORDINGS = (*VIDEO_SUFFIXES, *BAG_SUFFIXES)


def holds_other_flight(season: Season, card: str, sources: IngestConfig) -> bool:
    """Whether the run of a card has a map that these files or URLs do not complete or correct."""
    folder = RunFolder(season.runs / card)
    if not (folder.stage_record("fuse") and folder.output_path("frames").exists()):
        return False
    ingested = folder.manifest["stages"]["ingest"]
    # This downloads nothing.
    if digest_sources(STAGES["ingest"], folder, sources).get("sources") == ingested["parts"].get("sources"):
        return False
    frames = read_table(folder.output_path("frames"), "frames").to_pylist()
    photos = [frame for frame in frames if frame["usable"] and not frame["image"].startswith(RUN_IMAGES)]
    if photos:
        mapped = shorten_digests(photo["image_sha256"] for photo in photos)
        return _has_other_photos(mapped, read_card_photos(season, card, sources.photo_files()).values())
    recordings = {one["sha256"] for one in ingested.get("inputs", ()) if one["name"].lower().endswith(_RECORDINGS)}
    present = {one["sha256"] for one in list_inputs(sources.list_labelled_files(), folder.digests)}
    return not (recordings and recordings <= present)


def _has_other_photos(mapped: set[str], photos: Collection[CardPhoto]) -> bool:
    kept = [photo for photo in photos if photo.digest in mapped]
    removed = mapped - {photo.digest for photo in kept}
    if len(removed) > _MOST_REMOVED_SHARE * len(mapped):
        return True
    end_ns = max((photo.time_ns for photo in kept if photo.time_ns), default=None)
    later = [photo for photo in photos if is_later_day(photo.time_ns, end_ns)]
    return bool(later) and not adds_new_ground(kept, later)


def set_flight_aside(season: Season, card: str) -> None:
    """The run moves last. So the next call finishes this after a kill."""
    folder = RunFolder(season.runs / card)
    name = _choose_name(season, card, read_label(folder).flight_id)
    with folder.lock():
        _detach_from_card(season, folder, card, name)
    if (season.deliveries / card).exists():
        move(season.deliveries / card, season.deliveries / name)
    move(folder.root, season.runs / name)
    # The next flight delivers some files of the same bytes, such as a .prj. These must not pass for this run's own.
    records = ExportRecords(season.runs / name)
    vacated = (season.deliveries / card).resolve()
    for target, record in records.read().items():
        records.store(target, ExportRecord() if target.is_relative_to(vacated) else record)
    say(f"warning: the card holds another flight now; the run and the deliveries of the earlier one are now in {name}")


def _choose_name(season: Season, card: str, flight_id: str) -> str:
    stem = portable_stem(flight_id).strip(".")[:_LONGEST_NAME] or "flight"
    places = [season.runs, season.cards, *([season.deliveries] if (season.deliveries / card).exists() else [])]
    names = (stem if number == 1 else f"{stem}-{number}" for number in count(1))
    return next(name for name in names if not any((place / name).exists() for place in places))


def _detach_from_card(season: Season, folder: RunFolder, card: str, name: str) -> None:
    """Its settings name a card of its own, which is gone. Else the new flight would pass for a change of its inputs."""
    # As the paths of settings are.
    season = replace(season, root=Path(os.path.normpath(season.root)))
    own_card = season.cards / name
    moves = {
        season.cards / card: own_card,
        season.deliveries / card: season.deliveries / name,
        season.locate_inputs(card): season.locate_inputs(name),
    }

    def follow(text: str) -> str:
        path = Path(os.path.normpath(text))
        moved = (new / path.relative_to(old) for old, new in moves.items() if path.is_relative_to(old))
        return str(next(moved, text))

    def take_along(text: str) -> str:
        """A whole workflow may have its sources anywhere, also behind a URL."""
        return text if Path(text).is_relative_to(own_card) else str(own_card / Path(text).name)

    sections = rewrite_texts(folder.workflow, follow)
    ingest = sections["ingest"]
    ingest |= {key: rewrite_texts(ingest[key], take_along) for key in (*SOURCE_KEYS, "logs") if key in ingest}
    folder.save_workflow(sections, WorkflowSource())
