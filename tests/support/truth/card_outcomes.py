"""Orients and adjusts an untidy card, follows each hint as a user would, and compares the poses with the truth."""

import re
from collections import Counter, defaultdict
from contextlib import contextmanager, suppress
from dataclasses import dataclass, replace
from functools import cache
from unittest import mock

import numpy as np

from epitransfer.pipeline.core.errors import EpiTransferError
from epitransfer.pipeline.core.facts import IngestFacts
from epitransfer.pipeline.core.flight import Flight
from epitransfer.pipeline.core.geodesy.enu import EnuFrame
from epitransfer.pipeline.core.geodesy.vertical_datums import ELLIPSOIDAL, TAKEOFF
from epitransfer.pipeline.core.geometry.rotations import vector_from_rotation
from epitransfer.pipeline.core.workers.work import Work
from epitransfer.pipeline.ingest import direct_georeferencing as step
from epitransfer.pipeline.ingest import step as ingest
from epitransfer.pipeline.ingest.georeferencing import copies
from epitransfer.pipeline.ingest.georeferencing.log_sources import LogSource
from epitransfer.pipeline.ingest.georeferencing.log_streams import Mount, select_streams
from epitransfer.pipeline.ingest.orientation import links
from epitransfer.pipeline.ingest.orientation.options import ALL_RULES
from epitransfer.pipeline.ingest.recordings import IngestFolders, IngestInputs, Recordings
from epitransfer.pipeline.ingest.settings import IngestConfig
from epitransfer.pipeline.refine.flight_tracks import FlightTracks
from epitransfer.pipeline.refine.refine_modes import MODES, RefineInputs
from epitransfer.pipeline.refine.settings import RefineConfig
from epitransfer.pipeline.refine.tie_matches import build_tie_tracks, read_ties
from tests.support.scenes.card_features import Ground
from tests.support.scenes.logged_strip import HOME

_SIGMAS = 3.0
# The sigmas of attitudes are honest, so one in 370 is beyond three. No error of an input is so small.
_LEAST_DEG = 1.0
_GEOID_M = 48.0
_MOST_HINTS = 4
_RULES = replace(ALL_RULES, fixed_content=False, vertical_edges=False)


@dataclass(frozen=True)
class Outcome:
    hints: int  # of refusals, that were followed
    refusal: str = ""  # the last one, if no hint led on
    exposures: int = 0
    right: int = 0  # within three sigmas, in each axis of position and attitude
    wrong: int = 0  # beyond that, whatever the run says; also exposures that count twice
    worst: str = ""
    blended: int = 0  # sorties with photos of several cameras or take-offs

    @property
    def left_out(self):
        return self.exposures - self.right - self.wrong


class _Listener(Work):
    def __init__(self):
        super().__init__()
        self.warnings = []

    def warn(self, text):
        self.warnings.append(text)


def judge_card(card):
    """If the run suggests a mount, the worse of both results counts."""
    for hints in range(_MOST_HINTS + 1):
        try:
            outcome, warnings = _map_card(card, hints)
        except EpiTransferError as error:
            refusal = f"{error.code} {error.message}: {error.hint}"
            if (mended := _follow_hint(card, refusal, error.found)) is None:
                break
            card = mended
            continue
        if angles := re.search(r"yaw_deg=(\S+), pitch_deg=(\S+), roll_deg=(\S+),", " ".join(warnings)):
            mounted = replace(card, mount=Mount(tuple(np.radians(list(map(float, angles.groups()))).tolist())))
            # A stop is no worse.
            with suppress(EpiTransferError):
                return max(outcome, _map_card(mounted, hints)[0], key=lambda one: one.wrong)
        return outcome
    return Outcome(hints, refusal)


def _follow_hint(card, refusal, found):
    """The card as its owner mends it; None if the message offers nothing that keeps the place of the map."""
    if "log of this flight" in refusal and card.logs != card.right_logs:
        return replace(card, logs=card.right_logs)
    if "clock_offset_s=auto" in refusal:
        return replace(card, clock_offset_s=None)
    listed = "give that offset" in refusal and re.search(r"they fit \S+ at (\S+) s", found)
    if offered := listed or re.search(r"--set ingest.clock_offset_s=([-\d.]*\d)", refusal):
        return replace(card, clock_offset_s=float(offered[1])) if float(offered[1]) != card.clock_offset_s else None
    watch_s = round(min(card.measure_offsets_s()), 1) + 0.01
    if "photograph a clock" in refusal and card.clock_offset_s != watch_s:
        return replace(card, clock_offset_s=watch_s)
    return None


