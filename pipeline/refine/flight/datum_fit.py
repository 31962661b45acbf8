"""Finds the datum of a flight, from places all over its ground.

Each of its seven parameters is a weighted sum of the errors of poses and lenses. So one solve with the normal equations
gives its covariance with all of them.
"""

from __future__ import annotations

from collections.abc import Callable, Sequence
from dataclasses import dataclass, fields, replace
from functools import partial

import numpy as np

from epitransfer.pipeline.core.facts import PartDatum, SeparateParts
from epitransfer.pipeline.core.flight import Flight
from epitransfer.pipeline.core.geometry.arrays import Bools, Floats, Ints
from epitransfer.pipeline.core.geometry.datum import SCALE, TILT, FlightDatum, similarity_jacobian
from epitransfer.pipeline.core.geometry.groups import label_components
from epitransfer.pipeline.core.geometry.poses import (
    LENS,
    CameraPose,
    PoseCovariances,
    common_covariance,
    frame_covariance,
)
from epitransfer.pipeline.refine.feature_tracks import TrackShard
from epitransfer.pipeline.refine.flight.error_model import FlightErrors
from epitransfer.pipeline.refine.flight.lens_calibration import LensCalibration
from epitransfer.pipeline.refine.flight.network import AdjustmentState
from epitransfer.pipeline.refine.flight.surface_ties import PairPoints, Triangulation

# The errors of poses are smooth, so more places would give the same datum.
PLACES = 2000
# A place with more than this many times the median sigma of the shape loses weight: a loose piece must not move the
# datum of all others.
_LOOSE = 2.0
_ROUNDS = 4
# Logged covariances are computed one by one, so only this many pairs stand for a map that is not adjusted.
_LOGGED_PAIRS = 24


@dataclass(frozen=True, slots=True)
class _Places:
    """m places on the ground, with their errors."""

    points: Floats  # (m, 3) ENU
    sources: Ints  # (m, 3) indices of ref, src and LENS
    jacobian: Floats  # (m, 3, 18) by their errors
    variance_m2: Floats  # (m,) from these errors, summed over the axes
    noise_m2: Floats  # (m,) the same from the pixels

    @classmethod
    def of(
        cls, frames: Ints, found: Triangulation, lenses: LensCalibration, main: Floats, errors: PoseCovariances
    ) -> _Places:
        """From points with their frames (m, 2); `main` is that of `LensCalibration.main_errors`."""
        # Points know the errors of the usual lens parameters only.
        is_usual = lenses.unknown < lenses.n_usual
        by_main = found.by_lens[:, :, is_usual] @ main[lenses.unknown[is_usual]]
        jacobian = np.dstack([found.by_poses, by_main])
        sources = np.column_stack([frames, np.full(len(frames), errors.index[LENS])])
        blocks, known = errors.covariance_blocks(sources[:, :, None], sources[:, None])
        joint = blocks.swapaxes(2, 3).reshape(-1, 18, 18)
        variance_m2 = np.sum(jacobian @ joint * jacobian, axis=(1, 2))
        noise_m2 = np.trace(found.covariance, axis1=1, axis2=2)
        used = known.all(axis=(1, 2)) & np.isfinite(found.points[:, 0] + variance_m2 + noise_m2)
        return cls(found.points[used], sources[used], jacobian[used], variance_m2[used], noise_m2[used])

    def fit_datum(self, multiply: Callable[[Floats], Floats]) -> FlightDatum | None:
        """`multiply` gives the product of the covariance of all frames and LENS with weights (n + 1, 6, 7)."""
        if not len(self.points):
            return None
        shape_m2 = self.noise_m2
        for _ in range(_ROUNDS):
            datum = self._fit(1.0 / np.maximum(shape_m2, _LOOSE**2 * np.median(shape_m2)), multiply)
            shape_m2 = self.noise_m2 + self._remove(datum)
        return datum

    def fit_parts(
        self, multiply: Callable[[Floats], Floats], names: Sequence[str], part_of_frame: Ints
    ) -> SeparateParts | None:
        """The datum of each part; None for one part. Far parts would give one datum a long, false lever."""
        part_of_place = part_of_frame[self.sources[:, 0]]
        parts = np.unique(part_of_frame[part_of_frame >= 0])
        if len(parts) < 2 or not len(self.points):
            return None
        largest = np.argmax([np.count_nonzero(part_of_place == part) for part in parts])
        further = np.delete(parts, largest)
        datums = [self._take(part_of_place == part).fit_datum(multiply) for part in (parts[largest], *further)]
        return SeparateParts(
            further_frames=[[names[int(frame)] for frame in np.flatnonzero(part_of_frame == part)] for part in further],
            datums=[_summarize_datum(datum) if datum else None for datum in datums],
        )

    def _take(self, rows: Bools) -> _Places:
        return _Places(*(getattr(self, field.name)[rows] for field in fields(self)))

    def _fit(self, weights: Floats, multiply: Callable[[Floats], Floats]) -> FlightDatum:
        centre = np.average(self.points, axis=0, weights=weights)
        design = similarity_jacobian(self.points - centre)
        weighted = design * weights[:, None, None]
        normal = weighted.reshape(-1, 7).T @ design.reshape(-1, 7)
        by_source = self.jacobian.swapaxes(1, 2) @ weighted @ np.linalg.pinv(normal, hermitian=True)
        sums = np.zeros((self.sources.max() + 1, 6, 7))
        np.add.at(sums, self.sources, by_source.reshape(-1, 3, 6, 7))
        with_frames = multiply(sums)
        covariance = sums.reshape(-1, 7).T @ with_frames.reshape(-1, 7)
        return FlightDatum(centre, (covariance + covariance.T) / 2.0, with_frames)

    def _remove(self, datum: FlightDatum) -> Floats:
        """(m,) `variance_m2` without a datum."""
        design = similarity_jacobian(self.points - datum.centre)
        with_datum = self.jacobian @ datum.with_frames[self.sources].reshape(-1, 18, 7)
        of_datum = np.sum((2.0 * with_datum - design @ datum.covariance) * design, axis=(1, 2))
        return np.maximum(self.variance_m2 - of_datum, 0.0)


