"""The features of the photos of a card, without pixels: points on rolling ground, each with its own descriptor."""

from dataclasses import dataclass

import numpy as np

from epitransfer.pipeline.match.features import Features
from tests.support.scenes.feature_scenes import features
from tests.support.scenes.untidy_cards import HEIGHT_M, LENS

_NEW_PER_PHOTO, _MOST_PER_PHOTO = 70, 260
_FARTHEST_M = 5.0 * HEIGHT_M
_NOISE_PX = 1.0


@dataclass(frozen=True)
class Ground:
    points_m: np.ndarray  # the strongest first
    descriptors: np.ndarray

    @classmethod
    def below(cls, exposures):
        """Each photo adds points where it looks."""
        rng = np.random.default_rng(0)
        camera = LENS.camera
        found = []
        for one in exposures:
            pixels = rng.uniform(0.0, (camera.width, camera.height), (_NEW_PER_PHOTO, 2))
            rays = camera.rays(pixels) @ one.rotation.T
            depth_m = -one.centre_m[2] / rays[:, 2]
            found.append((one.centre_m + depth_m[:, None] * rays)[(depth_m > 0.0) & (depth_m < _FARTHEST_M)])
        points_m = rng.permutation(np.vstack(found))
        points_m[:, 2] = 2.0 * np.sin(points_m[:, :2] / 17.0).sum(axis=1) + rng.uniform(0.0, 2.0, len(points_m))
        return cls(points_m, (255.0 * rng.random((len(points_m), 128)) ** 6).astype(np.uint8))

    def photograph(self, exposure) -> Features:
        rng = np.random.default_rng(round(1000.0 * exposure.time_s))
        pixels = LENS.camera.project((self.points_m - exposure.centre_m) @ exposure.rotation)
        seen = np.flatnonzero(LENS.camera.contains(pixels))[:_MOST_PER_PHOTO]
        return features(rng.normal(pixels[seen], _NOISE_PX), self.descriptors[seen])
