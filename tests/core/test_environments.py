"""Other systems, storages, workers and library versions than the usual ones."""

from __future__ import annotations

import ntpath
import os
import tomllib
from operator import neg
from pathlib import Path
from types import SimpleNamespace

import pytest
from packaging.requirements import Requirement

from epitransfer.pipeline.core.errors import MissingDependencyError, ResourceError
from epitransfer.pipeline.core.files import digests, storage
from epitransfer.pipeline.core.workers import executors
from epitransfer.pipeline.inputs.readers import files
from epitransfer.pipeline.score import baseline_models
from tests.support.servers.object_storage import storage_with

PROJECT = Path(__file__).parents[2]


def test_inputs_on_two_drives_of_windows(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    for module in (digests, files):
        monkeypatch.setattr(module, "os", SimpleNamespace(path=ntpath, sep="\\", stat=os.stat))
    monkeypatch.setattr(files, "parent", ntpath.dirname)
    photo, log = r"E:\20240601_080000\a.jpg", r"C:\logs\a.bin"
    assert digests.FileDigests(tmp_path / "cache").digest_all([photo, log])["files"] == 2
    assert files.common_root([photo, log]) == ""
    assert [files.relative_to(one, "E:\\") for one in (photo, log)] == ["20240601_080000/a.jpg", "C:/logs/a.bin"]
    assert files.stem(photo) == "a"


def test_file_names_of_macos_match_typed_names() -> None:
    assert files.ImageNames({"one": "Su\u0308d.jpg"}).find_frames("S\u00fcd.JPG") == ("one",)


def test_windows_gets_at_most_61_processes(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(executors, "sys", SimpleNamespace(platform="win32"))
    assert [executors.ProcessExecutor(jobs)._jobs for jobs in (8, 64)] == [8, 61]


@pytest.mark.large
def test_a_public_bucket_needs_no_keys(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    for name in [name for name in os.environ if name.startswith("AWS_")]:
        monkeypatch.delenv(name)
    for name in ("AWS_SHARED_CREDENTIALS_FILE", "AWS_CONFIG_FILE", "BOTO_CONFIG"):
        monkeypatch.setenv(name, str(tmp_path / "none"))
    monkeypatch.setenv("AWS_EC2_METADATA_DISABLED", "true")
    monkeypatch.setattr(storage, "_has_s3_keys", storage._has_s3_keys.__wrapped__)
    with storage_with({"photos/a.jpg": b"photo"}) as served:
        monkeypatch.setenv("AWS_ENDPOINT_URL", served.environment["AWS_ENDPOINT_URL"])
        (photo,) = files.find_images("s3://bucket/photos")
        with files.open_source(photo) as stream:
            assert stream.read() == b"photo"
        for name, value in served.environment.items():
            monkeypatch.setenv(name, value)
        assert not storage.find_filesystem(photo)[0].anon


def test_downloads_from_the_web_limit_only_the_silence() -> None:
    with storage_with({"a.laz": b"tile"}) as served:
        url = f"{served.environment['AWS_ENDPOINT_URL']}/bucket/a.laz"
        with files.open_source(url) as stream:
            assert stream.read() == b"tile"
        timeout = storage.find_filesystem(url)[0]._session.timeout
    assert (timeout.total, timeout.sock_read) == (None, 60.0)


def test_the_web_without_its_package_names_the_extra(monkeypatch: pytest.MonkeyPatch) -> None:
    with storage_with({}) as served:
        monkeypatch.setitem(executors.sys.modules, "aiohttp", None)
        with pytest.raises(MissingDependencyError, match=r"epitransfer\[http\]"):
            files.find_images(served.environment["AWS_ENDPOINT_URL"])


@pytest.mark.slow
def test_workers_with_other_code_are_refused(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    distributed = pytest.importorskip("distributed")
    with distributed.LocalCluster(n_workers=1, host="127.0.0.1", dashboard_address=None) as cluster:
        with executors.DaskExecutor(cluster.scheduler_address, tmp_path) as executor:
            assert list(executor.map(neg, [1])) == [-1]
            monkeypatch.setattr(executors, "source_digest", lambda: "other")
            with pytest.raises(ResourceError, match="another version"):
                list(executor.map(neg, [1]))
        with pytest.raises(ResourceError, match="another version"):
            executors.DaskExecutor(cluster.scheduler_address, tmp_path)


def test_a_model_in_the_hub_cache_is_named_after_its_repository(tmp_path: Path) -> None:
    folder = tmp_path / "models--Intel--zoedepth-nyu-kitti/snapshots/f364d4c7"
    folder.mkdir(parents=True)
    (folder / "config.json").write_text('{"architectures": ["ZoeDepthForDepthEstimation"]}')
    (folder / "preprocessor_config.json").write_text("{}")
    pytest.importorskip("safetensors.numpy").save_file({}, folder / "model.safetensors")
    assert baseline_models.read_model(folder, "zoedepth").name == "Intel/zoedepth-nyu-kitti"


def test_earlier_names_and_places_of_models(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setenv("EPITRANSFER_WEIGHTS", str(tmp_path))
    (tmp_path / "zoedepth-kitti").mkdir()
    (tmp_path / "zoedepth-kitti/config.json").touch()
    assert baseline_models.find_model_folder("zoedepth") == tmp_path / "zoedepth-kitti"
    assert baseline_models.find_repository("zoedepth-kitti") == "Intel/zoedepth-kitti"


def test_versions_that_are_known_to_fail_cannot_be_installed() -> None:
    failing = {
        "exifread": "3.0.0", "kornia": "0.8.2", "rosbags": "0.10.0", "laspy": "2.5.0", "torch": "2.9.1",
        "transformers": "5.3.0",
    }  # fmt: skip
    project = tomllib.loads((PROJECT / "pyproject.toml").read_text(encoding="utf-8"))["project"]
    groups = [project["dependencies"], *project["optional-dependencies"].values()]
    named = [one for group in groups for one in map(Requirement, group) if one.name in failing]
    assert {one.name for one in named} == failing.keys()
    assert [one for one in named if failing[one.name] in one.specifier] == []


def test_make_fuzz_cannot_miss_a_test() -> None:
    """Only one function reads the variable, and it fails in a test without the mark."""
    readers = [file.name for file in (PROJECT / "tests").rglob("*.py") if "EPITRANSFER_FUZZ" in file.read_text("utf-8")]
    assert sorted(readers) == ["fuzzing.py", Path(__file__).name]
    with pytest.raises(pytest.fail.Exception, match=r"mark\.fuzz"):
        vars(pytest.importorskip("tests.support.fuzzing"))["mutations_wanted"]()
