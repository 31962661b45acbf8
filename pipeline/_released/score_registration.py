"""The registration of a score, with the context of a stage."""

from __future__ import annotations

from collections.abc import Sequence

from pipeline.engine.facts import IngestFacts, RefineFacts, ScoreFacts
from pipeline.engine.stage import Context
from pipeline.evaluation.checkpoints import ReferenceShift
from pipeline.evaluation.lidar_store import LidarSurvey
from pipeline.evaluation.reference import DepthImages, FrameView, LidarReference
from pipeline.geodesy.map_datum import with_map_datum
from pipeline.steps import _registration
from pipeline.steps._point_fits import RegisteredMap
from pipeline.steps._registration import DeliveredMap

load_predicted_parts = _registration.load_predicted_parts


def register_run(
    context: Context,
    reference: LidarReference | DepthImages,
    survey: LidarSurvey | None,
    views: Sequence[FrameView],
    sigma_m: float | None,
    held_out_block_m: float | None,
) -> RegisteredMap:
    """Registers the points of a run to the tiles."""
    return _registration.register_points(
        context.input_path("points"), reference, survey, views, sigma_m, held_out_block_m
    )


def join_heights(
    context: Context,
    registered: RegisteredMap,
    reference: LidarReference,
    survey: LidarSurvey,
    views: Sequence[FrameView],
    shift: ReferenceShift | None,
) -> ScoreFacts:
    """By how much the tiles are raised before the score."""
    facts = with_map_datum(context.facts_of(IngestFacts), context.facts_of(RefineFacts).map_datum)
    delivered = DeliveredMap(context.input_path("points"), facts, context.setting("ingest.height_datum"))
    return _registration.join_heights(delivered, registered, reference, survey, views, shift)
