"""Vertical datums, and the geoid that connects orthometric and ellipsoidal heights: h = H + N."""

from __future__ import annotations

import math
from dataclasses import dataclass, replace
from difflib import get_close_matches
from functools import cache, lru_cache
from pathlib import Path
from textwrap import shorten

import numpy as np
from pyproj import CRS
from pyproj.database import get_codes
from pyproj.exceptions import ProjError

from epitransfer.pipeline.core.errors import InputError, MissingInformationError, UsageError
from epitransfer.pipeline.core.geodesy.enu import AUTO_DATUM, EnuFrame
from epitransfer.pipeline.core.geodesy.operations import (
    Operation,
    find_geoid_operation,
    grid_operation,
    grids_command,
    is_in_area,
)
from epitransfer.pipeline.core.geodesy.units import with_unit
from epitransfer.pipeline.core.geometry.arrays import Floats

ELLIPSOIDAL, TAKEOFF, LOCAL, UNKNOWN = "ellipsoidal", "takeoff", "local", "unknown"
# Heights without a link to the earth: above take-off, or above a zero point that the user chose.
RELATIVE = (TAKEOFF, LOCAL)
# Heights of control points whose CRS has no vertical part.
CONTROL = "control"
# Heights that cannot be converted to any other datum.
UNCONVERTIBLE = (*RELATIVE, UNKNOWN, CONTROL)
SAME_TAKEOFF_M = 1.0
"""Take-off points that differ less in height count as one."""
# Orthometric datums, and the EPSG code of their vertical CRS in metres.
VERTICAL_EPSG: dict[str, int] = {"egm96": 5773, "egm2008": 3855, "navd88": 5703}
DATUMS = (ELLIPSOIDAL, *VERTICAL_EPSG, *RELATIVE, UNKNOWN)
# The vertical datum of a compound CRS whose heights are above the ellipsoid of its horizontal part.
OWN_ELLIPSOID = "Ellipsoid"
_ALIASES = {"ellipsoid": ELLIPSOIDAL, "wgs84": ELLIPSOIDAL, "egm08": "egm2008", "take-off": TAKEOFF}
# Names of PROJ's vertical datums, in lower case without punctuation. WKT 1 in LiDAR tiles often has no code.
_DATUM_BY_NAME = {
    "egm96geoid": "egm96",
    "egm2008geoid": "egm2008",
    "northamericanverticaldatum1988": "navd88",
    "navd88": "navd88",
    "takeoffpoint": TAKEOFF,
    "localzero": LOCAL,
    "wgs84ellipsoid": ELLIPSOIDAL,
    OWN_ELLIPSOID.lower(): ELLIPSOIDAL,
    "unknowndatumofthelog": UNKNOWN,
    "datumofthecontrolpoints": CONTROL,
}
# Heights without an EPSG code: their name and that of their datum. These label the heights and link them to nothing.
_LABELS = {
    ELLIPSOIDAL: ("height above the WGS 84 ellipsoid", "WGS 84 ellipsoid"),
    TAKEOFF: ("height above take-off", "take-off point"),
    LOCAL: ("local height", "local zero"),
    UNKNOWN: ("height as logged", "unknown datum of the log"),
    CONTROL: ("height as the control points", "datum of the control points"),
}
# ISO 19162:2019, 10.
_VERTICAL_WKT = 'VERTCRS["{}",VDATUM["{}"],CS[vertical,1],AXIS["gravity-related height (H)",up],LENGTHUNIT["{}",{}]]'
_EGM96 = Path(__file__).parent / "data" / "egm96_15.tif"
# Of the operation EPSG:10084.
_EGM96_ACCURACY_M = 1.0
# A site at a border or a coast may use the datum beside it.
_AREA_MARGIN_DEG = 0.5
_LONGEST_AREA = 60  # letters; EPSG lists each state
_GEOID_HINT = (
    "--set ingest.geoid=METRES (height of the geoid above the ellipsoid at the site), or "
    "--set ingest.geoid=FILE (a geoid grid, .gtx or .tif)"
)


def parse_height_datum(text: str) -> str:
    """The height datum, one of `DATUMS`, that the user's text names."""
    name = text.strip().lower()
    name = _ALIASES.get(name, name)
    if name not in DATUMS:
        near = get_close_matches(name, DATUMS, 1)
        raise UsageError(
            "E-HEIGHT-01",
            "unknown height datum",
            where="ingest.height_datum",
            found=text,
            expected=", ".join(DATUMS),
            hint=f"did you mean {near[0]}?" if near else "use one of the names above",
        )
    return name


