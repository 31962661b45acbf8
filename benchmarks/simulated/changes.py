"""Changes between two flights over one site, after five heaps were added: how much is found, and how much is invented.

usage: python -m benchmarks.simulated.changes WORK [PAIRS OF FLIGHTS]

Log, lens, shutter and matches are simulated, with new errors for each flight. `refine`, `depth`, `fuse` and the
comparison are those of the program. No control points tie the second flight to the first.
"""

from __future__ import annotations

import io
import shutil
import sys
from collections.abc import Mapping
from concurrent.futures import ProcessPoolExecutor
from dataclasses import asdict, dataclass, replace
from functools import partial
from multiprocessing import get_context
from pathlib import Path

import numpy as np
import pyarrow as pa

from epitransfer.pipeline.core.files.digests import digest_file
from epitransfer.pipeline.core.files.tables import read_table, write_table
from epitransfer.pipeline.core.flight import camera_poses_from_table
from epitransfer.pipeline.core.geodesy.enu import LOCAL_WORLD
from epitransfer.pipeline.core.geometry.arrays import Floats
from epitransfer.pipeline.core.geometry.matches import Matches
from epitransfer.pipeline.core.geometry.poses import CameraPose
from epitransfer.pipeline.core.points.geoparquet import PointDataset
from epitransfer.pipeline.core.progress import ProgressReporter
from epitransfer.pipeline.core.workers.executors import SerialExecutor, limit_threads
from epitransfer.pipeline.core.workers.machine import usable_cores
from epitransfer.pipeline.inputs.readers.photos.image_decoding import encode_png
from epitransfer.pipeline.match.pair_matching import matches_table
from epitransfer.pipeline.pair.pairing import flight_distances
from epitransfer.pipeline.products.measuring.changes import compare_surfaces
from epitransfer.pipeline.refine.feature_tracks import PairInliers
from epitransfer.schemas import CAMERAS, CLOCKS, FRAMES, PAIRS, TABLES, TRACKS
from epitransfer.stages.engine.config import resolve_configuration
from epitransfer.stages.engine.registry import CONFIG_MODELS, STAGES
from epitransfer.stages.engine.run_folder import RunFolder
from epitransfer.stages.engine.runner import run_stage
from epitransfer.stages.engine.stage import Context
from tests.support.truth.flight_errors import HEIGHT_M, LENS, TRUE, Redraw, redraw
from tests.support.truth.planted import pose_columns

# Flat heaps 10 m across, in m: where they are and how high.
HEAPS = ((2.0, 2.0, 0.1), (20.0, 14.0, 0.2), (-4.0, 22.0, 0.4), (24.0, 38.0, 0.7), (2.0, 42.0, 1.0))
RADIUS_M, SLOPE_M = 5.0, 0.5
FRAMES_PER_STRIP, MATCHES_PER_PAIR = 7, 1000


@dataclass(frozen=True, slots=True)
class Site:
    """Gentle ground, other for each seed, with the heaps or without."""

    seed: int
    has_heaps: bool

    def height(self, place: Floats) -> Floats:
        """Heights (n,) at places (n, 2)."""
        phase = np.random.default_rng([self.seed, 99]).uniform(0.0, 2.0 * np.pi, 2)
        x, y = place.T
        ground: Floats = 0.02 * x - 0.01 * y + 0.5 * np.sin(x / 11.0 + phase[0]) * np.cos(y / 13.0 + phase[1])
        if self.has_heaps:
            for east, north, height_m in HEAPS:
                distance = np.hypot(x - east, y - north)
                ground += height_m * np.clip((RADIUS_M - distance) / SLOPE_M + 0.5, 0.0, 1.0)
        return ground


def input_tables(drawn: Redraw, photo: Path) -> dict[str, pa.Table]:
    """What `ingest`, `pair` and `match` would find."""
    log, digest = drawn.log, digest_file(photo)
    frames = []
    for name, pose in log.logged_poses.items():
        frames.append(
            {"frame_id": name, "image": photo.name, "image_sha256": digest, "camera_id": "camera",
             "time": log.time_ns[name], "time_source": "gps", "height_datum": "local", "pose_source": "",
             "usable": True, "problem": "", **pose_columns(pose)}
        )  # fmt: skip
    camera = asdict(next(iter(log.cameras.values()))) | {f"sigma_{name}": value for name, value in asdict(LENS).items()}
    del camera["turn_rad"]
    pairs = [
        {"pair_id": pair.pair_id, "ref_frame_id": pair.ref, "src_frame_id": pair.src, "baseline_m": 6.0,
         "view_angle_deg": 0.0, "selected": True, "reason": ""}
        for pair in log.pairs.values()
    ]  # fmt: skip
    matches = [matches_table(found.pair.pair_id, as_matches(found), "track") for found in drawn.matches]
    return {
        "frames": FRAMES.from_rows(frames),
        "cameras": CAMERAS.from_rows([{"camera_id": "camera", "source": "", **camera}]),
        "tracks": TRACKS.empty_table(),
        "clocks": CLOCKS.empty_table(),
        "pairs": PAIRS.from_rows(pairs),
        "matches": pa.concat_tables(matches).combine_chunks(),
    }


