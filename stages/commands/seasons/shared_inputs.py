"""Gives a flight its part of the tiles and the control points of the whole season."""

from __future__ import annotations

from collections.abc import Collection, Sequence
from dataclasses import dataclass
from itertools import filterfalse
from pathlib import Path

import numpy as np
from pyproj import CRS, Geod

from epitransfer.pipeline.core.errors import EpiTransferError
from epitransfer.pipeline.core.files.tables import read_table
from epitransfer.pipeline.core.files.text_encodings import decode_text
from epitransfer.pipeline.core.flight import numpy_columns
from epitransfer.pipeline.core.geodesy.enu import is_engineering
from epitransfer.pipeline.core.geodesy.local_grids import make_transformer
from epitransfer.pipeline.core.geodesy.units import horizontal_part, metres_per_unit
from epitransfer.pipeline.core.geometry.arrays import Floats
from epitransfer.pipeline.core.progress import list_first
from epitransfer.pipeline.inputs.readers.archives import is_packed
from epitransfer.pipeline.inputs.readers.files import (
    ImageNames,
    as_list,
    find_reference_files,
    find_tiles,
    is_url,
    read_source,
)
from epitransfer.pipeline.inputs.readers.lidar.tile_sets import read_stated_tile
from epitransfer.pipeline.inputs.readers.lidar.tiles import LidarTile
from epitransfer.pipeline.inputs.readers.text.control_points import GcpImagePoint, GcpList, parse_control_points
from epitransfer.pipeline.inputs.readers.text.known_lengths import surveyed_list
from epitransfer.stages.commands.seasons.card_photos import CardPhoto
from epitransfer.stages.commands.seasons.contested_rows import list_folders
from epitransfer.stages.engine.run_folder import RunFolder

# What lies farther from all cameras is of another site. The stages choose among the rest.
_REACH_M = 1000.0
_MOST_PLACES = 200
_METRES_PER_DEGREE = 111_000.0
_EARTH = Geod(ellps="WGS84")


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


def list_local_tiles(key: str, given: str | Sequence[str]) -> set[Path]:
    """The files on a disk that a run reads for this value of `score.lidar` or `refine.reference`."""
    local = [name for name in as_list(given) if not is_url(name)]
    return {*map(Path, find_tiles(local) if key == "score.lidar" else find_reference_files(local))}


def select_tiles(
    key: str, given: str | Sequence[str], height_datum: str | None, crs: str | None, flown: FlownPhotos
) -> tuple[list[str] | None, list[str]]:
    """The files of `score.lidar` or `refine.reference` near a flight, or None if all are; and warnings.

    Tiles behind a URL or in an archive count as near.
    """
    local = [name for name in as_list(given) if not is_url(name)]
    remote = [name for name in as_list(given) if is_url(name)]
    usual = list_local_tiles(key, given)
    # A score leaves out the rasters beside LiDAR tiles, but another site may have only a raster.
    files = sorted(usual | {*map(Path, find_reference_files(local))})
    near = [*filter(is_packed, files)]
    problems = []
    for file in filterfalse(is_packed, files):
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


@dataclass(frozen=True, slots=True)
class SharedList:
    """The control points of a whole season."""

    location: str
    data: bytes
    listed: GcpList
    places_deg: Floats | None  # (n, 2) longitude and latitude of its points; None if it has none on the earth

    @classmethod
    def read(cls, location: str) -> SharedList:
        """Raises the errors of its reader."""
        data = read_source(location)
        listed = parse_control_points(data, location)
        if not surveyed_list(location) or is_engineering(listed.crs) or listed.crs.is_geocentric:
            return cls(location, data, listed, None)
        to_degrees = make_transformer(horizontal_part(listed.crs), "EPSG:4326")
        places_deg = np.array([to_degrees.transform(*point.xyz[:2]) for point in listed.points])
        return cls(location, data, listed, places_deg)

    def list_fitting_rows(self, flown: FlownPhotos) -> list[GcpImagePoint]:
        """Those that name a photo of a flight and no other card, and whose point is at its site."""
        names = ImageNames({image: image for image in flown.images or ()})
        rows = []
        for row in self.listed.image_points:
            folders = list_folders(row.image)
            is_of_other_card = flown.card not in folders and any(name in flown.other_cards for name in folders)
            is_unknown = flown.images is not None and not names.find_frames(row.image)
            if not (is_of_other_card or is_unknown) and self._reaches(row, flown.places_deg):
                rows.append(row)
        return rows

    def lies_near(self, row: GcpImagePoint, photo: CardPhoto) -> bool:
        """Whether the point of a row may be at the site of a photo."""
        return self._reaches(row, np.array([photo.place_deg]) if photo.place_deg else None)

    def _reaches(self, row: GcpImagePoint, places_deg: Floats | None) -> bool:
        if self.places_deg is None or places_deg is None:
            return True
        point_deg = np.broadcast_to(self.places_deg[row.point_index], places_deg.shape)
        distances_m = _EARTH.inv(*point_deg.T, *places_deg.T)[2]
        return bool(np.min(distances_m) < _REACH_M)

    def keep_lines(self, kept: set[int]) -> bytes:
        """Its content without the other rows."""
        if not (dropped := {row.line for row in self.listed.image_points} - kept):
            return self.data
        # The others keep their numbers, which messages name.
        numbered = enumerate(decode_text(self.data).split("\n"), 1)
        return "\n".join("" if number in dropped else line for number, line in numbered).encode()
