"""The section `[accept]`: what a delivery needs, and the test of a map against it."""

from __future__ import annotations

import re
from collections.abc import Iterator, Mapping, Sequence
from dataclasses import replace
from functools import partial
from operator import attrgetter
from typing import Annotated, Any, ClassVar, Literal

from pydantic import BaseModel, BeforeValidator, ConfigDict, Field

from pipeline.engine._acceptance import Acceptance, Criterion
from pipeline.engine._error_bounds import ErrorBound, choose_bound, list_measured_bounds
from pipeline.engine.assessment import Assessment, Evidence, assess
from pipeline.engine.facts import FlownCoverage, RunFacts
from pipeline.engine.progress import list_first, pluralize
from pipeline.engine.verdict import Judgement, Verdict, is_unusable

_ERRORS = {
    "horizontal": "the absolute horizontal error",
    "vertical": "the absolute vertical error",
    "within": "the relative vertical error",
}
_TYPED_NUMBER = re.compile(r"\s*+([-+]?[\d.,]++(?:e[-+]?\d++)?)\s*+(\S*+)\s*+")
# How many of each make one.
_PER_METRE = {"": 1.0, "m": 1.0, "cm": 100.0, "mm": 1000.0}
_PER_SHARE = {"": 1.0, "%": 100.0}
_IMPROVE = "add control points (refine.control_points), or tie the map to LiDAR (refine.reference)"


def _parse_limit(units: Mapping[str, float], example: str, given: Any) -> Any:
    if not isinstance(given, str):
        return given
    found = _TYPED_NUMBER.fullmatch(given.lower())
    if found is None or found[2] not in units:
        raise ValueError(f"a limit such as {example}; for none, remove the key")
    return float(found[1].replace(",", ".")) / units[found[2]]


_Length = Annotated[float, Field(gt=0.0), BeforeValidator(partial(_parse_limit, _PER_METRE, '0.1 or "10 cm"'))]
_Share = Annotated[float, Field(ge=0.0, le=1.0), BeforeValidator(partial(_parse_limit, _PER_SHARE, '0.8 or "80 %"'))]


class AcceptConfig(BaseModel):
    """The limits within which a workflow writes its files."""

    model_config = ConfigDict(extra="forbid", frozen=True, allow_inf_nan=False)
    # An unset variable of a Makefile must not open the gate.
    refuses_empty: ClassVar[bool] = True

    verdict: Literal["check", "good"] = Field(default="check", description="Worst verdict that passes: check or good")
    horizontal_m: _Length | None = Field(default=None, description="Largest absolute horizontal error, one sigma (m)")
    vertical_m: _Length | None = Field(default=None, description="Largest absolute vertical error, one sigma (m)")
    within_m: _Length | None = Field(default=None, description="Largest relative vertical error, one sigma (m)")
    coverage: _Share | None = Field(
        default=None,
        description="Least share with measured points, from 0 to 1: of export.area, or else of the flown ground (1)",
    )
    measured: bool = Field(default=False, description="Whether each error must be measured over the whole map")

    @property
    def tests_coverage(self) -> Literal[True] | None:
        """None as without the section, so that no other limit makes the stage `surface` stale."""
        return None if self.coverage is None else True


def add_acceptance(judgement: Judgement | None, config: AcceptConfig | None, facts: RunFacts) -> Judgement | None:
    """The verdict with the result of `[accept]`, if there are both."""
    if judgement is None or config is None:
        return judgement
    return replace(judgement, acceptance=check_acceptance(config, facts, judgement))


def check_acceptance(config: AcceptConfig, facts: RunFacts, judgement: Judgement | None) -> Acceptance:
    """Tests a map against the limits. A figure that is not known fails."""
    if judgement is None:
        return Acceptance((Criterion(False, "the run has no finished map"),))
    return Acceptance(tuple(_list_criteria(config, facts, judgement)))


def _list_criteria(config: AcceptConfig, facts: RunFacts, judgement: Judgement) -> Iterator[Criterion]:
    is_met = judgement.verdict in (Verdict.GOOD, config.verdict)
    yield Criterion(is_met, f"the verdict is {judgement.verdict} (accept.verdict = {config.verdict})")
    if is_unusable(judgement):
        return
    assessment = assess(facts)
    for name in _ERRORS:
        if limit_m := getattr(config, f"{name}_m"):
            yield _check_error(facts, assessment, name, limit_m, must_be_measured=config.measured)
    if config.coverage is not None:
        yield _check_coverage(facts.surface.flown, config.coverage)


