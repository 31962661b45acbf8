"""The table of what can make a map doubtful: when it applies, what it means, and what to do."""

from __future__ import annotations

import math
from collections import Counter
from collections.abc import Callable, Iterator, Sequence
from dataclasses import dataclass
from enum import StrEnum
from statistics import median

from epitransfer.pipeline.core.facts import (
    NO_FIT,
    NO_GROUND,
    TOO_COARSE,
    ControlFit,
    Estimate,
    FlightShift,
    Loss,
    MapRegistration,
    ModelPlacement,
    ObservationKind,
    PlacedBy,
    RunFacts,
    SurveyError,
    require,
)
from epitransfer.pipeline.core.geometry.arrays import SIGMA_PER_MAD
from epitransfer.pipeline.core.lengths import NO_UNIT, UNIT_REMEDY
from epitransfer.pipeline.core.progress import list_first, pluralize
from epitransfer.pipeline.quality import remarks
from epitransfer.pipeline.quality.causes import OF_SINGLE_POINTS, describe_contradictions
from epitransfer.pipeline.quality.checkpoints import (
    MARK_ERROR,
    WRONG_SIGMAS,
    find_far_checkpoints,
    label_far_checkpoints,
    list_judged_points,
    list_unmeasured,
)
from epitransfer.pipeline.quality.references import CHECKPOINTS, Quantity, find_reference_kind
from epitransfer.pipeline.quality.registration_words import SHIFTS, describe_parameters
from epitransfer.pipeline.quality.remarks import Remark
from epitransfer.pipeline.quality.rounding import format_metres, format_share

_RESIDUAL_IMAGE_PX = 1600  # at this size, a median residual of 1 px is too large; good flights stay below 0.3 px
_LEAST_MAPPED_SHARE = 0.75  # of the photos; ordinary flights lose some to take-off, turns and water
_LEAST_JOINED_SHARE = 0.9  # of the mapped photos in the largest part; only the logged positions hold the other parts
_FAR_PART = 10.0  # times the distance of the scene; no photo shows ground that far from its own
_LEAST_BESIDE_SHARE = 0.5  # of the photos with another strip beside them; the bends of one winding strip give it a few
_MOST_UNFIT_SHARE = 1.0 / 3.0  # of the pairs that match; see `make bench-replay` for ordinary flights
_MOST_CONTESTED_SHARE = 0.05  # of the photos; a false pair seldom meets a wrong position by chance
_FEWEST_DRIFTING = 100  # points; fewer cover too little ground to matter
_FEWEST_PHOTOS = 10  # fewer positions level a map poorly, and a wrong one among them does not stand out
LEVELLING_POINTS, _FEWEST_CONTROL_POINTS = 3, 4  # three level a map, and the fourth checks them
# See `measure_control_gap`: points at both ends of a strip leave 1/2, and one more in its middle 1/4.
_LARGEST_CONTROL_GAP = 1.0 / 3.0
_CALIBRATED_FOCAL = 0.5  # %; the sigma of a calibrated focal length is smaller
_GUESSED_FOCAL = 5.0  # %; the sigma of the focal length in an EXIF tag is smaller
_FAR_FOCAL_SIGMAS = 3.0  # of its prior; a focal length may move farther only if the photos determine it
_KEPT_PLAN = 0.5  # of the error that a focal length gives the depths; in an oblique flight, the plan has all of it
_LARGE_ERROR = 0.02  # of heights, as a share of the distance of the scene; ordinary flights stay below 1 %
_USELESS_ERROR = 0.1  # the same share; ten times that of an ordinary flight
_USUAL_PLACEMENT = 0.01  # sigma of the scale, and of the tilt in rad; more moves points more than in an ordinary flight
DOUBTFUL_SIGMAS = 3.0  # chance does not explain three sigmas at half of the points
_WRONG_SURVEY_SIGMAS = 6.0  # a survey that is a little worse than stated does not explain six
_WRONG_SURVEY_ERROR = 0.01  # of the distance; a map with smaller errors still serves many purposes
_LEAST_WITHIN_TWO_SIGMAS = 0.9045  # of the errors against a reference: 95 %, less what one flight's sample explains
# Of the errors of one part: with fewer, they are over twice their sigmas. One flight has only one tilt and one dome, so
# it need not reach 95 %.
_LEAST_OF_PART = 0.683  # less the sigma of such a share among n places, which is about 0.5 / sqrt(n)
_MOST_CHANGED = 0.3  # of the ground and roofs may differ from a reference that holds the map
LEAST_SCORED = 0.5  # of the points; a smaller part does not stand for the map
_HELD_OUT = 0.25  # of a map that is tied to a reference; only this part can be scored
_MOST_NAMES = 8  # more would not be read, and the metadata of some formats are short


class Doubt(StrEnum):
    """The kinds of reasons. The text of a reason begins with the value."""

    NOT_CONVERGED = "not converged"
    LARGE_RESIDUAL = "large residual"
    MISORIENTED = "orientation failed"
    NOT_REFINED = "not refined"
    NO_UNIT = "no unit"
    NOISY_POSITIONS = "noisy positions"
    ASSUMED_VERTICAL = "assumed vertical"
    FEW_PHOTOS_MAPPED = "few photos mapped"
    SEPARATE_PARTS = "separate parts"
    BASE_MOVED = "base stations disagree"
    RIG_CONFLICT = "rig statements conflict"
    REPEATED_SCENE = "repeated scene"
    DRIFT = "drifting surface"
    ONE_STRIP = "one strip"
    SMALL_FLIGHT = "small flight"
    EARLIER_VERSION = "earlier version"
    FOCAL_LENGTH = "uncertain focal length"
    LARGE_ERROR = "large error"
    CONTROL_POINTS = "control points do not fit"
    FEW_CONTROL_POINTS = "few control points"
    CONTROL_SHIFT = "control points contradict the log"
    REFERENCE_SHIFT = "reference contradicts the log"
    REFERENCE = "reference hardly fits"
    CHECKPOINTS = "checkpoints are off"
    LENGTHS = "known lengths are off"
    MISPLACED = "map is off the reference"
    OTHER_HEIGHTS = "heights differ from the reference"
    UNREGISTERED = "map does not fit the reference"
    NO_GROUND = "too little ground"
    COARSE_REFERENCE = "reference is too coarse"
    LITTLE_SCORED = "little of the map is scored"
    SIGMAS = "sigmas too small"


