"""Volumes of cones and pits whose size is known, on sloping ground."""

from pathlib import Path

import numpy as np
import pytest

from epitransfer.pipeline.core.errors import InputError
from epitransfer.pipeline.core.points.geoparquet import PointDataset
from epitransfer.pipeline.inputs.readers.text.outlines import read_outlines
from epitransfer.pipeline.products.measuring.areas import place_outlines
from epitransfer.pipeline.products.measuring.volume import ScaleErrors, Volume, measure_each
from tests.support.files.point_files import COMPOUND, synthetic_columns, write_points
from tests.support.scenes.volume_scenes import COUNT, EXACT, MIDDLE, areas, measure_all, placed_areas, ring, site


def measured(folder: Path, seed: int, scale: ScaleErrors = EXACT) -> list[Volume]:
    file = areas(folder / "piles.geojson", ring(-15.0, 9.5), ring(15.0, 9.5))
    return measure_all(site(folder, seed), placed_areas(file, COMPOUND), scale)


@pytest.mark.slow
def test_a_pile_and_a_pit(tmp_path: Path) -> None:
    """Their errors are those of repeated measurements."""
    true = np.pi * 8.0**2 / 3.0 * np.array([4.0, -2.0])
    off = []
    for seed in range(12):
        (tmp_path / str(seed)).mkdir()
        found = measured(tmp_path / str(seed), seed)
        assert [one.name for one in found] == ["pile 1", "pile 2"]
        assert found[0].area_m2 == pytest.approx(np.pi * 9.5**2, rel=0.02)
        off.append([(one.volume_m3 - volume) / one.sigma_m3 for one, volume in zip(found, true, strict=True)])
        assert all(one.sigma_m3 < 0.02 * abs(volume) for one, volume in zip(found, true, strict=True))
    assert 0.5 < np.sqrt(np.mean(np.square(off))) < 1.7
    scaled = measured_again(tmp_path / "0", ScaleErrors(0.01, 0.0))
    assert scaled[0].sigma_m3 == pytest.approx(0.03 * true[0], rel=0.1)


@pytest.mark.costly
def test_a_volume_at_a_loose_piece_allows_for_its_step(tmp_path: Path) -> None:
    outlines = placed_areas(areas(tmp_path / "piles.geojson", ring(-15.0, 9.5), ring(15.0, 9.5)), COMPOUND)
    firm, loose = measure_all(site(tmp_path, 0, loose_m=0.7), outlines, ScaleErrors(0.0, 0.0))
    assert (firm.warning, "loose piece" in loose.warning) == ("", True)
    assert [one.sigma_m3 / one.area_m2 for one in (firm, loose)] == pytest.approx([0.0, 0.7], abs=0.05)


def measured_again(folder: Path, scale: ScaleErrors) -> list[Volume]:
    return measure_all(PointDataset(folder / "points"), placed_areas(folder / "piles.geojson", COMPOUND), scale)


def test_walls_make_a_volume_uncertain(tmp_path: Path) -> None:
    """Between the points on a roof and those on the ground, the wall may stand anywhere."""
    points = site(tmp_path, 1, (0.0, 0.0))
    columns = synthetic_columns(COUNT, 1) | {"quality": np.ones(COUNT, np.uint8)}
    xyz = np.concatenate(
        [np.column_stack([table.column(axis).to_numpy() for axis in "xyz"]) for table in points.tables()]
    )
    xyz[np.abs(xyz[:, :2] - MIDDLE).max(axis=1) < 5.0, 2] += 6.0
    write_points(tmp_path / "house" / "points", columns | dict(zip("xyz", xyz.T, strict=True)))
    file = areas(tmp_path / "house.geojson", ring(0.0, 9.0))
    (found,) = measure_all(PointDataset(tmp_path / "house" / "points"), placed_areas(file, COMPOUND), EXACT)
    assert 5.0 < found.sigma_m3 < 80.0
    assert abs(found.volume_m3 - 600.0) < 2.0 * found.sigma_m3


def test_areas_in_another_crs_or_without_points(tmp_path: Path) -> None:
    points = site(tmp_path, 2)
    square = (MIDDLE + np.array([[-25, -9], [-5, -9], [-5, 9], [-25, 9], [-25, -9]])).tolist()
    named = {"crs": {"type": "name", "properties": {"name": "urn:ogc:def:crs:EPSG::32617"}}}
    (found,) = measure_all(points, placed_areas(areas(tmp_path / "a.geojson", square, **named), COMPOUND), EXACT)
    assert found.volume_m3 == pytest.approx(np.pi * 8.0**2 * 4.0 / 3.0, rel=0.03)
    found, (skipped,) = measure_each(
        points, placed_areas(areas(tmp_path / "b.geojson", ring(60.0, 5.0)), COMPOUND), EXACT
    )
    assert not found
    assert "too few points" in skipped.problem
    placed, (unplaced,) = place_outlines(read_outlines(areas(tmp_path / "c.geojson", square))[0], COMPOUND)
    assert not placed
    assert "not longitude and latitude" in unplaced.problem


@pytest.mark.parametrize(
    "text",
    ["", "[]", '{"type": "Point", "coordinates": [1, 2]}', '{"type": "FeatureCollection"}', '{"type": "Feature"}'],
)
def test_files_without_polygons(tmp_path: Path, text: str) -> None:
    (tmp_path / "a.geojson").write_text(text)
    for name in ("a.geojson", "missing.geojson"):
        with pytest.raises(InputError, match="E-VOLUME-01"):
            read_outlines(tmp_path / name)
