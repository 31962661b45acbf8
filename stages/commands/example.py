"""`epitransfer example`: writes a small synthetic flight with ground truth and a workflow."""

from __future__ import annotations

from pathlib import Path
from typing import Annotated

import typer

from epitransfer.pipeline.core.errors import quote
from epitransfer.pipeline.core.workers.executors import keep_freed_memory
from epitransfer.pipeline.core.workers.machine import default_jobs
from epitransfer.pipeline.example.example import write_example


def command(
    directory: Annotated[Path, typer.Argument(metavar="DIR", help="Folder to write; must be new or empty.")],
    frames: Annotated[int, typer.Option(help="Number of photos, at least 4.")] = 24,
    seed: Annotated[int, typer.Option(help="Random seed; the same seed gives the same files.")] = 7,
    indoor: Annotated[
        bool, typer.Option("--indoor", help="Write a room with motion capture as a ROS 2 bag instead.")
    ] = False,
    jobs: Annotated[
        int | None, typer.Option(min=1, help="Number of processes; default: one per core, if the memory allows.")
    ] = None,
) -> None:
    """Writes photos with DJI tags, a log, LiDAR tiles, control points, ground truth and workflows."""
    keep_freed_memory()
    if indoor:
        from epitransfer.pipeline.example.indoor_example import write_indoor  # noqa: PLC0415 - needs optional packages

        room = write_indoor(directory, seed, frames)
        typer.echo(f"{directory}: {room.frames} images, {room.sweeps} LiDAR scans, {room.returns} returns")
        typer.echo(f"next: epitransfer run {quote(directory / 'workflow.toml')} --out RUN", err=True)
        return
    workers = jobs or default_jobs()
    typer.echo(f"rendering {frames} photos with {workers} processes; each photo takes about half a second", err=True)
    made = write_example(directory, frames, seed, workers)
    typer.echo(
        f"{made.directory}: {made.frames} photos, {made.lidar_points} LiDAR returns, "
        f"{made.control_observations} control point observations"
    )
    typer.echo(f"next: epitransfer run {quote(directory / 'workflow.toml')} --out RUN", err=True)
