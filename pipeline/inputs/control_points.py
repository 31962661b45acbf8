"""Ground control points: their positions in the local frame, and the photos that show them."""

from __future__ import annotations

from collections.abc import Callable, Mapping
from dataclasses import dataclass, field, replace
from pathlib import Path
from typing import Any

import numpy as np
import pyarrow as pa
from pyproj import CRS
from pyproj.crs import CompoundCRS
from pyproj.exceptions import CRSError

from epitransfer.pipeline.core.errors import EmptyResultError, InputError, MissingInformationError, UsageError
from epitransfer.pipeline.core.facts import IngestFacts, Json, ListedPoint, PlacedBy, RecordedDatum, SiteGrid
from epitransfer.pipeline.core.geodesy.crs import CrsTransform, crs_height_datum
from epitransfer.pipeline.core.geodesy.enu import LOCAL_WORLD, EnuFrame, IdentityTransform, is_engineering
from epitransfer.pipeline.core.geodesy.local_grids import make_transformer
from epitransfer.pipeline.core.geodesy.map_datum import MapDatum, frame_at, map_geoid, with_map_datum
from epitransfer.pipeline.core.geodesy.site_grid import is_site_grid, place_site_grid
from epitransfer.pipeline.core.geodesy.units import compound_crs, horizontal_part, metres_per_unit, unit_symbols
from epitransfer.pipeline.core.geodesy.vertical_datums import (
    CONTROL,
    DATUMS,
    ELLIPSOIDAL,
    UNKNOWN,
    GeoidSetting,
    label_heights,
    parse_height_datum,
)
from epitransfer.pipeline.core.geometry.arrays import Floats
from epitransfer.pipeline.core.geometry.cameras import Camera
from epitransfer.pipeline.core.progress import pluralize
from epitransfer.pipeline.core.workers.work import Work
from epitransfer.pipeline.inputs.readers.archives import is_packed
from epitransfer.pipeline.inputs.readers.files import ImageNames, find_reference_files
from epitransfer.pipeline.inputs.readers.photos.gyro_correction import GyroTrack
from epitransfer.pipeline.inputs.readers.text.control_points import GcpImagePoint, GcpList, load_control_points
from epitransfer.pipeline.inputs.readers.text.known_lengths import surveyed_list
from epitransfer.pipeline.inputs.readers.text.positions_crs import coordinate_units_m

# No camera sees further than this. Swapped axes or a wrong UTM zone give larger distances.
FARTHEST_POINT_M = 50_000.0
_CHECKPOINT = "CHK-"


@dataclass(frozen=True, slots=True)
class GroundControlPoint:
    """A surveyed point and its pixels."""

    name: str
    surveyed_m: Floats  # (3,) ENU
    sigma_m: float  # of the survey, per axis
    frames: tuple[str, ...]  # m different frame_ids
    pixels: Floats  # (m, 2) its position in them; pixel (0, 0) is the centre of the top-left pixel
    sigma_vertical_m: float | None = None  # of the height, if it differs
    listed: ListedPoint | None = None

    @property
    def sigmas_m(self) -> Floats:
        """(3,) one sigma of the survey: east, north, up."""
        return np.array([self.sigma_m, self.sigma_m, self.sigma_vertical_m or self.sigma_m])


def is_checkpoint(name: str) -> bool:
    """Whether a point only measures the accuracy: its name starts with CHK-, as in OpenDroneMap."""
    return name.upper().startswith(_CHECKPOINT)


def control_datum(
    location: str, stated: str | None, facts: IngestFacts, geoid: float | str | None, site: SiteGrid | None = None
) -> RecordedDatum | None:
    """The datum that the control points of refine give the map; None if all are checkpoints, or in a local frame.

    A site's own grid lies where `site` says. Before that is known, it lies around the flight, good enough for checks.
    """
    listed, frame = _load_list(location, facts, "refine")
    if frame is None or all(is_checkpoint(point.name) for point in listed.points):
        return None
    if is_engineering(listed.crs):
        *middle_m, height_m = np.median(site_coordinates_m(listed), axis=0).tolist()
        origin_m, north_deg = (site.origin_m, site.north_deg) if site else (middle_m, 0.0)
        listed = replace(listed, crs=place_site_grid(listed.crs, frame, origin_m, north_deg, height_m))
    crs, heights = _crs_with_heights(listed, stated, "refine.control_height_datum", CONTROL)
    return MapDatum.from_survey(crs, heights or crs_height_datum(crs), frame, geoid).to_record()


