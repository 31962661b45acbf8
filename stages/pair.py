"""pair: selects the pairs of frames that can give depth."""

from __future__ import annotations

from functools import partial

from epitransfer.pipeline.core.facts import IngestFacts, MeasuredScene
from epitransfer.pipeline.core.flight import Flight, numpy_column
from epitransfer.pipeline.core.progress import pluralize
from epitransfer.pipeline.pair.pair_table import format_range
from epitransfer.pipeline.pair.pairing import two_digits
from epitransfer.pipeline.pair.settings import PairConfig
from epitransfer.pipeline.pair.step import ChosenPairs, PairInputs, choose_pairs, order_usable_frames
from epitransfer.stages.engine.loading import add_orientation, read_overlaps
from epitransfer.stages.engine.stage import Context


def run(config: PairConfig, context: Context) -> str:
    """Checks all candidate pairs and writes `pairs`."""
    pairs = choose_pairs(_load(context), config, partial(context.map_each, label="photos"))
    context.write("pairs", pairs.table)
    context.record_facts(pairs.facts)
    if pairs.scene.warning:
        context.warn(pairs.scene.warning)
    context.refusal = pairs.refusal
    return "no pair can give depth" if pairs.refusal else _summarise(pairs)


def _load(context: Context) -> PairInputs:
    frames = context.read("frames")
    logged = Flight.from_tables({"frames": order_usable_frames(frames), "cameras": context.read("cameras")})
    flight = add_orientation(context, logged)
    scene = context.facts_of(IngestFacts).scene or MeasuredScene()
    return PairInputs(frames, flight, scene, read_overlaps(context, flight))


def _summarise(pairs: ChosenPairs) -> str:
    baselines_m = numpy_column(pairs.table.filter(pairs.table["selected"]), "baseline_m")
    span = format_range((two_digits(baselines_m.min()), two_digits(baselines_m.max())))
    rejected = pairs.table.num_rows - len(baselines_m)
    return (
        f"{pluralize(len(baselines_m), 'pair')} of {pluralize(pairs.n_frames, 'frame')}, "
        f"{span} apart; {pairs.scene} ({rejected} candidates rejected)"
    )
