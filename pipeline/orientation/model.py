"""Orients the photos of a flight: first poses and lenses from their links, placed by what the log has."""

from __future__ import annotations

from collections.abc import Iterator, Mapping, Sequence
from dataclasses import dataclass, field, replace
from functools import partial
from itertools import compress

import numpy as np

from pipeline.engine.work import Work
from pipeline.flight import FirstPose, Flight, FramePair
from pipeline.geometry.arrays import Bools, Floats, Ints
from pipeline.geometry.cameras import LENS_PARAMETERS
from pipeline.geometry.matches import MatchRays
from pipeline.geometry.poses import CameraPose, PoseSigmas
from pipeline.geometry.rotations import look_straight_down
from pipeline.orientation.links import Link, pixel_size, refit_links, unit_vectors
from pipeline.orientation.options import ALL_RULES, OrientationOptions
from pipeline.orientation.placement import PlacementFit, Similarity, place_poses
from pipeline.orientation.pose_graph import FREE_DISTANCE, LEAST_SHARE, fit_coarse_poses
from pipeline.orientation.scene_distance import LEVEL_WITHIN
from pipeline.orientation.shape import count_votes, drop_weak_shortcuts, find_far_links
from pipeline.orientation.tie_points import LinkPoints, intersect_links, spread_points
from pipeline.orientation.view_graph import LEAST_SPREAD, ViewGraph, link_ends, split_parts
from pipeline.readers.photos.camera_intrinsics import GUESSED_FOCAL_SIGMA
from pipeline.refinement.feature_tracks import PairInliers, TrackShard, build_tracks
from pipeline.refinement.flight.bundle_problem import ROBUST_SCALE, AdjustmentState, BundleProblem
from pipeline.refinement.flight.focal_length import is_determined
from pipeline.refinement.sparse_cholesky import LinearSystem

# This share of the photos must have a link, and this share of the links must agree, to confirm a log.
_NEARLY_ALL = 0.8
# Share of the positions' common error that changes during a flight.
_DRIFT_SHARE = 0.2
# Sigma of a match, in pixels of the small image.
_SIGMA_PX = 0.7
# A link is misled if the cosine between its direction and that of the first poses is lower.
_SAME_DIRECTION = 0.9
_TRACKS, _SHARD = 80, 24
# The robust scale of the adjustment starts at `_WIDEST` sigmas. It ends at a step or a gain per photo of `_DONE`.
_WIDEST, _DONE = 40.0, 0.5
# Factor by which matches overstate what they know of a lens: their errors are alike in all photos.
_INFLATION = 10.0
# A camera looks down if the cosine of its tilt is higher.
DOWNWARD = 0.9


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
    if votes @ misled > options.misled_share * votes.sum():
        found = _fit_with_first_lenses(context, log, links, found, options)
    return replace(found, undecoded=undecoded)


def _is_misled(link: Link, names: Sequence[str], first: Mapping[str, FirstPose]) -> bool:
    ref, src = first.get(names[link.ref]), first.get(names[link.src])
    if not ref or not src or link.spread <= 2.0 * LEAST_SPREAD:
        return False
    return bool(unit_vectors(src.centre - ref.centre) @ ref.rotation @ link.direction < _SAME_DIRECTION)


def _fit_with_first_lenses(
    context: Work, log: Flight, links: Sequence[Link], before: Orientation, options: OrientationOptions
) -> Orientation:
    """Fits links and model again, unless that orients fewer photos."""
    given = {name: replace(camera, turn_rad=(0.0, 0.0, 0.0)) for name, camera in log.cameras.items()}
    lenses = {given[name]: pose.camera for name, pose in before.flight.first_poses.items()}
    better = replace(log, cameras={name: lenses.get(camera, camera) for name, camera in given.items()})
    photos = ViewGraph.of(context, better).photos
    jobs = [(photos[link.ref], photos[link.src], link) for link in links]
    refitted = [link for some in context.map(refit_links, jobs, shard=_SHARD, label="overlaps") for link in some]
    found = fit_model(context, better, refitted, options)
    # The second fit may hold a focal length that the first has determined.
    sigmas = {name: min(sigma, before.focal_sigmas.get(name, np.inf)) for name, sigma in found.focal_sigmas.items()}
    found = replace(found, flight=replace(found.flight, cameras=log.cameras), focal_sigmas=sigmas)
    return max(found, before, key=lambda fit: len(fit.flight.first_poses))


