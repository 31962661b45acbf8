"""One GeoParquet dataset of many flights, with a table of them and a STAC collection.

A flight is one file, so a reader sees all of it or nothing. That file also holds its row of the table. So the table and
the collection can always be made again, whenever a command was stopped. Only the mark of a withheld flight comes later
than its file; its STAC item keeps a copy of that.

Readers verify the checksum of each page. The table also has a checksum of each whole file, which covers the footer and
needs no download. A flight whose file differs from it, or has none, is written again when its run is collected.

The files of an earlier version get today's columns one by one, and its table last. So a command that was stopped
meanwhile leaves each flight whole, and the next one goes on.
"""

from __future__ import annotations

import json
import re
from collections.abc import Collection, Iterable, Mapping, Sequence
from contextlib import suppress
from dataclasses import dataclass, replace
from enum import StrEnum
from functools import cached_property
from pathlib import Path
from typing import Any
from urllib.parse import quote

import numpy as np
import pyarrow as pa
import pyarrow.compute as pc
import pyarrow.parquet as pq
import shapely
from pyproj import CRS
from pyproj.exceptions import CRSError

from epitransfer.pipeline.core.errors import UsageError
from epitransfer.pipeline.core.facts import require
from epitransfer.pipeline.core.files.output_folder import OutputFolder
from epitransfer.pipeline.core.files.storage import open_file
from epitransfer.pipeline.core.files.tables import DAMAGE_ERRORS, open_parquet, open_writer
from epitransfer.pipeline.core.flight_label import LABEL_KEY, FlightLabel
from epitransfer.pipeline.core.geodesy.crs import crs_height_datum
from epitransfer.pipeline.core.geodesy.crs_texts import crs_label, join_height_axis, split_height_axis
from epitransfer.pipeline.core.geodesy.vertical_datums import TAKEOFF
from epitransfer.pipeline.core.points.geoparquet import GEO_VERSION, PointDataset, PointsWriter
from epitransfer.pipeline.core.points.stac import TileFile, build_stac_collection, build_stac_item
from epitransfer.pipeline.core.progress import say
from epitransfer.pipeline.products.exports.dataset_photos import DatasetPhotos, foreign_file_error
from epitransfer.pipeline.products.exports.point_files import join_row_groups
from epitransfer.pipeline.quality.acceptance import acceptance_fields
from epitransfer.pipeline.quality.assessment import Assessment
from epitransfer.pipeline.quality.verdict import Judgement, verdict_tags
from epitransfer.schemas import SchemaError
from epitransfer.schemas.flights import FLIGHTS
from epitransfer.schemas.points import BBOX, GEOMETRY, POINTS

# Along the longer side of a flight.
_CELLS = 64

_TABLE, _COLLECTION = "flights.parquet", "collection.json"
_ROW_KEY, _VERSION = b"epitransfer:flight", b"epitransfer:version"
# Arrow reads the name of a partition as a dictionary, and refuses a column of that name with another type.
_PARTITION_KEY = pa.dictionary(pa.int32(), pa.string())
_PARTITIONED = replace(
    POINTS,
    columns=tuple(replace(one, type=_PARTITION_KEY) if one.name == "flight_id" else one for one in POINTS.columns),
)
# Readers take the keys of partitions for numbers or dates if all allow that. This one, without points, does not.
_TEXT_PARTITION = "points/flight_id=none/points.parquet"
_SURELY_TEXT = re.compile(r"(?i)(?!inf|nan|epoch)[a-z].*|\d{8}-[0-9a-f]{10}")
# The beginnings of the photos' digests, by which a flight that has grown knows its earlier self.
_PHOTOS_KEY = b"epitransfer:photos"
_DIGEST_LENGTH = 12
_MARK_KEY = "epitransfer:judgement"
_MARK_COLUMNS = ("key", "accepted", "acceptance", "verdict", "verdict_reasons", "caution")
_WITHHELD = "The flight is withheld: since it was collected, its map has failed [accept] or become unusable."
_Row = dict[str, Any]