def is_orthometric(datum: str) -> bool:
    """Whether heights of this datum need a geoid to become ellipsoidal."""
    return datum not in (ELLIPSOIDAL, *UNCONVERTIBLE)


def describe_heights(datum: str) -> str:
    """The heights of a datum in a few words, such as "height as logged"."""
    return str(vertical_crs(datum).name)


def find_foreign_area(datum: str, site: EnuFrame) -> str | None:
    """The region in which a datum is used, if a site lies outside it."""
    area = vertical_crs(datum).area_of_use
    if area is None or is_in_area(area, site, _AREA_MARGIN_DEG):
        return None
    return shorten(area.name.rstrip("."), _LONGEST_AREA, placeholder=" ...")


def vertical_crs(datum: str) -> CRS:
    """The vertical CRS in metres of a datum; the inverse of `height_datum_from_crs`."""
    if datum in VERTICAL_EPSG or datum.startswith("EPSG:"):
        return CRS.from_user_input(VERTICAL_EPSG.get(datum, datum))
    return label_heights(datum)


def vertical_in_unit(vertical: CRS, unit: str, metres_per_unit: float) -> CRS:
    """A vertical CRS in another unit, with its EPSG code if there is one."""
    if _is_up_in(vertical, metres_per_unit):
        return vertical
    code = _code_in_unit(vertical.datum.name, metres_per_unit) if vertical.datum else None
    return CRS.from_epsg(code) if code else with_unit(vertical, [0], unit, metres_per_unit)


def label_heights(datum: str, unit: str = "metre", metres_per_unit: float = 1.0) -> CRS:
    """A vertical CRS that only has the name of a datum, and no code."""
    names = (name.replace('"', '""') for name in (*_LABELS.get(datum, (datum, datum)), unit))
    return CRS.from_wkt(_VERTICAL_WKT.format(*names, metres_per_unit))


@lru_cache(32)
def height_datum_from_crs(vertical: CRS) -> str:
    """The height datum of a vertical CRS in any unit: one of `DATUMS`, or else a code ("EPSG:7837") or name."""
    if has_own_ellipsoid(vertical):
        return ELLIPSOIDAL
    name = vertical.datum.name if vertical.datum is not None else vertical.name
    code = vertical.to_epsg() if _is_up_in(vertical, 1.0) else _code_in_unit(name, 1.0)
    for datum, epsg in VERTICAL_EPSG.items():
        if code == epsg:
            return datum
    plain = "".join(letter for letter in name.lower() if letter.isalnum())
    # A GeoTIFF keeps only the name of such heights, and not that of their datum.
    labelled = next((datum for datum, names in _LABELS.items() if names[0] == vertical.name), vertical.name)
    return _DATUM_BY_NAME.get(plain, f"EPSG:{code}" if code is not None else labelled)


def has_own_ellipsoid(vertical: CRS) -> bool:
    """Whether the heights of a vertical CRS, which may be bound to a grid, are above `OWN_ELLIPSOID`."""
    datum = (vertical.source_crs or vertical).datum
    return datum is not None and datum.name == OWN_ELLIPSOID


def _is_up_in(vertical: CRS, metres_per_unit: float) -> bool:
    axis = vertical.axis_info[0]
    return bool(axis.direction == "up" and math.isclose(axis.unit_conversion_factor, metres_per_unit))


@cache
def _code_in_unit(datum_name: str, metres_per_unit: float) -> int | None:
    """The EPSG code of heights in a unit above the vertical datum with this name."""
    for code in sorted(map(int, get_codes("EPSG", "VERTICAL_CRS"))):
        vertical = CRS.from_epsg(code)
        if vertical.datum is not None and vertical.datum.name == datum_name and _is_up_in(vertical, metres_per_unit):
            return code
    return None


