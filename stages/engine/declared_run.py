"""The part of a run that a stage declares, for loaders that stages and exports share."""

from __future__ import annotations

from pathlib import Path
from typing import Any

from epitransfer.pipeline.core.facts import RunFacts
from epitransfer.stages.engine.run_folder import RunFolder
from epitransfer.stages.engine.stage import Context


class DeclaredRun(RunFolder):
    """Has only what the key of a stage covers: its inputs, and the records of the stages whose facts it reads.

    To ask for anything else is a bug, and raises an error. Outdated results are hidden, as if they had never run.
    """

    def __init__(self, context: Context) -> None:
        super().__init__(context.folder.root)
        self.digests = context.folder.digests
        self._context = context
        records = context.folder.manifest.get("stages", {})
        self.manifest = {"stages": {name: records[name] for name in _list_read_stages(context, records)}}

    @property
    def workflow(self) -> dict[str, dict[str, Any]]:
        """Never readable: a stage asks for each setting by its name."""
        raise KeyError("a stage reads the settings of other stages with `setting`")

    @property
    def facts(self) -> RunFacts:
        """The declared facts. The fields of other stages are missing, so that they cannot pass for empty ones."""
        facts = super().facts
        for name in RunFacts.model_fields.keys() - {*self._context.stage.reads_facts}:
            del vars(facts)[name]
        return facts

    def output_path(self, name: str) -> Path:
        """As `Context.input_path`."""
        return self._context.input_path(name)

    def setting(self, key: str) -> Any:
        """As `Context.setting`."""
        return self._context.setting(key)


def _list_read_stages(context: Context, records: dict[str, Any]) -> list[str]:
    stage = context.stage
    return [
        name
        for name, record in records.items()
        if name not in context.left_out and (name in stage.reads_facts or record["outputs"].keys() & stage.inputs)
    ]
