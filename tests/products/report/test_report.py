"""The report: its numbers, its doubts and their thresholds, and a page that needs nothing else."""

from __future__ import annotations

import json
import re
import shutil
import subprocess
import sys
from collections.abc import Mapping
from dataclasses import replace
from html.parser import HTMLParser
from pathlib import Path
from typing import Any

import numpy as np
import pyarrow.parquet as pq
import pytest
from hypothesis import given, settings
from hypothesis import strategies as st

from epitransfer.pipeline.core.facts import RefineFacts
from epitransfer.pipeline.core.files.digests import digest_json
from epitransfer.pipeline.core.geometry.poses import LENS, PoseCovariances
from epitransfer.pipeline.core.points.geoparquet import PointDataset
from epitransfer.pipeline.depth.estimation import measure_parts
from epitransfer.pipeline.fuse.depth_observations import DepthObservations
from epitransfer.pipeline.fuse.map_accuracy import spread_places, summarize_accuracy
from epitransfer.pipeline.products.report.accuracy_statement import describe_accuracy
from epitransfer.pipeline.products.report.error_figures import (
    calibration_figures,
    depth_error_figures,
    sensitivity_figures,
)
from epitransfer.pipeline.products.report.figures import Figure, format_number
from epitransfer.pipeline.products.report.page import (
    Section,
    build_flight_sections,
    build_map_section,
    build_other_sections,
    figure_json,
    render_page,
)
from epitransfer.pipeline.products.report.pair_figures import rejection_rule
from epitransfer.pipeline.products.report.quality_checks import RANKS, find_issues
from epitransfer.pipeline.products.report.run_data import RunData
from epitransfer.pipeline.products.report.summary import accuracy_lines, headline, report_numbers
from epitransfer.pipeline.products.report.tables import (
    checkpoint_table,
    cloud_table,
    control_table,
    depth_table,
    lens_tables,
    m3c2_table,
)
from epitransfer.pipeline.refine.control.checkpoints import ASPRS_MIN_CHECKPOINTS
from epitransfer.pipeline.refine.refinement_summary import warn_of_refinement
from epitransfer.stages.engine.registry import STAGES
from epitransfer.stages.engine.run_folder import RunFolder
from epitransfer.stages.engine.runner import stage_state
from epitransfer.stages.engine.workflow import stored_configuration
from tests.support.flights import change_manifest, copied, epitransfer
from tests.support.report_figures import axis_titles, gathered

HOSTILE = "</script><script>alert('x')</script><img src=http://evil.example/x onerror=alert(1)>"
PAGE_SCRIPTS = 2


def build_sections(run: RunData) -> list[Section]:
    return [build_map_section(run, ()), *build_flight_sections(run, has_plan=False), *build_other_sections(run)]


def errors(n: int = 1000, abs_rel: float = 0.02, delta: float = 0.99) -> dict[str, Any]:
    """What metrics.json says of some pixels."""
    return {
        "n": n, "abs_rel": abs_rel, "sq_rel": abs_rel**2, "rmse": 50 * abs_rel, "rmse_log": abs_rel,
        "mae": 40 * abs_rel, "delta1": delta, "delta2": 1.0, "delta3": 1.0,
    }  # fmt: skip


def method(abs_rel: float = 0.02, n_common: int = 1000, n_own: int = 1000) -> dict[str, Any]:
    """What metrics.json says of a method."""
    about = {"abs_rel": [0.9 * abs_rel, 1.1 * abs_rel], "rmse": [45 * abs_rel, 55 * abs_rel]}
    bins = [
        {"from": 0.0, "to": 30.0, "all": errors(500, abs_rel), "common": errors(500, abs_rel)},
        {"from": 30.0, "to": None, "all": errors(500, abs_rel), "common": errors(500, abs_rel)},
    ]
    one = {"frame_id": "A", "n_scored": n_own, "all": errors(n_own, abs_rel), "common": errors(n_common, abs_rel)}
    return {
        "all": errors(n_own, abs_rel), "common": errors(n_common, abs_rel), "kept_share": 0.9,
        "interval_95": {"all": about, "common": about}, "by_range": bins, "by_parallax": bins,
        "per_frame": [{**one, "kept_share": 0.9}],
    }  # fmt: skip


