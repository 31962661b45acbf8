"""Time and memory of `ingest` on a video with 30 frames per second, at one length and at ten times that.

usage: python -m benchmarks.speed.long_video OUT

The drone flies strips over rendered ground. The frames are enlarged to 1280 x 720.
"""

from __future__ import annotations

import shutil
import sys
from pathlib import Path
from statistics import median

import cv2

from benchmarks.support.measured import measured
from tests.support.files.flown_videos import FlownPath, write_flown_video, write_subtitles

_LENGTHS_S = (20.0, 200.0)
_STRIP_S = 25.0
_RATE_HZ = 30
_TRIALS = 3


def _write_video(file: Path, length_s: float) -> None:
    zigzag = FlownPath([(_STRIP_S * k, 20.0 * k - 80.0, 40.0 * (-1) ** k, 0.0) for k in range(9)])
    write_flown_video(file, lambda at_s: cv2.resize(zigzag.picture(at_s), (1280, 720)), 0.0, length_s, rate_hz=_RATE_HZ)
    write_subtitles(file, zigzag.cue, 0.0, length_s, 1.0 / _RATE_HZ)


def main(out: Path) -> None:
    """Prints the median CPU time and the peak memory of each length."""
    out.mkdir(parents=True, exist_ok=True)
    for length_s in _LENGTHS_S:
        video = out / f"flight_{length_s:.0f}.MP4"
        _write_video(video, length_s)
        costs = []
        for _ in range(_TRIALS):
            shutil.rmtree(out / "run", ignore_errors=True)
            words = ["run", "--videos", str(video), "--to", "ingest", "--out", str(out / "run"), "--jobs", "1"]
            costs.append(measured([sys.executable, "-m", "epitransfer", *words], video.with_suffix(".txt")))
        cpu_s = median(cost.cpu_s for cost in costs)
        print(f"{length_s:.0f} s of video: {cpu_s:.1f} CPU s, {max(cost.memory_mib for cost in costs):.0f} MiB")


if __name__ == "__main__":
    main(Path(sys.argv[1]))
