"""Measures the orthophoto. Each command prints one JSON object; OUT is a new folder.

    python -m benchmarks.flights.orthophotos targets RUN OUT GCP_LIST   where the checkpoints' targets lie in it
    python -m benchmarks.flights.orthophotos speed RUN OUT [--oty PROGRAM] [--photos N]   CPU time beside orthority
    python -m benchmarks.flights.orthophotos scale OUT   time and memory at ten times the area

Install orthority in an environment of its own.
"""

from __future__ import annotations

import argparse
import json
import os
import pickle
import subprocess
import sys
from collections import defaultdict
from dataclasses import replace
from pathlib import Path

import cv2
import numpy as np
import rasterio
import yaml
from rasterio.vrt import WarpedVRT
from scipy.spatial.transform import Rotation

from epitransfer.pipeline.core.flight import Flight
from epitransfer.pipeline.core.geodesy.enu import IdentityTransform
from epitransfer.pipeline.core.workers.work import Work
from epitransfer.pipeline.inputs.images.reading import read_colour
from epitransfer.pipeline.products.rasters.geotiff import RasterBand, RasterTile, write_cog
from epitransfer.pipeline.products.rasters.grid import Grid
from epitransfer.pipeline.products.rasters.ortho.drape import Drape, enclose
from epitransfer.pipeline.products.rasters.ortho.views import outline_surface
from epitransfer.pipeline.products.report.run_data import RunData
from epitransfer.stages.engine.registry import STAGES
from epitransfer.stages.engine.results import open_points
from epitransfer.stages.engine.run_folder import RunFolder
from epitransfer.stages.engine.surfaces import open_surface
from tests.support.scenes import town_photos

# Half edges of the patch around a mark, and of the area in which it is searched.
_PATCH_M, _SEARCH_M, _STEP_M = 0.6, 2.0, 0.01
_WRITE = (
    "import pickle, sys, cv2; cv2.setNumThreads(1); "
    "from epitransfer.pipeline.products.rasters.ortho.orthophoto import write_orthophoto; "
    "print(write_orthophoto(*pickle.load(open(sys.argv[1], 'rb'))))"
)


