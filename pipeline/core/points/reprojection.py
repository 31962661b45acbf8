"""Converts the points of a run to another CRS."""

from __future__ import annotations

from collections.abc import Iterator, Sequence
from dataclasses import asdict, dataclass, replace
from itertools import product
from pathlib import Path

import numpy as np
import pyarrow as pa

from epitransfer.pipeline.core.facts import Conversion, IngestFacts, Json, ModelPlacement, Origin, PlacedBy, RunFacts
from epitransfer.pipeline.core.geodesy.conversion_record import (
    check_same_conversion,
    estimate_conversion_error,
    map_warnings,
    record_conversion,
)
from epitransfer.pipeline.core.geodesy.crs import (
    CrsTransform,
    FrameTransform,
    MetricTransform,
    PolynomialTransform,
    coordinate_epoch,
    crs_height_datum,
    local_output_transform,
    output_transform,
)
from epitransfer.pipeline.core.geodesy.enu import LOCAL_WORLD, EnuFrame, IdentityTransform, has_unit, is_engineering
from epitransfer.pipeline.core.geodesy.local_grids import make_transformer
from epitransfer.pipeline.core.geodesy.map_datum import MapDatum, frame_at, map_geoid, with_map_datum
from epitransfer.pipeline.core.geodesy.units import axis_directions, has_map_axes, metres_per_unit
from epitransfer.pipeline.core.geodesy.vertical_datums import GeoidSetting
from epitransfer.pipeline.core.geometry.arrays import Floats
from epitransfer.pipeline.core.lengths import check_unit
from epitransfer.pipeline.core.points.geoparquet import (
    COVARIANCE,
    PointDataset,
    add_shift_error,
    coordinates,
    covariances,
    tile_table,
)
from epitransfer.pipeline.core.points.selection import PointView
from epitransfer.schemas.points import GEOMETRY


def run_transform(crs: str, geoid: GeoidSetting, facts: IngestFacts | Json) -> CrsTransform | IdentityTransform:
    """From the local frame of a run to a CRS, given `ingest.crs`, `ingest.geoid` and the facts of `with_map_datum`."""
    facts = IngestFacts.of(facts)
    if facts.world == LOCAL_WORLD:
        if crs.strip().lower() not in ("auto", "local"):
            check_unit(facts, "a CRS", crs)
        return replace(local_output_transform(crs), has_unit=facts.has_unit)
    datum, geoid = MapDatum.from_facts(facts), map_geoid(geoid, facts)
    chosen = datum.crs if crs.strip().lower() == "auto" else crs
    return output_transform(chosen, frame_at(facts.origin), datum.frame_heights, geoid, source_datum=datum.heights)


def _guess_facts(points: PointDataset) -> IngestFacts:
    """Facts for `run_transform` from the points alone, for a run whose record of ingest is lost."""
    if is_engineering(points.crs):
        placement = None if has_unit(points.crs) else ModelPlacement(by=PlacedBy.NOTHING)
        return IngestFacts(world=LOCAL_WORLD, placement=placement)
    x, y, z = points.bounds[:3]
    longitude, latitude = make_transformer(points.crs.to_2d(), "EPSG:4326").transform(x, y)
    datum = crs_height_datum(points.crs)
    origin = EnuFrame(latitude, longitude, z * float(metres_per_unit(points.crs)[2]))
    return IngestFacts(origin=Origin(**asdict(origin)), map_datum=MapDatum(datum, datum).to_record())


def points_transform(
    points: PointDataset, geoid: GeoidSetting, facts_by_stage: RunFacts | Json, crs: str | None = None
) -> FrameTransform:
    """From the local frame of a run to the CRS of its points, or to another one."""
    if crs is None and isinstance(points, ReprojectedPoints):
        return points.transform
    run = RunFacts.of(facts_by_stage)
    facts = with_map_datum(run.ingest or _guess_facts(points), run.fuse.map_datum)
    geoid = map_geoid(geoid, facts, points.crs)
    if run.fuse.conversion:
        # Ingest may have run again with another datum.
        facts |= IngestFacts(origin=run.fuse.conversion.frame)
    for record in (run.control_conversion, run.fuse.conversion):
        check_same_conversion(record, geoid)
    own = "local" if is_engineering(points.crs) else points.crs.to_wkt()
    return run_transform(own if crs is None else crs, geoid, facts)


def convert_points(
    points: PointDataset, crs: str, geoid: GeoidSetting, facts_by_stage: RunFacts | Json
) -> tuple[PointDataset, list[str]]:
    """The points of a run in another CRS, and notes and warnings on the conversion."""
    source, target = (points_transform(points, geoid, facts_by_stage, text) for text in (None, crs))
    run = RunFacts.of(facts_by_stage)
    control = run.control_conversion
    messages = []
    if isinstance(target, CrsTransform):
        record = Conversion.of(record_conversion(target))
        messages = [
            f"note: datum of the positions: {record.position_datum}",
            f"note: {record.operation}; {record.heights}; z in {target.crs.axis_info[2].unit_name}",
            *(f"warning: {text}" for text in map_warnings(target, "this command again", control)),
        ]
        if not has_map_axes(target.crs):
            messages.append("note: x grows to the {}, and y to the {}".format(*axis_directions(target.crs)))
    needed_m = estimate_conversion_error(target, control)
    # The way back undoes the error of a run's own conversion. A dataset does not say which one that was.
    of_dataset_m = np.minimum(estimate_conversion_error(source, control), needed_m)
    included_m = run.fuse.conversion_sigma_m if run.fuse.conversion else of_dataset_m
    return ReprojectedPoints(points, source, target, needed_m**2 - np.square(included_m)), messages


