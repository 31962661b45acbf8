"""Temporary folders that the next command removes if their own command was killed."""

from __future__ import annotations

import os
import re
import shutil
import tempfile
import uuid
from collections.abc import Iterator
from contextlib import ExitStack, contextmanager, suppress
from pathlib import Path

from filelock import FileLock, Timeout

PREFIX = ".epitransfer-"
_NAME = re.compile(rf"{re.escape(PREFIX)}[0-9a-f]{{32}}")
_LOCK = "lock"
# Libraries give a meaning to other characters: for pyogrio, `a!b` is the file b in the archive a.
_SAFE_NAME = re.compile(r"[\w .,+=~@&'()-]+")
# The names of this process. Its exports run side by side, and a new folder has no lock yet.
_OWN: set[str] = set()


@contextmanager
def temporary_folder(parent: Path) -> Iterator[Path]:
    """A new, empty folder below `parent`."""
    remove_abandoned(parent)
    with ExitStack() as stack:
        while True:
            folder = parent.absolute() / f"{PREFIX}{uuid.uuid4().hex}"
            _OWN.add(folder.name)
            stack.callback(_OWN.discard, folder.name)
            folder.mkdir(mode=0o700)
            stack.callback(shutil.rmtree, folder, ignore_errors=True)
            # Until it is locked, another command may take it for abandoned.
            with suppress(Timeout, FileNotFoundError):
                _try_lock(folder, stack)
                (folder / "files").mkdir()
                break
        yield folder / "files"


@contextmanager
def safely_named(folder: Path) -> Iterator[Path]:
    """The folder itself if every library takes its path literally, else a temporary one of the system."""
    if _is_safe(folder):
        yield folder
        return
    with temporary_folder(Path(tempfile.gettempdir())) as other:
        if not _is_safe(other):
            raise OSError(f"{tempfile.gettempdir()} has special characters too; set TMPDIR to a folder without any")
        yield other


def remove_abandoned(parent: Path) -> None:
    """Removes the temporary folders in `parent` that no process holds."""
    with suppress(OSError):
        others = [one for one in parent.iterdir() if _NAME.fullmatch(one.name) and one.name not in _OWN]
        for folder in [one for one in others if not one.is_symlink()]:
            with suppress(OSError, NotImplementedError):
                with _lock(folder):
                    shutil.rmtree(folder, ignore_errors=True)
                # Windows keeps the lock's file while it is held. Elsewhere, a folder that is left has a new owner.
                if os.name == "nt":
                    shutil.rmtree(folder, ignore_errors=True)


def _try_lock(folder: Path, stack: ExitStack) -> None:
    """Some network disks have no locks. There, no command can remove the folder of another one."""
    try:
        stack.enter_context(_lock(folder))
    except (Timeout, FileNotFoundError):
        raise
    except (OSError, NotImplementedError):
        return


def _lock(folder: Path) -> FileLock:
    return FileLock(folder / _LOCK, blocking=False, fallback_to_soft=False)


def _is_safe(folder: Path) -> bool:
    return all(_SAFE_NAME.fullmatch(name) for name in folder.absolute().parts[1:])
