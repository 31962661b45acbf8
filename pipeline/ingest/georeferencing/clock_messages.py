"""Words what a choice of log and offset has found, or what it leaves open."""

from __future__ import annotations

from collections import defaultdict
from collections.abc import Sequence
from dataclasses import dataclass

from epitransfer.pipeline.core.errors import MissingInformationError
from epitransfer.pipeline.core.progress import pluralize
from epitransfer.pipeline.ingest.georeferencing.camera_clock import ClockEvidence, PhotoTimes, format_time_span
from epitransfer.pipeline.ingest.georeferencing.clock_choice import ClockChoice
from epitransfer.pipeline.ingest.georeferencing.clock_priors import ClockPrior
from epitransfer.pipeline.ingest.georeferencing.clock_scores import MARGIN, ClockCandidate
from epitransfer.pipeline.ingest.georeferencing.log_streams import LogStreams

# A clock that shows whole seconds counts as right within one of them.
_NOTABLE_OFFSET_S = 1.0
_MEASURE = "photograph a clock that shows UTC, and give the difference with decimals as ingest.clock_offset_s"


@dataclass(frozen=True, slots=True)
class OpenClock:
    """Why no log places some photos."""

    likeliest: str
    evidence: str
    remedy: str

    @classmethod
    def of(cls, photos: PhotoTimes, choice: ClockChoice | None, prior: ClockPrior) -> OpenClock:
        """An offset is only given to paste if it is clearly the best."""
        if choice is None:
            return cls("no log has a track at their times", "", "give the log of this flight")
        best, fitting = choice.best, [choice.best, *choice.rivals]
        measure = _MEASURE if best.streams.clock else "give a log that has UTC"
        against = _list_objections(photos, best, prior)
        fits = _list_offsets(fitting)
        if choice.lead_over_none < MARGIN and (against or not (choice.rivals or best.match.is_guess)):
            is_likely = choice.lead_over_none >= 0.0
            remedy = f"give the log of this flight. If this is the one, {measure}"
            if is_likely and best.streams.clock and not (choice.rivals or best.match.is_guess or best.sway < 0.0):
                remedy = f"give the log of this flight; or, {_suggest_setting(best, prior)}"
            likeliest = f"{best.log_name} {'may be' if is_likely else 'is probably'} of another flight"
            return cls(likeliest, "; ".join([*against, fits] if is_likely else against), remedy)
        if len({one.streams.log.location for one in fitting}) > 1:
            return cls("several logs fit equally well", fits, f"give only the log of this flight, or {measure}")
        if choice.rivals and not best.match.is_guess:
            return cls(f"several offsets fit {best.log_name} equally well", fits, measure)
        return cls(f"nothing in {best.log_name} shows the seconds of their clock", fits, measure)

    def __str__(self) -> str:
        return f"{self.likeliest}: {self.evidence}" if self.evidence else self.likeliest

    def to_error(self, clock: str, photos: PhotoTimes, logs: Sequence[LogStreams]) -> MissingInformationError:
        """With the times of the photos and of each log."""
        zone = "UTC" if photos.is_utc else "no time zone"
        found = [self.evidence, f"{len(photos.records)} {clock}, {format_time_span(*photos.time_ns[[0, -1]])} ({zone})"]
        for streams in logs:
            if streams.track is not None:
                first_ns, last_ns = streams.utc_from_log(streams.track.time_ns[[0, -1]]).tolist()
                span = f"{format_time_span(first_ns, last_ns)} ({streams.log.time_base.source or 'UTC'})"
                if streams.clock is None:
                    span = f"{(last_ns - first_ns) / 1e9:.1f} s on a clock without UTC"
                found += [f"{streams.log.name}, {span}", *streams.log.possible_losses]
        return MissingInformationError(
            "E-CLOCK-02",
            f"the photos have no sure time in a log: {self.likeliest}",
            found="; ".join(filter(None, found)),
            expected="one log and one offset of the camera's clock that fit clearly best",
            hint=self.remedy,
        )


def _suggest_setting(best: ClockCandidate, prior: ClockPrior) -> str:
    """It can only be pasted if nothing but a date or the user's offset speaks against the candidate."""
    offset_s = best.match.offset_s
    is_plain = best.tags >= 0.0
    if is_plain and prior.find_refuted(offset_s):
        return "if your offset is wrong: --set ingest.clock_offset_s=auto"
    if is_plain and prior.is_other_day(offset_s):
        return f"if the date of the camera is wrong: --set ingest.clock_offset_s={offset_s:.2f}"
    return "if you are sure that this is the one, give that offset as ingest.clock_offset_s"


