"""Gives each triangle the best photo that sees it, and packs these patches of the photos into textures."""

from __future__ import annotations

import math
from collections.abc import Callable, Iterator, Sequence
from dataclasses import dataclass, fields
from typing import Protocol

import cv2
import numpy as np
from scipy.sparse import csr_array
from scipy.spatial import KDTree

from epitransfer.pipeline.core.geometry.arrays import AnyArray, Bytes, Floats, Ints, Singles
from epitransfer.pipeline.inputs.readers.photos.image_decoding import halve_to
from epitransfer.pipeline.products.meshes.kernels import rate_triangles
from epitransfer.pipeline.products.meshes.triangles import Mesh, MeshPart, number_pieces
from epitransfer.pipeline.products.meshes.views import UNSEEN, project
from epitransfer.pipeline.products.stereo.views import PinholeView

# A vertex takes the mean colour of so many of the nearest ones that photos show.
_NEIGHBOURS = 12
# Each triangle has a square of texels. JPEG halves the resolution of colours, and viewers mix neighbouring texels.
_SQUARE_PX = 4

_NO_PHOTO = -1
# Flatter views only smear; the cosine of the angle to the normal.
_LEAST_COSINE = 0.1
# Merits are averaged with those of the neighbours so often, which makes patches large and their seams short.
_ROUNDS = 6
# A hidden triangle, as in a crevice, takes a photo that sees this share of its surroundings.
_CREVICE_SHARE = 0.5
# A hole takes the colour of its rim if all of it lies so near to that. The far side of a tree does, a tower's does not.
_HOLE_VOXELS = 45.0
# Patches are cut at about this size, so that they pack well. Then the largest texture; px.
_PATCH_PX, _PAGE_PX = 256, 4096
# Viewers interpolate between texels, so these stay around each triangle.
MARGIN_PX = 2
_JPEG_QUALITY = 85


class TextureSource(Protocol):
    """A photo, or a picture of finer tiles; `MeshPhoto` explains the members."""

    @property
    def view(self) -> PinholeView: ...  # noqa: D102
    @property
    def focal_px(self) -> float: ...  # noqa: D102
    @property
    def gain(self) -> Singles | None: ...  # noqa: D102
    def sight(self) -> Singles: ...  # noqa: D102
    def picture(self, least_px: int) -> Bytes: ...  # noqa: D102


@dataclass(frozen=True, slots=True)
class Cutouts:
    """Rectangles of photos. Pixels count from the corner of an image."""

    whole: Floats  # (n, 2) width and height of the photo at the scale of the rectangle
    start: Floats  # (n, 2) of the rectangle there
    size: Ints  # (n, 2)

    @classmethod
    def join(cls, parts: Sequence[Cutouts]) -> Cutouts:
        """All rectangles of several."""
        return cls(*(np.concatenate([getattr(one, field.name) for one in parts]) for field in fields(cls)))

    def cut(self, source: TextureSource) -> list[Bytes]:
        """The balanced colours (height, width, 3) of each rectangle; the source is decoded once."""
        least_px = (0.8 * self.whole.max(axis=1)).astype(np.int64).tolist()
        picture, colours = source.picture(max(least_px)), {}
        for number in np.argsort(-self.whole[:, 0], kind="stable"):
            picture = halve_to(picture, least_px[number])
            found = self._warp(picture, number)
            if source.gain is not None:
                found = cv2.multiply(found, self._warp(source.gain, number), dtype=cv2.CV_8U)
            colours[number] = found
        return [colours[number] for number in range(len(colours))]

    def _warp(self, image: AnyArray, number: int) -> AnyArray:
        """A rectangle of an image that covers the photo at any size."""
        step = image.shape[1::-1] / self.whole[number]
        matrix = np.column_stack([np.diag(step), (self.start[number] + 0.5) * step - 0.5])
        flags = cv2.INTER_LINEAR | cv2.WARP_INVERSE_MAP
        return cv2.warpAffine(image, matrix, self.size[number].tolist(), flags=flags, borderMode=cv2.BORDER_REPLICATE)


