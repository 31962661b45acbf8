"""Describes input files and run folders for `epitransfer inspect`."""

from __future__ import annotations

import json
import shlex
from collections import Counter
from collections.abc import Callable, Iterable, Mapping, Sequence
from dataclasses import fields, replace
from datetime import UTC, datetime
from functools import partial
from pathlib import Path
from typing import Any

import numpy as np
import pyarrow as pa
import pyarrow.parquet as pq

from epitransfer.pipeline.core.errors import EpiTransferError, InputError, MissingInformationError
from epitransfer.pipeline.core.extras import missing_package_error
from epitransfer.pipeline.core.limits import MAX_FAILED_SHARE, MRK_BYTES
from epitransfer.pipeline.core.workers.work import Work
from epitransfer.pipeline.ingest.georeferencing.camera_clock import LOCAL_TIME_SOURCES
from epitransfer.pipeline.ingest.georeferencing.copies import mark_copies
from epitransfer.pipeline.ingest.georeferencing.exposure_marks import assign_marks
from epitransfer.pipeline.ingest.georeferencing.ingest import read_exposure_marks
from epitransfer.pipeline.ingest.georeferencing.located_photos import admit_unplaced_frames, locate_photos
from epitransfer.pipeline.ingest.georeferencing.log_streams import LogStreams, clock_problem, select_streams
from epitransfer.pipeline.ingest.georeferencing.logged_flight import Frame
from epitransfer.pipeline.ingest.georeferencing.offer_checks import tabulate_offers
from epitransfer.pipeline.ingest.georeferencing.photo_heights import AUTO, choose_heights
from epitransfer.pipeline.ingest.georeferencing.photo_poses import georeference
from epitransfer.pipeline.ingest.georeferencing.photo_sets import complete_hemispheres, select_best_bands
from epitransfer.pipeline.ingest.georeferencing.sorties import describe_sorties, find_sorties
from epitransfer.pipeline.inputs.readers import side_files
from epitransfer.pipeline.inputs.readers.bags.bag_parts import group_parts, is_bag
from epitransfer.pipeline.inputs.readers.files import (
    BAG_METADATA,
    BAG_SUFFIXES,
    CONVERT_PHOTOS,
    IMAGE_SUFFIXES,
    LOG_SUFFIXES,
    MARK_SUFFIXES,
    RASTER_SUFFIXES,
    TILE_SUFFIXES,
    VIDEO_SUFFIXES,
    describe_other_files,
    describe_other_photos,
    find_files,
    find_masks,
    find_sibling_files,
    find_sidecars,
    find_subtitles,
    is_log_folder,
    is_url,
    read_source,
)
from epitransfer.pipeline.inputs.readers.flight_log import FlightLog, Receiver
from epitransfer.pipeline.inputs.readers.folder_walk import without_doubles
from epitransfer.pipeline.inputs.readers.image_kinds import ImageKind, find_image_kind, is_exported_picture
from epitransfer.pipeline.inputs.readers.log_formats import is_known_format, read_log
from epitransfer.pipeline.inputs.readers.mask_names import select_masks
from epitransfer.pipeline.inputs.readers.photos.mrk import read_marks
from epitransfer.pipeline.inputs.readers.photos.photo_records import PhotoRecord, group_notes, read_photo, unify_cameras
from epitransfer.pipeline.inputs.readers.photos.video import describe_video
from epitransfer.pipeline.inputs.readers.table_kinds import TEXT_SUFFIXES, TableKind, find_table_kind
from epitransfer.pipeline.inputs.readers.text.control_points import GcpList
from epitransfer.pipeline.inputs.readers.text.known_lengths import load_lengths
from epitransfer.pipeline.inputs.readers.text.survey_points import SurveyList, load_survey
from epitransfer.pipeline.inputs.readers.unused_files import list_unused_columns, list_unused_files
from epitransfer.pipeline.inputs.readers.video_recording import subtitles_inside

