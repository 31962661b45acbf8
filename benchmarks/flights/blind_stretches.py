"""Draws stretches of real flights, and writes them with planted falsehoods and losses."""

from __future__ import annotations

import zlib
from collections.abc import Iterator, Sequence
from dataclasses import dataclass
from pathlib import Path

import numpy as np
import pandas as pd
from PIL import Image
from PIL.ExifTags import GPS, IFD, Base

from benchmarks.flights.flight_data import CACHE
from epitransfer.pipeline.core.geometry.arrays import Floats
from epitransfer.pipeline.core.geometry.rotations import rotation_from_quaternion, rotation_from_vector
from epitransfer.pipeline.inputs.readers.photos.camera_intrinsics import focal_px_from_35mm
from epitransfer.pipeline.inputs.readers.photos.photo_records import PhotoRecord, read_photo

# By half and flight: the number of its straight oblique strips, and of its other stretches.
HALVES = {
    "tuning": {"campus": (26, 6), "lewis": (0, 10), "h20t": (0, 12), "seneca": (0, 16), "weedon": (0, 8)},
    "unseen": {"fields": (46, 8), "chia": (6, 24), "sheffield": (0, 30), "swindale": (0, 24), "deer": (0, 18)},
}
LISTS = {"campus": "positions.csv", "fields": "positions.csv", "swindale": "ImageGeolocation.csv"}

# The tag over the true focal length; 0 removes the tag.
_FOCAL_FACTORS = {"half": 0.5, "longer": 1.4, "double": 2.0, "triple": 3.0, "untagged": 0.0}
_QUARTER_TURNS = {"sideways": 1, "inverted": 2}
_OF_LENS = (*_FOCAL_FACTORS, "cropped", "", "")
_OF_LOG = ("no-attitudes", "only-positions", "")
_OF_PIXELS = ("small", "small", *_QUARTER_TURNS, "", "", "")
_LONG_SIDE_PX, _SMALL_SIDE_PX = 1000, 480
_CROP_SHARE = 0.7
_FEWEST_PHOTOS, _MOST_PHOTOS = 6, 14
# A straight strip leaves its line by less than this share of its length, and its camera turns by less than this angle.
_STRAIGHT_SHARE, _STRAIGHT_DEG = 0.05, 15.0
_OBLIQUE_DEG = (-75.0, -10.0)
# A shorter way is a hover.
_SHORTEST_M = 25.0
_XMP = (
    '<x:xmpmeta xmlns:x="adobe:ns:meta/"><rdf:RDF xmlns:rdf="http://www.w3.org/1999/02/22-rdf-syntax-ns#">'
    '<rdf:Description xmlns:drone-dji="http://www.dji.com/drone-dji/1.0/" {}/></rdf:RDF></x:xmpmeta>'
)


@dataclass(frozen=True, slots=True)
class Stretch:
    """Successive photos of a flight, and what is done to them."""

    flight: str
    number: int
    frames: Sequence[str]
    damages: Sequence[str]
    is_oblique_strip: bool
    true_focal_px: float

    @property
    def name(self) -> str:
        """Of its folder and its row."""
        return "-".join([self.flight, str(self.number), "+".join(self.damages)])

    @property
    def quarter_turns(self) -> int:
        """Of its pixels, counterclockwise."""
        return sum(_QUARTER_TURNS.get(damage, 0) for damage in self.damages)

    @property
    def crop_share(self) -> float:
        """The share of each side that is kept."""
        return _CROP_SHARE if "cropped" in self.damages else 1.0

    @property
    def focal_factor(self) -> float:
        """Of its tag; 0 without one."""
        return next((_FOCAL_FACTORS[damage] for damage in self.damages if damage in _FOCAL_FACTORS), 1.0)

    @property
    def original_from_turned(self) -> Floats:
        """(3, 3) between the axes of the camera before and after its pixels are turned."""
        return rotation_from_vector(np.array([0.0, 0.0, 0.5 * np.pi * self.quarter_turns]))

    def to_original(self, pixels: Floats, size: Sequence[int], original_size: Sequence[int]) -> Floats:
        """Pixels (n, 2) of a written photo in the original."""
        centred = (pixels - 0.5 * (np.array(size) - 1.0)) @ self.original_from_turned[:2, :2].T
        return centred * self.crop_share * max(original_size) / max(size) + 0.5 * (np.array(original_size) - 1.0)


def draw_stretches(flight: str, truth: Path, n_strips: int, n_others: int) -> Iterator[Stretch]:
    """From the run of the whole flight. Each stretch has at least one damage."""
    frames = pd.read_parquet(truth / "frames.parquet").set_index("frame_id")
    poses = pd.read_parquet(truth / "poses.parquet").query("refined").set_index("frame_id")
    poses = poses.loc[frames.loc[poses.index].sort_values(["time", "frame_id"]).index]
    focals_px = pd.read_parquet(truth / "refined_cameras.parquet").set_index("camera_id").fx
    sizes = range(_FEWEST_PHOTOS, _MOST_PHOTOS + 1)
    windows = [poses[first : first + size] for size in sizes for first in range(len(poses) - size + 1)]
    windows = [window for window in windows if np.linalg.norm(np.ptp(_list_centres(window), axis=0)) > _SHORTEST_M]
    strips = [window for window in windows if _is_oblique_strip(window)]
    rng = np.random.default_rng(zlib.crc32(flight.encode()))
    for number, choices in enumerate([strips] * n_strips + [windows] * n_others):
        window = choices[rng.integers(len(choices))]
        damages: list[str] = []
        while not damages:
            damages = [str(one) for kind in (_OF_LENS, _OF_LOG, _OF_PIXELS) if (one := rng.choice(kind))]
        focal_px = float(focals_px[frames.camera_id[window.index[0]]])
        yield Stretch(flight, number, list(window.index), damages, _is_oblique_strip(window), focal_px)


