"""Temperatures of public photos, beside those of their makers' cameras and software.

usage: python -m benchmarks.flights.thermal_truth PARSER CONVERTER

PARSER     a clone of github.com/SanNianYiSi/thermal_parser at b83e5ec
CONVERTER  a clone of github.com/sqwev/DJI_thermal_img_convert at 21cf367

FLIR's cameras print their own result on the picture; these numbers are model-read.
"""

from __future__ import annotations

import sys
from collections import Counter
from pathlib import Path

import numpy as np
from PIL import Image

from epitransfer.pipeline.core.errors import EpiTransferError
from epitransfer.pipeline.core.export_settings import TemperatureConfig
from epitransfer.pipeline.core.files.digests import digest_bytes
from epitransfer.pipeline.core.flight import ImageFile
from epitransfer.pipeline.core.geometry.arrays import Singles
from epitransfer.pipeline.inputs.radiometry.temperature import read_celsius


def read(path: Path) -> Singles:
    """Degrees Celsius, with the conditions in the file."""
    return read_celsius(TemperatureConfig(), ImageFile(str(path), digest_bytes(path.read_bytes())))[..., 0]


def middle(celsius: Singles) -> float:
    """The mean of the four pixels in the middle."""
    row, column = np.array(celsius.shape) // 2
    return float(celsius[row - 1 : row + 1, column - 1 : column + 1].mean())


def main() -> None:
    """Prints the errors, and which files can be read."""
    if len(sys.argv) != 3:
        sys.exit(__doc__)
    images, assets = Path(sys.argv[1], "images"), Path(sys.argv[2], "assets")
    print("| photo | truth | mean error (K) | largest (K) |\n|---|---|---|---|")
    for name, truth, errors in (
        ("FLIR E40", "its spot, 20.9 °C", middle(read(images / "FLIR_E40.jpg")) - 20.9),
        ("FLIR b60", "its spot, 19.0 °F", middle(read(images / "FLIR_B60.jpg")) - (19.0 - 32.0) / 1.8),
        ("Mavic 2 Enterprise Advanced", "every pixel, by DJI's SDK",
         read(assets / "DJI_0001_T.JPG") - np.array(Image.open(assets / "DJI_0001_T.tiff"))),
    ):  # fmt: skip
        print(f"| {name} | {truth} | {np.abs(errors).mean():.2f} | {np.abs(errors).max():.2f} |")
    outcomes = Counter[tuple[str, str]]()
    for path in sorted(images.rglob("*.[jJ][pP][gG]")):
        try:
            outcome = "read" if np.isfinite(read(path)).all() else "read with gaps"
        except EpiTransferError as error:
            outcome = error.found
        outcomes[path.stem if path.parent == images else path.parent.name, outcome] += 1
    for (camera, outcome), count in outcomes.items():
        print(f"{camera}: {count} x {outcome}")


if __name__ == "__main__":
    main()
