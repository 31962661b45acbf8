"""What the coordinates of a map refer to: the heights of the log, or the CRS and heights of control points."""

from __future__ import annotations

from dataclasses import asdict, dataclass
from typing import Self

from pyproj import CRS

from epitransfer.pipeline.core.errors import MissingInformationError
from epitransfer.pipeline.core.facts import IngestFacts, Json, Origin, RecordedDatum, require
from epitransfer.pipeline.core.geodesy.crs import crs_height_datum, horizontal_map_crs, parse_crs
from epitransfer.pipeline.core.geodesy.enu import AUTO_DATUM, EnuFrame
from epitransfer.pipeline.core.geodesy.operations import find_operation
from epitransfer.pipeline.core.geodesy.site_grid import is_site_grid
from epitransfer.pipeline.core.geodesy.units import horizontal_part
from epitransfer.pipeline.core.geodesy.vertical_datums import ELLIPSOIDAL, Geoid, GeoidSetting, is_orthometric


@dataclass(frozen=True, slots=True)
class MapDatum:
    """The height datums and the horizontal CRS of a run, unless `ingest.crs` asks for others."""

    heights: str  # datum of the points
    frame_heights: str  # datum of the poses in the local frame: the same, or ellipsoidal if a geoid is known
    crs: str = "auto"  # WKT, or "auto" for the UTM zone
    position_datum: str = AUTO_DATUM  # the modern datum that control points give a frame without a stated one

    @classmethod
    def from_facts(cls, facts: IngestFacts | Json) -> Self:
        """The datum in the facts of ingest, or in those that `with_map_datum` returns."""
        facts = IngestFacts.of(facts)
        if facts.map_datum:
            return cls(**facts.map_datum.to_json())
        source = require(facts.height_datum)
        # Ingest has converted orthometric heights to ellipsoidal ones.
        return cls(source, ELLIPSOIDAL if is_orthometric(source) else source)

    @classmethod
    def from_survey(cls, crs: CRS, heights: str, frame: EnuFrame, geoid: float | str | None) -> Self:
        """The datum of surveyed points. It needs no geoid; a known one adds its slope over the site."""
        frame_heights = heights
        if is_orthometric(heights):
            try:
                Geoid.from_setting(geoid, heights).undulation(frame.latitude_deg, frame.longitude_deg, frame)
                frame_heights = ELLIPSOIDAL
            except MissingInformationError:
                if geoid is not None:
                    raise
        horizontal, datum = horizontal_part(crs), AUTO_DATUM
        if is_site_grid(horizontal):
            return cls(heights, frame_heights, horizontal.to_wkt())
        if frame.datum == AUTO_DATUM and (base := horizontal.geodetic_crs) is not None:
            operation = find_operation(frame, horizontal)
            if operation.assumed_datum == base.name and not operation.unlinked and (code := base.to_epsg()):
                datum = CRS.from_epsg(code).name
        return cls(heights, frame_heights, horizontal_map_crs(crs, frame).to_wkt(), datum)

    def to_record(self) -> RecordedDatum:
        """The datum as a fact of a stage."""
        return RecordedDatum(**asdict(self))


def with_map_datum(facts: IngestFacts, datum: RecordedDatum | None) -> IngestFacts:
    """The facts of ingest, with the datum that a later stage has recorded, if any."""
    if datum is None:
        return facts
    origin = facts.origin
    if datum.position_datum != AUTO_DATUM:
        origin = require(origin).model_copy(update={"datum": datum.position_datum})
    return facts | IngestFacts(map_datum=datum, origin=origin)


def frame_at(origin: Origin | None) -> EnuFrame:
    """The local frame at a recorded origin, which a run on earth has."""
    return EnuFrame(**require(origin).to_json())


def map_geoid(geoid: GeoidSetting, facts: IngestFacts | Json, crs: CRS | str = "auto") -> GeoidSetting:
    """`ingest.geoid` with the datum it belongs to: that of the control points or the log, else that of the points.

    `facts` come from `with_map_datum`, and `crs` is that of the points. If none is orthometric, the setting stays.
    """
    facts = IngestFacts.of(facts)
    if geoid is None or isinstance(geoid, Geoid) or not facts.origin:
        return geoid
    datums = [MapDatum.from_facts(facts).heights, facts.height_datum or ELLIPSOIDAL]
    if isinstance(crs, str) and crs.strip().lower() != "auto":
        crs = parse_crs(crs, "ingest.crs")
    if isinstance(crs, CRS) and crs.is_compound:
        datums.append(crs_height_datum(crs))
    return next((Geoid.from_setting(geoid, datum) for datum in datums if is_orthometric(datum)), geoid)
