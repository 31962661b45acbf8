"""The account of an input folder: every file that is not read, and why."""

from __future__ import annotations

import os
import re
from collections import defaultdict
from collections.abc import Callable, Collection, Iterable, Iterator, Sequence
from contextlib import suppress
from enum import StrEnum
from pathlib import Path, PurePosixPath

from epitransfer.pipeline.core.errors import EpiTransferError
from epitransfer.pipeline.core.facts import UnusedInputs
from epitransfer.pipeline.core.files.text_encodings import decode_text
from epitransfer.pipeline.core.progress import pluralize
from epitransfer.pipeline.inputs.readers.archives import is_packed, list_packed_names
from epitransfer.pipeline.inputs.readers.files import (
    ARCHIVE_SUFFIXES,
    BAG_SUFFIXES,
    IMAGE_SUFFIXES,
    LOG_SUFFIXES,
    MARK_SUFFIXES,
    OTHER_PHOTO_SUFFIXES,
    RASTER_SUFFIXES,
    TILE_SUFFIXES,
    VIDEO_SUFFIXES,
    find_files,
    is_url,
    printable_location,
    read_source,
    relative_to,
    without_suffix,
)
from epitransfer.pipeline.inputs.readers.folder_walk import EntryKind, walk_folder
from epitransfer.pipeline.inputs.readers.image_kinds import is_exported_picture
from epitransfer.pipeline.inputs.readers.log_formats import HEAD_BYTES, is_known_format
from epitransfer.pipeline.inputs.readers.mask_names import MASK_SUFFIXES
from epitransfer.pipeline.inputs.readers.table_kinds import TEXT_SUFFIXES, TableKind, find_table_kind

_SIDECARS = (".xmp", ".lrf", ".lrv", ".thm", ".scr", ".aae", ".aux.xml", ".ovr")
_RAW_GNSS = re.compile(r"(\.(obs|nav|rtk|rtb|ubx|sbf|\d\d[onp])|(ppkraw|eventlog)\.bin)$")
_OTHER_CLOUDS = (".zlas", ".e57", ".ply", ".pcd", ".pts", ".ptx")
# Of each reason; a card may have thousands of raw files.
_MOST_NAMES = 100


class Reason(StrEnum):
    """Why an input is not used, and how to use it."""

    LOG = "a log or a list of positions; to use it, give the file itself with --logs"
    CONTROL = "control points; to use them, set refine.control_points"
    SURVEY = "surveyed points without marks; to use them, run: epitransfer marks RUN --points FILE --out FOLDER"
    LENGTHS = "known lengths or their marks; to use them, set refine.distances"
    CALIBRATION = "a camera calibration; to use it, give it with --camera"
    MASK = "perhaps a mask; to use it, save it beside its photo as NAME_mask.png"
    MARKS = "RTK exposure marks; to use them, put the file into the folder of its photos"
    PHOTO_FORMAT = "a photo in a format that is not read; convert it to JPEG or TIFF, with its tags"
    LINK = "a link to nothing; restore its target, or delete it"
    DOUBLE = "a link to what is read anyway, or to a folder above"
    PHOTO = "a picture that is not among the given photos"
    COPY = "a raw copy or a preview of another file"
    VIDEO = "a video or its subtitles; to map it, give it with --videos"
    GNSS = "raw GNSS data; process it with a PPK program, and give the result with --logs"
    TILE = "a point cloud; to tie the map to it, set refine.reference"
    ARCHIVE = "an archive; to use its tiles, unpack it"
    CLOUD_FORMAT = "a point cloud in a format that is not read; convert it to LAS or LAZ"
    RASTER = "a raster beside LiDAR tiles; to use it, name the file itself"
    RUN = "a run folder"
    EXPORT = "an export of EpiTransfer"
    HIDDEN = "hidden, or the thumbnails or the bin of a file server"
    UNKNOWN = "not in a format that is read"
    COLUMN = "a column whose name is not known, or whose quantity another column gives"


