"""ingest: reads photos, logs, bags and videos, and orients the photos."""

from __future__ import annotations

from collections.abc import Iterator, Sequence
from dataclasses import replace
from itertools import chain

from epitransfer.pipeline.core.facts import IngestFacts, UnusedInputs
from epitransfer.pipeline.core.progress import say
from epitransfer.pipeline.ingest.georeferencing.ingest_findings import (
    describe_placement,
    describe_position_sources,
    list_problems,
    list_source_problems,
    photos_with_notes,
    summary,
)
from epitransfer.pipeline.ingest.georeferencing.ingest_tables import IngestTables, track_tables
from epitransfer.pipeline.ingest.georeferencing.log_streams import LogStreams
from epitransfer.pipeline.ingest.georeferencing.takeoff_height import TakeoffHeight
from epitransfer.pipeline.ingest.orientation.options import ALL_RULES, OrientationOptions
from epitransfer.pipeline.ingest.settings import IngestConfig
from epitransfer.pipeline.ingest.step import IngestedFlight, IngestFolders, IngestInputs, KnownSite, ingest_flight
from epitransfer.pipeline.inputs.readers.files import as_list
from epitransfer.pipeline.inputs.readers.text.column_names import UNUSED_COLUMNS
from epitransfer.pipeline.inputs.readers.unused_files import describe_suspects, list_unused_columns, list_unused_files
from epitransfer.stages.engine.stage import Context


def run(config: IngestConfig, context: Context, options: OrientationOptions = ALL_RULES) -> str:
    """Reads all input files and writes the tables; `frames` has the reason why an image is not usable."""
    inputs = _load(config, context, options)
    # First, since a log that was left out may be why the stage fails.
    unused = _list_unused_files(config, context)
    folders = IngestFolders(*map(context.output_path, ("images", "sweeps", "timeline")))
    flight = ingest_flight(inputs, config, folders, context)
    for note in _list_notes(flight, config):
        say(f"note: {note}")
    for warning in _list_warnings(flight, config):
        context.warn(warning)
    _save(flight, inputs.photo_root, context)
    context.record_facts(_account_for_inputs(unused, flight.recordings.logs))
    return summary(_final_tables(flight), flight.facts)


def _load(config: IngestConfig, context: Context, options: OrientationOptions) -> IngestInputs:
    takeoff = None
    if config.takeoff_height_m is not None:
        # Only then does this stage depend on the CRS.
        crs = context.setting("ingest.crs")
        takeoff = TakeoffHeight.from_settings(config.takeoff_height_m, crs, config.height_datum)
    return IngestInputs(
        photo_root=config.photo_root(),
        photo_files=config.photo_files(),
        panel_files=config.panel_files(),
        site=KnownSite.from_settings(context.setting),
        check_place=context.check_later_stages,
        rules=options,
        takeoff=takeoff,
    )


def _final_tables(flight: IngestedFlight) -> IngestTables:
    return replace(flight.logged, frames=flight.tables["frames"], cameras=flight.tables["cameras"])


def _save(flight: IngestedFlight, root: str, context: Context) -> None:
    logged_tracks = (track_tables(log, root) for log in flight.recordings.logs)
    context.write_batches("tracks", chain([flight.logged.tracks], *logged_tracks))
    for name, table in flight.tables.items():
        context.write(name, table)
    with_notes = photos_with_notes(_final_tables(flight), flight.georeferenced)
    context.record_facts(flight.facts | IngestFacts(photos_with_notes=len(with_notes)))
    is_usable = flight.tables["frames"]["usable"].to_pylist()
    # A copy has not failed.
    n_copies = sum(record.is_copy for record in flight.logged.records)
    context.record_item_counts(len(is_usable) - n_copies, is_usable.count(False) - n_copies)


def _list_notes(flight: IngestedFlight, config: IngestConfig) -> Iterator[str]:
    if sorties := flight.facts.sorties:
        yield f"{len(sorties)} sorties, each of one camera on one take-off (see ingest.sorties):" + "".join(
            f"\n  {sortie.describe(with_serial=True)}" for sortie in sorties
        )
    yield from flight.georeferenced.sound_clocks
    if config.use_positions:
        yield from describe_position_sources(flight.georeferenced)


def _list_warnings(flight: IngestedFlight, config: IngestConfig) -> Iterator[str]:
    logs = flight.recordings.logs
    tables = _final_tables(flight)
    if not config.bags and (config.lidar_topic or config.depth_topic):
        yield "ingest.lidar_topic and ingest.depth_topic are not used without ingest.bags"
    for error in flight.recordings.skipped_logs:
        yield f"{error.where} is skipped: {error.message}. The run has positions without it"
    yield from flight.mask_problems
    yield from flight.oriented.warnings
    if not config.use_positions:
        yield "the logged positions are not used, since ingest.use_positions is false"
    if config.takeoff_height_m is not None and flight.facts.takeoff_height_m is None:
        yield "ingest.takeoff_height_m is not used, since the logged positions do not place the map"
    yield from list_source_problems(logs, config.position_source)
    yield from list_problems(tables, flight.georeferenced, logs, flight.recordings.mark_problems)
    yield from describe_placement(tables, flight.facts)


def _list_unused_files(config: IngestConfig, context: Context) -> list[UnusedInputs]:
    """The files in the input folders that no setting uses; warns of those that look as if they were meant to count."""
    given = (config.photos, config.videos, config.logs, config.bags, config.masks, config.panel)
    inputs = [name for names in given for name in as_list(names)]
    of_other_settings = (path for path in context.list_named_paths() if path not in inputs)
    unused = list_unused_files(inputs, [*map(str, config.source_files()), *of_other_settings])
    for text in describe_suspects(unused):
        context.warn(text)
    return unused


def _account_for_inputs(files: Sequence[UnusedInputs], lines: Sequence[LogStreams]) -> IngestFacts:
    """The unused files, and the unused columns of the tables among the logs."""
    columns = {line.log.location: line.log.metadata.get(UNUSED_COLUMNS, ()) for line in lines}
    unused = [*files, *(one for location, names in columns.items() for one in list_unused_columns(location, names))]
    return IngestFacts(unused_inputs=unused) if unused else IngestFacts()
