"""A run of three small photos with dense points, and outlines for the settings of its products."""

from __future__ import annotations

import json
import shutil
from pathlib import Path

import numpy as np
import shapely

from epitransfer.pipeline.core.points.geoparquet import PointDataset, coordinates
from tests.support.flights import epitransfer

_WORKFLOW = """
[ingest]
photos = "photos"
[pair]
[match]
[refine]
[depth]
[fuse]
[dense]
max_image_px = 128
[surface]
[terrain]
[classes]
[orthophoto]
[mesh]
"""


def write_site(flight: Path, site: Path) -> Path:
    """Puts the photos and a workflow with all products into a new folder; returns the workflow."""
    (site / "photos").mkdir(parents=True)
    for photo in sorted((flight / "photos").iterdir())[:3]:
        shutil.copy2(photo, site / "photos")
    (site / "workflow.toml").write_text(_WORKFLOW)
    return site / "workflow.toml"


def run_site(flight: Path, site: Path) -> None:
    """Adds the finished `run` to such a folder."""
    done = epitransfer("run", write_site(flight, site), "--out", site / "run", "--jobs", 1)
    assert done.returncode == 0, done.stderr


def find_square(run: Path, east_m: float, north_m: float, edge_m: float) -> shapely.Polygon:
    """A square in the CRS of a run, at some distance from the median of its dense points."""
    xyz = np.concatenate([coordinates(table) for table in PointDataset(run / "dense/points").tables()])
    middle = np.median(xyz[:, :2], axis=0) + np.array([east_m, north_m])
    return shapely.Point(middle).buffer(edge_m / 2.0, cap_style="square")


def write_outlines(path: Path, *outlines: tuple[shapely.Polygon, dict[str, object]]) -> Path:
    """A GeoJSON file of polygons in UTM zone 17N, each with its properties."""
    features = [{"type": "Feature", "properties": one, "geometry": shape.__geo_interface__} for shape, one in outlines]
    crs = {"type": "name", "properties": {"name": "EPSG:32617"}}
    path.parent.mkdir(exist_ok=True)
    path.write_text(json.dumps({"type": "FeatureCollection", "crs": crs, "features": features}))
    return path
