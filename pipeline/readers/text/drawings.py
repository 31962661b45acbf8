"""Selects the shapes of an ASCII DXF drawing for outlines or overlays: those of the model space on visible layers.

GDAL computes their geometry. By itself it also returns sheets, arrowheads and frozen layers, and misreads the names
of layers in most scripts. Source: Autodesk, DXF Reference.
"""

from __future__ import annotations

import re
from collections import Counter
from collections.abc import Collection, Iterator, Mapping, Sequence
from contextlib import suppress
from dataclasses import dataclass, field
from functools import partial
from itertools import takewhile

import numpy as np
import shapely
from shapely.errors import ShapelyError

from pipeline.engine.text_encodings import decode_text
from pipeline.geometry.arrays import Floats

_Tags = list[tuple[int, str]]
# Group codes.
_NAME, _LAYER, _INVISIBLE, _COLOUR, _PAPER_SPACE, _FLAGS = 2, 8, 60, 62, 67, 70
_HANDLE, _THICKNESS, _SUBCLASS, _MARKER, _OWNER = 5, 39, 100, 102, 330
_CONTROL_X, _CONTROL_Y, _FIT_X, _START_TANGENT_X, _END_TANGENT_X, _CORNER_COUNT = 10, 20, 11, 12, 13, 90
_HATCH_STYLE, _PATH_COUNT, _PATH = 75, 91, 92
_MATRIX, _IS_CLIPPING = 40, 71
_COMMENT = 999
_SHAPES = frozenset({"LWPOLYLINE", "POLYLINE", "CIRCLE", "ELLIPSE", "SPLINE", "HATCH", "INSERT"})
_NEVER_CLOSED = frozenset({"LINE", "ARC"})
# They may be closed, but only their own programs know their geometry.
_UNREADABLE = re.compile(r"REGION|MPOLYGON|ACAD_PROXY_ENTITY|AECC.*")
_PARTS = frozenset({"VERTEX", "ATTRIB", "SEQEND"})
_FROZEN, _CLOSED, _MESH = 1, 1, 16 | 64
# Flags of the paths of a hatch.
_EXTERNAL, _TEXT_BOX, _OUTERMOST = 1, 8, 16
# The styles "outer" and "ignore" use only some paths.
_PATHS_BY_STYLE = {1: _EXTERNAL | _OUTERMOST, 2: _EXTERNAL}
_INVERTED = "ACAD_INVERTEDCLIP_ROUNDTRIP"
_AUTOCAD_2007 = 1021
# Metres by the value of $INSUNITS.
_UNITS_M = {1: 0.0254, 2: 0.3048, 4: 0.001, 5: 0.01, 6: 1.0, 7: 1000.0, 10: 0.9144, 14: 0.1, 21: 1200 / 3937}
# By the digit in an escape such as \M+18abf.
_ASIAN_PAGES = {"1": "cp932", "2": "cp950", "3": "cp949", "4": "johab", "5": "cp936"}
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

    @property
    def handle(self) -> str:
        """The number by which other objects refer to it."""
        return self.text(_HANDLE).upper()

    @property
    def block_name(self) -> str:
        """Of a block or its insertion, in upper case."""
        return self.text(_NAME).upper()

    def with_block_name(self, name: str) -> Entity:
        """A copy of a block or an insertion with another name."""
        return Entity(self.kind, [(_NAME, name), *(tag for tag in self.tags if tag[0] != _NAME)])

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
    # What is visible of a block, in its coordinates, by the handle of an insertion; None if that is unknown.
    clips: Mapping[str, shapely.Geometry | None] = field(default_factory=dict)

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
    text = _decode(data)
    sections = _split_sections(text)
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
    unit = re.search(r"\$INSUNITS\s+70\s+(\d{1,2})\s", text)
    unit_m = _UNITS_M.get(int(unit[1])) if unit else None
    return Drawing(shapes, blocks, unit_m, problems, others, _read_clips(sections.get("OBJECTS", ())))


def _decode(data: bytes) -> str:
    """Since AutoCAD 2007 a drawing is in UTF-8, and before in the code page that its header names."""
    page = re.search(rb"\$DWGCODEPAGE\s+3\s+(?:ANSI_|DOS)(\d{3,4})", data, re.IGNORECASE)
    version = re.search(rb"\$ACADVER\s+1\s+AC(\d{4})", data)
    if version and int(version[1]) >= _AUTOCAD_2007:
        with suppress(UnicodeDecodeError):
            # Some programs write the code page in any version.
            data.decode()
            return decode_text(data)
    return decode_text(data, f"cp{int(page[1])}" if page else "")


