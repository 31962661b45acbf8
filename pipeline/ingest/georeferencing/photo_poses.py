"""Finds each photo in the logs, by its name or its time, and collects their offers."""

from __future__ import annotations

from collections import Counter, defaultdict
from collections.abc import Mapping, Sequence
from dataclasses import dataclass, field, replace
from pathlib import PurePosixPath
from typing import Any

import numpy as np

from epitransfer.pipeline.core.errors import MissingInformationError
from epitransfer.pipeline.core.geometry.arrays import Floats
from epitransfer.pipeline.core.geometry.poses import TAG_AGE_S
from epitransfer.pipeline.core.progress import format_length, pluralize
from epitransfer.pipeline.ingest.georeferencing.camera_clock import (
    ROUGH_OFFSET_S,
    STAMP_SIGMA_S,
    UTC_TIME_SOURCES,
    ClockEvidence,
    ClockMatch,
    PhotoTimes,
    expect_offset,
    find_clock_matches,
    find_unmatched_exposures,
    format_time_span,
    guess_time_zones,
    image_times,
    is_rough,
    is_time_zone,
    photo_times,
)
from epitransfer.pipeline.ingest.georeferencing.camera_pose import check_gimbal_against_mount
from epitransfer.pipeline.ingest.georeferencing.clock_choice import (
    ClockCandidate,
    ClockChoice,
    choose_clock,
    describe_clock,
    name_owner,
    select_tested,
)
from epitransfer.pipeline.ingest.georeferencing.clock_steps import (
    FEWEST_FOR_NEW_CLOCK,
    CountedEvent,
    find_clock_restart,
    find_clock_step,
    predict_offset,
)
from epitransfer.pipeline.ingest.georeferencing.clock_tests import (
    PairRays,
    can_test_clock,
    hides_clock_error,
    measure_pair_errors,
    refine_clock_offset,
)
from epitransfer.pipeline.ingest.georeferencing.exposure_marks import apply_mark
from epitransfer.pipeline.ingest.georeferencing.lever_arms import PositionsOf
from epitransfer.pipeline.ingest.georeferencing.log_streams import LogStreams, select_gimbal
from epitransfer.pipeline.ingest.georeferencing.named_rows import find_rows
from epitransfer.pipeline.ingest.georeferencing.offer_checks import check_offers, check_same_site, find_far_tags
from epitransfer.pipeline.ingest.georeferencing.offers import Offer, offer_mark, offer_rows, offer_track
from epitransfer.pipeline.ingest.georeferencing.pose_choice import PoseChoice, build_record, choose_poses
from epitransfer.pipeline.ingest.georeferencing.sorties import Sortie, SortieRule, find_sorties, number_photos
from epitransfer.pipeline.ingest.georeferencing.stale_tags import (
    drop_first_fix,
    drop_positions_without_fix,
    drop_stale_positions,
)
from epitransfer.pipeline.inputs.readers.photos.mrk import ExposureMark
from epitransfer.pipeline.inputs.readers.photos.photo_records import PhotoRecord

# A camera's clock drifts less between the flights of a card.
_SAME_CLOCK_S = 10.0
# A share of the photos of one clock.
_FEW_PHOTOS = 0.25
_FAR_TAG = "its position tag is far from the log at its time, so it may be of another camera or flight"
# An offset in whole seconds is right if the photos agree with it within one.
_RIGHT_OFFSET_S = 1.0
# Where they cannot show that, it has this sigma.
_ROUGH_SIGMA_S = ROUGH_OFFSET_S / 3.0
# A glitch spoils the photos within this time.
_GLITCH_NS = 10_000_000_000

PhotoMatches = Mapping[tuple[str, ...], Sequence[PairRays]]
"""The matches among some photos in order of time, by their locations."""


@dataclass(frozen=True, slots=True)
class LogStamp:
    """The time of an image that comes from a log."""

    log_index: int
    log_ns: int  # time on that log's clock


