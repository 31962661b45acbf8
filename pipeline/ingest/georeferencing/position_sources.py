"""Chooses between the navigation filter of an autopilot and its receivers. Position, time and sigma follow one source.

A filter is smooth, but its height may be that of the barometer, and it trusts no receiver to centimetres. So RTK fixes
place the photos, and the filter only bridges them (a complementary filter).

A fix is older than its time in the log. The accelerometers keep the filter on time, so the fixes are moved onto it.
The error that remains is the stream's `delay_sigma_s`, and an unknown of the adjustment.
"""

from __future__ import annotations

from collections.abc import Sequence
from dataclasses import dataclass, field, replace
from typing import Literal

import numpy as np

from epitransfer.pipeline.core.geodesy.enu import EnuFrame
from epitransfer.pipeline.core.geometry.arrays import Bools, Floats, Ints
from epitransfer.pipeline.core.geometry.groups import rows_by_group
from epitransfer.pipeline.core.geometry.rotations import ENU_FROM_NED
from epitransfer.pipeline.inputs.readers.flight_log import (
    NS_PER_S,
    AttitudeStream,
    HeightSource,
    Nanoseconds,
    PositionStream,
    Receiver,
    find_receivers_in_use,
    interpolate_finite,
)
from epitransfer.pipeline.inputs.readers.gnss_fixes import PLAIN_SIGMAS_M
from epitransfer.pipeline.inputs.readers.interpolation import HALF_SPEED_NS, find_brackets, interpolate, rotations_at

Preference = Literal["auto", "filter", "receiver"]

# A slower vehicle hovers or stands. It shows no delay, and few photos are taken there.
_LEAST_SPEED_M_S = 1.0
# Neither firmware can make up for a longer delay. Source: ArduPilot, AP_GPS_Params.cpp; PX4, EKF2_GPS_DELAY.
_LONGEST_DELAY_S = 0.3
# The distance between filter and fixes is averaged over this time before and after each sample.
_AVERAGED_NS = 10 * NS_PER_S
# Where fixes are missing, the filter is alone. By default, both firmwares give no fix a smaller sigma than this.
_UNAIDED_SIGMA_M = 0.5
# Fewer fixes in flight do not show a delay.
_FEWEST_FIXES = 20
# Between the geoids that two receivers have built in.
_GEOID_SIGMA_M = 0.5
# A larger step of the fixes against the filter is a glitch.
_GLITCH_M = 4.0 * PLAIN_SIGMAS_M[0]


@dataclass(frozen=True, slots=True)
class ChosenPositions:
    """The positions that place the photos."""

    stream: PositionStream  # Of the origin of the body, at the times at which it was there
    description: str  # Of their source, for the user
    clock_delay_s: float  # Of the first receiver, whose fixes give the log its UTC
    problem: str = ""  # Why it is not the best source, or not the one that the user asked for
    receiver: Receiver = field(default_factory=Receiver)  # On whose fixes they rest
    glitches: tuple[tuple[int, float], ...] = ()  # The time, ns, and the size, m, of each jump of those fixes


