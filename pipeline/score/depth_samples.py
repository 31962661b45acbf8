"""Depths at the pixels that are compared: those of the matches, or those of the reference."""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from dataclasses import dataclass, field, fields, replace
from functools import cached_property
from pathlib import Path

import numpy as np
import pyarrow as pa
import pyarrow.compute as pc

from epitransfer.pipeline.core.errors import InputError
from epitransfer.pipeline.core.files.tables import open_dataset, table_errors
from epitransfer.pipeline.core.flight import Flight, FramePair
from epitransfer.pipeline.core.geometry.arrays import AnyArray, Bools, Floats, Ints
from epitransfer.pipeline.core.geometry.matches import MatchRays, SeenLens
from epitransfer.pipeline.core.geometry.poses import RelativePose
from epitransfer.pipeline.core.geometry.transfer import VirtualView
from epitransfer.pipeline.depth.estimation import DepthLimits, MethodDepths, VirtualBaseline, estimate_depths
from epitransfer.pipeline.inputs.images.reading import read_colour, read_grey
from epitransfer.pipeline.match.flow_matcher import DenseMatcher
from epitransfer.pipeline.match.matcher import PairImage, SearchLimits
from epitransfer.pipeline.match.matcher_factory import MatcherOptions
from epitransfer.pipeline.match.pair_matching import match_pair
from epitransfer.pipeline.score.metrics import has_depth
from epitransfer.pipeline.score.reference import FrameReference, FrameView, MapArea


@dataclass(frozen=True, slots=True)
class DepthSamples:
    """Depths of the same matches by several methods."""

    methods: tuple[str, ...]  # (m,) names, in order
    pair_id: AnyArray  # (n,) pair of each match
    frame_id: AnyArray  # (n,) ref frame of each match
    pixels: Floats  # (n, 2) u, v in the original ref image
    parallax_deg: Floats  # (n,) angle between the two rays
    depth_m: Floats  # (n, m) depths; NaN for none
    sigma_m: Floats  # (n, m) predicted sigmas; NaN for none
    kept: Bools  # (n, m) whether the method keeps the depth
    # (n, m) parts of the sigmas: without the scale that all depths share, and that of the pixels; NaN if unknown
    own_sigma_m: Floats = field(default_factory=lambda: np.zeros(0))
    pixel_sigma_m: Floats = field(default_factory=lambda: np.zeros(0))

    def __post_init__(self) -> None:
        for name in ("own_sigma_m", "pixel_sigma_m"):
            if getattr(self, name).ndim == 1:
                object.__setattr__(self, name, np.full(self.sigma_m.shape, np.nan))

    @staticmethod
    def empty(methods: tuple[str, ...]) -> DepthSamples:
        """No samples."""
        nobody, values = np.zeros(0, object), np.zeros((0, len(methods)))
        return DepthSamples(
            methods, nobody, nobody, np.zeros((0, 2)), np.zeros(0), values, values, np.zeros(values.shape, np.bool_)
        )

    @staticmethod
    def concatenate(parts: Sequence[DepthSamples]) -> DepthSamples:
        """The samples of at least one part; all parts have the same methods."""
        columns = (np.concatenate([getattr(part, name) for part in parts]) for name in _PER_MATCH)
        return DepthSamples(parts[0].methods, *columns)

    def with_methods(self, names: tuple[str, ...], depth_m: Floats) -> DepthSamples:
        """The same samples with depths (n, m) of m further methods, which have no sigma and keep every depth."""
        unknown = np.full(depth_m.shape, np.nan)
        return replace(
            self,
            methods=(*self.methods, *names),
            depth_m=np.concatenate([self.depth_m, depth_m], axis=1),
            sigma_m=np.hstack([self.sigma_m, unknown]),
            own_sigma_m=np.hstack([self.own_sigma_m, unknown]),
            pixel_sigma_m=np.hstack([self.pixel_sigma_m, unknown]),
            kept=np.concatenate([self.kept, has_depth(depth_m, np.ones(depth_m.shape, np.bool_))], axis=1),
        )

    def with_own_sigmas(self, shared_sigma: float) -> DepthSamples:
        """Derives the unknown `own_sigma_m` from the sigma of the scale that all depths share."""
        with np.errstate(invalid="ignore", over="ignore"):
            derived_m = np.fmax(np.sqrt(self.sigma_m**2 - (shared_sigma * self.depth_m) ** 2), self.pixel_sigma_m)
        return replace(self, own_sigma_m=np.where(np.isnan(self.own_sigma_m), derived_m, self.own_sigma_m))

    def for_frame(self, frame: FrameView, seen: FrameReference) -> DepthSamples:
        """The samples of one frame."""
        del seen
        return self.select(np.flatnonzero(self.frame_id == frame.frame_id))

    def select(self, rows: AnyArray) -> DepthSamples:
        """The samples of some rows."""
        return DepthSamples(self.methods, *(getattr(self, name)[rows] for name in _PER_MATCH))


