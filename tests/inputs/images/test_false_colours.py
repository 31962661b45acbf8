"""Thermal photos in rainbow colours are matched by their values, and all others by their luminance."""

import cv2
import numpy as np
import pytest
from scipy.ndimage import gaussian_filter
from scipy.stats import spearmanr

from epitransfer.pipeline.inputs.images.false_colours import convert_to_grey

_NOISE = gaussian_filter(np.random.default_rng(0).normal(size=(120, 160)), 3.0)
VALUES = np.interp(_NOISE, np.quantile(_NOISE, (0.01, 0.99)), (0, 255)).astype(np.uint8)


def paint(palette):
    jpeg = cv2.imencode(".jpg", cv2.applyColorMap(VALUES, palette))[1]
    return np.ascontiguousarray(cv2.imdecode(jpeg, cv2.IMREAD_COLOR)[..., ::-1])


@pytest.mark.parametrize("palette", [cv2.COLORMAP_JET, cv2.COLORMAP_TURBO, cv2.COLORMAP_RAINBOW])
def test_the_grey_of_a_rainbow_keeps_the_order_of_the_values(palette):
    picture = paint(palette)
    assert abs(spearmanr(convert_to_grey(picture).ravel(), VALUES.ravel())[0]) > 0.97
    assert abs(spearmanr(cv2.cvtColor(picture, cv2.COLOR_RGB2GRAY).ravel(), VALUES.ravel())[0]) < 0.75


def test_an_iron_palette_and_a_colourful_scene_in_light_and_shade_keep_their_luminance():
    shade = np.random.default_rng(1).uniform(0.3, 1.0, (*VALUES.shape, 1))
    for picture in (paint(cv2.COLORMAP_INFERNO), (paint(cv2.COLORMAP_JET) * shade).astype(np.uint8)):
        assert np.array_equal(convert_to_grey(picture), cv2.cvtColor(picture, cv2.COLOR_RGB2GRAY))
