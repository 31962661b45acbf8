"""Scores against terrain models, and against references as they are published."""

import json

import laspy
import numpy as np
import pyproj
import pytest
import rasterio

from epitransfer.pipeline.core.errors import EmptyResultError
from epitransfer.pipeline.core.facts import Estimate, HeightModel, MapRegistration
from epitransfer.pipeline.core.geodesy.conversion_record import find_rough_conversion
from epitransfer.pipeline.core.geodesy.crs import CrsTransform
from epitransfer.pipeline.core.geodesy.enu import EnuFrame
from epitransfer.pipeline.core.workers.work import Work
from epitransfer.pipeline.inputs.readers.lidar.height_rasters import read_height_tile
from epitransfer.pipeline.products.report.accuracy_table import list_notes
from epitransfer.pipeline.quality.assessment import assess
from epitransfer.pipeline.quality.verdict import judge_run
from epitransfer.pipeline.score.lidar_store import LidarSurvey
from epitransfer.pipeline.score.map_errors import add_conversion_error
from epitransfer.pipeline.score.return_classes import has_only_ground, list_false_ground
from epitransfer.pipeline.score.surveys import choose_height_model, select_near
from tests.support.files.lidar_files import write_tile
from tests.support.scenes.noisy_maps import NOISE_M, NoisyMap
from tests.support.scenes.score_scenes import HEIGHT_M, ORIGIN

CRS = "EPSG:32617+5703"
FRAME = EnuFrame(**ORIGIN)
MIDDLE = CrsTransform(pyproj.CRS(CRS), FRAME, "navd88", None).crs_from_enu(np.zeros(3))


def score(folder, kind="terrain", settings=None, **planted):
    facts = NoisyMap(count=3000, **planted).score(folder, kind, **settings or {})
    doubts = [reason.doubt for reason in judge_run(facts).reasons]
    return facts, json.loads((folder / "out/scores/metrics.json").read_text()), doubts


@pytest.mark.costly
@pytest.mark.parametrize("kind", ["terrain", "ground returns", "tiles"])
def test_only_open_ground_is_scored_and_points_under_it_are_reported(tmp_path, kind):
    facts, metrics, doubts = score(tmp_path, kind, crowns=0.6, under=0.01)
    assert (metrics["truth"]["kind"], metrics["truth"]["source"], doubts) == ("terrain", "tiles", [])
    assert metrics["registration"]["open_share"] == pytest.approx(0.4, abs=0.03)
    assert metrics["coverage"]["scored_share"] == pytest.approx(0.4, abs=0.03)
    assert metrics["registration"]["n_under"] == pytest.approx(30, abs=3)
    # The wrong depths on open ground count, and no crown does.
    abs_rel = (0.8 * NOISE_M + 0.01 * 3.0) / HEIGHT_M
    assert metrics["registered"]["methods"]["epitransfer"]["all"]["abs_rel"] == pytest.approx(abs_rel, rel=0.35)
    assert 0.97 < metrics["cloud"]["accuracy"][-2] < 1.0
    (note,) = (one.text for one in list_notes(facts, assess(facts)) if one.label == "Checks")
    assert f"on open ground, and {metrics['registration']['n_under']} far under the ground" in note


@pytest.mark.costly
@pytest.mark.parametrize("has_datum", [True, False])
def test_without_ground_no_figure_is_stated_and_the_map_is_not_blamed(tmp_path, has_datum):
    facts, metrics, doubts = score(tmp_path, "ground returns", crowns=1.0, has_datum=has_datum)
    assert doubts == ["too little ground"]
    assert not assess(facts).measured
    assert metrics["height_zero_m"] is metrics["methods"]["epitransfer"]["all"]["abs_rel"] is None
    assert metrics["truth"]["height_removed_m"] == 0.0


@pytest.mark.slow
def test_a_full_cloud_mends_too_little_ground_as_the_remedy_says(tmp_path):
    _, metrics, doubts = score(tmp_path, "crowns", crowns=1.0)
    assert (metrics["truth"]["kind"], "too little ground" in doubts) == ("surface", False)
    assert metrics["methods"]["epitransfer"]["all"]["abs_rel"] < 0.02


@pytest.mark.slow
def test_a_wrong_kind_gives_no_zero(tmp_path):
    facts, metrics, _ = score(tmp_path, "ground returns", {"lidar_kind": "surface"}, crowns=0.9, has_datum=False)
    assert metrics["truth"]["kind"] == "surface"
    assert metrics["height_zero_m"] is metrics["methods"]["epitransfer"]["all"]["abs_rel"] is None
    assert not assess(facts).measured


@pytest.mark.slow
@pytest.mark.parametrize("kind", ["ground returns", "tiles"])
@pytest.mark.parametrize("covered", [0.12, 0.2])
def test_a_small_reference_shows_its_part_and_blames_nothing(tmp_path, kind, covered):
    facts, metrics, doubts = score(tmp_path, kind, covered=covered, gap_m=0.5)
    assert doubts == ["little of the map is scored"]
    assert metrics["registration"]["up_m"]["value"] == pytest.approx(-0.5, abs=0.1)
    assert assess(facts).measured["shape"].value == pytest.approx(NOISE_M, rel=0.3)


