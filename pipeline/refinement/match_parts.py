"""The work on the matches, file by file: tracks before the adjustment, and the result of each pair after it."""

from __future__ import annotations

import pickle
from collections.abc import Iterator, Mapping, Sequence
from dataclasses import dataclass, replace
from functools import partial
from pathlib import Path

import numpy as np
import pyarrow as pa

from pipeline.engine.tables import distinct_texts, read_table, row_runs
from pipeline.flight import Flight, FramePair, frames_of_pairs, numpy_column, numpy_columns
from pipeline.geometry.matches import SeenLens
from pipeline.refinement.bundle_problem import Map
from pipeline.refinement.feature_tracks import PairInliers, TrackShard, tracks_by_ref
from pipeline.refinement.refined_flight import (
    NO_INLIER,
    PAIR,
    RefinedFlight,
    RefinedPair,
    keep_logged_pose,
)
from pipeline.refinement.refined_poses import pair_row
from pipeline.refinement.relative_pose import LEAST_MATCHES, refine_pair
from schemas import RELATIVE_POSES

# Least and most ref frames whose tracks are in one shard.
TRACK_SHARD = 2, 32


@dataclass(frozen=True, slots=True)
class MatchPart:
    """A file of `matches`, and its part of the flight; some of its pairs may have no matches."""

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
    """Refines the pairs of a part in a worker process."""

    part: MatchPart
    mode: str
    flight: RefinedFlight | None  # In mode flight
    lenses: Mapping[str, SeenLens]  # In mode pair: as given, by frame

    def refine_pair(self, matched: PairInliers) -> RefinedPair:
        """The refined pose of one pair."""
        if self.flight is not None:
            return self.flight.pair(self.part.log, matched)
        if self.mode == PAIR:
            return refine_pair(self.part.log, matched, (self.lenses[matched.pair.ref], self.lenses[matched.pair.src]))
        return keep_logged_pose(self.part.log, matched)

    def refine_part(self) -> tuple[pa.Table, list[tuple[PairInliers, RefinedPair]]]:
        """Rows of `relative_poses`; in mode pair also the refined pairs themselves."""
        found = [(matched, self.refine_pair(matched)) for matched in self.part.load()]
        rows = RELATIVE_POSES.from_rows(pair_row(*one) for one in found)
        return rows, [(matched.without_matches(), one) for matched, one in found] if self.mode == PAIR else []


def match_parts(log: Flight, files: Sequence[Path]) -> list[MatchPart]:
    """The parts of `matches`; a pair without matches belongs to the part of the pair before it."""
    of_pair: dict[str, int] = {}
    for number, file in enumerate(files):
        of_pair |= dict.fromkeys(distinct_texts(file, "pair_id"), number)
    pairs: list[list[FramePair]] = [[] for _ in files]
    number = 0
    for pair_id, pair in log.pairs.items():
        number = of_pair.get(pair_id, number)
        pairs[number].append(pair)
    return [
        MatchPart(file, log.part(frames_of_pairs(of_part), of_part)) for file, of_part in zip(files, pairs, strict=True)
    ]


def store_tracks(
    frames: Sequence[str], parts: Sequence[MatchPart], folder: Path, run: Map
) -> tuple[list[TrackShard], dict[str, str]]:
    """Writes the tracks of all frames to a folder; also returns the reason by pair whose matches are not used."""
    rejected: dict[str, str] = {}
    for reasons in run(partial(_store_inliers, folder), parts):
        rejected |= reasons
    return [*run(partial(_build_tracks, frames, folder), _track_jobs(folder, parts))], rejected


def _store_inliers(folder: Path, part: MatchPart) -> dict[str, str]:
    """The matcher has fitted each pair. What is still wrong loses its weight in the adjustment."""
    found = [one.without_rays() for one in replace(part, log=part.log.at_start()).load()]
    _selected_file(folder, part).write_bytes(pickle.dumps([one for one in found if len(one) >= LEAST_MATCHES]))
    few = f"too few matches: fewer than {LEAST_MATCHES}"
    return {one.pair.pair_id: few if len(one) else NO_INLIER for one in found if len(one) < LEAST_MATCHES}


def _selected_file(folder: Path, part: MatchPart) -> Path:
    return folder / f"{part.file.stem}.selected"


def _track_jobs(folder: Path, parts: Sequence[MatchPart]) -> list[tuple[list[str], list[Path]]]:
    """Ref frames, and the selected matches of their pairs and those of their neighbours."""
    parts_of: dict[str, set[int]] = {}
    neighbours: dict[str, set[str]] = {}
    refs: dict[str, None] = {}
    for number, part in enumerate(parts):
        for pair in part.log.pairs.values():
            refs[pair.ref] = None
            for one, other in ((pair.ref, pair.src), (pair.src, pair.ref)):
                parts_of.setdefault(one, set()).add(number)
                neighbours.setdefault(one, set()).add(other)
    listed = list(refs)
    size = int(np.clip(len(listed) // 8, *TRACK_SHARD))
    jobs = []
    for start in range(0, len(listed), size):
        some = listed[start : start + size]
        near = {frame for ref in some for frame in (ref, *neighbours[ref])}
        needed = sorted(set().union(*(parts_of[frame] for frame in near)))
        jobs.append((some, [_selected_file(folder, parts[number]) for number in needed]))
    return jobs


def _build_tracks(frames: Sequence[str], folder: Path, job: tuple[Sequence[str], Sequence[Path]]) -> TrackShard:
    refs, files = job
    matches = [some for file in files for some in pickle.loads(file.read_bytes())]  # noqa: S301 - our own files
    return TrackShard.of(tracks_by_ref(matches, frames, frozenset(refs)), folder / f"{frames.index(refs[0])}.tracks")
