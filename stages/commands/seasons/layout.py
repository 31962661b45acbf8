"""The places in the folder of a season, and the options that all its flights share."""

from __future__ import annotations

import os
from collections.abc import Sequence
from dataclasses import dataclass
from importlib import resources
from pathlib import Path

from epitransfer.pipeline.core.files.writing import write_whole
from epitransfer.pipeline.core.progress import say
from epitransfer.stages.engine.config import Sections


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

    @property
    def cards(self) -> Path:
        """A folder or a workflow for each flight."""
        return self.root / "cards"

    @property
    def workflow(self) -> Path:
        """That of all flights without their own."""
        return self.root / "season.toml"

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

    def write_first_workflow(self) -> None:
        """Writes `season.toml`, unless it is there."""
        if not os.path.lexists(self.workflow):
            write_whole(self.workflow, (resources.files(__package__) / self.workflow.name).read_bytes())
            say(f"wrote {self.workflow}; change it to choose the deliverables")
