"""Progress on stderr: a bar in a terminal, otherwise a JSON line every five seconds."""

from __future__ import annotations

import json
import sys
import threading
import time
from collections.abc import Callable, Iterator, Sequence
from contextlib import contextmanager, nullcontext, suppress
from contextvars import ContextVar
from dataclasses import dataclass, field
from functools import partial
from pathlib import Path
from typing import Any, TextIO, TypeVar

from epitransfer.pipeline.core.terminal import BRIEF_PIPES, fit_to_pipe, fit_to_terminal, is_brief
from epitransfer.pipeline.core.workflow_hints import list_workflow_lines

Item = TypeVar("Item")
Result = TypeVar("Result")
# From the seconds in a stage, and those that its present step still needs, the remaining seconds of the run.
Forecast = Callable[[float, float], float | None]

INTERVAL_S = 5.0
# A log still shows that a long stage is alive.
BRIEF_INTERVAL_S = 120.0
_BAR_INTERVAL_S = 0.2
_WATCH_INTERVAL_S = 1.0


def format_length(metres: float) -> str:
    """Two significant digits, in centimetres below one metre."""
    return f"{float(f'{metres:.2g}'):g} m" if metres >= 1.0 else f"{float(f'{100.0 * metres:.2g}'):g} cm"


def format_duration(seconds: float) -> str:
    """Seconds, minutes or hours, as rough as an estimate is."""
    if seconds < 90.0:
        return f"{max(seconds, 1.0):.0f} s"
    return f"{seconds / 60.0:.0f} min" if seconds < 5400.0 else f"{seconds / 3600.0:.1f} h"


def pluralize(number: int, noun: str) -> str:
    """A number with its noun: "1 pair", "2 pairs"."""
    return f"{number} {noun}" if number == 1 else f"{number} {noun}s"


def list_first(names: Sequence[object], most: int = 5, separator: str = ", ") -> str:
    """The first of some names, and the number of the others: "a, b and 3 more"."""
    return separator.join(map(str, names[:most])) + (f" and {len(names) - most} more" if len(names) > most else "")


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


_WATCHER: ContextVar[Callable[[dict[str, Any]], None] | None] = ContextVar("watcher", default=None)


@contextmanager
def send_progress(watcher: Callable[[dict[str, Any]], None]) -> Iterator[None]:
    """During a `with` block, a function gets the progress in place of the stream; it is called from other threads."""
    before = _WATCHER.set(watcher)
    try:
        yield
    finally:
        _WATCHER.reset(before)


def say(text: str) -> None:
    """Gives the user a note or a warning: one line on stderr, unless `send_messages` takes it."""
    ProgressReporter().print_message(text)


class ProgressReporter:
    """Shows messages and progress on a stream; default: stderr."""

    def __init__(self, stream: TextIO | None = None, run: Path | None = None) -> None:
        self._run = {"run": str(run)} if run else {}
        self._stream = stream or sys.stderr
        self._console: Any = None
        self._step: _Step | None = None
        self._began = time.monotonic()
        self._listener = None if stream else _LISTENER.get()
        if not self._listener and self._stream.isatty():
            # Workers and scripts need no bars, and rich is slow to import.
            from rich.console import Console  # noqa: PLC0415

            self._console = Console(file=self._stream, highlight=False)

    @property
    def console(self) -> Any:
        """That of rich, if the stream is a terminal; else None."""
        return self._console

    @property
    def is_brief(self) -> bool:
        """Whether the reader wants short lines."""
        return not self._listener and is_brief(self._stream)

    def print_message(self, text: str) -> None:
        """Prints one line, and those of the workflow file that it proposes."""
        text = "\n".join([text, *list_workflow_lines(text)])
        if self._listener:
            self._listener(text)
        elif self._console:
            from rich.text import Text  # noqa: PLC0415 - slow to import

            _BARS.find_console(self._console).print(Text.from_ansi(fit_to_terminal(text)), soft_wrap=True)
        else:
            self._stream.write(f"{fit_to_pipe(text)}\n")
            self._stream.flush()

    @contextmanager
    def progress(self, stage: str, label: str, total: int, file: Path) -> Iterator[None]:
        """Shows during a `with` block how many of `total` items are finished; `file` grows by one byte for each."""
        with suppress(OSError):
            file.unlink()
        with self.follow(stage) if total and self._step is None else nullcontext():
            if total:
                self._step = _Step(label, total, file)
            yield

    @contextmanager
    def follow(self, stage: str, forecast: Forecast | None = None) -> Iterator[None]:
        """Keeps one line for all steps of a stage, and the time between them; with a forecast, for the whole run."""
        self._step, began = _Step("start", 1, None), time.monotonic()

        def describe() -> dict[str, Any]:
            line, now = {"stage": stage} | (self._step.describe() if self._step else {}), time.monotonic()
            if forecast:
                # A step that has finished nothing needs at least as long again.
                left_s = forecast(now - began, line["remaining_s" if line["done"] else "elapsed_s"])
                line["run_elapsed_s"] = round(now - self._began, 1)
                line["run_remaining_s"] = None if left_s is None else round(left_s, 1)
            return line

        try:
            with nullcontext() if self._listener else self._show(describe):
                yield
        finally:
            self._step = None

    @contextmanager
    def _show(self, describe: Callable[[], dict[str, Any]]) -> Iterator[None]:
        if watcher := _WATCHER.get():
            watcher(describe())
            with _repeat(_WATCH_INTERVAL_S, lambda: watcher(describe())):
                yield
            return
        if not self._console and BRIEF_PIPES.get():
            with _repeat(BRIEF_INTERVAL_S, lambda: self.print_message(_as_line(describe()))):
                yield
            return
        if not self._console:
            with _repeat(INTERVAL_S, lambda: self.print_message(json.dumps(describe() | self._run))):
                yield
            return
        with (
            _BARS.add(self._console, _as_bar(describe())) as update,
            _repeat(_BAR_INTERVAL_S, lambda: update(**_as_bar(describe()))),
        ):
            yield