# For a pair.
_LEAST_PHOTOS = 2
# To find attitudes or the focal length from the photos.
_LEAST_TO_ORIENT = 3
# Photos closer together than this share of their height give no depth. Without a height: on earth, in a local frame.
_HOVER_SHARE, _HOVER_M, _LOCAL_HOVER_M = 0.04, 1.0, 0.01
_NO_POSITIONS = (
    "note: the {} have no positions, so the map gets no unit and no place. For these, add the log of the flight "
    "(--logs FILE), control points (refine.control_points) or a known length (refine.distances)"
)
_FOCAL_QUESTION = "whether they give the focal length (if not, add --camera FILE)"
_NO_FOCAL_LENGTH = "missing: the focal length. Add more photos, or a calibration file: --camera FILE"
_LOCAL_TIME = "unknown: these times are local, and not UTC"
PhotoReader = Callable[[str], PhotoRecord]
_LogReader = Callable[[str], FlightLog]


def describe_log(location: str, reader: _LogReader = read_log) -> dict[str, Any]:
    """Describes a log, bag, subtitle file or trajectory."""
    log = reader(location)
    if not log.other_boots:
        return _describe_boot(log)
    keys, boots = ("time", "duration_s"), enumerate(map(_describe_boot, log.boots), 1)
    listed = [{"boot": number} | {key: boot[key] for key in keys if boot[key]} for number, boot in boots]
    return _describe_boot(log) | {"described_boot": log.boot, "boots": listed}


def _describe_boot(log: FlightLog) -> dict[str, Any]:
    line = select_streams(log)
    kinds: dict[str, tuple[Any, ...]] = {
        "positions": log.positions, "attitudes": log.attitudes, "camera_events": log.exposures,
        "local_poses": log.poses, "images": log.images, "lidar": log.sweeps,
    }  # fmt: skip
    timed = [stream.time_ns for streams in kinds.values() for stream in streams if len(stream.time_ns)]
    ends_ns = np.array([min(t[0] for t in timed), max(t[-1] for t in timed)] if timed else [], np.int64)
    utc_ns = line.utc_from_log(ends_ns).tolist() if timed and line.clock is not None else []
    return {
        "kind": log.format_name,
        "source": log.location,
        "records": sum(log.counts.values()),
        "counts": dict(log.counts),
        **({"topics": len(log.counts)} if is_bag(log) else {}),
        "time": [datetime.fromtimestamp(value / 1e9, UTC).isoformat() for value in utc_ns],
        **({"time_zone": _LOCAL_TIME} if log.time_base.is_local else {}),
        **({"videos_s": [[a / 1e9, b / 1e9] for a, b in log.recordings]} if log.recordings else {}),
        "duration_s": round(float(ends_ns[1] - ends_ns[0]) / 1e9, 3) if timed else "",
        "clock": _describe_clock(line),
        "clock_problem": clock_problem(log, line.clock),
        **{kind: [_describe_stream(stream) for stream in streams] for kind, streams in kinds.items()},
        "cameras": [{"stream": c.stream, **_known_fields(c.camera)} for c in log.cameras],
        "transforms": [f"{t.parent} > {t.child}" for t in log.transforms],
        "facts": {name: value for name, value in log.metadata.items() if name != "topics"},
        "losses": list(log.possible_losses),
    }


def _describe_clock(line: LogStreams) -> str:
    base = line.log.time_base
    if line.clock is None:
        return "since boot, not tied to UTC"
    if base.epoch == "utc":
        return base.source or "UTC as stamped"
    text = f"{base.source}: {line.clock.anchors} anchors, sigma {line.clock.sigma_s:.3f} s"
    return text + (f", drift {1e6 * line.clock.drift:.1f} ppm" if line.clock.drift else "")


def _describe_stream(stream: Any) -> dict[str, Any]:
    """The known fields of a stream; a column of numbers as its smallest and largest."""
    span_s = float(np.ptp(stream.time_ns)) / 1e9 if len(stream.time_ns) else 0.0
    rate_hz = round((len(stream.time_ns) - 1) / span_s, 2) if span_s else 0.0
    named = {"images": count} if (count := sum(map(bool, getattr(stream, "image_names", ())))) else {}
    return {"stream": stream.stream, "samples": len(stream.time_ns), "rate_hz": rate_hz} | named | _known_fields(stream)


def _known_fields(item: Any) -> dict[str, Any]:
    """The fields of a record that are not empty; an array as its smallest and largest value."""
    out = {}
    for name in (
        field.name
        for field in fields(item)
        if field.name not in {"time_ns", "log_ns", "segment", "image_names", "identity"}
    ):
        value = getattr(item, name)
        if isinstance(value, np.ndarray):
            value = _finite_range(value) if value.ndim == 1 else []
        if isinstance(value, Receiver):
            value = _known_fields(value)
        if isinstance(value, float) and np.isnan(value):
            continue
        value = list(value) if isinstance(value, tuple) else value
        if any(value) if isinstance(value, list) else value:
            out[name] = value
    return out


