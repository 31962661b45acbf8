"""Puts surveyed points onto a map: by their CRS, or in a site grid by the pattern of their targets."""

from __future__ import annotations

import math
from collections.abc import Iterator, Mapping, Sequence
from dataclasses import replace
from itertools import combinations

import numpy as np
from pyproj import CRS
from scipy.spatial import KDTree
from scipy.stats import binom

from epitransfer.pipeline.core.errors import EmptyResultError, InputError, MissingInformationError, UsageError
from epitransfer.pipeline.core.geodesy.enu import EnuFrame, is_engineering
from epitransfer.pipeline.core.geodesy.units import horizontal_part
from epitransfer.pipeline.core.geometry.arrays import AnyArray, Floats
from epitransfer.pipeline.core.workers.work import Work
from epitransfer.pipeline.inputs.readers.text.positions_crs import (
    PositionSettings,
    coordinate_units_m,
    geodetic_from_crs,
)
from epitransfer.pipeline.inputs.readers.text.survey_points import SurveyList
from epitransfer.pipeline.products.marking.candidates import search_squares
from epitransfer.pipeline.products.marking.ground_views import MappedGround, PosedPhoto, choose_photos

SITE_GRID = 'LOCAL_CS["Site grid",LOCAL_DATUM["Site",0],UNIT["metre",1],AXIS["Easting",EAST],AXIS["Northing",NORTH]]'
ON_MAP_M = 30.0  # Largest distance from a point of the map
_TILE_HALF_PX, _TILE_OVERLAP = 500, 0.08
_FIT_PX = 50.0  # How well a site grid must fit the targets in a map without control points
_MOST_SCALE_ERROR = 0.03
_ANCHORS, _ANCHOR_POINTS = 30, 60  # The best targets, and the points, of which pairs are tried
_MOST_CHANCE = 0.01


def place_by_crs(
    survey: SurveyList, map_crs: CRS, frame: EnuFrame, ground: MappedGround, work: Work, reach_m: float = ON_MAP_M
) -> tuple[SurveyList, Floats]:
    """The survey with its CRS and with x east, and its places (n, 3) in ENU; their heights have an unknown shift."""
    horizontal = horizontal_part(map_crs)
    crs = survey.crs or CRS.from_user_input(":".join(horizontal.to_authority() or ()) or horizontal)
    for reading in (survey, _swap_axes(survey)):
        places = _places_in_enu(reading, crs, frame)
        if (ground.distance_m(places) < reach_m).any():
            if survey.crs is None:
                work.warn(f"the survey names no CRS, and is taken to be in that of the map, {crs.name}; else add --crs")
            if reading is not survey and crs.is_geographic:
                work.warn("the survey lies on the map only with latitude and longitude swapped, and is read so")
            elif reading is not survey:
                work.warn("the survey has north before east; gcp_list.txt has east first")
            return replace(reading, crs=crs), places
    x, y, _ = survey.points[0].xyz
    found = f"{survey.points[0].name} at x = {x:.10g}, y = {y:.10g}"
    expected = f"points near latitude {frame.latitude_deg:.4f}, longitude {frame.longitude_deg:.4f}"
    if survey.crs is None:
        raise _unknown_crs_error(survey, found, expected)
    raise InputError(
        "E-MARKS-05", "no surveyed point lies on the map", where=survey.where, found=f"{found} in {crs.name}",
        expected=expected, hint="check the CRS, its zone and its unit; for a site grid in metres, use --crs local",
    )  # fmt: skip


def _unknown_crs_error(survey: SurveyList, found: str, expected: str) -> MissingInformationError:
    return MissingInformationError(
        "E-MARKS-04", "the CRS of the surveyed points is unknown", where=survey.where, found=found,
        expected=expected, hint="ask the surveyor, and add --crs EPSG:N; for a site grid in metres, --crs local",
    )  # fmt: skip


