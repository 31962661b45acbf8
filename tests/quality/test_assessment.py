"""Drawn facts: each layout has the figures of the best source."""

import json
import math
import re

import numpy as np
import pytest

from epitransfer.pipeline.core.facts import NO_FIT, OWN_SWEEPS, RunFacts
from epitransfer.pipeline.core.terminal import fit_to_terminal
from epitransfer.pipeline.products.report.accuracy_statement import describe_accuracy, describe_accuracy_in_lines
from epitransfer.pipeline.quality.assessment import assess
from epitransfer.pipeline.quality.rounding import format_bound, format_estimate, format_metres
from epitransfer.pipeline.quality.verdict import judge_run
from tests.support.manual import DOCS

_ROWS = {"horizontal": "Absolute horizontal", "vertical": "Absolute vertical", "within": "Relative vertical"}


def draw_run(rng):
    """Its records; and the size and the source of each figure."""
    level, shared, within, worst, scatter, shift, moved, at_h, at_v = (10.0 ** rng.uniform(-2.5, 0.5, 9)).tolist()
    has_datum, is_scored, is_checked, is_sweep, is_unfit = rng.random(5) < (0.7, 0.6, 0.3, 0.2, 0.2)
    accuracy = {"horizontal_m": level, "shared_m": shared, "within_m": within, "worst_m": worst, "worst_share": 0.1}
    facts = {"ingest": {"height_datum": "egm96" if has_datum else "unknown"}, "fuse": {"accuracy": accuracy}}
    true = {
        "horizontal": (level, "prediction"),
        "within": (scatter, "reference") if is_scored and not (is_sweep or is_unfit) else (within, "prediction"),
    }
    if has_datum:
        true["vertical"] = math.hypot(shared, within), "prediction"
    if worst >= true["within"][0]:
        true["worst"] = worst, "prediction"
    if is_scored:
        facts["score"] = {
            "heights": {"sigma_m": scatter, "shift_m": -shift},
            "registration": {"problem": NO_FIT} if is_unfit else {"horizontal_m": {"value": moved, "sigma": 0.001}},
            "lidar": OWN_SWEEPS if is_sweep else None,
            "reference_sigma_m": [5.0, 5.0] if is_checked else [0.0, 0.0],
        }
    if is_scored and not (is_sweep or is_unfit):
        true |= {"horizontal": (moved, "reference"), "vertical": (math.hypot(shift, scatter), "reference")}
    if is_checked:
        stage = facts.setdefault(str(rng.choice(["refine", "score"])), {})
        stage["checkpoints"] = {"n": 5, "rmse_h_m": at_h, "rmse_v_m": at_v}
        true |= {"horizontal": (at_h, "checkpoints"), "vertical": (at_v, "checkpoints")}
    return {stage: {"facts": its} for stage, its in facts.items()}, true


@pytest.mark.costly
def test_every_layout_states_each_figure_once_with_its_source():
    rng = np.random.default_rng(0)
    for _ in range(200):
        records, true = draw_run(rng)
        facts = RunFacts.from_records(records)
        numbers = json.loads(json.dumps(assess(facts).to_json()))
        stated = {name: numbers[name] for name in (*_ROWS, "worst")}
        assert {name: (one["value"], one["source"]) for name, one in stated.items() if one} == true
        columns = assess(facts).to_columns()
        for name in ("horizontal", "vertical", "within"):
            assert (columns[f"{name}_error_m"], columns[f"{name}_source"]) == true.get(name, (None, ""))
        lines = describe_accuracy_in_lines(records, is_brief=True)
        for name, label in _ROWS.items():
            ((_, _, predicted, measured),) = (re.split("  +", line) for line in lines if label in line)
            assert f"{label}: {measured} (predicted: {predicted})." in describe_accuracy(records)
            value, source = true.get(name, (None, "prediction"))
            assert (measured == "not measured") == (source == "prediction")
            assert ("5 checkpoints" in measured) == (source == "checkpoints")
            number = (predicted if source == "prediction" else measured).split()[0]
            assert number == (f"{value:.{len(number.partition('.')[2])}f}" if value else "unknown")


@pytest.mark.costly
def test_a_summary_fits_one_screen_and_names_every_reason():
    rng = np.random.default_rng(0)
    counts = set()
    for _ in range(200):
        records = draw_run(rng)[0]
        parts = rng.integers(2, 30, rng.integers(1, 4)).tolist()
        depth = {"photos": 90, "mapped": sum(parts), "parts": parts, "beside_share": rng.random(), "distance_m": 50.0}
        records["depth"] = {"facts": depth}
        records["ingest"]["facts"]["overruled"] = ["the focal length of a camera"] * rng.integers(9)
        lines = describe_accuracy_in_lines(records, is_brief=True, footer=["next"] * 4)
        assert len(lines) <= 22
        assert max(map(len, lines)) <= 80
        reasons = judge_run(RunFacts.from_records(records)).reasons
        text = " ".join(" ".join(lines).split())
        assert all(one.doubt in text.lower() for one in reasons)
        assert all(part in text for part in (reasons[0].sentence, "Coverage"))
        counts.add(len(reasons))
    assert max(counts) >= 5


