"""The matches of the orientation as tracks, for its own adjustments and for the last one."""

from __future__ import annotations

from collections import defaultdict
from collections.abc import Iterator, Mapping, Sequence
from dataclasses import dataclass, replace
from functools import partial
from pathlib import Path

import numpy as np
import pyarrow as pa

from epitransfer.pipeline.core.flight import FramePair
from epitransfer.pipeline.core.geometry.arrays import Singles
from epitransfer.pipeline.core.geometry.groups import label_named_components
from epitransfer.pipeline.core.geometry.matches import MatchRays
from epitransfer.pipeline.core.workers.work import Map
from epitransfer.pipeline.refine.feature_tracks import PairInliers, TrackShard, build_tracks
from epitransfer.schemas import TIE_MATCHES

_SHARD = 10  # ref frames


@dataclass(frozen=True, slots=True)
class TieMatches:
    """The matches of two frames. A feature has the same pixel in all pairs of its frame, which joins them to tracks."""

    ref: str
    src: str
    pixels: Singles  # (n, 2, 2) in ref, then in src
    sigma_px: float  # of a match


def tabulate_ties(ties: Sequence[TieMatches]) -> pa.Table:
    """The table `tie_matches`."""
    return TIE_MATCHES.from_rows(
        {"frame_id": one.ref, "other_frame_id": one.src, "pixels": one.pixels.ravel(), "sigma_px": one.sigma_px}
        for one in ties
    )


def read_ties(table: pa.Table) -> Iterator[TieMatches]:
    """The rows of `tie_matches`."""
    for ref, src, pixels, sigma_px in zip(*table.columns, strict=True):
        yield TieMatches(ref.as_py(), src.as_py(), pixels.values.to_numpy().reshape(-1, 2, 2), sigma_px.as_py())


def find_lost_ties(ties: Sequence[TieMatches], inliers: Mapping[tuple[str, str], int]) -> list[TieMatches]:
    """Those whose frames `match` has joined by fewer inliers, directly or through one other frame.

    A part without any inliers gets no points, so it needs no ties.
    """
    parts = label_named_components([(one.ref, one.src) for one in ties])
    of_frame: defaultdict[str, dict[str, int]] = defaultdict(dict)
    for (ref, src), count in inliers.items():
        of_frame[ref][src] = of_frame[src][ref] = count
    matched = {parts[name] for name in parts if any(of_frame[name].values())}

    def reach(frame: str, least: int) -> set[str]:
        return {frame, *(other for other, count in of_frame[frame].items() if count >= least)}

    wanted = (one for one in ties if parts[one.ref] in matched)
    return [one for one in wanted if reach(one.ref, len(one.pixels)).isdisjoint(reach(one.src, len(one.pixels)))]


def build_tie_tracks(
    ties: Sequence[TieMatches],
    frames: Sequence[str],
    folder: Path,
    through: Sequence[TieMatches] | None = None,
    run: Map = map,
) -> list[TrackShard]:
    """The features of each frame with their matches in all other frames; or only the features of `through`."""
    by_ref = _group_by_frame(ties)
    if through is not None:
        by_ref = {ref: _select_features(by_ref[ref], wanted) for ref, wanted in _group_by_frame(through).items()}
    number = {name: k for k, name in enumerate(frames)}
    refs = [name for name in frames if name in by_ref]
    jobs = [
        ([by_ref[ref] for ref in refs[start : start + _SHARD]], folder / f"ties-{start}.tracks")
        for start in range(0, len(refs), _SHARD)
    ]
    return list(run(partial(_build_shard, number), jobs))


def _build_shard(number: Mapping[str, int], job: tuple[Sequence[Sequence[TieMatches]], Path]) -> TrackShard:
    by_ref, file = job
    return TrackShard.of([build_tracks([*map(_to_inliers, ties)], number) for ties in by_ref], file)


def _group_by_frame(ties: Sequence[TieMatches]) -> dict[str, list[TieMatches]]:
    """All pairs of each frame, with that frame as ref."""
    found: dict[str, list[TieMatches]] = {}
    for one in ties:
        found.setdefault(one.ref, []).append(one)
        found.setdefault(one.src, []).append(TieMatches(one.src, one.ref, one.pixels[:, ::-1], one.sigma_px))
    return found


def _select_features(ties: Sequence[TieMatches], wanted: Sequence[TieMatches]) -> list[TieMatches]:
    """The matches of one ref frame at the features that some of its pairs have."""
    as_number = (1.0, 1.0j)
    features = np.concatenate([one.pixels[:, 0] for one in wanted]) @ as_number
    selected = (replace(one, pixels=one.pixels[np.isin(one.pixels[:, 0] @ as_number, features)]) for one in ties)
    return [one for one in selected if len(one.pixels)]


def _to_inliers(ties: TieMatches) -> PairInliers:
    ref_px, src_px = ties.pixels.swapaxes(0, 1).astype(np.float64)
    covariance = np.tile([1.0, 0.0, 1.0], (len(ref_px), 1)) * ties.sigma_px**2
    no_rays = MatchRays(*np.empty((3, 0, 3)))
    return PairInliers(FramePair("", ties.ref, ties.src), len(ref_px), ref_px, src_px, no_rays, np.nan, covariance)
