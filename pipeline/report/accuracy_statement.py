"""The answer to "how good is it?" in a few sentences, from the records of a run."""

from __future__ import annotations

import math
from collections.abc import Iterator, Mapping, Sequence
from enum import Enum
from itertools import groupby
from operator import itemgetter
from typing import Any

from pipeline.engine.facts import (
    NO_FIT,
    CheckpointErrors,
    MapAccuracy,
    PlacedBy,
    RunFacts,
    ScoreFacts,
    SimilarityErrors,
)
from pipeline.engine.findings import describe_small_score, find_loose_placement
from pipeline.engine.lengths import label_lengths
from pipeline.engine.manifests import replaced_inputs
from pipeline.engine.progress import format_length, pluralize
from pipeline.engine.registration_words import describe_registration
from pipeline.engine.verdict import is_unusable, judge_run

# An error of the whole map above this many times the usual one is worth a remark.
MUCH = 3.0
_MOST_PARTS_LISTED = 5
_NOTABLE_GROWTH = 1.05  # of the sigmas; less would not show in two digits
_OPEN_SCALE, _OPEN_M = 0.05, 5.0  # a check with a larger sigma says less than any log


class _Topic(Enum):
    """What a sentence is about."""

    VERDICT = "Verdict"
    PHOTOS = "Photos"
    MAP = "Accuracy"
    PLACE = "Map as a whole"
    CHECK = "Independent check"
    ADVICE = "Note"
    GAPS = "Gaps"


_FOR_CUSTOMERS = (_Topic.MAP, _Topic.PLACE, _Topic.CHECK)
_LABEL_WIDTH = 2 + max(len(topic.value) for topic in _Topic)


def describe_accuracy(records: Mapping[str, Mapping[str, Any]]) -> str:
    """The verdict, what became a map, what was overruled, and what to expect of the points; empty before `fuse`."""
    return " ".join(text for _, text in _list_sentences(records))


def describe_accuracy_in_lines(records: Mapping[str, Mapping[str, Any]]) -> list[str]:
    """The same for a terminal: the verdict, a line for each reason, and one for each topic."""
    lines = []
    for topic, group in groupby(_list_sentences(records), key=itemgetter(0)):
        texts = [text for _, text in group]
        if topic is _Topic.VERDICT:
            lines += [texts[0], *(f"  {text}" for text in texts[1:])]
        else:
            lines += [f"  {'' if k else topic.value:<{_LABEL_WIDTH}}{text}" for k, text in enumerate(texts)]
    return lines


def _list_sentences(records: Mapping[str, Mapping[str, Any]]) -> list[tuple[_Topic, str]]:
    facts = RunFacts.from_records(records)
    judgement, expected, overruled = judge_run(facts), facts.fuse.accuracy, _list_overruled(facts)
    if judgement is None or replaced_inputs(records, "fuse"):
        return []
    found = [(_Topic.VERDICT, text) for text in judgement.sentences]
    found.append((_Topic.PHOTOS, describe_coverage(records)))
    if overruled:
        found.append((_Topic.PHOTOS, f"The photos overruled {_join(overruled)}; the map uses the corrected values."))
    if expected and not is_unusable(judgement):
        found += _sentences(facts, expected)
        if (check := facts.refine.self_check).factor >= _NOTABLE_GROWTH:
            off = check.control and f"Control points are {check.control.size:.2f} m off when left out,"
            growth = f"the sigmas of the poses are {check.factor:.1f} times larger"
            found.append((_Topic.ADVICE, f"{off or 'Results differ'} more than predicted, so {growth}."))
    found.append((_Topic.GAPS, str(judgement.gaps or "")))
    return [(topic, label_lengths(text, has_unit=facts.ingest.has_unit)) for topic, text in found if text]


