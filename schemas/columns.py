"""Table schemas: columns with type, unit, frame and meaning, and their validation."""

from __future__ import annotations

from collections.abc import Iterable, Sized
from dataclasses import dataclass
from functools import cache
from typing import cast

import pyarrow as pa

TIME_NS = pa.timestamp("ns", tz="UTC")
COVARIANCE_6X6 = pa.list_(pa.float64(), 36)


class SchemaError(ValueError):
    """A table does not match its schema."""


@dataclass(frozen=True, slots=True)
class Column:
    """One column of a table."""

    name: str  # column name, with the unit as suffix
    type: pa.DataType
    meaning: str
    unit: str = ""  # unit symbol ("m", "px", "deg", "s", "1"); empty for text and flags
    frame: str = ""  # coordinate frame of the value; empty if there is none
    nullable: bool = False  # whether null ("unknown") is allowed

    def arrow_field(self) -> pa.Field:
        """The Arrow field, with unit, frame and meaning as metadata."""
        metadata = {"unit": self.unit, "meaning": self.meaning}
        if self.frame:
            metadata["frame"] = self.frame
        return pa.field(self.name, self.type, nullable=self.nullable, metadata=metadata)


@dataclass(frozen=True, slots=True)
class TableSchema:
    """The schema of a table."""

    name: str  # name of the table and of its file or folder
    version: int  # increase it when a column changes its name, type or meaning
    meaning: str
    columns: tuple[Column, ...]

    def arrow_schema(self) -> pa.Schema:
        """The Arrow schema, with name and version of the table as metadata."""
        return _arrow_schema(self)

    def empty_table(self) -> pa.Table:
        """A table without rows."""
        return self.arrow_schema().empty_table()

    def from_columns(self, columns: dict[str, object]) -> pa.Table:
        """A table from one array or sequence per column. One that may be null can be left out."""
        if absent := [one for one in self.columns if one.nullable and one.name not in columns and columns]:
            rows = len(cast("Sized", next(iter(columns.values()))))
            columns = columns | {one.name: pa.nulls(rows, one.type) for one in absent}
        names = {column.name for column in self.columns}
        if missing := names - columns.keys():
            raise SchemaError(f"{self.name}: no values for {', '.join(sorted(missing))}")
        if unknown := columns.keys() - names:
            raise SchemaError(f"{self.name}: no such column {', '.join(sorted(unknown))}")
        try:
            arrays = [_to_arrow(columns[column.name], column.type) for column in self.columns]
        except (pa.ArrowInvalid, pa.ArrowTypeError) as error:
            raise SchemaError(f"{self.name}: {error}") from error
        table = pa.Table.from_arrays(arrays, schema=self.arrow_schema())
        self.check(table)
        return table

    def from_rows(self, rows: Iterable[dict[str, object]]) -> pa.Table:
        """A table from one mapping per row; missing keys are null."""
        listed = list(rows)
        return self.from_columns({c.name: [row.get(c.name) for row in listed] for c in self.columns})

    def check_schema(self, found: pa.Schema) -> None:
        """Checks names, types, units and version."""
        expected = self.arrow_schema()
        if found.equals(expected, check_metadata=True):
            return
        if found.names != expected.names:
            missing = [name for name in expected.names if name not in found.names]
            extra = [name for name in found.names if name not in expected.names]
            raise SchemaError(f"missing columns: {missing}; unexpected columns: {extra}")
        for want in expected:
            have = found.field(want.name)
            # Extension types (the geometry, if GeoArrow is loaded) are compared by their storage type.
            stored = getattr(have.type, "storage_type", have.type)
            if stored != want.type:
                raise SchemaError(f"column {want.name} has the data type {stored} instead of {want.type}")
            # Coordinates have the units of their CRS.
            in_crs = "geometry" in expected.names and want.name in {"geometry", "bbox", "x", "y", "z"}
            if not in_crs and (have.metadata or {}).get(b"unit") != (want.metadata or {}).get(b"unit"):
                raise SchemaError(f"column {want.name} has no unit or the wrong one")
        version = (found.metadata or {}).get(b"epitransfer:version", b"?").decode()
        if version != str(self.version):
            raise SchemaError(f"version {version} of the table instead of {self.version}")

    def check(self, table: pa.Table) -> None:
        """Checks the schema and the nulls of a table."""
        self.check_schema(table.schema)
        for column in self.columns:
            if not column.nullable and table.column(column.name).null_count:
                raise SchemaError(f"column {column.name} has empty cells, but needs a value in every row")


@cache
def _arrow_schema(table: TableSchema) -> pa.Schema:
    metadata = {"epitransfer:table": table.name, "epitransfer:version": str(table.version)}
    return pa.schema([column.arrow_field() for column in table.columns], metadata=metadata)


def _to_arrow(values: object, kind: pa.DataType) -> pa.Array | pa.ChunkedArray:
    """`pa.array` would take the column of a table apart into Python objects."""
    return values.cast(kind) if isinstance(values, pa.ChunkedArray) else pa.array(values, kind)


def text(name: str, meaning: str, *, nullable: bool = False) -> Column:
    """A text column."""
    return Column(name, pa.string(), meaning, nullable=nullable)


def flag(name: str, meaning: str, *, nullable: bool = False) -> Column:
    """A yes/no column."""
    return Column(name, pa.bool_(), meaning, nullable=nullable)


def float64(name: str, unit: str, meaning: str, *, frame: str = "", nullable: bool = False) -> Column:
    """A float64 column."""
    return Column(name, pa.float64(), meaning, unit, frame, nullable)


def float32(name: str, unit: str, meaning: str, *, frame: str = "", nullable: bool = False) -> Column:
    """A float32 column, for values whose error is much larger than single precision."""
    return Column(name, pa.float32(), meaning, unit, frame, nullable)


def count(name: str, meaning: str) -> Column:
    """An int64 count."""
    return Column(name, pa.int64(), meaning, "1")


def time_ns(name: str, meaning: str, *, nullable: bool = False) -> Column:
    """A UTC instant in nanoseconds."""
    return Column(name, TIME_NS, meaning, "ns", "UTC", nullable)
