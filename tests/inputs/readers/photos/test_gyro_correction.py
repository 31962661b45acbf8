"""The tags of a Sequoia's colour camera: its readout time, its velocity, and the gyroscope that steadies its rows."""

import base64
import struct
from collections.abc import Callable
from dataclasses import replace
from pathlib import Path

import cv2
import numpy as np
import pyarrow as pa
import pytest
from PIL import Image

from epitransfer.pipeline.core.flight import ImageFile
from epitransfer.pipeline.core.geometry.poses import CameraPose
from epitransfer.pipeline.core.workers.work import Work
from epitransfer.pipeline.inputs.control_points import MarkablePhotos, match_observations
from epitransfer.pipeline.inputs.images.fixed_pattern import hidden_pixels
from epitransfer.pipeline.inputs.images.masks import MaskedPhoto, add_masks
from epitransfer.pipeline.inputs.readers.files import find_masks
from epitransfer.pipeline.inputs.readers.photos.camera_intrinsics import camera_from_tags
from epitransfer.pipeline.inputs.readers.photos.dji_tags import read_velocity
from epitransfer.pipeline.inputs.readers.photos.image_decoding import decode_image, decode_reduced
from epitransfer.pipeline.inputs.readers.photos.photo_records import read_photo
from epitransfer.pipeline.inputs.readers.photos.photo_tags import Exif, Xmp
from epitransfer.pipeline.inputs.readers.text.control_points import parse_control_points
from epitransfer.pipeline.products.marking.ground_views import PosedPhoto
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


def find_stored_dots(path: Path) -> np.ndarray:
    """As a person marks them in another program, in the order of DOTS."""
    found = cv2.connectedComponentsWithStats((np.asarray(Image.open(path)) > 60).astype(np.uint8))[3][1:]
    return found[np.linalg.norm(found[:, None] - DOTS, axis=2).argmin(axis=0)]


def test_marks_are_in_the_stored_pixels(tmp_path: Path) -> None:
    path = tmp_path / "a.jpg"
    write_shaken_dots(path, encode_samples())
    record = read_photo(str(path))
    camera, marks = record.camera.camera, find_stored_dots(path)
    rows = [f"{k} 0 0 {u} {v} a.jpg p{k}" for k, (u, v) in enumerate(marks)]
    listed = parse_control_points("\n".join(["EPSG:32633", *rows]).encode(), "gcp_list.txt")
    photos = MarkablePhotos.of(pa.table({"frame_id": ["a"], "image": ["a.jpg"], "gyro_track": [record.gyro_track]}))
    points, _ = match_observations(listed, np.zeros((len(DOTS), 3)), 0.05, photos, {"a": camera})
    np.testing.assert_allclose([point.pixels[0] for point in points], DOTS, atol=0.3)

    pose = CameraPose(np.eye(3), np.zeros(3))
    photo = PosedPhoto("a", ImageFile(str(path), record.sha256), camera, pose, photos.find_track("a"))
    places_m = np.column_stack([DOTS - np.array([319.5, 239.5]), [FOCAL_PX] * len(DOTS)])
    np.testing.assert_allclose(photo.project(places_m), marks, atol=0.3)
    np.testing.assert_allclose(FOCAL_PX * photo.rays(marks), places_m, atol=0.3)
    np.testing.assert_array_equal(photo.read_colour()[..., 0], Image.open(path))


def test_a_mask_follows_the_rows_and_the_margin_is_hidden(tmp_path: Path) -> None:
    path, mask = tmp_path / "a.jpg", tmp_path / "a_mask.png"
    write_shaken_dots(path, encode_samples())
    Image.fromarray(np.asarray(Image.open(path)) < 20).save(mask)
    record = read_photo(str(path))
    image = ImageFile(str(path), record.sha256)
    photos = {"a": MaskedPhoto(image, (WIDTH, HEIGHT), gyro_track=record.gyro_track)}

    def find_hidden() -> np.ndarray:
        masks = find_masks([str(path)], None)
        patterns, _ = add_masks(Work(), {"a": "a.jpg"}, photos, masks, str(tmp_path), tmp_path)
        return hidden_pixels(replace(image, pattern=str(tmp_path / Path(patterns["a"]).name)), (WIDTH, HEIGHT))

    columns, rows = np.array(DOTS, int).T
    assert find_hidden()[rows, columns].all()
    mask.unlink()
    margin = find_hidden()
    assert not margin[rows, columns].any()
    # The camera has turned up at its last row, so that it never saw the foot of the steady picture.
    assert margin[-10:, WIDTH // 2].all()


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
    record = read_photo(str(tmp_path / "a.jpg"))
    assert record.gyro_track is None
    assert any("gyroscope" in note for note in record.notes) == (model == "Sequoia" and samples != "")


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
