"""What guides a pair: poses of one frame of reference, which another datum or CRS does not change."""

from dataclasses import replace

import numpy as np
import pytest
from scipy.spatial.transform import Rotation

from epitransfer.pipeline.core.flight import FirstPose, Flight, FramePair, ImageFile
from epitransfer.pipeline.core.geometry.poses import MeasuredPose
from epitransfer.pipeline.match.guides import guide_pairs
from epitransfer.pipeline.match.tracker import Tracker
from epitransfer.stages.commands.app import run as command_line
from tests.support.scenes.survey_orientation import COMMON, LENS, OWN


@pytest.mark.slow
@pytest.mark.parametrize("photos", ["simulated", pytest.param("real", marks=pytest.mark.real)])
def test_another_datum_and_crs_take_over_the_matches_of_a_new_run(photos, request, tmp_path, monkeypatch):
    if photos == "real":
        folder = request.getfixturevalue("shared") / "data" / "photos" / "brighton_beach"
    else:
        folder = request.getfixturevalue("small_flight") / "photos"

    def match(name, *settings):
        words = ["run", "--photos", str(folder), "--out", str(tmp_path / name), "--to", "match", "--jobs", "1"]
        assert command_line([*words, *(f"--set=ingest.{setting}" for setting in settings)]) == 0
        return [file.read_bytes() for file in sorted((tmp_path / name / "matches").iterdir())]

    other = "height_datum=egm96", "crs=EPSG:3857"
    expected = match("new", *other)
    match("changed", "height_datum=ellipsoid")
    monkeypatch.delattr(Tracker, "match")
    assert match("changed", *other) == expected


def test_a_pair_starts_from_two_poses_of_one_frame_of_reference():
    """Two parts, of which one is placed 23 degrees off, and a photo that only the log has."""
    logged = {name: MeasuredPose(np.eye(3), np.array([k, 0.0, 0.0]), OWN, COMMON) for k, name in enumerate("abcde")}
    turn = Rotation.from_euler("z", 23.0, degrees=True).as_matrix()
    first = {name: FirstPose(turn, turn @ logged[name].centre, LENS, 10.0) for name in "ab"}
    first |= {name: FirstPose(np.eye(3), logged[name].centre, LENS, 10.0) for name in "cd"}
    pairs = {ref + src: FramePair(ref + src, ref, src) for ref, src in ("ab", "bc", "ae")}
    files = dict.fromkeys(logged, ImageFile("", ""))
    flight = Flight(dict.fromkeys(logged), dict.fromkeys(logged, LENS), logged, images=files)
    flight = replace(flight, first_poses=first, pairs=pairs)
    places = {name: (None, pose.rotation) for name, pose in flight.start_poses().items()}
    guided = {pair.pair_id: pair for pair in guide_pairs(flight, places, None, {("b", "a"): 99, ("d", "c"): 99})}
    for pair in guided.values():
        assert pair.ref.pose.rotation == pytest.approx(pair.src.pose.rotation, abs=1e-3)
    assert guided["ab"].ref.pose.rotation == pytest.approx(turn, abs=1e-3)
