"""Finds and opens source files, tells images apart by name, and parses YAML."""

from __future__ import annotations

import errno
import glob
import os
import posixpath
import re
import shutil
import tempfile
import unicodedata
from collections import Counter
from collections.abc import Collection, Iterator, Mapping, Sequence
from contextlib import contextmanager, suppress
from dataclasses import dataclass
from datetime import datetime
from pathlib import Path, PurePosixPath
from typing import Any, BinaryIO

import yaml

from epitransfer.pipeline.core.errors import InputError, ResourceError
from epitransfer.pipeline.core.extras import missing_package_error
from epitransfer.pipeline.core.files.digests import common_folder
from epitransfer.pipeline.core.files.storage import call_storage, find_filesystem, is_missing, open_file
from epitransfer.pipeline.core.progress import list_first, pluralize
from epitransfer.pipeline.core.texts import numbered
from epitransfer.pipeline.inputs.readers.archives import PACKED_SUFFIXES, is_packed, list_packed_names, unpack
from epitransfer.pipeline.inputs.readers.exported_files import read_exported_flights
from epitransfer.pipeline.inputs.readers.folder_walk import (
    EntryKind,
    classify_folder,
    is_hidden,
    walk_folder,
    without_doubles,
)
from epitransfer.pipeline.inputs.readers.image_kinds import is_exported_picture
from epitransfer.pipeline.inputs.readers.mask_names import MASK_SUFFIXES, is_mask, select_masks

IMAGE_SUFFIXES = (".jpg", ".jpeg", ".tif", ".tiff", ".png")
MARK_SUFFIXES = (".mrk",)
RAW_SUFFIXES = (".dng", ".arw", ".cr2", ".cr3", ".nef", ".raf", ".rw2", ".orf", ".iiq", ".3fr", ".gpr", ".pef")
OTHER_PHOTO_SUFFIXES = (*RAW_SUFFIXES, ".heic", ".heif", ".avif", ".webp", ".bmp", ".jp2", ".jxl")
CONVERT_PHOTOS = "convert the photos to JPEG or TIFF, and keep their tags (EXIF and XMP)"
ARCHIVE_SUFFIXES = (".zip", ".7z", ".rar", ".tar", ".tgz", ".gz", ".bz2", ".xz")
_MOST_KINDS = 5
_GLOB_CHARACTERS = "*?["


def is_url(location: str) -> bool:
    """Whether a location is a URL rather than a local path."""
    return "://" in location


@contextmanager
def open_source(location: str) -> Iterator[BinaryIO]:
    """Opens a local file or an fsspec URL for reading."""
    try:
        with open_file(location) as stream:
            yield stream
    except OSError as error:
        raise source_error(location, error) from error


def read_source(location: str, most: int = -1) -> bytes:
    """The bytes of a local file or an fsspec URL: all of them, or the first `most`."""
    with open_source(location) as stream:
        return stream.read(most)


def _suggest_path(location: str) -> str:
    path = Path(location)
    with suppress(OSError):
        for other in path.parent.iterdir():
            if other.name != path.name and other.name.casefold() == path.name.casefold():
                return f"did you mean {other.name}?"
    return "check the path"


def source_error(location: str, error: OSError) -> InputError | ResourceError:
    """The error for a source that cannot be opened or listed."""
    found = error.strerror or str(error) or type(error).__name__
    if is_url(location) and isinstance(error, FileNotFoundError):
        return InputError(
            "E-FILE-01", "cannot open the URL of an input", where=location, found="no such file",
            hint="check the URL",
        )  # fmt: skip
    missing = isinstance(error, FileNotFoundError | IsADirectoryError | NotADirectoryError)
    if missing or error.errno == errno.ENAMETOOLONG:
        return InputError(
            "E-FILE-01",
            "an input file or folder does not exist",
            where=location,
            found=found,
            hint=_suggest_path(location),
        )
    if isinstance(error, PermissionError):
        return ResourceError(
            "E-FILE-02", "no permission to read the file", where=location, found=found,
            hint="give your user read access, or copy the file to a folder of your own",
        )  # fmt: skip
    return ResourceError(
        "E-FILE-03", "an input cannot be read", where=location, found=found, hint="check the disk or network"
    )


