"""Runs flights side by side, within the cores and the memory of the machine."""

from __future__ import annotations

import time
from collections import deque
from collections.abc import Iterator, Mapping, Sequence
from contextlib import suppress
from dataclasses import dataclass, field
from functools import partial
from multiprocessing.connection import wait

from epitransfer.pipeline.core.errors import EpiTransferError
from epitransfer.pipeline.core.workers.machine import BYTES_PER_JOB, usable_memory_bytes
from epitransfer.stages.commands.app import environment_error
from epitransfer.stages.commands.seasons.board import Board
from epitransfer.stages.commands.seasons.cards import Card, Outcome
from epitransfer.stages.commands.seasons.flight import map_card
from epitransfer.stages.commands.seasons.layout import Season
from epitransfer.stages.commands.seasons.processes import Call

_TICK_S = 0.5
# Beside its processes, for each byte of a card's work. The peaks in docs/results/speed.md stay below that.
_MEMORY_PER_BYTE = 0.1


@dataclass(frozen=True, slots=True)
class _Running:
    card: Card
    call: Call[Outcome]
    began: float = field(default_factory=time.monotonic)

    @property
    def elapsed_s(self) -> float:
        return time.monotonic() - self.began

    @property
    def left_s(self) -> float | None:
        return self.call.progress.get("run_remaining_s")


def count_work(card: Card) -> int:
    """In bytes; hardly any for a flight that seems up to date."""
    return 1 if card.is_unchanged else 1 + card.size_bytes


def estimate_memory_bytes(card: Card, jobs: int) -> int:
    """The peak of a flight with so many processes. It starts small, so what it uses says little."""
    return jobs * BYTES_PER_JOB + int(_MEMORY_PER_BYTE * count_work(card))


