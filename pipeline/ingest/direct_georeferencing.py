"""The first step of `ingest`: what tags and logs say about each photo, before any photo is oriented."""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from dataclasses import dataclass, replace

from epitransfer.pipeline.core.facts import Conversion, IngestFacts
from epitransfer.pipeline.core.geodesy.conversion_record import CONVERSION
from epitransfer.pipeline.core.geodesy.enu import EARTH
from epitransfer.pipeline.core.workers.work import Work
from epitransfer.pipeline.ingest.bag_rigs import count_references
from epitransfer.pipeline.ingest.georeferencing.constant_attitudes import drop_unmeasured_attitudes
from epitransfer.pipeline.ingest.georeferencing.exposure_marks import MarkAssignment, assign_marks
from epitransfer.pipeline.ingest.georeferencing.ingest import select_photos
from epitransfer.pipeline.ingest.georeferencing.ingest_findings import collect_facts
from epitransfer.pipeline.ingest.georeferencing.located_photos import (
    LocatedPhotos,
    admit_unplaced_frames,
    admit_without_attitude,
    locate_photos,
    refuse_lists_without_heights,
)
from epitransfer.pipeline.ingest.georeferencing.log_sources import LogSource
from epitransfer.pipeline.ingest.georeferencing.log_streams import Mount
from epitransfer.pipeline.ingest.georeferencing.logged_flight import LoggedFlight, PositionSource
from epitransfer.pipeline.ingest.georeferencing.photo_motion import Steps
from epitransfer.pipeline.ingest.georeferencing.photo_poses import GeoreferencedPhotos, georeference
from epitransfer.pipeline.ingest.model_placing import check_placing_files
from epitransfer.pipeline.ingest.orientation.fixed_content import find_fixed_patterns
from epitransfer.pipeline.ingest.orientation.timing.clock import measure_steps
from epitransfer.pipeline.ingest.recordings import IngestFolders, IngestInputs, Recordings
from epitransfer.pipeline.ingest.settings import IngestConfig
from epitransfer.pipeline.inputs.images.image_files import ImageFolders
from epitransfer.pipeline.inputs.images.masks import MaskedPhoto, add_masks
from epitransfer.pipeline.inputs.readers.files import as_list, find_masks
from epitransfer.pipeline.inputs.readers.photos.makers import Band
from epitransfer.pipeline.inputs.readers.photos.photo_records import PhotoRecord
from epitransfer.pipeline.inputs.readers.photos.pose_accuracy import local_sigmas


@dataclass(frozen=True, slots=True)
class IngestJob:
    """What all steps of `ingest` work on."""

    inputs: IngestInputs
    config: IngestConfig
    folders: IngestFolders
    work: Work
    recordings: Recordings

    @property
    def placed_sources(self) -> Sequence[LogSource]:
        """Those in the frame of the map."""
        return self.recordings.sources if self.config.use_positions else []


@dataclass(frozen=True, slots=True)
class GeoreferencedFlight:
    """A flight as logged, and how that was found."""

    flight: LoggedFlight
    facts: IngestFacts
    job: IngestJob
    photos: Sequence[PhotoRecord]  # One for each exposure, as read
    other_bands: str  # A remark on the photos of other lenses; or empty
    georeferenced: GeoreferencedPhotos
    located: LocatedPhotos
    mask_problems: Sequence[str]


def georeference_flight(job: IngestJob, band: Band | None = None) -> GeoreferencedFlight:
    """With the photos of the best lens of a rig, or of this one."""
    photos, other_bands = select_photos(job.recordings.photos, band)
    marks = assign_marks(photos, job.recordings.marks, job.config.stated_offset_s or 0.0)
    georeferenced = _match_clocks(job, photos, marks)
    located = _locate(job, georeferenced.records, marks)
    facts = _collect_facts(job, georeferenced, located)
    _check_before_orientation(job.inputs, facts)
    flight, mask_problems = _mask_photos(job, _build_flight(job, georeferenced, located))
    return GeoreferencedFlight(flight, facts, job, photos, other_bands, georeferenced, located, mask_problems)


