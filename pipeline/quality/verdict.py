"""The verdict on a map: good, check or unusable, with its reasons. It depends only on the facts of the run."""

from __future__ import annotations

import json
from collections.abc import Mapping, Sequence
from dataclasses import asdict, dataclass, field, replace
from enum import StrEnum
from typing import Any

from epitransfer.pipeline.core.facts import RunFacts
from epitransfer.pipeline.core.progress import say
from epitransfer.pipeline.quality.acceptance import Acceptance, acceptance_fields
from epitransfer.pipeline.quality.findings import FINDINGS, Doubt

# Ordinary flights lose a few photos to take-off and turns, and the surface lacks a narrow rim of every site.
_LARGE_LEFT_OUT = 0.1
_LARGE_WITHOUT_HEIGHT = 0.1
_LARGE_WITHOUT_PIXEL = 0.01
_NOTABLE_SHARE = 0.01


class Verdict(StrEnum):
    """Whether a map can be relied on, from best to worst."""

    GOOD = "good"
    CHECK = "check"  # it may be right, but something is weak or unverified
    UNUSABLE = "unusable"


_MEANINGS = {
    Verdict.GOOD: "The map is as accurate as it states, as far as the automatic checks show.",
    Verdict.CHECK: "Have this map checked before you rely on it.",
    Verdict.UNUSABLE: "Do not rely on this map.",
}
_GOOD_WITH_GAPS = "The map is as accurate as it states, but it has large gaps."


class ComparisonDoubt(StrEnum):
    """The kinds of reasons that only two maps together can have."""

    FLIGHTS = "flights disagree"


@dataclass(frozen=True, slots=True)
class VerdictReason:
    """One reason why a map is not good."""

    doubt: str  # a `Doubt` or a `ComparisonDoubt`; in a dataset, also one of an earlier version
    text: str  # what was found, and what to do
    verdict: Verdict = Verdict.CHECK

    def __str__(self) -> str:
        return f"{self.doubt}: {self.text}"

    @property
    def sentence(self) -> str:
        """The reason as a part of a paragraph."""
        return f"{self.doubt.capitalize()}: {self.text}"


@dataclass(frozen=True, slots=True)
class Gaps:
    """What a map lacks. As a text, it is the one line that the terminal, the pages and the PDF show."""

    photos: int
    left_out: int
    without_height: float | None = None  # share of the site; None until a stage has counted it
    without_pixel: float | None = None
    with_points: float | None = None  # share of the site that lies on or between neighbouring points
    parts: int = 1
    coverage: float | None = None  # as `with_points`, but a share of the ground that was flown, or of an area
    coverage_of: str | None = None  # which of both

    @property
    def is_large(self) -> bool:
        """Whether a customer would miss a part of the site. Photos only count until the site itself is counted."""
        return (
            (self.without_height is None and self.left_out > _LARGE_LEFT_OUT * self.photos)
            or (self.without_height or 0.0) > _LARGE_WITHOUT_HEIGHT
            or (self.without_pixel or 0.0) > _LARGE_WITHOUT_PIXEL
        )

    def __str__(self) -> str:
        text = f"{self.left_out} of {self.photos} photos {'is' if self.left_out == 1 else 'are'} left out"
        if not self.left_out:
            text = f"All {self.photos} photos are mapped"
        if self.parts > 1:
            text += f"; the map has {self.parts} parts"
        shares = {"measured points": self.with_points, "no height": self.without_height, "no pixel": self.without_pixel}
        for what, share in shares.items():
            if share and share >= _NOTABLE_SHARE:
                text += f"; {100.0 * share:.0f} % of the site has {what}"
        if self.coverage is not None:
            text += f"; points cover {100.0 * self.coverage:.0f} % of {self.coverage_of}"
        return f"{text}."


@dataclass(frozen=True, slots=True)
class Judgement:
    """A verdict with its reasons, the worst first."""

    reasons: tuple[VerdictReason, ...] = ()
    # The verdict is on what the map shows. So a file has the same one, whichever products exist beside it.
    gaps: Gaps | None = field(default=None, compare=False)
    # What an export states beside it: the flight, the version, and the errors of the map.
    metadata: Mapping[str, Any] = field(default_factory=dict, compare=False)
    acceptance: Acceptance | None = None  # the result of `[accept]`; None without that section
    caution: str = ""  # that the map is out of date, or was delivered although it is unfit
    flights: tuple[Mapping[str, Any], ...] = ()  # of a file that is cut from a dataset, each with its own verdict

    @property
    def is_refused(self) -> bool:
        """Whether the map fails `[accept]`."""
        return self.acceptance is not None and not self.acceptance.is_accepted

    @property
    def needs_warning(self) -> bool:
        """Whether what is made of the map must say so."""
        return self.is_refused or bool(self.caution) or self.verdict is not Verdict.GOOD

    @property
    def verdict(self) -> Verdict:
        """That of the worst reason."""
        return max((reason.verdict for reason in self.reasons), key=list(Verdict).index, default=Verdict.GOOD)

    @property
    def meaning(self) -> str:
        """What the verdict says to a customer."""
        has_gaps = self.verdict is Verdict.GOOD and self.gaps and self.gaps.is_large
        return _GOOD_WITH_GAPS if has_gaps else _MEANINGS[self.verdict]

    @property
    def sentences(self) -> list[str]:
        """The verdict, then each reason."""
        advice = ". Do not rely on this map" if self.verdict is Verdict.UNUSABLE else ""
        return [f"Verdict: {self.verdict}{advice}.", *(reason.sentence for reason in self.reasons)]

    def describe(self) -> str:
        """The same as one paragraph, after the caution and the result of `[accept]`."""
        return " ".join(filter(None, (self.caution, str(self.acceptance or ""), *self.sentences)))


