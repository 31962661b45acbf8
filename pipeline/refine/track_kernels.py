"""Compiled loops over feature tracks: their depths, and the normal equations without them (Schur complement)."""

from __future__ import annotations

import math
from collections.abc import Callable
from functools import lru_cache
from itertools import pairwise
from typing import NamedTuple

import numpy as np

from epitransfer.pipeline.core.geometry.arrays import Floats, Ints, plain
from epitransfer.pipeline.core.geometry.compiled import in_place, inlined, is_on_disk
from epitransfer.pipeline.core.geometry.groups import argmin_by_group

# Largest inverse depth, 1/m.
_NEAREST = 10.0
# Noise and pose errors put distant points beyond infinity. They may stay there, up to this parallax.
_BEYOND_RAD = 0.05
# Points behind a camera are ignored: mirrored, they could seem to fit.
_LEAST_AHEAD = 1e-3
_LEAST_INFORMATION = 1e-12


class TrackRays(NamedTuple):
    """The n tracks of a ref frame, with m observations, on the image planes of lenses with u unknown parameters."""

    track: Ints  # (m,) track of each observation
    frame: Ints  # (m,) place of its src frame among the k frames, from 1; ref is 0
    ref_xy: Floats  # (n, 2)
    src_xy: Floats  # (m, 2)
    whitening: Floats  # (m, 2, 2) from differences of src_xy to sigmas
    offset: Floats  # (m, 2) distance of src_xy from the matched position, in sigmas
    shift_m: Floats  # (m, 3) shift of the ref camera minus that of the src camera while their rows were read, ENU
    ref_by_lens: Floats  # (n, 2, u) of ref_xy
    src_by_lens: Floats  # (m, 2, u) of src_xy
    shift_by_lens: Floats  # (m, 3, r) of shift_m
    ref_row: Floats  # (n,) row of ref from -0.5 (top) to 0.5 (bottom)
    src_row: Floats  # (m,) row of src
    turning: bool  # Whether the rotations of the cameras while rows are read are unknown
    readouts: Ints | None = None  # (r,) places among the u parameters of those that change shift_m; None for all
    turns: Floats | None = None  # (k, 3) of each frame while it was read; None if they are small


class FramePoses(NamedTuple):
    """Poses of the k frames of a ref frame's tracks: enu_from_cam (k, 3, 3) and centres (k, 3) m."""

    rotation: Floats
    centre: Floats


class SightLines(NamedTuple):
    """Where the src cameras see the ref rays: the point with inverse depth d lies in the direction ray + d baseline."""

    track: Ints  # (m,)
    ray: Floats  # (m, 3) on the axes of src
    baseline: Floats  # (m, 3) m from src to ref, on the axes of src
    src_xy: Floats  # As in `TrackRays`
    whitening: Floats
    offset: Floats
    least: float  # Smallest inverse depth, 1/m

    @classmethod
    def of(cls, rays: TrackRays, at: FramePoses) -> SightLines:
        """The lines with these poses."""
        apart = at.centre[0] - at.centre
        ray, baseline = np.zeros((2, len(rays.track), 3))
        _fill_lines(rays.track, rays.frame, rays.ref_xy, rays.shift_m, plain(at.rotation), apart, ray, baseline)
        least = -_BEYOND_RAD / math.sqrt(max((apart * apart).sum(axis=1).max(), 1e-6))
        return cls(rays.track, ray, baseline, rays.src_xy, rays.whitening, rays.offset, least)

    def improve(self, start: Floats, scale: float, steps: int, held: Floats | None = None) -> Floats:
        """As `improve_inverse_depths`; with `held` (m, 2), the robust weights are those of these residuals."""
        out, residuals = start.copy(), np.zeros((0, 2)) if held is None else plain(held)
        for _ in range(steps):
            _step_depths(self, float(scale), residuals, np.zeros((len(out), 2)), out)
        return out

    def residuals(self, inverse_depth: Floats) -> Floats:
        """(m, 2) whitened residuals; 0 behind src."""
        out = np.zeros((len(self.track), 2))
        _fill_residuals(self, inverse_depth, out)
        return out


@in_place
def _fill_lines(
    track: Ints, frame: Ints, ref_xy: Floats, shift_m: Floats, rotation: Floats, apart: Floats, ray: Floats,
    baseline: Floats,
) -> None:  # fmt: skip
    for i in range(len(track)):
        t, k = track[i], frame[i]
        for j in range(3):
            in_enu = rotation[0, j, 0] * ref_xy[t, 0] + rotation[0, j, 1] * ref_xy[t, 1] + rotation[0, j, 2]
            for c in range(3):
                ray[i, c] += rotation[k, j, c] * in_enu
                baseline[i, c] += rotation[k, j, c] * (apart[k, j] + shift_m[i, j])


