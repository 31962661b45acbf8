"""Reads generated inputs at ten times their usual size and beyond each limit, under a cap on memory and time.

Fails if a large input is refused, if one beyond a limit is accepted, or if a cap is reached. Needs Linux.
"""

from __future__ import annotations

import argparse
import os
import resource
import signal
import sys
import tempfile
import traceback
from collections.abc import Callable, Iterable
from functools import partial
from pathlib import Path

from epitransfer.pipeline.core.errors import EpiTransferError
from tests.support.files.limit_trials import TRIALS, LimitTrial

MEMORY_BYTES = 2 << 30
READ_CPU_S, REFUSAL_CPU_S = 60, 10
_REFUSED = 3


def _in_child(work: Callable[[], object], refusal: str, cpu_s: int) -> tuple[int, float, float]:
    """Exit code, processor time and peak memory in MiB of a function under the caps."""
    if not (child := os.fork()):
        code = 1
        try:
            resource.setrlimit(resource.RLIMIT_DATA, (MEMORY_BYTES, MEMORY_BYTES))
            resource.setrlimit(resource.RLIMIT_CPU, (cpu_s, cpu_s))
            signal.alarm(10 * cpu_s)
            work()
            code = 0
        except (EpiTransferError, ValueError) as error:
            if refusal and refusal in str(error):
                code = _REFUSED
            else:
                traceback.print_exc()
        except BaseException:  # noqa: BLE001 - the child must not return into the loop of its parent
            traceback.print_exc()
        os._exit(code)
    _, status, usage = os.wait4(child, 0)
    return os.waitstatus_to_exitcode(status), usage.ru_utime + usage.ru_stime, usage.ru_maxrss / 1024


def try_sizes(trial: LimitTrial, sizes: Iterable[int]) -> tuple[list[str], bool]:
    """One cell of the table for each size, and whether all ended as they should."""
    cells, passed = [], True
    for size in sizes:
        beyond = size * trial.per_item > trial.limit.most
        with tempfile.TemporaryDirectory() as folder:
            path = Path(folder, "input" + trial.suffix)
            # Memory that the writer takes would count for later readers.
            _in_child(partial(trial.write, path, size), "", READ_CPU_S)
            cap_s = REFUSAL_CPU_S if beyond else READ_CPU_S
            code, cpu_s, memory_mib = _in_child(partial(trial.read, str(path)), trial.limit.what, cap_s)
        right = code == (_REFUSED if beyond else 0)
        passed &= right
        cells.append(f"{size:,}: {cpu_s:.1f} s, {memory_mib:.0f} MiB" + ("" if right else f" FAILED (exit {code})"))
    return cells, passed


def main() -> int:
    """Prints a table of time and memory."""
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("words", nargs="*", help="only inputs with one of these words in their name")
    parser.add_argument("--at-limit", action="store_true", help="also read the largest input that is allowed")
    options = parser.parse_args()
    titles = ["input", "ten times the usual size", *(["at the limit"] * options.at_limit), "refused"]
    print("|", " | ".join(titles), "|\n" + "|---" * len(titles) + "|", flush=True)
    failed = False
    for trial in TRIALS:
        if not options.words or any(word in trial.name for word in options.words):
            most = trial.limit.most // trial.per_item
            cells, passed = try_sizes(trial, [10 * trial.usual, *([most] * options.at_limit), most + most // 10])
            print("|", " | ".join([trial.name, *cells]), "|", flush=True)
            failed |= not passed
    return int(failed)


if __name__ == "__main__":
    sys.exit(main())
