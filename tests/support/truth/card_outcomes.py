"""Georeferences an untidy card as `ingest` does, follows its hints as a user would, and compares with the truth."""

import re
from collections import Counter, defaultdict
from dataclasses import dataclass, replace
from functools import partial
from pathlib import Path
from unittest import mock

import numpy as np

from pipeline.engine.errors import EpiTransferError
from pipeline.engine.facts import IngestFacts
from pipeline.engine.work import Work
from pipeline.georeferencing import _copies
from pipeline.georeferencing.ingest_findings import list_problems
from pipeline.georeferencing.log_sources import LogSource
from pipeline.georeferencing.log_streams import select_streams
from pipeline.orientation.options import ALL_RULES
from pipeline.steps import _direct_georeferencing as step
from pipeline.steps import ingest
from pipeline.steps._recordings import IngestFolders, IngestInputs, IngestOptions, Recordings
from tests.support.scenes.logged_strip import BEGIN, DOWN, HOME
from tests.support.scenes.untidy_cards import HEIGHT_M

# A photo is at its exposure within this distance, or within four of its own sigmas up to the second.
# Exposures are at least 12 m apart.
_NEAR_M, _FARTHEST_M = 3.0, 8.0
_MOST_HINTS = 2


@dataclass(frozen=True)
class Outcome:
    hints: int  # that were followed
    refusal: str = ""  # the last one, if no hint led on
    exposures: int = 0
    right: int = 0  # at their exposures
    named: int = 0  # elsewhere or without a position, with a warning that names them
    silent: int = 0  # the same without one; also exposures that count twice, or not at all
    blended: int = 0  # sorties with photos of several cameras or take-offs
    spare_sorties: int = 0  # beyond the true ones

    @property
    def is_sound(self):
        return not (self.refusal or self.silent)


def judge_card(card):
    offset_s = None
    logs = card.logs
    for hints in range(_MOST_HINTS + 1):
        try:
            return _compare(card, georeference_card(card, logs, offset_s), hints)
        except EpiTransferError as error:
            refusal = f"{error.message}: {error.hint}"
        if "log of this flight" in refusal and logs != card.right_logs:
            logs = card.right_logs
        elif offered := re.search(r"--set ingest.clock_offset_s=([-\d.]*\d)(?: or ([-\d.]*\d))?", refusal):
            # To choose one of two, a user compares the camera's clock with a watch.
            true_s = [card.truth[one.location].time_s - (one.time - BEGIN).total_seconds() for one in card.photos]
            offset_s = min(map(float, filter(None, offered.groups())), key=lambda one: abs(one - np.median(true_s)))
        else:
            break
    return Outcome(hints, refusal)


def georeference_card(card, logs, offset_s=None):
    rules = replace(ALL_RULES, fixed_content=False)
    options = IngestOptions(mount=DOWN, orientation=rules, clock_offset_s="auto" if offset_s is None else offset_s)
    sources = [LogSource(select_streams(log, mount=DOWN)) for log in logs]
    recordings = Recordings(sources, [], card.photos, [], [], [], IngestFacts())
    job = step.IngestJob(IngestInputs(), options, IngestFolders(Path("images"), Path("sweeps")), Work(), recordings)
    with (
        mock.patch.object(step, "match_successive_photos", partial(_match_photos, card)),
        mock.patch.object(_copies, "_show_the_same", lambda a, b: card.truth[a.location] is card.truth[b.location]),
    ):
        return step.georeference_flight(job)


def _match_photos(card, _, photos, __):
    """The rays of ground points that two photos share, with a pixel of noise."""
    rng = np.random.default_rng(0)
    truth = [card.truth[record.location] for record in photos.records]
    steps = sorted((k, k + skip) for skip in (1, 2) for k in range(len(truth) - skip))
    pairs = []
    for ends in steps[:: 1 + len(steps) // 60]:
        one, other = (truth[k] for k in ends)
        if np.linalg.norm(one.centre_m - other.centre_m) < 0.6 * HEIGHT_M:
            ground_m = 0.5 * (one.centre_m + other.centre_m) * (1, 1, 0) + rng.uniform(-1.0, 1.0, (30, 3)) * (15, 15, 4)
            rays = [rng.normal((ground_m - at.centre_m) @ at.rotation, 0.03) for at in (one, other)]
            pairs.append((*ends, *(some / np.linalg.norm(some, axis=1, keepdims=True) for some in rays)))
    return pairs


def _compare(card, log, hints):
    tables = ingest._tabulate_log(log)
    warnings = list(list_problems(tables, log.georeferenced, log.job.recordings.logs, []))
    doubted = {
        photo.location
        for name, photos in log.georeferenced.list_clocks()
        for photo in photos
        if _is_doubted(name, photo.frame_id, warnings)
    }
    used = [frame for frame in log.flight.frames if frame.usable]
    counts = Counter(id(card.truth[frame.image]) for frame in used)
    exposures = len({id(truth) for truth in card.truth.values()})
    verdicts = Counter(silent=exposures - len(counts) + sum(count - 1 for count in counts.values()))
    true_sorties = defaultdict(set)
    for frame in used:
        truth = card.truth[frame.image]
        true_sorties[frame.sortie].add(truth.sortie)
        off_m = np.linalg.norm((HOME.enu_from_geodetic(*frame.geodetic[:2], HOME.height_m) - truth.centre_m)[:2])
        if frame.has_position and off_m < np.clip(4.0 * np.hypot(*frame.own_sigmas[:2]), _NEAR_M, _FARTHEST_M):
            verdicts["right"] += 1
        else:
            # The run lists the photos without a position after it has oriented them.
            is_named = not frame.has_position or frame.problem or frame.image in doubted
            verdicts["named" if is_named else "silent"] += 1
    n_true = len({truth.sortie for truth in card.truth.values()})
    blended = sum(len(some) > 1 for some in true_sorties.values())
    return Outcome(hints, "", exposures, **verdicts, blended=blended, spare_sorties=max(len(true_sorties) - n_true, 0))


def _is_doubted(clock, name, warnings):
    """A doubt about a clock names all its photos, or those from one to another."""
    owner = re.escape(clock.replace("photos", "camera", 1))
    doubts = (re.match(rf"the clock of the {owner}(?: \((.+?) to (.+?)\))? is taken", text) for text in warnings)
    return any(not doubt[1] or doubt[1] <= name <= doubt[2] for doubt in doubts if doubt)
