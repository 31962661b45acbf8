"""LAS files for programs that refuse extra bytes, and the bounds of a COPC file."""

import laspy
import numpy as np
import pytest

from epitransfer.pipeline.core.errors import UsageError
from epitransfer.pipeline.core.export_settings import ExportFile
from epitransfer.pipeline.core.points.geoparquet import PointDataset
from epitransfer.pipeline.products.exports.las import write_copc, write_las
from epitransfer.stages.commands.export_requests import check_request
from tests.support.files.point_files import synthetic_columns, write_points
from tests.support.flights import epitransfer


@pytest.fixture
def points(tmp_path):
    columns = synthetic_columns(200)
    # The lowest and the highest point are rounded outwards.
    heights_m = np.linspace(100.0004, 109.9996, 200)
    write_points(tmp_path / "points", columns | {"z": heights_m})
    return PointDataset(tmp_path / "points")


@pytest.mark.parametrize("name", ["a.las", "a.laz"])
def test_a_plain_file_has_the_same_points_without_extra_bytes(points, tmp_path, name):
    write_las(points, tmp_path / "whole.laz", compressed=True)
    write_las(points, tmp_path / name, compressed=name.endswith("z"), plain=True)
    whole, plain = laspy.read(tmp_path / "whole.laz"), laspy.read(tmp_path / name)
    assert plain.point_format.size == 36
    assert not plain.vlrs.get("ExtraBytesVlr")
    assert all(np.array_equal(plain[field], whole[field]) for field in plain.point_format.dimension_names)


@pytest.mark.parametrize("name", ["a.copc.laz", "a.ply"])
def test_other_formats_cannot_be_plain(tmp_path, name):
    with pytest.raises(UsageError, match="--plain"):
        check_request(tmp_path / "run", ExportFile(to=str(tmp_path / name), plain=True))


@pytest.mark.slow
def test_the_command_writes_a_plain_file(small_run, tmp_path):
    assert epitransfer("export", small_run, "--to", tmp_path / "a.laz", "--plain").returncode == 0
    assert laspy.read(tmp_path / "a.laz").point_format.num_extra_bytes == 0


@pytest.mark.slow
def test_the_bounds_of_a_copc_file_hold_its_points(points, tmp_path):
    pytest.importorskip("copclib")
    write_copc(points, tmp_path / "a.copc.laz")
    cloud = laspy.read(tmp_path / "a.copc.laz")
    assert np.all(cloud.header.mins <= cloud.xyz.min(axis=0))
    assert np.all(cloud.header.maxs >= cloud.xyz.max(axis=0))
