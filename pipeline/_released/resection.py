"""Spatial resection: the pose of a photo that is left over, from its matches with the points of the model.

A few matches with each of several photos give no relative orientation, or a wrong one. Together they give this pose.
"""

from __future__ import annotations

from collections.abc import Iterable, Mapping, Sequence
from dataclasses import replace

import numpy as np
import poselib

from pipeline.geometry.arrays import AnyArray, Floats
from pipeline.geometry.epipolar import intersect_rays
from pipeline.geometry.poses import CameraPose
from pipeline.orientation.links import LARGEST_ERROR_PX, Link, LinkedPhoto, link_by_poses, pixel_size
from pipeline.orientation.options import OrientationOptions
from pipeline.refinement.pair.relative_pose import IDEAL_CAMERA

# Points have errors of their own, so they may miss by this many times as much as a match.
_POINT_ERROR = 2.0

ModelPoints = Mapping[int, Mapping[complex, Floats]]
"""Points (3,) by the index of a photo, and by the pixel of their feature in it: column + i row."""


def triangulate_links(links: Iterable[Link], photos: Sequence[LinkedPhoto]) -> ModelPoints:
    """The points of links between photos whose `logged` poses are those of the model."""
    found: dict[int, dict[complex, Floats]] = {}
    for link in links:
        ref, src = photos[link.ref], photos[link.src]
        in_ref, in_src = link.rays(ref.camera, src.camera)
        rays = in_ref @ ref.logged.rotation.T
        baseline = src.logged.centre - ref.logged.centre
        inverse_range, error_rad = intersect_rays(rays, in_src @ src.logged.rotation.T, baseline)
        good = (inverse_range > 0.0) & (error_rad < _limit_rad(ref))
        points = ref.logged.centre + rays[good] / inverse_range[good, None]
        for photo, pixels in ((link.ref, link.ref_px), (link.src, link.src_px)):
            found.setdefault(photo, {}).update(zip(_name_features(pixels[good]), points, strict=True))
    return found


def resect_photo(
    photo: LinkedPhoto,
    matches: Sequence[tuple[LinkedPhoto, Floats, Floats]],
    points: ModelPoints,
    options: OrientationOptions,
) -> list[Link]:
    """The links of a photo under its resected pose; none if too few points agree with one.

    `matches` has photos of the model, each with the matched pixels (n, 2) of `photo` and its own.
    """
    by_feature: dict[complex, Floats] = {}
    for other, own_px, other_px in matches:
        known = points.get(other.index, {})
        pairs = zip(_name_features(own_px), _name_features(other_px), strict=True)
        by_feature |= {own: known[theirs] for own, theirs in pairs if theirs in known}
    if len(by_feature) < options.resection_points:
        return []
    features = np.array(list(by_feature))
    rays = photo.camera.rays(np.column_stack([features.real, features.imag]))
    is_seen = np.isfinite(rays).all(axis=1)
    seen_points = np.array(list(by_feature.values()))[is_seen]
    limits = {"max_reproj_error": _POINT_ERROR * _limit_rad(photo), "max_iterations": 2000}
    found, report = poselib.estimate_absolute_pose(rays[is_seen, :2], seen_points, IDEAL_CAMERA, limits, {})
    if report["num_inliers"] < options.resection_points:
        return []
    posed = replace(photo, logged=CameraPose(np.array(found.R).T, np.array(found.center())))
    links = (
        link_by_poses(posed, other, own_px, other_px)
        if photo.index > other.index
        else link_by_poses(other, posed, other_px, own_px)
        for other, own_px, other_px in matches
    )
    return [link for link in links if link]


def _limit_rad(photo: LinkedPhoto) -> float:
    return LARGEST_ERROR_PX * pixel_size(photo.camera) / photo.camera.focal_px


def _name_features(pixels: AnyArray) -> list[complex]:
    """Links keep their pixels (n, 2) in single precision."""
    return [complex(*pixel) for pixel in pixels.astype(np.float32).tolist()]
