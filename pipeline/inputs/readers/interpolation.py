"""The values of a logged stream between its samples."""

from __future__ import annotations

from dataclasses import dataclass

import numpy as np

from epitransfer.pipeline.core.geometry.arrays import Bools, Floats, Ints
from epitransfer.pipeline.core.geometry.rotations import rotation_from_quaternion
from epitransfer.pipeline.inputs.readers.flight_log import (
    NS_PER_MS,
    NS_PER_S,
    AttitudeStream,
    LocalPoseStream,
    Nanoseconds,
    PositionStream,
    nearest_index,
)

# Positions come at 1 to 50 Hz, attitudes at 2 Hz or more. Longer gaps are not interpolated.
_LONGEST_POSITION_GAP_S, _LONGEST_ATTITUDE_GAP_S = 2.5, 1.5
# Photos that are placed by their own clock have whole seconds.
_SAME_EXPOSURE_NS = NS_PER_S
# Files round times to milliseconds. An instant this close to a sample has its value, also beside a gap or an end.
_SAME_INSTANT_NS = NS_PER_MS
# Half the time over which a velocity is measured. Over a shorter one, noise would look like a change of speed.
HALF_SPEED_NS = 250_000_000


@dataclass(frozen=True, slots=True)
class Bracket:
    """The samples of a stream before and after k instants."""

    stream: PositionStream | AttitudeStream | LocalPoseStream
    left: Ints  # (k,) index of the sample before
    right: Ints  # (k,) index of the sample after
    weight: Floats  # (k,) weight of the right sample, 0 to 1
    known: Bools  # (k,) whether a value can be interpolated

    def step_s(self, first: Ints, last: Ints) -> tuple[Floats, Bools]:
        """Times (k,) between samples, and whether values between them can be interpolated."""
        time_ns, segment = self.stream.time_ns, self.stream.segment
        longest_s = _LONGEST_POSITION_GAP_S if isinstance(self.stream, PositionStream) else _LONGEST_ATTITUDE_GAP_S
        step_s = (time_ns[last] - time_ns[first]).astype(np.float64) / 1e9
        is_short = step_s <= longest_s
        if isinstance(self.stream, AttitudeStream) and self.stream.subject == "gimbal":
            # A gimbal may report seldom, or only changes: between equal samples it has not moved.
            is_short |= np.all(self.stream.q_wxyz[first] == self.stream.q_wxyz[last], axis=1)
        return step_s, (segment[first] == segment[last]) & is_short


def find_brackets(stream: PositionStream | AttitudeStream | LocalPoseStream, at_ns: Nanoseconds) -> Bracket:
    """Finds the samples around (k,) instants; values are not interpolated between segments or over long gaps."""
    time_ns, last = stream.time_ns, len(stream.time_ns) - 1
    if isinstance(stream, AttitudeStream) and stream.at_exposures:
        index = nearest_index(time_ns, at_ns)
        return Bracket(stream, index, index, np.zeros(len(at_ns)), np.abs(time_ns[index] - at_ns) <= _SAME_EXPOSURE_NS)
    right = np.clip(np.searchsorted(time_ns, at_ns, side="right"), min(1, last), last)
    left = np.maximum(right - 1, 0)
    step_ns = time_ns[right] - time_ns[left]
    weight = np.where(step_ns > 0, (at_ns - time_ns[left]) / np.maximum(step_ns, 1), 0.0)
    found = Bracket(stream, left, right, weight, (at_ns >= time_ns[0]) & (at_ns <= time_ns[-1]))
    found.known[(weight != 0.0) & (weight != 1.0) & ~found.step_s(left, right)[1]] = False
    for end, index in enumerate((left, right)):
        is_sample = ~found.known & (np.abs(time_ns[index] - at_ns) <= _SAME_INSTANT_NS)
        found.weight[is_sample], found.known[is_sample] = end, True
    return found


def interpolate(values: Floats, where: Bracket) -> Floats:
    """Interpolates (n,) or (n, d) values linearly; NaN where there is no value."""
    weight = where.weight if values.ndim == 1 else where.weight[:, None]
    known = where.known if values.ndim == 1 else where.known[:, None]
    low, high = values[where.left], values[where.right]
    # A missing sample must not affect instants that do not need it.
    mixed = np.where(weight == 0.0, low, np.where(weight == 1.0, high, low + weight * (high - low)))
    return np.where(known, mixed, np.nan)


def slerp(q_wxyz: Floats, where: Bracket) -> Floats:
    """Interpolates (n, 4) unit quaternions the short way round (Shoemake 1985); NaN where there is no value."""
    low, high = q_wxyz[where.left], q_wxyz[where.right]
    cosine = np.sum(low * high, axis=-1, keepdims=True)
    high = np.where(cosine < 0.0, -high, high)
    angle = np.arccos(np.clip(np.abs(cosine), 0.0, 1.0))
    weight = where.weight[:, None]
    near = angle < 1e-6
    sine = np.where(near, 1.0, np.sin(angle))
    share_low = np.where(near, 1.0 - weight, np.sin((1.0 - weight) * angle) / sine)
    share_high = np.where(near, weight, np.sin(weight * angle) / sine)
    mixed = share_low * low + share_high * high
    mixed = mixed / np.linalg.norm(mixed, axis=-1, keepdims=True)
    return np.where(where.known[:, None], mixed, np.nan)


def rotations_at(stream: AttitudeStream | LocalPoseStream | None, at_ns: Nanoseconds) -> Floats:
    """Attitudes, (k, 3, 3); NaN where unknown, or without a stream."""
    if stream is None:
        return np.full((len(at_ns), 3, 3), np.nan)
    return rotation_from_quaternion(slerp(stream.q_wxyz, find_brackets(stream, at_ns)))
