"""Finds each photo in the logs, by its name or its time, and collects their offers."""

from __future__ import annotations

from collections import Counter, defaultdict
from collections.abc import Container, Mapping, Sequence
from dataclasses import dataclass, field, replace
from functools import partial
from itertools import compress
from pathlib import PurePosixPath
from typing import Any

import numpy as np

from epitransfer.pipeline.core.progress import format_length, pluralize
from epitransfer.pipeline.ingest.georeferencing.camera_clock import (
    STAMP_SIGMA_S,
    UTC_TIME_SOURCES,
    ClockEvidence,
    ClockMatch,
    PhotoTimes,
    find_unmatched_exposures,
    image_times,
    photo_times,
)
from epitransfer.pipeline.ingest.georeferencing.camera_pose import check_gimbal_against_mount
from epitransfer.pipeline.ingest.georeferencing.clock_choice import ClockChoice, choose_clock, list_logs_of_flight
from epitransfer.pipeline.ingest.georeferencing.clock_messages import (
    OpenClock,
    describe_clock,
    describe_doubt,
    name_owner,
)
from epitransfer.pipeline.ingest.georeferencing.clock_priors import ClockPrior, Expectation
from epitransfer.pipeline.ingest.georeferencing.clock_scores import (
    MARGIN,
    ClockCandidate,
    ClockSearch,
    list_pairs,
)
from epitransfer.pipeline.ingest.georeferencing.clock_steps import CountedEvent, find_clock_step, predict_offset
from epitransfer.pipeline.ingest.georeferencing.exposure_alignment import FEWEST_MATCHES
from epitransfer.pipeline.ingest.georeferencing.exposure_marks import apply_mark
from epitransfer.pipeline.ingest.georeferencing.lever_arms import PositionsOf
from epitransfer.pipeline.ingest.georeferencing.log_streams import LogStreams, select_gimbal
from epitransfer.pipeline.ingest.georeferencing.named_rows import find_rows
from epitransfer.pipeline.ingest.georeferencing.offer_checks import check_offers, check_same_site, find_far_tags
from epitransfer.pipeline.ingest.georeferencing.offers import Offer, offer_mark, offer_rows, offer_track
from epitransfer.pipeline.ingest.georeferencing.photo_motion import MOST_AGAINST_SWAY, LoggedPath, Steps
from epitransfer.pipeline.ingest.georeferencing.pose_choice import PoseChoice, build_record, choose_poses
from epitransfer.pipeline.ingest.georeferencing.sorties import (
    Sortie,
    SortieRule,
    find_sorties,
    number_photos,
    split_at_pauses,
)
from epitransfer.pipeline.ingest.georeferencing.stale_tags import (
    drop_first_fix,
    drop_position,
    drop_positions_without_fix,
    drop_stale_positions,
)
from epitransfer.pipeline.inputs.readers.photos.mrk import ExposureMark
from epitransfer.pipeline.inputs.readers.photos.photo_records import PhotoRecord

