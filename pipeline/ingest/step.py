"""Step 1: gives each photo its time, its pose and its lens."""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from dataclasses import dataclass, replace

import pyarrow as pa

from epitransfer.pipeline.core.errors import EpiTransferError
from epitransfer.pipeline.core.facts import IngestFacts
from epitransfer.pipeline.core.files.tables import write_table
from epitransfer.pipeline.core.workers.work import Work
from epitransfer.pipeline.ingest.bag_rigs import (
    SweepSettings,
    check_up_axes,
    estimate_mounts,
    keep_rigs,
    write_sweep_plans,
)
from epitransfer.pipeline.ingest.direct_georeferencing import GeoreferencedFlight, IngestJob, georeference_flight
from epitransfer.pipeline.ingest.georeferencing.constant_attitudes import check_attitudes_known
from epitransfer.pipeline.ingest.georeferencing.ingest_tables import (
    IngestTables,
    clock_row,
    select_logged_records,
    tabulate_log,
)
from epitransfer.pipeline.ingest.georeferencing.located_photos import admit_without_attitude
from epitransfer.pipeline.ingest.georeferencing.log_streams import Mount
from epitransfer.pipeline.ingest.georeferencing.photo_poses import GeoreferencedPhotos
from epitransfer.pipeline.ingest.georeferencing.timeline import tabulate_timeline
from epitransfer.pipeline.ingest.model_placing import (
    AbsoluteOrientation,
    FreeModel,
    KnownSite,
    fit_to_survey,
    read_known_scale,
)
from epitransfer.pipeline.ingest.orientation.band_choice import (
    describe_failed_band,
    find_spare_band,
    is_clearly_better,
    rate_orientation,
)
from epitransfer.pipeline.ingest.orientation.frame_corrections import LogChanges, compare_with_log
from epitransfer.pipeline.ingest.orientation.lens_changes import widen_focal_sigmas
from epitransfer.pipeline.ingest.orientation.log_checks import check_positions, check_positions_used, check_vertical
from epitransfer.pipeline.ingest.orientation.oriented_tables import OrientedTables, tabulate_orientation
from epitransfer.pipeline.ingest.orientation.revision import (
    LENS_ROUNDS,
    OrientedFlight,
    adopt_poses,
    reconstruct,
    revise_lenses,
    revise_mount,
)
from epitransfer.pipeline.ingest.recordings import IngestFolders, IngestInputs, Recordings, read_recordings
from epitransfer.pipeline.ingest.settings import IngestConfig
from epitransfer.pipeline.ingest.unstated_mounts import mount_camera
from epitransfer.pipeline.inputs.readers.files import find_logs

__all__ = ["IngestFolders", "IngestInputs", "IngestedFlight", "KnownSite", "ingest_flight"]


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


def ingest_flight(inputs: IngestInputs, config: IngestConfig, folders: IngestFolders, work: Work) -> IngestedFlight:
    """Direct georeferencing, initial orientation, absolute orientation, and the check of the log."""
    recordings = read_recordings(inputs, config, folders, work)
    if folders.timeline:
        write_table(folders.timeline, tabulate_timeline(recordings.photos, recordings.logs, inputs.photo_root))
    log = georeference_flight(IngestJob(inputs, config, folders, work, recordings))
    model = _reconstruct(log)
    log, model = _try_spare_band(log, model)
    log, model = _calibrate_boresights(log, model)
    absolute = _orient_absolutely(model, log)
    if absolute is None:
        check_positions_used(model.log, model.found, model.options)
        check_vertical(model.found)
    changes = compare_with_log(model)
    return _tabulate(log, model, absolute, changes)


def _reconstruct(log: GeoreferencedFlight) -> OrientedFlight:
    """Poses and lenses from the photos. Raises an error if the positions are those of other photos."""
    job = log.job
    model = reconstruct(job.work, log.flight, job.inputs.rules)
    for _ in range(LENS_ROUNDS):
        scale = read_known_scale(job.inputs.site, model, log.facts, job.config.geoid)
        model = revise_lenses(model, scale)
    model = revise_mount(model, job.config.mount.lever_arm_m)
    model = replace(model, log=widen_focal_sigmas(model.log, model.lens_changes))
    check_positions(model.found, model.log.position_source, model.options)
    return model


