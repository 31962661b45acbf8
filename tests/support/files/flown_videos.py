"""Videos of flat ground, rendered with OpenCV along a known path, and their subtitles."""

from __future__ import annotations

from collections.abc import Callable, Sequence
from dataclasses import dataclass
from datetime import datetime, timedelta
from fractions import Fraction
from functools import cache
from pathlib import Path

import av
import cv2
import numpy as np
from scipy.spatial.transform import Rotation

from epitransfer.pipeline.core.geodesy.enu import EnuFrame
from epitransfer.pipeline.core.geometry.arrays import Floats

HOME = EnuFrame(47.0, 8.0, 400.0)
WIDTH, HEIGHT, FOCAL_PX, RATE_HZ = 320, 180, 230.0, 5
_PX_PER_M, _GROUND_PX = 6.0, 2048
_BEGIN = datetime.fromisoformat("2024-06-01 10:00:00")


@dataclass(frozen=True)
class FlownPath:
    """Straight legs between corners, each with time (s), east and north (m), and yaw (deg)."""

    corners: Sequence[tuple[float, float, float, float]]
    pitch_deg: float = -90.0
    height_m: float = 30.0

    def at(self, time_s: float) -> Floats:
        """East, north and yaw."""
        times_s, *columns = np.transpose(self.corners)
        return np.array([np.interp(time_s, times_s, column) for column in columns])

    def picture(self, time_s: float) -> np.ndarray:
        east, north, yaw = self.at(time_s)
        enu_from_cam = Rotation.from_euler("ZX", (-yaw, self.pitch_deg - 90.0), degrees=True).as_matrix()
        lens = np.array([[FOCAL_PX, 0, (WIDTH - 1) / 2], [0, FOCAL_PX, (HEIGHT - 1) / 2], [0, 0, 1]])
        ground_from_ray = np.array([[self.height_m, 0, -east], [0, self.height_m, -north], [0, 0, -1]])
        pixel_from_ground = np.array([[_PX_PER_M, 0, _GROUND_PX / 2], [0, -_PX_PER_M, _GROUND_PX / 2], [0, 0, 1]])
        warp = pixel_from_ground @ ground_from_ray @ enu_from_cam @ np.linalg.inv(lens)
        return cv2.warpPerspective(_ground(), warp, (WIDTH, HEIGHT), flags=cv2.INTER_LINEAR | cv2.WARP_INVERSE_MAP)

    def cue(self, time_s: float, *, gimbal: bool = True, lens: str = "[focal_len: 24.00]", digits: int = 6) -> str:
        east, north, yaw = self.at(time_s)
        latitude, longitude, _ = HOME.geodetic_from_enu(np.array([east, north, self.height_m]))
        aim = f"[gb_yaw: {yaw:.1f} gb_pitch: {self.pitch_deg:.1f} gb_roll: 0.0]" if gimbal else ""
        return (
            f"{_BEGIN + timedelta(seconds=time_s):%Y-%m-%d %H:%M:%S.%f}\n[iso: 100] {lens} "
            f"[latitude: {latitude:.{digits}f}] [longitude: {longitude:.{digits}f}] [rel_alt: {self.height_m}] {aim}"
        )


@cache
def _ground() -> np.ndarray:
    rng = np.random.default_rng(3)
    octaves = (
        cv2.resize(rng.normal(size=(n, n)), (_GROUND_PX,) * 2, interpolation=cv2.INTER_CUBIC) for n in (200, 500)
    )
    return np.clip(128 + 35 * sum(octaves), 0, 255).astype(np.uint8)


def write_flown_video(
    path: Path, picture: Callable[[float], np.ndarray], first_s: float, last_s: float, *, speed: float = 1.0,
    inside: Callable[[float], str] | None = None, created: str = "", rate_hz: int = RATE_HZ,
) -> Path:  # fmt: skip
    """A video of a part of a flight; `inside` gives the text of a subtitle track, once a second."""
    with av.open(str(path), "w") as container:
        if created:
            container.metadata["creation_time"] = created
        stream = container.add_stream("mpeg4", rate=rate_hz)
        encoder = stream.codec_context
        encoder.height, encoder.width = picture(first_s).shape
        encoder.pix_fmt, encoder.bit_rate = "yuv420p", 4_000_000
        if inside:
            track = container.add_mux_stream("mov_text")
            track.time_base = Fraction(1, 1000)
        for time_s in np.arange(first_s, last_s - 1e-6, speed / rate_hz).tolist():
            container.mux(stream.encode(av.VideoFrame.from_ndarray(picture(time_s), format="gray")))
        container.mux(stream.encode())
        for second in range(round(last_s - first_s)) if inside else ():
            text = inside(first_s + second).encode() if inside else b""
            packet = av.Packet(len(text).to_bytes(2, "big") + text)
            packet.stream, packet.time_base, packet.duration = track, Fraction(1, 1000), 1000
            packet.pts = packet.dts = 1000 * second
            container.mux(packet)
    return path


def write_subtitles(
    video: Path, cue: Callable[[float], str], first_s: float, last_s: float, step_s: float = 0.1, clock_s: float = 0.0
) -> Path:
    """The subtitles of a part of a flight beside a video; their times begin with `clock_s`."""

    def shown(time_s: float) -> str:
        return f"{_BEGIN.replace(hour=0) + timedelta(seconds=clock_s + time_s - first_s):%H:%M:%S,%f}"[:-3]

    times_s = np.arange(first_s, last_s - 1e-6, step_s).tolist()
    texts = [f"{n}\n{shown(t)} --> {shown(t + step_s)}\n{cue(t)}\n\n" for n, t in enumerate(times_s, 1)]
    path = video.with_suffix(".SRT")
    path.write_text("".join(texts))
    return path
