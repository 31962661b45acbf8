"""Finds survey targets in a picture of the ground from above.

Around its centre, a disc does not change with the angle, a chequered target repeats twice, and a cross four times.
So a few circular harmonics find them at any rotation and in any colours, and a pyramid at any size.
"""

from __future__ import annotations

import math
from collections import Counter
from collections.abc import Iterable, Iterator, Mapping
from dataclasses import dataclass, replace
from enum import StrEnum
from functools import cache

import cv2
import numpy as np

from epitransfer.pipeline.core.geometry.arrays import AnyArray, Bools, Bytes, Floats, Singles

_RADIUS_PX = 4.5  # Of the filters; a smaller circle cannot hold four arms
_LEVELS, _LEVEL_RATIO = 9, math.sqrt(2.0)  # Discs of up to 100 px; the others may be larger
_DISC_SHARE = 0.6  # Of the radius; the rest of the filter sees what surrounds the disc
_LEAST_VARIANCE = 12.0  # Of the three colours together; below it, smooth ground shows only noise
_CROSS_WEIGHT = 2.0  # Thin arms have little of the contrast within the circle
_SIZE_POWER = 0.25  # The whole target goes before its middle
_SURROUNDINGS = 0.7  # Half of the square whose symmetry counts, in sizes of the target
_CODE_WEIGHT = 2.0  # A valid code is no accident, so it goes before the patterns inside it
_RARE_WEIGHT = 0.25  # Of a kind that the other points do not have
_CLEAN_SYMMETRY = 0.9  # With less, a glint or a shadow would pull the centre of symmetry aside
_ZOOM, _OFF_CENTRE_PX = 3, 2.0
_PEAKS = 8  # Of each kind and level
_LEAST_SYMMETRY = 0.2  # A target beside an edge keeps this share of its score
_LEAST_PERIMETER_PX = 40.0  # Of a code
_DICTIONARIES = ("4X4_1000", "5X5_1000", "6X6_1000", "7X7_1000", "ARUCO_ORIGINAL", "APRILTAG_36h11")


class TargetKind(StrEnum):
    """The usual patterns of targets."""

    CHEQUERED = "chequered"
    CROSS = "cross"
    DISC = "disc"
    ARUCO = "ArUco"


@dataclass(frozen=True, slots=True)
class Target:
    """Something that looks like a target."""

    kind: TargetKind
    centre_px: Floats  # (2,) column and row
    size_px: float  # Diameter of the circle in which it has this pattern
    score: float  # Its contrast over that of the ground, times how well the pattern fits


def weigh_kinds(seen: Iterable[TargetKind]) -> dict[TargetKind, float]:
    """Factors for the scores, given the kinds that were seen: a surveyor seldom mixes them."""
    counts = Counter(seen)
    most = max(counts.values(), default=0)
    return {kind: _RARE_WEIGHT + (1.0 - _RARE_WEIGHT) * (counts[kind] + 1) / (most + 1) for kind in TargetKind}


def find_targets(
    picture: Bytes, valid: Bools, most: int, weights: Mapping[TargetKind, float] | None = None
) -> list[Target]:
    """The best targets in the valid part of a picture (rows, columns, 3), the best first; see `weigh_kinds`."""
    colours = picture.astype(np.float32) - 128.0
    peaks = [replace(one, score=one.score * (weights or {}).get(one.kind, 1.0)) for one in _find_peaks(colours, valid)]
    peaks.sort(key=lambda peak: -peak.score)
    found = sorted((_weigh_by_symmetry(colours, peak) for peak in peaks[: 8 * most]), key=lambda target: -target.score)
    coded_score = _CODE_WEIGHT * max([1.0, *(target.score for target in found)])
    kept: list[Target] = []
    for target in (*(_coded_target(square, coded_score) for square in _find_squares(picture)[0]), *found):
        if all(math.dist(target.centre_px, one.centre_px) > 0.7 * (target.size_px + one.size_px) for one in kept):
            kept.append(target)
    return kept[:most]


