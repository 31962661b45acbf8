"""The surface of rendered suburbs with thin overlap and houses at the rim: false crowns, true ones, and the sigmas.

usage: python -m benchmarks.simulated.thin_suburbs FOLDER SEED...

Each suburb is rendered once, into FOLDER. Seeds below 10 were used for tuning.
"Open ground" lies over 1.5 m from any house, plant or car. "Raised" is the share of the cells that are 2 m too high.
Poses and lens are exact, so the sigmas are without the errors that the whole map shares.
"""

from __future__ import annotations

import sys
from collections.abc import Mapping, Sequence
from pathlib import Path

import numpy as np
import shapely
from scipy.ndimage import distance_transform_edt

from benchmarks.simulated.surfaces import measure, show
from epitransfer.pipeline.core.geometry.arrays import Floats, Ints
from epitransfer.pipeline.core.workers.work import Work
from epitransfer.pipeline.example.site import Site
from epitransfer.pipeline.products.rasters.grid import Grid
from epitransfer.stages.engine.results import open_points
from epitransfer.stages.engine.run_folder import RunFolder
from epitransfer.stages.engine.surfaces import open_surface
from tests.support.flights import epitransfer
from tests.support.scenes.suburb import FLYING_M, build_suburb, list_plans, name_inputs, write_suburb

_OPEN_M, _RAISED_M, _FINE_M = 1.5, 2.0, 0.05
# Its middles are those of cells of 0.1 m.
_GRID = Grid(-60.0, 60.0, 0.3, 400, 400)
_GROUND, _PLANT, _HOUSE = 2, 5, 6


def read_surface(run: Path) -> Floats:
    """(3, rows, columns) the height or NaN, its local sigma, and the number of points at the places of `_GRID`."""
    cells = open_surface(RunFolder(run), open_points(run, dense=True), Work()).read(_GRID)
    return np.array([np.where(cells.is_known, cells.height_m, np.nan), cells.sigma_local_m, cells.count])


def compare_surface(layers: Floats, seed: int) -> dict[str, Floats]:
    """The errors and sigmas (2, n) of some kinds of cells, from the result of `read_surface`."""
    height, sigma, count = layers
    xy = np.dstack(np.meshgrid(*_GRID.centres())).reshape(-1, 2)
    true_m, kind = (one.reshape(height.shape) for one in _cast_down(build_suburb(seed), xy))
    kinds = {
        "open ground": _GRID.cell * distance_transform_edt(kind == _GROUND) > _OPEN_M,
        "plants": kind == _PLANT,
        "roofs": kind == _HOUSE,
        "measured": count > 0,
        "filled": count == 0,
    }
    both = np.array([height - true_m, sigma])
    return {name: both[:, cells & np.isfinite(height)] for name, cells in kinds.items()}


def compare_volumes(run: Path, seed: int) -> Floats:
    """The errors and sigmas (2, n) of the volumes around the houses, in per cent."""
    site = build_suburb(seed)
    outlines = [plan.buffer(_OPEN_M) for plan in list_plans(site)]
    true_m3 = []
    for outline in outlines:
        xy = np.dstack(np.meshgrid(*Grid.covering(outline.bounds, _FINE_M).centres())).reshape(-1, 2)
        xy = xy[shapely.contains_xy(outline, xy)]
        true_m3.append(np.sum(_cast_down(site, xy)[0] - site.terrain.height(*xy.T)) * _FINE_M**2)
    volume, sigma = 100.0 * measure(run, open_points(run, dense=True), outlines) / true_m3
    return np.array([volume - 100.0, sigma])[:, np.isfinite(volume)]


def _cast_down(site: Site, xy: Floats) -> tuple[Floats, Ints]:
    """The true heights and classes (n,) at some places."""
    hits = site.cast(np.column_stack([xy, np.full(len(xy), FLYING_M)]), np.tile([1e-9, 1e-9, -1.0], (len(xy), 1)))
    return FLYING_M - hits.distance, np.array([*(one.las_class for one in site.solids), _GROUND])[hits.object_id]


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
    found, volumes = [], []
    for seed in map(int, sys.argv[2:]):
        folder = Path(sys.argv[1], str(seed))
        if not (folder / "camera.yaml").exists():
            write_suburb(build_suburb(seed), folder, is_thin=True)
        epitransfer("run", *name_inputs(folder), "--out", folder / "run", "--dense", "--to", "dense").check_returncode()
        epitransfer("surface", folder / "run").check_returncode()
        found.append(compare_surface(read_surface(folder / "run"), seed))
        volumes.append(compare_volumes(folder / "run", seed))
    print_table(found)
    print("\n| | number | median error | median sigma | within one sigma | within two |\n" + "|---" * 6 + "|")
    show("volumes around houses", *np.hstack(volumes), "%")


if __name__ == "__main__":
    main()
