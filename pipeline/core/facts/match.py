"""The facts of `match`."""

from __future__ import annotations

from collections.abc import Sequence

from epitransfer.pipeline.core.facts.records import StageFacts


class MatchFacts(StageFacts):
    """What matched the pairs."""

    stage = "match"

    device: str | None = None
    weights: Sequence[str] = ()  # their digests
    pairs_by_sift: int = 0
    matching_px: int | None = None  # most photos were halved until their longest side was nearest to this
