"""Leads from the points, depth maps and photos of a run to a textured mesh."""

from __future__ import annotations

import math
from collections.abc import Iterator, Mapping, Sequence
from dataclasses import dataclass, field, replace
from functools import partial
from itertools import chain
from pathlib import Path

import cv2
import numpy as np

from epitransfer.pipeline.core.errors import EmptyResultError
from epitransfer.pipeline.core.flight import Flight
from epitransfer.pipeline.core.geodesy.crs import FrameTransform
from epitransfer.pipeline.core.geodesy.units import metres_per_unit
from epitransfer.pipeline.core.geometry.arrays import Bools, Bytes, Floats, Singles
from epitransfer.pipeline.core.points.geoparquet import PointDataset
from epitransfer.pipeline.core.points.selection import empty_area_error
from epitransfer.pipeline.core.progress import pluralize
from epitransfer.pipeline.core.workers.work import Work
from epitransfer.pipeline.inputs.images.cache import read_preview
from epitransfer.pipeline.inputs.images.reading import resize_image, shrunk_size
from epitransfer.pipeline.inputs.radiometry.balance import DARK, SeenValues, solve_balance, spread_gain
from epitransfer.pipeline.products.meshes.details import choose_unit
from epitransfer.pipeline.products.meshes.site import MeshSite, cut_site, survey_site
from epitransfer.pipeline.products.meshes.texturing import texture_tiles
from epitransfer.pipeline.products.meshes.tiles import MeshTile
from epitransfer.pipeline.products.meshes.triangles import number_pieces, simplify
from epitransfer.pipeline.products.meshes.views import MeshPhoto, may_show, place_photos
from epitransfer.pipeline.products.meshes.volume import DistanceVolume
from epitransfer.pipeline.products.rasters.surface import Surface
from epitransfer.pipeline.products.stereo.views import PinholeView

CELLS = 48
"""Along the longer side of a photo."""

# The share of the triangles of the voxels that stays; their longest edge, in pixels of the photos.
_KEPT_SHARE, _LONGEST_PX = 1 / 8, 192
# Fine voxels keep this part of that share: most of their triangles are flat.
_FINE_SHARE = 0.5
# In a model from the ground, and on a subject, a loose piece needs this share of the area of the largest one.
_LEAST_PIECE = 0.03
# From the numbers of a voxel along x, y and z to a single one.
_VOXEL_KEY = np.array([1 << 40, 1 << 20, 1])
# What a laptop shows with ease in one file. In a town, a column of voxels gives 4.5 triangles.
_USUAL_TRIANGLES, _USUAL_TEXELS, _TRIANGLES_PER_COLUMN = 3e6, 100e6, 4.5


@dataclass(frozen=True, slots=True)
class MeshInputs:
    """What a mesh is made of."""

    flight: Flight  # only the photos to use
    points: PointDataset
    transform: FrameTransform  # to the CRS of the points and the surface
    surface: Surface
    depth_maps: Mapping[str, Path] = field(default_factory=dict)  # by frame_id
    spacing_m: float = 0.0  # of the dense points
    maps: Path | None = None  # the folder of the depth maps
    only_subject: bool = False  # leaves out what the photos do not look at


@dataclass(frozen=True, slots=True)
class MeshModel:
    """A textured mesh, in the files of its tiles."""

    tiles: Sequence[MeshTile]
    site: MeshSite
    transform: FrameTransform
    texel_m: float
    unseen_share: float  # of the area
    depth_maps: int
    is_reduced: bool = False  # has less detail than the flight gives, so that it fits into one file

    @property
    def box(self) -> Floats:
        """(2, 3) around all tiles, ENU."""
        boxes = np.concatenate([tile.box for tile in self.tiles])
        return np.array([boxes.min(axis=0), boxes.max(axis=0)])

    def describe(self) -> str:
        """One line for the user."""
        source = pluralize(self.depth_maps, "depth map") if self.depth_maps else "the surface"
        fine = f", and {self.site.finest_m:.3g} m on the subject" if self.site.detail > 1 else ""
        return (
            f"mesh from {source}, {pluralize(sum(tile.triangles for tile in self.tiles), 'triangle')}, cells of "
            f"{self.site.voxel_m:.3g} m{fine}; {self.unseen_share:.1%} of its area is in no photo"
        )


