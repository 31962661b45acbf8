"""A link that closes a long loop after the adjustment calls for another one."""

import numpy as np
import pytest

from epitransfer.pipeline.ingest.orientation.initial_model import _closes_loop

CHAIN = np.array([(1, 0), (2, 1), (3, 2), (4, 3)])


@pytest.mark.parametrize(("link", "closes"), [((1, 0), False), ((2, 0), False), ((3, 0), True), ((0, 4), True)])
def test_only_a_loop_beyond_a_triangle_counts(link, closes):
    assert _closes_loop(CHAIN, np.vstack([CHAIN[1:], link])) == closes
