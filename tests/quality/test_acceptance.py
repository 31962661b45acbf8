"""Each key of `[accept]` passes just inside its limit, and fails just outside."""

import pytest

from epitransfer.pipeline.core.errors import UsageError
from epitransfer.pipeline.core.export_settings import ExportFile, Product, SurfaceCut
from epitransfer.pipeline.core.facts import RunFacts
from epitransfer.pipeline.quality.accept_limits import AcceptConfig, check_acceptance
from epitransfer.pipeline.quality.findings import Doubt
from epitransfer.pipeline.quality.verdict import Gaps, Judgement, Verdict, VerdictReason
from epitransfer.stages.engine.config import resolve_configuration
from epitransfer.stages.engine.migrations.earlier_settings import mend_stored_limits

ACCURACY = {"horizontal_m": 0.25, "shared_m": 0.4, "within_m": 0.3, "local_m": 0.1, "worst_share": 0.0}
GOOD = Judgement(gaps=Gaps(9, 0, with_points=0.99))


def check(judgement=GOOD, facts=None, **limits):
    known = {"ingest": {"height_datum": "ellipsoidal"}, "fuse": {"accuracy": ACCURACY}}
    known |= {"surface": {"flown": {"share": 0.75}}} | (facts or {})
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
    missed = check(within_m=1.0, measured=True)
    assert not missed.is_accepted
    assert "it is only predicted (accept.within_m = 1.0, accept.measured = true)" in missed.reason


def test_an_unknown_figure_fails():
    assert not check(facts={"ingest": {"height_datum": "unknown"}}, vertical_m=99.0).is_accepted
    assert not check(facts={"surface": {}}, coverage=0.0).is_accepted


def test_photos_without_a_position_count_as_lost_ground():
    facts = {"surface": {"flown": {"share": 0.9, "unplaced_share": 0.5}}}
    assert "is 0.45, if the photos without a position" in check(facts=facts, coverage=0.5).reason


@pytest.mark.parametrize("typed", [0.1, "0.1", "0,1", "0.1 m", " 10cm ", "100 MM", "1e-1"])
def test_a_limit_may_be_typed_with_its_unit(typed):
    limits = resolve_limits(within_m=typed, coverage="80 %")
    assert (limits.within_m, limits.coverage) == (0.1, 0.8)


@pytest.mark.parametrize("key", ["within_m", "coverage", "verdict", "measured"])
@pytest.mark.parametrize("typed", ["", " ", "m", "0.1 px", "-1", "nan", "1,2,3"])
def test_an_empty_or_unclear_limit_is_an_error(key, typed):
    with pytest.raises(UsageError) as raised:
        resolve_limits(**{key: typed})
    assert f"accept.{key}" in str(raised.value)


@pytest.mark.parametrize(
    ("typed", "limit_m"),
    [("0.5 ft", 0.1524), ("2 Feet", 0.6096), ("0,5'", 0.1524), ("3.937 US ft", 1.2), ("4 in", 0.1016)],
)
def test_a_limit_may_be_in_feet(typed, limit_m):
    assert resolve_limits(vertical_m=typed).vertical_m == pytest.approx(limit_m, rel=1e-9)


@pytest.mark.parametrize(
    "limits", [{"vertical_m": True}, {"coverage": True}, {"measured": True}, {"measured": True, "coverage": 0.5}]
)
def test_a_limit_that_would_test_nothing_is_an_error_but_a_stored_one_opens(limits):
    with pytest.raises(UsageError, match=f"accept.{next(iter(limits))}"):
        resolve_limits(**limits)
    stored = resolve_limits(**mend_stored_limits({"accept": limits})["accept"])
    assert (stored.vertical_m, stored.coverage) == (limits.get("vertical_m"), limits.get("coverage"))


def test_far_checkpoints_that_an_earlier_version_has_not_measured_fail():
    refused = check(facts={"refine": {"checkpoints_far_off": ["CHK-7"]}}, vertical_m=9.0)
    assert not refused.is_accepted
    assert "CHK-7" in refused.reason


