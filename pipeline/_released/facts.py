"""Facts as JSON objects, and functions that took the `Context` of a stage."""

from __future__ import annotations

from collections.abc import Callable, Mapping, Sequence
from dataclasses import asdict
from typing import Any

import pyarrow as pa

from pipeline._released.sweeps import extract_sweeps
from pipeline.engine.facts import FuseFacts, IngestFacts, RefineFacts, RunFacts
from pipeline.engine.stage import Context
from pipeline.engine.verdict import judge_run
from pipeline.flight import Flight
from pipeline.geodesy.enu import AUTO_DATUM, EnuFrame
from pipeline.geodesy.map_datum import MapDatum
from pipeline.georeferencing.control_points import control_datum
from pipeline.georeferencing.ingest_findings import collect_facts, list_problems, photos_with_notes
from pipeline.georeferencing.ingest_tables import IngestTables
from pipeline.georeferencing.log_sources import LogSource
from pipeline.georeferencing.log_streams import LogStreams, Mount
from pipeline.georeferencing.photo_poses import GeoreferencedPhotos, LogStamp
from pipeline.georeferencing.stream_extraction import extract_stream_images
from pipeline.points.geoparquet import PointDataset
from pipeline.points.reprojection import _guess_facts
from pipeline.readers.photos.camera_intrinsics import CameraCalibration
from pipeline.readers.photos.photo_records import PhotoRecord
from pipeline.refinement.flight.refined_flight import EstimatedParameter, RefinedFlight
from pipeline.refinement.refinement_summary import (
    _PARAMETER_LABELS,
    measure_refinement,
    summarize_refinement,
    warn_of_refinement,
)
from pipeline.report.run_data import RunData

MAP_DATUM = "map_datum"


def to_facts(self: MapDatum) -> dict[str, Any]:
    """The datum as facts of a stage."""
    return {MAP_DATUM: asdict(self)}


def map_facts(ingest: Mapping[str, Any], later: Mapping[str, Any]) -> Mapping[str, Any]:
    """The facts of ingest, with the datum that a later stage has recorded."""
    if MAP_DATUM not in later:
        return ingest
    facts = {**ingest, MAP_DATUM: later[MAP_DATUM]}
    if (datum := MapDatum.from_facts(facts).position_datum) != AUTO_DATUM:
        facts["origin"] = {**facts["origin"], "datum": datum}
    return facts


def control_datum_facts(
    location: str, stated: str | None, facts: Mapping[str, Any], geoid: float | str | None
) -> dict[str, Any]:
    """As `control_datum`; empty for None."""
    datum = control_datum(location, stated, IngestFacts.of(facts), geoid)
    return {MAP_DATUM: datum.to_json()} if datum else {}


def expected_map_facts(setting: Callable[[str], Any], facts: Mapping[str, Any]) -> Mapping[str, Any]:
    """As `with_expected_datum`."""
    if (location := setting("refine.control_points")) is None:
        return facts
    stated, geoid = setting("refine.control_height_datum"), setting("ingest.geoid")
    return map_facts(facts, control_datum_facts(location, stated, facts, geoid))


def facts_from_points(points: PointDataset) -> dict[str, Any]:
    """Facts for `run_transform` from the points alone."""
    return _guess_facts(points).to_json()


def facts(self: RunData, stage: str) -> Mapping[str, Any]:
    """The facts that a stage recorded; empty if it did not run."""
    return self.records.get(stage, {}).get("facts", {})


def find_serious_problems(records: Mapping[str, Mapping[str, Any]]) -> dict[str, str]:
    """The reasons of `judge_run` by their kind."""
    recorded = RunFacts.from_records(records)
    # It also judged runs before `fuse`.
    judgement = judge_run(recorded.model_copy(update={"fuse": recorded.fuse or FuseFacts(observations=0)}))
    return {reason.doubt.value: reason.sentence for reason in (judgement.reasons if judgement else ())}


def refinement_statistics(pairs: pa.Table, flight: RefinedFlight | None) -> dict[str, Any]:
    """As `measure_refinement`."""
    return measure_refinement(pairs, flight).to_json()


def format_summary(pairs: str, mode: str, facts: Mapping[str, Any]) -> str:
    """As `summarize_refinement`."""
    record = RefineFacts.of(facts)
    return summarize_refinement(pairs, mode, record, _parameters(record))


def list_warnings(facts: Mapping[str, Any]) -> list[str]:
    """As `warn_of_refinement`."""
    record = RefineFacts.of(facts)
    return warn_of_refinement(record, _parameters(record))


def _parameters(facts: RefineFacts) -> list[EstimatedParameter]:
    """The parameters behind the labels; angles stay in degrees, since only their ratios count."""
    names = {label: name for name, (label, _) in _PARAMETER_LABELS.items()}
    found = []
    for label, one in facts.shared_errors.items():
        name, scale = names.get(label.partition(", camera ")[0], label), 0.01 if one.unit == "%" else 1.0
        values = scale * one.correction, scale * one.sigma, scale * one.prior_sigma
        found.append(EstimatedParameter(name, *values, one.determined))
    return found


def resolve_distance(value: float | str, context: Context, name: str) -> float:
    """A setting in metres; for "auto" the distance of that name in the facts of `pair`."""
    return float(context.facts("pair")["distances"][name] if value == "auto" else value)


def with_orientation(self: Flight, context: Context) -> Flight:
    """The flight with its first poses and tie points; older run folders have none."""
    if "orientation" not in context.facts("ingest"):
        return self
    return self.with_first_poses(*map(context.read, ("frames", "first_poses", "first_cameras", "tie_points")))


def extract_images(
    context: Context,
    sources: Sequence[LogSource],
    calibration: CameraCalibration | None,
    spacing_m: float,
    clock_offset_s: float,
) -> list[tuple[PhotoRecord, LogStamp]]:
    """As `extract_stream_images`, into `images`."""
    folder = context.output_path("images")
    return extract_stream_images(context, folder, sources, calibration, spacing_m, clock_offset_s)


def write_lidar_sweeps(
    context: Context, sources: Sequence[LogSource], origin: EnuFrame | None, mount: Mount | None, clock_offset_s: float
) -> int:
    """As `extract_sweeps`, into `sweeps`."""
    return extract_sweeps(context, context.output_path("sweeps"), sources, origin, mount, clock_offset_s)


def record_facts(context: Context, found: IngestTables, placed: GeoreferencedPhotos, root: str) -> None:
    """Records the facts of `collect_facts`."""
    context.record_facts(collect_facts(found, placed, root))


def report_warnings(
    context: Context,
    found: IngestTables,
    placed: GeoreferencedPhotos,
    logs: Sequence[LogStreams],
    unread: Sequence[str],
    *,
    stated: bool = False,  # noqa: ARG001 - a time zone that matters is an error of the clock matching
) -> None:
    """Records the warnings of `list_problems`, and the numbers of photos."""
    context.record_item_counts(found.frames.num_rows, found.frames.column("usable").to_pylist().count(False))
    context.record_fact("photos_with_notes", len(photos_with_notes(found, placed)))
    for text in list_problems(found, placed, logs, unread):
        context.warn(text)
