"""How far matches are from the truth: every matcher, on a lawn, tree crowns, facades and roofs of the lawn flight.

usage: python -m benchmarks.simulated.match_errors EXAMPLE

Runs the stage `match` on a few photos. Networks need weights (`epitransfer models fetch`, or $EPITRANSFER_WEIGHTS).
"""

from __future__ import annotations

import json
import shutil
import subprocess
import sys
import tempfile
from collections.abc import Iterator
from pathlib import Path

import numpy as np

from epitransfer.pipeline.core.files.tables import read_table
from epitransfer.pipeline.core.flight import Flight, numpy_columns, split_by_pair
from epitransfer.pipeline.core.geometry.arrays import AnyArray, Floats
from epitransfer.pipeline.core.geometry.cameras import Camera
from epitransfer.pipeline.example.site import GROUND, enu_from_flight_axes
from epitransfer.pipeline.example.solids import TOP
from tests.support.scenes.lawn import HALL_INDEX, LAWN_M, Crown, lawn_site, write_lawn
from tests.support.truth.flight_truth import FlightTruth, reprojection_errors

MATCHERS = ("track", "sift", "xfeat", "raft", "dis")
SURFACES = ("lawn", "trees", "facade", "roof", "other")
PHOTOS, RAFT_PX = 5, 800


def run_matcher(example: Path, work: Path, matcher: str) -> Path:
    """Matches some photos of the lawn flight; returns the run folder."""
    photos = work / "photos"
    if not photos.exists():
        photos.mkdir()
        for photo in sorted((example / "lawn" / "photos").iterdir())[:PHOTOS]:
            shutil.copy(photo, photos)
    run = work / matcher
    settings = [f"match.matcher={matcher}", "ingest.height_datum=navd88", "ingest.geoid=-33.0"]
    settings += [f"match.max_image_px={RAFT_PX}"] if matcher == "raft" else []
    command = [str(Path(sys.executable).with_name("epitransfer")), "run", "--photos", str(photos), "--out", str(run)]
    command += ["--to", "match", *(part for setting in settings for part in ("--set", setting))]
    done = subprocess.run(command, capture_output=True, text=True, check=False)
    if done.returncode:
        raise RuntimeError(done.stderr[-500:])
    return run


def surfaces(truth: FlightTruth, frame_id: str, rays: Floats) -> AnyArray:
    """(n,) name of the surface that each ray (n, 3) of a photo hits."""
    site = lawn_site(json.loads((truth.folder / "site.json").read_text(encoding="utf-8"))["seed"])
    pose = truth.poses[frame_id]
    directions = rays @ pose.rotation.T
    hits = site.cast(pose.centre, directions)
    at = (pose.centre + np.where(np.isfinite(hits.distance), hits.distance, 0.0)[:, None] * directions)[:, :2]
    along = np.linalg.solve(enu_from_flight_axes(np.eye(2)).T, at.T).T
    on_lawn = (hits.object_id == GROUND) & np.all((along >= [LAWN_M[0][0], LAWN_M[1][0]]), axis=1)
    on_lawn &= np.all(along <= [LAWN_M[0][1], LAWN_M[1][1]], axis=1)
    trees = [number for number, solid in enumerate(site.solids) if isinstance(solid, Crown)]
    hall = hits.object_id == HALL_INDEX
    kinds = [on_lawn, np.isin(hits.object_id, trees), hall & (hits.face != TOP), hall & (hits.face == TOP)]
    return np.select(kinds, SURFACES[:-1], SURFACES[-1])


def errors(truth: FlightTruth, run: Path) -> tuple[Floats, AnyArray]:
    """(n,) distances of inliers from their true places in px, and (n,) their surfaces."""
    flight = Flight.from_tables({name: read_table(run / f"{name}.parquet", name) for name in ("frames", "pairs")})
    # The tags state another lens, as those of real cameras do.
    lens = json.loads((truth.folder / "camera.json").read_text(encoding="utf-8"))["lens"]
    camera = Camera(**{**lens, "distortion": tuple(lens["distortion"])})
    found, where = [np.empty(0)], [np.empty(0, "U8")]
    for pair_id, matches in split_by_pair(read_table(run / "matches", "matches")):
        pair, kept = flight.pairs[pair_id], matches.filter(matches.column("inlier"))
        ref_px, src_px = numpy_columns(kept, ("ref_u", "ref_v")), numpy_columns(kept, ("src_u", "src_v"))
        depth = truth.depths(pair.ref, ref_px)
        poses = {"ref": truth.poses[pair.ref], "src": truth.poses[pair.src]}
        away = np.linalg.norm(reprojection_errors(ref_px, src_px, depth, camera, **poses), axis=1)
        known = np.isfinite(away)
        found.append(away[known])
        where.append(surfaces(truth, pair.ref, camera.rays(ref_px[known])))
    return np.concatenate(found), np.concatenate(where)


def rows(matcher: str, away: Floats, where: AnyArray) -> Iterator[str]:
    """The lines of a matcher."""
    for surface in ("all", *SURFACES):
        some = away if surface == "all" else away[where == surface]
        if len(some):
            median, most = np.quantile(some, (0.5, 0.9))
            wrong = np.mean(some > 1.0)
            yield f"{matcher:8}{surface:8}{len(some):9,}{median:9.3f}{most:9.3f}{wrong:9.1%}"


def main(example: Path) -> None:
    """Prints the table."""
    if not (example / "lawn").exists():
        write_lawn(example / "lawn")
    truth = FlightTruth.of(example / "lawn")
    print(f"{'':16}{'matches':>9}{'median':>9}{'90 %':>9}{'> 1 px':>9}")
    with tempfile.TemporaryDirectory(prefix="match-errors.") as work:
        for matcher in MATCHERS:
            try:
                run = run_matcher(example, Path(work), matcher)
            except RuntimeError as error:
                print(f"{matcher:8}{str(error).strip().splitlines()[0]}")
                continue
            for line in rows(matcher, *errors(truth, run)):
                print(line, flush=True)


if __name__ == "__main__":
    main(Path(sys.argv[1]))
