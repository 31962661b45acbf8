"""Hand-eye calibration: the adjustment corrects the mount and the delay of a camera that is fixed to a tracked body."""

from __future__ import annotations

from collections.abc import Sequence
from dataclasses import replace

import numpy as np

from epitransfer.pipeline.core.facts import RigidMount
from epitransfer.pipeline.core.flight import Flight
from epitransfer.pipeline.core.geometry.rotations import (
    FRD_FROM_RDF,
    mount_angles,
    ned_from_frd,
    rotation_from_vector,
)
from epitransfer.pipeline.core.geometry.significance import SYSTEMATIC_SIGMAS
from epitransfer.pipeline.core.progress import format_length
from epitransfer.pipeline.refine.flight.refined_flight import EstimatedParameter
from epitransfer.pipeline.refine.flight.systematic_errors import BORESIGHT, CLOCK, LEVER

# The motion shows a value if its sigma falls below this share of the prior.
_SHOWN_SHARE = 0.2


def with_rigid_mount(log: Flight, mount: RigidMount) -> Flight:
    """The flight with the axes of the body and its turn rate at each pose."""
    cam_from_body = (ned_from_frd(*np.radians(mount.angles_deg)) @ FRD_FROM_RDF).T
    poses = {
        name: replace(pose, body_axes=pose.rotation @ cam_from_body, turn_rad_s=pose.rotation @ log.turn_rad_s[name])
        for name, pose in log.logged_poses.items()
    }
    return replace(log, logged_poses=poses)


def describe_mount(mount: RigidMount | None, parameters: Sequence[EstimatedParameter]) -> list[str]:
    """Warnings with the estimates as settings, and with what the motion does not show."""
    if mount is None:
        return []
    found, texts = {one.name: one for one in parameters}, []
    if found.keys() >= {*BORESIGHT}:
        turn = rotation_from_vector(np.array([found[name].value for name in reversed(BORESIGHT)]))
        angles_rad = mount_angles(turn @ ned_from_frd(*np.radians(mount.angles_deg)))
        lever_m = np.add(mount.lever_arm_m, [found[name].value if name in found else 0.0 for name in LEVER])
        angles = "yaw_deg={:.1f}, pitch_deg={:.1f}, roll_deg={:.1f}".format(*np.degrees(angles_rad))
        lever = "lever_arm_m=[{:.3f}, {:.3f}, {:.3f}]".format(*lever_m)
        texts.append(f"the mount of the camera is estimated: --set 'ingest.mount={{{angles}, {lever}}}'")
    unseen = [
        f"{name.split('_')[1]} ± {format_length(found[name].sigma)}"
        for name in LEVER
        if name in found and found[name].sigma > _SHOWN_SHARE * found[name].prior_sigma
    ]
    if unseen:
        texts.append(
            f"the motion hardly shows the lever arm ({', '.join(unseen)}), so the map may be shifted by as much. "
            "The sigmas include that. Measure it before you set it"
        )
    if (clock := found.get(CLOCK)) and abs(clock.value) > SYSTEMATIC_SIGMAS * clock.sigma:
        setting = f"ingest.clock_offset_s={mount.delay_s + clock.value:.3f}"
        texts.append(f"the delay of the images is estimated to ± {clock.sigma:.1g} s: --set {setting}")
    return texts
