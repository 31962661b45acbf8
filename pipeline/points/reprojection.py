"""Converts the points of a run to another CRS."""

from __future__ import annotations

from collections.abc import Iterator, Mapping
from dataclasses import asdict
from typing import Any

import numpy as np
import pyarrow as pa
from pyproj import Transformer

from pipeline.geodesy.crs import FrameTransform, crs_height_datum, local_output_transform, output_transform
from pipeline.geodesy.enu import EARTH, LOCAL_WORLD, EnuFrame, is_engineering
from pipeline.geodesy.map_datum import MapDatum
from pipeline.points.geoparquet import PointDataset, bounds_of, coordinates, covariances, tile_table
from schemas.points import GEOMETRY


def run_transform(crs: str, geoid: float | str | None, facts: Mapping[str, Any]) -> FrameTransform:
    """From the local frame of a run to a CRS, given the settings `ingest.crs` and `ingest.geoid` and `map_facts`."""
    if facts.get("world", EARTH) == LOCAL_WORLD:
        return local_output_transform(crs)
    datum = MapDatum.from_facts(facts)
    chosen = datum.crs if crs.strip().lower() == "auto" else crs
    return output_transform(chosen, EnuFrame(**facts["origin"]), datum.frame_heights, geoid, source_datum=datum.heights)


def facts_from_points(points: PointDataset) -> dict[str, Any]:
    """Facts for `run_transform` from the points alone, for a run whose record of ingest is lost."""
    if is_engineering(points.crs):
        return {"world": LOCAL_WORLD}
    x, y, z = points.bounds[:3]
    longitude, latitude = Transformer.from_crs(points.crs.to_2d(), "EPSG:4326", always_xy=True).transform(x, y)
    datum = crs_height_datum(points.crs)
    return {"origin": asdict(EnuFrame(latitude, longitude, z)), **MapDatum(datum, datum).to_facts()}


class ReprojectedPoints(PointDataset):
    """The points of a run in another CRS, with their covariances."""

    def __init__(self, points: PointDataset, source: FrameTransform, target: FrameTransform) -> None:
        self._points, self._source, self._target = points, source, target
        self.files, self.rows, self.last_time_ns = points.files, points.rows, points.last_time_ns
        self.crs = target.crs
        middle = source.enu_from_crs(np.mean([points.bounds[:3], points.bounds[3:]], axis=0))
        # The Jacobian hardly changes over a flight.
        self._turn = target.jacobian(middle) @ np.linalg.inv(source.jacobian(middle))
        boxes = np.array([bounds_of(table) for table in self.tables()])
        self.bounds = (*boxes[:, :3].min(axis=0).tolist(), *boxes[:, 3:].max(axis=0).tolist())

    def tables(self) -> Iterator[pa.Table]:
        """Yields the row groups as tables of POINTS."""
        for table in self._points.tables():
            yield self._convert(table)

    def _convert(self, table: pa.Table) -> pa.Table:
        xyz = self._target.crs_from_enu(self._source.enu_from_crs(coordinates(table)))
        covariance = self._turn @ covariances(table) @ self._turn.T
        columns = {name: table.column(name) for name in table.column_names if name not in {GEOMETRY, "bbox", "tile"}}
        for i, axis in enumerate("xyz"):
            columns |= {axis: xyz[:, i], f"sigma_{axis}_m": np.sqrt(covariance[:, i, i]).astype(np.float32)}
        for name, i, j in (("cov_xy", 0, 1), ("cov_xz", 0, 2), ("cov_yz", 1, 2)):
            columns[name] = covariance[:, i, j].astype(np.float32)
        return tile_table(columns, table.column("tile")[0].as_py())
