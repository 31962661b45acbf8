"""Photos without good positions, placed by control points or scaled by known lengths."""

from __future__ import annotations

import shutil
from dataclasses import replace
from functools import partial
from pathlib import Path

import numpy as np
import pyarrow.parquet as pq
import pycolmap
import pytest
from pyproj import Transformer
from scipy.spatial.transform import Rotation

from epitransfer.pipeline.core.facts import IngestFacts, PlacedBy, RunFacts, require
from epitransfer.pipeline.core.flight import numpy_columns
from epitransfer.pipeline.core.geometry.arrays import Floats
from epitransfer.pipeline.core.geometry.rotations import rotation_from_vector
from epitransfer.pipeline.example.flight import Trajectory
from epitransfer.pipeline.example.site import COMPOUND_CRS, grid_from_enu
from epitransfer.pipeline.products.exports.colmap_model import colmap_camera
from epitransfer.pipeline.quality.findings import Doubt
from epitransfer.pipeline.quality.verdict import judge_run
from epitransfer.stages.engine.run_folder import RunFolder
from tests.support.flights import BuildOnce, epitransfer
from tests.support.ingesting import Recorder, ingest
from tests.support.scenes.marked_survey import ROW, SITE, mark_points, write_gcp_list, write_loose_photos
from tests.support.scenes.survey_photos import SMALL

POINTS = mark_points()
TRUE_M = np.array([point.surveyed_m for point in POINTS])
GRID_M = grid_from_enu(SITE.frame, TRUE_M)
CHECKED = [*POINTS[:5], *(replace(point, name=f"CHK-{point.name}") for point in POINTS[5:])]
SITE_GRID = 'LOCAL_CS["Quarry",LOCAL_DATUM["Site",0],UNIT["metre",1],AXIS["Easting",EAST],AXIS["Northing",NORTH]]'
SITE_FROM_ENU, SITE_SHIFT_M = rotation_from_vector(np.array([0.0, 0.0, 1.0])), np.array([1000.0, 5000.0, 100.0])
# A pixel of the survey on the ground.
PIXEL_M = 0.25


@pytest.fixture(scope="session")
def bare(survey: tuple[Path, Trajectory], build_once: BuildOnce) -> Path:
    return build_once("bare_survey", partial(write_loose_photos, survey[0]))


@pytest.fixture(scope="session")
def noisy(survey: tuple[Path, Trajectory], build_once: BuildOnce) -> Path:
    return build_once("noisy_survey", partial(write_loose_photos, survey[0], noise_m=20.0))


def run(photos: Path, out: Path, *settings: str, last: str = "fuse", code: int = 0) -> tuple[RunFacts, str]:
    options = [word for setting in settings for word in ("--set", f"refine.{setting}")]
    options += ["--camera", str(lens)] if (lens := photos / "camera.yaml").exists() else []
    done = epitransfer("run", "--photos", photos, "--out", out, "--jobs", 1, "--to", last, *options)
    assert done.returncode == code, done.stderr
    return RunFolder(out).facts, done.stderr


def read_points(out: Path, *columns: str) -> Floats:
    files = sorted((out / "points").rglob("*.parquet"))
    return np.concatenate([numpy_columns(pq.ParquetFile(file).read(columns), columns) for file in files])


def measure_size(out: Path, truth: Trajectory) -> float:
    """The spread of the refined cameras over the true one."""
    centres = numpy_columns(pq.read_table(out / "poses.parquet"), ("east_m", "north_m", "up_m"))
    return float(np.linalg.norm(centres.std(axis=0)) / np.linalg.norm(truth.centre_in_enu_m.std(axis=0)))


def height_error_m(enu_m: Floats) -> float:
    """The usual distance of points from the true ground; the few on roofs and trees do not change it."""
    return float(np.median(np.abs(enu_m[:, 2] - SITE.terrain.height(enu_m[:, 0], enu_m[:, 1]))))


def enu_from_grid(grid_m: Floats) -> Floats:
    """Over this site, the grid is an affine function of ENU."""
    slope = np.linalg.lstsq(GRID_M - GRID_M[0], TRUE_M - TRUE_M[0])[0]
    return np.asarray(TRUE_M[0] + (grid_m - GRID_M[0]) @ slope)


