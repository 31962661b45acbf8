"""The sigma and the quality of a point follow from what its pairs, further photos and neighbours say."""

from dataclasses import replace

import numpy as np
import pytest

from epitransfer.pipeline.fuse.depth_observations import DepthObservations
from epitransfer.pipeline.fuse.evidence import weigh_evidence

AHEAD = (0.0, 1.0, 0.0)
DOWN = (0.0, 0.0, -1.0)


def observe(depths_m, *, sight=AHEAD, match=0.002, poses=0.0, **evidence):
    """One pixel with a depth from each pair. `match` and `poses` are sigmas, as shares of the depth."""
    depth_m = np.array(depths_m, float)
    n = len(depth_m)
    sights = np.tile(sight, (n, 1))
    return DepthObservations(
        xyz=sights * depth_m[:, None],
        jacobian=np.zeros((n, 3, 18)),
        independent=(match * depth_m[:, None, None]) ** 2 * np.outer(sight, sight),
        pair=np.arange(n),
        frames=np.zeros((n, 2), int),
        ref_px=np.zeros((n, 2)),
        src_px=np.zeros((n, 2)),
        sigma_m=np.hypot(match, poses) * depth_m,
        depth_m=depth_m,
        sight=sights,
        footprint_m=depth_m / 1000.0,
        parallax_deg=np.ones(n),
        rgb=np.zeros((n, 3), np.uint8),
        **{name: np.full(n, value) for name, value in evidence.items()},
    )


def weigh(*points, is_on_pole=False):
    """The sigma and the quality of the first point."""
    n_pairs = np.array([len(point) for point in points])
    track = np.repeat(np.arange(len(points)), n_pairs)
    best = np.cumsum(n_pairs) - n_pairs
    found = weigh_evidence(DepthObservations.concatenate(points), track, best, n_pairs, np.full(len(best), is_on_pole))
    return found.sigma[0], found.quality[0]


@pytest.mark.parametrize(("pairs", "quality"), [(1, 3), (2, 2), (3, 1), (7, 1)])
def test_a_point_without_any_doubt_keeps_its_sigma(pairs, quality):
    assert weigh(observe([50.0] * pairs)) == (0.0, quality)


def test_pairs_that_differ_give_their_scatter():
    depths_m = 50.0 * (1.0 + np.random.default_rng(0).normal(0.0, 0.02, 400))
    sigma, quality = weigh(observe(depths_m))
    assert sigma == pytest.approx(0.02, rel=0.1)
    assert quality == 3


def test_what_rough_poses_explain_counts_once():
    assert weigh(observe([48.0, 50.0, 52.0], poses=0.05)) == (0.0, 1)


def test_other_points_change_nothing():
    """So the size of a tile does not either."""
    point = observe([49.0, 50.0, 51.0])
    rough = [observe([40.0, 50.0, 60.0])] * 20
    exact = [observe([50.0, 50.0, 50.0])] * 20
    assert weigh(point, *rough) == weigh(point, *exact) == weigh(point)


@pytest.mark.parametrize("sight", [AHEAD, DOWN])
def test_a_pole_that_three_pairs_agree_on_is_good_and_one_pair_does_not_prove_it(sight):
    pole = {"sight": sight, "off_side": 0.3, "off_surface": 0.3}
    assert weigh(observe([50.0] * 3, **pole))[1] == 3
    assert weigh(observe([50.0], **pole))[1] == 4


def test_the_other_points_of_a_pole_prove_one_pair_but_excuse_no_pairs_that_differ():
    before_ground = {"off_side": 0.3, "off_surface": 0.3, "n_objections": 1}
    assert weigh(observe([50.0], **before_ground), is_on_pole=True) == (0.0, 3)
    assert weigh(observe([45.0, 50.0, 55.0], **before_ground), is_on_pole=True)[1] == 4


def test_a_weak_match_near_the_epipole_is_good_until_its_sigma_is_useless():
    assert [weigh(observe([50.0] * 3, match=match))[1] for match in (0.004, 0.01, 0.03, 0.06)] == [1, 2, 3, 4]


def test_a_doubt_that_would_be_a_spike_from_above_is_harmless_from_the_side():
    assert weigh(observe([50.0], sight=DOWN, off_side=0.015))[1] == 4
    assert weigh(observe([50.0], sight=AHEAD, off_side=0.015))[1] == 3


@pytest.mark.parametrize("finding", [{"n_objections": 2}, {"off_side": np.inf}])
def test_a_refuted_point_and_oncoming_traffic_are_doubtful_and_say_so(finding):
    sigma, quality = weigh(observe([50.0] * 4, **finding))
    assert quality == 4
    assert 0.02 < sigma < 1.0


@pytest.mark.parametrize("seed", range(20))
def test_worse_evidence_never_gives_a_better_point(seed):
    rng = np.random.default_rng(seed)
    depths_m = 50.0 + rng.normal(0.0, 0.3, rng.integers(1, 5))
    point = observe(depths_m, sight=[AHEAD, DOWN][seed % 2], off_side=rng.uniform(0.0, 0.02), off_surface=0.05)
    sigma, quality = weigh(point)
    for name, more in (("off_side", 0.01), ("off_surface", 0.2), ("n_objections", 1), ("patch_sigma", 0.01)):
        worse_sigma, worse_quality = weigh(replace(point, **{name: getattr(point, name) + more}))
        assert worse_sigma >= sigma
        assert worse_quality >= quality
