"""Computes the geometry of a drawing's shapes with GDAL, and cuts blocks to their clips (XCLIP), which GDAL ignores."""

from __future__ import annotations

from collections import Counter
from collections.abc import Iterator, Sequence
from contextlib import suppress
from dataclasses import replace
from pathlib import Path

import shapely

from pipeline.engine.limits import Limit
from pipeline.readers.text.drawings import Drawing, Entity, make_hatch, make_polyline


def compute_shapes(drawing: Drawing, scratch: Path, limit: Limit) -> tuple[Drawing, dict[int, shapely.Geometry]]:
    """The drawing without what its clips hide, and the geometries of its shapes by number; a damaged one has none."""
    path = scratch / "shapes.dxf"
    shown = _Clipper(drawing, path, limit).clip_drawing() if drawing.clips else drawing
    return shown, _compute_some(shown, range(len(shown.shapes)), path, limit)


def _compute_some(drawing: Drawing, numbers: Sequence[int], path: Path, limit: Limit) -> dict[int, shapely.Geometry]:
    """One shape that GDAL cannot read does not stop the others."""
    import pyogrio  # noqa: PLC0415 - imports pandas, which takes a second

    found: dict[int, list[shapely.Geometry]] = {}
    if numbers:
        path.write_bytes(drawing.write_shapes(numbers))
        with suppress(RuntimeError):
            _, _, shapes, (layers,) = pyogrio.raw.read(
                path, columns=["Layer"], force_2d=True, max_features=limit.most + 1
            )
            for layer, geometry in zip(layers, shapely.from_wkb(shapes, on_invalid="fix"), strict=True):
                found.setdefault(int(layer) - 1, []).append(geometry)
    geometries = {number: shapely.GeometryCollection([*filter(None, some)]) for number, some in found.items()}
    missing = [number for number in numbers if number not in found]
    for half in (missing[: len(missing) // 2], missing[len(missing) // 2 :]) if len(numbers) > 1 else ():
        geometries |= _compute_some(drawing, half, path, limit)
    return geometries


class _Clipper:
    """Gives each clipped insertion a block of its own, with what remains visible."""

    def __init__(self, drawing: Drawing, path: Path, limit: Limit) -> None:
        self._drawing = drawing
        self._path = path
        self._limit = limit
        self._blocks = dict(drawing.blocks)
        self._visited: set[str] = set()
        self._geometries: dict[str, dict[int, shapely.Geometry]] = {}
        self._problems = list(drawing.problems)
        self._others = Counter(drawing.others)

    def clip_drawing(self) -> Drawing:
        shapes = self._clip_all(self._drawing.shapes)
        return Drawing(shapes, self._blocks, self._drawing.unit_m, self._problems, self._others)

    def _clip_all(self, entities: Sequence[Entity]) -> list[Entity]:
        return [shown for one in entities if (shown := self._clip_insertion(one) if one.kind == "INSERT" else one)]

    def _clip_insertion(self, insertion: Entity) -> Entity | None:
        """None if nothing remains of it."""
        name = insertion.block_name
        if name not in self._visited:
            self._visited.add(name)
            self._blocks[name] = self._clip_all(self._blocks[name])
        head, *shapes = self._blocks[name]
        if insertion.handle in self._drawing.clips:
            clip = self._drawing.clips[insertion.handle]
            if clip is None:
                self._problems.append((insertion.layer, "its clip is inverted or damaged; draw a closed polyline"))
                return None
            shapes = list(self._cut_block(name, shapes, clip))
            # No name in a file has a line break.
            name = f"{name}\n{len(self._blocks)}"
            self._blocks[name] = [head.with_block_name(name), *shapes]
        return insertion.with_block_name(name) if shapes else None

    def _cut_block(self, name: str, shapes: Sequence[Entity], clip: shapely.Geometry) -> Iterator[Entity]:
        """As in CAD programs, a line that is cut is no longer closed."""
        if name not in self._geometries:
            block = replace(self._drawing, shapes=shapes, blocks=self._blocks)
            self._geometries[name] = _compute_some(block, range(len(shapes)), self._path, self._limit)
        for part in _list_parts(list(self._geometries[name].values())):
            is_hatch = isinstance(part, shapely.Polygon)
            inside = part if clip.covers(part) else shapely.make_valid(part).intersection(clip)
            inside = inside if is_hatch else shapely.line_merge(inside)
            pieces = [one for one in _list_parts([inside]) if one.geom_type == part.geom_type]
            if not pieces:
                self._others["outside the clip of a block"] += 1
            for piece in pieces:
                yield make_hatch(piece) if is_hatch else make_polyline(shapely.get_coordinates(piece))


def _list_parts(geometries: Sequence[shapely.Geometry]) -> Iterator[shapely.Geometry]:
    for one in geometries:
        if hasattr(one, "geoms"):
            yield from _list_parts(one.geoms)
        elif not one.is_empty:
            yield one