# These look as if they were meant to count.
_SUSPECT = frozenset({
    Reason.LOG, Reason.CONTROL, Reason.SURVEY, Reason.LENGTHS, Reason.CALIBRATION, Reason.MASK, Reason.MARKS,
    Reason.PHOTO_FORMAT, Reason.LINK, Reason.ARCHIVE, Reason.CLOUD_FORMAT,
})  # fmt: skip
_TABLES = {TableKind.CONTROL: Reason.CONTROL, TableKind.SURVEY: Reason.SURVEY, TableKind.LENGTHS: Reason.LENGTHS}
_BY_KIND = {
    EntryKind.HIDDEN: Reason.HIDDEN,
    EntryKind.RUN: Reason.RUN,
    EntryKind.EXPORT: Reason.EXPORT,
    EntryKind.DOUBLE: Reason.DOUBLE,
    EntryKind.BROKEN_LINK: Reason.LINK,
    EntryKind.SPECIAL: Reason.UNKNOWN,
}
# An input folder, something unused below it, and the reason if its place gives one.
_Entry = tuple[str, str, Reason | None]


def list_unused_files(inputs: Iterable[str], used: Collection[str]) -> list[UnusedInputs]:
    """The files below those `inputs` that are folders, without the files and folders that are `used`; by reason."""
    stems = {without_suffix(_plain(one)).lower() for one in used}
    entries = _list_unused_entries(inputs, used)
    videos = {without_suffix(_plain(one)).lower() for _, one, _ in entries if one.lower().endswith(VIDEO_SUFFIXES)}
    return _group_by_reason(entries, lambda location: _find_reason(location, stems, videos))


def list_unused_tiles(inputs: Iterable[str], used: Collection[str]) -> list[UnusedInputs]:
    """As `list_unused_files`, for folders of LiDAR tiles or rasters of heights."""
    names = {_bare_name(one) for one in used}
    return _group_by_reason(_list_unused_entries(inputs, used), lambda location: _find_tile_reason(location, names))


def _list_unused_entries(inputs: Iterable[str], used: Collection[str]) -> list[_Entry]:
    taken = set(map(_plain, used))
    entries: list[_Entry] = []
    for folder in inputs:
        if _plain(folder) not in taken:
            found = list(_list_entries(folder, taken))
            entries += [(folder, location, known) for location, known in found]
            # Folders may lie in each other.
            taken.update(_plain(location) for location, _ in found)
    return entries


def _group_by_reason(entries: Iterable[_Entry], explain: Callable[[str], Reason]) -> list[UnusedInputs]:
    found: dict[Reason, list[str]] = defaultdict(list)
    for folder, location, known in entries:
        found[known or explain(location)].append(printable_location(relative_to(location, folder)))
    return [_collect(reason, found[reason]) for reason in Reason if reason in found]


def list_unused_columns(location: str, names: Sequence[str]) -> list[UnusedInputs]:
    """The entry for those columns of a table that are not read, if there are any."""
    table = printable_location(PurePosixPath(location.replace(os.sep, "/")).name)
    return [_collect(Reason.COLUMN, [f"{table}: {name[:40]}" for name in names])] if names else []


def find_reason(location: str) -> Reason:
    """What a file by itself could be used for."""
    return _find_reason(location, (), ())


def describe_suspects(unused: Sequence[UnusedInputs]) -> list[str]:
    """The warnings about files that look as if they were meant to count."""
    return [
        f"{pluralize(one.count, 'file')} not used ({', '.join(one.names[:5])}{', ...' * (one.count > 5)}): {one.reason}"
        for one in unused
        if one.is_suspect
    ]


def _collect(reason: Reason, names: Sequence[str]) -> UnusedInputs:
    return UnusedInputs(reason=reason.value, count=len(names), names=names[:_MOST_NAMES], is_suspect=reason in _SUSPECT)


def _plain(location: str) -> str:
    return location if is_url(location) else os.path.abspath(location)  # noqa: PTH100 - follows no link


