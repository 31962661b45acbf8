"""What the flying height and the stated pitch say about a focal length that the matches leave open.

If a camera looks one way, another focal length stretches the model along the optical axis. The positions keep the
length of the path, and keep it level. So the height above the ground and the pitch of the camera change.
"""

from __future__ import annotations

from collections.abc import Sequence
from dataclasses import dataclass
from functools import cached_property

import numpy as np

from epitransfer.pipeline.core.flight import Flight
from epitransfer.pipeline.core.geometry.arrays import Floats
from epitransfer.pipeline.ingest.orientation.links import unit_vectors
from epitransfer.pipeline.ingest.orientation.vertical import find_mounted_up, thin_out
from epitransfer.pipeline.refine.flight.focal_length import TAG_SIGMA, normal_density, student_density

# The ground differs from the take-off point by this height, m: that may be on a rim, a roof, or in a valley.
_RELIEF_M = 12.0
# Woods and hills add these shares of the flying height. Pilots take off from high places, and avoid higher ground.
_HIGHER_SHARE, _LOWER_SHARE = 0.18, 0.3
# The ground is below trees and roofs: this share of the points is higher.
_ABOVE_GROUND = 0.9
# The sigma of a pitch from a gimbal, rad, and the share that are blunders; then those of a mount that the user types.
_GIMBAL = np.radians(2.5), 0.02
_MOUNT = np.radians(5.0), 0.3
# The sine of the steepest path that counts as level.
_LEVEL_SINE = 0.5
# Fewer logged tilts do not tell a bend from their noise.
_FEWEST_TILTS = 4


@dataclass(frozen=True)
class AxialStretch:
    """Some frames of one camera, under each of g focal lengths."""

    flight: Flight
    names: Sequence[str]  # In order of time
    focals_px: Floats  # (g,)

    @cached_property
    def _views(self) -> list[tuple[str, Floats, Floats, Floats]]:
        """Some frames on a level path, each with the vertical and the way (3,) on its axes, and its stretches (g,)."""
        poses = self.flight.start_poses()
        cameras = self.flight.start_cameras()
        views = []
        for row in thin_out(len(self.names) - 1):
            name = self.names[row]
            way = unit_vectors(poses[self.names[row + 1]].centre - poses[name].centre)
            if abs(way[2]) < _LEVEL_SINE:
                rotation = poses[name].rotation
                views.append((name, rotation[2], way @ rotation, self.focals_px / cameras[name].fx))
        return views

    def weigh_height(self, unit_m: float, known_m: float | None) -> Floats:
        """(g,) likelihood of the depths, by a known height above the ground, or else by that above take-off."""
        cameras = self.flight.start_cameras()
        drops_m = []
        heights_m = []
        depths = []
        for name, up, way, stretch in self._views:
            points = self.flight.tie_points.get(name)
            height_m = known_m or self.flight.photo_tags[name].above_takeoff_m
            if points is None or height_m <= 0.0:
                continue
            below = np.nanquantile(-(cameras[name].rays(points[:, :2].copy()) @ up) * points[:, 2], _ABOVE_GROUND)
            of_plane = 1.0 + (stretch**-2.0 - 1.0) * up[2] ** 2
            of_path = 1.0 + (stretch**2 - 1.0) * way[2] ** 2
            if below > 0.0:
                drops_m.append(unit_m * below / np.sqrt(of_plane * of_path))
                heights_m.append(height_m)
                depths.append(below)
        if not drops_m:
            return np.ones(len(self.focals_px))
        errors = np.log(np.median(np.array(drops_m) / np.array(heights_m)[:, None], axis=0))
        if known_m:
            return student_density(errors, TAG_SIGMA, degrees=6.0)
        relief = np.hypot(_RELIEF_M / np.median(heights_m), np.where(errors < 0.0, _HIGHER_SHARE, _LOWER_SHARE))
        sigma = np.hypot(relief, self._measure_bend() * np.median(depths))
        return student_density(errors / sigma, 1.0, degrees=3.0)

    def _measure_bend(self) -> float:
        """By how much the model tilts against the log along its path, rad per unit; 0 without logged tilts.

        Such a turn passes for parallax, so it is an error of the inverse depths.
        """
        poses = self.flight.start_poses()
        centres = np.array([poses[name].centre for name, *_ in self._views])
        logged = self.flight.logged_poses
        tilts = np.array([poses[name].rotation @ (up - logged[name].rotation[2]) for name, up, *_ in self._views])
        is_logged = np.isfinite(tilts[:, 0])
        if is_logged.sum() < _FEWEST_TILTS:
            return 0.0
        path = centres[is_logged] - centres[is_logged].mean(axis=0)
        return float(np.linalg.norm(tilts[is_logged].T @ path) / np.sum(path**2))

    def weigh_pitch(self) -> Floats:
        """(g,) likelihood of the model's angles between the optical axis and the vertical, by the stated ones.

        No stretch changes the angle of a camera that looks straight down, or along the horizon.
        """
        errors_rad = []
        is_typed = False
        for name, up, _, stretch in self._views:
            tags = self.flight.photo_tags[name]
            logged_up = self.flight.logged_poses[name].rotation[2]
            stated_up = logged_up if np.isfinite(logged_up[0]) else find_mounted_up(tags)
            if np.isfinite(stated_up[0]):
                is_typed |= tags.mount_rad is not None
                expected_rad = np.arctan2(np.hypot(*stated_up[:2]) / stretch, -stated_up[2])
                errors_rad.append(np.arctan2(np.hypot(*up[:2]), -up[2]) - expected_rad)
        if not errors_rad:
            return np.ones(len(self.focals_px))
        sigma_rad, blunder_share = _MOUNT if is_typed else _GIMBAL
        if_right = normal_density(np.median(errors_rad, axis=0), sigma_rad)
        return np.asarray((1.0 - blunder_share) * if_right + blunder_share / (0.5 * np.pi))
