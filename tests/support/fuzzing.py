"""Mutations of real files for the readers: truncated anywhere, bits flipped, pieces cut, doubled, zeroed or swapped.

Some dozens per reader run with the tests; `make fuzz` sets EPITRANSFER_FUZZ=10000.
"""

from __future__ import annotations

import os
import random
import resource
import time
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from pathlib import Path
from typing import Any

import numpy as np

from epitransfer.pipeline.core.errors import InputError, MissingInformationError, UsageError
from epitransfer.pipeline.inputs.readers.flight_log import FlightLog

SLOWEST_S = 5.0
MOST_BYTES = 1 << 30


def mutations_wanted(default: int = 60) -> int:
    """How many mutations to try."""
    return int(os.environ.get("EPITRANSFER_FUZZ", default))


def mutations(data: bytes, count: int, seed: int = 0) -> Iterator[bytes]:
    """Damaged copies of a file's bytes, the same for the same seed."""
    for index in range(count):
        rng = random.Random(seed * 1_000_003 + index)  # noqa: S311 - damage, not secrets
        out = bytearray(data)
        for _ in range(rng.choice((1, 1, 1, 2, 4, 16))):
            _damage(out, rng)
        yield bytes(out)


def _damage(out: bytearray, rng: random.Random) -> None:
    size = len(out)
    if not size:
        return
    at, length = rng.randrange(size), rng.choice((1, 2, 4, 8, 64, 1024))
    kind = rng.randrange(8)
    if kind == 0:
        del out[at:]
    elif kind in {1, 2, 3}:
        out[at] ^= 1 << rng.randrange(8)
    elif kind == 4:
        out[at : at + length] = bytes(rng.randrange(256) for _ in range(min(length, size - at)))
    elif kind == 5:
        del out[at : at + length]
    elif kind == 6:
        out[at:at] = out[at : at + length]
    else:
        out[at : at + length] = rng.choice((b"\0", b"\xff")) * min(length, size - at)


@contextmanager
def little_memory() -> Iterator[None]:
    """Whatever asks for more than `MOST_BYTES` gets a MemoryError."""
    soft, hard = resource.getrlimit(resource.RLIMIT_DATA)
    status = Path("/proc/self/status").read_text(encoding="utf-8")
    held = next(int(line.split()[1]) << 10 for line in status.splitlines() if line.startswith("VmData"))
    resource.setrlimit(resource.RLIMIT_DATA, (held + MOST_BYTES, hard))
    try:
        yield
    finally:
        resource.setrlimit(resource.RLIMIT_DATA, (soft, hard))


def survives(
    read: Callable[[str], Any],
    data: bytes,
    path: Path,
    count: int,
    seed: int = 0,
    verify: Callable[[Any], None] | None = None,
) -> dict[str, int]:
    """Reads every mutation: the outcome is a log or an error that names the file, comes soon and needs little memory.

    Args:
        read: A reader.
        data: A real file, or a part of it that is a file itself.
        path: Where mutations are written; its suffix matters.
        count: How many.
        seed: Of the mutations.
        verify: Checks what was read; a flight log where it is left out.

    Returns:
        How many were read whole, read with losses, and refused.
    """
    outcomes = {"whole": 0, "partial": 0, "refused": 0}
    with little_memory():
        for number, mutated in enumerate(mutations(data, count, seed)):
            path.write_bytes(mutated)
            # Of the processor: how busy the machine is says nothing of the reader.
            began = time.process_time()
            outcomes[_outcome(read, path, number, verify or check)] += 1
            took = time.process_time() - began
            assert took < SLOWEST_S, f"mutation {number} took {took:.1f} s"
    print(path.name, outcomes)  # noqa: T201 - seen with -s, or when a test fails
    return outcomes


def anything(found: object) -> None:
    """For readers whose results promise nothing more than that they came."""
    del found


def _outcome(read: Callable[[str], Any], path: Path, number: int, verify: Callable[[Any], None]) -> str:
    try:
        found = read(str(path))
    except (InputError, MissingInformationError, UsageError) as error:
        # A rule on a section of a configuration names the section.
        where = str(path) if isinstance(error, UsageError) else error.where
    else:
        verify(found)
        return "partial" if getattr(found, "losses", ()) else "whole"
    assert str(path) in where, f"mutation {number}: the error names no file: {where}"
    return "refused"


def check(log: FlightLog) -> None:
    """What every reader promises of its records."""
    assert log.format_name
    for stream in (*log.positions, *log.attitudes, *log.exposures, *log.poses):
        n = len(stream.time_ns)
        assert stream.time_ns.dtype == np.int64
        assert np.all(np.diff(stream.time_ns) >= 0), stream.stream
        for name in stream.__slots__:
            value = getattr(stream, name)
            if isinstance(value, np.ndarray) and n:
                assert len(value) == n, (stream.stream, name)
    for stream in log.positions:
        assert np.all(np.abs(stream.latitude_deg) <= 90.0)
        assert np.all(np.abs(stream.longitude_deg) <= 180.0)
    for stream in (*log.attitudes, *log.poses):
        length = np.linalg.norm(stream.q_wxyz, axis=-1)
        # A list of photos may have rows without angles.
        assert np.allclose(length[~np.isnan(length)] if stream.image_names else length, 1.0, atol=1e-6)
    assert len(log.time_base.anchor_log_ns) == len(log.time_base.anchor_utc_ns)
