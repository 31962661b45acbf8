"""Finds the reader for a log, by the first bytes and the name of the file."""

from __future__ import annotations

import importlib
import re
from pathlib import Path
from typing import Any

from epitransfer.pipeline.core.errors import InputError
from epitransfer.pipeline.core.files.text_encodings import decode_text
from epitransfer.pipeline.inputs.readers.files import IMAGE_SUFFIXES, MARK_SUFFIXES, is_url, read_source
from epitransfer.pipeline.inputs.readers.flight_log import FlightLog
from epitransfer.pipeline.inputs.readers.logs import trajectory
from epitransfer.pipeline.inputs.readers.logs.boots import read_joined_files
from epitransfer.pipeline.inputs.readers.text.positions_crs import PositionSettings

HEAD_BYTES = 16_384
# Modules with `is_format(head, name)` and `read(location)`; binary formats, which have a magic number, before text.
# Those that begin each boot with a new file have the pattern of its `BEGINNING`.
_FORMATS = (
    "logs.dataflash", "logs.ulog", "bags.bag_log", "logs.tlog", "logs.dji_record", "logs.dji_srt", "logs.dji_csv",
    "logs.rtklib", "logs.colmap", "logs.trajectory",
)  # fmt: skip
# What to do with a file that is not a log, by the end of its name.
_HINTS = {
    MARK_SUFFIXES: "put .MRK files into the folder of their photos; they are read from there",
    (".xls", ".xlsx", ".ods"): "save the sheet as CSV",
    (".pos",): "write the solution again with its header, which names its clock and heights",
    (".dat",): "if it is a DJI flight record, use the app's .txt record of this flight",
    ("metadata.yaml",): "give the folder of the bag",
    IMAGE_SUFFIXES: "give images with --photos",
}


def is_known_format(location: str) -> bool:
    """Whether a reader recognises a file."""
    return _find_reader(read_source(location, HEAD_BYTES), location) is not None


def read_log(
    location: str,
    *,
    positions_crs: str | None = None,
    position_datum: str | None = None,
    position_epoch: float | None = None,
) -> FlightLog:
    """Reads a log, bag, subtitle file or trajectory; a folder for a ROS 2 bag or a COLMAP model.

    The keywords are the settings of `ingest` with the same names; they apply to tables of positions in a CRS.
    """
    is_folder = not is_url(location) and Path(location).is_dir()
    head = b"" if is_folder else read_source(location, HEAD_BYTES)
    if _is_json(head):
        raise InputError(
            "E-LOG-01", "the file is JSON, which is not read as a log", where=location,
            hint="write its positions as a CSV file with a header such as image,latitude,longitude,altitude",
        )  # fmt: skip
    if reader := _find_reader(head, location):
        if reader is trajectory:
            return trajectory.read(location, PositionSettings(positions_crs, position_datum, position_epoch))
        if beginning := getattr(reader, "BEGINNING", None):
            return read_joined_files(reader.read, location, beginning)
        return reader.read(location)
    if not head and not is_folder:
        raise InputError(
            "E-LOG-04", "the log is empty", where=location, found="0 bytes", expected="a log",
            hint="copy it again from the vehicle or card",
        )  # fmt: skip
    line = decode_text(head).strip().partition("\n")[0][:120]
    start = line if line.expandtabs().isprintable() else head[:16]
    raise InputError(
        "E-LOG-01", "unknown log format", where=location,
        found=f"begins with {start!r}" if head else "a folder without a bag or COLMAP model",
        expected="ArduPilot .BIN/.log, MAVLink .tlog, PX4 .ulg, ROS .bag/.db3/.mcap, DJI .SRT or flight record, "
        "AirData .csv, TUM or CSV trajectory, geo.txt, Pix4D or Metashape positions, RTKLIB .pos, COLMAP model",
        hint=next((hint for ends, hint in _HINTS.items() if location.lower().endswith(ends)), "")
        or "check that it is a flight log; a table needs a header such as image,latitude,longitude,altitude (see "
        "docs/inputs/trajectories.md)",
    )  # fmt: skip


def _is_json(head: bytes) -> bool:
    return bool(re.match(r'[\s\[]*(\{\s*"|\[\s*[\["])', decode_text(head)[:200]))


def _find_reader(head: bytes, location: str) -> Any | None:
    if _is_json(head):
        return None
    readers = (importlib.import_module(f"epitransfer.pipeline.inputs.readers.{name}") for name in _FORMATS)
    return next((reader for reader in readers if reader.is_format(head, location)), None)
