"""Exports a run in every format, and opens each file with programs that did not write it.

usage: python -m benchmarks.flights.exported_files FOLDER RUN --python OTHER/bin/python [--programs BIN] [--qgis]

OTHER is an environment with pymeshlab, open3d, trimesh, Pillow, ezdxf, tifffile, imagecodecs and colmap-wrapper, and
with pyarrow 17 and geopandas 1.0 of 2024. BIN has pdal and GDAL's programs. With --qgis, the system's QGIS (Debian:
python3-qgis) draws terrain and contours into map.png. The exit code is 1 if a reader fails, or finds other values than
were written. Tiles and the mesh must also lie where the GeoTIFFs of the orthophoto and the surface do.
"""

from __future__ import annotations

import argparse
import json
import os
import struct
import subprocess
from itertools import product
from pathlib import Path
from typing import Any

import cv2
import geopandas
import numpy as np
import pycolmap
import rasterio
import yaml

from epitransfer.pipeline.core.export_settings import ExportFile
from epitransfer.pipeline.core.points.geoparquet import PointDataset
from epitransfer.pipeline.products.exports.formats import FORMATS
from epitransfer.stages.commands.export import export_product

SYSTEM_PYTHON = "/usr/bin/python3"
# The number of points, lines or cells, and the mean of their z or first band, by the name of the reader.
Findings = dict[str, tuple[int, float]]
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


def read_mesh(path: Path) -> tuple[dict[str, Any], np.ndarray]:
    """The extras of a .glb file, and its vertices (n, 3)."""
    data = path.read_bytes()
    (length,) = struct.unpack_from("<I", data, 12)
    gltf, vertices = json.loads(data[20 : 20 + length]), []
    for part in gltf["meshes"][0]["primitives"]:
        accessor = gltf["accessors"][part["attributes"]["POSITION"]]
        start = 28 + length + gltf["bufferViews"][accessor["bufferView"]]["byteOffset"]
        vertices.append(np.frombuffer(data, "<f4", 3 * accessor["count"], start).reshape(-1, 3))
    return gltf["asset"]["extras"], np.concatenate(vertices)


def check_mesh(path: Path, surface: Path) -> bool:
    """Whether the georeference puts half of the vertices within a cell's edge of the surface; others lie on walls."""
    extras, vertices = read_mesh(path)
    x, y, z, _ = extras["crs_from_model"] @ np.column_stack([vertices, np.ones(len(vertices))]).T
    with rasterio.open(surface) as file:
        error = np.nanmedian(np.abs(np.ma.stack([*file.sample(np.c_[x, y], 1, masked=True)]).filled(np.nan)[:, 0] - z))
    print(f"{path.name:16} vertices are typically {error:.4f} from {surface.name}")
    return error < extras["cell_m"]


