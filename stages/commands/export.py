"""`epitransfer export`: writes a product of a run; and the exports that a workflow lists."""

from __future__ import annotations

import tempfile
from collections.abc import Mapping, Sequence
from dataclasses import asdict, replace
from functools import partial
from pathlib import Path
from typing import TYPE_CHECKING, Annotated, Any

import typer

from epitransfer.pipeline.core.errors import UsageError, run_checks
from epitransfer.pipeline.core.export_settings import ExportConfig, ExportFile, Product
from epitransfer.pipeline.core.files.digests import digest_json
from epitransfer.pipeline.core.files.layout import MANIFEST
from epitransfer.pipeline.core.files.storage import refuse_url
from epitransfer.pipeline.core.files.temporary_folders import temporary_folder
from epitransfer.pipeline.core.workers.executors import import_quickly
from epitransfer.pipeline.core.workers.machine import choose_jobs
from epitransfer.pipeline.products.exports.formats import CRS_FILE, FormatKind, describe_formats, find_format
from epitransfer.pipeline.products.exports.uploads import Uploads, list_earlier_deliveries
from epitransfer.pipeline.quality.verdict import result_fields, warn_of_verdict
from epitransfer.stages.commands.export_requests import Export, ExportRequest, check_request, digest_points
from epitransfer.stages.commands.json_output import format_json
from epitransfer.stages.commands.options import Strict
from epitransfer.stages.engine.run_folder import RunFolder

if TYPE_CHECKING:
    from epitransfer.stages.engine.config import Configuration
    from epitransfer.stages.engine.plan import RunPlan


def command(
    run: Annotated[str, typer.Argument(metavar="RUN", help="Run folder; or a dataset, also as s3://BUCKET/FOLDER.")],
    to: Annotated[str, typer.Option("--to", metavar="FILE", help=describe_formats())],
    crs: Annotated[
        str | None, typer.Option(metavar="EPSG:N", help="CRS of the file; default: that of the run.")
    ] = None,
    overwrite: Annotated[bool, typer.Option("--overwrite", help="Replace the file if it exists.")] = False,
    product: Annotated[
        Product | None,
        typer.Option(case_sensitive=False, help="What to write; default: the surface (DSM) for .tif, else the points."),
    ] = None,
    cell: Annotated[
        float | None, typer.Option(metavar="M", help="Edge of a cell in metres; default: from the GSD or the points.")
    ] = None,
    interval: Annotated[
        str | None, typer.Option(metavar="M", help="Height between contours: metres, or feet as in 2ft.")
    ] = None,
    max_quality: Annotated[
        int | None, typer.Option(metavar="N", help="Use only points of this quality or better: 1 best to 4 worst.")
    ] = None,
    max_sigma: Annotated[
        float | None, typer.Option(metavar="M", help="Write only points whose sigma_z_m is at most this.")
    ] = None,
    area: Annotated[
        str | None,
        typer.Option(
            metavar="FILE", help="Only what lies in these polygons: GeoJSON, KML, DXF, Shapefile, GeoPackage."
        ),
    ] = None,
    base: Annotated[
        str | None, typer.Option("--base", metavar="BASE", help="Of volumes: as in `epitransfer volume`.")
    ] = None,
    lossless: Annotated[
        bool, typer.Option("--lossless", help="An orthomosaic without JPEG, and with an alpha band.")
    ] = False,
    index: Annotated[
        str | None,
        typer.Option(metavar="NAME", help="Of --product index: ndvi (the default), ndre, gndvi, or vari for colours."),
    ] = None,
    classes: Annotated[
        str | None,
        typer.Option(metavar="2,6", help="Only points of these ASPRS classes: 2 ground, 3 to 5 plants, 6 building."),
    ] = None,
    with_photos: Annotated[
        bool, typer.Option("--with-photos", help="A web map with reduced photos. They show more than the map.")
    ] = False,
    max_depth: Annotated[
        float | None, typer.Option(metavar="M", help="Of depth maps: leave out farther depths; 255 keeps KITTI's unit.")
    ] = None,
    jobs: Annotated[
        int | None, typer.Option(min=1, help="Number of processes; default: one per core, if the memory allows.")
    ] = None,
    scheduler: Annotated[str | None, typer.Option(metavar="ADDRESS", help="A Dask scheduler to run on.")] = None,
    as_json: Annotated[bool, typer.Option("--json", help="Print the result as one JSON object.")] = False,
    strict: Strict = True,
    plain: Annotated[
        bool, typer.Option("--plain", help="LAS or LAZ without extra bytes, for programs that refuse them.")
    ] = False,
    flight: Annotated[
        list[str] | None, typer.Option(metavar="ID", help="Of a dataset: only this flight, or this card; repeatable.")
    ] = None,
    pair: Annotated[
        str | None, typer.Option(metavar="ID", help="Of --product pair: its pair_id; default: a typical pair.")
    ] = None,
) -> None:
    """Writes points, rasters, contours, a mesh, volumes, a PDF, a web map, a COLMAP model, the lens or a pair.

    Rasters and contours use the dense points if the run has them. CSV and DXF files have a .prj file with the CRS next
    to them. In CSV, a text that starts with = + - @ gets an apostrophe in front, so that a spreadsheet does not run it.
    """
    # Typer has checked the types; the model takes the arguments that it has fields for.
    file = ExportFile.model_construct(**locals())
    done = export_product(
        run, file, overwrite=overwrite, jobs=choose_jobs(jobs), scheduler=scheduler, strict=strict, flights=flight or ()
    )
    remark = warn_of_verdict(done.verdict)
    fields = asdict(done) | result_fields(done.verdict)
    typer.echo(format_json(fields) if as_json else f"{done.path}: {done.summary}{remark}")


