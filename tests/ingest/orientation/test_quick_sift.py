"""The quick features under known changes of an image, beside OpenCV's SIFT."""

import cv2
import numpy as np
import pytest

from epitransfer.pipeline.ingest.orientation.quick_sift import detect_features
from epitransfer.pipeline.match.features import SiftExtractor, mutual_matches, root_sift


@pytest.mark.slow
@pytest.mark.parametrize(("degrees", "scale"), [(10, 1.0), (90, 0.7), (215, 1.5)])
def test_turned_and_scaled_images_match_as_well_as_with_opencv(degrees, scale):
    rng = np.random.default_rng(4)
    ground = sum(60.0 * s * cv2.GaussianBlur(rng.normal(size=(300, 400)), (0, 0), s) for s in (1.5, 3.0, 6.0))
    warp = cv2.getRotationMatrix2D((200, 150), degrees, scale)
    images = [
        np.clip(128 + one, 0, 255).astype(np.uint8) for one in (ground, 0.7 * cv2.warpAffine(ground, warp, (400, 300)))
    ]

    def are_right(one, other):
        ref, src = mutual_matches(root_sift(one.descriptors), root_sift(other.descriptors))
        return np.linalg.norm(one.pixels[ref] @ warp[:, :2].T + warp[:, 2] - other.pixels[src], axis=1) < 1.0

    ours = are_right(*(detect_features(image, 500) for image in images))
    assert ours.mean() > 0.85
    assert ours.sum() > 0.8 * are_right(*SiftExtractor(400, 500).detect(images)).sum() > 50


def test_a_blob_is_found_at_its_centre():
    v, u = np.mgrid[:200, :200]
    image = 50.0 + 150.0 * np.exp(-((u - 90.3) ** 2 + (v - 111.6) ** 2) / 72.0)
    assert detect_features(image.astype(np.uint8), 1).pixels[0] == pytest.approx((90.3, 111.6), abs=0.15)


@pytest.mark.parametrize("shape", [(200, 300), (1, 1), (10, 500)])
def test_blank_and_tiny_images_have_no_features(shape):
    assert len(detect_features(np.full(shape, 90, np.uint8), 100).pixels) == 0
