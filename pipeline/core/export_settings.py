"""What an export is asked to write: on the command line, in Python, or in the section `[export]` of a workflow."""

from __future__ import annotations

import math
import re
from dataclasses import dataclass
from enum import StrEnum
from pathlib import Path
from typing import Any, NamedTuple

from pydantic import BaseModel, ConfigDict, Field

from epitransfer.pipeline.core.errors import UsageError

SMALLEST_CELL_M = 1e-6
LARGEST_CELL_M = 1e3


class Product(StrEnum):
    """What can be exported."""

    POINTS = "points"
    DENSE = "dense"
    SURFACE = "surface"
    TERRAIN = "terrain"
    HEIGHTS = "heights"
    CLASSES = "classes"
    ORTHOPHOTO = "orthophoto"
    BANDS = "bands"
    INDEX = "index"
    TEMPERATURE = "temperature"
    CONTOURS = "contours"
    BUILDINGS = "buildings"
    SEAMLINES = "seamlines"
    MESH = "mesh"
    VOLUMES = "volumes"
    CAMERA = "camera"
    REPORT = "report"
    WEBMAP = "webmap"
    DEPTHS = "depths"
    PAIR = "pair"

    @classmethod
    def _missing_(cls, value: object) -> Product | None:
        """Takes any letter case."""
        return cls.__members__.get(str(value).upper())


class Index(StrEnum):
    """The vegetation indices."""

    NDVI = "ndvi"
    NDRE = "ndre"
    GNDVI = "gndvi"
    VARI = "vari"  # of colour photos


@dataclass(frozen=True, slots=True)
class ProductOptions:
    """How a product differs from the run's own. With any option, its stage runs in a temporary folder."""

    crs: str | None = None
    max_quality: int | None = None
    area: Path | None = None  # a file of outlines; nothing beyond them is needed
    cell_m: float | None = None
    lossless: bool = False
    values: Product = Product.ORTHOPHOTO  # what a mosaic shows: also bands, an index or temperatures
    index: Index | None = None
    has_levels: bool = False  # a mesh for levels of detail, so that the size of the site does not limit its own

    @property
    def of_surface(self) -> ProductOptions:
        """Those of the surface that the product is made on."""
        return ProductOptions(self.crs, self.max_quality, self.area) if self.crs or self.max_quality else OWN_PRODUCT


OWN_PRODUCT = ProductOptions()


class SurfaceCut(NamedTuple):
    """What decides the heights of a delivered surface or terrain."""

    product: Product  # one of these two
    cell_m: float | None
    max_quality: int | None


@dataclass(frozen=True, slots=True)
class ContourInterval:
    """The difference in height between contours."""

    size: float
    in_feet: bool = False

    @classmethod
    def parse(cls, given: float | str) -> ContourInterval:
        """From metres, or from a text such as "0.5", "0.5m" or "2ft"."""
        found = re.fullmatch(r"(\d*\.?\d+(?:e-?\d+)?) ?(m|ft)?", str(given).strip().lower()[:40])
        if not found or not 0.0 < float(found[1]) < math.inf:
            raise UsageError(
                "E-EXPORT-11", "invalid --interval", found=str(given), expected="metres above 0, or feet such as 2ft"
            )
        return cls(float(found[1]), found[2] == "ft")


class GroundBase(StrEnum):
    """The bases of a volume that come from the ground around its outline."""

    PLANE = "plane"
    OUTLINE = "outline"
    LOWEST = "lowest"


VolumeBase = GroundBase | float | Path
"""What a volume is measured from: the ground, a height in the CRS of the map, or a raster of heights."""


def parse_base(given: str | float | Path | None) -> VolumeBase | None:
    """From a word, a number or the name of a file. With None, each outline has its own."""
    if given is None:
        return None
    text = str(given).strip()
    if text.lower() in list(GroundBase):
        return GroundBase(text.lower())
    if re.fullmatch(r"[-+]?\d{0,6}\.?\d+", text):
        return float(text)
    if re.search(r"\.[A-Za-z]\w+$", text):
        return Path(text).expanduser()
    raise UsageError(
        "E-VOLUME-03", "invalid --base", found=text,
        expected=f"{', '.join(GroundBase)}, a height such as 102.5, or a raster of heights such as design.tif",
    )  # fmt: skip


