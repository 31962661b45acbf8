"""Photos with different exposures give a place one colour."""

import numpy as np

from epitransfer.pipeline.core.geometry.cameras import Camera
from epitransfer.pipeline.core.geometry.poses import CameraPose
from epitransfer.pipeline.products.stereo.dense_photos import balance_colours, sample_tones
from epitransfer.pipeline.products.stereo.views import PinholeView


def test_two_exposures_meet_in_between():
    camera, grey = Camera("pinhole", 320, 240, 200.0, 200.0, 159.5, 119.5), np.ones((240, 320), np.uint8)
    views = [
        PinholeView.from_camera(camera, CameraPose(np.eye(3), np.array([x, 0, 0])), np.zeros(3), 1) for x in (0, 2)
    ]
    # At 10 m, the second photo is shifted by 20 samples.
    wall = 120.0 + 40.0 * np.sin(np.arange(180) / 9.0)[None, :, None] * np.ones((120, 1, 3))
    colours = [(wall[:, :160] * 1.2).astype(np.uint8), (wall[:, 20:] * (0.8, 0.9, 1.0)).astype(np.uint8)]
    tones, inverse = [sample_tones(colour, grey) for colour in colours], np.full((120, 160), 0.1, np.float32)
    one, other = (
        balance_colours(views[k], colours[k], inverse, tones[k], [(views[1 - k], tones[1 - k])]) for k in (0, 1)
    )
    assert np.abs(one[:, 40:140] / other[:, 20:120] - 1.0).max() < 0.04
    assert 0.95 < np.mean(one[:, 60:120, 0] / wall[:, 60:120, 0]) < 1.05
