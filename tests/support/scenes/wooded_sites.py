"""Points of a site with hills, woods and flat-roofed houses, and its terrain or surface; without photos."""

from dataclasses import dataclass

import numpy as np

from epitransfer.pipeline.refine.control.reference_surface import ReferenceSurface, SurveyTraits

DISTANCE_M = 50.0
NOISE_M = 0.04
_HALF_M = 40.0
_CLEARINGS = np.array([(-22.0, -20.0), (24.0, -12.0), (0.0, 25.0)])


@dataclass(frozen=True)
class WoodedSite:
    """A wood with three clearings, or a village."""

    clearing_m: float = 8.0  # their radius
    is_village: bool = False
    hills_m: float = 2.0
    seed: int = 0

    def measure_ground(self, xy):
        x, y = xy.T
        return self.hills_m * (np.sin(x / 13.0 + self.seed) * np.cos(y / 17.0) + 0.4 * np.sin(x / 7.0 + y / 9.0))

    def measure_objects(self, xy):
        """(n,) their heights above the ground."""
        x, y = xy.T
        if self.is_village:
            plot = xy // 18.0
            is_house = np.all(xy % 18.0 < 13.0, axis=1)
            middle_m = self.measure_ground(18.0 * plot + 6.5)
            height_m = 6.0 + 2.5 * np.sin(plot @ (2.3, 5.1) + self.seed)
            return is_house * (middle_m + height_m - self.measure_ground(xy))
        beyond_m = np.linalg.norm(xy[:, None] - _CLEARINGS, axis=2).min(axis=1) - self.clearing_m
        crowns_m = 12.0 + 2.5 * np.sin(x / 1.7 + np.sin(y / 5.0)) * np.sin(y / 1.9 + np.sin(x / 6.0))
        return np.clip(beyond_m / 2.0, 0.0, 1.0) * crowns_m

    def draw_points(self, count=9000):
        """(n, 3) with noise, and their true heights (n,) above the ground."""
        rng = np.random.default_rng(self.seed)
        xy = rng.uniform(-_HALF_M, _HALF_M, (count, 2))
        above_m = self.measure_objects(xy)
        return np.column_stack([xy, self.measure_ground(xy) + above_m + rng.normal(0.0, NOISE_M, count)]), above_m

    def survey(self, *, has_objects=False, **traits):
        """With cells of 1 m."""
        xy = np.mgrid[-55.0:55.0, -55.0:55.0].reshape(2, -1).T
        z = self.measure_ground(xy) + has_objects * self.measure_objects(xy)
        return ReferenceSurface(
            np.column_stack([xy, z]), None, DISTANCE_M, is_laser=True, traits=SurveyTraits(**traits)
        )
