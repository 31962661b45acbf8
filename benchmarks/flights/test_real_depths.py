"""`make results` on real data: KITTI's scans, the second rule for pixels, and the paper's table."""

from __future__ import annotations

import runpy
from pathlib import Path

import laspy
import numpy as np
import pyarrow as pa
import pyarrow.parquet as pq
import pytest
from PIL import Image

from benchmarks.flights.depth_figures import NetworkDepths, nearest_depths, paper_figures
from benchmarks.flights.kitti_scans import write_kitti_reference


def test_a_scan_becomes_a_depth_image_and_a_tile(tmp_path: Path) -> None:
    (tmp_path / "photos").mkdir()
    Image.new("L", (100, 60)).save(tmp_path / "photos" / "000000.png")
    # Forward, left, up: one return, one hidden by it, one behind the car and one beside the image.
    scan = np.array([[10, -2, -1, 0], [20, -4.1, -2, 0], [-10, 0, 0, 0], [1, 9, 0, 0]], "<f4")
    files = {
        "calib": b"P2: 100 0 50 10 0 100 30 0 0 0 1 0\nTr: 0 -1 0 0 0 0 -1 0 1 0 0 0\n",
        "04": b"1 0 0 0 0 1 0 0 0 0 1 5",
        "000000": scan.tobytes(),
    }
    write_kitti_reference(lambda path: files[Path(path).stem], tmp_path / "photos", tmp_path)
    with Image.open(tmp_path / "depth" / "000000.png") as image:
        assert np.asarray(image)[40, 71] == np.asarray(image).sum() == 2560
    assert laspy.read(tmp_path / "scans" / "000000.laz").xyz[0] == pytest.approx([2, 15, -1])


def test_the_nearest_measurement_counts_if_it_is_close_and_on_no_edge() -> None:
    image = np.full((10, 40), np.nan)
    image[5, :20], image[5, 20:] = 10.0, 12.0
    np.testing.assert_equal(nearest_depths(image, np.array([[9, 6.4], [9, 6.6], [19, 5]])), [10.0, np.nan, np.nan])


def test_the_paper_s_table_has_common_and_own_pixels_and_names_what_is_missing(tmp_path: Path, capsys) -> None:
    (tmp_path / "scores").mkdir()
    rows = [("epitransfer", 11.0, True), ("dlt", 12.0, True), ("epitransfer", 15.0, True), ("dlt", 99.0, False)]
    same = {"frame_id": "a", "u": 0.0, "v": 0.0, "reference_m": 10.0}
    table = pa.Table.from_pylist([{"method": m, "depth_m": d, "kept": k, **same} for m, d, k in rows])
    pq.write_table(table, tmp_path / "scores" / "pixels.parquet")
    paper = {"xfeat": {"weights": "w", "methods": paper_figures(tmp_path, [], NetworkDepths((), tmp_path))}}
    script = runpy.run_path(str(Path(__file__).parents[2] / "docs" / "results.py"))
    _, text = script["paper_tables"]({"kitti": {"paper": paper, "paper_photos": ["a", "b"]}})
    assert "| AbsRel ↓ | 0.1000 | 0.2000 |" in text
    assert "| pixels kept | 100.0 % | 50.0 % |\n| AbsRel on all of these ↓ | 0.3000 | 0.2000 |" in text
    missing = capsys.readouterr().err
    assert all(name in missing for name in ("hololens", "RAFT", "Depth Anything V2"))
    assert "XFeat" not in missing
