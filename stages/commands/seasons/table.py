"""The tables of a season, with one row for each flight: `flights.csv`, and the catalogue `flights.parquet`."""

from __future__ import annotations

import csv
import io
import os
from collections.abc import Iterator, Mapping, Sequence
from contextlib import suppress
from dataclasses import asdict, dataclass, fields, replace
from itertools import count
from pathlib import Path
from typing import Any

from epitransfer.pipeline.core.errors import EpiTransferError
from epitransfer.pipeline.core.files.storage import move
from epitransfer.pipeline.core.files.writing import write_whole
from epitransfer.pipeline.core.points.geoparquet import PointDataset
from epitransfer.pipeline.core.progress import say
from epitransfer.pipeline.core.terminal import align_columns
from epitransfer.pipeline.products.exports.season_catalogue import encode_catalogue
from epitransfer.pipeline.products.report.accuracy_statement import describe_accuracy
from epitransfer.pipeline.products.report.web_list import Delivery
from epitransfer.pipeline.quality.assessment import assess
from epitransfer.pipeline.quality.verdict import Verdict
from epitransfer.stages.commands.seasons.cards import Outcome
from epitransfer.stages.commands.seasons.collection import Collection, list_set_aside
from epitransfer.stages.commands.seasons.layout import Season
from epitransfer.stages.commands.seasons.schedule import describe_problem
from epitransfer.stages.engine.delivery import judge_map
from epitransfer.stages.engine.results import add_origin
from epitransfer.stages.engine.run_folder import RunFolder

GONE = "card is gone"
_EARLIER = "card has a later flight"
_FAILED = "failed with exit code"
_FORMULA_SIGNS = ("=", "+", "-", "@")


@dataclass(frozen=True, slots=True)
class SeasonFlight:
    """A row of `flights.csv`. What is not known is None."""

    flight: str  # the name of its card
    deliverables: str  # their state
    verdict: str = "no map"
    report: str = ""  # its path in the folder of the season
    summary: str = ""
    problem: str = ""
    flight_id: str | None = None
    accepted: bool | None = None
    points: int | None = None  # sparse ones
    coverage: float | None = None  # as `[accept]` tests it
    horizontal_m: float | None = None  # these three: the errors of its assessment
    vertical_m: float | None = None
    within_m: float | None = None
    dataset: str | None = None  # the folder or the URL of the one that has its points


def list_flights(
    season: Season, cards: Sequence[str], outcomes: Mapping[str, Outcome], collection: Collection
) -> list[SeasonFlight]:
    """Those of all cards, also of other calls; then those whose card is gone."""
    set_aside = list_set_aside(season)
    flights = [_describe_card(season, name, outcomes.get(name), collection, set_aside) for name in cards]
    return [*flights, *_list_gone(season, flights, collection)]


def _describe_card(
    season: Season, name: str, outcome: Outcome | None, collection: Collection, set_aside: set[str]
) -> SeasonFlight:
    flight = _describe_run(season, name, _describe_deliverables(season, name, outcome))
    problem = (outcome or Outcome.load(season, name)).problem
    rows = collection.list_rows()
    homes = [dataset for dataset, row in rows if row["flight_id"] == flight.flight_id]
    original, error = collection.copies.get(name), collection.refused.get(name)
    if original:
        problem = f"It is the same flight as {original}, and the dataset has only that one."
    elif error:
        problem = f"The dataset is not up to date with it. {describe_problem(error)}"
    if problem:
        # A renamed card leaves a run behind, whose id is then set aside too.
        own_rows = (one for one in rows if original or one[1]["flight_id"] not in set_aside)
        homes = [dataset for dataset, row in own_rows if row["name"] == (original or name)]
    if problem and homes and not (original or error):
        problem = f"The dataset keeps its earlier points. {problem}"
    return replace(flight, problem=problem, dataset=season.shorten(homes[0].location) if homes else None)


def _describe_deliverables(season: Season, name: str, outcome: Outcome | None) -> str:
    if outcome is None:
        return "not checked"
    if outcome.exit_code:
        return f"{_FAILED} {outcome.exit_code}"
    if not (season.deliveries / name).is_dir():
        return "not asked for"
    return "up to date without a site" if outcome.lacks_site else "up to date"


def _describe_run(season: Season, name: str, deliverables: str) -> SeasonFlight:
    folder = RunFolder(season.runs / name)
    flight = SeasonFlight(name, deliverables)
    # The flight has reported a damaged run.
    with suppress(EpiTransferError, OSError):
        if (report := folder.output_path("report") / "index.html").is_file():
            flight = replace(flight, report=report.relative_to(season.root).as_posix())
        if judgement := add_origin(folder, judge_map(folder)):
            errors: dict[str, Any] = assess(folder.facts).to_columns()
            return replace(
                flight,
                verdict=judgement.verdict.value,
                summary=describe_accuracy(folder.manifest["stages"]).partition(". ")[2],
                flight_id=judgement.metadata["flight_id"],
                accepted=judgement.acceptance.is_accepted if judgement.acceptance else None,
                points=PointDataset(folder.output_path("points")).rows,
                coverage=judgement.gaps.coverage if judgement.gaps else None,
                horizontal_m=errors.get("horizontal_error_m"),
                vertical_m=errors.get("vertical_error_m"),
                within_m=errors.get("within_error_m"),
            )
    return flight


