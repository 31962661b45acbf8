"""Small networks without pixels, with control points that are sound or not, and what the adjustment makes of them."""

from dataclasses import dataclass, replace

import numpy as np

from epitransfer.pipeline.core.errors import EpiTransferError
from epitransfer.pipeline.core.facts import Cause, DepthFacts, ModelPlacement, PlacedBy, RefineFacts, RunFacts
from epitransfer.pipeline.core.flight import FirstPose
from epitransfer.pipeline.ingest.orientation.parts import move_pose
from epitransfer.pipeline.ingest.orientation.survey_placement import fit_survey
from epitransfer.pipeline.inputs.control_points import GroundControlPoint
from epitransfer.pipeline.quality.findings import FINDINGS, Doubt
from epitransfer.pipeline.refine.control.agreement import Datums
from epitransfer.pipeline.refine.flight.control_path import NO_DATUM, describe_control, weigh_control
from tests.support.scenes.refinement_scenes import seen_in
from tests.support.truth.networks import HEIGHT_M, Network

KINDS = ("sound", "rough", "web map", "blunder")
SURVEY_M = 0.02
_REASONS = (Doubt.CONTROL_POINTS, Doubt.CONTROL_SHIFT)


@dataclass(frozen=True)
class ControlOutcome:
    size_m: float  # of the noise or the blunder
    reasons: str  # empty if the control leaves the map good
    off: float = np.nan  # the median error over its sigma, on the worst axis; NaN if the list is refused
    facts: RefineFacts | None = None
    left_out: tuple = ()


def mark_points(network, rng, count, mark_px=1.0):
    """Exact points all over the site, each marked in the photos that show it."""
    shown = {name: seen_in(pose, network.ground) for name, pose in network.truth.items()}
    rows = np.flatnonzero(sum(inside.astype(int) for _, inside in shown.values()) >= 3)
    chosen = [rng.choice(rows)]
    while len(chosen) < count:
        away_m = np.linalg.norm(network.ground[rows, None] - network.ground[chosen], axis=2).min(axis=1)
        chosen.append(rows[np.argmax(away_m * rng.uniform(0.5, 1.0, len(rows)))])
    points = []
    for number, row in enumerate(chosen):
        marks = {name: pixels[row] for name, (pixels, inside) in shown.items() if inside[row]}
        clicked = rng.normal([*marks.values()], mark_px)
        points.append(GroundControlPoint(f"p{number}", network.ground[row], SURVEY_M, tuple(marks), clicked))
    return points


def _draw_errors(kind, true_m, rng):
    size_m = float(np.exp(rng.uniform(np.log(0.1), np.log(3.0))))
    off_m = rng.normal(0.0, SURVEY_M, true_m.shape)
    if kind == "rough":
        off_m = rng.normal(0.0, size_m, true_m.shape)
    elif kind == "web map":
        # The imagery is shifted, a click misses by a pixel or two, and the heights are whole metres.
        size_m = 0.3
        off_m = rng.normal(0.0, (1.5, 1.5, 2.0)) + rng.normal(0.0, size_m, true_m.shape)
        off_m[:, 2] = np.round(true_m[:, 2] + off_m[:, 2]) - true_m[:, 2]
    elif kind == "blunder":
        size_m *= 3.0
        off_m[0, rng.integers(3)] += size_m * rng.choice((-1.0, 1.0))
    return off_m, size_m


def _without_log(network, points, rng):
    """The flight as `ingest` leaves it: a model of the photos, which the points have placed."""
    model = {}
    for name, true in network.truth.items():
        pose = true.perturb(rng.normal(0.0, [3e-4] * 3 + [0.01] * 3))
        model[name] = FirstPose(pose.rotation, pose.centre, network.log.cameras[name], HEIGHT_M, (True,) * 3)
    fit = fit_survey(points, model, "")
    model = {name: move_pose(pose, fit.survey_from_model) for name, pose in model.items()}
    poses = {}
    for name, pose in network.log.logged_poses.items():
        own = replace(pose.own, position_m=np.full(3, 0.01 * HEIGHT_M))
        poses[name] = replace(pose, rotation=model[name].rotation, centre=model[name].centre, own=own)
    placement = ModelPlacement(by=PlacedBy.CONTROL_POINTS, noise_m=fit.noise_m.tolist(), in_row=fit.in_row)
    return replace(network.log, logged_poses=poses, first_poses=model), placement


def draw_control(kind, seed, *, has_log, count=None, maps_doubted=True):
    """Draws a network and its control; the blunder is p0."""
    rng = np.random.default_rng([seed, KINDS.index(kind)])
    network = Network.draw(seed, has_exact_lens=False)
    points = mark_points(network, rng, count or rng.integers(4, 13))
    off_m, size_m = _draw_errors(kind, np.array([one.surveyed_m for one in points]), rng)
    points = [replace(one, surveyed_m=one.surveyed_m + off) for one, off in zip(points, off_m, strict=True)]
    datums = Datums(frozenset({Cause.DATUM})) if has_log else NO_DATUM
    try:
        log, placement = (network.log, None) if has_log else _without_log(network, points, rng)
        control = weigh_control(network.adjust, log, points, placement, datums)
        if not maps_doubted and (control.blunders or control.noise_m is not None):
            return ControlOutcome(size_m, str(Doubt.CONTROL_POINTS), left_out=tuple(control.blunders))
        flight = network.adjust(control.log, control=control.used, shift_sigma_m=control.shared_m)
        refined, _ = describe_control(control, flight, placement, datums, "")
    except EpiTransferError as error:
        return ControlOutcome(size_m, error.code)
    facts = RunFacts(refine=refined, depth=DepthFacts(distance_m=HEIGHT_M))
    reasons = "; ".join(filter(None, (FINDINGS[doubt].check(facts) for doubt in _REASONS)))
    found = network.map_ground(flight)
    sigma_m = np.sqrt(np.diagonal(found.covariance, axis1=1, axis2=2))
    return ControlOutcome(
        size_m,
        reasons,
        np.median(np.abs(found.off_m) / sigma_m, axis=0).max(),
        refined,
        tuple(refined.control_points.rejected),
    )
