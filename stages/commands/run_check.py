"""What is due in a run, for `status` of that run and of its season."""

from __future__ import annotations

import json
from dataclasses import dataclass

from epitransfer.pipeline.core.errors import EpiTransferError
from epitransfer.pipeline.quality.acceptance import Acceptance
from epitransfer.stages.commands.export import list_due_exports
from epitransfer.stages.engine.config import Configuration
from epitransfer.stages.engine.delivery import judge_delivery
from epitransfer.stages.engine.registry import STAGES
from epitransfer.stages.engine.run_folder import RunFolder
from epitransfer.stages.engine.workflow import describe_edits, find_failures, stage_states


@dataclass(frozen=True, slots=True)
class StatusRow:
    """The state of a stage, of the workflow, or of its exports."""

    status: str
    because: str
    summary: str = ""


@dataclass(frozen=True, slots=True)
class RunCheck:
    """Of all that the workflow names."""

    rows: dict[str, StatusRow]
    acceptance: Acceptance | None
    refusal: EpiTransferError | None = None  # the error with which `run` ends, although its stages are fresh

    @property
    def due(self) -> dict[str, StatusRow]:
        """The rows that are not fresh."""
        return {name: row for name, row in self.rows.items() if row.status != "fresh"}


def list_status_rows(folder: RunFolder, configuration: Configuration) -> dict[str, StatusRow]:
    """A row for each stage, and one for the workflow if its file says something else than the run."""
    rows = {
        name: StatusRow(state.status, state.reason, (folder.stage_record(name) or {}).get("summary", ""))
        for name, state in stage_states(folder, configuration).items()
    }
    given = json.loads(json.dumps(configuration.overrides, default=str))
    if configuration.source and folder.manifest and given != folder.workflow:
        rows["workflow"] = StatusRow("stale", f"the run has other settings than {configuration.source.file}")
    elif edits := describe_edits(folder, configuration):
        rows["workflow"] = StatusRow("stale", edits)
    return rows


def check_run(folder: RunFolder, configuration: Configuration) -> RunCheck:
    """A map that fails `[accept]` gets no files, so none is due."""
    named = (*configuration.sections, "workflow")
    rows = {name: row for name, row in list_status_rows(folder, configuration).items() if name in named}
    clearance = judge_delivery(folder, configuration, must_be_fresh=False)
    acceptance = clearance.acceptance
    if (check := RunCheck(rows, acceptance)).due:
        return check
    records = {name: folder.stage_record(name) for name in rows.keys() & STAGES}
    refusal = find_failures(records, configuration) or (clearance.refusal if "fuse" in records else None)
    if "export" in configuration.sections and (acceptance is None or acceptance.is_accepted):
        due = list_due_exports(folder, configuration)
        rows["export"] = StatusRow("stale" if due else "fresh", ", ".join(due))
    return RunCheck(rows, acceptance, refusal)
