"""The CRS that a text file names, and the conversion of its positions to latitude and longitude."""

from __future__ import annotations

import re
from dataclasses import dataclass, replace

import numpy as np
from pyproj import CRS
from pyproj.exceptions import ProjError

from epitransfer.pipeline.core.errors import InputError, MissingInformationError, UsageError
from epitransfer.pipeline.core.geodesy.crs import CrsTransform, add_vertical_datum
from epitransfer.pipeline.core.geodesy.enu import AUTO_DATUM, EnuFrame
from epitransfer.pipeline.core.geodesy.local_grids import make_transformer
from epitransfer.pipeline.core.geodesy.operations import AREA_MARGIN_DEG, is_in_area
from epitransfer.pipeline.core.geodesy.units import horizontal_part
from epitransfer.pipeline.core.geodesy.vertical_datums import ELLIPSOIDAL, LOCAL, height_datum_from_crs
from epitransfer.pipeline.core.geometry.arrays import Floats
from epitransfer.pipeline.inputs.readers.text.typed_text import plain_text

CRS_FORMS = "EPSG:32617, a PROJ string, or WGS84 UTM 17N"
_LONGEST_CRS = 1 << 16
# OpenDroneMap's short form, which PROJ cannot parse.
_UTM = re.compile(r"WGS\s*84[\s/]+UTM(?:\s+zone)?\s+(0?[1-9]|[1-5]\d|60)\s*([NS])", re.IGNORECASE)
_LABEL = re.compile(r"[#%\s\"']*(?:(?:coordinate ?system|crs|srs|projection)\s*[:=,;\t][\s\"']*)?", re.IGNORECASE)
_CRS_START = re.compile(r"(EPSG|ESRI)[: ]+\d|\+(proj|init)=|WGS ?84[ /]+UTM|[A-Z_]{3,12}CR?S ?\[", re.IGNORECASE)
# No flight is longer; such a row has a wrong digit or swapped columns.
_FARTHEST_M = 500_000.0


@dataclass(frozen=True, slots=True)
class PositionSettings:
    """What the user states about positions: `ingest.positions_crs`, `position_datum` and `position_epoch`."""

    crs: str | None = None
    datum: str | None = None
    epoch: float | None = None


def _crs_text(line: str) -> str:
    """A line without its label, and its quotes, and the empty cells that a spreadsheet adds."""
    return " ".join(_LABEL.sub("", plain_text(line), count=1).split()).rstrip(" ,;\"'")


def is_crs_line(line: str) -> bool:
    """Whether a line begins like a CRS. PROJ cannot tell, because it finds a similar name for many titles."""
    return _CRS_START.match(_crs_text(line)) is not None


def parse_crs_line(line: str) -> CRS:
    """The CRS in a line of a file; raises ValueError."""
    if len(line) > _LONGEST_CRS:
        raise ValueError(f"{len(line):,} characters")
    text = re.sub(r"(?i)^EPSG[: ]+", "EPSG:", _crs_text(line))
    if short := _UTM.fullmatch(text):
        text = f"EPSG:{(32600 if short[2] in 'Nn' else 32700) + int(short[1])}"
    try:
        crs = CRS.from_user_input(text)
    except (ProjError, RecursionError) as error:
        raise ValueError(str(error)[:200]) from error
    if crs.is_vertical and not crs.is_compound:
        raise ValueError(f"{crs.name} has no horizontal part")
    return crs


def read_crs_line(line: str, code: str, message: str, where: str) -> CRS:
    """As `parse_crs_line`, but raises an InputError with this code and message."""
    try:
        return parse_crs_line(line)
    except ValueError as error:
        raise InputError(code, message, where=where, found=f"{line[:120]} ({error})", expected=CRS_FORMS) from error


def coordinate_units_m(crs: CRS | None) -> tuple[float, float]:
    """The units of x and y (1 for degrees), and of z. Without a vertical axis, z has the unit of x and y."""
    if crs is None:
        return 1.0, 1.0
    factors = [float(axis.unit_conversion_factor) for axis in crs.axis_info]
    horizontal = 1.0 if crs.is_geographic else factors[0]
    return horizontal, factors[2] if len(factors) > 2 else horizontal


