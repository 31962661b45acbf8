"""`score.lidar_crs` states the CRS of tiles without a usable one."""

import struct
from pathlib import Path

import laspy
import pytest
from laspy.vlrs.known import WktCoordinateSystemVlr
from pydantic import ValidationError
from pyproj import CRS, Transformer

from epitransfer.pipeline.core.errors import InputError, MissingInformationError
from epitransfer.pipeline.inputs.readers.lidar.tile_sets import read_stated_tile
from epitransfer.pipeline.inputs.readers.lidar.tiles import tile_crs
from epitransfer.pipeline.score.settings import ScoreConfig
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


def test_a_projection_by_its_parameters_is_read_beside_a_broken_wkt(tmp_path):
    """The keys of OGC 19-008r4 for a transverse Mercator projection that equals UTM zone 17."""
    codes = {1024: 1, 2048: 4326, 3072: 32767, 3074: 32767, 3075: 1, 3076: 9001}
    numbers = {3080: -81.0, 3081: 0.0, 3082: 500_000.0, 3083: 0.0, 3092: 0.9996}
    keys = [(1, 1, 0, 11), *((key, 0, 1, code) for key, code in codes.items())]
    keys += [(key, 34736, 1, place) for place, key in enumerate(numbers)]
    tile = laspy.create(point_format=1, file_version="1.2")
    tile.x, tile.y, tile.z = [0.0], [0.0], [0.0]
    tile.vlrs.append(laspy.VLR("LASF_Projection", 34735, "", b"".join(struct.pack("<4H", *key) for key in keys)))
    tile.vlrs.append(laspy.VLR("LASF_Projection", 34736, "", struct.pack("<5d", *numbers.values())))
    tile.vlrs.append(WktCoordinateSystemVlr('PROJCS["cut off'))
    tile.write(tmp_path / "a.las")
    found = CRS(read_stated_tile(tmp_path / "a.las", "navd88", None).crs_wkt).sub_crs_list[0]
    assert Transformer.from_crs(found, 32617).transform(4e5, 45e5) == pytest.approx((4e5, 45e5), abs=0.001)


def test_the_index_of_entwine_tiles_is_named(tmp_path):
    (tmp_path / "ept.json").write_text("{}")
    with pytest.raises(InputError, match="ept-data"):
        read_stated_tile(tmp_path / "ept.json", None, None)


@pytest.mark.parametrize("stated", ["EPSG:99999", "EPSG:5703", 'LOCAL_CS["a",UNIT["metre",1]]'])
def test_the_setting_is_checked_before_any_work(stated: str) -> None:
    with pytest.raises(ValidationError, match="lidar_crs"):
        ScoreConfig(lidar_crs=stated)
