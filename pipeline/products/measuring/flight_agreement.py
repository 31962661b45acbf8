"""Whether two flights agree well enough to be compared, and what their comparison cannot show."""

from __future__ import annotations

import math
from dataclasses import dataclass, replace

import numpy as np

from epitransfer.pipeline.core.facts import Cause, Contradiction, RunFacts
from epitransfer.pipeline.core.geodesy.vertical_datums import UNCONVERTIBLE
from epitransfer.pipeline.core.progress import format_length, pluralize
from epitransfer.pipeline.products.measuring.changes import SIGNIFICANT, SurfaceChanges
from epitransfer.pipeline.products.rasters.gridding import find_outline
from epitransfer.pipeline.quality.causes import describe_contradictions
from epitransfer.pipeline.quality.verdict import ComparisonDoubt, Judgement, Verdict, VerdictReason
from epitransfer.pipeline.refine.control.agreement import SAME_DATUMS, Comparison, Datums, find_contradictions

# Unchanged ground of real flights scatters by up to twice its sigmas.
_DOUBTFUL_MISFIT, _MOST_MISFIT = 2.5, 4.0
# If more of the ground has changed, the rest may not show the shift between the maps.
_MOST_CHANGED = 0.3
_PLACES = 100
_REMEDY = (
    "Check that both runs show one site, with one CRS and height datum. To find what is wrong, tie both to the same "
    "control points (refine.control_points)."
)


@dataclass(frozen=True, slots=True)
class StatedErrors:
    """One sigma of the difference between two maps, m."""

    horizontal_m: float  # along each axis
    shared_m: float  # of all heights together
    within_m: float  # of heights within the map
    datums: Datums = SAME_DATUMS


def stated_errors(*runs: RunFacts) -> StatedErrors | None:
    """What two runs state together; None if one states nothing."""
    stated = [run.fuse.accuracy for run in runs if run.fuse.accuracy and run.fuse.accuracy.horizontal_m]
    if len(stated) < len(runs):
        return None
    errors_m = np.array([(one.horizontal_m, one.shared_m, one.within_m) for one in stated])
    level_m, shared_m, within_m = np.linalg.norm(errors_m, axis=0).tolist()
    # Each flight may take off at another height.
    has_own_zero = any(run.ingest.height_datum in UNCONVERTIBLE and not run.refine.is_tied for run in runs)
    datums = Datums(frozenset({Cause.DATUM})) if has_own_zero else Datums(origin_height_m=0.0)
    return StatedErrors(level_m / math.sqrt(2.0), shared_m, within_m, datums)


def judge_agreement(changes: SurfaceChanges, stated: StatedErrors | None, maps: Judgement | None) -> Judgement | None:
    """The verdict on both `maps`, with what speaks against their comparison."""
    texts, is_misfit = [], changes.misfit > _MOST_MISFIT
    if changes.misfit > _DOUBTFUL_MISFIT:
        texts.append(
            f"after the shift, most of the ground still differs by {changes.misfit:.1f} times its sigma (probably "
            "another place or unit, a domed map, or too little ground that stayed the same)"
        )
    if (share := np.count_nonzero(changes.labels) / np.isfinite(changes.change_m).sum()) > _MOST_CHANGED:
        texts.append(f"{100.0 * share:.0f} % of the ground changed, and the rest may be too little to show the shift")
    if found := _find_contradictions(changes, stated) if stated else []:
        texts.append(f"in the second map, {describe_contradictions(found)}. The runs state smaller errors")
    if not texts:
        return maps
    text = f"{'; '.join(texts)}. {_REMEDY}"
    reason = VerdictReason(ComparisonDoubt.FLIGHTS, text, Verdict.UNUSABLE if is_misfit else Verdict.CHECK)
    others = maps.reasons if maps else ()
    return replace(maps or Judgement(), reasons=(reason, *others) if is_misfit else (*others, reason))


def _find_contradictions(changes: SurfaceChanges, stated: StatedErrors) -> list[Contradiction]:
    """Tests what was removed as no change, at places all over the ground that stayed the same."""
    places = np.argwhere(np.isfinite(changes.expected_m + changes.change_m) & (changes.labels == 0))
    rows, columns = places[:: 1 + len(places) // _PLACES].T
    if not len(rows):
        return []
    removed_m = np.broadcast_to(changes.removed_m, changes.change_m.shape)[rows, columns]
    cell_m, count = math.sqrt(changes.cell_m2), len(rows)
    first_m = np.column_stack([columns * cell_m, -rows * cell_m, changes.expected_m[rows, columns] - removed_m])
    off_m = np.column_stack([np.tile(changes.shift_m[:2], (count, 1)), removed_m + changes.change_m[rows, columns]])
    # The shift is known to a part of a cell.
    level_m = math.hypot(stated.horizontal_m, 0.25 * cell_m)
    covariance = np.kron(np.ones((count, count)), np.diag(np.square([level_m, level_m, stated.shared_m])))
    own = stated.within_m**2 + (changes.sigma_m[rows, columns] / max(changes.misfit, 1.0)) ** 2
    covariance += np.diag(np.repeat(own, 3))
    return find_contradictions(Comparison(first_m, first_m + off_m, covariance), stated.datums)


def describe_limits(changes: SurfaceChanges, *, is_dense: bool) -> list[str]:
    """What the comparison cannot show, in sentences."""
    known, cell = np.isfinite(changes.change_m), format_length(math.sqrt(changes.cell_m2))
    least = format_length(SIGNIFICANT * float(np.nanmedian(changes.sigma_m)))
    notes = [f"Changes below about {least}, or smaller than two cells of {cell}, cannot be detected."]
    if gaps_m2 := np.count_nonzero(find_outline(known, 0) & ~known) * changes.cell_m2:
        notes.append(f"Gaps of {gaps_m2:.0f} m² lack points in one flight or both; changes there are not counted.")
    if count := sum(not area.confirmed for area in changes.areas):
        notes.append(
            f"Unconfirmed: {pluralize(count, 'changed area')} that chance, gaps, trees or walls may explain. "
            "The sigmas include their whole volume."
        )
    if changes.moved_m3:
        notes.append(
            f"Only one object shows the shift between the maps. If it was moved itself, {changes.moved_m3:.0f} m³ "
            "more were added and removed. The sigmas include that."
        )
    if not changes.has_same_forms:
        notes.append("Too little relief is the same in both maps, so their horizontal shift is uncertain.")
    if not changes.knows_shapes:
        notes.append(
            "A map is from an earlier version, so a loose piece of it may pass for a change. "
            "To rule that out: epitransfer run --out RUN"
        )
    if not is_dense:
        notes.append("The points are sparse. To see more, compare again after this on both runs: epitransfer dense RUN")
    return notes