def cost(command: list[object], log: Path) -> dict[str, float]:
    """CPU time and peak resident memory of a program, with its start."""
    with log.open("w") as stream:
        process = subprocess.Popen([str(part) for part in command], stdout=stream, stderr=subprocess.STDOUT)
        _, process.returncode, used = os.wait4(process.pid, 0)
    if process.returncode:
        raise RuntimeError(log.read_text()[-2000:])
    return {"cpu_s": round(used.ru_utime + used.ru_stime, 1), "memory_mib": used.ru_maxrss // 1024}


def write(out: Path, *inputs: object) -> dict[str, float]:
    """Writes OUT/ortho.tif from flight, points and transform, in a new process and without cached previews."""
    job = out / "job.pickle"
    job.write_bytes(pickle.dumps((*inputs, out / "ortho.tif", out / "ortho.sigma.tif", None, Work(), out)))
    used = cost([sys.executable, "-c", _WRITE, job], out / "ortho.log")
    with rasterio.open(out / "ortho.tif") as file:
        return used | {"cell": file.res[0], "megapixels": round(file.width * file.height / 1e6)}


def open_run(path: Path) -> tuple[RunData, Flight]:
    """A run and its mapped photos."""
    folder = RunFolder(path)
    run = RunData({name: folder.output_path(name) for name in STAGES["report"].inputs}, folder.manifest["stages"])
    return run, replace(run.flight, images=run.images).subset(run.mapped)


def sample(path: Path, xy: np.ndarray, half_m: float, step_m: float) -> np.ndarray:
    """The bands of a raster around a place, which lies in the middle pixel, as GDAL resamples them."""
    size = 2 * round(half_m / step_m) + 1
    place = rasterio.Affine(step_m, 0, xy[0] - size * step_m / 2, 0, -step_m, xy[1] + size * step_m / 2)
    options = {"transform": place, "width": size, "height": size, "resampling": rasterio.enums.Resampling.bilinear}
    with rasterio.open(path) as file, WarpedVRT(file, **options) as window:
        return np.dstack(window.read())


def targets(path: Path, out: Path, marks: Path) -> dict[str, object]:
    """Finds the patch around each mark of a checkpoint in the orthophoto; the list must be in the CRS of the run.

    The poses only turn and scale the patch. OUT/targets.png shows the surveyed places as crosses.
    Checkpoints that the run rejects as blunders are named and not counted.
    """
    run, flight = open_run(path)
    transform, points = run.map_frame.transform, open_points(path, dense=None)
    used = write(out, flight, points, transform)
    by_target = defaultdict(list)
    for words in map(str.split, marks.read_text().splitlines()):
        if len(words) > 6 and words[6].startswith("CHK-"):
            by_target[words[6], tuple(map(float, words[:3]))].append((Path(words[5]).stem, np.float64(words[3:5])))
    half, middle = round(_PATCH_M / _STEP_M), round(_SEARCH_M / _STEP_M)
    south, east = np.mgrid[-half : half + 1, -half : half + 1] * _STEP_M
    accepted = {point.name for point in run.recorded.refine.checkpoints.points}
    errors, sigmas, pictures = {}, [], []
    for (name, xyz), seen in by_target.items():
        area, found = sample(out / "ortho.tif", np.array(xyz), _SEARCH_M, _STEP_M), []
        ground = transform.enu_from_crs(xyz + np.dstack([east, -south, 0.0 * east]))
        for frame, mark in seen:
            if frame in flight.images and area[middle, middle].any():
                pose = flight.refined_poses[frame]
                pixels = flight.cameras[frame].project((ground - pose.centre) @ pose.rotation)
                pixels = np.float32(pixels - pixels[half, half] + mark)
                patch = cv2.remap(read_colour(flight.images[frame]), pixels, None, cv2.INTER_LINEAR)
                found.append(cv2.minMaxLoc(cv2.matchTemplate(area, patch, cv2.TM_CCOEFF_NORMED))[3])
        if found and name in accepted:
            errors[name] = round(float(np.hypot(*(np.median(found, axis=0) + half - middle)) * _STEP_M), 3)
            sigmas.append(sample(out / "ortho.sigma.tif", np.array(xyz), 0.0, _STEP_M)[0, 0, 0])
        marked = cv2.drawMarker(np.ascontiguousarray(area[..., ::-1]), (middle, middle), (0, 0, 255))
        pictures.append(marked[middle - half : middle + half, middle - half : middle + half])
    cv2.imwrite(str(out / "targets.png"), np.hstack(pictures))
    off = np.array(list(errors.values()))
    return used | {
        "dense": points.is_dense, "not_counted": [name for name, _ in by_target if name not in errors],
        "errors_m": errors,
        "rmse_m": float(np.sqrt(np.mean(off**2))), "median_sigma_m": float(np.median(sigmas)),
        "within_two_sigma": float(np.mean(off < 2.0 * np.array(sigmas))),
    }  # fmt: skip


def speed(path: Path, out: Path, oty: str, photos: int | None) -> dict[str, object]:
    """Both programs on the same photos, surface and cell. Orthority gets its quicker options, and makes no mosaic."""
    run, flight = open_run(path)
    centres = np.array([pose.centre for pose in flight.refined_poses.values()])
    nearest = np.argsort(np.linalg.norm(centres - np.median(centres, axis=0), axis=1))[:photos]
    flight = flight.subset(np.array(list(flight.refined_poses))[nearest].tolist())
    transform, points = run.map_frame.transform, open_points(path, dense=None)
    ours = write(out, flight, points, transform)
    surface = open_surface(RunFolder(path), points, work := Work())
    site = outline_surface(flight, transform, points, surface, work)
    grid = Grid.covering(enclose(site.grid, site.overlap > 0.0).box, site.spacing)
    surface.prepare(work)
    drape = Drape.from_surface(surface.read(grid), site.units_m[0], grid, site.relief)
    write_cog(out / "surface.tif", points.crs, grid, [RasterBand("height")], [RasterTile(grid, drape.height[None])])
    lenses, rows = {}, ["filename,x,y,z,omega,phi,kappa,camera"]
    for photo in (view.photo for view in site.views):
        camera, name = photo.camera, Path(photo.image.location).name
        size = max(camera.width, camera.height)
        lenses[name] = {
            "type": "brown", "im_size": [camera.width, camera.height], "focal_len": [camera.fx, camera.fy],
            "sensor_size": [camera.width, camera.height],
            "cx": (camera.cx - (camera.width - 1) / 2) / size, "cy": (camera.cy - (camera.height - 1) / 2) / size,
            **dict(zip(("k1", "k2", "p1", "p2", "k3"), camera.distortion, strict=False)),
        }  # fmt: skip
        angles = Rotation.from_matrix(photo.cam_from_map.T * (1, -1, -1)).as_euler("XYZ", degrees=True)
        rows.append(",".join(map(str, (name, *photo.centre, *angles, name))))
    (out / "lenses.yaml").write_text(yaml.safe_dump(lenses))
    (out / "poses.csv").write_text("\n".join(rows))
    command = [
        oty, "frame", "--dem", out / "surface.tif", "--crs", out / "surface.tif", "--int-param", out / "lenses.yaml",
        "--ext-param", out / "poses.csv", "--res", ours["cell"], "--interp", "bilinear", "--dem-interp", "bilinear",
        "--out-dir", out, *(view.photo.image.location for view in site.views),
    ]  # fmt: skip
    theirs = cost(command, out / "orthority.log")
    # Both must show the same ground at the same place. With an odd size, OpenCV adds half a pixel.
    first = site.views[0].photo
    files = out / "ortho.tif", out / f"{Path(first.image.location).stem}_ORTHO.tif"
    both = (np.float32(sample(file, first.centre, 128 * ours["cell"], ours["cell"])[1:, 1:, 1]) for file in files)
    return {
        "photos": len(site.views), "dense": points.is_dense, "epitransfer": ours, "orthority": theirs,
        "ratio": ours["cpu_s"] / theirs["cpu_s"], "shift_px": float(np.hypot(*cv2.phaseCorrelate(*both)[0])),
    }  # fmt: skip


def scale(out: Path) -> dict[str, object]:
    """A town of 12 and of 120 blocks, in photos of 12 megapixels."""
    camera, found = town_photos.CAMERA.resize(3712, 3248), {}
    picture = cv2.resize(np.uint8(town_photos.render_photo(town_photos.ROTATION)), (camera.width, camera.height))
    picture += np.random.default_rng(0).integers(0, 12, picture.shape, np.uint8)
    image = town_photos.store_photo(out / "photo.jpg", picture)
    for name, blocks in (("small", (4, 3)), ("large", (12, 10))):
        town = town_photos.build_town(out / name, IdentityTransform(), lambda _: image, blocks, camera)
        found[name] = write(town.folder, town.flight, town.points, town.transform)
    return found | {"ratio": found["large"]["cpu_s"] / found["small"]["cpu_s"]}


def main() -> None:
    """Runs one measurement."""
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    commands = parser.add_subparsers(required=True)
    for function, paths in ((targets, ("path", "out", "marks")), (scale, ("out",)), (speed, ("path", "out"))):
        command = commands.add_parser(function.__name__, description=function.__doc__)
        command.set_defaults(function=function)
        for name in paths:
            command.add_argument(name, type=Path)
    commands.choices["speed"].add_argument("--oty", default="oty")
    commands.choices["speed"].add_argument("--photos", type=int, help="only so many, from the middle of the flight")
    options = vars(parser.parse_args())
    options["out"].mkdir(parents=True)
    print(json.dumps(options.pop("function")(**options), indent=1))


if __name__ == "__main__":
    main()