def metrics() -> dict[str, Any]:
    """A whole metrics.json, all of its parts there."""
    methods = {"dlt": method(0.03), "epitransfer": method(0.02), "zoedepth": method(0.001)}
    curve = [{"nominal": p, "observed": p} for p in (0.1, 0.5, 0.9)]
    bins = [{"from": 0.0, "to": 0.01, "n": 500, "predicted": 0.005, "observed": 0.006}]
    calibration = {"n": 1000, "within_1_sigma": 0.68, "within_2_sigma": 0.95}
    points = [{"name": "C1", "error_m": [0.01, -0.02, 0.03], "sigma_m": [0.1, 0.1, 0.2], "rays": 5}]
    checkpoints = {
        "n": 40, "rmse_h_m": 0.02, "rmse_v_m": 0.03, "rmse_3d_m": 0.036, "mean_m": [0.01, -0.02, 0.03],
        "statement": "Tested to 0.03 m.", "points": 40 * points,
    }  # fmt: skip
    return {
        "methods": methods,
        "calibration": {
            "method": "epitransfer", **calibration, "without_pose": {**calibration, "curve": curve}, "curve": curve,
            "by_sigma": bins,
        },
        "map": {"method": "epitransfer", "n": 1000, "rmse_z_m": 0.1, "rmse_h_m": 0.2, "rmse_3d_m": 0.22},
        "control_points": {
            "points": 4, "observations": 20, "rms_before_px": 12.0, "rms_after_px": 1.5,
            "translation_m": [0.1, -0.2, 0.3], "sigma_m": [0.01, 0.01, 0.02],
            "by_point": {
                "G1": {"observations": 5, "rms_before_px": 12.0, "rms_after_px": 1.5, "position_m": [0.0, 0.0, 0.0]}
            },
        },
        "checkpoints": checkpoints,
        "cloud": {
            "tolerances_m": [0.1, 0.2], "accuracy": [0.5, 0.8], "completeness": [0.3, 0.6], "f1": [0.375, 0.69],
            "n_points": 1000, "n_reference": 5000,
        },
        "m3c2_ep": {
            "n": 100, "median_m": -0.01, "mean_m": 0.0, "rms_m": 0.05, "lod95_median_m": 0.1,
            "within_lod_share": 0.95,
        },
        "without_control": {"methods": methods, "checkpoints": checkpoints},
        "truth": {
            "kind": "tiles", "correspondence": "sparse", "max_range_m": 100.0, "n_matches": 1200,
            "n_with_reference": 1000,
        },
    }  # fmt: skip


def sensitivity() -> dict[str, Any]:
    """A sensitivity.json of two takes."""
    rows = [
        {
            "take": take, "kind": kind, "unit": unit, "injected": value, "method": "epitransfer", "refined": refined,
            "n": 100, "abs_rel": 0.02 + abs(value), "marked": value > 0,
        }
        for take in ("take 1", "take 2")
        for kind, unit in (("yaw", "deg"), ("translation_along", "m"))
        for value in (-1.0, 0.0, 1.0)
        for refined in (False, True)
    ]  # fmt: skip
    return {"reference": "LiDAR", "method": "epitransfer", "curves": rows}


@pytest.fixture(scope="module")
def small(small_run: Path) -> RunData:
    """The small run, scored."""
    return gathered(small_run)


@pytest.fixture(scope="module")
def told(small: RunData) -> dict[str, Any]:
    """Its numbers."""
    return report_numbers(small)


@pytest.fixture(scope="module")
def whole(small: RunData, tmp_path_factory: pytest.TempPathFactory) -> RunData:
    """The small run with a metrics.json and a sensitivity.json that have all parts."""
    root = tmp_path_factory.mktemp("whole")
    pixels = small.paths["scores"] / "pixels.parquet"
    for folder, name, value in (("scores", "metrics", metrics()), ("sensitivity", "sensitivity", sensitivity())):
        (root / folder).mkdir()
        (root / folder / f"{name}.json").write_text(json.dumps(value), encoding="utf-8")
    shutil.copy(pixels, root / "scores" / "pixels.parquet")
    places = {name: root / name for name in ("scores", "sensitivity")}
    facts = {**small.records["score"], "facts": {"baselines": {"zoedepth": {"untrained": True}}}}
    return RunData({**small.paths, **places}, {**small.records, "score": facts})


@pytest.fixture(scope="module")
def reported(small_run: Path, tmp_path_factory: pytest.TempPathFactory) -> Path:
    """A copy of the small run with its report."""
    run = copied(small_run, tmp_path_factory.mktemp("reported") / "run")
    done = epitransfer("report", run, "--jobs", 1)
    assert done.returncode == 0, done.stderr
    return run


