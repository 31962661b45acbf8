"""Chooses the views that get a depth map, those in which each is searched, and those whose maps check its own."""

from __future__ import annotations

from collections.abc import Collection, Iterator, Mapping
from dataclasses import dataclass

import numpy as np
from scipy.cluster.hierarchy import DisjointSet
from scipy.spatial import cKDTree

from pipeline.geometry.arrays import Bools, Floats
from pipeline.stereo.views import PinholeView, grid_pixels

_CANDIDATES, _NODES = 32, 14
_MOST_SOURCES, _MOST_NEIGHBOURS = 6, 14
# The sources together cover the view up to about this number of times; the time of the search grows with it.
_MOST_COVER = 3.3
# More parallax is more accurate, but trees and walls then look different in both views.
_BEST_PARALLAX_RAD = np.radians(6.5)
# A photo from the same place, as after a turn on the spot, would support any depth.
_SAME_PLACE_RAD = np.radians(0.5)
# A view without sparse matches in common may have other light, or a pose that fits less well.
_UNPROVEN = 0.75
# A view stands in for another at a place that it sees from within this angle, and at least this large.
_SAME_SIDE_RAD, _SAME_SIZE = np.radians(45.0), 0.8
# The share of a view that may lack enough stand-ins.
_SPARED = 0.05


@dataclass(frozen=True, slots=True)
class ViewPlan:
    """How the depth map of a frame is made."""

    frame_id: str
    seeds: Floats  # (n, 3) sparse points that it sees, ENU
    partners: tuple[str, ...]  # The frames with which it shares them
    sources: tuple[str, ...]  # The frames to search in
    neighbours: tuple[str, ...]  # The frames to compare the map with; first those of the sources that have a map


def plan_views(
    views: Mapping[str, PinholeView], seeds: Mapping[tuple[str, str], Floats], enough: float = np.inf
) -> Iterator[ViewPlan]:
    """Plans the views from the sparse points (n, 3) of pairs; views that no chain of pairs connects never meet.

    A view gets no plan if `enough` others show each of its places as well.
    """
    names, parts = list(views), DisjointSet(views)
    shared: dict[str, dict[str, Floats]] = {name: {} for name in names}
    for (ref, src), points in seeds.items():
        shared[ref][src] = shared[src][ref] = points
        parts.merge(ref, src)
    seen = {name: np.concatenate(list(shared[name].values())) for name in names}
    # Similar views stand at the same place and look at the same place.
    places = np.array([[*views[name].pose.centre, *np.median(seen[name], axis=0)] for name in names])
    nearest = np.asarray(cKDTree(places).query(places, min(_CANDIDATES, len(names)))[1])
    overlaps, ahead = {}, {name: points[views[name].project(points)[1] > 0.0] for name, points in seen.items()}
    for name, near in zip(names, nearest, strict=True):
        others = {*shared[name], *(names[k] for k in near if parts.connected(name, names[k]))} - {name}
        overlaps[name] = _Overlaps.measure(views[name], {other: views[other] for other in sorted(others)}, ahead[name])
    mapped = _thin_out(overlaps, enough)
    for name in filter(mapped.__contains__, names):
        chosen = _choose(overlaps[name], shared[name], mapped)
        nearer = _nearer_points(views[name], ahead[name], np.concatenate([seen[one] for one in chosen[1] or chosen[0]]))
        yield ViewPlan(name, np.concatenate([ahead[name], nearer]), tuple(shared[name]), *chosen)


@dataclass(frozen=True, slots=True)
class _Overlaps:
    """How other views see a grid of places all over one view; arrays are (views, places)."""

    names: list[str]
    visible: Bools
    parallax_rad: Floats
    zoom: Floats  # The size of a place in them, over that in this view

    @classmethod
    def measure(cls, ref: PinholeView, others: Mapping[str, PinholeView], seeds: Floats) -> _Overlaps:
        pixels, depth_m = ref.project(seeds)
        nodes = grid_pixels(ref.pinhole, _NODES)
        points = ref.points(nodes, depth_m[cKDTree(pixels).query(nodes)[1]])
        visible = np.array([view.pinhole.contains(view.project(points)[0]) for view in others.values()])
        rays = points - np.array([view.pose.centre for view in (ref, *others.values())])[:, None]
        range_m = np.linalg.norm(rays, axis=2)
        cosine = np.sum(rays[1:] * rays[0], axis=2) / (range_m[1:] * range_m[0])
        zoom = np.array([[view.pinhole.fx / ref.pinhole.fx] for view in others.values()]) * range_m[0] / range_m[1:]
        return cls(list(others), visible, np.arccos(np.clip(cosine, -1.0, 1.0)), zoom)