def _list_offsets(fitting: Sequence[ClockCandidate]) -> str:
    by_log = defaultdict(list)
    for one in fitting:
        # The offset to the start of a log says less than the time of the first photo in it.
        offset_s = one.match.offset_s if one.streams.clock else one.match.log_ns[0] / 1e9
        by_log[one.log_name].append(f"about {offset_s:+.0f} s" if one.match.is_guess else f"{offset_s:+.2f} s")
    return "they fit " + ", or ".join(f"{name} at {', '.join(dict.fromkeys(some))}" for name, some in by_log.items())


def _list_objections(photos: PhotoTimes, one: ClockCandidate, prior: ClockPrior) -> list[str]:
    """What the sources say against a candidate."""
    match = one.match
    stated = prior.find_refuted(match.offset_s) if one.streams.clock else None
    days = pluralize(round(abs(match.offset_s) / 86_400.0), "day")
    apart = f"{one.tags_apart_m / 1000.0:.0f} km" if one.tags_apart_m > 10_000.0 else f"{one.tags_apart_m:.0f} m"
    is_unset = one.streams.clock and prior.is_far(match.offset_s) and not prior.is_other_day(match.offset_s)
    objections = {
        "the clock was never set": is_unset,
        f"the log is {days} from the {photos.what}": one.streams.clock and prior.is_other_day(match.offset_s),
        "its camera events do not fit": one.misses_events,
        f"the position tags are {apart} from it": one.tags < 0.0,
        f"the small turns of the {photos.what} are not those in the log": one.sway < 0.0,
        f"ingest.clock_offset_s={stated.offset_s if stated else 0.0:g} does not fit": stated,
    }
    return [text for text, applies in objections.items() if applies]


def describe_doubt(photos: PhotoTimes, used: ClockCandidate, prior: ClockPrior) -> str:
    """Why a chosen offset is doubtful, and what to do; empty if it is sound."""
    match = used.match
    if used.streams.clock and (stated := prior.find_refuted(match.offset_s)):
        return f"ingest.clock_offset_s={stated.offset_s:g} does not fit, and is not used: remove it"
    if match.evidence >= ClockEvidence.EVENTS or (photos.from_log and not photos.from_video_date):
        return ""
    if used.misses_events:
        return "the camera events in the log do not confirm that: check that the log is that of this flight"
    if match.evidence is ClockEvidence.POSITIONS:
        late = "only the positions in the photos show that, and they may be late"
        return f"{late}: next time, let the autopilot log the camera's triggers"
    if match.evidence is ClockEvidence.NONE and not photos.from_marks:
        return f"nothing in the log confirms that: {_MEASURE}"
    return ""


def name_owner(clock: str, photos: PhotoTimes) -> str:
    """What has the clock of these photos."""
    return clock if photos.from_log or photos.from_marks else clock.replace("photos", "camera", 1)


def describe_clock(clock: str, photos: PhotoTimes, used: ClockCandidate) -> str:
    """One sentence on the clock of a camera; empty if it is right, and there is no doubt about that."""
    match = used.match
    owner = name_owner(clock, photos)
    if used.streams.clock is None or (photos.from_log and not photos.is_utc):
        # The offset to the start of a log or a video is no error of a clock.
        state = f"matched to {used.log_name}"
    elif abs(match.offset_s) >= _NOTABLE_OFFSET_S:
        state = f"{abs(match.offset_s):.1f} s {'slow' if match.offset_s > 0.0 else 'fast'}"
    elif match.note:
        state = "right"
    else:
        return ""
    if match.note:
        return f"the clock of the {owner} is taken to be {state}, but {match.note}"
    source = {
        ClockEvidence.SAME_CLOCK: "the times of the logged poses",
        ClockEvidence.EVENTS: f"{pluralize(match.anchors, 'camera event')} in the log",
        ClockEvidence.POSITIONS: f"the positions of {match.anchors} {photos.what}",
        ClockEvidence.MOTION: f"the motion of the {photos.what}",
        ClockEvidence.NONE: f"the {match.method}",
    }[match.evidence]
    return f"the clock of the {owner} is {state}, by {source}; the {photos.what} get their times in the log"