def as_matches(found: PairInliers) -> Matches:
    """The matches of a pair, all of them inliers."""
    n = len(found)
    return Matches(found.ref_px, found.src_px, found.covariance_px2, np.ones(n), np.ones(n, np.bool_))


def write_known(tables: Mapping[str, pa.Table], photo: Path, _: object, context: Context) -> str:
    """Stands for a stage whose results are known."""
    for name in context.stage.outputs:
        if name in TABLES:
            folder, table = context.output_path(name), tables.get(name, TABLES[name].empty_table())
            write_table(folder / "part-00000.parquet" if folder.is_dir() else folder, table)
    facts = {"photo_root": str(photo.parent), "world": LOCAL_WORLD, "height_datum": "local", "origin": None}
    for name, value in {**facts, "distances": flight_distances(HEIGHT_M)}.items():
        context.record_fact(name, value)
    return ""


def fly(folder: Path, seed: int, site: Site) -> tuple[PointDataset, Floats]:
    """The points of one flight, and the shift (2,) of its map, m."""
    drawn = redraw(seed, site.height, FRAMES_PER_STRIP, MATCHES_PER_PAIR)
    photo = folder / "photos" / "grey.png"
    photo.parent.mkdir(parents=True)
    photo.write_bytes(encode_png(np.full((TRUE.height, TRUE.width), 120, np.uint8)))
    sections = {name: {} for name in STAGES} | {"ingest": {"photos": str(photo.parent)}}
    configuration = resolve_configuration([("default", sections)], CONFIG_MODELS)
    run, known = RunFolder(folder / "run"), partial(write_known, input_tables(drawn, photo), photo)
    with run.lock():
        for name in ("ingest", "pair", "match", "refine", "depth", "fuse"):
            stage = replace(STAGES[name], run=known) if name in {"ingest", "pair", "match"} else STAGES[name]
            run_stage(stage, run, configuration, SerialExecutor(), ProgressReporter(io.StringIO()))
    found = camera_poses_from_table(read_table(run.output_path("poses"), "poses"))
    shift_m = np.mean([seen_ground(found[name]) - seen_ground(pose) for name, pose in drawn.truth.items()], axis=0)
    return PointDataset(run.output_path("points")), shift_m


def seen_ground(pose: CameraPose) -> Floats:
    """(2,) where a camera's axis meets the ground, about."""
    axis = pose.rotation[:, 2]
    out: Floats = pose.centre[:2] - axis[:2] * HEIGHT_M / axis[2]
    return out


def compare(work: Path, seed: int) -> Floats:
    """Share of the unchanged cells called changed, then of the cells of each heap that were found."""
    folder = work / str(seed)
    shutil.rmtree(folder, ignore_errors=True)
    before, shift_m = fly(folder / "before", 2 * seed, Site(seed, has_heaps=False))
    after, _ = fly(folder / "after", 2 * seed + 1, Site(seed, has_heaps=True))
    changes = compare_surfaces(before, after)
    changed = changes.labels > 0
    rows, columns = np.nonzero(np.isfinite(changes.change_m))
    place = np.stack(
        [changes.west + (columns + 0.5) * changes.cell_m, changes.north - (rows + 0.5) * changes.cell_m], axis=1
    )
    distance = np.linalg.norm(place[:, None] - shift_m - np.array(HEAPS)[:, :2], axis=2)
    # Cells on the edge of a heap have changed in part.
    half = 0.5 * np.sqrt(2.0) * changes.cell_m + 0.5 * SLOPE_M
    shares = [changed[rows, columns][inside].mean() for inside in (distance < RADIUS_M - half).T]
    shutil.rmtree(folder)
    return np.array([changed[rows, columns][(distance > RADIUS_M + half).all(axis=1)].mean(), *shares])


def main(work: Path, flights: int) -> None:
    """Prints the mean shares, and how often a heap was found at all."""
    limit_threads()
    # New processes read the number of threads; forked ones would not.
    with ProcessPoolExecutor(usable_cores(), get_context("spawn")) as pool:
        found = np.array(list(pool.map(partial(compare, work), range(flights))))
    invented, heaps = found[:, 0], found[:, 1:]
    print(
        f"{flights} pairs of flights; called changed of the unchanged cells: {invented.mean():.1%}, "
        f"at most {invented.max():.1%}"
    )
    for (_, _, height_m), share in zip(HEAPS, heaps.T, strict=True):
        print(
            f"heap of {height_m:.1f} m: {share.mean():.0%} of its cells found; "
            f"found at all in {np.mean(share > 0.0):.0%} of the pairs"
        )


if __name__ == "__main__":
    main(Path(sys.argv[1]), int(sys.argv[2]) if len(sys.argv) > 2 else 200)
