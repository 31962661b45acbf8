"""Rolling shutter correction by a gyroscope: turns each row of a photo back to the attitude of its middle row.

The camera model has one constant turn for each photo. A camera that shakes during a slow readout needs more. The
correction leaves the camera's travel in the pixels, and any turn that the samples miss; the adjustment models both.

A run computes with the corrected pixels. Marks and masks are in the stored ones, which other programs show.
"""

from __future__ import annotations

import base64
import json
from dataclasses import asdict, dataclass

import numpy as np

from epitransfer.pipeline.core.geometry.arrays import AnyArray, Floats
from epitransfer.pipeline.core.geometry.cameras import Camera
from epitransfer.pipeline.core.geometry.rotations import rotation_from_vector
from epitransfer.pipeline.inputs.readers.photos import dji_tags, makers
from epitransfer.pipeline.inputs.readers.photos.camera_intrinsics import camera_from_tags
from epitransfer.pipeline.inputs.readers.photos.photo_tags import (
    find_xmp_packet,
    read_intact_exif,
    read_xmp,
    xmp_number,
)

GYRO_TAG = "Camera:IMUAngularVelocity"
# The records of that tag, which is in Base64.
_SAMPLE = np.dtype([("time_us", "<u8"), ("rate_rad_s", "<f4", 3), ("flag", "<u4")])
# EXIF and XMP lie within two segments of a JPEG.
_HEAD_BYTES = 1 << 17
# A higher rate is damage: no survey camera turns by a full circle in a second.
_FASTEST_RAD_S = 2.0 * np.pi
# Outside the samples, the mean rate of this many at the nearer end goes on.
_END_SAMPLES = 10
# Nodes of the correction across and down the image, and the steps that find the row which saw a node.
_GRID, _STEPS = (144, 108), 8
# Largest relative difference of aspect ratios that resizing explains.
_SAME_ASPECT = 0.02
# Of stored seconds and radians. The last one is below a hundredth of a pixel.
_DECIMALS = 6


@dataclass(frozen=True, slots=True)
class GyroTrack:
    """How a camera turned while a photo was read."""

    camera: Camera  # By the tags, at the size of the file
    time_s: Floats  # (n,) after the exposure of the middle row
    turn_rad: Floats  # (n, 3) since that row, on the camera's axes

    def to_json(self) -> str:
        """For the column `frames.gyro_track`."""
        samples = np.column_stack([self.time_s, self.turn_rad]).round(_DECIMALS)
        return json.dumps({"camera": asdict(self.camera), "samples": samples.tolist()})

    @classmethod
    def from_json(cls, text: str) -> GyroTrack:
        """Undoes `to_json`."""
        stored = json.loads(text)
        lists = {name: tuple(value) for name, value in stored["camera"].items() if isinstance(value, list)}
        samples = np.array(stored["samples"])
        return cls(Camera(**stored["camera"] | lists), samples[:, 0], samples[:, 1:])

    def find_corrected(self, stored: Floats) -> Floats:
        """Where the corrected photo has the pixels (..., 2) of the file."""
        return self.camera.project(np.einsum("...ij,...j->...i", self._turn_rows(stored), self.camera.rays(stored)))

    def find_stored(self, corrected: Floats) -> Floats:
        """Where the file has the pixels (..., 2) of the corrected photo; NaN where the lens shows nothing."""
        rays = self.camera.rays(corrected)
        stored = corrected
        for _ in range(_STEPS):
            stored = self.camera.project(np.einsum("...ji,...j->...i", self._turn_rows(stored), rays))
        return stored

    def _turn_rows(self, stored: Floats) -> Floats:
        """Rotations (..., 3, 3) from the camera of each pixel's row to that of the middle row."""
        at_s = np.nan_to_num(self.camera.row_times(stored))
        return rotation_from_vector(_interpolate(at_s, self.time_s, self.turn_rad))


