"""The tracks of a flight are built once, whatever the files and shards, and the fusion uses them."""

import numpy as np
import pandas as pd
import pyarrow as pa
import pytest

from epitransfer.pipeline.core.files.tables import write_table
from epitransfer.pipeline.core.flight import FramePair
from epitransfer.pipeline.core.geometry.matches import Matches
from epitransfer.pipeline.fuse import point_tracks
from epitransfer.pipeline.match.pair_matching import matches_table
from epitransfer.pipeline.refine.flight_tracks import FlightTracks
from epitransfer.pipeline.refine.match_shards import match_shards
from tests.support.flights import copied, epitransfer
from tests.support.scenes.refinement_scenes import Errors, log_of, logged, straight

FRAMES = 9
GRID = np.mgrid[100:1500:60, 100:1100:200].reshape(2, -1).T.astype(float)


@pytest.mark.slow
@pytest.mark.parametrize("pairs_per_file", [1, 4, 99])
def test_the_features_of_a_point_have_one_track_across_files_and_shards(tmp_path, pairs_per_file):
    rng, truth = np.random.default_rng(0), straight(FRAMES)
    names = list(truth)
    # Each photo shows the same points, up to half a pixel from where the matches of the others end.
    corners = {name: GRID + rng.uniform(-0.5, 0.5, GRID.shape) for name in names}
    pairs = [FramePair(f"{k}~{j}", names[k], names[j]) for k in range(1, FRAMES) for j in range(max(0, k - 2), k)]
    files = []
    for start in range(0, len(pairs), pairs_per_file):
        some = [
            matches_table(pair.pair_id, Matches.isotropic(corners[pair.ref], GRID, *np.ones((2, len(GRID)))), "sift")
            for pair in pairs[start : start + pairs_per_file]
        ]
        files.append(tmp_path / f"part-{start:05d}.parquet")
        write_table(files[-1], pa.concat_tables(some))
    parts = match_shards(log_of(logged(truth, Errors.none(FRAMES)), pairs), files)
    (tmp_path / "features").mkdir()
    shards = FlightTracks.build(names, parts, tmp_path, map).write(tmp_path / "features", map, for_adjustment=True)

    features = pd.read_parquet(tmp_path / "features")
    assert len(features) == (FRAMES - 1) * len(GRID)
    assert features.track.nunique() == len(GRID)
    assert (features.groupby("track")[["u", "v"]].agg(np.ptp) < 1.0).all(axis=None)
    # The tracks of the adjustment reach the photos on both sides.
    middle = next(one for shard in shards for one in shard.load() if one.frames[0] == 4)
    assert sorted(middle.frames) == [2, 3, 4, 5, 6]
    assert np.all(np.bincount(middle.track) == 4)


@pytest.mark.costly
def test_fuse_links_no_pixel_again(small_run, tmp_path, monkeypatch):
    monkeypatch.setattr(point_tracks, "find_tracks", None)
    run = copied(small_run, tmp_path / "run")
    done = epitransfer("run", "--out", run, "--from", "fuse", "--to", "fuse", "--jobs", 1)
    assert done.returncode == 0, done.stderr
    points = pd.read_parquet(run / "points", columns=["frame_id", "u", "v", "n_frames"])
    features = pd.read_parquet(run / "features").astype({"u": "float32", "v": "float32"})
    tracks = points.merge(features).track
    assert len(tracks) == len(points)
    # Few tracks are split, and many points have several features.
    assert tracks.nunique() > 0.97 * len(points)
    assert len(points) < 0.95 * len(features)
