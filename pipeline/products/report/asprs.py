"""The accuracy statements of the ASPRS Positional Accuracy Standards for Digital Geospatial Data, Edition 2.

The standard prescribes their wording (section 7.16 of version 2), so it is not ours to shorten.
"""

from __future__ import annotations

import math
from collections.abc import Iterator, Mapping, Sequence
from dataclasses import dataclass, replace
from itertools import count

import numpy as np

from epitransfer.pipeline.core.facts import RunFacts, SurveyError
from epitransfer.pipeline.core.geometry.arrays import Floats
from epitransfer.pipeline.core.progress import list_first, pluralize
from epitransfer.pipeline.quality.accept_limits import AcceptConfig
from epitransfer.pipeline.quality.checkpoints import is_vegetated, list_open_points, list_unmeasured
from epitransfer.pipeline.quality.error_bounds import bound_by_checkpoints
from epitransfer.pipeline.quality.remarks import ASPRS_MIN_CHECKPOINTS

_STANDARD = "ASPRS Positional Accuracy Standards for Digital Geospatial Data, Edition 2, Version 2 (2024)"
# The survey must be twice as accurate as the class. Beyond three times the class, an error is a blunder.
_SURVEY_SHARE, _BLUNDER_CLASSES = 0.5, 3.0
_BIAS_SHARE = 0.25
_CLASS_STEPS = (1.0, 1.5, 2.0, 2.5, 3.0, 4.0, 5.0, 7.5)
_CM = 100.0
SCOPE = (
    "The horizontal accuracy and the VVA were measured at the marks in the adjusted photos. "
    "So they test the aerial triangulation, not the orthomosaic or the points."
)
_LIMIT_IS_NO_CLASS = "The limit of the acceptance asks less: it tests the marks in the photos, and not the survey."


@dataclass(frozen=True, slots=True)
class _Test:
    """Some checkpoints along some axes, in centimetres."""

    symbol: str
    kind: str  # of the class
    names: Sequence[str]
    errors_cm: Floats  # (n, axes)
    survey_cm: float
    where: str = ""  # they were measured

    @classmethod
    def of(cls, points: Sequence[SurveyError], *, is_horizontal: bool) -> _Test:
        """At the marks in the photos."""
        axes = slice(0, 2) if is_horizontal else slice(2, 3)
        errors_cm = _CM * np.array([point.error_m for point in points])[:, axes]
        sigmas_cm = _CM * np.array([point.survey_sigma_m for point in points])[:, axes]
        symbol, kind = ("RMSE_H", "Horizontal") if is_horizontal else ("RMSE_V", "Vertical")
        names = [point.name for point in points]
        return cls(symbol, kind, names, errors_cm, _root_mean_square(sigmas_cm), "in the photos")

    @classmethod
    def in_surface(cls, points: Sequence[SurveyError], errors_m: Mapping[str, float]) -> _Test:
        errors_cm = _CM * np.array([[errors_m[point.name]] for point in points])
        return replace(cls.of(points, is_horizontal=False), errors_cm=errors_cm, where="in the surface")

    @property
    def rmse_cm(self) -> float:
        return math.hypot(_root_mean_square(self.errors_cm), self.survey_cm)

    def list_failures(self, class_cm: float) -> Iterator[str]:
        """Why the checkpoints do not show a class."""
        if self.rmse_cm > class_cm:
            yield f"the RMSE {self.where} exceeds it"
        if self.survey_cm > _SURVEY_SHARE * class_cm:
            yield "the survey is not twice as accurate"
        is_blunder = np.abs(self.errors_cm).max(axis=1) > _BLUNDER_CLASSES * class_cm
        if blunders := [name for name, is_one in zip(self.names, is_blunder, strict=True) if is_one]:
            yield f"the error {self.where} exceeds three times the class at {list_first(blunders)}"


@dataclass(frozen=True, slots=True)
class _Standing:
    """What, beside the errors, decides whether a class may be claimed."""

    is_accepted: bool | None  # None without `[accept]`
    is_whole: bool  # whether the checkpoints span the map, and all of them count
    is_product: bool = True  # otherwise, only the aerial triangulation was tested


def state_accuracy(
    facts: RunFacts,
    accept: AcceptConfig | None,
    surface_errors_m: Mapping[str, float],
    *,
    is_accepted: bool | None = None,
    is_sigma_given: bool = False,
) -> list[tuple[str, str]]:
    """A name and a statement for each test; none without checkpoints, or if an earlier version has measured them.

    The class is the limit of `[accept]`, or else the smallest round one that the checkpoints show.
    `is_sigma_given` tells whether the user has set the sigma of the points that have none in their list.
    """
    stage = facts.score if facts.score.checkpoints else facts.refine
    checked = stage.checkpoints
    if not (checked and checked.points and all(point.survey_sigma_m for point in checked.points)):
        return []
    vegetated = [point for point in checked.points if is_vegetated(point.name)]
    survey = _describe_survey(checked.points, is_sigma_given=is_sigma_given)
    last = [("Vertical (VVA)", _state_vegetated(vegetated)), ("Survey", survey)]
    if (bound := bound_by_checkpoints(facts, checked, stage.checkpoint_places_m, "vertical")) is None:
        return [("Vertical (NVA)", "Not tested: all checkpoints are marked as vegetated."), *last]

    points, unmeasured = list_open_points(checked), list_unmeasured(facts)
    standing = _Standing(is_accepted, bound.spans_map and not unmeasured)
    limits = accept or AcceptConfig()
    horizontal = [_Test.of(points, is_horizontal=True)]
    lines = [
        ("Horizontal", _state(horizontal, "tested horizontal positional accuracy", limits.horizontal_m, standing)),
        ("Vertical (NVA)", _state_vertical(points, surface_errors_m, limits.vertical_m, standing)),
        *last,
    ]
    if not bound.spans_map:
        lines.append(("Layout", "The checkpoints do not span the whole map, and say nothing about its far parts."))
    if unmeasured:
        lines.append(("Left out", f"Far off, and not measured by an earlier version: {list_first(unmeasured)}."))
    return lines


