"""Files are put in place whole, under any name, and never over those of the user."""

import hashlib
import json
import os
import signal
import subprocess
import sys
from collections.abc import Callable
from itertools import count
from pathlib import Path

import pytest
from pyproj import CRS

from epitransfer.pipeline.core.errors import ResourceError, UsageError
from epitransfer.pipeline.core.files.temporary_folders import temporary_folder
from epitransfer.pipeline.products.exports.files import Destination, Provenance, is_vacant, new_file, new_folder
from epitransfer.pipeline.products.exports.formats import find_format
from epitransfer.stages.engine.run_folder import RunFolder
from tests.support.flights import tree
from tests.support.interruptions import Killed, killed_at

ZONES = {"old": CRS.from_epsg(32617), "new": CRS.from_epsg(32618)}


@pytest.fixture
def run(tmp_path: Path) -> Path:
    (tmp_path / "run" / ".epitransfer").mkdir(parents=True)
    (tmp_path / "run" / "manifest.json").write_text("{}")
    return tmp_path / "run"


@pytest.fixture
def out(tmp_path: Path) -> Path:
    (tmp_path / "out").mkdir()
    return tmp_path / "out"


def write_csv(run: Path, out: Path, key: str, *, renews: bool = False, overwrite: bool = False) -> None:
    provenance = Provenance(RunFolder(run), key, renews)
    with new_file(out / "a.csv", ZONES[key], overwrite=overwrite, provenance=provenance) as path:
        path.write_text(f"{key} rows")


def write_folder(run: Path, out: Path, key: str, *, renews: bool = False) -> None:
    with new_folder(out, provenance=Provenance(RunFolder(run), key, renews)) as folder:
        for name in ("a", "b", key):
            (folder / name).write_text(f"{key} rows")


def expected(write: Callable[..., None], key: str) -> dict[str, bytes]:
    if write is write_folder:
        return dict.fromkeys(("a", "b", key), f"{key} rows".encode())
    return {
        "a.csv": f"{key} rows".encode(),
        "a.prj": f"{ZONES[key].to_wkt('WKT1_GDAL', output_axis_rule=True)}\n".encode(),
    }


@pytest.mark.slow
@pytest.mark.parametrize("write", [write_csv, write_folder])
@pytest.mark.parametrize("renews", [False, True])
def test_the_same_call_works_after_a_kill_at_any_step(tmp_path: Path, run: Path, write, *, renews: bool) -> None:
    for step in count(1):
        out = tmp_path / str(step)
        out.mkdir()
        if renews:
            write(run, out, "old", renews=True)
        (out / "notes").write_text("mine")
        try:
            with killed_at(step):
                write(run, out, "new", renews=renews)
            break
        except Killed:
            if (out / "a.csv").exists():
                assert (b"zone 18N" in (out / "a.prj").read_bytes()) == (b"new" in (out / "a.csv").read_bytes())
        write(run, out, "new", renews=renews)
        assert tree(out) == expected(write, "new") | {"notes": b"mine"}
    assert step > 4


def test_an_error_among_the_renames_brings_the_old_files_back(run: Path, out: Path, monkeypatch) -> None:
    write_csv(run, out, "old")
    replace = Path.replace

    def fail(source: Path, target: Path) -> Path:
        if source.name == target.name == "a.csv":
            raise OSError("no room")
        return replace(source, target)

    monkeypatch.setattr(Path, "replace", fail)
    with pytest.raises(ResourceError):
        write_csv(run, out, "new", overwrite=True)
    assert tree(out) == expected(write_csv, "old")


DAMAGES = {
    "lost": Path.unlink,
    "empty": lambda path: os.truncate(path, 0),
    "cut off": lambda path: os.truncate(path, 3),
    "hole": lambda path: path.write_bytes(bytes(3) + path.read_bytes()[3:]),
}


@pytest.mark.parametrize("damage", DAMAGES)
@pytest.mark.parametrize(("write", "name"), [(write_csv, "a.csv"), (write_csv, "a.prj"), (write_folder, "b")])
def test_a_damaged_export_is_written_again(run: Path, out: Path, write, name: str, damage: str) -> None:
    write(run, out, "new")
    with pytest.raises(UsageError, match="E-EXPORT-04"):
        write(run, out, "new")
    DAMAGES[damage](out / name)
    write(run, out, "new")
    assert tree(out) == expected(write, "new")


