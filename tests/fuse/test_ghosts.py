"""Points without pixels: level ground 40 m below two strips, and a thing whose place is known."""

import numpy as np
import pyarrow as pa
import pyarrow.parquet as pq
import pytest

from epitransfer.pipeline.core.geometry.cameras import Camera
from epitransfer.pipeline.fuse.bodies import SeenPoints, find_roofs, join_bodies
from epitransfer.pipeline.fuse.mirrors import find_mirror_images
from epitransfer.pipeline.fuse.poles import find_poles
from epitransfer.pipeline.fuse.vehicles import find_moving_points
from epitransfer.pipeline.products.stereo.sparse_ghosts import SparseGhosts

CENTRES = np.array([(east, north, 40.0) for east in (0.0, 12.0) for north in np.arange(-16.0, 17.0, 8.0)])
DOWN = np.diag([1.0, -1.0, -1.0])
FIRST_STRIP, BOTH_STRIPS = range(1, 4), (1, 2, 3, 6, 7, 8)


def lay_out(west, east, south, north, height):
    rng = np.random.default_rng(0)
    x, y = np.mgrid[west:east:0.7, south:north:0.7].reshape(2, -1)
    x, y = rng.normal([x, y], 0.12)
    return np.column_stack([x, y, rng.normal(height(x, y), 0.01)])


def observe(thing, photos, ground, n_photos=10):
    """All photos see the ground. The thing comes first."""
    xyz = np.vstack([thing, ground])
    of_thing = [(point, photo) for point in range(len(thing)) for photo in photos]
    of_ground = [(point, photo) for point in range(len(thing), len(xyz)) for photo in range(n_photos)]
    point, photo = np.array(of_thing + of_ground).T
    is_good = np.ones(len(xyz), bool)
    is_on_pole = find_poles(xyz, xyz - CENTRES[2])
    seen = SeenPoints(xyz, is_good, is_on_pole, np.full(len(xyz), 2), point, photo, CENTRES, np.array([DOWN] * 10))
    bodies = join_bodies(seen)
    return seen, bodies, find_roofs(seen, bodies)


def judge_box(height_m, photos, *, bare_m, n_photos=10):
    """The ground has no points within `bare_m` of the box, as a plain road has none."""
    box = lay_out(1.0, 3.5, -4.0, 4.0, lambda x, _: height_m + 0.0 * x)
    ground = lay_out(-25.0, 35.0, -30.0, 30.0, lambda x, _: 0.0 * x)
    ground = ground[(np.abs(ground[:, :2] - (2.0, 0.0)) > np.add((1.5, 4.0), bare_m)).any(axis=1)]
    seen, bodies, roof_m = observe(box, photos, ground, n_photos)
    found = find_moving_points(seen, bodies, roof_m, bodies.is_in_large)
    assert not found.is_refuted[len(box) :].any()
    assert not found.off_ground_m[len(box) :].any()
    return found.is_refuted[: len(box)], found.off_ground_m[: len(box)]


def test_a_body_under_measured_ground_is_refuted():
    assert judge_box(-6.0, FIRST_STRIP, bare_m=-9.0)[0].all()


def test_a_floor_that_is_seen_from_the_side_below_a_table_is_sound():
    floor = lay_out(-44.0, -40.0, -4.0, 4.0, lambda x, _: 24.0 + 0.0 * x)
    table = lay_out(-70.0, -40.0, -30.0, 30.0, lambda x, _: 27.0 + 0.0 * x)
    seen, bodies, roof_m = observe(floor, BOTH_STRIPS, table)
    assert np.isfinite(roof_m[: len(floor)]).mean() > 0.5
    assert not find_moving_points(seen, bodies, roof_m, bodies.is_in_large).is_refuted.any()


def test_a_body_that_the_next_strip_does_not_show_is_refuted():
    assert judge_box(6.0, FIRST_STRIP, bare_m=4.0)[0].all()


def test_a_shed_that_both_strips_show_is_sound():
    is_refuted, off_ground_m = judge_box(6.0, BOTH_STRIPS, bare_m=4.0)
    assert not is_refuted.any()
    assert not off_ground_m.any()


def test_one_strip_leaves_it_unproven_by_its_height():
    is_refuted, off_ground_m = judge_box(6.0, FIRST_STRIP, bare_m=4.0, n_photos=5)
    assert not is_refuted.any()
    assert off_ground_m == pytest.approx(6.0, abs=0.1)


def scatter(size_m, count, *, foot_m=0.0, east_m=20.0):
    """Points in an upright box beside the first strip, from its foot to its top."""
    shares = np.random.default_rng(1).uniform(-0.5, 0.5, (count, 3))
    shares[:, 2] = np.linspace(0.0, 1.0, count)
    return shares * size_m + (east_m, 5.0, foot_m)


def judge_beside_one_strip(thing):
    """Whether its points are on a pole, and how far off they may be."""
    seen, bodies, roof_m = observe(thing, FIRST_STRIP, lay_out(-25.0, 35.0, -30.0, 30.0, lambda x, _: 0.0 * x), 5)
    assert not seen.is_on_pole[len(thing) :].any()
    off_ground_m = find_moving_points(seen, bodies, roof_m, bodies.is_in_large).off_ground_m
    return seen.is_on_pole[: len(thing)], off_ground_m[: len(thing)]


