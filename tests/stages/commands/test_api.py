"""The Python package gives what the commands give, and leaves its caller alone."""

import json
import logging
import os
from concurrent.futures import ThreadPoolExecutor
from dataclasses import asdict
from functools import partial
from pathlib import Path
from unittest.mock import ANY

import numpy as np
import psutil
import pyarrow.parquet as pq
import pytest
import rasterio
import shapely

import epitransfer
from epitransfer.stages.commands.child_process import call_in_child
from tests.support import flights
from tests.support.scenes.volume_scenes import areas


@pytest.mark.slow
def test_a_run_in_a_thread_is_silent_and_has_the_bytes_of_the_command(
    small_run: Path, tmp_path: Path, capfd, caplog, monkeypatch
) -> None:
    out = flights.copied(small_run, tmp_path / "run")
    (out / "poses.parquet").unlink()
    monkeypatch.setenv("OPENBLAS_NUM_THREADS", "4")
    with caplog.at_level(logging.INFO, "epitransfer"), ThreadPoolExecutor() as thread:
        run = thread.submit(epitransfer.run, out=out, last="fuse", jobs=2).result()
    assert flights.outputs(run.folder) == flights.outputs(small_run)
    assert capfd.readouterr() == ("", "")
    assert "up to date" in caplog.text
    assert os.environ["OPENBLAS_NUM_THREADS"] == "4"


def test_points_by_box_and_quality(small_run: Path) -> None:
    run = epitransfer.open_run(str(small_run))
    x, y, quality = (np.array(one) for one in pq.read_table(small_run / "points", columns=["x", "y", "quality"]))
    box = (x.min(), np.median(y), np.median(x), y.max())
    wanted = x[(x <= box[2]) & (y >= box[1]) & (quality <= 2)]
    assert len(wanted)
    assert sorted(run.points(box, 2)["x"].to_pylist()) == sorted(wanted)
    assert len(run.table("points")) == len(x)
    assert run.points(bbox=(0, 0, 1, 1)).shape == (0, run.points().num_columns)


@pytest.mark.costly
def test_results_are_those_of_the_commands(small_run: Path, tmp_path: Path) -> None:
    run = epitransfer.open_run(small_run)
    assert run.accuracy == json.loads(flights.epitransfer("status", small_run, "--json").stdout)["accuracy"]
    middle = shapely.Point(flights.middle_of(small_run))
    area = areas(tmp_path / "a.geojson", list(middle.buffer(8.0).exterior.coords))
    printed = json.loads(flights.epitransfer("volume", small_run, "--area", area, "--json").stdout)
    assert [asdict(one) for one in run.volumes(area)] == [one | {"outline_wkt": ANY} for one in printed["areas"]]
    assert run.compare(run, tmp_path / "changes")["changed_m2"] == 0.0


@pytest.mark.costly
def test_only_results_that_are_out_of_date_warn(small_run: Path, tmp_path: Path, recwarn) -> None:
    out = flights.copied(small_run, tmp_path / "run")
    run = epitransfer.run(out=out, last="pair", settings={"depth.max_range_m": np.float32(60)})
    assert len(run.table("poses")) == 6
    assert not [one for one in recwarn if one.category is epitransfer.StaleResultWarning]
    assert run.status()["depth"] == "stale"
    with pytest.raises(epitransfer.OutOfDateError, match=r"depth\.max_range_m"):
        run.points()
    with pytest.warns(UserWarning, match="out of date") as caught:
        run.points(strict=False)
    assert [one.category for one in caught] == [epitransfer.StaleResultWarning, epitransfer.VerdictWarning]
    assert {one.filename for one in caught} == {__file__}
    flights.change_manifest(out, lambda manifest: manifest["workflow"].pop("fuse"))
    with pytest.warns(epitransfer.StaleResultWarning, match="epitransfer fuse"):
        run.table("observations")


@pytest.mark.slow
def test_errors_are_ours(small_run: Path, tmp_path: Path) -> None:
    run, start = epitransfer.open_run(small_run), partial(epitransfer.run, photos=tmp_path, out=tmp_path / "run")
    for call, text in (
        (partial(epitransfer.open_run, tmp_path), "not a run folder"),
        (partial(start, settings={"match.spacing": 10}), "did you mean spacing_px"),
        (partial(start, settings={"spacing_px": 10}), "section.key"),
        (partial(start, jobs=0), "jobs"),
        (partial(run.table, "photos"), "frames"),
        (partial(run.points, (1, 1, 0, 0)), "bbox"),
    ):
        with pytest.raises(epitransfer.UsageError, match=text):
            call()
    assert not list(tmp_path.iterdir())
    with pytest.raises(epitransfer.InputError, match="no dense points"):
        run.points(dense=True)
    with pytest.raises(epitransfer.ResourceError, match="exit code 9"):
        call_in_child(partial(exec, "import os; os._exit(9)"), print)


def test_an_interrupt_ends_the_work() -> None:
    def interrupt(line: str) -> None:
        raise KeyboardInterrupt(line)

    with pytest.raises(KeyboardInterrupt) as caught:
        call_in_child(partial(exec, "import os, time; print(os.getpid(), flush=True); time.sleep(600)"), interrupt)
    assert not psutil.pid_exists(int(str(caught.value)))


@pytest.mark.slow
def test_arguments_of_other_types_work_or_are_named(small_run: Path, tmp_path: Path) -> None:
    run = epitransfer.open_run(small_run)
    with rasterio.open(run.export(tmp_path / "a.tif", crs=32618, cell="0.5", jobs=np.int64(1))) as file:
        assert file.res == (0.5, 0.5)
        assert "18N" in file.crs.to_wkt()
    for name, value in {"cell": "fine", "crs": [1], "max_quality": 1.5, "product": 3, "interval": {}}.items():
        with pytest.raises(epitransfer.UsageError, match=f"invalid {name}"):
            run.export(tmp_path / "b.tif", **{name: value})
    for call in (partial(run.export, None), partial(run.points, 5), partial(run.points, "abcd")):
        with pytest.raises(epitransfer.UsageError):
            call()