def write_lengths(path: Path, *lengths: tuple[int, int, float]) -> Path:
    """The marks of all points, and the lengths between some, each times a factor."""
    rows = [
        f"{one.name} {at}.JPG {u:.2f} {v:.2f}"
        for one in POINTS
        for at, (u, v) in zip(one.frames, one.pixels, strict=True)
    ]
    rows += [f"P{a} P{b} {factor * np.linalg.norm(TRUE_M[a] - TRUE_M[b]):.3f}" for a, b, factor in lengths]
    path.write_text("\n".join(rows), encoding="utf-8")
    return path


@pytest.mark.slow
def test_control_points_place_a_finished_run_and_can_be_taken_back(bare: Path, tmp_path: Path) -> None:
    out, listed = tmp_path / "run", write_gcp_list(tmp_path / "gcp_list.txt", COMPOUND_CRS, CHECKED, GRID_M)
    facts, said = run(bare, out)
    assert not facts.ingest.has_unit
    assert all(text in said for text in ("local frame without a unit", "levelled by the cameras", "no GPS position"))
    without = (out / "poses.parquet").read_bytes()

    done = epitransfer("refine", out, "--jobs", 1, "--set", f"refine.control_points={listed}")
    assert done.returncode == 0, done.stderr
    assert "the earlier stages run again: ingest, pair, match" in done.stderr
    assert epitransfer("run", "--out", out, "--jobs", 1).stderr.count("up to date") == 4
    facts = RunFolder(out).facts
    checkpoints, control = require(facts.refine.checkpoints), require(facts.refine.control_points)
    assert (checkpoints.n, control.points, [*control.noise_m]) == (4, 5, [])
    assert max(checkpoints.rmse_h_m, checkpoints.rmse_v_m) < 0.5 * PIXEL_M
    assert height_error_m(enu_from_grid(read_points(out, "x", "y", "z"))) < PIXEL_M
    assert "NAVD88" in require(facts.fuse.crs)

    back = epitransfer("run", "--out", out, "--jobs", 1, "--to", "refine", "--set", "refine.control_points=none")
    assert back.returncode == 0, back.stderr
    assert (out / "poses.parquet").read_bytes() == without


@pytest.mark.slow
@pytest.mark.parametrize("crs", ["EPSG:4979", "EPSG:4978", "EPSG:2284+6360", "EPSG:2284"])
def test_degrees_feet_and_geocentric_lists_place_the_cameras(
    bare: Path, survey: tuple[Path, Trajectory], tmp_path: Path, crs: str
) -> None:
    latitude, longitude, height_m = SITE.frame.geodetic_from_enu(TRUE_M)
    is_feet = "2284" in crs
    x, y, z = Transformer.from_crs(4979, 2284 if is_feet else crs, always_xy=True).transform(
        longitude, latitude, height_m
    )
    listed = write_gcp_list(tmp_path / "list.txt", crs, POINTS, np.column_stack([x, y, z * (3937 / 1200) ** is_feet]))
    run(bare, tmp_path / "run", f"control_points={listed}", last="ingest")
    places = numpy_columns(
        pq.read_table(tmp_path / "run/frames.parquet"), ("latitude_deg", "longitude_deg", "height_m")
    )
    assert np.abs(SITE.frame.enu_from_geodetic(*places.T) - survey[1].centre_in_enu_m).max() < 1.0


@pytest.mark.costly
def test_a_flight_with_a_log_is_not_ingested_again_and_a_wrong_length_does_not_change_it(
    survey: tuple[Path, Trajectory], tmp_path: Path
) -> None:
    out, lengths = tmp_path / "run", write_lengths(tmp_path / "lengths.txt", (0, 2, 1.0), (1, 3, 1.3))
    run(survey[0], out, last="refine")
    facts, said = run(survey[0], out, f"distances={lengths}", last="refine")
    assert said.count("up to date") == 3
    assert measure_size(out, survey[1]) == pytest.approx(1.0, abs=0.002)
    assert [one.is_off for one in require(facts.refine.distances).lengths] == [False, True]
    assert "do not fit the map: P1 to P3" in said


