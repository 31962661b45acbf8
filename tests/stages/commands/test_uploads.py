"""Exports and datasets in a real S3 server."""

import io
import json
import multiprocessing
import os
import shutil
import signal
from functools import partial
from itertools import count

import botocore.session
import laspy
import pandas as pd
import pytest
import s3fs

from epitransfer.pipeline.core.files.output_folder import OutputFolder
from tests.support.files.parquet_damages import flip_last_byte
from tests.support.flights import copied, epitransfer, tree
from tests.support.renamed_runs import copy_as_flight
from tests.support.season_cards import STAGES, map_season, read_rows, write_flight
from tests.support.servers.minio import running_minio

pytestmark = pytest.mark.slow


@pytest.fixture
def storage(tmp_path, monkeypatch):
    with running_minio(tmp_path) as variables:
        for name, value in variables.items():
            monkeypatch.setenv(name, value)
        s3fs.S3FileSystem.clear_instance_cache()
        system = s3fs.S3FileSystem(use_listings_cache=False, skip_instance_cache=True)
        system.mkdir("maps")
        yield system
        s3fs.S3FileSystem.clear_instance_cache()


def test_an_export_replaces_only_what_it_may(storage, small_run, tmp_path):
    run = copied(small_run, tmp_path / "run")

    def export(url, *options):
        return epitransfer("export", run, "--to", f"s3://{url}", "--jobs", 1, *options, cwd=tmp_path).returncode

    assert [export("maps/a.laz"), export("maps/a.laz"), export("nowhere/a.laz")] == [0, 0, 6]
    assert len(laspy.read(io.BytesIO(storage.cat("maps/a.laz")))) == len(pd.read_parquet(run / "points"))
    assert [export("maps/a.laz", "--max-quality", 3, *more) for more in ([], ["--overwrite"])] == [2, 0]
    storage.pipe("maps/b.prj", b"mine")
    assert export("maps/b.csv", "--overwrite") == 2
    assert (storage.cat("maps/b.prj"), storage.exists("maps/b.csv")) == (b"mine", False)


def test_keys_for_one_folder_collect_and_export_a_dataset(storage, small_run, tmp_path, monkeypatch):
    only_there = {"StringLike": {"s3:prefix": "team/dataset/*"}}
    rights = [
        {"Effect": "Allow", "Action": "s3:ListBucket", "Resource": "arn:aws:s3:::maps", "Condition": only_there},
        {"Effect": "Allow", "Action": "s3:*Object", "Resource": "arn:aws:s3:::maps/team/dataset/*"},
    ]
    policy = json.dumps({"Version": "2012-10-17", "Statement": rights})
    service = botocore.session.get_session().create_client("sts", endpoint_url=os.environ["AWS_ENDPOINT_URL"])
    keys = service.assume_role(RoleArn="arn:minio:iam:::role/team", RoleSessionName="team", Policy=policy)[
        "Credentials"
    ]
    monkeypatch.setenv("AWS_ACCESS_KEY_ID", keys["AccessKeyId"])
    monkeypatch.setenv("AWS_SECRET_ACCESS_KEY", keys["SecretAccessKey"])
    monkeypatch.setenv("AWS_SESSION_TOKEN", keys["SessionToken"])

    assert epitransfer("collect", small_run, "--to", "s3://maps/team/dataset").returncode == 0
    assert epitransfer("export", "s3://maps/team/dataset", "--to", tmp_path / "cut/a.laz").returncode == 0
    assert len(laspy.read(tmp_path / "cut/a.laz")) == len(pd.read_parquet(small_run / "points"))
    assert [file.name for file in (tmp_path / "cut").iterdir()] == ["a.laz"]
    assert "refuses access" in epitransfer("collect", small_run, "--to", "s3://maps/others").stderr


def test_damage_in_a_bucket_is_mended_and_a_whole_flight_is_not_downloaded(storage, small_run, tmp_path, monkeypatch):
    def refuse(*_):
        pytest.fail("the points were read")

    collect = partial(epitransfer, "collect", small_run, "--to", "s3://maps/dataset")
    assert collect().returncode == 0
    with monkeypatch.context() as patch:
        patch.setattr(OutputFolder, "fetch", refuse)
        patch.setattr("epitransfer.pipeline.core.files.output_folder.digest_file", refuse)
        assert "up to date" in collect().stdout
    (file,) = storage.find("maps/dataset/points")
    whole = storage.cat(file)
    storage.pipe(file, flip_last_byte(whole, "z"))
    done = epitransfer("export", "s3://maps/dataset", "--to", tmp_path / "a.laz")
    assert (done.returncode, f"s3://{file}" in done.stderr) == (3, True)
    assert ("replaced" in collect().stdout, storage.cat(file)) == (True, whole)


