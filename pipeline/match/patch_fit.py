"""The compiled loop of `fit_patches`: inverse compositional least squares, on 16 pixels of a patch at a time."""

from __future__ import annotations

import math

import numpy as np

from epitransfer.pipeline.core.geometry.arrays import AnyArray, Bytes, Floats, Singles
from epitransfer.pipeline.core.geometry.compiled import in_place, inlined
from epitransfer.pipeline.core.geometry.lanes import LANES, add_up, fill, load, store, to_float
from epitransfer.pipeline.match.patch_options import FitOptions, FitWindow
from epitransfer.pipeline.match.sampling import copy_pairs, interpolate, locate, make_places, make_room

_LONGEST_STEP_PX = 1.5
_LARGEST_BEND_STEP = 0.3
# A patch with a lower variance of its grey values, or of its gradients in one direction, has no position.
_LEAST_VARIANCE = 4.0
_LEAST_GRADIENT = 0.5
# The shift, and the two columns of the warp.
_UNKNOWNS = 6
# The part of src that is copied reaches so many pixels beyond a patch, so that it serves the next steps too.
_SPARE_PX = 2

# The rows of the array that holds one patch. The first four are the same for all patches.
_X, _Y, _WEIGHT, _INNER_WEIGHT, _GREY, _BY_X, _BY_Y, _SEEN, _PULL_U, _PULL_V, _COLUMN_SUMS, _ROWS = range(12)
# The rows of the array of its sums, after the normal matrix.
_OFFSET, _GAIN, _RIGHT, _STEP, _MOMENTS, _SUM_ROWS = 6, 7, 8, 9, 10, 13
# Which of the moments belongs to two of the factors 1, x and y.
_MOMENT = np.array([[0, 1, 2], [1, 3, 4], [2, 4, 5]])

_Warp = tuple[float, float, float, float]


def improve_fits(
    ref: Bytes, src: Bytes, ref_px: AnyArray, window: FitWindow, options: FitOptions, parts: tuple[float, float, float],
    end: Floats, warp: Singles, score: Singles, covariance: Floats,
) -> None:  # fmt: skip
    """Improves `end` and `warp`, and fills the others, where a fit succeeds."""
    stride = 2 * window.half + 3
    area = len(window.weights)
    room = make_room(_ROWS, area + stride + LANES)
    room[_X, :area] = window.x
    room[_Y, :area] = window.y
    room[_WEIGHT, :area] = window.weights
    room[_INNER_WEIGHT, stride : area - stride] = window.weights[stride:-stride]
    widest = 6 * window.half + 2 * LANES
    pairs = np.zeros((widest + 1, widest + LANES), np.uint16)
    sums = np.zeros((_SUM_ROWS, _UNKNOWNS))
    indices, shares = make_places(area)
    _fit_patches(
        ref.ravel(), ref.shape[1], src.ravel(), src.shape[1], ref_px, window.half, options, parts,
        room, pairs.ravel(), widest, indices, shares, sums, end, warp, score, covariance,
    )  # fmt: skip


@inlined
def _read_patch(pairs: AnyArray, stride: int, area: int, room: Singles) -> tuple[float, float]:
    """Stores ref's patch less its mean, and its gradients. Returns its mean and variance."""
    weights, greys = room[_WEIGHT], room[_GREY]
    total = fill(0.0)
    for k in range(0, area, LANES):
        total = total + load(weights, k) * to_float(load(pairs, k) >> 8)
    mean = add_up(total)
    squares = fill(0.0)
    for k in range(0, area, LANES):
        here = load(pairs, k + stride)
        grey = to_float(here & 255) - mean
        squares = squares + load(weights, k) * grey * grey
        store(greys, k, grey)
        rightwards = (load(pairs, k + stride + 1) & 255) - (load(pairs, k + stride - 1) & 255)
        downwards = (here >> 8) - (load(pairs, k) & 255)
        store(room[_BY_X], k, to_float(rightwards) * 0.5)
        store(room[_BY_Y], k, to_float(downwards) * 0.5)
    return mean, add_up(squares)


@inlined
def _add_moments(room: Singles, area: int, one: int, other: int, out: Floats) -> None:
    """Weighted sums of the product of two rows, times 1, x, y, x^2, xy and y^2."""
    plain = by_x = by_y = by_xx = by_xy = by_yy = fill(0.0)
    for k in range(0, area, LANES):
        x, y = load(room[_X], k), load(room[_Y], k)
        value = load(room[_WEIGHT], k) * load(room[one], k) * load(room[other], k)
        plain = plain + value
        by_x, by_y = by_x + value * x, by_y + value * y
        by_xx, by_xy, by_yy = by_xx + value * x * x, by_xy + value * x * y, by_yy + value * y * y
    out[0], out[1], out[2] = add_up(plain), add_up(by_x), add_up(by_y)
    out[3], out[4], out[5] = add_up(by_xx), add_up(by_xy), add_up(by_yy)


