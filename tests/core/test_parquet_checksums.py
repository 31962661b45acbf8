"""Every Parquet file has a checksum on each page, and every reader verifies it."""

import re
import shutil
from pathlib import Path

import pyarrow as pa
import pyarrow.parquet as pq
import pytest

from epitransfer.pipeline.core.errors import InputError
from epitransfer.pipeline.core.points.geoparquet import PointDataset
from tests.support.files.parquet_damages import flip_last_byte, has_checksums
from tests.support.flights import copied, epitransfer

PROJECT = Path(__file__).parents[2]
TOUCHES_PAGES = re.compile(
    r"pq\.(?:ParquetWriter|ParquetDataset|write_\w+|read_table|read_pandas|ParquetFile)\(|\.(?:to|read)_parquet\("
    r"|from pyarrow\.parquet import|import pyarrow\.dataset|from pyarrow import .*(?:parquet|dataset)"
)
# They open a file only for its footer.
READ_NO_PAGE = {"pipeline/ingest/inspection.py": ["pq.ParquetFile("], "stages/engine/runner.py": ["pq.ParquetFile("]}


def test_one_module_opens_all_parquet_files():
    modules = [path for folder in ("pipeline", "stages") for path in (PROJECT / folder).rglob("*.py")]
    calls = {path.relative_to(PROJECT).as_posix(): TOUCHES_PAGES.findall(path.read_text("utf-8")) for path in modules}
    openers = [name for name, found in calls.items() if found and found != READ_NO_PAGE.get(name)]
    assert openers == ["pipeline/core/files/tables.py"]


@pytest.mark.parametrize("is_checked", [True, False])
def test_a_file_without_checksums_is_found(tmp_path, is_checked):
    pq.write_table(pa.table({"x": [1.0, 2.0]}), tmp_path / "a.parquet", write_page_checksum=is_checked)
    assert has_checksums(tmp_path / "a.parquet") is is_checked


@pytest.mark.costly
def test_all_files_of_a_run_and_its_deliveries_have_checksums(small_run, tmp_path):
    copied(small_run, tmp_path / "run")
    for words in ("export run --to a.parquet", "collect run --to dataset", "compare run run --out changes"):
        done = epitransfer(*words.split(), cwd=tmp_path)
        assert done.returncode == 0, done.stderr
    files = [*tmp_path.rglob("*.parquet")]
    assert {"pixels", "footprints", "flights", "photos", "points", "a"} <= {file.stem for file in files}
    assert [file for file in files if not has_checksums(file)] == []


@pytest.mark.parametrize("columns", [None, ()])
def test_the_reader_of_points_verifies_them(small_run, tmp_path, columns):
    file = Path(shutil.copy(min((small_run / "points").iterdir()), tmp_path))
    file.write_bytes(flip_last_byte(file.read_bytes(), "z"))
    with pytest.raises(InputError, match="CRC"):
        list(PointDataset(tmp_path).within(None, columns))
