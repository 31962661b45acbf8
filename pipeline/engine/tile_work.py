"""Runs the tiles of an export on an executor, with progress. An export is no stage: it leaves the run as it is."""

from __future__ import annotations

from collections.abc import Callable, Iterable, Iterator
from dataclasses import dataclass, field
from functools import partial
from pathlib import Path
from tempfile import TemporaryDirectory
from typing import TypeVar

from pipeline.engine.executors import Executor, SerialExecutor
from pipeline.engine.progress import ProgressReporter, run_counted
from pipeline.engine.stage import apply_to_one

Item = TypeVar("Item")
Result = TypeVar("Result")


@dataclass(frozen=True, slots=True)
class TileWork:
    """Where tiles are computed, and who hears of it; by default in this process and in silence."""

    executor: Executor = field(default_factory=SerialExecutor)
    reporter: ProgressReporter | None = None
    scratch: Path | None = None  # A temporary folder that all workers can use

    def here(self) -> TileWork:
        """The same in this process."""
        return TileWork(SerialExecutor(), self.reporter, self.scratch)

    def map(self, function: Callable[[Item], Result], items: Iterable[Item], label: str) -> Iterator[Result]:
        """Applies a function to each item; the results keep their order. The function is pickled for each item."""
        shards = [[item] for item in items]
        # Starting workers takes longer than one tile.
        executor = self.executor if len(shards) > 1 else SerialExecutor()
        job = partial(apply_to_one, function)
        if self.reporter is None:
            yield from executor.map(job, shards)
            return
        with TemporaryDirectory(dir=self.scratch, ignore_cleanup_errors=True) as folder:
            finished = Path(folder) / "finished-items"
            with self.reporter.progress("export", label, len(shards), finished):
                yield from executor.map(partial(run_counted, finished, job), shards)