def check_tiles(path: Path, orthophoto: Path, programs: Path) -> bool:
    """Whether GDAL warps the tiles back onto the GeoTIFF, to a tenth of a cell in each quarter of its middle."""
    back = path.with_suffix(".back.tif")
    with rasterio.open(orthophoto) as file:
        grid = "-t_srs", file.crs.to_wkt(), "-te", *file.bounds, "-ts", file.width, file.height
        output(programs / "gdalwarp", "-q", "-overwrite", "-novshift", "-et", 0, "-r", "bilinear", *grid, path, back)
        rows, columns = ([(k * count // 4, (k + 1) * count // 4) for k in (1, 2)] for count in file.shape)
        with rasterio.open(back) as other:
            pairs = (
                [one.read(2, window=at, out_dtype="float32") for one in (file, other)] for at in product(rows, columns)
            )
            shift = max(np.hypot(*cv2.phaseCorrelate(*pair)[0]) for pair in pairs)
    reader = output(programs / "gdalinfo", "--version").split()[:2]
    print(f"{path.name:16} {' '.join(reader):24} at most {shift:.2f} cells from {orthophoto.name}")
    return shift < 0.1


def written_values(path: Path, run: Path) -> tuple[int, float]:
    """What the file should hold: the points of the run, or what the library that wrote it reads back."""
    if path.suffix == ".tif":
        with rasterio.open(path) as file:
            values = file.read(1)[np.isfinite(file.read(1))]
    elif path.suffix == ".glb":
        values = read_mesh(path)[1][:, 1]
    elif path.suffix == ".obj":
        values = np.loadtxt((line for line in path.read_text("utf-8").splitlines() if line[:2] == "v "), usecols=3)
    elif path.suffix == ".colmap":
        values = np.array([point.xyz[2] for point in pycolmap.Reconstruction(path).points3D.values()])
    elif path.suffix == ".yaml":
        values = np.array(yaml.safe_load(path.read_text().removeprefix("%YAML:1.0"))["camera_matrix"]["data"])
    elif path.stem == "contours":
        values = np.array([line.coords[0][2] for line in geopandas.read_file(path).geometry])
    else:
        values = np.concatenate([table["z"] for table in PointDataset(run / "points").tables()])
    return len(values), float(values.mean(dtype=float))


def read_with_others(path: Path, python: Path, programs: Path) -> Findings:
    """What other programs find in a file."""
    if path.suffix == ".yaml":
        storage = cv2.FileStorage(str(path), cv2.FILE_STORAGE_READ)
        data = storage.getNode("camera_matrix").getNode("data")
        return {f"OpenCV {cv2.__version__}": (data.size(), np.mean([data.at(k).real() for k in range(data.size())]))}
    if path.suffix in (".las", ".laz"):
        info = json.loads(output(programs / "pdal", "info", "--stats", "--dimensions=Z", path))
        (z,) = info["stats"]["statistic"]
        return {f"PDAL {info['pdal_version'].split()[0]}": (z["count"], z["average"])}
    return json.loads(output(python, Path(__file__).with_name("other_readers.py"), path).splitlines()[-1])


def crs_in_gdal(path: Path, programs: Path) -> str:
    """The name of the CRS that GDAL or PDAL finds in a file, or beside it."""
    if path.suffix == ".tif":
        text = json.loads(output(programs / "gdalinfo", "-json", path))["coordinateSystem"]["wkt"]
    elif path.suffix in (".las", ".laz"):
        text = json.loads(output(programs / "pdal", "info", "--metadata", path))["metadata"]["comp_spatialreference"]
    elif path.suffix in (".gpkg", ".csv"):
        columns = ("-oo", "X_POSSIBLE_NAMES=x", "-oo", "Y_POSSIBLE_NAMES=y") if path.suffix == ".csv" else ()
        layer = json.loads(output(programs / "ogrinfo", "-json", *columns, path))["layers"][0]
        text = (layer["geometryFields"][0]["coordinateSystem"] or {}).get("wkt", '"none"')
    elif path.suffix == ".glb":
        text = output(programs / "gdalsrsinfo", "-o", "wkt2", read_mesh(path)[0]["crs"])
    elif path.with_suffix(".prj").exists():
        text = output(programs / "gdalsrsinfo", "-o", "wkt2", path.with_suffix(".prj"))
    else:
        return ""
    return text.split('"')[1]


def main() -> None:
    """Prints one line for each file and reader."""
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("folder", type=Path)
    parser.add_argument("run", type=Path)
    parser.add_argument("--python", type=Path, required=True)
    parser.add_argument("--programs", type=Path, default=Path("/usr/bin"))
    parser.add_argument("--qgis", action="store_true")
    options = parser.parse_args()
    files, agree = [], True
    for number, row in enumerate(FORMATS):
        # Each in a folder of its own, so that none finds the .prj file of another.
        files.append(options.folder / str(number) / f"{row.products[0]}{row.suffixes[0]}")
        files[-1].parent.mkdir(parents=True, exist_ok=True)
        export_product(options.run, ExportFile(to=str(files[-1]), product=row.products[0]), overwrite=True)
    by_name = {path.name: path for path in files}
    agree &= check_mesh(by_name["mesh.glb"], by_name["surface.tif"])
    for path in (options.run / "points", *files):
        if path.suffix in (".kmz", ".mbtiles"):
            agree &= check_tiles(path, by_name["orthophoto.tif"], options.programs)
            continue
        # Its tiles are .glb files.
        if path.suffix == ".json":
            continue
        count, mean = written_values(path, options.run)
        findings, crs = read_with_others(path, options.python, options.programs), crs_in_gdal(path, options.programs)
        agree &= bool(findings)
        for reader, found in findings.items():
            # Decoders of JPEG round differently.
            same = found[0] == count and abs(found[1] - mean) < (0.5 if path.stem == "orthophoto" else 1e-3)
            print(f"{path.name:16} {reader:24} {found[0]:9,} {found[1]:9.3f} {'same' if same else 'OTHER':5} {crs}")
            agree &= same
    if options.qgis:
        layers = sorted(files, key=lambda path: (path.name != "contours.gpkg", path.stem != "terrain"))
        shown = [path for path in layers if path.suffix in (".tif", ".gpkg", ".dxf")]
        print(output(SYSTEM_PYTHON, "-c", IN_QGIS, options.folder / "map.png", *shown), end="")
    raise SystemExit(not agree)


if __name__ == "__main__":
    main()
