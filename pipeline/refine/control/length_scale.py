"""Compares known lengths with a map, and chooses those that its adjustment may use."""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from dataclasses import dataclass, replace
from itertools import compress

import numpy as np

from epitransfer.pipeline.core.errors import InputError, MissingInformationError
from epitransfer.pipeline.core.facts import LengthFit, LengthResidual
from epitransfer.pipeline.core.flight import Flight, frames_of_pairs
from epitransfer.pipeline.core.geometry.arrays import SIGMA_PER_MAD, Bools, Floats
from epitransfer.pipeline.core.geometry.cameras import Camera
from epitransfer.pipeline.core.geometry.poses import CameraPose
from epitransfer.pipeline.core.geometry.significance import BLUNDER_SIGMAS
from epitransfer.pipeline.core.progress import format_length, list_first
from epitransfer.pipeline.inputs.control_points import GroundControlPoint
from epitransfer.pipeline.inputs.readers.text.known_lengths import KnownLength
from epitransfer.pipeline.refine.control.length_observations import ObservedLength
from epitransfer.pipeline.refine.control.limits import MISTAKE_SIGMAS, OUTLIER_SIGMAS
from epitransfer.pipeline.refine.control.mark_intersection import MarkIntersection, intersect_marks

# No model is distorted by a larger share, so lengths that differ by more contradict each other.
_MOST_DISTORTION = 0.05
_KEY = "refine.distances"


@dataclass(frozen=True, slots=True)
class MarkedLengths:
    """Known lengths, and the marks of their ends."""

    lengths: Sequence[KnownLength]
    points: Mapping[str, GroundControlPoint]  # By name in lower case; their coordinates mean nothing

    def measure(self, poses: Mapping[str, CameraPose], cameras: Mapping[str, Camera], miss_rad: float) -> MapLengths:
        """The lengths under these poses; raises an error if none can be measured."""
        ends = dict.fromkeys(name.casefold() for one in self.lengths for name in (one.one, one.other))
        met = {
            name: intersect_marks(self.points[name], poses, cameras, miss_rad) for name in ends if name in self.points
        }
        known, values, marks, problems = [], [], [], []
        for length in self.lengths:
            one, other = met.get(length.one.casefold()), met.get(length.other.casefold())
            if not one or not other:
                problems.append(f"{length.name}: {self._describe_marks(length.other if one else length.one)}")
                continue
            along = other.position - one.position
            square, variance = along @ along, along @ (one.covariance + other.covariance) @ along
            if square**2 > OUTLIER_SIGMAS**2 * variance:
                known.append(length)
                values.append(np.sqrt([square, variance / square]))
                marks.append((self._keep_right_marks(length.one, one), self._keep_right_marks(length.other, other)))
            else:
                problems.append(f"{length.name}: the marks of both ends show the same place")
        if not known:
            raise MissingInformationError(
                "E-LENGTH-02", "no known length can be measured in the photos", where=_KEY,
                found="; ".join(problems[:3]) or "marks, but no length",
                expected="a length between two points that are each marked in two photos or more",
                hint="add rows such as 'A IMG_0001.JPG column row' and 'A B 2.5' to a file of refine.distances",
            )  # fmt: skip
        wrong = [
            f"{self.points[name].name} in {frame}"
            for name, found in met.items()
            if found
            for frame in np.array(self.points[name].frames)[~found.used]
        ]
        warnings = [f"known lengths that are not used: {'; '.join(problems)[:400]}"] if problems else []
        warnings += [f"known lengths: marks that do not fit are not used: {', '.join(wrong)[:400]}"] if wrong else []
        measured, sigmas = np.transpose(values)
        return MapLengths(known, measured, sigmas, tuple(warnings), marks)

    def _keep_right_marks(self, name: str, met: MarkIntersection) -> GroundControlPoint:
        return replace(met.keep_marks(self.points[name.casefold()]), sigma_m=np.inf, sigma_vertical_m=None)

    def _describe_marks(self, name: str) -> str:
        if (point := self.points.get(name.casefold())) is None:
            return f"{name} has no mark in a usable photo"
        return f"{name} has only one mark" if len(point.frames) < 2 else f"the marks of {name} do not meet"


@dataclass(frozen=True, slots=True)
class LengthScale:
    """The size of a map by its known lengths and by what else holds it."""

    scale: float  # Metres in a unit of the map
    sigma: float  # As a share
    observed: Sequence[ObservedLength]  # The lengths that agree with each other and with the map
    is_by_lengths: bool  # Whether they have the larger weight


