"""Split videos, subtitles inside a video, and what subtitles state: the lens, and values that stay the same."""

from collections.abc import Callable
from functools import partial
from pathlib import Path
from typing import Any

import numpy as np
import pytest

from epitransfer.pipeline.core.errors import MissingInformationError
from epitransfer.pipeline.core.geometry.cameras import Camera
from epitransfer.pipeline.example.example import camera_yaml
from epitransfer.pipeline.ingest.georeferencing.camera_pose import camera_poses
from epitransfer.pipeline.ingest.georeferencing.log_streams import select_streams
from epitransfer.pipeline.ingest.inspection import advise, describe
from epitransfer.pipeline.ingest.settings import IngestConfig
from epitransfer.pipeline.inputs.readers.log_formats import read_log
from epitransfer.stages.ingest import run
from tests.support.files.flown_videos import HOME, RATE_HZ, FlownPath, write_flown_video, write_subtitles
from tests.support.files.video_files import HEIGHT, WIDTH, painted, told
from tests.support.ingesting import Recorder

PATH = FlownPath([(0, -20, 3, 90), (12, 40, 9, 90)])
# 24 mm of 43.27 mm, on the diagonal of a 4:3 sensor.
FOCAL_PX = 24.0 / 43.2666 * 1.25 * WIDTH


@pytest.fixture(autouse=True)
def without_links(monkeypatch: pytest.MonkeyPatch) -> None:
    """Each frame only shows its number."""
    monkeypatch.setattr("epitransfer.pipeline.ingest.orientation.view_graph.ViewGraph._try", lambda *_, **__: None)
    monkeypatch.setattr("epitransfer.pipeline.ingest.orientation.timing.video_timing._link_rows", lambda *_: [])


def film(path: Path, first_s: float, last_s: float, **options: Any) -> Path:
    return write_flown_video(path, lambda time_s: painted(round(RATE_HZ * time_s)), first_s, last_s, **options)


def ingest(videos: Path, **keys: Any) -> Recorder:
    context = Recorder()
    run(IngestConfig(videos=str(videos), frame_spacing_m=7.0, **keys), context)  # type: ignore[arg-type]
    return context


def check_places(found: Recorder) -> list[float]:
    """The times that the frames show; each must be at the place of its time."""
    times_s = []
    for row in found.rows("frames"):
        times_s.append(told((found.output_path("images") / f"{row['frame_id']}.jpg").read_bytes()) / RATE_HZ)
        place_m = HOME.enu_from_geodetic(row["latitude_deg"], row["longitude_deg"], 430.0)
        assert place_m[:2] == pytest.approx(PATH.at(times_s[-1])[:2], abs=0.1)
    return times_s


@pytest.mark.slow
@pytest.mark.parametrize("gimbal", [True, False])
@pytest.mark.parametrize("subtitles", ["one for all", "restart", "go on"])
def test_a_video_in_several_files(tmp_path: Path, subtitles: str, gimbal: bool) -> None:
    cue = partial(PATH.cue, gimbal=gimbal)
    for k in range(3):
        video = film(tmp_path / f"DJI_000{k}.MP4", 4.0 * k, 4.0 * k + 4.0)
        if subtitles != "one for all":
            write_subtitles(video, cue, 4.0 * k, 4.0 * k + 4.0, clock_s=4.0 * k * (subtitles == "go on"))
        elif not k:
            write_subtitles(video, cue, 0.0, 12.0)
    times_s = check_places(ingest(tmp_path))
    assert (times_s[0], len(times_s)) == (0.0, 9)


def test_a_video_without_subtitles_is_no_part_of_a_complete_one(tmp_path: Path) -> None:
    write_subtitles(film(tmp_path / "DJI_0001.MP4", 0.0, 4.0), PATH.cue, 0.0, 4.0)
    film(tmp_path / "DJI_0002.MP4", 4.0, 8.0)
    with pytest.raises(MissingInformationError, match="E-VIDEO-10") as error:
        ingest(tmp_path)
    assert error.value.where.endswith("DJI_0002.MP4")


def test_the_data_track_of_newer_drones_is_named(tmp_path: Path) -> None:
    video = film(tmp_path / "DJI_0002.MP4", 4.0, 8.0, inside=lambda _: "protobuf")
    video.write_bytes(video.read_bytes().replace(b"tx3g", b"djmd").replace(b"sbtl", b"meta"))
    assert any("data track djmd" in line for line in advise(describe(str(video))))
    write_subtitles(film(tmp_path / "DJI_0001.MP4", 0.0, 4.0), PATH.cue, 0.0, 4.0)
    with pytest.raises(MissingInformationError, match=r"(?s)E-VIDEO-10.*data track djmd"):
        ingest(tmp_path)