def describe_video_file(location: str) -> dict[str, Any]:
    """Describes a video."""
    stream, facts = describe_video(location)
    subtitles = find_subtitles(location) or ("inside the video" if subtitles_inside(location) else "")
    return {
        "kind": "video",
        "source": location,
        "images": len(stream.time_ns),
        "facts": facts,
        "subtitles": subtitles,
        "problem": "" if subtitles else "no .SRT file in the same folder, and no subtitles inside it",
    }


def _finite_range(values: Iterable[float]) -> list[float]:
    known = np.fromiter(values, np.float64)
    known = known[np.isfinite(known)]
    return [float(known.min()), float(known.max())] if len(known) else []


_MANIFEST = "manifest.json"
_SIGMAS = ("east_m", "north_m", "up_m", "yaw_deg", "pitch_deg", "roll_deg")


def describe(
    source: str, read: PhotoReader = read_photo, others: Sequence[str] = (), reader: _LogReader = read_log
) -> list[dict[str, Any]]:
    """Describes a path, folder, glob or URL: one entry for all photos, and one per other file.

    `others` are sources that are given with it, and so are used even if they lie in its folder.
    """
    if not is_url(source) and (Path(source) / _MANIFEST).is_file():
        return [_describe_run_folder(Path(source))]
    if is_log_folder(source):
        return [describe_log(source, reader)]
    kinds = (
        (MARK_SUFFIXES, _describe_marks),
        (TILE_SUFFIXES, _describe_tile),
        ((".parquet",), _describe_table),
        (VIDEO_SUFFIXES, describe_video_file),
        ((*LOG_SUFFIXES, *BAG_SUFFIXES, *TEXT_SUFFIXES), partial(_describe_text, reader)),
        (side_files.CALIBRATION_SUFFIXES, side_files.describe_calibration),
        ((*RASTER_SUFFIXES, *side_files.GEOID_SUFFIXES), side_files.describe_raster),
        (side_files.DRAWING_SUFFIXES, side_files.describe_drawing),
    )
    files = find_files(source, (*IMAGE_SUFFIXES, *(suffix for suffixes, _ in kinds for suffix in suffixes)))
    images = _select_photos(files)
    if all(find_image_kind(Path(image)) is not ImageKind.PHOTO for image in images):
        images = []
    if other_images := _describe_other_images(source, files):
        return [other_images]
    masks = find_masks(images, None, [source]).files if images else ()
    out = [describe_photos(source, [read(image) for image in images])] if images else []
    others_here = without_doubles(file for file in files if not (images and file.lower().endswith(IMAGE_SUFFIXES)))
    if masks:
        out[0]["masks"] = len(masks)
    for suffixes, describe_one in kinds:
        out += [
            _describe_file(describe_one, file, alone=len(files) == 1)
            for file in others_here
            if file.lower().endswith(suffixes)
            and not file.endswith(BAG_METADATA)
            # Text files in a folder may be anything: only known formats count. One given by itself must be a log.
            and (file == source or not file.lower().endswith(TEXT_SUFFIXES) or is_known_format(file))
        ]
    # A run takes only these from a folder of photos.
    beside = [*masks, *find_sibling_files(images, MARK_SUFFIXES), *find_sidecars(images)]
    used = [*images, *beside] if images else [one["source"] for one in out]
    if out and (unused := list_unused_files([source], [*used, *others])):
        out[0 if images else -1].setdefault("unused", []).extend(one.to_json() for one in unused)
    other_photos = "" if out else describe_other_photos([source])
    if not out and not other_photos and files == [source]:
        out = [describe_log(source, reader)]
    if not out:
        raise InputError(
            "E-INSPECT-01", "no file with a known format", where=source,
            found=other_photos or (describe_other_files([source]) if Path(source).is_dir() else Path(source).name),
            expected="photos, logs, bags, videos, a calibration, tiles, rasters, outlines, tables, or a run folder",
            hint=CONVERT_PHOTOS if other_photos
            else "if a log has another file extension, give the file itself, not its folder",
        )  # fmt: skip
    return out


def _select_photos(files: Sequence[str]) -> list[str]:
    images = {file for file in files if file.lower().endswith(IMAGE_SUFFIXES) and not is_exported_picture(Path(file))}
    return without_doubles(images - select_masks(images))


