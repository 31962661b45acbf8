"""Packed tiles give their bytes, or an error that names the archive."""

import gzip
import zipfile
from dataclasses import replace
from types import SimpleNamespace

import pytest

from epitransfer.pipeline.core.errors import InputError
from epitransfer.pipeline.inputs.readers import archives
from epitransfer.pipeline.inputs.readers.archives import name_version, unpack
from epitransfer.pipeline.inputs.readers.lidar.tile_copies import fetch_tiles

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
def test_a_tile_is_unpacked_into_the_given_folder_alone(tmp_path, suffix):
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


def test_a_stage_keeps_no_archive_in_the_cache_and_follows_its_sidecars(tmp_path):
    work = SimpleNamespace(cache=tmp_path / "cache", scratch=tmp_path / "scratch", map=lambda *_, **__: ())
    (of_earlier_release := work.cache / "unpacked" / "0123").mkdir(parents=True)
    (of_earlier_release / "far.xyz").touch()
    (archive := tmp_path / "dtm.xyz.gz").write_bytes(gzip.compress(CONTENT))
    (crs := tmp_path / "dtm.prj").write_text("wrong")
    crs.chmod(0o444)
    (tile,) = fetch_tiles(work, [archive]).paths
    assert tile.with_suffix(".prj").read_text() == "wrong"
    assert tile.with_suffix(".prj").stat().st_mode & 0o200, "Windows cannot delete a file that is read only"
    crs.chmod(0o644)
    crs.unlink()
    (tile,) = fetch_tiles(work, [archive]).paths
    assert [file.name for file in tile.parent.iterdir()] == ["dtm.xyz"]
    assert not any(work.cache.iterdir())


def test_an_unpacked_file_has_the_version_of_its_archive(tmp_path):
    archive = pack(tmp_path, ".gz")
    (of_tie,) = unpack(archive, tmp_path / "refine")
    (of_score,) = unpack(archive, tmp_path / "score")
    archive.write_bytes(gzip.compress(CONTENT + b"more"))
    (newer,) = unpack(archive, tmp_path / "score")
    assert name_version(of_tie) == name_version(of_score) != name_version(newer)
