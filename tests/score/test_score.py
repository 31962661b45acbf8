"""The stage score: from depths and tiles to metrics.json, on a scene whose scores are known beforehand."""

from __future__ import annotations

from collections.abc import Callable
from pathlib import Path
from typing import Any

import cv2
import laspy
import numpy as np
import pyarrow.parquet as pq
import pyproj
import pytest
from laspy.vlrs.known import WktCoordinateSystemVlr

from epitransfer.pipeline.core.errors import EmptyResultError, EpiTransferError, InputError
from epitransfer.pipeline.core.geodesy.crs import CrsTransform
from epitransfer.pipeline.core.geodesy.enu import EnuFrame
from epitransfer.pipeline.score.settings import ScoreConfig
from epitransfer.schemas import PAIRS, PIXELS, POSES
from epitransfer.stages.engine.registry import STAGES
from tests.support.scenes.score_scenes import (
    CAMERA,
    FRAMES_AT,
    HEIGHT_M,
    ORIGIN,
    UNDULATION_M,
    make_context,
    rotation,
    scores,
)


def write_lidar(path: Path, crs: str = "EPSG:32617+5703", centre: tuple[float, float] = (0.0, 60.0)) -> Path:
    """Flat ground at up 0, 6 returns per square metre."""
    rng = np.random.default_rng(0)
    e, n = np.meshgrid(np.arange(-60.0, 60.0, 0.4) + centre[0], np.arange(-60.0, 60.0, 0.4) + centre[1])
    enu = np.column_stack([e.ravel(), n.ravel(), np.zeros(e.size)])
    enu[:, :2] += rng.uniform(0.0, 0.4, (e.size, 2))
    heights = pyproj.CRS(crs if "+" in crs else f"{crs}+5703")
    xyz = CrsTransform(heights, EnuFrame(**ORIGIN), "ellipsoidal", UNDULATION_M).crs_from_enu(enu)
    header = laspy.LasHeader(point_format=6, version="1.4")
    header.vlrs.append(WktCoordinateSystemVlr(pyproj.CRS(crs).to_wkt("WKT1_GDAL")))
    header.global_encoding.wkt = True
    header.scales, header.offsets = np.full(3, 0.001), np.floor(xyz.min(axis=0))
    las = laspy.LasData(header)
    las.x, las.y, las.z = xyz.T
    las.write(path)
    return path


def config(lidar: Path, **values: Any) -> ScoreConfig:
    return ScoreConfig(lidar=str(lidar), **values)


@pytest.mark.slow
def test_known_depths_get_known_scores(tmp_path: Path) -> None:
    context = make_context(tmp_path)
    line = STAGES["score"].run(config(write_lidar(tmp_path / "a.laz")), context)
    metrics = scores(context)
    dlt, epi = metrics["methods"]["dlt"], metrics["methods"]["epitransfer"]
    # 3 mm of quantisation and the plane fit are all that is between these and 0.2 and 0.1.
    assert dlt["all"]["abs_rel"] == pytest.approx(0.2, abs=2e-4)
    assert epi["all"]["abs_rel"] == pytest.approx(0.1, abs=2e-4)
    assert epi["all"]["rmse_log"] == pytest.approx(np.log(1.1), abs=2e-4)
    assert (dlt["all"]["delta1"], epi["all"]["delta1"]) == (1.0, 1.0)
    assert dlt["kept_share"] == 1.0
    assert 0.72 < epi["kept_share"] < 0.78
    assert dlt["common"]["n"] == epi["common"]["n"] == epi["all"]["n"] < dlt["all"]["n"]
    assert 800 < dlt["all"]["n"] <= 1200
    # 0.1 g of error against 0.088 g of sigma.
    calibration = metrics["calibration"]
    assert (calibration["method"], calibration["n"]) == ("epitransfer", epi["all"]["n"])
    assert (calibration["within_1_sigma"], calibration["within_2_sigma"]) == (0.0, 1.0)
    assert calibration.pop("without_reference")["within_2_sigma"] == 1.0
    # Here the poses have no error.
    assert calibration.pop("without_pose") | {"method": "epitransfer"} == calibration
    fullest = max(calibration["by_sigma"], key=lambda one: one["n"])
    assert (fullest["predicted"], fullest["observed"]) == pytest.approx((0.08, 0.1 / 1.1), rel=0.01)
    # Parallax is 3 degrees everywhere, and the ground at most 100 m away.
    assert [one["from"] for one in epi["by_parallax"] if one["all"]["n"]] == [2.0]
    assert sum(one["all"]["n"] for one in epi["by_range"]) == epi["all"]["n"]
    assert metrics["map"]["rmse_z_m"] == pytest.approx(0.1 * HEIGHT_M, abs=0.01)
    assert 1.0 < metrics["map"]["rmse_h_m"] < 6.0
    assert [row["frame_id"] for row in epi["per_frame"]] == list(FRAMES_AT)
    assert sum(row["all"]["n"] for row in epi["per_frame"]) == epi["all"]["n"]
    assert line.startswith("AbsRel epitransfer 0.1000 (")
    assert ", dlt 0.2000 (" in line
    assert context.items == (3, 0)
    assert context.recorded["lidar_tiles"] == {"given": 1, "used": 1}


