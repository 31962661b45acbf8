"""The engine: staleness, atomic commits, what survives a kill, and that the executor never shows in the bytes."""

import contextlib
import json
import os
from collections.abc import Callable, Iterable, Iterator, Sequence
from concurrent.futures import ThreadPoolExecutor
from functools import partial
from pathlib import Path
from typing import Any, Self

import pytest

from epitransfer.pipeline.core.errors import EmptyResultError, InputError, ResourceError, UsageError
from epitransfer.pipeline.core.files.writing import write_json
from epitransfer.pipeline.core.progress import ProgressReporter, count_item, run_counted
from epitransfer.pipeline.core.settings import StageConfig
from epitransfer.pipeline.core.workers.executors import Executor, ProcessExecutor, SerialExecutor
from epitransfer.stages.engine.run_folder import RunFolder
from epitransfer.stages.engine.runner import run_stage, stage_state
from epitransfer.stages.engine.stage import Context, Stage
from tests.support.toy_stages import (
    MAKE,
    USE,
    MakeConfig,
    configuration,
    content,
    run_both,
    status,
)


def test_a_stage_is_fresh_after_it_ran_and_stale_when_a_key_it_reads_changes(tmp_path: Path) -> None:
    folder = RunFolder(tmp_path / "run")
    config = configuration()
    assert [state for state, _ in status(folder, config)] == ["missing", "missing"]
    run_both(folder, config)
    assert [state for state, _ in status(folder, config)] == ["fresh", "fresh"]
    assert status(folder, configuration(match={"scale": 3.0})) == [("fresh", ""), ("stale", "changed: match.scale")]
    changed = status(folder, configuration(ingest={"rows": 11}))
    assert changed == [("stale", "changed: ingest.rows"), ("stale", "changed: ingest.rows")]


def test_a_source_counts_by_content_not_by_place(tmp_path: Path) -> None:
    (tmp_path / "a").mkdir()
    (tmp_path / "b").mkdir()
    for name in ("a", "b"):
        (tmp_path / name / "photo").write_text("same")
    folder = RunFolder(tmp_path / "run")
    run_both(folder, configuration(ingest={"source": str(tmp_path / "a/photo")}))
    moved = configuration(ingest={"source": str(tmp_path / "b/photo")})
    assert stage_state(MAKE, folder, moved).status == "fresh"
    (tmp_path / "b/photo").write_text("other")
    assert stage_state(MAKE, folder, moved).reason == "changed: photo"


def test_a_lost_or_changed_output_is_stale(tmp_path: Path) -> None:
    folder = RunFolder(tmp_path / "run")
    run_both(folder, configuration())
    (folder.output_path("matches") / "part-00001.parquet").unlink()
    assert status(folder, configuration())[1] == ("stale", "an output is missing or was changed")


@pytest.mark.slow
@pytest.mark.parametrize("executor", [SerialExecutor(), ProcessExecutor(2), ProcessExecutor(3)])
def test_bytes_do_not_depend_on_the_executor(tmp_path: Path, executor: Executor) -> None:
    reference, other = RunFolder(tmp_path / "reference"), RunFolder(tmp_path / "other")
    run_both(reference, configuration())
    run_both(other, configuration(), executor)
    for name in ("clocks", "matches"):
        assert content(reference.output_path(name)) == content(other.output_path(name))


def watch_shard(file: Path, items: Sequence[int]) -> list[int]:
    seen = []
    for _ in items[:2]:
        count_item()
        seen.append(file.stat().st_size)
    return seen


@pytest.mark.slow
@pytest.mark.parametrize("executor", [SerialExecutor(), ProcessExecutor(2)])
def test_progress_moves_within_a_shard_and_ends_at_the_number_of_items(tmp_path: Path, executor: Executor) -> None:
    file = tmp_path / "finished"
    with executor:
        (seen,) = executor.map(partial(run_counted, file, partial(watch_shard, file)), [range(5)])
    assert seen == [1, 2]
    assert file.stat().st_size == 5


def test_a_failing_stage_leaves_the_last_good_outputs(tmp_path: Path) -> None:
    folder = RunFolder(tmp_path / "run")
    run_both(folder, configuration())
    before = content(folder.output_path("matches"))
    with pytest.raises(EmptyResultError):
        run_both(folder, configuration(match={"scale": 5.0, "fail": True}))
    assert content(folder.output_path("matches")) == before
    run_both(folder, configuration())
    assert content(folder.output_path("matches")) == before


class Killed(BaseException):
    """Stands for a kill: nothing may catch it."""


