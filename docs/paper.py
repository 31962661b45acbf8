"""Runs a workflow with the paper's networks, where they are installed, and writes its table and figures to RUN/paper.

They are those of the report, as files.
"""

from __future__ import annotations

import argparse
import json
import shlex
import subprocess
import sys
from collections.abc import Sequence
from pathlib import Path

import epitransfer
from docs.results import table
from epitransfer.pipeline.example.site import COMPOUND_CRS, UNDULATION_M
from epitransfer.pipeline.match.networks.weights import find_matcher_weights
from epitransfer.pipeline.products.report.error_figures import sensitivity_figures
from epitransfer.pipeline.products.report.figures import Figure
from epitransfer.pipeline.products.report.paper_figures import Sheet, depth_sheets, mask_sheets
from epitransfer.pipeline.products.report.run_data import RunData
from epitransfer.pipeline.score.baseline_models import BASELINES, find_model_folder
from epitransfer.stages.engine.registry import STAGES
from epitransfer.stages.engine.run_folder import RunFolder

try:
    import matplotlib.figure
except ModuleNotFoundError:
    sys.exit(f"The figures need Matplotlib. To install it: {shlex.quote(sys.executable)} -m pip install matplotlib")

_PANEL_INCHES = 4.2
_CURVES_PER_ROW = 3


def list_example_settings(example: Path) -> list[str]:
    """The options for the control points of the example. The recipe is for any country, so it has no datum."""
    return [
        "--set=ingest.height_datum=navd88",
        f"--set=ingest.geoid={UNDULATION_M}",
        f"--set=ingest.crs={COMPOUND_CRS}",
        f"--set=score.control_points={example / 'gcp_list.txt'}",
        "--set=score.control_height_datum=navd88",
        "--set=score.find_shift=false",
    ]


def _choose_networks() -> dict[str, object]:
    """The settings for those that are installed; names the others."""
    baselines = [name for name in BASELINES if find_model_folder(name)]
    settings: dict[str, object] = {"score.baselines": baselines} if baselines else {}
    missing = [name for name in BASELINES if name not in baselines]
    try:
        find_matcher_weights("xfeat", None)
        settings["match.matcher"] = "xfeat"
    except epitransfer.MissingDependencyError:
        missing.append("xfeat")
    for name in missing:
        print(f"note: {name} is left out; to get it: epitransfer models fetch {name}", file=sys.stderr)
    return settings


def _write_curves(file: Path, figures: Sequence[Figure]) -> None:
    n_rows = -(-len(figures) // _CURVES_PER_ROW)
    sheet = matplotlib.figure.Figure((_PANEL_INCHES * _CURVES_PER_ROW, _PANEL_INCHES * n_rows), layout="constrained")
    for number, figure in enumerate(figures, 1):
        axes = sheet.add_subplot(n_rows, _CURVES_PER_ROW, number, title=figure.title)
        for trace in figure.traces:
            label = trace["name"] if trace.get("showlegend", True) else None
            if line := trace.get("line"):
                style = "-" if line["dash"] == "solid" else ":"
                axes.semilogy(trace["x"], trace["y"], style, color=line["color"], label=label)
            else:
                axes.semilogy(
                    trace["x"], trace["y"], "o", color=trace["marker"]["color"], fillstyle="none", label=label
                )
        axes.set(xlabel=figure.layout["xaxis"]["title"]["text"], ylabel="AbsRel")
        axes.legend(fontsize="small", loc="upper center", bbox_to_anchor=(0.5, -0.25), ncols=2, frameon=False)
    sheet.supxlabel(figures[0].caption, fontsize="medium", wrap=True)
    sheet.savefig(file, dpi=120)


def _write_sheets(file: Path, sheets: Sequence[Sheet]) -> None:
    Sheet(file.stem, [row for sheet in sheets for row in sheet.rows]).draw().save(file)


def write_results(run: Path) -> None:
    """The table and the figures of a finished run."""
    folder = RunFolder(run)
    paths = {name: folder.output_path(name) for name in STAGES["report"].inputs}
    data = RunData({name: path for name, path in paths.items() if path.exists()}, folder.manifest["stages"])
    output = run / "paper"
    output.mkdir(exist_ok=True)
    if data.metrics:
        text = table(run.name, run)
        (output / "table.md").write_text(text + "\n", encoding="utf-8")
        print(text, output / "table.md", sep="\n\n")
    for name, write, parts in (
        ("depths.png", _write_sheets, depth_sheets(data)),
        ("masked_band.png", _write_sheets, mask_sheets(data)),
        ("sensitivity.png", _write_curves, sensitivity_figures(data.sensitivity_results)),
    ):
        if parts:
            write(output / name, parts)
            print(output / name)
        else:
            (output / name).unlink(missing_ok=True)
            print(f"note: this run has nothing for {name}", file=sys.stderr)


def main() -> int:
    """Returns the exit code of the run."""
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("workflow", type=Path)
    parser.add_argument("run", type=Path)
    parser.add_argument("--jobs", type=int)
    parser.add_argument(
        "--example", action="store_true", help="add the control points, CRS and height datums of the example"
    )
    options = parser.parse_args()
    words = ["run", "--brief", f"--out={options.run}"]
    words += [f"--set={key}={json.dumps(value)}" for key, value in _choose_networks().items()]
    if options.example:
        words += list_example_settings(Path("example"))
    if options.jobs:
        words.append(f"--jobs={options.jobs}")
    command = [sys.executable, "-m", "epitransfer", *words, "--", options.workflow]
    if code := subprocess.call(command):  # noqa: S603 - our own program, without a shell
        return code
    write_results(options.run)
    return 0


if __name__ == "__main__":
    sys.exit(main())
