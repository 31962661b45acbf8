"""Net, cut and fill of known piles over each base: on a slope, against a wall, and in a hollow."""

from collections.abc import Callable
from dataclasses import dataclass
from pathlib import Path

import numpy as np
import pytest
import rasterio
from scipy.interpolate import griddata

from epitransfer.pipeline.core.errors import UsageError
from epitransfer.pipeline.core.export_settings import GroundBase, VolumeBase, parse_base
from epitransfer.pipeline.core.geometry.arrays import Floats
from epitransfer.pipeline.core.points.geoparquet import PointDataset
from epitransfer.pipeline.products.measuring.areas import Area
from epitransfer.pipeline.products.measuring.volume import Volume, measure_each
from tests.support.files.point_files import synthetic_columns, write_points
from tests.support.scenes.volume_scenes import EXACT, MIDDLE

COUNT, NOISE_M, SHARED_M, LEVEL = 1200, 0.03, 0.02, 100.0
CORNERS = np.array([[-7.0, -7.0], [7.0, -7.0], [7.0, 7.0], [-7.0, 7.0]])
Heights = Callable[[Floats, Floats], Floats]


def cone(x: Floats, y: Floats, radius: float) -> Floats:
    return 0.6 * np.maximum(radius - np.hypot(x, y), 0.0)


@dataclass(frozen=True)
class Scene:
    floor: Heights
    added: Heights


SCENES = {
    "slope": Scene(lambda x, y: 0.1 * x + 0.03 * y, lambda x, y: cone(x + 2, y + 2, 4.5) - cone(x - 4, y - 4, 2.5)),
    "wall": Scene(lambda x, _: 0.0 * x, lambda x, y: np.where(x > 7.0, 3.0, cone(x - 7.0, y, 4.7))),
}


def design(x: Floats, y: Floats) -> Floats:
    return 0.3 + 0.04 * y + 0.002 * x**2


def write_design(path: Path, width: int = 40) -> Path:
    x, y = np.meshgrid(np.arange(width) * 0.5 - 9.75, 9.75 - np.arange(40) * 0.5)
    place = rasterio.Affine(0.5, 0.0, MIDDLE[0] - 10.0, 0.0, -0.5, MIDDLE[1] + 10.0)
    with rasterio.open(path, "w", "GTiff", width, 40, 1, "EPSG:32617", place, "float32") as file:
        file.write(LEVEL + design(x, y), 1)
    return path


def survey(folder: Path, scene: Scene, seed: int) -> PointDataset:
    """Each point has its noise, and the whole map is a little too high or low."""
    rng = np.random.default_rng(seed)
    x, y = rng.uniform(-11.0, 11.0, (2, COUNT))
    z = LEVEL + scene.floor(x, y) + scene.added(x, y) + rng.normal(0.0, NOISE_M, COUNT) + rng.normal(0.0, SHARED_M)
    sigmas = {"sigma_local_m": NOISE_M, "sigma_z_m": np.hypot(NOISE_M, SHARED_M), "sigma_x_m": 0.01, "sigma_y_m": 0.01}
    columns = synthetic_columns(COUNT, seed) | {name: np.full(COUNT, one, np.float32) for name, one in sigmas.items()}
    columns |= {"x": x + MIDDLE[0], "y": y + MIDDLE[1], "z": z, "quality": np.ones(COUNT, "u1")}
    write_points(folder / "points", columns)
    return PointDataset(folder / "points")


def measure(points: PointDataset, base: VolumeBase) -> Volume:
    return measure_each(points, [Area("pile", (CORNERS + MIDDLE,))], EXACT, base)[0][0]


