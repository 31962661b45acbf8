"""The CRS of the output points, and transforms between a CRS and the local frame."""

from __future__ import annotations

from collections.abc import Sequence
from dataclasses import dataclass, field
from functools import cached_property
from typing import Protocol, Self

import numpy as np
from pyproj import CRS
from pyproj.crs import ProjectedCRS
from pyproj.exceptions import ProjError

from epitransfer.pipeline.core.errors import MissingInformationError, UsageError
from epitransfer.pipeline.core.geodesy.crs_texts import crs_label
from epitransfer.pipeline.core.geodesy.enu import EnuFrame, IdentityTransform
from epitransfer.pipeline.core.geodesy.operations import (
    AREA_MARGIN_DEG,
    Operation,
    find_epoch,
    find_operation,
    has_modern_ellipsoid,
    is_in_area,
)
from epitransfer.pipeline.core.geodesy.units import (
    axis_directions,
    compound_crs,
    has_map_axes,
    horizontal_part,
    metres_per_unit,
    with_unit,
)
from epitransfer.pipeline.core.geodesy.vertical_datums import (
    CONTROL,
    ELLIPSOIDAL,
    LOCAL,
    TAKEOFF,
    UNCONVERTIBLE,
    UNKNOWN,
    VERTICAL_EPSG,
    Geoid,
    GeoidSetting,
    describe_heights,
    height_datum_from_crs,
    is_orthometric,
    vertical_crs,
    vertical_in_unit,
)
from epitransfer.pipeline.core.geometry.arrays import Floats

# Half the step of the central differences, m.
_STEP_M = 10.0
# PROJ gives up to 2 mm between old and new ellipsoids.
_ROUND_TRIP_M = 5e-3
_STAY = {UNKNOWN: "as logged", CONTROL: "as the control points"}


