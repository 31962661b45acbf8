"""Photos, logs, tiles and control points in object storage that sometimes fails: the same result, each photo once."""

from __future__ import annotations

import re
import subprocess
from collections.abc import Iterator
from pathlib import Path

import pytest
import s3fs

from epitransfer.pipeline.core.files.tables import read_table
from tests.support import flights
from tests.support.flights import epitransfer_process, outputs
from tests.support.servers.object_storage import Storage, storage_with

FOLDER = "flights/June 1+2"


@pytest.fixture
def storage(small_flight: Path, monkeypatch: pytest.MonkeyPatch) -> Iterator[Storage]:
    """The small flight in a bucket; one of 20 requests fails."""
    files = {f"{FOLDER}/{path.relative_to(small_flight)}": path.read_bytes() for path in small_flight.rglob("*.*")}
    with storage_with(files, fail_every=20) as served:
        for name, value in served.environment.items():
            monkeypatch.setenv(name, value)
        # The pauses between more attempts of the driver take seconds.
        monkeypatch.setenv("AWS_MAX_ATTEMPTS", "2")
        yield served


def epitransfer(*arguments: object) -> subprocess.CompletedProcess[str]:
    """Runs a command that knows neither the address nor the listings of an earlier one."""
    s3fs.S3FileSystem.clear_instance_cache()
    try:
        return flights.epitransfer(*arguments)
    finally:
        s3fs.S3FileSystem.clear_instance_cache()


def remote_workflow(flight: Path, name: str, place: Path) -> Path:
    """A workflow of the example with URLs instead of paths."""
    text = (flight / name).read_text(encoding="utf-8")
    keys = "photos|logs|camera|lidar|control_points"
    place.write_text(re.sub(rf'^({keys}) = "', rf'\1 = "s3://bucket/{FOLDER}/', text, flags=re.MULTILINE))
    return place


@pytest.mark.slow
def test_a_flight_in_a_bucket_gives_the_same_bytes(
    storage: Storage, small_flight: Path, small_run: Path, tmp_path: Path
) -> None:
    workflow, run = remote_workflow(small_flight, "workflow.toml", tmp_path / "workflow.toml"), tmp_path / "run"
    done = epitransfer_process("run", workflow, "--out", run, "--jobs", 2)
    assert done.returncode == 0, done.stderr
    assert storage.failed > 0
    assert outputs(run) == outputs(small_run)
    photos = {name: count for name, count in storage.fetched.items() if name.endswith((".JPG", ".laz"))}
    assert len(photos) > 6
    assert set(photos.values()) == {1}
    # Nothing is fetched to find out that all is up to date, also after the run folder has moved.
    sent, moved = storage.sent_bytes, tmp_path / "moved"
    run.rename(moved)
    again = epitransfer("run", "--out", moved)
    assert again.stderr.count("up to date") == 8, again.stderr
    assert storage.sent_bytes - sent < 0.05 * sent
    # The photos are still found there, and without the copies in the storage.
    assert epitransfer("match", moved, "--set", "match.spacing_px=30").returncode == 0
    (moved / ".epitransfer/cache/sources").rename(tmp_path / "sources")
    assert epitransfer("match", moved, "--set", "match.spacing_px=31").returncode == 0
    (tmp_path / "sources").rename(moved / ".epitransfer/cache/sources")
    # Another photo under the same name is a change, and only this one is fetched.
    changed, other = (f"{FOLDER}/photos/DJI_000{number}.JPG" for number in (1, 2))
    storage.files[changed] = storage.files[other]
    storage.fetched.clear()
    assert "stale" in epitransfer("status", moved).stdout
    assert epitransfer("ingest", moved).returncode == 0
    assert [name for name in storage.fetched if name.endswith(".JPG")] == [changed]


@pytest.mark.slow
def test_storage_that_is_away(
    storage: Storage, closed_port: int, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    photos, run = f"s3://bucket/{FOLDER}/photos", tmp_path / "run"
    assert epitransfer("run", "--photos", photos, "--out", run, "--to", "pair").returncode == 0
    monkeypatch.setenv("AWS_ENDPOINT_URL", f"http://127.0.0.1:{closed_port}")
    again = epitransfer("run", "--out", run, "--to", "pair")
    assert again.stderr.count("up to date") == 2, again.stderr
    refused = epitransfer("run", "--photos", photos, "--out", tmp_path / "other")
    assert refused.returncode == 6
    assert "E-FILE-05" in refused.stderr


@pytest.mark.slow
def test_a_log_in_a_bucket(storage: Storage, small_flight: Path, tmp_path: Path) -> None:
    workflow = remote_workflow(small_flight, "workflow_bin.toml", tmp_path / "workflow.toml")
    done = epitransfer("run", workflow, "--out", tmp_path / "run", "--to", "ingest", "--jobs", 1)
    assert done.returncode == 0, done.stderr
    assert all(read_table(tmp_path / "run/frames.parquet", "frames").column("usable").to_pylist())


def test_a_folder_that_is_not_in_the_bucket(storage: Storage, tmp_path: Path) -> None:
    missing = epitransfer("run", "--photos", "s3://bucket/nowhere", "--out", tmp_path / "run")
    assert missing.returncode == 3
    assert "s3://bucket/nowhere" in missing.stderr


@pytest.mark.slow
def test_storage_that_breaks_off_while_a_log_is_read(storage: Storage, small_flight: Path, tmp_path: Path) -> None:
    workflow = remote_workflow(small_flight, "workflow_bin.toml", tmp_path / "workflow.toml")
    storage.breaks_off = ".BIN"
    done = epitransfer("run", workflow, "--out", tmp_path / "run", "--to", "ingest", "--jobs", 1)
    assert done.returncode == 6, done.stderr
    assert "E-FILE-05" in done.stderr
    assert ".BIN" in done.stderr