def _check_error(
    facts: RunFacts, assessment: Assessment, name: str, limit_m: float, *, must_be_measured: bool
) -> Criterion:
    limit = f"accept.{name}_m = {limit_m}"
    figure = getattr(assessment, name)
    if figure is None or not assessment.has_unit:
        return Criterion(False, f"{_ERRORS[name]} is not known in metres ({limit})")
    measured = list_measured_bounds(facts, name)
    bound = choose_bound(assessment, name, measured, must_be_measured=must_be_measured)
    if bound is None:
        found = _describe_widest(facts, measured) if measured else "only predicted"
        statement = f"{_ERRORS[name]} is {_format_beside(figure.value, limit_m)} m, but {found}"
        demand = ", accept.measured = true" if must_be_measured else ""
        return Criterion(False, f"{statement} ({limit}{demand})", _suggest_measurement(facts, name))
    # The marks of a checkpoint are more accurate than a point of the map.
    noise_m = assessment.local.value if assessment.local and name == "vertical" else 0.0
    if bound.source is Evidence.CHECKPOINTS and bound.value_m <= limit_m < noise_m:
        statement = (
            f"the noise of single heights is {_format_beside(noise_m, limit_m)} m, which checkpoints do not show"
        )
        return Criterion(False, f"{statement} ({limit})", "fly lower, or with more overlap")
    statement = f"{_ERRORS[name]} {_describe_bound(facts, bound, measured, limit_m)} ({limit})"
    return Criterion(bound.upper_m <= limit_m, statement, _suggest_remedy(facts, bound, name, limit_m))


def _describe_bound(facts: RunFacts, bound: ErrorBound, measured: Sequence[ErrorBound], limit_m: float) -> str:
    upper = _format_beside(bound.upper_m, limit_m)
    if bound.source is not Evidence.PREDICTION:
        return f"is up to {upper} m: {bound.value_m:.3g} m was {_describe_measurement(facts, bound)}"
    if measured and not any(one.spans_map for one in measured):
        return f"is {upper} m, predicted, since it was {_describe_widest(facts, measured)}"
    return f"is {upper} m, predicted"


def _describe_widest(facts: RunFacts, measured: Sequence[ErrorBound]) -> str:
    return _describe_measurement(facts, max(measured, key=attrgetter("span")))


def _describe_measurement(facts: RunFacts, bound: ErrorBound) -> str:
    text = "measured against the reference"
    if bound.source is Evidence.CHECKPOINTS:
        text = f"measured at {pluralize(bound.checkpoints, 'checkpoint')}"
        if far_off := facts.refine.checkpoints_far_off:
            text += f", without the far-off {list_first(far_off)}"
    if bound.spans_map:
        return text
    share = f"only {100.0 * bound.span:.0f} % of" if bound.span else "not all of"
    return f"{text}, spanning {share} the map"


def _suggest_remedy(facts: RunFacts, bound: ErrorBound, name: str, limit_m: float) -> str:
    if bound.source is not Evidence.PREDICTION and bound.value_m > limit_m:
        return _IMPROVE
    if bound.source is Evidence.PREDICTION or not bound.spans_map:
        return f"{_suggest_measurement(facts, name)}; or {_IMPROVE}"
    if bound.source is Evidence.REFERENCE:
        better = "a denser reference" if name == "within" else "checkpoints all round the site"
        return f"{better} may show {_ERRORS[name]} more precisely"
    needed = bound.count_needed_checkpoints(limit_m)
    return f"about {needed} checkpoints with the same errors would pass accept.{name}_m" if needed else _IMPROVE


def _suggest_measurement(facts: RunFacts, name: str) -> str:
    if sum(bool(part.places) for part in facts.fuse.parts) > 1:
        return "map each part of the site alone, or add photos that join the parts"
    if name == "within":
        return "give score.lidar the tiles of the whole site"
    return "measure the whole map, with checkpoints all round the site or tiles of all of it (score.lidar)"


def _check_coverage(flown: FlownCoverage | None, least: float) -> Criterion:
    limit = f"accept.coverage = {least}"
    if flown is None:
        return Criterion(False, f"the coverage is not known ({limit})")
    # Nothing shows where such photos were taken, so each may stand for a photo's share of lost ground.
    share = flown.share * (1.0 - flown.unplaced_share)
    statement = f"the coverage of {flown.ground} is {_format_beside(share, least)}"
    if flown.unplaced_share:
        statement += ", if the photos without a position show other ground"
    remedy = "add photos of what the layer `coverage` of the report shows as missing, or add [dense]"
    return Criterion(share >= least, f"{statement} ({limit})", remedy)


def _format_beside(value: float, limit: float) -> str:
    """Three digits, or as many as show on which side of its limit a value lies."""
    for digits in range(3, 17):
        rounded = float(f"{value:.{digits}g}")
        if (rounded - limit) * (value - limit) > 0.0:
            return str(rounded)
    return str(value)