@dataclass(frozen=True, slots=True)
class Finding:
    """A row of the table. Each condition returns what it found, or None; it is named after the verdict that follows."""

    meaning: str = ""  # for the customer, without settings and commands
    remedy: str = ""  # for the operator
    check: Callable[[RunFacts], str | None] | None = None
    unusable: Callable[[RunFacts], str | None] | None = None
    caution: Callable[[RunFacts], str | None] | None = None  # this and `note` leave the verdict as it is
    note: Callable[[RunFacts], str | None] | None = None


def _large_residual(facts: RunFacts) -> str | None:
    residual_px, side_px = facts.refine.median_epipolar_residual_after_px or 0.0, facts.depth.long_side_px or 0
    limit_px = max(1.0, side_px / _RESIDUAL_IMAGE_PX)
    if not (side_px and facts.refine.share_of_pairs_refined and residual_px > limit_px):
        return None
    return (
        f"after refinement the matches are still {residual_px:.1f} px off (median; expected below {limit_px:.1f} px), "
        "so the poses or the lens are wrong"
    )


def _misoriented(facts: RunFacts) -> str | None:
    kept = facts.refine.frames_refined
    lost = facts.refine.frames_lost
    contested = facts.refine.frames_contested
    if len(contested) > _MOST_CONTESTED_SHARE * kept:
        return (
            f"the map contradicts both the log and the matches at {pluralize(len(contested), 'photo')}, such as "
            f"{contested[0]}, so it is probably folded"
        )
    if kept < _LEAST_MAPPED_SHARE * (kept + len(lost)):
        return f"the map contradicts most matches of {pluralize(len(lost), 'photo')}, such as {lost[0]}"
    # A zoom and a wrong log seldom come together, but a fold imitates both.
    misplaced = remarks.list_overruled_poses(facts).positions_m
    if misplaced and facts.ingest.orientation and facts.ingest.orientation.has_zoom:
        return (
            f"the map needs both a zoom and other positions than the logged ones, as for {next(iter(misplaced))}, "
            "so it is probably folded"
        )
    return None


def _not_refined(facts: RunFacts) -> str | None:
    how = "refined only pair by pair" if facts.refine.share_of_pairs_refined else "used as logged"
    return None if facts.refine.frames_refined else f"the poses are {how}, and the lens as given"


def find_loose_placement(facts: RunFacts) -> ModelPlacement | None:
    """How the map was placed, if neither good positions nor surveyed points hold it."""
    placement, control = facts.ingest.placement, facts.refine.control_points
    is_held = facts.refine.reference or (control and control.points >= LEVELLING_POINTS and not control.in_row)
    return None if placement is None or placement.by is PlacedBy.CONTROL_POINTS or is_held else placement


def _no_unit(facts: RunFacts) -> str | None:
    found = f"nothing gives the map a size, a place or north; the scene is about {_distance_m(facts):.0f} {NO_UNIT}"
    return None if facts.ingest.has_unit else f"{found} from the camera"


def _noisy_positions(facts: RunFacts) -> str | None:
    loose = find_loose_placement(facts)
    if loose is None or loose.by is not PlacedBy.POSITIONS:
        return None
    by_lengths = facts.refine.distances.scale_sigma if facts.refine.distances else None
    scale_sigma = loose.scale_sigma if by_lengths is None else by_lengths
    if max(scale_sigma, math.radians(loose.tilt_sigma_deg)) <= _USUAL_PLACEMENT:
        return None
    off = f"are about {format_metres(math.hypot(*loose.noise_m))} off, and " if loose.noise_m else ""
    helped = "" if loose.is_tilt_logged else "; the cameras and the scene help to level it"
    return (
        f"they {off}leave the size of the map uncertain by {100.0 * scale_sigma:.1f} % and its tilt by "
        f"{loose.tilt_sigma_deg:.1f} degrees (one sigma){helped}"
    )


def _assumed_vertical(facts: RunFacts) -> str | None:
    loose = find_loose_placement(facts)
    if loose is None or loose.by is PlacedBy.POSITIONS or loose.is_tilt_logged:
        return None
    return f"only the cameras and the scene level the map, to about {loose.tilt_sigma_deg:.1f} degrees"


_LOSSES = {
    None: "are not usable",
    Loss.PAIRS: "have no pair, and need photos from nearby that overlap them",
    Loss.MATCHES: "have pairs but too few matches, as over water or in blurred photos",
    Loss.DEPTHS: "have matches, but their depths were rejected",
}


def _few_photos_mapped(facts: RunFacts) -> str | None:
    photos, parts = facts.depth.photos, facts.depth.parts
    if parts is None or sum(parts) >= _LEAST_MAPPED_SHARE * photos:
        return None
    missing = photos - sum(parts)
    text = f"{missing} of {photos} photos are missing from the map"
    if facts.depth.unmapped is None:
        return text
    losses: Counter[Loss | None] = Counter(one.loss for one in facts.depth.unmapped.values())
    losses[None] = missing - losses.total()
    loss, count = losses.most_common(1)[0]
    return f"{text}; {count} {_LOSSES[loss]}"


