"""The QGIS project of a run: its layers, the covered area, and what happens to a project that the user changed."""

from __future__ import annotations

import re
from pathlib import Path
from urllib.parse import parse_qs, urlsplit

import numpy as np
import pyarrow.parquet as pq
import pytest
import rasterio
import shapely
from defusedxml import ElementTree
from hypothesis import given, settings
from hypothesis import strategies as st
from pyarrow import csv

from epitransfer.pipeline.products.report.qgis_project import outline_wkt
from tests.support.flights import copied, epitransfer


def test_every_layer_has_its_file_and_columns(small_run: Path) -> None:
    project = ElementTree.parse(small_run / "report/map.qgs")
    layers = project.findall("projectlayers/maplayer")
    assert {layer.findtext("id") for layer in layers} == {node.get("id") for node in project.iter("layer-tree-layer")}
    rows = {}
    for layer in project.findall("projectlayers/maplayer[@type='vector']"):
        source = urlsplit(layer.findtext("datasource"))
        table = csv.read_csv(small_run / "report" / source.path)
        fields = {values[0] for name, values in parse_qs(source.query).items() if name.endswith("Field")}
        fields |= {node.get("attr") for node in layer.findall("renderer-v2") if node.get("attr")}
        assert fields <= set(table.column_names)
        rows[layer.findtext("layername")] = table.num_rows
    points = pq.read_table(small_run / "points", columns=["x"]).num_rows
    frames = pq.read_table(small_run / "poses.parquet", columns=["frame_id"]).num_rows
    assert rows == {
        "photos": frames, "points by height": points, "points by quality": points, "covered area": 1
    }  # fmt: skip


def test_gdal_finds_the_heights_of_the_points_in_the_rasters(small_run: Path) -> None:
    layers = ElementTree.parse(small_run / "report/map.qgs").findall("projectlayers/maplayer[@type='raster']")
    x, y, z = (column.to_numpy()[::20] for column in pq.read_table(small_run / "points", columns=list("xyz")))
    found = {}
    for layer in layers:
        with rasterio.open(small_run / "report" / layer.findtext("datasource")) as file:
            found[layer.findtext("layername")] = np.array(list(file.sample(zip(x, y, strict=True))))
    assert np.nanmedian(np.abs(found["height (m)"][:, 0] - z)) < 0.2
    assert np.median(found["orthophoto"][:, 3]) == np.median(found["shaded surface"][:, 3]) == 255
    assert np.nanmedian(found["overlap (photos)"]) >= 2


@pytest.mark.slow
@settings(max_examples=200, deadline=None)
@given(
    st.lists(st.tuples(st.floats(-60.0, 60.0), st.floats(-60.0, 60.0)), min_size=1, max_size=40),
    st.tuples(st.floats(0.0, 8e5), st.floats(0.0, 9e6)),
)
def test_the_covered_area_contains_the_points_and_little_else(
    points: list[tuple[float, float]], corner: tuple[float, float]
) -> None:
    xy = np.array(points) + corner
    area = shapely.from_wkt(outline_wkt(xy, 2.0))
    assert area.is_valid
    assert shapely.covers(area, shapely.points(xy)).all()
    assert shapely.hausdorff_distance(area, shapely.MultiPoint(xy), densify=0.5) < 12.0


@pytest.mark.slow
def test_a_project_that_the_user_changed_stays_beside_the_new_one(small_run: Path, tmp_path: Path) -> None:
    run = copied(small_run, tmp_path / "run")
    project = run / "report/map.qgs"
    ours = project.read_text()
    mine = ours.replace("</qgis>", "<!-- my colours --></qgis>")
    project.write_text(mine)
    assert re.search(r"^report +fresh", epitransfer("status", run).stdout, re.MULTILINE)
    done = epitransfer("report", run, "--set", "report.title=Again")
    assert done.returncode == 0
    kept = run / "report/map-2.qgs"
    assert kept.read_text() == mine
    assert str(kept) in done.stderr
    assert project.read_text() == ours.replace(ours.partition("<title>")[2].partition("<")[0], "Again")
