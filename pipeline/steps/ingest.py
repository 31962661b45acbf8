"""Step 1: gives each photo its time, its pose and its lens."""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from dataclasses import dataclass, replace
from functools import partial

import pyarrow as pa

from pipeline.engine.facts import Conversion, IngestFacts
from pipeline.engine.work import Work
from pipeline.flight import PhotoTags
from pipeline.geodesy.conversion_record import CONVERSION
from pipeline.geodesy.enu import EARTH
from pipeline.georeferencing.constant_attitudes import check_attitudes_known, drop_unmeasured_attitudes
from pipeline.georeferencing.exposure_marks import assign_marks
from pipeline.georeferencing.ingest_findings import collect_facts
from pipeline.georeferencing.ingest_tables import IngestTables, build_tables, clock_row, refuse_lists_without_heights
from pipeline.georeferencing.log_sources import LogSource
from pipeline.georeferencing.photo_poses import GeoreferencedPhotos, georeference
from pipeline.images.image_files import ImageFile, image_files
from pipeline.images.masks import apply_masks
from pipeline.orientation.fixed_content import find_fixed_content
from pipeline.orientation.lens_choice import orient_best_lens
from pipeline.orientation.log_checks import PositionSource
from pipeline.orientation.oriented_tables import (
    LOCAL_FACTS,
    OrientedTables,
    admit_without_attitude,
    admit_without_position,
    orient_tables,
    read_photo_tags,
)
from pipeline.orientation.timing.clock import correct_clock_offset, measure_candidates
from pipeline.readers.files import as_list, find_logs, find_masks
from pipeline.readers.photos.photo_records import PhotoRecord
from pipeline.readers.photos.pose_accuracy import local_sigmas
from pipeline.steps._bag_rigs import (
    SweepSettings,
    check_up_axes,
    count_references,
    estimate_mounts,
    keep_rigs,
    write_sweep_plans,
)
from pipeline.steps._model_placing import KnownSite, check_placing_files, measure_unit, place_model
from pipeline.steps._recordings import IngestFolders, IngestInputs, IngestOptions, Recordings, read_recordings

__all__ = ["IngestFolders", "IngestInputs", "IngestOptions", "IngestedFlight", "KnownSite", "ingest_flight"]


@dataclass(frozen=True, slots=True)
class IngestedFlight:
    """The photos of one lens, after each step."""

    recordings: Recordings
    georeferenced: GeoreferencedPhotos  # by tags and logs
    logged: IngestTables  # the same as tables
    oriented: OrientedTables  # by the photos
    mask_problems: Sequence[str]
    tables: Mapping[str, pa.Table]  # the final ones, by name
    facts: IngestFacts


@dataclass(frozen=True, slots=True)
class _Job:
    inputs: IngestInputs
    options: IngestOptions
    folders: IngestFolders
    work: Work
    recordings: Recordings

    @property
    def placed_sources(self) -> Sequence[LogSource]:
        """Those in the frame of the map."""
        return self.recordings.sources if self.options.use_positions else []


def ingest_flight(inputs: IngestInputs, options: IngestOptions, folders: IngestFolders, work: Work) -> IngestedFlight:
    """Reading, direct georeferencing, initial orientation, boresight calibration, and absolute orientation."""
    job = _Job(inputs, options, folders, work, read_recordings(inputs, options, folders, work))
    flight = _orient_flight(job)
    if calibrated := _calibrate_boresights(flight, work):
        job = replace(job, recordings=calibrated)
        flight = _orient_flight(job)
    tables = flight.tables
    facts = flight.facts | job.recordings.facts | _record_rigs(job, flight)
    if not flight.oriented.verdicts:
        check_attitudes_known(flight.georeferenced.records)
    if facts.placement:
        tables, facts = place_model(inputs.site, tables, facts, options.geoid)
    return replace(flight, tables={**tables, "clocks": flight.logged.clocks}, facts=facts)


def _orient_flight(job: _Job) -> IngestedFlight:
    """A camera with several lenses is mapped with the best one."""
    facts, flight = orient_best_lens(job.work, job.recordings.photos, partial(_orient_lens, job))
    return replace(flight, facts=facts)


def _orient_lens(job: _Job, photos: list[PhotoRecord]) -> tuple[IngestFacts, IngestedFlight]:
    """`orient_photos` in `pipeline.orientation.model` lists the steps of the orientation."""
    georeferenced, logged = _georeference_directly(job, photos)
    facts = _collect_facts(job, georeferenced, logged)
    _check_before_orientation(job.inputs, facts)
    has_log = any(source.streams.track for source in job.placed_sources)
    frames = admit_without_position(logged.frames, logged.records, has_log=has_log)
    tags = read_photo_tags(frames, logged.records)
    frames, images, mask_problems = _mask_frames(job, frames, logged.cameras, tags)
    problems = [*map(_join_pose_problems, georeferenced.records, logged.records)]
    source = PositionSource.of(logged.records)
    read_height = partial(_read_height, job.inputs.site)
    rules = job.options.orientation
    read_unit = partial(measure_unit, job.inputs.site, facts | IngestFacts.of(LOCAL_FACTS), job.options.geoid, frames)
    oriented = orient_tables(
        job.work, frames, logged.cameras, images, logged.origin, problems, rules, source, read_height, tags, read_unit
    )
    facts |= IngestFacts.of(oriented.facts)
    return facts, IngestedFlight(
        recordings=job.recordings,
        georeferenced=georeferenced,
        logged=logged,
        oriented=oriented,
        mask_problems=mask_problems,
        tables=oriented.tables,
        facts=facts,
    )