def _separate_parts(facts: RunFacts) -> str | None:
    if far := [part for part in facts.fuse.parts if part.distance_m > _FAR_PART * _distance_m(facts)]:
        sites = [f"that of {part.photo} lies {_format_distance(part.distance_m)} from the largest" for part in far]
        return f"the photos show several sites: {list_first(sites)}. Map each site alone, unless they belong together"
    if not (parts := facts.depth.parts):
        return None
    # Along one strip, single pairs are usual, and it has a reason of its own.
    hinged = (facts.depth.hinged or 0) if (facts.depth.beside_share or 0.0) >= _LEAST_BESIDE_SHARE else 0
    if parts[0] - hinged >= _LEAST_JOINED_SHARE * sum(parts):
        return None
    found = [f"{sum(parts[1:])} photos are not joined to the largest part"] if parts[1:] else []
    found += [f"a single pair holds {pluralize(hinged, 'photo')}"] if hinged else []
    return f"{' and '.join(found)}, so the map may have steps"


def _format_distance(distance_m: float) -> str:
    kilometres = distance_m / 1000.0
    return f"{kilometres:.1f} km" if kilometres >= 1.0 else format_metres(distance_m)


def describe_flight_shift(shift: FlightShift) -> str:
    """With its size and its likely cause."""
    east_m, north_m, up_m = shift.shift_m
    cause = "a base station with other coordinates" if shift.has_rtk else "another take-off point, or poor GNSS"
    return (
        f"the positions of the flight with {shift.photos[1]} are shifted against those with {shift.photos[0]}, by "
        f"{format_metres(math.hypot(east_m, north_m))} horizontally and {up_m:+.2f} m in height. The likely cause is "
        f"{cause}"
    )


def _base_moved(facts: RunFacts) -> str | None:
    shifts = [one for one in facts.refine.flight_shifts if one.has_rtk]
    return describe_flight_shift(shifts[0]) if shifts and not _is_held_by_control(facts) else None


def _rig_conflicts(facts: RunFacts) -> str | None:
    """Those that the photos have not decided."""
    sigmas_m = facts.refine.lever_sigma_m or (math.inf,) * 3
    texts = []
    for conflict in facts.ingest.rig_conflicts:
        apart = math.hypot(
            *(shift_m / sigma_m for shift_m, sigma_m in zip(conflict.lever_arm_m, sigmas_m, strict=False))
        )
        is_only_turned = bool(conflict.lever_arm_m) and not any(conflict.lever_arm_m)
        if apart < 2.0 * DOUBTFUL_SIGMAS and not is_only_turned:
            texts.append(conflict.text)
    return f"{'; '.join(texts)}, and the photos do not show which is right" if texts else None


def _repeated_scene(facts: RunFacts) -> str | None:
    if (found := facts.ingest.orientation) is None:
        return None
    if found.is_repeated:
        return "most matches were false, and only the logged poses told the right ones apart"
    if found.unfit_share > _MOST_UNFIT_SHARE:
        return f"{100.0 * found.unfit_share:.0f} % of the pairs that match contradict the poses, so others may be false"
    return None


def _drift(facts: RunFacts) -> str | None:
    if (count := facts.fuse.drifting) < _FEWEST_DRIFTING:
        return None
    end = "have quality 4" if facts.fuse.mirrored is None else "are left out"
    return f"two directions of flight put {count:,} points at different heights; these {end}"


def _weak_layout(facts: RunFacts) -> Doubt | None:
    """Along one strip, a bend of the ground looks like distortion, and no position shows the tilt across it.

    The residuals show neither, and the sigmas hold only as far as the models of lens and log do.
    """
    mapped, beside = facts.depth.mapped, facts.depth.beside_share
    if _is_held_by_control(facts) or _is_known_rig(facts) or _is_shape_measured(facts):
        return None
    if beside is None:
        return Doubt.EARLIER_VERSION
    if mapped and beside < _LEAST_BESIDE_SHARE:
        return Doubt.ONE_STRIP
    return Doubt.SMALL_FLIGHT if mapped and mapped < _FEWEST_PHOTOS else None


def _if_layout(doubt: Doubt, found: str) -> Callable[[RunFacts], str | None]:
    return lambda facts: found.format(mapped=facts.depth.mapped) if _weak_layout(facts) is doubt else None


def _is_held_by_control(facts: RunFacts) -> bool:
    control, reference = facts.refine.control_points, facts.refine.reference
    if reference and reference.gap_share <= _LARGEST_CONTROL_GAP:
        return True
    if control is None or control.points < _FEWEST_CONTROL_POINTS or control.in_row:
        return False
    return control.gap_share is None or control.gap_share <= _LARGEST_CONTROL_GAP


def _is_shape_measured(facts: RunFacts) -> bool:
    """Whether a reference has shown tilt and doming, which then have their own tests."""
    found = facts.score.registration
    return bool(found and found.tilt_deg and found.without_datum_m is not None and not is_score_of_part(facts))


def is_score_of_part(facts: RunFacts) -> bool:
    """Whether the registration rests on a small part of the map, for lack of a reference or of open ground."""
    span = facts.score.registration.span if facts.score.registration else None
    has_little_ground = facts.score.is_terrain and span is not None and span < LEAST_SCORED
    return has_little_ground or bool(describe_small_score(facts))


