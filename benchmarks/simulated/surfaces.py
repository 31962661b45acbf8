"""Surface, terrain and volumes against the truth: their errors, and how often these lie within their sigmas.

usage: python -m benchmarks.simulated.surfaces example EXAMPLE RUN
       python -m benchmarks.simulated.surfaces hillside
       python -m benchmarks.simulated.surfaces piles FLIGHTS
       python -m benchmarks.simulated.surfaces park SEED...

example   a run of `epitransfer example`, with its sparse and its dense points
hillside  generated points with trees, a hall and steep ground, which the example lacks
piles     simulated flights over cones, each with new errors of log, lens, shutter and matches
park      the surface from rendered photos of trees in the wind and plain roofs; seed 0 was used for tuning
"""

from __future__ import annotations

import json
import sys
from itertools import product
from pathlib import Path
from tempfile import TemporaryDirectory

import numpy as np
import shapely

from benchmarks.simulated.changes import Site as GentleSite
from benchmarks.simulated.changes import fly
from epitransfer.pipeline.core.files.tables import read_table
from epitransfer.pipeline.core.flight import relative_poses_from_table
from epitransfer.pipeline.core.geodesy.crs import CrsTransform
from epitransfer.pipeline.core.geometry.arrays import Floats
from epitransfer.pipeline.core.points.geoparquet import PointDataset
from epitransfer.pipeline.core.workers.work import Work
from epitransfer.pipeline.example.site import UNDULATION_M, Site
from epitransfer.pipeline.example.solids import Building
from epitransfer.pipeline.products.measuring.areas import Area
from epitransfer.pipeline.products.measuring.volume import ScaleErrors, measure_each
from epitransfer.pipeline.products.rasters.grid import Grid
from epitransfer.pipeline.products.rasters.gridding import PointCells
from epitransfer.pipeline.products.rasters.surface import cell_size
from epitransfer.pipeline.products.rasters.terrain import build_terrain
from epitransfer.stages.engine.results import has_dense_points, open_points
from epitransfer.stages.engine.run_folder import RunFolder
from epitransfer.stages.engine.surfaces import open_surface
from tests.support.flights import epitransfer
from tests.support.scenes import terrain_scenes
from tests.support.scenes.park import Park

# East, north and radius, m. They rise by 27 degrees.
CONES = ((-6.0, 12.0, 5.0), (18.0, 6.0, 7.0), (12.0, 32.0, 9.0))


def show(name: str, error: Floats, sigma: Floats, unit: str) -> None:
    """Prints one row of the table."""
    within = " | ".join(f"{100 * np.mean(np.abs(error) <= factor * sigma):.0f} %" for factor in (1, 2))
    sizes = " | ".join(f"{np.median(np.abs(values)):.2f} {unit}" for values in (error, sigma))
    print(f"| {name} | {len(error):,} | {sizes} | {within} |")


def middles(grid: Grid) -> Floats:
    """(rows, columns, 2) x and y of all cells."""
    return np.stack(np.meshgrid(*grid.centres()), axis=-1)


def measure(run: Path, points: PointDataset, outlines: list[shapely.Polygon]) -> Floats:
    """Volumes and their sigmas (2, n), each as if it were the only one; NaN where the map has too few points."""
    relative = relative_poses_from_table(read_table(run / "relative_poses.parquet", "relative_poses"))
    lenses = read_table(run / "refined_cameras.parquet", "refined_cameras").column("lens_covariance").to_pylist()
    scale = ScaleErrors.from_flight(relative.values(), np.reshape(lenses, (-1, 10, 10)))
    surface = open_surface(RunFolder(run), points, Work()) if points.is_dense else None
    areas = (Area("", (shapely.get_coordinates(one),)) for one in outlines)
    found = (measure_each(points, [area], scale, surface=surface)[0] for area in areas)
    return np.array([(one[0].volume_m3, one[0].sigma_m3) if one else (np.nan, np.nan) for one in found]).T


