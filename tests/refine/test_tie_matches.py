"""What the orientation has joined stays joined."""

import numpy as np
import pytest

from epitransfer.pipeline.depth.estimation import count_hinged_photos, measure_parts
from epitransfer.pipeline.refine.tie_matches import (
    TieMatches,
    build_tie_tracks,
    find_lost_ties,
    read_ties,
    tabulate_ties,
)
from epitransfer.stages.engine.run_folder import RunFolder
from tests.support.flights import epitransfer
from tests.support.scenes.wide_links import measure_errors, write_flight

FEATURES = dict(zip("abcd", np.random.default_rng(0).uniform(0, 600, (4, 60, 2)).astype(np.float32), strict=True))


def tie(ref, src, rows=slice(None)):
    return TieMatches(ref, src, np.stack([FEATURES[ref][rows], FEATURES[src][rows]], axis=1), 0.5)


def test_a_pair_is_lost_unless_as_many_inliers_join_its_frames():
    ties = [tie("b", "a"), tie("c", "a"), tie("d", "c")]
    lost = find_lost_ties(ties, {("b", "a"): 500, ("c", "b"): 500, ("d", "c"): 9})
    assert [(one.ref, one.src) for one in lost] == [("d", "c")]


def test_the_tracks_of_a_joint_go_on_into_both_parts(tmp_path):
    """Only then does it pass the scale on."""
    ties = list(read_ties(tabulate_ties([tie("b", "a"), tie("c", "b", slice(20)), tie("d", "c")])))
    (shard,) = build_tie_tracks(ties, "abcd", tmp_path, through=ties[1:2])
    assert [one.frames.tolist() for one in shard.load()] == [[1, 0, 2], [2, 1, 3]]
    assert [np.bincount(one.track).tolist() for one in shard.load()] == [[2] * 20] * 2


@pytest.mark.parametrize(
    ("joints", "parts", "hinged"), [([], [3, 2], 0), (["cx", "xd"], [5], 2), (["cx", "xd", "ae"], [5], 0)]
)
def test_joints_hold_parts_together_but_map_no_photo(joints, parts, hinged):
    kept, joints = dict.fromkeys(map(tuple, ["ab", "bc", "ac", "de"]), 100), [*map(tuple, joints)]
    assert (measure_parts(kept, joints), count_hinged_photos(kept, joints)) == (parts, hinged)


@pytest.mark.slow
def test_oblique_photos_stay_joined_to_nadir_ones_without_a_pair_for_depth(tmp_path):
    words = write_flight(tmp_path, "oblique", 0)
    done = epitransfer("run", *words, "--set=pair.max_view_angle_deg=25", "--out", tmp_path / "run", "--to", "fuse")
    assert done.returncode == 0, done.stderr
    facts = RunFolder(tmp_path / "run").facts
    assert facts.depth.parts == [12]
    assert any(ref >= "08" > src for ref, src in facts.refine.joints)
    errors_m, sigmas_m = measure_errors(tmp_path / "run", "oblique", 0)
    assert np.mean(np.abs(errors_m) < 3.0 * sigmas_m) > 0.95


@pytest.mark.parametrize(("far", "hinged"), [(0, 0), (50, 0), (90, 3)])
def test_depths_on_the_skyline_close_no_loop(far, hinged):
    two_triangles = ["ab", "bc", "ca", "xy", "yz", "zx"]
    kept = {tuple(pair): 100 for pair in [*two_triangles, "ax", "by"]}
    assert count_hinged_photos(kept, far_by_pair={("b", "y"): far}) == hinged