def _unescape(value: str) -> str:
    """Characters that the code page lacks are written by their numbers."""
    value = re.sub(r"\\[Uu]\+([0-9A-Fa-f]{4})", lambda found: chr(int(found[1], 16)), value)
    value = re.sub(
        r"\\M\+([1-5])([0-9A-Fa-f]{4})",
        lambda found: bytes.fromhex(found[2]).decode(_ASIAN_PAGES[found[1]], "replace"),
        value,
    )
    return value.encode("utf-16", "surrogatepass").decode("utf-16", "replace")


def _read_entities(text: str) -> Iterator[Entity]:
    lines = text.strip().split("\n")
    entity = Entity("")
    for number, (code_text, value) in enumerate(zip(lines[::2], map(str.strip, lines[1::2]), strict=False)):
        try:
            code = int(code_text)
        except ValueError:
            raise ValueError(f"line {2 * number + 1} of the drawing is no group code: {code_text[:40]!r}") from None
        if code == 0:
            yield entity
            if value == "EOF":
                return
            entity = Entity(value.upper())
        elif code != _COMMENT:
            entity.tags.append((code, _unescape(value) if "\\" in value else value))
    if entity.kind != "ENDSEC":
        raise ValueError("the drawing is cut off; save or copy it again")


def _split_sections(text: str) -> dict[str, list[Entity]]:
    sections: dict[str, list[Entity]] = {}
    section: list[Entity] = []
    for entity in _read_entities(text):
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
            block = every[one.block_name] = [one]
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
        return entity.block_name in blocks
    return entity.kind in kinds and not (entity.kind == "POLYLINE" and entity.integer(_FLAGS) & _MESH)


def _read_clips(objects: Sequence[Entity]) -> dict[str, shapely.Geometry | None]:
    """The clips that are turned on, by the handle of their insertion."""
    owners = {one.handle: _find_owner(one) for one in objects}
    # A record of an inverted clip belongs to a dictionary of the clip.
    inverted = {owners.get(owners[one.handle]) for one in objects if (_MARKER, _INVERTED) in one.tags}
    clips = {}
    for one in objects:
        # Two dictionaries lie between a clip and its insertion.
        insertion = owners.get(owners.get(owners[one.handle], ""))
        if one.kind == "SPATIAL_FILTER" and insertion and one.text(_IS_CLIPPING) != "0":
            clips[insertion] = None if one.handle in inverted else _trace_clip(one)
    return clips


def _find_owner(entity: Entity) -> str:
    """Its handle follows those of the reactors, which have the same code, and precedes the first subclass."""
    head = takewhile(lambda tag: tag[0] != _SUBCLASS, entity.tags)
    return ["", *(value.upper() for code, value in head if code == _OWNER)][-1]


def _trace_clip(clip: Entity) -> shapely.Geometry | None:
    """The visible area in the coordinates of the block; None if the clip is damaged."""
    try:
        corners = _read_points(clip, _CONTROL_X)
        if len(corners) == 2:
            corners = shapely.get_coordinates(shapely.force_3d(shapely.box(*corners[:, :2].ravel())), include_z=True)
        # The distance of a front plane may precede the matrices.
        block_from_world, clip_from_world = np.reshape(_read_numbers(clip, _MATRIX)[-24:], (2, 3, 4))
        in_world = np.linalg.solve(clip_from_world[:, :3], (corners - clip_from_world[:, 3]).T).T
        in_block = in_world @ block_from_world[:, :3].T + block_from_world[:, 3]
        return shapely.make_valid(shapely.Polygon(in_block[:, :2])) if np.isfinite(in_block).all() else None
    except (ValueError, ShapelyError):
        return None


def _read_numbers(entity: Entity, code: int) -> list[float]:
    return [float(text) for one, text in entity.tags if one == code]


def _read_points(entity: Entity, x_code: int) -> Floats:
    """(n, 3) points or vectors. The codes of y and z follow that of x in steps of ten, and z is optional."""
    x, y, z = (_read_numbers(entity, x_code + step) for step in (0, 10, 20))
    return np.array([x, y, z if len(z) == len(x) else np.zeros(len(x))]).T