@dataclass(frozen=True, slots=True)
class MapLengths:
    """What a map has for n known lengths, in its own unit."""

    known: Sequence[KnownLength]
    measured: Floats  # (n,)
    sigmas: Floats  # (n,) from the marks
    warnings: tuple[str, ...] = ()
    ends: Sequence[tuple[GroundControlPoint, GroundControlPoint]] = ()  # With the marks that meet

    def fit_scale(self) -> tuple[float, float]:
        """The metres in a unit of the map, and their sigma as a share; raises an error unless most lengths agree."""
        fit = self.weigh_against(np.inf)
        return fit.scale, fit.sigma

    def weigh_against(self, scale_sigma: float) -> LengthScale:
        """The weighted mean of the scales of the lengths and of the map, which has this sigma as a share.

        Lengths that contradict the map or each other are left out.
        With an infinite sigma, the map has no other size: it is then an error if none is left.
        """
        known_m, sigma_m = np.transpose([(one.length_m, one.sigma_m) for one in self.known])
        logs = np.log(known_m / self.measured)
        sigmas = np.hypot(sigma_m / known_m, self.sigmas / self.measured)
        used = np.abs(logs) <= BLUNDER_SIGMAS * np.hypot(sigmas, scale_sigma)
        used[used] = _find_majority(logs[used], sigmas[used])
        if not used.any():
            if np.isinf(scale_sigma):
                raise self._contradiction_error(logs)
            return LengthScale(1.0, scale_sigma, (), is_by_lengths=False)
        weights = used / sigmas**2
        mean = np.average(logs, weights=weights)
        scatter = max(1.0, weights @ (logs - mean) ** 2 / max(np.count_nonzero(used) - 1, 1))
        variance = scatter / weights.sum()
        share = 1.0 / (1.0 + variance / scale_sigma**2) if scale_sigma else 0.0
        each = zip(self.ends, known_m.tolist(), (np.sqrt(scatter) * sigmas * known_m).tolist(), strict=False)
        observed = [ObservedLength(*values) for values in compress(each, used)]
        return LengthScale(float(np.exp(share * mean)), float(np.sqrt(share * variance)), observed, bool(share > 0.5))

    def _contradiction_error(self, logs: Floats) -> InputError:
        ratios = (f"{one.name} by {ratio:.3g}" for one, ratio in zip(self.known, np.exp(logs - logs[0]), strict=True))
        return InputError(
            "E-LENGTH-03", "the known lengths contradict each other", where=_KEY,
            found=f"against the first, they would scale the map: {'; '.join(ratios)[:400]}",
            expected="more than half of them with the same scale",
            hint="check their numbers, units, names and marks, or leave out the wrong ones",
        )  # fmt: skip

    def compare(self, scale_sigma: float) -> LengthFit:
        """The residuals in a map in metres, whose scale has this sigma as a share."""
        residuals = []
        for one, measured_m, marks_m in zip(self.known, self.measured.tolist(), self.sigmas, strict=True):
            error_m = measured_m - one.length_m
            sigma_m = float(np.linalg.norm([one.sigma_m, marks_m, scale_sigma * measured_m]))
            values = {"known_m": one.length_m, "error_m": round(error_m, 4), "sigma_m": round(sigma_m, 4)}
            residuals.append(LengthResidual(name=one.name, **values, is_off=abs(error_m) > BLUNDER_SIGMAS * sigma_m))
        return LengthFit(lengths=residuals)


def _find_majority(logs: Floats, sigmas: Floats) -> Bools:
    """(n,) which of n logarithms of a scale agree; none unless more than half do."""
    if not len(logs):
        return np.zeros(0, np.bool_)
    agree = np.abs(logs - logs[:, None]) < _MOST_DISTORTION + OUTLIER_SIGMAS * np.hypot(sigmas, sigmas[:, None])
    used = agree[np.argmax(agree.sum(axis=1))]
    if 2 * np.count_nonzero(used) <= len(used):
        return np.zeros_like(used)
    off = np.abs(logs - np.median(logs[used])) / sigmas
    return np.asarray(used & (off <= MISTAKE_SIGMAS * max(1.0, SIGMA_PER_MAD * float(np.median(off[used])))))


def scale_flight(log: Flight, scale: float, middle_m: Floats | float = 0.0) -> Flight:
    """The flight whose priors and first poses are larger by a factor, around a place (3,) or the origin."""
    shift_m = (1.0 - scale) * middle_m
    priors = {name: replace(pose, centre=scale * pose.centre + shift_m) for name, pose in log.priors.items()}
    first = {name: replace(pose, centre=scale * pose.centre + shift_m) for name, pose in log.first_poses.items()}
    return replace(log, prior_poses=priors, first_poses=first)


def measure_scale_sigma(flight: Flight) -> float:
    """The sigma of the scale of a refined flight, as a share: that of a long distance between its cameras."""
    names = frames_of_pairs(flight.spread_pairs())
    centres = np.array([flight.refined_poses[name].centre for name in names]).reshape(-1, 3)
    apart = np.linalg.norm(centres - centres[:, None], axis=2)
    if not apart.any():
        return 0.0
    one, other = np.unravel_index(np.argmax(apart), apart.shape)
    along = (centres[other] - centres[one]) / apart[one, other] ** 2
    slope = np.concatenate([np.zeros(3), -along, np.zeros(3), along])
    return float(np.sqrt(max(slope @ flight.pose_covariances.joint(names[one], names[other]) @ slope, 0.0)))


def describe_lengths(fit: LengthFit) -> str:
    """The residuals, as a part of the summary of refine."""
    errors = list_first([f"{one.name} {one.error_m:+.3f} m" for one in fit.lengths])
    if fit.scale_sigma is None:
        return f"errors of the known lengths: {errors}"
    return f"known lengths give the scale to {100.0 * fit.scale_sigma:.2g} %, residuals: {errors}"


def warn_of_lengths(fit: LengthFit) -> list[str]:
    """Warnings about lengths that are off, and about a scale that nothing checks."""
    if fit.scale_sigma is not None and len(fit.lengths) == 1:
        return ["one known length gives the scale, and nothing checks it; add a second one"]
    off = [
        f"{one.name} is {one.known_m + one.error_m:.3f} m in the map, not {one.known_m:.3f} m "
        f"(sigma {format_length(one.sigma_m)})"
        for one in fit.lengths
        if one.is_off
    ]
    advice = (
        "Check their numbers, units and marks. If these are right, the map is wrong there; "
        "if its positions are, leave them out: --set ingest.use_positions=false"
    )
    return [f"known lengths that do not fit the map: {'; '.join(off)[:400]}. {advice}"] if off else []
