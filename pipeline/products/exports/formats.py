"""The table of export formats. A new format needs one row here, and its writer."""

from __future__ import annotations

from collections.abc import Iterable, Mapping, Sequence
from dataclasses import dataclass, field
from enum import Enum
from functools import partial
from pathlib import Path
from typing import Any

from epitransfer.pipeline.core.errors import UsageError
from epitransfer.pipeline.core.export_settings import Product
from epitransfer.pipeline.core.extras import EXTRAS
from epitransfer.pipeline.core.workers.executors import import_quickly
from epitransfer.pipeline.products.exports.file_names import portable_stem


class FormatKind(Enum):
    """What a file holds; the value is its name in the help."""

    POINTS = "Points"
    MODEL = "A folder with a COLMAP model"
    RASTER = "Rasters"
    TILES = "The orthophoto in tiles"
    MESH = "A textured mesh"
    LINES = "Contours, buildings and seamlines"
    VOLUMES = "Volumes"
    CAMERA = "The lens"
    REPORT = "The report"
    PAIR = "A pair of photos"
    SITE = "With --product webmap"
    DEPTHS = "With --product depths"


@dataclass(frozen=True, slots=True)
class Companion:
    """A file beside an export, with the same stem."""

    suffix: str
    meaning: str
    is_needed: bool = True  # if not, the export also works when a file of the user has this name
    is_portable: bool = False  # the export names it, so its name has no spaces or special characters

    def beside(self, path: Path) -> Path:
        """Its path for an exported file."""
        return (
            path.with_name(portable_stem(path.stem) + self.suffix)
            if self.is_portable
            else path.with_suffix(self.suffix)
        )


# Its content is `prj_text`. GDAL reads it beside a CSV file, but not beside a DXF file.
CRS_FILE = Companion(".prj", "the CRS")
STYLE_FILE = Companion(".qml", "the style for QGIS", is_needed=False)
SIGMA_FILE = Companion(".sigma.tif", "the sigmas")
MATERIAL_FILE = Companion(".mtl", "the materials", is_portable=True)
VERDICT_FILE = Companion(".verdict.json", "the verdict", is_needed=False)


@dataclass(frozen=True, slots=True)
class ExportFormat:
    """One way to write products. The writers of one product and kind take the same arguments; all take `verdict`."""

    suffixes: tuple[str, ...]
    kind: FormatKind
    products: tuple[Product, ...]  # the first is the default
    writer: str  # "module:function" in `products`, so that checks and `--help` import no writer
    options: Mapping[str, object] = field(default_factory=dict, hash=False)  # more arguments of the writer
    companions: tuple[Companion, ...] = ()
    has_classes: bool = False  # the writer takes `classify`
    extra: str | None = None  # the key in `EXTRAS` of the packages that the writer needs
    has_levels: bool = False  # of detail, in many files on the globe; so the size of the site does not limit the detail
    takes_work: bool = False  # the writer of points takes `work`
    can_be_plain: bool = False  # the writer of points takes `plain`

    def fits(self, path: Path) -> bool:
        """Whether a file has one of the suffixes."""
        return bool(path.suffix) and path.name.lower().endswith(self.suffixes)

    def check_installed(self) -> None:
        """Raises a ModuleNotFoundError if an optional package is missing."""
        for module in EXTRAS[self.extra].modules if self.extra else ():
            import_quickly(module)

    @property
    def module(self) -> str:
        """That of the writer, for `import`."""
        return f"epitransfer.pipeline.products.{self.writer.partition(':')[0]}"

    def write(self, *arguments: object, **named: object) -> Any:
        """Imports the writer and calls it."""
        writer = getattr(import_quickly(self.module), self.writer.partition(":")[2])
        return writer(*arguments, **self.options, **named)


# Of the terrain, these formats get the points on the ground.
_points = partial(
    ExportFormat, kind=FormatKind.POINTS, products=(Product.POINTS, Product.DENSE, Product.TERRAIN), has_classes=True
)
_las = partial(_points, writer="exports.las:write_las", takes_work=True, can_be_plain=True)
_geotiff = partial(ExportFormat, (".tif", ".tiff"), FormatKind.RASTER)
_mesh = partial(ExportFormat, kind=FormatKind.MESH, products=(Product.MESH,))
_contours = partial(ExportFormat, kind=FormatKind.LINES, products=(Product.CONTOURS,))
_buildings = partial(ExportFormat, kind=FormatKind.LINES, products=(Product.BUILDINGS,))
_seamlines = partial(ExportFormat, kind=FormatKind.LINES, products=(Product.SEAMLINES,))
_volumes = partial(ExportFormat, kind=FormatKind.VOLUMES, products=(Product.VOLUMES,))

