"""`epitransfer export`: writes the points in another format, or the poses as a COLMAP model."""

from __future__ import annotations

from pathlib import Path
from typing import TYPE_CHECKING, Annotated

import typer

from pipeline.engine.errors import MissingInformationError, UsageError
from pipeline.engine.run_folder import RunFolder, output_name

if TYPE_CHECKING:
    from pyproj import CRS

    from pipeline.points.geoparquet import PointDataset


def command(
    run: Annotated[Path, typer.Argument(metavar="RUN", help="Run folder.")],
    to: Annotated[
        Path,
        typer.Option(
            "--to",
            metavar="FILE",
            help="Points: a .copc.laz, .laz, .las, .ply, .gpkg, .csv or .parquet file. Surface model: a .tif file. "
            "Poses: a .colmap folder.",
        ),
    ],
    crs: Annotated[
        str | None, typer.Option(metavar="EPSG:N", help="CRS of the points or the surface; default: that of the run.")
    ] = None,
    overwrite: Annotated[bool, typer.Option("--overwrite", help="Replace the file if it exists.")] = False,
) -> None:
    """Writes the points of a run, with CRS and uncertainties, or its cameras and poses as a COLMAP model.

    A CSV file has a .prj file with the CRS next to it. In CSV, a text that starts with = + - @ gets an apostrophe in
    front, so that a spreadsheet does not run it as a formula.
    """
    # Slow to import, and `--help` does not need them.
    from pipeline.points.exports import (  # noqa: PLC0415
        COLMAP_SUFFIX,
        export_colmap,
        export_points,
        find_writer,
    )

    _check_destination(run, to)
    if to.suffix.lower() == COLMAP_SUFFIX:
        _warn_if_stale(RunFolder(run), "refine", "poses")
        typer.echo(f"{to}: {export_colmap(run, to, overwrite=overwrite)} images")
        return
    _warn_if_stale(RunFolder(run), "fuse", "points")
    find_writer(to)
    count = export_points(open_points(run, crs), to, overwrite=overwrite)
    typer.echo(f"{to}: {count} points")


def open_points(run: Path, crs: CRS | str | None = None) -> PointDataset:
    """The points of a run, in its own CRS or another one."""
    # Slow to import, and `--help` does not need them.
    from pipeline.geodesy.enu import is_engineering  # noqa: PLC0415
    from pipeline.geodesy.map_datum import map_facts  # noqa: PLC0415
    from pipeline.points.geoparquet import PointDataset  # noqa: PLC0415
    from pipeline.points.reprojection import ReprojectedPoints, facts_from_points, run_transform  # noqa: PLC0415
    from stages.workflow import stored_configuration  # noqa: PLC0415

    points = PointDataset(run / "points")
    if crs is None or crs == points.crs:
        return points
    folder = RunFolder(run)
    ingested, fused = ((folder.stage_record(stage) or {}).get("facts", {}) for stage in ("ingest", "fuse"))
    facts = map_facts(ingested or facts_from_points(points), fused)
    geoid = stored_configuration(folder).value("ingest.geoid")
    own = "local" if is_engineering(points.crs) else points.crs.to_wkt()
    target = crs if isinstance(crs, str) else crs.to_wkt()
    try:
        source, other = (run_transform(text, geoid, facts) for text in (own, target))
    except MissingInformationError as error:
        # Only `run` takes the settings that the hint names.
        error.hint += f". Add settings to: epitransfer run --out {run}"
        raise
    return ReprojectedPoints(points, source, other)


def _check_destination(run: Path, to: Path) -> None:
    """Refuses a destination among the outputs of any run: stages replace their folders."""
    from stages.registry import STAGES  # noqa: PLC0415

    own = {
        "manifest.json",
        *(output_name(name) for stage in STAGES.values() for name in stage.outputs),
    }
    place = to.parent.resolve() / to.name
    for folder in place.parents:
        if folder == run.resolve() or (folder / "manifest.json").exists():
            name = place.relative_to(folder).parts[0]
            if name in own or name.startswith("."):
                raise UsageError(
                    "E-EXPORT-06",
                    f"cannot export into {name}: the next run would replace the file",
                    where=str(to),
                    expected="a path outside the results of the run",
                    hint=f"--to {folder.parent / to.name}",
                )


def _warn_if_stale(folder: RunFolder, stage: str, table: str) -> None:
    """Warns if the exported table is out of date; a folder without a workflow cannot be checked."""
    from stages.workflow import stage_states, stored_configuration  # noqa: PLC0415

    if not folder.workflow:
        return
    state = stage_states(folder, stored_configuration(folder)).get(stage)
    if state is not None and state.status != "fresh":
        typer.echo(
            f"warning: the {table} are out of date ({state.reason}); update them: epitransfer run --out {folder.root}",
            err=True,
        )