@inlined
def _observe(lines: SightLines, i: int, axis: int, inverse_depth: float) -> tuple[float, float, float, float, float]:
    """A whitened residual, NaN behind src, and its derivatives by the inverse depth and by the direction (3)."""
    bx, by, bz = lines.baseline[i, 0], lines.baseline[i, 1], lines.baseline[i, 2]
    z = lines.ray[i, 2] + inverse_depth * bz
    scale = 1.0 / z if z > _LEAST_AHEAD else math.nan
    x, y = (lines.ray[i, 0] + inverse_depth * bx) * scale, (lines.ray[i, 1] + inverse_depth * by) * scale
    wx, wy = lines.whitening[i, axis, 0], lines.whitening[i, axis, 1]
    residual = lines.offset[i, axis] + wx * (x - lines.src_xy[i, 0]) + wy * (y - lines.src_xy[i, 1])
    p, q, r = wx * scale, wy * scale, -(wx * x + wy * y) * scale
    return residual, p * bx + q * by + r * bz, p, q, r


@in_place
def _fill_residuals(lines: SightLines, inverse_depth: Floats, out: Floats) -> None:
    for i in range(len(out)):
        for axis in range(2):
            residual = _observe(lines, i, axis, inverse_depth[lines.track[i]])[0]
            # A pixel beyond the fold of the distortion has no ray. Reordered sums would remove a call of isfinite.
            out[i, axis] = residual if abs(residual) < math.inf else 0.0


@in_place
def _step_depths(lines: SightLines, scale: float, held: Floats, sums: Floats, out: Floats) -> None:
    for i in range(len(lines.track)):
        t, square, gradient, information = lines.track[i], 0.0, 0.0, 0.0
        for axis in range(2):
            residual, slope, _, _, _ = _observe(lines, i, axis, out[t])
            square += held[i, axis] * held[i, axis] if len(held) else residual * residual
            gradient += slope * residual
            information += slope * slope
        if abs(gradient) < math.inf:
            weight = 1.0 / (1.0 + square / (scale * scale))
            sums[t, 0] += weight * gradient
            sums[t, 1] += weight * information
    for t in range(len(out)):
        # At most about halve or double it: the first estimate may be far off.
        reach = abs(out[t]) - lines.least
        step = min(max(-sums[t, 0] / (sums[t, 1] + _LEAST_INFORMATION), -0.5 * reach), reach)
        out[t] = min(max(out[t] + step, lines.least), _NEAREST)


def triangulate_inverse_depths(rays: TrackRays, at: FramePoses) -> Floats:
    """(n,) inverse depths from the observation with the largest parallax of each track."""
    lines, src = SightLines.of(rays, at), np.column_stack([rays.src_xy, np.ones(len(rays.track))])
    # Least squares solution of (ray / d + baseline) x src = 0.
    of_ray, of_baseline = np.cross(lines.ray, src), np.cross(src, lines.baseline)
    sine, length = np.einsum("mi,mi->m", of_ray, of_ray), np.einsum("mi,mi->m", of_ray, of_baseline)
    out, best = np.zeros(len(rays.ref_xy)), argmin_by_group(-sine, rays.track)
    best = best[length[best] > 0.0]
    out[rays.track[best]] = sine[best] / length[best]
    longest = -_BEYOND_RAD / lines.least
    return np.clip(out, 1.0 / (1000.0 * longest), 1.0 / (0.1 * longest))


def improve_inverse_depths(rays: TrackRays, at: FramePoses, start: Floats, scale: float, steps: int) -> Floats:
    """(n,) inverse depths after some Gauss-Newton steps with fixed poses and a robust scale in sigmas."""
    return SightLines.of(rays, at).improve(start, scale, steps)


Vector = tuple[float, float, float]


@inlined
def _rotate(rotation: Floats, k: int, v: Vector) -> Vector:
    return (
        rotation[k, 0, 0] * v[0] + rotation[k, 0, 1] * v[1] + rotation[k, 0, 2] * v[2],
        rotation[k, 1, 0] * v[0] + rotation[k, 1, 1] * v[1] + rotation[k, 1, 2] * v[2],
        rotation[k, 2, 0] * v[0] + rotation[k, 2, 1] * v[1] + rotation[k, 2, 2] * v[2],
    )


@inlined
def _cross(a: Vector, b: Vector) -> Vector:
    return a[1] * b[2] - a[2] * b[1], a[2] * b[0] - a[0] * b[2], a[0] * b[1] - a[1] * b[0]


