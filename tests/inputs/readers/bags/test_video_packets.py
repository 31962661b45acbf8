"""Frames of H.264 and H.265 in a bag keep their times, also if the recording begins between key frames."""

import cv2
import numpy as np
import pytest

from tests.support.files.driver_bags import row, write_bag
from tests.support.shortcuts import read_images


@pytest.mark.parametrize(("encoder", "name"), [("libx264", "h264"), ("libx265", "h265")])
def test_a_frame_has_the_time_of_its_message(tmp_path, encoder, name):
    av = pytest.importorskip("av")
    codec = av.CodecContext.create(encoder, "w")
    codec.width, codec.height, codec.pix_fmt, codec.gop_size, codec.framerate = 64, 64, "yuv420p", 4, 10
    own = {"x265-params": "log-level=none:scenecut=0"} if name == "h265" else {"x264-params": "scenecut=0"}
    codec.options = {"tune": "zerolatency", **own}
    frames = [av.VideoFrame.from_ndarray(np.full((64, 64, 3), 20 * k, np.uint8), "bgr24") for k in range(12)]
    packets = [np.frombuffer(bytes(one), np.uint8) for frame in [*frames, None] for one in codec.encode(frame)]
    rows = [
        row(k / 10, "/video", "sensor_msgs/CompressedImage", format=name, data=one) for k, one in enumerate(packets)
    ]
    found = read_images(str(write_bag(tmp_path / "a.mcap", rows[1:])), "/video", [rows[k][0] for k in (2, 6, 11)])
    greys = {time_ns: cv2.imdecode(np.frombuffer(data, np.uint8), 0).mean() for time_ns, data, _ in found}
    assert greys == pytest.approx({rows[6][0]: 120, rows[11][0]: 220}, abs=6)
