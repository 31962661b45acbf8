"""Draws the picture of the README from a run with dense points: python docs/pictures.py RUN FOLDER."""

from __future__ import annotations

import sys
from pathlib import Path

import matplotlib as mpl
from matplotlib import pyplot as plt
from PIL import Image

_PANELS = {"orthophoto": "Orthophoto", "shaded_surface": "Surface"}
_PIXEL_SCALE, _BAR_M = 33550, 50


def main(run: Path, target: Path) -> None:
    """Puts two layers of the report's map side by side."""
    mpl.use("Agg")
    figure, panels = plt.subplots(1, len(_PANELS), figsize=(16, 7), layout="constrained")
    for axes, (name, title) in zip(panels, _PANELS.items(), strict=True):
        with Image.open(run / "report" / "map" / f"{name}.tif") as layer:
            cell_m = layer.tag_v2[_PIXEL_SCALE][0]
            axes.imshow(layer, extent=(0, layer.width * cell_m, 0, layer.height * cell_m))
        axes.set_title(title, fontsize=18)
        axes.set_axis_off()
    panels[0].plot([5, 5 + _BAR_M], [2, 2], color="black", linewidth=3)
    panels[0].text(5 + _BAR_M / 2, 4, f"{_BAR_M} m", ha="center", fontsize=14)
    figure.savefig(target / "flight.jpg", dpi=110, pil_kwargs={"quality": 85})
    print(target / "flight.jpg")


if __name__ == "__main__":
    if len(sys.argv) != 3:
        sys.exit(__doc__)
    main(Path(sys.argv[1]), Path(sys.argv[2]))
