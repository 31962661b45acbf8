"""The plain explanation of a flight: its logged positions are right, and its lens does not change.

With the centres known, only the rotations and the focal length are open. A start that overrules the log stands only
if it explains clearly more of the same matches.
"""

from __future__ import annotations

from collections.abc import Iterator, Sequence
from dataclasses import replace

import numpy as np

from pipeline.flight import Flight
from pipeline.geometry.cameras import Camera
from pipeline.orientation.initial_model import choose_links, position_photos
from pipeline.orientation.model_adjustment import adjust_model
from pipeline.orientation.model_checks import measure_unfit_share
from pipeline.orientation.options import OrientationOptions
from pipeline.orientation.pose_graph import MISPLACED_SIGMAS
from pipeline.orientation.reconstruction import Reconstruction
from pipeline.orientation.view_graph import ViewGraph
from pipeline.readers.photos.camera_intrinsics import DOUBTFUL_FOCAL_SIGMA, GUESSED_FOCAL_SIGMA
from pipeline.refinement.flight.focal_length import is_determined

# An unknown focal length is tried at these multiples of its guess. An adjustment bridges the gaps between them.
_FOCAL_FACTORS = (1.0, 0.7, 1.4, 0.5, 2.0)
# A stated one is tried at these, since the modes of a video crop the sensor.
_CROP_FACTORS = (0.85, 1.15)
# If more than this share of the pairs have two poses, a whole model may follow the wrong ones. Surveys have hardly any.
_AMBIGUOUS_SHARE = 0.25
# A model is bent if its cameras are further from their positions, RMS, as a share of the scene's distance.
_BENT_SHARE = 0.03
# In a turn, a focal length that is off by this share turns a short baseline by several degrees.
_MISLEADING_FOCAL = 0.05
# The pairs are fitted again with the adjusted lens at most this often.
_MOST_CALIBRATIONS = 2
# A start that has beaten so many adjusted models stands.
_MOST_FAILURES = 2


def prefer_plain_model(graph: ViewGraph, start: Reconstruction) -> Reconstruction:
    """The plain model, unless the start clearly beats it. The graph gets the relative orientations of the winner."""
    if not graph.options.plain_model or start.is_repeated or not _has_positions(start.log):
        return start
    if _is_plain(graph, start) and not _was_misled(graph, start):
        return start
    best = start
    failures = 0
    for cameras in _list_lenses(graph, start):
        trial = replace(graph, links=dict(graph.links))
        is_other_lens = cameras is not start.cameras
        plain = _fit_plain_model(trial, _free_focal_lengths(start.log) if is_other_lens else start.log, cameras)
        if plain and is_other_lens and not _is_focal_determined(plain):
            # The model would keep whichever focal length was tried.
            break
        if plain and _was_misled(trial, plain) and _is_plain(graph, best):
            # One lens does not settle if the camera has zoomed.
            break
        if plain and not _beats(best, plain, graph.options):
            best = replace(plain, log=start.log)
            graph.links = trial.links
            graph.photos = trial.photos
        elif plain:
            failures += 1
        # A wrong lens misleads many photos, so another one would not mend a single wrong position.
        if failures == _MOST_FAILURES or _is_plain(graph, best, graph.options.other_flight_share):
            break
    return best


def _has_positions(log: Flight) -> bool:
    return bool(np.mean([np.isfinite(pose.centre).all() for pose in log.logged_poses.values()]) > 0.5)


def _is_plain(graph: ViewGraph, model: Reconstruction, overruled_share: float = 0.0) -> bool:
    """Whether a model keeps nearly every strong pair, and all but a share of the logged positions."""
    options = graph.options
    strong = [link for link in graph.list_links() if link.n_matches >= options.full_vote_matches]
    contradicted_share = max(model.contradicting, measure_unfit_share(model, strong, options))
    keeps_positions = _keeps_positions(model, overruled_share, options.other_flight_share)
    is_bent = _is_ambiguous(graph) and _measure_bend(model) > _BENT_SHARE
    return keeps_positions and not is_bent and contradicted_share <= options.other_flight_share


