"""ingest: reads photos, logs, bags and videos, and orients the photos."""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from dataclasses import dataclass, replace
from functools import partial
from itertools import chain

import numpy as np
import pyarrow as pa

from pipeline.engine.errors import EpiTransferError
from pipeline.engine.facts import Conversion, IngestFacts, UnusedInputs
from pipeline.engine.limits import CALIBRATION_BYTES
from pipeline.engine.progress import say
from pipeline.engine.stage import Context
from pipeline.flight import PhotoTags
from pipeline.geodesy.conversion_record import CONVERSION
from pipeline.geodesy.enu import EARTH
from pipeline.georeferencing import ingest
from pipeline.georeferencing._rig import RigSettings
from pipeline.georeferencing.constant_attitudes import check_attitudes_known, drop_unmeasured_attitudes
from pipeline.georeferencing.exposure_marks import MarkFile, assign_marks
from pipeline.georeferencing.ingest_findings import (
    collect_facts,
    describe_placement,
    describe_position_sources,
    list_problems,
    list_source_problems,
    photos_with_notes,
    summary,
)
from pipeline.georeferencing.ingest_tables import (
    IngestTables,
    build_tables,
    clock_row,
    refuse_lists_without_heights,
    track_tables,
)
from pipeline.georeferencing.log_sources import LogSource, read_sources
from pipeline.georeferencing.log_streams import LogStreams, Mount, select_streams
from pipeline.georeferencing.photo_poses import GeoreferencedPhotos, LogStamp, georeference
from pipeline.georeferencing.photo_sets import select_best_bands
from pipeline.georeferencing.stream_extraction import extract_stream_images, find_calibration
from pipeline.images.image_files import ImageFile, image_files
from pipeline.images.masks import apply_masks
from pipeline.orientation.fixed_content import find_fixed_content
from pipeline.orientation.lens_choice import orient_best_lens
from pipeline.orientation.log_checks import PositionSource, suggest_mount
from pipeline.orientation.options import ALL_RULES, OrientationOptions
from pipeline.orientation.oriented_tables import (
    OrientedTables,
    admit_without_attitude,
    admit_without_position,
    orient_tables,
    read_photo_tags,
)
from pipeline.orientation.timing.clock import correct_clock_offset, measure_candidates
from pipeline.orientation.timing.video_timing import align_videos
from pipeline.radiometry.panels import find_panels
from pipeline.readers.files import as_list, find_logs, find_masks, find_videos, read_source
from pipeline.readers.log_formats import read_log
from pipeline.readers.photos.calibration_files import parse_kalibr_cameras
from pipeline.readers.photos.camera_intrinsics import CameraCalibration, read_calibration
from pipeline.readers.photos.photo_records import PhotoRecord
from pipeline.readers.photos.pose_accuracy import local_sigmas
from pipeline.readers.text.column_names import UNUSED_COLUMNS
from pipeline.readers.unused_files import describe_suspects, list_unused_columns, list_unused_files
from stages.runs import _bag_rigs as rigs
from stages.runs.model_placing import check_placing_files, place_model
from stages.runs.settings import IngestConfig, MountConfig


@dataclass(frozen=True, slots=True)
class _Inputs:
    """What was read before the photos of one lens are chosen."""

    config: IngestConfig
    context: Context
    options: OrientationOptions
    root: str  # The common folder of the photos
    photos: Sequence[str]
    sources: Sequence[LogSource]
    images: Sequence[tuple[PhotoRecord, LogStamp]]  # Of bags and videos
    marks: Sequence[MarkFile]

    @property
    def lines(self) -> list[LogStreams]:
        return [source.streams for source in self.sources]

    @property
    def placed_sources(self) -> Sequence[LogSource]:
        """Those in the frame of the map."""
        return self.sources if self.config.use_positions else []


@dataclass(frozen=True, slots=True)
class _Attempt:
    """The photos of one lens, after each step."""

    placed: GeoreferencedPhotos
    logged: IngestTables
    oriented: OrientedTables
    warnings: Sequence[str]


