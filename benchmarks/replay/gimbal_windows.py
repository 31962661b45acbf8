"""Maps stretches of three flights whose gimbal held one pitch and no roll, and whose logged positions are right.

Each stretch is mapped without a focal length, and with one in EXIF that is 8 or 9 % off. It is wrong if a position
is replaced, a second lens appears, a camera ends over 5 m from its log, or a pitch or roll is off by over 5 degrees
and three sigmas.
"""

from __future__ import annotations

import argparse
import re
import shutil
import sys
from collections import Counter
from concurrent.futures import ProcessPoolExecutor
from dataclasses import dataclass
from functools import partial
from pathlib import Path

import numpy as np
import pandas as pd
from PIL import ExifTags, Image
from scipy.spatial.transform import Rotation

from benchmarks.flights.flight_data import CACHE
from benchmarks.rules.suite import run_command
from epitransfer.pipeline.core.workers.executors import limit_threads
from epitransfer.pipeline.ingest.orientation.options import ALL_RULES, OrientationOptions

_PLACE = ["east_m", "north_m", "up_m"]
_LARGEST_OFFSET_M = 5.0
_LARGEST_TILT_DEG = 5.0
_MOST_WRONG_SHARE = 0.03


@dataclass(frozen=True, slots=True)
class _GimbalFlight:
    pitch_deg: float
    wrong_35mm: int
    starts: dict[int, range]  # The first photos of the stretches, by their length


_FLIGHTS = {
    "fields": _GimbalFlight(-30.0, 26, {8: range(3, 44, 5), 15: range(4, 37, 9), 30: range(10, 22, 21)}),
    "campus": _GimbalFlight(-45.0, 23, {8: range(5, 111, 11), 15: range(8, 104, 22), 30: range(66, 89, 44)}),
    "climb": _GimbalFlight(-45.0, 23, {15: range(1)}),
}


def _list_stretches() -> list[str]:
    return [
        f"{name},{start},{length},{lens}"
        for name, flight in _FLIGHTS.items()
        for lens in ("none", "exif")
        for length, starts in flight.starts.items()
        for start in starts
    ]


def _add_focal_length(jpeg: bytes, focal_35mm: int) -> bytes:
    """The pixels stay as they are."""
    exif = Image.Exif()
    exif[ExifTags.IFD.Exif] = {ExifTags.Base.FocalLengthIn35mmFilm: focal_35mm}
    tags = exif.tobytes()
    return jpeg[:2] + b"\xff\xe1" + (len(tags) + 2).to_bytes(2, "big") + tags + jpeg[2:]


def map_stretch(stretch: str, out: Path, rules: OrientationOptions = ALL_RULES) -> tuple[str, str]:
    """Right, wrong or refused; and the figures or the error."""
    name, start, length, lens = stretch.split(",")
    folder = out / stretch
    shutil.rmtree(folder, ignore_errors=True)
    (folder / "photos").mkdir(parents=True)
    rows = pd.read_csv(CACHE / name / "positions.csv")[int(start) :][: int(length)]
    rows.to_csv(folder / "positions.csv", index=False)
    for image in rows.image:
        jpeg = (CACHE / name / "photos" / image).read_bytes()
        if lens == "exif":
            jpeg = _add_focal_length(jpeg, _FLIGHTS[name].wrong_35mm)
        (folder / "photos" / image).write_bytes(jpeg)
    inputs = ["--photos", folder / "photos", "--logs", folder / "positions.csv"]
    if run_command(["run", *inputs, "--out", folder / "run", "--to", "refine"], folder / "log", ingest=rules):
        return "refused", " ".join(re.findall(r"error\[.*", (folder / "log").read_text(encoding="utf-8")))
    return _judge(folder / "run", _FLIGHTS[name].pitch_deg)


def _judge(run: Path, true_pitch_deg: float) -> tuple[str, str]:
    poses = pd.read_parquet(run / "poses.parquet").query("refined").set_index("frame_id")
    frames = pd.read_parquet(run / "frames.parquet").set_index("frame_id").loc[poses.index]
    up = Rotation.from_quat(np.array(poses[["qx", "qy", "qz", "qw"]])).as_matrix()[:, 2]
    pitch_deg = np.degrees(np.arcsin(up[:, 2]))
    roll_deg = np.degrees(np.arctan2(-up[:, 0], -up[:, 1]))
    tilt_deg = np.abs(np.column_stack([pitch_deg - true_pitch_deg, roll_deg]))
    limit_deg = np.maximum(_LARGEST_TILT_DEG, 3.0 * poses[["sigma_pitch_deg", "sigma_roll_deg"]].to_numpy())
    replaced = pd.read_parquet(run / "first_poses.parquet").position_replaced.sum()
    lenses = frames.camera_id.nunique()
    offset_m = np.linalg.norm(poses[_PLACE] - frames[_PLACE], axis=1).max()
    is_wrong = replaced or lenses > 1 or offset_m > _LARGEST_OFFSET_M or (tilt_deg > limit_deg).any()
    figures = f"photos {len(poses)}, replaced {replaced}, lenses {lenses}, {offset_m:.1f} m, {tilt_deg.max():.1f} deg"
    return "wrong" if is_wrong else "right", figures


def main() -> int:
    """Exits with 1 if over 3 % of the stretches are wrong."""
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("stretches", nargs="*", help="such as campus,90,15,none or fields,27,15,exif; default: 62")
    parser.add_argument("--jobs", type=int, default=1, help="stretches at a time; default: 1")
    parser.add_argument("--out", type=Path, default=Path("runs/replay"), help="default: runs/replay")
    options = parser.parse_args()
    stretches = options.stretches or _list_stretches()
    counts: Counter[str] = Counter()
    with ProcessPoolExecutor(options.jobs, initializer=limit_threads) as pool:
        results = pool.map(partial(map_stretch, out=options.out / "stretches"), stretches)
        for stretch, (outcome, figures) in zip(stretches, results, strict=True):
            counts[outcome] += 1
            print(f"{stretch:22}{outcome:9}{figures}", flush=True)
    print(f"{counts['right']} right, {counts['wrong']} wrong, {counts['refused']} refused")
    return int(counts["wrong"] > _MOST_WRONG_SHARE * len(stretches))


if __name__ == "__main__":
    sys.exit(main())
