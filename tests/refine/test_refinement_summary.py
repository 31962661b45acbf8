"""What the refinement says about the lenses of several cameras."""

import json

import pyarrow as pa
import pytest

from epitransfer.pipeline.core.facts import RefineFacts
from epitransfer.pipeline.core.geometry.poses import PoseCovariances
from epitransfer.pipeline.refine.flight.refined_flight import EstimatedParameter, RefinedFlight
from epitransfer.pipeline.refine.refinement_summary import measure_refinement, summarize_refinement, warn_of_refinement


def lenses(*focal_errors: float, determined: bool = True) -> tuple[RefineFacts, list[EstimatedParameter]]:
    parameters = [
        EstimatedParameter(name, value, 0.001, 0.01, determined)
        for error in focal_errors
        for name, value in (("focal", error), ("aspect", 0.3), ("cx", 0.3), ("k1", 0.3))
    ]
    pair = {"n_inliers": 50, "median_before_px": 2.0, "median_after_px": 0.2, "mode": "flight", "problem": ""}
    flight = RefinedFlight({}, PoseCovariances.from_blocks((), ()), {}, tuple(parameters), 1.0)
    return measure_refinement(pa.Table.from_pylist([pair]), flight), parameters


@pytest.mark.parametrize(
    ("errors", "expected"),
    [
        ((0.2,), ["the focal length found from the photos differs by +20.0 %"]),
        ((0.01, 0.2), ["the focal length of camera 2 found from the photos differs by +20.0 %"]),
        ((-0.05, 0.03), ["the focal length of camera 1 found from the photos differs by -5.0 %"]),
        ((0.01, -0.03), []),
    ],
)
def test_each_camera_with_a_wrong_focal_length_gets_a_warning(errors: tuple[float, ...], expected: list[str]) -> None:
    assert [text.partition(" from the given")[0] for text in warn_of_refinement(*lenses(*errors))] == expected


def test_the_summary_names_each_focal_length_and_no_other_part_of_a_lens() -> None:
    text = summarize_refinement("1 pair", "flight", *lenses(0.01, 0.2))
    assert text.endswith("; corrects focal length +1 ± 0.1 %, focal length, camera 2 +20 ± 0.1 %")


@pytest.mark.parametrize("determined", [True, False])
def test_the_refinement_decides_whether_a_focal_length_is_determined(determined: bool) -> None:
    facts, parameters = lenses(0.01, 0.2, determined=determined)
    recorded = RefineFacts.of(json.loads(json.dumps(facts.to_json())))
    assert [(focal.correction, focal.determined) for focal in recorded.focal_lengths] == [
        (1.0, determined), (20.0, determined)
    ]  # fmt: skip
    assert ("corrects focal length" in summarize_refinement("1 pair", "flight", facts, parameters)) == determined


def test_the_summary_tells_of_a_refinement_that_did_not_converge() -> None:
    facts, parameters = lenses(0.01)
    text = summarize_refinement("1 pair", "flight", facts | RefineFacts(settled=False), parameters)
    assert text == summarize_refinement("1 pair", "flight", facts, parameters) + "; not converged"