class _Elements(HTMLParser):
    """Elements of a page, and the texts of its scripts."""

    def __init__(self, text: str) -> None:
        super().__init__()
        self.found: list[tuple[str, dict[str, str | None]]] = []
        self.scripts: list[tuple[str, str]] = []
        self.open: list[str] = []
        self.feed(text)

    def handle_starttag(self, tag: str, attrs: list[tuple[str, str | None]]) -> None:
        self.found.append((tag, dict(attrs)))
        if tag == "script":
            self.scripts.append((str(dict(attrs).get("type", "")), ""))
        if tag not in {"meta", "br", "img", "link"}:
            self.open.append(tag)

    def handle_endtag(self, tag: str) -> None:
        assert self.open.pop() == tag

    def handle_data(self, data: str) -> None:
        if self.open and self.open[-1] == "script":
            kind, text = self.scripts[-1]
            self.scripts[-1] = kind, text + data


# The page


def test_the_page_is_well_formed_and_asks_for_nothing(reported: Path) -> None:
    text = (reported / "report" / "index.html").read_text(encoding="utf-8")
    page_of = _Elements(text)
    assert page_of.open == []
    assert "Agafonkin" in text
    assert "Redistributions of source code must retain" in text
    for tag, attributes in page_of.found:
        assert tag not in {"link", "iframe", "object", "embed", "base"}
        for name in ("src", "href", "srcset", "poster", "data", "action"):
            assert (attributes.get(name) or "#").startswith(("#", "data:")), (tag, attributes)
    style = re.search(r"<style>(.*?)</style>", text, re.DOTALL)
    assert style
    assert not re.search(r"@import|url\(|https?:", style[1])
    policy = next(a["content"] for t, a in page_of.found if a.get("http-equiv") == "Content-Security-Policy")
    assert policy
    assert "default-src 'none'" in policy
    assert "connect-src 'none'" in policy
    own = [script for kind, script in page_of.scripts if not kind][-1]
    assert not re.search(r"https?:|fetch\(|XMLHttpRequest|import\(", own)


def test_anchors_are_unique_and_every_link_has_one(reported: Path) -> None:
    page_of = _Elements((reported / "report" / "index.html").read_text(encoding="utf-8"))
    anchors = [a["id"] for _, a in page_of.found if "id" in a]
    assert len(anchors) == len(set(anchors))
    links = [str(a["href"])[1:] for t, a in page_of.found if t == "a"]
    assert links
    assert set(links) <= set(anchors)


def test_every_figure_is_described_for_those_who_do_not_see_it(reported: Path) -> None:
    page_of = _Elements((reported / "report" / "index.html").read_text(encoding="utf-8"))
    plots = [a for t, a in page_of.found if t == "div" and a.get("class") == "plot"]
    assert len(plots) > 5
    assert all(len(str(a["aria-label"])) > 20 for a in plots)
    tables = [t for t, _ in page_of.found if t == "table"]
    assert len(tables) == len([t for t, _ in page_of.found if t == "caption"])


def _has_unit(title: str) -> bool:
    """Shares, counts and names need none."""
    return re.search(r"\((m|px|deg|%[^)]*)\)|^(AbsRel|Pixels$|Photo$)|share|relative", title) is not None


def test_every_axis_has_a_name_and_a_unit(whole: RunData) -> None:
    parts = build_sections(whole)
    # The timeline has dates, and names its rows.
    shown = [figure for part in parts for figure in part.figures if figure.key != "timeline"]
    by_key = {part.key: part for part in parts}
    assert [*by_key] == [
        "where",
        "photos",
        "pairs",
        "matches",
        "accuracy",
        "points",
        "coordinates",
        "sensitivity",
        "run",
    ]
    assert ("PROJ operation of the points", "UTM zone 17N (exact)") in by_key["coordinates"].tables[0].rows
    assert len({figure.key for figure in shown}) == len(shown)
    for figure in shown:
        axes = axis_titles(figure)
        assert axes, figure.key
        for axis, title in axes.items():
            assert _has_unit(title) or axis == "scene.zaxis", (figure.key, axis, title)
            assert not title.endswith(("(1)", "(name)"))
        text = json.dumps({"traces": figure.traces, "layout": figure.layout}, allow_nan=False)
        assert len(text) < (3_000_000 if figure.key in {"map", "cloud"} else 600_000), figure.key
        assert 150 < figure.height_px < 800


@settings(max_examples=20)
@given(st.text())
def test_no_text_ends_a_figure_s_data(text: str) -> None:
    for some in (text, f"</script>{text}", f"<!--<script>{text}"):
        figure = Figure("k", "t", "c", ({"name": some},), {"title": {"text": some}})
        written = figure_json(figure)
        assert not set(written) & {"<", ">", "&"}
        assert json.loads(written)["traces"][0]["name"] == some


