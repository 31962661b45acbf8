"""Packed tiles give their bytes, or an error that names the archive."""

import gzip
import zipfile
from dataclasses import replace

import pytest

from epitransfer.pipeline.core.errors import InputError
from epitransfer.pipeline.inputs.readers import archives
from epitransfer.pipeline.inputs.readers.archives import unpack

CONTENT = bytes(range(256)) * 40


def pack(folder, suffix):
    path = folder / f"tile.las{suffix}"
    if suffix == ".gz":
        path.write_bytes(gzip.compress(CONTENT))
    else:
        with zipfile.ZipFile(path, "w") as archive:
            archive.writestr("../../download/tile.las", CONTENT)
            archive.writestr("__MACOSX/._tile.las", b"")
    return path


@pytest.mark.parametrize("suffix", [".gz", ".zip"])
def test_a_tile_is_unpacked_into_the_cache_alone(tmp_path, suffix):
    (file,) = unpack(pack(tmp_path, suffix), tmp_path / "cache")
    assert (file.name, file.read_bytes()) == ("tile.las", CONTENT)
    assert file.resolve().is_relative_to(tmp_path / "cache")


@pytest.mark.parametrize("suffix", [".gz", ".zip"])
def test_a_broken_download_is_named_and_a_new_one_is_read(tmp_path, suffix):
    path = pack(tmp_path, suffix)
    path.write_bytes(path.read_bytes()[:-30])
    with pytest.raises(InputError, match="E-LIDAR-21"):
        unpack(path, tmp_path / "cache")
    assert [file.read_bytes() for file in unpack(pack(tmp_path, suffix), tmp_path / "cache")] == [CONTENT]


@pytest.mark.parametrize("suffix", [".gz", ".zip"])
def test_too_many_bytes_are_refused_and_leave_no_file(tmp_path, suffix, monkeypatch):
    monkeypatch.setattr(archives, "UNPACKED_BYTES", replace(archives.UNPACKED_BYTES, most=len(CONTENT) - 1))
    with pytest.raises(InputError, match="unpack it yourself"):
        unpack(pack(tmp_path, suffix), tmp_path / "cache")
    assert not any((tmp_path / "cache" / "unpacked").iterdir())