@dataclass(frozen=True, slots=True)
class _Patches:
    """Connected triangles, each group with a rectangle of one photo."""

    mesh: Mesh  # with separate vertices for each patch
    of_vertex: Ints  # the number of its patch
    pixels: Floats  # (n, 2) of the vertices in their rectangle
    source: Ints  # (patches,)
    cutouts: Cutouts


@dataclass(frozen=True, slots=True)
class TexturePlan:
    """Which source colours each triangle of a mesh. It needs no picture yet, so that many meshes can share each."""

    patches: _Patches | None
    unseen: Mesh  # what no source shows
    voxel_m: float

    @classmethod
    def choose(
        cls, mesh: Mesh, sources: Sequence[TextureSource], voxel_m: float, texel_m: float,
        least_share: float = _CREVICE_SHARE,
    ) -> TexturePlan:  # fmt: skip
        """Pixels are not finer than `texel_m`."""
        chosen = _choose_sources(mesh, sources, voxel_m, least_share)
        is_seen = chosen != _NO_PHOTO
        patches = _cut_patches(mesh.select(is_seen), chosen[is_seen], sources, texel_m) if is_seen.any() else None
        return cls(patches, mesh.select(~is_seen), voxel_m)

    def list_cutouts(self) -> dict[int, Cutouts]:
        """What it needs of each source, by its number."""
        if self.patches is None:
            return {}
        found = self.patches.cutouts
        rows = {int(number): self.patches.source == number for number in np.unique(self.patches.source)}
        return {number: Cutouts(found.whole[own], found.start[own], found.size[own]) for number, own in rows.items()}

    def paint(self, read: Callable[[int], Sequence[Bytes]]) -> Iterator[MeshPart]:
        """The textured parts, and those that no source shows. `read` gives the cutouts of a source."""
        seen, colours = [np.zeros((0, 3))], [np.zeros((0, 3), np.uint8)]
        for part, picture in _paint(self.patches, read) if self.patches else ():
            u, v = (part.places * picture.shape[1::-1]).astype(np.int64).T
            seen.append(part.mesh.vertices)
            colours.append(picture[v.clip(0, len(picture) - 1), u.clip(0, picture.shape[1] - 1)])
            yield part
        if len(self.unseen.triangles):
            found = colour_holes(
                self.unseen, np.concatenate(seen), np.concatenate(colours), _HOLE_VOXELS * self.voxel_m
            )
            yield from _paint_holes(self.unseen, found)


def _paint_holes(holes: Mesh, colours: Bytes) -> Iterator[MeshPart]:
    is_grey = (colours[holes.triangles] == UNSEEN).all(axis=(1, 2))
    if not is_grey.all():
        mesh, places, picture = paint_vertices(Mesh(holes.vertices, holes.triangles[~is_grey]), colours)
        yield MeshPart(mesh, places, encode_texture(picture), is_seen=False)
    if is_grey.any():
        mesh, grey = holes.select(is_grey), encode_texture(np.full((16, 16, 3), UNSEEN, np.uint8))
        yield MeshPart(mesh, np.full((len(mesh.vertices), 2), 0.5, np.float32), grey, is_seen=False)


def texture_mesh(
    mesh: Mesh, sources: Sequence[TextureSource], voxel_m: float, texel_m: float, least_share: float = _CREVICE_SHARE
) -> Iterator[MeshPart]:
    """All steps of a `TexturePlan` for a single mesh."""
    plan = TexturePlan.choose(mesh, sources, voxel_m, texel_m, least_share)
    cutouts = plan.list_cutouts()
    return plan.paint(lambda number: cutouts[number].cut(sources[number]))