def choose_positions(
    fused: PositionStream | None,
    receivers: Sequence[PositionStream],
    vehicle: AttitudeStream | None,
    preference: Preference = "auto",
) -> ChosenPositions:
    """The positions of an autopilot, from its filter if it has one, and at least one receiver."""
    frame = EnuFrame(float(receivers[0].latitude_deg[0]), float(receivers[0].longitude_deg[0]), 0.0)
    best = _find_most_accurate(receivers, fused or max(receivers, key=lambda one: len(one.time_ns)), frame)
    if fused is None:
        delay_s = _stated_delay_s(best, 0.0)
        problem = "the log has no positions of the filter" if preference == "filter" else ""
        fixes = _move_to_body(best, delay_s, vehicle, frame)
        clock_delay_s = _stated_delay_s(receivers[0], 0.0)
        return ChosenPositions(fixes, _describe_fixes(best, delay_s), clock_delay_s, problem, _receiver(best))

    in_use = find_receivers_in_use(fused, receivers)
    followed = int(np.argmax(np.bincount(in_use)))
    delays_s = _measure_delays(fused, receivers, receivers[followed], vehicle, frame)
    at_body = [_move_to_body(one, delay_s, vehicle, frame) for one, delay_s in zip(receivers, delays_s, strict=True)]
    number = next(number for number, one in enumerate(receivers) if one is best)
    fixes = at_body[number]

    # The readers let only a fixed or a float solution state less.
    has_rtk = np.any(fixes.sigma_horizontal_m[_is_flying(fused, fixes.time_ns, frame)] < PLAIN_SIGMAS_M[0])
    # Heights by a range finder follow the ground, so they would flatten it.
    is_better = has_rtk or fused.height_source is HeightSource.RANGE_FINDER
    wants_fixes = preference == "receiver" or (preference == "auto" and is_better)
    problem = ""
    if wants_fixes and _receiver(best).is_timed and find_brackets(fused, fixes.time_ns).known.any():
        stream, remark = _bridge(fixes, _widen_sigmas(fused, at_body, in_use, frame), frame)
        description = f"{_describe_fixes(best, delays_s[number])}, bridged by {fused.stream}{remark}"
    else:
        fixes = at_body[followed]
        stream, remark = (fused, "") if preference == "filter" else _level_filter(fused, fixes, frame)
        stream = _widen_sigmas(stream, at_body, in_use, frame)
        heights = f" and takes its heights from {fused.height_source}" if fused.height_source else ""
        description = f"the filter {fused.stream}, which follows {fixes.stream}{heights}{remark}"
        problem = f"{best.stream} has no fixes with exact times during the flight" if wants_fixes else ""
    glitches = _find_glitches(fixes, fused, frame)
    return ChosenPositions(stream, description, delays_s[0], problem, _receiver(fixes), glitches)


def _describe_fixes(fixes: PositionStream, delay_s: float) -> str:
    return f"the fixes of {fixes.stream} (taken as {1e3 * delay_s:.0f} ms old)"


def _receiver(fixes: PositionStream) -> Receiver:
    return fixes.receiver or Receiver()


def _stated_delay_s(fixes: PositionStream, otherwise_s: float) -> float:
    stated_s = _receiver(fixes).delay_s
    return stated_s if 0.0 <= stated_s <= _LONGEST_DELAY_S else otherwise_s


def _level_m(stream: PositionStream, frame: EnuFrame) -> Floats:
    """(n, 3) the places below the positions, on the ellipsoid."""
    return frame.enu_from_geodetic(stream.latitude_deg, stream.longitude_deg, np.zeros(len(stream.time_ns)))


def _velocities_m_s(stream: PositionStream, at_ns: Nanoseconds, frame: EnuFrame) -> Floats:
    """(k, 3) level velocities; NaN where unknown."""
    level_m = _level_m(stream, frame)
    before_m, after_m = (interpolate(level_m, find_brackets(stream, at_ns + k * HALF_SPEED_NS)) for k in (-1, 1))
    return (after_m - before_m) / (2.0 * HALF_SPEED_NS / NS_PER_S)


def _is_flying(path: PositionStream, at_ns: Nanoseconds, frame: EnuFrame) -> Bools:
    """(k,) whether the vehicle moves; all True if it never does."""
    moves = np.linalg.norm(_velocities_m_s(path, at_ns, frame), axis=1) > _LEAST_SPEED_M_S
    return np.asarray(moves | (not moves.any()))


def _usual_sigma_m(fixes: PositionStream, path: PositionStream, frame: EnuFrame) -> float:
    """The median horizontal sigma of a receiver while the vehicle flies along a path; infinite if it is unknown."""
    at_ns = path.time_ns[_is_flying(path, path.time_ns, frame)]
    sigmas_m = interpolate(fixes.sigma_horizontal_m, find_brackets(fixes, at_ns))
    return float(np.quantile(np.where(np.isnan(sigmas_m), np.inf, sigmas_m), 0.5, method="lower"))


def _find_most_accurate(receivers: Sequence[PositionStream], path: PositionStream, frame: EnuFrame) -> PositionStream:
    """Of those within a factor of two, the first one with about the most fixes. PX4 logs one receiver at two rates."""
    sigmas_m = [_usual_sigma_m(one, path, frame) for one in receivers]
    accurate = [one for one, sigma_m in zip(receivers, sigmas_m, strict=True) if sigma_m <= 2.0 * min(sigmas_m)]
    most = max(len(one.time_ns) for one in accurate)
    return next(one for one in accurate if 3 * len(one.time_ns) >= 2 * most)


