"""Global structure from motion: the initial poses and lenses of a flight."""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from dataclasses import dataclass, field, replace

import numpy as np

from epitransfer.pipeline.core.flight import FirstPose, Flight, select
from epitransfer.pipeline.core.geometry.arrays import Floats
from epitransfer.pipeline.core.geometry.cameras import Camera
from epitransfer.pipeline.core.geometry.groups import label_loops
from epitransfer.pipeline.core.geometry.motion import list_sorties
from epitransfer.pipeline.core.workers.work import Work
from epitransfer.pipeline.ingest.orientation.initial_model import (
    change_lenses,
    find_height_steps,
    make_start,
    start_other_parts,
)
from epitransfer.pipeline.ingest.orientation.link_checks import screen_links
from epitransfer.pipeline.ingest.orientation.links import Link, LinkedPhoto, link_by_poses
from epitransfer.pipeline.ingest.orientation.log_fit import (
    contradicts_attitudes,
    contradicts_heading,
    find_confirming_links,
    find_explained_links,
)
from epitransfer.pipeline.ingest.orientation.model_adjustment import adjust_model
from epitransfer.pipeline.ingest.orientation.model_checks import cut_hinges, fits_poses, measure_unfit_share
from epitransfer.pipeline.ingest.orientation.options import ALL_RULES, OrientationOptions
from epitransfer.pipeline.ingest.orientation.pair_search import match_left_over, match_predicted
from epitransfer.pipeline.ingest.orientation.parts import place_parts
from epitransfer.pipeline.ingest.orientation.placement import PlacementFit
from epitransfer.pipeline.ingest.orientation.reconstruction import Reconstruction
from epitransfer.pipeline.ingest.orientation.resection import resect_photos
from epitransfer.pipeline.ingest.orientation.starts import choose_start
from epitransfer.pipeline.ingest.orientation.tie_points import LinkPoints, intersect_links, spread_points
from epitransfer.pipeline.ingest.orientation.view_graph import ViewGraph, link_ends, split_parts
from epitransfer.pipeline.refine.flight.focal_length import FreeFocal

# Flights need one to three.
_MOST_ROUNDS = 5
# A wrong heading makes rays miss by a share of their parallax, so the frames of a video fit any log. Some pairs that
# are this share of their distance apart could contradict it.
_TELLING_SPREAD, _TELLING_PAIRS = 0.15, 6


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
    focals: Mapping[str, FreeFocal] = field(default_factory=dict)  # Of each oriented frame's lens
    # How the largest part was placed, if no position holds its photos. With an infinite `scale_sigma` it has no unit.
    loose: PlacementFit | None = None
    contradicting: float = 0.0  # Share of the links that contradict the logged positions
    # The frames of a `loose` model that hang on single links, each with its distance from the rigid ones, m
    hinged_m: Mapping[str, float] = field(default_factory=dict)
    unfit_share: float = 0.0  # Of all links: those that contradict the first poses
    is_repeated: bool = False  # Whether the scene repeats so that only the log told right matches from false ones
    is_log_kept: bool = False  # Whether the log is confirmed against a whole model, whose links these are
    rival_up: Floats | None = None  # (3,) ENU: another vertical of the largest part that nothing rules out
    height_steps_m: Mapping[int, float] = field(default_factory=dict)  # By sortie; with these, no photo has a pose

    @property
    def has_unit(self) -> bool:
        """Whether its lengths are metres."""
        return self.loose is None or bool(np.isfinite(self.loose.scale_sigma))


@dataclass(frozen=True, slots=True)
class OrientedModel:
    """An orientation, with what another one can start from if the lenses change."""

    result: Orientation
    graph: ViewGraph
    model: Reconstruction | None = None  # None if the photos have confirmed the log at once


def orient_photos(
    work: Work,
    log: Flight,
    options: OrientationOptions = ALL_RULES,
    lenses: Sequence[Camera] = (),
    *,
    is_levelled: bool = True,
) -> OrientedModel:
    """Orients a flight whose frames are in order of time; rotations and positions that were not logged are NaN.

    `lenses`, one for each photo, are better guesses than those of the log. Unless the heights of the sorties
    are known to have one zero, a step between them ends the orientation at once.
    The steps have the numbers of the README in this folder.
    """
    # 1 and 2: features and view graph.
    graph = ViewGraph.of(work, log, options)
    if lenses:
        graph.update_photos(lenses, {})
    graph.link_in_sequence()
    graph.link_across_strips()
    graph.link_across_sorties(list_sorties(log.logged_poses.values()))
    if confirmed := _confirm_log(graph, log):
        return OrientedModel(confirmed, graph)
    graph.link_neighbours()
    if not is_levelled and (steps_m := find_height_steps(graph, log)):
        return OrientedModel(Orientation(log, [], {}, height_steps_m=steps_m), graph)
    # 3: the best of the initial models.
    start = choose_start(graph, log)
    return _complete_model(graph, start, log)


def orient_again(earlier: OrientedModel, log: Flight) -> OrientedModel:
    """Orients a flight with other lenses or attitudes. With the same photos, it goes on from the earlier model."""
    graph, model = earlier.graph, earlier.model
    if not (model and model.poses) or log.logged_poses.keys() != model.log.logged_poses.keys():
        return orient_photos(graph.context, log, graph.options)
    if confirmed := _confirm_log(graph, log):
        return replace(earlier, result=confirmed)
    return _complete_model(graph, change_lenses(graph, model, log), log)


