"""How coordinates were converted: for the manifest, the report and warnings."""

from __future__ import annotations

import math
from collections.abc import Iterator
from dataclasses import asdict
from typing import Any

import numpy as np
from pyproj import CRS

from epitransfer.pipeline.core.errors import MissingInformationError
from epitransfer.pipeline.core.facts import Conversion, Json, RoughConversion
from epitransfer.pipeline.core.geodesy.crs import CrsTransform, FrameTransform
from epitransfer.pipeline.core.geodesy.enu import AUTO_DATUM
from epitransfer.pipeline.core.geodesy.map_datum import frame_at
from epitransfer.pipeline.core.geodesy.operations import UNSTATED_M, grids_command
from epitransfer.pipeline.core.geodesy.units import horizontal_part
from epitransfer.pipeline.core.geodesy.vertical_datums import GeoidSetting, describe_heights, find_foreign_area
from epitransfer.pipeline.core.geometry.arrays import Floats

# The key of the conversion of a positions file in the metadata of its log.
CONVERSION = "conversion"
# Versions of PROJ agree much better than this.
_SAME_M = 0.01


def rerun_command(stage: str) -> str:
    """The command that repeats the conversion of a stage."""
    return f"`epitransfer run --out RUN --from {stage}`"


def record_conversion(transform: CrsTransform, stage: str = "fuse") -> dict[str, Any]:
    """The JSON of a `Conversion`."""
    site, operation = transform.frame, transform.operation
    datum = site.datum if site.epoch is None else f"{site.datum} at epoch {site.epoch:.2f}"
    if site.datum == AUTO_DATUM:
        datum = f"not stated (ingest.position_datum); taken as {operation.assumed_datum or 'WGS 84'}"
    elif operation.assumed_datum:
        datum += f"; taken as {operation.assumed_datum} without a shift"
    return {
        "stage": stage,
        "crs": transform.crs.to_wkt(),
        "frame": asdict(site),
        "frame_heights": transform.frame_datum,
        "height_datum": transform.crs_datum,
        "position_datum": datum,
        "assumed_datum": operation.assumed_datum,
        "operation": operation.describe(),
        "accuracy_m": operation.accuracy_m,
        "pipelines": list(operation.pipelines),
        "heights": transform.height_note,
        "origin": transform.crs_from_enu(np.zeros(3)).round(9).tolist(),
    }


def _repeat(record: Conversion, geoid: GeoidSetting) -> CrsTransform:
    """A recorded conversion with the grids of today."""
    return CrsTransform(CRS(record.crs), frame_at(record.frame), record.frame_heights, geoid, record.height_datum)


def shares_datum(crs: CRS, record: Conversion | Json | None) -> bool:
    """Whether a recorded conversion has the horizontal datum of a CRS."""
    return record is not None and horizontal_part(CRS(Conversion.of(record).crs)).datum == horizontal_part(crs).datum


def conversion_warnings(transform: CrsTransform, again: str, control: Conversion | Json | None = None) -> Iterator[str]:
    """What makes a conversion less accurate than it could be; `again` says how to repeat it.

    `control` is the record of the control points or the positions file. Errors cancel on the way back to its datums.
    """
    control = None if control is None else Conversion.of(control)
    operations = [] if shares_datum(transform.crs, control) else [transform.operation]
    for geoid in () if control and control.height_datum == transform.crs_datum else transform.geoids:
        operation = geoid.operation(transform.frame)
        if geoid.is_borrowed(transform.frame):
            fix = f" Run `{grids_command(operation.missing_grids)}`, then {again}" if operation.missing_grids else ""
            yield (
                f"ingest.geoid belongs to {geoid.source_datum}, but is also used for {geoid.datum}, which has no grid "
                f"installed. The heights only change their name, and can be a metre or more off.{fix}"
            )
        else:
            operations.append(operation)
    for operation in operations:
        if operation.missing_grids:
            yield (
                f"a more accurate grid for {transform.crs.name} is not installed; used instead: "
                f"{operation.describe()}. Run `{grids_command(operation.missing_grids)}`, then {again}"
            )
        elif operation.unlinked:
            yield (
                f"PROJ knows no datum shift to the CRS ({operation.assumed_datum}), so none is applied. This is right "
                "if the positions are in the same datum; otherwise they can be a metre or more off"
            )


def find_rough_conversion(transform: CrsTransform, control: Conversion | Json | None = None) -> RoughConversion | None:
    """The error of a datum shift, and of a geoid that stands in for another; None if a conversion is exact.

    Errors cancel on the way back to the datums of `control`.
    """
    control = None if control is None else Conversion.of(control)
    level_m = up_m = 0.0
    grids: list[str] = []
    if not shares_datum(transform.crs, control):
        level_m = transform.operation.shift_error_m
        grids += transform.operation.missing_grids
    for geoid in () if control and control.height_datum == transform.crs_datum else transform.geoids:
        operation = geoid.operation(transform.frame)
        grids += operation.missing_grids
        if geoid.is_borrowed(transform.frame):
            up_m = math.hypot(up_m, UNSTATED_M)
        elif operation.missing_grids:
            up_m = math.hypot(up_m, operation.accuracy_m or UNSTATED_M)
    if not (level_m or up_m):
        return None
    # EPSG states the accuracy of a position, which has two axes.
    return RoughConversion(grids=[*dict.fromkeys(grids)], sigma_m=[level_m / math.sqrt(2.0), up_m])


def estimate_conversion_error(transform: FrameTransform, control: Conversion | Json | None) -> Floats:
    """(3,) sigmas of x, y and z on the whole way to a map: from `control`, if there is one, and then to its CRS, m."""
    if not isinstance(transform, CrsTransform):
        return np.zeros(3)
    legs = [find_rough_conversion(transform, control)]
    if control is not None:
        surveyed = _repeat(Conversion.of(control), transform.geoid)
        legs.append(find_rough_conversion(surveyed, record_conversion(transform)))
    level_m, up_m = np.linalg.norm([leg.sigma_m if leg else (0.0, 0.0) for leg in legs], axis=0)
    return np.array([level_m, level_m, up_m])


def map_warnings(transform: CrsTransform, again: str, control: Conversion | Json | None) -> Iterator[str]:
    """The warnings of the whole way to a map: from `control`, if there is one, and then to its CRS."""
    for datum in dict.fromkeys((transform.crs_datum, transform.frame_datum)):
        if area := find_foreign_area(datum, transform.frame):
            yield (
                f"the heights are said to be {describe_heights(datum)}, but this map lies outside the region of that "
                f"datum ({area}). Check the settings of height datums, the CRS and ingest.geoid"
            )
    yield from conversion_warnings(transform, again, control)
    if control is not None:
        control = Conversion.of(control)
        surveyed = _repeat(control, transform.geoid)
        yield from conversion_warnings(surveyed, rerun_command(control.stage), record_conversion(transform))


def check_same_conversion(record: Conversion | Json | None, geoid: GeoidSetting) -> None:
    """Refuses to build on a recorded conversion that gives other coordinates today."""
    if record is None:
        return
    record = Conversion.of(record)
    now = _repeat(record, geoid)
    moved_m = float(np.linalg.norm(now.enu_from_crs(np.array(record.origin))))
    if moved_m > _SAME_M:
        raise MissingInformationError(
            "E-CRS-10", f"the run was made with other grids or settings; its coordinates would move by {moved_m:.2f} m",
            found=f"{now.operation.describe()}; {now.height_note}",
            expected=f"{record.operation}; {record.heights}",
            hint=grids_command(missing) if (missing := now.operation.missing_grids) else rerun_command(record.stage),
        )  # fmt: skip