@dataclass(frozen=True, slots=True)
class _Footer:
    """What the file of a flight says of it."""

    row: _Row
    crs: CRS
    photos: set[str]  # their shortened digests


class Layout(StrEnum):
    """Where the points of a flight lie."""

    FOLDERS = "points/{}/points.parquet"
    PLAIN = "points/{}.parquet"
    PARTITIONS = "points/flight_id={}/points.parquet"  # only of datasets that 0.8 or an earlier version has begun

    @classmethod
    def of_file(cls, file: str) -> Layout:
        """That of the dataset which has this file."""
        if "=" in file:
            return cls.PARTITIONS
        return cls.PLAIN if file.count("/") == 1 else cls.FOLDERS

    def name_file(self, flight_id: str) -> str:
        """Below the folder of the dataset."""
        escaped = _escape(flight_id)
        # Readers skip a name that begins with an underscore.
        return self.value.format(escaped if self is Layout.PARTITIONS else re.sub("^_", "%5F", escaped))


class FlightDataset:
    """Raises a UsageError if the folder has other files in the places of its own.

    Without `scratch`, it can only be read. A new dataset that `is_plain` has no folder for each flight.
    """

    def __init__(self, folder: OutputFolder, scratch: Path | None = None, *, is_plain: bool = False) -> None:
        self._folder, self._given_scratch = folder, scratch
        self._earlier: set[str] = set()  # the files that lack some of today's columns
        self._has_collection = self._read_json(_COLLECTION) is not None
        self.has_damaged_table = False
        self._stored_table = self._read(_TABLE)
        self._listed, self.crs = self._read_table()
        self.rows = self._find_flights(self._listed.values())  # by flight_id
        if self.rows != self._listed:
            footers = filter(None, (self._read_footer(row["file"]) for row in self.rows.values()))
            self.crs = next((footer.crs for footer in footers), self.crs if self.rows else None)
        self._layout = Layout.PLAIN if is_plain else Layout.FOLDERS
        if self.rows:
            self._layout = Layout.of_file(self.rows[min(self.rows)]["file"])

    @property
    def is_plain(self) -> bool:
        """Whether all points lie in one folder."""
        return self._layout is Layout.PLAIN

    @cached_property
    def photos(self) -> DatasetPhotos:
        """Its table of photos, which `write_catalogue` stores."""
        return DatasetPhotos(self._folder, is_dataset=self._has_collection)

    @property
    def location(self) -> str:
        """Its path or its URL."""
        return self._folder.location

    @property
    def _scratch(self) -> Path:
        return require(self._given_scratch)

    def has(self, flight_id: str, key: str) -> bool:
        """Whether these very points are there, and whole. They may be delivered, so this ends `withhold`."""
        row = self.rows.get(flight_id)
        if row is None or row["key"] != key or not row["checksum"]:
            return False
        if row["checksum"] != self._folder.read_checksum(row["file"]):
            say(f"warning: {self._folder.locate(row['file'])} is damaged or changed, and is written again")
            self.rows[flight_id] = row | {"checksum": None}
            return False
        self.rows[flight_id] = row | require(self._read_footer(row["file"])).row
        return True

    def withhold(self, flight_id: str, judgement: Judgement) -> None:
        """Marks a flight whose map is unfit now. Its points stay."""
        row = self.rows[flight_id]
        if not row["caution"]:
            say(f"warning: {self.location} withholds {row['name'] or flight_id} until its map is fit again")
        self.rows[flight_id] = row | _describe_judgement(judgement) | {"caution": row["caution"] or _WITHHELD}

    def add(
        self,
        points: PointDataset,
        key: str,
        verdict: Judgement | None,
        errors: Assessment,
        photos: Collection[str] = (),
        name: str | None = None,
        takeoff_altitude_m: float | None = None,
    ) -> None:
        """Adds or replaces a flight, with the digests of its `photos`. The first one gives the dataset its CRS."""
        self.crs = self.crs or points.crs
        label, file = require(points.label), self._scratch / "points.parquet"
        row = _describe_flight(points, verdict, errors) | {"key": key, "name": name}
        row["takeoff_altitude_m"] = takeoff_altitude_m if row["height_datum"] == TAKEOFF else None
        row["file"] = self._layout.name_file(label.flight_id)
        self._read_json(_name_item(label.flight_id))
        tags = {_ROW_KEY: json.dumps(row), _PHOTOS_KEY: " ".join(sorted(shorten_digests(photos)))}
        self._earlier.discard(row["file"])
        self._upgrade_files()
        is_partitioned = self._layout is Layout.PARTITIONS
        if is_partitioned and not any(map(_SURELY_TEXT.fullmatch, [label.flight_id, *self.rows])):
            with PointsWriter(file, self.crs, points.bounds, _PARTITIONED, tags={_ROW_KEY: "{}"}):
                pass
            self._folder.put(file, _TEXT_PARTITION)
        with PointsWriter(
            file, self.crs, points.bounds, _PARTITIONED if is_partitioned else POINTS, verdict_tags(verdict),
            epoch=points.epoch, is_portable=True, label=label, tags=tags,
        ) as writer:  # fmt: skip
            for table in join_row_groups(points.tables()):
                writer.write(table)
        row["bytes"] = file.stat().st_size
        self._folder.put(file, row["file"])
        row["checksum"] = self._folder.read_checksum(row["file"])
        self.rows[label.flight_id] = row

    def remove(self, flight_id: str) -> None:
        """Deletes a flight. After the last one, the next gives the dataset its CRS."""
        self._read_json(_name_item(flight_id))
        file = self.rows.pop(flight_id)["file"]
        if not self.rows:
            # Before its points: nothing would mend the catalogue of a dataset without any.
            for name in (_TEXT_PARTITION, _TABLE, _COLLECTION):
                self._folder.remove(name)
            self.photos.remove()
            self._listed, self._stored_table = {}, None
            self.crs = None
        self._folder.remove(_name_item(flight_id))
        self._folder.remove(file)
        self._earlier.discard(file)
        if not self.rows:
            self._earlier.clear()

    def read_photos(self, flight_id: str) -> set[str]:
        """The shortened digests of a flight's photos; none if version 0.5 or an earlier one collected it."""
        footer = self._read_footer(self.rows[flight_id]["file"])
        return footer.photos if footer else set()

    def write_catalogue(self) -> None:
        """Brings the STAC items, the tables and the collection up to date with the points."""
        # Another machine may have added a flight meanwhile.
        self.rows = self._find_flights(self.rows.values())
        if self.crs is None:
            return
        self._upgrade_files()
        self.rows = {flight_id: self._with_footprint(row) for flight_id, row in self.rows.items()}
        items = self._folder.list_sizes("items")
        for flight_id, row in self.rows.items():
            if row != self._listed.get(flight_id) or _name_item(flight_id) not in items:
                self._write_json(_name_item(flight_id), _build_item(row, self.crs))
        self._write_table(tabulate_flights(self.rows.values(), self.crs))
        self.photos.write({flight_id: row["key"] for flight_id, row in self.rows.items()}, self.crs, self._scratch)
        files = [_as_tile(row) for row in self.rows.values()]
        self._write_json(_COLLECTION, build_stac_collection(files, self.crs, [*map(_name_item, self.rows)]))

    def _write_table(self, table: pa.Table) -> None:
        """Compares bytes and not rows, because no checksum covers the statistics that other readers trust."""
        file = self._scratch / _TABLE
        with open_writer(file, table.schema) as writer:
            writer.write_table(table)
        if (content := file.read_bytes()) != self._stored_table:
            self._folder.put(file, _TABLE)
        if self.has_damaged_table:
            say(f"warning: {self._folder.locate(_TABLE)} was damaged, and is written again")
        self.has_damaged_table = False
        self._stored_table = content
        self._listed = dict(self.rows)

    def _with_footprint(self, row: _Row) -> _Row:
        """Earlier versions stored none."""
        if row[GEOMETRY]:
            return row
        with open_file(self._folder.locate(row["file"])) as stream:
            try:
                batches = open_parquet(stream).iter_batches(columns=["x", "y"], use_threads=False)
                return row | {GEOMETRY: _outline_points(batches, _as_tile(row).bounds)}
            except (*DAMAGE_ERRORS, IndexError) as error:
                raise self._foreign_error(row["file"]) from error

    def _upgrade_files(self) -> None:
        for name in sorted(self._earlier):
            file = self._scratch / "upgraded.parquet"
            with open_file(self._folder.locate(name)) as stream:
                try:
                    _add_columns(open_parquet(stream), file)
                except pa.ArrowInvalid as error:
                    raise self._foreign_error(name) from error
            size = file.stat().st_size
            self._folder.put(file, name)
            self.rows |= {key: row | {"bytes": size} for key, row in self.rows.items() if row["file"] == name}
        self._earlier.clear()

    def _find_flights(self, known: Iterable[_Row]) -> dict[str, _Row]:
        """The rows of the files that are there. Only unknown files are opened."""
        by_file = {row["file"]: row for row in known}
        rows = {}
        for name, size in self._folder.list_sizes("points").items():
            if name.endswith(".parquet") and not Path(name).name.startswith("."):
                row = by_file.get(name)
                # The row of a damaged file stays, so that the flight can be collected again.
                if not (row and row["bytes"] == size) and (footer := self._read_footer(name)):
                    row = footer.row and footer.row | self._read_mark(footer.row) | {"bytes": size}
                if row is None or row.get("file", _TEXT_PARTITION) != name:
                    raise self._foreign_error(name)
                if row:
                    rows[row["flight_id"]] = dict.fromkeys(FLIGHTS.arrow_schema().names) | row
        return dict(sorted(rows.items()))

    def _read_mark(self, row: _Row) -> _Row:
        """What `withhold` has changed in the row of a footer."""
        item = self._read_json(_name_item(row["flight_id"]))
        mark: _Row = item["properties"].get(_MARK_KEY, {}) if item else {}
        return mark if mark.get("key") == row["key"] else {}

    def _read_footer(self, name: str) -> _Footer | None:
        """None if it is damaged."""
        with open_file(self._folder.locate(name)) as stream, suppress(*DAMAGE_ERRORS):
            tags = pq.read_metadata(stream).metadata or {}
            if not tags.keys() >= {_VERSION, _ROW_KEY}:
                raise self._foreign_error(name)
            photos = tags.get(_PHOTOS_KEY, b"").decode().split()
            footer = _Footer(json.loads(tags[_ROW_KEY]), read_crs(tags), set(photos))
            if int(tags[_VERSION]) < POINTS.version:
                self._earlier.add(name)
            return footer
        return None

    def _read_table(self) -> tuple[dict[str, _Row], CRS | None]:
        if self._stored_table is None:
            return {}, None
        try:
            table = open_parquet(pa.BufferReader(self._stored_table)).read(use_threads=False)
            if _is_earlier_table(table.schema):
                # So each file is opened, and shows its own version.
                return {}, None
            FLIGHTS.check(table)
            return {row["flight_id"]: row for row in list_rows(table)}, read_crs(table.schema.metadata)
        except DAMAGE_ERRORS as error:
            if isinstance(error, SchemaError) or not self._has_collection:
                raise self._foreign_error(_TABLE) from error
        self.has_damaged_table = True
        return {}, None

    def _read_json(self, name: str) -> Any:
        if (data := self._read(name)) is None:
            return None
        with suppress(ValueError, AttributeError, TypeError):
            content = json.loads(data)
            if LABEL_KEY in content.get("properties", content):
                return content
        raise self._foreign_error(name)

    def _write_json(self, name: str, content: dict[str, Any]) -> None:
        if self._read_json(name) != content:
            (file := self._scratch / "stac.json").write_text(json.dumps(content, indent=1) + "\n", encoding="utf-8")
            self._folder.put(file, name)

    def _read(self, name: str) -> bytes | None:
        with suppress(FileNotFoundError), open_file(self._folder.locate(name)) as stream:
            return stream.read()
        return None

    def _foreign_error(self, name: str) -> UsageError:
        return foreign_file_error(self._folder.locate(name))


