"""An orbit around a tower with a plain white top, below a clear, a cloudy or a dark sky. Houses stand far behind it."""

from __future__ import annotations

import json
from dataclasses import replace
from pathlib import Path

import cv2
import numpy as np
import trimesh
from scipy.spatial import KDTree
from scipy.spatial.transform import Rotation

from epitransfer.pipeline.core.geometry.arrays import Bools, Floats
from epitransfer.pipeline.core.geometry.cameras import Camera
from epitransfer.pipeline.example.renderer import Renderer, Shader, add_sensor_noise, camera_rays
from epitransfer.pipeline.example.site import SKY, Site
from epitransfer.pipeline.example.solids import Building
from tests.support.scenes.box_scenes import orbit

SKIES = "clear", "cloudy", "dark"
CAMERA = Camera("pinhole", 640, 480, 520.0, 520.0, 319.5, 239.5)
_EXAMPLE = Site.from_seed(3)
_HOUSE = _EXAMPLE.solids[0]
assert isinstance(_HOUSE, Building)
_FOOT_M = float(_EXAMPLE.terrain.height(np.zeros(1), np.zeros(1))[0])
TOWER = replace(
    _HOUSE, east_m=0.0, north_m=0.0, half_length_m=7.0, half_width_m=5.0, floor_m=_FOOT_M - 3.0, roof_m=_FOOT_M + 24.0
)
_FAR = [replace(TOWER, east_m=east, north_m=north, roof_m=_FOOT_M + 9.0) for east, north in ((55, 10), (-30, -50))]
SITE = replace(_EXAMPLE, solids=(TOWER, *_FAR))
# The lower ring sees the tower against the sky.
POSES = {
    f"{number:02}": pose
    for number, pose in enumerate(
        orbit(36.0, _FOOT_M + 14.0, 28, (0, 0, _FOOT_M + 12.0))
        + orbit(33.0, _FOOT_M + 34.0, 14, (0, 0, _FOOT_M + 14.0))
    )
}
# The top of the walls is plain from this height on.
_PLAIN_M = TOWER.roof_m - 2.5


def _paint_sky(kind: str, rays: Floats) -> Floats:
    """The colours (n, 3) of some directions (n, 3)."""
    east, north, up = (rays / np.linalg.norm(rays, axis=1, keepdims=True)).T
    rise = up.clip(0.0, 0.5)[:, None] * 2.0
    if kind == "dark":
        return (1.0 - rise) * (70.0, 50.0, 45.0) + rise * (12.0, 16.0, 40.0)
    colours = (1.0 - rise) * (185.0, 205.0, 235.0) + rise * (70.0, 120.0, 215.0)
    if kind == "cloudy":
        waves = np.random.default_rng(0).normal(size=(12, 3)) * np.geomspace(4.0, 40.0, 12)[:, None]
        pattern = np.sin(np.column_stack([east, north, 2.0 * up]) @ waves.T + np.arange(12)) @ np.geomspace(1, 0.15, 12)
        cover = (0.4 + 0.7 * pattern).clip(0.0, 1.0)[:, None]
        colours += cover * (228.0 - 10.0 * pattern[:, None] - colours)
    return colours


def find_truth(name: str) -> tuple[Bools, Bools]:
    """The pixels (height, width) of a photo that show the sky, and the tower."""
    pose = POSES[name]
    things = SITE.cast(pose.centre, camera_rays(CAMERA).reshape(-1, 3) @ pose.rotation.T).object_id
    return things.reshape(CAMERA.height, -1) == SKY, things.reshape(CAMERA.height, -1) == 0


def write_orbit(folder: Path, sky: str) -> None:
    """Writes photos, poses and camera, as `name_inputs` names them."""
    (folder / "photos").mkdir(parents=True)
    renderer, rows = Renderer(CAMERA, camera_rays(CAMERA), Shader.from_site(SITE)), ["image,x_m,y_m,z_m,qx,qy,qz,qw"]
    for name, pose in POSES.items():
        picture, depth_m = renderer.render(pose.rotation, pose.centre)
        rays, (is_sky, is_tower) = camera_rays(CAMERA) @ pose.rotation.T, find_truth(name)
        height_m = pose.centre[2] + np.where(is_tower, depth_m, 0.0) * rays[..., 2]
        picture[is_tower & (height_m > _PLAIN_M) & (height_m < TOWER.roof_m - 0.05)] = 245.0
        picture *= 0.5 if sky == "dark" else 1.0
        picture[is_sky] = _paint_sky(sky, rays[is_sky])
        noisy = add_sensor_noise(cv2.GaussianBlur(picture, (3, 3), 0.5), np.random.default_rng(int(name)))
        cv2.imwrite(str(folder / "photos" / f"{name}.jpg"), noisy[..., ::-1])
        rows.append(",".join(map(str, [f"{name}.jpg", *pose.centre, *Rotation.from_matrix(pose.rotation).as_quat()])))
    (folder / "poses.csv").write_text("\n".join(rows))
    lens = {key: getattr(CAMERA, key) for key in ("width", "height", "fx", "fy", "cx", "cy")}
    (folder / "camera.yaml").write_text(json.dumps(lens))


def read_model(path: Path) -> tuple[trimesh.Trimesh, dict]:
    """The mesh of a GLB file in the frame of the poses, and its extras."""
    data = path.read_bytes()
    extras = json.loads(data[20 : 20 + int.from_bytes(data[12:16], "little")])["asset"]["extras"]
    parts = trimesh.load_scene(path, process=False).geometry.values()
    mesh = trimesh.util.concatenate([trimesh.Trimesh(one.vertices, one.faces, process=False) for one in parts])
    return mesh.apply_transform(np.array(extras["crs_from_model"])), extras


def score_model(mesh: trimesh.Trimesh, within_m: float = 0.5) -> tuple[float, float]:
    """The share of the tower's walls and roof that the mesh has, and that of its area which is in the air."""
    rng, sizes = np.random.default_rng(0), np.array([TOWER.half_length_m, TOWER.half_width_m, 11.5])
    middle = np.array([0.0, 0.0, TOWER.roof_m - sizes[2]])
    box = trimesh.creation.box(2.0 * sizes)
    truth = trimesh.sample.sample_surface(box, 5000, seed=rng)[0]
    truth = truth[truth[:, 2] > 0.01 - sizes[2]]
    near = mesh.submesh([np.linalg.norm(mesh.triangles_center[:, :2], axis=1) < 25.0], append=True)
    places = (trimesh.sample.sample_surface(near, 300_000, seed=rng)[0] - middle) @ TOWER.axes.T
    beyond_m = np.linalg.norm((np.abs(places) - sizes).clip(0.0), axis=1)
    in_air = (beyond_m > 2.0 * within_m) & (places[:, 2] > 3.0 - sizes[2])
    return float(np.mean(KDTree(places).query(truth)[0] < within_m)), float(in_air.mean() * near.area / mesh.area)
