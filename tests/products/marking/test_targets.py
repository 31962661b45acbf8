import cv2
import numpy as np
import pytest

from epitransfer.pipeline.products.marking.targets import centre_target, find_targets, weigh_kinds
from tests.support.scenes.target_scenes import KINDS, degrade, paint, rough_ground


@pytest.mark.slow
@pytest.mark.parametrize(("kind", "size_px"), [*zip(KINDS, (10, 16, 24, 40), strict=True), ("cross", 50)])
def test_a_target_goes_before_decoys_and_has_its_centre(kind, size_px):
    rng = np.random.default_rng(1)
    ground, centre = rough_ground(rng, 161, 161), np.array([80.7, 79.4])
    for decoy, place in (("stone", (25, 25)), ("plank", (135, 25)), ("corner", (25, 135))):
        paint(ground, decoy, place, 20, rng)
    paint(ground, kind, centre, size_px, rng)
    picture = degrade(ground, 2.0, rng)
    best = find_targets(picture, np.ones((161, 161), bool), 5)[0]
    assert best.kind == kind
    assert np.linalg.norm(best.centre_px - centre) < 1.5
    assert np.linalg.norm(centre_target(picture, weigh_kinds([])).centre_px - centre) < 0.5


def test_nothing_is_found_where_the_photo_ends():
    rng = np.random.default_rng(2)
    picture, valid = rough_ground(rng, 120, 120), np.ones((120, 120), bool)
    paint(picture, "chequered", (90, 60), 20, rng)
    valid[:, 60:] = False
    assert max(target.centre_px[0] for target in find_targets(picture, valid, 5)) < 60


@pytest.mark.parametrize("family", ["6X6_250", "7X7_50", "ARUCO_ORIGINAL", "APRILTAG_36h11"])
def test_other_families_of_codes(family):
    codes = cv2.aruco.getPredefinedDictionary(getattr(cv2.aruco, f"DICT_{family}"))
    code = np.pad(codes.generateImageMarker(7, 5 * (codes.markerSize + 2)), 6, constant_values=255)
    picture = rough_ground(np.random.default_rng(3), 140, 140)
    picture[30 : 30 + len(code), 50 : 50 + len(code)] = code[..., None]
    best = find_targets(picture, np.ones((140, 140), bool), 1)[0]
    assert best.kind == "ArUco"
    assert best.centre_px == pytest.approx(np.add((50, 30), (len(code) - 1) / 2), abs=0.3)
