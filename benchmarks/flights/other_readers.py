"""Opens one exported file with libraries that did not write it. `exported_files` runs it with the Python that has them.

usage: python other_readers.py FILE
       python other_readers.py --save POINTS...

Prints one JSON object: for each reader, the number of points, lines or cells, and the mean of their z or first band.
With --save, as `point_readers` runs it, each reader of points saves a copy; it prints the list of these.
"""

from __future__ import annotations

import json
import sqlite3
import sys
from collections.abc import Iterator
from importlib import import_module
from importlib.metadata import version
from pathlib import Path
from typing import Any

import numpy as np


def read(path: Path) -> Iterator[tuple[str, Any]]:
    """Yields the package of each reader, and the values that it finds."""
    if path.suffix == ".ply":
        meshes = import_module("pymeshlab").MeshSet()
        meshes.load_new_mesh(str(path))
        yield "pymeshlab", meshes.current_mesh().vertex_matrix()[:, 2]
        yield "open3d", np.asarray(import_module("open3d").io.read_point_cloud(str(path)).points)[:, 2]
    elif path.suffix == ".parquet" or path.name == "points":
        yield "pyarrow", import_module("pyarrow.parquet").read_table(path)["z"].to_numpy()
        frame = import_module("geopandas").read_parquet(path)
        yield "geopandas", frame.geometry.z if frame.crs else []
    elif path.suffix == ".csv":
        yield "pandas", import_module("pandas").read_csv(path)["z"]
    elif path.suffix == ".tif":
        cells = np.atleast_3d(import_module("tifffile").imread(path, key=0))[..., 0]
        yield "tifffile", cells[np.isfinite(cells)]
    elif path.suffix == ".dxf":
        drawing = import_module("ezdxf").readfile(path)
        lines = [] if drawing.audit().has_errors else drawing.modelspace()
        yield "ezdxf", [line.dxf.elevation for line in lines]
    elif path.suffix == ".gpkg":
        shapely, database = import_module("shapely"), sqlite3.connect(path)
        (layer,) = database.execute("SELECT table_name FROM gpkg_geometry_columns").fetchone()
        blobs = [blob for (blob,) in database.execute(f"SELECT geometry FROM {layer}")]  # noqa: S608 - its own name
        # The header has 8 bytes, and a box whose size its flags give.
        shapes = shapely.from_wkb([blob[8 + (0, 32, 48)[blob[3] >> 1 & 7] :] for blob in blobs])
        yield "shapely", [shape.coords[0][2] for shape in shapes]
    elif path.suffix == ".glb":
        scene = import_module("trimesh").load(path, process=False)
        yield "trimesh", np.concatenate([part.vertices[:, 1] for part in scene.geometry.values()])
    elif path.suffix == ".obj":
        meshes = import_module("pymeshlab").MeshSet()
        meshes.load_new_mesh(str(path))
        yield "pymeshlab", meshes.current_mesh().vertex_matrix()[:, 2]
    elif path.suffix == ".colmap":
        points = import_module("colmap_wrapper.colmap.bin").read_points3d_binary(path / "points3D.bin")
        yield "colmap-wrapper", [point.xyz[2] for point in points.values()]


def save(path: Path) -> Iterator[Path]:
    """Lets each reader save a copy of some points, and yields the copies. One without geometry saves only z."""

    def name_copy(reader: str, suffix: str) -> Path:
        return path.with_name(f"{reader} {path.name}.{suffix}")

    geopandas = import_module("geopandas")
    frame = geopandas.read_file(path, layer="points") if path.suffix == ".gpkg" else geopandas.read_parquet(path)
    frame.to_file(copy := name_copy("GeoPandas", "gpkg"))
    yield copy
    if path.suffix == ".gpkg":
        return
    frame.to_parquet(copy := name_copy("GeoPandas", "parquet"))
    yield copy
    files = str(path / "*.parquet" if path.is_dir() else path)
    import_module("duckdb").read_parquet(files).write_parquet(str(copy := name_copy("DuckDB", "parquet")))
    yield copy
    import_module("polars").read_parquet(files).select("z").write_csv(copy := name_copy("Polars", "csv"))
    yield copy
    # fastparquet lacks an encoding of the run's own files.
    for engine in ("pyarrow",) if path.is_dir() else ("pyarrow", "fastparquet"):
        table = import_module("pandas").read_parquet(path, engine=engine)
        table["z"].to_csv(copy := name_copy(f"pandas with {engine}", "csv"), index=False)
        yield copy


if __name__ == "__main__" and sys.argv[1] == "--save":
    print(json.dumps([str(copy) for source in sys.argv[2:] for copy in save(Path(source))]))
elif __name__ == "__main__":
    found = {f"{name} {version(name)}": (len(z), np.asarray(z, float).mean()) for name, z in read(Path(sys.argv[1]))}
    print(json.dumps(found))