_FAR_TAG = "its position tag is far from the log at its time, so it may be of another camera or flight"
_WRONG_TAG = "its position tag is far from the log that the photos fit, so it is not used"
# The motion of photos cannot improve an offset with a smaller sigma.
_EXACT_S = 0.1
# A glitch spoils the photos within this time.
_GLITCH_NS = 10_000_000_000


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
    steps: Steps | None = None  # None if photos cannot be matched
    # Pairs of photos whose steps would decide their times, and are missing. The result is only final without them.
    unmeasured: list[tuple[str, str]] = field(default_factory=list)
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
        if names:
            log_ns = np.array([self.stamps[name].log_ns for name in names], np.int64) + streams.offsets.delay_ns
            match = replace(ClockMatch.at(log_ns, STAMP_SIGMA_S), offset_sigma_s=0.0)
            self._take_offers(names, streams, match, "log stamp")
            self._choose()

    def assign_sorties(self, rule: SortieRule) -> None:
        """Decides which photos belong together, from what the tags and the lists say."""
        timed = [choice.time is not choice.offers[0] for choice in self.choices if not choice.photo.image_problem]
        records = self.records
        if not all(timed):
            # The times of marks and lists are not on the clock of the camera.
            records = [replace(one, time=self.as_read[one.location].time or one.time) for one in records]
        self._number(find_sorties(records, rule))

    def split_sorties(self) -> None:
        """Once the logs have given all photos of a sortie their times, these show its landings."""
        logged = {one.photo.location: one.time.time for one in self.choices if one.time.place_timing}
        found = []
        for sortie in self.sorties:
            time_s = [time.timestamp() for one in sortie.photos if (time := logged.get(one.location))]
            found += split_at_pauses(sortie, np.array(time_s)) if len(time_s) == len(sortie.photos) else [sortie]
        if len(found) > len(self.sorties):
            self._number(found)

    def _number(self, sorties: Sequence[Sortie]) -> None:
        self.sorties = sorties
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
        paths = [LoggedPath(streams) for streams in self._list_timed_logs(group)]
        waiting = list(group)
        known: tuple[float, int] | None = None
        stated_s = None if self._is_offset_spent or group[0].location in self.marks else self.clock_offset_s
        reason = "no log covers its time" if self.clocks else ""
        while waiting and paths:
            photos = self._times(waiting)
            logs = [path.streams for path in paths]
            prior = ClockPrior.of(photos, stated_s, is_tested=self.steps is not None)
            if known:
                prior = prior.add(Expectation.of_other_log(known[0], np.abs(photos.time_ns - known[1]).max() / 1e9))
            search = partial(self._list_candidates, paths, prior, stated_s)
            candidates = search(photos, None)
            choice = choose_clock(candidates)
            self._ask_for_steps(photos, choice)
            self._note_refusals(photos, logs, candidates, prior)
            if choice and not self.unmeasured and (cut := find_clock_step(photos, choice, search)):
                self._assign_around_step(clock, photos, cut)
                return
            if choice is None or not choice.is_clear:
                left_open = OpenClock.of(photos, choice, prior)
                if len(waiting) == len(group):
                    self._refuse(clock, photos, left_open)
                reason = f"{left_open}; {left_open.remedy}"
                break
            best = choice.best
            self._is_offset_spent |= stated_s is not None and best.match.evidence is ClockEvidence.EVENTS
            if best.match.anchors and best.streams.clock:
                known = best.match.offset_s, int(photos.time_ns[np.argmax(best.covers)])
            chosen = list_logs_of_flight(best, candidates, logs)
            waiting = self._assign_flight(clock, photos, chosen, describe_doubt(photos, best, prior))
            if best.tags < 0.0:
                self._drop_tags([one.location for one in compress(photos.records, best.covers)])
            paths = [path for path in paths if all(path.streams is not one.streams for one in chosen)]
            reason = "no log covers its time"
        for record in waiting:
            self._mark_unplaced(record, reason)
        self._choose()

    def _list_candidates(
        self,
        paths: Sequence[LoggedPath],
        prior: ClockPrior,
        stated_s: float | None,
        photos: PhotoTimes,
        only: LogStreams | None,
    ) -> list[ClockCandidate]:
        found = []
        for path in (path for path in paths if only is None or path.streams is only):
            counted = predict_offset(photos, path.streams, self._counted)
            own = prior if path.streams.clock else ClockPrior()
            if len(photos.records) < FEWEST_MATCHES:
                # So few photos have no intervals that could confirm their counter.
                own, counted = own.add(counted), None
            found += ClockSearch(photos, path, own, counted, self.steps or {}).list_candidates(stated_s)
        return found

    def _note_refusals(
        self, photos: PhotoTimes, logs: Sequence[LogStreams], candidates: Sequence[ClockCandidate], prior: ClockPrior
    ) -> None:
        for streams in logs:
            alone = choose_clock([one for one in candidates if one.streams is streams])
            why = "another log fits better" if alone and alone.is_clear else str(OpenClock.of(photos, alone, prior))
            self.refusals.setdefault(streams.log.name, why)

    def _ask_for_steps(self, photos: PhotoTimes, choice: ClockChoice | None) -> None:
        """Unless they could neither overturn the choice nor improve its offset."""
        if self.steps is None or choice is None:
            return
        match = choice.best.match
        is_measured = match.evidence >= ClockEvidence.POSITIONS or match.offset_sigma_s < _EXACT_S
        if not (is_measured and min(choice.lead, choice.lead_over_none) > MARGIN + MOST_AGAINST_SWAY):
            self.unmeasured += [pair for pair in list_pairs(photos) if pair not in self.steps]

    def _refuse(self, clock: str, photos: PhotoTimes, left_open: OpenClock) -> None:
        """Raises an error, unless steps may still decide, or the photos can do without these logs."""
        first = photos.records[0]
        is_spare = all(one.log.repeats_tags for one in self.logs) and all(one.position for one in photos.records)
        # Frames of a video have their subtitles. Without them, other videos may work.
        has_own = (photos.from_log and not photos.from_video_date) or all(one.placed_by_log for one in photos.records)
        is_joined = (first.make, first.model) in {(one.make, one.model) for one in self.records if one.placed_by_log}
        if self.unmeasured or is_spare or has_own or is_joined:
            return
        if self.steps is None:
            left_open = replace(left_open, remedy=f"a run may decide by the photos. If not, {left_open.remedy}")
        raise left_open.to_error(clock, photos, self.logs)

    def _drop_tags(self, names: Sequence[str]) -> None:
        """Removes the positions that the chosen log refutes, if it has one for them."""
        for name in names:
            if self.as_read[name].position and any(one.log and one.place for one in self.offers[name]):
                self.as_read[name] = drop_position(self.as_read[name], _WRONG_TAG)

    def _list_timed_logs(self, group: Sequence[PhotoRecord]) -> list[LogStreams]:
        """Those in which the images of one clock may be found by their times."""
        logs = sorted((one for one in self.logs if one.track and not one.has_image_names), key=lambda one: one.log.name)
        if group[0].location not in self.stamps:
            return logs
        # Other recordings with images are those of other times, unless they have what this one lacks.
        is_whole = not any(record.pose_problem for record in group)
        numbers = {self.stamps[name].log_index for name in (self.stamps if is_whole else [group[0].location])}
        return [one for one in logs if all(one.log.name != self.logs[number].log.name for number in numbers)]

    def _assign_around_step(self, clock: str, photos: PhotoTimes, cut: int) -> None:
        """The photos before and after a clock was set have an offset each."""
        before, after = photos.records[cut - 1 : cut + 1]
        self.sound_clocks[
            f"the clock of the {name_owner(clock, photos)} was set between {before.frame_id} and {after.frame_id}"
        ] = None
        for side in sorted((photos.records[:cut], photos.records[cut:]), key=len, reverse=True):
            records = [self.by_location[record.location] for record in side]
            self.assign_by_clock(f"{clock} ({side[0].frame_id} to {side[-1].frame_id})", records)

    def _assign_flight(
        self, clock: str, photos: PhotoTimes, chosen: Sequence[ClockCandidate], doubt: str
    ) -> list[PhotoRecord]:
        """Takes the offers of each log of one flight; returns the photos that none of them covers."""
        names = [record.location for record in photos.records]
        strays = set(compress(names, chosen[0].strays))
        covered = set[str]()
        for one in chosen:
            streams, match = one.streams, replace(one.match, note=doubt)
            if not one.covers.any() and one is not chosen[0]:
                continue
            streams, of_gimbal = select_gimbal(streams, match.events if np.any(match.event >= 0) else None)
            if of_gimbal:
                self.notes[of_gimbal] = None
            if len(self.logs) > 1 + photos.from_log:
                match = replace(match, method=f"{PurePosixPath(streams.log.name).name}: {match.method}")
            self.clocks.append(_clock_row(clock, streams, match))
            if one is chosen[0] and (sentence := describe_clock(clock, photos, ClockCandidate(streams, match))):
                (self.notes if doubt else self.sound_clocks)[sentence] = None
            if match.events is not None and not photos.from_log and one is chosen[0]:
                for kind, texts in zip(("photos", "triggers"), find_unmatched_exposures(photos, match), strict=True):
                    self.unmatched_exposures[kind] += texts
            self._counted += CountedEvent.list_ends(photos, streams, match)
            covered |= self._take_offers(names, streams, match, "log clock", strays)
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

    def _take_offers(
        self,
        names: Sequence[str],
        streams: LogStreams,
        match: ClockMatch,
        time_source: str,
        strays: Container[str] = (),
    ) -> set[str]:
        """Returns the photos that are within the log, except the strays of another flight."""
        offered = zip(names, offer_track(streams, match, time_source), strict=True)
        offers = {name: one for name, one in offered if one and name not in strays}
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
    steps: Steps | None = None,
    sortie_rule: SortieRule = "auto",
) -> GeoreferencedPhotos:
    """Gives each photo the best time and pose of its tags, its mark and the logs; or the reason why it has none.

    With `steps`, the motion of the photos counts too. The result names the pairs that these lack.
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
        steps=steps,
    )
    for number, streams in enumerate(logs):
        if streams.track is not None:
            photos.assign_by_name(streams)
            photos.assign_by_stamp(number, streams)
    photos.assign_sorties(sortie_rule)
    # The times of many photos are the surest, and may decide those of a few.
    for clock, group in sorted(photos.list_clocks(), key=lambda clock: -len(clock[1])):
        photos.assign_by_clock(clock, group)
    if sortie_rule == "auto":
        photos.split_sorties()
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
