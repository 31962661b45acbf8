"""Damages Parquet files, and asks Arrow whether their pages have checksums."""

import pyarrow as pa
import pyarrow.parquet as pq


def flip_last_byte(content, column, group=0):
    """The bytes of a file, with a wrong one at the end of a column's last page."""
    stored = pq.read_metadata(pa.BufferReader(content)).row_group(group)
    (chunk,) = (one for one in map(stored.column, range(stored.num_columns)) if one.path_in_schema == column)
    end = (chunk.dictionary_page_offset or chunk.data_page_offset) + chunk.total_compressed_size
    return content[: end - 1] + bytes([content[end - 1] ^ 1]) + content[end:]


def has_checksums(path):
    """A file without rows has no page that could lack one."""
    metadata = pq.read_metadata(path)
    if not metadata.num_rows:
        return True
    group = next(number for number in range(metadata.num_row_groups) if metadata.row_group(number).num_rows)
    damaged = flip_last_byte(path.read_bytes(), metadata.schema.column(0).path, group)
    try:
        pq.ParquetFile(pa.BufferReader(damaged), page_checksum_verification=True).read()
    except OSError as error:
        return "CRC" in str(error)
    return False
