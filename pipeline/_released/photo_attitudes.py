"""The released interface for photos without attitudes. Runs use `constant_attitudes` and `pipeline.orientation`."""

from __future__ import annotations

from collections.abc import Callable, Sequence
from dataclasses import replace

import numpy as np

from pipeline._released.orientation import Reconstruction
from pipeline._released.work import orient_frames
from pipeline.engine.stage import Context
from pipeline.flight import Flight
from pipeline.geometry.arrays import Floats
from pipeline.georeferencing._located_photos import admit_without_attitude
from pipeline.georeferencing.ingest_tables import IngestTables
from pipeline.orientation.log_checks import SOURCE
from pipeline.orientation.model import orient_photos
from pipeline.orientation.view_graph import split_parts
from pipeline.readers.photos.dji_tags import PhotoAttitude
from pipeline.readers.photos.photo_records import PhotoRecord

_NEIGHBOURS = 8


def find_missing_attitudes(
    context: Context, records: Sequence[PhotoRecord], build: Callable[[Sequence[PhotoRecord]], IngestTables], root: str
) -> list[PhotoRecord]:
    """Gives photos their attitudes if none of them has one; others stay as they are.

    Raises an error if the photos match, but their positions do not determine the attitudes.
    """
    out = list(records)
    if any(record.attitude for record in records):
        return out
    found, problems = build(admit_without_attitude(records)), [record.pose_problem for record in records]
    oriented = orient_frames(context, found.frames, found.cameras, root, found.origin, problems)
    for k, row in enumerate(oriented.tables["frames"].to_pylist()):
        if row["usable"]:
            angles, sigmas, own = (
                (row[f"{part}yaw_deg"], row[f"{part}pitch_deg"], row[f"{part}roll_deg"])
                for part in ("", "sigma_", "own_sigma_")
            )
            attitude = PhotoAttitude(*angles, SOURCE, sigmas_deg=sigmas, own_sigmas_deg=own)
            out[k] = replace(records[k], attitude=attitude, pose_problem="")
    return out


def reconstruct(context: Context, flight: Flight, names: Sequence[str]) -> list[Reconstruction]:
    """Matches neighbouring photos, given in order of time, and reconstructs their poses by connected group."""
    found = orient_photos(context, flight.subset(names)).result
    poses = found.flight.start_poses().values()
    centres, rotations = np.array([pose.centre for pose in poses]), np.array([pose.rotation for pose in poses])
    parts = split_parts([one.link for one in found.links], len(names))
    return [Reconstruction(rows, centres[rows], rotations[rows]) for rows, _ in parts]


def neighbours(centres: Floats) -> list[tuple[int, int]]:
    """Pairs of photos that may overlap, from their positions (n, 3) in order of time."""
    pairs = {(k, k + 1) for k in range(len(centres) - 1)}
    for row, centre in enumerate(centres):
        near = np.argsort(np.linalg.norm(centres - centre, axis=1), kind="stable")[: _NEIGHBOURS + 1].tolist()
        pairs.update((min(row, other), max(row, other)) for other in near if other != row)
    return sorted(pairs)
