"""What the user and later stages learn from ingest: facts, warnings and the summary."""

from __future__ import annotations

import re
from collections import Counter
from collections.abc import Iterator, Sequence
from dataclasses import asdict
from functools import partial
from pathlib import PurePosixPath

import numpy as np
import pyarrow as pa
import pyarrow.compute as pc
from scipy.spatial import KDTree

from epitransfer.pipeline.core.facts import IngestFacts, Origin, PlacedBy
from epitransfer.pipeline.core.flight import numpy_columns
from epitransfer.pipeline.core.flight_days import DAY_NS, format_day, list_day_starts
from epitransfer.pipeline.core.geodesy.map_datum import MapDatum
from epitransfer.pipeline.core.geodesy.vertical_datums import TAKEOFF, UNKNOWN
from epitransfer.pipeline.core.geometry.arrays import Floats
from epitransfer.pipeline.core.progress import format_length, list_first, pluralize
from epitransfer.pipeline.ingest.georeferencing.ingest_tables import IngestTables
from epitransfer.pipeline.ingest.georeferencing.located_photos import LocatedPhotos
from epitransfer.pipeline.ingest.georeferencing.log_streams import LogStreams
from epitransfer.pipeline.ingest.georeferencing.photo_poses import GeoreferencedPhotos
from epitransfer.pipeline.ingest.georeferencing.position_sources import Preference
from epitransfer.pipeline.ingest.georeferencing.sorties import describe_sorties, find_common_level
from epitransfer.pipeline.inputs.readers.photos.dji_tags import PositionTrust
from epitransfer.pipeline.inputs.readers.photos.photo_records import PhotoRecord, group_notes

_WEEKS_NS = 14 * DAY_NS
# Photos show the same ground if they are at most so many of their usual steps apart.
_NEAR_STEPS = 3.0

# Three control points place a map, and the fourth checks them.
_CHECKING_POINTS = 4
_join_first = partial(list_first, separator="; ")


def collect_facts(found: LocatedPhotos | IngestTables, placed: GeoreferencedPhotos, root: str) -> IngestFacts:
    """The facts that are known before the photos are oriented."""
    source = found.heights.source_datum
    sources = Counter(record.time_source for record in placed.records if record.time_source)
    sorties = describe_sorties(placed.sorties, root)
    return (IngestFacts(sorties=sorties) if sorties else IngestFacts()) | IngestFacts(
        photo_root=root,
        world=found.world,
        height_datum=source,
        # Without a geoid, orthometric heights stay in the local frame.
        map_datum=MapDatum(source, source).to_record() if found.heights.datum == UNKNOWN != source else None,
        height_datum_why=found.heights.reason,
        takeoff_altitude_m=find_common_level(found.records) if found.heights.datum == TAKEOFF else None,
        takeoff_height_m=found.heights.takeoff_m,
        files=len(placed.records),
        origin=None if found.origin is None else Origin(**asdict(found.origin)),
        time_sources=dict(sorted(sources.items())),
        position_sources=_count_position_sources(found),
        exposures_without_photo={name: list(texts) for name, texts in placed.unmatched_exposures.items()} or None,
    )


def _count_position_sources(found: LocatedPhotos | IngestTables) -> dict[str, int]:
    """The number of usable photos by the source of their positions, most frequent first."""
    names = {
        PositionTrust.TAGS: "the tags",
        PositionTrust.MARK: "the .MRK file",
        PositionTrust.CORRECTED_EXIF: "corrected EXIF",
    }
    counts = Counter(names.get(r.trust, r.position.source) for r in found.records if r.position and not r.problem)
    return dict(counts.most_common())


