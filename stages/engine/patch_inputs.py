"""Reads the file of `orthophoto.patches`: outlines, each with the property `photo` or `flat`."""

from __future__ import annotations

from collections import Counter
from collections.abc import Collection, Mapping
from difflib import get_close_matches
from pathlib import Path, PurePosixPath
from typing import Any

from epitransfer.pipeline.core.errors import InputError
from epitransfer.pipeline.core.points.geoparquet import PointDataset
from epitransfer.pipeline.core.progress import say
from epitransfer.pipeline.inputs.readers.text.outlines import Outline, read_outlines
from epitransfer.pipeline.products.exports.seamlines import name_layer
from epitransfer.pipeline.products.measuring.areas import place_outlines
from epitransfer.pipeline.products.rasters.ortho.mending import PatchOutline

_YES, _NO = ("true", "yes", "y", "x", "t", "1", "1.0", "flat"), ("false", "no", "n", "f", "0", "0.0", "")
_EXPECTED = "the property `photo` with the name of a photo, or `flat` with true; or one of both as the name"


def read_patches(path: Path, points: PointDataset, frame_ids: Collection[str]) -> list[PatchOutline]:
    """The patches in the CRS of the points; `frame_ids` are those of the mapped photos. Warns of other features."""
    outlines, skipped = read_outlines(path)
    patches = []
    for outline in outlines:
        areas, unplaced = place_outlines([outline], points.crs, points.bounds)
        skipped += unplaced
        patches += [PatchOutline(one.name, one.polygon, *_read_wish(outline, path, frame_ids), path) for one in areas]
    for one in skipped:
        say(f"warning: {path.name}: left out the patch {one.name}: {one.problem}")
    return patches


def _read_wish(outline: Outline, path: Path, frame_ids: Collection[str]) -> tuple[str | None, bool]:
    """The photo of a patch, and whether it is flat."""
    where = f"{path}, outline {outline.name}"
    photo, flat = (_read_text(outline.properties, key) for key in ("photo", "flat"))
    if flat.lower() not in (*_YES, *_NO):
        raise InputError("E-ORTHO-04", "invalid patch", where=where, found=f"flat = {flat}", expected=_EXPECTED)
    is_flat = flat.lower() in _YES
    # Google Earth and CAD programs give an outline only a name.
    wanted = photo or ("" if is_flat else outline.name)
    if not wanted:
        return None, True
    if frame_id := _find_frame(wanted, frame_ids):
        return frame_id, is_flat
    if wanted.lower().split()[0] == "flat":
        return None, True
    if not photo:
        raise InputError("E-ORTHO-04", "the patch names no photo, and is not flat", where=where, expected=_EXPECTED)
    raise InputError(
        "E-ORTHO-04", "the photo of the patch is not among the mapped ones", where=where, found=photo,
        expected=f"a name such as {(get_close_matches(photo, frame_ids, 1, 0.0) or ['DJI_0001'])[0]}",
        hint="the seamlines name the photos: epitransfer orthophoto RUN --set orthophoto.patches=none, "
        "then epitransfer export RUN --product seamlines --to seamlines.gpkg",
    )  # fmt: skip


def _read_text(properties: Mapping[str, Any], key: str) -> str:
    values = (value for name, value in properties.items() if name.strip().lower() == key)
    # A table has NaN in an empty field of numbers.
    return next((str(value).strip() for value in values if value is not None and str(value) != "nan"), "")


def _find_frame(name: str, frame_ids: Collection[str]) -> str | None:
    """It may have the suffix of its file, and any letter case. A drawing numbers the outlines of one layer."""
    layers = {frame_id: name_layer(frame_id).casefold() for frame_id in frame_ids}
    counts = Counter(layers.values())
    # A layer of the seamlines has no slash. One that two photos share names neither.
    by_key = {layers[one]: one for one in frame_ids if counts[layers[one]] == 1}
    by_key |= {frame_id.casefold(): frame_id for frame_id in frame_ids}
    text = name.replace("\\", "/").casefold()
    keys = text, text.removesuffix(PurePosixPath(text).suffix), text.rpartition(" ")[0]
    return name if name in frame_ids else next((by_key[key] for key in keys if key in by_key), None)
