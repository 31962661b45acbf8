"""Loads the surface that `refine.reference` ties a map to."""

from __future__ import annotations

from dataclasses import replace
from pathlib import Path

import numpy as np
from pyproj import CRS

from epitransfer.pipeline.core.errors import EmptyResultError
from epitransfer.pipeline.core.facts import Conversion, HeightModel, IngestFacts, PairFacts, RefineFacts, require
from epitransfer.pipeline.core.flight import Flight
from epitransfer.pipeline.core.geodesy.conversion_record import record_conversion
from epitransfer.pipeline.core.geodesy.crs import CrsTransform, crs_height_datum
from epitransfer.pipeline.core.geodesy.map_datum import MapDatum, frame_at, map_geoid, with_map_datum
from epitransfer.pipeline.core.geodesy.vertical_datums import CONTROL, GeoidSetting
from epitransfer.pipeline.core.geometry.arrays import Floats
from epitransfer.pipeline.inputs.readers.archives import is_packed
from epitransfer.pipeline.inputs.readers.files import find_reference_files
from epitransfer.pipeline.inputs.readers.lidar.kept_returns import KeptReturns
from epitransfer.pipeline.inputs.readers.lidar.tile_copies import fetch_tiles
from epitransfer.pipeline.inputs.readers.lidar.tile_sets import check_extents
from epitransfer.pipeline.inputs.readers.lidar.tiles import LidarTile
from epitransfer.pipeline.inputs.reference_tiles import (
    name_reference_keys,
    read_reference_set,
    reference_datum,
    with_map_grid,
)
from epitransfer.pipeline.refine.control.reference_surface import FEWEST_POINTS, ReferenceSurface, SurveyTraits
from epitransfer.pipeline.refine.control.surface_shift import SEARCH_M
from epitransfer.pipeline.refine.settings import RefineConfig
from epitransfer.pipeline.score.coverage import TileAccount
from epitransfer.pipeline.score.lidar_store import LidarSurvey, store_returns
from epitransfer.pipeline.score.return_classes import has_only_ground, list_false_ground
from epitransfer.pipeline.score.surveys import (
    SWAPPED_AXES,
    choose_height_model,
    choose_survey,
    list_swapped,
    select_near,
)
from epitransfer.stages.engine.loading import load_date
from epitransfer.stages.engine.own_exports import without_own_exports
from epitransfer.stages.engine.stage import Context

# Points further from every camera, in usual distances of the scene, are too uncertain to tie a map.
_REACH = 2.5


def check_reference(config: RefineConfig, facts: IngestFacts, geoid: GeoidSetting) -> None:
    """Raises the errors that the headers of local files show; `facts` have the datum that the map will get."""
    files = find_reference_files(require(config.reference))
    if all(isinstance(file, Path) and not is_packed(file) for file in files):
        found = read_reference_set(
            map(Path, files), config.reference_height_datum, config.reference_crs, config.reference
        )
        _place_tiles(found.tiles, facts, geoid).transforms()


def _place_tiles(tiles: tuple[LidarTile, ...], facts: IngestFacts, geoid: GeoidSetting) -> LidarSurvey:
    heights = MapDatum.from_facts(facts).frame_heights
    return LidarSurvey(with_map_grid(tiles, facts), frame_at(facts.origin), map_geoid(geoid, facts), heights)


