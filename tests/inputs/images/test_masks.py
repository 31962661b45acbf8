"""Masks: which photo gets which, and that nothing comes from a masked part."""

from __future__ import annotations

import json
import shutil
from pathlib import Path

import cv2
import numpy as np
import pyarrow.parquet as pq
import pytest
import tifffile
from PIL import Image, ImageOps

from epitransfer.pipeline.core.errors import InputError
from epitransfer.pipeline.core.workers.work import Work
from epitransfer.pipeline.depth.depth_files import read_depth_map
from epitransfer.pipeline.ingest.settings import IngestConfig
from epitransfer.pipeline.inputs.images.fixed_pattern import FixedPattern, hidden_pixels
from epitransfer.pipeline.inputs.images.image_files import ImageFolders
from epitransfer.pipeline.inputs.images.masks import MaskedPhoto, add_masks
from epitransfer.pipeline.inputs.readers.files import find_masks
from epitransfer.pipeline.inputs.readers.mask_names import select_masks
from epitransfer.pipeline.inputs.readers.photos.mask_images import read_mask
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
    hidden, warnings = hide(folder, named, pattern)
    return [0.0 if one is None else round(one.mean(), 1) for one in hidden], warnings


def hide(folder: Path, named=None, pattern: str | None = None, orientation: int = 1):
    root, run = folder / "photos", folder / "images"
    for name, size in SIZES.items():
        write_mask(root / name, 0.0, size)
    photos = IngestConfig(photos=str(root), masks=named).photo_files()
    assert photos == [str(root / name) for name in SIZES]
    folders = ImageFolders(str(root), run, folder)
    before = {name: MaskedPhoto(folders.find(name, "", pattern, {}), SIZES[name], orientation) for name in SIZES}
    masks = find_masks(photos, named, [str(root)])
    patterns, warnings = add_masks(Work(), {name: name for name in SIZES}, before, masks, str(root), run)
    hidden = (hidden_pixels(folders.find(name, "", patterns.get(name, pattern), {}), SIZES[name]) for name in SIZES)
    return list(hidden), warnings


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


def test_one_mask_without_a_photo_does_not_hide_the_others_of_its_folder(tmp_path: Path) -> None:
    write_mask(tmp_path / "masks/mask.png", 0.2)
    write_mask(tmp_path / "masks/b.1.png", 0.5)
    shares, (warning,) = masked_shares(tmp_path, str(tmp_path / "masks"))
    assert shares == [0.0, 0.5, 0.0, 0.0]
    assert "ingest.masks=FILE" in warning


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


@pytest.mark.parametrize(
    "name",
    [
        "100/a.mask.png",
        "100/a.jpg.mask.png",
        "100/a.jpg.png",
        "100/a-mask.bmp",
        "100/mask_a.png",
        "100/masks/a.png",
        "masks/100/a.jpg.png",
        "Masks/100/a.webp",
    ],
)
def test_the_names_of_other_programs_need_no_setting(tmp_path: Path, name: str) -> None:
    write_mask(tmp_path / "photos" / name, 0.5)
    assert masked_shares(tmp_path) == ([0.5, 0.0, 0.0, 0.0], [])


@pytest.mark.parametrize(
    "files",
    [
        ["/masks/a.jpg", "/masks/b.jpg"],
        ["/p/mask/a.jpg", "/p/vase/b.jpg"],
        ["/p/gas-mask.jpg", "/p/a.jpg.png", "/p/a.tif"],
    ],
)
def test_photos_stay_photos(files: list[str]) -> None:
    assert not select_masks(files)


CORNER = np.zeros((60, 80), np.bool_)
CORNER[:20, :40] = True
WHITE = np.where(CORNER, 0, 255).astype(np.uint8)
PHOTO = np.random.default_rng(0).integers(20, 256, (60, 80, 3), np.uint8)
PICTURES = {
    "1 bit": lambda: Image.fromarray(~CORNER),
    "grey": lambda: Image.fromarray(WHITE),
    "palette": lambda: Image.fromarray(WHITE).convert("RGB").quantize(2),
    "colour": lambda: Image.fromarray(WHITE).convert("RGB"),
    "16 bits": lambda: Image.fromarray(WHITE * np.uint16(257)),
    "floats": lambda: Image.fromarray(WHITE / np.float32(255)),
    "erased": lambda: Image.fromarray(np.dstack([np.full_like(PHOTO, 255), WHITE])),
    "erased grey": lambda: Image.fromarray(np.dstack([np.full_like(WHITE, 255), WHITE])),
    "erased photo": lambda: Image.fromarray(np.dstack([PHOTO, WHITE])),
    "opaque": lambda: Image.fromarray(WHITE).convert("RGBA"),
}
SAVED = [
    *((kind, suffix) for kind in PICTURES for suffix in ("png", "tif") if (kind, suffix) != ("floats", "png")),
    *(("1 bit", suffix) for suffix in ("bmp", "gif", "pbm")),
    *(("colour", suffix) for suffix in ("bmp", "jpg", "webp", "tga")),
    *(("erased", suffix) for suffix in ("gif", "webp", "tga")),
]


