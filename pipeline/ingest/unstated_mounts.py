"""Finds the mount of a camera that the user has not stated, so that the attitudes in its log can be used."""

from __future__ import annotations

from collections.abc import Sequence
from dataclasses import replace

import numpy as np

from epitransfer.pipeline.core.geometry.rotations import (
    FRD_FROM_RDF,
    mount_angles,
    rotation_from_quaternion,
    vector_from_rotation,
)
from epitransfer.pipeline.core.progress import say
from epitransfer.pipeline.ingest.direct_georeferencing import GeoreferencedFlight, IngestJob
from epitransfer.pipeline.ingest.georeferencing.log_sources import LogSource
from epitransfer.pipeline.ingest.georeferencing.logged_flight import Frame
from epitransfer.pipeline.ingest.georeferencing.rig import BORESIGHT_SIGMA_RAD
from epitransfer.pipeline.ingest.orientation.rig_checks import fit_boresight

# A camera is fixed to its vehicle if this share of the photos miss its attitude by less. One on a gimbal does not.
_RIGID_SHARE, _RIGID_RAD = 0.9, np.radians(2.0)
# With a larger sigma, the model does not show the mount, as on a vertical climb.
_LARGEST_SIGMA_RAD = np.radians(10.0)
_FEWEST_PHOTOS = 6


def mount_camera(log: GeoreferencedFlight, oriented: Sequence[Frame]) -> IngestJob | None:
    """The job with the mount that the oriented photos show; None unless one fits them all, and they need it."""
    job, choices = log.job, log.georeferenced.choices
    if any(one.attitude.attitude for one in choices) or any(one.rig for one in job.recordings.sources):
        return None
    offers = ((frame, one) for frame, choice in zip(log.flight.frames, choices, strict=True) for one in choice.offers)
    body_of = {frame.frame_id: one.enu_from_body for frame, one in offers if one.enu_from_body is not None}
    frames = [frame for frame in oriented if frame.usable and frame.has_attitude and frame.frame_id in body_of]
    if len(frames) < _FEWEST_PHOTOS:
        return None
    body = np.array([body_of[frame.frame_id] for frame in frames])
    seen = rotation_from_quaternion(np.array([frame.q_wxyz for frame in frames])) @ FRD_FROM_RDF.T
    sigma_rad = np.radians(np.median([frame.sigmas[3:].max() for frame in frames]))
    if (mount := fit_boresight(body, seen)) is None or not sigma_rad < _LARGEST_SIGMA_RAD:
        return None
    missed_rad = np.linalg.norm(vector_from_rotation(seen.swapaxes(1, 2) @ body @ mount), axis=1)
    if np.quantile(missed_rad, _RIGID_SHARE) > _RIGID_RAD:
        return None

    def fix(source: LogSource) -> LogSource:
        offsets = replace(source.streams.offsets, boresight_sigma_rad=float(np.hypot(BORESIGHT_SIGMA_RAD, sigma_rad)))
        streams = replace(source.streams, body_from_camera=mount, mount_stated=True, offsets=offsets)
        return replace(source, streams=streams)

    angles_deg = dict(zip(("yaw_deg", "pitch_deg", "roll_deg"), np.degrees(mount_angles(mount)).tolist(), strict=True))
    say(f"note: the camera is fixed to its vehicle at a pitch of {angles_deg['pitch_deg']:.0f}°, as the photos show")
    config = job.config.model_copy(update={"mount": job.config.mount.model_copy(update=angles_deg)})
    recordings = replace(job.recordings, sources=list(map(fix, job.recordings.sources)))
    return replace(job, config=config, recordings=recordings)
