"""Turns files of `matches` into rows of `depths` and `further_depths`."""

from __future__ import annotations

from collections.abc import Sequence
from itertools import chain, groupby
from pathlib import Path
from typing import Any, TypeVar

import numpy as np
import pyarrow as pa

from epitransfer.pipeline.core.files.tables import read_table, row_runs
from epitransfer.pipeline.core.flight import numpy_columns
from epitransfer.pipeline.core.geometry.arrays import AnyArray
from epitransfer.pipeline.depth.completion.search import CornerSearch
from epitransfer.pipeline.depth.estimation import (
    NO_DEPTH,
    MethodDepths,
    estimate_depths,
)
from epitransfer.pipeline.depth.photo_depths import DepthInputs, MatchedPair, estimate_photo_depths
from epitransfer.pipeline.depth.refusals import UsualDepth
from epitransfer.pipeline.depth.shared_errors import CommonScale, follow_lens_errors
from epitransfer.pipeline.inputs.images.recent_photos import RecentPhotos
from epitransfer.schemas import DEPTHS, FURTHER_DEPTHS, TableSchema

_COVARIANCE = ("cov_uu", "cov_uv", "cov_vv")
# These are enough for the medians of a flight.
_SURVEYED_FILES, _SURVEYED_PAIRS, _SURVEYED_MATCHES = 6, 30, 100
_Item = TypeVar("_Item")


def estimate_frames(
    files: Sequence[Path], inputs: DepthInputs, photos: RecentPhotos[Any] | None = None
) -> tuple[pa.Table, pa.Table]:
    """The rows of `depths` and of `further_depths` for a shard from `DepthInputs.split`; shards may share `photos`."""
    search = CornerSearch(inputs.search, inputs.flight, inputs.lenses, photos) if inputs.search else None
    matched = chain.from_iterable(_read_pairs(inputs, file) for file in files)
    by_ref = groupby(matched, lambda one: one.pair.ref)
    tables = [_tabulate_photo(inputs, search, list(pairs)) for _, pairs in by_ref]
    return _join_tables(DEPTHS, [one[0] for one in tables]), _join_tables(FURTHER_DEPTHS, [one[1] for one in tables])


def _tabulate_photo(
    inputs: DepthInputs, search: CornerSearch | None, selected: Sequence[MatchedPair]
) -> tuple[pa.Table, pa.Table]:
    pairs, found = estimate_photo_depths(inputs, search, selected)
    count = len(selected)
    return (
        _depths_table(DEPTHS, pairs[:count], inputs.methods, found[:count]),
        _depths_table(FURTHER_DEPTHS, pairs[count:], inputs.methods[:1], found[count:]),
    )


def _join_tables(schema: TableSchema, tables: Sequence[pa.Table]) -> pa.Table:
    return pa.concat_tables(tables).combine_chunks() if tables else schema.empty_table()


def _read_pairs(inputs: DepthInputs, file: Path) -> list[MatchedPair]:
    matches = read_table(file, "matches")
    matches = matches.filter(matches["inlier"])
    ref_px = numpy_columns(matches, ("ref_u", "ref_v"))
    src_px = numpy_columns(matches, ("src_u", "src_v"))
    covariance_px2 = numpy_columns(matches, _COVARIANCE)
    return [
        MatchedPair(inputs.flight.pairs[name], ref_px[rows], src_px[rows], covariance_px2[rows])
        for name, rows in row_runs(matches, "pair_id")
        if name in inputs.flight.pairs
    ]