def test_hostile_names_stay_text(told: Mapping[str, Any]) -> None:
    figure = Figure("k", HOSTILE, HOSTILE, ({"type": "scatter", "name": HOSTILE},), {"xaxis": {"title": HOSTILE}})
    spoiled = {**told, "title": HOSTILE, "distrust": [{"rule": "x", "rank": "caution", "text": HOSTILE}]}
    page_of = _Elements(render_page(spoiled, [Section("s", HOSTILE, HOSTILE, figures=(figure,))]))
    assert len(page_of.scripts) == 1 + PAGE_SCRIPTS
    assert not any(tag == "img" for tag, _ in page_of.found)
    kind, data = page_of.scripts[0]
    assert kind == "application/json"
    assert json.loads(data)["traces"][0]["name"] == HOSTILE


# The numbers


def test_the_numbers_are_those_of_the_scores(small: RunData, told: Mapping[str, Any]) -> None:
    assert small.metrics is not None
    card = next(card for card in headline(told) if "AbsRel" in card.what)
    registered, delivered = (
        f"{100.0 * small.metrics[key]['methods']['epitransfer']['all']['abs_rel']:#.2g} %"
        for key in ("registered", "without_control")
    )
    assert card.value == registered
    assert card.detail.endswith(f"as delivered {delivered}")
    assert told["came_out"]["points"]["n"] == small.records["fuse"]["outputs"]["points"]["rows"]


def test_what_was_flown_is_what_the_example_says(told: Mapping[str, Any]) -> None:
    flown, came = told["flown"], told["came_out"]
    assert (flown["frames"], flown["usable"]) == (6, 6)
    # The example flies 30 m above its ground, and most of what it sees is ground.
    assert 26.0 < flown["above_ground_m"]["median"] < 33.0
    camera = flown["cameras"][0]
    assert flown["gsd_m"]["median"] == pytest.approx(flown["range_m"]["median"] / camera["fx"], rel=0.02)
    for depths in came["depths"].values():
        assert depths["kept"] + sum(depths["masked_by_reason"].values()) == depths["n"]


def test_a_run_without_scores_says_that_nothing_was_compared(small_run: Path) -> None:
    run = gathered(small_run, "score", "scores")
    found = report_numbers(run)
    assert found["how_good"] is None
    assert next(issue.rule for issue in found["distrust"] if issue.rank == "caution") == "nothing independent"
    parts = build_sections(run)
    accuracy = next(part for part in parts if part.key == "accuracy")
    assert [table.caption for table in accuracy.tables] == ["Camera positions"]
    assert accuracy.folded[0].caption == "Observations of the adjustment"
    text = render_page(found, parts)
    assert "No independent reference" in text


@pytest.mark.slow
def test_the_same_run_gives_the_same_page_whatever_it_took(whole: RunData) -> None:
    slower = {stage: {**record, "seconds": 999.0, "peak_memory_mib": 9.0} for stage, record in whole.records.items()}
    other = RunData(whole.paths, slower)
    one, two = report_numbers(whole), report_numbers(other)
    assert one == two
    parts = list(zip(build_sections(whole), build_sections(other), strict=True))
    assert [a.key for a, b in parts if a != b] == ["run"]
    same = [(a, b) for a, b in parts if a.key != "run"]
    assert render_page(one, [a for a, _ in same]) == render_page(two, [b for _, b in same])


def change_record(record: dict[str, Any], changed: dict[str, Any]) -> None:
    """Changes the record of a stage as if the stage had written it."""
    record.update(changed)
    record["checksum"] = digest_json({key: value for key, value in record.items() if key != "checksum"})


def test_a_report_is_stale_when_what_it_tells_changed(reported: Path) -> None:
    manifest = reported / "manifest.json"
    kept = manifest.read_text(encoding="utf-8")

    def status(**changed: Any) -> str:
        manifest.write_text(kept, encoding="utf-8")
        change_manifest(reported, lambda found: change_record(found["stages"]["score"], changed))
        folder = RunFolder(reported)
        return stage_state(STAGES["report"], folder, stored_configuration(folder)).status

    assert status() == "fresh"
    assert status(seconds=1e6) == "fresh"
    assert status(warnings=["beware"]) == "stale"
    assert status(facts={}) == "stale"
    manifest.write_text(kept, encoding="utf-8")


@pytest.mark.slow
def test_the_page_s_libraries_wait_until_a_page_is_written() -> None:
    told = (
        "import sys, epitransfer.stages.products.report;"
        "print([m for m in ('plotly', 'jinja2', 'torch') if m in sys.modules])"
    )
    done = subprocess.run([sys.executable, "-c", told], capture_output=True, text=True, check=True)
    assert done.stdout.strip() == "[]"


