"""One exposure counts once: a copy is known by its picture, whatever its tags say."""

import cv2
import numpy as np
import pytest
from PIL import Image

from epitransfer.pipeline.ingest.georeferencing.ingest import mark_copies
from epitransfer.pipeline.inputs.readers.photos.photo_records import read_photo
from tests.support.files.photo_files import PLACE, exif_block

GROUND = cv2.GaussianBlur(np.random.default_rng(0).uniform(0.0, 255.0, (300, 440)), (0, 0), 1.2).astype(np.uint8)


def photograph(file, *, shift_px=0, size=(400, 300), quality=95, **exif):
    file.parent.mkdir(exist_ok=True)
    image = Image.fromarray(GROUND[:, shift_px : shift_px + 400]).resize(size, Image.Resampling.LANCZOS)
    image.save(file, quality=quality, exif=exif_block(**exif))
    return read_photo(str(file))


@pytest.mark.parametrize(
    ("name", "changes"),
    [
        ("geotagged/DSC0001_geotag.JPG", {}),
        ("geotagged/DSC0001.JPG", {"taken": "2024:06:01 10:12:40"}),
        ("export/site-17.jpg", {"quality": 70}),
        ("DSC0001 small.jpg", {"size": (320, 240)}),
    ],
)
def test_a_tagged_copy_gives_way_and_lends_its_position(tmp_path, name, changes):
    copy, original = mark_copies(
        [photograph(tmp_path / name, **changes), photograph(tmp_path / "DSC0001.JPG", place=None)]
    )
    assert (copy.is_copy, original.is_copy, original.image_problem) == (True, False, "")
    assert original.location in copy.image_problem
    assert original.position.latitude_deg == pytest.approx(PLACE["latitude"])


def test_a_copy_does_not_move_a_photo_that_has_a_position(tmp_path):
    copy = photograph(tmp_path / "copies/DSC0001.JPG", place=PLACE | {"latitude": 37.5001})
    original, copy = mark_copies([photograph(tmp_path / "DSC0001.JPG"), copy])
    assert copy.is_copy
    assert original.position.latitude_deg == pytest.approx(PLACE["latitude"])


@pytest.mark.parametrize(
    ("name", "changes"),
    [
        pytest.param("right/DSC0001.JPG", {"shift_px": 3}, id="a second camera on the trigger"),
        pytest.param("DSC0002.JPG", {"taken": "2024:06:01 08:12:05", "quality": 94}, id="a hover"),
        pytest.param("right/DSC0001.JPG", {"xA431": "B"}, id="another serial number"),
    ],
)
def test_another_exposure_of_the_same_ground_is_no_copy(tmp_path, name, changes):
    photos = [photograph(tmp_path / "DSC0001.JPG", xA431="A"), photograph(tmp_path / name, **changes)]
    assert not any(photo.is_copy for photo in mark_copies(photos))
