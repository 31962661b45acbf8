"""Outlines in the CRS of a map, and products cut to them."""

from __future__ import annotations

from collections.abc import Sequence
from contextlib import suppress
from dataclasses import dataclass, replace
from functools import cache, cached_property
from pathlib import Path

import numpy as np
import pyarrow as pa
import shapely
from pyproj import CRS, Transformer
from pyproj.exceptions import ProjError

from epitransfer.pipeline.core.errors import UsageError
from epitransfer.pipeline.core.export_settings import GroundBase, parse_base
from epitransfer.pipeline.core.geodesy.enu import is_engineering
from epitransfer.pipeline.core.geodesy.local_grids import make_transformer
from epitransfer.pipeline.core.geodesy.site_grid import in_map_grid
from epitransfer.pipeline.core.geodesy.units import horizontal_part, metres_per_unit
from epitransfer.pipeline.core.geometry.arrays import Bools, Floats
from epitransfer.pipeline.core.points.geoparquet import PointDataset
from epitransfer.pipeline.core.points.selection import empty_area_error
from epitransfer.pipeline.core.progress import say
from epitransfer.pipeline.inputs.readers.text.outlines import DrawnShape, Outline, SkippedOutline, read_outlines
from epitransfer.pipeline.products.rasters.clipping import cells_inside
from epitransfer.pipeline.products.rasters.contours import Contours
from epitransfer.pipeline.products.rasters.terrain import TerrainModel

# A unit this much smaller than that of the map is rarely chosen for a site.
_TEMPLATE_FACTOR = 0.1
# An outline that lies farther from the map belongs to another site.
_NEAR_AREA_M = 500.0


@dataclass(frozen=True)
class Area:
    """A polygon with a name, in the CRS of the points."""

    name: str
    rings: tuple[Floats, ...]  # (n, 2) corners of the outline, then of its holes
    base: GroundBase | float = GroundBase.PLANE  # of its volume, as its file states it

    @cached_property
    def polygon(self) -> shapely.Polygon:
        """The polygon, with an index of its edges."""
        polygon = shapely.Polygon(self.rings[0], self.rings[1:])
        shapely.prepare(polygon)
        return polygon

    def contains(self, xy: Floats) -> Bools:
        """Whether points (n, 2) are inside."""
        return shapely.contains_xy(self.polygon, xy)

    def distance(self, xy: Floats) -> Floats:
        """Distance (n,) of points (n, 2) to the outline."""
        return shapely.distance(self.polygon.boundary, shapely.points(xy))


def place_outlines(
    outlines: Sequence[Outline], crs: CRS, bounds: Sequence[float] | None = None
) -> tuple[list[Area], list[SkippedOutline]]:
    """Converts outlines to the CRS of a map, with PROJ's default operation, as a GIS shows them.

    With the `bounds` of the points, outlines off the map are skipped, and those without a CRS may have that of the map.
    """
    shapes = [DrawnShape(one.name, one.polygon, one.crs, one.unit_m, properties=one.properties) for one in outlines]
    placed, skipped = place_shapes(shapes, crs, bounds)
    return [Area(one.name, _list_rings(one.geometry), _read_base(one)) for one in placed], skipped


def _read_base(outline: DrawnShape) -> GroundBase | float:
    """From its attribute `base`, which may also mean something else."""
    stated = next((value for name, value in outline.properties.items() if name.lower() == "base"), None)
    if stated is None or str(stated).strip().lower() in ("", "nan"):
        return GroundBase.PLANE
    with suppress(UsageError):
        if isinstance(base := parse_base(stated), GroundBase | float):
            return base
    say(f"warning: {outline.name}: {str(stated)[:40]!r} is no base, so a plane is used")
    return GroundBase.PLANE


def _list_rings(polygon: shapely.Polygon) -> tuple[Floats, ...]:
    return tuple(shapely.get_coordinates(ring)[:-1] for ring in shapely.get_rings(polygon))


def place_shapes(
    shapes: Sequence[DrawnShape], crs: CRS, bounds: Sequence[float] | None = None
) -> tuple[list[DrawnShape], list[SkippedOutline]]:
    """As `place_outlines`, for any geometries."""
    extent = None if bounds is None else shapely.box(*bounds[:2], *bounds[3:5])
    converted = [_convert_unit(one, crs) for one in shapes]
    factors = {factor for _, factor in converted if factor}
    as_drawn = _place(shapes, crs, extent)
    if not factors:
        return as_drawn
    as_stated = _place([one for one, _ in converted], crs, extent)
    fit_drawn, fit_stated = (
        sum(extent is None or extent.intersects(one.geometry) for one in placed) for placed, _ in (as_drawn, as_stated)
    )
    unit = f"the drawing states a unit of {next(one.unit_m for one in shapes if one.unit_m):.6g} m"
    # Templates state inches or millimetres whatever is drawn in them.
    if fit_drawn > fit_stated or (fit_drawn == fit_stated > 0 and min(factors) < _TEMPLATE_FACTOR):
        say(f"note: {unit}, but its numbers fit the map as they are, so they are not converted")
        return as_drawn
    if not fit_stated:
        return as_drawn
    say(f"note: {unit}, from which its outlines are converted")
    return as_stated


