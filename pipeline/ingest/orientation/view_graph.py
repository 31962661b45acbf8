"""Finds which photos overlap. Each photo is tried with a limited number of others, so the work grows linearly."""

from __future__ import annotations

from collections.abc import Container, Iterable, Iterator, Mapping, Sequence
from dataclasses import dataclass, field, replace
from functools import partial
from itertools import islice
from pathlib import Path

import numpy as np
from scipy.spatial import cKDTree

from epitransfer.pipeline.core.flight import Flight
from epitransfer.pipeline.core.geometry.arrays import Bools, Floats, Ints
from epitransfer.pipeline.core.geometry.cameras import Camera
from epitransfer.pipeline.core.geometry.groups import label_components
from epitransfer.pipeline.core.geometry.poses import CameraPose
from epitransfer.pipeline.core.workers.work import Work
from epitransfer.pipeline.ingest.orientation.guided_matching import PredictedPair, link_guided
from epitransfer.pipeline.ingest.orientation.links import (
    LARGE_FEATURES,
    SMALL_FEATURES,
    Link,
    LinkedPhoto,
    LinkFeatures,
    cache_features,
    link_photos,
    merge_matches,
    move_like_neighbours,
    name_matches,
    read_matches,
    refit_links,
)
from epitransfer.pipeline.ingest.orientation.options import ALL_RULES, OrientationOptions
from epitransfer.pipeline.ingest.orientation.similar_photos import rank_similar

# A step has about so many shards, or more if they would exceed so many photos or pairs. Many steps are small.
_ENOUGH_SHARDS, _LARGEST_SHARD = 64, 8
# Each photo is tried with its `_NEAREST` neighbours, and with the nearest in each of `_SECTORS` directions.
_NEAREST, _SECTORS = 4, 6
# The search for neighbours ends at this many photos.
_AMONG = 64
# Every third photo checks the log between strips.
_ACROSS_EVERY = 3
# So many pairs check the log between a sortie and the others.
_PER_SORTIE = 3
# Large features take twenty times as long. So a flight tries `_LARGE_PER_FLIGHT` pairs, plus `_LARGE_SHARE` per photo.
_LARGE_PER_FLIGHT, _LARGE_SHARE = 10, 0.1
# Each round tries a photo with `_SIMILAR` that look alike, if they have `_FEWEST_VOTES` among the strongest features.
_SIMILAR, _FEWEST_VOTES, _VOTERS = 2, 3, 1000
# It is also tried with this many before and after it, if it is left over.
_AROUND = 6
# Positions fit a link if they give the distance of its scene to within this factor.
_SAME_DISTANCE = 1.5
# They fit the links if this share agrees with the whole flight,
_FITTING_FLIGHT = 0.8
# or this share with the four links around them in time: a flight may have several heights.
_FITTING_NEIGHBOURS = 0.9
# A link with fewer matches is weak: it alone does not make two photos rigid.
WEAK_MATCHES = 50
# Two photos may overlap if this many matches move like their neighbours.
_FEWEST_SEEDS = 4
# Below this spread, two photos do not show the direction of their baseline.
LEAST_SPREAD = 0.02