def true_volumes(scene: Scene, base: VolumeBase) -> Floats:
    """Net, cut and fill, summed over cells of 5 cm."""
    x, y = np.meshgrid(*[np.arange(-6.975, 7.0, 0.05)] * 2)
    below = design(x, y) if isinstance(base, Path) else base - LEVEL if isinstance(base, float) else scene.floor(x, y)
    above = scene.floor(x, y) + scene.added(x, y) - (below.min() if base is GroundBase.LOWEST else below)  # type: ignore[union-attr]
    return 0.05**2 * np.array([above.sum(), above[above > 0.0].sum(), -above[above < 0.0].sum()])


def errors_in_sigmas(folder: Path, scene: Scene, seeds: int) -> dict[str, Floats]:
    """For each base (seeds, 3): the errors of net, cut and fill."""
    maps = [survey(folder / str(seed), scene, seed) for seed in range(seeds)]
    errors = {}
    for base in (*GroundBase, LEVEL + 0.2, write_design(folder / "design.tif")):
        found = [measure(points, base) for points in maps]
        values = np.array([(one.volume_m3, one.cut_m3, one.fill_m3) for one in found])
        assert values[:, 0] == pytest.approx(values[:, 1] - values[:, 2])
        sigmas = np.array([(one.sigma_m3, one.sigma_cut_m3, one.sigma_fill_m3) for one in found])
        errors[found[0].base] = (values - true_volumes(scene, base)) / np.maximum(sigmas, 1e-6)
    return errors


@pytest.mark.slow
@pytest.mark.parametrize("name", SCENES)
def test_sigmas_fit_the_errors_over_each_base(tmp_path: Path, name: str) -> None:
    for base, errors in errors_in_sigmas(tmp_path, SCENES[name], 12).items():
        assert np.mean(np.abs(errors) < 2.0) >= 0.9, base
        # The sigma allows for a wall that is not exactly on the outline, as this one is.
        assert np.sqrt(np.mean(errors[:, 0] ** 2)) > (0.1 if name == "wall" else 0.5), base


def test_a_pile_against_a_wall_stands_on_the_floor(tmp_path: Path) -> None:
    found = measure(survey(tmp_path, SCENES["wall"], 0), GroundBase.PLANE)
    assert found.volume_m3 == pytest.approx(np.pi * 0.6 * 4.7**3 / 6.0, abs=4.0)
    assert "not one plane: a part lies 3 m above" in found.warning


def test_a_slope_is_one_plane(tmp_path: Path) -> None:
    found = measure(survey(tmp_path, SCENES["slope"], 0), GroundBase.PLANE)
    assert (found.cut_m3, found.fill_m3) == pytest.approx(0.2 * np.pi * np.array([4.5, 2.5]) ** 3, abs=1.0)
    assert not found.warning


@pytest.mark.slow
def test_in_a_bunker_the_default_is_doubtful_and_its_hint_helps(tmp_path: Path) -> None:
    """Most of the ground around it is the top of three walls."""
    scene = Scene(lambda x, _: 0.0 * x, lambda x, y: np.where((x > 7.2) | (np.abs(y) > 7.2), 2.0, cone(x, y, 5.0)))
    points, true_m3 = survey(tmp_path, scene, 0), 0.2 * np.pi * 5.0**3
    usual, lowest = measure(points, GroundBase.PLANE), measure(points, GroundBase.LOWEST)
    assert "below the base" in usual.warning
    assert abs(usual.volume_m3 - true_m3) < 2.0 * usual.sigma_m3
    assert lowest.volume_m3 == pytest.approx(true_m3, abs=6.0)


@pytest.mark.slow
def test_the_outline_follows_a_valley(tmp_path: Path) -> None:
    scene = Scene(lambda x, _: 0.02 * x**2, lambda x, y: cone(x, y, 4.0))
    points = survey(tmp_path, scene, 0)
    assert "not one plane" in measure(points, GroundBase.PLANE).warning
    angles = np.linspace(0.0, 2.0 * np.pi, 9, endpoint=False)
    corners = np.column_stack([7.5 * np.cos(angles + 0.2), 5.5 * np.sin(angles + 0.2)])
    (found,), _ = measure_each(points, [Area("pile", (corners + MIDDLE,))], EXACT, GroundBase.OUTLINE)
    x, y = np.meshgrid(*[np.arange(-8.0, 8.0, 0.05)] * 2)
    above = scene.floor(x, y) + scene.added(x, y) - griddata(corners, scene.floor(*corners.T), (x, y))
    assert abs(found.volume_m3 - 0.05**2 * np.nansum(above)) < 2.0 * found.sigma_m3 < 5.0
    assert not found.warning