def _georeference_directly(job: _Job, photos: list[PhotoRecord]) -> tuple[GeoreferencedPhotos, IngestTables]:
    """Matches the clocks, and gives the photos the poses of their tags and logs."""
    options = job.options
    recordings = job.recordings
    root = job.inputs.photo_root
    assignment = assign_marks(photos, recordings.marks, options.stated_offset_s or 0.0)
    placed = georeference(
        records=drop_unmeasured_attitudes([*photos, *(record for record, _ in recordings.images)]),
        logs=recordings.logs,
        stamps={record.location: stamp for record, stamp in recordings.images},
        clock_offset_s=options.stated_offset_s,
        correct_clock=partial(correct_clock_offset, job.work, options=options.orientation),
        marks=assignment.mark_by_photo,
        pair_errors=partial(measure_candidates, job.work, options=options.orientation),
        positions_of=options.positions_of,
    )
    if not options.use_positions:
        placed = replace(placed, by_location={record.location: record.without_position() for record in placed.records})
    refuse_lists_without_heights(placed.records)
    return placed, build_tables(
        admit_without_attitude(placed.records),
        marks=recordings.marks,
        assignment=assignment,
        as_read=list(placed.as_read.values()) if options.use_positions else (),
        position_datum=options.position_datum,
        position_epoch=options.position_epoch,
        root=root,
        height_datum=options.height_datum,
        geoid=options.geoid,
        clock_offset_s=options.stated_offset_s or 0.0,
        local_sigmas=local_sigmas(options.pose_sigma_m, options.pose_sigma_deg),
        log_clocks=[*(clock_row(log, root) for log in recordings.logs), *placed.clocks],
    )


def _collect_facts(job: _Job, georeferenced: GeoreferencedPhotos, logged: IngestTables) -> IngestFacts:
    facts = collect_facts(logged, georeferenced, job.inputs.photo_root)
    facts |= count_references(job.placed_sources, job.folders.depth_images)
    for streams in job.recordings.logs:
        if CONVERSION in streams.log.metadata:
            facts |= IngestFacts(conversion=Conversion.of(streams.log.metadata[CONVERSION]))
    return facts


def _check_before_orientation(inputs: IngestInputs, facts: IngestFacts) -> None:
    if facts.origin is None and facts.world == EARTH:
        # Photos without positions have no place until a survey gives them one.
        check_placing_files(inputs.site)
    else:
        inputs.check_place(facts)


def _mask_frames(
    job: _Job, frames: pa.Table, cameras: pa.Table, tags: Mapping[str, PhotoTags]
) -> tuple[pa.Table, dict[str, ImageFile], list[str]]:
    """The frames and their images without what is fixed in them or masked, and the problems of that."""
    root = job.inputs.photo_root
    folder = job.folders.images
    list_files = partial(image_files, photo_root=root, run_images=folder, cache=job.work.cache)
    frames, fixed_notes = find_fixed_content(job.work, frames, list_files(frames), folder, job.options.orientation)
    masks = find_masks(job.inputs.photo_files, job.inputs.masks, as_list(job.inputs.photos))
    turns = {name: photo.orientation for name, photo in tags.items()}
    frames, mask_notes = apply_masks(job.work, frames, cameras, list_files(frames), masks, root, folder, turns)
    return frames, list_files(frames), [*fixed_notes, *mask_notes]


def _join_pose_problems(*versions: PhotoRecord) -> str:
    return "; ".join(dict.fromkeys(record.pose_problem for record in versions if record.pose_problem))


def _read_height(site: KnownSite) -> float | None:
    height_m = site.above_ground_m()
    return None if height_m == "auto" else float(height_m)


def _calibrate_boresights(flight: IngestedFlight, work: Work) -> Recordings | None:
    """The recordings with the mounts that the photos show; None if no bag needs one."""
    if flight.facts.placement:
        return None
    recordings = flight.recordings
    mounted = estimate_mounts(work, recordings.sources, recordings.images, flight.oriented)
    return replace(recordings, sources=check_up_axes(work, mounted, recordings.images)) if mounted else None


def _record_rigs(job: _Job, flight: IngestedFlight) -> IngestFacts:
    """What the adjustment and the score need to know of the sensors of bags."""
    bags = find_logs(job.inputs.bags)
    lidar = SweepSettings(bags, job.folders.sweeps, job.options.lidar_mount, job.options.lidar_clock_offset_s)
    frames = flight.tables["frames"]
    sweeps = write_sweep_plans(job.work, job.placed_sources, job.recordings.images, frames, flight.logged.origin, lidar)
    return keep_rigs(job.recordings.sources) | sweeps
