"""The serial time of a stage, and the remaining time of a run; on a clock that only the test moves."""

import io
import json
from contextvars import copy_context
from types import SimpleNamespace

import pytest

from epitransfer.pipeline.core import progress
from epitransfer.pipeline.core.terminal import BRIEF_PIPES
from epitransfer.pipeline.core.workers import timing
from epitransfer.pipeline.core.workers.work import Work
from epitransfer.stages.engine.estimates import RunForecast, Workload, list_export_steps
from epitransfer.stages.engine.registry import STAGES


def test_every_stage_has_an_estimate() -> None:
    assert all(Workload(100).seconds(name) > 0.0 for name in STAGES)


@pytest.fixture
def passed(monkeypatch):
    """The seconds so far."""
    seconds = []
    monkeypatch.setattr(timing, "time", SimpleNamespace(perf_counter=lambda: sum(seconds)))
    return seconds


def test_only_shards_are_shared_among_cores(passed):
    def make_items():
        for seconds in (3.0, 1.0, 1.0, 5.0):
            passed.append(0.25)
            yield seconds

    work = Work()
    for _ in work.map_each(passed.append, make_items(), total=4):
        passed += [0.5]
    list(work.map_each(passed.append, [2.0, 2.0], here=True))
    list(work.map_each(passed.append, [1.0, 1.0]))
    found = work.clock.to_json(sum(passed))
    assert (found["serial_seconds"], found["longest_shard_seconds"]) == (1.0 + 2.0 + 4.0, 5.0)


def test_the_forecast_counts_each_slow_export_once():
    products = ["terrain", "contours", "camera", "webmap"]
    assert list_export_steps(products, dense=True) == [
        "export classes",
        "export mesh",
        "export orthophoto",
        "export terrain",
        "export webmap",
    ]
    assert list_export_steps(products, dense=False) == ["export orthophoto"]
    load = Workload(100)
    alone_s, more_s = (RunForecast(load).remaining_s("dense", one, 0.0, 0.0) for one in ([], ["export webmap"]))
    assert more_s - alone_s == pytest.approx(load.seconds("export webmap"))


@pytest.mark.parametrize("pace", [0.2, 1.0, 5.0])
def test_the_forecast_takes_the_pace_of_the_run(pace):
    load = Workload(2000)
    forecast = RunForecast(load)
    forecast.finish("ingest", pace * load.seconds("ingest"))
    rest_s = pace * (0.5 * load.seconds("match") + load.seconds("refine"))
    found = forecast.remaining_s("match", ["refine"], 0.5 * pace * load.seconds("match"), 0.0)
    assert found == pytest.approx(rest_s, rel=0.1)
    assert forecast.remaining_s("match", [], 1e6, 40.0) == 40.0
    assert RunForecast(Workload(0)).remaining_s("ingest", ["match"], 1.0, 1.0) is None


class Terminal(io.StringIO):
    def isatty(self):
        return True


def test_a_terminal_shows_the_time_of_the_run(monkeypatch):
    monkeypatch.setenv("TERM", "xterm")
    with progress.ProgressReporter(stream := Terminal()).follow("refine", lambda *_: 600.0):
        pass
    assert "10 min left" in stream.getvalue()
    assert "refine: start" in stream.getvalue()


def test_the_line_goes_on_between_steps(monkeypatch, tmp_path):
    monkeypatch.setattr(progress, "INTERVAL_S", 0.001)
    reporter = progress.ProgressReporter(stream := io.StringIO())
    with reporter.follow("refine", lambda *_: 7.0):
        list(Work(reporter=reporter, scratch=tmp_path).map_each(abs, [1, 2]))
        while stream.getvalue().count('"done": 2') < 3:
            pass
    line = json.loads(stream.getvalue().splitlines()[-1])
    assert (line["stage"], line["items"], line["total"], line["run_remaining_s"]) == ("refine", "adjustment", 2, 7.0)


@pytest.mark.parametrize(("photos", "megapixels", "measured_mb"), [(172, 0.48, 1925), (167, 9.7, 5372)])
def test_the_estimated_disk_holds_a_real_dense_run(photos, megapixels, measured_mb):
    load = Workload(photos, megapixels)
    assert measured_mb < load.megabytes(dense=True) <= load.chain_megabytes() < 1.5 * measured_mb


def test_a_brief_pipe_gets_short_lines_of_words(monkeypatch, tmp_path):
    monkeypatch.setattr(progress, "BRIEF_INTERVAL_S", 0.001)
    monkeypatch.setattr(progress, "INTERVAL_S", 0.001)
    reporter = progress.ProgressReporter(stream := io.StringIO())

    def work():
        BRIEF_PIPES.set(True)
        reporter.print_message("warning: " + "word " * 60)
        with reporter.follow("refine", lambda *_: 600.0):
            list(Work(reporter=reporter, scratch=tmp_path).map_each(abs, [1, 2]))
            while "2/2" not in stream.getvalue():
                pass

    copy_context().run(work)
    lines = stream.getvalue().splitlines()
    assert lines[-1] == "refine: adjustment 2/2, 10 min left"
    assert max(map(len, lines)) <= 120
    assert not reporter.is_brief
