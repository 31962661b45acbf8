"""What is planted in all photos is found and removed; scenes that only look fixed are left alone."""

from __future__ import annotations

from collections.abc import Callable
from pathlib import Path

import cv2
import numpy as np
import pytest

from epitransfer.pipeline.core.flight import ImageFile
from epitransfer.pipeline.core.geometry.arrays import Bools, Bytes, Floats
from epitransfer.pipeline.inputs.images import pattern_search as search
from epitransfer.pipeline.inputs.images.fixed_pattern import FixedPattern, extract_detail, remove_pattern, shows_scene
from tests.support.scenes.fixed_content import ground, paint_obstacles, sensor_pattern

SHAPE, COUNT = (240, 320), 16


def to_bytes(values: Floats) -> Bytes:
    return np.rint(np.clip(values, 0, 255)).astype(np.uint8)


def examine(photos: list[Bytes]) -> tuple[bool, Bools | None]:
    usual = np.median(search.correlate_in_turn(photos), axis=0)
    return search.shows_pattern(usual), search.find_obstacles(photos, usual)


def horizon(k: int) -> Floats:
    rows, columns = np.indices(SHAPE)
    return np.where(rows < 60 + (columns - 160) ** 2 / 1500, 230.0, ground(SHAPE, k))


def road(k: int) -> Floats:
    return np.where(np.abs(np.arange(SHAPE[1]) - 160) < 12, 220.0, ground(SHAPE, k))


SCENES: dict[str, Callable[[int], Floats]] = {
    "ground": lambda k: ground(SHAPE, k),
    "curved horizon": horizon,
    "road below": road,
    "hover": lambda _: ground(SHAPE, 0),
    "drifting hover": lambda k: np.roll(ground(SHAPE, 0), k, axis=1),
    "snow": lambda _: np.full(SHAPE, 240.0),
    "overexposed": lambda _: np.full(SHAPE, 300.0),
}


@pytest.mark.slow
@pytest.mark.parametrize("scene", SCENES)
def test_clean_photos_are_left_alone(scene: str) -> None:
    noise = np.random.default_rng(0).normal(0.0, 2.0, (COUNT, *SHAPE))
    assert examine([to_bytes(SCENES[scene](k) + noise[k]) for k in range(COUNT)]) == (False, None)


def test_a_pattern_is_removed_at_the_gain_of_each_photo(tmp_path: Path) -> None:
    pattern, gains = sensor_pattern(SHAPE, 0), np.linspace(0.6, 1.6, COUNT)
    clean = [ground(SHAPE, k, contrast=3.0) for k in range(COUNT)]
    photos = [to_bytes(one + gain * pattern) for one, gain in zip(clean, gains, strict=True)]
    assert examine(photos) == (True, None)
    name = FixedPattern(search.estimate_offsets(lambda: photos)).save(tmp_path)
    for k in (0, -1):
        found = remove_pattern(ImageFile("", "", str(tmp_path / name)), photos[k])
        assert np.std(extract_detail(found - cv2.GaussianBlur(clean[k], (0, 0), 1.0))) < 1.3
        assert np.std(extract_detail(cv2.GaussianBlur(photos[k] - clean[k], (0, 0), 1.0))) > 2.0


@pytest.mark.parametrize("leg_grey", [20, 100])
def test_a_leg_and_a_text_are_masked_and_little_else(leg_grey: int, tmp_path: Path) -> None:
    photos = [paint_obstacles(to_bytes(ground(SHAPE, k)), leg_grey) for k in range(COUNT)]
    true = paint_obstacles(np.zeros(SHAPE, np.uint8)) > 0
    has_pattern, mask = examine(photos)
    assert not has_pattern
    assert mask is not None
    assert mask[true].mean() > 0.99
    assert mask.mean() < 2.0 * true.mean()
    image = ImageFile("", "", str(tmp_path / FixedPattern(None, mask).save(tmp_path)))
    painted = remove_pattern(image, np.dstack([photos[0]] * 3))[..., 1]
    assert np.array_equal(painted[~mask], photos[0][~mask])
    assert np.abs(extract_detail(painted, 1.0)[true]).max() < 15.0
    # In a photo of twice the size.
    assert shows_scene(image, np.array([[560.0, 400.0], [100.0, 400.0]]), (640, 480)).tolist() == [False, True]