def _try_spare_band(log: GeoreferencedFlight, model: OrientedFlight) -> tuple[GeoreferencedFlight, OrientedFlight]:
    """The next lens of a rig takes over if the best one fails and that one does not."""
    rating = rate_orientation(model.found, len(log.photos))
    if not (band := find_spare_band(log.photos, rating)):
        return log, model
    try:
        spare_log = georeference_flight(log.job, band)
        spare_model = _reconstruct(spare_log)
    except EpiTransferError:
        return log, model
    if not is_clearly_better(rate_orientation(spare_model.found, len(log.photos)), rating):
        return log, model
    log.job.work.warn(describe_failed_band(log.photos))
    return spare_log, spare_model


def _calibrate_boresights(
    log: GeoreferencedFlight, model: OrientedFlight
) -> tuple[GeoreferencedFlight, OrientedFlight]:
    """If the photos show an unknown mount, or another than a bag's own, they are georeferenced again with that."""
    job = log.job
    recordings = job.recordings
    if model.found.loose or not (recordings.images or any(streams.vehicle for streams in recordings.logs)):
        return log, model
    if job.config.use_positions and (fixed := mount_camera(log, compare_with_log(model).frames)):
        log = georeference_flight(fixed)
        return log, adopt_poses(model, log.flight)
    mounted = estimate_mounts(job.work, recordings.sources, recordings.images, compare_with_log(model))
    if not mounted:
        return log, model
    calibrated = replace(recordings, sources=check_up_axes(job.work, mounted, recordings.images))
    log = georeference_flight(replace(job, recordings=calibrated))
    return log, _reconstruct(log)


def _orient_absolutely(model: OrientedFlight, log: GeoreferencedFlight) -> AbsoluteOrientation | None:
    """None if positions hold the model, or if there is no survey."""
    if not model.found.loose:
        return None
    return fit_to_survey(log.job.inputs.site, FreeModel.of(model, log.facts), log.job.config.geoid)


def _tabulate(
    log: GeoreferencedFlight, model: OrientedFlight, absolute: AbsoluteOrientation | None, changes: LogChanges
) -> IngestedFlight:
    job = log.job
    for warning in filter(None, [*model.warnings, _describe_unused_mount(log), log.other_bands]):
        job.work.warn(warning)
    of_rigs = _record_rigs(log, changes)
    if not changes.verdicts:
        check_attitudes_known(log.georeferenced.records)
    logged = _tabulate_log(log)
    oriented = tabulate_orientation(job.work, model, changes, absolute.surveyed if absolute else None)
    facts = log.facts | IngestFacts.of(oriented.facts)
    if absolute:
        facts |= absolute.facts
    return IngestedFlight(
        recordings=job.recordings,
        georeferenced=log.georeferenced,
        logged=logged,
        oriented=oriented,
        mask_problems=log.mask_problems,
        tables={**oriented.tables, "clocks": logged.clocks},
        facts=facts | job.recordings.facts | of_rigs,
    )


def _describe_unused_mount(log: GeoreferencedFlight) -> str:
    is_stated = Mount.of(log.job.config.mount).angles_rad is not None
    is_unused = is_stated and not any(frame.tags.mount_rad for frame in log.flight.frames if frame.usable)
    return "the angles of ingest.mount are not used, because the photos have their own attitudes" * is_unused


def _tabulate_log(log: GeoreferencedFlight) -> IngestTables:
    job = log.job
    root = job.inputs.photo_root
    placed = log.georeferenced
    as_read = list(placed.as_read.values()) if job.config.use_positions else ()
    logged = select_logged_records(admit_without_attitude(placed.records), as_read)
    clocks = [*(clock_row(streams, root) for streams in job.recordings.logs), *placed.clocks]
    return tabulate_log(log.located, logged, job.recordings.marks, root, job.config.stated_offset_s or 0.0, clocks)


def _record_rigs(log: GeoreferencedFlight, changes: LogChanges) -> IngestFacts:
    """What the adjustment and the score need to know of the sensors of bags."""
    job = log.job
    bags = find_logs(job.config.bags)
    mount = Mount.of(job.config.lidar_mount) if job.config.lidar_mount else None
    lidar = SweepSettings(bags, job.folders.sweeps, mount, job.config.lidar_clock_offset_s)
    images = job.recordings.images
    sweeps = write_sweep_plans(job.work, job.placed_sources, images, changes.frames, log.flight.origin, lidar)
    return keep_rigs(job.recordings.sources) | sweeps
