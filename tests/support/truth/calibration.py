"""Predicted sigma against truth on the example's own matches, over redraws of the flight's pose error.

A redraw gives every frame a new error of its own and the flight a new common one, with the sigmas of the run's `frames`
table, about the true poses. The depths of real matches under these poses are compared with the ray-cast truth. The
matches stay the same, with the errors that they have, wrong ones too.
"""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from dataclasses import dataclass
from pathlib import Path

import numpy as np

from epitransfer.pipeline.core.files.tables import read_table
from epitransfer.pipeline.core.flight import Flight, FramePair, numpy_column, numpy_columns, selected_pairs
from epitransfer.pipeline.core.geometry.arrays import Bools, Floats, Ints
from epitransfer.pipeline.core.geometry.matches import MatchRays
from epitransfer.pipeline.core.geometry.poses import MeasuredPose, relative_pose
from epitransfer.pipeline.core.geometry.transfer import VirtualView
from epitransfer.pipeline.depth.estimation import DepthLimits, estimate_depths
from tests.support.truth.flight_truth import BETWEEN, LEGS, FlightTruth, configured, facts, reprojection_errors
from tests.support.truth.planted import redrawn_poses, turned

__all__ = ["MEDIAN_SQUARE", "Outcome", "PairTruth", "groups", "limits_of", "outcomes", "pairs_with_truth", "turned"]

METHODS = {"adaptive": "epitransfer", "DLT": "dlt"}
MATCHES_PER_PAIR, SEED = 100, 11
# Of a chi-square distribution with two degrees of freedom.
MEDIAN_SQUARE = 1.386


def limits_of(run: Path) -> DepthLimits:
    """What a published depth of a run has to keep, from its manifest."""
    depth = configured(run, "depth")
    range_m = depth["max_range_m"]
    if range_m == "auto":
        range_m = facts(run, "pair")["distances"]["farthest_m"]
    return DepthLimits(depth["max_relative_sigma"], range_m, depth.get("max_miss_sigmas", np.inf))


@dataclass(frozen=True, slots=True)
class PairTruth:
    """Some matches of a pair with their true depths."""

    pair: FramePair
    leg: str
    neighbours: bool  # whether its photos follow one another
    rays: MatchRays  # the matches, each with its own covariance
    depth_m: Floats  # (n,) true depths in ref, m
    error_px: Floats  # (n, 2) src pixel less the true one
    covariance: Floats  # (n, 3) px^2, stated for it: uu, uv, vv

    @property
    def squares(self) -> Floats:
        """(n,) the error's square in units of the covariance; of Gaussian errors half are below MEDIAN_SQUARE."""
        uu, uv, vv = self.covariance.T
        u, v = self.error_px.T
        out: Floats = (vv * u * u - 2.0 * uv * u * v + uu * v * v) / (uu * vv - uv * uv)
        return out


def pairs_with_truth(run: Path, truth: FlightTruth, per_pair: int = MATCHES_PER_PAIR) -> list[PairTruth]:
    """A random choice of every selected pair's inliers that have a truth."""
    frames = read_table(run / "frames.parquet", "frames")
    cameras = Flight.from_tables({"frames": frames, "cameras": read_table(run / "cameras.parquet", "cameras")}).cameras
    matches = read_table(run / "matches", "matches")
    matches = matches.filter(matches.column("inlier"))
    ids = numpy_column(matches, "pair_id")
    rng = np.random.default_rng([SEED, 0])
    out = []
    for pair in selected_pairs(read_table(run / "pairs.parquet", "pairs")):
        some = matches.filter(ids == pair.pair_id)
        ref_px, src_px = numpy_columns(some, ("ref_u", "ref_v")), numpy_columns(some, ("src_u", "src_v"))
        depth = truth.depths(pair.ref, ref_px)
        has = np.flatnonzero(np.isfinite(depth))
        rows = np.sort(rng.permutation(has)[:per_pair])
        ref_px, src_px, depth = ref_px[rows], src_px[rows], depth[rows]
        covariance = numpy_columns(some, ("cov_uu", "cov_uv", "cov_vv"))[rows]
        camera = cameras[pair.ref]
        error = reprojection_errors(ref_px, src_px, depth, camera, ref=truth.poses[pair.ref], src=truth.poses[pair.src])
        out.append(
            PairTruth(
                pair,
                truth.leg(pair.ref, pair.src),
                truth.neighbours(pair.ref, pair.src),
                MatchRays.from_pixels(ref_px, src_px, camera, cameras[pair.src], covariance),
                depth,
                error,
                covariance,
            )
        )
    return out


