"""The run folder and other people's files: nothing of the user is lost, nothing wrong passes as finished."""

from __future__ import annotations

import json
import os
import time
from multiprocessing import get_context
from pathlib import Path

import pytest

from epitransfer.pipeline.core.errors import UsageError
from epitransfer.pipeline.core.files.digests import FileDigests
from epitransfer.stages.engine.run_folder import RunFolder
from tests.support.flights import copied, epitransfer, outputs, tree
from tests.support.toy_stages import configuration, content, run_both, status

# --- a folder of somebody else ---


@pytest.mark.slow
def test_photos_in_the_folder_given_as_out_stay(small_flight: Path, tmp_path: Path) -> None:
    """OpenDroneMap's layout: the photos lie in site/images, and --out names site."""
    site = tmp_path / "site"
    site.mkdir()
    copied(small_flight / "photos", site / "images")
    before = tree(site)
    done = epitransfer("run", "--photos", site / "images", "--out", site)
    assert done.returncode == 2
    assert "E-RUN-13" in done.stderr
    assert tree(site) == before
    hint = done.stderr.partition("--out ")[2].split("\n")[0]
    assert epitransfer("run", "--photos", site / "images", "--out", hint, "--to", "ingest").returncode == 0
    assert {name: data for name, data in tree(site).items() if not name.startswith("run")} == before


@pytest.mark.parametrize(
    "theirs",
    ["report/index.html", "points/mine.parquet", "scores/notes.txt", "depths/a", "matches/a", "sweeps/a.laz",
     "workflow.toml", "manifest.json", ".epitransfer/lock", ".DS_Store"],
)  # fmt: skip
def test_a_folder_with_any_file_is_refused_and_not_touched(theirs: str, tmp_path: Path) -> None:
    (tmp_path / theirs).parent.mkdir(exist_ok=True)
    (tmp_path / theirs).write_text('{"name": "a web page", "icons": []}')
    before = tree(tmp_path)
    for _ in range(2):
        with pytest.raises(UsageError, match="E-RUN-13"), RunFolder(tmp_path).lock():
            pass
    assert tree(tmp_path) == before


@pytest.mark.slow
def test_a_workflow_beside_its_run_keeps_its_comments(small_flight: Path, tmp_path: Path) -> None:
    text = f"# my notes\n[ingest]\nphotos = '{small_flight / 'photos'}'  # north field\n"
    (tmp_path / "workflow.toml").write_text(text)
    assert epitransfer("run", "workflow.toml", "--out", ".", cwd=tmp_path).returncode == 2
    # In a run folder, too, a workflow is the user's.
    assert epitransfer("run", "workflow.toml", "--out", "run", cwd=tmp_path).returncode == 0
    (tmp_path / "run/workflow.toml").write_text(text)
    assert epitransfer("run", "run/workflow.toml", "--out", "run", cwd=tmp_path).returncode == 0
    assert (tmp_path / "run/workflow.toml").read_text() == text


