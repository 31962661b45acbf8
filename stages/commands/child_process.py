"""Calls a function in a new Python process that is set up like the command.

A run limits threads, handles signals and starts workers. None of this may happen to a notebook or a server, and
workers must not import the user's script again.
"""

from __future__ import annotations

import ctypes
import os
import pickle
import signal
import subprocess
import sys
import traceback
from collections import deque
from collections.abc import Callable
from contextlib import suppress
from pathlib import Path
from tempfile import TemporaryDirectory
from typing import TypeVar

from epitransfer.pipeline.core.errors import EpiTransferError, ResourceError
from epitransfer.pipeline.core.workers.executors import limit_threads
from epitransfer.stages.commands.app import environment_error

Result = TypeVar("Result")
_CLEAN_UP_S = 5.0
_SET_PARENT_DEATH_SIGNAL = 1


def call_in_child(function: Callable[[], Result], listener: Callable[[str], None]) -> Result:
    """Returns the result of a picklable function, or raises its error. `listener` gets each line that it prints."""
    search_path = os.pathsep.join(str(Path(folder).absolute()) for folder in sys.path)
    last_lines: deque[str] = deque(maxlen=5)
    with TemporaryDirectory() as folder:
        call, answer = Path(folder, "call"), Path(folder, "answer")
        call.write_bytes(pickle.dumps(function))
        with subprocess.Popen(  # noqa: S603 - this interpreter and this module
            [sys.executable, "-P", "-m", __name__, call, answer],
            stdin=subprocess.DEVNULL, stdout=subprocess.PIPE, stderr=subprocess.STDOUT, encoding="utf-8",
            errors="replace", env=os.environ | {"PYTHONPATH": search_path, "PYTHONIOENCODING": "utf-8"},
        ) as child:  # fmt: skip
            try:
                for line in map(str.rstrip, child.stdout or ()):
                    last_lines.append(line)
                    listener(line)
            except BaseException:
                _stop(child)
                raise
        if child.returncode:
            raise ResourceError(
                "E-EXEC-01", "the process of this run stopped unexpectedly",
                found="; ".join([f"exit code {child.returncode}", *last_lines]),
                hint="if the memory was full, use jobs=1; the same call continues the work",
            )  # fmt: skip
        outcome = pickle.loads(answer.read_bytes())  # noqa: S301 - our own file, just written
    if isinstance(outcome, BaseException):
        raise outcome
    return outcome


def _stop(child: subprocess.Popen[str]) -> None:
    child.terminate()
    with suppress(subprocess.TimeoutExpired):
        child.wait(_CLEAN_UP_S)
    child.kill()


def call_as_child(function: Callable[[], Result]) -> Result | EpiTransferError:
    """In a process that only serves its parent: the result of a function, or its error."""
    limit_threads()
    # The caller handles Ctrl-C. Its request to stop unwinds the stack, which removes unfinished files.
    signal.signal(signal.SIGINT, signal.SIG_IGN)
    signal.signal(signal.SIGTERM, signal.default_int_handler)
    if sys.platform == "linux":
        # A restarted notebook must not find its run folder locked. Elsewhere, the next message fails.
        ctypes.CDLL(None).prctl(_SET_PARENT_DEATH_SIGNAL, signal.SIGKILL)
    try:
        return function()
    except EpiTransferError as error:
        return error
    except Exception as error:  # noqa: BLE001 - raised again in the caller's process
        return environment_error(error) or EpiTransferError(
            "E-BUG", "this is a bug; please report it with the run's manifest.json", found=traceback.format_exc()
        )


def _answer(call: Path, answer: Path) -> None:
    def load_and_call() -> object:
        function = pickle.loads(call.read_bytes())  # noqa: S301 - as above
        return function()

    answer.write_bytes(pickle.dumps(call_as_child(load_and_call)))


if __name__ == "__main__":
    _answer(*map(Path, sys.argv[1:]))
