"""Plans each depth map: which parts of its view are searched, in which other views, and whose maps it needs.

The *rank* of a view at a place is the number of other views that show this place larger, and from the same side.
Searching only up to some rank gives each place that many maps, however much the photos overlap.
"""

from __future__ import annotations

from collections.abc import Collection, Iterator, Mapping
from dataclasses import dataclass

import numpy as np
from scipy.cluster.hierarchy import DisjointSet
from scipy.spatial import cKDTree

from epitransfer.pipeline.core.geometry.arrays import Bools, Floats, Ints, Singles
from epitransfer.pipeline.products.stereo.options import DENSE_OPTIONS, DenseOptions
from epitransfer.pipeline.products.stereo.views import PinholeView, grid_pixels

# Views that are compared with each one.
_CANDIDATES = 200
# Places along each side of a view.
_NODES = 14


@dataclass(frozen=True, slots=True)
class ViewPlan:
    """How the depth map of a frame is made."""

    frame_id: str
    seeds: Floats  # (n, 3) sparse points that it sees, ENU
    partners: tuple[str, ...]  # The frames with which it shares them
    sources: tuple[str, ...]  # The frames to search in
    neighbours: tuple[str, ...]  # The frames to compare the map with; first the sources
    ranks: Singles | None = None  # At the `grid_pixels` of the view, row by row; None if all of it is searched
    lenders: tuple[str, ...] = ()  # The frames from whose maps the rest is drawn


def plan_views(
    views: Mapping[str, PinholeView],
    seeds: Mapping[tuple[str, str], Floats],
    enough: float = np.inf,
    options: DenseOptions = DENSE_OPTIONS,
) -> Iterator[ViewPlan]:
    """Plans the views from the sparse points (n, 3) of pairs; views that no chain of pairs connects never meet.

    `enough` is the number of maps of a smooth place. By default, all views are searched whole.
    """
    names, parts = list(views), DisjointSet(views)
    shared: dict[str, dict[str, Floats]] = {name: {} for name in names}
    for (ref, src), points in seeds.items():
        shared[ref][src] = shared[src][ref] = points
        parts.merge(ref, src)
    seen = {name: np.concatenate(list(shared[name].values())) for name in names}
    ahead = {name: points[views[name].project(points)[1] > 0.0] for name, points in seen.items()}
    nodes = {name: _place_nodes(views[name], ahead[name]) for name in names}
    # Similar views stand at the same place and look at the same place.
    places = np.array([[*views[name].pose.centre, *np.median(seen[name], axis=0)] for name in names])
    nearest = dict(zip(names, np.asarray(cKDTree(places).query(places, min(_CANDIDATES, len(names)))[1]), strict=True))

    def measure(name: str) -> _Overlaps:
        others = {*shared[name], *(names[k] for k in nearest[name] if parts.connected(name, names[k]))} - {name}
        return _Overlaps.measure(views[name], {other: views[other] for other in sorted(others)}, nodes[name])

    ranks = {name: _rank(views[name], measure(name), enough, options) for name in names}
    deepest = options.finished_maps + options.rough_maps
    searched = {name: _estimate_chance(one, enough, deepest) for name, one in ranks.items()}
    finished = {name: _estimate_chance(one, options.finished_maps, deepest) for name, one in ranks.items()}
    for name in names:
        overlaps, is_partial = measure(name), ranks[name].any()
        sources = _choose_sources(overlaps, shared[name], options)
        # The nearest cameras decide which view gives a point.
        checks = overlaps.look_up(searched) / (1.0 + overlaps.parallax_rad / options.best_parallax_rad)
        neighbours = overlaps.name(_cover(checks[:, finished[name] > 0.0], sources, options.most_neighbours))
        # The power leaves little worth to a view that finishes a place only if it is rough.
        lends = overlaps.look_up(finished) ** 4 * (finished[name] < 1.0)
        lenders = _cover(lends, [], options.most_lenders) if is_partial else []
        nearer = _nearer_points(views[name], ahead[name], np.concatenate([seen[one] for one in neighbours]))
        yield ViewPlan(
            name,
            np.concatenate([ahead[name], nearer]),
            tuple(shared[name]),
            overlaps.name(sources),
            neighbours,
            ranks[name].reshape(_NODES, _NODES) if is_partial else None,
            overlaps.name(lenders),
        )


def _estimate_chance(ranks: Singles, surely: float, deepest: float) -> Floats:
    """That a view gets depths at some places. Between both ranks, this depends on their roughness."""
    return np.where(ranks < surely, 1.0, 0.5 * (ranks < deepest))


def _place_nodes(view: PinholeView, seeds: Floats) -> Floats:
    """(places, 3) a grid all over a view, at the depths of the nearest sparse points."""
    pixels, depth_m = view.project(seeds)
    nodes = grid_pixels(view.pinhole, _NODES)
    return view.points(nodes, depth_m[cKDTree(pixels).query(nodes)[1]])


