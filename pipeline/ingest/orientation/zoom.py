"""Finds changes of the focal length among photos without tags, and gives each zoom a camera of its own.

A bundle adjustment with one focal length per photo shows the changes.
"""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from dataclasses import replace

import numpy as np

from epitransfer.pipeline.core.flight import FirstPose, Flight
from epitransfer.pipeline.core.geometry.arrays import Floats, Ints
from epitransfer.pipeline.core.geometry.cameras import LENS_PARAMETERS, Camera, LensSigmas, lens_parameters
from epitransfer.pipeline.core.workers.work import Work
from epitransfer.pipeline.ingest.georeferencing.logged_flight import LoggedFlight
from epitransfer.pipeline.ingest.orientation.first_adjustment import adjust_poses, is_nadir
from epitransfer.pipeline.ingest.orientation.lens_changes import LensChange, LensFinding, with_focal_length
from epitransfer.pipeline.ingest.orientation.links import pixel_size
from epitransfer.pipeline.ingest.orientation.log_checks import SOURCE
from epitransfer.pipeline.ingest.orientation.model import Orientation
from epitransfer.pipeline.ingest.orientation.model_adjustment import SETTLED_FOCAL
from epitransfer.pipeline.ingest.orientation.model_checks import measure_miss
from epitransfer.pipeline.ingest.orientation.options import OrientationOptions
from epitransfer.pipeline.ingest.orientation.parts import stack_poses
from epitransfer.pipeline.ingest.orientation.placement import LEAST_SHARE
from epitransfer.pipeline.ingest.orientation.reconstruction import SIGMA_PX
from epitransfer.pipeline.ingest.orientation.view_graph import split_parts
from epitransfer.pipeline.inputs.readers.photos.camera_intrinsics import DOUBTFUL_FOCAL_SIGMA, GUESSED_FOCAL_SIGMA
from epitransfer.pipeline.refine.flight.focal_length import is_possible

# Two photos do not determine a focal length for each.
_FEWEST_PHOTOS = 3
# A zoom with fewer photos may not determine its focal length alone.
_DETERMINING_PHOTOS = 6
# The time grows with the square of the unknown focal lengths. Beyond this number, successive photos share one.
_MOST_FOCALS = 40
# A change of the focal length must exceed this many of its sigmas.
_CHANGE_SIGMAS = 2.0
# After a zoom, one adjustment ends in a long, flat valley of the cost. The next ones follow it.
_MOST_ADJUSTMENTS = 6
# Equal cameras share their lens, so those of the adjustment differ by this step.
_APART_PX = 1e-6


def find_zooms(work: Work, log: LoggedFlight, found: Orientation, options: OrientationOptions) -> list[LensChange]:
    """A change for each guessed lens that has zoomed."""
    camera_of = {frame.frame_id: frame.camera_id for frame in log.frames}
    changes = []
    for camera_id, given in log.lenses.items():
        names = [name for name in found.flight.first_poses if camera_of[name] == camera_id]
        if not given.is_guess or not _can_show_zoom(found, names, options):
            continue
        if options.plain_model and _fits_one_lens(found, options):
            continue
        try:
            zooms, focals_px = _measure_zooms(work, found, names, options)
        except np.linalg.LinAlgError:
            continue
        if not zooms.any():
            continue
        own_ids = [camera_id, *(f"{camera_id}-zoom{zoom}" for zoom in range(1, len(focals_px)))]
        lenses = {}
        for own_id, focal_px, count in zip(own_ids, focals_px, np.bincount(zooms), strict=True):
            # A guess is adjusted freely, but its photos are left out unless they determine it.
            sigma = given.sigmas.focal if count >= _DETERMINING_PHOTOS else DOUBTFUL_FOCAL_SIGMA
            lenses[own_id] = with_focal_length(given, focal_px, sigma, SOURCE)
        camera_ids = {name: own_ids[zoom] for name, zoom in zip(names, zooms.tolist(), strict=True)}
        changes.append(LensChange(LensFinding.ZOOM, camera_id, lenses, camera_ids))
    return changes


def label_zooms(logs: Floats, sigmas: Floats, least_change: float) -> Ints:
    """(n,) the number of each photo's zoom, from the logarithms of the focal lengths in order of time."""
    starts = [0]
    for k in range(1, len(logs)):
        # A sudden zoom shows against the last photo, and a slow one against the first of its stretch.
        earlier = [starts[-1], k - 1]
        limits = np.maximum(least_change, _CHANGE_SIGMAS * sigmas[earlier])
        # A photo that could not show the least change may lie anywhere in the valley of its cost.
        if _CHANGE_SIGMAS * sigmas[k] < least_change and np.any(np.abs(logs[k] - logs[earlier]) > limits):
            starts.append(k)
    zooms, of_zooms = np.zeros(len(logs), np.int64), list[float]()
    for rows in np.split(np.arange(len(logs)), starts[1:]):
        own = float(np.median(logs[rows]))
        # A lens may return to an earlier zoom.
        alike = [zoom for zoom, other in enumerate(of_zooms) if abs(own - other) < 0.5 * least_change]
        if not alike:
            of_zooms.append(own)
        zooms[rows] = alike[0] if alike else len(of_zooms) - 1
    return zooms


def _can_show_zoom(found: Orientation, names: Sequence[str], options: OrientationOptions) -> bool:
    """From straight above, a zoom looks like a lower flight."""
    if len(names) < _FEWEST_PHOTOS or np.isinf(options.zoom_factor):
        return False
    flight = found.flight
    first = stack_poses({name: flight.first_poses[name] for name in names})
    logged = stack_poses({name: flight.logged_poses[name] for name in names})
    return not is_nadir(first.rotation, logged.rotation)