@pytest.mark.parametrize("text", ["mine", "my rows!", "new rows, and one of mine"])
@pytest.mark.parametrize(("write", "name"), [(write_csv, "a.csv"), (write_csv, "a.prj"), (write_folder, "b")])
def test_a_changed_file_stays(run: Path, out: Path, write, name: str, text: str) -> None:
    write(run, out, "new", renews=True)
    (out / name).write_text(text)
    before = tree(out)
    for key in ZONES:
        with pytest.raises(UsageError, match=r"E-EXPORT-0[45]"):
            write(run, out, key, renews=True)
        assert tree(out) == before


def test_a_damaged_export_does_not_give_way_to_another_one(run: Path, out: Path) -> None:
    write_csv(run, out, "old")
    (out / "a.prj").unlink()
    with pytest.raises(UsageError, match="--overwrite"):
        write_csv(run, out, "new")


def test_overwrite_replaces_a_link_and_no_folder(run: Path, out: Path) -> None:
    (out / "a.csv").mkdir()
    (out / "a.csv" / "notes").write_text("mine")
    with pytest.raises(UsageError, match="a folder"):
        write_csv(run, out, "new", overwrite=True)
    (out / "a.csv").rename(out / "kept")
    (out / "a.csv").symlink_to(out / "kept" / "notes")
    write_csv(run, out, "new", overwrite=True)
    assert [(out / name).read_text() for name in ("kept/notes", "a.csv")] == ["mine", "new rows"]


def test_files_that_a_gis_added_are_named(run: Path, out: Path, capsys) -> None:
    (out / "a.csv.aux.xml").write_text("statistics")
    write_csv(run, out, "new")
    assert "a.csv.aux.xml was kept" in capsys.readouterr().err


@pytest.mark.parametrize("lists_companions", [False, True])
def test_records_of_earlier_versions(run: Path, out: Path, *, lists_companions: bool) -> None:
    def digest(path: Path) -> str:
        return hashlib.sha256(path.read_bytes()).hexdigest()

    for name, data in sorted(expected(write_csv, "old").items(), reverse=True):
        (out / name).write_bytes(data)
    model = run / "exports" / "m.colmap"
    model.mkdir(parents=True)
    for name in ("cameras.bin", "images.bin"):
        (model / name).write_text(name)
    companions = {"companions": {str(out / "a.prj"): digest(out / "a.prj")}} if lists_companions else {}
    records = {
        str(out / "a.csv"): {"key": "k", "sha256": [digest(out / "a.csv")], "summary": "", **companions},
        "exports/m.colmap": {"key": "k", "sha256": [*map(digest, sorted(model.iterdir()))], "summary": ""},
    }
    (run / ".epitransfer" / "exports.json").write_text(json.dumps(records))
    write_csv(run, out, "new", renews=True)
    assert tree(out) == expected(write_csv, "new")
    provenance = Provenance(RunFolder(run), "new", renews=True)
    Destination(model, find_format(model), False, provenance).check()
    (model / "images.bin").write_text("mine")
    with pytest.raises(UsageError, match="was changed"):
        Destination(model, find_format(model), False, provenance).check()


@pytest.mark.slow
def test_only_the_temporary_folder_of_a_dead_process_is_removed(run: Path, out: Path) -> None:
    code = (
        "import sys, pathlib; from epitransfer.pipeline.core.files.temporary_folders import temporary_folder\n"
        "with temporary_folder(pathlib.Path(sys.argv[1])) as folder: print(folder, flush=True); input()"
    )
    (out / ".epitransfer-notes").mkdir()
    pipes = {"stdin": subprocess.PIPE, "stdout": subprocess.PIPE}
    with subprocess.Popen([sys.executable, "-c", code, out], text=True, **pipes) as other:
        theirs = Path(other.stdout.readline().strip())
        with temporary_folder(out):
            assert theirs.is_dir()
        other.send_signal(signal.SIGKILL)
    assert theirs.is_dir()
    assert is_vacant(out)
    write_csv(run, out, "new")
    assert tree(out) == expected(write_csv, "new") | {".epitransfer-notes": None}
