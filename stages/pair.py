"""pair: selects the pairs of frames that can give depth."""

from __future__ import annotations

from functools import partial

from pipeline.engine.facts import IngestFacts, MeasuredScene
from pipeline.engine.progress import pluralize
from pipeline.engine.stage import Context
from pipeline.flight import Flight, numpy_column
from pipeline.pairing import two_digits
from pipeline.steps._pair_table import format_range
from pipeline.steps.pair import ChosenPairs, PairInputs, PairOptions, choose_pairs, order_usable_frames
from stages.runs._options import copy_settings
from stages.runs.loading import add_orientation, read_overlaps
from stages.runs.settings import PairConfig


def run(config: PairConfig, context: Context) -> str:
    """Checks all candidate pairs and writes `pairs`."""
    pairs = choose_pairs(_load(context), copy_settings(config, PairOptions), partial(context.map_each, label="photos"))
    context.write("pairs", pairs.table)
    context.record_facts(pairs.facts)
    if pairs.scene.warning:
        context.warn(pairs.scene.warning)
    return _summarise(pairs)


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
