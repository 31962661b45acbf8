"""Finds the inputs of a flight in a folder, by their content."""

from __future__ import annotations

import json
from collections import Counter, defaultdict
from collections.abc import Callable, Mapping, Sequence
from contextlib import suppress
from glob import escape
from operator import itemgetter
from pathlib import Path

from epitransfer.pipeline.core.errors import EpiTransferError, InputError
from epitransfer.pipeline.core.progress import list_first
from epitransfer.pipeline.inputs.readers.exported_files import list_exported_flights
from epitransfer.pipeline.inputs.readers.files import (
    BAG_SUFFIXES,
    CONVERT_PHOTOS,
    IMAGE_SUFFIXES,
    LOG_SUFFIXES,
    MARK_SUFFIXES,
    TILE_SUFFIXES,
    VIDEO_SUFFIXES,
    ImageNames,
    describe_other_files,
    describe_other_photos,
    find_files,
    find_sidecars,
    is_log_folder,
    read_source,
)
from epitransfer.pipeline.inputs.readers.folder_walk import EntryKind, walk_folder, without_doubles
from epitransfer.pipeline.inputs.readers.image_kinds import ImageKind, find_image_kind
from epitransfer.pipeline.inputs.readers.lidar.tiles import read_header
from epitransfer.pipeline.inputs.readers.log_formats import HEAD_BYTES, is_known_format, read_log
from epitransfer.pipeline.inputs.readers.logs import dji_csv, dji_record
from epitransfer.pipeline.inputs.readers.photos.calibration_files import parse_kalibr_cameras
from epitransfer.pipeline.inputs.readers.photos.camera_intrinsics import read_calibration
from epitransfer.pipeline.inputs.readers.photos.photo_records import glance_at_photo
from epitransfer.pipeline.inputs.readers.side_files import DRAWING_SUFFIXES, describe_calibration
from epitransfer.pipeline.inputs.readers.text.control_points import load_control_points
from epitransfer.pipeline.inputs.readers.text.outlines import read_outlines
from epitransfer.pipeline.inputs.readers.unused_files import Reason, find_reason

SOURCE_KEYS = ("photos", "videos", "bags")
SECTION_OF_INPUT = {
    **dict.fromkeys((*SOURCE_KEYS, "logs", "camera", "masks", "panel"), "ingest"),
    "control_points": "refine",
    "reference": "refine",
    "lidar": "score",
    "depth_images": "score",
}
_MOST_NAMED = 10
_SETTINGS = {
    Reason.LOG: ("ingest", "logs"),
    Reason.CALIBRATION: ("ingest", "camera"),
    Reason.MASK: ("ingest", "masks"),
    Reason.PHOTO: ("ingest", "photos"),
    Reason.VIDEO: ("ingest", "videos"),
    Reason.CONTROL: ("refine", "control_points"),
    Reason.LENGTHS: ("refine", "distances"),
}
SINGLE_INPUTS = ("camera", "control_points")
_SINGLE_FILES = (*SINGLE_INPUTS, "area")
# These need a step before a setting takes them.
_WITH_ADVICE = (Reason.SURVEY, Reason.GNSS)
# What a file is, if no setting takes it.
_OTHER, _OWN, _COPY, _RASTER = "", "exports of EpiTransfer", "second copies of photos", "rasters beside LiDAR tiles"
# A web map and a dataset name the program in these files.
_INDEX_FILES = ("index.html", "collection.json")
_IMAGE_KEYS = {ImageKind.PHOTO: "photos", ImageKind.HEIGHTS: _RASTER, ImageKind.MAP: _OTHER, ImageKind.EXPORT: _OWN}


def find_flight_inputs(folder: Path) -> tuple[dict[str, list[str]], list[str]]:
    """The values by the key of a workflow, and notes on the other files; raises an InputError without images."""
    named, unused = find_inputs(folder)
    return named, _describe_unused(folder, named, unused, "")


def find_card_inputs(folder: Path) -> tuple[dict[str, list[str]], list[str]]:
    """The same for a card of a season. Nobody watches that, so a single list of its photos' positions counts too."""
    named, unused = find_inputs(folder)
    lists = [path for path in unused.get(_OTHER, ()) if "photos" in named and _places_photos(folder, path)]
    if len(lists) == 1:
        named.setdefault("logs", []).append(lists[0].as_posix())
        unused[_OTHER].remove(lists[0])
    return named, _describe_unused(folder, named, unused, f" in {folder.parent.name}/{folder.name}.toml")


def _places_photos(folder: Path, path: Path) -> bool:
    """Whether a file is a list of positions that names photos of a folder."""
    if path.suffix.lower() not in (".csv", ".txt"):
        return False
    with suppress(EpiTransferError):
        photos = ImageNames({file: file for file in find_files(str(folder), IMAGE_SUFFIXES)})
        streams = read_log(str(folder / path)).positions
        return any(photos.find_frames(name) for stream in streams for name in stream.image_names if name)
    return False


