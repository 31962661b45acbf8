"""The settings of one flight: from the season, its card, and its part of the inputs that all flights share."""

from __future__ import annotations

from collections.abc import Iterator
from contextlib import suppress
from pathlib import Path
from typing import Any

from epitransfer.pipeline.core.errors import EpiTransferError
from epitransfer.pipeline.core.files.digests import digest_bytes
from epitransfer.pipeline.core.progress import list_first
from epitransfer.pipeline.inputs.readers.files import find_images
from epitransfer.stages.commands.folder_inputs import SECTION_OF_INPUT, SOURCE_KEYS
from epitransfer.stages.commands.seasons.cards import Card, list_card_folders
from epitransfer.stages.commands.seasons.contested_rows import RowContest
from epitransfer.stages.commands.seasons.earlier_photos import leave_out_earlier_photos
from epitransfer.stages.commands.seasons.layout import Season
from epitransfer.stages.commands.seasons.shared_inputs import FlownPhotos, SharedList, list_local_tiles, select_tiles
from epitransfer.stages.engine.config import WHOLE_SECTION, Sections, absolute_paths, load_workflow
from epitransfer.stages.engine.registry import CONFIG_MODELS
from epitransfer.stages.engine.run_folder import RunFolder

_CONTROL_KEYS = ("refine.control_points", "score.control_points")
_TILE_KEYS = ("refine.reference", "score.lidar")
# By the codes of the errors: the shared input that has turned out not to reach a map.
_KEY_OF_ERROR = {
    "E-REFERENCE-01": "refine.reference",
    "E-SCORE-03": "score.lidar",
    "E-SCORE-04": "score.lidar",
    "E-CONTROL-15": "score.control_points",
}
_WITHOUT = {
    "refine.control_points": "it has no control points, because no row of refine.control_points is its own",
    "score.control_points": "its score has no control points, because too few rows of score.control_points are its own",
    "refine.reference": "it is not tied, because no tile of refine.reference lies under it",
    "score.lidar": "it is not measured, because no tile of score.lidar lies under it",
}
_Layer = tuple[str, Sections]


