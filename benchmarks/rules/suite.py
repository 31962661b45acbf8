"""What the benchmark of one options record consists of, and a way to run stages with other options."""

from __future__ import annotations

import io
from collections.abc import Callable, Mapping, Sequence
from contextlib import ExitStack, redirect_stderr, redirect_stdout
from dataclasses import dataclass
from functools import partial
from importlib import import_module
from pathlib import Path
from typing import Any
from unittest import mock

from benchmarks.support.measured import allow_unusable
from epitransfer.stages.commands import app
from epitransfer.stages.engine.registry import name_module

Figures = Mapping[str, float]
"""Measured values by their names, such as {"bad %": 11.8}."""


@dataclass(frozen=True, slots=True)
class Trial:
    """Some data with truth, in cases that can run side by side."""

    cases: Sequence[str]
    # Measures one case with some options. Its folder stays, and the call with all rules comes first. So later calls
    # can reuse what no rule changes.
    measure: Callable[[str, Any, Path], Figures]
    # The figures of all cases together; by default their means.
    summarize: Callable[[Sequence[Figures]], Figures] | None = None


@dataclass(frozen=True, slots=True)
class Evidence:
    """Where a rule shows what it earns."""

    set_on: str  # The data that set its limit
    figures: Mapping[str, Sequence[str]]  # By trial: the figures for the table. Only these trials run without the rule


@dataclass(frozen=True, slots=True)
class Suite:
    """An options record, and the evidence for each of its rules."""

    options: Any
    trials: Mapping[str, Trial]  # By the name in the table
    evidence: Mapping[str, Evidence]  # By rule


def run_command(words: Sequence[str | Path], log: Path, **options: Any) -> int:
    """Runs the command line in this process, and returns its exit code. `options` has a record by name of stage."""
    output = io.StringIO()
    with ExitStack() as stack, redirect_stdout(output), redirect_stderr(output):
        for stage, record in options.items():
            module = import_module(name_module(stage))
            stack.enter_context(mock.patch.object(module, "run", partial(module.run, options=record)))
        code = app.run([*map(str, words), "--jobs", "1"])
    log.write_text(output.getvalue(), encoding="utf-8")
    return allow_unusable(code, log)