def _match_clocks(job: IngestJob, photos: Sequence[PhotoRecord], marks: MarkAssignment) -> GeoreferencedPhotos:
    """Gives the photos the poses of their tags and logs. They are only matched if their times need that."""
    config = job.config
    images = job.recordings.images
    records = drop_unmeasured_attitudes([*photos, *(record for record, _ in images)])
    steps: Steps = {}
    while True:
        placed = georeference(
            records=records,
            logs=job.recordings.logs,
            stamps={record.location: stamp for record, stamp in images},
            clock_offset_s=config.stated_offset_s,
            marks=marks.mark_by_photo,
            positions_of=config.positions_of,
            steps=steps,
            sortie_rule=config.sorties,
        )
        if not placed.unmeasured:
            break
        steps = {**steps, **measure_steps(job.work, records, placed.unmeasured, job.folders.images, job.inputs.rules)}
    if config.use_positions:
        return placed
    return replace(placed, by_location={record.location: record.without_position() for record in placed.records})


def _locate(job: IngestJob, records: Sequence[PhotoRecord], marks: MarkAssignment) -> LocatedPhotos:
    config = job.config
    refuse_lists_without_heights(records)
    return locate_photos(
        admit_without_attitude(records),
        marks,
        root=job.inputs.photo_root,
        height_datum=config.height_datum,
        geoid=config.geoid,
        clock_offset_s=config.stated_offset_s or 0.0,
        local_sigmas=local_sigmas(config.pose_sigma_m, config.pose_sigma_deg),
        position_datum=config.position_datum,
        position_epoch=config.position_epoch,
        takeoff=job.inputs.takeoff,
    )


def _collect_facts(job: IngestJob, georeferenced: GeoreferencedPhotos, located: LocatedPhotos) -> IngestFacts:
    facts = collect_facts(located, georeferenced, job.inputs.photo_root)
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


def _build_flight(job: IngestJob, georeferenced: GeoreferencedPhotos, located: LocatedPhotos) -> LoggedFlight:
    has_log = any(source.streams.track for source in job.placed_sources)
    admitted = admit_unplaced_frames(located.frames, located.records, has_log=has_log)
    has_vehicle = any(streams.vehicle or streams.local for streams in job.recordings.logs)
    mount = Mount.of(job.config.mount)
    frames = []
    for frame, *versions in zip(admitted, georeferenced.records, located.records, strict=True):
        problems = dict.fromkeys(record.pose_problem for record in versions if record.pose_problem)
        mount_rad = mount.angles_rad if has_vehicle or not frame.has_attitude else None
        tags = replace(frame.tags, above_takeoff_m=frame.above_takeoff_m or 0.0, mount_rad=mount_rad)
        frames.append(replace(frame, pose_problem="; ".join(problems), tags=tags))
    source = PositionSource.of(located.records)
    return LoggedFlight(frames, located.lenses, origin=located.origin, position_source=source)


def _mask_photos(job: IngestJob, flight: LoggedFlight) -> tuple[LoggedFlight, list[str]]:
    """The flight with its images, without what is fixed in them or masked; and the problems of that."""
    inputs = job.inputs
    folder = job.folders.images
    flight = _find_images(job, flight, {})
    patterns, fixed_notes = find_fixed_patterns(job.work, flight, folder, job.inputs.rules)
    flight = _find_images(job, flight, patterns)
    photos = {}
    for frame in flight.frames:
        if frame.usable:
            camera = flight.lenses[frame.camera_id].camera
            size = camera.width, camera.height
            image = flight.images[frame.frame_id]
            photos[frame.frame_id] = MaskedPhoto(image, size, frame.tags.orientation, frame.gyro_track)
    paths = {frame.frame_id: frame.image for frame in flight.frames}
    masks = find_masks(inputs.photo_files, job.config.masks, as_list(job.config.photos))
    patterns, mask_notes = add_masks(job.work, paths, photos, masks, inputs.photo_root, folder)
    return _find_images(job, flight, patterns), [*fixed_notes, *mask_notes]


def _find_images(job: IngestJob, flight: LoggedFlight, patterns: Mapping[str, str]) -> LoggedFlight:
    """The flight with the files of its frames, of which some get a new fixed pattern."""
    folders = ImageFolders(job.inputs.photo_root, job.folders.images, job.work.cache)
    frames = [
        replace(frame, fixed_pattern=patterns.get(frame.frame_id, frame.fixed_pattern)) for frame in flight.frames
    ]
    images = {
        frame.frame_id: folders.find(frame.image, frame.image_sha256, frame.fixed_pattern, frame.other_lenses)
        for frame in frames
        if frame.usable
    }
    return replace(flight, frames=frames, images=images)
