"""Orients one case again, and compares it with its truth."""

from __future__ import annotations

import time
from collections.abc import Mapping
from contextlib import suppress
from pathlib import Path
from tempfile import TemporaryDirectory

import numpy as np

from benchmarks.replay.cases import edit_set
from benchmarks.replay.photo_sets import KeptSet, TruePoses, open_set
from pipeline.engine.errors import MissingInformationError
from pipeline.engine.work import Work
from pipeline.flight import camera_poses_from_table
from pipeline.geometry.arrays import Floats
from pipeline.geometry.groups import label_components
from pipeline.geometry.poses import CameraPose
from pipeline.geometry.robust_fit import best_rotation
from pipeline.images.image_files import image_files
from pipeline.orientation.options import ALL_RULES, OrientationOptions
from pipeline.orientation.oriented_tables import OrientedTables, orient_tables

# A photo is joined wrongly if it is off by this share of the scene's distance, or its optical axis by this angle.
_WRONG_SHARE, _WRONG_DEG = 0.15, 10.0


class _KeptWork(Work):
    """Work on the features and matches that a set keeps."""

    def __init__(self, kept: KeptSet, scratch: Path) -> None:
        super().__init__(scratch=scratch)
        self._kept = kept
        (matches := kept.home / "matches").mkdir(exist_ok=True)
        (scratch / "links").symlink_to(matches)

    @property
    def cache(self) -> Path:
        return self._kept.cache

    def count_files(self) -> int:
        return sum(1 for folder in (self.cache / "features", self._kept.home / "matches") for _ in folder.rglob("*"))


def orient_case(
    case: str, out: Path, options: OrientationOptions = ALL_RULES
) -> tuple[OrientedTables | None, TruePoses, dict[str, float]]:
    """The tables, or None if the case is refused; its truth; and its time, unless it had to read pixels."""
    name, *words = case.split(",")
    whole, truth = open_set(name, out)
    kept = edit_set(whole, words)
    with TemporaryDirectory(dir=kept.home) as scratch:
        work, found = _KeptWork(kept, Path(scratch)), None
        images = image_files(kept.frames, kept.photo_root, kept.home / "images", kept.cache)
        files, start = work.count_files(), time.process_time()
        arguments = kept.frames, kept.cameras, images, kept.origin, kept.problems, options, kept.source
        with suppress(MissingInformationError):
            found = orient_tables(work, *arguments, tags=kept.tags)
        cost = {"CPU s": time.process_time() - start, "new files": work.count_files() - files}
    return found, truth, cost


def replay_case(case: str, out: Path, options: OrientationOptions = ALL_RULES) -> dict[str, float]:
    """The figures of a case."""
    found, truth, cost = orient_case(case, out, options)
    return cost | (score_tables(found, truth) if found else {"part": 0, "wrong": 0, "refused": 1})


def find_largest_part(found: OrientedTables) -> dict[str, CameraPose]:
    """The start poses of the photos that overlaps connect."""
    frames = found.tables["frames"]
    poses = camera_poses_from_table(found.tables["first_poses"]) or camera_poses_from_table(
        frames.filter(frames["usable"])
    )
    overlaps = found.tables["overlaps"].to_pydict()
    names, ends = np.unique([overlaps["frame_id"], overlaps["other_frame_id"]], return_inverse=True)
    if not len(names):
        return {}
    part = label_components(ends.reshape(2, -1).T, len(names))
    return {name: poses[name] for name in names[part == np.argmax(np.bincount(part))].tolist() if name in poses}


def score_tables(found: OrientedTables, truth: TruePoses) -> dict[str, float]:
    """The size of the largest part, its wrong photos, and the error of the others after a similarity."""
    poses = find_largest_part(found)
    known = {name: pose for name, pose in poses.items() if name in truth.centres}
    figures: dict[str, float] = {"part": len(poses), "no truth": len(poses) - len(known), "wrong": 0}
    if len(known) < 3:
        return figures
    scale, shares, angles_deg = measure_errors(known, truth)
    is_wrong = (shares > _WRONG_SHARE) | (angles_deg > _WRONG_DEG)
    figures["wrong"] = int(np.count_nonzero(is_wrong))
    figures["error %"] = 100.0 * float(np.sqrt(np.mean(np.minimum(shares, _WRONG_SHARE) ** 2)))
    if truth.is_metric and found.facts.get("world") != "local":
        figures["scale %"] = 100.0 * (1.0 / scale - 1.0)
    return figures


def measure_errors(poses: Mapping[str, CameraPose], truth: TruePoses) -> tuple[float, Floats, Floats]:
    """The scale to the truth; the errors (n,) of the centres as shares of the distance, and of the axes in degrees."""
    ours = np.array([pose.centre for pose in poses.values()])
    theirs = np.array([truth.centres[name] for name in poses])
    axes = np.array([pose.rotation[:, 2] for pose in poses.values()])
    true_axes = np.array([truth.axes[name] for name in poses])
    rows = np.arange(len(ours))
    for _ in range(4):
        one, other = ours - ours[rows].mean(axis=0), theirs - theirs[rows].mean(axis=0)
        scale = float(np.linalg.norm(other[rows]) / np.linalg.norm(one[rows]))
        # The axes decide the turn about a single strip.
        weight = 0.1 * truth.distance
        turn = best_rotation(
            np.vstack([scale * one[rows], weight * axes[rows]]), np.vstack([other[rows], weight * true_axes[rows]])
        )
        shares = np.linalg.norm(scale * one @ turn.T - other, axis=1) / truth.distance
        rows = np.flatnonzero(shares <= max(3.0 * np.median(shares), 0.5 * _WRONG_SHARE))
    cosines = np.sum(axes @ turn.T * true_axes, axis=1)
    return scale, shares, np.degrees(np.arccos(cosines.clip(-1.0, 1.0)))
