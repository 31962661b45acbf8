"""Does the noise of a GNSS receiver spoil good photos? Compares the scale of the map with that of a plain similarity.

usage: python -m benchmarks.simulated.gnss_draws OUT [--draws 20]

Two flights of 24 photos are rendered and matched once. Each draw gives them other logged positions, adjusts them
and computes depths. The plain similarity fits the true camera centres to the same positions. Scale errors are
root mean squares.
"""

from __future__ import annotations

import argparse
from collections.abc import Callable
from dataclasses import replace
from pathlib import Path
from typing import Any
from unittest import mock

import numpy as np
import pandas as pd
import pyarrow.parquet as pq

from benchmarks.rules.suite import Figures, run_command
from epitransfer.pipeline.core.flight import Flight
from epitransfer.pipeline.core.geometry.arrays import Floats
from epitransfer.pipeline.example.example import SyntheticFlight
from epitransfer.pipeline.example.flight import FORWARD, NO_ERRORS, Trajectory, simulate_trajectory
from epitransfer.pipeline.example.renderer import CAMERA
from epitransfer.pipeline.example.site import FLIGHT_HEADING_RAD, Site, enu_from_flight_axes
from epitransfer.pipeline.refine import refine_modes
from epitransfer.pipeline.refine.feature_tracks import PairInliers, TrackShard
from epitransfer.pipeline.refine.flight.bundle_adjustment import AdjustmentInputs, adjust_flight
from epitransfer.pipeline.refine.flight.options import DEFAULT_OPTIONS, AdjustmentOptions
from epitransfer.pipeline.refine.flight.refined_flight import RefinedFlight, covisible_pairs
from tests.support.shortcuts import refine_flight
from tests.support.truth.flight_errors import Redraw, compare_depths
from tests.support.truth.flight_truth import FlightTruth
from tests.support.truth.receiver_errors import RECEIVERS, measure_scale

_FRAMES, _PER_STRIP, _SEED = 24, 8, 7
# Depths up to this distance are scored, of every tenth match of a few pairs.
_FARTHEST_M, _EVERY = 100.0, 10


def _fly_block(_: Site) -> Trajectory:
    """Three strips of 70 m in 46 s, looking down from 60 m."""
    rng, (strip, step) = np.random.default_rng(_SEED), np.divmod(np.arange(_FRAMES), _PER_STRIP)
    back = strip % 2
    level_m = np.column_stack([10.0 * np.where(back, _PER_STRIP - 1 - step, step), 15.0 * strip])
    centre_m = np.column_stack([enu_from_flight_axes(level_m), np.full(_FRAMES, 60.0)])
    angles_rad = np.outer(back, (np.pi, 0.0, 0.0)) + np.array([FLIGHT_HEADING_RAD, np.radians(-88.0), 0.0])
    return Trajectory(
        time_s=2.0 * np.arange(_FRAMES),
        leg=(FORWARD,) * _FRAMES,
        centre_in_enu_m=centre_m + rng.normal(0.0, 0.3, (_FRAMES, 3)),
        angles_rad=angles_rad + np.radians(rng.normal(0.0, (1.0, 0.5, 0.4), (_FRAMES, 3))),
        velocity_m_s=np.zeros((_FRAMES, 3)),
    )


FLIGHTS: dict[str, Callable[[Site], Trajectory]] = {
    "block": _fly_block,
    "two legs": lambda site: simulate_trajectory(site.terrain, _FRAMES, _SEED),
}