def list_problems(
    found: IngestTables, placed: GeoreferencedPhotos, logs: Sequence[LogStreams], unread: Sequence[str]
) -> Iterator[str]:
    """Warnings about everything that may make the result worse."""
    unfit = [f"{name}: {use.problem}" for name, use in sorted(found.marks.files.items()) if use.problem]
    yield from (f"RTK positions of the .MRK file not used: {text}" for text in [*unread, *unfit])
    yield from _log_problems(placed, logs)
    yield from found.warnings
    yield from _describe_blended_days(found.frames)
    if lost := placed.unmatched_exposures.get("photos"):
        yield f"{pluralize(len(lost), 'photo')} in the log, but not among your files: {_join_first(lost)}"
    if spare := placed.unmatched_exposures.get("triggers"):
        yield (
            f"{pluralize(len(spare), 'exposure')} in the log without a photo: {_join_first(spare)}. "
            "This does not change the positions of the photos."
        )
    if unusable := found.frames.filter(pc.invert(found.frames.column("usable"))):
        first = f"{unusable.column('image')[0]}: {unusable.column('problem')[0]}"
        yield f"{len(unusable)} of {found.frames.num_rows} photos are not usable, for example {first}"
    for note, records in group_notes(photos_with_notes(found, placed)).items():
        yield f"{pluralize(len(records), 'photo')}, such as {records[0].frame_id}: {note}"


def photos_with_notes(found: IngestTables, placed: GeoreferencedPhotos) -> list[PhotoRecord]:
    """The usable photos that have notes."""
    usable = found.frames.column("usable").to_pylist()
    return [record for record, is_usable in zip(placed.records, usable, strict=True) if is_usable and record.notes]


def _log_problems(placed: GeoreferencedPhotos, logs: Sequence[LogStreams]) -> Iterator[str]:
    with_images = {placed.logs[stamp.log_index].log.name for stamp in placed.stamps.values()}
    for streams in logs:
        losses = streams.log.possible_losses if placed.unplaced else streams.log.losses
        yield from (f"{streams.log.name}: {text}" for text in losses)
        needs_no_track = streams.log.lacks_unit or streams.log.name in with_images
        if streams.log.name not in placed.used and (streams.track or not needs_no_track):
            why = ": ".join(filter(None, ["no photo got a pose from it", placed.refusals.get(streams.log.name)]))
            if any(one.place and one.source == streams.log.name for some in placed.offers.values() for one in some):
                why = "other sources are more accurate"
            yield f"{streams.log.name} is not used: {why if streams.track else 'it has no positions'}"
    yield from placed.notes


def describe_position_sources(placed: GeoreferencedPhotos) -> Iterator[str]:
    """For each log of an autopilot that has placed photos, the source of its positions."""
    for streams in placed.logs:
        if streams.chosen and any(one.position.source == streams.log.name for one in placed.choices):
            name = PurePosixPath(streams.log.name).name
            yield f"the positions of {name} come from {streams.chosen.description}; see ingest.position_source"


def list_source_problems(logs: Sequence[LogStreams], preference: Preference) -> Iterator[str]:
    """Warnings about logs whose positions have another source than the best one, or than the user's."""
    chosen = [(streams.log.name, streams.chosen) for streams in logs if streams.chosen]
    yield from (f"{name}: {one.problem}, so {one.stream.stream} is used" for name, one in chosen if one.problem)
    if preference != "auto" and not chosen:
        yield "ingest.position_source is not used: no log has the fixes of an autopilot's receiver"


def _list_without_position(found: IngestTables) -> list[PhotoRecord]:
    """The usable photos that have their position only from the other photos."""
    rows = zip(found.records, found.frames.column("usable").to_pylist(), strict=True)
    return [record for record, usable in rows if usable and record.position is None and record.local_m is None]


def describe_placement(found: IngestTables, facts: IngestFacts) -> Iterator[str]:
    """Warnings about photos without positions, and about what places the map instead."""
    if without := _list_without_position(found):
        # Its first problem is that of the position. The advice after the colon is not needed any more.
        why = re.split("[:;] ", without[0].pose_problem)[0] or "no position"
        count = pluralize(len(without), "photo")
        yield f"{count} placed by the overlaps with other photos, for example {without[0].frame_id}: {why}"
    if not (placement := facts.placement):
        return
    if placement.by is PlacedBy.NOTHING:
        yield (
            "nothing places the map: it has a local frame and no unit. For metres, set refine.control_points or "
            "refine.distances (see docs/control_points.md)"
        )
    if placement.by is PlacedBy.POSITIONS:
        level, up = map(format_length, placement.noise_m)
        yield (
            f"the positions are too noisy to serve as priors ({level} horizontally, {up} in height). They only place "
            f"the map, and give its scale to {100.0 * placement.scale_sigma:.2g} %; control points do better"
        )
    by = "the logged attitudes" if placement.is_tilt_logged else "the cameras and the scene"
    if placement.by is PlacedBy.CONTROL_POINTS:
        if placement.in_row:
            yield f"the control points lie in a row, so across it the map is levelled by {by}"
        if placement.points < _CHECKING_POINTS:
            yield f"only {placement.points} control points place the map, so a wrong one may pass; add more"
    elif not placement.is_tilt_logged:
        yield f"the map is levelled by {by}, to about {placement.tilt_sigma_deg:.1f} deg"


