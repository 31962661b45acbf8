"""The one way of control points into an adjustment, with or without a log.

1. The flight is adjusted without them, and they are compared with that map.
2. Blunders are left out, and a rough survey gets the noise that it shows.
3. The priors give way to the datum of the points, and the flight is adjusted with them.
"""

from __future__ import annotations

from collections.abc import Callable, Sequence
from dataclasses import dataclass, replace

import numpy as np

from epitransfer.pipeline.core.facts import Cause, ControlFit, ModelPlacement, PlacedBy, RefineFacts
from epitransfer.pipeline.core.flight import Flight
from epitransfer.pipeline.core.geometry.arrays import Floats
from epitransfer.pipeline.inputs.control_points import GroundControlPoint
from epitransfer.pipeline.quality.causes import OF_SINGLE_POINTS, describe_contradictions, naming_causes
from epitransfer.pipeline.refine.control.agreement import Datums, find_contradictions
from epitransfer.pipeline.refine.control.datum_shift import measure_control_gap, measure_shift, shift_priors
from epitransfer.pipeline.refine.control.survey_noise import SurveyNoise, estimate_survey_noise
from epitransfer.pipeline.refine.flight.control_noise import describe_noise, loosen_priors, with_noise
from epitransfer.pipeline.refine.flight.options import DEFAULT_OPTIONS, AdjustmentOptions
from epitransfer.pipeline.refine.flight.refined_flight import RefinedFlight
from epitransfer.pipeline.refine.flight.survey_checks import check_gcps

NO_DATUM = Datums(frozenset({Cause.PLACE, Cause.DATUM, Cause.TURN, Cause.TILT, Cause.SCALE}))
"""That of a model which only its control points place."""
# Cameras and ground give the vertical to about this angle, rad.
_TILT_RAD = np.radians(3.0)
# Priors that come from the control points have the sigma of all these points together, times this factor.
_WEAKER = 3.0
# A larger noise, as a share of the spread of the points, is that of a wrong list.
_MOST_NOISE = 0.25


@dataclass(frozen=True, slots=True)
class WeightedControl:
    """What the adjustment with control points starts from."""

    log: Flight  # with its priors
    points: Sequence[GroundControlPoint]  # all, with the sigmas to use
    shown: SurveyNoise | None = None  # None if the map without them cannot test them

    @property
    def noise_m(self) -> Floats | None:
        """(2,) horizontal and vertical, if it has replaced the sigmas of the points."""
        return self.shown.noise_m if self.shown else None

    @property
    def shared_m(self) -> Floats:
        """(3,) sigma of a shift of all points."""
        return self.shown.shared_m if self.shown else np.zeros(3)

    @property
    def blunders(self) -> Sequence[str]:
        """The names of the points that are left out."""
        return self.shown.blunders if self.shown else ()

    @property
    def used(self) -> list[GroundControlPoint]:
        """The others."""
        return [point for point in self.points if point.name not in self.blunders]


def weigh_control(
    adjust: Callable[..., RefinedFlight],
    log: Flight,
    points: Sequence[GroundControlPoint],
    placement: ModelPlacement | None,
    datums: Datums,
    options: AdjustmentOptions = DEFAULT_OPTIONS,
) -> WeightedControl:
    """All steps but the last adjustment. `adjust` is `adjust_flight` with its tracks."""
    by_points = placement if placement and placement.by is PlacedBy.CONTROL_POINTS else None
    free = adjust(loosen_priors(log, float(np.max(by_points.noise_m))) if by_points else log, compared=points)
    shown = _test_survey(free, points, datums, is_screened=by_points is not None) if options.control_check else None
    if shown and shown.noise_m is not None:
        points = with_noise(points, shown.noise_m)
    control = WeightedControl(log, points, shown)
    if by_points is None:
        return replace(control, log=shift_priors(log, control.used, log.start_poses(), log.start_cameras())[1])
    distance_m = float(np.median([pose.distance_m for pose in log.first_poses.values()]))
    held_m = _WEAKER * float(np.median([point.sigmas_m.max() for point in points]) / np.sqrt(len(points)))
    return replace(control, log=loosen_priors(log, max(held_m, by_points.in_row * _TILT_RAD * distance_m)))


def describe_control(
    control: WeightedControl, flight: RefinedFlight, placement: ModelPlacement | None, datums: Datums, where: str
) -> tuple[RefineFacts, list[str]]:
    """How the points fit the adjusted flight and the log, and warnings; raises an error if most do not fit."""
    found = control.shown.contradictions if control.shown else None
    with naming_causes("in the list", lambda: found or ()):
        residuals, warnings = check_gcps(control.points, control.log, flight, where, control.blunders)
    fit, held = ControlFit.of(residuals), {name: frame.placed for name, frame in flight.frames.items()}
    if placement and placement.by is PlacedBy.CONTROL_POINTS:
        # Ingest has compared them with the positions.
        shift_m, found = placement.shift_m, [*placement.contradictions, *(found or ())]
    else:
        moved = measure_shift(control.log, held, where)
        shift_m = moved.theirs_m[0].round(3).tolist()
        found = find_contradictions(moved, datums) if found is None else found
    if found:
        warnings.append(f"the control points contradict the log and the photos: {describe_contradictions(found)}")
    if control.noise_m is not None:
        fit |= ControlFit(noise_m=np.round(control.noise_m, 3).tolist())
        warnings.append(describe_noise(control.noise_m))
    gap_share = measure_control_gap(held, [point for point in control.used if point.name not in fit.rejected])
    contradicts = any(one.cause not in OF_SINGLE_POINTS for one in found)
    fit |= ControlFit(gap_share=round(gap_share, 3), contradicts_log=contradicts, contradictions=found)
    groups = [*flight.groups, *(control.shown.groups if control.shown else ())]
    return RefineFacts(control_points=fit, control_shift_m=shift_m, observation_groups=groups), warnings


def _test_survey(
    free: RefinedFlight, points: Sequence[GroundControlPoint], datums: Datums, *, is_screened: bool
) -> SurveyNoise | None:
    """Points that have placed the model are screened: a wrong list was refused there."""
    if (compared := free.compared) is None or not free.converged:
        return None
    stated_m = {point.name: point.sigmas_m for point in points}
    shown = estimate_survey_noise(compared, np.array([stated_m[name] for name in compared.names]), datums)
    spread_m = np.linalg.norm(compared.ours_m.std(axis=0))
    if shown.noise_m is None or is_screened or shown.noise_m.max() <= _MOST_NOISE * spread_m:
        return shown
    # With their stated sigmas, the check after the adjustment names what is wrong.
    return SurveyNoise(None, (), find_contradictions(compared, datums), ())