def with_expected_datum(setting: Callable[[str], Any], facts: IngestFacts) -> IngestFacts:
    """The facts of ingest, with the datum that refine will record."""
    location, geoid = surveyed_list(setting("refine.control_points")), setting("ingest.geoid")
    datum = control_datum(location, setting("refine.control_height_datum"), facts, geoid) if location else None
    if facts.placement and facts.origin is None and setting("refine.reference"):
        raise MissingInformationError(
            "E-REFERENCE-05", "a reference cannot be used: nothing says where on earth these photos are",
            where="refine.reference", expected="photos with GNSS positions, or control points in a CRS on earth",
            hint="place the map first: --set refine.control_points=gcp_list.txt; or do without: "
            "--set refine.reference=none",
        )  # fmt: skip
    if datum is None and (reference := setting("refine.reference")):
        from epitransfer.pipeline.inputs.reference_tiles import read_reference_tiles, reference_datum  # noqa: PLC0415 - slow

        paths = [file for file in find_reference_files(reference) if isinstance(file, Path) and not is_packed(file)]
        tiles = read_reference_tiles(paths, setting("refine.reference_height_datum"), setting("refine.reference_crs"))
        # Remote and packed tiles are not read before the stage runs; any known datum lets the checks pass.
        datum = reference_datum(tiles[0], facts, geoid) if tiles else MapDatum(ELLIPSOIDAL, ELLIPSOIDAL).to_record()
    return with_map_datum(facts, datum)


def frame_at_survey(listed: GcpList) -> EnuFrame:
    """A local frame in the middle of a list on earth. Its height is that of the list, whatever the datum."""
    x, y, z = np.median([point.xyz for point in listed.points], axis=0).tolist()
    if listed.crs.is_geocentric:
        longitude, latitude, height_m = make_transformer(listed.crs, 4979).transform(x, y, z)
    else:
        longitude, latitude = make_transformer(horizontal_part(listed.crs), 4326).transform(x, y)
        height_m = z * coordinate_units_m(listed.crs)[1]
    if not np.isfinite([latitude, longitude]).all():
        raise InputError(
            "E-CONTROL-11", "the control points are not on earth", where=listed.where,
            found=f"x = {x:g}, y = {y:g} in {listed.crs.name}",
            hint="check the CRS, its zone, and the order of x and y",
        )  # fmt: skip
    return EnuFrame(round(latitude, 5), round((longitude + 180.0) % 360.0 - 180.0, 5), float(np.floor(height_m)))


def site_coordinates_m(listed: GcpList, stated: str | None = None, section: str = "refine") -> Floats:
    """(n, 3) the points of a list in a site's own grid, in metres; a `stated` vertical CRS gives the unit of z."""
    crs = _crs_with_heights(listed, stated, f"{section}.control_height_datum", CONTROL)[0] if stated else listed.crs
    return np.array([point.xyz for point in listed.points]) * metres_per_unit(crs)


@dataclass(frozen=True, slots=True)
class MarkablePhotos:
    """The files that the rows of a list name, and in which their pixels are measured."""

    paths: Mapping[str, str]  # Of every image, by frame_id
    gyro_tracks: Mapping[str, str | None] = field(default_factory=dict)  # See `PhotoRecord`

    @classmethod
    def of(cls, frames: pa.Table) -> MarkablePhotos:
        """From the table `frames`."""
        rows = frames.select([name for name in frames.column_names if name in {"frame_id", "image", "gyro_track"}])
        by_name = {row["frame_id"]: row for row in rows.to_pylist()}
        paths = {name: row["image"] for name, row in by_name.items()}
        return cls(paths, {name: row.get("gyro_track") for name, row in by_name.items()})

    def find_track(self, frame: str) -> GyroTrack | None:
        """None if a run sees the pixels of this frame as they are stored."""
        text = self.gyro_tracks.get(frame)
        return GyroTrack.from_json(text) if text else None

    def correct_mark(self, frame: str, mark: GcpImagePoint) -> Floats:
        """(2,) the pixel at which a run sees a mark."""
        stored = np.array([mark.u_px, mark.v_px])
        track = self.find_track(frame)
        return track.find_corrected(stored) if track else stored