@pytest.mark.parametrize(
    ("reason", "rule"),
    [
        ("baseline 20.1 m, above 16", "baseline above 16 m"),
        ("view angle 50 deg, above 45", "view angle above 45 deg"),
        ("epipole margin -1e+03 px, below 50", "epipole margin below 50 px"),
        ("overlap 0.317 below 0.4", "overlap below 0.4"),
        ("something else", "something else"),
    ],
)
def test_rules_are_told_without_what_they_found(reason: str, rule: str) -> None:
    assert rejection_rule(reason) == rule


@pytest.mark.parametrize(
    ("value", "text"),
    [(None, "\N{EN DASH}"), (0.0117, "0.0117"), (12345, "12,345"), (1234.5, "1,234"), (2.0, "2.00"), (100.0, "100")],
)
def test_numbers_read_well(value: float | None, text: str) -> None:
    assert format_number(value) == text


# Tables and figures


def test_one_table_has_the_delivered_map_beside_the_registered_one() -> None:
    found = metrics() | {"registered": {"methods": {"epitransfer": method(0.004), "dlt": method(0.005)}}}
    table = depth_table(found, frozenset({"zoedepth"}))
    assert [row[:3] for row in table.rows] == [
        ("EpiTransfer", "delivered", "0.0200"),
        ("EpiTransfer", "registered", "0.00400"),
        ("Triangulation (DLT)", "delivered", "0.0300"),
        ("Triangulation (DLT)", "registered", "0.00500"),
        ("ZoeDepth (random weights)", "delivered", "0.00100"),
    ]
    assert {len(row) for row in table.rows} == {len(table.head)}
    assert "random weights" in table.note


def test_the_tables_of_surveyed_points_and_of_the_cloud() -> None:
    found = metrics()
    checked, control, cloud = (
        checkpoint_table(found["checkpoints"]), control_table(found["control_points"]), cloud_table(found["cloud"])
    )  # fmt: skip
    assert checked is not None
    assert checked.rows[0] == ("C1", "+0.010", "-0.020", "+0.030", "0.100", "0.100", "0.200", "5")
    assert control is not None
    assert control.rows[-1] == ("All", "20", "12.0", "1.50")
    assert cloud is not None
    assert cloud.rows[0] == ("0.1 m", "50.0 %", "30.0 %", "37.5 %")
    distances = m3c2_table(found["m3c2_ep"])
    assert distances is not None
    assert distances.rows[1] == ("Median distance (m)", "-0.010")
    for table in (checked, control, cloud, distances):
        assert {len(row) for row in table.rows} == {len(table.head)}
    assert {checkpoint_table(None), control_table(None), cloud_table(None), m3c2_table(None)} == {None}


def test_lens_parameters_have_sigmas_and_correlations(small: RunData) -> None:
    (lens,) = lens_tables(small)
    assert [row[0] for row in lens.rows][:4] == ["focal length (px)", "fy / fx", "cx (px)", "cy (px)"]
    assert float(lens.rows[0][1]) == pytest.approx(small.cameras.column("fx")[0].as_py(), rel=1e-5)
    correlations = [float(cell) for row in lens.rows for cell in row[3:] if cell]
    assert len(correlations) == len(lens.rows) * (len(lens.rows) - 1) // 2
    assert max(map(abs, correlations)) <= 1.0


def test_figures_show_what_was_measured() -> None:
    found = {figure.key: figure for figure in depth_error_figures(metrics(), frozenset({"zoedepth"}))}
    assert set(found) == {"by-range", "by-parallax", "by-frame"}
    lines = [trace for trace in found["by-range"].traces if trace["type"] == "scatter"]
    assert [line["name"] for line in lines] == ["EpiTransfer", "Triangulation (DLT)"]
    assert lines[0]["y"] == [0.02, 0.02]
    assert [figure.key for figure in calibration_figures(metrics())] == ["calibration", "by-sigma"]
    assert calibration_figures({"calibration": {"n": 0}}) == []


def test_sensitivity_is_shown_where_it_was_asked_for() -> None:
    assert sensitivity_figures(None) == []
    yaw, along = sensitivity_figures(sensitivity())
    assert yaw.layout["xaxis"]["title"]["text"] == "Injected yaw error (deg)"
    assert along.layout["xaxis"]["title"]["text"] == "Injected translation along error (m)"
    # Two takes, as injected and refined, and the rings.
    assert len(yaw.traces) == 5
    assert yaw.traces[-1]["x"] == [1.0, 1.0]


# The minute


def test_headline_and_comparison(whole: RunData) -> None:
    found = report_numbers(whole)
    cards = {card.what: card.value for card in headline(found)}
    assert cards["photos mapped"] == "6 / 6"
    assert cards["mean relative depth error (AbsRel)"] == "2.0 %"
    assert [row[2].partition(" at ")[0] for row in found["table"][1:3]] == ["0.022 m", "0.030 ± 0.003 m"]
    lines = dict(accuracy_lines(found))
    # The random network has the smallest error of all, and no part in any of it.
    assert "ZoeDepth" not in str(lines)
    assert lines["EpiTransfer compared with Triangulation (DLT)"] == "better (1,000 common pixels, control)"


