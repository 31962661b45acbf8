"""The conditions of the findings that leave the verdict as it is."""

from __future__ import annotations

from enum import StrEnum

from epitransfer.pipeline.core.facts import ObservationKind, OverruledPoses, RunFacts
from epitransfer.pipeline.core.progress import list_first, pluralize
from epitransfer.pipeline.quality.rounding import format_metres

ASPRS_MIN_CHECKPOINTS = 30
_MOST_NAMES = 5
# So begins the recorded phrase for a value that no input had.
_MISSING = "the unknown "
# The adjustment gives these the weights that they show. A rough survey is a reason of the verdict.
_REWEIGHTED = (ObservationKind.POSITIONS, ObservationKind.ATTITUDES, ObservationKind.MARKS)


class Remark(StrEnum):
    """Their kinds."""

    UNCHECKED = "nothing independent"
    CHECKPOINTS = "checkpoints"
    PAIRS = "pairs as logged"
    DATUM = "datum"
    HEIGHT = "height above ground"
    LOOSE = "loose piece"
    NOISE = "noisier than stated"
    OVERRULED = "overruled"


def find_loose_piece(facts: RunFacts) -> str | None:
    """The photos whose ground may have moved against the rest of the map."""
    if not (facts.fuse.accuracy and (loose := facts.fuse.accuracy.loose)):
        return None
    return (
        f"A piece of the map is loose: the ground of {list_first(loose.photos, _MOST_NAMES)} may be "
        f"{format_metres(loose.sigma_m)} off against the rest (one sigma; {100.0 * loose.share:.1f} % of the points)."
    )


def list_overruled_poses(facts: RunFacts) -> OverruledPoses:
    """What the orientation replaced and the adjustment did not restore, and what lost its weight there."""
    refined = facts.refine
    replaced = facts.ingest.overruled_poses.without(refined.attitudes_restored, refined.positions_restored)
    # A photo that is in doubt itself proves nothing against the log.
    in_doubt = [*refined.frames_lost, *refined.frames_contested]
    return replaced.join(refined.overruled_poses).without(in_doubt, in_doubt)


def find_overruled(facts: RunFacts) -> str | None:
    """The poses and lenses that the photos overruled, and the lenses that they had to estimate."""
    poses = facts.ingest.overruled_poses.describe()
    lenses = [phrase for phrase in facts.ingest.overruled if phrase not in poses]
    missing = [phrase for phrase in lenses if phrase.startswith(_MISSING)]
    wrong = [*list_overruled_poses(facts).describe(), *(phrase for phrase in lenses if phrase not in missing)]
    sentences = [f"The photos contradict {' and '.join(wrong)}; the map follows the photos."] if wrong else []
    if missing:
        sentences.append(f"The run estimated {' and '.join(missing)}.")
    return " ".join(sentences) or None


def find_noisy_groups(facts: RunFacts) -> str | None:
    """The kinds of observations that fail their test."""
    failed = {one.kind for one in facts.refine.observation_groups if one.passed is False}
    kinds = ", ".join(kind for kind in _REWEIGHTED if kind in failed)
    return f"Noisier than stated, and weighted by the noise that they show: {kinds}." if kinds else None


def find_no_check(facts: RunFacts) -> str | None:
    """Why no figure is independent of the flight."""
    if facts.score.is_on_board:
        return "The reference is from the same flight, so errors of the logged poses do not show."
    if facts.score or facts.refine.checkpoints:
        return None
    of_bag = " The LiDAR scans of the bag can check them: epitransfer score RUN." if facts.ingest.sweep_points else ""
    return (
        f"No independent reference (LiDAR or checkpoints). All accuracies are only the run's own predictions.{of_bag}"
    )


def find_few_checkpoints(facts: RunFacts) -> str | None:
    """What a checked map lacks for the standard."""
    checked = facts.score.checkpoints or facts.refine.checkpoints
    if not checked or not 0 < checked.n < ASPRS_MIN_CHECKPOINTS:
        return None
    return f"{pluralize(checked.n, 'checkpoint')}, but ASPRS requires {ASPRS_MIN_CHECKPOINTS} for a full test."


def find_unrefined_pairs(facts: RunFacts) -> str | None:
    """Their number by reason."""
    reasons = facts.refine.pairs_not_refined | facts.refine.pairs_set_aside
    return " ".join(f"{pluralize(count, 'pair')} not refined: {why}." for why, count in reasons.items()) or None


def find_no_datum(facts: RunFacts) -> str | None:
    """Why the heights of a map on earth belong to no height system."""
    ingested = facts.ingest
    if ingested.origin is None or facts.refine.is_tied or ingested.height_datum not in {"unknown", "takeoff", "local"}:
        return None
    return f"The heights belong to no national height system: {ingested.height_datum} ({ingested.height_datum_why})."


def find_assumed_height(facts: RunFacts) -> str | None:
    """The height that replaced a measured one."""
    height_m = facts.pair.assumed_above_ground_m
    return f"The pairs were selected for an assumed height above ground of {height_m:g} m." if height_m else None
