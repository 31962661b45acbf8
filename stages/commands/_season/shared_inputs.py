"""Gives a flight its part of the tiles and the control points of the whole season."""

from __future__ import annotations

from collections.abc import Collection, Sequence
from contextlib import suppress
from dataclasses import dataclass
from pathlib import Path

import numpy as np
from pyproj import CRS, Geod

from pipeline.engine.errors import EpiTransferError
from pipeline.engine.progress import list_first
from pipeline.engine.run_folder import RunFolder
from pipeline.engine.tables import read_table
from pipeline.engine.text_encodings import decode_text
from pipeline.flight import numpy_columns
from pipeline.geodesy._local_grids import make_transformer
from pipeline.geodesy.enu import is_engineering
from pipeline.geodesy.units import horizontal_part, metres_per_unit
from pipeline.geometry.arrays import Floats
from pipeline.readers.files import (
    IMAGE_SUFFIXES,
    ImageNames,
    as_list,
    find_files,
    find_reference_files,
    find_tiles,
    is_url,
    read_source,
)
from pipeline.readers.lidar.tile_sets import read_stated_tile
from pipeline.readers.lidar.tiles import LidarTile
from pipeline.readers.text.control_points import GcpList, load_control_points, parse_control_points
from pipeline.readers.text.known_lengths import surveyed_list
from stages.commands._season.layout import write_whole

# What lies farther from all cameras is of another site. The stages choose among the rest.
_REACH_M = 1000.0
_MOST_PLACES = 200
_METRES_PER_DEGREE = 111_000.0


@dataclass(frozen=True, slots=True)
class FlownPhotos:
    """What is known of the photos of a card."""

    card: str
    other_cards: Collection[str]  # folders that name another card, also one that is gone
    images: Sequence[str] | None = None  # those of a bag or a video are known only after ingest
    places_deg: Floats | None = None  # (n, 2) longitude and latitude; none if no photo has a position

    def read_frames(self, run: RunFolder) -> FlownPhotos:
        """With what ingest has found."""
        frames = read_table(run.output_path("frames"), "frames")
        places_deg = numpy_columns(frames, ("longitude_deg", "latitude_deg"))
        places_deg = places_deg[np.isfinite(places_deg).all(axis=1)]
        some_deg = places_deg[:: 1 + len(places_deg) // _MOST_PLACES] if len(places_deg) else None
        return FlownPhotos(self.card, self.other_cards, self.images or frames["image"].to_pylist(), some_deg)


def select_tiles(
    key: str, given: str | Sequence[str], height_datum: str | None, crs: str | None, flown: FlownPhotos
) -> tuple[list[str] | None, list[str]]:
    """The files of `score.lidar` or `refine.reference` near a flight, or None if all are; and warnings.

    Tiles behind a URL count as near.
    """
    local = [name for name in as_list(given) if not is_url(name)]
    remote = [name for name in as_list(given) if is_url(name)]
    usual = {*map(Path, find_tiles(local) if key == "score.lidar" else find_reference_files(local))}
    # A score leaves out the rasters beside LiDAR tiles, but another site may have only a raster.
    files = sorted(usual | {*map(Path, find_reference_files(local))})
    near, problems = [], []
    for file in files:
        try:
            tile = read_stated_tile(file, height_datum, crs)
        except EpiTransferError as error:
            problems.append(f"{file.name} ({error.message})")
        else:
            if flown.places_deg is not None and _is_near(tile, flown.places_deg):
                near.append(file)
    if near_usual := [file for file in near if file in usual]:
        near = near_usual
    if {*near} == usual or len(problems) == len(files):
        # If none can be read, the run says why.
        return None, []
    return [*map(str, near), *remote], [f"{key}: not used: {list_first(problems)}"] if problems else []


def _is_near(tile: LidarTile, places_deg: Floats) -> bool:
    """Also with x and y swapped, so that the run can name that."""
    crs = horizontal_part(CRS.from_wkt(tile.crs_wkt))
    xy = np.transpose(make_transformer("EPSG:4326", crs).transform(*places_deg.T))
    reach = _REACH_M / (_METRES_PER_DEGREE if crs.is_geographic else float(metres_per_unit(crs)[0]))
    return any(tile.overlaps(place - reach, place + reach) for place in (*xy, *xy[:, ::-1]))


def select_control_rows(given: str, flown: FlownPhotos, folder: Path) -> str | None:
    """The list itself if all its rows are of a flight; else a copy in a folder with only these, or None without any."""
    # The run reports a list that cannot be read.
    with suppress(EpiTransferError):
        data = read_source(given)
        listed = parse_control_points(data, given)
        foreign = _find_foreign_lines(listed, flown, has_coordinates=bool(surveyed_list(given)))
        if len(foreign) == len(listed.image_points):
            return None
        if foreign:
            # The others keep their numbers, which messages name.
            lines = ["" if number in foreign else line for number, line in enumerate(decode_text(data).split("\n"), 1)]
            copy = folder / Path(given.partition("?")[0]).name
            content = "\n".join(lines).encode()
            if not (copy.is_file() and copy.read_bytes() == content):
                folder.mkdir(parents=True, exist_ok=True)
                write_whole(copy, content)
            return str(copy)
    return given


def _find_foreign_lines(listed: GcpList, flown: FlownPhotos, *, has_coordinates: bool) -> set[int]:
    """File names repeat from card to card. So a row must not name another card, and its point must be at this site."""
    names = ImageNames({image: image for image in flown.images or ()})
    far = _find_far_points(listed, flown.places_deg) if has_coordinates and flown.places_deg is not None else set()
    foreign = set()
    for row in listed.image_points:
        folders = _list_folders(row.image)
        is_of_other_card = flown.card not in folders and any(name in flown.other_cards for name in folders)
        is_unknown = flown.images is not None and not names.find_frames(row.image)
        if is_of_other_card or is_unknown or row.point_index in far:
            foreign.add(row.line)
    return foreign


def _list_folders(image: str) -> list[str]:
    return image.replace("\\", "/").split("/")[:-1]


def describe_shared_names(own: str, card: str, folders: Sequence[Path]) -> list[str]:
    """A warning if a row of a flight's list also fits a photo in the folder of another card."""
    with suppress(EpiTransferError):
        rows = [row.image for row in load_control_points(own).image_points if card not in _list_folders(row.image)]
        for folder in folders if rows else ():
            names = ImageNames({file: file for file in find_files(str(folder), IMAGE_SUFFIXES)})
            if shared := next((image for image in rows if names.find_frames(image)), None):
                found = f"it takes the control rows of {shared}, but the card {folder.name} has such a photo too"
                return [f"{found}. Write the name of its card in front of each photo, as in {card}/{shared}"]
    return []


def _find_far_points(listed: GcpList, places_deg: Floats) -> set[int]:
    if is_engineering(listed.crs) or listed.crs.is_geocentric:
        return set()
    to_degrees, earth = make_transformer(horizontal_part(listed.crs), "EPSG:4326"), Geod(ellps="WGS84")
    far = set()
    for number, point in enumerate(listed.points):
        point_deg = np.broadcast_to(to_degrees.transform(*point.xyz[:2]), places_deg.shape)
        if not np.min(earth.inv(*point_deg.T, *places_deg.T)[2]) < _REACH_M:
            far.add(number)
    return far
