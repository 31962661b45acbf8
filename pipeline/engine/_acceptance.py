"""The section `[accept]`: what a delivery needs, and whether a map has it."""

from __future__ import annotations

from collections.abc import Iterator
from dataclasses import dataclass
from typing import Annotated, Literal

from pydantic import BaseModel, ConfigDict, Field

from pipeline.engine.assessment import Assessment, Evidence, assess
from pipeline.engine.errors import UnusableMapError
from pipeline.engine.facts import RunFacts
from pipeline.engine.verdict import Judgement, Verdict, is_unusable

_Limit = Annotated[float, Field(gt=0.0)] | None
_ERRORS = {
    "horizontal": "the absolute horizontal error",
    "vertical": "the absolute vertical error",
    "within": "the relative vertical error",
}


class AcceptConfig(BaseModel):
    """The limits within which a workflow writes its files."""

    model_config = ConfigDict(extra="forbid", frozen=True, allow_inf_nan=False)

    verdict: Literal["check", "good"] = Field(default="check", description="Worst verdict that passes: check or good")
    horizontal_m: _Limit = Field(default=None, description="Largest absolute horizontal error, one sigma (m)")
    vertical_m: _Limit = Field(default=None, description="Largest absolute vertical error, one sigma (m)")
    within_m: _Limit = Field(default=None, description="Largest relative vertical error, one sigma (m)")
    coverage: float | None = Field(
        default=None, ge=0.0, le=1.0, description="Least share of the site with measured points, from 0 to 1 (1)"
    )
    measured: bool = Field(default=False, description="Whether an error that is only predicted fails its limit")


@dataclass(frozen=True, slots=True)
class Criterion:
    """One limit, tested."""

    is_met: bool
    text: str  # with the figure and the limit


@dataclass(frozen=True, slots=True)
class Acceptance:
    """All limits of a workflow, tested on one map."""

    criteria: tuple[Criterion, ...]

    @property
    def is_accepted(self) -> bool:
        """Whether the map meets them all."""
        return all(criterion.is_met for criterion in self.criteria)

    @property
    def reason(self) -> str:
        """The limits that decide: those that are missed, or else all."""
        return "; ".join(criterion.text for criterion in self.criteria if criterion.is_met == self.is_accepted)

    def __str__(self) -> str:
        return f"{'Accepted' if self.is_accepted else 'Not accepted'}: {self.reason}."


def check_acceptance(config: AcceptConfig, facts: RunFacts, judgement: Judgement | None) -> Acceptance:
    """Tests a map against the limits. A figure that is not known fails."""
    if judgement is None:
        return Acceptance((Criterion(False, "the run has no finished map"),))
    return Acceptance(tuple(_list_criteria(config, assess(facts), judgement)))


def acceptance_fields(acceptance: Acceptance | None) -> dict[str, bool | str | None]:
    """The keys of a JSON object; both are null without the section."""
    if acceptance is None:
        return {"accepted": None, "acceptance": None}
    return {"accepted": acceptance.is_accepted, "acceptance": str(acceptance)}


def refuse_unaccepted(acceptance: Acceptance | None, where: object) -> None:
    """Raises an error with exit code 8 if a limit is missed."""
    if acceptance and not acceptance.is_accepted:
        raise UnusableMapError(
            "E-ACCEPT-01",
            "the map fails [accept]; nothing was delivered, and earlier files stay",
            where=str(where),
            found=acceptance.reason,
            hint="improve the map as its report says, or change the limits in [accept]",
        )


def _list_criteria(config: AcceptConfig, assessment: Assessment, judgement: Judgement) -> Iterator[Criterion]:
    is_met = judgement.verdict in (Verdict.GOOD, config.verdict)
    yield Criterion(is_met, f"the verdict is {judgement.verdict} (accept.verdict = {config.verdict})")
    if is_unusable(judgement):
        return
    for name in _ERRORS:
        if limit_m := getattr(config, f"{name}_m"):
            yield _check_error(assessment, name, limit_m, must_be_measured=config.measured)
    if config.coverage is not None:
        yield _check_coverage(judgement.gaps.with_points if judgement.gaps else None, config.coverage)


def _check_error(assessment: Assessment, name: str, limit_m: float, *, must_be_measured: bool) -> Criterion:
    figure = getattr(assessment, name)
    limit = f"accept.{name}_m = {limit_m}"
    if figure is None or not assessment.has_unit:
        return Criterion(False, f"{_ERRORS[name]} is not known in metres ({limit})")
    statement = f"{_ERRORS[name]} is {_format_beside(figure.value, limit_m)} m"
    if must_be_measured and figure.source is Evidence.PREDICTION:
        return Criterion(False, f"{statement}, but only predicted ({limit}, accept.measured = true)")
    return Criterion(figure.value <= limit_m, f"{statement}, {assessment.describe_source(figure)} ({limit})")


def _check_coverage(share: float | None, least: float) -> Criterion:
    limit = f"accept.coverage = {least}"
    if share is None:
        return Criterion(False, f"the coverage is not known ({limit})")
    return Criterion(share >= least, f"the coverage is {_format_beside(share, least)} ({limit})")


def _format_beside(value: float, limit: float) -> str:
    """Three digits, or as many as show on which side of its limit a value lies."""
    for digits in range(3, 17):
        rounded = float(f"{value:.{digits}g}")
        if (rounded - limit) * (value - limit) > 0.0:
            return str(rounded)
    return str(value)
