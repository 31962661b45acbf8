"""Orthophotos of a town whose exact view from above is known."""

from __future__ import annotations

from collections.abc import Callable
from dataclasses import replace
from pathlib import Path

import cv2
import numpy as np
import pytest
import rasterio

from epitransfer.pipeline.core.errors import EmptyResultError, InputError, UsageError
from epitransfer.pipeline.core.geodesy.crs import FrameTransform, output_transform
from epitransfer.pipeline.core.geodesy.enu import EnuFrame
from epitransfer.pipeline.core.geometry.arrays import AnyArray
from epitransfer.pipeline.core.geometry.poses import CameraPose
from epitransfer.pipeline.core.points.geoparquet import PointDataset
from epitransfer.pipeline.inputs.images.fixed_pattern import FixedPattern
from epitransfer.pipeline.products.rasters.ortho import bands as ortho_bands
from epitransfer.pipeline.products.rasters.ortho import orthophoto
from tests.support.files.point_files import synthetic_columns, write_points
from tests.support.scenes.town_photos import (
    CAMERA,
    LOCAL,
    TOWER_M,
    Town,
    build_town,
    colours_from_above,
    photo,
    read,
    store_photo,
    tower_distance,
)


def town_of(
    folder: Path,
    values: Callable[[int], AnyArray] = lambda _: photo().round().astype(np.uint8),
    transform: FrameTransform = LOCAL,
) -> Town:
    return build_town(folder, transform, lambda number: store_photo(folder / f"{number}.tif", values(number)))


@pytest.mark.slow
@pytest.mark.parametrize("crs", ["local", "EPSG:2284+5703", "EPSG:3857+5703", "EPSG:5513+5773"])
def test_roofs_and_the_ground_behind_them_lie_at_their_places(tmp_path: Path, crs: str) -> None:
    # The axes of the Czech grid point south and west, which mirrors the map.
    site, datum = (EnuFrame(50.1, 14.4, 0.0), "egm96") if "5513" in crs else (EnuFrame(37.2, -80.4, 0.0), "navd88")
    transform = LOCAL if crs == "local" else output_transform(crs, site, datum, None)
    xy, found = read(town_of(tmp_path, transform=transform).write(), transform)
    # A pixel of the photos is 0.18 m.
    assert len(xy) == pytest.approx(38 * 18 / 0.18**2, rel=0.15)
    error, distance = found - colours_from_above(xy), tower_distance(xy)
    assert np.isfinite(found).all()
    assert np.abs(error[distance < -0.5]).mean() < 12.0
    # In the nearest photo, a roof covers 3 m of the ground behind it.
    assert found[distance > 1.0, 0].max() < 120.0
    slope = (20.0 * np.pi * np.cos(xy * np.pi / 2.0))[distance > 1.0]
    shift_m = (error[distance > 1.0, 1:] * slope).sum(axis=0) / (slope**2).sum(axis=0)
    assert np.abs(shift_m).max() < 0.02
    assert np.abs(error[distance > 1.0]).mean() < 6.0


def with_points(town: Town, xyz: AnyArray) -> Town:
    columns = synthetic_columns(len(xyz)) | dict(zip("xyz", xyz.T, strict=True))
    columns |= {name: np.full_like(columns[name], value) for name, value in (("depth_m", 40.0), ("quality", 1))}
    write_points(town.folder / "other", columns, LOCAL.crs)
    return replace(town, points=PointDataset(town.folder / "other"))


@pytest.mark.slow
@pytest.mark.parametrize("fault", ["bitten roofs", "no ground beside the towers", "points on the walls"])
def test_faults_of_close_points_put_no_tower_on_the_ground(tmp_path: Path, fault: str) -> None:
    rng = np.random.default_rng(0)
    xy = np.mgrid[0.03:40:0.07, 0.03:20:0.07].reshape(2, -1).T
    distance = tower_distance(xy)
    xyz = np.column_stack([xy, TOWER_M * (distance < (-0.35 if fault == "bitten roofs" else 0.0))])
    if fault == "points on the walls":
        walls = np.repeat(xy[np.abs(distance) < 0.07], 20, axis=0)
        xyz = np.vstack([xyz, np.column_stack([walls, rng.uniform(3.0, TOWER_M, len(walls))])])
    if fault != "bitten roofs":
        at_rim = (np.abs(xyz[:, :2] - (20.0, 10.0)) > (19.5, 9.5)).any(axis=1)
        xyz = xyz[at_rim | (np.abs(tower_distance(xyz[:, :2]) - 3.1) > 3.0)]
    xy, found = read(with_points(town_of(tmp_path), xyz).write(0.07))
    assert np.isfinite(found).all()
    error, distance = np.abs(found - colours_from_above(xy)).max(axis=1), tower_distance(xy)
    assert np.mean(error[distance > 0.7] > 40.0) < 0.001
    # Walls and ground differ from a roof by 120 and more.
    assert error[distance < -0.7].max() < 60.0


