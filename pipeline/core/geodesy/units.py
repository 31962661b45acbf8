"""Axes and units of a CRS, and the scale between its grid and the ground."""

from __future__ import annotations

import math
from collections.abc import Collection

import numpy as np
from pyproj import CRS, Transformer
from pyproj.crs import CompoundCRS

from epitransfer.pipeline.core.geodesy.enu import ecef_from_geodetic, has_unit
from epitransfer.pipeline.core.geometry.arrays import Floats
from epitransfer.pipeline.core.lengths import NO_UNIT

_SYMBOLS = {"m": 1.0, "ft": 0.3048, "ftUS": 1200.0 / 3937.0}


def horizontal_part(crs: CRS) -> CRS:
    """A CRS without its heights."""
    return (crs.sub_crs_list[0] if crs.is_compound else crs).to_2d()


def compound_crs(horizontal: CRS, vertical: CRS) -> CRS:
    """A CRS of two parts, named after both."""
    return CompoundCRS(f"{horizontal.name} + {vertical.name}", [horizontal, vertical])


def axis_directions(crs: CRS) -> list[str]:
    """Where the first two axes point."""
    return [axis.direction for axis in crs.axis_info[:2]]


def has_map_axes(crs: CRS) -> bool:
    """Whether the axes are east and north. Both axes of a polar CRS point north, or both south, along two meridians."""
    return sorted(axis_directions(crs)) in (["east", "north"], ["north", "north"], ["south", "south"])


def metres_per_unit(crs: CRS) -> Floats:
    """(3,) metres in one unit of x, y and z of a projected or local CRS."""
    return np.array([crs.axis_info[axis].unit_conversion_factor for axis in (0, 1, -1)])


def is_foot(unit_m: float) -> bool:
    """Whether a unit is the international foot, or one of the survey feet."""
    return math.isclose(unit_m, _SYMBOLS["ft"], rel_tol=1e-4)


def extra_decimals(crs: CRS) -> int:
    """How many more decimals than metres the coordinates need, if they count in chains or kilometres."""
    return max(round(math.log10(metres_per_unit(crs).max())), 0)


def unit_symbols(crs: CRS) -> tuple[str, str]:
    """The unit of x and y, and that of z, for labels."""
    if not has_unit(crs):
        return NO_UNIT, NO_UNIT
    level, up = (
        next((name for name, size in _SYMBOLS.items() if math.isclose(size, axis.unit_conversion_factor)), None)
        or axis.unit_name
        for axis in (crs.axis_info[0], crs.axis_info[-1])
    )
    return level, up


def with_unit(crs: CRS, axes: Collection[int], unit: str, metres: float) -> CRS:
    """A CRS that is not compound, with another unit on some axes. It loses its code if this changes it."""
    if all(math.isclose(crs.axis_info[axis].unit_conversion_factor, metres) for axis in axes):
        return crs
    whole = crs.to_json_dict()
    part = whole["source_crs"] if crs.is_bound else whole
    for axis in axes:
        part["coordinate_system"]["axis"][axis]["unit"] = {
            "type": "LinearUnit", "name": unit, "conversion_factor": metres,
        }  # fmt: skip
    for coded in (part, part["coordinate_system"]):
        coded.pop("id", None)
    if 0 in axes:
        part["name"] += f" ({unit})"
    return CRS.from_json_dict(whole)


class GroundScale:
    """Converts lengths in a CRS to metres on the ground: unit, scale of the projection, and height of the site."""

    def __init__(self, crs: CRS) -> None:
        self._units = metres_per_unit(crs)
        grid = horizontal_part(crs)
        self._unproject = None
        if grid.is_projected and (base := grid.geodetic_crs) is not None:
            self._unproject = Transformer.from_crs(grid, base, always_xy=True)
            self._degrees = math.degrees(base.axis_info[0].unit_conversion_factor)

    def at(self, p_in_crs: Floats) -> Floats:
        """(3,) metres per unit of x, y and z near a point (3,). The product of the first two converts areas."""
        if self._unproject is None:
            return self._units
        x, y = (p_in_crs[:2] + np.array([[0.0, 0.0], [1.0, 0.0], [0.0, 1.0]])).T
        longitude, latitude = np.array(self._unproject.transform(x, y)) * self._degrees
        corners = ecef_from_geodetic(latitude, longitude, p_in_crs[2] * self._units[2])
        along_x, along_y = corners[1:] - corners[0]
        x_m = np.linalg.norm(along_x)
        return np.array([x_m, np.linalg.norm(np.cross(along_x, along_y)) / x_m, self._units[2]])
