"""Selects the shapes of a drawing for outlines or overlays: those of the model space on visible layers."""

from __future__ import annotations

import re
from collections import Counter, defaultdict
from collections.abc import Iterable, Iterator, Sequence

import numpy as np
import shapely
from ezdxf.entities.dictionary import Dictionary
from ezdxf.entities.dxfentity import DXFEntity, DXFTagStorage
from ezdxf.entities.insert import Insert
from ezdxf.entities.polyline import Polyline
from ezdxf.entities.spatial_filter import SpatialFilter
from ezdxf.math import Matrix44, Vec3
from ezdxf.xclip import ACAD_FILTER, SPATIAL, XClip
from shapely.errors import ShapelyError

from epitransfer.pipeline.core.limits import NESTING, Limit, check_limit
from epitransfer.pipeline.inputs.readers.text.dxf.curves import trace_entity
from epitransfer.pipeline.inputs.readers.text.dxf.documents import DAMAGED, EZDXF_ERRORS, load_document

_SHAPES = frozenset({"LWPOLYLINE", "POLYLINE", "CIRCLE", "ELLIPSE", "SPLINE", "HATCH", "INSERT"})
_NEVER_CLOSED = frozenset({"LINE", "ARC"})
# They may be closed, but only their own programs know their geometry.
_UNREADABLE = re.compile(r"REGION|MPOLYGON|ACAD_PROXY_ENTITY|AECC.*")
# Metres by the value of $INSUNITS. The table of ezdxf is rounded, and lacks the US survey foot.
_UNITS_M = {1: 0.0254, 2: 0.3048, 4: 0.001, 5: 0.01, 6: 1.0, 7: 1000.0, 10: 0.9144, 14: 0.1, 21: 1200 / 3937}
_ERRORS = (*EZDXF_ERRORS, ShapelyError)

# Each with its layer. In a block, layer 0 stands for that of the insertion.
_Parts = list[tuple[str, shapely.Geometry]]


class ShapeReader:
    """The shapes of a DXF file; `with_lines`, also the objects that are never closed. Raises ValueError.

    The lists of what is left out are complete after `read_shapes`.
    """

    def __init__(self, data: bytes, where: str, limit: Limit, *, with_lines: bool = False) -> None:
        self._document = load_document(data)
        self._where = where
        self._limit = limit
        self._kinds = _SHAPES | _NEVER_CLOSED if with_lines else _SHAPES
        self._hidden = {one.dxf.name.casefold() for one in self._document.layers if one.is_frozen() or one.is_off()}
        self._blocks: dict[str, _Parts] = {}  # by name in upper case
        self.unit_m = _UNITS_M.get(self._document.units)  # None if it states none
        self.damaged: list[str] = []  # the layer of each shape whose geometry cannot be read
        self.open_lines: list[str] = []  # the layer of each object that is never closed
        self.problems: list[tuple[str, str]] = []  # layer and reason of others that may have been meant as an outline
        self.others = Counter[str]()  # the number of the remaining objects, by what they are

    def read_shapes(self) -> Iterator[tuple[str, shapely.Geometry]]:
        """The layer and the geometry of each shape. Only hatches give polygons."""
        if on_sheet := len(self._document.active_layout()):
            self.others["in paper space"] = on_sheet
        shapes = list(self._select_shapes(self._document.modelspace()))
        check_limit(self._limit, len(shapes), self._where)
        for entity in shapes:
            if parts := self._trace(entity, ()):
                by_layer = defaultdict(list)
                for layer, part in parts:
                    by_layer[layer].append(part)
                for layer, some in by_layer.items():
                    yield layer, shapely.force_2d(shapely.GeometryCollection(some))
            elif parts is not None:
                self.others[entity.dxftype()] += 1

    def _select_shapes(self, entities: Iterable[DXFEntity], *, in_block: bool = False) -> Iterator[DXFEntity]:
        for entity in entities:
            kind, layer = _kind(entity), _layer(entity)
            if layer.casefold() in self._hidden and not (in_block and layer == "0"):
                self.others[f"on the hidden layer {layer}"] += 1
            elif _is_invisible(entity):
                self.others["invisible"] += 1
            elif self._is_shape(entity):
                yield entity
            elif _UNREADABLE.fullmatch(kind):
                self.problems.append((layer, f"a {kind} cannot be read; draw a closed polyline along it"))
            elif in_block:
                # Symbols consist of lines and texts.
                continue
            elif kind in _NEVER_CLOSED:
                self.open_lines.append(layer)
            else:
                self.others[kind[:40]] += 1

    def _is_shape(self, entity: DXFEntity) -> bool:
        is_mesh = isinstance(entity, Polyline) and (entity.is_polygon_mesh or entity.is_poly_face_mesh)
        return _kind(entity) in self._kinds and not is_mesh

    def _trace(self, entity: DXFEntity, around: Sequence[str]) -> _Parts | None:
        """The lines and polygons of a shape in the blocks `around` it; None if it is noted as unreadable."""
        try:
            if isinstance(entity, Insert):
                return self._trace_insertion(entity, around)
            if parts := trace_entity(entity):
                return [(_layer(entity), part) for part in parts]
        except _ERRORS:
            pass
        self.damaged.append(_layer(entity))
        return None

    def _trace_insertion(self, insertion: Insert, around: Sequence[str]) -> _Parts | None:
        """Moves the chords. The `virtual_entities` of ezdxf cut a polyline with arcs apart if a block is stretched."""
        parts = self._trace_block(insertion.dxf.name.upper(), around)
        if parts and _is_clipped(insertion):
            if (clip := _trace_clip(insertion)) is None:
                self.problems.append((_layer(insertion), "its clip is inverted or damaged; draw a closed polyline"))
                return None
            parts = list(self._cut_parts(parts, clip))
        if not parts:
            return []
        copies = insertion.dxf.row_count * insertion.dxf.column_count if insertion.mcount > 1 else 1
        check_limit(self._limit, len(parts) * copies, self._where)
        grid = insertion.multi_insert() if copies > 1 else [insertion]
        layers = [_layer(insertion) if layer == "0" else layer for layer, _ in parts]
        return [pair for one in grid for pair in zip(layers, _move(parts, one.matrix44()), strict=True)]

    def _trace_block(self, name: str, around: Sequence[str]) -> _Parts:
        if name in around:
            raise ValueError("a block holds itself")
        check_limit(NESTING, len(around), self._where)
        if name not in self._blocks:
            parts: _Parts = []
            for entity in self._select_shapes(self._document.blocks.get(name) or (), in_block=True):
                parts += self._trace(entity, (*around, name)) or ()
                check_limit(self._limit, len(parts), self._where)
            self._blocks[name] = parts
        return self._blocks[name]

    def _cut_parts(self, parts: _Parts, clip: shapely.Geometry) -> Iterator[tuple[str, shapely.Geometry]]:
        """As in CAD programs, a line that is cut is no longer closed."""
        for layer, part in parts:
            inside = part if clip.covers(part) else shapely.make_valid(part).intersection(clip)
            inside = inside if isinstance(part, shapely.Polygon) else shapely.line_merge(inside)
            pieces = [one for one in shapely.get_parts(inside) if one.geom_type == part.geom_type and not one.is_empty]
            if not pieces:
                self.others["outside the clip of a block"] += 1
            yield from ((layer, piece) for piece in pieces)


