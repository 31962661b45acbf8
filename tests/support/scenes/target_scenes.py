"""Survey targets on rough ground among decoys, and photos of them with known poses."""

from __future__ import annotations

import hashlib
from collections.abc import Sequence
from dataclasses import dataclass, replace
from itertools import product
from pathlib import Path

import cv2
import numpy as np
from pyproj import CRS, Transformer

from epitransfer.pipeline.core.flight import ImageFile
from epitransfer.pipeline.core.geodesy.enu import EnuFrame
from epitransfer.pipeline.core.geometry.arrays import Bytes, Floats
from epitransfer.pipeline.core.geometry.cameras import Camera
from epitransfer.pipeline.core.geometry.poses import CameraPose
from epitransfer.pipeline.core.geometry.rotations import enu_from_cam, rotation_from_vector
from epitransfer.pipeline.inputs.readers.files import ImageNames
from epitransfer.pipeline.inputs.readers.text.control_points import ControlPoint
from epitransfer.pipeline.inputs.readers.text.survey_points import SurveyList
from epitransfer.pipeline.products.marking.ground_views import MappedGround, PosedPhoto
from epitransfer.pipeline.products.marking.survey_marks import MarkedSurvey, MarkState, PosedMap

KINDS = ("chequered", "cross", "disc", "ArUco")
PIXEL_M = 0.04
SHIFT_M = (2.4, -1.7, 31.0)
_FRAME, _CRS = EnuFrame(47.0, 9.5, 500.0), CRS.from_epsg(32632)
_CAMERA = Camera("pinhole", 1000, 750, 900.0, 900.0, 499.5, 374.5)
_SPACING_M, _MARGIN_M, _SLOPE = 16.0, 12.0, 0.06
_WHITE, _BLACK = (235, 235, 230), (30, 30, 32)
_COLOURS = ((_WHITE, _BLACK), (_WHITE, _BLACK), (_WHITE, (200, 40, 40)), ((240, 215, 60), _BLACK))
_FINE = 4  # Samples per pixel and axis


