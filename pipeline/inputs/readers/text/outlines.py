"""Reads outlines, and the lines of overlays, from GeoJSON, KML, KMZ, DXF, Shapefiles (also zipped) and GeoPackages."""

from __future__ import annotations

import json
import math
import re
import zlib
from collections import Counter
from collections.abc import Iterable, Iterator, Mapping, Sequence
from contextlib import contextmanager
from dataclasses import dataclass, field, replace
from itertools import compress
from pathlib import Path, PurePosixPath
from tempfile import TemporaryDirectory
from typing import Any
from xml.sax import SAXException
from zipfile import BadZipFile, ZipFile

import numpy as np
import shapely
from pyproj import CRS
from shapely.errors import ShapelyError
from shapely.geometry import shape

from epitransfer.pipeline.core.errors import InputError
from epitransfer.pipeline.core.files.text_encodings import decode_text
from epitransfer.pipeline.core.library_warnings import ignore_warnings
from epitransfer.pipeline.core.limits import (
    NESTING,
    OUTLINE_BYTES,
    OUTLINE_CORNERS,
    OUTLINES,
    OVERLAY_OBJECTS,
    Limit,
    check_limit,
)
from epitransfer.pipeline.core.progress import say
from epitransfer.pipeline.inputs.readers.text.kml_files import select_placemarks

FORMATS = "polygons as GeoJSON, KML, KMZ, DXF, Shapefile or GeoPackage"
HOLE_SUFFIX = "_HOLE"
"""A line has no holes. So in a drawing, the holes of the outlines on a layer lie on one with this suffix."""
_OVERLAY_FORMATS = "lines, polygons or points as DXF, KML, KMZ, GeoJSON, Shapefile or GeoPackage"
_DAMAGED = "its geometry is empty or damaged"
_NOT_CLOSED = "it is a line that is not closed, not a polygon"
_NAME_FIELDS = ("label", "title", "id")
_SHAPEFILE_PARTS = (".shp", ".shx", ".dbf", ".prj", ".cpg")
_SHAPEFILE, _GEOPACKAGE, _ZIP = b"\x00\x00\x27\x0a", b"SQLite format 3", b"PK"
_DXF = re.compile(r"(999 *\n.*\n *)*0\s+SECTION|AutoCAD Binary DXF")
_MALFORMED = (ValueError, TypeError, LookupError, AttributeError, OverflowError, ShapelyError)
# GDAL and PROJ raise kinds of RuntimeError; pyogrio an UnboundLocalError for a .prj file that is not UTF-8.
_UNREADABLE = (*_MALFORMED, OSError, RuntimeError, UnboundLocalError, EOFError, SAXException, BadZipFile, zlib.error)
# Crossings that change the area by less than this share come from a double click.
_SLIVER = 1e-3
# The arcs of a hatch are cut into other chords than those of its boundary.
_SAME_AS_HATCH = 0.02
_LARGEST_COORDINATE = 1e11
# Corners of an outline that is repaired: the number of crossings can grow with their square.
_MOST_REPAIRED = 300


@dataclass(frozen=True, slots=True)
class Outline:
    """A valid polygon of a file."""

    name: str
    polygon: shapely.Polygon  # x is east
    crs: CRS | None  # None if the file names none
    unit_m: float | None = None  # the unit that a drawing states, which may be another than that of the CRS
    properties: Mapping[str, Any] = field(default_factory=dict, compare=False, kw_only=True)


@dataclass(frozen=True, slots=True)
class DrawnShape:
    """Any geometry of a file; the other fields are those of an `Outline`."""

    name: str
    geometry: shapely.Geometry
    crs: CRS | None
    unit_m: float | None = None
    properties: Mapping[str, Any] = field(default_factory=dict, compare=False, kw_only=True)


@dataclass(frozen=True, slots=True)
class SkippedOutline:
    """A feature without a result."""

    name: str
    problem: str