def _convert_unit(shape: DrawnShape, crs: CRS) -> tuple[DrawnShape, float | None]:
    """The shape of a drawing in the unit of its CRS, or else of the map; and the factor, unless it is 1."""
    own = shape.crs or crs
    if shape.unit_m is None or own.is_geographic:
        return shape, None
    factor = shape.unit_m / float(metres_per_unit(own)[0])
    # People also choose feet for the US survey feet of their CRS.
    if abs(factor - 1.0) < 1e-5:
        return shape, None
    return replace(shape, geometry=shapely.transform(shape.geometry, lambda xy: xy * factor)), factor


def _place(
    shapes: Sequence[DrawnShape], crs: CRS, extent: shapely.Polygon | None
) -> tuple[list[DrawnShape], list[SkippedOutline]]:
    @cache
    def transformer(source: str) -> Transformer:
        return make_transformer(horizontal_part(in_map_grid(CRS(source), crs)), horizontal_part(crs))

    def place(shape: DrawnShape) -> DrawnShape | str:
        corners = shapely.get_coordinates(shape.geometry)
        unnamed = shape.crs is None or is_engineering(shape.crs)
        if is_local or (unnamed and shapely.intersects(extent, shape.geometry)):
            return replace(shape, crs=crs, unit_m=None)
        if unnamed and np.abs(corners).max() > 180.0:
            return "its coordinates are not longitude and latitude, nor on the map, and the file names no CRS"
        try:
            to_map = transformer("OGC:CRS84" if shape.crs is None or unnamed else shape.crs.srs)
        except ProjError:
            return "PROJ cannot convert its CRS to that of the map"
        on_map = np.column_stack(to_map.transform(*corners.T))
        geometry = shapely.transform(shape.geometry, lambda _: on_map) if np.isfinite(on_map).all() else None
        if geometry and (extent is None or extent.intersects(geometry)):
            return replace(shape, geometry=geometry, crs=crs, unit_m=None)
        if shapely.contains_xy(extent, *to_map.transform(*corners.T[::-1])).any():
            return "its coordinates are swapped; the order must be longitude, latitude (or east, north)"
        if not geometry:
            return "it lies far from the map; check the CRS of the file"
        away_m = shapely.distance(extent, geometry) * metres_per_unit(crs)[0]
        return f"it lies {away_m:.0f} m from the map" if away_m < 5e3 else f"it lies {away_m / 1e3:.0f} km from the map"

    is_local = is_engineering(crs)
    placed = [(shape.name, place(shape)) for shape in shapes]
    skipped = [SkippedOutline(name, one) for name, one in placed if isinstance(one, str)]
    return [one for _, one in placed if isinstance(one, DrawnShape)], skipped


def read_area(path: Path, points: PointDataset) -> shapely.Geometry:
    """All outlines of a file that lie on the map, as one geometry in its CRS; warns of the other features."""
    return place_area(path, points.crs, points.bounds)


def place_area(path: Path, crs: CRS, bounds: Sequence[float]) -> shapely.Geometry:
    """The same for a map with these bounds (6,)."""
    outlines, unread = read_outlines(path)
    areas, unplaced = place_outlines(outlines, crs, bounds)
    skipped = [f"{one.name}: {one.problem}" for one in (*unplaced, *unread)]
    if not areas:
        raise empty_area_error("; ".join(f"outline {text}" for text in skipped[:5]))
    for text in skipped[:5]:
        say(f"warning: {path.name}: left out outline {text}")
    if skipped[5:]:
        say(f"warning: {path.name}: left out {len(skipped) - 5} more")
    # Corners that nearly touch may cross in another CRS.
    return shapely.union_all(shapely.make_valid([one.polygon for one in areas], method="structure"))


def read_whole_area(path: Path, points: PointDataset) -> shapely.Geometry:
    """As `read_area`, with the outlines beside the map too: their ground was asked for, and is missing."""
    on_map = read_area(path, points)
    margin = _NEAR_AREA_M / metres_per_unit(points.crs)[0]
    around = np.add(points.bounds, np.repeat([-margin, margin], 3)).tolist()
    near, _ = place_outlines(read_outlines(path)[0], points.crs, around)
    return shapely.union_all([on_map, *shapely.make_valid([one.polygon for one in near], method="structure")])


def clip_terrain(terrain: TerrainModel, area: shapely.Geometry | None) -> TerrainModel:
    """The model in which only an area counts as mapped, with one cell around it."""
    if area is None:
        return terrain
    near = cells_inside(terrain.grid, area.buffer(terrain.grid.cell), touching=True)
    if not (terrain.mapped & near).any():
        raise empty_area_error("the terrain ends before it")
    return replace(terrain, mapped=terrain.mapped & near, measured=terrain.measured & near)


def clip_contours(contours: Contours, area: shapely.Geometry | None) -> Contours:
    """The parts of the lines in an area."""
    if area is None:
        return contours
    lines = shapely.from_wkb(contours.lines.column("geometry").to_numpy())
    parts, rows = shapely.get_parts(shapely.intersection(lines, area), return_index=True)
    kept = shapely.length(parts) > 0.0
    if not kept.any():
        raise empty_area_error("no contour crosses it")
    table = contours.lines.take(rows[kept])
    parts = shapely.force_3d(shapely.force_2d(parts[kept]), table.column("elevation").to_numpy())
    column = pa.array(shapely.to_wkb(parts, flavor="iso"), pa.binary())
    return replace(contours, lines=table.set_column(table.column_names.index("geometry"), "geometry", column))
