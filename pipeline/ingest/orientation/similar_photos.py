"""Finds photos that look alike, without comparing each with all others.

The features of all photos are sorted into visual words (Sivic and Zisserman, ICCV 2003). Within its word, a feature
votes for the photos of those features that are clearly nearer than the rest.
"""

from __future__ import annotations

import math
from collections.abc import Sequence

import numpy as np
from scipy.sparse import coo_array

from epitransfer.pipeline.core.geometry.arrays import Bytes, Floats, Ints, Singles
from epitransfer.pipeline.core.geometry.groups import rows_by_group
from epitransfer.pipeline.core.workers.work import Map, map_items
from epitransfer.pipeline.match.features import root_sift

# Features in a usual word. Larger words lose fewer matches at their borders, and take longer.
_WORD_SIZE = 2000
_MOST_WORDS = 256
# The words are fitted to this many features each, in this many rounds of k-means.
_SAMPLES, _ROUNDS = 30, 4
# A feature votes for those of its `_NEAREST` neighbours that are nearer than this share of the distance of the last.
_NEAREST, _RATIO = 8, 0.75
# Features that are compared at once; limits the memory.
_BLOCK = 1024
# The same within a word, whose similarities are searched many times, and so should stay in the processor's cache.
_VOTERS = 96


def rank_similar(descriptors: Sequence[Bytes], most: int, run: Map = map) -> list[tuple[Ints, Floats]]:
    """For the SIFT descriptors of each photo, up to `most` other photos and their votes, the most similar first."""
    count, votes = len(descriptors), [np.zeros((2, 0), np.int64)]
    photo = np.repeat(np.arange(count), [len(some) for some in descriptors])
    if len(photo):
        values = np.concatenate([some for some in descriptors if len(some)])
        words = [(values[rows], photo[rows]) for rows in _split_into_words(values, run)]
        votes += map_items(run, _vote, words, 1)
    one, other = np.hstack(votes)
    table = coo_array((np.ones(len(one)), (one, other)), shape=(count, count)).tocsr()
    table = (table + table.T).tocsr()
    ranked = []
    for start, end in zip(table.indptr[:-1], table.indptr[1:], strict=True):
        best = start + np.lexsort((table.indices[start:end], -table.data[start:end]))[:most]
        ranked.append((table.indices[best].astype(np.int64), table.data[best]))
    return ranked


def _split_into_words(descriptors: Bytes, run: Map) -> list[Ints]:
    """The rows of each word. With very many, coarse words are split again; each descriptor would meet too many."""
    if len(descriptors) <= _MOST_WORDS * _WORD_SIZE:
        return _group_by_word(descriptors, _WORD_SIZE)
    coarse = _group_by_word(descriptors, len(descriptors) // math.isqrt(len(descriptors) // _WORD_SIZE))
    fine = map_items(run, _group_by_word, [(descriptors[rows], _WORD_SIZE) for rows in coarse], 1)
    return [rows[some] for rows, words in zip(coarse, fine, strict=True) for some in words]


def _group_by_word(descriptors: Bytes, word_size: int) -> list[Ints]:
    """The rows of each word, by k-means."""
    sampled = descriptors[:: word_size // _SAMPLES]
    sample = root_sift(sampled)
    words = sample[::_SAMPLES].copy()
    for _ in range(_ROUNDS):
        np.add.at(words, _find_nearest(sampled, words), sample)
        words /= np.maximum(np.linalg.norm(words, axis=1, keepdims=True), 1e-9)
    return list(rows_by_group(_find_nearest(descriptors, words)).values())


def _find_nearest(descriptors: Bytes, words: Singles) -> Ints:
    blocks = (root_sift(descriptors[start : start + _BLOCK]) for start in range(0, len(descriptors), _BLOCK))
    return np.concatenate([np.argmax(block @ words.T, axis=1) for block in blocks])


def _vote(of_word: Bytes, photo: Ints) -> Ints:
    """(2, m) photos that vote for each other, from the descriptors (n, d) of one word and their photos (n,)."""
    descriptors = root_sift(of_word)
    votes = []
    for start in range(0, len(photo), _VOTERS):
        own = photo[start : start + _VOTERS]
        similarity, rows = descriptors[start : start + _VOTERS] @ descriptors.T, np.arange(len(own))
        similarity[own[:, None] == photo] = -1.0
        nearest, squares = np.zeros((_NEAREST, len(own)), np.int64), np.zeros((_NEAREST, len(own)))
        for rank in range(_NEAREST):
            nearest[rank] = np.argmax(similarity, axis=1)
            squares[rank] = 1.0 - similarity[rows, nearest[rank]]
            similarity[rows, nearest[rank]] = -1.0
        ranks, rows = np.nonzero((squares < _RATIO**2 * squares[-1]) & (squares[-1] < 2.0))
        votes.append(np.array([own[rows], photo[nearest[ranks, rows]]]))
    return np.hstack(votes)
