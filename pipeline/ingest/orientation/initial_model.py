"""Starts a reconstruction from the view graph, by rotation averaging and global positioning."""

from __future__ import annotations

from collections import defaultdict
from collections.abc import Mapping, Sequence
from dataclasses import replace
from itertools import compress

import numpy as np

from epitransfer.pipeline.core.flight import Flight
from epitransfer.pipeline.core.geometry.arrays import Ints
from epitransfer.pipeline.core.geometry.cameras import Camera
from epitransfer.pipeline.core.workers.work import Map
from epitransfer.pipeline.ingest.orientation.global_positioning import position_cameras
from epitransfer.pipeline.ingest.orientation.link_checks import choose_twins, count_votes, screen_links
from epitransfer.pipeline.ingest.orientation.links import Link
from epitransfer.pipeline.ingest.orientation.model_adjustment import SETTLED_FOCAL, adjust_model
from epitransfer.pipeline.ingest.orientation.model_checks import cut_hinges
from epitransfer.pipeline.ingest.orientation.options import OrientationOptions
from epitransfer.pipeline.ingest.orientation.pair_search import match_left_over
from epitransfer.pipeline.ingest.orientation.parts import find_position_sigma, fit_parts, split_flight, stack_poses
from epitransfer.pipeline.ingest.orientation.placement import LEAST_SHARE, place_poses
from epitransfer.pipeline.ingest.orientation.planar_ambiguity import choose_poses_by_positions
from epitransfer.pipeline.ingest.orientation.reconstruction import Reconstruction
from epitransfer.pipeline.ingest.orientation.repeated_scenes import match_by_log
from epitransfer.pipeline.ingest.orientation.rotation_averaging import average_relative_rotations
from epitransfer.pipeline.ingest.orientation.view_graph import ViewGraph, link_ends


def make_start(
    graph: ViewGraph,
    log: Flight,
    lenses: Sequence[Camera] = (),
    *,
    use_positions: bool = False,
    rough: Reconstruction | None = None,
) -> Reconstruction:
    """The adjusted model of the links so far: rotation averaging, global positioning and bundle adjustment.

    Args:
        graph: Has the links.
        log: Its lenses are the priors of the adjustment.
        lenses: Those to start from, one for each photo; by default those of the graph.
        use_positions: Whether the positions are as good as stated. The model is empty unless they hold it.
        rough: An earlier model that has found these lenses.
    """
    options = graph.options
    links = choose_links(graph.list_links(), log, options)
    lenses = lenses or [photo.camera for photo in graph.photos]
    calibrated = replace(log, cameras=dict(zip(log.logged_poses, lenses, strict=True)))
    coarse = position_photos(calibrated, links, options, logged_lengths=use_positions, run=graph.context.map_each)
    coarse = replace(coarse, log=log)
    if use_positions and 2 * len(coarse.noise_m) <= len(coarse.poses):
        return coarse.with_links([])
    if use_positions:
        sigma_m = find_position_sigma(log)
        stated_m = {k: max(sigma_m, LEAST_SHARE * coarse.poses[k].distance_m) for k in coarse.noise_m}
        coarse = replace(coarse, noise_m=stated_m)
    if rough:
        coarse = replace(coarse, is_repeated=rough.is_repeated)
    adjusted = adjust_model(graph.context, coarse, links, options)
    # The filters admit links after the adjustment. One that closes a loop may be all that gives a piece its scale.
    if rough and _closes_loop(link_ends(coarse.links), link_ends(adjusted.links)):
        return replace(adjusted, is_settled=False)
    return adjusted


def find_height_steps(graph: ViewGraph, log: Flight) -> Mapping[int, float]:
    """Those of the placement of the largest free network. Positions with such a step would tilt or tear a model."""
    if len({pose.sortie for pose in log.logged_poses.values()}) < 2:
        return {}
    links = choose_links(graph.list_links(), log, graph.options)
    if not (part := max(split_flight(log, links), key=lambda one: len(one.rows), default=None)):
        return {}
    rotations = average_relative_rotations(part.links, graph.options)
    network = position_cameras(part.links, rotations, graph.options, run=graph.context.map_each)
    return place_poses(network.poses, part.logged, part.links, find_position_sigma(log), part.stated).height_steps_m


def start_reconstruction(graph: ViewGraph, log: Flight) -> Reconstruction:
    """The adjusted poses of all photos that the links of neighbours connect."""
    options = graph.options
    model = make_start(graph, log)
    if options.repeated_scenes and options.suggests_other_flight(model.contradicting) and match_by_log(graph):
        model = replace(make_start(graph, log), is_repeated=True)
    # Without positions, even a slightly wrong lens misjudges the lengths of links with little overlap.
    is_free = not model.is_held[np.argmax(np.bincount(model.parts)[model.parts])]
    return _start_calibrated(graph, model) if is_free else model


