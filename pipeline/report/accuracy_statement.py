"""The verdict and the assessment of a run in sentences, for the terminal, the pages and the PDF."""

from __future__ import annotations

import math
from collections import defaultdict
from collections.abc import Iterator, Mapping, Sequence
from enum import Enum
from itertools import groupby
from operator import attrgetter
from typing import Any, NamedTuple

from pipeline.engine.assessment import Assessment, Evidence, assess, has_place
from pipeline.engine.facts import NO_FIT, RunFacts, SimilarityErrors
from pipeline.engine.findings import describe_small_score, find_loose_placement
from pipeline.engine.lengths import label_lengths
from pipeline.engine.manifests import replaced_inputs
from pipeline.engine.progress import format_length, pluralize
from pipeline.engine.registration_words import describe_level_shift, describe_shape
from pipeline.engine.remarks import find_loose_piece
from pipeline.engine.verdict import is_unusable, judge_run

# An error of the whole map above this many times the usual one is worth a remark.
MUCH = 3.0
_MOST_PARTS_LISTED = 5
_MOST_REASONS = 2  # in a terminal; more would push the verdict off the screen
# With points on less of the site, whole woods or roofs are missing.
_WELL_COVERED = 0.8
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


class _Sentence(NamedTuple):
    topic: _Topic
    text: str
    is_detail: bool = False  # a terminal shows it only on request


_FOR_CUSTOMERS = (_Topic.MAP, _Topic.PLACE, _Topic.CHECK)


def describe_accuracy(records: Mapping[str, Mapping[str, Any]]) -> str:
    """The verdict, what became a map, what was overruled, and what to expect of the points; empty before `fuse`."""
    return " ".join(one.text for one in _list_sentences(records))


def describe_accuracy_in_lines(records: Mapping[str, Mapping[str, Any]], *, is_brief: bool = False) -> list[str]:
    """The same for a terminal: the verdict, and then a line for each sentence, by topic."""
    shown = [one for one in _list_sentences(records, is_brief=is_brief) if not (is_brief and one.is_detail)]
    topics = [one.topic for one in shown] if is_brief else _Topic
    width = 2 + max((len(topic.value) for topic in topics), default=0)
    lines = []
    for topic, group in groupby(shown, key=attrgetter("topic")):
        texts = [one.text for one in group]
        if topic is _Topic.VERDICT:
            lines += [texts[0], *(f"  {text}" for text in texts[1:])]
        else:
            lines += [f"  {'' if k else topic.value:<{width}}{text}" for k, text in enumerate(texts)]
    return lines


def _list_sentences(records: Mapping[str, Mapping[str, Any]], *, is_brief: bool = False) -> list[_Sentence]:
    facts = RunFacts.from_records(records)
    judgement, assessment = judge_run(facts), assess(facts)
    if judgement is None or replaced_inputs(records, "fuse"):
        return []
    found = [_Sentence(_Topic.VERDICT, text) for text in judgement.sentences]
    if is_brief and (others := [str(one.doubt) for one in judgement.reasons[_MOST_REASONS:]]):
        found[-len(others) :] = [_Sentence(_Topic.VERDICT, f"Also: {', '.join(others)}. The report says what to do.")]
    if not is_unusable(judgement):
        found.append(_Sentence(_Topic.VERDICT, judgement.meaning))
    found.append(_Sentence(_Topic.PHOTOS, describe_coverage(records), is_detail=True))
    if overruled := _list_overruled(facts):
        text = f"The photos overruled {_join(overruled)}; the map uses the corrected values."
        found.append(_Sentence(_Topic.PHOTOS, text))
    found += _describe_figures(facts, assessment)
    found.append(_Sentence(_Topic.GAPS, str(judgement.gaps or "")))
    if not facts.dense and judgement.gaps and (judgement.gaps.with_points or 1.0) < _WELL_COVERED:
        found.append(_Sentence(_Topic.ADVICE, "To measure more of the site, run again with --dense."))
    found += _advise(facts, assessment)
    return [one._replace(text=label_lengths(one.text, has_unit=assessment.has_unit)) for one in found if one.text]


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
    found = list(_describe_figures(facts, assess(facts, checkpoints)))
    lines = ((topic.value, " ".join(one.text for one in found if one.topic is topic)) for topic in _FOR_CUSTOMERS)
    return [(name, text) for name, text in lines if text]


def _describe_figures(facts: RunFacts, found: Assessment) -> Iterator[_Sentence]:
    if found.within is None:
        return
    if found.horizontal or found.vertical:
        yield _Sentence(_Topic.MAP, f"A point is typically off by {_describe_point(found)}.")
    is_loose = not has_place(facts) and found.within.source is Evidence.PREDICTION
    heights = "Apart from the size and the tilt of the map, heights" if is_loose else "Heights"
    within = f"{found.within} within the map ({found.describe_source(found.within)})"
    yield _Sentence(_Topic.MAP, f"{heights} are typically accurate to {within}.")
    if found.worst:
        text = f"In the worst 5 % of the map, they may be off by {found.worst} or more (predicted)."
        yield _Sentence(_Topic.MAP, text, is_detail=True)
    if found.shape:
        text = f"Without the tilt and scale of the map, its shape is accurate to {found.shape}"
        yield _Sentence(_Topic.MAP, f"{text} ({found.describe_source(found.shape)}).", is_detail=True)
    if loose := find_loose_piece(facts):
        yield _Sentence(_Topic.MAP, loose)
    yield from (_Sentence(_Topic.PLACE, text) for text in _describe_place(facts, found))
    checks = [*_describe_checks(facts, found), *_describe_tie(facts)] or ["Nothing checks these predictions."]
    yield from (_Sentence(_Topic.CHECK, text, is_detail=True) for text in checks)


