"""Checks the options of an export before any work."""

from __future__ import annotations

from dataclasses import dataclass, replace
from pathlib import Path

from epitransfer.pipeline.core.errors import UsageError
from epitransfer.pipeline.core.export_settings import (
    LARGEST_CELL_M,
    OWN_PRODUCT,
    SMALLEST_CELL_M,
    ContourInterval,
    ExportFile,
    ExportOptions,
    Index,
    Product,
    ProductOptions,
    SurfaceCut,
    VolumeBase,
    parse_base,
)
from epitransfer.pipeline.core.facts import IngestFacts
from epitransfer.pipeline.core.files.digests import digest_json
from epitransfer.pipeline.core.lengths import check_unit
from epitransfer.pipeline.core.points.class_codes import PointClass, parse_classes
from epitransfer.pipeline.core.progress import say
from epitransfer.pipeline.products.exports.formats import ExportFormat, FormatKind, find_format
from epitransfer.pipeline.quality.verdict import Judgement
from epitransfer.stages.commands.export_needs import MOSAICS, ProductRow, find_row
from epitransfer.stages.engine.run_folder import RunFolder, output_name


class ExportRequest(ExportOptions):
    """An `ExportFile` whose texts are parsed, and whose options fit together."""

    to: Path
    product: Product
    interval: ContourInterval | None
    area: Path | None  # a file of outlines
    base: VolumeBase | None  # of volumes
    index: Index | None
    classes: tuple[PointClass, ...]  # of the points to write; none for all
    surfaces: tuple[SurfaceCut, ...]  # that `[accept]` tests for this file
    overwrite: bool
    renews: bool  # as in `Provenance`

    @property
    def format(self) -> ExportFormat:
        """Its row in the table of formats."""
        return find_format(self.to, self.product)

    @property
    def row(self) -> ProductRow:
        """Its row in the table of products."""
        return find_row(self.product, self.format.kind)

    @property
    def needed_products(self) -> dict[Product, ProductOptions]:
        """The products of its row, with the options that their stages must run with."""
        if self.format.has_classes:
            # A point has one class, whatever CRS, area or quality is asked for.
            return dict.fromkeys(self.row.products, OWN_PRODUCT)
        # The VARI is computed from the colours.
        needed = (
            Product.ORTHOPHOTO if one is Product.INDEX and self.index is Index.VARI else one
            for one in self.row.products
        )
        return {one: self._choose_options(one) for one in needed}

    def _choose_options(self, product: Product) -> ProductOptions:
        options = ProductOptions(self.crs, self.max_quality)
        if product is self.product is Product.MESH:
            # It lies in the local frame, and its writers convert it.
            options = replace(options, crs=None, cell_m=self.cell, has_levels=self.format.has_levels)
        elif product in MOSAICS:
            index = self.index if product is Product.INDEX else None
            options = replace(options, cell_m=self.cell, lossless=self.lossless, values=product, index=index)
        # The run keeps its own products whole. Others serve only their exports.
        return options if options == OWN_PRODUCT else replace(options, area=self.area)

    def check_unit(self, facts: IngestFacts) -> None:
        """Raises an error if the file needs metres, and the map has no unit."""
        if self.row.needs_unit:
            check_unit(facts, f"the export of the {self.product}", self.to)
        if self.classes:
            check_unit(facts, "--classes", self.to)
        if self.max_sigma:
            check_unit(facts, "--max-sigma", self.to)
        if self.crs and self.crs.strip().lower() not in ("auto", "local"):
            check_unit(facts, "--crs", self.to)


@dataclass(frozen=True, slots=True)
class Export:
    """A file that was written."""

    path: Path | str  # a text is a URL
    product: Product
    summary: str
    verdict: Judgement | None = None


def check_request(run: Path, file: ExportFile, *, overwrite: bool = False, renews: bool = False) -> ExportRequest:
    """The request for a file; raises a UsageError if an option is invalid or has no meaning for the product."""
    to = Path(file.to)
    index = file.index and file.index.lower()
    check_destination(run, to)
    interval = None if file.interval is None else ContourInterval.parse(file.interval)
    named = file.product or (Product.INDEX if index else None)
    export_format = find_format(to, named)
    product = named or export_format.products[0]
    options = find_row(product, export_format.kind).options
    if file.area and product is Product.CAMERA:
        say("note: --area changes nothing in a lens")
    parsed = {
        "to": to,
        "product": product,
        "interval": interval,
        "area": Path(file.area) if file.area else None,
        "base": parse_base(file.base) if "base" in options else None,
        "index": Index(index if index in list(Index) else Index.NDVI) if "index" in options else None,
        "classes": () if file.classes is None else parse_classes(file.classes),
        "surfaces": tuple(file.surfaces),
    }
    request = ExportRequest.model_construct(**(dict(file) | parsed), overwrite=overwrite, renews=renews)
    _check_options(request, dict(file) | {"index": index, "area": request.area})
    _check_inputs(request)
    return request


