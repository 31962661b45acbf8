"""Adds the user's masks to what is fixed in each photo, so that everything which avoids a leg avoids them too."""

from __future__ import annotations

import posixpath
from collections import Counter
from collections.abc import Iterator, Mapping, Sequence
from dataclasses import dataclass
from functools import partial
from pathlib import Path

import numpy as np

from epitransfer.pipeline.core.errors import InputError
from epitransfer.pipeline.core.flight import ImageFile
from epitransfer.pipeline.core.progress import pluralize
from epitransfer.pipeline.core.workers.work import Work
from epitransfer.pipeline.inputs.images.fixed_pattern import add_obstacles, join_masks
from epitransfer.pipeline.inputs.images.image_files import RUN_IMAGES
from epitransfer.pipeline.inputs.readers.files import (
    ImageNames,
    MaskFiles,
    count_shared_folders,
    relative_to,
    without_suffix,
)
from epitransfer.pipeline.inputs.readers.mask_names import is_in_mask_folder, masked_name
from epitransfer.pipeline.inputs.readers.photos.gyro_correction import GyroTrack, correct_rows
from epitransfer.pipeline.inputs.readers.photos.mask_images import MaskDoubt, read_mask, turn_as_stored

# A resized mask has the shape of its photo within this share.
_SAME_SHAPE = 0.02
# A pixel is hidden if less of it shows the scene.
_SHOWN_SHARE = 0.9
_Size = tuple[int, int]
# The orientation tags that exchange width and height.
_QUARTER_TURNS = (5, 6, 7, 8)


@dataclass(frozen=True, slots=True)
class _Mask:
    """A mask for some photos."""

    file: str
    orientations: tuple[int, ...]  # the tags by which it may have been turned, the most likely first


@dataclass(frozen=True, slots=True)
class _Use:
    """How a mask was read."""

    file: str
    is_empty: bool
    is_turn_assumed: bool  # its shape does not show whether it was drawn upright
    doubt: MaskDoubt | None


@dataclass(frozen=True, slots=True)
class _MaskedPattern:
    """What is fixed in some photos, with their masks."""

    name: str
    hides_all: bool
    uses: tuple[_Use, ...]


@dataclass(frozen=True, slots=True)
class MaskedPhoto:
    """A photo that may get a mask."""

    file: ImageFile
    size: _Size  # width and height
    orientation: int = 1  # its EXIF tag
    gyro_track: str | None = None  # see `PhotoRecord`


def add_masks(
    work: Work, paths: Mapping[str, str], photos: Mapping[str, MaskedPhoto], masks: MaskFiles, root: str, folder: Path
) -> tuple[dict[str, str], list[str]]:
    """The new `fixed_pattern` of each of the usable `photos` that has a mask or a margin, by frame; and warnings.

    `paths` lead from the folder `root` to the images of all frames. `folder` is `images` of the run; it gets the files.
    """
    if not (masks.files or any(photo.gyro_track for photo in photos.values())):
        return {}, []
    sizes = {name: photo.size for name, photo in photos.items()}
    tags = {name: photo.orientation for name, photo in photos.items()}
    own, unused = _assign_to_photos(paths, masks, root)
    shared = _assign_to_cameras([file for file in unused if file in masks.single], sizes, tags)
    jobs = {}
    for name, photo in photos.items():
        named = [_Mask(file, (photo.orientation, 1)) for file in own.get(name, ())]
        some = (*named, *shared[photo.size])
        if some or photo.gyro_track:
            jobs[name] = photo.file.pattern, photo.size, some, photo.gyro_track
    distinct = list(dict.fromkeys(jobs.values()))
    stored = dict(zip(distinct, work.map_each(partial(_store, folder), distinct, "masks"), strict=True))
    patterns = {name: stored[job] for name, job in jobs.items()}
    warnings = _list_warnings(patterns, [file for file in unused if file not in masks.single])
    return {name: RUN_IMAGES + pattern.name for name, pattern in patterns.items()}, list(warnings)


def _list_warnings(patterns: Mapping[str, _MaskedPattern], unused: Sequence[str]) -> Iterator[str]:
    if unused:
        yield (
            f"no photo has the name of {pluralize(len(unused), 'mask')}, such as {unused[0]}. A mask for all photos "
            "of a camera needs --set ingest.masks=FILE"
        )
    if black := [name for name, pattern in patterns.items() if pattern.hides_all]:
        yield f"masks leave nothing of {pluralize(len(black), 'photo')}, such as {black[0]}: white is what stays"
    uses = list(dict.fromkeys(use for pattern in patterns.values() for use in pattern.uses))
    kinds = {
        "hide nothing: only black and transparent parts are left out": [one for one in uses if one.is_empty],
        "are read as drawn in an editor, which turns a photo by its orientation tag. Check the mask in the report": [
            one for one in uses if one.is_turn_assumed and not one.is_empty
        ],
        **{doubt.value: [one for one in uses if one.doubt is doubt] for doubt in MaskDoubt},
    }
    for text, some in kinds.items():
        if files := list(dict.fromkeys(one.file for one in some)):
            yield f"{len(files)} of the masks {text}. One is {files[0]}"