@pytest.mark.slow
def test_the_horizontal_error_has_the_sigma_of_a_length(tmp_path):
    found = score(tmp_path, "tiles", shift_m=(1.0, 0.0))[0].score.registration
    assert found.horizontal_m.sigma == pytest.approx(found.east_m.sigma, rel=0.25)


def test_a_conversion_without_its_grid_widens_the_sigmas_of_the_shift():
    london = EnuFrame(51.49, -0.12, 50.0)
    rough = find_rough_conversion(CrsTransform(pyproj.CRS("EPSG:27700+5701"), london, "EPSG:5701", None))
    if rough is None:
        pytest.skip("OSTN15 is installed")
    assert "OSTN15" in rough.grids[0]
    measured = Estimate(value=1.7, sigma=0.02)
    found = add_conversion_error(MapRegistration(east_m=measured, up_m=measured), rough)
    # EPSG states 2 m for the shift of 7 parameters.
    assert (found.east_m.sigma, found.up_m.sigma) == pytest.approx((2.0 / np.sqrt(2.0), 0.02), rel=0.01)
    assert find_rough_conversion(CrsTransform(pyproj.CRS("EPSG:25830+5701"), london, "EPSG:5701", None)) is None


@pytest.mark.parametrize(("height_m", "false_ground"), [(0.0, []), (4.0, [20])])
def test_class_20_is_ground_only_if_it_lies_on_the_ground(height_m, false_ground):
    returns = np.random.default_rng(0).uniform(0.0, (50.0, 50.0, 0.05), (2000, 3))
    classes = np.where(returns[:, 0] % 10.0 < 3.0, 20, 2)
    returns[:, 2] += 0.3 * returns[:, 1] + height_m * (classes == 20)
    assert list_false_ground(returns, classes) == false_ground
    assert has_only_ground(classes, false_ground) == (not false_ground)


class Warnings(Work):
    def __init__(self):
        super().__init__()
        self.texts = []

    def warn(self, text):
        self.texts.append(text)


def write_model(path, house_m, width=100, *, has_ground=True):
    heights = has_ground * (100.0 + np.add.outer(np.arange(100.0), np.arange(width)) / 50.0)
    heights[40:55, 5:20] += house_m
    place = rasterio.Affine(1.0, 0.0, MIDDLE[0] - 25.0, 0.0, -1.0, MIDDLE[1] + 50.0)
    with rasterio.open(path, "w", "GTiff", width, 100, 1, CRS, place, "float64") as file:
        file.write(heights, 1)
    return read_height_tile(path)


@pytest.mark.parametrize(
    ("kind", "width", "used"), [(None, 100, "a.tif"), ("terrain", 100, "b.tif"), (None, 25, "b.tif")]
)
def test_of_a_dsm_and_a_dtm_one_is_used_and_the_other_is_named(tmp_path, kind, width, used):
    tiles = write_model(tmp_path / "a.tif", 6.0, width), write_model(tmp_path / "b.tif", 0.0)
    work = Warnings()
    chosen = choose_height_model(
        work, LidarSurvey(tiles, FRAME, None, "navd88"), np.zeros((1, 3)), kind and HeightModel(kind)
    )
    assert [tile.path.name for tile in chosen.tiles] == [used]
    ((other, reason),) = chosen.set_aside
    assert used in reason
    assert other.name in work.texts[0]


def test_heights_above_the_ground_are_refused_alone_and_set_aside_beside_their_terrain(tmp_path):
    def choose(*tiles):
        return choose_height_model(Warnings(), LidarSurvey(tiles, FRAME, None, "navd88"), np.zeros((1, 3)), None)

    above_ground = write_model(tmp_path / "a.tif", 6.0, has_ground=False)
    with pytest.raises(EmptyResultError) as refusal:
        choose(above_ground)
    assert refusal.value.code == "E-LIDAR-22"
    assert "give the model of the terrain" in refusal.value.hint
    terrain = write_model(tmp_path / "b.tif", 0.0)
    assert choose(above_ground, terrain).tiles == (terrain,)


def test_a_tile_with_swapped_axes_is_named_beside_others(tmp_path):
    xyz = MIDDLE + np.random.default_rng(0).uniform(-20.0, 20.0, (50, 3))
    files = {"right": xyz, "swapped": xyz[:, [1, 0, 2]], "far": xyz + 5000.0}
    tiles = tuple(read_height_tile(write_tile(tmp_path / f"{name}.las", some)) for name, some in files.items())
    work = Warnings()
    near = select_near(work, LidarSurvey(tiles, FRAME, None, "navd88"), np.zeros((1, 3)), 30.0)
    assert near.tiles == tiles[:1]
    assert work.texts == ["1 tile not used (swapped.las): x and y are swapped in it: write it again with east first"]


@pytest.mark.slow
def test_a_lone_tile_with_swapped_axes_is_refused_with_that_cause(tmp_path):
    NoisyMap().score(tmp_path, "tiles")
    swapped = write_tile(tmp_path / "swapped.las", laspy.read(tmp_path / "tile.las").xyz[:, [1, 0, 2]])
    with pytest.raises(EmptyResultError) as refusal:
        NoisyMap().score(tmp_path / "again", "tiles", lidar=str(swapped))
    assert "x and y are swapped" in refusal.value.hint
