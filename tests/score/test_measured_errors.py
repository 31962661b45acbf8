"""A measured figure follows the planted errors, and never the stated sigmas."""

import json

import numpy as np
import pandas as pd
import pytest

from epitransfer.pipeline.core.facts import RunFacts, ScoreFacts
from epitransfer.pipeline.core.geometry.datum import DatumCovariance
from epitransfer.pipeline.products.report.accuracy_table import tabulate_accuracy
from epitransfer.pipeline.quality.assessment import assess
from epitransfer.pipeline.quality.registration_words import describe_doming
from epitransfer.pipeline.quality.score_bases import find_leading_pixels, read_scores
from epitransfer.pipeline.quality.verdict import judge_run
from epitransfer.pipeline.refine.control.checkpoints import checkpoint_metrics
from epitransfer.pipeline.refine.control.gcp_solver import GcpError
from epitransfer.pipeline.score.relative_errors import PredictedParts
from epitransfer.stages.engine.migrations.wrong_results import list_wrong_results
from tests.support.scenes.noisy_maps import NOISE_M, SHARED_SIGMA, NoisyMap
from tests.support.scenes.score_scenes import HEIGHT_M, ORIGIN
from tests.support.truth.error_parts import list_moves

slow = pytest.mark.slow
ON_RIG = ["sweeps", "depth images"]
KINDS = ["tiles", "rasters", "terrain", "ground returns", *ON_RIG]


def list_measured(facts):
    return {name: figure.value for name, figure in assess(facts).measured.items()}


def list_doubts(facts):
    return [reason.doubt for reason in judge_run(facts).reasons]


@slow
@pytest.mark.parametrize("kind", KINDS)
def test_stated_sigmas_change_no_measured_figure(tmp_path, kind):
    facts = NoisyMap(plants=1 / 3).score(tmp_path, kind)
    assert list_doubts(facts) == []
    assert list_measured(facts)
    assert assess(facts).predicted == assess(facts.model_copy(update={"score": ScoreFacts()})).predicted
    for stated in (1 / 3, 3.0):
        other = NoisyMap(plants=1 / 3, stated=stated).score(tmp_path / str(stated), kind)
        assert list_measured(other) == pytest.approx(list_measured(facts), rel=0.01)
        # Low plants lie between the photos and the other kinds, and could explain an error of 4 cm.
        assert ("sigmas too small" in list_doubts(other)) == (stated < 1.0 and kind in {"tiles", *ON_RIG})


@pytest.mark.parametrize("kind", KINDS)
@pytest.mark.parametrize("plants", [pytest.param(0.0, marks=slow), 2 / 3])
def test_four_times_the_noise_is_measured_and_doubted(tmp_path, kind, plants):
    facts = NoisyMap(noise=4.0, plants=plants).score(tmp_path, kind)
    measured = list_measured(facts)
    assert "sigmas too small" in list_doubts(facts)
    assert measured["relative_depth"] == pytest.approx(4.0 * NOISE_M / HEIGHT_M, rel=0.2)
    for name in () if kind in ON_RIG else ("within", "shape", "local"):
        assert measured[name] == pytest.approx(4.0 * NOISE_M, rel=0.2)


@slow
@pytest.mark.parametrize("share", [0.15, 0.35])
def test_outliers_are_counted_apart_and_many_are_doubted(tmp_path, share):
    facts = NoisyMap(outliers=share).score(tmp_path, "tiles")
    assert facts.score.registration.outlier_share == pytest.approx(share, abs=0.04)
    assert list_measured(facts)["shape"] == pytest.approx(NOISE_M, rel=0.25)
    assert ("sigmas too small" in list_doubts(facts)) == (share > 0.3)


def check_at_points(noise=1.0, stated=1.0, count=12):
    errors_m = np.random.default_rng(0).normal(0.0, noise * NOISE_M, (count, 3))
    sigma_m = stated * NOISE_M
    errors = [GcpError(f"p{number}", error_m, np.full(3, sigma_m), 4) for number, error_m in enumerate(errors_m)]
    refine = {"frames_refined": 20, "checkpoints": checkpoint_metrics(errors, sigma_m / 2.0)}
    accuracy = {"within_m": sigma_m, "shared_m": sigma_m, "worst_share": 0.0}
    facts = RunFacts.of({"refine": refine, "depth": {"beside_share": 1.0}, "fuse": {"accuracy": accuracy}})
    true = {"horizontal": np.linalg.norm(errors_m[:, :2]), "vertical": np.linalg.norm(errors_m[:, 2])}
    return facts, {name: length_m / np.sqrt(count) for name, length_m in true.items()}


@pytest.mark.parametrize(("noise", "stated"), [(1.0, 1.0), (1.0, 1 / 3), (1.0, 3.0), (4.0, 1.0)])
def test_checkpoints_measure_only_their_differences(noise, stated):
    facts, true = check_at_points(noise, stated)
    assert list_measured(facts) == pytest.approx(true)
    assert bool(list_doubts(facts)) == (noise > stated)


def test_the_rmse_of_two_checkpoints_is_no_bound():
    assert "±" in str(assess(check_at_points(count=2)[0]).vertical)


@pytest.mark.parametrize("kind", ON_RIG)
def test_a_reference_on_the_rig_shows_scale_and_depths_only(tmp_path, kind):
    facts = NoisyMap(depth_scale=0.06).score(tmp_path, kind)
    true = {"scale": 0.06, "depth": 0.06, "relative_depth": NOISE_M / HEIGHT_M}
    assert list_measured(facts) == pytest.approx(true, rel=0.1)
    assert assess(facts).predicted["depth"].value == pytest.approx(SHARED_SIGMA, rel=0.1)
    # A lever arm that is 1 cm off, and a little of the boresight.
    assert 0.01 / HEIGHT_M < assess(facts).scale.sigma < 0.02 / HEIGHT_M
    # Three sigmas. The error of the GNSS would cover them, but both sensors have it.
    assert "sigmas too small" in list_doubts(facts)