def _describe_other_images(source: str, files: Sequence[str]) -> dict[str, Any] | None:
    """If a source has only masks, or only depth images."""
    if not files or not all(file.lower().endswith(IMAGE_SUFFIXES) for file in files):
        return None
    if len(select_masks(files)) == len(files):
        return {"kind": "masks", "source": source, "masks": len(files), "settings": ["ingest.masks"]}
    if all(map(side_files.is_depth_image, (files[0], files[-1]))):
        return {"kind": "depth images", "source": source, "files": len(files), "settings": ["score.depth_images"]}
    return None


def _describe_text(reader: _LogReader, location: str) -> dict[str, Any]:
    """Describes a log, or else another typed table."""
    try:
        return describe_log(location, reader)
    except (InputError, MissingInformationError):
        if not location.lower().endswith(TEXT_SUFFIXES) or (kind := find_table_kind(location)) is None:
            raise
    listed: SurveyList | GcpList
    if kind is TableKind.LENGTHS:
        found = load_lengths(location)
        listed = found.marks
        facts = {"lengths_m": {one.name: one.length_m for one in found.lengths}, "marks": len(listed.image_points)}
    else:
        listed = load_survey(location)
        facts = {"crs": listed.crs.name if listed.crs else "", "reading": listed.reading, "marks": len(listed.marks)}
    return {
        "kind": kind.value,
        "source": location,
        "points": len(listed.points),
        **facts,
        "unused": [one.to_json() for one in list_unused_columns(location, listed.unused_columns)],
        "losses": list(listed.losses),
    }


def _describe_file(describe_one: Callable[[str], dict[str, Any]], file: str, *, alone: bool) -> dict[str, Any]:
    """Describes one file; an unreadable file among others is an entry, not an error."""
    try:
        return describe_one(file)
    except (InputError, MissingInformationError, ModuleNotFoundError) as raised:
        error = missing_package_error(raised) if isinstance(raised, ModuleNotFoundError) else raised
        if alone or error is None:
            raise
        problem = "; ".join(text for text in (error.message, error.found, error.hint) if text)
        return {"kind": "unreadable", "source": file, "problem": problem}


def describe_photos(source: str, records: Sequence[PhotoRecord]) -> dict[str, Any]:
    """Describes a set of photos."""
    records, left_out = select_best_bands(records)
    records = _accept_missing_poses(unify_cameras(complete_hemispheres(records)))
    usable = [record for record in records if not record.problem]
    heights = choose_heights(usable, AUTO, None)
    sorties = describe_sorties(find_sorties(mark_copies(records)), source if Path(source).is_dir() else "")
    positions = [record.position for record in usable if record.position]
    attitudes = [record.attitude for record in usable if record.attitude]
    sigmas = [r.sigmas(heights.datum) for r in usable if r.position]
    largest = np.max([(*s.position_m, *s.attitude_deg) for s in sigmas], axis=0).tolist() if sigmas else []
    cameras = Counter(
        (r.model, lens.width, lens.height, round(lens.focal_px, 2), lens.model, r.camera.source)
        for r in usable
        if r.camera and (lens := r.camera.camera)
    )
    keys = ("name", "width_px", "height_px", "focal_px", "lens", "intrinsics_from", "photos")
    return {
        "kind": "photos",
        "source": source,
        "photos": len(records),
        "usable": len(usable),
        "megapixels": round(sum(record.width * record.height for record in records) / len(records) / 1e6, 1),
        "without_position": sum(not r.image_problem and r.position is None for r in records),
        "without_attitude": sum(not r.image_problem and r.attitude is None for r in records),
        "time": _time_range(record.time for record in usable if record.time),
        **({"time_zone": _LOCAL_TIME} if any(one.time_source in LOCAL_TIME_SOURCES for one in usable) else {}),
        "clock": _counts(record.time_source or "no time" for record in usable),
        "cameras": [dict(zip(keys, (*camera, count), strict=True)) for camera, count in sorted(cameras.items())],
        **({"sorties": [sortie.to_json() for sortie in sorties]} if sorties else {}),
        **({"bands": left_out} if left_out else {}),
        **({"height_warnings": "; ".join(heights.warnings)} if heights.warnings else {}),
        "position_tags": _counts(position.source for position in positions),
        "height_datum": heights.datum,
        "height_datum_why": heights.reason,
        "height_m": _finite_range(height for height in heights.values_m if height is not None),
        **{name: _finite_range(getattr(p, name) for p in positions) for name in ("latitude_deg", "longitude_deg")},
        **{f"gimbal_{name}": _finite_range(getattr(a, name) for a in attitudes) for name in ("pitch_deg", "roll_deg")},
        "rtk_flag": _counts(record.position_accuracy.rtk_flag or "none" for record in usable),
        "largest_sigmas": dict(zip(_SIGMAS, largest, strict=False)),
        "problems": _count_messages((record.problem, record) for record in records if record.problem),
        "notes": _count_messages((note, record) for note, some in group_notes(usable).items() for record in some),
    }


