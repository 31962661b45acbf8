"""depth: computes the depth of every match, with its sigma."""

from __future__ import annotations

from epitransfer.pipeline.core.facts import MatchFacts, PairFacts, RefineFacts
from epitransfer.pipeline.core.progress import pluralize
from epitransfer.pipeline.depth.estimation import FAR_UNCONFIRMED, TOO_FAR
from epitransfer.pipeline.depth.settings import DepthConfig
from epitransfer.pipeline.depth.step import DepthFolders, EstimatedDepths, OrientedMatches, estimate_flight_depths
from epitransfer.stages.engine.loading import load_flight
from epitransfer.stages.engine.stage import Context


def run(config: DepthConfig, context: Context) -> str:
    """Computes the depths of all inliers, and checks them in further photos; writes `depths` and `further_depths`."""
    folders = DepthFolders(context.output_path("depths"), context.output_path("further_depths"))
    depths = estimate_flight_depths(_load(context), config, folders, context)
    context.record_facts(depths.facts)
    if missing := depths.missing_photos:
        context.warn(
            f"{pluralize(len(missing), 'photo')} gone or changed, such as {missing[0]}: no further photo checks their "
            "depths. Restore them, then: epitransfer run --out RUN --from depth"
        )
    return _summarise(depths, config)


def _load(context: Context) -> OrientedMatches:
    return OrientedMatches(
        flight=load_flight(context, "refined_cameras", "poses", "pose_covariances", "pairs", "images"),
        relative_poses=context.read("relative_poses"),
        matches=context.input_path("matches"),
        features=context.input_path("features"),
        n_photos=context.read("frames").num_rows,
        paired=context.facts_of(PairFacts),
        matched=context.facts_of(MatchFacts),
        refined=context.facts_of(RefineFacts),
        candidates=context.read("pairs"),
    )


def _summarise(depths: EstimatedDepths, config: DepthConfig) -> str:
    total = depths.n_kept + sum(depths.rejected.values())
    summary = f"{depths.n_kept} of {total} depths kept ({config.methods[0]}, {config.virtual_view} virtual view)"
    if depths.n_further:
        summary += f", {depths.n_further} more from further photos"
    if too_far := depths.rejected.get(TOO_FAR, 0) + depths.rejected.get(FAR_UNCONFIRMED, 0):
        summary += f"; {too_far} too far (depth.max_range_m)"
    return summary