def shorten_digests(digests: Iterable[str]) -> set[str]:
    """As a dataset stores them."""
    return {digest[:_DIGEST_LENGTH] for digest in digests}


def has_automatic_id(row: Mapping[str, Any]) -> bool:
    """Whether a flight is named after its photos."""
    return any(row["flight_id"].endswith(f"-{photos['sha256'][:10]}") for photos in json.loads(row["inputs"])[:1])


def read_footprint(row: Mapping[str, Any]) -> shapely.Geometry:
    """That of a flight, in the CRS of its dataset. Earlier versions stored only the bounds."""
    if row[GEOMETRY]:
        return shapely.from_wkb(row[GEOMETRY])
    return shapely.box(row["xmin"], row["ymin"], row["xmax"], row["ymax"])


def _is_earlier_table(schema: pa.Schema) -> bool:
    version = int((schema.metadata or {}).get(_VERSION, FLIGHTS.version))
    return version < FLIGHTS.version and schema.names == FLIGHTS.arrow_schema().names[: len(schema)]


def _add_columns(stored: pq.ParquetFile, file: Path) -> None:
    """Copies the points of an earlier version, with their metadata; the new columns are empty."""
    schema = stored.schema_arrow
    new = [field for field in POINTS.arrow_schema() if field.name not in schema.names]
    schema = pa.schema([*schema, *new], {**schema.metadata, _VERSION: str(POINTS.version)})
    texts = ["frame_id", "tile", "flight_id"]
    with open_writer(file, schema, use_dictionary=texts) as writer:
        for group in range(stored.num_row_groups):
            table = stored.read_row_group(group, use_threads=False)
            empty = (pa.nulls(len(table), field.type) for field in new)
            writer.write_table(pa.Table.from_arrays([*table.columns, *empty], schema=schema))


