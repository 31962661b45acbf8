"""A digital zoom that only the thermal counts show, and a crop that an editor states."""

from pathlib import Path

import cv2
import numpy as np
import pytest

from epitransfer.pipeline.inputs.readers.photos.camera_intrinsics import camera_from_tags
from epitransfer.pipeline.inputs.readers.photos.flir_records import measure_zoom
from epitransfer.pipeline.inputs.readers.photos.photo_records import read_photo
from epitransfer.pipeline.inputs.readers.photos.photo_tags import Exif, Xmp, read_xmp
from epitransfer.pipeline.inputs.readers.photos.thermal_images import read_thermal_image
from tests.support.files.photo_files import exif_block
from tests.support.files.thermal_files import flir_jpeg, picture_of

PHANTOM = Exif(model="FC6310", focal_mm=8.8)
CROP = {"HasCrop": True, "AlreadyApplied": True, "CropLeft": 0.1, "CropTop": 0.25, "CropRight": 0.6, "CropBottom": 0.75}


def draw_counts(seed: int) -> np.ndarray:
    return 3000.0 + 2000.0 * cv2.GaussianBlur(np.random.default_rng(seed).normal(size=(256, 320)), (0, 0), 3.0)


@pytest.mark.parametrize("zoom", [1, 2, 4])
def test_the_counts_show_a_zoom_that_no_tag_states(tmp_path: Path, zoom: int) -> None:
    counts = draw_counts(0)
    # The drone flies on between the counts and the picture.
    shown = cv2.getRectSubPix(counts.astype(np.float32), (320 // zoom, 256 // zoom), (159.5, 129.5))
    exif = exif_block(model="XT2", x920A=13.0, xA405=None, xA20E=10.88, xA20F=8.704, xA210=4)
    data = flir_jpeg(counts, picture_of(shown, zoom, exif=exif))
    (tmp_path / "a.jpg").write_bytes(data)
    record = read_photo(str(tmp_path / "a.jpg"))
    assert record.camera.camera.fx == pytest.approx(zoom * 320 * 13.0 / 10.88)
    assert record.camera.sigmas.focal == 0.04
    assert record.camera.sigmas.distortion_px == pytest.approx(9.6 / zoom**2)
    assert any("digital zoom" in note for note in record.notes) == (zoom > 1)
    assert read_thermal_image(data, "").values.shape[1] == pytest.approx(320 / zoom, abs=2)


def test_no_zoom_without_evidence() -> None:
    counts = draw_counts(0)
    assert measure_zoom(flir_jpeg(counts, picture_of(draw_counts(1)))) == 1.0
    assert measure_zoom(flir_jpeg(np.full_like(counts, 3000.0))) == 1.0
    assert measure_zoom(flir_jpeg(counts)[:100_000]) == 1.0
    assert measure_zoom(flir_jpeg(counts, records=1001)) == 1.0


def crop_tags(**changes: object) -> Xmp:
    tags = " ".join(f'crs:{name}="{value}"' for name, value in (CROP | changes).items())
    rdf = 'xmlns:rdf="http://www.w3.org/1999/02/22-rdf-syntax-ns#"'
    crs = 'xmlns:crs="http://ns.adobe.com/camera-raw-settings/1.0/"'
    return read_xmp(f"<rdf:RDF {rdf}><rdf:Description {crs} {tags}/></rdf:RDF>".encode())


def test_a_stated_crop_keeps_the_rays_of_its_pixels() -> None:
    # The original has 6000 x 4000 px on 13.2 mm, and the crop begins at (600, 1000).
    camera = camera_from_tags(PHANTOM, crop_tags(), 3000, 2000).camera
    assert (camera.fx, camera.cx, camera.cy) == pytest.approx((4000.0, 2399.5, 999.5))
    shrunk = camera_from_tags(PHANTOM, crop_tags(), 1500, 1000).camera
    assert (shrunk.fx, shrunk.cx, shrunk.cy) == pytest.approx((2000.0, 1199.5, 499.5))


@pytest.mark.parametrize(
    "change",
    [
        {"AlreadyApplied": False},
        {"HasCrop": False},
        {"CropAngle": 3},
        {"CropRight": 0.1},
        {"CropRight": 0.9},
        {"CropTop": "x"},
    ],
)
def test_other_crop_tags_change_nothing(change: dict) -> None:
    assert camera_from_tags(PHANTOM, crop_tags(**change), 3000, 2000) == camera_from_tags(PHANTOM, Xmp(), 3000, 2000)
