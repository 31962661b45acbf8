"""The local east-north-up frame and geodetic coordinates on WGS 84."""

from __future__ import annotations

from dataclasses import dataclass
from functools import cached_property

import numpy as np
from pyproj import CRS

from epitransfer.pipeline.core.geometry.arrays import Floats

# WGS 84 (NGA.STND.0036_1.0.0, table 3.1): semi-major axis and inverse flattening.
SEMI_MAJOR_M = 6378137.0
INVERSE_FLATTENING = 298.257223563
FLATTENING = 1.0 / INVERSE_FLATTENING
ECCENTRICITY_SQUARED = FLATTENING * (2.0 - FLATTENING)
SEMI_MINOR_M = SEMI_MAJOR_M * (1.0 - FLATTENING)
_SECOND_ECCENTRICITY_SQUARED = ECCENTRICITY_SQUARED / (1.0 - ECCENTRICITY_SQUARED)
# Of latitude; good enough to compare a distance with a limit.
M_PER_DEG = 111_000.0
# Each step of Bowring's iteration adds about five digits near the surface; the start has four.
_BOWRING_STEPS = 4
# The datum of positions for which none is stated.
AUTO_DATUM = "auto"


def ecef_from_geodetic(lat_deg: Floats | float, lon_deg: Floats | float, h_m: Floats | float) -> Floats:
    """ECEF points (EPSG:4978), (..., 3) m, of latitude, longitude and ellipsoidal height (EPSG method 9602)."""
    latitude, longitude = np.radians(np.asarray(lat_deg, np.float64)), np.radians(np.asarray(lon_deg, np.float64))
    height = np.asarray(h_m, np.float64)
    sine, cosine = np.sin(latitude), np.cos(latitude)
    normal_m = SEMI_MAJOR_M / np.sqrt(1.0 - ECCENTRICITY_SQUARED * sine**2)
    across = (normal_m + height) * cosine
    along = ((1.0 - ECCENTRICITY_SQUARED) * normal_m + height) * sine
    return np.stack(np.broadcast_arrays(across * np.cos(longitude), across * np.sin(longitude), along), axis=-1)


def geodetic_from_ecef(p_in_ecef_m: Floats) -> tuple[Floats, Floats, Floats]:
    """Latitude (deg), longitude (deg) and ellipsoidal height (m) of ECEF points, (..., 3) m.

    The error is below 1e-8 m from the deep sea to low orbit. Points within 50 km of the earth's centre are not valid.
    Source: Bowring, "Transformation from spatial to geographical coordinates", Survey Review 23 (1976). The height
    formula is stable at the poles and at the equator.
    """
    p = np.asarray(p_in_ecef_m, np.float64)
    x, y, z = p[..., 0], p[..., 1], p[..., 2]
    across = np.hypot(x, y)
    sine_b, cosine_b = _sine_cosine(z, (1.0 - FLATTENING) * across)
    for _ in range(_BOWRING_STEPS):
        sine, cosine = _sine_cosine(
            z + _SECOND_ECCENTRICITY_SQUARED * SEMI_MINOR_M * sine_b**3,
            across - ECCENTRICITY_SQUARED * SEMI_MAJOR_M * cosine_b**3,
        )
        sine_b, cosine_b = _sine_cosine((1.0 - FLATTENING) * sine, cosine)
    height = across * cosine + z * sine - SEMI_MAJOR_M * np.sqrt(1.0 - ECCENTRICITY_SQUARED * sine**2)
    return np.degrees(np.arctan2(sine, cosine)), np.degrees(np.arctan2(y, x)), height


