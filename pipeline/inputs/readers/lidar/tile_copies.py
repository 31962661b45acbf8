"""Makes the files of a reference readable: downloads those behind URLs, and unpacks archives."""

from __future__ import annotations

import shutil
from collections.abc import Sequence
from dataclasses import dataclass
from pathlib import Path

from epitransfer.pipeline.core.errors import InputError
from epitransfer.pipeline.core.workers.work import Work
from epitransfer.pipeline.inputs.readers.archives import UNPACKED, is_packed
from epitransfer.pipeline.inputs.readers.files import unpack_tiles
from epitransfer.pipeline.inputs.readers.remote_copies import copy_remote_files


@dataclass(frozen=True, slots=True)
class TileFiles:
    """The files of a reference on this machine."""

    paths: list[Path]
    sources: dict[Path, str]  # the URL or the archive of each file that is a copy


def fetch_tiles(work: Work, files: Sequence[Path | str]) -> TileFiles:
    """`files` are paths, and URLs as texts. An archive that cannot be used is an error if nothing else is there.

    Archives stay unpacked only as long as the work lasts, or a season would hold each tile once for every flight.
    """
    # Releases up to 0.9 kept them.
    shutil.rmtree(work.cache / UNPACKED, ignore_errors=True)
    urls = [file for file in files if isinstance(file, str)]
    sources = dict(zip(map(Path, copy_remote_files(work, urls)), urls, strict=True))
    every = [*(file for file in files if isinstance(file, Path)), *sources]
    paths = [path for path in every if not is_packed(path)]
    errors = []
    for archive in filter(is_packed, every):
        try:
            unpacked = unpack_tiles(archive, work.scratch)
        except InputError as error:
            errors.append(error)
        else:
            paths += unpacked
            sources |= dict.fromkeys(unpacked, sources.get(archive, str(archive)))
    if errors and not paths:
        raise errors[0]
    for problem in errors:
        work.warn(f"{Path(problem.where).name} is not used: {problem.message}; {problem.hint}")
    return TileFiles(paths, sources)
