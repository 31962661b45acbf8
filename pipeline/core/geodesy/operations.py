"""Chooses one PROJ operation for a site: from the datum of the positions to a CRS, or to heights above a geoid.

PROJ alone chooses again for each point, does not say that a better grid is missing, and reaches national geoids
through WGS 84, which makes it prefer GEOID99 to GEOID18.
"""

from __future__ import annotations

import math
import os
import sqlite3
from collections.abc import Iterable
from contextlib import closing, suppress
from dataclasses import dataclass, replace
from functools import lru_cache
from pathlib import Path
from typing import Any

import numpy as np
from pyproj import CRS, Geod, Transformer
from pyproj.aoi import AreaOfInterest
from pyproj.crs import CoordinateOperation, GeographicCRS  # type: ignore[attr-defined]
from pyproj.datadir import get_data_dir
from pyproj.exceptions import ProjError
from pyproj.transformer import TransformerGroup

from epitransfer.pipeline.core.errors import MissingInformationError, UsageError
from epitransfer.pipeline.core.geodesy.enu import AUTO_DATUM, SEMI_MAJOR_M, EnuFrame
from epitransfer.pipeline.core.geodesy.local_grids import use_local_grids
from epitransfer.pipeline.core.geometry.arrays import Floats
from epitransfer.pipeline.core.library_warnings import ignore_warnings

# One UTM zone: projects that cross the edge of a zone keep using one zone.
AREA_MARGIN_DEG = 6.0
# Datums of satellite networks lie within this distance of WGS 84. Some others have the same ellipsoid.
_MODERN_SHIFT_M = 3.0
_WGS84, _WGS84_ACCURACY_M = "EPSG:4326", 2.0
_PLAIN_WGS84 = "WGS 84"
UNSTATED_M = 1.0
"""The accuracy of a conversion that states none, such as one with the geoid of another datum."""
# A few millimetres of a coordinate, in metres or in degrees.
_SAME_SHARE = 1e-9
# Steps that change no position, left out of names.
_SILENT_STEPS = ("axis order change", "Conversion from", "Null geographic offset", "unknown")


@dataclass(frozen=True, slots=True)
class Operation:
    """A conversion from longitude, latitude and ellipsoidal height; one without pipelines cannot be used."""

    pipelines: tuple[str, ...] = ()  # PROJ strings, applied in this order
    name: str = ""
    accuracy_m: float | None = None  # as EPSG states it
    missing_grids: tuple[str, ...] = ()  # files that a more accurate operation needs
    assumed_datum: str = ""  # the positions are taken to be in this datum, without a shift
    unlinked: bool = False  # PROJ knows nothing that supports this assumption

    @property
    def shift_error_m(self) -> float:
        """The horizontal error that it adds. Plain WGS 84 only gives the datum of the positions another name."""
        if self.missing_grids:
            return self.accuracy_m or UNSTATED_M
        return 0.0 if self.assumed_datum == _PLAIN_WGS84 else self.accuracy_m or 0.0

    def then(self, other: Operation) -> Operation:
        """This operation, followed by another."""
        first, second = self.accuracy_m, other.accuracy_m
        return Operation(
            self.pipelines + other.pipelines,
            " + ".join(filter(None, (self.name, other.name))),
            None if first is None or second is None else first + second,
            self.missing_grids + other.missing_grids,
            self.assumed_datum or other.assumed_datum,
            self.unlinked or other.unlinked,
        )

    def apply(
        self, x: Floats | float, y: Floats | float, z: Floats | float, epoch: float | None, *, inverse: bool = False
    ) -> tuple[Floats, Floats, Floats]:
        """Converts coordinates of equal shape; infinite outside a grid."""
        year = None if epoch is None else np.full(np.shape(x), epoch)
        for text in reversed(self.pipelines) if inverse else self.pipelines:
            x, y, z = _transformer(text).transform(x, y, z, year, direction="INVERSE" if inverse else "FORWARD")[:3]
        return np.asarray(x), np.asarray(y), np.asarray(z)

    def covers(self, site: EnuFrame) -> bool:
        """Whether it gives a result at a site."""
        return bool(np.all(np.isfinite(self.apply(site.longitude_deg, site.latitude_deg, 0.0, site.epoch))))

    def describe(self) -> str:
        """Its name and accuracy."""
        accuracy = "not stated" if self.accuracy_m is None else f"{self.accuracy_m:.3g} m"
        return f"{self.name or 'no datum shift'} ({'exact' if self.accuracy_m == 0.0 else f'accuracy {accuracy}'})"