@pytest.mark.slow
def test_lengths_overrule_noisy_positions(noisy: Path, survey: tuple[Path, Trajectory], tmp_path: Path) -> None:
    out, lengths = tmp_path / "run", write_lengths(tmp_path / "lengths.txt", (0, 2, 1.0), (1, 3, 1.0))
    facts, _ = run(noisy, out, f"distances={lengths}")
    assert require(facts.ingest.placement).by is PlacedBy.POSITIONS
    assert abs(measure_size(out, survey[1]) - 1.0) < 2.0 * require(require(facts.refine.distances).scale_sigma) < 0.01


@pytest.mark.slow
def test_lengths_that_contradict_the_positions_win_once_these_are_left_out(
    survey: tuple[Path, Trajectory], tmp_path: Path
) -> None:
    out, lengths = tmp_path / "run", write_lengths(tmp_path / "lengths.txt", (0, 2, 1.5), (1, 3, 1.5))
    facts, said = run(survey[0], out, f"distances={lengths}")
    assert measure_size(out, survey[1]) == pytest.approx(1.0, abs=0.002)
    assert Doubt.LENGTHS in str(judge_run(facts))
    assert "--set ingest.use_positions=false" in said
    done = epitransfer("run", "--out", out, "--jobs", 1, "--to", "fuse", "--set", "ingest.use_positions=false")
    assert "the logged positions are not used" in done.stderr
    assert measure_size(out, survey[1]) == pytest.approx(1.5, rel=0.005)


@pytest.mark.slow
def test_known_lengths_give_metres(bare: Path, survey: tuple[Path, Trajectory], tmp_path: Path) -> None:
    out, lengths = tmp_path / "run", write_lengths(tmp_path / "lengths.txt", (0, 2, 1.0), (1, 3, 1.0))
    facts, _ = run(bare, out, f"distances={lengths}")
    assert (facts.ingest.world, require(facts.ingest.placement).by) == ("local", PlacedBy.DISTANCES)
    fit = require(facts.refine.distances)
    assert max(abs(one.error_m) for one in fit.lengths) < 0.2 * PIXEL_M
    assert abs(measure_size(out, survey[1]) - 1.0) < 2.0 * require(fit.scale_sigma) < 0.01

    # A length in the workflow, with its marks in a list without coordinates; and its sigma reaches the points.
    sigma_m, known_m = np.median(read_points(out, "sigma_z_m")), np.linalg.norm(TRUE_M[0] - TRUE_M[2])
    marks = write_gcp_list(tmp_path / "gcp_list.txt", "EPSG:32617", POINTS, 0.0 * GRID_M)
    facts, said = run(bare, out, f"control_points={marks}", f'distances=[["P0", "P2", {known_m}, {0.05 * known_m}]]')
    assert require(facts.refine.distances).scale_sigma == pytest.approx(0.05, abs=0.001)
    assert np.median(read_points(out, "sigma_z_m")) == pytest.approx(np.hypot(sigma_m, 0.05 * 80.0), rel=0.2)
    assert "nothing checks it" in said
    facts, _ = run(bare, out, f"control_points={marks}", f'distances=[["P0", "P2", {2.0 * known_m}]]', last="refine")
    assert abs(require(facts.refine.distances).lengths[0].error_m) < 0.01


@pytest.mark.costly
def test_rough_points_get_the_noise_that_they_show_and_do_not_bend_the_map(bare: Path, tmp_path: Path) -> None:
    errors_m = np.random.default_rng(4).normal(0.0, 2.0, GRID_M.shape)
    listed = write_gcp_list(tmp_path / "gcp_list.txt", COMPOUND_CRS, POINTS, GRID_M + errors_m)
    facts, said = run(bare, tmp_path / "run", f"control_points={listed}")
    assert "the noise that they show" in said
    assert Doubt.CONTROL_POINTS in {one.doubt for one in require(judge_run(facts)).reasons}
    assert require(facts.refine.control_points).noise_m == pytest.approx([2.0, 2.0], rel=0.4)
    assert require(facts.refine.median_epipolar_residual_after_px) < 0.1
    values = read_points(tmp_path / "run", "x", "y", "z", "sigma_z_m")
    # The map is the true ground, moved as a whole by the similarity that the errors of the points suggest.
    enu_m, middle_m, rough_m = enu_from_grid(values[:, :3]), TRUE_M.mean(axis=0), enu_from_grid(GRID_M + errors_m)
    true_m, centred_m = TRUE_M - middle_m, rough_m - rough_m.mean(axis=0)
    rotation = Rotation.align_vectors(centred_m, true_m)[0].as_matrix()
    scale = np.sum(true_m @ rotation.T * centred_m) / np.sum(true_m**2)
    assert height_error_m(middle_m + (enu_m - rough_m.mean(axis=0)) @ rotation / scale) < PIXEL_M
    # Its heights are as uncertain as a plane through these points.
    of_points, of_map = (np.column_stack([some[:, :2], np.ones(len(some))]) for some in (TRUE_M, enu_m))
    plane_m = 2.0 * np.sqrt(np.sum(of_map @ np.linalg.inv(of_points.T @ of_points) * of_map, axis=1))
    assert np.median(values[:, 3] / plane_m) == pytest.approx(1.0, abs=0.35)