def _describe_unused(
    folder: Path, named: Mapping[str, list[str]], unused: Mapping[str, list[Path]], where: str
) -> list[str]:
    """`where` says into which file a setting goes."""
    if not named.keys() & SOURCE_KEYS:
        raise _no_images_error(folder, unused)
    notes = []
    for kind, paths in filter(itemgetter(1), unused.items()):
        heading = f"not in the workflow{f', as {kind}' if kind else ''}: {list_first(paths, _MOST_NAMED)}"
        advice = [_advise(folder, path, kind, named, where) for path in paths[:_MOST_NAMED]]
        notes.append("\n  ".join([heading, *filter(None, advice)]))
    return notes


def _no_images_error(folder: Path, unused: Mapping[str, list[Path]]) -> InputError:
    photos = describe_other_photos([str(folder)]) if folder.is_dir() else ""
    found = [photos or describe_other_files([str(folder)])] if folder.is_dir() else []
    found += [f"set aside as {kind}: {list_first(paths, _MOST_NAMED)}" for kind, paths in unused.items() if kind]
    if pictures := [path for path in unused.get(_OTHER, ()) if path.name.lower().endswith(IMAGE_SUFFIXES)]:
        found.append(f"set aside as maps, or as alone in their folders: {list_first(pictures, _MOST_NAMED)}")
    return InputError(
        "E-INIT-02",
        "the folder has no photos, no bag with images, and no video",
        where=str(folder),
        found="; ".join(found),
        hint=CONVERT_PHOTOS if photos else "copy the files of the flight into it",
    )


def _advise(folder: Path, path: Path, kind: str, named: Mapping[str, list[str]], where: str) -> str:
    """The line of a workflow that would use a file, with what that setting has so far; empty if none takes it."""
    if kind in (_OWN, _COPY):
        return ""
    reason = Reason.LOG if (folder / path).is_dir() else find_reason(str(folder / path))
    setting = _SETTINGS.get(reason)
    if kind == _RASTER:
        setting = "score", "lidar"
    elif path.name.lower().endswith(DRAWING_SUFFIXES):
        setting = "export", "area"
    if setting and not _is_readable(folder / path, setting[1]):
        return ""
    if setting is None:
        return f"{path.as_posix()}: {reason}" if reason in _WITH_ADVICE else ""
    section, key = setting
    names = [*([] if key in _SINGLE_FILES else named.get(key, [])), path.as_posix()]
    value = json.dumps(names if names[1:] else names[0], ensure_ascii=False)
    return f"to use {path.as_posix()},{where} under [{section}]: {key} = {value}"


def _is_readable(path: Path, key: str) -> bool:
    """Whether the reader of a setting takes a file. A flight plan, for example, is a drawing without an area."""
    readers: dict[str, Callable[[str], object]] = {
        "area": lambda location: read_outlines(Path(location)),
        "camera": describe_calibration,
        "control_points": load_control_points,
    }
    try:
        if key in readers:
            readers[key](str(path))
    except EpiTransferError:
        return False
    return True


def find_inputs(folder: Path) -> tuple[dict[str, list[str]], dict[str, list[Path]]]:
    """The values by the key of a workflow, and the files that are left out by what they are."""
    found = defaultdict(list)
    for path in _list_files(folder) if folder.is_dir() else ():
        found[_find_key(path)].append(path.relative_to(folder))
    for key in SINGLE_INPUTS:
        if len(found[key]) > 1:
            found[_OTHER] += found.pop(key)
    found["lidar"] = found["lidar"] or found.pop(_RASTER, [])
    # One picture by itself is a logo or a map.
    counts = Counter(path.parent for path in found["photos"])
    alone = [path for path in found["photos"] if counts[path.parent] == 1]
    photos = [path for path in found["photos"] if counts[path.parent] > 1]
    found[_COPY] = _find_copies(folder, photos)
    found["photos"] = sorted({*photos} - {*found[_COPY]})
    if found["photos"]:
        found["logs"] += found.pop("bags", [])
        found[_OTHER] += found.pop("videos", [])
    sidecars = set(find_sidecars([str(folder / path) for path in photos]))
    found[_OTHER] = [path for path in found[_OTHER] if str((folder / path).absolute()) not in sidecars]
    every = [path for paths in found.values() for path in paths]
    found[_OTHER] += alone
    unused = {kind: paths for kind in (_OTHER, _OWN, _COPY, _RASTER) if (paths := found.pop(kind, []))}
    named = {key: [path.as_posix() for path in paths] for key, paths in found.items() if paths}
    for key, suffixes in (("photos", IMAGE_SUFFIXES), ("lidar", (*TILE_SUFFIXES, *IMAGE_SUFFIXES))):
        if key in named:
            # A later export must not become a tile.
            rivals = [
                one
                for one in {*every} - {*found[key]}
                if one.name.lower().endswith(suffixes) or (folder / one).is_dir()
            ]
            named[key] = _name_briefly(found[key], rivals, may_glob=key == "photos")
    return named, unused


