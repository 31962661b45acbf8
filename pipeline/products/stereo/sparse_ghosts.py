"""Dense depths follow what `fuse` has found: each shares the fate of the nearest sparse point, if that is a ghost.

Near a mirror image, so does each depth below the sparse ground.
"""

from __future__ import annotations

from collections.abc import Iterable
from dataclasses import dataclass
from pathlib import Path

import numpy as np
import pyarrow as pa
from scipy.spatial import cKDTree

from epitransfer.pipeline.core.files.tables import read_columns
from epitransfer.pipeline.core.flight import numpy_column
from epitransfer.pipeline.core.geometry.arrays import Bools, Floats
from epitransfer.pipeline.core.points.geoparquet import coordinates
from epitransfer.pipeline.core.points.tiling import rows_by_tile
from epitransfer.pipeline.fuse.bodies import GAP, UPRIGHT
from epitransfer.pipeline.fuse.ghosts import GhostCause

# A ghost speaks for places within this share of their depth. Water has few sparse points.
_REACH = {GhostCause.MIRROR: 2.0, GhostCause.DRIFT: 0.4, GhostCause.VEHICLE: 0.15, GhostCause.UNPROVEN: 0.15}
# Every so many places tell which tiles a photo sees.
_SAMPLED = 50
# So many sparse points show the ground above a place.
_AROUND = 4


@dataclass(frozen=True, slots=True)
class SparseGhosts:
    """The folders of `points` and `ghosts`."""

    points: Path
    ghosts: Path
    tile_m: int
    metres_per_unit: Floats  # (3,) of their CRS

    def measure_doubt(self, xyz_m: Floats, depth_m: Floats) -> Floats:
        """(n,) for places (n, 3) in the CRS: a further sigma as a share of the depth; infinite if refuted."""
        doubt = np.zeros(len(xyz_m))
        places_m = xyz_m[::_SAMPLED, :2]
        margin_m = np.minimum(depth_m[::_SAMPLED, None], self.tile_m)
        tiles = [tile for tile, _ in rows_by_tile(places_m - margin_m, places_m + margin_m, self.tile_m)]
        if not (ghosts := _read_tiles(self.ghosts, tiles, "cause", "doubt")):
            return doubt
        reach = np.array([_REACH[cause] for cause in ghosts["cause"].to_pylist()])
        stretched = xyz_m * UPRIGHT
        farthest_m = reach.max() * np.median(depth_m)
        to_ghost_m, nearest = map(np.asarray, self._index(ghosts).query(stretched, distance_upper_bound=farthest_m))
        rows = np.flatnonzero(np.isfinite(to_ghost_m))
        rows = rows[to_ghost_m[rows] < reach[nearest[rows]] * depth_m[rows]]
        if len(rows) and (points := _read_tiles(self.points, tiles)):
            # An unproven point is in both tables.
            follows = to_ghost_m[rows] <= self._index(points).query(stretched[rows])[0]
            by_water = ~follows & (numpy_column(ghosts, "cause") == GhostCause.MIRROR)[nearest[rows]]
            follows[by_water] = self._is_buried(xyz_m[rows[by_water]], depth_m[rows[by_water]], points)
            rows = rows[follows]
        of_ghosts = numpy_column(ghosts, "doubt")
        doubt[rows] = np.where(np.isnan(of_ghosts), np.inf, of_ghosts)[nearest[rows]]
        return doubt

    def _is_buried(self, xyz_m: Floats, depth_m: Floats, points: pa.Table) -> Bools:
        """(n,) whether places lie below all sound points around them, as the mirror image of a bank does."""
        sound_m = coordinates(points) * self.metres_per_unit
        tree = cKDTree(sound_m[:, :2], balanced_tree=False)
        near = np.asarray(tree.query(xyz_m[:, :2], range(1, min(_AROUND, len(sound_m)) + 1))[1])
        return np.asarray(xyz_m[:, 2] < sound_m[near, 2].min(axis=1) - GAP * depth_m)

    def _index(self, table: pa.Table) -> cKDTree:
        return cKDTree(coordinates(table) * self.metres_per_unit * UPRIGHT, balanced_tree=False)


def _read_tiles(folder: Path, tiles: Iterable[str], *columns: str) -> pa.Table | None:
    """The coordinates and these columns; None if no tile has a file."""
    files = [file for tile in tiles if (file := folder / f"{tile}.parquet").exists()]
    return pa.concat_tables(read_columns(file, [*"xyz", *columns]) for file in files) if files else None
