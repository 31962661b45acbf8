"""The rules of the depth maps, with their limits. They are no settings for users."""

from __future__ import annotations

from dataclasses import dataclass
from math import inf, radians
from typing import NamedTuple

from epitransfer.pipeline.core.rules import rule


class ColourLimits(NamedTuple):
    """Those of the loops at edges. Compiled code takes a tuple, but no dataclass."""

    window_likeness: float = 7.0  # This difference of colour halves the weight of a pixel in a window
    median_likeness: float = 20.0  # This one halves its weight in a median twice
    centre_levels: float = 30.0  # Half of a score comes from the central pixels, and ends at this sum of differences
    through_cost: float = 0.25  # A source whose own map looks through a place takes this from its score
    step_cost: float = 0.6  # Of each step of a path
    noise_levels: float = 3.0  # The sum of the differences of colour that a step gets for free


@dataclass(frozen=True, slots=True)
class DenseOptions:
    """The rules by their steps: plan, search, walls, checks, completion, sky, edges, foliage and rivals."""

    # A smooth place is searched only in this number of views, those that show it largest. That saves time.
    smooth_maps: float = rule(4.0, off=inf)
    # Only this number of them are checked and completed. The others just confirm these, which saves time.
    finished_maps: float = rule(2.0, off=4.0)
    # Where these show a wall or a crown, or confirm nothing, up to this number more are searched and finished.
    rough_maps: float = rule(16.0, off=0.0)
    # Rough blocks are left out if they fill less than this share of what they add to a rectangle. That saves time.
    frame_cost: float = rule(0.1, off=0.0)
    # A view is searched whole if this share of it is needed anyway. The rest costs little, and shows the poles.
    whole_share: float = rule(0.6, off=1.0)
    # The search follows a plane through the sparse points if that leaves less than this share of their scatter.
    # With one source, the limit is half of that: there, a wrong slope spoils plain surfaces.
    main_plane: float = rule(0.7, off=0.0)
    # The search goes beyond the sparse points by this parallax, as a share of the width. Short baselines need that.
    range_margin: float = rule(0.015, off=0.0)
    # The search goes to infinity if that adds less than this share to its range. Else clouds match at its far end.
    infinity_range: float = rule(0.4, off=0.0)
    # With several sources, a first search at half the size or more tries only this number of surfaces around each depth
    # that a still coarser one finds in a tile. That saves time.
    near_surfaces: float = rule(11.0, off=inf)
    # With one source, a window with this variance of grey takes half of its score from half the size, with less noise.
    plain_variance: float = rule(3.0, off=0.0)
    # A depth with this sigma, in pixels of parallax per source, takes half of its value from its surroundings.
    smooth_px: float = rule(0.06, off=inf)
    # A plain surface may show texture only at half the size. This share of its support there counts.
    inherited_support: float = rule(0.5, off=0.0)
    # With several sources, vertical planes replace the depths where they fit better.
    walls: bool = rule(True, off=False)
    # Walls are sought along rays that fall by at least this tangent. Along flatter ones, they cost time and precision.
    wall_slope: float = rule(0.5, off=0.0)
    # A point needs this product of its support and the maps that confirm it. Few maps may share a wrong match.
    least_support: float = rule(0.4, off=0.0)
    # A depth with a larger sigma, as a share of it, has too little parallax to be checked, and gives no point.
    checked_sigma: float = rule(0.03, off=inf)
    # Maps agree by chance on patches of up to this number of samples.
    smallest_patch: int = rule(24, off=0)
    # Where only two maps agree, repeated patterns give wrong patches of up to this number of samples.
    smallest_pair_patch: int = rule(150, off=0)
    # Up to this number of points among those of a finer map are dropped: they are left because they differ from it.
    stray_points: int = rule(3, off=0)
    # Below this sine of the angle to a wall, samples lie far apart on it, so every map gives its points.
    grazing_sine: float = rule(0.2, off=0.0)
    # A nearer camera does not take over a wall that it sees smaller than this share.
    foreshortening: float = rule(0.8, off=-inf)
    # An unconfirmed match with a larger sigma, in pixels of parallax, is a guess. More sources lower the limit.
    match_sigma_px: float = rule(0.6, off=inf)
    # The sigma of a guess grows by this parallax with each pixel from the nearest measured depth.
    guess_growth: float = rule(0.03, off=0.0)
    # With several sources, the sigma of a plain region spans the depths that the search finds in it, and its edges.
    plain_regions: bool = rule(True, off=False)
    # An area gets a large sigma if this share of it has texture and yet no clear match.
    unmatched_share: float = rule(0.85, off=inf)
    # A place with less parallax, px, is at infinity. It stays empty, with all windows that overlap its own.
    infinity_px: float = rule(0.5, off=0.0)
    # The sky is left out. This is the setting `dense.mask_sky`.
    sky: bool = True
    # A smooth region at the rim and above the horizon may be sky, if it is wider than this share of the longer side.
    sky_radius: float = rule(0.02, off=inf)
    # The other photos must show this share of it alike at infinity.
    sky_agreement: float = rule(0.5, off=0.0)
    # Within this depth, m, photos from almost the same place cannot tell it from a wall. It gets a large sigma.
    room_m: float = rule(10.0, off=0.0)
    # The surroundings of edges are searched again, each pixel with the sources that see it.
    edge_search: bool = rule(True, off=False)
    # With several sources, a far surface spreads only this far into guesses. Else the ground floods plain roofs.
    far_reach_px: float = rule(8.0, off=inf)
    # Outlines move to those of the photo, by a weighted median with this radius, px.
    snap_radius_px: int = rule(6, off=0)
    # With several sources, an unconfirmed depth with less parallax, px, stays empty: it may move with the camera.
    far_px: float = rule(3.0, off=0.0)
    # With several sources, a textured gap between different depths stays empty up to this radius, px: it is hidden.
    hidden_gap_px: float = rule(8.0, off=0.0)
    # With several sources, a depth with a larger own sigma, as a share, stays empty: other photos show it better.
    largest_sigma: float = rule(0.4, off=inf)
    # With several sources, wide places that have texture and yet no match are swept again in coarse, wide windows.
    foliage: bool = rule(True, off=False)
    # Such a depth gives no point if its rivals lie farther from it than this share.
    foliage_sigma: float = rule(0.02, off=inf)
    # Coarse maps agree by chance on patches of up to this number of samples; two maps alone on twice as many.
    foliage_patch: int = rule(48, off=0)
    # Other depths within a factor of one plus this widen the sigma of a place if they fit the photos as well.
    rival_reach: float = rule(0.5, off=0.0)

    # Limits within the plan.
    most_sources: int = 6  # Views in which one is searched
    most_cover: float = 3.3  # Together they cover it up to about so many times; the time of the search grows with this
    best_parallax_rad: float = radians(6.5)  # More is more accurate, but trees and walls then look different
    same_place_rad: float = radians(0.5)  # A photo with less, as after a turn on the spot, would support any depth
    unproven_worth: float = 0.75  # A view without sparse matches in common may have other light, or a worse pose
    most_neighbours: int = 14  # Maps that check one
    same_side_rad: float = radians(60.0)  # Views count against each other only within this angle
    rough_step_px: float = 16.0  # A wall or a crown changes the depth among 3 by 3 samples by more pixel sizes
    rough_share: float = 0.1  # A block with this share of rough or unconfirmed samples gets all `rough_maps`
    pole_support: float = 1.5  # A lone, high match with less is chance; real fields have many of those
    most_lenders: int = 40  # Maps from which the rest of a map is drawn

    # Limits within the rules of the sky.
    sky_smooth_levels: int = 8  # A smooth sample differs from its neighbours by less, in each colour
    sky_plain_levels: float = 2.0  # The mean of that in the sky, if the photos are from almost the same place
    same_place_share: float = 0.1  # They are if their usual distance is below this share of `room_m`
    sky_dip: float = 0.09  # Poses and haze let the sky reach this sine below the horizon
    sky_below: float = 0.1  # This share of a region may lie still lower
    solid_share: float = 0.2  # With this share of measured depths, a region or a floating thing is solid
    sky_exposure: float = 0.4  # Two colours are alike if their logarithms differ by less in their mean
    sky_hue: float = 0.12  # Each must also differ from that mean by less than this
    sky_dark_levels: float = 10.0  # Added to colours, so that the ratios of dark ones stay tame
    sky_stride: int = 4  # The comparison takes every so many rows and columns of samples
    sky_blocked_weight: float = 0.1  # A measured thing in its place counts against a region with this weight

    # Limits within the search at edges.
    colours: ColourLimits = ColourLimits()  # noqa: RUF009 - immutable
    seed_samples: int = 41  # A path starts with the parallax between its seed and the farthest one in such a square
    most_seed_px: float = 30.0  # The limit of that
    scored_diagonals: int = 6  # One in so many diagonals of pixels is scored, away from edges
    unseen_score: float = 0.45  # A score counts as if one more source gave this one
    unseen_share: float = 0.7  # For a rival, that is at most this share of the pixel's own score
    sure_gain: float = 0.03  # Added to the score of a sure depth
    hidden_score: float = 0.25  # A guess that may be hidden needs this score
    slope_cost: float = 0.15  # Of a change by one pixel of parallax, in scores
    edge_cost: float = 4.0  # Of an edge, in scores
    edge_contrast: float = 6.0  # This contrast halves it

    # Limits within the rule of plain regions.
    plain_radius_px: int = 10  # A region is wide if guesses fill a square that reaches so far from its middle
    plain_rim_px: int = 7  # The windows of the coarser searches lend it the depth of its outline this far
    cut_sigma: float = 0.05  # Of a region that the photo cuts off, as a share of the depth

    # Limits within the test for rivals. A misfit is one minus the mean correlation with the sources.
    rival_ratio: float = 1.1  # A rival has up to this multiple of the misfit of the own depth
    rival_misfit: float = 0.3  # It has no more than this, or chance would give rivals to each poor match
    pattern_misfit: float = 0.15  # A rival with less shows a clear pattern, whose doubt reaches the patches around

    # Limits within the sweep of foliage.
    foliage_longest_px: int = 480  # A view is halved until its longer side is below this
    foliage_boughs_px: tuple[float, float] = 0.7, 4.0  # Light and shade of boughs lie between blurs of these sigmas
    foliage_dark_levels: float = 20.0  # Added to grey values, so that the ratios of dark ones stay tame
    foliage_contrast: float = 0.03  # The least of a pattern, as such a ratio
    foliage_window: int = 5  # The side of its box filter, which is applied twice
    foliage_around: int = 9  # Likewise, of the surroundings whose depths a window prefers
    foliage_known_share: float = 0.25  # A coarse sample is sought if fewer of its fine ones have a depth
    foliage_sources: int = 4  # Farther sources see a crown from another side, and only add noise
    foliage_farther: float = 0.9  # The sweep begins at this multiple of the inverse depths of the sparse points
    foliage_nearer: float = 1.9  # It ends at this one
    foliage_planes: int = 128  # The most that it tries
    foliage_surroundings: float = 2.0  # The weight with which a window prefers the depths around it
    foliage_rival_share: float = 0.83  # Depths with this share of the best score count for the sigma
    foliage_least_sigma: float = 0.4  # In planes


DENSE_OPTIONS = DenseOptions()