def _confirming_links(links: Sequence[Link], log: Flight, limit_rad: float) -> list[LinkPoints]:
    """The links that confirm the logged poses above level ground; none if too many do not."""
    logged, ends = _stack(log.logged_poses), link_ends(links)
    guessed = any(sigmas.focal >= GUESSED_FOCAL_SIGMA for sigmas in log.lens_sigmas.values())
    if guessed or not _has_pose(logged).all() or len(np.unique(ends)) < _NEARLY_ALL * len(logged.centre):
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
    names, focal_sigmas = list(log.logged_poses), dict[str, float]()
    links = drop_weak_shortcuts(links, options)
    first, noise_m, fitting, undetermined, contradicting = _coarse_poses(log, links, options)
    contradicting /= max(len(links), 1)
    links, fitting = (_drop_far_links(some, names, first, options) for some in (links, fitting))
    try:
        if first:
            first, focal_sigmas = _adjust(context, replace(log, first_poses=first), fitting, noise_m, options)
    except np.linalg.LinAlgError:
        undetermined |= dict.fromkeys(first, "their matches do not determine it")
        first = {}
    links = [link for link in links if first]
    limits_rad = [options.link_error_px * pixel_size(log.cameras[name]) / log.cameras[name].focal_px for name in names]
    found = intersect_links(links, replace(log, first_poses=first))
    links = [points.link for points in found if points.error_rad < limits_rad[points.link.ref]]
    placed = _place_parts(replace(log, first_poses=first), links, contradicting > options.other_flight_share, options)
    first = placed.flight.first_poses
    found = intersect_links([link for link in links if names[link.ref] in first], placed.flight)
    points = {names[k]: some for k, some in spread_points(found).items()}
    depths = {name: replace(first[name], distance_m=float(np.median(some[:, 2]))) for name, some in points.items()}
    flight, undetermined = (
        replace(log, first_poses={**first, **depths}, tie_points=points),
        undetermined | {**placed.undetermined},
    )
    return Orientation(
        flight, found, {}, False, placed.covariances, undetermined, focal_sigmas, placed.loose, contradicting
    )


def _drop_far_links(
    links: Sequence[Link], names: Sequence[str], first: Mapping[str, FirstPose], options: OrientationOptions
) -> list[Link]:
    """The links between photos with a first pose, without those that `find_far_links` finds."""
    links = [link for link in links if names[link.ref] in first and names[link.src] in first]
    centres = np.array([first[name].centre if name in first else np.zeros(3) for name in names])
    return list(compress(links, ~find_far_links(links, centres, options))) if links else []


def _place_parts(model: Flight, links: Sequence[Link], is_log_wrong: bool, options: OrientationOptions) -> Orientation:
    """Places each connected part of the first poses by its positions; or the largest by nothing, if that keeps more."""
    names, logged, sigma_m = list(model.logged_poses), _stack(model.logged_poses), _position_sigma(model)
    parts, has_pose = [], _has_pose(logged) & (not is_log_wrong)
    for rows, local in sorted(_number_parts(links, len(names)), key=lambda part: -len(part[0])):
        first = {names[k]: model.first_poses[names[k]] for k in rows}
        place = partial(place_poses, _stack(first), CameraPose(logged.rotation[rows], logged.centre[rows]), local)
        parts.append((first, fit := place(sigma_m), place, rows))
        has_pose[rows] |= fit.scale_sigma < options.largest_scale_sigma
    kept = [(first, fit) for first, fit, *_ in parts if fit.scale_sigma < options.largest_scale_sigma]
    why = "the photos that it overlaps have no positions, or these are too close together"
    for first, _, place, rows in parts:
        if np.count_nonzero(~has_pose[rows]) > np.count_nonzero(has_pose):
            kept, why = [(first, _place_freely(first, place()))], "it is not linked to the largest part of the photos"
            break
    poses, covariances = dict[str, FirstPose](), dict[str, Floats]()
    for first, fit in kept:
        poses |= {name: move_pose(pose, fit.enu_from_model) for name, pose in first.items()}
        covariances |= dict.fromkeys(first, fit.covariance)
    is_loose = bool(kept) and (
        np.isinf(kept[0][1].scale_sigma) or all(pose.replaced[2] for pose in kept[0][0].values())
    )
    undetermined = {name: why for first, *_ in parts for name in first if name not in poses}
    flight = replace(model, first_poses={name: poses[name] for name in names if name in poses})
    return Orientation(flight, [], {}, False, covariances, undetermined, loose=kept[0][1] if is_loose else None)


def _place_freely(first: Mapping[str, FirstPose], levelled: PlacementFit) -> PlacementFit:
    """The placement without a unit: the middle of the cameras is one distance of the scene above the origin."""
    scale = FREE_DISTANCE / float(np.median([pose.distance_m for pose in first.values()]))
    turned = replace(levelled.enu_from_model, scale=scale)
    shift = np.array([0.0, 0.0, FREE_DISTANCE]) - turned.points(_stack(first).centre).mean(axis=0)
    return replace(levelled, enu_from_model=replace(turned, shift=shift))