def find_first_time_ns(points: PointDataset) -> int | None:
    """Of the earliest exposure that gave a point."""
    firsts = (pc.min(table["time"]).value for table in points.within(None, ["time"]))
    return min(filter(None, firsts), default=None)


def _describe_judgement(verdict: Judgement | None) -> _Row:
    judged = verdict_tags(verdict)
    return {
        **acceptance_fields(verdict.acceptance if verdict else None),
        "verdict": judged.get("verdict", ""),
        "verdict_reasons": judged.get("verdict_reasons", "[]"),
        "caution": judged.get("caution"),
    }


def _describe_flight(points: PointDataset, verdict: Judgement | None, errors: Assessment) -> _Row:
    label = require(points.label)
    return {
        "flight_id": label.flight_id,
        "product": "dense" if points.is_dense else "points",
        "points": points.rows,
        "first_time": find_first_time_ns(points),
        "last_time": points.last_time_ns,
        "clock": require(points.label).clock,
        **_describe_judgement(verdict),
        **errors.to_columns(),
        **{side.name: bound for side, bound in zip(BBOX, points.bounds, strict=True)},
        "crs": crs_label(points.crs),
        "height_datum": crs_height_datum(points.crs),
        "version": label.version,
        "settings": json.dumps(label.settings),
        "inputs": json.dumps(label.inputs),
        GEOMETRY: _outline_points(points.within(None, ()), points.bounds),
    }