def export_product(
    source: Path | str,
    file: ExportFile,
    *,
    overwrite: bool = False,
    jobs: int = 1,
    scheduler: str | None = None,
    strict: bool = True,
    flights: Sequence[str] = (),
) -> Export:
    """Writes one file to a path or into object storage, with the options of the command."""

    def write(path: Path) -> Export:
        request = check_request(run, file.model_copy(update={"to": str(path)}), overwrite=overwrite)
        if is_dataset:
            from epitransfer.stages.commands.export_dataset import export_dataset  # noqa: PLC0415

            return export_dataset(source, request, flights, overwrite=overwrite, strict=strict)
        from epitransfer.stages.commands.export_products import open_exporter  # noqa: PLC0415 - slow, and only for a run
        from epitransfer.stages.engine.workflow import remake_matches  # noqa: PLC0415

        folder = RunFolder(run)
        request.check_unit(folder.facts.ingest)
        if request.product is Product.PAIR:
            remake_matches(folder, jobs)
        asks_for_unused = request.product is Product.DENSE and "dense" in folder.unused_stages
        with open_exporter(run, jobs, scheduler, strict=strict, shows_unused=asks_for_unused) as exporter:
            return exporter.write(request)

    run, to = Path(source), file.to
    is_dataset = "://" in str(source) or _is_dataset(run)
    if flights and not is_dataset:
        raise UsageError("E-EXPORT-11", "invalid --flight", where=str(run), expected="this option only for a dataset")
    if is_dataset or "://" not in to:
        refuse_url(to)
        return write(Path(to))
    scheme, _, inside = to.rstrip("/").partition("://")
    parent, _, name = inside.rpartition("/")
    with temporary_folder(Path(tempfile.gettempdir()).resolve()) as scratch:
        local = scratch / "upload"
        uploads = Uploads(RunFolder(run), local, f"{scheme}://{parent}")
        done = write(local / name)
        uploads.send(local / name, filter(Path.is_file, local.rglob("*")), overwrite=overwrite)
    return replace(done, path=to)


def _is_dataset(folder: Path) -> bool:
    """Its table may be missing after a stop. A run that was cut down to its points has neither."""
    return not (folder / MANIFEST).exists() and ((folder / "flights.parquet").is_file() or (folder / "items").is_dir())


