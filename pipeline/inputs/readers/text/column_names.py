"""The names that programs and people give to the columns of poses and control points."""

from __future__ import annotations

import re
from collections.abc import Mapping, Sequence
from dataclasses import dataclass
from functools import lru_cache

from epitransfer.pipeline.core.errors import InputError
from epitransfer.pipeline.inputs.readers.text.typed_text import (
    ANGLES,
    LENGTHS,
    TIMES,
    find_unit,
    plain_name,
    plain_text,
)

_GNSS = "(gps|gnss|rtk|ppk|wgs84|cam|camera)?"
_HEIGHT = "(alt|altitude|height|hgt|ht|h|elev|elevation)"
_SIGMA = "(gps)?(sigma|accuracy|acc|std|stddev|sd|rms)"


def _any_order(first: str, second: str) -> str:
    return f"(gps)?(({first})({second})|({second})({first}))"


# Patterns for the `plain_name` of a column, without its unit. Where several columns fit, the earlier pattern wins.
ColumnPatterns = Mapping[str, tuple[str, ...]]
_IMAGE = "(image|img|photo|picture|file)(file)?(name|path)?|sourcefile"
_LATITUDE, _LONGITUDE = f"y?{_GNSS}lat(itude)?(y|wgs84)?", f"x?{_GNSS}(lon|long|lng|longitude)(x|wgs84)?"
# Textbooks call the centre of projection X0, Y0, Z0, or Xs, Ys, Zs.
_X, _Y = "(geo|pos|t)?x|x[0ocs]|(x|utm)?east(ing)?x?", "(geo|pos|t)?y|y[0ocs]|(y|utm)?north(ing)?y?"
GEOID_MODELS = "egm96|egm2008|navd88"
_Z = f"(geo|pos|t)?z|z[0ocs]|up|z?{_GNSS}(abs|absolute)?{_HEIGHT}z?"
_SIGMAS: ColumnPatterns = {
    "sigma_horizontal": (_any_order(_SIGMA, "h|hor|horz|horiz|horizontal|xy|lateral"),),
    "sigma_vertical": (_any_order(_SIGMA, f"v|ver|vert|vertical|z|u|up|{_HEIGHT}"),),
}
POSE_COLUMNS: ColumnPatterns = {
    "image": ("image", _IMAGE, "name|label|(photo|image)id", "camera"),
    "time": ("time", "(utc|unix)?(time|timestamp|datetime)(utc)?|utc"),
    "latitude": ("latitude", _LATITUDE),
    "longitude": ("longitude", _LONGITUDE),
    # ExifTool may write the hemisphere in a column of its own.
    "y_sign": ("(gps)?lat(itude)?ref",),
    "x_sign": ("(gps)?lon(gitude)?ref",),
    # Metashape's estimates end in "_est".
    "x": (_X, "e", "xest"),
    "y": (_Y, "n", "yest"),
    "z": ("z", f"z?{_GNSS}alt(itude)?", _Z, "zest"),
    # PIX4Dmatic: in the order of the axes of the CRS.
    "first": ("coordinate1",),
    "second": ("coordinate2",),
    "ellipsoidal": ("ellipsoidal", "hae|" + _any_order("ell|ellipsoid|ellipsoidal|wgs84", _HEIGHT)),
    "amsl": ("amsl", "msl|" + _any_order(f"a?msl|asl|ortho|orthometric|abovesealevel|{GEOID_MODELS}", _HEIGHT)),
    "above_home": ("abovehome", _any_order("rel|relative|abovehome|abovetakeoff", _HEIGHT)),
    **{f"q{axis}": (f"(q|quat|quaternion){axis}",) for axis in "wxyz"},
    **{f"gimbal_{angle}": (f"{angle}deg", f"gimbal{angle}") for angle in ("yaw", "pitch", "roll")},
    **{f"nadir_{angle}": (f"nadir{angle}",) for angle in ("yaw", "pitch", "roll")},
    "yaw": ("yaw", "heading", "yawest"),
    **{angle: (angle, f"{angle}est") for angle in ("pitch", "roll", "omega", "phi", "kappa")},
    **_SIGMAS,
    "sigma_east": (_any_order(_SIGMA, "x|e|east|easting|lon|longitude"),),
    "sigma_north": (_any_order(_SIGMA, "y|n|north|northing|lat|latitude"),),
    "sigma": ("(accuracy|sigma|std|stddev)(xyz|pos|position)?",),
}
CONTROL_COLUMNS: ColumnPatterns = {
    "x": (f"{_X}|e|{_LONGITUDE}",),
    "y": (f"{_Y}|n|{_LATITUDE}",),
    "z": (_Z, POSE_COLUMNS["amsl"][1], POSE_COLUMNS["ellipsoidal"][1]),
    "column": (_any_order("im|img|image|pixel|pix|px|p", "x") + "|(u|col|column)(px)?",),
    "row": (_any_order("im|img|image|pixel|pix|px|p", "y") + "|(v|row)(px)?",),
    "image": (_IMAGE,),
    "name": ("(gcp|point|target|marker)(name|label|id)?|name|label|id",),
    **_SIGMAS,
}
_UNITS = sorted({*LENGTHS, *ANGLES, *TIMES}, key=lambda unit: (len(unit), unit))
_BRACKETS = re.compile(r"[\[(]([^\[(\])]*)[\])]")
_LONGEST_TITLE = 200
# Words in brackets that name a datum or a frame.
_FRAMES = re.compile(r"wgs|utm|nad|navd|ngvd|egm|epsg|etrs|itrf|osgb|odn|gda|msl|ellips|ortho|local|grid|utc|^units$")
UNUSED_COLUMNS = "unused_columns"
"""The key in the metadata of a log for the names of the columns that are not read."""


