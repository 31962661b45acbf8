"""The calls of BLAS take blocks of larger matrices, and refuse what they would read wrongly."""

import numpy as np
import pytest

from epitransfer.pipeline.refine.blas import add_product

MATRIX = np.random.default_rng(0).normal(size=(6, 6))


@pytest.mark.parametrize("left", [MATRIX[:2, 1:4], MATRIX[:4:2, :3], MATRIX[:3, :2].T])
def test_a_block_or_its_transpose(left):
    total = np.ones((2, 6))
    add_product(total, left, MATRIX[:3], -2.0)
    assert total == pytest.approx(1.0 - 2.0 * left @ MATRIX[:3])


@pytest.mark.parametrize("left", [MATRIX[:2, ::2], MATRIX[1::-1, :3], MATRIX[:2, :3].astype(np.float32)])
def test_other_strides_are_refused(left):
    with pytest.raises(ValueError, match="contiguous rows"):
        add_product(np.ones((2, 6)), left, MATRIX[:3], 1.0)
