"""The cases of the replay. Each is named SET[,FIRST-LAST[-STEP]][,DAMAGE]: some photos of a set, with a damaged log."""

from __future__ import annotations

from collections.abc import Callable, Sequence
from dataclasses import replace

import numpy as np

from epitransfer.pipeline.core.flight import rank_by_capture
from epitransfer.pipeline.core.geometry.rotations import (
    quaternion_from_rotation,
    rotation_from_quaternion,
    rotation_from_vector,
)
from epitransfer.pipeline.ingest.georeferencing.logged_flight import Frame, LoggedFlight, PositionSource
from epitransfer.pipeline.inputs.readers.photos.camera_intrinsics import DOUBTFUL_FOCAL_SIGMA, CameraCalibration

_Frames = list[Frame]
_NO_POSITION = np.full(3, np.nan)
_NO_ATTITUDE = np.full(4, np.nan)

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


def _turn_yaw(frames: _Frames) -> _Frames:
    turn = rotation_from_vector(np.radians([0.0, 0.0, 53.0]))
    turned = (quaternion_from_rotation(turn @ rotation_from_quaternion(frame.q_wxyz)) for frame in frames)
    return [replace(frame, q_wxyz=q_wxyz) for frame, q_wxyz in zip(frames, turned, strict=True)]


def _blur_positions(frames: _Frames) -> _Frames:
    """Removes the attitudes, and gives the positions a stated noise of 30 m."""
    rng = np.random.default_rng(0)
    noise_m = np.full(3, 30.0)
    return [
        replace(
            frame,
            centre_m=rng.normal(frame.centre_m, noise_m),
            q_wxyz=_NO_ATTITUDE,
            sigmas=np.append(noise_m, frame.sigmas[3:]),
            own_sigmas=np.append(noise_m, frame.own_sigmas[3:]),
        )
        for frame in frames
    ]


def _remove_poses(frames: _Frames) -> _Frames:
    return [replace(frame, centre_m=_NO_POSITION, geodetic=_NO_POSITION, q_wxyz=_NO_ATTITUDE) for frame in frames]


def _shuffle_times(frames: _Frames) -> _Frames:
    others = np.random.default_rng(0).permutation(len(frames))
    return [replace(frame, time_ns=frames[other].time_ns) for frame, other in zip(frames, others, strict=True)]


def _walk_positions(frames: _Frames) -> _Frames:
    """Removes the attitudes, and adds a walk of 3 m per photo that no sigma states, as that of `caliterra`."""
    walk_m = np.cumsum(np.random.default_rng(0).normal(0.0, 3.0, (len(frames), 3)), axis=0)
    both = zip(frames, walk_m, strict=True)
    return [replace(frame, centre_m=frame.centre_m + off_m, q_wxyz=_NO_ATTITUDE) for frame, off_m in both]


def _lower_one_photo(frames: _Frames) -> _Frames:
    middle = frames[len(frames) // 2]
    lowered = replace(middle, centre_m=middle.centre_m - (0.0, 0.0, 150.0))
    return [lowered if frame is middle else frame for frame in frames]


def _pass_positions_on(frames: _Frames) -> _Frames:
    """Gives each photo the position of the third after it."""
    both = zip(frames, frames[3:] + frames[:3], strict=True)
    return [replace(frame, centre_m=other.centre_m, geodetic=other.geodetic) for frame, other in both]


# Each gets the frames in order of time.
_FRAME_DAMAGES: dict[str, Callable[[_Frames], _Frames]] = {
    "yaw": _turn_yaw,
    "vague": _blur_positions,
    "bare": _remove_poses,
    "shuffled": _shuffle_times,
    "walk": _walk_positions,
    "altitude": _lower_one_photo,
    "other": _pass_positions_on,
}
# A factor for the focal lengths, and their least sigma.
_LENS_DAMAGES = {"focal": (1.4, 0.0), "doubtful": (0.55, DOUBTFUL_FOCAL_SIGMA)}


def _scale_focal(lens: CameraCalibration, factor: float, least_sigma: float) -> CameraCalibration:
    camera = replace(lens.camera, fx=factor * lens.camera.fx, fy=factor * lens.camera.fy)
    return replace(lens, camera=camera, sigmas=replace(lens.sigmas, focal=max(least_sigma, lens.sigmas.focal)))


def select_photos(words: Sequence[str]) -> slice:
    """Of the photos in the order of their names, from the words after the name of a set."""
    return next((slice(*map(int, word.split("-"))) for word in words if word[0].isdigit()), slice(None))


def damage_log(words: Sequence[str], log: LoggedFlight) -> LoggedFlight:
    """The flight with the damages that the words name."""
    frames = sorted(log.frames, key=lambda frame: rank_by_capture(frame.frame_id, frame.time_ns))
    lenses = log.lenses
    for word in words:
        if word in _LENS_DAMAGES:
            lenses = {name: _scale_focal(lens, *_LENS_DAMAGES[word]) for name, lens in lenses.items()}
        elif not word[0].isdigit():
            frames = _FRAME_DAMAGES[word](frames)
    damaged = {frame.frame_id: frame for frame in frames}
    frames = [damaged[frame.frame_id] for frame in log.frames]
    source = PositionSource.TIMED_LOG if "other" in words else log.position_source
    return replace(log, frames=frames, lenses=lenses, position_source=source)