def _load_flight(name: str, folder: Path) -> tuple[Redraw, list[TrackShard], Floats]:
    """A flight with some matches and their true depths, its tracks, and the true centres (n, 3); renders it once."""
    site, run = Site.from_seed(_SEED), folder / "run"
    true_poses = FLIGHTS[name](site)
    if not run.exists():
        SyntheticFlight.simulate(folder, site, CAMERA, true_poses, NO_ERRORS).write_photos(1)
        run_command(["run", "--photos", folder / "photos", "--out", run, "--to", "match"], folder / "log")
    given: list[tuple[Flight, list[TrackShard]]] = []

    def keep_inputs(inputs: AdjustmentInputs, *more: Any) -> RefinedFlight:
        given.append((inputs.log, [TrackShard.of(shard.load()) for shard in inputs.tracks if shard.frames]))
        return adjust_flight(inputs, *more)

    with mock.patch.object(refine_modes, "adjust_flight", keep_inputs):
        run_command(["run", "--out", run, "--from", "refine", "--to", "refine"], folder / "log")
    (log, tracks), truth, matches, depths = given[0], FlightTruth(folder / "truth"), [], []
    for pair in log.spread_pairs():
        table = pq.read_table(run / "matches", filters=[("pair_id", "==", pair.pair_id)])
        inliers = PairInliers.from_table(pair, table, log.cameras)
        true_m = truth.depths(pair.ref, inliers.ref_px)
        rows = np.flatnonzero(true_m < _FARTHEST_M)[::_EVERY]
        matches.append(inliers.take(rows))
        depths.append(true_m[rows])
    return Redraw(log, matches, depths, {}), tracks, true_poses.centre_in_enu_m


def with_positions(log: Flight, positions_m: Floats) -> Flight:
    """The flight with other logged positions (n, 3), whose origin may be anywhere."""
    moved_m = positions_m + np.mean([pose.centre for pose in log.priors.values()] - positions_m, axis=0)
    poses = zip(log.logged_poses.items(), moved_m, strict=True)
    return replace(log, logged_poses={name: replace(pose, centre=centre) for (name, pose), centre in poses})


def measure_draws(
    flight: str, receiver: str, draws: int, folder: Path, options: AdjustmentOptions = DEFAULT_OPTIONS
) -> Figures:
    """The errors of one flight with one kind of receiver, over all draws."""
    (drawn, tracks, true_m), rows = _load_flight(flight, folder), []
    for draw in range(draws):
        logged_m = true_m + RECEIVERS[receiver](np.random.default_rng(draw), _FRAMES)
        log = with_positions(drawn.log, logged_m)
        refined = refine_flight(log, tracks, covisible_pairs(log), options=options)
        refined_m = np.array([frame.placed.centre for frame in refined.frames.values()])
        off_m, sigma_m = np.abs(compare_depths(replace(drawn, log=log), refined))
        rows.append(
            {
                "scale %": (100.0 * (measure_scale(true_m, refined_m) - 1.0)) ** 2,
                "plain %": (100.0 * (measure_scale(true_m, logged_m) - 1.0)) ** 2,
                "depth %": 100.0 * np.nanmedian(off_m / np.concatenate(drawn.depths)),
                "within two sigma %": 100.0 * np.mean(off_m < 2.0 * sigma_m),
            }
        )
    means = pd.DataFrame(rows).mean().to_dict()
    means |= {name: np.sqrt(means[name]) for name in ("scale %", "plain %")}
    return means | {"scale / plain": means["scale %"] / means["plain %"]}


def main() -> None:
    """Prints one row per flight and receiver."""
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("out", type=Path)
    parser.add_argument("--draws", type=int, default=20, help="default: 20")
    given = parser.parse_args()
    columns = {
        "scale %": ".3f",
        "plain %": ".3f",
        "scale / plain": ".2f",
        "depth %": ".2f",
        "within two sigma %": ".0f",
    }
    print(f"| flight | receiver | {' | '.join(columns)} |\n|---|---|{'---|' * len(columns)}")
    for flight in FLIGHTS:
        for receiver in RECEIVERS:
            figures = measure_draws(flight, receiver, given.draws, given.out.resolve() / flight.replace(" ", "-"))
            cells = (format(figures[name], digits) for name, digits in columns.items())
            print(f"| {flight} | {receiver} | {' | '.join(cells)} |", flush=True)


if __name__ == "__main__":
    main()
