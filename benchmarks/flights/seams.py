"""How visible the seamlines of an orthophoto are: its steps across them, over those along lines beside them.

usage: python -m benchmarks.flights.seams ORTHOPHOTO.tif SEAMLINES.gpkg [SURFACE.tif]

Along each border between two photos, two strips are sampled, one on each side and beyond the blending.
  colour  the difference of their mean colours, over 40 px
  edges   the difference of their profiles along the line, without these means: what one side has and the other lacks
The same strips are sampled around two parallel lines, 40 px to each side. Without visible seams, both ratios are about
1; they are less where the seams run through plain places.
Seams also follow walls, where the two sides differ by nature. With a surface, places near a wall are left out.
"""

from __future__ import annotations

import json
import sys
from collections import defaultdict
from collections.abc import Iterator
from itertools import pairwise

import cv2
import geopandas
import numpy as np
import rasterio
import shapely
from rasterio.vrt import WarpedVRT
from rasterio.windows import Window

from epitransfer.pipeline.core.geometry.arrays import Bools, Floats

# All in pixels: the length of a piece of a seam, the distances of a strip from it, and that of the parallel lines.
LENGTH, STRIP, BESIDE = 40, np.arange(6.0, 12.0), 40.0
BLOCK, MARGIN = 2048, 96
WALL_M = 1.0


def list_pieces(path: str, file: rasterio.DatasetReader) -> Floats:
    """(n, 2, 2) the ends of straight pieces of the borders between photos, as columns and rows."""
    parts = geopandas.read_file(path).geometry.affine_transform((~file.transform).to_shapely()).to_numpy()
    parts, pieces = shapely.set_precision(parts, 0.25), []
    for one, other in shapely.STRtree(parts).query(parts).T:
        if one < other:
            shared = shapely.intersection(parts[one].boundary, parts[other].boundary)
            for line in shapely.get_parts(shapely.line_merge(shared)):
                ends = shapely.get_coordinates(line.interpolate(np.arange(0.0, line.length, 1.2 * LENGTH)))
                pieces += pairwise(ends)
    found = np.array(pieces)
    return found[np.linalg.norm(found[:, 1] - found[:, 0], axis=1) > 0.7 * LENGTH]


def measure_steps(picture: Floats, pieces: Floats, shift: float) -> Floats:
    """(2, n) the steps of colour and of edges across lines that lie beside the pieces; NaN at an empty pixel."""
    along = np.diff(pieces, axis=1)[:, 0]
    along /= np.linalg.norm(along, axis=1, keepdims=True)
    across = along[:, ::-1] * (1.0, -1.0)
    line = pieces.mean(axis=1)[:, None] + (np.arange(LENGTH) - 0.5 * LENGTH)[:, None] * along[:, None] - 0.5
    sides = (
        np.mean([cv2.remap(picture, (line + far * across[:, None]).astype("f4"), None, 1) for far in strip], axis=0)
        for strip in (shift + STRIP, shift - STRIP)
    )
    difference = np.subtract(*sides)
    mean = difference.mean(axis=1, keepdims=True)
    return np.array([np.abs(mean).mean(axis=(1, 2)), np.abs(difference - mean).mean(axis=(1, 2))])


def find_walls(surface: str, file: rasterio.DatasetReader, left: int, top: int, shape: tuple[int, ...]) -> Bools:
    """The pixels of a block near which the surface rises by more than WALL_M."""
    place = file.transform * rasterio.Affine.translation(left, top)
    with rasterio.open(surface) as whole, WarpedVRT(whole, transform=place, height=shape[0], width=shape[1]) as part:
        heights = np.nan_to_num(part.read(1))
    return np.asarray(cv2.morphologyEx(heights, cv2.MORPH_GRADIENT, np.ones((13, 13), np.uint8)) > WALL_M)


def measure_blocks(file: rasterio.DatasetReader, pieces: Floats, surface: str | None) -> Iterator[Floats]:
    """(3, 2, n) for the seam and the two lines beside it."""
    blocks = defaultdict(list)
    for piece in pieces:
        blocks[tuple(piece.mean(axis=0) // BLOCK * BLOCK - MARGIN)].append(piece)
    for corner, some in blocks.items():
        left, top = np.maximum(corner, 0.0).astype(int).tolist()
        window = Window(left, top, BLOCK + 2 * MARGIN, BLOCK + 2 * MARGIN)
        picture = np.dstack(file.read(window=window, masked=True).astype("f4").filled(np.nan))
        if surface:
            picture[find_walls(surface, file, left, top, picture.shape[:2])] = np.nan
        picture = np.pad(picture, ((0, MARGIN), (0, MARGIN), (0, 0)), constant_values=np.nan)
        yield np.array([measure_steps(picture, np.array(some) - (left, top), far) for far in (0.0, BESIDE, -BESIDE)])


def main(orthophoto: str, seamlines: str, surface: str | None = None) -> None:
    """Prints one JSON object."""
    with rasterio.open(orthophoto) as file:
        steps = np.concatenate(list(measure_blocks(file, list_pieces(seamlines, file), surface)), axis=2)
    steps = steps[..., np.isfinite(steps).all(axis=(0, 1))].astype(float)
    on_seams, beside = steps[0].mean(axis=1), steps[1:].mean(axis=(0, 2))
    colour, edges = np.round(on_seams / beside, 3).tolist()
    print(json.dumps({"pieces": steps.shape[2], "colour": colour, "edges": edges, "steps": on_seams.round(2).tolist()}))


if __name__ == "__main__":
    main(*sys.argv[1:]) if len(sys.argv) in (3, 4) else sys.exit(__doc__)