def _choose_sources(mesh: Mesh, sources: Sequence[TextureSource], voxel_m: float, least_share: float) -> Ints:
    """The number of the source of each triangle."""
    count, ends = len(mesh.triangles), mesh.triangles.ravel()
    rows, shares = np.arange(len(ends)) // 3, (1.0 / np.bincount(ends)[ends]).astype(np.float32)
    from_vertices, to_vertices = (
        csr_array((np.full_like(shares, 1 / 3), (rows, ends))),
        csr_array((shares, (ends, rows))),
    )

    def smooth(values: AnyArray, rounds: int) -> Singles:
        for _ in range(rounds):
            values = np.asarray(from_vertices @ (to_vertices @ values))
        return values

    normals, middles = smooth(mesh.normals, 1), mesh.middles
    normals /= np.linalg.norm(normals, axis=1, keepdims=True) + 1e-30
    chosen, best, trust = np.full(count, _NO_PHOTO), np.zeros(count), np.empty(count, np.float32)
    for number, source in enumerate(sources):
        view, rays = source.view, source.view.pose.centre - middles
        distance_m = np.sqrt(np.einsum("ni,ni->n", rays, rays))
        cosine = np.einsum("ni,ni->n", rays, normals) / distance_m
        # On a slope, the depth changes within a pixel.
        slack_m = voxel_m + distance_m / view.pinhole.fx / np.maximum(cosine, 0.2)
        rate_triangles(project(view, mesh.vertices), mesh.triangles, slack_m, source.sight(), trust)
        if not (is_seen := (trust > 0.0) & (cosine > _LEAST_COSINE)).any():
            continue
        merit = is_seen * trust * np.sqrt(np.abs(cosine)) * source.focal_px / distance_m
        around, share = smooth(np.column_stack([merit, is_seen]).astype(np.float32), _ROUNDS).T
        is_near = (trust >= 0.0) & (share >= least_share)
        merit = np.where(is_seen, around, is_near * 1e-3 * (around + 1e-3 * (1.0 + cosine) / distance_m))
        chosen[merit > best], best = number, np.maximum(best, merit)
    return chosen


def _cut_patches(mesh: Mesh, chosen: Ints, sources: Sequence[TextureSource], texel_m: float) -> _Patches:
    cubes = ((mesh.middles - mesh.box[0]) / (_PATCH_PX * texel_m)).astype(np.int64)
    groups = np.ravel_multi_index((chosen, *cubes.T), (len(sources), *cubes.max(axis=0) + 1))
    keys, triangles = np.unique(groups[:, None] * len(mesh.vertices) + mesh.triangles, return_inverse=True)
    mesh = Mesh(mesh.vertices[keys % len(mesh.vertices)], triangles.reshape(-1, 3))
    of_triangle, of_vertex = number_pieces(mesh.triangles), np.empty(len(keys), np.int64)
    source = np.empty(of_triangle.max() + 1, np.int64)
    of_vertex[mesh.triangles], source[of_triangle] = of_triangle[:, None], chosen
    shares, whole = np.empty((2, len(keys), 2))
    for number in np.unique(source):
        one, rows = sources[number], source[of_vertex] == number
        camera, projected = one.view.camera, project(one.view, mesh.vertices[rows])
        size = np.array([camera.width, camera.height])
        shares[rows] = (camera.project(one.view.pinhole.rays(projected[:, :2])) + 0.5) / size
        whole[rows] = size / camera.focal_px * np.minimum(one.focal_px, projected[:, 2:] / texel_m)
    order = np.argsort(of_vertex, kind="stable")
    firsts, shares = np.searchsorted(of_vertex[order], np.arange(len(source))), np.nan_to_num(shares)
    low, high = (one.reduceat(shares[order], firsts) for one in (np.minimum, np.maximum))
    whole = np.maximum.reduceat(whole[order], firsts)
    whole /= np.maximum(((high - low) * whole).max(axis=1, keepdims=True) / (4 * _PATCH_PX), 1.0)
    start = np.floor(low * whole) - MARGIN_PX
    size = (np.ceil(high * whole) + MARGIN_PX - start).astype(np.int64)
    return _Patches(mesh, of_vertex, shares * whole[of_vertex] - start[of_vertex], source, Cutouts(whole, start, size))


def _pack(sizes: Ints) -> Ints:
    """Column, row and page (n, 3) for rectangles (n, 2), in rows of similar heights."""
    width = min(max(math.isqrt(int(1.1 * sizes.prod(axis=1).sum())), sizes[:, 0].max()), _PAGE_PX)
    places, (x, y, page, row_px) = np.empty((len(sizes), 3), np.int64), (0, 0, 0, 0)
    for number in np.argsort(-sizes[:, 1], kind="stable"):
        wide, high = sizes[number].tolist()
        if x + wide > width:
            x, y, row_px = 0, y + row_px, 0
        if y + high > _PAGE_PX:
            x, y, page, row_px = 0, 0, page + 1, 0
        places[number], x, row_px = (x, y, page), x + wide, max(row_px, high)
    return places


