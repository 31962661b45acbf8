"""`epitransfer volume`: volumes above the surrounding ground, with their errors."""

from __future__ import annotations

import json
import math
from dataclasses import asdict
from pathlib import Path
from typing import Annotated

import typer


def command(
    run: Annotated[Path, typer.Argument(metavar="RUN", help="Run folder.")],
    area: Annotated[Path, typer.Option(metavar="FILE", help="GeoJSON with a polygon around each pile or pit.")],
    as_json: Annotated[bool, typer.Option("--json", help="One JSON object on stdout.")] = False,
) -> None:
    """Measures the volume in each polygon above the ground around it, in m3, with one sigma.

    Draw each outline on the ground beside the pile. The volume of a pit is negative.
    """
    # Slow to import, and `--help` does not need them.
    import numpy as np  # noqa: PLC0415

    from pipeline.engine.tables import read_table  # noqa: PLC0415
    from pipeline.flight import relative_poses_from_table  # noqa: PLC0415
    from pipeline.points.geoparquet import PointDataset  # noqa: PLC0415
    from pipeline.points.volume import ScaleErrors, measure_volumes, read_areas  # noqa: PLC0415

    points = PointDataset(run / "points")
    relative = relative_poses_from_table(read_table(run / "relative_poses.parquet", "relative_poses"))
    cameras = read_table(run / "refined_cameras.parquet", "refined_cameras").column("lens_covariance").to_pylist()
    scale = ScaleErrors.from_flight(relative.values(), (np.reshape(one, (10, 10)) for one in cameras))
    found = measure_volumes(points, read_areas(area, points.crs), scale)
    if as_json:
        typer.echo(json.dumps({"run": str(run), "crs": points.crs.name, "areas": [asdict(one) for one in found]}))
        return
    for one in found:
        # Two digits of the error, and the volume as precisely.
        digits = max(0, 1 - math.floor(math.log10(max(one.sigma_m3, 1e-3))))
        said = f"{one.volume_m3:.{digits}f} ± {one.sigma_m3:.{digits}f} m3"
        typer.echo(f"{one.name}: {said} on {one.area_m2:.0f} m2 ({one.n_points} points)")
