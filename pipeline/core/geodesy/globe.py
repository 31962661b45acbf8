"""The shift from the datum of a site to that of globes and web maps: WGS 84, which follows ITRF within centimetres."""

from __future__ import annotations

from dataclasses import dataclass, replace

import numpy as np
from pyproj import CRS

from epitransfer.pipeline.core.errors import MissingInformationError
from epitransfer.pipeline.core.geodesy.crs import CrsTransform
from epitransfer.pipeline.core.geodesy.enu import AUTO_DATUM, EnuFrame
from epitransfer.pipeline.core.geodesy.operations import (
    Operation,
    find_operation,
    is_in_area,
    is_wgs84,
    parse_position_datum,
)

# ITRF2014, which PROJ links with most national datums, and ITRF2020.
_ITRF_CODES = (7912, 9989)
# ETRS89, and its realisation ETRF2000, which agrees with the others to about 0.1 m.
_ETRS89, _ETRF2000 = "EPSG:4258", "EPSG:9067"
# For positions without an epoch. Plates move by 2 to 7 cm a year.
_USUAL_EPOCH = 2025.0


@dataclass(frozen=True, slots=True)
class GlobePlace:
    """Where a site lies on a globe."""

    frame: EnuFrame  # its local frame, with the origin in WGS 84
    message: str = ""  # a note or a warning on the datum


def place_on_globe(transform: CrsTransform) -> GlobePlace:
    """Shifts the origin of a map. Datums turn by less than 1 mm per kilometre, so its axes stay."""
    frame = transform.frame
    if frame.datum == AUTO_DATUM:
        if not (assumed := transform.operation.assumed_datum):
            return GlobePlace(frame)
        return GlobePlace(
            frame,
            f"note: the map is put on the globe without a datum shift. If its positions or control points are in "
            f"{assumed}, it lies up to 2 m off: set ingest.position_datum",
        )
    if is_wgs84(parse_position_datum(frame.datum)):
        return GlobePlace(frame)
    dated = replace(frame, epoch=frame.epoch or _USUAL_EPOCH)
    for target in map(CRS.from_epsg, _ITRF_CODES):
        if operation := _find_shift(dated, target) or _find_shift_through_etrs89(dated, target):
            place = operation.apply(frame.longitude_deg, frame.latitude_deg, frame.height_m, dated.epoch)
            longitude, latitude, height = map(float, place)
            shifted = EnuFrame(latitude, longitude, height)
            shift_m = np.linalg.norm(shifted.origin_in_ecef_m - frame.origin_in_ecef_m)
            return GlobePlace(
                shifted,
                f"note: for the globe, the map is shifted by {shift_m:.2f} m from {frame.datum} to WGS 84 "
                f"({target.name}, epoch {dated.epoch:.1f})",
            )
    return GlobePlace(
        frame, f"warning: PROJ has no shift from {frame.datum} to WGS 84. On a globe, the map may lie up to 2 m off"
    )


def _find_shift(frame: EnuFrame, target: CRS) -> Operation | None:
    """The operation from the datum of a frame to another, if PROJ knows one."""
    try:
        operation = find_operation(frame, target)
    except MissingInformationError:
        return None
    return None if operation.assumed_datum else operation


def _find_shift_through_etrs89(frame: EnuFrame, target: CRS) -> Operation | None:
    """EPSG links most national datums of Europe, such as RGF93, only with ETRS89.

    In the Nordic countries, PROJ needs a grid from there to the ITRF. From ETRF2000 it needs none.
    """
    etrs89 = CRS.from_user_input(_ETRS89)
    first = _find_shift(frame, etrs89) if is_in_area(etrs89.area_of_use, frame) else None
    second = first and _find_shift(replace(frame, datum=_ETRF2000), target)
    return first.then(second) if first and second else None
