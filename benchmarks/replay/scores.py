"""Maps one case again, and compares it with its truth."""

from __future__ import annotations

import hashlib
import shutil
import statistics
import time
from collections.abc import Mapping
from dataclasses import replace
from pathlib import Path
from typing import Any
from unittest import mock

import numpy as np
import pyarrow.parquet as pq
from filelock import FileLock

from benchmarks.replay.cases import damage_log, select_photos
from benchmarks.replay.photo_sets import TruePoses, open_set
from benchmarks.rules.suite import run_command
from epitransfer.pipeline.core.facts import require
from epitransfer.pipeline.core.files.tables import count_rows
from epitransfer.pipeline.core.flight import camera_poses_from_table
from epitransfer.pipeline.core.geometry.arrays import Floats
from epitransfer.pipeline.core.geometry.poses import CameraPose
from epitransfer.pipeline.core.geometry.robust_fit import best_rotation
from epitransfer.pipeline.core.workers.work import Work
from epitransfer.pipeline.depth.estimation import label_parts
from epitransfer.pipeline.ingest import step as ingest
from epitransfer.pipeline.ingest.georeferencing.logged_flight import LoggedFlight
from epitransfer.pipeline.ingest.orientation.options import ALL_RULES, OrientationOptions
from epitransfer.pipeline.ingest.orientation.revision import OrientedFlight, reconstruct
from epitransfer.pipeline.ingest.orientation.view_graph import ViewGraph
from epitransfer.pipeline.ingest.recordings import Recordings, read_recordings
from epitransfer.pipeline.quality.verdict import Verdict
from epitransfer.stages.engine.run_folder import RunFolder
from epitransfer.stages.engine.stage import Context

# A photo is joined wrongly if it is off by this share of the scene's distance, or its optical axis by this angle.
_WRONG_SHARE, _WRONG_DEG = 0.15, 10.0
_INGEST_TABLES = ("frames", "cameras", "first_poses", "first_cameras", "overlaps", "tie_matches", "tie_points")


def _map_case(case: str, out: Path, run: Path, options: OrientationOptions) -> dict[str, float]:
    """Runs a case up to its points, on the features and matches that its set keeps; returns its cost."""
    name, *words = case.split(",")
    inputs, _ = open_set(name, out)
    cache = out / name / "cache"
    (cache / "matches").mkdir(parents=True, exist_ok=True)

    def read_some(*arguments: Any) -> Recordings:
        recordings = read_recordings(*arguments)
        return replace(recordings, photos=recordings.photos[select_photos(words)])

    def reconstruct_damaged(work: Work, log: LoggedFlight, options: OrientationOptions) -> OrientedFlight:
        return reconstruct(work, damage_log(words, log), options)

    shutil.rmtree(run, ignore_errors=True)
    files = len(list(cache.rglob("*")))
    start_s = time.process_time()
    with (
        mock.patch.multiple(ingest, read_recordings=read_some, reconstruct=reconstruct_damaged),
        mock.patch.object(Context, "cache", cache),
        mock.patch.object(ViewGraph, "_kept", cache / "matches"),
    ):
        run_command(["run", *inputs, "--out", run, "--to", "fuse"], Path(f"{run}.log"), ingest=options)
    return {"CPU s": time.process_time() - start_s, "new files": len(list(cache.rglob("*"))) - files}


def _find_truth(case: str, out: Path, runs: Path) -> TruePoses | None:
    """If none is known, it is the map of the untouched set, which then has none itself."""
    name = case.partition(",")[0]
    untouched = name.partition("-")[0]
    if (known := open_set(name, out)[1]) or case == untouched:
        return known
    with FileLock(runs / f"{untouched}.lock"):
        if not RunFolder(runs / untouched).facts.fuse:
            _map_case(untouched, out, runs / untouched, ALL_RULES)
        facts = RunFolder(runs / untouched).facts
        poses = _read_largest_part(runs / untouched)
    return TruePoses.of(poses, require(facts.depth.distance_m), is_metric=facts.ingest.has_unit)


def replay_case(case: str, out: Path, runs: Path, options: OrientationOptions = ALL_RULES) -> dict[str, float]:
    """The figures of the finished map of a case, which stays in `runs`; `out` keeps the sets."""
    runs.mkdir(parents=True, exist_ok=True)
    with FileLock(runs / f"{case}.lock"):
        cost = _map_case(case, out, runs / case, options)
    return cost | score_map(runs / case, _find_truth(case, out, runs))


def digest_ingest(run: Path) -> str:
    """Names the values in the tables of `ingest`; empty if it has refused the photos."""
    digest = hashlib.sha256()
    files = [run / f"{name}.parquet" for name in _INGEST_TABLES]
    if not all(file.exists() for file in files):
        return ""
    for file in files:
        digest.update(repr(pq.read_table(file).to_pydict()).encode())
    return digest.hexdigest()


def _read_largest_part(run: Path) -> dict[str, CameraPose]:
    """The refined poses of the mapped photos that the adjustment has joined."""
    counts = count_rows(run / "depths", ("pair_id", "method", "kept"))
    pairs = pq.read_table(run / "pairs.parquet").to_pylist()
    kept = {(row["ref_frame_id"], row["src_frame_id"]): counts[row["pair_id"], "epitransfer", True] for row in pairs}
    part_of = label_parts(kept, RunFolder(run).facts.refine.joints)
    largest = statistics.mode(part_of.values() or [0])
    poses = camera_poses_from_table(pq.read_table(run / "poses.parquet"))
    return {name: poses[name] for name, part in part_of.items() if part == largest}


def score_map(run: Path, truth: TruePoses | None) -> dict[str, float]:
    """The verdict, the size of the largest part, its wrong photos, and their error after a similarity."""
    folder = RunFolder(run)
    if folder.judgement is None:
        return {"part": 0, "wrong": 0, "refused": 1}
    poses = _read_largest_part(run)
    figures = {"part": len(poses), "wrong": 0.0, "verdict": list(Verdict).index(folder.judgement.verdict)}
    if truth is None:
        return figures
    known = {name: pose for name, pose in poses.items() if name in truth.centres}
    figures["no truth"] = len(poses) - len(known)
    if len(known) < 3:
        return figures
    scale, shares, angles_deg = measure_errors(known, truth)
    is_wrong = (shares > _WRONG_SHARE) | (angles_deg > _WRONG_DEG)
    figures["wrong"] = int(np.count_nonzero(is_wrong))
    figures["error %"] = 100.0 * float(np.sqrt(np.mean(np.minimum(shares, _WRONG_SHARE) ** 2)))
    if truth.is_metric and folder.facts.ingest.has_unit:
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
