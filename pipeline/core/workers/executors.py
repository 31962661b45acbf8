"""Runs shards of work in this process, in several processes, or on a Dask cluster."""

from __future__ import annotations

import ctypes
import gc
import importlib
import logging
import multiprocessing
import os
import platform
import signal
import sys
import threading
import time
import uuid
from collections import deque
from collections.abc import Callable, Iterable, Iterator, Mapping
from concurrent.futures import CancelledError, Future, ProcessPoolExecutor
from concurrent.futures.process import BrokenProcessPool
from contextlib import contextmanager
from functools import cache, partial
from itertools import chain, islice
from multiprocessing.process import BaseProcess
from pathlib import Path
from types import ModuleType, TracebackType
from typing import Any, Protocol, Self, TypeVar

from epitransfer.pipeline.core.errors import MissingDependencyError, ResourceError, UsageError
from epitransfer.pipeline.core.extras import install_command
from epitransfer.pipeline.core.versions import source_digest
from epitransfer.pipeline.core.workers import machine as this_machine

# Shards already use all cores, and the number of BLAS threads would change the last digits of results.
_THREAD_COUNT_VARIABLES = (
    "OMP_NUM_THREADS",
    "OPENBLAS_NUM_THREADS",
    "MKL_NUM_THREADS",
    "VECLIB_MAXIMUM_THREADS",
    "NUMEXPR_NUM_THREADS",
    "OPENCV_FOR_THREADS_NUM",
)


def limit_threads() -> None:
    """Limits numeric libraries to one thread; call it before they are imported."""
    for name in _THREAD_COUNT_VARIABLES:
        os.environ[name] = "1"


def keep_freed_memory() -> None:
    """Lets glibc reuse freed images instead of returning them: fresh pages cost a quarter of the time of SIFT."""
    if platform.libc_ver()[0] == "glibc":
        trim_threshold, mmap_threshold, libc = -1, -3, ctypes.CDLL(None)
        libc.mallopt(trim_threshold, 128 << 20)
        libc.mallopt(mmap_threshold, 32 << 20)


def release_freed_memory() -> None:
    """Returns what `keep_freed_memory` holds back. Other threads and other sizes could not reuse it."""
    if platform.libc_ver()[0] == "glibc":
        ctypes.CDLL(None).malloc_trim(0)


Item = TypeVar("Item")
Result = TypeVar("Result")

_TIMEOUT_S = 30.0
# While a shard is under way, the workers of a cluster are counted this often.
_RECOUNT_S = 1.0


def import_quickly(module: str) -> ModuleType:
    """Imports a module while the garbage collector rests. It would search the new objects again and again."""
    if module in sys.modules or not gc.isenabled():
        return importlib.import_module(module)
    gc.disable()
    try:
        return importlib.import_module(module)
    finally:
        gc.freeze()
        gc.enable()


class Executor(Protocol):
    """Applies a function to items; the results keep the order of the items."""

    def prepare(self, module: str) -> None:
        """Imports a module that compiles loops or is slow to import, once and before the workers need it."""

    def map(self, function: Callable[[Item], Result], items: Iterable[Item]) -> Iterator[Result]:
        """The results in order; raises the exceptions of workers."""

    def __enter__(self) -> Self:
        """Workers start with `prepare`, or with the first item."""

    def __exit__(
        self, kind: type[BaseException] | None, error: BaseException | None, traceback: TracebackType | None
    ) -> None:
        """Stops the workers."""


class SerialExecutor:
    """Runs in this process."""

    def prepare(self, module: str) -> None:
        """As `Executor.prepare`."""
        import_quickly(module)

    def map(self, function: Callable[[Item], Result], items: Iterable[Item]) -> Iterator[Result]:
        """As `Executor.map`."""
        return map(function, items)

    def __enter__(self) -> Self:
        return self

    def __exit__(self, *_: object) -> None:
        return


# ProcessPoolExecutor refuses more.
_MOST_WINDOWS_PROCESSES = 61
# Results keep their order, so with fewer shards per process one slow shard would stop the others.
_AHEAD = 4


def can_fork() -> bool:
    """A copy of this process would have the locked locks of other threads, and libraries of macOS do not survive it.

    Only Python's threads count. Those of Arrow and of its allocator have their own handlers for a fork.
    """
    return sys.platform == "linux" and threading.active_count() == 1


