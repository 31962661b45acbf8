"""Reads what a drone brought home: logs, bags, videos, and the tags of photos."""

from __future__ import annotations

from collections.abc import Callable, Sequence
from dataclasses import dataclass, field, replace
from functools import partial
from pathlib import Path

from epitransfer.pipeline.core.errors import EpiTransferError
from epitransfer.pipeline.core.facts import IngestFacts
from epitransfer.pipeline.core.limits import CALIBRATION_BYTES
from epitransfer.pipeline.core.workers.work import Work
from epitransfer.pipeline.ingest.bag_rigs import Images, check_lenses, check_up_axes
from epitransfer.pipeline.ingest.georeferencing.exposure_marks import MarkFile
from epitransfer.pipeline.ingest.georeferencing.ingest import read_all_lenses, read_exposure_marks
from epitransfer.pipeline.ingest.georeferencing.log_sources import LogSource, read_sources
from epitransfer.pipeline.ingest.georeferencing.log_streams import LogStreams, Mount, select_streams
from epitransfer.pipeline.ingest.georeferencing.photo_sets import select_best_bands
from epitransfer.pipeline.ingest.georeferencing.rig import RigSettings
from epitransfer.pipeline.ingest.georeferencing.stream_extraction import (
    ImageChoice,
    extract_stream_images,
    find_calibration,
)
from epitransfer.pipeline.ingest.georeferencing.takeoff_height import TakeoffHeight
from epitransfer.pipeline.ingest.model_placing import KnownSite
from epitransfer.pipeline.ingest.orientation.options import ALL_RULES, OrientationOptions
from epitransfer.pipeline.ingest.orientation.timing.video_timing import align_videos
from epitransfer.pipeline.ingest.settings import IngestConfig
from epitransfer.pipeline.inputs.radiometry.panels import find_panels
from epitransfer.pipeline.inputs.readers.files import as_list, find_logs, find_videos, read_source
from epitransfer.pipeline.inputs.readers.log_formats import read_log
from epitransfer.pipeline.inputs.readers.photos.calibration_files import parse_kalibr_cameras
from epitransfer.pipeline.inputs.readers.photos.camera_intrinsics import CameraCalibration, read_calibration
from epitransfer.pipeline.inputs.readers.photos.photo_records import PhotoRecord


@dataclass(frozen=True, slots=True)
class IngestInputs:
    """The photos that the settings name, and what else is known of the flight."""

    photo_root: str = ""  # frames are named by their path from here
    photo_files: Sequence[str] = ()
    panel_files: Sequence[str] = ()  # photos of a reflectance panel
    site: KnownSite = field(default_factory=KnownSite)
    check_place: Callable[[IngestFacts], None] = lambda _: None  # may stop the step before its long part
    rules: OrientationOptions = ALL_RULES
    takeoff: TakeoffHeight | None = None


@dataclass(frozen=True, slots=True)
class IngestFolders:
    """Where the contents of bags and videos go."""

    images: Path  # also masks
    sweeps: Path
    timeline: Path | None = None  # for that table, which is written before anything can be refused

    @property
    def depth_images(self) -> Path:
        """The folder for those of a depth camera."""
        return self.sweeps / "depth"


@dataclass(frozen=True, slots=True)
class Recordings:
    """What the files hold."""

    sources: Sequence[LogSource]  # logs, bags and videos
    images: Images  # of bags and videos
    photos: Sequence[PhotoRecord]  # of all lenses
    marks: Sequence[MarkFile]  # of exposures
    mark_problems: Sequence[str]
    skipped_logs: Sequence[EpiTransferError]
    facts: IngestFacts

    @property
    def logs(self) -> list[LogStreams]:
        """The chosen streams of each source."""
        return [source.streams for source in self.sources]


