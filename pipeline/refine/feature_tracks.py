"""Inliers of a pair, and what the adjustment takes of the tracks: features of ref, with the frames paired with it."""

from __future__ import annotations

import pickle
from collections.abc import Container, Iterable, Iterator, Mapping, Sequence
from dataclasses import dataclass, field, replace
from pathlib import Path
from typing import TypeVar

import numpy as np
import pyarrow as pa

from epitransfer.pipeline.core.flight import FramePair, numpy_columns
from epitransfer.pipeline.core.geometry.arrays import Floats, Ints
from epitransfer.pipeline.core.geometry.cameras import Camera
from epitransfer.pipeline.core.geometry.epipolar import epipolar_sines
from epitransfer.pipeline.core.geometry.matches import MatchRays
from epitransfer.pipeline.core.geometry.poses import RelativePose
from epitransfer.pipeline.core.geometry.tracks import SAME_POINT_PX, distinct_pixels, find_tracks

Stored = TypeVar("Stored")


@dataclass(frozen=True, slots=True)
class PairInliers:
    """The inliers of a pair."""

    pair: FramePair
    n_matches: int  # Including outliers
    ref_px: Floats  # (n, 2)
    src_px: Floats  # (n, 2)
    rays: MatchRays
    focal_px: float  # Of src, to convert angles to pixels
    covariance_px2: Floats  # (n, 3) uu, uv, vv of src_px
    track: Ints = field(default_factory=lambda: np.zeros(0, np.int64))  # (n,) in the flight; empty if not known yet

    def __len__(self) -> int:
        return len(self.ref_px)

    @classmethod
    def from_table(cls, pair: FramePair, matches: pa.Table, cameras: Mapping[str, Camera]) -> PairInliers:
        """From a pair's rows of `matches` and the cameras by frame."""
        kept = matches.filter(matches.column("inlier"))
        ref_px, src_px = numpy_columns(kept, ("ref_u", "ref_v")), numpy_columns(kept, ("src_u", "src_v"))
        covariance = numpy_columns(kept, ("cov_uu", "cov_uv", "cov_vv"))
        return cls.from_pixels(pair, matches.num_rows, ref_px, src_px, covariance, cameras)

    @classmethod
    def from_pixels(
        cls,
        pair: FramePair,
        n_matches: int,
        ref_px: Floats,
        src_px: Floats,
        covariance: Floats,
        cameras: Mapping[str, Camera],
    ) -> PairInliers:
        """From the inliers' pixels and the cameras by frame."""
        ref, src = cameras[pair.ref], cameras[pair.src]
        rays = MatchRays.from_pixels(ref_px, src_px, ref, src, covariance)
        # The lens that guided the matching may have rays in corners where this one has none.
        known = np.flatnonzero(np.isfinite(rays.ref[:, 0] + rays.src[:, 0]))
        found = cls(pair, n_matches, ref_px, src_px, rays, src.focal_px, covariance)
        return found if len(known) == len(found) else found.take(known)

    def take(self, rows: Ints) -> PairInliers:
        """Some of the matches."""
        return replace(
            self,
            ref_px=self.ref_px[rows],
            src_px=self.src_px[rows],
            rays=self.rays.take(rows),
            covariance_px2=self.covariance_px2[rows],
            track=self.track[rows] if len(self.track) else self.track,
        )

    def without_matches(self) -> PairInliers:
        """The pair alone."""
        return self.take(np.empty(0, np.int64))

    def without_rays(self) -> PairInliers:
        """The pixels, which are enough for tracks; the rays take most of the memory."""
        return replace(self, rays=self.rays.take(np.empty(0, np.int64)))

    def residuals_px(self, pose: RelativePose) -> Floats:
        """(n,) absolute epipolar residuals under a pose, in pixels of src."""
        return np.abs(epipolar_sines(self.rays.ref, self.rays.src @ pose.rotation, pose.centre)) * self.focal_px


def grid_cells(pixels: Floats, cells: tuple[int, int]) -> Ints:
    """(n,) cell of each pixel (n, 2) in a grid over their bounding box."""
    u, v = (
        np.minimum(((at - at.min()) / max(np.ptp(at), 1e-9) * count).astype(np.int64), count - 1)
        for at, count in zip(pixels.T, cells, strict=True)
    )
    return u * cells[1] + v


# Per ref frame. 200 well distributed tracks determine a pose to 0.01 px; more only cost time.
# With fewer, the scale of the initial poses drifts along a strip that no positions hold.
MAX_TRACKS = 200
# Fewer long tracks are enough: those with 3.5 x MAX_TRACKS observations together, but at least half of MAX_TRACKS.
_OBSERVATIONS = 3.5
# Each pair has at least an eighth of MAX_TRACKS.
_PAIR_SHARE = 8
# Tracks and tie points are spread over the cells of this grid in an image.
IMAGE_CELLS = (12, 9)
_GOLDEN = 0.618034
# Error of moving a match to the feature beside it, as a share of the distance.
_MOVE_SIGMA = 0.05
# A track may return to a photo by two connections.
_LONGEST_MOVE_PX = 2.0 * SAME_POINT_PX
# For an affine map of the image.
_LEAST_LINKS = 12


