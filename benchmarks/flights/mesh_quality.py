"""How well the mesh of a run with depth maps fits photos that it has not used, the surface, or a scan.

usage: python -m benchmarks.flights.mesh_quality RUN FOLDER [--without FRAME_ID ...] [--scan flights/euroc]

The photos of --without give no depths, crowns or textures, but they have shaped poses and points. The mesh is
drawn from their poses, and its grey values are correlated with theirs wherever their depth map lies in the outline of
the mesh. What the mesh misses there counts as grey. Walls are steeper than 60 degrees in the depth map.
Crowns are all green and rough places of the photo, also beyond the outline; they are compared after a blur.
With --scan, each triangle that a photo shows is compared with the flat parts of the scan, from the true poses.
FOLDER gets these drawings, and views from four sides: look at them.
"""

from __future__ import annotations

import argparse
import time
from collections.abc import Sequence
from dataclasses import replace
from pathlib import Path

import cv2
import numpy as np
from PIL import Image

from benchmarks.flights import euroc_scan
from epitransfer.pipeline.core.geometry.arrays import Bytes, Floats, Singles
from epitransfer.pipeline.core.geometry.cameras import Camera
from epitransfer.pipeline.core.geometry.poses import CameraPose
from epitransfer.pipeline.core.points.reprojection import points_transform
from epitransfer.pipeline.core.workers.executors import limit_threads
from epitransfer.pipeline.core.workers.work import Work
from epitransfer.pipeline.depth.depth_files import read_depth_map
from epitransfer.pipeline.inputs.images.reading import read_reduced, resize_image
from epitransfer.pipeline.products.meshes.model import MeshInputs, MeshModel, build_mesh
from epitransfer.pipeline.products.meshes.tiles import look_at
from epitransfer.pipeline.products.meshes.triangles import MeshPart, join_meshes
from epitransfer.pipeline.products.meshes.views import decode_texture, draw_depths, draw_parts, project
from epitransfer.pipeline.products.meshes.volume import sample_surface
from epitransfer.pipeline.products.rasters.surface import Surface
from epitransfer.pipeline.products.stereo.views import PinholeView
from epitransfer.stages.engine.results import open_points
from epitransfer.stages.engine.run_folder import RunFolder
from epitransfer.stages.engine.surfaces import load_depth_maps
from epitransfer.stages.products.mesh import load_mesh_inputs

Parts = Sequence[tuple[MeshPart, Bytes]]
SIDES = {"south": (0.3, 1.0), "west": (1.0, -0.3), "north": (-0.3, -1.0), "east": (-1.0, 0.3)}
SKY = (225, 232, 240)


def draw(view: PinholeView, parts: Parts) -> tuple[Bytes, Singles]:
    """A picture with four samples in each pixel, and its depths."""
    size = view.pinhole.width, view.pinhole.height
    large = replace(view, pinhole=view.pinhole.resize(2 * size[0], 2 * size[1]), row_motion_m=view.row_motion_m / 2.0)
    picture, depths = draw_parts(large, parts)
    return resize_image(picture, size), depths[::2, ::2]


def surface_points(view: PinholeView, depths: Singles) -> tuple[Floats, Floats]:
    """The places (height, width, 3) of the depths of a photo, and their normals over ten pixels."""
    pixels = np.dstack(view.pixels_in_view()).reshape(-1, 2)
    places = view.points(pixels, depths.ravel()).reshape(*depths.shape, 3)
    normals = np.cross(*(np.roll(places, 5, axis) - np.roll(places, -5, axis) for axis in range(2)))
    return places, normals / np.linalg.norm(normals, axis=2, keepdims=True)


def compare_photo(inputs: MeshInputs, name: str, model: MeshModel, parts: Parts, folder: Path) -> Floats:
    """The share of the depths that lie in the outline, the share that is drawn, and the three correlations."""
    depths, flight, site = read_depth_map(inputs.depth_maps[name])[0], inputs.flight, model.site
    camera = flight.cameras[name].resize(*depths.shape[::-1])
    view = PinholeView.from_camera(camera, flight.refined_poses[name], flight.velocities()[name], 0)
    drawing, drawn = (cv2.remap(one, *view.pixels_in_view(), cv2.INTER_LINEAR) for one in draw(view, parts))
    photo = resize_image(read_reduced(flight.images[name], camera.width), depths.shape[::-1])
    Image.fromarray(np.vstack([photo, drawing])).save(folder / f"{Path(name).name}.png")
    places, normals = surface_points(view, depths)
    blocks = np.nan_to_num(places[..., :2] - site.corner[:2]) / (8 * site.voxel_m)
    inside = (depths > 0.0) & (site.inset[*np.clip(blocks, 0, np.array(site.inset.shape) - 1).astype(int).T].T > 0.0)
    greys = np.array([cv2.cvtColor(one, cv2.COLOR_RGB2GRAY) for one in (photo, drawing)])
    fits = (np.corrcoef(greys[:, mask])[0, 1] for mask in (inside, inside & (np.abs(normals[..., 2]) < 0.5)))
    shares = inside.sum() / (depths > 0.0).sum(), np.isfinite(drawn[inside]).mean()
    return np.array([*shares, *fits, compare_crowns(photo, greys)])