def can_judge_shape(facts: RunFacts) -> bool:
    """Whether the differences to the reference are errors of the map's shape: no unknown shift, and not only crowns."""
    if Quantity.WITHIN not in find_reference_kind(facts.score).shows:
        return False
    found = facts.score.registration
    return found is None or not (found.problem in {NO_FIT, NO_GROUND, TOO_COARSE} or found.is_by_crowns)


def has_known_focal_length(facts: RunFacts) -> bool:
    """Whether the scale of the depths is that of the map. A wrong focal length changes only the depths."""
    return all(focal.determined or focal.prior_sigma <= _CALIBRATED_FOCAL for focal in facts.refine.focal_lengths)


def _is_known_rig(facts: RunFacts) -> bool:
    """A calibrated lens bends nothing. The tilt is known from a tracked pose, or harmless if the scene lies ahead."""
    focals, orientation = facts.refine.focal_lengths, facts.ingest.orientation
    is_calibrated = bool(focals) and all(focal.prior_sigma <= _CALIBRATED_FOCAL for focal in focals)
    has_attitudes = orientation is None or 2 * orientation.attitudes_from_photos < facts.depth.photos
    is_tracked = bool(facts.ingest) and facts.ingest.origin is None and facts.ingest.placement is None
    return is_calibrated and has_attitudes and (is_tracked or bool(facts.pair.forward_motion))


def _uncertain_focal_length(facts: RunFacts) -> str | None:
    effect, expected = "Heights and sizes may be off by as much", facts.fuse.accuracy
    if (share := facts.depth.scale_sigma) and expected and (level_m := expected.horizontal_m):
        effect = f"Heights, slopes and volumes may be off by {100.0 * share:.0f} % (one sigma)"
        if level_m < _KEPT_PLAN * share * _distance_m(facts):
            effect += f". Horizontal positions hardly depend on it: they are accurate to {format_metres(level_m)}"
    for focal in facts.refine.focal_lengths:
        if min(focal.sigma, focal.prior_sigma) > _GUESSED_FOCAL:
            return f"it is a guess or in doubt, and the photos determine it only to {focal.sigma:.0f} %. {effect}"
        if abs(focal.correction) > _FAR_FOCAL_SIGMAS * focal.prior_sigma and not focal.determined:
            return f"it is {focal.correction:+.0f} % from the given one, but the photos hardly determine it. {effect}"
    return None


def _large_error(facts: RunFacts, share: float, verb: str) -> str | None:
    expected, distance_m = facts.fuse.accuracy, _distance_m(facts)
    measured = facts.score.heights if can_judge_shape(facts) else None
    if not measured and _noisy_positions(facts):
        # Nearly all of the predicted error is then the tilt of a good shape, which that reason names.
        return None
    error_m = measured.sigma_m if measured else expected.within_m if expected else 0.0
    if not measured and expected and expected.local_m and _uncertain_focal_length(facts):
        # The rest is a stretch of a good shape, which that reason names.
        error_m = expected.local_m
    if facts.score.is_on_board and facts.score.heights:
        # Such a reference shows a part of the error, so it can only raise the figure.
        error_m = max(error_m, facts.score.heights.sigma_m)
    found = f"heights {verb} off by more than {100.0 * share:g} % of their distance from the camera"
    return found if distance_m and error_m > share * distance_m else None


def _small_sigmas(facts: RunFacts) -> str | None:
    found = _find_failed_part(facts) or _find_failed_scale(facts) or _find_failed_depths(facts)
    return found and f"{found}. Check {find_reference_kind(facts.score).to_check}"


def _find_failed_part(facts: RunFacts) -> str | None:
    """Each part has its own test, since a large sigma of one would hide the errors of another."""
    score = facts.score
    registered = score.registration or MapRegistration()
    parts = (
        ("the shape is", registered.shape_check, format_metres),
        ("single points are", registered.local_check, format_metres),
        ("relative depths are", score.relative_depth, format_share),
    )
    for subject, check, write in parts:
        if check and check.within_2_sigma < _LEAST_OF_PART - 0.5 / math.sqrt(check.n):
            return (
                f"{subject} off by over two sigmas at {100.0 * (1.0 - check.within_2_sigma):.0f} % of the measured "
                f"places (sigma: {write(check.predicted)})"
            )
    if (share := registered.outlier_share or 0.0) > _MOST_CHANGED:
        return f"{100.0 * share:.0f} % of the points over ground and roofs are outliers, or the site has changed"
    # Earlier versions have only the prediction of the whole map.
    shape_m = facts.fuse.accuracy.shape_m if facts.fuse.accuracy else None
    if registered.shape_check is None and registered.without_datum_m and shape_m:
        sigma_m = math.hypot(shape_m, registered.noise_m or 0.0)
        if registered.without_datum_m > DOUBTFUL_SIGMAS * sigma_m:
            return f"the shape is {format_metres(registered.without_datum_m)} off (predicted: {format_metres(shape_m)})"
    return None


def _find_failed_scale(facts: RunFacts) -> str | None:
    """The sigma of plain GNSS would hide what a wrong scale does to the places of the points."""
    percent = (facts.score.registration or MapRegistration()).scale_percent
    predicted = facts.fuse.accuracy.scale if facts.fuse.accuracy else None
    if percent is None or predicted is None:
        return None
    measured = abs(percent.value) / 100.0
    if measured <= max(DOUBTFUL_SIGMAS * math.hypot(predicted, percent.sigma / 100.0), MARK_ERROR):
        return None
    return f"the scale is {format_share(measured)} off (predicted: {format_share(predicted)})"