def survey_depths(inputs: DepthInputs, files: Sequence[Path]) -> tuple[CommonScale, UsualDepth]:
    """What all depths share, and what a usual one has beside it; from a few matches all over the flight."""
    used = {name: pose for name, pose in inputs.poses.items() if np.isfinite(inputs.median_epipolar_error_px[name])}
    pairs = [one for file in _spread(files, _SURVEYED_FILES) for one in _read_pairs(inputs, file)]
    by_lens, columns = [], []
    for one in _spread([one for one in pairs if one.pair.pair_id in used], _SURVEYED_PAIRS):
        step, pose = 1 + len(one.ref_px) // _SURVEYED_MATCHES, used[one.pair.pair_id]
        some = one.ref_px[::step], one.src_px[::step], one.covariance_px2[::step]
        rays = inputs.flight.match_rays(one.pair, *some, inputs.lenses)
        found = estimate_depths(inputs.methods[0], inputs.view, inputs.virtual_baseline_m, rays, pose, inputs.limits)
        depth_m = np.where(found.reason == NO_DEPTH, np.nan, found.depths.depth_m)
        range_m = depth_m * np.linalg.norm(rays.ref, axis=1)
        with np.errstate(invalid="ignore", over="ignore"):
            by_lens.append(follow_lens_errors(found.depths, rays, pose) / depth_m[:, None])
        columns.append([range_m, found.depths.variance_m2 / depth_m**2, found.pixel_sigma_m / depth_m])
    common = CommonScale.from_pairs(by_lens, [*used.values()] if inputs.cross_checked else [])
    if not columns:
        return common, UsualDepth(0.0, 0.0, 0.0, 0.0)
    (range_m, variance, of_matches), of_lens = np.hstack(columns), np.concatenate(by_lens)
    of_poses = np.sqrt(np.maximum(variance - of_matches**2 - np.sum(of_lens**2, axis=1) - common.of_baselines**2, 0.0))
    parts = np.column_stack([range_m, of_matches, of_poses, np.linalg.norm(of_lens - common.by_lens, axis=1)])
    parts = parts[np.isfinite(parts).all(axis=1)]
    return common, UsualDepth(*(np.median(parts, axis=0) if len(parts) else np.zeros(4)).tolist())


def _spread(items: Sequence[_Item], count: int) -> Sequence[_Item]:
    return items[:: 1 + len(items) // count]


def _depths_table(
    schema: TableSchema, matched: Sequence[MatchedPair], names: Sequence[str], by_pair: Sequence[list[MethodDepths]]
) -> pa.Table:
    """The rows of some pairs, with their depths by the methods `names`."""
    if not matched:
        return schema.empty_table()
    pairs = [one for one in matched for _ in names]
    methods = [*names] * len(matched)
    found = list(chain(*by_pair))
    keys = [one.pair.pair_id if schema is DEPTHS else one.pair.src for one in pairs]
    n_objections = [one.n_objections for one in pairs if one.n_objections is not None]
    which = pa.array(np.repeat(np.arange(len(found)), [len(one.kept) for one in found]))
    u, v, src_u, src_v = np.hstack([[*one.ref_px.T, *one.src_px.T] for one in pairs])
    depth, variance, own_variance, pixel_sigma = np.hstack(
        [(one.depths.depth_m, one.depths.variance_m2, one.own_m2, one.pixel_sigma_m) for one in found]
    )
    parallax, angle = np.degrees(np.hstack([(one.parallax_rad, one.transfer_angle_rad) for one in found])).astype(
        np.float32
    )
    normal = np.hstack([one.depths.normal.T for one in found]).astype(np.float32)
    good = np.isfinite(depth) & np.isfinite(variance) & np.isfinite(normal).all(axis=0)
    kept = np.concatenate([one.kept for one in found])
    reasons = pa.array(["", *(reason for one in found for reason in one.reason[~one.kept])])

    def known(values: AnyArray) -> pa.Array:
        return pa.array(values, mask=None if good.all() else ~good)

    return schema.from_columns(
        {
            schema.columns[0].name: pa.array(keys).take(which),
            "frame_id": pa.repeat(pairs[0].pair.ref, len(which)),
            "u": u,
            "v": v,
            "src_u": src_u,
            "src_v": src_v,
            "method": pa.array(methods).take(which),
            "depth_m": known(depth),
            "sigma_depth_m": known(np.sqrt(variance)),
            "sigma_pixel_m": known(pixel_sigma),
            "sigma_own_m": known(np.sqrt(own_variance).astype(np.float32)),
            "parallax_deg": parallax,
            "transfer_angle_deg": known(angle),
            **{f"normal_{axis}": known(values) for axis, values in zip("xyz", normal, strict=True)},
            "kept": kept & good,
            "reason": reasons.take(np.cumsum(~kept) * ~kept),
            "n_objections": np.concatenate(n_objections) if n_objections else pa.nulls(len(which), pa.int8()),
        }
    )
