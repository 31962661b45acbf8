"""One strip is told from several, whatever its shape."""

from itertools import pairwise

import numpy as np
import pytest

from epitransfer.pipeline.core.flight import Flight
from epitransfer.pipeline.core.geometry.arrays import Floats
from epitransfer.pipeline.core.geometry.cameras import Camera
from epitransfer.pipeline.core.geometry.poses import CameraPose
from epitransfer.pipeline.depth.strips import measure_beside_share

_CAMERA = Camera("pinhole", 4000, 3000, 3000.0, 3000.0, 1999.5, 1499.5)
_ALONG = np.arange(30) * 15.0
_TURN = np.linspace(0.0, 2.0 * np.pi, 30, endpoint=False)


def _line(north: float | Floats = 0.0, up: float = 80.0) -> Floats:
    return np.column_stack(np.broadcast_arrays(_ALONG, north, up))


def _share(centres: Floats, axes: Floats | tuple[float, ...] = (0.0, 0.0, -1.0), cut: int = -1) -> float:
    """Of photos that look along the axes at a scene 80 m away; each is paired with the next, except at `cut`."""
    poses = {}
    for i, (centre, axis) in enumerate(zip(centres, np.broadcast_to(axes, centres.shape), strict=True)):
        right = np.cross(axis, (0.3, 0.5, 0.7))
        frame = np.column_stack([right, np.cross(axis, right), axis])
        poses[str(i)] = CameraPose(frame / np.linalg.norm(frame, axis=0), centre)
    kept = {pair: 100 for i, pair in enumerate(pairwise(poses)) if i != cut}
    flight = Flight({}, dict.fromkeys(poses, _CAMERA), {}, poses)
    return measure_beside_share(flight, kept, dict.fromkeys(poses, 80.0))


@pytest.mark.parametrize(
    "centres",
    [
        _line(),
        _line(40.0 * np.sin(_ALONG / 60.0)),
        _line(np.random.default_rng(0).normal(0.0, 2.0, 30)),
        np.vstack([_line(), _line(1.5)]),
        np.vstack([_line(), _line(120.0)]),
    ],
    ids=["straight", "winding", "in wind", "there and back", "no overlap"],
)
def test_one_strip(centres: Floats) -> None:
    assert _share(centres) < 0.1


@pytest.mark.parametrize("apart_m", [10.0, 30.0, 60.0])
def test_parallel_strips_hold_one_another_only_if_pairs_join_them(apart_m: float) -> None:
    centres = np.vstack([_line(), _line(apart_m)])
    assert _share(centres) > 0.9
    assert _share(centres, cut=29) == 0.0


def test_a_drive_is_one_strip_but_an_orbit_and_two_rows_along_a_facade_are_not() -> None:
    assert _share(_line(), (1.0, 0.0, 0.0)) == 0.0
    orbit = 57.0 * np.column_stack([np.cos(_TURN), np.sin(_TURN), np.ones(30)])
    assert _share(orbit, -orbit) == 1.0
    assert _share(np.vstack([_line(up=10.0), _line(up=30.0)]), (0.0, 1.0, 0.0)) > 0.9


@pytest.mark.parametrize(("photos", "is_orbit"), [(30, True), (20, True), (4, False)])
def test_an_orbit_before_a_far_background_is_no_strip(photos, is_orbit):
    outwards = np.column_stack([np.cos(_TURN), np.sin(_TURN), np.zeros(30)])[:photos]
    assert (_share(20.0 * outwards, -outwards) > 0.5) == is_orbit