def _find_failed_depths(facts: RunFacts) -> str | None:
    """All errors together, where no registration has told their parts apart."""
    score = facts.score
    if not (score.is_on_board or can_judge_shape(facts)):
        return None
    if score.registration and (score.registration.shape_check or score.registration.measured_share is not None):
        return None
    if (share := score.within_2_sigma) is None or share >= _LEAST_WITHIN_TWO_SIGMAS:
        return None
    return f"only {100.0 * share:.0f} % of the errors against the reference are within two sigmas (expected: 95 %)"


def describe_small_score(facts: RunFacts) -> str | None:
    """Why the score is no check of the whole map; None if it is one."""
    scored, without = facts.score.scored_share, facts.score.no_reference_share
    if (covered := facts.score.covered_share) is not None:
        return f"the reference covers only {100.0 * covered:.1f} % of the map" if covered < LEAST_SCORED else None
    possible = _HELD_OUT if facts.refine.reference else 1.0
    if scored is None or scored >= LEAST_SCORED * possible:
        return None
    found = f"only {100.0 * scored:.1f} % of the points were compared"
    if without is None:
        return found
    if without > possible - scored - without:
        return f"{found}; the reference has no returns at most others"
    return f"{found}; most others lie beyond the range of the score"


def _other_heights(facts: RunFacts) -> str | None:
    above_m, cause = facts.score.height_removed_m, facts.score.height_gap_cause
    found = f"the map lies {abs(above_m):.1f} m {'above' if above_m > 0.0 else 'below'} the LiDAR"
    return cause and f"{found}, which the scores leave out. The likely cause is {cause}"


def _unregistered(facts: RunFacts) -> str | None:
    found = facts.score.registration
    # A small part may be too small to fit, which is no fault of the map.
    if found is None or found.problem != NO_FIT or describe_small_score(facts):
        return None
    if facts.score.is_terrain:
        return "no shift brings its ground onto the terrain model"
    return "no shift brings its ground and roofs onto those of the LiDAR"


def _no_ground(facts: RunFacts) -> str | None:
    found = facts.score.registration
    # A tie has found ground, although the few blocks that it left for the score may have none.
    if found is None or found.problem != NO_GROUND or facts.refine.reference:
        return None
    return f"the reference is a terrain model, and {NO_GROUND} to compare with it"


def _coarse_reference(facts: RunFacts) -> str | None:
    found = facts.score.registration
    if found is None or found.problem != TOO_COARSE:
        return None
    return f"its heights are {found.spacing_m:.2g} m apart and do not show this site, so the map is not checked"


def _describe_offsets(facts: RunFacts) -> dict[str, str]:
    """The parts of the registration that exceed their predicted sigmas. A reference may be shifted, but not turned."""
    found, expected = facts.score.registration, facts.fuse.accuracy
    if found is None or expected is None:
        return {}

    def is_off(error: Estimate | None, predicted_m: float | None, of_reference_m: float = 0.0) -> bool:
        if error is None or predicted_m is None:
            return False
        sigma_m = math.hypot(predicted_m, error.sigma, of_reference_m)
        return abs(error.value) > max(DOUBTFUL_SIGMAS * sigma_m, MARK_ERROR * _distance_m(facts))

    level_m = expected.horizontal_m
    across_m, up_m = facts.score.reference_sigma_m
    # The tilt and the shape of a map also lift a part of it.
    height_m = math.hypot(expected.shared_m, expected.within_m) if is_score_of_part(facts) else expected.shared_m
    # How far each moves the median point, what was predicted for that, and what the reference adds.
    parts = {
        "east_m": (found.east_m, level_m, across_m),
        "north_m": (found.north_m, level_m, across_m),
        "up_m": (None if facts.score.height_gap_cause else found.up_m, height_m, up_m),
        "turn_deg": (found.by_turn_m, level_m, 0.0),
        "tilt_deg": (found.by_tilt_m, expected.within_m / SIGMA_PER_MAD, 0.0),
        "scale_percent": (found.by_scale_m, level_m, 0.0),
    }
    texts = {}
    # Several parts may add up.
    if is_off(found.horizontal_m, level_m, across_m):
        off = format_metres(require(found.horizontal_m).value)
        texts["horizontal_m"] = f"{off} off horizontally (predicted: {format_metres(require(level_m))})"
    for name, text in describe_parameters(found).items():
        moved, predicted_m, of_reference_m = parts[name]
        if is_off(moved, predicted_m, of_reference_m):
            effect = "" if name in SHIFTS else f", which moves a typical point by {format_metres(require(moved).value)}"
            texts[name] = f"{text}{effect} (predicted: {format_metres(require(predicted_m))})"
    return texts


def _misplaced(facts: RunFacts) -> str | None:
    if not (texts := _describe_offsets(facts)):
        return None
    return ". ".join([f"it is {'; and '.join(texts.values())}", *_list_own_causes(facts)])


def list_refuted_errors(facts: RunFacts) -> set[str]:
    """Those of "horizontal", "vertical" and "within" whose predictions the score contradicts."""
    offsets = _describe_offsets(facts).keys()
    refuted = set()
    if offsets - {"up_m", "tilt_deg"} or _find_failed_scale(facts):
        refuted.add("horizontal")
    if "up_m" in offsets or _other_heights(facts):
        refuted.add("vertical")
    if "tilt_deg" in offsets or _find_failed_part(facts) or _find_failed_depths(facts):
        refuted |= {"within", "vertical"}
        # Over relief, a map in the wrong place looks tilted or bent.
        registered = facts.score.registration
        if registered and not (registered.east_m and registered.north_m):
            refuted.add("horizontal")
    return refuted


