"""Surfaces that drift are found; ground with two true heights at one place is not."""

from __future__ import annotations

from collections.abc import Callable

import numpy as np
import pytest

from epitransfer.pipeline.core.flight import Flight
from epitransfer.pipeline.core.geometry.arrays import Bools, Floats
from epitransfer.pipeline.core.geometry.poses import CameraPose, PoseCovariances
from epitransfer.pipeline.fuse.drift import DRIFT_OPTIONS, find_drifting_points, flight_directions

HEIGHT_M, HALF_RIVER_M, POINTS = 40.0, 9.0, 12_000
SEEDS = range(5)


def survey(rng: np.random.Generator) -> tuple[Floats, Floats]:
    """Level ground (n, 3) of 80 by 80 m, and whether a strip to the east (1) or to the west (-1) gave each point."""
    xyz = np.column_stack([rng.uniform(-40.0, 40.0, (POINTS, 2)), rng.normal(0.0, 0.03, POINTS)])
    return xyz, rng.choice([-1.0, 1.0], POINTS)


def find(xyz: Floats, sign: Floats, turn_rad: float = 0.0, sigma_m: float = 0.05) -> Bools:
    turn = np.array([[np.cos(turn_rad), np.sin(turn_rad), 0.0], [-np.sin(turn_rad), np.cos(turn_rad), 0.0], [0, 0, 1]])
    placed, direction = xyz @ turn + [5e5, 4e6, 600.0], sign[:, None] * turn[0]
    return find_drifting_points(
        placed, direction, HEIGHT_M - xyz[:, 2], lambda one, _: np.full(len(one), sigma_m), DRIFT_OPTIONS
    )


def add_river(xyz: Floats, sign: Floats, speed_share: float) -> Bools:
    """Lets a band 1.5 m below the ground drift east, at a share of the drone's speed; returns its points."""
    water = np.abs(xyz[:, 1]) < HALF_RIVER_M
    xyz[water, 2] += HEIGHT_M - (HEIGHT_M + 1.5) / (1.0 - speed_share * sign[water])
    return water


@pytest.mark.slow
@pytest.mark.parametrize("seed", SEEDS)
@pytest.mark.parametrize(("speed_share", "margin_m"), [(0.01, 0.0), (0.036, 2.5), (0.12, 0.0)])
def test_the_water_is_found_and_the_banks_stay(seed: int, speed_share: float, margin_m: float) -> None:
    """At 0.036 the upper layer is level with the banks, which confirm the points next to them."""
    rng = np.random.default_rng(seed)
    xyz, sign = survey(rng)
    water = add_river(xyz, sign, speed_share)
    found = find(xyz, sign, rng.uniform(0.0, 2.0 * np.pi))
    assert found[water & (np.abs(xyz[:, 1]) < HALF_RIVER_M - margin_m)].mean() > 0.99
    assert found[~water].mean() < 0.001


@pytest.mark.parametrize("seed", SEEDS)
def test_a_layer_continues_for_half_the_depth_where_one_direction_sees_it(seed: int) -> None:
    xyz, sign = survey(np.random.default_rng(seed))
    sign[xyz[:, 0] > 0.0] = 1.0
    water, found = add_river(xyz, sign, 0.1), find(xyz, sign)
    assert found[water & (xyz[:, 0] < 15.0)].mean() > 0.99
    assert not found[~water | (xyz[:, 0] > 25.0)].any()


def _forest(xyz: Floats, _sign: Floats, rng: np.random.Generator) -> None:
    xyz[:, 2] += rng.uniform(0.0, 15.0, POINTS)


def _glass_roof(xyz: Floats, _sign: Floats, rng: np.random.Generator) -> None:
    xyz[:, 2] += rng.choice([0.0, 5.0], POINTS)


def _ground_that_one_strip_sees_under_a_roof(xyz: Floats, sign: Floats, rng: np.random.Generator) -> None:
    xyz[(sign > 0.0) | (rng.random(POINTS) < 0.5), 2] += 5.0


def _step_between_two_strips(xyz: Floats, sign: Floats, _rng: np.random.Generator) -> None:
    sign[:] = np.sign(xyz[:, 1])
    xyz[:, 2] += 3.0 * sign


def _walls_that_face_one_strip(xyz: Floats, sign: Floats, rng: np.random.Generator) -> None:
    wall = (np.abs(xyz[:, 1]) < 20.0) & (sign > 0.0)
    xyz[wall, 1], xyz[wall, 2] = np.round(xyz[wall, 1], -1), rng.uniform(0.0, 10.0, wall.sum())


def _wrong_matches(xyz: Floats, sign: Floats, rng: np.random.Generator) -> None:
    xyz[:, 2] += 4.0 * sign * (rng.random(POINTS) < 0.2)


@pytest.mark.slow
@pytest.mark.parametrize("seed", SEEDS)
@pytest.mark.parametrize(
    "change",
    [
        _forest,
        _glass_roof,
        _ground_that_one_strip_sees_under_a_roof,
        _step_between_two_strips,
        _walls_that_face_one_strip,
        _wrong_matches,
    ],
)
def test_still_things_stay(seed: int, change: Callable[[Floats, Floats, np.random.Generator], None]) -> None:
    rng = np.random.default_rng(seed)
    xyz, sign = survey(rng)
    change(xyz, sign, rng)
    assert find(xyz, sign).mean() < 0.002


def test_a_gap_that_the_poses_explain_is_no_drift() -> None:
    xyz, sign = survey(np.random.default_rng(0))
    xyz[:, 2] += 0.5 * sign
    assert find(xyz, sign, sigma_m=0.3).mean() > 0.99
    assert not find(xyz, sign, sigma_m=0.4).any()


@pytest.mark.parametrize("count", [0, 1, 23, 24, 500])
def test_few_points_and_points_at_one_place(count: int) -> None:
    assert not find(np.zeros((count, 3)), np.resize([1.0, -1.0], count)).any()


@pytest.mark.parametrize(("times", "east"), [((None, None, None), 1.0), ((7, 7, 7), 1.0), ((9, 8, 7), -1.0)])
def test_the_direction_leads_from_the_earlier_photo_to_the_later(times: tuple[int | None, ...], east: float) -> None:
    poses = {name: CameraPose(np.eye(3), np.array([x, 0.0, 0.0])) for name, x in zip("abc", (0, 8, 3), strict=True)}
    errors = PoseCovariances.from_blocks(list(poses), [(name, name, np.eye(6)) for name in poses])
    flight = Flight(dict(zip(poses, times, strict=True)), {}, {}, poses, errors)
    frames, track = np.array([[0, 1], [1, 0], [2, 1], [2, 0], [2, 1]]), np.array([0, 0, 1, 2, 2])
    assert flight_directions(flight, frames, track)[:, 0] == pytest.approx([east, -east, 0.0])
