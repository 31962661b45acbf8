"""Places the other lenses of a rig by matching their photos to those of the lens that made the map.

Each lens gets one calibration and one place in the rig. Each exposure adds a small turn, because the lenses do not
expose at exactly the same time.
"""

from __future__ import annotations

from collections import defaultdict
from collections.abc import Sequence
from dataclasses import dataclass, replace

import cv2
import numpy as np
import scipy

from epitransfer.pipeline.core.flight import ImageFile
from epitransfer.pipeline.core.geometry.arrays import AnyArray, Floats, Singles
from epitransfer.pipeline.core.geometry.cameras import Camera, LensSigmas, adjust_camera
from epitransfer.pipeline.products.rasters.grid import Relief
from epitransfer.pipeline.products.rasters.ortho.drape import halve_values
from epitransfer.pipeline.products.rasters.ortho.views import GroundView
from epitransfer.pipeline.products.rasters.placed_photos import PlacedPhoto

_PATCH = 48
# Spectra are divided by this power of their size. Otherwise, the peaks of soft photos are too wide.
_WHITENING = 0.25
# From coarse to fine: the size of a patch as a share of the photo (0 for full resolution), and their number per side.
_LEVELS = ((0.5, 2), (0.14, 4), (0.0, 8))
# A peak of the correlation counts if it is this many times the noise of the others.
_LEAST_PEAK = 4.0
# Matches beyond this distance get little weight.
_INLIER_PX = 0.7
# An exposure with fewer inliers gets no turn of its own, and with fewer on average a lens is not placed.
_FEWEST_INLIERS = 8
_MOST_MATCHES = 20_000
# Sigmas of the parameters: turn (rad) and shift (m) of a lens in the rig, and its calibration.
_RIG_SIGMAS, _LENS_SIGMAS = (0.05,) * 3 + (0.3,) * 3, LensSigmas(0.03, 0.005, 15.0, 15.0, 0.0)
_TURN, _TURN_AND_FOCAL = [0, 1, 2], [0, 1, 2, 6]


@dataclass(frozen=True, slots=True)
class LensMatches:
    """Places that a photo of another lens shows."""

    points: Floats  # (n, 3) in the frame of the main lens, m
    pixels: Floats  # (n, 2) in the other photo


def match_lenses(
    view: GroundView, relief: Relief, main: AnyArray, others: Sequence[tuple[Camera, AnyArray]]
) -> list[LensMatches]:
    """Finds places of the main photo (height, width) in the photos of the other lenses, at their full size."""
    photo, found = view.photo, list[LensMatches]()
    camera = others[0][0]
    pixel = view.resolution * photo.camera.focal_px / min(camera.focal_px, photo.camera.focal_px)
    levels = []
    for share, count in _LEVELS:
        step = max(share * camera.width / _PATCH, 1.0)
        points = (_spread_places(view, relief, count, step * pixel) - photo.centre) @ photo.cam_from_map.T
        # Each place, and its neighbours to the right and below.
        points = points[:, None] + np.eye(3, k=-1) * (step * pixel * np.linalg.norm(photo.cam_from_map[:, 0]))
        levels.append((step, points, np.conj(_spectra(main, photo.camera, photo.camera.project(points)))))
    for camera, picture in others:
        change = np.zeros(15)
        for number, (step, points, spectra) in enumerate(levels):
            frames = _project(camera, change, points)
            correlation = scipy.fft.ifft2(_spectra(picture, camera, frames) * spectra).real
            # Together, the largest patches are hardly misled by rows of plants.
            shifts = _find_peaks(correlation if number else correlation.sum(axis=0, keepdims=True))
            pixels = frames[:, 0] + ((frames[:, 1:] - frames[:, :1]) * shifts[..., None]).sum(axis=1)
            good = camera.contains(pixels)
            matches = LensMatches(points[good, 0], pixels[good])
            if step > 1.0:
                change = _fit(camera, change, matches, _TURN_AND_FOCAL if number else _TURN, step * _INLIER_PX)
        found.append(matches)
    return found