def _state_vertical(
    points: Sequence[SurveyError], surface_errors_m: Mapping[str, float], limit_m: float | None, standing: _Standing
) -> str:
    at_marks = _Test.of(points, is_horizontal=False)
    if not (covered := [point for point in points if point.name in surface_errors_m]):
        text = _state([at_marks], "vertical accuracy of the marks", limit_m, replace(standing, is_product=False))
        return f"Only the aerial triangulation was tested, not the delivered heights. {text}"
    # The marks count too, so that a point without a height is not dropped.
    tests = [_Test.in_surface(covered, surface_errors_m), at_marks]
    text = _state(tests, "Non-Vegetated Vertical Accuracy (NVA)", limit_m, standing)
    text += f" The NVA is that of the delivered surface. The marks in the photos have {at_marks.rmse_cm:.1f} cm."
    if missing := [point.name for point in points if point not in covered]:
        text += f" The surface has no height at {list_first(missing)}."
    return text


def _state(tests: Sequence[_Test], accuracy: str, limit_m: float | None, standing: _Standing) -> str:
    """The figure is that of the first test. All must show the class."""
    test, n = tests[0], len(tests[0].names)
    class_cm = _CM * limit_m if limit_m else _find_least_class(tests)
    of_class = f"a {class_cm:.4g} (cm) {test.symbol} {test.kind} Positional Accuracy Class"
    found = f"The {accuracy} was found to be {test.symbol} = {test.rmse_cm:.1f} (cm)"
    counted = f"{found} at {pluralize(n, 'checkpoint')}."
    # The standard has wording only for the last two cases.
    if failures := "; ".join(_list_failures(tests, class_cm)):
        if standing.is_accepted:
            return f"{counted} That does not show {of_class}: {failures}. {_LIMIT_IS_NO_CLASS}"
        return f"This data set does not meet {of_class}: {failures}. {counted}"
    if standing.is_accepted is False:
        return f"{counted} No class is claimed, because the map is not accepted."
    if not (standing.is_whole and standing.is_product):
        text = f"{counted} That is within {of_class}, but it is no full test."
    elif n < ASPRS_MIN_CHECKPOINTS:
        text = (
            f"This data set was tested as required by {_STANDARD}. Although the Standards call for a minimum of thirty "
            f"(30) checkpoints, this test was performed using ONLY {n} checkpoints. This data set was produced to meet "
            f"{of_class}. {found} using the reduced number of checkpoints."
        )
    else:
        text = f"This data set was tested to meet {_STANDARD} for {of_class}. {found}."
    if (bias_cm := float(np.abs(test.errors_cm.mean(axis=0)).max())) > _BIAS_SHARE * class_cm:
        text += f" The mean error of {bias_cm:.1f} cm exceeds a quarter of the class, and should be investigated."
    return text if limit_m else f"{text} No class was specified; this is the smallest round one that the errors allow."


def _list_failures(tests: Sequence[_Test], class_cm: float) -> list[str]:
    """Those of the first test that fails."""
    return next(filter(None, (list(test.list_failures(class_cm)) for test in tests)), [])


def _find_least_class(tests: Sequence[_Test]) -> float:
    classes = (step * 10.0**power for power in count() for step in _CLASS_STEPS)
    return next(class_cm for class_cm in classes if not _list_failures(tests, class_cm))


def _state_vegetated(points: Sequence[SurveyError]) -> str:
    if not points:
        return "Not tested: no checkpoint is marked as vegetated."
    return (
        f"The Vegetated Vertical Accuracy (VVA) was found to be RMSE_V = "
        f"{_Test.of(points, is_horizontal=False).rmse_cm:.1f} (cm) at {pluralize(len(points), 'checkpoint')}. "
        "The standard sets no limit for it."
    )


def _describe_survey(points: Sequence[SurveyError], *, is_sigma_given: bool) -> str:
    level, up = (_Test.of(points, is_horizontal=is_horizontal).survey_cm for is_horizontal in (True, False))
    text = f"Each RMSE includes the error of the survey: {level:.1f} cm horizontally, and {up:.1f} cm vertically."
    if is_sigma_given or all(point.listed and point.listed.has_sigmas for point in points):
        return f"{text} That is as the surveyor has stated it."
    if all(point.listed for point in points):
        return f"{text} That is assumed, since the list of checkpoints does not state it."
    return f"{text} Where the list of checkpoints does not state it, it is assumed."


def _root_mean_square(values: Floats) -> float:
    """Of the lengths of the rows."""
    return float(np.sqrt(np.sum(values**2) / len(values)))