def place_without_map(survey: SurveyList) -> Floats:
    """The places (n, 3) of the points, in metres east, north and up of their middle."""
    if survey.crs is None:
        raise _unknown_crs_error(survey, "a table without a CRS, and a map without one", "the CRS of the table")
    horizontal_m, vertical_m = coordinate_units_m(survey.crs)
    xyz = np.array([point.xyz for point in survey.points]) * (1.0, 1.0, vertical_m)
    if is_engineering(survey.crs):
        places = xyz * (horizontal_m, horizontal_m, 1.0)
    else:
        on_earth = survey.crs.is_geocentric
        rows = geodetic_from_crs(survey.crs, xyz, PositionSettings(), survey.where, ellipsoidal=on_earth, axes=False)
        geodetic = rows.latitude_deg, rows.longitude_deg, rows.height_m
        latitude_deg, longitude_deg, height_m = (float(values[0]) for values in geodetic)
        places = EnuFrame(latitude_deg, longitude_deg, height_m).enu_from_geodetic(*geodetic)
    return np.asarray(places - np.median(places, axis=0))


def _swap_axes(survey: SurveyList) -> SurveyList:
    return replace(survey, points=tuple(replace(p, xyz=(p.xyz[1], p.xyz[0], p.xyz[2])) for p in survey.points))


def _places_in_enu(survey: SurveyList, crs: CRS, frame: EnuFrame) -> Floats:
    """Points that the CRS cannot hold are very far away."""
    xyz = np.array([point.xyz for point in survey.points]) * (1.0, 1.0, coordinate_units_m(crs)[1])
    settings = PositionSettings(datum=frame.datum, epoch=frame.epoch)
    try:
        rows = geodetic_from_crs(crs, xyz, settings, survey.where, ellipsoidal=crs.is_geocentric, axes=False)
    except (InputError, UsageError):
        return np.full(xyz.shape, 1e9)
    places = frame.enu_from_geodetic(rows.latitude_deg, rows.longitude_deg, rows.height_m)
    return np.where(np.isfinite(places).all(axis=1, keepdims=True), places, 1e9)


def place_site_grid(
    survey: SurveyList, known_m: Mapping[int, Floats], photos: Sequence[PosedPhoto], ground: MappedGround, work: Work
) -> tuple[SurveyList, Floats]:
    """As `place_by_crs`, for a grid of unknown origin and rotation: from marked points, or from all targets."""
    horizontal_m, vertical_m = coordinate_units_m(survey.crs)
    xyz = np.array([point.xyz for point in survey.points]) * (horizontal_m, horizontal_m, vertical_m)
    grid = _complex(xyz - xyz.mean(axis=0))
    if len(known_m) > 1:
        placed = _fit(grid, list(known_m), _complex(np.array(list(known_m.values()))))
    else:
        placed, is_mirrored = _match_grid(grid, *_find_all_targets(photos, ground, len(grid), work), survey.where)
        if is_mirrored:
            work.warn("the survey has north before east; gcp_list.txt has east first")
            survey = _swap_axes(survey)
    return survey, np.column_stack([placed.real, placed.imag, xyz[:, 2]])


def _complex(places_m: Floats) -> AnyArray:
    return places_m[:, 0] + 1j * places_m[:, 1]


def _fit(grid: AnyArray, rows: Sequence[int] | AnyArray, places: AnyArray) -> AnyArray:
    """All points, after the similarity that brings some of them to their places."""
    terms = np.column_stack([grid, np.ones(len(grid))])
    return terms @ np.linalg.lstsq(terms[rows], places)[0]


