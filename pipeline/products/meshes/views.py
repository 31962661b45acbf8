"""What the mesh needs of a photo: its depths, how far it sees, and its colours. All are in its pinhole view."""

from __future__ import annotations

from collections.abc import Iterable, Iterator, Mapping
from dataclasses import dataclass
from pathlib import Path

import cv2
import numpy as np

from epitransfer.pipeline.core.flight import Flight, ImageFile
from epitransfer.pipeline.core.geometry.arrays import Bools, Bytes, Floats, Singles
from epitransfer.pipeline.depth.depth_files import (
    local_sigma_path,
    read_depth_map,
    read_local_sigma,
    read_sky,
    sky_path,
)
from epitransfer.pipeline.inputs.images.fixed_pattern import hidden_pixels
from epitransfer.pipeline.inputs.images.reading import read_reduced, shrunk_size
from epitransfer.pipeline.inputs.readers.photos.image_decoding import decode_reduced
from epitransfer.pipeline.products.meshes.kernels import draw_triangles, project_points
from epitransfer.pipeline.products.meshes.site import MeshSite
from epitransfer.pipeline.products.meshes.triangles import Mesh, MeshPart
from epitransfer.pipeline.products.stereo.views import PinholeView

UNSEEN = 128
"""The grey of what no photo shows."""

# A view has two pixels for each voxel, within these limits of its longer side.
_VIEW_PX = 640, 2048
# Depths with a larger sigma, as a share, are guesses for sky and water.
_WORST_SIGMA = 0.05
# The poses of neighbouring maps make them differ by this share of the depth.
_POSE_SIGMA = 0.002
# What a photo looks through counts as a depth of so many voxels, with this sigma. It keeps this margin from the rest.
_ENDLESS, _FREE_SIGMA, _SKY_MARGIN = 1e6, 1.0, np.ones((3, 3), np.uint8)
# A photo reaches this many times as far as the usual one, and at least twice as far as its own usual depth.
_REACH = 4.0
# A depth that is this many voxels, or three sigmas, from the mesh shows something else.
_OTHER_VOXELS = 4.0
# The trust in a photo there, and at its very border; and the width of that border, as a share of the longer side.
_DOUBT, _BORDER = 0.5, 0.05
_NO_TEXTURE, _NO_PLACES = np.zeros((0, 0, 3), np.uint8), np.zeros((0, 2), np.float32)


