"""`epitransfer volume`: cut, fill and net above a base, with their errors."""

from __future__ import annotations

import math
from dataclasses import asdict
from pathlib import Path
from typing import Annotated

import typer

from epitransfer.pipeline.core.export_settings import ExportFile, Product, parse_base
from epitransfer.pipeline.core.progress import say
from epitransfer.pipeline.quality.verdict import Judgement, result_fields, warn_of_verdict
from epitransfer.stages.commands.export_requests import check_request
from epitransfer.stages.commands.json_output import format_json
from epitransfer.stages.commands.options import Strict
from epitransfer.stages.commands.run_volumes import RunVolumes, measure_run, warn_of_outlines
from epitransfer.stages.engine.delivery import judge_delivery
from epitransfer.stages.engine.run_folder import RunFolder


def command(
    run: Annotated[Path, typer.Argument(metavar="RUN", help="Run folder.")],
    area: Annotated[
        Path,
        typer.Option(
            metavar="FILE", help="A polygon around each pile or pit: GeoJSON, KML, DXF, Shapefile, GeoPackage."
        ),
    ],
    as_json: Annotated[bool, typer.Option("--json", help="One JSON object on stdout.")] = False,
    base: Annotated[
        str | None,
        typer.Option(
            "--base",
            metavar="BASE",
            help="Default: that of each outline, or plane: through the ground around it. "
            "outline: spanned between its corners. lowest: level with its lowest place. "
            "Or a height of the map, or a raster of heights.",
        ),
    ] = None,
    to: Annotated[Path | None, typer.Option(metavar="FILE", help="Also write them to a .csv or .gpkg file.")] = None,
    overwrite: Annotated[bool, typer.Option("--overwrite", help="Replace the file if it exists.")] = False,
    strict: Strict = True,
) -> None:
    """Measures net, cut and fill in each polygon, in m3, with one sigma.

    Draw each outline on the ground beside the pile. Cut lies above the base, and fill below it. Net is cut minus fill.
    """
    if to is None:
        judgement = judge_delivery(RunFolder(run), strict=strict).require()
        found = measure_run(run, area, parse_base(base))
        warn_of_outlines(found)
    else:
        from epitransfer.stages.commands.export_products import open_exporter  # noqa: PLC0415 - slow; `--help` does not need it

        file = ExportFile(to=str(to), product=Product.VOLUMES, area=str(area), base=base)
        request = check_request(run, file, overwrite=overwrite)
        with open_exporter(run, 1, None, strict=strict) as exporter:
            say(f"{to}: {exporter.write(request).summary}")
            found = exporter.reader.measure(request)
            judgement = exporter.judge().judgement
    _print_volumes(run, found, judgement, as_json=as_json)


def _print_volumes(run: Path, found: RunVolumes, judgement: Judgement | None, *, as_json: bool) -> None:
    remark = warn_of_verdict(judgement)
    if as_json:
        fields = asdict(found, dict_factory=lambda items: {key: one for key, one in items if not key.endswith("_wkt")})
        typer.echo(format_json({"run": str(run), **result_fields(judgement), **fields}))
        return
    for one in found.areas:
        net = f"{_with_sigma(one.volume_m3, one.sigma_m3)} m3 on {one.area_m2:.0f} m2 ({one.n_points} points)"
        parts = f"cut {_with_sigma(one.cut_m3, one.sigma_cut_m3)}, fill {_with_sigma(one.fill_m3, one.sigma_fill_m3)}"
        typer.echo(f"{one.name}: {net}; {parts}; base: {one.base}{remark}")


def _with_sigma(value: float, sigma: float) -> str:
    """Two digits of the error, and the value as precisely."""
    digits = max(0, 1 - math.floor(math.log10(max(sigma, 1e-3))))
    return f"{value:.{digits}f} ± {sigma:.{digits}f}"
