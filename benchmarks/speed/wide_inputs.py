"""The inputs of `benchmarks.speed.wide`. Each is written when a job first needs it, and then kept."""

from __future__ import annotations

import json
import re
import shutil
import subprocess
import sys
from collections.abc import Callable
from dataclasses import dataclass, replace
from pathlib import Path

import cv2
import laspy
import numpy as np
import pyarrow as pa
import rasterio
from rasterio.transform import from_origin
from scipy.spatial import KDTree

from benchmarks.flights.flight_data import CACHE
from epitransfer.pipeline.core.points.class_codes import PointClass
from epitransfer.pipeline.core.points.geoparquet import coordinates, tile_table, write_dataset
from epitransfer.pipeline.example.example import write_example
from epitransfer.pipeline.example.renderer import CAMERA
from epitransfer.stages.engine.results import open_points
from tests.support.files.flown_videos import FlownPath, write_flown_video, write_subtitles

_SEASON = '[ingest]\n[pair]\n[match]\n[refine]\n[depth]\n[fuse]\n[report]\n[export]\nfiles = [{ to = "points.laz" }]\n'
_FLIGHT_POINTS = 100_000
_STRIP_S = 25.0
_VIDEO_HZ = 30


def call(*words: str | Path) -> None:
    """Runs a command of this version."""
    subprocess.run([sys.executable, "-m", "epitransfer", *words], check=True, capture_output=True)


