"""Videos whose frames show their own number."""

from collections.abc import Sequence
from fractions import Fraction
from pathlib import Path

import av
import cv2
import numpy as np

WIDTH, HEIGHT, BITS = 128, 64, 8
CODECS = [codec for codec in ("libx264", "mpeg4") if codec in av.codecs_available]
# 30000/1001 Hz with a gap, as a recorder that drops frames leaves it; ticks of 1/30000 s.
TICKS = [1001 * i + (3003 if i >= 40 else 0) for i in range(75)]


def painted(number: int) -> np.ndarray:
    """A grey image whose eight columns are the bits of a number, bright or dark, above the same inverted."""
    bits = np.array([(number >> bit) & 1 for bit in range(BITS)])
    halves = np.stack([bits, 1 - bits]) * 180 + 40
    return np.kron(halves, np.ones((HEIGHT // 2, WIDTH // BITS))).astype(np.uint8)


def told(png: bytes) -> int:
    """The number painted in an image; the halves must agree."""
    image = cv2.imdecode(np.frombuffer(png, np.uint8), cv2.IMREAD_GRAYSCALE)
    assert image.shape == (HEIGHT, WIDTH)
    blocks = image.reshape(2, HEIGHT // 2, BITS, WIDTH // BITS).mean(axis=(1, 3))
    assert np.all(np.abs(blocks[0] - blocks[1]) > 120)
    return int(np.sum((blocks[0] > 128) << np.arange(BITS)))


def write_video(path: Path, codec: str = CODECS[0], ticks: Sequence[int] = TICKS, rotation_deg: int = 0) -> Path:
    with av.open(str(path), "w") as container:
        container.metadata["creation_time"] = "2024-06-01T08:00:00.000000Z"
        stream = container.add_stream(codec, rate=Fraction(30000, 1001))
        encoder = stream.codec_context
        encoder.width, encoder.height, encoder.pix_fmt = WIDTH, HEIGHT, "yuv420p"
        stream.time_base = encoder.time_base = Fraction(1, 30000)
        encoder.gop_size = 12
        encoder.max_b_frames = 2
        encoder.bit_rate = 2_000_000
        if rotation_deg:
            stream.set_display_rotation(rotation_deg)
        for number, tick in enumerate(ticks):
            frame = av.VideoFrame.from_ndarray(painted(number), format="gray").reformat(format="yuv420p")
            frame.pts, frame.time_base = tick, Fraction(1, 30000)
            container.mux(stream.encode(frame))
        container.mux(stream.encode())
    return path
