"""The placing of a model, with the context of a stage."""

from __future__ import annotations

from collections.abc import Mapping

import pyarrow as pa

from pipeline.engine.facts import IngestFacts
from pipeline.engine.stage import Context
from pipeline.steps import _model_placing
from pipeline.steps._model_placing import KnownSite


def check_placing_files(context: Context) -> None:
    """Reads the lists that will place the photos."""
    _model_placing.check_placing_files(KnownSite.from_settings(context.setting))


def place_model(
    context: Context, tables: Mapping[str, pa.Table], facts: IngestFacts, geoid: float | str | None
) -> tuple[Mapping[str, pa.Table], IngestFacts]:
    """Moves an orientation to the control points, or scales it to lengths."""
    return _model_placing.place_model(KnownSite.from_settings(context.setting), tables, facts, geoid)
