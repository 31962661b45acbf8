"""Vertical datums, and the geoid that connects orthometric and ellipsoidal heights: h = H + N."""

from __future__ import annotations

import warnings
from dataclasses import dataclass
from difflib import get_close_matches
from functools import cache
from pathlib import Path

import numpy as np
from pyproj import CRS, Transformer
from pyproj.database import get_codes
from pyproj.exceptions import ProjError
from pyproj.transformer import TransformerGroup

from pipeline.engine.errors import InputError, MissingInformationError, UsageError
from pipeline.geometry.arrays import Floats

ELLIPSOIDAL, TAKEOFF, LOCAL, UNKNOWN = "ellipsoidal", "takeoff", "local", "unknown"
# Heights without a link to the earth: above take-off, or above a zero point that the user chose.
RELATIVE = (TAKEOFF, LOCAL)
# Heights of control points whose CRS has no vertical part.
CONTROL = "control"
# Heights that cannot be converted to any other datum.
UNCONVERTIBLE = (*RELATIVE, UNKNOWN, CONTROL)
# Orthometric datums, and the EPSG code of their vertical CRS in metres.
VERTICAL_EPSG: dict[str, int] = {"egm96": 5773, "egm2008": 3855, "navd88": 5703}
DATUMS = (ELLIPSOIDAL, *VERTICAL_EPSG, *RELATIVE, UNKNOWN)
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


def vertical_crs(datum: str) -> CRS:
    """The vertical CRS in metres of a datum; the inverse of `height_datum_from_crs`."""
    if datum in VERTICAL_EPSG or datum.startswith("EPSG:"):
        return CRS.from_user_input(VERTICAL_EPSG.get(datum, datum))
    return label_heights(datum)


def label_heights(datum: str, unit: str = "metre", metres_per_unit: float = 1.0) -> CRS:
    """A vertical CRS that only has the name of a datum, and no code."""
    names = (name.replace('"', '""') for name in (*_LABELS.get(datum, (datum, datum)), unit))
    return CRS.from_wkt(_VERTICAL_WKT.format(*names, metres_per_unit))


def height_datum_from_crs(vertical: CRS) -> str:
    """The height datum of a vertical CRS in any unit: one of `DATUMS`, or else a code ("EPSG:7837") or name."""
    name = vertical.datum.name if vertical.datum is not None else vertical.name
    code = vertical.to_epsg() if _is_up_in_metres(vertical) else _code_in_metres(name)
    for datum, epsg in VERTICAL_EPSG.items():
        if code == epsg:
            return datum
    plain = "".join(letter for letter in name.lower() if letter.isalnum())
    return _DATUM_BY_NAME.get(plain, f"EPSG:{code}" if code is not None else vertical.name)


def _is_up_in_metres(vertical: CRS) -> bool:
    axis = vertical.axis_info[0]
    return bool(axis.direction == "up" and axis.unit_conversion_factor == 1.0)


@cache
def _code_in_metres(datum_name: str) -> int | None:
    """The EPSG code of heights in metres above the vertical datum with this name."""
    for code in sorted(map(int, get_codes("EPSG", "VERTICAL_CRS"))):
        vertical = CRS.from_epsg(code)
        if vertical.datum is not None and vertical.datum.name == datum_name and _is_up_in_metres(vertical):
            return code
    return None


@dataclass(frozen=True, slots=True)
class Geoid:
    """The geoid of an orthometric datum."""

    datum: str
    source: float | Path | None = None  # a constant undulation in metres, a PROJ grid file, or None for PROJ's own grid

    @classmethod
    def from_setting(cls, source: float | str | Path | None, datum: str) -> Geoid:
        """Reads a configuration value: metres (also as text), a path, or None."""
        try:
            value = float(str(source))
        except ValueError:
            return cls(datum, None if source is None else Path(str(source)))
        if not np.isfinite(value):
            raise UsageError(
                "E-HEIGHT-02", "the geoid height must be a finite number", where="ingest.geoid", found=str(source)
            )
        return cls(datum, value)

    def undulation(self, lat_deg: Floats | float, lon_deg: Floats | float) -> Floats:
        """Height of the geoid above the ellipsoid, (...) m: N in h = H + N."""
        latitude, longitude = np.broadcast_arrays(np.asarray(lat_deg, np.float64), np.asarray(lon_deg, np.float64))
        if isinstance(self.source, float):
            return np.full(latitude.shape, self.source)
        transformer, sign = (
            (_grid_file_transformer(self.source), 1.0) if self.source is not None else (self._proj_transformer(), -1.0)
        )
        shift = np.asarray(transformer.transform(longitude, latitude, np.zeros(latitude.shape))[2], np.float64) * sign
        if not np.all(np.isfinite(shift)):
            row = int(np.flatnonzero(~np.isfinite(np.atleast_1d(shift).ravel()))[0])
            raise MissingInformationError(
                "E-HEIGHT-04",
                "a point lies outside the geoid grid",
                where=str(self.source or f"PROJ's grid for {self.datum}"),
                found=f"latitude {np.ravel(latitude)[row]:.6f}, longitude {np.ravel(longitude)[row]:.6f}",
                expected="a grid that covers the flight",
                hint=_GEOID_HINT,
            )
        return shift

    def _proj_transformer(self) -> Transformer:
        vertical = f"EPSG:{VERTICAL_EPSG[self.datum]}" if self.datum in VERTICAL_EPSG else self.datum
        if not vertical.startswith("EPSG:"):
            raise self._missing_geoid_error("PROJ has no geoid for this datum")
        # Only the height matters here, so WGS 84 serves as the horizontal CRS.
        target = f"EPSG:4326+{vertical.removeprefix('EPSG:')}"
        try:
            return Transformer.from_crs("EPSG:4979", target, always_xy=True, allow_ballpark=False)
        except ProjError as error:
            raise self._missing_geoid_error(_describe_missing_grids(target)) from error

    def _missing_geoid_error(self, found: str) -> MissingInformationError:
        return MissingInformationError(
            "E-HEIGHT-03",
            f"converting between {self.datum} and ellipsoidal heights needs a geoid",
            found=found,
            expected="a geoid model that covers the flight",
            hint=_GEOID_HINT,
        )


def _grid_file_transformer(grid: Path) -> Transformer:
    """A transformer that adds a grid file's undulation to the height."""
    path = str(grid.expanduser().absolute()).replace('"', '""')
    step = f'+step +proj=vgridshift +grids="{path}" +multiplier=1'
    degrees = "+step +proj=unitconvert +xy_in=deg +xy_out=rad", "+step +proj=unitconvert +xy_in=rad +xy_out=deg"
    try:
        return Transformer.from_pipeline(f"+proj=pipeline {degrees[0]} {step} {degrees[1]}")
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


def _describe_missing_grids(target: str) -> str:
    """Names the grid file that PROJ would use, for the error message."""
    with warnings.catch_warnings():
        # TransformerGroup warns about the missing grid, which is what we look for.
        warnings.simplefilter("ignore", UserWarning)
        group = TransformerGroup("EPSG:4979", target, always_xy=True, allow_ballpark=False)
    # Simple operations first: others use the same geoid with extra horizontal grids.
    operations = sorted(group.unavailable_operations, key=lambda operation: len(tuple(operation.grids)))
    names = [grid.short_name for operation in operations[:3] for grid in operation.grids]
    several = list(dict.fromkeys(names))[:3]
    return f"no grid installed (PROJ would use {', '.join(several)})" if several else "no grid installed"
