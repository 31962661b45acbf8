"""The verdict, the table of accuracy and the coverage of a run as text: one screen, or one paragraph."""

from __future__ import annotations

import textwrap
from collections.abc import Iterator, Mapping, Sequence
from dataclasses import replace
from pathlib import Path
from typing import Any

from epitransfer.pipeline.core.facts import RunFacts
from epitransfer.pipeline.core.lengths import label_lengths
from epitransfer.pipeline.core.stage_records import replaced_inputs
from epitransfer.pipeline.core.terminal import FAILS_ACCEPT, MEETS_ACCEPT, align_columns, wrap_lines
from epitransfer.pipeline.core.workflow_hints import WORKFLOW_FILE
from epitransfer.pipeline.products.report.accuracy_table import (
    AccuracyNote,
    Row,
    list_notes,
    needs_control,
    tabulate_accuracy,
)
from epitransfer.pipeline.quality.acceptance import Acceptance
from epitransfer.pipeline.quality.assessment import Assessment, assess
from epitransfer.pipeline.quality.remarks import find_overruled
from epitransfer.pipeline.quality.verdict import Judgement, is_unusable, judge_run

_Records = Mapping[str, Mapping[str, Any]]
_MOST_LINES, _COLUMNS = 22, 80
# With points on less of the site, whole woods or roofs are missing.
_WELL_COVERED = 0.8


def describe_accuracy(records: _Records, acceptance: Acceptance | None = None) -> str:
    """All of it as one paragraph; empty before `fuse`."""
    judgement, table, notes = _compose(records)
    if judgement is None:
        return ""
    meaning = [] if is_unusable(judgement) else [judgement.meaning]
    rows = [f"{name}: {measured} (predicted: {predicted})." for name, predicted, measured in table[1:]]
    verdict = replace(judgement, acceptance=acceptance).describe()
    return " ".join([verdict, *meaning, *rows, *(f"{one.label}: {one.text}" for one in notes)])


def describe_accuracy_in_lines(
    records: _Records, *, is_brief: bool = False, footer: Sequence[str] = (), acceptance: Acceptance | None = None
) -> list[str]:
    """The same in lines of 80 columns. A brief text leaves out what does not fit on one screen with its `footer`."""
    judgement, table, notes = _compose(records, WORKFLOW_FILE.get())
    if judgement is None:
        return []
    notes = [one for one in notes if not (is_brief and one.is_detail)]
    reasons = len(judgement.reasons)
    first = _list_acceptance(acceptance, is_brief=is_brief) if acceptance else []
    while True:
        below = [f"  {one.label:<8}  {one.text}" for one in notes]
        lines = wrap_lines([*first, *_list_verdict(judgement, reasons), *align_columns(table), *below, *footer])
        if not is_brief or len(lines) <= _MOST_LINES or not (reasons or notes):
            return lines
        # The first reason counts more than any note but the coverage, and the shift more than further reasons.
        if len(notes) > (3 if reasons > 1 else reasons):
            notes.pop()
        else:
            reasons -= 1


def _list_acceptance(acceptance: Acceptance, *, is_brief: bool) -> list[str]:
    """Not indented: released Makefiles take each indented line for a part of the verdict."""
    if acceptance.is_accepted and is_brief:
        return [MEETS_ACCEPT]
    return [MEETS_ACCEPT if acceptance.is_accepted else FAILS_ACCEPT, *textwrap.wrap(str(acceptance), _COLUMNS)]


def _list_verdict(judgement: Judgement, reasons: int) -> list[str]:
    """The verdict, so many of its reasons, and the kinds of the others."""
    verdict, *texts = judgement.sentences[: 1 + reasons]
    if others := judgement.reasons[reasons:]:
        texts.append(f"{'Also' if reasons else 'Reasons'}: {', '.join(one.doubt for one in others)}. See --verbose.")
    return [verdict, *(f"  {text}" for text in texts or [judgement.meaning])]


def list_advice(
    facts: RunFacts, found: Assessment, judgement: Judgement, workflow: Path | None = None
) -> Iterator[str]:
    """What would make the map better, in the terms of a workflow file or else of the command."""
    if found.within and not facts.dense and judgement.gaps and (judgement.gaps.with_points or 1.0) < _WELL_COVERED:
        remedy = f"add [dense] to {workflow.name}" if workflow else "run again with --dense"
        yield f"To measure more of the site, {remedy}."
    if needs_control(facts, found):
        keys = "control_points or reference in [refine]" if workflow else "refine.control_points or --reference"
        yield f"To place the map better, set {keys}."


def _compose(
    records: _Records, workflow: Path | None = None
) -> tuple[Judgement | None, tuple[Row, ...], list[AccuracyNote]]:
    facts = RunFacts.from_records(records)
    judgement = judge_run(facts)
    if judgement is None or replaced_inputs(records, "fuse"):
        return None, (), []
    found = assess(facts)
    notes = [AccuracyNote("Coverage", str(judgement.gaps))] if judgement.gaps else []
    notes += list_notes(facts, found)
    if overruled := find_overruled(facts):
        notes.append(AccuracyNote("Log", overruled))
    notes += [AccuracyNote("Advice", text) for text in list_advice(facts, found, judgement, workflow)]
    return label_lengths((judgement, tabulate_accuracy(facts, found), notes), has_unit=found.has_unit)
