"""A flight many times side by side: seconds per stage and pair, and memory of the main process and workers.

usage: python -m benchmarks.speed.many_photos FLIGHT FOLDER PHOTOS [PHOTOS ...]

FLIGHT is a folder that `epitransfer example` made. The copies of a photo have their own position, time and bytes. Reads
/proc, so it needs Linux.
"""

from __future__ import annotations

import json
import re
import subprocess
import sys
import threading
import time
from datetime import datetime, timedelta
from pathlib import Path

import numpy as np

BLOCK_M, METRES_PER_DEGREE = 250.0, 111_320.0
STAGES = ("ingest", "pair", "match", "refine", "depth", "fuse")
_GPS_TAG = 0x8825
TIME = "%Y:%m:%d %H:%M:%S"


def copy_photo(data: bytes, block: int, side: int) -> bytes:
    """A photo with the position and time of another block; the tags keep their length."""
    row, column = divmod(block, side)
    # EXIF has the position too. Without the tag that points to it, XMP counts.
    start = data.index(b"Exif\0\0") + 6
    tag = _GPS_TAG.to_bytes(2, "little" if data[start : start + 2] == b"II" else "big")
    at = data.index(tag, start)
    data = data[:at] + b"\xff\xff" + data[at + 2 :]

    def moved(tag: bytes, metres: float) -> None:
        nonlocal data
        before, text, after = re.split(rb'(?<=drone-dji:%s=")([-+0-9.]+)' % tag, data, maxsplit=1)
        value = f"{float(text) + metres / METRES_PER_DEGREE:+.10f}".encode()
        data = before + value[: len(text)].ljust(len(text), b"0") + after

    moved(b"GpsLatitude", row * BLOCK_M)
    moved(b"GpsLongitude", column * BLOCK_M)
    for text in set(re.findall(rb"20\d\d:\d\d:\d\d \d\d:\d\d:\d\d", data)):
        later = datetime.strptime(text.decode(), TIME) + timedelta(minutes=2 * block)  # noqa: DTZ007 - tags have none
        data = data.replace(text, later.strftime(TIME).encode())
    return data


def write_flight(flight: Path, folder: Path, photos: int) -> Path:
    """Copies of a flight's photos, and their workflow."""
    originals = sorted((flight / "photos").iterdir())
    blocks = photos // len(originals)
    side = int(np.ceil(np.sqrt(blocks)))
    (folder / "photos").mkdir(parents=True, exist_ok=True)
    for block in range(blocks):
        for original in originals:
            copy = folder / "photos" / f"{block:04d}_{original.name}"
            if not copy.exists():
                copy.write_bytes(copy_photo(original.read_bytes(), block, side))
    text = (flight / "workflow.toml").read_text(encoding="utf-8")
    text = re.sub("methods = .*", 'methods = ["epitransfer"]', text.split("[score]")[0])
    (folder / "workflow.toml").write_text(text, encoding="utf-8")
    return folder / "workflow.toml"


def memory_mib(root: int) -> tuple[float, float]:
    """Memory of a process that no other shares, and the largest one of its descendants."""
    parents = {}
    for status in Path("/proc").glob("[0-9]*/stat"):
        try:
            text = status.read_text(encoding="utf-8")
        except OSError:
            continue
        parents[int(status.parent.name)] = int(text.rpartition(")")[2].split()[1])

    def descends(process: int) -> bool:
        while process in parents and process != root:
            process = parents[process]
        return process == root

    def own(process: int) -> float:
        try:
            lines = Path(f"/proc/{process}/smaps_rollup").read_text(encoding="utf-8").splitlines()
        except OSError:
            return 0.0
        return sum(int(line.split()[1]) for line in lines if line.startswith("Pss:")) / 1024.0

    return own(root), max((own(p) for p in parents if p != root and descends(p)), default=0.0)


def measure(workflow: Path, run: Path) -> dict[str, tuple[float, float]]:
    """Runs a workflow; returns the peak memory of the main process and of the largest worker by stage."""
    command = [
        str(Path(sys.executable).with_name("epitransfer")),
        "run",
        str(workflow),
        "--out",
        str(run),
        "--jobs",
        "2",
    ]
    process = subprocess.Popen(command, stderr=subprocess.PIPE, stdout=subprocess.DEVNULL, text=True)
    finished: list[str] = []

    def listen() -> None:
        for line in process.stderr or ():
            if line.split(" ")[0] in STAGES:
                finished.append(line.split(" ")[0])
            elif not line.startswith("{"):
                print(line, end="")

    listener = threading.Thread(target=listen)
    listener.start()
    peaks: dict[str, tuple[float, float]] = {}
    while process.poll() is None:
        stage = STAGES[min(len(finished), len(STAGES) - 1)]
        before, now = peaks.get(stage, (0.0, 0.0)), memory_mib(process.pid)
        peaks[stage] = max(before[0], now[0]), max(before[1], now[1])
        time.sleep(0.2)
    listener.join()
    if process.returncode:
        sys.exit(f"epitransfer failed with exit code {process.returncode}")
    return peaks


def main(flight: Path, folder: Path, numbers: list[int]) -> None:
    """Prints a table per number of photos."""
    for photos in numbers:
        place = folder / str(photos)
        run = place / f"run-{time.time_ns()}"
        peaks = measure(write_flight(flight, place, photos), run)
        stages = json.loads((run / "manifest.json").read_text(encoding="utf-8"))["stages"]
        pairs = stages["match"]["items"]["total"]
        print(f"\n{photos} photos, {pairs} pairs\nstage     seconds   ms/pair   main MiB   worker MiB")
        for name in STAGES:
            seconds = stages[name]["seconds"]
            print(
                f"{name:8} {seconds:8.1f} {1000.0 * seconds / pairs:9.1f} {peaks[name][0]:10.0f} {peaks[name][1]:12.0f}"
            )


if __name__ == "__main__":
    main(Path(sys.argv[1]), Path(sys.argv[2]), [int(text) for text in sys.argv[3:]])
