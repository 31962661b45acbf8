"""`make bench-rules`: each rule can be turned off and has its evidence, and the table says what was measured."""

import re
from concurrent.futures import ThreadPoolExecutor
from dataclasses import dataclass

import pytest

from benchmarks.flights.flight_data import PROJECT
from benchmarks.rules.rules_table import SUITES, describe_rule, load_suite, measure_rules
from benchmarks.rules.suite import Evidence, Suite, Trial
from epitransfer.pipeline.core.rules import list_rules, rule, turn_off


@dataclass(frozen=True)
class Options:
    # Larger values are dropped:
    # they are wrong.
    largest: float = rule(5.0, off=100.0)
    # No rule.
    unit: float = 2.0


def measure(case, options, folder):
    assert folder.is_dir()
    return {"mean": options.unit * min(float(case), options.largest), "other": 0.0}


def test_the_table_has_the_figures_with_and_without_each_rule(tmp_path):
    suite = Suite(Options(), {"two": Trial(["1", "9"], measure)}, {"largest": Evidence("one", {"two": ["mean"]})})
    with ThreadPoolExecutor() as pool:
        rows = measure_rules(pool, suite, [*list_rules(suite.options)], tmp_path)
    assert rows["largest"] == "| `largest` = 5 | Larger values are dropped: they are wrong. | one | two: mean 6 → 10 |"


@pytest.mark.slow
@pytest.mark.parametrize("name", SUITES)
def test_every_rule_has_a_reason_and_evidence(name):
    suite = load_suite(name)
    rules = list_rules(suite.options)
    assert suite.evidence.keys() == rules.keys()
    for field in rules:
        assert turn_off(suite.options, field) != suite.options
        assert describe_rule(suite.options, field)
        assert suite.evidence[field].figures.keys() <= suite.trials.keys()


@pytest.mark.slow
def test_the_results_page_has_one_row_for_each_rule():
    page = (PROJECT / "benchmarks/rules/README.md").read_text("utf-8")
    rules = [rule for name in SUITES for rule in list_rules(load_suite(name).options)]
    assert sorted(re.findall(r"(?m)^\| `(\w+)` \|", page)) == sorted(rules)
