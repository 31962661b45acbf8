"""What a stage is, and how it reaches the run folder."""

from __future__ import annotations

import shutil
from collections.abc import Callable, Iterable, Mapping, Sequence
from dataclasses import dataclass, field
from pathlib import Path
from typing import Any, TypeVar

import pyarrow as pa

from epitransfer.pipeline.core.errors import EpiTransferError
from epitransfer.pipeline.core.facts import IngestFacts, StageFacts
from epitransfer.pipeline.core.files.digests import FileDigests
from epitransfer.pipeline.core.files.tables import read_table, write_batches, write_table
from epitransfer.pipeline.core.flight_label import FlightLabel, label_flight
from epitransfer.pipeline.core.lengths import label_lengths
from epitransfer.pipeline.core.progress import ProgressReporter
from epitransfer.pipeline.core.settings import StageConfig, is_path_field
from epitransfer.pipeline.core.versions import installed_versions
from epitransfer.pipeline.core.workers.executors import Executor
from epitransfer.pipeline.core.workers.work import Work
from epitransfer.schemas import TABLES
from epitransfer.stages.engine.config import Configuration
from epitransfer.stages.engine.run_folder import RunFolder, output_name

_Facts = TypeVar("_Facts", bound=StageFacts)


@dataclass(frozen=True, slots=True)
class Stage:
    """One step of the pipeline. `run` writes the outputs and returns a summary in one line."""

    name: str  # of the command and of the configuration section
    version: int  # increase it when the same inputs give different outputs
    config: type[StageConfig]
    inputs: tuple[str, ...]  # tables and datasets that it reads
    outputs: tuple[str, ...]
    run: Callable[..., str]  # of its configuration and a `Context`; that of a product also takes `options`
    reads_settings: tuple[str, ...] = ()  # configuration keys of other stages, such as "ingest.geoid"
    reads_facts: tuple[str, ...] = ()  # stages whose facts it reads
    reads_records: tuple[str, ...] = ()  # stages whose records it reads
    # Checks configuration and the facts of ingest, so that errors appear before the long stages.
    preflight: Callable[[Any, Callable[[str], Any], Mapping[str, Any]], None] | None = None
    optional_inputs: tuple[str, ...] = ()
    # Name of the fact with the folder of the sources, and the function that finds this folder. If the folder moves,
    # this stage runs again, but later stages stay fresh.
    source_folder: tuple[str, Callable[[Any], str]] | None = None
    # Keys of other stages that only some flights need. Each counts in the key of a run only if that run has read it.
    may_read_settings: tuple[str, ...] = ()
    reads_origins: tuple[str, ...] = ()  # stages whose settings and inputs its outputs name
    reads_stop: bool = False  # whether it shows the error at which the run has stopped


