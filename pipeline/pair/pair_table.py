"""The table of pairs, with the reason for each exception; and the error if none is selected."""

from __future__ import annotations

import json
from collections import Counter
from collections.abc import Mapping, Sequence

import numpy as np
import pyarrow as pa

from epitransfer.pipeline.core.errors import EmptyResultError
from epitransfer.pipeline.core.geometry.arrays import AnyArray
from epitransfer.pipeline.core.progress import pluralize
from epitransfer.pipeline.pair.pairing import PairCandidates, PairingFrames, PairRules, broken_limits
from epitransfer.pipeline.pair.scene_extent import SceneExtent
from epitransfer.pipeline.pair.wider_limits import suggest_limits
from epitransfer.schemas import PAIRS


def tabulate_pairs(candidates: PairCandidates, ids: AnyArray, exceptions: Sequence[str]) -> pa.Table:
    """All candidates, each with the rule that rejects it."""
    finite = np.isfinite(candidates.epipole_px).all(axis=1)
    ref = ids[candidates.ref]
    src = ids[candidates.src]
    return PAIRS.from_columns(
        {
            "pair_id": [f"{a}~{b}" for a, b in zip(ref, src, strict=True)],
            "ref_frame_id": ref,
            "src_frame_id": src,
            "baseline_m": candidates.baseline_m,
            "epipole_u": pa.array(candidates.epipole_px[:, 0], mask=~finite),
            "epipole_v": pa.array(candidates.epipole_px[:, 1], mask=~finite),
            "epipole_margin_px": candidates.margin_px,
            "view_angle_deg": np.degrees(candidates.view_angle_rad),
            "overlap": pa.array(candidates.overlap, mask=np.isnan(candidates.overlap)),
            "selected": candidates.reason == "",
            "reason": candidates.reason,
            "chosen_because": exceptions,
        }
    )


def explain_exceptions(
    candidates: PairCandidates, rules: PairRules, causes: Mapping[tuple[int, int], str]
) -> list[str]:
    """For each selected pair beyond the limits, which ones it breaks and why; "" for the others."""
    broken = broken_limits(candidates, rules)
    texts = [""] * len(candidates.ref)
    for row in np.flatnonzero(candidates.reason == ""):
        if keys := [f"pair.{key}" for key, is_broken in broken.items() if is_broken[row]]:
            texts[row] = f"{causes[candidates.ref[row], candidates.src[row]]}, though it is beyond {' and '.join(keys)}"
    return texts


def explain_no_pairs(
    candidates: PairCandidates, flight: PairingFrames, rules: PairRules, scene: SceneExtent, unusable: Sequence[str]
) -> EmptyResultError:
    """The error of a flight without a pair, with the limit that rejects the most."""
    broken = broken_limits(candidates, rules)
    # Each pair counts for the first limit that it breaks.
    counts = Counter(list(broken)[k] for k in np.argmax(list(broken.values()), axis=0))
    rejected = ", ".join(f"{count} by pair.{key}" for key, count in counts.most_common())
    n_frames = len(flight.centre)
    if n_frames < 2:
        hint = "add photos: one is not enough"
        if unusable:
            problem, count = Counter(unusable).most_common(1)[0]
            example = ", for example" if count < len(unusable) else ""
            hint = f"{pluralize(len(unusable), 'photo')} not usable{example}: {problem}"
    elif settings := suggest_limits(flight, rules, scene.distance_m):
        hint = " ".join(f"--set pair.{key}='{json.dumps(value)}'" for key, value in settings.items())
    else:
        hint = (
            "other limits do not help: the camera must move between photos, and they must see the same ground. If the "
            "height is wrong: --set pair.above_ground_m=HEIGHT"
        )
    return EmptyResultError(
        "E-PAIR-01",
        "no pair of frames can give depth",
        found=f"{pluralize(n_frames, 'usable frame')}, {pluralize(len(candidates.ref), 'rejected pair')}"
        + (f" ({rejected}); {scene}" if rejected else ""),
        expected=f"two frames {format_range(rules.baseline_m)} apart that show the same ground",
        hint=hint,
    )


def format_range(limits_m: tuple[float, float]) -> str:
    """As in `2 .. 20 m`."""
    return f"{limits_m[0]:g} .. {limits_m[1]:g} m"
