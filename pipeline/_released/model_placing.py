"""The placing of a model, with the context of a stage."""

from __future__ import annotations

from collections.abc import Mapping

import numpy as np
import pyarrow as pa

from pipeline._released.moved_tables import load_model, move_tables
from pipeline.engine.facts import IngestFacts
from pipeline.engine.stage import Context
from pipeline.flight import measured_poses_from_table
from pipeline.georeferencing.control_points import image_paths
from pipeline.steps import _model_placing
from pipeline.steps._model_placing import KnownSite


def check_placing_files(context: Context) -> None:
    """Reads the lists that will place the photos."""
    _model_placing.check_placing_files(KnownSite.from_settings(context.setting))


def place_model(
    context: Context, tables: Mapping[str, pa.Table], facts: IngestFacts, geoid: float | str | None
) -> tuple[Mapping[str, pa.Table], IngestFacts]:
    """Moves an orientation to the control points, or scales it to lengths."""
    logged = measured_poses_from_table(tables["frames"]).values()
    common_m = np.median([pose.common.position_m for pose in logged], axis=0)
    model = _model_placing.FreeModel(load_model(tables), image_paths(tables["frames"]), facts, common_m)
    absolute = _model_placing.fit_to_survey(KnownSite.from_settings(context.setting), model, geoid)
    if absolute is None:
        return tables, facts
    to = absolute.surveyed
    return move_tables(tables, to.model, to.survey_from_model, to.origin, to.height_datum, to.noise_m), absolute.facts
