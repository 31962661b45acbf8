"""The coordinate frames of a bag, connected by fixed and moving transforms."""

from __future__ import annotations

from collections import defaultdict, deque
from collections.abc import Iterable
from dataclasses import dataclass

import numpy as np

from epitransfer.pipeline.core.geometry.arrays import Floats
from epitransfer.pipeline.core.geometry.rotations import quaternion_from_rotation, rotation_from_quaternion
from epitransfer.pipeline.inputs.readers.flight_log import FixedTransform, LocalPoseStream, Nanoseconds
from epitransfer.pipeline.inputs.readers.interpolation import find_brackets, interpolate, rotations_at

# The frame of the vehicle (REP 105).
BODY_FRAME = "base_link"

Edge = FixedTransform | LocalPoseStream


@dataclass(frozen=True, slots=True)
class FrameChain:
    """The transforms from one frame to another."""

    steps: tuple[tuple[Edge, bool], ...] = ()  # Each with whether it is passed from its parent to its child

    @property
    def moving(self) -> list[LocalPoseStream]:
        """The transforms that change."""
        return [edge for edge, _ in self.steps if isinstance(edge, LocalPoseStream)]

    def poses_at(self, at_ns: Nanoseconds) -> tuple[Floats, Floats]:
        """Rotations (k, 3, 3) and origins (k, 3) m of the last frame in the first; NaN where unknown."""
        rotation, origin_m = np.eye(3)[None], np.zeros((1, 3, 1))
        for edge, downwards in self.steps:
            if isinstance(edge, FixedTransform):
                turn, move_m = rotation_from_quaternion(edge.q_wxyz), np.asarray(edge.translation_m, np.float64)
            else:
                turn, move_m = rotations_at(edge, at_ns), interpolate(edge.position_m, find_brackets(edge, at_ns))
            if downwards:
                rotation, origin_m = rotation @ turn, origin_m + rotation @ move_m[..., None]
            else:
                rotation = rotation @ np.swapaxes(turn, -1, -2)
                origin_m = origin_m - rotation @ move_m[..., None]
        return np.broadcast_to(rotation, (len(at_ns), 3, 3)), np.broadcast_to(origin_m[..., 0], (len(at_ns), 3))


def find_chain(edges: Iterable[Edge], first: str, last: str) -> FrameChain | None:
    """The shortest chain between two frames, None without one; a later edge replaces one between the same frames."""
    neighbours: dict[str, dict[str, Edge]] = defaultdict(dict)
    for edge in edges:
        neighbours[edge.parent][edge.child] = neighbours[edge.child][edge.parent] = edge
    towards_last, waiting = {last: last}, deque([last])
    while waiting and first not in towards_last:
        at = waiting.popleft()
        fresh = [frame for frame in neighbours[at] if frame not in towards_last]
        towards_last |= dict.fromkeys(fresh, at)
        waiting += fresh
    if first not in towards_last:
        return None
    steps, at = [], first
    while at != last:
        edge = neighbours[at][towards_last[at]]
        steps.append((edge, edge.parent == at))
        at = towards_last[at]
    return FrameChain(tuple(steps))


def transform_between(transforms: Iterable[FixedTransform], parent: str, child: str) -> tuple[Floats, Floats] | None:
    """The fixed transform between two coordinate frames; None when nothing connects them.

    Returns the (3,) origin of the child in the parent, m, and (4,) parent_from_child, w first.
    """
    chain = find_chain(transforms, parent, child)
    if chain is None:
        return None
    rotation, origin_m = chain.poses_at(np.zeros(1, np.int64))
    return origin_m[0].copy(), quaternion_from_rotation(rotation[0])