def _spread_places(view: GroundView, relief: Relief, count: int, step: float) -> Floats:
    """About count**2 places (n, 3) on the surface, evenly over a photo, for patches with pixels of this size."""
    camera = view.photo.camera
    size = np.array([camera.width, camera.height])
    margin = np.minimum(0.6 * _PATCH * step / view.resolution, 0.4 * size)
    wanted = margin + np.mgrid[0 : 1 : count * 1j, 0 : 1 : count * 1j].reshape(2, -1).T * (size - 2.0 * margin)
    rows, columns = np.nonzero(view.inset > 0.0)
    nearest = np.unique(((view.pixels[rows, columns] - wanted[:, None]) ** 2).sum(axis=2).argmin(axis=1))
    x, y = view.window.centres()
    xy = np.column_stack([x[columns[nearest]], y[rows[nearest]]])
    cells, inside = relief.grid.cell_numbers(xy)
    return np.column_stack([xy[inside], relief.height.ravel()[cells]])


def _spectra(picture: AnyArray, camera: Camera, frames: Floats) -> AnyArray:
    """The spectra (n, _PATCH, _PATCH) of the edges around some pixels; `frames` (n, 3, 2) adds those of two neighbours.

    An edge counts by its direction, whichever side is brighter: leaves are dark in red, and bright in near infrared.
    """
    if not len(frames):
        return np.empty((0, _PATCH, _PATCH), np.complex64)
    frames = np.nan_to_num(frames, nan=-1e4)
    step = max(float(np.median(np.linalg.norm(frames[:, 1] - frames[:, 0], axis=1))), 1.0)
    picture = halve_values(picture, int(max(camera.width, camera.height) / step))
    scale = picture.shape[1] / camera.width, picture.shape[0] / camera.height
    frames = ((frames + 0.5) * scale - 0.5).astype(np.float32)
    offsets = np.arange(_PATCH + 2, dtype=np.float32) - (_PATCH + 1) / 2.0
    u, v = (
        (at + (right - at) * offsets + (below - at) * offsets[:, None]).reshape(-1, _PATCH + 2)
        for at, right, below in frames.T[..., None, None]
    )
    patches = cv2.remap(picture, u, v, cv2.INTER_LINEAR, borderValue=np.nan)
    slopes = np.dstack([cv2.Scharr(patches, cv2.CV_32F, *order) for order in ((1, 0), (0, 1))])
    edges = np.nan_to_num(slopes, copy=False).view(np.complex64).reshape(-1, _PATCH + 2, _PATCH + 2)[:, 1:-1, 1:-1]
    strength = np.abs(edges) ** 2
    edges = edges * edges / (strength + strength.mean(axis=(1, 2), keepdims=True) + np.float32(1e-30))
    window = np.sqrt(cv2.createHanningWindow((_PATCH, _PATCH), cv2.CV_32F))
    spectra = scipy.fft.fft2((edges - edges.mean(axis=(1, 2), keepdims=True)) * window)
    return np.asarray(spectra / (np.abs(spectra) + np.float32(1e-20)) ** _WHITENING)


