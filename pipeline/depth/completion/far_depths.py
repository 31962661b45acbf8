"""Evidence sets the range: a far depth stays if its sigma is small, and a third photo confirms it."""

from __future__ import annotations

from collections import Counter
from collections.abc import Mapping, Sequence
from dataclasses import dataclass, field
from functools import partial
from pathlib import Path

import numpy as np
import pyarrow.compute as pc

from epitransfer.pipeline.core.files.tables import open_parquet, parquet_files, read_columns, row_runs
from epitransfer.pipeline.core.flight import numpy_columns
from epitransfer.pipeline.core.geometry.arrays import Floats, Ints
from epitransfer.pipeline.core.geometry.cameras import Camera, find_widest_rays
from epitransfer.pipeline.core.geometry.tracks import nearest_pixels
from epitransfer.pipeline.core.workers.work import Map
from epitransfer.pipeline.depth.checks import mask_depths
from epitransfer.pipeline.depth.completion.corners import Corners
from epitransfer.pipeline.depth.completion.search import SearchPlan
from epitransfer.pipeline.depth.estimation import FAR_UNCONFIRMED, MethodDepths

_REASONS = np.array(["", FAR_UNCONFIRMED], object)
# Places besides that of the ref frame.
_FEWEST_PLACES = 2
# A ray between the sampled ones of the border may be a little longer.
_SLANT_ROOM = 1.05


def limit_range(
    pixels: Sequence[Floats], found: Sequence[Sequence[MethodDepths]], places: Ints, camera: Camera, plan: SearchPlan
) -> list[list[MethodDepths]]:
    """The depths of a ref frame, by pair and method, without the unconfirmed far ones; the first method confirms.

    `pixels` (n, 2) are those of each pair in ref, and `places` those of the src frames.
    """
    surely_near_m = _find_surely_near_depth(camera, plan.near_m)
    if not any(np.any(one.kept & (one.depths.depth_m > surely_near_m)) for by_method in found for one in by_method):
        return [list(by_method) for by_method in found]
    first = [by_method[0] for by_method in found]
    corners = Corners.of(pixels, first)
    is_accurate = np.zeros(len(corners), np.bool_)
    for some, one in zip(pixels, first, strict=True):
        rows = np.flatnonzero(one.kept)
        rows = rows[one.own_m2[rows] < (plan.options.far_sigma * one.depths.depth_m[rows]) ** 2]
        is_accurate[nearest_pixels(corners.pixels, some[rows], 0.0)[0]] = True
    confirming = corners.count_places(places) * is_accurate
    limited = []
    for some, by_method in zip(pixels, found, strict=True):
        deepest_m = plan.near_m / np.linalg.norm(camera.rays(some), axis=1)
        deepest_m[corners.look_up(confirming, some) >= _FEWEST_PLACES] = np.inf
        limited.append([_cut_off(one, deepest_m) for one in by_method])
    return limited


def _find_surely_near_depth(camera: Camera, near_m: float) -> float:
    """No smaller depth reaches the range `near_m`, in any pixel; 0 if the border of the image has no rays."""
    across, down = find_widest_rays(camera)
    return float(np.nan_to_num(near_m / (_SLANT_ROOM * np.linalg.norm([across, down, 1.0]))))


def _cut_off(found: MethodDepths, deepest_m: Floats) -> MethodDepths:
    is_beyond = found.kept & (found.depths.depth_m > deepest_m)
    return mask_depths(found, _REASONS[is_beyond.astype(np.int64)]) if is_beyond.any() else found


@dataclass(frozen=True, slots=True)
class FarDepths:
    """The kept depths beyond the usual range."""

    farthest_m: float = 0.0  # 0 without any
    counts: Counter[tuple[str, str]] = field(default_factory=Counter)  # By pair_id and method


def find_far_depths(depths: Path, cameras: Mapping[str, Camera], near_m: float, run: Map = map) -> FarDepths:
    """Reads one file at a time."""
    surely_near_m = min(_find_surely_near_depth(camera, near_m) for camera in cameras.values())
    farthest_m = 0.0
    counts: Counter[tuple[str, str]] = Counter()
    for of_file in run(partial(_find_in_file, cameras, near_m, surely_near_m), parquet_files(depths)):
        farthest_m = max(farthest_m, of_file.farthest_m)
        counts.update(of_file.counts)
    return FarDepths(farthest_m, counts)


def _find_in_file(cameras: Mapping[str, Camera], near_m: float, surely_near_m: float, file: Path) -> FarDepths:
    table = read_columns(file, ["depth_m", "kept"])
    may_be_far = pc.and_(table.column("kept"), pc.greater(table.column("depth_m"), surely_near_m))
    if not pc.any(may_be_far).as_py():
        return FarDepths()
    columns = ["frame_id", "pair_id", "method", "u", "v", "depth_m"]
    kept = open_parquet(file).read(columns, use_threads=False).filter(may_be_far)
    values = numpy_columns(kept, ("u", "v", "depth_m"))
    range_m = np.zeros(len(values))
    for frame, rows in row_runs(kept, "frame_id"):
        range_m[rows] = values[rows, 2] * np.linalg.norm(cameras[frame].rays(values[rows, :2]), axis=1)
    is_far = range_m > near_m
    far = kept.filter(is_far)
    counts = Counter(zip(far["pair_id"].to_pylist(), far["method"].to_pylist(), strict=True))
    return FarDepths(float(range_m[is_far].max(initial=0.0)), counts)
