"""The shape from links between generated points, against the true poses."""

from dataclasses import replace

import numpy as np
import pytest

from epitransfer.pipeline.core.geometry.poses import CameraPose
from epitransfer.pipeline.ingest.orientation.global_positioning import position_cameras
from epitransfer.pipeline.ingest.orientation.link_checks import choose_twins, drop_doubtful_links
from epitransfer.pipeline.ingest.orientation.links import LinkedPhoto, fit_link
from epitransfer.pipeline.ingest.orientation.options import ALL_RULES
from epitransfer.pipeline.ingest.orientation.rotation_averaging import average_relative_rotations
from epitransfer.pipeline.ingest.orientation.similar_photos import rank_similar
from tests.support.scenes.survey_orientation import LENS, attitude

UNKNOWN = CameraPose(np.full((3, 3), np.nan), np.full(3, np.nan))
DOWN = attitude(0.0, -90.0)


def ground(relief_m, count=900):
    return np.random.default_rng(0).uniform((-30.0, -25.0, 0.0), (30.0, 125.0, relief_m), (count, 3))


def link(centres, ref, src, points, shift_m=0.0, options=ALL_RULES):
    """The link of two nadir photos; with `shift_m`, src sees a copy of the points that far to the north."""
    seen = [(points + north * np.eye(3)[1] - centres[k]) @ DOWN for k, north in ((ref, 0.0), (src, shift_m))]
    pixels = [at[:, :2] / at[:, 2:] * LENS.fx + (LENS.cx, LENS.cy) for at in seen]
    both = LENS.contains(pixels[0]) & LENS.contains(pixels[1])
    photos = (LinkedPhoto(k, None, LENS, UNKNOWN) for k in (ref, src))
    return fit_link(*photos, *(some[both] for some in pixels), options)


def orient(links):
    return position_cameras(links, average_relative_rotations(links))


def line(north_m, height_m=50.0):
    return np.column_stack([np.zeros(len(north_m)), north_m, np.broadcast_to(height_m, len(north_m))])


def steps(centres):
    lengths = np.linalg.norm(np.diff(centres, axis=0), axis=1)
    return lengths / lengths[0]


def test_points_of_three_photos_give_uneven_steps_along_a_line():
    """Directions alone say nothing of them, and the scene is not equally far."""
    centres, points = line([0.0, 4.0, 15.0, 20.0, 32.0], [50.0, 52.0, 62.0, 58.0, 45.0]), ground(20.0)
    links = [link(centres, k, k - 1, points) for k in range(1, 5)]
    found = orient(links)
    assert steps(found.poses.centre) == pytest.approx(steps(centres), rel=0.01)
    assert found.fitting.all()


def test_without_such_points_only_flat_ground_ties_the_lengths():
    centres, points = line([0.0, 24.0, 50.0, 73.0]), ground(0.5, 4000)
    links = [link(centres, k, k - 1, points) for k in range(1, 4)]
    found = orient(links)
    assert found.fitting.all()
    assert steps(found.poses.centre) == pytest.approx(steps(centres), rel=0.02)
    assert np.count_nonzero(orient([replace(one, normal=np.zeros(3)) for one in links]).fitting) == 1


def test_a_link_that_is_one_row_off_does_not_close_its_loops():
    centres, points = line(6.0 * np.arange(8)), ground(1.0)
    links = [link(centres, k, k - step, points) for step in (1, 2) for k in range(step, 8)]
    links.append(link(centres, 6, 1, points, shift_m=-24.0))
    found = orient(links)
    assert np.flatnonzero(~found.fitting).tolist() == [len(links) - 1]
    assert steps(found.poses.centre) == pytest.approx(np.ones(7), abs=0.01)


def test_a_near_view_with_few_matches_is_doubtful_and_a_far_one_is_not():
    centres, points = line(6.0 * np.arange(6)), ground(1.0)
    strong = [link(centres, k, k - 1, points) for k in range(1, 6)]
    far, near = (replace(link(centres, ref, 0, points, shift), n_matches=20) for ref, shift in ((4, 0.0), (5, -28.0)))
    kept = drop_doubtful_links([*strong, far, near], ALL_RULES)
    assert [(one.ref, one.src) for one in kept[len(strong) :]] == [(4, 0)]


def test_matches_far_behind_flat_ground_are_dropped():
    centres, points = line([0.0, 8.0]), ground(1.0, 600)
    ghosts = np.random.default_rng(1).uniform((-60.0, -30.0, -150.0), (-40.0, -10.0, -149.0), (20, 3))
    points = np.vstack([ghosts, points[:400]])
    assert 8.0 / link(centres, 1, 0, points).nearness.min() == pytest.approx(50.0, abs=0.5)
    assert 8.0 / link(centres, 1, 0, points, options=replace(ALL_RULES, behind_plane=np.inf)).nearness.min() > 190.0


def test_a_third_photo_decides_between_the_two_poses_of_a_floor():
    ahead, rng = attitude(0.0, -25.0), np.random.default_rng(0)
    floor = np.column_stack([rng.uniform((-1.5, 2.0), (1.5, 6.0), (120, 2)), np.zeros(120)])
    centres = np.array([(0.0, 0.0, 1.6), (0.3, 0.1, 1.6), (0.3, 0.45, 1.6)])
    seen = [(floor - centre) @ ahead for centre in centres]
    pixels = [rng.normal(at[:, :2] / at[:, 2:] * LENS.fx + (LENS.cx, LENS.cy), 0.3) for at in seen]
    photos = [LinkedPhoto(k, None, LENS, UNKNOWN) for k in range(3)]
    first, second = (fit_link(photos[k], photos[k - 1], pixels[k], pixels[k - 1]) for k in (1, 2))
    true = (centres[1] - centres[2]) @ ahead / 0.35
    wrong, right = sorted([second, second.twin], key=lambda one: one.direction @ true)
    assert wrong.direction @ true < 0.9
    assert choose_twins([first, replace(wrong, twin=right)])[1].direction @ true > 0.99


def test_photos_that_share_features_are_ranked_first_whatever_their_order():
    rng = np.random.default_rng(0)
    places, order = rng.gamma(0.7, 40.0, (9000, 72)), rng.permutation(40)
    photos = [np.clip(rng.normal(places[200 * k : 200 * k + 500], 4.0), 0, 255).astype(np.uint8) for k in order]
    ranked = rank_similar([*photos, np.empty(0)], 2)
    for place, (others, _) in zip(order, ranked, strict=False):
        assert abs(order[others[0]] - place) == 1
    assert not len(ranked[-1][0])
