"""`init` tells the files of a folder apart by their content."""

import shutil

import numpy as np
import rasterio
from PIL import Image

from epitransfer.stages.commands.folder_inputs import find_inputs


def test_rasters_exports_and_copies_are_no_photos(tmp_path):
    for folder in ("card/DCIM", "card/dsm", "site"):
        (tmp_path / folder).mkdir(parents=True)
    for k, name in enumerate(("card/DCIM/1.jpg", "card/DCIM/2.jpg", "site/a.jpg", "site/b.jpg")):
        Image.new("L", (64, 64), 50 * k).save(tmp_path / name)
    (tmp_path / "site" / "index.html").write_text("Made with EpiTransfer")
    shutil.copytree(tmp_path / "card" / "DCIM", tmp_path / "backup")
    layout = {"width": 8, "height": 8, "count": 1, "dtype": "float32", "transform": rasterio.Affine(2, 0, 9, 0, -2, 9)}
    for name, tags in {"card/dsm/a.tif": {}, "card/dsm/b.tif": {}, "mine.tif": {"epitransfer_version": "1"}}.items():
        with rasterio.open(tmp_path / name, "w", **layout) as raster:
            raster.write(np.ones((1, 8, 8), np.float32))
            raster.update_tags(**tags)
    (tmp_path / "log.csv").write_text("time(millisecond),latitude,longitude\n0,38.7,-121.1\n")
    named, unused = find_inputs(tmp_path)
    assert named == {"photos": ["card/DCIM"], "lidar": ["card/dsm"], "logs": ["log.csv"]}
    assert [[*map(str, some)] for some in unused.values()] == [["mine.tif", "site"], ["backup/1.jpg", "backup/2.jpg"]]