@pytest.mark.parametrize(("kind", "suffix"), SAVED)
def test_every_format_and_bit_depth(tmp_path: Path, kind: str, suffix: str) -> None:
    PICTURES[kind]().save(tmp_path / f"a.{suffix}")
    mask = read_mask(str(tmp_path / f"a.{suffix}"))
    np.testing.assert_array_equal(mask.hidden, CORNER)
    assert mask.doubt is None


def test_masks_that_are_very_small_files_or_come_from_a_gis(tmp_path: Path) -> None:
    Image.fromarray(~CORNER).resize((4000, 3000)).save(tmp_path / "a.tif", compression="group4")
    assert read_mask(str(tmp_path / "a.tif")).hidden.mean() == pytest.approx(CORNER.mean())
    tifffile.imwrite(tmp_path / "b.tif", WHITE.astype(np.float64))
    np.testing.assert_array_equal(read_mask(str(tmp_path / "b.tif")).hidden, CORNER)


@pytest.mark.parametrize(
    ("values", "hidden", "warning"),
    [
        (np.full_like(WHITE, 255), CORNER & False, "hide nothing"),
        (np.zeros((60, 80, 4), np.uint8), CORNER & False, "hide nothing"),
        (np.dstack([np.full_like(WHITE, 255), WHITE, WHITE]), CORNER & False, "hide nothing"),
        (np.dstack([np.zeros_like(PHOTO), ~WHITE]), CORNER, "nowhere white"),
        (PHOTO * ~CORNER[..., None], CORNER, "look like photos"),
    ],
    ids=["white", "empty layer", "red on white", "black on a layer", "painted photo"],
)
def test_a_mask_without_effect_or_with_two_meanings_gets_a_warning(tmp_path: Path, values, hidden, warning) -> None:
    (tmp_path / "photos/100").mkdir(parents=True)
    Image.fromarray(values).save(tmp_path / "photos/100/a_mask.png")
    found, (text,) = hide(tmp_path)
    np.testing.assert_array_equal(found[0], hidden)
    assert warning in text


@pytest.mark.parametrize("orientation", range(2, 9))
@pytest.mark.parametrize("name", ["photos/100/a_mask.png", "photos/100/a_mask.tif", "legs.png"])
def test_a_mask_is_drawn_on_the_photo_as_an_editor_shows_it(tmp_path: Path, name: str, orientation: int) -> None:
    (tmp_path / "photos/100").mkdir(parents=True)
    stored = Image.fromarray(WHITE)
    stored.getexif()[274] = orientation
    if name.endswith(".tif"):
        # It keeps the pixels and the tag of its photo.
        tifffile.imwrite(tmp_path / name, WHITE, extratags=[(274, "H", 1, orientation)])
    else:
        Image.fromarray(np.asarray(ImageOps.exif_transpose(stored))).save(tmp_path / name)
    named = str(tmp_path / name) if name == "legs.png" else None
    found, warnings = hide(tmp_path, named, orientation=orientation)
    np.testing.assert_array_equal(found[0], CORNER)
    assert ("orientation tag" in " ".join(warnings)) == (orientation < 5)
    if orientation > 4:
        Image.fromarray(WHITE).save(tmp_path / name)
        np.testing.assert_array_equal(hide(tmp_path, named, orientation=orientation)[0][0], CORNER)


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

    assert epitransfer("report", run).returncode == 0
    assert "The magenta part, 25% of it" in (run / "report/index.html").read_text("utf-8")

    def ingest() -> str:
        return json.dumps(json.loads(epitransfer("status", run, "--json").stdout)["stages"]["ingest"])

    assert "fresh" in ingest()
    shutil.copyfile(write_mask(tmp_path / "other.png", 0.3, size), photos / f"{names[0]}_mask.png")
    assert "stale" in ingest()
