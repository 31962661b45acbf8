"""A dataset delivers no flight that is damaged or has become unfit, and `collect` and `season` bring it back."""

import hashlib
import json
import re
import shlex
import shutil

import pandas as pd
import pyarrow.parquet as pq
import pytest

from tests.support.files.parquet_damages import flip_last_byte, has_checksums
from tests.support.flights import copied, epitransfer, tree
from tests.support.renamed_runs import copy_as_flight
from tests.support.season_cards import STAGES, list_control_rows, list_held, map_season, write_flight

pytestmark = pytest.mark.costly
POINTS = "points/a/points.parquet"
FIRST_COLUMN = {POINTS: "z", "flights.parquet": "points", "photos.parquet": "z"}
DAMAGES = {
    "page": flip_last_byte,
    "end": lambda content, _: content[: len(content) // 2],
    "footer": lambda content, _: content.replace(b'"primary_column"', bytes(16)),
}


@pytest.fixture(scope="module")
def built(small_run, build_once):
    def build(folder):
        for name in "ab":
            copy_as_flight(small_run, folder / name, name)
        succeed("collect a b --to dataset", folder)

    return build_once("two-flights", build)


@pytest.fixture
def dataset(built, tmp_path):
    return shutil.copytree(built / "dataset", tmp_path / "dataset")


def succeed(words, folder):
    done = epitransfer(*shlex.split(words), cwd=folder)
    assert done.returncode == 0, done.stderr
    return done


def read_flights(dataset):
    return {row["flight_id"]: row for row in pq.read_table(dataset / "flights.parquet").to_pylist()}


def damage(dataset, name, kind):
    (dataset / name).write_bytes(DAMAGES[kind]((dataset / name).read_bytes(), FIRST_COLUMN[name]))


@pytest.mark.parametrize("kind", DAMAGES)
@pytest.mark.parametrize("name", FIRST_COLUMN)
def test_collect_mends_each_file(built, dataset, name, kind):
    damage(dataset, name, kind)
    done = succeed(f"collect {built}/a {built}/b --to dataset", dataset.parent)
    assert ("a: replaced" in done.stdout, "damaged" in done.stderr) == (True, True)
    assert tree(dataset) == tree(built / "dataset")
    assert succeed(f"collect {built}/a {built}/b --to dataset", dataset.parent).stdout.count("up to date") == 2


def test_the_table_has_the_digest_of_each_file(dataset):
    assert read_flights(dataset)["a"]["checksum"] == hashlib.sha256((dataset / POINTS).read_bytes()).hexdigest()


def test_damaged_photos_cost_no_other_flight_its_rows(built, dataset):
    damage(dataset, "photos.parquet", "page")
    assert "photos of a," in succeed(f"collect {built}/b --to dataset", dataset.parent).stderr
    assert set(pd.read_parquet(dataset / "photos.parquet").flight_id) == {"b"}


def test_a_flight_of_an_earlier_release_gets_checksums_from_its_run(built, dataset):
    pq.write_table(pq.ParquetFile(dataset / POINTS, arrow_extensions_enabled=False).read(), dataset / POINTS)
    table = pq.ParquetFile(dataset / "flights.parquet", arrow_extensions_enabled=False).read()
    table = table.drop_columns(["checksum", "takeoff_altitude_m"])
    earlier = table.replace_schema_metadata(table.schema.metadata | {b"epitransfer:version": b"6"})
    pq.write_table(earlier, dataset / "flights.parquet")
    succeed("export dataset --to cut.laz", dataset.parent)
    assert "a: replaced" in succeed(f"collect {built}/a --to dataset", dataset.parent).stdout
    assert all(map(has_checksums, dataset.rglob("*.parquet")))


def test_a_flight_that_fails_accept_is_withheld_until_it_is_fit_again(built, dataset, tmp_path):
    run = copied(built / "a", tmp_path / "run")
    assert epitransfer("run", "--out", run, "--to", "score", "--set", "accept.within_m=1e-4").returncode == 8
    for _ in range(2):
        done = epitransfer("collect", run, "--to", dataset)
        assert (done.returncode, "E-ACCEPT-01" in done.stderr) == (8, True)
    assert tree(dataset / "points") == tree(built / "dataset/points")
    # The mark outlasts the table.
    (dataset / "flights.parquet").unlink()
    assert epitransfer("export", dataset, "--to", tmp_path / "cut.csv").returncode == 8
    succeed(f"collect {built}/b --to dataset", tmp_path)
    marks = {name: (row["accepted"], bool(row["caution"])) for name, row in read_flights(dataset).items()}
    assert marks == {"a": (False, True), "b": (None, False)}

    succeed("export dataset --to other.csv --flight b", tmp_path)
    succeed("export dataset --to cut.csv --no-strict", tmp_path)
    assert json.loads((tmp_path / "cut.verdict.json").read_text())["accepted"] is False
    succeed(f"collect {built}/a --to dataset", tmp_path)
    assert tree(dataset) == tree(built / "dataset")


@pytest.mark.slow
def test_a_season_withholds_only_its_unfit_flight_and_mends_damage(small_flight, tmp_path):
    def map_and_mark():
        code = map_season(tmp_path).returncode
        catalogue = pq.read_table(tmp_path / "flights.parquet").to_pylist()
        marked = [
            {row["name"]: row["verdict"] for row in rows if row["caution"]} for rows in (list_held(tmp_path), catalogue)
        ]
        assert marked[0] == marked[1]
        return code, marked[0]

    for name, month in (("may", 5), ("june", 6)):
        write_flight(tmp_path / "cards" / name, small_flight / "photos", month=month, count=5)
    (tmp_path / "season.toml").write_text(STAGES.replace("[ingest]", '[ingest]\nheight_datum = "navd88"\ngeoid = -33'))
    assert map_and_mark() == (0, {})
    whole = tree(tmp_path / "dataset")

    # With one photo more, the flight has another id.
    write_flight(tmp_path / "cards/may", small_flight / "photos", month=5, count=6)
    added = max((tmp_path / "cards/may").iterdir())
    rows = [row.replace("gcp", "CHK-").split(maxsplit=1) for row in list_control_rows(small_flight)]
    far_off = [f"{float(x) + 60.0} {' '.join(rest.split())}" for x, rest in rows]
    (tmp_path / "cards/may/gcp_list.txt").write_text("\n".join(["EPSG:32617+5703", *far_off, ""]))
    assert map_and_mark() == (8, {"may": "unusable"})
    assert epitransfer("export", "dataset", "--to", "cut.laz", cwd=tmp_path).returncode == 8

    for file in (added, tmp_path / "cards/may/gcp_list.txt"):
        file.unlink()
    for file in (tmp_path / "dataset").glob("points/202406*/*"):
        file.write_bytes(flip_last_byte(file.read_bytes(), "z"))
    assert map_and_mark() == (0, {})
    assert tree(tmp_path / "dataset") == whole


@pytest.mark.parametrize("suffix", ["csv", "laz", "copc.laz", "ply", "gpkg", "parquet"])
def test_a_damaged_page_is_not_delivered(dataset, tmp_path, suffix):
    damage(dataset, POINTS, "page")
    done = epitransfer("export", dataset, "--to", tmp_path / f"cut.{suffix}")
    assert (done.returncode, "E-EXPORT-64" in done.stderr, [*tmp_path.iterdir()]) == (3, True, [dataset])


@pytest.mark.parametrize("kind", DAMAGES)
@pytest.mark.parametrize("name", [POINTS, "flights.parquet"])
def test_the_hints_on_a_damaged_file_deliver(built, dataset, tmp_path, name, kind):
    damage(dataset, name, kind)
    done = epitransfer("export", "dataset", "--to", "cut.parquet", cwd=tmp_path)
    assert (done.returncode, name in done.stderr) == (3, True)
    if name == POINTS:
        succeed("export dataset --to other.csv --flight b", tmp_path)
    succeed(re.search(r"collect RUN --to [^,;]+", done.stderr)[0].replace("RUN", f"{built}/a"), tmp_path)
    succeed("export dataset --to cut.parquet", tmp_path)
    assert pd.read_parquet(tmp_path / "cut.parquet").z.equals(pd.read_parquet(built / "dataset/points").z)
