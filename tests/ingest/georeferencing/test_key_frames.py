"""Which images of videos and bags are taken. The oracle is the path along which they are rendered."""

from collections import Counter
from dataclasses import replace
from pathlib import Path
from typing import Any

import numpy as np
import pytest
from pydantic import ValidationError

from epitransfer.pipeline.core.errors import InputError
from epitransfer.pipeline.core.workers.work import Work
from epitransfer.pipeline.ingest.georeferencing.log_sources import read_sources
from epitransfer.pipeline.ingest.georeferencing.log_streams import select_streams
from epitransfer.pipeline.ingest.georeferencing.stream_extraction import ImageChoice, extract_stream_images
from epitransfer.pipeline.ingest.settings import IngestConfig
from epitransfer.pipeline.inputs.readers.photos import video as video_reader
from tests.support.files import bag_files
from tests.support.files.flown_videos import FOCAL_PX, RATE_HZ, WIDTH, FlownPath, write_flown_video, write_subtitles
from tests.support.flights import epitransfer

LINE = FlownPath([(0, -30, 0, 0), (30, 30, 0, 0)])
BEGIN_NS = 10**18


def film(folder: Path, path: FlownPath, length_s: float, name: str = "clip", *, subtitles: bool = True) -> Path:
    video = write_flown_video(folder / f"{name}.mp4", path.picture, 0.0, length_s)
    if subtitles:
        write_subtitles(video, path.cue, 0.0, length_s)
    return video


def record(folder: Path, path: FlownPath, length_s: int, lead_s: int = 0) -> Path:
    """A bag whose poses begin `lead_s` before its images."""
    rows = []
    for number in range(-lead_s * RATE_HZ, length_s * RATE_HZ):
        time_ns = BEGIN_NS + number * 10**9 // RATE_HZ
        rows.append(("/pose", time_ns, bag_files.pose(time_ns, path.at(number / RATE_HZ)[0], (1.0, 0.0, 0.0, 0.0))))
        if number >= 0:
            rows.append(("/cam", time_ns, bag_files.image(time_ns, path.picture(number / RATE_HZ))))
    return bag_files.write_mcap(folder / "clip.mcap", rows)


def take(*files: Path, spacing_m: float | None = None, span_s: Any = None, work: Work | None = None) -> np.ndarray:
    """The times of the chosen images after the first image of their file, s."""
    work = work or Work()
    bags = [str(file) for file in files if file.suffix == ".mcap"]
    videos = [str(file) for file in files if file.suffix == ".mp4"]
    sources = read_sources(work, [], bags, videos, frozenset(), select_streams, None, None)
    folder = work.scratch / "images"
    folder.mkdir()
    images = extract_stream_images(work, folder, sources, None, ImageChoice(spacing_m, span_s, 0.0))
    names = [Path(image.location).stem for image, _ in images]
    assert sorted(file.stem for file in folder.iterdir()) == names
    return np.array([int(name[-6:]) for name in names]) / RATE_HZ


@pytest.mark.costly
@pytest.mark.parametrize(("height_m", "speed_m_s"), [(30.0, 2.0), (90.0, 6.0)])
@pytest.mark.parametrize("subtitles", [True, False])
def test_the_spacing_follows_the_height(tmp_path: Path, height_m: float, speed_m_s: float, subtitles: bool) -> None:
    path = FlownPath([(0, -12 * speed_m_s, 0, 0), (24, 12 * speed_m_s, 0, 0)], height_m=height_m)
    shares = np.diff(take(film(tmp_path, path, 24.0, subtitles=subtitles))) * speed_m_s / (height_m * WIDTH / FOCAL_PX)
    # From one due frame to the next, the scene moves by up to 3 %.
    assert 0.0 <= np.median(shares) - (0.06 if subtitles else 0.08) <= 0.03
    # Also where two parts of the video meet.
    assert np.all((shares > 0.03) & (shares < 0.13))


def test_a_bag_and_a_video_of_one_flight_give_the_same_images(tmp_path: Path) -> None:
    path = FlownPath([(0, 0, 0, 0), (9, 27, 0, 0)])
    assert take(film(tmp_path, path, 9.0)).tolist() == take(record(tmp_path, path, 9)).tolist()


@pytest.mark.costly
@pytest.mark.parametrize("subtitles", [True, False])
def test_a_hover_through_several_parts_gives_one_frame(tmp_path: Path, subtitles: bool) -> None:
    hover = FlownPath([(0, 0, 0, 0), (35, 0.3, 0, 0)])
    assert take(film(tmp_path, hover, 35.0, subtitles=subtitles)).tolist() == [0.0]


def test_a_turn_on_the_spot_gives_few_frames_that_overlap(tmp_path: Path) -> None:
    turn = FlownPath([(0, 0, 0, 0), (9, 0, 0, 180)], pitch_deg=-45.0)
    steps_deg = 20.0 * np.diff([*take(film(tmp_path, turn, 9.0)), 9.0])
    view_deg = np.degrees(2.0 * np.arctan(0.5 * WIDTH / FOCAL_PX))
    assert steps_deg.max() < 0.5 * view_deg
    assert steps_deg[:-1].min() > 0.2 * view_deg


