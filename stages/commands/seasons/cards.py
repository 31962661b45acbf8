"""The cards of a season, what each adds to its workflow, and what the last call made of it."""

from __future__ import annotations

import json
from collections.abc import Iterator
from contextlib import suppress
from dataclasses import asdict, dataclass, field
from pathlib import Path

from epitransfer.pipeline.core.errors import EpiTransferError, UsageError
from epitransfer.pipeline.core.files.digests import digest_json
from epitransfer.pipeline.core.files.writing import write_whole
from epitransfer.pipeline.core.progress import list_first, say
from epitransfer.pipeline.core.versions import source_digest
from epitransfer.pipeline.inputs.readers.files import IMAGE_SUFFIXES, as_list, find_files, is_url
from epitransfer.pipeline.inputs.readers.folder_walk import EntryKind, is_hidden, walk_folder
from epitransfer.stages.commands.folder_inputs import SOURCE_KEYS, find_card_inputs
from epitransfer.stages.commands.seasons.layout import Season
from epitransfer.stages.engine.config import load_workflow
from epitransfer.stages.engine.registry import CONFIG_MODELS

# By the table of `estimates`, even the smallest photo takes as long as so many more bytes of one.
_PHOTO_BYTES = 6_000_000


@dataclass(frozen=True, slots=True)
class Outcome:
    """How a flight has ended."""

    exit_code: int = 0
    problem: str = ""
    has_map: bool = False  # one that may be delivered
    lacks_site: bool = False  # because the map has no unit, or shows no ground
    # If the card still has this signature, it need not be read again.
    signature: str = ""
    inputs: dict[str, list[str]] = field(default_factory=dict)  # by the key of a workflow, relative to the card
    unused: list[str] = field(default_factory=list)  # notes on its other files
    warnings: list[str] = field(default_factory=list)  # of inputs that it does without, and of earlier files

    @classmethod
    def load(cls, season: Season, name: str) -> Outcome:
        """That of the last call; an empty one if there is none."""
        with suppress(OSError, ValueError, TypeError):
            return cls(**json.loads((season.state / f"{name}.json").read_bytes()))
        return cls()

    def save(self, season: Season, name: str) -> None:
        """For the next call."""
        write_whole(season.state / f"{name}.json", json.dumps(asdict(self)).encode())


@dataclass(frozen=True, slots=True)
class Card:
    """One flight to map."""

    name: str
    workflow: Path
    folder: Path | None  # None if it has a workflow of its own, which names its inputs
    size_bytes: int  # a measure of its work
    signature: str  # of the dates of its files, its settings and the program; it only saves time
    before: Outcome
    additions: Path | None = None  # a file with settings that it adds to those of the season

    @property
    def is_unchanged(self) -> bool:
        """Whether it is likely to be up to date. Only the run can tell."""
        return self.before.signature == self.signature

    def find_inputs(self) -> tuple[dict[str, list[str]], list[str]]:
        """The `inputs` and the `unused` of its outcome."""
        if self.is_unchanged:
            return self.before.inputs, self.before.unused
        return find_card_inputs(self.folder) if self.folder else ({}, [])


def list_names(season: Season) -> list[str]:
    """Of all cards; raises a UsageError if there is none, or not the one that the options name."""
    entries = [one for one in season.cards.iterdir() if not is_hidden(one.name)] if season.cards.is_dir() else []
    names = {one: one.name if one.is_dir() else one.stem for one in entries if one.is_dir() or one.suffix == ".toml"}
    if others := sorted(one.name for one in entries if one not in names):
        say(f"warning: not used, because a card is a folder or a workflow: {list_first(others)} in {season.cards}")
    wanted = season.options.flight
    if not names or (wanted and wanted not in names.values()):
        raise UsageError(
            "E-SEASON-01", "no flight", where=str(season.cards), expected=list_first(sorted({*names.values()})),
            hint=f"copy its files into {season.cards / (wanted or 'NAME')}",
        )  # fmt: skip
    return sorted({*names.values()})


def open_card(season: Season, name: str) -> Card:
    """Reads only the sizes and the dates of its files."""
    own = season.cards / f"{name}.toml"
    folder = None if own.is_file() and _is_whole_workflow(own) else season.cards / name
    workflow = season.workflow if folder else own
    additions = own if folder and own.is_file() else None
    stamps = []
    # The flight itself reports what cannot be read.
    with suppress(OSError, EpiTransferError):
        for file in (workflow, additions or workflow, *(_walk(folder) if folder else _list_sources(own))):
            with suppress(FileNotFoundError):
                status = file.stat()
                stamps.append((str(file), status.st_size, status.st_mtime_ns, status.st_ctime_ns))
    settings = [sections for _, sections in season.overrides if sections]
    signature = digest_json([stamps, settings, source_digest()])
    size_bytes = sum(size + _PHOTO_BYTES * file.lower().endswith(IMAGE_SUFFIXES) for file, size, *_ in stamps)
    return Card(name, workflow, folder, size_bytes, signature, Outcome.load(season, name), additions)


def list_card_folders(season: Season) -> list[str]:
    """Their names."""
    return sorted(one.name for one in season.cards.iterdir() if one.is_dir() and not is_hidden(one.name))


def _is_whole_workflow(file: Path) -> bool:
    """Whether it names sources. The flight reports a file that cannot be read, or that has no card."""
    with suppress(EpiTransferError):
        has_sources = bool(load_workflow(file, CONFIG_MODELS).get("ingest", {}).keys() & SOURCE_KEYS)
        return has_sources or not file.with_suffix("").is_dir()
    return True


def _walk(folder: Path) -> Iterator[Path]:
    return (path for path, kind in walk_folder(folder) if kind is EntryKind.INPUT)


def _list_sources(workflow: Path) -> Iterator[Path]:
    ingest = load_workflow(workflow, CONFIG_MODELS).get("ingest", {})
    for source in (one for key in SOURCE_KEYS for one in as_list(ingest.get(key))):
        if isinstance(source, str) and not is_url(source):
            yield from map(Path, find_files(source, ("",)))
