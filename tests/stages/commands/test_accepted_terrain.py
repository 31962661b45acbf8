"""`accept.vertical_m` holds for a terrain in the cells that are delivered."""

import json
import shutil

import numpy as np
import pytest
import rasterio

from tests.support.flights import epitransfer
from tests.support.season_cards import list_control_rows, write_flight

pytestmark = pytest.mark.slow

LIMIT_M = 0.25
WORKFLOW = """
[ingest]
photos = "photos"
height_datum = "navd88"
geoid = -33
[pair]
[match]
[refine]
control_points = "list.txt"
reference = {tiles}
[depth]
[fuse]
[accept]
vertical_m = {limit_m}
"""


def test_a_terrain_that_misses_the_limit_is_not_delivered(small_flight, tmp_path):
    def call(*words):
        return epitransfer(*words, "--jobs", 1, cwd=tmp_path)

    def measure(name):
        x, y, z = np.array([*{row.split()[6]: row.split()[:3] for row in rows}.values()], float).T
        with rasterio.open(tmp_path / name) as file:
            return np.sqrt(np.nanmean((np.ravel([*file.sample(zip(x, y, strict=True), indexes=1)]) - z) ** 2))

    write_flight(tmp_path / "photos", small_flight / "photos", count=6)
    rows = [row.replace("gcp", "CHK-") for row in list_control_rows(small_flight)]
    (tmp_path / "list.txt").write_text("\n".join(["EPSG:32617+5703", *rows, ""]))
    (tmp_path / "flight.toml").write_text(
        WORKFLOW.format(tiles=json.dumps(str(small_flight / "lidar")), limit_m=LIMIT_M)
    )
    assert call("run", "flight.toml").returncode == 0

    # The run has no terrain yet.
    terrain = "export", "run", "--product", "terrain", "--to"
    refused = call(*terrain, "coarse.tif", "--cell", 50)
    assert (refused.returncode, "delivered terrain" in refused.stderr) == (8, True)
    assert call(*terrain, "fine.tif").returncode == 0
    assert call(*terrain, "coarse.tif", "--cell", 50).stderr.endswith(refused.stderr.partition("error[")[2])
    assert call(*terrain, "coarse.tif", "--cell", 50, "--no-strict").returncode == 0
    assert measure("fine.tif") < LIMIT_M < measure("coarse.tif")

    shutil.rmtree(tmp_path / "run/products")
    assert call("run", "--set", 'export.files=[{to="p.ply"}, {to="c.dxf", cell=50}]').returncode == 8
    assert not (tmp_path / "run/exports/p.ply").exists()
    assert call("run", "--set", 'export.files=[{to="p.ply"}, {to="c.dxf"}]').returncode == 0
