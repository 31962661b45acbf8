"""Where the scene of a flight is: its height above ground and its ranges, as the choice of pairs needs them."""

from __future__ import annotations

from dataclasses import dataclass, replace
from typing import Any

import numpy as np
import pyarrow as pa

from epitransfer.pipeline.core.facts import Json, MeasuredScene, require
from epitransfer.pipeline.core.flight import Flight, numpy_column, select
from epitransfer.pipeline.core.geometry.arrays import Floats
from epitransfer.pipeline.core.workers.work import Map, map_items
from epitransfer.pipeline.pair.pairing import PairingFrames, scene_inverse_depths, two_digits

_PHOTO_SHARD = 15
# Typical height of a mapping flight, used if neither log nor photos tell it.
ASSUMED_ABOVE_GROUND_M = 50.0
# The photos replace a logged height that differs by the factor `_CONTRADICTION`, if their error is below `_CERTAIN`.
_CONTRADICTION, _CERTAIN = 1.5, 0.15


def cover_tie_points(distances: dict[str, Any], start: Flight) -> dict[str, Any]:
    """Widens the ranges for frames that are much nearer to the scene than most, or much further from it."""
    depths_m = [float(np.median(points[:, 2])) for points in start.tie_points.values()]
    return distances | {
        "nearest_m": min(distances["nearest_m"], two_digits(0.5 * min(depths_m))),
        "farthest_m": max(distances["farthest_m"], two_digits(1.5 * max(depths_m))),
    }


@dataclass(frozen=True, slots=True)
class SceneExtent:
    """Where the scene is."""

    above_ground_m: Floats  # (n,) height of each frame; infinite without level ground
    distance_m: float  # Typical height above ground; without level ground, the distance of the scene
    source: str  # Where they come from
    warning: str = ""
    is_assumed: bool = False  # Whether neither log nor photos tell it

    def __str__(self) -> str:
        what = "ground" if np.isfinite(self.above_ground_m).any() else "scene"
        return f"{what} {two_digits(self.distance_m):g} m away ({self.source})"


def find_scene(usable: pa.Table, start: Flight, measured: MeasuredScene | Json, given_m: float | None) -> SceneExtent:
    """The height above ground from the configuration, the first poses, the log or the photos, in this order."""
    logged, up = (numpy_column(usable, name).astype(np.float64) for name in ("above_takeoff_m", "up_m"))
    measured, warning, known = MeasuredScene.of(measured), "", logged > 0.0
    distance_m, ground_m = measured.distance_m, measured.above_ground_m
    median_m = float(np.median(logged[known])) if known.any() else 0.0
    trusts_photos = bool(start.first_poses) or not median_m
    if ground_m and not trusts_photos and require(measured.relative_error) < _CERTAIN:
        trusts_photos = not 1.0 / _CONTRADICTION < median_m / ground_m < _CONTRADICTION
    if given_m is not None:
        above, source = np.full(len(up), given_m), "pair.above_ground_m"
    elif trusts_photos and ground_m:
        # A frame near the ground, for example before take-off, still needs a height.
        above, source = np.maximum(up - np.median(up) + ground_m, 0.1 * ground_m), "measured from the photos"
        if median_m and not start.first_poses:
            warning = (
                f"height above ground: {ground_m:g} m from the photos is used, not {two_digits(median_m):g} m above "
                "the take-off point. To change it: --set pair.above_ground_m=HEIGHT"
            )
    elif trusts_photos and distance_m:
        return SceneExtent(np.full(len(up), np.inf), distance_m, "measured from the photos")
    elif median_m:
        above, source = np.where(known, logged, median_m), "height above take-off"
    else:
        warning = (
            f"the height above ground is unknown, and {ASSUMED_ABOVE_GROUND_M:g} m is assumed. To change it: "
            "--set pair.above_ground_m=HEIGHT"
        )
        above = np.full(len(up), ASSUMED_ABOVE_GROUND_M)
        return SceneExtent(above, ASSUMED_ABOVE_GROUND_M, "assumed", warning if len(up) else "", is_assumed=True)
    typical_m = float(np.median(above)) if len(above) else ASSUMED_ABOVE_GROUND_M
    # Before a facade, the scene is nearer than the ground.
    return SceneExtent(above, typical_m if ground_m or not distance_m else min(typical_m, distance_m), source, warning)


def find_own_scales(start: Flight, scene: SceneExtent) -> Floats:
    """(n,) how many times as far from the scene as a usual frame each one is; its tie points know best."""
    poses = start.start_poses()
    own_m = np.where(np.isfinite(scene.above_ground_m), scene.above_ground_m, np.nan)
    for row, (name, camera) in enumerate(start.start_cameras().items()):
        if (points := start.tie_points.get(name)) is None:
            continue
        down = -camera.rays(points[:, :2]) @ poses[name].rotation[2] if np.isfinite(own_m[row]) else 1.0
        if (measured_m := np.median(np.nan_to_num(down * points[:, 2]))) > 0.0:
            own_m[row] = measured_m
    if np.isnan(own_m).all():
        return np.ones(len(own_m))
    return np.nan_to_num(own_m / np.nanmedian(own_m), nan=1.0)


def pairing_frames(start: Flight, scene: SceneExtent, run: Map = map) -> PairingFrames:
    """The frames of a flight, under its start poses."""
    cameras = {name: replace(camera, turn_rad=(0.0, 0.0, 0.0)) for name, camera in start.start_cameras().items()}
    different, poses = tuple(dict.fromkeys(cameras.values())), start.start_poses().values()
    # Where the photos confirm the log, they also confirm level ground.
    points = select(start.tie_points, start.first_poses)
    seen = [(points.get(name), camera) for name, camera in cameras.items()]
    return PairingFrames(
        np.array([pose.rotation for pose in poses]).reshape(-1, 3, 3),
        np.array([pose.centre for pose in poses]).reshape(-1, 3),
        scene.above_ground_m,
        np.array([different.index(camera) for camera in cameras.values()], np.int64),
        different,
        np.array(map_items(run if points else map, scene_inverse_depths, seen, _PHOTO_SHARD)),
    )
