"""The error that all depths share drops none, and each refusal has a remedy that works."""

import json
import re
from dataclasses import replace

import numpy as np
import pandas as pd
import pytest
from PIL.ExifTags import Base

from epitransfer.pipeline.core.geometry.cameras import LENS_PARAMETERS, adjust_camera
from epitransfer.pipeline.core.geometry.matches import MatchRays, SeenLens, lens_effects
from epitransfer.pipeline.core.geometry.poses import relative_pose_with_covariance
from epitransfer.pipeline.core.geometry.transfer import VirtualView
from epitransfer.pipeline.depth.estimation import TOO_UNCERTAIN, DepthLimits, estimate_depths
from epitransfer.pipeline.depth.refusals import UsualDepth, explain_no_depths
from epitransfer.pipeline.depth.shared_errors import CommonScale, follow_lens_errors
from epitransfer.pipeline.example.site import UNDULATION_M
from tests.support.files.tag_damages import EditedPhoto, remove_focal_length
from tests.support.flights import SMALL, copied, epitransfer
from tests.support.scenes.refinement_scenes import CAMERA, placement, seen_in
from tests.support.scenes.survey_photos import write_survey
from tests.support.truth.flight_truth import facts
from tests.support.truth.map_difference import pair_points

REF, SRC = placement((0.0, -90.0, 0.0), (0.0, 0.0, 50.0)), placement((0.0, -90.0, 0.0), (9.0, 2.0, 50.0))
LIMITS = DepthLimits(0.25, np.inf)
HEIGHTS = "--set=ingest.height_datum=navd88", f"--set=ingest.geoid={UNDULATION_M}"


def pair(errors, by_lens, camera=CAMERA, src=SRC, noise_px=0.1):
    """Rays and pose of 50 matches. `errors` (10, 6) change the lens, and `by_lens` (6, 6) the pose."""
    points = np.random.default_rng(0).uniform((-10.0, -10.0, 0.0), (15.0, 10.0, 15.0), (50, 3))
    pixels, lens = [seen_in(at, points)[0] for at in (REF, SRC)], SeenLens(camera, errors, np.zeros(3))
    rays = MatchRays.from_pixels(*pixels, camera, camera, np.outer(np.ones(50) * noise_px**2, (1.0, 0.0, 1.0)))
    pose = relative_pose_with_covariance(REF, src, by_lens @ by_lens.T + 1e-14 * np.eye(6))
    return replace(rays, lens=lens_effects(lens, lens, *pixels, REF.rotation.T)), replace(pose, by_lens=by_lens)


def depths(rays, pose, limits=LIMITS):
    return estimate_depths("epitransfer", VirtualView.ADAPTIVE, 1.0, rays, pose, limits)


def test_the_effect_of_a_lens_error_is_that_of_changing_lens_and_pose():
    rng, errors, by_lens = np.random.default_rng(1), np.zeros((len(LENS_PARAMETERS), 6)), np.zeros((6, 6))
    errors[:5, 0], by_lens[:, 0] = (1e-4, 1e-4, 0.1, 0.1, 1e-4), rng.normal(0.0, (1e-5,) * 3 + (1e-3,) * 3)
    rays, pose = pair(errors, by_lens)
    moved = SRC.perturb((by_lens[:, 0].reshape(2, 3) @ REF.rotation.T).ravel())
    changed = depths(*pair(errors, by_lens, adjust_camera(CAMERA, errors[:, 0]), moved)).depths
    found = depths(rays, pose).depths
    change_m = changed.depth_m - found.depth_m
    assert np.std(follow_lens_errors(found, rays, pose)[:, 0] - change_m) < 0.01 * np.std(change_m)


def test_a_shared_error_stays_in_the_sigmas_and_only_bad_matches_are_dropped():
    errors, noise_px = np.zeros((len(LENS_PARAMETERS), 6)), np.repeat([0.1, 90.0], 25)
    errors[0, 0] = 0.4
    rays, pose = pair(errors, np.zeros((6, 6)), noise_px=noise_px)
    pose = replace(pose, covariance=np.outer(*[np.append(np.zeros(3), 0.3 * pose.centre)] * 2) + 1e-14 * np.eye(6))
    whole = depths(rays, pose)
    assert not whole.kept.any()
    common = CommonScale.from_pairs(
        [follow_lens_errors(whole.depths, rays, pose) / whole.depths.depth_m[:, None]], [pose]
    )
    assert common.sigma == pytest.approx(np.hypot(0.4, 0.3), rel=0.03)
    found = depths(rays, pose, replace(LIMITS, common=common))
    assert found.kept.tolist() == (noise_px < 1.0).tolist()
    assert np.array_equal(found.depths.variance_m2, whole.depths.variance_m2)


@pytest.mark.parametrize(
    ("usual", "is_adjusted", "part", "remedy"),
    [
        (UsualDepth(50.0, 0.6, 0.1, 0.1), True, "the matches", "pair.baseline_m"),
        (UsualDepth(50.0, 0.1, 0.6, 0.1), False, "the poses", "refine.mode=flight"),
        (UsualDepth(50.0, 0.1, 0.1, 0.6), True, "the lens", "ingest.camera"),
    ],
)
def test_a_refusal_names_the_largest_part(usual, is_adjusted, part, remedy):
    error = explain_no_depths({TOO_UNCERTAIN: 10}, usual, LIMITS, is_adjusted=is_adjusted)
    assert f"that of {part}, usually 60 %" in str(error)
    assert remedy in error.hint
    assert "max_relative_sigma" not in error.hint