def find_images(photos: str | Sequence[str]) -> list[str]:
    """Sorted locations of all images but masks and exports in a path, folder (with subfolders), glob, URL, or list."""
    named = as_list(photos)
    files = {location for name in named for location in _find_pictures(name)}
    found = sorted(without_doubles(files - select_masks(files)), key=numbered)
    if not found:
        others = describe_other_photos(named)
        raise InputError(
            "E-PHOTOS-01", "no photos", where=", ".join(named) or "ingest.photos",
            found=others or describe_other_files(named),
            expected=f"photos ({', '.join(IMAGE_SUFFIXES)}): a folder, a pattern such as photos/*.jpg, or a list",
            hint=CONVERT_PHOTOS if others else "check ingest.photos (--photos DIR)",
        )  # fmt: skip
    return found


def _find_pictures(name: str) -> list[str]:
    """The images of a source, without those that EpiTransfer has written there. A pattern may reach into a run."""
    files = find_files(name, IMAGE_SUFFIXES)
    if is_url(name) or files == [name]:
        return files
    entered = {folder for inner in {Path(file).parent for file in files} for folder in (inner, *inner.parents)}
    written = set(filter(classify_folder, entered - {Path(name), *Path(name).parents}))
    if written:
        files = [file for file in files if written.isdisjoint(Path(file).parents)]
    return [file for file in files if not is_exported_picture(Path(file))]


def describe_other_photos(names: Sequence[str]) -> str:
    """The photos in formats that are not read, as a phrase; empty without any."""
    files = [file for name in names for file in find_files(name, OTHER_PHOTO_SUFFIXES)]
    formats = Counter(file.rpartition(".")[2].upper() for file in files if file.lower().endswith(OTHER_PHOTO_SUFFIXES))
    counted = ", ".join(pluralize(count, f"{kind} file") for kind, count in sorted(formats.items()))
    return f"only photos in a format that is not read: {counted}" if formats else ""


def describe_other_files(names: Sequence[str]) -> str:
    """What a search has found in these places and set aside, as a phrase."""
    files = [file.lower() for name in names for file in find_files(name, ("",))]
    kinds = Counter(PurePosixPath(file).suffix or "plain" for file in files)
    counted = list_first([pluralize(count, f"{kind} file") for kind, count in kinds.most_common()], _MOST_KINDS)
    is_packed = any(file.endswith(ARCHIVE_SUFFIXES) for file in files)
    return f"only {counted}{'; archives are not read, so unpack them' * is_packed}" if files else "no files"


def name_sidecars(photo: str) -> list[str]:
    """Where its XMP file may be: darktable and digiKam write NAME.JPG.xmp, and Adobe and ExifTool NAME.xmp."""
    return [name + suffix for name in (photo, without_suffix(photo)) for suffix in (".xmp", ".XMP")]


def find_sidecars(photos: Sequence[str]) -> list[str]:
    """The XMP files of some photos."""
    names = {name for photo in photos for name in name_sidecars(_absolute(photo))}
    return [file for file in find_sibling_files(photos, (".xmp",)) if file in names]


@dataclass(frozen=True, slots=True)
class MaskFiles:
    """The masks of a flight."""

    files: tuple[str, ...]
    beside: frozenset[str]  # those that their names give away among the photos
    single: frozenset[str]  # those that a setting names one by one; each may be for a whole camera


def find_masks(photos: Sequence[str], named: str | Sequence[str] | None, inputs: Sequence[str] = ()) -> MaskFiles:
    """The masks beside some photos or below their `inputs`, and those in paths, folders, globs or URLs."""
    near = {*find_sibling_files(photos, MASK_SUFFIXES)}
    near |= {_absolute(file) for name in {*inputs} - {*photos} for file in find_files(name, MASK_SUFFIXES)}
    beside = frozenset(select_masks(near) - {*map(_absolute, photos)})
    given, single = set[str](), set[str]()
    for name in as_list(named):
        found = sorted(_find_each([name], MASK_SUFFIXES, "E-MASK-04", "no mask found", "check ingest.masks"))
        is_single = found == [name] or (len(found) == 1 and not is_mask(found[0]))
        # If masks are marked as those of a photo, the folder may have the photos too.
        marked = select_masks(found)
        has_photos = any(stem(file).lower() != "mask" for file in marked)
        found = [*map(_absolute, marked if has_photos else found)]
        given.update(found)
        single.update(found if is_single else ())
    return MaskFiles(tuple(sorted(beside | given)), beside, frozenset(single))