def centre_target(picture: Bytes, weights: Mapping[TargetKind, float]) -> Target | None:
    """The target in the middle of a picture, with its exact centre; None if there is none, or only a part of one."""
    middle = 0.5 * (np.array(picture.shape[1::-1]) - 1.0)
    # Small codes are read better if they are enlarged.
    enlarged = np.asarray(cv2.resize(picture, None, fx=_ZOOM, fy=_ZOOM, interpolation=cv2.INTER_CUBIC), np.uint8)
    codes, frames = ([(square + 0.5) / _ZOOM - 0.5 for square in some] for some in _find_squares(enlarged))
    if coded := [square for square in codes if _encloses(square, middle)]:
        return _coded_target(coded[0], 1.0)
    found = find_targets(picture, np.ones(picture.shape[:2], np.bool_), 3, weights)
    target = next((one for one in found if math.dist(one.centre_px, middle) < 2.0 + 0.25 * one.size_px), None)
    if target is None:
        return None
    centre = _centre_by_symmetry(picture, target)
    # A code that is too blurred to read has crosses and spots inside its frame.
    if any(_encloses(square, centre) and math.dist(square.mean(axis=0), centre) > _OFF_CENTRE_PX for square in frames):
        return None
    return replace(target, centre_px=centre)


def locate_peak(values: AnyArray) -> tuple[Floats, float]:
    """Column and row of the highest value, to a fraction of a pixel, and this value; -1 if it lies on the border."""
    _, best, _, (column, row) = cv2.minMaxLoc(values)
    if not (0 < row < values.shape[0] - 1 and 0 < column < values.shape[1] - 1):
        return np.array([column, row], np.float64), -1.0
    (a, up, b), (left, _, right), (c, down, d) = values[row - 1 : row + 2, column - 1 : column + 2].tolist()
    mixed = 0.25 * (a + d - b - c)
    curvature = np.array([[left + right - 2.0 * best, mixed], [mixed, up + down - 2.0 * best]])
    step = np.linalg.lstsq(curvature, [0.5 * (left - right), 0.5 * (up - down)])[0]
    return np.array([column, row]) + np.clip(step, -1.0, 1.0), best


@cache
def _filters() -> tuple[Singles, dict[int, list[Singles]]]:
    """The mean within the circle, and orthonormal filters by their number of periods around it."""
    y, x = np.mgrid[-5:6, -5:6]
    radius, angle = np.hypot(x, y), np.arctan2(y, x)
    mean = np.clip(_RADIUS_PX + 0.5 - radius, 0.0, 1.0)
    mean /= mean.sum()

    def normalise(pattern: Floats) -> Singles:
        pattern = pattern - np.sum(mean * pattern)
        return (mean * pattern / np.sqrt(np.sum(mean * pattern**2))).astype(np.float32)

    filters = {0: [normalise(np.clip(_DISC_SHARE * _RADIUS_PX + 0.5 - radius, 0.0, 1.0))]}
    # Near the centre, the sectors are finer than the pixels.
    for periods, blind_px in ((2, 0.0), (4, 1.0)):
        fade = np.clip((radius - blind_px) / 2.0, 0.0, 1.0)
        filters[periods] = [normalise(fade * wave(periods * angle)) for wave in (np.cos, np.sin)]
    return mean.astype(np.float32), filters


def _find_peaks(colours: Singles, valid: Bools) -> Iterator[Target]:
    mean, filters = _filters()
    full = np.array(valid.shape[::-1])
    for level in range(_LEVELS):
        size = np.rint(full / _LEVEL_RATIO**level).astype(int)
        if size.min() < len(mean) + 4:
            return
        shrunk = cv2.resize(colours, size.tolist(), interpolation=cv2.INTER_AREA)
        mask = cv2.resize(valid.astype(np.uint8), size.tolist(), interpolation=cv2.INTER_NEAREST_EXACT)
        inside = cv2.erode(mask, np.ones(mean.shape, np.uint8), borderValue=(0,)) > 0
        if not inside.any():
            return
        variance = cv2.filter2D(_square(shrunk), -1, mean) - _square(cv2.filter2D(shrunk, -1, mean))
        variance = np.maximum(variance, _LEAST_VARIANCE)
        usual = np.median(variance[inside][::7])
        disc, chequer, arms = (sum(_square(cv2.filter2D(shrunk, -1, one)) for one in some) for some in filters.values())
        # Spots and lines are common on any ground, and half like discs and chequers. Little is like a cross.
        for kind, telling, fit in (
            (TargetKind.DISC, disc, (disc / variance) ** 2),
            (TargetKind.CHEQUERED, chequer, (chequer / variance) ** 3),
            (TargetKind.CROSS, _CROSS_WEIGHT**2 * arms, (arms + disc) / variance),
        ):
            score = np.sqrt(telling / usual) * fit * _LEVEL_RATIO ** (level * _SIZE_POWER)
            rows, columns = np.nonzero(inside & (score == cv2.dilate(score, np.ones((7, 7), np.uint8))))
            for k in np.argsort(-score[rows, columns])[:_PEAKS]:
                row, column = rows[k] - 1, columns[k] - 1
                place, best = locate_peak(score[row : row + 3, column : column + 3])
                centre = (place + np.array([column, row]) + 0.5) * full / size - 0.5
                yield Target(kind, centre, 2.0 * _RADIUS_PX * _LEVEL_RATIO**level, best)


