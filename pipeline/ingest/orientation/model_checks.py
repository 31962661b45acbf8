"""Checks each link and each photo of an adjusted reconstruction against the others."""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from dataclasses import replace
from itertools import compress

import numpy as np

from epitransfer.pipeline.core.flight import FirstPose
from epitransfer.pipeline.core.geometry.arrays import Floats, Singles
from epitransfer.pipeline.core.geometry.epipolar import intersect_rays
from epitransfer.pipeline.core.geometry.groups import label_loops
from epitransfer.pipeline.core.geometry.robust_fit import find_median
from epitransfer.pipeline.core.workers.work import map_items
from epitransfer.pipeline.ingest.orientation.links import FEWEST_POINTS, LINK_SHARD, Link, trace_rays
from epitransfer.pipeline.ingest.orientation.options import OrientationOptions
from epitransfer.pipeline.ingest.orientation.reconstruction import Reconstruction
from epitransfer.pipeline.ingest.orientation.view_graph import WEAK_MATCHES, label_parts, link_ends, split_parts

# A link agrees with two poses within this angle, and this share of its baseline plus that of the scene's distance.
_AGREEING_RAD, _BASELINE_SHARE, _DISTANCE_SHARE = np.radians(10.0), 0.25, 0.05


def filter_links(model: Reconstruction, candidates: Sequence[Link], options: OrientationOptions) -> Reconstruction:
    """The reconstruction with those links whose rays meet, and whose points third photos see at the same place.

    A photo that loses all its links loses its pose.
    """
    inside = [link for link in _list_inner_links(model, candidates) if link.pair not in model.contradicted]
    model = model.with_links(list(compress(inside, _find_fitting(model, inside, options))))
    is_wrong = _share_agreeing(model) < options.least_agreeing_share
    if not is_wrong.any():
        return model
    contradicted = model.contradicted | {link.pair for link in compress(model.links, is_wrong)}
    return replace(model.with_links(list(compress(model.links, ~is_wrong))), contradicted=contradicted)


def _list_inner_links(model: Reconstruction, candidates: Sequence[Link]) -> list[Link]:
    """The candidates between the photos of one part, and the other links of the reconstruction."""
    inside = (link for link in candidates if model.parts[link.ref] == model.parts[link.src])
    return list({link.pair: link for link in (*model.links, *inside)}.values())


def cut_hinges(model: Reconstruction) -> Reconstruction:
    """The reconstruction in rigid parts: positions hold them, or strong links whose lengths are measured.

    The resection then judges the joints anew, under the adjusted lens. Each part keeps its strongest link.
    """
    if model.is_held[list(model.poses)].all():
        return model
    count = len(model.names)
    strong = [link for link in model.links if model.is_held[link.ref] or link.n_matches >= WEAK_MATCHES]
    measured = _find_measured_lengths(model)
    rigid = [max(links, key=lambda link: link.n_matches) for _, links in split_parts(model.links, count)]
    for photos, links in split_parts(strong, count):
        loop = label_loops(link_ends(links), count)
        is_held = model.is_held[photos[0]]
        rigid += [link for link in links if is_held or loop[link.ref] == loop[link.src] or link.pair in measured]
    part = label_parts(rigid, count)
    return model.with_links([link for link in model.links if part[link.ref] == part[link.src]])


def _find_measured_lengths(model: Reconstruction) -> set[tuple[int, int]]:
    """The links that share points with other links of their photos, at each end that has some."""
    tracks, found = model.tracks, set()
    uses = np.bincount(np.concatenate([np.unique(some) for some in tracks.features.of_links]))
    n_links = np.bincount(link_ends(model.links).ravel())
    for link, matched in zip(model.links, tracks.features.of_links, strict=True):
        shared = np.count_nonzero((uses[matched] > 1) & tracks.agrees[matched], axis=0)
        if np.all((shared >= FEWEST_POINTS) | (n_links[list(link.pair)] == 1)):
            found.add(link.pair)
    return found