def test_a_stated_error_of_the_returns_is_part_of_the_comparison(tmp_path: Path) -> None:
    context = make_context(tmp_path)
    STAGES["score"].run(config(write_lidar(tmp_path / "a.laz"), lidar_sigma_m=0.06 * HEIGHT_M), context)
    metrics = scores(context)
    # Over flat ground, 6 % of the height is 6 % of every depth. With 8.8 % of sigma, that covers the error of 10 %.
    assert metrics["truth"]["error"]["median_share"]["total"] == pytest.approx(0.06, rel=0.01)
    assert metrics["calibration"]["within_1_sigma"] == 1.0
    assert metrics["calibration"]["without_reference"]["within_1_sigma"] == 0.0


@pytest.mark.parametrize(("units", "gross"), [(256.0, 0.0), (1000.0, 1.0)])
def test_sparse_depth_images_are_scored_and_wrong_units_named(tmp_path: Path, units: float, gross: float) -> None:
    context = make_context(tmp_path)
    context.tables["pairs"] = PAIRS.from_rows([])
    v, u = np.mgrid[0 : CAMERA.height : 6, 0 : CAMERA.width : 2].reshape(2, -1)
    image = np.zeros((CAMERA.height, CAMERA.width), np.uint16)
    image[v, u] = np.rint(256.0 * HEIGHT_M / -(CAMERA.rays(np.column_stack([u, v]).astype(float)) @ rotation()[2]))
    for name in FRAMES_AT:
        cv2.imwrite(str(tmp_path / f"{name}.png"), image)
    STAGES["score"].run(ScoreConfig(depth_images=str(tmp_path / "*.png"), depth_units_per_m=units), context)
    found = scores(context)["methods"]["epitransfer"]
    assert found["all"]["abs_rel"] == pytest.approx(1.1 * units / 256.0 - 1.0, abs=1e-3)
    assert found["gross_share"]["all"] == gross
    assert sum("score.depth_units_per_m" in text for text in context.warnings) == gross


def test_a_photo_with_its_own_scan_does_not_see_what_moved_in_the_others(tmp_path: Path) -> None:
    context = make_context(tmp_path)
    context.ingest = {"world": "local"}
    for name in FRAMES_AT:
        las = laspy.LasData(laspy.LasHeader(point_format=0))
        las.x, las.y = np.mgrid[-40:40:0.5, 0:80:0.5].reshape(2, -1)
        # Something covers the ground during one scan only.
        las.z = np.full(len(las.x), 0.5 * HEIGHT_M * (name == "f1"))
        las.write(tmp_path / f"{name}.las")
    STAGES["score"].run(config(tmp_path / "*.las"), context)
    frames = scores(context)["methods"]["epitransfer"]["per_frame"]
    assert [frame["all"]["abs_rel"] for frame in frames] == pytest.approx([0.1, 1.2, 0.1], abs=1e-3)
    assert not context.warnings
    STAGES["score"].run(config(tmp_path / "f1.las"), context)
    assert "one scan per photo" in context.warnings[0]


@pytest.mark.slow
def test_pixels_hold_what_the_metrics_say(tmp_path: Path) -> None:
    context = make_context(tmp_path)
    STAGES["score"].run(config(write_lidar(tmp_path / "a.laz")), context)
    file = tmp_path / "out" / "scores" / "pixels.parquet"
    PIXELS.check_schema(pq.read_schema(file))
    pixels = pq.read_table(file).to_pandas()
    metrics = scores(context)
    for method, rows in pixels.groupby("method"):
        kept = rows[rows["kept"]]
        expected = ((kept["depth_m"] - kept["reference_m"]).abs() / kept["reference_m"]).mean()
        found = metrics["methods"][method]
        assert (found["all"]["n"], found["all"]["abs_rel"]) == (len(kept), pytest.approx(expected, rel=1e-10))
        assert found["kept_share"] == pytest.approx(len(kept) / len(rows), rel=1e-10)
    by_pixel = pixels.groupby(["pair_id", "u", "v"])["kept"]
    assert by_pixel.all().sum() == metrics["methods"]["dlt"]["common"]["n"]
    assert by_pixel.size().eq(2).all()


def test_range_is_measured_from_the_camera(tmp_path: Path) -> None:
    lidar = write_lidar(tmp_path / "a.laz")
    context = make_context(tmp_path)
    STAGES["score"].run(config(lidar, max_range_m=45.0), context)
    pixels = pq.read_table(tmp_path / "out" / "scores" / "pixels.parquet").to_pandas()
    distance = pixels["reference_m"] * np.linalg.norm(CAMERA.rays(pixels[["u", "v"]].to_numpy()), axis=1)
    assert 43.0 < distance.max() <= 45.0
    assert len(pixels) > 100


