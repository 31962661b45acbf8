"""`make test-data`: a local repository stands in for the public ones."""

import subprocess
from dataclasses import replace
from pathlib import Path

import pytest

from tests.support import real_data
from tests.support.flights import tree
from tests.support.real_data import RealSet, download, real_sets


def git(folder: Path, *arguments: str) -> str:
    author = ("-c", "user.name=test", "-c", "user.email=test@example.com")
    return subprocess.check_output(["git", "-C", folder, *author, *arguments], text=True).strip()


def test_a_download_that_stopped_continues_and_then_appears(tmp_path: Path) -> None:
    source, data = tmp_path / "first", tmp_path / "shared/data"
    source.mkdir()
    (source / "log").write_bytes(b"\0log\r\n")
    for command in ("init -q", "config uploadpack.allowFilter true", "add .", "commit -qm log"):
        git(source, *command.split())
    first = RealSet("a", "first", git(source, "rev-parse", "HEAD"), {"1.bin": git(source, "hash-object", "log")})
    sets = [first, replace(first, folder="b", repository="second", texts={"rows.csv": "1"})]
    with pytest.raises(subprocess.CalledProcessError):
        download(sets, data, tmp_path.as_uri())
    assert not data.exists()
    source.rename(tmp_path / "second")
    download(sets, data, tmp_path.as_uri())
    assert tree(data) == {"a": None, "a/1.bin": b"\0log\r\n", "b": None, "b/1.bin": b"\0log\r\n", "b/rows.csv": b"1"}


@pytest.mark.parametrize("has_shared", [False, True])
def test_downloads_leave_the_clone_only_for_a_shared_folder_that_exists(tmp_path, monkeypatch, has_shared) -> None:
    clone = tmp_path / "clone"
    clone.mkdir()
    if has_shared:
        (tmp_path / "shared").mkdir()
    monkeypatch.delenv("EPITRANSFER_SHARED", raising=False)
    monkeypatch.setattr(real_data, "PROJECT", clone)
    monkeypatch.setattr(real_data, "real_sets", list)
    real_data.main()
    real_data.main()
    assert (clone / "downloads/data").is_dir()
    assert (tmp_path / "shared/data").exists() == has_shared


@pytest.mark.real
def test_the_list_names_the_files_that_are_tested(shared: Path) -> None:
    for one in real_sets():
        files = [str((shared / "data" / one.folder / name).resolve()) for name in one.blobs]
        assert git(shared, "hash-object", "--no-filters", *files).split() == list(one.blobs.values())
