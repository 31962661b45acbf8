"""Cards of any day and of two sites, from the photos of one small flight; and what a season has made of them."""

import csv
import struct
import subprocess
import sys
import time
from contextlib import suppress

import psutil
import pyarrow.parquet as pq
import pytest

from tests.support.flights import PROGRAM, epitransfer_process

STAGES = "[ingest]\n[pair]\n[match]\n[refine]\n[depth]\n[fuse]\n"
# By the degrees west of each site, its UTM zone. Their coordinates in these zones are the same.
ZONES = {78: 32617, 18: 32627}
on_linux = pytest.mark.skipif(sys.platform != "linux", reason="signals, and processes that start as copies")


def write_flight(folder, photos, *, month=6, day=1, west_deg=78, count=4, first=0):
    """The names of the files are the same for each flight that begins with the same photo."""
    folder.mkdir(parents=True, exist_ok=True)
    for photo in sorted(photos.iterdir())[first : first + count]:
        content = photo.read_bytes().replace(b"2024:06:01", b"2024:%02d:%02d" % (month, day))
        content = content.replace(b'Longitude="-78.', b'Longitude="-%d.' % west_deg)
        for order in "<>":
            content = content.replace(
                struct.pack(f"{order}4I", 78, 1, 18, 1), struct.pack(f"{order}4I", west_deg, 1, 18, 1)
            )
            content = content.replace(
                struct.pack(f"{order}4I", 78, 1, 17, 1), struct.pack(f"{order}4I", west_deg, 1, 17, 1)
            )
        (folder / photo.name).write_bytes(content)


def list_control_rows(flight, folder=""):
    """Those of the small flight, for its photos in a folder."""
    rows = (flight / "gcp_list.txt").read_text("utf-8").splitlines()[1:]
    return [row.replace("DJI_", f"{folder}DJI_") for row in rows]


def map_season(folder, *more):
    return epitransfer_process("season", folder, "--no-sites", "--jobs", 2, *more, timeout_s=600.0)


def read_rows(folder):
    with (folder / "flights.csv").open(encoding="utf-8") as table:
        return {row["flight"]: row for row in csv.DictReader(table)}


def list_held(folder):
    """The rows of all datasets, each with the name of its `dataset`."""
    tables = sorted(folder.glob("dataset*/flights.parquet"))
    return [
        row | {"dataset": table.parent.name} for table in tables for row in pq.ParquetFile(table).read().to_pylist()
    ]


def kill_during_a_call(folder, whom, rng):
    """Whatever runs shortly after the first flight has begun."""
    logs_before = sum(log.stat().st_size for log in folder.glob("runs/.season/*.log"))
    words = [*PROGRAM, "season", folder, "--no-sites", "--jobs", "2"]
    with subprocess.Popen(words, stdout=subprocess.DEVNULL, stderr=subprocess.DEVNULL) as call:
        while (
            call.poll() is None and sum(log.stat().st_size for log in folder.glob("runs/.season/*.log")) == logs_before
        ):
            time.sleep(0.02)
        time.sleep(rng.uniform(0.0, 2.0))
        family = []
        with suppress(psutil.Error, IndexError):
            command = psutil.Process(call.pid)
            family = command.children(recursive=True)
            workers = [one for one in family if one.ppid() != call.pid]
            rng.choice({"command": [command], "flight": command.children(), "worker": workers or family}[whom]).kill()
    _, alive = psutil.wait_procs(family, timeout=20.0)
    assert [one for one in alive if one.status() != psutil.STATUS_ZOMBIE] == []
