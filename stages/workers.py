"""Imports what worker processes need, once for all of them, while the first stage begins."""

import sys
from contextlib import suppress
from functools import partial

import pyarrow as pa

import stages.depth
import stages.fuse
import stages.ingest
import stages.match
import stages.refine  # noqa: F401
from pipeline.engine.executors import keep_freed_memory
from pipeline.matching import tracker
from pipeline.refinement import track_kernels

keep_freed_memory()
announce = partial(print, file=sys.stderr, flush=True)
# These take time at their first use: pyarrow imports pandas if it is installed, and compiled loops are read from disk.
# An error here appears again in the workers, which report it.
with suppress(Exception):
    pa.array([0.0])
    tracker.compile_kernels(announce)
    track_kernels.compile_kernels(announce)
