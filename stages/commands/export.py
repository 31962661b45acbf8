"""`epitransfer export`: writes a product of a run; and the exports that a workflow lists."""

from __future__ import annotations

import json
import os
from dataclasses import asdict
from functools import partial
from pathlib import Path
from typing import TYPE_CHECKING, Annotated

import typer

from pipeline.engine.digests import digest_json
from pipeline.engine.errors import UsageError, run_checks
from pipeline.engine.export_settings import Product
from pipeline.engine.machine import default_jobs
from pipeline.engine.run_folder import RunFolder
from pipeline.engine.verdict import refuse_unusable, verdict_fields, warn_of_verdict
from pipeline.engine.versions import source_digest
from pipeline.exports.formats import describe_formats
from stages.commands.export_records import ExportRecords
from stages.commands.export_requests import Export, ExportRequest, check_request

if TYPE_CHECKING:
    from pipeline.engine.config import Configuration


def command(
    run: Annotated[Path, typer.Argument(metavar="RUN", help="Run folder.")],
    to: Annotated[Path, typer.Option("--to", metavar="FILE", help=describe_formats())],
    crs: Annotated[
        str | None, typer.Option(metavar="EPSG:N", help="CRS of the file; default: that of the run.")
    ] = None,
    overwrite: Annotated[bool, typer.Option("--overwrite", help="Replace the file if it exists.")] = False,
    product: Annotated[
        Product | None, typer.Option(help="What to write; default: the surface for .tif, else the points.")
    ] = None,
    cell: Annotated[
        float | None, typer.Option(metavar="M", help="Edge of a cell in metres; default: what the flight resolves.")
    ] = None,
    interval: Annotated[
        str | None, typer.Option(metavar="M", help="Height between contours: metres, or feet as in 2ft.")
    ] = None,
    max_quality: Annotated[
        int | None, typer.Option(metavar="N", help="Use only points of this quality or better: 1 best to 4 worst.")
    ] = None,
    jobs: Annotated[
        int | None, typer.Option(min=1, help="Number of processes; default: one per core, if the memory allows.")
    ] = None,
    scheduler: Annotated[str | None, typer.Option(metavar="ADDRESS", help="A Dask scheduler to run on.")] = None,
    as_json: Annotated[bool, typer.Option("--json", help="Print the result as one JSON object.")] = False,
    strict: Annotated[
        bool, typer.Option("--strict", help="Write nothing, and end with exit code 8, if the map is unusable.")
    ] = False,
) -> None:
    """Writes points, surface, terrain, orthophoto, contours, a COLMAP model or the lens, with CRS and uncertainties.

    Rasters and contours use the dense points if the run has them. CSV and DXF files have a .prj file with the CRS next
    to them. In CSV, a text that starts with = + - @ gets an apostrophe in front, so that a spreadsheet does not run it.
    """
    done = export_product(
        run, to, product=product, crs=crs, cell=cell, interval=interval, max_quality=max_quality, overwrite=overwrite,
        jobs=jobs or default_jobs(), scheduler=scheduler, strict=strict,
    )  # fmt: skip
    remark = warn_of_verdict(done.verdict)
    fields = asdict(done) | verdict_fields(done.verdict)
    typer.echo(json.dumps(fields, default=str) if as_json else f"{done.path}: {done.summary}{remark}")


def export_product(
    run: Path,
    to: Path,
    *,
    product: str | None = None,
    crs: str | None = None,
    cell: float | None = None,
    interval: float | str | None = None,
    max_quality: int | None = None,
    overwrite: bool = False,
    jobs: int = 1,
    scheduler: str | None = None,
    strict: bool = False,
) -> Export:
    """Writes one file, with the options of the command."""
    from stages.commands.export_products import open_exporter  # noqa: PLC0415 - slow, and `--help` does not need it

    request = check_request(run, to, product, crs, cell, interval, max_quality)
    if strict:
        refuse_unusable(RunFolder(run).judgement, run)
    with open_exporter(run, jobs, scheduler) as exporter:
        return exporter.write(request, overwrite=overwrite)


