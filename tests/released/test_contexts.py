"""Released functions that take a `Context` or facts as JSON still take them."""

from pathlib import Path
from pkgutil import resolve_name

import pytest

from pipeline.engine.executors import SerialExecutor
from pipeline.engine.progress import ProgressReporter
from pipeline.engine.run_folder import RunFolder
from pipeline.engine.stage import Context
from pipeline.evaluation.depth_samples import DepthOptions
from pipeline.flight import Flight
from pipeline.points.reprojection import run_transform
from stages.runs.registry import STAGES
from stages.runs.workflow import stored_configuration

pytestmark = pytest.mark.slow


def context_of(stage: str, run: Path, work: Path) -> Context:
    folder = RunFolder(run)
    return Context(STAGES[stage], folder, stored_configuration(folder), SerialExecutor(), ProgressReporter(), work)


def test_the_loaders_work_from_their_classes(small_run: Path, tmp_path: Path) -> None:
    context = context_of("refine", small_run, tmp_path)
    flight = Flight.load(context, "cameras", "pairs").with_orientation(context)
    assert flight.pairs
    assert flight.tie_points
    context = context_of("score", small_run, tmp_path)
    farthest_m = resolve_name("pipeline.engine.stage:resolve_distance")("auto", context, "farthest_m")
    assert DepthOptions.load(context).limits.max_range_m == farthest_m


def test_the_datum_of_the_map_comes_and_goes_as_json(small_run: Path, small_flight: Path, tmp_path: Path) -> None:
    ingested = context_of("fuse", small_run, tmp_path).facts("ingest")
    settings = {"refine.control_points": str(small_flight / "gcp_list.txt"), "refine.control_height_datum": "navd88"}
    facts = resolve_name("pipeline.georeferencing.control_points:expected_map_facts")(settings.get, ingested)
    assert facts["map_datum"]["heights"] == "navd88"
    assert run_transform("auto", -33.0, facts).crs.name == "WGS 84 / UTM zone 17N + NAVD88 height"