def _find_peaks(correlation: Singles) -> Floats:
    """The shifts (n, 2) with the highest of some cyclic correlations; NaN where none stands out."""
    flat = correlation.reshape(len(correlation), _PATCH**2)
    numbers, (row, column), top = np.arange(len(flat)), np.divmod(flat.argmax(axis=1), _PATCH), flat.max(axis=1)
    shifts = (np.column_stack([column, row]) + _PATCH // 2) % _PATCH - _PATCH / 2.0
    for axis, (down, right) in enumerate(((0, 1), (1, 0))):
        before, after = (
            correlation[numbers, (row + k * down) % _PATCH, (column + k * right) % _PATCH] for k in (-1, 1)
        )
        shifts[:, axis] += 0.5 * (after - before) / np.maximum(2.0 * top - before - after, 1e-9)
    return np.where((top > _LEAST_PEAK * flat.std(axis=1))[:, None], shifts, np.nan)


def _move(change: Floats) -> tuple[Floats, Floats]:
    """The rotation (3, 3) and the centre (3,) of a lens in the frame of the main one."""
    return np.asarray(cv2.Rodrigues(change[:3])[0]), change[3:6]


def _project(camera: Camera, change: Floats, points: Floats) -> Floats:
    """`change` (15,) is the turn and shift of a lens, and the change of LENS_PARAMETERS without the readout."""
    rotation, centre = _move(change)
    return adjust_camera(camera, np.append(change[6:], 0.0)).project((points - centre) @ rotation.T)


def _errors(camera: Camera, change: Floats, matches: LensMatches) -> Floats:
    return np.nan_to_num(_project(camera, change, matches.points) - matches.pixels, nan=1e4)


def _fit(camera: Camera, change: Floats, matches: LensMatches, free: Sequence[int], inlier_px: float) -> Floats:
    """Adjusts some of the parameters, with Cauchy's weights that narrow from round to round."""
    sigmas = np.append(_RIG_SIGMAS, _LENS_SIGMAS.of_parameters(camera)[:-1])[free]
    change, errors = change.copy(), _errors(camera, change, matches)
    steps = 1e-4 * sigmas[:, None] * np.eye(len(change))[free]
    slopes = np.stack([(_errors(camera, change + step, matches) - errors).ravel() for step in steps], axis=1) * 1e4
    total = np.zeros(len(free))
    for _ in range(8 if len(errors) > 2 else 0):
        distances = np.hypot(*errors.T)
        width = max(inlier_px, float(np.quantile(distances, 0.4)))
        weighted = slopes.T * np.repeat(1.0 / (width**2 + distances**2), 2)
        step = -np.linalg.solve(weighted @ slopes + np.eye(len(free)), weighted @ errors.ravel() + total)
        total += step
        change[free] += step * sigmas
        errors = _errors(camera, change, matches)
    return change


def place_lenses(
    exposures: Sequence[tuple[PlacedPhoto, ImageFile, Camera, LensMatches]],
) -> tuple[list[PlacedPhoto], float]:
    """The photos of one band, from the main photo, the file, the camera by its tags and the matches of each exposure.

    Also returns the median distance of the matches in px; infinite if they are too few.
    """
    rigs = defaultdict(list)
    for number, (main, _, camera, _) in enumerate(exposures):
        rigs[replace(main.camera, turn_rad=()), replace(camera, turn_rad=())].append(number)
    placed, distances = dict[int, PlacedPhoto](), list[Floats]()
    for numbers in rigs.values():
        cameras, matches = [exposures[k][2] for k in numbers], [exposures[k][3] for k in numbers]
        for k, change, found in zip(numbers, _calibrate(cameras, matches), matches, strict=True):
            (main, image, camera, _), (rotation, centre) = exposures[k], _move(change)
            lens = adjust_camera(camera, np.append(change[6:], 0.0))
            centre = main.centre + np.linalg.solve(main.cam_from_map, centre)
            placed[k] = PlacedPhoto(image, lens, centre, rotation @ main.cam_from_map)
            distances.append(np.hypot(*_errors(camera, change, found).T))
    joined = np.concatenate(distances)
    is_placed = (joined < 2.0 * _INLIER_PX).sum() >= _FEWEST_INLIERS * len(exposures) / 2.0
    return [placed[k] for k in range(len(exposures))], float(np.median(joined)) if is_placed else np.inf


def _calibrate(cameras: Sequence[Camera], matches: Sequence[LensMatches]) -> list[Floats]:
    """The parameters of each exposure of one lens. Fits those of the rig and the turns of the exposures in turn."""
    step = 1 + sum(len(one.pixels) for one in matches) // _MOST_MATCHES
    rig, turns = np.zeros(15), np.zeros((len(matches), 15))
    still = replace(cameras[0], turn_rad=(0.0, 0.0, 0.0))
    for _ in range(2):
        # As an exposure without its own turn, and without a rolling shutter, would show them.
        pixels = [
            one.pixels + _project(still, rig, one.points) - _project(camera, rig + turn, one.points)
            for camera, one, turn in zip(cameras, matches, turns, strict=True)
        ]
        joined = LensMatches(np.concatenate([one.points for one in matches])[::step], np.concatenate(pixels)[::step])
        rig = _fit(still, rig, joined, range(15), _INLIER_PX)
        for camera, one, turn in zip(cameras, matches, turns, strict=True):
            own = _fit(camera, rig, one, _TURN, _INLIER_PX)
            inliers = (np.hypot(*_errors(camera, own, one).T) < _INLIER_PX).sum()
            turn[:] = own - rig if inliers >= _FEWEST_INLIERS else 0.0
    return list(rig + turns)
