"""Measures the volumes of a run, for `volume`, `export` and Python."""

from __future__ import annotations

from collections.abc import Sequence
from dataclasses import dataclass
from functools import partial
from pathlib import Path
from tempfile import TemporaryDirectory
from typing import TYPE_CHECKING

from epitransfer.pipeline.core.errors import UsageError
from epitransfer.pipeline.core.export_settings import VolumeBase
from epitransfer.pipeline.core.lengths import check_unit
from epitransfer.pipeline.core.progress import ProgressReporter, run_counted, say
from epitransfer.stages.engine.results import check_same_results, check_unchanged, open_points
from epitransfer.stages.engine.run_folder import RunFolder

if TYPE_CHECKING:
    from epitransfer.pipeline.core.points.geoparquet import PointDataset
    from epitransfer.pipeline.inputs.readers.text.outlines import SkippedOutline
    from epitransfer.pipeline.products.measuring.areas import Area
    from epitransfer.pipeline.products.measuring.scale_errors import ScaleErrors
    from epitransfer.pipeline.products.measuring.volume import Volume


@dataclass(frozen=True, slots=True)
class RunVolumes:
    """The volumes in the outlines of a file."""

    crs: str  # name of the CRS of the points
    points: str  # "dense" or "sparse"
    areas: list[Volume]
    skipped: list[SkippedOutline]
    crs_wkt: str = ""


def measure_run(
    run: Path,
    area: Path,
    base: VolumeBase | None = None,
    crs: str | None = None,
    max_quality: int | None = None,
    points: PointDataset | None = None,
    only: Sequence[Area] | None = None,
) -> RunVolumes:
    """Measures at least one volume, with the dense points if the run has them. `points` are these, if they are open.

    With `only`, some outlines of the file, the others are neither measured nor named.
    """
    # Slow to import, and `--help` does not need them.
    from epitransfer.pipeline.core.points.selection import select_quality  # noqa: PLC0415
    from epitransfer.pipeline.core.workers.work import Work  # noqa: PLC0415
    from epitransfer.pipeline.inputs.readers.text.outlines import read_outlines  # noqa: PLC0415
    from epitransfer.pipeline.products.measuring.areas import place_outlines  # noqa: PLC0415
    from epitransfer.pipeline.products.measuring.volume import measure_each, no_volume_error  # noqa: PLC0415
    from epitransfer.stages.engine.surfaces import open_surface  # noqa: PLC0415

    folder = RunFolder(run)
    check_unit(folder.facts.ingest, "a volume", run)
    outlines, unread = read_outlines(area)
    if points is None:
        points = _open_points_like(run, base) if isinstance(base, Path) else open_points(run, crs, dense=None)
    whole, points = points, select_quality(points, max_quality)
    scale = load_scale_errors(folder, points)
    areas, unplaced = place_outlines(outlines, points.crs, points.bounds)
    if only is not None:
        areas, unplaced, unread = list(only), [], []
    if crs and base is None and (levelled := [one.name for one in areas if isinstance(one.base, float)]):
        raise UsageError(
            "E-VOLUME-03", "a base is a height of the run, which another CRS may change", where=str(area),
            found=levelled[0], hint="leave out --crs, or give --base",
        )  # fmt: skip
    with TemporaryDirectory() as scratch:
        counter, work = Path(scratch) / "done", Work(None, ProgressReporter(), Path(scratch))
        surface = open_surface(folder, whole, work, max_quality) if areas else None
        measure = partial(measure_each, points, scale=scale, base=base, surface=surface)
        with ProgressReporter().progress("volume", "outlines", len(areas), counter):
            found, uncovered = run_counted(counter, measure, areas)
    check_same_results(folder)
    skipped = [*unplaced, *uncovered, *unread]
    if not found:
        raise no_volume_error(skipped)
    return RunVolumes(points.crs.name, "dense" if points.is_dense else "sparse", found, skipped, points.crs.to_wkt())


def load_scale_errors(folder: RunFolder, points: PointDataset) -> ScaleErrors:
    """The errors of scale and tilt that all volumes of a map share."""
    from epitransfer.pipeline.core.files.tables import read_table  # noqa: PLC0415 - as above
    from epitransfer.pipeline.products.measuring.scale_errors import ScaleErrors  # noqa: PLC0415

    names = ("relative_poses", "refined_cameras")
    check_unchanged(folder, *names)
    relative, cameras = (read_table(folder.output_path(name), name) for name in names)
    return ScaleErrors.from_run(relative, cameras, folder.facts, points)


def _open_points_like(run: Path, raster: Path) -> PointDataset:
    """The points in the CRS of a raster. What it leaves open, such as the datum of its heights, is that of the map."""
    from epitransfer.pipeline.core.geodesy.enu import is_engineering  # noqa: PLC0415 - as above
    from epitransfer.pipeline.core.geodesy.site_grid import in_map_grid  # noqa: PLC0415
    from epitransfer.pipeline.inputs.readers.lidar.height_rasters import read_raster_crs  # noqa: PLC0415

    crs = read_raster_crs(raster)
    if crs is None or len(crs.axis_info) < 3:
        say(f"note: {raster.name} names no datum of its heights; they are taken to be those of the map")
    own = open_points(run, dense=False, alone=True).crs
    crs = crs and in_map_grid(crs, own)
    same = crs is None or is_engineering(crs) or crs.equals(own.to_2d(), ignore_axis_order=True)
    try:
        return open_points(run, None if same else crs, dense=None)
    except UsageError as error:
        if error.code.startswith("E-CRS"):
            error.where, error.hint = str(raster), f"convert it to the CRS of the map: {own.to_2d().name}"
        raise


def warn_of_outlines(found: RunVolumes) -> None:
    """Says which outlines have no volume, or one that needs a look."""
    for outline in found.skipped:
        say(f"warning: no volume for {outline.name}: {outline.problem}")
    for one in found.areas:
        if one.warning:
            say(f"warning: {one.name}: {one.warning}")
