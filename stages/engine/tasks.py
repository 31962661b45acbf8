"""Runs stages and exports in the order of their needs, and side by side where they are independent.

A task is a thread of the main process. It only leads the work: all tasks give their shards to the same workers.
"""

from __future__ import annotations

import contextvars
from collections.abc import Callable, Iterator, Sequence
from concurrent.futures import FIRST_COMPLETED, Future, ThreadPoolExecutor, wait
from contextlib import contextmanager
from dataclasses import dataclass
from functools import partial
from typing import Self

from epitransfer.pipeline.core.errors import EpiTransferError, run_checks

# Each task holds memory in the main process, and more than these do not keep the workers any busier.
_MOST_AT_ONCE = 4

Job = Callable[[], object]
# The error of each task that failed; None for one that was left out because of it.
_Errors = dict["Task", EpiTransferError | None]


@dataclass(frozen=True, eq=False, slots=True)
class Task:
    """A stage or an export."""

    name: str
    start: Callable[[], Job | None]  # called in the main thread; gives the work, or None if there is nothing to do
    needs: Sequence[Task] = ()  # it starts after these, and only if none has failed


class Scheduler:
    """Runs tasks during a `with` block. Leave the block after that of the workers, so that Ctrl-C ends these first."""

    def __init__(self, *, is_parallel: bool) -> None:
        self._at_once = _MOST_AT_ONCE if is_parallel else 1
        self._threads = ThreadPoolExecutor(self._at_once, "task")

    def run(self, tasks: Sequence[Task]) -> None:
        """Runs each task as early as it can; of those that are ready, the first in the list.

        One that fails keeps only those that need it from running. The errors are raised together at the end.
        A need that is not in the list counts as met.
        """
        waiting = list(tasks)
        running: dict[Future[object], Task] = {}
        errors: _Errors = {}
        while waiting or running:
            unfinished = {*waiting, *running.values()}
            ready = [task for task in waiting if unfinished.isdisjoint(task.needs)]
            if not ready or len(running) == self._at_once:
                for future in wait(running, return_when=FIRST_COMPLETED).done:
                    with _noting_errors(running.pop(future), errors):
                        future.result()
                continue
            task = ready[0]
            waiting.remove(task)
            if errors.keys() & task.needs:
                errors[task] = None
                continue
            with _noting_errors(task, errors):
                if (job := task.start()) is None:
                    continue
                if self._at_once == 1 or (len(ready) == 1 and not running):
                    # Ctrl-C interrupts only the main thread.
                    job()
                else:
                    running[self._threads.submit(contextvars.copy_context().run, job)] = task
        run_checks(*(partial(_raise, error) for task in tasks if (error := errors.get(task))))

    def __enter__(self) -> Self:
        return self

    def __exit__(self, *_: object) -> None:
        self._threads.shutdown(cancel_futures=True)


@contextmanager
def _noting_errors(task: Task, errors: _Errors) -> Iterator[None]:
    try:
        yield
    except EpiTransferError as error:
        errors[task] = error


def _raise(error: EpiTransferError) -> None:
    raise error
