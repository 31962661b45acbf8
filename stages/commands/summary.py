"""The last screen of `run`, and the first of `status`."""

from __future__ import annotations

import os
import sys
from collections.abc import Collection, Sequence
from pathlib import Path

from epitransfer.pipeline.core.errors import quote
from epitransfer.pipeline.core.lengths import label_lengths
from epitransfer.pipeline.core.progress import say
from epitransfer.pipeline.core.terminal import VERBOSE
from epitransfer.pipeline.core.workflow_hints import WORKFLOW_FILE
from epitransfer.pipeline.products.report.accuracy_statement import describe_accuracy_in_lines
from epitransfer.pipeline.quality.acceptance import Acceptance
from epitransfer.stages.engine.delivery import judge_delivery
from epitransfer.stages.engine.run_folder import RunFolder


def summarize_run(folder: RunFolder, footer: Sequence[str] = (), acceptance: Acceptance | None = None) -> str:
    """The result of `[accept]`, the verdict, the table of accuracy and the coverage."""
    lines = describe_accuracy_in_lines(
        folder.manifest["stages"], is_brief=not VERBOSE.is_set(), footer=footer, acceptance=acceptance
    )
    return "\n".join(lines)


def log_reasons(folder: RunFolder) -> None:
    """Gives a log file each reason of the verdict on one line; the summary may have room for only the first."""
    if folder.judgement and not sys.stderr.isatty():
        for reason in folder.judgement.reasons:
            say(label_lengths(f"reason: {reason}", has_unit=folder.facts.ingest.has_unit))


def suggest_next(folder: RunFolder, stages: Collection[str], *, has_exports: bool) -> list[str]:
    """Where the results of these stages are, and the next command."""
    run = quote(_shorten(folder.root))
    lines = [f"The {'sparse ' * ('dense' in stages)}points are in {_shorten(folder.output_path('points'))}"]
    if "report" in stages:
        lines.append(f"Open {_shorten(folder.output_path('report') / 'index.html')}")
    if "report" not in stages:
        lines.append(f"For the report: {_suggest_report(folder)}")
    elif not has_exports and _is_fit(folder):
        product = " --product dense" if "dense" in stages else ""
        lines.append(f"For the points: epitransfer export {run}{product} --to points.laz")
    return lines


def _is_fit(folder: RunFolder) -> bool:
    return judge_delivery(folder, must_be_fresh=False).refusal is None


def _suggest_report(folder: RunFolder) -> str:
    file = WORKFLOW_FILE.get()
    if file and "report" not in folder.workflow:
        return f"add [report] to {file.name}"
    return f"epitransfer report {quote(_shorten(folder.root))}"


def _shorten(path: Path | str) -> str:
    """A path from the working directory, if it lies below that and would not be taken for an option or a home."""
    short = str(path).removeprefix(f"{Path.cwd()}{os.sep}")
    return str(path) if short.startswith(("-", "~")) else short