def resolve_limits(**limits):
    return resolve_configuration([("a test", {"accept": limits})], {"accept": AcceptConfig}).sections["accept"]


@pytest.mark.parametrize("typed", ["1,000 mm", "1,500", "12,000 mm"])
def test_a_comma_that_may_part_thousands_is_an_error_but_a_stored_one_opens(typed):
    number = typed.split()[0]
    with pytest.raises(UsageError, match=f"{number.replace(',', '')} or {number.replace(',', '.')}"):
        resolve_limits(vertical_m=typed)
    stored = resolve_limits(**mend_stored_limits({"accept": {"vertical_m": typed}})["accept"])
    assert stored == resolve_limits(vertical_m=typed.replace(",", "."))


@pytest.mark.parametrize(("typed", "limit_m"), [("1000 mm", 1.0), ("0,125 m", 0.125), ("1,25", 1.25)])
def test_other_commas_are_decimal(typed, limit_m):
    assert resolve_limits(vertical_m=typed).vertical_m == limit_m


def estimate(value):
    return {"value": value, "sigma": 0.01}


IN_PLACE = {"east_m": estimate(0.1), "north_m": estimate(0.1)}
TILTED = {"tilt_deg": estimate(5.0), "by_tilt_m": estimate(2.0), "high_side_deg": 0.0}


@pytest.mark.parametrize(
    ("registration", "refuted"),
    [
        (IN_PLACE | {"up_m": estimate(0.2)}, set()),
        ({"east_m": estimate(3.0)}, {"horizontal_m"}),
        ({"up_m": estimate(3.0)}, {"vertical_m"}),
        (IN_PLACE | TILTED, {"vertical_m", "within_m"}),
        (TILTED, {"horizontal_m", "vertical_m", "within_m"}),
    ],
)
def test_a_prediction_that_a_small_score_refutes_passes_no_limit(registration, refuted):
    facts = {"score": {"registration": registration | {"span": 0.3}, "scored_share": 0.3}}
    keys = {"horizontal_m", "vertical_m", "within_m"}
    assert {key for key in keys if not check(facts=facts, **{key: 50.0}).is_accepted} == refuted


@pytest.mark.parametrize("product", [Product.SURFACE, Product.TERRAIN])
def test_the_worst_surface_decides_at_the_open_checkpoints(product):
    facts = RunFacts.of({"ingest": {"height_datum": "ellipsoidal"}, "fuse": {"accuracy": ACCURACY}})
    errors_m = [{"a": 0.1}, {"a": 0.1, "b": -1.0, "c": 0.1, "d": 1.0, "VVA-1": 9.0}, {}]
    surfaces = {SurfaceCut(product, cell_m, None): one for cell_m, one in enumerate(errors_m)}
    passed = [check_acceptance(AcceptConfig(vertical_m=limit_m), facts, GOOD, surfaces) for limit_m in (0.71, 0.72)]
    assert [one.is_accepted for one in passed] == [False, True]
    assert f"{product} has an RMSE of 0.711 m at 4 checkpoints" in passed[0].reason


@pytest.mark.parametrize(
    ("to", "product", "tested"),
    [
        ("a.TIF", None, {"surface": 2.0}),
        ("a.tif", "terrain", {"terrain": 2.0}),
        ("a.laz", "terrain", {}),
        ("a.dxf", None, {"terrain": 2.0}),
        ("a.gpkg", "contours", {"terrain": 2.0}),
        ("a.tif", "heights", {"surface": 2.0, "terrain": None}),
        ("site", "webmap", {"surface": None, "terrain": None}),
        ("a.tif", "orthophoto", {}),
    ],
)
def test_each_file_with_heights_names_what_is_tested(to, product, tested):
    assert {cut.product: cut.cell_m for cut in ExportFile(to=to, product=product, cell=2.0).surfaces} == tested
