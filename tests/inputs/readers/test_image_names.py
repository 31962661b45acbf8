"""Names of photos: unique where card folders count from 1 again, and found by whatever name a list gives."""

from __future__ import annotations

from datetime import UTC, datetime
from pathlib import Path

import cv2
import numpy as np
import pytest
from hypothesis import given
from hypothesis import strategies as st

from epitransfer.pipeline.core.errors import InputError
from epitransfer.pipeline.ingest.georeferencing.camera_clock import photo_times
from epitransfer.pipeline.inputs.readers.files import ImageNames, frame_ids
from epitransfer.pipeline.inputs.readers.lidar.depth_images import find_depth_images
from epitransfer.pipeline.inputs.readers.photos.photo_records import PhotoRecord

CARD = ("100MEDIA/DJI_0001.JPG", "100MEDIA/DJI_0999.JPG", "101MEDIA/DJI_0001.JPG")


@pytest.mark.parametrize(
    ("images", "ids"),
    [
        (("DJI_0001.JPG", "DJI_0002.JPG"), ("DJI_0001", "DJI_0002")),
        (CARD, ("100MEDIA/DJI_0001", "DJI_0999", "101MEDIA/DJI_0001")),
        (("a/1/x.jpg", "b/1/x.jpg", "b/2/x.jpg"), ("a/1/x", "b/1/x", "2/x")),
        (("x.jpg", "d/x.jpg"), ("x", "d/x")),
        (("d/x.jpg", "d/x.tif", "d/y.jpg"), ("x.jpg", "x.tif", "y")),
        (("a/x.JPG", "b/X.jpg"), ("a/x", "b/X")),
    ],
)
def test_the_shortest_path_that_is_unique(images: tuple[str, ...], ids: tuple[str, ...]) -> None:
    assert frame_ids(images) == list(ids)


names = st.lists(st.sampled_from(["a", "b", "A", "a.jpg", "a.tif", "b.jpg"]), min_size=1, max_size=3).map("/".join)


@pytest.mark.slow
@given(st.lists(names, unique=True, max_size=12))
def test_ids_are_unique_and_find_their_own_frame(images: list[str]) -> None:
    ids = frame_ids(images)
    assert len(set(ids)) == len(ids)
    of = dict(zip(ids, images, strict=True))
    for name, image in of.items():
        assert ImageNames(of).find_frames(image) == (name,) or image in of


def test_a_list_may_name_photos_in_many_ways() -> None:
    known = ImageNames(dict(zip(frame_ids(CARD), CARD, strict=True)))
    for name in ("DJI_0999.JPG", "dji_0999", "C:\\photos\\100MEDIA\\DJI_0999.jpg", "images/DJI_0999.JPG"):
        assert known.find_frames(name) == ("DJI_0999",)
    for name in ("101MEDIA/DJI_0001.JPG", "101media\\dji_0001.jpg", "/card/DCIM/101MEDIA/DJI_0001.JPG"):
        assert known.find_frames(name) == ("101MEDIA/DJI_0001",)
    assert known.find_frames("DJI_0001.JPG") == ("100MEDIA/DJI_0001", "101MEDIA/DJI_0001"), "nobody can tell which"
    assert known.find_frames("DJI_0500.JPG") == ()


def test_photos_of_one_second_are_in_the_order_of_their_folders() -> None:
    time = datetime(2024, 6, 1, tzinfo=UTC)
    card = ("/card/101MEDIA/DJI_0001.JPG", "/card/100MEDIA/DJI_0999.JPG", "/card/100MEDIA/DJI_0998.JPG")
    times = photo_times([PhotoRecord(location, Path(location).stem, time=time) for location in card])
    assert [photo.location for photo in times.records] == list(card[::-1])


def test_depth_images_of_frames_that_need_their_folder(tmp_path: Path) -> None:
    for folder in ("100MEDIA", "101MEDIA"):
        (tmp_path / folder).mkdir()
        cv2.imwrite(str(tmp_path / folder / "DJI_0001.png"), np.ones((4, 4), np.uint16))
    found, _ = find_depth_images(str(tmp_path), {"100MEDIA/DJI_0001": None, "101MEDIA/DJI_0001": None})
    assert found == {f"{name}/DJI_0001": str(tmp_path / name / "DJI_0001.png") for name in ("100MEDIA", "101MEDIA")}
    with pytest.raises(InputError, match="E-DEPTH-14"):
        find_depth_images(str(tmp_path), {"DJI_0001": None})
