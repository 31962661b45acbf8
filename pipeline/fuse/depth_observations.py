"""The point that one depth gives, and how it depends on the errors of poses and lenses."""

from __future__ import annotations

import pickle
from collections.abc import Sequence
from dataclasses import dataclass, field, fields
from pathlib import Path

import numpy as np

from epitransfer.pipeline.core.geometry.arrays import AnyArray, Bools, Bytes, Floats, Ints, plain
from epitransfer.pipeline.core.geometry.cameras import READOUT
from epitransfer.pipeline.core.geometry.compiled import in_place
from epitransfer.pipeline.core.geometry.matches import SeenLens
from epitransfer.pipeline.core.geometry.poses import PairPoses


@dataclass(frozen=True, slots=True)
class DepthObservations:
    """Observations: pixels of a ref frame with a depth from one pair."""

    xyz: Floats  # (n, 3) in the dataset's CRS
    jacobian: AnyArray  # (n, 3, 18) of xyz by the errors of ref, of src (rotation, shift), and by the main lens errors
    independent: Floats  # (n, 3, 3) m^2, covariance of the error that no other observation shares
    pair: Ints  # (n,) number of the pair, from `pair_number`
    frames: Ints  # (n, 2) indices of the ref and the src frame
    ref_px: Floats  # (n, 2)
    src_px: Floats  # (n, 2)
    sigma_m: Floats  # (n,) of the depth, without the error of scale that the whole flight shares
    depth_m: Floats  # (n,)
    sight: Floats  # (n, 3) change of xyz per metre of depth
    footprint_m: Floats  # (n,) width of a ref pixel at the point
    parallax_deg: Floats  # (n,)
    rgb: Bytes  # (n, 3)
    # (n,) both from `fit_surface`; 0 if not given
    off_surface: Floats = field(default_factory=lambda: np.zeros(0))
    patch_sigma: Floats = field(default_factory=lambda: np.zeros(0))
    track: Ints = field(default_factory=lambda: np.zeros(0, np.int64))  # (n,) as in `features`; -1 if not given
    # (n,) the part of the height's variance that the datum of the map causes; NaN if not given
    of_datum_m2: Floats = field(default_factory=lambda: np.zeros(0))
    off_side: Floats = field(default_factory=lambda: np.zeros(0))  # (n,) from `measure_off_side`; 0 if not given
    n_objections: AnyArray = field(default_factory=lambda: np.zeros(0, np.int8))  # (n,) as in `depths`; 0 if not given

    def __post_init__(self) -> None:
        defaults = {"off_surface": 0.0, "patch_sigma": 0.0, "track": -1, "of_datum_m2": np.nan, "off_side": 0.0}
        for name, value in (defaults | {"n_objections": 0}).items():
            if not len(getattr(self, name)):
                object.__setattr__(self, name, np.full(len(self), value))

    def __len__(self) -> int:
        return len(self.xyz)

    def take(self, rows: AnyArray) -> DepthObservations:
        """Some of the observations, by index or mask."""
        rows = np.flatnonzero(rows) if np.asarray(rows).dtype == np.bool_ else rows
        return DepthObservations(*(getattr(self, field.name).take(rows, 0) for field in fields(self)))

    @classmethod
    def concatenate(cls, parts: Sequence[DepthObservations]) -> DepthObservations:
        """Joins at least one part."""
        return cls(*(np.concatenate([getattr(part, field.name) for part in parts]) for field in fields(cls)))

    def save(self, path: Path) -> None:
        """Writes a scratch file; the Jacobian in single precision, which is enough for covariances."""
        with path.open("wb") as stream:
            # `np.load` gives the places alone. It would take longer for the other headers than for their values.
            np.save(stream, self.xyz)
            rest = [
                self.jacobian.astype(np.float32, copy=False),
                *(getattr(self, one.name) for one in fields(self)[2:]),
            ]
            pickle.dump(rest, stream, pickle.HIGHEST_PROTOCOL)

    @classmethod
    def load(cls, path: Path) -> DepthObservations:
        """Reads a file from `save`."""
        with path.open("rb") as stream:
            return cls(np.load(stream), *pickle.load(stream))  # noqa: S301 - our own file

    @classmethod
    def load_all(cls, paths: Sequence[Path], rows: Sequence[Ints] | None = None) -> DepthObservations:
        """Joins at least one file from `save`, or some rows of each, without holding everything twice."""
        ends = np.cumsum([len(some) for some in rows or map(np.load, paths)])
        columns: list[AnyArray] = []
        for k, (path, end) in enumerate(zip(paths, ends, strict=True)):
            part = cls.load(path).take(rows[k]) if rows else cls.load(path)
            read = [getattr(part, column.name) for column in fields(cls)]
            columns = columns or [np.empty((ends[-1], *some.shape[1:]), some.dtype) for some in read]
            for column, some in zip(columns, read, strict=True):
                column[end - len(some) : end] = some
        return cls(*columns)

    def compact(self, keep: Bools) -> DepthObservations:
        """As `take`, but in the same memory and in another order, that of `compact_rows`; `self` is spoilt."""
        rows = compact_rows(keep)
        gaps, columns = np.flatnonzero(~keep[: len(rows)]), [getattr(self, column.name) for column in fields(self)]
        for column in columns:
            column[gaps] = column[rows[gaps]]
        return DepthObservations(*(column[: len(rows)] for column in columns))


