"""Control points give the map its datum and CRS, and the offset of the log does not bend it."""

from __future__ import annotations

import json
import pickle
from collections.abc import Callable
from dataclasses import replace
from pathlib import Path
from typing import Any

import numpy as np
import pyarrow.parquet as pq
import pyproj
import pytest

from epitransfer.pipeline.core.errors import EpiTransferError, InputError, MissingInformationError
from epitransfer.pipeline.core.facts import Cause, IngestFacts
from epitransfer.pipeline.core.geometry.arrays import Floats
from epitransfer.pipeline.core.geometry.poses import CameraPose, PoseSigmas
from epitransfer.pipeline.core.points.geoparquet import PointDataset
from epitransfer.pipeline.core.points.reprojection import run_transform
from epitransfer.pipeline.inputs.control_points import GroundControlPoint, control_datum, load_surveyed_points
from epitransfer.pipeline.quality.causes import describe_contradictions
from epitransfer.pipeline.refine.control.agreement import Datums, find_contradictions
from epitransfer.pipeline.refine.control.datum_shift import measure_shift, shift_pose, shift_priors
from epitransfer.pipeline.refine.feature_tracks import TrackShard, tracks_by_ref
from epitransfer.pipeline.refine.flight.refined_flight import covisible_pairs
from epitransfer.pipeline.refine.flight.survey_checks import check_gcps
from epitransfer.stages.engine.config import resolve_configuration
from epitransfer.stages.engine.registry import CONFIG_MODELS, STAGES
from epitransfer.stages.engine.run_folder import RunFolder
from epitransfer.stages.engine.stage import Context
from epitransfer.stages.engine.workflow import run_stages
from tests.support.flights import copied, epitransfer
from tests.support.scenes.refinement_scenes import (
    COMMON,
    OWN,
    Errors,
    chained,
    log_of,
    logged,
    matches_by_pair,
    seen_in,
    straight,
)
from tests.support.shortcuts import refine_flight

VIRGINIA, CUMBRIA = (-78.3, 37.5), (-2.75, 54.5)
FOOT = 1200.0 / 3937.0
AS_CONTROL = "height as the control points"
OSGB = (
    "+proj=tmerc +lat_0=49 +lon_0=-2 +k=0.9996012717 +x_0=400000 +y_0=-100000 +ellps=airy "
    "+towgs84=446.448,-125.157,542.06,0.15,0.247,0.842,-20.489"
)


def ingest_facts(site: tuple[float, float], datum: str) -> dict[str, Any]:
    return {"origin": {"longitude_deg": site[0], "latitude_deg": site[1], "height_m": 30.0}, "height_datum": datum}


@pytest.mark.slow
@pytest.mark.parametrize(("datum", "geoid"), [("takeoff", 40.0), ("unknown", None), ("ellipsoidal", None)])
@pytest.mark.parametrize(
    ("head", "site", "code", "heights", "unit_m"),
    [
        ("EPSG:27700+5701", CUMBRIA, 27700, "ODN height", 1.0),
        (OSGB, CUMBRIA, OSGB, AS_CONTROL, 1.0),
        ("EPSG:32618", VIRGINIA, 32618, AS_CONTROL, 1.0),
        ("+proj=utm +zone=17 +datum=WGS84", VIRGINIA, 32617, "zone 17N", 1.0),
        ("EPSG:4326", VIRGINIA, 32617, AS_CONTROL, 1.0),
        ("EPSG:4979", VIRGINIA, 32617, "ellipsoidal height", 1.0),
        ("EPSG:3857", VIRGINIA, 32617, AS_CONTROL, 1.0),
        ("EPSG:2284", VIRGINIA, 32617, AS_CONTROL, FOOT),
        ("EPSG:2284+6360", VIRGINIA, 32617, "NAVD88 height", FOOT),
        ("EPSG:2284+5702", VIRGINIA, 32617, "NGVD29 height (m)", FOOT),
    ],
)
def test_a_control_point_keeps_its_place_in_the_map(
    tmp_path: Path, head: str, site: tuple[float, float], code: int | str, heights: str, unit_m: float, datum: str,
    geoid: float | None,
) -> None:  # fmt: skip
    x, y = pyproj.Transformer.from_crs(4326, pyproj.CRS(head).to_2d(), always_xy=True).transform(*site)
    file, facts = tmp_path / "gcp_list.txt", ingest_facts(site, datum)
    file.write_text(f"{head}\n{x} {y} 250 1 2 a.jpg\n")
    facts["map_datum"] = control_datum(str(file), None, IngestFacts.of(facts), geoid).to_json()
    _, (place,), _ = load_surveyed_points(str(file), None, facts, geoid, "refine")
    found = run_transform("auto", geoid, facts)
    level = pyproj.Transformer.from_crs(4326, code, always_xy=True).transform(*site)
    assert found.crs_from_enu(place) == pytest.approx((*level, 250.0 * unit_m), abs=0.005)
    assert heights in found.crs.to_wkt()


