"""`score.lidar_crs` states the CRS of tiles without a usable one."""

from pathlib import Path

import laspy
import pytest
from laspy.vlrs.known import WktCoordinateSystemVlr
from pydantic import ValidationError
from pyproj import CRS

from pipeline.engine.errors import MissingInformationError
from pipeline.readers.lidar.tile_sets import read_stated_tile
from pipeline.readers.lidar.tiles import tile_crs
from stages.runs.settings import ScoreConfig
from tests.support.files.lidar_files import some_points, write_tile


@pytest.mark.parametrize("wkt", ["", 'PROJCS["cut off', 'LOCAL_CS["Unknown",UNIT["metre",1]]', "EPSG:32617"])
def test_the_stated_crs_replaces_an_unusable_one(wkt: str) -> None:
    header = laspy.LasHeader(point_format=6, version="1.4")
    header.vlrs.append(WktCoordinateSystemVlr(wkt))
    with pytest.raises(MissingInformationError, match=r"--set score\.lidar_"):
        tile_crs(header, Path("a.laz"))
    for found in (tile_crs(header, Path(), crs="EPSG:32617+5703"), tile_crs(header, Path(), "navd88", "EPSG:32617")):
        assert [part.to_epsg() for part in found.sub_crs_list] == [32617, 5703]


@pytest.mark.parametrize(
    ("datum", "crs", "codes"),
    [
        (None, "32617", [32617, 5703]),
        ("navd88", "EPSG:32617+5703", [32617, 5703]),
        (None, "EPSG:32617+5773", [32617, 5773]),
        (None, "32618", [32618, 5703]),
        ("egm96", None, [32617, 5773]),
        ("EPSG:6360", "32618", [32618, 6360]),
    ],
)
def test_a_setting_beats_the_header(tmp_path, datum, crs, codes):
    tile = read_stated_tile(write_tile(tmp_path / "a.laz", some_points(), "EPSG:32617+5703"), datum, crs)
    assert [part.to_epsg() for part in CRS(tile.crs_wkt).sub_crs_list] == codes
    assert bool(tile.overruled) == (codes != [32617, 5703])


@pytest.mark.parametrize("stated", ["EPSG:99999", "EPSG:5703", 'LOCAL_CS["a",UNIT["metre",1]]'])
def test_the_setting_is_checked_before_any_work(stated: str) -> None:
    with pytest.raises(ValidationError, match="lidar_crs"):
        ScoreConfig(lidar_crs=stated)
