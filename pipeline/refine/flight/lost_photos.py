"""Finds the photos that have lost most of their matches in an adjustment, and so are in doubt themselves."""

from __future__ import annotations

from collections import Counter
from dataclasses import replace

from epitransfer.pipeline.refine.flight.bundle_problem import BundleProblem


def find_lost_photos(problem: BundleProblem) -> set[int]:
    """The frames whose pairs are all set aside."""
    kept = {frame for pair in _list_pairs(problem) - problem.set_aside for frame in pair}
    return {frame for frame, _ in problem.set_aside} - kept


def leave_out_doubtful_photos(problem: BundleProblem) -> BundleProblem:
    """The problem without any pair of these photos.

    The worst goes first, and its pairs no longer count against its neighbours.
    """
    if not problem.set_aside:
        return problem
    matches = _count_matches(problem)
    left_out = find_lost_photos(problem)
    while shares := _measure_lost_shares(matches, problem.set_aside, left_out):
        worst = max(shares, key=shares.__getitem__)
        if shares[worst] <= problem.options.lost_photo_share:
            break
        left_out.add(worst)
    pairs = [pair for pair in _list_pairs(problem) if left_out.intersection(pair)]
    return replace(problem, set_aside=problem.set_aside.union(pairs, (pair[::-1] for pair in pairs)))


def _list_pairs(problem: BundleProblem) -> set[tuple[int, int]]:
    seen = (frames.tolist() for shard in problem.tracks for frames in shard.frames)
    return {(ref, src) for ref, *others in seen for src in others}


def _count_matches(problem: BundleProblem) -> Counter[tuple[int, int]]:
    """By ref and src; without the wide pairs of the orientation, which are often wrong and give no depths."""
    matches: Counter[tuple[int, int]] = Counter()
    for shard in (shard for shard in problem.tracks if not shard.is_wide):
        for tracks in shard.load():
            ref = int(tracks.frames[0])
            matches.update((ref, src) for src in tracks.src_frames.tolist())
    return matches


def _measure_lost_shares(
    matches: Counter[tuple[int, int]], set_aside: frozenset[tuple[int, int]], left_out: set[int]
) -> dict[int, float]:
    total: Counter[int] = Counter()
    lost: Counter[int] = Counter()
    for pair, count in matches.items():
        if left_out.isdisjoint(pair):
            total.update(dict.fromkeys(pair, count))
            if pair in set_aside:
                lost.update(dict.fromkeys(pair, count))
    return {frame: count / total[frame] for frame, count in lost.items()}
