"""Which products an export reads, and with which options their stages must run."""

from __future__ import annotations

from dataclasses import replace

from epitransfer.pipeline.core.export_settings import OWN_PRODUCT, Index, Product, ProductOptions
from epitransfer.stages.commands.export_requests import ExportRequest

MOSAICS = (Product.ORTHOPHOTO, Product.BANDS, Product.INDEX, Product.TEMPERATURE)
"""The products of the stage `orthophoto`."""


def find_stage(product: Product) -> str:
    """The stage that makes a product."""
    return "orthophoto" if product in MOSAICS else product.value


def list_needed_products(request: ExportRequest) -> dict[Product, ProductOptions]:
    """The products of stages that a file is cut, converted or copied from."""
    product = request.product
    if product is Product.WEBMAP:
        # Heights and the model keep their cells.
        default = replace(request, cell_m=None)
        unused = (Product.BANDS, Product.INDEX) if request.index is Index.VARI else (Product.BANDS,)
        mosaics: dict[Product, ProductOptions] = {
            one: _choose_options(request, one) for one in MOSAICS if one not in unused
        }
        others = (Product.SURFACE, Product.TERRAIN, Product.CLASSES, Product.MESH)
        return mosaics | {one: _choose_options(default, one) for one in others}
    if request.format.has_classes:
        # A point has one class, whatever CRS, area or quality is asked for.
        return {Product.CLASSES: OWN_PRODUCT}
    if product is Product.REPORT or request.index is Index.VARI:
        needed = [Product.SURFACE, Product.ORTHOPHOTO]
    elif product in (Product.SURFACE, Product.TERRAIN, *MOSAICS):
        # The surface knows the outline of the site.
        needed = [Product.SURFACE, product]
    elif product is Product.HEIGHTS:
        needed = [Product.SURFACE, Product.TERRAIN]
    elif product in (Product.CLASSES, Product.BUILDINGS):
        needed = [Product.CLASSES]
    elif product is Product.SEAMLINES:
        needed = [Product.ORTHOPHOTO]
    elif product is Product.CONTOURS:
        needed = [Product.TERRAIN]
    else:
        needed = [product] if product is Product.MESH else []
    return {one: _choose_options(request, one) for one in needed}


def _choose_options(request: ExportRequest, product: Product) -> ProductOptions:
    options = ProductOptions(request.crs, request.max_quality)
    if product is Product.MESH:
        # It lies in the local frame, and its writers convert it.
        options = replace(options, crs=None, cell_m=request.cell_m, has_levels=request.format.has_levels)
    elif product in MOSAICS:
        index = request.index if product is Product.INDEX else None
        options = replace(options, cell_m=request.cell_m, lossless=request.lossless, values=product, index=index)
    # The run keeps its own products whole. Others serve only their exports.
    return options if options == OWN_PRODUCT else replace(options, area=request.area)
