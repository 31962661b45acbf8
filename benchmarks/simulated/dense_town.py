"""Depth maps and dense points of a rendered town with walls and poles, from exact poses.

usage: python -m benchmarks.simulated.dense_town FOLDER [KEY=VALUE ...]

Nine photos look down on the example's site. They are rendered once, into FOLDER. The settings go to `dense`. A depth
is wrong if it is off by over 1 %. The roof's side of an edge is three pixels wide. A wall or pole has a point if one
lies within 25 cm. Needs Linux.
"""

from __future__ import annotations

import json
import sys
from collections.abc import Mapping
from functools import cache
from itertools import product
from pathlib import Path

import cv2
import numpy as np
import pyarrow as pa
from scipy.spatial import cKDTree
from scipy.spatial.transform import Rotation

from benchmarks.support.measured import measured
from epitransfer.pipeline.core.geometry.arrays import Floats
from epitransfer.pipeline.core.geometry.cameras import Camera
from epitransfer.pipeline.core.geometry.poses import CameraPose
from epitransfer.pipeline.core.points.geoparquet import PointDataset, coordinates
from epitransfer.pipeline.depth.depth_files import depth_map_path, read_depth_map
from epitransfer.pipeline.example.renderer import Renderer, Shader, add_sensor_noise, camera_rays
from epitransfer.pipeline.example.site import Site, enu_from_flight_axes
from epitransfer.pipeline.example.solids import TOP, Building

PROGRAM = (sys.executable, "-c", "from epitransfer.stages.commands.app import main; main()")
EXACT = ("ingest.pose_sigma_m=0.001", "ingest.pose_sigma_deg=0.001", "refine.mode=none")
SITE, CAMERA = Site.from_seed(3), Camera("pinhole", 1600, 1200, 1120.0, 1120.0, 799.5, 599.5)
WRONG_BEYOND, NEAR_M = 0.01, 0.25
_TURNS = Rotation.from_rotvec(np.random.default_rng(0).normal(0.0, 0.03, (9, 3))).as_matrix()
POSES = {
    f"{k}": CameraPose(_TURNS[k] @ np.diag([1.0, -1.0, -1.0]), np.array([*enu_from_flight_axes(np.array(at)), 55.0]))
    for k, at in enumerate(product((55.0, 67.0, 79.0), (-12.0, 4.0, 20.0)))
}


def render(folder: Path, poses: Mapping[str, CameraPose] = POSES, camera: Camera = CAMERA) -> None:
    """Writes photos, poses and camera."""
    (folder / "photos").mkdir(parents=True)
    renderer, rows = Renderer(camera, camera_rays(camera), Shader.from_site(SITE)), ["image,x_m,y_m,z_m,qx,qy,qz,qw"]
    for name, pose in poses.items():
        picture = add_sensor_noise(renderer.render(pose.rotation, pose.centre)[0], np.random.default_rng(int(name)))
        cv2.imwrite(str(folder / "photos" / f"{name}.jpg"), picture[..., ::-1])
        rows.append(",".join(map(str, [f"{name}.jpg", *pose.centre, *Rotation.from_matrix(pose.rotation).as_quat()])))
    (folder / "poses.csv").write_text("\n".join(rows))
    lens = {key: getattr(camera, key) for key in ("width", "height", "fx", "fy", "cx", "cy")}
    (folder / "camera.yaml").write_text(json.dumps(lens))


@cache
def true_map(name: str, shape: tuple[int, ...]) -> dict[str, Floats]:
    """The depths of a photo, and which of its pixels show what."""
    pose = POSES[name]
    hits = SITE.cast(pose.centre, camera_rays(CAMERA.resize(*shape[::-1])).reshape(-1, 3) @ pose.rotation.T)
    depth, solid, face = (one.reshape(shape) for one in (hits.distance, hits.object_id, hits.face))
    building = np.isin(solid, [k for k, one in enumerate(SITE.solids) if isinstance(one, Building)])
    above, below = cv2.dilate(depth, np.ones((7, 7))) > depth + 2.0, cv2.erode(depth, np.ones((7, 7))) < depth - 2.0
    kinds = {"all": depth > 0.0, "roof's side": building & (face == TOP) & above, "ground's side": (solid < 0) & below}
    return {"depth": depth, **kinds, "walls": building & (face != TOP)}


