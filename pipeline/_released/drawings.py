"""The tags of an ASCII DXF drawing, which only released names need. `pipeline.readers.text.dxf` reads drawings."""

from __future__ import annotations

import re
from collections import Counter
from collections.abc import Collection, Iterator, Mapping, Sequence
from dataclasses import dataclass, field
from functools import partial

import numpy as np

from pipeline.engine.text_encodings import decode_text
from pipeline.readers.text.dxf.documents import EZDXF_ERRORS, read_records

_Tags = list[tuple[int, str]]
# Group codes.
_NAME, _LAYER, _INVISIBLE, _COLOUR, _PAPER_SPACE, _FLAGS = 2, 8, 60, 62, 67, 70
_CONTROL_X, _CONTROL_Y, _FIT_X, _FIT_Y = 10, 20, 11, 21
_SHAPES = frozenset({"LWPOLYLINE", "POLYLINE", "CIRCLE", "ELLIPSE", "SPLINE", "HATCH", "INSERT"})
_NEVER_CLOSED = frozenset({"LINE", "ARC"})
# They may be closed, but only their own programs know their geometry.
_UNREADABLE = re.compile(r"REGION|MPOLYGON|ACAD_PROXY_ENTITY|AECC.*")
_PARTS = frozenset({"VERTEX", "ATTRIB", "SEQEND"})
_FROZEN, _CLOSED, _MESH = 1, 1, 16 | 64
# Metres by the value of $INSUNITS.
_UNITS_M = {1: 0.0254, 2: 0.3048, 4: 0.001, 5: 0.01, 6: 1.0, 7: 1000.0, 10: 0.9144, 14: 0.1, 21: 1200 / 3937}
_SPLINE_STEPS = 16
NOT_CLOSED = "it is a line that is not closed, not a polygon"


@dataclass(slots=True)
class Entity:
    """An object of a drawing, with its vertices if these are objects of their own."""

    kind: str
    tags: _Tags = field(default_factory=list)
    parts: list[Entity] = field(default_factory=list)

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
        aliases = {name: f"B{number}" for number, name in enumerate(self.blocks)}
        lines = [f"0\nSECTION\n2\n{name}\n0\nENDSEC" for name in ("HEADER", "TABLES")]
        lines.append("0\nSECTION\n2\nBLOCKS")
        for entities in self.blocks.values():
            # On layer 0, a shape takes that of the block's insertion.
            lines += [*(_write_entity(one, "0", aliases) for one in entities), "0\nENDBLK"]
        lines.append("0\nENDSEC\n0\nSECTION\n2\nENTITIES")
        lines += [_write_entity(self.shapes[number], f"{number + 1}", aliases) for number in numbers]
        return "\n".join([*lines, "0\nENDSEC\n0\nEOF\n"]).encode("ascii", "replace")


def read_drawing(data: bytes, *, with_lines: bool = False) -> Drawing:
    """Parses a DXF file; `with_lines`, also objects that are never closed are shapes. Raises ValueError."""
    kinds = _SHAPES | _NEVER_CLOSED if with_lines else _SHAPES
    sections = _split_sections(data)
    hidden = {
        one.text(_NAME).casefold()
        for one in sections.get("TABLES", ())
        if one.kind == "LAYER" and (one.integer(_FLAGS) & _FROZEN or one.integer(_COLOUR) < 0)
    }
    blocks = _collect_blocks(sections.get("BLOCKS", ()), hidden, kinds)
    shapes, problems, others = [], [], Counter[str]()
    for one in sections.get("ENTITIES", ()):
        if one.integer(_PAPER_SPACE):
            others["in paper space"] += 1
        elif one.integer(_INVISIBLE) or one.layer.casefold() in hidden:
            others[f"on the hidden layer {one.layer}" if one.layer.casefold() in hidden else "invisible"] += 1
        elif _is_shape(one, blocks, kinds):
            shapes.append(one)
        elif one.kind in _NEVER_CLOSED:
            problems.append((one.layer, NOT_CLOSED))
        elif _UNREADABLE.fullmatch(one.kind):
            problems.append((one.layer, f"a {one.kind} cannot be read; draw a closed polyline along it"))
        else:
            others[one.kind[:40]] += 1
    unit = re.search(r"\$INSUNITS\s+70\s+(\d{1,2})\s", decode_text(data))
    return Drawing(shapes, blocks, _UNITS_M.get(int(unit[1])) if unit else None, problems, others)