@pytest.mark.slow
def test_points_in_a_row_leave_the_tilt_to_the_cameras_and_say_so(bare: Path, tmp_path: Path) -> None:
    points = mark_points(ROW[::2])
    grid_m = grid_from_enu(SITE.frame, np.array([point.surveyed_m for point in points]))
    listed = write_gcp_list(tmp_path / "gcp_list.txt", COMPOUND_CRS, points, grid_m)
    facts, said = run(bare, tmp_path / "run", f"control_points={listed}")
    assert facts.refine.settled
    assert "across it the map is levelled by the cameras" in said
    assert Doubt.FEW_CONTROL_POINTS in {one.doubt for one in require(judge_run(facts)).reasons}
    values = read_points(tmp_path / "run", "x", "y", "z", "sigma_z_m")
    assert height_error_m(enu_from_grid(values[:, :3])) < 2.0 * np.median(values[:, 3]) < 5.0


@pytest.mark.costly
@pytest.mark.parametrize("photos", ["bare", "noisy"])
def test_a_site_grid_gives_its_coordinates(photos: str, tmp_path: Path, request: pytest.FixtureRequest) -> None:
    listed = write_gcp_list(tmp_path / "gcp_list.txt", SITE_GRID, CHECKED, TRUE_M @ SITE_FROM_ENU.T + SITE_SHIFT_M)
    facts, _ = run(request.getfixturevalue(photos), tmp_path / "run", f"control_points={listed}", last="report")
    assert (facts.ingest.origin is None) is (photos == "bare")
    assert require(facts.refine.checkpoints).rmse_h_m < 0.5 * PIXEL_M
    assert height_error_m((read_points(tmp_path / "run", "x", "y", "z") - SITE_SHIFT_M) @ SITE_FROM_ENU) < PIXEL_M


@pytest.mark.slow
def test_a_site_grid_in_feet_may_have_heights_in_metres(bare: Path, tmp_path: Path) -> None:
    site_m = TRUE_M @ SITE_FROM_ENU.T + SITE_SHIFT_M
    crs = SITE_GRID.replace('UNIT["metre",1]', 'UNIT["foot",0.3048]')
    listed = write_gcp_list(tmp_path / "gcp_list.txt", crs, POINTS, site_m / (0.3048, 0.3048, 1.0))
    _, said = run(bare, tmp_path / "run", f"control_points={listed}", "control_height_datum=EPSG:5703")
    assert "converted to metres" in said
    assert height_error_m((read_points(tmp_path / "run", "x", "y", "z") - SITE_SHIFT_M) @ SITE_FROM_ENU) < PIXEL_M


@pytest.mark.slow
def test_control_points_overrule_noisy_positions_within_their_noise(noisy: Path, tmp_path: Path) -> None:
    out, listed = tmp_path / "run", write_gcp_list(tmp_path / "gcp_list.txt", COMPOUND_CRS, CHECKED, GRID_M)
    facts, said = run(noisy, out, last="ingest")
    assert require(facts.ingest.placement).by is PlacedBy.POSITIONS
    assert "too noisy to serve as priors" in said
    facts, _ = run(noisy, out, f"control_points={listed}")
    assert not require(facts.refine.control_points).contradicts_log
    assert require(facts.refine.checkpoints).rmse_v_m < 0.5 * PIXEL_M
    assert height_error_m(enu_from_grid(read_points(out, "x", "y", "z"))) < PIXEL_M

    write_gcp_list(listed, COMPOUND_CRS, CHECKED, GRID_M + np.array([400.0, 0.0, 0.0]))
    assert "E-CONTROL-17" in run(noisy, out, f"control_points={listed}", code=3)[1]
    write_gcp_list(listed, COMPOUND_CRS, POINTS[4:5], GRID_M[4:5])
    facts, _ = run(noisy, out, f"control_points={listed}", last="refine")
    assert (require(facts.ingest.placement).by, require(facts.refine.control_points).points) == (PlacedBy.POSITIONS, 1)