def _absolute(location: str) -> str:
    return location if is_url(location) else str(Path(location).absolute())


def find_files(name: str, suffixes: Sequence[str]) -> list[str]:
    """Files with one of the suffixes in a folder, glob or URL; a path to a single file may have any suffix.

    Hidden files, thumbnails and bins are ignored. So are the folders of runs and exports within a local folder.
    """
    if is_url(name):
        return _find_remote(name, suffixes)
    path = Path(name)
    try:
        if path.is_dir():
            files = sorted(file for file, kind in walk_folder(path) if kind is EntryKind.INPUT)
            return [str(file) for file in files if _has_suffix((file.name,), suffixes)]
        if path.exists():
            return [name]
        if any(mark in name for mark in _GLOB_CHARACTERS):
            hits = _glob(path)
            return [str(hit) for hit in hits if hit.is_file() and _has_suffix(hit.parts[-1:], suffixes)]
    except OSError as error:
        raise source_error(str(error.filename or name), error) from error
    raise source_error(name, FileNotFoundError("no such file or folder"))


def find_sibling_files(locations: Sequence[str], suffixes: Sequence[str]) -> list[str]:
    """Files with one of the suffixes in the same folders as the given files, sorted."""
    found: set[str] = set()
    for folder in {parent(location) for location in locations}:
        if is_url(folder):
            found.update(_find_remote(folder, suffixes))
        else:
            listed = _list_folder(Path(folder))
            found.update(str(file) for file in listed if _has_suffix((file.name,), suffixes) and file.is_file())
    return sorted(found)


def parent(location: str) -> str:
    """The folder of a location."""
    if is_url(location):
        scheme, _, rest = location.partition("://")
        return f"{scheme}://{PurePosixPath(rest).parent}"
    return str(Path(location).absolute().parent)


def printable_location(location: str) -> str:
    """A location as valid text: bytes that are not UTF-8 become escapes."""
    return location.encode("utf-8", "surrogateescape").decode("utf-8", "backslashreplace")


def stem(location: str) -> str:
    """File name without its last suffix."""
    return PurePosixPath(location.replace(os.sep, "/")).stem


def common_root(locations: Sequence[str]) -> str:
    """The deepest folder that contains all locations; empty for a mix of URLs and paths, or of drives."""
    folders = [parent(location) for location in locations]
    if not is_url(folders[0]):
        return "" if any(map(is_url, folders)) else common_folder(folders)
    root = os.path.commonprefix([folder.split("/") for folder in folders])  # noqa: RUF071 - lists of names
    # Scheme, an empty part and the host.
    return "/".join(root) if len(root) >= 3 else ""


def relative_to(location: str, root: str) -> str:
    """A location relative to a folder, with forward slashes; begins with "../" if outside."""
    if not root:
        return location.replace(os.sep, "/")
    if is_url(location):
        return location.removeprefix(root).lstrip("/")
    try:
        return os.path.relpath(location, root).replace(os.sep, "/")
    except ValueError:
        # On another drive of Windows.
        return location.replace(os.sep, "/")


def _glob(pattern: Path) -> list[Path]:
    """The hits of a pattern. Folders that exist are no part of it, even if they are named "Site [2]"."""
    folder = next((parent for parent in pattern.parents if parent.is_dir()), Path(pattern.anchor))
    hits = glob.glob(str(pattern.relative_to(folder)), root_dir=folder, recursive=True)  # noqa: PTH207 - skips hidden
    return [folder / hit for hit in hits if not any(map(is_hidden, {*Path(hit).parts} - {*pattern.parts}))]


def _has_suffix(parts: Sequence[str], suffixes: Sequence[str]) -> bool:
    return parts[-1].lower().endswith(tuple(suffixes)) and not any(map(is_hidden, parts))


def _list_folder(folder: Path) -> list[Path]:
    try:
        return sorted(folder.iterdir())
    except OSError as error:
        raise source_error(str(folder), error) from error