def _list_gone(season: Season, present: Sequence[SeasonFlight], collection: Collection) -> Iterator[SeasonFlight]:
    """The flights of the dataset that no card has."""
    cards = {flight.flight for flight in present}
    failed = {flight.flight for flight in present if flight.problem or flight.deliverables == "not checked"}
    ids = {flight.flight_id for flight in present}
    others = [run.name for run in season.runs.iterdir() if run.name not in cards and not run.name.startswith(".")]
    runs = {flight.flight_id: flight for flight in (_describe_run(season, name, GONE) for name in sorted(others))}
    for dataset, row in collection.list_rows():
        # The row of a card that has failed stands for its earlier points, unless these have a run of their own.
        if row["flight_id"] in ids or (row["name"] in failed and row["flight_id"] not in runs):
            continue
        name = row["flight_id"] if row["name"] in {None, *cards} else row["name"]
        flight = runs.get(row["flight_id"]) or SeasonFlight(
            name, GONE, row["verdict"], flight_id=row["flight_id"], accepted=row["accepted"], points=row["points"],
            horizontal_m=row["horizontal_error_m"], vertical_m=row["vertical_error_m"], within_m=row["within_error_m"],
        )  # fmt: skip
        state = _EARLIER if row["name"] in cards else GONE
        yield replace(flight, deliverables=state, dataset=season.shorten(dataset.location))
    if spare := [name for name in sorted(others) if season.locate_log(name).exists()]:
        say(f"note: no card has these names; their runs and deliveries stay until you delete them: {', '.join(spare)}")


def list_deliveries(flights: Sequence[SeasonFlight]) -> dict[str, Delivery]:
    """What the page of the deliveries must say of each flight, by its name."""

    def explain_refusal(flight: SeasonFlight) -> str:
        if flight.deliverables.startswith("up to date"):
            # Without `strict`, an unfit map is delivered too, and says so itself.
            return ""
        if flight.accepted is False:
            return "Not accepted"
        if flight.verdict == Verdict.UNUSABLE:
            return "The map is unusable"
        return "The flight has failed" if flight.deliverables.startswith(_FAILED) else ""

    # A path may give away more than the readers of that page should know.
    return {one.flight: Delivery(Path(one.dataset or "").name, explain_refusal(one)) for one in flights}


def write_table(season: Season, flights: Sequence[SeasonFlight], collection: Collection) -> Path:
    """Writes both tables, and returns the path of the CSV file."""
    # If the datasets cannot be read, their catalogue stays as it is.
    if collection.datasets:
        is_dataset = Path(season.dataset).resolve() == season.root.resolve()
        name = "catalogue.parquet" if is_dataset else "flights.parquet"
        _write_own(season, season.root / name, encode_catalogue(collection.datasets, season.root))
    text = io.StringIO()
    writer = csv.writer(text, lineterminator="\n")
    writer.writerow(column.name for column in fields(SeasonFlight))
    writer.writerows(map(_format_cell, asdict(flight).values()) for flight in flights)
    return _write_own(season, season.root / "flights.csv", text.getvalue().encode(errors="backslashreplace"))


def _write_own(season: Season, wanted: Path, content: bytes) -> Path:
    """Writes a table if it has changed. One that the user has written or changed stays, and ours gets a number."""
    # Copies tell our table from the user's. With two of them, a kill between the steps does no harm.
    last = season.runs / f".{wanted.name}"
    coming = season.runs / f".{wanted.stem}.next{wanted.suffix}"
    own = [copy.read_bytes() for copy in (last, coming) if copy.is_file()]
    path = wanted
    for number in count(2):
        if not os.path.lexists(path) or (path.is_file() and not path.is_symlink() and path.read_bytes() in own):
            break
        say(f"warning: {path} stays as it is, because the last call did not write it so")
        path = wanted.with_stem(f"{wanted.stem}-{number}")
    if path.exists():
        if path.read_bytes() == content:
            return path
        write_whole(last, path.read_bytes())
    write_whole(coming, content)
    write_whole(path, content)
    move(coming, last)
    return path


def _format_cell(value: object) -> object:
    if isinstance(value, bool):
        return str(value).lower()
    # A spreadsheet would run it.
    return f"'{value}" if isinstance(value, str) and value.startswith(_FORMULA_SIGNS) else value


def tabulate_flights(flights: Sequence[SeasonFlight]) -> list[str]:
    """The lines of the closing table."""

    def format_error(error_m: float | None) -> str:
        return "" if error_m is None else f"{error_m:.2g} m" if error_m < 1.0 else f"{error_m:.1f} m"

    rows = [("flight", "accepted", "verdict", "points", "horizontal", "vertical", "deliverables")]
    for one in flights:
        accepted = {True: "yes", False: "no", None: ""}[one.accepted]
        errors = format_error(one.horizontal_m), format_error(one.vertical_m)
        rows.append(
            (one.flight, accepted, one.verdict, f"{one.points:,}" if one.points else "", *errors, one.deliverables)
        )
    return align_columns(rows)