def _list_entries(folder: str, taken: Collection[str]) -> Iterator[tuple[str, Reason | None]]:
    """What is below a folder and not taken, with the reason if its place gives one. Nothing for a file or a glob."""
    if is_url(folder):
        files = find_files(folder, ("",))
        yield from ((one, None) for one in files if one not in taken and one.startswith(f"{folder.rstrip('/')}/"))
        return
    kinds: dict[Path, EntryKind] = {}
    with suppress(OSError):
        kinds.update(walk_folder(Path(folder), lambda inner: _plain(str(inner)) in taken))
    unused = [path for path in sorted(kinds) if _plain(str(path)) not in taken]
    targets = set(map(os.path.realpath, taken if unused else ()))
    for path in unused:
        yield str(path), Reason.DOUBLE if os.path.realpath(path) in targets else _BY_KIND.get(kinds[path])


def _find_reason(location: str, used_stems: Collection[str], videos: Collection[str]) -> Reason:
    path = _plain(location).lower()
    *_, folder, name = path.replace(os.sep, "/").split("/")
    stem = without_suffix(path)
    is_among_masks = "mask" in folder and name.endswith((*MASK_SUFFIXES, ".psd", ".xcf"))
    is_raw = name.endswith(OTHER_PHOTO_SUFFIXES)
    by_name = {
        Reason.COPY: name.endswith(_SIDECARS) or (is_raw and stem in used_stems),
        Reason.EXPORT: is_exported_picture(Path(location)),
        Reason.MASK: is_among_masks or ("mask" in name and not name.endswith((*TEXT_SUFFIXES, ".md", ".py"))),
        Reason.PHOTO_FORMAT: is_raw,
        Reason.PHOTO: name.endswith(IMAGE_SUFFIXES),
        Reason.VIDEO: name.endswith(VIDEO_SUFFIXES) or (name.endswith(".srt") and stem in videos),
        Reason.GNSS: bool(_RAW_GNSS.search(name)),
        Reason.MARKS: name.endswith(MARK_SUFFIXES),
        Reason.TILE: name.endswith(TILE_SUFFIXES),
    }
    if reason := next((reason for reason, fits in by_name.items() if fits), None):
        return reason
    # A file that nobody asked for must not stop a run.
    with suppress(EpiTransferError, ImportError):
        return _find_reason_by_content(location, name)
    return Reason.UNKNOWN


def _find_tile_reason(location: str, used_names: Collection[str]) -> Reason:
    name = location.lower()
    if name.endswith(RASTER_SUFFIXES):
        return Reason.RASTER
    if not name.endswith((*ARCHIVE_SUFFIXES, *_OTHER_CLOUDS)):
        return Reason.UNKNOWN
    inside = [location]
    if is_packed(name) and not is_url(location) and (names := list_packed_names(Path(location))):
        tiles = [one for one in names if one.lower().endswith(TILE_SUFFIXES)]
        inside = tiles or [one for one in names if one.lower().endswith((*RASTER_SUFFIXES, *ARCHIVE_SUFFIXES))]
        if any(one.lower().endswith(RASTER_SUFFIXES) and _bare_name(one) not in used_names for one in inside):
            return Reason.RASTER
    if all(_bare_name(one) in used_names for one in inside):
        return Reason.COPY if inside else Reason.UNKNOWN
    return Reason.ARCHIVE if name.endswith(ARCHIVE_SUFFIXES) else Reason.CLOUD_FORMAT


def _bare_name(location: str) -> str:
    """The name of a file without its folder and the suffixes of tiles and archives."""
    name = PurePosixPath(location.replace(os.sep, "/")).name.lower()
    while name.endswith((*TILE_SUFFIXES, *RASTER_SUFFIXES, *ARCHIVE_SUFFIXES, *_OTHER_CLOUDS)):
        name = name.rpartition(".")[0]
    return name


def _find_reason_by_content(location: str, name: str) -> Reason:
    if name.endswith((".yaml", ".yml")):
        text = decode_text(read_source(location, HEAD_BYTES))
        return Reason.CALIBRATION if re.search(r"(?mi)^\W*(camera_?matrix|k)\s*:", text) else Reason.UNKNOWN
    if name.endswith(TEXT_SUFFIXES) and (kind := find_table_kind(location)):
        return _TABLES[kind]
    is_log = name.endswith((*LOG_SUFFIXES, *BAG_SUFFIXES, *TEXT_SUFFIXES)) and is_known_format(location)
    return Reason.LOG if is_log else Reason.UNKNOWN
