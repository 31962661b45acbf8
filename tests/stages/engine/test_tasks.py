"""The order of tasks, their errors, and what their threads share."""

import threading
import warnings
from concurrent.futures import ThreadPoolExecutor

import pytest
from pyproj import CRS

from epitransfer.pipeline.core.errors import InputError, UsageError
from epitransfer.pipeline.products.rasters.geotiff import RasterBand, write_model
from epitransfer.pipeline.products.rasters.grid import Grid
from epitransfer.pipeline.products.rasters.tiff_blocks import BlockLayout
from epitransfer.stages.engine.tasks import Scheduler, Task


def task(name, log, *needs, work=lambda: None):
    def run():
        work()
        log.append(name)

    return Task(name, lambda: run, needs)


def run(tasks, *, is_parallel):
    with Scheduler(is_parallel=is_parallel) as scheduler:
        scheduler.run(tasks)


def test_independent_tasks_overlap_and_a_slow_one_holds_up_only_its_followers():
    log, both, exported = [], threading.Barrier(2, timeout=30.0), threading.Event()
    surface = task("surface", log)
    report = task("report", log, surface, work=lambda: exported.wait(30.0))
    orthophoto, mesh = (task(name, log, surface, work=both.wait) for name in ("orthophoto", "mesh"))
    site = task("site", log, orthophoto, mesh)
    run([surface, report, orthophoto, mesh, site, Task("last", exported.set, [site])], is_parallel=True)
    assert (log[0], sorted(log[1:3]), log[3:]) == ("surface", ["mesh", "orthophoto"], ["site", "report"])


@pytest.mark.parametrize("is_parallel", [False, True])
def test_an_error_stops_only_the_tasks_that_need_its_task(is_parallel):
    def fail(error):
        raise error

    log = []
    first = task("first", log, work=lambda: fail(UsageError("E-A", "first")))
    follower = task("follower", log, first)
    refused = Task("refused", lambda: fail(InputError("E-B", "refused")))
    tasks = [first, follower, task("last", log, follower), refused, task("other", log)]
    with pytest.raises(UsageError) as caught:
        run(tasks, is_parallel=is_parallel)
    assert log == ["other"]
    assert [one.code for one in (caught.value, *caught.value.others)] == ["E-A", "E-B"]


def test_a_chain_stays_in_the_main_thread():
    threads = []
    first = Task("first", lambda: lambda: threads.append(threading.current_thread()))
    run([first, Task("second", first.start, [first])], is_parallel=True)
    assert threads == [threading.current_thread()] * 2


def test_threads_that_write_rasters_neither_warn_nor_change_the_filters():
    layout, crs = BlockLayout(Grid(5e5, 4e6, 1.0, 2, 2), 1), CRS(32617)
    with warnings.catch_warnings(record=True, action="always") as caught, ThreadPoolExecutor(4) as threads:
        before = list(warnings.filters)
        list(threads.map(lambda _: write_model(crs, layout, [RasterBand("height")], {}), range(40)))
        assert warnings.filters == before
    assert [one.category.__name__ for one in caught if "Georeferenced" in one.category.__name__] == []
