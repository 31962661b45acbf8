"""Orients a flight, tests what its files state against the result, and goes on from there with what has changed."""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from dataclasses import dataclass, replace

import numpy as np

from epitransfer.pipeline.core.errors import EmptyResultError
from epitransfer.pipeline.core.flight import Flight
from epitransfer.pipeline.core.geometry.poses import CameraPose
from epitransfer.pipeline.core.progress import pluralize
from epitransfer.pipeline.core.workers.work import Work
from epitransfer.pipeline.ingest.georeferencing.logged_flight import Frame, LoggedFlight
from epitransfer.pipeline.ingest.orientation.lens_changes import LensChange, LensFinding, apply_lens_changes
from epitransfer.pipeline.ingest.orientation.lens_checks import (
    KnownScale,
    check_lens_models,
    check_lenses,
    find_guessed_focal_lengths,
    find_turned_photos,
    is_fisheye_by_name,
)
from epitransfer.pipeline.ingest.orientation.log_checks import judge_log
from epitransfer.pipeline.ingest.orientation.model import (
    Orientation,
    OrientedModel,
    fit_model,
    orient_again,
    orient_photos,
    place_model,
)
from epitransfer.pipeline.ingest.orientation.options import OrientationOptions
from epitransfer.pipeline.ingest.orientation.parts import NOT_MOVED, has_pose, stack_poses
from epitransfer.pipeline.ingest.orientation.sortie_errors import (
    correct_boresights,
    describe_steps,
    find_boresights,
    level_sorties,
)
from epitransfer.pipeline.ingest.orientation.view_graph import ViewGraph
from epitransfer.pipeline.ingest.orientation.zoom import find_zooms

# A drone hovers if its logged positions stay within this share of its height above take-off.
_HOVER_SHARE = 0.05
# In a turn on the spot, lens and rolling shutter imitate a baseline of up to this share of the scene's distance.
_IMITATED_SHARE = 0.25


LENS_ROUNDS = 2
"""Of `revise_lenses`. The first may change the model of a lens, and the second then gives its focal length."""


@dataclass(frozen=True, slots=True)
class OrientedFlight:
    """A flight, and what its photos say."""

    log: LoggedFlight  # With the changed lenses, and without the blunders of its sorties
    oriented: OrientedModel
    lens_changes: Sequence[LensChange]
    warnings: Sequence[str] = ()  # Of these blunders

    @property
    def found(self) -> Orientation:
        """The poses, lenses and tie points."""
        return self.oriented.result

    @property
    def options(self) -> OrientationOptions:
        """The rules by which it was oriented."""
        return self.oriented.graph.options


def reconstruct(work: Work, log: LoggedFlight, options: OrientationOptions) -> OrientedFlight:
    """Orients the usable frames. Photos that were turned or zoomed get cameras of their own."""
    changes, first_guess = _try_lenses(work, log, options)
    log = apply_lens_changes(log, changes)
    lenses = list(first_guess.to_flight().cameras.values())
    oriented = orient_photos(work, log.to_flight(), options, lenses, is_levelled=False)
    warnings = []
    if steps_m := oriented.result.height_steps_m:
        warnings = list(describe_steps(log, steps_m))
        log = level_sorties(log, steps_m)
        oriented = orient_photos(work, log.to_flight(), options, lenses)
    check_baseline(log.frames, oriented.result)
    model = OrientedFlight(log, oriented, changes, warnings)
    model = _adopt(model, find_turned_photos(model.log, judge_log(model.found, options)))
    return _adopt(model, find_zooms(work, model.log, model.found, options))


def revise_lenses(model: OrientedFlight, scale: KnownScale) -> OrientedFlight:
    """Replaces the lenses that are guessed or refuted."""
    return _adopt(model, check_lenses(model.log, model.found, scale, model.options))


def revise_mount(model: OrientedFlight, lever_arm_m: tuple[float, ...]) -> OrientedFlight:
    """Corrects the stated mount in each sortie whose photos contradict it."""
    found = model.found
    whole = model.oriented.model
    if whole and found.is_log_kept and any(frame.tags.mount_rad for frame in model.log.frames):
        # Short baselines fit any mount, so the log may have been kept. Their whole model does not.
        found = place_model(model.oriented.graph.context, whole, model.options)
    if not (boresights := find_boresights(found.flight, is_log_kept=model.found.is_log_kept)):
        return model
    warnings = dict.fromkeys(filter(None, (one.describe(lever_arm_m) for one in boresights.values())))
    warned = replace(model, warnings=[*model.warnings, *warnings])
    return _orient_again(warned, correct_boresights(model.log, boresights))