def _list_centres(poses: pd.DataFrame) -> Floats:
    return np.array(poses[["east_m", "north_m", "up_m"]])


def _is_oblique_strip(poses: pd.DataFrame) -> bool:
    centres_m = _list_centres(poses)
    spread_m = np.linalg.svd(centres_m - centres_m.mean(axis=0), compute_uv=False)
    axes = rotation_from_quaternion(np.array(poses[["qw", "qx", "qy", "qz"]]))[:, :, 2]
    pitch_deg = np.degrees(np.arcsin(np.median(axes[:, 2])))
    is_straight = spread_m[1] < _STRAIGHT_SHARE * spread_m[0]
    is_steady = np.min(axes @ axes.T) > np.cos(np.radians(_STRAIGHT_DEG))
    return bool(is_straight and is_steady and _OBLIQUE_DEG[0] < pitch_deg < _OBLIQUE_DEG[1])


def write_stretch(stretch: Stretch, folder: Path) -> list[str | Path]:
    """Writes small copies with plain tags, and their list of positions; returns the options that name them."""
    source = CACHE / stretch.flight
    files = {file.stem: file for file in (source / "photos").iterdir()}
    (folder / "photos").mkdir(parents=True)
    for name in stretch.frames:
        _write_photo(stretch, files[name], folder / "photos" / f"{name}.jpg")
    if stretch.flight not in LISTS:
        return ["--photos", folder / "photos"]
    rows = pd.read_csv(source / LISTS[stretch.flight])
    rows = rows[[Path(name).stem in stretch.frames for name in rows.iloc[:, 0]]]
    if "only-positions" in stretch.damages:
        rows = rows.rename(columns={"above_home_m": "altitude"})
    rows.to_csv(folder / "positions.csv", index=False)
    return ["--photos", folder / "photos", "--logs", folder / "positions.csv"]


def _write_photo(stretch: Stretch, original: Path, copy: Path) -> None:
    record = read_photo(str(original))
    long_side_px = _SMALL_SIDE_PX if "small" in stretch.damages else _LONG_SIDE_PX
    scale = min(stretch.crop_share, long_side_px / max(record.width, record.height))
    size = round(scale * record.width), round(scale * record.height)
    with Image.open(original) as image:
        image.draft("RGB", (round(size[0] / stretch.crop_share), round(size[1] / stretch.crop_share)))
        margins = 0.5 * (1.0 - stretch.crop_share) * np.array(image.size)
        box = (*margins, *(image.size - margins))
        pixels = image.resize(size, Image.Resampling.LANCZOS, box).rotate(90 * stretch.quarter_turns, expand=True)
    pixels.save(copy, quality=92, exif=_describe_exif(stretch, record), xmp=_describe_xmp(stretch, record))


def _describe_exif(stretch: Stretch, record: PhotoRecord) -> Image.Exif:
    exif = Image.Exif()
    exif[Base.Make] = "Plain"
    exif[Base.Model] = "Camera"
    of_exposure = exif.get_ifd(IFD.Exif)
    if record.time:
        of_exposure[Base.DateTimeOriginal] = f"{record.time:%Y:%m:%d %H:%M:%S}"
    if stretch.focal_factor:
        true_35mm = stretch.true_focal_px / focal_px_from_35mm(1.0, record.width, record.height)
        of_exposure[Base.FocalLengthIn35mmFilm] = round(stretch.focal_factor * true_35mm)
    if record.position:
        with Image.open(record.location) as image:
            logged = image.getexif().get_ifd(IFD.GPSInfo)
        exif[IFD.GPSInfo] = {tag: logged[tag] for tag in range(GPS.GPSLatitudeRef, GPS.GPSTimeStamp) if tag in logged}
    return exif


def _describe_xmp(stretch: Stretch, record: PhotoRecord) -> bytes:
    """DJI's height above take-off and gimbal angles, as far as the photo has and keeps them."""
    if record.relative_m is None or "only-positions" in stretch.damages:
        return b""
    tags = {"RelativeAltitude": record.relative_m}
    if (attitude := record.attitude) and "no-attitudes" not in stretch.damages:
        tags["GimbalYawDegree"] = attitude.yaw_deg
        tags["GimbalPitchDegree"] = attitude.pitch_deg
        tags["GimbalRollDegree"] = attitude.roll_deg
    return _XMP.format(" ".join(f'drone-dji:{name}="{value:+.2f}"' for name, value in tags.items())).encode()