def _accept_missing_poses(records: Sequence[PhotoRecord], *, positions: bool = True) -> list[PhotoRecord]:
    """Makes photos without an attitude usable, and those without a position, if there are enough to orient them."""
    if sum(not r.image_problem for r in records) < _LEAST_TO_ORIENT:
        return list(records)
    return [replace(r, pose_problem="") if (r.attitude is None if r.position else positions) else r for r in records]


def advise(
    found: Sequence[Mapping[str, Any]], read: PhotoReader = read_photo, reader: _LogReader = read_log
) -> list[str]:
    """The last lines of `inspect`: what only the run can tell, and `next_step`."""
    photos, videos = ([item["source"] for item in found if item["kind"] == kind] for kind in ("photos", "video"))
    bags = [item["source"] for item in found if item["kind"] != "video" and item.get("images")]
    if bags and len(every := [item["source"] for item in found if "topics" in item]) > len(bags):
        # A part of a recording may have no images.
        groups = ([log.location for log in parts] for parts in group_parts([reader(name) for name in every]))
        bags = [name for names in groups if set(names) & set(bags) for name in names]
    tracks = [item["source"] for item in found if item.get("positions") or item.get("local_poses")]
    logs = [item["source"] for item in found if item["source"] in tracks or item.get("attitudes")]
    taken = {"photos": photos, "videos": videos, "bags": bags, "logs": [name for name in logs if name not in bags]}
    for option, setting in (("camera", "ingest.camera"), ("lidar", "score.lidar")):
        fitting = [item["source"] for item in found if setting in item.get("settings", ())]
        taken[option] = fitting if len(fitting) == 1 else []
    options = " ".join(f"--{option} {shlex.quote(str(name))}" for option, names in taken.items() for name in names)
    if not (photos or videos or bags):
        return (
            [f"missing: photos. Add their folder: epitransfer run --photos FOLDER {options} --out RUN"] if logs else []
        )
    try:
        if videos or bags:
            obstacle, unknown, notes = _check_recordings(videos, bags, taken["logs"], reader)
        else:
            obstacle, unknown, notes = _check_photos(photos, logs, read, reader)
    except (EpiTransferError, ModuleNotFoundError) as raised:
        if (error := missing_package_error(raised) if isinstance(raised, ModuleNotFoundError) else raised) is None:
            raise
        return ["not ready: " + "; ".join(filter(None, (error.message, error.found, error.hint)))]
    if taken["camera"]:
        unknown = [question for question in unknown if question != _FOCAL_QUESTION]
        obstacle = "" if obstacle == _NO_FOCAL_LENGTH else obstacle
    questions = "; ".join(["whether the images overlap and show enough detail", *unknown])
    return notes + (
        [obstacle]
        if obstacle
        else [f"only the run can tell: {questions}", f"ready: epitransfer run {options} --out RUN"]
    )