def build_mesh(
    inputs: MeshInputs, voxel_m: float | None, work: Work, cache: Path, *, is_one_file: bool, folder: Path | None = None
) -> MeshModel:
    """The mesh in a folder, by default the scratch folder. In one file, a large site gets less detail.

    `cache` is that of the run.
    """
    crowns = inputs.surface.list_crown_places(inputs.points.area)
    site = survey_site(
        inputs.flight, inputs.points, inputs.transform, inputs.spacing_m, voxel_m, crowns,
        only_subject=inputs.only_subject,
    )  # fmt: skip
    if (outline := inputs.surface.site) and outline.holes is not None:
        site = cut_site(site, outline, inputs.transform)
    photos = list(place_photos(inputs.flight, inputs.depth_maps, site, work.scratch, inputs.maps))
    measuring = [photo for photo in photos if photo.depth_map]
    list(work.map_each(partial(MeshPhoto.store_depths, voxel_m=site.voxel_m), measuring, "depth maps"))
    fine = [replace(photo, stem=Path(f"{photo.stem}-fine")) for photo in measuring if site.detail > 1]
    list(work.map_each(partial(MeshPhoto.store_depths, voxel_m=choose_unit(site)), fine, "fine depth maps"))
    cell = site.voxel_m / float(metres_per_unit(inputs.points.crs)[0])
    # The kept cells serve, unless a tile would have to read too many of them.
    surface = inputs.surface.with_cell(cell if cell > 4.0 * inputs.surface.spacing else None)
    surface.prepare(work, inputs.points.area)
    volume = DistanceVolume(site, measuring, surface, inputs.transform, inputs.points.area, fine)
    share = min(_KEPT_SHARE, _USUAL_TRIANGLES / (_TRIANGLES_PER_COLUMN * site.columns) if is_one_file else 1.0)
    shaped = work.map_each(partial(_shape_tile, volume, share, folder or work.scratch), site.list_tiles(), "shapes")
    if not (tiles := [tile for column in shaped for tile in column]):
        if inputs.points.area is not None and not voxel_m:
            raise empty_area_error("no triangle lies there")
        raise EmptyResultError(
            "E-EXPORT-72", "the mesh would be empty", found=f"no surface in cells of {site.voxel_m:.3g} m",
            expected="cells that are much smaller than the site",
            hint="leave out --cell, or choose another" if voxel_m else "epitransfer dense RUN",
        )  # fmt: skip
    if site.is_from_ground or site.detail > 1:
        tiles = _drop_scraps(tiles, site)
    for photo in fine:
        photo.remove_files()
    boxes = np.array([tile.box for tile in tiles])
    balls = boxes.mean(axis=1), 0.5 * np.linalg.norm(np.ptp(boxes, axis=1), axis=1)
    shows = np.array([may_show(photo.view, photo.reach_m, *balls) for photo in photos])
    sights = ((photo, [tiles[k] for k in np.flatnonzero(row)]) for photo, row in zip(photos, shows, strict=True))
    samples = list(work.map_each(partial(_look, site.voxel_m, cache), sights, "sights", total=len(photos)))
    fields = [max(photo.view.camera.width, photo.view.camera.height) / photo.view.camera.focal_px for photo in photos]
    gains = _fit_gains(samples, site.distance_m * float(np.median(fields)) / CELLS)
    photos = [replace(photo, gain=gain) for photo, gain in zip(photos, gains, strict=True)]
    area_m2 = sum(tile.area_m2 for tile in tiles)
    texel_m = max(site.pixel_m, math.sqrt(area_m2 / _USUAL_TEXELS) if is_one_file else 0.0)
    fine_m2, fine_m = sum(tile.area_m2 for tile in tiles if tile.is_fine), site.subject.pixel_m if site.subject else 0.0
    fine_m = min(max(fine_m, math.sqrt(fine_m2 / _USUAL_TEXELS) if is_one_file else 0.0), texel_m)
    unseen_m2 = texture_tiles(tiles, photos, shows, site.voxel_m, texel_m, work, fine_m)
    is_reduced = bool(share < _KEPT_SHARE or texel_m > site.pixel_m)
    return MeshModel(tiles, site, inputs.transform, texel_m, unseen_m2 / area_m2, len(measuring), is_reduced)