def test_a_climb_gives_frames_as_the_scale_changes(tmp_path: Path) -> None:
    def at(time_s: float) -> FlownPath:
        return replace(LINE, height_m=40.0 + 4.0 * time_s)

    video = write_flown_video(tmp_path / "clip.mp4", lambda time_s: at(time_s).picture(15.0), 0.0, 9.0)
    write_subtitles(video, lambda time_s: at(time_s).cue(15.0).split("\n")[1], 0.0, 9.0)
    heights_m = 40.0 + 4.0 * take(video)
    assert heights_m[-1] > 68.0
    assert np.all(np.abs(np.diff(np.log(heights_m)) - 0.07) < 0.04)


def test_a_low_and_fast_flight_keeps_a_frame_for_each_metre(tmp_path: Path) -> None:
    path = FlownPath([(0, 0, 0, 0), (3, 18, 0, 0)], height_m=10.0)
    assert len(take(film(tmp_path, path, 3.0))) == 3 * RATE_HZ


@pytest.mark.costly
@pytest.mark.parametrize("subtitles", [True, False])
def test_no_frame_is_decoded_twice(tmp_path: Path, monkeypatch: pytest.MonkeyPatch, subtitles: bool) -> None:
    video = film(tmp_path, LINE, 30.0, subtitles=subtitles)
    decoded: Counter[int] = Counter()
    opened = []
    start = video_reader._FrameDecoder.__init__

    class Counting:
        def __init__(self, container: Any) -> None:
            self.seek = container.seek
            self._decode = container.decode

        def decode(self, stream: Any) -> Any:
            for frame in self._decode(stream):
                decoded[frame.pts] += 1
                yield frame

    def start_counting(self: Any, container: Any, *others: Any) -> None:
        opened.append(container)
        start(self, Counting(container), *others)

    monkeypatch.setattr(video_reader._FrameDecoder, "__init__", start_counting)
    take(video)
    # The first frame also tells the rotation.
    decoded[min(decoded)] -= 1
    assert len(opened) > 2
    assert set(decoded.values()) == {1}


@pytest.mark.costly
@pytest.mark.parametrize("spacing_m", [None, 2.0])
@pytest.mark.parametrize("kind", ["video", "bare video", "bag"])
def test_a_span_counts_from_the_beginning(tmp_path: Path, kind: str, spacing_m: float | None) -> None:
    lead_s = 2 if kind == "bag" else 0
    file = record(tmp_path, LINE, 12, lead_s) if lead_s else film(tmp_path, LINE, 12.0, subtitles=kind == "video")
    times_s = take(file, spacing_m=spacing_m, span_s=(4.0, 9.0)) + lead_s
    assert times_s[0] == 4.0
    assert 7.0 < times_s[-1] <= 9.0


def test_a_span_may_end_after_the_video_but_not_begin_there(tmp_path: Path) -> None:
    video = film(tmp_path, LINE, 4.0)
    assert take(video, span_s=(2.0, 100.0))[0] == 2.0
    with pytest.raises(InputError, match=r"(?s)E-VIDEO-15.*from 5 to 9 s; the last image is at 3\.8 s"):
        take(video, span_s=(5.0, 9.0))


def test_a_video_outside_the_span_is_left_out(tmp_path: Path) -> None:
    warnings: list[str] = []
    work = Work()
    work.warn = warnings.append
    short, long = film(tmp_path, LINE, 2.0, "short"), film(tmp_path, LINE, 6.0, "long")
    assert take(short, long, span_s=(3.0, 6.0), work=work)[0] == 3.0
    assert warnings == [f"{short} is left out: it has no image in ingest.span_s"]


@pytest.mark.parametrize("span_s", [(5, 5), (9, 2), (-1, 2), (0, np.inf), (np.nan, 1), (1, 2, 3), (1,), 7, "1:30"])
def test_a_wrong_span_is_refused(span_s: Any) -> None:
    with pytest.raises(ValidationError, match=r"0 <= start < end"):
        IngestConfig(videos="clip.mp4", span_s=span_s)


def test_photos_have_no_span() -> None:
    with pytest.raises(ValidationError, match="remove it for photos"):
        IngestConfig(photos="photos", span_s=(0.0, 5.0))


@pytest.mark.slow
def test_a_run_takes_the_same_span_with_any_number_of_workers(tmp_path: Path) -> None:
    video = film(tmp_path, LINE, 30.0)
    taken = []
    for jobs in (1, 2):
        run = tmp_path / f"run{jobs}"
        options = ["--to", "ingest", "--jobs", jobs, "--set", "ingest.span_s=[5, 28]"]
        done = epitransfer("run", "--videos", video, "--out", run, *options)
        assert done.returncode == 0, done.stderr
        taken.append({file.name: file.read_bytes() for file in (run / "images").glob("*.jpg")})
    assert taken[0] == taken[1]
    assert min(taken[0]) == f"clip_{5 * RATE_HZ:06d}.jpg"
    assert max(taken[0]) <= f"clip_{28 * RATE_HZ:06d}.jpg"