@dataclass(frozen=True)
class CrsTransform:
    """Transforms points between the local frame and a CRS; x is east and y is north in any CRS with these axes.

    Other axes, such as westing and southing, keep the order and the signs of the CRS.

    Heights of the same datum stay as they are. A geoid converts between ellipsoidal and orthometric heights; two
    orthometric datums need two geoids. Heights above take-off or as logged cannot be converted.
    """

    crs: CRS  # any CRS. Without a vertical part it needs `crs_datum`
    frame: EnuFrame
    frame_datum: str = ELLIPSOIDAL  # height datum of the frame, one of `vertical_datums.DATUMS`
    geoid: GeoidSetting = None  # undulation in metres, a PROJ grid file, or None for PROJ's own grid
    crs_datum: str = ""  # height datum of the CRS; "" if the CRS itself says it
    _metres_per_z: float = field(init=False, repr=False)

    def __post_init__(self) -> None:
        datum, metres_per_z = _height_datum_and_unit(self.crs, self.crs_datum)
        _check_height_datums(self.frame, self.frame_datum, datum, self.crs)
        object.__setattr__(self, "crs_datum", datum)
        object.__setattr__(self, "_metres_per_z", metres_per_z)
        for geoid in self.geoids:
            geoid.operation(self.frame, self.operation.missing_grids)
        self._check_round_trip()

    @cached_property
    def operation(self) -> Operation:
        """From longitude and latitude in the datum of the frame to x and y."""
        if self.crs.is_geocentric:
            return find_operation(self.frame, self.crs)
        horizontal = horizontal_part(self.crs)
        return find_operation(self.frame, horizontal.to_3d() if self._own_ellipsoid else horizontal)

    @property
    def geoids(self) -> list[Geoid]:
        """The geoids that the heights pass through."""
        datums = () if self.frame_datum == self.crs_datum else (self.frame_datum, self.crs_datum)
        return [Geoid.from_setting(self.geoid, datum) for datum in datums if is_orthometric(datum)]

    @property
    def height_note(self) -> str:
        """How heights are converted, in one line for the manifest and the report."""
        if self.frame_datum == self.crs_datum:
            return f"heights stay {_STAY.get(self.crs_datum, self.crs_datum)}"
        operations = (geoid.operation(self.frame) for geoid in self.geoids)
        stated = " and ".join(one.name if one.accuracy_m is None else one.describe() for one in operations)
        return f"heights converted from {self.frame_datum} to {self.crs_datum} with {stated}"

    def crs_from_enu(self, p_in_enu_m: Floats) -> Floats:
        """Points of the local frame, (..., 3) m, in the units of the CRS."""
        latitude, longitude, height = self.frame.geodetic_from_enu(p_in_enu_m)
        z = height + self._height_change(latitude, longitude)
        x, y, shifted = self.operation.apply(longitude, latitude, z, self.frame.epoch)
        z = shifted if self._own_ellipsoid else z
        return np.stack(np.broadcast_arrays(x, y, z / self._metres_per_z), axis=-1)

    def enu_from_crs(self, p_in_crs: Floats) -> Floats:
        """Points of the CRS, (..., 3) in its units, in the local frame, m."""
        p = np.asarray(p_in_crs, np.float64)
        x, y, z = p[..., 0], p[..., 1], p[..., 2] * self._metres_per_z
        longitude, latitude, shifted = self.operation.apply(x, y, z, self.frame.epoch, inverse=True)
        z = shifted if self._own_ellipsoid else z
        return self.frame.enu_from_geodetic(latitude, longitude, z - self._height_change(latitude, longitude))

    def jacobian(self, p_in_enu_m: Floats) -> Floats:
        """(..., 3, 3) derivative of the CRS coordinates by ENU: grid convergence, scale, curvature and geoid slope.

        covariance_crs = J covariance_enu J^T. The value at the origin is good to 1e-4 over a kilometre.
        """
        p = np.asarray(p_in_enu_m, np.float64)
        steps = _STEP_M * np.eye(3)
        ahead, behind = (self.crs_from_enu(p[..., None, :] + sign * steps) for sign in (1.0, -1.0))
        return np.swapaxes((ahead - behind) / (2.0 * _STEP_M), -1, -2)

    @cached_property
    def _own_ellipsoid(self) -> bool:
        """Whether heights are above the ellipsoid of the CRS, so that PROJ transforms them.

        All others are derived from the heights of the frame.
        """
        if self.crs_datum != ELLIPSOIDAL or self.crs.is_compound:
            return False
        return len(self.crs.axis_info) == 3 or has_modern_ellipsoid(self.crs)

    def _height_change(self, latitude: Floats, longitude: Floats) -> Floats | float:
        """Height in the datum of the CRS minus that in the datum of the frame, m."""
        undulation = {geoid.datum: geoid.undulation(latitude, longitude, self.frame) for geoid in self.geoids}
        return undulation.get(self.frame_datum, 0.0) - undulation.get(self.crs_datum, 0.0)

    def _check_round_trip(self) -> None:
        with np.errstate(invalid="ignore"):
            back = self.enu_from_crs(self.crs_from_enu(np.zeros(3)))
        if not float(np.linalg.norm(back)) < _ROUND_TRIP_M:
            site = f"latitude {self.frame.latitude_deg:.6f}, longitude {self.frame.longitude_deg:.6f}"
            raise UsageError(
                "E-CRS-06",
                "the site lies outside the usable area of the CRS",
                found=f"{site} in {self.crs.name}",
                expected=str(self.crs.area_of_use or "a CRS whose area of use contains the site"),
                hint="correct this CRS where it is given: --crs, ingest.crs, the LiDAR tiles or the control points",
            )


