"""The places in the folder of a season, and the options that all its flights share."""

from __future__ import annotations

import os
from collections.abc import Sequence
from contextlib import suppress
from dataclasses import dataclass
from importlib import resources
from pathlib import Path

from epitransfer.pipeline.core.errors import EpiTransferError
from epitransfer.pipeline.core.files.layout import MANIFEST, PRODUCTS
from epitransfer.pipeline.core.files.writing import write_whole
from epitransfer.pipeline.core.progress import say
from epitransfer.stages.engine.config import WHOLE_SECTION, Sections, load_workflow
from epitransfer.stages.engine.registry import CONFIG_MODELS


@dataclass(frozen=True, slots=True)
class SeasonOptions:
    """Those of `epitransfer season`. From `dense` to `reference`, they are those of `run`."""

    flight: str | None = None  # the only card to map
    dataset: str | None = None  # a path or a URL
    has_sites: bool = True
    overrides: Sequence[tuple[str, Sections]] = ()
    scheduler: str | None = None
    dense: bool = False
    first: str | None = None
    last: str | None = None
    lidar: str | None = None
    reference: str | None = None
    crs: str | None = None  # of a new dataset
    is_plain: bool = False  # likewise
    strict: bool = True  # whether unfit maps are refused


@dataclass(frozen=True, slots=True)
class Season:
    """A folder with `cards`."""

    root: Path  # absolute
    options: SeasonOptions
    is_read_only: bool = False

    @property
    def cards(self) -> Path:
        """A folder or a workflow for each flight."""
        return self.root / "cards"

    @property
    def workflow(self) -> Path:
        """That of all flights without their own."""
        return self.root / "season.toml"

    @property
    def is_sparse(self) -> bool:
        """Whether its workflow wants no folder of deliveries, and so only sparse points, the dataset and reports."""
        # The checks before the flights report a file that cannot be read.
        with suppress(EpiTransferError):
            folder = load_workflow(self.workflow, CONFIG_MODELS).get("export", {}).get("folder")
            return str(folder or "").lower() == "none"
        return False

    @property
    def has_sites(self) -> bool:
        """Whether each flight gets a web map."""
        return self.options.has_sites and not self.is_sparse

    @property
    def overrides(self) -> list[tuple[str, Sections]]:
        """The layers of settings that come after those of every card."""
        without_products: Sections = {name: {WHOLE_SECTION: None} for name in ("dense", *PRODUCTS)}
        sparse = without_products | {"export": {"files": []}} if self.is_sparse else {}
        return [("command line", sparse), *self.options.overrides]

    @property
    def runs(self) -> Path:
        """A run folder for each flight."""
        return self.root / "runs"

    @property
    def deliveries(self) -> Path:
        """A folder of files for each flight."""
        return self.root / "deliveries"

    @property
    def dataset(self) -> str:
        """A path or a URL."""
        return self.options.dataset or str(self.root / "dataset")

    @property
    def state(self) -> Path:
        """The log, the lock and the last outcome of each flight. Hidden, so that `runs/*` names only runs."""
        return self.runs / ".season"

    def locate_log(self, name: str) -> Path:
        """The messages of all calls on a flight."""
        return self.state / f"{name}.log"

    def locate_inputs(self, name: str) -> Path:
        """A folder for what is known of the photos of a card, and for its rows of the season's lists."""
        return self.state / "inputs" / name

    def shorten(self, location: str) -> str:
        """A path within the season without its folder; any other place as it is."""
        return location.removeprefix(f"{self.root}{os.sep}")

    def keep(self, file: Path, content: bytes) -> None:
        """Writes a file of its state, unless that has this content, or the season is only read."""
        if not self.is_read_only and not (file.is_file() and file.read_bytes() == content):
            file.parent.mkdir(parents=True, exist_ok=True)
            write_whole(file, content)

    def write_first_workflow(self) -> None:
        """Writes `season.toml`, unless it is there."""
        if not os.path.lexists(self.workflow):
            write_whole(self.workflow, read_first_workflow().encode())
            say(f"wrote {self.workflow}; change it to choose the deliverables")


def is_season(folder: Path) -> bool:
    """Whether a folder is that of a season, and not that of a run."""
    return (folder / "cards").is_dir() and not (folder / MANIFEST).exists()


def read_first_workflow() -> str:
    """The text of a new `season.toml`."""
    return (resources.files(__package__) / "season.toml").read_text("utf-8")