def choose_share(work: int, other_work: int, jobs: int, free: int) -> int:
    """The processes of a flight that starts. One is most efficient, unless the flight would then end last."""
    return max(1, min(free, jobs * work // (work + other_work)))


class Schedule:
    """The largest flight starts first. When none waits, those that run get the free cores."""

    def __init__(self, season: Season, cards: Sequence[Card], jobs: int) -> None:
        self._season = season
        self._jobs = jobs
        self._memory_bytes = usable_memory_bytes()
        self._waiting = deque(sorted(cards, key=count_work, reverse=True))
        self._running: list[_Running] = []
        # A new process costs more than the check that a flight is up to date. So such flights share one.
        self._idle: list[Call[Outcome]] = []
        self._outcomes: dict[str, Outcome] = {}
        self._paces: list[float] = []  # of the finished flights: seconds of one process for each byte

    def run(self, board: Board) -> Mapping[str, Outcome]:
        """The outcome of each card, by its name."""
        try:
            while self._waiting or self._running:
                self._start_flights(board)
                self._offer_free_cores()
                board.show({one.card.name: one.call.progress for one in self._running}, self._estimate_left_s())
                if self._running:
                    wait([one.call.messages for one in self._running], _TICK_S)
                for one in [one for one in self._running if one.call.poll()]:
                    self._release(one)
                    self._finish(one.card, one.call.outcome, one.elapsed_s * one.call.jobs, board)
        finally:
            for call in (*self._idle, *(one.call for one in self._running)):
                call.stop()
        return self._outcomes

    def _release(self, ended: _Running) -> None:
        self._running.remove(ended)
        if ended.card.is_unchanged and isinstance(ended.call.outcome, Outcome):
            self._idle.append(ended.call)
        else:
            ended.call.stop()

    def _begin(self, card: Card, jobs: int) -> Call[Outcome]:
        function = partial(map_card, self._season, card)
        log = self._season.locate_log(card.name)
        if not (card.is_unchanged and self._idle):
            return Call(function, jobs, log)
        call = self._idle.pop()
        call.follow(function, jobs, log)
        return call

    @property
    def _free_jobs(self) -> int:
        """As far as the memory has room for them."""
        free = self._jobs - sum(one.call.jobs for one in self._running)
        if not (free and self._running):
            return free
        return max(0, min(free, self._measure_free_bytes() // BYTES_PER_JOB))

    def _measure_free_bytes(self) -> int:
        return self._memory_bytes - sum(
            max(estimate_memory_bytes(one.card, one.call.jobs), one.call.measure_memory_bytes())
            for one in self._running
        )

    def _take_next_card(self) -> tuple[Card, int] | None:
        """The largest that fits into the memory, with the processes that fit beside it. By itself, any card starts."""
        free_bytes = self._measure_free_bytes()
        for card in self._waiting:
            jobs = (free_bytes - estimate_memory_bytes(card, 0)) // BYTES_PER_JOB
            if jobs > 0 or not self._running:
                self._waiting.remove(card)
                return card, max(jobs, 1)
        return None

    def _start_flights(self, board: Board) -> None:
        while self._waiting and (free := self._free_jobs) and (taken := self._take_next_card()):
            card, fitting = taken
            others = [*self._waiting, *(one.card for one in self._running)]
            share = choose_share(count_work(card), sum(map(count_work, others)), self._jobs, min(free, fitting))
            try:
                call = self._begin(card, 1 if self._season.options.scheduler else share)
            except OSError as error:
                if self._running:
                    # It may start when another has ended.
                    self._waiting.appendleft(card)
                    return
                if (known := environment_error(error)) is None:
                    raise
                self._finish(card, known, 0.0, board)
            else:
                self._running.append(_Running(card, call))

    def _offer_free_cores(self) -> None:
        if self._waiting or self._season.options.scheduler or not self._running:
            return
        for _ in range(self._free_jobs):
            slowest = max(self._running, key=lambda one: count_work(one.card) / one.call.jobs)
            slowest.call.offer_job()

    def _finish(self, card: Card, result: Outcome | EpiTransferError | None, cpu_s: float, board: Board) -> None:
        outcome = result if isinstance(result, Outcome) else self._record_error(card, result)
        if not (outcome.exit_code or card.is_unchanged):
            self._paces.append(cpu_s / count_work(card))
        if outcome != card.before:
            # A full disk is the problem of the flight already.
            with suppress(OSError):
                outcome.save(self._season, card.name)
        self._outcomes[card.name] = outcome
        board.finish(card.name, outcome)

    def _record_error(self, card: Card, error: EpiTransferError | None) -> Outcome:
        assert error is not None  # noqa: S101 - only a call that still runs has no outcome
        log = self._season.locate_log(card.name)
        with suppress(OSError), log.open("a", encoding="utf-8", errors="backslashreplace") as stream:
            stream.write(f"{error}\n")
        return Outcome(error.exit_code, f"{describe_problem(error)} See {log.relative_to(self._season.root)}")

    def _estimate_left_s(self) -> float | None:
        """At the pace of the flights so far; None until one has shown it."""
        paces = [*self._paces, *self._list_running_paces()]
        if not paces:
            return None
        pace = sum(paces) / len(paces)
        left_s = [one.left_s or max(pace * count_work(one.card) - one.elapsed_s, 0.0) for one in self._running]
        cpu_s = sum(seconds * one.call.jobs for seconds, one in zip(left_s, self._running, strict=True))
        cpu_s += pace * sum(map(count_work, self._waiting))
        return max([cpu_s / self._jobs, *left_s])

    def _list_running_paces(self) -> Iterator[float]:
        for one in self._running:
            if one.left_s and not one.card.is_unchanged:
                yield (one.elapsed_s + one.left_s) * one.call.jobs / count_work(one.card)


def describe_problem(error: EpiTransferError) -> str:
    """An error as one cell of a table. Of a traceback, only the last line."""
    found = error.found.strip().rpartition("\n")[2]
    text = ": ".join(filter(None, (error.code, error.message, found.rstrip("."))))
    return f"{text}. Hint: {error.hint}." if error.hint else f"{text}."