@dataclass(frozen=True, slots=True)
class FeatureTracks:
    """The feature tracks of one ref frame."""

    frames: Ints  # (k + 1,) indices of ref and its src frames
    ref_px: Floats  # (n, 2)
    track: Ints  # (m,) track of each observation
    frame_index: Ints  # (m,) index of its src frame in `frames`, from 1
    src_px: Floats  # (m, 2)
    sqrt_information: Floats  # (m, 2, 2) lower triangular W; W^T W is the inverse covariance of src_px

    @property
    def src_frames(self) -> Ints:
        """(m,) index of the src frame of each observation."""
        return self.frames[self.frame_index]


def load_stored(stored: Stored | Path) -> Stored:
    """An object in memory, or the one in a pickle file, which must be our own."""
    if isinstance(stored, Path):
        found: Stored = pickle.loads(stored.read_bytes())  # noqa: S301 - our own file
        return found
    return stored


@dataclass(frozen=True, slots=True)
class TrackShard:
    """The feature tracks of some ref frames, in memory or in a file."""

    frames: Sequence[Ints]  # `FeatureTracks.frames` of each
    tracks: Sequence[FeatureTracks] | Path
    is_wide: bool = False  # Whether they come from the pairs of the orientation that `match` lacks

    @classmethod
    def of(cls, tracks: Sequence[FeatureTracks], file: Path | None = None) -> TrackShard:
        """Keeps the tracks in memory, or writes them to a file, which only this version can read."""
        if file is not None:
            file.write_bytes(pickle.dumps(tracks))
        return cls([one.frames for one in tracks], file or tracks)

    def load(self) -> Sequence[FeatureTracks]:
        """The tracks."""
        return load_stored(self.tracks)


def tracks_by_ref(
    matched: Iterable[PairInliers], frames: Iterable[str], refs: Container[str] | None = None
) -> list[FeatureTracks]:
    """Builds the tracks of each frame that is the ref of a pair; the order of all frames defines their indices.

    Where a frame is also the src of other pairs, their matches continue its tracks. So neighbouring pairs see the same
    points and get the same scale. With `refs`, only these frames get tracks; this needs all pairs of theirs, and those
    whose ref is the src of one.
    """
    number, pairs = {name: i for i, name in enumerate(frames)}, [some for some in matched if len(some)]
    if not all(len(some.track) for some in pairs):
        pairs = with_tracks(pairs, find_tracks(*stack_matches(pairs, number)))
    by_ref: dict[str, list[PairInliers]] = {}
    for some in pairs:
        by_ref.setdefault(some.pair.ref, []).append(some)
    out: dict[str, list[PairInliers]] = {ref: [] for ref in by_ref if refs is None or ref in refs}
    near = [some for of_ref in by_ref.values() for some in of_ref if some.pair.ref in out or some.pair.src in out]
    for some, continued_px in zip(near, _continuations(near, by_ref), strict=True):
        ref, src = some.pair.ref, some.pair.src
        rows, reverse = _reverse_matches(some, continued_px)
        if ref in out:
            # Both directions show the same match: each counts half.
            covariance = some.covariance_px2.copy()
            covariance[rows] *= 2.0
            out[ref].append(replace(some, covariance_px2=covariance))
        if src in out and len(reverse):
            out[src].append(reverse)
    return [build_tracks(of_ref, number) for of_ref in out.values()]


def stack_matches(pairs: Sequence[PairInliers], number: Mapping[str, int]) -> tuple[Ints, Floats, Floats]:
    """The indices of ref and src, the pixels in ref, and those in src of all matches, each (n, 2)."""
    frames = np.array([(number[some.pair.ref], number[some.pair.src]) for some in pairs], np.int64).reshape(-1, 2)
    return (
        np.repeat(frames, [len(some) for some in pairs], axis=0),
        np.concatenate([np.zeros((0, 2)), *(some.ref_px for some in pairs)]),
        np.concatenate([np.zeros((0, 2)), *(some.src_px for some in pairs)]),
    )


def with_tracks(pairs: Sequence[PairInliers], track: Ints) -> list[PairInliers]:
    """The pairs with tracks (n,) in the order of `stack_matches`."""
    ends = np.cumsum([len(some) for some in pairs])
    return [replace(some, track=track[end - len(some) : end]) for some, end in zip(pairs, ends, strict=True)]


def _continuations(pairs: Sequence[PairInliers], by_ref: Mapping[str, Sequence[PairInliers]]) -> Iterator[Floats]:
    """For each pair, (n, 2) the features of src in which the tracks of its matches go on; NaN where they end."""
    features = {}
    for src in {some.pair.src for some in pairs} & by_ref.keys():
        tracks, first = np.unique(np.concatenate([some.track for some in by_ref[src]]), return_index=True)
        features[src] = tracks, np.concatenate([some.ref_px for some in by_ref[src]]).take(first, 0)
    for some in pairs:
        continued_px = np.full_like(some.src_px, np.nan)
        if some.pair.src in features:
            tracks, pixels = features[some.pair.src]
            rows = np.minimum(np.searchsorted(tracks, some.track), len(tracks) - 1)
            across, down = (pixels.take(rows, 0) - some.src_px).T
            same = (tracks[rows] == some.track) & (across**2 + down**2 < _LONGEST_MOVE_PX**2)
            continued_px[same] = pixels[rows[same]]
        yield continued_px