def rough_ground(rng: np.random.Generator, width: int, height: int) -> Bytes:
    """Grass with detail of all sizes."""
    grey = np.zeros((height, width), np.float32)
    for step in (2, 4, 8, 16, 32, 64):
        noise = rng.normal(0.0, 0.1, (height // step + 2, width // step + 2)).astype(np.float32)
        grey += cv2.resize(noise, None, fx=step, fy=step, interpolation=cv2.INTER_CUBIC)[:height, :width]
    return np.clip(np.exp(grey)[..., None] * np.float32([95, 120, 65]), 0, 255).astype(np.uint8)


def paint(ground: Bytes, kind: str, centre_px: Sequence[float], size_px: float, rng: np.random.Generator) -> None:
    """Paints a target whose whole plate has this edge, or a decoy: a "stone", "plank" or "corner"."""
    half = int(0.75 * size_px) + 2
    left, top = (round(value) - half for value in centre_px)
    steps = (np.arange((2 * half + 1) * _FINE) + 0.5) / _FINE - 0.5
    place = (steps + left - centre_px[0]) + 1j * (steps + top - centre_px[1])[:, None]
    place *= np.exp(2j * np.pi * rng.random()) / (0.5 * size_px)
    x, y, radius = place.real, place.imag, np.abs(place)
    plate, light = np.maximum(abs(x), abs(y)) < 1.0, np.ones(x.shape, bool)
    colours, is_bare = _COLOURS[rng.integers(len(_COLOURS))], rng.random() < 0.4
    if kind == "chequered":
        light = abs(x) > abs(y) if is_bare else x * y > 0.0
    elif kind == "cross":
        light = np.minimum(abs(x), abs(y)) < rng.uniform(0.12, 0.25)
        plate &= light | (not is_bare)
    elif kind == "disc":
        light = radius < (1.0 if is_bare else rng.uniform(0.5, 0.8))
        plate &= light | (not is_bare)
    elif kind == "ArUco":
        codes = cv2.aruco.getPredefinedDictionary(cv2.aruco.DICT_5X5_100 if is_bare else cv2.aruco.DICT_4X4_50)
        cells = np.pad(codes.generateImageMarker(int(rng.integers(50)), codes.markerSize + 2) > 0, 1, constant_values=1)
        row, column = (np.clip((value + 1.0) / 2.0 * len(cells), 0, len(cells) - 1).astype(int) for value in (y, x))
        light, colours = cells[row, column], _COLOURS[0]
    else:
        outline = 0.7 + sum(
            rng.uniform(0.0, 0.15) * np.cos(n * np.angle(place) + 7.0 * rng.random()) for n in (2, 3, 5)
        )
        plate &= {"stone": radius < outline, "plank": abs(y) < 0.2, "corner": np.minimum(x, y) < -0.6}[kind]
        colours = ((rng.uniform(40.0, 220.0),) * 3,) * 2
    window = ground[top : top + 2 * half + 1, left : left + 2 * half + 1]
    fine = np.repeat(np.repeat(window, _FINE, axis=0), _FINE, axis=1)
    fine[plate] = np.where(light[plate, None], *colours)
    window[:] = cv2.resize(fine, window.shape[:2], interpolation=cv2.INTER_AREA)


def degrade(picture: Bytes, blur_px: float, rng: np.random.Generator) -> Bytes:
    """With motion blur of this length in some direction, a soft lens, another exposure, and noise."""
    along = np.linspace(-0.5, 0.5, 21) * blur_px * np.exp(1j * np.pi * rng.random())
    y, x = np.mgrid[-6:7, -6:7]
    kernel = np.exp(-(np.abs((x + 1j * y)[..., None] - along) ** 2) / (2.0 * 0.6**2)).sum(axis=2)
    blurred = cv2.filter2D(picture, cv2.CV_32F, rng.uniform(0.8, 1.15) * kernel / kernel.sum())
    return np.clip(blurred + 3.0 * rng.standard_normal(picture.shape, np.float32), 0, 255).astype(np.uint8)


@dataclass(frozen=True)
class TargetScene:
    """A map, and a survey from which it is off by `shift_m`, a rotation of 0.2° and a scale of 0.3 %."""

    site: PosedMap
    survey: SurveyList
    places_m: Floats  # (n, 3) of the points in the map
    true_photos: Sequence[PosedPhoto]  # The poses of the map are half a pixel off

    def errors_px(self, marked: MarkedSurvey) -> dict[str, list[float]]:
        """The errors of the certain marks, by point."""
        photos = {photo.frame_id: photo for photo in self.true_photos}
        places = dict(zip((point.name for point in self.survey.points), self.places_m, strict=True))
        return {
            one.point.name: [
                float(np.linalg.norm(photos[view.photo.frame_id].project(places[one.point.name]) - view.pixel))
                for view in one.views
                if view.state is MarkState.CERTAIN
            ]
            for one in marked.points
        }


def write_target_scene(
    folder: Path,
    targets: Sequence[tuple[str | None, float]],
    seed: int,
    *,
    blur_px: float = 2.0,
    shift_m: Sequence[float] = SHIFT_M,
    false_targets: bool = True,
) -> TargetScene:
    """Writes photos of targets, each a kind and a size in pixels; a point without a kind has no target.

    Ten stones, planks and corners lie within 7 m of each point. With `false_targets`, so does a target that was not
    surveyed, at every second point.
    """
    rng, columns = np.random.default_rng(seed), int(np.ceil(np.sqrt(len(targets))))
    level_m = np.array([divmod(k, columns)[::-1] for k in range(len(targets))]) * _SPACING_M + _MARGIN_M
    level_m += rng.uniform(-3.0, 3.0, level_m.shape)
    width, height = ((level_m.max(axis=0) + _MARGIN_M) / PIXEL_M).astype(int)
    ground = rough_ground(rng, width, height)
    # Rows of the ground run south.
    pixels = (level_m / PIXEL_M) * (1.0, -1.0) + (0.0, height)

    def beside(pixel: Floats, least_m: float) -> Floats:
        angle = 2.0 * np.pi * rng.random()
        return pixel + rng.uniform(least_m, 7.0) / PIXEL_M * np.array([np.cos(angle), np.sin(angle)])

    for k, (pixel, (kind, size_px)) in enumerate(zip(pixels, targets, strict=True)):
        for decoy in rng.choice(["stone", "stone", "plank", "corner"], 10):
            paint(ground, decoy, beside(pixel, 1.0), rng.uniform(6.0, 30.0), rng)
        if false_targets and k % 2:
            paint(ground, kind or rng.choice(KINDS), beside(pixel, 1.0 + 1.5 * size_px * PIXEL_M), size_px, rng)
        if kind:
            paint(ground, kind, pixel, size_px, rng)
    # Maps (column, row, 1) of the ground to ENU.
    enu_from_ground = PIXEL_M * np.array([[1.0, 0.0, 0.0], [0.0, -1.0, height], [_SLOPE, 0.0, 0.0]])
    places_m = np.column_stack([pixels, np.ones(len(pixels))]) @ enu_from_ground.T
    true_photos = _write_photos(folder, ground, enu_from_ground, blur_px, rng)
    photos = [
        PosedPhoto(one.frame_id, one.image, one.camera, one.pose.perturb(rng.normal(0.0, [5e-4] * 3 + [0.0] * 3)))
        for one in true_photos
    ]
    points_m = rng.uniform((0.0, 0.0, 1.0), (width, height, 1.0), (width * height // 600, 3)) @ enu_from_ground.T
    points_m[:, 2] += rng.normal(0.0, 0.05, len(points_m))
    names = ImageNames({photo.frame_id: f"{photo.frame_id}.jpg" for photo in photos})
    site = PosedMap(photos, MappedGround(points_m), _FRAME, _CRS, 1.0, names)
    return TargetScene(site, _survey(places_m, shift_m, rng), places_m, true_photos)


def _write_photos(
    folder: Path, ground: Bytes, enu_from_ground: Floats, blur_px: float, rng: np.random.Generator
) -> list[PosedPhoto]:
    folder.mkdir(parents=True, exist_ok=True)
    photos = []
    easts, norths = (np.arange(8.0, side * PIXEL_M, 14.0) for side in ground.shape[1::-1])
    for number, (east, north) in enumerate(product(easts, norths)):
        rotation = enu_from_cam(2.0 * np.pi * rng.random(), np.radians(rng.uniform(-90.0, -82.0)), 0.0)
        centre = np.array([east, north, _SLOPE * east + PIXEL_M * _CAMERA.fx])
        homography = _CAMERA.calibration_matrix @ rotation.T @ (enu_from_ground - np.outer(centre, (0.0, 0.0, 1.0)))
        size = _CAMERA.width, _CAMERA.height
        picture = cv2.warpPerspective(ground, homography, size, flags=cv2.INTER_CUBIC, borderValue=(95, 120, 65))
        path = folder / f"photo{number}.jpg"
        cv2.imwrite(str(path), degrade(picture, blur_px, rng)[..., ::-1], [cv2.IMWRITE_JPEG_QUALITY, 90])
        image = ImageFile(str(path), hashlib.sha256(path.read_bytes()).hexdigest())
        photos.append(PosedPhoto(path.stem, image, _CAMERA, CameraPose(rotation, centre)))
    return photos


def _survey(places_m: Floats, shift_m: Sequence[float], rng: np.random.Generator) -> SurveyList:
    level = (places_m[:, 0] + 1j * places_m[:, 1]) * 1.003 * np.exp(1j * np.radians(0.2))
    true_m = np.column_stack([level.real, level.imag, places_m[:, 2]]) - shift_m + rng.normal(0.0, 0.02, places_m.shape)
    latitude, longitude, height = _FRAME.geodetic_from_enu(true_m)
    xyz = np.column_stack([*Transformer.from_crs(4326, _CRS).transform(latitude, longitude), height]).round(3)
    return SurveyList(
        "survey.csv", _CRS, tuple(ControlPoint(f"p{k}", tuple(row)) for k, row in enumerate(xyz.tolist()))
    )


def loosen(site: PosedMap, *, has_place: bool = False) -> PosedMap:
    """A map with another size, heading and place, tilted by 3°; without `has_place`, it is nowhere on earth."""
    rotation = rotation_from_vector(np.array([0.0, 0.0, 0.2 if has_place else 2.0]))
    rotation, scale = rotation @ rotation_from_vector(np.array([0.05, 0.0, 0.0])), 1.15 if has_place else 2.8

    def move(places_m: Floats) -> Floats:
        return scale * places_m @ rotation.T + (45.0, -50.0, 20.0)

    photos = [replace(one, pose=CameraPose(rotation @ one.pose.rotation, move(one.pose.centre))) for one in site.photos]
    ground, frame = MappedGround(move(site.ground.points_m)), site.frame if has_place else None
    return replace(site, photos=photos, ground=ground, frame=frame, sigma_m=20.0, is_loose=True)