@dataclass(slots=True)
class GeoreferencedPhotos:
    """Photos with the poses of the logs, and how their clocks were matched."""

    by_location: dict[str, PhotoRecord]  # with the best of the offers so far
    logs: Sequence[LogStreams]
    stamps: Mapping[str, LogStamp]  # times of images that come from a log, by location
    clock_offset_s: float | None  # from the user
    clocks: list[Mapping[str, Any]] = field(default_factory=list)  # rows of the table `clocks` for the cameras
    notes: dict[str, None] = field(default_factory=dict)
    # Exposures without a photo and photos without a file, for the manifest
    unmatched_exposures: dict[str, list[str]] = field(default_factory=lambda: defaultdict(list))
    used: set[str] = field(default_factory=set)  # logs that gave an image a pose
    marks: Mapping[str, ExposureMark] = field(default_factory=dict)  # by location of the photo
    unplaced: set[str] = field(default_factory=set)  # photos whose problem says why no log placed them
    sound_clocks: dict[str, None] = field(default_factory=dict)  # a sentence on each; `notes` has the doubtful ones
    positions_of: PositionsOf = "auto"
    as_read: dict[str, PhotoRecord] = field(default_factory=dict)
    offers: dict[str, list[Offer]] = field(default_factory=lambda: defaultdict(list))  # beside the tags
    choices: Sequence[PoseChoice] = ()
    refusals: dict[str, str] = field(default_factory=dict)  # why a log does not fit the photos
    matches: PhotoMatches | None = None  # None if photos cannot be matched
    # Photos whose matches would decide their times, and are missing. The result is only final without such photos.
    unmatched: list[PhotoTimes] = field(default_factory=list)
    sorties: Sequence[Sortie] = ()
    _is_offset_spent: bool = False  # Whether events show that the user's offset is that of one of the clocks so far
    _counted: list[CountedEvent] = field(default_factory=list)

    def __post_init__(self) -> None:
        if not self.as_read:
            self.as_read = dict(self.by_location)
            for name in self.marks.keys() & self.as_read.keys():
                self.offers[name].append(offer_mark(self.as_read[name], self.marks[name]))
            self._choose()

    @property
    def records(self) -> list[PhotoRecord]:
        """The photos in the given order."""
        return list(self.by_location.values())

    def _choose(self) -> None:
        offers = [self.offers[name] for name in self.as_read]
        self.choices = choose_poses(list(self.as_read.values()), offers, self.positions_of)
        self.by_location |= {one.photo.location: build_record(one, self.clock_offset_s or 0.0) for one in self.choices}
        self.used = {part.source for one in self.choices for part in (one.time, one.position, one.attitude) if part.log}
        lacking = (one.location for one in self.records if one.pose_problem and not one.placed_by_log)
        self.unplaced = {name for name in lacking if any(one.log for one in self.offers[name])}

    def assign_by_name(self, streams: LogStreams) -> None:
        """Takes the offers of a list that names the images."""
        if streams.track is None or not streams.track.image_names:
            return
        pairs = []
        lists = [one.log.location for one in self.logs if one.has_image_names]
        rows, ambiguity = find_rows(list(self.as_read), streams.track.image_names, streams.log.location, lists)
        if ambiguity:
            self.notes[ambiguity] = None
        for name, offer in offer_rows(streams, rows, self.as_read, self.clock_offset_s or 0.0).items():
            self.offers[name].append(offer)
            if (tagged := self.as_read[name].position) and offer.place and offer.place.position:
                pairs.append((tagged, offer.place.position))
        check_same_site(pairs, streams.log.name)
        self._choose()

    def assign_by_stamp(self, number: int, streams: LogStreams) -> None:
        """Takes the offers of a log for its own images."""
        names = [name for name, stamp in self.stamps.items() if stamp.log_index == number and name in self.as_read]
        if count := len(names):
            log_ns = np.array([self.stamps[name].log_ns for name in names], np.int64) + streams.offsets.delay_ns
            match = ClockMatch(log_ns, np.full(count, STAMP_SIGMA_S), np.full(count, -1), ("",) * count, "", 0.0, 0.0)
            self._take_offers(names, streams, match, "log stamp")
            self._choose()

    def assign_sorties(self, rule: SortieRule) -> None:
        """Decides which photos belong together, from what the tags and the lists say."""
        timed = [choice.time is not choice.offers[0] for choice in self.choices if not choice.photo.image_problem]
        records = self.records
        if not all(timed):
            # The times of marks and lists are not on the clock of the camera.
            records = [replace(one, time=self.as_read[one.location].time or one.time) for one in records]
        self.sorties = find_sorties(records, rule)
        self.as_read = {one.location: one for one in number_photos(list(self.as_read.values()), self.sorties)}
        self._choose()

    def list_clocks(self) -> list[tuple[str, list[PhotoRecord]]]:
        """The name and the images of each clock: that of a camera, of its marks, or of the log they come from."""
        groups: dict[tuple[str, int], list[PhotoRecord]] = defaultdict(list)
        for sortie in self.sorties or find_sorties(self.records):
            for record in (self.by_location[photo.location] for photo in sortie.photos):
                # Nothing improves a whole pose in a local frame.
                if record.local_m and not record.pose_problem:
                    continue
                if stamp := self.stamps.get(record.location):
                    groups[
                        f"images of {PurePosixPath(self._source(record).log.location).name}", stamp.log_index
                    ].append(record)
                elif record.location in self.marks:
                    groups["photos with .MRK times", sortie.clock].append(record)
                elif self.as_read[record.location].time is not None:
                    groups[f"photos {sortie.model}".strip(), sortie.clock].append(record)
        counts = Counter(name for name, _ in groups)
        return [
            (name if counts[name] == 1 else f"{name} (sortie {photos[0].sortie})", photos)
            for (name, _), photos in groups.items()
        ]

    def assign_by_clock(self, clock: str, group: Sequence[PhotoRecord]) -> None:
        """Takes offers for images of one clock, flight by flight. Raises an error if no log clearly fits a camera."""
        stamped = group[0].location in self.stamps
        logs = self._list_timed_logs(group)
        waiting = list(group)
        refused: list[str] = []
        ambiguity = ""
        known: ClockCandidate | None = None
        given_s = None if self._is_offset_spent else self.clock_offset_s
        while waiting and logs:
            photos = self._times(waiting)
            # The user's offset does not apply to a video clock that counts from the start of the video, nor to marks.
            stated_s = None if photos.from_marks or (photos.from_log and not photos.is_utc) else given_s
            known_s = known.match.offset_s if known else None
            candidates, refused = self._find_candidates(photos, logs, stated_s, known_s)
            candidates = _drop_other_clocks(known, candidates)
            choice = self._choose_clock(photos, candidates, logs, expect_offset(photos, stated_s, known_s))
            best = choice.chosen[0] if choice.chosen else None
            if cut := _find_cut(photos, logs, best):
                self._assign_around_step(clock, photos, cut)
                return
            if best is None:
                ambiguity = choice.reason
                break
            chosen = [self._test_offset(photos, one, stated_s) for one in choice.chosen]
            if ambiguity := self._describe_guess(chosen[0]):
                break
            self._is_offset_spent |= stated_s is not None and best.match.evidence is ClockEvidence.EVENTS
            doubts = [choice.reason] if choice.reason else []
            if known and not _keeps_clock(known, best):
                differ = f"{best.log_name} disagrees with {known.log_name} ({known.match.offset_s:+.1f} s)"
                doubts.append(f"{differ}: unless the clock was set between them, leave out the log of another flight")
            known = best if best.match.anchors and best.streams.clock else known
            waiting = self._assign_flight(clock, photos, chosen, doubts)
            logs = [streams for streams in logs if all(streams is not one.streams for one in choice.chosen)]
        refused = [ambiguity] if ambiguity else refused
        is_spare = all(one.log.repeats_tags for one in self.logs) and all(one.position for one in group)
        if (
            refused
            and len(waiting) == len(group)
            and not (stamped or is_spare or all(one.placed_by_log for one in group))
        ):
            self._refuse(clock, group, refused)
        # Frames of one video without a matching log are no error, because other videos may work.
        reason = "; ".join(refused) if stamped or ambiguity or len(waiting) == len(group) else ""
        for record in waiting:
            self._mark_unplaced(record, reason or ("no log covers its time" if self.clocks else ""))
        self._choose()

    def _refuse(self, clock: str, group: Sequence[PhotoRecord], refused: Sequence[str]) -> None:
        """Raises an error, unless matches may still decide, or a log has placed other photos of this model."""
        models = {(one.make, one.model) for one in self.records if one.placed_by_log}
        if not self.unmatched and (group[0].make, group[0].model) not in models:
            raise _clock_mismatch_error(clock, self._times(group).records, self.logs, refused)

    def _list_timed_logs(self, group: Sequence[PhotoRecord]) -> list[LogStreams]:
        """Those in which the images of one clock may be found by their times."""
        logs = sorted((one for one in self.logs if one.track and not one.has_image_names), key=lambda one: one.log.name)
        if group[0].location not in self.stamps:
            return logs
        # Other recordings with images are those of other times, unless they have what this one lacks.
        is_whole = not any(record.pose_problem for record in group)
        numbers = {self.stamps[name].log_index for name in (self.stamps if is_whole else [group[0].location])}
        return [one for one in logs if all(one.log.name != self.logs[number].log.name for number in numbers)]

    def _find_candidates(
        self, photos: PhotoTimes, logs: Sequence[LogStreams], stated_s: float | None, known_s: float | None
    ) -> tuple[list[ClockCandidate], list[str]]:
        """All ways in which the photos fit the logs, and why each other log does not fit."""
        candidates = []
        refused = []
        for streams in logs:
            by_counter_s = predict_offset(photos, streams, self._counted)
            found = find_clock_matches(photos, streams, stated_s, known_s if by_counter_s is None else by_counter_s)
            if isinstance(found, str):
                refused.append(f"{streams.log.name}: {found}")
                self.refusals.setdefault(streams.log.name, found)
            else:
                candidates += [ClockCandidate(streams, match) for match in found]
        if known_s is None:
            refused += [f"{one.log_name}: it fits only a few photos" for one in candidates if _may_be_chance(one)]
            candidates = [one for one in candidates if not _may_be_chance(one)]
        if candidates or stated_s is not None or known_s is not None:
            return candidates, refused
        guesses = [
            ClockCandidate(streams, self._correct_clock(photos, streams, match))
            for streams in logs
            for match in guess_time_zones(photos, streams)
        ]
        return select_tested(guesses), refused

    def _assign_around_step(self, clock: str, photos: PhotoTimes, cut: int) -> None:
        """The photos before and after a clock was set have an offset each."""
        before, after = photos.records[cut - 1 : cut + 1]
        self.sound_clocks[
            f"the clock of the {name_owner(clock, photos)} was set between {before.frame_id} and {after.frame_id}"
        ] = None
        for side in sorted((photos.records[:cut], photos.records[cut:]), key=len, reverse=True):
            records = [self.by_location[record.location] for record in side]
            self.assign_by_clock(f"{clock} ({side[0].frame_id} to {side[-1].frame_id})", records)

    def _choose_clock(
        self,
        photos: PhotoTimes,
        candidates: Sequence[ClockCandidate],
        logs: Sequence[LogStreams],
        expected: tuple[float, float] | None,
    ) -> ClockChoice:
        if not candidates:
            return ClockChoice(())
        choice = choose_clock(photos, candidates, logs, expected)
        if not choice.has_rivals or self.matches is None or (pairs := self._find_matches(photos)) is None:
            return choice

        def measure(_: PhotoTimes, rivals: Sequence[ClockCandidate]) -> Floats:
            return np.array([measure_pair_errors(pairs, rival.streams, rival.match) for rival in rivals])

        return choose_clock(photos, candidates, logs, expected, measure)

    def _test_offset(self, photos: PhotoTimes, one: ClockCandidate, stated_s: float | None) -> ClockCandidate:
        """The content of the photos corrects an offset that neither events nor positions confirm."""
        match = one.match
        if match.evidence is ClockEvidence.POSITIONS and not photos.from_log and hides_clock_error(one.streams, match):
            return replace(one, match=replace(match, hidden_s=TAG_AGE_S))
        if match.anchors or photos.from_log or not (stated_s is None or is_rough(photos, stated_s)):
            return one
        streams = select_gimbal(one.streams, None)[0]
        corrected = self._correct_clock(photos, streams, match)
        if stated_s is None or is_time_zone(photos, stated_s):
            return replace(one, match=corrected)
        if not corrected.anchors and hides_clock_error(streams, match):
            return replace(one, match=replace(match, hidden_s=_ROUGH_SIGMA_S))
        return one if abs(corrected.offset_s - match.offset_s) <= _RIGHT_OFFSET_S else replace(one, match=corrected)

    def _describe_guess(self, one: ClockCandidate) -> str:
        """Why the time zone alone must not place the photos; or empty."""
        if not one.match.is_guess or not hides_clock_error(one.streams, one.match):
            return ""
        untried = (
            "" if self.matches is not None else "; a run also compares the content of the photos, which may decide"
        )
        return (
            f"{one.log_name}: nothing shows the seconds of the camera's clock, and the flight goes one way, so each "
            f"second would shift the map. Photograph a clock that shows UTC, and give the difference with decimals as "
            f"ingest.clock_offset_s; it is near {one.match.offset_s:.1f}{untried}"
        )

    def _correct_clock(self, photos: PhotoTimes, streams: LogStreams, match: ClockMatch) -> ClockMatch:
        if self.matches is None or not can_test_clock(streams, match):
            return match
        return refine_clock_offset(self._find_matches(photos) or (), streams, match)

    def _find_matches(self, photos: PhotoTimes) -> Sequence[PairRays] | None:
        pairs = (self.matches or {}).get(list_locations(photos))
        if pairs is None:
            self.unmatched.append(photos)
        return pairs

    def _assign_flight(
        self, clock: str, photos: PhotoTimes, chosen: Sequence[ClockCandidate], doubts: Sequence[str]
    ) -> list[PhotoRecord]:
        """Takes the offers of each log of one flight; returns the photos that none of them covers."""
        names = [record.location for record in photos.records]
        covered = set[str]()
        for one in chosen:
            streams, match = one.streams, one.match
            if not one.covers.any() and one is not chosen[0]:
                continue
            streams, doubt = select_gimbal(streams, match.events if np.any(match.event >= 0) else None)
            if doubt:
                self.notes[doubt] = None
            if len(self.logs) > 1 + photos.from_log:
                match = replace(match, method=f"{PurePosixPath(streams.log.name).name}: {match.method}")
            self.clocks.append(_clock_row(clock, streams, match))
            used = ClockCandidate(streams, match)
            if all_doubts := [*(doubts if one is chosen[0] else ()), *filter(None, [match.note])]:
                self.notes[describe_clock(clock, photos, used, all_doubts)] = None
            elif one is chosen[0] and (sentence := describe_clock(clock, photos, used)):
                self.sound_clocks[sentence] = None
            if match.events is not None and not photos.from_log and one is chosen[0]:
                for kind, texts in zip(("photos", "triggers"), find_unmatched_exposures(photos, match), strict=True):
                    self.unmatched_exposures[kind] += texts
            self._counted += CountedEvent.list_ends(photos, streams, match)
            covered |= self._take_offers(names, streams, match, "log clock")
        return [record for record in photos.records if record.location not in covered]

    def mark_unnamed(self) -> None:
        """Marks the remaining photos without a time, or that are missing in a log of named images."""
        named = [streams.log.name for streams in self.logs if streams.has_image_names]
        for record in list(self.by_location.values()):
            timeless = record.time is None and record.location not in self.stamps
            if timeless and not named and any(streams.track for streams in self.logs):
                reason = "the photo has no time: use the original file, or add the time (UTC) to its name"
                self._mark_unplaced(record, f"{reason}, as in 20240601_081203Z.jpg")
            if named and not record.placed_by_log and record.location not in self.unplaced:
                self._mark_unplaced(record, f"{named[0]} has no entry for this photo, or several")
        self._choose()

    def _times(self, records: Sequence[PhotoRecord]) -> PhotoTimes:
        if records[0].location not in self.stamps:
            # With the best position so far, but on the clock of the camera or of the marks.
            clocks = [apply_mark(self.as_read[one.location], self.marks.get(one.location)) for one in records]
            both = zip(records, clocks, strict=True)
            return photo_times([replace(one, time=own.time, time_source=own.time_source) for one, own in both])
        return image_times(records, self._source(records[0]), [self.stamps[r.location].log_ns for r in records])

    def _source(self, image: PhotoRecord) -> LogStreams:
        """The log that an image comes from."""
        return self.logs[self.stamps[image.location].log_index]

    def _take_offers(self, names: Sequence[str], streams: LogStreams, match: ClockMatch, time_source: str) -> set[str]:
        """Returns the photos that are within the log."""
        offers = {name: one for name, one in zip(names, offer_track(streams, match, time_source), strict=True) if one}
        for name, offer in offers.items():
            self.offers[name].append(offer)
        self.notes |= dict.fromkeys(check_gimbal_against_mount(streams, match.log_ns))
        glitches = streams.chosen.glitches if streams.chosen else ()
        if near := [(size_m, at_ns) for at_ns, size_m in glitches if np.abs(match.log_ns - at_ns).min() < _GLITCH_NS]:
            size_m, at_ns = max(near)
            photo = self.as_read[names[int(np.argmin(np.abs(match.log_ns - at_ns)))]].frame_id
            jumps = f"the fixes jump {pluralize(len(near), 'time')} against the filter, by {format_length(size_m)}"
            self.notes[f"{streams.log.name}: a glitch of the receiver: {jumps} near {photo}"] = None
        return set(offers)

    def _mark_unplaced(self, record: PhotoRecord, reason: str) -> None:
        """Notes why no log has a pose for this photo, if the photo has none of its own."""
        if record.pose_problem and reason:
            self.offers[record.location].append(Offer("", self.logs[0], reason))


