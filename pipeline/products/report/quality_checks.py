"""What to distrust in a run: the reasons of its verdict, the remarks of its assessment, and its warnings."""

from __future__ import annotations

from collections.abc import Callable, Iterator, Mapping, Sequence
from dataclasses import dataclass, replace
from typing import Any

from epitransfer.pipeline.products.rasters.coverage import Coverage
from epitransfer.pipeline.products.report.folders import hide_quotations
from epitransfer.pipeline.products.report.run_data import RunData
from epitransfer.pipeline.quality.assessment import QualityIssue, assess
from epitransfer.pipeline.quality.verdict import Gaps, Judgement

# Serious are the reasons of the verdict, and nothing else.
RANKS = SERIOUS, CAUTION, NOTE = ("serious", "caution", "note")
# The rule of a warning is this, and the name of its stage.
WARNING_OF = "warning of "
# By stage. The photos that `ingest` cannot use are in its warnings.
_FAILED_ITEMS = {"match": "pairs of photos gave no matches", "dense": "photos gave no dense points"}

Numbers = Mapping[str, Any]


@dataclass(frozen=True, slots=True)
class MapGaps:
    """What the map of the report lacks."""

    cell_m: float
    surface: Coverage
    orthophoto_share: float | None  # that is missing; None without the stage `orthophoto`
    is_whole: bool = True  # False for an area

    def __str__(self) -> str:
        return f"Of its cells of {self.cell_m:.2g} m, {100.0 * self.surface.missing_share:.0f} % have no height."

    def add_to(self, judgement: Judgement | None) -> Judgement | None:
        """The verdict with the gaps of this map, which may show only an area."""
        if judgement is None or judgement.gaps is None:
            return judgement
        gaps = replace(judgement.gaps, without_height=self.surface.missing_share, without_pixel=self.orthophoto_share)
        return replace(
            judgement, gaps=gaps if self.is_whole else replace(gaps, with_points=None, coverage=None, coverage_of=None)
        )

    def list_issues(self) -> list[QualityIssue]:
        """A caution if much is missing."""
        causes = []
        if Gaps(0, 0, without_height=self.surface.missing_share).is_large:
            causes.append(f"{self} The shaded surface is grey where it is filled, and pink where it is missing.")
        if (share := self.orthophoto_share) and Gaps(0, 0, without_pixel=share).is_large:
            causes.append(f"In the orthomosaic, {100.0 * share:.0f} % of the site has no pixel.")
        return [QualityIssue("holes", CAUTION, " ".join(["The map has holes.", *causes]))] if causes else []


def find_issues(run: RunData, numbers: Numbers) -> list[QualityIssue]:
    """All issues, the most serious first, from the run and `report_numbers`."""
    found = [*list_serious_issues(run.judgement), *(issue for rule in RULES for issue in rule(run, numbers))]
    return sorted(found, key=lambda issue: RANKS.index(issue.rank))


def list_serious_issues(judgement: Judgement | None) -> list[QualityIssue]:
    """The reasons of a verdict."""
    return [QualityIssue(str(one.doubt), SERIOUS, one.sentence) for one in (judgement.reasons if judgement else ())]


def list_stage_warnings(run: RunData, _: Numbers) -> Iterator[QualityIssue]:
    """Those of the last stage first."""
    for stage, record in reversed([*run.records.items()]):
        for text in map(hide_quotations, record.get("warnings", [])):
            yield QualityIssue(WARNING_OF + stage, CAUTION, text[:1].upper() + text[1:])
        if stage in _FAILED_ITEMS and (items := record.get("items") or {}).get("failed"):
            text = f"{items['failed']} of {items['total']} {_FAILED_ITEMS[stage]}."
            yield QualityIssue("failed items", CAUTION, text)


def _list_remarks(run: RunData, numbers: Numbers) -> Iterator[QualityIssue]:
    yield from assess(run.recorded, numbers.get("checkpoints")).remarks


RULES: Sequence[Callable[[RunData, Numbers], Iterator[QualityIssue]]] = (_list_remarks, list_stage_warnings)