def move_pose(pose: FirstPose, moved: Similarity) -> FirstPose:
    """A first pose in another frame."""
    new = moved.poses(pose)
    return replace(pose, rotation=new.rotation, centre=new.centre, distance_m=moved.scale * pose.distance_m)


def _has_pose(logged: CameraPose) -> Bools:
    return np.asarray(np.isfinite(logged.rotation[:, 0] + logged.centre).all(axis=1))


def _position_sigma(log: Flight) -> float:
    """The usual sigma of a logged position against its neighbours, m."""
    sigmas_m = [np.hypot(at.own.position_m, _DRIFT_SHARE * at.common.position_m) for at in log.logged_poses.values()]
    return float(np.median(sigmas_m))


def _number_parts(links: Sequence[Link], n_photos: int) -> Iterator[tuple[Ints, list[Link]]]:
    """As `split_parts`, with links that count the photos of their part from 0."""
    for rows, some in split_parts(links, n_photos):
        ends = np.searchsorted(rows, link_ends(some)).tolist()
        yield rows, [replace(link, ref=ref, src=src) for link, (ref, src) in zip(some, ends, strict=True)]


def is_nadir(first: Floats, logged: Floats) -> bool:
    """Whether cameras (n, 3, 3) look straight down. A wrong lens tilts first rotations, so the log counts too."""
    return look_straight_down(first) or (look_straight_down(logged) and bool(np.median(-first[:, 2, 2]) > DOWNWARD))


def _stack(poses: Mapping[str, CameraPose]) -> CameraPose:
    listed = poses.values()
    return CameraPose(np.array([pose.rotation for pose in listed]), np.array([pose.centre for pose in listed]))


def _coarse_poses(
    log: Flight, links: Sequence[Link], options: OrientationOptions
) -> tuple[dict[str, FirstPose], dict[str, float], list[Link], dict[str, str], float]:
    """Coarse poses and the noise of the positions by frame; the links that fit; why other linked frames have no pose;
    and how many links contradict the log."""
    names, logged, sigma_m = list(log.logged_poses), _stack(log.logged_poses), _position_sigma(log)
    first, noise_m, kept, undetermined, contradicting = {}, dict[str, float](), [], dict[str, str](), 0
    for rows, local in _number_parts(links, len(names)):
        if not any(link.spread > LEAST_SPREAD for link in local):
            undetermined |= dict.fromkeys((names[k] for k in rows), "the camera did not move between the photos")
            continue
        found = fit_coarse_poses(local, CameraPose(logged.rotation[rows], logged.centre[rows]), sigma_m, options)
        contradicting += found.n_contradicting
        kept += [
            replace(link, ref=int(rows[link.ref]), src=int(rows[link.src])) for link in compress(local, found.fitting)
        ]
        for i, name in enumerate(names[k] for k in rows):
            pose, replaced = (found.poses.rotation[i], found.poses.centre[i]), (True, True, bool(found.misplaced[i]))
            first[name], noise_m[name] = FirstPose(*pose, log.cameras[name], found.distance_m, replaced), found.noise_m
    return {names[k]: first[names[k]] for k in np.unique(link_ends(kept))}, noise_m, kept, undetermined, contradicting


def _adjust(
    context: Work, log: Flight, links: Sequence[Link], noise_m: Mapping[str, float], options: OrientationOptions
) -> tuple[dict[str, FirstPose], dict[str, float]]:
    """The first poses and lenses after a bundle adjustment of the links, and the sigmas of the focal lengths."""
    priors, cameras, sigmas, first = {}, {}, {}, {}
    for name, pose in log.first_poses.items():
        logged, misplaced = log.logged_poses[name], pose.replaced[2]
        own = PoseSigmas(np.full(3, pose.distance_m if misplaced else noise_m[name]), np.zeros(3))
        priors[name] = replace(logged, rotation=pose.rotation, centre=(pose if misplaced else logged).centre, own=own)
        # Small features do not show a rolling shutter.
        cameras[name] = replace(pose.camera, readout_s=0.0, turn_rad=(0.0, 0.0, 0.0))
        sigmas[name] = replace(log.lens_sigmas[name], readout_s=0.0, aspect=0.0)
    flight = replace(log, prior_poses=priors, cameras=cameras, lens_sigmas=sigmas)
    problem = BundleProblem.from_flight(flight, _track_shards(context, log, links), run=context.map_each)
    rotations = np.array([log.logged_poses[name].rotation for name in priors])
    (state, focal), lenses = _solve(problem, rotations, options), problem.lenses
    adjusted = lenses.adjusted_cameras(state.lens)
    for k, (name, pose) in enumerate(log.first_poses.items()):
        camera = replace(adjusted[lenses.of_frame[k]], readout_s=pose.camera.readout_s)
        first[name] = replace(pose, rotation=state.placed.rotation[k], centre=state.placed.centre[k], camera=camera)
    return first, dict(zip(first, focal[lenses.of_frame].tolist(), strict=True))


