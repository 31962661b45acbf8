"""Chooses the tiles of one survey, by their place, kind and date, and connects their heights to those of a flight."""

from __future__ import annotations

from collections import Counter
from collections.abc import Sequence
from dataclasses import replace
from datetime import date, timedelta
from itertools import permutations

import numpy as np
from pyproj import CRS

from pipeline.engine.errors import MissingInformationError
from pipeline.engine.facts import HeightModel
from pipeline.engine.progress import list_first, pluralize
from pipeline.engine.work import Work
from pipeline.evaluation.lidar_store import LidarSurvey
from pipeline.geodesy.crs import crs_height_datum
from pipeline.geodesy.vertical_datums import UNCONVERTIBLE
from pipeline.geometry.arrays import Bools, Floats
from pipeline.readers.lidar.decoding import read_survey_date, run_decoder
from pipeline.readers.lidar.height_rasters import sample_raster
from pipeline.readers.lidar.tiles import LidarTile
from pipeline.readers.text.positions_crs import coordinate_units_m
from pipeline.refinement.control.reference_surface import FEWEST_POINTS

# The strips of one survey are flown within a season.
_SEASON = timedelta(days=90)
# Of the places of the map in a tile. Neighbours share fewer, even with a buffer around each.
_SAME_GROUND = 0.5
# Of the map. Tiles that only touch, or hardly overlap, share less.
_BUFFERS = 0.02
# A survey competes by its date if it covers this share of what the widest one covers.
_ENOUGH_COVER = 0.9
# Rasters are compared at so many places, up to this distance around the map.
_PROBES, _PROBE_MARGIN_M = 3000, 20.0
# A DSM lies this far above its DTM at this share of the places,
_OBJECT_M, _LEAST_OBJECTS = 1.0, 0.002
# and as far below it at less than this share of those.
_MOST_LOWER = 0.1
SWAPPED_AXES = "x and y are swapped in it: write it again with east first"


def select_near(work: Work, survey: LidarSurvey, places: Floats, reach_m: float) -> LidarSurvey:
    """Keeps the tiles within reach of some places (n, 3). Beside such tiles, names those with swapped axes."""
    near = survey.overlapping(places, reach_m)
    if near and (swapped := list_swapped(survey, places, reach_m)):
        survey = _set_aside(work, survey, swapped, SWAPPED_AXES)
    return replace(survey, tiles=near)


def list_swapped(survey: LidarSurvey, places: Floats, reach_m: float) -> list[LidarTile]:
    """The tiles that lie within reach of some places (n, 3) only if their x and y are swapped."""
    near = survey.overlapping(places, reach_m)
    turned = {
        replace(tile, minimum=_swap(tile.minimum), maximum=_swap(tile.maximum)): tile
        for tile in survey.tiles
        if tile not in near
    }
    return [turned[tile] for tile in replace(survey, tiles=tuple(turned)).overlapping(places, reach_m)]


def _swap(corner: Sequence[float]) -> tuple[float, ...]:
    x, y, z = corner
    return y, x, z


def choose_height_model(work: Work, survey: LidarSurvey, places: Floats, kind: HeightModel | None) -> LidarSurvey:
    """Where a DSM and a DTM cover the same places (n, 3) of a map, keeps the DSM, or that of the stated kind."""
    rasters = [tile for tile in survey.tiles if tile.is_raster]
    if len(rasters) < 2:
        return survey
    lower = places.min(axis=0) - _PROBE_MARGIN_M
    upper = places.max(axis=0) + _PROBE_MARGIN_M
    probes = np.random.default_rng(0).uniform(lower, upper, (_PROBES, 3))
    heights_m = {tile: _sample_heights(tile, survey.transform(tile.crs_wkt).crs_from_enu(probes)) for tile in rasters}
    pairs = [(top, bare) for top, bare in permutations(rasters, 2) if _stands_on(heights_m[top], heights_m[bare])]
    if not pairs:
        return survey
    tops, bares = ([*dict.fromkeys(some)] for some in zip(*pairs, strict=True))
    of_tops, of_bares = (np.isfinite([heights_m[tile] for tile in some]).any(axis=0).sum() for some in (tops, bares))
    takes_terrain = kind is HeightModel.TERRAIN or (kind is None and of_tops < _ENOUGH_COVER * of_bares)
    kept, others = (bares, tops) if takes_terrain else (tops, bares)
    used, other = ("terrain", "surface") if takes_terrain else ("surface", "terrain")
    reason = f"a model of the {other} beside one of the {used}, which is used ({_name_tiles(kept)})"
    return _set_aside(work, survey, [tile for tile in others if tile not in kept], reason)


def _sample_heights(tile: LidarTile, in_crs: Floats) -> Floats:
    """(n,) in metres, at places (n, 3); NaN where the raster has none."""
    unit_m = coordinate_units_m(CRS(tile.crs_wkt))[1]
    return unit_m * sample_raster(tile.path, in_crs[:, :2], unit_m)


def _stands_on(top_m: Floats, bare_m: Floats) -> bool:
    """Whether the first heights (n,) are the second ones with houses or trees on them."""
    above_m = top_m - bare_m
    above_m = above_m[np.isfinite(above_m)]
    if len(above_m) < FEWEST_POINTS:
        return False
    higher = np.mean(above_m > _OBJECT_M)
    lower = np.mean(above_m < -_OBJECT_M)
    return bool(higher > _LEAST_OBJECTS and lower < _MOST_LOWER * higher and above_m.min() < _OBJECT_M)


