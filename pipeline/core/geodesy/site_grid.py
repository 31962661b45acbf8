"""A site's own grid as a projected CRS: an oblique Mercator projection that is turned and shifted to match it.

Surveyors call this a site calibration. Coordinates are then those of the site, and a GIS still knows their place.
"""

from __future__ import annotations

import math
import re
from collections.abc import Sequence

from pyproj import CRS

from epitransfer.pipeline.core.geodesy.enu import SEMI_MAJOR_M, EnuFrame
from epitransfer.pipeline.core.geodesy.units import compound_crs, horizontal_part, metres_per_unit, with_unit

_CONVERSION = "Site calibration"
# Of the line on which the projection is exact. Any serves a site, but PROJ loses digits near 0 and 90 degrees.
_AZIMUTH_DEG = 45.0
# Grids of one name that lie further apart, about 20 km, are those of two sites.
_ONE_SITE_DEG = 0.2


def place_site_grid(local: CRS, frame: EnuFrame, origin_m: Sequence[float], north_deg: float, height_m: float) -> CRS:
    """The projected CRS of an engineering one, with true lengths at a height.

    `origin_m` are the site's x and y of the frame's origin, and `north_deg` is the azimuth of its y axis.
    """
    local, turn_deg = horizontal_part(local), (_AZIMUTH_DEG - north_deg) % 360.0
    scale, (x_m, y_m) = round(1.0 + height_m / SEMI_MAJOR_M, 9), origin_m
    projection = {"proj": "omerc", "lat_0": frame.latitude_deg, "lonc": frame.longitude_deg, "alpha": _AZIMUTH_DEG}
    projection |= {"gamma": turn_deg, "k": scale, "x_0": x_m, "y_0": y_m, "datum": "WGS84"}
    described = CRS.from_dict(projection).to_json_dict() | {"base_crs": CRS.from_epsg(4326).to_json_dict()}
    described["conversion"]["name"], unit = _CONVERSION, local.axis_info[0]
    placed = with_unit(CRS.from_json_dict(described), [0, 1], unit.unit_name, unit.unit_conversion_factor)
    return CRS.from_json_dict(placed.to_json_dict() | {"name": local.name})


def is_site_grid(crs: CRS) -> bool:
    """Whether `place_site_grid` made a CRS. Most files lose the name of its conversion, but not its azimuth."""
    conversion = horizontal_part(crs).coordinate_operation
    if conversion is None or "oblique mercator" not in conversion.method_name.lower().replace("_", " "):
        return False
    return math.isclose(_find_parameter(horizontal_part(crs), "azimuth"), _AZIMUTH_DEG)


def is_same_site_grid(one: CRS, other: CRS) -> bool:
    """Whether two CRSs have the coordinates of one site. Each flight places its grid a little differently on earth."""
    one, other = horizontal_part(one), horizontal_part(other)
    if not (is_site_grid(one) and is_site_grid(other)):
        return False
    # Esri's formats write underscores for spaces.
    names = {re.sub(r"[\W_]", "", crs.name).lower() for crs in (one, other)}
    if len(names) > 1 or not math.isclose(metres_per_unit(one)[0], metres_per_unit(other)[0]):
        return False
    # Of the flights that placed them.
    centres = ([_find_parameter(crs, name) for name in ("latitude", "longitude")] for crs in (one, other))
    return math.dist(*centres) < _ONE_SITE_DEG


def in_map_grid(crs: CRS, of_map: CRS) -> CRS:
    """The CRS of a file as a map must read it: in the map's own site grid, if it names that grid. Heights stay."""
    if not is_same_site_grid(crs, of_map):
        return crs
    return compound_crs(horizontal_part(of_map), crs.sub_crs_list[1]) if crs.is_compound else horizontal_part(of_map)


def _find_parameter(grid: CRS, word: str) -> float:
    """The first parameter of a projection with this word in its name; NaN if it has none."""
    values = grid.coordinate_operation.params if grid.coordinate_operation else []
    return next((float(one.value) for one in values if word in one.name.lower()), math.nan)
