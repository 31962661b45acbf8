"""Videos and bags that have only images."""

import numpy as np
import pyarrow.parquet as pq
import pytest

from epitransfer.pipeline.core.geometry.cameras import Camera
from epitransfer.pipeline.example.example import camera_yaml
from epitransfer.pipeline.ingest.inspection import advise, describe
from tests.support.files import bag_files
from tests.support.files.flown_videos import FOCAL_PX, HEIGHT, RATE_HZ, WIDTH, FlownPath, write_flown_video
from tests.support.flights import epitransfer

# Two lines of 24 m, after three seconds at one place.
PATH = FlownPath([(0, 0, 0, 0), (3, 0, 0, 0), (7, 24, 0, 0), (9, 24, 10, 0), (13, 0, 10, 0)])


@pytest.mark.slow
@pytest.mark.parametrize("kind", ["videos", "bags"])
def test_frames_follow_the_motion_and_give_the_path(tmp_path, kind):
    if kind == "videos":
        source = write_flown_video(tmp_path / "clip.mp4", PATH.picture, 0.0, 13.0)
    else:
        times_ns = [10**18 + k * 10**9 // RATE_HZ for k in range(13 * RATE_HZ)]
        rows = [("/cam", at, bag_files.image(at, PATH.picture(k / RATE_HZ))) for k, at in enumerate(times_ns)]
        source = bag_files.write_mcap(tmp_path / "clip.mcap", rows)
    *notes, last = advise(describe(str(source)))
    assert last.startswith("ready:")
    assert any("no unit" in note for note in notes)
    lens = tmp_path / "camera.yaml"
    lens.write_text(
        camera_yaml(Camera("pinhole", WIDTH, HEIGHT, FOCAL_PX, FOCAL_PX, WIDTH / 2 - 0.5, HEIGHT / 2 - 0.5))
    )
    done = epitransfer(
        "run", f"--{kind}", source, "--camera", lens, "--out", tmp_path / "run", "--to", "fuse", "--jobs", 1
    )
    assert done.returncode == 0, done.stderr
    assert "No unit" in done.stdout
    frames = pq.read_table(tmp_path / "run" / "frames.parquet").to_pylist()
    true_m = np.array([complex(*PATH.at(int(row["frame_id"][-6:]) / RATE_HZ)[:2]) for row in frames])
    shares = np.abs(np.diff(true_m)) / (PATH.height_m * WIDTH / FOCAL_PX)
    assert np.all((shares > 0.05) & (shares < 0.15))
    found = np.array([[complex(row["east_m"], row["north_m"]), 1.0] for row in frames])
    assert np.abs(found @ np.linalg.lstsq(found, true_m)[0] - true_m).max() < 0.3
