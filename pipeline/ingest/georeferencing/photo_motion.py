"""Weighs times of photos in a log by how the camera moves: its position tags, and the steps between its photos.

Each function gives log-odds against a log that has nothing to do with the photos, for g sets of times at once.
"""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from dataclasses import dataclass
from functools import cached_property

import numpy as np

from epitransfer.pipeline.core.geometry.arrays import SIGMA_PER_MAD, Bools, Floats, Ints
from epitransfer.pipeline.ingest.georeferencing.camera_pose import LoggedTrack, find_aims
from epitransfer.pipeline.ingest.georeferencing.log_streams import LogStreams
from epitransfer.pipeline.inputs.readers.photos.photo_records import PhotoRecord

_SAMPLE_S, _MOST_SAMPLES = 0.05, 1_000_000
# A tag is this near to its log. At the second distance, it speaks neither for a log nor against it.
_TAG_M, _NEUTRAL_M = 2.0, 30.0
# The errors of tags are alike, so any number of them counts as at most so many.
_INDEPENDENT_TAGS = 12.0
_LEAST_TAG_ODDS = -2.0
_FEWEST_STEPS = 4
# A larger turn is planned, and recurs in each flight of a mission.
_LARGEST_SWAY_RAD = np.radians(15.0)
# Small turns may be partly planned too. They then give these log-odds for each step, and chance adds some to an axis.
_PLANNED_ODDS, _CHANCE_ODDS = 0.5, 2.5
# Two flights of one mission may repeat their turns this closely.
_REPEATED_TURN_RAD = np.radians(0.7)
# The least errors of a turn about the camera's three axes, and the largest that are usual under the right log.
_LEAST_TURN_RAD, _USUAL_TURN_RAD = np.radians([0.3, 0.3, 0.15]), np.radians([1.2, 1.2, 0.5])
# Log-odds against a camera that sways on its own about one axis, and about all.
_OWN_SWAY_ODDS = 4.0
MOST_AGAINST_SWAY = 3.0 * _OWN_SWAY_ODDS
# The delay of a compact camera's shutter varies by this time.
_SHUTTER_S = 0.3
# The least errors of the course, rad, and of the logarithm of a step's length. Both change slowly, and so count half.
_LEAST_COURSE, _LEAST_PACE, _PATH_SHARE = np.radians(1.0), 0.05, 0.5
# Surveys are alike, so the path of an unrelated one gives these log-odds for each step.
_ALIKE_ODDS = 0.5
_HOVER_M = 0.3
# Inverse variances of a constant, and of the factor of a logged value, which is an element of an unknown mount.
_CONSTANT_PRECISION, _FACTOR_PRECISION = 0.01, 3.0
_DEGREES_OF_FREEDOM, _ROUNDS = 4.0, 4


@dataclass(frozen=True, slots=True)
class Step:
    """How the camera has moved since the photo before, on its own axes."""

    turn_rad: Floats  # (3,) rotation vector
    course: Floats  # (3,) unit vector
    length: float  # Over the distance of the scene


Steps = Mapping[tuple[str, str], Step | None]
"""By the locations of two successive photos; None if they do not overlap."""


@dataclass(frozen=True, eq=False)
class LoggedPath:
    """The poses of a log at equal intervals. Times are seconds after the start of its track."""

    streams: LogStreams

    @cached_property
    def track(self) -> LoggedTrack:
        """In metres."""
        return LoggedTrack.from_streams(self.streams)

    @cached_property
    def track_s(self) -> Floats:
        """(m,) times of its positions."""
        return self.since_start_s(self.track.stream.time_ns)

    @property
    def sample_s(self) -> float:
        """The interval of the poses."""
        return max(_SAMPLE_S, float(self.track_s[-1]) / _MOST_SAMPLES)

    def since_start_s(self, log_ns: Ints) -> Floats:
        """Converts times of the log's clock."""
        return np.asarray((log_ns - self.track.stream.time_ns[0]) / 1e9)

    def locate(self, at_s: Floats) -> Floats:
        """(..., 3) positions, m; NaN outside of the log."""
        # Times that follow each other are found sooner.
        columns = [np.interp(at_s.T, self.track_s, column, np.nan, np.nan).T for column in self.track.position_m.T]
        return np.stack(columns, axis=-1)

    def aim(self, at_s: Floats) -> Floats:
        """(..., 3, 3) attitudes of the camera, or else of the vehicle; NaN if unknown."""
        return np.asarray(self._aims[np.clip(np.rint(at_s / self.sample_s).astype(int), -1, len(self._aims) - 1)])

    @cached_property
    def _aims(self) -> Floats:
        """The last one is beyond the end, and so is unknown."""
        at_s = np.arange(0.0, self.track_s[-1] + 3.0 * self.sample_s, self.sample_s)
        return find_aims(self.streams, self.track.stream.time_ns[0] + np.rint(at_s * 1e9).astype(np.int64))