_SIGMA_PARTS = ("sigma_own_m", "sigma_pixel_m")  # columns that earlier versions lack
_PER_MATCH = tuple(field.name for field in fields(DepthSamples) if field.name != "methods")


def align_methods(depths: pa.Table, methods: tuple[str, ...]) -> DepthSamples:
    """One sample per match, from the rows of `depths` of complete pairs, which have the same order for every method."""
    (pair, pair_names), (frame, frame_names), (method, method_names) = (
        (np.asarray(column.indices.to_numpy(), np.int64), column.dictionary.to_pylist())
        for column in (
            pc.dictionary_encode(depths[name].combine_chunks()) for name in ("pair_id", "frame_id", "method")
        )
    )
    column = np.array([methods.index(name) for name in method_names], np.int64)[method]
    group = pair * len(methods) + column
    counts = np.bincount(group, minlength=len(pair_names) * len(methods))
    by_pair = counts.reshape(-1, len(methods))
    if np.any(uneven := np.any(by_pair != by_pair[:, :1], axis=1)):
        raise _misaligned(pair_names[int(np.argmax(uneven))])
    match = np.empty(len(pair), np.int64)
    # A stable sort keeps the order of the matches.
    match[np.argsort(group, kind="stable")] = np.arange(len(pair)) - np.repeat(np.cumsum(counts) - counts, counts)
    # The row of each match and method.
    row = np.empty((len(pair) // len(methods), len(methods)), np.int64)
    row[(np.cumsum(by_pair[:, 0]) - by_pair[:, 0])[pair] + match, column] = np.arange(len(pair))

    def values(name: str) -> Floats:
        if name in _SIGMA_PARTS and name not in depths.column_names:
            return np.full(row.shape, np.nan)
        return np.asarray(depths[name].to_numpy(), np.float64)[row]

    pixels = np.stack([values("u"), values("v")], axis=-1)
    if np.any(differs := np.any(pixels != pixels[:, :1], axis=(1, 2))):
        raise _misaligned(pair_names[int(pair[row[differs][0, 0]])])
    depth, last = values("depth_m"), row[:, -1]
    return DepthSamples(
        methods,
        np.asarray(pair_names, object)[pair[last]],
        np.asarray(frame_names, object)[frame[last]],
        pixels[:, 0],
        values("parallax_deg")[:, -1],
        depth,
        values("sigma_depth_m"),
        has_depth(depth, np.asarray(depths["kept"].to_numpy(), np.bool_)[row]),
        *map(values, _SIGMA_PARTS),
    )


def _misaligned(pair_id: str) -> InputError:
    return InputError(
        "E-SCORE-01", "the depths are damaged: the methods do not have the same pixels", where=f"depths, {pair_id}",
        expected="one row per match and method, in the order of the matches",
        hint="write the depths again: epitransfer run --out RUN --from depth",
    )  # fmt: skip


_COLUMNS = ["pair_id", "frame_id", "u", "v", "method", "depth_m", "sigma_depth_m", "parallax_deg", "kept"]


@dataclass(frozen=True, slots=True)
class MatchSampleSource:
    """The delivered depths, at the pixels of the matches."""

    depths: Path  # folder of the dataset `depths`
    methods: tuple[str, ...]  # those that are read, the published one first

    def for_frames(self, frames: Sequence[FrameView]) -> DepthSamples:
        """Reads the samples of some frames."""
        ids = pa.array([frame.frame_id for frame in frames])
        is_wanted = pc.field("frame_id").isin(ids) & pc.field("method").isin(self.methods)
        with table_errors(self.depths, "depths"):
            dataset = open_dataset(self.depths)
            parts = [name for name in _SIGMA_PARTS if name in dataset.schema.names]
            rows = dataset.to_table(columns=[*_COLUMNS, *parts], filter=is_wanted)
        return align_methods(rows, self.methods)


def evenly_spaced_rows(count: int, most: int) -> Ints:
    """At most `most` of `count` rows, evenly spaced, including the first and the last."""
    return np.unique(np.linspace(0.0, count - 1.0, min(count, most)).round().astype(np.int64))


def distinct_values(path: Path, table: str, column: str, where: pc.Expression | None = None) -> set[str]:
    """The values of a column of a dataset, read piece by piece."""
    values: set[str] = set()
    with table_errors(path, table):
        for batch in open_dataset(path).to_batches(columns=[column], filter=where):
            values.update(pc.unique(batch.column(column)).to_pylist())
    return values


@dataclass(frozen=True, slots=True)
class DepthOptions:
    """Settings for the depths, as in the run."""

    methods: tuple[str, ...]
    view: VirtualView
    virtual_baseline_m: VirtualBaseline
    limits: DepthLimits
    max_range_m: float = np.inf  # for `sensitivity`: larger depths are set to this distance

    def estimate(self, method: str, rays: MatchRays, pose: RelativePose, median_error_rad: float) -> MethodDepths:
        """The depths of a pair's matches by one method; `median_error_rad` is the median epipolar error of the pair."""
        limits = replace(self.limits, median_epipolar_error_rad=median_error_rad)
        return estimate_depths(method, self.view, self.virtual_baseline_m, rays, pose, limits)


# Largest number of pixels per frame for dense depths.
_DENSE_PIXELS = 2000


def _asked_pixels(seen: FrameReference) -> Floats:
    return seen.pixels[:: max(1, -(-len(seen.pixels) // _DENSE_PIXELS))]


@dataclass(frozen=True, slots=True)
class MapSampleSource:
    """The delivered depth maps, at the pixels of the reference."""

    maps: Path  # their folder
    methods: tuple[str, ...] = ("dense",)

    def for_frames(self, frames: Sequence[FrameView]) -> MapSampleSource:
        """The source itself; it works frame by frame."""
        del frames
        return self

    def for_frame(self, frame: FrameView, seen: FrameReference) -> DepthSamples:
        """The depths in the map of one frame. They belong to no pair, so they have no parallax."""
        from epitransfer.pipeline.depth.depth_files import depth_map_path, sample_depth_map  # noqa: PLC0415 - loads GDAL

        pixels, size = _asked_pixels(seen), (frame.camera.width, frame.camera.height)
        depth_m, sigma_m = sample_depth_map(depth_map_path(self.maps, frame.frame_id), pixels, size)[:, :, None]
        pair, name = (np.full(len(pixels), text, object) for text in ("", frame.frame_id))
        return DepthSamples(self.methods, pair, name, pixels, np.zeros(len(pixels)), depth_m, sigma_m, depth_m > 0.0)


@dataclass(frozen=True)
class DenseSampleSource:
    """Depths of dense matches at the pixels of the reference, matched and estimated as in the run."""

    options: DepthOptions
    flight: Flight  # with refined cameras, poses, pairs and images
    relative_poses: Mapping[str, RelativePose]  # src_from_ref by pair_id
    epipolar_error_px: Mapping[str, float]  # median epipolar error by pair_id
    matcher: MatcherOptions  # "raft" or "dis", with weights and device
    search: SearchLimits

    @property
    def methods(self) -> tuple[str, ...]:
        """Every method, the published one first."""
        return self.options.methods

    def for_frames(self, frames: Sequence[FrameView]) -> DenseSampleSource:
        """The source itself; it works frame by frame."""
        del frames
        return self

    @cached_property
    def _flow(self) -> DenseMatcher:
        built = self.matcher.build([])
        if not isinstance(built, DenseMatcher):
            raise TypeError(self.matcher.name)
        return built

    def for_frame(self, frame: FrameView, seen: FrameReference) -> DepthSamples:
        """Matches the pairs of one frame and estimates their depths."""
        pairs = [pair for pair in self.flight.pairs.values() if pair.ref == frame.frame_id]
        asked = _asked_pixels(seen)
        if not len(asked) or not pairs:
            return DepthSamples.empty(self.methods)
        flow = replace(self._flow, query_px=asked)
        ref = self._image(frame.frame_id)
        return DepthSamples.concatenate([self._of_pair(flow, ref, pair) for pair in pairs])

    def _of_pair(self, flow: DenseMatcher, ref: PairImage, pair: FramePair) -> DepthSamples:
        src, pose = self._image(pair.src), self.relative_poses[pair.pair_id]
        up_in_ref = self.flight.refined_poses[pair.ref].rotation[2]
        found = match_pair(flow, ref, src, pose, self.search, up_in_ref=up_in_ref)
        found = found.take(found.inlier)
        rays = self.flight.match_rays(pair, found.ref_px, found.src_px, found.covariance_px2, self._lenses)
        error_rad = self.epipolar_error_px[pair.pair_id] / src.camera.focal_px
        by_method = [self.options.estimate(method, rays, pose, error_rad) for method in self.methods]
        with np.errstate(invalid="ignore"):
            depth = np.stack([one.depths.depth_m for one in by_method], axis=1)
            sigma = np.stack([np.sqrt(one.depths.variance_m2) for one in by_method], axis=1)
        good = np.isfinite(depth) & np.isfinite(sigma)
        kept = has_depth(depth, good & np.stack([one.kept for one in by_method], axis=1))
        pair_id, frame_id = (np.full(len(found), name, object) for name in (pair.pair_id, pair.ref))
        parallax = np.degrees(by_method[0].parallax_rad)
        samples = DepthSamples(self.methods, pair_id, frame_id, found.ref_px, parallax, depth, sigma, kept)
        return replace(samples, pixel_sigma_m=np.column_stack([one.pixel_sigma_m for one in by_method]))

    @cached_property
    def _lenses(self) -> dict[str, SeenLens]:
        return self.flight.lenses()

    def _image(self, frame_id: str) -> PairImage:
        read = read_colour if self._flow.uses_colour else read_grey
        return PairImage(self.flight.cameras[frame_id], read(self.flight.images[frame_id]))


# One point in each square of this share of their distance stands for the others.
_SQUARE_SHARE = 0.1
_NEAREST_QUANTILE = 0.02
_FRAMES_AT_ONCE = 20


def locate_map(source: MatchSampleSource, views: Sequence[FrameView], max_range_m: float) -> MapArea | None:
    """Where the published depths lie, up to a range; None without any."""
    source = replace(source, methods=source.methods[:1])
    places, ranges_m = {}, []
    for number, view in enumerate(views):
        if number % _FRAMES_AT_ONCE == 0:
            of_many = source.for_frames(views[number : number + _FRAMES_AT_ONCE])
        samples = of_many.select(np.flatnonzero(of_many.frame_id == view.frame_id))
        sights = (view.camera.rays(samples.pixels) * samples.depth_m[:, :1])[samples.kept[:, 0]]
        if not len(sights):
            continue
        range_m = np.linalg.norm(sights, axis=1)
        points = view.pose.centre + sights[range_m <= max_range_m] @ view.pose.rotation.T
        ranges_m.append(np.quantile(range_m, [0.5, _NEAREST_QUANTILE]))
        column, row = points.T[:2] // (_SQUARE_SHARE * ranges_m[-1][0])
        places[view.frame_id] = points[np.unique(column + 1j * row, return_index=True)[1]]
    if not any(map(len, places.values())):
        return None
    return MapArea(places, *np.median(ranges_m, axis=0).tolist())