@dataclass(slots=True)
class Context(Work):
    """The only way for a stage to access the run folder. Its unfinished outputs are in `work`."""

    stage: Stage
    folder: RunFolder
    configuration: Configuration
    executor: Executor
    reporter: ProgressReporter
    work: Path
    items: dict[str, int] = field(default_factory=lambda: {"total": 0, "failed": 0})
    recorded_facts: dict[str, Any] = field(default_factory=dict)
    warnings: list[str] = field(default_factory=list)
    is_repeated: bool = False  # whether the stage is up to date, and the user wants to run it again
    later_checks: Callable[[Mapping[str, Any]], None] | None = None  # preflights of later stages, given the facts
    left_out: frozenset[str] = frozenset()  # outdated stages, whose results are hidden as if they had never run
    read_settings: dict[str, Any] = field(default_factory=dict)  # the parts of the key for `may_read_settings`
    key_parts: Mapping[str, Any] = field(default_factory=dict)  # the other parts
    refusal: EpiTransferError | None = None  # with which the stage fails, though its outputs are kept: they show why

    @property
    def name(self) -> str:
        """The name of the stage."""
        return self.stage.name

    @property
    def cache(self) -> Path:
        """A folder of content-addressed files that later runs reuse."""
        self.folder.cache.mkdir(parents=True, exist_ok=True)
        return self.folder.cache

    @property
    def scratch(self) -> Path:
        """A temporary folder for this stage."""
        folder = self.work / "scratch"
        folder.mkdir(exist_ok=True)
        return folder

    def read(self, name: str) -> pa.Table:
        """Reads an input table and checks its schema."""
        return read_table(self.input_path(name), name)

    def input_path(self, name: str) -> Path:
        """The path of an input: a file for a table, a folder for a dataset."""
        _check_declared(name, self.stage.inputs)
        is_outdated = any(name in self.folder.manifest["stages"][stage]["outputs"] for stage in self.left_out)
        if is_outdated or self.folder.is_unused(name):
            return self.work / "left_out" / output_name(name)
        return self.folder.output_path(name)

    def output_path(self, name: str) -> Path:
        """The path for an output: a file for a table, an existing folder for a dataset."""
        _check_declared(name, self.stage.outputs)
        return self.work / output_name(name)

    def empty_output(self, name: str) -> Path:
        """The folder for a dataset, without what an interrupted run has left in it."""
        folder = self.output_path(name)
        shutil.rmtree(folder)
        folder.mkdir()
        return folder

    def earlier_files(self, name: str) -> list[Path]:
        """The files of an output dataset from the last run of this stage, to reuse parts of them.

        Empty if one was changed, or if the user wants to run the stage again.
        """
        record = self.folder.stage_record(self.stage.name)
        entry = record["outputs"].get(name) if record and not self.is_repeated else None
        if not entry or "files" not in entry or self.folder.changed_file(name, entry):
            return []
        return [self.folder.output_path(name) / file for file in entry["files"]]

    def write(self, name: str, table: pa.Table) -> None:
        """Writes an output table."""
        write_table(self.output_path(name), _checked(name, table))

    def write_batches(self, name: str, pieces: Iterable[pa.Table]) -> None:
        """Writes an output table piece by piece, so that it need not fit into memory."""
        write_batches(self.output_path(name), TABLES[name].arrow_schema(), (_checked(name, piece) for piece in pieces))

    def setting(self, key: str) -> Any:
        """A configuration key of another stage, such as "ingest.geoid"."""
        if key in self.stage.may_read_settings:
            self.read_settings.setdefault(*read_setting_part(self.configuration, key, self.folder.digests))
        else:
            _check_declared(key, self.stage.reads_settings)
        return self.configuration.value(key)

    def list_named_paths(self) -> list[str]:
        """The files and folders that any setting of the run names. They are in no key, so only for messages."""
        values = (
            getattr(section, name)
            for section in self.configuration.sections.values()
            for name, one in type(section).model_fields.items()
            if is_path_field(one)
        )
        items = (item for value in values for item in (value if isinstance(value, tuple) else (value,)))
        return [item for item in items if isinstance(item, str)]

    def facts_of(self, kind: type[_Facts]) -> _Facts:
        """The facts that an earlier stage recorded."""
        return kind.of(self.facts(kind.stage))

    def facts(self, stage: str) -> Mapping[str, Any]:
        """The facts that an earlier stage recorded, as JSON."""
        _check_declared(stage, self.stage.reads_facts)
        return (self.folder.stage_record(stage) or {}).get("facts", {})

    def records(self) -> Mapping[str, Mapping[str, Any]]:
        """The records of the finished stages in `Stage.reads_records`."""
        found = {
            stage: self.folder.stage_record(stage) for stage in self.stage.reads_records if stage not in self.left_out
        }
        return {stage: record for stage, record in found.items() if record is not None}

    def label_points(self) -> FlightLabel:
        """Where the points of this stage come from."""
        records = self.folder.manifest["stages"] | {self.name: {"parts": self.key_parts}}
        return label_flight(records, self.name, self.input_path("frames"), installed_versions().get("epitransfer", ""))

    def record_facts(self, facts: StageFacts) -> None:
        """Stores facts in the manifest, beside those that the stage has recorded so far."""
        for key, value in facts.to_json().items():
            self.record_fact(key, value)

    def record_fact(self, key: str, value: Any) -> None:
        """Stores a JSON value in the manifest: an assumption, a count or a source."""
        self.recorded_facts[key] = value

    def check_later_stages(self, facts: IngestFacts | None = None) -> None:
        """Runs the preflights of the later stages on these facts, or those recorded so far, before long work."""
        if self.later_checks is not None:
            self.later_checks(self.recorded_facts if facts is None else facts.to_json())

    def print_message(self, text: str) -> None:
        """Prints one line on stderr."""
        self.reporter.print_message(text)

    def label(self, text: str) -> str:
        """A text with its lengths in the unit of the map."""
        facts = self.recorded_facts if self.stage.name == "ingest" else self.folder.facts.ingest
        return label_lengths(text, has_unit=IngestFacts.of(facts).has_unit)

    def warn(self, text: str) -> None:
        """Prints a warning on stderr and stores it in the manifest."""
        text = self.label(text)
        self.warnings.append(text)
        self.reporter.print_message(f"warning: {text}")

    def record_item_counts(self, total: int, failed: int) -> None:
        """Sets the number of items, and of those without a result."""
        self.items = {"total": total, "failed": failed}


def read_setting_part(configuration: Configuration, key: str, digests: FileDigests) -> tuple[str, Any]:
    """Name and value of the part of a key for one of `Stage.may_read_settings`; files count by their content."""
    value, (section, _, name) = configuration.value(key), key.partition(".")
    if isinstance(value, str | tuple) and is_path_field(type(configuration.sections[section]).model_fields[name]):
        items = value if isinstance(value, tuple) else (value,)
        value = [digests.digest(item) if isinstance(item, str) else list(item) for item in items]
    return f"setting {key}", value


def _check_declared(name: str, declared: Sequence[str]) -> None:
    if name not in declared:
        raise KeyError(f"the stage does not declare that it uses {name}")


def _checked(name: str, table: pa.Table) -> pa.Table:
    TABLES[name].check(table)
    return table
