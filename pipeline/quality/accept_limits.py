"""The section `[accept]`: what a delivery needs, and the test of a map against it."""

from __future__ import annotations

import math
import re
from collections.abc import Iterator, Mapping
from functools import partial
from typing import Annotated, Any, ClassVar, Literal

from pydantic import BaseModel, BeforeValidator, ConfigDict, Field, model_validator

from epitransfer.pipeline.core.export_settings import Product, SurfaceCut
from epitransfer.pipeline.core.facts import NO_FIT, FlownCoverage, RunFacts
from epitransfer.pipeline.core.progress import list_first, pluralize
from epitransfer.pipeline.quality.acceptance import Acceptance, Criterion
from epitransfer.pipeline.quality.assessment import Assessment, FigureSource, assess
from epitransfer.pipeline.quality.checkpoints import (
    BOTH_CAUSES,
    find_far_checkpoints,
    label_far_checkpoints,
    list_unmeasured,
    measure_open_rmse,
)
from epitransfer.pipeline.quality.error_bounds import ErrorBound, GateFigure, find_gate_figure
from epitransfer.pipeline.quality.findings import describe_small_score, list_refuted_errors
from epitransfer.pipeline.quality.verdict import Judgement, Verdict, is_unusable

_ERRORS = {
    "horizontal": "the absolute horizontal error",
    "vertical": "the absolute vertical error",
    "within": "the relative vertical error",
}
_TYPED_NUMBER = re.compile(r"\s*+([-+]?[\d.,]++(?:e[-+]?\d++)?)(.*)")
_MAY_BE_THOUSANDS = re.compile(r"[-+]?[1-9]\d{0,2},\d{3}")
# How many of each make one.
_PER_METRE = {
    **dict.fromkeys(("", "m", "metre", "metres", "meter", "meters"), 1.0),
    "cm": 100.0,
    "mm": 1000.0,
    **dict.fromkeys(("ft", "foot", "feet", "'"), 1.0 / 0.3048),
    **dict.fromkeys(("usft", "ftus", "us-ft", "usfeet", "sft", "ussurveyft", "ussurveyfeet"), 3937 / 1200),
    **dict.fromkeys(("in", "inch", "inches", '"'), 1.0 / 0.0254),
}
_PER_SHARE = {"": 1.0, "%": 100.0}
_IMPROVE = "add control points (refine.control_points), or tie the map to LiDAR (refine.reference)"
_CHECK_REFERENCE = "either the reference or the map is wrong: check the reference, and remove it from [score] if it is"
_MOST_NAMES = 4
_SurfaceErrors = Mapping[SurfaceCut, Mapping[str, float]]


def _parse_limit(units: Mapping[str, float], example: str, given: Any) -> Any:
    # A bool would pass for the number 1.
    if not isinstance(given, str | bool):
        return given
    found = _TYPED_NUMBER.fullmatch(str(given).lower())
    if found is None or (unit := "".join(found[2].split())) not in units:
        raise ValueError(f"a limit such as {example}; for none, remove the key")
    if _MAY_BE_THOUSANDS.fullmatch(found[1]):
        raise ValueError(f"{found[1].replace(',', '')} or {found[1].replace(',', '.')}: this comma may mean either")
    return float(found[1].replace(",", ".")) / units[unit]


_Length = Annotated[
    float, Field(gt=0.0), BeforeValidator(partial(_parse_limit, _PER_METRE, '0.1, "10 cm" or "0.3 ft"'))
]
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

    @model_validator(mode="after")
    def _check_measured(self) -> AcceptConfig:
        if self.measured and not (self.horizontal_m or self.vertical_m or self.within_m):
            raise ValueError("accept.measured = true tests nothing without accept.horizontal_m, vertical_m or within_m")
        return self

    @property
    def tests_coverage(self) -> Literal[True] | None:
        """None as without the section, so that no other limit makes the stage `surface` stale."""
        return None if self.coverage is None else True


def check_acceptance(
    config: AcceptConfig, facts: RunFacts, judgement: Judgement | None, surfaces: _SurfaceErrors | None = None
) -> Acceptance:
    """Tests a map against the limits. A figure that is not known fails.

    `surfaces` has the errors of each delivered surface and terrain at the checkpoints, m, by their names.
    """
    if judgement is None:
        return Acceptance((Criterion(False, "the run has no finished map"),))
    criteria = list(_list_criteria(config, facts, judgement))
    if config.vertical_m and not is_unusable(judgement):
        for product in (Product.SURFACE, Product.TERRAIN):
            criteria += _check_surfaces(product, surfaces or {}, config.vertical_m)
    return Acceptance(tuple(criteria))