def _find_all_targets(
    photos: Sequence[PosedPhoto], ground: MappedGround, points: int, work: Work
) -> tuple[AnyArray, float, float]:
    """The best targets of the whole map, the best first; the tolerance of a fit; and their number per m^2."""
    spread = ground.points_m[:: len(ground.points_m) // 50 + 1]
    best = zip(spread, choose_photos(photos, spread, 1), strict=True)
    pixel_m = max(float(np.median([photo.pixel_m(place) for place, some in best for photo in some] or [1.0])), 0.01)
    # One photo must show most of a square: the one that best shows the middle of its part of the map.
    half_px = min(_TILE_HALF_PX, min(min(photo.camera.width, photo.camera.height) for photo in photos) / 3.0)
    step_m = 2.0 * half_px * (1.0 - _TILE_OVERLAP) * pixel_m
    cells, cell = np.unique(np.floor(ground.points_m[:, :2] / step_m), axis=0, return_inverse=True)
    middles = np.column_stack([np.bincount(cell.ravel(), axis) for axis in ground.points_m.T[:2]])
    showing = choose_photos(photos, ground.drop(middles / np.bincount(cell.ravel())[:, None]), 1)
    squares = search_squares(ground.drop((cells + 0.5) * step_m), half_px * pixel_m, showing, ground, work)
    fit_m = _FIT_PX * pixel_m
    targets: list[complex] = []
    for one in sorted((one for square in squares for one in square.candidates), key=lambda one: -one.score):
        place = complex(*one.place_m[:2])
        if len(targets) < _ANCHORS + 3 * points and all(abs(place - other) > fit_m for other in targets):
            targets.append(place)
    area_m2 = max(sum(square.area_m2 for square in squares), 1.0)
    return np.array(targets, np.complex128), fit_m, len(targets) / area_m2


def _match_grid(grid: AnyArray, targets: AnyArray, fit_m: float, per_m2: float, where: str) -> tuple[AnyArray, bool]:
    """The points on the targets, and whether their axes are swapped."""
    tries = [
        (chance, placed, is_mirrored)
        for is_mirrored, points in ((False, grid), (True, grid.conj()))
        for chance, placed in _try_pairs(points, targets, fit_m, per_m2)
    ]
    chance, placed, is_mirrored = min(tries, key=lambda one: one[0], default=(1.0, grid, False))
    rival = min((one[0] for one in tries if np.abs(one[1] - placed).max() > 4.0 * fit_m), default=1.0)
    is_chance = chance * max(len(tries), 1) > _MOST_CHANCE
    if is_chance or rival * _MOST_CHANCE <= chance:
        raise EmptyResultError(
            "E-MARKS-06", "the site grid cannot be placed on the map", where=where,
            found="its points fit no targets" if is_chance else "its points fit the targets in more than one way",
            expected="five or more targets in an irregular pattern, in the unit of the grid",
            hint="give the points as a gcp_list.txt in which two of them have marks (see docs/marks.md)",
        )  # fmt: skip
    return placed, is_mirrored


def _try_pairs(grid: AnyArray, targets: AnyArray, fit_m: float, per_m2: float) -> Iterator[tuple[float, AnyArray]]:
    """Lays pairs of points onto pairs of targets as far apart; yields the chance of so good a fit, and all places."""
    tree = KDTree(np.column_stack([targets.real, targets.imag]))
    some = np.arange(0, len(grid), len(grid) // _ANCHOR_POINTS + 1)
    first, second = (some[rows] for rows in np.nonzero(~np.eye(len(some), dtype=np.bool_)))
    sides = grid[second] - grid[first]
    for one, other in combinations(targets[:_ANCHORS], 2):
        length = abs(other - one)
        fits = (np.abs(np.abs(sides) - length) < _MOST_SCALE_ERROR * length) & (length > 4.0 * fit_m)
        for placed in one + (grid - grid[first[fits], None]) * (other - one) / sides[fits, None]:
            distance, nearest = map(np.asarray, tree.query(np.column_stack([placed.real, placed.imag])))
            rows = np.flatnonzero(distance < fit_m)
            # Two points fit by construction.
            if (more := len(set(nearest[rows])) - 2) < 2:
                yield 1.0, placed
                continue
            fitted = _fit(grid, rows, targets[nearest[rows]])
            radius_m = max(2.0 * np.abs(fitted[rows] - targets[nearest[rows]]).max(), 0.1 * fit_m)
            yield float(binom.sf(more - 1, len(grid) - 2, min(per_m2 * math.pi * radius_m**2, 1.0))), fitted
