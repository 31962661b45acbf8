"""Kill -9 at any moment: the same command carries on, and what comes out is what an undisturbed run gives.

As a script, more moments and a flight of one's own: python -m tests.stages.engine.test_kill MOMENTS [WORKFLOW].
"""

from __future__ import annotations

import contextlib
import os
import signal
import subprocess
import sys
import tempfile
import time
from collections.abc import Callable, Iterator
from pathlib import Path

import numpy as np
import pytest

from tests.support.flights import (
    PROGRAM,
    copied,
    epitransfer,
    epitransfer_process,
    leftovers,
    outputs,
    processes_of,
    write_small_flight,
)

pytestmark = pytest.mark.slow

JOBS = 2


def _heed_interrupts() -> None:
    """Tests started in the background of a script inherit an ignored SIGINT, which the run would ignore too."""
    signal.signal(signal.SIGINT, signal.SIG_DFL)


@contextlib.contextmanager
def started(workflow: Path, run: Path) -> Iterator[subprocess.Popen[str]]:
    """A run in a process group of its own; nothing of it outlives the block."""
    process = subprocess.Popen(
        [*PROGRAM, "run", str(workflow), "--out", str(run), "--jobs", str(JOBS)],
        stdout=subprocess.DEVNULL, stderr=subprocess.PIPE, text=True, start_new_session=True,
        preexec_fn=_heed_interrupts,  # noqa: PLW1509  # no threads here
    )  # fmt: skip
    try:
        yield process
    finally:
        if processes_of(process.pid):
            os.killpg(process.pid, signal.SIGKILL)
        process.communicate()


def waited(condition: Callable[[], object], seconds: float) -> bool:
    """Whether a condition comes true in time."""
    end = time.monotonic() + seconds
    while not condition():
        if time.monotonic() > end:
            return False
        time.sleep(0.005)
    return True


def begun(run: Path) -> bool:
    """Whether the run has done more than start."""
    return (run / ".epitransfer/lock").exists()


def is_matching(run: Path, main: int) -> bool:
    """Whether the workers of a run match the photos."""
    # The main process and its workers.
    return bool(list(run.glob(".epitransfer/work/match-*"))) and len(processes_of(main)) > JOBS


def kill_worker(main: int) -> bool:
    """Kill -9 of one process of a run that is not the main one, the youngest; whether there was any."""
    others = [process for process in processes_of(main) if process != main]
    if others:
        with contextlib.suppress(ProcessLookupError):
            os.kill(max(others), signal.SIGKILL)
    return bool(others)


def killed_and_resumed(workflow: Path, run: Path, moments_s: list[float], *, worker: bool = False) -> int:
    """Kills a run at each of the moments after its work begins, then lets it finish; how many kills met it alive.

    With `worker` one worker is killed alone: the run says so and ends by itself, or did not need it any more.
    """
    met = 0
    for moment in moments_s:
        with started(workflow, run) as process:
            assert waited(lambda: begun(run), 60.0)
            time.sleep(moment)
            if worker and process.poll() is None and kill_worker(process.pid):
                _, stderr = process.communicate(timeout=60.0)
                # The process that decodes LiDAR tiles has an error of its own.
                said = "E-EXEC-01" in stderr or "E-LIDAR-13" in stderr
                assert (process.returncode, said) in {(0, False), (3, True), (6, True)}, stderr
                assert "Traceback" not in stderr
                met += 1
                continue
            met += process.poll() is None
            if processes_of(process.pid):
                os.killpg(process.pid, signal.SIGKILL)
            process.wait()
    # A new process: this one has loaded NumPy with all its threads, which changes the last digits of `refine`.
    done = epitransfer_process("run", workflow, "--out", run, "--jobs", JOBS, timeout_s=3600.0)
    assert done.returncode == 0, done.stderr
    return met


def working_time(workflow: Path, run: Path) -> float:
    """Seconds of an undisturbed run from its first sign of work to its end."""
    with started(workflow, run) as process:
        assert waited(lambda: begun(run), 60.0)
        began = time.monotonic()
        assert process.wait() == 0
        return time.monotonic() - began


def test_killed_in_any_stage_the_outputs_are_those_of_an_undisturbed_run(
    small_flight: Path, small_run: Path, tmp_path: Path
) -> None:
    """Each kill meets what the earlier ones left."""
    run, rng = tmp_path / "run", np.random.default_rng(20)
    for stage in ("ingest", "match", "refine", "fuse", "score"):
        with started(small_flight / "workflow.toml", run) as process:
            assert waited(lambda stage=stage: list(run.glob(f".epitransfer/work/{stage}-*")), 60.0), stage
            time.sleep(float(rng.uniform(0.0, 0.2)))
            os.killpg(process.pid, signal.SIGKILL)
    done = epitransfer("run", small_flight / "workflow.toml", "--out", run, "--jobs", JOBS)
    assert done.returncode == 0, done.stderr
    assert outputs(run) == outputs(small_run)
    assert leftovers(run) == []
    assert list(run.glob(".epitransfer/work/*")) == []


