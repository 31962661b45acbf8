"""Exports every product of some runs, and opens each file with programs that did not write it.

usage: python -m benchmarks.flights.exported_files FOLDER RUN... [--only FILE...]

Needs the system's GDAL and QGIS (Debian: gdal-bin, python3-qgis). QGIS also draws terrain and contours into map.png.
"""

from __future__ import annotations

import argparse
import json
import os
import subprocess
from pathlib import Path

import laspy
import numpy as np
import pycolmap

from stages.commands.export import export_product
from stages.runs.results import has_dense_points

SYSTEM_PYTHON = "/usr/bin/python3"
FILES = (
    "contours.gpkg",
    "terrain.tif",
    "contours.dxf",
    "surface.tif",
    "orthophoto.tif",
    "points.copc.laz",
    "model.colmap",
)
IN_QGIS = """
import os, sys
from qgis.core import *
from qgis.PyQt.QtCore import QSize
from qgis.PyQt.QtGui import QColor
app = QgsApplication([], False)
app.initQgis()
layers = [(QgsRasterLayer if name.endswith(".tif") else QgsVectorLayer)(name, name) for name in sys.argv[2:]]
for layer in layers:
    assert layer.isValid() and layer.extent().intersects(layers[0].extent()), layer.name()
    if layer.name().endswith(".gpkg"):
        layer.renderer().symbol().setColor(QColor("black"))
view = QgsMapSettings()
view.setLayers(layers[:2])
view.setExtent(layers[0].extent())
view.setOutputSize(QSize(1000, 800))
job = QgsMapRendererSequentialJob(view)
job.start()
job.waitForFinished()
job.renderedImage().save(sys.argv[1])
print("QGIS", Qgis.QGIS_VERSION, "opens", len(layers), "files", flush=True)
os._exit(0)
"""


def output(*command: object) -> str:
    """What a program of the system prints; it must succeed."""
    environment = {"PATH": os.defpath, "HOME": str(Path.home()), "QT_QPA_PLATFORM": "offscreen"}
    return subprocess.run([*map(str, command)], env=environment, stdout=subprocess.PIPE, text=True, check=True).stdout


def describe(path: Path) -> str:
    """What another program finds in a file."""
    if path.suffix == ".tif":
        output(SYSTEM_PYTHON, "-m", "osgeo_utils.samples.validate_cloud_optimized_geotiff", path)
        found = json.loads(output("gdalinfo", "-json", "-checksum", path))
        return f"GDAL: valid COG, {found['size']}, {found['coordinateSystem']['wkt'].splitlines()[0]}"
    if path.suffix == ".colmap":
        model = pycolmap.Reconstruction(path)
        model.update_point_3d_errors()
        return f"pycolmap: {model.compute_mean_reprojection_error():.2f} px, {model.num_points3D()} points"
    if path.suffix == ".laz":
        with laspy.CopcReader.open(path) as reader:
            classes = np.asarray(reader.query().classification)
        return f"laspy: {len(classes)} points, {np.mean(classes == 2):.0%} ground"
    lines = output("ogrinfo", "-ro", "-so", "-al", path).splitlines()
    return "GDAL: " + ", ".join(line for line in lines if line.startswith(("Geometry:", "Feature Count")))


def main() -> None:
    """Prints one line per file, with the CPU time of its export."""
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("folder", type=Path)
    parser.add_argument("runs", type=Path, nargs="+")
    parser.add_argument("--only", nargs="+", choices=FILES, default=FILES)
    options = parser.parse_args()
    for run in options.runs:
        folder = options.folder / run.name
        folder.mkdir(parents=True, exist_ok=True)
        products = {"model": "points", "points": "dense" if has_dense_points(run) else "points"}
        for name in options.only:
            stem, began = name.partition(".")[0], sum(os.times()[:4])
            export_product(run, folder / name, product=products.get(stem, stem), overwrite=True)
            print(f"{run.name:10} {name:16} {sum(os.times()[:4]) - began:5.1f} s  {describe(folder / name)}")
        if layers := [folder / name for name in options.only if name.endswith((".tif", ".gpkg", ".dxf"))]:
            print(output(SYSTEM_PYTHON, "-c", IN_QGIS, folder / "map.png", *layers), end="")


if __name__ == "__main__":
    main()