def _size_shards(n_items: int, extractor: LinkFeatures = SMALL_FEATURES) -> int:
    if extractor == LARGE_FEATURES:
        return 1
    return int(np.clip(n_items // _ENOUGH_SHARDS, 2, _LARGEST_SHARD))


def link_ends(links: Iterable[Link]) -> Ints:
    """(m, 2) indices of ref and src."""
    return np.array([(link.ref, link.src) for link in links], np.int64).reshape(-1, 2)


def label_parts(links: Iterable[Link], n_photos: int) -> Ints:
    """(n,) the same number for photos that links connect."""
    return label_components(link_ends(links), n_photos)


def split_parts(links: Sequence[Link], n_photos: int) -> Iterator[tuple[Ints, list[Link]]]:
    """The photos and the links of each connected part."""
    label, by_part = label_parts(links, n_photos), dict[int, list[Link]]()
    for link in links:
        by_part.setdefault(label[link.ref], []).append(link)
    return ((np.unique(link_ends(some)), some) for some in by_part.values())


def scene_distance(links: Iterable[Link], centres: Floats) -> float:
    """The usual distance of the scene in m, from the logged positions (n, 3); infinite if no link shows it."""
    distances_m = _scene_distances(links, centres)
    return float(np.median(distances_m)) if len(distances_m) else np.inf


def _scene_distances(links: Iterable[Link], centres: Floats) -> Floats:
    wide = (link for link in links if link.spread > LEAST_SPREAD)
    distances_m = np.array([np.linalg.norm(centres[link.ref] - centres[link.src]) / link.spread for link in wide])
    return distances_m[np.isfinite(distances_m)]


def _share_alike(distances_m: Floats, expected_m: Floats | np.floating) -> float:
    return float(np.mean((distances_m > expected_m / _SAME_DISTANCE) & (distances_m < expected_m * _SAME_DISTANCE)))


def find_firm_links(links: Sequence[Link], n_photos: int) -> Bools:
    """(m,) links that are part of a loop of three or four photos."""
    linked = _list_linked(link_ends(links).tolist(), n_photos)
    return np.array([_is_in_loop(linked, link.ref, link.src) for link in links], np.bool_)


def _list_linked(pairs: Iterable[Sequence[int]], n_photos: int) -> list[set[int]]:
    """For each photo those that it has a link with."""
    linked: list[set[int]] = [set() for _ in range(n_photos)]
    for ref, src in pairs:
        linked[ref].add(src)
        linked[src].add(ref)
    return linked


def _is_in_loop(linked: Sequence[set[int]], ref: int, src: int) -> bool:
    """Whether a link is part of a loop of three or four photos."""
    return any(k in linked[src] or linked[k] & linked[src] - {ref} for k in linked[ref] - {src})


@dataclass(slots=True)
class ViewGraph:
    """The links between the photos of a flight, as far as they are known."""

    context: Work
    photos: Sequence[LinkedPhoto]  # In order of time
    links: dict[tuple[int, int], Link] = field(default_factory=dict)  # By ref and src
    undecoded: dict[int, str] = field(default_factory=dict)  # Why a photo cannot be read
    _tried: set[tuple[LinkFeatures, tuple[int, int]]] = field(default_factory=set)
    _extracted: set[tuple[LinkFeatures, int]] = field(default_factory=set)
    options: OrientationOptions = ALL_RULES
    _near: Sequence[tuple[Ints, Floats]] = ()  # See `_neighbours`
    is_exhausted: bool = False  # Whether the last search for photos that are left over has found none
    _guided: set[tuple[int, int]] = field(default_factory=set)
    _large_pairs: dict[int, set[tuple[int, int]]] = field(default_factory=dict)  # Those of `_tried`, by photo

    @classmethod
    def of(cls, context: Work, log: Flight, options: OrientationOptions = ALL_RULES) -> ViewGraph:
        """The graph without links of a flight whose frames are in order of time."""
        poses = enumerate(log.logged_poses.items())
        photos = [LinkedPhoto(k, log.images[name], log.cameras[name], pose) for k, (name, pose) in poses]
        return cls(context, photos, options=options)

    def link_in_sequence(self, steps: Sequence[int] = (1,)) -> None:
        """Tries each photo with those that are so many before it."""
        self._extract(SMALL_FEATURES, range(len(self.photos)))
        self._try(SMALL_FEATURES, ((k, k - step) for step in steps for k in range(step, len(self.photos))))

    def link_widely(self, spread: float, most: int) -> list[Link]:
        """Links some photos that are this share of their distance apart, if neighbours are much closer."""
        steps = [
            abs(link.spread) if (link := self.links.get((k, k - 1))) else spread for k in range(1, len(self.photos))
        ]
        if np.median(steps) > spread / 2.0:
            return []
        way = np.cumsum([0.0, *steps])
        ends = np.searchsorted(way, way + min(spread, way[-1]))
        pairs = [(int(end), k) for k, end in enumerate(ends) if k + 1 < end < len(way)]
        pairs = pairs[:: 1 + len(pairs) // most]
        self._try(SMALL_FEATURES, pairs)
        return [self.links[pair] for pair in pairs if pair in self.links]

    def link_across_strips(self) -> None:
        """Tries some photos with the nearest one that the drone reached by a detour."""
        centres = np.array([photo.logged.centre for photo in self.photos]).reshape(-1, 3)
        way_m = np.nancumsum(np.linalg.norm(np.diff(centres, axis=0, prepend=centres[:1]), axis=1))
        pairs = []
        for k, (others, apart_m) in islice(enumerate(self._neighbours(centres)), 0, None, _ACROSS_EVERY):
            pairs += [(k, other) for other in others[np.abs(way_m[others] - way_m[k]) > 2.0 * apart_m][:1].tolist()]
        self._try(SMALL_FEATURES, pairs)

    def link_across_sorties(self, sorties: Ints) -> None:
        """Tries some photos of each sortie (n,) with the nearest of another, whose heights may have another zero."""
        places_m = np.array([photo.logged.centre[:2] for photo in self.photos]).reshape(-1, 2)
        is_known = np.isfinite(places_m).all(axis=1)
        pairs: list[tuple[int, int]] = []
        for sortie in np.unique(sorties[is_known])[1:]:
            own = np.flatnonzero(is_known & (sorties == sortie))
            others = np.flatnonzero(is_known & (sorties != sortie))
            apart_m, nearest = map(np.asarray, cKDTree(places_m[others]).query(places_m[own]))
            closest = np.argsort(apart_m, kind="stable")[:_PER_SORTIE]
            pairs += zip(own[closest].tolist(), others[nearest[closest]].tolist(), strict=True)
        self._try(SMALL_FEATURES, pairs)

    def link_neighbours(self) -> None:
        """Tries photos that are near. Without good positions, also those that look alike."""
        centres = np.array([photo.logged.centre for photo in self.photos])
        near = self._neighbours(centres)
        pairs = [(k, k - 2) for k in range(2, len(near))]
        for k, (others, _) in enumerate(near):
            east, north, _ = (centres[others] - centres[k]).T
            sector = np.floor(np.arctan2(north, east) * _SECTORS / (2.0 * np.pi))
            chosen = np.append(others[:_NEAREST], others[np.unique(sector, return_index=True)[1]])
            pairs += [(k, other) for other in chosen.tolist()]
        has_good_log = self._do_positions_fit(centres)
        self._try(SMALL_FEATURES, pairs)
        if self.options.similar_rounds and not has_good_log:
            near = self._link_similar()
        self._near = near

    def link_again(self, pairs: Iterable[tuple[int, int]]) -> None:
        """Tries pairs with the large features, also if the small ones have linked them."""
        self._try(LARGE_FEATURES, pairs, again=True)

    def can_guide(self, one: int, other: int) -> bool:
        """Whether guided matching has not tried two photos yet."""
        return (max(one, other), min(one, other)) not in self._guided

    def link_guided(self, pairs: Sequence[PredictedPair]) -> list[Link]:
        """Matches pairs near their predictions; returns their links, which replace earlier ones."""
        self._guided.update((pair.ref.index, pair.src.index) for pair in pairs)
        work = partial(link_guided, self.context.cache, self.options)
        links = [
            link
            for some in self.context.map(work, pairs, shard=_size_shards(len(pairs)), label="overlaps")
            for link in some
        ]
        self.links |= {link.pair: link for link in links}
        return links

    def update_photos(self, cameras: Sequence[Camera], poses: Mapping[int, CameraPose]) -> None:
        """Later links are fitted with these lenses. Where two poses explain flat ground, the one near these wins."""
        self.photos = [
            replace(photo, camera=camera, logged=poses.get(photo.index, photo.logged))
            for photo, camera in zip(self.photos, cameras, strict=True)
        ]

    def refit(self, links: Iterable[Link]) -> None:
        """Fits the poses of some links again, with the present lenses."""
        jobs = [(self.photos[link.ref], self.photos[link.src], link) for link in links]
        work = partial(refit_links, options=self.options)
        for some in self.context.map(work, jobs, shard=_size_shards(len(jobs)), label="overlaps"):
            self.links |= {link.pair: link for link in some}

    def count_large_pairs(self) -> int:
        """How many pairs the first pass may try with the large features."""
        return _LARGE_PER_FLIGHT + int(_LARGE_SHARE * len(self.photos))

    def list_links(self) -> list[Link]:
        """All links, in the order of their pairs."""
        return [self.links[pair] for pair in sorted(self.links)]

    def list_large_links(self) -> list[tuple[int, int]]:
        """The linked pairs that were tried with the large features."""
        return [pair for pair in self.links if (LARGE_FEATURES, pair) in self._tried]

    def read_large_matches(self, photo: int) -> Iterator[tuple[LinkedPhoto, Floats, Floats]]:
        """Each photo that one was tried with, and all their matches (n, 2): its pixels, then the other's."""
        for ref, src in sorted(self._large_pairs.get(photo, ())):
            files = self.photos[ref].file, self.photos[src].file
            ref_px, src_px = read_matches(name_matches(self._kept, LARGE_FEATURES, *files, LARGE_FEATURES.most))
            yield (self.photos[src], ref_px, src_px) if photo == ref else (self.photos[ref], src_px, ref_px)

    def read_promising_matches(self, photo: int) -> Iterator[tuple[LinkedPhoto, Floats, Floats]]:
        """As `read_large_matches`, of the photos with which a few matches move like their neighbours."""
        for other, own_px, other_px in self.read_large_matches(photo):
            seeds = move_like_neighbours(own_px, other_px, self.options.shared_neighbours)
            if np.count_nonzero(seeds) >= _FEWEST_SEEDS:
                yield other, own_px, other_px

    @property
    def _kept(self) -> Path:
        """The folder of the matches."""
        return self.context.scratch / "links"

    def _do_positions_fit(self, centres: Floats) -> bool:
        """Whether all photos have positions, and the links so far agree with them."""
        distances_m = _scene_distances(self.list_links(), centres)
        if np.isnan(centres).any() or not len(distances_m):
            return bool(np.isfinite(centres).all())
        windows_m = np.lib.stride_tricks.sliding_window_view(np.pad(distances_m, 2, "reflect"), 5)
        fits_flight = _share_alike(distances_m, np.median(distances_m)) >= _FITTING_FLIGHT
        fits_neighbours = _share_alike(distances_m, np.median(windows_m, axis=1)) >= _FITTING_NEIGHBOURS
        return fits_flight or fits_neighbours

    def _link_similar(self) -> list[tuple[Ints, Floats]]:
        """Tries photos that look alike; returns them as `_neighbours` does, with a rank in place of the distance."""
        readable = {photo.index: photo for photo in self.photos if photo.index not in self.undecoded}
        descriptors = [
            SMALL_FEATURES.read(readable[k], self.context.cache).descriptors[:_VOTERS]
            if k in readable
            else np.empty(0, np.uint8)
            for k in range(len(self.photos))
        ]
        ranked = rank_similar(descriptors, _AMONG, self.context.map_each)
        for number in range(self.options.similar_rounds):
            linked, pairs = _list_linked(self.links, len(self.photos)), []
            for k, (others, votes) in enumerate(ranked):
                # Every other round skips the neighbours of neighbours, and so closes long loops.
                new = (
                    other
                    for other in others[votes >= _FEWEST_VOTES].tolist()
                    if (SMALL_FEATURES, (max(k, other), min(k, other))) not in self._tried
                    and (number % 2 == 0 or not linked[k] & linked[other])
                )
                pairs += [(k, other) for other in islice(new, _SIMILAR)]
            self._try(SMALL_FEATURES, pairs)
        near = []
        for k, (others, votes) in enumerate(ranked):
            rank = dict(zip(others.tolist(), (1.0 / votes).tolist(), strict=True))
            # Successive photos usually overlap, however they look.
            rank |= {other: rank.get(other, 1.0) / 4.0 for other in (k - 1, k + 1) if other in readable}
            # Those a little before or after it come last, if they do not look alike.
            rank = {
                other: 1.0 for other in range(k - _AROUND, k + _AROUND + 1) if other in readable and other != k
            } | rank
            order = sorted(rank, key=rank.__getitem__)
            near.append((np.array(order, np.int64), np.array([rank[other] for other in order])))
        return near

    def _neighbours(self, centres: Floats) -> list[tuple[Ints, Floats]]:
        """For each photo those that it may overlap, the most promising first, and their distances in m."""
        near: list[tuple[Ints, Floats]] = [(np.zeros(0, np.int64), np.zeros(0))] * len(centres)
        if not len(known := np.flatnonzero(np.isfinite(centres).all(axis=1))):
            return near
        # Without the height, which is wrong most often.
        places, count = centres[known, :2], range(1, min(_AMONG, len(known)) + 1)
        apart_m, rows = (np.asarray(found) for found in cKDTree(places).query(places, list(count)))
        if np.isfinite(distance_m := scene_distance(self.links.values(), centres)):
            axes = np.array([self.photos[k].logged.rotation[:, 2] for k in known.tolist()])
            turns = np.nan_to_num(np.linalg.norm(axes[rows] - axes[:, None], axis=2))
            apart_m = np.hypot(apart_m, distance_m * turns)
        for k, others, some_m in zip(known.tolist(), known[rows], apart_m, strict=True):
            order = np.argsort(some_m, kind="stable")
            order = order[others[order] != k]
            near[k] = others[order], some_m[order]
        return near

    def find_bridges(self, part: Ints, known: Container[tuple[int, int]], most: int) -> list[tuple[int, int]]:
        """For each part (n,), large ones first, the most promising new pair that may join it to a larger one.

        Each photo offers its first `most` candidates, without the `known` pairs.
        """
        size, found = np.bincount(part)[part], dict[int, list[tuple[float, tuple[int, int]]]]()
        for k in np.argsort(-size, kind="stable").tolist():
            others, apart_m = self._near[k]
            for row in np.flatnonzero((part[others] != part[k]) & (size[others] >= size[k]))[:most]:
                pair = max(k, int(others[row])), min(k, int(others[row]))
                if (LARGE_FEATURES, pair) not in self._tried and pair not in known:
                    found.setdefault(part[k], []).append((apart_m[row], pair))
        return list(dict.fromkeys(min(some)[1] for some in found.values()))

    def _extract(self, extractor: LinkFeatures, indices: Iterable[int]) -> None:
        new = [self.photos[k] for k in indices if (extractor, k) not in self._extracted]
        self._extracted.update((extractor, photo.index) for photo in new)
        work = partial(cache_features, self.context.cache, extractor)
        for problems in self.context.map(work, new, shard=_size_shards(len(new), extractor), label="features"):
            self.undecoded |= problems

    def _try(self, extractor: LinkFeatures, pairs: Iterable[tuple[int, int]], *, again: bool = False) -> None:
        """With `again`, also pairs that other features have linked."""
        wanted = sorted({(max(pair), min(pair)) for pair in pairs})
        new = [pair for pair in wanted if (extractor, pair) not in self._tried and (again or pair not in self.links)]
        self._tried.update((extractor, pair) for pair in new)
        self._extract(extractor, sorted({k for pair in new for k in pair}))
        is_large, kept = extractor == LARGE_FEATURES, self._kept
        for pair in new if is_large else ():
            for photo in pair:
                self._large_pairs.setdefault(photo, set()).add(pair)
        work = partial(link_photos, self.context.cache, extractor, rectify=is_large, kept=kept, options=self.options)
        jobs = [(self.photos[ref], self.photos[src]) for ref, src in new]
        shards = self.context.map(work, jobs, shard=_size_shards(len(jobs), extractor), label="overlaps")
        found = {link.pair: link for links in shards for link in links}
        merged = [merge_matches(link, self.links[pair]) for pair, link in found.items() if pair in self.links]
        self.links |= found
        self.refit(merged)