FORMATS = (
    _points((".copc.laz",), writer="exports.las:write_copc", extra="gis"),
    _las((".laz",), options={"compressed": True}),
    _las((".las",), options={"compressed": False}),
    _points((".ply",), writer="exports.point_files:write_ply", companions=(CRS_FILE,)),
    _points((".gpkg",), writer="exports.geopackage:write_gpkg"),
    _points((".csv",), writer="exports.point_files:write_csv", companions=(CRS_FILE, VERDICT_FILE)),
    _points((".parquet",), writer="exports.point_files:write_parquet"),
    ExportFormat((".colmap",), FormatKind.MODEL, (Product.POINTS,), "exports.colmap_model:write_colmap_model"),
    _geotiff((Product.SURFACE,), "rasters.surface:write_surface", companions=(STYLE_FILE,)),
    _geotiff((Product.TERRAIN,), "rasters.terrain:write_terrain", companions=(STYLE_FILE,)),
    _geotiff((Product.HEIGHTS,), "classes.rasters:write_heights", companions=(STYLE_FILE,)),
    _geotiff((Product.CLASSES,), "classes.rasters:write_classes", companions=(STYLE_FILE,)),
    _geotiff((Product.ORTHOPHOTO,), "rasters.ortho.orthophoto:write_orthophoto", companions=(SIGMA_FILE,)),
    _geotiff((Product.BANDS,), "exports.band_maps:write_bands"),
    _geotiff((Product.INDEX,), "exports.band_maps:write_bands", companions=(STYLE_FILE,)),
    _geotiff((Product.TEMPERATURE,), "exports.temperature_map:write_temperature", companions=(STYLE_FILE, SIGMA_FILE)),
    ExportFormat((".kmz",), FormatKind.TILES, (Product.ORTHOPHOTO,), "exports.map_tiles:write_kmz"),
    ExportFormat((".mbtiles",), FormatKind.TILES, (Product.ORTHOPHOTO,), "exports.map_tiles:write_mbtiles"),
    _mesh((".glb",), writer="exports.gltf:write_gltf"),
    _mesh((".obj",), writer="exports.wavefront:write_obj", companions=(MATERIAL_FILE,)),
    _mesh((".json",), writer="exports.tileset:write_tileset", has_levels=True),
    _volumes((".csv",), writer="measuring.volume_tables:write_volumes_csv", companions=(VERDICT_FILE,)),
    _volumes((".gpkg",), writer="measuring.volume_tables:write_volumes_gpkg"),
    _contours((".gpkg",), writer="exports.contours:write_contours_gpkg"),
    _contours((".dxf",), writer="exports.contours:write_contours_dxf", companions=(CRS_FILE,)),
    _buildings((".gpkg",), writer="exports.buildings:write_buildings_gpkg"),
    _buildings((".dxf",), writer="exports.buildings:write_buildings_dxf", companions=(CRS_FILE,)),
    _seamlines((".gpkg",), writer="exports.seamlines:write_seamlines_gpkg"),
    _seamlines((".dxf",), writer="exports.seamlines:write_seamlines_dxf", companions=(CRS_FILE,)),
    ExportFormat((".yaml", ".yml"), FormatKind.CAMERA, (Product.CAMERA,), "exports.lens_file:write_lens_file"),
    ExportFormat((".pdf",), FormatKind.REPORT, (Product.REPORT,), "report.pdf:write_pdf", extra="pdf"),
    ExportFormat((".png",), FormatKind.PAIR, (Product.PAIR,), "report.pair_picture:write_pair_picture"),
)
"""A file gets the first row that fits its name and takes the product."""

WEB_MAP = ExportFormat((), FormatKind.SITE, (Product.WEBMAP,), "report.web_map:write_web_map", extra="webmap")
"""A folder with any name."""
_DEPTH_IMAGES = ExportFormat((), FormatKind.DEPTHS, (Product.DEPTHS,), "exports.sparse_depths:write_depth_images")


def find_format(path: Path, product: str | None = None) -> ExportFormat:
    """The format of a file; raises a UsageError if the product is unknown or has no such format."""
    if product == Product.WEBMAP:
        return WEB_MAP
    if product == Product.DEPTHS:
        return _DEPTH_IMAGES
    among: Sequence[ExportFormat] = FORMATS
    if product is not None:
        if product not in list(Product):
            raise UsageError("E-EXPORT-11", "unknown product", found=str(product), expected=", ".join(Product))
        # The formats made for this product come first: the hint names one.
        wanted = Product(product)
        among = sorted((one for one in among if wanted in one.products), key=lambda one: one.products[0] != wanted)
    for one in among:
        if one.fits(path):
            return one
    known = list_suffixes(among)
    raise UsageError(
        "E-EXPORT-01", "unknown export format" + (f" for {product}" if product else ""), where=str(path),
        found=path.suffix or "no suffix", expected=", ".join(known),
        hint=f"--to {path.parent / (path.stem or 'map')}{known[0].removeprefix('.copc')}",
    )  # fmt: skip


def list_suffixes(formats: Iterable[ExportFormat]) -> list[str]:
    """The suffixes of these formats, each once."""
    return list(dict.fromkeys(suffix for one in formats for suffix in one.suffixes))


def describe_formats() -> str:
    """All suffixes by kind, for the help."""
    return " ".join(
        f"{kind.value}: {', '.join(list_suffixes(one for one in FORMATS if one.kind is kind)) or 'a folder'}."
        for kind in FormatKind
    )
