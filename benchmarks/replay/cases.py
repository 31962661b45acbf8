"""The cases of the replay. Each is named SET[,FIRST-LAST[-STEP]][,DAMAGE]: some photos of a set, with a damaged log."""

from __future__ import annotations

from collections.abc import Callable, Sequence
from functools import partial

import numpy as np
import pyarrow as pa

from pipeline.flight import camera_pose_row, capture_order
from pipeline.geometry.poses import CameraPose
from pipeline.geometry.rotations import rotation_from_quaternion, rotation_from_vector
from pipeline.orientation.lens_checks import Row
from pipeline.readers.photos.camera_intrinsics import DOUBTFUL_FOCAL_SIGMA

_POSITION = ("east_m", "north_m", "up_m", "latitude_deg", "longitude_deg", "height_m")
_QUATERNION = ("qw", "qx", "qy", "qz")

_FLIGHTS = "weedon h20t chia lewis sheffield seneca swindale kitti brighton river deer caliterra copr orbit substation"
_SAMPLES = "solar tower lund halt monstree kitchen berlin room"
_COPIES = "tower-tag3 tower-tag6 tower-tag8 tower-zoom monstree-zoom halt-zoom kitchen-zoom"
_WITHOUT_POSES = "weedon h20t chia lewis sheffield,0-100 seneca,0-100 swindale brighton river orbit lund"
_DAMAGED = (
    "h20t,16-48,yaw weedon,altitude brighton,other h20t,16-48,other sheffield,100-132,focal weedon,doubtful "
    "h20t,16-48,walk sheffield,100-132,walk h20t,16-24,vague sheffield,100-108,vague"
)
_THINNED = "lewis,0-24 lewis,16-40 lewis,31-55 seneca,90-114 sheffield,0-172-3 h20t,0-64-2 kitti,0-51-3"
REAL = (
    *f"{_FLIGHTS} {_SAMPLES} {_COPIES} {_DAMAGED} {_THINNED}".split(),
    *(f"{name},bare" for name in _WITHOUT_POSES.split()),
)
ROWS = tuple(f"rows{seed}-{('rtk', 'plain', 'none')[seed % 3]}" for seed in range(30))
RENDERED = ("park", "park,bare", "orchard", "street", "fisheye", *ROWS[:9])


def _turn_yaw(frames: Sequence[Row], _: Sequence[Row]) -> None:
    turn = rotation_from_vector(np.radians([0.0, 0.0, 53.0]))
    for row in frames:
        rotation = turn @ rotation_from_quaternion(np.array([row[column] for column in _QUATERNION]))
        row.update(camera_pose_row(CameraPose(rotation, np.array([row[column] for column in _POSITION[:3]]))))


def _blur_positions(frames: Sequence[Row], _: Sequence[Row]) -> None:
    """Removes the attitudes, and gives the positions a stated noise of 30 m."""
    rng = np.random.default_rng(0)
    for row in frames:
        row.update(dict.fromkeys(_QUATERNION))
        for column in _POSITION[:3]:
            row.update({column: rng.normal(row[column], 30.0), f"sigma_{column}": 30.0, f"own_sigma_{column}": 30.0})


def _remove_poses(frames: Sequence[Row], _: Sequence[Row]) -> None:
    for row in frames:
        row.update(dict.fromkeys((*_POSITION, *_QUATERNION)))


def _shuffle_times(frames: Sequence[Row], _: Sequence[Row]) -> None:
    times = [row["time"] for row in frames]
    for row, other in zip(frames, np.random.default_rng(0).permutation(len(frames)), strict=True):
        row["time"] = times[other]


def _walk_positions(frames: Sequence[Row], _: Sequence[Row]) -> None:
    """Removes the attitudes, and adds a walk of 3 m per photo that no sigma states, as that of `caliterra`."""
    walk_m = np.cumsum(np.random.default_rng(0).normal(0.0, 3.0, (len(frames), 3)), axis=0)
    for row, off_m in zip(frames, walk_m, strict=True):
        row.update(dict.fromkeys(_QUATERNION) | {name: row[name] + off_m[k] for k, name in enumerate(_POSITION[:3])})


def _lower_one_photo(frames: Sequence[Row], _: Sequence[Row]) -> None:
    frames[len(frames) // 2]["up_m"] -= 150.0


def _pass_positions_on(frames: Sequence[Row], _: Sequence[Row]) -> None:
    """Gives each photo the position of the third after it."""
    places = [{column: row[column] for column in _POSITION} for row in frames]
    for row, place in zip(frames, places[3:] + places[:3], strict=True):
        row.update(place)


def _scale_focals(factor: float, sigma: float, _: Sequence[Row], cameras: Sequence[Row]) -> None:
    for row in cameras:
        row.update(fx=factor * row["fx"], fy=factor * row["fy"], sigma_focal=max(sigma, row["sigma_focal"]))


# Each changes the rows of `frames` and `cameras`.
_DAMAGES: dict[str, Callable[[Sequence[Row], Sequence[Row]], None]] = {
    "yaw": _turn_yaw,
    "vague": _blur_positions,
    "bare": _remove_poses,
    "shuffled": _shuffle_times,
    "walk": _walk_positions,
    "altitude": _lower_one_photo,
    "other": _pass_positions_on,
    "focal": partial(_scale_focals, 1.4, 0.0),
    "doubtful": partial(_scale_focals, 0.55, DOUBTFUL_FOCAL_SIGMA),
}


def select_photos(words: Sequence[str]) -> slice:
    """Of the photos in the order of their names, from the words after the name of a set."""
    return next((slice(*map(int, word.split("-"))) for word in words if word[0].isdigit()), slice(None))


def damage_log(words: Sequence[str], frames: pa.Table, cameras: pa.Table) -> tuple[pa.Table, pa.Table]:
    """Both tables with the damages that the words name."""
    rows, lenses = frames.to_pylist(), cameras.to_pylist()
    for word in words:
        if not word[0].isdigit():
            _DAMAGES[word]([rows[row] for row in capture_order(frames)], lenses)
    return pa.Table.from_pylist(rows, frames.schema), pa.Table.from_pylist(lenses, cameras.schema)
