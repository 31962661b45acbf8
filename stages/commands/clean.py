"""`epitransfer clean`: deletes what a run has written, for `make clean`."""

from __future__ import annotations

from pathlib import Path
from typing import Annotated

import typer

from epitransfer.pipeline.core.progress import list_first, pluralize
from epitransfer.stages.engine.cleaning import clean_run


def command(
    run: Annotated[Path, typer.Argument(metavar="RUN", help="Run folder.")],
    intermediate: Annotated[
        bool, typer.Option("--intermediate", help="Delete only what can be made again. The run stays fresh.")
    ] = False,
) -> None:
    """Deletes the results of the stages, the files of [export] on a disk, and the cache.

    A file that you have added or changed stays, and so do those of `epitransfer export` and of datasets.
    """
    if not run.exists():
        typer.echo(f"{run}: nothing to delete")
        return
    done = clean_run(run, intermediate=intermediate)
    remark = f"; your own files stay in {list_first(done.kept)}" if done.kept else ""
    typer.echo(f"{run}: deleted {pluralize(done.files, 'file')} of {done.size_bytes / 1e6:.1f} MB{remark}")