def read_gyro_track(data: bytes, width: int, height: int) -> GyroTrack | None:
    """The track in the tags of a JPEG; None without intact samples, or if the photo was turned or cropped."""
    head = data[:_HEAD_BYTES]
    if not data.startswith(b"\xff\xd8") or b"IMUAngularVelocity" not in head:
        return None
    try:
        xmp = read_xmp(find_xmp_packet(head))
        exif = read_intact_exif(head, maker_notes=False, packets=(xmp,))
        samples = np.frombuffer(base64.b64decode(xmp.tags[GYRO_TAG]), _SAMPLE)
        camera = camera_from_tags(exif, xmp, width, height).camera
    except (KeyError, ValueError):
        # Ingest reports damaged tags.
        return None
    sensor = makers.find_sensor(exif, width, height)
    offset_ns = xmp_number(xmp, "Camera:IMUTimeOffset")
    is_whole = abs(width / height / sensor.aspect - 1.0) <= _SAME_ASPECT and not dji_tags.read_crop(xmp)
    if not sensor.gyro or offset_ns is None or not camera.readout_s or not is_whole or len(samples) < _END_SAMPLES:
        return None
    middle_s = 1e-9 * offset_ns + sensor.gyro.delay_s + camera.readout_s / 2.0
    time_s = 1e-6 * (samples["time_us"] - samples["time_us"][0]) - middle_s
    is_ordered = np.all(np.diff(time_s) >= 0.0) and time_s[0] < 0.0 < time_s[-1]
    if not is_ordered or not np.all(np.abs(samples["rate_rad_s"]) < _FASTEST_RAD_S):
        return None
    if dji_tags.find_rotating_viewer(exif, xmp):
        return None
    return _integrate(camera, time_s, samples["rate_rad_s"] @ np.transpose(sensor.gyro.cam_from_gyro))


def _integrate(camera: Camera, time_s: Floats, rate_rad_s: Floats) -> GyroTrack:
    """Sums the rates (n, 3) by the trapezoidal rule. The angles are small, so their order does not matter."""
    time_s = np.concatenate([time_s[:1] - camera.readout_s, time_s, time_s[-1:] + camera.readout_s])
    before = rate_rad_s[:_END_SAMPLES].mean(axis=0)
    after = rate_rad_s[-_END_SAMPLES:].mean(axis=0)
    between = (rate_rad_s[1:] + rate_rad_s[:-1]) / 2.0
    steps_rad = np.vstack([np.zeros(3), before, between, after]) * np.diff(time_s, prepend=0.0)[:, None]
    turn_rad = np.cumsum(steps_rad, axis=0)
    return GyroTrack(camera, time_s, turn_rad - _interpolate(np.zeros(1), time_s, turn_rad))


def _interpolate(at_s: Floats, time_s: Floats, turn_rad: Floats) -> Floats:
    return np.stack([np.interp(at_s, time_s, axis) for axis in turn_rad.T], axis=-1)


def correct_rows(pixels: AnyArray, track: GyroTrack) -> AnyArray:
    """The photo (height, width[, 3]), at any scale, as a steady camera would see it. What no row saw is black."""
    import cv2  # noqa: PLC0415 - slow, and the stages that only read a track do not need it

    height, width = pixels.shape[:2]
    file_size = np.array([track.camera.width, track.camera.height])
    shares = np.stack(np.meshgrid(*((np.arange(count) + 0.5) / count for count in _GRID)), axis=-1)
    nodes = shares.reshape(-1, 2) * file_size - 0.5
    shift_shares = np.nan_to_num((track.find_stored(nodes) - nodes) / file_size, nan=1.0)
    shifts_px = (shift_shares * (width, height)).reshape(shares.shape).astype(np.float32)
    columns = cv2.resize(shifts_px[..., 0], (width, height)) + np.arange(width, dtype=np.float32)
    rows = cv2.resize(shifts_px[..., 1], (width, height)) + np.arange(height, dtype=np.float32)[:, None]
    return cv2.remap(pixels, columns, rows, cv2.INTER_LINEAR)
