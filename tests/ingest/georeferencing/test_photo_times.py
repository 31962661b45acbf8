"""The times in `frames` are the true ones, whether or not the log has the attitude of the camera."""

from __future__ import annotations

import csv
from collections.abc import Sequence
from dataclasses import replace
from datetime import datetime
from pathlib import Path

import numpy as np
import pyarrow.parquet as pq
import pytest

from epitransfer.pipeline.ingest.georeferencing.ingest_tables import IngestTables
from epitransfer.pipeline.ingest.georeferencing.located_photos import admit_without_attitude
from epitransfer.pipeline.ingest.georeferencing.log_streams import Mount
from epitransfer.pipeline.ingest.georeferencing.photo_poses import GeoreferencedPhotos, LogStamp
from epitransfer.pipeline.inputs.readers.flight_log import FlightLog
from tests.support.flights import epitransfer
from tests.support.real_data import optional
from tests.support.scenes.logged_strip import BEGIN, DOWN, attitudes, log, ns, photos, placed, shots
from tests.support.shortcuts import build_tables

SLOW_S = 37.0


def tables(found: GeoreferencedPhotos) -> IngestTables:
    return build_tables(
        admit_without_attitude(found.records), [], root="", height_datum="auto", geoid=0.0,
        clock_offset_s=found.clock_offset_s or 0.0, log_clocks=found.clocks,
    )  # fmt: skip


def seconds(found: GeoreferencedPhotos) -> list[float]:
    return [(time - BEGIN).total_seconds() for time in tables(found).frames["time"].to_pylist()]


def gimbal_log(*, utc: bool = True) -> FlightLog:
    return replace(log(utc=utc, attitudes=(attitudes("gimbal", pitch_deg=-60.0),)), location="gimbal.tlog")


@pytest.mark.costly
@pytest.mark.parametrize("stated_s", [None, SLOW_S + 0.4])
@pytest.mark.parametrize(
    ("logs", "mount"),
    [([log()], DOWN), ([log()], Mount()), ([log(attitudes=())], DOWN), ([log(), log()], Mount())],
    ids=["with attitude", "no mount", "only positions", "two logs"],
)
def test_photos_have_the_times_of_their_events(logs: Sequence[FlightLog], mount: Mount, stated_s: float | None) -> None:
    found = placed(photos(shots(), SLOW_S), *logs, mount=mount, clock_offset_s=stated_s)
    assert seconds(found) == pytest.approx(shots(), abs=1e-5)
    assert set(tables(found).frames["time_source"].to_pylist()) == {"log event"}
    # No row says that the camera's own time is used.
    assert tables(found).clocks["offset_s"].to_pylist() == pytest.approx([SLOW_S] * len(found.clocks), abs=0.01)


@pytest.mark.parametrize("mount", [DOWN, Mount()])
@pytest.mark.parametrize("source", [log(exposures=()), log(utc=False)], ids=["no events", "no UTC"])
def test_the_offset_of_the_user_is_added_once(source: FlightLog, mount: Mount) -> None:
    found = placed(photos(shots(), SLOW_S), source, mount=mount, clock_offset_s=SLOW_S)
    assert seconds(found) == pytest.approx(shots(), abs=1e-3)


@pytest.mark.costly
@pytest.mark.parametrize(
    ("first_utc", "second_utc", "stated_s"), [(True, True, SLOW_S), (True, False, SLOW_S), (False, True, None)]
)
def test_a_second_log_gives_the_attitude(first_utc: bool, second_utc: bool, stated_s: float | None) -> None:
    logs = log(utc=first_utc), gimbal_log(utc=second_utc)
    found = placed(photos(shots(), SLOW_S), *logs, mount=Mount(), clock_offset_s=stated_s)
    assert "gimbal.tlog" in found.used
    assert tables(found).frames["pitch_deg"].to_pylist() == pytest.approx([-60.0] * 20)
    assert seconds(found) == pytest.approx(shots(), abs=1e-5)
    assert set(tables(found).frames["time_source"].to_pylist()) == {"log event"}


def test_images_of_a_log_without_attitudes_keep_its_times_and_may_take_those_of_another() -> None:
    images = photos(shots(), time_source="header stamp")
    stamps = {one.location: LogStamp(0, int(at_ns)) for one, at_ns in zip(images, ns(shots()), strict=True)}
    own = log(attitudes=(), exposures=())
    alone = placed(images, own, mount=Mount(), stamps=stamps, clock_offset_s=SLOW_S)
    assert seconds(alone) == pytest.approx(shots(), abs=1e-5)
    both = placed(images, own, gimbal_log(), mount=Mount(), stamps=stamps)
    assert tables(both).frames["pitch_deg"].to_pylist() == pytest.approx([-60.0] * 20)
    assert seconds(both) == pytest.approx(shots(), abs=1e-5)


@pytest.mark.real
def test_the_points_of_an_ardupilot_flight_without_a_mount_have_the_true_times(shared: Path, tmp_path: Path) -> None:
    case = optional(shared / "cases/flights/ardupilot_time_without_mount")
    inputs = "--photos", case / "photos", "--logs", case / "flight.BIN", "--camera", case / "camera.yaml"
    done = epitransfer("run", *inputs, "--out", tmp_path / "run", "--jobs", "1", "--to", "fuse")
    assert done.returncode == 0, done.stderr
    rows = csv.DictReader((case / "truth.csv").read_text().splitlines())
    true_s = np.array([datetime.fromisoformat(row["time_utc"]).timestamp() for row in rows])
    frames_s, points_s = (
        pq.read_table(tmp_path / "run" / name)["time"].cast("int64").to_numpy() / 1e9
        for name in ("frames.parquet", "points")
    )
    assert frames_s == pytest.approx(true_s, abs=0.5, rel=0.0)
    assert (points_s.min(), points_s.max()) == pytest.approx((true_s[0], true_s[-1]), abs=5.0, rel=0.0)
