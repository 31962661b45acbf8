"""Writes the tables of benchmarks/paper_tables.md, between their marks.

Each run becomes a table in the layout of the paper: metrics as rows, methods as columns, on the pixels that all methods
keep. The tables of real data come from the folder that benchmarks/flights/real_depths.py wrote.
"""

from __future__ import annotations

import argparse
import json
import sys
from collections.abc import Iterable, Iterator
from pathlib import Path
from typing import Any

from epitransfer.pipeline.products.report.figures import method_label
from epitransfer.pipeline.products.report.paper_table import format_metric, tabulate_methods

BEGIN, END = "<!-- {}: written by `make results` -->", "<!-- end of {} -->"
SETS = ("kitti", "hololens")
MATCHERS = {"xfeat": "XFeat", "raft": "RAFT"}
METHODS = ("epitransfer", "epitransfer-lateral", "epitransfer-vertical", "dlt", "zoedepth", "depth-anything-v2")


def main(page: Path, runs: dict[str, Path], real: Path | None = None) -> None:
    """Writes the tables into a page."""
    blocks = {"results": [table(name, run) for name, run in runs.items()]} if runs else {}
    if real is not None:
        figures = json.loads((real / "figures.json").read_text(encoding="utf-8"))
        figures = {name: figures[name] for name in SETS if name in figures}
        blocks |= {"real depths": [default_table(figures)], "paper tables": list(paper_tables(figures))}
    write_blocks(page, blocks)


def write_blocks(page: Path, blocks: dict[str, list[str]]) -> None:
    """Replaces the paragraphs between the marks of each block."""
    for name, paragraphs in blocks.items():
        head, begin, rest = page.read_text(encoding="utf-8").partition(BEGIN.format(name))
        _, end, tail = rest.partition(END.format(name))
        if not end:
            sys.exit(f"{page} needs the lines {BEGIN.format(name)} and {END.format(name)}")
        page.write_text("\n\n".join([head + begin, *paragraphs, end + tail]), encoding="utf-8")
        print(f"{page}: {name}")


def default_table(figures: dict[str, Any]) -> str:
    """The real sets with default settings, side by side."""
    columns = {f"`{name}`": _default_column(one["defaults"]) for name, one in figures.items()}
    return _markdown("default settings", columns)


def _default_column(found: dict[str, Any]) -> dict[str, str]:
    depths, points, calibration = found["depths"], found["points"], found["calibration"]

    def within(shares: dict[str, Any]) -> str:
        return f"{_percent(shares['within_1_sigma'], 0)} / {_percent(shares['within_2_sigma'], 0)}"

    def errors(some: dict[str, Any]) -> str:
        return f"{some['n']:,}; {format_metric(some['abs_rel'])}; {_percent(some['gross_share'])}"

    return {
        "photos": str(found["photos"]),
        "points": f"{points['count']:,}",
        "depths compared": f"{depths['n']:,}",
        "AbsRel ↓": format_metric(depths["abs_rel"]),
        "gross errors (off by over a quarter) ↓": _percent(depths["gross_share"]),
        "within one / two sigma, with the reference's error": within(calibration),
        "the same without it": within(calibration["without_reference"]),
        "median sigma of the reference": _percent(found["reference_error"]["median_share"]["total"], 2),
        "against the nearest measurement: depths; AbsRel; gross": errors(found["nearest"]),
        "fused points: compared; AbsRel; gross": errors(points),
        "gross points that have quality 4 ↑": f"{_percent(points['quality_4_of_gross'], 0)} of {points['n_gross']:,}",
        "all points that have quality 4": _percent(points["quality_4"], 0),
    }