def measure_unfit_share(model: Reconstruction, links: Sequence[Link], options: OrientationOptions) -> float:
    """The share of some links that contradict the poses, of those whose two photos are in one frame."""
    frame, fitting = model.frames, {link.pair for link in model.links}
    inside = [link for link in links if frame[link.ref] == frame[link.src]]
    unfit = [link for link in inside if link.pair not in fitting and not fits_poses(model, link, options)]
    # Positions alone do not align two parts to a pixel.
    unfit = [
        one for one in unfit if model.parts[one.ref] == model.parts[one.src] or not select_agreeing([one], model.poses)
    ]
    return len(unfit) / max(len(inside), 1)


def select_agreeing(links: Sequence[Link], poses: Mapping[int, FirstPose]) -> list[Link]:
    """The links that an adjustment can reach from these poses."""
    return [link for link in links if _agrees_with_poses(link, poses[link.ref], poses[link.src])]


def _agrees_with_poses(link: Link, ref: FirstPose, src: FirstPose) -> bool:
    """Whether one of the relative orientations of a link is near that of two poses."""
    baseline = (src.centre - ref.centre) @ ref.rotation
    length = float(np.linalg.norm(baseline))
    for one in filter(None, (link, link.twin)):
        cosine = 0.5 * (np.vdot(one.ref_from_src, ref.rotation.T @ src.rotation) - 1.0)
        off = np.linalg.norm(baseline - length * one.direction)
        # A match that is one module off leaves the direction as it is, but not the distance of the scene.
        is_as_far = 0.5 * length - _DISTANCE_SHARE * ref.distance_m < one.spread * ref.distance_m
        is_near = off < _BASELINE_SHARE * length + _DISTANCE_SHARE * ref.distance_m
        if cosine > np.cos(_AGREEING_RAD) and is_near and is_as_far:
            return True
    return False


def fits_poses(model: Reconstruction, link: Link, options: OrientationOptions) -> bool:
    """Whether most rays of a link meet."""
    miss_rad = measure_miss(link, model.poses[link.ref], model.poses[link.src])
    return miss_rad < options.link_error_px * model.measure_pixel(link.ref)


def _find_fitting(model: Reconstruction, links: Sequence[Link], options: OrientationOptions) -> list[bool]:
    """As `fits_poses`, for many links."""
    jobs = [(link.ref_px, link.src_px, model.poses[link.ref], model.poses[link.src]) for link in links]
    misses_rad = map_items(model.run, _measure_miss, jobs, LINK_SHARD)
    limits_rad = (options.link_error_px * model.measure_pixel(link.ref) for link in links)
    return [miss_rad < limit_rad for miss_rad, limit_rad in zip(misses_rad, limits_rad, strict=True)]


def measure_miss(link: Link, ref: FirstPose, src: FirstPose) -> float:
    """The median angle by which the rays of a link miss each other, rad."""
    return _measure_miss(link.ref_px, link.src_px, ref, src)


def _measure_miss(ref_px: Singles, src_px: Singles, ref: FirstPose, src: FirstPose) -> float:
    in_ref = trace_rays(ref.camera, ref_px)
    in_src = trace_rays(src.camera, src_px)
    _, miss_rad = intersect_rays(in_ref @ ref.rotation.T, in_src @ src.rotation.T, src.centre - ref.centre)
    return find_median(np.where(np.isnan(miss_rad), np.pi, miss_rad))


def _share_agreeing(model: Reconstruction) -> Floats:
    """(m,) of the matches of each link in tracks of three or more photos; 1 if these are too few."""
    tracks, shares = model.tracks, np.ones(len(model.links))
    for row, features in enumerate(tracks.features.of_links):
        is_checked = np.asarray(tracks.is_checked[features].any(axis=1))
        is_wrong = np.asarray((tracks.is_checked[features] & ~tracks.agrees[features]).any(axis=1))
        if np.count_nonzero(is_checked) >= FEWEST_POINTS:
            shares[row] = 1.0 - np.mean(is_wrong[is_checked])
    return shares
