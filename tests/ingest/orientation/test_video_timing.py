"""Videos that were trimmed, re-timed, or put beside the subtitles of another clip."""

from functools import partial
from pathlib import Path

import numpy as np
import pytest

from epitransfer.pipeline.core.errors import InputError
from epitransfer.pipeline.core.workers.work import Work
from epitransfer.pipeline.ingest.georeferencing.log_sources import LogSource, read_sources
from epitransfer.pipeline.ingest.georeferencing.log_streams import select_streams
from epitransfer.pipeline.ingest.inspection import advise, describe
from epitransfer.pipeline.ingest.orientation.timing.video_timing import align_videos
from tests.support.files.flown_videos import RATE_HZ, FlownPath, write_flown_video, write_subtitles

BENT = FlownPath([(0, -30, -20, 90), (9, 15, -20, 90), (12, 15, -5, 90), (22, -25, -5, 90)])
CORNER = FlownPath([(0, -50, -30, 90), (14, 20, -30, 90), (28, 20, 40, 90)])
STRAIGHT = FlownPath([(0, -50, 3, 90), (22, 50, 5, 90)])
CIRCLE = FlownPath([(t, 25 * np.sin(t / 5), 25 * np.cos(t / 5), 90) for t in np.arange(0.0, 23.0, 0.1)])


def align(video: Path) -> LogSource:
    sources = read_sources(Work(), [], [], [str(video)], frozenset(), select_streams, None, None)
    return align_videos(Work(), sources)[0]


@pytest.mark.costly
@pytest.mark.parametrize(
    ("first_s", "last_s", "speed", "said"),
    [(4.3, 19.3, 1.0, "starts at"), pytest.param(0, 22, 2.0, "2 times", marks=pytest.mark.slow)],
)
def test_the_images_give_the_timing(tmp_path: Path, first_s: float, last_s: float, speed: float, said: str) -> None:
    video = write_flown_video(tmp_path / "a.MP4", BENT.picture, first_s, last_s, speed=speed)
    write_subtitles(video, partial(BENT.cue, gimbal=False), 0.0, 22.0)
    found = align(video)
    assert found.images is not None
    assert found.images.time_ns / 1e9 == pytest.approx(np.arange(first_s, last_s - 0.01, speed / RATE_HZ), abs=0.15)
    assert said in found.streams.log.losses[-1]


@pytest.mark.slow
def test_a_video_that_is_both_trimmed_and_slower_is_refused(tmp_path: Path) -> None:
    video = write_flown_video(tmp_path / "a.MP4", CORNER.picture, 8.0, 19.0, speed=0.67)
    write_subtitles(video, partial(CORNER.cue, gimbal=False), 0.0, 28.0)
    with pytest.raises(InputError, match="E-VIDEO-13"):
        align(video)


@pytest.mark.slow
def test_a_straight_line_does_not_show_what_was_trimmed(tmp_path: Path) -> None:
    video = write_flown_video(tmp_path / "a.MP4", STRAIGHT.picture, 6.0, 12.0)
    write_subtitles(video, STRAIGHT.cue, 0.0, 12.0)
    with pytest.raises(InputError, match="E-VIDEO-13") as error:
        align(video)
    assert "6.0 s, its subtitles 12.0 s" in error.value.found
    assert advise(describe(str(video)))[-1].startswith("not ready: the video does not fit its subtitles")


@pytest.mark.slow
def test_subtitles_of_the_same_length(tmp_path: Path) -> None:
    video = write_flown_video(tmp_path / "a.MP4", STRAIGHT.picture, 0.0, 8.0, created="2024-06-01T08:00:00Z")
    write_subtitles(video, STRAIGHT.cue, 0.0, 8.0)
    assert not align(video).streams.log.losses
    write_subtitles(video, STRAIGHT.cue, 14.0, 22.0)
    with pytest.raises(InputError, match="probably those of another video") as error:
        align(video)
    # Its owner may know that an editor has changed the date.
    renamed = video.with_name(error.value.hint.split()[-1] + video.name)
    for suffix in (".MP4", ".SRT"):
        renamed.with_suffix(suffix).write_bytes(video.with_suffix(suffix).read_bytes())
    assert not align(renamed).streams.log.losses
    write_subtitles(video, partial(CIRCLE.cue, gimbal=False), 0.0, 8.0)
    with pytest.raises(InputError, match="E-VIDEO-13") as error:
        align(video)
    assert "moves otherwise" in error.value.found


@pytest.mark.slow
def test_subtitles_that_break_off_in_an_original_video(tmp_path: Path) -> None:
    video = write_flown_video(tmp_path / "DJI_20240601100000_0001_D.MP4", STRAIGHT.picture, 0.0, 8.0)
    write_subtitles(video, STRAIGHT.cue, 0.0, 5.0)
    found = align(video)
    assert found.images is not None
    assert found.images.time_ns[0] == 0
    assert "its subtitles 5.0 s" in found.streams.log.losses[0]
