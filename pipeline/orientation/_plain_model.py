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
from pipeline.orientation.pose_graph import MISPLACED_SIGMAS
from pipeline.orientation.reconstruction import Reconstruction
from pipeline.orientation.view_graph import ViewGraph
from pipeline.readers.photos.camera_intrinsics import DOUBTFUL_FOCAL_SIGMA

# An unknown focal length is tried at these multiples of its guess. An adjustment bridges the gaps between them.
_FOCAL_FACTORS = (1.0, 0.7, 1.4, 0.5, 2.0)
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
    for cameras in _list_lenses(start):
        trial = replace(graph, links=dict(graph.links))
        plain = _fit_plain_model(trial, start.log, cameras)
        if plain and _was_misled(trial, plain) and _is_plain(graph, best):
            # One lens does not settle if the camera has zoomed.
            break
        if plain and _count_matches(best) < _count_matches(plain) + graph.options.full_vote_matches:
            best = plain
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
    keeps_positions = len(_list_overruled(model)) <= overruled_share * len(model.poses)
    return keeps_positions and contradicted_share <= options.other_flight_share


def _list_overruled(model: Reconstruction) -> list[int]:
    """The photos that have a logged position, but are not held by it."""
    return [
        photo
        for photo, pose in model.poses.items()
        if model.measure_offset(photo, pose) > MISPLACED_SIGMAS * model.noise_m.get(photo, 0.0)
    ]


def _was_misled(graph: ViewGraph, model: Reconstruction) -> bool:
    """Whether the relative orientations were fitted with another focal length than the model has found."""
    factors = [camera.fx / photo.camera.fx for camera, photo in zip(model.cameras, graph.photos, strict=True)]
    return bool(np.median(np.abs(np.log(factors))) > _MISLEADING_FOCAL)


def _list_lenses(start: Reconstruction) -> Iterator[Sequence[Camera]]:
    """The lenses of all photos for each trial, the likeliest first."""
    yield start.cameras
    log = start.log
    unknown = [name for name in start.names if log.lens_sigmas[name].focal >= DOUBTFUL_FOCAL_SIGMA]
    for factor in _FOCAL_FACTORS if unknown else ():
        cameras = dict(log.cameras)
        for name in unknown:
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