def stated_height_datum(crs: CRS | None) -> str:
    """The height datum of a CRS; empty if it has none."""
    if crs is None or len(crs.axis_info) < 3:
        return ""
    return height_datum_from_crs(crs.sub_crs_list[1]) if crs.is_compound else ELLIPSOIDAL


@dataclass(frozen=True, slots=True)
class GeodeticRows:
    """The positions of a file on earth; (n,) columns, not finite for rows far from the others."""

    latitude_deg: Floats
    longitude_deg: Floats
    height_m: Floats
    enu_from_grid: Floats | None  # (n, 3, 3) rotations from the axes of the CRS, if they were asked for
    transform: CrsTransform


def geodetic_from_crs(
    crs: CRS, xyz: Floats, settings: PositionSettings, where: str, *, ellipsoidal: bool, axes: bool
) -> GeodeticRows:
    """Converts (n, 3) east and north in the unit of the CRS, and heights in metres; only ellipsoidal ones change.

    This is the inverse of the transform that writes the map, so a map in the same CRS has the coordinates of the file.
    """
    horizontal = horizontal_part(crs)
    known = np.nan_to_num(xyz)
    try:
        frame = _site(horizontal, np.median(known, axis=0), where)
        frame = replace(frame, datum=settings.datum or AUTO_DATUM, epoch=settings.epoch)
        datum = ELLIPSOIDAL if ellipsoidal else LOCAL
        whole = crs if crs.is_geocentric else add_vertical_datum(horizontal, datum, ("metre", 1.0))
        transform = CrsTransform(whole, frame, datum)
    except ProjError as error:
        raise InputError(
            "E-TRAJ-04", "the CRS of the positions cannot be used", where=where, found=str(error)[:200],
            expected=CRS_FORMS,
        ) from error  # fmt: skip
    except (UsageError, MissingInformationError) as error:
        error.where = error.where or where
        raise
    with np.errstate(all="ignore"):
        p_in_enu_m = transform.enu_from_crs(known)
        latitude, longitude, height = frame.geodetic_from_enu(p_in_enu_m)
        latitude[np.hypot(*p_in_enu_m.T[:2]) > _FARTHEST_M] = np.nan
        enu_from_grid = None
        if axes and not crs.is_geographic:
            # The rotation in the derivative is the grid convergence; the rest is scale and units.
            left, _, right = np.linalg.svd(np.nan_to_num(transform.jacobian(p_in_enu_m), posinf=0.0, neginf=0.0))
            enu_from_grid = np.swapaxes(left @ right, -1, -2)
            # Grids with the axes south and west are left-handed in this order.
            if np.median(np.linalg.det(enu_from_grid)) < 0.0:
                enu_from_grid = enu_from_grid[..., [1, 0, 2]]
    height = np.where(np.isnan(xyz[:, 2]) | (not ellipsoidal), xyz[:, 2], height)
    return GeodeticRows(latitude, longitude, height, enu_from_grid, transform)


def _site(crs: CRS, middle: Floats, where: str) -> EnuFrame:
    """A frame near the positions; refuses coordinates that do not belong to the CRS."""
    x, y, z = middle.tolist()
    longitude, latitude, _ = make_transformer(crs, "EPSG:4326").transform(x, y, z)
    are_degrees = crs.is_projected and crs.area_of_use is not None and max(abs(x), abs(y)) <= 180.0
    site = EnuFrame(latitude, longitude, 0.0)
    if are_degrees or not abs(latitude) <= 90.0 or not is_in_area(crs.area_of_use, site, AREA_MARGIN_DEG):
        raise InputError(
            "E-TRAJ-05", "the positions lie outside the area of their CRS", where=where,
            found=f"x {x:.10g}, y {y:.10g} in {crs.name}", expected="x east or longitude, y north or latitude",
            hint="check the CRS, its unit, and the order of the columns",
        )  # fmt: skip
    return site