class CardSettings:
    """For a card without a whole workflow of its own. `inputs` are those that were found on it."""

    def __init__(self, season: Season, card: Card, folder: Path, inputs: dict[str, list[str]]) -> None:
        self._season, self._card, self._folder, self._inputs = season, card, folder, inputs
        self._typed = load_workflow(season.workflow, CONFIG_MODELS)
        self._added = load_workflow(card.additions, CONFIG_MODELS, folder) if card.additions else {}
        self._own: dict[str, Any] = {}  # by key: its part of a shared input, or None if it has no part
        self._contents: dict[str, object] = {}  # by key: what changes with the files of that part
        self._warnings: dict[str, list[str]] = {}  # by key
        self._photos = self._select_photos() if "photos" in inputs else None
        names = {*list_card_folders(season), *(run.name for run in season.runs.iterdir()), season.cards.name}
        self._flown = FlownPhotos(card.name, names - {card.name}, self._photos)
        self._contests: dict[str, RowContest] = {}  # by key

    @property
    def has_shared_inputs(self) -> bool:
        """Whether `place` has work to do."""
        return any(map(self._find_shared, (*_CONTROL_KEYS, *_TILE_KEYS)))

    def place(self, run: RunFolder) -> None:
        """Keeps of the shared inputs only what lies at the place that ingest has found."""
        self._flown = self._flown.read_frames(run)
        self.select_control_rows()
        for contest in self._contests.values():
            contest.leave_note(run.root)
        for key in _TILE_KEYS:
            if given := self._find_shared(key):
                datum, crs = (self._find_value(f"{key}_{what}") for what in ("height_datum", "crs"))
                near, self._warnings[key] = select_tiles(key, given, datum, crs, self._flown)
                if near is not None:
                    self._own[key] = near or None
                tiles = list_local_tiles(key, given if near is None else near)
                self._contents[key] = sorted((tile.name, tile.stat().st_size) for tile in tiles)

    def give_up_input(self, code: str) -> bool:
        """Does without the shared input that an error is about; returns False if there is none."""
        key = _KEY_OF_ERROR.get(code)
        if key is None or not self._find_shared(key) or self._lacks(key):
            return False
        self._own[key] = None
        return True

    def list_layers(self) -> list[_Layer]:
        """Those after the workflow of the season."""
        found, own = self._compose_found(), self._compose_own()
        overrides = self._season.overrides
        return [("command line", found), ("command line", self._added), *overrides, ("command line", own)]

    def describe_choice(self) -> list[object]:
        """Changes with what the flight is offered, also with those shared inputs that its run will do without."""
        return [self.list_layers(), self._contents]

    def list_warnings(self) -> Iterator[str]:
        """Of what the flight does not use, or has to do without."""
        for warnings in self._warnings.values():
            yield from warnings
        for key in filter(self._lacks, (*_CONTROL_KEYS, *_TILE_KEYS)):
            if not self._find_on_card(key):
                yield _WITHOUT[key]
        for key, names in self._inputs.items():
            if reason := self._explain_unused(key):
                yield f"{list_first(names)} of the card is not used, because {reason}"

    def _select_photos(self) -> list[str]:
        named = absolute_paths({"ingest": {"photos": self._inputs["photos"]}}, CONFIG_MODELS, self._folder)
        files = find_images(named["ingest"]["photos"])
        photos, self._warnings["photos"] = leave_out_earlier_photos(self._season, self._card.name, files)
        if len(photos) < len(files):
            self._own["ingest.photos"] = photos
        return photos

    def select_control_rows(self) -> None:
        """Keeps of the shared lists the rows that fit its photos, and those of no other flight."""
        for key in _CONTROL_KEYS:
            if given := self._find_shared(key):
                self._own[key] = given
                # The run reports a list that cannot be read.
                with suppress(EpiTransferError):
                    self._own[key] = self._select_rows(key, SharedList.read(given))

    def _select_rows(self, key: str, shared: SharedList) -> str | None:
        """The list itself if all its rows are the flight's; else a copy with only these, or None without any."""
        rows = shared.list_fitting_rows(self._flown)
        self._contests[key] = RowContest(self._season, self._card.name, key, rows, self._photos or ())
        contested, self._warnings[key] = self._contests[key].find_contested(shared.lies_near)
        if not (lines := {row.line for row in rows} - contested):
            self._contents.pop(key, None)
            return None
        content = shared.keep_lines(lines)
        self._contents[key] = digest_bytes(content)
        if content == shared.data:
            return shared.location
        copy = self._season.locate_inputs(self._card.name) / key / Path(shared.location.partition("?")[0]).name
        self._season.keep(copy, content)
        return str(copy)

    def _find_value(self, key: str, *, of_card: bool = True) -> Any:
        """As the last layer gives it, without the files that were found on the card."""
        options = self._season.options
        tiles = {"refine": {"reference": options.reference}, "score": {"lidar": options.lidar or options.reference}}
        flags = {name: {one: path for one, path in paths.items() if path} for name, paths in tiles.items()}
        layers = [self._typed, absolute_paths(flags, CONFIG_MODELS, Path.cwd()), self._added if of_card else {}]
        section, _, name = key.partition(".")
        value = None
        for layer in (*layers, *(sections for _, sections in options.overrides)):
            given = layer.get(section, {})
            value = None if WHOLE_SECTION in given else given.get(name, value)
        return None if isinstance(value, str) and value.strip().lower() in ("", "none") else value

    def _find_shared(self, key: str) -> Any:
        """The value, if it is that of all flights."""
        value = self._find_value(key)
        return value if value == self._find_value(key, of_card=False) else None

    def _lacks(self, key: str) -> bool:
        return key in self._own and self._own[key] is None

    def _find_on_card(self, key: str) -> Any:
        section, _, name = key.partition(".")
        if SECTION_OF_INPUT.get(name) != section or not (names := self._inputs.get(name)):
            return None
        value = names if names[1:] else names[0]
        return absolute_paths({section: {name: value}}, CONFIG_MODELS, self._folder)[section][name]

    def _explain_unused(self, name: str) -> str:
        """Why a kind of file on the card does not count; empty if it does. What the season sets comes first."""
        section = SECTION_OF_INPUT[name]
        rivals = {name, "depth_images"} & self._typed.get(section, {}).keys() - {*SOURCE_KEYS}
        if rivals := {rival for rival in rivals if not self._lacks(f"{section}.{rival}")}:
            return f"the season sets {section}.{min(rivals)}"
        return "the season has no [fuse]" if section != "ingest" and "fuse" not in self._typed else ""

    def _compose_found(self) -> Sections:
        sections: Sections = {"ingest": dict.fromkeys(SOURCE_KEYS)}
        for name in (name for name in self._inputs if not self._explain_unused(name)):
            section = SECTION_OF_INPUT[name]
            sections.setdefault(section, {})[name] = self._find_on_card(f"{section}.{name}")
        return sections

    def _compose_own(self) -> Sections:
        sections: Sections = {}
        for key, value in self._own.items():
            section, _, name = key.partition(".")
            if value is None or value != self._find_shared(key):
                sections.setdefault(section, {})[name] = value or self._find_on_card(key)
        if self._lacks("score.lidar") and not self._find_on_card("score.lidar"):
            sections["score"] = {WHOLE_SECTION: None}
        return sections
