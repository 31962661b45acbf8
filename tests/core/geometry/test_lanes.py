"""The vectors of compiled loops, beside NumPy."""

import numba
import numpy as np
import pytest

from epitransfer.pipeline.core.geometry import lanes
from epitransfer.pipeline.core.geometry.lanes import (
    LANES,
    add_up,
    find_least,
    gather,
    load,
    most,
    root,
    store,
    to_float,
    to_int,
    where,
)


def use_all(floats, greys, out, bytes_out):
    a, grey = load(floats, 3), load(greys, 1)
    store(out[0], 0, where((a > 0) & (grey >= 100), root(abs(a)), 1 - a / 4) * to_float(grey))
    store(out[1], 0, most(gather(floats, grey >> 3), a))
    store(bytes_out, 2, (to_int(abs(a) * 10) | 1) + (grey & 7))
    return add_up(a), find_least(grey)


def test_compiled_lanes_compute_what_numpy_does():
    rng = np.random.default_rng(0)
    floats, greys = rng.normal(size=32).astype(np.float32), rng.integers(0, 256, 20, np.uint8)
    out, bytes_out = np.zeros((2, LANES), np.float32), np.zeros(20, np.uint8)
    total, lowest = numba.njit(use_all)(floats, greys, out, bytes_out)
    a, grey = floats[3:19], greys[1:17]
    np.testing.assert_allclose(out[0], np.where((a > 0) & (grey >= 100), np.abs(a) ** 0.5, 1 - a / 4) * grey, 1e-5)
    np.testing.assert_array_equal(out[1], np.maximum(floats[grey // 8], a))
    np.testing.assert_array_equal(bytes_out, [0, 0, *(((np.abs(a) * 10).astype(int) | 1) + grey % 8), 0, 0])
    np.testing.assert_allclose((total, lowest), (a.sum(), grey.min()), 1e-5)


def read_words(pairs, indices, out):
    store(out, 0, lanes.load_words(pairs, indices, 2))
    return add_up(lanes.fill(0.25))


@pytest.mark.parametrize("loop", [read_words, numba.njit(read_words)], ids=["numpy", "compiled"])
def test_words_begin_at_any_number_of_a_narrower_type(loop):
    rng = np.random.default_rng(0)
    pairs = rng.integers(0, 1 << 16, (5, 8), np.uint16)
    indices = np.append(rng.integers(0, 39, LANES + 1), 38).astype(np.int32)
    out = np.zeros(LANES, np.int32)
    assert loop(pairs, indices, out) == 4.0
    low, high = (pairs.ravel()[indices[2:] + step].astype(np.int64) for step in (0, 1))
    np.testing.assert_array_equal(out.view(np.uint32), low + 65536 * high)


def test_aligned_zeros_start_a_line_of_the_cache():
    for values in [lanes.make_aligned(size) for size in range(1, 40)]:
        assert values.ctypes.data % 64 == 0
        assert not values.any()


@pytest.mark.parametrize(
    ("loop", "values"),
    [
        (lambda values: find_least(load(values, 0) / 2), np.arange(LANES, dtype=np.int32)),
        (lambda values: find_least(load(values, 0) * 0.5), np.arange(LANES, dtype=np.int32)),
        (lambda values: add_up(load(values, 0)), np.ones(2 * LANES, np.float32)[::2]),
        (lambda values: store(values, 0, to_float(lanes.LANE_NUMBERS[0])), np.ones(2 * LANES, np.float32)[::2]),
    ],
    ids=["division", "float", "load", "store"],
)
def test_what_would_differ_from_numpy_does_not_compile(loop, values):
    with pytest.raises(numba.TypingError):
        numba.njit(loop)(values)


def test_the_bounds_check_finds_lanes_past_the_end():
    checked = numba.njit(boundscheck=True)(lambda values, first: add_up(load(values, first)))
    assert checked(np.ones(20, np.float32), 4) == LANES
    with pytest.raises(IndexError):
        checked(np.ones(20, np.float32), 5)
