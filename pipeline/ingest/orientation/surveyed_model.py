"""A model in the frame of a survey: control points place it, or known lengths give it a size."""

from __future__ import annotations

from collections.abc import Mapping
from dataclasses import dataclass, replace

import numpy as np

from epitransfer.pipeline.core.flight import FirstPose
from epitransfer.pipeline.core.geodesy.enu import EnuFrame
from epitransfer.pipeline.core.geometry.arrays import Floats
from epitransfer.pipeline.ingest.georeferencing.logged_flight import Frame
from epitransfer.pipeline.ingest.orientation.model import Orientation
from epitransfer.pipeline.ingest.orientation.parts import move_pose
from epitransfer.pipeline.ingest.orientation.placement import Similarity
from epitransfer.pipeline.ingest.orientation.view_graph import label_parts


@dataclass(frozen=True, slots=True)
class SurveyedModel:
    """The largest part of a model, and where a survey puts it."""

    model: Mapping[str, FirstPose]  # In its own frame
    survey_from_model: Similarity
    origin: EnuFrame | None  # None for a local frame
    height_datum: str
    noise_m: Floats  # (3,) the error of the place of the whole model

    def move_pose(self, name: str) -> FirstPose:
        """The initial pose of a frame of the model, which replaces all that was logged."""
        return replace(move_pose(self.model[name], self.survey_from_model), replaced=(True, True, True))

    def move_frame(self, frame: Frame) -> Frame:
        """One that the model lacks is not usable."""
        frame = replace(frame, geoid_m=None, height_datum=self.height_datum)
        if frame.frame_id not in self.model:
            frame = replace(frame, centre_m=np.full(3, np.nan), geodetic=np.full(3, np.nan))
            return frame.leave_out("it is not joined to the largest part of the photos") if frame.usable else frame
        pose = self.move_pose(frame.frame_id)
        own_m = self.survey_from_model.scale * frame.own_sigmas[:3]
        return replace(
            frame.with_centre(pose.centre, self.origin).with_rotation(pose.rotation, self.origin),
            sigmas=np.append(np.hypot(own_m, self.noise_m), frame.sigmas[3:]),
            own_sigmas=np.append(own_m, frame.own_sigmas[3:]),
        )


def select_largest_part(found: Orientation) -> dict[str, FirstPose]:
    """The initial poses of the largest connected part, by frame. No similarity places two parts."""
    names = list(found.flight.logged_poses)
    part_of = dict(zip(names, label_parts((one.link for one in found.links), len(names)).tolist(), strict=True))
    first = found.flight.first_poses
    largest = np.argmax(np.bincount([part_of[name] for name in first]))
    return {name: pose for name, pose in first.items() if part_of[name] == largest}