@dataclass(frozen=True, slots=True)
class _ClosedShape:
    """A polygon of a drawing."""

    layer: str
    polygon: shapely.Polygon
    is_hatch: bool


@dataclass(frozen=True, slots=True)
class _OtherObjects:
    """The objects of a file that are hidden, or are no shapes."""

    counts: Mapping[str, int]  # by what they are


@dataclass(frozen=True, slots=True)
class _DxfFile:
    """A drawing, which gives other shapes for outlines than for overlays."""

    path: Path
    data: bytes

    def read_crs(self) -> CRS | None:
        """That of a .prj file beside it."""
        beside = _find_prj(self.path)
        return CRS.from_user_input(decode_text(beside.read_bytes())) if beside.is_file() else None


# Attributes, geometry (None if it is missing or damaged) and CRS.
_Feature = tuple[Mapping[str, Any], shapely.Geometry | None, CRS | None]
_Content = _Feature | _DxfFile | _OtherObjects


def read_outlines(path: Path) -> tuple[list[Outline], list[SkippedOutline]]:
    """The polygons of all layers, at least one, and the other features. A closed line counts as a polygon."""
    outlines: list[Outline] = []
    skipped: list[SkippedOutline] = []
    others = Counter[str]()
    where = str(path)
    with _open_features(path, OUTLINES, "E-VOLUME-01", "cannot read the outlines", FORMATS) as features:
        for number, one in enumerate(features, 1):
            for found in _list_outlines(one, number, where):
                if isinstance(found, _OtherObjects):
                    others.update(found.counts)
                elif isinstance(found, SkippedOutline):
                    skipped.append(found)
                else:
                    outlines.append(found)
                check_limit(OUTLINES, len(outlines) + len(skipped), where)
    if not outlines:
        skipped = [*_describe_others(others), *skipped]
        raise InputError(
            "E-VOLUME-01", "the file has no polygons that can be used", where=where,
            found="; ".join(f"{one.name}: {one.problem}" for one in skipped[:5]) or "no features", expected=FORMATS,
            hint="draw a polygon around each pile or site, make it visible, and save the edits of the layer",
        )  # fmt: skip
    for described in _describe_others(others):
        say(f"note: objects of {path.name} that are no outlines: {described.problem}")
    return outlines, skipped


def read_lines(path: Path) -> tuple[list[DrawnShape], list[SkippedOutline]]:
    """The lines and points of all layers, at least one, and the other objects. A polygon gives its rings."""
    shapes: list[DrawnShape] = []
    skipped: list[SkippedOutline] = []
    others = Counter[str]()
    where = str(path)
    with _open_features(path, OVERLAY_OBJECTS, "E-OVERLAY-01", "cannot read the overlay", _OVERLAY_FORMATS) as features:
        for number, one in enumerate(features, 1):
            for found in _list_shapes(one, where):
                if isinstance(found, _OtherObjects):
                    others.update(found.counts)
                elif isinstance(found, SkippedOutline):
                    skipped.append(found)
                elif lines := _trace_lines(found.geometry):
                    shapes.append(replace(found, geometry=lines))
                else:
                    skipped.append(SkippedOutline(found.name or str(number), _DAMAGED))
            check_limit(OVERLAY_OBJECTS, len(shapes) + len(skipped), where)
    skipped += _describe_others(others)
    if not shapes:
        raise InputError(
            "E-OVERLAY-01", "the overlay has nothing to draw", where=where,
            found="; ".join(f"{one.name}: {one.problem}" for one in skipped[:5]) or "no features",
            expected=_OVERLAY_FORMATS,
        )  # fmt: skip
    return shapes, skipped


@contextmanager
def _open_features(path: Path, limit: Limit, code: str, failure: str, formats: str) -> Iterator[Iterator[_Content]]:
    """What a file holds. Any error of reading within the block becomes an InputError with these texts."""
    try:
        # GDAL warns of open rings and damaged features, which are handled here.
        with TemporaryDirectory() as scratch, ignore_warnings(Warning):
            yield _features(_main_file(path), Path(scratch), str(path), limit)
    except _UNREADABLE as error:
        raise InputError(code, failure, where=str(path), found=str(error)[:200], expected=formats) from error


