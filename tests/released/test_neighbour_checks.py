"""Careless inputs end in the right depths or in an error that names the cause and a fix that works."""

from __future__ import annotations

import re
from pathlib import Path

import numpy as np
import pytest

from pipeline._released.neighbour_checks import check_attitudes, estimate_attitude_offset
from pipeline._released.orientation import MatchedRays
from pipeline.engine.errors import MissingInformationError
from pipeline.geometry.poses import MeasuredPose, PoseSigmas
from pipeline.geometry.rotations import enu_from_cam, rotation_from_vector
from pipeline.georeferencing.log_streams import Mount
from tests.support.flights import epitransfer
from tests.support.truth.careless_cases import CASES, Case, Flights, Result, depth_errors, run_case
from tests.support.truth.flight_truth import FlightTruth


def run(name: str, flight: Path, folder: Path) -> Result:
    case: Case = next(case for case in CASES if case.name == name)
    return run_case(case, Flights(flight, flight), folder / "case")


@pytest.mark.slow
def test_the_mount_in_the_hint_gives_the_right_depths(small_flight: Path, tmp_path: Path) -> None:
    result = run("mount 90 deg off", small_flight, tmp_path)
    assert result.verdict == "right"
    assert "ingest.mount does not fit" in result.said
    found = re.search(r"--set '(ingest\.mount=.*?)'", result.said)
    assert found is not None
    workflow, out = tmp_path / "case/workflow.toml", tmp_path / "run"
    done = epitransfer("run", workflow, "--out", out, "--jobs", 1, "--to", "depth", "--set", found[1])
    assert done.returncode == 0, done.stderr
    assert "ingest.mount" not in done.stderr
    assert depth_errors(out, {"": FlightTruth.of(small_flight)}, lambda pixels: pixels).verdict == "right"


@pytest.mark.slow
def test_the_verdict_names_the_wrong_datum(small_flight: Path, tmp_path: Path) -> None:
    result = run("wrong height datum", small_flight, tmp_path)
    assert result.code == 0
    assert "Heights differ from the reference" in result.said
    assert "--set ingest.height_datum=navd88" in result.said
    again = epitransfer("run", "--out", tmp_path / "case/run", "--to", "score", "--set", "ingest.height_datum=navd88")
    assert (again.returncode, "Heights differ" in again.stdout) == (0, False)


@pytest.mark.slow
def test_resized_photos_give_the_right_depths(small_flight: Path, tmp_path: Path) -> None:
    assert run("photos at half size", small_flight, tmp_path).verdict == "right"


def matched_pairs(offset_deg: tuple[float, float, float], noise_deg: float, seed: int) -> list[MatchedRays]:
    """Matches over hills, from two strips; the logged attitudes have noise and lack a rotation."""
    rng = np.random.default_rng(seed)
    sigmas = PoseSigmas(position_m=np.full(3, 0.05), gimbal_rad=np.full(3, np.radians(noise_deg)))
    common = PoseSigmas(position_m=np.zeros(3), gimbal_rad=np.zeros(3))
    centres = [np.array([6.0 * k, 0.0, 40.0]) for k in range(5)] + [
        np.array([24.0, 6.0 * k, 40.0]) for k in range(1, 6)
    ]
    true = [enu_from_cam(0.0, np.radians(-80.0), 0.0) for _ in centres]
    off = rotation_from_vector(np.radians(offset_deg))
    logged = [
        MeasuredPose(r @ off @ rotation_from_vector(rng.normal(size=3) * np.radians(noise_deg)), c, sigmas, common)
        for r, c in zip(true, centres, strict=True)
    ]
    out = []
    for k in range(len(centres) - 1):
        ground = np.column_stack([centres[k][:2] + rng.uniform(-20.0, 20.0, (80, 2)), rng.uniform(0.0, 8.0, 80)])
        rays = [(ground - centres[i]) @ true[i] for i in (k, k + 1)]
        unit = [of / np.linalg.norm(of, axis=1, keepdims=True) for of in rays]
        out.append(MatchedRays(unit[0], unit[1], logged[k], logged[k + 1]).sample())
    return out


@pytest.mark.parametrize("offset_deg", [(0.0, 0.0, 90.0), (45.0, 0.0, 0.0), (0.0, 180.0, 0.0), (-70.0, 0.0, 30.0)])
def test_a_common_rotation_is_found(offset_deg: tuple[float, float, float]) -> None:
    found = estimate_attitude_offset(matched_pairs(offset_deg, 0.1, 1))
    assert found is not None
    assert found.certain
    assert found.complete
    rest = found.rotation @ rotation_from_vector(np.radians(offset_deg))
    assert np.degrees(np.arccos((np.trace(rest) - 1.0) / 2.0)) < 5.0


@pytest.mark.slow
@pytest.mark.parametrize("noise_deg", [0.1, 1.0, 4.0])
def test_noise_is_no_common_rotation(noise_deg: float) -> None:
    for seed in range(5):
        found = estimate_attitude_offset(matched_pairs((0.0, 0.0, 0.0), noise_deg, seed))
        assert found is not None
        assert not found.certain


def test_the_error_names_the_true_mount() -> None:
    """The logged cameras are turned by 90 deg about their optical axes."""
    with pytest.raises(MissingInformationError, match="E-ATTITUDE-02") as raised:
        check_attitudes(matched_pairs((0.0, 0.0, 90.0), 0.1, 1), Mount((0.0, 0.0, 0.0)), of_log=True)
    assert "yaw_deg=0, pitch_deg=0, roll_deg=-90" in raised.value.hint
