"""The limits of the track completion."""

from __future__ import annotations

from dataclasses import dataclass

import numpy as np

from pipeline.matching.subpixel import Patch


@dataclass(frozen=True, slots=True)
class CompletionOptions:
    """Pixels are those of the matching size. The limits were set on kitti, panda_front, ddad and campus."""

    candidates: int = 20  # The nearest places that are considered for the corners of a photo
    well_held: int = 2  # A corner with depths from so many other places needs no search
    tries: int = 2  # Further photos for each of the other corners
    photos: int = 4  # Further photos for all corners of a photo
    widest_rad: float = np.radians(35.0)  # Between two rays; beyond it, a patch looks different
    largest_zoom: float = 1.8  # Ratio of the two ranges
    best_parallax_rad: float = np.radians(8.0)  # The best photo has the parallax of the pair, but no more than this
    least_parallax: float = 0.25  # Of the best parallax; with less, a wrong depth fits too
    same_direction: float = 1.0  # Cost of a photo on the line of the pair, where what moves along it fits too
    border_px: float = 16.0  # A patch nearer to the edge may leave the photo
    patch: Patch = (7, 0.8)
    correlation: float = 0.8  # The least one of a match
    sigma_px: float = 0.3  # The largest one of a match, in its worst direction
    unadjusted_px: float = 0.25  # Further error of a match that the adjustment has not seen
    shift_px: float = 1.5  # A patch that is farther from its predicted place has another depth, or has moved
    usual_shifts: float = 6.0  # The same, in shifts of the photo's best matches
    tied_px: float = 0.75  # A photo whose epipolar lines have a larger sigma only confirms
    unlike: float = 0.6  # A place that correlates less at half size shows something else
    neighbours: int = 8  # They give the slope of a patch, and show what may hide it
    hiding_px: float = 4.0  # A nearer neighbour may hide a corner if it has so much more parallax
    pit_neighbours: int = 32  # If some of them are nearer on every side, a corner lies in a pit
    clear_share: float = 0.5  # A photo that shows fewer of the sought corners is blurred, or has another light
    moved_share: float = 0.15  # If more of a pair's corners are found elsewhere, the scene has moved
    fewest_moved: int = 10  # Fewer may be wrong matches
    far_reach: float = 4.0  # Largest range over the usual one: a car that drives along seems endlessly far
    far_sigma: float = 0.03  # Largest own sigma of a far depth, as a share of it


COMPLETION_OPTIONS = CompletionOptions()
