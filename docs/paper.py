"""Runs a workflow with the paper's networks, where they are installed, and writes its table and figures to RUN/paper.

The figures are those of the report, as PNG files.
"""

from __future__ import annotations

import argparse
import base64
import io
import json
import shlex
import subprocess
import sys
import textwrap
from collections.abc import Sequence
from pathlib import Path

from PIL import Image

import epitransfer
from docs.paper_photos import (
    degeneracy_figures,
    draw_masked,
    find_epipole,
    overlay_rows,
)
from docs.results import table
from epitransfer.pipeline.example.site import COMPOUND_CRS, UNDULATION_M
from epitransfer.pipeline.match.networks.weights import find_matcher_weights
from epitransfer.pipeline.products.report.error_figures import sensitivity_figures
from epitransfer.pipeline.products.report.figures import DEPTH_COLORMAP, DIVERGING_COLORMAP, Figure
from epitransfer.pipeline.products.report.run_data import RunData
from epitransfer.pipeline.score.baseline_models import BASELINES, find_model_folder
from epitransfer.stages.engine.registry import STAGES
from epitransfer.stages.engine.run_folder import RunFolder

try:
    from matplotlib.axes import Axes
    from matplotlib.cm import ScalarMappable
    from matplotlib.colors import ListedColormap, Normalize
    from matplotlib.figure import Figure as Sheet
except ModuleNotFoundError:
    sys.exit(f"The figures need Matplotlib. To install it: {shlex.quote(sys.executable)} -m pip install matplotlib")

_PANEL_INCHES = 4.2
_CAPTION_LETTERS = 60
_CURVES_PER_ROW = 3
EXAMPLE_SETTINGS = (
    "--set=ingest.height_datum=navd88",
    f"--set=ingest.geoid={UNDULATION_M}",
    f"--set=ingest.crs={COMPOUND_CRS}",
    "--set=score.control_height_datum=navd88",
)
"""The protocol is for any country, so it has none of them."""


def epipole_figures(run: RunData) -> list[Figure]:
    """The masked depths of the pair with the most depths among those whose epipole lies in the photo."""
    kept = {
        (file, pair_id): count
        for file, counts in run.depth_counts.items()
        for (frame_id, pair_id, method, reason), count in counts.items()
        if method == run.published_method and not reason and find_epipole(run, frame_id, pair_id) is not None
    }
    return draw_masked(run, *max(kept, key=kept.__getitem__)) if kept else []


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


def _draw_image(axes: Axes, figure: Figure) -> None:
    encoded = figure.layout["images"][0]["source"].partition(",")[2]
    axes.imshow(Image.open(io.BytesIO(base64.b64decode(encoded))))
    axes.set(xticks=[], yticks=[], xlabel=textwrap.fill(figure.caption, _CAPTION_LETTERS))
    if bar := figure.traces[0].get("marker"):
        colours = DIVERGING_COLORMAP if figure.key.endswith("-error") else DEPTH_COLORMAP
        scale = ScalarMappable(Normalize(bar["cmin"], bar["cmax"]), ListedColormap(colours / 255.0))
        axes.figure.colorbar(scale, ax=axes, shrink=0.6, label=bar["colorbar"]["title"]["text"])


def _draw_curves(axes: Axes, figure: Figure) -> None:
    for trace in figure.traces:
        label = trace["name"] if trace.get("showlegend", True) else None
        if line := trace.get("line"):
            style = "-" if line["dash"] == "solid" else ":"
            axes.semilogy(trace["x"], trace["y"], style, color=line["color"], label=label)
        else:
            axes.semilogy(trace["x"], trace["y"], "o", color=trace["marker"]["color"], fillstyle="none", label=label)
    axes.set(xlabel=figure.layout["xaxis"]["title"]["text"], ylabel="AbsRel")
    axes.legend(fontsize="small", loc="upper center", bbox_to_anchor=(0.5, -0.25), ncols=2, frameon=False)
    axes.figure.supxlabel(textwrap.fill(figure.caption, 2 * _CAPTION_LETTERS), fontsize="medium")


def _write_sheet(file: Path, rows: Sequence[Sequence[Figure]], names: Sequence[str] = ()) -> None:
    if not (rows and rows[0]):
        file.unlink(missing_ok=True)
        print(f"note: this run has nothing for {file.name}", file=sys.stderr)
        return
    columns = len(rows[0])
    sheet = Sheet((_PANEL_INCHES * columns, 0.85 * _PANEL_INCHES * len(rows)), layout="constrained")
    for row, figures in enumerate(rows):
        for column, figure in enumerate(figures):
            axes = sheet.add_subplot(len(rows), columns, 1 + row * columns + column, title=figure.title)
            draw = _draw_image if "images" in figure.layout else _draw_curves
            draw(axes, figure)
            if names and column == 0:
                axes.set_ylabel(names[row])
    sheet.savefig(file, dpi=120, bbox_inches="tight")
    print(file)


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
    curves = sensitivity_figures(data.sensitivity_results)
    rows_of_curves = [curves[first : first + _CURVES_PER_ROW] for first in range(0, len(curves), _CURVES_PER_ROW)]
    photos = overlay_rows(data, is_full=True)
    _write_sheet(output / "depths.png", [row.panels for row in photos], [row.frame_id for row in photos])
    _write_sheet(output / "masked_band.png", list(filter(None, (degeneracy_figures(data), epipole_figures(data)))))
    _write_sheet(output / "sensitivity.png", rows_of_curves)


def main() -> int:
    """Returns the exit code of the run."""
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("workflow", type=Path)
    parser.add_argument("run", type=Path)
    parser.add_argument("--jobs", type=int)
    parser.add_argument("--example", action="store_true", help="add the CRS and the height datums of the example")
    options = parser.parse_args()
    words = ["run", "--brief", f"--out={options.run}"]
    words += [f"--set={key}={json.dumps(value)}" for key, value in _choose_networks().items()]
    if options.example:
        words += EXAMPLE_SETTINGS
    if options.jobs:
        words.append(f"--jobs={options.jobs}")
    command = [sys.executable, "-m", "epitransfer", *words, "--", options.workflow]
    if code := subprocess.call(command):  # noqa: S603 - our own program, without a shell
        return code
    write_results(options.run)
    return 0


if __name__ == "__main__":
    sys.exit(main())