def judge_run(facts: RunFacts) -> Judgement | None:
    """The verdict on the map of a run; None before `fuse`."""
    if not facts.fuse:
        return None
    reasons = []
    for doubt, finding in FINDINGS.items():
        for verdict, condition in ((Verdict.UNUSABLE, finding.unusable), (Verdict.CHECK, finding.check)):
            if condition and (found := condition(facts)):
                reasons.append(VerdictReason(Doubt(doubt), f"{found}. {finding.remedy}", verdict))
                break
    return replace(_worst_first(reasons), gaps=_find_gaps(facts))


def _find_gaps(facts: RunFacts) -> Gaps | None:
    if facts.depth.mapped is None:
        return None
    left_out = facts.depth.photos - facts.depth.mapped
    parts = len(facts.depth.parts or [0])
    missing, covered = facts.surface.missing_share, facts.surface.covered_share
    with_points = None if missing is None or covered is None else covered * (1.0 - missing)
    gaps = Gaps(facts.depth.photos, left_out, missing, facts.orthophoto.missing_share, with_points, parts)
    flown = facts.surface.flown
    return replace(gaps, coverage=flown.share, coverage_of=flown.ground) if flown else gaps


def join_judgements(by_name: Mapping[str, Judgement | None]) -> Judgement | None:
    """The verdict on what is made of several maps, each reason with the name of its map; None if none has one."""
    known = {name: one for name, one in by_name.items() if one}
    named = [replace(one, text=f"in the {name}, {one.text}") for name, its in known.items() for one in its.reasons]
    tested = {name: one.acceptance.criteria for name, one in known.items() if one.acceptance}
    criteria = tuple(replace(one, text=f"in the {name}, {one.text}") for name, its in tested.items() for one in its)
    caution = " ".join(f"{name.capitalize()}: {one.caution}" for name, one in known.items() if one.caution)
    joined = replace(_worst_first(named), acceptance=Acceptance(criteria) if tested else None, caution=caution)
    return joined if known else None


def verdict_fields(judgement: Judgement | None) -> dict[str, Any]:
    """The keys `verdict` and `verdict_reasons` of a JSON object, after those of `[accept]`; then the metadata."""
    if judgement is None:
        return {"verdict": None, "verdict_reasons": []}
    return {
        **(acceptance_fields(judgement.acceptance) if judgement.acceptance else {}),
        "verdict": judgement.verdict.value,
        "verdict_reasons": [*map(str, judgement.reasons)],
        **({"caution": judgement.caution} if judgement.caution else {}),
        **judgement.metadata,
        **({"flights": list(judgement.flights)} if judgement.flights else {}),
    }


def result_fields(judgement: Judgement | None) -> dict[str, Any]:
    """The same for `--json`, where the keys of `[accept]` are null without that section."""
    return acceptance_fields(None) | verdict_fields(judgement)


def gap_fields(judgement: Judgement | None) -> dict[str, Any] | None:
    """The gaps as a JSON object, with their line as `text`."""
    return asdict(judgement.gaps) | {"text": str(judgement.gaps)} if judgement and judgement.gaps else None


def verdict_tags(judgement: Judgement | None) -> dict[str, str]:
    """The same keys for metadata that hold only texts, with other values as JSON; none without a verdict."""
    fields = verdict_fields(judgement) if judgement else {}
    return {key: value if isinstance(value, str) else json.dumps(value) for key, value in fields.items()}


def verdict_lines(judgement: Judgement | None) -> list[str]:
    """The verdict and the kinds of its reasons, as short comments in ASCII."""
    if judgement is None:
        return []
    doubts = dict.fromkeys(reason.doubt for reason in judgement.reasons)
    verdict = [f"verdict {judgement.verdict}", *(f"verdict_reason {doubt}" for doubt in doubts)]
    return [*acceptance_lines(judgement), *verdict, *maker_lines(judgement)]


def acceptance_lines(judgement: Judgement | None) -> list[str]:
    """Whether the map meets `[accept]`, as a short comment; none without that section."""
    acceptance = judgement.acceptance if judgement else None
    return [f"accepted {json.dumps(acceptance.is_accepted)}"] if acceptance else []


def maker_lines(judgement: Judgement | None) -> list[str]:
    """The caution, the flights, the version and the errors, as short comments in ASCII."""
    if judgement is None:
        return []
    cautions = [("caution", judgement.caution)] if judgement.caution else []
    flights = [("flight", flight) for flight in judgement.flights]
    return [f"{key} {json.dumps(value)}" for key, value in (*cautions, *judgement.metadata.items(), *flights)]


def is_unusable(judgement: Judgement | None) -> bool:
    """Whether there is a map that cannot be relied on."""
    return judgement is not None and judgement.verdict is Verdict.UNUSABLE


def warn_of_verdict(judgement: Judgement | None) -> str:
    """Prints why a map is refused or not `good`, and returns that as the end of a line of results."""
    if judgement is None or not judgement.needs_warning:
        return ""
    say(f"warning: {judgement.describe()}")
    answer = f"; {judgement.acceptance.answer.lower()}" if judgement.acceptance else ""
    return f"{answer}; verdict: {judgement.verdict}"


def _worst_first(reasons: Sequence[VerdictReason]) -> Judgement:
    return Judgement(tuple(sorted(reasons, key=lambda reason: reason.verdict is not Verdict.UNUSABLE)))
