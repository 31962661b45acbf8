"""Uses an exported web map in a browser, with the mouse or a finger."""

from __future__ import annotations

import base64
import json
import os
import re
import time
import zlib
from collections.abc import Sequence
from pathlib import Path
from typing import Any
from urllib.request import url2pathname

import numpy as np
import pytest
import shapely
from PIL import Image
from scipy.spatial import KDTree

from epitransfer.pipeline.products.report.web_pages import read_site
from tests.support.browser import Tab, chromium

DESKTOP, TABLET, PHONE = (1366, 768), (800, 1000), (390, 844)
# `.ci/run` sets the variable: there, these tests fail without a browser.
in_browser = pytest.mark.skipif(
    not (chromium() or os.environ.get("EPITRANSFER_NEEDS_BROWSER")), reason="needs Chromium"
)
_REQUEST = "Network.requestWillBeSent"


def write_outline(path: Path, polygon: Any, name: str = "pile", crs: str = "EPSG:32617") -> Path:
    """One polygon as GeoJSON."""
    features = [{"type": "Feature", "properties": {"name": name}, "geometry": polygon.__geo_interface__}]
    named = {"type": "name", "properties": {"name": crs}}
    path.write_text(json.dumps({"type": "FeatureCollection", "crs": named, "features": features}))
    return path


def read_script(folder: Path, *names: str) -> bytes:
    """The data in some scripts of a site."""
    scripts = ((folder / "files" / f"{name}.js").read_text() for name in names)
    return b"".join(zlib.decompress(base64.b64decode(script.split('"')[3])) for script in scripts)


def layer_values(folder: Path, name: str) -> Any:
    """The values of some pixels of a layer, as a reader gets them from its legend."""
    layer = next(one for one in read_site(folder)["layers"] if one["name"] == name)
    files = (folder / "files").glob(f"{layer['key']}_{layer['finest']}_*.webp")
    pixels = np.concatenate([np.asarray(Image.open(file).convert("RGBA"))[::4, ::4].reshape(-1, 4) for file in files])
    stops, shares = np.array(layer["legend"]["stops"]), np.linspace(0.0, 1.0, 256)
    colours = np.column_stack([np.interp(shares, np.linspace(0.0, 1.0, len(stops)), one) for one in stops.T])
    return np.linspace(*layer["legend"]["limits"], 256)[KDTree(colours).query(pixels[pixels[:, 3] > 0, :3])[1]]