class TemperatureConfig(BaseModel):
    """How thermal photos become temperatures, in the export and in the report. By default, as each photo says."""

    model_config = ConfigDict(extra="forbid", frozen=True, allow_inf_nan=False)

    emissivity: float | None = Field(default=None, ge=0.1, le=1.0, description="Emissivity of the ground (1)")
    reflected_c: float | None = Field(
        default=None, ge=-100.0, le=500.0, description="Apparent temperature of the sky that the ground reflects (°C)"
    )
    air_c: float | None = Field(default=None, ge=-60.0, le=80.0, description="Temperature of the air (°C)")
    distance_m: float | None = Field(
        default=None, ge=0.0, le=2000.0, description="Distance from the camera to the ground, for what air absorbs (m)"
    )
    humidity_percent: float | None = Field(
        default=None, ge=0.0, le=100.0, description="Relative humidity; only for FLIR's JPEGs (%)"
    )
    tiff_scale: float | None = Field(
        default=None, gt=0.0, description="Degrees per unit of a TIFF's values; default: from its tags or values (K)"
    )
    tiff_offset_c: float | None = Field(
        default=None, description="Temperature of the value 0 in a TIFF: -273.15 for kelvins; default: 0 (°C)"
    )
    correct_drift: bool = Field(
        default=True, description="Remove the offset of each photo and the falloff to the corners, found in overlaps"
    )


def _option(only: str, *, default: bool | None = None, **extra: Any) -> Any:
    """A field of an export. `only` is what an error expects, if the option means nothing for a product."""
    return Field(default=default, json_schema_extra={"only": only, **extra})


class ExportOptions(BaseModel):
    """The options of an export that are used as they are given. Lengths are metres."""

    model_config = ConfigDict(extra="forbid", frozen=True, allow_inf_nan=False)

    cell: float | None = _option("this option only for a .tif file, tiles, a mesh, contours or seamlines")
    crs: str | None = _option("this option only for a map, not for the {product}")
    max_quality: int | None = _option("this option only for a map, not for the {product}")
    max_sigma: float | None = _option("this option only for a format of points")
    lossless: bool = _option("this option only for the orthophoto in a .tif file", default=False)
    with_photos: bool = _option("this option only with --product webmap", default=False)
    max_depth: float | None = _option("this option only with --product depths")
    plain: bool = _option("this option only for a .las or .laz file, not for COPC", default=False)
    pair: str | None = _option("this option only with --product pair")


class ExportFile(ExportOptions):
    """One file with the options of `epitransfer export`: from that command, from Python, or from a workflow."""

    to: str
    product: Product | None = None
    interval: float | str | None = _option("this option only with --product contours")
    area: str | None = _option("no area for a pair: it shows whole photos", path=True)
    base: float | str | None = _option("this option only with --product volumes", path=True, words=list(GroundBase))
    index: str | None = _option("this option only with --product index")
    classes: tuple[int, ...] | int | str | None = _option(
        "this option only with --product points or dense, in a format of points"
    )

    @classmethod
    def describe_uses(cls, product: Product) -> dict[str, str]:
        """For each option, what an error expects if the option means nothing for this product."""
        extras: dict[str, Any] = {name: field.json_schema_extra for name, field in cls.model_fields.items()}
        return {name: extra["only"].format(product=product) for name, extra in extras.items() if extra}

    @property
    def surfaces(self) -> list[SurfaceCut]:
        """The surface and the terrain whose heights the file gives. Points on the ground are tested as points."""
        suffix = Path(self.to).suffix.lower()
        is_raster = suffix in (".tif", ".tiff")
        by_suffix = Product.SURFACE if is_raster else Product.CONTOURS if suffix == ".dxf" else Product.POINTS
        product = self.product or (Product.INDEX if self.index else by_suffix)
        cells_m: dict[Product, dict[Product, float | None]] = {
            Product.SURFACE: {Product.SURFACE: self.cell},
            Product.TERRAIN: {Product.TERRAIN: self.cell} if is_raster else {},
            Product.CONTOURS: {Product.TERRAIN: self.cell},
            Product.HEIGHTS: {Product.SURFACE: self.cell, Product.TERRAIN: None},
            # Its cell is only that of the mosaics.
            Product.WEBMAP: {Product.SURFACE: None, Product.TERRAIN: None},
        }
        return [SurfaceCut(one, cell_m, self.max_quality) for one, cell_m in cells_m.get(product, {}).items()]


class ExportConfig(BaseModel):
    """The files that `epitransfer run` writes after the stages."""

    model_config = ConfigDict(extra="forbid", frozen=True)

    files: tuple[ExportFile, ...] = Field(
        default=(),
        description='Files to write, with the options of `export`: [{to = "map.tif", product = "orthophoto"}, ...]',
    )
    folder: str | None = Field(
        default=None, description="Folder for these files; default: RUN/exports", json_schema_extra={"path": True}
    )
    area: str | None = Field(
        default=None,
        description="File of outlines that all maps are cut to, unless they have an `area` of their own",
        json_schema_extra={"path": True},
    )

    def locate(self, file: ExportFile, run: Path) -> Path:
        """The path of a file on the disk. Of an upload, the run keeps a copy."""
        folder = Path(self.folder) if self.folder and "://" not in self.folder else run / "exports"
        return folder / file.to.replace("\\", "/")

    @property
    def surfaces(self) -> list[SurfaceCut]:
        """The surfaces and terrains in its files."""
        return [cut for file in self.files for cut in file.surfaces]
