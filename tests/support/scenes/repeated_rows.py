"""Nadir photos of rows of equal modules or trees, in which most of the texture repeats."""

from __future__ import annotations

from dataclasses import dataclass
from datetime import UTC, datetime, timedelta
from enum import Enum
from pathlib import Path

import cv2
import numpy as np
from PIL import Image
from PIL.ExifTags import GPS, IFD

from epitransfer.pipeline.core.geodesy.enu import EnuFrame
from epitransfer.pipeline.core.geometry.cameras import Camera
from epitransfer.pipeline.core.geometry.poses import CameraPose
from epitransfer.pipeline.core.geometry.rotations import enu_from_cam
from epitransfer.pipeline.example.photos import LoggedPose, exif_tags, save_untagged_photo

LENS = Camera("pinhole", 640, 480, 520.0, 520.0, 319.5, 239.5, (0.0,) * 5)
FLYING_M = 30.0
ORIGIN = EnuFrame(47.3, 8.5, 450.0)
_TEXEL_M, _SITE_M = 0.05, 130.0
_STRIPS, _PER_STRIP = 3, 5
_PACKET = (
    '<x:xmpmeta xmlns:x="adobe:ns:meta/"><rdf:RDF xmlns:rdf="http://www.w3.org/1999/02/22-rdf-syntax-ns#">'
    '<rdf:Description xmlns:drone-dji="http://www.dji.com/drone-dji/1.0/" {}/></rdf:RDF></x:xmpmeta>'
)


class Positions(Enum):
    """What the tags say: the sigma that all positions share, and that of each, m."""

    RTK = (0.0, 0.015)
    PLAIN = (1.2, 0.15)
    NONE = (np.nan, np.nan)


