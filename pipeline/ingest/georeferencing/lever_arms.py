"""Carries the position of an antenna or a body to the camera. What is unknown of the way becomes a sigma."""

from __future__ import annotations

import math
from collections.abc import Sequence
from dataclasses import replace
from typing import Any, Literal

import numpy as np

from epitransfer.pipeline.core.geodesy.enu import EnuFrame
from epitransfer.pipeline.core.geometry.arrays import Floats
from epitransfer.pipeline.core.geometry.poses import LEVER_SIGMA_M
from epitransfer.pipeline.core.geometry.rotations import ENU_FROM_NED, FRD_FROM_RDF, enu_from_cam, ned_from_frd
from epitransfer.pipeline.ingest.georeferencing.log_streams import LogStreams
from epitransfer.pipeline.ingest.georeferencing.offers import HEIGHTS, Offer
from epitransfer.pipeline.inputs.readers.photos.photo_records import PhotoRecord

PositionsOf = Literal["auto", "antenna", "camera"]

# Sigmas on each axis: of a lever arm that a tape has measured, and of the place of an antenna on a body.
_MEASURED_SIGMA_M, _ANTENNA_SIGMA_M = 0.02, 0.15
# A drone leans by about this in flight.
_LEAN_RAD = 0.15
_STATE_ARM = "the lever arm is unknown. State it from the {} to the camera in ingest.mount.lever_arm_m"
_NO_PARAMETERS = (
    "the log lacks the parameters of the antenna, so ingest.mount.lever_arm_m counts from the antenna. "
    "The autopilot's own .BIN or .ulg has them"
)
_NO_HEADING = "no source has the heading, so only the vertical part of the lever arm is used. Add the autopilot's log"
_DJI_EVENTS = (
    "programs for DJI write events at the camera, so no lever arm is added. Confirm: --set ingest.positions_of=camera"
)
_LISTED = (
    "a list is taken to be of the camera, so the lever arm is not added. Set ingest.positions_of to camera or antenna"
)


def carry_to_camera(photo: PhotoRecord, offer: Offer, others: Sequence[Offer], positions_of: PositionsOf) -> Offer:
    """The offer with the place of the camera. The `others` may know the lever arm, or the attitude that it needs."""
    place = offer.place
    if offer.log is None or place is None or place.position is None:
        return offer
    arm_m, sigma_m, doubt = _find_lever_arm(photo, offer, offer.log, others, positions_of)
    if arm_m.any():
        here = EnuFrame(place.position.latitude_deg, place.position.longitude_deg, 0.0)
        latitude, longitude, _ = map(float, here.geodetic_from_enu(arm_m))
        known = {name: getattr(place, name) for name in HEIGHTS if getattr(place, name) is not None}
        heights: dict[str, Any] = {name: height_m + float(arm_m[2]) for name, height_m in known.items()}
        position = replace(place.position, latitude_deg=latitude, longitude_deg=longitude)
        place = replace(place, position=position, **heights)
    return replace(offer, place=place, lever_sigma_m=sigma_m, lever_doubt=doubt)


def _find_lever_arm(
    photo: PhotoRecord, offer: Offer, log: LogStreams, others: Sequence[Offer], positions_of: PositionsOf
) -> tuple[Floats, float, str]:
    """The way (3,) to the camera in ENU, its sigma on each axis, and what is doubtful."""
    is_open = offer.is_processed and positions_of == "auto"
    subject = positions_of if offer.is_processed and not is_open else offer.subject
    stated_m, none_m = log.lever_arm_m, np.zeros(3)
    marked_m = next((one.lever_arm_m for one in others if one.lever_arm_m), ())
    receiver = log.chosen.receiver if log.chosen else None

    if subject == "camera" and is_open and stated_m.any() and all(one.subject == "camera" for one in others):
        return none_m, math.hypot(*stated_m) / 2.0, _LISTED
    if subject == "camera":
        return none_m, _MEASURED_SIGMA_M if log.moving_arm else 0.0, ""
    if is_open and marked_m and log.events:
        return none_m, math.hypot(*marked_m) / 2.0, _DJI_EVENTS
    if stated_m.any():
        arm_m, sigma_m, doubt = _turn_lever_arm(photo, log, [offer, *others])
        if receiver and not receiver.is_antenna_logged:
            return arm_m, math.hypot(sigma_m, _ANTENNA_SIGMA_M), _NO_PARAMETERS
        return arm_m, math.hypot(sigma_m, _MEASURED_SIGMA_M), doubt
    if subject == "antenna" and marked_m:
        return np.array(marked_m), 0.0, ""
    if subject == "antenna" or (receiver and not any(receiver.antenna_m)):
        return none_m, math.hypot(LEVER_SIGMA_M, _ANTENNA_SIGMA_M), _STATE_ARM.format("antenna")
    # The sigmas of a consumer drone include its lever arm.
    return none_m, LEVER_SIGMA_M if offer.delay_sigmas_s else 0.0, _STATE_ARM.format("origin of the body")


def _turn_lever_arm(photo: PhotoRecord, log: LogStreams, offers: Sequence[Offer]) -> tuple[Floats, float, str]:
    """As `_find_lever_arm`, by the best attitude of the body that is known."""
    arm_m = log.lever_arm_m
    for offer in offers:
        if offer.enu_from_body is not None:
            return offer.enu_from_body @ arm_m, 0.0, ""
    lean_m = _LEAN_RAD * math.hypot(*arm_m)
    yaw_deg = photo.aircraft_yaw_deg
    if camera := next((one.attitude for one in offers if one.attitude), None):
        rotation = enu_from_cam(*np.radians((camera.yaw_deg, camera.pitch_deg, camera.roll_deg)))
        if log.body_from_camera is not None:
            return rotation @ FRD_FROM_RDF.T @ log.body_from_camera.T @ arm_m, 0.0, ""
        if yaw_deg is None:
            # The right of the image is that of the body.
            yaw_deg = math.degrees(math.atan2(-rotation[1, 0], rotation[0, 0]))
    if yaw_deg is None:
        level_m = math.hypot(*arm_m[:2])
        return np.array([0.0, 0.0, -arm_m[2]]), math.hypot(lean_m, level_m / math.sqrt(2.0)), _NO_HEADING
    return ENU_FROM_NED @ ned_from_frd(math.radians(yaw_deg), 0.0, 0.0) @ arm_m, lean_m, ""
