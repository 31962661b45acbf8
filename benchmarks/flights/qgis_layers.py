"""Draws each layer of QGIS projects and each other file with QGIS; exits with 1 if one is invalid or blank.

    /usr/bin/python3 benchmarks/flights/qgis_layers.py PICTURES RUN/report/map.qgs orthophoto.tif ...

It needs the Python that has QGIS (Debian: python3-qgis), and nothing of EpiTransfer.
"""

import os
import sys
from pathlib import Path

from qgis.core import (
    QgsApplication,
    QgsMapRendererSequentialJob,
    QgsMapSettings,
    QgsProject,
    QgsRasterLayer,
    QgsVectorLayer,
)
from qgis.PyQt.QtCore import QSize

_EDGE_PX = 400


def draw(layers: list, extent: object, path: Path) -> float:
    """Saves a picture of the layers; returns the share of it that they cover."""
    settings = QgsMapSettings()
    settings.setLayers(layers)
    settings.setDestinationCrs(layers[0].crs())
    settings.setOutputSize(QSize(_EDGE_PX, _EDGE_PX))
    settings.setExtent(extent)
    job = QgsMapRendererSequentialJob(settings)
    job.start()
    job.waitForFinished()
    image, steps = job.renderedImage(), range(0, _EDGE_PX, 2)
    image.save(str(path))
    return sum(image.pixel(x, y) != 0xFFFFFFFF for x in steps for y in steps) / len(steps) ** 2


def check(file: Path, pictures: Path) -> bool:
    """Prints one line for each layer of a file."""
    if file.suffix == ".qgs":
        project = QgsProject.instance()
        project.read(str(file))
        layers = project.layerTreeRoot().layerOrder()
        draw(project.layerTreeRoot().checkedLayers(), layers[-1].extent(), pictures / f"{file.name}.png")
    else:
        layers = [(QgsRasterLayer if file.suffix == ".tif" else QgsVectorLayer)(str(file), file.stem)]
    extent, good = layers[-1].extent(), True
    for layer in layers:
        extent.combineExtentWith(layer.extent())
    for number, layer in enumerate(layers):
        covered = draw([layer], extent, pictures / f"{file.name}.{number}.png") if layer.isValid() else 0.0
        print(f"{file.name}: {layer.name()}; {layer.crs().description() or 'no CRS'}; covers {covered:.2%}")
        good &= covered > 0.0
    return good


if __name__ == "__main__":
    if len(sys.argv) < 3:
        sys.exit(__doc__)
    os.environ.setdefault("QT_QPA_PLATFORM", "offscreen")
    application = QgsApplication([], False)
    application.initQgis()
    Path(sys.argv[1]).mkdir(parents=True, exist_ok=True)
    results = [check(Path(name).resolve(), Path(sys.argv[1])) for name in sys.argv[2:]]
    application.exitQgis()
    sys.exit(not all(results))
