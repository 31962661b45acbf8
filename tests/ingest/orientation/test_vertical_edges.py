"""The vanishing point of generated edges, whose true directions are known."""

import numpy as np
import pytest
from scipy.spatial.transform import Rotation

from epitransfer.pipeline.ingest.orientation.vanishing_point import fit_vanishing_point

UP = np.array([0.0, 0.0, 1.0])
ASSUMED = Rotation.from_rotvec(np.radians([14.0, -9.0, 0.0])).apply(UP)


def normals_of(directions, rng):
    """Of the planes through a camera and edges all around it, with half a degree of noise."""
    normals = np.cross(rng.normal(0.0, (1.0, 1.0, 0.3), (len(directions), 3)), directions)
    normals = rng.normal(normals / np.linalg.norm(normals, axis=1, keepdims=True), np.radians(0.5))
    return normals / np.linalg.norm(normals, axis=1, keepdims=True)


@pytest.mark.parametrize("seed", range(3))
def test_vertical_edges_win_against_level_ones_and_clutter(seed):
    rng = np.random.default_rng(seed)
    directions = np.vstack([np.repeat(np.eye(3), (150, 150, 100), axis=0), rng.normal(size=(300, 3))])
    found = fit_vanishing_point(normals_of(directions, rng), ASSUMED)
    assert np.degrees(np.arccos(found.up @ UP)) < 0.5
    assert np.degrees(found.sigma_rad) < 5.0


@pytest.mark.parametrize("count", [0, 10, 2000])
def test_clutter_has_no_vanishing_point(count):
    rng = np.random.default_rng(0)
    assert fit_vanishing_point(normals_of(rng.normal(size=(count, 3)), rng), ASSUMED) is None


@pytest.mark.parametrize("seed", range(3))
def test_the_pieces_of_two_roads_are_no_vanishing_point(seed):
    """Seen from the air, the planes of two roads may meet near the vertical."""
    rng = np.random.default_rng(seed)
    roads = np.repeat(np.cross(ASSUMED, np.eye(3)[:2]), 20, axis=0)
    pieces = rng.normal(roads, np.radians(0.3))
    pieces /= np.linalg.norm(pieces, axis=1, keepdims=True)
    clutter = normals_of(rng.normal(size=(100, 3)), rng)
    assert fit_vanishing_point(np.vstack([pieces, clutter]), UP) is None