def run(config: IngestConfig, context: Context, options: OrientationOptions = ALL_RULES) -> str:
    """Reads all input files and writes the tables; `frames` has the reason why an image is not usable."""
    mount = _mount(config.mount)
    root, photos = config.photo_root(), config.photo_files()
    # First, since a log that was left out may be why the stage fails.
    unused = _list_unused_files(config, context)
    unread_logs: list[EpiTransferError] = []
    sources = align_videos(context, _read_sources(config, context, mount, unread_logs), options)
    topic = next((source.images.stream for source in sources if source.rig and source.images), "")
    calibration = read_calibration(config.camera, topic) if config.camera else None
    sources, images = _extract_images(config, context, sources, calibration)
    logged = [find_calibration(source.streams.log, "") for source in sources if not source.images]
    every, of_panels = _read_photos(config, context, photos, calibration or next(filter(None, logged), None))
    _do_without(context, unread_logs, every, sources)
    marks, unread = ingest.read_exposure_marks(photos)
    inputs = _Inputs(config, context, options, root, photos, sources, images, marks)
    facts, attempt = orient_best_lens(context, every, partial(_orient_photos, inputs))
    if not facts.placement and (mounted := rigs.estimate_mounts(context, sources, images, attempt.oriented)):
        inputs = replace(inputs, sources=rigs.check_up_axes(context, mounted, images))
        facts, attempt = orient_best_lens(context, every, partial(_orient_photos, inputs))
    placed, found, oriented = attempt.placed, attempt.logged, attempt.oriented
    lines, facts = inputs.lines, facts | _keep_rigs(inputs, attempt)
    context.write_batches("tracks", chain([found.tracks], *(track_tables(line, root) for line in lines)))
    for text in (*attempt.warnings, *oriented.warnings):
        context.warn(text)
    if not config.use_positions:
        context.warn("the logged positions are not used, since ingest.use_positions is false")
    if not oriented.verdicts:
        check_attitudes_known(placed.records)
    tables, facts = oriented.tables, facts | of_panels | _account_for_inputs(unused, lines)
    if facts.placement:
        tables, facts = place_model(context, tables, facts, config.geoid)
    for name, table in {**tables, "clocks": found.clocks}.items():
        context.write(name, table)
    if lines and (setting := suggest_mount(list(oriented.verdicts.values()), mount)):
        context.warn(f"ingest.mount does not fit the photos and is not used. These angles fit: {setting}")
    found = replace(found, frames=tables["frames"], cameras=tables["cameras"])
    for text in chain(placed.sound_clocks, describe_position_sources(placed) if config.use_positions else ()):
        say(f"note: {text}")
    of_sources = list_source_problems(lines, config.position_source)
    for text in chain(of_sources, list_problems(found, placed, lines, unread), describe_placement(found, facts)):
        context.warn(text)
    context.record_facts(facts | IngestFacts(photos_with_notes=len(photos_with_notes(found, placed))))
    context.record_item_counts(found.frames.num_rows, found.frames.column("usable").to_pylist().count(False))
    return summary(found, facts)


def _extract_images(
    config: IngestConfig, context: Context, sources: Sequence[LogSource], calibration: CameraCalibration | None
) -> tuple[list[LogSource], rigs.Images]:
    """The images of bags and videos, and the sources with what these show of a rig."""
    spacing_m = None if config.frame_spacing_m == "auto" else float(config.frame_spacing_m)
    folder, of_depths = context.output_path("images"), context.output_path("sweeps") / "depth"
    images = extract_stream_images(
        context, folder, sources, calibration, spacing_m, _offset_s(config) or 0.0, of_depths
    )
    sources, checked = rigs.check_lenses(context, sources, images)
    return rigs.check_up_axes(context, sources, checked), checked


