"""The contest of starts: the free model, the model at the logged positions, and that model with other lenses.

Each is adjusted to the same matches, and one score compares them. Rivals are made only while the best start is in
doubt. The plain explanation wins a tie: the stated lens, and the logged positions.
"""

from __future__ import annotations

from collections.abc import Iterator, Sequence
from dataclasses import dataclass, replace

import numpy as np

from epitransfer.pipeline.core.flight import Flight
from epitransfer.pipeline.core.geometry.arrays import Floats
from epitransfer.pipeline.core.geometry.cameras import Camera
from epitransfer.pipeline.ingest.orientation.initial_model import make_start, start_reconstruction
from epitransfer.pipeline.ingest.orientation.model_checks import measure_unfit_share
from epitransfer.pipeline.ingest.orientation.options import OrientationOptions
from epitransfer.pipeline.ingest.orientation.pose_graph import MISPLACED_SIGMAS
from epitransfer.pipeline.ingest.orientation.reconstruction import POSITION_SHARE, Reconstruction
from epitransfer.pipeline.ingest.orientation.view_graph import ViewGraph
from epitransfer.pipeline.inputs.readers.photos.camera_intrinsics import DOUBTFUL_FOCAL_SIGMA, GUESSED_FOCAL_SIGMA

# An unknown focal length is tried at these multiples of its guess. An adjustment bridges the gaps between them.
_FOCAL_FACTORS = (1.0, 0.7, 1.4, 0.5, 2.0)
# A stated one is tried at these, since the modes of a video crop the sensor.
_CROP_FACTORS = (0.85, 1.15)
# If more than this share of the pairs have two poses, a whole model may follow the wrong ones. Surveys have hardly any.
_AMBIGUOUS_SHARE = 0.25
# In a turn, a focal length that is off by this share turns a short baseline by several degrees.
_MISLEADING_FOCAL = 0.05
# A start that has beaten so many rivals stands.
_MOST_DEFEATS = 2
# A lead of less than one strong pair is a tie.
_TIE = 1.0
# Up to this share, photos or pairs that a start does not explain are single outliers, and no reason for a rival.
_FEW_SHARE = 0.15
# Noise changes from photo to photo by 1.4 times its size. Offsets that change by less than this share may be a bend.
_SMOOTH_SHARE = 0.7
_NOISY_DEGREES = 3.0


@dataclass(frozen=True, slots=True)
class _Start:
    """An adjusted model, with its own relative orientations."""

    model: Reconstruction
    graph: ViewGraph
    is_at_positions: bool = True  # Whether its links got their logged lengths
    keeps_stated_lens: bool = True  # Also if no lens is stated

    def beats(self, best: _Start) -> bool:
        """A tie goes to the start with the stated lens, then to that at the logged positions, then to the earlier."""
        options = self.graph.options
        lead = _score(self.model, options) - _score(best.model, options)
        is_plainer = (self.keeps_stated_lens, self.is_at_positions) > (best.keeps_stated_lens, best.is_at_positions)
        return lead > (-_TIE if is_plainer else _TIE)


def choose_start(graph: ViewGraph, log: Flight) -> Reconstruction:
    """The adjusted start with the best score. The graph gets the relative orientations of the winner."""
    free = start_reconstruction(graph, log)
    if not _needs_rivals(graph, free):
        return free
    best = _Start(free, graph, is_at_positions=False)
    n_defeated = 0
    for rival in _propose_rivals(graph, free):
        if _has_other_focal_length(rival.graph, rival.model) and _is_plain(graph, best.model):
            # One lens does not settle if the camera has zoomed.
            break
        if rival.beats(best):
            best = rival
            graph.links = rival.graph.links
            graph.photos = rival.graph.photos
        else:
            n_defeated += 1
        # A wrong lens misleads many photos, so another one would not mend a single wrong position.
        if n_defeated == _MOST_DEFEATS or _is_plain(graph, best.model, _FEW_SHARE):
            break
    return best.model


def _score(model: Reconstruction, options: OrientationOptions) -> float:
    """The strong pairs that a model explains, less the cost of its distance from the positions.

    A pair counts if its rays meet, and third photos confirm its points. The distance follows Student's t, since a
    receiver may be far noisier than it states.
    """
    n_matches = sum(link.n_matches for link in model.links)
    sigmas = _measure_size(_list_offsets(model)) / POSITION_SHARE
    return float(n_matches / options.full_vote_matches - _NOISY_DEGREES * np.log1p(sigmas**2 / _NOISY_DEGREES))


def _needs_rivals(graph: ViewGraph, free: Reconstruction) -> bool:
    """In a scene that repeats, false matches score as well as true ones. The log has already chosen among them."""
    has_position = [np.isfinite(pose.centre).all() for pose in free.log.logged_poses.values()]
    if not graph.options.plain_model or free.is_repeated or np.mean(has_position) <= 0.5:
        return False
    return not _is_plain(graph, free) or _has_other_focal_length(graph, free)


def _propose_rivals(graph: ViewGraph, free: Reconstruction) -> Iterator[_Start]:
    """The models at the logged positions; the likeliest lens first."""
    if rival := _fit_to_positions(graph, free.log, free.cameras):
        yield rival
    is_unknown = bool(_list_unknown_lenses(free.log))
    for cameras in _list_other_lenses(graph, free.log):
        if not (rival := _fit_to_positions(graph, _free_focal_lengths(free.log), cameras)):
            continue
        if np.mean([focal.is_determined for focal in rival.model.focals.values()]) <= 0.5:
            # The model would keep whichever focal length was tried.
            return
        yield replace(rival, model=replace(rival.model, log=free.log), keeps_stated_lens=is_unknown)