@pytest.mark.slow
def test_what_cannot_place_the_photos_is_refused_with_a_hint_that_works(bare: Path, tmp_path: Path) -> None:
    out, listed = tmp_path / "run", write_gcp_list(tmp_path / "list.txt", COMPOUND_CRS, CHECKED[5:], GRID_M[5:])
    shutil.copy(listed, tile := tmp_path / "tile.laz")
    for key, path, code in (("control_points", listed, "E-CONTROL-21"), ("reference", tile, "E-REFERENCE-05")):
        _, said = run(bare, out, f"{key}={path}", code=4)
        assert code in said
        assert f"--set refine.{key}=none" in said
        assert epitransfer("run", "--out", out, "--to", "ingest", "--set", f"refine.{key}=none").returncode == 0


def write_model(folder: Path, photos: Path, truth: Trajectory, scale: float) -> Path:
    """The true lens and poses as a COLMAP model of this scale."""
    model = pycolmap.Reconstruction()
    kind, parameters = colmap_camera(SMALL)
    lens = pycolmap.Camera(model=kind, width=SMALL.width, height=SMALL.height, params=parameters, camera_id=1)
    model.add_camera_with_trivial_rig(lens)
    for k, photo in enumerate(sorted(photos.glob("*.JPG"))):
        cam_from_world = truth.rotation_enu_from_cam[k].T
        shift = -scale * cam_from_world @ truth.centre_in_enu_m[k]
        pose = pycolmap.Rigid3d(pycolmap.Rotation3d(cam_from_world), shift)
        model.add_image_with_trivial_frame(pycolmap.Image(name=photo.name, camera_id=1, image_id=k + 1), pose)
    model.write_binary(str(folder))
    return folder


def measure_frames(found: Recorder, truth: Trajectory) -> float:
    """The spread of the frames over the true one."""
    centres = numpy_columns(found.tables["frames"], ("east_m", "north_m", "up_m"))
    return float(np.linalg.norm(centres.std(axis=0)) / np.linalg.norm(truth.centre_in_enu_m.std(axis=0)))


@pytest.mark.costly
def test_tags_place_a_colmap_model_and_it_gives_the_lens(survey: tuple[Path, Trajectory], tmp_path: Path) -> None:
    photos, truth = survey
    found = ingest(photos, logs=str(write_model(tmp_path, photos, truth, 0.27)))
    assert found.known["origin"]["latitude_deg"] == pytest.approx(SITE.frame.latitude_deg, abs=0.01)
    assert measure_frames(found, truth) == pytest.approx(1.0, abs=0.01)
    (camera,) = found.rows("cameras")
    assert (camera["source"], camera["fx"]) == ("COLMAP model 1", SMALL.fx)
    (warning,) = [text for text in found.warnings if str(tmp_path) in text]
    assert "its poses are not used. The photos get its lens" in warning


@pytest.mark.costly
def test_a_colmap_model_alone_has_no_unit_until_it_states_one(
    bare: Path, survey: tuple[Path, Trajectory], tmp_path: Path
) -> None:
    truth = survey[1]
    model = write_model(tmp_path, bare, truth, 1.0)
    found = ingest(bare, logs=str(model))
    assert not IngestFacts.of(found.known).has_unit
    (hint,) = [text for text in found.warnings if "georeference.json" in text]
    (model / "georeference.json").write_text(hint[hint.index("{") : hint.index("}") + 1])
    found = ingest(bare, logs=str(model))
    assert IngestFacts.of(found.known).has_unit
    assert measure_frames(found, truth) == pytest.approx(1.0, abs=1e-6)