@dataclass(frozen=True, slots=True)
class Outcome:
    """One method's depths over all redraws."""

    error: Floats  # (redraws, n) estimated less true depth, m
    sigma: Floats  # (redraws, n) predicted, m
    truth: Floats  # (n,) m
    kept: Bools  # (redraws, n)
    pair: Ints  # (n,) index of the pair

    def within(self, sigmas: float, rows: Bools) -> tuple[float, float]:
        """Share of the kept depths within some sigmas, and its standard error from the spread between redraws."""
        kept = self.kept[:, rows]
        hit = (np.abs(self.error[:, rows]) <= sigmas * self.sigma[:, rows]) & kept
        total = int(kept.sum())
        if not total:
            return float("nan"), float("nan")
        share = float(hit.sum() / total)
        residual = hit.sum(axis=1) - share * kept.sum(axis=1)
        return share, float(np.sqrt(np.sum(residual.astype(np.float64) ** 2)) / total)

    def abs_rel(self, rows: Bools, common: Bools) -> float:
        """Mean relative error over the depths of `common` (redraws, n)."""
        relative = np.abs(self.error[:, rows]) / self.truth[rows]
        return float(np.mean(relative[common[:, rows]])) if np.any(common[:, rows]) else float("nan")


def _redraw(
    pairs: Sequence[PairTruth], limits: DepthLimits, poses: Mapping[str, MeasuredPose]
) -> dict[str, tuple[Floats, Floats, Bools]]:
    """Depth, sigma and kept of every match, by method."""
    stacks: dict[str, list[tuple[Floats, Floats, Bools]]] = {name: [] for name in METHODS}
    for pair in pairs:
        pose = relative_pose(poses[pair.pair.ref], poses[pair.pair.src])
        for method, stack in stacks.items():
            found = estimate_depths(METHODS[method], VirtualView.ADAPTIVE, 1.0, pair.rays, pose, limits)
            stack.append((found.depths.depth_m, np.sqrt(found.depths.variance_m2), found.kept))
    return {name: tuple(np.concatenate(part) for part in zip(*of, strict=True)) for name, of in stacks.items()}


def outcomes(
    pairs: Sequence[PairTruth],
    truth: FlightTruth,
    logged: Mapping[str, MeasuredPose],
    limits: DepthLimits,
    redraws: int,
) -> dict[str, Outcome]:
    """Every method over the same redraws."""
    rng = np.random.default_rng([SEED, 1])
    done = [_redraw(pairs, limits, redrawn_poses(truth.poses, logged, rng)) for _ in range(redraws)]
    true_depth = np.concatenate([pair.depth_m for pair in pairs])
    of_pair = np.repeat(np.arange(len(pairs)), [len(pair.depth_m) for pair in pairs])
    out = {}
    for name in METHODS:
        depth, sigma, kept = (np.stack(part) for part in zip(*(found[name] for found in done), strict=True))
        out[name] = Outcome(depth - true_depth, sigma, true_depth, kept, of_pair)
    return out


def groups(pairs: Sequence[PairTruth]) -> dict[str, Bools]:
    """Which pairs are reported together."""
    leg = np.array([pair.leg for pair in pairs])
    near = np.array([pair.neighbours for pair in pairs])
    named = {f"{name} leg, neighbours": (leg == name) & near for name in LEGS}
    named |= {f"{name} leg, all pairs": leg == name for name in LEGS}
    return named | {"between the legs": leg == BETWEEN}
