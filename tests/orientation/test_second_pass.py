"""The second pass spends its effort only where it finds overlaps."""

from dataclasses import replace
from math import inf
from types import SimpleNamespace

import numpy as np
import pytest

from pipeline.orientation.options import ALL_RULES
from pipeline.orientation.second_pass import _link_parts, _widen_joints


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
    _link_parts(graph, np.repeat([0, 1], 10))
    assert graph.rounds == rounds


@pytest.mark.parametrize(
    ("part", "budget", "expected"),
    [
        pytest.param([0, 0, 0, 0, 1, 1], 10, {(4, 2), (4, 0), (3, 5)}, id="the two best partners of each end"),
        pytest.param([0, 0, 0, 0, 1, 1], 1, {(4, 2)}, id="the budget"),
        pytest.param([0, 0, 0, 0, 0, 0], 10, set(), id="no joint"),
    ],
)
def test_the_pairs_beside_a_joint_are_tried(part, budget, expected):
    matches = {(3, 0): 300, (3, 1): 100, (3, 2): 500, (4, 3): 22, (5, 4): 400}
    tried = set()
    graph = SimpleNamespace(
        links={pair: SimpleNamespace(n_matches=count) for pair, count in matches.items()},
        count_large_pairs=lambda: budget,
        link_again=tried.update,
    )
    _widen_joints(graph, np.array(part))
    assert tried == expected
