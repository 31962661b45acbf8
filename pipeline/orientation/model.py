"""Global structure from motion: the initial poses and lenses of a flight.

1. Features and relative orientations of likely pairs: the view graph (`view_graph`, `links`).
   A log that these confirm is the result, and the other steps are skipped.
2. Filters of the view graph (`link_checks`).
3. Rotation averaging (`rotation_averaging`).
4. Global positioning, as a free network (`global_positioning`).
5. Pose graph optimisation, if good positions hold the photos (`pose_graph`).
6. Bundle adjustment with self-calibration (`first_adjustment`).
7. Absolute orientation of each part (`placement`, `vertical`, `vanishing_point`).
8. Triangulation of the tie points (`tie_points`).
9. A second pass for what is left over (`second_pass`, `resection`); then steps 2 to 8 with the new lenses.

`fit_model` is steps 2 to 8; `parts` applies steps 3 to 5 and 7 to each connected part.
"""

from __future__ import annotations

from collections.abc import Iterable, Mapping, Sequence
from dataclasses import dataclass, field, replace
from functools import partial
from itertools import compress

import numpy as np

from pipeline.engine.work import Work
from pipeline.flight import FirstPose, Flight
from pipeline.geometry.arrays import Floats, Ints
from pipeline.geometry.groups import label_loops
from pipeline.orientation.first_adjustment import adjust_first_poses
from pipeline.orientation.link_checks import choose_twins, count_votes, drop_doubtful_links, drop_weak_joints
from pipeline.orientation.links import Link, pixel_size, refit_links, unit_vectors
from pipeline.orientation.options import ALL_RULES, OrientationOptions
from pipeline.orientation.parts import fit_parts, has_pose, place_parts, stack_poses
from pipeline.orientation.placement import PlacementFit
from pipeline.orientation.scene_distance import LEVEL_WITHIN
from pipeline.orientation.second_pass import join_left_over
from pipeline.orientation.tie_points import LinkPoints, intersect_links, spread_points
from pipeline.orientation.view_graph import (
    LEAST_SPREAD,
    ViewGraph,
    find_firm_links,
    label_parts,
    link_ends,
    split_parts,
)
from pipeline.readers.photos.camera_intrinsics import GUESSED_FOCAL_SIGMA

# This share of the photos must have a link, and this share of the links must agree, to confirm a log.
_NEARLY_ALL = 0.8
# A link is misled if the cosine between its direction and that of the first poses is lower.
_SAME_DIRECTION = 0.9
_SHARD = 24
# Photos that one pass adds may lead to others.
_PASSES = 2


@dataclass(frozen=True, slots=True)
class Orientation:
    """What the photos say about a flight."""

    flight: Flight  # In order of time, with first poses and tie points; no first poses if the photos confirm the log
    links: Sequence[LinkPoints]
    undecoded: Mapping[str, str]  # Why a photo cannot be read, by frame
    is_confirmed: bool = False  # Whether the logged poses are good enough to start from
    # (3, 3) of the rotation of each oriented frame's part, ENU, rad^2
    covariances: Mapping[str, Floats] = field(default_factory=dict)
    undetermined: Mapping[str, str] = field(default_factory=dict)  # Why the positions do not orient a linked frame
    focal_sigmas: Mapping[str, float] = field(default_factory=dict)  # Of each oriented frame's first lens, as a share
    # How the largest part was placed, if no position holds its photos. With an infinite `scale_sigma` it has no unit.
    loose: PlacementFit | None = None
    contradicting: float = 0.0  # Share of the links that contradict the logged positions
    # The frames of a `loose` model that hang on single links, each with its distance from the rigid ones, m
    hinged_m: Mapping[str, float] = field(default_factory=dict)