def test_killed_among_products_and_exports_the_files_are_those_of_an_undisturbed_run(
    small_flight: Path, tmp_path: Path
) -> None:
    flight, run = copied(small_flight, tmp_path / "flight"), tmp_path / "run"
    files = '{to="o.tif", product="orthophoto"}, {to="c.dxf"}, {to="p.laz"}, {to="m.glb"}, {to="s", product="webmap"}'
    workflow = flight / "workflow.toml"
    workflow.write_text(f"{workflow.read_text()}\n[export]\nfiles = [{files}]\n")
    for sign in (
        ".epitransfer/work/surface-*",
        ".epitransfer/work/mesh-*/scratch",
        "exports/.epitransfer-*",
        "exports/m.glb",
    ):
        with started(workflow, run) as process:
            assert waited(lambda sign=sign: list(run.glob(sign)), 90.0), sign
            os.killpg(process.pid, signal.SIGKILL)
    for folder, jobs in ((run, JOBS), (tmp_path / "undisturbed", 1)):
        done = epitransfer("run", workflow, "--out", folder, "--jobs", jobs)
        assert done.returncode == 0, done.stderr
    assert outputs(run, products=True) == outputs(tmp_path / "undisturbed", products=True)
    assert leftovers(run) == [*run.rglob(".epitransfer-*")] == []


def test_one_killed_worker_ends_the_run_with_a_reason(small_flight: Path, small_run: Path, tmp_path: Path) -> None:
    workflow, run = small_flight / "workflow.toml", tmp_path / "run"
    with started(workflow, run) as process:
        assert waited(lambda: is_matching(run, process.pid), 60.0)
        assert kill_worker(process.pid)
        _, stderr = process.communicate(timeout=60.0)
    assert process.returncode == 6
    assert "E-EXEC-01" in stderr
    assert epitransfer("run", workflow, "--out", run, "--jobs", JOBS).returncode == 0
    assert outputs(run) == outputs(small_run)


def test_workers_end_with_a_parent_that_was_killed(small_flight: Path, small_run: Path, tmp_path: Path) -> None:
    """Kill -9 of the main process alone: its workers do not linger, nor write beside the run that carries on."""
    workflow, run = small_flight / "workflow.toml", tmp_path / "run"
    with started(workflow, run) as process:
        assert waited(lambda: is_matching(run, process.pid), 60.0)
        assert len(processes_of(process.pid)) >= 3
        os.kill(process.pid, signal.SIGKILL)
        process.wait()
        resumed = epitransfer("run", workflow, "--out", run, "--jobs", JOBS)
        assert resumed.returncode == 0, resumed.stderr
        assert waited(lambda: not processes_of(process.pid), 5.0), "orphans"
    assert outputs(run) == outputs(small_run)
    assert leftovers(run) == []


@pytest.mark.parametrize("target", ["group", "main"])
def test_an_interrupt_ends_at_once_and_without_a_traceback(small_flight: Path, tmp_path: Path, target: str) -> None:
    """Ctrl-C goes to the whole group, a supervisor's signal to the main process."""
    run = tmp_path / "run"
    with started(small_flight / "workflow.toml", run) as process:
        assert waited(lambda: is_matching(run, process.pid), 60.0)
        (os.killpg if target == "group" else os.kill)(process.pid, signal.SIGINT)
        _, stderr = process.communicate(timeout=20.0)
        assert process.returncode == 130
        assert "Traceback" not in stderr
        assert stderr.rstrip().endswith("interrupted; run the same command again to continue")
        assert waited(lambda: not processes_of(process.pid), 5.0), "workers linger"


def test_a_second_process_is_told_that_the_folder_is_in_use(small_flight: Path, tmp_path: Path) -> None:
    run = tmp_path / "run"
    with started(small_flight / "workflow.toml", run):
        assert waited((run / "frames.parquet").exists, 60.0)
        second = epitransfer("run", small_flight / "workflow.toml", "--out", run)
        assert second.returncode == 2
        assert "E-RUN-01" in second.stderr
        looked = epitransfer("status", run)
        assert looked.returncode == 0, "looking is allowed"


def main() -> int:
    """Kills a run at many moments, each in a run folder of its own: all of it, or every third time one worker."""
    moments = int(sys.argv[1]) if len(sys.argv) > 1 else 20
    with tempfile.TemporaryDirectory() as place:
        folder = Path(place)
        workflow = Path(sys.argv[2]) if len(sys.argv) > 2 else write_small_flight(folder / "flight") / "workflow.toml"
        whole = min(working_time(workflow, folder / name) for name in ("undisturbed", "again"))
        expected = outputs(folder / "undisturbed", products=True)
        rng, differ, met, n = np.random.default_rng(0), 0, 0, 0
        while met < moments:
            moment, n = float(rng.uniform(0.0, whole)), n + 1
            run = folder / f"run{n}"
            if not killed_and_resumed(workflow, run, [moment], worker=met % 3 == 2):
                continue  # it had ended by then
            found = outputs(run, products=True)
            faults = sorted({name for name, _ in found.items() ^ expected.items()}) + leftovers(run)
            met, differ = met + 1, differ + bool(faults)
            outcome = f"DIFFERENT: {', '.join(faults)}" if faults else "same"
            sys.stdout.write(f"{met:3} killed after {moment:6.2f} of {whole:.2f} s: {outcome}\n")
        sys.stdout.write(f"{met} kills met the run at work, {differ} differ\n")
    return int(differ > 0)


if __name__ == "__main__":
    sys.exit(main())