def _assign_to_photos(images: Mapping[str, str], masks: MaskFiles, root: str) -> tuple[dict[str, list[str]], list[str]]:
    """The masks of each frame, and those that have the name of none."""
    names, own, unused = ImageNames(images), dict[str, list[str]](), []
    # Their places tell which of several cards a folder of masks belongs to.
    places = {frame: f"{root}/{image}" if root else image for frame, image in images.items()}
    of_folders = {posixpath.dirname(image): places[frame] for frame, image in images.items()}.values()
    is_repeated = len({posixpath.basename(image) for image in images.values()}) < len(images)
    for file in masks.files:
        relative = relative_to(file, root)
        name = masked_name(relative)
        # The name may have dots of its own, or still the suffix of the photo.
        found = names.find_frames(f"{name}.png") or names.find_frames(name)
        if file in masks.beside and not is_in_mask_folder(relative):
            # Drones repeat the names in each folder.
            found = tuple(one for one in found if Path(images[one]).parent == Path(relative).parent)
        elif is_repeated and "/" in name and not (found and images[found[0]].startswith(f"{name}.")):
            most = max(count_shared_folders(place, file) for place in of_folders)
            found = tuple(one for one in found if count_shared_folders(places[one], file) == most)
        if len({without_suffix(images[one]) for one in found}) > 1:
            raise InputError(
                "E-MASK-03", "a mask has the name of several photos", where=file,
                found=", ".join(images[one] for one in found),
                hint="put it beside its photo as NAME_mask.png, or into a folder with the name of the photo's folder",
            )  # fmt: skip
        for one in found:
            own.setdefault(one, []).append(file)
        if not found:
            unused.append(file)
    return own, unused


def _assign_to_cameras(
    files: Sequence[str], sizes: Mapping[str, _Size], tags: Mapping[str, int]
) -> dict[_Size, list[_Mask]]:
    """The masks for the photos of each width and height: a mask is for those of its size, or else of its shape.

    It stays in place on the sensor, so it is turned alike for all these photos: by their most frequent tag that fits.
    """
    counts: dict[_Size, Counter[int]] = {size: Counter() for size in sizes.values()}
    for name, size in sizes.items():
        counts[size][tags[name]] += 1
    turns = {size: (*(tag for tag, _ in counted.most_common()), 1) for size, counted in counts.items()}
    shown = {size: [_show_size(size, tag) for tag in some] for size, some in turns.items()}
    shared: dict[_Size, list[_Mask]] = {size: [] for size in counts}
    for file in files:
        height, width = read_mask(file).hidden.shape
        fitting = [size for size in shown if (width, height) in shown[size]]
        fitting = fitting or [size for size in shown if any(_has_shape((width, height), one) for one in shown[size])]
        if sizes and not fitting:
            raise _shape_error(file, (width, height), sorted({one for some in shown.values() for one in some}))
        for size in fitting:
            shared[size].append(_Mask(file, turns[size]))
    return shared


def _store(folder: Path, job: tuple[str, _Size, Sequence[_Mask], str | None]) -> _MaskedPattern:
    """Writes the pattern of some photos with their masks."""
    pattern, size, masks, gyro_track = job
    hidden, uses = [], []
    for mask in masks:
        image = read_mask(mask.file)
        height, width = image.hidden.shape
        fitting = [tag for tag in mask.orientations if _has_shape((width, height), _show_size(size, tag))]
        if not fitting:
            raise _shape_error(mask.file, (width, height), sorted({_show_size(size, tag) for tag in mask.orientations}))
        hidden.append(np.ascontiguousarray(turn_as_stored(image.hidden, fitting[0])))
        is_turn_assumed = 1 < fitting[0] <= _QUARTER_TURNS[-1] and 1 in fitting
        uses.append(_Use(mask.file, not image.hidden.any(), is_turn_assumed, image.doubt))
    if gyro_track:
        # The masks move with the rows, and the margin that no row saw is hidden too.
        shown = np.where(join_masks(hidden, size), 0.0, 1.0)
        hidden = [correct_rows(shown, GyroTrack.from_json(gyro_track)) < _SHOWN_SHARE]
    joined = add_obstacles(pattern, hidden, size)
    return _MaskedPattern(joined.save(folder), bool(np.all(joined.obstacles)), tuple(uses))


def _show_size(size: _Size, orientation: int) -> _Size:
    """Width and height of a photo in an editor."""
    return size[::-1] if orientation in _QUARTER_TURNS else size


def _has_shape(mask: _Size, photo: _Size) -> bool:
    return abs(mask[0] * photo[1] / (mask[1] * photo[0]) - 1.0) < _SAME_SHAPE


def _shape_error(file: str, size: _Size, wanted: Sequence[_Size]) -> InputError:
    return InputError(
        "E-MASK-02", "a mask does not have the shape of its photo", where=file, found="{} x {} px".format(*size),
        expected=" or ".join(f"{width} x {height} px" for width, height in wanted) + ", at any scale",
        hint="draw it on the whole photo, and do not crop or turn it",
    )  # fmt: skip
