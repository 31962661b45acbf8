"""Builds the tracks of a whole flight once, in shards: for the adjustment, and as `features` for the fusion."""

from __future__ import annotations

import pickle
from collections.abc import Iterable, Mapping, Sequence
from dataclasses import dataclass, field, replace
from functools import partial
from itertools import accumulate
from pathlib import Path

import numpy as np
import pyarrow as pa

from epitransfer.pipeline.core.files.tables import write_table
from epitransfer.pipeline.core.flight import Flight, FramePair
from epitransfer.pipeline.core.geometry.arrays import Ints
from epitransfer.pipeline.core.geometry.groups import rows_by_group
from epitransfer.pipeline.core.geometry.motion import measure_corner_sigmas
from epitransfer.pipeline.core.geometry.tracks import connect_features, distinct_pixels, join_tracks, number_features
from epitransfer.pipeline.core.workers.work import Map
from epitransfer.pipeline.refine.feature_tracks import (
    PairInliers,
    TrackShard,
    build_tracks,
    load_stored,
    stack_matches,
    tracks_by_ref,
    with_tracks,
)
from epitransfer.pipeline.refine.match_shards import MatchShard
from epitransfer.pipeline.refine.pair.refined_pair import NO_INLIER
from epitransfer.schemas import FEATURES

# Least and most frames in one shard.
TRACK_SHARD = 4, 32
# Shards grow only once a flight has so many. Each reads the matches of its neighbours too.
_ENOUGH_SHARDS = 64
# The RMS distance of a row from the middle one, as a share of the height.
_USUAL_ROW = 12.0**-0.5


@dataclass(frozen=True, slots=True)
class _StoredShard:
    """The inliers of a file of `matches`. Their `track` is the number of their feature in this shard."""

    file: Path
    features: range  # Their numbers in the flight

    def load(self, frames: frozenset[str], tracks: Path | None = None) -> list[PairInliers]:
        """The pairs of some frames, with the flight's numbers of their features, or with their tracks from a file."""
        first, count = self.features.start, len(self.features)
        number = np.fromfile(tracks, np.int64, count, offset=8 * first) if tracks else first + np.arange(count)
        pairs: list[PairInliers] = load_stored(self.file)
        return [replace(one, track=number[one.track]) for one in pairs if {one.pair.ref, one.pair.src} & frames]