def _find_remote(name: str, suffixes: Sequence[str]) -> list[str]:
    try:
        return call_storage(name, lambda: _list_remote(name, suffixes))
    except (ImportError, ValueError) as error:
        if isinstance(error, ModuleNotFoundError) and (missing := missing_package_error(error)):
            raise missing from error
        raise InputError(
            "E-FILE-04", "unsupported URL", where=name, found=str(error),
            hint="check the URL, and install fsspec's driver for its type",
        ) from error  # fmt: skip
    except OSError as error:
        raise source_error(name, error) from error


def _list_remote(name: str, suffixes: Sequence[str]) -> list[str]:
    system, path = find_filesystem(name)
    if system.isdir(path):
        hits = system.find(path)
    else:
        try:
            system.info(path)
        except FileNotFoundError as error:
            # A "?" may also begin the query of a URL.
            if "*" not in path and not (is_missing(error) and any(mark in path for mark in _GLOB_CHARACTERS)):
                raise
            hits = system.glob(path)
        else:
            return [name]
    visible = (hit for hit in hits if not any(map(is_hidden, {*hit.split("/")} - {*path.split("/")})))
    return [str(system.unstrip_protocol(hit)) for hit in visible if hit.lower().endswith(tuple(suffixes))]


@contextmanager
def local_copy(location: str) -> Iterator[Path]:
    """A source as a local file, for libraries that need one: the file itself, or a temporary copy of a URL."""
    if not is_url(location):
        with open_source(location):
            pass
        yield Path(location)
        return
    with tempfile.TemporaryDirectory(prefix="epitransfer.") as folder:
        copy = Path(folder) / PurePosixPath(location).name
        with open_source(location) as stream, copy.open("wb") as target:
            shutil.copyfileobj(stream, target, 1 << 20)
        yield copy


def frame_ids(images: Sequence[str]) -> list[str]:
    """The frame_id of each image: its file name without suffix, with as many folders as needed to be unique.

    Drones begin a new folder after 999 photos and repeat the names: 100MEDIA/DJI_0001, 101MEDIA/DJI_0001.
    """
    plain = [without_suffix(image) for image in images]
    count = Counter(path.casefold() for path in plain)
    # A JPEG and a TIFF in the same folder may differ only in their suffix.
    names = [path if count[path.casefold()] == 1 else image for path, image in zip(plain, images, strict=True)]
    ends = Counter(
        end.casefold()
        for path, image in zip(plain, images, strict=True)
        for end in {*_path_suffixes(path), *_path_suffixes(image)}
    )
    return [next((end for end in _path_suffixes(name)[::-1] if ends[end.casefold()] == 1), name) for name in names]


class ImageNames:
    """Finds frames by image name, with or without folder and suffix, in any case."""

    def __init__(self, images: Mapping[str, str]) -> None:
        # macOS stores "ü" as two characters; typed lists have one.
        images = {frame: unicodedata.normalize("NFC", image) for frame, image in images.items()}
        self._images = images
        self._whole = {name: frame for frame, image in images.items() for name in (image, frame)}
        self._as_written: dict[str, set[str]] = {}
        self._any_case: dict[str, set[str]] = {}
        for frame, image in images.items():
            for end in (*_path_suffixes(image), *_path_suffixes(without_suffix(image))):
                self._as_written.setdefault(end, set()).add(frame)
                self._any_case.setdefault(end.casefold(), set()).add(frame)

    def find_frames(self, name: str, given_in: str = "") -> tuple[str, ...]:
        """All frames that match a name; of several, those that are nearest to the file that it is `given_in`."""
        frames = self._find_all(name)
        if len(frames) < 2 or not given_in:
            return frames
        shared = [count_shared_folders(self._images[frame], given_in) for frame in frames]
        return tuple(frame for frame, count in zip(frames, shared, strict=True) if count == max(shared))

    def _find_all(self, name: str) -> tuple[str, ...]:
        name = unicodedata.normalize("NFC", name.replace("\\", "/"))
        if name in self._whole:
            return (self._whole[name],)
        # Prefer the longest match of the path.
        for end, plain in zip(_path_suffixes(name), _path_suffixes(without_suffix(name)), strict=True):
            found = (
                self._as_written.get(end)
                or self._as_written.get(plain)
                or self._any_case.get(end.casefold())
                or self._any_case.get(plain.casefold())
            )
            if found:
                return tuple(sorted(found))
        return ()


