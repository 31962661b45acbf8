"""Which parts of which photos are searched, and how the rest of their maps is drawn."""

from dataclasses import replace
from itertools import pairwise, product

import cv2
import numpy as np
import pytest
from scipy.spatial.transform import Rotation

from epitransfer.pipeline.core.geometry.cameras import Camera
from epitransfer.pipeline.core.geometry.poses import CameraPose
from epitransfer.pipeline.products.stereo.completion import CompleteDepths
from epitransfer.pipeline.products.stereo.consistency import RawDepths
from epitransfer.pipeline.products.stereo.dense_photos import read_record, write_record
from epitransfer.pipeline.products.stereo.drawing import LentMap, draw_maps, find_rough, sketch_map
from epitransfer.pipeline.products.stereo.options import DENSE_OPTIONS
from epitransfer.pipeline.products.stereo.regions import Region, choose_blocks
from epitransfer.pipeline.products.stereo.sweep import GreyView, search_depths
from epitransfer.pipeline.products.stereo.view_selection import plan_views
from epitransfer.pipeline.products.stereo.views import PinholeView

# From 100 m, a photo covers 128 m by 96 m.
CAMERA = Camera("pinhole", 320, 240, 250.0, 250.0, 159.5, 119.5)
DOWN = np.diag([1.0, -1.0, -1.0])


def look(x, y, rotation=DOWN, levels=1):
    return PinholeView.from_camera(CAMERA, CameraPose(rotation, np.array([x, y, 100.0])), np.zeros(3), levels)


def plan_grid(step_m, count, rotation=DOWN):
    places = [step_m * np.array([i, j if i % 2 else count - 1 - j]) for i, j in product(range(count), repeat=2)]
    views = {str(k): look(*at, rotation) for k, at in enumerate(places)}
    rng, seeds = np.random.default_rng(0), {}
    for (a, one), (b, _) in pairwise(views.items()):
        pixels = rng.uniform((0, 140), (320, 240), (50, 2))
        rays = one.points(pixels, np.ones(50)) - one.pose.centre
        seeds[a, b] = one.pose.centre - 100.0 * rays / rays[:, 2:]
    return views, list(plan_views(views, seeds, DENSE_OPTIONS.smooth_maps))


