"""Tells which program wrote a table of poses, and what its columns and angles mean."""

from __future__ import annotations

import re
from collections.abc import Collection, Sequence
from dataclasses import dataclass, replace
from enum import Enum, StrEnum

import numpy as np
from pyproj import CRS

from epitransfer.pipeline.core.errors import InputError, MissingInformationError, UsageError
from epitransfer.pipeline.core.geodesy.enu import is_engineering
from epitransfer.pipeline.core.geometry.arrays import Floats
from epitransfer.pipeline.core.geometry.rotations import enu_from_cam, ned_from_frd, rotation_from_quaternion
from epitransfer.pipeline.inputs.readers.flight_log import normalize_quaternions
from epitransfer.pipeline.inputs.readers.text.column_names import (
    CONTROL_COLUMNS,
    POSE_COLUMNS,
    NamedColumn,
    choose_columns,
    match_columns,
)
from epitransfer.pipeline.inputs.readers.text.positions_crs import CRS_FORMS, is_crs_line, parse_crs_line, read_crs_line
from epitransfer.pipeline.inputs.readers.text.text_table import (
    SPACES,
    TextTable,
    find_table,
    is_comment,
    is_image_name,
    split_header,
    trim_cells,
)
from epitransfer.pipeline.inputs.readers.text.typed_text import is_number, parse_number, plain_name

COLUMNS_HINT = "see docs/inputs/trajectories.md for the columns of each format"
HEIGHTS = ("ellipsoidal", "amsl", "above_home", "z")
SIGMAS = ("sigma_horizontal", "sigma_vertical", "sigma_east", "sigma_north", "sigma")
_TUM = ("time", "x", "y", "z", "qx", "qy", "qz", "qw")
# Metashape's rotation matrix repeats the angles, and its errors are residuals.
_REDUNDANT = r"r[123][123]|.*error(m|deg)?|"


class PoseFormat(StrEnum):
    """The formats, by the name that the user sees."""

    CSV = "CSV trajectory"
    TUM = "TUM trajectory"
    GEO = "OpenDroneMap geo.txt"
    PIX4D = "Pix4D geolocation"
    METASHAPE = "Metashape cameras"
    SENSEFLY = "senseFly geoinfo.txt"


class AngleConvention(Enum):
    """The ways to write an attitude, by their columns; the first that a file has is used."""

    QUATERNION = ("qw", "qx", "qy", "qz")
    GIMBAL = ("gimbal_yaw", "gimbal_pitch", "gimbal_roll")  # Pitch -90 looks down
    OPK = ("omega", "phi", "kappa")
    NADIR = ("nadir_yaw", "nadir_pitch", "nadir_roll")  # Pitch 0 looks down
    UNSTATED = ("yaw", "pitch", "roll")


@dataclass(frozen=True, slots=True)
class PoseLayout:
    """The meaning of a table of poses."""

    table: TextTable  # With a header, also if the file has none
    format: PoseFormat
    # By key of `POSE_COLUMNS`. The position is always in "x" (east or longitude) and "y".
    columns: dict[str, NamedColumn]
    crs: CRS | None  # None for a local frame in metres, and for plain latitudes and longitudes
    is_local: bool
    angles: AngleConvention | None
    has_header: bool
    losses: list[str]

    def is_redundant(self, name: str) -> bool:
        """Whether a column only repeats others, or has no name."""
        return bool(re.fullmatch(_REDUNDANT if self.format is PoseFormat.METASHAPE else "", plain_name(name)))

    @property
    def in_degrees(self) -> bool:
        """Whether x and y are longitude and latitude."""
        return not self.is_local and (self.crs is None or self.crs.is_geographic)


def find_pose_table(text: str) -> TextTable | None:
    """The table of poses in a text, if it has one."""
    return find_table(text, _is_header, lambda cells: _is_tum_row(cells) or _is_photo_row(cells))


