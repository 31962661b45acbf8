"""Reads the frame times of videos, their subtitle track, and single frames as images."""

from __future__ import annotations

import mmap
from collections.abc import Iterable, Iterator
from contextlib import contextmanager, suppress
from dataclasses import dataclass
from fractions import Fraction
from pathlib import Path
from typing import TYPE_CHECKING, Any

import numpy as np

from epitransfer.pipeline.core.errors import InputError
from epitransfer.pipeline.core.geometry.arrays import Bools, Bytes, Ints
from epitransfer.pipeline.core.limits import TABLE_BYTES, check_limit
from epitransfer.pipeline.inputs.readers.files import local_copy
from epitransfer.pipeline.inputs.readers.flight_log import NS_PER_S, ImageStream, Nanoseconds
from epitransfer.pipeline.inputs.readers.photos.image_decoding import encode_png, encode_video_frame

if TYPE_CHECKING:
    from av.container import InputContainer
    from av.video.frame import VideoFrame
    from av.video.stream import VideoStream


@dataclass(frozen=True, slots=True)
class FrameIndex:
    """All frames, sorted by presentation time."""

    pts: Ints  # (n,) presentation times, in units of the time base
    is_keyframe: Bools  # (n,)
    unit: Fraction  # Time base, s

    @property
    def time_ns(self) -> Nanoseconds:
        """(n,) time after the first frame."""
        since = (self.pts - self.pts[0]) * self.unit.numerator
        # Exact integer arithmetic, because frames are later found by their time.
        seconds, rest = np.divmod(since, self.unit.denominator)
        half = self.unit.denominator // 2
        return seconds * NS_PER_S + (rest * NS_PER_S + half) // self.unit.denominator


def describe_video(location: str) -> tuple[ImageStream, dict[str, Any]]:
    """Reads the frame times (after the first one) and properties of a video."""
    return index_video(location)[:2]


def index_video(location: str) -> tuple[ImageStream, dict[str, Any], FrameIndex]:
    """The same with its index. This reads the whole file, so `decode_frames` takes it."""
    with _open_video(location) as (container, stream):
        index = _read_frame_index(location, container, stream)
        time_ns = index.time_ns
        mean_ns = (time_ns[-1] - time_ns[0]) / max(len(time_ns) - 1, 1)
        context = stream.codec_context
        facts = {
            "duration_s": float(time_ns[-1] + mean_ns) / NS_PER_S,
            "frame_rate_hz": float(NS_PER_S / mean_ns) if mean_ns else 0.0,
            "frames": len(time_ns),
            "width": context.width,
            "height": context.height,
            "codec": context.name,
            # DJI writes local time, labelled as UTC.
            "creation_time": container.metadata.get("creation_time", stream.metadata.get("creation_time", "")),
        }
        if container.streams.data and _has_dji_track(Path(container.name)):
            facts["unread_track"] = "djmd"
        # Players apply this rotation, counter-clockwise; `decode_frames` does not.
        first = _FrameDecoder(container, stream, index).frame(0)
        facts["rotation_deg"] = 0 if first is None else int(first.rotation)
        name = Path(location).name
        return ImageStream(name, time_ns, "", context.name, context.width, context.height), facts, index


def _has_dji_track(path: Path) -> bool:
    """Looks for the sample entry of DJI's data track (ISO/IEC 14496-12), because PyAV does not tell its type."""
    with path.open("rb") as file, mmap.mmap(file.fileno(), 0, access=mmap.ACCESS_READ) as data:
        return data.rfind(b"djmd" + bytes(7)) >= 0


def read_subtitle_track(location: str) -> str:
    """The first subtitles inside a video, as the text of an .SRT file; empty without any."""
    import av  # noqa: PLC0415 - heavy

    cues, size = [], 0
    with _open_video(location) as (container, video):
        codecs = ((track, getattr(track.codec_context, "name", "")) for track in container.streams.subtitles)
        track, codec = next((found for found in codecs if found[1] in {"mov_text", "srt", "subrip"}), (None, ""))
        if track is None:
            return ""
        first_s = (video.start_time or 0) * (video.time_base or 0)
        # Subtitles before the damage are still usable.
        with suppress(av.FFmpegError):
            for packet in container.demux(track):
                data = bytes(packet)
                if codec == "mov_text":
                    # The length of the text, the text, and its styles (3GPP TS 26.245).
                    data = data[2 : 2 + int.from_bytes(data[:2], "big")]
                check_limit(TABLE_BYTES, size := size + len(data), location)
                if (
                    data
                    and packet.pts is not None
                    and (ms := round(1000 * (packet.pts * packet.time_base - first_s))) >= 0
                ):
                    start = f"{ms // 3_600_000:02d}:{ms // 60_000 % 60:02d}:{ms // 1000 % 60:02d},{ms % 1000:03d}"
                    cues.append(f"{start} -->\n{data.decode('utf-8', 'replace').strip()}\n\n")
    return "".join(cues)