def count_maps(views, plans, ground, roughness):
    """How many photos search each of some places on the ground, and how many finish it."""
    counts = np.zeros((2, len(ground)))
    for plan in plans:
        view = views[plan.frame_id]
        column, row = np.floor(160 + 2.5 * (ground - view.pose.centre[:2]) * (1, -1) - (0, 40)).astype(int).T
        inside = (column >= 0) & (column < 320) & (row >= 0) & (row < 240)
        for count, blocks in zip(counts, choose_blocks(plan.ranks, roughness, view, 1, DENSE_OPTIONS), strict=True):
            count[inside] += blocks[row[inside] // 16, column[inside] // 16]
    return counts


@pytest.mark.costly
@pytest.mark.parametrize(("step_m", "count"), [(30.0, 8), (15.0, 10)])
def test_the_maps_of_a_place_do_not_grow_with_the_overlap(step_m, count):
    views, plans = plan_grid(step_m, count)
    ground = np.random.default_rng(1).uniform(3 * step_m, (count - 4) * step_m, (500, 2))
    searched, finished = count_maps(views, plans, ground, 0.0)
    assert 3.5 < searched.mean() < 5.0
    assert 1.5 < finished.mean() < 3.0
    assert np.mean(searched >= 3) > 0.95
    shown = 128.0 * 96.0 / step_m**2
    assert count_maps(views, plans, ground, 1.0)[1].mean() == pytest.approx(min(shown, 18.0), rel=0.2)


def test_four_photos_are_searched_whole():
    assert [plan.ranks for plan in plan_grid(5.0, 2)[1]] == [None] * 4


def test_photos_with_a_horizon_are_searched_whole():
    ahead = Rotation.from_euler("x", 70.0, degrees=True).as_matrix() @ DOWN
    assert all(plan.ranks is None for plan in plan_grid(5.0, 4, ahead)[1])


def test_a_lone_rough_block_does_not_widen_the_rectangle_but_a_crown_does():
    ranks, roughness = np.full((14, 14), 8.0, np.float32), np.zeros((15, 20))
    ranks[5:9, 5:9] = 0.0
    roughness[0, 19] = roughness[5:9, :4] = 1.0
    finished = choose_blocks(ranks, roughness, look(0, 0), 1, DENSE_OPTIONS)[1]
    assert finished[7, 10]
    assert finished[5:9, :4].all()
    assert not finished[0, 19]
    assert choose_blocks(ranks, roughness, look(0, 0), 1, replace(DENSE_OPTIONS, frame_cost=0.0))[1][0, 19]


@pytest.mark.parametrize("at", [np.s_[2:5, 3:7], np.s_[:1, :1], np.s_[-1:, 4:5]], ids=["inner", "corner", "rim"])
def test_a_region_gets_the_depths_of_the_whole_search(at):
    noise = cv2.GaussianBlur(np.random.default_rng(0).normal(size=(240, 380)), (0, 0), 1.5)
    ground = (128.0 + 40.0 * noise / noise.std()).clip(1, 255).astype(np.uint8)
    # 12 m are 30 px.
    ref, *sources = (
        GreyView(look(x, 0, levels=2), ground[:, k : k + 320].copy()) for x, k in ((0, 30), (12, 60), (-12, 0))
    )
    seeds = np.random.default_rng(1).uniform((-40, -40, 0), (40, 40, 3), (100, 3))
    blocks = np.zeros((8, 10), bool)
    blocks[at] = True
    region = Region.from_blocks(blocks, ref.view, 2)
    wider = region.widen()
    inverse = wider.paste(search_depths(ref, sources, seeds, 2, region=wider)[0])
    whole = search_depths(ref, sources, seeds, 2)[0]
    ours, theirs = (np.quantile(np.abs(100.0 * one[region.mask()] - 1.0), 0.95) for one in (inverse, whole))
    assert ours < 1.1 * theirs < 0.02
    assert not inverse[~wider.mask()].any()


def cast(view):
    """The inverse depths of the samples, and their places: level ground, below a floating roof 20 m above it."""
    pixels = 2.0 * np.argwhere(np.ones((view.pinhole.height // 2, view.pinhole.width // 2)))[:, ::-1]
    rays = np.column_stack([(pixels - (view.pinhole.cx, view.pinhole.cy)) / 250.0, np.ones(len(pixels))])
    rays = rays @ view.pose.rotation.T
    roof, ground = -80.0 / rays[:, 2], -100.0 / rays[:, 2]
    is_roof = np.all(np.abs(view.pose.centre + roof[:, None] * rays)[:, :2] < 10.0, axis=1)
    depth = np.where(is_roof, roof, ground)
    shape = view.pinhole.height // 2, view.pinhole.width // 2
    return (1.0 / depth).reshape(shape).astype(np.float32), (view.pose.centre + depth[:, None] * rays).reshape(
        *shape, 3
    )


def lend(view, sigma=0.001):
    inverse = cast(view)[0]
    return LentMap(view, inverse, np.full_like(inverse, sigma))


def test_drawn_depths_fit_the_truth_and_what_no_lender_sees_stays_empty():
    turn = Rotation.from_rotvec((0.1, 0.05, 0.4)).as_matrix() @ DOWN
    view, lender = look(0, 0, turn), look(-30, 0).crop(slice(40, 240), slice(80, 320))
    inverse, sigma = draw_maps(view, [lend(lender)])
    truth, places = cast(view)
    x, y = places[..., 0], np.abs(places[..., 1])
    known, error = inverse > 0.0, np.abs(inverse / truth - 1.0)
    assert known[(np.abs(x + 25.0) < 10.0) & (y < 25.0)].all()
    # The roof hides the ground up to x = 20 m from the lender.
    assert not known[(x > 14.0) & (x < 18.0) & (y < 10.0)].any()
    assert np.median(error[known]) < 3e-4
    assert np.mean(error[known] < 2.0 * sigma[known]) > 0.995
    assert np.median(sigma[known]) < 0.002


def test_a_vague_guess_does_not_cover_a_measured_depth():
    view, good = look(0, 0), lend(look(5, 0))
    guess = LentMap(good.view, 1.1 * good.inverse, np.full_like(good.sigma, 0.2))
    assert np.median(draw_maps(view, [guess, good])[0]) == pytest.approx(0.01)


def test_edges_and_holes_are_rough_but_ground_and_roofs_are_not():
    view, lenders = look(0, 0), [lend(look(x, y)) for x, y in product((-15, 15), repeat=2)]
    for lender in lenders:
        lender.inverse[np.linalg.norm(cast(lender.view)[1] - (30.0, 0.0, 0.0), axis=2) < 5.0] = 0.0
    is_rough, places = find_rough(view, lenders, DENSE_OPTIONS), cast(view)[1]
    to_pond, side = np.linalg.norm(places - (30.0, 0.0, 0.0), axis=2), np.abs(places[..., :2]).max(axis=2)
    assert is_rough[to_pond < 4.0].all()
    assert is_rough[(side > 9.6) & (side < 13.0)].mean() > 0.5
    assert not is_rough[(side < 8.0) | ((side > 16.0) & (to_pond > 7.0))].any()


@pytest.mark.parametrize(("support", "is_pole"), [(2.0, True), (1.0, False)])
def test_the_top_of_a_pole_is_within_two_sigmas_and_rough_down_to_its_foot(support, is_pole):
    view, lender = look(-80, 0), lend(look(-40, 0))
    checked = lender.inverse.copy()
    checked[61, 81] = 0.0
    lender.inverse[61, 81] = 1.0 / 80.0
    # The pole is 20 m high, and stands 40.8 m east and 0.8 m south of the view.
    row, foot, top = 61, 131, 143
    inverse, sigma = draw_maps(view, [lender])
    assert 20.0 < 2.0 * sigma[row, top] / inverse[row, top] < 26.0
    raw = RawDepths(lender.inverse.repeat(2, 0).repeat(2, 1), np.full((2, 120, 160), support))
    sketch = sketch_map(lender.view, raw, checked, np.arange(120)[:, None] > 20, DENSE_OPTIONS)
    is_rough = find_rough(view.halve(1), [sketch], DENSE_OPTIONS)
    assert np.all(is_rough[row // 2, foot // 2 : top // 2 + 1] == is_pole)
    assert not is_rough[13:, 30:60].any()
    assert is_rough[:9].all(), "no view finishes these rows"


def test_a_gap_of_the_search_is_not_drawn_over():
    blocks = np.zeros((15, 20), bool)
    blocks[1:3, 1:3] = True
    own = np.full((32, 32), 0.01, np.float32)
    own[0, 0] = own[10, 10] = 0.0
    drawn = np.full((120, 160), 0.02, np.float32)
    whole = CompleteDepths(own, own, np.inf).paste(Region.from_blocks(blocks, look(0, 0), 1), drawn, drawn)
    # Outside, at the corner, inside, and in the gap.
    assert whole.inverse.diagonal()[[15, 16, 17, 26]] == pytest.approx([0.02, 0.02, 0.01, 0.0])
    assert whole.is_drawn.diagonal()[[15, 16, 17, 26]].tolist() == [True, True, False, False]


def test_a_record_comes_back_whole_and_its_file_does_not_change(tmp_path):
    record = np.arange(7, dtype=np.uint8), np.eye(5)[::2], np.zeros((0, 3)), None, "text"
    write_record(tmp_path / "record", record)
    read_record(tmp_path / "record")[0][:] = 9
    np.testing.assert_equal(read_record(tmp_path / "record"), record)