def _list_outlines(content: _Content, number: int, where: str) -> Iterable[Outline | SkippedOutline | _OtherObjects]:
    if isinstance(content, tuple):
        return _split_feature(content, number, where)
    return _dxf_outlines(content, where) if isinstance(content, _DxfFile) else [content]


def _list_shapes(content: _Content, where: str) -> Iterable[DrawnShape | SkippedOutline | _OtherObjects]:
    if isinstance(content, tuple):
        fields, geometry, crs = content
        return [DrawnShape(_name(fields), geometry, crs)]
    return _dxf_shapes(content, where) if isinstance(content, _DxfFile) else [content]


def _describe_others(counts: Mapping[str, int]) -> list[SkippedOutline]:
    """One entry for all, if there are any."""
    text = ", ".join(f"{count} {what}" for what, count in counts.items())
    return [SkippedOutline("other objects", text[:400])] if counts else []


def _trace_lines(geometry: shapely.Geometry | None) -> shapely.Geometry | None:
    """A collection of single lines, or of points if it has none; None if it is empty or damaged."""
    if not _has_corners(geometry):
        return None
    parts = shapely.get_parts(geometry)
    while any(hasattr(part, "geoms") for part in parts):
        parts = shapely.get_parts(parts)
    lines = [*shapely.get_rings(parts), *(part for part in parts if isinstance(part, shapely.LineString))]
    if corners := [shapely.get_coordinates(line) for line in lines if not line.is_empty]:
        # A point beside lines only places their label.
        return shapely.MultiLineString(corners)
    return shapely.MultiPoint(shapely.get_coordinates(parts))


def _split_feature(feature: _Feature, number: int, where: str) -> Iterator[Outline | SkippedOutline]:
    fields, geometry, crs = feature
    name = _name(fields) or str(number)
    check_limit(OUTLINE_CORNERS, shapely.get_num_coordinates(geometry) - 1, f"{where}, outline {name}")
    for found in map(_polygon_or_problem, _parts(geometry)):
        yield SkippedOutline(name, found) if isinstance(found, str) else Outline(name, found, crs, properties=fields)


def _find_prj(drawing: Path) -> Path:
    small = drawing.with_suffix(".prj")
    return small if small.exists() else drawing.with_suffix(".PRJ")


def outline_files(path: Path) -> list[Path]:
    """The files that hold the outlines: a Shapefile has several, and an open GeoPackage keeps edits beside it."""
    parts = [path, _find_prj(path) if path.suffix.lower() == ".dxf" else Path(f"{path}-wal")]
    if path.suffix.lower() in _SHAPEFILE_PARTS:
        parts = [path.with_suffix(end) for part in _SHAPEFILE_PARTS for end in (part, part.upper())]
    return [part for part in parts if part.is_file() and part.stat().st_size]


def _main_file(path: Path) -> Path:
    """The .shp file for any part of a Shapefile."""
    if path.suffix.lower() not in _SHAPEFILE_PARTS[1:]:
        return path
    return path.with_suffix(".SHP" if path.suffix.isupper() else ".shp")


