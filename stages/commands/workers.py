"""Imports and compiles what worker processes need, once for all of them."""

import operator
import sys
from collections.abc import Callable, Collection
from contextlib import suppress
from functools import partial
from pkgutil import resolve_name

import pyarrow as pa

import stages.depth
import stages.fuse
import stages.ingest
import stages.match
import stages.refine  # noqa: F401
from pipeline.engine.executors import keep_freed_memory, local_executor
from pipeline.engine.machine import default_jobs
from pipeline.engine.progress import say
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


# Each call compiles some loops, or reads them from disk; with the commands that need them. The slowest come first.
_KERNELS: dict[Callable[[], None], set[str]] = {
    partial(_compile_late, "pipeline.stereo.first_use:compile_search"): {"dense"},
    partial(_compile_late, "pipeline.stereo.first_use:compile_checks"): {"dense"},
    patch_kernels.compile_kernels: {"match"},
    partial(_compile_late, "pipeline.simulation.renderer:compile_kernels"): {"example"},
    partial(_compile_late, "pipeline.rasters.first_use:compile_kernels"): {"surface", "report"},
    flight_fusion.compile_kernels: {"depth", "fuse"},
    partial(track_kernels.compile_kernels, _quiet): {"ingest", "refine"},
    point_search.compile_kernels: {"match"},
    partial(tracker.compile_kernels, _quiet): {"match"},
    quick_sift.compile_kernels: {"ingest"},
    sparse_cholesky.compile_kernels: {"ingest", "refine"},
}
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
    calls = [call for call, users in _KERNELS.items() if call not in _loaded and users & {*names}]
    _loaded.update(calls)
    # An error here appears again in the stage, which reports it.
    with suppress(Exception):
        if missing := [call for call in calls if not is_on_disk(call)]:
            say("compiling some loops for this machine; this takes some seconds, and only once")
            if (count := min(jobs, len(missing))) > 1:
                with local_executor(count) as executor:
                    executor.prepare(__name__)
                    list(executor.map(operator.call, missing))
            for call in missing:
                call()


def compile_all() -> None:
    """Prepares an installation for all stages and for the example."""
    load_kernels([name for users in _KERNELS.values() for name in users], default_jobs())
