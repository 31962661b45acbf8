"""What the customer reads first, in the page and in the PDF. It names no setting and no command."""

from __future__ import annotations

from collections.abc import Iterator
from dataclasses import dataclass

from pipeline.engine.findings import FINDINGS
from pipeline.engine.progress import format_length
from pipeline.engine.verdict import Judgement, Verdict, is_unusable
from pipeline.report.summary import Line, Numbers, format_area

_MEANINGS = {
    Verdict.GOOD: "The automatic checks found no reason to doubt this map.",
    Verdict.CHECK: "Have this map checked before you rely on it.",
    Verdict.UNUSABLE: "Do not rely on this map.",
}


@dataclass(frozen=True, slots=True)
class Overview:
    """The verdict in plain words, and a small table."""

    verdict: Verdict | None  # None without points
    meaning: str
    doubts: tuple[str, ...]
    lines: tuple[Line, ...]


def build_overview(numbers: Numbers, area_m2: float | None = None) -> Overview:
    """The overview from `report_numbers`. `area_m2` is that of the map; default: the area with points."""
    judgement: Judgement | None = numbers.get("judgement")
    lines = tuple(_lines(numbers, area_m2 or numbers["came_out"]["points"]["area_m2"]))
    if judgement is None:
        return Overview(None, "", (), lines)
    doubts = dict.fromkeys(FINDINGS[reason.doubt].meaning for reason in judgement.reasons)
    return Overview(judgement.verdict, _MEANINGS[judgement.verdict], tuple(doubts), lines)


def _lines(numbers: Numbers, area_m2: float) -> Iterator[Line]:
    flown, dense = numbers["flown"], numbers["came_out"].get("dense")
    mapped = flown["usable"] if flown.get("mapped") is None else flown["mapped"]
    yield "Area", f"{format_area(area_m2)}, from {mapped} of {flown['frames']} photos"
    if flown["date"]:
        yield "Flown on", flown["date"]
    if gsd_m := flown["gsd_m"]["median"]:
        heights = f"; a height every {format_length(dense['spacing_m'])}" if dense else ""
        yield "Resolution", f"{format_length(gsd_m)} per pixel of a photo{heights}"
    if flown["crs"]:
        yield "Coordinate system", flown["crs"]
    if is_unusable(numbers.get("judgement")):
        yield "Accuracy", "None is stated, because the map is unusable."
    else:
        yield from numbers.get("accuracy", ())