def _paint(patches: _Patches, read: Callable[[int], Sequence[Bytes]]) -> Iterator[tuple[MeshPart, Bytes]]:
    sizes = patches.cutouts.size
    places = _pack(sizes)
    ends = [(places[:, :2] + sizes)[places[:, 2] == page].max(axis=0) for page in range(places[:, 2].max() + 1)]
    pages = [np.full((*(-(-end[::-1] // 16) * 16), 3), UNSEEN, np.uint8) for end in ends]
    for number in np.unique(patches.source).tolist():
        for (x, y, page), colours in zip(places[patches.source == number].tolist(), read(number), strict=True):
            pages[page][y : y + colours.shape[0], x : x + colours.shape[1]] = colours
    of_vertex = places[patches.of_vertex]
    for page, picture in enumerate(pages):
        rows = of_vertex[:, 2] == page
        shares = (patches.pixels[rows] + of_vertex[rows, :2]) / picture.shape[1::-1]
        mesh = patches.mesh.select(rows[patches.mesh.triangles[:, 0]])
        yield MeshPart(mesh, shares.astype("f4"), encode_texture(picture)), picture


def encode_texture(picture: Bytes) -> bytes:
    """(height, width, 3) as a JPEG."""
    in_order = cv2.cvtColor(picture, cv2.COLOR_RGB2BGR)
    return cv2.imencode(".jpg", in_order, (cv2.IMWRITE_JPEG_QUALITY, _JPEG_QUALITY))[1].tobytes()


def colour_holes(holes: Mesh, seen: Floats, colours: Bytes, reach_m: float) -> Bytes:
    """The colours (n, 3) of the vertices, from places (m, 3) that photos show, and their colours.

    A hole stays grey if a part of it lies farther than `reach_m` from all of them.
    """
    found = np.full(holes.vertices.shape, UNSEEN, np.uint8)
    if len(seen) < _NEIGHBOURS:
        return found
    distances_m, nearest = map(np.asarray, KDTree(seen).query(holes.vertices, _NEIGHBOURS))
    pieces = number_pieces(holes.triangles)
    is_large = np.bincount(pieces, distances_m[holes.triangles[:, 0], 0] > reach_m) > 0
    small = np.unique(holes.triangles[~is_large[pieces]])
    found[small] = colours[nearest[small]].mean(axis=1).round()
    return found


def paint_vertices(mesh: Mesh, colours: Bytes) -> tuple[Mesh, Singles, Bytes]:
    """A mesh with the colours (n, 3) at its vertices: its own vertices, their places in a picture, and this picture."""
    count = len(mesh.triangles)
    columns = math.ceil(math.sqrt(count))
    rows = math.ceil(count / columns)
    # The corners of a triangle lie in the middles of three inner texels; the others continue its colours.
    first, last = 1.5, _SQUARE_PX - 1.5
    across, down = (np.mgrid[:_SQUARE_PX, :_SQUARE_PX][::-1] + 0.5 > 0.5 * _SQUARE_PX).astype(np.float32)
    weights = np.array([1.0 - across - down, across, down])
    squares = np.full((rows * columns, _SQUARE_PX, _SQUARE_PX, 3), UNSEEN, np.uint8)
    squares[:count] = np.einsum("kij,nkc->nijc", weights, colours[mesh.triangles].astype(np.float32)).clip(0, 255)
    picture = squares.reshape(rows, columns, _SQUARE_PX, _SQUARE_PX, 3).swapaxes(1, 2).reshape(rows * _SQUARE_PX, -1, 3)
    origins = np.column_stack(np.divmod(np.arange(count), columns)[::-1]) * _SQUARE_PX
    pixels = origins[:, None] + np.array([(first, first), (last, first), (first, last)])
    places = (pixels.reshape(-1, 2) / picture.shape[1::-1]).astype(np.float32)
    return Mesh(mesh.corners.reshape(-1, 3), np.arange(3 * count).reshape(-1, 3)), places, picture
