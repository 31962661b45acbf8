"""CPU time and peak memory of the mesh as the site grows: a run with depth maps, repeated in rows of three.

usage: python -m benchmarks.speed.mesh_scaling RUN COPIES [.glb|.obj|.json]

Each copy has its own photos, poses and points. Call it once for each size. The time for the surface is given apart.
"""

from __future__ import annotations

import sys
import time
from collections.abc import Iterator, Sequence
from dataclasses import replace
from pathlib import Path

import numpy as np
import pyarrow as pa
import pyarrow.compute as pc

from benchmarks.support.measured import peak_memory_mib
from epitransfer.pipeline.core.flight import Flight
from epitransfer.pipeline.core.geometry.arrays import Floats
from epitransfer.pipeline.core.points.geoparquet import PointDataset
from epitransfer.pipeline.core.points.reprojection import points_transform
from epitransfer.pipeline.core.workers.executors import limit_threads
from epitransfer.pipeline.core.workers.work import Work
from epitransfer.pipeline.products.exports.formats import find_format
from epitransfer.pipeline.products.meshes.model import build_mesh
from epitransfer.pipeline.products.rasters.surface import Surface
from epitransfer.stages.engine.results import open_points
from epitransfer.stages.engine.run_folder import RunFolder
from epitransfer.stages.products.mesh import load_mesh_inputs


class RepeatedPoints(PointDataset):
    """Points at several shifts (n, 3) in their CRS."""

    def __init__(self, points: PointDataset, shifts: Floats) -> None:
        self._points, self._shifts, self.crs, self.correlation_m = points, shifts, points.crs, points.correlation_m
        self.files = [path / str(number) for number in range(len(shifts)) for path in points.files]
        self.rows = points.rows * len(shifts)
        self._set_boxes(np.concatenate([points.boxes + np.tile(shift, 2) for shift in shifts]))

    def file_tables(
        self, path: Path, columns: Sequence[str] | None = None, box: Sequence[float] | None = None
    ) -> Iterator[pa.Table]:
        """As `PointDataset.file_tables`."""
        shift = self._shifts[int(path.name), :2]
        for table in self._points.file_tables(path.parent, columns, box and tuple(box - np.tile(shift, 2))):
            moved = {axis: pc.add(table[axis], step) for axis, step in zip("xy", shift.tolist(), strict=True)}
            yield pa.table({name: moved.get(name, table[name]) for name in table.column_names})


def main() -> None:
    """Prints one line."""
    limit_threads()
    run, copies, work = RunFolder(Path(sys.argv[1])), int(sys.argv[2]), Work()
    path = work.scratch / f"mesh{sys.argv[3] if sys.argv[3:] else '.glb'}"
    one = open_points(run.root, dense=True)
    shifts = np.column_stack([*np.divmod(np.arange(copies), 3), np.zeros(copies)]) * np.ptp(
        np.reshape(one.bounds, (2, 3)), axis=0
    )
    points, transform = RepeatedPoints(one, shifts), points_transform(one, None, run.facts)
    start = time.process_time()
    surface = Surface.build(points, work)
    surface.prepare(work)
    surface_s, inputs = time.process_time() - start, load_mesh_inputs(run, points, transform, surface)
    flight, poses = inputs.flight, {}
    for name, pose in flight.refined_poses.items():
        centres = transform.enu_from_crs(transform.crs_from_enu(pose.centre) + shifts)
        poses |= {(name, number): replace(pose, centre=centre) for number, centre in enumerate(centres)}
    cameras, images, maps = (
        {key: values[key[0]] for key in poses if key[0] in values}
        for values in (flight.cameras, flight.images, inputs.depth_maps)
    )
    inputs, writer = (
        replace(inputs, flight=Flight({}, cameras, {}, poses, images=images), depth_maps=maps),
        find_format(path),
    )
    model = build_mesh(inputs, None, work, run.cache, is_one_file=not writer.has_levels)
    writer.write(model, path, path.stem, work)
    size = sum(file.stat().st_size for file in work.scratch.glob("mesh.*")) / 1e6
    print(
        f"{copies} copies: surface {surface_s:.0f} s, mesh {time.process_time() - start - surface_s:.0f} s, "
        f"{peak_memory_mib():.0f} MiB, {size:.0f} MB, texels of {model.texel_m:.3f} m; {model.describe()}"
    )


if __name__ == "__main__":
    main()