class ProcessExecutor:
    """Runs in several processes on this machine."""

    def __init__(self, jobs: int) -> None:
        self._jobs = min(jobs, _MOST_WINDOWS_PROCESSES) if sys.platform == "win32" else jobs
        self._pool: ProcessPoolExecutor | None = None
        self._others: frozenset[BaseProcess] = frozenset()
        self._starting = threading.Lock()

    @property
    def jobs(self) -> int:
        """The number of processes."""
        return self._jobs

    def prepare(self, module: str) -> None:
        """As `Executor.prepare`. On Linux the workers then start as copies of this process, and import nothing."""
        import_quickly(module)
        if self._pool is None and can_fork():
            # The first task starts all workers. Ctrl-C waits until they can ignore it.
            blocked = signal.pthread_sigmask(signal.SIG_BLOCK, {signal.SIGINT})
            try:
                self._create_pool("fork").submit(os.getpid)
            finally:
                signal.pthread_sigmask(signal.SIG_SETMASK, blocked)

    def _create_pool(self, method: str) -> ProcessPoolExecutor:
        self._others = frozenset(multiprocessing.active_children())
        self._pool = ProcessPoolExecutor(self._jobs, multiprocessing.get_context(method), _initialize_worker)
        return self._pool

    def map(self, function: Callable[[Item], Result], items: Iterable[Item]) -> Iterator[Result]:
        """As `Executor.map`; only a few shards per process wait, which limits memory."""
        with self._starting:
            pool = self._pool or self._create_pool("spawn")
        source = iter(items)
        waiting: deque[Future[Result]] = deque()
        try:
            waiting.extend(pool.submit(function, item) for item in islice(source, _AHEAD * self._jobs))
            while waiting:
                result = waiting.popleft().result()
                waiting.extend(pool.submit(function, item) for item in islice(source, 1))
                yield result
        except BrokenProcessPool as error:
            raise ResourceError(
                "E-EXEC-01",
                "one of the parallel processes of this run stopped unexpectedly",
                hint="the memory was probably full: use --jobs 1, or smaller images with --set match.max_image_px=1000",
            ) from error
        finally:
            for future in waiting:
                future.cancel()

    def __enter__(self) -> Self:
        return self

    def __exit__(
        self, kind: type[BaseException] | None, error: BaseException | None, traceback: TracebackType | None
    ) -> None:
        if self._pool is not None:
            if kind is not None:
                # After an error, nobody needs the unfinished shards.
                for worker in frozenset(multiprocessing.active_children()) - self._others:
                    worker.terminate()
            self._pool.shutdown(cancel_futures=True)


def _initialize_worker() -> None:
    limit_threads()
    keep_freed_memory()
    # Ctrl-C reaches all processes; only the parent handles it.
    signal.signal(signal.SIGINT, signal.SIG_IGN)
    signal.signal(signal.SIGTERM, signal.SIG_DFL)
    threading.Thread(target=exit_with_parent, daemon=True).start()


def exit_with_parent() -> None:
    """Ends this worker when its parent is killed, so that it does not disturb the next run."""
    parent = multiprocessing.parent_process()
    if parent is not None:
        parent.join()
        os._exit(1)


# Within a step, new workers must import the program, which only a long step repays.
_LONG_STEP_S = 10.0


class GrowingExecutor:
    """Runs on this machine, in as many processes as `offered_jobs` allows by then: other runs may free some cores."""

    def __init__(self, offered_jobs: Callable[[], int]) -> None:
        self._offered_jobs = offered_jobs
        self._jobs = offered_jobs()
        self._inner = local_executor(self._jobs)
        self._open_maps = 0
        self._changing = threading.Lock()

    @property
    def jobs(self) -> int:
        """The number of processes so far."""
        return self._jobs

    def prepare(self, module: str) -> None:
        """As `Executor.prepare`."""
        self._grow()
        self._inner.prepare(module)

    def map(self, function: Callable[[Item], Result], items: Iterable[Item]) -> Iterator[Result]:
        """As `Executor.map`."""
        source = iter(items)
        for turn, first in enumerate(source):
            if turn:
                self._grow()
            with self._keep_workers():
                yield from self._inner.map(function, chain([first], self._take_until_offer(source)))

    def _take_until_offer(self, source: Iterator[Item]) -> Iterator[Item]:
        began = time.monotonic()
        for item in source:
            yield item
            if self._offered_jobs() > self._jobs and time.monotonic() - began > _LONG_STEP_S:
                return

    @contextmanager
    def _keep_workers(self) -> Iterator[None]:
        with self._changing:
            self._open_maps += 1
        try:
            yield
        finally:
            with self._changing:
                self._open_maps -= 1

    def _grow(self) -> None:
        with self._changing:
            if not self._open_maps and (jobs := self._offered_jobs()) > self._jobs:
                self._inner.__exit__(None, None, None)
                self._jobs = jobs
                self._inner = local_executor(jobs)

    def __enter__(self) -> Self:
        return self

    def __exit__(
        self, kind: type[BaseException] | None, error: BaseException | None, traceback: TracebackType | None
    ) -> None:
        self._inner.__exit__(kind, error, traceback)


