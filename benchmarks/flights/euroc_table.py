"""The paper's indoor table on `euroc`, with the poses as logged and refined, and the paper's own figures beside it.

A second call repeats only the stages that are out of date.
"""

from __future__ import annotations

import argparse
import json
from pathlib import Path

from benchmarks.flights.euroc_scan import UNITS_PER_M
from benchmarks.flights.flight_data import CACHE
from benchmarks.flights.real_depths import MeasuredSet
from epitransfer.pipeline.products.report.paper_table import PAPER_METRICS

_BEGIN, _END = "<!-- euroc: written by `make results` -->", "<!-- end of euroc -->"
_MODES = {"none": "as logged", "flight": "refined"}
_METHODS = {"epitransfer": "EpiTransfer", "dlt": "DLT"}
# Quoted from the paper's table of its seven indoor images, in the order of the rows.
_PAPER = {
    "EpiTransfer": (0.092, 0.469, 0.118, 0.371, 0.052, 0.940, 0.998, 1.000),
    "DLT": (0.073, 0.401, 0.102, 0.303, 0.037, 0.943, 0.998, 1.000),
}


def _columns(run: Path, label: str) -> dict[str, list[str]]:
    methods = json.loads((run / "scores" / "metrics.json").read_text(encoding="utf-8"))["methods"]
    return {
        f"{title}, {label}": [
            *(f"{methods[method]['common'][key]:.4f}" for key in PAPER_METRICS),
            f"{methods[method]['common']['n']:,}",
            f"{100.0 * methods[method]['kept_share']:.1f} %",
        ]
        for method, title in _METHODS.items()
    }


def main() -> None:
    """Prints the table."""
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("out", type=Path, help="folder for the runs")
    parser.add_argument("--page", type=Path, help="also write the table between its marks in this page")
    options = parser.parse_args()
    out, flight = options.out.resolve(), CACHE.resolve() / "euroc"
    if not flight.is_dir():
        parser.error(f"{flight} is missing; run `make data FLIGHTS=euroc`")
    out.mkdir(parents=True, exist_ok=True)
    depths, photos = flight / "reference" / "depth", sorted((flight / "photos").iterdir())
    euroc = MeasuredSet("euroc", flight / "photos", flight / "trajectory.txt", depths, UNITS_PER_M, slice(None))
    columns = {"": [*PAPER_METRICS.values(), "pixels compared", "pixels kept"]}
    for mode, label in _MODES.items():
        run = euroc.run(out / f"euroc-{mode}", photos, None, refine={"mode": mode}, depth={"methods": list(_METHODS)})
        columns |= _columns(run, label)
    for title, values in _PAPER.items():
        columns[f"{title}, in the paper's room"] = [*(f"{value:.3f}" for value in values), "", ""]
    heading, *rows = (f"| {' | '.join(cells)} |" for cells in (columns, *zip(*columns.values(), strict=True)))
    table = "\n".join([heading, "|---" * len(columns) + "|", *rows])
    print(table)
    if options.page:
        head, _, rest = options.page.read_text(encoding="utf-8").partition(_BEGIN)
        _, end, tail = rest.partition(_END)
        if not end:
            parser.error(f"{options.page} needs the lines {_BEGIN} and {_END}")
        options.page.write_text("\n\n".join([head + _BEGIN, table, end + tail]), encoding="utf-8")


if __name__ == "__main__":
    main()
