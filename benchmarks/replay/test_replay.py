"""The rendered hard cases of the replay, and its judgement of a photo that is joined wrongly."""

import numpy as np
import pytest
from scipy.spatial.transform import Rotation

from benchmarks.replay.photo_sets import TruePoses, is_available
from benchmarks.replay.replay_table import is_worse
from benchmarks.replay.scores import measure_errors, replay_case
from epitransfer.pipeline.core.geometry.poses import CameraPose


def test_one_wrong_photo_does_not_spoil_the_errors_of_the_others():
    rng = np.random.default_rng(0)
    rotations, centres = Rotation.random(9, rng).as_matrix(), rng.normal(0.0, 20.0, (9, 3))
    truth = TruePoses.of({str(k): CameraPose(rotations[k], centres[k]) for k in range(9)}, 50.0)
    centres = centres + np.outer(np.arange(9) == 4, (25.0, 0.0, 0.0))
    turn = Rotation.from_rotvec([0.3, -1.0, 0.5]).as_matrix()
    found = {str(k): CameraPose(turn @ rotations[k], 0.1 * turn @ centres[k] + 7.0) for k in range(9)}
    scale, shares, angles_deg = measure_errors(found, truth)
    assert scale == pytest.approx(10.0)
    assert shares == pytest.approx(0.5 * (np.arange(9) == 4), abs=1e-6)
    assert angles_deg.max() < 1e-3


@pytest.mark.parametrize(
    ("now", "worse"),
    [
        ({"part": 10, "wrong": 1, "error %": 1.05}, False),
        ({"part": 10, "wrong": 1, "error %": 1.2}, True),
        ({"part": 9, "wrong": 0, "error %": 1.0}, False),
        ({"part": 9, "wrong": 1, "error %": 1.0}, True),
        ({"part": 11, "wrong": 2, "error %": 1.0}, True),
    ],
)
def test_a_case_is_worse_by_a_right_photo_a_wrong_one_or_a_tenth_of_its_error(now, worse):
    assert is_worse(now, {"part": 10, "wrong": 1, "error %": 1.0}) == worse


@pytest.mark.slow
@pytest.mark.parametrize(
    ("case", "photos"),
    [("street", 8), ("fisheye", 8), *((name, 15) for name in ("rows3-rtk", "rows7-plain", "rows1-rtk", "rows2-none"))],
)
def test_rendered_hard_cases_have_their_true_shape(case, photos, tmp_path):
    figures = replay_case(case, tmp_path, tmp_path / "runs")
    assert (figures["part"], figures["wrong"]) == (photos, 0)
    assert figures["error %"] < 1.5
    assert abs(figures.get("scale %", 0.0)) < 2.0


@pytest.mark.real
@pytest.mark.parametrize(("case", "photos"), [("park", 12), ("orchard", 15)])
def test_the_repeated_scenes_of_the_shared_folder_are_one_part_at_their_positions(case, photos, tmp_path):
    if not is_available(case):
        pytest.skip("the case is not at hand")
    figures = replay_case(case, tmp_path, tmp_path / "runs")
    assert (figures["part"], figures["wrong"]) == (photos, 0)
    assert abs(figures["scale %"]) < 2.0
