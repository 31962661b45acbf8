"""The rules of the verdict, each from both sides."""

from typing import Any

import pytest

from epitransfer.pipeline.core.facts import RunFacts
from epitransfer.pipeline.products.report.accuracy_statement import describe_accuracy
from epitransfer.pipeline.quality.findings import FINDINGS, Doubt
from epitransfer.pipeline.quality.verdict import Judgement, join_judgements, judge_run, verdict_fields

_ACCURACY = {"within_m": 0.2, "worst_m": 0.9, "shared_m": 3.0, "worst_share": 0.1}
_REFINED = {"frames_refined": 60, "share_of_pairs_refined": 1.0, "median_epipolar_residual_after_px": 0.3}
_GOOD: dict[str, dict[str, Any]] = {
    "ingest": {"height_datum": "unknown", "origin": {"latitude_deg": 1.0, "longitude_deg": 2.0, "height_m": 3.0}},
    "pair": {},
    "refine": _REFINED,
    "depth": {"photos": 60, "mapped": 60, "parts": [60], "long_side_px": 4000, "distance_m": 80.0, "beside_share": 0.9},
    "fuse": {"accuracy": _ACCURACY},
    "score": {},
}
_ZOOM = {"orientation": {"has_zoom": True}}
_MISPLACED = {"overruled_poses": {"positions_m": {"a": 40.0}}}
_STRIP = {"beside_share": 0.1}


def _records(**changes: dict[str, Any]) -> dict[str, Any]:
    return {stage: {"facts": facts | changes.get(stage, {})} for stage, facts in _GOOD.items()}


def _judge(**changes: dict[str, Any]) -> Judgement:
    judgement = judge_run(RunFacts.from_records(_records(**changes)))
    assert judgement is not None
    return judgement


def _focal(correction: float, sigma: float, prior: float, label: str = "focal length", **more: Any) -> dict[str, Any]:
    """Without `kind` in `more`, it is a record of an earlier version."""
    error = {"unit": "%", "correction": correction, "sigma": sigma, "prior_sigma": prior}
    return {"shared_errors": {label: error | more}}


_CHECK = {"scale": 0.003, "scale_sigma": 0.001, "shift_m": [0.3, 0.0], "shift_sigma_m": [0.1, 0.1]}


def _reference(**more: Any) -> dict[str, Any]:
    return {"reference": {"gap_share": 0.2, "changed_share": 0.1, "bend_m": 0.5, **more}}


def _control(*up_m: float, **more: Any) -> dict[str, Any]:
    left_out = {f"P{i}": {"error_m": [0.0, 0.01, up], "sigma_m": [0.02, 0.02, 0.05]} for i, up in enumerate(up_m)}
    fit = {"points": len(up_m), "left_out": left_out, "gap_share": 0.2, **more}
    return {"control_points": fit, "control_shift_m": [0.0, 0.0, -90.0]}


def _checkpoints(*up_m: float, sigma_m: float = 3.0) -> dict[str, Any]:
    points = [{"name": f"C{i}", "error_m": [0.0, 0.0, up], "sigma_m": [sigma_m] * 3} for i, up in enumerate(up_m)]
    return {"checkpoints": {"n": len(points), "rmse_h_m": 0.0, "rmse_v_m": 1.0, "points": points}}


def _scaled(percent):
    """Both sigmas together are 0.5 %."""
    registration = {"scale_percent": {"value": percent, "sigma": 0.3}}
    return {"score": {"registration": registration}, "fuse": {"accuracy": _ACCURACY | {"scale": 0.004}}}


def _registered(name: str, value: float, sigma: float = 0.0, moved: str = "") -> dict[str, Any]:
    """An RTK map with one error; `moved` names its effect on the points, which has the same number."""
    found = {key: {"value": value, "sigma": sigma} for key in (name, moved) if key}
    return {
        "fuse": {"accuracy": _ACCURACY | {"horizontal_m": 0.05, "shared_m": 0.12}},
        "score": {"registration": found, "reference_sigma_m": [0.12, 0.05]},
    }


def _placed(by: str, **more: Any) -> dict[str, Any]:
    return {"placement": {"by": by, **more}} | ({} if by in ("positions", "control points") else {"origin": None})


_TIED = _control(0.0, 0.0, 0.0, 0.0)
_NOISY = _placed("positions", scale_sigma=0.14, tilt_sigma_deg=3.8, noise_m=[12.0, 33.0])
_LONG = {"name": "A-B", "known_m": 10.0, "error_m": 0.5, "sigma_m": 0.02, "is_off": True}
_ELSEWHERE = {"cause": "place", "moved_m": [20.0, 0.0, 0.0]}
_ONE_POINT = {"cause": "one point", "moved_m": [0.0, 0.0, 1.8], "name": "P0"}
_RIG = {"depth": _STRIP, "refine": _focal(0.0, 0.1, 0.2)}