def load_reference_surface(context: Context, config: RefineConfig, log: Flight) -> ReferenceSurface:
    """The surface near a flight. It gives the map its datum, unless control points have done so."""
    account = _read_tiles(context, config)
    kind = None if config.reference_kind == "auto" else HeightModel(config.reference_kind)
    facts, geoid = context.facts_of(IngestFacts), context.setting("ingest.geoid")
    distances = require(context.facts_of(PairFacts).distances)
    distance_m = distances.scene_m or distances.farthest_m / _REACH
    centres = np.array([pose.centre for pose in log.logged_poses.values()])
    reach_m = _REACH * distance_m + SEARCH_M
    of_control = RefineFacts.of(context.recorded_facts).map_datum
    datum = of_control or reference_datum(account.found.tiles[0], facts, geoid)
    in_plan = replace(_place_tiles(account.found.tiles, with_map_datum(facts, datum), geoid), keeps_heights=True)
    chosen = select_near(context, in_plan, centres, reach_m)
    if not chosen.tiles:
        raise _other_place_error(in_plan, centres, reach_m)
    # The scene lies ahead of the cameras.
    places = centres + distance_m * np.array([pose.rotation[:, 2] for pose in log.logged_poses.values()])
    chosen = choose_height_model(context, chosen, places, kind)
    chosen = choose_survey(context, chosen, places, load_date(context))
    tiles = chosen.tiles
    datum = of_control or reference_datum(tiles[0], facts, geoid)
    survey = _place_tiles(tiles, with_map_datum(facts, datum), geoid)
    if not of_control:
        transform = CrsTransform(
            CRS.from_wkt(tiles[0].crs_wkt), require(survey.frame), survey.height_datum, survey.geoid
        )
        context.record_facts(
            RefineFacts(map_datum=datum, conversion=Conversion.of(record_conversion(transform, "refine")))
        )
    if crs_height_datum(CRS.from_wkt(tiles[0].crs_wkt)) == CONTROL:
        context.warn(
            "the reference does not name its height datum, so the map has the same heights, in the unit of x and y, "
            "and names none; to state it: --set refine.reference_height_datum=DATUM"
        )
    with name_reference_keys():
        near = tuple(replace(tile, classes=config.reference_classes) for tile in survey.tiles)
        folder, focal_px = context.scratch / "reference", max(one.focal_px for one in log.cameras.values())
        survey = replace(survey, tiles=near, set_aside=chosen.set_aside)
        kept = KeptReturns(context.cache, is_filled="score" in context.configuration.sections)
        store = store_returns(context, survey, centres, reach_m, folder, focal_px, distance_m / 2.0, kept)
    returns, classes = store.read_near(centres, reach_m)
    if len(returns) < FEWEST_POINTS:
        raise _other_place_error(survey, centres, reach_m)
    context.record_facts(RefineFacts(reference_tiles=account.list_tiles(store), unused_inputs=account.unused))
    is_bare = has_only_ground(classes, list_false_ground(returns, classes))
    traits = SurveyTraits(kind, any(tile.is_raster for tile in tiles), is_bare)
    return ReferenceSurface(returns, config.reference_sigma_m, distance_m, is_laser=True, traits=traits)


def _read_tiles(context: Context, config: RefineConfig) -> TileAccount:
    """The files of the reference; warns of those that cannot be used."""
    files = fetch_tiles(context, find_reference_files(require(config.reference)))
    found = read_reference_set(files.paths, config.reference_height_datum, config.reference_crs, config.reference)
    found = without_own_exports(context, found)
    with name_reference_keys():
        account = TileAccount.of(check_extents(found, config.reference), config.reference, files.sources)
    for text in account.list_warnings():
        context.warn(text.replace("score.lidar", "refine.reference"))
    return account


def _other_place_error(survey: LidarSurvey, centres: Floats, reach_m: float) -> EmptyResultError:
    transforms = survey.transforms()
    middles = [transforms[one.crs_wkt].enu_from_crs(np.mean([one.minimum, one.maximum], 0)) for one in survey.tiles]
    away_m = np.min(np.nan_to_num(np.linalg.norm(middles, axis=1), nan=np.inf))
    return EmptyResultError(
        "E-REFERENCE-01", "the reference is of another place: it does not cover the map", where="refine.reference",
        found=f"the middle of the nearest tile is {away_m / 1000.0:.1f} km from the flight",
        expected=f"heights within {reach_m:.0f} m of the cameras",
        hint=SWAPPED_AXES if list_swapped(survey, centres, reach_m)
        else "give the tiles of this site, and check their CRS",
    )  # fmt: skip
