"""The tags of a Sequoia's colour camera: its readout time, its velocity, and the gyroscope that steadies its rows."""

import base64
import struct
from collections.abc import Callable
from pathlib import Path

import cv2
import numpy as np
import pytest
from PIL import Image

from epitransfer.pipeline.inputs.readers.photos.camera_intrinsics import camera_from_tags
from epitransfer.pipeline.inputs.readers.photos.dji_tags import read_velocity
from epitransfer.pipeline.inputs.readers.photos.image_decoding import decode_image, decode_reduced
from epitransfer.pipeline.inputs.readers.photos.photo_records import read_photo
from epitransfer.pipeline.inputs.readers.photos.photo_tags import Exif, Xmp
from tests.support.files.photo_files import exif_block, vendor_packet

WIDTH, HEIGHT, FOCAL_PX, READOUT_S = 640, 480, 500.0, 0.168
# After the first sample: the tagged 28 ms, the camera's 42 ms, and half the readout.
MIDDLE_S = 0.154
DOTS = [(u, v) for u in (100.0, 320.0, 540.0) for v in (60.0, 150.0, 240.0, 330.0, 420.0)]


def turn_rad(time_s: float) -> np.ndarray:
    """Of a shaking camera since its middle row, on its own axes."""
    since_s = time_s - MIDDLE_S
    return np.array([0.4 * since_s + 3.0 * since_s**2, -0.02 * np.sin(30.0 * since_s), 0.6 * since_s])


def encode_samples(change: Callable[[list[tuple]], list[tuple]] = list) -> str:
    rows = []
    for ms in range(240):
        right, down, forward = (turn_rad(ms / 1e3 + 1e-5) - turn_rad(ms / 1e3 - 1e-5)) / 2e-5
        rows.append((700_000_000 + 1000 * ms, -down, right, forward, 1))
    return base64.encodebytes(b"".join(struct.pack("<Q3fI", *row) for row in change(rows))).decode()


def write_shaken_dots(path: Path, samples: str, model: str = "Sequoia") -> bytes:
    """Each row is drawn with the attitude of its own instant."""
    picture = np.zeros((HEIGHT, WIDTH))
    centre = np.array([WIDTH - 1, HEIGHT - 1]) / 2.0
    for row in range(HEIGHT):
        rotation = cv2.Rodrigues(turn_rad(MIDDLE_S + READOUT_S * (row - centre[1]) / HEIGHT))[0]
        rays = np.column_stack([np.arange(WIDTH) - centre[0], np.full(WIDTH, row - centre[1]), [FOCAL_PX] * WIDTH])
        steady = rays @ rotation.T
        pixels = FOCAL_PX * steady[:, :2] / steady[:, 2:] + centre
        picture[row] = np.exp(-np.sum((pixels[:, None] - DOTS) ** 2, axis=2).min(axis=1) / 18.0)
    tags = {
        "c:PerspectiveFocalLength": "5",
        "c:PrincipalPoint": "3.2,2.4",
        "c:LineReadoutTime": "350000",
        "c:IMUTimeOffset": "28000000",
        "c:IMUAngularVelocity": samples,
    }
    exif = exif_block(model=model, x920A=5.0, xA405=27, xA20E=100.0, xA210=4)
    Image.fromarray((255.0 * picture).astype(np.uint8)).save(path, exif=exif, xmp=vendor_packet(tags), quality=95)
    return path.read_bytes()


def measure_worst_dot_px(grey: np.ndarray) -> float:
    scale = WIDTH / grey.shape[1]
    found = cv2.connectedComponentsWithStats((grey > 60).astype(np.uint8))[3][1:]
    return np.linalg.norm((found[:, None] + 0.5) * scale - 0.5 - DOTS, axis=2).min(axis=0).max()


def test_the_gyroscope_steadies_each_row_at_any_scale(tmp_path: Path) -> None:
    data = write_shaken_dots(tmp_path / "a.jpg", encode_samples())
    assert measure_worst_dot_px(np.asarray(Image.open(tmp_path / "a.jpg"))) > 15.0
    assert measure_worst_dot_px(decode_image(data, colour=False)) < 0.3
    assert measure_worst_dot_px(decode_reduced(data, 320)[..., 0]) < 0.7
    assert any("gyroscope" in note for note in read_photo(str(tmp_path / "a.jpg")).notes)


@pytest.mark.parametrize(
    ("samples", "model"),
    [
        (encode_samples(), "unknown axes"),
        ("AAAA", "Sequoia"),
        ("", "Sequoia"),
        (encode_samples(lambda rows: rows[::-1]), "Sequoia"),
        (encode_samples(lambda rows: rows[:100]), "Sequoia"),
        (encode_samples(lambda rows: [*rows[:-1], (rows[-1][0], np.nan, 0.0, 0.0, 1)]), "Sequoia"),
    ],
    ids=["other model", "part of a sample", "empty", "unordered", "too few", "no number"],
)
def test_unusable_samples_leave_the_pixels(tmp_path: Path, samples: str, model: str) -> None:
    data = write_shaken_dots(tmp_path / "a.jpg", samples, model)
    np.testing.assert_array_equal(decode_image(data, colour=False), cv2.imread(str(tmp_path / "a.jpg"), 0))


@pytest.mark.parametrize(
    ("size", "tagged_size", "row_ns", "readout_s"),
    [
        ((4608, 3456), (4608, 3456), "47500", 0.164),
        ((1152, 864), (4608, 3456), "47500", 0.164),
        ((1152, 864), (1152, 864), "47500", 0.164),
        ((4608, 3456), (4608, 3456), "-2e+10", 0.0),
        ((4608, 3456), (4608, 3456), "2e+10", 0.0),
    ],
)
def test_the_readout_counts_the_rows_of_the_sensor(size, tagged_size, row_ns, readout_s) -> None:
    exif = Exif(focal_mm=4.88, focal_35mm=28.0, focal_plane_px_per_mm=746.27, pixel_size=tagged_size)
    xmp = Xmp({"Camera:LineReadoutTime": row_ns, "Camera:PrincipalPoint": "3.077,2.314"})
    assert camera_from_tags(exif, xmp, *size).camera.readout_s == pytest.approx(readout_s, abs=5e-4)


@pytest.mark.parametrize(
    ("model", "text", "velocity"),
    [
        ("Sequoia", "9.7,-5.9,0.5", (9.7, -5.9, 0.5)),
        ("Sequoia", "-2e+10,-2e+10,-2e+10", None),
        ("Disco", "1,2,3", None),
    ],
)
def test_the_velocity_is_read_where_its_axes_are_known(model, text, velocity) -> None:
    assert read_velocity(Exif("Parrot", model), Xmp({"Camera:IMULinearVelocity": text})) == velocity
