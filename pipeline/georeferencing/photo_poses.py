"""Gives each photo its time and pose from the logs."""

from __future__ import annotations

from collections import defaultdict
from collections.abc import Callable, Collection, Iterable, Mapping, Sequence
from dataclasses import dataclass, field, replace
from datetime import timedelta
from pathlib import PurePosixPath
from typing import Any

import numpy as np

from pipeline.engine.errors import InputError, MissingInformationError
from pipeline.geodesy.vertical_datums import ELLIPSOIDAL
from pipeline.geometry.arrays import Floats
from pipeline.geometry.poses import LEVER_SIGMA_M
from pipeline.geometry.rotations import ENU_FROM_NED, FRD_FROM_RDF, rotation_from_quaternion
from pipeline.georeferencing.camera_clock import (
    ClockMatch,
    PhotoTimes,
    expect_offset,
    find_clock_matches,
    find_unmatched_exposures,
    format_time_span,
    image_times,
    photo_times,
)
from pipeline.georeferencing.camera_pose import CameraPoses, camera_poses, photo_attitude
from pipeline.georeferencing.clock_choice import ClockCandidate, PairErrors, choose_clock, describe_clock
from pipeline.georeferencing.exposure_marks import apply_mark
from pipeline.georeferencing.log_streams import LogStreams, select_gimbal
from pipeline.georeferencing.photo_sets import distance_m
from pipeline.readers.files import ImageNames
from pipeline.readers.flight_log import Nanoseconds, PositionStream
from pipeline.readers.photos.dji_tags import RTK_FIXED, PhotoPosition, PositionAccuracy, PositionTrust
from pipeline.readers.photos.mrk import ExposureMark
from pipeline.readers.photos.photo_records import PhotoRecord
from pipeline.readers.photos.pose_accuracy import LoggedSigmas

# Images in a log have exact times on the clock of its poses.
_STAMP_SIGMA_S = 0.001
# Sigma of a lever arm on each axis, if a tape has measured it.
_MEASURED_LEVER_SIGMA_M = 0.02
# No receiver and no change of datum explains a larger distance between a list of positions and the tags.
_OTHER_PLACE_M = 1000.0
# A camera's clock drifts less between the flights of a card. It may be set anew, but only many photos can show that.
_SAME_CLOCK_S, _FEWEST_FOR_NEW_CLOCK = 10.0, 8
_UNPLACED = "not placed by the log"
_NO_ATTITUDE = (
    "has its position, but neither it nor the photo has the attitude of the camera: add the columns yaw_deg, "
    "pitch_deg, roll_deg (conventions: docs/conventions.md), or use original photos with their tags"
)


@dataclass(frozen=True, slots=True)
class LogStamp:
    """The time of an image that comes from a log."""

    log_index: int
    log_ns: int  # time on that log's clock


@dataclass(frozen=True, slots=True)
class _TimeErrors:
    """Sigmas of k exposure times on the clock of a log; see `ClockMatch`."""

    sigma_s: Floats
    own_s: float = np.inf
    lag_sigma_s: Floats | float = 0.0

    @property
    def independent_s(self) -> Floats:
        """(k,) of the part that differs from photo to photo."""
        return np.minimum(self.own_s, self.sigma_s)

    @property
    def constant_s(self) -> Floats:
        """(k,) of the part that all photos share."""
        return np.sqrt(self.sigma_s**2 - self.independent_s**2 + self.lag_sigma_s**2)