def _read_entities(data: bytes) -> Iterator[Entity]:
    try:
        for (_, kind), *tags in read_records(data):
            yield Entity(kind, [(code, str(value)) for code, value in tags])
    except EZDXF_ERRORS as error:
        raise ValueError(str(error)) from error


def _split_sections(data: bytes) -> dict[str, list[Entity]]:
    sections: dict[str, list[Entity]] = {}
    section: list[Entity] = []
    for entity in _read_entities(data):
        if entity.kind == "SECTION":
            section = sections.setdefault(entity.text(_NAME).upper(), [])
        elif entity.kind == "ENDSEC":
            section = []
        elif entity.kind in _PARTS and section:
            section[-1].parts.append(entity)
        else:
            section.append(entity)
    return sections


def _collect_blocks(
    entities: Sequence[Entity], hidden: Collection[str], kinds: Collection[str]
) -> dict[str, list[Entity]]:
    """The blocks that have a visible shape, of their own or in another block."""
    every: dict[str, list[Entity]] = {}
    block: list[Entity] = []
    for one in entities:
        if one.kind == "BLOCK":
            block = every[one.text(_NAME).upper()] = [one]
        elif not one.integer(_INVISIBLE) and (one.layer == "0" or one.layer.casefold() not in hidden):
            block.append(one)
    # Those of sheets and dimensions are never inserted.
    every = {name: block for name, block in every.items() if not re.match(r"[*$](MODEL_SPACE|PAPER_SPACE|D\d)", name)}
    filled: set[str] = set()
    is_shape = partial(_is_shape, blocks=filled, kinds=kinds)
    while more := {name for name in every.keys() - filled if any(map(is_shape, every[name]))}:
        filled.update(more)
    return {name: [block[0], *filter(is_shape, block)] for name, block in every.items() if name in filled}


def _is_shape(entity: Entity, blocks: Collection[str], kinds: Collection[str]) -> bool:
    if entity.kind == "INSERT":
        return entity.text(_NAME).upper() in blocks
    return entity.kind in kinds and not (entity.kind == "POLYLINE" and entity.integer(_FLAGS) & _MESH)


def _write_entity(entity: Entity, layer: str, aliases: Mapping[str, str]) -> str:
    if entity.kind == "SPLINE" and not entity.text(_CONTROL_X):
        entity = _trace_spline(entity)
    tags = [(code, value) for code, value in entity.tags if code != _LAYER]
    if entity.kind in ("BLOCK", "INSERT"):
        # Without attributes, which are texts, and the second name of a block.
        tags = [(code, value) for code, value in tags if code not in (_NAME, 3, 66)]
        tags.insert(0, (_NAME, aliases[entity.text(_NAME).upper()]))
    lines = [f"0\n{entity.kind}\n{_LAYER}\n{layer}", *(f"{code}\n{value}" for code, value in tags)]
    if entity.kind == "POLYLINE":
        lines += [_write_entity(part, layer, aliases) for part in entity.parts]
    return "\n".join(lines)


def _trace_spline(spline: Entity) -> Entity:
    """The polyline along a spline that has only fit points: a cubic over the lengths of its chords, as in AutoCAD."""
    from scipy.interpolate import CubicSpline  # noqa: PLC0415 - slow to import

    try:
        points = np.array([[float(text) for code, text in spline.tags if code == axis] for axis in (_FIT_X, _FIT_Y)]).T
        is_periodic = spline.integer(_FLAGS) & _CLOSED
        points = np.vstack([points, points[:1]]) if is_periodic else points
        with np.errstate(all="ignore"):
            along = np.concatenate([[0.0], np.cumsum(np.linalg.norm(np.diff(points, axis=0), axis=1))])
            along, distinct = np.unique(along, return_index=True)
            curve = CubicSpline(along, points[distinct], bc_type="periodic" if is_periodic else "natural")
            steps = np.arange((len(along) - 1) * _SPLINE_STEPS) / _SPLINE_STEPS
            corners = np.vstack([curve(np.interp(steps, np.arange(len(along)), along)), points[-1:]])
    except (ValueError, IndexError):
        return Entity("LWPOLYLINE", [(90, "0")])
    tags = [
        (code, repr(value)) for xy in corners.tolist() for code, value in zip((_CONTROL_X, _CONTROL_Y), xy, strict=True)
    ]
    return Entity("LWPOLYLINE", [(90, str(len(corners))), *tags])
