"""The accuracy statements of the ASPRS Positional Accuracy Standards for Digital Geospatial Data, Edition 2.

The standard prescribes their wording (section 7.16 of version 2), so it is not ours to shorten.
"""

from __future__ import annotations

import math
import re
from collections.abc import Iterator, Sequence
from dataclasses import dataclass
from itertools import count

import numpy as np

from pipeline.engine._accept_limits import AcceptConfig
from pipeline.engine._error_bounds import bound_by_checkpoints
from pipeline.engine.facts import RunFacts, SurveyError
from pipeline.engine.progress import list_first, pluralize
from pipeline.engine.remarks import ASPRS_MIN_CHECKPOINTS
from pipeline.geometry.arrays import Floats

_STANDARD = "ASPRS Positional Accuracy Standards for Digital Geospatial Data, Edition 2, Version 2 (2024)"
_VEGETATED = re.compile(r"(?<![a-z])(vva|veg|vegetated)(?![a-z])", re.IGNORECASE)
# The survey must be twice as accurate as the class. Beyond three times the class, an error is a blunder.
_SURVEY_SHARE, _BLUNDER_CLASSES = 0.5, 3.0
_BIAS_SHARE = 0.25
_CLASS_STEPS = (1.0, 1.5, 2.0, 2.5, 3.0, 4.0, 5.0, 7.5)
_CM = 100.0
SCOPE = (
    "The checkpoints were measured in the adjusted photos, not in the points, the surface or the orthomosaic. "
    "Each RMSE includes the stated error of their survey. "
    "The acceptance is stricter than a class, since it allows for chance."
)


@dataclass(frozen=True, slots=True)
class _Test:
    """Some checkpoints along some axes, in centimetres."""

    symbol: str
    kind: str  # of the class
    names: Sequence[str]
    errors_cm: Floats  # (n, axes)
    survey_cm: float

    @classmethod
    def of(cls, points: Sequence[SurveyError], *, is_horizontal: bool) -> _Test:
        axes = slice(0, 2) if is_horizontal else slice(2, 3)
        errors_cm = _CM * np.array([point.error_m for point in points])[:, axes]
        sigmas_cm = _CM * np.array([point.survey_sigma_m for point in points])[:, axes]
        symbol, kind = ("RMSE_H", "Horizontal") if is_horizontal else ("RMSE_V", "Vertical")
        return cls(symbol, kind, [point.name for point in points], errors_cm, _root_mean_square(sigmas_cm))

    @property
    def rmse_cm(self) -> float:
        return math.hypot(_root_mean_square(self.errors_cm), self.survey_cm)

    def list_failures(self, class_cm: float) -> Iterator[str]:
        """Why the checkpoints do not show a class."""
        if self.rmse_cm > class_cm:
            yield "the RMSE exceeds it"
        if self.survey_cm > _SURVEY_SHARE * class_cm:
            yield f"the survey, at {self.survey_cm:.1f} cm, is not twice as accurate"
        is_blunder = np.abs(self.errors_cm).max(axis=1) > _BLUNDER_CLASSES * class_cm
        if blunders := [name for name, is_one in zip(self.names, is_blunder, strict=True) if is_one]:
            yield f"the error exceeds three times the class at {list_first(blunders)}"

    def find_least_class(self) -> float:
        classes = (step * 10.0**power for power in count() for step in _CLASS_STEPS)
        return next(class_cm for class_cm in classes if not any(self.list_failures(class_cm)))


def state_accuracy(facts: RunFacts, accept: AcceptConfig | None) -> list[tuple[str, str]]:
    """A name and a statement for each test; none without checkpoints, or if an earlier version has measured them.

    The class is the limit of `[accept]`, or else the smallest round one that the checkpoints show.
    """
    stage = facts.score if facts.score.checkpoints else facts.refine
    checked = stage.checkpoints
    if not (checked and checked.points and all(point.survey_sigma_m for point in checked.points)):
        return []
    # Not spanned, or with points left out, the map has had no full test.
    is_spread = bound_by_checkpoints(facts, checked, stage.checkpoint_places_m, "vertical").spans_map
    left_out = facts.refine.checkpoints_far_off if stage is facts.refine else ()
    is_whole = is_spread and not left_out
    limits = accept or AcceptConfig()
    vegetated = [point for point in checked.points if _VEGETATED.search(point.name)]
    open_ground = [point for point in checked.points if point not in vegetated]

    horizontal = _Test.of(checked.points, is_horizontal=True)
    statement = _state(horizontal, "tested horizontal positional accuracy", limits.horizontal_m, is_whole=is_whole)
    lines = [("Horizontal", statement)]
    if open_ground:
        vertical = _Test.of(open_ground, is_horizontal=False)
        statement = _state(vertical, "Non-Vegetated Vertical Accuracy (NVA)", limits.vertical_m, is_whole=is_whole)
        lines.append(("Vertical (NVA)", statement))
    lines.append(("Vertical (VVA)", _state_vegetated(vegetated)))
    if not is_spread:
        lines.append(("Layout", "The checkpoints do not span the whole map, and say nothing about its far parts."))
    if left_out:
        lines.append(("Left out", f"Far off, and not in these figures: {list_first(left_out)}."))
    return lines


def _state(test: _Test, accuracy: str, limit_m: float | None, *, is_whole: bool) -> str:
    class_cm = _CM * limit_m if limit_m else test.find_least_class()
    of_class = f"a {class_cm:g} (cm) {test.symbol} {test.kind} Positional Accuracy Class"
    found = f"The {accuracy} was found to be {test.symbol} = {test.rmse_cm:.1f} (cm)"
    n = len(test.names)
    if failures := "; ".join(test.list_failures(class_cm)):
        # The standard has no wording for this.
        return f"This data set does not meet {of_class}: {failures}. {found} at {pluralize(n, 'checkpoint')}."
    if n < ASPRS_MIN_CHECKPOINTS:
        text = (
            f"This data set was tested as required by {_STANDARD}. Although the Standards call for a minimum of thirty "
            f"(30) checkpoints, this test was performed using ONLY {n} checkpoints. This data set was produced to meet "
            f"{of_class}. {found} using the reduced number of checkpoints."
        )
    elif is_whole:
        text = f"This data set was tested to meet {_STANDARD} for {of_class}. {found}."
    else:
        text = f"{found} at {n} checkpoints. That is within {of_class}, but it is no full test; see below."
    if (bias_cm := float(np.abs(test.errors_cm.mean(axis=0)).max())) > _BIAS_SHARE * class_cm:
        text += f" The mean error of {bias_cm:.1f} cm exceeds a quarter of the class, and should be investigated."
    return text if limit_m else f"{text} No class was specified; this is the smallest round one that the errors allow."


def _state_vegetated(points: Sequence[SurveyError]) -> str:
    if not points:
        return "Not tested: no checkpoint is marked as vegetated."
    return (
        f"The Vegetated Vertical Accuracy (VVA) was found to be RMSE_V = "
        f"{_Test.of(points, is_horizontal=False).rmse_cm:.1f} (cm) at {pluralize(len(points), 'checkpoint')}. "
        "The standard sets no limit for it."
    )


def _root_mean_square(values: Floats) -> float:
    """Of the lengths of the rows."""
    return float(np.sqrt(np.sum(values**2) / len(values)))