def make_polyline(corners: Floats) -> Entity:
    """A line through corners (n, 2)."""
    return Entity("LWPOLYLINE", [(_CORNER_COUNT, str(len(corners))), *_corner_tags(corners)])


def make_hatch(polygon: shapely.Polygon) -> Entity:
    """A hatch that fills a polygon."""
    rings = [shapely.get_coordinates(ring) for ring in shapely.get_rings(polygon)]
    tags = [(_PATH_COUNT, str(len(rings)))]
    for ring in rings:
        # A closed polyline without bulges, and without source objects.
        tags += [(_PATH, "2"), (72, "0"), (73, "1"), (93, str(len(ring))), *_corner_tags(ring), (97, "0")]
    return Entity("HATCH", tags)


def _corner_tags(corners: Floats) -> _Tags:
    return [tag for x, y in corners.tolist() for tag in ((_CONTROL_X, repr(x)), (_CONTROL_Y, repr(y)))]


def _write_entity(entity: Entity, layer: str, aliases: Mapping[str, str]) -> str:
    if entity.kind == "SPLINE" and not entity.text(_CONTROL_X):
        entity = _trace_spline(entity)
    elif entity.kind == "HATCH":
        entity = _select_paths(entity)
    # With a thickness, GDAL makes a cylinder of a circle.
    tags = [(code, value) for code, value in entity.tags if code not in (_LAYER, _THICKNESS)]
    if entity.kind in ("BLOCK", "INSERT"):
        # Without attributes, which are texts, and the second name of a block.
        tags = [(code, value) for code, value in tags if code not in (_NAME, 3, 66)]
        tags.insert(0, (_NAME, aliases[entity.block_name]))
    lines = [f"0\n{entity.kind}\n{_LAYER}\n{layer}", *(f"{code}\n{value}" for code, value in tags)]
    if entity.kind == "POLYLINE":
        lines += [_write_entity(part, layer, aliases) for part in entity.parts]
    return "\n".join(lines)


def _select_paths(hatch: Entity) -> Entity:
    """The hatch without the islands that its style ignores, and without those that only keep a text readable."""
    head: _Tags = []
    paths: list[Entity] = []
    for code, value in takewhile(lambda tag: tag[0] != _HATCH_STYLE or not paths, hatch.tags):
        if code == _PATH:
            paths.append(Entity(""))
        (paths[-1].tags if paths else head).append((code, value))
    paths = [one for one in paths if not one.integer(_PATH) & _TEXT_BOX]
    flags = _PATHS_BY_STYLE.get(hatch.integer(_HATCH_STYLE), 0)
    paths = [one for one in paths if one.integer(_PATH) & flags] or paths
    head = [(code, str(len(paths)) if code == _PATH_COUNT else value) for code, value in head]
    return Entity(hatch.kind, [*head, *(tag for one in paths for tag in one.tags)])


def _trace_spline(spline: Entity) -> Entity:
    """The polyline along a spline that has only fit points: a cubic over the lengths of its chords, as in AutoCAD."""
    from scipy.interpolate import CubicSpline  # noqa: PLC0415 - slow to import

    try:
        points = _read_points(spline, _FIT_X)
        is_closed = spline.integer(_FLAGS) & _CLOSED
        points = np.vstack([points, points[:1]]) if is_closed else points
        with np.errstate(all="ignore"):
            start, end = (_end_condition(spline, code) for code in (_START_TANGENT_X, _END_TANGENT_X))
            ends = "periodic" if is_closed and isinstance(start, str) and isinstance(end, str) else (start, end)
            along = np.concatenate([[0.0], np.cumsum(np.linalg.norm(np.diff(points, axis=0), axis=1))])
            along, distinct = np.unique(along, return_index=True)
            curve = CubicSpline(along, points[distinct], bc_type=ends)  # type: ignore[arg-type]
            steps = np.arange((len(along) - 1) * _SPLINE_STEPS) / _SPLINE_STEPS
            corners = np.vstack([curve(np.interp(steps, np.arange(len(along)), along)), points[-1:]])
    except (ValueError, IndexError):
        corners = np.zeros((0, 3))
    return make_polyline(corners[:, :2])


def _end_condition(spline: Entity, x_code: int) -> tuple[int, Floats] | str:
    """For SciPy: the unit tangent as the first derivative. An end without one has no curvature."""
    tangent = _read_points(spline, x_code)[:1].ravel()
    return (1, tangent / np.linalg.norm(tangent)) if tangent.any() else "natural"
