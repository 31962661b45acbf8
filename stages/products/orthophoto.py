"""orthophoto: projects the photos on the surface, and joins them into a true orthomosaic."""

from __future__ import annotations

from dataclasses import replace
from pathlib import Path
from typing import Any

import shapely

from epitransfer.pipeline.core.export_settings import OWN_PRODUCT, Product, ProductOptions, TemperatureConfig
from epitransfer.pipeline.core.facts import IngestFacts, OrthophotoFacts
from epitransfer.pipeline.core.files.digests import digest_json
from epitransfer.pipeline.core.files.layout import ORTHOPHOTO_FILE, PRODUCTS
from epitransfer.pipeline.core.flight import Flight
from epitransfer.pipeline.core.geodesy.units import metres_per_unit
from epitransfer.pipeline.core.lengths import check_unit
from epitransfer.pipeline.core.points.geoparquet import PointDataset
from epitransfer.pipeline.core.progress import say, send_messages
from epitransfer.pipeline.core.versions import source_digest
from epitransfer.pipeline.products.exports.formats import SIGMA_FILE, find_format
from epitransfer.pipeline.products.rasters.ortho.kept_tiles import KeptTiles
from epitransfer.pipeline.products.rasters.ortho.mending import PatchOutline
from epitransfer.pipeline.products.rasters.ortho.orthophoto import draw_orthophoto
from epitransfer.pipeline.products.rasters.ortho.sources import SOURCES_FILE
from epitransfer.pipeline.products.settings import OrthophotoConfig
from epitransfer.stages.engine.declared_run import DeclaredRun
from epitransfer.stages.engine.missing_sources import check_photos
from epitransfer.stages.engine.patch_inputs import read_patches
from epitransfer.stages.engine.stage import Context
from epitransfer.stages.engine.surfaces import (
    check_ground,
    load_drawn_points,
    load_mapped_photos,
    load_product_points,
    load_transform,
    open_surface,
)

# Of the map around an area: for what hides it.
_MARGIN_M = 50.0


def run(config: OrthophotoConfig, context: Context, options: ProductOptions = OWN_PRODUCT) -> str:
    """Writes `products/orthophoto`: a cloud-optimised GeoTIFF, and the files beside it."""
    folder = DeclaredRun(context)
    check_unit(folder.facts.ingest, "an orthophoto", folder.root)
    check_ground(folder)
    check_photos(folder)
    path = context.empty_output(PRODUCTS["orthophoto"]) / ORTHOPHOTO_FILE
    messages: list[str] = []
    try:
        with send_messages(messages.append):
            summary = _draw(config, context, options, path)
    finally:
        for message in messages:
            say(message)
    context.record_facts(OrthophotoFacts(messages=messages))
    return summary


def _draw(config: OrthophotoConfig, context: Context, options: ProductOptions, path: Path) -> str:
    folder, cell_m = DeclaredRun(context), options.cell_m or config.cell_m
    whole, points = load_product_points(folder, options, _MARGIN_M)
    flight = load_mapped_photos(folder, "pose_covariances")
    transform = load_transform(folder, whole)
    surface = open_surface(folder, whole, context, options.max_quality)
    cell = cell_m and cell_m / float(metres_per_unit(points.crs)[0])
    if options.values is not Product.ORTHOPHOTO:
        write = find_format(path, options.values).write
        settings = _read_value_settings(context, options)
        return str(
            write(flight, points, transform, path, None, cell, context, folder.cache, surface=surface, **settings)
        )
    drawn = draw_orthophoto(
        flight, points, transform, path, SIGMA_FILE.beside(path), cell, context, folder.cache,
        lossless=options.lossless, surface=surface, sources_path=path.with_name(SOURCES_FILE),
        patches=_load_patches(Path(config.patches), folder, whole, flight, points.area) if config.patches else (),
        kept=_open_kept_tiles(context) if options == OWN_PRODUCT else None, fill_holes=config.fill_holes,
    )  # fmt: skip
    facts = OrthophotoFacts(
        photos=drawn.photos, cell_m=drawn.cell_m, sigma_m=drawn.sigma_m, missing_share=drawn.coverage.missing_share
    )
    context.record_facts(facts)
    return str(drawn)


def _load_patches(
    path: Path, folder: DeclaredRun, whole: PointDataset, flight: Flight, area: shapely.Geometry | None
) -> list[PatchOutline]:
    """The patches in the CRS of the points; with an area, only those that reach into it."""
    own, convert = load_drawn_points(folder, whole)
    patches = [replace(one, polygon=convert(one.polygon)) for one in read_patches(path, own, flight.images)]
    if area is None:
        return patches
    return [replace(one, is_cut=not area.covers(one.polygon)) for one in patches if area.intersects(one.polygon)]


def _open_kept_tiles(context: Context) -> KeptTiles:
    """The tiles of the last orthophoto. A user who asks for an up-to-date one again gets none of them."""
    # Each tile has the patches that touch it in its name.
    parts = {name: value for name, value in {**context.key_parts, **context.read_settings}.items() if name != "sources"}
    kept = KeptTiles(context.cache / "orthophoto", digest_json([parts, source_digest()]))
    if context.is_repeated:
        kept.keep_only(())
    return kept


def _read_value_settings(context: Context, options: ProductOptions) -> dict[str, Any]:
    """What the mosaic of measured values needs."""
    if options.values is Product.TEMPERATURE:
        given = {name: context.setting(f"temperature.{name}") for name in TemperatureConfig.model_fields}
        return {"settings": TemperatureConfig(**{name: one for name, one in given.items() if one is not None})}
    return {
        "panels": context.facts_of(IngestFacts).panels,
        "reflectance": context.setting("ingest.panel_reflectance"),
        "index": options.index,
    }