def orient(context: Work, log: Flight, options: OrientationOptions = ALL_RULES) -> Orientation:
    """Orients a flight whose frames are in order of time; rotations and positions that were not logged are NaN."""
    names = list(log.logged_poses)
    graph = ViewGraph.of(context, log, options)
    graph.link_in_sequence()
    undecoded = {names[k]: problem for k, problem in graph.undecoded.items()}
    if len(names) < 2:
        return Orientation(log, [], undecoded)
    graph.link_across_strips()
    if confirming := _confirming_links(list(graph.links.values()), log, np.radians(options.confirming_miss_deg)):
        points = {names[k]: found for k, found in spread_points(confirming).items()}
        return Orientation(replace(log, tie_points=points), confirming, undecoded, is_confirmed=True)
    graph.link_neighbours()
    links = [link for _, link in sorted(graph.links.items())]
    found = fit_model(context, log, links, options)
    misled, votes = [_is_misled(link, names, found.flight.first_poses) for link in links], count_votes(links, options)
    # Without positions, even a slightly wrong lens misjudges the lengths of links with little overlap.
    is_rough = bool(found.loose) or votes @ misled > options.misled_share * votes.sum()
    for _ in range(_PASSES):
        part = _label_model_parts(found, graph.links.values(), options)
        if not (is_rough or (options.second_pass and np.ptp(part))):
            break
        calibrated = _apply_first_lenses(log, found)
        # Where two poses explain flat ground, the one near the first poses wins.
        graph.photos = ViewGraph.of(context, replace(calibrated, logged_poses=found.flight.start_poses())).photos
        earlier = dict(graph.links)
        is_posed = np.array([name in found.flight.first_poses for name in names])
        has_grown = options.second_pass and join_left_over(graph, part, is_posed)
        if not (has_grown or is_rough):
            break
        _refit_links(graph, [link for pair, link in sorted(graph.links.items()) if link is earlier.get(pair)])
        found, is_rough = _fit_again(graph, calibrated, found), False
    return replace(found, undecoded=undecoded)


def _is_misled(link: Link, names: Sequence[str], first: Mapping[str, FirstPose]) -> bool:
    ref, src = first.get(names[link.ref]), first.get(names[link.src])
    if not ref or not src or link.spread <= 2.0 * LEAST_SPREAD:
        return False
    return bool(unit_vectors(src.centre - ref.centre) @ ref.rotation @ link.direction < _SAME_DIRECTION)


def _label_model_parts(found: Orientation, links: Iterable[Link], options: OrientationOptions) -> Ints:
    """(n,) the same number for the photos of a part of the model; photos without a pose form parts by their links."""
    names, posed = list(found.flight.logged_poses), found.flight.first_poses
    outside = [link for link in links if names[link.ref] not in posed and names[link.src] not in posed]
    inside = [one.link for one in found.links]
    if found.loose:
        # Nothing else holds a joint that is one weak link, or only very weak ones.
        votes = count_votes(inside, options)
        is_firm = np.where(find_firm_links(inside, len(names)), votes >= options.weak_share, votes >= 1.0)
        inside = list(compress(inside, is_firm))
    return label_parts([*inside, *outside], len(names))


def _apply_first_lenses(log: Flight, found: Orientation) -> Flight:
    """The flight with the adjusted lenses, also for photos that have no pose yet."""
    given = {name: replace(camera, turn_rad=(0.0, 0.0, 0.0)) for name, camera in log.cameras.items()}
    lenses = {given[name]: pose.camera for name, pose in found.flight.first_poses.items()}
    return replace(log, cameras={name: lenses.get(camera, camera) for name, camera in given.items()})


def _refit_links(graph: ViewGraph, links: Sequence[Link]) -> None:
    """Fits the poses of some links again, with the present lenses of the graph."""
    jobs = [(graph.photos[link.ref], graph.photos[link.src], link) for link in links]
    for some in graph.context.map(partial(refit_links, options=graph.options), jobs, shard=_SHARD, label="overlaps"):
        graph.links |= {(link.ref, link.src): link for link in some}


def _fit_again(graph: ViewGraph, calibrated: Flight, before: Orientation) -> Orientation:
    """Fits the model with the adjusted lenses, unless that orients fewer photos."""
    options = graph.options
    if before.loose and not all(pose.replaced[2] for pose in before.flight.first_poses.values()):
        # Positions that wander slowly fit each link. Only the adjustment has shown that they cannot hold the photos.
        options = replace(options, loose_share=0.0)
    found = fit_model(graph.context, calibrated, [link for _, link in sorted(graph.links.items())], options)
    # The second fit may hold a focal length that the first has determined.
    sigmas = {name: min(sigma, before.focal_sigmas.get(name, np.inf)) for name, sigma in found.focal_sigmas.items()}
    found = replace(found, flight=replace(found.flight, cameras=before.flight.cameras), focal_sigmas=sigmas)
    return max(found, before, key=lambda fit: len(fit.flight.first_poses))