def _features(path: Path, scratch: Path, where: str, limit: Limit, *, unzip: bool = True) -> Iterator[_Content]:
    """Tells the format by the content. GDAL gets only ours: some others make it open further files and URLs."""
    with path.open("rb") as file:
        data = file.read(OUTLINE_BYTES.most + 1)
    check_limit(OUTLINE_BYTES, len(data), where)
    if unzip and data.startswith(_ZIP):
        for member in _extract(path, scratch, where):
            yield from _features(member, scratch, where, limit, unzip=False)
    elif data.startswith(_SHAPEFILE) and not any(path.with_suffix(end).exists() for end in (".shx", ".SHX")):
        raise ValueError(f"{path.stem}.shx is missing; copy the .shx, .dbf and .prj files with the .shp file")
    elif data.startswith((_SHAPEFILE, _GEOPACKAGE)):
        yield from _layer_features(path, limit)
    elif (text := decode_text(data).strip()).startswith("<"):
        placemarks, others = select_placemarks(data, where, limit)
        (scratch / "placemarks.kml").write_bytes(placemarks)
        yield from _layer_features(scratch / "placemarks.kml", limit)
        yield _OtherObjects(others)
    elif text.startswith("{"):
        yield from _geojson_features(text, where, limit)
    elif _DXF.match(text):
        yield _DxfFile(path, data)
    elif text.startswith("AC10"):
        raise ValueError("a DWG; save the drawing as DXF")
    else:
        raise ValueError("another format" if text else "an empty file")


def _extract(path: Path, folder: Path, where: str) -> list[Path]:
    """Unpacks the files with outlines from an archive."""
    main = (".kml", ".shp", ".gpkg", ".geojson", ".dxf")
    with ZipFile(path) as archive:
        members = [
            one
            for one in archive.infolist()
            if one.filename.lower().endswith((*main, *_SHAPEFILE_PARTS))
            if not PurePosixPath(one.filename).name.startswith(".")
        ]
        check_limit(OUTLINE_BYTES, sum(one.file_size for one in members), where)
        files = [Path(archive.extract(one, folder / "archive")) for one in members]
    return [file for file in files if file.suffix.lower() in main]


def _dxf_shapes(file: _DxfFile, where: str) -> Iterator[DrawnShape | SkippedOutline | _OtherObjects]:
    """All shapes of a drawing, named after their layers."""
    from epitransfer.pipeline.inputs.readers.text.dxf.shapes import ShapeReader  # noqa: PLC0415 - ezdxf is slow to import

    crs = file.read_crs()
    drawing = ShapeReader(file.data, where, OVERLAY_OBJECTS, with_lines=True)
    for layer, geometry in drawing.read_shapes():
        yield DrawnShape(layer, geometry, crs, drawing.unit_m)
    yield from (SkippedOutline(layer, _DAMAGED) for layer in drawing.damaged)
    yield from (SkippedOutline(layer, problem) for layer, problem in drawing.problems)
    yield _OtherObjects(drawing.others)


def _dxf_outlines(file: _DxfFile, where: str) -> Iterator[Outline | SkippedOutline | _OtherObjects]:
    """The closed shapes of a drawing, once each, named after their layers."""
    from epitransfer.pipeline.inputs.readers.text.dxf.shapes import ShapeReader  # noqa: PLC0415 - ezdxf is slow to import

    crs = file.read_crs()
    drawing = ShapeReader(file.data, where, OUTLINES)
    problems, closed = [], []
    for layer, geometry in drawing.read_shapes():
        check_limit(OUTLINE_CORNERS, shapely.get_num_coordinates(geometry) - 1, where)
        for part in _parts(geometry):
            found = _polygon_or_problem(part)
            if isinstance(found, str):
                problems.append((layer, found))
            else:
                closed.append(_ClosedShape(layer, found, is_hatch=isinstance(part, shapely.Polygon)))
            check_limit(OUTLINES, len(closed), where)
    problems += [(layer, _NOT_CLOSED) for layer in drawing.open_lines]
    problems += [(layer, _DAMAGED) for layer in drawing.damaged]
    problems += drawing.problems
    closed, repeated = _drop_repeated(_cut_holes(closed))
    in_layer, counted = Counter(one.layer for one in closed), Counter[str]()
    for one in closed:
        counted[one.layer] += 1
        name = f"{one.layer} {counted[one.layer]}" if in_layer[one.layer] > 1 else one.layer
        yield Outline(name, one.polygon, crs, drawing.unit_m, properties={"name": name})
    for (layer, problem), count in Counter([*problems, *repeated]).items():
        yield SkippedOutline(layer if count == 1 else f"{layer} ({count} objects)", problem)
    yield _OtherObjects(drawing.others)