def _do_without(
    context: Context, unread: Sequence[EpiTransferError], photos: Sequence[PhotoRecord], sources: Sequence[LogSource]
) -> None:
    """A log that cannot be read stops the run only if nothing else has the positions."""
    placed = [one.position is not None for one in photos if not one.image_problem]
    for error in unread:
        if not (2 * sum(placed) > len(placed) or any(source.streams.track for source in sources)):
            raise error
        context.warn(f"{error.where} is skipped: {error.message}. The run has positions without it")


def _keep_rigs(inputs: _Inputs, attempt: _Attempt) -> IngestFacts:
    config, frames, origin = inputs.config, attempt.oriented.tables["frames"], attempt.logged.origin
    mount = _mount(config.lidar_mount) if config.lidar_mount else None
    of_sweeps = rigs.write_sweep_plans(
        config, inputs.context, inputs.placed_sources, inputs.images, frames, origin, mount
    )
    return rigs.keep_rigs(inputs.sources) | of_sweeps


def _orient_photos(inputs: _Inputs, records: list[PhotoRecord]) -> tuple[IngestFacts, _Attempt]:
    """From the photos of one lens to oriented frames. `pipeline.orientation.model` lists the steps of the last call."""
    context, options = inputs.context, inputs.options
    placed, logged, facts = _georeference_photos(inputs, records)
    _check_before_orientation(context, facts)
    both = zip(placed.records, logged.records, strict=True)
    problems = ["; ".join(dict.fromkeys(filter(None, (one.pose_problem for one in pair)))) for pair in both]
    has_log = inputs.config.use_positions and any(line.track for line in inputs.lines)
    frames = admit_without_position(logged.frames, logged.records, has_log=has_log)
    tags = read_photo_tags(frames, logged.records)
    frames, images, warnings = _mask_frames(inputs, frames, logged.cameras, tags)
    source = PositionSource.of(logged.records)
    read_height = partial(_read_height, context)
    oriented = orient_tables(
        context, frames, logged.cameras, images, logged.origin, problems, options, source, read_height, tags
    )
    return facts | IngestFacts.of(oriented.facts), _Attempt(placed, logged, oriented, warnings)


def _georeference_photos(
    inputs: _Inputs, records: list[PhotoRecord]
) -> tuple[GeoreferencedPhotos, IngestTables, IngestFacts]:
    """Gives the photos the poses of their tags and logs."""
    config, context, lines = inputs.config, inputs.context, inputs.lines
    offset_s = _offset_s(config)
    assignment = assign_marks(records, inputs.marks, offset_s or 0.0)
    placed = georeference(
        drop_unmeasured_attitudes([*records, *(record for record, _ in inputs.images)]),
        lines,
        {record.location: stamp for record, stamp in inputs.images},
        offset_s,
        partial(correct_clock_offset, context, options=inputs.options),
        assignment.mark_by_photo,
        partial(measure_candidates, context, options=inputs.options),
        config.positions_of,
    )
    if not config.use_positions:
        placed = replace(placed, by_location={one.location: one.without_position() for one in placed.records})
    refuse_lists_without_heights(placed.records)
    logged = build_tables(
        admit_without_attitude(placed.records),
        marks=inputs.marks,
        assignment=assignment,
        as_read=list(placed.as_read.values()) if config.use_positions else (),
        position_datum=config.position_datum,
        position_epoch=config.position_epoch,
        root=inputs.root,
        height_datum=config.height_datum,
        geoid=config.geoid,
        clock_offset_s=offset_s or 0.0,
        local_sigmas=local_sigmas(config.pose_sigma_m, config.pose_sigma_deg),
        log_clocks=[*(clock_row(line, inputs.root) for line in lines), *placed.clocks],
    )
    facts = collect_facts(logged, placed, inputs.root)
    facts |= rigs.count_references(inputs.placed_sources, context.output_path("sweeps") / "depth")
    for line in lines:
        if CONVERSION in line.log.metadata:
            facts |= IngestFacts(conversion=Conversion.of(line.log.metadata[CONVERSION]))
    return placed, logged, facts