def count_shared_folders(image: str, file: str) -> int:
    """How many folders of an image, from the top, hold a file too. A list may also have the name of the last one.

    A relative `image` starts at an unknown folder, so the file must be in its own.
    """
    folders = image.replace(os.sep, "/").split("/")[:-1]
    *of_file, name = unicodedata.normalize("NFC", _absolute(file).replace(os.sep, "/")).split("/")
    if is_url(image) or Path(image).is_absolute():
        return len(os.path.commonprefix([folders, [*of_file, without_suffix(name)]]))  # noqa: RUF071 - lists of names
    return len(folders) if of_file[len(of_file) - len(folders) :] == folders else 0


def without_suffix(path: str) -> str:
    """A path without the last suffix."""
    return posixpath.splitext(path)[0]


def _path_suffixes(path: str) -> list[str]:
    """All ends of a path, from the whole path to the file name."""
    parts = path.split("/")
    return ["/".join(parts[first:]) for first in range(len(parts))]


# The time to parse a number grows with the square of its length.
_LONGEST_NUMBER = 400
# Takes some seconds to read. Calibrations that list all corners have tens of thousands.
_MOST_NODES = 100_000


class NoAliasLoader(yaml.SafeLoader):
    """A safe loader that rejects aliases, because a few hundred bytes of them can expand to gigabytes."""

    _nodes = 0

    def compose_node(self, parent: yaml.Node | None, index: int) -> yaml.Node | None:
        """Rejects aliases and very long texts."""
        self._nodes += 1
        alias = self.check_event(yaml.AliasEvent)
        if alias or self._nodes > _MOST_NODES:
            problem = "aliases such as *name instead of values" if alias else f"more than {_MOST_NODES:,} values"
            raise yaml.composer.ComposerError(None, None, problem, self.peek_event().start_mark)  # type: ignore[no-untyped-call]
        return super().compose_node(parent, index)

    def construct_object(self, node: yaml.Node, deep: bool = False) -> Any:
        """Rejects very long numbers."""
        if node.tag in {"tag:yaml.org,2002:int", "tag:yaml.org,2002:float"} and len(node.value) > _LONGEST_NUMBER:
            problem = f"a number that is too long ({len(node.value)} characters)"
            raise yaml.constructor.ConstructorError(None, None, problem, node.start_mark)
        return super().construct_object(node, deep)


def load_yaml(text: str | bytes, loader: type[NoAliasLoader] = NoAliasLoader) -> Any:
    """Parses YAML; raises ValueError with a one-line text if it is invalid or contains aliases."""
    try:
        return yaml.load(text, loader)  # noqa: S506 - a SafeLoader
    except (yaml.YAMLError, ValueError, OverflowError, RecursionError) as error:
        text = str(error).replace('"<unicode string>", ', "").replace('"<byte string>", ', "")
        raise ValueError(" ".join(text.split())[:200] or type(error).__name__) from error


# Date and time of day, with any separators, and digits of a second that follow directly.
_TIME = re.compile(
    r"(?<!\d)((?:19|20)\d\d)([-_.]?)(\d\d)\2(\d\d)[-_.T ]?(\d\d)([-_.]?)(\d\d)\6(\d\d)(?:[.,]?(\d{1,6}))?(Z?)(?!\d)"
)


def time_in_name(name: str) -> tuple[datetime | None, str]:
    """The time in a file name such as 20240601_081203 or 2018080501004480Z, and its source; "Z" marks UTC."""
    found = _TIME.search(name)
    if found is None:
        return None, ""
    year, _, month, day, hour, _, minute, second, digits, zone = found.groups()
    text = f"{year}-{month}-{day}T{hour}:{minute}:{second}.{(digits or '').ljust(6, '0')}+00:00"
    try:
        moment = datetime.fromisoformat(text)
    except ValueError:
        return None, ""
    return moment, "file name" if zone else "file name (zone unknown)"


