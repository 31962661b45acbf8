"""A flight of several legs pairs each photo that one of its legs alone would pair; without pixels."""

import numpy as np
import pyarrow as pa
import pytest
from scipy.spatial.transform import Rotation

from epitransfer.pipeline.core.errors import EmptyResultError
from epitransfer.pipeline.core.flight import Flight
from epitransfer.pipeline.core.geometry.cameras import Camera
from epitransfer.pipeline.core.geometry.poses import MeasuredPose, PoseSigmas
from epitransfer.pipeline.depth.unmapped import explain_unmapped
from epitransfer.pipeline.pair.settings import PairConfig
from epitransfer.pipeline.pair.step import PairInputs, choose_pairs

CAMERA = Camera("pinhole", 1600, 1200, 1120.0, 1120.0, 799.5, 599.5)
LEGS = ("cruise", "turn", "hover", "climb", "glide")


def draw_legs(rng):
    """For each leg, the place, the heading and the pitch of each photo."""
    place, heading, legs = np.array([0.0, 0.0, rng.uniform(5.0, 100.0)]), 0.0, []
    for kind in rng.choice(LEGS, rng.integers(2, 6)):
        pitch, step_m, photos = rng.uniform(10.0, 90.0), rng.uniform(0.03, 0.4) * place[2], []
        slope = np.radians({"climb": rng.uniform(20.0, 90.0), "glide": -rng.uniform(5.0, 60.0)}.get(kind, 0.0))
        for _ in range(rng.integers(4, 20)):
            heading += np.radians(rng.uniform(5.0, 25.0)) * (kind == "turn")
            ahead = np.array([np.sin(heading) * np.cos(slope), np.cos(heading) * np.cos(slope), np.sin(slope)])
            place = place + step_m * ahead * (kind != "hover") + rng.normal(0.0, 0.1, 3)
            place[2] = np.clip(place[2], 3.0, 150.0)
            photos.append((place, heading, pitch))
        legs.append(photos)
    return legs


def build_inputs(photos, sigma_m=0.02, sigma_deg=0.05):
    sigmas = PoseSigmas(np.full(3, sigma_m), np.full(3, np.radians(sigma_deg)))
    poses = {
        f"{number:03}": MeasuredPose(
            Rotation.from_euler("ZX", [-heading, -np.radians(90.0 + pitch)]).as_matrix(), place, sigmas, sigmas
        )
        for number, (place, heading, pitch) in enumerate(photos)
    }
    heights_m = [pose.centre[2] for pose in poses.values()]
    columns = {"frame_id": list(poses), "usable": [True] * len(poses), "problem": [""] * len(poses)}
    columns |= dict.fromkeys(("above_takeoff_m", "up_m", "height_m"), heights_m)
    columns |= {"time": pa.array(range(len(poses)), pa.timestamp("ns")), "image": list(poses)}
    return PairInputs(pa.table(columns), Flight(dict.fromkeys(poses), dict.fromkeys(poses, CAMERA), poses))


def list_pairs(photos, options=None, **sigmas):
    try:
        table = choose_pairs(build_inputs(photos, **sigmas), options or PairConfig()).table
    except EmptyResultError:
        return set()
    return {(int(row["ref_frame_id"]), int(row["src_frame_id"])) for row in table.to_pylist() if row["selected"]}


def find_paired(photos, **sigmas):
    return {photo for pair in list_pairs(photos, **sigmas) for photo in pair}


@pytest.mark.parametrize("seed", range(60))
def test_no_photo_loses_its_pair_in_the_whole_flight(seed):
    rng = np.random.default_rng(seed)
    legs = draw_legs(rng)
    sigmas = {"sigma_m": 0.3, "sigma_deg": 1.0} if seed % 2 else {}
    starts = np.cumsum([0, *map(len, legs)])[:-1]
    alone = {start + photo for start, leg in zip(starts, legs, strict=True) for photo in find_paired(leg, **sigmas)}
    assert alone <= find_paired([photo for leg in legs for photo in leg], **sigmas)


CRUISE = [(np.array([0.0, 5.0 * k, 30.0]), 0.0, 30.0) for k in range(8)]
DESCENT = [(np.array([0.0, 35.0 + 4.5 * k, 30.0 - 2.1 * k]), 0.0, 30.0) for k in range(1, 8)]


def test_a_descent_keeps_its_consecutive_pairs_unless_the_user_sets_the_margin():
    of_descent = {(later, later - 1) for later in range(9, 15)}
    assert of_descent <= list_pairs(CRUISE + DESCENT)
    assert not of_descent & list_pairs(CRUISE + DESCENT, PairConfig(epipole_margin_px=49.0))


def test_a_landing_changes_no_pair_of_the_survey():
    survey = [(np.array([20.0 * strip, 10.0 * k, 50.0]), 0.0, 90.0) for strip in range(4) for k in range(8)]
    landing = [(np.array([200.0, 0.0, height_m]), 0.0, 90.0) for height_m in np.geomspace(40.0, 3.0, 12)]
    pairs = list_pairs(survey + landing)
    assert {pair for pair in pairs if pair[0] < len(survey)} == list_pairs(survey)
    assert {(later, later - 1) for later in range(len(survey) + 1, len(survey) + 12)} <= pairs


def test_a_photo_without_depths_has_the_cause_of_the_step_that_lost_it():
    inputs = build_inputs(
        [*CRUISE[:4], (np.array([0.0, 20.0, 30.0]), np.pi, 30.0), (np.array([900.0, 0, 30.0]), 0, 30.0)]
    )
    table = choose_pairs(inputs, PairConfig()).table
    selected = table.filter(table["selected"])["pair_id"].to_pylist()
    inliers = pa.table({"pair_id": selected, "n_inliers": [3 if "000" in name else 500 for name in selected]})
    rejected = {(name, "too uncertain"): 490 for name in selected if "003" in name and "000" not in name}
    causes = explain_unmapped(inputs.flight, ["001", "002"], table, inliers, rejected)
    assert {name: one.loss for name, one in causes.items()} == {
        "000": "matches",
        "003": "depths",
        "004": "pairs",
        "005": "pairs",
    }
    assert "too uncertain" in causes["003"].text
    assert "view angle 120 deg" in causes["004"].text
    assert "900 m away" in causes["005"].text