@in_place
def _fill_rows(
    rays: TrackRays, readouts: Ints, lines: SightLines, rotation: Floats, ref_from_src: Floats, inverse_depth: Floats,
    turns: Floats, root: Floats, rows: Floats, by_depth: Floats,
) -> None:  # fmt: skip
    """The derivatives of `_linearise`."""
    first_lens = 18 if rays.turning else 12
    for i in range(len(rows)):
        t, k = rays.track[i], rays.frame[i]
        d, ray, baseline = inverse_depth[t], lines.ray, lines.baseline
        point = ray[i, 0] + d * baseline[i, 0], ray[i, 1] + d * baseline[i, 1], ray[i, 2] + d * baseline[i, 2]
        for a in range(2):
            residual, slope, p, q, r = _observe(lines, i, a, d)
            if not abs(residual) < math.inf:
                continue
            by_depth[i, a], in_src = root[i] * slope, (root[i] * p, root[i] * q, root[i] * r)
            in_enu, in_ref = _rotate(rotation, k, in_src), _rotate(ref_from_src, k, in_src)
            ref_turn, src_turn = _cross((rays.ref_xy[t, 0], rays.ref_xy[t, 1], 1.0), in_ref), _cross(in_src, point)
            of_ref, of_src = _rotate(rotation, 0, ref_turn), _rotate(rotation, k, src_turn)
            wx, wy = root[i] * rays.whitening[i, a, 0], root[i] * rays.whitening[i, a, 1]
            for c in range(rays.ref_by_lens.shape[2]):
                moved = in_ref[0] * rays.ref_by_lens[t, 0, c] + in_ref[1] * rays.ref_by_lens[t, 1, c]
                rows[i, a, first_lens + c] = moved - wx * rays.src_by_lens[i, 0, c] - wy * rays.src_by_lens[i, 1, c]
            # A turn that is added to another acts about an axis that is half turned (the left Jacobian).
            ref_row, src_row = rays.ref_row[t], rays.src_row[i]
            ref_bend = _cross((turns[0, 0], turns[0, 1], turns[0, 2]), ref_turn)
            src_bend = _cross((turns[k, 0], turns[k, 1], turns[k, 2]), src_turn)
            for j in range(3):
                rows[i, a, j], rows[i, a, 3 + j] = of_ref[j], d * in_enu[j]
                rows[i, a, 6 + j], rows[i, a, 9 + j] = of_src[j], -d * in_enu[j]
                if rays.turning:
                    # A row of the image sees its share of the turn as a rotation.
                    rows[i, a, 12 + j] = ref_row * (ref_turn[j] - 0.5 * ref_row * ref_bend[j])
                    rows[i, a, 15 + j] = src_row * (src_turn[j] - 0.5 * src_row * src_bend[j])
                for c in range(len(readouts)):
                    rows[i, a, first_lens + readouts[c]] += d * in_enu[j] * rays.shift_by_lens[i, j, c]


class _Rows(NamedTuple):
    """The linearised observations; the derivatives are multiplied by `root`."""

    residuals: Floats  # (m, 2) whitened
    root: Floats  # (m,) square root of the robust weight
    # (m, 2, w) by rotation and shift of ref, by those of src, by how both turn while rows are read, and by the lenses
    by_rest: Floats
    by_depth: Floats  # (m, 2) by the inverse depth
    places: Ints  # (k, w) of these w unknowns among all p, by src frame


def _linearise(rays: TrackRays, at: FramePoses, inverse_depth: Floats, scale: float) -> _Rows:
    lines, lens, rotation = SightLines.of(rays, at), rays.ref_by_lens.shape[2], plain(at.rotation)
    residuals, places = lines.residuals(inverse_depth), _places(len(rotation), rays.turning, lens)
    root = 1.0 / np.sqrt(1.0 + (residuals[:, 0] ** 2 + residuals[:, 1] ** 2) / scale**2)
    by_rest, by_depth = np.zeros((len(root), 2, places.shape[1])), np.zeros((len(root), 2))
    readouts = np.arange(lens) if rays.readouts is None else rays.readouts
    turns = np.zeros((len(rotation), 3)) if rays.turns is None else rays.turns
    # Without its optional turns, so that the loop is compiled once.
    rays, ref_from_src = rays._replace(turns=None), rotation[0].T @ rotation
    _fill_rows(rays, readouts, lines, rotation, ref_from_src, inverse_depth, turns, root, by_rest, by_depth)
    return _Rows(residuals, root, by_rest, by_depth, places)


@lru_cache(maxsize=256)
def _places(frames: int, turning: bool, lens: int) -> Ints:
    pose, turn = np.arange(6), 6 * frames + np.arange(3 * turning)
    of_lens = (6 + len(turn)) * frames + np.arange(lens)
    return np.array([np.concatenate([pose, pose + 6 * k, turn, turn + 3 * k, of_lens]) for k in range(frames)])


