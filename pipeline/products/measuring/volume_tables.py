"""Writes volumes as CSV or GeoPackage."""

from __future__ import annotations

import json
from collections.abc import Sequence
from pathlib import Path

import pyarrow as pa
import shapely
from pyarrow import csv
from pyproj import CRS

from epitransfer.pipeline.inputs.readers.text.outlines import SkippedOutline
from epitransfer.pipeline.products.exports.formats import VERDICT_FILE
from epitransfer.pipeline.products.exports.geopackage import UNDATED, write_layer
from epitransfer.pipeline.products.exports.spreadsheets import escape_formulas
from epitransfer.pipeline.products.measuring.volume import Volume
from epitransfer.pipeline.quality.verdict import Judgement, verdict_fields
from epitransfer.schemas.points import GEOMETRY

_FIGURES = ("cut_m3", "sigma_cut_m3", "fill_m3", "sigma_fill_m3", "net_m3", "sigma_net_m3", "area_m2")
_SCHEMA = pa.schema({
    "name": pa.string(), **dict.fromkeys(_FIGURES, pa.float64()), "n_points": pa.int64(), "base": pa.string(),
    "warning": pa.string(),
})  # fmt: skip


def write_volumes_csv(
    volumes: Sequence[Volume], skipped: Sequence[SkippedOutline], path: Path, verdict: Judgement | None = None, **_: CRS
) -> None:
    """Writes one row for each outline, and the verdict beside the file."""
    table = _table(volumes, skipped)
    with path.open("wb") as file:
        csv.write_csv(pa.table([escape_formulas(one) for one in table.columns], schema=_SCHEMA), file)
    if verdict:
        VERDICT_FILE.beside(path).write_text(json.dumps(verdict_fields(verdict), indent=1) + "\n", encoding="utf-8")


def write_volumes_gpkg(
    volumes: Sequence[Volume],
    skipped: Sequence[SkippedOutline],
    path: Path,
    verdict: Judgement | None = None,
    *,
    crs: CRS,
) -> None:
    """Writes the layer `volumes`, with the outlines in their `crs`."""
    shapes = [shapely.from_wkt(one.outline_wkt).wkb for one in volumes] + [None] * len(skipped)
    table = _table(volumes, skipped).append_column(GEOMETRY, pa.array(shapes, pa.binary()))
    meaning = "Volumes above (cut) and below (fill) a base, with one sigma"
    write_layer(table, path, "volumes", "Polygon", crs, meaning, UNDATED, verdict)


def _table(volumes: Sequence[Volume], skipped: Sequence[SkippedOutline]) -> pa.Table:
    """Outlines without a volume get a row too, so that nobody adds up the others and misses them."""
    rows: list[dict[str, object]] = [
        {name: round(getattr(one, name), 4) if name in _FIGURES else getattr(one, name) for name in _SCHEMA.names}
        for one in volumes
    ]
    rows += [{"name": one.name, "warning": f"no volume: {one.problem}"} for one in skipped]
    return pa.Table.from_pylist(rows, _SCHEMA)