def _describe_point(found: Assessment) -> str:
    by_source = defaultdict(list)
    for way, figure in (("horizontally", found.horizontal), ("vertically", found.vertical)):
        if figure:
            by_source[found.describe_source(figure)].append(f"{figure} {way}")
    return _join([f"{_join(errors)} ({source})" for source, errors in by_source.items()])


def _describe_place(facts: RunFacts, found: Assessment) -> Iterator[str]:
    if (registered := facts.score.registration) and not registered.problem and not describe_small_score(facts):
        yield from describe_level_shift(registered)
    if found.vertical and found.vertical.source is Evidence.CHECKPOINTS:
        return
    if shift := found.height_shift:
        side = "high" if shift.value > 0.0 else "low"
        yield f"The whole map is {shift} too {side}; this is included above."
    elif not has_place(facts):
        yield "The map has no place on earth."
    elif not found.vertical:
        yield "Heights are as logged: their datum is unknown, so the whole map may be tens of metres too high or low."
    elif facts.ingest.height_datum == "takeoff" and not facts.refine.is_tied:
        yield "Heights count from the take-off point."
    if facts.score.height_zero:
        yield "The height of the whole map could not be checked: no known datum connects it to the reference."


def _describe_checks(facts: RunFacts, found: Assessment) -> Iterator[str]:
    if found.checkpoints:
        points = pluralize(found.checkpoints, "checkpoint")
        figures = {"horizontal": found.horizontal, "vertical": found.vertical}
        if axes := [name for name, one in figures.items() if one and one.source is Evidence.REFERENCE]:
            error = f"{' and '.join(axes)} error"
            yield f"The reference gives the {error} more precisely than {points}; the verdict tests both."
        else:
            yield f"The error of a point is the RMSE at {points}."
        if left := facts.refine.checkpoints_left_out:
            yield f"Not counted, because far off or marked in too few photos: {_join(left)}."
    yield from _describe_score(facts)


def _describe_score(facts: RunFacts) -> Iterator[str]:
    score = facts.score
    if small := describe_small_score(facts):
        yield f"The score is no check of the whole map: {small}."
        return
    if score.scored_share is not None:
        yield f"{_percent(score.scored_share)} of the points were compared with the reference."
    if score.registration and score.registration.problem == NO_FIT:
        yield f"The position of the map is not determined: {NO_FIT}."
        return
    if score.registration:
        yield from describe_shape(score.registration)
    if zero := score.height_zero:
        height = f"{zero.value:.2f} m ± {format_length(zero.sigma)}"
        yield f"By the {_name_compared(facts)}, the zero of the map is at {height} there."
    if score.registration and score.registration.is_by_crowns:
        yield "Only crowns could be compared. They show the place of the map, but neither its tilt nor its shape."
    elif score.heights:
        where = " on ground and roofs" if score.registration and score.registration.noise_m else ""
        yield f"{_percent(score.heights.wrong_share)} of the heights{where} are off by more than 1 m within the map."


def _name_compared(facts: RunFacts) -> str:
    return "crowns" if facts.score.registration and facts.score.registration.is_by_crowns else "ground"


def _advise(facts: RunFacts, found: Assessment) -> Iterator[_Sentence]:
    if not ((expected := facts.fuse.accuracy) and found.within):
        return
    if expected.worst_share > 0.0:
        points = "sparse points" if facts.dense else "points"
        text = f"{_percent(expected.worst_share)} of the {points} are uncertain: leave out those with quality 4."
        yield _Sentence(_Topic.ADVICE, text, is_detail=True)
    # The verdict has the remedy for a loose map. It lies too far off for a reference.
    if not (facts.refine.is_tied or find_loose_placement(facts)) and expected.shared_m > MUCH * found.within.value:
        text = "To place the map more accurately, set refine.control_points, or give LiDAR with --reference."
        yield _Sentence(_Topic.ADVICE, text)
    if (check := facts.refine.self_check).factor >= _NOTABLE_GROWTH:
        off = f"Control points are {check.control.size:.2f} m off when left out," if check.control else "Results differ"
        text = f"{off} more than predicted, so the sigmas of the poses are {check.factor:.1f} times larger."
        yield _Sentence(_Topic.ADVICE, text, is_detail=True)


def _describe_tie(facts: RunFacts) -> Iterator[str]:
    if (fit := facts.refine.reference) and facts.score.heights:
        yield "The map is tied to a reference, so only blocks that this tie did not use are compared."
    elif fit and fit.check_rmse_m is not None:
        yield (
            "The map is tied to a reference. In blocks that this tie did not use, unchanged ground and roofs are "
            f"{format_length(fit.check_rmse_m)} from it (RMSE)."
        )
    if fit and fit.check and not (facts.score.registration and facts.score.registration.horizontal_m):
        yield _describe_similarity(fit.check)


def _describe_similarity(check: SimilarityErrors) -> str:
    size = f"an error of its size of {100.0 * check.scale:+.2f} ± {100.0 * check.scale_sigma:.2f} %"
    shift = f"{format_length(math.hypot(*check.shift_m))} ± {format_length(math.hypot(*check.shift_sigma_m))}"
    shown = [size] * (check.scale_sigma < _OPEN_SCALE) + [f"a shift of {shift}"] * (max(check.shift_sigma_m) < _OPEN_M)
    return f"These blocks show {_join(shown)}." if shown else "These blocks show neither its size nor its position."


def _percent(share: float) -> str:
    return "Less than 0.1 %" if share < 0.001 else f"{float(f'{100.0 * share:.2g}'):g} %"
