"""Tells the owner of a run from an earlier version whether to run it again, and why."""

from __future__ import annotations

from collections.abc import Iterator, Sequence
from dataclasses import dataclass
from typing import Any, Literal

from epitransfer.pipeline.core.errors import quote
from epitransfer.stages.engine.advice.run_traits import RunTraits
from epitransfer.stages.engine.advice.wrong_results import (
    EXPORT,
    RELEASES,
    WRONG_RESULTS,
    WrongResult,
    find_release,
)
from epitransfer.stages.engine.run_folder import RunFolder

_ANSWERS = {
    "yes": "yes",
    "maybe": "only if one of these cases is yours",
    "no": "no; none of its known faults concerns this map",
}


@dataclass(frozen=True, slots=True)
class RerunAdvice:
    """The wrong results that concern a run, or may do so."""

    folder: RunFolder
    of_stages: Sequence[WrongResult]  # the sure ones first
    of_exports: Sequence[WrongResult]

    @classmethod
    def of(cls, folder: RunFolder) -> RerunAdvice:
        """From the versions of the stages, and from what the run says of its flight."""
        traits = RunTraits(folder.manifest.get("stages", {}), folder)
        rows = sorted((row for row in WRONG_RESULTS if row.concerns(traits)), key=lambda row: not row.is_sure)
        return cls(folder, [row for row in rows if row.stage != EXPORT], [row for row in rows if row.stage == EXPORT])

    @property
    def answer(self) -> Literal["yes", "maybe", "no"]:
        """Whether to run it again."""
        if not self.of_stages:
            return "no"
        return "yes" if self.of_stages[0].is_sure else "maybe"

    def to_json(self) -> dict[str, Any]:
        """The object `run_again` of `status --json`."""
        return {
            "answer": self.answer,
            "made_by": self._made_by,
            "reasons": [self._row_to_json(row) for row in self.of_stages],
            "exports": [self._row_to_json(row) for row in self.of_exports],
        }

    def describe(self) -> Iterator[str]:
        """Lines for the terminal; none for a run that no earlier version has left a fault in."""
        if not (self.of_stages or self.of_exports):
            return
        yield f"This run is from version {self._made_by or 'unknown'}. Run it again: {_ANSWERS[self.answer]}."
        yield from map(_describe_row, self.of_stages)
        if self.of_stages:
            yield f"With the photos in place: epitransfer run --out {quote(self.folder.root)}"
        if self.of_exports:
            yield ""
            yield "Make these files again, if a version before the fix wrote them:"
            yield from map(_describe_row, self.of_exports)

    @property
    def _made_by(self) -> str | None:
        release = find_release(self.folder.manifest.get("stages", {}))
        return release.name if release else None

    def _row_to_json(self, row: WrongResult) -> dict[str, Any]:
        found = {
            "maps": _plain(row.maps),
            "wrong": _plain(row.wrong),
            "applies": "yes" if row.is_sure else "maybe",
            "fixed_in": RELEASES[row.release].name,
        }
        if row.stage == EXPORT:
            return found
        used = self.folder.manifest["stages"][row.stage]["version"]
        return found | {"stage": row.stage, "stage_version": used, "fixed_stage_version": row.stage_version}


def _describe_row(row: WrongResult) -> str:
    label = "applies" if row.is_sure else "may apply"
    return f"  {label:<11}{_plain(row.maps)}: {_plain(row.wrong)}. Fixed in {RELEASES[row.release].name}."


def _plain(markdown: str) -> str:
    return markdown.replace("**", "").replace("`", "")