def _reverse_matches(matched: PairInliers, continued_px: Floats) -> tuple[Ints, PairInliers]:
    """The matches from src to ref that begin at features of src, with the rows that they come from."""
    rows = np.flatnonzero(np.isfinite(continued_px[:, 0]))
    if len(rows) < _LEAST_LINKS:
        return rows[:0], matched.without_matches()
    src_px, ref_px = matched.src_px.take(rows, 0), matched.ref_px.take(rows, 0)
    at = continued_px.take(rows, 0)
    moved_px2 = (_MOVE_SIGMA * (at - src_px)) ** 2 @ np.array([[1.0, 0.0, 1.0]] * 2)
    # The features are about a pixel away, so one affine map for the whole image is accurate enough.
    affine = np.linalg.lstsq(np.column_stack([src_px, np.ones(len(rows))]), ref_px, rcond=None)[0][:2].T
    (a, b), (c, d) = affine
    spread = np.array([(a * a, a * c, c * c), (2.0 * a * b, a * d + b * c, 2.0 * c * d), (b * b, b * d, d * d)])
    return rows, replace(
        matched.without_rays(),
        pair=FramePair(matched.pair.pair_id, matched.pair.src, matched.pair.ref),
        ref_px=at,
        src_px=ref_px + (at - src_px) @ affine.T,
        covariance_px2=2.0 * (matched.covariance_px2.take(rows, 0) + moved_px2) @ spread,
        track=matched.track[rows],
    )


def build_tracks(matched: Sequence[PairInliers], number: Mapping[str, int], most: int = MAX_TRACKS) -> FeatureTracks:
    """Builds about `most` tracks of one ref frame: evenly distributed, those seen by most frames first."""
    sizes = [len(some) for some in matched]
    ref_px = np.concatenate([some.ref_px for some in matched])
    noise = np.concatenate([some.covariance_px2 for some in matched])
    first, track = distinct_pixels(ref_px)
    pixels = ref_px[first]
    seen = np.bincount(track)
    uncertain = np.bincount(track, noise[:, 0] + noise[:, 2]) / np.maximum(seen, 1)
    kept = _select_evenly(pixels, seen, uncertain, most)
    chosen = np.zeros(len(pixels), np.bool_)
    chosen[kept[: max(most // 2, np.count_nonzero(np.cumsum(seen[kept]) <= _OBSERVATIONS * most))]] = True
    for of_pair in np.split(track, np.cumsum(sizes)[:-1]):
        # A pair with little overlap may be the only tie between two strips.
        if len(of_pair) and np.count_nonzero(chosen[of_pair]) < most // _PAIR_SHARE:
            chosen[of_pair[np.linspace(0, len(of_pair) - 1, most // _PAIR_SHARE).astype(np.int64)]] = True
    kept = np.flatnonzero(chosen)
    place = np.full(len(pixels), -1, np.int64)
    place[kept] = np.arange(len(kept))
    rows = np.flatnonzero(place[track] >= 0)
    frames = np.array([number[matched[0].pair.ref], *(number[some.pair.src] for some in matched)], np.int64)
    return FeatureTracks(
        frames,
        pixels[kept],
        place[track[rows]],
        np.repeat(np.arange(1, len(matched) + 1), sizes)[rows],
        np.concatenate([some.src_px for some in matched])[rows],
        _sqrt_information(noise[rows]),
    )


def _select_evenly(pixels: Floats, seen: Ints, uncertain: Floats, most: int) -> Ints:
    """Rows of the best pixel of each image cell, then of the second best, and so on."""
    cell = grid_cells(pixels, IMAGE_CELLS)
    order = np.lexsort((uncertain, -seen, cell))
    starts = np.searchsorted(cell[order], cell[order])
    rank = np.arange(len(order)) - starts
    # A last round that does not reach every cell still covers the whole image.
    return order[np.argsort(rank + cell[order] * _GOLDEN % 1.0)[:most]]


def _sqrt_information(noise: Floats) -> Floats:
    """(m, 2, 2) W with W^T W = C^-1 for covariances xx, xy, yy (m, 3)."""
    xx, xy, yy = noise.T
    out = np.zeros((len(noise), 2, 2))
    # C^-1 = W^T W with W lower triangular: the Cholesky factor of C, inverted.
    rest = np.sqrt(np.maximum(yy - xy * xy / xx, 1e-24))
    out[:, 0, 0] = 1.0 / np.sqrt(xx)
    out[:, 1, 0] = -xy / (xx * rest)
    out[:, 1, 1] = 1.0 / rest
    return out
