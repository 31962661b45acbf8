"""Adds photos and smaller parts to the parts of a reconstruction.

A photo gets its pose by spatial resection from the points that it sees. With too few of them, it gets it from a
relative orientation, scaled to the depth of the points nearby. The other photos of its part follow by a similarity.
"""

from __future__ import annotations

from collections.abc import Sequence
from dataclasses import replace

import numpy as np
import poselib

from epitransfer.pipeline.core.flight import FirstPose
from epitransfer.pipeline.core.geometry.arrays import AnyArray, Floats
from epitransfer.pipeline.core.geometry.coarse_depth import interpolate_inverse_depths
from epitransfer.pipeline.core.geometry.poses import CameraPose
from epitransfer.pipeline.core.geometry.tracks import nearest_pixels
from epitransfer.pipeline.ingest.orientation.link_checks import LARGEST_SCATTER
from epitransfer.pipeline.ingest.orientation.links import (
    LARGEST_ERROR_PX,
    LARGEST_TURN_RAD,
    Link,
    link_by_poses,
    pixel_size,
)
from epitransfer.pipeline.ingest.orientation.model_adjustment import weigh_positions
from epitransfer.pipeline.ingest.orientation.model_checks import select_agreeing
from epitransfer.pipeline.ingest.orientation.options import OrientationOptions
from epitransfer.pipeline.ingest.orientation.parts import move_pose
from epitransfer.pipeline.ingest.orientation.placement import Similarity
from epitransfer.pipeline.ingest.orientation.reconstruction import SIGMA_PX, Reconstruction
from epitransfer.pipeline.ingest.orientation.view_graph import LEAST_SPREAD, ViewGraph
from epitransfer.pipeline.refine.pair.relative_pose import IDEAL_CAMERA

# Points have errors of their own, so they may miss by this many times as much as a match.
_POINT_ERROR = 2.0
_FEWEST_DEPTHS = 3
# Each of the strongest links between two parts proposes how they lie.
_TRIED_LINKS = 3

_Addition = tuple[dict[int, FirstPose], list[Link]]
"""New poses by photo, and the links that join them to the model."""
_Matches = tuple[int, AnyArray, AnyArray]
"""A photo of the model, and the matched pixels (n, 2) in another photo and in it."""


def resect_photos(graph: ViewGraph, model: Reconstruction, candidates: Sequence[Link]) -> Reconstruction:
    """The reconstruction with all that can be joined to a larger part; the same object if that is nothing.

    The links of a photo that only its resection gives are added to the graph.
    """
    candidates = [link for link in candidates if link.pair not in model.contradicted]
    while True:
        poses, links = _resect_single_photos(graph, model)
        if not links:
            poses, links = _join_parts(model, candidates, graph.options)
        if not links:
            return model
        noise_m = {k: sigma_m for k, sigma_m in model.noise_m.items() if k not in poses}
        model = replace(model, poses={**model.poses, **poses}, noise_m=noise_m)
        model = weigh_positions(model.with_links([*model.links, *links]))


def _resect_single_photos(graph: ViewGraph, model: Reconstruction) -> _Addition:
    """A few matches with each of several photos give no relative orientation, or a wrong one. Together they do."""
    poses, links = dict[int, FirstPose](), list[Link]()
    largest = np.argmax(np.bincount(model.parts))
    for photo in (k for k in range(len(model.names)) if k not in model.poses):
        matches = [
            (other.index, own_px, other_px)
            for other, own_px, other_px in graph.read_promising_matches(photo)
            if other.index in model.poses and model.parts[other.index] == largest
            if (max(photo, other.index), min(photo, other.index)) not in model.contradicted
        ]
        if matches and (pose := _resect(model, photo, matches, graph.options)):
            poses[photo] = pose
            links += filter(None, (_link_resected(graph, model, photo, pose, *some) for some in matches))
    graph.links |= {link.pair: link for link in links}
    return poses, links


