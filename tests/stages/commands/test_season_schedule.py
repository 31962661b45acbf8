"""Which flight starts when, and with how many cores; without processes."""

import json
from pathlib import Path
from unittest import mock

import pytest

from epitransfer.pipeline.core.errors import ResourceError
from epitransfer.pipeline.core.terminal import BRIEF_PIPES
from epitransfer.pipeline.core.workers import executors
from epitransfer.stages.commands.seasons import board, schedule
from epitransfer.stages.commands.seasons.cards import Card, Outcome
from epitransfer.stages.commands.seasons.layout import Season, SeasonOptions

GIB = 1 << 30


class Machine:
    """Each flight does one unit of its work per tick and core."""

    def __init__(self, flight_bytes, most_processes):
        self.running, self.starts, self.loads = [], [], []
        self.flight_bytes, self.most_processes = flight_bytes, most_processes

    def start(self, function, jobs, _log):
        if len(self.running) == self.most_processes:
            raise BlockingIOError(11, "Resource temporarily unavailable")
        self.running.append(call := FakeCall(self, function.args[1], jobs))
        self.starts.append((call.card.name, jobs))
        return call

    def tick(self, *_):
        self.loads.append([call.jobs for call in self.running])
        for call in self.running:
            call.left -= call.jobs


class FakeCall:
    messages = None

    def __init__(self, machine, card, jobs):
        self.machine, self.card, self.jobs, self.left, self.progress = machine, card, jobs, card.size_bytes, {}
        self.outcome = ResourceError("E-EXEC-01", "killed") if card.name == "killed" else Outcome()

    def offer_job(self):
        self.jobs += 1

    def stop(self):
        pass

    def measure_memory_bytes(self):
        return self.machine.flight_bytes

    def poll(self):
        if self.left <= 0:
            self.machine.running.remove(self)
        return self.left <= 0


@pytest.fixture
def play(tmp_path, monkeypatch):
    def play(sizes, jobs, memory_bytes=64 * GIB, flight_bytes=0, most_processes=99):
        machine, season = Machine(flight_bytes, most_processes), Season(tmp_path, SeasonOptions())
        season.state.mkdir(parents=True)
        monkeypatch.setattr(schedule, "Call", machine.start)
        monkeypatch.setattr(schedule, "wait", machine.tick)
        monkeypatch.setattr(schedule, "usable_memory_bytes", lambda: memory_bytes)
        cards = [Card(name, Path(), None, size, "new", Outcome()) for name, size in sizes.items()]
        return machine, schedule.Schedule(season, cards, jobs).run(mock.Mock())

    return play


def test_the_largest_start_first_and_no_core_rests(play):
    machine, outcomes = play({"a": 30, "killed": 50, "c": 40, "d": 20, "e": 45}, 3)
    assert machine.starts == [("killed", 1), ("e", 1), ("c", 1), ("a", 1), ("d", 1)]
    assert {sum(load) for load in machine.loads} == {3}
    assert {name: one.exit_code for name, one in outcomes.items() if one.exit_code} == {"killed": 6}
    assert len(outcomes) == 5


def test_a_flight_that_would_end_last_starts_with_more_cores(play):
    machine, _ = play({"large": 800, **dict.fromkeys("abcd", 50)}, 8)
    assert machine.starts[0] == ("large", 6)
    assert len(machine.loads) < 1.1 * 1000 / 8


def test_no_flight_starts_without_memory(play):
    machine, outcomes = play(dict.fromkeys("abcdef", 9), 4, memory_bytes=6 * GIB, flight_bytes=3 * GIB)
    assert (max(map(len, machine.loads)), len(outcomes)) == (2, 6)


def test_large_flights_that_start_small_do_not_start_together(play, monkeypatch):
    monkeypatch.setattr(schedule, "_MEMORY_PER_BYTE", GIB / 10)
    machine, _ = play({"a": 30, "b": 29, "small": 4}, 4, memory_bytes=6 * GIB)
    assert [name for name, _ in machine.starts] == ["a", "small", "b"]
    assert max(map(len, machine.loads)) == 2


def test_a_flight_waits_if_the_system_allows_no_further_process(play):
    _, outcomes = play(dict.fromkeys("abc", 9), 3, most_processes=1)
    assert [one.exit_code for one in outcomes.values()] == [0, 0, 0]


def test_an_executor_takes_the_offered_cores_within_a_long_step(monkeypatch):
    class Counting(executors.SerialExecutor):
        def __init__(self, jobs):
            self.jobs = jobs

        def map(self, function, items):
            return ((function(item), self.jobs) for item in items)

    done = []
    monkeypatch.setattr(executors, "local_executor", Counting)
    monkeypatch.setattr(executors, "_LONG_STEP_S", -1.0)
    with executors.GrowingExecutor(lambda: 1 if len(done) < 3 else 4) as executor:
        for result in executor.map(abs, range(6)):
            done.append(result)  # noqa: PERF402 - the offer reads it meanwhile
    assert done == [(0, 1), (1, 1), (2, 1), (3, 4), (4, 4), (5, 4)]


def test_a_pipe_gets_the_progress_as_json_unless_it_is_to_be_brief(monkeypatch, capsys):
    monkeypatch.setattr(board, "INTERVAL_S", -1.0)
    monkeypatch.setattr(board, "BRIEF_INTERVAL_S", -1.0)
    running = {"june": {"stage": "match", "items": "pairs", "done": 3, "total": 9}}
    board.Board(2).show(running, None)
    flight, season = map(json.loads, capsys.readouterr().err.splitlines())
    assert (flight["flight"], flight["done"], season["total"]) == ("june", 3, 2)

    token = BRIEF_PIPES.set(True)
    board.Board(2).show(running, None)
    BRIEF_PIPES.reset(token)
    assert capsys.readouterr().err.split() == ["june", "match:", "pairs", "3/9", "0", "of", "2", "flights"]
