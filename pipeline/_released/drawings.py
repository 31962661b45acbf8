"""The shapes of a DXF drawing with their tags, from today's `ShapeReader`."""

from __future__ import annotations

import re
from collections.abc import Mapping, Sequence
from dataclasses import dataclass, field
from io import BytesIO

import numpy as np
import pyogrio
import shapely

from pipeline.engine.limits import OVERLAY_OBJECTS
from pipeline.readers.text.dxf.documents import _LAYER
from pipeline.readers.text.dxf.shapes import ShapeReader

# isort: split
# Only now, so that it loads no fonts.
from ezdxf.entities.dxfentity import DXFEntity
from ezdxf.lldxf.tags import group_tags
from ezdxf.lldxf.tagwriter import TagCollector

NOT_CLOSED = "it is a line that is not closed, not a polygon"


@dataclass(slots=True)
class Entity:
    """An object of a drawing, with its vertices if these are objects of their own."""

    kind: str
    tags: list[tuple[int, str]] = field(default_factory=list)
    parts: list[Entity] = field(default_factory=list)
    traced: Sequence[shapely.Geometry] = ()  # its lines and polygons, also those of the blocks that it inserts

    @property
    def layer(self) -> str:
        """The name of its layer."""
        return self.text(_LAYER) or "0"

    def text(self, code: int) -> str:
        """The first value with a group code, or empty."""
        return next((value for one, value in self.tags if one == code), "")

    def integer(self, code: int) -> int:
        """The same as a number, or 0."""
        return int(found[0]) if (found := re.fullmatch(r"-?\d{1,9}", self.text(code))) else 0


@dataclass(frozen=True, slots=True)
class Drawing:
    """What a drawing has for outlines or overlays."""

    shapes: Sequence[Entity]
    blocks: Mapping[str, Sequence[Entity]]  # by name in upper case: the entity BLOCK, then its shapes
    unit_m: float | None  # None if it states none
    problems: Sequence[tuple[str, str]]  # layer and reason of each object that may have been meant as an outline
    others: Mapping[str, int]  # the number of the remaining objects, by what they are

    def write_shapes(self, numbers: Sequence[int]) -> bytes:
        """A drawing of only these shapes. The layer of each is its number."""
        parts = [part for number in numbers for part in self.shapes[number].traced]
        layers = np.array([str(number + 1) for number in numbers for _ in self.shapes[number].traced], object)
        file, shapes = BytesIO(), shapely.to_wkb(np.array(parts, object), output_dimension=2)
        # DXF stores no CRS, but pyogrio warns without one.
        pyogrio.raw.write(file, shapes, [layers], ["Layer"], driver="DXF", geometry_type="Unknown", crs="EPSG:3857")
        return file.getvalue()


def read_drawing(data: bytes, *, with_lines: bool = False) -> Drawing:
    """Parses a DXF file; `with_lines`, also objects that are never closed are shapes. Raises ValueError."""
    reader = _EntityReader(data, "the drawing", OVERLAY_OBJECTS, with_lines=with_lines)
    return reader.read_drawing()


class _EntityReader(ShapeReader):
    """Keeps the object of each shape."""

    def read_drawing(self) -> Drawing:
        if on_sheet := len(self._document.active_layout()):
            self.others["in paper space"] = on_sheet
        traced = ((one, self._trace(one, ())) for one in self._select_shapes(self._document.modelspace()))
        shapes = [_list_tags(one, [part for _, part in parts]) for one, parts in traced if parts]
        filled = (block for block in self._document.blocks if self._blocks.get(block.name.upper()))
        blocks = {
            block.name.upper(): [_list_tags(one) for one in (block.block, *filter(self._is_shape, block)) if one]
            for block in filled
        }
        problems = [*self.problems, *((layer, NOT_CLOSED) for layer in self.open_lines)]
        problems += [(layer, "it is damaged") for layer in self.damaged]
        return Drawing(shapes, blocks, self.unit_m, problems, self.others)


def _list_tags(entity: DXFEntity, traced: Sequence[shapely.Geometry] = ()) -> Entity:
    records = group_tags(TagCollector.dxftags(entity))
    own, *parts = (Entity(kind, [(code, str(value)) for code, value in tags]) for (_, kind), *tags in records)
    return Entity(own.kind, own.tags, parts, traced)