def sound(n=ASPRS_MIN_CHECKPOINTS):
    return {"checkpoints": {"n": n, "rmse_h_m": 0.02, "rmse_v_m": 0.03}}


def run_of(small: RunData, folder: Path, **records: Any) -> RunData:
    """The small run's frames with made-up records."""
    return RunData({"frames": small.paths["frames"], "scores": folder / "scores"}, records)


def test_the_standard_is_not_cited_without_a_checkpoint(small, tmp_path):
    scored = run_of(small, tmp_path, score={"facts": {"matches": 9}})
    assert not [issue for issue in find_issues(scored, sound(0)) if "ASPRS" in issue.text]


def test_a_sound_run_has_no_issue(small: RunData, tmp_path: Path) -> None:
    assert [doubt.rule for doubt in find_issues(run_of(small, tmp_path), sound())] == []


@pytest.mark.parametrize(("n", "said"), [(1, "1 checkpoint,"), (29, "29 checkpoints,")])
def test_too_few_checkpoints(small: RunData, tmp_path: Path, n: int, said: str) -> None:
    scored = run_of(small, tmp_path, score={"facts": {"matches": 9}})
    texts = [d.text for d in find_issues(scored, sound(n)) if d.rule == "checkpoints"]
    assert len(texts) == 1
    assert texts[0].startswith(said)


_ORIGIN = {"latitude_deg": 47.0, "longitude_deg": 8.0, "height_m": 0.0}


def _config(**values: Any) -> dict[str, Any]:
    return {"config": {key: {"value": value, "from": "default"} for key, value in values.items()}}


@pytest.mark.parametrize(
    ("rule", "rank", "records"),
    [
        ("warning of refine", "caution", {"refine": {"warnings": ["the flight falls into 2 parts"]}}),
        ("pairs as logged", "note", {"refine": {"facts": {"pairs_not_refined": {"too few": 2}}}}),
        ("failed items", "caution", {"match": {"items": {"total": 9, "failed": 1}}}),
        ("nothing independent", "caution", {"score": {"facts": {"lidar": "the run's own sweeps"}}}),
        ("datum", "caution", {"ingest": {"facts": {"height_datum": "takeoff", "origin": _ORIGIN}}}),
        ("height above ground", "note", {"pair": {"facts": {"assumed_above_ground_m": 50.0}}}),
    ],
)
def test_rules_of_records(small: RunData, tmp_path: Path, rule: str, rank: str, records: dict[str, Any]) -> None:
    found = {doubt.rule: doubt for doubt in find_issues(run_of(small, tmp_path, **records), sound())}
    assert found[rule].rank == rank


def test_a_caution_says_what_failed(small: RunData, tmp_path: Path) -> None:
    run = run_of(small, tmp_path, match={"items": {"total": 9, "failed": 2}})
    assert [issue.text for issue in find_issues(run, sound())] == ["2 of 9 pairs of photos gave no matches."]


def test_a_datum_from_the_files_is_no_issue(small: RunData, tmp_path: Path) -> None:
    ingest = {"facts": {"height_datum": "egm96", "origin": _ORIGIN}}
    assert find_issues(run_of(small, tmp_path, ingest=ingest), sound()) == []


@pytest.mark.parametrize(("shared_m", "control", "told"), [(0.4, 0, True), (0.4, 5, False), (0.05, 0, False)])
def test_a_map_whose_place_is_uncertain_gets_advice(shared_m: float, control: int, told: bool) -> None:
    expected = {"shared_m": shared_m, "within_m": 0.04, "worst_share": 0.056}
    refined = {"control_points": {"points": control}} if control else {}
    answer = describe_accuracy({"fuse": {"facts": {"accuracy": expected}}, "refine": {"facts": refined}})
    assert ("set refine.control_points" in answer) == told
    assert ("vertical: not measured (predicted: 0.40 m)" in answer) == (shared_m == 0.4)


@pytest.mark.parametrize(
    ("check", "said"),
    [
        ({"control": {"size": 0.2}, "factor": 1.04}, None),
        ({"control": {"size": 0.2}, "factor": 1.5}, "Results differ more than predicted"),
        ({"heights": {"size": 0.2}, "factor": 1.5}, "Results differ more than predicted"),
    ],
)
def test_the_answer_says_why_the_sigmas_grew(check: dict[str, Any], said: str | None) -> None:
    answer = describe_accuracy(_mapped([69], self_check=check))
    ending = f"{said}, so the sigmas of the poses are 1.5 times larger."
    assert (ending in answer) == bool(said)
    assert ("times larger" in answer) == bool(said)


