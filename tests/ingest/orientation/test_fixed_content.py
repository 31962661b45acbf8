"""A pattern, a leg and a text in all photos give no points."""

from __future__ import annotations

import json
from collections.abc import Callable
from pathlib import Path

import cv2
import numpy as np
import pyarrow.parquet as pq
import pytest
from PIL import Image

from epitransfer.pipeline.core.files.digests import digest_bytes
from epitransfer.pipeline.core.flight import Flight, ImageFile
from epitransfer.pipeline.core.geometry.arrays import Bools, Bytes, Floats
from epitransfer.pipeline.core.workers.work import Work
from epitransfer.pipeline.ingest.georeferencing.logged_flight import Frame, LoggedFlight
from epitransfer.pipeline.ingest.orientation.fixed_content import find_fixed_patterns
from epitransfer.pipeline.inputs.images.image_files import image_files
from epitransfer.pipeline.products.stereo.dense_photos import DenseJob
from epitransfer.pipeline.products.stereo.sweep import search_depths
from epitransfer.pipeline.products.stereo.view_selection import ViewPlan
from epitransfer.pipeline.products.stereo.views import PinholeView
from tests.support.flights import SMALL, epitransfer, outputs
from tests.support.scenes.fixed_content import ground, paint_obstacles, sensor_pattern
from tests.support.scenes.survey_photos import write_survey

pytestmark = pytest.mark.slow
COUNT, SHAPE = 12, (SMALL.height, SMALL.width)


def run(photos: Path, out: Path, *more: object, last: str = "fuse", jobs: int = 1) -> list[str]:
    """The warnings of ingest."""
    done = epitransfer("run", "--photos", photos, "--out", out, "--jobs", jobs, "--to", last, *more)
    assert done.returncode == 0, done.stderr
    return list(json.loads((out / "manifest.json").read_text())["stages"]["ingest"]["warnings"])


def edit_photos(photos: Path, out: Path, edit: Callable[[Bytes], Bytes]) -> Path:
    out.mkdir()
    for photo in photos.iterdir():
        with Image.open(photo) as tagged:
            picture = Image.fromarray(edit(np.array(tagged)))
            picture.save(out / photo.name, quality=95, exif=tagged.getexif(), xmp=tagged.info["xmp"])
    return out


def add_pattern(photo: Bytes) -> Bytes:
    return np.clip(100.0 + 0.15 * photo + sensor_pattern(SHAPE, 0)[..., None], 0, 255).astype(np.uint8)


def on_obstacles(columns: Floats, rows: Floats) -> Bools:
    true = paint_obstacles(np.zeros(SHAPE, np.uint8)) > 0
    return true[np.clip(rows, 0, SHAPE[0] - 1).astype(int), np.clip(columns, 0, SHAPE[1] - 1).astype(int)]


def depths_m(out: Path) -> Floats:
    return pq.read_table(out / "points", columns=["depth_m"]).column(0).to_numpy()


@pytest.fixture(scope="module")
def photos(tmp_path_factory: pytest.TempPathFactory) -> Path:
    return write_survey(tmp_path_factory.mktemp("survey"), size=0.7, frames=COUNT)[0]


@pytest.fixture(scope="module")
def clean(photos: Path, tmp_path_factory: pytest.TempPathFactory) -> Path:
    out = tmp_path_factory.mktemp("clean") / "run"
    assert not any("photos of" in text for text in run(photos, out))
    return out


@pytest.fixture(scope="module")
def with_leg(photos: Path, tmp_path_factory: pytest.TempPathFactory) -> Path:
    folder = tmp_path_factory.mktemp("leg")
    warnings = run(edit_photos(photos, folder / "photos", paint_obstacles), folder / "run")
    assert sum("a leg, a text" in text for text in warnings) == 1
    return folder


def test_clean_photos_get_no_pattern(clean: Path) -> None:
    assert pq.read_table(clean / "frames.parquet").column("fixed_pattern").null_count == COUNT


