"""The card of a multispectral rig above a level field, rendered with OpenCV and MicaSense's formula backwards."""

from __future__ import annotations

import hashlib
from collections.abc import Mapping
from dataclasses import replace
from functools import cache
from pathlib import Path

import cv2
import numpy as np
from PIL import Image, TiffImagePlugin

from epitransfer.pipeline.core.flight import ImageFile
from epitransfer.pipeline.core.geometry.arrays import AnyArray, Floats
from epitransfer.pipeline.core.geometry.cameras import Camera
from epitransfer.pipeline.core.geometry.poses import CameraPose
from tests.support.files.photo_files import PLACE, exif_block, vendor_packet

HEIGHT_M, SIZE, FOCAL_PX = 40.0, (400, 300), 320.0
# In the order of the card: wavelength, reflectance of soil and of leaves, irradiance, and reflectance of the panel.
BANDS = {
    "Blue": (475, 0.08, 0.03, 1.3, 0.50),
    "Green": (560, 0.12, 0.09, 1.4, 0.52),
    "Red": (668, 0.20, 0.04, 1.2, 0.54),
    "NIR": (840, 0.25, 0.55, 0.8, 0.46),
    "Red edge": (717, 0.22, 0.25, 1.0, 0.48),
}
PLACES = [(x, y) for y in (0.0, 14.0) for x in (0.0, 12.0, 24.0)]
LIGHTS = (1.0, 0.6, 1.1, 0.8, 1.0, 1.3)
_DOWN, _CELL_M, _WEST_M = np.diag([1.0, -1.0, -1.0]), 0.1, -50.0
_PIXELS = np.mgrid[: SIZE[0], : SIZE[1]].T.astype(np.float64)


@cache
def _patterns() -> AnyArray:
    """The share of leaves, and a brightness that all bands share."""
    noise = np.random.default_rng(0).normal(size=(1200, 1200, 2)).astype(np.float32)
    smooth = 10.0 * cv2.GaussianBlur(noise, (0, 0), 3.0) + 25.0 * cv2.GaussianBlur(noise, (0, 0), 10.0)
    return (0.5, 1.0) + (0.5, 0.2) * np.tanh(smooth)


def reflectance(band: str, xy: Floats) -> Floats:
    """The truth at places (rows, columns, 2)."""
    at = ((xy - _WEST_M) / _CELL_M).astype(np.float32)
    leaves, brightness = cv2.split(cv2.remap(_patterns(), at, None, cv2.INTER_CUBIC))
    return (BANDS[band][1] * (1.0 - leaves) + BANDS[band][2] * leaves) * brightness


@cache
def field_view(band: str, number: int) -> Floats:
    """Each lens but green differs from its tags, and is turned and shifted; each exposure turns it a little more."""
    k = list(BANDS).index(band) - 1
    focal = FOCAL_PX * (1.0 + 0.004 * k)
    matrix = np.array([[focal, 0.0, 199.5 + k], [0.0, focal, 149.5], [0.0, 0.0, 1.0]])
    plane = cv2.undistortPoints(_PIXELS.reshape(-1, 1, 2), matrix, np.array([0.01 * k, 0.0, 0.0, 0.0]))
    turn = k * np.array([0.01, -0.008, 0.005]) + np.sign(k) * 0.002 * np.sin([number, 2 * number + k, 0])
    rays = np.dstack([plane.reshape(_PIXELS.shape), np.ones(SIZE[::-1])]) @ (_DOWN @ cv2.Rodrigues(turn)[0]).T
    return reflectance(band, np.add(PLACES[number], (0.03 * k, 0.0)) - HEIGHT_M * rays[..., :2] / rays[..., 2:])


def panel_view(band: str, *, code: bool = True) -> Floats:
    """A panel in its dark case, on the field."""
    view = field_view(band, 0).copy()
    view[60:240, 40:360], view[100:200, 220:320] = 0.03, BANDS[band][4]
    if code:
        modules = cv2.QRCodeEncoder.create().encode("RP04-1234567-SC")
        view[88:213, 60:185] = 0.03 + 0.6 * cv2.resize(modules, (125, 125), interpolation=cv2.INTER_NEAREST) / 255.0
    return view


def write_band(
    folder: Path,
    band: str,
    number: int,
    view: Floats | None = None,
    tags: Mapping[str, str | None] | None = None,
    taken: str = "",
) -> ImageFile:
    """Writes the photo of an exposure, or a `view` before the flight. `tags` replace those of XMP; None removes one."""
    k, light = list(BANDS).index(band), BANDS[band][3] * (LIGHTS[number] if view is None else 0.9)
    time_s, gain, a = 0.001 * (1.0 + 0.25 * ((number + k) % 3)), 1 + (number + k) % 2, (0.002 + 0.0004 * k, 1e-7, 2e-5)
    radius, row = np.hypot(*(_PIXELS - (205.0, 145.0)).T).T, _PIXELS[..., 1]
    response = (
        (1.0 + 1e-4 * radius - 4e-6 * radius**2) * (1.0 + a[1] * row / time_s - a[2] * row) * gain * time_s / a[0]
    )
    counts = 4800.0 + 65536.0 * response * (field_view(band, number) if view is None else view) * light / np.pi
    stated = {
        "BandName": band, "CentralWavelength": BANDS[band][0], "WavelengthFWHM": 20, "CaptureUUID": f"id{number}",
        "RadiometricCalibration": ",".join(map(str, a)), "VignettingCenter": "205,145",
        "VignettingPolynomial": "1e-4,-4e-6,0,0,0,0", "HorizontalIrradiance": 100.0 * light, "Yaw": 0, "Pitch": 0,
        "Roll": 0, **(tags or {}),
    }  # fmt: skip
    x, y = PLACES[number % len(PLACES)]
    east_deg = x / 111_320.0 / np.cos(np.radians(PLACE["latitude"]))
    place = {"latitude": PLACE["latitude"] + y / 111_200.0, "longitude": PLACE["longitude"] + east_deg, "altitude": 140}
    taken = taken or f"2024:06:01 08:12:{4 * number:02d}"
    exif = exif_block(
        place=place, model="RedEdge-M", software="v7.0.0", taken=taken, xA405=None,
        x829A=TiffImagePlugin.IFDRational(time_s), x8827=100 * gain, x920A=4.0, xA20E=FOCAL_PX / 4.0, xA210=4,
    )  # fmt: skip
    exif[0x010F], exif[0xC61A] = "MicaSense", 4800
    exif[700] = vendor_packet({f"c:{name}": text for name, text in stated.items() if text is not None})
    path = folder / f"IMG_{number:04d}_{k + 1}.tif"
    # Pillow writes the directories of EXIF only from their bytes.
    Image.fromarray(counts.round().clip(0, 65535).astype(np.uint16)).save(path, exif=exif.tobytes())
    return ImageFile(str(path), hashlib.sha256(path.read_bytes()).hexdigest())


def write_card(folder: Path, tags: Mapping[str, str | None] | None = None) -> list[ImageFile]:
    """The green photo of each exposure, with those of the other lenses."""
    folder.mkdir(exist_ok=True)
    exposures = ({band: write_band(folder, band, k, tags=tags) for band in BANDS} for k in range(len(PLACES)))
    return [replace(one.pop("Green"), other_lenses=tuple(one.values())) for one in exposures]


CAMERA = Camera("pinhole", *SIZE, FOCAL_PX, FOCAL_PX, 199.5, 149.5)
POSES = [CameraPose(_DOWN, np.array([x, y, HEIGHT_M])) for x, y in PLACES]