def _escape(flight_id: str) -> str:
    """Percent-encoded, as readers of partitions expect it. Windows drops a dot at the end of a name."""
    return quote(flight_id, safe="").replace(".", "%2E").replace("~", "%7E")


def _name_item(flight_id: str) -> str:
    """Without percent signs, which only some readers of STAC decode."""
    return f"items/{_escape(flight_id).replace('%', '~')}.json"


def _as_tile(row: _Row) -> TileFile:
    times_ns = None if row["first_time"] is None else (row["first_time"], row["last_time"])
    return TileFile(quote(Path(row["file"]).stem), row["points"], tuple(row[side.name] for side in BBOX), times_ns)


def _build_item(row: _Row, crs: CRS) -> dict[str, Any]:
    label = FlightLabel(row["version"], row["flight_id"], json.loads(row["settings"]), json.loads(row["inputs"]))
    folder = "../" + quote(row["file"].rpartition("/")[0], safe="/=")
    points = "Accepted points" if row.get("accepted") else "Points"
    item = build_stac_item([_as_tile(row)], crs, folder, f"{points} with the verdict {row['verdict']}", label)
    if row["caution"]:
        item["properties"][_MARK_KEY] = {name: row[name] for name in _MARK_COLUMNS}
    links = [{"rel": rel, "href": f"../{_COLLECTION}", "type": "application/json"} for rel in ("root", "collection")]
    return item | {"collection": LABEL_KEY, "links": links}