def _move_to_body(
    fixes: PositionStream, delay_s: float, vehicle: AttitudeStream | None, frame: EnuFrame
) -> PositionStream:
    """The fixes at the time of their measurement, and at the origin of the body, where the filter's positions are."""
    fixes = replace(fixes, time_ns=fixes.time_ns - round(delay_s * NS_PER_S))
    antenna_m = np.array(_receiver(fixes).antenna_m)
    if not antenna_m.any():
        return fixes
    offset_m = rotations_at(vehicle, fixes.time_ns) @ antenna_m @ ENU_FROM_NED.T
    # Without an attitude, only the vertical part is known.
    offset_m = np.where(np.isnan(offset_m), (0.0, 0.0, -antenna_m[2]), offset_m)
    return _shift(fixes, -offset_m * (1.0, 1.0, 0.0), -offset_m[:, 2], -offset_m[:, 2], frame)


def _shift(
    stream: PositionStream, level_m: Floats, ellipsoidal_m: Floats, amsl_m: Floats, frame: EnuFrame
) -> PositionStream:
    latitude_deg, longitude_deg, _ = frame.geodetic_from_enu(_level_m(stream, frame) + level_m)
    return replace(
        stream,
        latitude_deg=latitude_deg,
        longitude_deg=longitude_deg,
        ellipsoidal_m=stream.ellipsoidal_m + ellipsoidal_m,
        amsl_m=stream.amsl_m + amsl_m,
    )


def _subtract(fixes: PositionStream, fused: PositionStream, frame: EnuFrame) -> tuple[Floats, Floats, Floats]:
    """Each fix minus the filter at its time: level (k, 3), above the ellipsoid and the sea (k,); NaN where unknown."""
    where = find_brackets(fused, fixes.time_ns)
    return (
        _level_m(fixes, frame) - interpolate(_level_m(fused, frame), where),
        fixes.ellipsoidal_m - interpolate(fused.ellipsoidal_m, where),
        fixes.amsl_m - interpolate(fused.amsl_m, where),
    )


def _offsets_m(fixes: PositionStream, fused: PositionStream, frame: EnuFrame) -> Floats:
    """(k, 3) each fix minus the filter, ENU."""
    level_m, ellipsoidal_m, amsl_m = _subtract(fixes, fused, frame)
    return np.column_stack([level_m[:, :2], np.where(np.isnan(amsl_m), ellipsoidal_m, amsl_m)])


def _measure_delays(
    fused: PositionStream,
    receivers: Sequence[PositionStream],
    followed: PositionStream,
    vehicle: AttitudeStream | None,
    frame: EnuFrame,
) -> list[float]:
    """The time by which the filter is ahead of each receiver. Those that it does not follow differ as stated."""
    behind_m = -_subtract(_move_to_body(followed, 0.0, vehicle, frame), fused, frame)[0]
    velocity = _velocities_m_s(fused, followed.time_ns, frame)
    speed = np.linalg.norm(velocity, axis=1)
    shows = (speed > _LEAST_SPEED_M_S) & np.isfinite(behind_m[:, 0])
    if np.count_nonzero(shows) < _FEWEST_FIXES or not _receiver(followed).is_timed:
        return [_stated_delay_s(one, 0.0) for one in receivers]
    ahead_s = np.median(np.sum(behind_m * velocity, axis=1)[shows] / speed[shows] ** 2)
    further_s = np.nan_to_num([_receiver(one).delay_s - _receiver(followed).delay_s for one in receivers])
    return [float(one) for one in np.clip(np.round(ahead_s + further_s, 3), 0.0, _LONGEST_DELAY_S)]


def _level_filter(fused: PositionStream, fixes: PositionStream, frame: EnuFrame) -> tuple[PositionStream, str]:
    """Moves heights that miss those of the receiver onto these, and says so. A barometer drifts from power-on."""
    above_m = _offsets_m(fixes, fused, frame)[:, 2]
    rows = np.isfinite(above_m + fixes.sigma_vertical_m) & _is_flying(fused, fixes.time_ns, frame)
    if not rows.any() or abs(up_m := np.median(above_m[rows])) <= np.median(fixes.sigma_vertical_m[rows]):
        return fused, ""
    moved = replace(fused, ellipsoidal_m=fused.ellipsoidal_m + up_m, amsl_m=fused.amsl_m + up_m)
    return moved, f" (moved by {up_m:+.1f} m onto the heights of the fixes)"