def _shape_tile(volume: DistanceVolume, share: float, folder: Path, tile: tuple[int, int]) -> list[MeshTile]:
    site, tiles = volume.site, []
    longest_m = _LONGEST_PX * site.pixel_m * math.sqrt(_KEPT_SHARE / share)
    for layer, usual, pieces in volume.extract_cubes(tile):
        for number, whole in enumerate(chain([usual], pieces)):
            if not len(whole.triangles):
                continue
            if number:
                # The border stays, and a narrow piece would collapse onto it. It has 2 v - t edges, by Euler's formula.
                border_share = 2.0 * len(whole.vertices) / len(whole.triangles) - 1.0
                kept = min(share * _FINE_SHARE + 2.0 * max(border_share, 0.0), 1.0)
                mesh, error_m = simplify(whole, kept, site.finest_m, 2.0 * longest_m / site.detail)
            else:
                mesh, error_m = simplify(whole, share, site.voxel_m, longest_m)
            if len(mesh.triangles):
                key = (0, *tile, layer, number) if site.detail > 1 else (0, *tile, layer)
                tiles.append(MeshTile.store(key, folder, mesh, error_m))
    return tiles


def _drop_scraps(tiles: Sequence[MeshTile], site: MeshSite) -> list[MeshTile]:
    """The tiles without small loose pieces, such as bits of the background. From the air, only fine pieces go."""
    meshes = [tile.mesh() for tile in tiles]
    # Fine and usual triangles share no vertex, so all that meet in a voxel are joined.
    voxels = [((mesh.vertices - site.corner) / site.voxel_m + 0.25).astype(np.int64) for mesh in meshes]
    keys = [(own @ _VOXEL_KEY)[mesh.triangles] for own, mesh in zip(voxels, meshes, strict=True)]
    pieces = number_pieces(np.unique(np.concatenate(keys), return_inverse=True)[1].reshape(-1, 3))
    may_go = np.repeat([tile.is_fine or site.is_from_ground for tile in tiles], [tile.triangles for tile in tiles])
    of_triangles = np.concatenate([mesh.areas for mesh in meshes])
    areas_m2 = np.bincount(pieces, of_triangles)
    is_kept = ~may_go | (areas_m2[pieces] >= _LEAST_PIECE * np.bincount(pieces, of_triangles * may_go).max())
    kept = []
    for tile, mesh, own in zip(
        tiles, meshes, np.split(is_kept, np.cumsum([one.triangles for one in tiles])), strict=False
    ):
        if own.any():
            kept.append(MeshTile.store(tile.key, tile.folder, mesh.select(own), tile.error_m))
        else:
            tile.remove()
    return kept


def _look(voxel_m: float, cache: Path, job: tuple[MeshPhoto, Sequence[MeshTile]]) -> _ToneSample:
    photo, tiles = job
    depths = photo.store_sight((tile.mesh() for tile in tiles), voxel_m)
    return _ToneSample.from_picture(photo.view, read_preview(photo.image, cache), depths)


@dataclass(frozen=True, slots=True)
class _ToneSample:
    """The colours of a photo in coarse cells."""

    tones: Singles  # (rows, columns, 3) logarithms
    shown: Bools  # (rows, columns) where it shows the mesh
    places: Floats  # (n, 3) of these cells

    @classmethod
    def from_picture(cls, view: PinholeView, picture: Bytes, depths: Singles) -> _ToneSample:
        """From a photo at any size, and the depths of the mesh in its view."""
        size = shrunk_size(view.camera.width, view.camera.height, CELLS)
        u, v = (np.asarray(cv2.resize(one, size), np.float32) for one in view.pixels_in_view())
        depth_m = cv2.remap(depths, u, v, cv2.INTER_NEAREST)
        shown = np.asarray(depth_m > 0.0)
        places = view.points(np.column_stack([u[shown], v[shown]]), depth_m[shown])
        return cls(np.log(resize_image(picture, size) + np.float32(DARK)), shown, places)


def _fit_gains(samples: Sequence[_ToneSample], cell_m: float) -> Iterator[Singles]:
    """For each photo, smooth factors that bring it to the mean of all photos in cubes of this size."""
    cubes = np.unique(np.concatenate([one.places for one in samples]) // cell_m, axis=0, return_inverse=True)[1].ravel()
    photos = np.repeat(np.arange(len(samples)), [len(one.places) for one in samples])
    tones = np.concatenate([one.tones[one.shown] for one in samples])
    balance = solve_balance(SeenValues(photos, cubes, tones, np.ones(len(tones))), len(samples))
    ends = np.cumsum([len(one.places) for one in samples])
    for one, agreed, offset in zip(samples, np.split(balance.agreed, ends[:-1]), balance.offsets, strict=True):
        yield spread_gain(one.tones, one.shown, agreed, offset)