@pytest.mark.parametrize(
    ("value", "sigma", "text", "bound"),
    [
        (37.5, 0.0039, "37.500 ± 0.004", None),
        (0.534, 0.114, "0.53 ± 0.11", None),
        (2742.3, 312.4, "2700 ± 300", None),
        (1.4871, 0.0002, "1.487 ± 0.001", None),
        (-0.00035, 0.0092, "0.000 ± 0.009", "0.019"),
        (0.075, 0.21, "0.1 ± 0.2", "0.5"),
    ],
)
def test_no_digit_goes_beyond_the_sigma(value, sigma, text, bound):
    assert (format_estimate(value, sigma), format_bound(value, sigma)) == (text, bound)


def test_lengths_have_one_unit_and_two_digits():
    texts = [format_metres(one) for one in (0.0002, 0.0081, 0.0996, 0.456, 1.0, 12.3, 345.6)]
    assert texts == ["0.001 m", "0.008 m", "0.10 m", "0.46 m", "1.0 m", "12 m", "350 m"]


def test_depth_images_do_not_measure_the_place_or_the_tilt():
    score = {"heights": {"sigma_m": 0.04, "shift_m": 0.002}, "depth_images": {"frames": 9}}
    fuse = {"accuracy": {"shared_m": 1.8, "within_m": 0.1, "worst_share": 0.0}}
    found = assess(RunFacts.of({"fuse": fuse, "score": score}))
    assert (found.vertical.source, found.within.source, found.height_shift) == ("prediction", "prediction", None)


@pytest.mark.parametrize(("count", "rmse_m", "source"), [(1, 0.02, "reference"), (200, 1.4, "checkpoints")])
def test_checkpoints_and_lidar_count_by_their_precision(count, rmse_m, source):
    score = {"heights": {"sigma_m": 0.04, "shift_m": 1.5}, "reference_sigma_m": [0.3, 0.1]}
    score["checkpoints"] = {"n": count, "rmse_h_m": rmse_m, "rmse_v_m": rmse_m}
    facts = {"fuse": {"accuracy": {"shared_m": 1.8, "within_m": 0.1, "worst_share": 0.0}}, "score": score}
    found = assess(RunFacts.from_records({stage: {"facts": its} for stage, its in facts.items()}))
    assert (found.vertical.source, found.vertical.value) == (source, pytest.approx(1.45, abs=0.06))


@pytest.mark.parametrize("width", [30, 47, 80, 200])
def test_a_terminal_of_any_width_gets_whole_words_and_commands(monkeypatch, width):
    monkeypatch.setenv("COLUMNS", str(width))
    monkeypatch.setenv("NO_COLOR", "1")
    text = "\n".join(describe_accuracy_in_lines(draw_run(np.random.default_rng(1))[0]))
    assert fit_to_terminal(text).split() == text.split()
    assert max(map(len, fit_to_terminal(text).splitlines())) <= width
    command = "epitransfer export 'my long run' --product webmap --to site"
    assert command in fit_to_terminal(f"For a map to send: {command}")


def test_the_manual_shows_what_a_terminal_prints(monkeypatch):
    monkeypatch.setenv("COLUMNS", "80")
    monkeypatch.setenv("NO_COLOR", "1")
    registration = {"horizontal_m": {"value": 0.61, "sigma": 0.047}, "up_m": {"value": 1.487, "sigma": 0.002}}
    registration |= {"without_datum_m": 0.024, "local_m": 0.018, "scale_percent": {"value": 0.035, "sigma": 0.05}}
    registration |= {"east_m": {"value": 0.52, "sigma": 0.04}, "north_m": {"value": -0.31, "sigma": 0.04}}
    facts = {
        "refine": {"frames_refined": 26},
        "depth": {"photos": 26, "mapped": 26, "parts": [26], "beside_share": 1.0},
        "fuse": {"accuracy": {"horizontal_m": 1.7, "shared_m": 1.8, "within_m": 0.1, "worst_share": 0.022}},
        "score": {"heights": {"sigma_m": 0.042}, "registration": registration},
        "surface": {"missing_share": 0.0, "covered_share": 0.93},
        # Earlier versions counted the holes of their preview, which is no product.
        "report": {"missing_share": 0.12},
    }
    facts["fuse"]["accuracy"] |= {"shape_m": 0.03, "local_m": 0.02, "scale": 0.004, "depth": 0.011}
    lines = describe_accuracy_in_lines({stage: {"facts": its} for stage, its in facts.items()}, is_brief=True)
    assert fit_to_terminal("\n".join(lines)) + "\n```" in (DOCS / "accuracy.md").read_text("utf-8")


def test_the_gaps_are_those_of_the_orthophoto_whatever_its_tinted_picture_shows():
    rng = np.random.default_rng(0)
    for unseen in rng.uniform(0.1, 0.9, 20).round(2).tolist():
        facts = {
            "depth": {"photos": 9, "mapped": 9},
            "surface": {"missing_share": 0.0},
            "orthophoto": {"missing_share": unseen},
            "report": {"missing_share": rng.uniform(0.0, unseen)},
        }
        records = draw_run(rng)[0] | {stage: {"facts": its} for stage, its in facts.items()}
        for text in (describe_accuracy(records), " ".join(describe_accuracy_in_lines(records, is_brief=True))):
            assert f" {100 * unseen:.0f} % of the site has no pixel" in text
