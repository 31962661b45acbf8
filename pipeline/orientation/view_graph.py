"""Finds which photos overlap. Each photo is tried with a limited number of others, so the work grows linearly."""

from __future__ import annotations

from collections.abc import Iterable, Iterator, Sequence
from dataclasses import dataclass, field
from functools import partial
from itertools import islice

import numpy as np
from scipy.sparse import coo_array
from scipy.sparse.csgraph import connected_components
from scipy.spatial import cKDTree

from pipeline.engine.stage import Context
from pipeline.flight import Flight
from pipeline.geometry.arrays import Floats, Ints
from pipeline.matching.features import SiftExtractor
from pipeline.orientation.links import LARGE_FEATURES, SMALL_FEATURES, Link, LinkedPhoto, cache_features, link_photos

_PHOTO_SHARD, _COUPLE_SHARD = 6, 24
# Each photo is tried with its nearest, and with the nearest in each direction, among so many.
_NEAREST, _SECTORS, _AMONG = 4, 6, 64
# One in so many photos checks the log between strips.
_ACROSS_EVERY = 3
# Of each further try: features, number of neighbours, and the number of links below which a photo gets it.
_FURTHER_TRIES = (SMALL_FEATURES, 24, 3), (LARGE_FEATURES, 5, 1)
# Couples per separate part, in numbers of neighbours.
_PER_PART = 5
# Photos further apart than this many distances of the scene do not look alike.
_REACH = 1.5
# Below this spread, two photos do not show the direction of their baseline.
LEAST_SPREAD = 0.02


def link_ends(links: Iterable[Link]) -> Ints:
    """(m, 2) indices of ref and src."""
    return np.array([(link.ref, link.src) for link in links], np.int64).reshape(-1, 2)


def label_parts(links: Iterable[Link], n_photos: int) -> Ints:
    """(n,) the same number for photos that links connect."""
    ends = link_ends(links)
    graph = coo_array((np.ones(len(ends)), (ends[:, 0], ends[:, 1])), shape=(n_photos, n_photos))
    return np.asarray(connected_components(graph, directed=False)[1], np.int64)


def split_parts(links: Sequence[Link], n_photos: int) -> Iterator[tuple[Ints, list[Link]]]:
    """The photos and the links of each connected part."""
    label, by_part = label_parts(links, n_photos), dict[int, list[Link]]()
    for link in links:
        by_part.setdefault(label[link.ref], []).append(link)
    return ((np.unique(link_ends(some)), some) for some in by_part.values())


def scene_distance(links: Iterable[Link], centres: Floats) -> float:
    """The usual distance of the scene in m, from the logged positions (n, 3); infinite if no link shows it."""
    wide = (link for link in links if link.spread > LEAST_SPREAD)
    return float(
        np.median([np.linalg.norm(centres[one.ref] - centres[one.src]) / one.spread for one in wide] or np.inf)
    )