def choose_survey(work: Work, survey: LidarSurvey, places: Floats, flown: date | None) -> LidarSurvey:
    """Where tiles cover the same places (n, 3) of a map, keeps those of the date nearest to the flight, or the last."""
    in_crs = {wkt: transform.crs_from_enu(places)[:, :2] for wkt, transform in survey.transforms().items()}
    covers = {tile: _is_inside(tile, in_crs[tile.crs_wkt]) for tile in survey.tiles}

    def count_layers(tiles: Sequence[LidarTile]) -> Floats:
        return np.asarray(np.sum([covers[tile] for tile in tiles], axis=0), np.float64)

    def list_within(tiles: Sequence[LidarTile], ground: Bools) -> list[LidarTile]:
        return [tile for tile in tiles if np.sum(ground & covers[tile]) > _SAME_GROUND * covers[tile].sum()]

    if not np.any(count_layers(survey.tiles) > 1):
        return survey
    by_date = _group_by_date(survey.tiles)
    covered = {day: count_layers(tiles) > 0 for day, tiles in by_date.items()}
    enough = _ENOUGH_COVER * max(some.sum() for some in covered.values())
    best, *others = sorted(by_date, key=lambda day: (covered[day].sum() < enough, abs(day - (flown or date.max))))
    ground = covered[best]
    for day in others:
        # A tile that only adjoins still widens the reference.
        rivals = list_within(by_date[day], ground)
        kept = [tile for tile in by_date[day] if tile not in rivals and np.any(ground & covers[tile])]
        if kept and (share := np.mean(ground & (count_layers(kept) > 0))) > _BUFFERS:
            work.warn(
                f"the survey of {_name_date(day)} ({_name_tiles(kept)}) overlaps another one on {100.0 * share:.0f} % "
                "of the map, where both are used. If the ground has changed, name only the files of one"
            )
        ground = ground | (count_layers([tile for tile in by_date[day] if tile not in rivals]) > 0)
        if rivals:
            used = f"that of {_name_date(best)} is used ({_name_tiles(by_date[best])})"
            reason = f"two surveys cover the same ground; {used}, not that of {_name_date(day)}"
            survey = _set_aside(work, survey, rivals, reason)
    if (layers := count_layers(survey.tiles)).sum() > (1.0 + _SAME_GROUND) * np.count_nonzero(layers):
        work.warn(
            f"tiles cover the same ground ({_name_tiles(list_within(survey.tiles, layers > 1))}), and no date tells "
            "them apart, so all are used. If they are of several surveys, name only the files of one"
        )
    return survey


def connect_heights(work: Work, survey: LidarSurvey) -> LidarSurvey:
    """Converts the heights of the tiles to those of the flight, if that is possible. Otherwise they keep one datum."""
    datums = {tile: crs_height_datum(CRS.from_wkt(tile.crs_wkt)) for tile in survey.tiles}
    if {survey.height_datum, *datums.values()}.isdisjoint(UNCONVERTIBLE):
        connected = replace(survey, keeps_heights=False)
        try:
            connected.transforms()
        except MissingInformationError as error:
            work.warn(f"LiDAR: {error.message}, so the height of the whole map is not checked; {error.hint}")
        else:
            return connected
    ((usual, _),) = Counter(datums.values()).most_common(1)
    if others := [tile for tile in survey.tiles if datums[tile] != usual]:
        reason = "the other tiles name another height datum; if all have one, set score.lidar_height_datum"
        return connect_heights(work, _set_aside(work, survey, others, reason))
    return replace(survey, keeps_heights=True)


def _is_inside(tile: LidarTile, xy: Floats) -> Bools:
    return np.all((xy >= tile.minimum[:2]) & (xy <= tile.maximum[:2]), axis=1)


def _group_by_date(tiles: Sequence[LidarTile]) -> dict[date, list[LidarTile]]:
    """By the first day of each survey; `date.min` for tiles without a date."""
    dates = {tile: run_decoder(read_survey_date, tile, tile.path) or date.min for tile in tiles}
    groups: dict[date, list[LidarTile]] = {}
    for tile in sorted(tiles, key=dates.__getitem__):
        first = next((day for day in groups if dates[tile] - day < _SEASON), dates[tile])
        groups.setdefault(first, []).append(tile)
    return groups


def _set_aside(work: Work, survey: LidarSurvey, tiles: Sequence[LidarTile], reason: str) -> LidarSurvey:
    work.warn(f"{pluralize(len(tiles), 'tile')} not used ({_name_tiles(tiles)}): {reason}")
    kept = tuple(tile for tile in survey.tiles if tile not in tiles)
    return replace(survey, tiles=kept, set_aside=(*survey.set_aside, *((tile.path, reason) for tile in tiles)))


def _name_date(day: date) -> str:
    return "an unknown date" if day == date.min else f"{day:%Y-%m}"


def _name_tiles(tiles: Sequence[LidarTile]) -> str:
    return list_first([tile.path.name for tile in tiles], 2)