def _open_uploads(folder: RunFolder, configuration: Configuration) -> Uploads | None:
    """If the files of a workflow go into object storage. The run keeps a copy of them."""
    url = configuration.value("export.folder") or ""
    return Uploads(folder, folder.root / "exports", url) if "://" in url else None


def list_due_exports(folder: RunFolder, configuration: Configuration) -> list[str]:
    """The files of a workflow that are missing, damaged or out of date."""
    from epitransfer.stages.commands.export_products import find_destination  # noqa: PLC0415 - as above

    uploads, due = _open_uploads(folder, configuration), []
    for request in _list_requests(folder, configuration):
        place = find_destination(folder, request)
        if not place.is_up_to_date or (uploads and uploads.list_due(place.list_whole_files())):
            due.append(request.to.name)
    return due


def check_exports(folder: RunFolder, configuration: Configuration) -> list[ExportRequest]:
    """The files of the section `[export]`; raises what is wrong with them, before the stages run."""
    import_quickly("epitransfer.stages.commands.export_products")
    from epitransfer.pipeline.products.exports.files import check_writable  # noqa: PLC0415 - as above
    from epitransfer.stages.commands.export_products import find_destination  # noqa: PLC0415

    uploads = _open_uploads(folder, configuration)
    # Other settings give other files. Without a change, files of another run may be equal, and then they stay.
    is_changed = folder.workflow and digest_json(configuration.overrides) != digest_json(folder.workflow)
    requests = _list_requests(folder, configuration)
    for request in requests:
        request.format.check_installed()
        check_writable(request.to)
        destination = find_destination(folder, request)
        try:
            destination.check()
            if uploads and is_changed:
                uploads.check(destination.list_whole_files())
        except UsageError as error:
            is_outside = not Path(error.where).is_relative_to(folder.root.resolve())
            # A season chooses the folder of each flight itself.
            if error.code == "E-EXPORT-04" and is_outside and not (configuration.source and configuration.source.card):
                error.hint += (
                    ". If it is of another run, deliver into RUN/exports: epitransfer run --set export.folder=none"
                )
            raise
    return requests


def describe_earlier_deliveries(folder: RunFolder, *, with_site: bool = False) -> list[str]:
    """A warning, if files of an earlier map are left that the workflow no longer lists. `sites` renews its own."""
    from epitransfer.stages.engine.workflow import find_configuration  # noqa: PLC0415 - as above

    config = find_configuration(folder).sections.get("export") or ExportConfig()
    listed = [config.locate(file, folder.root) for file in config.files]
    urls = [f"{(config.folder or '').rstrip('/')}/{file.to}" for file in config.files]
    left = list_earlier_deliveries(folder, digest_points(folder), [*listed, *urls])
    if left and not with_site:
        from epitransfer.pipeline.products.report.web_list import SITE  # noqa: PLC0415

        left = [one for one in left if Path(one).parts[-2:] != (folder.root.name, SITE)]
    names = ", ".join(left)
    return [f"these files show an earlier map; delete them, or list them in [export] again: {names}"] if left else []


def check_export_formats(folder: RunFolder, configuration: Configuration) -> None:
    """What `check_exports` can tell without the place of the files."""
    for request in _list_requests(folder, configuration):
        request.format.check_installed()


def _list_requests(folder: RunFolder, configuration: Configuration) -> list[ExportRequest]:
    config = configuration.sections["export"]
    requests: list[ExportRequest] = []
    for file in config.files:
        refuse_url(file.to, "give export.folder the URL, and each file only its name")
        to = config.locate(file, folder.root)
        # The outline of the site is no pile, and a lens has no place.
        is_map = find_format(to, file.product).kind not in (FormatKind.VOLUMES, FormatKind.CAMERA, FormatKind.PAIR)
        area = file.area or (config.area if is_map else None)
        request = check_request(folder.root, file.model_copy(update={"to": str(to), "area": area}), renews=True)
        if (needed := request.row.stage) not in configuration.sections:
            raise UsageError(
                "E-EXPORT-14", f"{file.to} needs the stage {needed}", hint=f"add a section [{needed}] to the workflow"
            )
        if request.product is Product.CAMERA and configuration.value("refine.mode") != "flight":
            raise UsageError(
                "E-EXPORT-14", f"{file.to} needs a refined lens", hint="epitransfer run --set refine.mode=flight"
            )
        if any(_uses_name(request, other.to) or _uses_name(other, to) for other in requests):
            raise UsageError("E-EXPORT-14", f"export.files lists {file.to} twice", hint="give each file its own name")
        requests.append(request)
    return requests


