"""Sentences that the table of accuracy has replaced."""

from __future__ import annotations

from collections.abc import Iterator, Mapping
from typing import Any

from pipeline.engine.assessment import assess
from pipeline.engine.facts import MapRegistration, RunFacts
from pipeline.engine.progress import list_first, pluralize
from pipeline.engine.registration_words import SHIFTS, describe_parameters
from pipeline.report._accuracy_table import list_notes, tabulate_accuracy


def describe_coverage(records: Mapping[str, Mapping[str, Any]]) -> str:
    """Photos mapped of photos given, and the parts of the map; empty if `depth` did not record them."""
    facts = RunFacts.from_records(records).depth
    if facts.parts is None:
        return ""
    text = f"{facts.mapped} of {facts.photos} photos are mapped"
    if len(facts.parts) <= 1:
        return f"{text}, in one part." if facts.parts else f"{text}."
    return f"{text}, in {len(facts.parts)} separate parts of {list_first(facts.parts)} photos."


def describe_accuracy_by_topic(facts: RunFacts, checkpoints: Mapping[str, Any] | None) -> list[tuple[str, str]]:
    """The table and its notes, under the three earlier topics."""
    found = assess(facts, checkpoints)
    rows = tabulate_accuracy(facts, found)[1:]
    notes = [*list_notes(facts, found)]
    checks = [one.text for one in notes if one.label in {"Checks", "Far off", "Left out", "Slope", "Crowns"}]
    if found.checkpoints:
        checks.append(f"{pluralize(found.checkpoints, 'checkpoint')}.")
    topics = {
        "Accuracy": [f"{name}: {measured} (predicted: {predicted})." for name, predicted, measured in rows],
        "Map as a whole": [one.text for one in notes if one.label in {"Datum", "Shift"}],
        "Independent check": checks or ["Nothing checks these predictions."],
    }
    return [(topic, " ".join(texts)) for topic, texts in topics.items() if rows and texts]


def describe_shape(found: MapRegistration) -> Iterator[str]:
    """A sentence on turn, tilt and scale, if one is determined."""
    if texts := [text for name, text in describe_parameters(found).items() if name not in SHIFTS]:
        yield f"The map is {', '.join(texts)}."
