"""A sample of `make bench-references`, and the references that once put their own limits on the map."""

from dataclasses import dataclass, replace

import numpy as np
import pytest

from epitransfer.pipeline.core.facts import HeightModel
from epitransfer.pipeline.refine.control.reference_kinds import decide_kind
from epitransfer.pipeline.refine.control.reference_surface import ReferenceSurface, SurveyTraits
from tests.support.scenes.drawn_references import Reference
from tests.support.scenes.drawn_sites import HALF_M, SITES
from tests.support.truth.reference_outcomes import FAULTS, judge_reference

FLAT, HILLS, TOWN, WOOD, DITCH = range(len(SITES))
CLOUD = Reference(
    is_raster=False, is_terrain=False, cell_m=1.0, per_m2=2.0, noise_m=0.03, has_cell_tops=False, west_m=-HALF_M,
    is_tiled=False, beside="nothing", is_in_feet=False, packing="",
)  # fmt: skip
TERRAIN = replace(CLOUD, is_raster=True, is_terrain=True)


def assert_right(outcome):
    assert (outcome.error, outcome.blame) == ("", ())
    assert {name: off for name, off in outcome.sigmas.items() if abs(off) > 3.0} == {}


@pytest.mark.slow
@pytest.mark.parametrize("seed", range(5))
def test_a_right_map_is_not_blamed(tmp_path, seed):
    assert_right(judge_reference(seed, tmp_path)[0])


@pytest.mark.slow
@pytest.mark.parametrize("fault", FAULTS)
def test_a_planted_error_is_found(tmp_path, fault):
    outcome, _, _ = judge_reference(FAULTS.index(fault) * len(SITES) + TOWN, tmp_path, CLOUD, is_planted=True)
    assert outcome.fault == fault
    assert outcome.blame


@pytest.mark.slow
@pytest.mark.parametrize(
    ("site", "reference"),
    [
        (HILLS, replace(TERRAIN, cell_m=10.0)),
        (TOWN, replace(TERRAIN, is_terrain=False, cell_m=30.0)),
        (DITCH, TERRAIN),
        (WOOD, replace(CLOUD, per_m2=1.0)),
    ],
)
def test_the_limits_of_a_reference_are_its_own(tmp_path, site, reference):
    assert_right(judge_reference(site, tmp_path, reference)[0])


@pytest.mark.slow
@pytest.mark.parametrize("has_cell_tops", [True, False])
def test_a_raster_with_cells_of_1_m_shows_centimetres(tmp_path, has_cell_tops):
    outcome, facts, _ = judge_reference(TOWN, tmp_path, replace(CLOUD, is_raster=True, has_cell_tops=has_cell_tops))
    assert_right(outcome)
    found = facts.score.registration
    assert max(found.east_m.sigma, found.north_m.sigma) < 0.08
    # Plants of 0.05 m, and twice the noise, may lift the highest return of each cell.
    assert found.up_m.sigma < 1.25 * np.hypot(0.05, 2.0 * CLOUD.noise_m)


def test_a_coarse_model_under_a_closed_wood_is_terrain():
    rng = np.random.default_rng(0)
    places = rng.uniform(-60.0, 60.0, (8000, 2))
    crowns_m = 25.0 + 4.0 * np.sin(places[:, 0] / 5.0) * np.sin(places[:, 1] / 6.0) + rng.normal(0.0, 1.0, len(places))
    cells = np.mgrid[-95:100:10, -95:100:10].reshape(2, -1).T
    model = np.column_stack([cells, rng.normal(0.0, 0.1, len(cells))])
    surface = ReferenceSurface(model, None, 60.0, traits=SurveyTraits(is_raster=True))
    assert decide_kind(surface, np.column_stack([places, crowns_m])) is HeightModel.TERRAIN


def draw_houses(places):
    """(n,) heights of a slope with a house of 10 m by 10 m every 30 m."""
    return 0.05 * places[:, 0] + 6.0 * np.all(places % 30.0 < 10.0, axis=1)


@pytest.mark.parametrize("is_raster", [True, False])
@pytest.mark.parametrize("kind", HeightModel)
def test_spikes_change_neither_the_kind_nor_the_noise(kind, is_raster):
    rng = np.random.default_rng(0)
    places = rng.uniform(-50.0, 50.0, (5000, 2))
    points = np.column_stack([places, draw_houses(places)])
    cells = np.mgrid[-60:60, -60:60].reshape(2, -1).T + 0.5 if is_raster else rng.uniform(-60.0, 60.0, (14_400, 2))
    heights_m = draw_houses(cells) if kind is HeightModel.SURFACE else 0.05 * cells[:, 0]
    heights_m = heights_m + rng.normal(0.0, 0.1, len(cells))
    spikes_m = (rng.random(len(cells)) < 0.02) * rng.choice([-900.0, -20.0, 8.0, 40.0, 5000.0], len(cells))
    clean, spiked = (
        ReferenceSurface(
            np.column_stack([cells, z]), None, 50.0, is_laser=True, traits=SurveyTraits(is_raster=is_raster)
        )
        for z in (heights_m, heights_m + spikes_m)
    )
    assert decide_kind(spiked, points) is kind
    assert spiked.sigma_m == pytest.approx(clean.sigma_m, rel=0.03)


def test_a_faint_blend_along_a_gap_is_no_object():
    rng = np.random.default_rng(0)
    places = rng.uniform(-50.0, 50.0, (5000, 2))
    cells = np.mgrid[-30:60, -60:60].reshape(2, -1).T + 0.5
    model = np.column_stack([cells, 0.05 * cells[:, 0] - 7.0 * (cells[:, 0] < -29.0)])
    surface = ReferenceSurface(model, None, 50.0, traits=SurveyTraits(is_raster=True))
    assert decide_kind(surface, np.column_stack([places, 0.05 * places[:, 0]])) is HeightModel.TERRAIN


@pytest.mark.slow
@pytest.mark.parametrize(("reference", "beside"), [(TERRAIN, "heights above ground"), (CLOUD, "merged copy")])
def test_another_product_in_the_folder_changes_no_figure(tmp_path, reference, beside):
    alone, _, _ = judge_reference(HILLS, tmp_path / "a", reference)
    outcome, facts, _ = judge_reference(HILLS, tmp_path / "b", replace(reference, beside=beside))
    assert alone.states_shift
    assert outcome.sigmas == pytest.approx(alone.sigmas, abs=0.2)
    assert facts.score.registration.problem is None


@dataclass(frozen=True)
class TwoScans:
    """Two files of the same ground, without a date."""

    step_m: float
    second_class: int | None = None
    spacing_m, is_whole, west_m = 1.0, True, -HALF_M

    def describe(self):
        return str(self)

    def write(self, site, folder, rng):
        folder.mkdir()
        CLOUD.write_clouds(folder, "first", CLOUD.scan(site, rng))
        second = CLOUD.scan(site, rng) + np.array([0.0, 0.0, self.step_m, 0.0])
        second[:, 3] = self.second_class or second[:, 3]
        CLOUD.write_clouds(folder, "second", second)


@pytest.mark.slow
@pytest.mark.parametrize(
    ("scans", "error"),
    [(TwoScans(0.0), ""), (TwoScans(0.2), "E-LIDAR-23"), (TwoScans(-40.0), "E-LIDAR-23"), (TwoScans(0.2, 3), "")],
)
def test_files_of_the_same_ground_must_have_the_same_heights(tmp_path, scans, error):
    assert judge_reference(HILLS, tmp_path, scans)[0].error.partition(":")[0] == error
