"""Files that hold several boots of a vehicle. Each boot has its own clock, and is a log of its own."""

from __future__ import annotations

import mmap
import re
import tempfile
from collections.abc import Callable, Sequence
from contextlib import suppress
from dataclasses import replace
from itertools import pairwise
from pathlib import Path

import numpy as np

from epitransfer.pipeline.core.errors import InputError
from epitransfer.pipeline.inputs.readers.files import local_copy
from epitransfer.pipeline.inputs.readers.flight_log import NS_PER_MS, FlightLog, Nanoseconds
from epitransfer.pipeline.inputs.readers.logs.mavlink import find_restarts

# More beginnings than on any card of logs are damage.
_MOST_JOINED = 1000


def join_boots(boots: Sequence[FlightLog], losses: Sequence[str] = ()) -> FlightLog:
    """The boot with the most positions, holding all others that have any, and the `losses` of the whole file."""
    flown = [boot for boot in boots if _count_positions(boot)] or [max(boots, key=_count_samples)]
    numbered = [replace(boot, boot=number * (len(flown) > 1)) for number, boot in enumerate(flown, 1)]
    longest = max(numbered, key=_count_positions)
    others = tuple(boot for boot in numbered if boot is not longest)
    return replace(longest, losses=(*losses, *longest.losses), other_boots=others)


def split_rows(time_ns: Nanoseconds) -> list[slice]:
    """The rows of each boot in a table, whose (n,) times then start again."""
    rows = np.arange(len(time_ns))
    begins = [row for row in find_restarts(rows, 0 * rows, time_ns // NS_PER_MS).tolist() if _rises(time_ns, row)]
    return [slice(*ends) for ends in pairwise([0, *begins, len(rows)])]


def _rises(time_ns: Nanoseconds, row: int) -> bool:
    """Whether time goes on after this row; a table may also be sorted by something else."""
    return bool(np.all(np.diff(time_ns[row : row + 5]) >= 0))


def read_joined_files(read: Callable[[str], FlightLog], location: str, beginning: re.Pattern[bytes]) -> FlightLog:
    """Reads a log that may be several files in a row, each with this `beginning`."""
    whole, boots = read(location), []
    with local_copy(location) as path, path.open("rb") as file:
        with mmap.mmap(file.fileno(), 0, access=mmap.ACCESS_READ) as data:
            begins = [found.start() for found in beginning.finditer(data)][1:]
        if not 0 < len(begins) < _MOST_JOINED:
            return whole
        with tempfile.TemporaryDirectory(prefix="epitransfer.") as folder:
            for begin, end in pairwise([0, *begins, path.stat().st_size]):
                (part := Path(folder, path.name)).write_bytes(file.read(end - begin))
                with suppress(InputError):
                    boots.append(replace(read(str(part)), location=location))
    # Firmware may repeat the beginning within one file. Then the parts have less than the whole.
    gain = sum(map(_count_samples, boots)) - _count_samples(whole)
    is_joined = gain > 0 or (gain == 0 and len(boots) > 1 and all(map(_count_positions, boots)))
    return join_boots(boots) if is_joined else whole


def _count_positions(log: FlightLog) -> int:
    return sum(len(stream.time_ns) for streams in (log.positions, log.poses) for stream in streams)


def _count_samples(log: FlightLog) -> int:
    return _count_positions(log) + sum(len(stream.time_ns) for stream in log.attitudes)