@dataclass(frozen=True, slots=True)
class FlightTracks:
    """The inliers of a flight with their tracks, in a scratch folder."""

    number: Mapping[str, int]  # Index of each frame
    parts_of: Mapping[str, Sequence[_StoredShard]]  # By frame, those with one of its pairs
    partners: Mapping[str, Sequence[str]]  # By ref frame, the src frames of its pairs
    file: Path  # With the track of every feature
    rejected: Mapping[str, str]  # Reason by pair that has no inliers
    inliers: Mapping[tuple[str, str], int] = field(default_factory=dict)  # Their number, by ref and src
    shutter_px: Mapping[str, float] = field(default_factory=dict)  # See `estimate_shutter_errors`

    @classmethod
    def build(cls, frames: Sequence[str], parts: Sequence[MatchShard], folder: Path, run: Map) -> FlightTracks:
        """Connects the features photo by photo; only one number per feature of the flight is in memory at once."""
        files = [folder / f"{shard.file.stem}.inliers" for shard in parts]
        stored = list(run(_store_inliers, zip(parts, files, strict=True)))
        starts = [0, *accumulate(count for count, _ in stored)]
        parts_of: dict[str, list[_StoredShard]] = {}
        partners: dict[str, list[str]] = {}
        for k, shard in enumerate(parts):
            for frame in shard.log.logged_poses:
                parts_of.setdefault(frame, []).append(_StoredShard(files[k], range(*starts[k : k + 2])))
            for pair in shard.log.pairs.values():
                partners.setdefault(pair.ref, []).append(pair.src)
        counts = [item for _, of_shard in stored for item in of_shard]
        rejected = {pair.pair_id: NO_INLIER for pair, count in counts if not count}
        inliers = {(pair.ref, pair.src): count for pair, count in counts}
        number = {name: k for k, name in enumerate(frames)}
        found = cls(number, parts_of, partners, folder / "tracks.bin", rejected, inliers)
        connected = run(found._connect, _shards([frame for frame in frames if frame in parts_of]))
        join_tracks(starts[-1], connected).tofile(found.file)
        return found

    def write(self, features: Path, run: Map, *, for_adjustment: bool) -> list[TrackShard]:
        """Writes the dataset `features`; returns some tracks of each ref frame, if an adjustment needs them."""
        return [*run(partial(self._write_shard, features, for_adjustment), _shards([*self.partners]))]

    def sample(self, count: int, run: Map) -> list[TrackShard]:
        """About so many features from all over the flight. Unlike the best ones, they also lie on walls and roofs."""
        features = max((shard.features.stop for some in self.parts_of.values() for shard in some), default=0)
        return [*run(partial(self._sample_shard, 1 + features // count), _shards([*self.partners]))]

    def _sample_shard(self, step: int, refs: Sequence[str]) -> TrackShard:
        by_ref: dict[str, list[PairInliers]] = {}
        for one in self._load(refs):
            if one.pair.ref in refs and len(rows := np.flatnonzero(one.track % step == 0)):
                pixels = one.ref_px[rows], one.src_px[rows]
                some = replace(one, ref_px=pixels[0], src_px=pixels[1], covariance_px2=one.covariance_px2[rows])
                by_ref.setdefault(one.pair.ref, []).append(some)
        return TrackShard.of([build_tracks(some, self.number, sum(map(len, some))) for some in by_ref.values()])

    def _load(self, frames: Iterable[str], tracks: Path | None = None) -> list[PairInliers]:
        wanted = frozenset(frames)
        stored = sorted({shard for frame in wanted for shard in self.parts_of[frame]}, key=lambda shard: shard.file)
        return [one for shard in stored for one in shard.load(wanted, tracks)]

    def _connect(self, frames: Sequence[str]) -> Ints:
        pairs = self._load(frames)
        return connect_features(
            *stack_matches(pairs, self.number), _tracks(pairs), {self.number[one] for one in frames}
        )

    def _write_shard(self, folder: Path, for_adjustment: bool, refs: Sequence[str]) -> TrackShard:
        pairs = self._load([*refs, *(src for ref in refs for src in self.partners[ref] if for_adjustment)], self.file)
        own, name = [one for one in pairs if one.pair.ref in refs], f"part-{self.number[refs[0]]:05d}"
        frames, pixels, _ = stack_matches(own, self.number)
        by_frame = (rows[distinct_pixels(pixels[rows])[0]] for rows in rows_by_group(frames[:, 0]).values())
        rows = np.concatenate([np.arange(0), *by_frame])
        columns = {"u": pixels[rows, 0], "v": pixels[rows, 1], "track": _tracks(own)[rows]}
        names = pa.array([*self.number]).take(frames[rows, 0])
        write_table(folder / f"{name}.parquet", FEATURES.from_columns({"frame_id": names, **columns}))
        # The matcher has fitted each pair. What is still wrong loses its weight in the adjustment.
        used = [self._add_shutter_errors(one) for one in pairs if for_adjustment]
        return TrackShard.of(tracks_by_ref(used, self.number, frozenset(refs)), self.file.with_name(f"{name}.tracks"))

    def _add_shutter_errors(self, matches: PairInliers) -> PairInliers:
        variance_px2 = sum(self.shutter_px.get(name, 0.0) ** 2 for name in (matches.pair.ref, matches.pair.src))
        if not variance_px2:
            return matches
        added = np.array([variance_px2, 0.0, variance_px2], matches.covariance_px2.dtype)
        return replace(matches, covariance_px2=matches.covariance_px2 + added)


def estimate_shutter_errors(log: Flight, distance_m: float) -> dict[str, float]:
    """By frame, the sigma by which an unknown velocity moves a usual row of a rolling shutter, px.

    The adjustment takes that for a turn of the camera. The difference between both would lengthen the focal length.
    """
    poses, times = list(log.priors.values()), log.time_s
    centres_m = np.reshape([pose.centre for pose in poses], (-1, 3))
    sigmas_m_s = measure_corner_sigmas(poses, centres_m, np.array([times[name] for name in log.priors]))
    errors_px = {}
    for name, sigma_m_s in zip(log.priors, sigmas_m_s, strict=True):
        camera, lens = log.cameras[name], log.lens_sigmas.get(name)
        readout_s = np.hypot(camera.readout_s, lens.readout_s if lens else 0.0)
        if shift_m := sigma_m_s * readout_s * _USUAL_ROW:
            errors_px[name] = float(camera.focal_px * shift_m / distance_m)
    return errors_px


def _store_inliers(job: tuple[MatchShard, Path]) -> tuple[int, list[tuple[FramePair, int]]]:
    """Writes a `_StoredShard`; returns its number of features, and that of the inliers of each pair."""
    shard, file = job
    pairs = [
        one.without_rays() for one in replace(shard, log=replace(shard.log, cameras=shard.log.start_cameras())).load()
    ]
    frames, pixels, _ = stack_matches(pairs, {name: k for k, name in enumerate(shard.log.logged_poses)})
    feature = number_features(frames[:, 0], pixels)
    file.write_bytes(pickle.dumps(with_tracks(pairs, feature)))
    return int(feature.max(initial=-1)) + 1, [(some.pair, len(some)) for some in pairs]


def _tracks(pairs: Sequence[PairInliers]) -> Ints:
    return np.concatenate([np.arange(0), *(one.track for one in pairs)])


def _shards(frames: Sequence[str]) -> list[Sequence[str]]:
    size = int(np.clip(len(frames) // _ENOUGH_SHARDS, *TRACK_SHARD))
    return [frames[start : start + size] for start in range(0, len(frames), size)]
