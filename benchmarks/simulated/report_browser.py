"""Opens a run's report in headless Chromium as a reader would: errors, requests, map, 3D view, themes, print.

    python -m benchmarks.simulated.report_browser RUN [--pictures FOLDER]

Tells on stdout, as one JSON object, what was found; exits with 1 if something is wrong.
"""

from __future__ import annotations

import argparse
import base64
import json
import sys
import time
from pathlib import Path
from typing import Any

from tests.support.browser import Tab, chromium, errors, opened, requests

_EYE = "(() => { const c = window.__view._fullLayout.scene._scene.getCamera().eye; return [c.x, c.y, c.z]; })()"


def check(page: Path, pictures: Path | None) -> dict[str, Any]:
    """Opens a report and does what a reader does.

    Returns `errors` of the console, `requests` to the network, `figures` and how many were `drawn`, `turned` (whether
    dragging turned the 3D view; null without one), `overflow_px` on a narrow screen and `pages` of the print.
    """
    program = chromium()
    if program is None:
        raise FileNotFoundError("no Chromium on this machine")
    with opened(program) as tab:
        tab.ask("Page.navigate", url=page.resolve().as_uri())
        tab.wait_for("document.readyState === 'complete'")
        _read(tab)
        found = {
            "figures": tab.value("document.querySelectorAll('.plot').length"),
            "drawn": tab.value("document.querySelectorAll('.plot .main-svg, .plot .gl-container').length > 0 && "
                               "[...document.querySelectorAll('.plot')].filter(p => p._fullLayout).length"),
            "layers": _layers(tab, pictures),
            "turned": _turned(tab, pictures),
        }  # fmt: skip
        if pictures:
            for theme in ("light", "dark"):
                tab.ask("Emulation.setEmulatedMedia", features=[{"name": "prefers-color-scheme", "value": theme}])
                time.sleep(1.0)
                tab.picture(pictures / f"{theme}.png", whole=True)
        found["pages"] = _printed(tab, pictures)
        found["overflow_px"] = _narrow(tab, pictures)
        return {"errors": errors(tab.events), "requests": requests(tab.events), **found}


def _read(tab: Tab) -> None:
    """Scrolls through the page, so that every figure is drawn."""
    count = tab.value("document.querySelectorAll('.plot').length")
    for number in range(count):
        tab.value(f"document.querySelectorAll('.plot')[{number}].scrollIntoView({{behavior: 'instant'}})")
        tab.wait_for(f"Boolean(document.querySelectorAll('.plot')[{number}]._fullLayout)")
    tab.value("scrollTo({top: 0, behavior: 'instant'})")


def _layers(tab: Tab, pictures: Path | None) -> dict[str, bool]:
    """Chooses each layer of the map; tells whether it shows one picture, and another one than those before."""
    found, seen, choice = {}, set(), "document.getElementById('layer')"
    for number, name in reversed(list(enumerate(tab.value(f"[...{choice}?.options ?? []].map(one => one.text)")))):
        tab.value(f"{choice}.selectedIndex = {number}; {choice}.onchange()")
        time.sleep(1.0)
        shown = tab.value("[...document.querySelectorAll('#map img')].filter(a => a.naturalWidth).map(a => a.src)")
        found[name] = len(shown) == 1 and shown[0] not in seen
        seen.update(shown)
        if pictures:
            tab.picture(pictures / f"map_{number}.png", whole=False)
    return found


def _turned(tab: Tab, pictures: Path | None) -> bool | None:
    """Drags the 3D view with the mouse and tells whether its camera went elsewhere."""
    find = "[...document.querySelectorAll('.plot')].find(p => p._fullLayout && p._fullLayout.scene)"
    if not tab.value(f"Boolean(window.__view = {find})"):
        return None
    tab.value("window.__view.scrollIntoView({block: 'center', behavior: 'instant'})")
    time.sleep(0.5)
    box = tab.value(
        "(() => { const b = window.__view.getBoundingClientRect(); return [b.x, b.y, b.width, b.height] })()"
    )
    x, y = box[0] + box[2] * 0.4, box[1] + box[3] * 0.5
    before = tab.value(_EYE)
    if pictures:
        tab.picture(pictures / "view_before.png", whole=False)
    _mouse(tab, "mousePressed", x, y)
    for step in (5, 10):
        _mouse(tab, "mouseMoved", x + 15 * step, y + 4 * step)
    _mouse(tab, "mouseReleased", x + 150, y + 40)
    time.sleep(1.0)
    if pictures:
        tab.picture(pictures / "view_after.png", whole=False)
    after = tab.value(_EYE)
    return max(abs(a - b) for a, b in zip(after, before, strict=True)) > 0.01


def _mouse(tab: Tab, kind: str, x: float, y: float) -> None:
    tab.ask("Input.dispatchMouseEvent", type=kind, x=x, y=y, button="left", buttons=1, clickCount=1)
    time.sleep(0.03)


def _printed(tab: Tab, pictures: Path | None) -> int:
    found = tab.ask("Page.printToPDF", preferCSSPageSize=True, printBackground=True)
    pdf = base64.b64decode(found["data"])
    if pictures:
        (pictures / "print.pdf").write_bytes(pdf)
    return pdf.count(b"/Type /Page\n") or pdf.count(b"/Type /Page")


def _narrow(tab: Tab, pictures: Path | None) -> int:
    """By how much the page is wider than a phone; tables scroll within it."""
    tab.ask("Emulation.setDeviceMetricsOverride", width=390, height=844, deviceScaleFactor=1, mobile=True)
    time.sleep(1.0)
    if pictures:
        tab.picture(pictures / "narrow.png", whole=False)
    return int(tab.value("document.documentElement.scrollWidth - document.documentElement.clientWidth"))


def main() -> int:
    """Checks a run's report."""
    parser = argparse.ArgumentParser(description="Opens a run's report in headless Chromium.")
    parser.add_argument("run", type=Path)
    parser.add_argument("--pictures", type=Path)
    options = parser.parse_args()
    if options.pictures:
        options.pictures.mkdir(parents=True, exist_ok=True)
    found = check(options.run / "report" / "index.html", options.pictures)
    print(json.dumps(found, indent=1))
    wrong = found["errors"] or found["requests"] or found["turned"] is False or found["drawn"] != found["figures"]
    return int(bool(wrong or found["overflow_px"] > 0 or not all(found["layers"].values())))


if __name__ == "__main__":
    sys.exit(main())