def check_exports(folder: RunFolder, configuration: Configuration) -> list[ExportRequest]:
    """The files of the section `[export]`; raises what is wrong with them, before the stages run."""
    config, records = configuration.sections["export"], ExportRecords(folder)
    requests: list[ExportRequest] = []
    for file in config.files:
        to = Path(config.folder or folder.root / "exports") / file.to.replace("\\", "/")
        request = check_request(folder.root, to, file.product, file.crs, file.cell, file.interval, file.max_quality)
        needed = {Product.DENSE: "dense", Product.CAMERA: "refine"}.get(request.product, "fuse")
        if needed not in configuration.sections and not request.is_model:
            raise UsageError(
                "E-EXPORT-14", f"{file.to} needs the stage {needed}", hint=f"add a section [{needed}] to the workflow"
            )
        if any(other.to == to for other in requests):
            raise UsageError("E-EXPORT-14", f"export.files lists {file.to} twice", hint="give each file its own name")
        if os.path.lexists(to) and "key" not in records.of(to):
            raise _in_the_way(to)
        requests.append(request)
    return requests


def run_exports(
    folder: RunFolder, configuration: Configuration, *, jobs: int = 1, scheduler: str | None = None
) -> list[Export]:
    """Writes the files of a workflow that are missing or out of date. Replaces only what it wrote itself."""
    from stages.commands.export_products import open_exporter  # noqa: PLC0415 - slow, and `--help` does not need it

    done: list[Export] = []
    records, verdict = ExportRecords(folder), folder.judgement

    def is_unchanged(request: ExportRequest) -> bool:
        return records.of(request.to).get("sha256") == _digest(folder, request)

    def write(request: ExportRequest) -> None:
        exists, record, key = os.path.lexists(request.to), records.of(request.to), _export_key(folder, request)
        if exists and record.get("key") == key:
            done.append(Export(request.to, request.product, f"up to date: {record['summary']}", verdict))
            return
        if exists and not is_unchanged(request):
            raise _in_the_way(request.to)
        request.to.parent.mkdir(parents=True, exist_ok=True)
        namesakes = (one for one in requests if one is not request and one.to.stem == request.to.stem)
        same_crs = [one.to for one in namesakes if one.crs == request.crs and is_unchanged(one)]
        done.append(exporter.write(request, overwrite=exists, same_crs=same_crs))
        records.update(request.to, key=key, sha256=_digest(folder, request), summary=done[-1].summary)

    with folder.lock(), open_exporter(folder.root, jobs, scheduler) as exporter:
        requests = check_exports(folder, configuration)
        # One file that fails does not keep the others from being written.
        run_checks(*(partial(write, request) for request in requests))
    return done


def _export_key(folder: RunFolder, request: ExportRequest) -> str:
    records = (folder.stage_record(stage) or {} for stage in ("ingest", "refine", "fuse", "dense"))
    inputs = [entry["sha256"] for record in records for entry in record.get("outputs", {}).values()]
    geoid = folder.workflow.get("ingest", {}).get("geoid")
    verdict = verdict_fields(folder.judgement)
    return digest_json([asdict(request) | {"to": ""}, inputs, geoid, verdict, source_digest()])


def _digest(folder: RunFolder, request: ExportRequest) -> list[str]:
    files = sorted([*request.to.glob("*.bin"), *request.to.glob("*.json")]) if request.is_model else [request.to]
    return [folder.digests.digest(file) for file in files]


def _in_the_way(path: Path) -> UsageError:
    return UsageError(
        "E-EXPORT-04", "the file already exists", where=str(path),
        found="a file that this run did not write, or that was changed since",
        hint="move it away, or choose another name in export.files",
    )  # fmt: skip