class WebPage:
    """The page at an address, in a window of a size."""

    def __init__(self, tab: Tab, address: str, size: tuple[int, int] = DESKTOP) -> None:
        self.tab, self._is_phone = tab, size == PHONE
        width, height = size
        tab.ask(
            "Emulation.setDeviceMetricsOverride", width=width, height=height, deviceScaleFactor=1, mobile=self._is_phone
        )
        tab.ask("Emulation.setTouchEmulationEnabled", enabled=self._is_phone)
        tab.ask("Page.navigate", url=address)
        tab.wait_for("Boolean(window.webMap) && document.readyState === 'complete'")
        self.settle()

    def settle(self) -> None:
        """Waits for the results and the pictures."""
        self.tab.value("new Promise(done => setTimeout(() => requestAnimationFrame(done), 50))")
        self.tab.wait_for("!document.querySelector('[aria-busy=true]') && [...document.images].every(a => a.complete)")

    def text(self, selector: str) -> str:
        """What an element shows."""
        return str(self.tab.value(f"document.querySelector('{selector}').innerText"))

    def numbers(self, name: str) -> list[float]:
        """Those of one result."""
        return self._read(name)[0]

    def all_numbers(self, name: str, which: int = 0) -> list[float]:
        """One number of each result with this name."""
        return [numbers[which] for numbers in self._read(name)]

    def _read(self, name: str) -> list[list[float]]:
        lines = [one for one in self.text("#results").splitlines() if one.startswith(name)]
        return [[float(one.replace(",", "")) for one in re.findall(r"-?\d[\d,]*\.?\d*", line)] for line in lines]

    def press(self, name: str, times: int = 1) -> None:
        """Clicks the element with this id, where it is on the screen."""
        box = self.tab.value(f"document.getElementById('{name}').getBoundingClientRect().toJSON()")
        self.tap(box["x"] + box["width"] / 2, box["y"] + box["height"] / 2, times)

    def choose(self, name: str, value: object) -> None:
        """Sets a list or a field."""
        self.tab.value(
            f"(a => {{ a.value = {json.dumps(value)}; "
            "for (const kind of ['input', 'change']) a.dispatchEvent(new Event(kind)) })"
            f"(document.getElementById('{name}'))"
        )
        self.settle()

    def look_at(self, box: Sequence[float]) -> None:
        """Shows a box of the CRS, above the results. On a phone, these lie below the map, and take room from it."""
        room = "document.getElementById('drawing').hidden ? 0.4 * webMap.getSize().y : 30" if self._is_phone else 330
        self.tab.value(
            f"void webMap.fitBounds([[{box[1]}, {box[0]}], [{box[3]}, {box[2]}]], "
            f"{{animate: false, paddingTopLeft: [30, 30], paddingBottomRight: [30, {room}]}})"
        )
        self.settle()

    def click(self, *places: Sequence[float]) -> None:
        """Clicks places of the CRS."""
        for x, y, *_ in places:
            at = self.tab.value(f"({{...webMap.latLngToContainerPoint([{y}, {x}])}})")
            box = self.tab.value("webMap.getContainer().getBoundingClientRect().toJSON()")
            self.tap(at["x"] + box["x"], at["y"] + box["y"])

    def measure(self, polygon: shapely.Polygon, base: str | float) -> dict[str, Any]:
        """What the page computes for an exact polygon, before it rounds."""
        rings = [ring.coords[:-1] for ring in (polygon.exterior, *polygon.interiors)]
        return dict(self.tab.value(f"measureVolume(site, {json.dumps(rings)}, {json.dumps(base)}, [])"))

    def read_photo_marks(self) -> dict[str, Any]:
        """Turns through the photos of a place. By their names: where the mark is drawn, in pixels from their corner."""
        marks: dict[str, Any] = {}
        while (name := self.text("#photo-name").rpartition(" ")[2]) not in marks:
            mark, photo = (
                self.tab.value(f"document.querySelector('#photo {one}').getBoundingClientRect().toJSON()")
                for one in (".photo-mark", "img")
            )
            scale = self.tab.value("document.querySelector('#photo img').naturalWidth") / photo["width"]
            middle = np.array([mark["x"] + mark["width"] / 2, mark["y"] + mark["height"] / 2])
            marks[name] = (middle - (photo["x"], photo["y"])) * scale
            self.press("next")
        return marks

    def loaded_bytes(self) -> int:
        """The size of all files that the page has loaded from a disk."""
        asked = {one["params"]["request"]["url"] for one in self.tab.events if one.get("method") == _REQUEST}
        return sum(Path(url2pathname(url[7:])).stat().st_size for url in asked if url.startswith("file://"))

    def tap(self, x: float, y: float, times: int = 1) -> None:
        """Clicks or touches a pixel of the window."""
        press_pointer(self.tab, (x, y), times, by_finger=self._is_phone)
        self.settle()


def press_pointer(
    tab: Tab, at: Sequence[float], times: int = 1, *, by_finger: bool = False, to: Sequence[float] | None = None
) -> None:
    """Presses for 100 ms, as people do; a page may move meanwhile. With `to`, it drags there."""
    for count in range(1, times + 1):
        steps = [
            ("touchStart", "mousePressed", at),
            ("touchMove", "mouseMoved", to),
            ("touchEnd", "mouseReleased", to or at),
        ]
        for touch, mouse, (x, y) in (step for step in steps if step[2]):
            if by_finger:
                tab.ask("Input.dispatchTouchEvent", type=touch, touchPoints=[{"x": x, "y": y}] * (touch != "touchEnd"))
            else:
                tab.ask("Input.dispatchMouseEvent", type=mouse, x=x, y=y, button="left", clickCount=count)
            time.sleep(0.1 * (touch == "touchStart"))


def flatten_tiles(folder: Path, key: str, grey: int) -> None:
    """Fills each tile of a layer with one grey, so that any other grey on the screen comes from the page."""
    for path in (folder / "files").glob(f"{key}_[0-9]*"):
        Image.new("RGB", (512, 512), (grey,) * 3).save(path, lossless=True)


def measure_hairlines(page: WebPage, place: Sequence[float], zoom: float, grey: int, file: Path) -> int:
    """By how many grey levels the flat tiles around a place differ from their grey, at worst."""
    page.tab.value(f"void webMap.setView([{place[1]}, {place[0]}], {zoom}, {{animate: false}})")
    page.settle()
    # A tile is opaque but hidden until its load event. Only then does it fade in.
    styles = "[...document.querySelectorAll('.leaflet-tile')].map(a => getComputedStyle(a))"
    page.tab.wait_for(f"{styles}.every(a => a.visibility === 'visible' && a.opacity === '1')")
    page.tab.wait_for("document.querySelectorAll('.leaflet-tile-container:has(img)').length === 1")
    page.tab.picture(file, whole=False)
    box, scale = page.tab.value("[webMap.getContainer().getBoundingClientRect().toJSON(), devicePixelRatio]")
    x = round(scale * (box["x"] + box["width"] / 2))
    y = round(scale * (box["y"] + box["height"] / 2))
    around = np.asarray(Image.open(file).convert("L"), int)[y - 20 : y + 20, x - 20 : x + 20]
    return int(np.abs(around - grey).max())