def measure_tags(path: LoggedPath, photos: Sequence[PhotoRecord], at_s: Floats) -> Floats:
    """(g, n) horizontal distances between the tags of photos and the log at their times (g, n), m; NaN if unknown."""
    if (frame := path.track.frame) is None:
        return np.full(at_s.shape, np.nan)
    places = [(one.position.latitude_deg, one.position.longitude_deg) for one in photos if one.position]
    latitude_deg, longitude_deg = np.reshape(places, (-1, 2)).T
    tags_m = frame.enu_from_geodetic(latitude_deg, longitude_deg, frame.height_m)
    return np.asarray(np.linalg.norm((path.locate(at_s) - tags_m)[..., :2], axis=-1))


def weigh_tags(apart_m: Floats) -> Floats:
    """(g,) from these distances."""
    odds = np.maximum(np.log(_NEUTRAL_M**2 / (_TAG_M**2 + apart_m**2)), _LEAST_TAG_ODDS)
    return np.asarray(np.nansum(odds, axis=1) / (1.0 + np.isfinite(odds).sum(axis=1) / _INDEPENDENT_TAGS))


def weigh_steps(path: LoggedPath, steps: Sequence[Step], from_s: Floats, to_s: Floats) -> tuple[Floats, Floats]:
    """(g,) of the sway, which no two flights share, and (g,) of the path. The steps have the times (g, p)."""
    sway, planned, way = np.zeros((3, len(to_s)))
    if len(steps) < _FEWEST_STEPS:
        return sway, way
    aims = path.aim(to_s)
    seen_rad = np.array([step.turn_rad for step in steps])
    is_small = np.linalg.norm(seen_rad - np.median(seen_rad, axis=0), axis=1) < _LARGEST_SWAY_RAD
    if is_small.sum() >= _FEWEST_STEPS:
        others = (path.aim(at_s[:, is_small]) for at_s in (from_s, to_s + _SHUTTER_S))
        sway, planned = _weigh_sway(seen_rad[is_small], *(_turn(aims[:, is_small], other) for other in others))
    moves_m = path.locate(from_s) - path.locate(to_s)
    lengths_m = np.hypot(np.linalg.norm(moves_m, axis=-1, keepdims=True), _HOVER_M)
    courses = np.einsum("gpij,gpi->gpj", aims, moves_m / lengths_m)
    for axis in range(3):
        way += _explain(np.array([step.course for step in steps]), courses, axis, _LEAST_COURSE)[0]
    way += _explain(np.log([[step.length] for step in steps]), np.log(lengths_m), 0, _LEAST_PACE)[0]
    by_any_flight = _CHANCE_ODDS + _ALIKE_ODDS * np.isfinite(lengths_m).sum(axis=(1, 2))
    return sway, planned + np.maximum(_PATH_SHARE * way - by_any_flight, 0.0)


def _turn(aims: Floats, others: Floats) -> Floats:
    """(..., 3) small rotation vectors between attitudes, on the axes of the first."""
    turned = np.swapaxes(aims, -1, -2) @ others
    return np.asarray(turned[..., [2, 0, 1], [1, 2, 0]] - turned[..., [1, 2, 0], [2, 0, 1]]) / 2.0


