"""Recognises the exports of EpiTransfer by their content, so that they may lie among the inputs of a run."""

from __future__ import annotations

import json
from contextlib import suppress
from os.path import isfile
from pathlib import Path
from typing import TYPE_CHECKING

from epitransfer.pipeline.inputs.readers.image_kinds import TIFF_SUFFIXES, is_exported_picture

if TYPE_CHECKING:
    import laspy

# A folder with all files of a row is that of an export.
_FOLDER_MARKS = (
    ("site.js", "web_licences.txt"),  # the data of a web map
    ("changes.json", "changes.tif"),  # a comparison
    ("0.jpg", "0_small.jpg", "../index.html"),  # the photos of the page for marking
    ("points3D.bin", "verdict.json"),  # a COLMAP model
)
_DEPTH_FOLDERS = ("depth", "sigma")
_HEAD_BYTES = 128
_LAS_SOFTWARE_AT = 58


def is_export_folder(folder: Path) -> bool:
    """Whether an export has filled a folder with pictures or data that look like inputs."""
    if folder.name in _DEPTH_FOLDERS and b'"units_per_m"' in _read_head(folder.parent / "cameras.json"):
        return True
    # Unlike the method of a path, this function never raises.
    return any(all(isfile(folder / name) for name in names) for names in _FOLDER_MARKS)  # noqa: PTH113


def read_exported_flights(path: Path) -> set[str]:
    """The ids and the digests of photos that an exported raster or LAS file names; none for any other file."""
    # The reader of the tiles names a damaged file. The libraries do not document what they raise for one.
    with suppress(Exception):
        if path.suffix.lower() in TIFF_SUFFIXES and is_exported_picture(path):
            import rasterio  # noqa: PLC0415 - slow to import

            with rasterio.open(path, driver="GTiff") as raster:
                return {raster.tags()["flight_id"]}
        if _read_head(path).startswith(b"EpiTransfer", _LAS_SOFTWARE_AT):
            import laspy  # noqa: PLC0415 - slow to import

            with laspy.open(path, read_evlrs=True) as reader:
                return {name for flight in list_exported_flights(reader.header) for name in flight}
    return set()


def list_exported_flights(header: laspy.LasHeader) -> tuple[tuple[str, ...], ...]:
    """For each flight of an export: its `flight_id`, then the digest of its photos if that is known."""
    flights = []
    for record in (*header.vlrs, *(header.evlrs or ())):
        with suppress(ValueError, KeyError, TypeError):
            if record.user_id == "EpiTransferRun":
                label = json.loads(record.record_data)
                flights.append((str(label["flight_id"]), *(str(one["sha256"]) for one in label["inputs"][:1])))
            elif record.user_id == "EpiTransferCut":
                flight = json.loads(record.record_data)
                flights.append((str(flight["flight_id"]), *filter(None, [flight["photos"]])))
    return tuple(dict.fromkeys(flights))


def _read_head(path: Path) -> bytes:
    """Empty if the file cannot be read."""
    with suppress(OSError), path.open("rb") as file:
        return file.read(_HEAD_BYTES)
    return b""
