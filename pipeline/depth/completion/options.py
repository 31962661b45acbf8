"""The limits of the track completion."""

from __future__ import annotations

from dataclasses import dataclass

import numpy as np

from epitransfer.pipeline.core.rules import rule
from epitransfer.pipeline.match.subpixel import Patch


@dataclass(frozen=True, slots=True)
class CompletionOptions:
    """Pixels are those of the matching size. `make bench-rules` measures what each rule earns."""

    # The nearest places that are considered for the corners of a photo.
    candidates: int = 20
    # A corner with depths from so many other places needs no search.
    well_held: int = 2
    # Each of the other corners is sought in so many further photos.
    tries: int = 2
    # All corners of a photo share so many further photos.
    photos: int = rule(4, off=0)
    # The best photo has the parallax of the pair, but no more than this.
    best_parallax_rad: float = np.radians(8.0)
    # With less than this share of the best parallax, a wrong depth fits too.
    least_parallax: float = rule(0.25, off=0.0)
    # The cost of a photo on the line of the pair, where what moves along that line fits too.
    same_direction: float = rule(1.0, off=0.0)
    # A patch that is nearer to the edge may leave the photo.
    border_px: float = rule(16.0, off=0.0)
    patch: Patch = (7, 0.8)
    # The least correlation of a match.
    correlation: float = rule(0.8, off=-1.0)
    # The largest sigma of a match, in its worst direction.
    sigma_px: float = rule(0.3, off=np.inf)
    # The further error of a match that the adjustment has not seen.
    unadjusted_px: float = 0.25
    # A patch that is farther from its predicted place has another depth, or has moved.
    shift_px: float = rule(1.5, off=1e6)
    # That limit grows to so many times the shift of the photo's best matches, which shows the error of its pose.
    usual_shifts: float = rule(6.0, off=0.0)
    # A photo whose epipolar lines have a larger sigma only confirms.
    tied_px: float = rule(0.75, off=np.inf)
    # A place that correlates less at half size shows something else.
    unlike: float = rule(0.6, off=-1.0)
    # So many neighbours give the slope of a patch, and show what may hide it.
    neighbours: int = 8
    # A nearer neighbour may hide a corner if it has so much more parallax.
    hiding_px: float = rule(4.0, off=np.inf)
    # If some of so many neighbours are nearer on every side, a corner lies in a pit, and does not count as hidden.
    pit_neighbours: int = rule(32, off=1)
    # A photo that shows less than this share of the sought corners is blurred, or has another light.
    clear_share: float = rule(0.5, off=0.0)
    # If more than this share of a pair's corners are found elsewhere, the scene has moved.
    moved_share: float = rule(0.15, off=1.0)
    # Fewer such corners may be wrong matches.
    fewest_moved: int = rule(10, off=1)
    # The largest range over the usual one: a car that drives along seems endlessly far.
    far_reach: float = rule(4.0, off=1e3)
    # The largest own sigma of a far depth, as a share of it.
    far_sigma: float = rule(0.03, off=np.inf)


COMPLETION_OPTIONS = CompletionOptions()