def find_visible_points(
    work: Work,
    listed: GcpList,
    places: Floats,
    sigma_m: float,
    frames: pa.Table,
    cameras: Mapping[str, Camera],
    *,
    needs_control: bool,
) -> list[GroundControlPoint]:
    """As `match_observations`, with a warning of skipped rows. With `needs_control`, checkpoints are not enough."""
    points, left_out = match_observations(listed, places, sigma_m, MarkablePhotos.of(frames), cameras)
    for row, why in list(left_out.items())[:1]:
        work.warn(f"control points: {pluralize(len(left_out), 'row')} not used, for example {row}: {why}")
    if needs_control and all(is_checkpoint(point.name) for point in points):
        raise _not_visible_error(listed, left_out, cameras)
    return points


def warn_of_height_unit(work: Work, listed: GcpList, stated: str | None, section: str) -> None:
    """Warns if nothing says whether the heights of a list in feet are in feet too."""
    if not _has_heights(listed.crs) and stated is None and _is_in_feet(listed.crs):
        work.warn(
            f"control points: heights are read in the unit of x and y ({listed.crs.axis_info[0].unit_name}); if they "
            f"are in metres, state their vertical CRS, for example --set {section}.control_height_datum=EPSG:5703"
        )


def _places_in_enu(
    listed: GcpList, frame: EnuFrame, flight_datum: str, geoid: GeoidSetting, stated: str | None, key: str
) -> tuple[Floats, CrsTransform]:
    crs, datum = _crs_with_heights(listed, stated, key, flight_datum)
    transform = CrsTransform(crs, frame, flight_datum, geoid, datum)
    with np.errstate(invalid="ignore"):
        places = transform.enu_from_crs(np.array([point.xyz for point in listed.points], np.float64))
        away = np.linalg.norm(places[:, :2], axis=1)
    for point, away_m in enumerate(away.tolist()):
        if not away_m < FARTHEST_POINT_M:
            line = next(sighting.line for sighting in listed.image_points if sighting.point_index == point)
            x, y, z = listed.points[point].xyz
            with np.errstate(invalid="ignore"):
                is_swapped = np.linalg.norm(transform.enu_from_crs(np.array([y, x, z]))[:2]) < FARTHEST_POINT_M
            raise InputError(
                "E-CONTROL-11", "a control point is far from the flight", where=f"{listed.where}:{line}",
                found=f"x = {x:g}, y = {y:g} in {crs.name}, "
                + (f"{away_m / 1000.0:.0f} km from the flight" if np.isfinite(away_m) else "not a position on earth"),
                expected="x east (or longitude) and y north (or latitude), in the CRS that the file names in its "
                "first line",
                hint="x and y are swapped: write east (or the longitude) first" if is_swapped
                else "check the CRS, its zone, and the order of x and y",
            )  # fmt: skip
    return places, transform


