"""The second pass spends its effort only while it finds overlaps."""

from dataclasses import replace
from math import inf

import numpy as np
import pytest

from epitransfer.pipeline.ingest.orientation.options import ALL_RULES
from epitransfer.pipeline.ingest.orientation.pair_search import bridge_parts


class ScriptedGraph:
    """Two parts of ten photos. Each round offers one pair, which overlaps only in some rounds."""

    def __init__(self, overlapping, options):
        self.overlapping = overlapping
        self.options = options
        self.links = {}
        self.rounds = 0

    def count_large_pairs(self):
        return 3

    def find_bridges(self, part, *_):
        return [(10, self.rounds)] if np.ptp(part) else []

    def link_again(self, pairs):
        self.rounds += 1
        if self.rounds in self.overlapping:
            self.links |= dict.fromkeys(pairs)

    def list_large_links(self):
        return list(self.links)


@pytest.mark.parametrize(
    ("overlapping", "idle_rounds", "rounds"),
    [
        pytest.param((), 3, 3, id="no overlap"),
        pytest.param((3,), 3, 6, id="an overlap renews the search"),
        pytest.param((1, 4, 7), 3, 7, id="three pairs join the parts"),
        pytest.param((), inf, 9, id="the whole budget"),
    ],
)
def test_the_search_ends_when_it_finds_nothing(overlapping, idle_rounds, rounds):
    graph = ScriptedGraph(overlapping, replace(ALL_RULES, idle_rounds=idle_rounds))
    bridge_parts(graph, np.repeat([0, 1], 10))
    assert graph.rounds == rounds