@dataclass(frozen=True, slots=True)
class _Overlaps:
    """How other views see a grid of places all over one view; arrays are (views, places)."""

    names: list[str]
    visible: Bools
    nodes: Ints  # The nearest place of their own grid
    parallax_rad: Floats
    zoom: Floats  # The size of a place in them, over that in this view

    @classmethod
    def measure(cls, ref: PinholeView, others: Mapping[str, PinholeView], points: Floats) -> _Overlaps:
        rays = points - np.array([view.pose.centre for view in (ref, *others.values())])[:, None]
        x, y, z = np.moveaxis(rays[1:] @ np.array([view.pose.rotation for view in others.values()]), 2, 0)
        lenses = (view.pinhole for view in others.values())
        focal, cx, cy, width, height = np.array([(c.fx, c.cx, c.cy, c.width, c.height) for c in lenses]).T[..., None]
        scale = focal / np.where(z > 0.0, z, np.nan)
        shares = np.array([(x * scale + cx + 0.5) / width, (y * scale + cy + 0.5) / height])
        visible = np.all((shares >= 0.0) & (shares <= 1.0), axis=0)
        column, row = np.rint((_NODES - 1) * np.where(visible, shares, 0.0)).astype(np.int64)
        range_m = np.linalg.norm(rays, axis=2)
        cosine = np.sum(rays[1:] * rays[0], axis=2) / (range_m[1:] * range_m[0])
        zoom = focal / ref.pinhole.fx * range_m[0] / range_m[1:]
        return cls(list(others), visible, row * _NODES + column, np.arccos(np.clip(cosine, -1.0, 1.0)), zoom)

    def look_up(self, values: Mapping[str, Floats]) -> Floats:
        """What the views have at these places, from their values on their own grids; 0 outside them."""
        return self.visible * np.take_along_axis(np.array([values[name] for name in self.names]), self.nodes, axis=1)

    def name(self, rows: list[int]) -> tuple[str, ...]:
        return tuple(self.names[k] for k in rows)


def _rank(view: PinholeView, overlaps: _Overlaps, enough: float, options: DenseOptions) -> Singles:
    """(places,) the ranks of a view; 0 everywhere if all of it is searched."""
    is_finer = overlaps.visible & (overlaps.zoom > 1.0) & (overlaps.parallax_rad < options.same_side_rad)
    ranks = is_finer.sum(axis=0, dtype=np.float32)
    # No other map can tell a view where its sky is.
    is_whole = view.shows_horizon(np.array([0.0, 0.0, 1.0])) or np.mean(ranks < enough) >= options.whole_share
    return np.zeros_like(ranks) if is_whole else ranks


def _nearer_points(view: PinholeView, own: Floats, others: Floats) -> Floats:
    """Some points of other views in front of all its own: the pairs of a view may have missed a whole tower."""
    (pixels, depth_m), nearest_m = view.project(others), np.quantile(view.project(own)[1], 0.01)
    found = others[view.pinhole.contains(pixels) & (depth_m < 0.8 * nearest_m) & (depth_m > 0.3 * nearest_m)]
    # A thirtieth of its own points widens the search, but does not tilt its plane.
    return found[:: max(30 * len(found) // len(own), 3)]


def _choose_sources(overlaps: _Overlaps, partners: Collection[str], options: DenseOptions) -> list[int]:
    """Views such that each part of this one has some with good parallax."""
    names, visible, parallax = overlaps.names, overlaps.visible, overlaps.parallax_rad / options.best_parallax_rad
    worth = visible * np.minimum(overlaps.zoom, 1.0 / overlaps.zoom) ** 2 * 2.0 * parallax / (1.0 + parallax**2)
    worth *= np.array([[1.0 if name in partners else options.unproven_worth] for name in names])
    worth[parallax.max(axis=1) * options.best_parallax_rad < options.same_place_rad] = 0.0
    sources = _cover(worth, [], options.most_sources) or [names.index(min(partners))]
    before = np.cumsum([0.0, *visible[sources].mean(axis=1)])[:-1]
    return [k for k, cover in zip(sources, before, strict=True) if cover < options.most_cover]


def _cover(worth: Floats, given: list[int], count: int) -> list[int]:
    """Rows of `worth` (views, places), best first; a place that is well covered gains little from another view."""
    chosen, covered = list(given), worth[given].sum(axis=0) + 0.1
    rows = np.setdiff1d(np.flatnonzero(worth.any(axis=1)), given)
    left = worth[rows].astype(np.float32)
    for _ in range(min(count - len(given), len(rows))):
        best = np.log1p(left / covered.astype(np.float32)).sum(axis=1).argmax()
        chosen.append(int(rows[best]))
        covered += left[best]
        left[best] = 0.0
    return chosen
