"""Tells whether a disk has the locks that keep two commands from writing the same files."""

from __future__ import annotations

import errno
from contextlib import suppress
from pathlib import Path

from filelock import FileLock, Timeout

from epitransfer.pipeline.core.errors import ResourceError

_NO_LOCKS = (errno.ENOLCK, errno.ENOSYS, errno.EOPNOTSUPP)


def check_locks(file: Path) -> None:
    """Raises a ResourceError if the disk cannot lock this file. Its folder must exist."""
    try:
        with suppress(Timeout), FileLock(file, blocking=False, fallback_to_soft=False):
            pass
    except (OSError, NotImplementedError) as error:
        if isinstance(error, OSError) and error.errno not in _NO_LOCKS:
            raise
        raise ResourceError(
            "E-RES-10", "this disk cannot lock files", where=str(file.parent), found=str(error),
            hint="choose a folder on a local disk, or mount this one with locks",
        ) from error  # fmt: skip