@dataclass(slots=True)
class GeoreferencedPhotos:
    """Photos with the poses of the logs, and how their clocks were matched."""

    by_location: dict[str, PhotoRecord]
    logs: Sequence[LogStreams]
    stamps: Mapping[str, LogStamp]  # times of images that come from a log, by location
    clock_offset_s: float | None  # from the user
    # Corrects an offset that neither the user, nor events, nor positions confirm
    correct_clock: Callable[[PhotoTimes, LogStreams, ClockMatch], ClockMatch] | None = None
    clocks: list[Mapping[str, Any]] = field(default_factory=list)  # rows of the table `clocks` for the cameras
    notes: dict[str, None] = field(default_factory=dict)
    # Exposures without a photo and photos without a file, for the manifest
    unmatched_exposures: dict[str, list[str]] = field(default_factory=lambda: defaultdict(list))
    used: set[str] = field(default_factory=set)  # logs that gave an image a pose
    marks: Mapping[str, ExposureMark] = field(default_factory=dict)  # by location of the photo
    unplaced: set[str] = field(default_factory=set)  # photos whose problem says why no log placed them
    pair_errors: PairErrors | None = None  # Decides between logs or offsets that fit equally well
    sound_clocks: dict[str, None] = field(default_factory=dict)  # a sentence on each; `notes` has the doubtful ones

    @property
    def records(self) -> list[PhotoRecord]:
        """The photos in the given order."""
        return list(self.by_location.values())

    def assign_by_name(self, streams: LogStreams) -> None:
        """Assigns poses that belong to named images."""
        stream, source = streams.track, f"{streams.log.format_name}: {streams.track and streams.track.stream}"
        if stream is None or not stream.image_names:
            return
        rotations = np.full((len(stream.image_names), 3, 3), np.nan)
        if streams.local is not None:
            rotations = streams.up_from_local @ rotation_from_quaternion(streams.local.q_wxyz)
        elif streams.gimbal is not None:
            rotations = ENU_FROM_NED @ rotation_from_quaternion(streams.gimbal.q_wxyz) @ FRD_FROM_RDF
        rows = _row_by_location(self.by_location, stream.image_names)
        tagged = [self.by_location[location] for location in rows]
        for location, row in rows.items():
            record = self.by_location[location]
            if np.all(np.isfinite(rotations[row])):
                record = replace(record, attitude=photo_attitude(rotations[row], source))
            elif streams.local is not None:
                continue
            if streams.local is not None:
                x, y, z = (streams.up_from_local @ streams.local.position_m[row]).tolist()
                record = replace(record, local_m=(x, y, z), position=None, local_sigma_m=streams.local_sigma_m(row))
            elif streams.positions is not None:
                record = self._with_geodetic(record, streams, source, streams.positions, row)
            time_source = f"log name, {record.time_source}" if record.time else "log name"
            problem = "" if record.attitude else f"{streams.log.name} {_NO_ATTITUDE}"
            self.by_location[location] = replace(
                record, time_source=time_source, pose_problem=problem, placed_by_log=True, constant_attitude=""
            )
            self.used.add(streams.log.name)
        self._check_against_tags(tagged, streams.log.name)

    def _check_against_tags(self, tagged: Sequence[PhotoRecord], where: str) -> None:
        """Refuses a list of positions at another place than the photos' own, unless these may be the wrong ones."""
        pairs = [(r.position, new) for r in tagged if r.position and (new := self.by_location[r.location].position)]
        far = [pair for pair in pairs if distance_m(*pair) > _OTHER_PLACE_M]
        if not far:
            return
        own, listed = (np.array([place.latitude_deg, place.longitude_deg]) for place in far[0])
        found = (
            f"{len(far)} of {len(pairs)} positions are far from those in the photos, such as {listed[0]:.5f}, "
            f"{listed[1]:.5f} instead of {own[0]:.5f}, {own[1]:.5f} (latitude, longitude)"
        )
        # Cameras may repeat an old fix, or write the wrong hemisphere.
        is_stale = len(far) > 1 and len({place for place, _ in far}) == 1
        if 2 * len(far) <= len(pairs) or is_stale or np.allclose(np.abs(own), np.abs(listed), atol=0.01):
            self.notes[f"{where}: {found}. The file is used"] = None
            return
        raise InputError(
            "E-SITE-02", "the list of positions does not fit the photos", where=where, found=found,
            expected="positions within 1 km of the photos' own",
            hint="check whether x and y (or latitude and longitude) are swapped, the CRS, and that it is this flight",
        )  # fmt: skip

    def assign_by_stamp(self, number: int, streams: LogStreams) -> None:
        """Assigns poses to images that come from this log."""
        inside = [
            self.by_location[name]
            for name, stamp in self.stamps.items()
            if stamp.log_index == number and name in self.by_location
        ]
        if inside:
            at_ns = np.array([self.stamps[record.location].log_ns for record in inside], np.int64)
            self._assign_poses(inside, streams, at_ns, _TimeErrors(np.full(len(inside), _STAMP_SIGMA_S)), "log stamp")

    def group_by_clock(self) -> dict[tuple[str, int], list[PhotoRecord]]:
        """Groups the images without a log pose by their clock: a camera's, or that of the log they come from."""
        out: dict[tuple[str, int], list[PhotoRecord]] = {}
        for record in self.by_location.values():
            stamp = self.stamps.get(record.location)
            has_track = stamp is not None and self._source(record).track is not None
            # What an image's own log lacks, such as the attitude, another log may have.
            settled = not record.pose_problem if has_track else record.placed_by_log
            if settled or record.image_problem:
                continue
            if stamp is not None:
                name = PurePosixPath(self._source(record).log.location).name
                out.setdefault((f"images of {name}", stamp.log_index), []).append(record)
            elif record.location in self.marks:
                out.setdefault(("photos with .MRK times", -1), []).append(record)
            elif record.time is not None:
                out.setdefault((" ".join(f"photos {record.make} {record.model}".split()), -1), []).append(record)
        return out

    def assign_by_clock(self, clock: str, group: Sequence[PhotoRecord]) -> None:
        """Assigns poses to images of one clock, flight by flight. Raises an error if no log clearly fits a camera."""
        stamped = group[0].location in self.stamps
        own = self._source(group[0]) if stamped else None
        logs = [
            streams for streams in self.logs if streams.track and not streams.has_image_names and streams is not own
        ]
        waiting, refused, ambiguity = list(group), list[str](), ""
        known: ClockCandidate | None = None
        while waiting and logs:
            photos = self._times(waiting)
            # The user's offset does not apply to a video clock that counts from the start of the video, nor to marks.
            stated_s = None if photos.from_marks or (photos.from_log and not photos.is_utc) else self.clock_offset_s
            known_s, candidates, refused = known.match.offset_s if known else None, list[ClockCandidate](), []
            for streams in logs:
                if isinstance(found := find_clock_matches(photos, streams, stated_s, known_s), str):
                    refused.append(f"{streams.log.name}: {found}")
                else:
                    candidates += [ClockCandidate(streams, match) for match in found]
            candidates = _drop_other_clocks(known, candidates)
            if not candidates:
                break
            choice = choose_clock(photos, candidates, logs, expect_offset(photos, stated_s, known_s), self.pair_errors)
            if not choice.chosen:
                ambiguity = choice.reason
                break
            best = choice.chosen[0]
            doubts = [choice.reason] if choice.reason else []
            if known and not _keeps_clock(known, best):
                differ = f"{best.log_name} disagrees with {known.log_name} ({known.match.offset_s:+.1f} s)"
                doubts.append(f"{differ}: unless the clock was set between them, leave out the log of another flight")
            known = best if best.match.anchors and best.streams.clock else known
            waiting = self._assign_flight(clock, photos, choice.chosen, doubts)
            logs = [streams for streams in logs if all(streams is not one.streams for one in choice.chosen)]
        refused = [ambiguity] if ambiguity else refused
        if refused and len(waiting) == len(group) and not stamped:
            raise _clock_mismatch_error(clock, self._times(group).records, self.logs, refused)
        # Frames of one video without a matching log are no error, because other videos may work.
        reason = "; ".join(refused) if stamped or ambiguity else ""
        for record in waiting:
            self._mark_unplaced(record, reason or ("no log covers its time" if self.clocks else ""))

    def _assign_flight(
        self, clock: str, photos: PhotoTimes, chosen: Sequence[ClockCandidate], doubts: Sequence[str]
    ) -> list[PhotoRecord]:
        """Takes from each log of one flight what those before it lack; returns the photos that none of them covers."""
        names, located = [record.location for record in photos.records], set[str]()
        for one in chosen:
            streams, match = one.streams, one.match
            lacking = [name not in located or self.by_location[name].attitude is None for name in names]
            rows = np.flatnonzero(one.covers & lacking).tolist()
            if not rows and one is not chosen[0]:
                continue
            streams, doubt = select_gimbal(streams, match.events if np.any(match.event >= 0) else None)
            if doubt:
                self.notes[doubt] = None
            if self.correct_clock and self.clock_offset_s is None and not match.anchors and not photos.from_log:
                match = self.correct_clock(photos, streams, match)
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
            rows = np.flatnonzero(lacking).tolist()
            records = [(self.by_location[names[k]] if names[k] in located else photos.records[k]) for k in rows]
            source, reasons = np.where(match.event >= 0, "log event", "log clock"), [match.reason[k] for k in rows]
            lag_sigma_s = np.broadcast_to(match.lag_sigma_s, match.sigma_s.shape)
            errors = _TimeErrors(match.sigma_s[rows], match.own_s, lag_sigma_s[rows])
            located |= self._assign_poses(records, streams, match.log_ns[rows], errors, source[rows], reasons, located)
        return [self.by_location[name] for name in names if name not in located and name not in self.unplaced]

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

    def _times(self, records: Sequence[PhotoRecord]) -> PhotoTimes:
        if records[0].location not in self.stamps:
            return photo_times([apply_mark(record, self.marks.get(record.location)) for record in records])
        return image_times(records, self._source(records[0]), [self.stamps[r.location].log_ns for r in records])

    def _source(self, image: PhotoRecord) -> LogStreams:
        """The log that an image comes from."""
        return self.logs[self.stamps[image.location].log_index]

    def _assign_poses(
        self,
        records: Sequence[PhotoRecord],
        streams: LogStreams,
        log_ns: Nanoseconds,
        errors: _TimeErrors,
        source: Any,
        reasons: Sequence[str] = (),
        positioned: Collection[str] = (),
    ) -> set[str]:
        """Assigns the poses at some times, and returns the locations of the photos that got a position.

        Those in `positioned` keep their position.
        """
        poses, done = camera_poses(streams, log_ns), set()
        self.notes |= dict.fromkeys(poses.notes)
        sources = np.broadcast_to(np.asarray(source), len(records)).tolist()
        delay_s, lever_m = _find_constant_sigmas(streams, errors)
        timing = _timing_sigmas(poses, errors, delay_s, lever_m)
        aimed, located = (~np.isnan(values.sum(axis=-1)) for values in (poses.rotation[:, 0], poses.centre_m))
        for k, record in enumerate(records):
            clock_reason = reasons[k] if reasons else ""
            reason = clock_reason or poses.reason[k]
            # Where the log has positions but no attitude, the photo's own attitude is used.
            if reason and (aimed[k] or not located[k] or clock_reason):
                if not poses.outside[k] and record.location not in positioned:
                    self._mark_unplaced(record, reason)
                continue
            placed = replace(
                record,
                timing=timing[k],
                velocity_m_s=record.velocity_m_s if k in poses.without_speed else tuple(poses.velocity_m_s[k].tolist()),
                turn_deg_s=tuple(np.degrees(poses.turn_rad_s[k]).tolist()),
                pose_problem="",
                constant_attitude="",
            )
            if record.location in positioned:
                if record.timing is not None:
                    moved = {"position_m": record.timing.position_m, "own_position_m": record.timing.own_position_m}
                    placed = replace(placed, timing=replace(timing[k], **moved), velocity_m_s=record.velocity_m_s)
            elif poses.positions is None:
                placed = replace(placed, local_m=tuple(poses.centre_m[k].tolist()), position=None)
                placed = replace(placed, local_sigma_m=streams.local_sigma_m(at_ns=int(log_ns[k])))
            else:
                placed = self._with_geodetic(placed, streams, poses.source, poses.positions, k)
                is_stated = np.isfinite(delay_s[k]) and k not in poses.without_speed
                sigmas = float(delay_s[k]), float(errors.independent_s[k]), lever_m
                placed = replace(placed, offset_sigmas=sigmas if is_stated else ())
            if aimed[k]:
                attitude = photo_attitude(poses.rotation[k], poses.source, fixed_to_aircraft=poses.fixed_to_aircraft)
                # The sigmas in the tags are those of the attitude in the tags.
                placed = replace(placed, attitude=attitude, attitude_sigmas_deg=None)
            if placed.attitude is None:
                # Another log, or the photos, may still give the attitude.
                placed = replace(placed, pose_problem=reason)
            if record.location not in positioned or (aimed[k] and streams.clock):
                placed = _with_time(placed, streams, int(log_ns[k]), sources[k], self.clock_offset_s or 0.0)
            self.by_location[record.location] = placed
            self.used.add(streams.log.name)
            self.unplaced.discard(record.location)
            done.add(record.location)
        return done

    def _with_geodetic(
        self, record: PhotoRecord, streams: LogStreams, source: str, positions: PositionStream, row: int
    ) -> PhotoRecord:
        """Sets a position on earth with its heights and sigmas."""
        columns = ("amsl_m", "above_home_m", "ellipsoidal_m", "sigma_horizontal_m", "sigma_vertical_m")
        amsl, above_home, ellipsoidal, horizontal, vertical = (
            float(value) if np.isfinite(value := getattr(positions, name)[row]) else None for name in columns
        )
        accuracy = PositionAccuracy(sigma_horizontal_m=horizontal, sigma_vertical_m=vertical)
        was_fixed = apply_mark(record, self.marks.get(record.location)).position_accuracy.rtk_flag == RTK_FIXED
        if was_fixed and not accuracy.is_rtk:
            text = "replaces RTK positions, but states no such accuracy. Leave it out, or add its sigmas"
            self.notes[f"{streams.log.name} {text}"] = None
        return replace(
            record,
            position=PhotoPosition(
                float(positions.latitude_deg[row]),
                float(positions.longitude_deg[row]),
                source,
                trust=PositionTrust.NAMED_FILE,
            ),
            absolute_m=ellipsoidal if streams.log.metadata.get("height_datum") == ELLIPSOIDAL else amsl,
            absolute_datum=streams.log.metadata.get("height_datum") or "",
            absolute_by_gnss=False,
            relative_m=above_home,
            ellipsoidal_m=ellipsoidal,
            position_accuracy=accuracy,
        )

    def _mark_unplaced(self, record: PhotoRecord, reason: str) -> None:
        """Notes why no log has a pose for this photo, if the photo has none of its own."""
        if record.pose_problem and reason:
            self.by_location[record.location] = replace(
                record, pose_problem=f"{_UNPLACED}: {reason}", constant_attitude=""
            )
            self.unplaced.add(record.location)