def _weigh_sway(seen_rad: Floats, logged_rad: Floats, by_shutter_rad: Floats) -> tuple[Floats, Floats]:
    """What only this flight explains, and what its mission would.

    Turns that the log does not explain only speak against it if it sways too, and more slowly than a shutter.
    """
    sizes_rad = np.linalg.norm([logged_rad, by_shutter_rad], axis=-1)
    logged_size_rad, unrest_rad = np.median(np.nan_to_num(sizes_rad), axis=-1)
    n_steps = np.isfinite(logged_rad[..., 0]).sum(axis=1)
    by_mission = _CHANCE_ODDS + _PLANNED_ODDS * n_steps
    explained = [_explain(seen_rad, logged_rad, axis, _LEAST_TURN_RAD[axis]) for axis in range(3)]
    odds, scatter_rad = np.swapaxes(explained, 0, 1)
    excess = np.minimum(scatter_rad, logged_size_rad) / np.hypot(_USUAL_TURN_RAD[:, None], unrest_rad)
    unexplained = np.log(np.clip(excess, 1.0, np.e)) * np.clip(1.5 - odds / by_mission, 0.0, 1.0)
    # A wing sways much, and mostly alike in each flight. Only a fit that is closer than that tells them apart.
    by_wing = n_steps * np.log(np.maximum(scatter_rad / _REPEATED_TURN_RAD, 1.0))
    unique = np.maximum(odds - np.maximum(by_mission, by_wing), 0.0).sum(axis=0)
    return unique - _OWN_SWAY_ODDS * unexplained.sum(axis=0), odds.sum(axis=0) - unique


def _explain(seen: Floats, logged: Floats, axis: int, least_error: float) -> tuple[Floats, Floats]:
    """(g,) log-odds that an axis of values (p, k) follows logged ones (g, p, k), and (g,) its scatter.

    Mount and gimbal may be unknown, so it may follow none of the logged axes, the same one, or a mixture of all.
    """
    known = np.isfinite(logged.sum(axis=2))
    terms = np.concatenate([np.ones((*known.shape, 1)), np.nan_to_num(logged)], axis=2)
    values = np.broadcast_to(seen[:, axis], known.shape)
    models = (values, terms[..., :1]), (values - terms[..., 1 + axis], terms[..., :1]), (values, terms)
    evidence, errors = np.swapaxes([_regress(one, other, known, least_error) for one, other in models], 0, 1)
    is_tested = known.sum(axis=1) >= _FEWEST_STEPS
    return (evidence.max(axis=0) - evidence[0]) * is_tested, errors[0] * is_tested


def _regress(seen: Floats, terms: Floats, known: Bools, least_error: float) -> tuple[Floats, Floats]:
    """The log of the evidence for a linear fit with Student's errors, by Laplace's approximation; and their scale."""
    precision = np.append(_CONSTANT_PRECISION, np.full(terms.shape[2] - 1, _FACTOR_PRECISION))
    redundancy = np.maximum(known.sum(axis=1, keepdims=True) - terms.shape[2], 1)
    residuals = seen - np.median(seen, axis=1, keepdims=True)
    variance = np.maximum(SIGMA_PER_MAD * np.median(np.abs(residuals), axis=1, keepdims=True), least_error) ** 2
    for _ in range(_ROUNDS):
        weights = known * (_DEGREES_OF_FREEDOM + 1.0) / (_DEGREES_OF_FREEDOM + residuals**2 / variance)
        weighted = np.swapaxes(terms * (weights / variance)[..., None], 1, 2)
        normal = weighted @ terms + np.diag(precision)
        factors = np.linalg.solve(normal, weighted @ seen[..., None])
        residuals = seen - (terms @ factors)[..., 0]
        variance = np.maximum(np.sum(weights * residuals**2, axis=1, keepdims=True) / redundancy, least_error**2)
    costs = (_DEGREES_OF_FREEDOM + 1.0) * np.log1p(residuals**2 / variance / _DEGREES_OF_FREEDOM) + np.log(variance)
    freedom = np.linalg.slogdet(normal / precision)[1] + factors[..., 0] ** 2 @ precision
    return -0.5 * (np.sum(known * costs, axis=1) + freedom), np.sqrt(variance[:, 0])