@pytest.mark.parametrize("refine", [{"settled": False}, {"frames_refined": 0, "share_of_pairs_refined": 0.0}])
def test_a_reason_of_the_verdict_is_not_repeated(small: RunData, tmp_path: Path, refine: dict[str, Any]) -> None:
    records = _mapped([40, 10], **refine) | {"score": {"facts": {"within_2_sigma": 0.5}}}
    records["refine"] |= {"warnings": warn_of_refinement(RefineFacts.of(refine)), **_config(mode="none")}
    assert [issue.rank for issue in find_issues(run_of(small, tmp_path, **records), sound())] == ["serious"] * 4


def test_the_most_serious_issue_comes_first(small: RunData, tmp_path: Path) -> None:
    records = {"refine": {"warnings": ["a", "b"]}, "pair": {"facts": {"assumed_above_ground_m": 50.0}}}
    found = find_issues(run_of(small, tmp_path, **records), {**sound(), "how_good": None})
    ranks = [RANKS.index(issue.rank) for issue in found]
    assert ranks == sorted(ranks)
    assert ranks[0] < ranks[-1]


# --- the answer in words ---

EXPECTED = {
    "fuse": {"facts": {"accuracy": {"local_m": 0.002, "within_m": 0.0081, "shared_m": 0.39, "worst_share": 0.056}}}
}


def test_the_errors_within_the_map_and_of_the_map_add_up_to_those_of_the_points(small_run: Path) -> None:
    told = RunFolder(small_run).manifest["stages"]["fuse"]["facts"]["accuracy"]
    sigma_m = PointDataset(small_run / "points").tables()
    usual_m = np.sqrt(np.median(np.concatenate([table.column("sigma_z_m").to_numpy() for table in sigma_m]) ** 2))
    assert np.hypot(told["within_m"], told["shared_m"]) == pytest.approx(usual_m, rel=0.2)
    assert told["local_m"] < told["within_m"] < told["shared_m"]


def test_the_worst_places_include_those_that_are_not_typical(small_run: Path) -> None:
    """Of ten pairs, one is 1 m uncertain in height, and the others are exact."""
    names = [*map(str, range(20)), LENS]
    errors = PoseCovariances.from_blocks(names, [(name, name, np.eye(6) * (name == "0")) for name in names])
    jacobian = np.zeros((30, 3, 18))
    jacobian[:, 2, 5] = 1.0
    blank = DepthObservations(*[np.zeros(30)] * 13)
    pairs = [replace(blank, jacobian=jacobian, frames=np.tile([2 * i, 2 * i + 1], (30, 1))) for i in range(10)]
    found = summarize_accuracy(spread_places(pairs, {0}), errors, small_run / "points")
    assert found["within_m"] == found["local_m"]
    # Any point may lie at the uncertain place, or at the nine others.
    local_m = pq.read_table(small_run / "points")["sigma_local_m"].to_numpy()
    within_m = np.hypot(local_m[:, None], np.eye(10)[0])
    assert found["worst_m"] == pytest.approx(2.0 * np.quantile(within_m, 0.95), rel=0.05)


def test_the_answer_has_the_horizontal_error_of_a_typical_point(small_run: Path) -> None:
    records = RunFolder(small_run).manifest["stages"]
    told_m = records["fuse"]["facts"]["accuracy"]["horizontal_m"]
    ghosts = pq.read_table(small_run / "ghosts")["x"]
    tables = (one.filter(~np.isin(one["x"], ghosts)) for one in PointDataset(small_run / "points").tables())
    sigma_m = np.concatenate([np.hypot(table["sigma_x_m"], table["sigma_y_m"]) for table in tables])
    assert told_m == pytest.approx(np.median(sigma_m), rel=1e-6)
    facts = {"accuracy": {**EXPECTED["fuse"]["facts"]["accuracy"], "horizontal_m": 1.234}}
    assert "horizontal: not measured (predicted: 1.2 m)" in describe_accuracy({"fuse": {"facts": facts}})


