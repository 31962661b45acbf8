"""Reads and writes all Parquet files, with a checksum on each page. The tables of a run have checked schemas."""

from __future__ import annotations

from collections import Counter
from collections.abc import Iterable, Iterator, Sequence
from contextlib import contextmanager
from functools import partial
from pathlib import Path
from typing import Any, BinaryIO

import pyarrow as pa
import pyarrow.compute as pc
import pyarrow.parquet as pq

from epitransfer.pipeline.core.errors import InputError
from epitransfer.pipeline.core.files.earlier_tables import add_later_columns, upgrade_table
from epitransfer.pipeline.core.workers.work import Map
from epitransfer.schemas import TABLES, SchemaError

_ROW_GROUP = 131_072

DAMAGE_ERRORS = (pa.ArrowException, OSError, ValueError)
"""What reading a damaged file raises, also for the texts in its footer."""


def open_writer(target: Path | BinaryIO, schema: pa.Schema, **encodings: Any) -> pq.ParquetWriter:
    """The writer of every Parquet file; `encodings` are Arrow's options for the columns."""
    return pq.ParquetWriter(
        target, schema, compression="zstd", compression_level=1, write_page_checksum=True, **encodings
    )


def open_parquet(source: Path | BinaryIO, dictionaries: Sequence[str] | None = None) -> pq.ParquetFile:
    """The reader of every Parquet file. It verifies each page that it reads, and gives geometries as plain WKB."""
    return pq.ParquetFile(
        source, read_dictionary=dictionaries, page_checksum_verification=True, arrow_extensions_enabled=False
    )


def write_table(path: Path, table: pa.Table) -> None:
    """Writes a table; equal tables give equal bytes."""
    write_batches(path, table.schema, [table])


def write_batches(path: Path, schema: pa.Schema, pieces: Iterable[pa.Table]) -> None:
    """Writes a table piece by piece, so that it need not fit into memory."""
    floats = [field.name for field in schema if pa.types.is_floating(field.type)]
    texts = [field.name for field in schema if pa.types.is_string(field.type)]
    with open_writer(path, schema, use_dictionary=texts, use_byte_stream_split=floats) as writer:
        for piece in pieces:
            writer.write_table(piece, row_group_size=_ROW_GROUP)


def parquet_files(path: Path) -> list[Path]:
    """The Parquet files of a table: one file, or the sorted parts of a dataset."""
    # macOS adds hidden files such as "._part-00000.parquet" to archives and memory cards.
    return [path] if path.is_file() else sorted(path.glob("[!.]*.parquet"))


def read_table(path: Path, name: str) -> pa.Table:
    """Reads a table or dataset of any released version, with today's columns."""
    files = parquet_files(path)
    if not path.exists():
        raise InputError(
            "E-TABLE-01", f"the table {name} is missing", where=str(path), hint="write it: epitransfer run --out RUN"
        )
    tables = []
    for file in files:
        with table_errors(file, name), open_parquet(file) as stored:
            tables.append(upgrade_table(stored.read(use_threads=False), name))
    return pa.concat_tables(tables) if tables else TABLES[name].empty_table()


def read_columns(file: Path, columns: Sequence[str]) -> pa.Table:
    """Some columns of a file, in any schema; texts stay numbers with a dictionary, which is several times faster."""
    with open_parquet(file, columns) as stored:
        return stored.read(columns, use_threads=False).unify_dictionaries()


def distinct_texts(file: Path, column: str) -> list[str]:
    """The different values of a text column, in the order of the file."""
    return list(read_columns(file, [column]).column(0).unique().to_pylist())


def row_runs(table: pa.Table, column: str) -> Iterator[tuple[Any, slice]]:
    """Each value of a column with the consecutive rows that have it."""
    runs = pc.run_end_encode(table.column(column).combine_chunks())
    ends = runs.run_ends.to_pylist()
    return zip(runs.values.to_pylist(), map(slice, [0, *ends], ends), strict=True)


def count_rows(path: Path, columns: Sequence[str], run: Map = map) -> Counter[tuple[Any, ...]]:
    """Number of rows by the values of some columns; reads one file at a time."""
    found: Counter[tuple[Any, ...]] = Counter()
    for of_file in run(partial(_count_rows_of_file, columns), parquet_files(path)):
        found.update(of_file)
    return found


def _count_rows_of_file(columns: Sequence[str], file: Path) -> dict[tuple[Any, ...], int]:
    grouped = read_columns(file, columns).group_by(list(columns), use_threads=False)
    rows = grouped.aggregate([([], "count_all")]).to_pylist()
    return {tuple(row[name] for name in columns): row["count_all"] for row in rows}


def check_table_files(path: Path, name: str) -> None:
    """Checks the schemas of all files of a table or dataset, without reading rows."""
    files = parquet_files(path)
    if not files:
        raise _damaged_error("E-TABLE-04", f"the table {name} has no data files", path)
    for file in files:
        # Extension types (the geometry) are compared by their storage type.
        with table_errors(file, name), open_parquet(file) as stored:
            upgrade_table(stored.schema_arrow.empty_table(), name)


def open_dataset(path: Path) -> Any:
    """A dataset for reading in pieces, with checked page checksums. Use it within `table_errors`."""
    import pyarrow.dataset as ds  # noqa: PLC0415 - imports pandas

    options = ds.ParquetFragmentScanOptions(page_checksum_verification=True)
    files = [str(file) for file in parquet_files(path)] or path
    dataset = ds.dataset(files, format=ds.ParquetFileFormat(default_fragment_scan_options=options))
    return dataset.replace_schema(add_later_columns(dataset.schema))


@contextmanager
def table_errors(path: Path, name: str) -> Iterator[None]:
    """Turns errors of Arrow into an InputError that names the file."""
    try:
        yield
    except MemoryError:
        raise
    except SchemaError as error:
        message = f"the table {name} does not fit this version of EpiTransfer"
        raise _damaged_error("E-TABLE-02", message, path, str(error)) from error
    except (pa.ArrowException, OSError, UnicodeDecodeError) as error:
        raise _damaged_error("E-TABLE-03", f"the table {name} cannot be read", path, str(error)) from error


def _damaged_error(code: str, message: str, path: Path, found: str = "") -> InputError:
    return InputError(code, message, where=str(path), found=found, hint="write it again: epitransfer run --out RUN")
