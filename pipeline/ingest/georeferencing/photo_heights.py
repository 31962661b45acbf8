"""Brings the heights of all photos into one datum."""

from __future__ import annotations

from collections import Counter, defaultdict
from collections.abc import Sequence
from dataclasses import dataclass, replace

import numpy as np

from epitransfer.pipeline.core.errors import MissingInformationError
from epitransfer.pipeline.core.facts import require
from epitransfer.pipeline.core.geodesy.enu import AUTO_DATUM
from epitransfer.pipeline.core.geodesy.vertical_datums import (
    ELLIPSOIDAL,
    LOCAL,
    TAKEOFF,
    UNKNOWN,
    Geoid,
    GeoidSetting,
    is_orthometric,
    parse_height_datum,
)
from epitransfer.pipeline.core.progress import pluralize
from epitransfer.pipeline.ingest.georeferencing.sorties import (
    find_sorties,
    is_other_level,
    measure_takeoff_level,
    number_photos,
)
from epitransfer.pipeline.ingest.georeferencing.takeoff_height import (
    TakeoffHeight,
    no_takeoff_heights_error,
    refuse_corrected_heights,
)
from epitransfer.pipeline.inputs.readers.photos.dji_tags import RTK_SINGLE, PositionTrust
from epitransfer.pipeline.inputs.readers.photos.photo_records import PhotoRecord
from epitransfer.pipeline.inputs.readers.photos.pose_accuracy import CONSUMER

AUTO = "auto"
_WHY = {
    ELLIPSOIDAL: "the receiver gives ellipsoidal heights",
    TAKEOFF: "no RTK: heights above the take-off point",
    UNKNOWN: "the source of the positions does not name the datum of its heights",
}
_NAMED = "named by the source of the positions"
# A larger correction of a receiver's height may include a geoid.
_LARGEST_CORRECTION_M = 10.0
# Below this step, a GNSS height does not tell two take-off points apart.
_CERTAIN_STEP_M = CONSUMER.vertical_m


@dataclass(frozen=True, slots=True)
class PhotoHeights:
    """Heights of all photos in one datum."""

    values_m: Sequence[float | None]  # one per photo; None if it has no height in this datum
    datum: str  # datum of `values_m`: ellipsoidal, takeoff, local or unknown
    source_datum: str  # datum of the source, before a geoid was added
    reason: str  # why this datum was chosen, for the manifest
    warnings: tuple[str, ...] = ()
    undulations_m: Sequence[float | None] = ()  # what a geoid added to each value, or None; empty without a geoid
    takeoff_m: float | None = None  # the take-off point in `datum`, if its stated height places the heights

    @property
    def is_barometric(self) -> bool:
        """Whether the heights were measured from the take-off point."""
        return self.datum == TAKEOFF or self.takeoff_m is not None


def best_height_datum(record: PhotoRecord) -> str:
    """Datum of the best height of a photo; empty if it has none.

    Some logs have ellipsoidal heights, and so do receivers with RTK. Without them, the datum of DJI's AbsoluteAltitude
    is uncertain: sea level by barometer or by the receiver's geoid, with errors of metres to tens of metres. The height
    above take-off is then better.
    """
    if record.ellipsoidal_m is not None:
        return ELLIPSOIDAL
    if record.absolute_m is None:
        return "" if record.relative_m is None else TAKEOFF
    is_precise = record.position_accuracy.is_rtk
    is_stated = record.trust is PositionTrust.NAMED_FILE and bool(record.absolute_datum)
    if record.relative_m is not None and not (is_precise or is_stated or record.trust is PositionTrust.CORRECTED_EXIF):
        return TAKEOFF
    return _absolute_datum(record) or UNKNOWN


def _absolute_datum(record: PhotoRecord) -> str:
    """The datum that the source gives to `absolute_m`, or to the only height that can replace it; or empty."""
    if record.absolute_m is None:
        return "" if record.ellipsoidal_m is None else ELLIPSOIDAL
    return record.absolute_datum or (ELLIPSOIDAL if (record.position_accuracy.rtk_flag or 0) >= RTK_SINGLE else "")


def _is_ellipsoidal(record: PhotoRecord) -> bool:
    """Whether the height is ellipsoidal whatever the user states: it comes unchanged from a receiver."""
    if record.absolute_m is None or record.trust is PositionTrust.MARK:
        return True
    is_as_flown = record.trust is PositionTrust.TAGS and record.position_accuracy.is_rtk
    return is_as_flown and _absolute_datum(record) == ELLIPSOIDAL


