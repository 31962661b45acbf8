"""Finds attitudes that the camera did not measure."""

from __future__ import annotations

from collections.abc import Sequence
from dataclasses import replace

import numpy as np

from epitransfer.pipeline.core.errors import MissingInformationError
from epitransfer.pipeline.core.geodesy.enu import M_PER_DEG
from epitransfer.pipeline.core.geometry.arrays import Floats
from epitransfer.pipeline.inputs.readers.photos.photo_records import PhotoRecord

# A drone may fly sideways and hold its heading. So without headings in the tags, more photos must have the same values.
_FEWEST_WITH_HEADING, _FEWEST_WITHOUT_HEADING = 3, 8
# A smaller turn may be a drone that really holds its heading.
_LEAST_TURN_DEG = 20.0
# Shorter steps between photos have no clear direction.
_LEAST_STEP_M = 3.0
_CONSTANT = "the gimbal attitude is the same in all photos"
_HINT = "Add the flight log: --set ingest.logs=FILE"


def drop_unmeasured_attitudes(records: Sequence[PhotoRecord]) -> list[PhotoRecord]:
    """Removes the attitudes of photos whose camera wrote one constant attitude while the drone turned."""
    out = list(records)
    cameras: dict[tuple[str, str], list[int]] = {}
    for row, record in enumerate(records):
        if record.attitude is not None and not record.image_problem:
            cameras.setdefault((record.make, record.model), []).append(row)
    for rows in cameras.values():
        angles = {(a.yaw_deg, a.pitch_deg, a.roll_deg) for row in rows if (a := records[row].attitude)}
        if len(angles) > 1:
            continue
        yaw, pitch, roll = angles.pop()
        headings = np.array([found for row in rows if (found := records[row].aircraft_yaw_deg) is not None])
        # Tags that are all 0 were not measured either.
        known, zero = bool(np.any(headings)), yaw == pitch == roll == 0.0
        directions = headings if known else _courses_deg([records[row] for row in rows])
        # A camera with zeros looks north, so the drone should head north too.
        off_deg = np.abs((directions - (0.0 if zero and known else directions[:1]) + 180.0) % 360.0 - 180.0).max(
            initial=0.0
        )
        fewest = _FEWEST_WITH_HEADING if known or zero else _FEWEST_WITHOUT_HEADING
        if len(rows) < fewest or off_deg < _LEAST_TURN_DEG:
            continue
        reason = (
            f"{_CONSTANT} (yaw {yaw:.2f}, pitch {pitch:.2f}, roll {roll:.2f} deg), but the drone's direction differs "
            f"by up to {off_deg:.0f} deg: the attitude was not measured"
        )
        for row in rows:
            out[row] = replace(records[row], attitude=None, constant_attitude=reason, pose_problem=f"{reason}. {_HINT}")
    return out


def check_attitudes_known(records: Sequence[PhotoRecord]) -> None:
    """Raises an error if no photo is usable because the attitudes were not measured."""
    dropped = [record for record in records if record.constant_attitude]
    if dropped and all(record.problem for record in records):
        raise MissingInformationError(
            "E-ATTITUDE-01",
            "the attitudes of the photos are unknown",
            where=dropped[0].location,
            found=dropped[0].constant_attitude,
            expected="gimbal angles in the photos, a flight log, or overlapping photos of several flight lines",
            hint=_HINT,
        )


def _courses_deg(records: Sequence[PhotoRecord]) -> Floats:
    """Directions of the steps between photos, in order of time, clockwise from north."""
    timed = sorted((r for r in records if r.position), key=lambda r: (r.time is None, r.time or 0, r.frame_id))
    places = np.array([(r.position.longitude_deg, r.position.latitude_deg) for r in timed if r.position]).reshape(-1, 2)
    steps = np.diff(places, axis=0) * M_PER_DEG
    if len(steps):
        steps[:, 0] *= np.cos(np.radians(places[0, 1]))
    steps = steps[np.linalg.norm(steps, axis=1) >= _LEAST_STEP_M]
    return np.degrees(np.arctan2(steps[:, 0], steps[:, 1]))