def _check_recordings(
    videos: Sequence[str], bags: Sequence[str], logs: Sequence[str], reader: _LogReader
) -> tuple[str, list[str], list[str]]:
    """Joins and checks the files as ingest does; returns what stops the run, what is left open, and notes."""
    # Slow to import, and a card of photos does not need them.
    from epitransfer.pipeline.ingest.georeferencing.log_sources import read_sources  # noqa: PLC0415
    from epitransfer.pipeline.ingest.georeferencing.stream_extraction import check_stream_images  # noqa: PLC0415
    from epitransfer.pipeline.ingest.orientation.timing.video_timing import align_videos  # noqa: PLC0415

    work = Work()
    sources = align_videos(
        work, read_sources(work, logs, bags, sorted(videos), frozenset(), select_streams, None, None, reader)
    )
    has_track = any(source.streams.track for source in sources)
    has_log = any(source.streams.track for source in sources if not source.video)
    lacking = has_track and not has_log and any(source.images and not source.streams.track for source in sources)
    unknown = ["whether the camera moved" + " while its positions were logged" * has_track]
    if not any(s.streams.log.cameras or (s.recording and not s.recording.camera_at(0, None).is_guess) for s in sources):
        unknown.append(_FOCAL_QUESTION)
    unknown += ["when in the log a video was taken"] * any(has_log and s.video and not s.recording for s in sources)
    if not lacking:
        check_stream_images(sources)
    notes = [line for s in sources if s.rig for line in s.rig.tabulate(s.streams.log.location)]
    notes += [f"note: {s.streams.log.location}: {text}" for s in sources if s.images for text in s.streams.log.losses]
    obstacle = "missing: positions of some images. Add the log of the flight: --logs FILE" if lacking else ""
    return obstacle, unknown, notes + [_NO_POSITIONS.format("images")] * (not has_track)


def _check_photos(
    sources: Sequence[str], logs: Sequence[str], read: PhotoReader, reader: _LogReader
) -> tuple[str, list[str], list[str]]:
    """Does the steps of ingest that need no matches; returns as `_check_recordings`."""
    files = _select_photos([file for source in sources for file in find_files(source, IMAGE_SUFFIXES)])
    streams = [select_streams(boot) for name in logs for boot in reader(name).boots]
    records, _ = select_best_bands([read(file) for file in files])
    records = [record for record in mark_copies(unify_cameras(complete_hemispheres(records))) if not record.is_copy]
    marks, _ = read_exposure_marks(files)
    assignment = assign_marks(records, marks)
    placed = georeference(records, streams, {}, marks=assignment.mark_by_photo)
    records = _accept_missing_poses(placed.records, positions=False)
    found = locate_photos(records, assignment, root="", height_datum=AUTO, geoid=None)
    frames = found.frames
    if sum(not record.image_problem for record in records) >= _LEAST_TO_ORIENT:
        frames = admit_unplaced_frames(frames, found.records, has_log=any(line.track for line in streams))
    usable = [record for record, frame in zip(records, frames, strict=True) if frame.usable]
    if len(usable) < max(_LEAST_PHOTOS, (1.0 - MAX_FAILED_SHARE) * len(records)):
        return _explain_too_few(records, frames, has_logs=bool(logs)), [], []
    frames = [frame for frame in frames if frame.usable]
    centres_m = np.array([frame.centre_m for frame in frames])
    has_position = np.isfinite(centres_m).all(axis=1)
    # NaN unless all have a position.
    extent_m = float(np.linalg.norm(np.ptp(centres_m, axis=0)))
    height_m = float(np.median([frame.above_takeoff_m or 0.0 for frame in frames]))
    if extent_m < (_LOCAL_HOVER_M if usable[0].local_m else max(_HOVER_M, _HOVER_SHARE * height_m)):
        hover = f"All were taken within {extent_m:.1f} m, which gives no depth"
        return f"missing: photos from different places. {hover}", [], []
    unknown = ["whether they give the missing attitudes"] if any(r.attitude is None for r in usable) else []
    unknown += [] if has_position.all() else ["whether they give the missing positions"]
    if any(r.camera and r.camera.is_guess for r in usable) and not any(line.log.cameras for line in streams):
        if len(usable) < _LEAST_TO_ORIENT:
            return _NO_FOCAL_LENGTH, [], []
        unknown.append(_FOCAL_QUESTION)
    notes = tabulate_offers(placed.choices) if streams or marks else []
    notes += [f"note: {text}" for text in placed.notes]
    return "", unknown, notes if has_position.sum() > 1 else [_NO_POSITIONS.format("photos")]


def _explain_too_few(records: Sequence[PhotoRecord], frames: Sequence[Frame], *, has_logs: bool) -> str:
    readable = [record for record in records if not record.image_problem]
    if len(readable) < _LEAST_PHOTOS:
        return f"missing: at least {_LEAST_PHOTOS} usable photos"
    if len(readable) < _LEAST_TO_ORIENT and not has_logs and any(record.position is None for record in readable):
        return f"missing: positions of the photos, or at least {_LEAST_TO_ORIENT} photos to find them from"
    if len(readable) < _LEAST_TO_ORIENT and any(record.position and not record.attitude for record in readable):
        return f"missing: attitudes of the photos, or at least {_LEAST_TO_ORIENT} photos to find them from"
    problems = Counter(frame.problem for frame in frames if not frame.usable)
    return f"not ready: {problems.total()} of {len(records)} photos are not usable: {problems.most_common(1)[0][0]}"