@pytest.mark.slow
@pytest.mark.parametrize("datum", ["takeoff", "unknown"])
def test_heights_of_no_datum_take_their_zero_from_the_ground(tmp_path: Path, datum: str) -> None:
    context = make_context(tmp_path, datum=datum)
    STAGES["score"].run(config(write_lidar(tmp_path / "a.laz")), context)
    # Depths that are a tenth too long put the ground so much lower.
    assert scores(context)["height_zero_m"] == pytest.approx(0.1 * HEIGHT_M - UNDULATION_M, abs=0.01)
    assert scores(context)["methods"]["epitransfer"]["all"]["abs_rel"] < 2e-4


def test_a_tile_elsewhere_is_told_with_both_boxes(tmp_path: Path) -> None:
    lidar = write_lidar(tmp_path / "a.laz", centre=(5000.0, 0.0))
    with pytest.raises(
        EmptyResultError, match=r"E-SCORE-03(.|\n)*LiDAR latitude 37(.|\n)*map: latitude 37\.(49|50)"
    ) as error:
        STAGES["score"].run(config(lidar), make_context(tmp_path))
    assert error.value.exit_code == 5


@pytest.mark.costly
def test_a_wrong_geoid_is_found_and_left_out_of_the_scores(tmp_path: Path) -> None:
    context = make_context(tmp_path)
    context.settings["ingest.geoid"] = UNDULATION_M + 200.0
    STAGES["score"].run(config(write_lidar(tmp_path / "a.laz")), context)
    assert scores(context)["truth"]["height_removed_m"] == pytest.approx(-200.0 - 0.1 * HEIGHT_M, abs=0.01)
    assert "height datum" in context.recorded["height_gap_cause"]


@pytest.mark.slow
@pytest.mark.parametrize(
    ("break_it", "kind", "code"),
    [
        (lambda path: path.write_bytes(path.read_bytes()[:-3000]), InputError, "E-LIDAR-02"),
        (lambda path: path.write_bytes(b""), InputError, "E-LIDAR-02"),
        (lambda path: path.unlink(), InputError, "E-LIDAR-01"),
    ],
)
def test_bad_tiles_end_with_their_path_and_exit_code(
    tmp_path: Path, break_it: Callable[[Path], object], kind: type[EpiTransferError], code: str
) -> None:
    path = write_lidar(tmp_path / "bad.laz")
    break_it(path)
    with pytest.raises(kind, match=rf"{code}(.|\n)*bad\.laz"):
        STAGES["score"].run(config(path), make_context(tmp_path))


@pytest.mark.slow
def test_a_stated_height_datum_makes_up_for_a_flat_crs(tmp_path: Path) -> None:
    flat = write_lidar(tmp_path / "flat.laz", "EPSG:32617")
    context = make_context(tmp_path)
    STAGES["score"].run(config(flat, lidar_height_datum="navd88"), context)
    assert scores(context)["methods"]["dlt"]["all"]["abs_rel"] == pytest.approx(0.2, abs=2e-4)
    assert any("navd88" in note for note in context.recorded["lidar_heights"])


@pytest.mark.slow
@pytest.mark.parametrize(("own", "stated"), [(None, "EPSG:32617+5703"), ("EPSG:32618+5703", "EPSG:32617+5703")])
def test_a_stated_crs_beats_the_header_with_a_warning(tmp_path: Path, own: str | None, stated: str) -> None:
    context = make_context(tmp_path)
    las = laspy.read(write_lidar(tmp_path / "a.laz"))
    las.header.vlrs[0].string = pyproj.CRS(own).to_wkt() if own else ""
    las.write(tmp_path / "a.laz")
    STAGES["score"].run(config(tmp_path / "a.laz", lidar_crs=stated), context)
    assert scores(context)["methods"]["dlt"]["all"]["abs_rel"] == pytest.approx(0.2, abs=2e-4)
    assert any("overrules the header" in text for text in context.warnings) is (own is not None)


@pytest.mark.slow
def test_half_a_flight_without_lidar_is_told(tmp_path: Path) -> None:
    lidar = write_lidar(tmp_path / "a.laz")
    context = make_context(tmp_path)
    poses = context.tables["poses"].to_pylist()
    poses[2]["east_m"] = 3000.0
    context.tables["poses"] = POSES.from_rows(poses)
    STAGES["score"].run(config(lidar), context)
    assert context.recorded["frames_that_see_no_truth"] == ["f2"]
    assert "1 of 3 frames" in context.warnings[0]
    last = scores(context)["methods"]["dlt"]["per_frame"][2]
    assert (last["n_scored"], last["kept_share"], last["all"]["abs_rel"]) == (0, None, None)
