"""A ground station's video has no subtitles. Its frames show where it lies in the log of the autopilot."""

from dataclasses import replace
from datetime import timedelta

import numpy as np
import pandas as pd
import pytest
from PIL import Image

from epitransfer.pipeline.ingest.inspection import describe
from tests.support.files.flown_videos import FlownPath, write_flown_video
from tests.support.flights import epitransfer
from tests.support.scenes.autopilot_flights import FIRST_EXPOSURE, CopterFlight, Equipment

RATE_HZ = 2


@pytest.fixture(scope="module")
def filmed(tmp_path_factory):
    """The flight, and the pictures of a part of it with their times since boot."""
    flight, folder = CopterFlight.fly("strip", 0), tmp_path_factory.mktemp("filmed") / "frames"
    frames_s = np.arange(flight.exposure_s[0], flight.exposure_s[-1], 1.0 / RATE_HZ)
    replace(flight, exposure_s=frames_s).write_photos(folder)
    return flight, frames_s, [np.asarray(Image.open(file).convert("L")) for file in sorted(folder.iterdir())]


@pytest.mark.slow
@pytest.mark.parametrize(("log_format", "fast_s"), [("tlog", 3.4), ("BIN", None)], ids=["a date", "no date"])
def test_the_frames_get_their_true_times(filmed, tmp_path, log_format, fast_s):
    flight, frames_s, pictures = filmed
    created = "" if fast_s is None else (FIRST_EXPOSURE + timedelta(seconds=frames_s[0] + fast_s)).isoformat()
    video = write_flown_video(
        tmp_path / "a.mkv", lambda time_s: pictures[round(time_s * RATE_HZ)], 0.0, len(pictures) / RATE_HZ,
        created=created, rate_hz=RATE_HZ,
    )  # fmt: skip
    inputs = Equipment(log_format, has_rtk=False).write_inputs(flight, tmp_path, 0)
    done = epitransfer("run", "--videos", video, *inputs, "--out", tmp_path / "run", "--jobs", "1", "--to", "ingest")
    assert done.returncode == 0, done.stderr
    frames = pd.read_parquet(tmp_path / "run" / "frames.parquet")
    true_s = frames_s[[int(name[-6:]) for name in frames.frame_id]]
    assert (frames.time - FIRST_EXPOSURE).dt.total_seconds().to_numpy() == pytest.approx(true_s, abs=0.25)


@pytest.mark.parametrize("suffix", [".mkv", ".avi", ".ts"])
def test_inspect_knows_the_containers_of_ground_stations(tmp_path, suffix):
    write_flown_video(tmp_path / f"a{suffix}", FlownPath([(0, 0, 0, 0), (1, 1, 0, 0)]).picture, 0.0, 1.0)
    assert [(one["kind"], one["images"]) for one in describe(str(tmp_path))] == [("video", 5)]
