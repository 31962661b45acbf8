"""Keeps texts in CSV files from being run."""

from __future__ import annotations

import pyarrow as pa
import pyarrow.compute as pc

# Spreadsheets read texts that begin like this as formulas (OWASP, "CSV Injection").
_FORMULA = r"^[=+\-@\t\r]"


def escape_formulas(column: pa.ChunkedArray) -> pa.ChunkedArray:
    """Puts an apostrophe before each text that looks like a formula. Columns of other types stay."""
    if not pa.types.is_string(column.type):
        return column
    return pc.if_else(pc.match_substring_regex(column, _FORMULA), pc.binary_join_element_wise("'", column, ""), column)
