"""Turns each rule off in turn, prints all figures, and writes the tables of docs/rules.md.

With --rule, the other rows stay as they are.
"""

from __future__ import annotations

import argparse
import inspect
import re
import shutil
import time
from collections.abc import Mapping, Sequence
from concurrent.futures import Executor, ProcessPoolExecutor
from importlib import import_module
from pathlib import Path
from typing import Any

from pipeline.engine.executors import limit_threads

limit_threads()

import numpy as np  # noqa: E402 - after the threads are limited

from benchmarks.rules.suite import Figures, Suite, Trial  # noqa: E402
from pipeline.engine.rules import list_rules, turn_off  # noqa: E402

SUITES = ("orientation", "adjustment", "dense", "classes")
MANUAL = Path(__file__).resolve().parents[2] / "docs" / "rules.md"


def load_suite(name: str) -> Suite:
    """The suite of one options record."""
    return import_module(f"benchmarks.rules.{name}").SUITE


def describe_rule(options: Any, name: str) -> str:
    """The comment above a field of an options record."""
    comment = re.search(rf"((?:^    # .*\n)+)    {name}:", inspect.getsource(type(options)), re.MULTILINE)
    return " ".join(line.strip("# ") for line in comment[1].splitlines()) if comment else ""


def _run_trial(pool: Executor, trial: Trial, options: Any, folder: Path) -> Figures:
    folders = [folder / case for case in trial.cases]
    for place in folders:
        place.mkdir(parents=True, exist_ok=True)
    rows = [*pool.map(trial.measure, trial.cases, [options] * len(folders), folders)]
    if trial.summarize:
        return trial.summarize(rows)
    return {name: float(np.nanmean([row[name] for row in rows])) for name in rows[0]}


def _round(value: float) -> str:
    return "none" if np.isnan(value) else f"{value:.0f}" if abs(value) >= 100.0 else f"{value:.3g}"


def measure_rules(pool: Executor, suite: Suite, rules: Sequence[str], out: Path) -> dict[str, str]:
    """The rows of the table, by rule."""

    def run(name: str, options: Any, label: str) -> Figures:
        start = time.monotonic()
        figures = _run_trial(pool, suite.trials[name], options, out / re.sub(r"\W+", "-", name).strip("-"))
        listed = ", ".join(f"{key} {_round(value)}" for key, value in figures.items())
        print(f"{label}; {name}: {listed} ({time.monotonic() - start:.0f} s)", flush=True)
        return figures

    needed = [name for name in suite.trials if any(name in suite.evidence[rule].figures for rule in rules)]
    with_all, rows = {name: run(name, suite.options, "all rules") for name in needed}, {}
    for rule in rules:
        evidence, earned = suite.evidence[rule], []
        for name, keys in evidence.figures.items():
            without = run(name, turn_off(suite.options, rule), f"without {rule}")
            changes = (f"{key} {_round(with_all[name][key])} → {_round(without[key])}" for key in keys)
            earned.append(f"{name}: {', '.join(changes)}")
        limit = getattr(suite.options, rule)
        title = f"`{rule}`" if isinstance(limit, bool) else f"`{rule}` = {limit:g}"
        rows[rule] = f"| {title} | {describe_rule(suite.options, rule)} | {evidence.set_on} | {'<br>'.join(earned)} |"
    return rows


def write_table(manual: Path, name: str, rules: Sequence[str], rows: Mapping[str, str]) -> None:
    """Writes a row for each rule between the two marks of a suite; one that is not in `rows` keeps its row."""
    start, end = f"<!-- rules of {name}: written by make bench-rules -->", f"<!-- end of the rules of {name} -->"
    before, found, rest = manual.read_text(encoding="utf-8").partition(start)
    if not found or end not in rest:
        raise SystemExit(f"{manual} lacks the line {end if found else start}")
    old, _, after = rest.partition(end)
    rows = {line.split("`")[1]: line for line in old.splitlines() if line.startswith("| `")} | {**rows}
    heading = "| rule | what it does | limit set on | with it → without it |\n|---|---|---|---|"
    table = [heading, *(rows[rule] for rule in rules if rule in rows)]
    manual.write_text("\n".join([before + start, "", *table, "", end + after]), encoding="utf-8")


def main() -> None:
    """Runs the suites one after the other."""
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("suites", nargs="*", metavar="SUITE", help=f"default: {' '.join(SUITES)}")
    parser.add_argument("--rule", action="append", help="only this rule; may be repeated")
    parser.add_argument("--jobs", type=int, default=1, help="cases at a time; default: 1")
    parser.add_argument("--out", type=Path, default=Path("runs/rules"), help="default: runs/rules")
    parser.add_argument("--keep", action="store_true", help="reuse the earlier stages that the last call left in OUT")
    parser.add_argument("--manual", type=Path, default=MANUAL, help="the file with the tables")
    options = parser.parse_args()
    if unknown := sorted({*options.suites} - {*SUITES}):
        parser.error(f"unknown suite {unknown[0]}")
    suites = {name: load_suite(name) for name in options.suites or SUITES}
    if unknown := sorted({*(options.rule or ())}.difference(*(suite.evidence for suite in suites.values()))):
        parser.error(f"unknown rule {unknown[0]}")
    with ProcessPoolExecutor(options.jobs) as pool:
        for name, suite in suites.items():
            if not options.keep:
                shutil.rmtree(options.out / name, ignore_errors=True)
            rules = [rule for rule in list_rules(suite.options) if rule in (options.rule or [rule])]
            rows = measure_rules(pool, suite, rules, options.out.resolve() / name)
            write_table(options.manual, name, [*list_rules(suite.options)], rows)


if __name__ == "__main__":
    main()