class _Bars:
    """The bars of all tasks that run side by side. A terminal can show only one live display."""

    def __init__(self) -> None:
        self._changing = threading.Lock()
        self._display: Any = None

    def find_console(self, own: Any) -> Any:
        """The console that prints above the bars."""
        return display.console if (display := self._display) else own

    @contextmanager
    def add(self, console: Any, fields: dict[str, Any]) -> Iterator[Callable[..., None]]:
        """Shows one more bar during a `with` block, which gets the function that changes its fields."""
        from rich.progress import BarColumn, Progress, TextColumn  # noqa: PLC0415 - slow to import

        with self._changing:
            if self._display is None:
                columns = TextColumn("{task.fields[time]:<12}"), BarColumn(), TextColumn("{task.description}")
                self._display = Progress(*columns, console=console, transient=True)
                self._display.start()
            bar = self._display.add_task(**fields)
        try:
            yield partial(self._display.update, bar)
        finally:
            with self._changing:
                self._display.remove_task(bar)
                if not self._display.tasks:
                    self._display.stop()
                    self._display = None


_BARS = _Bars()


@dataclass(slots=True)
class _Step:
    """One map over items."""

    label: str
    total: int
    file: Path | None
    began: float = field(default_factory=time.monotonic)

    def describe(self) -> dict[str, Any]:
        done, elapsed_s = 0, time.monotonic() - self.began
        with suppress(OSError):
            done = min(self.file.stat().st_size, self.total) if self.file else 0
        left_s = round(elapsed_s * (self.total - done) / done, 1) if done else None
        counts = {"items": self.label, "done": done, "total": self.total}
        return counts | {"elapsed_s": round(elapsed_s, 1), "remaining_s": left_s}


def _as_line(line: dict[str, Any]) -> str:
    bar = _as_bar(line)
    return ", ".join(filter(None, (bar["description"], bar["time"])))


def _as_bar(line: dict[str, Any]) -> dict[str, Any]:
    """The bar shows the whole run where it can."""
    whole = "" if line.get("run_remaining_s") is None else "run_"
    elapsed_s, left_s = line[f"{whole}elapsed_s"], line[f"{whole}remaining_s"]
    return {
        "description": "{stage}: {items} {done}/{total}".format_map(line),
        "completed": elapsed_s,
        "total": None if left_s is None else elapsed_s + max(left_s, 0.1),
        "time": "" if left_s is None else f"{format_duration(left_s)} left",
    }


@contextmanager
def _repeat(interval_s: float, show: Callable[[], Any]) -> Iterator[None]:
    """Calls `show` at regular intervals, in a thread."""
    stopped = threading.Event()

    def run() -> None:
        while not stopped.wait(interval_s):
            show()

    thread = threading.Thread(target=run, daemon=True)
    thread.start()
    try:
        yield
    finally:
        stopped.set()
        thread.join()