def _cut_holes(shapes: Sequence[_ClosedShape]) -> list[_ClosedShape]:
    """Cuts each shape on a layer with `HOLE_SUFFIX` out of the smallest outline around it on the layer without."""
    tree = shapely.STRtree([one.polygon for one in shapes])
    holes: dict[int, list[int]] = {}
    for number, hole in enumerate(shapes):
        around = tree.query(hole.polygon, "within") if hole.layer.upper().endswith(HOLE_SUFFIX) else ()
        if owners := [k for k in around if shapes[k].layer.upper() + HOLE_SUFFIX == hole.layer.upper()]:
            holes.setdefault(min(owners, key=lambda k: shapes[k].polygon.area), []).append(number)
    cut = dict(enumerate(shapes))
    for owner, numbers in holes.items():
        rest = shapes[owner].polygon.difference(shapely.union_all([shapes[k].polygon for k in numbers]))
        if isinstance(rest, shapely.Polygon) and not rest.is_empty and {owner, *numbers} <= cut.keys():
            cut[owner] = replace(shapes[owner], polygon=rest)
            for number in numbers:
                del cut[number]
    return list(cut.values())


def _drop_repeated(shapes: Sequence[_ClosedShape]) -> tuple[list[_ClosedShape], list[tuple[str, str]]]:
    """The shapes without copies, and layer and reason of each that is dropped.

    A hatch that fills another shape gives it only its islands. The line around an island is no outline, unless another
    hatch fills it.
    """
    joined, dropped = list(shapes), []
    filled = [shapely.Polygon(one.polygon.exterior) for one in shapes]
    areas, tree = shapely.area(filled), shapely.STRtree(filled)
    is_kept = np.zeros(len(shapes), np.bool_)
    is_hatched = np.array([one.is_hatch for one in shapes], np.bool_)

    def find_kept(polygon: shapely.Polygon, share: float) -> int | None:
        tolerance = share * polygon.area
        near = tree.query(polygon)
        near = near[is_kept[near] & (np.abs(areas[near] - polygon.area) <= tolerance)]
        return next((k for k in near if filled[k].symmetric_difference(polygon).area <= tolerance), None)

    for number in sorted(range(len(shapes)), key=lambda number: shapes[number].is_hatch):
        one = shapes[number]
        same = find_kept(filled[number], _SAME_AS_HATCH if one.is_hatch else _SLIVER)
        is_kept[number] = same is None
        if same is not None and one.is_hatch:
            is_hatched[same] = True
            joined[same] = replace(joined[same], polygon=_cut_islands(joined[same].polygon, one.polygon))
        elif same is not None:
            dropped.append((one.layer, f"it repeats an outline of the layer {shapes[same].layer}"))
    for one in compress(joined, is_kept & is_hatched):
        for ring in one.polygon.interiors:
            line = find_kept(shapely.Polygon(ring), _SAME_AS_HATCH)
            if line is not None and not is_hatched[line]:
                is_kept[line] = False
                dropped.append(
                    (shapes[line].layer, f"a hatch makes it an island in an outline of the layer {one.layer}")
                )
    return list(compress(joined, is_kept)), dropped


def _cut_islands(polygon: shapely.Polygon, hatch: shapely.Polygon) -> shapely.Polygon:
    """A polygon without the islands of the hatch that fills it."""
    if not hatch.interiors:
        return polygon
    rest = polygon.difference(shapely.MultiPolygon([shapely.Polygon(ring) for ring in hatch.interiors]))
    return rest if isinstance(rest, shapely.Polygon) and not rest.is_empty else hatch


