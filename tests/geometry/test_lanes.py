"""The vectors of compiled loops, beside NumPy."""

import numba
import numpy as np

from pipeline.geometry import lanes
from pipeline.geometry.lanes import LANES, add_up, find_least, gather, load, most, root, store, to_float, to_int, where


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


def test_aligned_zeros_start_a_line_of_the_cache():
    for values in [lanes.make_aligned(size) for size in range(1, 40)]:
        assert values.ctypes.data % 64 == 0
        assert not values.any()