def test_given_bases_that_do_not_fit(tmp_path: Path) -> None:
    points = survey(tmp_path / "points", SCENES["slope"], 0)
    assert "datum" in measure(points, LEVEL - 47.0).warning
    half = write_design(tmp_path / "half.tif", width=20)
    _, (skipped,) = measure_each(points, [Area("pile", (CORNERS + MIDDLE,))], EXACT, half)
    assert skipped.problem == "the base has no heights in 50% of it, or a fill value such as 0"


def write_floor(path: Path, spoil: Callable[[Floats], Floats], unit: str = "") -> Path:
    x, y = np.meshgrid(np.arange(40) * 0.5 - 9.75, 9.75 - np.arange(40) * 0.5)
    place = rasterio.Affine(0.5, 0.0, MIDDLE[0] - 10.0, 0.0, -0.5, MIDDLE[1] + 10.0)
    with rasterio.open(path, "w", "GTiff", 40, 40, 1, "EPSG:32617", place, "float32") as file:
        file.write(spoil(LEVEL + SCENES["slope"].floor(x, y)), 1)
        file.units = (unit,)
    return path


@pytest.mark.costly
@pytest.mark.parametrize(
    ("spoil", "cause"),
    [
        (lambda z: z - 33.0, "another height datum"),
        (lambda z: z + 0.3, "another height datum"),
        (lambda z: z / 0.3048, "feet and metres"),
        (lambda z: 0.0 * z, "fill value"),
        (np.fliplr, "other ground"),
        (np.transpose, "other ground"),
    ],
)
def test_a_base_that_contradicts_the_rim_is_named_with_its_cause(tmp_path, spoil, cause):
    assert cause in measure(survey(tmp_path, SCENES["slope"], 0), write_floor(tmp_path / "a.tif", spoil)).warning


def test_the_true_floor_is_not_doubted_in_any_unit_nor_between_walls(tmp_path):
    feet = write_floor(tmp_path / "a.tif", lambda z: z / 0.3048, "ft")
    found = measure(survey(tmp_path / "open", SCENES["slope"], 0), feet)
    assert (found.volume_m3, found.warning) == (pytest.approx(0.2 * np.pi * (4.5**3 - 2.5**3), abs=8.0), "")
    bay = Scene(SCENES["slope"].floor, lambda x, _: np.clip(0.5 * (x + 6.0), 0.0, 3.0))
    assert not measure(survey(tmp_path / "bay", bay, 0), feet).warning


def test_zeros_in_the_gaps_of_a_base_give_no_volume(tmp_path):
    holed = write_floor(tmp_path / "a.tif", lambda z: z * np.pad(np.zeros((10, 10)), 15, constant_values=1.0))
    points = survey(tmp_path, SCENES["slope"], 0)
    _, (skipped,) = measure_each(points, [Area("pile", (CORNERS + MIDDLE,))], EXACT, holed)
    assert "fill value" in skipped.problem


def test_words_numbers_and_files() -> None:
    given = [None, " Lowest", "-3.5", 0, "a/Design.TIF"]
    assert [*map(parse_base, given)] == [None, GroundBase.LOWEST, -3.5, 0.0, Path("a/Design.TIF")]
    for text in ("", "nan", "flat", "1e400", "10,5"):
        with pytest.raises(UsageError, match="E-VOLUME-03"):
            parse_base(text)
