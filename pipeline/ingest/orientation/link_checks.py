"""Compares each link with the others of its two photos, before any pose is known."""

from __future__ import annotations

from collections.abc import Sequence
from dataclasses import replace
from itertools import compress

import numpy as np

from epitransfer.pipeline.core.flight import Flight
from epitransfer.pipeline.core.geometry.arrays import Bools, Floats, Ints, Singles
from epitransfer.pipeline.core.geometry.groups import rows_by_group
from epitransfer.pipeline.core.geometry.robust_fit import find_median
from epitransfer.pipeline.ingest.orientation.links import FEWEST_POINTS, Link
from epitransfer.pipeline.ingest.orientation.options import OrientationOptions
from epitransfer.pipeline.ingest.orientation.tracks import NumberedFeatures
from epitransfer.pipeline.ingest.orientation.view_graph import LEAST_SPREAD, find_firm_links, link_ends

# Two sets of depths of the same points have one shape if their ratio scatters by less than this share.
LARGEST_SCATTER = 0.15
# The twin of a link wins if its depths scatter by less than this share of the link's.
_CLEARLY_LESS = 0.7
_ROUNDS = 2

_Depths = tuple[Ints, Singles]
"""The features (n,) of a link in one of its photos, and their `Link.nearness`."""


def count_votes(links: Sequence[Link], options: OrientationOptions) -> Floats:
    """(m,) the say of each link where links disagree, up to 1. False links have few matches, but may be many."""
    return np.minimum(np.array([link.n_matches for link in links]) / options.full_vote_matches, 1.0) ** 2


def screen_links(links: Sequence[Link], log: Flight, options: OrientationOptions) -> list[Link]:
    """The links of a flight without those that a repeated pattern would give."""
    has_position = np.array([np.isfinite(pose.centre).all() for pose in log.logged_poses.values()])
    return drop_weak_joints(drop_doubtful_links(links, options), has_position, options)


def drop_doubtful_links(links: Sequence[Link], options: OrientationOptions) -> list[Link]:
    """The links without weak ones that may be some modules or rows off, and that strong ones speak against.

    Such a link only repeats what two strong ones say. Or it claims a nearer view than strong links of both photos have,
    and would then have more matches than these.
    """
    votes, of_photo = count_votes(links, options).tolist(), dict[int, dict[int, tuple[float, float]]]()
    for link, vote in zip(links, votes, strict=True):
        for own, other in ((link.ref, link.src), (link.src, link.ref)):
            of_photo.setdefault(own, {})[other] = vote, link.spread

    def is_doubtful(link: Link, vote: float) -> bool:
        ref, src = (
            {k: spread for k, (other, spread) in of_photo[own].items() if options.weak_share * other > vote}
            for own in (link.ref, link.src)
        )
        return bool(ref.keys() & src.keys()) or min(max(at.values(), default=0.0) for at in (ref, src)) > max(
            link.spread, 0.0
        )

    return [link for link, vote in zip(links, votes, strict=True) if not is_doubtful(link, vote)]


def drop_weak_joints(links: Sequence[Link], has_position: Bools, options: OrientationOptions) -> list[Link]:
    """The links without those that equal windows of two houses would give, where no positions (n,) check them.

    Such a link is weak and alone joins two groups of photos. Or it claims a more similar view than links of both photos
    with far more matches.
    """
    if not links or has_position.all():
        return list(links)
    ends = link_ends(links)
    is_checked = np.asarray(has_position[ends].all(axis=1))
    kept = is_checked | ~_find_too_few_matches(links, options)
    links, ends, is_checked = list(compress(links, kept)), ends[kept], is_checked[kept]
    votes, strongest = count_votes(links, options), np.zeros(len(has_position))
    np.maximum.at(strongest, ends, votes[:, None])
    is_strong = votes >= options.weak_share * strongest[ends].min(axis=1)
    return list(compress(links, is_checked | is_strong | find_firm_links(links, len(has_position))))


def _find_too_few_matches(links: Sequence[Link], options: OrientationOptions) -> Bools:
    """(m,) links whose photos both have another link with far more matches, although its view changes more."""
    counts = np.array([link.n_matches for link in links])
    # By the baseline, and by the turn of the optical axis; rad.
    changes = np.array([np.hypot(link.spread, np.arccos(min(link.ref_from_src[2, 2], 1.0))) for link in links])
    objections = np.zeros(len(links), np.int64)
    for sides in rows_by_group(link_ends(links).ravel()).values():
        rows = sides // 2
        is_stronger = counts[rows, None] < options.weak_share * counts[rows]
        objections[rows] += np.any(is_stronger & (changes[rows, None] < changes[rows]), axis=1)
    return objections == 2


def choose_twins(links: Sequence[Link]) -> list[Link]:
    """The links, each with that of its two poses whose depths agree better with the other links of its photos.

    Two poses explain two views of a plane, but they tilt it differently.
    """
    chosen, ends = list(links), link_ends(links)
    sides = rows_by_group(ends.ravel()) if links else {}

    features = NumberedFeatures.of(links).of_links

    def see(link: Link, row: int, end: int) -> _Depths:
        nearness = link.seen_from(is_ref=not end)[1]
        return features[row][: len(nearness), end], nearness

    def scatter(link: Link, row: int) -> float:
        others = ((end, *divmod(side, 2)) for end in (0, 1) for side in sides[ends[row, end]].tolist())
        return sum(
            _compare_depths(see(link, row, end), see(chosen[other], other, its_end))
            for end, other, its_end in others
            if other != row and chosen[other].spread >= LEAST_SPREAD
        )

    # A choice holds until another link of the two photos changes.
    is_open = np.ones(len(links), np.bool_)
    for _ in range(_ROUNDS):
        for row, link in enumerate(chosen):
            if is_open[row] and link.twin and scatter(link.twin, row) < _CLEARLY_LESS * scatter(link, row):
                chosen[row] = replace(link.twin, n_matches=link.n_matches, twin=replace(link, twin=None))
                for photo in ends[row]:
                    is_open[sides[photo] // 2] = True
            is_open[row] = False
    return chosen


def _compare_depths(one: _Depths, other: _Depths) -> float:
    """How the ratio of the depths of two links scatters in their common photo; 0 if that is unknown."""
    (our_features, ours), (their_features, theirs) = one, other
    _, rows, other_rows = np.intersect1d(our_features, their_features, return_indices=True)
    if len(rows) < FEWEST_POINTS:
        return 0.0
    ratios = np.log(np.maximum(ours[rows], 1e-6) / np.maximum(theirs[other_rows], 1e-6))
    return min(find_median(np.abs(ratios - find_median(ratios))), LARGEST_SCATTER)