@dataclass(frozen=True)
class MetricTransform:
    """A transform to the grid of a projected CRS, but in metres whatever its units are, as covariances need it."""

    native: FrameTransform
    # Of x, y and z, m: the error of the conversion itself, which shifts the whole map
    sigma_m: Sequence[float] = (0.0, 0.0, 0.0)

    @property
    def crs(self) -> CRS:
        """The CRS, in its own units."""
        return self.native.crs

    @property
    def height_note(self) -> str:
        """How heights are converted."""
        return self.native.height_note

    def crs_from_enu(self, p_in_enu_m: Floats) -> Floats:
        """Points of the local frame, (..., 3) m, on the grid, m."""
        return self.native.crs_from_enu(p_in_enu_m) * metres_per_unit(self.crs)

    def enu_from_crs(self, p_in_crs: Floats) -> Floats:
        """Points on the grid, (..., 3) m, in the local frame, m."""
        return self.native.enu_from_crs(p_in_crs / metres_per_unit(self.crs))

    def jacobian(self, p_in_enu_m: Floats) -> Floats:
        """(..., 3, 3) derivative of the metres on the grid by ENU."""
        return self.native.jacobian(p_in_enu_m) * metres_per_unit(self.crs)[:, None]


FrameTransform = CrsTransform | IdentityTransform | MetricTransform
"""Transforms points between the local frame and a CRS."""


def coordinate_epoch(transform: FrameTransform) -> float | None:
    """The epoch of the coordinates that a transform gives, if their datum moves, as the ITRF does."""
    if isinstance(transform, MetricTransform):
        return coordinate_epoch(transform.native)
    return find_epoch(transform.frame, horizontal_part(transform.crs)) if isinstance(transform, CrsTransform) else None


def _height_datum_and_unit(crs: CRS, stated: str) -> tuple[str, float]:
    """Height datum of the CRS, and metres per unit of z."""
    if crs.is_compound:
        vertical = crs.sub_crs_list[1]
        return stated or height_datum_from_crs(vertical), float(vertical.axis_info[0].unit_conversion_factor)
    if len(crs.axis_info) == 3:
        return stated or ELLIPSOIDAL, 1.0 if crs.is_geocentric else float(crs.axis_info[2].unit_conversion_factor)
    metric = all(axis.unit_name in ("metre", "degree") for axis in crs.axis_info)
    if not stated or not metric:
        raise MissingInformationError(
            "E-HEIGHT-07",
            "the height datum of the CRS is unknown" if metric else "the height unit of the CRS is unknown",
            found=crs.name,
            expected="a CRS with a vertical part, such as EPSG:32617+5703",
            hint="state it, for example for LiDAR tiles: --set score.lidar_height_datum=navd88; for control points, "
            "set score.control_height_datum or refine.control_height_datum",
        )
    return stated, 1.0


def _check_height_datums(frame: EnuFrame, frame_datum: str, crs_datum: str, crs: CRS) -> None:
    """Rejects datums that cannot be converted: heights above take-off, local heights and unknown datums."""
    if frame_datum == crs_datum or {frame_datum, crs_datum}.isdisjoint(UNCONVERTIBLE):
        return
    hint = "use a CRS with a known height datum"
    if frame_datum in UNCONVERTIBLE:
        hint = height_datum_hint(frame_datum, _propose_crs(frame, crs, crs_datum))
    raise MissingInformationError(
        "E-HEIGHT-06",
        "cannot convert the heights of the flight to those of the CRS",
        found=f"the flight has {describe_heights(frame_datum)}; the CRS is {crs.name}",
        expected="the same height datum, or two datums that a geoid connects",
        hint=hint,
    )


def _propose_crs(frame: EnuFrame, crs: CRS, datum: str) -> str:
    """A value of `ingest.crs` whose heights convert to those of a CRS: its own codes, if a run can have them."""
    if crs.is_compound and crs.is_projected and has_map_axes(crs) and (label := crs_label(crs)).startswith("EPSG:"):
        return label
    code = vertical_crs(datum).to_epsg() or VERTICAL_EPSG["egm96"]
    return f"{crs_label(utm_or_ups_crs(frame))}+{code}"


def crs_height_datum(crs: CRS) -> str:
    """The height datum of a CRS with three axes."""
    return _height_datum_and_unit(crs, "")[0]