@dataclass(frozen=True, slots=True)
class DecodedFrame:
    """A frame as the decoder gives it."""

    frame: VideoFrame
    is_lossy: bool

    def to_grey(self, longest_px: int) -> Bytes:
        """Luminance (height, width), reduced to at most this size."""
        scale = min(1.0, longest_px / max(self.frame.width, self.frame.height))
        size = round(scale * self.frame.width), round(scale * self.frame.height)
        return np.ascontiguousarray(self.frame.reformat(*size, "gray", interpolation="AREA").to_ndarray(), np.uint8)

    def encode(self, *, lossless: bool = False) -> tuple[bytes, str]:
        """The content and the suffix of an image file."""
        bgr = self.frame.to_ndarray(format="bgr24")
        return encode_video_frame(bgr) if self.is_lossy and not lossless else (encode_png(bgr), ".png")


def decode_frames(
    location: str, numbers: Iterable[int], index: FrameIndex | None = None
) -> Iterator[tuple[int, DecodedFrame]]:
    """Yields some frames with their numbers. Damaged ones are skipped."""
    with _open_video(location) as (container, stream):
        decoder = _FrameDecoder(container, stream, index or _read_frame_index(location, container, stream))
        for number in numbers:
            if (frame := decoder.frame(number)) is not None:
                yield number, DecodedFrame(frame, stream.codec_context.codec.lossy)


class _FrameDecoder:
    """Decodes single frames, and seeks only when necessary."""

    def __init__(self, container: InputContainer, stream: VideoStream, index: FrameIndex) -> None:
        self._container, self._stream, self._index = container, stream, index
        self._frames: Iterator[VideoFrame] = iter(())
        self._at = -1
        self._starts = np.union1d(0, np.flatnonzero(index.is_keyframe))

    def frame(self, at: int) -> VideoFrame | None:
        """Decodes frame number `at`; None if it is damaged."""
        import av  # noqa: PLC0415 - heavy

        key = int(self._starts[np.searchsorted(self._starts, at, side="right") - 1])
        target = int(self._index.pts[at])
        # Other frames may be intact.
        with suppress(av.FFmpegError):
            if not key <= self._at < at:
                self._container.seek(int(self._index.pts[key]), stream=self._stream, backward=True)
                self._frames = self._container.decode(self._stream)
            self._at = -1
            for frame in self._frames:
                if frame.pts is not None and frame.pts >= target:
                    if frame.pts > target or frame.is_corrupt:
                        return None
                    self._at = at
                    return frame
        return None


def _read_frame_index(location: str, container: InputContainer, stream: VideoStream) -> FrameIndex:
    """Reads the times of all packets, except those hidden by an edit list."""
    import av  # noqa: PLC0415 - heavy

    pts, key = [], []
    # Frames before the damage are still usable.
    with suppress(av.FFmpegError):
        for packet in container.demux(stream):
            if packet.pts is not None and packet.size and not packet.is_discard:
                pts.append(packet.pts)
                key.append(packet.is_keyframe)
    shown, first = np.unique(np.array(pts, np.int64), return_index=True)
    if not len(shown) or stream.time_base is None:
        raise _invalid_video_error(location, "no video frame")
    return FrameIndex(shown, np.array(key, np.bool_)[first], stream.time_base)


@contextmanager
def _open_video(location: str) -> Iterator[tuple[InputContainer, VideoStream]]:
    import av  # noqa: PLC0415 - heavy

    # PyAV 18 refuses a video whose tags are no UTF-8. Later versions take it, and no longer know this argument.
    tolerance: dict[str, Any] = {"metadata_errors": "replace"} if av.__version__.startswith("18.") else {}
    with local_copy(location) as path:
        try:
            container = av.open(str(path), **tolerance)
        except av.FFmpegError as error:
            raise _invalid_video_error(location, error.strerror or type(error).__name__) from error
        with container:
            if not container.streams.video:
                raise _invalid_video_error(location, "no video stream")
            stream = container.streams.video[0]
            # None for an unknown codec, although PyAV's type annotations do not allow it.
            if getattr(stream, "codec_context", None) is None:
                raise _invalid_video_error(location, "an unsupported codec")
            stream.codec_context.thread_type = "AUTO"
            yield container, stream


def _invalid_video_error(location: str, found: str) -> InputError:
    return InputError(
        "E-VIDEO-01", "the video cannot be read", where=location, found=found,
        expected="an MP4, MOV or MKV with H.264 or H.265",
        hint="copy it again from the card; if the drone lost power while recording, put the card back into the drone, "
        "which repairs the video",
    )  # fmt: skip