def test_the_manifest_is_written_first(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    """A kill right after it leaves a folder that the same command takes up."""
    made: list[str] = []
    real = Path.mkdir

    def mkdir(self: Path, *arguments: object, **options: object) -> None:
        if self.name == ".epitransfer":
            made.extend(path.name for path in self.parent.iterdir())
            raise KeyboardInterrupt
        real(self, *arguments, **options)  # type: ignore[arg-type]

    folder = RunFolder(tmp_path / "run")
    with monkeypatch.context() as patch:
        patch.setattr(Path, "mkdir", mkdir)
        with pytest.raises(KeyboardInterrupt), folder.lock():
            pass
    assert made == ["manifest.json"]
    run_both(folder, configuration())
    assert json.loads((folder.root / "manifest.json").read_text())["program"] == "epitransfer"


# --- the user's files in a run folder ---


def test_files_added_to_an_output_stay_when_it_is_written_again(tmp_path: Path) -> None:
    folder = RunFolder(tmp_path / "run")
    run_both(folder, configuration())
    (folder.root / "notes.txt").write_text("mine")
    (folder.output_path("matches") / "style").mkdir()
    (folder.output_path("matches") / "style/matches.qml").write_text("mine")
    run_both(folder, configuration(match={"scale": 5.0}))
    assert (folder.root / "notes.txt").read_text() == "mine"
    assert (folder.output_path("matches") / "style/matches.qml").read_text() == "mine"
    assert [state for state, _ in status(folder, configuration(match={"scale": 5.0}))] == ["fresh", "fresh"]


def test_a_file_in_the_way_moves_to_saved(tmp_path: Path, capsys: pytest.CaptureFixture[str]) -> None:
    """Files made before the stage ran for the first time, and an output that the user edited."""
    folder = RunFolder(tmp_path / "run")
    with folder.lock():
        pass
    folder.output_path("matches").mkdir()
    (folder.output_path("matches") / "part-00000.parquet").write_text("mine")
    (folder.output_path("matches") / "part-77777.txt").write_text("mine too")
    run_both(folder, configuration())
    assert (folder.root / "saved/matches/part-00000.parquet").read_text() == "mine"
    assert (folder.output_path("matches") / "part-77777.txt").read_text() == "mine too"
    assert "saved/matches/part-00000.parquet" in capsys.readouterr().err.replace("\n", "")
    folder.output_path("clocks").write_text("edited")
    run_both(folder, configuration())
    folder.output_path("clocks").write_text("edited again")
    run_both(folder, configuration())
    assert (folder.root / "saved/clocks.parquet").read_text() == "edited"
    assert (folder.root / "saved/clocks-2.parquet").read_text() == "edited again"
    assert [state for state, _ in status(folder, configuration())] == ["fresh", "fresh"]


def test_a_table_of_the_user_among_the_inputs_is_refused(small_run: Path, tmp_path: Path) -> None:
    run = copied(small_run, tmp_path / "run")
    (run / "matches/mine.parquet").write_bytes((run / "matches/part-00000.parquet").read_bytes())
    done = epitransfer("refine", run, "--set", "refine.mode=none")
    assert done.returncode == 2
    assert "mine.parquet" in done.stderr
    assert (run / "matches/mine.parquet").exists()


# --- up to date means correct ---


def test_zeros_in_a_table_are_found_and_written_again(tmp_path: Path) -> None:
    """As after a power cut: the same size, the same names."""
    folder = RunFolder(tmp_path / "run")
    run_both(folder, configuration())
    good = content(folder.output_path("matches"))
    for part in folder.output_path("matches").iterdir():
        stamp = part.stat()
        part.write_bytes(bytes(stamp.st_size))
        os.utime(part, ns=(stamp.st_atime_ns, stamp.st_mtime_ns))
    assert [state for state, _ in status(RunFolder(folder.root), configuration())] == ["fresh", "stale"]
    run_both(folder, configuration())
    assert content(folder.output_path("matches")) == good


@pytest.mark.costly
def test_a_damaged_input_names_the_command_that_writes_it_again(small_run: Path, tmp_path: Path) -> None:
    run = copied(small_run, tmp_path / "run")
    table = run / "pairs.parquet"
    table.write_bytes(bytes(table.stat().st_size))
    done = epitransfer("match", run, "--set", "match.sigma_px=0.6")
    assert done.returncode == 3
    command = done.stderr.partition("write it again:")[2].split()
    assert command[0] == "epitransfer"
    assert epitransfer(*command[1:]).returncode == 0
    assert epitransfer("match", run, "--set", "match.sigma_px=0.5").returncode == 0
    assert {name for name, digest in outputs(small_run).items() if outputs(run)[name] != digest} == set()


def test_status_changes_nothing(small_run: Path, tmp_path: Path) -> None:
    run = copied(small_run, tmp_path / "run")
    before = tree(run)
    assert epitransfer("status", run).returncode == 0
    assert tree(run) == before


def test_a_file_of_the_same_size_and_time_is_read_again(tmp_path: Path) -> None:
    photo, copy = tmp_path / "photo", tmp_path / "copy"
    photo.write_bytes(b"one")
    time.sleep(0.05)
    digests = FileDigests(tmp_path / "digests.json")
    first, stamp = digests.digest(photo), photo.stat()
    digests.save()
    known = FileDigests(tmp_path / "digests.json")
    assert known.digest(photo) == first
    copy.write_bytes(b"two")
    os.utime(copy, ns=(stamp.st_atime_ns, stamp.st_mtime_ns))
    copy.replace(photo)
    assert known.digest(photo) != first


@pytest.mark.parametrize("seed", range(20))
def test_a_change_right_after_reading_is_seen(tmp_path: Path, seed: int) -> None:
    """Within one tick of the file system's clock."""
    photo = tmp_path / "photo"
    digests = FileDigests(tmp_path / "digests.json")
    photo.write_bytes(b"one")
    first = digests.digest(photo)
    with photo.open("r+b") as stream:
        stream.write(b"two")
    assert digests.digest(photo) != first


def _open_at_once(root: Path, queue: object) -> None:
    try:
        with RunFolder(root).lock():
            time.sleep(0.3)
            queue.put("worked")  # type: ignore[attr-defined]
    except UsageError as error:
        queue.put(error.code)  # type: ignore[attr-defined]


@pytest.mark.slow
def test_many_runs_begun_at_once_on_a_new_folder(tmp_path: Path) -> None:
    context = get_context("fork")
    for attempt in range(5):
        queue = context.Queue()
        runs = [context.Process(target=_open_at_once, args=(tmp_path / f"run{attempt}", queue)) for _ in range(6)]
        for run in runs:
            run.start()
        ends = sorted(queue.get(timeout=20) for _ in runs)
        for run in runs:
            run.join()
        assert set(ends) <= {"worked", "E-RUN-01"}
        assert "worked" in ends
