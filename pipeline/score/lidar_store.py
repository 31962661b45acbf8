"""Stores the LiDAR returns near a flight on disk, by ground cell, at the resolution of the cameras."""

from __future__ import annotations

from collections import defaultdict
from collections.abc import Iterable, Iterator, Sequence
from dataclasses import dataclass, replace
from functools import partial
from pathlib import Path
from typing import Self

import numpy as np
import scipy  # Its parts load at their first use, and the process that decodes tiles needs none.
from pyproj import CRS

from epitransfer.pipeline.core.errors import EmptyResultError, InputError, ResourceError
from epitransfer.pipeline.core.geodesy.crs import CrsTransform, FrameTransform, PolynomialTransform, crs_height_datum
from epitransfer.pipeline.core.geodesy.enu import SEMI_MAJOR_M, EnuFrame, IdentityTransform
from epitransfer.pipeline.core.geodesy.vertical_datums import LOCAL, GeoidSetting
from epitransfer.pipeline.core.geometry.arrays import AnyArray, Bools, Floats, Ints
from epitransfer.pipeline.core.geometry.groups import rows_by_group
from epitransfer.pipeline.core.progress import say
from epitransfer.pipeline.core.workers.work import Work
from epitransfer.pipeline.inputs.readers.lidar.decoding import (
    ReturnCounts,
    TilePiece,
    read_classified_piece,
    run_decoder,
    run_decoder_in_subprocess,
    split_tile,
)
from epitransfer.pipeline.inputs.readers.lidar.height_rasters import read_raster_cells
from epitransfer.pipeline.inputs.readers.lidar.kept_returns import KeptReturns
from epitransfer.pipeline.inputs.readers.lidar.tiles import NOISE_CLASSES, LidarTile

# Cells of the coverage mask per range, and their largest number along an axis.
_CELLS_PER_REACH, _MOST_CELLS = 12.0, 1_000


@dataclass(frozen=True, slots=True)
class CoverageMask:
    """The area near the cameras in a CRS, to skip other returns before they are transformed."""

    origin: Floats  # (2,) x and y of the lower corner
    cell: Floats  # (2,) cell size in units of the CRS
    within: Bools  # (columns, rows) whether a camera may see the cell; border cells are out of range

    @classmethod
    def around_cameras(cls, centres_in_enu_m: Floats, reach_m: float, transform: FrameTransform) -> Self:
        """The mask for cameras (n, 3), ENU m, up to a horizontal distance."""
        lower, upper = box_in_crs(transform, centres_in_enu_m, reach_m)
        size = np.ptp(centres_in_enu_m[:, :2], axis=0) + 2.0 * reach_m
        count = np.clip(np.ceil(size * _CELLS_PER_REACH / reach_m), 1, _MOST_CELLS).astype(np.int64)
        cell = (upper - lower)[:2] / count
        # One more cell on each side, so that everything outside the grid is out of range.
        x, y = (lower[i] + (np.arange(-1, count[i] + 1) + 0.5) * cell[i] for i in range(2))
        middles = np.stack(np.meshgrid(x, y, [(lower[2] + upper[2]) / 2.0], indexing="ij"), axis=-1).reshape(-1, 3)
        away = np.asarray(
            scipy.spatial.cKDTree(centres_in_enu_m[:, :2]).query(transform.enu_from_crs(middles)[:, :2])[0]
        )
        within = (away <= reach_m + np.max(size / count)).reshape(tuple(count + 2))
        within[[0, -1]] = within[:, [0, -1]] = False
        return cls(lower[:2] - cell, cell, within)

    @property
    def upper(self) -> Floats:
        """(2,) x and y of the upper corner."""
        return self.origin + np.array(self.within.shape) * self.cell

    def covers(self, x: Floats, y: Floats) -> Bools:
        """(n,) whether a camera may see positions in the CRS."""
        column, row = (
            np.clip((at - self.origin[i]) * (1.0 / self.cell[i]), 0.0, self.within.shape[i] - 1.0).astype(np.int64)
            for i, at in enumerate((x, y))
        )
        return self.within[column, row]

    def overlaps(self, lower: AnyArray, upper: AnyArray) -> bool:
        """Whether a camera may see a part of a box in the CRS, given by its corners (2+,)."""
        first, last = (np.floor((np.asarray(corner)[:2] - self.origin) / self.cell) for corner in (lower, upper))
        first, last = (np.clip(at, 0, np.array(self.within.shape) - 1).astype(np.int64) for at in (first, last))
        return bool(self.within[first[0] : last[0] + 1, first[1] : last[1] + 1].any())