def _link_resected(
    graph: ViewGraph, model: Reconstruction, photo: int, pose: FirstPose, other: int, own_px: Floats, other_px: Floats
) -> Link | None:
    ours, theirs = (
        replace(graph.photos[k], camera=at.camera, logged=at) for k, at in ((photo, pose), (other, model.poses[other]))
    )
    return (
        link_by_poses(ours, theirs, own_px, other_px)
        if photo > other
        else link_by_poses(theirs, ours, other_px, own_px)
    )


def _join_parts(model: Reconstruction, candidates: Sequence[Link], options: OrientationOptions) -> _Addition:
    """Moves parts, or single photos, to larger ones that stay where they are."""
    joints, sizes = dict[tuple[int, int], list[Link]](), np.bincount(model.parts)
    for link in candidates:
        larger, smaller = sorted(model.parts[list(link.pair)].tolist(), key=lambda part: (-sizes[part], part))
        if larger != smaller and sizes[larger] > 1:
            joints.setdefault((larger, smaller), []).append(link)
    poses, links = dict[int, FirstPose](), list[Link]()
    moved, fixed = set[int](), set[int]()
    for larger, smaller in sorted(joints, key=lambda parts: (-sizes[parts[0]], parts)):
        if larger in moved or smaller in moved | fixed:
            continue
        found, agreeing = _join_part(model, smaller, joints[larger, smaller], options)
        if agreeing:
            poses |= found
            links += agreeing
            moved.add(smaller)
            fixed.add(larger)
    return poses, links


def _join_part(model: Reconstruction, part: int, links: Sequence[Link], options: OrientationOptions) -> _Addition:
    """The poses of a part in the frame of a larger one, and those of the links between them that agree; or none."""
    members = np.flatnonzero(model.parts == part).tolist()
    if model.is_held[list(links[0].pair)].all():
        return {}, select_agreeing(links, model.poses)
    best: _Addition = {}, []
    strongest = sorted(links, key=lambda link: -link.n_matches)[:_TRIED_LINKS]
    for link in filter(None, (*strongest, *(link.twin for link in strongest))):
        photo = link.ref if link.ref in members else link.src
        resected = _resect(model, photo, [_list_matches(photo, one) for one in links if photo in one.pair], options)
        if (pose := resected or _follow_link(model, photo, link)) is None:
            continue
        poses = _move_part(model, members, photo, pose, link)
        agreeing = select_agreeing(links, {**model.poses, **poses})
        is_near = model.measure_offset(photo, pose) < options.wrong_position_share * pose.distance_m
        is_confirmed = resected or len(agreeing) > 1 or (is_near and model.is_held[link.partner(photo)])
        is_firm = is_confirmed or _is_credible(model, link, options)
        if is_firm and sum(one.n_matches for one in agreeing) > sum(one.n_matches for one in best[1]):
            best = poses, agreeing
    return best


def _list_matches(photo: int, link: Link) -> _Matches:
    return (link.src, link.ref_px, link.src_px) if photo == link.ref else (link.ref, link.src_px, link.ref_px)


def _is_credible(model: Reconstruction, link: Link, options: OrientationOptions) -> bool:
    """Whether a link alone may join two parts."""
    if link.n_matches >= options.full_vote_matches:
        return True
    is_alike = link.ref_from_src[2, 2] > np.cos(LARGEST_TURN_RAD)
    return bool(is_alike * _measure_cover(model, link) >= options.least_joint_cover)


def _measure_cover(model: Reconstruction, link: Link) -> float:
    """The share of the image that the matches spread over, in the photo in which it is smaller."""
    shares = []
    for photo, pixels in zip(link.pair, (link.ref_px, link.src_px), strict=True):
        camera = model.cameras[photo]
        # From the quartiles, since a few chance matches lie anywhere.
        sides = 2.0 * np.diff(np.quantile(pixels, (0.25, 0.75), axis=0), axis=0)
        shares.append(sides.prod() / (camera.width * camera.height))
    return float(min(shares))