@pytest.mark.costly
def test_a_lane_that_no_photo_sees_shows_no_wall(tmp_path: Path) -> None:
    town = town_of(tmp_path, lambda _: np.indices(photo().shape[:2], np.float32)[1])
    xy = np.mgrid[0.05:40:0.2, 0.05:20:0.2].reshape(2, -1).T
    blocks = (np.abs(xy - (30.0, 5.0)) < (5.0, 4.0)).all(axis=1) & (np.abs(xy[:, 0] - 30.0) > 1.4)
    town = with_points(town, np.column_stack([xy, 12.0 * blocks]))
    xy, found = read(replace(town, flight=town.flight.subset(["1_0", "2_0"])).write())
    # Drawn at the height of the roofs, the lane would show the wall beyond it.
    assert np.isnan(found[(np.abs(xy - (30.0, 5.0)) < (0.5, 2.0)).all(axis=1)]).all()
    assert np.isfinite(found[(np.abs(xy - (27.0, 5.0)) < (1.0, 2.0)).all(axis=1)]).all()


@pytest.mark.costly
def test_the_file_is_cloud_optimised_with_overviews_and_a_mask(tmp_path: Path) -> None:
    with rasterio.open(town_of(tmp_path).write(0.05)) as file:
        assert file.tags(ns="IMAGE_STRUCTURE")["LAYOUT"] == "COG"
        assert file.res == (0.05, 0.05)
        assert file.overviews(1)
        assert [band.name for band in file.colorinterp] == ["red", "green", "blue"]
        assert 0.5 < (file.dataset_mask() > 0).mean() < 1.0


def test_ground_that_no_photo_sees_stays_empty(tmp_path: Path) -> None:
    town = town_of(tmp_path)
    xy, found = read(replace(town, flight=town.flight.subset(["1_0"])).write())
    assert np.isnan(found[np.hypot(*(xy - (28.9, 8.9)).T) < 0.5]).all()
    assert np.isfinite(found[np.hypot(*(xy - (18.0, 12.0)).T) < 3.0]).all()


@pytest.mark.slow
@pytest.mark.parametrize("masked", [["1_0"], ["0_0", "0_1", "1_0", "1_1", "2_0", "2_1"]])
def test_a_masked_car_is_replaced_by_other_photos(tmp_path: Path, masked: list[str]) -> None:
    car, picture = np.zeros(photo().shape[:2], bool), photo().copy()
    car[110:150, 130:175], picture[110:150, 130:175] = True, 255.0
    town = town_of(tmp_path, lambda k: (picture if k == 2 or len(masked) > 1 else photo()).astype(np.uint8))
    pattern = str(tmp_path / FixedPattern(None, car).save(tmp_path))
    images = town.flight.images | {name: replace(town.flight.images[name], pattern=pattern) for name in masked}
    xy, found = read(replace(town, flight=replace(town.flight, images=images)).write())
    error = np.abs(found - colours_from_above(xy))[tower_distance(xy) > 1.0]
    assert np.mean(np.isnan(error)) < 0.01
    assert np.nanmax(error) < 60.0


@pytest.mark.slow
def test_exposures_are_balanced(tmp_path: Path) -> None:
    gains = (0.7, 1.2, 1.1, 0.8, 0.9, 1.25)
    xy, found = read(town_of(tmp_path, lambda k: (photo() * gains[k]).astype(np.uint8)).write())
    ratio = (found.sum(axis=1) / colours_from_above(xy).sum(axis=1))[tower_distance(xy) > 1.0]
    assert ratio.std() < 0.04
    assert 0.9 < ratio.mean() < 1.1


@pytest.mark.slow
@pytest.mark.parametrize(
    ("dtype", "bands", "scale"), [("uint16", [1], 300.0), ("uint16", [0, 1, 2], 300.0), ("float32", [1], -0.1)]
)
def test_measured_values_are_kept(tmp_path: Path, dtype: str, bands: list[int], scale: float) -> None:
    path = town_of(tmp_path, lambda k: ((photo()[..., bands] + 10.0 * (k == 0)) * scale).astype(dtype)).write()
    with rasterio.open(path) as file:
        assert file.dtypes == (dtype,) * len(bands)
    xy, found = read(path)
    error = found / scale - colours_from_above(xy)[:, bands]
    assert np.abs(error[(tower_distance(xy) > 1.5) & (xy[:, 0] > 20.0)]).max() < 3.0
    assert np.median(error[xy.max(axis=1) < 5.0]) == pytest.approx(10.0, abs=0.01)


@pytest.mark.slow
def test_a_blurred_photo_gives_way_to_its_neighbours(tmp_path: Path) -> None:
    pictures = [cv2.GaussianBlur(photo(), (0, 0), 5.0) if k == 2 else photo() for k in range(6)]
    xy, found = read(town_of(tmp_path, lambda k: pictures[k].astype(np.uint8)).write())
    below_it = np.hypot(*(xy - (17.0, 4.0)).T) < 3.0
    assert np.abs(found - colours_from_above(xy))[below_it].mean() < 5.0