def _with_coordinates(table: pa.Table, xyz: Floats) -> pa.Table:
    columns = {name: table.column(name) for name in table.column_names}
    return pa.table(columns | dict(zip("xyz", xyz.T, strict=True)))


# The polynomial of a conversion may miss PROJ by `MAX_ERROR_M` over this factor: 0.01 mm.
_FINER = 100.0


@dataclass(frozen=True, slots=True)
class _Conversion:
    """From one CRS to another, by a polynomial wherever that fits PROJ."""

    source: FrameTransform
    target: FrameTransform
    scale: Floats  # (3,) `_FINER` times the metres in a unit of the target

    def enu_from_crs(self, xyz: Floats) -> Floats:
        """What the polynomial stands for: the scaled coordinates in the target."""
        return self.target.crs_from_enu(self.source.enu_from_crs(xyz)) * self.scale

    def apply(self, xyz: Floats) -> Floats:
        """Converts points (n, 3)."""
        rows = np.ascontiguousarray(xyz.T)
        polynomial = PolynomialTransform.fit(self, rows.min(axis=1) - 1.0, rows.max(axis=1) + 1.0)
        return polynomial.enu_from_crs(rows, self).T / self.scale


class ReprojectedPoints(PointView):
    """The points of a run in another CRS, with their covariances."""

    def __init__(
        self, points: PointDataset, source: FrameTransform, target: FrameTransform, added_m2: Floats | None = None
    ) -> None:
        """`added_m2` (3,) is by how much the conversion changes the variances of x, y and z."""
        self._source, self.transform = source, target
        self._added_m2 = np.zeros(3) if added_m2 is None else added_m2
        middle = source.enu_from_crs(points.middle)
        # The Jacobian hardly changes over a flight.
        self._turn = MetricTransform(target).jacobian(middle) @ np.linalg.inv(MetricTransform(source).jacobian(middle))
        self._conversion = _Conversion(source, target, _FINER / np.linalg.norm(target.jacobian(middle), axis=1))
        super().__init__(points, target.crs)
        self.epoch = coordinate_epoch(target)
        if self.label and (datum := points.datum):
            centre = target.crs_from_enu(source.enu_from_crs(datum.centre))
            converted = datum.convert(centre, self._turn).add_shift(self._added_m2)
            self.label = replace(self.label, datum=converted.to_json())

    def file_tables(
        self, path: Path, columns: Sequence[str] | None = None, box: Sequence[float] | None = None
    ) -> Iterator[pa.Table]:
        """As `PointDataset.file_tables`."""
        stored_box = None if box is None else self._stored_box(box)
        # The errors of heights do not turn with the axes.
        whole = columns is None or bool({*columns} & ({*COVARIANCE, GEOMETRY, "bbox"} - {"sigma_z_m"}))
        for table in self._points.file_tables(path, None if whole else columns, stored_box):
            xyz = self._conversion.apply(coordinates(table))
            converted = self._convert(table, xyz) if whole else _with_coordinates(table, xyz)
            yield add_shift_error(converted, self._added_m2)

    def restore(self, table: pa.Table) -> pa.Table:
        """Some of these points, with x, y and z in the CRS of the run."""
        return _with_coordinates(table, self._source.crs_from_enu(self.transform.enu_from_crs(coordinates(table))))

    def _stored_box(self, box: Sequence[float]) -> list[float]:
        """A box in the CRS of the files around one in the new CRS."""
        west, south, east, north = np.clip(box, self.box[:2] * 2, self.box[2:] * 2)
        corners = np.array(list(product((west, east), (south, north), self.bounds[2::3])))
        xy = self._source.crs_from_enu(self.transform.enu_from_crs(corners))[:, :2]
        # Straight edges bend a little.
        margin = 0.01 * (1.0 + np.ptp(xy, axis=0).max())
        return [*(xy.min(axis=0) - margin), *(xy.max(axis=0) + margin)]

    def _convert(self, table: pa.Table, xyz: Floats) -> pa.Table:
        covariance = self._turn @ covariances(table) @ self._turn.T
        columns = {name: table.column(name) for name in table.column_names if name not in {GEOMETRY, "bbox", "tile"}}
        for i, axis in enumerate("xyz"):
            columns |= {axis: xyz[:, i], f"sigma_{axis}_m": np.sqrt(covariance[:, i, i]).astype(np.float32)}
        for name, i, j in (("cov_xy", 0, 1), ("cov_xz", 0, 2), ("cov_yz", 1, 2)):
            columns[name] = covariance[:, i, j].astype(np.float32)
        return tile_table(columns, table.column("tile")[0].as_py())