@pytest.mark.slow
@pytest.mark.parametrize("moment", range(14))
def test_a_kill_at_any_rename_is_finished_or_undone(
    tmp_path: Path, moment: int, monkeypatch: pytest.MonkeyPatch
) -> None:
    folder, reference = RunFolder(tmp_path / "run"), RunFolder(tmp_path / "reference")
    run_both(folder, configuration(match={"scale": 1.0}))
    run_both(reference, configuration(match={"scale": 7.0}, ingest={"rows": 20}))
    calls = 0
    real = Path.rename

    def rename(self: Path, target: Path) -> Path:
        nonlocal calls
        calls += 1
        if calls > moment:
            raise Killed
        return real(self, target)

    wanted = configuration(match={"scale": 7.0}, ingest={"rows": 20})
    with monkeypatch.context() as patch:
        patch.setattr(Path, "rename", rename)
        with contextlib.suppress(Killed):
            run_both(folder, wanted)
    run_both(folder, wanted)
    for name in ("clocks", "matches"):
        assert content(folder.output_path(name)) == content(reference.output_path(name))
    assert not list((folder.root / ".epitransfer/pending").glob("*"))
    assert [state for state, _ in status(folder, wanted)] == ["fresh", "fresh"]


def test_finished_parts_of_a_killed_stage_are_taken_up(tmp_path: Path) -> None:
    folder = RunFolder(tmp_path / "run")
    failing = configuration(match={"fail": True})
    with pytest.raises(EmptyResultError):
        run_both(folder, failing)
    parts = sorted((folder.root / ".epitransfer/work").rglob("part-*.parquet"))
    assert len(parts) == 4
    stamp = parts[0].stat().st_mtime_ns
    with pytest.raises(EmptyResultError):
        run_both(folder, failing)
    assert parts[0].stat().st_mtime_ns == stamp


def test_two_processes_do_not_share_a_run_folder(tmp_path: Path) -> None:
    folder = RunFolder(tmp_path / "run")
    with folder.lock(), pytest.raises(UsageError, match="another process"), RunFolder(folder.root).lock():
        pass


class TwiceAtOnce:
    """Runs every shard in two threads at once, as a cluster does that takes a slow worker for lost."""

    def map(self, function: Callable[[Any], Any], items: Iterable[Any]) -> Iterator[Any]:
        with ThreadPoolExecutor(2) as pool:
            for item in items:
                yield [future.result() for future in [pool.submit(function, item) for _ in range(2)]].pop()

    def __enter__(self) -> Self:
        return self

    def __exit__(self, *_: object) -> None:
        return


def test_a_shard_may_be_written_twice(tmp_path: Path) -> None:
    reference, other = RunFolder(tmp_path / "reference"), RunFolder(tmp_path / "other")
    run_both(reference, configuration(ingest={"rows": 60}))
    run_both(other, configuration(ingest={"rows": 60}), TwiceAtOnce())
    assert content(other.output_path("matches")) == content(reference.output_path("matches"))


def test_a_missing_input_names_the_command(tmp_path: Path) -> None:
    folder = RunFolder(tmp_path / "run")
    with folder.lock(), pytest.raises(InputError, match="the table clocks is missing"):
        run_stage(USE, folder, configuration(), SerialExecutor(), ProgressReporter())


def test_the_manifest_tells_values_origins_digests_and_rows(tmp_path: Path) -> None:
    folder = RunFolder(tmp_path / "run")
    run_both(folder, configuration(match={"scale": 4.0}))
    stages = json.loads((folder.root / "manifest.json").read_text())["stages"]
    assert stages["match"]["config"]["scale"] == {"value": 4.0, "from": "test"}
    assert stages["match"]["config"]["fail"]["from"] == "default"
    assert stages["match"]["outputs"]["matches"]["rows"] == 10
    assert stages["match"]["parts"]["clocks"] == stages["ingest"]["outputs"]["clocks"]["sha256"]
    assert stages["ingest"]["facts"] == {"rows": 10}


def test_a_stage_cannot_reach_what_it_does_not_declare(tmp_path: Path) -> None:
    def nosy(config: StageConfig, context: Context) -> str:
        context.setting("match.scale")
        return ""

    stage = Stage("ingest", 1, MakeConfig, (), ("clocks",), nosy)
    folder = RunFolder(tmp_path / "run")
    with folder.lock(), pytest.raises(KeyError, match="does not declare"):
        run_stage(stage, folder, configuration(), SerialExecutor(), ProgressReporter())


def crash(item: int) -> int:
    if item == 2:
        os._exit(9)
    return item


@pytest.mark.slow
def test_a_killed_worker_is_a_resource_error() -> None:
    with ProcessExecutor(2) as executor, pytest.raises(ResourceError, match="E-EXEC-01"):
        list(executor.map(crash, range(5)))


def refuse(item: int) -> int:
    raise InputError("E-TEST-02", "bad", where="here", hint="mend it")


@pytest.mark.slow
def test_an_error_keeps_its_fields_across_processes() -> None:
    with ProcessExecutor(1) as executor, pytest.raises(InputError) as caught:
        list(executor.map(refuse, [1]))
    assert (caught.value.where, caught.value.hint, caught.value.exit_code) == ("here", "mend it", 3)


def test_json_is_written_whole_or_not_at_all(tmp_path: Path) -> None:
    path = tmp_path / "x.json"
    write_json(path, {"a": 1})
    loop: list[object] = []
    loop.append(loop)
    with pytest.raises(ValueError, match="Circular"):
        write_json(path, loop)
    assert json.loads(path.read_text()) == {"a": 1}
