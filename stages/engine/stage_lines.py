"""What a stage has done, in one short line for the terminal."""

from __future__ import annotations

from collections.abc import Mapping
from typing import Any

# The fields are those of the stage's record. Other stages show the first clause of their summary.
_LINES = {
    "match": "{outputs[matches][rows]:,} matches",
    "refine": "the poses fit the photos to {facts[median_epipolar_residual_after_px]:.2f} pixels",
    "depth": "depths in {facts[mapped]} of {facts[photos]} photos",
    "fuse": "{outputs[points][rows]:,} points",
    "dense": "{facts[points]:,} dense points",
    "score": "{facts[matches_with_reference]:,} of {facts[matches]:,} depths compared with the reference",
}


def summarize_stage(stage: str, record: Mapping[str, Any], *, is_brief: bool) -> str:
    """The line for the record of a stage, of any version."""
    summary: str = record.get("summary", "")
    if not is_brief:
        return summary
    try:
        return _LINES[stage].format_map(record)
    except (KeyError, TypeError):
        return summary.partition("; ")[0].partition(", ")[0]