def _square(colours: AnyArray) -> AnyArray:
    return cv2.transform(colours * colours, np.ones((1, 3), np.float32))


def _weigh_by_symmetry(colours: Singles, peak: Target) -> Target:
    """Lowers the score of what a half turn changes: the end of a line, or a part of a larger pattern."""
    around = cv2.getRectSubPix(colours, (2 * round(_SURROUNDINGS * peak.size_px) + 1,) * 2, peak.centre_px.tolist())
    around = around - around.mean(axis=(0, 1))
    symmetry = float(np.sum(around * around[::-1, ::-1]) / (np.sum(around**2) + 1.0))
    return replace(peak, score=peak.score * max(symmetry, _LEAST_SYMMETRY))


def _centre_by_symmetry(picture: Bytes, target: Target) -> Floats:
    """Where a half turn changes a clean target least; this is finer than the level that found it."""
    half, reach = round(0.6 * target.size_px), math.ceil(0.2 * target.size_px) + 1
    middle = np.rint(target.centre_px)
    around = cv2.getRectSubPix(picture, (2 * (half + reach) + 1,) * 2, middle.tolist())
    turned = np.ascontiguousarray(around[reach:-reach, reach:-reach][::-1, ::-1])
    place, symmetry = locate_peak(cv2.matchTemplate(around, turned, cv2.TM_CCOEFF_NORMED))
    return middle + 0.5 * (place - reach) if symmetry > _CLEAN_SYMMETRY else target.centre_px


@cache
def _code_detector() -> cv2.aruco.ArucoDetector:
    options = cv2.aruco.DetectorParameters()
    options.cornerRefinementMethod, options.errorCorrectionRate = cv2.aruco.CORNER_REFINE_SUBPIX, 0.0
    # Finer thresholds would trace every tuft of grass.
    options.adaptiveThreshWinSizeMin, options.adaptiveThreshWinSizeStep, options.adaptiveThreshConstant = 9, 14, 18.0
    names = [getattr(cv2.aruco, f"DICT_{name}") for name in _DICTIONARIES]
    return cv2.aruco.ArucoDetector([cv2.aruco.getPredefinedDictionary(name) for name in names], options)


def _find_squares(picture: Bytes) -> tuple[list[Floats], list[Floats]]:
    """The corners (4, 2) of codes, and those of dark squares without a valid code."""
    detector = _code_detector()
    options = detector.getDetectorParameters()
    options.minMarkerPerimeterRate = _LEAST_PERIMETER_PX / max(picture.shape)
    detector.setDetectorParameters(options)
    codes, _, others, _ = detector.detectMarkersMultiDict(cv2.cvtColor(picture, cv2.COLOR_RGB2GRAY))
    return [one[0].astype(np.float64) for one in codes], [one[0].astype(np.float64) for one in others]


def _coded_target(square: Floats, score: float) -> Target:
    return Target(TargetKind.ARUCO, square.mean(axis=0), math.dist(square[0], square[2]), score)


def _encloses(square: Floats, pixel: Floats) -> bool:
    return cv2.pointPolygonTest(square.astype(np.float32), pixel.tolist(), measureDist=True) > 1.0
