"""Writes the positions of flights whose camera looks ahead and down, and that turn or climb."""

from __future__ import annotations

import csv
import re
from collections.abc import Callable, Iterable
from fractions import Fraction
from pathlib import Path

import cv2
import numpy as np
from PIL import Image
from scipy.ndimage import median_filter

from epitransfer.pipeline.core.geometry.arrays import Floats

CAMPUS = "drone-visual-navigation/Dataset/preprocessed/DJI_20260427152735_0019_D/reference"
CLIMB = "drone-visual-navigation/Dataset/preprocessed/DJI_20260427152226_0017_D/reference"
CLIMB_FRAMES = range(599, 1020, 30)
# Before and after these frames of the video, the times of the track are not known well enough.
FIELDS_FRAMES = range(600, 3101, 50)
_FRAMES_PER_S = 29.97
_TAKE_OFF_M = 35.8
_METRES_PER_DEGREE = (62_500.0, 111_300.0)
# By the aircraft's log: the times in the video at which it passed two longitudes of the track.
_SECONDS_BY_LONGITUDE = {9.198627: 35.4, 9.198364: 92.0}
# In shorter steps, a lost row does not show. They count with the mean share of lost rows.
_LEAST_STEP_M = 0.3
_MEAN_TICKS = 1.07


def convert_frames(folder: str, read: Callable[[str], str], out: Path) -> None:
    """Writes positions.csv for the frames that were taken, as the authors took it from the video's subtitles."""
    listed = csv.DictReader(read(f"{folder}/reference_frames.csv").splitlines())
    rows = [(Path(row["image_path"]).name, row["drone_lat"], row["drone_lon"], row["rel_alt_m"]) for row in listed]
    _write_positions(out, (row for row in rows if (out / "photos" / row[0]).exists()))


def convert_campus_video(read: Callable[[str], str], out: Path) -> None:
    """Writes the frames as a video again, each at its own time, beside the drone's subtitles."""
    import av  # noqa: PLC0415 - an extra

    (out / "campus.SRT").write_text(read("data/raw/DJI_v2.SRT"), encoding="utf-8")
    frame_s = Fraction(1001, 30000)
    with av.open(str(out / "campus.MP4"), "w", format="mp4") as video:
        stream = video.add_stream("libx264", rate=1, options={"crf": "18", "preset": "ultrafast", "threads": "1"})
        encoder = stream.codec_context
        encoder.width, encoder.height = 1920, 1080
        stream.time_base = encoder.time_base = frame_s
        for photo in sorted((out / "photos").iterdir()):
            pixels = cv2.resize(cv2.imread(str(photo)), (encoder.width, encoder.height), interpolation=cv2.INTER_AREA)
            frame = av.VideoFrame.from_ndarray(pixels, "bgr24")
            frame.pts = int(photo.stem.removeprefix("frame_"))
            frame.time_base = frame_s
            video.mux(stream.encode(frame))
        video.mux(stream.encode())


def convert_fields(read: Callable[[str], str], out: Path) -> None:
    """Halves the frames, numbers them with four digits, and writes positions.csv."""
    places = re.findall(r"^([\d.]+),([\d.]+),([\d.]+)\r?$", read("VizualiseFlight/FlightPath.kml"), re.MULTILINE)
    track = np.array(places, float)
    times_s = _rebuild_times(track)
    rows = []
    for number in FIELDS_FRAMES:
        original = out / "photos" / f"frame{number}.jpg"
        with Image.open(original) as image:
            halved = image.reduce(2)
        original.unlink()
        name = f"frame{number:04d}.jpg"
        halved.save(out / "photos" / name, quality=95)
        longitude, latitude, height_m = (np.interp(number / _FRAMES_PER_S, times_s, axis) for axis in track.T)
        rows.append((name, f"{latitude:.8f}", f"{longitude:.8f}", f"{height_m - _TAKE_OFF_M:.8f}"))
    _write_positions(out, rows)


def _rebuild_times(track: Floats) -> Floats:
    """(n,) seconds of the video. The rows (n, 3) are evenly spaced in time, and a lost one shows as a double step."""
    steps_m = np.linalg.norm(np.diff(track[:, :2], axis=0) * _METRES_PER_DEGREE, axis=1)
    median_m = median_filter(steps_m, 9)
    counted = np.round(steps_m / median_m.clip(_LEAST_STEP_M)).clip(1)
    ticks = np.append(0.0, np.cumsum(np.where(median_m > _LEAST_STEP_M, counted, _MEAN_TICKS)))
    known_ticks = [ticks[np.argmax(track[:, 0] == longitude)] for longitude in _SECONDS_BY_LONGITUDE]
    return np.polyval(np.polyfit(known_ticks, list(_SECONDS_BY_LONGITUDE.values()), 1), ticks)


def _write_positions(out: Path, rows: Iterable[tuple[str, ...]]) -> None:
    lines = ["image,lat,lon,above_home_m", *map(",".join, sorted(rows))]
    (out / "positions.csv").write_text("\n".join(lines) + "\n", encoding="utf-8")