@in_place
def _add_rows(rows: Floats, places: Ints, frame: Ints, factors: Floats, group: Ints, out: Floats) -> None:
    """Adds the derivatives (m, 2, w) times factors (m, 2) to the sums (g, p) of their groups (m,)."""
    for i in range(len(rows)):
        g, k, one, other = group[i], frame[i], factors[i, 0], factors[i, 1]
        for x in range(rows.shape[2]):
            out[g, places[k, x]] += one * rows[i, 0, x] + other * rows[i, 1, x]


@in_place
def add_block(matrix: Floats, places: Ints, block: Floats) -> None:
    """Adds a block (w, w) to the rows and columns `places` (w,) of a matrix."""
    for x in range(len(places)):
        row = places[x]
        for y in range(len(places)):
            matrix[row, places[y]] += block[x, y]


def _gradients(
    rays: TrackRays, rows: _Rows, residuals: Floats, cross: Floats, of_depth: Floats, cell: Ints, cells: int
) -> Floats:
    """(cells, p) gradients of residuals (m, 2) without what the depths explain, by cell (m,)."""
    weighted, n = residuals * rows.root[:, None], len(of_depth)
    along = weighted[:, 0] * rows.by_depth[:, 0] + weighted[:, 1] * rows.by_depth[:, 1]
    out = (np.bincount(cell * n + rays.track, along, cells * n).reshape(cells, n) / -of_depth) @ cross
    _add_rows(rows.by_rest, rows.places, rays.frame, plain(weighted), cell, out)
    return out


def eliminate_depths(
    rays: TrackRays, at: FramePoses, inverse_depth: Floats, scale: float, cell: Ints, cells: int
) -> tuple[Floats, Floats, Floats, Floats, Floats]:
    """Eliminates the depths, which leaves the normal equations of the rest.

    These are rotation and shift of the k frames, their turns if unknown, and u lens parameters: p = 6 k (+ 3 k) + u.
    Returns information (p, p); gradients summed by cell of the tracks (cells, p); whitened residuals (m, 2), 0 behind
    src; information between depths and the rest (n, p), and of the depths (n,).
    """
    rows, n = _linearise(rays, at, inverse_depth, scale), len(inverse_depth)
    cross = np.zeros((n, rows.places[-1, -1] + 1))
    _add_rows(rows.by_rest, rows.places, rays.frame, rows.by_depth, rays.track, cross)
    of_depth = (
        plain(np.bincount(rays.track, rows.by_depth[:, 0] ** 2 + rows.by_depth[:, 1] ** 2, n)) + _LEAST_INFORMATION
    )
    explained = cross * of_depth[:, None] ** -0.5
    information = -(explained.T @ explained)
    # The observations of a src frame follow each other, and depend on the same unknowns.
    for start, end in pairwise([0, *(np.flatnonzero(rays.frame[1:] != rays.frame[:-1]) + 1).tolist(), len(rays.frame)]):
        if end > start:
            some = rows.by_rest[start:end].reshape(2 * (end - start), -1)
            add_block(information, rows.places[rays.frame[start]], some.T @ some)
    by_cell = _gradients(rays, rows, rows.residuals, cross, of_depth, cell[rays.track], cells)
    return information, by_cell, rows.residuals, cross, of_depth


def multiply(left: Floats, right: Floats) -> Floats:
    """Products of matrices (m, 2, 2) and (m, 2, c); several times faster than numpy's."""
    out = np.empty(right.shape)
    _fill_products(plain(left), plain(right), out)
    return out


@in_place
def _fill_products(left: Floats, right: Floats, out: Floats) -> None:
    for i in range(len(out)):
        for c in range(out.shape[2]):
            for a in range(2):
                out[i, a, c] = left[i, a, 0] * right[i, 0, c] + left[i, a, 1] * right[i, 1, c]


def compile_kernels(announce: Callable[[str], None] = print) -> None:
    """Compiles the loops for this machine, unless that is done; `announce` gets a message if it takes time."""
    one, two, three = np.zeros((1, 2)), np.zeros((1, 2, 1)), np.zeros((1, 3, 1))
    index, flat, unit = np.zeros(1, np.int64), np.zeros(1), np.eye(2)[None]
    rays = TrackRays(index, index + 1, one, one, unit, one, np.zeros((1, 3)), two, two, three, flat, flat, True, index)
    at = FramePoses(np.tile(np.eye(3), (2, 1, 1)), np.eye(3)[:2])
    if not is_on_disk(lambda: multiply(unit, unit)):
        announce("compiling the refinement for this machine; this takes some seconds, and only once")
        multiply(unit, unit)
    eliminate_depths(rays, at, improve_inverse_depths(rays, at, flat, 3.0, 1), 3.0, index, 1)
