"""The error of a datum shift is in the sigmas of the points that went through it."""

import numpy as np
import pyarrow as pa
import pytest
from pyproj import CRS, Transformer

from epitransfer.pipeline.core.geodesy.conversion_record import estimate_conversion_error, record_conversion
from epitransfer.pipeline.core.geodesy.crs import CrsTransform
from epitransfer.pipeline.core.geodesy.enu import EnuFrame
from epitransfer.pipeline.core.geodesy.vertical_datums import Geoid
from epitransfer.pipeline.core.points.geoparquet import PointDataset
from epitransfer.pipeline.core.points.reprojection import ReprojectedPoints
from tests.support.files.point_files import synthetic_columns, write_points

ATHENS, BERN = EnuFrame(38.0, 23.7, 100.0), EnuFrame(46.95, 7.44, 500.0)


def convert(code, site):
    return CrsTransform(CRS(code), site, crs_datum="ellipsoidal")


@pytest.mark.parametrize(
    ("code", "site", "stated_m"), [(2100, ATHENS, 1.0), (2056, BERN, 0.1), (25832, BERN, 0.0), (32632, BERN, 0.0)]
)
def test_it_is_the_accuracy_that_epsg_states(code, site, stated_m):
    east_m, north_m, up_m = estimate_conversion_error(convert(code, site), None)
    assert (np.hypot(east_m, north_m), up_m) == pytest.approx((stated_m, 0.0))


def test_it_cancels_on_the_way_back_to_the_control_points_but_not_to_another_datum():
    control = record_conversion(convert(2100, ATHENS))
    assert not estimate_conversion_error(convert(2100, ATHENS), control).any()
    assert np.linalg.norm(estimate_conversion_error(convert(32634, ATHENS), control)) == pytest.approx(1.0)


def test_a_geoid_of_another_datum_costs_a_metre():
    transform = CrsTransform(CRS("EPSG:25832+5728"), BERN, geoid=Geoid("egm2008", 49.0))
    if not transform.geoids[0].is_borrowed(BERN):
        pytest.skip("the Swiss geoid is installed")
    assert estimate_conversion_error(transform, None) == pytest.approx([0.0, 0.0, 1.0])


@pytest.mark.parametrize("columns", [None, ["sigma_z_m"]])
def test_converted_points_have_it(tmp_path, columns):
    write_points(tmp_path / "points", synthetic_columns(50))
    points = PointDataset(tmp_path / "points")
    to_wgs84 = Transformer.from_crs(points.crs.to_2d(), 4326)
    same = CrsTransform(points.crs, EnuFrame(*to_wgs84.transform(*points.middle[:2]), 0.0), geoid=0.0)
    before, after = (
        pa.concat_tables(some.file_tables(points.files[0], columns))
        for some in (points, ReprojectedPoints(points, same, same, np.array([0.0, 0.0, 4.0])))
    )
    assert after["sigma_z_m"].to_numpy() == pytest.approx(np.hypot(before["sigma_z_m"].to_numpy(), 2.0), rel=1e-5)