def georeference(
    records: Sequence[PhotoRecord],
    logs: Sequence[LogStreams],
    stamps: Mapping[str, LogStamp],
    clock_offset_s: float | None = None,
    correct_clock: Callable[[PhotoTimes, LogStreams, ClockMatch], ClockMatch] | None = None,
    marks: Mapping[str, ExposureMark] | None = None,
    pair_errors: PairErrors | None = None,
) -> GeoreferencedPhotos:
    """Gives photos the poses of the logs. Others keep their own pose or get a reason; `marks` give exact times."""
    by_location = {record.location: record for record in records}
    photos = GeoreferencedPhotos(
        by_location, logs, stamps, clock_offset_s, correct_clock, marks=marks or {}, pair_errors=pair_errors
    )
    for number, streams in enumerate(logs):
        if streams.track is not None:
            photos.assign_by_name(streams)
            photos.assign_by_stamp(number, streams)
    for (clock, _), group in photos.group_by_clock().items():
        photos.assign_by_clock(clock, group)
    photos.mark_unnamed()
    return photos


def _drop_other_clocks(known: ClockCandidate | None, candidates: Sequence[ClockCandidate]) -> list[ClockCandidate]:
    """Leaves out offsets that differ from that of another flight, unless many photos show that the clock was set."""
    same = [one for one in candidates if _keeps_clock(known, one)]
    if any(one.match.anchors for one in same):
        return same
    return [one for one in candidates if one in same or one.match.anchors >= _FEWEST_FOR_NEW_CLOCK]


