"""The table of accuracy and the notes below it, for the terminal, the pages and the PDF."""

from __future__ import annotations

from collections.abc import Iterator
from dataclasses import dataclass

from epitransfer.pipeline.core.facts import MapRegistration, RunFacts
from epitransfer.pipeline.core.progress import list_first, pluralize
from epitransfer.pipeline.quality.assessment import Assessment, FigureSource, has_place
from epitransfer.pipeline.quality.checkpoints import find_far_checkpoints, label_far_checkpoints
from epitransfer.pipeline.quality.findings import LEAST_SCORED, can_judge_shape, find_loose_placement, is_score_of_part
from epitransfer.pipeline.quality.references import Quantity, find_reference_kind
from epitransfer.pipeline.quality.registration_words import describe_doming, describe_open_ground, describe_parameters
from epitransfer.pipeline.quality.remarks import find_loose_piece
from epitransfer.pipeline.quality.rounding import format_estimate, format_metres, format_share

# An error of the whole map above this many times the one within it is worth some advice.
MUCH = 3.0
_NOTABLE_GROWTH = 1.05  # of the sigmas; less would not show in two digits
_NOTABLE_OUTLIERS = 0.1  # fewer would hardly change a robust sigma
_MOST_NAMES = 4
_HEAD = ("Error (one sigma)", "predicted", "measured")
# By the figures of an `Assessment`. From the second row to the fifth, each includes the next.
ROWS = {
    "horizontal": "Absolute horizontal",
    "vertical": "Absolute vertical",
    "within": "Relative vertical",
    "shape": "Shape",
    "local": "Noise",
    "scale": "Scale",
    "depth": "Depth on the ray",
}
_MEANINGS = {
    "horizontal": "How far a point lies from its true position, in plan.",
    "vertical": "How far the height of a point lies from its true height.",
    "within": "The error of a height against the rest of the map, without the shift of the whole map.",
    "shape": "The same without the tilt and scale of the whole map: what bending and noise leave.",
    "local": "The scatter of a height against its neighbours. It is not the accuracy of a point.",
    "scale": "The error of a length, as its share: 0.1 % is 1 in 1,000. The errors of its two ends come on top.",
    "depth": "The error of the distance from the camera to a point, as its share.",
}
LEGEND = (
    *((ROWS[name], meaning) for name, meaning in _MEANINGS.items()),
    ("One sigma", "About two errors in three are smaller, and 95 % are below twice the figure."),
    ("Predicted, measured", "By the adjustment itself; against checkpoints or a reference that did not place the map."),
)
"""What each row and column of the table means."""
Row = tuple[str, ...]


@dataclass(frozen=True, slots=True)
class AccuracyNote:
    """A line below the table."""

    label: str
    text: str
    is_detail: bool = False  # only the operator reads it, and only on request


def tabulate_accuracy(facts: RunFacts, found: Assessment) -> tuple[Row, ...]:
    """The head and the rows; none for a map without figures."""
    rows = []
    for name, label in ROWS.items():
        predicted = found.predicted.get(name)
        if name == "within" and not has_place(facts):
            predicted = None  # nothing predicts the tilt of such a map
        rows.append((label, str(predicted or "unknown"), _describe_measured(found, name)))
    return (_HEAD, *rows) if found.within else ()


def _describe_measured(found: Assessment, name: str) -> str:
    figure = found.measured.get(name)
    text = str(figure)
    if figure is None and name == "depth":
        figure = found.relative_depth
        text = f"{figure} relative"
    if figure is None:
        return "not measured"
    if figure.source is FigureSource.CHECKPOINTS:
        return f"{text} at {pluralize(found.checkpoints, 'checkpoint')}"
    if figure.coverage is not None and figure.coverage < LEAST_SCORED:
        return f"{text} on {format_share(figure.coverage)} of the map"
    return text