def _confirming_links(links: Sequence[Link], log: Flight, limit_rad: float) -> list[LinkPoints]:
    """The links that confirm the logged poses above level ground; none if too many do not."""
    logged, ends = stack_poses(log.logged_poses), link_ends(links)
    guessed = any(sigmas.focal >= GUESSED_FOCAL_SIGMA for sigmas in log.lens_sigmas.values())
    if guessed or not has_pose(logged).all() or len(np.unique(ends)) < _NEARLY_ALL * len(logged.centre):
        return []
    found = intersect_links(links, log)
    miss_rad, across = np.array([points.error_rad for points in found]), ends[:, 0] - ends[:, 1] > 1
    below_m = np.array([points.distance.below_m if points.distance else np.nan for points in found])
    # A late position or a compass error is the same along a strip, so links between strips are judged apart.
    usual_rad = max(np.quantile(miss_rad[kind], _NEARLY_ALL) for kind in (across, ~across) if kind.any())
    if usual_rad >= limit_rad or np.isnan(below_m).all():
        return []
    ground_m = logged.centre[ends[:, 0], 2] - below_m
    uneven = np.abs(ground_m - np.nanmedian(ground_m)) > LEVEL_WITHIN * np.nanmedian(below_m)
    # Photos this close together cannot orient themselves, so the log is all that any scene has.
    good = (miss_rad < 1.5 * limit_rad) & ~(uneven & any(link.spread > LEAST_SPREAD for link in links))
    is_confirmed = np.mean(good) >= _NEARLY_ALL and np.isin(ends, ends[good]).all()
    return [found[row] for row in np.flatnonzero(good & is_confirmed)]


def fit_model(
    context: Work, log: Flight, links: Sequence[Link], options: OrientationOptions = ALL_RULES
) -> Orientation:
    """First poses, lenses and tie points from links."""
    names = list(log.logged_poses)
    has_position = np.array([np.isfinite(pose.centre).all() for pose in log.logged_poses.values()])
    checked = drop_weak_joints(drop_doubtful_links(choose_twins(links), options), has_position, options)
    coarse = fit_parts(log, checked, options)
    unoriented = Orientation(log, [], {}, undetermined=coarse.undetermined, contradicting=coarse.contradicting)
    if not coarse.poses:
        return unoriented
    try:
        start = replace(log, first_poses=coarse.poses)
        first, focal_sigmas = adjust_first_poses(context, start, coarse.fitting, coarse.noise_m, options)
    except np.linalg.LinAlgError:
        failed = dict.fromkeys(coarse.poses, "their matches do not determine it")
        return replace(unoriented, undetermined={**coarse.undetermined, **failed})
    model = replace(log, first_poses=first)
    limits_rad = [options.link_error_px * pixel_size(log.cameras[name]) / log.cameras[name].focal_px for name in names]
    links = [one.link for one in intersect_links(coarse.links, model) if one.error_rad < limits_rad[one.link.ref]]
    is_log_wrong = coarse.contradicting > options.other_flight_share
    placed = place_parts(model, links, options, is_log_wrong=is_log_wrong, cache=context.cache)
    model = replace(log, first_poses=placed.poses)
    found = intersect_links([link for link in links if names[link.ref] in placed.poses], model)
    points = {names[k]: some for k, some in spread_points(found).items()}
    seen = {name: replace(placed.poses[name], distance_m=float(np.median(at[:, 2]))) for name, at in points.items()}
    return replace(
        unoriented,
        flight=replace(log, first_poses={**placed.poses, **seen}, tie_points=points),
        links=found,
        covariances=placed.covariances,
        undetermined={**coarse.undetermined, **placed.undetermined},
        focal_sigmas=focal_sigmas,
        loose=placed.loose,
        hinged_m=_find_hinged([one.link for one in found], names, placed.poses) if placed.loose else {},
    )


def _find_hinged(links: Sequence[Link], names: Sequence[str], poses: Mapping[str, FirstPose]) -> dict[str, float]:
    """The photos of the largest part that no loop ties to most of it. A mere chain has none."""
    if not links:
        return {}
    rows, own = max(split_parts(links, len(names)), key=lambda part: len(part[0]))
    loops = label_loops(link_ends(own), len(names))[rows]
    is_rigid = loops == np.argmax(np.bincount(loops))
    if np.mean(is_rigid) <= 0.5:
        return {}
    rigid_m = np.array([poses[names[row]].centre for row in rows[is_rigid].tolist()])
    hinged = (names[row] for row in rows[~is_rigid].tolist())
    return {name: float(np.linalg.norm(rigid_m - poses[name].centre, axis=1).min()) for name in hinged}
