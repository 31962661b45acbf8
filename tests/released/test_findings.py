"""The released functions on the facts of a refinement."""

import pytest

from pipeline._released.facts import format_summary, list_warnings
from pipeline._released.findings import describe_growth, facts, find_focal_lengths
from pipeline.engine.facts import RunFacts
from pipeline.refinement.flight.self_check import Difference, SelfCheck

_FOCAL = {"unit": "%", "sigma": 0.1, "prior_sigma": 1.0}
_REFINED = {
    "median_epipolar_residual_px": 2.0,
    "median_epipolar_residual_after_px": 0.2,
    "shared_errors": {
        "focal length": _FOCAL | {"correction": 1.0},
        "fy / fx": _FOCAL | {"correction": 30.0},
        "focal length, camera 2": _FOCAL | {"correction": 20.0},
    },
}


def test_summary_and_warnings_from_json() -> None:
    (warning,) = list_warnings(_REFINED)
    assert warning.startswith("the focal length of camera 2 found from the photos differs by +20.0 %")
    summary = format_summary("1 pair", "flight", _REFINED)
    assert summary.endswith("; corrects focal length +1 ± 0.1 %, focal length, camera 2 +20 ± 0.1 %")


def test_focal_lengths() -> None:
    assert [focal.correction for focal in find_focal_lengths(RunFacts.of({"refine": _REFINED}))] == [1.0, 20.0]


def test_halves_with_different_focal_lengths_widen_the_sigmas_of_the_lens() -> None:
    recorded = facts(SelfCheck(focal=Difference(0.02, sigmas=12.0**0.5)))
    assert (recorded["factor"], recorded["lens_factor"]) == pytest.approx((1.0, 3.0))
    assert describe_growth(recorded).endswith("halves (2 %), so the sigmas of the lens are 3.0 times larger.")