# Suffixes of logs that are searched for in folders.
LOG_SUFFIXES = (".bin", ".log", ".ulg", ".tlog", ".srt", ".tum", ".pos")
BAG_SUFFIXES = (".bag", ".db3", ".mcap")
# First bytes of a ROS 1 bag, an MCAP file and the database of a ROS 2 bag, and the file that marks the folder of one.
ROSBAG1_MAGIC, MCAP_MAGIC, SQLITE_MAGIC = b"#ROSBAG V", b"\x89MCAP0\r\n", b"SQLite format 3\x00"
BAG_METADATA = "metadata.yaml"
VIDEO_SUFFIXES = (".mp4", ".mov", ".m4v", ".mkv", ".webm", ".avi", ".mts", ".m2ts", ".ts", ".mpg", ".flv", ".wmv")
TILE_SUFFIXES = (".las", ".laz")
RASTER_SUFFIXES = (".tif", ".tiff", ".asc", ".xyz", ".img", ".dem", ".bil", ".flt", ".hgt", ".dt2", ".grd", ".sdat")
DEPTH_IMAGE_SUFFIXES = (".png", ".tif", ".tiff")
# Files that mark a folder as a single log.
_LOG_FOLDER_FILES = (BAG_METADATA, "cameras.bin", "cameras.txt")


def as_list(names: str | Sequence[str] | None) -> list[str]:
    """One name, several or none, as a list."""
    return [] if names is None else [names] if isinstance(names, str) else list(names)


def is_log_folder(location: str) -> bool:
    """Whether a location is a folder that is one log: a ROS 2 bag or a COLMAP model."""
    return not is_url(location) and any((Path(location) / mark).is_file() for mark in _LOG_FOLDER_FILES)


def find_logs(names: str | Sequence[str] | None) -> list[str]:
    """Finds logs and bags, sorted, without duplicates. A folder that is itself a log counts as one log."""
    folders = {name for name in as_list(names) if is_log_folder(name)}
    others = [hit for name in as_list(names) if name not in folders for hit in _dji_records(name) or [name]]
    hint = "if the log has another suffix, give the path of the file itself"
    return without_doubles(
        folders | _find_each(others, (*LOG_SUFFIXES, *BAG_SUFFIXES), "E-LOG-02", "no log found", hint)
    )


def _dji_records(name: str) -> list[str]:
    """DJI's flight records in a folder or glob that has no other logs. Only their names tell them from other texts."""
    found = find_files(name, (".txt", *LOG_SUFFIXES, *BAG_SUFFIXES))
    if not all(file.lower().endswith(".txt") for file in found):
        return []
    return [file for file in found if "flightrecord" in stem(file).lower()]


def list_log_files(locations: Sequence[str]) -> list[str]:
    """All files of the logs, including those inside log folders."""
    out: list[str] = []
    for location in locations:
        folder = Path(location)
        inside = not is_url(location) and folder.is_dir()
        out += sorted(find_files(location, ("",))) if inside else [location]
    return out


def find_videos(names: str | Sequence[str] | None) -> list[str]:
    """Finds videos, sorted, without duplicates."""
    hint = "use the drone's videos, with their .SRT files beside them"
    return without_doubles(_find_each(as_list(names), VIDEO_SUFFIXES, "E-VIDEO-12", "no video found", hint))


def _find_each(names: Sequence[str], suffixes: Sequence[str], code: str, message: str, hint: str) -> set[str]:
    """Files with one of the suffixes; raises an error if a name gives none."""
    found: set[str] = set()
    for name in names:
        hits = find_files(name, suffixes)
        if not hits:
            others = describe_other_files([name])
            raise InputError(code, message, where=name, found=others, expected=", ".join(suffixes), hint=hint)
        found.update(hits)
    return found


def find_subtitles(location: str) -> str | None:
    """The subtitle file with the same name as a video, in any case; None without one."""
    wanted = stem(location).lower()
    return next((found for found in find_sibling_files([location], (".srt",)) if stem(found).lower() == wanted), None)


def find_remote_tiles(tiles: str | Sequence[str]) -> list[str]:
    """The LiDAR tiles behind URLs, sorted, without duplicates."""
    urls = [name for name in as_list(tiles) if is_url(name)]
    suffixes, hint = (*TILE_SUFFIXES, *RASTER_SUFFIXES), "check score.lidar"
    each = (_find_each([url], suffixes, "E-LIDAR-01", "no LiDAR tiles found", hint) for url in urls)
    return sorted({file for files in each for file in _prefer_tiles(files) or files})


