"""One round of a reconstruction: bundle adjustment, the weight of the positions, and the filters."""

from __future__ import annotations

from collections.abc import Sequence
from dataclasses import replace

import numpy as np

from epitransfer.pipeline.core.geometry.groups import rows_by_group
from epitransfer.pipeline.core.workers.work import Work
from epitransfer.pipeline.ingest.orientation.first_adjustment import AdjustedPoses, adjust_poses
from epitransfer.pipeline.ingest.orientation.links import Link
from epitransfer.pipeline.ingest.orientation.model_checks import filter_links
from epitransfer.pipeline.ingest.orientation.options import OrientationOptions
from epitransfer.pipeline.ingest.orientation.pose_graph import MISPLACED_SIGMAS
from epitransfer.pipeline.ingest.orientation.reconstruction import Reconstruction

# An adjustment may not have reached its minimum if it changes the focal length of a quarter of the photos by more than
# this share, or the noise of the positions by this factor.
SETTLED_FOCAL, _SETTLED_NOISE = 0.02, 1.5


def adjust_model(
    work: Work, model: Reconstruction, candidates: Sequence[Link], options: OrientationOptions
) -> Reconstruction:
    """The adjusted reconstruction with the candidate links that fit it; empty if its matches do not determine it."""
    if not model.poses:
        return model
    noise_m = {model.names[k]: sigma_m for k, sigma_m in model.noise_m.items()}
    try:
        adjusted = adjust_poses(work, model.to_flight(), model.links, noise_m)
    except np.linalg.LinAlgError:
        return model.with_links([])
    found = filter_links(weigh_positions(_adopt_poses(model, adjusted), adjusted.position_factor), candidates, options)
    changes = [
        abs(np.log(adjusted.poses[model.names[k]].camera.fx / pose.camera.fx)) for k, pose in model.poses.items()
    ]
    if np.quantile(changes, 0.75) > SETTLED_FOCAL:
        # Under such a lens, third photos prove nothing against a link.
        return replace(found, is_settled=False, contradicted=frozenset())
    return replace(found, is_settled=adjusted.position_factor < _SETTLED_NOISE)


def _adopt_poses(model: Reconstruction, adjusted: AdjustedPoses) -> Reconstruction:
    poses = {k: adjusted.poses[model.names[k]] for k in model.poses}
    return replace(model, poses=poses, focals={k: adjusted.focals[model.names[k]] for k in model.poses})


def weigh_positions(model: Reconstruction, factor: float = 1.0) -> Reconstruction:
    """The reconstruction with the noise of its positions times the `factor` of a variance component.

    In a part that positions hold, each photo gets that weight if it is near its own.
    """
    noise_m = {k: factor * sigma_m for k, sigma_m in model.noise_m.items()}
    for rows in rows_by_group(model.parts).values():
        if held := [noise_m[k] for k in rows.tolist() if k in noise_m]:
            sigma_m = float(np.median(held))
            offsets_m = {k: model.measure_offset(k, model.poses[k]) for k in rows.tolist()}
            noise_m |= {k: sigma_m for k, off_m in offsets_m.items() if off_m < MISPLACED_SIGMAS * sigma_m}
    return replace(model, noise_m=noise_m)