def _fits_one_lens(found: Orientation, options: OrientationOptions) -> bool:
    """Whether a zoom has nothing left to explain.

    Under one lens, a zoom tears the model, leaves rays that miss each other, or moves photos along their axes.
    """
    flight = found.flight
    links = [one.link for one in found.links]
    if found.loose or len(list(split_parts(links, len(flight.logged_poses)))) > 1:
        return False
    offsets = [_measure_axial_offset(flight, name) for name in flight.first_poses]
    pixel_px = max(pixel_size(pose.camera) for pose in flight.first_poses.values())
    # The two zooms share the shift, and half of each share is a margin.
    is_in_place = np.max(offsets) < 0.25 * np.log(options.zoom_factor)
    return bool(is_in_place and _measure_miss(found, flight.first_poses) < SIGMA_PX * pixel_px)


def _measure_axial_offset(flight: Flight, name: str) -> float:
    """How far a photo is from its logged position along its optical axis, over the distance of the scene."""
    pose = flight.first_poses[name]
    return float(abs((pose.centre - flight.logged_poses[name].centre) @ pose.rotation[:, 2]) / pose.distance_m)


def _measure_offset(flight: Flight, name: str) -> float:
    """The distance between the first position of a photo and the logged one, m; NaN without that."""
    return float(np.linalg.norm(flight.first_poses[name].centre - flight.logged_poses[name].centre))


def _list_position_sigmas(found: Orientation) -> dict[str, float]:
    """By frame, of the logged positions that hold their photos, m."""
    held = {name: pose for name, pose in found.flight.first_poses.items() if not pose.replaced[2]}
    if found.loose or not held:
        return {}
    median_offset_m = float(np.median([_measure_offset(found.flight, name) for name in held]))
    return {name: max(median_offset_m, LEAST_SHARE * pose.distance_m) for name, pose in held.items()}


def _measure_zooms(
    work: Work, found: Orientation, names: Sequence[str], options: OrientationOptions
) -> tuple[Ints, list[float]]:
    """The number (n,) of the zoom of each of some photos, and the focal length of each zoom in px.

    The distortion of a lens that several zooms share imitates these. Without a true distortion, the focal lengths
    imitate that. So both lenses are tried, and the one that fits the matches better counts.
    """
    adjusted = found.flight.first_poses[names[0]].camera
    given = replace(found.flight.cameras[names[0]], fx=adjusted.fx, fy=adjusted.fy)
    # A barrel as strong as that of a fisheye is the lens's own.
    is_barrel = lens_parameters(adjusted)[LENS_PARAMETERS.index("k1")] < -options.other_model_k1
    fits = (_fit_zooms(work, found, names, lens, options) for lens in ([adjusted] if is_barrel else [adjusted, given]))
    poses, zooms = min(fits, key=lambda fit: (not _are_possible(fit[0]), _measure_miss(found, fit[0])))
    focals_px = np.array([poses[name].camera.fx for name in names])
    return zooms, [float(np.median(focals_px[zooms == zoom])) for zoom in range(zooms.max() + 1)]


def _are_possible(poses: Mapping[str, FirstPose]) -> bool:
    return all(is_possible(pose.camera) for pose in poses.values())


def _fit_zooms(
    work: Work, found: Orientation, names: Sequence[str], lens: Camera, options: OrientationOptions
) -> tuple[dict[str, FirstPose], Ints]:
    """All poses, with a focal length of their own for some photos; and the zooms (n,) of these.

    In the matches, a step ahead looks much like a zoom. Good positions tell them apart.
    """
    noise_m = _list_position_sigmas(found)
    first = found.flight.first_poses
    poses = {name: replace(pose, replaced=(True, True, name not in noise_m)) for name, pose in first.items()}
    focals_px = lens.fx + _APART_PX * (np.arange(len(names)) * _MOST_FOCALS // len(names))
    for name, focal_px in zip(names, focals_px.tolist(), strict=True):
        poses[name] = replace(poses[name], camera=replace(lens, fx=focal_px))
    only_focal = dict.fromkeys(poses, LensSigmas(GUESSED_FOCAL_SIGMA, 0.0, 0.0, 0.0, 0.0))
    for _ in range(_MOST_ADJUSTMENTS):
        cameras = {**found.flight.cameras, **{name: pose.camera for name, pose in poses.items()}}
        flight = replace(found.flight, first_poses=poses, cameras=cameras, lens_sigmas=only_focal)
        adjusted = adjust_poses(work, flight, [one.link for one in found.links], noise_m)
        poses = adjusted.poses
        before_px, focals_px = focals_px, np.array([poses[name].camera.fx for name in names])
        if np.abs(focals_px / before_px - 1.0).max() < SETTLED_FOCAL:
            break
    shares = np.array([adjusted.focals[name].sigma for name in names])
    return poses, label_zooms(np.log(focals_px), shares, np.log(options.zoom_factor))


def _measure_miss(found: Orientation, poses: Mapping[str, FirstPose]) -> float:
    """By how much the rays of a pair usually miss each other, px."""
    names, misses_px = list(found.flight.logged_poses), []
    for link in (one.link for one in found.links):
        ref, src = poses[names[link.ref]], poses[names[link.src]]
        misses_px.append(ref.camera.focal_px * measure_miss(link, ref, src))
    return float(np.mean(misses_px))