def _solve(problem: BundleProblem, logged: Floats, options: OrientationOptions) -> tuple[AdjustmentState, Floats]:
    """Adjusts with the given focal lengths, then frees those that are guessed or that the photos determine.

    `logged` are the logged rotations (n, 3, 3). Also returns the sigmas (c,) of the focal lengths; infinite if held.
    """
    lenses, focals = problem.lenses, slice(None, None, len(LENS_PARAMETERS))
    given, sigma, state = lenses.focal_sigmas, lenses.sigma.copy(), problem.start()
    # Steps are measured in sigmas of the positions, which says little if these are missing.
    done = _DONE * (1.0 if np.mean(problem.measured) > 0.25 else LEAST_SHARE)

    def free_focals(is_free: Bools) -> BundleProblem:
        sigma[focals] = GUESSED_FOCAL_SIGMA * is_free
        inflation = _INFLATION if is_free.any() else 1.0
        return replace(problem, lenses=replace(lenses, sigma=sigma.copy()), inflation=inflation)

    def focal_shares(some: BundleProblem, unknowns: Floats) -> Floats:
        values = np.full(len(sigma), np.inf)
        values[some.lenses.unknown] = np.abs(unknowns)
        return values[focals] / (1.0 + state.lens[focals])

    def focal_sigmas(some: BundleProblem, of_matches: LinearSystem) -> Floats:
        return focal_shares(some, np.sqrt(np.diag(some.covariances(state, of_matches).block(some.key_of_lens))))

    held = free_focals(np.zeros(len(given), np.bool_))
    covariances = held.covariances(state, held.solve(state, _WIDEST, done, least_gain=_DONE * held.n_frames))
    # The photos may contradict the given distortion, as those of a fisheye do.
    sigma *= (factors := held.lenses.prior_factors(state.lens, covariances.block(held.key_of_lens)))
    is_free = (given >= GUESSED_FOCAL_SIGMA) | (not options.hold_focal_length)
    own = lenses.of_frame == np.arange(len(given))[:, None]
    if np.any(is_open := ~is_free & [not is_nadir(state.placed.rotation[rows], logged[rows]) for rows in own]):
        free = free_focals(is_free | is_open)
        of_matches = free.linearise_matches(state, ROBUST_SCALE)
        # A given focal length is as uncertain as the step that the photos ask for.
        step = focal_shares(free, free.linear_step(state, of_matches)[free.key_of_lens])
        is_free |= is_determined(focal_sigmas(free, of_matches), np.minimum(step, GUESSED_FOCAL_SIGMA))
    if not is_free.any() and factors.max() == 1.0:
        return state, np.full(len(given), np.inf)
    free = free_focals(is_free)
    return state, focal_sigmas(
        free, free.solve(state, ROBUST_SCALE, done, least_gain=0.1 * _DONE * max(10, free.n_frames))
    )


def _track_shards(context: Work, log: Flight, links: Sequence[Link]) -> list[TrackShard]:
    """The tracks of each frame with a first pose: its features with their matches in all linked photos."""
    names, number = list(log.logged_poses), {name: k for k, name in enumerate(log.first_poses)}
    by_ref: dict[str, list[Link]] = {name: [] for name in number}
    for link in links:
        by_ref[names[link.ref]].append(link)
        swapped = replace(link, ref=link.src, src=link.ref, ref_px=link.src_px, src_px=link.ref_px)
        by_ref[names[link.src]].append(swapped)
    no_rays = MatchRays(*np.empty((3, 0, 3)))

    def inliers(link: Link) -> PairInliers:
        pair, camera = FramePair("", names[link.ref], names[link.src]), log.cameras[names[link.src]]
        covariance = np.tile([1.0, 0.0, 1.0], (len(link.ref_px), 1)) * (_SIGMA_PX * pixel_size(camera)) ** 2
        pixels = link.ref_px.astype(np.float64), link.src_px.astype(np.float64)
        return PairInliers(pair, link.n_matches, *pixels, no_rays, camera.focal_px, covariance)

    listed, shards = list(by_ref.values()), []
    for start in range(0, len(listed), _SHARD):
        tracks = [build_tracks([*map(inliers, some)], number, _TRACKS) for some in listed[start : start + _SHARD]]
        shards.append(TrackShard.of(tracks, context.scratch / f"{start}.tracks"))
    return shards
