"""The one way to spread work over processes: in shards, whose results keep their order."""

from __future__ import annotations

import pickle
import uuid
from collections.abc import Callable, Iterable, Iterator, Sequence
from contextlib import nullcontext
from functools import cached_property, partial
from itertools import chain, islice, starmap
from pathlib import Path
from tempfile import TemporaryDirectory
from typing import Any, TypeVar

from epitransfer.pipeline.core.progress import ProgressReporter, run_counted
from epitransfer.pipeline.core.workers.executors import Executor, SerialExecutor, count_local_cores, limit_threads
from epitransfer.pipeline.core.workers.threads import Threads
from epitransfer.pipeline.core.workers.timing import ShardClock, run_timed

Item = TypeVar("Item")
Result = TypeVar("Result")
# All that a solver needs of `Work`: its `map_each`, or Python's `map`.
Map = Callable[[Callable[[Any], Any], Iterable[Any]], Iterable[Any]]
_JOBS: dict[Path, Callable[[Any], Any]] = {}


class Work:
    """Where an algorithm runs its shards and keeps its files. By default: in this process, silently, in a new folder.

    The `Context` of a stage is a `Work` too, so algorithms need no run folder.
    """

    def __init__(
        self, executor: Executor | None = None, reporter: ProgressReporter | None = None, scratch: Path | None = None
    ) -> None:
        self.executor: Executor = executor or SerialExecutor()
        self.reporter, self._scratch = reporter, scratch

    @property
    def name(self) -> str:
        """What the progress calls this work."""
        return "export"

    @property
    def scratch(self) -> Path:
        """A temporary folder that all workers can use."""
        return self._scratch or Path(self._own_folder.name)

    @property
    def cache(self) -> Path:
        """A folder of content-addressed files."""
        return self.scratch

    @cached_property
    def clock(self) -> ShardClock:
        """The times of the shards so far."""
        return ShardClock()

    @property
    def threads(self) -> Threads:
        """For steps that share large arrays. They run while the workers rest."""
        return Threads(count_local_cores(self.executor))

    @cached_property
    def _own_folder(self) -> TemporaryDirectory[str]:
        return TemporaryDirectory(prefix="epitransfer.", ignore_cleanup_errors=True)

    def warn(self, text: str) -> None:
        """Prints a warning on stderr, if there is a reporter."""
        if self.reporter:
            self.reporter.print_message(f"warning: {text}")

    def map(
        self,
        function: Callable[[Sequence[Item]], Result],
        items: Iterable[Item],
        *,
        shard: int,
        label: str,
        here: bool = False,
        total: int | None = None,
    ) -> Iterator[Result]:
        """Applies a picklable function to shards of items in parallel; the results keep their order.

        With `here` everything runs in this process, for work on a GPU. With `total`, their number, items are made only
        when a worker needs them.
        """
        if total is None:
            items = list(items)
            total = len(items)
        source = iter(items)
        shards = iter(lambda: list(islice(source, shard)), [])
        finished, job = self.scratch / "finished-items", self.scratch / f"{uuid.uuid4().hex}.pickle"
        work: Callable[[Any], Result] = partial(run_counted, finished, function)
        with self.reporter.progress(self.name, label, total, finished) if self.reporter else nullcontext():
            if here:
                yield from map(work, shards)
                return
            if not isinstance(self.executor, SerialExecutor):
                # The function often holds the whole flight. Workers read it once, and not with every shard.
                work = partial(_run_job, save_part(job, function), finished)
            yield from self.clock.map(partial(self.executor.map, partial(run_timed, work)), shards)
            job.unlink(missing_ok=True)

    def map_each(
        self,
        function: Callable[[Item], Result],
        items: Iterable[Item],
        label: str = "adjustment",
        *,
        here: bool = False,
        total: int | None = None,
    ) -> Iterator[Result]:
        """As `map`, for items that are shards already, such as tiles."""
        if total is None:
            items = list(items)
            total = len(items)
        # Starting workers takes longer than one item.
        here = here or total == 1
        return self.map(partial(apply_to_one, function), items, shard=1, label=label, here=here, total=total)


def map_items(run: Map, function: Callable[..., Result], items: Sequence[tuple[Any, ...]], shard: int) -> list[Result]:
    """The results of a quick function for many tuples of arguments, in shards of so many."""
    shards = [items[start : start + shard] for start in range(0, len(items), shard)]
    return list(chain.from_iterable(run(partial(_apply_to_each, function), shards)))


def _apply_to_each(function: Callable[..., Result], items: Sequence[tuple[Any, ...]]) -> list[Result]:
    return list(starmap(function, items))


def save_part(file: Path, value: object) -> Path:
    """Keeps a value in the scratch folder, for a later step in any process."""
    with file.open("wb") as stream:
        pickle.dump(value, stream, pickle.HIGHEST_PROTOCOL)
    return file


def load_part(file: Path) -> Any:
    """What `save_part` wrote."""
    with file.open("rb") as stream:
        return pickle.load(stream)  # noqa: S301 - our own file, just written


def apply_to_one(function: Callable[[Item], Result], items: Sequence[Item]) -> Result:
    """Applies a function to the only item of a shard."""
    (item,) = items
    return function(item)


def _load_job(file: Path) -> Callable[[Any], Any]:
    """The function in a file. A worker keeps those of all maps that are not finished."""
    if (function := _JOBS.get(file)) is None:
        for finished in [one for one in _JOBS.copy() if not one.exists()]:
            _JOBS.pop(finished, None)
        # For workers of a cluster: loading the function imports the numeric libraries.
        limit_threads()
        function = _JOBS[file] = load_part(file)
    return function


def _run_job(file: Path, finished: Path, items: Sequence[Any]) -> Any:
    return run_counted(finished, _load_job(file), items)