def list_notes(facts: RunFacts, found: Assessment) -> Iterator[AccuracyNote]:
    """What the table leaves open, the most important first."""
    if found.within is None:
        return
    if datum := " ".join(_describe_datum(facts, found)):
        yield AccuracyNote("Datum", datum)
    if shift := _describe_shift(facts, found):
        yield AccuracyNote("Shift", shift)
    if doming := describe_doming(facts.score.registration or MapRegistration()):
        yield AccuracyNote("Doming", doming)
    if loose := find_loose_piece(facts):
        yield AccuracyNote("Caution", loose)
    yield from _describe_checkpoints(facts)
    yield from _describe_reference(facts)
    if found.relative_depth and "depth" not in found.measured:
        yield AccuracyNote("Depth", "Relative: without the error that all depths share.")
    yield from _describe_sigma_tests(facts)
    yield from _describe_prediction(facts, found)


def _describe_checkpoints(facts: RunFacts) -> Iterator[AccuracyNote]:
    if far := find_far_checkpoints(facts):
        names = list_first(label_far_checkpoints(far.items()), _MOST_NAMES)
        yield AccuracyNote("Far off", f"These checkpoints count, though their survey or the map is wrong: {names}.")
    if left := facts.refine.checkpoints_left_out:
        why = "far off or marked in too few photos" if facts.refine.checkpoints_far_off else "marked in too few photos"
        yield AccuracyNote("Left out", f"Checkpoints that are {why}: {list_first(left)}.")


def _describe_prediction(facts: RunFacts, found: Assessment) -> Iterator[AccuracyNote]:
    if found.worst:
        text = f"In the worst 5 % of the map, heights may be off by {found.worst} or more (predicted)."
        yield AccuracyNote("Worst", text, is_detail=True)
    if facts.fuse.accuracy and (share := facts.fuse.accuracy.worst_share):
        text = f"{_percent(share)} of the sparse points are uncertain: leave out those with quality 4."
        yield AccuracyNote("Quality", text, is_detail=True)
    if (factor := facts.refine.self_check.factor) >= _NOTABLE_GROWTH:
        text = f"Results differ more than predicted, so the sigmas of the poses are {factor:.1f} times larger."
        yield AccuracyNote("Sigmas", text, is_detail=True)


def needs_control(facts: RunFacts, found: Assessment) -> bool:
    """Whether the place is the weak part of a map, and no score shows it. A loose map has its own remedy."""
    expected = facts.fuse.accuracy
    is_free = not (facts.refine.is_tied or find_loose_placement(facts))
    if facts.score and Quantity.VERTICAL in find_reference_kind(facts.score).shows:
        return False
    return bool(is_free and expected and found.within and expected.shared_m > MUCH * found.within.value)


def _describe_datum(facts: RunFacts, found: Assessment) -> Iterator[str]:
    if not has_place(facts):
        yield "The map has no place on earth."
    elif zero := facts.score.height_zero:
        yield "The height of the whole map could not be checked."
        by = facts.score.registration.compared if facts.score.registration else "ground"
        yield f"By the {by}, its zero is at {format_estimate(zero.value, zero.sigma)} m in the reference."
    elif not found.vertical:
        yield "Unknown: the whole map may be tens of metres too high or low."
    elif facts.ingest.height_datum == "takeoff" and not facts.refine.is_tied:
        yield "Heights count from the take-off point."
    elif facts.ingest.takeoff_height_m is not None and not facts.refine.is_tied:
        yield "Heights rest on the stated height of the take-off point; no prediction includes an error of that."
    absolute = [figure for figure in (found.horizontal, found.vertical) if figure]
    if facts.refine.is_tied and any(figure.source is FigureSource.PREDICTION for figure in absolute):
        control = "control points" if facts.refine.control_points else "reference"
        yield f"The predicted errors are relative to the {control}. Independent checkpoints would test its place."