@dataclass(frozen=True, slots=True)
class MeshPhoto:
    """A photo, and its temporary files."""

    view: PinholeView
    focal_px: float  # of the photo itself
    image: ImageFile
    depth_map: Path | None
    stem: Path  # of the files
    reach_m: float  # depth beyond which it does not count
    gain: Singles | None = None  # (rows, columns, 3) factors all over the photo that balance its exposure
    sky: Path | None = None  # the mask of its sky
    local: Path | None = None  # the local sigmas of its depths

    def store_depths(self, voxel_m: float) -> None:
        """Stores the depths and sigmas of its map, in voxels. The sky, and what is beyond its reach, are endless."""
        if self.depth_map:
            bands, camera = np.dstack(read_depth_map(self.depth_map)), self.view.camera
            depth_m, sigma_m = bands[..., 0], bands[..., 1]
            if self.local:
                # The maps share the errors of poses and lenses, and so agree far better than their sigmas say.
                shares = np.hypot(read_local_sigma(self.local, depth_m.shape), np.float32(_POSE_SIGMA))
                # Drawn depths become NaN, so they confirm nothing.
                np.minimum(sigma_m, shares * depth_m, out=sigma_m)
            is_free = depth_m - 3.0 * sigma_m > self.reach_m
            bands[~((sigma_m < _WORST_SIGMA * depth_m) & (depth_m < self.reach_m))] = np.nan
            if self.sky:
                is_free |= read_sky(self.sky)
            # The poses may be a little off.
            bands[cv2.erode(is_free.view(np.uint8), _SKY_MARGIN) > 0] = _ENDLESS * voxel_m, _FREE_SIGMA * voxel_m
            u, v = self.view.pixels_in_photo()
            u, v = (u + 0.5) * (bands.shape[1] / camera.width) - 0.5, (v + 0.5) * (len(bands) / camera.height) - 0.5
            found = cv2.remap(bands, u, v, cv2.INTER_NEAREST, borderValue=(np.nan, np.nan))
            np.save(self.stem.with_suffix(".depths.npy"), found / np.float32(voxel_m))

    def depths(self) -> Singles:
        """(height, width, 2) as `store_depths` left them."""
        return np.asarray(np.load(self.stem.with_suffix(".depths.npy"), mmap_mode="r"))

    def store_sight(self, meshes: Iterable[Mesh], voxel_m: float) -> Singles:
        """Stores the `sight`. Returns the depths (height, width) of the meshes where the photo shows them, else NaN."""
        drawn, camera = draw_depths(self.view, meshes), self.view.camera
        clear = np.full((camera.height, camera.width), 255, np.uint8)
        if (hidden := hidden_pixels(self.image, (camera.width, camera.height))) is not None:
            clear[cv2.dilate(hidden.view(np.uint8), np.ones((5, 5), np.uint8)) > 0] = 0
        u, v = self.view.pixels_in_photo()
        clear = np.pad(cv2.remap(clear, u, v, cv2.INTER_NEAREST), 1)
        inset = cv2.distanceTransform(clear, cv2.DIST_L1, 3)[1:-1, 1:-1] / (_BORDER * max(clear.shape))
        free, trust = np.minimum(drawn, self.reach_m), np.minimum(_DOUBT + inset, 1.0)
        if self.depth_map:
            measured, sigma = np.moveaxis(self.depths() * np.float32(voxel_m), 2, 0)
            slack = np.maximum(_OTHER_VOXELS * voxel_m, 3.0 * sigma)
            # The depth map also knows what the mesh lacks, such as thin things, and where it is too thick.
            free = np.fmin(free, measured + 2.0 * slack)
            trust *= np.select([np.abs(measured - drawn) < slack, measured > drawn + 2.0 * slack], [1.0, 0.0], _DOUBT)
        sight = np.dstack([free, np.where(inset > 0.0, trust, -1.0)]).astype(np.float32)
        np.save(self.stem.with_suffix(".sight.npy"), sight)
        return np.where((inset > 0.0) & (drawn <= free), drawn, np.nan)

    def sight(self) -> Singles:
        """(height, width, 2) the depth up to which the view is free, and the trust in it; -1 where it shows nothing."""
        return np.asarray(np.load(self.stem.with_suffix(".sight.npy"), mmap_mode="r"))

    def remove_files(self) -> None:
        """Frees the disk of its depths and its sight."""
        for suffix in (".depths.npy", ".sight.npy"):
            self.stem.with_suffix(suffix).unlink(missing_ok=True)

    def picture(self, least_px: int) -> Bytes:
        """The photo, halved as often as its longer side keeps `least_px`, and grey where it is masked."""
        picture = read_reduced(self.image, least_px)
        hidden = hidden_pixels(self.image, (picture.shape[1], len(picture)))
        return picture if hidden is None else np.where(hidden[..., None], np.uint8(UNSEEN), picture)


