"""Tells masks from photos by their names, as OpenDroneMap, Metashape, OpenMVS and COLMAP give them."""

from __future__ import annotations

import os
import posixpath
import re
from collections.abc import Collection

MASK_SUFFIXES = (".png", ".jpg", ".jpeg", ".tif", ".tiff", ".bmp", ".gif", ".webp", ".tga", ".pbm", ".pgm", ".ppm")
# OpenDroneMap and Metashape: NAME_mask.png. OpenMVS: NAME.mask.png. And mask.png, which may be for a whole camera.
_SURE_ENDING = re.compile(r"(?:^|[_.])mask$", re.IGNORECASE)
# A photo may have such a name too.
_ANY_MARK = re.compile(r"[_.\- ]*masks?$|^mask[_.\- ]+", re.IGNORECASE)
_MASK_FOLDER = re.compile(r"(?:.*[_.\- ])?masks?", re.IGNORECASE)


def is_mask(location: str) -> bool:
    """Whether the name of an image alone says that it is a mask."""
    return bool(_SURE_ENDING.search(_split(location)[1]))


def masked_name(location: str) -> str:
    """The location of a mask without its suffix, its `_mask`, and a folder named `masks`."""
    folders, stem = _split(location)
    return "/".join([*(one for one in folders if not _MASK_FOLDER.fullmatch(one)), _ANY_MARK.sub("", stem) or stem])


def select_masks(files: Collection[str]) -> set[str]:
    """The masks among the images of a flight: by their own names, or since a photo has the rest of the name."""
    masks = set(filter(is_mask, files))
    others = {file: _split(file) for file in files if file not in masks}
    depth = len(os.path.commonprefix([folders for folders, _ in others.values()]))  # noqa: RUF071 - lists of names
    in_folder = {file for file, (folders, _) in others.items() if any(map(_MASK_FOLDER.fullmatch, folders[depth:]))}
    # The names of the possible photos, with and without their suffixes.
    whole = {posixpath.basename(_slashed(file)).casefold() for file in others.keys() - in_folder}
    names = whole | {posixpath.splitext(name)[0] for name in whole}
    for file, (_, stem) in others.items():
        bare = _ANY_MARK.sub("", stem).casefold()
        # COLMAP: NAME.JPG.png.
        if (bare in whole and bare.endswith(MASK_SUFFIXES)) or (bare != stem.casefold() and bare in names):
            masks.add(file)
        if file in in_folder and bare in names:
            masks |= in_folder
            in_folder = set()
    return masks


def is_in_mask_folder(location: str) -> bool:
    """Whether a folder of a relative path is named `masks`."""
    return any(map(_MASK_FOLDER.fullmatch, _split(location)[0]))


def _slashed(location: str) -> str:
    return location.replace(os.sep, "/")


def _split(location: str) -> tuple[list[str], str]:
    """The folders, and the name without its suffix."""
    *folders, name = _slashed(location).split("/")
    return folders, posixpath.splitext(name)[0]