def paper_tables(figures: dict[str, Any]) -> Iterator[str]:
    """One table per real set and matcher. What was not run is named on stderr."""
    done = set(figures)
    for name, one in figures.items():
        photos = one["paper_photos"]
        yield f"`{name}`: {len(photos)} photos, {photos[0]}, {photos[1]}, … {photos[-1]}."
        for matcher, label in MATCHERS.items():
            if found := one["paper"].get(matcher):
                done |= {matcher, *found["methods"]}
                yield _paper_table(f"{label} (`{found['weights']}`)", found["methods"])
    labels = {**{name: name for name in SETS}, **MATCHERS, **{name: method_label(name) for name in METHODS}}
    if missing := [label for name, label in labels.items() if name not in done]:
        print(f"left out of the tables, because their files are missing: {', '.join(missing)}", file=sys.stderr)


def table(name: str, run: Path) -> str:
    """The table of one run, and a sentence on its uncertainty."""
    metrics = json.loads((run / "scores" / "metrics.json").read_text(encoding="utf-8"))
    facts = json.loads((run / "manifest.json").read_text(encoding="utf-8"))["stages"]["score"]["facts"]
    untrained = {method for method, found in facts.get("baselines", {}).items() if found["untrained"]}
    # Tests use networks with random weights; their numbers mean nothing.
    methods = {method: found for method, found in metrics["methods"].items() if method not in untrained}
    return _paper_table(name, methods) + "\n\n" + _notes(metrics, methods["epitransfer"]["common"])


def _paper_table(name: str, methods: dict[str, Any]) -> str:
    found = tabulate_methods(name, methods)
    corner, *titles = found.head
    columns = {title: {row[0]: row[number] for row in found.rows} for number, title in enumerate(titles, 1)}
    return _markdown(f"{name}, {corner}", columns)


def _markdown(corner: str, columns: dict[str, dict[str, str]]) -> str:
    def line(head: str, cells: Iterable[str]) -> str:
        return f"| {' | '.join([head, *cells])} |"

    rows = (line(label, (column[label] for column in columns.values())) for label in next(iter(columns.values())))
    return "\n".join([line(corner, columns), "|---" * (len(columns) + 1) + "|", *rows])


def _percent(share: float | None, digits: int = 1) -> str:
    return "none" if share is None else f"{100.0 * share:.{digits}f} %"


def _notes(metrics: dict[str, Any], published: dict[str, Any]) -> str:
    low, high = (metrics["methods"]["epitransfer"]["interval_95"]["common"] or {}).get("abs_rel") or (None, None)
    interval = "" if low is None else f" (95 % interval {low:.4f} to {high:.4f})"
    notes = [f"AbsRel {published['abs_rel']:.4f}{interval}."]
    control = metrics["control_points"]
    if control is not None:
        without = metrics["without_control"]["methods"]["epitransfer"]["common"]["abs_rel"]
        notes.append(
            f"Control points remove the constant shift between survey and flight: their error falls from "
            f"{control['rms_before_px']:.1f} to {control['rms_after_px']:.2f} px. Without them AbsRel is {without:.4f}."
        )
        checkpoints = metrics["without_control"]["checkpoints"]
        if checkpoints is not None:
            notes.append(
                f"Without control points, the points are off by {checkpoints['rmse_h_m']:.2f} m horizontally and "
                f"{checkpoints['rmse_v_m']:.2f} m vertically (RMSE at {checkpoints['n']} checkpoints; ASPRS wants 30)."
            )
    calibration = metrics["calibration"]
    notes.append(
        f"{calibration['within_1_sigma']:.0%} of the errors are within one predicted sigma, "
        f"{calibration['within_2_sigma']:.0%} within two."
    )
    return " ".join(notes)


if __name__ == "__main__":
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("page", type=Path)
    parser.add_argument("runs", nargs="*", metavar="NAME=RUN")
    parser.add_argument("--real", type=Path, metavar="FOLDER")
    options = parser.parse_intermixed_args()
    if not (options.runs or options.real) or not all("=" in given for given in options.runs):
        parser.error("give NAME=RUN, --real FOLDER or both")
    named = (given.split("=", 1) for given in options.runs)
    main(options.page, {name: Path(run) for name, run in named}, options.real)