class DaskExecutor:
    """Runs on a Dask cluster whose workers see the same folders.

    Args:
        address: Address of the scheduler, "tcp://host:8786".
        folder: The run folder; every worker must be able to read it.

    Raises:
        MissingDependencyError: Dask is not installed.
        UsageError: The address is invalid.
        ResourceError: The scheduler does not answer, has no workers, or a worker cannot read the folder.
    """

    def __init__(self, address: str, folder: Path) -> None:
        try:
            distributed: Any = importlib.import_module("distributed")
        except ImportError as error:
            raise MissingDependencyError("E-EXEC-02", "Dask is not installed", hint=install_command("dask")) from error
        # Our errors already report lost connections.
        logging.getLogger("distributed").setLevel(logging.CRITICAL)
        self._address, self._distributed = address, distributed
        try:
            self._client: Any = distributed.Client(address, timeout=10)
        except ValueError as error:
            raise UsageError(
                "E-EXEC-04",
                "invalid --scheduler address",
                where=address,
                found=str(error),
                expected="tcp://host:8786",
                hint="check --scheduler",
            ) from error
        except (OSError, TimeoutError) as error:
            raise ResourceError(
                "E-EXEC-03",
                "the Dask scheduler does not answer",
                where=address,
                found=str(error),
                hint="start the scheduler, or leave out --scheduler to run on this computer",
            ) from error
        try:
            self._wait_for_workers()
            self._check_workers(folder)
        except BaseException:
            self._client.close()
            raise

    def prepare(self, module: str) -> None:
        """As `Executor.prepare`; the workers import it at the same time."""
        for worker in self._client.nthreads():
            self._distributed.fire_and_forget(
                self._client.submit(_import, module, workers=[worker], allow_other_workers=True, pure=False)
            )
        importlib.import_module(module)

    def map(self, function: Callable[[Item], Result], items: Iterable[Item]) -> Iterator[Result]:
        """As `Executor.map`."""
        source = iter(items)
        # Workers may join at any time, so each shard checks its own.
        function = partial(_run_same_code, source_digest(), function)
        waiting: deque[Any] = deque()
        with self._cluster_errors():
            self._fill_queue(waiting, function, source)
        while waiting:
            future = waiting[0]
            with self._cluster_errors():
                while not self._wait_briefly(future):
                    self._wait_for_workers()
                    self._fill_queue(waiting, function, source)
                failed = future.status == "error" and not isinstance(future.exception(), self._distributed.KilledWorker)
            if failed:
                # Raises the error of the function.
                future.result()
            with self._cluster_errors():
                result: Result = waiting.popleft().result()
                self._fill_queue(waiting, function, source)
            yield result

    def _fill_queue(self, waiting: deque[Any], function: Callable[[Item], Result], source: Iterator[Item]) -> None:
        """Keeps a few shards waiting for each worker that the cluster has by now."""
        wanted = _AHEAD * max(1, sum(self._client.nthreads().values()))
        new = islice(source, max(wanted - len(waiting), 0))
        waiting.extend(self._client.submit(function, item, pure=False) for item in new)

    def _wait_briefly(self, future: Any) -> bool:
        """Returns whether a shard is done."""
        try:
            self._distributed.wait(future, timeout=_RECOUNT_S)
        except TimeoutError:
            return False
        return True

    def _wait_for_workers(self) -> None:
        stated = os.environ.get("EPITRANSFER_WAIT_S", "")
        wait_s = int(stated) if stated.isdecimal() else _TIMEOUT_S
        try:
            self._client.wait_for_workers(1, timeout=wait_s)
        except TimeoutError as error:
            if paused := self._list_paused_workers():
                raise _paused_error(paused) from error
            raise ResourceError(
                "E-EXEC-06",
                "the Dask cluster has no workers",
                where=self._address,
                expected=f"a worker within {wait_s:.0f} s; the variable EPITRANSFER_WAIT_S sets another time",
                hint=f"on a machine that can read the run folder, run: dask worker {self._address}",
            ) from error

    def _list_paused_workers(self) -> dict[str, int]:
        """Their memory limits in bytes, by address. Dask pauses a worker whose memory is nearly full."""
        workers = self._client.scheduler_info(n_workers=-1)["workers"]
        return {address: one["memory_limit"] for address, one in workers.items() if one["status"] == "paused"}

    def _check_workers(self, folder: Path) -> None:
        # A new name, because network file systems cache missing names.
        probe = folder / f".probe-{uuid.uuid4().hex}"
        probe.touch()
        try:
            answers = self._client.run(_run_same_code, source_digest(), _exists, probe, on_error="return")
        finally:
            probe.unlink()
        if all(answer is True for answer in answers.values()):
            # The scheduler must be able to import our modules too.
            try:
                problem = self._client.submit(_exists, folder, pure=False).exception(timeout=_TIMEOUT_S)
            except TimeoutError as error:
                problem = error
            answers = {self._address: problem or True}
        for machine, answer in answers.items():
            if answer is False:
                raise ResourceError(
                    "E-EXEC-07",
                    "a Dask worker cannot read the run folder",
                    where=machine,
                    found=f"no folder {folder} on that machine",
                    hint="choose an --out folder on a shared disk that has the same path on all machines",
                )
            if answer is not True:
                raise _other_code_error(machine, answer.found if isinstance(answer, ResourceError) else str(answer))

    @contextmanager
    def _cluster_errors(self) -> Iterator[None]:
        """Turns errors of a lost connection into a ResourceError."""
        try:
            yield
        except (self._distributed.KilledWorker, CancelledError, OSError) as error:
            raise ResourceError(
                "E-EXEC-05",
                "the Dask cluster lost a worker or its scheduler",
                where=self._address,
                found=f"{type(error).__name__}: {error}",
                hint="check the memory of the workers, then run the same command again to continue",
            ) from error

    def __enter__(self) -> Self:
        return self

    def __exit__(self, *_: object) -> None:
        self._client.close()