def _check_options(request: ExportRequest, given: dict[str, object]) -> None:
    product, export_format = request.product, request.format
    uses = ExportFile.describe_uses(product)
    has_own_crs = export_format.kind is FormatKind.TILES or export_format.has_levels
    checks = (
        ("crs", product is not Product.WEBMAP, "no --crs: a web map has that of the run, which ingest.crs sets"),
        ("crs", not has_own_crs, f"no --crs: a {request.to.suffix} file always has the same one"),
        ("max_quality", request.max_quality in range(1, 5), "1 (only the best points) to 4 (all)"),
        ("max_sigma", (request.max_sigma or 0.0) > 0.0, "metres above 0"),
        *((name, name in request.row.options, text) for name, text in uses.items()),
        ("cell", SMALLEST_CELL_M <= (request.cell or 0.0) <= LARGEST_CELL_M, "metres above 0, at most 1000"),
        ("crs", not isinstance(request.base, Path), "no CRS with a GeoTIFF as base: that of the file is used"),
        ("area", request.area is not None, "a file with an outline around each pile"),
        ("index", given["index"] in list(Index), ", ".join(Index)),
        ("max_depth", (request.max_depth or 0.0) > 0.0, "metres above 0"),
        ("plain", export_format.can_be_plain, uses["plain"]),
    )
    if product is Product.VOLUMES:
        given = given | {"area": request.area or "none"}
    for name, is_valid, expected in checks:
        if given[name] is not None and given[name] is not False and not is_valid:
            raise UsageError(
                "E-EXPORT-11", f"invalid --{name.replace('_', '-')}", where=str(request.to), found=str(given[name]),
                expected=expected,
            )  # fmt: skip
    if request.crs is not None and request.crs.strip().lower() not in ("auto", "local"):
        from epitransfer.pipeline.core.geodesy.crs import parse_crs  # noqa: PLC0415 - slow, and `--help` does not need it

        parse_crs(request.crs, f"--crs of {request.to.name}")


def _check_inputs(request: ExportRequest) -> None:
    """Reads the outlines and the header of a base, so that a workflow fails before its stages."""
    if request.area:
        from epitransfer.pipeline.inputs.readers.text.outlines import read_outlines  # noqa: PLC0415 - slow, as above

        read_outlines(request.area)
        if request.to.exists() and request.to.samefile(request.area):
            raise UsageError(
                "E-EXPORT-41", "the export would replace its own outlines", where=str(request.to),
                hint="choose another name",
            )  # fmt: skip
    if isinstance(request.base, Path):
        from epitransfer.pipeline.inputs.readers.lidar.height_rasters import read_raster_crs  # noqa: PLC0415

        read_raster_crs(request.base)


def digest_points(folder: RunFolder) -> str:
    """Tells the maps of a run apart: by their sparse and dense points."""
    outputs = [(folder.stage_record(name) or {}).get("outputs", {}) for name in ("fuse", "dense")]
    return digest_json([one[name]["sha256"] for one in outputs for name in ("points", "dense") if name in one])


def check_destination(run: Path, to: Path) -> None:
    """Refuses a destination among the outputs of any run: stages replace their folders."""
    from epitransfer.stages.engine.registry import STAGES  # noqa: PLC0415

    own = {
        "manifest.json",
        *(output_name(name) for stage in STAGES.values() for name in stage.outputs),
    }
    place = to.parent.resolve() / to.name
    for folder in place.parents:
        if folder == run.resolve() or (folder / "manifest.json").exists():
            inside = place.relative_to(folder)
            name = next((one for one in own if inside.is_relative_to(one)), inside.parts[0])
            if name in own or name.startswith("."):
                raise UsageError(
                    "E-EXPORT-06",
                    f"cannot export into {name}: the next run would replace the file",
                    where=str(to),
                    expected="a path outside the results of the run",
                    hint=f"--to {folder.parent / to.name}",
                )
