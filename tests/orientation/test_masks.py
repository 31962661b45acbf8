"""Masks: which photo gets which, and that nothing comes from a masked part."""

from __future__ import annotations

import json
import shutil
from pathlib import Path

import cv2
import numpy as np
import pyarrow as pa
import pyarrow.parquet as pq
import pytest

from pipeline.engine.errors import InputError
from pipeline.engine.work import Work
from pipeline.images.fixed_pattern import FixedPattern, hidden_pixels
from pipeline.images.image_files import image_files
from pipeline.orientation.masks import apply_masks
from pipeline.readers.files import find_masks
from pipeline.stereo.depth_files import read_depth_map
from stages.runs.settings import IngestConfig
from tests.support.flights import SMALL, epitransfer
from tests.support.scenes.survey_photos import write_survey

SIZES = {"100/a.jpg": (80, 60), "100/b.1.jpg": (80, 60), "101/a.jpg": (80, 60), "101/wide.jpg": (160, 90)}


def write_mask(path: Path, share: float, size=(80, 60), white=255) -> str:
    """The left share of it is black."""
    path.parent.mkdir(parents=True, exist_ok=True)
    cv2.imwrite(str(path), np.tile(white * (np.arange(size[0]) >= share * size[0]), (size[1], 1)).astype(np.uint8))
    return str(path)


def masked_shares(folder: Path, named=None, pattern: str | None = None) -> tuple[list[float], list[str]]:
    """The hidden share of each photo of SIZES, and the warnings."""
    root, run = folder / "photos", folder / "images"
    for name, size in SIZES.items():
        write_mask(root / name, 0.0, size)
    photos = IngestConfig(photos=str(root), masks=named).photo_files()
    assert photos == [str(root / name) for name in SIZES]
    same = {"usable": True, "image_sha256": "", "fixed_pattern": pattern}
    frames = pa.Table.from_pylist([same | {"frame_id": name, "image": name, "camera_id": name} for name in SIZES])
    frames = frames.set_column(2, "fixed_pattern", frames["fixed_pattern"].cast(pa.string()))
    cameras = pa.Table.from_pylist([{"camera_id": name, "width": w, "height": h} for name, (w, h) in SIZES.items()])
    before = image_files(frames, str(root), run, folder)
    frames, warnings = apply_masks(Work(), frames, cameras, before, find_masks(photos, named), str(root), run)
    hidden = (hidden_pixels(image, SIZES[name]) for name, image in image_files(frames, str(root), run, folder).items())
    return [0.0 if one is None else round(one.mean(), 1) for one in hidden], warnings


def test_a_mask_beside_a_photo_is_only_for_that_photo(tmp_path: Path) -> None:
    write_mask(tmp_path / "photos/101/a_MASK.PNG", 0.5, (40, 30))
    write_mask(tmp_path / "photos/100/b.1_mask.jpg", 0.2)
    write_mask(tmp_path / "photos/100/wide_mask.png", 0.3)
    shares, (warning,) = masked_shares(tmp_path)
    assert shares == [0.0, 0.2, 0.5, 0.0]
    assert "wide_mask.png" in warning


def test_a_folder_of_masks_goes_by_the_names_of_the_photos(tmp_path: Path) -> None:
    write_mask(tmp_path / "photos/masks/100/a.jpg.png", 0.1, white=1)
    write_mask(tmp_path / "photos/masks/b.1.png", 1.0)
    shares, (warning,) = masked_shares(tmp_path, str(tmp_path / "photos/masks"))
    assert shares == [0.1, 1.0, 0.0, 0.0]
    assert "leave nothing of 1 photo" in warning


def test_masks_of_cameras_and_photos_add_to_what_is_fixed(tmp_path: Path) -> None:
    right = FixedPattern(None, np.tile(np.arange(80) >= 72, (60, 1))).save(tmp_path / "images")
    named = write_mask(tmp_path / "photos/100/legs.png", 0.2, (40, 30)), write_mask(tmp_path / "x.png", 0.3, (160, 90))
    write_mask(tmp_path / "photos/100/a_mask.png", 0.5)
    assert masked_shares(tmp_path, named, f"run://images/{right}") == ([0.6, 0.3, 0.3, 0.4], [])


@pytest.mark.parametrize(
    ("name", "size", "code"),
    [("photos/100/a_mask.png", (60, 80), "02"), ("legs.png", (50, 50), "02"), ("a.png", (80, 60), "03")],
)
def test_a_mask_that_fits_no_single_photo_is_refused(tmp_path: Path, name: str, size, code: str) -> None:
    with pytest.raises(InputError, match=f"E-MASK-{code}"):
        masked_shares(tmp_path, write_mask(tmp_path / name, 0.5, size))


def test_a_damaged_or_missing_mask_is_refused(tmp_path: Path) -> None:
    with pytest.raises(InputError, match="E-MASK-04"):
        find_masks((), str(tmp_path))
    (tmp_path / "legs.png").write_bytes(b"no image")
    with pytest.raises(InputError, match="E-MASK-01"):
        masked_shares(tmp_path, str(tmp_path / "legs.png"))


@pytest.mark.slow
def test_a_masked_part_gives_no_matches_or_depths_and_a_change_makes_the_run_stale(tmp_path: Path) -> None:
    photos, run = write_survey(tmp_path, size=0.7, frames=6)[0], tmp_path / "run"
    size, names = (SMALL.width, SMALL.height), sorted(photo.stem for photo in photos.iterdir())
    for name in names:
        write_mask(photos / f"{name}_mask.png", 0.25, size)
    assert "12 photos" not in epitransfer("inspect", photos).stdout
    done = epitransfer("run", "--photos", photos, "--out", run, "--jobs", 1, "--dense", "--to", "dense")
    assert done.returncode == 0, done.stderr
    assert pq.read_table(run / "frames.parquet")["frame_id"].to_pylist() == names
    matches = pq.read_table(run / "matches")
    assert len(matches) > 1000
    assert min(matches[f"{side}_u"].to_numpy().min() for side in ("ref", "src")) > 0.25 * size[0]
    has_depth = np.any([np.isfinite(read_depth_map(file)[0]) for file in (run / "dense/depth").iterdir()], axis=(0, 1))
    assert np.argmax(has_depth) / len(has_depth) == pytest.approx(0.26, abs=0.015)

    def ingest() -> str:
        return json.dumps(json.loads(epitransfer("status", run, "--json").stdout)["stages"]["ingest"])

    assert "fresh" in ingest()
    shutil.copyfile(write_mask(tmp_path / "other.png", 0.3, size), photos / f"{names[0]}_mask.png")
    assert "stale" in ingest()
