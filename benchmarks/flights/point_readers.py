"""Opens and saves the points of a run with other programs, with each kind of height, in metres and in feet.

usage: python -m benchmarks.flights.point_readers FOLDER RUN --python OTHER/bin/python --programs BIN --rscript FILE

OTHER is an environment with geopandas, duckdb, polars and fastparquet. BIN has pdal, and ogr2ogr with its driver for
Parquet. FILE is the Rscript of an R with lidR. The points keep their numbers, and only get another CRS.
Each program saves a copy. The exit code is 1 if one fails, or a copy has other heights or has lost their datum or unit.
"""

from __future__ import annotations

import argparse
import json
from collections.abc import Iterator
from pathlib import Path

import geopandas
import laspy
import numpy as np
import pyarrow as pa
from pyproj import CRS

from benchmarks.flights.exported_files import output
from epitransfer.pipeline.core.geodesy.crs import add_vertical_datum, crs_height_datum
from epitransfer.pipeline.core.geodesy.enu import IdentityTransform
from epitransfer.pipeline.core.points.geoparquet import PointDataset, write_dataset
from epitransfer.pipeline.products.exports.geopackage import write_gpkg
from epitransfer.pipeline.products.exports.las import write_las
from epitransfer.pipeline.products.exports.point_files import write_parquet

GRIDS = {"m": CRS.from_epsg(32617), "ftUS": CRS.from_epsg(6595)}
DATUMS = ("ellipsoidal", "egm96", "egm2008", "navd88", "takeoff", "unknown", "control")
IN_R = "f <- commandArgs(TRUE); invisible(lidR::writeLAS(lidR::readLAS(f[1]), f[2]))"


def write_files(points: PointDataset, crs: CRS, folder: Path) -> None:
    """Writes the dataset and its exports with another CRS."""
    (folder / "points").mkdir(parents=True)
    write_dataset(folder / "points", (pa.concat_tables(points.file_tables(file)) for file in points.files), crs)
    labelled = PointDataset(folder / "points")
    write_parquet(labelled, folder / "a.parquet")
    write_gpkg(labelled, folder / "a.gpkg")
    write_las(labelled, folder / "a.laz", compressed=True)


def save_copies(folder: Path, options: argparse.Namespace) -> Iterator[Path]:
    """Lets each program save what it reads."""
    sources = [folder / name for name in ("points", "a.parquet", "a.gpkg")]
    script = Path(__file__).with_name("other_readers.py")
    yield from map(Path, json.loads(output(options.python, script, "--save", *sources).splitlines()[-1]))
    for source, name in zip(sources, (f"PARQUET:{sources[0]}", *sources[1:]), strict=True):
        copy = folder / f"GDAL {source.name}.gpkg"
        output(options.programs / "ogr2ogr", copy, name, *["points"] * (source.suffix == ".gpkg"))
        yield copy
    copy = folder / "PDAL a.laz"
    keep = "--writers.las.forward=all", "--writers.las.extra_dims=all"
    output(options.programs / "pdal", "translate", folder / "a.laz", copy, *keep)
    yield copy
    copy = folder / "lidR a.laz"
    output(options.rscript, "-e", IN_R, folder / "a.laz", copy)
    yield copy


def read_copy(path: Path) -> tuple[np.ndarray, CRS | None]:
    """The heights of a copy, and its CRS; tables without geometry have none."""
    if path.suffix == ".laz":
        points = laspy.read(path)
        return np.asarray(points.z), points.header.parse_crs()
    if path.suffix == ".csv":
        return np.loadtxt(path, skiprows=1), None
    frame = geopandas.read_file(path) if path.suffix == ".gpkg" else geopandas.read_parquet(path)
    return frame.geometry.z.to_numpy(), frame.crs


def describe_heights(crs: CRS) -> tuple[str, float] | None:
    """Their datum and their unit."""
    if len(crs.axis_info) < 3:
        return None
    return crs_height_datum(crs), round(crs.axis_info[2].unit_conversion_factor, 9)


def main() -> None:
    """Prints one line for each CRS."""
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("folder", type=Path)
    parser.add_argument("run", type=Path)
    for name in ("--python", "--programs", "--rscript"):
        parser.add_argument(name, type=Path, required=True)
    parser.add_argument("--only", default="", help="only the systems with this in their name")
    options = parser.parse_args()
    points = PointDataset(options.run / "points")
    heights = np.sort(np.concatenate([table["z"] for table in points.tables()]))
    systems = {f"{datum} {unit}": add_vertical_datum(grid, datum) for datum in DATUMS for unit, grid in GRIDS.items()}
    systems["local m"] = IdentityTransform().crs
    agree = True
    for name, crs in systems.items():
        if options.only not in name:
            continue
        write_files(points, crs, options.folder / name)
        copies, other = list(save_copies(options.folder / name, options)), []
        for copy in copies:
            z, found = read_copy(copy)
            if len(z) != len(heights) or np.abs(np.sort(z) - heights).max() > 1e-3:
                other.append(f"{copy.name}: other heights")
            elif copy.suffix != ".csv" and (found is None or describe_heights(found) != describe_heights(crs)):
                other.append(f"{copy.name}: {found and found.name}")
        print(f"{name:17} {len(copies) - len(other)} of {len(copies)} copies agree", *other, sep="\n    ", flush=True)
        agree &= not other
    raise SystemExit(not agree)


if __name__ == "__main__":
    main()