def _list_overruled(facts: RunFacts) -> list[str]:
    """Phrases for what the orientation replaced, and for what lost its weight in the adjustment."""
    replaced = facts.ingest.overruled_poses
    counted = replaced.describe()
    others = [phrase for phrase in facts.ingest.overruled if phrase not in counted]
    return [*replaced.join(facts.refine.overruled_poses).describe(), *others]


def describe_coverage(records: Mapping[str, Mapping[str, Any]]) -> str:
    """Photos mapped of photos given, and the parts of the map; empty if `depth` did not record them."""
    facts = RunFacts.from_records(records).depth
    if facts.parts is None:
        return ""
    parts, text = facts.parts, f"{facts.mapped} of {facts.photos} photos are mapped"
    if len(parts) <= 1:
        return f"{text}, in one part." if parts else f"{text}."
    largest = ", the largest" if len(parts) > _MOST_PARTS_LISTED else ""
    sizes = _join([str(size) for size in parts[:_MOST_PARTS_LISTED]])
    return f"{text}, in {len(parts)} separate parts{largest} of {sizes} photos."


def _join(texts: Sequence[str]) -> str:
    return f"{', '.join(texts[:-1])} and {texts[-1]}" if len(texts) > 1 else texts[0]


def describe_accuracy_by_topic(facts: RunFacts, checkpoints: Mapping[str, Any] | None) -> list[tuple[str, str]]:
    """The same sentences as lines of a table, without advice; `checkpoints` may also be those of `score`."""
    if facts.fuse.accuracy is None:
        return []
    found = list(_sentences(facts, facts.fuse.accuracy))
    if checkpoints and checkpoints["n"] and not facts.refine.checkpoints:
        found.append((_Topic.CHECK, _describe_checkpoints(CheckpointErrors.of(checkpoints))))
    if not any(topic is _Topic.CHECK for topic, _ in found):
        found.append((_Topic.CHECK, "None. These figures are predictions."))
    lines = ((topic.value, " ".join(text for its, text in found if its is topic)) for topic in _FOR_CUSTOMERS)
    return [(name, text) for name, text in lines if text]


def _sentences(facts: RunFacts, expected: MapAccuracy) -> Iterator[tuple[_Topic, str]]:
    """Each sentence with its topic."""
    small_score = describe_small_score(facts)
    measured = None if small_score else facts.score.heights
    loose = find_loose_placement(facts)
    has_place = loose is None or loose.by is PlacedBy.POSITIONS
    within_m = measured.sigma_m if measured else expected.within_m
    how = "Heights" if has_place else "Apart from the size and the tilt of the map, heights"
    how = "Compared with the reference, heights" if measured else how
    verb = "are" if measured else "should be"
    yield _Topic.MAP, f"{how} {verb} typically accurate to {format_length(within_m)} within the map."
    # A larger typical error has refuted the prediction.
    worst_m = expected.worst_m if (expected.worst_m or 0.0) >= within_m else None
    if worst_m is not None:
        yield _Topic.MAP, f"In the worst 5 % of the map, they may be off by {format_length(worst_m)} or more."
    if has_place or measured:
        figures = "This figure does" if worst_m is None else "These figures do"
        yield _Topic.MAP, f"{figures} not include a shift of the whole map."
    checks = (
        [f"The score is no check of the whole map: {small_score}."] if small_score else _describe_score(facts.score)
    )
    yield from ((_Topic.CHECK, text) for text in checks)
    tied, shared_m, checked = facts.refine.is_tied, expected.shared_m, facts.refine.checkpoints
    yield from ((_Topic.CHECK, text) for text in _describe_tie(facts))
    if checked:
        yield _Topic.CHECK, _describe_checkpoints(checked)
        if left := facts.refine.checkpoints_left_out:
            yield _Topic.CHECK, f"Not counted, because far off or marked in too few photos: {_join(left)}."
    elif not has_place:
        yield _Topic.PLACE, "The map has no place on earth."
    elif not tied and facts.ingest.height_datum == "unknown":
        yield (
            _Topic.PLACE,
            "Heights are as logged: their datum is unknown, so the whole map may be tens of metres too high or low.",
        )
    elif not measured and shared_m > MUCH * within_m:
        yield _Topic.PLACE, f"The height of the whole map should be accurate to {format_length(shared_m)}."
    registered = facts.score.registration
    if has_place and not checked and expected.horizontal_m is not None:
        verb = "were predicted to be" if registered and registered.horizontal_m else "should be"
        yield _Topic.PLACE, f"Horizontal positions {verb} accurate to {format_length(expected.horizontal_m)}."
    yield from _advice(facts, expected, within_m)