def georeference(
    records: Sequence[PhotoRecord],
    logs: Sequence[LogStreams],
    stamps: Mapping[str, LogStamp],
    clock_offset_s: float | None = None,
    marks: Mapping[str, ExposureMark] | None = None,
    positions_of: PositionsOf = "auto",
    matches: PhotoMatches | None = None,
    sortie_rule: SortieRule = "auto",
) -> GeoreferencedPhotos:
    """Gives each photo the best time and pose of its tags, its mark and the logs; or the reason why it has none.

    With `matches`, the content of the photos decides doubtful times. The result names the photos that these lack.
    """
    records = drop_positions_without_fix(records)
    if any(streams.track and not streams.has_image_names for streams in logs):
        records = drop_stale_positions(records)
    else:
        records = drop_first_fix(records)
    by_location = {record.location: record for record in records}
    if clock_offset_s is not None and not any(record.time_source in UTC_TIME_SOURCES for record in records):
        # The camera and the app are in one time zone.
        logs = [streams.with_zone(clock_offset_s) for streams in logs]
    photos = GeoreferencedPhotos(
        by_location,
        logs,
        stamps,
        clock_offset_s,
        marks=marks or {},
        positions_of=positions_of,
        matches=matches,
    )
    for number, streams in enumerate(logs):
        if streams.track is not None:
            photos.assign_by_name(streams)
            photos.assign_by_stamp(number, streams)
    photos.assign_sorties(sortie_rule)
    # The times of many photos are the surest, and may decide those of a few.
    for clock, group in sorted(photos.list_clocks(), key=lambda clock: -len(clock[1])):
        photos.assign_by_clock(clock, group)
    photos.mark_unnamed()
    choices = [one for one in photos.choices if not one.photo.image_problem]
    photos.notes |= dict.fromkeys(check_offers(choices))
    for name in find_far_tags(choices):
        photos.by_location[name] = _doubt_place(photos.by_location[name], photos.as_read[name])
    if positions_of != "auto" and not any(one.is_processed for some in photos.offers.values() for one in some):
        photos.notes["ingest.positions_of is not used: no list and no PPK solution has these photos"] = None
    return photos


