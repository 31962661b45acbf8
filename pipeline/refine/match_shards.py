"""The matches of a flight, file by file, and the result of each pair after the adjustment."""

from __future__ import annotations

from collections.abc import Iterator, Mapping, Sequence
from dataclasses import dataclass, replace
from pathlib import Path

import numpy as np
import pyarrow as pa

from epitransfer.pipeline.core.files.tables import distinct_texts, read_table, row_runs
from epitransfer.pipeline.core.flight import Flight, FramePair, frames_of_pairs, numpy_column, numpy_columns
from epitransfer.pipeline.core.geometry.matches import SeenLens
from epitransfer.pipeline.refine.feature_tracks import PairInliers
from epitransfer.pipeline.refine.flight.refined_flight import RefinedFlight
from epitransfer.pipeline.refine.pair.refined_pair import PAIR, RefinedPair, keep_logged_pose
from epitransfer.pipeline.refine.pair.relative_pose import refine_pair
from epitransfer.pipeline.refine.refined_poses import pair_row
from epitransfer.schemas import RELATIVE_POSES


@dataclass(frozen=True, slots=True)
class MatchShard:
    """A file of `matches`, and its subset of the flight; some of its pairs may have no matches."""

    file: Path
    log: Flight

    def load(self) -> Iterator[PairInliers]:
        """The inliers of each pair."""
        matches = read_table(self.file, "matches")
        rows, inlier = dict(row_runs(matches, "pair_id")), numpy_column(matches, "inlier")
        names = ("ref_u", "ref_v"), ("src_u", "src_v"), ("cov_uu", "cov_uv", "cov_vv")
        columns = [numpy_columns(matches, some) for some in names]
        for pair_id, pair in self.log.pairs.items():
            own = rows.get(pair_id, slice(0, 0))
            ref_px, src_px, covariance = (column[own].compress(inlier[own], 0) for column in columns)
            yield PairInliers.from_pixels(pair, own.stop - own.start, ref_px, src_px, covariance, self.log.cameras)


@dataclass(frozen=True, slots=True)
class PairRefiner:
    """Refines the pairs of a shard in a worker process."""

    part: MatchShard
    mode: str
    flight: RefinedFlight | None  # In mode flight
    lenses: Mapping[str, SeenLens]  # In mode pair: as given, by frame
    scale_sigma: float = 0.0  # In mode pair: of all logged positions together, as a share

    def refine_pair(self, matched: PairInliers) -> RefinedPair:
        """The refined pose of one pair."""
        if self.flight is not None:
            return self.flight.pair(self.part.log, matched)
        if self.mode == PAIR:
            found = refine_pair(self.part.log, matched, (self.lenses[matched.pair.ref], self.lenses[matched.pair.src]))
            return _add_scale_error(found, self.scale_sigma)
        return keep_logged_pose(self.part.log, matched)

    def refine_shard(self) -> tuple[pa.Table, list[tuple[PairInliers, RefinedPair]]]:
        """Rows of `relative_poses`; in mode pair also the refined pairs themselves."""
        found = [(matched, self.refine_pair(matched)) for matched in self.part.load()]
        rows = RELATIVE_POSES.from_rows(pair_row(*one) for one in found)
        return rows, [(matched.without_matches(), one) for matched, one in found] if self.mode == PAIR else []


def _add_scale_error(pair: RefinedPair, sigma: float) -> RefinedPair:
    """It moves src along the baseline, which no match shows."""
    shift_m = np.append(np.zeros(9), sigma * (pair.placed.src.centre - pair.placed.ref.centre))
    return replace(pair, covariance=pair.covariance + np.outer(shift_m, shift_m))


def match_shards(log: Flight, files: Sequence[Path]) -> list[MatchShard]:
    """The shards of `matches`; a pair without matches belongs to the shard of the pair before it."""
    of_pair: dict[str, int] = {}
    for number, file in enumerate(files):
        of_pair |= dict.fromkeys(distinct_texts(file, "pair_id"), number)
    pairs: list[list[FramePair]] = [[] for _ in files]
    number = 0
    for pair_id, pair in log.pairs.items():
        number = of_pair.get(pair_id, number)
        pairs[number].append(pair)
    return [
        MatchShard(file, log.subset(frames_of_pairs(of_shard), of_shard))
        for file, of_shard in zip(files, pairs, strict=True)
    ]
