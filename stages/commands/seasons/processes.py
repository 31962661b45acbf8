"""A call in a process of its own, so that no crash and no kill reaches the others."""

from __future__ import annotations

import multiprocessing
import os
import signal
import sys
import threading
from collections.abc import Callable, Mapping
from contextlib import suppress
from multiprocessing.connection import Connection
from pathlib import Path
from typing import Any, Generic, TypeVar

import psutil

from epitransfer.pipeline.core.errors import EpiTransferError, ResourceError
from epitransfer.pipeline.core.progress import send_progress
from epitransfer.pipeline.core.terminal import BRIEF_PIPES
from epitransfer.pipeline.core.workers.executors import can_fork, exit_with_parent
from epitransfer.stages.commands.app import environment_error
from epitransfer.stages.commands.child_process import call_as_child

Result = TypeVar("Result")
_Function = Callable[[Callable[[], int]], Result]
_CLEAN_UP_S = 5.0
# Of the log; a library that aborts says why in its last lines.
_LAST_BYTES = 400
_KILLED = "the system or a user has killed it; the system does so if the memory is full"
_CAUSES = {
    "SIGKILL": (_KILLED, "run the same command again to continue; if it happens again, use fewer --jobs"),
    "SIGXCPU": ("it has used up its CPU time", "raise the limit (ulimit -t), then run the same command again"),
}


class Call(Generic[Result]):
    """Starts at once. The function gets another that says how many processes it may use by then.

    With a `log`, all that it prints is appended to that file, and its progress is kept in `progress`.
    After a result, its process waits for `follow` or `stop`.
    """

    def __init__(self, function: _Function[Result], jobs: int, log: Path | None = None) -> None:
        context = multiprocessing.get_context("fork" if can_fork() else "spawn")
        self.progress: Mapping[str, Any] = {}
        self.outcome: Result | EpiTransferError | None = None
        self._log = log
        self._jobs = context.RawValue("i", jobs)
        self.messages, sender = context.Pipe()
        self._process = context.Process(target=_serve, args=(function, self._jobs, sender, log))  # type: ignore[attr-defined]
        with sender:
            self._process.start()

    @property
    def jobs(self) -> int:
        """The processes that it may use."""
        return int(self._jobs.value)

    def follow(self, function: _Function[Result], jobs: int, log: Path) -> None:
        """Begins another call in the same process, which must have given a result."""
        self.progress = {}
        self.outcome = None
        self._log = log
        self._jobs.value = jobs
        # `poll` reports a process that has died meanwhile.
        with suppress(OSError):
            self.messages.send((function, log))

    def offer_job(self) -> None:
        """Allows it one more."""
        self._jobs.value += 1

    def measure_memory_bytes(self) -> int:
        """With that of its workers."""
        with suppress(psutil.Error):
            own = psutil.Process(self._process.pid)
            return sum(int(one.memory_info().rss) for one in (own, *own.children()))
        return 0

    def poll(self) -> bool:
        """Reads its messages; returns whether it has ended, and so has an `outcome`."""
        # Its workers have the pipe too, so the end of the pipe may come later than its own.
        is_alive = self._process.is_alive()
        try:
            while self.outcome is None and self.messages.poll():
                self.progress, self.outcome = self.messages.recv()
        except (EOFError, OSError):
            is_alive = False
        if is_alive and self.outcome is None:
            return False
        if self.outcome is None:
            self._process.join()
            self.outcome = self._explain_end()
        return True

    def stop(self) -> None:
        """Lets it remove its unfinished files."""
        self._process.terminate()
        self._process.join(_CLEAN_UP_S)
        self._process.kill()
        self.messages.close()

    def _explain_end(self) -> EpiTransferError:
        code = self._process.exitcode
        name = f"exit code {code}"
        with suppress(ValueError):
            name = signal.Signals(-code).name
        log = self._log.read_bytes() if self._log and self._log.exists() else b""
        last_words = log[-_LAST_BYTES:].decode(errors="replace")
        if name not in _CAUSES and (known := environment_error(RuntimeError(" ".join(last_words.split())))):
            return known
        cause, hint = _CAUSES.get(name, ("it has stopped unexpectedly", "run the same command again to continue"))
        return ResourceError("E-EXEC-01", f"the process of this flight has ended with {name}", found=cause, hint=hint)


def _serve(function: _Function[object], jobs: Any, sender: Connection, log: Path | None) -> None:
    if sys.platform != "linux":
        threading.Thread(target=exit_with_parent, daemon=True).start()
    sending = threading.Lock()

    def show(progress: Mapping[str, Any]) -> None:
        with sending:
            sender.send((progress, None))

    def call() -> object:
        if log:
            _redirect_output(log)
            # This log is for finding a fault, so it keeps all details.
            BRIEF_PIPES.set(False)
        with send_progress(show):
            return function(lambda: int(jobs.value))

    with suppress(KeyboardInterrupt, EOFError):
        while True:
            sender.send(({}, call_as_child(call)))
            function, log = sender.recv()


def _redirect_output(log: Path) -> None:
    """Also that of libraries and workers."""
    stream = log.open("a", buffering=1, encoding="utf-8", errors="backslashreplace")
    for descriptor in (1, 2):
        os.dup2(stream.fileno(), descriptor)
    sys.stdout = sys.stderr = stream