@lru_cache(maxsize=64)
@use_local_grids()
def _transformer(pipeline: str) -> Transformer:
    return Transformer.from_pipeline(pipeline)


def grids_command(names: Iterable[str]) -> str:
    """The command that installs grids."""
    return f"epitransfer grids {' '.join(dict.fromkeys(names))}"


def has_modern_ellipsoid(crs: CRS) -> bool:
    """Whether the ellipsoid is GRS 80 or WGS 84. Heights above older ones differ by tens of metres."""
    return crs.ellipsoid is not None and crs.ellipsoid.semi_major_metre == SEMI_MAJOR_M


def is_in_area(area: Any, site: EnuFrame, margin_deg: float = 0.0) -> bool:
    """Whether a site lies in an `AreaOfUse` of pyproj, if there is one."""
    if area is None:
        return True
    # Measured eastward from the western edge, so an area across longitude 180 is one interval.
    width = (area.east - area.west) % 360.0 or 360.0
    along = (site.longitude_deg - area.west + margin_deg) % 360.0 <= width + 2.0 * margin_deg
    return along and area.south - margin_deg <= site.latitude_deg <= area.north + margin_deg


@lru_cache(maxsize=16)
def parse_position_datum(text: str) -> CRS:
    """The geographic CRS of a datum's name, or of the code of any CRS on this datum."""
    hint = "ask the operator of the RTK base or network"
    with suppress(ProjError):
        named = CRS.from_user_input(text)
        # PROJ also takes a part of a name.
        coded = text.isdigit() or ":" in text or "[" in text
        if has_modern_ellipsoid(named) and (coded or _letters(named.name) == _letters(text)):
            return _geographic(named)
        if has_modern_ellipsoid(named):
            hint = f"did you mean {_geographic(named).name}?"
    raise UsageError(
        "E-CRS-08", "unknown datum of satellite positions", where="ingest.position_datum", found=text[:120],
        expected="auto, a datum such as ITRF2020, ETRS89, NAD83(2011) or GDA2020, or the EPSG code of its CRS",
        hint=hint,
    )  # fmt: skip


def _letters(name: str) -> str:
    return "".join(filter(str.isalnum, name.lower()))


def _geographic(crs: CRS) -> CRS:
    base = crs.geodetic_crs or crs
    return GeographicCRS(base.name, base.datum) if base.is_geocentric else base.to_2d()


def is_wgs84(crs: CRS) -> bool:
    """Whether the datum is plain WGS 84, which is defined to 2 m only."""
    return _geographic(crs).equals(_WGS84, ignore_axis_order=True)


def _moves(datum: CRS) -> bool:
    """Whether the coordinates of the ground change from year to year, as in ITRF."""
    return datum.datum is not None and "frame_reference_epoch" in datum.datum.to_json_dict()


def find_epoch(site: EnuFrame, target: CRS) -> float | None:
    """The epoch of a site's coordinates in a CRS; None if it is unknown, or if they stay the same over the years."""
    if site.epoch is None:
        return None
    datum = _geographic(target)
    # Nothing is shifted to plain WGS 84, so the coordinates keep the datum of the positions.
    if is_wgs84(datum) and site.datum != AUTO_DATUM:
        datum = parse_position_datum(site.datum)
    return site.epoch if _moves(datum) or is_wgs84(datum) else None


@lru_cache(maxsize=64)
@use_local_grids()
def find_operation(site: EnuFrame, target: CRS) -> Operation:
    """The best installed operation from the datum of a site to a CRS that is not compound.

    Heights change only if the CRS has three axes.
    """
    if site.datum == AUTO_DATUM or is_wgs84(target) or target.is_bound:
        found = _from_any_modern_datum(site, target)
        if site.datum != AUTO_DATUM and is_wgs84(target) and not is_wgs84(parse_position_datum(site.datum)):
            found = replace(found, assumed_datum=_PLAIN_WGS84, accuracy_m=_WGS84_ACCURACY_M)
    else:
        found = _from_stated_datum(site, parse_position_datum(site.datum), target)
    if not found.pipelines:
        other = "give the EPSG code of a CRS on a current datum, such as NAD83(2011), NAD83(CSRS)v7 or ETRS89"
        raise MissingInformationError(
            "E-CRS-05", f"PROJ has no transform from {'WGS 84' if site.datum == AUTO_DATUM else site.datum} to the CRS",
            found=f"{target.name}, at latitude {site.latitude_deg:.4f}, longitude {site.longitude_deg:.4f}",
            expected="a CRS with a known datum shift at the site, and its grids installed",
            hint=f"{grids_command(found.missing_grids)}; or {other}" if found.missing_grids else other,
        )  # fmt: skip
    if site.epoch is None and any("t_epoch=" in text for text in found.pipelines) and site.datum != AUTO_DATUM:
        raise MissingInformationError(
            "E-CRS-09", "the datum shift depends on the epoch of the positions", found=found.name,
            expected="the epoch of the base station's coordinates; for PPP, the date of the flight",
            hint=f"--set 'ingest.position_datum={site.datum}' --set ingest.position_epoch=YEAR, such as 2024.5",
        )  # fmt: skip
    return found