def test_a_pattern_stronger_than_the_ground_leaves_the_map(photos: Path, clean: Path, tmp_path: Path) -> None:
    planted = edit_photos(photos, tmp_path / "photos", add_pattern)
    assert sum("a pattern of the sensor" in text for text in run(planted, tmp_path / "one")) == 1
    assert len(depths_m(tmp_path / "one")) > 0.3 * len(depths_m(clean))
    assert np.median(depths_m(tmp_path / "one")) == pytest.approx(np.median(depths_m(clean)), rel=0.02)
    run(planted, tmp_path / "two", jobs=2)
    assert outputs(tmp_path / "one") == outputs(tmp_path / "two")


@pytest.mark.parametrize("matcher", ["track", "sift"])
def test_a_leg_and_a_text_give_no_matches(with_leg: Path, clean: Path, tmp_path: Path, matcher: str) -> None:
    run(with_leg / "photos", tmp_path / "run", "--set", f"match.matcher={matcher}", last="match")
    matches, ties = (pq.read_table(tmp_path / "run" / name) for name in ("matches", "tie_points.parquet"))
    assert len(matches) > 1000
    for table, side in ((matches, "ref_"), (matches, "src_"), (ties, "")):
        assert not on_obstacles(table[f"{side}u"].to_numpy(), table[f"{side}v"].to_numpy()).any()
    assert len(depths_m(with_leg / "run")) > 0.75 * len(depths_m(clean))


def test_a_leg_and_a_text_get_no_dense_depths(with_leg: Path, tmp_path: Path) -> None:
    out = with_leg / "run"
    tables = {name: pq.read_table(out / f"{name}.parquet") for name in ("frames", "cameras", "pose_covariances")}
    flight = Flight.from_tables(tables, image_files(tables["frames"], str(with_leg / "photos"), out / "images", out))
    names, poses = list(flight.images)[:3], flight.logged_poses
    views = {name: PinholeView.from_camera(flight.cameras[name], poses[name], np.zeros(3), 2) for name in names}
    job = DenseJob(flight, {}, views, 2, 500.0, None, 100, tmp_path, tmp_path)  # type: ignore[arg-type]
    for name in names:
        job.prepare(ViewPlan(name, np.empty((0, 3)), (), (), ()))
    before, ref, after = map(job.load_view, names)
    seeds = ref.view.points(np.random.default_rng(0).uniform(0, SMALL.height, (50, 2)), np.full(50, 80.0))
    has_depth = search_depths(ref, [before, after], seeds, 2)[0] > 0.0
    assert has_depth.mean() > 0.7
    assert not (has_depth & on_obstacles(*ref.view.pixels_in_photo())).any()


def find_in(folder: Path, seeds: list[int], step_m: float) -> list[str | None]:
    """The `fixed_pattern` of photos along a line, each with the sensor's pattern of its seed."""
    names, images, shape = [f"{k:02}" for k in range(len(seeds))], {}, (240, 320)
    for k, (name, seed) in enumerate(zip(names, seeds, strict=True)):
        values = ground(shape, k, 6.0) + sensor_pattern(shape, seed) + np.random.default_rng(k).normal(0.0, 4.0, shape)
        cv2.imwrite(str(file := folder / f"{name}.png"), values.astype(np.uint8))
        images[name] = ImageFile(str(file), digest_bytes(file.read_bytes()))
    frames = [
        Frame(name, "one", time_ns=k, centre_m=np.array([step_m * k, 0.0, 0.0]), own_sigmas=np.full(6, 0.2))
        for k, name in enumerate(names)
    ]
    patterns, _ = find_fixed_patterns(Work(), LoggedFlight(frames, {}, images), folder)
    return [patterns.get(name) for name in names]


def test_a_sensor_that_calibrates_itself_gets_a_pattern_for_each_stretch(tmp_path: Path) -> None:
    found = find_in(tmp_path, [0] * 10 + [1] * 20, 10.0)
    assert found == [found[0]] * 10 + [found[-1]] * 20
    assert None is not found[0] != found[-1] is not None


@pytest.mark.parametrize(("count", "step_m"), [(3, 10.0), (11, 10.0), (20, 0.05)])
def test_few_places_prove_nothing(tmp_path: Path, count: int, step_m: float) -> None:
    assert find_in(tmp_path, [0] * count, step_m) == [None] * count
