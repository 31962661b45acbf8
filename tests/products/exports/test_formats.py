"""The table of export formats."""

import inspect
import pkgutil
import subprocess
import sys
from pathlib import Path

import pytest

from epitransfer.pipeline.core.errors import UsageError
from epitransfer.pipeline.core.export_settings import ExportFile
from epitransfer.pipeline.core.extras import EXTRAS
from epitransfer.pipeline.products.exports.formats import FORMATS, ExportFormat, describe_formats, find_format
from epitransfer.stages.commands.export_requests import check_request


@pytest.mark.parametrize("row", FORMATS, ids=lambda row: f"{row.products[0]}{row.suffixes[0]}")
def test_every_row_is_reached_and_fits_its_writer(row: ExportFormat) -> None:
    for suffix in row.suffixes:
        assert all(find_format(Path(f"A{suffix.upper()}"), product) is row for product in row.products)
        assert suffix in describe_formats()
    arguments = inspect.signature(pkgutil.resolve_name(f"epitransfer.pipeline.products.{row.writer}")).parameters
    assert set(row.options) <= set(arguments)
    assert row.has_classes == ("classify" in arguments)
    assert row.extra in (None, *EXTRAS)


@pytest.mark.parametrize(
    ("name", "product"), [("a.gpkg", "points"), ("a.colmap", "points"), ("a.tiff", "surface"), ("a.dxf", "contours")]
)
def test_the_suffix_chooses_the_product(tmp_path: Path, name: str, product: str) -> None:
    assert check_request(tmp_path / "run", ExportFile(to=str(tmp_path / name))).product == product


@pytest.mark.parametrize(
    ("product", "text"), [("terrain", "--to a.tif"), ("dense", "--to a.laz"), ("roof", "E-EXPORT-11")]
)
def test_a_product_without_this_format(product: str, text: str) -> None:
    with pytest.raises(UsageError, match=text):
        find_format(Path("a.dxf"), product)


@pytest.mark.slow
def test_the_help_imports_no_writer() -> None:
    code = (
        "import sys, epitransfer.stages.commands.export;"
        "print(*{'laspy', 'pyproj', 'rasterio', 'numba'} & {*sys.modules})"
    )
    done = subprocess.run([sys.executable, "-c", code], capture_output=True, text=True, check=True)
    assert done.stdout.split() == []
