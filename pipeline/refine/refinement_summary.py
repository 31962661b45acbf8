"""What the refinement tells its user: statistics, a summary and warnings."""

from __future__ import annotations

from collections import Counter
from collections.abc import Sequence
from dataclasses import asdict

import numpy as np
import pyarrow as pa

from epitransfer.pipeline.core.facts import CheckedSigmas, OverruledPoses, ParameterKind, RefineFacts, SharedError
from epitransfer.pipeline.core.progress import pluralize
from epitransfer.pipeline.refine.flight.focal_length import is_determined
from epitransfer.pipeline.refine.flight.options import DEFAULT_OPTIONS
from epitransfer.pipeline.refine.flight.refined_flight import LOST_PHOTO, WRONG_PAIR, EstimatedParameter, RefinedFlight
from epitransfer.pipeline.refine.flight.systematic_errors import LEVER
from epitransfer.pipeline.refine.pair.refined_pair import FLIGHT, NONE

_ONLY_IN_REPORT = frozenset(
    {"aspect", "cx", "cy", "k1", "k2", "k3", "p1", "p2", "datum_east_m", "datum_north_m", "datum_up_m"}
    | {"eaves_m", "smoothing"}
)
_PARAMETER_LABELS = {
    "boresight_yaw_rad": ("boresight yaw", "deg"),
    "boresight_pitch_rad": ("boresight pitch", "deg"),
    "boresight_roll_rad": ("boresight roll", "deg"),
    "clock_s": ("clock", "s"),
    "lever_forward_m": ("lever arm forward", "m"),
    "lever_right_m": ("lever arm right", "m"),
    "lever_down_m": ("lever arm down", "m"),
    **{f"position_{axis}_m": (f"position {axis}", "m") for axis in ("east", "north", "up")},
    **{f"datum_{axis}_m": (f"datum {axis}", "m") for axis in ("east", "north", "up")},
    **{f"reference_{axis}_m": (f"reference {axis}", "m") for axis in ("east", "north", "up")},
    "eaves_m": ("eaves of the reference", "m"),
    "smoothing": ("smoothing of the relief", ""),
    "barometer_scale": ("scale of the barometer", "%"),
    "focal": ("focal length", "%"),
    "aspect": ("fy / fx", "%"),
    "cx": ("principal point, column", "px"),
    "cy": ("principal point, row", "px"),
    **{name: (name, "") for name in ("k1", "k2", "k3", "p1", "p2")},
    "readout": ("readout time", "s"),
}


# Columns of `relative_poses` for `measure_refinement`.
STATISTICS = ("n_inliers", "median_before_px", "median_after_px", "mode", "problem")


def measure_refinement(pairs: pa.Table, flight: RefinedFlight | None) -> RefineFacts:
    """Statistics for the manifest, from STATISTICS; `flight` is None unless the flight was refined as a whole."""
    rows = pairs.to_pylist()
    seen = [row for row in rows if row["n_inliers"]]
    reasons = Counter(row["problem"] for row in rows if row["mode"] == NONE and row["problem"])
    facts = RefineFacts(
        median_epipolar_residual_px=_median([row["median_before_px"] for row in seen]),
        median_epipolar_residual_after_px=_median([row["median_after_px"] for row in seen]),
        share_of_pairs_refined=round(sum(row["mode"] != NONE for row in seen) / max(len(rows), 1), 4),
        pairs_not_refined=dict(sorted(reasons.items())),
    )
    if flight is None:
        return facts
    set_aside = {**flight.rejected_pairs, **dict.fromkeys(flight.wrong_pairs, WRONG_PAIR)}
    attitudes = [name for name, frame in flight.frames.items() if frame.attitude_overruled]
    positions = [name for name, frame in flight.frames.items() if frame.position_overruled]
    if attitudes or positions:
        overruled = OverruledPoses(attitudes_deg=dict.fromkeys(attitudes), positions_m=dict.fromkeys(positions))
        facts |= RefineFacts(overruled_poses=overruled)
    if flight.lost_frames:
        facts |= RefineFacts(frames_lost=list(flight.lost_frames))
    kept = {name: frame for name, frame in flight.frames.items() if name not in flight.lost_frames}
    if flight.flight_shifts:
        facts |= RefineFacts(flight_shifts=list(flight.flight_shifts))
    sigmas = {parameter.name: parameter.sigma for parameter in flight.systematic_errors}
    if sigmas.keys() >= {*LEVER}:
        facts |= RefineFacts(lever_sigma_m=[sigmas[name] for name in LEVER])
    return facts | RefineFacts(
        shared_errors=_label_parameters(flight.systematic_errors),
        observation_groups=list(flight.groups),
        log_noise=dict(flight.noise_factors),
        self_check=CheckedSigmas.of({"control": flight.check and asdict(flight.check)}),
        parts=flight.n_components,
        settled=flight.converged,
        frames_refined=sum(frame.refined for frame in flight.frames.values()),
        frames_as_logged=[name for name, frame in kept.items() if not frame.refined],
        pairs_set_aside=dict(sorted(Counter(set_aside.values()).items())),
        frames_off_the_log={name: frame.problem for name, frame in kept.items() if frame.problem},
        information_divided_by=round(flight.scatter, 3),
        reference=flight.reference,
    )