def _list_own_causes(facts: RunFacts) -> Iterator[str]:
    """What else may have caused a difference between the map and the reference."""
    found = facts.score.registration or MapRegistration()
    if (rough := facts.score.rough_conversion) and rough.grids:
        yield f"The reference was converted without the grid {list_first(rough.grids)}, which may explain a shift"
    if facts.score.is_terrain and found.up_m and found.up_m.value > 0.0:
        yield "A crop or snow on all of the open ground would also lift the map"


def _distance_m(facts: RunFacts) -> float:
    """The usual distance of the scene from the photos; 0 if it is unknown."""
    return facts.depth.distance_m or (facts.pair.distances and facts.pair.distances.scene_m) or 0.0


def _find_misfits(facts: RunFacts, points: Sequence[SurveyError], *, unusable: bool) -> list[tuple[float, str]]:
    """Errors, m, and names of the surveyed points that make the map unusable, or else doubtful; the worst first."""

    def beyond(sigmas: float, share: float) -> list[tuple[float, str]]:
        found = []
        for point in points:
            axes = zip(point.error_m, point.sigma_m, strict=True)
            size_m = max((abs(error_m) for error_m, sigma_m in axes if abs(error_m) > sigmas * sigma_m), default=0.0)
            if size_m > share * _distance_m(facts):
                found.append((size_m, point.name))
        return sorted(found, key=lambda misfit: -misfit[0])

    if unusable:
        # A single point that is off may be a mistake in the list.
        wrong = beyond(_WRONG_SURVEY_SIGMAS, _WRONG_SURVEY_ERROR)
        return wrong if len(wrong) > max(1, len(points) / 2) else []
    doubtful = beyond(DOUBTFUL_SIGMAS, MARK_ERROR)
    return doubtful if len(doubtful) > len(points) / 2 else beyond(WRONG_SIGMAS, MARK_ERROR)


def _control_points(facts: RunFacts, *, unusable: bool = False) -> str | None:
    control = facts.refine.control_points or ControlFit()
    points = [error.model_copy(update={"name": name}) for name, error in control.left_out.items()]
    off = _find_misfits(facts, points, unusable=unusable)
    named = {name for _, name in off}
    single = [one for one in control.contradictions if one.cause in OF_SINGLE_POINTS and one.name not in named]
    far = [name for name in control.rejected if all(one.name != name for one in single)]
    found = [_list_points(off, far)] if off or (far and not unusable) else []
    if not unusable:
        found += [
            describe_contradictions([one]) + ", and is left out" * (one.name in control.rejected) for one in single
        ]
    if (noise_m := _find_survey_noise(facts)) and not unusable:
        level, up = map(format_metres, noise_m)
        found.append(f"most are far worse than stated, so they count as {level} off horizontally and {up} in height")
    return "; ".join(found) or None


def _find_survey_noise(facts: RunFacts) -> Sequence[float]:
    """Horizontal and vertical, if the surveyed coordinates fail their test. Earlier versions have no groups."""
    groups = (one for one in facts.refine.observation_groups if one.kind is ObservationKind.SURVEY)
    failed = [one.used_sigma for one in groups if one.passed is False]
    return failed or (facts.refine.control_points or ControlFit()).noise_m


def _few_control_points(facts: RunFacts) -> str | None:
    if (placement := facts.ingest.placement) is None or placement.by is not PlacedBy.CONTROL_POINTS:
        return None
    if placement.in_row:
        return "they lie in a row and no log helps them, so the map may be tilted about it"
    is_checked = placement.points >= _FEWEST_CONTROL_POINTS or facts.refine.checkpoints
    return None if is_checked else f"only {placement.points} place the map, and nothing checks them"


def _lengths(facts: RunFacts) -> str | None:
    lengths = facts.refine.distances.lengths if facts.refine.distances else ()
    return _list_points([(abs(one.error_m), one.name) for one in lengths if one.is_off], ()) or None


def _control_shift(facts: RunFacts) -> str | None:
    control, shift_m = facts.refine.control_points, facts.refine.control_shift_m
    if not (control and control.contradicts_log):
        return None
    causes = describe_contradictions(one for one in control.contradictions if one.cause not in OF_SINGLE_POINTS)
    found = [f"in the list, {causes}" if causes else "they are much further from it than its accuracy allows"]
    if shift_m:
        found.append("they move the flight by {:+.2f} m east, {:+.2f} m north and {:+.2f} m up".format(*shift_m))
    return "; ".join(found)


def _reference_shift(facts: RunFacts) -> str | None:
    fit = facts.refine.reference
    if fit and fit.contradictions:
        return f"in the reference, {describe_contradictions(fit.contradictions)}"
    if fit is None or (check := fit.check) is None:
        return None
    where = "in the blocks that the tie did not use, the map"
    if abs(check.scale) > max(WRONG_SIGMAS * check.scale_sigma, MARK_ERROR):
        return f"{where} is {100.0 * abs(check.scale):.2f} % too {'large' if check.scale > 0.0 else 'small'}"
    for off_m, sigma_m in zip(check.shift_m, check.shift_sigma_m, strict=True):
        if abs(off_m) > max(WRONG_SIGMAS * sigma_m, MARK_ERROR * _distance_m(facts)):
            return f"{where} lies {format_metres(math.hypot(*check.shift_m))} beside the reference"
    return None


def _reference(facts: RunFacts) -> str | None:
    """The larger part of a site is taken for unchanged, and a smooth change for an error of the map."""
    fit, distance_m = facts.refine.reference, _distance_m(facts)
    if fit and fit.changed_share > _MOST_CHANGED:
        return f"{100.0 * fit.changed_share:.0f} % of the ground and roofs differ from the map"
    # Earlier versions did not compare the bend with the sigmas of the map.
    if fit and fit.contradictions is None and distance_m and fit.bend_m > _LARGE_ERROR * distance_m:
        return f"it tilts or domes the map by {format_metres(fit.bend_m)}"
    return None


