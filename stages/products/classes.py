"""classes: tells ground, vegetation and buildings apart, on the surface and the terrain."""

from __future__ import annotations

from pathlib import Path

import shapely

from epitransfer.pipeline.core.errors import EmptyResultError, UsageError
from epitransfer.pipeline.core.export_settings import OWN_PRODUCT, ProductOptions
from epitransfer.pipeline.core.facts import ClassesFacts
from epitransfer.pipeline.core.files.layout import PRODUCTS
from epitransfer.pipeline.core.geodesy.units import metres_per_unit
from epitransfer.pipeline.core.points.geoparquet import PointDataset
from epitransfer.pipeline.core.points.selection import describe_points
from epitransfer.pipeline.core.progress import pluralize
from epitransfer.pipeline.products.classes.class_map import build_classes
from epitransfer.pipeline.products.classes.footprints import save_footprints
from epitransfer.pipeline.products.measuring.areas import read_area
from epitransfer.pipeline.products.settings import ClassesConfig
from epitransfer.stages.engine.declared_run import DeclaredRun
from epitransfer.stages.engine.stage import Context
from epitransfer.stages.engine.surfaces import load_drawn_points, load_product_points, open_surface


def run(config: ClassesConfig, context: Context, options: ProductOptions = OWN_PRODUCT) -> str:
    """Writes `products/classes`: the layers of a `ClassMap`, and the footprints."""
    folder = DeclaredRun(context)
    whole, points = load_product_points(folder, options, 0.0)
    surface = open_surface(folder, whole, context, options.max_quality)
    terrain_folder = context.input_path(PRODUCTS["terrain"])
    water = _read_water(Path(config.water), folder, whole) if config.water else None
    output = context.empty_output(PRODUCTS["classes"])
    classes = build_classes(surface, terrain_folder, output, context, points.area, water)
    buildings = save_footprints(classes, context)
    cell_m = classes.grid.cell * float(metres_per_unit(points.crs)[0])
    counts = classes.count_cells()
    shares = {one.label: count / sum(counts.values()) for one, count in counts.items() if count}
    context.record_facts(ClassesFacts(cell_m=cell_m, shares=shares, buildings=buildings))
    listed = ", ".join(f"{label} {share:.1%}" for label, share in shares.items())
    return f"cells of {cell_m:.3g} m from {describe_points(points)}; {listed}; {pluralize(buildings, 'footprint')}"


def _read_water(path: Path, folder: DeclaredRun, points: PointDataset) -> shapely.Geometry:
    own, convert = load_drawn_points(folder, points)
    try:
        return convert(read_area(path, own))
    except EmptyResultError as error:
        # An export would take it for a map without ground.
        raise UsageError(
            "E-CLASSES-01", "no outline of classes.water lies on the map", where=str(path), found=error.found,
            hint="check the CRS of the file",
        ) from error  # fmt: skip