def _complete_model(graph: ViewGraph, start: Reconstruction, log: Flight) -> OrientedModel:
    options = graph.options
    # 4 to 8: matching, resection, triangulation, bundle adjustment and filters.
    model = _grow_model(graph, start)
    # 9: absolute orientation.
    result = place_model(graph.context, model, options)
    if result.loose and model.noise_m:
        # Positions that wander slowly fit each link. Only the whole model shows that they cannot hold it.
        model = _grow_model(graph, _adjust(graph, replace(model, noise_m={})))
        result = place_model(graph.context, model, options)
    # 10: check of the log.
    if contradicts_attitudes(result.flight) and (explained := find_explained_links(model.links, log, model.run)):
        result = replace(_keep_log(log, explained), is_repeated=model.is_repeated, is_log_kept=True)
    unfit_share = measure_unfit_share(model, graph.list_links(), options)
    return OrientedModel(replace(result, unfit_share=unfit_share, undecoded=_list_undecoded(graph, log)), graph, model)


def _list_undecoded(graph: ViewGraph, log: Flight) -> dict[str, str]:
    names = list(log.logged_poses)
    return {names[photo]: why for photo, why in graph.undecoded.items()}


def _grow_model(graph: ViewGraph, model: Reconstruction) -> Reconstruction:
    """Matches, resects, adjusts and filters, until nothing is added."""
    are_joints_judged = False
    for _ in range(_MOST_ROUNDS):
        if not model.poses:
            break
        if not are_joints_judged:
            # Under a lens that still moves, they must be judged again.
            model, are_joints_judged = cut_hinges(model), model.is_settled
        model = match_left_over(graph, model)
        candidates = _list_candidates(graph, model)
        grown = start_other_parts(resect_photos(graph, model, candidates), candidates, graph.options)
        predicted = match_predicted(graph, grown)
        is_done = (
            grown is model and model.is_settled and all(fits_poses(model, one, graph.options) for one in predicted)
        )
        model = grown.with_links([*grown.links, *predicted])
        if is_done:
            break
        model = _adjust(graph, model)
    return model


def _list_candidates(graph: ViewGraph, model: Reconstruction) -> list[Link]:
    return screen_links(graph.list_links(), model.log, graph.options)


def _adjust(graph: ViewGraph, model: Reconstruction) -> Reconstruction:
    return adjust_model(graph.context, model, _list_candidates(graph, model), graph.options)


def _confirm_log(graph: ViewGraph, log: Flight) -> Orientation | None:
    """The logged poses as the result, if the links so far confirm them or if there is nothing to link."""
    if len(graph.photos) < 2:
        return Orientation(log, [], _list_undecoded(graph, log))
    limit_rad = np.radians(graph.options.confirming_miss_deg)
    links = find_confirming_links(list(graph.links.values()), log, limit_rad, graph.context.map_each)
    if not links or contradicts_heading(graph.link_widely(_TELLING_SPREAD, _TELLING_PAIRS), log, limit_rad):
        return None
    return replace(_keep_log(log, links), undecoded=_list_undecoded(graph, log))


def _keep_log(log: Flight, links: Sequence[LinkPoints]) -> Orientation:
    names = list(log.logged_poses)
    points = {names[k]: found for k, found in spread_points(links).items()}
    return Orientation(replace(log, tie_points=points), links, {}, is_confirmed=True)


def fit_model(
    context: Work, log: Flight, links: Sequence[Link], options: OrientationOptions = ALL_RULES
) -> Orientation:
    """First poses, lenses and tie points from these links alone: one start, one adjustment, and the placement."""
    graph = replace(ViewGraph.of(context, log, options), links={link.pair: link for link in links})
    return place_model(context, make_start(graph, log), options)


def place_model(context: Work, model: Reconstruction, options: OrientationOptions) -> Orientation:
    """The absolute orientation of the parts, and their tie points."""
    log, names = model.log, model.names
    why = select(model.undetermined, (name for k, name in enumerate(names) if k not in model.poses))
    unoriented = Orientation(log, [], {}, undetermined=why, contradicting=model.contradicting)
    if not model.poses:
        return unoriented
    links = [link if model.is_held[link.ref] else _pose_link(model, link) for link in model.links]
    is_log_wrong = options.suggests_other_flight(model.contradicting)
    placed = place_parts(model.to_flight(), links, options, is_log_wrong=is_log_wrong, cache=context.cache)
    flight = replace(log, first_poses=placed.poses)
    found = intersect_links([link for link in links if names[link.ref] in placed.poses], flight, context.map_each)
    points = {names[k]: some for k, some in spread_points(found).items()}
    seen = {name: replace(placed.poses[name], distance_m=float(np.median(at[:, 2]))) for name, at in points.items()}
    return replace(
        unoriented,
        flight=replace(log, first_poses={**placed.poses, **seen}, tie_points=points),
        links=found,
        covariances=placed.covariances,
        undetermined={**why, **placed.undetermined},
        focals={names[k]: focal for k, focal in model.focals.items()},
        rival_up=placed.rival_up,
        loose=placed.loose,
        hinged_m=_find_hinged([one.link for one in found], names, placed.poses) if placed.loose else {},
        is_repeated=model.is_repeated,
    )


def _pose_link(model: Reconstruction, link: Link) -> Link:
    """The link with the relative orientation of the model, and so with the plane of its scene as the model sees it."""
    ref, src = (LinkedPhoto(k, model.log.images[model.names[k]], model.cameras[k], model.poses[k]) for k in link.pair)
    posed = link_by_poses(ref, src, link.ref_px.astype(np.float64), link.src_px.astype(np.float64))
    return replace(posed, n_matches=link.n_matches) if posed else link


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
