"""Imports what worker processes need, once for all of them."""

import sys
from contextlib import suppress

import pyarrow as pa

import stages.depth
import stages.fuse
import stages.ingest
import stages.match
import stages.refine  # noqa: F401
from pipeline.engine.executors import keep_freed_memory
from pipeline.engine.progress import say
from pipeline.fusion import flight_fusion
from pipeline.matching import tracker
from pipeline.orientation import quick_sift
from pipeline.refinement import track_kernels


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
# Compiled loops are read from disk at their first use. An error here appears again in the workers, which report it.
with suppress(Exception):
    tracker.compile_kernels(say)
    quick_sift.compile_kernels()
    track_kernels.compile_kernels(say)
    flight_fusion.compile_kernels()
