"""Adds the user's masks to what is fixed in each photo, so that everything which avoids a leg avoids them too."""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from functools import partial
from pathlib import Path

import cv2
import numpy as np
import pyarrow as pa

from pipeline.engine.errors import InputError
from pipeline.engine.progress import pluralize
from pipeline.engine.work import Work
from pipeline.geometry.arrays import Bools
from pipeline.images.fixed_pattern import add_obstacles
from pipeline.images.image_files import RUN_IMAGES, ImageFile
from pipeline.readers.files import ImageNames, MaskFiles, masked_name, read_source, relative_to, without_suffix
from pipeline.readers.photos.dji_tags import UnusablePhotoError
from pipeline.readers.photos.image_decoding import decode_stored_values

# A resized mask has the shape of its photo within this share.
_SAME_SHAPE = 0.02
_Size = tuple[int, int]


def apply_masks(
    work: Work, frames: pa.Table, cameras: pa.Table, images: Mapping[str, ImageFile], masks: MaskFiles, root: str,
    folder: Path,
) -> tuple[pa.Table, list[str]]:  # fmt: skip
    """The frames with the masks in their `fixed_pattern`, and warnings.

    `root` is the folder of the photos. `folder` is `images` of the run, and gets the files.
    """
    if not masks.files:
        return frames, []
    rows = frames.select(["frame_id", "image", "camera_id", "fixed_pattern"]).to_pylist()
    lenses = {one["camera_id"]: (one["width"], one["height"]) for one in cameras.to_pylist()}
    sizes = {row["frame_id"]: lenses[row["camera_id"]] for row in rows if row["frame_id"] in images}
    own, unused = _assign_to_photos({row["frame_id"]: row["image"] for row in rows}, masks, root)
    shared = _assign_to_cameras([file for file in unused if file in masks.single], {*sizes.values()})
    jobs = {
        name: (images[name].pattern, size, files)
        for name, size in sizes.items()
        if (files := (*own.get(name, ()), *shared[size]))
    }
    distinct = list(dict.fromkeys(jobs.values()))
    stored = dict(zip(distinct, work.map_each(partial(_store, folder), distinct, "masks"), strict=True))
    warnings = []
    if unused := [file for file in unused if file not in masks.single]:
        warnings.append(f"no photo has the name of {pluralize(len(unused), 'mask')}, such as {unused[0]}")
    if black := [name for name, job in jobs.items() if stored[job][1]]:
        warnings.append(
            f"masks leave nothing of {pluralize(len(black), 'photo')}, such as {black[0]}: white is what stays"
        )
    patterns = [
        RUN_IMAGES + stored[jobs[row["frame_id"]]][0] if row["frame_id"] in jobs else row["fixed_pattern"]
        for row in rows
    ]
    index = frames.schema.get_field_index("fixed_pattern")
    return frames.set_column(index, frames.schema.field(index), pa.array(patterns, pa.string())), warnings


def _assign_to_photos(images: Mapping[str, str], masks: MaskFiles, root: str) -> tuple[dict[str, list[str]], list[str]]:
    """The masks of each frame, and those that have the name of none."""
    names, own, unused = ImageNames(images), dict[str, list[str]](), []
    for file in masks.files:
        name = masked_name(relative_to(file, root))
        # The name may have dots of its own, or still the suffix of the photo.
        found = names.find_frames(f"{name}.png") or names.find_frames(name)
        if file in masks.beside:
            # Drones repeat the names in each folder.
            found = tuple(one for one in found if Path(images[one]).parent == Path(name).parent)
        elif len({without_suffix(images[one]) for one in found}) > 1:
            raise InputError(
                "E-MASK-03", "a mask has the name of several photos", where=file, found=", ".join(found),
                hint="put it beside its photo as NAME_mask.png, or into a folder with the name of the photo's folder",
            )  # fmt: skip
        for one in found:
            own.setdefault(one, []).append(file)
        if not found:
            unused.append(file)
    return own, unused


def _assign_to_cameras(files: Sequence[str], sizes: set[_Size]) -> dict[_Size, list[str]]:
    """The masks for the photos of each width and height: a mask is for those of its size, or else of its shape."""
    shared: dict[_Size, list[str]] = {size: [] for size in sizes}
    for file in files:
        height, width = _read_mask(file).shape
        fitting = {(width, height)} & sizes or {size for size in sizes if _has_shape((width, height), size)}
        if sizes and not fitting:
            raise _shape_error(file, (width, height), sorted(sizes))
        for size in fitting:
            shared[size].append(file)
    return shared


def _store(folder: Path, job: tuple[str, _Size, Sequence[str]]) -> tuple[str, bool]:
    """The name of the new pattern, and whether it hides everything."""
    pattern, size, files = job
    masks = [*map(_read_mask, files)]
    for file, mask in zip(files, masks, strict=True):
        if not _has_shape(own := (mask.shape[1], mask.shape[0]), size):
            raise _shape_error(file, own, [size])
    joined = add_obstacles(pattern, masks, size)
    return joined.save(folder), bool(np.all(joined.obstacles))


def _read_mask(file: str) -> Bools:
    """(height, width) where a mask is black. Its brightest value counts as white: some programs write 1."""
    try:
        values = np.atleast_3d(decode_stored_values(read_source(file), cv2.IMREAD_ANYDEPTH | cv2.IMREAD_ANYCOLOR))
    except UnusablePhotoError as error:
        raise InputError(
            "E-MASK-01", "a mask cannot be read", where=file, found=str(error), hint="save it again as a PNG file"
        ) from error
    return np.asarray(values.max(axis=2) <= values.max() / 2)


def _has_shape(mask: _Size, photo: _Size) -> bool:
    return abs(mask[0] * photo[1] / (mask[1] * photo[0]) - 1.0) < _SAME_SHAPE


def _shape_error(file: str, size: _Size, wanted: Sequence[_Size]) -> InputError:
    return InputError(
        "E-MASK-02", "a mask does not have the shape of its photo", where=file, found="{} x {} px".format(*size),
        expected=" or ".join(f"{width} x {height} px" for width, height in wanted) + ", at any scale",
        hint="draw it on the photo as it is stored, neither cropped nor turned upright",
    )  # fmt: skip