@pytest.mark.parametrize(
    ("changes", "verdict", "doubts"),
    [
        ({}, "good", []),
        ({"ingest": _placed("nothing")}, "check", ["no unit", "assumed vertical"]),
        ({"ingest": _placed("nothing", is_tilt_logged=True), **_RIG}, "check", ["no unit", "one strip"]),
        ({"ingest": _placed("distances")}, "check", ["assumed vertical"]),
        ({"ingest": _placed("distances", is_tilt_logged=True)}, "good", []),
        ({"ingest": _placed("control points", tilt_sigma_deg=2.0, points=4), "refine": _TIED}, "good", []),
        ({"ingest": _placed("positions", scale_sigma=0.009, tilt_sigma_deg=0.5)}, "good", []),
        ({"ingest": _placed("positions", scale_sigma=0.011)}, "check", ["noisy positions"]),
        ({"ingest": _placed("positions", tilt_sigma_deg=0.6)}, "check", ["noisy positions"]),
        ({"ingest": _NOISY, "refine": _checkpoints(-6.0, -4.0, 0.0, 4.0, 6.0)}, "check", ["noisy positions"]),
        ({"ingest": _placed("control points", points=5, in_row=True)}, "check", ["few control points"]),
        ({"ingest": _placed("control points", points=3)}, "check", ["few control points"]),
        ({"refine": {"distances": {"lengths": [_LONG]}}}, "check", ["known lengths are off"]),
        ({"ingest": {"orientation": {"unfit_share": 0.3}}}, "good", []),
        ({"ingest": {"orientation": {"unfit_share": 0.4}}}, "check", ["repeated scene"]),
        ({"ingest": {"orientation": {"is_repeated": True}}}, "check", ["repeated scene"]),
        ({"fuse": {"drifting": 99}}, "good", []),
        ({"fuse": {"drifting": 100}}, "check", ["drifting surface"]),
        ({"ingest": _NOISY, "refine": _TIED}, "good", []),
        ({"refine": {"settled": False}, "depth": _STRIP}, "unusable", ["not converged", "one strip"]),
        ({"refine": {"median_epipolar_residual_after_px": 2.4}}, "good", []),
        ({"refine": {"median_epipolar_residual_after_px": 2.6}}, "unusable", ["large residual"]),
        ({"refine": {"frames_refined": 20, "frames_contested": ["a"]}}, "good", []),
        ({"refine": {"frames_refined": 19, "frames_contested": ["a"]}}, "unusable", ["orientation failed"]),
        ({"refine": {"frames_refined": 12, "frames_lost": [*"abcd"]}}, "good", []),
        ({"refine": {"frames_refined": 11, "frames_lost": [*"abcd"]}}, "unusable", ["orientation failed"]),
        ({"ingest": _ZOOM}, "good", []),
        ({"ingest": _MISPLACED}, "good", []),
        ({"ingest": _ZOOM | _MISPLACED}, "unusable", ["orientation failed"]),
        ({"ingest": _ZOOM, "refine": _MISPLACED}, "unusable", ["orientation failed"]),
        ({"ingest": _ZOOM | _MISPLACED, "refine": {"positions_restored": ["a"]}}, "good", []),
        ({"refine": {"frames_refined": 0}}, "check", ["not refined"]),
        ({"depth": {"mapped": 45, "parts": [43, 2]}}, "good", []),
        ({"depth": {"mapped": 44, "parts": [44]}}, "check", ["few photos mapped"]),
        ({"depth": {"mapped": 0, "parts": [], "beside_share": 0.0}}, "check", ["few photos mapped"]),
        ({"depth": {"parts": [50, 10]}}, "check", ["separate parts"]),
        ({"depth": {"hinged": 3}}, "good", []),
        ({"depth": {"hinged": 10}}, "check", ["separate parts"]),
        ({"depth": {"hinged": 50} | _STRIP}, "check", ["one strip"]),
        ({"depth": {"photos": 9, "mapped": 9, "parts": [9]}}, "check", ["small flight"]),
        ({"depth": {"photos": 10, "mapped": 10, "parts": [10]}}, "good", []),
        ({"depth": {"beside_share": None}}, "check", ["earlier version"]),
        ({"depth": _STRIP, "refine": _TIED}, "good", []),
        ({"depth": _STRIP, "refine": _control(0.0, 0.0, 0.0)}, "check", ["one strip"]),
        ({"depth": _STRIP, "refine": _control(0.0, 0.0, 0.0, 0.0, gap_share=0.5)}, "check", ["one strip"]),
        ({"depth": _STRIP, "refine": _control(0.0, 0.0, 0.0, 0.0, in_row=True)}, "check", ["one strip"]),
        ({"depth": _STRIP, "refine": _reference()}, "good", []),
        ({"depth": _STRIP, "refine": _reference(gap_share=0.5)}, "check", ["one strip"]),
        ({"refine": _reference(changed_share=0.29, bend_m=1.5)}, "good", []),
        ({"refine": _reference(changed_share=0.31)}, "check", ["reference hardly fits"]),
        ({"refine": _reference(check=_CHECK)}, "good", []),
        ({"refine": _reference(check=_CHECK | {"scale": -0.011})}, "check", ["reference contradicts the log"]),
        ({"refine": _reference(check=_CHECK | {"scale": -0.011, "scale_sigma": 0.5})}, "good", []),
        ({"refine": _reference(check=_CHECK | {"shift_m": [0.0, 0.9]})}, "check", ["reference contradicts the log"]),
        ({"refine": _reference(bend_m=1.7)}, "check", ["reference hardly fits"]),
        ({"refine": _reference(bend_m=1.7, contradictions=[])}, "good", []),
        ({"refine": _reference(contradictions=[_ELSEWHERE])}, "check", ["reference contradicts the log"]),
        ({"refine": _control(0.0, contradictions=[_ONE_POINT])}, "check", ["control points do not fit"]),
        (_RIG, "check", ["one strip"]),
        (_RIG | {"pair": {"forward_motion": True}}, "good", []),
        (_RIG | {"ingest": {"origin": None}}, "good", []),
        (_RIG | {"ingest": {"origin": None, "orientation": {"attitudes_from_photos": 60}}}, "check", ["one strip"]),
        (_RIG | {"pair": {"forward_motion": True}, "refine": _focal(0.0, 1.0, 4.0)}, "check", ["one strip"]),
        ({"refine": _focal(0.0, 4.0, 4.0)}, "good", []),
        ({"refine": _focal(30.0, 0.5, 20.0)}, "good", []),
        ({"refine": _focal(0.0, 18.0, 20.0)}, "check", ["uncertain focal length"]),
        ({"refine": _focal(-17.0, 0.1, 4.0)}, "good", []),
        ({"refine": _focal(-17.0, 3.0, 4.0)}, "check", ["uncertain focal length"]),
        ({"refine": _focal(-17.0, 3.0, 4.0, kind="focal_length", determined=True)}, "good", []),
        (
            {"refine": _focal(-17.0, 0.1, 4.0, "any label", kind="focal_length", determined=False)},
            "check", ["uncertain focal length"],
        ),
        ({"refine": _focal(0.0, 18.0, 20.0, kind="other")}, "good", []),
        ({"fuse": {"accuracy": _ACCURACY | {"within_m": 1.5, "worst_m": 3.0}}}, "good", []),
        ({"fuse": {"accuracy": _ACCURACY | {"within_m": 1.7, "worst_m": 3.0}}}, "check", ["large error"]),
        ({"fuse": {"accuracy": _ACCURACY | {"within_m": 8.1}}}, "unusable", ["large error"]),
        (
            {"score": {"heights": {"sigma_m": 1.7}}, "fuse": {"accuracy": _ACCURACY | {"worst_m": 3.0}}},
            "check", ["large error"],
        ),
        (_registered("east_m", -0.38), "good", []),
        (_registered("east_m", -0.40), "check", ["map is off the reference"]),
        (_registered("north_m", 0.40, 0.05), "good", []),
        (_registered("horizontal_m", 0.38), "good", []),
        (_registered("horizontal_m", 0.40), "check", ["map is off the reference"]),
        (_registered("up_m", 0.38), "good", []),
        (_registered("up_m", 0.40), "check", ["map is off the reference"]),
        (_registered("turn_deg", 0.14, moved="by_turn_m"), "good", []),
        (_registered("turn_deg", 0.16, moved="by_turn_m"), "check", ["map is off the reference"]),
        (_registered("scale_percent", 0.16, moved="by_scale_m"), "check", ["map is off the reference"]),
        (_registered("tilt_deg", 0.40, moved="by_tilt_m"), "good", []),
        (_registered("tilt_deg", 0.42, moved="by_tilt_m"), "check", ["map is off the reference"]),
        (_scaled(1.4), "good", []),
        (_scaled(-1.6), "check", ["sigmas too small"]),
        ({"score": {"within_2_sigma": 0.91}}, "good", []),
        ({"score": {"within_2_sigma": 0.9}}, "check", ["sigmas too small"]),
        ({"refine": _control(0.0, 0.19, 0.0, 0.0)}, "good", []),
        ({"refine": _control(0.0, 0.21, 0.0, 0.0)}, "check", ["control points do not fit"]),
        ({"refine": _control(0.0, 9.0, 0.0, 0.0)}, "check", ["control points do not fit"]),
        ({"refine": _control(0.2, -0.2, 0.2, 0.0)}, "check", ["control points do not fit"]),
        ({"refine": _control(1.0, -1.0, 1.0, 0.0)}, "unusable", ["control points do not fit"]),
        ({"refine": _control(0.0, contradicts_log=True)}, "check", ["control points contradict the log"]),
        ({"refine": _checkpoints(30.0, 30.3, 29.8)}, "good", []),
        (
            {"refine": _checkpoints(30.0, 30.3, 29.8), "ingest": {"height_datum": "ellipsoidal"}},
            "unusable", ["checkpoints are off"],
        ),
        ({"refine": _checkpoints(-4.0, -3.0, 0.0, 3.0, 4.0)}, "unusable", ["checkpoints are off"]),
        ({"refine": _TIED | _checkpoints(0.2, 0.2, 0.2, sigma_m=0.05)}, "check", ["checkpoints are off"]),
        ({"refine": _checkpoints(*[0.0] * 9) | {"checkpoints_far_off": ["X"]}}, "check", ["checkpoints are off"]),
        ({"refine": _checkpoints(0.0, 0.0) | {"checkpoints_far_off": ["X"]}}, "check", ["checkpoints are off"]),
    ],
)  # fmt: skip
def test_rules(changes: dict[str, Any], verdict: str, doubts: list[str]) -> None:
    fields = verdict_fields(_judge(**changes))
    assert fields["verdict"] == verdict
    assert [reason.partition(":")[0] for reason in fields["verdict_reasons"]] == doubts
    told = describe_accuracy(_records(**changes))
    assert told.startswith(f"Verdict: {verdict}.")
    assert ("Shape" in told) == ("worst 5 %" in told) == (verdict != "unusable")