def _thin_out(overlaps: Mapping[str, _Overlaps], enough: float) -> set[str]:
    """The views that remain after all that can be spared are left out, the best covered first."""
    stand_ins = {
        name: dict(
            zip(one.names, one.visible & (one.parallax_rad < _SAME_SIDE_RAD) & (one.zoom > _SAME_SIZE), strict=True)
        )
        for name, one in overlaps.items()
    }
    counts = {name: np.sum(list(rows.values()), axis=0) for name, rows in stand_ins.items()}
    served: dict[str, list[str]] = {name: [] for name in overlaps}
    for name, one in overlaps.items():
        for other in one.names:
            served[other].append(name)
    kept = set(overlaps)
    for name in sorted(overlaps, key=lambda name: -np.quantile(counts[name], _SPARED)):
        after = {other: counts[other] - stand_ins[other][name] for other in served[name]}
        left_out = counts[name], *(count for other, count in after.items() if other not in kept)
        if all(np.mean(count < enough) <= _SPARED for count in left_out):
            kept.remove(name)
            counts |= after
    return kept


def _nearer_points(view: PinholeView, own: Floats, others: Floats) -> Floats:
    """Some points of other views in front of all its own: the pairs of a view may have missed a whole tower."""
    (pixels, depth_m), nearest_m = view.project(others), np.quantile(view.project(own)[1], 0.01)
    found = others[view.pinhole.contains(pixels) & (depth_m < 0.8 * nearest_m) & (depth_m > 0.3 * nearest_m)]
    # A thirtieth of its own points widens the search, but does not tilt its plane.
    return found[:: max(30 * len(found) // len(own), 3)]


def _choose(overlaps: _Overlaps, partners: Collection[str], mapped: Collection[str]) -> tuple[tuple[str, ...], ...]:
    """Sources, and neighbours among the `mapped` views, such that each part of the view has some."""
    names, visible, parallax = overlaps.names, overlaps.visible, overlaps.parallax_rad / _BEST_PARALLAX_RAD
    worth = visible * np.minimum(overlaps.zoom, 1.0 / overlaps.zoom) ** 2 * 2.0 * parallax / (1.0 + parallax**2)
    worth *= np.array([[1.0 if name in partners else _UNPROVEN] for name in names])
    worth[parallax.max(axis=1) * _BEST_PARALLAX_RAD < _SAME_PLACE_RAD] = 0.0
    sources = _cover(worth, [], _MOST_SOURCES) or [names.index(min(partners))]
    before = np.cumsum([0.0, *visible[sources].mean(axis=1)])[:-1]
    sources = [k for k, cover in zip(sources, before, strict=True) if cover < _MOST_COVER]
    # The nearest cameras decide which view gives a point.
    has_map = np.array([name in mapped for name in names])
    given = [k for k in sources if has_map[k]]
    neighbours = _cover(visible * has_map[:, None] / (1.0 + parallax), given, _MOST_NEIGHBOURS)
    return tuple(names[k] for k in sources), tuple(names[k] for k in neighbours)


def _cover(worth: Floats, given: list[int], count: int) -> list[int]:
    """Rows of `worth` (views, places), best first; a place that is well covered gains little from another view."""
    chosen = list(given)
    while len(chosen) < count:
        covered = worth[chosen].sum(axis=0) + 0.1
        gain = np.log1p(worth / covered).sum(axis=1)
        gain[chosen] = 0.0
        if gain.max() <= 0.0:
            break
        chosen.append(int(gain.argmax()))
    return chosen