def test_a_workflow_renews_its_own_uploads(storage, small_run, tmp_path):
    run = copied(small_run, tmp_path / "run")

    def export(options=""):
        settings = "--set", "export.folder=s3://maps/a b", "--set", f'export.files=[{{to="p.laz"{options}}}]'
        return epitransfer("run", "--out", run, "--jobs", 1, *settings).returncode

    assert [export(), epitransfer("status", run, "--check").returncode] == [0, 0]
    storage.rm("maps/a b/p.laz")
    assert [epitransfer("status", run, "--check").returncode, export(), export(",max_quality=3")] == [9, 0, 0]
    assert storage.cat("maps/a b/p.laz") == (run / "exports/p.laz").read_bytes()
    storage.pipe("maps/a b/p.laz", b"mine")
    assert (export(), storage.cat("maps/a b/p.laz")) == (2, b"mine")


def test_a_copy_of_a_run_replaces_no_upload_and_earlier_ones_are_named(storage, small_run, tmp_path):
    def export(run, folder, *more):
        settings = "--set", f"export.folder={folder}", "--set", 'export.files=[{to="p.ply"}]'
        return epitransfer("run", "--out", run, "--jobs", 1, *settings, *more)

    run, other_map = copied(small_run, tmp_path / "run"), ("--set", "fuse.voxel_m=2")
    assert export(run, "s3://maps/a").returncode == 0
    uploaded = storage.cat("maps/a/p.ply")
    trial = shutil.copytree(run, tmp_path / "trial")
    refused = export(trial, "s3://maps/a", *other_map)
    assert refused.returncode == 2
    assert "--set export.folder=" in refused.stderr
    assert tree(trial / "points") == tree(run / "points")

    moved = run.rename(tmp_path / "moved")
    assert "earlier map" not in export(moved, "s3://maps/b").stderr
    assert storage.cat("maps/b/p.ply") == uploaded
    done = export(moved, "s3://maps/b", *other_map)
    assert "in [export] again: s3://maps/a/p.ply\n" in done.stderr
    assert storage.cat("maps/a/p.ply") == uploaded != storage.cat("maps/b/p.ply")


def _collect_until_killed(words, requests):
    """Dies before it sends this number of requests that write."""
    call, sent = s3fs.S3FileSystem._call_s3, count(1)

    async def counted(self, method, *arguments, **named):
        if not method.startswith(("get", "head", "list")) and next(sent) == requests:
            os.kill(os.getpid(), signal.SIGKILL)
        return await call(self, method, *arguments, **named)

    s3fs.S3FileSystem._call_s3 = counted
    epitransfer(*words)


def test_a_killed_upload_leaves_whole_flights(storage, small_run, tmp_path):
    old = copy_as_flight(small_run, tmp_path / "old", "a b")
    new = copy_as_flight(small_run, tmp_path / "new", "a b", "fuse.voxel_m=5")
    sizes = [len(pd.read_parquet(run / "points")) for run in (old, new)]
    for requests in range(1, 4):
        url = f"s3://maps/{requests}"
        assert epitransfer("collect", old, "--to", url).returncode == 0
        words = "collect", new, "--to", url
        process = multiprocessing.get_context("spawn").Process(target=_collect_until_killed, args=(words, requests))
        process.start()
        process.join()
        assert process.exitcode == -signal.SIGKILL
        assert len(pd.read_parquet(f"maps/{requests}/points", filesystem=storage)) == sizes[requests > 1]
        assert epitransfer(*words).returncode == 0
        assert list(pd.read_parquet(f"maps/{requests}/flights.parquet", filesystem=storage).points) == sizes[1:]
        assert f'"pc:count": {sizes[1]}'.encode() in storage.cat(f"maps/{requests}/items/a~20b.json")


@pytest.mark.parametrize(("place", "beside"), [("maps/all", "maps/all"), ("maps", "maps/dataset")])
def test_a_flight_of_a_season_moves_between_the_datasets_of_a_bucket(storage, small_flight, tmp_path, place, beside):
    season = tmp_path / "season"
    for name, month in (("may", 5), ("june", 6)):
        write_flight(season / "cards" / name, small_flight / "photos", month=month, count=3)
    (season / "season.toml").write_text(STAGES)
    for with_datum, of_june in (("may", f"{beside}-32617-takeoff"), ("june", place)):
        (season / f"cards/{with_datum}.toml").write_text('[ingest]\nheight_datum = "ellipsoidal"')
        done = map_season(season, "--dataset", f"s3://{place}")
        assert done.returncode == 0, done.stderr
        assert [row["dataset"] for row in read_rows(season).values()] == [f"s3://{of_june}", f"s3://{place}"]
        assert sum(name.endswith("/points.parquet") for name in storage.find("maps")) == 2
