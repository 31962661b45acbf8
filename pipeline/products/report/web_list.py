"""The page that lists the web maps of a season."""

from __future__ import annotations

import hashlib
import os
from collections.abc import Mapping
from contextlib import suppress
from dataclasses import dataclass
from itertools import count
from pathlib import Path
from urllib.parse import quote

from epitransfer.pipeline.core.progress import say
from epitransfer.pipeline.products.exports.files import new_file
from epitransfer.pipeline.products.report.page import load_template
from epitransfer.pipeline.products.report.web_layers import Entry
from epitransfer.pipeline.products.report.web_pages import FILES, read_site

SITE = "site"
"""The web map in the folder of a flight."""


@dataclass(frozen=True, slots=True)
class Delivery:
    """What has become of a flight. Its web map may be older than that."""

    dataset: str = ""  # the name of the one that has its points
    refusal: str = ""  # why its present map is not delivered


def write_list(folder: Path, deliveries: Mapping[str, Delivery] | None = None) -> Path | None:
    """Lists the maps in the folders below this one, the latest first; None if there are none.

    The page is index.html, unless that is a file of the user. It also names the `deliveries` that are refused.
    """
    deliveries = deliveries or {}
    flights = []
    for site in sorted(folder.glob(f"*/{SITE}")):
        # The user may have other folders there.
        with suppress(OSError, ValueError, LookupError, TypeError):
            flights.append(_describe(site) | {"delivery": deliveries.get(site.parent.name, Delivery())})
    shown = {one["name"] for one in flights}
    refused = {name: one for name, one in deliveries.items() if one.refusal and name not in shown}
    if not (flights or refused or _is_own(folder / "index.html")):
        return None
    folder.mkdir(exist_ok=True)
    flights.sort(key=lambda one: one["date"], reverse=True)
    text = load_template("web_list.html.jinja").render(flights=flights, refused=refused)
    page = _seal(text.encode(errors="replace") + b"\n")
    numbers, path = count(2), folder / "index.html"
    while os.path.lexists(path) and not _is_own(path):
        say(f"warning: {path} stays as it is, because the last command did not write it so")
        path = folder / f"index-{next(numbers)}.html"
    with new_file(path, None, overwrite=True) as draft:
        draft.write_bytes(page)
    return path


def _describe(folder: Path) -> Entry:
    site, link = read_site(folder), f"./{quote(os.fsencode(folder.parent.name))}/{SITE}"
    picture = f"{link}/{FILES}/{quote(site['layers'][0]['key'])}_{site['pyramid']['top']}_0_0.webp"
    west, south, east, north = site["pyramid"]["box"]
    # The map fills only a part of its top tile.
    edge = site["pyramid"]["cell"] * site["pyramid"]["tile_px"] * 2 ** site["pyramid"]["top"]
    told = {"name": folder.parent.name, "date": site["date"] or "", "link": link, "picture": picture}
    told |= {"caution": site.get("caution", "")}
    told |= {"accepted": site.get("accepted"), "answer": site.get("acceptance", "").partition(":")[0]}
    return (
        told
        | {key: site[key] for key in ("title", "verdict", "summary")}
        | {"zoom": edge / max(east - west, north - south)}
    )


def _seal(page: bytes) -> bytes:
    """A last line with the checksum tells an unchanged page from any other file."""
    return page + f"<!-- sha256 {hashlib.sha256(page).hexdigest()} -->\n".encode()


def _is_own(path: Path) -> bool:
    if path.is_symlink() or not path.is_file():
        return False
    page = path.read_bytes()
    return page == _seal(page.rpartition(b"<!-- sha256 ")[0])