def _doubt_place(placed: PhotoRecord, as_read: PhotoRecord) -> PhotoRecord:
    """A photo whose tag is far from the log. Without a camera event, either may be wrong, so its matches place it."""
    if placed.time_source != "log event":
        placed = replace(as_read.without_position(), pose_problem=_FAR_TAG)
    return replace(placed, notes=(*placed.notes, _FAR_TAG))


def list_locations(photos: PhotoTimes) -> tuple[str, ...]:
    """Their key in `PhotoMatches`."""
    return tuple(record.location for record in photos.records)


def _find_cut(photos: PhotoTimes, logs: Sequence[LogStreams], best: ClockCandidate | None) -> int | None:
    """The first photo after the clock was set, if it was."""
    if best is None or best.match.evidence < ClockEvidence.EVENTS:
        return find_clock_step(photos, logs, None)
    return find_clock_step(photos, [best.streams], best.match) or find_clock_restart(photos, logs, best)


def _may_be_chance(one: ClockCandidate) -> bool:
    """A few test shots on the ground fit some photos of any flight."""
    is_weak = one.match.evidence is ClockEvidence.EVENTS and one.match.anchors < FEWEST_FOR_NEW_CLOCK
    return is_weak and bool(np.mean(one.covers) < _FEW_PHOTOS)