def choose_heights(
    records: Sequence[PhotoRecord],
    stated: str,
    geoid: GeoidSetting,
    position_datum: str = AUTO_DATUM,
    epoch: float | None = None,
    takeoff: TakeoffHeight | None = None,
) -> PhotoHeights:
    """Chooses one datum for the heights of all photos, from ingest.height_datum, ingest.geoid and the take-off."""
    automatic = stated.strip().lower() == AUTO
    if takeoff and not all(record.problem for record in records):
        heights = _count_from_takeoff(records, takeoff, automatic=automatic)
    else:
        heights = _read_heights(records, stated, automatic=automatic)
    if not is_orthometric(heights.datum):
        return heights
    pairs = zip(records, heights.values_m, strict=True)
    kept = [value is not None and not heights.is_barometric and _is_ellipsoidal(record) for record, value in pairs]
    try:
        model = replace(Geoid.from_setting(geoid, heights.datum), position_datum=position_datum, epoch=epoch)
        return _add_geoid(heights, records, kept, model)
    except MissingInformationError:
        # Without a geoid the heights stay as logged, unless some of them are ellipsoidal.
        if geoid is not None or any(kept):
            raise
        return replace(heights, datum=UNKNOWN)


def _count_from_takeoff(records: Sequence[PhotoRecord], takeoff: TakeoffHeight, *, automatic: bool) -> PhotoHeights:
    """The heights above take-off, in the datum of the take-off point."""
    usable = [record for record in records if not record.problem]
    if automatic:
        refuse_corrected_heights(usable)
    if _names_heights(usable) or automatic:
        above_m, warnings = _level_sorties(records, may_shift=automatic, remedy="give each take-off its own run")
    else:
        above_m, warnings = [record.absolute_m for record in records], ()
    if all(value is None or record.problem for record, value in zip(records, above_m, strict=True)):
        raise no_takeoff_heights_error()
    values = [None if value is None else value + takeoff.height_m for value in above_m]
    reason = f"heights above the take-off point, which is stated to be at {takeoff.height_m:g} m"
    warnings += takeoff.compare_with_altitudes(usable)
    return PhotoHeights(values, takeoff.datum, takeoff.datum, reason, warnings, takeoff_m=takeoff.height_m)


def _names_heights(records: Sequence[PhotoRecord]) -> bool:
    """A table need not call its only column of heights "above take-off", if the user does."""
    return any(record.relative_m is not None or _absolute_datum(record) for record in records)


def _read_heights(records: Sequence[PhotoRecord], stated: str, *, automatic: bool) -> PhotoHeights:
    """The heights in the datum of their source."""
    usable = [record for record in records if not record.problem]
    if automatic:
        datum, warnings = _choose_datum(usable)
    else:
        datum = parse_height_datum(stated)
        warnings = _check_stated_datum(usable, datum)
    values = [_height(record, datum, automatic=automatic) for record in records]
    reason = _WHY.get(datum, _NAMED) if automatic else "stated by the user"
    if datum == TAKEOFF and _names_heights(usable):
        values, warnings = _level_sorties(records, may_shift=automatic, remedy="--set ingest.height_datum=unknown")
    return PhotoHeights(values, datum, datum, reason, warnings)


def local_heights(records: Sequence[PhotoRecord], stated: str) -> PhotoHeights:
    """The heights of poses in a local frame, to which no other datum applies."""
    values = [record.local_m[2] if record.local_m else None for record in records]
    unused = f"ingest.height_datum is {stated}, but the poses are in a local frame: the setting is not used"
    warnings = () if stated.strip().lower() in {AUTO, LOCAL} else (unused,)
    return PhotoHeights(values, LOCAL, LOCAL, "poses in a local frame", warnings)


def _choose_datum(records: Sequence[PhotoRecord]) -> tuple[str, tuple[str, ...]]:
    """The datum of most photos, and warnings."""
    votes = Counter(filter(None, map(best_height_datum, records)))
    # With equal counts, the better known datum wins.
    datum = min(votes, key=lambda name: (-votes[name], name == UNKNOWN, name == TAKEOFF, name), default=UNKNOWN)
    raised = [r.position.raised_m for r in records if r.position and r.trust is PositionTrust.CORRECTED_EXIF]
    if datum == ELLIPSOIDAL and raised and abs(raised_m := np.median(raised)) > _LARGEST_CORRECTION_M:
        warning = (
            f"the corrected heights in EXIF are {raised_m:+.1f} m from the ellipsoidal heights of the flight, so "
            "their datum is unknown: set ingest.height_datum"
        )
        return UNKNOWN, (warning,)
    return datum, ()