def _find_glitches(fixes: PositionStream, fused: PositionStream, frame: EnuFrame) -> tuple[tuple[int, float], ...]:
    offsets_m = _offsets_m(fixes, fused, frame)
    known = np.isfinite(offsets_m[:, 0]) & _receiver(fixes).is_timed
    steps_m = np.linalg.norm(np.nan_to_num(np.diff(offsets_m[known], axis=0)), axis=1)
    jumps = steps_m > _GLITCH_M
    return tuple(zip(fixes.time_ns[known][1:][jumps].tolist(), steps_m[jumps].tolist(), strict=True))


def _widen_sigmas(
    fused: PositionStream, receivers: Sequence[PositionStream], in_use: Ints, frame: EnuFrame
) -> PositionStream:
    """A filter is no more accurate than the receiver that it follows, or than its distance from that receiver shows."""
    level_m, up_m = fused.sigma_horizontal_m.copy(), fused.sigma_vertical_m.copy()
    for number, rows in rows_by_group(in_use).items():
        fixes, at_ns = receivers[number], fused.time_ns[rows]
        apart_m = _offsets_m(fixes, fused, frame)
        for sigma_m, of_fixes_m, squares_m2 in (
            (level_m, fixes.sigma_horizontal_m, np.mean(apart_m[:, :2] ** 2, axis=1)),
            (up_m, fixes.sigma_vertical_m, apart_m[:, 2] ** 2),
        ):
            stated_m2 = interpolate_finite(fixes.time_ns, of_fixes_m, at_ns, ends_hold=True) ** 2
            # The receiver's own error explains a part of the distance.
            shown_m2 = _average_around(fixes.time_ns, squares_m2, at_ns) - stated_m2
            sigma_m[rows] = np.fmax(sigma_m[rows], np.sqrt(np.fmax(stated_m2, shown_m2)))
    return replace(fused, sigma_horizontal_m=level_m, sigma_vertical_m=up_m)


def _average_around(time_ns: Nanoseconds, values: Floats, at_ns: Nanoseconds) -> Floats:
    """(k,) moving averages of the finite values; 0 without any."""
    known = np.isfinite(values)
    first, last = (np.searchsorted(time_ns[known], at_ns + k * _AVERAGED_NS) for k in (-1, 1))
    sums = np.concatenate([[0.0], np.cumsum(values[known])])
    return np.asarray((sums[last] - sums[first]) / np.maximum(last - first, 1))


def _bridge(fixes: PositionStream, fused: PositionStream, frame: EnuFrame) -> tuple[PositionStream, str]:
    """The samples of the filter, moved onto the fixes, with the sigmas of these; and what the fixes lack."""
    offsets_m = np.column_stack(_subtract(fixes, fused, frame))
    segment_of_fix = fused.segment[find_brackets(fused, fixes.time_ns).left]
    moved_m = np.full((len(fused.time_ns), offsets_m.shape[1]), np.nan)
    # The offset of the filter changes where it is reset.
    for segment, rows in rows_by_group(fused.segment).items():
        own = segment_of_fix == segment
        for column, values in enumerate(offsets_m[own].T):
            moved_m[rows, column] = interpolate_finite(fixes.time_ns[own], values, fused.time_ns[rows], ends_hold=True)
    where = find_brackets(fixes, fused.time_ns)
    is_level_fixed = where.known & np.isfinite(moved_m[:, 0])
    is_height_fixed = where.known & np.isfinite(moved_m[:, 3:]).any(axis=1)
    level_m, up_m = (
        np.where(is_fixed, interpolate(of_fixes_m, where), np.maximum(of_filter_m, _UNAIDED_SIGMA_M))
        for is_fixed, of_fixes_m, of_filter_m in (
            (is_level_fixed, fixes.sigma_horizontal_m, fused.sigma_horizontal_m),
            (is_height_fixed, fixes.sigma_vertical_m, fused.sigma_vertical_m),
        )
    )
    remark = "" if is_height_fixed.any() else ", which also gives the heights"
    if is_height_fixed.any() and np.isnan(moved_m[:, 3]).all() and np.isfinite(fused.ellipsoidal_m).any():
        moved_m[:, 3] = moved_m[:, 4]
        up_m = np.hypot(up_m, _GEOID_SIGMA_M)
        remark = f", with the geoid of another receiver, so heights are uncertain by {_GEOID_SIGMA_M} m"
    moved_m = np.nan_to_num(moved_m)
    moved = _shift(fused, moved_m[:, :3], moved_m[:, 3], moved_m[:, 4], frame)
    return replace(moved, stream=fixes.stream, sigma_horizontal_m=level_m, sigma_vertical_m=up_m), remark
