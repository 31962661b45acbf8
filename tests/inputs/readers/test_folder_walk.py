"""`init`, `inspect` and `ingest` find the same photos, whatever links and file servers add to a folder."""

import json
import shutil
import tomllib

import cv2
import numpy as np
import pytest
import rasterio
import shapely

from epitransfer.pipeline.inputs.readers.files import find_images
from tests.support.flights import epitransfer
from tests.support.web_page import write_outline


def inspect(source):
    done = epitransfer("inspect", source, "--json")
    assert done.returncode == 0, done.stderr
    return json.loads(done.stdout)["sources"]


def test_each_photo_counts_once(small_flight, tmp_path):
    photos = sorted((small_flight / "photos").iterdir())
    root = tmp_path / "flight" / "photos"
    litter = [root / name for name in ("@eaDir/A.JPG", "#recycle", "$RECYCLE.BIN/S-1", "__MACOSX", ".thumbnails")]
    places = {root / "card": photos[:2], tmp_path / "disk": photos[2:4]} | dict.fromkeys(litter, photos[4:])
    for folder, files in places.items():
        folder.mkdir(parents=True)
        for file in files:
            shutil.copy(file, folder)
    links = {"again": "card", "card/up": "..", "top": tmp_path, "far": tmp_path / "disk", "loop": "loop"}
    for name, target in (links | {"best.JPG": f"card/{photos[0].name}"}).items():
        (root / name).symlink_to(target)

    expected = [str(root / ("card" if k < 2 else "far") / photos[k].name) for k in range(4)]
    assert find_images(str(root)) == expected
    assert find_images(str(root / "*" / "*.JPG")) == expected
    assert inspect(root)[0]["photos"] == 4
    epitransfer("init", root.parent).check_returncode()
    assert tomllib.loads((root.parent / "flight.toml").read_text())["ingest"] == {"photos": "photos"}


@pytest.mark.costly
def test_inspect_knows_the_files_beside_the_photos(small_flight, tmp_path):
    grid = {"width": 4, "height": 3, "crs": "EPSG:32617", "transform": rasterio.Affine(2, 0, 5e5, 0, -2, 4e6)}
    with rasterio.open(tmp_path / "dem.tif", "w", count=1, dtype="float32", **grid) as raster:
        raster.write(np.ones((1, 3, 4), np.float32))
    cv2.imwrite(str(tmp_path / "a_mask.png"), np.eye(8, dtype=np.uint8))
    cv2.imwrite(str(tmp_path / "a.png"), np.eye(8, dtype=np.uint16))
    write_outline(tmp_path / "site.geojson", shapely.Point(5e5, 4e6).buffer(5.0))
    kinds = {
        tmp_path / "dem.tif": "raster",
        tmp_path / "a_mask.png": "masks",
        tmp_path / "a.png": "depth images",
        tmp_path / "site.geojson": "outlines",
        small_flight / "camera.yaml": "camera calibration",
        small_flight / "workflow.toml": "workflow",
    }
    for file, kind in kinds.items():
        assert [source["kind"] for source in inspect(file)] == [kind]
