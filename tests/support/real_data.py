"""Downloads the real photos, logs and tiles of the tests from pinned commits: `make test-data`."""

import os
import subprocess
import sys
import tempfile
import tomllib
from collections.abc import Iterable
from dataclasses import dataclass, field
from pathlib import Path
from unittest import SkipTest

PROJECT = Path(__file__).resolve().parents[2]
_DOWNLOADS = "downloads"


@dataclass(frozen=True)
class RealSet:
    """An entry of `tests/data/real_data.toml`."""

    folder: str
    repository: str
    commit: str
    blobs: dict[str, str]
    texts: dict[str, str] = field(default_factory=dict)


def real_sets() -> list[RealSet]:
    listed = tomllib.loads((PROJECT / "tests/data/real_data.toml").read_text(encoding="utf-8"))
    return [RealSet(**entry) for entry in listed["sets"]]


def shared_folder() -> Path:
    """The folder with real data: $EPITRANSFER_SHARED, or ../shared if that exists, or one in the clone."""
    if named := os.environ.get("EPITRANSFER_SHARED"):
        return Path(named)
    beside = PROJECT.parent / "shared"
    return beside if beside.is_dir() else PROJECT / _DOWNLOADS


def optional(path: Path) -> Path:
    """A file or folder that `make test-data` does not bring; the test is skipped without it."""
    if not path.exists():
        raise SkipTest(f"needs {path}, which has no download")
    return path


def download(sets: Iterable[RealSet], data: Path, server: str = "https://github.com") -> None:
    """Writes the folder `data`, which appears only when it is complete. A second call continues after an error."""
    partial = data.with_suffix(".partial")
    partial.mkdir(parents=True, exist_ok=True)
    for one in sets:
        folder = partial / one.folder
        if missing := {folder / name: blob for name, blob in one.blobs.items() if not (folder / name).exists()}:
            sys.stdout.write(f"{one.folder}: {len(missing)} files of {one.repository}\n")
            with tempfile.TemporaryDirectory(dir=data.parent) as clone:
                _copy_blobs(f"{server}/{one.repository}", one.commit, missing, Path(clone))
        for name, text in one.texts.items():
            (folder / name).write_text(text, encoding="utf-8")
    partial.rename(data)


def _copy_blobs(url: str, commit: str, blobs: dict[Path, str], clone: Path) -> None:
    def git(*arguments: str) -> bytes:
        return subprocess.run(["git", "-C", clone, *arguments], capture_output=True, check=True).stdout

    git("init", "--bare")
    git("remote", "add", "origin", url)
    # Git then downloads only the files that are read.
    git("fetch", "--depth=1", "--filter=blob:none", "origin", commit)
    for path, blob in blobs.items():
        path.parent.mkdir(parents=True, exist_ok=True)
        (clone / "blob").write_bytes(git("cat-file", "blob", blob))
        (clone / "blob").rename(path)


def main() -> None:
    data = shared_folder() / "data"
    try:
        if not data.exists():
            download(real_sets(), data)
    except subprocess.CalledProcessError as error:
        sys.exit(f"{error.stderr.decode(errors='replace')}The download stopped. `make test-data` continues it.")
    # The files in workflows/public know only the folder in the clone.
    if not os.path.lexists(PROJECT / _DOWNLOADS):
        (PROJECT / _DOWNLOADS).symlink_to(data.parent.resolve())
    sys.stdout.write(f"the real data is in {data}\n")


if __name__ == "__main__":
    main()