def _is_header(cells: list[str]) -> bool:
    if 2 * sum(map(is_number, cells)) >= len(cells):
        return False
    found = match_columns(cells, POSE_COLUMNS).keys()
    if not (found & {"image", "time"} and found & {"x", "latitude", "first"}):
        return False
    return not {"column", "row"} <= match_columns(cells, CONTROL_COLUMNS).keys()


def _is_tum_row(cells: Sequence[str]) -> bool:
    return len(cells) == len(_TUM) and all(map(is_number, cells))


def _is_photo_row(cells: Sequence[str]) -> bool:
    if len(cells) < 3 or not all(map(is_number, cells[1:3])):
        return False
    is_stem = re.fullmatch(r"[\w\-/\\]{1,200}\d[A-Z_]{0,6}", cells[0]) and not is_number(cells[0])
    return is_image_name(cells[0]) or bool(is_stem and len(cells) in {4, 6, 7, 9} and all(map(is_number, cells[1:])))


def describe_layout(table: TextTable, location: str, positions_crs: str | None) -> PoseLayout:
    """Finds the format, CRS and columns of a table; refuses one that lacks any of them."""
    losses: list[str] = []
    own_crs = _crs_of_title(table, location)
    crs = own_crs or _crs_of_setting(positions_crs)
    if own_crs is not None and positions_crs and own_crs != _crs_of_setting(positions_crs):
        losses.append(f"ingest.positions_crs is not used: the file names its own CRS, {own_crs.name}")
    where, has_header = f"{location}:{max(table.header_line, 1)}", bool(table.header)
    is_geo = any(is_crs_line(line) and not is_comment(line) for _, line in table.title)
    stated: list[str] = []
    if not has_header:
        table, pose_format = _name_columns(table, crs, location, is_geo=is_geo)
        stated = _names_in_comment(table, location)
        table = replace(table, header=stated or table.header)
    found = choose_columns(table.header, POSE_COLUMNS, where)
    if has_header:
        pose_format = PoseFormat.GEO if is_geo else _format_of_header(table, found)
    table = replace(table, image_column=found["image"].index if "image" in found else None)
    _drop_bystanders(table, found)
    _prefer_fuller_estimates(table, found, crs)
    x, y = _position_keys(found, crs)
    if x == "longitude" and crs is not None and not crs.is_geographic:
        losses.append(f"the file has latitudes and longitudes, so {crs.name} is not used")
        crs = None
    named = [each for each in AngleConvention if set(each.value) <= found.keys()]
    angles = max(named, key=lambda each: _count_filled(table, found, each.value) > 0, default=None)
    is_local = x == "x" and (crs is None or is_engineering(crs))
    if is_local and crs is None and "x" in found:
        _check_local(table, found, angles, where)
    _check_complete(table, found, (x, y, "z") if is_local else (x, y), angles, where)
    keys = ["image", "time", "x_sign", "y_sign", *SIGMAS, *(angles.value if angles else ())]
    keys += ["z"] if is_local else HEIGHTS[: 3 if {"ellipsoidal", "amsl"} & found.keys() else 4]
    columns = {"x": found[x], "y": found[y]} | {key: found[key] for key in keys if key in found}
    if "z" in columns and "latitude_deg" in table.header:
        losses.append(
            f"{table.header[columns['z'].index]} does not say which height it is and is read as amsl_m; the other "
            "names are ellipsoidal_m and above_home_m"
        )
    table = replace(table, image_column=columns["image"].index if "image" in columns else None, ragged=is_geo)
    return PoseLayout(table, pose_format, columns, crs, is_local, angles, has_header or bool(stated), losses)


def _crs_of_title(table: TextTable, location: str) -> CRS | None:
    for number, line in sorted(table.title, key=lambda each: is_comment(each[1])):
        if is_crs_line(line):
            try:
                return read_crs_line(line, "E-TRAJ-04", "unknown CRS in the file of positions", f"{location}:{number}")
            except InputError:
                # A comment may only mention a CRS.
                if not is_comment(line) or "[" in line:
                    raise
    return None