def _check_surfaces(product: Product, surfaces: _SurfaceErrors, limit_m: float) -> Iterator[Criterion]:
    """The worst decides. A checkpoint is otherwise measured at its marks, which a surface smooths over."""
    errors_m = (errors_m for cut, errors_m in surfaces.items() if cut.product is product)
    if not (measured := [*filter(None, map(measure_open_rmse, errors_m))]):
        return
    rmse_m, count = max(measured)
    finding = f"has an RMSE of {_format_beside(rmse_m, limit_m)} m at {pluralize(count, 'checkpoint')}"
    limit = f"accept.vertical_m = {float(f'{limit_m:.6g}')}"
    remedy = f"make the {product} from [dense] points and in its own cells, or deliver only the points"
    yield Criterion(rmse_m <= limit_m, f"the delivered {product} {finding} ({limit})", remedy)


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
    demand = ", accept.measured = true" if must_be_measured else ""
    limit = f"accept.{name}_m = {float(f'{limit_m:.6g}')}{demand}"
    if getattr(assessment, name) is None or not assessment.has_unit:
        return Criterion(False, f"{_ERRORS[name]} is not known in metres ({limit})")
    if name != "within" and (unmeasured := list_unmeasured(facts)):
        statement = f"{_ERRORS[name]} is not known: an earlier version left out the far-off {list_first(unmeasured)}"
        return Criterion(False, f"{statement} ({limit})", "run the flight again (epitransfer run --out RUN)")
    if _is_refuted_by_misfit(facts, limit_m):
        return Criterion(False, f"{_ERRORS[name]} is not known: {NO_FIT} ({limit})", _CHECK_REFERENCE)
    is_refuted = name in list_refuted_errors(facts)
    figure = find_gate_figure(facts, assessment, name, must_be_measured=must_be_measured or is_refuted)
    if is_refuted and math.isinf(figure.value_m):
        statement = f"{_ERRORS[name]} is not known: the score refutes its prediction, and does not measure all of it"
        return Criterion(False, f"{statement} ({limit})", f"{_CHECK_REFERENCE}; or {_suggest_measurement(facts, name)}")
    finding, remedy = _explain_figure(facts, figure, name, limit_m)
    return Criterion(figure.value_m <= limit_m, f"{_ERRORS[name]} {finding} ({limit})", remedy)


def _is_refuted_by_misfit(facts: RunFacts, limit_m: float) -> bool:
    """A map must not pass by its prediction once it is too bad to be measured."""
    registered, heights = facts.score.registration, facts.score.heights
    if registered is None or registered.problem != NO_FIT:
        return False
    # A small part may be too small to fit, which is no fault of the map.
    return not describe_small_score(facts) or (heights is not None and heights.sigma_m > limit_m)


def _explain_figure(facts: RunFacts, figure: GateFigure, name: str, limit_m: float) -> tuple[str, str]:
    """Which term of the rule decides, as a phrase that follows the name of the error; and what would lower it."""
    largest, tightest = figure.largest, figure.tightest
    if largest and (largest.value_m > limit_m or largest.value_m == figure.value_m):
        finding = f"is {_format_beside(largest.value_m, limit_m)} m, {_describe_measurement(largest)}"
        far = find_far_checkpoints(facts) if largest.source is FigureSource.CHECKPOINTS else {}
        if not far:
            return finding, _IMPROVE
        names = list_first(label_far_checkpoints(far.items()), _MOST_NAMES)
        return f"{finding}, with {names}", f"at the far-off checkpoints, {BOTH_CAUSES}"

    if tightest and tightest.upper_m == figure.value_m:
        finding = f"is up to {_format_beside(tightest.upper_m, limit_m)} m: {tightest.value_m:.3g} m was"
        return f"{finding} {_describe_measurement(tightest)}", _suggest_precision(tightest, name, limit_m)

    measured = f"{largest.value_m:.3g} m was {_describe_measurement(largest)}" if largest else ""
    remedy = _suggest_precision(tightest, name, limit_m) if tightest else _suggest_measurement(facts, name)
    if math.isinf(figure.value_m):
        return f"is not shown for the whole map: {measured or 'it is only predicted'}", remedy
    finding = f"is {_format_beside(figure.value_m, limit_m)} m, predicted"
    return f"{finding}, and {measured}" if measured else finding, "; or ".join(dict.fromkeys([remedy, _IMPROVE]))


def _describe_measurement(bound: ErrorBound) -> str:
    text = "measured against the reference"
    if bound.source is FigureSource.CHECKPOINTS:
        text = f"measured at {pluralize(bound.checkpoints, 'checkpoint')}"
    if bound.spans_map:
        return text
    share = f"only {100.0 * bound.span:.0f} % of" if bound.span else "not all of"
    return f"{text}, spanning {share} the map"


def _suggest_precision(bound: ErrorBound, name: str, limit_m: float) -> str:
    if bound.source is FigureSource.REFERENCE:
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
