"""Reduced copies of photos."""

import hashlib

import cv2
import numpy as np
import pytest

from epitransfer.pipeline.core.flight import ImageFile
from epitransfer.pipeline.inputs.images.cache import (
    read_preview,
    read_working_copy,
    remove_working_copies,
    store_copies,
)


def write_photo(folder, width=3400, height=400, suffix=".jpg"):
    """A red disc around (3000, 200), on a left half that is white."""
    pixels = cv2.circle(np.zeros((height, width, 3), np.uint8), (3000, 200), 60, (0, 0, 255), -1)
    pixels[:, :1000] = 255
    cv2.imwrite(str(file := folder / f"photo{suffix}"), pixels)
    return file, ImageFile(str(file), hashlib.sha256(file.read_bytes()).hexdigest())


@pytest.mark.parametrize(("width", "height", "suffix"), [(3400, 400, ".jpg"), (3401, 403, ".jpg"), (3400, 400, ".png")])
def test_copies_need_no_photo_and_keep_places_and_colours(tmp_path, width, height, suffix):
    file, image = write_photo(tmp_path, width, height, suffix)
    store_copies(tmp_path, image.sha256, file.read_bytes())
    grey = read_working_copy(image, tmp_path)
    file.unlink()
    assert grey.shape == (height // 2, 1700)
    sums = cv2.moments(grey * (np.arange(1700) > 1000))
    centre = (np.array([sums["m10"], sums["m01"]]) / sums["m00"] + 0.5) * (width, height) / grey.shape[::-1] - 0.5
    assert centre == pytest.approx((3000, 200), abs=0.1)
    assert read_preview(image, tmp_path)[50, 750].tolist() == pytest.approx([255, 0, 0], abs=10)


def test_damaged_and_removed_copies_are_made_again_with_the_same_pixels(tmp_path):
    file, image = write_photo(tmp_path)
    store_copies(tmp_path, image.sha256, file.read_bytes())
    grey, preview = read_working_copy(image, tmp_path), read_preview(image, tmp_path)
    for copy in tmp_path.glob("*/*"):
        copy.write_bytes(copy.read_bytes()[:700])
    assert np.array_equal(read_working_copy(image, tmp_path), grey)
    assert np.array_equal(read_preview(image, tmp_path), preview)
    remove_working_copies(tmp_path)
    assert [copy.suffix for copy in tmp_path.glob("*/*")] == [".jpg"]
    assert np.array_equal(read_working_copy(image, None), grey)