def height_datum_hint(datum: str, crs: str | None = None) -> str:
    """How to give a known datum to a flight whose heights cannot be converted; `crs` has the codes of one for it."""
    if datum == CONTROL:
        return (
            "state the datum of the control points, for example --set refine.control_height_datum=navd88 (or "
            "ellipsoidal, egm96, egm2008, or the EPSG code of a vertical CRS)"
        )
    heights = describe_heights(crs_height_datum(CRS(crs))) if crs else "height"
    by_takeoff = (
        f"state the {heights} of the take-off point in metres: --set ingest.takeoff_height_m=METRES "
        f"--set ingest.crs={crs or 'EPSG:GRID+VERTICAL'}"
    )
    by_control = "or give surveyed points with a datum: --set refine.control_points=FILE"
    if datum == TAKEOFF:
        # The absolute altitudes of such a flight are in no datum, and may be tens of metres off.
        return f"{by_takeoff}; {by_control}"
    return (
        f"if the log has heights above take-off, {by_takeoff}; or state the datum of the logged heights, if you know "
        f"it: --set ingest.height_datum=DATUM (most receivers log egm96); {by_control}"
    )


def parse_crs(text: str, where: str) -> CRS:
    """Reads a CRS from a code, PROJJSON or WKT; `where` names the configuration key in the error."""
    try:
        return CRS.from_user_input(text)
    except ProjError as error:
        raise UsageError(
            "E-CRS-01",
            "PROJ does not know this CRS",
            where=where,
            found=text[:120],
            expected="auto, or a CRS, for example EPSG:32617, EPSG:32617+5703 (with heights) or WKT",
        ) from error


_CRS_KEY = "ingest.crs"
# UPS with x before y, as our points are; EPSG:32661 and 32761 have y first.
_UPS_NORTH, _UPS_SOUTH = 5041, 5042
# Survey grids keep areas to some tenths of a percent; Web Mercator does not.
_MOST_AREA_ERROR = 0.01


def output_transform(
    crs: str, frame: EnuFrame, height_datum: str, geoid: GeoidSetting = None, *, source_datum: str = ""
) -> CrsTransform:
    """The output CRS, from the configuration and the height datum that ingest found.

    "auto" is the UTM zone of the origin, or UPS near the poles. A CRS without a vertical part gets the height datum of
    the source, `source_datum`: that before ingest made heights ellipsoidal; "" if it is the same.
    """
    chosen = utm_or_ups_crs(frame) if crs.strip().lower() == "auto" else parse_crs(crs, _CRS_KEY)
    _check_projected(chosen)
    _check_area_of_use(chosen, frame)
    if len(chosen.axis_info) == 2:
        chosen = add_vertical_datum(chosen, source_datum or height_datum)
    return CrsTransform(chosen, frame, height_datum, geoid)


def horizontal_map_crs(crs: CRS, frame: EnuFrame) -> CRS:
    """The horizontal part of a CRS if it is a survey grid of the site in metres, otherwise UTM on its datum."""
    horizontal = horizontal_part(crs)
    # A PROJ string has no name. One with its own datum shift must keep that.
    if horizontal.name == "unknown" and not horizontal.is_bound and (code := horizontal.to_epsg()):
        horizontal = CRS.from_epsg(code)
    try:
        _check_projected(horizontal)
        check_map_axes(horizontal)
        _check_area_of_use(horizontal, frame)
    except UsageError:
        return _utm_on_datum(horizontal, frame)
    if metres_per_unit(horizontal)[0] != 1.0:
        return _utm_on_datum(horizontal, frame)
    level = CrsTransform(horizontal, frame, LOCAL, crs_datum=LOCAL).jacobian(np.zeros(3))[:2, :2]
    return horizontal if abs(np.linalg.det(level) - 1.0) < _MOST_AREA_ERROR else _utm_on_datum(horizontal, frame)