def _prefer_tiles(files: Collection[str]) -> list[str]:
    """Of the files of a folder, the LiDAR tiles; only without any, the rasters. Beside tiles, these may be photos."""
    tiles = _select_heights(files, TILE_SUFFIXES)
    exported: set[str] = set()
    for tile in tiles:
        if not (flights := read_exported_flights(Path(tile))):
            return tiles
        exported |= flights
    # An export stands only for the rasters of its own flight: it may have been written beside the reference.
    rasters = _select_heights(files, RASTER_SUFFIXES)
    return tiles + [file for file in rasters if not (exported and exported & read_exported_flights(Path(file)))]


def _select_heights(files: Collection[str], suffixes: tuple[str, ...]) -> list[str]:
    """The files with these suffixes, and the archives with such a file that is not among them."""
    plain = [file for file in files if file.lower().endswith(suffixes)]
    stems = {stem(file).lower() for file in plain}

    def adds_heights(archive: str) -> bool:
        names = (name.lower() for name in list_packed_names(Path(archive)))
        return any(name.endswith(suffixes) and stem(name) not in stems for name in names)

    return plain + [file for file in files if is_packed(file) and adds_heights(file)]


def unpack_tiles(archive: Path, scratch: Path) -> list[Path]:
    """The tiles of an archive, or else its rasters. Their sidecars lie beside them."""
    files = unpack(archive, scratch)
    # A `.gz` file holds only one, so its sidecars are outside.
    for beside in with_sidecars([archive])[1:]:
        shutil.copyfile(beside, files[0].with_name(Path(beside).name))
    if not (tiles := _prefer_tiles([str(file) for file in files if not is_packed(file)])):
        raise InputError(
            "E-LIDAR-01", "no LiDAR tiles found", where=str(archive), found=list_first([one.name for one in files]),
            expected="a .las or .laz file, or a raster of heights", hint="if it holds further archives, unpack it",
        )  # fmt: skip
    return [*map(Path, tiles)]


def with_sidecars(files: Sequence[Path | str]) -> list[Path | str]:
    """The files, and those beside a local raster that give its place, CRS or unit."""
    rasters = [file for file in files if isinstance(file, Path) and file.suffix.lower() not in TILE_SUFFIXES]
    rasters = [file.with_suffix("") if file.suffix.lower() == ".gz" else file for file in rasters]
    beside = (file.with_suffix(end) for file in rasters for end in (".prj", ".hdr", ".tfw", f"{file.suffix}.aux.xml"))
    return [*files, *filter(Path.is_file, beside)]


def find_reference_files(named: str | Sequence[str]) -> list[Path | str]:
    """The LiDAR tiles and rasters of heights that `refine.reference` names: paths, and URLs as texts."""
    hint = "check refine.reference; in a workflow file, paths start at the folder of that file"
    suffixes = (*TILE_SUFFIXES, *RASTER_SUFFIXES)
    found = _find_each(as_list(named), (*suffixes, *PACKED_SUFFIXES), "E-LIDAR-01", "no reference found", hint)
    if usable := _select_heights(found, suffixes):
        found -= {file for file in found if is_packed(file)} - {*usable}
    return [file if is_url(file) else Path(file).absolute() for file in without_doubles(found)]


def find_tiles(tiles: str | Sequence[str]) -> tuple[Path, ...]:
    """Absolute paths of LiDAR tiles on this machine, without duplicates; a folder includes its subfolders."""
    found: dict[Path, None] = {}
    for text in as_list(tiles):
        if is_url(text):
            continue
        path = Path(text).expanduser()
        if path.is_dir():
            files = find_files(str(path), (*TILE_SUFFIXES, *RASTER_SUFFIXES, *PACKED_SUFFIXES))
            matches = sorted(map(Path, _prefer_tiles(files)))
        elif path.is_file():
            matches = [path]
        else:
            matches = sorted(p for p in _glob(path) if p.is_file())
        if not matches:
            raise InputError(
                "E-LIDAR-01", "no LiDAR tiles found", where=text,
                found=describe_other_files([text]) if path.is_dir() else "",
                expected="a .las or .laz file, a raster of heights, a folder, or a pattern such as tiles/*.laz",
                hint="check score.lidar; in a workflow file, paths start at the folder of that file",
            )  # fmt: skip
        found.update(dict.fromkeys(match.absolute() for match in matches))
    distinct = set(without_doubles(map(str, found)))
    return tuple(tile for tile in found if str(tile) in distinct)