# Largest number of returns in memory; with their search trees, about 100 bytes each.
MOST_RETURNS = 3_000_000
# Margin for the curved sides of a box in another CRS.
_MARGIN_M = 2.0


@dataclass(frozen=True, slots=True)
class LidarSurvey:
    """LiDAR tiles and the transformation to the local frame."""

    tiles: tuple[LidarTile, ...]
    frame: EnuFrame | None = None  # local frame; None for tiles that are already in it
    geoid: GeoidSetting = None  # geoid height in metres, a grid file, or None, as configured
    height_datum: str = LOCAL  # height datum of the frame
    keeps_heights: bool = False  # whether the heights of the tiles count as those of the frame, whatever their datum
    set_aside: tuple[tuple[Path, str], ...] = ()  # further tiles at the map, each with the reason not to use it
    has_map_heights: bool = False  # whether the map is tied to these tiles, and so shares their zero without a datum

    @property
    def from_above(self) -> bool:
        """Whether the tiles come from an aerial survey. Tiles in the run's own frame may include ceilings."""
        return self.frame is not None

    def transforms(self) -> dict[str, FrameTransform]:
        """The transformation from each CRS among the tiles, by its WKT. Built once per CRS, because PROJ is slow."""
        return {wkt: self.transform(wkt) for wkt in dict.fromkeys(tile.crs_wkt for tile in self.tiles)}

    def transform(self, crs_wkt: str) -> FrameTransform:
        """The transformation from a CRS to the local frame; without a frame on earth, both are the same."""
        if self.frame is None:
            return IdentityTransform()
        crs = CRS.from_wkt(crs_wkt)
        return CrsTransform(
            crs, self.frame, crs_height_datum(crs) if self.keeps_heights else self.height_datum, self.geoid
        )

    def overlapping(self, centres_in_enu_m: Floats, max_range_m: float) -> tuple[LidarTile, ...]:
        """The tiles that overlap the area within a distance of the cameras (n, 3), ENU m."""
        boxes = {
            wkt: box_in_crs(transform, centres_in_enu_m, max_range_m) for wkt, transform in self.transforms().items()
        }
        return tuple(tile for tile in self.tiles if tile.overlaps(*boxes[tile.crs_wkt]))


def box_in_crs(transform: FrameTransform, centres: Floats, reach_m: float) -> tuple[Floats, Floats]:
    """Lower and upper corner (3,) of the box around cameras (n, 3), ENU m, with a margin, in another CRS."""
    lower = centres.min(axis=0) - reach_m - _MARGIN_M
    upper = centres.max(axis=0) + reach_m + _MARGIN_M
    grid = np.meshgrid(*(np.linspace(low, high, 3) for low, high in zip(lower, upper, strict=True)))
    corners = transform.crs_from_enu(np.stack([axis.ravel() for axis in grid], axis=-1))
    return corners.min(axis=0), corners.max(axis=0)


# Size of the ground cells on disk; each holds some ten thousand returns.
_CELL_M = 32.0
# Single precision is enough for offsets from the corner of a cell.
_RECORD = np.dtype("<f4")
# East, north, up and class.
_FIELDS = 4
_INDEX = np.dtype([("column", "<i4"), ("row", "<i4"), ("piece", "<i4"), ("start", "<i8"), ("count", "<i8")])
# A return within so many spacings of a point, in the plan, may be among those that it is compared with.
_AT_POINT_SPACINGS = 2.0
# Two files may round the same return differently.
_SAME_RETURN_M = 0.02
_COMPARED_CELLS = 16
_BLOCK = 65_536
_MARGIN = 0.1
# Spacing of the returns that is dense enough, in pixels of the nearest camera.
_SPACING_PX = 5.0
# From here on, the publisher of a tile defines its classes (LAS 1.4, table 17).
_OWN_CLASSES = 64
# Of the returns. Fewer in such classes are single objects, which hardly change a score or a tie.
_NOTABLE_SHARE = 0.01
_CLASS_KEYS = "score.lidar_classes or refine.reference_classes"