@inlined
def _project(room: Singles, area: int, weighted: Singles, out: Floats) -> None:
    """Products of weighted values with the six derivatives of the patch: by the shift, and by the warp's columns."""
    u = v = ux = vx = uy = vy = fill(0.0)
    for k in range(0, area, LANES):
        x, y = load(room[_X], k), load(room[_Y], k)
        along_x = load(weighted, k) * load(room[_BY_X], k)
        along_y = load(weighted, k) * load(room[_BY_Y], k)
        u, ux, uy = u + along_x, ux + along_x * x, uy + along_x * y
        v, vx, vy = v + along_y, vx + along_y * x, vy + along_y * y
    out[0], out[1], out[2] = add_up(u), add_up(v), add_up(ux)
    out[3], out[4], out[5] = add_up(vx), add_up(uy), add_up(vy)


@inlined
def _build_normal_matrix(room: Singles, area: int, variance: float, sums: Floats) -> None:
    """Gain and offset need no unknowns of their own: what they explain is taken out of all sums."""
    for k in range(3):
        _add_moments(room, area, _BY_X + k // 2, _BY_X + (k + 1) // 2, sums[_MOMENTS + k])
    weighted = room[_PULL_U]
    for k in range(0, area, LANES):
        store(weighted, k, load(room[_WEIGHT], k) * load(room[_GREY], k))
    _project(room, area, room[_WEIGHT], sums[_OFFSET])
    _project(room, area, weighted, sums[_GAIN])
    for a in range(_UNKNOWNS):
        for b in range(_UNKNOWNS):
            whole = sums[_MOMENTS + (a & 1) + (b & 1), _MOMENT[a >> 1, b >> 1]]
            sums[a, b] = whole - sums[_OFFSET, a] * sums[_OFFSET, b] - sums[_GAIN, a] * sums[_GAIN, b] / variance


@inlined
def _invert(matrix: Floats, size: int) -> None:
    """Inverts the upper left part of a positive definite matrix in place; the rest of these rows is lost."""
    for k in range(size):
        pivot = 1.0 / matrix[k, k]
        matrix[k, k] = 1.0
        for j in range(_UNKNOWNS):
            matrix[k, j] *= pivot
        for i in range(size):
            if i != k:
                factor = matrix[i, k]
                matrix[i, k] = 0.0
                for j in range(_UNKNOWNS):
                    matrix[i, j] -= factor * matrix[k, j]


@inlined
def _sample_src(
    pairs: AnyArray, stride: int, u: float, v: float, warp: _Warp, mean: float, area: int, room: Singles,
    indices: AnyArray, shares: Singles,
) -> tuple[float, float, float]:  # fmt: skip
    """Stores src's patch less `mean`. Returns its mean, its variance, and its covariance with ref's."""
    for k in range(0, area, LANES):
        x, y = load(room[_X], k), load(room[_Y], k)
        locate(x * warp[0] + y * warp[1] + u, x * warp[2] + y * warp[3] + v, stride, k, indices, shares)
    total = squares = products = fill(0.0)
    for k in range(0, area, LANES):
        grey = interpolate(pairs, k, indices, shares) - mean
        weighted = load(room[_WEIGHT], k) * grey
        store(room[_SEEN], k, grey)
        store(room[_PULL_U], k, weighted)
        total = total + weighted
        squares = squares + weighted * grey
        products = products + weighted * load(room[_GREY], k)
    seen_mean = add_up(total)
    return seen_mean, add_up(squares) - seen_mean * seen_mean, add_up(products)


@inlined
def _limit_bend(change: float) -> float:
    return min(_LARGEST_BEND_STEP, max(-_LARGEST_BEND_STEP, change))


@inlined
def _bend(warp: _Warp, step: Floats, half: int) -> _Warp:
    """The change applies to ref's patch, so its inverse applies to the warp."""
    a, b, c, d = warp
    e00, e10 = 1.0 + _limit_bend(step[2] / half), _limit_bend(step[3] / half)
    e01, e11 = _limit_bend(step[4] / half), 1.0 + _limit_bend(step[5] / half)
    area = e00 * e11 - e01 * e10
    return (
        (a * e11 - b * e10) / area,
        (b * e00 - a * e01) / area,
        (c * e11 - d * e10) / area,
        (d * e00 - c * e01) / area,
    )


@inlined
def _find_residuals(room: Singles, area: int, seen_mean: float, gain: float, inverse: Floats) -> float:
    """Replaces src's patch by its difference from ref's, and stores how each pixel pulls at the shift.

    Returns the weighted sum of the squared differences.
    """
    squares = fill(0.0)
    for k in range(0, area, LANES):
        residual = (load(room[_SEEN], k) - seen_mean) * gain - load(room[_GREY], k)
        store(room[_SEEN], k, residual)
        squares = squares + load(room[_WEIGHT], k) * residual * residual
    for axis in range(2):
        u, v = inverse[axis, 0], inverse[axis, 1]
        ux, vx = inverse[axis, 2], inverse[axis, 3]
        uy, vy = inverse[axis, 4], inverse[axis, 5]
        for k in range(0, area, LANES):
            x, y = load(room[_X], k), load(room[_Y], k)
            pull = load(room[_BY_X], k) * (x * ux + y * uy + u) + load(room[_BY_Y], k) * (x * vx + y * vy + v)
            store(room[_PULL_U + axis], k, pull * load(room[_WEIGHT], k) * load(room[_SEEN], k))
    return add_up(squares)


@inlined
def _correlate_details(room: Singles, stride: int, area: int, angle: float) -> float:
    """Correlation of the gradients of both patches in one direction, after `_find_residuals`."""
    cosine, sine = math.cos(angle), math.sin(angle)
    residuals = room[_SEEN]
    both = of_ref = of_src = fill(0.0)
    for k in range(stride, area - stride, LANES):
        ref = load(room[_BY_X], k) * cosine + load(room[_BY_Y], k) * sine
        rightwards = load(residuals, k + 1) - load(residuals, k - 1)
        downwards = load(residuals, k + stride) - load(residuals, k - stride)
        src = ref + (rightwards * cosine + downwards * sine) * 0.5
        weight = load(room[_INNER_WEIGHT], k)
        both = both + weight * ref * src
        of_ref = of_ref + weight * ref * ref
        of_src = of_src + weight * src * src
    return add_up(both) / math.sqrt(add_up(of_ref) * add_up(of_src))


@inlined
def _scatter_pulls(room: Singles, stride: int) -> tuple[float, float, float]:
    """How differently the nine parts of the patch pull at the shift: uu, uv, vv in px^2 of ref."""
    side = stride - 2
    by_column = room[_COLUMN_SUMS]
    of_v = stride + LANES
    uu = uv = vv = 0.0
    for band in range(3):
        for k in range(0, side, LANES):
            us = vs = fill(0.0)
            for row in range(band * side // 3, (band + 1) * side // 3):
                us = us + load(room[_PULL_U], row * stride + 1 + k)
                vs = vs + load(room[_PULL_V], row * stride + 1 + k)
            store(by_column, k, us)
            store(by_column, of_v + k, vs)
        for part in range(3):
            u = v = 0.0
            for column in range(part * side // 3, (part + 1) * side // 3):
                u, v = u + by_column[column], v + by_column[of_v + column]
            uu, uv, vv = uu + u * u, uv + u * v, vv + v * v
    return uu, uv, vv


@in_place
def _fit_patches(  # noqa: C901, PLR0912, PLR0915 - the steps of one fit, each with its way out
    ref: Bytes, ref_width: int, src: Bytes, src_width: int, ref_px: AnyArray, half: int, options: FitOptions,
    parts: tuple[float, float, float], room: Singles, pairs: AnyArray, widest: int, indices: AnyArray, shares: Singles,
    sums: Floats, end: Floats, warps: Singles, score: Singles, covariance: Floats,
) -> None:  # fmt: skip
    """The images are flattened. `pairs` has room for `widest` rows and columns."""
    affine, steps, reach_px, still_px, prior, noise_gradient, least_detail = options
    stride = 2 * half + 3
    area = stride * (stride - 2)
    unknowns = _UNKNOWNS if affine else 2
    ref_height = len(ref) // ref_width
    src_height = len(src) // src_width
    weight_squares = 0.0
    for k in range(area):
        weight_squares += room[_WEIGHT, k] * room[_WEIGHT, k]

    for i in range(len(ref_px)):
        left, top = ref_px[i, 0] - half - 1, ref_px[i, 1] - half - 1
        if left < 0 or top < 0 or left + stride > ref_width or top + stride > ref_height:
            continue
        copy_pairs(ref, ref_width, top * ref_width + left, stride, stride - 1, stride, pairs)
        mean, variance = _read_patch(pairs, stride, area, room)
        if variance < _LEAST_VARIANCE:
            continue
        _build_normal_matrix(room, area, variance, sums)
        difference, mixed = sums[1, 1] - sums[0, 0], 2.0 * sums[0, 1]
        weakest = 0.5 * (sums[0, 0] + sums[1, 1] - math.sqrt(difference * difference + mixed * mixed))
        if not weakest > _LEAST_GRADIENT:
            continue
        for a in range(2, unknowns):
            sums[a, a] += prior
        _invert(sums, unknowns)

        u, v = end[i, 0], end[i, 1]
        warp = 1.0 * warps[i, 0, 0], 1.0 * warps[i, 0, 1], 1.0 * warps[i, 1, 0], 1.0 * warps[i, 1, 1]
        left = top = right = bottom = 0  # of the part of src in `pairs`
        gain = correlation = seen_mean = 0.0
        is_done = False
        for count in range(steps):
            wide = (half + 1) * abs(warp[0]) + half * abs(warp[1])
            high = (half + 1) * abs(warp[2]) + half * abs(warp[3])
            if not (u >= wide and v >= high and u + wide < src_width - 1 and v + high < src_height - 1):
                break
            if u - wide < left or v - high < top or u + wide >= right or v + high >= bottom:
                left = max(0, int(u - wide) - _SPARE_PX)
                top = max(0, int(v - high) - _SPARE_PX)
                right = min(src_width - 1, int(u + wide) + 1 + _SPARE_PX)
                bottom = min(src_height - 1, int(v + high) + 1 + _SPARE_PX)
                if max(right - left, bottom - top) > widest:
                    break
                copy_pairs(
                    src, src_width, top * src_width + left, right + 1 - left, bottom - top, widest + LANES, pairs
                )

            reach = half * warp[0], half * warp[1], half * warp[2], half * warp[3]
            seen_mean, seen_variance, product = _sample_src(
                pairs, widest + LANES, u - left, v - top, reach, mean, area, room, indices, shares
            )
            if not seen_variance > 1.0:
                break
            gain = math.sqrt(variance / seen_variance)
            correlation = product * gain / variance
            _project(room, area, room[_PULL_U], sums[_RIGHT])
            for a in range(unknowns):
                sums[_RIGHT, a] -= sums[_OFFSET, a] * seen_mean + sums[_GAIN, a] * product / variance
            for a in range(unknowns):
                change = 0.0
                for b in range(unknowns):
                    change += sums[a, b] * sums[_RIGHT, b]
                sums[_STEP, a] = gain * change

            du, dv = sums[_STEP, 0], sums[_STEP, 1]
            length = math.sqrt(du * du + dv * dv)
            shorten = _LONGEST_STEP_PX / max(length, _LONGEST_STEP_PX)
            if affine:
                warp = _bend(warp, sums[_STEP], half)
            u -= (warp[0] * du + warp[1] * dv) * shorten
            v -= (warp[2] * du + warp[3] * dv) * shorten
            moved_u, moved_v = u - end[i, 0], v - end[i, 1]
            if not moved_u * moved_u + moved_v * moved_v <= reach_px * reach_px:
                break
            if length < still_px or (count == steps - 1 and length < 5.0 * still_px):
                is_done = True
                break
        if not is_done:
            continue

        a00, a01, a10, a11 = warp
        end[i, 0], end[i, 1] = u, v
        warps[i, 0, 0], warps[i, 0, 1], warps[i, 1, 0], warps[i, 1, 1] = warp
        score[i] = correlation
        if not affine:
            continue
        noise = _find_residuals(room, area, seen_mean, gain, sums)
        if weakest < noise_gradient * noise:
            score[i] = -1.0
        weakest_angle = 0.5 * math.atan2(-mixed, difference)
        if least_detail > 0.0 and not _correlate_details(room, stride, area, weakest_angle) >= least_detail:
            score[i] = -1.0

        # The sum of two estimates: for independent noise in each pixel, and from the scatter of the patch's parts.
        of_noise, of_scatter, least_px = parts
        formal = of_noise * max(noise, 1.0) * weight_squares
        uu, uv, vv = _scatter_pulls(room, stride)
        uu = of_scatter * uu + formal * sums[0, 0]
        uv = of_scatter * uv + formal * sums[0, 1]
        vv = of_scatter * vv + formal * sums[1, 1]
        covariance[i, 0] = a00 * a00 * uu + 2.0 * a00 * a01 * uv + a01 * a01 * vv + least_px * least_px
        covariance[i, 1] = a00 * a10 * uu + (a00 * a11 + a01 * a10) * uv + a01 * a11 * vv
        covariance[i, 2] = a10 * a10 * uu + 2.0 * a10 * a11 * uv + a11 * a11 * vv + least_px * least_px
