"""The size at which two photos of a plane are matched."""

from dataclasses import replace
from hashlib import sha256

import cv2
import numpy as np
import pytest

from epitransfer.pipeline.core.flight import ImageFile
from epitransfer.pipeline.core.workers.work import Work
from epitransfer.pipeline.match.guides import GuidedPair
from epitransfer.pipeline.match.matching_size import choose_matching_sizes
from epitransfer.pipeline.match.pair_matching import PosedImage
from epitransfer.pipeline.match.tracker import Tracker
from tests.support.scenes.plane_photos import PLANE_CAMERA, plane_photos

TRACKER = Tracker(max_image_px=800, spacing_px=14.0, full_size=True, band_sigmas=4.0, scene_m=30.0, ground_m=0.0)


@pytest.mark.parametrize(("blur_px", "noise", "halvings"), [(0.1, 0.0, 0), (0.1, 1.2, 1), (4.0, 0.03, 1)])
def test_photos_are_halved_only_without_fine_detail(tmp_path, blur_px, noise, halvings):
    rng = np.random.default_rng(20)
    photos = plane_photos(rng, (PLANE_CAMERA, PLANE_CAMERA))
    images = []
    for name, image, pose in zip("ab", photos.images, photos.poses, strict=True):
        spoiled = rng.normal(cv2.GaussianBlur(image, (0, 0), blur_px), noise * image.std())
        path = tmp_path / f"{name}.png"
        cv2.imwrite(str(path), spoiled.clip(0, 255).astype(np.uint8))
        file = ImageFile(str(path), sha256(path.read_bytes()).hexdigest())
        images.append(PosedImage(file, PLANE_CAMERA, pose, None, pose.rotation))
    (pair,) = choose_matching_sizes(Work(), TRACKER, [GuidedPair("a~b", *images, is_needed=True)], "tracker")
    assert pair.halvings == halvings
    tracker = replace(TRACKER, halvings=halvings)
    matches = tracker.match(*map(tracker.load, images))
    errors_px = np.linalg.norm(photos.errors(matches.ref_px, matches.src_px), axis=1)[matches.inlier]
    assert len(errors_px) > 200
    assert np.median(errors_px) < 0.5