def place_photos(
    flight: Flight,
    depth_maps: Mapping[str, Path],
    site: MeshSite,
    folder: Path,
    maps: Path | None = None,
) -> Iterator[MeshPhoto]:
    """The photos with a refined pose; their files will be in `folder`. `maps` is the folder of the depth maps."""
    velocities = flight.velocities()
    for number, (name, pose) in enumerate(flight.refined_poses.items()):
        camera = flight.cameras[name]
        side_px = (
            max(camera.width, camera.height)
            / camera.focal_px
            * 2.0
            * site.distance_m
            / max(site.finest_m, 0.5 * site.voxel_m)
        )
        small = camera.resize(*shrunk_size(camera.width, camera.height, int(np.clip(side_px, *_VIEW_PX))))
        view = PinholeView.from_camera(small, pose, velocities.get(name, np.zeros(3)), 0)
        reach_m = _REACH * max(site.distance_m, float(pose.centre[2]) - site.level_m)
        files = depth_maps.get(name), folder / str(number)
        # Earlier versions wrote neither of these.
        beside = (find(maps, name) if maps else None for find in (sky_path, local_sigma_path))
        sky, local = (path if path and path.exists() else None for path in beside)
        yield MeshPhoto(view, camera.focal_px, flight.images[name], *files, reach_m, sky=sky, local=local)


def projection_matrix(view: PinholeView, corner: Floats | float = 0.0, unit_m: float = 1.0) -> Floats:
    """(4, 4) for points that count in a unit from a corner.

    Three rows give the pixel times the depth. The fourth has their change per row of the shutter, and the middle row.
    """
    matrix = view.pinhole.calibration_matrix @ view.pose.rotation.T
    moving = (*(matrix @ view.row_motion_m / unit_m), view.pinhole.cy)
    return np.vstack([np.column_stack([matrix, matrix @ (corner - view.pose.centre) / unit_m]), moving])


def project(view: PinholeView, points: Floats) -> Floats:
    """Columns, rows and depths (n, 3) of points (n, 3) in a view; NaN behind it."""
    projected = np.empty(points.shape)
    project_points(projection_matrix(view), np.ascontiguousarray(points), projected)
    return projected


def may_show(view: PinholeView, reach_m: float, middles: Floats, radii_m: Floats | float) -> Bools:
    """Whether balls (n, 3) touch the pyramid of a view."""
    camera = view.pinhole
    left, top = np.array([-camera.cx - 1.0, -camera.cy - 1.0]) / camera.fx
    right, bottom = np.array([camera.width - camera.cx, camera.height - camera.cy]) / camera.fx
    sides = np.array([(1.0, 0.0, -left), (-1.0, 0.0, right), (0.0, 1.0, -top), (0.0, -1.0, bottom), (0.0, 0.0, -1.0)])
    sides = sides / np.linalg.norm(sides, axis=1, keepdims=True) @ view.pose.rotation.T
    inward_m = sides @ (middles - view.pose.centre).T + np.array([0.0, 0.0, 0.0, 0.0, reach_m])[:, None]
    return np.asarray(inward_m.min(axis=0) > -radii_m - camera.height * np.linalg.norm(view.row_motion_m))


def draw_depths(view: PinholeView, meshes: Iterable[Mesh]) -> Singles:
    """The depths (height, width) of the nearest fronts; infinite without one."""
    depths = np.full((view.pinhole.height, view.pinhole.width), np.inf, np.float32)
    for mesh in meshes:
        draw_triangles(project(view, mesh.vertices), mesh.triangles, _NO_PLACES, _NO_TEXTURE, depths, _NO_TEXTURE)
    return depths


def draw_parts(view: PinholeView, parts: Iterable[tuple[MeshPart, Bytes]]) -> tuple[Bytes, Singles]:
    """The picture (height, width, 3) of parts with their `decode_texture`, and its depths."""
    depths = draw_depths(view, ())
    picture = np.full((*depths.shape, 3), UNSEEN, np.uint8)
    for part, texture in parts:
        draw_triangles(project(view, part.mesh.vertices), part.mesh.triangles, part.places, texture, depths, picture)
    return picture, depths


def decode_texture(part: MeshPart, reduction: int = 1) -> Bytes:
    """(height, width, 3), made smaller by a power of two."""
    texture = decode_reduced(part.texture, 1 << 16)
    return np.asarray(cv2.resize(texture, None, fx=1 / reduction, fy=1 / reduction, interpolation=cv2.INTER_AREA))
