"""One export, with all that its writer gets."""

from __future__ import annotations

from collections.abc import Iterator, Mapping
from contextlib import contextmanager
from dataclasses import dataclass
from functools import cache
from pathlib import Path
from typing import Any

import shapely

from epitransfer.pipeline.core.export_settings import Product
from epitransfer.pipeline.core.files.layout import ORTHOPHOTO_FILE, PRODUCTS
from epitransfer.pipeline.core.geodesy.units import metres_per_unit
from epitransfer.pipeline.core.points.geoparquet import PointDataset
from epitransfer.pipeline.core.points.selection import describe_points, select_quality
from epitransfer.pipeline.core.progress import say
from epitransfer.pipeline.core.stage_records import MISSING
from epitransfer.pipeline.core.workers.work import Work
from epitransfer.pipeline.products.classes.class_map import ClassMap
from epitransfer.pipeline.products.exports.files import Provenance, new_file
from epitransfer.pipeline.products.measuring.areas import read_area
from epitransfer.pipeline.products.rasters.surface import Surface
from epitransfer.pipeline.products.rasters.terrain import TerrainModel
from epitransfer.pipeline.quality.verdict import Judgement
from epitransfer.stages.commands.export_needs import find_stage
from epitransfer.stages.commands.export_requests import ExportRequest
from epitransfer.stages.commands.run_volumes import RunVolumes, measure_run
from epitransfer.stages.engine.plan import PlannedProduct
from epitransfer.stages.engine.results import check_same_results, open_points
from epitransfer.stages.engine.run_folder import RunFolder
from epitransfer.stages.engine.surfaces import open_classes, open_surface


class MapReader:
    """Reads each part of a map once for all files of a command, so that no note is repeated."""

    def __init__(self, run: Path) -> None:
        self.run = run  # as the user has named it
        self._open_points = cache(open_points)
        self._read_area = cache(read_area)
        self._measure = cache(measure_run)

    def open_points(self, request: ExportRequest) -> PointDataset:
        """All points of the map, in the CRS of a request."""
        return self._open_points(self.run, request.crs, dense=request.row.dense)

    def read_area(self, request: ExportRequest) -> shapely.Geometry | None:
        """The area of a request in that CRS. The PDF has its own words for outlines that are off the map."""
        is_cut = request.area and request.product is not Product.REPORT
        return self._read_area(request.area, self.open_points(request)) if is_cut else None

    def measure(self, request: ExportRequest) -> RunVolumes:
        """The volumes in the outlines of a request."""
        return self._measure(self.run, request.area, request.base, request.crs, request.max_quality)


@dataclass(frozen=True, slots=True)
class ExportJob:
    """A request with its points and its products, in the CRS that it asks for."""

    run: RunFolder
    request: ExportRequest
    provenance: Provenance
    map_key: str  # the key of the provenance without the texts of a report
    verdict: Judgement | None
    reader: MapReader
    products: Mapping[Product, PlannedProduct]
    work: Work

    @property
    def points(self) -> PointDataset:
        """All points of the map."""
        return self.reader.open_points(self.request)

    @property
    def area(self) -> shapely.Geometry | None:
        """The part of the map to write; None for all of it."""
        return self.reader.read_area(self.request)

    @property
    def cell(self) -> float | None:
        """In the unit of the CRS."""
        return self.request.cell and self.request.cell / float(metres_per_unit(self.points.crs)[0])

    def open_run(self, product: Product) -> RunFolder:
        """The run that has a product; raises the error that kept its stage from making it."""
        return self.products[product].open()

    def find_folder(self, product: Product) -> Path:
        """The output of the stage of a product."""
        return self.open_run(product).output_path(PRODUCTS[find_stage(product)])

    def is_from_dense(self, product: Product) -> bool:
        """Whether a product was made from the dense points. It may have outlived them."""
        record = self.open_run(product).manifest["stages"][find_stage(product)]
        return bool(record["parts"]["dense"] != MISSING)

    def describe_source(self, product: Product) -> str:
        """The points that a product was made from."""
        is_dense = self.is_from_dense(product)
        if is_dense == self.points.is_dense:
            return describe_points(select_quality(self.points, self.request.max_quality))
        return f"{self.open_run(product).facts.dense.points} dense points" if is_dense else "sparse points"

    def open_surface(self) -> Surface:
        """The surface of the whole map."""
        return open_surface(self.open_run(Product.SURFACE), self.points, self.work, self.request.max_quality)

    def open_terrain(self) -> TerrainModel:
        """The terrain of at least the area."""
        return TerrainModel.load(self.find_folder(Product.TERRAIN), self.points.crs)

    def open_classes(self) -> ClassMap:
        """The classes of at least the area. Those for points are in the CRS of the run."""
        run = self.open_run(Product.CLASSES)
        return open_classes(run, self.points.crs if self.products[Product.CLASSES].options.crs else None)

    def open_mosaic(self, product: Product) -> Path:
        """The GeoTIFF of the orthophoto, or of other values. Says again what an earlier command has said of it."""
        path = self.find_folder(product) / ORTHOPHOTO_FILE
        if not self.products[product].is_new:
            for message in self.open_run(product).facts.orthophoto.messages:
                say(message)
        return path

    @contextmanager
    def new_file(self) -> Iterator[Path]:
        """A temporary path, whose file becomes the export."""
        request = self.request
        crs = self.points.crs if request.row.opens_points else None
        with new_file(
            request.to, crs, overwrite=request.overwrite, export_format=request.format, provenance=self.provenance
        ) as path:
            yield path
            check_same_results(self.run)

    def write(self, *arguments: object, **named: object) -> Any:
        """Calls the writer of the format."""
        return self.request.format.write(*arguments, **named, verdict=self.verdict)
