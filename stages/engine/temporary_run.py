"""A run with some more results, which lie in a temporary folder."""

from __future__ import annotations

from pathlib import Path
from typing import Any

from epitransfer.stages.engine.run_folder import RunFolder, output_name


class TemporaryRun(RunFolder):
    """Stages run in it as in any run folder. They read the results of `base`, which stays as it is."""

    def __init__(self, base: RunFolder, scratch: Path) -> None:
        super().__init__(base.root, shows_unused=base.shows_unused)
        self.digests = base.digests
        self.manifest = {"stages": {}} | base.manifest
        self._base = base
        self._scratch = scratch
        self._outputs: dict[str, Path] = {}

    def output_path(self, name: str) -> Path:
        """As `RunFolder.output_path`."""
        return self._outputs.get(name) or self._base.output_path(name)

    def commit(self, stage: str, work: Path, record: dict[str, Any]) -> list[Path]:
        """Records the outputs where they are."""
        self._outputs |= {name: work / output_name(name) for name in record["outputs"]}
        self.manifest = self.manifest | {"stages": self.manifest["stages"] | {stage: record}}
        return []

    def _work_folder(self, stage: str, key: str) -> Path:
        return self._scratch / f"{stage}-{key[:16]}"