@contextmanager
def _open_card(card, work):
    """The arguments of `ingest_flight`, while the card stands in for all files."""
    exposures = {photo.sha256: card.truth[photo.location] for photo in card.photos}
    ground = Ground.below({id(one): one for one in card.truth.values()}.values())
    photograph = cache(lambda digest: ground.photograph(exposures[digest]))
    sources = [LogSource(select_streams(log, mount=card.mount)) for log in card.logs]
    recordings = Recordings(sources, [], card.photos, [], [], [], IngestFacts())
    offset_s = "auto" if card.clock_offset_s is None else card.clock_offset_s
    angles_deg = [None] * 3 if card.mount.angles_rad is None else np.degrees(card.mount.angles_rad)
    mount = dict(zip(("yaw_deg", "pitch_deg", "roll_deg"), angles_deg, strict=True), lever_arm_m=card.mount.lever_arm_m)
    config = IngestConfig(photos=str(work.scratch), mount=mount, clock_offset_s=offset_s, geoid=_GEOID_M)
    with (
        mock.patch.object(ingest, "read_recordings", return_value=recordings),
        mock.patch.object(links, "_read_features", lambda _, file, *__: photograph(file.sha256)),
        mock.patch.object(links, "_match_rectified", lambda *arguments: arguments[-2:]),
        mock.patch.object(copies, "_show_the_same", lambda a, b: card.truth[a.location] is card.truth[b.location]),
    ):
        yield IngestInputs(rules=_RULES), config, IngestFolders(work.scratch / "images", work.scratch / "sweeps"), work


def georeference_card(card):
    """Only by tags and logs."""
    with _open_card(card, Work()) as arguments:
        return step.georeference_flight(step.IngestJob(*arguments, ingest.read_recordings()))


def _map_card(card, hints):
    work = _Listener()
    with _open_card(card, work) as arguments:
        ingested = ingest.ingest_flight(*arguments)
    return _compare(card, ingested, _adjust(ingested, work), hints), work.warnings


def _adjust(ingested, work):
    """The bundle adjustment of `refine`, with the tie points alone."""
    tables, facts = ingested.tables, ingested.facts
    first = (tables[name] for name in ("frames", "first_poses", "first_cameras", "tie_points"))
    log = Flight.from_tables(tables).with_first_poses(*first)
    if facts.height_datum == TAKEOFF and facts.origin:
        log = log.with_barometric_heights(facts.origin.height_m)
    frames = list(log.logged_poses)
    tracks = build_tie_tracks(list(read_ties(tables["tie_matches"])), frames, work.scratch)
    inputs = RefineInputs(tables["frames"], log, work.scratch / "matches", facts)
    no_matches = FlightTracks.build(frames, [], work.scratch, work.map_each)
    return MODES["flight"](inputs, RefineConfig(), work).orient_flight(no_matches, tracks).flight


def _compare(card, ingested, flight, hints):
    frames = [row for row in ingested.tables["frames"].to_pylist() if row["frame_id"] in flight.frames]
    frames = [row for row in frames if row["frame_id"] not in flight.lost_frames]
    excess = {}
    measured = {
        row["image"]: _measure_errors(flight, row["frame_id"], card.truth[row["image"]], ingested.facts)
        for row in frames
    }
    # Without a datum, the zero of either sortie is right.
    zeros_m = [0.0] if ingested.facts.height_datum == ELLIPSOIDAL else card.zeros_m
    off_m = np.median([errors[5] for errors, _ in measured.values()])
    zero_m = min(zeros_m, key=lambda zero_m: abs(off_m - zero_m))
    true_sorties = defaultdict(set)
    for row in frames:
        true_sorties[row["sortie"]].add(card.truth[row["image"]].sortie)
        errors, sigmas = measured[row["image"]]
        errors[5] -= zero_m
        limits = np.maximum(_SIGMAS * sigmas, np.repeat([_LEAST_DEG, 0.0], 3))
        excess[f"{row['frame_id']}: {errors.round(1)} for {sigmas.round(1)}"] = np.max(np.abs(errors) / limits)
    n_twice = sum(count - 1 for count in Counter(id(card.truth[row["image"]]) for row in frames).values())
    n_wrong = n_twice + sum(not ratio <= 1.0 for ratio in excess.values())
    return Outcome(
        hints,
        exposures=len({id(truth) for truth in card.truth.values()}),
        right=len(frames) - n_wrong,
        wrong=n_wrong,
        worst=max(excess, key=excess.get) if n_wrong else "",
        blended=sum(len(some) > 1 for some in true_sorties.values()),
    )


def _measure_errors(flight, name, truth, facts):
    """Errors (6,) and their sigmas: about east, north and up, deg; then along them, m."""
    if facts.origin is None:
        return np.full(6, np.inf), np.zeros(6)
    pose = flight.frames[name].placed
    origin = EnuFrame(facts.origin.latitude_deg, facts.origin.longitude_deg, facts.origin.height_m)
    latitude_deg, longitude_deg, height_m = origin.geodetic_from_enu(pose.centre)
    height_m += {TAKEOFF: HOME.height_m, ELLIPSOIDAL: 0.0}.get(facts.height_datum, _GEOID_M)
    shift_m = HOME.enu_from_geodetic(latitude_deg, longitude_deg, height_m) - truth.centre_m
    errors = np.append(vector_from_rotation(pose.rotation @ truth.rotation.T), shift_m)
    units = np.repeat([np.degrees(1.0), 1.0], 3)
    return units * errors, units * np.sqrt(np.diag(flight.frames[name].covariance))
