"""What to distrust in a run: the reasons of its verdict, and what the summary above them does not say."""

from __future__ import annotations

import math
from collections.abc import Callable, Iterator, Mapping, Sequence
from dataclasses import dataclass, replace
from typing import Any

from pipeline.engine.facts import OWN_SWEEPS
from pipeline.engine.progress import pluralize
from pipeline.engine.verdict import Gaps, Judgement
from pipeline.rasters.coverage import Coverage
from pipeline.report.figures import format_number, method_label
from pipeline.report.figures import format_percent as percent
from pipeline.report.run_data import RunData, required_checkpoints

# Serious are the reasons of the verdict, and nothing else.
RANKS = SERIOUS, CAUTION, NOTE = ("serious", "caution", "note")
BIN_TIMES = 1.5  # a bin is reported if its error is 1.5 times the overall error
BIN_LEAST = 100  # pixels; the error of a smaller bin is chance
MASKED_SHARE = 0.3  # of the depths; more rejected ones are reported
UNCOMMON_SHARE = 0.5  # of the pixels; more that another method lacks are reported
_SHIFT_M = 0.05  # a shift of the points below 5 cm is not reported
_SHIFT_SIGMAS = 3.0  # nor is one that chance explains

Numbers = Mapping[str, Any]


@dataclass(frozen=True, slots=True)
class QualityIssue:
    """A reason to distrust a result."""

    rule: str
    rank: str  # one of RANKS
    text: str


@dataclass(frozen=True, slots=True)
class MapGaps:
    """What the map of the report lacks."""

    cell_m: float
    surface: Coverage
    orthophoto_share: float | None  # that is missing; None without the photos

    def __str__(self) -> str:
        return f"Heights in cells of {self.cell_m:.2g} m: {self.surface}."

    def add_to(self, judgement: Judgement | None) -> Judgement | None:
        """The verdict with the gaps of this map, which may show only an area."""
        if judgement is None or judgement.gaps is None:
            return judgement
        gaps = replace(judgement.gaps, without_height=self.surface.missing_share, without_pixel=self.orthophoto_share)
        return replace(judgement, gaps=gaps)

    def list_issues(self) -> list[QualityIssue]:
        """A caution if much is missing."""
        if not Gaps(0, 0, self.surface.missing_share, self.orthophoto_share).is_large:
            return []
        text = f"The map has holes. {self} The shaded surface is grey where it is filled, and pink where it is missing."
        return [QualityIssue("holes", CAUTION, text)]


def find_issues(run: RunData, numbers: Numbers) -> list[QualityIssue]:
    """All issues, the most serious first, from the run and `report_numbers`."""
    found = [*list_serious_issues(run.judgement), *(issue for rule in RULES for issue in rule(run, numbers))]
    return sorted(found, key=lambda issue: RANKS.index(issue.rank))


def list_serious_issues(judgement: Judgement | None) -> list[QualityIssue]:
    """The reasons of a verdict."""
    return [QualityIssue(one.doubt.value, SERIOUS, one.sentence) for one in (judgement.reasons if judgement else ())]


def _independent_checks(run: RunData, numbers: Numbers) -> Iterator[QualityIssue]:
    good, n = numbers["how_good"], (numbers["checkpoints"] or {"n": 0})["n"]
    if good is None and not n:
        text = "No independent reference (LiDAR or checkpoints). All accuracies are only the run's own predictions."
        if "sweeps" in run.paths and any(run.paths["sweeps"].iterdir()):
            text += " The LiDAR scans of the bag can check them: epitransfer score RUN."
        yield QualityIssue("nothing independent", CAUTION, text)
    elif not n:
        text = "No independent checkpoints."
        if not (good.get("registration") or {}).get("horizontal_m"):
            text += " The reference shows errors of the depths, but not where the whole map lies."
        yield QualityIssue("checkpoints", CAUTION, text)
    elif n < required_checkpoints():
        text = f"{pluralize(n, 'checkpoint')}, but ASPRS requires {required_checkpoints()} for an accuracy statement."
        yield QualityIssue("checkpoints", CAUTION, text)
    if good and (run.recorded.score.lidar == OWN_SWEEPS or (good["truth"] or {}).get("kind") == "sweeps"):
        text = (
            "The reference is LiDAR from the same flight. It is positioned with the same logged poses, so errors of "
            "these poses do not show."
        )
        yield QualityIssue("nothing independent", CAUTION, text)


def _stage_warnings(run: RunData, _: Numbers) -> Iterator[QualityIssue]:
    for stage, record in reversed([*run.records.items()]):
        for text in record.get("warnings", []):
            yield QualityIssue(f"warning of {stage}", CAUTION, text[:1].upper() + text[1:])
        if stage != "ingest" and (items := record.get("items") or {}).get("failed"):
            text = f"{items['failed']} of {items['total']} items failed in {stage}."
            yield QualityIssue("failed items", CAUTION, text)


def _shifted_points(_: RunData, numbers: Numbers) -> Iterator[QualityIssue]:
    """A shift of score corrects the reference, never the delivered points."""
    shift = (numbers["how_good"] or {}).get("control_points") or (numbers["how_good"] or {}).get("found_shift")
    if not shift:
        return
    distance, sigma = math.hypot(*shift["translation_m"]), math.hypot(*shift["sigma_m"])
    if distance > max(_SHIFT_SIGMAS * sigma, _SHIFT_M):
        east, north, up = shift["translation_m"]
        what, key = ("control points", "control_points") if "by_point" in shift else ("LiDAR", "reference")
        text = (
            f"The delivered points are shifted by {format_number(distance)} m against the {what} "
            f"({east:+.2f} m east, {north:+.2f} m north, {up:+.2f} m up). The depth errors below do not include this "
            f"shift. To correct the points, set refine.{key}."
        )
        yield QualityIssue("shifted", CAUTION, text)


