"""Each key of `[accept]` passes just inside its limit, and fails just outside."""

import pytest

from pipeline.engine._acceptance import AcceptConfig, check_acceptance
from pipeline.engine.facts import RunFacts
from pipeline.engine.findings import Doubt
from pipeline.engine.verdict import Gaps, Judgement, Verdict, VerdictReason

ACCURACY = {"horizontal_m": 0.25, "shared_m": 0.4, "within_m": 0.3, "local_m": 0.1, "worst_share": 0.0}
GOOD = Judgement(gaps=Gaps(9, 0, with_points=0.75))


def check(judgement=GOOD, facts=None, **limits):
    known = {"ingest": {"height_datum": "ellipsoidal"}, "fuse": {"accuracy": ACCURACY}} | (facts or {})
    return check_acceptance(AcceptConfig(**limits), RunFacts.of(known), judgement)


@pytest.mark.parametrize(
    ("key", "figure", "inside", "outside"),
    [
        ("horizontal_m", "0.25 m", 0.2501, 0.2499),
        ("vertical_m", "0.5 m", 0.5001, 0.4999),
        ("within_m", "0.3 m", 0.3001, 0.2999),
        ("coverage", "0.75", 0.7499, 0.7501),
    ],
)
def test_limits(key, figure, inside, outside):
    assert check(**{key: inside}).is_accepted
    missed = check(**{key: outside})
    assert not missed.is_accepted
    assert f"is {figure}" in missed.reason
    assert f"accept.{key} = {outside}" in missed.reason


def test_verdict():
    doubtful, unusable = (Judgement((VerdictReason(next(iter(Doubt)), "", verdict),)) for verdict in list(Verdict)[1:])
    assert [check(judgement).is_accepted for judgement in (GOOD, doubtful, unusable, None)] == [1, 1, 0, 0]
    assert check(verdict="good").is_accepted
    assert str(check(doubtful, verdict="good")) == "Not accepted: the verdict is check (accept.verdict = good)."


def test_only_a_measured_figure_passes_if_that_is_asked_for():
    checked = {"refine": {"checkpoints": {"n": 9, "rmse_h_m": 0.2, "rmse_v_m": 0.4}}}
    assert check(facts=checked, horizontal_m=0.21, measured=True).is_accepted
    missed = check(facts=checked, within_m=1.0, measured=True)
    assert not missed.is_accepted
    assert "0.3 m, but only predicted (accept.within_m = 1.0" in missed.reason


def test_an_unknown_figure_fails():
    assert not check(facts={"ingest": {"height_datum": "unknown"}}, vertical_m=99.0).is_accepted
    assert not check(Judgement(), coverage=0.0).is_accepted