def check_export_crs(requests: list[ExportRequest], configuration: Configuration, ingested: Mapping[str, Any]) -> None:
    """Raises an error if the map lacks the unit or the CRS of a file; needs only the facts of ingest."""
    from epitransfer.pipeline.core.facts import IngestFacts  # noqa: PLC0415 - as above
    from epitransfer.pipeline.core.geodesy.enu import LOCAL_WORLD  # noqa: PLC0415
    from epitransfer.pipeline.core.geodesy.map_datum import map_geoid  # noqa: PLC0415
    from epitransfer.pipeline.core.points.reprojection import run_transform  # noqa: PLC0415
    from epitransfer.pipeline.inputs.control_points import with_expected_datum  # noqa: PLC0415

    facts, own = IngestFacts.of(ingested), configuration.value("ingest.crs")
    for request in requests:
        request.check_unit(facts)
    if not any(one.crs for one in requests) or (facts.origin is None and facts.world != LOCAL_WORLD):
        return
    facts = with_expected_datum(configuration.value, facts)
    geoid = configuration.value("ingest.geoid")
    own_crs = run_transform(own, geoid, facts).crs
    crs_by_file: dict[Path, object] = {}

    def check(request: ExportRequest) -> None:
        try:
            crs = run_transform(request.crs, map_geoid(geoid, facts, own_crs), facts).crs if request.crs else own_crs
        except UsageError as error:
            error.where = f"the crs of {request.to.name} in export.files"
            raise
        shared = CRS_FILE.beside(request.to)
        if CRS_FILE in request.format.companions and crs_by_file.setdefault(shared, crs) != crs:
            raise UsageError(
                "E-EXPORT-14", f"export.files needs {shared.name} for two different CRSs",
                hint=f"choose another name for {request.to.name}",
            )  # fmt: skip

    run_checks(*(partial(check, request) for request in requests))


def add_exports(requests: Sequence[ExportRequest], done: dict[Path, Export], plan: RunPlan, *, strict: bool) -> None:
    """Adds the files of a workflow to its plan; each goes into `done` when it is finished.

    A map that is refused, or has too many failed items, gives no files.
    """
    from epitransfer.stages.commands.export_products import Exporter, find_destination  # noqa: PLC0415 - as above
    from epitransfer.stages.engine.workflow import find_failures  # noqa: PLC0415

    def is_allowed() -> bool:
        return not (find_failures(plan.records, plan.configuration) or exporter.judge().refusal)

    def finish(request: ExportRequest, export: Export) -> None:
        if uploads:
            files = find_destination(plan.folder, request).list_whole_files()
            uploads.send(request.to, files, map_key=digest_points(plan.folder))
            export = replace(export, path=uploads.locate(request.to))
        done[request.to] = export

    plan.may_export = is_allowed
    uploads = _open_uploads(plan.folder, plan.configuration)
    exporter = Exporter(plan.folder, plan.executor, strict=strict)
    for request in requests:
        same_crs = [one.to for one in requests if one is not request and one.crs == request.crs]
        exporter.add(plan, request, partial(finish, request), same_crs=same_crs, is_allowed=is_allowed)


def _uses_name(request: ExportRequest, path: Path) -> bool:
    names = request.to, *(one.beside(request.to) for one in request.format.companions)
    return any(name.resolve() == path.resolve() for name in names)