def _describe_shift(facts: RunFacts, found: Assessment) -> str:
    registered = facts.score.registration or MapRegistration()
    if (kind := find_reference_kind(facts.score)).mounting:
        return f"The {kind.name} move with the camera: they show no place or shape."
    subject = "The compared part" if is_score_of_part(facts) else "The map"
    texts = [*describe_parameters(registered, is_brief=True).values()]
    if (shift := found.height_shift) and not registered.up_m:
        texts.append(f"{shift} too {'high' if shift.value > 0.0 else 'low'}")
    sentences = [f"{subject} is {', '.join(texts)}."] if texts else []
    if (
        registered
        and not registered.problem
        and (missing := [axis for axis in ("east", "north") if not getattr(registered, f"{axis}_m")])
    ):
        sentences.append(f"The reference does not determine the shift {' and '.join(missing)}.")
    if texts and (rough := facts.score.rough_conversion) and rough.grids:
        sentences.append(f"Without the grid {list_first(rough.grids)}, the reference has only a rough place.")
    return " ".join(sentences)


def _describe_reference(facts: RunFacts) -> Iterator[AccuracyNote]:
    score = facts.score
    fit = facts.refine.reference
    where = ", in blocks that did not place the map" if fit else ""
    if score.is_terrain and score.scored_share:
        ground = describe_open_ground(score.registration or MapRegistration())
        yield AccuracyNote("Checks", f"The reference is terrain: {ground}. Only open ground is compared{where}.")
    elif score.scored_share:
        kind = ", a surface" if score.lidar_kind else ""
        text = f"{_percent(score.scored_share)} of the points were compared with the reference{kind}{where}."
        if (registered := score.registration) and registered.measured_share and score.heights:
            text += f" Heights are measured at the {_percent(registered.measured_share)} on ground and roofs."
        yield AccuracyNote("Checks", text)
    elif fit and fit.check_rmse_m is not None:
        text = f"In blocks that did not place the map, it is {format_metres(fit.check_rmse_m)} from the reference."
        yield AccuracyNote("Checks", text)
    if score.registration and (share := score.registration.outlier_share):
        treatment = "count as gross errors" if score.is_terrain else "leave out"
        text = f"The figures {treatment} {_percent(share)} of the heights there: walls, changes or wrong points."
        yield AccuracyNote("Outliers", text, is_detail=share < _NOTABLE_OUTLIERS)
    if score.registration and score.registration.is_steep:
        yield AccuracyNote("Slope", "The ground is too steep to compare heights, so tilt and shape are not measured.")
    elif score.registration and score.registration.is_by_crowns:
        yield AccuracyNote("Crowns", "Only crowns could be compared. They show neither tilt nor shape.")
    elif score.heights and can_judge_shape(facts):
        where = " on ground and roofs" if score.registration and score.registration.noise_m else ""
        where = " on open ground" if score.is_terrain else where
        wrong = _percent(score.heights.wrong_share)
        text = f"{wrong} of the heights{where} are off by more than 1 m within the map."
        yield AccuracyNote("Over 1 m", text, is_detail=True)


def _describe_sigma_tests(facts: RunFacts) -> Iterator[AccuracyNote]:
    """The table predicts the whole map. These lines have the prediction for the points that were measured."""
    registered = facts.score.registration or MapRegistration()
    parts = (
        ("Shape", registered.shape_check, format_metres),
        ("Noise", registered.local_check, format_metres),
        ("Relative depth", facts.score.relative_depth, format_share),
    )
    for name, check, write in parts:
        if check:
            text = (
                f"{name}, where measured: sigma {write(check.predicted)}, and {write(check.of_reference)} of the "
                f"reference. {_percent(check.within_2_sigma)} of the errors are within two sigmas."
            )
            yield AccuracyNote(f"Test of {name.split()[-1].lower()}", text, is_detail=True)


def _percent(share: float) -> str:
    return "Less than 0.1 %" if share < 0.001 else f"{float(f'{100.0 * share:.2g}'):g} %"