def _checkpoints(facts: RunFacts, *, unusable: bool = False) -> str | None:
    refine, expected = facts.refine, facts.fuse.accuracy
    points = list_judged_points(facts)
    shift_m = median(point.error_m[2] for point in points) if points else 0.0
    errors = []
    for point in points:
        error_m, sigma_m = [*point.error_m], [*point.sigma_m]
        if expected and not refine.is_tied and not find_loose_placement(facts):
            # The large sigma of the whole map would hide a bend. A loose map is known to be tilted.
            error_m.append(error_m[2] - shift_m)
            sigma_m.append(min(sigma_m[2], max(expected.within_m, (expected.worst_m or 0.0) / 2.0)))
        errors.append(SurveyError(name=point.name, error_m=error_m, sigma_m=sigma_m))
    # With the size that tables and maps show.
    sizes_m = find_far_checkpoints(facts)
    off = [(sizes_m.get(name, size_m), name) for size_m, name in _find_misfits(facts, errors, unusable=unusable)]
    off.sort(key=lambda misfit: -misfit[0])
    far = list_unmeasured(facts)
    return f"{_list_points(off, far)}, much more than predicted" if off or (far and not unusable) else None


def _list_points(off: Sequence[tuple[float, str]], far: Sequence[str]) -> str:
    names = label_far_checkpoints((name, size_m) for size_m, name in off)
    names += [f"{name} (its marks are far off)" for name in far if all(name != other for _, other in off)]
    return list_first(names, _MOST_NAMES)


