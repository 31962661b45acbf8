"""Downloads PROJ's grids into the folder of the user, where PROJ finds them."""

from __future__ import annotations

import re
import shutil
from http import HTTPStatus
from http.client import HTTPException
from pathlib import Path
from urllib.error import HTTPError
from urllib.request import urlopen

from pyproj.datadir import get_user_data_dir  # type: ignore[attr-defined]
from pyproj.sync import get_proj_endpoint  # type: ignore[attr-defined]

from epitransfer.pipeline.core.errors import ResourceError, UsageError
from epitransfer.pipeline.core.files.storage import SILENCE_S
from epitransfer.pipeline.core.files.writing import finished_file

_NAME = re.compile(r"\w[\w.+-]*\.(tif|json)")
# TIFF in both byte orders, and JSON for triangulations.
_FIRST_BYTES = (b"II", b"MM", b"{")


def grid_folder() -> Path:
    """The folder of downloaded grids."""
    return Path(get_user_data_dir())


def downloaded_grids() -> list[str]:
    """The names of the grids in it."""
    return sorted(file.name for file in grid_folder().glob("*") if _NAME.fullmatch(file.name))


def fetch_grid(name: str) -> Path:
    """Downloads a grid unless it is there. A failed download leaves nothing."""
    unknown = UsageError(
        "E-GRID-01", "there is no such grid", found=name,
        expected="a file name as a warning or an error gives it, such as us_nga_egm08_25.tif",
    )  # fmt: skip
    if not _NAME.fullmatch(name):
        raise unknown
    target, url = grid_folder() / name, f"{get_proj_endpoint().rstrip('/')}/{name}"
    if target.exists():
        return target
    try:
        with finished_file(target) as temporary:
            _download(url, temporary)
    except (OSError, HTTPException, ValueError) as error:
        if isinstance(error, HTTPError) and error.code == HTTPStatus.NOT_FOUND:
            raise unknown from error
        raise ResourceError(
            "E-GRID-02", "cannot download the grid", where=url, found=str(error),
            hint=f"check the name and the network, or download it on another computer and copy it to {target.parent}",
        ) from error  # fmt: skip
    return target


def _download(url: str, path: Path) -> None:
    with urlopen(url, timeout=SILENCE_S) as answer, path.open("w+b") as file:  # noqa: S310 - PROJ's own setting
        shutil.copyfileobj(answer, file)
        expected = int(answer.headers.get("Content-Length", file.tell()))
        if file.tell() != expected:
            raise OSError(f"the download ended after {file.tell()} of {expected} bytes")
        file.seek(0)
        if not file.read(2).startswith(_FIRST_BYTES):
            raise OSError("the answer is not a grid; the network may need a login")
