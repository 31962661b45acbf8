"""The facts of `report`."""

from __future__ import annotations

from epitransfer.pipeline.core.facts.records import StageFacts


class ReportFacts(StageFacts):
    """What the report lacks."""

    stage = "report"

    photos_missing: bool | None = None
    missing_share: float | None = None  # of the site in its preview; only earlier versions recorded it
    is_unfinished: bool | None = None  # whether the page is that of a run without depths