def match_observations(
    listed: GcpList, places: Floats, sigma_m: float, photos: MarkablePhotos, cameras: Mapping[str, Camera]
) -> tuple[list[GroundControlPoint], dict[str, str]]:
    """Finds the frames that show each point.

    `cameras` are those of the usable frames, by frame_id. Returns the visible points in the order of the list, and the
    reason for each skipped row.
    """
    images = photos.paths
    names = ImageNames(images)
    left_out: dict[str, str] = {}
    seen: list[list[tuple[str, GcpImagePoint]]] = [[] for _ in listed.points]
    for sighting in listed.image_points:
        found = names.find_frames(sighting.image, listed.where)
        frame = found[0] if found else ""
        row = f"{sighting.image}, line {sighting.line}"
        if len(found) > 1:
            left_out[row] = (
                f"{len(found)} photos have this name: add the folder, as in {images[frame]} or {images[found[1]]}"
            )
        elif frame not in cameras:
            left_out[row] = "this photo is not usable" if found else "no such photo in the flight"
        elif any(frame == other for other, _ in seen[sighting.point_index]):
            left_out[row] = "an earlier row has the same point and photo"
        elif _has_ray(sighting, cameras[frame], listed.where):
            seen[sighting.point_index].append((frame, sighting))
        else:
            left_out[row] = "the lens calibration is not valid at this pixel"
    points = [
        GroundControlPoint(
            point.name,
            place,
            point.sigma_horizontal_m or sigma_m,
            tuple(frame for frame, _ in of),
            np.array([photos.correct_mark(frame, sighting) for frame, sighting in of]),
            point.sigma_vertical_m or sigma_m,
            ListedPoint(
                xyz=[*map(float, point.xyz)],
                units=unit_symbols(listed.crs),
                has_sigmas=bool(point.sigma_horizontal_m and point.sigma_vertical_m),
            ),
        )
        for point, place, of in zip(listed.points, places, seen, strict=True)
        if of
    ]
    if not points:
        raise _not_visible_error(listed, left_out, cameras)
    return points, left_out


def _not_visible_error(listed: GcpList, left_out: Mapping[str, str], cameras: Mapping[str, Camera]) -> EmptyResultError:
    return EmptyResultError(
        "E-CONTROL-10", "no photo of the flight shows a control point", where=listed.where,
        found="; ".join(f"{row}: {why}" for row, why in list(left_out.items())[:3]),
        expected=f"photos of the flight, such as {next(iter(cameras), 'none')}",
        hint="check that the list belongs to these photos; photos are matched by file name",
    )  # fmt: skip


def _has_ray(sighting: GcpImagePoint, camera: Camera, where: str) -> bool:
    """Whether the pixel has a ray; raises an error if it lies outside the photo."""
    pixel = np.array([sighting.u_px, sighting.v_px])
    if not camera.contains(pixel):
        across = not -0.5 <= sighting.u_px <= camera.width - 0.5
        position = f"column {sighting.u_px:g}" if across else f"row {sighting.v_px:g}"
        raise InputError(
            "E-CONTROL-09", "a control point lies outside its photo", where=f"{where}:{sighting.line}",
            found=f"pixel {position}; the photo has {camera.width} x {camera.height} pixels",
            expected=f"pixels of {sighting.image}; (0, 0) is the centre of the top-left pixel",
            hint="the point was probably measured in a photo of another size: "
            "process the photos in which you measured the points, or scale their pixel coordinates",
        )  # fmt: skip
    return bool(np.all(np.isfinite(camera.rays(pixel))))


def _has_heights(crs: CRS) -> bool:
    return len(crs.axis_info) == 3


def _is_in_feet(crs: CRS) -> bool:
    return not crs.is_geographic and any(abs(axis.unit_conversion_factor - 1.0) > 1e-9 for axis in crs.axis_info)


def _crs_with_heights(listed: GcpList, stated: str | None, key: str, flight_datum: str) -> tuple[CRS, str]:
    """The CRS, and the height datum if the CRS has none."""
    crs = listed.crs
    if _has_heights(crs):
        return crs, ""
    if stated is None and flight_datum == CONTROL:
        if not _is_in_feet(crs):
            return crs, CONTROL
        axis = crs.axis_info[0]
        return CompoundCRS(crs.name, [crs, label_heights(CONTROL, axis.unit_name, axis.unit_conversion_factor)]), ""
    if stated is None:
        raise MissingInformationError(
            "E-CONTROL-06", "the height datum of the control points is unknown", where=listed.where,
            found=f"{crs.name}, a CRS without heights", expected="a CRS with heights, such as EPSG:32617+5703",
            hint=f"ask the person who measured the points, then set the datum, for example --set {key}=ellipsoidal "
            "(or egm96, egm2008, navd88, or the EPSG code of a vertical CRS)",
        )  # fmt: skip
    try:
        datum = parse_height_datum(stated)
    except UsageError:
        # Not a datum name, so it must be the code of a vertical CRS.
        return _compound(crs, stated, key), ""
    if datum == UNKNOWN:
        raise _unknown_datum_error(stated, key)
    if _is_in_feet(crs):
        raise MissingInformationError(
            "E-CONTROL-07", "the control points are in feet, and the unit of their heights is unknown",
            where=listed.where, found=f"{crs.name} in {crs.axis_info[0].unit_name}, height datum {datum}",
            expected="the EPSG code of a vertical CRS, which also sets the unit",
            hint=f"--set {key}=EPSG:6360 (NAVD88 in US survey feet), EPSG:8228 (NAVD88 in "
            "international feet) or EPSG:5703 (NAVD88 in metres)",
        )  # fmt: skip
    return crs, datum