def _keeps_clock(known: ClockCandidate | None, found: ClockCandidate) -> bool:
    """Whether the camera's clock has the same offset to UTC as in another flight, as far as that is known."""
    if known is None or found.streams.clock is None:
        return True
    return abs(found.match.offset_s - known.match.offset_s) < _SAME_CLOCK_S


def _find_constant_sigmas(streams: LogStreams, errors: _TimeErrors) -> tuple[Floats, float]:
    """Sigmas of the delay between exposure and position (k,), and of the lever arm; NaN and 0 if the log has none."""
    of_log_s = streams.positions.delay_sigma_s if streams.positions else np.nan
    lever_m = _MEASURED_LEVER_SIGMA_M if streams.lever_arm_m.any() else LEVER_SIGMA_M
    return np.sqrt(of_log_s**2 + errors.constant_s**2), lever_m if np.isfinite(of_log_s) else 0.0


def _timing_sigmas(poses: CameraPoses, errors: _TimeErrors, delay_s: Floats, lever_m: float) -> list[LoggedSigmas]:
    """The pose errors that timing, interpolation and the lever arm cause."""

    def moved_m(error_s: Floats) -> Floats:
        return np.hypot(poses.velocity_m_s * error_s[:, None], poses.interpolation_error_m)

    def turned_deg(error_s: Floats) -> Floats:
        turned_rad = poses.angular_rate_rad_s * error_s[:, None]
        return np.degrees(np.hypot(turned_rad, poses.interpolation_error_rad[:, None]))

    position_s = np.hypot(errors.independent_s, np.fmax(delay_s, errors.constant_s))
    columns = (
        np.hypot(moved_m(position_s), lever_m),
        turned_deg(np.hypot(errors.independent_s, errors.constant_s)),
        moved_m(errors.independent_s),
        # The vehicle sways, so a late shutter turns each photo another way.
        turned_deg(np.hypot(errors.independent_s, errors.lag_sigma_s)),
    )
    return [LoggedSigmas(*map(tuple, row)) for row in np.stack(columns, axis=1).tolist()]