def example(folder: Path, run: Path, *, dense: bool) -> None:
    """The terrain, and the volumes of houses and of bare ground."""
    site = Site.from_seed(json.loads((folder / "truth" / "site.json").read_text())["seed"])
    points, kind = open_points(run, dense=dense), "dense" if dense else "sparse"
    transform = CrsTransform(points.crs, site.frame, geoid=UNDULATION_M)
    houses = [solid for solid in site.solids if isinstance(solid, Building)]
    plans = [shapely.MultiPoint(transform.crs_from_enu(house.corners())[:, :2]).convex_hull for house in houses]
    built = shapely.union_all(plans)

    def ground(xy: Floats) -> Floats:
        east, north, _ = transform.enu_from_crs(np.column_stack([xy, np.full(len(xy), points.middle[2])])).T
        return transform.crs_from_enu(np.column_stack([east, north, site.terrain.height(east, north)]))[:, 2]

    terrain = build_terrain(points, Work())
    mapped = terrain.mapped
    xy, seen = middles(terrain.grid)[mapped], terrain.measured[mapped]
    error, covered = terrain.height[mapped] - ground(xy), shapely.contains_xy(built, xy)
    design = np.column_stack([np.ones(len(xy)), xy - xy.mean(axis=0)])
    local = error - design @ np.linalg.lstsq(design[seen & ~covered], error[seen & ~covered], rcond=None)[0]
    for name, rows in (("terrain", slice(None)), ("terrain under houses", covered)):
        show(f"{kind}: {name}", error[rows], terrain.sigma_m[mapped][rows], "m")
        show("the same without shift and tilt of the map", local[rows], terrain.sigma_local_m[mapped][rows], "m")
    true_m3 = [
        4.0 * one.half_length_m * one.half_width_m * (one.roof_m - site.terrain.height(one.east_m, one.north_m))
        for one in houses
    ]
    discs = shapely.buffer(shapely.points(middles(Grid.covering(points.box, 12.0)).reshape(-1, 2)), 4.0)
    bare = list(discs[shapely.distance(discs, built) > 2.0])
    for name, outlines, truth in (("houses", [one.buffer(2.0) for one in plans], true_m3), ("bare discs", bare, 0.0)):
        volume, sigma = measure(run, points, outlines)
        known = np.isfinite(volume)
        show(f"{kind}: volumes of {name}", (volume - truth)[known], sigma[known], "m³")
        if name == "houses":
            percent = 100.0 / np.array(truth)[known]
            show("the same as a share of each house", (volume - truth)[known] * percent, sigma[known] * percent, "%")


def hillside(work: Path) -> None:
    """The terrain at two densities and on two slopes."""
    found = []
    for per_m2, slope in product((1.0, 10.0), (0.02, 0.4)):
        terrain = build_terrain(terrain_scenes.hillside(work / f"{per_m2}-{slope}", per_m2, slope), Work())
        xy = middles(terrain.grid)[terrain.mapped] - terrain_scenes.CORNER
        error = terrain.height[terrain.mapped] - terrain_scenes.ground(xy, slope)
        found.append((xy, error, terrain.sigma_m[terrain.mapped]))
    xy, error, sigma = map(np.concatenate, zip(*found, strict=True))
    parts = {
        "terrain": slice(None),
        "under houses": terrain_scenes.houses(xy) > 0.0,
        "under trees": terrain_scenes.trees(xy) > 0.0,
        "on a steep pile": np.linalg.norm(xy - terrain_scenes.PILE, axis=1) < 10.0,
    }
    for name, rows in parts.items():
        show(f"hillside: {name}", error[rows], sigma[rows], "m")


class ConeSite(GentleSite):
    """A sloping yard with the cones."""

    def height(self, place: Floats) -> Floats:
        """Heights (n,) at places (n, 2)."""
        cones = sum(0.5 * np.maximum(radius - np.linalg.norm(place - at, axis=1), 0.0) for *at, radius in CONES)
        return place @ (0.02, -0.01) + cones


def piles(work: Path, flights: int) -> None:
    """The surface model, and the volumes as a share of the truth."""
    heights, volumes, true_m3 = [], [], np.pi / 6.0 * np.array(CONES)[:, 2] ** 3
    for seed in range(flights):
        site, folder = ConeSite(seed, has_heaps=False), work / str(seed)
        points, shift_m = fly(folder, seed, site)
        grid = Grid.covering(points.box, cell_size(points))
        surface = PointCells.from_points(points, grid)
        known = surface.count > 0
        sigma_m = np.hypot(surface.sigma_local_m, surface.sigma_common_m)
        heights.append((surface.height_m[known] - site.height(middles(grid)[known]), sigma_m[known]))
        outlines = [shapely.Point(shift_m + at).buffer(radius + 1.5) for *at, radius in CONES]
        volume, sigma = 100.0 * measure(folder / "run", points, outlines) / true_m3
        volumes.append(np.array([volume - 100.0, sigma])[:, np.isfinite(volume)])
    show(f"{flights} flights: surface", *np.hstack(heights), "m")
    show(f"{flights} flights: volumes of cones", *np.hstack(volumes), "%")


def parks(work: Path, seeds: list[int]) -> None:
    """The measured and the filled cells of the surface."""
    found = []
    for seed in seeds:
        park, folder = Park.from_seed(seed), work / str(seed)
        epitransfer("run", *park.write(folder), "--out", folder / "run", "--dense", "--to", "dense").check_returncode()
        epitransfer("export", folder / "run", "--to", folder / "surface.tif").check_returncode()
        found.append(park.compare(folder / "surface.tif"))
    for name in found[0]:
        show(name, *np.hstack([one[name] for one in found]), "m")


def main() -> None:
    """Prints the rows of one part."""
    print("| | number | median error | median sigma | within one sigma | within two |\n" + "|---" * 6 + "|")
    with TemporaryDirectory() as work:
        match sys.argv[1:]:
            case ["example", folder, run]:
                for dense in sorted({False, has_dense_points(Path(run))}):
                    example(Path(folder), Path(run), dense=dense)
            case ["hillside"]:
                hillside(Path(work))
            case ["piles", flights]:
                piles(Path(work), int(flights))
            case ["park", *seeds] if seeds:
                parks(Path(work), [*map(int, seeds)])
            case _:
                sys.exit(__doc__)


if __name__ == "__main__":
    main()
