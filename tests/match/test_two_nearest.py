"""The tiled search among descriptors, beside the whole matrix of their similarities."""

import numpy as np
import pytest

from epitransfer.pipeline.match.features import root_sift
from epitransfer.pipeline.match.two_nearest import find_two_nearest


@pytest.mark.parametrize(("n", "m"), [(1, 2), (30, 17), (400, 1100), (193, 512)])
def test_best_and_second_best_are_those_of_the_whole_matrix(n, m):
    rng = np.random.default_rng(0)
    ref, src = (root_sift(rng.integers(0, 256, (count, 72))) for count in (n, m))
    similarity = ref.astype(float) @ src.T
    best, nearest, second, back = find_two_nearest(ref, src)
    np.testing.assert_array_equal(best, similarity.argmax(axis=1))
    np.testing.assert_allclose([second, nearest], np.sort(similarity, axis=1)[:, -2:].T, atol=1e-6)
    np.testing.assert_allclose(back, similarity.max(axis=0), atol=1e-6)