@pytest.mark.slow
def test_no_seam_crosses_a_roof(tmp_path: Path) -> None:
    town = town_of(tmp_path, lambda k: np.full(photo().shape[:2], k, np.float32))
    # This roof lies half way between two photos.
    xy = np.mgrid[0.05:40:0.2, 0.05:20:0.2].reshape(2, -1).T
    z = 4.0 * np.all(np.abs(xy - (10.0, 5.0)) < 3.0, axis=1)
    xy, found = read(with_points(town, np.column_stack([xy, z])).write())
    # A seam may run along the wall, and is blended over two cells. The drape's medians round the corners.
    is_roof = np.linalg.norm(np.maximum(np.abs(xy - (10.0, 5.0)) - 1.3, 0.0), axis=1) < 1.5
    assert np.ptp(found[is_roof]) < 0.01
    assert np.ptp(found[np.all(np.abs(xy - (30.0, 5.0)) < 2.8, axis=1)]) > 0.5


@pytest.mark.slow
def test_a_rim_that_is_seen_at_a_flat_angle_is_left_out(tmp_path: Path) -> None:
    wide = replace(CAMERA, fx=45.0, fy=45.0, distortion=(0.0,) * 5)
    town = build_town(
        tmp_path, LOCAL, lambda k: store_photo(tmp_path / f"{k}.tif", photo().astype(np.uint8)), (6, 1), wide
    )
    with rasterio.open(replace(town, flight=town.flight.subset(["0_0", "0_1"])).write()) as file:
        east = file.xy(0, np.flatnonzero(file.dataset_mask().any(axis=0))[-1])[0]
    # 30 degrees below the horizon, from a height of 40 m.
    assert east == pytest.approx(69.0, abs=10.0)


@pytest.mark.costly
def test_a_wide_bay_without_points_is_shown(tmp_path: Path) -> None:
    xy = np.mgrid[0.1:40:0.4, 0.1:30:0.4].reshape(2, -1).T
    xy = xy[(np.abs(xy[:, 0] - 20.0) > 14.0) | (xy[:, 1] < 5.0)]
    xy, found = read(with_points(town_of(tmp_path), np.column_stack([xy, np.zeros(len(xy))])).write())
    assert np.isfinite(found[xy[:, 1] > 15.0]).all()


@pytest.mark.slow
def test_tiles_leave_no_seams(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    town = town_of(tmp_path, lambda k: (photo()[..., 1] + 10.0 * k).astype(np.float32))
    monkeypatch.setattr(orthophoto, "_TILE_PX", {2: 160})
    with rasterio.open(town.write(0.1)) as file:
        xy = np.dstack(file.xy(*np.indices(file.shape).reshape(2, -1))).reshape(*file.shape, 2)
        brighter = np.where(tower_distance(xy) < 1.5, np.nan, file.read(1) - colours_from_above(xy)[..., 1])
    # Each tile lays its own seams. One along its border would be a step of up to 160 pixels.
    for values in (brighter, brighter.T):
        borders = np.arange(160, len(values) - 2, 160)
        assert len(borders)
        assert np.sum(np.abs(values[borders] - values[borders - 1]) > 5.0) < 5


@pytest.mark.costly
def test_sigma_is_that_of_the_points_and_pixels_and_grows_at_walls(tmp_path: Path) -> None:
    xy, sigma = read(town_of(tmp_path).write(0.05).with_suffix(".sigma.tif"))
    assert np.median(sigma[tower_distance(xy) > 3.0], axis=0) == pytest.approx([np.hypot(0.05, 0.09), 0.09], rel=0.1)
    assert np.median(sigma[np.abs(tower_distance(xy)) < 0.5]) > 0.3


@pytest.mark.costly
def test_photos_of_another_kind_are_left_out(tmp_path: Path, capsys: pytest.CaptureFixture[str]) -> None:
    town = town_of(tmp_path)
    images = {**town.flight.images, "0_0": store_photo(tmp_path / "warm.png", photo()[..., 0].astype(np.uint16))}
    assert read(replace(town, flight=replace(town.flight, images=images)).write())[1].shape[1] == 3
    assert "leaves out 1 photo" in capsys.readouterr().err


@pytest.mark.costly
def test_what_cannot_work_is_refused(tmp_path: Path) -> None:
    town = town_of(tmp_path)
    with pytest.raises(UsageError, match="too large"):
        town.write(1e-5)
    with pytest.raises(EmptyResultError, match="would be empty"):
        town.write(500.0)
    upwards = {name: CameraPose(np.eye(3), pose.centre) for name, pose in town.flight.refined_poses.items()}
    with pytest.raises(EmptyResultError, match="no ground"):
        replace(town, flight=replace(town.flight, refined_poses=upwards)).write()
    (tmp_path / "2.tif").write_bytes(b"another file")
    with pytest.raises(InputError, match="has changed"):
        town.write()
    assert not list(tmp_path.glob("ortho*"))


@pytest.mark.slow
def test_a_photo_in_many_tiles_is_decoded_once(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    decoded, read_reduced = [], ortho_bands.read_reduced
    monkeypatch.setattr(
        ortho_bands, "read_reduced", lambda image, size: decoded.append(image) or read_reduced(image, size)
    )
    monkeypatch.setattr(orthophoto, "_TILE_PX", {2: 160})
    town_of(tmp_path).write(0.1)
    assert len(decoded) == len(set(decoded)) == 6