def _utm_on_datum(crs: CRS, frame: EnuFrame) -> CRS:
    """The UTM zone of a site. A modern datum counts as that of the GNSS, so the coordinates are on it, and name it."""
    zone, base = utm_or_ups_crs(frame), crs.geodetic_crs
    if base is None or not base.is_geographic or base.name == "unknown" or base.name.startswith("WGS 84"):
        return zone
    if find_operation(frame, crs).assumed_datum != base.name:
        return zone
    on_datum = ProjectedCRS(zone.coordinate_operation, zone.name.replace("WGS 84", base.name), geodetic_crs=base)
    return CRS.from_epsg(code) if (code := on_datum.to_epsg()) else CRS(on_datum.to_wkt())


def local_output_transform(crs: str) -> IdentityTransform:
    """The output CRS of a run in a local frame: the frame itself. `crs` is the configured text, "auto" or "local"."""
    if crs.strip().lower() not in ("auto", "local"):
        raise UsageError(
            "E-CRS-07",
            "the camera positions have no latitude and longitude, and cannot be converted to this CRS",
            where=_CRS_KEY,
            found=crs,
            expected="auto or local",
            hint="to keep the coordinates as they are: --set ingest.crs=local (in export: leave out --crs)",
        )
    return IdentityTransform()


def utm_or_ups_crs(frame: EnuFrame) -> CRS:
    """The horizontal CRS (WGS 84) of the frame's origin: its UTM zone, or UPS near the poles.

    Source: NGA.SIG.0012_2.0.0_UTMUPS, with the exceptions for Norway and Svalbard.
    """
    latitude = frame.latitude_deg
    # Longitude 180 belongs to zones 60 and 1; the modulo chooses zone 1.
    longitude = (frame.longitude_deg + 180.0) % 360.0 - 180.0
    if latitude >= 84.0:
        return CRS.from_epsg(_UPS_NORTH)
    if latitude < -80.0:
        return CRS.from_epsg(_UPS_SOUTH)
    zone = int((longitude + 180.0) // 6.0) + 1
    if 56.0 <= latitude < 64.0 and 3.0 <= longitude < 6.0:
        zone = 32
    elif latitude >= 72.0 and 0.0 <= longitude < 42.0:
        zone = 31 + 2 * int((longitude + 3.0) // 12.0)
    return CRS.from_epsg((32600 if latitude >= 0.0 else 32700) + zone)


def add_vertical_datum(horizontal: CRS, datum: str, unit: tuple[str, float] | None = None) -> CRS:
    """Adds a height datum, as `height_datum_from_crs` names it, to a CRS of two axes.

    `unit` is a name and a length in metres; by default the unit of a grid's x and y.
    """
    x = horizontal.axis_info[0]
    unit = unit or (("metre", 1.0) if horizontal.is_geographic else (x.unit_name, x.unit_conversion_factor))
    if datum == ELLIPSOIDAL and has_modern_ellipsoid(horizontal):
        return with_unit(horizontal.to_3d(), [2], *unit)
    return compound_crs(horizontal, vertical_in_unit(vertical_crs(datum), *unit))


def _check_projected(crs: CRS) -> None:
    if not crs.is_projected or crs.axis_info[-1].direction == "down":
        raise UsageError(
            "E-CRS-03",
            "the output points cannot use this CRS",
            where=_CRS_KEY,
            found=f"{crs.name} {'has depths, not heights' if crs.is_projected else 'is not projected'}",
            expected="a projected CRS, with or without a vertical part",
            hint="--set ingest.crs=auto (in export: --crs auto) chooses a CRS that fits the site",
        )


def check_map_axes(crs: CRS) -> None:
    """Accepts only axes east and north, which the report and `compare` assume; an export may have any."""
    if not has_map_axes(crs):
        raise UsageError(
            "E-CRS-03",
            "only an export can use this CRS",
            where=_CRS_KEY,
            found=f"{horizontal_part(crs).name} has axes {', '.join(axis_directions(crs))}",
            expected="axes east and north",
            hint="--set ingest.crs=auto, then give this CRS to the export: epitransfer export RUN --to FILE --crs CRS",
        )


def _check_area_of_use(crs: CRS, frame: EnuFrame) -> None:
    """Rejects a site far outside the area of use, which is probably a mistyped code. A neighbouring zone is allowed."""
    horizontal = crs.sub_crs_list[0] if crs.is_compound else crs
    area = horizontal.area_of_use
    if area is not None and not is_in_area(area, frame, AREA_MARGIN_DEG):
        raise UsageError(
            "E-CRS-04",
            "the site lies outside the usable area of the CRS",
            where=_CRS_KEY,
            found=f"latitude {frame.latitude_deg:.4f}, longitude {frame.longitude_deg:.4f}",
            expected=f"{horizontal.name}: latitude {area.south} to {area.north}, longitude {area.west} to {area.east}",
            hint="--set ingest.crs=auto (in export: --crs auto) chooses a CRS that fits the site",
        )


# LiDAR tiles have digits of millimetres.
MAX_ERROR_M = 1e-3
_NODES = np.mgrid[-1:1:5j, -1:1:5j, -1:1:3j].reshape(3, -1).T
# Where the error is checked. Only the corners and edges, where the error is largest, are also nodes.
_CHECKS = np.stack(np.meshgrid(*[(-1.0, -0.77, -0.25, 0.31, 0.83, 1.0)] * 3), axis=-1).reshape(-1, 3)
# Points per step, so that their terms stay in the processor's cache.
_BLOCK = 16_384


class SmoothTransform(Protocol):
    """What a polynomial can stand for."""

    def enu_from_crs(self, p_in_crs: Floats, /) -> Floats:
        """Converts points (n, 3)."""


@dataclass(frozen=True, slots=True)
class PolynomialTransform:
    """Transforms many points of a CRS to the local frame, within a box of the CRS, faster than PROJ."""

    middle: Floats  # (3,) centre of the box, in the CRS
    half: Floats  # (3,) half its size
    coefficients: Floats | None  # (3, 10) quadratics for east, north and up, m; None if they do not fit

    @classmethod
    def fit(cls, transform: SmoothTransform, lower: Floats, upper: Floats) -> Self:
        """Fits polynomials to PROJ in a box; the error is below `MAX_ERROR_M` at every checked point."""
        half = 0.5 * (upper - lower)
        middle = lower + half
        try:
            known, true = (transform.enu_from_crs(middle + half * at) for at in (_NODES, _CHECKS))
        except MissingInformationError:
            # For example outside the geoid grid.
            return cls(middle, half, None)
        if not np.all(np.isfinite(known)):
            return cls(middle, half, None)
        terms = np.asarray(np.linalg.lstsq(_monomials(_NODES.T).T, known, rcond=None)[0].T, np.float64)
        # No polynomial fits the seams of a geoid grid. A NaN error also fails this comparison.
        good = np.abs((terms @ _monomials(_CHECKS.T)).T - true).max() <= MAX_ERROR_M
        return cls(middle, half, terms if good else None)

    def enu_from_crs(self, p_in_crs: Floats, transform: SmoothTransform) -> Floats:
        """Points of the CRS, (3, n), in the local frame, m; PROJ transforms those that the polynomials do not fit."""
        if self.coefficients is None:
            return np.ascontiguousarray(transform.enu_from_crs(p_in_crs.T).T)
        out = np.empty_like(p_in_crs)
        for start in range(0, p_in_crs.shape[1], _BLOCK):
            block = slice(start, start + _BLOCK)
            place = (p_in_crs[:, block] - self.middle[:, None]) / self.half[:, None]
            out[:, block] = self.coefficients @ _monomials(place)
            outside = start + np.flatnonzero(np.any(np.abs(place) > 1.0, axis=0))
            if len(outside):
                out[:, outside] = transform.enu_from_crs(p_in_crs[:, outside].T).T
        return out


def _monomials(place: Floats) -> Floats:
    """(10, n) terms of a quadratic at (3, n) positions."""
    x, y, z = place
    return np.stack([np.ones_like(x), x, y, z, x * x, x * y, y * y, x * z, y * z, z * z])
