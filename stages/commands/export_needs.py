"""One row for each product of `export`: what it needs, which options it takes, and what writes it."""

from __future__ import annotations

from dataclasses import dataclass
from functools import partial
from typing import Any

from epitransfer.pipeline.core.export_settings import Product
from epitransfer.pipeline.core.workers.executors import import_quickly
from epitransfer.pipeline.products.exports.formats import FormatKind

MOSAICS = (Product.ORTHOPHOTO, Product.BANDS, Product.INDEX, Product.TEMPERATURE)
"""The products of the stage `orthophoto`."""


@dataclass(frozen=True, slots=True)
class ProductRow:
    """How a product is exported."""

    writer: str  # "module:function" in `commands`, so that `--help` imports none; it takes an `ExportJob`
    options: tuple[str, ...]  # the fields of `ExportFile` that mean something for it
    products: tuple[Product, ...] = ()  # of stages, which it is cut, converted or copied from
    stage: str = "fuse"  # that a workflow must have
    dense: bool | None = None  # which points it reads; None for the best that the run has
    needs_unit: bool = True  # a GIS would measure it in metres
    opens_points: bool = True  # before the long work, so that an error of the options comes early
    passes_door: bool = True  # what shows why a map is unfit is never refused

    def load_writer(self) -> Any:
        """Imports the writer."""
        module, _, function = self.writer.partition(":")
        return getattr(import_quickly(f"{__package__}.{module}"), function)


_CUT = ("crs", "area", "max_quality")
_CELLS = (*_CUT, "cell")
_POINTS = (*_CUT, "max_sigma", "plain")
_WEB_MAP = ("area", "max_quality", "cell", "interval", "index", "with_photos")
# The surface knows the outline of the site.
_TERRAIN = (Product.SURFACE, Product.TERRAIN)
_ORTHOPHOTO = (Product.SURFACE, Product.ORTHOPHOTO)
_LAYERS = (Product.ORTHOPHOTO, Product.INDEX, Product.TEMPERATURE, *_TERRAIN, Product.CLASSES, Product.MESH)
_points = partial(ProductRow, "export_maps:export_points", (*_POINTS, "classes"), (Product.CLASSES,), needs_unit=False)
_mosaic = partial(ProductRow, "export_maps:export_mosaic")
_of_photos = partial(ProductRow, dense=False, needs_unit=False, opens_points=False)

_ROWS = {
    Product.POINTS: _points(dense=False),
    Product.DENSE: _points(dense=True, stage="dense"),
    Product.SURFACE: ProductRow("export_maps:export_surface", _CELLS, (Product.SURFACE,)),
    Product.TERRAIN: ProductRow("export_maps:export_terrain", _CELLS, _TERRAIN),
    Product.HEIGHTS: ProductRow("export_maps:export_heights", _CELLS, _TERRAIN),
    Product.CLASSES: ProductRow("export_maps:export_classes", _CELLS, (Product.CLASSES,)),
    Product.ORTHOPHOTO: _mosaic((*_CELLS, "lossless"), _ORTHOPHOTO),
    Product.BANDS: _mosaic(_CELLS, (Product.SURFACE, Product.BANDS)),
    Product.INDEX: _mosaic((*_CELLS, "index"), (Product.SURFACE, Product.INDEX)),
    Product.TEMPERATURE: _mosaic(_CELLS, (Product.SURFACE, Product.TEMPERATURE)),
    Product.CONTOURS: ProductRow("export_maps:export_contours", (*_CELLS, "interval"), (Product.TERRAIN,)),
    Product.BUILDINGS: ProductRow("export_maps:export_buildings", _CUT, (Product.CLASSES,)),
    Product.SEAMLINES: ProductRow("export_maps:export_seamlines", _CELLS, (Product.ORTHOPHOTO,)),
    Product.MESH: ProductRow("export_maps:export_mesh", _CELLS, (Product.MESH,), needs_unit=False),
    Product.VOLUMES: ProductRow("export_maps:export_volumes", (*_CUT, "base"), opens_points=False),
    Product.WEBMAP: ProductRow("export_webmap:export_web_map", _WEB_MAP, _LAYERS),
    Product.REPORT: ProductRow("export_report:export_pdf", ("area",), _ORTHOPHOTO, needs_unit=False, passes_door=False),
    Product.DEPTHS: _of_photos("export_photos:export_depths", (*_CUT, "max_depth"), needs_unit=True),
    Product.CAMERA: _of_photos("export_photos:export_camera", ("area",), stage="refine"),
    Product.PAIR: _of_photos("export_photos:export_pair", ("pair",), stage="match", passes_door=False),
}
# In some formats, a product is another thing.
_ROWS_OF_FORMATS = {
    (Product.TERRAIN, FormatKind.POINTS): ProductRow("export_maps:export_ground_points", _POINTS, (Product.CLASSES,)),
    (Product.POINTS, FormatKind.MODEL): _of_photos("export_photos:export_model", _CUT, stage="refine"),
    (Product.ORTHOPHOTO, FormatKind.TILES): ProductRow("export_maps:export_tiles", _CELLS, _ORTHOPHOTO),
}


def find_row(product: Product, kind: FormatKind) -> ProductRow:
    """The row of a product in a kind of format."""
    return _ROWS_OF_FORMATS.get((product, kind), _ROWS[product])


def find_stage(product: Product) -> str:
    """The stage that makes a product."""
    return "orthophoto" if product in MOSAICS else product.value
