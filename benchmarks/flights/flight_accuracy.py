"""Checks the accuracy of the runs of `make bench-flights`, and their sigmas.

usage: python -m benchmarks.flights.flight_accuracy RUNS

Prints the take-off point of `chia`, `swindale` with several choices of checkpoints, and the lens of `sheffield` as
COLMAP's adjustment finds it with different parameters free.
"""

from __future__ import annotations

import shutil
import sys
import tempfile
from pathlib import Path

import numpy as np
import pandas as pd
import pycolmap
from pyproj import Transformer
from scipy.spatial import cKDTree

from benchmarks.flights.flight_data import CACHE
from benchmarks.support.map_scores import read_views, stage_facts
from benchmarks.support.photo_sets import epitransfer
from epitransfer.pipeline.core.geometry.arrays import Floats
from epitransfer.pipeline.core.points.geoparquet import PointDataset

# More points only take longer.
_POINTS, _RANDOM_HALVES = 7000, 10
_LENSES = {
    "principal point fixed": ("RADIAL", False),
    "principal point free": ("RADIAL", True),
    "fy / fx free too": ("OPENCV", True),
}


def print_checkpoints(run: Path, listed: Path) -> None:
    """Refines a copy of the run with other checkpoints, and with the default in place of the stated accuracies."""
    crs, header, *lines = listed.read_text(encoding="utf-8").replace("CHK-", "").splitlines()
    rows = [line.split() for line in lines]
    marked = [row[6] for row in rows]
    names = [name for name in dict.fromkeys(marked) if marked.count(name) >= 3]
    print("\n| checkpoints | number | across | up | error / sigma |\n|---|---|---|---|---|")
    facts = stage_facts(run, "refine")
    _print_errors("the 2nd, 4th, ...", _errors(facts["checkpoints"]["points"]))
    _print_errors("each control point, left out", _errors([*facts["control_points"]["left_out"].values()]))
    with tempfile.TemporaryDirectory() as scratch:
        copy, file = shutil.copytree(run, Path(scratch, "run")), Path(scratch, "gcp_list.txt")

        def check(chosen: list[str], columns: int = 9) -> Floats:
            table = [header.split(), *([*row[:6], "CHK-" * (row[6] in chosen) + row[6], *row[7:]] for row in rows)]
            file.write_text("\n".join([crs, *(" ".join(row[:columns]) for row in table), ""]), encoding="utf-8")
            epitransfer("refine", copy, "--set", f"refine.control_points={file}")
            return _errors(stage_facts(copy, "refine")["checkpoints"]["points"])

        _print_errors("the 1st, 3rd, ...", check(names[::2]))
        _print_errors("the 2nd, 4th, ..., without stated accuracies", check(names[1::2], 7))
        rng = np.random.default_rng(0)
        halves = np.array([check(rng.permutation(names)[::2].tolist()) for _ in range(_RANDOM_HALVES)])
    for label, summary in (("median", np.median), ("smallest", np.min), ("largest", np.max)):
        _print_errors(f"{len(halves)} random halves: {label}", summary(halves, axis=0))
    print("\nup, of each random half:", ", ".join(f"{up:.3f}" for up in np.sort(halves[:, 2])))


def _errors(points: list[dict[str, list[float]]]) -> Floats:
    """Number of points, RMSE across and up, and that of error / sigma."""
    error, sigma = (np.array([point[key] for point in points]) for key in ("error_m", "sigma_m"))
    east, north, up = np.sqrt(np.mean(error**2, axis=0))
    return np.array([len(points), np.hypot(east, north), up, np.sqrt(np.mean((error / sigma) ** 2))])


def _print_errors(label: str, errors: Floats) -> None:
    print("| {} | {:.0f} | {:.3f} m | {:.3f} m | {:.2f} |".format(label, *errors), flush=True)


def print_takeoff(run: Path) -> None:
    """The map where the drone took photos before it rose; its height above take-off should be 0."""
    stood = pd.read_parquet(run / "frames.parquet").query("abs(height_m) < 0.5")
    points = pd.read_parquet(run / "points", columns=["x", "y", "z", "sigma_z_m"])
    to_map = Transformer.from_crs(4326, PointDataset(run / "points").crs, always_xy=True)
    x, y = to_map.transform(stood.longitude_deg.median(), stood.latitude_deg.median())
    near = points[np.hypot(points.x - x, points.y - y) < 4.0].median()
    scale = stage_facts(run, "refine")["shared_errors"]["scale of the barometer"]
    print(
        f"\n`{run.name}`: take-off point at {near.z:+.2f} ± {near.sigma_z_m:.2f} m; "
        f"scale of the barometer {scale['correction']:+.1f} ± {scale['sigma']:.1f} %"
    )


