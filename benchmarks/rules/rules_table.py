"""Turns each rule off in turn, and prints all figures. OUT/SUITE.md gets the table of what each rule earns."""

from __future__ import annotations

import argparse
import inspect
import re
import shutil
import time
from collections.abc import Sequence
from concurrent.futures import Executor, ProcessPoolExecutor
from importlib import import_module
from pathlib import Path
from typing import Any

from epitransfer.pipeline.core.workers.executors import limit_threads

limit_threads()

import numpy as np  # noqa: E402 - after the threads are limited

from benchmarks.rules.suite import Figures, Suite, Trial  # noqa: E402
from epitransfer.pipeline.core.rules import list_rules, turn_off  # noqa: E402

SUITES = ("orientation", "adjustment", "completion", "dense", "classes")
_HEADING = "| rule | what it does | limit set on | with it → without it |\n|---|---|---|---|"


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


def main() -> None:
    """Runs the suites one after the other."""
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("suites", nargs="*", metavar="SUITE", help=f"default: {' '.join(SUITES)}")
    parser.add_argument("--rule", action="append", help="only this rule; may be repeated")
    parser.add_argument("--jobs", type=int, default=1, help="cases at a time; default: 1")
    parser.add_argument("--out", type=Path, default=Path("runs/rules"), help="default: runs/rules")
    parser.add_argument("--keep", action="store_true", help="reuse the earlier stages that the last call left in OUT")
    options = parser.parse_args()
    if unknown := sorted({*options.suites} - {*SUITES}):
        parser.error(f"unknown suite {unknown[0]}")
    suites = {name: load_suite(name) for name in options.suites or SUITES}
    if unknown := sorted({*(options.rule or ())}.difference(*(suite.evidence for suite in suites.values()))):
        parser.error(f"unknown rule {unknown[0]}")
    options.out.mkdir(parents=True, exist_ok=True)
    with ProcessPoolExecutor(options.jobs) as pool:
        for name, suite in suites.items():
            if not options.keep:
                shutil.rmtree(options.out / name, ignore_errors=True)
            rules = [rule for rule in list_rules(suite.options) if rule in (options.rule or [rule])]
            rows = measure_rules(pool, suite, rules, options.out.resolve() / name)
            table = "\n".join([_HEADING, *rows.values(), ""])
            print(table)
            (options.out / f"{name}.md").write_text(table, encoding="utf-8")


if __name__ == "__main__":
    main()