def compare_crowns(photo: Bytes, greys: Bytes) -> float:
    """The correlation of the greys (2, height, width) of a photo and a drawing, at the scale of boughs."""
    bough_px = photo.shape[1] / 300
    _, green, blue = cv2.split(cv2.GaussianBlur(photo.astype(np.float32), (0, 0), 2.0 * bough_px))
    blurred = np.array([cv2.GaussianBlur(one.astype(np.float32), (0, 0), bough_px) for one in greys])
    roughness = cv2.GaussianBlur(np.abs(greys[0] - blurred[0]), (0, 0), 2.0 * bough_px) / (green + 20.0)
    return float(np.corrcoef(blurred[:, (green > 1.1 * blue) & (roughness > 0.1)])[0, 1])


def share_off_surface(inputs: MeshInputs, model: MeshModel, limit_m: float) -> float:
    """The share of the ground plan in which the top of the mesh is farther than this from the surface."""
    view = look_at(model.box, np.array([0.0, 1e-6, -1.0]), model.site.voxel_m)
    depths = draw_depths(view, (tile.mesh() for tile in model.tiles))
    drawn = np.isfinite(depths)
    tops = inputs.transform.crs_from_enu(view.points(np.argwhere(drawn)[:, ::-1], depths[drawn].astype(float)))
    heights_m, is_known = sample_surface(inputs.surface, tops)
    return float(np.mean(np.abs(heights_m - tops[:, 2])[is_known] > limit_m))


def compare_scan(model: MeshModel, flight: Path) -> str:
    """The distance of a triangle is its median distance from the scan's planes, over the views that show it."""
    mesh = join_meshes(part.mesh for tile in model.tiles for part in tile.parts() if part.is_seen)
    files, matrix = sorted((flight / "reference" / "depth").glob("*.png")), euroc_scan.MATRIX
    poses = euroc_scan.true_poses(np.loadtxt(flight / "trajectory.txt"), [file.stem for file in files])
    camera = Camera("brown", *euroc_scan.SIZE_PX, *np.diag(matrix)[:2], *matrix[:2, 2], euroc_scan.DISTORTION)
    middles, errors = mesh.middles, np.full((len(files), len(mesh.triangles)), np.nan, np.float32)
    views = np.zeros(len(middles))
    for file, row in zip(files, errors, strict=True):
        view = PinholeView.from_camera(camera, CameraPose(*poses[file.stem][::-1]), np.zeros(3), 0)
        depths = np.asarray(Image.open(file)) / euroc_scan.UNITS_PER_M
        places, normals = surface_points(view, np.where(depths > 0.0, depths, np.nan))
        pixels = camera.project((middles - view.pose.centre) @ view.pose.rotation)
        shown = np.flatnonzero(camera.contains(pixels))
        (u, v), in_view = np.rint(pixels[shown]).astype(int).T, project(view, middles[shown])
        nearest = cv2.remap(draw_depths(view, [mesh]), *view.pixels_in_view(), cv2.INTER_NEAREST)[v, u]
        is_free = in_view[:, 2] < nearest + model.site.voxel_m
        views[shown] += is_free
        row[shown] = np.where(is_free, np.abs(np.sum((middles[shown] - places[v, u]) * normals[v, u], axis=1)), np.nan)
    flat, areas, lines = np.isfinite(errors).sum(axis=0), mesh.areas, [f"photos show {mesh.areas.sum():.0f} m²"]
    for name, compared in (("most views", 2 * flat > views), ("any view", flat > 0)):
        distances, weights = np.nanmedian(errors[:, compared], axis=0), areas[compared]
        shares = ", ".join(f"{np.average(distances < cm / 100, weights=weights):.1%} within {cm} cm" for cm in (3, 10))
        lines.append(f"{weights.sum():.0f} m² lie before flat parts of the scan in {name}: {shares}")
    return "\n".join(lines)


def main() -> None:
    """Builds the mesh as for a .glb file, and prints the figures."""
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("run", type=Path)
    parser.add_argument("folder", type=Path)
    parser.add_argument("--without", nargs="+", default=())
    parser.add_argument("--scan", type=Path)
    options = parser.parse_args()
    limit_threads()
    options.folder.mkdir(parents=True, exist_ok=True)
    run, points, work = RunFolder(options.run), open_points(options.run, dense=None), Work()
    maps = [one for one in load_depth_maps(run, points) if one.path.stem not in options.without]
    surface = Surface.build(points, work, maps=maps)
    inputs = load_mesh_inputs(run, points, points_transform(points, None, run.facts), surface)
    used = inputs.flight.subset(name for name in inputs.flight.refined_poses if name not in options.without)
    start = time.process_time()
    model = build_mesh(replace(inputs, flight=used), None, work, run.cache, is_one_file=True)
    print(f"{model.describe()}; {len(model.tiles)} tiles, {time.process_time() - start:.0f} CPU seconds")
    parts = [(part, decode_texture(part)) for tile in model.tiles for part in tile.parts()]
    for side, look in SIDES.items():
        picture, depths = draw(
            look_at(model.box, np.array([*look, -0.7]), np.ptp(model.box, axis=0).max() / 1600), parts
        )
        picture[np.isinf(depths)] = SKY
        Image.fromarray(picture).save(options.folder / f"{side}.png")
    if options.without:
        rows = {name: compare_photo(inputs, name, model, parts, options.folder) for name in options.without}
        print("photo        in outline  drawn  correlation  on walls  on crowns")
        for name, row in (*rows.items(), ("mean", np.mean([*rows.values()], axis=0))):
            print(f"{name:12} {row[0]:10.1%} {row[1]:6.1%} {row[2]:12.3f} {row[3]:9.3f} {row[4]:10.3f}")
    if options.scan:
        print(compare_scan(model, options.scan))
    else:
        print(f"{share_off_surface(inputs, model, 2.0):.1%} of the ground plan is over 2 m from the surface")


if __name__ == "__main__":
    main()