@dataclass(slots=True)
class ViewGraph:
    """The links between the photos of a flight, as far as they are known."""

    context: Context
    photos: Sequence[LinkedPhoto]  # In order of time
    links: dict[tuple[int, int], Link] = field(default_factory=dict)  # By ref and src
    undecoded: dict[int, str] = field(default_factory=dict)  # Why a photo cannot be read
    _tried: set[tuple[SiftExtractor, tuple[int, int]]] = field(default_factory=set)
    _extracted: set[tuple[SiftExtractor, int]] = field(default_factory=set)

    @classmethod
    def of(cls, context: Context, log: Flight) -> ViewGraph:
        """The graph without links of a flight whose frames are in order of time."""
        poses = enumerate(log.logged_poses.items())
        return cls(context, [LinkedPhoto(k, log.images[name], log.cameras[name], pose) for k, (name, pose) in poses])

    def link_in_sequence(self) -> None:
        """Tries each photo with the one before it."""
        self._extract(SMALL_FEATURES, range(len(self.photos)))
        self._try(SMALL_FEATURES, ((k, k - 1) for k in range(1, len(self.photos))))

    def link_across_strips(self) -> None:
        """Tries some photos with the nearest one that the drone reached by a detour."""
        centres = np.array([photo.logged.centre for photo in self.photos])
        way_m = np.cumsum(np.linalg.norm(np.diff(centres, axis=0, prepend=centres[:1]), axis=1))
        couples = []
        for k, (others, apart_m) in islice(enumerate(self._neighbours(centres)), 0, None, _ACROSS_EVERY):
            couples += [(k, other) for other in others[np.abs(way_m[others] - way_m[k]) > 2.0 * apart_m][:1].tolist()]
        self._try(SMALL_FEATURES, couples)

    def link_neighbours(self) -> None:
        """Tries each photo with its neighbours; then weakly linked photos and separate parts with more effort."""
        centres = np.array([photo.logged.centre for photo in self.photos])
        near = self._neighbours(centres)
        couples = [(k, k - 2) for k in range(2, len(near))]
        for k, (others, _) in enumerate(near):
            east, north, _ = (centres[others] - centres[k]).T
            sector = np.floor(np.arctan2(north, east) * _SECTORS / (2.0 * np.pi))
            chosen = np.append(others[:_NEAREST], others[np.unique(sector, return_index=True)[1]])
            couples += [(k, other) for other in chosen.tolist()]
        self._try(SMALL_FEATURES, couples)
        for extractor, count, enough in _FURTHER_TRIES:
            self._try(extractor, self._missing_couples(near, count, enough))

    def _neighbours(self, centres: Floats) -> list[tuple[Ints, Floats]]:
        """For each photo those that it may overlap, the most promising first, and their distances in m."""
        distance_m = scene_distance(self.links.values(), centres)
        # Without the height, which is wrong most often.
        places = centres[:, :2]
        count = range(1, min(_AMONG, len(places)) + 1)
        apart_m, others = (np.asarray(found) for found in cKDTree(places).query(places, list(count)))
        near = (others != np.arange(len(places))[:, None]) & (apart_m <= _REACH * distance_m)
        if np.isfinite(distance_m):
            axes = np.array([photo.logged.rotation[:, 2] for photo in self.photos])
            apart_m = np.hypot(
                apart_m, distance_m * np.nan_to_num(np.linalg.norm(axes[others] - axes[:, None], axis=2))
            )
        order = [row[near[k, row]] for k, row in enumerate(np.argsort(apart_m, axis=1, kind="stable"))]
        return [(others[k, row], apart_m[k, row]) for k, row in enumerate(order)]

    def _missing_couples(self, near: Sequence[tuple[Ints, Floats]], count: int, enough: int) -> list[tuple[int, int]]:
        links = self.links.values()
        degree, part = np.bincount(link_ends(links).ravel(), minlength=len(near)), label_parts(links, len(near))
        size = np.bincount(part)[part]
        couples, bridges = [], dict[int, list[tuple[float, int, int]]]()
        for k, (others, apart_m) in enumerate(near):
            if degree[k] < enough:
                couples += [(k, other) for other in others[:count].tolist()]
            # The smaller part looks for the larger one.
            larger = (part[others] != part[k]) & (size[others] >= size[k]) & (size[k] > 1)
            for row in np.flatnonzero(larger)[: 2 * count]:
                bridges.setdefault(part[k], []).append((apart_m[row], k, int(others[row])))
        return couples + [(k, other) for some in bridges.values() for _, k, other in sorted(some)[: _PER_PART * count]]

    def _extract(self, extractor: SiftExtractor, indices: Iterable[int]) -> None:
        new = [self.photos[k] for k in indices if (extractor, k) not in self._extracted]
        self._extracted.update((extractor, photo.index) for photo in new)
        work = partial(cache_features, self.context.cache, extractor)
        for problems in self.context.map(work, new, shard=_PHOTO_SHARD, label="features"):
            self.undecoded |= problems

    def _try(self, extractor: SiftExtractor, couples: Iterable[tuple[int, int]]) -> None:
        wanted = sorted({(max(couple), min(couple)) for couple in couples} - self.links.keys())
        new = [couple for couple in wanted if (extractor, couple) not in self._tried]
        self._tried.update((extractor, couple) for couple in new)
        self._extract(extractor, sorted({k for couple in new for k in couple}))
        work = partial(link_photos, self.context.cache, extractor, rectify=extractor == LARGE_FEATURES)
        jobs = [(self.photos[ref], self.photos[src]) for ref, src in new]
        for links in self.context.map(work, jobs, shard=_COUPLE_SHARD, label="overlaps"):
            self.links |= {(link.ref, link.src): link for link in links}
