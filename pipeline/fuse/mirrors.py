"""Finds mirror images in still water. An overhang also has points below it, but is not symmetric about a level.

Points that lie below something and below the open ground vote for a water level. One kind of vote is the height at
which a point's patch recurs straight above it, flipped and with more contrast; walls need that. The other is the middle
between the point and the triangle above it; undersides and grazing views need that.
"""

from __future__ import annotations

from collections.abc import Callable
from dataclasses import dataclass
from itertools import product

import cv2
import numpy as np
from scipy.spatial import cKDTree

from epitransfer.pipeline.core.geometry.arrays import Bools, Floats, Ints, Singles
from epitransfer.pipeline.core.geometry.cameras import Camera
from epitransfer.pipeline.core.geometry.groups import label_components, number_groups, rows_by_group
from epitransfer.pipeline.fuse.bodies import GAP, Bodies, SeenPoints

GreyReader = Callable[[int], tuple[Singles, Camera]]
"""From the number of a photo to its grey image, with the camera of that."""


@dataclass(frozen=True, slots=True)
class _VoteRule:
    tolerance: float  # Between the levels of one water, as a share of the depth
    least_share: float  # Of the voters below a level that must agree
    least_share_if_hidden: float  # The same if nearly all points below the level are covered


# Half of the middles also agree below some undercut cliffs, so they alone are never enough.
_BY_PATCHES = _VoteRule(0.005, 0.25, 0.15)
_BY_ROOFS = _VoteRule(0.01, np.inf, 0.5)
_FEWEST_VOTES = 5
_HIDDEN_SHARE = 0.8
# So many points vote in a square whose edge is half the depth.
_MOST_VOTERS = 30
# So many open points show how low the ground goes; two of them may be wrong.
_AROUND, _WRONG_AROUND = 48, 2
# A water reaches this share of the depth beyond its voters.
_REACH = 0.3
_LEAST_CORRELATION, _LARGEST_CONTRAST = 0.75, 0.7
_PATCH_PX = 11
# A patch is sought between so many pixels above itself.
_LOWEST_PX, _HIGHEST_PX = 8.0, 400.0
# Its pixels, as weights of its middle and of the next pixels across and down.
_PATCH = np.array(
    [(1 - across - down, across, down) for down, across in product(np.arange(_PATCH_PX) - _PATCH_PX // 2, repeat=2)],
    np.float64,
)


@dataclass(frozen=True, slots=True)
class _Cover:
    """What lies above m points."""

    is_covered: Bools
    top_m: Floats  # The height of the highest point at its place
    below_ground_m: Floats  # How far a covered point lies below all open ground around it


def find_mirror_images(seen: SeenPoints, bodies: Bodies, roof_m: Floats, read_grey: GreyReader) -> Bools:
    """(m,) the points below a water level. `roof_m` (m,) is from `find_roofs`."""
    cover = _measure_cover(seen, bodies, roof_m)
    is_low = cover.below_ground_m > GAP * bodies.range_m
    found = np.zeros(len(seen.xyz), np.bool_)
    if np.count_nonzero(is_low & seen.is_good) < _FEWEST_VOTES:
        return found
    voters = _choose_voters(seen, bodies, np.flatnonzero(is_low & seen.is_good))
    highest_m = np.maximum(cover.top_m - seen.xyz[:, 2], 2.0 * cover.below_ground_m)
    by_patches_m = np.array([_find_flipped_patch(seen, bodies, row, highest_m[row], read_grey) for row in voters])
    by_roofs_m = (roof_m + seen.xyz[:, 2])[voters] / 2.0
    for rule, levels_m in ((_BY_PATCHES, by_patches_m), (_BY_ROOFS, by_roofs_m)):
        tolerance_m = rule.tolerance * bodies.range_m[voters]
        agrees = np.abs(levels_m - levels_m[:, None]) < tolerance_m
        agrees &= np.linalg.norm(seen.xyz[voters] - seen.xyz[voters, None], axis=2) < bodies.range_m[voters]
        is_left = np.isfinite(levels_m) & ~found[voters]
        while np.count_nonzero(party := _find_largest_party(agrees, is_left)) >= _FEWEST_VOTES:
            level_m = float(np.median(levels_m[party]) - np.median(tolerance_m[party]))
            found |= _find_submerged(seen, bodies, cover, _Vote(voters, voters[party], level_m, rule))
            is_left &= ~party & ~found[voters]
    return found


def _measure_cover(seen: SeenPoints, bodies: Bodies, roof_m: Floats) -> _Cover:
    height_m = seen.xyz[:, 2]
    cell = _number_cells(seen.xyz, bodies.spacing_m)
    top_m = np.full(len(cell), -np.inf)
    np.maximum.at(top_m, cell, height_m)
    is_covered = np.isfinite(roof_m) | (top_m[cell] > height_m + GAP * bodies.range_m)
    ground = seen.xyz[~is_covered & seen.is_good & bodies.is_in_large]
    below_m = np.full(len(cell), -np.inf)
    if len(ground) > _AROUND:
        near = cKDTree(ground[:, :2], balanced_tree=False).query(seen.xyz[is_covered, :2], _AROUND)[1]
        lowest_m = np.partition(ground[near, 2], _WRONG_AROUND, axis=1)[:, _WRONG_AROUND]
        below_m[is_covered] = lowest_m - height_m[is_covered]
    return _Cover(is_covered, top_m[cell], below_m)


def _number_cells(xyz: Floats, cell_m: float) -> Ints:
    column, row = ((xyz[:, :2] - xyz[:, :2].min(axis=0)) // cell_m).astype(np.int64).T
    return number_groups(column * (row.max() + 1) + row)


def _choose_voters(seen: SeenPoints, bodies: Bodies, rows: Ints) -> Ints:
    """Some of these points from everywhere, photo by photo."""
    squares = rows_by_group(_number_cells(seen.xyz[rows], 0.5 * float(np.median(bodies.range_m[rows]))))
    voters = np.concatenate([rows[some[:: 1 + len(some) // _MOST_VOTERS]] for some in squares.values()])
    return np.asarray(voters[np.argsort(seen.ref[voters], kind="stable")])


def _find_flipped_patch(seen: SeenPoints, bodies: Bodies, row: int, highest_m: float, read_grey: GreyReader) -> float:
    """The level that mirrors a point's patch best onto a stronger one in its own photo; NaN if none does."""
    photo = int(seen.ref[row])
    centre, rotation = seen.centres[photo], seen.rotations[photo]
    image, camera = read_grey(photo)
    pixel_m = bodies.range_m[row] / camera.focal_px
    rises_m = np.arange(_LOWEST_PX, min(highest_m / pixel_m + _PATCH_PX + 1.0, _HIGHEST_PX)) * pixel_m
    if not len(rises_m):
        return np.nan

    # The middle of the patch and its next pixels, on the plane of its neighbours.
    around = seen.xyz[bodies.near[row]]
    normal = np.linalg.svd(around - around.mean(axis=0))[2][2]
    rays = seen.xyz[row] - centre + pixel_m * np.vstack([np.zeros(3), rotation.T[:2]])
    patch = centre + rays * (rays[0] @ normal / (rays @ normal))[:, None]
    patches = np.repeat(patch[None], len(rises_m) + 1, axis=0)
    patches[1:, :, 2] = 2.0 * patch[0, 2] + rises_m[:, None] - patch[:, 2]
    pixels = np.nan_to_num(_PATCH @ camera.project((patches - centre) @ rotation), nan=-_PATCH_PX)
    column, line = pixels.astype(np.float32).transpose(2, 0, 1)
    grey = cv2.remap(image, column, line, cv2.INTER_LINEAR, borderValue=np.nan)

    # Without the mean of each row, since one level edge is like any other.
    rows = grey.reshape(-1, _PATCH_PX, _PATCH_PX)
    details = (rows - rows.mean(axis=2, keepdims=True)).reshape(len(grey), -1)
    contrast = np.linalg.norm(details, axis=1) + 1e-6
    correlation = np.nan_to_num(details[1:] @ details[0] / (contrast[1:] * contrast[0]))
    best = int(np.argmax(correlation))
    is_mirrored = correlation[best] >= _LEAST_CORRELATION and contrast[0] < _LARGEST_CONTRAST * contrast[best + 1]
    return float(seen.xyz[row, 2] + rises_m[best] / 2.0) if is_mirrored else np.nan


def _find_largest_party(agrees: Bools, is_left: Bools) -> Bools:
    """(v,) of the voters that are left, those that agree (v, v) with one of them."""
    leader = np.argmax(agrees[:, is_left].sum(axis=1) * is_left)
    return np.asarray(agrees[leader] & is_left)


@dataclass(frozen=True, slots=True)
class _Vote:
    voters: Ints  # All points that were asked
    party: Ints  # Those that agree on a level
    level_m: float
    rule: _VoteRule


def _find_submerged(seen: SeenPoints, bodies: Bodies, cover: _Cover, vote: _Vote) -> Bools:
    """(m,) what lies below the level of a party, and near it or joined to it; nothing if the party is too small."""
    is_below = seen.xyz[:, 2] < vote.level_m
    voters_m = seen.xyz[vote.party, :2]
    reach_m = _REACH * bodies.range_m[vote.party]
    is_near = is_below.copy()
    for places_m, of_voters_m in zip(seen.xyz.T[:2], voters_m.T, strict=True):
        is_near &= (places_m > np.min(of_voters_m - reach_m)) & (places_m < np.max(of_voters_m + reach_m))
    apart_m, nearest = cKDTree(voters_m).query(seen.xyz[is_near, :2])
    is_near[is_near] = apart_m < reach_m[nearest]
    # Water hides all that lies below it, and each mirror image has its original above it.
    is_hidden = is_near.any() and np.mean(cover.is_covered[is_near]) > _HIDDEN_SHARE
    least_share = vote.rule.least_share_if_hidden if is_hidden else vote.rule.least_share
    if len(vote.party) < least_share * max(int(is_near[vote.voters].sum()), 1):
        return np.zeros(len(is_below), np.bool_)
    part = label_components(bodies.links[is_below[bodies.links].all(axis=1)], len(is_below))
    is_joined = is_below & np.isin(part, part[vote.party])
    is_loose = (cover.below_ground_m > GAP * bodies.range_m) | (is_hidden & ~bodies.is_in_large)
    return np.asarray(is_joined | (is_near & is_loose))