def _outline_points(tables: Iterable[pa.Table], bounds: Sequence[float]) -> str:
    """The cells that have points, without holes: a MultiPolygon as hexadecimal WKB. `bounds` (6,) are theirs."""
    corner = np.array(bounds[:2])
    cell = float(np.max(bounds[3:5] - corner)) / _CELLS or 1.0
    has_points = np.zeros((_CELLS + 1, _CELLS + 1), bool)
    for table in tables:
        columns, rows = ((table[axis].to_numpy() - start) // cell for axis, start in zip("xy", corner, strict=True))
        has_points[columns.astype(int), rows.astype(int)] = True
    lower = np.argwhere(has_points).T
    cells = shapely.get_parts(shapely.union_all(shapely.box(*lower, *(lower + 1))))
    filled = shapely.union_all(shapely.polygons(shapely.get_exterior_ring(cells))).simplify(0.0)
    placed = shapely.transform(filled, lambda xy: corner + cell * xy)
    return str(shapely.multipolygons(shapely.get_parts(placed)).wkb_hex)


def tabulate_flights(rows: Iterable[Mapping[str, Any]], crs: CRS) -> pa.Table:
    """The table of FLIGHTS, from rows with the footprints of `_outline_points`."""
    table = FLIGHTS.from_rows({**row, GEOMETRY: bytes.fromhex(row[GEOMETRY])} for row in rows)
    column = {"encoding": "WKB", "geometry_types": ["MultiPolygon"], "crs": split_height_axis(crs).to_json_dict()}
    geo = {"version": GEO_VERSION, "primary_column": GEOMETRY, "columns": {GEOMETRY: column}}
    return table.replace_schema_metadata({**table.schema.metadata, b"geo": json.dumps(geo)})


def list_rows(table: pa.Table) -> list[dict[str, Any]]:
    """The inverse of `tabulate_flights`, with times in nanoseconds."""
    plain = [one.with_type(pa.int64()) if pa.types.is_timestamp(one.type) else one for one in table.schema]
    rows = table.cast(pa.schema(plain)).to_pylist()
    return [row | {GEOMETRY: row[GEOMETRY].hex().upper()} for row in rows]


def read_crs(tags: Mapping[bytes, bytes]) -> CRS:
    """From the metadata of a GeoParquet file; raises a ValueError if they have none."""
    with suppress(KeyError, TypeError, CRSError):
        return join_height_axis(CRS.from_json_dict(json.loads(tags[b"geo"])["columns"][GEOMETRY]["crs"]))
    raise ValueError("no CRS")