def read_recordings(inputs: IngestInputs, config: IngestConfig, folders: IngestFolders, work: Work) -> Recordings:
    """Reads the logs, takes the key frames out of bags and videos, and reads the tags of the photos."""
    folders.images.mkdir(parents=True, exist_ok=True)
    folders.sweeps.mkdir(parents=True, exist_ok=True)
    skipped_logs: list[EpiTransferError] = []
    sources = align_videos(work, _read_logs(config, skipped_logs, work), inputs.rules)
    topic = next((source.images.stream for source in sources if source.rig and source.images), "")
    calibration = read_calibration(config.camera, topic) if config.camera else None
    sources, images = _extract_images(sources, calibration, config, folders, work)
    logged_lenses = [find_calibration(source.streams.log, "") for source in sources if not source.images]
    photos, facts = _read_photos(inputs, config, calibration or next(filter(None, logged_lenses), None), work)
    if skipped_logs and not _has_positions(photos, sources):
        raise skipped_logs[0]
    marks, mark_problems = read_exposure_marks(inputs.photo_files)
    return Recordings(
        sources=sources,
        images=images,
        photos=photos,
        marks=marks,
        mark_problems=mark_problems,
        skipped_logs=skipped_logs,
        facts=facts,
    )


def _read_logs(config: IngestConfig, skipped: list[EpiTransferError], work: Work) -> list[LogSource]:
    logs = find_logs(config.logs)
    bags = find_logs(config.bags)
    videos = find_videos(config.videos)
    # A problem is an error for a log that is listed itself, and a warning for one found in a folder.
    named = frozenset([*as_list(config.logs), *as_list(config.bags)])
    select = partial(
        select_streams,
        pose_topic=config.pose_topic,
        mount=Mount.of(config.mount),
        y_up=config.up_axis == "y",
        position_source=config.position_source,
    )
    reader = partial(
        read_log,
        positions_crs=config.positions_crs,
        position_datum=config.position_datum,
        position_epoch=config.position_epoch,
    )
    rig = RigSettings(
        lidar_topic=config.lidar_topic,
        depth_topic=config.depth_topic,
        mount=Mount.of(config.mount),
        up_axis=None if config.up_axis == "auto" else config.up_axis,
        height_datum=None if config.height_datum == "auto" else config.height_datum,
        # Beside other logs, the offset is that of the whole bag to them.
        delay_s=None if {*logs} - {*bags} else config.stated_offset_s,
        camera_file=config.camera,
    )
    if config.camera and bags:
        rig = replace(
            rig, kalibr=parse_kalibr_cameras(read_source(config.camera, CALIBRATION_BYTES.most + 1), config.camera)
        )
    return read_sources(
        work, logs, bags, videos, named, select, config.pose_topic, config.image_topic, reader, rig, skipped
    )


def _extract_images(
    sources: Sequence[LogSource],
    calibration: CameraCalibration | None,
    config: IngestConfig,
    folders: IngestFolders,
    work: Work,
) -> tuple[list[LogSource], Images]:
    """The images of bags and videos, and the sources with the lens and the up axis that these show."""
    spacing_m = None if config.frame_spacing_m == "auto" else float(config.frame_spacing_m)
    choice = ImageChoice(spacing_m, config.span_s, config.stated_offset_s or 0.0)
    extracted = extract_stream_images(work, folders.images, sources, calibration, choice, folders.depth_images)
    sources, images = check_lenses(work, sources, extracted, folders.images)
    return check_up_axes(work, sources, images), images


def _read_photos(
    inputs: IngestInputs, config: IngestConfig, calibration: CameraCalibration | None, work: Work
) -> tuple[list[PhotoRecord], IngestFacts]:
    """The photos of all lenses, without those of a reflectance panel; and what these show."""
    records = read_all_lenses(work, list(dict.fromkeys([*inputs.photo_files, *inputs.panel_files])), calibration)
    exposures = [(record, *record.other_lenses) for record in select_best_bands(records)[0]]
    left_out, panels = find_panels(work, exposures, inputs.panel_files, config.panel_reflectance)
    facts = IngestFacts(panels=panels) if panels else IngestFacts()
    return [record for record in records if record.location not in left_out], facts


def _has_positions(photos: Sequence[PhotoRecord], sources: Sequence[LogSource]) -> bool:
    is_tagged = [photo.position is not None for photo in photos if not photo.image_problem]
    return 2 * sum(is_tagged) > len(is_tagged) or any(source.streams.track for source in sources)
