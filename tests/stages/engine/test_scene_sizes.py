"""The same photos as a scene of 0.2 m and of 20 km: only the poses say which it is, so all sizes must scale."""

from __future__ import annotations

import csv
import json

import numpy as np
import pytest

from epitransfer.pipeline.core.points.tiling import choose_tile_size, enlarge_tiles
from epitransfer.pipeline.products.report.run_data import RunData, covered_area_m2
from tests.support.files.tag_damages import EditedPhoto
from tests.support.flights import epitransfer

SITE_M = 80.0
FILES = 'export.files=[{to="site", product="webmap"}, {to="p.laz"}]'


@pytest.mark.parametrize(("distance_m", "tile_m"), [(None, 100), (0.1, 1), (3.0, 10), (60.0, 100), (4800.0, 10_000)])
def test_tiles_follow_the_distance(distance_m, tile_m):
    assert choose_tile_size(distance_m) == tile_m


@pytest.mark.parametrize(("farthest_m", "tile_m"), [(450.0, 100), (1000.0, 100), (1700.0, 200), (2500.0, 500)])
def test_far_points_get_larger_tiles(farthest_m, tile_m):
    assert choose_tile_size(190.0, farthest_m) == tile_m


@pytest.mark.parametrize(
    ("least_m", "depths_per_photo", "tile_m"),
    [(100, 1000, 1000), (100, 3000, 500), (100, 9000, 200), (100, 50_000, 100), (1, 9000, 10), (500, 100, 5000)],
)
def test_tiles_grow_until_the_fullest_has_enough_depths(least_m, depths_per_photo, tile_m):
    strip_m = np.column_stack([np.arange(0.0, 3000.0, 10.0), np.zeros(300)])
    assert enlarge_tiles(least_m, strip_m - 1234.5, depths_per_photo) == tile_m


def map_scaled(flight, folder, scale):
    """The sizes of the map in the metres of the flight, and its number of tiles."""
    (photos := folder / "photos").mkdir(parents=True)
    for file in (flight / "photos").iterdir():
        photo = EditedPhoto(file)
        photo.remove_pose()
        photo.save(photos)
    with (flight / "truth/poses.csv").open() as file:
        rows = [
            [f"{row['frame_id']}.JPG", *(scale * float(row[f"{axis}_m"]) for axis in ("east", "north", "up"))]
            + [row[f"q{axis}"] for axis in "wxyz"]
            for row in csv.DictReader(file)
        ]
    with (folder / "poses.csv").open("w") as file:
        csv.writer(file).writerows([["image", "x_m", "y_m", "z_m", "qw", "qx", "qy", "qz"], *rows])
    done = epitransfer(
        "run", "--photos", photos, "--logs", folder / "poses.csv", "--out", run := folder / "run", "--dense",
        "--set", f"ingest.pose_sigma_m={0.05 * scale}", "--set", FILES, "--jobs", 1,
    )  # fmt: skip
    assert done.returncode == 0, done.stderr
    records = json.loads((run / "manifest.json").read_text())["stages"]
    sizes = {name: records[name]["facts"]["cell_m"] / scale for name in ("surface", "orthophoto", "mesh")}
    area_m2 = covered_area_m2(RunData({"points": run / "points", "frames": run / "frames.parquet"}, records))
    return {**sizes, "side": area_m2**0.5 / scale}, len(list((run / "points").glob("t_*.parquet")))


@pytest.mark.slow
def test_cells_and_tiles_follow_the_scene(small_flight, tmp_path):
    usual, _ = map_scaled(small_flight, tmp_path / "usual", 1.0)
    for site_m in (0.2, 20_000.0):
        found, tiles = map_scaled(small_flight, tmp_path / str(site_m), site_m / SITE_M)
        assert tiles <= 12
        # Cells are 1, 2 or 5 times a power of ten.
        for name, size in usual.items():
            assert 0.4 < found[name] / size < 2.5, (site_m, name)