def test_the_answer_comes_from_the_flight_itself_or_from_a_reference() -> None:
    assert describe_accuracy({}) == ""
    told = describe_accuracy(EXPECTED)
    assert "(predicted: 0.39 m). Relative vertical: not measured (predicted: 0.008 m)" in told
    assert "5.6 % of the sparse points are uncertain" in told
    tied = {**EXPECTED, "refine": {"facts": {"control_points": {"points": 3}}}}
    assert "control_points" not in describe_accuracy(tied)
    checked = {**EXPECTED, "refine": {"facts": {"checkpoints": {"n": 3, "rmse_v_m": 0.07, "rmse_h_m": 0.11}}}}
    assert "vertical: 0.07 ± 0.03 m at 3 checkpoints" in describe_accuracy(checked)
    assert "set refine.control_points" in describe_accuracy(checked)
    measured = {
        **EXPECTED,
        "score": {"facts": {"heights": {"shift_m": -1.234, "sigma_m": 0.05, "wrong_share": 0.0004}}},
    }
    told = describe_accuracy(measured)
    assert "Relative vertical: 0.050 m (predicted: 0.008 m)." in told
    assert "1.2 m too low" in told
    assert "Less than 0.1 % of the heights are off by more than 1 m" in told


@pytest.mark.parametrize("is_shifted", [False, True])
def test_errors_against_a_shifted_reference_say_so(whole: RunData, is_shifted: bool) -> None:
    found = report_numbers(whole)
    good = found["how_good"]
    shift = {"without_control": good if is_shifted else None, "control_points": {"translation_m": [0.0, 0.0, 1.6]}}
    found |= {"how_good": good | shift, "checkpoints": None}
    texts = [card.detail for card in headline(found)[2:]]
    assert ["without the map's shift" in text for text in texts] == [is_shifted] * 2


def _mapped(parts: list[int], **refine: Any) -> dict[str, Any]:
    facts = {"share_of_pairs_refined": 1.0, "frames_refined": 69, "median_epipolar_residual_px": 240.0, **refine}
    depth = {"photos": 69, "mapped": sum(parts), "parts": parts, "long_side_px": 4000, "beside_share": 1.0}
    return {**EXPECTED, "depth": {"facts": depth}, "refine": {"facts": facts}}


def test_the_answer_has_verdict_photos_parts_and_what_was_overruled() -> None:
    overruled = ["the logged attitudes of 20 photos", "the focal length of A"]
    told = describe_accuracy({**_mapped([49, 5]), "ingest": {"facts": {"overruled": overruled}}})
    assert told.startswith("Verdict: good. The map is as accurate as it states, but it has large gaps.")
    assert "15 of 69 photos are left out; the map has 2 parts." in told
    assert (
        "The photos contradict the logged attitudes of 20 photos and the focal length of A; the map follows the photos."
        in told
    )


def test_the_answer_counts_each_overruled_photo_of_both_stages_once() -> None:
    replaced = {"attitudes_deg": {"a": 20.0, "b": 30.0}}
    phrases = ["the logged attitude of 2 photos (off by about 25 deg)", "the focal length of A"]
    weightless = {"attitudes_deg": {"b": None, "c": None}, "positions_m": {"d": None}}
    records = _mapped([69], overruled_poses=weightless)
    assert (
        "contradict the logged attitude of 2 photos and the logged position of d; the map follows the photos."
        in describe_accuracy(records)
    )
    assert (
        "The photos contradict the logged attitude of 3 photos (2 of them off by about 25 deg) and the logged position "
        "of d and the focal length of A; the map follows the photos."
    ) in describe_accuracy({**records, "ingest": {"facts": {"overruled": phrases, "overruled_poses": replaced}}})


@pytest.mark.parametrize(
    ("records", "rules"),
    [
        (_mapped([52], settled=True, median_epipolar_residual_after_px=2.4), []),
        (_mapped([51]), ["few photos mapped"]),
        (_mapped([]), ["few photos mapped"]),
        (_mapped([69], settled=False), ["not converged"]),
        (_mapped([69], settled=False) | {"depth": {}}, ["not converged", "earlier version"]),
        (_mapped([69], median_epipolar_residual_after_px=2.6), ["large residual"]),
        (_mapped([69], median_epipolar_residual_after_px=240.0, share_of_pairs_refined=0.0), []),
        (_mapped([69], frames_refined=0), ["not refined"]),
    ],
)
def test_serious_findings_stand_in_the_answer(
    small: RunData, tmp_path: Path, records: dict[str, Any], rules: list[str]
) -> None:
    serious = [issue for issue in find_issues(run_of(small, tmp_path, **records), sound()) if issue.rank == "serious"]
    assert [issue.rule for issue in serious] == rules
    assert all(issue.text in describe_accuracy(records) for issue in serious)


def test_parts_need_30_depths_per_pair() -> None:
    kept = {("a", "b"): 30, ("b", "c"): 29, ("c", "d"): 500, ("e", "d"): 31, ("e", "f"): 0}
    assert measure_parts(kept) == [3, 2]
    assert measure_parts({("a", "b"): 29}) == []
