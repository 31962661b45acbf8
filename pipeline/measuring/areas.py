"""Outlines in the CRS of a map."""

from __future__ import annotations

from collections.abc import Sequence
from dataclasses import dataclass
from functools import cache, cached_property

import numpy as np
import shapely
from pyproj import CRS, Transformer
from pyproj.exceptions import ProjError

from pipeline.geodesy.enu import is_engineering
from pipeline.geodesy.units import horizontal_part, metres_per_unit
from pipeline.geometry.arrays import Bools, Floats
from pipeline.readers.text.outlines import Outline, SkippedOutline


@dataclass(frozen=True)
class Area:
    """A polygon with a name, in the CRS of the points."""

    name: str
    rings: tuple[Floats, ...]  # (n, 2) corners of the outline, then of its holes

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
    extent = None if bounds is None else shapely.box(*bounds[:2], *bounds[3:5])

    @cache
    def transformer(source: str) -> Transformer:
        return Transformer.from_crs(horizontal_part(CRS(source)), horizontal_part(crs), always_xy=True)

    def place(outline: Outline) -> Area | str:
        rings = tuple(shapely.get_coordinates(ring)[:-1] for ring in shapely.get_rings(outline.polygon))
        unnamed = outline.crs is None or is_engineering(outline.crs)
        if is_engineering(crs) or (unnamed and shapely.intersects(extent, outline.polygon)):
            return Area(outline.name, rings)
        if unnamed and np.abs(rings[0]).max() > 180.0:
            return "its coordinates are not longitude and latitude, nor on the map, and the file names no CRS"
        try:
            to_map = transformer("OGC:CRS84" if outline.crs is None or unnamed else outline.crs.srs)
        except ProjError:
            return "PROJ cannot convert its CRS to that of the map"
        area = Area(outline.name, tuple(np.column_stack(to_map.transform(*ring.T)) for ring in rings))
        finite = all(np.all(np.isfinite(ring)) for ring in area.rings)
        if finite and (extent is None or extent.intersects(area.polygon)):
            return area
        if shapely.contains_xy(extent, *to_map.transform(*rings[0].T[::-1])).any():
            return "its coordinates are swapped; the order must be longitude, latitude (or east, north)"
        if not finite:
            return "it lies far from the map; check the CRS of the file"
        away_m = shapely.distance(extent, area.polygon) * metres_per_unit(crs)[0]
        return f"it lies {away_m:.0f} m from the map" if away_m < 5e3 else f"it lies {away_m / 1e3:.0f} km from the map"

    placed = [(outline.name, place(outline)) for outline in outlines]
    skipped = [SkippedOutline(name, one) for name, one in placed if isinstance(one, str)]
    return [one for _, one in placed if isinstance(one, Area)], skipped
