"""Compiles the loops that some stages need, once for all worker processes. Imports nothing of other stages."""

from collections.abc import Collection, Sequence
from contextlib import suppress
from functools import partial
from pathlib import Path
from tempfile import TemporaryDirectory
from typing import NamedTuple

from epitransfer.pipeline.core.progress import ProgressReporter, format_duration, run_counted, say
from epitransfer.pipeline.core.workers.executors import import_quickly, keep_freed_memory, local_executor
from epitransfer.pipeline.core.workers.machine import default_jobs
from epitransfer.stages.commands.no_pandas import skip_pandas
from epitransfer.stages.engine.estimates import measure_slowness


def _quiet(_: str) -> None:
    return


class _Loops(NamedTuple):
    """Some compiled loops, and the function that uses them on tiny arrays."""

    module: str
    users: tuple[str, ...]  # the commands that need them
    seconds: int  # to compile them, on a core for which `measure_slowness` is 1
    function: str = "compile_kernels"
    arguments: tuple[object, ...] = ()

    def load(self) -> None:
        """Compiles them, or reads them from disk."""
        getattr(import_quickly(f"epitransfer.pipeline.{self.module}"), self.function)(*self.arguments)

    def read(self) -> bool:
        """Reads them from disk; False if one is missing."""
        return import_quickly("epitransfer.pipeline.core.geometry.compiled").is_on_disk(self.load)


# The slowest come first.
_KERNELS = (
    _Loops("products.stereo.first_use", ("dense",), 16, "compile_search"),
    _Loops("products.stereo.first_use", ("dense",), 4, "compile_checks"),
    _Loops("match.patch_kernels", ("match",), 3),
    _Loops("example.renderer", ("example",), 3),
    _Loops("products.rasters.first_use", ("surface", "report"), 2),
    _Loops("match.tracker", ("match",), 2, arguments=(_quiet,)),
    _Loops("refine.track_kernels", ("ingest", "refine"), 2, arguments=(_quiet,)),
    _Loops("depth.first_use", ("depth",), 1, "estimate_one_depth"),
    _Loops("score.lidar_depth", ("score",), 1),
    _Loops("core.geometry.nearest_places", ("score",), 1),
    _Loops("match.point_search", ("match",), 1),
    _Loops("fuse.flight_fusion", ("fuse",), 1),
    _Loops("core.geometry.nearest_places", ("ingest", "match", "depth", "fuse", "score"), 1, "compile_neighbours"),
    _Loops("refine.flight.lens_loops", ("ingest", "refine"), 1),
    _Loops("match.two_nearest", ("ingest",), 1),
    _Loops("ingest.orientation.quick_sift", ("ingest",), 1),
    _Loops("refine.sparse_cholesky", ("ingest", "refine"), 1),
)
# What the compiler itself needs to start, likewise.
_START_S = 4
_loaded: set[_Loops] = set()

keep_freed_memory()
skip_pandas()


def load_kernels(names: Collection[str], jobs: int) -> None:
    """Reads the compiled loops of some stages from disk; up to `jobs` processes first compile those that are missing.

    Workers that start later inherit them. Any other loop is compiled at its first call, by one process for all.
    """
    needed = [loops for loops in _KERNELS if loops not in _loaded and {*loops.users} & {*names}]
    _loaded.update(needed)
    # An error here appears again in the stage, which reports it.
    with suppress(Exception):
        if missing := [loops for loops in needed if not loops.read()]:
            _compile_missing(missing, min(jobs, len(missing)))


def _compile_missing(missing: Sequence[_Loops], jobs: int) -> None:
    seconds = [loops.seconds for loops in missing]
    wall_s = measure_slowness() * (_START_S + max(sum(seconds) / jobs, *seconds))
    say(f"compiling some loops for this machine; this takes about {format_duration(wall_s)}, and only once")
    with TemporaryDirectory(ignore_cleanup_errors=True) as folder:
        counter = Path(folder, "done")
        # The bar moves by the usual time of each call.
        shards = [[loops] * loops.seconds for loops in missing]
        run = partial(run_counted, counter, _load_first)
        with local_executor(jobs) as executor:
            executor.prepare(__name__)
            with ProgressReporter().progress("compile", "steps", sum(seconds), counter):
                list(executor.map(run, shards))
    for loops in missing:
        loops.load()


def _load_first(shard: Sequence[_Loops]) -> None:
    shard[0].load()


def compile_all() -> None:
    """Prepares an installation for all stages and for the example."""
    load_kernels([name for loops in _KERNELS for name in loops.users], default_jobs())
