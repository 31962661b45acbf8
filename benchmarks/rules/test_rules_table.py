"""`make bench-rules`: each rule can be turned off and has its evidence, and the table says what was measured."""

from concurrent.futures import ThreadPoolExecutor
from dataclasses import dataclass

import pytest

from benchmarks.rules.rules_table import MANUAL, SUITES, describe_rule, load_suite, measure_rules, write_table
from benchmarks.rules.suite import Evidence, Suite, Trial
from pipeline.engine.rules import list_rules, rule, turn_off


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
    start, end = "<!-- rules of a: written by make bench-rules -->", "<!-- end of the rules of a -->"
    (page := tmp_path / "page.md").write_text(
        f"before\n{start}\n| `gone` |\n| `largest` |\n| `kept` |\n{end}\nafter\n", encoding="utf-8"
    )
    write_table(page, "a", ["kept", "largest"], rows)
    lines = page.read_text(encoding="utf-8").splitlines()
    assert lines[:3] + lines[5:] == ["before", start, "", "| `kept` |", rows["largest"], "", end, "after"]
    with pytest.raises(SystemExit, match="lacks the line <!-- rules of b"):
        write_table(page, "b", [], rows)


@pytest.mark.slow
@pytest.mark.parametrize("name", SUITES)
def test_every_rule_has_a_reason_evidence_and_a_row_with_its_present_limit(name):
    suite, manual = load_suite(name), MANUAL.read_text(encoding="utf-8")
    rules = list_rules(suite.options)
    assert suite.evidence.keys() == rules.keys()
    table = manual.partition(f"<!-- rules of {name}")[2].partition("<!-- end of")[0]
    rows = [line.split(" | ") for line in table.splitlines() if line.startswith("| `")]
    assert [row[0].split("`")[1] for row in rows] == [*rules], "run make bench-rules"
    for row, field in zip(rows, rules, strict=True):
        limit = getattr(suite.options, field)
        assert turn_off(suite.options, field) != suite.options
        assert describe_rule(suite.options, field)
        assert suite.evidence[field].figures.keys() <= suite.trials.keys()
        assert isinstance(limit, bool) or row[0].endswith(f"= {limit:g}"), "run make bench-rules"
