"""The verdict on a file that is cut from a dataset, from the rows of its flights."""

from __future__ import annotations

import json
from collections.abc import Iterator, Mapping, Sequence
from typing import Any

from epitransfer.pipeline.core.flight_days import is_later_day
from epitransfer.pipeline.core.geodesy.vertical_datums import SAME_TAKEOFF_M
from epitransfer.pipeline.core.progress import list_first
from epitransfer.pipeline.core.versions import installed_versions
from epitransfer.pipeline.quality.acceptance import Acceptance, Criterion
from epitransfer.pipeline.quality.verdict import Judgement, Verdict, VerdictReason

_Row = Mapping[str, Any]


def name_flight(row: _Row) -> str:
    """By its card, or else by its id."""
    return str(row["name"] or row["flight_id"])


def is_fit(row: _Row) -> bool:
    """Earlier versions, and `--no-strict`, also store other flights."""
    return row["verdict"] != Verdict.UNUSABLE and row["accepted"] is not False and not row["caution"]


def judge_cut(rows: Sequence[_Row]) -> Judgement:
    """That of the worst flight. It lists them all, and names the version that cuts them."""
    tested = [row for row in rows if row["accepted"] is not None]
    # The limits of some flights do not hold for the others.
    is_decided = len(tested) == len(rows) or not all(row["accepted"] for row in tested)
    unfit = [name_flight(row) for row in rows if not is_fit(row)]
    return Judgement(
        tuple(_list_reasons(rows)),
        metadata={"epitransfer_version": installed_versions().get("epitransfer", "")},
        acceptance=Acceptance(tuple(_list_criteria(tested))) if is_decided else None,
        caution=f"Unfit or out of date: {list_first(unfit)}. It was delivered with --no-strict." if unfit else "",
        flights=tuple(map(_describe_flight, rows)),
    )


def _list_reasons(rows: Sequence[_Row]) -> Iterator[VerdictReason]:
    """One for each kind, so that their number does not grow with the flights. The worst come first."""
    for verdict in (Verdict.UNUSABLE, Verdict.CHECK):
        names_by_kind: dict[str, list[str]] = {}
        # A run that was cut down to its points has no verdict, so nothing has checked it.
        for row in (row for row in rows if (row["verdict"] or Verdict.CHECK) == verdict):
            for reason in json.loads(row["verdict_reasons"]) or ["no verdict"]:
                names_by_kind.setdefault(reason.partition(":")[0], []).append(name_flight(row))
        for kind, names in names_by_kind.items():
            yield VerdictReason(kind, f"in {list_first(names)}.", verdict)


def _list_criteria(rows: Sequence[_Row]) -> Iterator[Criterion]:
    for is_met, words in ((True, "are met by"), (False, "are missed by")):
        if names := [name_flight(row) for row in rows if row["accepted"] is is_met]:
            yield Criterion(is_met, f"the limits of [accept] {words} {list_first(names)}")


def _describe_flight(row: _Row) -> dict[str, Any]:
    described = {key: row[key] for key in ("flight_id", "name", "verdict", "accepted", "version")}
    digests = [one["sha256"] for one in json.loads(row["inputs"])[:1]]
    return described | {"photos": next(iter(digests), None)}


def have_one_takeoff(rows: Sequence[Mapping[str, Any]]) -> bool:
    """Whether the altitudes of some flights show one zero of heights. The weather moves them between days."""
    levels_m = [row["takeoff_altitude_m"] for row in rows]
    times_ns = [row["first_time"] for row in rows]
    if None in (*levels_m, *times_ns):
        return False
    return max(levels_m) - min(levels_m) < SAME_TAKEOFF_M and not is_later_day(max(times_ns), min(times_ns))