def change_lenses(graph: ViewGraph, model: Reconstruction, revised: Flight) -> Reconstruction:
    """The adjusted reconstruction after the given lenses of some photos have changed.

    A lens whose model alone has changed keeps its adjusted focal length.
    """
    if all(_has_adopted(model, k, revised) for k in model.poses):
        return replace(model, log=revised)
    poses = dict(model.poses)
    is_misled = False
    for k, pose in model.poses.items():
        before = model.log.cameras[model.names[k]]
        after = revised.cameras[model.names[k]]
        if before != after:
            factor = pose.camera.fx / after.fx if before.fx == after.fx else 1.0
            poses[k] = replace(pose, camera=replace(after, fx=factor * after.fx, fy=factor * after.fy))
            is_misled |= before.model != after.model or abs(poses[k].camera.fx / pose.camera.fx - 1.0) > SETTLED_FOCAL
    model = replace(model, log=revised, poses=poses)
    if is_misled:
        return _start_calibrated(graph, model)
    return adjust_model(graph.context, model, screen_links(graph.list_links(), revised, graph.options), graph.options)


def _has_adopted(model: Reconstruction, photo: int, revised: Flight) -> bool:
    """Whether the given lens of a photo is as before, or has only taken its focal length from the model."""
    before = model.log.cameras[model.names[photo]]
    after = revised.cameras[model.names[photo]]
    is_same_lens = after == replace(before, fx=after.fx, fy=after.fy)
    return is_same_lens and after.fx in (before.fx, model.poses[photo].camera.fx)


def position_photos(
    log: Flight, links: Sequence[Link], options: OrientationOptions, *, logged_lengths: bool = False, run: Map = map
) -> Reconstruction:
    """The coarse poses that some links give; see `fit_coarse_poses`."""
    coarse = fit_parts(log, links, options, logged_lengths=logged_lengths, run=run)
    number = {name: k for k, name in enumerate(log.logged_poses)}
    poses = {number[name]: pose for name, pose in coarse.poses.items()}
    noise_m = {number[name]: coarse.noise_m[name] for name, pose in coarse.poses.items() if not pose.replaced[2]}
    why = {**dict.fromkeys(coarse.poses, "their matches do not determine it"), **coarse.undetermined}
    return Reconstruction(
        log, poses, coarse.fitting, noise_m, undetermined=why, contradicting=coarse.contradicting, run=run
    )


def start_other_parts(model: Reconstruction, candidates: Sequence[Link], options: OrientationOptions) -> Reconstruction:
    """The reconstruction with new parts of photos that only link to each other, if positions hold these."""
    links = [link for link in candidates if not model.poses.keys() & link.pair]
    links = list(compress(links, count_votes(links, options) >= options.weak_share))
    new = position_photos(model.log, links, options, run=model.run)
    if not (held := [link for link in new.links if new.is_held[link.ref]]):
        return model
    both = replace(model, poses={**model.poses, **new.poses}, noise_m={**model.noise_m, **new.noise_m})
    return both.with_links([*model.links, *held])


def choose_links(links: Sequence[Link], log: Flight, options: OrientationOptions) -> list[Link]:
    """The links that a model starts from, each with the likelier of the two poses that explain a plane."""
    links = choose_twins(links)
    if options.twins_by_positions:
        links = choose_poses_by_positions(links, stack_poses(log.logged_poses).centre, find_position_sigma(log))
    return screen_links(links, log, options)


def _start_calibrated(graph: ViewGraph, rough: Reconstruction) -> Reconstruction:
    """The start from links that are fitted with the lenses of a rough model.

    No adjustment straightens a strip that misled links have bent.
    """
    earlier = dict(graph.links)
    match_left_over(graph, cut_hinges(rough))
    graph.refit([link for pair, link in graph.links.items() if link is earlier.get(pair)])
    model = make_start(graph, rough.log, rough.cameras, rough=rough)
    return rough if rough.poses and not model.poses else model


def _closes_loop(before: Ints, after: Ints) -> bool:
    """Whether one of the links `after` (m, 2) joins photos that were more than two links apart `before`."""
    neighbourhoods: dict[int, set[int]] = defaultdict(set)
    for ends in before.tolist():
        for photo in ends:
            neighbourhoods[photo].update(ends)
    return any(neighbourhoods[ref].isdisjoint(neighbourhoods[src]) for ref, src in after.tolist())
