"""A CRS in the forms that other programs read."""

from __future__ import annotations

from contextlib import suppress

from pyproj import CRS
from pyproj.exceptions import CRSError

from epitransfer.pipeline.core.geodesy.units import compound_crs, horizontal_part, with_unit
from epitransfer.pipeline.core.geodesy.vertical_datums import OWN_ELLIPSOID, has_own_ellipsoid

# By the name of this axis, PROJ takes the heights to be above the ellipsoid of the horizontal part.
_ELLIPSOIDAL_WKT = (
    f'VERTCRS["ellipsoidal height",VDATUM["{OWN_ELLIPSOID}"],CS[vertical,1],AXIS["ellipsoidal height (h)",up],'
    'LENGTHUNIT["metre",1]]'
)


def split_height_axis(crs: CRS) -> CRS:
    """A projected CRS with three axes as a compound one. GeoPandas saves only a CRS with a code or with WKT 1."""
    if crs.is_compound or not crs.is_projected or len(crs.axis_info) < 3 or "id" in crs.to_json_dict():
        return crs
    horizontal, up = horizontal_part(crs), crs.axis_info[2]
    vertical = with_unit(CRS.from_wkt(_ELLIPSOIDAL_WKT), [0], up.unit_name, up.unit_conversion_factor)
    if up.unit_conversion_factor != 1.0 and (base := horizontal.geodetic_crs) is not None:
        vertical = _bind_to_ellipsoid(vertical, base.to_3d())
    return compound_crs(horizontal, vertical)


def _bind_to_ellipsoid(vertical: CRS, geographic: CRS) -> CRS:
    """Adds a geoid of height zero. Without it, PROJ adds the metres of a datum shift to heights in feet.

    GDAL and GeoPandas pass a CRS on as WKT 1, which keeps the grid of a bound CRS, but no geoid model.
    """
    source, target = vertical.to_json_dict(), geographic.to_json_dict()
    grid = {"name": "Geoid (height correction) model file", "value": "null", "id": {"authority": "EPSG", "code": 8666}}
    transformation = {
        "name": f"{vertical.name} to {geographic.name} ellipsoidal height",
        "method": {"name": "GravityRelatedHeight to Geographic3D"},
        "parameters": [grid],
    }
    return CRS.from_json_dict(
        {"type": "BoundCRS", "source_crs": source, "target_crs": target, "transformation": transformation}
    )


def join_height_axis(crs: CRS) -> CRS:
    """The inverse of `split_height_axis`."""
    if not crs.is_compound or not has_own_ellipsoid(crs.sub_crs_list[1]):
        return crs
    up = crs.axis_info[2]
    return with_unit(crs.sub_crs_list[0].to_3d(), [2], up.unit_name, up.unit_conversion_factor)


def prj_text(crs: CRS) -> str:
    """The content of a .prj file: WKT 1, which CAD programs read, or WKT 2 if only that can hold the CRS."""
    with suppress(CRSError):
        text = crs.to_wkt("WKT1_GDAL", output_axis_rule=True)
        if text and _essentials(CRS.from_wkt(text)) == _essentials(crs):
            return f"{text}\n"
    return f"{crs.to_wkt('WKT2_2019')}\n"


def _essentials(crs: CRS) -> tuple[list[str], list[bool]]:
    """What WKT 1 may drop silently: the directions of the axes, and a datum shift of the user."""
    return sorted(axis.direction for axis in crs.axis_info), [part.is_bound for part in crs.sub_crs_list or [crs]]


def crs_label(crs: CRS) -> str:
    """The code of a CRS, as EPSG:32617+5703, or its name if a part has no code."""
    codes = [part.to_epsg(min_confidence=100) for part in crs.sub_crs_list or [crs]]
    return f"EPSG:{'+'.join(map(str, codes))}" if all(codes) else crs.name
