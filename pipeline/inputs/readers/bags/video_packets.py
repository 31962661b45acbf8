"""Decodes H.264, H.265, VP9 and AV1 in a bag: each message has one frame. Needs the extra `video`."""

from __future__ import annotations

from collections.abc import Container, Iterator
from contextlib import suppress

from epitransfer.pipeline.core.geometry.arrays import AnyArray

# FFmpeg's decoders, by a part of the name that a message gives: h264, libx264, hevc_nvenc.
_CODECS = {"264": "h264", "265": "hevc", "hevc": "hevc", "vp9": "vp9", "av1": "libdav1d"}


def find_codec(encoding: str) -> str:
    """The decoder for the encoding of an image topic; empty if that is no video."""
    return next((codec for part, codec in _CODECS.items() if part in encoding.lower()), "")


class PacketDecoder:
    """Takes all messages of a topic in their order."""

    def __init__(self, codec: str) -> None:
        import av  # noqa: PLC0415 - heavy

        self._context = av.CodecContext.create(codec, "r")

    def decode(self, data: bytes | None, time_ns: int, wanted: Container[int]) -> Iterator[tuple[int, AnyArray]]:
        """The wanted frames that are now complete, in BGR; without `data`, the last ones."""
        import av  # noqa: PLC0415 - heavy

        packet = None
        if data is not None:
            packet = av.Packet(data)
            packet.pts = time_ns
        # A recording begins between two key frames, and may lose packets.
        with suppress(av.FFmpegError):
            for frame in self._context.decode(packet):  # type: ignore[attr-defined]
                if frame.pts in wanted and not frame.is_corrupt:
                    yield frame.pts, frame.to_ndarray(format="bgr24")
