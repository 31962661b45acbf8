"""Levels sorties whose logged heights count from different zeros. Left alone, such a step would pass for noise."""

from __future__ import annotations

from collections.abc import Mapping
from dataclasses import dataclass, replace

import numpy as np

from epitransfer.pipeline.core.flight import select
from epitransfer.pipeline.core.geodesy.vertical_datums import ELLIPSOIDAL, TAKEOFF
from epitransfer.pipeline.core.geometry.arrays import Floats, Ints
from epitransfer.pipeline.core.geometry.groups import rows_by_group
from epitransfer.pipeline.core.geometry.motion import list_sorties
from epitransfer.pipeline.core.geometry.significance import BLUNDER_SIGMAS
from epitransfer.pipeline.core.progress import pluralize
from epitransfer.pipeline.ingest.georeferencing.logged_flight import Frame, LoggedFlight
from epitransfer.pipeline.ingest.orientation.lens_revision import OrientedFlight
from epitransfer.pipeline.ingest.orientation.log_checks import judge_log
from epitransfer.pipeline.ingest.orientation.model import Orientation, fit_model
from epitransfer.pipeline.ingest.orientation.parts import find_position_sigma, split_flight, stack_poses
from epitransfer.pipeline.ingest.orientation.placement import fit_placement
from epitransfer.pipeline.ingest.orientation.vertical import VerticalClues
from epitransfer.pipeline.inputs.readers.photos.pose_accuracy import CONSUMER

# With fewer photos, a step looks like single wrong positions.
_FEWEST_PHOTOS = 3
# Two flights of a plain receiver differ by up to this much.
_USUAL_STEP_M = 2.0 * CONSUMER.vertical_m
_UP = np.array([0.0, 0.0, 1.0])


@dataclass(frozen=True, slots=True)
class HeightStep:
    """By how much the logged heights of a sortie exceed those that the first sortie and the photos give it."""

    step_m: float
    frames: tuple[str, ...]
    reference: str  # A frame of the first sortie

    def describe(self) -> str:
        """For the user."""
        return (
            f"the heights of the {pluralize(len(self.frames), 'photo')} from {self.frames[0]} on are "
            f"{abs(self.step_m):.1f} m {'higher' if self.step_m > 0.0 else 'lower'} than their overlaps with the "
            f"sortie of {self.reference} allow. The map has the zero of that sortie"
        )


def find_height_steps(model: OrientedFlight) -> dict[int, HeightStep]:
    """By sortie, in the largest part of a free network. Steps that do no harm are unknowns of the adjustment."""
    frames = model.log.list_usable()
    if model.oriented.model is None or len({frame.sortie for frame in frames if frame.has_position}) < 2:
        return {}
    is_harmed = _is_harmed(model)
    if not is_harmed and frames[0].height_datum == TAKEOFF:
        return {}
    free = _orient_freely(model)
    if not free.links:
        return {}
    flight = replace(model.found.flight, first_poses=free.flight.first_poses)
    part = max(split_flight(flight, [one.link for one in free.links]), key=lambda one: len(one.rows))
    sorties = list_sorties(flight.logged_poses.values())[part.rows]
    sorties[np.isnan(part.logged.centre).any(axis=1)] = 0
    groups = {key: rows for key, rows in sorted(rows_by_group(sorties).items()) if key and len(rows) >= _FEWEST_PHOTOS}
    if len(groups) < 2:
        return {}

    poses = stack_poses(select(flight.first_poses, part.names))
    clues = VerticalClues.of(poses, part.logged.rotation, part.links, part.priors)
    sigma_m = find_position_sigma(flight)
    fit = fit_placement(_centre_each(poses.centre, groups), _centre_each(part.logged.centre, groups), sigma_m, clues)
    if np.isinf(fit.scale_sigma):
        return {}
    placed_m = fit.enu_from_model.points(poses.centre)
    excess_m = part.logged.centre[:, 2] - placed_m[:, 2]

    steps = {}
    first = groups.pop(min(groups))
    for sortie, rows in groups.items():
        step_m = float(np.median(excess_m[rows]) - np.median(excess_m[first]))
        apart_m = placed_m[rows].mean(axis=0) - placed_m[first].mean(axis=0)
        of_tilt_m = fit.tilt_sigma_rad * np.linalg.norm(apart_m[:2])
        of_scale_m = fit.scale_sigma * abs(apart_m[2])
        limit_m = BLUNDER_SIGMAS * float(np.linalg.norm([of_tilt_m, of_scale_m, fit.noise_m[2], sigma_m]))
        if abs(step_m) > max(limit_m, 0.0 if is_harmed else _USUAL_STEP_M):
            steps[sortie] = HeightStep(step_m, tuple(part.names[row] for row in rows), part.names[first[0]])
    return steps


def _is_harmed(model: OrientedFlight) -> bool:
    """Whether a step may have shaped the model: it replaces logged values, or lacks most overlaps between sorties."""
    found = model.found
    sorties = [pose.sortie for pose in found.flight.logged_poses.values()]
    n_between = sum(sorties[ref] != sorties[src] for ref, src in model.oriented.graph.links)
    n_kept = sum(sorties[one.link.ref] != sorties[one.link.src] for one in found.links)
    is_replaced = any(one.yaw or one.position for one in judge_log(found, model.options).values())
    return is_replaced or found.is_repeated or 2 * n_kept < n_between


def _orient_freely(model: OrientedFlight) -> Orientation:
    """Without the positions, which would tilt or tear the model."""
    flight = model.log.to_flight()
    graph = model.oriented.graph
    poses = {name: replace(pose, centre=np.full(3, np.nan)) for name, pose in flight.logged_poses.items()}
    options = replace(model.options, vertical_edges=False)
    return fit_model(graph.context, replace(flight, logged_poses=poses), graph.list_links(), options)


def _centre_each(points: Floats, groups: Mapping[int, Ints]) -> Floats:
    """The points (n, 3) of these groups, each without its mean."""
    return np.vstack([points[rows] - points[rows].mean(axis=0) for rows in groups.values()])


def level_sorties(flight: LoggedFlight, steps: Mapping[int, HeightStep]) -> LoggedFlight:
    """The flight without these steps. Nothing tells which zero is that of a datum, so the largest is in all sigmas."""
    largest_m = max(abs(step.step_m) for step in steps.values())

    def level(frame: Frame) -> Frame:
        if not frame.has_position:
            return frame
        if step := steps.get(frame.sortie or 0):
            frame = frame.with_centre(frame.centre_m - step.step_m * _UP, flight.origin)
        if frame.height_datum != ELLIPSOIDAL:
            return frame
        return replace(frame, sigmas=np.hypot(frame.sigmas, np.append(largest_m * _UP, np.zeros(3))))

    return replace(flight, frames=list(map(level, flight.frames)))
