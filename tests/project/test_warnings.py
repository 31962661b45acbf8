"""A warning of our own code fails its test."""

import warnings

import numpy as np
import pytest


@pytest.mark.parametrize(
    "module",
    ["epitransfer.pipeline.products.measuring.volume", "epitransfer.stages.fuse", "epitransfer.schemas", __name__],
)
def test_a_warning_of_ours_is_an_error(module):
    with pytest.raises(UserWarning):
        warnings.warn_explicit("careless", UserWarning, "file.py", 1, module)


def test_the_median_of_nothing_is_an_error():
    with pytest.raises(RuntimeWarning):
        np.median([])
