"""Whether the map of a run may be delivered."""

from __future__ import annotations

from collections.abc import Mapping
from typing import Any

from pipeline.engine._accept_limits import check_acceptance
from pipeline.engine._acceptance import Acceptance, refuse_unaccepted
from pipeline.engine.config import Configuration
from pipeline.engine.run_folder import RunFolder
from pipeline.engine.verdict import is_unusable, refuse_unusable
from stages.runs.workflow import find_failures


def find_acceptance(folder: RunFolder, configuration: Configuration | None = None) -> Acceptance | None:
    """The map against `[accept]` of a workflow, by default the stored one; None without that section."""
    limits = configuration.sections.get("accept") if configuration else folder.accept
    return None if limits is None else check_acceptance(limits, folder.facts, folder.judgement)


def explain_refusal(
    folder: RunFolder, configuration: Configuration, records: Mapping[str, Any], *, strict: bool
) -> str | None:
    """Why a workflow writes no files after the stages with these records; None if it does."""
    if failures := find_failures(records, configuration):
        return failures.message
    acceptance = find_acceptance(folder, configuration)
    if acceptance and not acceptance.is_accepted:
        return str(acceptance)
    return "the map is unusable" if strict and is_unusable(folder.judgement) else None


def refuse_unfit(folder: RunFolder) -> None:
    """Raises an error with exit code 8 if the map fails `[accept]`, or is unusable."""
    refuse_unaccepted(find_acceptance(folder), folder.root)
    refuse_unusable(folder.judgement, folder.root)
