"""The surface of rendered suburbs with thin overlap and houses at the rim: false crowns, true ones, and the sigmas.

usage: python -m benchmarks.simulated.thin_suburbs FOLDER SEED...

Each suburb is rendered once, into FOLDER. Seeds below 10 were used for tuning.
"Open ground" lies over 1.5 m from any house, plant or car. "Raised" is the share of the cells that are 2 m too high.
"""

from __future__ import annotations

import sys
from collections.abc import Mapping, Sequence
from pathlib import Path

import numpy as np
import rasterio
from scipy.ndimage import distance_transform_edt

from pipeline.geometry.arrays import Floats
from tests.support.flights import epitransfer
from tests.support.scenes.suburb import FLYING_M, build_suburb, name_inputs, write_suburb

_OPEN_M, _RAISED_M = 1.5, 2.0
_GROUND, _PLANT, _HOUSE = 2, 5, 6


def compare_surface(path: Path, seed: int) -> dict[str, Floats]:
    """The errors and sigmas (2, n) of some kinds of cells of an exported surface."""
    with rasterio.open(path) as file:
        (height, sigma, count), cell_m = file.read(), file.res[0]
        xy = np.column_stack(file.xy(*np.indices(file.shape).reshape(2, -1)))
    site, above = build_suburb(seed), np.column_stack([xy, np.full(len(xy), FLYING_M)])
    hits = site.cast(above, np.tile([1e-9, 1e-9, -1.0], (len(xy), 1)))
    kind = np.array([*(one.las_class for one in site.solids), _GROUND])[hits.object_id].reshape(height.shape)
    kinds = {
        "open ground": cell_m * distance_transform_edt(kind == _GROUND) > _OPEN_M,
        "plants": kind == _PLANT,
        "roofs": kind == _HOUSE,
        "measured": count > 0,
        "filled": count == 0,
    }
    both = np.array([height - FLYING_M + hits.distance.reshape(height.shape), sigma])
    return {name: both[:, cells & np.isfinite(height)] for name, cells in kinds.items()}


def print_table(found: Sequence[Mapping[str, Floats]]) -> None:
    """Of all suburbs together."""
    print("| cells | number | raised | median error | median sigma | within one sigma | within two |")
    print("|---" * 7 + "|")
    for name in found[0]:
        error, sigma = np.hstack([one[name] for one in found])
        sizes = (f"{np.median(np.abs(values)):.3f} m |" for values in (error, sigma))
        within = (f"{100 * np.mean(np.abs(error) <= factor * sigma):.0f} % |" for factor in (1, 2))
        print(f"| {name} | {len(error):,} | {100 * np.mean(error > _RAISED_M):.2f} % |", *sizes, *within)


def main() -> None:
    """Prints the table."""
    if len(sys.argv) < 3:
        sys.exit(__doc__)
    found = []
    for seed in map(int, sys.argv[2:]):
        folder = Path(sys.argv[1], str(seed))
        if not (folder / "camera.yaml").exists():
            write_suburb(build_suburb(seed), folder, is_thin=True)
        epitransfer("run", *name_inputs(folder), "--out", folder / "run", "--dense", "--to", "dense").check_returncode()
        epitransfer("export", folder / "run", "--to", folder / "surface.tif", "--overwrite").check_returncode()
        found.append(compare_surface(folder / "surface.tif", seed))
    print_table(found)


if __name__ == "__main__":
    main()
