"""Compares known lengths with a map. They give its scale, or they check it."""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from dataclasses import dataclass, replace

import numpy as np

from pipeline.engine.errors import InputError, MissingInformationError
from pipeline.engine.facts import LengthFit, LengthResidual
from pipeline.engine.progress import format_length
from pipeline.flight import Flight, frames_of_pairs
from pipeline.geometry.arrays import Floats
from pipeline.geometry.cameras import Camera
from pipeline.geometry.poses import CameraPose
from pipeline.georeferencing.control_points import GroundControlPoint
from pipeline.readers.text.known_lengths import KnownLength
from pipeline.refinement.control.limits import MISTAKE_SIGMAS, OUTLIER_SIGMAS
from pipeline.refinement.control.mark_intersection import intersect_marks

# No model is distorted by a larger share, so lengths that differ by more contradict each other.
_MOST_DISTORTION = 0.05
# Chance does not explain an error of more sigmas in one of a few lengths.
_OFF_SIGMAS = 4.0
# The median size of a normal error, in sigmas.
_MEDIAN_SIGMAS = 0.6745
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
        known, values, problems = [], [], []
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
        return MapLengths(known, measured, sigmas, tuple(warnings))

    def _describe_marks(self, name: str) -> str:
        if (point := self.points.get(name.casefold())) is None:
            return f"{name} has no mark in a usable photo"
        return f"{name} has only one mark" if len(point.frames) < 2 else f"the marks of {name} do not meet"


@dataclass(frozen=True, slots=True)
class MapLengths:
    """What a map has for n known lengths, in its own unit."""

    known: Sequence[KnownLength]
    measured: Floats  # (n,)
    sigmas: Floats  # (n,) from the marks
    warnings: tuple[str, ...] = ()

    def fit_scale(self) -> tuple[float, float]:
        """The metres in a unit of the map, and their sigma as a share; raises an error unless most lengths agree."""
        known_m, sigma_m = np.transpose([(one.length_m, one.sigma_m) for one in self.known])
        logs, sigmas = np.log(known_m / self.measured), np.hypot(sigma_m / known_m, self.sigmas / self.measured)
        agree = np.abs(logs - logs[:, None]) < _MOST_DISTORTION + OUTLIER_SIGMAS * np.hypot(sigmas, sigmas[:, None])
        used = agree[np.argmax(agree.sum(axis=1))]
        if 2 * np.count_nonzero(used) <= len(used):
            ratios = (
                f"{one.name} by {ratio:.3g}" for one, ratio in zip(self.known, np.exp(logs - logs[0]), strict=True)
            )
            raise InputError(
                "E-LENGTH-03", "the known lengths contradict each other", where=_KEY,
                found=f"against the first, they would scale the map: {'; '.join(ratios)[:400]}",
                expected="more than half of them with the same scale",
                hint="check their numbers, units, names and marks, or leave out the wrong ones",
            )  # fmt: skip
        off = np.abs(logs - np.median(logs[used])) / sigmas
        used = used & (off <= MISTAKE_SIGMAS * max(1.0, float(np.median(off[used])) / _MEDIAN_SIGMAS))
        weights = used / sigmas**2
        mean = np.average(logs, weights=weights)
        scatter = weights @ (logs - mean) ** 2 / max(np.count_nonzero(used) - 1, 1)
        return float(np.exp(mean)), float(np.sqrt(max(1.0, scatter) / weights.sum()))

    def compare(self, scale_sigma: float) -> LengthFit:
        """The residuals in a map in metres, whose scale has this sigma as a share."""
        residuals = []
        for one, measured_m, marks_m in zip(self.known, self.measured.tolist(), self.sigmas, strict=True):
            error_m = measured_m - one.length_m
            sigma_m = float(np.linalg.norm([one.sigma_m, marks_m, scale_sigma * measured_m]))
            values = {"known_m": one.length_m, "error_m": round(error_m, 4), "sigma_m": round(sigma_m, 4)}
            residuals.append(LengthResidual(name=one.name, **values, is_off=abs(error_m) > _OFF_SIGMAS * sigma_m))
        return LengthFit(lengths=residuals)


def scale_flight(log: Flight, scale: float) -> Flight:
    """The flight whose priors and first poses are larger by a factor, around the origin."""
    priors = {name: replace(pose, centre=scale * pose.centre) for name, pose in log.priors.items()}
    first = {name: replace(pose, centre=scale * pose.centre) for name, pose in log.first_poses.items()}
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
    errors = ", ".join(f"{one.name} {one.error_m:+.3f} m" for one in fit.lengths[:5])
    errors += f" and {len(fit.lengths) - 5} more" if len(fit.lengths) > 5 else ""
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
    advice = "Check their numbers, units and marks; if these are right, the map is wrong there"
    return [f"known lengths that do not fit the map: {'; '.join(off)[:400]}. {advice}"] if off else []