def _keeps_positions(model: Reconstruction, overruled_share: float, unplaced_share: float) -> bool:
    """A small part that is still a free network overrules nothing: its positions place it later."""
    away = _list_overruled(model)
    n_overruled = int(np.count_nonzero(model.is_held[away]))
    return n_overruled <= overruled_share * len(model.poses) and len(away) <= unplaced_share * len(model.poses)


def _beats(rival: Reconstruction, plain: Reconstruction, options: OrientationOptions) -> bool:
    """Whether a rival explains one strong pair more, or is clearly nearer to the positions with as many matches."""
    lead = (_count_matches(rival) - _count_matches(plain)) / options.full_vote_matches
    is_nearer = _measure_bend(plain) > max(_BENT_SHARE, _measure_bend(rival))
    return lead >= 1.0 or (lead > -1.0 and is_nearer)


def _is_ambiguous(graph: ViewGraph) -> bool:
    return sum(link.twin is not None for link in graph.links.values()) > _AMBIGUOUS_SHARE * len(graph.links)


def _measure_bend(model: Reconstruction) -> float:
    """The RMS distance of the cameras from the positions that hold them, over that of the scene; 0 if none do."""
    held = (model.poses.keys() & model.noise_m.keys()) - set(_list_overruled(model))
    shares = [model.measure_offset(photo, model.poses[photo]) / model.poses[photo].distance_m for photo in held]
    return float(np.sqrt(np.mean(np.square(shares)))) if shares else 0.0


def _list_overruled(model: Reconstruction) -> list[int]:
    """The photos that have a logged position, but are not held by it."""
    return [
        photo
        for photo, pose in model.poses.items()
        if model.measure_offset(photo, pose) > MISPLACED_SIGMAS * model.noise_m.get(photo, 0.0)
    ]


def _free_focal_lengths(log: Flight) -> Flight:
    sigmas = {name: replace(lens, focal=GUESSED_FOCAL_SIGMA) for name, lens in log.lens_sigmas.items()}
    return replace(log, lens_sigmas=sigmas)


def _is_focal_determined(model: Reconstruction) -> bool:
    return bool(is_determined(np.median(list(model.focal_sigmas.values())), GUESSED_FOCAL_SIGMA))


def _was_misled(graph: ViewGraph, model: Reconstruction) -> bool:
    """Whether the relative orientations were fitted with another focal length than the model has found."""
    factors = [camera.fx / photo.camera.fx for camera, photo in zip(model.cameras, graph.photos, strict=True)]
    return bool(np.median(np.abs(np.log(factors))) > _MISLEADING_FOCAL)


def _list_lenses(graph: ViewGraph, start: Reconstruction) -> Iterator[Sequence[Camera]]:
    """The lenses of all photos for each trial, the likeliest first."""
    yield start.cameras
    log = start.log
    unknown = [name for name in start.names if log.lens_sigmas[name].focal >= DOUBTFUL_FOCAL_SIGMA]
    if not unknown and not _is_ambiguous(graph):
        return
    for factor in _FOCAL_FACTORS if unknown else _CROP_FACTORS:
        cameras = dict(log.cameras)
        for name in unknown or start.names:
            cameras[name] = replace(cameras[name], fx=factor * cameras[name].fx, fy=factor * cameras[name].fy)
        yield [cameras[name] for name in start.names]


def _fit_plain_model(graph: ViewGraph, log: Flight, cameras: Sequence[Camera]) -> Reconstruction | None:
    """The adjusted model from the logged baselines; None if the positions cannot hold most of its photos."""
    for _ in range(_MOST_CALIBRATIONS):
        if any(camera.fx != photo.camera.fx for camera, photo in zip(cameras, graph.photos, strict=True)):
            graph.update_photos(cameras, {})
            graph.refit(graph.list_links())
        links = choose_links(graph.list_links(), log, graph.options)
        calibrated = replace(log, cameras=dict(zip(log.logged_poses, cameras, strict=True)))
        model = position_photos(calibrated, links, graph.options, logged_lengths=True)
        if 2 * len(model.noise_m) <= len(model.poses):
            return None
        model = adjust_model(graph.context, replace(model, log=log), links, graph.options)
        if not _was_misled(graph, model):
            break
        cameras = model.cameras
    return model if model.poses else None


def _count_matches(model: Reconstruction) -> int:
    """Of the pairs whose rays meet, and whose points third photos confirm."""
    return sum(link.n_matches for link in model.links)