@dataclass(frozen=True, slots=True)
class NamedColumn:
    """A column whose name is known."""

    rank: int  # Of the pattern that fits
    index: int
    unit: str  # Its `plain_name`, or empty
    remark: str = ""  # The `plain_name` of other words in its brackets

    @property
    def has_unknown_remark(self) -> bool:
        """Whether these words may change its meaning or its unit."""
        return bool(self.remark) and not _FRAMES.search(self.remark)


@lru_cache(maxsize=4096)
def _readings(cell: str) -> tuple[tuple[str, str, str], ...]:
    """The names, units and remarks that a cell of a header can mean: "height (m)", "height (ellipsoid)", "height_m"."""
    text = plain_text(cell[:_LONGEST_TITLE])
    outside = plain_name(_BRACKETS.sub("", text))
    unit, words = find_unit(" ".join(_BRACKETS.findall(text)))
    names = [(outside, unit)]
    for end in (end for end in _UNITS if outside.endswith(end)):
        name = outside.removesuffix(end)
        # As in "length in feet".
        names += [(name, unit or end), (name.removesuffix("in"), unit or end)]
    # The brackets may also name the kind of height, as in "m MSL".
    whole = [(name + words, own, "") for name, own in names if words]
    return (*whole, *((name, own, words) for name, own in names))


def match_columns(header: Sequence[str], patterns: ColumnPatterns) -> dict[str, list[NamedColumn]]:
    """The columns that fit each quantity, the best first."""
    known = [(key, rank, re.compile(text)) for key, texts in patterns.items() for rank, text in enumerate(texts)]
    out: dict[str, list[NamedColumn]] = {}
    for index, cell in enumerate(header):
        # Beside X0, x0 is the principal point.
        if re.match("[xy]0", cell) and any(other.startswith(cell[:2].upper()) for other in header):
            continue
        fits = (
            (key, NamedColumn(rank, index, unit, remark))
            for name, unit, remark in _readings(cell)
            for key, rank, one in known
            if one.fullmatch(name)
        )
        if found := next(fits, None):
            out.setdefault(found[0], []).append(found[1])
    # "Height (antenna)" gives way to "Height". Our own names have a unit.
    return {
        key: sorted(
            [one for one in columns if not one.has_unknown_remark] or columns, key=lambda one: (one.rank, not one.unit)
        )
        for key, columns in out.items()
    }


def choose_columns(header: Sequence[str], patterns: ColumnPatterns, where: str) -> dict[str, NamedColumn]:
    """The column of each quantity; refuses a header that has the same name twice."""
    found = match_columns(header, patterns)
    for best, *others in found.values():
        if any(plain_name(header[other.index]) == plain_name(header[best.index]) for other in others):
            raise InputError(
                "E-TEXT-02", "two columns have the same name", where=where, found=header[best.index][:80],
                hint="delete or rename one of them",
            )  # fmt: skip
    return {key: columns[0] for key, columns in found.items()}


def unit_factor(column: NamedColumn, units: Mapping[str, float], usual: float, where: str) -> float:
    """The size of a column's unit; `usual` if it states none."""
    if not column.unit:
        return usual
    if column.unit not in units:
        raise InputError(
            "E-TEXT-03", "a column has an unknown unit", where=where,
            found=f"{column.unit} in column {column.index + 1}", hint="correct the name of the column",
            expected=", ".join({size: unit for unit, size in reversed(list(units.items()))}.values()),
        )  # fmt: skip
    # People also write "ft" for the US survey foot of their CRS.
    return usual if abs(units[column.unit] / usual - 1.0) < 1e-5 else units[column.unit]


def describe_unused(names: Sequence[str]) -> list[str]:
    """The warning about columns that are not read, if there are any."""
    return [f"columns that are not used: {', '.join(name[:40] for name in names)[:400]}"] if names else []