def _kind(entity: DXFEntity) -> str:
    return entity.dxftype().removeprefix(DAMAGED)


def _layer(entity: DXFEntity) -> str:
    return str(_read_property(entity, "layer") or "0")


def _is_invisible(entity: DXFEntity) -> bool:
    return bool(_read_property(entity, "invisible"))


def _read_property(entity: DXFEntity, name: str) -> object:
    """Of an object of any type, even one that ezdxf does not know; None if it is not set."""
    if isinstance(entity, DXFTagStorage):
        return entity.graphic_properties().get(name)
    return entity.dxf.get(name) if entity.dxf.is_supported(name) else None


def _move(parts: _Parts, matrix: Matrix44) -> list[shapely.Geometry]:
    shapes = [part for _, part in parts]
    rows = np.array(list(matrix.rows()))[:, :3]
    # A corner that a clip has made may have no height.
    return list(shapely.transform(shapes, lambda corners: np.nan_to_num(corners) @ rows[:3] + rows[3], include_z=True))


def _is_clipped(insertion: Insert) -> bool:
    """Whether XCLIP cuts it. A clip that is damaged counts too."""
    filters = insertion.get_extension_dict().get(ACAD_FILTER) if insertion.has_extension_dict else None
    if not isinstance(filters, Dictionary) or SPATIAL not in filters:
        return False
    return not isinstance(filters[SPATIAL], SpatialFilter) or XClip(insertion).is_clipping_enabled


def _trace_clip(insertion: Insert) -> shapely.Geometry | None:
    """The visible area in the coordinates of the block; None if the clip is inverted or damaged.

    The clipping path of ezdxf ignores the clip's own axes, and misplaces the rectangle of a block that is turned.
    """
    clip = XClip(insertion)
    if (boundary := clip.get_spatial_filter()) is None or clip.is_inverted_clip:
        return None
    try:
        corners = np.array([(one.x, one.y) for one in boundary.boundary_vertices])
        if len(corners) == 2:
            corners = shapely.get_coordinates(shapely.box(*corners.ravel()))
        world_from_clip = boundary.transform_matrix
        world_from_clip.inverse()
        # The matrices of ezdxf act from left to right.
        in_block = (world_from_clip @ boundary.inverse_insert_matrix).transform_vertices(Vec3.list(corners))
        return shapely.make_valid(shapely.Polygon([(one.x, one.y) for one in in_block]))
    except _ERRORS:
        return None