def _counts(values: Iterable[object]) -> dict[str, int]:
    return dict(sorted(Counter(map(str, values)).items()))


def _count_messages(items: Iterable[tuple[str, PhotoRecord]]) -> list[dict[str, Any]]:
    """Each text once, with its count and an example, most frequent first."""
    found: dict[str, list[str]] = {}
    for text, record in items:
        found.setdefault(text, []).append(record.location)
    return [
        {"photos": len(locations), "reason": text, "example": locations[0]}
        for text, locations in sorted(found.items(), key=lambda item: (-len(item[1]), item[0]))
    ]


def _describe_marks(location: str) -> dict[str, Any]:
    marks = read_marks(read_source(location, MRK_BYTES.most + 1), location)
    names = ("latitude_deg", "longitude_deg", "height_m", "sigma_up_m")
    return {
        "kind": "rtk exposure marks",
        "source": location,
        "exposures": len(marks),
        "time": _time_range(mark.time for mark in marks),
        "clock": "GPS week and second, leap seconds applied",
        "fix": _counts(mark.quality for mark in marks),
        "height_datum": "ellipsoidal",
        **{name: _finite_range(getattr(mark, name) for mark in marks) for name in names},
    }


def _describe_tile(location: str) -> dict[str, Any]:
    """Describes a tile by its header."""
    from epitransfer.pipeline.inputs.readers.lidar.tiles import read_header, tile_crs  # noqa: PLC0415 - loads laspy

    path = Path(location)
    header = read_header(path)
    problem = ""
    try:
        crs = tile_crs(header, path).name
    except EpiTransferError as error:
        crs, problem = "", f"{error.message}: {error.found}; {error.hint}"
    return {
        "kind": "lidar tile",
        "source": str(path),
        "points": int(header.point_count),
        "las_version": str(header.version),
        "point_format": int(header.point_format.id),
        "crs": crs,
        "lower": [float(value) for value in header.mins],
        "upper": [float(value) for value in header.maxs],
        "settings": ["score.lidar", "refine.reference"],
        "problem": problem,
    }


def _describe_table(location: str) -> dict[str, Any]:
    path = Path(location)
    try:
        file = pq.ParquetFile(path, arrow_extensions_enabled=False)
        rows, schema = file.metadata.num_rows, file.schema_arrow
    except (pa.ArrowException, OSError, UnicodeDecodeError) as error:
        raise InputError(
            "E-INSPECT-03", "the table cannot be read", where=str(path), found=str(error),
            hint="copy the file again; if it belongs to a run, write it again: epitransfer run --out RUN",
        ) from error  # fmt: skip
    metadata = schema.metadata or {}
    return {
        "kind": "table",
        "source": str(path),
        "table": metadata.get(b"epitransfer:table", b"").decode() or "not an EpiTransfer table",
        "version": metadata.get(b"epitransfer:version", b"").decode(),
        "rows": rows,
        "columns": schema.names,
        "geoparquet": b"geo" in metadata,
    }


def _describe_run_folder(folder: Path) -> dict[str, Any]:
    try:
        stages = json.loads((folder / _MANIFEST).read_text(encoding="utf-8")).get("stages", {})
    except (OSError, ValueError, AttributeError) as error:
        raise InputError(
            "E-INSPECT-04",
            "cannot read the file that lists the results of the run",
            where=str(folder / _MANIFEST),
            found=str(error),
            hint="process the photos again into a new folder, or restore this file from a backup",
        ) from error
    rows: Counter[str] = Counter()
    for file in folder.rglob("*.parquet"):
        if not any(part.startswith(".") for part in file.relative_to(folder).parts):
            table = _describe_table(str(file))
            rows[str(table["table"])] += int(table["rows"])
    return {"kind": "run folder", "source": str(folder), "stages": sorted(stages), "rows": dict(sorted(rows.items()))}


def _time_range(times: Iterable[datetime]) -> list[str]:
    ordered = sorted(times)
    return [ordered[0].isoformat(), ordered[-1].isoformat()] if ordered else []