def _name_briefly(paths: Sequence[Path], rivals: Sequence[Path], *, may_glob: bool) -> list[str]:
    """Each by its highest folder that holds no rival, so that a file that is added later counts too."""
    mixed = {Path(), *(parent for rival in rivals for parent in rival.parents)}
    kinds = {(rival.parent, rival.suffix) for rival in rivals}
    names = set()
    for path in paths:
        name = next((parent for parent in reversed(path.parents) if parent not in mixed), path)
        if name == path and may_glob and (path.parent, path.suffix) not in kinds:
            name = Path(escape(str(path.parent)), f"*{path.suffix}")
        names.add(name.as_posix())
    return sorted(names)


def _find_copies(folder: Path, photos: Sequence[Path]) -> list[Path]:
    """Photos that another folder has too, perhaps saved anew. The largest folder has the originals."""
    sizes = {path: (folder / path).stat().st_size for path in photos if (folder / path).exists()}
    of_folder = Counter[Path]()
    for path, size in sizes.items():
        of_folder[path.parent] += size
    by_name = Counter(path.stem.lower() for path in sizes)
    by_size = Counter(sizes.values())
    originals: dict[object, Path] = {}
    copies = []
    # Of equal folders, that of the card.
    for path in sorted(sizes, key=lambda one: (-of_folder[one.parent], "DCIM" not in one.parts, len(str(one)), one)):
        if len(of_folder) > 1 and max(by_name[path.stem.lower()], by_size[sizes[path]]) > 1:
            photo = glance_at_photo(str(folder / path))
            keys = [photo.sha256, photo.time and (path.stem.lower(), photo.model, photo.time, photo.band)]
            if {originals.setdefault(key, path).parent for key in keys if key} - {path.parent}:
                copies.append(path)
    return copies


def _list_files(folder: Path) -> list[Path]:
    """Without run folders, our own two files, and those that photos and videos find by themselves."""
    entries = walk_folder(folder, lambda inner: is_log_folder(str(inner)) or _is_export(inner) or _is_run(inner))
    paths = sorted(map(Path, without_doubles(str(path) for path, kind in entries if kind is EntryKind.INPUT)))
    return [
        path
        for path in paths
        if not (path.name.startswith("Makefile") or _is_run(path))
        and path.suffix.lower() not in (*MARK_SUFFIXES, ".srt", ".toml")
    ]


def _is_run(folder: Path) -> bool:
    """Also one that was copied without its hidden files."""
    return (folder / "manifest.json").exists()


def _is_export(folder: Path) -> bool:
    return any(
        (folder / name).is_file() and b"epitransfer" in (folder / name).read_bytes().lower() for name in _INDEX_FILES
    )


def _find_key(path: Path) -> str:
    """The setting that takes a file or a folder, or what else it is."""
    name = path.name.lower()
    if name.endswith(IMAGE_SUFFIXES):
        return _IMAGE_KEYS[find_image_kind(path)]
    if name.endswith(TILE_SUFFIXES):
        return _find_tile_key(path)
    if name.endswith(VIDEO_SUFFIXES):
        return "videos"
    if _is_export(path):
        return _OWN
    with suppress(EpiTransferError):
        return _find_log_key(path)
    return _OTHER


def _find_tile_key(path: Path) -> str:
    # The score names a damaged tile.
    with suppress(EpiTransferError):
        if list_exported_flights(read_header(path)):
            return _OWN
    return "lidar"


def _find_log_key(path: Path) -> str:
    name = path.name.lower()
    if path.is_dir() or name.endswith(BAG_SUFFIXES):
        log = read_log(str(path))
        # A COLMAP model is a result, of this program or another.
        return "bags" if log.images else "logs" if "topics" in log.metadata else _OTHER
    if not name.endswith((*LOG_SUFFIXES, ".csv", ".txt", ".yaml", ".yml")):
        return _OTHER
    head = read_source(str(path), HEAD_BYTES)
    if name.endswith((".yaml", ".yml")):
        topics = [camera.topic for camera in parse_kalibr_cameras(read_source(str(path)))]
        read_calibration(str(path), *topics[:1])
        return _OWN if b"as EpiTransfer refined it" in head else "camera"
    if name.endswith((".csv", ".txt")) and not name.endswith("geo.txt"):
        if any(reader.is_format(head, name) for reader in (dji_csv, dji_record)):
            return "logs"
        # Another table may be anything, such as the truth. Only its user can say that it places photos.
        load_control_points(str(path))
        return "control_points"
    return "logs" if is_known_format(str(path)) else _OTHER