def _with_time(record: PhotoRecord, streams: LogStreams, log_ns: int, source: str, offset_s: float) -> PhotoRecord:
    """Sets the time to the log's UTC; without UTC in the log, to the photo's own time plus the user's offset."""
    if record.time and record.time_source != "mrk" and not record.placed_by_log:
        record = replace(record, time=record.time + timedelta(seconds=offset_s))
    record, time = replace(record, placed_by_log=True), streams.utc_datetime(log_ns)
    if time is None:
        return replace(record, time_source=f"{source}, {record.time_source} as time" if record.time else source)
    return replace(record, time=time, time_source=source)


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


def _row_by_location(locations: Iterable[str], names: Sequence[str]) -> dict[str, int]:
    """The row of each photo that is named, with or without folder and suffix, by location.

    Without a clear match, a photo has no row: names repeat, because each card folder begins with DJI_0001 again.
    """
    photos = ImageNames({location: location for location in locations})
    rows = {f"{row}:{name}": row for row, name in enumerate(names) if name}
    listed = ImageNames({key: names[row].replace("\\", "/") for key, row in rows.items()})
    out = {}
    for key, row in rows.items():
        found = photos.find_frames(names[row])
        if len(found) == 1 and listed.find_frames(found[0]) == (key,):
            out[found[0]] = row
    return out
