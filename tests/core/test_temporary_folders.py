"""Exports that start at the same moment share the parent of their temporary folders."""

from __future__ import annotations

from pathlib import Path

import pytest

from epitransfer.pipeline.core.files import temporary_folders


def test_a_folder_that_is_not_locked_yet_is_not_abandoned(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    lock, is_kept = temporary_folders._try_lock, []

    def lock_late(folder: Path, stack) -> None:
        if not is_kept:
            temporary_folders.remove_abandoned(tmp_path)
        is_kept.append(folder.is_dir())
        lock(folder, stack)

    monkeypatch.setattr(temporary_folders, "_try_lock", lock_late)
    with temporary_folders.temporary_folder(tmp_path):
        assert is_kept == [True]
    assert list(tmp_path.iterdir()) == []
