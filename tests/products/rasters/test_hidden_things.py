"""What may stand in a gap of sparse points, or under a step of the ground, is in the sigmas."""

import numpy as np
import pyarrow as pa
import pytest

from epitransfer.pipeline.core.points.geoparquet import PointDataset
from epitransfer.pipeline.core.workers.work import Work
from epitransfer.pipeline.products.rasters.grid import Grid
from epitransfer.pipeline.products.rasters.surface import Surface
from epitransfer.pipeline.products.rasters.terrain import build_terrain
from tests.support.files.point_files import synthetic_columns, write_points
from tests.support.scenes.terrain_scenes import CORNER

GREEN, BROWN = (70, 130, 55), (130, 120, 105)


def write(folder, xy, z, colours=BROWN, **more):
    sigma = np.full(len(z), 0.03, np.float32)
    x, y = (CORNER + xy).T
    red, green, blue = np.broadcast_to(colours, (len(z), 3)).astype(np.uint8).T
    columns = {"x": x, "y": y, "z": z, "sigma_local_m": sigma, "sigma_z_m": sigma, "quality": np.ones(len(z), np.uint8)}
    write_points(folder, synthetic_columns(len(z)) | columns | {"red": red, "green": green, "blue": blue} | more)
    return PointDataset(folder)


@pytest.mark.parametrize(("roof_m", "most_sigma_m"), [(0.0, 6.0), (8.0, 10.5)])
def test_a_gap_is_as_uncertain_as_the_rays_above_it_are_high(tmp_path, roof_m, most_sigma_m):
    rng = np.random.default_rng(1)
    eyes = {f"{x}_{y}": np.array([x, y, 40.0]) for x in (0, 20, 40, 60) for y in (0, 20, 40, 60)}
    xy = rng.uniform(0.0, 60.0, (14_000, 2))
    names = rng.choice(list(eyes), len(xy))
    to_eye = np.array([eyes[name][:2] for name in names]) - xy
    below_roof = xy[:, None] + np.linspace(0.0, roof_m / 40.0, 20)[:, None] * to_eye[:, None]
    is_seen = (np.abs(below_roof - 30.0).max(axis=2) > 6.0).all(axis=1) & (np.hypot(*to_eye.T) < 35.0)
    points = write(tmp_path / "points", xy[is_seen], np.zeros(is_seen.sum()), frame_id=pa.array(names[is_seen]))
    placed = {name: np.array([*(CORNER + eye[:2]), eye[2]]) for name, eye in eyes.items()}
    surface = Surface.build(points, Work(scratch=tmp_path), eyes=placed)
    roof = surface.read(Grid.covering((*(CORNER + 25.0), *(CORNER + 35.0)), surface.grid.cell))
    assert np.all(np.abs(roof.height_m - roof_m) < 2.5 * roof.sigma_m)
    assert np.median(roof.sigma_m) < most_sigma_m
    assert np.median(surface.read(Grid.covering((*(CORNER + 5.0), *(CORNER + 15.0)), 1.0)).sigma_m) < 0.2


def field(xy):
    return 2.0 * (xy[:, 0] > 70.0)


def bank(xy):
    return np.clip(0.4 * (xy[:, 0] - 70.0), 0.0, 2.0)


def hall(xy):
    return 7.0 * (np.abs(xy - 80.0).max(axis=1) < 50.0)


def pit(xy):
    return 6.0 * (np.abs(xy - 30.0).max(axis=1) > 12.0)


@pytest.mark.parametrize(
    ("shape", "colour", "is_doubted"),
    [(field, GREEN, True), (hall, BROWN, True), (field, BROWN, False), (bank, GREEN, False), (pit, GREEN, False)],
)
def test_ground_above_a_step_may_be_a_crop_or_a_roof(tmp_path, shape, colour, is_doubted):
    rng = np.random.default_rng(2)
    xy = rng.uniform(0.0, 160.0, (60_000, 2))
    raised_m = shape(xy)
    z = 0.01 * xy[:, 1] + raised_m + rng.normal(0.0, 0.03, len(xy))
    terrain = build_terrain(write(tmp_path / "points", xy, z, np.where(raised_m[:, None] > 0, colour, BROWN)), Work())
    place = np.array([[95.0, 80.0]])
    height_m, sigma_m = (terrain.sample(layer, CORNER + place).item() for layer in (terrain.height, terrain.sigma_m))
    if is_doubted:
        assert abs(height_m - 0.8) < 2.0 * sigma_m < 2.0 * raised_m.max()
    else:
        assert height_m == pytest.approx(0.8 + shape(place).item(), abs=0.1)
        assert sigma_m < 0.1