FINDINGS: dict[Doubt | Remark, Finding] = {
    Doubt.NOT_CONVERGED: Finding(
        "The photos did not settle into one stable map.",
        "Add photos with more overlap, or give a calibration of the camera (ingest.camera).",
        unusable=lambda facts: None if facts.refine.settled else "the refinement found no stable poses and lens",
    ),
    Doubt.LARGE_RESIDUAL: Finding(
        "The photos do not fit together.",
        "Use the original photos, without stabilisation. Check that the log and the calibration belong to them.",
        unusable=_large_residual,
    ),
    Doubt.MISORIENTED: Finding(
        "Some photos were joined wrongly, so the shape of the map is wrong.",
        "Map the photos before and after that place apart, or add the camera's angles to the log.",
        unusable=_misoriented,
    ),
    Doubt.NOT_REFINED: Finding(
        "The photos were not adjusted as a whole, so the map has the errors of the drone's sensors.",
        'Set refine.mode = "flight".',
        _not_refined,
    ),
    Doubt.CONTROL_POINTS: Finding(
        "Some control points do not fit the map.",
        "Check their marks, names and coordinates. If these come from a map, raise refine.control_sigma_m.",
        _control_points,
        lambda facts: _control_points(facts, unusable=True),
    ),
    Doubt.FEW_CONTROL_POINTS: Finding(
        "Too few control points place the map to be sure of its size and its vertical.",
        f"Use at least {_FEWEST_CONTROL_POINTS} control points all over the site.",
        _few_control_points,
    ),
    Doubt.LENGTHS: Finding(
        "Some measured lengths differ from those in the map.",
        "Check their numbers, units and marks. If these are right, the map is wrong: add control points, or leave out "
        "poor positions (ingest.use_positions).",
        _lengths,
    ),
    Doubt.CONTROL_SHIFT: Finding(
        "The control points and the drone disagree on where the site is.",
        "Check the CRS, the height datum and the unit of both (refine.control_height_datum, ingest.height_datum, "
        "ingest.takeoff_height_m).",
        _control_shift,
    ),
    Doubt.REFERENCE_SHIFT: Finding(
        "The drone and the earlier survey that the map is tied to disagree on where the ground is.",
        "Check the CRS, the height datum and the unit of both (refine.reference_crs, refine.reference_height_datum, "
        "ingest.height_datum, ingest.takeoff_height_m). If the reference is that rough, raise "
        "refine.reference_sigma_m.",
        _reference_shift,
    ),
    Doubt.REFERENCE: Finding(
        "The map hardly fits the earlier survey that it is tied to.",
        "Check that refine.reference shows this site as it is now, and cut the changed parts out of it.",
        _reference,
    ),
    Doubt.CHECKPOINTS: Finding(
        "At some checkpoints, the map and the survey differ much more than predicted. One of them is wrong there.",
        f"Check {CHECKPOINTS.to_check}, and remove a wrong point from the list. If these are right, the map is wrong: "
        "add control points.",
        _checkpoints,
        lambda facts: _checkpoints(facts, unusable=True),
    ),
    Doubt.NO_UNIT: Finding(
        "The map shows the shape of the site, but not its size or its place. Its lengths have no unit.",
        UNIT_REMEDY,
        _no_unit,
    ),
    Doubt.NOISY_POSITIONS: Finding(
        "The positions of the photos are poor, so the map may be too large, too small or tilted.",
        "Mark control points (epitransfer marks) and set refine.control_points.",
        _noisy_positions,
    ),
    Doubt.ASSUMED_VERTICAL: Finding(
        "Nothing measured the vertical, so the map may be tilted.",
        "For true slopes and heights, use three or more control points that are not in a row.",
        _assumed_vertical,
    ),
    Doubt.FEW_PHOTOS_MAPPED: Finding(
        "Many photos are missing from the map, so it may not cover the whole site.",
        "The report marks the photos left out, and gives the cause of each. Remove them if the map covers your site.",
        _few_photos_mapped,
    ),
    Doubt.SEPARATE_PARTS: Finding(
        "The map has separate parts, with possible steps between them.",
        "Add photos between the parts, or control points in each.",
        _separate_parts,
    ),
    Doubt.BASE_MOVED: Finding(
        "The flights of this map disagree on where the site is, and the map lies between them.",
        "Give corrected positions of the wrong flight, with their sigmas, in ingest.logs, or map each flight alone.",
        _base_moved,
    ),
    Doubt.RIG_CONFLICT: Finding(
        "The recording contradicts itself on how the camera is mounted, so the map may be shifted or turned.",
        "State the right value with ingest.mount or ingest.up_axis. Map different rigs apart.",
        _rig_conflicts,
    ),
    Doubt.REPEATED_SCENE: Finding(
        "Parts of the site look alike, such as rows of trees or modules. Some heights may be far off.",
        "Look at the points from the side. Fly higher or with more overlap, so that each photo shows something unique.",
        _repeated_scene,
    ),
    Doubt.DRIFT: Finding(
        "A part of the site moved during the flight, such as foam on a river. The map has a gap there.",
        "Mask the water in the photos (ingest.masks), or cut it out of each export with --area.",
        _drift,
    ),
    Doubt.EARLIER_VERSION: Finding(
        "The software that made this map did not test whether it is level.",
        "Run the flight again (epitransfer run --out RUN).",
        _if_layout(
            Doubt.EARLIER_VERSION, "the version that made this map did not test whether its photos keep it level"
        ),
    ),
    Doubt.ONE_STRIP: Finding(
        "The photos lie along one strip, so the map may be domed or tilted.",
        f"Add a cross strip and a parallel one (at a facade, higher up), or {_FEWEST_CONTROL_POINTS} control points on "
        "both sides of the whole strip.",
        _if_layout(Doubt.ONE_STRIP, "most photos have no other strip beside them, so the map may be domed or tilted"),
    ),
    Doubt.SMALL_FLIGHT: Finding(
        "There are too few photos to be sure that the map is level.",
        f"Use at least {_FEWEST_PHOTOS} photos, or {_FEWEST_CONTROL_POINTS} control points all over the site.",
        _if_layout(Doubt.SMALL_FLIGHT, "{mapped} photos are too few to level the map and to check the lens"),
    ),
    Doubt.FOCAL_LENGTH: Finding(
        "The lens is poorly known, so heights, slopes and volumes may be off. Horizontal positions are not.",
        "Give a calibration of the camera (ingest.camera); or, if it looks straight down, its height above the ground "
        "(pair.above_ground_m); or add oblique photos or some from another height.",
        _uncertain_focal_length,
    ),
    Doubt.LARGE_ERROR: Finding(
        "The errors of the heights are large for a flight like this.",
        "Add photos with more overlap, or control points.",
        lambda facts: _large_error(facts, _LARGE_ERROR, "may be"),
        lambda facts: _large_error(facts, _USELESS_ERROR, "are"),
    ),
    Doubt.MISPLACED: Finding(
        "Against an independent survey, the map is shifted, turned, tilted or scaled by more than predicted.",
        "Check the CRS and the height datum of score.lidar. If these are right, rely on the measured errors, not on "
        "the predicted ones.",
        _misplaced,
    ),
    Doubt.OTHER_HEIGHTS: Finding(
        "The whole map lies far above or below an independent survey.",
        "To give the map the heights of the LiDAR, set refine.reference.",
        _other_heights,
    ),
    Doubt.UNREGISTERED: Finding(
        "The map does not fit an independent survey, so its position could not be checked.",
        "Check the place, the CRS, the unit and the date of score.lidar. If it is rough, state "
        "score.lidar_sigma_m. In closed woods, use checkpoints.",
        _unregistered,
    ),
    Doubt.NO_GROUND: Finding(
        "The photos show too little bare ground to check the map against a model of the terrain.",
        "Give score.lidar a surface model or the full point cloud, or use checkpoints.",
        _no_ground,
    ),
    Doubt.COARSE_REFERENCE: Finding(
        "The independent survey is too coarse to check the map.",
        "Give score.lidar a finer model or a point cloud, or use checkpoints.",
        _coarse_reference,
    ),
    Doubt.LITTLE_SCORED: Finding(
        "Only a small part of the map was compared with an independent survey.",
        "Give score.lidar the tiles of the whole site, and leave score.max_range_m at auto.",
        describe_small_score,
    ),
    Doubt.SIGMAS: Finding(
        "The measured errors are larger than the predicted ones.",
        "If the reference is right, rely on the measured errors, not on the sigmas.",
        _small_sigmas,
    ),
    Remark.LOOSE: Finding(
        remedy="Add photos that overlap it, or leave out the points with a large sigma_shape_m.",
        caution=remarks.find_loose_piece,
    ),
    Remark.OVERRULED: Finding(note=remarks.find_overruled),
    Remark.NOISE: Finding(note=remarks.find_noisy_groups),
    Remark.UNCHECKED: Finding(caution=remarks.find_no_check),
    Remark.CHECKPOINTS: Finding(caution=remarks.find_few_checkpoints),
    Remark.DATUM: Finding(
        remedy="Set ingest.takeoff_height_m; or ingest.height_datum, if you know the datum of the logged heights.",
        caution=remarks.find_no_datum,
    ),
    Remark.PAIRS: Finding(note=remarks.find_unrefined_pairs),
    Remark.HEIGHT: Finding(note=remarks.find_assumed_height),
}