def _compound(crs: CRS, vertical: str, key: str) -> CRS:
    try:
        up = CRS.from_user_input(vertical)
        if not up.is_vertical or up.is_compound:
            raise _unknown_datum_error(vertical, key)
        return compound_crs(crs, up)
    except CRSError as error:
        raise _unknown_datum_error(vertical, key) from error


def _unknown_datum_error(found: str, key: str) -> UsageError:
    known = ", ".join(datum for datum in DATUMS if datum != UNKNOWN)
    return UsageError(
        "E-CONTROL-08", "unknown height datum", where=key, found=found,
        expected=f"{known}, or the code of a vertical CRS, such as EPSG:6360",
    )  # fmt: skip


def load_surveyed_points(
    location: str, stated: str | None, facts: IngestFacts | Json, geoid: float | str | None, section: str
) -> tuple[GcpList, Floats, str]:
    """The control points that a configuration section names, their positions, and a note on their heights."""
    listed, places, transform = load_places(location, stated, IngestFacts.of(facts), geoid, section)
    return listed, places, transform.height_note


def load_places(
    location: str, stated: str | None, facts: IngestFacts, geoid: GeoidSetting, section: str
) -> tuple[GcpList, Floats, CrsTransform | IdentityTransform]:
    """The list of a configuration section, its positions (n, 3) in the local frame, and their conversion."""
    listed, frame = _load_list(location, facts, section)
    if frame is None:
        return listed, site_coordinates_m(listed, stated, section), IdentityTransform()
    if is_engineering(listed.crs):
        listed = replace(listed, crs=_site_grid_of_map(facts, listed.where))
    datum, geoid = MapDatum.from_facts(facts).frame_heights, map_geoid(geoid, facts)
    return listed, *_places_in_enu(listed, frame, datum, geoid, stated, f"{section}.control_height_datum")


def _site_grid_of_map(facts: IngestFacts, where: str) -> CRS:
    text = MapDatum.from_facts(facts).crs
    if text == "auto" or not is_site_grid(crs := CRS.from_wkt(text)):
        raise MissingInformationError(
            "E-CONTROL-20", "these points are in a site grid, but the map is not", where=where,
            expected="at least three control points in this grid that are no checkpoints",
            hint="give them as refine.control_points",
        )  # fmt: skip
    return crs


def _load_list(location: str, facts: IngestFacts, section: str) -> tuple[GcpList, EnuFrame | None]:
    """The list, and the frame on earth; None for a local frame that is the site grid of the list."""
    key = f"{section}.control_points"
    if facts.world == LOCAL_WORLD:
        is_site = facts.placement and facts.placement.by is PlacedBy.CONTROL_POINTS
        if is_site and is_engineering((listed := load_control_points(location)).crs):
            return listed, None
        raise MissingInformationError(
            "E-CONTROL-12", "control points cannot be used: this flight has no GNSS positions",
            where=key, found=location, expected="photos or a log with latitude and longitude",
            hint="place the map by them: give them as refine.control_points" if facts.placement and section != "refine"
            else f"remove the setting {key}",
        )  # fmt: skip
    listed = load_control_points(location)
    if facts.origin is None:
        raise EmptyResultError(
            "E-CONTROL-13", "control points need usable photos with positions, and the flight has none", where=location,
            hint="if the photos have no GNSS tags, add their positions with --logs FILE; to see what is wrong with "
            "them: epitransfer run --out RUN --from ingest --to ingest",
        )  # fmt: skip
    return listed, frame_at(facts.origin)