def adopt_poses(model: OrientedFlight, log: LoggedFlight) -> OrientedFlight:
    """Goes on with other logged poses of the same photos. The lenses stay as they were revised."""
    frames = [replace(new, camera_id=old.camera_id) for new, old in zip(log.frames, model.log.frames, strict=True)]
    return _orient_again(model, replace(log, frames=frames, lenses=model.log.lenses))


def _adopt(model: OrientedFlight, changes: Sequence[LensChange]) -> OrientedFlight:
    model = replace(model, lens_changes=[*model.lens_changes, *changes])
    if all(change.finding is LensFinding.FOCAL_SIGMA for change in changes):
        return model
    return _orient_again(model, apply_lens_changes(model.log, changes))


def _orient_again(model: OrientedFlight, log: LoggedFlight) -> OrientedFlight:
    oriented = orient_again(model.oriented, log.to_flight())
    check_baseline(log.frames, oriented.result)
    return replace(model, log=log, oriented=oriented)


def _try_lenses(work: Work, log: LoggedFlight, options: OrientationOptions) -> tuple[list[LensChange], LoggedFlight]:
    """The lens models that a few photos show, and the flight with the lenses to start from.

    These have the focal lengths of those photos. The whole flight still decides on them.
    """
    if not any(lens.is_guess or is_fisheye_by_name(lens.camera) for lens in log.lenses.values()):
        return [], log
    pilot = _orient_pilot(work, log.to_flight(), options)
    if pilot is None:
        return [], log
    changes = check_lens_models(log, pilot, options)
    if not changes:
        # Only the contest of starts would mend a wrong focal length, and that needs positions.
        return [], log if pilot.loose else apply_lens_changes(log, find_guessed_focal_lengths(log, pilot))
    # Under one lens, a zoom imitates a distortion.
    if find_zooms(work, log, pilot, options):
        return [], log
    return changes, apply_lens_changes(log, changes)


def _orient_pilot(work: Work, log: Flight, options: OrientationOptions) -> Orientation | None:
    """The successive photos near the start that match best; None if there are too few. Their matches are kept."""
    n_photos = options.pilot_photos
    names = list(log.logged_poses)[: 3 * n_photos]
    if not n_photos or len(names) < 2 * n_photos:
        return None
    sequence = ViewGraph.of(work, log.subset(names), options)
    sequence.link_in_sequence()
    n_matches = [link.n_matches if (link := sequence.links.get((k, k - 1))) else 0 for k in range(1, len(names))]
    weakest = np.lib.stride_tricks.sliding_window_view(n_matches, n_photos - 1).min(axis=1)
    if not weakest.any():
        return None
    pilot = log.subset(names[int(np.argmax(weakest)) :][:n_photos])
    graph = ViewGraph.of(work, pilot, options)
    graph.link_in_sequence(steps=(1, 2))
    return fit_model(work, pilot, graph.list_links(), replace(options, vertical_edges=False))


def check_baseline(frames: Sequence[Frame], found: Orientation) -> None:
    """Raises an error if the camera did not move. With whole poses in the log, `pair` decides that."""
    flight = found.flight
    if flight.first_poses:
        is_hover = found.loose is not None and _is_logged_hover(frames, found)
    else:
        is_hover = set(found.undetermined.values()) == {NOT_MOVED}
        is_hover = is_hover and not has_pose(stack_poses(flight.logged_poses)).any()
    if is_hover:
        raise EmptyResultError(
            "E-PAIR-01",
            "the photos have no baseline, so they give no depth",
            found=f"the camera did not move between {pluralize(len(flight.logged_poses), 'photo')}, or only turned",
            expected="photos from places that are about a tenth of the scene's distance apart",
            hint="add photos from other places. "
            "If an object turns before a still camera, mask the background: --set ingest.masks=FILE",
        )


def _is_logged_hover(frames: Sequence[Frame], found: Orientation) -> bool:
    """A receiver may repeat an old fix, and a wall may be near. The model then shows a long baseline."""
    first = found.flight.first_poses
    height_m = np.median([frame.above_takeoff_m or 0.0 for frame in frames if frame.frame_id in first])
    distance = np.median([pose.distance_m for pose in first.values()])
    is_logged = _measure_extent(found.flight.logged_poses) < _HOVER_SHARE * height_m
    return bool(is_logged and _measure_extent(first) < _IMITATED_SHARE * distance)


def _measure_extent(poses: Mapping[str, CameraPose]) -> float:
    return float(np.linalg.norm(np.ptp(stack_poses(poses).centre, axis=0)))