def _summarize_datum(datum: FlightDatum) -> PartDatum:
    variances = np.diag(datum.covariance)
    return PartDatum(scale=float(np.sqrt(variances[SCALE])), tilt_rad=float(np.sqrt(variances[TILT].mean())))


def label_parts(pairs: Sequence[tuple[int, int]], n_frames: int) -> Ints:
    """(n,) the same number for the frames that some pairs join; -1 for a frame in no pair."""
    ends = np.array(pairs, np.int64).reshape(-1, 2)
    return np.where(np.isin(np.arange(n_frames), ends), label_components(ends, n_frames), -1)


def _sample_places(tracks: Sequence[TrackShard], centres: Floats, wrong: frozenset[tuple[int, int]]) -> PairPoints:
    """About PLACES tracks from all over a flight."""
    seen = PairPoints.from_tracks(tracks, centres, wrong)
    return seen.take(np.random.default_rng(0).permutation(len(seen.frames))[:PLACES])


def with_datum(
    model: FlightErrors, state: AdjustmentState, errors: PoseCovariances, main: Floats, weights: Floats, parts: Ints
) -> tuple[PoseCovariances, SeparateParts | None]:
    """The errors of adjusted poses, with their datum; `main` and `weights` are those of `main_errors`.

    Also returns the errors of the `parts`, which come from `label_parts`.
    """
    problem = model.problem
    seen = _sample_places(problem.tracks, state.placed.centre, problem.set_aside)
    if not len(seen.frames):
        return errors, None
    found = seen.triangulate(problem.lenses, state.placed, state.lens, state.turned)
    places = _Places.of(seen.frames, found, problem.lenses, main, errors)
    multiply = partial(model.multiply, weights)
    return replace(errors, datum=places.fit_datum(multiply)), places.fit_parts(multiply, list(errors.index), parts)


def with_logged_datum(
    log: Flight, tracks: Sequence[TrackShard], errors: PoseCovariances
) -> tuple[PoseCovariances, SeparateParts | None]:
    """The same for the logged poses, and the map that they give."""
    poses = list(log.priors.values())
    placed = CameraPose(np.array([pose.rotation for pose in poses]), np.array([pose.centre for pose in poses]))
    seen = _sample_places(tracks, placed.centre, frozenset())
    if not len(seen.frames):
        return errors, None
    pair = seen.frames @ (len(poses), 1)
    seen = seen.take(np.flatnonzero(np.isin(pair, pair[:_LOGGED_PAIRS])))
    frames = np.unique(seen.frames)
    blocks = np.array([[common_covariance(pose, poses[other]) for other in frames] for pose in poses])
    blocks[frames, np.arange(len(frames))] = [frame_covariance(poses[frame]) for frame in frames]

    def multiply(sums: Floats) -> Floats:
        return np.concatenate([np.einsum("nfij,fjk->nik", blocks, sums[frames]), sums[-1:]])

    lenses = LensCalibration.from_flight(log)
    main, _ = lenses.main_errors(np.diag(lenses.sigma[lenses.unknown] ** 2))
    found = seen.triangulate(lenses, placed, np.zeros(len(lenses.sigma)), np.zeros((len(poses), 3)))
    places = _Places.of(seen.frames, found, lenses, main, errors)
    pairs = [(errors.index[one.ref], errors.index[one.src]) for one in log.pairs.values()]
    separate = places.fit_parts(multiply, list(errors.index), label_parts(pairs, len(poses)))
    return replace(errors, datum=places.fit_datum(multiply)), separate
