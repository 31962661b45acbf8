"""Progress on stderr: a bar in a terminal, otherwise a JSON line every five seconds."""

from __future__ import annotations

import json
import sys
import threading
import time
from collections.abc import Callable, Iterator, Sequence
from contextlib import contextmanager, suppress
from contextvars import ContextVar
from pathlib import Path
from typing import Any, TextIO, TypeVar

Item = TypeVar("Item")
Result = TypeVar("Result")

INTERVAL_S = 5.0
_BAR_INTERVAL_S = 0.2


def format_length(metres: float) -> str:
    """Two significant digits, in centimetres below one metre."""
    return f"{float(f'{metres:.2g}'):g} m" if metres >= 1.0 else f"{float(f'{100.0 * metres:.2g}'):g} cm"


def pluralize(number: int, noun: str) -> str:
    """A number with its noun: "1 pair", "2 pairs"."""
    return f"{number} {noun}" if number == 1 else f"{number} {noun}s"


_COUNT: ContextVar[Callable[[], None] | None] = ContextVar("count", default=None)


def count_item() -> None:
    """Moves the progress bar on by one item, from a function that works on a shard of several items."""
    if count := _COUNT.get():
        count()


def run_counted(file: Path, function: Callable[[Sequence[Item]], Result], items: Sequence[Item]) -> Result:
    """Applies a function to a shard, and appends one byte to `file` for each finished item.

    Every executor has the run folder, so this works in other processes and on other machines.
    """
    left = len(items)

    def count(number: int = 1) -> None:
        nonlocal left
        number = min(number, left)
        left -= number
        # A full disk stops the work itself, with a better message.
        with suppress(OSError), file.open("ab") as stream:
            stream.write(b"." * number)

    before = _COUNT.set(count)
    try:
        return function(items)
    finally:
        _COUNT.reset(before)
        count(left)


_LISTENER: ContextVar[Callable[[str], None] | None] = ContextVar("listener", default=None)


@contextmanager
def send_messages(listener: Callable[[str], None]) -> Iterator[None]:
    """During a `with` block, the messages of this thread go to a function, and no progress is shown."""
    before = _LISTENER.set(listener)
    try:
        yield
    finally:
        _LISTENER.reset(before)


def say(text: str) -> None:
    """Gives the user a note or a warning: one line on stderr, unless `send_messages` takes it."""
    ProgressReporter().print_message(text)


class ProgressReporter:
    """Shows messages and progress on a stream; default: stderr."""

    def __init__(self, stream: TextIO | None = None) -> None:
        self._stream = stream or sys.stderr
        self._console: Any = None
        self._listener = None if stream else _LISTENER.get()
        if not self._listener and self._stream.isatty():
            # Workers and scripts need no bars, and rich is slow to import.
            from rich.console import Console  # noqa: PLC0415

            self._console = Console(file=self._stream, highlight=False)

    def print_message(self, text: str) -> None:
        """Prints one line."""
        if self._listener:
            self._listener(text)
        elif self._console:
            self._console.print(text, soft_wrap=True, markup=False)
        else:
            self._stream.write(f"{text}\n")
            self._stream.flush()

    @contextmanager
    def progress(self, stage: str, label: str, total: int, file: Path) -> Iterator[None]:
        """Shows during a `with` block how many of `total` items are finished; `file` grows by one byte for each."""
        with suppress(OSError):
            file.unlink()
        if self._listener or not total:
            yield
            return
        if not self._console:
            with _watch(file, INTERVAL_S, _JsonLines(self._stream, stage, label, total).show):
                yield
            return
        from rich.progress import (  # noqa: PLC0415 - slow to import
            BarColumn,
            MofNCompleteColumn,
            Progress,
            TextColumn,
            TimeRemainingColumn,
        )

        # The time of a whole stage's items, not of the latest ones: it does not jump.
        columns = (TextColumn("{task.description}"), BarColumn(), MofNCompleteColumn(), TimeRemainingColumn())
        with Progress(*columns, console=self._console, transient=True, speed_estimate_period=600.0) as bars:
            task = bars.add_task(f"{stage}: {label}", total=total)
            with _watch(file, _BAR_INTERVAL_S, lambda done: bars.update(task, completed=done)):
                yield


class _JsonLines:
    def __init__(self, stream: TextIO, stage: str, label: str, total: int) -> None:
        self._stream, self._stage, self._label, self._total = stream, stage, label, total
        self._began = time.monotonic()

    def show(self, done: int) -> None:
        elapsed_s = time.monotonic() - self._began
        line = {"stage": self._stage, "items": self._label, "done": done, "total": self._total}
        line |= {"elapsed_s": round(elapsed_s, 1)}
        line |= {"remaining_s": round(elapsed_s * (self._total - done) / done, 1) if done else None}
        self._stream.write(json.dumps(line) + "\n")
        self._stream.flush()


@contextmanager
def _watch(file: Path, interval_s: float, show: Callable[[int], Any]) -> Iterator[None]:
    """Calls `show` with the size of a file at regular intervals, in a thread."""
    stopped = threading.Event()

    def run() -> None:
        while not stopped.wait(interval_s):
            show(file.stat().st_size if file.exists() else 0)

    thread = threading.Thread(target=run, daemon=True)
    thread.start()
    try:
        yield
    finally:
        stopped.set()
        thread.join()