def run(folder, *words):
    return epitransfer("run", "--out", folder, "--to", "fuse", "--jobs", "1", *words)


@pytest.mark.slow
@pytest.mark.parametrize(
    ("settings", "found", "hints"),
    [
        (["depth.max_relative_sigma=1e-6"], "the largest part of the error", 1),
        (["refine.mode=none", "depth.max_relative_sigma=0.002"], "that of the poses", 2),
        (["depth.max_range_m=2"], "the scene is about", 1),
        (["depth.max_miss_sigmas=1e-12"], "miss each other", 1),
    ],
)
def test_each_hint_of_a_refusal_works(small_run, tmp_path, settings, found, hints):
    folder, words = copied(small_run, tmp_path / "run"), [f"--set={one}" for one in settings]
    refused = run(folder, *words)
    assert refused.returncode == 5
    assert found in refused.stderr
    remedies = re.findall(r"--set ([\w.]+=[a-z\d.+-]+)", refused.stderr)
    assert len(remedies) == hints
    for remedy in remedies:
        others = [word for word in words if remedy.partition("=")[0] not in word]
        assert run(folder, *others, f"--set={remedy}").returncode == 0, remedy


@pytest.mark.slow
@pytest.mark.parametrize("key", ["pair.baseline_m", "ingest.camera"])
def test_longer_baselines_and_a_camera_file_cure_the_parts_that_they_are_named_for(small_run, tmp_path, key):
    folder, file = copied(small_run, tmp_path / "run"), tmp_path / "lens.json"
    lens = {name: getattr(SMALL, name) for name in ("width", "height", "fx", "fy", "cx", "cy")}
    lens["dist_coeffs"] = SMALL.distortion
    file.write_text(json.dumps(lens))
    rough = tmp_path / "rough.json"
    rough.write_text(json.dumps(lens | {"sigma_focal": 0.1, "sigma_centre_px": 30, "sigma_distortion_px": 30}))
    poor, remedy = (rough, file) if key == "ingest.camera" else ("[3, 6]", "[3, 16]")
    cause = [f"--set={key}={poor}"]
    assert run(folder, *cause).returncode == 0
    kept = pd.read_parquet(folder / "depths").query("kept and method == 'epitransfer'")
    limit = f"--set=depth.max_relative_sigma={0.99 * (kept.sigma_own_m / kept.depth_m).min()}"
    assert key in run(folder, *cause, limit).stderr.partition("E-DEPTH-01")[2]
    assert run(folder, limit, f"--set={key}={remedy}").returncode == 0


@pytest.fixture(scope="module")
def survey(tmp_path_factory):
    """A folder with the run `clean` of a nadir survey, and its `photos` without anything that tells the lens."""
    folder = tmp_path_factory.mktemp("survey")
    originals, _ = write_survey(folder / "originals", frames=12, sway=0.0)
    photos = [*map(EditedPhoto, sorted(originals.iterdir()))]
    remove_focal_length(photos)
    (folder / "photos").mkdir()
    for photo in photos:
        del photo.tags[Base.Model]
        photo.remove_xmp("RelativeAltitude")
        photo.save(folder / "photos")
    lens = {name: getattr(SMALL, name) for name in ("width", "height", "fx", "fy", "cx", "cy")}
    (folder / "camera.json").write_text(json.dumps(lens | {"dist_coeffs": SMALL.distortion}))
    assert run(folder / "clean", "--photos", originals, *HEIGHTS).returncode == 0
    return folder


@pytest.mark.slow
def test_an_open_focal_length_keeps_the_plan_and_both_remedies_give_the_heights(survey, tmp_path):
    def compare(*words):
        done = run(tmp_path / "run", "--photos", survey / "photos", *HEIGHTS, *words)
        assert done.returncode == 0, done.stderr
        before, after = pair_points(survey / "clean", tmp_path / "run")
        off_m = np.abs(after[["x", "y", "z"]].to_numpy() - before[["x", "y", "z"]].to_numpy())
        assert np.percentile(off_m / after[["sigma_x_m", "sigma_y_m", "sigma_z_m"]], 68, axis=0).max() < 2.5
        return done.stdout + done.stderr, np.median(off_m, axis=0)

    told, off_m = compare()
    assert facts(tmp_path / "run", "depth")["scale_sigma"] > 0.25
    assert "Verdict: check" in told
    assert "Horizontal positions hardly depend on it" in told
    assert off_m[:2].max() < 0.5
    assert off_m[2] > 5.0
    assert len(pd.read_parquet(tmp_path / "run" / "points")) > 0.9 * len(pd.read_parquet(survey / "clean" / "points"))
    for remedy in ("pair.above_ground_m=80", f"ingest.camera={survey / 'camera.json'}"):
        told, off_m = compare(f"--set={remedy}")
        assert "focal length:" not in told
        assert off_m[2] < 2.0
