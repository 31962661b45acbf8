"""Chooses the columns of a survey that belong together: a grid with its elevation, or degrees with their height."""

from __future__ import annotations

import re
from collections.abc import Sequence
from dataclasses import dataclass
from enum import Enum, auto

from pyproj import CRS

from epitransfer.pipeline.core.errors import InputError
from epitransfer.pipeline.core.geodesy.enu import is_engineering
from epitransfer.pipeline.core.geodesy.vertical_datums import ELLIPSOIDAL
from epitransfer.pipeline.inputs.readers.text.column_names import GEOID_MODELS, POSE_COLUMNS, NamedColumn, match_columns
from epitransfer.pipeline.inputs.readers.text.positions_crs import stated_height_datum
from epitransfer.pipeline.inputs.readers.text.typed_text import plain_name

HEIGHT_KEYS = ("z", "amsl", "ellipsoidal")
COORDINATE_COLUMNS = {key: POSE_COLUMNS[key] for key in ("x", "y", "latitude", "longitude", *HEIGHT_KEYS)}
_SEA_LEVEL = "above sea level"


class _Kind(Enum):
    """What the name of a column says about its heights."""

    ELLIPSOIDAL = auto()
    SEA_LEVEL = auto()
    ELEVATION = auto()  # Or z: usually that of a grid, above sea level
    HEIGHT = auto()  # Or altitude: beside latitude and longitude, usually ellipsoidal


@dataclass(frozen=True, slots=True)
class CoordinateSet:
    """The columns that give the positions."""

    columns: dict[str, NamedColumn]  # x (or the longitude), y and z
    in_degrees: bool  # Whether they are named latitude and longitude
    datum: str  # Of the heights, as far as the name of their column states it
    doubts: tuple[str, ...]


def choose_coordinates(
    header: Sequence[str], rows: Sequence[Sequence[str]], crs: CRS | None, where: str
) -> CoordinateSet:
    """The set that suits the CRS, of a header that has one. Columns that are empty in the rows do not count."""

    def cells(column: NamedColumn) -> tuple[str, ...]:
        return tuple(cell.strip() for row in rows for cell in row[column.index :][:1])

    def only(columns: Sequence[NamedColumn]) -> NamedColumn:
        if len({cells(column) for column in columns}) > 1:
            names = " or ".join(header[column.index][:40] for column in columns)
            raise _set_error(where, "the table can be read in two ways", f"with {names}", "delete all but one of them")
        return columns[0]

    named = match_columns(header, COORDINATE_COLUMNS)
    filled = {key: [one for one in some if re.search("[1-9]", "".join(cells(one)))] for key, some in named.items()}
    pairs = [pair for pair in (("x", "y"), ("longitude", "latitude")) if {*pair} <= named.keys()]
    if not pairs:
        raise _set_error(where, "the columns do not belong together", ", ".join(header)[:200], "correct the header")
    pairs = [pair for pair in pairs if all(filled[key] for key in pair)] or pairs
    pair = pairs[-1 if crs and crs.is_geographic else 0]
    x, y = (only([one for one in some if one.rank == some[0].rank]) for some in (filled[k] or named[k] for k in pair))
    in_degrees = "latitude" in pair
    if in_degrees and crs and not crs.is_geographic:
        raise _set_error(
            where, "the columns do not suit the CRS", f"{header[y.index]} and {header[x.index]}, but {crs.name}",
            "give the CRS of these degrees, such as EPSG:4326, or the columns of the grid",
        )  # fmt: skip
    source = filled if any(map(filled.get, HEIGHT_KEYS)) else named
    kinds = {one: _kind(key, header[one.index]) for key in HEIGHT_KEYS for one in source.get(key, ())}
    wanted = "" if crs is None or crs.is_geocentric or is_engineering(crs) else stated_height_datum(crs)
    datums = {one: _named_datum(kind, header[one.index]) for one, kind in kinds.items()}
    suited = [one for one, datum in datums.items() if _can_be(datum, wanted)]
    if crs and not suited:
        found = ", ".join(f"{header[one.index][:40]} ({datum})" for one, datum in datums.items())
        raise _set_error(
            where, "the heights do not suit the CRS", f"{found}, but {crs.name}",
            "give the CRS without its heights, or add the column of these heights",
        )  # fmt: skip
    order = _preferred_kinds(wanted, in_degrees=in_degrees, has_both=len(pairs) > 1, kinds=set(kinds.values()))
    z = only(next(filter(None, ([one for one in suited if kinds[one] is kind] for kind in order)), suited))
    unusual = _Kind.ELEVATION if wanted == ELLIPSOIDAL else _Kind.HEIGHT
    doubts = []
    if crs and wanted and kinds[z] is unusual and len(pairs) > 1:
        doubts.append(
            f"the heights of {header[z.index][:40]} are taken for those of {crs.name}; check this, since a column of "
            f"that name is usually {_SEA_LEVEL if wanted == ELLIPSOIDAL else ELLIPSOIDAL}"
        )
    return CoordinateSet({"x": x, "y": y, "z": z}, in_degrees, datums[z], tuple(doubts))


def _kind(key: str, name: str) -> _Kind:
    if key != "z":
        return _Kind.ELLIPSOIDAL if key == "ellipsoidal" else _Kind.SEA_LEVEL
    return _Kind.ELEVATION if re.search("elev|z|up", plain_name(name)) else _Kind.HEIGHT


def _named_datum(kind: _Kind, name: str) -> str:
    model = re.search(GEOID_MODELS, plain_name(name))
    return {_Kind.ELLIPSOIDAL: ELLIPSOIDAL, _Kind.SEA_LEVEL: model[0] if model else _SEA_LEVEL}.get(kind, "")


def _can_be(datum: str, wanted: str) -> bool:
    return not wanted or datum in {"", wanted} or (datum == _SEA_LEVEL and wanted != ELLIPSOIDAL)


def _preferred_kinds(wanted: str, *, in_degrees: bool, has_both: bool, kinds: set[_Kind]) -> tuple[_Kind, ...]:
    """The CRS decides, else the set. With one set and no datum, only a column named ellipsoidal tells them apart."""
    if not (wanted or has_both or _Kind.ELLIPSOIDAL in kinds):
        return ()
    if wanted == ELLIPSOIDAL or (in_degrees and not wanted):
        return _Kind.ELLIPSOIDAL, _Kind.HEIGHT
    return _Kind.SEA_LEVEL, _Kind.ELEVATION, _Kind.HEIGHT


def _set_error(where: str, message: str, found: str, hint: str) -> InputError:
    return InputError(
        "E-TEXT-04", message, where=where, found=found, hint=hint,
        expected="easting and northing with their elevation, or latitude and longitude with their height",
    )  # fmt: skip
