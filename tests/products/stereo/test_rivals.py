"""Depths that the photos leave open, on a flat wall with ribs or a plain square beside an irregular pattern."""

import cv2
import numpy as np
import pytest

from epitransfer.pipeline.core.geometry.cameras import Camera
from epitransfer.pipeline.core.geometry.poses import CameraPose
from epitransfer.pipeline.products.stereo.completion import CompleteDepths, complete_depths
from epitransfer.pipeline.products.stereo.consistency import RawDepths, check_depths
from epitransfer.pipeline.products.stereo.options import DENSE_OPTIONS
from epitransfer.pipeline.products.stereo.rivals import measure_rivals
from epitransfer.pipeline.products.stereo.sweep import GreyView
from epitransfer.pipeline.products.stereo.views import PinholeView

CAMERA = Camera("pinhole", 384, 72, 800.0, 800.0, 192.0, 36.0)
DEPTH_M = 20.0
# Of a baseline of 1 m.
PARALLAX_PX = 40
PERIOD_PX = 8
# Samples that all photos show, away from the border between the halves.
RIBS = np.s_[:, 42:78]
IRREGULAR = np.s_[:, 108:]


def measure(baselines_m, parallax_px=PARALLAX_PX, ribs_across=True):
    """The sigmas, in pixels of parallax, of a map that gives the ribs this parallax."""
    rng = np.random.default_rng(0)
    noise = cv2.GaussianBlur(rng.normal(size=(72, 584)), (0, 0), 1.5)
    rows, columns = np.indices(noise.shape)
    ribs = np.sin(2.0 * np.pi * (columns if ribs_across else rows) / PERIOD_PX)
    wall = 128.0 + 30.0 * np.where(columns < 292, ribs, noise / noise.std())
    photos = []
    for x in (0.0, *baselines_m):
        grey = rng.normal(wall[:, 100 + round(x * PARALLAX_PX) :][:, :384], 1.5).clip(1, 255).astype(np.uint8)
        view = PinholeView(CAMERA, CAMERA, CameraPose(np.eye(3), np.array([x, 0.0, 0.0])), np.zeros(3))
        photos.append(GreyView(view, grey))
    inverse = np.full((72, 384), 1.0 / DEPTH_M, np.float32)
    inverse[:, :192] *= parallax_px / PARALLAX_PX
    return parallax_px * measure_rivals(photos[0], photos[1:], inverse, DENSE_OPTIONS)


@pytest.mark.parametrize("baselines_m", [(1.0,), (1.0, -1.0)])
@pytest.mark.parametrize("parallax_px", [PARALLAX_PX, PARALLAX_PX - PERIOD_PX])
def test_two_sigmas_reach_the_next_period(baselines_m, parallax_px):
    sigma_px = measure(baselines_m, parallax_px)
    # Up to two periods lie within reach.
    assert 0.9 * PERIOD_PX < 2.0 * sigma_px[RIBS].min() <= 2.0 * sigma_px.max() < 2.0 * PERIOD_PX
    assert not sigma_px[IRREGULAR].any()


def test_unequal_baselines_decide_between_the_periods():
    assert not measure((1.0, -0.25)).any()
    assert measure((1.0, -0.25), PARALLAX_PX - PERIOD_PX)[RIBS].min() > 0.0


def test_ribs_along_the_baselines_fit_every_depth():
    reach_px = DENSE_OPTIONS.rival_reach * PARALLAX_PX
    sigma_px = measure((1.0, -1.0), ribs_across=False)[RIBS]
    assert reach_px / 4.0 < np.median(sigma_px) < reach_px / 2.0


def test_the_doubt_ends_where_the_depth_changes():
    """The ribs end at sample 96."""
    assert not measure((1.0, -1.0), PARALLAX_PX - PERIOD_PX)[:, 96:].any()


def test_a_pattern_is_not_taken_for_leaves():
    """The surface sees a tree where the sigma is a third of the depth."""
    unmatched = CompleteDepths(np.ones((4, 4), np.float32), np.full((4, 4), 1.0 / 3.0, np.float32), np.inf)
    sigma = unmatched.with_patterns(np.array([[True, False]] * 2)).sigma
    assert sigma[:, :2].max() < 0.25
    assert sigma[:, 2:].min() > 0.3


@pytest.mark.costly
@pytest.mark.parametrize(("nearer", "least", "most"), [(0.0, 0.0, 0.03), (0.12, 0.07, 0.1)])
def test_the_sigma_of_a_plain_square_spans_what_the_search_found_in_half_of_it(nearer, least, most):
    grey = np.random.default_rng(0).integers(30, 220, (72, 384), np.uint8)
    grey[16:56, 160:220] = 240
    found = np.ones((3, 72, 384), np.float32) * np.float32([1.0 / DEPTH_M, 1e-4, 2.0])[:, None, None]
    view, *views = (
        PinholeView(CAMERA, CAMERA, CameraPose(np.eye(3), np.array([x, 0.0, 0.0])), np.zeros(3)) for x in (0, 1, -1)
    )
    others = [(one, RawDepths.from_search(found)) for one in views]
    found[1:, 16:56, 160:220] = np.float32([1e-2, 0.0])[:, None, None]
    found[0, 16:56, 160:190] *= 1.0 + nearer
    raw = RawDepths.from_search(found)
    checked = check_depths(view, raw, others, np.inf)
    whole = complete_depths(GreyView(view, grey), raw, checked, others, np.array([0.0, 0.0, -1.0]))
    other_half = whole.sigma[22:50, 195:214]
    assert least < other_half.min() <= other_half.max() < most
    assert whole.sigma[:, 60:150].max() < 0.005
