"""Temporary files with records of arrays. They are mapped into memory, as most of a neighbour's map is not read."""

from __future__ import annotations

import mmap
import pickle
from pathlib import Path
from typing import Any

# Arrays begin with a line of the processor's cache. The last line of a file says where its index begins.
_LINE = 64


def write_record(path: Path, record: object) -> None:
    """Writes the arrays of a record as they are, and pickles the rest."""
    arrays: list[pickle.PickleBuffer] = []
    rest = pickle.dumps(record, protocol=5, buffer_callback=arrays.append)
    places = []
    with path.open("wb") as file:
        for array in arrays:
            start = file.tell()
            file.write(array.raw())
            places.append(slice(start, file.tell()))
            file.write(bytes(-file.tell() % _LINE))
        index_start = file.tell()
        pickle.dump((rest, places), file)
        file.write(index_start.to_bytes(_LINE))


def read_record(path: Path) -> Any:
    """What `write_record` wrote. Changing its arrays does not change the file."""
    with path.open("rb") as file:
        data = memoryview(mmap.mmap(file.fileno(), 0, access=mmap.ACCESS_COPY))
    rest, places = pickle.loads(data[int.from_bytes(data[-_LINE:]) :])  # noqa: S301 - our own file
    return pickle.loads(rest, buffers=[data[place] for place in places])  # noqa: S301