def _describe_frame(found: IngestTables, facts: IngestFacts) -> str:
    if not (placement := facts.placement) or placement.by is PlacedBy.POSITIONS:
        return f"height datum {found.heights.source_datum}"
    if placement.by is PlacedBy.CONTROL_POINTS:
        return f"placed by {placement.points} control points"
    return "local frame in metres by known lengths" if facts.has_unit else "local frame without a unit"


def summary(found: IngestTables, facts: IngestFacts | None = None) -> str:
    """The summary line of the stage; `facts` are those after the orientation."""
    facts = facts or IngestFacts()
    positions = (
        found.frames.column("usable").to_pylist().count(True) if facts.placement else len(_list_without_position(found))
    )
    attitudes = facts.orientation.attitudes_from_photos if facts.orientation else 0
    usable = found.frames.column("usable").to_pylist()
    marked = sum(record.trust is PositionTrust.MARK for record in found.records)
    logged = sum(record.trust is PositionTrust.NAMED_FILE for record in found.records)
    sources = list(_count_position_sources(found))
    # The user's offset, for photos without a log. A clock that was matched to a log has its own sentence.
    own = (row for row in found.clocks.to_pylist() if row["clock_id"] == "photos" and not row["anchors"])
    stated_s = next((row["offset_s"] for row in own), 0.0)
    return (
        f"{usable.count(True)} of {len(usable)} photos usable, {pluralize(found.cameras.num_rows, 'camera')}, "
        + (f"{len(facts.sorties)} sorties, " if facts.sorties else "")
        + _describe_frame(found, facts)
        + (f", {marked} with RTK exposure marks" if marked else "")
        + (f", {logged} with poses from logs" if logged else "")
        + (f", {stated_s:+.1f} s added to the camera clock" if abs(stated_s) >= 1.0 else "")
        + (f", positions from {_join_first(sources)}" if sources and not facts.placement else "")
        + (f", {positions} with positions from the photos" if positions else "")
        + (f", {attitudes} with attitudes from the photos" if attitudes else "")
    )


def _describe_blended_days(frames: pa.Table) -> Iterator[str]:
    """At most one warning, for the table `frames`."""
    dated = frames.filter(frames["usable"]).select(["time", "east_m", "north_m"])
    dated = dated.filter(dated["time"].is_valid())
    times_ns = dated["time"].cast(pa.int64()).to_numpy()
    places_m = numpy_columns(dated, ("east_m", "north_m"))
    for start_ns in list_day_starts(times_ns.tolist())[1:]:
        is_earlier, is_later = times_ns <= start_ns - _WEEKS_NS, times_ns >= start_ns
        if is_earlier.any() and _are_near(places_m[is_earlier], places_m[is_later]):
            earlier = f"{pluralize(int(is_earlier.sum()), 'photo')} up to {format_day(int(times_ns[is_earlier].max()))}"
            yield (
                f"photos of the same ground are weeks apart: {earlier}, and {is_later.sum()} from "
                f"{format_day(start_ns)} on. The map blends these dates. Unless a clock is wrong, give each its own run"
            )
            return


def _are_near(earlier_m: Floats, later_m: Floats) -> bool:
    """Also true if these places (n, 2) are not known."""
    earlier_m, later_m = (some[np.isfinite(some).all(axis=1)] for some in (earlier_m, later_m))
    if not (len(earlier_m) and len(later_m)):
        return True
    step_m = max(np.median(KDTree(some).query(some, [2])[0]) for some in (earlier_m, later_m))
    return bool(np.min(KDTree(earlier_m).query(later_m)[0]) <= _NEAR_STEPS * step_m)
