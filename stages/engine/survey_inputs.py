"""Loads the survey of `refine`: control points, checkpoints, the reference, and known lengths."""

from __future__ import annotations

from collections.abc import Callable

from epitransfer.pipeline.core.facts import Cause, IngestFacts, PlacedBy, RefineFacts, require
from epitransfer.pipeline.core.flight import Flight
from epitransfer.pipeline.core.geodesy.enu import LOCAL_WORLD, is_engineering
from epitransfer.pipeline.core.geodesy.map_datum import MapDatum
from epitransfer.pipeline.core.geodesy.vertical_datums import TAKEOFF
from epitransfer.pipeline.inputs.control_points import (
    GroundControlPoint,
    MarkablePhotos,
    is_checkpoint,
    match_observations,
    site_coordinates_m,
)
from epitransfer.pipeline.inputs.readers.text.control_points import load_control_points
from epitransfer.pipeline.inputs.readers.text.known_lengths import surveyed_list
from epitransfer.pipeline.refine.control.agreement import SAME_DATUMS, Datums
from epitransfer.pipeline.refine.control.length_lists import match_marked_lengths
from epitransfer.pipeline.refine.control.length_scale import MarkedLengths
from epitransfer.pipeline.refine.control.reference_surface import ReferenceSurface
from epitransfer.pipeline.refine.flight.control_path import NO_DATUM
from epitransfer.pipeline.refine.settings import RefineConfig
from epitransfer.pipeline.refine.survey import Survey
from epitransfer.stages.engine.loading import find_control_points
from epitransfer.stages.engine.stage import Context


def load_survey(context: Context, config: RefineConfig, log: Flight, adjust_freely: Callable[[], Flight]) -> Survey:
    """In the frame of the flight. Records the datum that it gives the map."""
    points, surface = _load_control(context, config, log, adjust_freely)
    control = [point for point in points if not is_checkpoint(point.name)]
    return Survey(
        control=control,
        checkpoints=[point for point in points if is_checkpoint(point.name)],
        surface=surface,
        lengths=_load_lengths(context, config, log),
        datums=_find_datums(context) if control or surface else SAME_DATUMS,
        sigma_m=config.control_sigma_m,
        name=str(config.control_points),
    )


def find_surveyed_list(config: RefineConfig) -> str | None:
    """`control_points`, unless that list only has the marks for the known lengths."""
    return surveyed_list(config.control_points) if config.distances else config.control_points


def _load_control(
    context: Context, config: RefineConfig, log: Flight, adjust_freely: Callable[[], Flight]
) -> tuple[list[GroundControlPoint], ReferenceSurface | None]:
    """Control points with checkpoints, and the reference. Without control points, that gives the map its datum."""

    def load_surface() -> ReferenceSurface | None:
        if not config.reference:
            return None
        from epitransfer.stages.engine.reference_inputs import load_reference_surface  # noqa: PLC0415 - slow, and most have none

        return load_reference_surface(context, config, log)

    if (named := find_surveyed_list(config)) is None:
        return [], load_surface()
    listed = load_control_points(named)
    site = None
    settings = "refine", named, config.control_height_datum, config.control_sigma_m, log.cameras
    if all(is_checkpoint(point.name) for point in listed.points):
        surface = load_surface()
        return find_control_points(context, *settings), surface
    if is_engineering(listed.crs) and context.facts_of(IngestFacts).world != LOCAL_WORLD:
        from epitransfer.pipeline.refine.control.site_calibration import calibrate_site  # noqa: PLC0415 - as above

        photos = MarkablePhotos.of(context.read("frames"))
        marked, _ = match_observations(listed, site_coordinates_m(listed), config.control_sigma_m, photos, log.cameras)
        control = [point for point in marked if not is_checkpoint(point.name)]
        site = calibrate_site(control, adjust_freely(), named)
        context.record_facts(RefineFacts(site_grid=site))
    return find_control_points(context, *settings, site), load_surface()


def _load_lengths(context: Context, config: RefineConfig, log: Flight) -> MarkedLengths | None:
    if not config.distances:
        return None
    lengths, warnings = match_marked_lengths(
        config.distances, config.control_points, MarkablePhotos.of(context.read("frames")), log.cameras
    )
    for text in warnings:
        context.warn(text)
    return lengths


def _find_datums(context: Context) -> Datums:
    """What the log claims to have in common with the control points, or else with the reference."""
    ingested = context.facts_of(IngestFacts)
    recorded = RefineFacts.of(context.recorded_facts)
    if ingested.placement and ingested.placement.by is PlacedBy.CONTROL_POINTS:
        return NO_DATUM
    if recorded.site_grid:
        return Datums(frozenset({Cause.PLACE, Cause.DATUM, Cause.TURN}))
    is_same = MapDatum.from_facts(ingested).frame_heights == require(recorded.map_datum).frame_heights
    height_m = None if ingested.height_datum == TAKEOFF else require(ingested.origin).height_m
    return Datums(frozenset() if is_same else frozenset({Cause.DATUM}), height_m)