def _layer_features(path: Path, limit: Limit) -> Iterator[_Feature]:
    import pyogrio  # noqa: PLC0415 - imports pandas, which takes a second

    for layer, (_, kind) in enumerate(pyogrio.list_layers(path)):
        # A table, such as the styles of QGIS.
        if kind is None:
            continue
        about, _, shapes, columns = pyogrio.raw.read(
            path, layer=layer, force_2d=True, max_features=limit.most + 1, datetime_as_string=True
        )
        crs = CRS.from_user_input(about["crs"]) if about["crs"] else None
        for geometry, *values in zip(shapely.from_wkb(shapes, on_invalid="fix"), *columns, strict=True):
            yield dict(zip(about["fields"], values, strict=True)), geometry, crs


def _geojson_features(text: str, where: str, limit: Limit) -> Iterator[_Feature]:
    """Without GDAL, which does not say whether the file names a CRS, and takes an unknown one for WGS 84."""
    codes = np.frombuffer(re.sub(r'"[^"]*"', "", re.sub(r"\\.", "", text)).encode(errors="replace"), np.uint8)
    brackets = codes[np.isin(codes, list(b"[]{}"), kind="sort")]
    steps = np.where(np.isin(brackets, list(b"[{"), kind="sort"), np.int8(1), np.int8(-1))
    check_limit(NESTING, int(steps.cumsum(dtype=np.int32).max(initial=0)), where)
    content = json.loads(text)
    named = (content.get("crs") or {}).get("properties", {})
    crs = CRS.from_user_input(named.get("name") or named.get("code")) if named else None
    features = content.get("features", [content])
    check_limit(limit, len(features), where)
    for feature in features:
        fields: dict[str, Any] = {}
        try:
            fields = {"id": feature.get("id"), **(feature.get("properties") or {})}
            geometry = shapely.force_2d(shape(feature.get("geometry", feature)))
        except _MALFORMED:
            geometry = None
        yield fields, geometry, crs


def _name(fields: Mapping[str, Any]) -> str:
    """The value of a usual field for names, in any case; else of one such as `pile_name`."""
    # An empty number is NaN, and makes a column of integers one of floats.
    texts = {
        key.lower(): f"{value:.15g}" if isinstance(value, float) else str(value).strip()
        for key, value in fields.items()
        if value is not None and not (isinstance(value, float) and math.isnan(value))
    }
    keys = ("name", *(key for key in texts if key.endswith("name")), *_NAME_FIELDS)
    return next((texts[key] for key in keys if texts.get(key)), "")


def _parts(geometry: shapely.Geometry | None) -> list[shapely.Geometry | None]:
    """The single geometries of a feature. A point beside others only places its label."""
    if geometry is None or geometry.is_empty or not hasattr(geometry, "geoms"):
        return [geometry]
    parts = [part for member in geometry.geoms for part in _parts(member)]
    return [part for part in parts if not isinstance(part, shapely.Point)] or parts[:1]


def _has_corners(geometry: shapely.Geometry | None) -> bool:
    corners = shapely.get_coordinates(geometry)
    return bool(len(corners) and np.all(np.abs(corners) < _LARGEST_COORDINATE))


def _polygon_or_problem(geometry: shapely.Geometry | None) -> shapely.Polygon | str:
    if geometry is None or not _has_corners(geometry):
        return _DAMAGED
    corners = shapely.get_coordinates(geometry)
    if isinstance(geometry, shapely.Point):
        return "it is a point, not a polygon"
    if isinstance(geometry, shapely.LineString):
        if not geometry.is_closed or len(corners) < 4:
            return _NOT_CLOSED
        geometry = shapely.Polygon(corners)
    if geometry.is_valid:
        return geometry
    if not geometry.convex_hull.area:
        return "it has no area"
    if len(corners) <= _MOST_REPAIRED:
        pieces = shapely.get_parts(shapely.make_valid(geometry, method="structure", keep_collapsed=False))
        sizes = shapely.area(pieces)
        if sizes.any() and np.allclose([sizes.sum(), geometry.area], sizes.max(), rtol=_SLIVER, atol=0.0):
            return pieces[sizes.argmax()]
    return "it crosses itself; move its corners in a GIS"
