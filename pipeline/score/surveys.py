"""Chooses the tiles of one survey, by their place, kind and date, and connects their heights to those of a flight."""

from __future__ import annotations

from collections import Counter
from collections.abc import Mapping, Sequence
from dataclasses import replace
from datetime import date, timedelta
from itertools import permutations

import numpy as np
from pyproj import CRS

from epitransfer.pipeline.core.errors import EmptyResultError, MissingInformationError
from epitransfer.pipeline.core.facts import HeightModel
from epitransfer.pipeline.core.geodesy.crs import crs_height_datum
from epitransfer.pipeline.core.geodesy.vertical_datums import UNCONVERTIBLE
from epitransfer.pipeline.core.geometry.arrays import Bools, Floats
from epitransfer.pipeline.core.progress import list_first, pluralize
from epitransfer.pipeline.core.workers.work import Work
from epitransfer.pipeline.inputs.readers.lidar.decoding import read_survey_date, run_decoder
from epitransfer.pipeline.inputs.readers.lidar.tiles import LidarTile
from epitransfer.pipeline.score.lidar_store import LidarSurvey
from epitransfer.pipeline.score.tile_contents import (
    is_above_ground,
    lies_far_below,
    measure_cell_m,
    sample_heights,
    sample_places,
    stands_on,
)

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
    """Compares the files at the places (n, 3) of a map by their content, and keeps one model of each place."""
    lower = places.min(axis=0) - _PROBE_MARGIN_M
    upper = places.max(axis=0) + _PROBE_MARGIN_M
    probes = np.random.default_rng(0).uniform(lower, upper, (_PROBES, 3))
    in_crs = {wkt: transform.crs_from_enu(probes) for wkt, transform in survey.transforms().items()}
    survey = _leave_out_normalised(work, survey, in_crs)
    rasters = [tile for tile in survey.tiles if tile.is_raster]
    if len(rasters) < 2:
        return survey
    heights_m = {tile: sample_heights(tile, in_crs[tile.crs_wkt]) for tile in rasters}
    return _choose_finest(work, _choose_kind(work, survey, heights_m, kind), heights_m)


def _leave_out_normalised(work: Work, survey: LidarSurvey, in_crs: Mapping[str, Floats]) -> LidarSurvey:
    samples = {tile: sample_places(tile, in_crs[tile.crs_wkt]) for tile in survey.tiles}
    rasters = [samples[tile] for tile in survey.tiles if tile.is_raster]
    normalised = [
        tile
        for tile, places in samples.items()
        if is_above_ground(places) or (tile.is_raster and any(lies_far_below(places, other) for other in rasters))
    ]
    if len(normalised) == len(survey.tiles):
        raise EmptyResultError(
            "E-LIDAR-22", "the reference has only heights above the ground", where=str(normalised[0].path),
            found="ground that is zero everywhere", expected="heights above sea level, or above the ellipsoid",
            hint="give the model of the terrain or of the surface, or the point cloud, that it was made from",
        )  # fmt: skip
    return _set_aside(work, survey, normalised, "heights above the ground") if normalised else survey


def _choose_kind(
    work: Work, survey: LidarSurvey, heights_m: Mapping[LidarTile, Floats], kind: HeightModel | None
) -> LidarSurvey:
    """Of a DSM and a DTM, keeps the DSM, or that of the stated kind."""
    pairs = [(top, bare) for top, bare in permutations(heights_m, 2) if stands_on(heights_m[top], heights_m[bare])]
    if not pairs:
        return survey
    tops, bares = ([*dict.fromkeys(some)] for some in zip(*pairs, strict=True))
    of_tops, of_bares = (np.isfinite([heights_m[tile] for tile in some]).any(axis=0).sum() for some in (tops, bares))
    takes_terrain = kind is HeightModel.TERRAIN or (kind is None and of_tops < _ENOUGH_COVER * of_bares)
    kept, others = (bares, tops) if takes_terrain else (tops, bares)
    used, other = ("terrain", "surface") if takes_terrain else ("surface", "terrain")
    reason = f"a model of the {other} beside one of the {used}, which is used ({_name_tiles(kept)})"
    return _set_aside(work, survey, [tile for tile in others if tile not in kept], reason)


def _choose_finest(work: Work, survey: LidarSurvey, heights_m: Mapping[LidarTile, Floats]) -> LidarSurvey:
    """Leaves out each raster whose ground finer or wider ones have. Rasters have no date, and two would be noise."""
    covers = {tile: np.isfinite(heights_m[tile]) for tile in survey.tiles if tile in heights_m}
    kept: list[LidarTile] = []
    ground = np.zeros(_PROBES, np.bool_)
    needless = []
    for tile in sorted(covers, key=lambda tile: (measure_cell_m(tile), -covers[tile].sum(), tile.path)):
        if np.sum(ground & covers[tile]) > _ENOUGH_COVER * covers[tile].sum():
            needless.append(tile)
        else:
            kept.append(tile)
            ground |= covers[tile]
    reason = f"another raster of the same ground is used ({_name_tiles(kept)})"
    return _set_aside(work, survey, needless, reason) if needless else survey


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
            "them apart, so each of their returns counts once. If the ground has changed, name only the files of one"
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