def _mask_frames(
    inputs: _Inputs, frames: pa.Table, cameras: pa.Table, tags: Mapping[str, PhotoTags]
) -> tuple[pa.Table, dict[str, ImageFile], list[str]]:
    """The frames and their images without what is fixed in them or masked, and the warnings."""
    context, root = inputs.context, inputs.root
    extracted = context.output_path("images")
    files = partial(image_files, photo_root=root, run_images=extracted, cache=context.cache)
    frames, fixed = find_fixed_content(context, frames, files(frames), extracted, inputs.options)
    masks = find_masks(inputs.photos, inputs.config.masks, as_list(inputs.config.photos))
    turns = {name: one.orientation for name, one in tags.items()}
    frames, of_masks = apply_masks(context, frames, cameras, files(frames), masks, root, extracted, turns)
    return frames, files(frames), [*fixed, *of_masks]


def _offset_s(config: IngestConfig) -> float | None:
    """The offset of the photo clock; None if it is to be estimated."""
    return None if config.clock_offset_s == "auto" else float(config.clock_offset_s)


def _read_sources(
    config: IngestConfig, context: Context, mount: Mount, spare: list[EpiTransferError]
) -> list[LogSource]:
    logs, bags, videos = find_logs(config.logs), find_logs(config.bags), find_videos(config.videos)
    # A problem is an error for a log that is listed itself, and a warning for one found in a folder.
    named = frozenset([*as_list(config.logs), *as_list(config.bags)])
    select = partial(
        select_streams,
        pose_topic=config.pose_topic,
        mount=mount,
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
        mount=mount,
        up_axis=None if config.up_axis == "auto" else config.up_axis,
        height_datum=None if config.height_datum == "auto" else config.height_datum,
        # Beside other logs, the offset is that of the whole bag to them.
        delay_s=None if {*logs} - {*bags} else _offset_s(config),
        camera_file=config.camera,
    )
    if config.camera and bags:
        rig = replace(
            rig, kalibr=parse_kalibr_cameras(read_source(config.camera, CALIBRATION_BYTES.most + 1), config.camera)
        )
    if not bags and (config.lidar_topic or config.depth_topic):
        context.warn("ingest.lidar_topic and ingest.depth_topic are not used without ingest.bags")
    return read_sources(
        context, logs, bags, videos, named, select, config.pose_topic, config.image_topic, reader, rig, spare
    )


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


def _read_photos(
    config: IngestConfig, context: Context, photos: Sequence[str], calibration: CameraCalibration | None
) -> tuple[list[PhotoRecord], IngestFacts]:
    """The photos of all lenses, without those of a reflectance panel; and what these show."""
    named = config.panel_files()
    every = ingest.read_all_lenses(context, list(dict.fromkeys([*photos, *named])), calibration)
    exposures = [(one, *one.other_lenses) for one in select_best_bands(every)[0]]
    left_out, panels = find_panels(context, exposures, named, config.panel_reflectance)
    facts = IngestFacts(panels=panels) if panels else IngestFacts()
    return [record for record in every if record.location not in left_out], facts


def _read_height(context: Context) -> float | None:
    height_m = context.setting("pair.above_ground_m")
    return None if height_m == "auto" else float(height_m)


def _check_before_orientation(context: Context, facts: IngestFacts) -> None:
    if facts.origin is None and facts.world == EARTH:
        # Only the orientation shows where these photos are.
        check_placing_files(context)
    else:
        context.check_later_stages(facts)


def _mount(config: MountConfig) -> Mount:
    """The mount in radians; a missing angle is 0 if another angle is given."""
    angles = (config.yaw_deg, config.pitch_deg, config.roll_deg)
    if all(angle is None for angle in angles):
        return Mount(None, config.lever_arm_m)
    yaw, pitch, roll = (float(np.radians(angle or 0.0)) for angle in angles)
    return Mount((yaw, pitch, roll), config.lever_arm_m)
