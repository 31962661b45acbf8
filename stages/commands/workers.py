"""Imports and compiles what worker processes need, once for all of them."""

import sys
from collections.abc import Callable, Collection, Sequence
from contextlib import suppress
from functools import partial
from pathlib import Path
from pkgutil import resolve_name
from tempfile import TemporaryDirectory
from typing import NamedTuple

import pyarrow as pa

import stages.depth
import stages.fuse
import stages.ingest
import stages.match
import stages.refine  # noqa: F401
from pipeline.engine.estimates import measure_slowness
from pipeline.engine.executors import keep_freed_memory, local_executor
from pipeline.engine.machine import default_jobs
from pipeline.engine.progress import ProgressReporter, format_duration, run_counted, say
from pipeline.fusion import flight_fusion
from pipeline.geometry.compiled import is_on_disk
from pipeline.matching import patch_kernels, point_search, tracker
from pipeline.orientation import quick_sift
from pipeline.refinement import sparse_cholesky, track_kernels


def _quiet(_: str) -> None:
    return


def _compile_late(place: str) -> None:
    """Calls `module:function`, for loops that most runs need not import."""
    resolve_name(place)()


class _Loops(NamedTuple):
    """Some compiled loops."""

    users: set[str]  # the commands that need them
    seconds: int  # to compile them, on a core for which `measure_slowness` is 1


# Each call compiles some loops, or reads them from disk. The slowest come first.
_KERNELS: dict[Callable[[], None], _Loops] = {
    partial(_compile_late, "pipeline.stereo.first_use:compile_search"): _Loops({"dense"}, 16),
    partial(_compile_late, "pipeline.stereo.first_use:compile_checks"): _Loops({"dense"}, 4),
    patch_kernels.compile_kernels: _Loops({"match"}, 4),
    partial(_compile_late, "pipeline.simulation.renderer:compile_kernels"): _Loops({"example"}, 3),
    partial(_compile_late, "pipeline.rasters.first_use:compile_kernels"): _Loops({"surface", "report"}, 2),
    flight_fusion.compile_kernels: _Loops({"depth", "fuse"}, 2),
    partial(tracker.compile_kernels, _quiet): _Loops({"match"}, 2),
    partial(track_kernels.compile_kernels, _quiet): _Loops({"ingest", "refine"}, 2),
    partial(_compile_late, "pipeline.evaluation.lidar_depth:compile_kernels"): _Loops({"score"}, 1),
    point_search.compile_kernels: _Loops({"match"}, 1),
    quick_sift.compile_kernels: _Loops({"ingest"}, 1),
    sparse_cholesky.compile_kernels: _Loops({"ingest", "refine"}, 1),
}
# What the compiler itself needs to start, likewise.
_START_S = 4
_loaded: set[Callable[[], None]] = set()


class _NoPandas:
    """With its first array, pyarrow imports pandas if it finds it. That is slow, and no stage needs it."""

    def find_spec(self, name: str, *_: object, **__: object) -> None:
        if name == "pandas":
            raise ModuleNotFoundError(name)


keep_freed_memory()
sys.meta_path.insert(0, finder := _NoPandas())
try:
    pa.array([0.0])
finally:
    sys.meta_path.remove(finder)


def load_kernels(names: Collection[str], jobs: int) -> None:
    """Reads the compiled loops of some stages from disk; up to `jobs` processes first compile those that are missing.

    Workers that start later inherit them. Any other loop is compiled at its first call, by one process for all.
    """
    calls = [call for call, loops in _KERNELS.items() if call not in _loaded and loops.users & {*names}]
    _loaded.update(calls)
    # An error here appears again in the stage, which reports it.
    with suppress(Exception):
        if missing := [call for call in calls if not is_on_disk(call)]:
            _compile_missing(missing, min(jobs, len(missing)))


def _compile_missing(calls: Sequence[Callable[[], None]], jobs: int) -> None:
    seconds = [_KERNELS[call].seconds for call in calls]
    wall_s = measure_slowness() * (_START_S + max(sum(seconds) / jobs, *seconds))
    say(f"compiling some loops for this machine; this takes about {format_duration(wall_s)}, and only once")
    with TemporaryDirectory(ignore_cleanup_errors=True) as folder:
        counter = Path(folder, "done")
        # The bar moves by the usual time of each call.
        shards = [[call] * count for call, count in zip(calls, seconds, strict=True)]
        run = partial(run_counted, counter, _call_first)
        with local_executor(jobs) as executor:
            executor.prepare(__name__)
            with ProgressReporter().progress("compile", "steps", sum(seconds), counter):
                list(executor.map(run, shards))
    for call in calls:
        call()


def _call_first(calls: Sequence[Callable[[], None]]) -> None:
    calls[0]()


def compile_all() -> None:
    """Prepares an installation for all stages and for the example."""
    load_kernels([name for loops in _KERNELS.values() for name in loops.users], default_jobs())