def _resect(
    model: Reconstruction, photo: int, matches: Sequence[_Matches], options: OrientationOptions
) -> FirstPose | None:
    """The pose from the points that the matches of a photo show it; None if too few agree with one."""
    camera, own_px, seen = model.cameras[photo], [], []
    for other, ours, theirs in matches:
        pixels, points = model.list_points(other)
        rows, _ = nearest_pixels(pixels, theirs, SIGMA_PX * pixel_size(model.cameras[other]))
        own_px.append(ours[rows >= 0])
        seen.append(points[rows[rows >= 0]])
    points, first = np.unique(np.concatenate(seen), axis=0, return_index=True)
    rays = camera.rays(np.concatenate(own_px)[first].astype(np.float64))
    points, rays = (some[np.isfinite(rays[:, 0])] for some in (points, rays))
    if len(points) < options.resection_points:
        return None
    limits = {"max_reproj_error": _POINT_ERROR * LARGEST_ERROR_PX * model.measure_pixel(photo), "max_iterations": 2000}
    found, report = poselib.estimate_absolute_pose(rays[:, :2], points, IDEAL_CAMERA, limits, {})
    if report["num_inliers"] < options.resection_points:
        return None
    rotation, centre = np.array(found.R).T, np.array(found.center())
    return FirstPose(rotation, centre, camera, float(np.median((points - centre) @ rotation[:, 2])))


def _follow_link(model: Reconstruction, photo: int, link: Link) -> FirstPose | None:
    """The pose of a photo from its link with one of the model; None if that has no points."""
    other = model.poses[link.partner(photo)]
    if (length := _measure_baseline(model, link.partner(photo), link)) is None:
        return None
    if photo == link.src:
        pose = CameraPose(other.rotation @ link.ref_from_src, other.centre + length * other.rotation @ link.direction)
    else:
        rotation = other.rotation @ link.ref_from_src.T
        pose = CameraPose(rotation, other.centre - length * rotation @ link.direction)
    nearness = float(np.median(link.seen_from(is_ref=photo == link.ref)[1]))
    distance = length / nearness if link.spread > LEAST_SPREAD else other.distance_m
    return FirstPose(pose.rotation, pose.centre, model.cameras[photo], distance)


def _measure_baseline(model: Reconstruction, photo: int, link: Link) -> float | None:
    """The length of a link at which its points are as far from one of its photos as those of the model.

    None if the model has no points there, or if they have another shape.
    """
    ties = model.list_tie_points(photo)
    if len(ties) < _FEWEST_DEPTHS:
        return None
    pixels, nearness = link.seen_from(is_ref=photo == link.ref)
    inverse = interpolate_inverse_depths(ties, model.cameras[photo], pixels.astype(np.float64))
    lengths = nearness[inverse > 0.0] / inverse[inverse > 0.0]
    if not len(lengths):
        return None
    low, length, high = np.quantile(lengths, (0.25, 0.5, 0.75)).tolist()
    return length if high - low < LARGEST_SCATTER * length else None


def _move_part(
    model: Reconstruction, members: Sequence[int], photo: int, pose: FirstPose, link: Link
) -> dict[int, FirstPose]:
    """The poses of a part after one of its photos has got a new one; `link` joins that photo to the larger part."""
    if (before := model.poses.get(photo)) is None:
        return {photo: pose}
    scale = pose.distance_m / before.distance_m
    if link.spread > LEAST_SPREAD and (length := _measure_baseline(model, photo, link)):
        scale = float(np.linalg.norm(pose.centre - model.poses[link.partner(photo)].centre)) / length
    rotation = pose.rotation @ before.rotation.T
    moved = Similarity(scale, rotation, pose.centre - scale * rotation @ before.centre)
    return {k: move_pose(model.poses[k], moved) for k in members}