def compact_rows(keep: Bools) -> Ints:
    """The rows to keep; the last ones fill the gaps, so that the others stay in their places."""
    rows = np.arange(np.count_nonzero(keep))
    rows[~keep[: len(rows)]] = len(rows) + np.flatnonzero(keep[len(rows) :])
    return rows


@dataclass(frozen=True, slots=True)
class WorldPoints:
    """Points in ENU."""

    p_in_enu_m: Floats  # (n, 3)
    # (n, 3, 18) by the errors of both frames, rotation and shift of ref, then of src (rad, m, ENU), and by the main
    # lens errors
    jacobian: Floats
    independent: Floats  # (n, 3, 3) m^2, covariance of the error that no other pair shares
    sight: Floats = field(default_factory=lambda: np.zeros((0, 3)))  # (n, 3) change per metre of depth


def world_points(
    ref_px: Floats,
    src_px: Floats,
    depth_m: Floats,
    normal: Floats,
    pixel_sigma_m: Floats,
    lenses: tuple[SeenLens, SeenLens],
    placed: PairPoses,
    axes_from_enu: Floats | None = None,
) -> WorldPoints:
    """Computes the points of one pair from depths and the poses that these were computed with.

    `normal` (n, 3) is that of `Depths`; `pixel_sigma_m` (n,) is the part of the depth's sigma that comes from the
    matched positions. With `axes_from_enu` (3, 3), all results but the points themselves are on these axes.
    """
    ref, src, axes = placed.ref, placed.src, np.eye(3) if axes_from_enu is None else axes_from_enu
    rays, n = lenses[0].camera.rays(ref_px), len(ref_px)
    sight, normal = rays @ (axes @ ref.rotation).T, normal @ ref.rotation.T
    p, ref_row = depth_m[:, None] * (rays @ ref.rotation.T), lenses[0].camera.row_shares(ref_px)
    jacobian = np.zeros((n, 3, 18))
    # A shift of the src ray moves the point along the sight. One of the ref ray moves it too, and against the src ray.
    for first, lens, pose, own_rays, row, along, direct in (
        (0, lenses[0], ref, rays, ref_row, -sight, axes),
        (6, lenses[1], src, lenses[1].camera.rays(src_px), lenses[1].camera.row_shares(src_px), sight, 0.0 * axes),
    ):
        camera = plain(pose.rotation), pose.centre - ref.centre, plain(lens.velocity_m_s), plain(lens.errors[READOUT])
        _add_camera(p, plain(direct), along, normal, camera, lens.ray_changes(own_rays), row, first, jacobian)
    along = sight.T * pixel_sigma_m
    independent = plain((along[:, None] * along).T)
    if placed.noise.any() or not np.array_equal(placed.gain, np.eye(12, 18)):
        independent += jacobian[:, :, :12] @ placed.noise @ jacobian[:, :, :12].swapaxes(1, 2)
        jacobian = jacobian @ np.vstack([placed.gain, np.eye(6, 18, 12)])
    shift = ref_row[:, None] * (lenses[0].camera.readout_s * lenses[0].velocity_m_s)
    return WorldPoints(ref.centre + shift + p, jacobian, independent, sight)


@in_place
def _add_camera(
    points: Floats, direct: Floats, along: Floats, normal: Floats, camera: tuple[Floats, Floats, Floats, Floats],
    ray_changes: Floats, row: Floats, first: int, out: Floats,
) -> None:  # fmt: skip
    """Adds the derivatives by a camera's pose and lens; a shift e of its ray moves a point by (direct + along n) e."""
    r, centre, velocity, by_readout = camera
    for i in range(len(points)):
        x, y, z = points[i, 0] - centre[0], points[i, 1] - centre[1], points[i, 2] - centre[2]
        depth = x * r[0, 2] + y * r[1, 2] + z * r[2, 2]
        for k in range(3):
            right = down = moved = 0.0
            for j in range(3):
                out[i, k, first + 3 + j] = shift = direct[k, j] + along[i, k] * normal[i, j]
                right, down, moved = right + shift * r[j, 0], down + shift * r[j, 1], moved + shift * velocity[j]
            a, b, c = out[i, k, first + 3], out[i, k, first + 4], out[i, k, first + 5]
            out[i, k, first], out[i, k, first + 1], out[i, k, first + 2] = y * c - z * b, z * a - x * c, x * b - y * a
            for e in range(6):
                turned = right * ray_changes[i, 0, e] + down * ray_changes[i, 1, e]
                out[i, k, 12 + e] += depth * turned + moved * row[i] * by_readout[e]