@dataclass(frozen=True)
class Rows:
    """The rows run east, and float above level ground."""

    seed: int
    period_m: tuple[float, float]  # along a row, and from row to row
    height_m: float
    repeating: float  # share of the fine texture
    base_m: float  # between two photos
    heading_rad: float

    @classmethod
    def from_seed(cls, seed):
        """Every second site has its photos a whole number of modules apart, which is the hardest choice."""
        rng = np.random.default_rng(seed)
        along_m, across_m = (np.round(rng.uniform((1.0, 4.0), (3.5, 6.0)) / _TEXEL_M) * _TEXEL_M).tolist()
        base_m, heading_rad = rng.uniform(6.0, 9.0), rng.uniform(0.0, np.pi)
        if seed % 2:
            base_m, heading_rad = along_m * round(base_m / along_m), 0.5 * np.pi
        return cls(seed, (along_m, across_m), rng.uniform(0.5, 2.5), rng.uniform(0.6, 0.97), base_m, heading_rad)

    def poses(self):
        """Strips there and back, with a little sway."""
        rng, count = np.random.default_rng(self.seed + 1000), _STRIPS * _PER_STRIP
        strip, step = np.divmod(np.arange(count), _PER_STRIP)
        is_back = strip % 2 == 1
        ahead_m = self.base_m * (np.where(is_back, _PER_STRIP - 1 - step, step) - 0.5 * (_PER_STRIP - 1))
        aside_m = 12.0 * (strip - 0.5 * (_STRIPS - 1))
        sine, cosine = np.sin(self.heading_rad), np.cos(self.heading_rad)
        level = [sine * ahead_m + cosine * aside_m, cosine * ahead_m - sine * aside_m, np.full(count, FLYING_M)]
        sway = np.radians(rng.normal(0.0, (2.0, 0.7, 0.0), (count, 3)))
        angles = sway + np.column_stack([self.heading_rad + np.pi * is_back, np.full(count, -0.5 * np.pi), 0 * strip])
        return CameraPose(enu_from_cam(*angles.T), np.column_stack(level) + rng.normal(0.0, 0.25, (count, 3))), angles

    def write(self, folder: Path, positions: Positions) -> CameraPose:
        """Writes the photos 00.JPG, 01.JPG and so on; returns their true poses."""
        folder.mkdir(parents=True, exist_ok=True)
        rng, (truth, angles) = np.random.default_rng(self.seed + 2000), self.poses()
        ground, rows = self._paint(rng, 90.0), self._paint(rng, 150.0)
        common_m, own_m = positions.value
        logged = truth.centre + common_m * rng.normal(size=3) + own_m * rng.normal(size=truth.centre.shape)
        angles = angles + np.radians(rng.normal(0.0, (1.5, 0.3, 0.3)))
        for k, (rotation, centre) in enumerate(zip(truth.rotation, truth.centre, strict=True)):
            grey = self._render(ground, rows, rotation, centre) + rng.normal(0.0, 2.0, (LENS.height, LENS.width))
            picture = cv2.cvtColor(grey.clip(0, 255).astype(np.uint8), cv2.COLOR_GRAY2RGB)
            file, time = folder / f"{k:02d}.JPG", datetime(2024, 6, 1, 10, tzinfo=UTC) + timedelta(seconds=3 * k)
            if positions is Positions.NONE:
                save_untagged_photo(file, picture, LENS, time)
            else:
                place = [float(one) for one in ORIGIN.geodetic_from_enu(logged[k])]
                _save_tagged(file, picture, LoggedPose(time, *place, logged[k, 2], angles[k]), positions)
        return truth

    def _paint(self, rng, brightness):
        side = round(_SITE_M / _TEXEL_M)
        columns, rows = (round(one / _TEXEL_M) for one in self.period_m)
        module = _make_noise(rng, rows, columns)
        repeated = np.tile(module, (side // rows + 1, side // columns + 1))[:side, :side]
        mixed = np.sqrt(self.repeating) * repeated + np.sqrt(1.0 - self.repeating) * _make_noise(rng, side, side)
        return (brightness + 28.0 * mixed).astype(np.float32)

    def _render(self, ground, rows, rotation, centre):
        u, v = np.meshgrid(np.arange(LENS.width) - LENS.cx, np.arange(LENS.height) - LENS.cy)
        rays = np.dstack([u, v, np.full(u.shape, LENS.fx)]) @ rotation.T
        layers = []
        for texture, height_m in ((ground, 0.0), (rows, self.height_m)):
            at_m = centre[:2] + rays[..., :2] * (height_m - centre[2]) / rays[..., 2:]
            texels = ((at_m + 0.5 * _SITE_M) / _TEXEL_M).astype(np.float32)
            layers.append(cv2.remap(texture, texels, None, cv2.INTER_LINEAR))
        is_row = at_m[..., 1] / self.period_m[1] % 1.0 < 0.6
        return cv2.GaussianBlur(np.where(is_row, layers[1], layers[0]), (0, 0), 0.6)


def _make_noise(rng, rows, columns):
    """Blobs of several sizes with a sigma of 1. The image continues at its opposite edge."""
    white, pad = rng.normal(size=(rows, columns)).astype(np.float32), 20
    wrapped = np.pad(white, pad, "wrap")
    noise = sum(sigma**0.7 * cv2.GaussianBlur(wrapped, (0, 0), sigma) for sigma in (1.5, 4.0))[pad:-pad, pad:-pad]
    return noise / noise.std()


def _save_tagged(file, picture, pose, positions):
    yaw, pitch, roll = np.degrees(pose.gimbal_rad)
    tags = {
        "AbsoluteAltitude": f"{pose.navd88_m:+.3f}",
        "RelativeAltitude": f"{pose.above_takeoff_m:+.3f}",
        "GimbalYawDegree": f"{(yaw + 180.0) % 360.0 - 180.0:+.2f}",
        "GimbalPitchDegree": f"{pitch:+.2f}",
        "GimbalRollDegree": f"{roll:+.2f}",
    }
    if positions is Positions.RTK:
        tags |= {"RtkFlag": "50"} | dict.fromkeys(("RtkStdLon", "RtkStdLat", "RtkStdHgt"), f"{positions.value[1]}")
    exif = exif_tags(LENS, pose)
    del exif.get_ifd(IFD.GPSInfo)[GPS.GPSHPositioningError]
    packet = _PACKET.format(" ".join(f'drone-dji:{name}="{value}"' for name, value in tags.items()))
    Image.fromarray(picture).save(file, "JPEG", quality=92, exif=exif, xmp=packet.encode())