@dataclass(frozen=True, slots=True)
class Inputs:
    """Those of one size: `scale` is 1 for the small ones, and 10 for the large ones."""

    root: Path
    scale: int

    def __getitem__(self, name: str) -> Path:
        path, done = self.root / f"{name}-{self.scale}", self.root / f".{name}-{self.scale}"
        if not done.exists():
            shutil.rmtree(path, ignore_errors=True)
            write: Callable[[Path], None] = getattr(self, f"_write_{name}")
            write(path)
            done.touch()
        return path

    @property
    def _small(self) -> Inputs:
        return replace(self, scale=1)

    def _write_example(self, folder: Path) -> None:
        """24 or 240 rendered photos, with LiDAR and targets."""
        write_example(folder, 24 * self.scale, jobs=2)

    def _write_run(self, folder: Path) -> None:
        call("run", self["example"] / "workflow.toml", "--out", folder, "--to", "fuse")

    def _write_products(self, folder: Path) -> None:
        """The run with its score, surface, terrain and classes."""
        shutil.copytree(self["run"], folder)
        for stage in ("score", "classes"):
            call(stage, folder)

    def _write_terrain(self, folder: Path) -> None:
        """The ground of the example's tiles, in cells of 1 m."""
        tiles = [laspy.read(file) for file in sorted((self["example"] / "lidar").iterdir())]
        ground = np.vstack([tile.xyz[tile.classification == PointClass.GROUND] for tile in tiles])
        west, south, _ = np.floor(ground.min(axis=0))
        east, north, _ = np.ceil(ground.max(axis=0))
        centres = np.dstack(np.meshgrid(np.arange(west, east) + 0.5, np.arange(north, south, -1.0) - 0.5))
        heights = ground[KDTree(ground[:, :2]).query(centres)[1], 2].astype(np.float32)
        place = {"crs": tiles[0].header.parse_crs().to_wkt(), "transform": from_origin(west, north, 1.0, 1.0)}
        folder.mkdir()
        with rasterio.open(folder / "a.tif", "w", "GTiff", *heights.shape[::-1], 1, dtype="float32", **place) as file:
            file.write(heights, 1)

    def _write_video(self, folder: Path) -> None:
        """20 or 200 s of strips over rendered ground, with subtitles. The frames are enlarged to 1280 x 720."""
        folder.mkdir()
        file = folder / "a.MP4"
        length_s = 20.0 * self.scale
        zigzag = FlownPath([(_STRIP_S * k, 20.0 * k - 80.0, 40.0 * (-1) ** k, 0.0) for k in range(9)])
        write_flown_video(file, lambda s: cv2.resize(zigzag.picture(s), (1280, 720)), 0.0, length_s, rate_hz=_VIDEO_HZ)
        write_subtitles(file, zigzag.cue, 0.0, length_s, 1.0 / _VIDEO_HZ)

    def _write_outline(self, folder: Path) -> None:
        """A square of 20 m around the median point of the small map, which the large one covers too."""
        points = pa.concat_tables(open_points(self._small["run"]).tables())
        middle = np.median(coordinates(points), axis=0)[:2]
        ring = middle + 10.0 * np.array([[-1, -1], [1, -1], [1, 1], [-1, 1], [-1, -1]])
        square = {"type": "Feature", "properties": {}, "geometry": {"type": "Polygon", "coordinates": [ring.tolist()]}}
        crs = {"type": "name", "properties": {"name": "EPSG:32617"}}
        folder.mkdir()
        (folder / "a.geojson").write_text(json.dumps({"type": "FeatureCollection", "crs": crs, "features": [square]}))

    def _write_five(self, folder: Path) -> None:
        folder.mkdir()
        for photo in sorted((CACHE / "weedon/photos").iterdir())[:5]:
            shutil.copy(photo, folder)

    def _write_card(self, folder: Path) -> None:
        """50 or 500 photos of 4 MB, whose names repeat in the folders of the card. Each round is of another year."""
        photos = sorted((CACHE / "chia/photos").iterdir())
        for number in range(50 * self.scale):
            data = photos[number % len(photos)].read_bytes()
            file = folder / "DCIM" / f"{100 + number // 100}MEDIA" / f"DJI_{number % 100:04}.JPG"
            file.parent.mkdir(parents=True, exist_ok=True)
            file.write_bytes(re.sub(rb"20\d\d(?=:\d\d:\d\d )", b"%d" % (2015 + number // len(photos)), data))

    def _write_tiles(self, folder: Path) -> None:
        """50 or 500 tiles, of which two lie under the small example."""
        shutil.copytree(self._small["example"] / "lidar", folder)
        tile = laspy.read(min(folder.iterdir()))
        for number in range(50 * self.scale - 2):
            tile.header.offsets = tile.points.offsets = tile.points.offsets + np.array(
                [300.0 + 900.0 * (not number), 0, 0]
            )
            tile.write(folder / f"far{number}.laz")

    def _write_flights(self, folder: Path) -> None:
        """10 or 100 runs that have only their points, 100,000 each."""
        points, rng = open_points(self._small["run"]), np.random.default_rng(0)
        table = pa.concat_tables(points.tables()).drop_columns("flight_id")
        table = table.take(np.sort(rng.integers(points.rows, size=_FLIGHT_POINTS)))
        for number in range(10 * self.scale):
            place_m = 150.0 * np.array([*divmod(number, 10), 0.0])
            xyz = coordinates(table) + place_m + rng.normal(0.0, 0.1, (_FLIGHT_POINTS, 3))
            columns = dict(zip(table.column_names, table.columns, strict=True)) | dict(zip("xyz", xyz.T, strict=True))
            (own := folder / f"flight{number}" / "points").mkdir(parents=True)
            label = replace(points.label, flight_id=f"flight{number}")
            write_dataset(own, [tile_table(columns, "tile")], points.crs, label=label)

    def _write_dataset(self, folder: Path) -> None:
        """One or ten million points."""
        call("collect", *self["flights"].iterdir(), "--to", folder)

    def _write_season(self, folder: Path) -> None:
        """10 or 100 mapped flights of three small photos. A number at the end of each file makes it another one."""
        write_example(folder / "example", 6, camera=CAMERA.resize(480, 360))
        for number in range(10 * self.scale):
            (card := folder / "cards" / f"flight {number:03}").mkdir(parents=True)
            for photo in sorted((folder / "example/photos").iterdir())[:3]:
                (card / photo.name).write_bytes(photo.read_bytes() + str(number).encode())
        (folder / "season.toml").write_text(_SEASON, encoding="utf-8")
        call("season", folder, "--no-sites")