@dataclass(frozen=True, slots=True)
class ReturnStore:
    """LiDAR returns on disk, by ground cell."""

    folder: Path
    tile_names: tuple[str, ...] = ()  # file name without suffix, by piece
    paths: tuple[Path, ...] = ()  # by piece
    rejected: frozenset[Path] = frozenset()  # the tiles of which no return near the cameras has a class that is used
    set_aside: tuple[tuple[Path, str], ...] = ()  # see `LidarSurvey`
    raised_m: float = 0.0  # the returns are read so much higher, along their verticals

    def list_tiles(self, points_in_enu_m: Floats | None = None) -> set[Path]:
        """The tiles with returns at some of the points (n, 3); without points, those with any returns."""
        index = np.load(self.folder / "index.npy")
        if points_in_enu_m is None:
            return {self.paths[piece] for piece in index["piece"]}
        found, tree = set[Path](), scipy.spatial.cKDTree(points_in_enu_m[:, :2])
        for entry in index:
            if (path := self.paths[entry["piece"]]) not in found:
                reach_m = _AT_POINT_SPACINGS * _CELL_M / np.sqrt(entry["count"])
                away_m = tree.query(self._read(entry)[:2].T, distance_upper_bound=reach_m)[0]
                if np.isfinite(away_m).any():
                    found.add(path)
        return found

    def of_tile(self, name: str) -> Floats:
        """The returns (m, 3) of one file, ENU m."""
        index = np.load(self.folder / "index.npy")
        own = np.isin(index["piece"], [piece for piece, tile in enumerate(self.tile_names) if tile == name])
        return np.concatenate([np.zeros((0, 3)), *(self._read(entry)[:3].T for entry in index[own])])

    def near_cameras(self, centres_in_enu_m: Floats, max_range_m: float, most: int = MOST_RETURNS) -> Floats:
        """The returns (m, 3) within a horizontal distance of any camera (n, 3), ENU m, or every k-th of them."""
        return self.read_near(centres_in_enu_m, max_range_m, most)[0]

    def read_near(
        self, centres_in_enu_m: Floats, max_range_m: float, most: int = MOST_RETURNS
    ) -> tuple[Floats, AnyArray]:
        """As `near_cameras`, with their classes (m,)."""
        returns, classes = self.read_cells(centres_in_enu_m, max_range_m, most)
        is_near = scipy.spatial.cKDTree(centres_in_enu_m[:, :2]).query(returns[:, :2])[0] <= max_range_m
        return returns[is_near], classes[is_near]

    def read_cells(self, places: Floats, reach_m: float, most: int = MOST_RETURNS) -> tuple[Floats, AnyArray]:
        """As `read_near`, but with the whole of each ground cell, which is quicker."""
        index = self._find_cells(places, reach_m)
        stride = max(1, -(-int(index["count"].sum()) // most))
        parts, classes, before = [np.zeros((0, 3))], [np.zeros(0, np.uint8)], 0
        for entry in index:
            stored = self._read(entry)[:, -before % stride :: stride]
            parts.append(stored[:3].T.copy())
            classes.append(stored[3].astype(np.uint8))
            before += int(entry["count"])
        return np.concatenate(parts), np.concatenate(classes)

    def count_near(self, places: Floats, reach_m: float) -> int:
        """The number of returns in the cells of `read_cells`."""
        return int(self._find_cells(places, reach_m)["count"].sum())

    def _find_cells(self, places: Floats, reach_m: float) -> AnyArray:
        index: AnyArray = np.load(self.folder / "index.npy")
        middles = (np.column_stack([index["column"], index["row"]]) + 0.5) * _CELL_M
        index = index[scipy.spatial.cKDTree(places[:, :2]).query(middles, p=np.inf)[0] <= reach_m + _CELL_M / 2.0]
        return index[np.lexsort((index["start"], index["piece"], index["row"], index["column"]))]

    def _read(self, entry: AnyArray) -> Floats:
        stored = _read_stored(self.folder, entry).astype(np.float64)
        stored[0] += float(entry["column"]) * _CELL_M
        stored[1] += float(entry["row"]) * _CELL_M
        stored[:2] *= 1.0 + self.raised_m / SEMI_MAJOR_M
        stored[2] += self.raised_m
        return stored


@dataclass(frozen=True, slots=True)
class _StoreJob:
    survey: LidarSurvey
    masks: dict[str, CoverageMask]  # by the WKT of the CRS
    fits: dict[str, PolynomialTransform | None]  # fast transformations to the local frame, by the WKT of the CRS
    spacing_m: float  # returns need not be denser than this; 0 to keep all
    folder: Path


def store_returns(
    work: Work,
    local: LidarSurvey,
    centres_in_enu_m: Floats,
    max_range_m: float,
    folder: Path,
    focal_px: float,
    nearest_m: float = 0.0,
    kept: KeptReturns | None = None,
) -> ReturnStore:
    """Decodes every tile near some places (n, 3), ENU m, once, and stores the returns within a distance of them.

    Returns that are denser than the pixels of the longest focal length are thinned. `nearest_m` is the distance of
    the nearest ground from the cameras; without it, the places are the cameras.
    """
    folder.mkdir(parents=True, exist_ok=True)
    masks, fits = {}, {}
    spacing_m = np.inf
    for wkt, transform in local.transforms().items():
        if tiles := [tile for tile in local.tiles if tile.crs_wkt == wkt and tile.point_count]:
            masks[wkt] = CoverageMask.around_cameras(centres_in_enu_m, max_range_m, transform)
            top_m = transform.enu_from_crs(np.array([tile.maximum for tile in tiles]))[:, 2].max()
            above_m = nearest_m or max(centres_in_enu_m[:, 2].min() - top_m, 0.0)
            spacing_m = min(spacing_m, above_m * _SPACING_PX / focal_px)
            fits[wkt] = _fit(transform, masks[wkt], tiles) if local.frame is not None else None
    pieces = (p for tile in local.tiles if tile.point_count for p in split_tile(tile, masks[tile.crs_wkt].overlaps))
    items = list(enumerate(replace(piece, kept=kept) for piece in pieces))
    # The sweeps are already thinned, and indoor surfaces are small.
    job = _StoreJob(local, masks, fits, float(spacing_m) if local.from_above else 0.0, folder)
    seen, entries = ReturnCounts(), [np.zeros(0, _INDEX)]
    try:
        for part, came_by in work.map(partial(write_returns, job), items, shard=1, label="tiles"):
            entries.append(part)
            seen.add(came_by)
    except ResourceError:
        # A worker crashed. Decode the pieces it may have worked on one by one, to find the damaged tile.
        for item in items[len(entries) - 1 :]:
            if _file(folder, item[0]).exists():
                run_decoder_in_subprocess(partial(_write_returns, job), [item], item[1].tile.path)
        raise
    if kept and not kept.is_filled:
        kept.clear()
    index = np.concatenate(entries)
    paths = tuple(piece.tile.path for _, piece in items)
    distinct = _remove_repeats(folder, index, paths) if local.from_above else index
    _check_one_survey(local, folder, distinct, paths)
    np.save(folder / "index.npy", distinct)
    if not len(index) and seen.by_class.sum():
        raise _only_noise_error(local, seen)
    if seen.by_class[_OWN_CLASSES:].any() and not local.tiles[0].classes:
        _name_own_classes(work, seen)
    stored, used = ({paths[piece] for piece in some["piece"]} for some in (index, distinct))
    set_aside = (*local.set_aside, *((path, "other files hold the same returns") for path in sorted(stored - used)))
    return ReturnStore(folder, tuple(path.stem for path in paths), paths, frozenset(seen.tiles - stored), set_aside)


def _remove_repeats(folder: Path, index: AnyArray, paths: Sequence[Path]) -> AnyArray:
    """The index without the returns that an earlier file holds too, as a buffer or a merged copy does."""
    index = index.copy()
    for earlier, later in _list_shared_cells(index, paths):
        tree = scipy.spatial.cKDTree(
            _read_cell(folder, index[earlier])[:, :3], balanced_tree=False, compact_nodes=False
        )
        for row in later:
            stored = _read_stored(folder, index[row])
            is_new = np.isinf(tree.query(stored[:3].T, distance_upper_bound=_SAME_RETURN_M)[0])
            index["count"][row] = is_new.sum()
            with _file(folder, int(index["piece"][row])).open("r+b") as out:
                out.seek(int(index["start"][row]) * _FIELDS * _RECORD.itemsize)
                out.write(np.ascontiguousarray(stored[:, is_new]).data)
    return index[index["count"] > 0]


def _check_one_survey(survey: LidarSurvey, folder: Path, index: AnyArray, paths: Sequence[Path]) -> None:
    """Stops if a file repeats the ground of others at another height. Nothing tells which of them is right."""
    if not survey.from_above or any(tile.is_raster for tile in survey.tiles):
        return
    from epitransfer.pipeline.score.tile_contents import measure_step_m  # noqa: PLC0415 - decoders need no numba

    shared = defaultdict(list)
    for earlier, later in _list_shared_cells(index, paths):
        shared[paths[index["piece"][later[0]]]].append((index[earlier], index[later]))
    for path, cells in shared.items():
        some = cells[:: 1 + len(cells) // _COMPARED_CELLS]
        step_m = measure_step_m([(_read_cell(folder, old), _read_cell(folder, new)) for old, new in some])
        if step_m is not None:
            other = paths[cells[0][0]["piece"][0]]
            raise InputError(
                "E-LIDAR-23", "two surveys of the same ground have different heights", where=str(path),
                found=f"ground that lies {abs(step_m):.2f} m {'above' if step_m > 0 else 'below'} that of {other.name}",
                expected="files of one survey, with one height datum", hint="name only the files of one survey",
            )  # fmt: skip


def _list_shared_cells(index: AnyArray, paths: Sequence[Path]) -> Iterator[tuple[Ints, Ints]]:
    """For each cell of each file that earlier files have too: their rows of the index, and its own."""
    number = {path: k for k, path in enumerate(dict.fromkeys(paths))}
    file = np.array([number[path] for path in paths], np.int64)[index["piece"]]
    cell = np.unique(np.column_stack([index["column"], index["row"]]), axis=0, return_inverse=True)[1].ravel()
    for rows in rows_by_group(cell).values():
        for later in np.unique(file[rows])[1:]:
            yield rows[file[rows] < later], rows[file[rows] == later]


def _read_cell(folder: Path, entries: AnyArray) -> AnyArray:
    """(n, 4) the returns of some rows of the index that share a cell."""
    return np.hstack([_read_stored(folder, entry) for entry in entries]).T


def _read_stored(folder: Path, entry: AnyArray) -> AnyArray:
    """(4, n) the returns of a row of the index, from the corner of their cell."""
    count = int(entry["count"])
    with _file(folder, int(entry["piece"])).open("rb") as file:
        file.seek(int(entry["start"]) * _FIELDS * _RECORD.itemsize)
        return np.fromfile(file, _RECORD, _FIELDS * count).reshape(_FIELDS, count)


def write_returns(job: _StoreJob, items: Sequence[tuple[int, TilePiece]]) -> tuple[AnyArray, ReturnCounts]:
    """Writes the returns of some pieces of one tile by ground cell; gives rows of the index, and counts of returns."""
    return run_decoder(partial(_write_returns, job), items, items[0][1].tile.path)


def _write_returns(job: _StoreJob, items: Sequence[tuple[int, TilePiece]]) -> tuple[AnyArray, ReturnCounts]:
    seen, entries = ReturnCounts(), [np.zeros(0, _INDEX)]
    for number, piece in items:
        wkt = piece.tile.crs_wkt
        transform, fit, mask = job.survey.transform(wkt), job.fits[wkt], job.masks[wkt]
        written, stride = 0, max(int(_density(piece.tile, transform) * job.spacing_m**2), 1)
        chunks: Iterable[Floats]
        if piece.tile.is_raster:
            # Their reader thins the cells along both axes.
            cells, stride, fit = read_raster_cells(piece.tile, mask.origin, mask.upper).T, 1, None
            chunks = [np.pad(cells, ((0, 1), (0, 0)))] if cells.size else []
        else:
            chunks = read_classified_piece(piece, mask.covers, seen)
        with _file(job.folder, number).open("wb") as file:
            for chunk in chunks:
                blocks = []
                for start in range(0, chunk.shape[1], _BLOCK):
                    block = chunk[:, start : start + _BLOCK : stride]
                    points = block[:3]
                    points = fit.enu_from_crs(points, transform) if fit else transform.enu_from_crs(points.T).T
                    blocks.append(np.vstack([points, block[3]])[:, np.isfinite(points).all(axis=0)])
                rows, stored = _sort_into_cells(np.concatenate(blocks, axis=1), number, written)
                # Unlike `tofile`, this reports why writing failed.
                file.write(stored.data)
                written += int(rows["count"].sum())
                entries.append(rows)
    return np.concatenate(entries), seen


def _sort_into_cells(points: Floats, number: int, written: int) -> tuple[AnyArray, AnyArray]:
    """Sorts returns by ground cell: rows of the index, and the data to write."""
    if not points.shape[1]:
        return np.zeros(0, _INDEX), np.zeros(0, _RECORD)
    cell = np.floor(points[:2] / _CELL_M).astype(np.int32)
    low = cell.min(axis=1, keepdims=True)
    wide = int(cell[1].max() - low[1, 0]) + 1
    flat = (cell[0] - low[0]) * wide + (cell[1] - low[1])
    # numpy uses the faster radix sort for 16-bit integers.
    order = np.argsort(flat.astype(np.uint16) if flat.max() < 1 << 16 else flat, kind="stable")
    flat = flat[order]
    starts = np.flatnonzero(np.concatenate([[True], flat[1:] != flat[:-1]]))
    counts = np.diff(np.append(starts, len(flat)))
    rows = np.zeros(len(starts), _INDEX)
    rows["column"], rows["row"] = low[0] + flat[starts] // wide, low[1] + flat[starts] % wide
    rows["piece"], rows["start"], rows["count"] = number, written + starts, counts
    sorted_points = points[:, order]
    sorted_points[:2] -= cell[:, order] * _CELL_M
    stored = sorted_points.astype(_RECORD)
    return rows, np.concatenate([stored[:, s : s + n].ravel() for s, n in zip(starts, counts, strict=True)])


def _fit(transform: FrameTransform, mask: CoverageMask, tiles: Sequence[LidarTile]) -> PolynomialTransform | None:
    """The transformation as a polynomial in the common area of tiles and cameras; None without such an area."""
    lower, upper = np.min([tile.minimum for tile in tiles], axis=0), np.max([tile.maximum for tile in tiles], axis=0)
    lower[:2] = np.maximum(lower[:2], mask.origin)
    upper[:2] = np.minimum(upper[:2], mask.upper)
    if not np.all(lower <= upper):
        return None
    margin = _MARGIN * (upper - lower) + mask.cell.max()
    return PolynomialTransform.fit(transform, lower - margin, upper + margin)


def _density(tile: LidarTile, transform: FrameTransform) -> float:
    """Returns per square metre of the tile's bounding box."""
    corners = np.array([tile.minimum, tile.maximum])
    level = (corners[0, 2] + corners[1, 2]) / 2.0
    x, y = corners[:, 0], corners[:, 1]
    box = transform.enu_from_crs(np.array([[x[0], y[0], level], [x[1], y[0], level], [x[0], y[1], level]]))
    sides = np.linalg.norm(box[1:, :2] - box[0, :2], axis=1)
    return float(tile.point_count / max(float(np.prod(sides)), 1.0))


def _file(folder: Path, number: int) -> Path:
    return folder / f"{number:06d}.f4"


def _list_classes(seen: ReturnCounts, first: int = 0) -> str:
    counts = enumerate(seen.by_class[first:], first)
    return ", ".join(f"{count:,} of class {number}" for number, count in counts if count)


def _name_own_classes(work: Work, seen: ReturnCounts) -> None:
    """A note on the classes that the publisher defines; a warning with a hint if they have many returns."""
    text = f"LiDAR returns in the publisher's own classes are used: {_list_classes(seen, _OWN_CLASSES)}"
    if seen.by_class[_OWN_CLASSES:].sum() < _NOTABLE_SHARE * seen.by_class.sum():
        # No hint: without the returns of a pole, its points would count as errors of the ground.
        say(f"note: {text}")
        return
    standard = [str(k) for k in np.flatnonzero(seen.by_class[:_OWN_CLASSES]) if k not in NOISE_CLASSES]
    if standard:
        text += f". Keep them if the photos show these objects. If not, set {_CLASS_KEYS} to {','.join(standard)}"
    work.warn(text)


def _only_noise_error(local: LidarSurvey, seen: ReturnCounts) -> EmptyResultError:
    classes = _list_classes(seen)
    if chosen := local.tiles[0].classes:
        return EmptyResultError(
            "E-LIDAR-12", "no LiDAR return near the flight has one of the chosen classes",
            where=str(local.tiles[0].path), found=f"{classes}; {seen.withheld:,} withheld",
            expected=f"returns of the classes {list(chosen)}", hint=f"correct {_CLASS_KEYS}",
        )  # fmt: skip
    return EmptyResultError(
        "E-LIDAR-12", "all LiDAR returns near the flight are classified as noise or withheld",
        where=str(local.tiles[0].path), found=f"{classes}; {seen.withheld:,} withheld",
        expected=f"returns of classes other than {' and '.join(map(str, NOISE_CLASSES))} (noise), not withheld",
        hint="classify the tiles again, or set all classes to 1 (unclassified): "
        "pdal translate IN OUT assign --filters.assign.value='Classification = 1'",
    )  # fmt: skip
