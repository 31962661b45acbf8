"""What the coordinates of a map refer to: the heights of the log, or the CRS and heights of control points."""

from __future__ import annotations

from collections.abc import Mapping
from dataclasses import asdict, dataclass
from typing import Any, Self

from pyproj import CRS

from pipeline.engine.errors import MissingInformationError
from pipeline.geodesy.crs import horizontal_map_crs
from pipeline.geodesy.enu import EnuFrame
from pipeline.geodesy.vertical_datums import ELLIPSOIDAL, Geoid, is_orthometric

# The fact in which a stage records a `MapDatum`. Without it, the fact `height_datum` of ingest holds.
MAP_DATUM = "map_datum"


@dataclass(frozen=True, slots=True)
class MapDatum:
    """The height datums and the horizontal CRS of a run, unless `ingest.crs` asks for others."""

    heights: str  # datum of the points
    frame_heights: str  # datum of the poses in the local frame: the same, or ellipsoidal if a geoid is known
    crs: str = "auto"  # WKT, or "auto" for the UTM zone

    @classmethod
    def from_facts(cls, facts: Mapping[str, Any]) -> Self:
        """The datum in the facts of ingest, or in those that `map_facts` returns."""
        if MAP_DATUM in facts:
            return cls(**facts[MAP_DATUM])
        source = facts["height_datum"]
        # Ingest has converted orthometric heights to ellipsoidal ones.
        return cls(source, ELLIPSOIDAL if is_orthometric(source) else source)

    @classmethod
    def from_survey(cls, crs: CRS, heights: str, frame: EnuFrame, geoid: float | str | None) -> Self:
        """The datum of surveyed points. It needs no geoid; a known one adds its slope over the site."""
        frame_heights = heights
        if is_orthometric(heights):
            try:
                Geoid.from_setting(geoid, heights).undulation(frame.latitude_deg, frame.longitude_deg)
                frame_heights = ELLIPSOIDAL
            except MissingInformationError:
                if geoid is not None:
                    raise
        return cls(heights, frame_heights, horizontal_map_crs(crs, frame).to_wkt())

    def to_facts(self) -> dict[str, Any]:
        """The datum as facts of a stage."""
        return {MAP_DATUM: asdict(self)}


def map_facts(ingest: Mapping[str, Any], later: Mapping[str, Any]) -> Mapping[str, Any]:
    """The facts of ingest, with the datum that a later stage has recorded."""
    return {**ingest, MAP_DATUM: later[MAP_DATUM]} if MAP_DATUM in later else ingest