@dataclass(frozen=True, slots=True)
class Geoid:
    """The geoid of an orthometric datum."""

    datum: str
    source: float | Path | None = None  # a constant undulation in metres, a PROJ grid file, or None for PROJ's own grid
    source_datum: str = ""  # the datum that `source` belongs to, if it is another one
    position_datum: str = AUTO_DATUM  # datum and epoch of the ellipsoidal heights, where no frame gives them
    epoch: float | None = None

    @classmethod
    def from_setting(cls, source: GeoidSetting, datum: str) -> Geoid:
        """Reads a configuration value: metres (also as text), a path or None; or such a value with its datum."""
        if isinstance(source, Geoid):
            return replace(source, datum=datum, source_datum="" if source.datum == datum else source.datum)
        try:
            value = float(str(source))
        except ValueError:
            return cls(datum, None if source is None else Path(str(source)))
        if not np.isfinite(value):
            raise UsageError(
                "E-HEIGHT-02", "the geoid height must be a finite number", where="ingest.geoid", found=str(source)
            )
        return cls(datum, value)

    def operation(self, site: EnuFrame, also_missing: tuple[str, ...] = ()) -> Operation:
        """From ellipsoidal heights to those of the datum. An error names `also_missing` among the grids to get."""
        if self.source is not None and not self.source_datum:
            return self._operation_with(site, _given_operation(self.source))
        found = self._installed_operation(site)
        if found.pipelines:
            return found
        missing = found.missing_grids
        if self.source is not None:
            return replace(Geoid(self.source_datum, self.source).operation(site), missing_grids=missing)
        raise MissingInformationError(
            "E-HEIGHT-03",
            f"converting between {self.datum} and ellipsoidal heights needs a geoid",
            found=f"no grid installed ({', '.join(missing)})" if missing else "PROJ has no geoid for it at this site",
            expected="a geoid model that covers the flight",
            hint=f"{grids_command(missing + also_missing)}; or {_GEOID_HINT}" if missing else _GEOID_HINT,
        )

    def is_borrowed(self, site: EnuFrame) -> bool:
        """Whether the geoid of another datum is used, for lack of a grid."""
        return self.source is not None and bool(self.source_datum) and not self._installed_operation(site).pipelines

    def undulation(self, lat_deg: Floats | float, lon_deg: Floats | float, site: EnuFrame | None = None) -> Floats:
        """Height of the geoid above the ellipsoid, (...) m: N in h = H + N. `site` selects the model and the datum."""
        latitude, longitude = np.broadcast_arrays(np.asarray(lat_deg, np.float64), np.asarray(lon_deg, np.float64))
        if site is None:
            north, east = (round(float(np.nanmedian(angle)), 2) for angle in (latitude, longitude))
            site = EnuFrame(north, east, 0.0, self.position_datum, self.epoch)
        shift = -self.operation(site).apply(longitude, latitude, np.zeros(latitude.shape), site.epoch)[2]
        outside = np.flatnonzero(np.isfinite(latitude) & ~np.isfinite(shift))
        if len(outside):
            row = int(outside[0])
            raise MissingInformationError(
                "E-HEIGHT-04",
                "a point lies outside the geoid grid",
                where=str(self.source or f"PROJ's grid for {self.datum}"),
                found=f"latitude {np.ravel(latitude)[row]:.6f}, longitude {np.ravel(longitude)[row]:.6f}",
                expected="a grid that covers the flight",
                hint=_GEOID_HINT,
            )
        return shift

    def _installed_operation(self, site: EnuFrame) -> Operation:
        if self.datum != "egm96":
            return self._operation_with(site, None)
        return self._operation_with(site, grid_operation(str(_EGM96), "the built-in EGM96 grid", _EGM96_ACCURACY_M))

    def _operation_with(self, site: EnuFrame, given: Operation | None) -> Operation:
        code = str(VERTICAL_EPSG.get(self.datum, self.datum)).removeprefix("EPSG:")
        return find_geoid_operation(site, int(code), given) if code.isdigit() else given or Operation()


GeoidSetting = float | str | Path | Geoid | None
"""`ingest.geoid`. As a `Geoid` it belongs to one datum; otherwise to whichever needs it."""


def _given_operation(grid: float | Path) -> Operation:
    """Subtracts the user's undulation, a constant or a grid file, from the height."""
    if not isinstance(grid, Path):
        return Operation((f"+proj=affine +zoff={-grid}",), f"undulation {grid}")
    path = str(grid.expanduser().absolute())
    try:
        return grid_operation(path, f"{grid.name} of ingest.geoid")
    except ProjError as error:
        found = "not a grid" if grid.is_file() else "no such file"
        hint = "check the path, or give the geoid height at the site in metres"
        if "," in path:
            found, hint = "a comma in the path; PROJ reads it as a list", "move the file to a path without a comma"
        raise InputError(
            "E-HEIGHT-05",
            "the geoid grid cannot be read",
            where=f"ingest.geoid = {grid}",
            found=found,
            expected="a vertical grid that PROJ can read: GTX or GeoTIFF (GTG)",
            hint=hint,
        ) from error
