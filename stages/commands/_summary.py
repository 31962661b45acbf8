"""The last screen of `run`, and the first of `status`."""

from __future__ import annotations

import json
import os
import sys
from collections.abc import Collection, Sequence
from pathlib import Path

from pipeline.engine.assessment import would_gain_by_tie
from pipeline.engine.errors import quote
from pipeline.engine.lengths import label_lengths
from pipeline.engine.progress import say
from pipeline.engine.run_folder import RunFolder
from pipeline.engine.terminal import VERBOSE
from pipeline.engine.verdict import is_unusable
from pipeline.report.accuracy_statement import describe_accuracy_in_lines
from stages.runs.workflow import stored_sections


def summarize_run(folder: RunFolder, footer: Sequence[str] = ()) -> str:
    """The verdict, the table of accuracy and the coverage."""
    is_brief = not VERBOSE.is_set()
    return "\n".join(describe_accuracy_in_lines(folder.manifest["stages"], is_brief=is_brief, footer=footer))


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
    if "score" in stages and would_gain_by_tie(folder.facts):
        lines.append(f"To put the map on the LiDAR: epitransfer run --out {run} {_name_reference(folder)}")
    elif "report" not in stages:
        lines.append(f"For the report: epitransfer report {run}")
    elif not has_exports and not is_unusable(folder.judgement):
        product = " --product dense" if "dense" in stages else ""
        lines.append(f"For the points: epitransfer export {run}{product} --to points.laz")
    return lines


def _name_reference(folder: RunFolder) -> str:
    """The option that makes the tiles of the score the reference."""
    tiles = stored_sections(folder)["score"]["lidar"]
    tiles = [tiles] if isinstance(tiles, str) else tiles
    tiles = [_shorten(one) for one in tiles]
    if len(tiles) == 1:
        return f"--reference {quote(tiles[0])}"
    return f"--set {quote(f'refine.reference={json.dumps(tiles)}')}"


def _shorten(path: Path | str) -> str:
    """A path from the working directory, if it lies below that and would not be taken for an option or a home."""
    short = str(path).removeprefix(f"{Path.cwd()}{os.sep}")
    return str(path) if short.startswith(("-", "~")) else short
