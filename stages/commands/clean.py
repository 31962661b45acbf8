"""`epitransfer clean`: deletes what a run has written, for `make clean`."""

from __future__ import annotations

from functools import partial
from pathlib import Path
from typing import Annotated

import typer

from epitransfer.pipeline.core.errors import UsageError, quote, run_checks
from epitransfer.pipeline.core.files.layout import MANIFEST
from epitransfer.pipeline.core.progress import list_first, pluralize
from epitransfer.stages.commands.seasons.layout import is_season
from epitransfer.stages.engine.cleaning import clean_run


def command(
    run: Annotated[Path, typer.Argument(metavar="RUN", help="Run folder; with --intermediate, also that of a season.")],
    intermediate: Annotated[
        bool, typer.Option("--intermediate", help="Delete only what can be made again. The run stays fresh.")
    ] = False,
) -> None:
    """Deletes the results of the stages, the files of [export] on a disk, and the cache.

    A file that you have added or changed stays, and so do those of `epitransfer export` and of datasets.
    """
    if not is_season(run):
        _clean(run, intermediate=intermediate)
    elif intermediate:
        runs = [manifest.parent for manifest in sorted(run.glob(f"runs/*/{MANIFEST}"))]
        # A run that is in use or damaged stops no other.
        run_checks(*(partial(_clean, one, intermediate=True) for one in runs))
    else:
        raise UsageError(
            "E-SEASON-04", "a season may have flights that cannot be mapped again; nothing was deleted", where=str(run),
            expected="the folder of one run, or --intermediate",
            hint=f"to free disk space: epitransfer clean {quote(run)} --intermediate",
        )  # fmt: skip


def _clean(run: Path, *, intermediate: bool) -> None:
    if not run.exists():
        typer.echo(f"{run}: nothing to delete")
        return
    done = clean_run(run, intermediate=intermediate)
    remark = f"; your own files stay in {list_first(done.kept)}" if done.kept else ""
    typer.echo(f"{run}: deleted {pluralize(done.files, 'file')} of {done.size_bytes / 1e6:.1f} MB{remark}")
