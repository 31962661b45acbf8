"""The output streams of a command: they outlive their reader, and `--json` gives one object."""

from __future__ import annotations

import errno
import io
import json
import os
import sys
from collections.abc import Mapping
from contextlib import suppress
from typing import Any

from epitransfer.stages.commands.json_output import format_json


class _Pipe(io.FileIO):
    """Discards what nobody reads any more, as after `| head` or a closed terminal. So a command ends its work."""

    def __init__(self, descriptor: int) -> None:
        super().__init__(descriptor, "w", closefd=False)
        # Windows calls a closed pipe an invalid argument. On a disk, EIO is a real error.
        self._closed_codes = {errno.EPIPE, errno.ECONNRESET, errno.EINVAL, *([errno.EIO] if self.isatty() else [])}

    def write(self, data: Any) -> int:
        try:
            return super().write(data)
        except OSError as error:
            if error.errno not in self._closed_codes:
                raise
            return len(data)


def protect_streams() -> None:
    """Keeps a closed stream, or a letter that it cannot encode, from stopping the command."""
    sys.stdout = _protect(sys.stdout)
    sys.stderr = _protect(sys.stderr)


def _protect(stream: Any) -> Any:
    if stream is None:
        return io.TextIOWrapper(io.FileIO(os.devnull, "w"), "utf-8", "backslashreplace")
    if not isinstance(stream, io.TextIOWrapper):
        return stream
    # On Windows, files and pipes have a code page that lacks most letters. Elsewhere, a file name may be no UTF-8.
    if stream.encoding != "utf-8" or stream.errors == "strict":
        stream.reconfigure(errors="backslashreplace")
    # The console of Windows is no plain file.
    if (sys.platform == "win32" and stream.isatty()) or stream not in (sys.__stdout__, sys.__stderr__):
        return stream
    pipe = io.BufferedWriter(_Pipe(stream.fileno()))
    return io.TextIOWrapper(pipe, stream.encoding, stream.errors, line_buffering=True)


def compose_answer(printed: str, exit_code: int, error: Mapping[str, str] | None) -> str:
    """The object that a command has printed, or else its lines; after a failure, also the error and the exit code."""
    answer: dict[str, Any] = {"lines": printed.splitlines()} if printed else {}
    if printed.startswith("{"):
        with suppress(ValueError):
            answer = json.loads(printed)
    if error:
        answer |= {"error": error, "exit_code": exit_code}
    return format_json(answer)