def summarize_refinement(pairs: str, mode: str, facts: RefineFacts, parameters: Sequence[EstimatedParameter]) -> str:
    """The summary line of the stage; `facts.shared_errors` has these parameters."""
    before, after = facts.median_epipolar_residual_px, facts.median_epipolar_residual_after_px
    if before is None:
        return f"{pairs}, none with a match that agrees with the logged poses"
    if mode == NONE:
        return f"{pairs}, median epipolar residual under the logged poses {before:.2f} px"
    text = f"{pairs}, median epipolar residual {before:.2f} px as logged, {after:.2f} px refined"
    if control := facts.control_points:
        text += f"; control points {_px(control.rms_before_px)} as logged, {_px(control.rms_after_px)} refined"
    if tied := facts.reference:
        kind = f" ({tied.kind})" if tied.kind else ""
        text += f"; tied to the reference{kind} at {tied.points:,} points, "
        text += "which moves the map by {:+.2f} m east, {:+.2f} m north, {:+.2f} m up".format(*tied.shift_m)
    if mode != FLIGHT:
        return f"{text} ({facts.share_of_pairs_refined:.0%} of the pairs; the others keep their logged poses)"
    corrections = [
        f"{label} {error.correction:+.3g} ± {error.sigma:.2g} {error.unit}"
        for parameter, (label, error) in zip(parameters, facts.shared_errors.items(), strict=True)
        if parameter.name not in _ONLY_IN_REPORT
        and (error.determined if parameter.name == "focal" else is_determined(error.sigma, error.prior_sigma))
    ]
    text += f"; corrects {', '.join(corrections)}" if corrections else ""
    return text if facts.settled else f"{text}; not converged"


def warn_of_refinement(facts: RefineFacts, parameters: Sequence[EstimatedParameter] = ()) -> list[str]:
    """Warnings about a refined flight, from `measure_refinement` and its estimated parameters."""
    warnings = []
    if facts.parts > 1:
        warnings.append(
            f"the flight falls into {facts.parts} parts that no photo pair connects, so they fit together only as "
            "well as the logged positions; photos between the parts, or control points in each, tie them together"
        )
    if left := facts.frames_as_logged:
        warnings.append(f"{pluralize(len(left), 'frame')} without matches, such as {left[0]}: logged pose kept")
    if lost := facts.frames_lost:
        warnings.append(f"{pluralize(len(lost), 'frame')} in doubt, such as {lost[0]}: {LOST_PHOTO}")
    focals = [one for one in parameters if one.name == "focal"]
    for number, focal in enumerate(focals, start=1):
        if abs(focal.value) > DEFAULT_OPTIONS.wrong_lens_sigmas * focal.prior_sigma:
            camera = f" of camera {number}" if len(focals) > 1 else ""
            warnings.append(
                f"the focal length{camera} found from the photos differs by {100.0 * focal.value:+.1f} % from the "
                "given one; check that ingest.camera belongs to this camera and photo mode"
            )
    if off := facts.frames_off_the_log:
        name, why = next(iter(off.items()))
        warnings.append(f"{pluralize(len(off), 'frame')} far from the logged pose, such as {name}: {why}")
    return warnings


def _label_parameters(found: Sequence[EstimatedParameter]) -> dict[str, SharedError]:
    """Parameters with readable names; numbered if several cameras have the same parameter."""
    out: dict[str, SharedError] = {}
    seen: Counter[str] = Counter()
    for one in found:
        seen[one.name] += 1
        label, unit = _PARAMETER_LABELS[one.name]
        scale = {"deg": np.degrees(1.0), "%": 100.0}.get(unit, 1.0)
        kind = ParameterKind.FOCAL_LENGTH if one.name == "focal" else ParameterKind.OTHER
        correction, sigma, prior_sigma = (float(f"{x * scale:.6g}") for x in (one.value, one.sigma, one.prior_sigma))
        out[label if seen[one.name] == 1 else f"{label}, camera {seen[one.name]}"] = SharedError(
            unit=unit, correction=correction, sigma=sigma, prior_sigma=prior_sigma, kind=kind, determined=one.determined
        )
    return out


def _px(rms: float | None) -> str:
    return "out of sight" if rms is None else f"{rms:.2f} px"


def _median(values: Sequence[float | None]) -> float | None:
    known = [value for value in values if value is not None]
    return round(float(np.median(known)), 4) if known else None