def _check_stated_datum(records: Sequence[PhotoRecord], datum: str) -> tuple[str, ...]:
    """Warnings about heights whose source names another datum than the user."""
    if datum != ELLIPSOIDAL and not is_orthometric(datum):
        return ()
    others = Counter(
        (own, _is_ellipsoidal(record))
        for record in records
        if (own := _absolute_datum(record)) not in {"", datum}
        if record.position is None or abs(record.position.raised_m) <= _LARGEST_CORRECTION_M
    )
    converted = f"They are converted to {datum}. If the base station had a height in {datum}: --set ingest.geoid=0"
    return tuple(
        f"ingest.height_datum is {datum}, but the heights of {pluralize(count, 'photo')} are {own}, says their source. "
        + (converted if is_certain else f"They are taken as {datum}; if that is wrong, remove the setting")
        for (own, is_certain), count in others.items()
    )


def _height(record: PhotoRecord, datum: str, *, automatic: bool) -> float | None:
    if datum in {LOCAL, UNKNOWN} and record.absolute_m is None and not automatic:
        return record.relative_m if record.ellipsoidal_m is None else record.ellipsoidal_m
    if datum == ELLIPSOIDAL and record.ellipsoidal_m is not None:
        return record.ellipsoidal_m
    if is_orthometric(datum) and _is_ellipsoidal(record):
        return record.ellipsoidal_m if record.absolute_m is None else record.absolute_m
    if automatic and datum != UNKNOWN and best_height_datum(record) != datum:
        return None
    return record.absolute_m


def _add_geoid(
    heights: PhotoHeights, records: Sequence[PhotoRecord], kept: Sequence[bool], geoid: Geoid
) -> PhotoHeights:
    """Makes orthometric heights ellipsoidal, but for the `kept` ones of RTK receivers and logs that already are."""
    places = {
        row: (record.position.latitude_deg, record.position.longitude_deg)
        for row, record in enumerate(records)
        if heights.values_m[row] is not None and record.position is not None and not kept[row]
    }
    undulations_m = geoid.undulation(*np.array(list(places.values())).T).tolist() if places else []
    by_row = dict(zip(places, undulations_m, strict=True))
    values = [value if value is None else value + by_row.get(row, 0.0) for row, value in enumerate(heights.values_m)]
    added = [by_row.get(row) for row in range(len(values))]
    takeoff_m = None if heights.takeoff_m is None else heights.takeoff_m + float(np.median(undulations_m))
    return replace(heights, values_m=values, datum=ELLIPSOIDAL, undulations_m=added, takeoff_m=takeoff_m)


def _level_sorties(
    records: Sequence[PhotoRecord], *, may_shift: bool, remedy: str
) -> tuple[list[float | None], tuple[str, ...]]:
    """Heights above the first take-off point, and warnings about the other take-offs.

    The altitude minus the height above take-off is the level of the take-off point. A step of it between sorties may
    also come from the weather or the receiver, so only a large step of a GNSS altitude changes heights.
    """
    values = [record.relative_m for record in records]
    if not any(record.sortie for record in records):
        records = number_photos(records, find_sorties(records))
    levels_m = np.array([measure_takeoff_level(record) for record in records])
    by_sortie: dict[int, list[int]] = defaultdict(list)
    for row, record in enumerate(records):
        if record.sortie and np.isfinite(levels_m[row]) and not record.problem:
            by_sortie[record.sortie].append(row)
    sorties = [by_sortie[number] for number in sorted(by_sortie)]
    warnings = []
    for some in sorties[1:]:
        if not is_other_level(levels_m[some], levels_m[sorties[0]]):
            continue
        step_m = float(np.median(levels_m[some]) - np.median(levels_m[sorties[0]]))
        first = records[some[0]]
        start = records[sorties[0][0]]
        text = (
            f"several take-offs: by the altitudes, the {pluralize(len(some), 'photo')} from {first.frame_id} on "
            f"started {abs(step_m):.1f} m {'higher' if step_m > 0.0 else 'lower'} than {start.frame_id}. "
        )
        if may_shift and abs(step_m) > _CERTAIN_STEP_M and first.absolute_by_gnss and start.absolute_by_gnss:
            for row in some:
                values[row] = require(values[row]) + step_m
            text += (
                "Heights are above the first take-off point. If both are one place: --set ingest.height_datum=takeoff"
            )
        else:
            text += "This may be drift, so the photos decide. If the flights do not overlap, both count as one level; "
            text += f"if they differ then: {remedy}"
        warnings.append(text)
    return values, tuple(warnings)