def _list_unknown_lenses(log: Flight) -> list[str]:
    """The frames whose focal length is a guess, or doubtful."""
    return [name for name in log.logged_poses if log.lens_sigmas[name].focal >= DOUBTFUL_FOCAL_SIGMA]


def _list_other_lenses(graph: ViewGraph, log: Flight) -> Iterator[Sequence[Camera]]:
    """The lenses of all photos for each trial."""
    names = list(log.logged_poses)
    unknown = _list_unknown_lenses(log)
    if not unknown and not _is_ambiguous(graph):
        return
    for factor in _FOCAL_FACTORS if unknown else _CROP_FACTORS:
        cameras = dict(log.cameras)
        for name in unknown or names:
            cameras[name] = replace(cameras[name], fx=factor * cameras[name].fx, fy=factor * cameras[name].fy)
        yield [cameras[name] for name in names]


def _free_focal_lengths(log: Flight) -> Flight:
    sigmas = {name: replace(lens, focal=GUESSED_FOCAL_SIGMA) for name, lens in log.lens_sigmas.items()}
    return replace(log, lens_sigmas=sigmas)


def _fit_to_positions(graph: ViewGraph, log: Flight, cameras: Sequence[Camera]) -> _Start | None:
    """The adjusted model from the logged baselines; None if the positions cannot hold it."""
    own_graph = replace(graph, links=dict(graph.links))
    model = _adjust_at_positions(own_graph, log, cameras)
    if model.poses and _has_other_focal_length(own_graph, model):
        model = _adjust_at_positions(own_graph, log, model.cameras)
    return _Start(model, own_graph) if model.poses else None


def _adjust_at_positions(graph: ViewGraph, log: Flight, cameras: Sequence[Camera]) -> Reconstruction:
    """Also fits the links of the graph again, if they have other lenses."""
    if any(camera.fx != photo.camera.fx for camera, photo in zip(cameras, graph.photos, strict=True)):
        graph.update_photos(cameras, {})
        graph.refit(graph.list_links())
    return make_start(graph, log, cameras, use_positions=True)


def _is_plain(graph: ViewGraph, model: Reconstruction, overruled_share: float = 0.0) -> bool:
    """Whether a model keeps nearly every strong pair, and all but a share of the logged positions."""
    options = graph.options
    strong = [link for link in graph.list_links() if link.n_matches >= options.full_vote_matches]
    contradicted_share = max(model.contradicting, measure_unfit_share(model, strong, options))
    keeps_positions = _keeps_positions(model, overruled_share, _FEW_SHARE)
    offsets = _list_offsets(model)
    size = _measure_size(offsets)
    is_smooth = _measure_size(np.diff(offsets, axis=0)) < _SMOOTH_SHARE * size
    is_bent = size > POSITION_SHARE and (is_smooth or _is_ambiguous(graph))
    return keeps_positions and not is_bent and contradicted_share <= _FEW_SHARE


def _keeps_positions(model: Reconstruction, overruled_share: float, unplaced_share: float) -> bool:
    """A small part that is still a free network overrules nothing: its positions place it later."""
    away = _list_overruled(model)
    n_overruled = int(np.count_nonzero(model.is_held[away]))
    return n_overruled <= overruled_share * len(model.poses) and len(away) <= unplaced_share * len(model.poses)


def _is_ambiguous(graph: ViewGraph) -> bool:
    return sum(link.twin is not None for link in graph.links.values()) > _AMBIGUOUS_SHARE * len(graph.links)


def _list_offsets(model: Reconstruction) -> Floats:
    """(n, 3) of the cameras from their logged positions, over the distance of the scene; without single outliers."""
    logged = list(model.log.logged_poses.values())
    outliers = {photo for photo in _list_overruled(model) if model.is_held[photo]}
    poses = ((pose, logged[photo]) for photo, pose in sorted(model.poses.items()) if photo not in outliers)
    offsets = np.reshape([(pose.centre - stated.centre) / pose.distance_m for pose, stated in poses], (-1, 3))
    return np.asarray(offsets[np.isfinite(offsets[:, 0])])


def _measure_size(vectors: Floats) -> float:
    """The root mean square of the lengths of vectors (n, 3); 0 without any."""
    return float(np.linalg.norm(vectors) / np.sqrt(max(len(vectors), 1)))


def _list_overruled(model: Reconstruction) -> list[int]:
    """The photos that have a logged position, but are not held by it."""
    return [
        photo
        for photo, pose in model.poses.items()
        if model.measure_offset(photo, pose) > MISPLACED_SIGMAS * model.noise_m.get(photo, 0.0)
    ]


def _has_other_focal_length(graph: ViewGraph, model: Reconstruction) -> bool:
    """Whether the relative orientations were fitted with another focal length than the model has found."""
    factors = [camera.fx / photo.camera.fx for camera, photo in zip(model.cameras, graph.photos, strict=True)]
    return bool(np.median(np.abs(np.log(factors))) > _MISLEADING_FOCAL)