def _from_any_modern_datum(site: EnuFrame, target: CRS) -> Operation:
    """No shift to a modern datum: RTK networks give positions in that of their country. PROJ's shift to others."""
    wgs84, base = CRS(_WGS84), _geographic(target)
    if has_modern_ellipsoid(target) and not target.is_bound and not is_wgs84(target):
        shift = _best_operation(site, wgs84, base)
        place = site.longitude_deg, site.latitude_deg
        longitude, latitude, _ = map(float, shift.apply(*place, 0.0, None))
        if Geod(ellps="WGS84").inv(*place, longitude, latitude)[2] < _MODERN_SHIFT_M:
            return replace(_best_operation(site, base, target), assumed_datum=base.name, unlinked=not shift.pipelines)
    rough = _best_operation(site, wgs84, target)
    if is_wgs84(target) or target.is_bound:
        return rough
    # Many national grids are registered for the country's modern datum, but not for WGS 84.
    for one, modern in _registered_operations(base.to_epsg(), site)[:1]:
        if one.grids:
            exact = _best_operation(site, modern, target)
            if all(grid.available for grid in one.grids) and exact.pipelines:
                return replace(exact, assumed_datum=modern.name)
            return replace(rough, missing_grids=exact.missing_grids or rough.missing_grids)
        # EPSG adds the vagueness of WGS 84 to the same shift. RTK positions are in the modern datum.
        if (exact := _best_operation(site, modern, target)).pipelines and _gives_same_place(exact, rough, site):
            return replace(rough, accuracy_m=exact.accuracy_m)
    return rough


def _gives_same_place(one: Operation, other: Operation, site: EnuFrame) -> bool:
    first, second = (each.apply(site.longitude_deg, site.latitude_deg, 0.0, None)[:2] for each in (one, other))
    return bool(np.allclose(first, second, rtol=_SAME_SHARE, atol=0.0))


def _from_stated_datum(site: EnuFrame, source: CRS, target: CRS) -> Operation:
    direct = _best_operation(site, source, target)
    if direct.pipelines:
        return direct
    if not _moves(source):
        rough = _from_any_modern_datum(site, target)
        if rough.assumed_datum:
            rough = replace(rough, accuracy_m=None, unlinked=not direct.missing_grids)
        return replace(rough, missing_grids=direct.missing_grids or rough.missing_grids)
    # From ITRF, an old datum is reached through the modern one of its country.
    for _, between in _registered_operations(_geographic(target).to_epsg(), site):
        if not _moves(between) and not is_wgs84(between):
            first = _best_operation(site, source, between.to_3d() if len(target.axis_info) == 3 else between)
            if first.pipelines and (second := _from_stated_datum(site, between, target)).pipelines:
                return first.then(second)
    return direct


def _best_operation(site: EnuFrame, source: CRS, target: CRS) -> Operation:
    """The most accurate of PROJ's operations at the site or, if there is none, near it."""
    source = source.to_3d() if len(target.axis_info) == 3 else source
    for margin in (0.0, 0.5, 2.0, AREA_MARGIN_DEG):
        west, east = ((site.longitude_deg + side + 180.0) % 360.0 - 180.0 for side in (-margin, margin))
        area = AreaOfInterest(west, max(site.latitude_deg - margin, -90.0), east, min(site.latitude_deg + margin, 90.0))
        # The result names the missing grids.
        with ignore_warnings(UserWarning):
            try:
                group = TransformerGroup(source, target, always_xy=True, allow_ballpark=False, area_of_interest=area)  # type: ignore[arg-type]
            except IndexError:
                # PROJ lacks the projection itself, as for Lambert grids with an axis to the west.
                return Operation()
        if group.transformers or group.unavailable_operations:
            break
    usable = [Operation((one.definition,), _short_name(one.description), _accuracy(one)) for one in group.transformers]
    absent = [Operation((), one.name, _accuracy(one), _missing_grids(one)) for one in group.unavailable_operations]
    ranked = sorted([*usable, *absent], key=lambda one: math.inf if one.accuracy_m is None else one.accuracy_m)
    return _first_usable(ranked, site)


