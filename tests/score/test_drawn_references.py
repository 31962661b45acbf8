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


def test_a_coarse_model_under_a_closed_wood_is_terrain():
    rng = np.random.default_rng(0)
    places = rng.uniform(-60.0, 60.0, (8000, 2))
    crowns_m = 25.0 + 4.0 * np.sin(places[:, 0] / 5.0) * np.sin(places[:, 1] / 6.0) + rng.normal(0.0, 1.0, len(places))
    cells = np.mgrid[-95:100:10, -95:100:10].reshape(2, -1).T
    model = np.column_stack([cells, rng.normal(0.0, 0.1, len(cells))])
    surface = ReferenceSurface(model, None, 60.0, traits=SurveyTraits(is_raster=True))
    assert decide_kind(surface, np.column_stack([places, crowns_m])) is HeightModel.TERRAIN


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
