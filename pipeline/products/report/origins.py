"""What a map was made from, and by which program."""

from __future__ import annotations

from collections.abc import Iterator
from itertools import takewhile

from epitransfer.pipeline.core.facts import TileState
from epitransfer.pipeline.core.progress import list_first
from epitransfer.pipeline.inputs.readers.files import as_list
from epitransfer.pipeline.products.report.folders import hide_folder
from epitransfer.pipeline.products.report.run_data import RunData

_INPUTS = {
    "Photos": ("ingest.photos",),
    "Videos and bags": ("ingest.videos", "ingest.bags"),
    "Logs": ("ingest.logs",),
    "Calibration": ("ingest.camera",),
    "Surveyed points": ("refine.control_points", "score.control_points"),
    "Known lengths": ("refine.distances",),
    "Tied to": ("refine.reference",),
    "Compared with": ("score.lidar", "score.depth_images"),
}


def list_origins(run: RunData) -> Iterator[tuple[str, str]]:
    """A name and a text for the program, and for each kind of input."""
    versions = {record.get("versions", {}).get("epitransfer") for record in run.records.values()}
    yield "Program", f"EpiTransfer {', '.join(sorted(filter(None, versions)))}".strip()
    tiles = ((run.metrics or {}).get("coverage") or {}).get("tiles", ())
    used_tiles = {
        "score.lidar": [tile["file"] for tile in tiles if tile["state"] == TileState.USED],
        "refine.reference": [tile.file for tile in run.recorded.refine.reference_tiles if tile.state == TileState.USED],
    }
    for label, keys in _INPUTS.items():
        files = [file for key in keys for file in used_tiles.get(key) or as_list(run.setting(*key.split(".")))]
        if names := list(dict.fromkeys(hide_folder(file) for file in files if isinstance(file, str))):
            yield label, list_first(names)


def name_crs(run: RunData) -> str | None:
    """That of the points, with its EPSG codes if it has any."""
    name = run.recorded.fuse.crs
    if run.points is None:
        return name
    parts = run.points.crs.sub_crs_list or [run.points.crs.to_2d()]
    codes = list(takewhile(bool, (part.to_epsg() for part in parts)))
    return f"{name} (EPSG:{'+'.join(map(str, codes))})" if codes else name
