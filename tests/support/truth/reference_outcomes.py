"""Scores a drawn map against a drawn reference, and holds what the score says against the truth."""

from dataclasses import dataclass, replace

import numpy as np

from epitransfer.pipeline.core.errors import EpiTransferError
from epitransfer.pipeline.core.facts import RunFacts
from epitransfer.pipeline.core.points.geoparquet import PointDataset
from epitransfer.pipeline.fuse.error_parts import predict_depth_error, sample_points, summarize_errors
from epitransfer.pipeline.quality.verdict import judge_run
from epitransfer.pipeline.score.settings import ScoreConfig
from epitransfer.stages.engine.registry import STAGES
from tests.support.scenes.drawn_references import Reference
from tests.support.scenes.drawn_sites import SITES, TO_MAP, DrawnMap, MapErrors, Site
from tests.support.scenes.score_scenes import make_context

FAULTS = ("place", "height", "scale", "tilt", "dome", "noise")
_PLANTED_SIGMAS = 5.0
# These reasons are about the reference.
_NO_BLAME = {"too little ground", "reference is too coarse", "little of the map is scored"}


@dataclass(frozen=True)
class Outcome:
    """Of one seed."""

    seed: int
    text: str
    fault: str  # empty for a map that is as good as it states
    is_easy: bool  # whether the reference is fine and whole, and the site has relief
    blame: tuple = ()
    sigmas: dict = None  # by how many of its sigmas each stated figure is off
    error: str = ""

    @property
    def states_shift(self):
        return {"east_m", "north_m", "up_m"} <= (self.sigmas or {}).keys()


def _plant(fault, errors, stated, rng):
    """One error becomes five times the figure that the map states for it."""
    turn, size = rng.uniform(0.0, 2.0 * np.pi), _PLANTED_SIGMAS * rng.choice([-1.0, 1.0])
    direction = np.array([np.cos(turn), np.sin(turn)])
    match fault:
        case "place":
            return replace(
                errors, shift_m=np.append(size * np.hypot(*stated.shift_m[:2]) * direction, errors.shift_m[2])
            )
        case "height":
            return replace(errors, shift_m=np.append(errors.shift_m[:2], size * stated.shift_m[2]))
        case "scale":
            return replace(errors, scale=size * stated.scale)
        case "tilt":
            tilt_rad = size * np.hypot(*stated.rotation_rad[:2]) * direction
            return replace(errors, rotation_rad=np.append(tilt_rad, errors.rotation_rad[2]))
        case "dome":
            return replace(errors, dome_m=size * np.hypot(stated.dome_m, stated.noise_m))
        case "noise":
            return replace(errors, noise_m=_PLANTED_SIGMAS * stated.noise_m)
    return errors


def judge_reference(seed, folder, reference=None, *, is_planted=False):
    """Also returns the facts of the run, and its warnings."""
    rng = np.random.default_rng([seed, 156])
    site = Site.draw(SITES[seed % len(SITES)], rng)
    reference = reference or Reference.draw(rng)
    fault = FAULTS[seed // len(SITES) % len(FAULTS)] if is_planted else ""
    # A reference is less accurate than five sigmas of RTK.
    has_rtk = rng.random() < 0.3 and not is_planted
    stated = MapErrors.state(rng, has_rtk=has_rtk)
    drawn = DrawnMap.draw(site, stated, _plant(fault, stated.draw(rng), stated, rng), rng)
    text = f"{site.kind}, {'RTK' if has_rtk else 'plain'}; {reference.describe()}"
    outcome = Outcome(seed, text, fault, bool(site.has_relief and reference.spacing_m <= 2.0 and reference.is_whole))

    folder.mkdir(exist_ok=True)
    context = make_context(folder)
    drawn.write(context)
    reference.write(site, folder / "tiles", rng)
    try:
        STAGES["score"].run(ScoreConfig(lidar=str(folder / "tiles")), context)
    except EpiTransferError as error:
        return replace(outcome, error=f"{error.code}: {error.message}"), None, context.warnings
    points = PointDataset(folder / "points")
    accuracy = summarize_errors(points, sample_points(points)).to_json()
    accuracy["depth"] = predict_depth_error(folder / "depths", "epitransfer")
    others = {"refine": {"frames_refined": 20}, "depth": {"beside_share": 1.0, "distance_m": 50.0}}
    facts = RunFacts.of({"ingest": context.ingest, "fuse": {"accuracy": accuracy}, "score": context.recorded} | others)
    blame = tuple(str(one).partition(". ")[0] for one in judge_run(facts).reasons if one.doubt not in _NO_BLAME)
    sigmas = _compare_figures(facts.score.registration, drawn, reference)
    return replace(outcome, blame=blame, sigmas=sigmas), facts, context.warnings


def _compare_figures(found, drawn, reference):
    if found is None or found.middle_m is None:
        return {}
    errors, middle_m = drawn.errors, np.array(found.middle_m)
    in_truth_m = middle_m - errors.shift_m
    east_m, north_m, up_m = TO_MAP.jacobian(middle_m) @ (errors.move(in_truth_m) - in_truth_m)
    is_covered = drawn.true_m[:, 0] > reference.west_m
    truth = {
        "east_m": east_m,
        "north_m": north_m,
        "up_m": up_m,
        "turn_deg": np.degrees(errors.rotation_rad[2]),
        "tilt_deg": np.degrees(np.hypot(*errors.rotation_rad[:2])),
        "scale_percent": 100.0 * errors.scale,
    }
    if not reference.is_whole:
        # In a part of a map, its dome is a shift and a tilt.
        east, north, _ = (drawn.true_m[is_covered] - in_truth_m).T
        lift_m, *tilt_rad = np.linalg.lstsq(np.column_stack([east**0, north, -east]), drawn.dome_m[is_covered])[0]
        truth["up_m"] += lift_m
        truth["tilt_deg"] = np.degrees(np.hypot(*(errors.rotation_rad[:2] + tilt_rad)))
    return {name: (one.value - true) / one.sigma for name, true in truth.items() if (one := getattr(found, name))}