def _crs_of_setting(text: str | None) -> CRS | None:
    try:
        return parse_crs_line(text) if text else None
    except ValueError as error:
        raise UsageError(
            "E-CRS-01", "PROJ does not know this CRS", where="ingest.positions_crs", found=str(error),
            expected=CRS_FORMS,
        ) from error  # fmt: skip


def _name_columns(table: TextTable, crs: CRS | None, location: str, *, is_geo: bool) -> tuple[TextTable, PoseFormat]:
    """Gives a table without a header that of its format.

    Sources: TUM RGB-D benchmark, "File Formats"; OpenDroneMap, "Image Geolocation Files"; Pix4D, "Input files".
    """
    rows = [trim_cells(row) for row in replace(table, image_column=0).sample]
    widths = sorted(map(len, rows))
    width = widths[(len(widths) - 1) // 2]
    if table.title and not is_crs_line(above := table.title[-1][1]):
        names = split_header(above, table.separator)
        if len(names) == width and (table.separator != SPACES or not is_comment(above)):
            expected = "image or time, and latitude_deg, longitude_deg or x, y, z"
            raise _missing_columns_error(f"{location}:{table.title[-1][0]}", names, expected)
    if not any(map(_is_photo_row, rows)):
        if table.separator not in {SPACES, "\t"}:
            raise _missing_columns_error(location, rows[0], "a header with the names of the columns")
        return replace(table, header=_TUM), PoseFormat.TUM
    if is_geo:
        names = ["image", "x", "y", "z", *(AngleConvention.UNSTATED.value if width != 6 else ()), *SIGMAS[:2]]
        names += [f"column {k + 1}" for k in range(len(names), widths[-1] if width >= 9 else 0)]
        return replace(table, header=names), PoseFormat.GEO
    if width not in {3, 4, 6, 7, 9}:
        raise _missing_columns_error(location, rows[0], "a header, or the 4, 6, 7 or 9 columns of Pix4D")
    if table.separator == "," and not any("." in cell or "," in cell for row in rows for cell in row[1:]):
        raise _missing_columns_error(location, rows[0], "decimal points, or semicolons between decimal commas")
    in_degrees = crs.is_geographic if crs else 2 * sum(map(_has_degrees, rows)) >= len(rows)
    if in_degrees and table.separator in {SPACES, "\t"} and location.lower().endswith(".txt"):
        raise MissingInformationError(
            "E-TRAJ-03", "the file does not say whether latitude or longitude comes first", where=location,
            found=" ".join(rows[0])[:120], expected="a CRS or a header in the first line",
            hint="add the first line EPSG:4326 if the longitude comes first; otherwise, the names of the columns",
        )  # fmt: skip
    names = ["image", *(("latitude", "longitude") if in_degrees else ("x", "y")), "z"]
    names += [*(AngleConvention.OPK.value if width != 6 else ()), *SIGMAS[:2]]
    return replace(table, header=names[:width]), PoseFormat.PIX4D


def _names_in_comment(table: TextTable, location: str) -> list[str]:
    """The header of a format, with the known names of a comment above the rows; empty if that names no columns."""
    number, line = table.title[-1] if table.title else (0, "")
    names = split_header(line, table.separator)
    known = {column.index for columns in match_columns(names, POSE_COLUMNS).values() for column in columns}
    # A sentence may have as many words as the table has columns, and one or two may be names.
    if len(names) != table.width or len(known) < 3:
        return []
    header = [names[k] if k in known else usual for k, usual in enumerate(table.header)]
    if len(match_columns(header, POSE_COLUMNS)) < len(header):
        raise _missing_columns_error(
            f"{location}:{number}", names, "known names, or the order " + ", ".join(table.header)
        )
    return header


def _has_degrees(row: Sequence[str]) -> bool:
    try:
        return all(abs(parse_number(cell.replace(",", "."))) <= 180.0 for cell in row[1:3])
    except ValueError:
        return False


def _format_of_header(table: TextTable, found: dict[str, NamedColumn]) -> PoseFormat:
    names = [plain_name(name) for name in table.header]
    if tuple(found) == _TUM and table.separator in {SPACES, "\t"}:
        return PoseFormat.TUM
    if "filename" in names and ("altitudewgs84" in names or any("sensefly" in line for _, line in table.title)):
        return PoseFormat.SENSEFLY
    if (
        names[0] in {"label", "photoid"}
        and "x0" not in names
        and (re.search(r"(?im)^#\s?(label|photoid)", table.text[:100_000]) or {"xlongitude", "xeasting"} & set(names))
    ):
        return PoseFormat.METASHAPE
    return PoseFormat.PIX4D if "first" in found or (names[0] == "imagename" and "omega" in found) else PoseFormat.CSV


def _drop_bystanders(table: TextTable, found: dict[str, NamedColumn]) -> None:
    """Removes columns that only look like those of photos or positions, such as the name of a vehicle."""
    if "time" in found and (image := found.get("image")) and image.rank:
        names = [row[image.index] for row in table.sample if image.index < len(row)]
        if 2 * len(set(names)) <= len(names):
            del found["image"]
    if "x_m" in table.header and "latitude_deg" not in table.header:
        found.pop("latitude", None)
    for key in SIGMAS if "image" not in found else ():
        # In a track, these are accelerations.
        if key in found and re.match("acc[xyz]", plain_name(table.header[found[key].index])):
            del found[key]


def _prefer_fuller_estimates(table: TextTable, found: dict[str, NamedColumn], crs: CRS | None) -> None:
    """Replaces positions or angles by Metashape's estimates, if more rows have those."""
    in_degrees = "latitude" in found and (crs is None or crs.is_geographic)
    position = {"longitude": "x", "latitude": "y", "z": "z"} if in_degrees else {axis: axis for axis in "xyz"}
    for group in (position, *({key: key for key in each.value} for each in AngleConvention)):
        estimates = choose_columns(table.header, {key: (f"{name}est",) for key, name in group.items()}, "")
        if _count_filled(table, estimates, group) > _count_filled(table, found, group):
            found.update(estimates)


def _count_filled(table: TextTable, found: dict[str, NamedColumn], keys: Collection[str]) -> int:
    """How many of the first rows have all these columns filled."""
    if not found.keys() >= set(keys):
        return 0
    indices = [found[key].index for key in keys]
    return sum(len(row) > max(indices) and all(re.search(r"\d", row[k]) for k in indices) for row in table.sample)


def _position_keys(found: dict[str, NamedColumn], crs: CRS | None) -> tuple[str, str]:
    """The columns of east or longitude, and of north or latitude."""
    if "first" in found:
        return ("second", "first") if crs is None or crs.axis_info[0].direction == "north" else ("first", "second")
    on_grid = crs is not None and not crs.is_geographic and {"x", "y"} <= found.keys()
    return ("longitude", "latitude") if "latitude" in found and not on_grid else ("x", "y")


def _check_local(table: TextTable, found: dict[str, NamedColumn], angles: AngleConvention | None, where: str) -> None:
    """Refuses coordinates without a CRS, unless their columns are those of a local frame."""
    name = table.header[found["x"].index].lower()
    if not re.fullmatch(r"x[_ ]m", name) and (angles is not AngleConvention.QUATERNION or "east" in name):
        raise MissingInformationError(
            "E-TRAJ-03", "the positions have no CRS", where=where, found=", ".join(table.header)[:300],
            expected="a CRS, or the columns latitude_deg and longitude_deg",
            hint="state it, as in --set ingest.positions_crs=EPSG:32617, or in a first line such as `# EPSG:32617`; "
            "for a local frame, name the columns x_m, y_m, z_m",
        )  # fmt: skip


def _check_complete(
    table: TextTable, found: dict[str, NamedColumn], position: Sequence[str], angles: AngleConvention | None, where: str
) -> None:
    missing = [f"{key}_m" if len(key) == 1 else f"{key}_deg" for key in position if key not in found]
    ours = {*AngleConvention.QUATERNION.value, *AngleConvention.GIMBAL.value}
    if angles is None and ("z" in position or any(found[key].rank == 0 for key in ours & found.keys())):
        missing.append("qw, qx, qy, qz or yaw_deg, pitch_deg, roll_deg")
    if missing:
        raise _missing_columns_error(where, table.header, ", ".join(missing))


def _missing_columns_error(where: str, names: Sequence[str], expected: str) -> InputError:
    return InputError(
        "E-TRAJ-02", "missing columns in the trajectory", where=where, found=", ".join(names)[:300], expected=expected,
        hint=COLUMNS_HINT,
    )  # fmt: skip


ANGLES_HINT = (
    "name the columns yaw_deg, pitch_deg, roll_deg if pitch -90 looks down, or nadir_yaw_deg, nadir_pitch_deg, "
    "nadir_roll_deg if pitch 0 does"
)


def settle_convention(layout: PoseLayout, angles_deg: Floats, losses: list[str]) -> AngleConvention | None:
    """The convention of (n, 3) angles, from the format and their values; None if neither tells."""
    if layout.has_header and layout.angles is not AngleConvention.UNSTATED:
        return layout.angles
    first, _, third = np.abs((angles_deg + 180.0) % 360.0 - 180.0).max(axis=0)
    # With pitch 0 downward, such a camera would look backward, upside down.
    if np.median(angles_deg[:, 1]) < -45.0 and (layout.angles is AngleConvention.UNSTATED or third < 5.0):
        return AngleConvention.GIMBAL
    if layout.format is PoseFormat.CSV:
        losses.append(f"yaw, pitch and roll are not used, because programs differ in their meaning: {ANGLES_HINT}")
        return None
    if layout.has_header:
        return AngleConvention.NADIR
    # PIX4Dmapper and older OpenDroneMap have omega, phi, kappa where PIX4Dmatic and today's have yaw, pitch, roll.
    # Only the heading, which is yaw or kappa, exceeds 90 deg.
    if max(first, third) > 90.0 and min(first, third) < 45.0:
        return AngleConvention.NADIR if first > third else AngleConvention.OPK
    usual = AngleConvention.NADIR if layout.format is PoseFormat.GEO else AngleConvention.OPK
    heading, tilt = (first, third) if usual is AngleConvention.NADIR else (third, first)
    if tilt > max(heading, 15.0):
        losses.append(f"the angles are read as {', '.join(usual.value)}; if they are others, add a header")
    return usual


def world_from_cam(convention: AngleConvention, values: Floats) -> Floats:
    """Attitudes (n, 3, 3) of an RDF camera in a frame with z up, from (n, 4) quaternions or (n, 3) angles, deg."""
    if convention is AngleConvention.QUATERNION:
        return rotation_from_quaternion(normalize_quaternions(values))
    first, second, third = np.radians(values).T
    if convention is AngleConvention.OPK:
        # Rx(omega) Ry(phi) Rz(kappa) turns a camera whose axes point right, up and back.
        return np.swapaxes(ned_from_frd(-third, -second, -first), -1, -2) * (1.0, -1.0, -1.0)
    level = enu_from_cam(first, second, third)
    if convention is AngleConvention.GIMBAL:
        return level
    # The camera looks down from the aircraft, with the top of the image toward its nose.
    return level @ np.array([[1.0, 0.0, 0.0], [0.0, 0.0, 1.0], [0.0, -1.0, 0.0]])