@slow
@pytest.mark.parametrize("gap_m", [0.0, 50.0])
@pytest.mark.parametrize("kind", ["tiles", "ground returns"])
def test_sigmas_lack_the_shift_that_the_errors_lack(tmp_path, gap_m, kind):
    facts = NoisyMap(gap_m=gap_m).score(tmp_path, kind)
    metrics = json.loads((tmp_path / "out/scores/metrics.json").read_text())
    aligned = [metrics["registered"], metrics] if gap_m else [metrics["registered"]]
    assert metrics["registered"]["calibration"]["within_1_sigma"] == pytest.approx(0.68, abs=0.08)
    for scores in aligned:
        assert scores["calibration"]["without_pose"]["within_1_sigma"] == pytest.approx(0.68, abs=0.08)
    assert describe_doming(facts.score.registration) is None


@pytest.mark.parametrize(
    ("planted", "settings"),
    [
        pytest.param({"shift_m": (0.5, -0.3), "gap_m": 1.0, "slope": (0.01, 0.0)}, {}, marks=pytest.mark.costly),
        pytest.param({"gap_m": 50.0, "has_datum": False}, {}, marks=slow),
        pytest.param({"gap_m": 1.0}, {"find_shift": True}, marks=slow),
    ],
)
def test_the_scale_stays_in_the_registered_depths(tmp_path, planted, settings):
    facts = NoisyMap(depth_scale=0.02, **planted).score(tmp_path, "tiles", **settings)
    depth = assess(facts).depth
    assert (depth.source, depth.value) == ("reference", pytest.approx(0.02, rel=0.25))
    assert 0.0 < depth.sigma < 0.005
    assert list_measured(facts)["relative_depth"] == pytest.approx(NOISE_M / HEIGHT_M, rel=0.2)
    scores = tmp_path / "out/scores"
    (row,) = (row for row in read_scores(scores).to_pylist() if row["basis"] == "registered")
    (photo,) = json.loads((scores / "metrics.json").read_text())["registered"]["methods"]["epitransfer"]["per_frame"]
    pixels = pd.read_parquet(find_leading_pixels(scores))
    of_pixels = (pixels.depth_m / pixels.reference_m - 1.0).abs().mean()
    assert [row["abs_rel"], photo["all"]["abs_rel"], of_pixels] == pytest.approx([0.02] * 3, rel=0.25)


@pytest.mark.parametrize("axes", [1, 3])
def test_the_datum_without_a_shift_is_that_of_drawn_maps(axes):
    rng = np.random.default_rng(0)
    factors = rng.normal(size=(7, 7)) * np.repeat([1.0, 0.02], [3, 4])[:, None]
    places = rng.normal(0.0, 50.0, (2, 3))
    at_middle, errors_m = list_moves(places) @ factors @ rng.normal(size=(7, 20_000))
    errors_m[-axes:] -= at_middle[-axes:]
    parts = PredictedParts(DatumCovariance(np.zeros(3), factors @ factors.T), places, np.ones(2), np.ones(2))
    predicted = parts.without_shift(places[0], np.zeros((axes, axes))).find_datum_covariances(places)[1]
    assert predicted == pytest.approx(np.cov(errors_m), abs=0.03 * predicted.max())


@pytest.mark.parametrize(("dome_m", "form"), [(0.7, "dome"), pytest.param(-0.7, "bowl", marks=slow)])
def test_a_dome_is_named_with_its_height(tmp_path, dome_m, form):
    facts = NoisyMap(dome_m=dome_m).score(tmp_path, "tiles")
    # The outer twentieth of a rectangle lies at nine tenths of the way to its corners.
    assert facts.score.registration.dome_m.value == pytest.approx(0.9**2 * dome_m, rel=0.1)
    assert form in describe_doming(facts.score.registration)
    assert "sigmas too small" in list_doubts(facts)


@slow
def test_a_part_is_shown_with_its_share_unless_it_has_too_few_points(tmp_path):
    facts = NoisyMap(covered=0.3).score(tmp_path, "tiles")
    figure = assess(facts).shape
    assert (figure.value, figure.coverage) == pytest.approx((NOISE_M, 0.3), rel=0.2)
    assert "% of the map" in tabulate_accuracy(facts, assess(facts))[4][2]
    assert list_doubts(facts) == ["little of the map is scored"]
    facts = NoisyMap(count=55).score(tmp_path / "few", "tiles")
    assert facts.score.registration.problem is None
    assert not {"vertical", "within", "shape", "local"} & {*list_measured(facts)}


def test_a_stored_score_with_draws_shows_only_what_it_measured_and_must_run_again():
    remaining = {"heights": {"n": 900, "sigma_m": 0.24}, "walls": {}}
    registration = {"without_datum_m": 0.068, "local_m": 0.042, "remaining": remaining}
    accuracy = {"within_m": 0.1, "shape_m": 0.03, "shared_m": 1.0, "worst_share": 0.0}
    records = {
        "ingest": {"facts": {"origin": ORIGIN}},
        "fuse": {"facts": {"accuracy": accuracy}},
        "score": {"version": 22, "facts": {"heights": {"sigma_m": 0.07}, "registration": registration}},
    }
    assert list_measured(RunFacts.from_records(records)) == {"shape": 0.24}
    assert "sigmas too small" in list_doubts(RunFacts.from_records(records))
    assert [row.stage for row in list_wrong_results({"score": records["score"]})] == ["score"]