def samples_seen_twice(poses: Mapping[str, CameraPose], camera: Camera) -> dict[str, Floats]:
    """Points (n, 3) on walls and poles that two photos see, evenly spread over their area."""
    rng, found = np.random.default_rng(0), {"walls": [], "poles": []}
    for solid in SITE.solids:
        angle, height = rng.uniform(0.0, 2.0 * np.pi, 400), rng.uniform(solid.floor_m, solid.corners()[:, 2].max(), 400)
        outwards = np.column_stack([np.cos(angle), np.sin(angle), np.zeros(400)])
        starts = np.column_stack([np.tile(solid.centre_in_enu_m[:2], (400, 1)), height]) + 20.0 * outwards
        points = starts - solid.cast(starts, -outwards)[0][:, None] * outwards
        seen = sum(
            camera.contains(camera.project((points - pose.centre) @ pose.rotation))
            & SITE.is_visible(pose.centre, points)
            for pose in poses.values()
        )
        found["walls" if isinstance(solid, Building) else "poles"].append(points[seen >= 2])
    return {kind: np.concatenate(points) for kind, points in found.items()}


def score_maps(run: Path) -> dict[str, tuple[float, float, float, float]]:
    """By kind of pixel in three maps: the shares filled and wrong, the median error, the share in two sigma."""
    maps = {name: read_depth_map(depth_map_path(run / "dense" / "depth", name)) for name in ("1", "4", "8")}
    truths = [true_map(name, depth.shape) for name, (depth, _) in maps.items()]
    truth = {kind: np.stack([kinds[kind] for kinds in truths]) for kind in truths[0]}
    depth, sigma = np.stack(list(maps.values()), axis=1)
    error, rows = np.abs(depth - truth.pop("depth")), {}
    for kind, pixels in truth.items():
        known = pixels & np.isfinite(depth)
        share, honest = (error / depth)[known], (error <= 2.0 * sigma)[known]
        rows[kind] = known.sum() / pixels.sum(), np.mean(share > WRONG_BEYOND), np.median(share), honest.mean()
    return rows


def score_points(run: Path, poses: Mapping[str, CameraPose] = POSES, camera: Camera = CAMERA) -> dict[str, float]:
    """The shares of walls and of poles that have a point nearby, and that of the wrong points."""
    table = pa.concat_tables(PointDataset(run / "dense" / "points").tables())
    points, frames = coordinates(table), np.array(table["frame_id"].to_pylist())
    tree = cKDTree(points, balanced_tree=False)
    samples = samples_seen_twice(poses, camera)
    shares = {f"{kind} with a point": np.mean(tree.query(on)[0] < NEAR_M) for kind, on in samples.items()}
    hits = [SITE.cast(pose.centre, points[frames == name] - pose.centre).distance for name, pose in poses.items()]
    return shares | {"wrong points": np.mean(np.abs(np.concatenate(hits) - 1.0) > WRONG_BEYOND)}


def print_scores(run: Path) -> None:
    """Errors of three maps, and the completeness of the points."""
    print(f"{'':14}{'filled':>8}{'wrong':>8}{'median':>8}{'2 sigma':>8}")
    for kind, (filled, wrong, median, honest) in score_maps(run).items():
        print(f"{kind:14}{filled:8.1%}{wrong:8.2%}{median:8.4%}{honest:8.1%}")
    for kind, share in score_points(run).items():
        print(f"{kind}: {share:.2%}")


if __name__ == "__main__":
    if len(sys.argv) < 2:
        sys.exit(__doc__)
    folder, settings = Path(sys.argv[1]), [word for one in (*EXACT, *sys.argv[2:]) for word in ("--set", one)]
    if not folder.exists():
        render(folder)
    sources = "--photos", folder / "photos", "--logs", folder / "poses.csv", "--camera", folder / "camera.yaml"
    command = (*PROGRAM, "run", *sources, "--out", folder / "run", "--dense", "--jobs", "1", *settings)
    measured([*command, "--to", "fuse"], folder / "log")
    cost = measured([*command, "--to", "dense"], folder / "log")
    print(f"{cost.cpu_s:.1f} s CPU, {cost.memory_mib:.0f} MiB")
    print_scores(folder / "run")
