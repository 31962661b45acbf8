"""Checks the options of an export before any work."""

from __future__ import annotations

from collections.abc import Sequence
from dataclasses import dataclass
from pathlib import Path

from epitransfer.pipeline.core.errors import UsageError
from epitransfer.pipeline.core.export_settings import (
    LARGEST_CELL_M,
    SMALLEST_CELL_M,
    ContourInterval,
    Index,
    Product,
    VolumeBase,
    parse_base,
)
from epitransfer.pipeline.core.facts import IngestFacts
from epitransfer.pipeline.core.lengths import check_unit
from epitransfer.pipeline.core.points.class_codes import PointClass, parse_classes
from epitransfer.pipeline.core.progress import say
from epitransfer.pipeline.products.exports.formats import ExportFormat, FormatKind, find_format
from epitransfer.pipeline.quality.verdict import Judgement
from epitransfer.stages.engine.run_folder import output_name

NO_MAPS = (Product.CAMERA, Product.REPORT, Product.PAIR)
_WITHOUT_UNIT = (Product.POINTS, Product.DENSE, Product.MESH, *NO_MAPS)


@dataclass(frozen=True, slots=True)
class ExportRequest:
    """One file to write, with options that fit together."""

    to: Path
    product: Product
    crs: str | None
    cell_m: float | None
    interval: ContourInterval | None
    max_quality: int | None
    area: Path | None = None  # a file of outlines
    base: VolumeBase | None = None  # of volumes
    lossless: bool = False
    index: Index | None = None
    classes: tuple[PointClass, ...] = ()  # of the points to write; none for all
    with_photos: bool = False  # of a web map
    max_depth_m: float | None = None  # of depth maps
    plain: bool = False  # a LAS or LAZ file without extra bytes
    pair: str | None = None  # its id; None for a typical one
    max_sigma_m: float | None = None  # of the heights of the points to write

    @property
    def format(self) -> ExportFormat:
        """Its row in the table of formats."""
        return find_format(self.to, self.product)

    @property
    def is_raster(self) -> bool:
        """Whether the file is a raster."""
        return self.format.kind is FormatKind.RASTER

    @property
    def is_model(self) -> bool:
        """Whether it is a folder with a COLMAP model."""
        return self.format.kind is FormatKind.MODEL

    def check_unit(self, facts: IngestFacts) -> None:
        """Raises an error if the file needs metres, and the map has no unit. A GIS would measure a raster in metres."""
        if self.product not in _WITHOUT_UNIT:
            check_unit(facts, f"the export of the {self.product}", self.to)
        if self.classes:
            check_unit(facts, "--classes", self.to)
        if self.max_sigma_m:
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


def check_request(
    run: Path,
    to: Path,
    product: str | None,
    crs: str | None,
    cell_m: float | None,
    interval: float | str | None,
    max_quality: int | None,
    *,
    area: Path | None = None,
    base: str | float | None = None,
    lossless: bool = False,
    index: str | None = None,
    classes: str | int | Sequence[int] | None = None,
    with_photos: bool = False,
    max_depth: float | None = None,
    plain: bool = False,
    pair: str | None = None,
    max_sigma: float | None = None,
) -> ExportRequest:
    """The request with these options; raises a UsageError if one is invalid or has no meaning for the product."""
    check_destination(run, to)
    product, index = product or (index and Product.INDEX), index and index.lower()
    levels = None if interval is None else ContourInterval.parse(interval)
    usual = find_format(to, product).products[0]
    chosen = Product(product or usual)
    is_volumes = chosen is Product.VOLUMES
    is_site = chosen is Product.WEBMAP
    if area and chosen is Product.CAMERA:
        say("note: --area changes nothing in a lens")
    request = ExportRequest(
        to, chosen, crs, cell_m, levels, max_quality, area, parse_base(base) if is_volumes else None, lossless,
        Index(index if index in list(Index) else Index.NDVI) if chosen is Product.INDEX or is_site else None,
        () if classes is None else parse_classes(classes),
        with_photos=with_photos, max_depth_m=max_depth, plain=plain, pair=pair, max_sigma_m=max_sigma,
    )  # fmt: skip
    contours, is_map = request.product is Product.CONTOURS, request.product not in NO_MAPS
    is_tiles = request.format.kind is FormatKind.TILES
    has_cells = request.is_raster or contours or is_tiles or is_site or chosen in (Product.MESH, Product.SEAMLINES)
    is_photo = chosen is Product.ORTHOPHOTO and to.suffix.lower() in (".tif", ".tiff")
    takes_classes = request.format.has_classes and chosen is not Product.TERRAIN
    checks = (
        ("--cell", cell_m, has_cells, "this option only for a .tif file, tiles, a mesh, contours or seamlines"),
        ("--crs", crs, not is_site, "no --crs: a web map has that of the run, which ingest.crs sets"),
        (
            "--crs",
            crs,
            not (is_tiles or request.format.has_levels),
            f"no --crs: a {to.suffix} file always has the same one",
        ),
        ("--cell", cell_m, SMALLEST_CELL_M <= (cell_m or 0.0) <= LARGEST_CELL_M, "metres above 0, at most 1000"),
        ("--interval", interval, contours or is_site, "this option only with --product contours"),
        ("--max-quality", max_quality, max_quality in range(1, 5), "1 (only the best points) to 4 (all)"),
        ("--max-quality", max_quality, is_map, f"this option only for a map, not for the {request.product}"),
        ("--max-sigma", max_sigma, (max_sigma or 0.0) > 0.0, "metres above 0"),
        ("--max-sigma", max_sigma, request.format.kind is FormatKind.POINTS, "this option only for a format of points"),
        ("--crs", crs, is_map, f"this option only for a map, not for the {request.product}"),
        ("--crs", crs, not isinstance(request.base, Path), "no CRS with a GeoTIFF as base: that of the file is used"),
        ("--area", area or "none", area or not is_volumes, "a file with an outline around each pile"),
        ("--base", base, is_volumes, "this option only with --product volumes"),
        ("--index", index, chosen is Product.INDEX or is_site, "this option only with --product index"),
        ("--index", index, index in list(Index), ", ".join(Index)),
        ("--classes", classes, takes_classes, "this option only with --product points or dense, in a format of points"),
        ("--lossless", lossless or None, is_photo, "this option only for the orthophoto in a .tif file"),
        ("--max-depth", max_depth, chosen is Product.DEPTHS, "this option only with --product depths"),
        ("--max-depth", max_depth, (max_depth or 0.0) > 0.0, "metres above 0"),
        (
            "--plain",
            plain or None,
            request.format.can_be_plain,
            "this option only for a .las or .laz file, not for COPC",
        ),
        ("--pair", pair, chosen is Product.PAIR, "this option only with --product pair"),
        ("--area", area, chosen is not Product.PAIR, "no area for a pair: it shows whole photos"),
        ("--with-photos", with_photos or None, is_site, "this option only with --product webmap"),
    )
    for option, value, valid, expected in checks:
        if value is not None and not valid:
            raise UsageError("E-EXPORT-11", f"invalid {option}", where=str(to), found=str(value), expected=expected)
    if crs is not None and crs.strip().lower() not in ("auto", "local"):
        from epitransfer.pipeline.core.geodesy.crs import parse_crs  # noqa: PLC0415 - slow, and `--help` does not need it

        parse_crs(crs, f"--crs of {to.name}")
    _check_inputs(request)
    return request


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