def _pairs_as_logged(run: RunData, numbers: Numbers) -> Iterator[QualityIssue]:
    reasons = run.recorded.refine.pairs_not_refined | run.recorded.refine.pairs_set_aside
    selected = numbers["came_out"]["pairs"]["selected"]
    for why, n in sorted(reasons.items(), key=lambda item: -item[1]):
        rank = CAUTION if n > 0.1 * selected else NOTE
        yield QualityIssue("pairs as logged", rank, f"{n} of {pluralize(selected, 'pair')} not refined: {why}")


def _problems(run: RunData, numbers: Numbers) -> Iterator[QualityIssue]:
    flown = numbers["flown"]
    if lost := flown["frames"] - flown["usable"]:
        text = f'{lost} of {pluralize(flown["frames"], "frame")} not usable; see the table "Frames with a problem".'
        yield QualityIssue("frames", NOTE, text)
    used = [
        (row["frame_id"], row["problem"])
        for row in run.frames.select(["frame_id", "usable", "problem"]).to_pylist()
        if row["usable"] and row["problem"]
    ]
    # Ingest warns of the notes itself, where it records their number.
    if len(used) > run.recorded.ingest.photos_with_notes:
        text = f"{pluralize(len(used), 'frame')} used despite a problem, for example {used[0][0]}: {used[0][1]}"
        yield QualityIssue("frames", CAUTION, text)


def _masked(_: RunData, numbers: Numbers) -> Iterator[QualityIssue]:
    came = numbers["came_out"]
    depths = came["depths"].get(came["published_method"])
    if not depths or not depths["n"]:
        return
    share = (depths["n"] - depths["kept"]) / depths["n"]
    if share > MASKED_SHARE:
        why, n = max(depths["masked_by_reason"].items(), key=lambda item: item[1])
        rank = CAUTION if share > 2 * MASKED_SHARE else NOTE
        yield QualityIssue(
            "masked", rank, f"{percent(share)} of the depths rejected. Main reason ({n:,} depths): {why}"
        )


def _worst_bins(_: RunData, numbers: Numbers) -> Iterator[QualityIssue]:
    good = numbers["how_good"]
    entry = good and good["methods"][good["calibration"]["method"]]
    if not entry or entry["all"]["abs_rel"] is None:
        return
    overall = entry["all"]["abs_rel"]
    for key, unit, what in (("by_range", "m", "range"), ("by_parallax", "deg", "parallax")):
        full = [b for b in entry.get(key) or [] if b["all"]["n"] >= BIN_LEAST]
        if full and (worst := max(full, key=lambda b: b["all"]["abs_rel"]))["all"]["abs_rel"] > BIN_TIMES * overall:
            error, low, high = worst["all"]["abs_rel"], worst["from"], worst["to"]
            span = f"above {low:g} {unit}" if high is None else f"of {low:g} to {high:g} {unit}"
            times = f"relative error (AbsRel) {error:.3g}, {error / overall:.1f} times the overall value"
            text = f"Largest errors at a {what} {span}: {times}."
            yield QualityIssue(f"by {what}", CAUTION, text)


def _few_common_pixels(_: RunData, numbers: Numbers) -> Iterator[QualityIssue]:
    good = numbers["how_good"]
    if good is None:
        return
    methods = {name: entry for name, entry in good["methods"].items() if name not in good["untrained"]}
    published = methods.get(good["calibration"]["method"])
    if len(methods) > 1 and published and published["common"]["n"] < (1.0 - UNCOMMON_SHARE) * published["all"]["n"]:
        fewest = min(methods, key=lambda name: methods[name]["kept_share"] or 0.0)
        text = (
            f"The methods are compared on only {published['common']['n']:,} of {published['all']['n']:,} pixels, "
            f"because {method_label(fewest)} rejects many. See also the errors on each method's own pixels."
        )
        yield QualityIssue("common pixels", CAUTION, text)


def _datum(run: RunData, _: Numbers) -> Iterator[QualityIssue]:
    """Heights that were stated or assumed, not read from a file."""
    datum, why = run.recorded.ingest.height_datum, run.recorded.ingest.height_datum_why
    if run.is_local:
        return
    if run.recorded.refine.is_tied:
        what = "control points" if run.recorded.refine.control_points else "reference"
        yield QualityIssue("datum", NOTE, f"The heights of the map follow the {what}.")
    elif datum == "unknown":
        text = "The heights are as logged: their datum is unknown. If you know it, set ingest.height_datum."
        yield QualityIssue("datum", CAUTION, text)
    elif datum in {"takeoff", "local"}:
        text = f"The heights belong to no national height system. Their datum is: {datum} ({why})."
        yield QualityIssue("datum", CAUTION, text)
    elif run.setting("ingest", "height_datum") not in {None, "auto"}:
        yield QualityIssue("datum", NOTE, f"The height datum, {datum}, was stated by the user. No file confirms it.")
    geoid = run.setting("ingest", "geoid")
    if isinstance(geoid, int | float):
        yield QualityIssue("geoid", NOTE, f"One geoid height, {geoid:g} m, is used for the whole flight.")
    if height := run.recorded.pair.assumed_above_ground_m:
        text = f"The pairs were selected for an assumed height above ground of {height:g} m."
        yield QualityIssue("height above ground", NOTE, text)


RULES: Sequence[Callable[[RunData, Numbers], Iterator[QualityIssue]]] = (
    _independent_checks,
    _stage_warnings,
    _pairs_as_logged,
    _problems,
    _worst_bins,
    _few_common_pixels,
    _shifted_points,
    _masked,
    _datum,
)