@pytest.mark.costly
@pytest.mark.parametrize("beside", [None, (0.0, 12.0), (0.0, 6.0)])
def test_subtitles_inside_the_video(tmp_path: Path, beside: tuple[float, float] | None) -> None:
    video = film(tmp_path / "DJI_0001.MP4", 6.0, 12.0, inside=PATH.cue)
    if beside:
        write_subtitles(video, PATH.cue, *beside)
    found = ingest(video)
    assert len(check_places(found)) == 4
    assert any("DJI_0001.SRT does not fit" in text for text in found.warnings) == bool(beside)
    assert advise(describe(str(video)))[-1].startswith("ready")


def test_a_changed_frame_rate_with_one_subtitle_per_frame(tmp_path: Path) -> None:
    write_subtitles(film(tmp_path / "a.MP4", 0.0, 12.0, speed=2.0), PATH.cue, 0.0, 12.0, step_s=2.0 / RATE_HZ)
    assert check_places(ingest(tmp_path))[-1] > 10.0


def with_lens(folder: Path, lens: Callable[[float], str]) -> Path:
    write_subtitles(film(folder / "a.MP4", 0.0, 12.0), lambda t: PATH.cue(t, lens=lens(t)), 0.0, 12.0)
    return folder


@pytest.mark.slow
@pytest.mark.parametrize(
    ("lens", "focal_px"),
    [
        ("[focal_len : 240] [dzoom_ratio: 20000, delta:0]", 2.0 * FOCAL_PX),
        ("[focal_len: 240.00] [dzoom_ratio: 1.00]", 10.0 * FOCAL_PX),
        ("DZOOM 2.000,", 2.0 * 0.8 * WIDTH),
    ],
)
def test_the_lens_of_the_subtitles(tmp_path: Path, lens: str, focal_px: float) -> None:
    (camera,) = ingest(with_lens(tmp_path, lambda _: lens)).rows("cameras")
    assert camera["fx"] == pytest.approx(focal_px, rel=1e-4)
    assert camera["sigma_focal"] == (0.12 if "focal_len" in lens else 0.5)


@pytest.mark.parametrize("calibrated", [False, True])
def test_a_zoom_during_the_video(tmp_path: Path, calibrated: bool) -> None:
    (tmp_path / "lens.yaml").write_text(camera_yaml(Camera("pinhole", WIDTH, HEIGHT, 100.0, 100.0, 63.5, 31.5)))
    with_lens(tmp_path, lambda t: f"[focal_len: 24.00] [dzoom_ratio: {np.clip(t - 4.0, 1.0, 3.0):.2f}]")
    found = ingest(tmp_path, camera=str(tmp_path / "lens.yaml") if calibrated else None)
    focals_px = {row["camera_id"]: row["fx"] / (100.0 if calibrated else FOCAL_PX) for row in found.rows("cameras")}
    zooms = [focals_px[row["camera_id"]] for row in found.rows("frames")]
    assert zooms == pytest.approx([1.0 if time_s < 5.0 else 3.0 for time_s in check_places(found)], rel=1e-4)
    assert any("the camera zooms" in text for text in found.warnings)


@pytest.mark.parametrize("step_s", [0.04, 1.0])
def test_values_that_stay_the_same_are_no_gap(tmp_path: Path, step_s: float) -> None:
    """A hover, a flight, and a hover with a turn; the height never changes."""
    path = FlownPath(
        [(0, 1, 2, 30), (10, 1, 2, 30), (14, 21, 8, 30), (22, 21, 8, 30), (23, 21, 8, 70), (31, 21, 8, 70)]
    )
    streams = select_streams(read_log(str(write_subtitles(tmp_path / "a.MP4", path.cue, 0.0, 31.0, step_s))))
    times_s = np.arange(0.0, 30.0, 0.3)
    poses, true = (
        camera_poses(streams, np.rint(times_s * 1e9).astype(np.int64)),
        np.array([path.at(t) for t in times_s]),
    )
    assert not any(poses.reason)
    assert (poses.centre_m - poses.centre_m[0])[:, :2] == pytest.approx((true - true[0])[:, :2], abs=0.15)
    assert np.degrees(np.arctan2(-poses.rotation[:, 1, 0], poses.rotation[:, 0, 0])) == pytest.approx(
        true[:, 2], abs=0.1
    )


def test_subtitles_with_only_a_barometer_give_heights(tmp_path: Path) -> None:
    cues = [
        f"{k + 1}\n00:00:0{k},000 --> 00:00:0{k + 1},000\nGPS(8.{5000 + k},47.3000,19) BAROMETER:{40 + k}.5\n"
        for k in range(5)
    ]
    (tmp_path / "old.srt").write_text("\n".join(cues))
    poses = camera_poses(select_streams(read_log(str(tmp_path / "old.srt")), None), np.array([2_000_000_000]))
    assert poses.positions.amsl_m == pytest.approx([42.5])
