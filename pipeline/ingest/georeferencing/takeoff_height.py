"""`ingest.takeoff_height_m`: the known height of the take-off point, and the flights that it can place."""

from __future__ import annotations

from collections.abc import Sequence
from dataclasses import dataclass
from typing import Self

import numpy as np

from epitransfer.pipeline.core.errors import MissingInformationError, UsageError
from epitransfer.pipeline.core.geodesy.crs import crs_height_datum, parse_crs
from epitransfer.pipeline.core.geodesy.vertical_datums import TAKEOFF, UNCONVERTIBLE, UNKNOWN
from epitransfer.pipeline.ingest.georeferencing.sorties import measure_takeoff_level
from epitransfer.pipeline.inputs.readers.photos.dji_tags import RTK_SINGLE, PositionTrust
from epitransfer.pipeline.inputs.readers.photos.photo_records import PhotoRecord

_KEY = "ingest.takeoff_height_m"
_WITHOUT = f"--set {_KEY}=none"
# No two height datums are more than 110 m apart; a receiver or the weather adds the rest.
_LARGEST_GAP_M = 150.0


@dataclass(frozen=True, slots=True)
class TakeoffHeight:
    """The height of the first take-off point."""

    height_m: float
    datum: str

    @classmethod
    def from_settings(cls, height_m: float, crs: str, height_datum: str) -> Self:
        """From the settings of `ingest` with these names. The datum is that of the CRS."""
        if height_datum not in {"auto", TAKEOFF}:
            raise UsageError(
                "E-HEIGHT-08", "contradictory settings for the heights", where=_KEY,
                found=f"ingest.height_datum = {height_datum}", expected="heights above take-off: auto or takeoff",
                hint=f"--set ingest.height_datum=auto; or, to use the absolute heights: {_WITHOUT}",
            )  # fmt: skip
        parsed = None if crs.strip().lower() in {"auto", "local"} else parse_crs(crs, "ingest.crs")
        datum = crs_height_datum(parsed) if parsed and len(parsed.axis_info) == 3 else UNKNOWN
        if datum in UNCONVERTIBLE:
            raise MissingInformationError(
                "E-HEIGHT-09", "the take-off height has no vertical datum", where=_KEY,
                found=f"ingest.crs = {parsed.name if parsed else crs}", expected="a CRS with a vertical part",
                hint="--set ingest.crs=EPSG:GRID+VERTICAL, with the codes of your grid and of your heights, such as "
                "5703 for NAVD88 or 5773 for sea level (EGM96)",
            )  # fmt: skip
        return cls(height_m, datum)

    def compare_with_altitudes(self, records: Sequence[PhotoRecord]) -> tuple[str, ...]:
        """A warning if the drone's own altitudes put the take-off point somewhere else."""
        levels_m = np.array([measure_takeoff_level(record) for record in records])
        # Some drones give the height above take-off as their altitude too.
        levels_m = levels_m[np.abs(levels_m) > 1.0]
        if not len(levels_m) or np.abs(levels_m - self.height_m).min() < _LARGEST_GAP_M:
            return ()
        warning = (
            f"{_KEY} is {self.height_m:g} m, but the drone's altitudes put the take-off point at "
            f"{np.median(levels_m):.0f} m. Check the setting: it is in metres, also for a CRS in feet"
        )
        return (warning,)


def refuse_corrected_heights(records: Sequence[PhotoRecord]) -> None:
    """Raises an error if most photos have heights from RTK or PPK, which are better than those of a barometer."""
    corrected = sum(map(_is_corrected, records))
    if 2 * corrected > len(records):
        raise UsageError(
            "E-HEIGHT-10", "RTK and PPK need no take-off height", where=_KEY,
            found=f"corrected heights for {corrected} of {len(records)} photos", expected="a flight without RTK",
            hint=f"{_WITHOUT}; or, to use the barometer instead, as if the base station had a wrong height: "
            "--set ingest.height_datum=takeoff",
        )  # fmt: skip


def _is_corrected(record: PhotoRecord) -> bool:
    fix = record.position_accuracy
    return record.trust is PositionTrust.CORRECTED_EXIF or (fix.is_rtk and fix.rtk_flag != RTK_SINGLE)


def no_takeoff_heights_error() -> MissingInformationError:
    """For a flight to which the setting cannot apply."""
    return MissingInformationError(
        "E-HEIGHT-11", "the flight has no heights above take-off", where=_KEY,
        expected="positions on earth, with a relative altitude or a height above home",
        hint=f"{_WITHOUT}; or, if the only heights of a list are above take-off: --set ingest.height_datum=takeoff",
    )  # fmt: skip