def _describe_score(score: ScoreFacts) -> Iterator[str]:
    registered = score.registration
    is_unfit = registered and registered.problem == NO_FIT
    if zero := score.height_zero:
        yield "The height of the whole map could not be checked: no known datum connects it to the reference."
        if not is_unfit:
            yield f"By the ground, the zero of the map is at {zero.value:.2f} m ± {format_length(zero.sigma)} there."
    if score.heights and not is_unfit:
        shift_m = score.heights.shift_m + score.height_removed_m
        if not zero:
            yield f"The whole map is {format_length(abs(shift_m))} too {'high' if shift_m > 0.0 else 'low'}."
        share = _percent(score.heights.wrong_share).lower()
        yield f"Without this shift, {share} of the heights are off by more than 1 m."
    if registered and score.scored_share is not None:
        yield from describe_registration(registered, has_datum=not score.height_zero)
        yield f"{_percent(score.scored_share)} of the points were compared."


def _advice(facts: RunFacts, expected: MapAccuracy, within_m: float) -> Iterator[tuple[_Topic, str]]:
    if expected.worst_share > 0.0:
        points = "sparse points" if facts.dense else "points"
        yield (
            _Topic.ADVICE,
            f"{_percent(expected.worst_share)} of the {points} are uncertain: leave out those with quality 4.",
        )
    # The verdict has the remedy for a loose map. It lies too far off for a reference.
    if not (facts.refine.is_tied or find_loose_placement(facts)) and expected.shared_m > MUCH * within_m:
        yield (
            _Topic.ADVICE,
            "To place the map more accurately, measure some control points and set refine.control_points.",
        )
        yield _Topic.ADVICE, "LiDAR of the site can do the same: refine.reference."


def _describe_checkpoints(checked: CheckpointErrors) -> str:
    return (
        f"At {pluralize(checked.n, 'checkpoint')}, the RMSE is {format_length(checked.rmse_v_m)} vertically "
        f"and {format_length(checked.rmse_h_m)} horizontally."
    )


def _describe_tie(facts: RunFacts) -> Iterator[str]:
    if (fit := facts.refine.reference) and facts.score.heights:
        yield "The map is tied to a reference, so only blocks that this tie did not use are compared."
    elif fit and fit.check_rmse_m is not None:
        yield (
            "The map is tied to a reference. In blocks that this tie did not use, unchanged ground and roofs are "
            f"{format_length(fit.check_rmse_m)} from it (RMSE)."
        )
    if fit and fit.check:
        yield _describe_similarity(fit.check)


def _describe_similarity(check: SimilarityErrors) -> str:
    size = f"an error of its size of {100.0 * check.scale:+.2f} ± {100.0 * check.scale_sigma:.2f} %"
    shift = f"{format_length(math.hypot(*check.shift_m))} ± {format_length(math.hypot(*check.shift_sigma_m))}"
    shown = [size] * (check.scale_sigma < _OPEN_SCALE) + [f"a shift of {shift}"] * (max(check.shift_sigma_m) < _OPEN_M)
    return f"These blocks show {_join(shown)}." if shown else "These blocks show neither its size nor its position."


def _percent(share: float) -> str:
    return "Less than 0.1 %" if share < 0.001 else f"{float(f'{100.0 * share:.2g}'):g} %"