def _drop_other_clocks(known: ClockCandidate | None, candidates: Sequence[ClockCandidate]) -> list[ClockCandidate]:
    """Leaves out offsets that differ from that of another flight, unless many photos show that the clock was set."""
    same = [one for one in candidates if _keeps_clock(known, one)]
    if any(one.match.anchors for one in same):
        return same
    return [one for one in candidates if one in same or one.match.anchors >= FEWEST_FOR_NEW_CLOCK]


def _keeps_clock(known: ClockCandidate | None, found: ClockCandidate) -> bool:
    """Whether the camera's clock has the same offset to UTC as in another flight, as far as that is known."""
    if known is None or found.streams.clock is None:
        return True
    return abs(found.match.offset_s - known.match.offset_s) < _SAME_CLOCK_S


def _clock_row(clock: str, streams: LogStreams, match: ClockMatch) -> dict[str, Any]:
    against = "UTC" if streams.clock is not None else "the log's boot"
    return {
        "clock_id": clock,
        "source": clock.partition(" ")[0],
        "method": f"{match.method}; offset to {against}",
        "offset_s": match.offset_s,
        "sigma_s": match.offset_sigma_s,
        "drift_ppm": 1e6 * match.drift,
        "residual_s": match.residual_s,
        "anchors": match.anchors,
        "problem": match.note,
    }


def _clock_mismatch_error(
    clock: str, group: Sequence[PhotoRecord], logs: Sequence[LogStreams], refused: Sequence[str]
) -> MissingInformationError:
    photos = photo_times(group)
    zone = photos.records[0].time_source if photos.is_utc else "EXIF, no time zone"
    found = [f"{len(group)} {clock}, {format_time_span(*photos.time_ns[[0, -1]].tolist())} ({zone})"]
    for streams in logs:
        if streams.track is not None:
            first_ns, last_ns = streams.utc_from_log(streams.track.time_ns[[0, -1]]).tolist()
            span = f"{format_time_span(first_ns, last_ns)} ({streams.log.time_base.source or 'UTC'})"
            if streams.clock is None:
                span = f"{(last_ns - first_ns) / 1e9:.1f} s on a clock without UTC"
            found.append("; ".join([f"{streams.log.name}, {span}", *streams.log.possible_losses]))
    return MissingInformationError(
        "E-CLOCK-02",
        "the photo times cannot be matched to the log",
        found="; ".join(found),
        expected="camera events in the log, positions in the photos, or the offset to UTC in ingest.clock_offset_s",
        hint="; ".join(refused),
    )
