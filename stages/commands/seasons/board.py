"""Shows the running flights on stderr: a line for each in a terminal, otherwise JSON lines or brief ones."""

from __future__ import annotations

import json
import time
from collections.abc import Mapping
from contextlib import ExitStack
from typing import Any, Self

from epitransfer.pipeline.core.progress import BRIEF_INTERVAL_S, INTERVAL_S, ProgressReporter, format_duration
from epitransfer.pipeline.core.terminal import BRIEF_PIPES
from epitransfer.stages.commands.seasons.cards import Outcome

_Progress = Mapping[str, Mapping[str, Any]]


class Board:
    """It has no thread of its own, so that the flights can start as copies of this process."""

    def __init__(self, total: int) -> None:
        self._total = total
        self._done = 0
        self._reporter = ProgressReporter()
        self._began = self._printed = time.monotonic()
        self._live: Any = None
        self._stack = ExitStack()

    def __enter__(self) -> Self:
        if console := self._reporter.console:
            from rich.live import Live  # noqa: PLC0415 - slow to import

            live = Live(
                console=console, auto_refresh=False, transient=True, redirect_stdout=False, redirect_stderr=False
            )
            self._live = self._stack.enter_context(live)
        return self

    def __exit__(self, *_: object) -> None:
        self._stack.close()

    def show(self, running: _Progress, left_s: float | None) -> None:
        """`running` has the last progress of each flight; `left_s` is of the whole season."""
        if self._live:
            from rich.text import Text  # noqa: PLC0415 - as above

            self._live.update(Text(self._describe(running, left_s), no_wrap=True, overflow="ellipsis"), refresh=True)
        elif time.monotonic() - self._printed > (BRIEF_INTERVAL_S if BRIEF_PIPES.get() else INTERVAL_S):
            self._printed = time.monotonic()
            describe = self._describe if BRIEF_PIPES.get() else self._describe_as_json
            self._reporter.print_message(describe(running, left_s))

    def finish(self, name: str, outcome: Outcome) -> None:
        """Keeps a line on a flight that has ended, and on the files of its card that it has not used."""
        self._done += 1
        for note in outcome.unused:
            self._reporter.print_message(f"note: {name}: {note}")
        for text in outcome.warnings:
            self._reporter.print_message(f"warning: {name}: {text}")
        state = f"failed: {outcome.problem}" if outcome.exit_code else "done"
        self._reporter.print_message(f"[{self._done}/{self._total}] {name}: {state}")

    def _describe(self, running: _Progress, left_s: float | None) -> str:
        lines = [_describe_flight(name, progress) for name, progress in running.items()]
        lines.append(f"{self._done} of {self._total} flights{_describe_left(left_s)}")
        return "\n".join(lines)

    def _describe_as_json(self, running: _Progress, left_s: float | None) -> str:
        flights = [{"flight": name, **progress} for name, progress in running.items()]
        counts = {"stage": "season", "items": "flights", "done": self._done, "total": self._total}
        times = {"elapsed_s": round(self._printed - self._began, 1), "remaining_s": left_s and round(left_s, 1)}
        return "\n".join(map(json.dumps, [*flights, counts | times]))


def _describe_flight(name: str, progress: Mapping[str, Any]) -> str:
    step = "{stage}: {items} {done}/{total}".format_map(progress) if progress else "starting"
    return f"{name:<20} {step}{_describe_left(progress.get('run_remaining_s'))}"


def _describe_left(left_s: float | None) -> str:
    return "" if left_s is None else f", {format_duration(left_s)} left"
