"""Wrong matches on the epipolar line: edges, other photos and neighbours show them."""

from types import SimpleNamespace

import cv2
import numpy as np
import pandas as pd
import pytest

from epitransfer.pipeline.depth.checks import CONTRADICTED, NO_PARALLAX, find_gross_errors, fit_surface
from epitransfer.pipeline.match.subpixel import CORNER_FIT, CORNER_PATCH, GUIDED_FIT, PatchFits, PhotoLevel

GRID = np.mgrid[20:400:20, 20:400:20].reshape(2, -1).T.astype(float)


def test_a_patch_on_a_line_fits_only_where_its_details_fit():
    ground = cv2.GaussianBlur(np.random.default_rng(0).normal(80.0, 15.0, (60, 2000)), (0, 0), 0.8)
    ground[28:33] += 120.0
    photo = PhotoLevel(ground.astype(np.uint8), np.ones(2)).blur()
    ref = np.column_stack([np.arange(30.0, 1900.0, 10.0), np.full(187, 30.0)])

    def accepted(along_px, options):
        start = PatchFits(
            ref, ref + np.array([along_px, 0.0]), np.tile(np.eye(2), (187, 1, 1)), np.zeros(187), np.zeros((187, 3))
        )
        return np.mean(start.refit(photo, photo, CORNER_PATCH, options).correlation > 0.85)

    assert accepted(40.0, CORNER_FIT) > 0.3
    assert accepted(40.0, GUIDED_FIT) < 0.02
    assert accepted(0.5, GUIDED_FIT) == 1.0


def test_most_depths_of_a_pixel_decide():
    depth = np.random.default_rng(1).normal(50.0, 0.05, (3, len(GRID)))
    kept, parallax = np.ones(depth.shape, bool), np.full(len(GRID), 0.1)
    # One against two, one against one, and one alone.
    depth[0, :3], kept[2, 1:3], kept[1, 2], parallax[3] = 55.0, False, False, 0.0005
    found = [
        SimpleNamespace(depths=SimpleNamespace(depth_m=d), kept=k, pixel_sigma_m=0.001 * d, parallax_rad=parallax)
        for d, k in zip(depth, kept, strict=True)
    ]
    reason = np.array(find_gross_errors([GRID] * 3, found, 1000.0))
    assert np.argwhere(reason == CONTRADICTED).tolist() == [[0, 0], [0, 1], [1, 1]]
    assert np.argwhere(reason == NO_PARALLAX)[:, 1].tolist() == [3, 3, 3]


def test_a_spike_is_off_the_surface_and_a_steep_plane_is_not():
    depth = 1.0 / (0.01 + GRID @ (1e-4, 2e-5))
    assert fit_surface(GRID, depth, 0.001 * depth).distance.max() < 1e-3
    depth[200] *= 1.1
    assert fit_surface(GRID, depth, 0.001 * depth).distance[200] == pytest.approx(0.1, rel=0.25)


@pytest.mark.parametrize(("shared_m", "low_m", "high_m"), [(0.0, 0.0, 0.035), (0.1, 0.08, 0.11), (5.0, 0.14, 0.17)])
def test_neighbours_show_the_error_that_all_pairs_of_a_pixel_share(shared_m, low_m, high_m):
    """The mean of four pairs has a sigma of 0.05 m. Scatter far beyond it is a rough surface."""
    rng = np.random.default_rng(2)
    depth = (rng.normal(50.0, shared_m, len(GRID)) + rng.normal(0.0, 0.1, (4, len(GRID)))).ravel()
    found_m = depth * fit_surface(np.tile(GRID, (4, 1)), depth, np.full(len(depth), 0.1)).patch_sigma
    assert low_m <= np.sqrt(np.mean(found_m**2)) < high_m


def test_a_jump_makes_its_surroundings_doubtful_and_needs_a_second_pair():
    depth = np.full(len(GRID), 50.0)
    depth[[60, 200]] = 25.0
    rows = np.r_[: len(GRID), 60]
    found = fit_surface(GRID[rows], depth[rows], np.full(len(rows), 0.1))
    assert found.lone_jump[[60, 200, 300]].tolist() == [False, True, False]
    assert (found.distance[[200, 202, 205]] > 0.2).tolist() == [True, True, False]


def test_each_point_has_its_track(small_run):
    points = pd.read_parquet(small_run / "points", columns=["tile", "frame_id", "u", "v", "n_frames"])
    points["point"] = points.groupby("tile").cumcount()
    seen = pd.read_parquet(small_run / "observations")
    assert seen.groupby(["tile", "point"], sort=False).frame_id.nunique().tolist() == points.n_frames.tolist()
    assert len(points.merge(seen)) == len(points)