def test_checkpoints_define_no_datum(tmp_path: Path) -> None:
    (file := tmp_path / "gcp_list.txt").write_text("EPSG:4979\n-78.3 37.5 250 1 2 a.jpg CHK-1\n")
    assert control_datum(str(file), None, IngestFacts.of(ingest_facts(VIRGINIA, "takeoff")), None) is None


# --- the offset ---

RTK = PoseSigmas(np.full(3, 0.02), OWN.gimbal_rad), PoseSigmas(np.zeros(3), COMMON.gimbal_rad)
PLACES_M = np.array([[12, 52, 0], [30, 44, 1], [26, 62, 3], [22, 80, 0], [42, 72, 2]], np.float64)
Spoiling = Callable[[list[GroundControlPoint]], list[GroundControlPoint]]


def adjust(
    offset_m: tuple[float, ...],
    sigmas: tuple[PoseSigmas, PoseSigmas] = (OWN, COMMON),
    spoil: Spoiling = list,
    frames: int = 5,
) -> tuple[Floats, list[str]]:
    """Errors of the camera centres, and the warnings, of a flight whose log is off."""
    rng, truth = np.random.default_rng(3), straight(frames)
    pairs = chained(list(truth))
    poses = logged(truth, Errors.drawn(rng, len(truth), *sigmas), *sigmas)
    log = log_of({name: replace(pose, centre=pose.centre + offset_m) for name, pose in poses.items()}, pairs)
    tracks = TrackShard.of(tracks_by_ref(matches_by_pair(truth, pairs, rng, 60), list(truth)))
    marked = tuple(truth)[:5]
    pixels = np.stack([seen_in(truth[name], PLACES_M)[0] for name in marked], axis=1)
    control = spoil([GroundControlPoint(f"p{i}", at, 0.02, marked, pixels[i]) for i, at in enumerate(PLACES_M)])
    # One frame has no first pose.
    _, shifted = shift_priors(log, control, dict(list(log.logged_poses.items())[:-1]), log.cameras)
    found = refine_flight(shifted, [tracks], covisible_pairs(log), control=control)
    refined = {name: frame.placed for name, frame in found.frames.items()}
    warnings = check_gcps(control, shifted, found, "")[1]
    far = find_contradictions(measure_shift(log, refined, ""), Datums(frozenset({Cause.DATUM})))
    warnings += [describe_contradictions([one]) for one in far]
    return np.array([refined[name].centre - pose.centre for name, pose in truth.items()]), warnings


@pytest.mark.slow
@pytest.mark.parametrize("up_m", [-90.0, 90.0, -1500.0])
def test_a_height_offset_changes_nothing(up_m: float) -> None:
    errors_m, warnings = adjust((0.0, 0.0, up_m))
    assert np.abs(errors_m).max() < 0.15
    assert errors_m == pytest.approx(adjust((0.0, 0.0, 0.0))[0], abs=0.005)
    assert not warnings


@pytest.mark.slow
def test_a_level_offset_of_rtk_is_removed_and_reported() -> None:
    errors_m, (warning,) = adjust((4.7, -2.0, 50.0), RTK)
    assert np.abs(errors_m).max() < 0.1
    assert "all is -4." in warning


@pytest.mark.slow
def test_rtk_keeps_the_shape_far_from_the_control_points() -> None:
    errors_m, _ = adjust((4.7, -2.0, 90.0), RTK, frames=40)
    assert np.abs(errors_m[-5:].mean(axis=0) - errors_m[:5].mean(axis=0)).max() < 0.04


@pytest.mark.slow
def test_one_wrong_point_does_not_spoil_the_offset() -> None:
    def lift_first(points: list[GroundControlPoint]) -> list[GroundControlPoint]:
        return [replace(points[0], surveyed_m=PLACES_M[0] + (0.0, 0.0, 20.0)), *points[1:]]

    errors_m, (warning,) = adjust((0.0, 0.0, -90.0), spoil=lift_first)
    assert np.abs(errors_m).max() < 0.2
    assert "p0" in warning


@pytest.mark.slow
@pytest.mark.parametrize(
    ("spoil", "said"),
    [
        (lambda points: [replace(one, pixels=one.pixels[:, ::-1]) for one in points], "column and row are swapped"),
        (lambda points: [replace(one, pixels=points[i - 1].pixels) for i, one in enumerate(points)], "E-CONTROL-14"),
        (lambda points: [replace(one, surveyed_m=one.surveyed_m + 200.0) for one in points], "E-CONTROL-17"),
        (lambda points: [replace(points[0], frames=("f00",), pixels=points[0].pixels[:1])], "E-CONTROL-16"),
    ],
)
def test_wrong_lists_are_refused(spoil: Spoiling, said: str) -> None:
    with pytest.raises((InputError, MissingInformationError), match=said):
        adjust((0.0, 0.0, -90.0), spoil=spoil)