def test_every_doubt_has_a_row_with_a_condition() -> None:
    assert {doubt for doubt, finding in FINDINGS.items() if finding.check or finding.unusable} == {*Doubt}


def test_no_verdict_before_fuse() -> None:
    facts = RunFacts.from_records({"refine": {"facts": {"settled": False}}})
    assert verdict_fields(judge_run(facts)) == {"verdict": None, "verdict_reasons": []}


def test_only_the_control_points_that_do_not_fit_are_named() -> None:
    (reason,) = _judge(refine=_control(0.0, 0.72, 0.0, 0.0, rejected=["P9"])).reasons
    assert reason.text.startswith("P1 (0.72 m off), P9 (its marks are far off).")


def test_a_score_of_earlier_depths_does_not_count() -> None:
    records = _records(score={"within_2_sigma": 0.2})
    records["score"]["parts"] = {"depths": "old"}
    for present, verdict in (("old", "check"), ("new", "good")):
        records["depth"]["outputs"] = {"depths": {"sha256": present}}
        assert verdict_fields(judge_run(RunFacts.from_records(records)))["verdict"] == verdict


def test_two_maps_have_the_worse_verdict() -> None:
    fields = verdict_fields(join_judgements({"first flight": _judge(), "second flight": _judge(depth=_STRIP)}))
    assert fields["verdict"] == "check"
    assert fields["verdict_reasons"][0].startswith("one strip: in the second flight, most photos")


def test_a_loose_map_says_how_loose_and_names_no_reference() -> None:
    text = describe_accuracy(_records(ingest=_NOISY))
    assert all(words in text for words in ("35 m off", "14.0 %", "3.8 degrees"))
    # The sigmas of such a map include its size and its tilt.
    assert "Relative vertical: not measured (predicted: 0." in text
    assert "refine.reference" not in text


def test_a_predicted_worst_case_never_follows_a_larger_measured_error():
    error_m = 1.5 * _GOOD["fuse"]["accuracy"]["worst_m"]
    told = describe_accuracy(_records(score={"heights": {"sigma_m": error_m}}))
    assert ("Relative vertical: not measured" in told, "worst 5 %" in told) == (False, False)
