"""The seven steps map and score a flight without a run folder."""

from unittest import mock

import cv2
import numpy as np
import pyarrow.parquet as pq
import pytest

from epitransfer.pipeline.core.flight import Flight
from epitransfer.pipeline.core.points.reprojection import run_transform
from epitransfer.pipeline.core.workers.work import Work
from epitransfer.pipeline.depth.settings import DepthConfig
from epitransfer.pipeline.depth.step import DepthFolders, OrientedMatches, estimate_flight_depths
from epitransfer.pipeline.fuse.flight_fusion import FusionFolders
from epitransfer.pipeline.fuse.step import FuseInputs, fuse_points
from epitransfer.pipeline.fuse.tile_fusion import FusionLimits
from epitransfer.pipeline.ingest.orientation.view_graph import ViewGraph
from epitransfer.pipeline.ingest.settings import IngestConfig
from epitransfer.pipeline.ingest.step import IngestFolders, IngestInputs, ingest_flight
from epitransfer.pipeline.inputs.images.image_files import image_files
from epitransfer.pipeline.match.settings import MatchConfig
from epitransfer.pipeline.match.step import MatchInputs, match_pairs
from epitransfer.pipeline.pair.settings import PairConfig
from epitransfer.pipeline.pair.step import PairInputs, choose_pairs, order_usable_frames
from epitransfer.pipeline.refine.settings import RefineConfig
from epitransfer.pipeline.refine.step import RefineInputs, RefineOutputs, refine_poses
from epitransfer.pipeline.score.baseline_models import BaselineOptions
from epitransfer.pipeline.score.depth_samples import MatchSampleSource, distinct_values
from epitransfer.pipeline.score.reference import DepthImages, FrameView
from epitransfer.pipeline.score.scoring import ScoringJob
from epitransfer.pipeline.score.settings import ScoreConfig
from epitransfer.pipeline.score.step import DeliveredMap, ScoreInputs, score_map


def write_true_depths(flight, folder):
    files = {}
    for truth in (flight / "truth" / "depth").iterdir():
        files[truth.stem] = str(folder / f"{truth.stem}.png")
        with np.load(truth) as stored:
            depth_m = np.nan_to_num(stored["depth_m"], posinf=0.0)
        cv2.imwrite(files[truth.stem], np.uint16(np.where(depth_m < 200.0, 250.0 * depth_m, 0.0)))
    return DepthImages(files, 250.0, 100.0)


@pytest.mark.costly
def test_the_orientation_is_three_calls_below_its_step(exact_flight, tmp_path):
    files = IngestInputs(str(exact_flight / "photos"), sorted(map(str, (exact_flight / "photos").iterdir()))[:3])
    with mock.patch.object(ViewGraph, "of", side_effect=KeyError), pytest.raises(KeyError) as stop:
        ingest_flight(
            files,
            IngestConfig(photos=files.photo_root),
            IngestFolders(tmp_path / "images", tmp_path / "sweeps"),
            Work(),
        )
    calls = [entry.name for entry in stop.traceback]
    assert calls.index("orient_photos") - calls.index("ingest_flight") <= 3


@pytest.mark.slow
def test_the_steps_alone_give_true_depths(exact_flight, tmp_path):
    work, root = Work(), str(exact_flight / "photos")
    files = IngestInputs(root, sorted(map(str, (exact_flight / "photos").iterdir())))
    ingested = ingest_flight(
        files, IngestConfig(photos=files.photo_root), IngestFolders(tmp_path / "images", tmp_path / "sweeps"), work
    )
    frames = ingested.tables["frames"]
    tables = {"frames": order_usable_frames(frames), "cameras": ingested.tables["cameras"]}
    images = image_files(frames, root, tmp_path / "images", work.cache)

    pairs = choose_pairs(PairInputs(frames, Flight.from_tables(tables), ingested.facts.scene), PairConfig())
    tables["pairs"] = pairs.table
    log = Flight.from_tables(tables, images)

    matches = tmp_path / "matches"
    matched = match_pairs(MatchInputs(frames, log, ingested.facts, pairs.facts), MatchConfig(), matches, work)

    outputs = RefineOutputs(tmp_path / "features", tmp_path / "relative_poses.parquet")
    refined = refine_poses(RefineInputs(frames, log, matches, ingested.facts), RefineConfig(), outputs, work)
    flight = Flight.from_tables(tables | refined.tabulate(frames, tables["cameras"]), images)
    relative = pq.read_table(outputs.relative_poses)

    oriented = OrientedMatches(
        flight, relative, matches, outputs.features, len(frames), pairs.facts, matched.facts, refined.facts
    )
    folders = DepthFolders(tmp_path / "depths", tmp_path / "further")
    depths = estimate_flight_depths(oriented, DepthConfig(), folders, work)

    transform = run_transform("auto", None, ingested.facts)
    to_fuse = FuseInputs(
        flight, relative, folders.depths, folders.further_depths, outputs.features, depths.facts, transform
    )
    fused = FusionFolders(work.scratch, tmp_path / "points", tmp_path / "observations", tmp_path / "ghosts")
    points = fuse_points(to_fuse, FusionLimits(1, 0.0, 100), fused, work)
    assert len(pq.read_table(fused.points)) == sum(tile.rows for tile in points.tiles) > 500

    samples = MatchSampleSource(folders.depths, DepthConfig().methods)
    no_networks = BaselineOptions.resolve((), None, "cpu")
    job = ScoringJob(write_true_depths(exact_flight, tmp_path), samples, 100.0, no_networks, {}, None, None)
    with_depths = sorted(distinct_values(folders.depths, "depths", "frame_id"))
    views = [
        FrameView(name, flight.cameras[name], flight.refined_poses[name], refined.flight.frames[name].covariance)
        for name in with_depths
    ]
    score = score_map(
        ScoreInputs(job, views, DeliveredMap(fused.points, ingested.facts)), ScoreConfig(), tmp_path / "scores", work
    )
    assert score.metrics["methods"]["epitransfer"]["all"]["abs_rel"] < 0.02
    assert not [*tmp_path.rglob("manifest.json")]