def _first_usable(ranked: Iterable[Operation], site: EnuFrame) -> Operation:
    """The first operation that works at a site, with the grids that the best one before it lacks."""
    missing: tuple[str, ...] = ()
    for one in ranked:
        missing = missing or one.missing_grids
        if one.pipelines and one.covers(site):
            return replace(one, missing_grids=missing)
    return Operation(missing_grids=missing)


def _accuracy(operation: Transformer | CoordinateOperation) -> float | None:
    return operation.accuracy if operation.accuracy >= 0.0 else None


def _short_name(description: str) -> str:
    return " + ".join(step for step in description.split(" + ") if not any(word in step for word in _SILENT_STEPS))


def _missing_grids(operation: CoordinateOperation) -> tuple[str, ...]:
    """The files to download for an operation; none if one of them is not published."""
    absent = [grid for grid in operation.grids if not grid.available]
    return tuple(grid.short_name for grid in absent) if all(grid.url for grid in absent) else ()


def _registered_operations(code: int | None, site: EnuFrame) -> list[tuple[CoordinateOperation, CRS]]:
    """EPSG's operations at a site between a CRS and a modern datum, with this datum; the best and newest first."""
    # pyproj can only list the operations between two given CRSs.
    files = (Path(folder).absolute() / "proj.db" for folder in get_data_dir().split(os.pathsep))
    with closing(sqlite3.connect(f"{next(filter(Path.is_file, files)).as_uri()}?mode=ro", uri=True)) as database:
        rows = database.execute(
            "SELECT code, source_crs_code, target_crs_code FROM coordinate_operation_view WHERE auth_name = 'EPSG' "
            "AND NOT deprecated AND ? IN (CAST(source_crs_code AS INTEGER), CAST(target_crs_code AS INTEGER)) "
            "ORDER BY accuracy IS NULL, accuracy, CAST(code AS INTEGER) DESC",
            (code,),
        ).fetchall()
    found = []
    for number, source, target in rows:
        other = CRS.from_epsg(target if int(source) == code else source)
        if has_modern_ellipsoid(other):
            one = CoordinateOperation.from_epsg(number, use_proj_alternative_grid_names=True)  # type: ignore[call-arg]
            if is_in_area(one.area_of_use, site):
                found.append((one, _geographic(other)))
    return found


def grid_operation(grid: str, name: str, accuracy_m: float | None = None) -> Operation:
    """Subtracts the geoid height in a grid file from the height; raises a ProjError if PROJ cannot read the file."""
    quoted = grid.replace('"', '""')
    text = (
        "+proj=pipeline +step +proj=unitconvert +xy_in=deg +xy_out=rad "
        f'+step +proj=vgridshift +grids="{quoted}" +multiplier=-1 +step +proj=unitconvert +xy_in=rad +xy_out=deg'
    )
    _transformer(text)
    return Operation((text,), name, accuracy_m)


@lru_cache(maxsize=64)
@use_local_grids()
def find_geoid_operation(site: EnuFrame, vertical_code: int, given: Operation | None = None) -> Operation:
    """From the ellipsoidal heights of a site to a vertical CRS in metres, by its best installed geoid or a given one.

    A geoid belongs to a datum, as GEOID18 does to NAD83(2011). Positions of a stated datum are shifted to it first.
    """
    stated = None if site.datum == AUTO_DATUM else parse_position_datum(site.datum)
    if given and stated is None:
        return given
    models = [(one, datum) for one, datum in _registered_operations(vertical_code, site) if len(list(one.grids)) == 1]
    models.sort(key=lambda model: (model[1] != stated, _moves(model[1])))
    if not models:
        return given or _best_operation(site, stated or CRS(_WGS84), CRS(f"{_WGS84}+{vertical_code}"))

    def prepare(model: CoordinateOperation, datum: CRS) -> Operation:
        (grid,) = model.grids
        if not given and not grid.available:
            return Operation(missing_grids=_missing_grids(model))
        geoid = given or grid_operation(grid.short_name, f"{model.name}, {grid.short_name}", _accuracy(model))
        return geoid if stated is None else find_operation(site, datum.to_3d()).then(geoid)

    return prepare(*models[0]) if given else _first_usable((prepare(*model) for model in models), site)