@pytest.mark.parametrize(
    "pole",
    [
        pytest.param(scatter((1.2, 1.2, 9.0), 14, foot_m=1.0), id="mast"),
        pytest.param(scatter((1.2, 1.2, 6.0), 8, foot_m=9.0), id="hidden foot"),
        pytest.param(scatter((0.3, 0.3, 2.5), 3, foot_m=1.5), id="three points"),
    ],
)
def test_a_pole_stands_still(pole):
    is_on_pole, off_ground_m = judge_beside_one_strip(pole)
    assert is_on_pole.all()
    assert not off_ground_m.any()


def test_a_cross_arm_does_not_hide_its_pole():
    arm = [(east_m, 5.0, 12.2) for east_m in (18.2, 18.6, 21.5)]
    is_on_pole, _ = judge_beside_one_strip(np.vstack([scatter((0.5, 0.5, 10.0), 15, foot_m=2.0), arm]))
    assert is_on_pole.tolist() == [True] * 15 + [False] * 3


@pytest.mark.parametrize(
    "thing",
    [
        pytest.param(scatter((2.0, 0.1, 3.5), 30, foot_m=5.0), id="front of a lorry"),
        pytest.param(scatter((2.0, 10.0, 3.5), 90, foot_m=5.0), id="lorry"),
        pytest.param(scatter((0.4, 0.3, 1.7), 6, foot_m=5.0), id="person"),
        pytest.param(scatter((0.2, 0.2, 6.0), 2, foot_m=5.0), id="two points"),
        pytest.param(np.vstack([scatter((0.5, 0.5, 0.2), 4, foot_m=2.0), (20.0, 5.0, 9.0)]), id="stray above a box"),
        pytest.param(scatter((0.2, 0.2, 6.0), 6, foot_m=5.0, east_m=1.0), id="along the rays"),
    ],
)
def test_what_may_float_keeps_its_height_as_its_doubt(thing):
    is_on_pole, off_ground_m = judge_beside_one_strip(thing)
    assert not is_on_pole.any()
    assert off_ground_m == pytest.approx(thing[:, 2], abs=0.1)


def test_a_pole_does_not_vouch_for_the_roof_that_floats_through_it():
    roof = lay_out(19.0, 21.5, 1.0, 9.0, lambda x, _: 6.0 + 0.0 * x)
    is_on_pole, off_ground_m = judge_beside_one_strip(np.vstack([roof, scatter((0.5, 0.5, 12.0), 9, foot_m=2.0)]))
    assert is_on_pole[-5:].all()
    assert off_ground_m[: len(roof)] == pytest.approx(6.0, abs=0.1)


def read_blank(_):
    return np.zeros((300, 400), np.float32), Camera("pinhole", 400, 300, 300.0, 300.0, 199.5, 149.5)


@pytest.mark.parametrize(
    ("underside", "is_mirrored"), [(lambda x, _: -0.6 * x, True), (lambda _, y: 0.4 * y - 9.0, False)]
)
def test_only_what_is_symmetric_about_a_level_is_a_mirror_image(underside, is_mirrored):
    bank = lay_out(0.0, 30.0, -30.0, 30.0, lambda x, _: 0.6 * x)
    shore = lay_out(-40.0, -0.5, -30.0, 30.0, lambda x, _: 0.0 * x)
    below = lay_out(3.0, 11.0, -15.0, 15.0, underside)
    found = find_mirror_images(*observe(below, BOTH_STRIPS, np.vstack([bank, shore])), read_blank)
    assert not found[len(below) :].any()
    assert found[: len(below)].mean() == pytest.approx(float(is_mirrored), abs=0.05)


def test_dense_places_follow_their_nearest_sparse_point(tmp_path):
    ground = lay_out(0.0, 60.0, 0.0, 60.0, lambda x, _: 0.0 * x)
    ghosts = np.array([(10.0, 10.0, -8.0), (40.0, 40.0, 5.0)])
    for name, xyz, more in (
        ("points", np.vstack([ground, ghosts[1]]), {}),
        ("ghosts", ghosts, {"cause": ["mirror image", "unproven"], "doubt": [None, 0.125]}),
    ):
        (tmp_path / name).mkdir()
        pq.write_table(pa.table(dict(zip("xyz", xyz.T, strict=True)) | more), tmp_path / name / "t_0_0.parquet")
    places = np.array([(12.0, 20.0, -9.0), (10.0, 10.0, 0.0), (41.0, 40.0, 5.0), (55.0, 40.0, 5.0), (2.0, 22.0, -2.0)])
    sparse = SparseGhosts(tmp_path / "points", tmp_path / "ghosts", 100, np.ones(3))
    assert sparse.measure_doubt(places, np.full(5, 40.0)).tolist() == [np.inf, 0.0, 0.125, 0.0, np.inf]