def test_a_lifted_pose_keeps_latitude_and_longitude() -> None:
    enu = pyproj.Transformer.from_pipeline(
        "+proj=pipeline +step +proj=cart +ellps=WGS84 +step +proj=topocentric +ellps=WGS84 +lat_0=46 +lon_0=9"
    )
    low, high = (np.array(enu.transform(9.01, 46.01, height)) for height in (50.0, 2050.0))
    lifted = shift_pose(CameraPose(np.eye(3), low), np.array([0.0, 0.0, 2000.0]))
    assert lifted.centre == pytest.approx(high, abs=0.002)


# --- runs ---


def test_all_problems_are_raised_together_before_the_long_work(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    def ingest(_: Any, context: Context) -> str:
        context.recorded_facts |= ingest_facts(VIRGINIA, "unknown")
        context.check_later_stages()
        pytest.fail("the long work has started")

    monkeypatch.setitem(STAGES, "ingest", replace(STAGES["ingest"], run=ingest))
    sections: dict[str, dict[str, Any]] = {
        "ingest": {"photos": str(tmp_path / "photos"), "crs": "EPSG:4326"},
        "fuse": {},
        "score": {"lidar": str(tmp_path / "absent.laz")},
    }
    configuration = resolve_configuration([("test", sections)], CONFIG_MODELS)
    with pytest.raises(EpiTransferError, match=r"(?s)E-CRS-03.*absent\.laz.*2 problems") as caught:
        run_stages(RunFolder(tmp_path / "run"), configuration, list(sections), jobs=1)
    assert caught.value.exit_code == 2
    assert str(pickle.loads(pickle.dumps(caught.value))) == str(caught.value)  # noqa: S301 - our own bytes


@pytest.mark.slow
def test_heights_are_as_logged_until_control_points_give_them_a_datum(
    small_flight: Path, small_run: Path, tmp_path: Path
) -> None:
    run = tmp_path / "run"

    def median_height(*settings: str, last: str = "fuse") -> float:
        words = [word for setting in settings for word in ("--set", setting)]
        done = epitransfer("run", "--photos", small_flight / "photos", "--out", run, "--jobs", 1, "--to", last, *words)
        assert done.returncode == 0, done.stderr
        return float(np.median(pq.read_table(run / "points", columns=["z"])["z"]))

    median_height("ingest.height_datum=unknown")
    assert "height as logged" in (run / "points.stac.json").read_text()
    export = ("export", run, "--to", tmp_path / "a.csv", "--crs", "EPSG:32618+5703")
    for command in (export, ("compare", run, small_run, "--out", tmp_path / "changes")):
        refused = epitransfer(*command)
        assert refused.returncode == 4
        assert "height as logged" in refused.stderr
        assert f"epitransfer run --out {run}" in refused.stderr

    control = f"refine.control_points={small_flight / 'gcp_list.txt'}"
    height_m = median_height("ingest.height_datum=unknown", control)
    assert PointDataset(run / "points").crs.name.endswith(AS_CONTROL)
    assert "refine.control_height_datum=navd88" in epitransfer(*export).stderr
    # Over 100 m lower in the log, and scored against LiDAR without a geoid.
    more = "refine.control_height_datum=navd88", f"score.lidar={small_flight / 'lidar'}"
    assert median_height("ingest.height_datum=takeoff", control, *more, last="score") == pytest.approx(
        height_m, abs=0.1
    )
    stages = json.loads((run / "manifest.json").read_text())["stages"]
    assert stages["refine"]["facts"]["control_shift_m"][2] > 100.0
    assert abs(stages["score"]["facts"]["heights"]["shift_m"]) < 0.15
    assert epitransfer(*export).returncode == 0


@pytest.mark.costly
def test_points_change_their_crs_without_the_record_of_ingest(small_run: Path, tmp_path: Path) -> None:
    run = copied(small_run, tmp_path / "run")
    manifest = json.loads((run / "manifest.json").read_text())
    del manifest["stages"]["ingest"]
    (run / "manifest.json").write_text(json.dumps(manifest))
    # NAD27: heights above NAVD 88 do not depend on the ellipsoid of the grid.
    done = epitransfer("export", run, "--to", tmp_path / "a.parquet", "--crs", "EPSG:26717+5703")
    assert done.returncode == 0, done.stderr
    before, after = (np.sort(pq.read_table(at, columns=["z"])["z"]) for at in (run / "points", tmp_path / "a.parquet"))
    assert after == pytest.approx(before, abs=1e-3)