def print_lenses(run: Path, models: Path) -> None:
    """COLMAP's adjustment of its own tracks, and of those of our points."""
    print("\n| COLMAP's adjustment | focal length | residual | our depths are longer by |\n|---|---|---|---|")
    _print_model("as it delivers it", pycolmap.Reconstruction(models / "0"), run)
    for whose, model in (("its", pycolmap.Reconstruction(models / "0")), ("our", _our_model(run))):
        ids = sorted(model.point3D_ids())
        for number in set(ids) - set(ids[:: max(1, len(ids) // _POINTS)]):
            model.delete_point3D(number)
        for label, (kind, centre) in _LENSES.items():
            if kind == "OPENCV":
                camera = model.cameras[1]
                camera.model, camera.params = pycolmap.CameraModelId.OPENCV, [camera.params[0], *camera.params, 0, 0]
            options = pycolmap.BundleAdjustmentOptions(refine_principal_point=centre, print_summary=False)
            options.ceres.solver_options.max_num_iterations, options.ceres.solver_options.num_threads = 30, 1
            options.ceres.loss_function_type, options.ceres.loss_function_scale = pycolmap.LossFunctionType.CAUCHY, 0.5
            pycolmap.bundle_adjustment(model, options)
            _print_model(f"{whose} tracks, {label}", model, run)


def _our_model(run: Path) -> pycolmap.Reconstruction:
    """Some points with at least three photos, from a run with one camera."""
    views, model = read_views(run), pycolmap.Reconstruction()
    points = pd.read_parquet(run / "points", columns=["tile", "frame_id", "u", "v", "depth_m", "n_frames"])
    points = (
        points.assign(point=points.groupby("tile").cumcount()).query("n_frames >= 3").sample(_POINTS, random_state=0)
    )
    seen = pd.read_parquet(run / "observations").merge(points[["tile", "point"]].reset_index())
    first, tracks = next(iter(views.values())), {row: pycolmap.Track() for row in points.index}
    model.add_camera_with_trivial_rig(
        pycolmap.Camera.create_from_model_name(1, "RADIAL", first.focal_px, *first.size_px)
    )
    for number, (name, rows) in enumerate(seen.groupby("frame_id"), 1):
        rotation = views[name].world_from_cam.T
        image = pycolmap.Image(name, rows[["u", "v"]].to_numpy(float) + 0.5, 1, number)
        model.add_image_with_trivial_frame(image, pycolmap.Rigid3d(np.c_[rotation, -rotation @ views[name].centre]))
        for place, row in enumerate(rows["index"]):
            tracks[row].add_element(number, place)
    for point in points.itertuples():
        view = views[point.frame_id]
        ray = np.append(np.subtract((point.u, point.v), view.principal_px) / view.focal_px, 1.0)
        model.add_point3D(view.centre + view.world_from_cam @ ray * point.depth_m, tracks[point.Index])
    return model


def _print_model(label: str, model: pycolmap.Reconstruction, run: Path) -> None:
    """Compares depths at the same pixels, after scaling the model to the logged positions."""
    images = {Path(image.name).stem: image for image in model.images.values()}
    logged = pd.read_parquet(run / "frames.parquet").set_index("frame_id").loc[[*images], ["east_m", "north_m", "up_m"]]
    model.transform(pycolmap.estimate_sim3d([one.projection_center() for one in images.values()], logged.to_numpy()))
    ratios = []
    for name, ours in pd.read_parquet(run / "points", columns=["frame_id", "u", "v", "depth_m"]).groupby("frame_id"):
        seen = images[name].get_observation_points2D()
        depth = (images[name].cam_from_world() * np.array([model.points3D[one.point3D_id].xyz for one in seen]))[:, 2]
        distance, nearest = cKDTree([one.xy - 0.5 for one in seen]).query(ours[["u", "v"]])
        ratios += (ours.depth_m / depth[nearest])[distance < 2.0].tolist()
    model.update_point_3d_errors()
    focal, residual = model.cameras[1].mean_focal_length(), model.compute_mean_reprojection_error()
    print(f"| {label} | {focal:.0f} px | {residual:.2f} px | {100.0 * (np.median(ratios) - 1.0):+.1f} % |", flush=True)


if __name__ == "__main__":
    if len(sys.argv) != 2:
        sys.exit(__doc__)
    folder = Path(sys.argv[1])
    if (folder / "chia").is_dir():
        print_takeoff(folder / "chia")
    if (folder / "sheffield").is_dir():
        print_lenses(folder / "sheffield", CACHE / "sheffield" / "colmap" / "models")
    if (folder / "swindale").is_dir():
        print_checkpoints(folder / "swindale", CACHE / "swindale" / "gcp_list.txt")