@dataclass(frozen=True, slots=True)
class EnuFrame:
    """East-north-up metres around an origin; `height_m` is ellipsoidal."""

    latitude_deg: float
    longitude_deg: float
    height_m: float
    datum: str = AUTO_DATUM  # of latitudes, longitudes and heights, as in `ingest.position_datum`
    epoch: float | None = None  # of the coordinates in this datum, years

    @property
    def origin_in_ecef_m(self) -> Floats:
        """The origin, (3,) ECEF m."""
        return ecef_from_geodetic(self.latitude_deg, self.longitude_deg, self.height_m)

    @property
    def rotation_ecef_from_enu(self) -> Floats:
        """(3, 3) rotation; its columns are east, north and up in ECEF."""
        latitude, longitude = np.radians(self.latitude_deg), np.radians(self.longitude_deg)
        s_lat, c_lat, s_lon, c_lon = np.sin(latitude), np.cos(latitude), np.sin(longitude), np.cos(longitude)
        return np.array(
            [[-s_lon, -s_lat * c_lon, c_lat * c_lon], [c_lon, -s_lat * s_lon, c_lat * s_lon], [0.0, c_lat, s_lat]]
        )

    def ecef_from_enu(self, p_in_enu_m: Floats) -> Floats:
        """ECEF points, (..., 3) m, of ENU points, (..., 3) m."""
        return np.asarray(p_in_enu_m, np.float64) @ self.rotation_ecef_from_enu.T + self.origin_in_ecef_m

    def enu_from_ecef(self, p_in_ecef_m: Floats) -> Floats:
        """ENU points, (..., 3) m, of ECEF points, (..., 3) m."""
        return (np.asarray(p_in_ecef_m, np.float64) - self.origin_in_ecef_m) @ self.rotation_ecef_from_enu

    def enu_from_geodetic(self, lat_deg: Floats | float, lon_deg: Floats | float, h_m: Floats | float) -> Floats:
        """ENU points, (..., 3) m, of latitude, longitude and ellipsoidal height."""
        return self.enu_from_ecef(ecef_from_geodetic(lat_deg, lon_deg, h_m))

    def geodetic_from_enu(self, p_in_enu_m: Floats) -> tuple[Floats, Floats, Floats]:
        """Latitude (deg), longitude (deg) and ellipsoidal height (m) of ENU points, (..., 3) m."""
        return geodetic_from_ecef(self.ecef_from_enu(p_in_enu_m))


def _sine_cosine(opposite: Floats, adjacent: Floats) -> tuple[Floats, Floats]:
    """Sine and cosine of atan2(opposite, adjacent), without the angle."""
    length = np.hypot(opposite, adjacent)
    return opposite / length, adjacent / length


# The `world` fact of ingest. Poses from motion capture, SLAM or a reconstruction have no latitude and longitude.
EARTH, LOCAL_WORLD = "earth", "local"

# An engineering CRS (ISO 19162:2019, 11): it has no link to any other CRS.
LOCAL_CRS_WKT = (
    'COMPOUNDCRS["local frame",'
    'ENGCRS["local frame, level",EDATUM["local"],CS[Cartesian,2],AXIS["easting (X)",east],AXIS["northing (Y)",north],'
    'LENGTHUNIT["metre",1]],'
    'VERTCRS["local height",VDATUM["local zero"],CS[vertical,1],AXIS["gravity-related height (H)",up],'
    'LENGTHUNIT["metre",1]]]'
)

# The same if nothing gives the map a size. "unknown" is the name that PROJ and GDAL have for such a unit.
UNKNOWN_UNIT = "unknown"
_UNITLESS_CRS_WKT = LOCAL_CRS_WKT.replace("metre", UNKNOWN_UNIT).replace("local frame", "local frame without a unit")


def has_unit(crs: CRS) -> bool:
    """Whether the size of the unit is known."""
    return not (is_engineering(crs) and crs.axis_info[0].unit_name == UNKNOWN_UNIT)


def is_engineering(crs: CRS) -> bool:
    """Whether a CRS, or the horizontal part of a compound one, is an engineering CRS."""
    return bool((crs.sub_crs_list[0] if crs.is_compound else crs).is_engineering)


@dataclass(frozen=True)
class IdentityTransform:
    """The transform of a run in a local frame: the output CRS is the frame itself."""

    has_unit: bool = True

    @cached_property
    def crs(self) -> CRS:
        """The engineering CRS of the frame: x, y, z in metres or without a unit, z up."""
        return CRS.from_wkt(LOCAL_CRS_WKT if self.has_unit else _UNITLESS_CRS_WKT)

    @property
    def height_note(self) -> str:
        """How heights are converted, in one line for the manifest and the report."""
        return "local frame"

    def crs_from_enu(self, p_in_enu_m: Floats) -> Floats:
        """The same points, (..., 3) m."""
        return np.array(p_in_enu_m, np.float64)

    def enu_from_crs(self, p_in_crs: Floats) -> Floats:
        """The same points, (..., 3) m."""
        return np.array(p_in_crs, np.float64)

    def jacobian(self, p_in_enu_m: Floats) -> Floats:
        """(..., 3, 3) identity matrices."""
        return np.broadcast_to(np.eye(3), (*np.shape(p_in_enu_m)[:-1], 3, 3)).copy()
