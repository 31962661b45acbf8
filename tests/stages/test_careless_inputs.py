"""A wrong mount, a wrong datum or resized photos give the right depths, or a hint that does."""

from __future__ import annotations

import re
from pathlib import Path

import pytest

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