@cache
def _limit_running_threads() -> None:
    """A worker that was started by hand may have loaded libraries already."""
    limit_threads()
    importlib.import_module("threadpoolctl").threadpool_limits(1)
    if "cv2" in sys.modules:
        sys.modules["cv2"].setNumThreads(1)


def _import(module: str) -> None:
    _limit_running_threads()
    importlib.import_module(module)


def _run_same_code(expected: str, function: Callable[[Item], Result], item: Item) -> Result:
    if source_digest() != expected:
        raise _other_code_error(platform.node(), f"another version: source {source_digest()} instead of {expected}")
    _limit_running_threads()
    return function(item)


def _other_code_error(machine: str, found: str) -> ResourceError:
    return ResourceError(
        "E-EXEC-08", "a machine of the Dask cluster cannot run EpiTransfer", where=machine, found=found,
        hint="install the same version of EpiTransfer on that machine",
    )  # fmt: skip


def _paused_error(limits_bytes: Mapping[str, int]) -> ResourceError:
    return ResourceError(
        "E-EXEC-09",
        "the workers of the Dask cluster are paused, because their memory is nearly full",
        where=", ".join(limits_bytes),
        found=f"a limit of {min(limits_bytes.values()) / 2**30:.2g} GiB, of which Dask lets a worker use 80 %",
        hint="start fewer workers with more memory: dask worker ADDRESS --nthreads 1 --memory-limit 2GiB",
    )


def _exists(path: Path) -> bool:
    return path.exists()


def count_local_cores(executor: Executor) -> int:
    """The cores of this machine that the main process may use while it has no shards under way."""
    if isinstance(executor, ProcessExecutor | GrowingExecutor):
        return executor.jobs
    return this_machine.usable_cores() if isinstance(executor, DaskExecutor) else 1


def local_executor(jobs: int) -> Executor:
    """The executor for `--jobs`."""
    return ProcessExecutor(jobs) if jobs > 1 else SerialExecutor()
