"""Flights that are up to date share a process."""

import os
import signal
from multiprocessing.connection import wait

from epitransfer.stages.commands.seasons.processes import Call


def tell_process(offered_jobs):
    print(f"{offered_jobs()} jobs")  # noqa: T201 - into the log
    return os.getpid()


def finish(call):
    while not call.poll():
        wait([call.messages], 1.0)
    return call.outcome


def test_a_process_serves_further_calls_each_with_its_log_until_it_is_killed(tmp_path):
    call = Call(tell_process, 1, tmp_path / "a")
    try:
        process = finish(call)
        call.follow(tell_process, 2, tmp_path / "b")
        assert finish(call) == process != os.getpid()
        assert [(tmp_path / name).read_text() for name in "ab"] == ["1 jobs\n", "2 jobs\n"]
        os.kill(process, signal.SIGKILL)
        call.follow(tell_process, 1, tmp_path / "c")
        assert "SIGKILL" in finish(call).message
    finally:
        call.stop()
